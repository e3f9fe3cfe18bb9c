//! Decides whether a set of checkpoints is a backup, and derives what a cluster restored from them must contain.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use super::Inventory;
use crate::data::collect::CollectTree;
use crate::data::context::Context;
use crate::data::id::{NodeId, Partition};
use crate::ring::capability::Capability;
use crate::ring::record::{Phase, Record};
use crate::ring::view::View;

/// Fails unless a backup may be taken now. The cluster version must have backups. An eviction, or a layout
/// change past its copy phase, also forbids a backup: the members that serve reads may then lack acknowledged writes.
pub(crate) fn check_record(record: &Record) -> Result<(), &'static str> {
    if !record.has(Capability::Backups) {
        Err("backups need cluster version 6; run `tidewater upgrade finalize` first")
    } else if !record.evicted.is_empty() || record.phase().is_some_and(|phase| phase != Phase::Copy) {
        Err("a layout change is moving writes to new owners; wait for it with `tidewater layout show --wait`")
    } else {
        Ok(())
    }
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
    /// Selects the checkpoints that form a backup. If a member is missing, every partition needs checkpoints from a
    /// majority of its owners, not counting those still catching up. The error counts the partitions that fail this.
    ///
    /// A checkpoint is left out if any member has fenced its store (excluded it after a long absence). That store may
    /// have missed tombstones that were garbage-collected since. A restore clears fences, so deleted values could
    /// return.
    pub(crate) fn of(view: &View, checkpoints: &BTreeMap<NodeId, Inventory>) -> Result<Self, u32> {
        let is_fenced =
            |node: NodeId| checkpoints.values().any(|other| other.fences.contains(&(node, checkpoints[&node].store)));
        let included: BTreeSet<NodeId> = checkpoints.keys().copied().filter(|node| !is_fenced(*node)).collect_tree();
        let is_complete = view.layout.members.iter().all(|member| included.contains(&member.id));
        let has_caught_up = |node: NodeId, partition: Partition| {
            included.contains(&node)
                && checkpoints[&node]
                    .partitions
                    .get(usize::from(partition.0))
                    .is_some_and(|held| !held.is_bootstrapping)
        };
        if !is_complete {
            Self::check_majorities(view, has_caught_up)?;
        }
        Ok(Self { included, is_complete })
    }

    /// Counts the partitions for which `checkpoints` may lack a write that a majority of the owners acknowledged. Half
    /// of the owners intersect every majority: one of two is enough, and so are two of three.
    pub(crate) fn partitions_at_risk(view: &View, checkpoints: &BTreeMap<NodeId, Inventory>) -> usize {
        let is_at_risk = |number: &u16| {
            let copy_of = |node: NodeId| checkpoints.get(&node)?.partitions.get(usize::from(*number));
            let copies = view.owners(Partition(*number)).filter_map(copy_of).filter(|copy| !copy.is_bootstrapping);
            copies.count() * 2 < view.owner_count()
        };
        (0..view.layout.partitions).filter(is_at_risk).count()
    }

    /// Checks that `counts` is true for a majority of each partition's owners. The error counts the failing partitions.
    pub(crate) fn check_majorities(view: &View, counts: impl Fn(NodeId, Partition) -> bool) -> Result<(), u32> {
        let is_uncovered = |partition: &Partition| {
            view.owners(*partition).filter(|node| counts(*node, *partition)).count() * 2 <= view.owner_count()
        };
        match (0..view.layout.partitions).map(Partition).filter(is_uncovered).count() {
            0 => Ok(()),
            uncovered => Err(uncovered as u32),
        }
    }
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
    pub(crate) fn of(view: &View, checkpoints: &BTreeMap<NodeId, Inventory>) -> Self {
        let (mut contexts, mut least, mut most) = (Vec::new(), 0_u64, 0_u64);
        for number in 0..view.layout.partitions {
            let held_by = |node: NodeId| checkpoints.get(&node)?.partitions.get(usize::from(number));
            let mut all = Context::default();
            for held in checkpoints.keys().filter_map(|node| held_by(*node)) {
                all.join(&held.seen);
                all.join(&held.hinted);
            }
            // A mutation changes one key, so each dot that an owner lacks changes its number of keys by at most one.
            let owners = view.owners(Partition(number)).filter_map(held_by).filter(|held| !held.has_sync_rows);
            let closest = owners.map(|held| (held.seen.lacks(&all), held.lasting_keys, held.keys)).min();
            let (lacking, lasting_keys, keys) = closest.unwrap_or((u64::MAX, 0, 0));
            least += lasting_keys.saturating_sub(lacking);
            most = most.saturating_add(keys).saturating_add(lacking);
            contexts.push(all);
        }
        Self { contexts, keys: least..=most }
    }
}
