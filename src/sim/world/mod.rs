//! The simulated world: nodes with their disks and clocks, the network, the clients, and one event queue.
//!
//! Each node runs real lanes (`node::lane`). Events replace the host's threads and sockets: inputs queue up, a batch handles
//! them, the batch is committed, and only then are its messages sent.

mod background;
mod backup;
mod batches;
mod clients;
mod control;
mod damage;
mod disasters;
mod events;
mod faults;
pub(crate) mod frontends;
mod gossip;
mod incarnations;
mod lanes;
mod leaders;
mod leases;
pub(crate) mod level_clients;
mod links;
mod network;
mod nodes;
mod operator;
mod promises;
mod read_contexts;
mod scans;
mod step_costs;
mod timed_calls;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::Checks;
use super::check::answers::Tickets;
use super::check::full_syncs::FullSyncs;
use super::check::snapshots::Snapshots;
use super::check::{Violation, convergence};
use super::disk::{Broken, SimDisk};
use super::exemption::Uses;
use super::history::History;
use super::level_load;
use super::load::SiblingsRead;
use super::oracle::Oracle;
use super::plan::{Kind, NetworkConditions, Plan};
use super::random::Random;
use super::trace::Trace;
use crate::data::collect::CollectTree;
use crate::data::id::{Incarnation, NodeId, Partition, StoreId};
use crate::data::op::{Key, Op};
use crate::data::row::{Register, Row};
use crate::node::control::Control;
use crate::node::event::{Event as Input, News};
use crate::node::injected_bugs::InjectedBug;
use crate::node::last_stop::StopMark;
use crate::node::scheduler::Budget;
use crate::node::shortcuts::Shortcuts;
use crate::ring::circle::Fallbacks;
use crate::ring::lanes::LaneMap;
use crate::ring::layout::{Layout, Member};
use crate::ring::record::Record;
use crate::ring::view::View;
use crate::sim::plan::exact::WHOLE;
use crate::storage::Storage;
use crate::wire::codec;
use crate::wire::message::Ticket;
pub(crate) use backup::resizes;
use clients::Attempt;
pub(crate) use control::Moves;
use events::{Event, Queue};
use gossip::Gossip;
use lanes::Lane;
use level_clients::Levels;
pub use scans::{Scan, Scans};

const WALL_START_MS: u64 = 1_700_000_000_000;
const TRIES_MAX: u32 = 4;
const COLLECT_REST_US: u64 = 1_000_000;
/// A row that expires sooner than this is not chosen for corruption, because it may be gone before the scrub reaches
/// it.
const LATER_MS: u64 = 600_000;
const HOUR_MS: i64 = 3_600_000;
/// Maximum drift of a node's wall clock, in parts per million.
const DRIFT_MAX_PPM: u64 = 500;
/// Maximum number of inputs in one batch.
const INPUTS_MAX: usize = 32;
/// How late a reply may be after its request's deadline, to allow for the delay before a batch runs.
const SLACK_US: u64 = 20_000;

/// One simulated node: its disk, its clocks, its view of the cluster and, while it runs, its shards.
pub struct Node {
    pub id: NodeId,
    pub disk: SimDisk,
    cold: step_costs::ColdCache,
    /// The store ID of the disk. It changes when the disk is wiped.
    pub store: StoreId,
    /// The node's lanes, each of which runs one shard. Empty while the node's process is not running.
    lanes: Vec<Lane>,
    lane_map: LaneMap,
    budget: Budget,
    /// The control plane, which agrees on layout changes. Set only while the process runs in a scenario that has them.
    pub(crate) control: Option<Control>,
    /// The owners of each partition in the layout that this node has stored, ignoring which nodes are up.
    pub(crate) placement: View,
    /// The incarnation (writer ID) with which the node's shards start.
    incarnation: Incarnation,
    /// True if a shard found that the disk lost some of the node's own writes, so the node must not reuse its writer ID
    /// after a restart.
    lost_own_writes: bool,
    /// The trace that the previous run has left on the disk.
    stop_mark: StopMark,
    /// Counts the power cuts of the node's machine.
    boots: u64,
    /// Counts the node's starts. Events addressed to an earlier process are dropped.
    pub(crate) process: u64,
    paused_until: u64,
    /// For each member, whether this node believes that it is up.
    up: Vec<bool>,
    /// For each member, the store ID that this node last learned.
    stores: Vec<StoreId>,
    skew_ms: i64,
    /// How fast (positive) or slow the node's wall clock runs, in parts per million.
    drift_ppm: i64,
    mono_offset_us: u64,
    /// The simulated time of the latest start.
    pub(crate) started_us: u64,
    slow_until: u64,
    /// The simulated time until which all links of the node are slow.
    slow_links_until: u64,
    /// True if the machine answers the packets for its stopped process.
    reports_closed_port: bool,
    gossip: Gossip,
    /// How often the network duplicated an anti-entropy pull that this node sent, or the reply to one.
    pub pulls_doubled: u64,
    /// Simulated time until which the disk is nearly full.
    low_until: u64,
    /// True if the store has failed. The node then refuses all requests until it restarts.
    pub(crate) failed: bool,
    /// The client requests that this node must answer, by ticket, each with the time by which it must.
    pending_requests: BTreeMap<u64, u64>,
}

/// The complete state of one simulator run.
pub struct World {
    pub plan: Plan,
    pub now_us: u64,
    pub nodes: Vec<Node>,
    /// The placement of the first layout.
    base: View,
    /// Set if the layout changes during the run.
    pub(crate) moves: Option<Moves>,
    pub history: History,
    pub(crate) levels: Levels,
    /// The oracle: a record of what each node has applied, synced and lost, which only the checkers read.
    pub ghost: Oracle,
    pub coverage: BTreeMap<String, u64>,
    pub trace: Trace,
    pub violation: Option<Violation>,
    pub(super) exemptions: Uses,
    planted: InjectedBug,
    tickets: Tickets,
    snapshots: Snapshots,
    full_syncs: FullSyncs,
    sent_contexts: read_contexts::SentContexts,
    /// The ID and start time of each node's latest GC round for each partition.
    gc_rounds: BTreeMap<(usize, Partition), (Ticket, u64)>,
    /// When the replicas of each partition were last compared.
    compared_us: BTreeMap<Partition, u64>,
    queue: Queue,
    number: u64,
    weather: NetworkConditions,
    /// `cut[from][to]` is the simulated time until which messages in that direction are dropped.
    cut: Vec<Vec<u64>>,
    /// The link from each node to each other one, if the plan limits their bandwidth.
    links: BTreeMap<(usize, usize), links::Link<network::Packet>>,
    clients: Vec<Client>,
    /// The tickets of the client requests that have reached a node.
    arrived: BTreeSet<u64>,
    /// The attempts that reached a coordinator, by ticket.
    attempts: BTreeMap<u64, Attempt>,
    /// The simulated time at which the lease of an attempt ends, by ticket.
    leases: BTreeMap<u64, u64>,
    /// True once the fault phase is over. No new operations or faults start after that.
    healed: bool,
    /// True once a row has been corrupted on purpose, which disables the checks that read disks after each batch.
    damaged: bool,
    ties: Random,
    net: Random,
    chaos: Random,
    load: Random,
    identity: Random,
    lanes: Random,
    /// Decides how often the nodes decline each shortcut.
    shortcut_seed: u64,
    scans: Scans,
    frontends: frontends::Link,
    pub(super) checks: Checks,
    /// True once the cluster has been restored from a backup, which lacks the writes after it.
    pub(crate) was_restored: bool,
    /// The dots of the hints that have been handed off to each node.
    handed_off: BTreeSet<(usize, super::oracle::GlobalDot)>,
}

#[derive(Default)]
struct Client {
    read: SiblingsRead,
    call: Option<usize>,
    /// A request that the client must send next, even after the faults have ended.
    follow_up: Option<(Key, Op)>,
}

impl World {
    /// Starts the nodes and clients. With `has_moves`, the first layout has only some of the nodes, and an operator
    /// changes it.
    pub(crate) fn start_all(seed: u64, plan: Plan, trace: Trace, planted: InjectedBug, has_moves: bool) -> Self {
        let random = Random::new(seed);
        let mut chaos = random.fork("chaos");
        let mut identity = random.fork("identity");
        let mut drifts = random.fork("drifts");
        // A unit whose bundle is declined on purpose would meet two faults.
        let (mut shortcuts, needs_bundles) = (random.fork("shortcuts"), plan.kinds.contains(&WHOLE));
        let mut seeds = std::iter::repeat_with(|| shortcuts.draw());
        let shortcut_seed = seeds.find(|seed| !(needs_bundles && Shortcuts::declines_bundles(*seed))).unwrap_or(0);
        let first = if has_moves { operator::first_layout(&plan, &mut random.fork("first")) } else { layout(&plan) };
        let first = first_record(first, &plan, has_moves, &mut random.fork("version"));
        let base = View::of_record(&first);
        let may_fence = plan.has_fenceable_absence();
        let mut moves = (has_moves || may_fence).then(|| Moves::new(first, random.fork("moves")));
        moves
            .iter_mut()
            .filter(|_| !has_moves)
            .for_each(|moves| (moves.layouts, moves.disasters) = (super::Layouts::Fixed, None));
        // Serial commands do not survive the loss of most owners.
        moves.iter_mut().filter(|_| level_load::has_serial(&plan)).for_each(|moves| moves.disasters = None);
        let ids: Vec<NodeId> = layout(&plan).members.iter().map(|member| member.id).collect();
        let count = ids.len();
        let nodes: Vec<Node> = ids
            .into_iter()
            .map(|id| Node {
                id,
                disk: SimDisk::default(),
                cold: Default::default(),
                store: StoreId(identity.draw()),
                lanes: Vec::new(),
                lane_map: LaneMap::by_number(1),
                budget: Budget::new(1_000, 0),
                control: None,
                placement: base.clone(),
                incarnation: Incarnation(identity.draw()),
                lost_own_writes: false,
                stop_mark: StopMark::NewDisk,
                boots: 0,
                process: 0,
                paused_until: 0,
                up: vec![true; count],
                stores: vec![StoreId::default(); count],
                skew_ms: chaos.between(0, 2 * plan.skew_ms) as i64 - plan.skew_ms as i64,
                drift_ppm: if plan.one_time {
                    0
                } else {
                    drifts.between(0, 2 * DRIFT_MAX_PPM) as i64 - DRIFT_MAX_PPM as i64
                },
                mono_offset_us: chaos.below(1_000_000_000),
                started_us: 0,
                slow_until: 0,
                slow_links_until: 0,
                reports_closed_port: false,
                gossip: Gossip::new(id),
                pulls_doubled: 0,
                low_until: 0,
                failed: false,
                pending_requests: BTreeMap::new(),
            })
            .collect();
        for node in &nodes {
            node.disk.hides_errors.set(planted == InjectedBug::ReadErrorsHidden);
        }
        let clients = (0..plan.clients).map(|_| Client::default()).collect();
        let mut world = Self {
            now_us: 0,
            nodes,
            base,
            moves,
            history: History::default(),
            levels: Levels::new(random.fork("levels")),
            full_syncs: FullSyncs::default(),
            ghost: Oracle::default(),
            coverage: BTreeMap::new(),
            trace,
            violation: None,
            exemptions: Uses::default(),
            planted,
            tickets: Tickets::default(),
            snapshots: Snapshots::default(),
            sent_contexts: Default::default(),
            gc_rounds: BTreeMap::new(),
            compared_us: BTreeMap::new(),
            queue: Queue::new(),
            number: 0,
            weather: plan.weather,
            cut: vec![vec![0; count]; count],
            links: BTreeMap::new(),
            clients,
            arrived: BTreeSet::new(),
            attempts: BTreeMap::new(),
            leases: BTreeMap::new(),
            healed: false,
            damaged: false,
            ties: random.fork("ties"),
            net: random.fork("net"),
            chaos,
            load: random.fork("load"),
            lanes: random.fork("lanes"),
            shortcut_seed,
            scans: Scans::new(random.fork("scans")),
            frontends: Default::default(),
            checks: Checks::All,
            was_restored: false,
            handed_off: BTreeSet::new(),
            identity,
            plan,
        };
        for node in 0..count {
            world.start(node);
        }
        for client in 0..world.clients.len() {
            world.after(client as u64 * 1_000, Event::Client { client });
        }
        world.schedule_timed_calls();
        world.after(0, Event::Scan);
        if has_moves {
            world.after(100_000, Event::Operate);
        } else if let Some(moves) = &mut world.moves {
            // An emptied node fetches the record, as one with the `join` setting does.
            moves.configured.clear();
        }
        for fault in 0..world.plan.faults.len() {
            let at_us = world.plan.faults[fault].at_us;
            world.after(at_us, Event::Fault(fault));
        }
        world
    }

    /// Processes events until simulated time `until_us` or the first violation.
    pub fn run_until(&mut self, until_us: u64) {
        while self.violation.is_none() {
            let Some(next) = self.queue.first_entry().filter(|next| next.key().0 <= until_us) else { break };
            let ((at_us, ..), event) = next.remove_entry();
            self.now_us = at_us;
            self.handle(event);
        }
        self.now_us = self.now_us.max(until_us);
    }

    /// Ends the fault phase: restarts all nodes, repairs disks and links, and stops the workload.
    pub fn heal(&mut self) {
        self.trace.line(|| format!("{:>10} -- healing --", self.now_us));
        self.healed = true;
        self.weather = NetworkConditions::FAIR;
        for row in &mut self.cut {
            row.fill(0);
        }
        for node in 0..self.nodes.len() {
            self.nodes[node].slow_until = 0;
            self.nodes[node].slow_links_until = 0;
            self.nodes[node].gossip.is_stopping = false;
            self.nodes[node].low_until = 0;
            self.nodes[node].disk.cure();
            self.nodes[node].disk.set_broken(Broken::Nothing);
            let pace = self.draw_replay_pace();
            self.nodes[node].shards_mut().for_each(|shard| shard.pace_replays(pace));
            if self.nodes[node].failed {
                self.stop(node);
            }
            self.nodes[node].skew_ms = self.nodes[node].skew_ms.clamp(-100, 100);
            if !self.nodes[node].is_running() {
                let wait = self.chaos.between(1_000, 1_000_000);
                self.after(wait, Event::Start { node });
            } else if self.nodes[node].paused_until > self.now_us {
                self.end_pause(node);
            }
            for of in 0..self.nodes.len() {
                let wait = self.chaos.between(1_000_000, 2_000_000);
                self.after(wait, Event::Notice { at: node, of, forced: None });
            }
        }
        self.rejoin_lone_founder();
    }

    /// Starts a scrub on every node.
    pub fn scrub(&mut self) {
        for to in 0..self.nodes.len() {
            let process = self.nodes[to].process;
            self.after(0, Event::Input { to, process, input: Input::News(News::Scrub) });
        }
    }

    /// Returns true if any node is still running a scrub.
    pub fn is_scrubbing(&self) -> bool {
        self.nodes.iter().flat_map(Node::statuses).any(|status| status.scrub.running)
    }

    /// Silently corrupts one row on a random node and returns that node. Returns `None` if the node has no suitable
    /// row, or if there are too few replicas to identify the corrupt one.
    pub fn damage(&mut self) -> Option<usize> {
        if self.placement().owner_count() < 3 {
            return None;
        }
        let victim = self.chaos.below(self.nodes.len() as u64) as usize;
        let rows = convergence::standing(self, victim, self.true_ms() + LATER_MS);
        let whole = |row: &Row| !matches!(row, Row::Deadline(_) | Row::Retried(_));
        let rows: Vec<_> = rows.into_iter().filter(|(_, row)| whole(row)).collect();
        if rows.is_empty() {
            return None;
        }
        let (at, row) = self.chaos.pick(&rows).clone();
        self.trace.line(|| format!("{:>10} DAMAGE at {victim}: {at:?} was {row:?}", self.now_us));
        let value = match row {
            Row::Register(register) if self.chaos.chance(500_000) => {
                let payload = register.payload.map(|payload| [&payload[..], b"?"].concat().into());
                Some(codec::encode(&Row::Register(Register { payload, ..register })))
            }
            _ => None,
        };
        self.nodes[victim].disk.damage(at, value);
        self.damaged = true;
        self.count("sim_rows_damaged", 1);
        Some(victim)
    }

    /// Returns true if any client still has an operation to finish.
    pub fn is_calling(&self) -> bool {
        self.levels.is_scripted(None)
            || self.clients.iter().any(|client| client.call.is_some() || client.follow_up.is_some())
    }

    pub fn count(&mut self, name: &str, count: u64) {
        *self.coverage.entry(name.to_string()).or_insert(0) += count;
    }

    pub fn violate(&mut self, checker: &'static str, message: String) {
        self.trace.line(|| format!("{:>10} VIOLATION {checker}: {message}", self.now_us));
        if self.checks == Checks::All || matches!(checker, "redis" | "convergence" | "idle") {
            self.violation.get_or_insert(Violation { checker, at_us: self.now_us, message });
        }
    }

    pub fn wall_ms(&self, node: usize) -> u64 {
        let node = &self.nodes[node];
        let drift_ms = self.now_us as i64 / 1_000 * node.drift_ppm / 1_000_000;
        self.true_ms().saturating_add_signed(node.skew_ms + drift_ms)
    }

    /// Returns the current wall-clock time without any node's skew, in milliseconds.
    pub fn true_ms(&self) -> u64 {
        self.wall_at(self.now_us)
    }

    /// Returns the most by which any clock has differed from the true time until `at_us`, in milliseconds.
    pub(crate) fn clock_error_ms(&self, at_us: u64) -> u64 {
        let has_leapt = self.plan.faults.iter().any(|fault| fault.kind == Kind::ClockLeap && fault.at_us <= at_us);
        let drift_ms = if self.plan.one_time { 0 } else { at_us / 1_000 * DRIFT_MAX_PPM / 1_000_000 };
        drift_ms + if has_leapt { HOUR_MS.unsigned_abs() } else { self.plan.skew_ms }
    }

    /// Returns true if every clock shows a later millisecond at `later_us` than any clock has shown until `earlier_us`.
    pub(crate) fn is_later_by_all_clocks(&self, later_us: u64, earlier_us: u64) -> bool {
        later_us > earlier_us && later_us - earlier_us > 2_000 * (self.clock_error_ms(later_us) + 1)
    }

    /// Converts a simulated time to the true wall-clock time, in milliseconds.
    pub fn wall_at(&self, at_us: u64) -> u64 {
        WALL_START_MS + at_us / 1_000
    }

    pub fn number_of(&self, id: NodeId) -> Option<usize> {
        self.nodes.iter().position(|node| node.id == id)
    }

    pub fn partition_of(&self, key: &Key) -> Partition {
        self.base.partition_of(&key.bytes)
    }

    /// Returns the cluster view of one node: the layout with that node's beliefs about liveness, store IDs and yielding.
    pub fn view_of(&self, node: usize) -> Arc<View> {
        let node = &self.nodes[node];
        let members = self.nodes.iter().zip(node.up.iter().zip(&node.stores));
        let add = |view: View, (member, (up, store)): (&Node, (&bool, &StoreId))| {
            view.with_up(member.id, *up).with_store(member.id, *store)
        };
        let view = members.fold(node.placement.clone(), add);
        Arc::new(node.gossip.yielders.iter().fold(view, |view, member| view.with_yielding(*member, true)))
    }

    /// Adds every node's counters and the exemptions to the coverage. Call it once at the end of a run.
    pub fn finish(&mut self) {
        self.check_loads();
        self.exemptions.take().for_each(|exemption| self.count(&exemption.counter(), 1));
        for at in 0..self.nodes.len() {
            self.collect_counts(at);
        }
    }

    fn after(&mut self, wait_us: u64, event: Event) {
        self.number += 1;
        self.queue.insert((self.now_us + wait_us, self.ties.draw(), self.number), event);
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Deliver(packet) => self.deliver(*packet),
            Event::Transmit { from, to } => self.transmit(from, to),
            Event::DeliverControl { to, process, from, message } => {
                if self.nodes[to].is_running() && self.nodes[to].process == process {
                    self.deliver_control(from, to, *message);
                }
            }
            Event::ControlTick { node, process } => {
                if self.nodes[node].is_running() && self.nodes[node].process == process {
                    self.tick_control(node);
                }
            }
            Event::Greet { node, process, peer } => {
                if self.nodes[node].process == process {
                    self.with_control(node, |control, _, out| control.greet(peer, out));
                }
            }
            Event::Operate => self.operate(),
            Event::Input { to, process, input } => {
                if self.nodes[to].is_running() && self.nodes[to].process == process {
                    self.push_input(to, input);
                }
            }
            Event::Batch { node, lane, process } => {
                if self.nodes[node].process == process && self.nodes[node].is_running() {
                    self.nodes[node].lanes[lane].batch_due = false;
                    self.run_batch(node, lane);
                }
            }
            Event::Wake { node, lane, process } => {
                let held = &mut self.nodes[node];
                if held.process == process && held.is_running() && held.lanes[lane].wake_at <= self.now_us {
                    held.lanes[lane].wake_at = u64::MAX;
                    self.run_batch(node, lane);
                }
            }
            Event::Sync { node, process } => {
                let held = &self.nodes[node];
                if held.process == process && held.is_running() {
                    if held.paused_until <= self.now_us && !held.failed {
                        match held.disk.sync() {
                            Ok(()) => self.ghost.synced(node),
                            Err(error) => self.fail(node, &error),
                        }
                    }
                    self.after(self.plan.sync_every_us, Event::Sync { node, process });
                }
            }
            Event::Background { node, lane, process, what } => {
                if self.nodes[node].process == process && self.is_working(node) {
                    self.handle_background(node, lane, what);
                }
            }
            Event::Resume { node, process } => {
                if self.nodes[node].process == process && self.nodes[node].paused_until <= self.now_us {
                    self.run_all_lanes(node);
                }
            }
            Event::Start { node } => {
                if !self.nodes[node].is_running() && !self.is_gone(node) && self.repair_store(node) {
                    self.start(node);
                    self.announce_liveness(node);
                }
            }
            Event::GossipTick { node, process } => {
                if self.nodes[node].is_running() && self.nodes[node].process == process {
                    self.tick_gossip(node);
                }
            }
            Event::YieldNotices { to, from, datagram } => self.receive_notices(to, from, &datagram),
            Event::Exit { node, process, down_us } => {
                if !self.healed && self.nodes[node].process == process {
                    self.restart_cleanly(node, down_us);
                }
            }
            // A calm plan has the failure detector of `gossip`.
            Event::Notice { .. } if self.plan.is_calm() => {}
            Event::Notice { at, of, forced } => self.notice(at, of, forced),
            Event::Fault(fault) => {
                if !self.healed {
                    let fault = self.plan.faults[fault].clone();
                    self.inflict(&fault);
                }
            }
            Event::Crash { node, down_us } => {
                if !self.healed {
                    self.kill(node, false, down_us);
                }
            }
            Event::Rot { draw } => self.rot(draw),
            Event::RepairDisk { node, down_us } => {
                self.nodes[node].disk.set_broken(Broken::Nothing);
                if !self.healed && self.nodes[node].failed {
                    self.kill(node, false, down_us);
                }
            }
            Event::Restore { node, down_us } => {
                // Restore a disk only while all nodes are healthy, to stay within the tolerated failures.
                if !self.healed
                    && self.nodes.iter().all(|node| node.is_running() && !node.failed)
                    && self.may_restore_disk()
                {
                    self.kill(node, false, down_us);
                    self.restore(node);
                }
            }
            Event::SetClock { node, skew_ms } => {
                if !self.healed {
                    self.nodes[node].skew_ms = skew_ms;
                }
            }
            Event::Reopen { from, to } => {
                self.after(1_000, Event::Notice { at: from, of: to, forced: None });
                self.after(1_000, Event::Notice { at: to, of: from, forced: None });
            }
            Event::Client { client } => self.begin_call(client),
            Event::Frontends => self.run_frontends(),
            Event::Scan => self.begin_scan(),
            Event::Try { call } => self.send_try(call),
            Event::Answer { ticket, response } => self.take_answer(ticket, response),
            Event::TimedCall { tag } => self.begin_timed_call(tag),
            Event::LeaseOver { node, ticket } => self.leave_if_silent(node, ticket),
            Event::GiveUp { ticket } => self.give_up(ticket),
        }
    }
}

/// Returns the cluster record with which a run starts. Some of the runs that change their layout begin with a new cluster.
fn first_record(layout: Layout, plan: &Plan, has_moves: bool, random: &mut Random) -> Record {
    let unfounded = Record::first(layout);
    if has_moves {
        return if random.chance(250_000) { unfounded } else { unfounded.successor() };
    }
    Record {
        policies: level_load::policies(plan).collect_tree(),
        levels: super::policy_load::policies(plan),
        fallbacks: if random.fork("circles").chance(500_000) { Fallbacks::Circle } else { Fallbacks::All },
        ..unfounded.successor()
    }
}

fn layout(plan: &Plan) -> Layout {
    let member = |number: usize| {
        let addresses = [9000, 7000, 8000].map(|port| format!("sim:{}", port + number));
        // A layout's members are sorted by name.
        let digits = if plan.nodes > 10 { 2 } else { 1 };
        Member::named(&format!("n{number:0digits$}"), &format!("z{}", number % plan.zones), addresses)
    };
    let members = (0..plan.nodes).map(member).collect();
    Layout { version: 1, parent: 0, replicas: plan.replicas, partitions: plan.partitions, members }
}
