//! The public items of `tidewater::data` that commit 542bf59b has and commit 91e5e12c lacks.

mod row {
    use tidewater::data::row::Tally;
    signatures! {
        Tally::last_increment(&Tally) -> u64;
    }
}

mod types {
    use tidewater::data::types::Type;
    variants! {
        Type { Stream };
    }
}
