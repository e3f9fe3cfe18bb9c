//! The public items of `tidewater::node` that commit 428aa42 has and commit 20b9660 lacks.

mod root {
    use tidewater::node::{
        anti_entropy as _, clock_sync as _, conditions as _, gc_watermark as _, injected_bugs as _, io as _,
        read_repair as _,
    };
}

mod anti_entropy {
    use bytes::Bytes;
    use tidewater::data::context::Context;
    use tidewater::data::id::{Dot, NodeId, Partition};
    use tidewater::node::anti_entropy::{AntiEntropy, Exchange as _, FullSync, Promise as _};
    use tidewater::wire::status::SyncStatus;
    structs! {
        FullSync { seen: Context, dead: Vec<Dot>, left: bool, after: Option<Bytes> };
    }
    signatures! {
        AntiEntropy::peer_returned(&mut AntiEntropy, NodeId);
        AntiEntropy::hear_anew(&mut AntiEntropy, NodeId);
        AntiEntropy::told_by(&AntiEntropy, NodeId, Partition) -> Option<&Context>;
        AntiEntropy::forget_peer(&mut AntiEntropy, NodeId);
        AntiEntropy::peer_left(&mut AntiEntropy, NodeId);
        AntiEntropy::begin_round(&mut AntiEntropy, u64);
        AntiEntropy::must_report(&mut AntiEntropy, NodeId, Partition, u64) -> bool;
        AntiEntropy::doubts(&mut AntiEntropy, NodeId, Partition, &Context) -> bool;
        AntiEntropy::take_report(&mut AntiEntropy, NodeId, Partition, Context, &Context);
        AntiEntropy::withdraw_report(&mut AntiEntropy, NodeId, Partition);
        [A: Fn(Partition) -> bool, B: Fn(Partition) -> Option<Context>] AntiEntropy::end_round(&mut AntiEntropy, A, B);
        AntiEntropy::end_all(&mut AntiEntropy);
        AntiEntropy::next_pull(&mut AntiEntropy, u64) -> Option<(Partition, NodeId)>;
        AntiEntropy::held_up_us(&mut AntiEntropy, Partition, u64, u64) -> u64;
        AntiEntropy::rest(&mut AntiEntropy, u64, u64);
        AntiEntropy::pulls_due_us(&AntiEntropy) -> Option<u64>;
        AntiEntropy::pull_more(&mut AntiEntropy, Partition);
        AntiEntropy::answers_pull(&mut AntiEntropy, Partition, NodeId, u64) -> bool;
        AntiEntropy::begin_full_sync(&mut AntiEntropy, Partition, FullSync);
        AntiEntropy::bring_more(&mut AntiEntropy, Partition);
        AntiEntropy::expects_page(&AntiEntropy, Partition, Option<&Bytes>) -> bool;
        AntiEntropy::ask_page(&mut AntiEntropy, Partition, Option<Bytes>, u64);
        AntiEntropy::next_page(&mut AntiEntropy, u64) -> Option<(NodeId, Partition, Option<Bytes>)>;
        AntiEntropy::pages_due_us(&AntiEntropy) -> Option<u64>;
        AntiEntropy::takes_whole(&AntiEntropy) -> bool;
        AntiEntropy::syncs(&AntiEntropy, u64, u64) -> SyncStatus;
        AntiEntropy::promised(&AntiEntropy, Partition) -> Option<&FullSync>;
        [A: Iterator<Item = Dot>] AntiEntropy::is_to_bring(&AntiEntropy, Partition, &Context, A) -> bool;
        AntiEntropy::is_pulling(&AntiEntropy, Partition) -> bool;
        AntiEntropy::end_pull(&mut AntiEntropy, Partition);
        [A: Iterator<Item = NodeId>] AntiEntropy::stable(&AntiEntropy, Partition, &Context, A) -> Context;
        AntiEntropy::seen_by(&AntiEntropy, NodeId, Partition) -> Option<&Context>;
        AntiEntropy::last_said(&AntiEntropy, NodeId, Partition) -> Option<&Context>;
        AntiEntropy::pulls(&AntiEntropy) -> usize;
    }
}

mod clock_sync {
    use bytes::Bytes;
    use tidewater::data::id::NodeId;
    use tidewater::node::clock_sync::{Clocks, decode, encode, tell as _, told as _};
    signatures! {
        Clocks::new(usize, u64) -> Clocks;
        Clocks::heard(&mut Clocks, NodeId, u64, u64);
        Clocks::offset_us(&Clocks, i64, u64) -> i64;
        Clocks::is_settled(&Clocks, i64, u64) -> bool;
        decode(&[u8]) -> Option<u64>;
        encode(u64) -> Bytes;
    }
}

mod conditions {
    use std::collections::BTreeSet;
    use tidewater::data::id::NodeId;
    use tidewater::node::conditions::{
        ConditionCounts, NodeCondition, Plight as _, Plights as _, ShardConditions, Shared as _,
    };
    use tidewater::ring::view::View;
    enums! {
        NodeCondition { LogTooLong, HintsFull, HintsFor(NodeId), Syncing };
    }
    signatures! {
        ConditionCounts::is_news(&mut ConditionCounts, NodeCondition, bool) -> bool;
        NodeCondition::is_bad(NodeCondition) -> bool;
        NodeCondition::text(NodeCondition, bool, &View) -> String;
        ShardConditions::look(&mut ShardConditions, &BTreeSet<NodeCondition>) -> Vec<(NodeCondition, bool)>;
    }
}

mod coordinator {
    use std::sync::Arc;
    use tidewater::data::clock::Now;
    use tidewater::node::anti_entropy::AntiEntropy;
    use tidewater::node::coordinator::{CoordinatorContext, provisional as _};
    use tidewater::node::hints::Hints;
    use tidewater::node::io::{Outbox, ShardOptions, Stats};
    use tidewater::node::read_repair::RepairQueue;
    use tidewater::node::replica::{Replica, Turn};
    use tidewater::ring::view::View;
    structs! {
        CoordinatorContext { now: Now, view: &Arc<View>, options: &ShardOptions, replica: &mut Replica, hints: &mut
            Hints, repairs: &mut RepairQueue, exchange: &AntiEntropy, turn: &mut Turn<'_>, out: &mut Outbox, stats: &mut
            Stats };
    }
}

mod coordinator_merge {
    use std::collections::BTreeMap;
    use tidewater::data::context::Context;
    use tidewater::data::path::Path;
    use tidewater::data::row::Row;
    use tidewater::node::coordinator::merge::ReplicaRows;
    structs! {
        ReplicaRows { rows: BTreeMap<Path, Row>, context: Context };
    }
    signatures! {
        ReplicaRows::new(Vec<(Path, Row)>, Context) -> ReplicaRows;
    }
}

mod coordinator_plan {
    use tidewater::data::op::Op;
    use tidewater::data::row::Generation;
    use tidewater::node::coordinator::plan::{TargetGeneration, needs_pre_read};
    enums! {
        TargetGeneration { Life(Generation), New };
    }
    signatures! {
        needs_pre_read(&Op) -> bool;
    }
}

mod coordinator_provisional {
    use tidewater::data::id::{Dot, Partition};
    use tidewater::data::mutation::{Delta, Entry};
    use tidewater::node::coordinator::provisional::ProvisionalWrites;
    use tidewater::wire::message::PlacementReport;
    signatures! {
        ProvisionalWrites::first(&ProvisionalWrites, Partition, &Entry) -> Option<&Entry>;
        ProvisionalWrites::begin(&mut ProvisionalWrites, Partition, &[Dot], &Entry);
        ProvisionalWrites::end(&mut ProvisionalWrites, Partition, &[Dot]);
        ProvisionalWrites::stray(&mut ProvisionalWrites, Partition, &Delta) -> Option<u64>;
        ProvisionalWrites::holds(&ProvisionalWrites, Partition, Dot) -> bool;
        ProvisionalWrites::tell(&mut ProvisionalWrites, Partition, &Delta, &PlacementReport);
        ProvisionalWrites::was_told(&ProvisionalWrites, Partition, Dot) -> bool;
        ProvisionalWrites::is_lost(&ProvisionalWrites, Partition, Dot) -> bool;
    }
}

mod exchange {
    use tidewater::node::exchange::{AntiEntropy as _, FullSync as _};
}

mod floor {
    use tidewater::node::floor::{GcBlocker as _, GcBounds as _, GcRounds as _};
}

mod gc_watermark {
    use tidewater::data::clock::Hlc;
    use tidewater::data::context::Context;
    use tidewater::data::id::{NodeId, Partition};
    use tidewater::node::gc_watermark::{Cut as _, Floors as _, GcBlocker, GcBounds, GcRounds, Held as _};
    use tidewater::node::injected_bugs::InjectedBug;
    use tidewater::wire::message::{Answer, Fence, Question, Ticket};
    structs! {
        GcBlocker { partition: Partition, for_us: u64, by: Vec<NodeId>, told: bool };
        GcBounds { floor: Hlc, began: Hlc, target: Context };
    }
    fields! {
        GcRounds { planted: InjectedBug };
    }
    signatures! {
        GcRounds::new(NodeId, u64, u64) -> GcRounds;
        GcRounds::begin_anew(&mut GcRounds);
        GcRounds::may_begin(&GcRounds, Partition, u64) -> bool;
        [A: Iterator<Item = NodeId>] GcRounds::begin(&mut GcRounds, Partition, Ticket, Hlc, u64, A, Vec<Fence>);
        GcRounds::take(&mut GcRounds, u64, NodeId, Partition, Ticket, Answer);
        [A: Fn(Partition) -> Vec<NodeId>, B: Fn(NodeId) -> bool] GcRounds::poll(&mut GcRounds, Option<Partition>, u64,
            Hlc, &[NodeId], A, B) -> Vec<(Partition, NodeId, Ticket, Question)>;
        GcRounds::leave_out(&mut GcRounds, &[Fence], &[NodeId]);
        ['a, A: Fn(Partition) -> Option<&'a Context>] GcRounds::next_cut(&mut GcRounds, u64, A) -> Option<(Partition,
            GcBounds)>;
        GcRounds::held(&GcRounds, Partition, u64) -> Option<GcBlocker>;
        GcRounds::oldest(&GcRounds, u64) -> Option<GcBlocker>;
    }
}

mod injected_bugs {
    use tidewater::node::injected_bugs::{InjectedBug, Planted as _};
    constants! {
        InjectedBug::ALL: [InjectedBug; _];
    }
    variants! {
        InjectedBug { None, IncarnationResumed, RepliesBeforeCommit, SeenNotAsked, SeenNotJudged, NewsOfSyncsLost,
            DotsUsedTwice, PeersSeenFromOneKey, DeadForgotten, RemovesUnseen, RepairsNotSeen, RemovalsUnnamed,
            AbsenceRemoves, LogDroppedEarly, SyncTrustedEarly, SyncTrustedLate, SyncSourceTrusted, WritesAmidSync,
            DeadNotSent, OperationsForgotten, RetriesCountedAgain, FloorsRemoveAll, BlindBelowNewest,
            StandInsCountAsOwners, AnswersCountTwice, HintsNotKept, HintsDroppedEarly, HintsDoubted, FsyncClaimed,
            DeadlinesForgotten, TicketsUsedAgain, SyncRowsNotSeen, FloorNotAsked, HintsHoldNothing, OwnersNotAsked,
            PromiseForgotten, FloorOfTheFastest, StraysNotTold, LifeReopenedEarly, FloorsCountedOn, ReadErrorsHidden,
            FencesNotAgreed, DroppedRowsServed, NotStampedAgain, StampedAgainLate, StandInsCountAnew, TalliesNotAsked,
            OldRowsHeld, MixedForgotten, CountsNotTold, PagesOfOne, ExpiredRequestsRun, GenerationsUnordered,
            BootstrappingOwnersCount, EmptyFallbacksIgnored, VotesNotSynced, WipedNodesVote, FinalizeUnchecked,
            BarrierSkipsMember, BarrierIgnoresRequests, StaleEpochsHeard, CoOwnersNotCounted, CatchUpSkipped,
            CopiesDeletedEarly, ReleaseNotSynced, OrphanHintsDropped, OrphanHintsKept, DepartingKeepsHints,
            OldCopiesIgnoredByGc, EvictedNodesHeard, OperationsLeft, FirstOwnerTrusted, DiscardReusesDots,
            UnitsNotAwaited, LostHoldsUsed, ExpiryInsideUnits, HintLeaseIgnored, RestoreResumesIncarnation,
            RestoreOmitsContexts, RestoreKeepsOrigin, ScoreListsTrusted, OldScoresIndexed };
    }
    signatures! {
        InjectedBug::name(InjectedBug) -> &'static str;
        InjectedBug::breaks(InjectedBug) -> &'static str;
    }
}

mod io {
    use std::collections::BTreeSet;
    use std::sync::Arc;
    use tidewater::data::consistency::Consistency;
    use tidewater::data::id::{NodeId, StoreId};
    use tidewater::data::op::{Reply, Request, RequestError, Response, ScanPage, ScanRequest};
    use tidewater::node::injected_bugs::InjectedBug;
    use tidewater::node::io::{
        DoorTicket as _, Input, NameHasher, Outbox, RequestTicket, ShardOptions, Stats, Traffic,
    };
    use tidewater::ring::view::View;
    use tidewater::wire::message::{PeerMessage, Ticket};
    structs! {
        Outbox { sync: bool, sends: Vec<(NodeId, Traffic, PeerMessage)>, replies: Vec<(RequestTicket, Response)>,
            pages: Vec<(RequestTicket, Result<ScanPage, RequestError>)>, kinds: Vec<(Ticket, usize, Result<Reply,
            RequestError>)> };
        ShardOptions { me: NodeId, lane: u16, lanes: u16, key_size_max: u64, value_size_max: u64, siblings_max: u64,
            entries_max: usize, hint_bytes_max: u64, requests_max: usize, clock_ahead_max_ms: u64, op_id_window_ms: u64,
            exchange_interval_us: u64, stand_in_after_us: u64, default_consistency: Consistency, log_keep_us: u64,
            log_entries_max: u64, settle_us: u64, collect_rest_us: u64, scrub_interval_us: u64, horizon_us: u64,
            store: StoreId, tail_lost: bool, sync_bytes_per_second: u64, page_bytes: usize, message_bytes_max: usize,
            objects_bytes: u64, seed: u64, planted: InjectedBug };
    }
    enums! {
        Input { Request { ticket: RequestTicket, request: Request, sole: bool }, Left(BTreeSet<RequestTicket>), Scan {
            ticket: RequestTicket, scan: ScanRequest }, Message { from: NodeId, message: PeerMessage }, View(Arc<View>),
            Scrub, LinkUp(NodeId), LinkDown(NodeId) };
        Traffic { Foreground, Background };
    }
    signatures! {
        std::convert::identity(RequestTicket) -> u64;
        ShardOptions::new(NodeId) -> ShardOptions;
        Stats::add(&mut Stats, &'static str, u64);
        Stats::iter(&Stats).item() -> (&'static str, u64);
        Stats::get(&Stats, &str) -> u64;
    }
}

mod planted {
    use tidewater::node::planted::InjectedBug as _;
}

mod plight {
    use tidewater::node::plight::{ConditionCounts as _, NodeCondition as _, ShardConditions as _};
}

mod read_repair {
    use tidewater::data::context::Context;
    use tidewater::data::id::{Dot, NodeId};
    use tidewater::data::op::Key;
    use tidewater::data::path::Path;
    use tidewater::node::read_repair::{Lack as _, MissingRows, RepairQueue, Repairs as _};
    structs! {
        MissingRows { node: NodeId, key: Key, rows: Vec<(Path, Vec<Dot>)> };
    }
    signatures! {
        MissingRows::still(&MissingRows, Option<&Context>) -> Vec<&Path>;
        RepairQueue::remember(&mut RepairQueue, u64, MissingRows) -> bool;
        RepairQueue::next(&mut RepairQueue, u64) -> Option<MissingRows>;
        RepairQueue::due_us(&RepairQueue) -> Option<u64>;
    }
}

mod repair {
    use tidewater::node::repair::{MissingRows as _, RepairQueue as _};
}

mod replica {
    use bytes::Bytes;
    use tidewater::data::clock::{Hlc, Now, Stamp};
    use tidewater::data::context::Context;
    use tidewater::data::id::{Dot, Incarnation, OpId, Partition};
    use tidewater::data::mutation::{Delta, Mutation};
    use tidewater::data::op::Key;
    use tidewater::data::row::Row;
    use tidewater::node::replica::{
        ApplyOutcome, DotAllocator, Replica, Turn, gc as _, misplaced as _, object_cache as _, recent_ops as _,
    };
    use tidewater::storage::StoreError;
    use tidewater::wire::message::{Counted, LogRow, PlacementReport, RepairRow};
    structs! {
        ApplyOutcome { newer: Option<Stamp> };
    }
    fields! {
        DotAllocator { incarnation: Incarnation, stamp: Stamp };
    }
    signatures! {
        DotAllocator::dot(&mut DotAllocator) -> Dot;
        DotAllocator::op_id(&DotAllocator, u64) -> OpId;
        [A: FnOnce(&mut DotAllocator) -> Vec<Mutation>] Replica::build_and_apply(&mut Replica, &mut Turn<'_>, Now, &Key,
            Option<OpId>, bool, Hlc, A) -> Result<Delta, StoreError>;
        [A: FnOnce(&mut DotAllocator) -> Vec<Mutation>] Replica::build_delta(&mut Replica, &mut Turn<'_>, Now, &Key,
            Option<OpId>, bool, Hlc, A) -> Result<Delta, StoreError>;
        [A: FnOnce(&mut DotAllocator) -> Vec<Mutation>] Replica::build_delta_at(&mut Replica, &mut Turn<'_>, Now,
            Option<Hlc>, &Key, Option<OpId>, bool, Hlc, A) -> Result<Delta, StoreError>;
        Replica::reserve_dots(&mut Replica, &mut Turn<'_>, Now, &Delta) -> Result<(), StoreError>;
        Replica::accepts_timestamp(&mut Replica, &Turn<'_>, Now, Partition, Hlc, u64) -> Result<bool, StoreError>;
        Replica::apply_delta(&mut Replica, &mut Turn<'_>, Now, &Delta, bool) -> Result<ApplyOutcome, StoreError>;
        Replica::check_placement(&mut Replica, &mut Turn<'_>, Now, &Delta) -> Result<Option<Box<PlacementReport>>,
            StoreError>;
        Replica::is_first_arrival(&mut Replica, &Turn<'_>, &Delta) -> Result<bool, StoreError>;
        Replica::replaced_entries(&mut Replica, &Turn<'_>, Now, &Delta, bool) -> Result<Option<Counted>, StoreError>;
        Replica::mark_in_sync(&mut Replica, Partition, bool);
        Replica::is_bootstrapping(&mut Replica, &Turn<'_>, Partition) -> Result<bool, StoreError>;
        Replica::apply_log_page(&mut Replica, &mut Turn<'_>, Now, Partition, Vec<LogRow>) -> Result<(), StoreError>;
        Replica::apply_repair(&mut Replica, &mut Turn<'_>, Now, &Key, Vec<RepairRow>) -> Result<(), StoreError>;
        Replica::apply_row_page(&mut Replica, &mut Turn<'_>, Now, Partition, &Context, Option<&Bytes>, Vec<(Bytes,
            Row)>, Option<Bytes>, usize) -> Result<Option<Bytes>, StoreError>;
    }
}

mod replica_gc {
    use tidewater::data::id::Dot;
    use tidewater::data::path::Path;
    use tidewater::data::row::{Generation, Row};
    use tidewater::node::replica::gc::{Collected, Position, content_of};
    structs! {
        Collected { done: bool, delete_rows: u64, expired_rows: u64, counter_rows: u64, deadlines: u64, reopened: u64,
            op_ids: u64 };
    }
    signatures! {
        content_of(&Path, &Row, Generation) -> Vec<Dot>;
    }
}

mod replica_misplaced {
    use tidewater::node::replica::misplaced::EntryHeld;
    enums! {
        EntryHeld { Stands, Floored, Nothing };
    }
}

mod replica_object_cache {
    use tidewater::data::path::Component;
    use tidewater::node::replica::object_cache::{
        Held, Known, Mask, Objects, SMALL_BYTES, SMALL_ROWS, Seeded, SeededHasher,
    };
    use tidewater::node::replica::packed::Packed;
    constants! {
        SMALL_BYTES: usize;
        SMALL_ROWS: usize;
    }
    fields! {
        Known { mask: Mask, held: Held };
        Objects { hits: u64, misses: u64 };
    }
    enums! {
        Held { Nothing, All(Packed), TooMuch };
    }
    signatures! {
        Mask::of(Component) -> Mask;
        Mask::add(&mut Mask, Component);
        Mask::is_empty(Mask) -> bool;
        Mask::is_plain(Mask) -> bool;
        Mask::is_mixed(Mask) -> bool;
        Mask::has_any(Mask, &[Component]) -> bool;
        Objects::new(u64, u64) -> Objects;
        Objects::get(&Objects, &[u8]) -> Option<&Known>;
        Objects::remember(&mut Objects, &[u8], Mask, Held);
        Objects::saw(&mut Objects, &[u8], Component);
        Objects::changed(&mut Objects, &[u8], Component, &[u8], Option<&[u8]>, bool);
        Objects::hasher(&Objects) -> Seeded;
        Objects::clear(&mut Objects);
        Seeded::new(u64) -> Seeded;
    }
}

mod replica_recent_ops {
    use tidewater::data::id::{Dot, OpId};
    use tidewater::node::replica::object_cache::Seeded;
    use tidewater::node::replica::recent_ops::{Known, RecentOps};
    structs! {
        Known { dot: Dot, tally: bool };
    }
    signatures! {
        RecentOps::new(Seeded) -> RecentOps;
        RecentOps::divide(&mut RecentOps, u16);
        RecentOps::get(&RecentOps, OpId) -> Option<Known>;
        RecentOps::insert(&mut RecentOps, OpId, Known, u64);
        RecentOps::forget(&mut RecentOps, u64);
    }
}

mod scan {
    use tidewater::data::id::NodeId;
    use tidewater::data::op::{RequestError, ScanPage};
    use tidewater::node::scan::PageCollector;
    use tidewater::wire::message::ToldPage;
    signatures! {
        PageCollector::new(usize, Vec<NodeId>) -> PageCollector;
        PageCollector::ask_next(&mut PageCollector) -> Option<NodeId>;
        PageCollector::hurry(&mut PageCollector) -> bool;
        PageCollector::awaits(&PageCollector, NodeId) -> bool;
        PageCollector::awaited(&PageCollector) -> &[NodeId];
        PageCollector::take(&mut PageCollector, NodeId, Result<ToldPage, RequestError>);
        PageCollector::is_done(&PageCollector) -> bool;
        PageCollector::falls_short(&PageCollector) -> Option<(u8, u8)>;
        PageCollector::end(PageCollector) -> Result<Vec<ScanPage>, Option<RequestError>>;
    }
}

mod scrub {
    use bytes::Bytes;
    use tidewater::data::id::Partition;
    use tidewater::node::scrub::RowRange;
    structs! {
        RowRange { partition: Partition, from: Bytes };
    }
}

mod shard {
    use tidewater::node::shard::Shard;
    signatures! {
        Shard::take_data_loss_flag(&mut Shard) -> bool;
    }
}

mod timekeeping {
    use tidewater::node::timekeeping::{decode as _, encode as _};
}

mod turn {
    use tidewater::node::turn::RequestTicket as _;
}
