//! One shard's part of a layout change: catches up on new partitions, and deletes old copies.
//!
//! Anti-entropy moves the rows. This file decides when the *holders* (a partition's old and new owners) have enough:
//!
//! - **Catch-up.** A newcomer asks the other present holders for their causal contexts, and waits until it has applied
//!   them all. The owners that stay do so only if the newcomers do not replace the leaving owners (`View::replacements`).
//! - **Release.** A node with a copy of a partition that it does not hold offers its causal context to the holders. It
//!   deletes the copy once its replacements, or else all holders, have fsynced all of it. This rule applies in every
//!   phase, and also without a change.

use std::collections::{BTreeMap, BTreeSet};

use crate::data::collect::CollectTree;
use crate::data::context::Context;
use crate::data::id::{NodeId, OpId, Partition};
use crate::node::context::ShardContext;
use crate::node::injected_bugs::InjectedBug;
use crate::node::repair::Repair;
use crate::node::replica::{OPERATION_BYTES, PartitionState, operation_digests};
use crate::ring::record::Phase;
use crate::storage::StoreError;
use crate::wire::control::{HandoverBody, HandoverState};
use crate::wire::message::{Body, Fence, Ticket};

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
#[derive(Clone, PartialEq, Eq, Debug, Default)]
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
    /// True if the phase waits for writes that the shard cannot store, because the disk is full.
    pub lacks_room: bool,
    /// The stores of members that are down and fenced, or to whose fencing the shard consents.
    pub fences: Vec<Fence>,
}

impl Progress {
    /// Returns the progress of a node in `epoch`, from that of its lanes. A lane that is in another epoch is not done.
    pub(crate) fn of_node(epoch: u64, lanes: impl Iterator<Item = Self>) -> Self {
        let lanes = lanes.map(|lane| if lane.epoch == epoch { lane } else { Self::default() });
        let sum = lanes.reduce(|mut sum, lane| {
            sum.is_done &= lane.is_done;
            sum.partitions += lane.partitions;
            sum.partitions_left += lane.partitions_left;
            sum.copies_left += lane.copies_left;
            sum.lacks_room |= lane.lacks_room;
            sum.fences.retain(|fence| lane.fences.contains(fence));
            sum
        });
        Self { epoch, ..sum.unwrap_or_default() }
    }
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
    /// The partitions of which a leaving owner has offered writes that this node's full disk could not take.
    refused: BTreeSet<Partition>,
    is_done: bool,
    lacks_room: bool,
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

/// Returns true if this node is absent, and its entry lists the partition.
fn is_listed(cx: &ShardContext, partition: Partition) -> bool {
    cx.view.absent_holders(partition).any(|node| node == cx.options.me)
}

/// Returns true if this node must catch up on a partition before it counts as done: it is returning from an absence, or
/// the newcomers would rely on it for writes that it has lost and that only an absent owner may still have.
fn holds_phase_back(cx: &ShardContext, partition: Partition, state: &PartitionState) -> bool {
    is_listed(cx, partition) && cx.view.is_owner(partition, cx.options.me) && state.behind
        || cx.view.phase().is_some_and(|phase| phase < Phase::Switch) && is_unfit_source(cx, partition, state)
}

fn is_unfit_source(cx: &ShardContext, partition: Partition, state: &PartitionState) -> bool {
    (state.novice || state.tail_lost || cx.serial.lacks_vote(partition))
        && cx.view.is_owner_beside_absent(partition, cx.options.me)
        && cx.view.is_moving(partition)
}

/// Returns true if this node must not tell the newcomer `to` its state yet. The newcomer would take that answer as final, and miss
/// the writes that this node regains from an absent owner afterwards.
pub(super) fn withholds_state(cx: &ShardContext, partition: Partition, to: NodeId) -> bool {
    cx.view.phase() == Some(Phase::CatchUp)
        && !cx.view.is_owner(partition, to)
        && cx.replica.loaded(partition).is_some_and(|state| is_unfit_source(cx, partition, state))
}

/// Returns true if a majority of the partition's owners are not among those that have yet to confirm an old copy.
fn has_majority(cx: &ShardContext, partition: Partition, waiting: &BTreeMap<NodeId, Peer>) -> bool {
    let confirmed = cx.view.owners(partition).filter(|node| cx.view.is_active(*node) && !waiting.contains_key(node));
    confirmed.count() > cx.view.owner_count() / 2
}

/// Returns true if an old copy may go although the holders `waiting` have not confirmed it. A majority suffices in an abort,
/// because every acknowledged write has met its level among the old owners. It also suffices beside a fenced holder, and beside
/// an absent one if this node leaves the cluster.
fn may_delete(cx: &ShardContext, partition: Partition, waiting: &BTreeMap<NodeId, Peer>) -> bool {
    let (view, me) = (cx.view, cx.options.me);
    let is_dispensable = |node: &NodeId| {
        view.is_aborting() && view.was_owner(partition, me)
            || cx.fences.is_fenced(view, *node)
            || view.is_absent(*node) && view.layout.member(me).is_none()
    };
    waiting.is_empty() || has_majority(cx, partition, waiting) && waiting.keys().all(is_dispensable)
}

impl Handover {
    pub fn progress(&self, epoch: u64, fences: Vec<Fence>) -> Progress {
        Progress {
            epoch,
            is_done: self.is_done,
            partitions: self.incoming_total as u32,
            partitions_left: self.incoming.len() as u32,
            copies_left: self.outgoing.len() as u32,
            lacks_room: self.lacks_room,
            fences,
        }
    }

    /// Determines the partitions on which this shard must catch up in the current phase of a layout change.
    pub fn plan(&mut self, cx: &mut ShardContext) -> Result<(), StoreError> {
        *self = Self::default();
        if cx.view.epoch() == 0 {
            return Ok(());
        }
        for partition in cx.replica.share.partitions(cx.view.layout.partitions) {
            cx.replica.state(cx.overlay, partition)?;
            // The other owners may have moved on without this node, which must not count until it has caught up with them.
            if is_listed(cx, partition) && cx.options.planted != InjectedBug::ReturningMembersTrusted {
                cx.replica.restart_bootstrap_of(partition);
                cx.out.sync_if(true);
            }
            let sources = self.catch_up_sources(cx, partition);
            self.incoming.extend(sources.map(|sources| (partition, sources)));
        }
        self.incoming_total = self.incoming.len();
        self.step_at_us = Some(cx.now.mono_us);
        Ok(())
    }

    /// Returns the partition's old and new owners from which this node must fetch writes in the current phase of a
    /// layout change, or `None` if it need not catch up.
    fn catch_up_sources(&self, cx: &ShardContext, partition: Partition) -> Option<BTreeMap<NodeId, Peer>> {
        let (view, me, bug) = (cx.view, cx.options.me, cx.options.planted);
        let is_newcomer = |node: NodeId| !view.is_owner(partition, node);
        let is_replaced = || view.replacements(partition).is_some() || bug == InjectedBug::StayersNeverCatchUp;
        let (sources, needs_operations) = match view.phase()? {
            _ if !view.is_moving(partition) || !view.co_owners(partition).contains(&me) => return None,
            Phase::Copy if is_newcomer(me) => (view.owner_count(), false),
            Phase::CatchUp if bug == InjectedBug::CatchUpSkipped || !is_newcomer(me) && is_replaced() => return None,
            Phase::CatchUp => (usize::MAX, bug != InjectedBug::OperationsLeft),
            _ => return None,
        };
        let source = |node| {
            let operations_from = (needs_operations && !is_newcomer(node)).then_some(OpId([0; 16]));
            (node, Peer { operations_from, ..Peer::default() })
        };
        Some(
            view.holders(partition)
                .take(sources)
                .filter(|node| *node != me && view.is_present(*node))
                .map(source)
                .collect_tree(),
        )
    }

    /// Returns true if this node is a new owner whose copy of the partition is still empty. No request depends on that
    /// copy yet, so the node refuses writes to it: a snapshot is cheapest to install in an empty partition.
    pub fn awaits_copy(&self, cx: &ShardContext, repair: &Repair, partition: Partition) -> bool {
        cx.view.phase() == Some(Phase::Copy)
            && self.incoming.contains_key(&partition)
            && !repair.anti_entropy.is_pulling(partition)
            && cx.replica.loaded(partition).is_none_or(|state| state.seen.is_empty())
    }

    /// Finds the partitions that this node still stores but no longer owns, and schedules their deletion for when the
    /// owners have all of their writes.
    pub fn find_old_copies(&mut self, cx: &mut ShardContext) {
        let (view, me) = (cx.view, cx.options.me);
        if view.epoch() == 0 || !view.is_active(me) {
            return;
        }
        let loaded = cx.replica.partitions_loaded().map(|(partition, _)| partition);
        for partition in loaded.filter(|partition| cx.has_old_copy(*partition)).collect::<Vec<_>>() {
            let waits = cx.options.planted != InjectedBug::CopiesDeletedEarly;
            self.outgoing.entry(partition).or_insert_with(|| {
                let replacements = view.replacements(partition).filter(|_| view.was_owner(partition, me));
                let holders = replacements.unwrap_or_else(|| view.holders(partition).collect()).into_iter();
                holders.filter(|node| waits && view.is_active(*node)).map(|node| (node, Peer::default())).collect_tree()
            });
            self.step_at_us.get_or_insert(cx.now.mono_us);
        }
    }

    /// Advances this shard's part of a layout change, if a step is due: ends completed catch-ups, deletes old copies
    /// whose writes the owners have confirmed, asks peers for their partition state and updates the progress.
    /// `has_older` is true while a request or scan of an earlier epoch runs, or a flush has yet to be handed over.
    pub fn step(&mut self, cx: &mut ShardContext, repair: &mut Repair, has_older: bool) -> Result<(), StoreError> {
        self.find_old_copies(cx);
        self.finish_catch_ups(cx);
        self.finish_releases(cx)?;
        self.refused.retain(|_| !cx.has_room);
        let has_received = self.incoming.is_empty() && self.refused.is_empty() && cx.serial.has_moved_votes(cx.view);
        // The leaving owners would offer an absent member the same writes again, if it returned before they have gone.
        let is_offered = cx.view.phase() == Some(Phase::Release)
            && cx.view.is_absent(cx.options.me)
            && cx.view.layout.member(cx.options.me).is_some();
        self.lacks_room = !cx.has_room && (!has_received || is_offered);
        self.is_done = has_received
            && !self.lacks_room
            && !cx.replica.has_replays()
            && self.has_finished_phase(cx, has_older)
            && !cx.replica.partitions_loaded().any(|(partition, state)| holds_phase_back(cx, partition, state));
        self.step_at_us = (!self.is_done || !self.outgoing.is_empty()).then_some(cx.now.mono_us + STEP_US);
        self.ask_holders(cx, repair)
    }

    /// Notes a leaving owner's request to confirm its copy, which a full disk may keep this node from doing.
    pub fn note_offer(&mut self, cx: &mut ShardContext, repair: &Repair, from: NodeId, partition: Partition) {
        let offered = repair.anti_entropy.seen_by(from, partition).zip(cx.replica.loaded(partition));
        if !cx.has_room && cx.view.phase().is_some() && offered.is_some_and(|(theirs, own)| !own.seen.covers(theirs)) {
            self.refused.insert(partition);
            self.step_at_us.get_or_insert(cx.now.mono_us);
        }
    }

    /// Returns true if all requests and scans that started before the current phase of the layout change have ended. In
    /// the last phase, and before it returns from an absence, this node must also have handed over its old copies, and its
    /// hints for the circles that it has left.
    fn has_finished_phase(&self, cx: &ShardContext, has_older: bool) -> bool {
        let (view, bug) = (cx.view, cx.options.planted);
        // A copy that a majority has confirmed stays for the other owners, but delays nothing.
        let is_skipped = |node| view.is_absent(node) || view.phase().is_none() && !view.is_up(node);
        let is_kept =
            |partition, waiting| has_majority(cx, partition, waiting) && waiting.keys().copied().all(is_skipped);
        // A copy or hint without a live holder has no recipient until a later change removes the evicted members.
        let has_copies =
            self.outgoing.iter().any(|(at, waiting)| self.has_live_holder(cx, *at) && !is_kept(*at, waiting));
        let must_give_up_hints = bug != InjectedBug::DepartingKeepsHints
            && cx
                .hints
                .owed()
                .any(|(_, partition)| cx.has_left_circle(partition) && self.has_live_holder(cx, partition));
        (!has_older || bug == InjectedBug::BarrierIgnoresRequests)
            && (!cx.is_handing_over() || !has_copies && !must_give_up_hints)
    }

    fn finish_catch_ups(&mut self, cx: &mut ShardContext) {
        let is_final = cx.view.phase() == Some(Phase::CatchUp);
        self.incoming.retain(|partition, sources| {
            let Some(state) = cx.replica.loaded(*partition).filter(|_| !cx.replica.is_replaying(*partition)) else {
                return true;
            };
            let is_covered = |source: &Peer| source.target.as_ref().is_some_and(|target| state.seen.covers(target));
            let is_complete =
                !state.unsure && sources.values().all(|source| source.operations_from.is_none() && is_covered(source));
            if is_complete && is_final {
                // An old owner may have lost a write that only an absent one still has.
                let is_unsure =
                    cx.bootstrap_awaits_vote(*partition) || cx.view.is_owner_beside_absent(*partition, cx.options.me);
                cx.replica.mark_in_sync(*partition, !is_unsure);
                cx.out.sync_if(true);
            }
            !is_complete
        });
    }

    fn has_live_holder(&self, cx: &ShardContext, partition: Partition) -> bool {
        cx.view.holders(partition).any(|node| cx.view.is_active(node))
    }

    fn finish_releases(&mut self, cx: &mut ShardContext) -> Result<(), StoreError> {
        let outgoing = &self.outgoing;
        // If every holder is evicted, this copy is the last one.
        let released = outgoing.iter().filter(|(partition, waiting)| {
            may_delete(cx, **partition, waiting)
                && self.has_live_holder(cx, **partition)
                && !cx.replica.is_replaying(**partition)
        });
        for partition in released.map(|(partition, _)| *partition).collect::<Vec<_>>() {
            debug_assert!(!cx.view.is_holder(partition, cx.options.me), "no old or new owner deletes its copy");
            self.outgoing.remove(&partition);
            cx.replica.discard_partition(cx.overlay, partition)?;
            cx.stats.add("partitions_released_total", 1);
        }
        Ok(())
    }

    /// Asks the other old and new owners of each partition being moved for their state of it, if their answers are
    /// missing or insufficient. At most `QUESTIONS_MAX` requests are in flight.
    fn ask_holders(&mut self, cx: &mut ShardContext, repair: &mut Repair) -> Result<(), StoreError> {
        let Handover { incoming, outgoing, questions, .. } = self;
        questions.retain(|_, (.., expires_us)| *expires_us > cx.now.mono_us);
        let incoming = incoming.iter_mut().map(|(partition, peers)| (*partition, peers, false));
        for (partition, peers, is_release) in incoming.chain(outgoing.iter_mut().map(|(at, peers)| (*at, peers, true)))
        {
            let Some(state) = cx.replica.loaded(partition) else { continue };
            for (node, peer) in peers.iter_mut().filter(|(node, _)| cx.view.is_up(**node)) {
                // While a pull is queued or running, a repeated answer would add nothing.
                let is_fetching =
                    || repair.anti_entropy.will_pull(partition) || repair.snapshots.is_expected(cx.replica, partition);
                let is_busy = |target| state.seen.covers(target) || is_fetching();
                let is_needed = peer.operations_from.is_some() || !peer.target.as_ref().is_some_and(is_busy);
                if !is_needed || cx.now.mono_us < peer.ask_at_us {
                    continue;
                }
                let has_page = peer.operations_from.is_some();
                if questions.len() >= QUESTIONS_MAX || has_page && cx.now.mono_us < repair.transfer_at_us {
                    return Ok(());
                }
                peer.ask_at_us = cx.now.mono_us + QUESTION_TIMEOUT_US;
                let ticket = cx.tickets.issue();
                questions.insert(ticket, (partition, *node, peer.ask_at_us));
                if is_release {
                    cx.out.send_background(*node, partition, Body::Report { seen: state.seen.clone(), answer: false });
                }
                let durable = is_release && cx.options.planted != InjectedBug::ReleaseNotSynced;
                let body = match peer.operations_from {
                    Some(from) => {
                        HandoverBody::Compare(operation_digests(cx.overlay, partition, from, cx.options.page_bytes)?)
                    }
                    None => HandoverBody::Ask { durable, operations_from: None },
                };
                cx.out.send_handover(*node, partition, ticket, body);
                if has_page {
                    // Preparing the question has read a page, which is enough for one step. Each answer and each later
                    // step asks another.
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Handles a peer's answer about its state of a partition.
    pub fn handle_state(
        &mut self,
        cx: &mut ShardContext,
        repair: &mut Repair,
        (from, partition, ticket): (NodeId, Partition, Ticket),
        state: HandoverState,
    ) -> Result<(), StoreError> {
        if self.questions.remove(&ticket).is_none_or(|(about, node, _)| (about, node) != (partition, from)) {
            return repair.handle_operations(cx, from, partition, ticket, state);
        }
        self.take_holder_state(cx, repair, from, partition, state)?;
        self.ask_holders(cx, repair)
    }

    fn take_holder_state(
        &mut self,
        cx: &mut ShardContext,
        repair: &mut Repair,
        from: NodeId,
        partition: Partition,
        theirs: HandoverState,
    ) -> Result<(), StoreError> {
        repair.limit_rate(cx, theirs.operations.len() * OPERATION_BYTES);
        if let Some(waiting) = self.outgoing.get_mut(&partition) {
            if theirs.seen.covers(&cx.replica.state(cx.overlay, partition)?.seen) {
                waiting.remove(&from);
            }
            return Ok(());
        }
        let Some(source) = self.incoming.get_mut(&partition).and_then(|sources| sources.get_mut(&from)) else {
            return Ok(());
        };
        cx.replica.take_handover_state(cx.overlay, partition, &theirs)?;
        // A holder that has lost data since its first answer can no longer supply all of it.
        let target = source.target.take().map_or_else(|| theirs.seen.clone(), |target| target.meet(&theirs.seen));
        source.operations_from = source.operations_from.and(theirs.next_operation);
        source.ask_at_us = cx.now.mono_us + if source.operations_from.is_some() { 0 } else { ASK_AGAIN_US };
        let mine = &cx.replica.state(cx.overlay, partition)?.seen;
        if !mine.covers(source.target.insert(target)) {
            repair.anti_entropy.take_report(from, partition, theirs.seen, mine);
            repair.anti_entropy.queue_pull(partition, from);
            repair.pull_next(cx)?;
        }
        Ok(())
    }
}
