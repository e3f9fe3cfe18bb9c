//! A shard: the state machine for one subset of a node's partitions. Each lane (a task in `host`) runs one shard.
//!
//! The shard routes every input to the component that handles it and drives the periodic background work. The
//! components (`coordinator`, `replica`, `hints`, `anti_entropy`, ...) make the decisions; the shard passes results
//! between them, reads and writes the store and queues messages. This file holds the state, start-up, the batch cycle
//! and the timers.
//!
//! | Submodule | Job |
//! |---|---|
//! | `dispatch` | handles messages from peers |
//! | `levels`, `serial` | pass on the requests and messages of the levels that do not just count replicas |
//! | `undecided` | delays the messages and scans that must not miss an undecided serial write |
//! | `view` | reacts to peers going down, returning or losing their disk |
//! | `status` | reports statistics, alarms and per-key diagnostics |
//! | `anti_entropy` | sends reports, pulls logs, runs full syncs and read repair, trims the log |
//! | `handoff` | delivers and offloads hints |
//! | `handover` | moves partitions to their new owners during a layout change |
//! | `operation_sync` | fetches the operation IDs of writes that arrived as rows |
//! | `snapshots` | sends and installs whole partitions as tables |
//! | `steps` | divides background work into steps for the scheduler |
//! | `gc` | agrees on GC watermarks, collects garbage and fences members |
//! | `scrub` | compares stored rows with the other owners |
//! | `scrub_schedule` | keeps the scrub's position across restarts |
//! | `scans`, `key_listing` | list the keys of a partition |

mod anti_entropy;
mod dispatch;
mod gc;
mod handoff;
mod handover;
mod key_listing;
mod levels;
mod operation_sync;
mod outage;
mod scans;
mod scrub;
mod scrub_schedule;
mod serial;
mod snapshots;
mod status;
mod steps;
mod undecided;
mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::data::clock::Now;
use crate::data::context::Context;
use crate::data::id::{Incarnation, NodeId, Partition, mix64};
use crate::data::op::RequestError;
use crate::ring::view::View;
use crate::storage::StoreError;
use crate::wire::message::{Body, PeerMessage, Refusal, Ticket};
use crate::wire::shard_message::Message;

use super::anti_entropy::AntiEntropy;
use super::backup::HintLease;
use super::conditions::{NodeCondition, ShardConditions};
use super::coordinator::{Coordinator, RequestContext};
use super::event::{Event, News, Received};
use super::fence::Fences;
use super::gc_watermark::{GcBounds, GcRounds};
use super::hints::Hints;
use super::injected_bugs::InjectedBug;
use super::read_repair::RepairQueue;
pub use super::released::run_turn;
use super::replica::gc::Position;
use super::replica::object_cache::Objects;
use super::replica::{Replica, Turn};
use super::scrub::Scrub;
use super::serial::Serial;
use crate::node::effects::Effects;
use crate::node::io::{ShardOptions, Stats, Traffic};
use anti_entropy::ROUND_PARTS;
use handoff::{Deliveries, Offload};
use handover::Handover;
pub(crate) use handover::Progress;
use operation_sync::OperationSync;
use scans::PendingScan;
use snapshots::Snapshots;
pub(crate) use snapshots::{Job, Outcome};
pub use status::ShardStatus;

/// The bit that is set in the tickets (message IDs) that the shard itself issues, and clear in its coordinator's.
const SHARD_TICKET: Ticket = 1 << 47;
/// Once a node's replication log exceeds this many bytes, entries that only unreachable owners lack may be trimmed.
const LOG_BYTES_MAX: u64 = 2 << 30;
/// The error text of a node that its peers have fenced for exceeding the maximum downtime.
pub(crate) const FENCED_OUT: &str = "the node exceeded the maximum downtime (horizon), so its data is no longer part \
    of the cluster; stop it, empty its data directory and restart it to sync from its peers";

/// The deterministic state machine for one subset of a node's partitions.
///
/// The caller drives it in batches: [`Shard::begin`], [`Shard::handle`] for each input, [`Shard::handle_timeout`],
/// [`Shard::finish`], one storage commit, and only then the sends and replies.
pub struct Shard {
    options: ShardOptions,
    view: Arc<View>,
    replica: Replica,
    coordinator: Coordinator,
    serial: Serial,
    /// False while this node's disk is nearly full.
    pub(super) has_room: bool,
    held: undecided::HeldInputs,
    hints: Hints,
    /// While a backup holds this lease, the shard neither sends nor deletes hints.
    hint_lease: HintLease,
    anti_entropy: AntiEntropy,
    gc_rounds: GcRounds,
    outage: outage::Outage,
    fences: Fences,
    /// True once a peer has reported that this node is fenced (excluded for being down too long). The shard then
    /// refuses all requests.
    fenced_out: bool,
    /// The partition being garbage-collected, the agreed bounds of that collection, and the collector's position.
    collecting: Option<(Partition, GcBounds, Position)>,
    collect_at_us: u64,
    read_repairs: RepairQueue,
    /// Partitions with rows left by an unfinished full sync, whose dots are being added to the causal context. The
    /// value is the last row key processed.
    adopting: BTreeMap<Partition, Option<bytes::Bytes>>,
    adopt_at_us: u64,
    scrub: Scrub,
    /// The causal context sent with the current scrub comparison, kept to detect writes that arrive during it.
    scrub_seen: Context,
    alarms: Vec<String>,
    conditions: ShardConditions,
    /// Conditions that started (`true`) or ended (`false`) and that the host has not logged yet.
    condition_changes: Vec<(NodeCondition, bool)>,
    /// Monotonic time at which the next background scrub starts.
    scrub_at_us: u64,
    /// Earliest monotonic time at which the next page of any transfer may be requested. Enforces the sync rate limit.
    transfer_at_us: u64,
    /// This shard's share of [`LOG_BYTES_MAX`], the log size beyond which entries are not kept for unreachable owners.
    pub(crate) log_bytes_max: u64,
    snapshots: Snapshots,
    scans: BTreeMap<Ticket, PendingScan>,
    key_lister: key_listing::KeyLister,
    handover: Handover,
    operation_sync: OperationSync,
    deliveries: Deliveries,
    /// Hints being sent to a partition's other owners in place of the intended one, by the hint's storage key.
    offloads: BTreeMap<Vec<u8>, Offload>,
    /// For each message that sends a hint to another owner in place of the intended one, maps its ticket to the hint's
    /// storage key.
    offload_tickets: BTreeMap<Ticket, Vec<u8>>,
    /// Per partition, a causal context that all owners had applied, and the time at which that was known. The
    /// replication log is trimmed up to this context once `ShardOptions::log_keep_us` has passed.
    trim_frontiers: BTreeMap<Partition, (Context, u64)>,
    /// Partitions whose log is ready to be trimmed.
    trims: BTreeSet<Partition>,
    trim_at_us: u64,
    /// The next ID for a message that the shard itself (not its coordinator) sends and expects a reply to.
    next_ticket: Ticket,
    /// Monotonic time at which the next part of the anti-entropy round runs.
    round_at_us: u64,
    /// Index of the next part of the anti-entropy round, below [`ROUND_PARTS`]. Each part covers some of the
    /// partitions.
    part: u16,
    /// Minimum number of parts of the anti-entropy round to run when its timer next fires. Set to a whole round at
    /// start-up and when a peer returns.
    parts_due: u16,
    stats: Stats,
}

impl Shard {
    /// Creates a shard over a store that may hold earlier data, and loads the state of every partition that it owns.
    /// The caller must commit `turn`, which holds writes if a crash has interrupted the installation of a snapshot.
    pub fn start(
        options: ShardOptions,
        view: Arc<View>,
        incarnation: Incarnation,
        now: Now,
        turn: &mut Turn,
    ) -> Result<Self, StoreError> {
        let partitions = view.layout.partitions;
        let mut replica = Replica::new(incarnation, partitions, Objects::new(options.objects_bytes, options.seed));
        replica.now_us = now.mono_us;
        replica.planted = options.planted;
        replica.recent.divide(options.lanes);
        replica.op_id_window_ms = options.op_id_window_ms;
        replica.cluster_version = view.version();
        let mine = |partition: &Partition| partition.0 % options.lanes == options.lane;
        replica.undo_installations(turn, now, mine)?;
        for partition in (0..partitions).map(Partition).filter(|at| mine(at) && view.is_holder(*at, options.me)) {
            replica.state(turn, partition)?.tail_lost = options.tail_lost;
        }
        let hints = Hints::load(turn, (0..partitions).map(Partition).filter(mine))?;
        let mut anti_entropy = AntiEntropy::default();
        for peer in view.peers_of(options.me).map(|member| member.id).filter(|peer| view.is_up(*peer)) {
            anti_entropy.peer_returned(peer);
        }
        // Ticket layout: the lane from bit 48 up, bit 47 to separate the shard's tickets from the coordinator's, and a
        // starting value that differs per process, so that a reply to an earlier process matches no current request.
        let begin = if options.planted == InjectedBug::TicketsUsedAgain { 0 } else { u64::MAX };
        let begin = begin & mix64(incarnation.0 ^ now.wall_ms.rotate_left(20) ^ now.mono_us) & ((1 << 40) - 1);
        let tickets = Ticket::from(options.lane) << 48 | begin;
        let mut gc_rounds = GcRounds::new(options.me, options.settle_us, options.collect_rest_us);
        gc_rounds.planted = options.planted;
        let mut fences = Fences::load(turn, options.horizon_us, options.lane, options.lanes)?;
        fences.observe(&view, options.me, now.mono_us);
        let mut shard = Self {
            coordinator: Coordinator::new(tickets),
            serial: Serial::load(&options, &view, tickets, turn)?,
            has_room: true,
            held: Default::default(),
            replica,
            hints,
            hint_lease: HintLease::default(),
            anti_entropy,
            gc_rounds,
            outage: outage::Outage::new(&options),
            fences,
            fenced_out: false,
            collecting: None,
            collect_at_us: u64::MAX,
            read_repairs: RepairQueue::default(),
            adopting: BTreeMap::new(),
            adopt_at_us: u64::MAX,
            scrub: Scrub::default(),
            scrub_seen: Context::default(),
            alarms: Vec::new(),
            conditions: ShardConditions::default(),
            condition_changes: Vec::new(),
            // Stagger the first scrub, so that nodes neither scrub at the same time nor right after starting.
            scrub_at_us: match options.scrub_interval_us {
                0 => u64::MAX,
                interval_us => now.mono_us + interval_us / 2 + mix64(incarnation.0) % (interval_us / 2 + 1),
            },
            transfer_at_us: 0,
            log_bytes_max: LOG_BYTES_MAX / u64::from(options.lanes),
            snapshots: Snapshots::default(),
            scans: BTreeMap::new(),
            key_lister: key_listing::KeyLister::new(options.objects_bytes / 8),
            handover: Handover::default(),
            operation_sync: OperationSync::default(),
            deliveries: Deliveries::default(),
            offloads: BTreeMap::new(),
            offload_tickets: BTreeMap::new(),
            trim_frontiers: BTreeMap::new(),
            trims: BTreeSet::new(),
            trim_at_us: u64::MAX,
            next_ticket: tickets | SHARD_TICKET,
            round_at_us: now.mono_us,
            part: 0,
            parts_due: ROUND_PARTS,
            stats: Stats::default(),
            view,
            options,
        };
        shard.plan_handover(now, turn)?;
        shard.load_scrub(now, turn)?;
        Ok(shard)
    }

    /// Starts a batch and detects whether the process was stalled. Call it once before the batch's first input.
    pub fn begin(&mut self, now: Now) {
        // A host without admission control never asks for these.
        self.take_waiting_requests();
        if self.coordinator.stood_still(now.mono_us, self.options.settle_us) {
            self.stats.add("stood_still_total", 1);
        }
    }

    /// Drains the client requests that became blocked in the current batch by a transaction or script on their key.
    pub(crate) fn take_waiting_requests(&mut self) -> Vec<super::io::RequestTicket> {
        self.coordinator.take_waiting_requests()
    }

    /// Processes one event. An error means that the store failed: the caller must discard the batch and stop using the
    /// store.
    #[inline]
    pub(super) fn handle_event(
        &mut self,
        now: Now,
        event: Event,
        turn: &mut Turn,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        if self.fenced_out {
            if let Event::News(News::View(view)) = &event {
                (self.view, out.epoch) = (view.clone(), view.epoch());
            }
            refuse(event, self.view.name_of(self.options.me), Refusal::StoreFailed { cause: FENCED_OUT.into() }, out);
            return Ok(());
        }
        match event {
            Event::Request(request) => self.handle_request(now, request, turn, out),
            Event::Left(tickets) => {
                self.coordinator.handle_left(&tickets);
                self.serial.handle_left(&tickets);
                Ok(())
            }
            Event::Scan { ticket, scan } => match self.pass_scan(now, ticket, scan) {
                Some(scan) => self.handle_scan(now, ticket, scan, turn, out),
                None => Ok(()),
            },
            Event::Peer(Received { from, epoch, message, .. }) => match message {
                Message::Data { message, context } => self.handle_message(now, from, message, context, turn, out),
                Message::Level(message) => self.handle_level_message(now, (from, epoch), message, turn, out),
                Message::Handover(message) => self.handle_handover(now, from, *message, turn, out),
            },
            Event::Job(outcome) => self.handle_outcome(now, *outcome, turn, out),
            Event::News(News::View(view)) => self.handle_view(now, view, turn, out),
            Event::News(News::Scrub) => {
                self.begin_scrub(now);
                Ok(())
            }
            Event::News(News::LinkUp(node)) => {
                self.handle_peer_up(now, node, out);
                Ok(())
            }
            Event::News(News::LinkDown(node)) => {
                let (coordinator, mut cx) = self.split_coordinator(now, turn, out);
                coordinator.lose_link(&mut cx, node)?;
                self.serial.handle_link_down(node);
                self.anti_entropy.peer_left(node);
                self.abandon_snapshots_with(now, node);
                self.deliveries.abandon(|delivery| delivery.owner == node);
                self.disconnect_scans(now, node, turn, out)
            }
        }
    }

    /// Runs all timer-driven work that is due, for a host without a scheduler.
    pub(super) fn run_timers(&mut self, now: Now, turn: &mut Turn, out: &mut Effects) -> Result<(), StoreError> {
        self.handle_deadlines(now, turn, out)?;
        self.run_due_steps(now, turn, out)
    }

    /// Returns the monotonic time, in microseconds, at which [`Shard::handle_timeout`] should next be called.
    pub fn poll_timeout(&self) -> u64 {
        self.steps_due_us().into_iter().fold(self.deadlines_due_us(), u64::min)
    }

    /// Runs the timers of requests and scans.
    pub(super) fn handle_deadlines(&mut self, now: Now, turn: &mut Turn, out: &mut Effects) -> Result<(), StoreError> {
        if self.fenced_out {
            return Ok(());
        }
        let (coordinator, mut cx) = self.split_coordinator(now, turn, out);
        coordinator.handle_deadlines(&mut cx)?;
        if self.serial.due_us() <= now.mono_us {
            self.with_serial(now, turn, out, Serial::handle_timeout)?;
        }
        self.release_decided(now, turn, out)?;
        if self.coordinator.freshness.due_us() <= now.mono_us {
            self.send_probes(now, out);
        }
        self.handle_scan_timeouts(now, turn, out)
    }

    /// Returns the monotonic time at which [`Shard::handle_deadlines`] should next be called.
    pub(crate) fn deadlines_due_us(&self) -> u64 {
        let due_us = self.scans.values().map(PendingScan::due_us).chain(self.coordinator.poll_timeout()).min();
        let levels_due_us = self.serial.due_us().min(self.coordinator.freshness.due_us()).min(self.held.due_us());
        if self.fenced_out { u64::MAX } else { due_us.unwrap_or(u64::MAX).min(levels_due_us) }
    }

    pub(crate) fn options(&self) -> &ShardOptions {
        &self.options
    }

    pub(crate) fn view(&self) -> &Arc<View> {
        &self.view
    }

    pub(crate) fn replica(&self) -> &Replica {
        &self.replica
    }

    #[cfg(test)]
    pub(super) fn replica_mut(&mut self) -> &mut Replica {
        &mut self.replica
    }

    #[cfg(test)]
    pub(super) fn undecided_writes(&self, partition: Partition) -> usize {
        self.serial.undecided(partition).len()
    }

    /// Counts an input that the host has parked in order to load its rows.
    pub(crate) fn count_prefetch(&mut self) {
        self.stats.add("prefetches_total", 1);
    }

    /// Ends a batch. Call it once after the batch's last input and before the commit.
    pub(super) fn end_batch(&mut self, turn: &mut Turn, out: &mut Effects) {
        self.apply_scan_lookups(out);
        self.key_lister.finish(turn);
        self.save_scrub(turn);
        self.replica.finish(turn);
    }

    /// Fails every in-flight request and scan, because the store failed or the node is stopping. The argument of
    /// `error` is true if the request may already have modified data.
    pub(super) fn fail_requests(&mut self, now: Now, out: &mut Effects, error: impl Fn(bool) -> RequestError) {
        self.coordinator.fail_requests(&self.view, out, now, &error);
        self.serial.fail_all(out, &error);
        self.held.fail_all(out, &error(false));
        self.fail_scans(out, error);
    }

    /// Returns true if some partition may still lack writes that this node acknowledged just before an unclean
    /// shutdown.
    pub fn may_lack_its_tail(&self) -> bool {
        self.replica.partitions_loaded().any(|(_, state)| state.tail_lost)
    }

    /// Returns and clears the flag that marks local data loss.
    ///
    /// The flag is set when a peer sends a dot of this node's incarnation (its writer ID) that the store has no record
    /// of allocating. The caller must then switch to a new incarnation, or dots would be reused.
    pub fn take_data_loss_flag(&mut self) -> bool {
        std::mem::take(&mut self.replica.amnesia)
    }

    /// The former name of [`Shard::take_data_loss_flag`].
    #[doc(hidden)]
    #[deprecated(note = "renamed to `take_data_loss_flag`")]
    pub fn take_amnesia(&mut self) -> bool {
        self.take_data_loss_flag()
    }

    /// Switches to a new incarnation (writer ID), under which all later dots are allocated.
    pub fn reincarnate(&mut self, incarnation: Incarnation) {
        self.stats.add("incarnations_minted_total", 1);
        self.replica.reincarnate(incarnation);
    }

    /// Borrows the coordinator together with the rest of the shard state that it works on.
    fn split_coordinator<'a, 'b>(
        &'a mut self,
        now: Now,
        turn: &'a mut Turn<'b>,
        out: &'a mut Effects,
    ) -> (&'a mut Coordinator, RequestContext<'a, 'b>) {
        let cx = RequestContext {
            now,
            view: &self.view,
            options: &self.options,
            replica: &mut self.replica,
            hints: &mut self.hints,
            repairs: &mut self.read_repairs,
            exchange: &self.anti_entropy,
            turn,
            out,
            stats: &mut self.stats,
        };
        (&mut self.coordinator, cx)
    }
}

/// Queues a latency-sensitive message that a client request is waiting for.
fn reply(out: &mut Effects, to: NodeId, partition: Partition, body: Body) {
    out.send(to, Traffic::Foreground, PeerMessage { partition, body });
}

/// Queues a low-priority message, such as anti-entropy or hinted handoff traffic.
fn background(out: &mut Effects, to: NodeId, partition: Partition, body: Body) {
    out.send(to, Traffic::Background, PeerMessage { partition, body });
}

/// Answers an event with the refusal of the node called `name`, if its sender waits for an answer.
pub(super) fn refuse(event: Event, name: &str, refusal: Refusal, out: &mut Effects) {
    match event {
        Event::Request(request) => out.refuse(request.ticket, refusal.error(name)),
        Event::Scan { ticket, .. } => out.pages.push((ticket, Err(refusal.error(name)))),
        Event::Peer(Received { from, message, .. }) => {
            if let Some(reply) = message.refused(name, refusal) {
                out.send(from, Traffic::Foreground, reply);
            }
        }
        Event::Left(_) | Event::News(_) | Event::Job(_) => {}
    }
}

#[cfg(test)]
mod tests;
