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
//! | `view` | reacts to peers going down, returning or losing their disk |
//! | `status` | reports statistics, alarms and per-key diagnostics |
//! | `anti_entropy` | sends reports, pulls logs, runs full syncs and read repair, trims the log |
//! | `handoff` | delivers and offloads hints |
//! | `gc` | agrees on GC watermarks, collects garbage and fences members |
//! | `scrub` | compares stored rows with the other owners |
//! | `scans` | lists the keys of a partition |

mod floors;
mod hinted;
mod level;
mod scans;
mod scrubbing;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::data::clock::Now;
use crate::data::context::Context;
use crate::data::id::{Dot, Incarnation, NodeId, Partition, StoreId, mix64};
use crate::data::object::Object;
use crate::data::op::Key;
use crate::data::op::{RequestError, Response};
use crate::ring::view::View;
use crate::storage::{Storage, StoreError};
use crate::wire::message::{Body, Kept, PeerMessage, Reading, Refusal, Role, Rows, Scope, Ticket};
use crate::wire::packed_log::PackedLog;
use crate::wire::status::{HeldStatus, KeyStatus, ScrubStatus, SyncStatus};

use super::coordinator::{Coordinator, Desk, Origin};
use super::exchange::Exchange;
use super::fence::{Absence, Fences};
use super::floor::{Cut, Floors, Held};
use super::hints::Hints;
use super::planted::Planted;
use super::plight::{Plight, Plights};
use super::repair::Repairs;
use super::replica::collect::Position;
use super::replica::objects::Objects;
use super::replica::packed::digest;
use super::replica::sync::RowPage;
use super::replica::{Replica, Turn};
use super::scrub::Scrub;
use super::turn::{Input, Outbox, ShardOptions, Stats, Traffic};
use hinted::Deliveries;
use level::ROUND_PARTS;
use scans::Scanning;

/// Pause between two row ranges of a scrub that an operator requested.
const SCRUB_PAUSE_US: u64 = 5_000;
/// Pause between two row ranges of a periodic background scrub.
const SCRUB_BACKGROUND_PAUSE_US: u64 = 100_000;
/// The error text of a node that its peers have fenced for exceeding the maximum downtime.
const FENCED_OUT: &str = "it was away for longer than the horizon, and what it holds is no part of the cluster any more; stop it, empty \
                          its data folder, and start it again: the others bring it everything";

/// Maximum number of rows, and of pre-removed dots, that [`Shard::explain`] returns for one key.
const EXPLAINED_ROWS_MAX: usize = 256;

/// A hint that is being offloaded: sent to the partition's other owners because its intended owner cannot accept it.
/// Anti-entropy later carries the write from those owners to the intended one.
struct Collapse {
    /// Owners that have not acknowledged the hint yet.
    waiting: BTreeSet<NodeId>,
    deadline_us: u64,
}

/// A snapshot of one shard's gauges and counters, for `tidewater status` and the metrics endpoint.
#[derive(Clone, Debug, Default)]
pub struct ShardStatus {
    pub hints: u64,
    pub hint_bytes: u64,
    /// Maximum bytes of hints that this shard may store.
    pub hint_bytes_max: u64,
    /// Number of stored hints per intended owner.
    pub hints_for: BTreeMap<NodeId, u64>,
    pub log_entries: u64,
    /// Per peer, the number of dots that this replica has applied and the peer's last report lacks.
    pub peer_lag: BTreeMap<NodeId, u64>,
    /// Number of dots that peers have reported and this replica lacks, summed over partitions.
    pub behind: u64,
    /// Number of partitions for which at least one other owner has not yet reported its causal context.
    pub unheard: u64,
    /// Number of requests that this shard is coordinating.
    pub under_way: u64,
    /// Number of log pulls and full syncs in flight.
    pub pulls: u64,
    /// Number of rows awaiting garbage collection: tombstones, expired TTL generations and counter reset baselines.
    pub garbage: u64,
    /// Number of partitions that have rows or operation IDs ready for garbage collection.
    pub due: u64,
    /// The longest-running garbage-collection round: its partition, its age and the members that it is waiting for.
    pub held: Option<HeldStatus>,
    pub scrub: ScrubStatus,
    /// Number of partitions holding rows from an unfinished full sync whose dots are not in the causal context yet.
    pub unsure: u64,
    pub sync: SyncStatus,
    /// The reason why this node refuses all requests, if its peers have fenced it for being down too long.
    pub fenced_out: Option<&'static str>,
    /// Members that are currently down or fenced.
    pub absences: BTreeMap<NodeId, Absence>,
    pub stats: Stats,
}

/// The deterministic state machine for one subset of a node's partitions.
///
/// The caller drives it in batches: [`Shard::begin`], [`Shard::handle`] for each input, [`Shard::handle_timeout`],
/// [`Shard::finish`], one storage commit, and only then the sends and replies in the [`Outbox`].
pub struct Shard {
    options: ShardOptions,
    view: Arc<View>,
    replica: Replica,
    coordinator: Coordinator,
    hints: Hints,
    exchange: Exchange,
    floors: Floors,
    fences: Fences,
    /// True once a peer has reported that this node is fenced. The shard then refuses all requests.
    fenced_out: bool,
    /// The partition being garbage-collected, the agreed bounds of that collection, and the collector's position.
    collecting: Option<(Partition, Cut, Position)>,
    collect_at_us: u64,
    repairs: Repairs,
    /// Partitions with rows left by an unfinished full sync, whose dots are being added to the causal context. The
    /// value is the last row key processed.
    entering: BTreeMap<Partition, Option<bytes::Bytes>>,
    enter_at_us: u64,
    scrub: Scrub,
    /// The causal context sent with the current scrub comparison, kept to detect writes that arrive during it.
    scrub_seen: Context,
    alarms: Vec<String>,
    plights: Plights,
    /// Conditions that started (`true`) or ended (`false`) and that the host has not logged yet.
    turns: Vec<(Plight, bool)>,
    /// Monotonic time at which the next background scrub starts.
    scrub_at_us: u64,
    /// Earliest monotonic time at which the next full-sync page may be requested. Enforces the sync rate limit.
    page_at_us: u64,
    /// Monotonic time of the last client request or replica read or write. Catch-up is throttled while this is recent.
    asked_us: u64,
    scans: BTreeMap<Ticket, Scanning>,
    deliveries: Deliveries,
    /// Hints being offloaded to other owners, by the hint's storage key.
    collapses: BTreeMap<Vec<u8>, Collapse>,
    /// Maps the ticket of each offload message to the hint's storage key.
    collapsing: BTreeMap<Ticket, Vec<u8>>,
    /// Per partition, a context that all owners had applied, and the time at which that was known. The log is trimmed
    /// up to this context once `log_keep_us` has passed.
    cuts: BTreeMap<Partition, (Context, u64)>,
    /// Partitions whose log is ready to be trimmed.
    trims: BTreeSet<Partition>,
    trim_at_us: u64,
    /// The next ID for a message that the shard itself (not its coordinator) sends and expects a reply to.
    next: Ticket,
    /// Monotonic time at which the next part of the anti-entropy round runs.
    round_at_us: u64,
    /// Index of the next part of the round, below [`ROUND_PARTS`].
    part: u16,
    /// Minimum number of parts to run at `round_at_us`. Set to a whole round at start-up and when a peer returns.
    parts_due: u16,
    stats: Stats,
}

impl Shard {
    /// Creates a shard over a store that may hold earlier data, and loads the state of every partition that it owns.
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
        let mine = |partition: &Partition| partition.0 % options.lanes == options.lane;
        for partition in view.partitions_owned(options.me).filter(mine) {
            replica.state(turn, partition)?.tail_lost = options.tail_lost;
        }
        let hints = Hints::load(turn, (0..partitions).map(Partition).filter(mine))?;
        let mut exchange = Exchange::default();
        for peer in view.peers_of(options.me).map(|member| member.id).filter(|peer| view.is_up(*peer)) {
            exchange.peer_returned(peer);
        }
        // Ticket layout: the lane from bit 48 up, bit 47 to separate the shard's tickets from the coordinator's, and a
        // starting value that differs per process, so that a reply to an earlier process matches no current request.
        let begin = if options.planted == Planted::TicketsUsedAgain { 0 } else { u64::MAX };
        let begin = begin & mix64(incarnation.0 ^ now.wall_ms.rotate_left(20) ^ now.mono_us) & ((1 << 40) - 1);
        let tickets = Ticket::from(options.lane) << 48 | begin;
        let mut floors = Floors::new(options.me, options.settle_us, options.collect_rest_us);
        floors.planted = options.planted;
        let mut fences = Fences::load(turn, options.horizon_us, options.lane, options.lanes)?;
        fences.observe(&view, options.me, now.mono_us);
        Ok(Self {
            coordinator: Coordinator::new(tickets),
            replica,
            hints,
            exchange,
            floors,
            fences,
            fenced_out: false,
            collecting: None,
            collect_at_us: u64::MAX,
            repairs: Repairs::default(),
            entering: BTreeMap::new(),
            enter_at_us: u64::MAX,
            scrub: Scrub::default(),
            scrub_seen: Context::default(),
            alarms: Vec::new(),
            plights: Plights::default(),
            turns: Vec::new(),
            // Stagger the first scrub, so that nodes neither scrub at the same time nor right after starting.
            scrub_at_us: match options.scrub_interval_us {
                0 => u64::MAX,
                interval_us => now.mono_us + interval_us / 2 + mix64(incarnation.0) % (interval_us / 2 + 1),
            },
            page_at_us: 0,
            asked_us: 0,
            scans: BTreeMap::new(),
            deliveries: Deliveries::default(),
            collapses: BTreeMap::new(),
            collapsing: BTreeMap::new(),
            cuts: BTreeMap::new(),
            trims: BTreeSet::new(),
            trim_at_us: u64::MAX,
            next: tickets | (1 << 47),
            round_at_us: now.mono_us,
            part: 0,
            parts_due: ROUND_PARTS,
            stats: Stats::default(),
            view,
            options,
        })
    }

    /// Starts a batch and detects whether the process was stalled. Call it once before the batch's first input.
    pub fn begin(&mut self, now: Now) {
        if self.coordinator.stood_still(now.mono_us, self.options.settle_us) {
            self.stats.add("stood_still_total", 1);
        }
    }

    /// Processes one input. An error means that the store failed: the caller must discard the batch and stop using the
    /// store.
    pub fn handle(&mut self, now: Now, input: Input, turn: &mut Turn, out: &mut Outbox) -> Result<(), StoreError> {
        if self.fenced_out {
            self.refuse(input, out);
            return Ok(());
        }
        let asks = match &input {
            Input::Request { .. } | Input::Scan { .. } => true,
            Input::Message { message, .. } => matches!(message.body, Body::Replicate { .. } | Body::Read { .. }),
            _ => false,
        };
        if asks {
            self.asked_us = now.mono_us;
        }
        match input {
            Input::Request { ticket, request, sole } => {
                let (coordinator, mut desk) = self.desk(now, turn, out);
                coordinator.handle_request(&mut desk, Origin::Door { ticket, sole }, request)
            }
            Input::Left(tickets) => {
                self.coordinator.handle_left(&tickets);
                Ok(())
            }
            Input::Scan { ticket, scan } => self.handle_scan(now, ticket, scan, turn, out),
            Input::Message { from, message } => self.handle_message(now, from, message, turn, out),
            Input::View(view) => self.handle_view(now, view, turn, out),
            Input::Scrub => {
                self.begin_scrub(now, SCRUB_PAUSE_US);
                Ok(())
            }
            Input::LinkUp(node) => self.greet(now, node, turn, out),
            Input::LinkDown(node) => {
                let (coordinator, mut desk) = self.desk(now, turn, out);
                coordinator.handle_link_down(&mut desk, node)?;
                self.exchange.peer_left(node);
                self.deliveries.give_up(|delivery| delivery.owner == node);
                self.no_pages_from(now, node, turn, out)
            }
        }
    }

    /// Answers an input with an error because this node is fenced and its data no longer belongs to the cluster.
    fn refuse(&mut self, input: Input, out: &mut Outbox) {
        let node = self.view.name_of(self.options.me).to_string();
        let cause = FENCED_OUT.to_string();
        match input {
            Input::Request { ticket, .. } => {
                let result = Err(RequestError::StoreFailed { node, cause, mutation: false });
                out.replies.push((ticket, Response { result, receipt: Default::default() }));
            }
            Input::Scan { ticket, .. } => {
                out.pages.push((ticket, Err(RequestError::StoreFailed { node, cause, mutation: false })));
            }
            Input::Message { from, message } => {
                let refused = message.refused(&node, Refusal::StoreFailed { cause });
                out.sends.extend(refused.map(|message| (from, Traffic::Foreground, message)));
            }
            Input::View(view) => self.view = view,
            Input::Left(_) | Input::Scrub | Input::LinkUp(_) | Input::LinkDown(_) => {}
        }
    }

    /// Runs all timer-driven work that is due: request deadlines, anti-entropy, scrubbing and garbage collection.
    pub fn handle_timeout(&mut self, now: Now, turn: &mut Turn, out: &mut Outbox) -> Result<(), StoreError> {
        if self.fenced_out {
            return Ok(());
        }
        let (coordinator, mut desk) = self.desk(now, turn, out);
        coordinator.handle_timeout(&mut desk)?;
        self.rounds(now, turn, out)?;
        if now.mono_us >= self.scrub_at_us {
            self.scrub_at_us = now.mono_us + self.options.scrub_interval_us;
            self.begin_scrub(now, SCRUB_BACKGROUND_PAUSE_US);
        }
        self.scrub(now, turn, out)?;
        if now.mono_us >= self.collect_at_us {
            self.collect(now, turn)?;
        }
        self.trim_logs(now, turn)?;
        if self.exchange.pulls_due_us().is_some_and(|due_us| due_us <= now.mono_us) {
            self.pull_next(now, turn, out)?;
        }
        self.ask_pages(now, out);
        self.enter_rows(now, turn)?;
        self.repair(now, turn, out)?;
        self.hurry_scans(now, turn, out)
    }

    /// Returns the monotonic time, in microseconds, at which [`Shard::handle_timeout`] should next be called.
    pub fn poll_timeout(&self) -> u64 {
        if self.fenced_out {
            return u64::MAX;
        }
        let scans = self.scans.values().map(Scanning::due_us).min();
        let scrub = self.scrub_at_us.min(self.scrub.poll_timeout());
        let pages = self.exchange.pages_due_us();
        let others = [
            self.coordinator.poll_timeout(),
            scans,
            Some(self.collect_at_us),
            Some(scrub),
            pages,
            self.exchange.pulls_due_us(),
            self.repairs.due_us(),
            Some(self.enter_at_us),
            Some(self.trim_at_us),
        ];
        others.into_iter().flatten().fold(self.round_at_us, u64::min)
    }

    /// Ends a batch. Call it once after the batch's last input and before the commit.
    pub fn finish(&mut self, turn: &mut Turn, out: &mut Outbox) {
        self.take_kinds(out);
        self.replica.finish(turn);
    }

    /// Fails every in-flight request and scan, because the store failed or the node is stopping. The argument of
    /// `error` is true if the request may already have modified data.
    pub fn fail_all(&mut self, now: Now, out: &mut Outbox, error: impl Fn(bool) -> RequestError) {
        self.coordinator.fail_all(&self.view, out, now, &error);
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
    pub fn take_amnesia(&mut self) -> bool {
        std::mem::take(&mut self.replica.amnesia)
    }

    /// Switches to a new incarnation (writer ID), under which all later dots are allocated.
    pub fn reincarnate(&mut self, incarnation: Incarnation) {
        self.stats.add("incarnations_minted_total", 1);
        self.replica.reincarnate(incarnation);
    }

    /// Returns a snapshot of this shard's gauges and counters.
    pub fn status(&self) -> ShardStatus {
        let mut status = ShardStatus {
            hints: self.hints.count,
            hint_bytes: self.hints.bytes,
            hint_bytes_max: self.options.hint_bytes_max,
            hints_for: self.hints.by_owner(),
            log_entries: self.replica.log_entries,
            under_way: self.coordinator.under_way() as u64,
            pulls: self.exchange.pulls() as u64,
            held: self.floors.oldest(self.replica.now_us).map(|held| held_status(held, &self.view)),
            scrub: self.scrub.report(),
            sync: self.exchange.syncs(self.stats.get("syncs_done_total"), self.stats.get("sync_rows_total")),
            fenced_out: self.fenced_out(),
            absences: self.fences.absences(&self.view, self.options.me, self.replica.now_us).collect(),
            stats: self.stats.clone(),
            ..ShardStatus::default()
        };
        status.stats.add("objects_remembered_total", self.replica.objects.hits);
        status.stats.add("objects_read_total", self.replica.objects.misses);
        for (partition, state) in self.replica.partitions_loaded() {
            if !self.view.is_owner(partition, self.options.me) {
                continue;
            }
            status.garbage += state.garbage;
            status.unsure += u64::from(state.unsure);
            status.due += u64::from(self.replica.has_due(partition, self.replica.clock.last().wall_ms()));
            let (mut behind, mut unheard) = (0, false);
            for peer in self.view.owners(partition).filter(|peer| *peer != self.options.me) {
                let lag = status.peer_lag.entry(peer).or_insert(0);
                match self.exchange.last_said(peer, partition) {
                    Some(theirs) => {
                        *lag += theirs.lacks(&state.seen);
                        behind = behind.max(state.seen.lacks(theirs));
                    }
                    // The peer has not reported yet, for example because this node just started. Its lag is unknown.
                    None => unheard = true,
                }
            }
            status.behind += behind;
            status.unheard += u64::from(unheard);
        }
        status
    }

    /// Returns this node's local state for one key, for `tidewater explain`: rows, causal context, hints and GC state.
    pub fn explain(&mut self, now: Now, key: &Key, turn: &Turn) -> Result<KeyStatus, StoreError> {
        let partition = self.replica.partition_of(key);
        let mut rows = self.replica.read(turn, key, &Scope::Glance)?;
        let more = rows.len() >= EXPLAINED_ROWS_MAX;
        rows.truncate(EXPLAINED_ROWS_MAX);
        let mut hints = BTreeMap::new();
        for owner in self.view.owners(partition) {
            let count = self.hints.of_key_for(turn, partition, owner, key)?;
            if count > 0 {
                hints.insert(self.view.name_of(owner).to_string(), count);
            }
        }
        let held = self.floors.held(partition, now.mono_us).map(|held| held_status(held, &self.view));
        let syncing = self.exchange.promised(partition).is_some();
        let state = self.replica.state(turn, partition)?;
        Ok(KeyStatus {
            name: self.view.name_of(self.options.me).to_string(),
            partition,
            owner: self.view.is_owner(partition, self.options.me),
            rows,
            more,
            seen: state.seen.clone(),
            dead: state.dead.iter().copied().take(EXPLAINED_ROWS_MAX).collect(),
            hints,
            garbage: state.garbage,
            held,
            syncing,
            wall_ms: now.wall_ms,
        })
    }

    /// Returns this replica's causal context for a partition, or `None` if the partition's state has not been loaded.
    pub fn seen(&self, partition: Partition) -> Option<&Context> {
        Some(&self.replica.loaded(partition)?.seen)
    }

    /// Returns true if this replica is receiving a full copy of the partition from a peer.
    pub fn is_syncing(&self, partition: Partition) -> bool {
        self.exchange.promised(partition).is_some()
    }

    /// Borrows the coordinator together with the rest of the shard state that it works on.
    fn desk<'a, 'b>(
        &'a mut self,
        now: Now,
        turn: &'a mut Turn<'b>,
        out: &'a mut Outbox,
    ) -> (&'a mut Coordinator, Desk<'a, 'b>) {
        let desk = Desk {
            now,
            view: &self.view,
            options: &self.options,
            replica: &mut self.replica,
            hints: &mut self.hints,
            repairs: &mut self.repairs,
            exchange: &self.exchange,
            turn,
            out,
            stats: &mut self.stats,
        };
        (&mut self.coordinator, desk)
    }

    fn handle_message(
        &mut self,
        now: Now,
        from: NodeId,
        message: PeerMessage,
        turn: &mut Turn,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        let PeerMessage { partition, body } = message;
        self.coordinator.heard(from, now.mono_us);
        if partition.0 >= self.view.layout.partitions {
            self.stats.add("messages_refused_total", 1);
            return Ok(());
        }
        if let Body::Fenced { store } = body {
            // Never reply to this message: two nodes that have fenced each other would reply forever.
            if store == self.options.store {
                self.fence_out(now, from, out);
            }
            return Ok(());
        }
        if self.fences.refuses(&self.view, from) {
            self.stats.add("fenced_messages_total", 1);
            let store = self.view.store_of(from);
            if store != StoreId::default() {
                background(out, from, partition, Body::Fenced { store });
            }
            let name = self.view.name_of(self.options.me);
            let refusal = Refusal::Busy { cause: "the asker is fenced".to_string() };
            let refused = PeerMessage { partition, body }.refused(name, refusal);
            out.sends.extend(refused.map(|message| (from, Traffic::Foreground, message)));
            return Ok(());
        }
        match body {
            Body::Replicate { ticket, delta, role, sync } => {
                let result = self.replicate(now, partition, &delta, role, turn)?;
                out.sync |= sync && result.is_ok() && self.options.planted != Planted::FsyncClaimed;
                let result = result.map(|kept| Kept { fsynced: sync, ..kept });
                reply(out, from, partition, Body::ReplicateAck { ticket, result });
            }
            Body::ReplicateAck { ticket, result } => {
                if let Some(delivery) = self.deliveries.remove(ticket) {
                    if result.is_ok() {
                        self.hints.drop_one(turn, &delivery.at)?;
                        self.stats.add("hints_delivered_total", 1);
                        self.deliver_on(now, delivery, turn, out)?;
                    }
                    return Ok(());
                }
                if let Some(at) = self.collapsing.remove(&ticket) {
                    let is_taken = result.is_ok();
                    self.take_collapsed(from, at, is_taken, turn)?;
                    if is_taken && self.collapses.is_empty() {
                        self.collapse_next(now, turn, out)?;
                    }
                    return Ok(());
                }
                let (coordinator, mut desk) = self.desk(now, turn, out);
                coordinator.handle_ack(&mut desk, from, ticket, result)?;
            }
            Body::Read { ticket, key, scope, digest: theirs, op_id } => {
                let op_known = match op_id {
                    Some(op_id) => self.replica.op_rows(turn, partition, op_id)?,
                    None => None,
                };
                let owner = self.view.is_owner(partition, self.options.me);
                let rows = if owner {
                    if theirs.is_some() && theirs == self.replica.held_digest(turn, &key, &scope) {
                        self.replica.objects.hits += 1;
                        Rows::Same
                    } else {
                        let object = Object::new(self.replica.read(turn, &key, &scope)?);
                        if theirs.is_some_and(|theirs| theirs == digest(&object.rows)) {
                            Rows::Same
                        } else {
                            let context = self.replica.state(turn, partition)?.knowledge();
                            Rows::Held { rows: object.rows.into_iter().collect(), context }
                        }
                    }
                } else {
                    Rows::Hinted { deltas: self.hints.of_key(turn, partition, &key)? }
                };
                let novice = owner && self.replica.is_novice(turn, partition)?;
                let mixed =
                    owner && op_id.is_some() && scope == Scope::Text && self.replica.mask(turn, &key)?.is_mixed();
                let result = Ok(Reading { rows, op_known, novice, mixed });
                reply(out, from, partition, Body::ReadReply { ticket, result });
            }
            Body::ReadReply { ticket, result } => {
                let (coordinator, mut desk) = self.desk(now, turn, out);
                coordinator.handle_read_reply(&mut desk, from, ticket, result)?;
            }
            Body::AskTallied { ticket, op_ids } => {
                let mut dots = Vec::new();
                for op_id in op_ids {
                    let known = self.replica.known_op(turn, partition, op_id)?;
                    dots.extend(known.filter(|known| known.tally).map(|known| (op_id, known.dot)));
                }
                reply(out, from, partition, Body::Tallied { ticket, dots: Some(dots) });
            }
            Body::Tallied { ticket, dots } => {
                let (coordinator, mut desk) = self.desk(now, turn, out);
                coordinator.handle_tallied(&mut desk, from, ticket, dots)?;
            }
            Body::Forward { ticket, request } => {
                let (coordinator, mut desk) = self.desk(now, turn, out);
                coordinator.handle_request(&mut desk, Origin::Peer { node: from, ticket }, request)?;
            }
            Body::ForwardReply { ticket, response } => {
                let (coordinator, mut desk) = self.desk(now, turn, out);
                coordinator.handle_forward_reply(&mut desk, from, ticket, *response)?;
            }
            Body::Repair { ticket, key, rows, entries, note, sync } => {
                let noted = note.iter().flat_map(|note| &note.mutations).map(|mutation| mutation.dot);
                let entered = entries.iter().flat_map(|entry| entry.dots());
                let dots: Vec<Dot> = rows.iter().flat_map(|row| row.row.dots()).chain(noted).chain(entered).collect();
                let op_id = entries.iter().find_map(|entry| entry.op_id).filter(|_| ticket.is_some());
                let result = if self.in_sync(turn, partition, dots.into_iter())? {
                    self.stats.add("syncing_refused_total", 1);
                    Err(Refusal::Syncing)
                } else if !self.view.is_owner(partition, self.options.me) {
                    Err(Refusal::NotOwner { layout: self.view.layout.version })
                } else if ticket.is_some() && self.replica.came_too_late(turn, now, &entries)? {
                    Err(Refusal::Ended(Box::default()))
                } else {
                    self.replica.take_repair(turn, now, &key, rows)?;
                    self.replica.take_log_rows(turn, now, partition, entries)?;
                    if let Some(note) = &note {
                        self.replica.take(turn, now, note, false)?;
                    }
                    self.stats.add("repairs_taken_total", 1);
                    out.sync |= sync;
                    let counted = self.replica.counts_left(turn, &key, op_id)?;
                    Ok(Kept { fsynced: sync, newer: None, strays: None, counted })
                };
                if let Some(ticket) = ticket {
                    reply(out, from, partition, Body::ReplicateAck { ticket, result });
                }
            }
            Body::ReportDigest { digest, answer } => {
                if self.view.is_owner(partition, self.options.me) {
                    let state = self.replica.state(turn, partition)?;
                    if state.seen.digest() == digest {
                        self.exchange.take_report(from, partition, state.seen.clone(), &state.seen);
                        if answer {
                            self.exchange.must_report(from, partition, state.version);
                            background(out, from, partition, Body::ReportDigest { digest, answer: false });
                        }
                    } else {
                        // The peer may have lost its disk since it reported a context that covers the local one.
                        let theirs = self.exchange.seen_by(from, partition);
                        let believed = theirs.is_some_and(|theirs| theirs.covers(&state.seen));
                        // The peer has never reported, so it may have discarded this node's earlier reports.
                        let stranger = theirs.is_none();
                        if believed {
                            self.exchange.withdraw_report(from, partition);
                        }
                        let untold = self.exchange.must_report(from, partition, state.version);
                        // If both owners sent differing digests, the one with the lower ID sends its full context
                        // first.
                        if believed || stranger || untold || answer || self.options.me < from {
                            let seen = state.seen.clone();
                            background(out, from, partition, Body::Report { seen, answer: true });
                        }
                    }
                }
            }
            Body::Report { seen, answer } => {
                if self.view.is_owner(partition, self.options.me) {
                    let state = self.replica.state(turn, partition)?;
                    self.exchange.take_report(from, partition, seen, &state.seen);
                    if answer {
                        self.exchange.must_report(from, partition, state.version);
                        let seen = state.seen.clone();
                        background(out, from, partition, Body::Report { seen, answer: false });
                    }
                    self.pull_next(now, turn, out)?;
                }
            }
            Body::Pull { have } => {
                let page = self.replica.log_page(
                    turn,
                    partition,
                    &have,
                    self.options.page_bytes,
                    self.options.message_bytes_max,
                )?;
                self.stats.add("exchange_rows_sent_total", page.entries.len() as u64);
                let entries = PackedLog::pack(page.entries);
                let body = Body::PullReply { entries, more: page.more, trimmed: page.trimmed };
                background(out, from, partition, body);
            }
            Body::PullReply { entries, more, trimmed } => {
                if self.exchange.answers_pull(partition, from, now.mono_us) {
                    self.take_log_page(now, partition, entries, more, trimmed, turn, out)?;
                }
            }
            Body::SyncPull { after } => {
                let page = self.replica.row_page(turn, partition, after.as_ref(), self.options.page_bytes)?;
                let RowPage { seen, dead, rows, next } = page;
                let body = Body::SyncPage { seen, dead, after, rows, next };
                background(out, from, partition, body);
            }
            Body::SyncPage { seen, dead, after, rows, next } => {
                self.take_sync_page(now, from, partition, seen, dead, after, rows, next, turn, out)?;
            }
            Body::Ask { number, question } => {
                let answer = self.answer(now, partition, question, turn, out)?;
                background(out, from, partition, Body::Answered { number, answer });
            }
            Body::Answered { number, answer } => {
                self.floors.take(now.mono_us, from, partition, number, answer);
                self.ask(now, Some(partition), turn, out)?;
            }
            Body::Compare { number, seen, from: first, to, standing, wall_ms } => {
                let is_behind = self.replica.as_of(turn, now, partition)?.is_behind();
                let mine = &self.replica.state(turn, partition)?.seen;
                let digest = if *mine == seen && !is_behind && self.view.is_owner(partition, self.options.me) {
                    Replica::sum_between(turn, partition, first, to.as_ref(), standing, wall_ms)?
                } else {
                    None
                };
                background(out, from, partition, Body::Compared { number, digest });
            }
            Body::Compared { number, digest } => {
                let finding = self.scrub.take(from, number, digest, now.mono_us);
                self.found(finding, turn)?;
            }
            Body::Fences { fences } => {
                // A node that restarted with an empty disk has forgotten its fences and must refuse the same stores as
                // its peers.
                for fence in fences.into_iter().filter(|fence| fence.node != self.options.me) {
                    self.fences.adopt(turn, fence);
                }
            }
            // Handled before this match.
            Body::Fenced { .. } => {}
            Body::Scan { ticket, scan } => {
                let page = self.told_page(now, &scan, turn)?;
                reply(out, from, partition, Body::ScanReply { ticket, page });
            }
            Body::ScanReply { ticket, page } => {
                self.take_page(now, from, ticket, page, turn, out)?;
            }
        }
        Ok(())
    }

    /// Handles a coordinator's write: applies it as an owner, or stores it as a hint for an unreachable owner.
    fn replicate(
        &mut self,
        now: Now,
        partition: Partition,
        delta: &crate::data::mutation::Delta,
        role: Role,
        turn: &mut Turn,
    ) -> Result<Result<Kept, Refusal>, StoreError> {
        let bound_ms = self.options.clock_ahead_max_ms;
        let believed = self.replica.believes(turn, now, partition, delta.made, bound_ms)?;
        let doubted = role != Role::OwnerOfHint || self.options.planted == Planted::HintsDoubted;
        if !believed && doubted {
            self.stats.add("clock_ahead_refused_total", 1);
            return Ok(Err(Refusal::ClockAhead { bound_ms }));
        }
        if let Role::StandInFor(owner) = role {
            let limit = self.options.hint_bytes_max;
            let kept = self.options.planted == Planted::HintsNotKept
                || self.hints.keep(turn, partition, std::iter::once(owner), delta, limit)?;
            self.stats.add(if kept { "hints_kept_total" } else { "hints_refused_total" }, 1);
            return Ok(if kept {
                Ok(Kept { fsynced: false, newer: None, strays: None, counted: None })
            } else {
                Err(Refusal::HintsFull)
            });
        }
        if !self.view.is_owner(partition, self.options.me) {
            return Ok(Err(Refusal::NotOwner { layout: self.view.layout.version }));
        }
        if self.in_sync(turn, partition, delta.mutations.iter().map(|mutation| mutation.dot))? {
            self.stats.add("syncing_refused_total", 1);
            return Ok(Err(Refusal::Syncing));
        }
        let strays = if role == Role::Owner { self.replica.strays(turn, now, delta)? } else { None };
        // Refuse before applying, so that a retry does not find the operation recorded as done.
        if let Some(strays) = strays.as_ref().filter(|strays| strays.ended) {
            return Ok(Err(Refusal::Ended(strays.clone())));
        }
        if let Some(strays) = &strays {
            self.coordinator.leaning.tell(partition, delta, strays);
        }
        let anew = self.replica.comes_anew(turn, delta)?;
        let taken = self.replica.take(turn, now, delta, false)?;
        let counted = if role == Role::Owner { self.replica.met(turn, now, delta, anew)? } else { None };
        Ok(Ok(Kept { fsynced: false, newer: taken.newer, strays, counted }))
    }

    /// Installs a new cluster view and reacts to each peer that went down, returned or replaced its disk.
    fn handle_view(&mut self, now: Now, view: Arc<View>, turn: &mut Turn, out: &mut Outbox) -> Result<(), StoreError> {
        let before = std::mem::replace(&mut self.view, view);
        self.fences.observe(&self.view, self.options.me, now.mono_us);
        let peers: Vec<NodeId> = self.view.peers_of(self.options.me).map(|member| member.id).collect();
        for peer in peers {
            // A changed store ID means that the peer was wiped. Treat the peer as newly returned: if its old store was
            // fenced, messages that arrived before this view were refused.
            let emptied =
                before.store_of(peer) != self.view.store_of(peer) && before.store_of(peer) != StoreId::default();
            if emptied {
                self.exchange.forget_peer(peer);
                // The trim frontiers were computed from the peer's old reports.
                self.cuts.clear();
                self.trims.clear();
            }
            match (before.is_up(peer) && !emptied, self.view.is_up(peer)) {
                (false, true) => {
                    self.greet(now, peer, turn, out)?;
                }
                (true, false) => {
                    self.exchange.peer_left(peer);
                    let (coordinator, mut desk) = self.desk(now, turn, out);
                    coordinator.handle_link_down(&mut desk, peer)?;
                }
                _ => {}
            }
        }
        // This must run after the loop, which invalidates the reports that returning peers sent before their outage.
        self.learn_absences(turn);
        Ok(())
    }

    /// Persists the facts that decide whether a member may be fenced: which members (this node included) were wiped,
    /// and which peers this replica has caught up with since.
    fn learn_absences(&mut self, turn: &mut Turn) {
        let (view, me) = (self.view.clone(), self.options.me);
        let (replica, exchange) = (&self.replica, &self.exchange);
        let knows = |peer| {
            let mut shared =
                replica.partitions_loaded().filter(|(at, _)| view.is_owner(*at, me) && view.is_owner(*at, peer));
            shared.all(|(at, state)| exchange.told_by(peer, at).is_some_and(|theirs| state.seen.covers(theirs)))
        };
        // Comparing every partition is expensive, so do it only while a record is waiting to be cleared.
        let waits = self.fences.waits();
        let level: Vec<NodeId> =
            view.peers_of(me).map(|peer| peer.id).filter(|peer| waits && view.is_up(*peer) && knows(*peer)).collect();
        let novice = replica.partitions_loaded().filter(|(at, state)| state.novice && view.is_owner(*at, me));
        let owners: BTreeSet<NodeId> =
            novice.flat_map(|(at, _)| view.owners(at)).filter(|owner| *owner != me).collect();
        let unknown: Vec<NodeId> = owners.into_iter().filter(|owner| !knows(*owner)).collect();
        self.fences.gone_since(turn, unknown.into_iter(), me);
        if self.fences.learn(turn, &view, me, |peer| level.contains(&peer)) {
            view.up_members().for_each(|member| self.exchange.hear_anew(member.id));
        }
    }

    /// Handles a peer that came up or whose link was restored: sends it the fence list and its hints, and starts a full
    /// anti-entropy round whose reports are acted on immediately.
    fn greet(&mut self, now: Now, peer: NodeId, turn: &mut Turn, out: &mut Outbox) -> Result<(), StoreError> {
        if !self.view.is_up(peer) {
            return Ok(());
        }
        self.coordinator.heard(peer, now.mono_us);
        self.exchange.peer_returned(peer);
        let view = self.view.clone();
        self.replica.may_lack(|partition| view.is_owner(partition, peer));
        self.tell_fences(peer, out);
        self.deliver_all(now, peer, turn, out)?;
        // Run a whole round now instead of waiting for the timer.
        self.round_at_us = now.mono_us;
        self.parts_due = ROUND_PARTS;
        Ok(())
    }
}

fn held_status(held: Held, view: &View) -> HeldStatus {
    HeldStatus {
        partition: held.partition,
        for_ms: held.for_us / 1_000,
        by: held.by.into_iter().map(|node| view.name_of(node).to_string()).collect(),
        told: held.told,
    }
}

/// Queues a latency-sensitive message that a client request is waiting for.
fn reply(out: &mut Outbox, to: NodeId, partition: Partition, body: Body) {
    out.sends.push((to, Traffic::Foreground, PeerMessage { partition, body }));
}

/// Queues a low-priority message, such as anti-entropy or hinted handoff traffic.
fn background(out: &mut Outbox, to: NodeId, partition: Partition, body: Body) {
    out.sends.push((to, Traffic::Background, PeerMessage { partition, body }));
}

/// Runs one complete batch: handles the inputs and due timers, commits, and returns the messages and replies to send.
/// Intended for tests and simple hosts.
pub fn run_turn(
    shard: &mut Shard,
    now: Now,
    store: &dyn Storage,
    inputs: impl IntoIterator<Item = Input>,
) -> Result<Outbox, StoreError> {
    let mut turn = Turn::new(store);
    let mut out = Outbox::default();
    shard.begin(now);
    for input in inputs {
        shard.handle(now, input, &mut turn, &mut out)?;
    }
    shard.handle_timeout(now, &mut turn, &mut out)?;
    shard.finish(&mut turn, &mut out);
    let batch = turn.into_batch();
    if !batch.is_empty() || out.sync {
        store.commit(&batch, out.sync)?;
    }
    Ok(out)
}
