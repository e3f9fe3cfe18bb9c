//! An entry's *provenance*: when it was written, and by which operation. `lifetime` has the rules that use it.
//!
//! Stored row types cannot gain fields, so a provenance is stored in values that a row has no other use for. Only
//! this module knows those encodings. Entries that a cluster below version 9 has stored, and serial writes, have no provenance.
//!
//! | In | Stored as |
//! |---|---|
//! | an effect, a string, a field, a member or a flag | a dot in `removes` whose counter no writer can reach |
//! | a retried increment | such a dot in `tallies`, for each attempt. [`SUPERSEDED`] is another dot that is no link. |
//! | an entry of a repeated attempt | a second such dot, which holds its [`EntryTag`] |
//! | a sibling | a row of the variant `Field` at the sibling's path |
//! | a tally | the upper bits of `added`, whose lower bits then count back from the tally's dot |

use super::clock::{Hlc, Stamp};
use super::id::{Dot, Incarnation, OpId, hash64, mix64};
use super::mutation::{Effect, Mutation};
use super::path::{Component, Path};
use super::row::{AddTag, Generation, Put, Register, Retried, Row, Sibling, Tally};
use super::types::Type;

/// The bits of a time in Unix milliseconds. They suffice until the year 2248.
const TIME_BITS: u32 = 43;
const TIME_MAX: u64 = (1 << TIME_BITS) - 1;
/// The bits above the time in the counter of a dot that stands for a provenance.
const IN_DOT: u64 = 1 << 55;
/// The counter of a dot that stands for an [`EntryTag`].
const IS_ENTRY_TAG: u64 = IN_DOT | 1 << TIME_BITS;
/// The highest 16 bits of a generation that an operation's tag names.
const OF_ATTEMPT: u64 = 0xa77f;
/// The flag of a tally's `added` that holds a time.
const IN_TALLY: u64 = 1 << 63;
const DISTANCE_BITS: u32 = 63 - TIME_BITS;
const DISTANCE_MAX: u64 = (1 << DISTANCE_BITS) - 1;

/// The link that marks the copies of an increment in one TTL generation as superseded by a retry in another. The marked row
/// still subtracts them from their tallies, but adds nothing itself.
pub(crate) const SUPERSEDED: Dot = Dot { incarnation: Incarnation(0), counter: u64::MAX };

/// A 56-bit hash of an operation ID, which all attempts of the operation share. It is never 0.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct OperationTag(u64);

impl OperationTag {
    pub fn of(op_id: OpId) -> Self {
        Self((hash64(&op_id.0) >> 8).max(1))
    }

    /// Returns the path of the operation's marker. Markers lie among the expiry rows, because every read returns those.
    pub fn marker(self) -> Path {
        Path::new(Component::Deadline, self.0.to_be_bytes()[1..].to_vec())
    }

    /// Returns the TTL generation that a repeated attempt starts, if it needs a new one.
    pub fn generation(self) -> Generation {
        Generation(OF_ATTEMPT << 48 | mix64(self.0) >> 16 | 1)
    }
}

impl Generation {
    /// Returns true for every [`OperationTag::generation`], and for one in 65,536 other generations.
    pub(crate) fn is_of_attempt(self) -> bool {
        self.0 >> 48 == OF_ATTEMPT
    }
}

/// A 48-bit name for one entry of an operation, which is the same in all attempts that replace the same entries.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct EntryTag(u64);

impl EntryTag {
    const BYTES: usize = 6;

    /// Returns the tag of the entry at `path` that replaces the entries `replaced`. Returns `None` for the types whose
    /// attempts can put one element into different rows.
    pub fn of(operation: OperationTag, path: &Path, replaced: &[Dot]) -> Option<Self> {
        let row = match Type::of_path(path)? {
            Type::Set | Type::Hash | Type::SortedSet | Type::Flag => hash64(&path.member),
            // An operation writes one sibling, whose path is its dot.
            Type::Siblings => 0,
            Type::String | Type::HyperLogLog | Type::List | Type::Stream => return None,
        };
        let replaced = replaced.iter().fold(0, |all, dot| all ^ mix64(dot.incarnation.0 ^ mix64(dot.counter)));
        Some(Self(mix64(operation.0 ^ mix64(row ^ mix64(replaced))) >> (64 - 8 * Self::BYTES)))
    }

    /// Returns the path of the entry's removal marker.
    pub fn marker(self) -> Path {
        Path::new(Component::Deadline, self.0.to_be_bytes()[8 - Self::BYTES..].to_vec())
    }

    pub fn to_dot(self) -> Dot {
        Dot { incarnation: Incarnation(self.0), counter: IS_ENTRY_TAG }
    }

    fn among(dots: &[Dot]) -> Option<Self> {
        dots.last().filter(|dot| dot.counter == IS_ENTRY_TAG).map(|dot| Self(dot.incarnation.0))
    }

    /// Gives their tags to the entries that `mutations` add. Call this after [`Provenance::record`].
    pub fn record(mutations: &mut [Mutation]) {
        for effect in mutations.iter_mut().flat_map(|mutation| &mut mutation.effects) {
            let operation = effect.provenance().and_then(|provenance| provenance.operation);
            let tag = operation.and_then(|operation| Self::of(operation, &effect.path, effect.removed()));
            effect.removes.extend(tag.map(Self::to_dot));
        }
    }
}

impl Path {
    /// Returns the operation whose marker this is. A marker's name is one byte too short to name a TTL generation.
    pub(crate) fn marked_operation(&self) -> Option<OperationTag> {
        self.marker_name(7).map(OperationTag)
    }

    /// Returns the entry whose removal marker this is.
    pub(crate) fn marked_entry(&self) -> Option<EntryTag> {
        self.marker_name(EntryTag::BYTES).map(EntryTag)
    }

    /// Returns true for the marker of an operation, and for a removal marker.
    pub(crate) fn is_marker(&self) -> bool {
        self.marked_operation().is_some() || self.marked_entry().is_some()
    }

    fn marker_name(&self, bytes: usize) -> Option<u64> {
        let is_marker = self.component == Component::Deadline && self.member.len() == bytes;
        is_marker.then(|| self.member.iter().fold(0, |tag, byte| tag << 8 | u64::from(*byte)))
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Provenance {
    /// The coordinator's wall time. The write's timestamp would not do, because the hybrid clock may run ahead.
    pub written_ms: u64,
    /// Set if another coordinator may run the same operation, and supersede this entry.
    pub operation: Option<OperationTag>,
}

impl Provenance {
    pub fn at(written_ms: u64) -> Self {
        Self { written_ms, operation: None }
    }

    pub fn to_dot(self) -> Dot {
        let incarnation = Incarnation(self.operation.map_or(0, |tag| tag.0));
        Dot { incarnation, counter: IN_DOT | self.written_ms.min(TIME_MAX) }
    }

    fn of_dot(Dot { incarnation: Incarnation(tag), counter }: Dot) -> Option<Self> {
        let operation = (tag != 0).then_some(OperationTag(tag));
        (counter & !TIME_MAX == IN_DOT).then_some(Self { written_ms: counter & TIME_MAX, operation })
    }

    fn among(dots: &[Dot]) -> Option<Self> {
        dots.iter().copied().filter_map(Self::of_dot).max_by_key(|one| one.written_ms)
    }

    /// Gives this provenance to the entries that `mutations` add.
    pub fn record(mut self, mutations: &mut [Mutation]) {
        // A value must not survive its own TTL, which may have passed during its pre-read.
        for effect in mutations.iter().flat_map(|mutation| &mutation.effects) {
            if let Some(Put::Deadline { at_ms: Some(at_ms), .. } | Put::Register { deadline_ms: Some(at_ms), .. }) =
                effect.put
            {
                self.written_ms = self.written_ms.min(at_ms.saturating_sub(1));
            }
        }
        for effect in mutations.iter_mut().flat_map(|mutation| &mut mutation.effects) {
            let provenance = match effect.put {
                Some(Put::Birth { .. } | Put::Field { .. } | Put::Sibling { .. }) => self,
                // Strings and increments have their own rules for retries.
                Some(Put::Register { payload: Some(_), .. } | Put::Tally { added: None, .. } | Put::Retried { .. }) => {
                    Self::at(self.written_ms)
                }
                _ => continue,
            };
            effect.removes.truncate(effect.removed().len());
            effect.removes.push(provenance.to_dot());
        }
    }
}

/// Splits a `removes` into the dots of mutations and those that stand for a provenance, which always come last.
pub(super) fn split(removes: &[Dot]) -> (&[Dot], &[Dot]) {
    let is_provenance = |dot: &&Dot| dot.counter == IS_ENTRY_TAG || Provenance::of_dot(**dot).is_some();
    let count = removes.iter().rev().take_while(is_provenance).count();
    removes.split_at(removes.len() - count)
}

impl Effect {
    /// Returns the dots of the entries that the effect removes.
    pub(crate) fn removed(&self) -> &[Dot] {
        split(&self.removes).0
    }

    pub(crate) fn also_remove(&mut self, dot: Dot) {
        self.removes.insert(self.removed().len(), dot);
    }

    pub(crate) fn provenance(&self) -> Option<Provenance> {
        Provenance::among(split(&self.removes).1)
    }
}

impl Tally {
    /// Returns the dot counter of the last increment in the sum.
    pub fn last_increment(&self) -> u64 {
        if self.added & IN_TALLY == 0 { self.added } else { self.dot.counter.saturating_sub(self.added & DISTANCE_MAX) }
    }

    /// Returns the provenance of the last increment in the sum.
    pub(crate) fn provenance(&self) -> Option<Provenance> {
        (self.added & IN_TALLY != 0).then(|| Provenance::at(self.added >> DISTANCE_BITS & TIME_MAX))
    }

    /// Takes the provenance from an effect's `removes`, unless the last increment lies over a million dots back.
    pub(super) fn with_provenance(self, removes: &[Dot]) -> Self {
        match (Provenance::among(removes), self.dot.counter.checked_sub(self.added)) {
            (Some(Provenance { written_ms, .. }), Some(distance @ ..=DISTANCE_MAX)) => {
                Self { added: IN_TALLY | written_ms << DISTANCE_BITS | distance, ..self }
            }
            _ => self,
        }
    }
}

impl Retried {
    /// Returns the dots of the other attempts that have added this increment to a tally.
    pub(crate) fn linked(&self) -> impl Iterator<Item = Dot> {
        self.tallies.iter().copied().filter(|dot| Provenance::of_dot(*dot).is_none() && *dot != SUPERSEDED)
    }

    /// Returns the time of the latest attempt that has written this row. A row that holds only links has none.
    pub(crate) fn attempted_ms(&self) -> Option<u64> {
        Provenance::among(&self.tallies).map(|attempt| attempt.written_ms)
    }

    pub(crate) fn has_superseded_copies(&self) -> bool {
        self.tallies.contains(&SUPERSEDED)
    }

    /// Returns true if the row adds nothing to its counter, and at most subtracts the copies in its linked tallies.
    pub(crate) fn is_void(&self) -> bool {
        self.removed || self.has_superseded_copies() && self.attempted_ms().is_none()
    }

    /// Takes the provenances from an effect's `removes`.
    pub(super) fn with_provenance(mut self, removes: &[Dot]) -> Self {
        self.tallies.extend(split(removes).1);
        self.tallies.sort_unstable();
        self
    }
}

impl Sibling {
    /// Returns the row that stores this sibling with the provenance in an effect's `removes`.
    pub(super) fn into_row(self, removes: &[Dot]) -> Row {
        let removes = split(removes).1.to_vec();
        if removes.is_empty() {
            return Row::Sibling(self);
        }
        let Self { dot, life, payload } = self;
        let stamp = Stamp { hlc: Hlc(0), incarnation: Incarnation(0) };
        Row::Field(vec![Register { dot, stamp, life, deadline_ms: None, payload: Some(payload), removes }])
    }

    /// Returns the sibling that the row at `path` stores, in either form.
    pub(crate) fn of(path: &Path, row: &Row) -> Option<Self> {
        match row {
            Row::Sibling(sibling) => Some(sibling.clone()),
            Row::Field(entries) if path.component == Component::Sibling => {
                let entry = entries.first()?;
                Some(Self { dot: entry.dot, life: entry.life, payload: entry.payload.clone()? })
            }
            _ => None,
        }
    }
}

/// What decides how long one stored entry lives.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Written {
    pub dot: Dot,
    /// The TTL generation that the coordinator chose.
    pub life: Generation,
    pub provenance: Option<Provenance>,
    /// Set if a repeated attempt wrote the entry, so that a removal marker can supersede it.
    pub tag: Option<EntryTag>,
}

impl Written {
    fn new(dot: Dot, life: Generation, removes: &[Dot]) -> Self {
        Self { dot, life, provenance: Provenance::among(removes), tag: EntryTag::among(removes) }
    }

    /// Returns the paths of the markers that can supersede the entry.
    pub fn markers(self) -> impl Iterator<Item = Path> {
        let operation = self.provenance.and_then(|provenance| provenance.operation);
        operation.map(OperationTag::marker).into_iter().chain(self.tag.map(EntryTag::marker))
    }
}

impl Register {
    pub(crate) fn written(&self) -> Written {
        Written::new(self.dot, self.life, &self.removes)
    }
}

impl AddTag {
    pub(crate) fn written(&self) -> Written {
        Written::new(self.dot, self.life, &self.removes)
    }
}

impl Row {
    /// Returns the entries of the row at `path`, live or not. A tally or a retried increment is one entry.
    pub(crate) fn entries(&self, path: &Path) -> impl Iterator<Item = Written> + use<'_> {
        let counted = |dot, provenance| Some(Written { dot, life: path.generation()?, provenance, tag: None });
        let (mut registers, mut births, mut single): (&[Register], &[AddTag], _) = (&[], &[], None);
        match self {
            Row::Register(register) => single = register.payload.as_ref().map(|_| register.written()),
            Row::Field(entries) => registers = entries,
            Row::Births(entries) => births = entries,
            Row::Sibling(sibling) => single = Some(Written::new(sibling.dot, sibling.life, &[])),
            Row::Counter { tally, .. } => single = tally.and_then(|tally| counted(tally.dot, tally.provenance())),
            Row::Retried(retried) => {
                single = retried.dots.first().and_then(|dot| counted(*dot, Provenance::among(&retried.tallies)));
            }
            Row::Deadline(_) => {}
        }
        registers.iter().map(Register::written).chain(births.iter().map(AddTag::written)).chain(single)
    }

    /// Returns a time that no timestamp and no provenance of the row at `path` exceeds.
    pub(crate) fn latest(&self, path: &Path) -> Hlc {
        let times = self.entries(path).filter_map(|entry| Some(Hlc::from_wall_ms(entry.provenance?.written_ms)));
        times.fold(self.stamp().map_or(Hlc(0), |stamp| stamp.hlc), Hlc::max)
    }

    /// Returns the `removes` of an effect that writes the entry `dot` of the row at `path` again.
    pub(crate) fn removes_to_rebuild(&self, path: &Path, dot: Dot) -> Vec<Dot> {
        if let Row::Retried(retried) = self {
            return retried.tallies.iter().copied().filter(|dot| Provenance::of_dot(*dot).is_some()).collect();
        }
        let entry = self.entries(path).find(|entry| entry.dot == dot);
        let provenance = entry.and_then(|entry| entry.provenance).map(Provenance::to_dot);
        let tag = entry.and_then(|entry| entry.tag).map(EntryTag::to_dot);
        self.removed_by(dot).iter().copied().chain(provenance).chain(tag).collect()
    }
}
