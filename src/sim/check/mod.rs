//! The simulator's checkers, one file per guarantee. Each file begins with the rules that it does and does not verify.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::history::{Call, End};
use super::plan::Kind;
use super::world::World;
use crate::data::collect::CollectTree;
use crate::data::consistency::{Consistency, Level, Receipt};
use crate::data::id::Partition;
use crate::data::object::Object;
use crate::data::op::Key;
use crate::data::path::parse_row_key;
use crate::data::row::Row;
use crate::node::replies::REPLIES;
use crate::ring::view::View;
use crate::sim::exemption::Exemption;
use crate::storage::{Space, Storage, StoreError};
use crate::wire::codec;

mod after_serial;
pub mod answers;
mod attempts;
pub(crate) mod availability;
pub(crate) mod backups;
mod collections;
pub mod convergence;
pub mod counters;
mod duplicates;
mod entries;
pub mod expiry;
pub(crate) mod fates;
pub mod floors;
pub(crate) mod full_syncs;
mod inclusion;
mod inheritance;
pub(crate) mod late_writes;
pub(crate) mod latency;
pub(crate) mod layouts;
pub(crate) mod limiters;
mod lists;
mod model;
pub(crate) mod operation_ids;
pub(crate) mod proofs;
pub mod reads;
pub mod receipts;
pub mod registers;
pub mod rows;
pub mod scans;
pub(super) mod serial;
pub mod sets;
pub mod siblings;
pub(crate) mod snapshots;
pub(crate) mod sorted_sets;
mod stream_model;
pub(crate) mod streams;
pub(crate) mod units;
pub(crate) mod votes;

/// A broken guarantee: the checker that detected it, the simulated time and a description.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Violation {
    pub checker: &'static str,
    pub at_us: u64,
    pub message: String,
}

/// Runs every checker of the final state, and returns the name and message of the first that fails.
pub fn final_state(world: &World) -> Result<(), (&'static str, String)> {
    let objects = objects(world);
    serial::check(world).map_err(|message| ("serial", message))?;
    after_serial::check(world).map_err(|message| ("serial", message))?;
    counters::check(world, &objects).map_err(|message| ("counters", message))?;
    sets::check(world, &objects).map_err(|message| ("sets", message))?;
    registers::check(world, &objects).map_err(|message| ("registers", message))?;
    expiry::check(world, &objects).map_err(|message| ("endings", message))?;
    lists::check(world, &objects).map_err(|message| ("lists", message))?;
    sorted_sets::check(world, &objects).map_err(|message| ("sorted_sets", message))?;
    siblings::check(world, &objects).map_err(|message| ("siblings", message))
}

/// Runs every checker of the replies that clients received during the run.
pub fn told(world: &World) -> Result<(), (&'static str, String)> {
    counters::reads(world).map_err(|message| ("counters", message))?;
    inclusion::check(world)?;
    sorted_sets::reads(world).map_err(|message| ("sorted_sets", message))?;
    late_writes::check(world).map_err(|message| ("late_writes", message))?;
    // This must precede the final requests, which write to every key.
    limiters::check(world, &objects(world)).map_err(|message| ("limiters", message))?;
    reads::check(world).map_err(|message| ("reads", message))
}

/// One observation of the store's state that a checker validates: either a client's read or the final disk contents.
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

    /// Returns true if this observation (a client's read, or the final state) must reflect the write `call`, or a later
    /// write that replaced it.
    pub fn must_meet(&self, call: &Call) -> bool {
        match self.read {
            Some(read) if read.op().is_read() => meets(self.world, read, call),
            Some(write) => must_have_seen(self.world, write, call),
            None => call.end == End::Acked && !is_lost(self.world, call),
        }
    }

    /// Returns true if the write `call` started early enough for this observation (a client's read, or the final state)
    /// to reflect it.
    pub fn may_meet(&self, call: &Call) -> bool {
        self.read.is_none_or(|read| call.begun_us <= read.ended_us)
    }

    /// Returns true if this observation must reflect each operation in `all` that may have removed the write `victim`
    /// before `removal` ended. Always true for the final state.
    ///
    /// Only then must the victim be gone. If another operation removed it first, `removal` did not see it and does not
    /// remove it, so a replica that missed the other operation still holds it.
    pub fn missed_none<'c>(&self, removal: &Call, victim: &Call, mut all: impl Iterator<Item = &'c Call>) -> bool {
        let may_have_taken = |other: &Call| other.ended_us >= victim.begun_us && other.begun_us <= removal.ended_us;
        let is_single = |call: &Call| self.world.ghost.is_single(call.op_id());
        let has_all = self.read.is_none()
            || (is_single(victim) || self.must_meet(victim))
                && all.all(|other| !may_have_taken(other) || is_single(other) && self.must_meet(other));
        !self.world.exempts(Exemption::LaggingOwner, victim, !has_all)
    }

    /// Returns true if this is the observation of the final, converged state.
    pub fn is_last(&self) -> bool {
        self.read.is_none()
    }

    /// Returns the most by which any clock has differed from the true time until the observation ended.
    fn clock_error_ms(&self) -> u64 {
        self.world.clock_error_ms(self.read.map_or(self.world.now_us, |read| read.ended_us))
    }

    /// Returns the true wall-clock times at which the observation started and ended, in milliseconds.
    pub fn wall_ms(&self) -> (u64, u64) {
        match self.read {
            Some(read) => (self.world.wall_at(read.begun_us), self.world.wall_at(read.ended_us)),
            None => (self.world.wall_ms(0), self.world.wall_ms(0)),
        }
    }
}

fn is_lost(world: &World, write: &Call) -> bool {
    world.exempts(Exemption::AllCopiesLost, write, world.ghost.is_lost(write.op_id()))
}

/// Returns true if a node that may have held the key of `write` lost data between the start of that write and `until_us`.
fn has_lost_copy(world: &World, write: &Call, until_us: u64) -> bool {
    let is_lost = has_holder_lost_data(world, &write.request.key, write.begun_us, until_us);
    world.exempts(Exemption::CopyLost, write, is_lost)
}

/// Returns true if `node` owns `key` throughout these times, and has lost no data since the first. Later losses count too,
/// because a fenced node is wiped only after the cluster has begun to ignore it.
pub(crate) fn is_intact_owner(world: &World, node: usize, key: &Key, (from_us, to_us): (u64, u64)) -> bool {
    let (partition, id) = (world.partition_of(key), world.nodes[node].id);
    !world.ghost.forgot_since(node, from_us)
        && !any_view_between(world, from_us, to_us, |view| !view.is_owner(partition, id) || !view.is_active(id))
        && !has_stale_reply(world, partition, from_us, to_us)
}

/// Returns true if a node has answered for `partition` between these times by a layout that the cluster had left.
fn has_stale_reply(world: &World, partition: Partition, from_us: u64, to_us: u64) -> bool {
    world.ghost.stale_replies.range((partition, from_us)..).next().is_some_and(|first| *first <= (partition, to_us))
}

/// Returns true if a node that may have held `key` between these times lost data between them.
pub(crate) fn has_holder_lost_data(world: &World, key: &Key, from_us: u64, to_us: u64) -> bool {
    let mut losses = world.ghost.losses.iter().filter(|(at_us, _)| (from_us..=to_us).contains(at_us));
    losses.any(|(_, node)| may_have_held(world, *node, key, from_us, to_us))
}

/// Returns true if `node` has stored a hint of `key`, or holds its partition in a layout that was in use between these times.
fn may_have_held(world: &World, node: usize, key: &Key, from_us: u64, to_us: u64) -> bool {
    let partition = world.partition_of(key);
    // A loss without a node stands for a reply by a layout that the cluster has left, and concerns only that reply's partition.
    let Some(id) = world.nodes.get(node).map(|node| node.id) else {
        return has_stale_reply(world, partition, from_us, to_us);
    };
    any_view_between(world, from_us, to_us, |view| view.is_holder(partition, id))
        || world.ghost.ledger.fallback_nodes.get(key).is_some_and(|nodes| nodes.contains(&node))
}

/// Returns true if a view that a member may have used between these times passes `test`.
fn any_view_between(world: &World, from_us: u64, to_us: u64, test: impl Fn(&View) -> bool) -> bool {
    let Some(moves) = &world.moves else { return test(world.placement()) };
    let record = &moves.at(from_us).record;
    let reached = record.attendance.absent.values().map(|absent| absent.reached).fold(record.settled, u64::min);
    let in_use = moves.epochs.range(reached.saturating_sub(1)..);
    in_use.take_while(|(_, it)| it.at_us <= to_us).any(|(_, it)| test(&it.view))
}

/// Returns true if `node` has lost data since `since_us`, and with it perhaps a vote, a promise or its cluster record.
fn has_forgotten(world: &World, node: usize, since_us: u64) -> bool {
    world.exempts_event(Exemption::ForgottenState, node as u64, world.ghost.forgot_since(node, since_us))
}

/// Returns true if a clock has been wrong by an hour. Timestamps can stay ahead after that clock is corrected.
fn has_clock_leapt(world: &World, until_us: u64) -> bool {
    let leap = world.plan.faults.iter().find(|fault| fault.kind == Kind::ClockLeap && fault.at_us <= until_us);
    leap.is_some_and(|leap| world.exempts_event(Exemption::WrongClock, leap.at_us, true))
}

/// Returns how often an increment may count. A coordinator's loss excuses no earlier read. It excuses the final state only
/// if it came before another owner could link the attempts, or has let a second total take the increment.
fn times_counted(look: &Look, increment: &Call) -> i64 {
    let (world, oracle, op_id) = (look.world, &look.world.ghost, increment.op_id());
    let partition = world.partition_of(&increment.request.key);
    let can_link = |node: usize| {
        let announced = world.nodes[node].shard(partition).and_then(|it| it.replica().announced(partition, op_id));
        (announced.is_some() || oracle.has_identified_attempts(node, op_id))
            && !oracle.forgot_since(node, increment.begun_us)
    };
    let is_exempt = oracle.may_be_nameless(op_id)
        && match look.read {
            Some(read) => oracle.has_coordinator_forgotten(op_id, read.ended_us),
            None => {
                let owners = world.placement().owners(partition);
                !owners.filter_map(|owner| world.number_of(owner)).any(can_link)
                    || oracle.ledger.changes_of(op_id).filter(|change| change.log.tally).count() > 1
            }
        };
    1 + i64::from(world.exempts(Exemption::IncrementCountedTwice, increment, is_exempt))
}

/// Returns the number of increments that a read may have counted twice.
fn doubted(world: &World, read: &Call) -> u32 {
    let count = read.receipt.as_ref().map_or(0, |receipt| receipt.doubted);
    world.exempts(Exemption::DoubtedIncrements, read, count > 0);
    count
}

/// Returns true if `read` must reflect the write `call`, because an owner that answered the read had acknowledged it.
///
/// This holds even if nodes lose their data after the write: until such a node has caught up, a receipt must not list
/// it as an owner unless every owner answered.
pub fn meets(world: &World, read: &Call, call: &Call) -> bool {
    call.end == End::Acked
        && call.ended_us < read.begun_us
        && intersect(world, call, read)
        && attempts::is_stored(world, call)
        && (!world.ghost.forgot_between(call.begun_us, read.ended_us)
            || survives_one_loss(world, read, call)
            || has_intact_copy(world, call, read.ended_us)
            || !has_lost_copy(world, call, read.ended_us))
}

/// Returns true if the receipts of two calls have an owner in common.
fn intersect(world: &World, one: &Call, other: &Call) -> bool {
    counted(world, one, one.owner_acks()) + counted(world, other, other.owner_acks()) > usize::from(world.plan.replicas)
}

/// Returns how many of the `owners` that have answered `call` count toward R + W > N. An absent member may serve the key by an
/// earlier layout, so only majorities intersect meanwhile. That does not apply if the receipt claims to have met a higher level.
fn counted(world: &World, call: &Call, owners: usize) -> usize {
    let has_absent_holder = |view: &View| view.absent_holders(world.partition_of(&call.request.key)).next().is_some();
    let majority = usize::from(world.plan.replicas) / 2 + 1;
    let misses_holder = call.receipt.as_ref().is_some_and(|it| it.is_degraded() || usize::from(it.needed) <= majority)
        && any_view_between(world, call.begun_us, call.ended_us, has_absent_holder);
    if misses_holder { owners.min(majority) } else { owners }
}

/// Returns the number of owners in the receipt of `write` that are intact throughout `span`.
fn intact_copies(world: &World, write: &Call, span: (u64, u64)) -> usize {
    let Some(receipt) = write.receipt.as_ref().filter(|it| !it.duplicate && !it.unchanged) else { return 0 };
    let owners =
        receipt.acks.iter().filter(|ack| ack.stand_in_for.is_none()).filter_map(|ack| world.number_of(ack.node));
    owners.filter(|node| is_intact_owner(world, *node, &write.request.key, span)).count()
}

/// Returns true if an owner in the receipt of `write` has kept it, so that every owner that loses it catches up again.
fn has_intact_copy(world: &World, write: &Call, until_us: u64) -> bool {
    intact_copies(world, write, (write.begun_us, until_us)) > 0
        && !has_holder_lost_data(world, &write.request.key, write.begun_us, write.ended_us)
}

/// The kind of request that must find an earlier write.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reader {
    /// A plain read at a strict quorum, which does not count an owner that is catching up.
    Strict,
    /// A request that may count such an owner toward its majority.
    AnyMajority,
}

/// Returns true if the losses of data during `span` can hide `write` from a reader, or can have made it run twice.
pub(crate) fn may_loss_hide(world: &World, write: &Call, reader: Reader, span: (u64, u64)) -> bool {
    let (key, op_id) = (&write.request.key, write.op_id());
    let is_kept = || {
        intact_copies(world, write, span) * 2 > usize::from(world.plan.replicas)
            && world.ghost.minted(op_id).all(|(_, node)| !world.ghost.forgot_since(node, span.0))
            || reader == Reader::Strict && has_intact_copy(world, write, span.1)
    };
    has_holder_lost_data(world, key, span.0, span.1) && (world.ghost.is_lost(op_id) || !is_kept())
}

/// Returns true if two owners held the write, the key still has several owners, and at most one node lost data between
/// then and the end of the read.
fn survives_one_loss(world: &World, read: &Call, call: &Call) -> bool {
    let losses = world.ghost.losses.iter().filter(|(at_us, _)| (call.ended_us..=read.ended_us).contains(at_us));
    call.owner_acks() > 1
        && read.receipt.as_ref().is_none_or(|receipt| world.fewest_owners_around(receipt.layout) > 1)
        && !world.ghost.forgot_between(call.begun_us, call.ended_us)
        && losses.map(|(_, node)| node).collect_tree::<BTreeSet<_>>().len() <= 1
}

/// Returns true if the removal is guaranteed to have observed every dot of the addition.
pub fn must_have_seen(world: &World, remove: &Call, add: &Call) -> bool {
    // A deduplicated retry observed the state at its first attempt, not at this one.
    let Some(receipt) = remove.receipt.as_ref().filter(|receipt| !receipt.duplicate) else { return false };
    if remove.end != End::Acked || add.end != End::Acked || add.ended_us >= remove.begun_us {
        return false;
    }
    // A removal that finds an entry gone relies on an earlier removal, which a later power cut may still lose.
    let ledger = &world.ghost.ledger;
    let relies_on_lost_removal = || {
        let mut removals = ledger.changes_of(add.op_id()).flat_map(|change| ledger.removals_of(change.dot));
        removals.any(|removal| world.ghost.is_dot_lost(removal.dot))
    };
    let read = counted(world, remove, owners_read(world, remove.request.consistency, receipt));
    counted(world, add, add.owner_acks()) + read > usize::from(world.plan.replicas)
        && attempts::has_one_effect(world, add)
        && !is_lost(world, remove)
        && !has_lost_copy(world, add, remove.ended_us)
        && !world.exempts(Exemption::EarlierRemovalLost, add, world.ghost.lost() > 0 && relies_on_lost_removal())
}

/// Returns the least number of owners that have answered the pre-read of a write.
fn owners_read(world: &World, consistency: Consistency, receipt: &Receipt) -> usize {
    match consistency.read {
        _ if receipt.unchanged => receipt.owners(),
        Level::LocalQuorum => 0,
        level if counts_only_owners(world, consistency) => level.needed(world.plan.replicas).into(),
        Level::All if receipt.missing.is_empty() => world.plan.replicas.into(),
        _ => 0,
    }
}

/// Returns true if no fallback node can answer in place of an owner.
fn counts_only_owners(world: &World, consistency: Consistency) -> bool {
    consistency.owners_only || !world.changes_layout() && world.nodes.len() == usize::from(world.plan.replicas)
}

/// The rows of every key of a client, read from its first owner after the replicas have converged.
pub type Objects = BTreeMap<Key, Object>;

pub fn objects(world: &World) -> Objects {
    let view = world.placement();
    let mut objects = Objects::new();
    for partition in (0..world.plan.partitions).map(Partition) {
        let Some(owner) = view.owners(partition).next().and_then(|owner| world.number_of(owner)) else { continue };
        for (at, value) in floors::read(world, owner, |disk| client_rows_on(disk, partition)) {
            let Some((_, _, key, path)) = parse_row_key(&at) else { continue };
            let Ok(row) = codec::decode::<Row>(&value, 1 << 20) else { continue };
            objects.entry(key).or_default().rows.insert(path, row);
        }
    }
    objects
}

/// Returns the encoded rows of a partition on a node's disk.
pub fn rows(world: &World, node: usize, partition: Partition) -> BTreeMap<Bytes, Bytes> {
    rows_on(&world.nodes[node].disk, partition).expect("disks are whole when the final state is checked")
}

fn rows_on(disk: &dyn Storage, partition: Partition) -> Result<BTreeMap<Bytes, Bytes>, StoreError> {
    select_rows(disk, partition, |_| true)
}

/// Returns a partition's rows without the stored replies. A row key has its namespace after a partition and a hash.
fn client_rows_on(disk: &dyn Storage, partition: Partition) -> Result<BTreeMap<Bytes, Bytes>, StoreError> {
    select_rows(disk, partition, |key| key.get(10..12) != Some(&REPLIES.0.to_be_bytes()[..]))
}

fn select_rows(
    disk: &dyn Storage,
    partition: Partition,
    is_wanted: fn(&[u8]) -> bool,
) -> Result<BTreeMap<Bytes, Bytes>, StoreError> {
    let mut rows = BTreeMap::new();
    let from = partition.0.to_be_bytes();
    let to = (partition.0 + 1).to_be_bytes();
    disk.scan(Space::Rows, &from, &to, &mut |key, value| {
        if is_wanted(key) {
            rows.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
        }
        true
    })?;
    Ok(rows)
}
