//! Stored rows and their merge rule: *keep a dot if both replicas store it, or if the replica that lacks it has not
//! seen it.*
//!
//! 1. Every entry of a row carries the dot of the mutation that wrote it. A dot writes at most one entry that can be
//!    removed by dot, so removing a dot removes exactly one entry.
//! 2. Of the entries that survive the merge rule, a string register keeps only the one with the latest timestamp. A
//!    hash field keeps them all and shows the latest. Field entries are removed by dot, so a hidden entry must be kept:
//!    otherwise, once the entry hiding it is removed, a replica that never saw the hiding entry would show a different
//!    value.
//! 3. A tally is one incarnation's running total of increments. Only that incarnation writes it, so a later tally
//!    includes every earlier one. A removal does not delete the tally but records a reset baseline to subtract from it.
//!
//! An entry also records when it was written, in the encodings that `provenance` describes.
//!
//! The representation is canonical: equal states have equal bytes, whatever the order of the mutations that led to
//! them.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::clock::{AsOf, Stamp};
use super::context::Context;
use super::decimal::Decimal;
use super::id::Dot;
use super::path::Path;
use super::provenance;

/// A TTL generation: a part of a key's history whose entries all expire together. Keys that never had an expiry are in
/// generation 0.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize, Default)]
pub struct Generation(pub u64);

/// A last-writer-wins write of a string or a hash field.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Register {
    /// The mutation that wrote the value.
    pub dot: Dot,
    /// The timestamp that orders concurrent writes.
    pub stamp: Stamp,
    /// The value's TTL generation: the part of the key's history with which it expires.
    pub life: Generation,
    /// The expiry in Unix milliseconds, if this write both started a new TTL generation and gave it an expiry. Always
    /// `None` in generation 0, which holds the keys that never had an expiry.
    pub deadline_ms: Option<u64>,
    /// The value, or `None` for a tombstone.
    pub payload: Option<Bytes>,
    /// The dots that this write superseded in the row. Keeping them lets a replica reconstruct the mutation from the
    /// row.
    pub removes: Vec<Dot>,
}

impl Register {
    /// Returns the value unless it is a tombstone or has expired. Valid only if the register is the key's only row.
    pub fn into_text(self, as_of: AsOf) -> Option<Bytes> {
        let has_ended =
            self.life != Generation(0) && self.deadline_ms.is_some_and(|at_ms| as_of.has_ended(self.stamp, at_ms));
        self.payload.filter(|_| !has_ended)
    }
}

/// An add tag: the record of one add of a set member, or one enabling of a flag. The member or flag is present while
/// any of its tags is.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct AddTag {
    /// The mutation that made the add.
    pub dot: Dot,
    /// The add's TTL generation: the part of the key's history with which it expires.
    pub life: Generation,
    /// The dots of the earlier adds of the same member or flag that this add superseded.
    pub removes: Vec<Dot>,
}

/// One value of a multi-value register.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Sibling {
    /// The mutation that wrote the value.
    pub dot: Dot,
    /// The value's TTL generation: the part of the key's history with which it expires.
    pub life: Generation,
    /// The value.
    pub payload: Bytes,
}

/// A running total: the sum of the increments that one writer (incarnation of a node) has made to a counter.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Tally {
    /// The last mutation that changed this writer's sum of increments.
    pub dot: Dot,
    /// Where this sum of increments starts: the writer's dot counter just before the first increment that it includes.
    pub run: u64,
    /// The sum of this writer's increments whose dot counters are above [`Tally::run`].
    pub total: Decimal,
    /// The dot counter of the last increment in the sum; any later mutations only retracted increments. A delete or
    /// overwrite that covers this dot counter removes the whole sum. This field also holds the
    /// time of that increment, so read it with [`Tally::last_increment`].
    pub added: u64,
}

impl Tally {
    /// Returns true if this sum of increments consists solely of its writer's mutation with dot counter `counter`.
    pub fn holds_only(&self, counter: u64) -> bool {
        self.run + 1 == counter && self.dot.counter == counter
    }
}

/// A reset baseline: the part of one writer's sum of increments ([`Tally`]) that a delete or overwrite has removed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ResetBaseline {
    /// The mutation that made the removal.
    pub dot: Dot,
    /// The delete or overwrite covers the writer's increments up to and including this dot counter.
    pub upto: u64,
    /// The writer's running total just after increment `upto`. Readers subtract it from the current total.
    pub total: Decimal,
}

/// An increment that may have been sent before. Its row is keyed by operation ID, so all its attempts merge into one.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Retried {
    /// The dots of the mutations that wrote this row, sorted: the increment's attempts, and later changes to the row.
    pub dots: Vec<Dot>,
    /// The amount of the increment.
    pub amount: Decimal,
    /// The sorted dots of the other attempts that added this same increment to a node's running total ([`Tally`]).
    /// Usually empty. Readers subtract these duplicates.
    pub tallies: Vec<Dot>,
    /// True once a delete or overwrite has removed the increment.
    pub removed: bool,
}

/// The expiry of one TTL generation (a part of a key's history whose entries expire together), as a last-writer-wins
/// value.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Deadline {
    /// The mutation that set the expiry.
    pub dot: Dot,
    /// The timestamp that orders concurrent changes of the expiry.
    pub stamp: Stamp,
    /// The expiry in Unix milliseconds, or `None` if it was cleared (`PERSIST`).
    pub at_ms: Option<u64>,
}

/// The value of one stored row. The component of the row's [`Path`] determines the variant.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Row {
    /// A string's value or tombstone.
    Register(Register),
    /// The writes of a hash field that no later write has superseded. Sorted by dot and never empty.
    Field(Vec<Register>),
    /// The adds of a set member, or the enablings of a flag, that have not been removed. Sorted by dot and never empty.
    Births(Vec<AddTag>),
    /// One value of a multi-value register.
    Sibling(Sibling),
    /// One writer's (incarnation's) share of a counter. At least one of the two fields is set.
    Counter {
        /// The sum of the writer's own increments.
        tally: Option<Tally>,
        /// The part of the writer's sum of increments that a delete or overwrite has removed.
        floor: Option<ResetBaseline>,
    },
    /// An increment that may be a retry, stored under its operation ID so that all its attempts count once.
    Retried(Retried),
    /// The expiry of one TTL generation: a part of the key's history whose entries expire together.
    Deadline(Deadline),
}

/// The entry that a mutation adds to a row. The entry takes the mutation's dot.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum Put {
    /// Writes a string's [`Register`].
    Register {
        /// The last-writer-wins timestamp.
        stamp: Stamp,
        /// The value's TTL generation: the part of the key's history with which it expires.
        life: Generation,
        /// The expiry in Unix milliseconds, if the value brings its own instead of sharing the key's current one.
        deadline_ms: Option<u64>,
        /// The value, or `None` for a tombstone.
        #[serde(default, deserialize_with = "super::shared_bytes::optional_payload")]
        payload: Option<Bytes>,
    },
    /// Writes a hash field.
    Field {
        /// The last-writer-wins timestamp.
        stamp: Stamp,
        /// The field value's TTL generation: the part of the key's history with which it expires.
        life: Generation,
        /// The value.
        #[serde(deserialize_with = "super::shared_bytes::payload")]
        payload: Bytes,
    },
    /// Adds a set member or enables a flag.
    Birth {
        /// The TTL generation of the member or flag: the part of the key's history with which it expires.
        life: Generation,
    },
    /// Adds a [`Sibling`].
    Sibling {
        /// The sibling's TTL generation: the part of the key's history with which it expires.
        life: Generation,
        /// The value.
        #[serde(deserialize_with = "super::shared_bytes::payload")]
        payload: Bytes,
    },
    /// Replaces the writer's running total: the sum of its own increments to the counter.
    Tally {
        /// Where the sum of increments starts: the writer's dot counter just before the first increment that it
        /// includes.
        run: u64,
        /// The new sum of the writer's own increments to the counter.
        total: Decimal,
        /// `None` if this mutation is an increment. If it retracts one, the dot counter of the last increment that
        /// remains in the writer's sum.
        added: Option<u64>,
    },
    /// Removes one writer's increments up to a given one, for a delete or overwrite of the counter.
    Floor {
        /// The dot counter of the last increment removed.
        upto: u64,
        /// The writer's running total just after increment `upto`. Readers subtract it from the current total.
        total: Decimal,
    },
    /// Records an attempt of a [`Retried`] increment.
    Retried {
        /// The amount of the increment.
        amount: Decimal,
    },
    /// Marks a [`Retried`] increment as removed.
    RetriedRemoved {
        /// The amount of the increment.
        amount: Decimal,
    },
    /// Records that another attempt of a [`Retried`] increment was added to a node's sum of its own increments, so that
    /// readers do not count it twice.
    RetriedTallied {
        /// The amount of the increment.
        amount: Decimal,
        /// The mutation that added the increment to a node's sum of its own increments.
        tally: Dot,
    },
    /// Sets or clears the expiry of one TTL generation: a part of the key's history whose entries expire together.
    Deadline {
        /// The last-writer-wins timestamp.
        stamp: Stamp,
        /// The expiry in Unix milliseconds, or `None` to clear it.
        at_ms: Option<u64>,
    },
}

impl Put {
    /// Returns true if this writes a value to a string or hash field, which resets that string's or field's increments.
    pub fn is_value(&self) -> bool {
        matches!(self, Put::Register { payload: Some(_), .. } | Put::Field { .. })
    }

    /// Returns the last-writer-wins timestamp, for the variants that have one.
    pub fn stamp(&self) -> Option<Stamp> {
        match self {
            Put::Register { stamp, .. } | Put::Field { stamp, .. } | Put::Deadline { stamp, .. } => Some(*stamp),
            _ => None,
        }
    }

    /// Returns the TTL generation (expiry period of the key) whose expiry the new entry at `path` shares. Returns
    /// `None` for a value that brings its own expiry, and for removals and expiry rows.
    pub fn joined(&self, path: &Path) -> Option<Generation> {
        match self {
            Put::Register { life: generation, deadline_ms: None, payload: Some(_), .. } => Some(*generation),
            Put::Field { life: generation, .. }
            | Put::Birth { life: generation }
            | Put::Sibling { life: generation, .. } => Some(*generation),
            Put::Tally { .. } | Put::Retried { .. } => path.generation(),
            _ => None,
        }
    }
}

impl Row {
    /// Lowers this row's expiry to the current time if it has passed by the GC watermark in `as_of` but not yet by the
    /// wall clock. See [`Object::end_by`](super::object::Object::end_by).
    pub fn end_by(&mut self, as_of: AsOf) {
        let has_ended = |stamp, at_ms: Option<u64>| at_ms.is_some_and(|at_ms| as_of.has_ended(stamp, at_ms));
        match self {
            Self::Register(register) if has_ended(register.stamp, register.deadline_ms) => {
                register.deadline_ms = register.deadline_ms.min(Some(as_of.wall_ms));
            }
            Self::Deadline(deadline) if has_ended(deadline.stamp, deadline.at_ms) => deadline.end_at(as_of.wall_ms),
            _ => {}
        }
    }

    /// Returns true if the row still holds the entry that `dot` wrote.
    pub fn holds(&self, dot: Dot) -> bool {
        match self {
            Row::Register(register) => register.dot == dot,
            Row::Births(births) => births.iter().any(|birth| birth.dot == dot),
            Row::Field(entries) => entries.iter().any(|entry| entry.dot == dot),
            Row::Sibling(sibling) => sibling.dot == dot,
            Row::Deadline(deadline) => deadline.dot == dot,
            Row::Counter { tally, floor } => tally_holds(tally, floor, dot.counter) == Holds::Live,
            Row::Retried(retried) => !retried.removed && retried.dots.contains(&dot),
        }
    }

    /// Clears the values of a hash field's entries. A removal needs only their dots.
    pub fn empty_fields(&mut self) {
        if let Row::Field(entries) = self {
            entries.iter_mut().filter_map(|entry| entry.payload.as_mut()).for_each(Bytes::clear);
        }
    }

    /// Creates the row that `put` produces at an empty path. `removes` lists the dots that the same mutation removes
    /// there.
    pub fn born(put: Put, dot: Dot, removes: &[Dot]) -> Row {
        let retried = |amount, tallies, removed| {
            Row::Retried(Retried { dots: vec![dot], amount, tallies, removed }.with_provenance(removes))
        };
        match put {
            Put::Register { stamp, life: generation, deadline_ms, payload } => Row::Register(Register {
                dot,
                stamp,
                life: generation,
                deadline_ms,
                payload,
                removes: removes.to_vec(),
            }),
            Put::Field { stamp, life: generation, payload } => Row::Field(vec![Register {
                dot,
                stamp,
                life: generation,
                deadline_ms: None,
                payload: Some(payload),
                removes: removes.to_vec(),
            }]),
            Put::Birth { life: generation } => {
                Row::Births(vec![AddTag { dot, life: generation, removes: removes.to_vec() }])
            }
            Put::Sibling { life: generation, payload } => Sibling { dot, life: generation, payload }.into_row(removes),
            Put::Tally { run, total, added } => {
                let tally = Tally { dot, run, total, added: added.unwrap_or(dot.counter) }.with_provenance(removes);
                Row::Counter { tally: Some(tally), floor: None }
            }
            Put::Floor { upto, total } => Row::Counter { tally: None, floor: Some(ResetBaseline { dot, upto, total }) },
            Put::Retried { amount } => retried(amount, Vec::new(), false),
            Put::RetriedRemoved { amount } => retried(amount, Vec::new(), true),
            Put::RetriedTallied { amount, tally } => retried(amount, vec![tally], false),
            Put::Deadline { stamp, at_ms } => Row::Deadline(Deadline { dot, stamp, at_ms }),
        }
    }

    /// Joins two rows of one path without causal contexts, keeping every entry that no other entry superseded. The
    /// superseded dots are read from the entries, because a replica in the middle of a full sync can hold an entry
    /// before its context records the dots that the entry removed.
    pub fn joined(self, other: Row) -> Row {
        match (self, other) {
            (Row::Register(one), Row::Register(two)) => Row::Register(if two.stamp > one.stamp { two } else { one }),
            (Row::Field(mut one), Row::Field(two)) => {
                one.extend(two);
                one.sort_unstable_by_key(|entry| entry.dot);
                one.dedup_by_key(|entry| entry.dot);
                let named: Vec<Dot> = one.iter().flat_map(|entry| &entry.removes).copied().collect();
                one.retain(|entry| !named.contains(&entry.dot));
                Row::Field(one)
            }
            (Row::Deadline(one), Row::Deadline(two)) => Row::Deadline(if two.stamp > one.stamp { two } else { one }),
            (Row::Births(mut one), Row::Births(two)) => {
                one.extend(two);
                one.sort_unstable();
                one.dedup();
                let named: Vec<Dot> = one.iter().flat_map(|birth| &birth.removes).copied().collect();
                one.retain(|birth| !named.contains(&birth.dot));
                Row::Births(one)
            }
            (Row::Sibling(one), Row::Sibling(_)) => Row::Sibling(one),
            (Row::Counter { tally: one, floor: low }, Row::Counter { tally: two, floor: high }) => Row::Counter {
                tally: match (one, two) {
                    (Some(one), Some(two)) => Some(if two.dot.counter > one.dot.counter { two } else { one }),
                    (one, two) => one.or(two),
                },
                floor: match (low, high) {
                    // Two removals may set equal baselines. Keep the smaller dot so that all replicas agree.
                    (Some(one), Some(two)) => Some(match one.upto.cmp(&two.upto) {
                        std::cmp::Ordering::Less => two,
                        std::cmp::Ordering::Greater => one,
                        std::cmp::Ordering::Equal => {
                            if two.dot < one.dot {
                                two
                            } else {
                                one
                            }
                        }
                    }),
                    (one, two) => one.or(two),
                },
            },
            (Row::Retried(mut one), Row::Retried(two)) => {
                one.dots.extend(two.dots);
                one.dots.sort_unstable();
                one.dots.dedup();
                one.tallies.extend(two.tallies);
                one.tallies.sort_unstable();
                one.tallies.dedup();
                one.removed |= two.removed;
                Row::Retried(one)
            }
            // Rows of one path always have the same variant, unless a peer is corrupt. Do not panic on its data.
            (one, _) => one,
        }
    }

    /// Returns the row without the entries written by `dots`, or `None` if no entry remains. Rows that hold increments
    /// or an expiry cannot be removed by dot and are returned unchanged.
    pub fn without(self, dots: &[Dot]) -> Option<Row> {
        match self {
            Row::Register(register) => (!dots.contains(&register.dot)).then_some(Row::Register(register)),
            Row::Field(mut entries) => {
                entries.retain(|entry| !dots.contains(&entry.dot));
                (!entries.is_empty()).then_some(Row::Field(entries))
            }
            Row::Sibling(sibling) => (!dots.contains(&sibling.dot)).then_some(Row::Sibling(sibling)),
            Row::Births(mut births) => {
                births.retain(|birth| !dots.contains(&birth.dot));
                (!births.is_empty()).then_some(Row::Births(births))
            }
            kept => Some(kept),
        }
    }

    /// Returns this row without the entries that another replica has dropped, or `None` if none remains. An entry was
    /// dropped (superseded, removed or garbage-collected) if its dot is in that replica's causal context, which `seen`
    /// tests, but not in `other`, that replica's version of the row. A merge does this in both directions.
    pub fn not_gone(self, other: Option<&Row>, seen: impl Fn(Dot) -> bool) -> Option<Row> {
        match self {
            Row::Counter { tally, floor } => {
                let (held_tally, held_floor) = match other {
                    Some(Row::Counter { tally, floor }) => (tally.map(|held| held.dot), floor.map(|held| held.dot)),
                    _ => (None, None),
                };
                let tally = tally.filter(|tally| held_tally == Some(tally.dot) || !seen(tally.dot));
                let floor = floor.filter(|floor| held_floor == Some(floor.dot) || !seen(floor.dot));
                (tally.is_some() || floor.is_some()).then_some(Row::Counter { tally, floor })
            }
            Row::Retried(retried) => {
                let gone = other.is_none() && retried.dots.iter().all(|dot| seen(*dot));
                (!gone).then_some(Row::Retried(retried))
            }
            Row::Deadline(deadline) => {
                let held = matches!(other, Some(Row::Deadline(held)) if held.dot == deadline.dot);
                (held || !seen(deadline.dot)).then_some(Row::Deadline(deadline))
            }
            named => {
                let held = other.map(Row::removable).unwrap_or_default();
                let gone: Vec<Dot> =
                    named.removable().into_iter().filter(|dot| !held.contains(dot) && seen(*dot)).collect();
                if gone.is_empty() { Some(named) } else { named.without(&gone) }
            }
        }
    }

    /// Returns the dots of the entries that can be removed by dot.
    pub fn removable(&self) -> Vec<Dot> {
        match self {
            Row::Register(register) => vec![register.dot],
            Row::Field(entries) => entries.iter().map(|entry| entry.dot).collect(),
            Row::Sibling(sibling) => vec![sibling.dot],
            Row::Births(births) => births.iter().map(|birth| birth.dot).collect(),
            Row::Counter { .. } | Row::Retried(_) | Row::Deadline(_) => Vec::new(),
        }
    }

    /// Returns the dots that the entry written by `dot` superseded in this row.
    pub fn removed_by(&self, dot: Dot) -> &[Dot] {
        let removes: &[Dot] = match self {
            Row::Register(register) if register.dot == dot => &register.removes,
            Row::Field(entries) => entries.iter().find(|entry| entry.dot == dot).map_or(&[], |entry| &entry.removes),
            Row::Births(births) => births.iter().find(|birth| birth.dot == dot).map_or(&[], |birth| &birth.removes),
            _ => &[],
        };
        provenance::split(removes).0
    }

    /// Returns every dot in the row.
    pub fn dots(&self) -> Vec<Dot> {
        match self {
            Row::Counter { tally, floor } => {
                tally.iter().map(|tally| tally.dot).chain(floor.iter().map(|floor| floor.dot)).collect()
            }
            Row::Retried(retried) => retried.dots.clone(),
            Row::Deadline(deadline) => vec![deadline.dot],
            other => other.removable(),
        }
    }

    /// Returns the row's latest timestamp, if it is a last-writer-wins row.
    pub fn stamp(&self) -> Option<Stamp> {
        match self {
            Row::Register(register) => Some(register.stamp),
            Row::Field(entries) => entries.iter().map(|entry| entry.stamp).max(),
            Row::Deadline(deadline) => Some(deadline.stamp),
            _ => None,
        }
    }

    /// Returns true if the writer of `dot` has given the row its latest timestamp, in a later write.
    pub(crate) fn is_written_after(&self, dot: Dot) -> bool {
        let latest = match self {
            Row::Register(register) => Some((register.stamp, register.dot)),
            Row::Field(entries) => entries.iter().map(|entry| (entry.stamp, entry.dot)).max(),
            Row::Deadline(deadline) => Some((deadline.stamp, deadline.dot)),
            _ => None,
        };
        // A write may repeat another node's expiry under its own dot.
        latest.is_some_and(|(stamp, by)| {
            by.incarnation == dot.incarnation
                && by.counter > dot.counter
                && (stamp.incarnation == dot.incarnation || stamp.closes())
        })
    }
}

/// Returns the value of a counter row: the writer's sum of increments `tally`, minus the part `floor` that a delete or
/// overwrite removed. `floor` is ignored if the sum was started anew after that removal.
pub fn tally_value(tally: &Option<Tally>, floor: &Option<ResetBaseline>) -> Decimal {
    match (tally, floor) {
        (Some(tally), Some(floor)) if floor.upto >= tally.dot.counter => Decimal::ZERO,
        (Some(tally), Some(floor)) if floor.upto > tally.run => tally.total.saturating_sub(floor.total),
        (Some(tally), _) => tally.total,
        (None, _) => Decimal::ZERO,
    }
}

/// Returns true if the writer's sum of increments `tally` contains an increment beyond `floor`, the part that a delete
/// or overwrite removed.
pub fn tally_is_live(tally: &Option<Tally>, floor: &Option<ResetBaseline>) -> bool {
    tally.is_some_and(|tally| floor.is_none_or(|floor| floor.upto < tally.last_increment()))
}

/// Returns the state of the increment with dot counter `counter`, given its writer's sum of increments `tally` and the
/// removed part `floor`. A retracted increment, and the mutation that retracted it, are both reported as
/// [`Holds::Nothing`].
pub fn tally_holds(tally: &Option<Tally>, floor: &Option<ResetBaseline>, counter: u64) -> Holds {
    if floor.is_some_and(|floor| floor.upto >= counter) {
        Holds::Removed
    } else if tally.is_some_and(|tally| tally.run < counter && counter <= tally.last_increment()) {
        Holds::Live
    } else {
        Holds::Nothing
    }
}

/// The state of one increment in a counter row, as returned by [`tally_holds`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Holds {
    /// The row does not include the increment.
    Nothing,
    /// The writer's sum of increments includes the increment, and it still counts.
    Live,
    /// A delete or overwrite has removed the increment.
    Removed,
}

/// Merges two replicas' versions of one row, given each replica's causal context.
///
/// A context should contain the dots of its own row, and must never contain a dot that its replica has not applied.
pub fn merge(mine: Option<Row>, mine_seen: &Context, theirs: Option<Row>, theirs_seen: &Context) -> Option<Row> {
    let kept_mine = mine.clone().and_then(|row| row.not_gone(theirs.as_ref(), |dot| theirs_seen.contains(dot)));
    let kept_theirs = theirs.and_then(|row| row.not_gone(mine.as_ref(), |dot| mine_seen.contains(dot)));
    match (kept_mine, kept_theirs) {
        (Some(mine), Some(theirs)) => Some(mine.joined(theirs)),
        (mine, theirs) => mine.or(theirs),
    }
}
