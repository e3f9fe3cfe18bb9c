//! Decides whether a set of checkpoints is a backup, and derives what a cluster restored from them must contain.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use super::Inventory;
use crate::data::collect::CollectTree;
use crate::data::context::Context;
use crate::data::id::{NodeId, Partition};
use crate::ring::record::{Phase, Record};
use crate::ring::view::View;

/// Fails unless a backup may be taken now.
pub(crate) fn check_record(record: &Record) -> Result<(), &'static str> {
    if record.is_founded() {
        Ok(())
    } else {
        Err("this new cluster waits for a member, which `tidewater status` names")
    }
}

/// Returns the phase of a change in which the other layout's owners may alone have a write. A backup is then partial: the layout
/// that serves reads has every write that a majority acknowledged, and only that layout is restored.
pub(crate) fn late_phase(record: &Record) -> Option<Phase> {
    record.phase().filter(|phase| *phase != Phase::Copy)
}

/// Returns true if a restore deletes the copies that the members of a backup in `phase` have as co-owners. Those vote on serial
/// writes, and so may have a position that no owner's checkpoint shows, and that the restored owners would use again.
pub(super) fn drops_co_owners(phase: Option<Phase>) -> bool {
    phase.is_some_and(|phase| (Phase::Dual..Phase::Release).contains(&phase))
}

/// The members whose checkpoints form a backup.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Coverage {
    pub included: BTreeSet<NodeId>,
    /// True if every member is included. The backup then has every write that was acknowledged before it began.
    /// Otherwise it has those that a majority of the owners acknowledged.
    pub is_complete: bool,
}

impl Coverage {
    /// Selects the checkpoints that form a backup. If a member is missing, every partition needs checkpoints from half
    /// of its owners, not counting those still catching up. The error counts the partitions that fail this.
    ///
    /// A checkpoint is left out if any member has fenced its store (excluded it after a long absence). That store may
    /// have missed tombstones that were garbage-collected since. A restore clears fences, so deleted values could
    /// return.
    pub(crate) fn of(view: &View, checkpoints: &BTreeMap<NodeId, Inventory>) -> Result<Self, u32> {
        let is_fenced =
            |node: NodeId| checkpoints.values().any(|other| other.fences.contains(&(node, checkpoints[&node].store)));
        let included: BTreeSet<NodeId> = checkpoints.keys().copied().filter(|node| !is_fenced(*node)).collect_tree();
        let has_all = view.layout.members.iter().all(|member| included.contains(&member.id));
        let is_complete = has_all && view.phase().is_none_or(|phase| phase == Phase::Copy);
        if !is_complete {
            Self::check_halves(view, |node, at| included.contains(&node) && has_caught_up(checkpoints, node, at))?;
        }
        Ok(Self { included, is_complete })
    }

    /// Fails if `checkpoints` may lack a write that a majority of the owners acknowledged. The error counts such partitions.
    pub(crate) fn check_checkpoints(view: &View, checkpoints: &BTreeMap<NodeId, Inventory>) -> Result<(), u32> {
        Self::check_halves(view, |node, partition| has_caught_up(checkpoints, node, partition))
    }

    /// Checks that `counts` is true for half of each partition's owners. Those intersect every majority: one of two is
    /// enough, and so are two of three. The error counts the failing partitions.
    pub(crate) fn check_halves(view: &View, counts: impl Fn(NodeId, Partition) -> bool) -> Result<(), u32> {
        let needed = view.owner_count().div_ceil(2);
        let is_uncovered =
            |partition: &Partition| view.owners(*partition).filter(|node| counts(*node, *partition)).count() < needed;
        match (0..view.layout.partitions).map(Partition).filter(is_uncovered).count() {
            0 => Ok(()),
            uncovered => Err(uncovered as u32),
        }
    }
}

fn has_caught_up(checkpoints: &BTreeMap<NodeId, Inventory>, node: NodeId, partition: Partition) -> bool {
    let copy = checkpoints.get(&node).and_then(|inventory| inventory.partitions.get(usize::from(partition.0)));
    copy.is_some_and(|copy| !copy.is_bootstrapping)
}

/// The contents of a restored cluster once its replicas have converged.
pub(crate) struct Expected {
    /// For each partition, the dots that every owner must have applied.
    pub contexts: Vec<Context>,
    /// The possible numbers of live keys. The range is wider than one number if keys expire, if some keys are large, or
    /// if the checkpoints differ because the cluster was under load.
    pub keys: RangeInclusive<u64>,
}

impl Expected {
    /// `phase` is that of the layout change during which the backup was taken.
    pub(crate) fn of(view: &View, phase: Option<Phase>, checkpoints: &BTreeMap<NodeId, Inventory>) -> Self {
        let (mut contexts, mut least, mut most) = (Vec::new(), 0_u64, 0_u64);
        for number in 0..view.layout.partitions {
            let held_by = |node: NodeId| checkpoints.get(&node)?.partitions.get(usize::from(number));
            let (mut all, mut possible) = (Context::default(), Context::default());
            for (node, held) in checkpoints.keys().filter_map(|node| Some((*node, held_by(*node)?))) {
                // A restore keeps another node's copy if it is an old one, and not that of a co-owner.
                let is_kept = view.is_owner(Partition(number), node) || !drops_co_owners(phase);
                if is_kept { &mut all } else { &mut possible }.join(&held.seen);
                all.join(&held.hinted);
            }
            possible.join(&all);
            // A mutation changes one key, so each dot that an owner lacks changes its number of keys by at most one.
            let owners = view.owners(Partition(number)).filter_map(held_by).filter(|held| !held.has_sync_rows);
            let closest = owners.map(|held| (held.seen.lacks(&possible), held.lasting_keys, held.keys)).min();
            let (lacking, lasting_keys, keys) = closest.unwrap_or((u64::MAX, 0, 0));
            least += lasting_keys.saturating_sub(lacking);
            most = most.saturating_add(keys).saturating_add(lacking);
            contexts.push(all);
        }
        Self { contexts, keys: least..=most }
    }
}
