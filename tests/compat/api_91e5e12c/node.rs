//! The public items of `tidewater::node` that commit 91e5e12c has and commit 6b03212 lacks.

mod injected_bugs {
    use tidewater::node::injected_bugs::InjectedBug;
    variants! {
        InjectedBug { DurableRepliesEarly, TtlBySenderClock, UndecidedCoordinatorCounts, TrimmedRetriesNotSent,
            ExpiredIncrementsKept, DoubtfulPopsAreEmpty, PipelinesGoOn, UnknownCommitsRolledBack, FailedWatchesIgnored,
            ScriptErrorsAreRefusals, EmptiedSoleMemberServes, TtlsCountFromQueueing, OvertakingWritesMissed,
            ContextsUncompared, StepsUnordered, CountsUnchanged, AcceptedWritesUnawaited, AttemptsUnasked,
            UnsharedWritesIgnored, DeferredWritesUnawaited, HeldPositionsFilled, OldVouchersTrusted,
            EarlyRepliesUnchecked, BootstrapsMergeRows, LoggedRemovalsDoubted, KeysReleasedEarly,
            DoubtfulAnchorsTrusted, OneReportTrusted, LateEntriesTrusted, OutsidersCoordinate, ReplaysNotResumed,
            ReplayingOwnersAnswer, EmptyBucketsSkipped, ShortestPrefixWins, PoliciesOverrideRequests, FallbacksUnmarked,
            FallbacksTooLate, FallbacksWriteAgain };
    }
}

mod replica {
    use tidewater::node::replica::{Overlay, Turn};
    use tidewater::storage::Storage;
    const _: for<'a> fn(Turn<'a>) -> Overlay<'a> = |same| same;
    signatures! {
        Overlay::new(&dyn Storage) -> Overlay<'_>;
    }
}

mod shard {
    use tidewater::node::conditions::NodeCondition;
    use tidewater::node::shard::Shard;
    signatures! {
        Shard::take_condition_changes(&mut Shard) -> Vec<(NodeCondition, bool)>;
    }
}
