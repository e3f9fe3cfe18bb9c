//! Bugs that the simulator injects, one at a time, to prove that its checkers detect them.
//!
//! Each bug breaks one rule that a guarantee depends on. Only the simulator and its tests set one; no setting or
//! message can enable a bug on a real node.

/// Defines [`InjectedBug`] from one row per bug: `Variant = discriminant, "name": "the rule that it breaks";`. The rows
/// are in the order of [`InjectedBug::ALL`], and the discriminants give the sort order.
macro_rules! injected_bugs {
    ($($variant:ident = $discriminant:literal, $name:literal: $rule:literal;)+) => {
        /// A deliberate bug for testing the simulator's checkers. [`InjectedBug::breaks`] describes the rule that each
        /// variant violates.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
        pub enum InjectedBug {
            #[default]
            None = 0,
            $($variant = $discriminant,)+
        }

        impl InjectedBug {
            /// Every bug, excluding `None`.
            pub const ALL: [InjectedBug; [$($name),+].len()] = [$(Self::$variant),+];

            /// Returns the name that selects this bug in `tidewater sim --plant`.
            pub fn name(self) -> &'static str {
                match self {
                    Self::None => "none",
                    $(Self::$variant => $name,)+
                }
            }

            /// Returns a description of the correctness rule that this bug violates.
            pub fn breaks(self) -> &'static str {
                match self {
                    Self::None => "nothing",
                    $(Self::$variant => $rule,)+
                }
            }
        }
    };
}

injected_bugs! {
    ExpiredRequestsRun = 51, "expired_requests_run": "a request creates no write after its deadline";
    GenerationsUnordered = 52, "generations_unordered": "a TTL reaches every generation that a client started";
    BootstrappingOwnersCount = 53, "bootstrapping_owners_count":
        "an owner that has not caught up does not count as an owner";
    EmptyFallbacksIgnored = 54, "empty_fallbacks_ignored": "a fallback node without hints completes a sloppy quorum";
    VotesNotSynced = 55, "votes_not_synced": "a vote is fsynced before it is sent";
    WipedNodesVote = 56, "wiped_nodes_vote": "an emptied node votes only after copying the votes of all members";
    RecoveryTakesNextEpoch = 154, "recovery_takes_next_epoch":
        "a recovered record replaces the records that only the lost members know";
    BarrierSkipsMember = 58, "barrier_skips_member": "a phase ends only when every member has finished it";
    BarrierIgnoresRequests = 59, "barrier_ignores_requests":
        "a node finishes a phase only after its earlier requests have ended";
    StaleEpochsHeard = 60, "stale_epochs_heard": "the requests of a node that lost its record are ignored";
    CoOwnersNotCounted = 61, "co_owners_not_counted":
        "a write during a change meets its level among the old and the new owners";
    CatchUpSkipped = 62, "catch_up_skipped": "reads move only after the new owners have every acknowledged write";
    CopiesDeletedEarly = 63, "copies_deleted_early": "an old copy is deleted only after the holders have its writes";
    ReleaseNotSynced = 64, "release_not_synced": "the holders fsync before an old copy is deleted";
    OrphanHintsDropped = 65, "orphan_hints_dropped": "a hint for a former owner goes to the current owners";
    OrphanHintsKept = 66, "orphan_hints_kept": "a hint for a former owner does not stay forever";
    DepartingKeepsHints = 67, "departing_keeps_hints": "a member leaves only after it has delivered its hints";
    OldCopiesIgnoredByGc = 68, "old_copies_ignored_by_gc":
        "a node with an old copy of a partition promises no GC watermark";
    EvictedNodesHeard = 69, "evicted_nodes_heard": "the messages of an evicted node are ignored";
    OperationsLeft = 70, "operations_left": "new owners receive the stored operation IDs";
    FirstOwnerTrusted = 71, "first_owner_trusted":
        "a new first owner does not count an earlier operation ID in its running total";
    DiscardReusesDots = 72, "discard_reuses_dots": "a node that deletes a copy remembers the dots that it allocated";
    FlushesEndWithReply = 140, "flushes_end_with_reply": "an accepted flush outlasts failures after its reply";
    FlushCutoffsRenewed = 141, "flush_cutoffs_renewed": "a flush removes no write that began after its reply";
    FlushesSplitCommands = 142, "flushes_split_commands": "a command runs wholly before or after a flush";
    PagesOfOne = 50, "pages_of_one": "a key scan asks a majority of the owners";
    CountsNotTold = 49, "counts_not_told": "overwriting a counter discards the increments made before the write";
    MixedForgotten = 48, "mixed_forgotten": "the type check is skipped only where only strings were ever written";
    OldRowsHeld = 47, "old_rows_held": "the object cache never returns an outdated row";
    TalliesNotAsked = 46, "tallies_not_asked":
        "an increment that one owner holds in a total and another as a retry counts once";
    StandInsCountAnew = 45, "stand_ins_count_anew":
        "a fallback node does not restart a counter total that it has handed off";
    IncarnationResumed = 1, "incarnation_resumed": "a node uses a new incarnation after a power cut";
    ResumedUnconfirmed = 111, "resumed_unconfirmed":
        "a crashed node resumes its incarnation only if no member holds a dot that the node has forgotten";
    RepliesBeforeCommit = 2, "replies_before_commit": "a batch is committed before its messages and replies are sent";
    SeenNotAsked = 3, "seen_not_asked": "a dot in the causal context is not applied again";
    PeersSeenFromOneKey = 7, "peers_seen_from_one_key":
        "a message about one key adds only its own dots to the causal context";
    DeadForgotten = 8, "dead_forgotten": "a write whose removal arrived first is not applied";
    RemovesUnseen = 9, "removes_unseen": "a removal deletes only the dots that it observed";
    RepairsNotSeen = 10, "repairs_not_seen": "a dot received by read repair enters the causal context and the log";
    RemovalsUnnamed = 11, "removals_unnamed": "a log entry lists the dots that its mutation removed";
    AbsenceRemoves = 12, "absence_removes": "a row is not deleted because a peer lacks it";
    LogDroppedEarly = 13, "log_dropped_early": "a log entry is kept until every owner has applied it";
    SyncTrustedEarly = 14, "sync_trusted_early": "a full sync adopts the sender's context only after the last page";
    SyncTrustedLate = 15, "sync_trusted_late": "a full sync adopts the context that came with its first page";
    OperationsForgotten = 19, "operations_forgotten": "operation IDs are remembered";
    OperationsNotFetched = 110, "operations_not_fetched":
        "a replica fetches the operation IDs of the writes that it received as rows";
    RetriesCountedAgain = 20, "retries_counted_again":
        "an increment that may be a retry is stored under its operation ID";
    FloorsRemoveAll = 21, "floors_remove_all": "a counter reset removes only the increments that it observed";
    BlindBelowNewest = 22, "blind_below_newest":
        "a write skips reading its row only if its timestamp is the partition's newest";
    StandInsCountAsOwners = 23, "stand_ins_count_as_owners":
        "a fallback node's acknowledgement does not count as an owner's";
    AnswersCountTwice = 24, "answers_count_twice": "each node's acknowledgement counts once";
    HintsNotKept = 25, "hints_not_kept": "a fallback node stores a hint before acknowledging it";
    HintsDroppedEarly = 26, "hints_dropped_early": "a hint is kept until its owner has acknowledged it";
    HintsDoubted = 27, "hints_doubted": "a delivered hint is not refused for a timestamp in the future";
    FsyncClaimed = 28, "fsync_claimed": "an acknowledgement claims an fsync only if one happened";
    DeadlinesForgotten = 29, "deadlines_forgotten": "a request is answered by its deadline";
    FloorNotAsked = 32, "floor_not_asked": "a tombstone is kept until the GC watermark has passed it";
    ReadErrorsHidden = 40, "read_errors_hidden": "a read error is not treated as a missing row";
    NotStampedAgain = 43, "not_stamped_again": "a write that loses to a newer timestamp is re-timestamped";
    StampedAgainLate = 44, "stamped_again_late":
        "a write is not re-timestamped if its client may have issued a later write";
    FloorsCountedOn = 39, "floors_counted_on": "an increment does not continue a counter total that was fully reset";
    SyncRowsNotSeen = 31, "sync_rows_not_seen":
        "the dots of rows left by an unfinished full sync are added to the context";
    WritesAmidSync = 17, "writes_amid_sync": "a write that a running full sync will deliver is refused";
    DeadNotSent = 18, "dead_not_sent": "a full sync transfers the sender's pre-removed dots";
    DotsUsedTwice = 6, "dots_used_twice": "a mutation created while a delta is being applied gets its own dot";
    SyncSourceTrusted = 16, "sync_source_trusted": "a full sync restarts if the sender loses its disk";
    HintsHoldNothing = 33, "hints_hold_nothing": "a member that stores hints promises no GC watermark";
    LifeReopenedEarly = 38, "life_reopened_early":
        "TTL generation 0 is reused only after every owner knows that it is empty";
    FencesNotAgreed = 41, "fences_not_agreed":
        "a GC round excludes a member only after all other members have fenced it";
    DroppedRowsServed = 42, "dropped_rows_served": "a replica that lacks a garbage-collected row gets a full sync";
    OwnersNotAsked = 34, "owners_not_asked": "a row is garbage-collected only after every owner has applied it";
    PromiseForgotten = 35, "promise_forgotten": "no write is timestamped below a promised GC watermark";
    TicketsUsedAgain = 30, "tickets_used_again": "a reply to an earlier process matches no request of the current one";
    SeenNotJudged = 4, "seen_not_judged": "a write that first arrived by anti-entropy still reports a newer timestamp";
    NewsOfSyncsLost = 5, "news_of_syncs_lost":
        "dots that a full sync brings beyond its initial context are added to the context";
    FloorOfTheFastest = 36, "floor_of_the_fastest": "the GC watermark is the lowest of the members' promises";
    StraysNotTold = 37, "strays_not_told": "a write in the wrong TTL generation is relocated";
    ScoreListsTrusted = 80, "score_lists_trusted": "a range is read again by name if the owners list different members";
    OldScoresIndexed = 81, "old_scores_indexed": "the score index holds exactly the scores of the rows";
    UnitsNotAwaited = 73, "units_not_awaited": "a command waits for the transaction or script that holds its key";
    LostHoldsUsed = 74, "lost_holds_used": "a transaction or script that lost its key runs no further command";
    ExpiryInsideUnits = 75, "expiry_inside_units": "a transaction or script lets an imminent expiry pass first";
    HintLeaseIgnored = 76, "hint_lease_ignored":
        "a member deletes no hint between the start of a backup and its checkpoint";
    RepairsAmidBackup = 150, "repairs_amid_backup":
        "between the start of a backup and its checkpoint, a member gets serial writes only by voting for them";
    RestoreResumesIncarnation = 77, "restore_resumes_incarnation": "a restored node uses a new incarnation";
    RestoreOmitsContexts = 78, "restore_omits_contexts": "causal contexts are restored together with the rows";
    RestoreKeepsOrigin = 79, "restore_keeps_origin": "a restored cluster refuses the nodes of the old one";
    ReusedExpiryKept = 120, "reused_expiry_kept": "a write that reuses a TTL generation replaces its expiry";
    SharedValuesSwept = 121, "shared_values_swept": "an expired value stays while an absent member may have extended it";
    IntervalBridgesGap = 82, "interval_bridges_gap": "an interval of a causal context never spans a missing dot";
    SnapshotContextLate = 83, "snapshot_context_late":
        "a snapshot's causal context is read from the same state as its rows";
    UnsureSenderServes = 84, "unsure_sender_serves":
        "a replica with rows outside its causal context serves no snapshot";
    ResumedOnNewSnapshot = 85, "resumed_on_new_snapshot": "all chunks of a transfer come from one snapshot";
    MarkerNotSynced = 86, "marker_not_synced": "an installation's marker is fsynced before any table is ingested";
    AdoptedBeforeIngest = 87, "adopted_before_ingest":
        "a snapshot's causal context is adopted only after its tables are ingested";
    RowsWrittenAmidInstall = 88, "rows_written_amid_install":
        "a replica's own rows are set aside before a snapshot is ingested";
    HeldWritesDropped = 89, "held_writes_dropped":
        "a replica's own writes are applied again after a snapshot is ingested";
    SnapshotOmitsMeta = 90, "snapshot_omits_meta": "indexes and operation IDs move with the rows of a snapshot";
    CachesKeptAfterIngest = 91, "caches_kept_after_ingest": "the caches forget a partition whose rows were ingested";
    ParkedReplyEarly = 92, "parked_reply_early": "a parked reply follows an fsync that began after its commit";
    DurableRepliesEarly = 183, "durable_replies_early": "the reply to a durable write waits for its coordinator's fsync";
    FloorIgnored = 93, "floor_ignored": "every kind of background work progresses under any load";
    StepUnbounded = 94, "step_unbounded": "a request waits for at most one short slice of background work";
    SameWhileUnsure = 130, "same_while_unsure": "a replica with rows outside its causal context compares rows on reads";
    StaleContextDigest = 131, "stale_context_digest": "a read is confirmed by the owner's current causal context";
    RoundsUnordered = 160, "rounds_unordered": "of two proposals under one ballot, the later one wins an election";
    ProposalNotRepeated = 161, "proposal_not_repeated": "a new leader proposes the highest accepted proposal again";
    ReadsUnconfirmed = 162, "reads_unconfirmed": "a serial read waits until a majority has confirmed the leader";
    WipedOwnersVote = 163, "wiped_owners_vote":
        "an owner that may have lost its serial vote first copies those of all other owners";
    GapsAccepted = 164, "gaps_accepted": "a voter accepts a proposal only if it has all earlier positions";
    AppliedBeforeMajority = 165, "applied_before_majority":
        "a proposal is applied only after a majority has accepted it";
    OneMajorityInMove = 166, "one_majority_in_move":
        "a serial round during a layout change needs majorities of the old and the new owners";
    VotesNotMoved = 167, "votes_not_moved": "new owners copy the serial votes of all holders";
    SerialVotesNotSynced = 168, "serial_votes_not_synced": "a serial vote is fsynced before it is sent";
    ExpiryByLocalClock = 169, "expiry_by_local_clock": "a key that one serial command saw expired stays expired";
    HalfUnitProposed = 170, "half_unit_proposed": "all writes of a serial transaction or script share one proposal";
    WatchesIgnored = 171, "watches_ignored": "a serial transaction does not begin if a watched key has changed";
    PlainWritesMissed = 172, "plain_writes_missed":
        "a serial command at READ quorum sees earlier strict quorum writes";
    TtlBySenderClock = 180, "ttl_by_sender_clock": "the TTL of a serial write counts from the partition's serial time";
    UndecidedCoordinatorCounts = 182, "undecided_coordinator_counts":
        "a coordinator with an undecided serial write to the key does not count toward a quorum";
    RepliesNotStored = 173, "replies_not_stored": "a retry gets the reply of the first attempt";
    AgeFromReply = 174, "age_from_reply": "a replica's age counts from the time at which it asked the other owners";
    FreshBeforeApplied = 175, "fresh_before_applied":
        "a replica is fresh only after it has applied the other owners' dots";
    BootstrappingPeersVouch = 176, "bootstrapping_peers_vouch":
        "an owner that has not caught up does not count toward a proof of freshness";
    ReadsAddNoEntry = 177, "reads_add_no_entry": "a session token includes what its holder has read";
    TokenOmitsLaterRounds = 178, "token_omits_later_rounds":
        "a session token includes the dots of a write that was timestamped again";
    EvictionWithoutFloor = 179, "eviction_without_floor":
        "an entry that leaves a session token raises the token's floor";
    MoveRemovesFirst = 200, "move_removes_first": "a move between lists pushes its element before it removes it";
    RetryPopsAgain = 201, "retry_pops_again": "the retry of a pop removes no further element";
    ListCountStale = 202, "list_count_stale": "the stored length of a list follows every change of its rows";
    ListEndOmitted = 203, "list_end_omitted": "differing owners' lists are merged only as far as their replies reach";
    TrimmedRetriesNotSent = 231, "trimmed_retries_not_sent":
        "a retry replicates the rows if the first attempt's log entries are trimmed";
    ExpiredIncrementsKept = 234, "expired_increments_kept":
        "the increments of an expired value are removed before the value is garbage-collected";
    DoubtfulPopsAreEmpty = 220, "doubtful_pops_are_empty": "null means that a pop has taken nothing";
    PipelinesGoOn = 221, "pipelines_go_on": "no write of a pipeline follows an error on which libraries resend it";
    UnknownCommitsRolledBack = 222, "unknown_commits_rolled_back":
        "a serial transaction whose commit got no reply has an unknown outcome";
    FailedWatchesIgnored = 223, "failed_watches_ignored": "no transaction commits after its WATCH has failed";
    ScriptErrorsAreRefusals = 224, "script_errors_are_refusals": "the text of a script's own error is no failure code";
    EmptiedSoleMemberServes = 225, "emptied_sole_member_serves":
        "an empty node whose layout lists only itself first listens for former members";
    TtlsCountFromQueueing = 226, "ttls_count_from_queueing": "a TTL in a transaction counts from the start of its command";
    OvertakingWritesMissed = 240, "overtaking_writes_missed":
        "a write follows the writes that its coordinator has stored during its pre-read";
    ContextsUncompared = 241, "contexts_uncompared": "a replica answers for a quorum only if it has all of that quorum's dots";
    StepsUnordered = 242, "steps_unordered": "commands that a transaction sends together run in their order";
    IndexHeadsKept = 147, "index_heads_kept": "the cached header of a list follows its index";
    CountsUnchanged = 243, "counts_unchanged": "the kept count of a collection follows its rows";
    AcceptedWritesUnawaited = 244, "accepted_writes_unawaited":
        "an owner answers a serial read only after it has applied what a majority has accepted";
    AttemptsUnasked = 245, "attempts_unasked": "an owner that knows an earlier attempt of a write confirms no copy for it";
    UnsharedWritesIgnored = 246, "unshared_writes_ignored":
        "a write on a confirmed copy sends the removals along that it depends on";
    DeferredWritesUnawaited = 247, "deferred_writes_unawaited": "a script is answered only after its writes have met their level";
    HeldPositionsFilled = 248, "held_positions_filled": "a leader fills a position with an empty write only if no owner has it";
    OldVouchersTrusted = 249, "old_vouchers_trusted": "a forwarded context confirms a write only while its sender cannot have retried";
    EarlyRepliesUnchecked = 250, "early_replies_unchecked": "an owner passes an early reply on only after it has stored the write";
    BootstrapsMergeRows = 251, "bootstraps_merge_rows":
        "a bootstrapping replica merges all rows only if neither the log nor a snapshot can serve it";
    LoggedRemovalsDoubted = 252, "logged_removals_doubted":
        "a retry needs no silent owner while the log lists what its first attempt removed";
    KeysReleasedEarly = 253, "keys_released_early": "a transaction holds each key until its last command on that key";
    DoubtfulAnchorsTrusted = 254, "doubtful_anchors_trusted":
        "a write on a confirmed copy is corrected if the entry whose expiry it adopts is itself misplaced";
    OneReportTrusted = 255, "one_report_trusted": "a write exceeds the first later timestamp that each owner in its receipt reports";
    LateEntriesTrusted = 227, "late_entries_trusted": "a matching digest says nothing about an entry that arrives during the read";
    OutsidersCoordinate = 228, "outsiders_coordinate": "a node outside a partition's circle only forwards its requests";
    ReplaysNotResumed = 229, "replays_not_resumed": "a start continues the replay of the writes that preceded a snapshot";
    ReplayingOwnersAnswer = 230, "replaying_owners_answer": "an owner answers no peer while it replays its own writes";
    EmptyBucketsSkipped = 232, "empty_buckets_skipped": "a full sync removes the rows of a bucket in which its sender has none";
    ShortestPrefixWins = 213, "shortest_prefix_wins": "of the policies that cover a key, the longest prefix applies";
    PoliciesOverrideRequests = 214, "policies_override_requests": "a request's own option overrides its key's policy";
    FallbacksUnmarked = 215, "fallbacks_unmarked": "the receipt of a request that has settled for a lower level is degraded";
    FallbacksTooLate = 216, "fallbacks_too_late": "a request settles for its fallback level before its deadline";
    FallbacksWriteAgain = 217, "fallbacks_write_again": "a write that falls back is the same operation, applied once";
    AttemptsAllKept = 95, "attempts_all_kept": "a retry supersedes the entries of the attempts that it has not found";
    PopsRepeatedBlindly = 96, "pops_repeated_blindly": "a pop runs again only if no owner has run it";
    ExpiryTakesLaterWrites = 97, "expiry_takes_later_writes": "an expiry removes only what was written before it";
    WeakDeletesLeaveNothing = 98, "weak_deletes_leave_nothing": "a DEL that may have missed a string writes a tombstone";
    UnchangedWritesSkipLevel = 99, "unchanged_writes_skip_level": "a write that finds its work done still meets its level";
    IndexesNotRegrouped = 100, "indexes_not_regrouped": "the indexes follow an expiry or a marker that arrives late";
    GroupsNotPaged = 101, "groups_not_paged": "a command on a large collection runs in pages inside a transaction too";
    OptionsOfMultiIgnored = 102, "options_of_multi_ignored": "the options before MULTI apply to its commands";
    LogRecordsDroppedEarly = 197, "log_records_dropped_early": "a log record stays until all its entries are trimmed";
    RepliesLeftBehind = 194, "replies_left_behind": "a log page carries the reply that is stored with an operation ID";
    ExceptionsAcknowledged = 191, "exceptions_acknowledged": "a shared acknowledgement covers only writes with nothing to report";
    SentRoundsJoined = 187, "sent_rounds_joined": "a request uses only a question that was sent after its arrival";
    RemovalsOvertakeCopies = 613, "removals_overtake_copies":
        "the removal of moved data travels in one message with its copy";
    RollbacksKeepDots = 132, "rollbacks_keep_dots": "a bundle that is rolled back leaves no dot";
    OwnersNotProbed = 133, "owners_not_probed": "a bundle goes only to an owner that was just heard";
    ZoneVouchersUncompared = 238, "zone_vouchers_uncompared": "a first owner has all writes for which its client's zone vouches";
    ZoneRepliesUnchecked = 239, "zone_replies_unchecked": "a reply from another zone waits until the client's zone has its write";
    ExpiredLeasesWrite = 157, "expired_leases_write": "a request creates no write and takes no timestamp after its lease";
    SendersTakeOverAlone = 158, "senders_take_over_alone": "the next owner takes over only if the first answers no relay either";
    StampsIgnored = 134, "stamps_ignored": "transactions get all their keys in the order of their final stamps";
    SilenceLapses = 310, "silence_lapses": "only an answer makes an unresponsive peer responsive again";
    TurnsUnordered = 210, "turns_unordered": "a unit waits for its declared keys in one fixed order";
    CyclesKept = 211, "cycles_kept": "units that wait for each other's computed keys break the cycle";
    WatchedWritesMissed = 212, "watched_writes_missed": "a write to a watched key aborts a default transaction";
    OvertakenAttemptsRun = 122, "overtaken_attempts_run":
        "the first attempt of a serial write does not run after a resent one";
    UnknownIdsTakenForNew = 123, "unknown_ids_taken_for_new":
        "a resent serial write runs only at a leader that cannot have missed its first attempt";
    RevivedEntriesSkipped = 124, "revived_entries_skipped":
        "a read stops skipping expired entries when their TTL turns out to be extended";
    AbridgedRowsMerged = 125, "abridged_rows_merged":
        "replies without their garbage count only if the coordinator has all their dots";
    SuccessorsStartAtOnce = 325, "successors_start_at_once": "a new first owner waits for the commands of the one that yields";
    StreamIdsUntagged = 411, "stream_ids_untagged": "two coordinators never choose the same automatic stream ID";
    StreamHeadsUnwritten = 412, "stream_heads_unwritten": "a stream keeps its last ID when its last entry is removed";
    AnyOwnerReadsStreams = 413, "any_owner_reads_streams": "the coordinator of a stream's additions answers its range reads";
    GroupCursorIsId = 414, "group_cursor_is_id": "a group delivers an entry that arrives behind a later ID";
    GroupCursorClosesGaps = 415, "group_cursor_closes_gaps": "a group's cursor gains only the dots that its read has covered";
    EstimatedLengthsTrimmed = 416, "estimated_lengths_trimmed": "a trim does not trust an estimated length";
    PartialPagesPassed = 340, "partial_pages_passed": "the feed's cursor gains only the dots whose keys were listed";
    LogStartIgnored = 341, "log_start_ignored": "the feed resets a partition whose log lacks the cursor's next dots";
    DotsTakenAfterListing = 342, "dots_taken_after_listing": "a reset takes its dots before it lists the partition";
    MinorityDotsListed = 343, "minority_dots_listed": "the feed lists a write only once a majority of the owners hold it";
    FingerprintsIgnored = 344, "fingerprints_ignored": "the feed resets a partition whose serial positions have repeated";
    ExpiriesUnconfirmed = 483, "expiries_unconfirmed": "an owner announces an expiry only if a majority shows the key as absent";
    WalksUnrehearsed = 720, "walks_unrehearsed": "the rows of a request are loaded before its lane runs it";
    RemovalsUnsplit = 721, "removals_unsplit": "a long removal runs in steps of a limited number of rows";
    CrashesTrusted = 712, "crashes_trusted": "after an unclean stop, an owner counts only once it has heard all other owners";
    StopsTrustedAlone = 713, "stops_trusted_alone": "after a long orderly stop, an owner counts only once it has heard a majority";
    AbsentMajoritySkipped = 730, "absent_majority_skipped": "a phase ends only with a majority of each moving partition's owners";
    AbsentMembersHeard = 731, "absent_members_heard": "a node ignores an absent member's messages from earlier epochs";
    StayersNeverCatchUp = 732, "stayers_never_catch_up": "the owners that stay catch up if a newcomer is absent";
    AbsentHoldersUncounted = 733, "absent_holders_uncounted": "a level above a majority includes an absent former holder";
    AbsentMembersUnasked = 734, "absent_members_unasked": "garbage collection waits for an absent member outside the circle";
    ReturningMembersTrusted = 735, "returning_members_trusted": "a member that was absent catches up on its listed partitions";
    DamagedRowsDropped = 737, "damaged_rows_dropped": "a damaged partition goes together with its causal context";
    ConsentsNotAwaited = 736, "consents_not_awaited": "a record fences a member only if every other member consents";
    SerialPoliciesIgnored = 738, "serial_policies_ignored": "a member runs each request under a serial policy as a serial one";
}
