//! The shard's side of a layout change: adopts each new phase, catches up on new partitions, and deletes old copies.
//!
//! Anti-entropy moves the rows. This file decides when the *holders* (a partition's old and new owners) have enough:
//!
//! - **Catch-up.** A new owner asks the other holders for their causal contexts, and waits until it has applied them
//!   all.
//! - **Release.** A node with a copy of a partition that it does not hold offers its causal context to the holders. It
//!   deletes the copy once each holder has fsynced all of it. This rule applies in every phase, and also without a
//!   change.

use std::collections::BTreeMap;

use super::{Shard, background};
use crate::data::clock::Now;
use crate::data::context::Context;
use crate::data::id::{NodeId, OpId, Partition};
use crate::data::op::RequestError;
use crate::node::effects::Effects;
use crate::node::injected_bugs::InjectedBug;
use crate::node::replica::{OPERATION_BYTES, Turn, operation_digests};
use crate::ring::record::{Phase, SNAPSHOTS_VERSION};
use crate::ring::view::View;
use crate::storage::StoreError;
use crate::wire::control::{HandoverBody, HandoverMessage, HandoverState};
use crate::wire::message::{Body, Ticket};

/// The interval at which a shard advances its part of a layout change, while it has work left.
const STEP_US: u64 = 20_000;
/// During a layout change, a request for a peer's state of a partition is sent again if it gets no answer within this
/// time.
const QUESTION_TIMEOUT_US: u64 = 1_000_000;
/// The pause before a new owner asks a peer for its state of a partition again, if it has not caught up with the peer's
/// last answer.
const ASK_AGAIN_US: u64 = 200_000;
/// The maximum number of requests for peers' partition state that a shard has in flight during a layout change. An
/// answer may contain a page of operation IDs.
const QUESTIONS_MAX: usize = 16;

/// One shard's progress in the current phase of a layout change.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Progress {
    pub epoch: u64,
    /// True if the shard has finished its work for the current phase of the layout change.
    pub is_done: bool,
    /// The number of partitions on which the shard must catch up in this phase of the layout change. `partitions_left`
    /// of them remain.
    pub partitions: u32,
    pub partitions_left: u32,
    /// The number of partitions that this node no longer owns and whose data the shard has not deleted yet.
    pub copies_left: u32,
}

/// One shard's unfinished work for the current phase of a layout change.
#[derive(Default)]
pub(super) struct Handover {
    /// The partitions on which this node is catching up for a layout change, each with the old and new owners whose
    /// writes it must fetch.
    incoming: BTreeMap<Partition, BTreeMap<NodeId, Peer>>,
    /// The partitions that this node still stores but no longer owns, each with the owners that have not yet confirmed
    /// that they have all of this copy's writes.
    outgoing: BTreeMap<Partition, BTreeMap<NodeId, Peer>>,
    /// The number of partitions on which this node had to catch up when the current phase of the layout change began.
    incoming_total: usize,
    /// The in-flight requests for a peer's state of a partition, each with its partition, its recipient and the time at
    /// which it expires.
    questions: BTreeMap<Ticket, (Partition, NodeId, u64)>,
    is_done: bool,
    /// The monotonic time at which the shard next advances its layout-change work; `None` if there is no work.
    pub step_at_us: Option<u64>,
}

/// The state of the exchange with one other old or new owner of a partition that is being moved.
#[derive(Default)]
struct Peer {
    ask_at_us: u64,
    /// The operation ID at which the next page of stored operation IDs to fetch from this peer starts. `None` if there
    /// is none to fetch.
    operations_from: Option<OpId>,
    /// The dots to fetch from this peer: the intersection of the causal contexts in all its answers in this phase of
    /// the layout change, so that dots it has lost are not awaited. `None` until the peer answers.
    target: Option<Context>,
}

impl Shard {
    /// Returns this shard's epoch: the revision of the cluster record (the agreed layout and its change phase) that it
    /// works with.
    pub(crate) fn epoch(&self) -> u64 {
        self.view.epoch()
    }

    /// Returns true if a message may be passed to this shard. `epoch` is the revision of the cluster record (the agreed
    /// layout) under which `from` sent it. If `body` is `None`, the message is treated as a request, not a reply.
    ///
    /// Requests from an outdated epoch are ignored, because a sender that has lost its cluster record would act on an
    /// old layout. Replies are accepted from any epoch, because they only describe the sender's stored data.
    pub(crate) fn admits(&self, from: NodeId, epoch: u64, body: Option<&Body>) -> bool {
        let is_reply = matches!(
            body,
            Some(Body::ReplicateAck { .. } | Body::ReadReply { .. } | Body::ForwardReply { .. } | Body::Tallied { .. })
        );
        let bug = self.options.planted;
        (self.view.is_active(from) || bug == InjectedBug::EvictedNodesHeard)
            && self.view.is_active(self.options.me)
            && (is_reply || epoch >= self.view.settled() || bug == InjectedBug::StaleEpochsHeard)
    }

    /// Returns this shard's progress in the layout change. It may be reported once the current batch is committed.
    pub(crate) fn progress(&self) -> Progress {
        Progress {
            epoch: self.view.epoch(),
            is_done: self.handover.is_done && !self.fenced_out,
            partitions: self.handover.incoming_total as u32,
            partitions_left: self.handover.incoming.len() as u32,
            copies_left: self.handover.outgoing.len() as u32,
        }
    }

    /// Adapts the shard to a new revision of the cluster record, such as the next phase of a layout change. The new
    /// view is already installed; `before` is the previous one.
    pub(super) fn change_epoch(
        &mut self,
        now: Now,
        before: &View,
        turn: &mut Turn,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        let (view, me) = (self.view.clone(), self.options.me);
        if before.epoch() < view.settled() || !view.is_active(me) {
            // The cluster did not wait for these requests, so their quorums may belong to a layout that is gone.
            let missing = vec!["the current layout".to_string()];
            let error = |mutation| RequestError::Timeout { needed: 0, got: 0, missing: missing.clone(), mutation };
            self.fail_requests(now, out, error);
            // This node may have counted itself as in sync with owners that are not the real ones.
            self.replica.restart_bootstrap();
        }
        self.coordinator.freshness.change_epoch();
        // Garbage collection and scrubs rely on a fixed set of owners.
        self.gc_rounds.begin_anew();
        self.collecting = None;
        self.scrub.cancel();
        self.trim_frontiers.clear();
        self.trims.clear();
        // Another node may have been the first owner, and have counted an earlier operation ID.
        if self.options.planted != InjectedBug::FirstOwnerTrusted {
            self.replica.began_ms = None;
        }
        let shares = |view: &View, partition, peer| view.is_holder(partition, me) && view.is_holder(partition, peer);
        self.anti_entropy.retain(|partition, peer| {
            shares(before, partition, peer) && shares(&view, partition, peer) && view.is_active(peer)
        });
        self.adopting.retain(|partition, _| view.is_holder(*partition, me));
        self.abandon_snapshots(now, |partition, peer| !shares(&view, partition, peer) || !view.is_active(peer));
        self.plan_handover(now, turn)?;
        self.with_serial(now, turn, out, |serial, cx| serial.change_epoch(cx, before))?;
        let (coordinator, mut cx) = self.split_coordinator(now, turn, out);
        coordinator.restart_reads(&mut cx, |partition| !before.owners(partition).eq(view.owners(partition)))
    }

    /// Determines the partitions on which this shard must catch up in the current phase of a layout change.
    pub(super) fn plan_handover(&mut self, now: Now, turn: &Turn) -> Result<(), StoreError> {
        self.handover = Handover::default();
        if self.view.epoch() == 0 {
            return Ok(());
        }
        let partitions = (self.options.lane..self.view.layout.partitions).step_by(self.options.lanes.into());
        for partition in partitions.map(Partition) {
            self.replica.state(turn, partition)?;
            let sources = self.catch_up_sources(partition);
            self.handover.incoming.extend(sources.map(|sources| (partition, sources)));
        }
        self.handover.incoming_total = self.handover.incoming.len();
        self.handover.step_at_us = Some(now.mono_us);
        Ok(())
    }

    /// Returns the partition's old and new owners from which this node must fetch writes in the current phase of a
    /// layout change, or `None` if it need not catch up.
    fn catch_up_sources(&self, partition: Partition) -> Option<BTreeMap<NodeId, Peer>> {
        let (view, me, bug) = (&self.view, self.options.me, self.options.planted);
        let new_owners = view.co_owners(partition);
        let is_newcomer = |node: NodeId| !view.is_owner(partition, node);
        let has_newcomer = new_owners.iter().any(|node| is_newcomer(*node));
        let is_moving = has_newcomer || new_owners.len() != view.owner_count();
        let (sources, needs_operations) = match view.phase()? {
            _ if !is_moving || !new_owners.contains(&me) => return None,
            Phase::Copy if is_newcomer(me) => (view.owner_count(), false),
            Phase::CatchUp if bug == InjectedBug::CatchUpSkipped => return None,
            // An owner that stays may have missed a write too. It has most operation IDs from the writes themselves.
            Phase::CatchUp => (usize::MAX, (is_newcomer(me) || !has_newcomer) && bug != InjectedBug::OperationsLeft),
            _ => return None,
        };
        let source = |node| {
            let operations_from = (needs_operations && !is_newcomer(node)).then_some(OpId([0; 16]));
            (node, Peer { operations_from, ..Peer::default() })
        };
        Some(
            view.holders(partition)
                .take(sources)
                .filter(|node| *node != me && view.is_active(*node))
                .map(source)
                .collect(),
        )
    }

    /// Returns true if this node is a new owner whose copy of the partition is still empty. No request depends on that
    /// copy yet, so the node refuses writes to it: a snapshot is cheapest to install in an empty partition.
    pub(super) fn awaits_copy(&self, partition: Partition) -> bool {
        self.view.phase() == Some(Phase::Copy)
            && self.handover.incoming.contains_key(&partition)
            && !self.anti_entropy.is_pulling(partition)
            && self.replica.loaded(partition).is_none_or(|state| state.seen.is_empty())
    }

    /// Returns true if this node still stores data of a partition that it does not own, not even as an old or new owner
    /// in a layout change.
    pub(super) fn has_old_copy(&self, partition: Partition) -> bool {
        !self.view.is_holder(partition, self.options.me)
            && self.replica.loaded(partition).is_some_and(|state| state.unsure || !state.seen.is_empty())
    }

    /// Finds the partitions that this node still stores but no longer owns, and schedules their deletion for when the
    /// owners have all of their writes.
    pub(super) fn find_old_copies(&mut self, now: Now) {
        let (view, me) = (self.view.clone(), self.options.me);
        if view.epoch() == 0 || !view.is_active(me) {
            return;
        }
        let loaded = self.replica.partitions_loaded().map(|(partition, _)| partition);
        for partition in loaded.filter(|partition| self.has_old_copy(*partition)).collect::<Vec<_>>() {
            let waits = self.options.planted != InjectedBug::CopiesDeletedEarly;
            let holders = view.holders(partition).filter(|node| waits && view.is_active(*node));
            let holders = || holders.map(|node| (node, Peer::default())).collect();
            self.handover.outgoing.entry(partition).or_insert_with(holders);
            self.handover.step_at_us.get_or_insert(now.mono_us);
        }
    }

    /// Advances this shard's part of a layout change, if a step is due: ends completed catch-ups, deletes old copies
    /// whose writes the owners have confirmed, asks peers for their partition state and updates the progress.
    pub(super) fn step_handover(&mut self, now: Now, turn: &mut Turn, out: &mut Effects) -> Result<(), StoreError> {
        self.find_old_copies(now);
        self.finish_catch_ups(out);
        self.finish_releases(turn)?;
        let is_done =
            self.handover.incoming.is_empty() && self.has_finished_phase() && self.serial.has_moved_votes(&self.view);
        self.handover.is_done = is_done;
        self.handover.step_at_us = (!is_done || !self.handover.outgoing.is_empty()).then_some(now.mono_us + STEP_US);
        self.ask_holders(now, turn, out)
    }

    /// Returns true if all requests and scans that started before the current phase of the layout change have ended. In
    /// the last phase, the old copies of partitions and a departing member's hints must also have been handed over.
    fn has_finished_phase(&self) -> bool {
        let (epoch, bug) = (self.view.epoch(), self.options.planted);
        let has_older =
            self.coordinator.has_requests_before(epoch) || self.scans.values().any(|scan| scan.epoch < epoch);
        // A copy or hint without a live holder has no recipient until a later change removes the evicted members.
        let has_copies = self.handover.outgoing.keys().any(|partition| self.has_live_holder(*partition));
        let is_departing = self.view.layout.member(self.options.me).is_none();
        let has_hints = self.hints.owed().any(|(_, partition)| self.has_live_holder(partition));
        let must_give_up_hints = is_departing && has_hints && bug != InjectedBug::DepartingKeepsHints;
        (!has_older || bug == InjectedBug::BarrierIgnoresRequests)
            && (self.view.phase() != Some(Phase::Release) || !has_copies && !must_give_up_hints)
    }

    fn finish_catch_ups(&mut self, out: &mut Effects) {
        let (replica, is_final) = (&mut self.replica, self.view.phase() == Some(Phase::CatchUp));
        self.handover.incoming.retain(|partition, sources| {
            let Some(state) = replica.loaded(*partition) else { return true };
            let is_covered = |source: &Peer| source.target.as_ref().is_some_and(|target| state.seen.covers(target));
            let is_complete =
                !state.unsure && sources.values().all(|source| source.operations_from.is_none() && is_covered(source));
            if is_complete && is_final {
                replica.mark_in_sync(*partition, true);
                out.sync_if(true);
            }
            !is_complete
        });
    }

    fn has_live_holder(&self, partition: Partition) -> bool {
        self.view.holders(partition).any(|node| self.view.is_active(node))
    }

    fn finish_releases(&mut self, turn: &mut Turn) -> Result<(), StoreError> {
        let outgoing = &self.handover.outgoing;
        // If every holder is evicted, this copy is the last one.
        let released =
            outgoing.iter().filter(|(partition, waiting)| waiting.is_empty() && self.has_live_holder(**partition));
        for partition in released.map(|(partition, _)| *partition).collect::<Vec<_>>() {
            self.handover.outgoing.remove(&partition);
            self.replica.discard_partition(turn, partition)?;
            self.stats.add("partitions_released_total", 1);
        }
        Ok(())
    }

    /// Asks the other old and new owners of each partition being moved for their state of it, if their answers are
    /// missing or insufficient. At most `QUESTIONS_MAX` requests are in flight.
    fn ask_holders(&mut self, now: Now, turn: &Turn, out: &mut Effects) -> Result<(), StoreError> {
        let Handover { incoming, outgoing, questions, .. } = &mut self.handover;
        questions.retain(|_, (.., expires_us)| *expires_us > now.mono_us);
        let incoming = incoming.iter_mut().map(|(partition, peers)| (*partition, peers, false));
        for (partition, peers, is_release) in incoming.chain(outgoing.iter_mut().map(|(at, peers)| (*at, peers, true)))
        {
            let Some(state) = self.replica.loaded(partition) else { continue };
            for (node, peer) in peers.iter_mut().filter(|(node, _)| self.view.is_up(**node)) {
                // While a pull is queued or running, a repeated answer would add nothing.
                let is_fetching = || self.anti_entropy.will_pull(partition) || self.snapshots.is_expected(partition);
                let is_busy = |target| state.seen.covers(target) || is_fetching();
                let is_needed = peer.operations_from.is_some() || !peer.target.as_ref().is_some_and(is_busy);
                if !is_needed || now.mono_us < peer.ask_at_us {
                    continue;
                }
                let has_page = peer.operations_from.is_some();
                if questions.len() >= QUESTIONS_MAX || has_page && now.mono_us < self.transfer_at_us {
                    return Ok(());
                }
                peer.ask_at_us = now.mono_us + QUESTION_TIMEOUT_US;
                let ticket = self.next_ticket;
                self.next_ticket += 1;
                questions.insert(ticket, (partition, *node, peer.ask_at_us));
                if is_release {
                    background(out, *node, partition, Body::Report { seen: state.seen.clone(), answer: false });
                }
                let durable = is_release && self.options.planted != InjectedBug::ReleaseNotSynced;
                let body = match peer.operations_from {
                    Some(from) if self.view.version() >= SNAPSHOTS_VERSION => {
                        HandoverBody::Compare(operation_digests(turn, partition, from, self.options.page_bytes)?)
                    }
                    operations_from => HandoverBody::Ask { durable, operations_from },
                };
                out.send_handover(*node, partition, ticket, body);
                if has_page {
                    // Preparing the question has read a page, which is enough for one step. Each answer and each later
                    // step asks another.
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Handles a peer's question or answer about a partition that is changing owners. An error means that the store
    /// failed, as in [`Shard::handle_event`].
    pub(super) fn handle_handover(
        &mut self,
        now: Now,
        from: NodeId,
        HandoverMessage { partition, ticket, body }: HandoverMessage,
        turn: &mut Turn,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        if partition.0 >= self.view.layout.partitions || self.fences.refuses(&self.view, from) {
            return Ok(());
        }
        match body {
            HandoverBody::Ask { durable, operations_from } => {
                out.sync_if(durable);
                let state = self.replica.handover_state(turn, partition, operations_from, self.options.page_bytes)?;
                let body = HandoverBody::State(Box::new(state));
                out.send_handover(from, partition, ticket, body);
            }
            HandoverBody::Compare(digests) => {
                let state = self.replica.differing_operations(turn, partition, &digests, self.options.page_bytes)?;
                let body = HandoverBody::State(Box::new(state));
                out.send_handover(from, partition, ticket, body);
            }
            HandoverBody::Snapshot(body) => self.handle_snapshot(now, (from, partition, ticket), body, turn, out),
            HandoverBody::State(state) => {
                let asked = self.handover.questions.remove(&ticket);
                if asked.is_some_and(|(about, node, _)| (about, node) == (partition, from)) {
                    self.take_holder_state(now, from, partition, *state, turn, out)?;
                    self.ask_holders(now, turn, out)?;
                } else {
                    self.handle_operations(now, from, partition, ticket, *state, turn)?;
                }
            }
        }
        Ok(())
    }

    fn take_holder_state(
        &mut self,
        now: Now,
        from: NodeId,
        partition: Partition,
        theirs: HandoverState,
        turn: &mut Turn,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        self.limit_rate(now, theirs.operations.len() * OPERATION_BYTES);
        if let Some(waiting) = self.handover.outgoing.get_mut(&partition) {
            if theirs.seen.covers(&self.replica.state(turn, partition)?.seen) {
                waiting.remove(&from);
            }
            return Ok(());
        }
        let Some(source) = self.handover.incoming.get_mut(&partition).and_then(|sources| sources.get_mut(&from)) else {
            return Ok(());
        };
        self.replica.take_handover_state(turn, partition, &theirs)?;
        // A holder that has lost data since its first answer can no longer supply all of it.
        let target = source.target.take().map_or_else(|| theirs.seen.clone(), |target| target.meet(&theirs.seen));
        source.operations_from = source.operations_from.and(theirs.next_operation);
        source.ask_at_us = now.mono_us + if source.operations_from.is_some() { 0 } else { ASK_AGAIN_US };
        let mine = &self.replica.state(turn, partition)?.seen;
        if !mine.covers(source.target.insert(target)) {
            self.anti_entropy.take_report(from, partition, theirs.seen, mine);
            self.anti_entropy.queue_pull(partition, from);
            self.pull_next(now, turn, out)?;
        }
        Ok(())
    }
}
