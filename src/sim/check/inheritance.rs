//! Checks that an entry does not expire with the TTL that its key had before it was emptied.
//!
//! No addition may join a generation that a removal has closed, if it has asked an owner that knew this, or if
//! both commands have reached a majority of the owners.
//!
//! Otherwise an addition adopts the TTL of a live entry, its anchor. That is right if an entry has outlived the `DEL`, or was added
//! after it. It is wrong if the owners that the addition has asked knew the TTL, and knew every anchor to be removed.

use std::collections::BTreeMap;
use std::iter::successors;

use super::attempts::is_acknowledged;
use super::entries::{Entry, Evidence, path, string_path};
use super::{any_view_between, has_lost_copy, is_intact_owner, must_have_seen, owners_read};
use crate::data::op::{Key, Op};
use crate::data::operation::{HashOp, Operation, SetOp};
use crate::node::coordinator::plan;
use crate::ring::view::View;
use crate::sim::exemption::Exemption;
use crate::sim::history::{Call, End};
use crate::sim::ledger::Change;

/// The number of generations through which an anchor is followed as a survivor.
const LINEAGE_MAX: usize = 8;

#[derive(Default)]
pub(super) struct Inheritance<'a> {
    /// The acknowledged `DEL`s of each key.
    deletions: BTreeMap<&'a Key, Vec<&'a Call>>,
    /// The copies of each key's entries.
    copies: BTreeMap<&'a Key, Vec<&'a Change>>,
}

impl<'a> Inheritance<'a> {
    pub fn new(evidence: &Evidence<'a>) -> Self {
        let mut all = Self::default();
        for write in evidence.writes.values().copied() {
            if write.end == End::Acked && *write.op() == Op::Delete && write.request.is_plain() {
                all.deletions.entry(&write.request.key).or_default().push(write);
            }
            let copies = Entry::all_of(evidence.look.world, write).into_iter().flat_map(|entry| entry.copies);
            all.copies.entry(&write.request.key).or_default().extend(copies);
        }
        all
    }

    /// Checks a `copy` of `write` that `expiry` has ended. Returns false if it needs an exemption.
    pub fn check(
        &self,
        evidence: &Evidence<'a>,
        write: &Call,
        copy: &Change,
        expiry: &'a Change,
    ) -> Result<bool, String> {
        let (world, key) = (evidence.look.world, &write.request.key);
        let is_duplicate = write.receipt.as_ref().is_some_and(|receipt| receipt.duplicate);
        let is_repeated =
            || world.exempts(Exemption::RepeatedWrite, write, is_duplicate || !is_acknowledged(world, write, copy));
        let (ledger, mut expiry) = (&world.ghost.ledger, expiry);
        if ledger.stamp(expiry).closes() && *path(copy) != string_path() {
            // Several removals can close one expiry. Each repeats the time of the row that has set it.
            let hlc = ledger.stamp(expiry).hlc;
            let rows = ledger
                .writes_to(key, path(expiry))
                .filter(|it| ledger.content(it).is_some() && ledger.stamp(it).hlc == hlc);
            let (mut closures, originals): (Vec<&Change>, Vec<&Change>) =
                rows.partition(|it| ledger.stamp(it).closes());
            closures.retain(|it| {
                evidence.writer(it).is_some_and(|it| it.end == End::Acked && it.ended_us < write.begun_us)
            });
            if !closures.is_empty() {
                let is_known = closures.iter().any(|closure| {
                    must_know(evidence, write, copy, closure) || majorities_intersect(evidence, write, copy, closure)
                });
                if world.exempts(Exemption::UnseenDeletion, write, !is_known) || is_repeated() {
                    return Ok(false);
                }
                return Err(format!("an entry has joined a generation that {closures:?} had closed"));
            }
            // These removals may be ordered after the write, but an earlier `DEL` may have closed nothing.
            expiry = originals.into_iter().max_by_key(|it| ledger.stamp(it)).unwrap_or(expiry);
        }
        let is_between = |deletion: &&&Call| expiry.at_us < deletion.begun_us && deletion.ended_us < write.begun_us;
        let Some(deletion) = self.deletions.get(key).and_then(|all| all.iter().find(is_between)) else {
            return Ok(true);
        };
        let generation = evidence.generation(copy);
        let shares_generation = |other: &Change| {
            let first = evidence.generation(other);
            let lineage = successors(first, |it| Some(it.successor()));
            first.is_none() || lineage.take(LINEAGE_MAX).any(|it| Some(it) == generation)
        };
        let mut anchors = self.copies[key].clone();
        anchors.retain(|it| it.log.op_id != copy.log.op_id && it.at_us <= write.ended_us && shares_generation(it));
        let was_live = |anchor: &&'a Change| evidence.removals(anchor).all(|removal| removal.at_us >= write.begun_us);
        if anchors.iter().rev().filter(|anchor| anchor.at_us < write.begun_us).any(was_live) {
            return Ok(true);
        }
        let is_known = |change: &Change| must_know(evidence, write, copy, change);
        anchors.retain(|anchor| !evidence.removals(anchor).any(is_known));
        let is_rival = |anchor: &&Change| {
            anchor.node != copy.node
                && anchor.at_us > deletion.begun_us
                && evidence.writer(anchor).is_some_and(|other| other.ended_us >= write.begun_us)
        };
        let is_unseen = !is_known(expiry) || anchors.iter().any(|anchor| anchor.at_us <= copy.at_us);
        if world.exempts(Exemption::InheritedExpiry, write, anchors.iter().any(is_rival))
            || world.exempts(Exemption::UnseenDeletion, write, is_unseen)
            || is_repeated()
        {
            return Ok(false);
        }
        Err(format!("an entry has expired by {expiry:?}, although it was added after {deletion:?}"))
    }
}

/// Returns true if a majority of the owners has acknowledged `closure`, and then `write`. A fallback node's increment
/// skips the placement check, and does not count.
fn majorities_intersect(evidence: &Evidence, write: &Call, copy: &Change, closure: &Change) -> bool {
    let world = evidence.look.world;
    let (Some(removal), Some(receipt)) = (evidence.writer(closure), &write.receipt) else { return false };
    let is_majority = |owners: usize| owners * 2 > usize::from(world.plan.replicas);
    let has_majority = |call: &Call| {
        call.receipt.as_ref().is_some_and(|it| !it.duplicate && !it.is_degraded() && is_majority(it.owners()))
    };
    let is_fallback = |view: &View| !view.is_owner(copy.dot.0, world.nodes[copy.node].id);
    !(path(copy).component.counts() && any_view_between(world, write.begun_us, write.ended_us, is_fallback))
        && has_majority(removal)
        && has_majority(write)
        && is_acknowledged(world, removal, closure)
        && (!plan::needs_pre_read(write.op()) || is_majority(owners_read(world, write.request.consistency, receipt)))
        && !has_lost_copy(world, removal, write.ended_us)
}

/// Returns true if the coordinator of `copy` had `change` when `write` began, or has asked an owner that had it.
fn must_know(evidence: &Evidence, write: &Call, copy: &Change, change: &Change) -> bool {
    let world = evidence.look.world;
    let (Some(earlier), Some(receipt)) = (evidence.writer(change), &write.receipt) else { return false };
    let owners =
        || receipt.acks.iter().filter(|ack| ack.stand_in_for.is_none()).filter_map(|ack| world.number_of(ack.node));
    let had_it = |node| world.ghost.logged_us(node, change.dot).is_some_and(|at_us| at_us < write.begun_us);
    let is_checked_by_owners = matches!(write.op(), Op::Increment { .. } | Op::HashIncrement { .. })
        || matches!(write.op().operation(), Operation::Set(SetOp::Add(_)) | Operation::Hash(HashOp::Set { .. }));
    // The level of the earlier write does not matter once so many owners have it that no pre-read can avoid them all.
    let has_spread = || {
        let can_avoid = |view: &View| {
            let all = view.owners(change.dot.0).filter_map(|owner| world.number_of(owner));
            // `owners_read` assumes the plan's number of owners, and a layout can have fewer.
            let spared = usize::from(world.plan.replicas).saturating_sub(view.owner_count());
            all.filter(|node| !had_it(*node)).count() + spared >= owners_read(world, write.request.consistency, receipt)
        };
        !receipt.duplicate
            && !receipt.is_degraded()
            && matches!(write.op().operation(), Operation::Sorted(_) | Operation::List(_) | Operation::Stream(_))
            && !any_view_between(world, write.begun_us, write.ended_us, can_avoid)
    };
    let has_asked = || match is_checked_by_owners {
        true => {
            earlier.ended_us < write.begun_us
                && write.owner_acks() * 2 > world.plan.replicas.into()
                && owners().any(had_it)
        }
        false => is_acknowledged(world, earlier, change) && must_have_seen(world, write, earlier) || has_spread(),
    };
    // A coordinator obeys its own closed row, whatever the other owners have lost.
    let has_kept_closure = world.ghost.ledger.stamp(change).closes()
        && had_it(copy.node)
        && is_intact_owner(world, copy.node, &write.request.key, (change.at_us, write.ended_us));
    owners().any(|node| node == copy.node)
        && (had_it(copy.node) || has_asked())
        && (has_kept_closure || !has_lost_copy(world, earlier, write.ended_us))
}
