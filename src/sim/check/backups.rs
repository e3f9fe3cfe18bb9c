//! Checks a restore. All other checkers apply to the restored cluster too; they find reused dots and revived values.
//!
//! 1. A complete backup contains every write and removal that was acknowledged before it began.
//! 2. A partial backup contains those that a majority of the owners acknowledged.
//! 3. No write of the old cluster that the backup lacks ever reaches the restored cluster.
//!
//! Not checked: writes that were lost with a disk before the backup ended.

use std::collections::BTreeSet;

use super::super::history::End;
use super::super::oracle::{GlobalDot, Knowledge};
use super::super::world::World;
use super::attempts::{is_acknowledged, is_stored};
use super::{floors, rows_on};
use crate::data::collect::CollectTree;
use crate::data::id::{Incarnation, Partition};
use crate::data::row::Row;
use crate::sim::exemption::Exemption;
use crate::storage::Storage;
use crate::wire::codec;

/// Returns the dots that a backup must contain, each with the index of its operation in the history. `held` has one
/// element per disk: the dots that were on that disk when the backup began.
pub(crate) fn due(
    world: &World,
    held: &[Knowledge],
    (began_us, ended_us): (u64, u64),
    is_complete: bool,
) -> Vec<(GlobalDot, usize)> {
    let mut due = Vec::new();
    for (number, call) in world.history.calls.iter().enumerate() {
        if call.end != End::Acked || call.ended_us >= began_us {
            continue;
        }
        let is_covered = match is_complete {
            true => {
                let is_lost = world.ghost.losses.iter().any(|(at_us, node)| {
                    (began_us..=ended_us).contains(at_us)
                        && super::may_have_held(world, *node, &call.request.key, call.begun_us, ended_us)
                });
                !world.exempts_event(Exemption::CopyLost, began_us, is_lost)
            }
            false => {
                call.owner_acks() * 2 > usize::from(world.plan.replicas).min(world.nodes.len())
                    && call.receipt.as_ref().is_some_and(|receipt| !receipt.duplicate && !receipt.unchanged)
                    && !world.ghost.had_no_effect(call.op_id())
                    && !super::has_lost_copy(world, call, ended_us)
            }
        };
        if is_covered && is_stored(world, call) {
            // Only the last round of a write has certainly reached the nodes in its receipt.
            let changes = || world.ghost.ledger.changes_of(call.op_id()).filter(|it| is_acknowledged(world, call, it));
            let last_us = changes().map(|change| change.at_us).max();
            let dots = changes().filter(|change| Some(change.at_us) == last_us).map(|change| change.dot);
            due.extend(dots.filter(|dot| held.iter().any(|disk| disk.has(*dot))).map(|dot| (dot, number)));
        }
    }
    due
}

/// Checks that every dot in `due`, the writes that the backup must contain, is on at least one `restored` disk.
pub(crate) fn contains(world: &World, restored: &[Knowledge], due: &[(GlobalDot, usize)]) -> Result<(), String> {
    match due.iter().find(|(dot, _)| !restored.iter().any(|disk| disk.has(*dot))) {
        Some((dot, call)) => Err(format!("no restored disk has {dot:?} of {:?}", world.history.calls[*call])),
        None => Ok(()),
    }
}

/// Returns the dots of a disk's rows. An unfinished full sync leaves rows whose dots enter the causal context only later.
pub(crate) fn dots_in_rows(disk: &dyn Storage, partitions: u16) -> Vec<GlobalDot> {
    let of = |partition| {
        let rows = rows_on(disk, partition).expect("the copy has no faults").into_values();
        let rows = rows.filter_map(|value| codec::decode::<Row>(&value, 1 << 20).ok());
        rows.flat_map(|row| row.dots()).map(move |dot| (partition, dot))
    };
    (0..partitions).map(Partition).flat_map(of).collect()
}

/// Checks that a write of the old cluster that is missing from the backup never reaches the restored cluster.
pub(crate) struct RestoreChecker {
    /// The dots that the old cluster held and the backup lacks, except serial positions, which are used again.
    abandoned: BTreeSet<GlobalDot>,
}

impl RestoreChecker {
    /// `in_rows` holds the [dots of the restored rows](dots_in_rows).
    pub(crate) fn new(destroyed: &[Knowledge], restored: &[Knowledge], in_rows: &BTreeSet<GlobalDot>) -> Self {
        let dots = destroyed.iter().flat_map(Knowledge::dots).filter(|(_, dot)| dot.incarnation != Incarnation::SERIAL);
        Self {
            abandoned: dots
                .filter(|dot| !in_rows.contains(dot) && !restored.iter().any(|disk| disk.has(*dot)))
                .collect_tree(),
        }
    }

    pub(crate) fn check(&self, world: &World) -> Result<(), String> {
        for node in 0..world.nodes.len() {
            let held = floors::read(world, node, |disk| Knowledge::read(disk, world.plan.partitions));
            if let Some(dot) = self.abandoned.iter().find(|dot| held.has(**dot)) {
                return Err(format!("node {node} of the restored cluster has {dot:?}, which is not in the backup"));
            }
        }
        Ok(())
    }
}
