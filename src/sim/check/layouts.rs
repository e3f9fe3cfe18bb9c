//! Checks layout changes. All other checkers apply during a change too. An epoch is a revision of the cluster record,
//! which holds the layout. An old copy is a node's data for a partition that the node no longer owns.
//!
//! 1. Each epoch has one record.
//! 2. A Paxos vote is on disk before it is sent, and a node that lost its disk never falls behind a vote it has sent.
//! 3. A phase of a change ends only when every present member has reached it and has no earlier request in flight.
//! 4. When reads move to the new owners, those that are present have every write that a present owner acknowledged before
//!    the catch-up phase began, and the write's operation ID.
//! 5. While the old and the new layout both apply, a write with `owners_only` reaches its consistency level in both.
//! 6. A node that lost its record gets no acknowledgement from other nodes, and must catch up again afterwards. No node
//!    accepts messages from an evicted node.
//! 7. An old copy is deleted only when its replacements or all current owners have fsynced its writes. A majority suffices in an
//!    abort, beside a fenced owner, and beside an absent one for a member that leaves. A hint is deleted only after it was
//!    sent on or applied. A member that leaves the cluster or a circle has no hints, unless all owners of their partition are evicted.
//! 8. A node with an old copy promises no GC watermark. If a partition's first owner changes while an increment with a
//!    client's operation ID is in flight, only the earlier first owner may add the increment to its running total.
//! 9. After healing, every command and change ends, every node has the last record, and no old copy or absent
//!    member remains.

use super::super::history::{Call, End};
use super::super::world::World;
use super::{floors, has_clock_leapt, has_forgotten, has_lost_copy, rows, rows_on};
use crate::data::consistency::{Level, Receipt};
use crate::data::context::Context;
use crate::data::id::{Dot, Incarnation, NodeId, Partition};
use crate::data::mutation::Mutation;
use crate::node::control::ControlState;
use crate::node::replica::stores_operation;
use crate::node::replica::sync::snapshot::context_after_start;
use crate::ring::record::{Phase, Record};
use crate::ring::view::View;
use crate::sim::exemption::Exemption;
use crate::sim::oracle::Knowledge;
use crate::storage::{Batch, Op, Space};
use crate::wire::control::{Ballot, ControlBody, ControlMessage, Vote};
use crate::wire::message::{Answer, Body, PeerMessage, Role};

/// Checks a cluster record that a node has stored (rules 1, 3, 4 and 7 of this module): it agrees with the other nodes'
/// record of that epoch, and no phase of a layout change ended too early.
pub(crate) fn record(world: &World, record: &Record) -> Result<(), String> {
    let Some(moves) = &world.moves else { return Ok(()) };
    // No vote chooses a provisional record, but it may differ from the first one only in its standing and salt.
    if record.epoch == 0 {
        let mut record = record.clone();
        record.revoke_provisional();
        let is_first = record == Record::first(moves.epochs[&0].record.layout.clone());
        return if is_first { Ok(()) } else { Err(format!("epoch 0 has {record:?}")) };
    }
    if let Some(known) = moves.epochs.get(&record.epoch) {
        return if known.record == *record {
            Ok(())
        } else {
            Err(format!("one epoch has {record:?} and {:?}", known.record))
        };
    }
    let before = moves.latest();
    if record.settled != before.record.epoch || record.settled == 0 {
        return Ok(());
    }
    for member in world.present_members() {
        if moves.reached.get(&member) < Some(&record.settled) {
            return Err(format!("epoch {} ended before node {member} reached it", record.settled));
        }
        // A node that lost its record may run older requests, under rule 6.
        let is_older = |epoch: &u64| (before.record.settled..record.settled).contains(epoch);
        if let Some(epoch) = world.epochs_in_flight(member).find(is_older)
            && !has_forgotten(world, member, before.at_us)
        {
            return Err(format!("epoch {} ended while node {member} ran a request of epoch {epoch}", record.settled));
        }
    }
    match record.phase() {
        Some(Phase::Switch) => caught_up(world, &before.view, before.at_us).and(world.levels.votes.moved(
            world,
            &before.view,
            before.at_us,
        )),
        None => left_without_hints(world, record),
        _ => Ok(()),
    }
}

/// Checks that the new owners have every acknowledged write and its operation ID when reads move to them (rule 4).
/// `view` is the placement of the catch-up phase, which began at `since_us`.
fn caught_up(world: &World, view: &View, since_us: u64) -> Result<(), String> {
    let is_on_present_owner = |call: &Call| {
        let mut acks = call.receipt.iter().flat_map(|receipt| &receipt.acks);
        acks.any(|ack| ack.stand_in_for.is_none() && !view.is_absent(ack.node))
    };
    let is_due = |call: &&Call| {
        call.end == End::Acked
            && call.ended_us < since_us
            && is_on_present_owner(call)
            && call.receipt.as_ref().is_some_and(|receipt| !receipt.unchanged)
            && world.ghost.minted(call.op_id()).next().is_some()
    };
    let is_exempt = |call: &Call| {
        let is_duplicate = call.receipt.as_ref().is_some_and(|receipt| receipt.duplicate);
        has_lost_copy(world, call, world.now_us)
            || world.exempts(Exemption::RepeatedWrite, call, is_duplicate || !world.ghost.is_single(call.op_id()))
    };
    for node in world.present_members() {
        let knowledge = floors::read(world, node, |disk| Knowledge::read(disk, world.plan.partitions));
        let id = world.nodes[node].id;
        let is_new = |partition| view.co_owners(partition).contains(&id) && !view.is_owner(partition, id);
        for call in world.history.calls.iter().filter(is_due) {
            if world.ghost.minted(call.op_id()).any(|(dot, _)| is_new(dot.0) && !knowledge.has(dot)) && !is_exempt(call)
            {
                return Err(format!("reads move to node {node}, which lacks {call:?}"));
            }
            let partition = world.partition_of(&call.request.key);
            // Clocks differ, so an ID may be dropped a little before its window ends.
            let is_kept =
                call.request.remember && world.now_us + 1_000_000 < call.begun_us + world.plan.op_id_window_ms * 1_000;
            if is_kept
                && is_new(partition)
                && !floors::read(world, node, |disk| stores_operation(disk, partition, call.op_id()))
                && !is_exempt(call)
                && !has_clock_leapt(world, world.now_us)
            {
                return Err(format!("reads move to node {node}, which lacks the operation ID of {call:?}"));
            }
        }
    }
    Ok(())
}

fn left_without_hints(world: &World, record: &Record) -> Result<(), String> {
    let next = View::of_record(record);
    for node in world.members().into_iter().filter(|node| !record.is_absent(world.nodes[*node].id)) {
        let (id, mut has_hints) = (world.nodes[node].id, false);
        floors::read(world, node, |disk| {
            disk.scan(Space::Hints, &[], &[u8::MAX; 32], &mut |key, _| {
                let (view, partition) = (world.placement(), Partition(u16::from_be_bytes([key[0], key[1]])));
                has_hints = (!record.is_active(id) || next.is_outside_circle(partition, id))
                    && view.holders(partition).any(|id| view.is_active(id));
                !has_hints
            })
        });
        // A lost tail or an old copy of the disk brings back hints that were delivered.
        if has_hints && !has_forgotten(world, node, 0) {
            return Err(format!("node {node} leaves the cluster or a circle with hints"));
        }
    }
    Ok(())
}

/// Checks rule 2 of this module: every Paxos vote in `sends` is already durable on node `at`, and the node's promised
/// and accepted ballots are no lower than those in a vote that it sent earlier.
pub(crate) fn votes(
    world: &World,
    at: usize,
    state: &ControlState,
    sends: &[(NodeId, ControlMessage)],
) -> Result<(), String> {
    let Some(moves) = &world.moves else { return Ok(()) };
    let is_vote = |body: &ControlBody| {
        use ControlBody::{Prepare, Recover, RecoveryVoted, Voted};
        matches!(body, Voted(_) | Prepare { .. } | Recover { .. } | RecoveryVoted(_))
    };
    if sends.iter().any(|(_, message)| is_vote(&message.body)) {
        let durable = ControlState::load(&world.nodes[at].disk.durable_copy()).expect("the copy has no faults");
        if durable.as_ref() != Some(state) {
            return Err(format!("node {at} sends the vote {:?} before it is on disk", state.vote));
        }
    }
    let accepted = |vote: &Vote| vote.accepted.as_ref().map(|(ballot, _)| *ballot);
    // Only a ballot's proposer counts its votes, so a vote for the node's own ballot binds nobody once the node has lost its
    // disk. If the ballot had chosen a record, another voter has accepted it too, and the epoch has ended.
    let is_forgotten = || moves.votes.get(&at).is_some_and(|(.., sent_us)| has_forgotten(world, at, *sent_us));
    let binding =
        |ballot: Option<Ballot>| ballot.filter(|ballot| ballot.proposer != world.nodes[at].id || !is_forgotten());
    match moves.votes.get(&at) {
        Some((epoch, sent, sent_us))
            if *epoch == state.record.epoch
                && state.may_vote
                && (state.vote.promised < binding(sent.promised)
                    || accepted(&state.vote) < binding(accepted(sent)))
                && !(0..world.nodes.len()).any(|other| other != at && has_forgotten(world, other, *sent_us))
                && state.record.epoch == moves.latest().record.epoch =>
        {
            Err(format!("node {at} has voted {sent:?}, and now votes from {:?}", state.vote))
        }
        _ => Ok(()),
    }
}

/// Checks a successful reply of node `at` to a request that it began to handle at `admitted_us`. During a layout
/// change, an `owners_only` write must reach its consistency level in both layouts (rule 5). If the node's epoch
/// (revision of the cluster record) is below `settled`, no other node may have acknowledged the request (rule 6),
/// because at `admitted_us` they all ignored messages from such epochs.
pub(crate) fn reply(
    world: &World,
    at: usize,
    call: &Call,
    receipt: &Receipt,
    (admitted_us, settled): (u64, u64),
) -> Result<(), String> {
    let Some(moves) = &world.moves else { return Ok(()) };
    let (me, partition) = (world.nodes[at].id, world.partition_of(&call.request.key));
    let epoch = world.nodes[at].shard(partition).map_or(u64::MAX, |shard| shard.epoch());
    let others_forgot = || (0..world.nodes.len()).any(|other| other != at && has_forgotten(world, other, admitted_us));
    if epoch < settled && receipt.acks.iter().any(|ack| ack.node != me) && !others_forgot() {
        return Err(format!(
            "node {at} is in epoch {epoch}, and was answered by nodes that are past {settled}: {call:?}"
        ));
    }
    // Every member is in a phase with two layouts from the start of the catch-up to the end of the switch.
    let (first, last) = (moves.at(admitted_us), moves.latest());
    let is_joint = |view: &View| matches!(view.phase(), Some(Phase::CatchUp | Phase::Switch));
    let consistency = call.request.consistency;
    let is_checked = is_joint(&first.view)
        && is_joint(&last.view)
        && last.record.epoch <= first.record.epoch + 1
        && !last.record.is_absent(me)
        && consistency.owners_only
        && matches!(consistency.write, Level::Quorum | Level::All)
        && !receipt.unchanged
        && !call.op().is_read()
        && !world.ghost.had_no_effect(call.op_id());
    let sets = [last.view.owners(partition).collect(), last.view.co_owners(partition).to_vec()];
    for owners in sets.iter().filter(|_| is_checked) {
        let has_seen = |node: usize| {
            let seen = super::rows::held_dots(world, node, partition);
            world.ghost.minted(call.op_id()).any(|((_, dot), _)| seen.as_ref().is_none_or(|seen| seen.contains(dot)))
        };
        let holds = |node: &usize| world.ghost.ever_held(*node, call.op_id(), None) || has_seen(*node);
        let holding = owners.iter().filter_map(|owner| world.number_of(*owner)).filter(holds).count();
        if holding < usize::from(consistency.write.needed(owners.len() as u8))
            && !world.exempts(
                Exemption::CopyLost,
                call,
                super::has_holder_lost_data(world, &call.request.key, admitted_us, world.now_us),
            )
            && !world.exempts(Exemption::RepeatedWrite, call, receipt.duplicate)
        {
            return Err(format!("only {holding} of the owners {owners:?} have {call:?}"));
        }
    }
    Ok(())
}

/// Checks that a message that node `at` has accepted comes from a member that is not evicted (rule 6). `epoch` is the
/// revision of the cluster record that the receiving shard has.
pub(crate) fn admitted(world: &World, at: usize, epoch: u64, from: NodeId) -> Result<(), String> {
    match &world.moves {
        Some(moves) if !moves.epochs[&epoch].record.is_active(from) => {
            Err(format!("node {at} accepts a message from {from}, which is not an active member in epoch {epoch}"))
        }
        _ => Ok(()),
    }
}

/// Checks that node `at` deleted its copy of a partition only after the remaining owners had fsynced the copy's writes
/// (rule 7). `seen` was the copy's causal context, and `epoch` the node's revision of the cluster record.
pub(crate) fn released(
    world: &World,
    at: usize,
    epoch: u64,
    partition: Partition,
    seen: &Context,
) -> Result<(), String> {
    let Some(decided) = world.moves.as_ref().map(|moves| &moves.epochs[&epoch]) else { return Ok(()) };
    // The holders of a later epoch may have taken over in turn.
    let is_holder = |node: &NodeId| decided.view.is_active(*node) && world.placement().is_holder(partition, *node);
    let (view, me) = (&decided.view, world.nodes[at].id);
    let lacks_copy = |node: &NodeId| {
        let Some(holder) = world.number_of(*node).filter(|_| is_holder(node)) else { return false };
        let durable =
            context_after_start(&world.nodes[holder].disk.durable_copy(), partition).expect("the copy has no faults");
        !durable.covers(seen)
            && !world.exempts_event(Exemption::CopyLost, decided.at_us, world.ghost.forgot_since(holder, decided.at_us))
    };
    let lacking: Vec<NodeId> = view.holders(partition).filter(lacks_copy).collect();
    let is_replaced = view.was_owner(partition, me)
        && view.replacements(partition).is_some_and(|newcomers| newcomers.iter().all(|node| !lacking.contains(node)));
    let is_dispensable = |node: &NodeId| {
        let is_fenced = floors::fences_of(world, at).contains(node);
        view.is_aborting() || is_fenced || view.is_absent(*node) && view.layout.member(me).is_none()
    };
    let has_majority = lacking.len() * 2 < view.holders(partition).count() && lacking.iter().all(is_dispensable);
    match lacking.is_empty() || is_replaced || has_majority {
        true => Ok(()),
        false => Err(format!("node {at} deletes {seen:?} of {partition:?}, which {lacking:?} have not synced")),
    }
}

/// Checks that node `at` has passed on or applied every hint that `batch` deletes (rule 7).
pub(crate) fn hints_deleted(world: &World, at: usize, batch: &Batch) -> Result<(), String> {
    let Some(moves) = &world.moves else { return Ok(()) };
    for op in batch {
        // A hint's key begins with its partition and ends with its last dot.
        let Op::Delete { space: Space::Hints, key } = op else { continue };
        let number = |from: usize| u64::from_be_bytes(key[key.len() - from..][..8].try_into().expect("eight bytes"));
        let partition = Partition(u16::from_be_bytes([key[0], key[1]]));
        let dot = Dot { incarnation: Incarnation(number(16)), counter: number(8) };
        let seen = world.nodes[at].shard(partition).and_then(|shard| shard.seen(partition));
        if !moves.hints_sent.contains(&(at, partition, dot)) && !seen.is_some_and(|seen| seen.contains(dot)) {
            return Err(format!("node {at} deletes its hint {dot:?} of {partition:?}, which it has never passed on"));
        }
    }
    Ok(())
}

/// Checks a message that node `at` has produced in `epoch`, and is sending (rule 8). The node must not let garbage collection
/// proceed while it has a copy of a partition that it no longer owns. If it became the first owner after an increment began, it
/// must not add that increment to its running total, because the previous first owner may have counted it.
pub(crate) fn sent(world: &World, (at, epoch): (usize, u64), message: &PeerMessage) -> Result<(), String> {
    let Some(moves) = &world.moves else { return Ok(()) };
    let (me, PeerMessage { partition, body }) = (world.nodes[at].id, message);
    match body {
        // A promise waits for an fsync, during which a node that has lost its record can get the current one.
        // That record can take the partition from the node, or give it the partition and new rows.
        Body::Answered { answer: Answer::Floor(Some(_)), .. }
            if !world.view_in(at, Some(epoch)).is_holder(*partition, me)
                && !world.view_of_shard(at, *partition).is_holder(*partition, me)
                && !floors::read(world, at, |disk| rows_on(disk, *partition)).is_empty() =>
        {
            Err(format!("node {at} promises a GC watermark while it has an old copy of {partition:?}"))
        }
        Body::Replicate { delta, role: Role::Owner, .. } if delta.mutations.iter().any(Mutation::adds_to_a_tally) => {
            let Some(call) = world.history.calls.iter().rev().find(|call| call.request.op_id == delta.op_id) else {
                return Ok(());
            };
            let is_shared = call.request.is_unmarked() && !call.sole;
            let began = moves.at(call.begun_us);
            let is_successor = began.view.owners(*partition).next() != Some(me)
                && world.view_of_shard(at, *partition).epoch() > began.record.epoch;
            if is_shared
                && is_successor
                && world.ghost.minted(call.op_id()).all(|(_, node)| node == at)
                && !has_clock_leapt(world, world.now_us)
            {
                return Err(format!("node {at} became the first owner after {call:?} began, and adds it to its total"));
            }
            Ok(())
        }
        _ => Ok(()),
    }
}

/// Checks that after the faults the layout change has ended, every node has the last cluster record, and no node keeps
/// a partition that it does not own (rule 9).
pub(crate) fn ended(world: &World) -> Result<(), String> {
    let Some(moves) = &world.moves else { return Ok(()) };
    let latest = moves.latest();
    if !latest.record.is_stable() || !latest.record.evicted.is_empty() || !latest.record.attendance.absent.is_empty() {
        let progress =
            |node: usize| (node, world.nodes[node].shards().map(|shard| shard.progress()).collect::<Vec<_>>());
        let progress: Vec<_> = world.members().into_iter().map(progress).collect();
        return Err(format!("epoch {} ({:?}) does not end: {progress:?}", latest.record.epoch, latest.record.phase()));
    }
    for (at, node) in world.nodes.iter().enumerate().filter(|(at, _)| !world.is_gone(*at)) {
        let vote = node.control.as_ref().map(|control| &control.state().vote);
        if !node.is_running() || node.placement.epoch() != latest.record.epoch {
            return Err(format!("node {at} has not reached epoch {}", latest.record.epoch));
        }
        if let Some((_, command)) = moves.commands.get(&at).filter(|(process, _)| *process == node.process) {
            return Err(format!("node {at} has not answered {command:?}"));
        }
        if vote.is_some_and(|vote| vote.accepted.is_some()) {
            return Err(format!("node {at} has an unfinished vote: {vote:?}"));
        }
        let is_old = |partition: &Partition| !latest.view.is_owner(*partition, node.id);
        let mut old = (0..world.plan.partitions).map(Partition).filter(is_old);
        if let Some(partition) = old.find(|partition| !rows(world, at, *partition).is_empty()) {
            return Err(format!("node {at} still has a copy of {partition:?}"));
        }
    }
    Ok(())
}
