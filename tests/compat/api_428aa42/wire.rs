//! The public items of `tidewater::wire` that commit 428aa42 has and commit 20b9660 lacks.

mod message {
    use tidewater::data::clock::Stamp;
    use tidewater::data::context::Context;
    use tidewater::data::mutation::Entry;
    use tidewater::wire::message::PlacementReport;
    structs! {
        PlacementReport { news: Option<Stamp>, ended: bool, beside: Vec<Entry>, apart: bool, gone: bool, seen: Context
            };
    }
}
