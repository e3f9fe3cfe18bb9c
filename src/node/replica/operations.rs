//! Operation IDs: recording which dot an operation was applied as, so that its retries are recognized.
//!
//! Every ID goes into an in-memory cache (`recent_ops`). An ID whose request asked for it is also stored on disk, for
//! the whole deduplication window. So is the ID of a forwarded increment, whose second attempt may stay a hint for long.
//! The record of an ID also holds the reply that its delta has carried, in either place.

use super::cache::recent_ops::Known;
use super::keys::{log_key, op_key};
use super::log::log_entry;
use super::{LogEntry, Overlay, Replica, decode, gc};
use crate::data::clock::Now;
use crate::data::context::Context;
use crate::data::id::{Dot, Incarnation, OpId, Partition};
use crate::data::mutation::Delta;
use crate::data::path::Component;
use crate::data::row::Tally;
use crate::node::injected_bugs::InjectedBug;
use crate::node::replies::REPLIES;
use crate::storage::{Space, Storage, StoreError};
use crate::wire::carried_reply::ReplyCopy;
use crate::wire::codec;
use crate::wire::increments::TalliedIncrement;
use crate::wire::message::LogRow;

/// How long operation IDs stay in memory for deduplicating retries, such as those of the RESP frontend, in
/// microseconds.
pub const RECENT_US: u64 = 60_000_000;

impl Replica {
    /// Returns true if the operation is in the in-memory cache of recent operations.
    pub fn knows_recent(&self, op_id: OpId) -> bool {
        self.planted != InjectedBug::OperationsForgotten && self.recent.get(op_id).is_some()
    }

    /// Returns the dot that an operation was applied as, if the operation ID is still known in memory or on disk.
    pub fn known_op(&self, overlay: &Overlay, partition: Partition, op_id: OpId) -> Result<Option<Known>, StoreError> {
        if self.planted == InjectedBug::OperationsForgotten {
            return Ok(None);
        }
        // A write to another partition under the same ID is another operation.
        if let Some((_, known)) = self.recent.find(op_id).filter(|(applied_in, _)| *applied_in == partition) {
            return Ok(Some(known));
        }
        match overlay.get(Space::Meta, &op_key(partition, op_id))? {
            Some(bytes) => Ok(Some(decode_record(&bytes)?.0)),
            None => Ok(None),
        }
    }

    /// Returns an increment whose ID a peer has sent along with a total, once this replica has a total that contains it.
    pub(crate) fn announced(&self, partition: Partition, op_id: OpId) -> Option<&TalliedIncrement> {
        self.announced.get(&partition)?.arrived(op_id).filter(|_| self.planted != InjectedBug::OperationsForgotten)
    }

    /// Drops the announced increments whose deduplication window the GC watermark has passed.
    pub(crate) fn forget_announced(&mut self, overlay: &Overlay) -> Result<(), StoreError> {
        for (partition, announced) in &mut self.announced {
            announced.forget(gc::agreed(overlay, *partition)?.wall_ms().saturating_sub(self.op_id_window_ms));
        }
        self.announced.retain(|_, announced| !announced.is_empty());
        Ok(())
    }

    /// Returns true if `dot` has arrived as a row without its operation, and a peer with the causal context `theirs` may have
    /// mutations of that operation which this replica lacks.
    pub(crate) fn may_hold_part(
        &mut self,
        overlay: &Overlay,
        partition: Partition,
        (op_id, dot): (OpId, Dot),
        theirs: &Context,
    ) -> Result<bool, StoreError> {
        let seen = &self.state(overlay, partition)?.seen;
        let lacks_some = seen.missing(theirs).any(|lacked| lacked.incarnation == dot.incarnation);
        Ok(lacks_some
            && log_entry(overlay, partition, dot)?.is_some_and(|entry| entry.op_id.is_none())
            && self.known_op(overlay, partition, op_id)?.is_none())
    }

    /// Like [`Replica::op_rows`], for the pre-read of a retry. `reads_rows` is true if the pre-read takes this node's rows
    /// and not its hints. The node then reports an operation only if those rows include it. An entry carries its recorded reply.
    ///
    /// For example, a fallback node stores a write as a hint, and then becomes an owner. If it reported that write as
    /// applied, the retry would replicate nothing and still be acknowledged.
    pub(crate) fn earlier_attempt(
        &mut self,
        overlay: &Overlay,
        partition: Partition,
        op_id: OpId,
        reads_rows: bool,
    ) -> Result<Option<Vec<LogRow>>, StoreError> {
        let mut entries = self.op_rows(overlay, partition, op_id)?;
        if let Some(own) = entries.iter_mut().flatten().find(|entry| entry.remember && entry.op_id == Some(op_id))
            && let Some(copy) = Self::recorded_reply(overlay, partition, op_id)?
        {
            own.carry_reply(&copy);
        }
        if reads_rows
            && entries.as_ref().is_some_and(Vec::is_empty)
            && let Some(known) = self.known_op(overlay, partition, op_id)?
            && !self.state(overlay, partition)?.seen.contains(known.dot)
        {
            return Ok(None);
        }
        Ok(entries)
    }

    /// Returns how long the increments of `tally`, up to the dot counter `upto`, may still be retried. Only an operation
    /// whose ID is stored on disk may be retried for the whole deduplication window. A replica can rule that out if it
    /// has received all those increments with their IDs, and stores no ID for the partition.
    pub(super) fn retry_window_ms(&self, partition: Partition, tally: Option<Tally>, upto: u64) -> u64 {
        let has_no_stored_id = !self.id_gaps.contains_key(&partition)
            && self.loaded(partition).zip(tally).is_some_and(|(state, tally)| {
                state.op_first_ms == u64::MAX && state.seen.upto(tally.dot.incarnation) >= upto
            });
        if has_no_stored_id { self.op_id_window_ms.min(RECENT_US / 1_000) } else { self.op_id_window_ms }
    }

    /// Drops in-memory operation IDs older than `keep_us`, because their requests are no longer retried.
    pub fn forget_recent(&mut self, now_us: u64, keep_us: u64) {
        self.now_us = now_us;
        self.recent.forget(now_us.saturating_sub(keep_us));
        self.serial_id_gaps.retain(|_, at_us| now_us.saturating_sub(*at_us.get_or_insert(now_us)) < RECENT_US);
    }

    /// Returns true if this replica knows the operation ID of every serial write that it has applied since `since_us`.
    pub(crate) fn knows_serial_ids(&self, partition: Partition, since_us: u64) -> bool {
        self.recent.complete_from_us <= since_us
            && self.serial_id_gaps.get(&partition).is_none_or(|at_us| at_us.is_some_and(|at_us| at_us < since_us))
    }

    /// Records that the IDs of the partition's serial writes so far may be unknown, after a start or a copy of rows.
    pub(crate) fn doubt_serial_ids(&mut self, partition: Partition, now_us: Option<u64>) {
        if self.loaded(partition).is_none_or(|state| state.seen.greatest(Incarnation::SERIAL) > 0) {
            self.serial_id_gaps.insert(partition, now_us);
        }
    }

    /// Applies a delta from a chosen proposal. If such a delta has no operation ID, it never had one.
    pub(crate) fn apply_chosen(&mut self, overlay: &mut Overlay, now: Now, delta: &Delta) -> Result<(), StoreError> {
        let location = self.locate(&delta.key);
        let gap = self.serial_id_gaps.get(&location.partition).copied();
        self.apply_delta_at(overlay, now, &location, delta, false)?;
        self.serial_id_gaps.remove(&location.partition);
        self.serial_id_gaps.extend(gap.map(|at_us| (location.partition, at_us)));
        Ok(())
    }

    /// Opens an ID gap if a mutation from another node has arrived without an operation ID. Repaired rows and rebuilt
    /// hints carry none, and neither do the log entries that other replicas have made for them.
    pub(super) fn note_received(&mut self, partition: Partition, entry: &LogEntry) {
        // Only garbage collection removes a string by its dot.
        let is_cleanup = || !entry.puts && matches!(&entry.paths[..], [path] if path.component == Component::Register);
        if entry.op_id.is_none() && entry.key.namespace != REPLIES && !is_cleanup() {
            self.open_id_gap(partition);
        }
    }

    /// Durably records that the partition has received a write whose operation ID may not have come with it.
    pub(super) fn open_id_gap(&mut self, partition: Partition) {
        if self.planted == InjectedBug::OperationsNotFetched {
            return;
        }
        let gap = self.id_gaps.entry(partition).or_default();
        *gap += 1;
        if *gap == 1 {
            self.schedule_checkpoint(partition);
        }
    }

    /// Records that the replica has fetched the partition's operation IDs from all other holders.
    pub(crate) fn close_id_gap(&mut self, partition: Partition) {
        self.id_gaps.remove(&partition);
        self.schedule_checkpoint(partition);
    }

    /// Records the operation ID of a dot that was applied without one, because read repair delivered its row first.
    pub(super) fn attach_op_id(
        &mut self,
        overlay: &mut Overlay,
        now: Now,
        partition: Partition,
        dot: Dot,
        entry: &LogEntry,
    ) -> Result<(), StoreError> {
        let Some(op_id) = entry.op_id else { return Ok(()) };
        // An ID that is only in memory would not last for the whole window.
        let is_missing = entry.remember && overlay.get(Space::Meta, &op_key(partition, op_id))?.is_none()
            || self.known_op(overlay, partition, op_id)?.is_none();
        // A retry replicates the entries that carry its ID, so each mutation of the operation needs it.
        if log_entry(overlay, partition, dot)?.is_some_and(|stored| is_missing || stored.op_id.is_none()) {
            overlay.put(Space::Log, log_key(partition, dot), codec::encode(entry));
        }
        if is_missing { self.record_op_id(overlay, now, partition, dot, entry) } else { Ok(()) }
    }

    /// Records which dot an operation was applied as, so that a retry is recognized.
    pub(super) fn record_op_id(
        &mut self,
        overlay: &mut Overlay,
        now: Now,
        partition: Partition,
        dot: Dot,
        entry: &LogEntry,
    ) -> Result<(), StoreError> {
        let Some(op_id) = entry.op_id else {
            if dot.incarnation == Incarnation::SERIAL && entry.key.namespace != REPLIES {
                self.doubt_serial_ids(partition, Some(now.mono_us));
            }
            return Ok(());
        };
        let mut known = Known { dot, tally: entry.tally };
        // A retried increment must not overwrite the record that a tally already contains the operation.
        if entry.paths.iter().any(|path| path.op_id().is_some())
            && let Some(before) = self.known_op(overlay, partition, op_id)?.filter(|before| before.tally)
        {
            known = before;
        }
        // A new ID has no record whose reply must be kept.
        let is_new = entry.remember && !self.may_have_applied(now, op_id) && !self.id_gaps.contains_key(&partition);
        self.recent.record(op_id, partition, known, now.mono_us);
        match entry.remember {
            true if is_new => self.put_record(overlay, partition, op_id, known, None),
            true => self.store_op_id(overlay, partition, op_id, known),
            false => Ok(()),
        }
    }

    /// Stores an operation ID on disk, where it stays until the GC watermark has passed its deduplication window.
    pub(crate) fn store_op_id(
        &mut self,
        overlay: &mut Overlay,
        partition: Partition,
        op_id: OpId,
        known: Known,
    ) -> Result<(), StoreError> {
        let reply = Self::recorded_reply(overlay, partition, op_id)?;
        self.put_record(overlay, partition, op_id, known, reply.as_ref())
    }

    /// Keeps the reply that `delta` carries, if it has one. The caller has applied a delta whose ID goes to disk.
    #[inline]
    pub(crate) fn keep_carried_reply(
        &mut self,
        overlay: &mut Overlay,
        now: Now,
        partition: Partition,
        delta: &Delta,
    ) -> Result<(), StoreError> {
        let (Some(copy), Some(op_id), Some(last)) = (delta.carried_reply(), delta.op_id, delta.mutations.last()) else {
            return Ok(());
        };
        if !delta.remember {
            self.recent.replies.insert(op_id, copy, now.mono_us);
        } else if self.state(overlay, partition)?.seen.contains(last.dot) {
            self.store_reply(
                overlay,
                partition,
                (op_id, Known { dot: last.dot, tally: last.adds_to_a_tally() }),
                copy,
            )?;
        }
        Ok(())
    }

    /// Returns the reply in the record of an operation ID, whether that is in memory or on disk.
    pub(crate) fn kept_reply(
        &self,
        overlay: &Overlay,
        partition: Partition,
        op_id: OpId,
    ) -> Result<Option<ReplyCopy>, StoreError> {
        Ok(Self::recorded_reply(overlay, partition, op_id)?.max(self.recent.replies.get(op_id)))
    }

    /// Returns the reply that is stored with an operation ID.
    pub(crate) fn recorded_reply(
        overlay: &Overlay,
        partition: Partition,
        op_id: OpId,
    ) -> Result<Option<ReplyCopy>, StoreError> {
        overlay.get(Space::Meta, &op_key(partition, op_id))?.map_or(Ok(None), |bytes| Ok(decode_record(&bytes)?.1))
    }

    /// Adds a reply to the stored record of an operation ID, unless that has a later one. `known` serves if there is no record.
    pub(super) fn store_reply(
        &mut self,
        overlay: &mut Overlay,
        partition: Partition,
        (op_id, known): (OpId, Known),
        reply: ReplyCopy,
    ) -> Result<(), StoreError> {
        let stored = overlay.get(Space::Meta, &op_key(partition, op_id))?;
        let (known, stored) = stored.map_or(Ok((known, None)), |bytes| decode_record(&bytes))?;
        self.put_record(overlay, partition, op_id, known, stored.max(Some(reply)).as_ref())
    }

    fn put_record(
        &mut self,
        overlay: &mut Overlay,
        partition: Partition,
        op_id: OpId,
        known: Known,
        reply: Option<&ReplyCopy>,
    ) -> Result<(), StoreError> {
        let value = match reply {
            Some(copy) => self.arena.encode(&(known, copy)),
            None => self.arena.encode(&known),
        };
        overlay.put(Space::Meta, self.arena.concat(&[&op_key(partition, op_id)[..]]), value);
        let state = self.state(overlay, partition)?;
        state.op_first_ms = state.op_first_ms.min(op_id.wall_ms());
        Ok(())
    }
}

/// Decodes the record of an operation ID, in which a reply may follow the dot.
pub(super) fn decode_record(bytes: &[u8]) -> Result<(Known, Option<ReplyCopy>), StoreError> {
    match codec::decode(bytes, codec::MESSAGE_BYTES_MAX) {
        Ok(known) => Ok((known, None)),
        Err(_) => decode(bytes, "an operation id").map(|(known, copy)| (known, Some(copy))),
    }
}

/// Returns true if a store has the operation ID on disk, for the simulator's checkers.
pub(crate) fn stores_operation(store: &dyn Storage, partition: Partition, op_id: OpId) -> Result<bool, StoreError> {
    Ok(store.get(Space::Meta, &op_key(partition, op_id))?.is_some())
}

/// Returns the number of a partition's operation IDs that a store has on disk, for the simulator's checkers.
pub(crate) fn count_operations(store: &dyn Storage, partition: Partition) -> Result<usize, StoreError> {
    let ([from, to], mut count) = ([0, u8::MAX].map(|byte| op_key(partition, OpId([byte; 16]))), 0);
    store.scan(Space::Meta, &from, &to, &mut |_, _| {
        count += 1;
        true
    })?;
    Ok(count)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::clock::{Hlc, Stamp};

    #[test]
    fn a_record_is_read_with_and_without_a_reply() {
        let record = [5, 1, 2, 0, 3, 4, 1, b'r'];
        let known = Known { dot: Dot { incarnation: Incarnation(1), counter: 2 }, tally: false };
        let copy: ReplyCopy = (Stamp { hlc: Hlc(3), incarnation: Incarnation(4) }, "r".into());
        assert_eq!(decode_record(&record).unwrap(), (known, Some(copy)));
        assert_eq!(decode_record(&record[..4]).unwrap(), (known, None));
    }
}
