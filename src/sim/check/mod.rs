//! What must hold. One file for each promise; each says on top what it does and does not verify.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::history::{Call, End};
use super::world::World;
use crate::data::consistency::{Consistency, Level, Receipt};
use crate::data::id::Partition;
use crate::data::object::Object;
use crate::data::op::Key;
use crate::data::path::parse_row_key;
use crate::data::row::Row;
use crate::storage::{Space, Storage, StoreError};
use crate::wire::codec;

pub mod answers;
pub(crate) mod availability;
pub mod convergence;
pub mod counters;
pub mod endings;
pub mod floors;
pub(crate) mod late_writes;
pub(crate) mod limiters;
pub mod reads;
pub mod receipts;
pub mod registers;
pub mod rows;
pub mod scans;
pub mod sets;
pub mod siblings;

/// A promise that was broken: which checker says so, when, and the particulars.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Violation {
    pub checker: &'static str,
    pub at_us: u64,
    pub message: String,
}

/// Runs every checker of the final state.
pub fn final_state(world: &World) -> Result<(), (&'static str, String)> {
    let objects = objects(world);
    counters::check(world, &objects).map_err(|message| ("counters", message))?;
    sets::check(world, &objects).map_err(|message| ("sets", message))?;
    registers::check(world, &objects).map_err(|message| ("registers", message))?;
    endings::check(world, &objects).map_err(|message| ("endings", message))?;
    limiters::check(world, &objects).map_err(|message| ("limiters", message))?;
    siblings::check(world, &objects).map_err(|message| ("siblings", message))
}

/// Runs every checker of what clients were told while things were under way.
pub fn told(world: &World) -> Result<(), (&'static str, String)> {
    counters::reads(world).map_err(|message| ("counters", message))?;
    late_writes::check(world).map_err(|message| ("late_writes", message))?;
    reads::check(world).map_err(|message| ("reads", message))
}

/// Who looks at what stands: a client's read, or whoever reads the disks in the end.
pub struct Look<'a> {
    pub world: &'a World,
    read: Option<&'a Call>,
}

impl<'a> Look<'a> {
    pub fn last(world: &'a World) -> Self {
        Self { world, read: None }
    }

    pub fn of(world: &'a World, read: &'a Call) -> Self {
        Self { world, read: Some(read) }
    }

    /// Must it have met what this did, or what came in its place?
    pub fn must_meet(&self, call: &Call) -> bool {
        match self.read {
            Some(read) => meets(self.world, read, call),
            None => call.end == End::Acked && !self.world.ghost.is_lost(call.op_id()),
        }
    }

    /// May it have met any of it?
    pub fn may_meet(&self, call: &Call) -> bool {
        self.read.is_none_or(|read| call.begun_us <= read.ended_us)
    }

    /// Is what a removal took from `victim` on gone wherever it looked? A removal names what it sees. What another had taken before, it does
    /// not, and whoever missed that other has it still: of all that may have taken it the look must have met each.
    pub fn missed_none<'c>(&self, removal: &Call, victim: &Call, mut all: impl Iterator<Item = &'c Call>) -> bool {
        let may_have_taken = |other: &Call| other.ended_us >= victim.begun_us && other.begun_us <= removal.ended_us;
        self.read.is_none() || all.all(|other| !may_have_taken(other) || self.must_meet(other))
    }

    /// Is it the last look, when all owners hold the same?
    pub fn is_last(&self) -> bool {
        self.read.is_none()
    }

    /// From when to when it looked, by a clock that is right.
    pub fn wall_ms(&self) -> (u64, u64) {
        match self.read {
            Some(read) => (self.world.wall_at(read.begun_us), self.world.wall_at(read.ended_us)),
            None => (self.world.wall_ms(0), self.world.wall_ms(0)),
        }
    }
}

/// Returns true if the read must reflect the write, because an owner that answered the read had acknowledged the write.
///
/// The rule survives the loss of one node's data after the write: until that node has caught up, a receipt must not list it
/// as an owner unless every owner answered.
pub fn meets(world: &World, read: &Call, call: &Call) -> bool {
    call.end == End::Acked
        && call.ended_us < read.begun_us
        && call.owner_acks() + read.owner_acks() > usize::from(world.plan.replicas)
        && world.ghost.is_single(call.op_id())
        && !world.ghost.forgot_between(call.begun_us, call.ended_us)
        && nodes_that_lost_data(world, call.ended_us, read.ended_us) <= 1
}

fn nodes_that_lost_data(world: &World, from_us: u64, to_us: u64) -> usize {
    let losses = world.ghost.losses.iter().filter(|(at_us, _)| (from_us..=to_us).contains(at_us));
    losses.map(|(_, node)| node).collect::<BTreeSet<_>>().len()
}

/// Must the removal have seen this addition, whole?
pub fn must_have_seen(world: &World, remove: &Call, add: &Call) -> bool {
    let replicas = usize::from(world.plan.replicas);
    // Stand-ins may have answered in the place of owners.
    let heard_all = |receipt: &Receipt| receipt.missing.is_empty();
    let reads = match remove.request.consistency {
        Consistency { read: Level::All, owners_only, .. }
            if owners_only || remove.receipt.as_ref().is_some_and(heard_all) =>
        {
            replicas
        }
        consistency if consistency.read == Level::LocalQuorum => return false,
        consistency if consistency.owners_only => usize::from(consistency.read.needed(world.plan.replicas)),
        _ => return false,
    };
    // What found nothing to remove stands on another removal, which may be lost with the power later than this was answered.
    let until_us = match &remove.receipt {
        Some(receipt) if receipt.unchanged => u64::MAX,
        _ => remove.ended_us,
    };
    remove.end == End::Acked
        && add.end == End::Acked
        && add.ended_us < remove.begun_us
        && add.owner_acks() + reads > replicas
        && world.ghost.is_single(add.op_id())
        // A removal that was repeated is the earlier one's: judged when it was first tried, and so it is here.
        && remove.receipt.as_ref().is_some_and(|receipt| !receipt.duplicate)
        && !world.ghost.is_lost(remove.op_id())
        && !world.ghost.forgot_between(add.begun_us, until_us)
}

/// The rows of every key, as its first owner holds them. All owners hold the same when this is asked.
pub type Objects = BTreeMap<Key, Object>;

pub fn objects(world: &World) -> Objects {
    let view = world.view_of(0);
    let mut objects = Objects::new();
    for partition in (0..world.plan.partitions).map(Partition) {
        let Some(owner) = view.owners(partition).next().and_then(|owner| world.number_of(owner)) else { continue };
        for (at, value) in rows(world, owner, partition) {
            let Some((_, _, key, path)) = parse_row_key(&at) else { continue };
            let Ok(row) = codec::decode::<Row>(&value, 1 << 20) else { continue };
            objects.entry(key).or_default().rows.insert(path, row);
        }
    }
    objects
}

/// A partition's rows on a node's disk, as bytes.
pub fn rows(world: &World, node: usize, partition: Partition) -> BTreeMap<Bytes, Bytes> {
    rows_on(&world.nodes[node].disk, partition).expect("disks are whole when the final state is checked")
}

fn rows_on(disk: &dyn Storage, partition: Partition) -> Result<BTreeMap<Bytes, Bytes>, StoreError> {
    let mut rows = BTreeMap::new();
    let from = partition.0.to_be_bytes();
    let to = (partition.0 + 1).to_be_bytes();
    disk.scan(Space::Rows, &from, &to, &mut |key, value| {
        rows.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
        true
    })?;
    Ok(rows)
}
