//! Decides which TTL generation an entry belongs to, and whether it counts at all. Both rules are functions of the merged
//! rows, so all replicas agree, in whatever order the rows have arrived.
//!
//! 1. **An expiry removes only what was written before it.** A coordinator that has missed the expiry of generation `g` may
//!    still add to `g` afterwards. Such an entry, a *survivor*, belongs to the successor of `g`.
//! 2. **One attempt of an operation counts.** A retry writes a *marker* that names the coordinator of that attempt. The
//!    entries of all other attempts are *superseded*.
//! 3. **A removal takes an entry from every attempt.** If the removal may have missed one, it writes a *removal marker*, which
//!    supersedes the same entry in the repeated attempts until then.

use std::collections::BTreeMap;
use std::iter::successors;

use super::clock::{Hlc, Stamp};
use super::id::{Dot, Incarnation, mix64};
use super::mutation::{Delta, Effect, Mutation};
use super::object::Object;
use super::path::{Component, Path};
use super::provenance::{OperationTag, Written};
use super::row::{Deadline, Generation, Put, Register, Row};

/// The number of generations that [`Generation::can_restart`] recognizes. Each further one takes another missed expiry.
const RESTARTING_MAX: usize = 16;

impl Generation {
    /// Returns the generation of this one's survivors. The result is part of the store format.
    pub(crate) fn successor(self) -> Self {
        Self(mix64(!self.0) | 1)
    }

    /// Returns true if a key can use this generation again after its collection. A key returns to generation 0, and
    /// survivors then return to its successors. Garbage collection must empty such a generation on all owners first.
    pub(crate) fn can_restart(self) -> bool {
        successors(Some(Self(0)), |it| Some(it.successor())).take(RESTARTING_MAX).any(|it| it == self)
    }
}

impl Deadline {
    /// Returns the wall time from which an entry survives this expiry, because it follows both the command and the expiry.
    pub(crate) fn cutoff_ms(&self) -> Option<u64> {
        let (at_ms, set_ms) = (self.at_ms?, self.stamp.hlc.wall_ms());
        Some(if self.is_sealed() { set_ms + at_ms.max(1) } else { at_ms.max(set_ms + 1) })
    }

    /// Returns true if a serial command has ended the generation for every clock. `at_ms` then counts from the timestamp,
    /// which makes it a time in the distant past.
    pub(crate) fn is_sealed(&self) -> bool {
        self.at_ms.is_some_and(|at_ms| is_sealed(self.stamp, at_ms))
    }

    /// Moves the expiry to an earlier time, and keeps its survivors. The result must not be stored.
    pub(super) fn end_at(&mut self, wall_ms: u64) {
        if let Some(cutoff_ms) = self.cutoff_ms().filter(|_| self.at_ms > Some(wall_ms)) {
            self.stamp.hlc = self.stamp.hlc.max(Hlc::from_wall_ms(cutoff_ms - 1));
            self.at_ms = Some(wall_ms);
        }
    }
}

/// Like [`Deadline::is_sealed`], for an expiry with this timestamp.
pub(crate) fn is_sealed(stamp: Stamp, at_ms: u64) -> bool {
    at_ms == 0 || stamp.incarnation == Incarnation::SERIAL && at_ms < stamp.hlc.wall_ms() / 2
}

/// An expiry row that repeats the TTL which a number stores itself. The number's increments need that row, because a `DEL`
/// or `SET` that misses them erases the number.
#[derive(Clone, Copy)]
pub(crate) struct ExpiryCopy {
    pub generation: Generation,
    pub at_ms: u64,
}

impl ExpiryCopy {
    /// The time in the row's timestamp. Every change of the TTL has a later one.
    pub const TIME: Hlc = Hlc(1);

    /// Returns the copy for `value`, if that stores a TTL. A value with a timestamp after its expiry gets none: the GC
    /// watermark may be ahead of the clocks, and would end the copy early.
    pub fn of(value: &Register) -> Option<Self> {
        let at_ms = value.deadline_ms.filter(|at_ms| *at_ms > value.stamp.hlc.wall_ms())?;
        (value.life != Generation(0)).then_some(Self { generation: value.life, at_ms })
    }

    pub fn mutation(self, dot: Dot) -> Mutation {
        // A fallback node can write the copy twice, and no two rows may have the same timestamp.
        let stamp = Stamp { hlc: Self::TIME, incarnation: Incarnation(dot.incarnation.0 ^ mix64(dot.counter)) };
        let put = Some(Put::Deadline { stamp, at_ms: Some(self.at_ms) });
        Mutation { dot, effects: vec![Effect { path: Path::deadline(self.generation), removes: Vec::new(), put }] }
    }

    /// Returns the timestamp of the copy that `delta` writes, if any.
    pub fn stamp_in(delta: &Delta) -> Option<Stamp> {
        delta.mutations.iter().find_map(|mutation| match mutation.effects.first()?.put {
            Some(Put::Deadline { stamp, at_ms: Some(_) }) if stamp.hlc == Self::TIME => Some(stamp),
            _ => None,
        })
    }
}

impl Effect {
    /// Returns true if the effect copies or closes an existing expiry, or is a removal marker. Such a row is meant to lose to
    /// every later one, so an owner does not report that one as a newer write.
    pub(crate) fn repeats_expiry(&self) -> bool {
        self.closes_generation()
            || self.path.marked_entry().is_some()
            || matches!(self.put, Some(Put::Deadline { stamp, at_ms: Some(_) }) if stamp.hlc == ExpiryCopy::TIME)
    }
}

impl Row {
    /// Returns the entries that need the expiry row of their generation: all but removed increments. Replicas create and
    /// collect the expiry rows of survivors by this one rule, or they would restart a generation that they have collected.
    pub(crate) fn unremoved_entries(&self, path: &Path) -> impl Iterator<Item = Written> + use<'_> {
        let is_removed = path.component.counts() && Effect::reset(path, self).is_none();
        self.entries(path).filter(move |_| !is_removed)
    }
}

impl Object {
    pub(crate) fn expiry(&self, generation: Generation) -> Option<&Deadline> {
        // Building a path allocates, and nearly every key has fewer expiry rows than this.
        const SCANNED_MAX: usize = 8;
        let (name, mut rows) = (generation.0.to_be_bytes(), self.of(Component::Deadline).enumerate());
        let (at, (_, row)) = rows.find(|(at, (path, _))| *at == SCANNED_MAX || path.member[..] == name[..])?;
        let row = if at < SCANNED_MAX { row } else { self.rows.get(&Path::deadline(generation))? };
        if let Row::Deadline(deadline) = row { Some(deadline) } else { None }
    }

    fn has_expiry_rows(&self) -> bool {
        self.of(Component::Deadline).next().is_some()
    }

    /// Returns the key's markers. A marker's `at_ms` is the time after which its operation is not attempted again.
    pub(crate) fn markers(&self) -> impl Iterator<Item = (OperationTag, &Deadline)> {
        self.of(Component::Deadline).filter_map(|(path, row)| match row {
            Row::Deadline(marker) => Some((path.marked_operation()?, marker)),
            _ => None,
        })
    }

    /// Returns the coordinator whose attempt counts, if the operation has a marker. The latest marker wins a merge.
    pub(crate) fn winner(&self, operation: OperationTag) -> Option<Incarnation> {
        Some(self.rows.get(&operation.marker())?.stamp()?.incarnation)
    }

    pub(crate) fn is_superseded(&self, entry: Written) -> bool {
        let operation = entry.provenance.and_then(|it| it.operation).filter(|_| self.has_expiry_rows());
        operation.and_then(|operation| self.winner(operation)).is_some_and(|winner| winner != entry.dot.incarnation)
            || entry.tag.is_some() && self.is_marked_removed(entry)
    }

    /// Returns true if a removal has taken the entry from another attempt, and the entry was written until then.
    pub(crate) fn is_marked_removed(&self, entry: Written) -> bool {
        let Some(Row::Deadline(marker)) = entry.tag.and_then(|tag| self.rows.get(&tag.marker())) else { return false };
        entry.provenance.is_some_and(|provenance| Some(provenance.written_ms) < marker.cutoff_ms())
    }

    /// Returns the generations whose expiry the entry has survived, and then the one to which it belongs.
    pub(crate) fn lineage(&self, entry: Written) -> impl Iterator<Item = Generation> {
        let provenance = entry.provenance.filter(|_| self.has_expiry_rows());
        successors(Some(entry.life), move |generation| {
            (provenance?.written_ms >= self.expiry(*generation)?.cutoff_ms()?).then(|| generation.successor())
        })
    }

    /// Returns the generation to which the entry belongs, or `None` if it is superseded.
    pub(crate) fn generation_of_entry(&self, entry: Written) -> Option<Generation> {
        if self.is_superseded(entry) { None } else { self.lineage(entry).last() }
    }

    /// Returns the generation to which the increments in the row at `path` belong.
    pub(crate) fn generation_of_count(&self, path: &Path, row: &Row) -> Option<Generation> {
        self.generation_among(self, path, row)
    }

    /// Like [`Object::generation_of_count`], for a counter whose rows are in `counter`.
    pub(super) fn generation_among(&self, counter: &Object, path: &Path, row: &Row) -> Option<Generation> {
        let own = row.entries(path).next().map_or(path.generation(), |entry| self.generation_of_entry(entry));
        let Row::Retried(retried) = row else { return own };
        // The row that keeps a tally from counting a retry twice survives with that tally.
        let of_survivor = |dot: Dot| {
            let tally = Path::tally(path.field().as_deref(), path.generation()?, dot.incarnation);
            let row = counter.rows.get(&tally).filter(|row| row.holds(dot))?;
            self.generation_of_count(&tally, row).filter(|now| Some(*now) != path.generation())
        };
        retried.linked().find_map(of_survivor).or(own)
    }

    /// Returns true if the entry is neither superseded nor expired. `born_with` is the expiry that it stores itself.
    pub(crate) fn shows(&self, entry: Written, born_with: Option<u64>, wall_ms: u64) -> bool {
        self.generation_of_entry(entry).is_some_and(|generation| {
            self.is_alive(generation, born_with.filter(|_| generation == entry.life), wall_ms)
        })
    }

    pub(super) fn shows_count(&self, path: &Path, row: &Row, wall_ms: u64) -> bool {
        self.generation_of_count(path, row).is_some_and(|generation| self.is_alive(generation, None, wall_ms))
    }

    /// Applies this object's expiry rows and markers to the rows of some members or fields, for an index. In the result,
    /// each entry names the generation to which it belongs, and none is superseded. The result must not be stored.
    pub(crate) fn regrouped(&self, mut members: Object) -> Object {
        if !self.has_expiry_rows() {
            return members;
        }
        let regroup = |entry, life: &mut Generation| self.generation_of_entry(entry).map(|now| *life = now).is_some();
        let mut moved = BTreeMap::new();
        for (path, row) in members.rows.iter().filter(|(path, _)| path.component.counts()) {
            if let Some(now) = self.generation_among(&members, path, row).filter(|now| Some(*now) != path.generation())
            {
                moved.insert(path.clone(), now);
            }
        }
        // A link finds its tally by its path, so all links are evaluated before any row moves.
        let (mut retries, mut staying) = (Vec::new(), Vec::new());
        for (path, row) in members.rows.iter().filter(|_| !moved.is_empty()) {
            let Row::Retried(retried) = row else { continue };
            let (resolved, stays) = self.resolved(&members, path, retried);
            retries.push((path.clone(), resolved));
            staying.extend(stays.map(|row| (path.clone(), row)));
        }
        members.rows.extend(retries);
        let moved: Vec<_> =
            moved.into_iter().filter_map(|(path, now)| Some((members.rows.remove_entry(&path)?, now))).collect();
        members.rows.extend(staying);
        members.rows.retain(|_, row| match row {
            Row::Field(entries) => {
                entries.retain_mut(|entry| regroup(entry.written(), &mut entry.life));
                !entries.is_empty()
            }
            Row::Births(entries) => {
                entries.retain_mut(|entry| regroup(entry.written(), &mut entry.life));
                !entries.is_empty()
            }
            _ => true,
        });
        for ((path, mut row), generation) in moved {
            let field = path.field();
            let mut writer = row.entries(&path).next().map_or(0, |entry| entry.dot.incarnation.0);
            let tally = |writer| Path::tally(field.as_deref(), generation, Incarnation(writer));
            // The same writer may also have a tally that began in the successor.
            while members.rows.contains_key(&tally(writer)) {
                writer = writer.wrapping_add(1);
            }
            let retry = path.op_id().map(|op_id| Path::retry(field.as_deref(), generation, op_id));
            let at = retry.unwrap_or_else(|| tally(writer));
            if let (Row::Retried(retried), Some(Row::Retried(other))) = (&mut row, members.rows.get(&at)) {
                retried.removed &= other.removed;
                retried.tallies.extend(&other.tallies);
            }
            members.rows.insert(at, row);
        }
        members
    }
}

#[cfg(test)]
mod tests {
    use super::{Generation, Hlc, Object, Path, Put, Row, Stamp};
    use crate::data::id::{Dot, Incarnation};
    use crate::data::path::{expiry_key, row_key};

    #[test]
    fn every_expiry_is_found_among_few_rows_and_among_many() {
        let (mut object, incarnation) = (Object::default(), Incarnation(1));
        for last in 1..=12 {
            let path = Path::deadline(Generation(last));
            assert_eq!(expiry_key(b"k", Generation(last)).to_vec(), row_key(b"k", &path));
            let put = Put::Deadline { stamp: Stamp { hlc: Hlc(1), incarnation }, at_ms: Some(last) };
            object.rows.insert(path, Row::born(put, Dot { incarnation, counter: last }, &[]));
            for asked in 0..=13 {
                assert_eq!(object.deadline_of(Generation(asked), None), (1..=last).contains(&asked).then_some(asked));
            }
        }
    }
}
