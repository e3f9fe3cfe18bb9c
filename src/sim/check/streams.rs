//! Checks the streams `E` and `I` of `sim::stream_load`. Serial streams are replayed on a model instead (`serial`).
//!
//! 1. An `XADD` stores the ID that it returns, and no other returns that ID. Only a command that names or trims an entry
//!    removes it. `fates` requires every other acknowledged entry to be present.
//! 2. The IDs of two successive `XADD`s with intersecting quorums ascend.
//! 3. A range is ordered, and reflects the writes whose quorums it intersects. It skips an entry, or a group repeats one, only
//!    if two coordinators were involved.
//! 4. After a last read, the group has delivered every remaining entry or holds it pending.
//! 5. A trim leaves at least `MAXLEN` entries.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::entries::{self, Writes, path};
use super::{Look, Objects, has_clock_leapt, is_intact_owner, objects};
use crate::data::collect::CollectTree;
use crate::data::consistency::Level;
use crate::data::list::End;
use crate::data::object::Object;
use crate::data::op::{Key, Op, Reply, RequestError};
use crate::data::path::Path;
use crate::data::section::Section;
use crate::data::stream::{self, Entry, Keep, Span, StreamId, StreamOp, Trim};
use crate::data::stream_group::{GroupAction, GroupReply};
use crate::sim::exemption::Exemption;
use crate::sim::history::Call;
use crate::sim::ledger::Change;
use crate::sim::stream_load::{GROUP, added_id, group_action, on_group, returned, stream_op};
use crate::sim::world::World;

/// The entry that one attempt of an `XADD` has stored.
#[derive(Debug)]
struct Stored<'a> {
    id: StreamId,
    fields: Vec<Bytes>,
    add: &'a Call,
    change: &'a Change,
    /// True if no other attempt can supersede the entry, and it was not lost.
    is_single: bool,
    removals: Vec<&'a Change>,
}

/// The history of one stream.
struct Stream<'a> {
    world: &'a World,
    key: &'a Key,
    calls: Vec<&'a Call>,
    writes: &'a Writes<'a>,
    /// In the order of the IDs.
    stored: Vec<Stored<'a>>,
}

fn is_checked(key: &Key) -> bool {
    matches!(key.bytes.first(), Some(b'E' | b'I'))
}

pub(super) fn id_at(path: &Path) -> Option<StreamId> {
    StreamId::from_bytes(&Section::ENTRIES.name_at(path)?)
}

fn live_entries(object: &Object, wall_ms: u64) -> Vec<Entry> {
    let ids: BTreeSet<StreamId> = object.rows.keys().filter_map(id_at).collect_tree();
    ids.into_iter().flat_map(|id| Entry::all_at(object, id, wall_ms)).collect()
}

/// Returns the reads of a converged stream, each with the reply that its rows require.
pub(super) fn final_reads(object: &Object, wall_ms: u64) -> [(Op, Reply); 2] {
    let entries = live_entries(object, wall_ms);
    let length = Reply::Integer(entries.chunk_by(|one, other| one.id == other.id).count() as i64);
    let pairs = Reply::Pairs(entries.into_iter().map(|entry| (entry.id.to_bytes(), entry.value)).collect());
    [(Op::from(StreamOp::Length), length), (Op::from(StreamOp::Range(Span::ALL)), pairs)]
}

/// Makes the last read of each group in a converged cluster, and then checks all rules.
pub(crate) fn drain_and_check(world: &mut World) -> Result<(), String> {
    let all = world.history.calls.iter().map(|call| &call.request.key);
    let keys: BTreeSet<Key> = all.filter(|key| is_checked(key)).cloned().collect_tree();
    // A pending row from the last read must not hide that the read has omitted its entry.
    let before = if keys.is_empty() { Objects::new() } else { objects(world) };
    for key in &keys {
        let is_drained = drain(world, key)?;
        world.count("sim_groups_drained", is_drained.into());
        let writes = entries::writes(world);
        let stream = Stream::new(world, key, &writes);
        stream.check_ids()?;
        stream.stored.iter().try_for_each(|entry| stream.check_removal(entry))?;
        stream.calls.iter().try_for_each(|call| stream.check_range(call))?;
        stream.check_group(before.get(key).filter(|_| is_drained))?;
    }
    Ok(())
}

/// Reads the stream's group until it delivers nothing. Returns false if it has no group that can be read.
fn drain(world: &mut World, key: &Key) -> Result<bool, String> {
    let rows = world.ghost.ledger.writes_to(key, &Section::GROUPS.path(GROUP));
    let lost = Vec::from_iter(rows.map(|row| world.ghost.is_dot_lost(row.dot)));
    if lost.iter().all(|is_lost| *is_lost) {
        return Ok(false);
    }
    for node in world.members().into_iter().cycle().take(world.history.calls.len() + 1) {
        let read = on_group(GroupAction::Read { consumer: "last".into(), count: 20, no_ack: false });
        let number = world.ask(node, key.clone(), read);
        while world.violation.is_none() && world.is_calling() {
            world.run_until(world.now_us + 1_000);
        }
        let call = &world.history.calls[number];
        let is_ahead = matches!(call.refused, Some(RequestError::ClockAhead { .. }));
        match call.reply.as_ref().and_then(GroupReply::of) {
            Some(GroupReply::Delivered { entries, .. }) if entries.is_empty() => return Ok(true),
            Some(GroupReply::Delivered { .. } | GroupReply::Partial { .. }) => {}
            Some(_) if world.exempts(Exemption::AllCopiesLost, call, lost.contains(&true)) => return Ok(false),
            None if is_ahead && has_clock_leapt(world, world.now_us) => return Ok(false),
            reply => return Err(format!("the last read of a group gets {reply:?}: {call:?}")),
        }
    }
    Err(format!("the group of {key:?} never stops delivering"))
}

impl<'a> Stream<'a> {
    fn new(world: &'a World, key: &'a Key, writes: &'a Writes<'a>) -> Self {
        let (ledger, mut stored) = (&world.ghost.ledger, Vec::new());
        let calls = Vec::from_iter(world.history.calls.iter().filter(|call| call.request.key == *key));
        for add in calls.iter().copied() {
            let Some(StreamOp::Add { fields, .. }) = stream_op(add.op()) else { continue };
            let is_single = world.ghost.is_single(add.op_id());
            for change in ledger.changes_of(add.op_id()).filter(|change| change.log.puts) {
                let (fields, removals) = (fields.clone(), ledger.removals_of(change.dot).collect());
                stored.extend(id_at(path(change)).map(|id| Stored { id, fields, add, change, is_single, removals }));
            }
        }
        stored.sort_by_key(|entry| entry.id);
        Self { world, key, calls, writes, stored }
    }

    /// Returns the stored entries from the ID `low` on.
    fn since(&self, low: StreamId) -> &[Stored<'a>] {
        &self.stored[self.stored.partition_point(|entry| entry.id < low)..]
    }

    fn find(&self, entry: &Entry) -> Result<&Stored<'a>, String> {
        let is_same = |it: &&Stored| it.id == entry.id && entry.fields().eq(it.fields.iter().cloned());
        self.since(entry.id).iter().find(is_same).ok_or_else(|| format!("{entry:?} was never added to {:?}", self.key))
    }

    fn writer(&self, change: &Change) -> Option<&'a Call> {
        self.writes.get(&change.log.op_id?).copied()
    }

    fn has_seen(&self, call: &Call, write: &Call) -> bool {
        Look::of(self.world, call).must_meet(write) && self.world.ghost.is_single(write.op_id())
    }

    fn must_be_gone(&self, entry: &Stored, call: &Call) -> bool {
        entry.is_single && entry.removals.iter().filter_map(|it| self.writer(it)).any(|it| self.has_seen(call, it))
    }

    /// Returns true if one owner has made all `changes`, and has held them until `until_us`.
    fn has_one_coordinator(&self, changes: &[&Change], until_us: u64) -> bool {
        changes.iter().all(|change| {
            change.dot.1.incarnation == changes[0].dot.1.incarnation
                && is_intact_owner(self.world, change.node, self.key, (change.at_us, until_us))
        })
    }

    /// Checks the replies to `XADD` by rules 1 and 2.
    fn check_ids(&self) -> Result<(), String> {
        let mut taken = BTreeMap::new();
        for add in self.calls.iter().copied() {
            let Some(id) = add.reply.as_ref().and_then(added_id) else { continue };
            if let Some(other) = taken.insert(id, add) {
                return Err(format!("two additions have the ID {id}: {other:?} and {add:?}"));
            }
            let higher = || self.since(id).iter().filter(|it| it.change.at_us <= add.ended_us);
            // An `XADD` may trim its own entry.
            let stores = matches!(stream_op(add.op()), Some(StreamOp::Add { trim: None, .. }));
            if stores && !higher().any(|it| it.id == id && std::ptr::eq(it.add, add)) {
                return Err(format!("no entry was stored under the ID {id} of {add:?}"));
            }
            for earlier in higher().filter(|it| self.has_seen(add, it.add)) {
                // Only the head or a later entry stands for a removed entry, and another coordinator may have missed both.
                let all = higher().flat_map(|it| it.removals.iter().copied().chain([it.change]));
                let all = Vec::from_iter(all.filter(|change| change.at_us <= add.ended_us));
                let ran_once = all.iter().filter_map(|it| it.log.op_id).all(|op_id| self.world.ghost.is_single(op_id));
                let is_alone = ran_once && self.has_one_coordinator(&all, add.ended_us);
                if !self.world.exempts(Exemption::LateEntry, add, !is_alone && earlier.may_be_removed(add)) {
                    return Err(format!("the ID {id} of {add:?} is not above that of {earlier:?}"));
                }
            }
        }
        Ok(())
    }

    /// Checks the first removal of an entry by rules 1 and 5. A later one may only repeat it.
    fn check_removal(&self, entry: &Stored) -> Result<(), String> {
        let Some(removal) = entry.removals.first().filter(|_| entry.is_single) else { return Ok(()) };
        let is_allowed = self.writer(removal).is_some_and(|call| match stream_op(call.op()) {
            Some(StreamOp::Delete { ids }) => ids.contains(&entry.id),
            Some(StreamOp::Trim(Trim { keep, .. }) | StreamOp::Add { trim: Some(Trim { keep, .. }), .. }) => match keep
            {
                Keep::MinId(lowest) => entry.id < lowest,
                Keep::MaxLen(length) => {
                    let is_gone = |it: &Stored| self.must_be_gone(it, call) && self.world.ghost.is_single(call.op_id());
                    let may_stay = |it: &&Stored| it.id > entry.id && it.change.at_us <= removal.at_us && !is_gone(it);
                    self.since(entry.id).iter().filter(may_stay).take(length as usize).count() as u64 == length
                }
            },
            _ => false,
        });
        if is_allowed { Ok(()) } else { Err(format!("{:?} must not remove {entry:?}", self.writer(removal))) }
    }

    /// Checks a call by rule 3, if it is a range.
    fn check_range(&self, call: &Call) -> Result<(), String> {
        let (Some(StreamOp::Range(span)), Some(reply)) = (stream_op(call.op()), &call.reply) else { return Ok(()) };
        let mut shown = returned(reply).iter().map(|entry| self.find(entry)).collect::<Result<Vec<_>, _>>()?;
        let end = shown.last().filter(|_| shown.len() as u64 >= span.count).map(|last| last.id);
        let covered = match span.from {
            End::Left => span.low..=end.unwrap_or(span.high),
            End::Right => {
                shown.reverse();
                end.unwrap_or(span.low)..=span.high
            }
        };
        let is_wrong = |it: &&Stored| !(span.low..=span.high).contains(&it.id) || self.must_be_gone(it, call);
        if !shown.is_sorted_by_key(|it| it.id) || shown.iter().any(is_wrong) {
            return Err(format!("{span:?} returns a misplaced or removed entry: {call:?}"));
        }
        for entry in
            self.stored.iter().filter(|it| covered.contains(&it.id) && it.is_single && !it.may_be_removed(call))
        {
            let Err(place) = shown.binary_search_by_key(&entry.id, |it| it.id) else { continue };
            if self.has_seen(call, entry.add) || shown.get(place).is_some_and(|next| !self.may_skip(call, entry, next))
            {
                return Err(format!("{span:?} skips {entry:?}: {call:?}"));
            }
        }
        Ok(())
    }

    /// Returns true if the range `call` may return `next` without `entry`, which has a lower ID.
    fn may_skip(&self, call: &Call, entry: &Stored, next: &Stored) -> bool {
        let (world, writer) = (self.world, self.world.nodes[entry.change.node].id);
        let is_in_order = !matches!(call.request.consistency.read, Level::Count(1) | Level::LocalQuorum)
            && entry.change.at_us <= next.change.at_us
            && self.has_one_coordinator(&[entry.change, next.change], call.ended_us)
            && (call.receipt.as_ref().is_some_and(|receipt| receipt.coordinator == Some(writer))
                || world.is_healthy_between(entry.add.begun_us, call.ended_us));
        world.exempts(Exemption::LateEntry, call, !is_in_order)
    }

    /// Checks the group by rules 3 and 4. `last` has the converged rows if a last read has followed.
    fn check_group(&self, last: Option<&Object>) -> Result<(), String> {
        let (world, ledger) = (self.world, &self.world.ghost.ledger);
        let rows = Vec::from_iter(ledger.writes_to(self.key, &Section::GROUPS.path(GROUP)));
        // For each creation of the group, the time after which it covers every new entry.
        let starts = Vec::from_iter(rows.iter().filter_map(|row| match group_action(self.writer(row)?.op())? {
            GroupAction::Create { start, .. } => Some(if start.is_some() { 0 } else { row.at_us }),
            _ => None,
        }));
        let (mut received, mut readers) = (BTreeSet::new(), BTreeMap::new());
        for call in self.calls.iter().copied() {
            let (Some(action), Some(reply)) = (group_action(call.op()), &call.reply) else { continue };
            // A reread lists a deleted entry without its fields.
            for entry in returned(reply).iter().filter(|entry| entry.fields().next().is_some()) {
                let entry = self.find(entry)?;
                received.insert(entry.add.op_id());
                if matches!(action, GroupAction::Read { .. })
                    && let Some(other) = readers.insert(entry.change.dot, call)
                {
                    let times = other.begun_us..=other.ended_us.max(call.ended_us);
                    let between = Vec::from_iter(rows.iter().copied().filter(|row| times.contains(&row.at_us)));
                    let is_exact =
                        entry.is_single && starts.len() == 1 && self.has_one_coordinator(&between, *times.end());
                    if !world.exempts(Exemption::DeliveredTwice, entry.add, !is_exact) {
                        return Err(format!("one coordinator has delivered {entry:?} to {other:?} and {call:?}"));
                    }
                }
            }
        }
        let (Some(object), pending) = (last, Section::pending(GROUP)) else { return Ok(()) };
        // The earliest creation counts, unless its cursor may have been lost with its disks.
        let may_be_lost = rows.iter().any(|row| world.ghost.is_dot_lost(row.dot));
        let start_us = if may_be_lost { starts.iter().max() } else { starts.iter().min() };
        for entry in live_entries(object, world.true_ms()) {
            let (entry, name) = (self.find(&entry)?, entry.id.to_bytes());
            // The group may also have passed the entry because of a removal or a marker that was then lost.
            let deliveries = ledger.writes_to(self.key, &pending.path(&name));
            let mut changes =
                deliveries.chain(entry.removals.iter().copied()).chain(ledger.changes_of(entry.add.op_id()));
            if start_us.is_none_or(|at_us| *at_us < entry.change.at_us)
                && !received.contains(&entry.add.op_id())
                && stream::values(object, &pending, &name, world.true_ms()).next().is_none()
                && !world.exempts(
                    Exemption::AllCopiesLost,
                    entry.add,
                    changes.any(|it| world.ghost.is_dot_lost(it.dot)),
                )
            {
                return Err(format!("the group has not delivered {entry:?}, and does not hold it pending"));
            }
        }
        Ok(())
    }
}

impl Stored<'_> {
    fn may_be_removed(&self, call: &Call) -> bool {
        self.removals.iter().any(|removal| removal.at_us <= call.ended_us)
    }
}
