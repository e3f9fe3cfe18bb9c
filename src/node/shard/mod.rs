//! A shard: the state machine for one subset of a node's partitions. Each lane (a task in `host`) runs one shard.
//!
//! The shard routes every input to the component that handles it. Each background mechanism owns its state, and borrows
//! the rest as a `ShardContext`. This file holds the state, start-up, the batch cycle and the timers.
//!
//! | Submodule | Job |
//! |---|---|
//! | `dispatch`, `write_batches`, `together` | handle messages from peers |
//! | `levels`, `serial` | pass on the requests and messages of the levels that do not just count replicas |
//! | `undecided` | delays the messages and scans that must not miss an undecided serial write |
//! | `flushes` | runs the requests of flushes, and those that they have held back |
//! | `expiries` | announces the keys that expire |
//! | `forwarding` | passes on leases, relayed messages and closed ports |
//! | `replay` | keeps a partition out of quorums while it replays its writes after a snapshot |
//! | `view` | reacts to peers going down, returning or losing their disk |
//! | `health` | probes peers, and wakes the requests that await an unresponsive one |
//! | `status` | reports statistics, alarms and per-key diagnostics |
//! | `steps` | divides background work into steps for the scheduler |
//! | `rehearsal` | runs the reads of an input ahead of it, so that the host can load its rows |
//! | `scans`, `key_listing` | list the keys of a partition |
//! | `feed`, `changes`, `feed_survey` | ask and answer the questions and surveys of the change feed |

mod changes;
mod dispatch;
mod expiries;
mod feed;
mod feed_survey;
mod flushes;
mod forwarding;
mod health;
mod key_listing;
mod levels;
mod read_hints;
mod rehearsal;
mod replay;
mod scans;
mod serial;
mod status;
mod steps;
mod together;
mod undecided;
mod view;
mod write_batches;

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::data::clock::Now;
use crate::data::id::{Incarnation, NodeId, Partition, mix64};
use crate::data::op::{Request, RequestError};
use crate::ring::lanes::LaneMap;
use crate::ring::view::View;
use crate::storage::{StoreError, Tables};
use crate::wire::message::{Body, PeerMessage, Refusal, Ticket};
use crate::wire::shard_message::Message;

use super::backup::HintLease;
use super::conditions::{NodeCondition, ShardConditions};
use super::context::{ShardContext, Tickets};
use super::coordinator::{Coordinator, Lifecycle, RequestContext, ShardState};
use super::event::{Event, News, Received};
use super::fence::Fences;
use super::flush::Flushes;
use super::gc::Gc;
use super::handover::Handover;
use super::hints::Hints;
use super::hints::handoff::Handoff;
use super::injected_bugs::InjectedBug;
use super::last_stop::LastStop;
use super::log_records::{self, Packing};
use super::repair::{Job, Repair};
use super::replica::cache::object_cache::Objects;
use super::replica::{Overlay, Replica};
use super::scrub::scrubber::Scrubber;
use super::serial::Serial;
use super::shortcuts::Shortcut;
use crate::node::effects::Effects;
use crate::node::io::{ShardOptions, Stats, Traffic};
use scans::PendingScan;
pub use status::ShardStatus;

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
    expiries: expiries::Expiries,
    hints: Hints,
    background: Background,
    fences: Fences,
    /// True once a peer has reported that this node is fenced (excluded for being down too long). The shard then
    /// refuses all requests.
    fenced_out: bool,
    alarms: Vec<String>,
    conditions: ShardConditions,
    /// Conditions that started (`true`) or ended (`false`) and that the host has not logged yet.
    condition_changes: Vec<(NodeCondition, bool)>,
    scans: BTreeMap<Ticket, PendingScan>,
    feeds: BTreeMap<Ticket, feed::PendingRound>,
    surveys: feed_survey::Surveys,
    key_lister: key_listing::KeyLister,
    tickets: Tickets,
    /// The time at which the shard next looks for the peers that its requests await.
    review_us: u64,
    stats: Stats,
}

/// The mechanisms that work in the background.
struct Background {
    repair: Repair,
    handoff: Handoff,
    gc: Gc,
    scrubber: Scrubber,
    handover: Handover,
    flushes: Flushes,
}

impl Shard {
    /// Creates a shard over a store that may hold earlier data, and loads the state of every partition that it owns.
    /// The caller must commit `overlay`, which holds the writes of its recovery, before it starts the next shard.
    pub fn start(
        options: ShardOptions,
        view: Arc<View>,
        incarnation: Incarnation,
        now: Now,
        overlay: &mut Overlay,
    ) -> Result<Self, StoreError> {
        let lanes = LaneMap::by_number(options.lanes);
        Self::start_in(&lanes, options, view, incarnation, now, overlay)
    }

    /// Like [`Shard::start`], on a node that divides its partitions by `lanes`.
    pub(crate) fn start_in(
        lanes: &LaneMap,
        options: ShardOptions,
        view: Arc<View>,
        incarnation: Incarnation,
        now: Now,
        overlay: &mut Overlay,
    ) -> Result<Self, StoreError> {
        log_records::unpack(overlay)?;
        let share = lanes.share(options.lane);
        let partitions = view.layout.partitions;
        let mut replica = Replica::new(incarnation, partitions, Objects::new(options.objects_bytes, options.seed));
        replica.now_us = now.mono_us;
        replica.planted = options.planted;
        replica.recent.divide(options.lanes);
        replica.op_id_window_ms = options.op_id_window_ms;
        replica.share = share.clone();
        let mine = |partition: &Partition| share.contains(*partition);
        replica.undo_installations(overlay, now, mine)?;
        for partition in (0..partitions).map(Partition).filter(|at| mine(at) && view.is_holder(*at, options.me)) {
            replica.state(overlay, partition)?.tail_lost = options.tail_lost;
        }
        let hints = Hints::load(overlay, (0..partitions).map(Partition).filter(mine))?;
        // Ticket layout: the lane from bit 48 up, bit 47 to separate the shard's tickets from the coordinator's, and a
        // starting value that differs per process, so that a reply to an earlier process matches no current request.
        let begin = if options.planted == InjectedBug::TicketsUsedAgain { 0 } else { u64::MAX };
        let begin = begin & mix64(incarnation.0 ^ now.wall_ms.rotate_left(20) ^ now.mono_us) & ((1 << 40) - 1);
        let tickets = Ticket::from(options.lane) << 48 | begin;
        let mut fences = Fences::load(overlay, options.horizon_us, options.lane, options.lanes)?;
        fences.share_records(overlay);
        fences.observe(&view, options.me, now.mono_us);
        let mut shard = Self {
            coordinator: Coordinator::new(tickets),
            serial: Serial::load(&options, share, &view, tickets, overlay)?,
            has_room: true,
            held: Default::default(),
            expiries: Default::default(),
            replica,
            hints,
            background: Background {
                repair: Repair::new(&options, &view, now),
                handoff: Handoff::default(),
                gc: Gc::new(&options),
                scrubber: Scrubber::default(),
                handover: Handover::default(),
                flushes: Flushes::new(tickets ^ options.me.0),
            },
            fences,
            fenced_out: false,
            alarms: Vec::new(),
            conditions: ShardConditions::default(),
            condition_changes: Vec::new(),
            scans: BTreeMap::new(),
            feeds: BTreeMap::new(),
            surveys: Default::default(),
            key_lister: key_listing::KeyLister::new(options.objects_bytes / 8),
            tickets: Tickets::starting_at(tickets),
            review_us: now.mono_us,
            stats: Stats::default(),
            view,
            options,
        };
        shard.coordinator.lifecycle.forwarder.note_start(now.mono_us);
        shard.resume_expiries(now);
        let out = &mut Effects::default();
        let (background, cx) = &mut shard.split_background(now, overlay, out);
        background.handover.plan(cx)?;
        background.scrubber.load(cx)?;
        background.flushes.load(cx)?;
        shard.adopt_fences(now, overlay, out)?;
        Ok(shard)
    }

    /// Starts a batch and detects whether the process was stalled. Call it once before the batch's first input.
    pub fn begin(&mut self, now: Now) {
        self.replica.unshared.now_us = now.mono_us;
        // A host without admission control never asks for these.
        self.take_waiting_requests();
        self.begin_health(now);
        self.coordinator.check_punctual(now.mono_us, self.background.repair.round_at_us);
        if self.coordinator.stood_still(now.mono_us, self.options.settle_us) {
            self.stats.add("stood_still_total", 1);
        }
    }

    /// Makes the next timestamps no earlier than the Unix microsecond `wall_us`, by which the next input had arrived. Within one
    /// millisecond, a client can get the reply to a `SET` from one node and send its `DEL` to another.
    pub(crate) fn advance_clock(&mut self, wall_us: u64) {
        self.replica.clock.advance_to(wall_us);
    }

    /// Returns the requests that this shard coordinates, and whether each is a repeated removal.
    pub(crate) fn waiting_requests(&mut self) -> impl Iterator<Item = (&Request, bool)> {
        self.coordinator.requests().operations()
    }

    /// Drains the client requests that became blocked in the current batch by a transaction, a script or a flush.
    pub(crate) fn take_waiting_requests(&mut self) -> Vec<super::io::RequestTicket> {
        let mut tickets = self.coordinator.requests().take_awaiting_units();
        tickets.append(&mut self.background.flushes.began_waiting);
        tickets
    }

    /// Processes one event. An error means that the store failed: the caller must discard the batch and stop using the
    /// store.
    #[inline]
    pub(super) fn handle_event(
        &mut self,
        now: Now,
        event: Event,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        if self.fenced_out {
            if let Event::News(News::View(view)) = &event {
                (self.view, out.epoch) = (view.clone(), view.epoch());
            }
            refuse(event, self.view.name_of(self.options.me), Refusal::StoreFailed { cause: FENCED_OUT.into() }, out);
            return Ok(());
        }
        if let Event::Peer(Received { from, message, .. }) = &event
            && self.coordinator.peers.receive(*from, message, now.mono_us)
        {
            self.coordinator.lifecycle.confirmer.note_interruption(now.mono_us);
            self.serial.repeat_questions();
        }
        match event {
            Event::Request(call) if self.background.flushes.is_idle() => self.handle_request(now, call, overlay, out),
            Event::Request(call) => self.with_flushes(now, overlay, out, |flushes, cx| flushes.admit(cx, call)),
            Event::Flush { ticket, order } => {
                self.with_flushes(now, overlay, out, |flushes, cx| flushes.accept(cx, ticket, &order))
            }
            Event::Left(tickets) => {
                self.coordinator.handle_left(&tickets);
                self.serial.handle_left(&tickets);
                self.background.flushes.handle_left(&tickets, out);
                Ok(())
            }
            Event::Scan { ticket, scan } => match self.pass_scan(now, ticket, scan) {
                Some(scan) => self.handle_scan(now, ticket, scan, overlay, out),
                None => Ok(()),
            },
            Event::ScanRound(scans) => self.handle_scan_round(now, scans, overlay, out),
            Event::Feed { ticket, round } => self.start_feed_round(now, ticket, round, overlay, out),
            Event::OwnPage(page) => self.handle_own_page(now, page, overlay, out),
            Event::Peer(ref received) if self.is_barred_by_replay(&received.message) => {
                refuse(event, self.view.name_of(self.options.me), Refusal::Syncing, out);
                Ok(())
            }
            Event::Peer(Received { from, epoch, message, .. }) => match message {
                Message::Data { message, increments } => {
                    if let Some(increments) = increments {
                        self.handle_increments(now, from, message.partition, &increments, overlay)?;
                    }
                    self.handle_message(now, from, message, overlay, out)
                }
                Message::Level(message) => self.handle_level_message(now, (from, epoch), *message, overlay, out),
                Message::Handover(message) => self.dispatch_handover(now, from, *message, overlay, out),
            },
            Event::Job(outcome) => {
                let (Background { repair, .. }, cx) = &mut self.split_background(now, overlay, out);
                repair.handle_outcome(cx, *outcome)
            }
            Event::News(News::View(view)) => {
                self.background.flushes.hurry();
                self.background.flushes.forget_departed(&view);
                self.handle_view(now, view, overlay, out)?;
                self.adopt_early_flushes(now, overlay, out)
            }
            Event::News(News::Scrub) => {
                let (Background { scrubber, .. }, cx) = &mut self.split_background(now, overlay, out);
                scrubber.begin_for_operator(cx);
                Ok(())
            }
            Event::News(News::Limits(limits)) => {
                limits.apply_to(&mut self.options);
                Ok(())
            }
            Event::News(News::RoundTrip(node, round_trip_us)) => {
                self.handle_round_trip(node, round_trip_us);
                let (coordinator, mut cx) = self.split_coordinator(now, overlay, out);
                coordinator.repeat_reports(&mut cx, node);
                Ok(())
            }
            Event::News(News::Transferring(node)) => {
                self.background.repair.await_transfers(now, node);
                self.background.handoff.await_transfers(now, node);
                Ok(())
            }
            Event::News(News::PortClosed(node)) => self.handle_closed_port(now, node, overlay, out),
            Event::News(News::LinkUp(node)) => {
                self.coordinator.lifecycle.forwarder.forget_clock(node);
                self.background.flushes.hurry();
                self.handle_peer_up(now, node, overlay, out);
                Ok(())
            }
            Event::News(News::LinkDown(node)) => {
                self.replica.unshared.reset_link(node);
                let (coordinator, mut cx) = self.split_coordinator(now, overlay, out);
                coordinator.lose_link(&mut cx, node)?;
                self.serial.handle_link_down(node);
                let (Background { repair, handoff, .. }, cx) = &mut self.split_background(now, overlay, out);
                repair.handle_link_down(cx, node);
                handoff.handle_link_down(node);
                self.disconnect_scans(now, node, overlay, out)
            }
        }
    }

    /// Runs all timer-driven work that is due, for a host without a scheduler.
    pub(super) fn run_timers(&mut self, now: Now, overlay: &mut Overlay, out: &mut Effects) -> Result<(), StoreError> {
        self.handle_deadlines(now, overlay, out)?;
        self.run_due_steps(now, overlay, out)
    }

    /// Returns the monotonic time, in microseconds, at which [`Shard::handle_timeout`] should next be called.
    pub fn poll_timeout(&self) -> u64 {
        self.steps_due_us().into_iter().fold(self.deadlines_due_us(), u64::min)
    }

    /// Runs the timers of requests, scans and replays.
    pub(super) fn handle_deadlines(
        &mut self,
        now: Now,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        if self.fenced_out {
            return Ok(());
        }
        self.check_health(now, overlay, out)?;
        self.background.flushes.collect(out);
        if self.background.flushes.due_us <= now.mono_us {
            self.step_flushes(now, overlay, out)?;
        }
        let (coordinator, mut cx) = self.split_coordinator(now, overlay, out);
        coordinator.handle_deadlines(&mut cx)?;
        for (partition, from) in self.coordinator.lifecycle.confirmer.take_pulls() {
            let (Background { repair, .. }, cx) = &mut self.split_background(now, overlay, out);
            repair.pull_now(cx, partition, from)?;
        }
        if self.serial.due_us() <= now.mono_us {
            self.with_serial(now, overlay, out, Serial::handle_timeout)?;
        }
        self.release_decided(now, overlay, out)?;
        self.continue_replay(now, overlay, out)?;
        if self.expiries.due_us.is_some_and(|due_us| due_us <= now.mono_us) {
            self.step_expiries(now, overlay, out)?;
        }
        if self.coordinator.freshness.due_us() <= now.mono_us {
            self.send_probes(now, out);
        }
        self.handle_feed_timeouts(now, overlay, out)?;
        self.handle_scan_timeouts(now, overlay, out)
    }

    /// Returns the monotonic time at which [`Shard::handle_deadlines`] should next be called.
    pub(crate) fn deadlines_due_us(&self) -> u64 {
        let requests = self.scans.values().map(PendingScan::due_us).chain(self.coordinator.poll_timeout());
        let requests = requests.chain(self.feeds.values().map(|round| round.due_us));
        let requests = requests.chain(self.surveys.pending.values().map(|survey| survey.deadline_us));
        let due_us = requests.chain(self.expiries.due_us).fold(self.background.flushes.due_us, u64::min);
        let levels_due_us = self.serial.due_us().min(self.coordinator.freshness.due_us()).min(self.held.due_us());
        if self.fenced_out {
            u64::MAX
        } else {
            due_us.min(levels_due_us).min(self.replay_due_us()).min(self.health_due_us())
        }
    }

    /// Returns the settings for the log record of the current batch.
    pub(crate) fn packing(&mut self) -> Packing {
        let ShardOptions { lane, lanes, objects_bytes, planted, .. } = self.options;
        let bytes_max = log_records::memory_bytes(objects_bytes.saturating_mul(lanes.into())) / u64::from(lanes);
        let packs = self.replica.shortcuts.allows(Shortcut::LogRecord);
        // A healthy cluster trims an entry after one to two times `log_keep_us`.
        let (now_us, age_max_us) = (self.replica.now_us, self.options.log_keep_us.saturating_mul(3));
        Packing { lane, now_us, age_max_us, bytes_max: if packs { bytes_max as usize } else { 0 }, bug: planted }
    }

    pub(crate) fn options(&self) -> &ShardOptions {
        &self.options
    }

    pub(crate) fn view(&self) -> &Arc<View> {
        &self.view
    }

    pub(crate) fn is_pulling(&self, partition: Partition) -> bool {
        self.background.repair.anti_entropy.is_pulling(partition)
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
    pub(super) fn end_batch(&mut self, overlay: &mut Overlay, out: &mut Effects) {
        self.expiries.collect(out);
        self.apply_scan_lookups(out);
        self.background.flushes.collect(out);
        self.replica.unshared.attach(&mut out.sends);
        self.key_lister.finish(overlay);
        self.background.scrubber.save(&self.options, &self.replica.share, &self.view, overlay);
        self.replica.finish(overlay);
        self.coordinator.end_batch(&mut self.replica, &self.view, &self.options, out);

        self.coordinator.peers.note_sends(&out.sends);
    }

    /// Fails every in-flight request and scan, because the store failed or the node is stopping. The argument of
    /// `error` is true if the request may already have modified data.
    pub(super) fn fail_requests(&mut self, now: Now, out: &mut Effects, error: impl Fn(bool) -> RequestError) {
        self.coordinator.fail_requests(&self.view, out, now, &error);
        self.serial.fail_all(out, &error);
        self.held.fail_all(out, &error(false));
        self.fail_scans(out, &error);
        out.pages.extend(std::mem::take(&mut self.feeds).into_values().map(|round| (round.client, Err(error(false)))));
        self.surveys.expire(u64::MAX, out);
        self.background.flushes.fail_all(out, &error(false));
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

    /// Switches to a new incarnation (writer ID), under which all later dots are allocated.
    pub fn reincarnate(&mut self, incarnation: Incarnation) {
        self.stats.add("incarnations_minted_total", 1);
        self.replica.reincarnate(incarnation);
    }

    /// Sets the lease that a backup takes. While it is held, the shard keeps its hints and defers repairs of serial writes.
    pub(crate) fn obey_hint_lease(&mut self, lease: HintLease) {
        if self.options.planted != InjectedBug::RepairsAmidBackup {
            self.background.repair.anti_entropy.backup_lease = lease.clone();
        }
        if self.options.planted != InjectedBug::HintLeaseIgnored {
            self.background.handoff.hint_lease = lease;
        }
    }

    /// Sets the size beyond which the log keeps no entries for unreachable owners.
    pub(crate) fn limit_log(&mut self, bytes_max: u64) {
        self.background.repair.log_bytes_max = bytes_max;
    }

    /// Tells a new shard how the node's previous run ended. Without this call, `tail_lost` stands for an unclean stop.
    pub(crate) fn note_last_stop(&mut self, last_stop: LastStop) {
        self.background.repair.last_stop = last_stop;
    }

    /// Keeps each log entry for at least `retain_us` after all owners have it, as far as the log's limit allows.
    pub(crate) fn retain_log(&mut self, retain_us: u64) {
        self.replica.retention.keep_for(retain_us.saturating_sub(self.options.log_keep_us));
    }

    /// Keeps this shard's share of the newest `bytes` of the node's log, even if all owners have them.
    pub(crate) fn retain_log_bytes(&mut self, bytes: u64) {
        self.replica.retention.keep_newest(bytes / u64::from(self.options.lanes), self.options.log_keep_us);
    }

    /// Returns the jobs that the current batch has created. The host runs them in order, and returns each outcome as
    /// an event.
    pub(crate) fn take_jobs(&mut self) -> Vec<Job> {
        self.background.repair.take_jobs()
    }

    /// Returns the tables to ingest, if the current batch has begun a snapshot installation. Before the shard handles
    /// anything else, the host must commit that batch (with an fsync if [`Effects::fsync`] asks for one), ingest the
    /// tables, and call [`Shard::finish_installation`] in a new batch.
    pub(crate) fn take_tables(&mut self) -> Option<Tables> {
        self.background.repair.take_tables()
    }

    /// Adopts the snapshots whose tables the host has ingested.
    pub(crate) fn finish_installation(
        &mut self,
        now: Now,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        self.key_lister.clear();
        let (Background { repair, gc, .. }, cx) = &mut self.split_background(now, overlay, out);
        repair.finish_installation(cx)?.into_iter().for_each(|partition| gc.forget_partition(cx, partition));
        Ok(())
    }

    /// Borrows the background mechanisms together with the rest of the shard state that they work on.
    fn split_background<'a, 'b>(
        &'a mut self,
        now: Now,
        overlay: &'a mut Overlay<'b>,
        out: &'a mut Effects,
    ) -> (&'a mut Background, ShardContext<'a, 'b>) {
        let Self { view, options, replica, hints, fences, serial, tickets, stats, alarms, background, .. } = self;
        (
            background,
            ShardContext {
                now,
                view,
                options,
                replica,
                hints,
                fences,
                serial,
                health: &self.coordinator.peers,
                has_room: self.has_room,
                tickets,
                overlay,
                out,
                stats,
                alarms,
            },
        )
    }

    /// Borrows the coordinator together with the rest of the shard state that it works on.
    fn split_coordinator<'a, 'b>(
        &'a mut self,
        now: Now,
        overlay: &'a mut Overlay<'b>,
        out: &'a mut Effects,
    ) -> (&'a mut Lifecycle, RequestContext<'a, 'b>) {
        self.coordinator.lend(ShardState {
            now,
            view: &self.view,
            options: &self.options,
            replica: &mut self.replica,
            hints: &mut self.hints,
            repairs: &mut self.background.repair.read_repairs,
            exchange: &self.background.repair.anti_entropy,
            overlay,
            out,
            stats: &mut self.stats,
        })
    }
}

/// Queues a latency-sensitive message that a client request is waiting for.
fn reply(out: &mut Effects, to: NodeId, partition: Partition, body: Body) {
    out.send(to, Traffic::Foreground, PeerMessage { partition, body });
}

/// Answers an event with the refusal of the node called `name`, if its sender waits for an answer.
pub(super) fn refuse(event: Event, name: &str, refusal: Refusal, out: &mut Effects) {
    match event {
        Event::Request(request) => out.refuse(request.ticket, refusal.error(name)),
        Event::Scan { ticket, .. } | Event::Flush { ticket, .. } | Event::Feed { ticket, .. } => {
            out.pages.push((ticket, Err(refusal.error(name))))
        }
        Event::ScanRound(scans) => {
            let error = refusal.error(name);
            out.pages.extend(scans.into_iter().map(|(ticket, _)| (ticket, Err(error.clone()))));
        }
        Event::Peer(Received { from, message, .. }) => {
            if let Some(reply) = message.refused(name, refusal) {
                out.send(from, Traffic::Foreground, reply);
            }
        }
        Event::Left(_) | Event::OwnPage(_) | Event::News(_) | Event::Job(_) => {}
    }
}

#[cfg(test)]
mod tests;
