//! Reports the entries that a new value replaces on this owner: counter contributions and entries of other types.
//!
//! The coordinator of a `SET` or `HSET` does not read other replicas first, so it may not know these entries. Each
//! owner lists the ones that it had when the value arrived, and the coordinator then removes them. Contributions added
//! after the value are not listed and survive.

use bytes::Bytes;

use super::garbage::Omit;
use super::log::log_entry;
use super::{Location, Overlay, Replica};
use crate::data::clock::Now;
use crate::data::id::OpId;
use crate::data::mutation::{Delta, Effect, Entry};
use crate::data::object::Object;
use crate::data::op::Key;
use crate::data::path::{Component, key_prefix, row_key};
use crate::data::row::{Put, Row};
use crate::node::injected_bugs::InjectedBug;
use crate::storage::StoreError;
use crate::wire::message::{COUNTED_BYTES_MAX, COUNTED_MAX, Count, Counted, Scope};

/// The row kinds of non-string types. A string write replaces them in addition to the old text and counter.
const NON_STRING: [Component; 6] = [
    Component::Field,
    Component::FieldCounter,
    Component::FieldRetry,
    Component::Member,
    Component::Sibling,
    Component::Flag,
];

/// The maximum number of operations for which a replica keeps its report of the entries that the written value
/// replaces, so that a retry gets the same report.
const RESETS_MAX: usize = 1_024;
/// The approximate size limit, in bytes, of each report of replaced entries that a replica keeps for retries.
const RESET_BYTES_MAX: usize = 4 << 10;

impl Replica {
    /// Returns true if the key may hold counter entries or entries of another type that the delta's value must replace.
    /// Usually false, and then answered from memory.
    fn may_replace_entries(
        &mut self,
        overlay: &Overlay,
        &Location { partition, ref prefix }: &Location,
        delta: &Delta,
    ) -> Result<bool, StoreError> {
        let state = self.state(overlay, partition)?;
        if state.mixed.is_empty() || !state.counted && !delta.puts_a_value() {
            return Ok(false);
        }
        if !state.mixed.has(prefix) {
            return Ok(false);
        }
        let mask = self.mask_at(overlay, partition, prefix)?;
        if !delta.puts_a_value() {
            // The value of a hash field replaces only increments of that field.
            return Ok(mask.has_any(&[Component::FieldCounter, Component::FieldRetry]));
        }
        Ok(mask.has_any(&NON_STRING) || mask.has_any(&[Component::Counter, Component::Retry]))
    }

    /// Returns false if [`Replica::empty_report`] is all that this replica will have to report about replaced entries once
    /// it has applied the delta.
    pub(crate) fn may_report_entries(
        &mut self,
        overlay: &Overlay,
        at: &Location,
        delta: &Delta,
    ) -> Result<bool, StoreError> {
        let mut effects = delta.mutations.iter().flat_map(|mutation| &mutation.effects);
        Ok(self.empty_report(delta).is_some()
            && (effects.any(|effect| effect.path.component.counts())
                || self.may_replace_entries(overlay, at, delta)?))
    }

    /// Returns the report for a value that replaces nothing, or `None` if the delta writes no value.
    pub(crate) fn empty_report(&self, delta: &Delta) -> Option<Counted> {
        let mut puts = delta.mutations.iter().flat_map(|mutation| &mutation.effects).flat_map(|effect| &effect.put);
        (puts.any(Put::is_value) && self.planted != InjectedBug::CountsNotTold)
            .then(|| Counted::nothing(self.incarnation))
    }

    /// Returns true if the delta's value may have entries to replace and its operation is reaching this replica for the
    /// first time. Call it before applying the delta and pass the result to [`Replica::replaced_entries`].
    pub fn is_first_arrival(&mut self, overlay: &Overlay, delta: &Delta) -> Result<bool, StoreError> {
        let mut puts = delta.mutations.iter().flat_map(|mutation| &mutation.effects).flat_map(|effect| &effect.put);
        if !puts.any(Put::is_value)
            || !self.may_replace_entries(overlay, &self.locate(&delta.key), delta)?
            || delta.op_id.is_some_and(|op_id| self.recent.get(op_id).is_some())
        {
            return Ok(false);
        }
        let partition = self.partition_of(&delta.key);
        // Read repair delivers a value without its operation ID, so the rows must be checked too.
        let prefix = key_prefix(partition, &delta.key);
        for effect in delta.mutations.iter().flat_map(|mutation| &mutation.effects) {
            if let Some(put) = effect.put.as_ref().filter(|put| put.is_value())
                && self.row(overlay, &row_key(&prefix, &effect.path))?.is_some_and(|row| row.stamp() == put.stamp())
            {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns the counter entries and entries of other types that a just-applied value replaces, so that the
    /// coordinator can remove them. Returns `None` if the delta wrote no value, or a newer value has won.
    ///
    /// `anew` is true if the operation has reached this replica for the first time ([`Replica::is_first_arrival`]); all
    /// entries found then predate the value. A retry gets the report of the first attempt, because entries added since
    /// then must survive.
    pub fn replaced_entries(
        &mut self,
        overlay: &Overlay,
        now: Now,
        delta: &Delta,
        anew: bool,
    ) -> Result<Option<Counted>, StoreError> {
        let puts = || delta.mutations.iter().flat_map(|mutation| &mutation.effects);
        let valued = puts().filter(|effect| effect.put.as_ref().is_some_and(Put::is_value));
        let Some(mut counted) = self.empty_report(delta) else { return Ok(None) };
        if !self.may_replace_entries(overlay, &self.locate(&delta.key), delta)? {
            return Ok(Some(counted));
        }
        let partition = self.partition_of(&delta.key);
        match delta.op_id.and_then(|op_id| self.resets.get(&op_id)) {
            Some(Some(report)) => return Ok(Some(report.clone())),
            // The first attempt found no counters, or the value arrived by another path. Keeping old contributions is
            // safer than removing ones that were added after the value.
            None if !anew => return Ok(Some(counted)),
            _ => {}
        }
        let valued: Vec<&Effect> = valued.collect();
        let fields: Vec<Bytes> = valued.iter().filter_map(|effect| effect.path.field()).collect();
        let scope = if fields.is_empty() { Scope::Text } else { Scope::Fields(fields) };
        let mut object = Object::new(self.read_live(overlay, &delta.key, &scope, (Omit::Expired, now.wall_ms))?);
        let is_string = scope == Scope::Text;
        if is_string && self.mask(overlay, &delta.key)?.has_any(&NON_STRING) {
            let others = self.read_visible(overlay, &delta.key, now.wall_ms, COUNTED_MAX + 1)?;
            object.rows.extend(others);
        }
        let is_current = |effect: &&Effect| {
            object.rows.get(&effect.path).and_then(Row::stamp) == effect.put.as_ref().and_then(Put::stamp)
        };
        // Contributions on top of a newer value are not this write's to reset. If the write is re-timestamped and wins,
        // it is evaluated again.
        let is_current = valued.iter().all(is_current);
        let mut bytes = 0;
        let is_replaced = |entry: &Entry| {
            let component = entry.path.component;
            is_current && (component.counts() || is_string && NON_STRING.contains(&component))
        };
        for entry in object.visible_entries(now.wall_ms).filter(is_replaced) {
            let Some(row) = object.rows.get(&entry.path) else { continue };
            let floor = match entry.path.component.counts() {
                true => Effect::reset(&entry.path, row),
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
                && log_entry(overlay, partition, entry.dot)?.is_some_and(|entry| entry.made > delta.made);
            counted.counts.push(Count { dot: entry.dot, later, floor });
        }
        if let Some(op_id) = delta.op_id
            && !(is_current && counted.is_nothing())
        {
            self.resets.insert(op_id, is_current.then(|| shrink_report(&counted)));
            if self.resets.len() > RESETS_MAX {
                self.resets.pop_first();
            }
        }
        Ok(is_current.then_some(counted))
    }

    /// Returns the entries that the value written by `op_id` replaced on this replica and that still await removal. If
    /// the coordinator of a retry finds the value already written, it uses this list to finish removing them. Returns
    /// `None` if this replica kept no list for the operation.
    pub fn counts_left(
        &self,
        overlay: &Overlay,
        key: &Key,
        op_id: Option<OpId>,
    ) -> Result<Option<Counted>, StoreError> {
        let Some(Some(report)) = op_id.and_then(|op_id| self.resets.get(&op_id)) else { return Ok(None) };
        let mut left = report.clone();
        let prefix = key_prefix(self.partition_of(key), key);
        let mut failure = None;
        left.counts.retain(|Count { floor: Effect { path, removes, put }, .. }| {
            match (self.row(overlay, &row_key(&prefix, path)), put) {
                (Ok(Some(Row::Counter { tally: Some(_), floor })), Some(Put::Floor { upto, .. })) => {
                    floor.is_none_or(|floor| floor.upto < *upto)
                }
                (Ok(Some(Row::Retried(retried))), _) => !retried.removed,
                (Ok(Some(row)), None) => removes.iter().any(|dot| row.holds(*dot)),
                (Ok(_), _) => false,
                (Err(error), _) => {
                    failure = Some(error);
                    true
                }
            }
        });
        // The entries are removed together, so the unlisted ones are gone once the listed ones are. With none listed,
        // their fate is unknown and `more` stays set.
        left.more &= report.counts.is_empty() || !left.counts.is_empty();
        failure.map_or(Ok(Some(left)), Err)
    }
}

/// Shrinks a report of the entries that a new value replaces to [`RESET_BYTES_MAX`]. An oversized report keeps only its
/// smallest entry, if that fits, and is marked incomplete.
fn shrink_report(report: &Counted) -> Counted {
    let size = |count: &Count| size_of::<Count>() + count.floor.path.member.len();
    if report.counts.iter().map(size).sum::<usize>() <= RESET_BYTES_MAX {
        return report.clone();
    }
    let least = report.counts.iter().min_by_key(|count| size(count)).filter(|count| size(count) <= RESET_BYTES_MAX);
    Counted { incarnation: report.incarnation, counts: least.cloned().into_iter().collect(), more: true }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::decimal::Decimal;
    use crate::data::id::{Dot, Incarnation};
    use crate::data::path::Path;
    use crate::data::row::Generation;

    #[test]
    fn kept_report_is_bounded_and_marked_incomplete() {
        let count = |name_bytes: usize| {
            let path = Path::tally(Some(&vec![b'f'; name_bytes]), Generation(0), Incarnation(1));
            let put = Some(Put::Floor { upto: 1, total: Decimal::from_integer(1) });
            let dot = Dot { incarnation: Incarnation(1), counter: name_bytes as u64 };
            Count { dot, later: false, floor: Effect { path, removes: Vec::new(), put } }
        };
        let report = |names: &[usize]| Counted {
            incarnation: Incarnation(1),
            counts: names.iter().copied().map(count).collect(),
            more: false,
        };
        assert_eq!(shrink_report(&report(&[1, 2, 3])), report(&[1, 2, 3]));
        assert_eq!(shrink_report(&report(&[1_000, 5, 1 << 20])), Counted { more: true, ..report(&[5]) });
        let oversized = shrink_report(&report(&[1 << 20, 1 << 19]));
        assert!(oversized.counts.is_empty() && !oversized.is_nothing());
    }
}
