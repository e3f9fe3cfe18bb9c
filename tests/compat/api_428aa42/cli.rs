//! The public items of `tidewater::cli` that commit 428aa42 has and commit 20b9660 lacks.

mod journal {
    use tidewater::cli::journal::{EarlierRuns, PendingItem};
    structs! {
        EarlierRuns { items: u64, written_ms: u64 };
    }
    signatures! {
        PendingItem::next_step(&PendingItem) -> u32;
        PendingItem::is_first(&PendingItem) -> bool;
    }
}
