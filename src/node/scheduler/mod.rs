//! The scheduler: requests go first, and background work takes what is left without ever starving.
//!
//! ```text
//! requests, replication, acknowledgements ──────────────> foreground batch ──> how long did requests take? ──┐
//! pages, hints, GC questions ──> Backlog ──┐                                                                  v
//! the shard's own steps ───────────────────┴──> one slice between two batches <── time to spend ──────── Budget
//! worker threads: snapshots, backup, compaction <───────────────────────────────── time to rest ──────────────┘
//! ```
//!
//! A node has one [`Budget`]. Each lane has one [`Backlog`]. The caller measures all durations.
//! See `docs/design/scheduler.md`.

mod backlog;
mod budget;

pub(crate) use backlog::{Backlog, SLICE_US, SliceStep};
pub(crate) use budget::{Budget, REST_US_MAX};

/// A kind of background work.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Work {
    /// Anti-entropy rounds, log pulls, full syncs that merge rows, and read repair.
    CatchUp,
    Hints,
    /// Snapshots and the other steps of a layout change.
    Transfer,
    /// Garbage collection and log trimming.
    Cleanup,
    Compaction,
    Scrub,
    Backup,
}

/// One value for each kind of background work, indexed by `Work as usize`.
pub(crate) type PerWork<T> = [T; Work::ALL.len()];

impl Work {
    pub(crate) const ALL: [Work; 7] =
        [Work::CatchUp, Work::Hints, Work::Transfer, Work::Cleanup, Work::Compaction, Work::Scrub, Work::Backup];

    /// The kinds of work that want more time divide the budget in proportion to their shares. Work that restores missing
    /// copies has the largest.
    fn share(self) -> u64 {
        match self {
            Work::CatchUp => 8,
            Work::Hints | Work::Transfer => 4,
            Work::Cleanup | Work::Compaction => 2,
            Work::Scrub | Work::Backup => 1,
        }
    }
}
