//! The public items of `tidewater::node` that commit 542bf59b has and commit 91e5e12c lacks.

mod injected_bugs {
    use tidewater::node::injected_bugs::InjectedBug;
    variants! {
        InjectedBug { FlushesEndWithReply, FlushCutoffsRenewed, FlushesSplitCommands, RepairsAmidBackup, IndexHeadsKept,
            AttemptsAllKept, PopsRepeatedBlindly, ExpiryTakesLaterWrites, WeakDeletesLeaveNothing,
            UnchangedWritesSkipLevel, IndexesNotRegrouped, GroupsNotPaged, OptionsOfMultiIgnored,
            LogRecordsDroppedEarly, RepliesLeftBehind, ExceptionsAcknowledged, SentRoundsJoined, RemovalsOvertakeCopies,
            RollbacksKeepDots, OwnersNotProbed, ZoneVouchersUncompared, ZoneRepliesUnchecked, ExpiredLeasesWrite,
            SendersTakeOverAlone, StampsIgnored, SilenceLapses, OvertakenAttemptsRun, UnknownIdsTakenForNew,
            RevivedEntriesSkipped, AbridgedRowsMerged, SuccessorsStartAtOnce, StreamIdsUntagged, StreamHeadsUnwritten,
            AnyOwnerReadsStreams, GroupCursorIsId, GroupCursorClosesGaps, EstimatedLengthsTrimmed, PartialPagesPassed,
            LogStartIgnored, DotsTakenAfterListing, MinorityDotsListed, FingerprintsIgnored, ExpiriesUnconfirmed };
    }
}

mod replica_sync_digest {
    use bytes::Bytes;
    use tidewater::node::replica::sync::digest::Digest;
    structs! {
        Digest { sum: u128, rows: u64, standing: u64, next: Option<Bytes>, unseen: u64 };
    }
}
