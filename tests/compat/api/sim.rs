//! The public items of `tidewater::sim` at commit 20b9660.

mod root {
    use std::collections::BTreeMap;
    use tidewater::node::planted::Planted;
    use tidewater::sim::check::Violation;
    use tidewater::sim::plan::{Aim, Plan};
    use tidewater::sim::{Lines, SimOptions, Verdict, run, run_plan};
    structs! {
        SimOptions { hurt_us: u64, level_within_us: u64, idle_within_us: u64, lines: Lines, aim: Aim, planted: Planted
            };
        Verdict { seed: u64, violation: Option<Violation>, trace_hash: u64, coverage: BTreeMap<String, u64>,
            events: u64, simulated_us: u64, level_after_us: u64, lines: Vec<String> };
    }
    enums! {
        Lines { None, Tail, All };
    }
    signatures! {
        run(u64, &SimOptions) -> Verdict;
        run_plan(u64, Plan, &SimOptions) -> Verdict;
    }
}

mod check {
    use bytes::Bytes;
    use std::collections::BTreeMap;
    use tidewater::data::id::Partition;
    use tidewater::data::object::Object;
    use tidewater::data::op::Key;
    use tidewater::sim::check::{Look, Objects, Violation, final_state, meets, must_have_seen, objects, rows, told};
    use tidewater::sim::history::Call;
    use tidewater::sim::world::World;
    structs! {
        Violation { checker: &'static str, at_us: u64, message: String };
    }
    fields! {
        Look { world: &'static World };
    }
    signatures! {
        final_state(&World) -> Result<(), (&'static str, String)>;
        told(&World) -> Result<(), (&'static str, String)>;
        Look::last(&'static World) -> Look<'static>;
        Look::of(&'static World, &'static Call) -> Look<'static>;
        Look::must_meet(&Look<'static>, &Call) -> bool;
        Look::may_meet(&Look<'static>, &Call) -> bool;
        [A: Iterator<Item = &'static Call> + 'static] Look::missed_none(&Look<'static>, &Call, &Call, A) -> bool;
        Look::is_last(&Look<'static>) -> bool;
        Look::wall_ms(&Look<'static>) -> (u64, u64);
        meets(&World, &Call, &Call) -> bool;
        must_have_seen(&World, &Call, &Call) -> bool;
        std::convert::identity(BTreeMap<Key, Object>) -> Objects;
        objects(&World) -> Objects;
        rows(&World, usize, Partition) -> BTreeMap<Bytes, Bytes>;
    }
}

mod check_answers {
    use tidewater::node::turn::{Input, Outbox};
    use tidewater::sim::check::answers::{Facts, Tickets};
    use tidewater::storage::{Storage, StoreError};
    use tidewater::wire::message::Body;
    signatures! {
        Facts::gather(&dyn Storage, &[Input]) -> Result<Facts, StoreError>;
        Facts::judge(&Facts, &dyn Storage, &Outbox) -> Result<(), String>;
        Tickets::sent(&mut Tickets, usize, u64, &Body) -> Result<(), String>;
    }
}

mod check_convergence {
    use bytes::Bytes;
    use tidewater::data::row::Row;
    use tidewater::sim::check::convergence::{equal, idle, standing};
    use tidewater::sim::world::World;
    signatures! {
        equal(&World) -> Result<(), String>;
        standing(&World, usize, u64) -> Vec<(Bytes, Row)>;
        idle(&World) -> Result<(), String>;
    }
}

mod check_counters {
    use tidewater::sim::check::Objects;
    use tidewater::sim::check::counters::{check, reads};
    use tidewater::sim::world::World;
    signatures! {
        check(&World, &Objects) -> Result<(), String>;
        reads(&World) -> Result<(), String>;
    }
}

mod check_endings {
    use tidewater::sim::check::Objects;
    use tidewater::sim::check::endings::check;
    use tidewater::sim::world::World;
    signatures! {
        check(&World, &Objects) -> Result<(), String>;
    }
}

mod check_floors {
    use tidewater::data::id::{Incarnation, Partition};
    use tidewater::node::floor::Cut;
    use tidewater::sim::check::floors::{cut, read, reopened};
    use tidewater::sim::world::World;
    use tidewater::storage::{Batch, Storage, StoreError};
    signatures! {
        cut(&World, usize, Partition, &Cut, u64) -> Result<(), String>;
        reopened(&World, usize, Incarnation, &Batch) -> Result<(), String>;
        [T, A: FnOnce(&dyn Storage) -> Result<T, StoreError>] read(&World, usize, A) -> T;
    }
}

mod check_reads {
    use tidewater::sim::check::reads::check;
    use tidewater::sim::world::World;
    signatures! {
        check(&World) -> Result<(), String>;
    }
}

mod check_receipts {
    use tidewater::data::op::Response;
    use tidewater::sim::check::receipts::check;
    use tidewater::sim::history::Call;
    use tidewater::sim::world::World;
    signatures! {
        check(&World, usize, &Call, &Response) -> Result<(), String>;
    }
}

mod check_registers {
    use tidewater::sim::check::Objects;
    use tidewater::sim::check::registers::check;
    use tidewater::sim::world::World;
    signatures! {
        check(&World, &Objects) -> Result<(), String>;
    }
}

mod check_rows {
    use tidewater::data::id::Partition;
    use tidewater::sim::check::rows::{alike, seen};
    use tidewater::sim::world::World;
    signatures! {
        alike(&World, usize, Partition) -> Result<(), String>;
        seen(&World, usize, Partition) -> Result<(), String>;
    }
}

mod check_scans {
    use tidewater::sim::check::scans::judge;
    use tidewater::sim::world::{Scan, World};
    signatures! {
        judge(&World, &Scan) -> Result<(), String>;
    }
}

mod check_sets {
    use tidewater::sim::check::Objects;
    use tidewater::sim::check::sets::check;
    use tidewater::sim::world::World;
    signatures! {
        check(&World, &Objects) -> Result<(), String>;
    }
}

mod check_siblings {
    use tidewater::sim::check::Objects;
    use tidewater::sim::check::siblings::check;
    use tidewater::sim::world::World;
    signatures! {
        check(&World, &Objects) -> Result<(), String>;
    }
}

mod disk {
    use bytes::Bytes;
    use std::cell::Cell;
    use tidewater::sim::disk::{Broken, SimDisk};
    fields! {
        SimDisk { hides_errors: Cell<bool> };
    }
    enums! {
        Broken { Nothing, Reads, Everything };
    }
    signatures! {
        SimDisk::unsynced(&SimDisk) -> usize;
        SimDisk::cut_power(&SimDisk, usize);
        SimDisk::wipe(&SimDisk);
        SimDisk::set_broken(&SimDisk, Broken) -> Broken;
        SimDisk::damage(&SimDisk, Bytes, Option<Bytes>);
        SimDisk::back_up(&SimDisk);
        SimDisk::restore(&SimDisk) -> Option<u64>;
    }
}

mod ghost {
    use tidewater::data::clock::{Hlc, Stamp};
    use tidewater::data::context::Context;
    use tidewater::data::id::{Dot, Incarnation, NodeId, OpId, Partition};
    use tidewater::data::mutation::Delta;
    use tidewater::sim::ghost::{Ghost, GlobalDot, Knowledge};
    use tidewater::storage::{Batch, Storage, StoreError};
    fields! {
        Ghost { now_us: u64, sure: Vec<Partition>, losses: Vec<(u64, usize)> };
    }
    signatures! {
        std::convert::identity((Partition, Dot)) -> GlobalDot;
        Ghost::committed(&mut Ghost, usize, Incarnation, &Batch, bool) -> Result<(), String>;
        Ghost::told(&Ghost, Partition, &Delta) -> Result<(), String>;
        Ghost::promised(&Ghost, usize, Partition) -> Hlc;
        Ghost::is_sure(&Ghost, usize, Partition) -> bool;
        Ghost::saw_page(&mut Ghost, usize, Partition, &Context);
        Ghost::has_caught_up(&Ghost, usize, Partition, &Context) -> bool;
        Ghost::made_below(&Ghost, Partition, Hlc).item() -> (Dot, usize);
        Ghost::reads_anew(&mut Ghost, usize, &dyn Storage, u16) -> Result<(), StoreError>;
        Ghost::forgot_since(&Ghost, usize, u64) -> bool;
        Ghost::stamp(&Ghost, OpId) -> Option<Stamp>;
        Ghost::synced(&mut Ghost, usize);
        Ghost::forgot(&mut Ghost, usize, Option<u64>, u64);
        Ghost::ever_held(&Ghost, usize, OpId, Option<NodeId>) -> bool;
        Ghost::was_durable(&Ghost, usize, OpId) -> bool;
        Ghost::minted(&Ghost, OpId).item() -> (GlobalDot, usize);
        Ghost::last_minted_us(&Ghost, OpId) -> u64;
        Ghost::is_plain(&Ghost, OpId) -> bool;
        Ghost::is_single(&Ghost, OpId) -> bool;
        Ghost::is_lost(&Ghost, OpId) -> bool;
        Ghost::may_be_nameless(&Ghost, OpId) -> bool;
        Ghost::lost(&Ghost) -> usize;
        Ghost::note_lost(&mut Ghost, &Knowledge, &[Knowledge]) -> usize;
        Ghost::forgot_between(&Ghost, u64, u64) -> bool;
        Knowledge::read(&dyn Storage, u16) -> Result<Knowledge, StoreError>;
        Knowledge::has(&Knowledge, GlobalDot) -> bool;
    }
}

mod history {
    use bytes::Bytes;
    use tidewater::data::consistency::Receipt;
    use tidewater::data::id::OpId;
    use tidewater::data::op::{Op, Reply, Request, RequestError};
    use tidewater::sim::history::{Call, End, History};
    structs! {
        Call { client: usize, request: Request, begun_us: u64, ended_us: u64, end: End, tries: u32, given_up: bool,
            sole: bool, maybe: bool, refused: Option<RequestError>, reply: Option<Reply>, receipt: Option<Receipt>,
            read: Vec<Bytes> };
        History { calls: Vec<Call> };
    }
    enums! {
        End { Open, Acked, NotApplied, Unknown };
    }
    signatures! {
        Call::new(usize, Request, u64) -> Call;
        Call::op(&Call) -> &Op;
        Call::op_id(&Call) -> OpId;
        Call::was_sent(&Call) -> bool;
        Call::may_have_happened(&Call) -> bool;
        Call::owner_acks(&Call) -> usize;
        History::mutations(&History, u8).item() -> (usize, &Call);
        History::reads(&History, u8).item() -> &Call;
    }
}

mod load {
    use bytes::Bytes;
    use std::collections::BTreeMap;
    use tidewater::data::consistency::Consistency;
    use tidewater::data::op::{Key, Op, Reply};
    use tidewater::sim::load::{KINDS, SiblingsRead, consistency, draw, remember};
    use tidewater::sim::random::Random;
    constants! {
        KINDS: &[u8];
    }
    signatures! {
        std::convert::identity(BTreeMap<Key, (Bytes, Vec<Bytes>)>) -> SiblingsRead;
        consistency(&mut Random, u8, usize) -> Consistency;
        draw(&mut Random, &[u8], u64, usize, u64, &SiblingsRead) -> (Key, Op, Vec<Bytes>);
        remember(&mut SiblingsRead, &Key, &Reply);
    }
}

mod plan {
    use tidewater::sim::plan::{Aim, Fault, Kind, Plan, Weather};
    use tidewater::sim::random::Random;
    constants! {
        Kind::ALL: [Kind; 21]; Aim::ALL: _; Weather::FAIR: Weather;
    }
    structs! {
        Fault { at_us: u64, kind: Kind, node: usize, other: usize, for_us: u64, draw: u64 };
        Weather { loss_ppm: u32, full_ppm: u32, double_ppm: u32, delay_min_us: u64, delay_max_us: u64, tail_ppm: u32,
            tail_us: u64 };
        Plan { nodes: usize, replicas: u8, partitions: u16, zones: usize, lanes_max: u16, clients: usize,
            kinds: &'static [u8], keys: u64, entries_max: usize, rest_us: u64, hurt_us: u64, weather: Weather,
            sync_every_us: u64, skew_ms: u64, one_time: bool, hint_bytes_max: u64, log_keep_us: u64,
            log_entries_max: u64, page_bytes: usize, op_id_window_ms: u64, settle_us: u64, horizon_us: u64,
            crash_at_turn_ppm: u32, faults: Vec<Fault> };
    }
    enums! {
        Kind { Kill, PowerCut, Blackout, Restart, Wipe, Pause, Slow, Cut, CutOneWay, Isolate, Split, Suspect, ClockStep,
            Weather, LinkReset, CrashLoop, DiskError, ReadError, FullDisk, OldDisk, ClockLeap };
    }
    variants! {
        Aim { Usual, FullSyncs, Hints, Removals, OldDisks, LostSources, Retries, Absences, Stalls, Resets, Deadlines };
    }
    signatures! {
        Kind::name(Kind) -> &'static str;
        Aim::name(Aim) -> &'static str;
        Plan::draw(&Random, u64, Aim) -> Plan;
    }
}

mod random {
    use tidewater::sim::random::Random;
    signatures! {
        Random::new(u64) -> Random;
        Random::fork(&Random, &str) -> Random;
        Random::draw(&mut Random) -> u64;
        Random::below(&mut Random, u64) -> u64;
        Random::between(&mut Random, u64, u64) -> u64;
        Random::chance(&mut Random, u32) -> bool;
        [T: 'static] Random::pick(&mut Random, &'static [T]) -> &'static T;
        Random::skewed(&mut Random, u64) -> u64;
    }
}

mod roll_call {
    use tidewater::sim::roll_call::hold;
    use tidewater::sim::world::World;
    signatures! {
        hold(&mut World) -> Result<(), String>;
    }
}

mod shrink {
    use tidewater::sim::plan::Plan;
    use tidewater::sim::shrink::{Shrunk, shrink};
    use tidewater::sim::{SimOptions, Verdict};
    structs! {
        Shrunk { plan: Plan, verdict: Verdict, tried: u64 };
    }
    signatures! {
        [A: FnMut(&Shrunk)] shrink(u64, Plan, &SimOptions, u64, A) -> Option<Shrunk>;
    }
}

mod summary {
    use std::collections::BTreeMap;
    use tidewater::sim::Verdict;
    use tidewater::sim::summary::{FaultCount, SEEDS_THAT_MEET_ALL, Summary, rare};
    constants! {
        SEEDS_THAT_MEET_ALL: u64;
    }
    structs! {
        FaultCount { times: u64, seeds: u64, failed: u64 };
        Summary { seeds: u64, events: u64, simulated_us: u64, level_after_max_us: u64, coverage: BTreeMap<String, u64>,
            faults: BTreeMap<&'static str, FaultCount>, failed: BTreeMap<&'static str, Vec<u64>>,
            failures: BTreeMap<u64, Verdict> };
    }
    signatures! {
        rare().item() -> (&'static str, &'static str);
        Summary::add(&mut Summary, Verdict);
        Summary::failed_count(&Summary) -> u64;
        Summary::unmet(&Summary) -> Vec<(String, &'static str)>;
    }
}

mod trace {
    use tidewater::sim::trace::Trace;
    fields! {
        Trace { events: u64 };
    }
    signatures! {
        Trace::new(bool, bool) -> Trace;
        Trace::mark(&mut Trace, &[u64]);
        [A: FnOnce() -> String] Trace::line(&mut Trace, A);
        Trace::hash(&Trace) -> u64;
        Trace::into_lines(Trace) -> Vec<String>;
    }
}

mod world {
    use std::collections::BTreeMap;
    use std::sync::Arc;
    use tidewater::data::id::{NodeId, Partition, StoreId};
    use tidewater::data::op::{Key, Op, RequestError, ScanPage, ScanRequest};
    use tidewater::node::planted::Planted;
    use tidewater::node::shard::{Shard, ShardStatus};
    use tidewater::ring::view::View;
    use tidewater::sim::check::Violation;
    use tidewater::sim::disk::SimDisk;
    use tidewater::sim::ghost::Ghost;
    use tidewater::sim::history::History;
    use tidewater::sim::plan::Plan;
    use tidewater::sim::trace::Trace;
    use tidewater::sim::world::{Node, Scan, Scans, World};
    structs! {
        Scan { request: ScanRequest, begun_us: u64, answer: Option<Result<ScanPage, RequestError>> };
    }
    fields! {
        Node { id: NodeId, disk: SimDisk, store: StoreId, pulls_doubled: u64 };
        World { plan: Plan, now_us: u64, nodes: Vec<Node>, history: History, ghost: Ghost, coverage: BTreeMap<String,
            u64>, trace: Trace, violation: Option<Violation> };
    }
    signatures! {
        Node::is_running(&Node) -> bool;
        Node::shards(&Node).item() -> &Shard;
        Node::shard(&Node, Partition) -> Option<&Shard>;
        Node::statuses(&Node).item() -> ShardStatus;
        Node::has_fenced(&Node, NodeId, StoreId) -> bool;
        World::new(u64, Plan, Trace, Planted) -> World;
        World::run_until(&mut World, u64);
        World::heal(&mut World);
        World::scrub(&mut World);
        World::is_scrubbing(&World) -> bool;
        World::damage(&mut World) -> Option<usize>;
        World::is_calling(&World) -> bool;
        World::count(&mut World, &str, u64);
        World::violate(&mut World, &'static str, String);
        World::wall_ms(&World, usize) -> u64;
        World::true_ms(&World) -> u64;
        World::wall_at(&World, u64) -> u64;
        World::number_of(&World, NodeId) -> Option<usize>;
        World::partition_of(&World, &Key) -> Partition;
        World::view_of(&World, usize) -> Arc<View>;
        World::finish(&mut World);
        World::ask(&mut World, usize, Key, Op) -> usize;
        World::ask_page(&mut World, usize, Partition, Option<u64>, u32) -> u64;
        World::page(&World, u64) -> Option<&Result<ScanPage, RequestError>>;
    }
}
