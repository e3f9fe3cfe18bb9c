//! The public items of `tidewater::sim` that commit 6b03212 has and commit 428aa42 lacks.

mod plan {
    use tidewater::sim::plan::Aim;
    variants! {
        Aim { Outages, Refills, LostRecords, Serial, SerialMoves, Staleness, Sessions, SessionMoves, Turns, Lists,
            ListMoves };
    }
}
