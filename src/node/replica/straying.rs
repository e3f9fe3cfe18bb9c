//! Checks that an owner runs on an incoming write whose coordinator did not read other replicas first.
//!
//! The coordinator, or this owner, may have missed an expiry or the deletion and re-creation of the key. The write then
//! lands in the wrong TTL generation (the part of a key's history that shares one expiry). The coordinator may also
//! have missed counter entries or entries of another type that a new value must replace. The owner reports both in its
//! acknowledgement.

use std::cmp::Reverse;

use bytes::Bytes;

use super::log::log_entry;
use super::{Replica, Turn, get_row};
use crate::data::clock::{AsOf, Now};
use crate::data::id::{Dot, OpId};
use crate::data::mutation::{Delta, Effect, Entry, Mutation};
use crate::data::object::Object;
use crate::data::op::Key;
use crate::data::path::{Component, Path, key_prefix, row_key};
use crate::data::row::{Deadline, Put, Row};
use crate::node::coordinator::plan;
use crate::node::planted::Planted;
use crate::storage::StoreError;
use crate::wire::message::{BESIDE_MAX, COUNTED_BYTES_MAX, COUNTED_MAX, Count, Counted, LogRow, Scope, Strays};

/// The components of non-string types. A string write replaces them in addition to the old text and counter.
const FOREIGN: [Component; 6] = [
    Component::Field,
    Component::FieldCounter,
    Component::FieldRetry,
    Component::Member,
    Component::Sibling,
    Component::Flag,
];

/// The state of an entry on this replica, when another node asks about it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EntryHeld {
    /// The entry is live.
    Stands,
    /// The entry is a counter contribution covered by a reset. The reset also applies if the contribution arrives
    /// later.
    Floored,
    /// The entry is absent: it never arrived, was removed or has expired.
    Nothing,
}

/// The maximum number of operations whose counter-reset report is kept for retries.
const RESETS_MAX: usize = 1_024;
/// The approximate size limit of each kept counter-reset report, in bytes.
const RESET_BYTES_MAX: usize = 4 << 10;

impl Replica {
    /// Checks whether a delta writes into the wrong TTL generation, as far as this replica knows. Call it before
    /// applying the delta. Returns `None` if this replica agrees with the coordinator's assumptions.
    ///
    /// The coordinator may have missed the generation's expiry, or missed that the key was deleted and re-created. This
    /// owner may equally be the stale one; the coordinator decides from the report. Preventing the case would need a
    /// quorum read before every addition. This check reads one row, two if the generation expires, and none if the
    /// partition never had an expiry.
    pub fn strays(&mut self, turn: &mut Turn, now: Now, delta: &Delta) -> Result<Option<Box<Strays>>, StoreError> {
        let (Some(basis), Some(life)) = (&delta.basis, delta.life()) else { return Ok(None) };
        if self.planted == Planted::StraysNotTold {
            return Ok(None);
        }
        let partition = self.partition_of(&delta.key);
        let state = self.state(turn, partition)?;
        if basis.deadline.is_none() && !state.ends {
            return Ok(None);
        }
        let as_of = self.as_of(turn, now, partition)?;
        let prefix = key_prefix(partition, &delta.key);
        let remembered = self.known_mask(turn, &prefix);
        // A string's counter expires with its register, which may carry an expiry of its own.
        let counts = delta.counts_a_string();
        let matters: &[Component] =
            if counts { &[Component::Deadline, Component::Register] } else { &[Component::Deadline] };
        if basis.beside.is_none() && remembered.is_some_and(|mask| !mask.has_any(matters)) {
            return Ok(None);
        }
        let (mut news, mut ends_ms, mut has_ended) = (None, None, false);
        let deadline = Path::deadline(life);
        let mut effects = delta.mutations.iter().flat_map(|mutation| &mutation.effects);
        let own = effects.find(|effect| effect.path == deadline).and_then(|effect| effect.put.as_ref()?.stamp());
        // A delta that both starts a generation and sets its expiry cannot have missed an earlier expiry.
        let begins = own.is_some() && basis.deadline.is_none();
        if let Some(Row::Deadline(held)) = get_row(turn, &row_key(&prefix, &deadline))?
            && !begins
        {
            news = Some(held.stamp).filter(|_| Some(held.stamp) > basis.deadline.max(own));
            ends_ms = held.at_ms;
            has_ended = held.at_ms.is_some_and(|at_ms| as_of.has_ended(held.stamp, at_ms));
        }
        let (mut gone, mut floored) = (false, None);
        if let Some(entry) = &basis.beside {
            let held = self.held(turn, &delta.key, entry, as_of)?;
            // A counter reset also removes contributions that have not arrived yet.
            floored = (held == EntryHeld::Floored).then_some(entry.dot);
            let state = self.state(turn, partition)?;
            let is_known = floored.is_some() || state.seen.contains(entry.dot) || state.dead.contains(&entry.dot);
            // Anti-entropy may have delivered this delta already. The anchor is then gone because the delta itself
            // replaced it.
            let replaces = |mutation: &Mutation| {
                mutation.effects.iter().any(|effect| effect.removes.contains(&entry.dot))
                    && state.seen.contains(mutation.dot)
            };
            let is_known = is_known && !delta.mutations.iter().any(replaces);
            gone = is_known && held != EntryHeld::Stands;
        }
        let valued = counts && {
            let path = Path::new(Component::Register, Bytes::new());
            let register = get_row(turn, &row_key(&prefix, &path))?;
            matches!(register, Some(Row::Register(register)) if register.payload.is_some()
                && register.life != life && register.deadline_ms.is_some())
        };
        if news.is_none() && !gone && !valued {
            return Ok(None);
        }
        // Only the first rows of each component are read. If all of those have expired, the write may outlive the key's
        // other entries, but it never expires too early.
        let rows = if delta.puts_a_value() { Vec::new() } else { self.read(turn, &delta.key, &Scope::Glance)? };
        let mut object = Object::new(delta.left_out(rows));
        object.end_by(as_of);
        let mut beside: Vec<Entry> = object.visible_entries(now.wall_ms).collect();
        let ends = |entry: &Entry| object.deadline_of(entry.life, None).unwrap_or(u64::MAX);
        // List the coordinator's own entries last, oldest first: its recent writes may be misplaced for the same
        // reason.
        let made_by = delta.mutations.first().map(|mutation| mutation.dot.incarnation);
        let newness = |dot: Dot| (Some(dot.incarnation) == made_by).then_some(dot.counter);
        beside.sort_by_key(|entry| (Reverse((ends(entry), entry.life)), newness(entry.dot), entry.dot));
        beside.truncate(BESIDE_MAX);
        let apart = beside.first().is_some_and(|entry| object.deadline_of(entry.life, None) != ends_ms);
        // Pre-removed dots count as known too.
        let state = self.state(turn, partition)?;
        let mut seen = state.seen.clone();
        for dot in state.dead.iter().copied().chain(floored) {
            seen.insert(dot);
        }
        let ended = news.is_some() && has_ended;
        Ok(Some(Box::new(Strays { news, ended, beside, apart, gone, seen })))
    }

    /// Returns the state of `entry` on this replica. A counter contribution that a reset covers is reported as reset
    /// even if its tally has grown since.
    pub fn held(&self, turn: &Turn, key: &Key, entry: &Entry, as_of: AsOf) -> Result<EntryHeld, StoreError> {
        let prefix = key_prefix(self.partition_of(key), key);
        let row = get_row(turn, &row_key(&prefix, &entry.path))?;
        if let Some(Row::Counter { floor: Some(floor), .. }) = &row
            && floor.upto >= entry.dot.counter
        {
            return Ok(EntryHeld::Floored);
        }
        let mut object = Object::new(row.map(|row| (entry.path.clone(), row)));
        object.end_by(as_of);
        let stands = object.visible_entries(as_of.wall_ms).any(|held| entry.is_in(&held));
        Ok(if stands { EntryHeld::Stands } else { EntryHeld::Nothing })
    }

    /// Returns true if the key may hold counter entries or entries of another type that the delta's value must replace.
    /// Usually false, and then answered from memory.
    fn may_meet(&mut self, turn: &Turn, delta: &Delta) -> Result<bool, StoreError> {
        let counted = self.state(turn, self.partition_of(&delta.key))?.counted;
        if !counted && !delta.puts_a_value() || self.is_plain_text(turn, &delta.key)? {
            return Ok(false);
        }
        let mask = self.mask(turn, &delta.key)?;
        Ok(mask.has_any(&FOREIGN) || mask.has_any(&[Component::Counter, Component::Retry]))
    }

    /// Returns true if the delta's value may have entries to replace and its operation is reaching this replica for the
    /// first time. Call it before applying the delta and pass the result to [`Replica::replaced_entries`].
    pub fn comes_anew(&mut self, turn: &Turn, delta: &Delta) -> Result<bool, StoreError> {
        if !self.may_meet(turn, delta)? || delta.op_id.is_some_and(|op_id| self.recent.get(op_id).is_some()) {
            return Ok(false);
        }
        let partition = self.partition_of(&delta.key);
        // Read repair delivers a value without its operation ID, so the rows must be checked too.
        let prefix = key_prefix(partition, &delta.key);
        for effect in delta.mutations.iter().flat_map(|mutation| &mutation.effects) {
            if let Some(put) = effect.put.as_ref().filter(|put| put.is_value())
                && get_row(turn, &row_key(&prefix, &effect.path))?.is_some_and(|row| row.stamp() == put.stamp())
            {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns the counter entries and entries of other types that a just-applied value replaces, so that the
    /// coordinator can remove them. Returns `None` if the delta wrote no value, or a newer value has won.
    ///
    /// `anew` is the result of [`Replica::is_first_arrival`]. If true, all entries found predate the value. A retry
    /// gets the report of the first attempt, because entries added since then must survive.
    pub fn met(&mut self, turn: &Turn, now: Now, delta: &Delta, anew: bool) -> Result<Option<Counted>, StoreError> {
        let puts = || delta.mutations.iter().flat_map(|mutation| &mutation.effects);
        let mut valued = puts().filter(|effect| effect.put.as_ref().is_some_and(Put::is_value)).peekable();
        if valued.peek().is_none() || self.planted == Planted::CountsNotTold {
            return Ok(None);
        }
        let mut counted = Counted::nothing(self.incarnation);
        if !self.may_meet(turn, delta)? {
            return Ok(Some(counted));
        }
        let partition = self.partition_of(&delta.key);
        match delta.op_id.and_then(|op_id| self.resets.get(&op_id)) {
            Some(Some(told)) => return Ok(Some(told.clone())),
            // The first attempt found no counters, or the value arrived by another path. Keeping old contributions is
            // safer than removing ones that were added after the value.
            None if !anew => return Ok(Some(counted)),
            _ => {}
        }
        let valued: Vec<&Effect> = valued.collect();
        let fields: Vec<Bytes> = valued.iter().filter_map(|effect| effect.path.field()).collect();
        let scope = if fields.is_empty() { Scope::Text } else { Scope::Fields(fields) };
        let mut object = Object::new(self.read(turn, &delta.key, &scope)?);
        let is_string = scope == Scope::Text;
        if is_string && self.mask(turn, &delta.key)?.has_any(&FOREIGN) {
            let others = self.read_visible(turn, &delta.key, now.wall_ms, COUNTED_MAX + 1)?;
            object.rows.extend(others);
        }
        let stands = |effect: &&Effect| {
            object.rows.get(&effect.path).and_then(Row::stamp) == effect.put.as_ref().and_then(Put::stamp)
        };
        // Contributions on top of a newer value are not this write's to reset. If the write is re-timestamped and wins,
        // it is evaluated again.
        let stands = valued.iter().all(stands);
        let mut bytes = 0;
        let is_met = |entry: &Entry| {
            let component = entry.path.component;
            stands && (component.counts() || is_string && FOREIGN.contains(&component))
        };
        for entry in object.visible_entries(now.wall_ms).filter(is_met) {
            let Some(row) = object.rows.get(&entry.path) else { continue };
            let floor = match entry.path.component.counts() {
                true => plan::floor(&entry.path, row),
                false => Some(Effect { path: entry.path.clone(), removes: vec![entry.dot], put: None }),
            };
            let Some(floor) = floor else { continue };
            bytes += floor.path.member.len() + size_of::<Count>();
            if counted.counts.len() >= COUNTED_MAX || bytes > COUNTED_BYTES_MAX {
                counted.more = true;
                break;
            }
            // A dot that has been trimmed from the log is treated as older than the delta.
            let later = entry.dot.incarnation != self.incarnation
                && log_entry(turn, partition, entry.dot)?.is_some_and(|entry| entry.made > delta.made);
            counted.counts.push(Count { dot: entry.dot, later, floor });
        }
        if let Some(op_id) = delta.op_id
            && !(stands && counted.is_nothing())
        {
            self.resets.insert(op_id, stands.then(|| in_short(&counted)));
            if self.resets.len() > RESETS_MAX {
                self.resets.pop_first();
            }
        }
        Ok(stands.then_some(counted))
    }

    /// Returns the entries that an operation's value replaced on arrival and that have not been removed yet. A second
    /// coordinator that finds the value already written uses this to finish the reset. Returns `None` if no report was
    /// kept.
    pub fn counts_left(&self, turn: &Turn, key: &Key, op_id: Option<OpId>) -> Result<Option<Counted>, StoreError> {
        let Some(Some(told)) = op_id.and_then(|op_id| self.resets.get(&op_id)) else { return Ok(None) };
        let mut left = told.clone();
        let prefix = key_prefix(self.partition_of(key), key);
        let mut damaged = None;
        left.counts.retain(|Count { floor: Effect { path, removes, put }, .. }| {
            match (get_row(turn, &row_key(&prefix, path)), put) {
                (Ok(Some(Row::Counter { tally: Some(_), floor })), Some(Put::Floor { upto, .. })) => {
                    floor.is_none_or(|floor| floor.upto < *upto)
                }
                (Ok(Some(Row::Retried(retried))), _) => !retried.removed,
                (Ok(Some(row)), None) => removes.iter().any(|dot| row.holds(*dot)),
                (Ok(_), _) => false,
                (Err(error), _) => {
                    damaged = Some(error);
                    true
                }
            }
        });
        // The entries are removed together, so the unlisted ones are gone once the listed ones are. With none listed,
        // their fate is unknown and `more` stays set.
        left.more &= told.counts.is_empty() || !left.counts.is_empty();
        damaged.map_or(Ok(Some(left)), Err)
    }

    /// Returns true if `entries`, the mutations of one operation, wrote only into TTL generations that had already
    /// expired at the time of the write, as far as this replica knows. Call it before applying them.
    pub fn came_too_late(&mut self, turn: &mut Turn, now: Now, entries: &[LogRow]) -> Result<bool, StoreError> {
        let mut late = false;
        for entry in entries {
            let partition = self.partition_of(&entry.key);
            let state = self.state(turn, partition)?;
            if !entry.puts || !state.ends {
                continue;
            }
            if state.seen.contains(entry.dot) {
                return Ok(false);
            }
            let prefix = key_prefix(partition, &entry.key);
            for (path, row) in &entry.rows {
                let object = Object::new(row.clone().map(|row| (path.clone(), row)));
                // The tally may have grown since, and then carries a later dot.
                let counted = path.component.counts() && row.as_ref().is_some_and(|row| row.holds(entry.dot));
                for held in object.visible_entries(0).filter(|held| held.dot == entry.dot || counted) {
                    let path = Path::deadline(held.life);
                    // The operation may have set a new expiry itself.
                    let own = entries.iter().flat_map(|entry| &entry.rows).find(|(at, _)| *at == path);
                    let own = own.and_then(|(_, row)| row.clone());
                    let deadline = match (get_row(turn, &row_key(&prefix, &path))?, own) {
                        (Some(held), Some(own)) => Some(held.joined(own)),
                        (held, own) => held.or(own),
                    };
                    let Some(Row::Deadline(Deadline { at_ms: Some(at_ms), stamp, .. })) = deadline else {
                        return Ok(false);
                    };
                    // The hybrid clock may run ahead of the wall clock. A generation that has not expired by now had
                    // not expired at the write either.
                    if at_ms > entry.made.wall_ms() || !self.as_of(turn, now, partition)?.has_ended(stamp, at_ms) {
                        return Ok(false);
                    }
                    late = true;
                }
            }
        }
        Ok(late)
    }
}

/// Shrinks a counter-reset report to [`RESET_BYTES_MAX`]. An oversized report keeps only its smallest entry, if that
/// fits, and is marked incomplete.
fn in_short(told: &Counted) -> Counted {
    let room = |count: &Count| size_of::<Count>() + count.floor.path.member.len();
    if told.counts.iter().map(room).sum::<usize>() <= RESET_BYTES_MAX {
        return told.clone();
    }
    let least = told.counts.iter().min_by_key(|count| room(count)).filter(|count| room(count) <= RESET_BYTES_MAX);
    Counted { incarnation: told.incarnation, counts: least.cloned().into_iter().collect(), more: true }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::decimal::Decimal;
    use crate::data::id::Incarnation;
    use crate::data::row::Life;

    #[test]
    fn what_is_remembered_of_counts_is_bounded_and_says_that_there_were_some() {
        let count = |name_bytes: usize| {
            let path = Path::tally(Some(&vec![b'f'; name_bytes]), Life(0), Incarnation(1));
            let put = Some(Put::Floor { upto: 1, total: Decimal::from_integer(1) });
            let dot = Dot { incarnation: Incarnation(1), counter: name_bytes as u64 };
            Count { dot, later: false, floor: Effect { path, removes: Vec::new(), put } }
        };
        let told = |names: &[usize]| Counted {
            incarnation: Incarnation(1),
            counts: names.iter().copied().map(count).collect(),
            more: false,
        };
        assert_eq!(in_short(&told(&[1, 2, 3])), told(&[1, 2, 3]));
        assert_eq!(in_short(&told(&[1_000, 5, 1 << 20])), Counted { more: true, ..told(&[5]) });
        let vast = in_short(&told(&[1 << 20, 1 << 19]));
        assert!(vast.counts.is_empty() && !vast.is_nothing());
    }
}
