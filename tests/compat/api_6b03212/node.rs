//! The public items of `tidewater::node` that commit 6b03212 has and commit 428aa42 lacks.

mod injected_bugs {
    use tidewater::node::injected_bugs::InjectedBug;
    variants! {
        InjectedBug { UpgradeFinalizesItself, RecoveryTakesNextEpoch, ResumedUnconfirmed, OperationsNotFetched,
            ReusedExpiryKept, SharedValuesSwept, IntervalBridgesGap, SnapshotContextLate, UnsureSenderServes,
            ResumedOnNewSnapshot, MarkerNotSynced, AdoptedBeforeIngest, RowsWrittenAmidInstall, HeldWritesDropped,
            SnapshotOmitsMeta, CachesKeptAfterIngest, ParkedReplyEarly, FloorIgnored, StepUnbounded, SameWhileUnsure,
            StaleContextDigest, RoundsUnordered, ProposalNotRepeated, ReadsUnconfirmed, WipedOwnersVote, GapsAccepted,
            AppliedBeforeMajority, OneMajorityInMove, VotesNotMoved, SerialVotesNotSynced, ExpiryByLocalClock,
            HalfUnitProposed, WatchesIgnored, PlainWritesMissed, RepliesNotStored, AgeFromReply, FreshBeforeApplied,
            BootstrappingPeersVouch, ReadsAddNoEntry, TokenOmitsLaterRounds, EvictionWithoutFloor, MoveRemovesFirst,
            RetryPopsAgain, ListCountStale, ListEndOmitted, TurnsUnordered, CyclesKept, WatchedWritesMissed };
    }
}
