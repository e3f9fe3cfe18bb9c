//! Works out from the ledger whether an entry must be gone, or may be.
//!
//! An entry is one value, member, field, element or increment that a client has written. It has several copies if its write
//! ran twice or took a further round. Only a client's mutation or a client's TTL can end a copy.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Look;
use super::attempts::is_acknowledged;
use super::streams::id_at;
use crate::data::clock::Stamp;
use crate::data::collect::CollectTree;
use crate::data::id::OpId;
use crate::data::path::{Component, Path};
use crate::data::row::Generation;
use crate::data::types::Type;
use crate::sim::history::Call;
use crate::sim::ledger::Change;
use crate::sim::world::World;

/// The writes of the native clients and of the Redis frontends.
pub(super) type Writes<'a> = BTreeMap<OpId, &'a Call>;

pub(super) fn writes(world: &World) -> Writes<'_> {
    let calls = world.history.calls.iter().chain(world.frontend_writes());
    calls.filter(|call| !call.op().is_read()).map(|call| (call.op_id(), call)).collect_tree()
}

#[derive(Debug)]
pub(super) struct Entry<'a> {
    pub write: &'a Call,
    /// The mutations that have stored the entry, oldest first. There is at least one.
    pub copies: Vec<&'a Change>,
}

/// Identifies an entry among those of its write, in every attempt.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Slot<'a> {
    Row(&'a Path),
    Increment,
    /// The number of a list element, stream entry or sibling, whose path can differ between attempts.
    Element(usize),
}

/// Returns the row of a mutation that has stored an entry.
pub(super) fn path(copy: &Change) -> &Path {
    &copy.log.paths[0]
}

pub(super) fn is_element(path: &Path) -> bool {
    matches!(Type::of_path(path), Some(Type::List | Type::Siblings)) || id_at(path).is_some()
}

pub(super) fn string_path() -> Path {
    Path::new(Component::Register, Bytes::new())
}

impl<'a> Entry<'a> {
    /// Returns the entries that `write` has stored.
    pub fn all_of(world: &'a World, write: &'a Call) -> Vec<Self> {
        let mut slots = BTreeMap::<Slot, Vec<&Change>>::new();
        let mut elements = BTreeMap::<(usize, u64), usize>::new();
        // A removal from a stream may write its head.
        let adds = |it: &Change| !write.request.only_removes() || Type::of_path(path(it)) == Some(Type::Stream);
        // The history has a script's bundle in place of its commands, so only the row shows that a write was a `DEL`.
        let adds =
            |it: &Change| adds(it) && !world.ghost.ledger.content(it).is_some_and(|content| content.is_tombstone);
        for change in world
            .ghost
            .ledger
            .changes_of(write.op_id())
            .filter(|it| it.log.puts && adds(it) && it.log.key == write.request.key)
        {
            let path = path(change);
            let slot = match path.component {
                _ if change.log.tally => Slot::Increment,
                Component::Retry | Component::FieldRetry if path.op_id() == write.request.op_id => Slot::Increment,
                _ if is_element(path) => {
                    let count = elements.entry((change.node, change.at_us)).or_default();
                    *count += 1;
                    Slot::Element(*count)
                }
                Component::Register | Component::Flag | Component::Field | Component::Member => Slot::Row(path),
                _ => continue,
            };
            slots.entry(slot).or_default().push(change);
        }
        slots.into_values().map(|copies| Self { write, copies }).collect()
    }

    /// Returns the copy that the client's reply stands for, if that is known.
    pub fn acknowledged(&self, world: &World) -> Option<&'a Change> {
        self.copies.iter().copied().rfind(|copy| is_acknowledged(world, self.write, copy))
    }
}

/// A time at which a client has told a TTL generation to expire, or `None` for never.
#[derive(Clone, Copy)]
pub(super) struct Expiry<'a> {
    pub change: &'a Change,
    pub at_ms: Option<u64>,
    stamp: Stamp,
}

impl Expiry<'_> {
    /// An expiry row overrides the expiry with which a value has started its generation.
    fn rank(&self) -> (bool, Stamp) {
        (path(self.change).component == Component::Deadline, self.stamp)
    }

    /// Returns true if a write at `written_ms` precedes the expiry, or the command that has set it. No coordinator can
    /// join a value's generation without knowing the expiry that the value carries.
    fn covers(&self, written_ms: u64) -> bool {
        !self.rank().0 || self.at_ms.is_none_or(|at_ms| written_ms < at_ms || written_ms <= self.stamp.hlc.wall_ms())
    }
}

/// The mutations that an observation must reflect, or may.
pub(super) struct Evidence<'a> {
    pub look: Look<'a>,
    pub writes: &'a Writes<'a>,
}

impl<'a> Evidence<'a> {
    pub fn writer(&self, change: &Change) -> Option<&'a Call> {
        self.writes.get(&change.log.op_id?).copied()
    }

    pub fn may_reflect(&self, change: &Change) -> bool {
        self.look.read.is_none_or(|read| change.at_us <= read.ended_us)
    }

    /// The final state must reflect every mutation that a disk has kept, whether or not it was acknowledged.
    pub fn must_reflect(&self, change: &Change) -> bool {
        let world = self.look.world;
        if self.look.is_last() {
            return !world.ghost.is_dot_lost(change.dot);
        }
        self.writer(change).is_some_and(|write| self.look.must_meet(write) && is_acknowledged(world, write, change))
    }

    /// Returns the clients' mutations that remove, overwrite or reset `copy`. Those of its own write are among them.
    pub fn removals(&self, copy: &'a Change) -> impl Iterator<Item = &'a Change> {
        let (ledger, component) = (&self.look.world.ghost.ledger, path(copy).component);
        let replaces = move |other: &&Change| match component {
            Component::Register => ledger.stamp(other) > ledger.stamp(copy),
            Component::Retry | Component::FieldRetry => other.log.op_id != copy.log.op_id,
            _ => !other.log.tally && ledger.content(other).is_some_and(|it| it.resets_upto >= Some(copy.dot.1.counter)),
        };
        let is_named = matches!(component, Component::Flag | Component::Sibling | Component::Field | Component::Member);
        let in_row = (!is_named).then(|| ledger.writes_to(&copy.log.key, path(copy)).rev().filter(replaces));
        // A write that repeats an earlier removal may list its dots for other rows too, where they have no effect.
        let by_dot = ledger.removals_of(copy.dot).filter(move |removal| removal.log.paths.contains(path(copy)));
        let all = by_dot.chain(in_row.into_iter().flatten());
        all.filter(move |removal| removal.log.op_id.is_some() && self.may_reflect(removal))
    }

    /// Like [`Self::removals`], without those of the copy's own write.
    pub fn removals_by_others(&self, copy: &'a Change) -> impl Iterator<Item = &'a Change> {
        self.removals(copy).filter(move |removal| removal.log.op_id != copy.log.op_id)
    }

    pub fn may_be_removed(&self, copy: &'a Change) -> bool {
        // With a single owner, a counter's row can be garbage-collected in the batch that resets it.
        let ledger = &self.look.world.ghost.ledger;
        let is_unseen_reset = |it: &Change| !it.log.tally && it.at_us >= copy.at_us && ledger.content(it).is_none();
        self.removals_by_others(copy).next().is_some()
            || copy.log.tally && ledger.writes_to(&copy.log.key, path(copy)).any(is_unseen_reset)
    }

    /// Returns a removal or an expiry because of which the observation must not show `copy`.
    pub fn certain_end(&self, copy: &'a Change) -> Option<&'a Change> {
        // The tombstone of a flush is older than its mutation, so only a stored row shows which values it replaces.
        // Only the removals of a flush have no client.
        let has_known_effect = |removal: &&Change| {
            !removal.log.puts
                || self.look.world.ghost.ledger.content(removal).is_some()
                || self.writer(removal).is_some()
        };
        self.removals(copy)
            .filter(has_known_effect)
            .find(|removal| self.must_reflect(removal))
            .or_else(|| self.certain_expiry(copy))
    }

    pub fn generation(&self, copy: &Change) -> Option<Generation> {
        path(copy).generation().or_else(|| self.look.world.ghost.ledger.content(copy)?.generation)
    }

    /// Returns the expiries that clients have given to a generation of the key of `copy`.
    pub fn expiries(&self, copy: &Change, generation: Generation) -> Vec<Expiry<'a>> {
        let (ledger, key) = (&self.look.world.ghost.ledger, &copy.log.key);
        let starts = |value: &&Change| {
            ledger.content(value).is_some_and(|it| it.generation == Some(generation) && it.expiry_ms.is_some())
        };
        let values = (generation != Generation(0)).then(|| ledger.writes_to(key, &string_path()).filter(starts));
        let all = ledger.writes_to(key, &Path::deadline(generation)).chain(values.into_iter().flatten());
        all.filter(|change| change.log.op_id.is_some() && self.may_reflect(change))
            .filter_map(|change| {
                Some(Expiry { change, at_ms: ledger.content(change)?.expiry_ms, stamp: ledger.stamp(change) })
            })
            .collect()
    }

    /// Returns true if a TTL may have removed `copy`, provided that it was written at `written_ms`.
    pub fn may_be_expired(&self, copy: &Change, written_ms: u64) -> bool {
        let Some(mut generation) = self.generation(copy) else { return true };
        loop {
            let all = self.expiries(copy, generation);
            let is_replaced_in_time = |expiry: &Expiry| {
                all.iter().any(|other| {
                    other.rank() > expiry.rank()
                        && Some(other.stamp.hlc.wall_ms().max(other.change.wall_ms)) < expiry.at_ms
                        && self.must_reflect(other.change)
                })
            };
            // After a clock has stepped back, a later `EXPIRE` can have an earlier timestamp than the write.
            let follows = |expiry: &Expiry| expiry.covers(written_ms) || expiry.change.at_us > copy.at_us;
            let has_passed = |at_ms: u64| at_ms <= self.look.wall_ms().1 + 2 * self.look.clock_error_ms();
            if all.iter().rev().any(|it| follows(it) && it.at_ms.is_some_and(has_passed) && !is_replaced_in_time(it)) {
                return true;
            }
            if all.iter().all(|expiry| expiry.covers(written_ms)) {
                return false;
            }
            generation = generation.successor();
        }
    }

    /// Returns the time at which `copy` counts as written. A value never follows the expiry that its own command sets. A
    /// total has the time of its last increment, which is the earlier one if the clock has stepped back.
    pub fn written_ms(&self, copy: &Change) -> u64 {
        let ledger = &self.look.world.ghost.ledger;
        let own = copy.log.op_id.into_iter().flat_map(|op_id| ledger.changes_of(op_id));
        let row = ledger.writes_to(&copy.log.key, path(copy)).rev();
        let later = row.take_while(|it| copy.log.tally && it.dot != copy.dot).filter(|it| it.log.tally);
        own.filter_map(|change| ledger.content(change)?.expiry_ms?.checked_sub(1))
            .chain(later.map(|increment| increment.wall_ms))
            .fold(copy.wall_ms, u64::min)
    }

    /// Returns the time of the last increment in the total that holds `copy` or another attempt of it. Any other copy has
    /// its own time.
    pub fn last_written_ms(&self, copy: &Change) -> u64 {
        let world = self.look.world;
        let time = |change: &Change| change.wall_ms.max(world.wall_at(change.at_us));
        let is_increment = |it: &&Change| it.log.tally || it.log.op_id == copy.log.op_id;
        let Some(generation) = path(copy).generation() else { return time(copy) };
        let ledger = &world.ghost.ledger;
        let attempts = copy.log.op_id.into_iter().flat_map(|op_id| ledger.changes_of(op_id));
        let totals = attempts.filter(|it| it.log.tally && it.dot != copy.dot).map(path);
        let rows = totals.filter(|row| row.generation() == Some(generation)).chain([path(copy)]);
        rows.flat_map(|row| ledger.writes_to(&copy.log.key, row)).filter(is_increment).map(time).max().unwrap_or(0)
    }

    /// Returns the mutation whose TTL has certainly removed `copy`.
    pub fn certain_expiry(&self, copy: &Change) -> Option<&'a Change> {
        let latest = self.expiries(copy, self.generation(copy)?).into_iter().max_by_key(Expiry::rank)?;
        let error_ms = if self.look.is_last() { 0 } else { self.look.clock_error_ms() };
        // A value's own expiry disappears with that value.
        let applies = latest.rank().0 || latest.change.dot == copy.dot;
        let has_passed = latest.at_ms? + error_ms <= self.look.wall_ms().0;
        (applies && has_passed && self.must_reflect(latest.change) && latest.covers(self.last_written_ms(copy)))
            .then_some(latest.change)
    }
}
