//! The public items of `tidewater::sim` that commit 542bf59b has and commit 91e5e12c lacks.

mod plan {
    use tidewater::sim::plan::Aim;
    variants! {
        Aim { Tail, Streams, StreamMoves, Feed };
    }
}
