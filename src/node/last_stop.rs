//! Decides how far a starting node trusts its store, from the way in which its previous run ended.
//!
//! A node writes the clean-shutdown mark after a flush, and only if it lacks no write that it has acknowledged. Only an old
//! copy of the disk can therefore carry a false mark, and only the mark's age gives that copy away.

/// The longest downtime after which a node trusts its mark without asking the other members. A restart takes less time
/// than this; restoring a disk snapshot takes more.
pub(crate) const RESTART_MS_MAX: u64 = 30_000;

/// The trace that the previous run has left on the disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum StopMark {
    /// No node has run on this disk.
    NewDisk,
    /// The previous run wrote no clean-shutdown mark.
    Missing,
    /// The previous run shut down cleanly at this Unix millisecond.
    Clean { at_ms: u64 },
}

/// The way in which a node's previous run ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LastStop {
    /// There was no previous run. The replicas bootstrap, because they are empty.
    Never,
    /// The node shut down cleanly a moment ago. It resumes its incarnation, and its replies count at once.
    Recent,
    /// The node shut down cleanly, but the disk may be an old copy. A replica's replies count once it has caught up with a
    /// majority of the owners, and with all that are up.
    Orderly,
    /// The node may have lost acknowledged writes. A replica's replies count once it has caught up with all other owners.
    Unclean,
}

impl LastStop {
    pub fn of(mark: StopMark, now_ms: u64) -> Self {
        match mark {
            StopMark::NewDisk => Self::Never,
            StopMark::Missing => Self::Unclean,
            StopMark::Clean { at_ms } => match now_ms.checked_sub(at_ms) {
                Some(..=RESTART_MS_MAX) => Self::Recent,
                _ => Self::Orderly,
            },
        }
    }

    /// Returns the way in which a node trusts a store that was damaged. The node does not resume its incarnation.
    pub fn after_repair(self) -> Self {
        if self == Self::Recent { Self::Orderly } else { self }
    }

    /// Returns the value of `ShardOptions::tail_lost`.
    pub fn may_have_lost_writes(self) -> bool {
        matches!(self, Self::Orderly | Self::Unclean)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_recently_stopped_node_is_trusted_without_asking() {
        let after = |now_ms| LastStop::of(StopMark::Clean { at_ms: 1_000 }, now_ms);
        assert_eq!([after(1_000), after(1_000 + RESTART_MS_MAX)], [LastStop::Recent; 2]);
        assert_eq!(after(1_001 + RESTART_MS_MAX), LastStop::Orderly, "a snapshot may have been restored meanwhile");
        assert_eq!(after(999), LastStop::Orderly, "a clock that went backwards proves nothing");
        assert_eq!(LastStop::of(StopMark::Missing, 1_000), LastStop::Unclean);
        assert!(!LastStop::of(StopMark::NewDisk, 1_000).may_have_lost_writes());
    }
}
