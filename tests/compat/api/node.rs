//! The public items of `tidewater::node` at commit 20b9660.

use tidewater::node as _;

mod coordinator {
    use std::collections::BTreeSet;
    use std::sync::Arc;
    use tidewater::data::clock::Now;
    use tidewater::data::id::{Dot, NodeId, OpId};
    use tidewater::data::mutation::Delta;
    use tidewater::data::op::{Request, RequestError, Response};
    use tidewater::node::coordinator::leaning::Leaning;
    use tidewater::node::coordinator::{AWAITED_US, Coordinator, Desk, HEARS_US, Origin, first_dot};
    use tidewater::node::exchange::Exchange;
    use tidewater::node::hints::Hints;
    use tidewater::node::repair::Repairs;
    use tidewater::node::replica::{Replica, Turn};
    use tidewater::node::turn::{DoorTicket, Outbox, ShardOptions, Stats};
    use tidewater::ring::view::View;
    use tidewater::storage::StoreError;
    use tidewater::wire::message::{Kept, Reading, Refusal, Ticket};
    constants! {
        AWAITED_US: u64; HEARS_US: u64;
    }
    structs! {
        Desk { now: Now, view: &'static Arc<View>, options: &'static ShardOptions, replica: &'static mut Replica,
            hints: &'static mut Hints, repairs: &'static mut Repairs, exchange: &'static Exchange, turn: &'static mut
            Turn<'static>, out: &'static mut Outbox, stats: &'static mut Stats };
    }
    fields! {
        Coordinator { leaning: Leaning };
    }
    enums! {
        Origin { Door { ticket: DoorTicket, sole: bool }, Peer { node: NodeId, ticket: Ticket }, Scan { ticket: Ticket,
            place: usize } };
    }
    signatures! {
        Coordinator::new(Ticket) -> Coordinator;
        Coordinator::under_way(&Coordinator) -> usize;
        Coordinator::poll_timeout(&Coordinator) -> Option<u64>;
        Coordinator::handle_request(&mut Coordinator, &mut Desk, Origin, Request) -> Result<(), StoreError>;
        Coordinator::heard(&mut Coordinator, NodeId, u64);
        Coordinator::missed(&mut Coordinator, NodeId, u64, u64);
        Coordinator::is_silent(&Coordinator, NodeId, u64) -> bool;
        Coordinator::handle_timeout(&mut Coordinator, &mut Desk) -> Result<(), StoreError>;
        Coordinator::handle_left(&mut Coordinator, &BTreeSet<DoorTicket>);
        Coordinator::stood_still(&mut Coordinator, u64, u64) -> bool;
        Coordinator::handle_link_down(&mut Coordinator, &mut Desk, NodeId) -> Result<(), StoreError>;
        [A: Fn(bool) -> RequestError] Coordinator::fail_all(&mut Coordinator, &View, &mut Outbox, Now, A);
        Coordinator::handle_forward_reply(&mut Coordinator, &mut Desk, NodeId, Ticket, Response) -> Result<(),
            StoreError>;
        Coordinator::handle_read_reply(&mut Coordinator, &mut Desk, NodeId, Ticket, Result<Reading, Refusal>) ->
            Result<(), StoreError>;
        Coordinator::handle_tallied(&mut Coordinator, &mut Desk, NodeId, Ticket, Option<Vec<(OpId, Dot)>>) -> Result<(),
            StoreError>;
        Coordinator::handle_ack(&mut Coordinator, &mut Desk, NodeId, Ticket, Result<Kept, Refusal>) -> Result<(),
            StoreError>;
        first_dot(&Delta) -> Option<Dot>;
    }
}

mod coordinator_leaning {
    use tidewater::data::id::{Dot, Partition};
    use tidewater::data::mutation::{Delta, Entry};
    use tidewater::node::coordinator::leaning::Leaning;
    use tidewater::wire::message::Strays;
    signatures! {
        Leaning::first(&Leaning, Partition, &Entry) -> Option<&Entry>;
        Leaning::begin(&mut Leaning, Partition, &[Dot], &Entry);
        Leaning::end(&mut Leaning, Partition, &[Dot]);
        Leaning::stray(&mut Leaning, Partition, &Delta) -> Option<u64>;
        Leaning::holds(&Leaning, Partition, Dot) -> bool;
        Leaning::tell(&mut Leaning, Partition, &Delta, &Strays);
        Leaning::was_told(&Leaning, Partition, Dot) -> bool;
        Leaning::is_lost(&Leaning, Partition, Dot) -> bool;
    }
}

mod coordinator_merge {
    use std::collections::BTreeMap;
    use tidewater::data::context::Context;
    use tidewater::data::id::NodeId;
    use tidewater::data::mutation::{Delta, Effect};
    use tidewater::data::object::Object;
    use tidewater::data::path::Path;
    use tidewater::data::row::Row;
    use tidewater::node::coordinator::merge::{Held, cut_to_common, is_short, join, name_superseded, repair, surplus};
    use tidewater::wire::message::{RepairRow, Scope};
    structs! {
        Held { rows: BTreeMap<Path, Row>, context: Context };
    }
    signatures! {
        Held::new(Vec<(Path, Row)>, Context) -> Held;
        join(&[(NodeId, Held)], &[Delta], &Scope) -> Object;
        repair(&Held, &Object) -> Vec<RepairRow>;
        surplus(&[(NodeId, Held)], &Object) -> Vec<Effect>;
        name_superseded(&mut Delta, &Object, &[Effect]);
        is_short(&BTreeMap<Path, Row>) -> bool;
        cut_to_common(&mut [(NodeId, Held)]) -> bool;
    }
}

mod coordinator_plan {
    use tidewater::data::id::OpId;
    use tidewater::data::mutation::{Basis, Delta, Effect, Entry, Mutation};
    use tidewater::data::object::Object;
    use tidewater::data::op::{Key, Kind, Op, Reply, Request, RequestError};
    use tidewater::data::path::{Component, Path};
    use tidewater::data::row::{Life, Row};
    use tidewater::node::coordinator::plan::{
        Facts, Joins, Reach, Traces, answer, basis, beside, check_kind, floor, further, gathers, hides_some, is_blind,
        judges_kinds, kind, kinds, own_components, plan, prefers_first_owner, repeated, scope,
    };
    use tidewater::node::planted::Planted;
    use tidewater::node::replica::Mint;
    use tidewater::wire::message::{LogRow, Scope};
    structs! {
        Facts { key: &'static Key, object: &'static Object, others: &'static Object, beside: Option<&'static Entry>,
            joins: Option<Joins>, owner: bool, lags: bool, is_short: bool, next: Option<u64>, mixes: bool, wall_ms: u64,
            siblings_max: u64, op_id: Option<OpId>, fresh: bool, counts_alone: bool, counts_on: bool, planted: Planted
            };
    }
    enums! {
        Reach { Beginning, Somewhere, Around { places: u32 }, Whole, Rest };
        Joins { Life(Life), New };
    }
    signatures! {
        check_kind(&Op, bool, &Object, u64) -> Result<(), RequestError>;
        answer(&Op, &Key, &Object, Option<u64>, u64) -> Reply;
        plan(&Op, &Facts, &mut Mint) -> Result<(Vec<Mutation>, Reply), RequestError>;
        kind(&Object, u64) -> Option<Kind>;
        kinds(&Object, u64) -> Vec<Kind>;
        further(&Op, Reach, &Object, bool, u64) -> Option<Reach>;
        gathers(&Op) -> bool;
        hides_some(&Object, u64) -> bool;
        is_blind(&Op) -> bool;
        judges_kinds(&Op) -> bool;
        own_components(&Op) -> Option<&'static [Component]>;
        prefers_first_owner(&Request) -> bool;
        scope(&Op, Reach) -> Scope;
        basis(&Facts, &Delta) -> Basis;
        beside(&Facts) -> Option<Entry>;
        floor(&Path, &Row) -> Option<Effect>;
        Traces::new(Option<OpId>, &[LogRow], Option<&Delta>) -> Traces;
        repeated(&Op, &Key, &Object, u64, &Traces) -> Option<Reply>;
    }
}

mod coordinator_quorum {
    use smallvec::SmallVec;
    use tidewater::data::consistency::Consistency;
    use tidewater::data::id::NodeId;
    use tidewater::node::coordinator::quorum::{Owners, Quorum, StandIns};
    signatures! {
        std::convert::identity(SmallVec<[(NodeId, u16); 4]>) -> Owners;
        std::convert::identity(SmallVec<[(NodeId, NodeId); 4]>) -> StandIns;
        Quorum::read(&Consistency, Owners, u16) -> Quorum;
        Quorum::write(&Consistency, Owners, u16) -> Quorum;
        Quorum::needed(&Quorum) -> u8;
        Quorum::least(&Quorum) -> u8;
        Quorum::met(&Quorum, _) -> bool;
        [A: Fn(NodeId) -> bool, B: Iterator<Item = (NodeId, u16)> + Clone] Quorum::stand_ins(&Quorum, A, B) -> StandIns;
        Quorum::is_far(&Quorum, NodeId) -> bool;
    }
}

mod exchange {
    use bytes::Bytes;
    use tidewater::data::context::Context;
    use tidewater::data::id::{Dot, NodeId, Partition};
    use tidewater::node::exchange::{Exchange, Promise};
    use tidewater::wire::status::SyncStatus;
    structs! {
        Promise { seen: Context, dead: Vec<Dot>, left: bool, after: Option<Bytes> };
    }
    signatures! {
        Exchange::peer_returned(&mut Exchange, NodeId);
        Exchange::hear_anew(&mut Exchange, NodeId);
        Exchange::told_by(&Exchange, NodeId, Partition) -> Option<&Context>;
        Exchange::forget_peer(&mut Exchange, NodeId);
        Exchange::peer_left(&mut Exchange, NodeId);
        Exchange::begin_round(&mut Exchange, u64);
        Exchange::must_report(&mut Exchange, NodeId, Partition, u64) -> bool;
        Exchange::doubts(&mut Exchange, NodeId, Partition, &Context) -> bool;
        Exchange::take_report(&mut Exchange, NodeId, Partition, Context, &Context);
        Exchange::withdraw_report(&mut Exchange, NodeId, Partition);
        [A: Fn(Partition) -> bool, B: Fn(Partition) -> Option<Context>] Exchange::end_round(&mut Exchange, A, B);
        Exchange::end_all(&mut Exchange);
        Exchange::next_pull(&mut Exchange, u64) -> Option<(Partition, NodeId)>;
        Exchange::held_up_us(&mut Exchange, Partition, u64, u64) -> u64;
        Exchange::rest(&mut Exchange, u64, u64);
        Exchange::pulls_due_us(&Exchange) -> Option<u64>;
        Exchange::pull_more(&mut Exchange, Partition);
        Exchange::answers_pull(&mut Exchange, Partition, NodeId, u64) -> bool;
        Exchange::begin_full_sync(&mut Exchange, Partition, Promise);
        Exchange::bring_more(&mut Exchange, Partition);
        Exchange::expects_page(&Exchange, Partition, Option<&Bytes>) -> bool;
        Exchange::ask_page(&mut Exchange, Partition, Option<Bytes>, u64);
        Exchange::next_page(&mut Exchange, u64) -> Option<(NodeId, Partition, Option<Bytes>)>;
        Exchange::pages_due_us(&Exchange) -> Option<u64>;
        Exchange::takes_whole(&Exchange) -> bool;
        Exchange::syncs(&Exchange, u64, u64) -> SyncStatus;
        Exchange::promised(&Exchange, Partition) -> Option<&Promise>;
        [A: Iterator<Item = Dot>] Exchange::is_to_bring(&Exchange, Partition, &Context, A) -> bool;
        Exchange::is_pulling(&Exchange, Partition) -> bool;
        Exchange::end_pull(&mut Exchange, Partition);
        [A: Iterator<Item = NodeId>] Exchange::stable(&Exchange, Partition, &Context, A) -> Context;
        Exchange::seen_by(&Exchange, NodeId, Partition) -> Option<&Context>;
        Exchange::last_said(&Exchange, NodeId, Partition) -> Option<&Context>;
        Exchange::pulls(&Exchange) -> usize;
    }
}

mod fence {
    use std::collections::BTreeSet;
    use tidewater::data::id::{NodeId, StoreId};
    use tidewater::node::fence::{Absence, Fences, inspect};
    use tidewater::node::replica::Turn;
    use tidewater::ring::view::View;
    use tidewater::storage::{Storage, StoreError};
    use tidewater::wire::message::Fence;
    structs! {
        Absence { for_us: u64, left_us: Option<u64>, fenced: bool };
    }
    signatures! {
        Fences::load(&Turn, u64, u16, u16) -> Result<Fences, StoreError>;
        Fences::waits(&Fences) -> bool;
        [A: Fn(NodeId) -> bool] Fences::learn(&mut Fences, &mut Turn, &View, NodeId, A) -> bool;
        [A: Iterator<Item = NodeId>] Fences::gone_since(&mut Fences, &mut Turn, A, NodeId);
        Fences::observe(&mut Fences, &View, NodeId, u64);
        Fences::refuses(&Fences, &View, NodeId) -> bool;
        Fences::is_fenced(&Fences, &View, NodeId) -> bool;
        Fences::has_fenced(&Fences, NodeId, StoreId) -> bool;
        Fences::without(&Fences, &Turn, &View, NodeId, u64) -> Result<Vec<Fence>, StoreError>;
        Fences::may_be_fenced(&Fences, &Turn, &View, Fence, u64, u64) -> Result<bool, StoreError>;
        Fences::agree(&mut Fences, &mut Turn, &View, Fence, u64, u64) -> Result<Option<bool>, StoreError>;
        Fences::is_written(&Turn, Fence) -> Result<bool, StoreError>;
        Fences::adopt(&mut Fences, &mut Turn, Fence) -> bool;
        Fences::all(&Fences) -> Vec<Fence>;
        Fences::absences(&'static Fences, &'static View, NodeId, u64).item() -> (NodeId, Absence);
        inspect(&dyn Storage) -> Result<BTreeSet<(NodeId, StoreId)>, StoreError>;
    }
}

mod floor {
    use tidewater::data::clock::Hlc;
    use tidewater::data::context::Context;
    use tidewater::data::id::{NodeId, Partition};
    use tidewater::node::floor::{Cut, Floors, Held};
    use tidewater::node::planted::Planted;
    use tidewater::wire::message::{Answer, Fence, Question, Ticket};
    structs! {
        Cut { floor: Hlc, began: Hlc, target: Context };
        Held { partition: Partition, for_us: u64, by: Vec<NodeId>, told: bool };
    }
    fields! {
        Floors { planted: Planted };
    }
    signatures! {
        Floors::new(NodeId, u64, u64) -> Floors;
        Floors::begin_anew(&mut Floors);
        Floors::may_begin(&Floors, Partition, u64) -> bool;
        [A: Iterator<Item = NodeId>] Floors::begin(&mut Floors, Partition, Ticket, Hlc, u64, A, Vec<Fence>);
        Floors::take(&mut Floors, u64, NodeId, Partition, Ticket, Answer);
        [A: Fn(Partition) -> Vec<NodeId>, B: Fn(NodeId) -> bool] Floors::poll(&mut Floors, Option<Partition>, u64, Hlc,
            &[NodeId], A, B) -> Vec<(Partition, NodeId, Ticket, Question)>;
        Floors::leave_out(&mut Floors, &[Fence], &[NodeId]);
        [A: Fn(Partition) -> Option<&'static Context> + 'static] Floors::next_cut(&mut Floors, u64, A) ->
            Option<(Partition, Cut)>;
        Floors::held(&Floors, Partition, u64) -> Option<Held>;
        Floors::oldest(&Floors, u64) -> Option<Held>;
    }
}

mod hints {
    use std::collections::BTreeMap;
    use tidewater::data::id::{NodeId, Partition};
    use tidewater::data::mutation::Delta;
    use tidewater::data::op::Key;
    use tidewater::node::hints::{Hints, inspect_hint};
    use tidewater::node::replica::Turn;
    use tidewater::storage::StoreError;
    fields! {
        Hints { count: u64, bytes: u64, refused: bool };
    }
    signatures! {
        [A: Iterator<Item = Partition>] Hints::load(&Turn, A) -> Result<Hints, StoreError>;
        [A: Iterator<Item = NodeId>] Hints::keep(&mut Hints, &mut Turn, Partition, A, &Delta, u64) -> Result<bool,
            StoreError>;
        Hints::of_key(&Hints, &Turn, Partition, &Key) -> Result<Vec<Delta>, StoreError>;
        Hints::of_key_for(&Hints, &Turn, Partition, NodeId, &Key) -> Result<u64, StoreError>;
        Hints::page(&Hints, &Turn, NodeId, Partition, usize) -> Result<Vec<(Vec<u8>, Delta)>, StoreError>;
        Hints::drop_one(&mut Hints, &mut Turn, &[u8]) -> Result<(), StoreError>;
        Hints::owed(&Hints).item() -> (NodeId, Partition);
        Hints::has_any(&Hints, Partition) -> bool;
        Hints::by_owner(&Hints) -> BTreeMap<NodeId, u64>;
        inspect_hint(&[u8], &[u8]) -> Option<(Partition, NodeId, Delta)>;
    }
}

mod membership {
    use bytes::Bytes;
    use std::collections::BTreeSet;
    use tidewater::data::id::{NodeId, StoreId};
    use tidewater::node::membership::{Membership, MembershipEvent, MembershipStats, SwimOptions, SwimOptionsError};
    structs! {
        SwimOptions { probe_period_ms: u64, probe_rtt_ms: u64, suspect_ms: u64, indirect_probes: usize,
            gossip_period_ms: u64, gossip_fanout: usize, transmissions: u8, announce_period_ms: u64, packet_bytes: usize
            };
        MembershipStats { datagrams_in: u64, datagrams_out: u64, garbage: u64, strangers: u64, impostors: u64,
            news_dropped: u64, transmits_dropped: u64, events_dropped: u64, refused: u64, rejoins: u64,
            stepped_over: u64, stalls: u64, downs: u64 };
    }
    enums! {
        SwimOptionsError { OutOfRange { field: &'static str, given: u64, least: u64, most: u64 },
            PeriodBelowTwoRoundTrips { period_ms: u64, rtt_ms: u64 } };
        MembershipEvent { Up { node: NodeId, generation: u64, store: StoreId }, Restarted { node: NodeId,
            generation: u64, store: StoreId }, Down { node: NodeId } };
    }
    signatures! {
        SwimOptions::check(&SwimOptions) -> Result<(), SwimOptionsError>;
        Membership::new(NodeId, u64, StoreId, &[NodeId], SwimOptions, u64) -> Membership;
        Membership::handle_datagram(&mut Membership, u64, NodeId, &[u8]);
        Membership::handle_timeout(&mut Membership, u64);
        Membership::poll_timeout(&Membership) -> Option<u64>;
        Membership::poll_transmit(&mut Membership) -> Option<(NodeId, Bytes)>;
        Membership::poll_event(&mut Membership) -> Option<MembershipEvent>;
        Membership::is_up(&Membership, NodeId) -> bool;
        Membership::up(&Membership) -> BTreeSet<NodeId>;
        Membership::generation(&Membership) -> u64;
        Membership::stats(&Membership) -> MembershipStats;
        Membership::set_members(&mut Membership, u64, &[NodeId]);
        Membership::link_up(&mut Membership, u64, NodeId);
        Membership::link_down(&mut Membership, u64, NodeId);
        Membership::leave(&mut Membership, u64);
    }
}

mod planted {
    use tidewater::node::planted::Planted;
    constants! {
        Planted::ALL: _;
    }
    variants! {
        Planted { None, IncarnationResumed, RepliesBeforeCommit, SeenNotAsked, SeenNotJudged, NewsOfSyncsLost,
            DotsUsedTwice, PeersSeenFromOneKey, DeadForgotten, RemovesUnseen, RepairsNotSeen, RemovalsUnnamed,
            AbsenceRemoves, LogDroppedEarly, SyncTrustedEarly, SyncTrustedLate, SyncSourceTrusted, WritesAmidSync,
            DeadNotSent, OperationsForgotten, RetriesCountedAgain, FloorsRemoveAll, BlindBelowNewest,
            StandInsCountAsOwners, AnswersCountTwice, HintsNotKept, HintsDroppedEarly, HintsDoubted, FsyncClaimed,
            DeadlinesForgotten, TicketsUsedAgain, SyncRowsNotSeen, FloorNotAsked, HintsHoldNothing, OwnersNotAsked,
            PromiseForgotten, FloorOfTheFastest, StraysNotTold, LifeReopenedEarly, FloorsCountedOn, ReadErrorsHidden,
            FencesNotAgreed, DroppedRowsServed, NotStampedAgain, StampedAgainLate, StandInsCountAnew, TalliesNotAsked,
            OldRowsHeld, MixedForgotten, CountsNotTold, PagesOfOne };
    }
    signatures! {
        Planted::name(Planted) -> &'static str;
        Planted::breaks(Planted) -> &'static str;
    }
}

mod plight {
    use std::collections::BTreeSet;
    use tidewater::data::id::NodeId;
    use tidewater::node::plight::{Plight, Plights, Shared};
    use tidewater::ring::view::View;
    enums! {
        Plight { LogTooLong, HintsFull, HintsFor(NodeId), Syncing };
    }
    signatures! {
        Plight::is_bad(Plight) -> bool;
        Plight::text(Plight, bool, &View) -> String;
        Plights::look(&mut Plights, &BTreeSet<Plight>) -> Vec<(Plight, bool)>;
        Shared::is_news(&mut Shared, Plight, bool) -> bool;
    }
}

mod repair {
    use tidewater::data::context::Context;
    use tidewater::data::id::{Dot, NodeId};
    use tidewater::data::op::Key;
    use tidewater::data::path::Path;
    use tidewater::node::repair::{Lack, Repairs};
    structs! {
        Lack { node: NodeId, key: Key, rows: Vec<(Path, Vec<Dot>)> };
    }
    signatures! {
        Lack::still(&Lack, Option<&Context>) -> Vec<&Path>;
        Repairs::remember(&mut Repairs, u64, Lack) -> bool;
        Repairs::next(&mut Repairs, u64) -> Option<Lack>;
        Repairs::due_us(&Repairs) -> Option<u64>;
    }
}

mod replica {
    use bytes::Bytes;
    use std::collections::BTreeSet;
    use tidewater::data::clock::{AsOf, Hlc, HybridClock, Now, Stamp};
    use tidewater::data::context::Context;
    use tidewater::data::id::{Dot, Incarnation, OpId, Partition};
    use tidewater::data::mutation::{Delta, Entry, Mutation};
    use tidewater::data::op::Key;
    use tidewater::data::path::Path;
    use tidewater::data::row::Row;
    use tidewater::node::floor::Cut;
    use tidewater::node::planted::Planted;
    use tidewater::node::replica::collect::{Collected, Position};
    use tidewater::node::replica::digest::Digest;
    use tidewater::node::replica::objects::{Mask, Objects};
    use tidewater::node::replica::packed::Packed;
    use tidewater::node::replica::recent::{Known, RecentOps};
    use tidewater::node::replica::straying::EntryHeld;
    use tidewater::node::replica::sync::RowPage;
    use tidewater::node::replica::{
        LogEntry, Mint, PartitionState, RECENT_US, Replica, Taken, Turn, inspect, inspect_checkpoint, inspect_log,
        upper_bound,
    };
    use tidewater::storage::{Overlay, Storage, StoreError};
    use tidewater::wire::message::{Counted, LogRow, RepairRow, Scope, Strays};
    constants! {
        RECENT_US: u64;
    }
    structs! {
        PartitionState { seen: Context, dead: BTreeSet<Dot>, log_start: Context, newest: Hlc, retries: bool, ends: bool,
            mixed: _, counted: bool, spent: u64, unsure: bool, novice: bool, behind: bool, tail_lost: bool,
            promised: Hlc, dropped: Hlc, garbage: u64, due_first_ms: u64, op_first_ms: u64, log_entries: u64,
            version: u64, rows_version: u64, forgotten: u64, checkpoint_due: bool };
        LogEntry { key: Key, paths: Vec<Path>, removes: Vec<Dot>, puts: bool, op_id: Option<OpId>, remember: bool,
            tally: bool, made: Hlc };
        Taken { newer: Option<Stamp> };
    }
    fields! {
        Mint { incarnation: Incarnation, stamp: Stamp };
        Replica { incarnation: Incarnation, clock: HybridClock, recent: RecentOps, log_entries: u64, amnesia: bool,
            now_us: u64, began_ms: Option<u64>, planted: Planted, op_id_window_ms: u64 };
    }
    signatures! {
        std::convert::identity(Overlay<'static, dyn Storage + 'static>) -> Turn;
        PartitionState::knowledge(&PartitionState) -> Context;
        PartitionState::knows(&PartitionState, Dot) -> bool;
        Mint::dot(&mut Mint) -> Dot;
        Mint::op_id(&Mint, u64) -> OpId;
        Replica::new(Incarnation, u16, Objects) -> Replica;
        Replica::partition_of(&Replica, &Key) -> Partition;
        Replica::state(&mut Replica, &Turn, Partition) -> Result<&mut PartitionState, StoreError>;
        Replica::loaded(&Replica, Partition) -> Option<&PartitionState>;
        Replica::believes(&mut Replica, &Turn, Now, Partition, Hlc, u64) -> Result<bool, StoreError>;
        [A: FnOnce(&mut Mint) -> Vec<Mutation>] Replica::mint(&mut Replica, &mut Turn, Now, &Key, Option<OpId>, bool,
            Hlc, A) -> Result<Delta, StoreError>;
        [A: FnOnce(&mut Mint) -> Vec<Mutation>] Replica::draw(&mut Replica, &mut Turn, Now, &Key, Option<OpId>, bool,
            Hlc, A) -> Result<Delta, StoreError>;
        [A: FnOnce(&mut Mint) -> Vec<Mutation>] Replica::draw_as_of(&mut Replica, &mut Turn, Now, Option<Hlc>, &Key,
            Option<OpId>, bool, Hlc, A) -> Result<Delta, StoreError>;
        Replica::spend(&mut Replica, &mut Turn, Now, &Delta) -> Result<(), StoreError>;
        Replica::take(&mut Replica, &mut Turn, Now, &Delta, bool) -> Result<Taken, StoreError>;
        Replica::reincarnate(&mut Replica, Incarnation);
        Replica::holds_its_own(&mut Replica, &Turn, Partition) -> Result<bool, StoreError>;
        Replica::knows_recent(&Replica, OpId) -> bool;
        Replica::known_op(&Replica, &Turn, Partition, OpId) -> Result<Option<Known>, StoreError>;
        Replica::rows_version(&mut Replica, &Turn, Partition) -> Result<u64, StoreError>;
        Replica::is_unchanged(&mut Replica, &Turn, &Key, u64) -> Result<bool, StoreError>;
        Replica::partitions_loaded(&Replica).item() -> (Partition, &PartitionState);
        Replica::forget_recent(&mut Replica, u64, u64);
        Replica::is_level(&mut Replica, Partition, bool);
        Replica::is_novice(&mut Replica, &Turn, Partition) -> Result<bool, StoreError>;
        [A: Fn(Partition) -> bool] Replica::may_lack(&mut Replica, A);
        Replica::finish(&mut Replica, &mut Turn);
        Replica::has_due(&Replica, Partition, u64) -> bool;
        Replica::promise(&mut Replica, &mut Turn, Now, Partition, Hlc) -> Result<Hlc, StoreError>;
        Replica::agree(&Replica, &mut Turn, Partition, Hlc) -> Result<(), StoreError>;
        Replica::as_of(&mut Replica, &Turn, Now, Partition) -> Result<AsOf, StoreError>;
        Replica::collect(&mut Replica, &mut Turn, Now, Partition, &Cut, &mut Position, bool) -> Result<Collected,
            StoreError>;
        Replica::digest(&mut Replica, &Turn, Partition, &[u8], u64) -> Result<Digest, StoreError>;
        Replica::sum_between(&Turn, Partition, Bytes, Option<&Bytes>, u64, u64) -> Result<Option<u128>, StoreError>;
        Replica::forget_partition(&mut Replica, &mut Turn, Partition) -> Result<(), StoreError>;
        Replica::log_page(&mut Replica, &Turn, Partition, &Context, usize, usize);
        Replica::op_rows(&mut Replica, &Turn, Partition, OpId) -> Result<Option<Vec<LogRow>>, StoreError>;
        Replica::is_plain_text(&mut Replica, &Turn, &Key) -> Result<bool, StoreError>;
        Replica::has_more_entries(&mut Replica, &Turn, &Key, usize, usize) -> Result<bool, StoreError>;
        Replica::plain_text(&Replica, &Turn, &Key) -> Option<&Packed>;
        Replica::mask(&mut Replica, &Turn, &Key) -> Result<Mask, StoreError>;
        Replica::read(&mut Replica, &Turn, &Key, &Scope) -> Result<Vec<(Path, Row)>, StoreError>;
        Replica::read_visible(&mut Replica, &Turn, &Key, u64, usize) -> Result<Vec<(Path, Row)>, StoreError>;
        Replica::held_digest(&Replica, &Turn, &Key, &Scope) -> Option<u128>;
        Replica::strays(&mut Replica, &mut Turn, Now, &Delta) -> Result<Option<Box<Strays>>, StoreError>;
        Replica::held(&Replica, &Turn, &Key, &Entry, AsOf) -> Result<EntryHeld, StoreError>;
        Replica::comes_anew(&mut Replica, &Turn, &Delta) -> Result<bool, StoreError>;
        Replica::met(&mut Replica, &Turn, Now, &Delta, bool) -> Result<Option<Counted>, StoreError>;
        Replica::counts_left(&Replica, &Turn, &Key, Option<OpId>) -> Result<Option<Counted>, StoreError>;
        Replica::came_too_late(&mut Replica, &mut Turn, Now, &[LogRow]) -> Result<bool, StoreError>;
        Replica::take_log_rows(&mut Replica, &mut Turn, Now, Partition, Vec<LogRow>) -> Result<(), StoreError>;
        Replica::take_repair(&mut Replica, &mut Turn, Now, &Key, Vec<RepairRow>) -> Result<(), StoreError>;
        [A: IntoIterator<Item = &'static Path> + 'static] Replica::rows_at(&Replica, &Turn, &Key, A) ->
            Result<Vec<RepairRow>, StoreError>;
        Replica::trim(&mut Replica, &mut Turn, Partition, &Context) -> Result<u64, StoreError>;
        Replica::row_page(&mut Replica, &Turn, Partition, Option<&Bytes>, usize) -> Result<RowPage, StoreError>;
        Replica::take_row_page(&mut Replica, &mut Turn, Now, Partition, &Context, Option<&Bytes>, Vec<(Bytes, Row)>,
            Option<Bytes>, usize) -> Result<Option<Bytes>, StoreError>;
        Replica::finish_sync(&mut Replica, &mut Turn, Partition, &Context, &[Dot], bool) -> Result<(), StoreError>;
        Replica::begin_sync(&mut Replica, &Turn, Partition) -> Result<bool, StoreError>;
        Replica::enter_rows(&mut Replica, &mut Turn, Now, Partition, Option<&Bytes>, usize) -> Result<Option<Bytes>,
            StoreError>;
        inspect_log(&[u8], &[u8]) -> Option<(Partition, Dot, LogEntry)>;
        inspect_checkpoint(&[u8], &[u8]) -> Option<(Partition, Hlc, bool)>;
        inspect(&dyn Storage, Partition) -> Result<PartitionState, StoreError>;
        upper_bound(&[u8]) -> Vec<u8>;
    }
}

mod replica_collect {
    use tidewater::data::id::Dot;
    use tidewater::data::path::Path;
    use tidewater::data::row::{Life, Row};
    use tidewater::node::replica::collect::{Collected, Position, content_of};
    structs! {
        Collected { done: bool, delete_rows: u64, expired_rows: u64, counter_rows: u64, deadlines: u64, reopened: u64,
            op_ids: u64 };
    }
    signatures! {
        content_of(&Path, &Row, Life) -> Vec<Dot>;
    }
}

mod replica_digest {
    use bytes::Bytes;
    use tidewater::node::replica::digest::Digest;
    structs! {
        Digest { sum: u128, rows: u64, standing: u64, next: Option<Bytes>, unseen: u64 };
    }
}

mod replica_objects {
    use tidewater::data::path::Component;
    use tidewater::node::replica::objects::{
        Held, Known, Mask, Objects, SMALL_BYTES, SMALL_ROWS, Seeded, SeededHasher,
    };
    use tidewater::node::replica::packed::Packed;
    constants! {
        SMALL_ROWS: usize; SMALL_BYTES: usize;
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

mod replica_packed {
    use std::collections::BTreeMap;
    use tidewater::data::path::{Component, Path};
    use tidewater::data::row::Row;
    use tidewater::node::replica::packed::{Packed, Piece, Pieces, bytes, digest};
    structs! {
        Piece { component: Component, member: &'static [u8], row: &'static [u8] };
    }
    signatures! {
        [A: Iterator<Item = Piece<'static>> + Clone + 'static] Packed::new(A) -> Packed;
        Packed::bytes(&Packed) -> usize;
        Packed::rows(&Packed) -> usize;
        Packed::pieces(&Packed) -> Pieces<'_>;
        Packed::with(&Packed, Component, &[u8], Option<&[u8]>) -> Packed;
        Packed::overwrite(&mut Packed, Component, &[u8], &[u8]) -> bool;
        Packed::is_plain(&Packed) -> bool;
        Packed::digest(&Packed) -> u128;
        bytes(&[u8], &[u8]) -> usize;
        digest(&BTreeMap<Path, Row>) -> u128;
    }
}

mod replica_read {
    use bytes::Bytes;
    use tidewater::data::clock::AsOf;
    use tidewater::data::path::Path;
    use tidewater::data::row::Row;
    use tidewater::node::replica::packed::Packed;
    use tidewater::node::replica::read::{text, unpack_all};
    use tidewater::storage::StoreError;
    signatures! {
        unpack_all(&Packed) -> Result<Vec<(Path, Row)>, StoreError>;
        text(&Packed, AsOf) -> Result<Option<Bytes>, StoreError>;
    }
}

mod replica_recent {
    use tidewater::data::id::{Dot, OpId};
    use tidewater::node::replica::objects::Seeded;
    use tidewater::node::replica::recent::{Known, RecentOps};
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

mod replica_straying {
    use tidewater::node::replica::straying::EntryHeld;
    enums! {
        EntryHeld { Stands, Floored, Nothing };
    }
}

mod replica_sync {
    use bytes::Bytes;
    use tidewater::data::context::Context;
    use tidewater::data::id::Dot;
    use tidewater::data::row::Row;
    use tidewater::node::replica::sync::{RowPage, size};
    structs! {
        RowPage { seen: Context, dead: Vec<Dot>, rows: Vec<(Bytes, Row)>, next: Option<Bytes> };
    }
    signatures! {
        size(&Row) -> usize;
    }
}

mod scan {
    use tidewater::data::id::NodeId;
    use tidewater::data::op::{Key, Kind, RequestError, ScanPage};
    use tidewater::node::scan::{Gathering, Merged, merge};
    use tidewater::wire::message::ToldPage;
    structs! {
        Merged { keys: Vec<(Key, Option<Kind>)>, next: Option<u64> };
    }
    signatures! {
        Gathering::new(usize, Vec<NodeId>) -> Gathering;
        Gathering::ask_next(&mut Gathering) -> Option<NodeId>;
        Gathering::hurry(&mut Gathering) -> bool;
        Gathering::awaits(&Gathering, NodeId) -> bool;
        Gathering::awaited(&Gathering) -> &[NodeId];
        Gathering::take(&mut Gathering, NodeId, Result<ToldPage, RequestError>);
        Gathering::is_done(&Gathering) -> bool;
        Gathering::falls_short(&Gathering) -> Option<(u8, u8)>;
        Gathering::end(Gathering) -> Result<Vec<ScanPage>, Option<RequestError>>;
        merge(Vec<ScanPage>) -> Merged;
    }
}

mod scrub {
    use bytes::Bytes;
    use tidewater::data::id::{NodeId, Partition};
    use tidewater::node::scrub::{Finding, Piece, Scrub};
    use tidewater::wire::message::Ticket;
    use tidewater::wire::status::ScrubStatus;
    structs! {
        Piece { partition: Partition, from: Bytes };
    }
    enums! {
        Finding { OddOneOut(Partition), Differs(Partition, Vec<NodeId>) };
    }
    signatures! {
        [A: Iterator<Item = Partition>] Scrub::begin(&mut Scrub, A, u64, u64);
        Scrub::report(&Scrub) -> ScrubStatus;
        Scrub::poll_timeout(&Scrub) -> u64;
        Scrub::next(&mut Scrub, u64) -> Option<Piece>;
        Scrub::try_again(&mut Scrub, u64, u64);
        Scrub::cannot_ask(&mut Scrub, u64);
        [A: Iterator<Item = NodeId>] Scrub::ask(&mut Scrub, Ticket, u128, Option<Bytes>, u64, A, u64) ->
            Option<Finding>;
        Scrub::take(&mut Scrub, NodeId, Ticket, Option<u128>, u64) -> Option<Finding>;
    }
}

mod shard {
    use std::collections::BTreeMap;
    use std::sync::Arc;
    use tidewater::data::clock::Now;
    use tidewater::data::context::Context;
    use tidewater::data::id::{Incarnation, NodeId, Partition, StoreId};
    use tidewater::data::op::{Key, RequestError};
    use tidewater::node::fence::Absence;
    use tidewater::node::floor::Cut;
    use tidewater::node::plight::Plight;
    use tidewater::node::replica::Turn;
    use tidewater::node::shard::{Shard, ShardStatus, run_turn};
    use tidewater::node::turn::{Input, Outbox, ShardOptions, Stats};
    use tidewater::ring::view::View;
    use tidewater::storage::{Storage, StoreError};
    use tidewater::wire::status::{HeldStatus, KeyStatus, ScrubStatus, SyncStatus};
    structs! {
        ShardStatus { hints: u64, hint_bytes: u64, hint_bytes_max: u64, hints_for: BTreeMap<NodeId, u64>,
            log_entries: u64, peer_lag: BTreeMap<NodeId, u64>, behind: u64, unheard: u64, under_way: u64, pulls: u64,
            garbage: u64, due: u64, held: Option<HeldStatus>, scrub: ScrubStatus, unsure: u64, sync: SyncStatus,
            fenced_out: Option<&'static str>, absences: BTreeMap<NodeId, Absence>, stats: Stats };
    }
    signatures! {
        Shard::start(ShardOptions, Arc<View>, Incarnation, Now, &mut Turn) -> Result<Shard, StoreError>;
        Shard::begin(&mut Shard, Now);
        Shard::handle(&mut Shard, Now, Input, &mut Turn, &mut Outbox) -> Result<(), StoreError>;
        Shard::handle_timeout(&mut Shard, Now, &mut Turn, &mut Outbox) -> Result<(), StoreError>;
        Shard::poll_timeout(&Shard) -> u64;
        Shard::finish(&mut Shard, &mut Turn, &mut Outbox);
        [A: Fn(bool) -> RequestError] Shard::fail_all(&mut Shard, Now, &mut Outbox, A);
        Shard::may_lack_its_tail(&Shard) -> bool;
        Shard::take_amnesia(&mut Shard) -> bool;
        Shard::reincarnate(&mut Shard, Incarnation);
        Shard::status(&Shard) -> ShardStatus;
        Shard::explain(&mut Shard, Now, &Key, &Turn) -> Result<KeyStatus, StoreError>;
        Shard::seen(&Shard, Partition) -> Option<&Context>;
        Shard::is_syncing(&Shard, Partition) -> bool;
        Shard::fenced_out(&Shard) -> Option<&'static str>;
        Shard::has_fenced(&Shard, NodeId, StoreId) -> bool;
        Shard::collecting(&Shard) -> Option<(Partition, &Cut)>;
        Shard::take_turns(&mut Shard) -> Vec<(Plight, bool)>;
        Shard::take_alarms(&mut Shard) -> Vec<String>;
        [A: IntoIterator<Item = Input>] run_turn(&mut Shard, Now, &dyn Storage, A) -> Result<Outbox, StoreError>;
    }
}

mod timekeeping {
    use bytes::Bytes;
    use tidewater::data::id::NodeId;
    use tidewater::node::timekeeping::{Clocks, tell, told};
    signatures! {
        tell(u64) -> Bytes;
        told(&[u8]) -> Option<u64>;
        Clocks::new(usize, u64) -> Clocks;
        Clocks::heard(&mut Clocks, NodeId, u64, u64);
        Clocks::offset_us(&Clocks, i64, u64) -> i64;
        Clocks::is_settled(&Clocks, i64, u64) -> bool;
    }
}

mod turn {
    use std::collections::BTreeSet;
    use std::sync::Arc;
    use tidewater::data::consistency::Consistency;
    use tidewater::data::id::{NodeId, StoreId};
    use tidewater::data::op::{Reply, Request, RequestError, Response, ScanPage, ScanRequest};
    use tidewater::node::planted::Planted;
    use tidewater::node::turn::{DoorTicket, Input, NameHasher, Outbox, ShardOptions, Stats, Traffic};
    use tidewater::ring::view::View;
    use tidewater::wire::message::{PeerMessage, Ticket};
    structs! {
        Outbox { sync: bool, sends: Vec<(NodeId, Traffic, PeerMessage)>, replies: Vec<(DoorTicket, Response)>,
            pages: Vec<(DoorTicket, Result<ScanPage, RequestError>)>, kinds: Vec<(Ticket, usize, Result<Reply,
            RequestError>)> };
        ShardOptions { me: NodeId, lane: u16, lanes: u16, key_size_max: u64, value_size_max: u64, siblings_max: u64,
            entries_max: usize, hint_bytes_max: u64, requests_max: usize, clock_ahead_max_ms: u64, op_id_window_ms: u64,
            exchange_interval_us: u64, stand_in_after_us: u64, default_consistency: Consistency, log_keep_us: u64,
            log_entries_max: u64, settle_us: u64, collect_rest_us: u64, scrub_interval_us: u64, horizon_us: u64,
            store: StoreId, tail_lost: bool, sync_bytes_per_second: u64, page_bytes: usize, message_bytes_max: usize,
            objects_bytes: u64, seed: u64, planted: Planted };
    }
    enums! {
        Input { Request { ticket: DoorTicket, request: Request, sole: bool }, Left(BTreeSet<DoorTicket>), Scan {
            ticket: DoorTicket, scan: ScanRequest }, Message { from: NodeId, message: PeerMessage }, View(Arc<View>),
            Scrub, LinkUp(NodeId), LinkDown(NodeId) };
        Traffic { Foreground, Background };
    }
    signatures! {
        std::convert::identity(u64) -> DoorTicket;
        ShardOptions::new(NodeId) -> ShardOptions;
        Stats::add(&mut Stats, &'static str, u64);
        Stats::iter(&Stats).item() -> (&'static str, u64);
        Stats::get(&Stats, &str) -> u64;
    }
}
