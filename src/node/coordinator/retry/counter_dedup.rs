//! Keeps a read from counting a retried increment twice.
//!
//! An increment that two coordinators applied can appear twice in a merged read: in one owner's running total, and in
//! another owner's row under its operation ID. The coordinator asks the owners without that row whether one of their
//! totals contains the operation.
//!
//! Only the owner that made a total knows which increments it contains. The receipt therefore reports an increment as
//! `doubted` (possibly counted twice) if an owner was not asked, did not reply, or may have forgotten the operation ID
//! (after `RECENT_US`). A read from a single replica asks no other owner.

use std::collections::{BTreeMap, BTreeSet};

use crate::data::collect::CollectTree;
use crate::data::id::{Dot, NodeId, OpId, Partition};
use crate::data::object::Object;
use crate::data::path::Path;
use crate::data::row::Row;
use crate::node::coordinator::context::RequestContext;
use crate::node::coordinator::next::{Next, Step};
use crate::node::coordinator::read::decision::Merged;
use crate::node::coordinator::request::{InFlightRequest, Stage};
use crate::node::injected_bugs::InjectedBug;
use crate::storage::StoreError;
use crate::wire::message::{Body, Ticket};

/// The maximum number of operation IDs that one read asks an owner about, to find retried increments that count twice.
const OPERATIONS_MAX: usize = 4_096;

/// The state of a read that may count retried increments twice, while the owners are asked about them.
pub(in crate::node::coordinator) struct CounterDedup {
    object: Object,
    owner: bool,
    doubts: BTreeMap<OpId, Path>,
    awaited: BTreeMap<NodeId, Vec<OpId>>,
    /// The increments that may be counted twice, and for which at least one owner has not reported whether its counter
    /// total already contains them.
    unheard: BTreeSet<OpId>,
}

/// Returns the dot with which a tally has counted this increment, if the local replica knows of one.
fn own_copy(cx: &mut RequestContext, partition: Partition, op_id: OpId) -> Result<Option<Dot>, StoreError> {
    let known = cx.replica.known_op(cx.overlay, partition, op_id)?.filter(|known| known.tally);
    Ok(known.map(|known| known.dot).or_else(|| cx.replica.announced(partition, op_id).map(|it| it.dot)))
}

/// Makes each retried increment in the merged rows count once, as far as the local replica knows its first attempt.
pub(in crate::node::coordinator) fn link_own_copies(
    cx: &mut RequestContext,
    partition: Partition,
    object: &mut Object,
) -> Result<(), StoreError> {
    for (op_id, path) in object.counted_beside() {
        own_copy(cx, partition, op_id)?.into_iter().for_each(|dot| object.tallied(&path, dot));
    }
    Ok(())
}

/// Answers a read, after asking the owners about any retried increment that the merged rows may count twice.
pub(in crate::node::coordinator) fn dedup_and_answer(
    cx: &mut RequestContext,
    mut running: Box<InFlightRequest>,
    merged: Merged,
) -> Step {
    let Merged { mut object, owner, held, hinted, .. } = merged;
    let partition = running.partition;
    let doubts: BTreeMap<OpId, Path> = object.counted_beside().into_iter().collect_tree();
    if doubts.is_empty() || cx.options.planted == InjectedBug::TalliesNotAsked {
        return Ok(Next::Answer(running, object, owner));
    }
    let merges = held.len() + hinted.len() > 1;
    let is_held = |node: NodeId, path: &Path| held.iter().any(|(of, held)| *of == node && held.rows.contains_key(path));
    let (wall_ms, keep_ms) = (cx.now.wall_ms, cx.replica.recent.keep_us / 1_000);
    let is_old = |op_id: &OpId| op_id.wall_ms().saturating_add(keep_ms) < wall_ms;
    let mut unheard = BTreeSet::new();
    for (op_id, path) in &doubts {
        if owner {
            match own_copy(cx, partition, *op_id)? {
                Some(dot) => object.tallied(path, dot),
                None if is_old(op_id)
                    && !is_held(cx.options.me, path)
                    && cx.replica.known_op(cx.overlay, partition, *op_id)?.is_none() =>
                {
                    unheard.insert(*op_id);
                }
                _ => {}
            }
        }
        for delta in hinted.iter().filter(|delta| delta.op_id == Some(*op_id)) {
            for mutation in &delta.mutations {
                if mutation.adds_to_a_tally() {
                    object.tallied(path, mutation.dot);
                }
            }
        }
    }
    let mut dedup = Box::new(CounterDedup { object, owner, doubts, awaited: BTreeMap::new(), unheard });
    for node in cx.view.owners(partition).filter(|node| *node != cx.options.me) {
        let seen = match cx.exchange.seen_by(node, partition).filter(|_| owner) {
            // An owner records a duplicate as an ordinary mutation, so this node knows of it once it has all of
            // that owner's dots.
            Some(theirs) => cx.replica.state(cx.overlay, partition)?.seen.covers(theirs).then_some(theirs),
            None => None,
        };
        let knows = |path: &Path| {
            let dots = || dedup.object.rows.get(path).map(Row::dots).unwrap_or_default();
            is_held(node, path) || seen.is_some_and(|theirs| dots().iter().all(|dot| theirs.contains(*dot)))
        };
        let unknown = dedup.doubts.iter().filter(|(_, path)| !knows(path)).map(|(op_id, _)| *op_id);
        let mut unknown: Vec<OpId> = unknown.collect();
        if !merges || !cx.view.is_up(node) || cx.peers.is_unresponsive(node) {
            dedup.unheard.extend(unknown);
            continue;
        }
        dedup.unheard.extend(unknown.drain(unknown.len().min(OPERATIONS_MAX)..));
        // An owner may have forgotten these IDs, so a negative reply proves nothing.
        dedup.unheard.extend(unknown.iter().filter(|op_id| is_old(op_id)));
        if !unknown.is_empty() {
            dedup.awaited.insert(node, unknown);
        }
    }
    if dedup.awaited.is_empty() {
        return finish_dedup(running, *dedup);
    }
    cx.stats.add("increments_doubted_total", 1);
    let ticket = cx.ticket();
    for (node, op_ids) in dedup.awaited.clone() {
        cx.send(node, partition, Body::AskTallied { ticket, op_ids });
    }
    // Wait for slow owners too. Duplicates exist only until the owners converge, so few reads pay for this.
    let left_us = running.deadline_us.saturating_sub(cx.now.mono_us);
    running.asked_us = cx.now.mono_us;
    running.wake_us = cx.now.mono_us + left_us / 2;
    Ok(running.wait_in(Stage::Deduplicating(dedup), ticket))
}

/// Takes an owner's report of the dots with which its totals have counted the increments, or its refusal.
pub(in crate::node::coordinator) fn take_dots(
    (from, ticket): (NodeId, Ticket),
    running: Box<InFlightRequest>,
    mut dedup: Box<CounterDedup>,
    dots: Option<Vec<(OpId, Dot)>>,
) -> Step {
    let Some(dots) = dots else { return skip_dedup_owner(ticket, running, dedup, from) };
    for (op_id, dot) in dots {
        if let Some(path) = dedup.doubts.get(&op_id) {
            dedup.object.tallied(path, dot);
        }
    }
    dedup.awaited.remove(&from);
    continue_dedup(ticket, running, dedup)
}

/// Stops waiting for the owner `node` to report which retried increments it has already counted, because it refused
/// the query or its link broke.
pub(in crate::node::coordinator) fn skip_dedup_owner(
    ticket: Ticket,
    running: Box<InFlightRequest>,
    mut dedup: Box<CounterDedup>,
    node: NodeId,
) -> Step {
    dedup.unheard.extend(dedup.awaited.remove(&node).unwrap_or_default());
    continue_dedup(ticket, running, dedup)
}

fn continue_dedup(ticket: Ticket, running: Box<InFlightRequest>, dedup: Box<CounterDedup>) -> Step {
    if dedup.awaited.is_empty() {
        return finish_dedup(running, *dedup);
    }
    Ok(running.wait_in(Stage::Deduplicating(dedup), ticket))
}

/// Answers a read, counting once each retried increment that was found to be stored twice. The receipt reports how
/// many increments could not be checked.
pub(in crate::node::coordinator) fn finish_dedup(mut running: Box<InFlightRequest>, dedup: CounterDedup) -> Step {
    let CounterDedup { object, owner, doubts, awaited, mut unheard } = dedup;
    unheard.extend(awaited.into_values().flatten());
    let beside: BTreeSet<OpId> = object.counted_beside().into_iter().map(|(op_id, _)| op_id).collect_tree();
    let doubted = doubts.keys().filter(|op_id| unheard.contains(op_id) && beside.contains(op_id)).count();
    running.receipt.doubted = u32::try_from(doubted).unwrap_or(u32::MAX);
    Ok(Next::Answer(running, object, owner))
}

impl CounterDedup {
    pub(in crate::node::coordinator) fn awaited(&self) -> impl Iterator<Item = NodeId> {
        self.awaited.keys().copied()
    }
}
