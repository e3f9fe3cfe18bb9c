//! Garbage collection of tombstones, expired TTL generations, counter reset baselines, expiry rows and operation IDs.
//!
//! Every write of a row that may become collectable adds a *note* to the GC index:
//!
//! ```text
//! Meta  'g' | partition | due u64 | row key  ->  optional mark u64
//! ```
//!
//! `due` is the earliest time at which the row can be collected, or 0 if only the GC watermark has to pass it. A note
//! is only an index entry: when it falls due, the row's current state decides. For a counter row, the mark is how far
//! the reset reached when the note was written. The row does not store the age of its reset, so a note with an outdated
//! mark is replaced by a later one. For an expiry row, the mark is the time at which the generation
//! was first found empty.
//!
//! This module does not decide *when* collection is safe; it is given a [`GcBounds`], the GC watermark and stable
//! frontier that the owners agreed on (`node::gc_watermark`). Each owner then collects independently. No message is
//! needed, because the merge rule treats a row as removed if a replica has seen its dots and does not store it.
//!
//! This file processes the notes, and `generation_scan` the rows of a TTL generation that is due.
//! `stranded` ends the empty generations that no coordinator reuses, and `expired` frees the
//! space of expired values while a member that is down holds the watermark back. `superseded` collects the markers of retries.

pub(crate) mod expired;
mod generation_scan;
mod stranded;
#[cfg(test)]
mod successor_tests;
mod superseded;

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::data::clock::{AsOf, Hlc, Now};
use crate::data::id::Partition;
use crate::data::op::Key;
use crate::data::path::{Component, Path, key_prefix, parse_row_key, row_key};
use crate::data::row::{Deadline, Generation, Row, tally_holds, tally_is_live};
use crate::node::gc_watermark::GcBounds;
use crate::node::injected_bugs::InjectedBug;
use crate::node::replies::REPLIES;
use crate::storage::{Extent, Space, StoreError};
use crate::wire::codec;
use crate::wire::message::Scope;

use super::keys::{tagged, upper_bound};
use super::{Overlay, PartitionState, Replica, decode_row, get_row, try_scan};
pub use generation_scan::content_of;
use generation_scan::{CloseMode, Closing, generation_part};
use superseded::MarkerScan;

/// The maximum number of GC index notes (pointers to rows that may be collectable), or rows of one key, that one
/// garbage-collection step examines.
const STEP_MAX: usize = 256;
/// The maximum number of TTL generations (groups of a key's entries that expire together) that one garbage-collection
/// step cleans up. Each costs a scan of its key, and thousands can expire per second.
const CLOSED_MAX: usize = 64;
/// The number of a key's rows that are loaded for one of its notes.
const FIRST_ROWS: usize = 16;
/// The delay in milliseconds before garbage collection looks again at a row that is old enough to collect but still
/// needed.
const RETRY_AFTER_MS: u64 = 60_000;

/// A GC index entry, which points to a row that may be collectable, as (the entry's storage key, mark). The mark is the
/// last dot counter that a counter's reset covers, or the time when a key's expired entries were first found gone.
type Note = (Vec<u8>, Option<u64>);

/// The progress of one garbage-collection round through a partition.
#[derive(Default)]
pub struct Position {
    /// The storage key of the last GC index entry that this round examined.
    after: Option<Vec<u8>>,
    closing: Option<Closing>,
    markers: Option<MarkerScan>,
    /// Keys from which this garbage-collection round removed expired entries by dot. Other owners have not seen those
    /// removals yet. So the round must not clear the expired TTL of these keys' generation 0 (the entries created
    /// without an expiry), even if it was found empty earlier: the removed entries would be live again on those owners.
    removed_from: BTreeSet<Key>,
    /// True once this round has examined all GC index entries that are due.
    notes_done: bool,
}

/// The next action for a GC index entry (a "note") after the row that it points to has been evaluated.
enum NoteAction {
    /// Delete the GC index entry.
    Delete,
    /// Keep the GC index entry for the next garbage-collection round.
    Keep,
    /// Reschedule the GC index entry to this time, in Unix milliseconds.
    Later(u64),
    /// Scan the rows of this TTL generation of the key (entries that expire together), and treat them as the mode says.
    Close(Key, Generation, CloseMode),
    /// Drop the markers of this key that are due. The next round deletes their notes.
    DropMarkers(Key),
}

/// Counts of the items dropped by one garbage-collection step.
#[derive(Clone, Copy, Default, Debug, PartialEq, Eq)]
pub struct Collected {
    /// True if the garbage-collection round has finished this partition.
    pub done: bool,
    /// The number of tombstones of string values that were dropped.
    pub delete_rows: u64,
    pub expired_rows: u64,
    pub counter_rows: u64,
    /// The number of dropped rows that stored a key's expiry.
    pub deadlines: u64,
    /// The number of keys whose expired TTL was cleared from generation 0 (the entries created without an expiry), so
    /// that new writes can use that generation again.
    pub reopened: u64,
    pub op_ids: u64,
}

impl Replica {
    /// Adds an entry to the garbage-collection index for the row that is being written at the storage key `at`, if the
    /// row may become collectable.
    pub(super) fn index_for_gc(
        &mut self,
        overlay: &mut Overlay,
        partition: Partition,
        at: &[u8],
        path: &Path,
        row: &Row,
    ) -> Result<(), StoreError> {
        let born_with = matches!(row, Row::Register(register) if register.deadline_ms.is_some());
        // No client writes to a stored reply, so its expiry need not slow down the partition's other writes.
        let is_reply = || parse_row_key(at).is_some_and(|(_, _, key, _)| key.namespace == REPLIES);
        if (born_with || path.component == Component::Deadline && path.generation().is_some())
            && !self.state(overlay, partition)?.ends
            && !is_reply()
        {
            self.state(overlay, partition)?.ends = true;
            self.schedule_checkpoint(partition);
        }
        let Some(due_ms) = self.due_ms(partition, path, row) else { return Ok(()) };
        self.note_due(overlay, partition, due_ms, at, reset_mark(row))
    }

    /// Returns the earliest time at which a row can be garbage-collected, or `None` if it never can. 0 means as soon as
    /// the GC watermark (the time below which no new write can appear) has passed the row's timestamp.
    fn due_ms(&self, partition: Partition, path: &Path, row: &Row) -> Option<u64> {
        let clock_ms = self.clock.last().wall_ms();
        match row {
            Row::Register(register) if register.payload.is_none() => Some(0),
            Row::Register(register) => register.deadline_ms.filter(|_| register.life != Generation(0)),
            Row::Deadline(deadline) => {
                let lasting = if path.generation() == Some(Generation(0)) { 0 } else { clock_ms + RETRY_AFTER_MS };
                Some(deadline.at_ms.unwrap_or(lasting))
            }
            Row::Counter { tally, floor: Some(floor) } => {
                let strips = tally.is_none_or(|tally| floor.upto <= tally.run);
                // Keep the reset for the whole retry window, so that a retry of an increment that it removed stays
                // removed.
                (strips || !tally_is_live(tally, &Some(*floor)))
                    .then(|| clock_ms + self.retry_window_ms(partition, *tally, floor.upto))
            }
            Row::Retried(retried) => retried.is_void().then_some(clock_ms + self.op_id_window_ms),
            _ => None,
        }
    }

    pub(super) fn note_due(
        &mut self,
        overlay: &mut Overlay,
        partition: Partition,
        due_ms: u64,
        at: &[u8],
        mark: Option<u64>,
    ) -> Result<(), StoreError> {
        let clock_ms = self.clock.last().wall_ms();
        let due_ms = if due_ms <= clock_ms { 0 } else { round_due_time(partition, due_ms, clock_ms) };
        let note = note_key(partition, due_ms, at);
        let new = due_ms > 0 || overlay.get(Space::Meta, &note)?.is_none();
        let state = self.state(overlay, partition)?;
        match due_ms {
            0 => state.garbage += u64::from(new),
            due_ms => state.due_first_ms = state.due_first_ms.min(due_ms),
        }
        overlay.put(Space::Meta, note, mark.map_or_else(Bytes::new, |mark| mark.to_be_bytes().to_vec().into()));
        Ok(())
    }

    pub(super) fn delete_note(
        &mut self,
        overlay: &mut Overlay,
        partition: Partition,
        note: Vec<u8>,
    ) -> Result<(), StoreError> {
        let due_ms = note_parts(&note).map_or(0, |(due_ms, _)| due_ms);
        let state = self.state(overlay, partition)?;
        if due_ms == 0 {
            state.garbage = state.garbage.saturating_sub(1);
        }
        overlay.delete(Space::Meta, note);
        Ok(())
    }

    /// Returns true if the partition may have rows or operation IDs that are due for collection at `wall_ms`.
    pub fn has_due(&self, partition: Partition, wall_ms: u64) -> bool {
        let window_ms = self.op_id_window_ms;
        self.loaded(partition).is_some_and(|state| {
            state.garbage > 0 || state.due_first_ms < wall_ms || state.op_first_ms.saturating_add(window_ms) < wall_ms
        })
    }

    /// Durably promises to create no more writes in this partition below the returned timestamp. Garbage collection
    /// needs such a promise from every node. The timestamp is at most `upto` and at most the wall clock, because the
    /// hybrid clock can stay ahead of real time for long after it has observed a fast clock.
    pub fn promise(
        &mut self,
        overlay: &mut Overlay,
        now: Now,
        partition: Partition,
        upto: Hlc,
    ) -> Result<Hlc, StoreError> {
        let floor = self.clock.tick(now, Hlc(0)).min(Hlc::from_wall_ms(now.wall_ms)).min(upto);
        let state = self.state(overlay, partition)?;
        state.promised = state.promised.max(floor);
        self.schedule_checkpoint(partition);
        Ok(floor)
    }

    /// Stores `floor` as the agreed GC watermark: the time below which all members have promised to create no writes.
    /// Values that expired before it may be collected, so they stay expired even if the clock is set back.
    pub fn agree(&self, overlay: &mut Overlay, partition: Partition, floor: Hlc) -> Result<(), StoreError> {
        if floor > agreed(overlay, partition)? {
            overlay.put(Space::Meta, tagged(b'c', partition), floor.0.to_be_bytes().to_vec());
        }
        Ok(())
    }

    /// Returns the two times against which a partition's expiries are checked: the wall clock and the agreed GC
    /// watermark, which keeps values expired if the clock is set back. If the clock is not behind the watermark that
    /// this node promised, the wall clock suffices and the watermark is returned as 0.
    pub fn as_of(&mut self, overlay: &Overlay, now: Now, partition: Partition) -> Result<AsOf, StoreError> {
        let wall_ms = now.wall_ms;
        // The clock is normally past every promised watermark, and then no store read is needed.
        let is_behind = self.state(overlay, partition)?.promised.wall_ms() > wall_ms;
        let floor = match is_behind && self.planted != InjectedBug::PromiseForgotten {
            true => agreed(overlay, partition)?,
            false => Hlc(0),
        };
        Ok(AsOf { wall_ms, floor })
    }

    /// Runs one bounded garbage-collection step from `position`. It drops the rows that `cut` proves safe to drop:
    /// every owner has seen them, and no older write can still appear. `names` is true on the one owner that issues
    /// replicated removals where those are needed.
    pub fn collect(
        &mut self,
        overlay: &mut Overlay,
        now: Now,
        partition: Partition,
        cut: &GcBounds,
        position: &mut Position,
        names: bool,
    ) -> Result<Collected, StoreError> {
        let mut within = match self.collected_within.remove(&partition) {
            Some(within) => within,
            None => self.state(overlay, partition)?.seen.clone(),
        };
        within.join(&cut.target);
        self.collected_within.insert(partition, within);
        let mut collected = Collected::default();
        if position.closing.is_some() {
            self.continue_closing(overlay, now, partition, cut, position, &mut collected)?;
            return Ok(collected);
        }
        if let Some(scan) = position.markers.take() {
            position.markers = scan.step(overlay, cut, &mut collected)?;
            return Ok(collected);
        }
        if position.notes_done {
            return self.collect_ops(overlay, partition, cut, collected);
        }
        let notes = self.notes(overlay, partition, cut, position)?;
        position.notes_done = notes.len() < STEP_MAX;
        let (mut closed, mut examined) = (0, 0);
        for (note, mut mark) in notes {
            if closed > 0 {
                // Closing a generation for another note of the same key may have changed this note.
                let Some(held) = overlay.get(Space::Meta, &note)? else { continue };
                mark = parse_mark(&held);
            }
            let action = self.evaluate_note(overlay, now, partition, cut, (&note, mark), names, &mut collected)?;
            position.after = Some(note.clone());
            match action {
                NoteAction::Keep => {}
                NoteAction::DropMarkers(key) => {
                    position.markers = Some(MarkerScan::new(overlay, &key_prefix(partition, &key), cut)?);
                    position.notes_done = false;
                    break;
                }
                NoteAction::Delete => self.delete_note(overlay, partition, note)?,
                NoteAction::Later(due_ms) => self.reschedule_note(overlay, partition, note, due_ms)?,
                NoteAction::Close(key, generation, mode) => {
                    position.closing = Some(Closing::new(note, mark.map(Hlc), key, generation, mode));
                    examined += self.continue_closing(overlay, now, partition, cut, position, &mut collected)?;
                    closed += 1;
                    if position.closing.is_some() || closed >= CLOSED_MAX || examined >= STEP_MAX {
                        // The next step reads the remaining notes again.
                        position.notes_done = false;
                        break;
                    }
                }
            }
        }
        Ok(collected)
    }

    /// Reads the notes of the next step from `position`, and announces their rows.
    pub(crate) fn rehearse_collection(
        &self,
        overlay: &Overlay,
        partition: Partition,
        cut: &GcBounds,
        position: &Position,
    ) -> Result<(), StoreError> {
        let rows_of = |key: &Key, after: Option<&Vec<u8>>, rows_max| {
            let prefix = key_prefix(partition, key);
            Extent::range(
                Space::Rows,
                after.cloned().unwrap_or_else(|| prefix.to_vec()),
                upper_bound(&prefix),
                rows_max,
            )
        };
        if let Some((key, after)) = position.closing.as_ref().map(Closing::place) {
            return overlay.expect([rows_of(key, after, STEP_MAX + 1)]);
        } else if position.markers.is_some() || position.notes_done {
            return Ok(());
        }
        let mut extents = Vec::new();
        for (note, _) in self.notes(overlay, partition, cut, position)? {
            let Some((at, (_, _, key, _))) = note_parts(&note).and_then(|(_, at)| Some((at, parse_row_key(at)?)))
            else {
                continue;
            };
            extents.extend([Extent::row(at.to_vec()), rows_of(&key, None, FIRST_ROWS)]);
        }
        overlay.expect(extents)
    }

    fn reschedule_note(
        &mut self,
        overlay: &mut Overlay,
        partition: Partition,
        note: Vec<u8>,
        due_ms: u64,
    ) -> Result<(), StoreError> {
        let at = note_parts(&note).map(|(_, at)| at.to_vec()).unwrap_or_default();
        self.delete_note(overlay, partition, note)?;
        let due_ms = due_ms.max(self.clock.last().wall_ms() + 1);
        self.note_due(overlay, partition, due_ms, &at, None)
    }

    fn notes(
        &self,
        overlay: &Overlay,
        partition: Partition,
        cut: &GcBounds,
        position: &Position,
    ) -> Result<Vec<Note>, StoreError> {
        let mut from = position.after.clone().unwrap_or_else(|| tagged(b'g', partition));
        if position.after.is_some() {
            from.push(0);
        }
        let to = note_key(partition, cut.floor.wall_ms(), &[]);
        let mut notes = Vec::new();
        overlay.scan(Space::Meta, &from, &to, &mut |key, value| {
            notes.push((key.to_vec(), parse_mark(value)));
            notes.len() < STEP_MAX
        })?;
        Ok(notes)
    }

    /// Evaluates the row that a due GC index entry (`note`) points to, and drops the row directly if no scan of its key
    /// is needed. `names` is true on the one owner that issues replicated removals.
    #[allow(clippy::too_many_arguments)]
    fn evaluate_note(
        &mut self,
        overlay: &mut Overlay,
        now: Now,
        partition: Partition,
        cut: &GcBounds,
        (note, mark): (&[u8], Option<u64>),
        names: bool,
        collected: &mut Collected,
    ) -> Result<NoteAction, StoreError> {
        let Some((due_ms, at)) = note_parts(note) else { return Ok(NoteAction::Delete) };
        let (Some((_, _, key, path)), Some(row)) = (parse_row_key(at), get_row(overlay, at)?) else {
            return Ok(NoteAction::Delete);
        };
        let is_stable = |row: &Row| row.dots().iter().all(|dot| cut.target.contains(*dot));
        let below = |stamp: Option<crate::data::clock::Stamp>| stamp.is_none_or(|stamp| stamp.hlc < cut.floor);
        if !is_stable(&row) || !below(row.stamp()) {
            if due_ms == 0
                && self.due_ms(partition, &path, &row).is_some_and(|due_ms| due_ms <= self.clock.last().wall_ms())
            {
                return Ok(NoteAction::Keep);
            }
            // A row that keeps changing is never stable, so its old notes must not wait for that.
            self.index_for_gc(overlay, partition, at, &path, &row)?;
            return Ok(NoteAction::Delete);
        }
        let floor_ms = cut.floor.wall_ms();
        let prefix = key_prefix(partition, &key);
        let deadline_of = |generation: Generation| get_row(overlay, &row_key(&prefix, &Path::deadline(generation)));
        Ok(match &row {
            Row::Register(register) if register.payload.is_none() => {
                let state = self.state(overlay, partition)?;
                state.dropped = state.dropped.max(register.stamp.hlc);
                self.schedule_checkpoint(partition);
                overlay.delete(Space::Rows, at.to_vec());
                collected.delete_rows += 1;
                NoteAction::Delete
            }
            Row::Register(register) => {
                let ends_ms = match deadline_of(register.life)? {
                    // The expiry row overrides the register's expiry and has its own note.
                    Some(Row::Deadline(_)) => None,
                    _ => register.deadline_ms.filter(|_| register.life != Generation(0)),
                };
                match ends_ms {
                    Some(ends_ms) if ends_ms < floor_ms && register.stamp.hlc < cut.floor => {
                        let counted =
                            register.life != Generation(0) && self.has_live_counter(overlay, &key, register.life)?;
                        match (counted, names) {
                            (false, _) => NoteAction::Close(key, register.life, CloseMode::Drop),
                            (true, true) => NoteAction::Close(key, register.life, CloseMode::RemoveByDot),
                            (true, false) => NoteAction::Later(now.wall_ms.max(floor_ms) + RETRY_AFTER_MS),
                        }
                    }
                    Some(ends_ms) => NoteAction::Later(ends_ms),
                    None => NoteAction::Delete,
                }
            }
            Row::Deadline(marker) if path.is_marker() => match has_passed(marker, cut) {
                true => NoteAction::DropMarkers(key),
                false => NoteAction::Later(marker.at_ms.unwrap_or(floor_ms)),
            },
            Row::Deadline(deadline) => {
                let Some(generation) = path.generation() else { return Ok(NoteAction::Delete) };
                match deadline.at_ms {
                    Some(at_ms)
                        if at_ms >= floor_ms && names && stranded::may_be(overlay, &prefix, generation, floor_ms)? =>
                    {
                        NoteAction::Close(key, generation, CloseMode::Retire)
                    }
                    // The watermark may have been promised while all clocks were ahead.
                    Some(at_ms) if at_ms >= floor_ms || deadline.stamp.hlc >= cut.floor => NoteAction::Later(at_ms),
                    // A serial command has replaced the time of the expiry, so the watermark must first pass the present.
                    Some(_) if deadline.is_sealed() && due_ms == 0 && mark.is_none() => NoteAction::Later(now.wall_ms),
                    Some(_) if !generation.can_restart() => NoteAction::Close(key, generation, CloseMode::Drop),
                    // For generation 0, "never expires" is the same as having no expiry row.
                    None if generation == Generation(0) => {
                        let state = self.state(overlay, partition)?;
                        state.dropped = state.dropped.max(deadline.stamp.hlc);
                        self.schedule_checkpoint(partition);
                        overlay.delete(Space::Rows, at.to_vec());
                        collected.deadlines += 1;
                        NoteAction::Delete
                    }
                    None => NoteAction::Close(key, generation, CloseMode::Inspect),
                    Some(_) if names => NoteAction::Close(key, generation, CloseMode::RemoveByDot),
                    Some(_) => NoteAction::Later(now.wall_ms.max(floor_ms) + RETRY_AFTER_MS),
                }
            }
            Row::Counter { tally, floor: Some(floor) } => {
                let live = tally_is_live(tally, &Some(*floor));
                let strips = tally.is_some_and(|tally| floor.upto <= tally.run);
                if live && !strips {
                    return Ok(NoteAction::Delete);
                }
                // A later reset has raised the baseline, and the increments that it removed may still be retried.
                if mark != Some(floor.upto) {
                    self.index_for_gc(overlay, partition, at, &path, &row)?;
                    return Ok(NoteAction::Delete);
                }
                if is_linked_to_retry(overlay, &prefix, &path)? {
                    let again_ms = self.clock.last().wall_ms().max(now.wall_ms) + RETRY_AFTER_MS;
                    self.note_due(overlay, partition, again_ms, at, mark)?;
                    return Ok(NoteAction::Delete);
                }
                collected.counter_rows += 1;
                match tally.filter(|_| live) {
                    Some(tally) => {
                        let row = Row::Counter { tally: Some(tally), floor: None };
                        overlay.put(Space::Rows, at.to_vec(), codec::encode(&row));
                    }
                    None => overlay.delete(Space::Rows, at.to_vec()),
                }
                NoteAction::Delete
            }
            Row::Retried(retried) if retried.is_void() => {
                let (Some(generation), Some(op_id)) = (path.generation(), path.op_id()) else {
                    return Ok(NoteAction::Delete);
                };
                let retry_ms = op_id.wall_ms().saturating_add(self.op_id_window_ms);
                if retry_ms >= floor_ms {
                    return Ok(NoteAction::Later(retry_ms));
                }
                for dot in retried.linked() {
                    let at = row_key(&prefix, &Path::tally(path.field().as_deref(), generation, dot.incarnation));
                    if let Some(Row::Counter { tally, floor }) = get_row(overlay, &at)?
                        && tally_holds(&tally, &floor, dot.counter) == crate::data::row::Holds::Live
                    {
                        return Ok(NoteAction::Later(now.wall_ms.max(floor_ms) + RETRY_AFTER_MS));
                    }
                }
                overlay.delete(Space::Rows, at.to_vec());
                collected.counter_rows += 1;
                NoteAction::Delete
            }
            _ => NoteAction::Delete,
        })
    }

    /// Returns true if a string has live increments in a TTL generation (the part of the key's history that
    /// shares one expiry).
    ///
    /// Only the string's register row stores their expiry. A node that has already collected the register can overwrite
    /// the value without resetting the counter, and the increments would then stay forever. So one owner removes them
    /// with a replicated mutation before any owner drops the register.
    pub(super) fn has_live_counter(
        &mut self,
        overlay: &Overlay,
        key: &Key,
        generation: Generation,
    ) -> Result<bool, StoreError> {
        let rows = self.read(overlay, key, &Scope::Text)?;
        let mut parts = rows.iter().filter_map(|(path, row)| generation_part(path, row, generation));
        Ok(self.planted != InjectedBug::ExpiredIncrementsKept && parts.any(|part| part.counts && part.has_entries))
    }

    fn collect_ops(
        &mut self,
        overlay: &mut Overlay,
        partition: Partition,
        cut: &GcBounds,
        mut collected: Collected,
    ) -> Result<Collected, StoreError> {
        let until_ms = cut.floor.wall_ms().saturating_sub(self.op_id_window_ms);
        let from = tagged(b'o', partition);
        let mut to = from.clone();
        to.extend_from_slice(&until_ms.to_be_bytes()[2..]);
        let mut gone = Vec::new();
        overlay.scan(Space::Meta, &from, &to, &mut |key, _| {
            gone.push(key.to_vec());
            gone.len() < STEP_MAX
        })?;
        collected.op_ids = gone.len() as u64;
        collected.done = gone.len() < STEP_MAX;
        for key in gone {
            overlay.delete(Space::Meta, key);
        }
        if collected.done {
            self.find_due_times(overlay, partition)?;
        }
        Ok(collected)
    }

    /// Updates the times at which the partition's next note and next operation ID fall due.
    pub(super) fn find_due_times(&mut self, overlay: &Overlay, partition: Partition) -> Result<(), StoreError> {
        let state = self.state(overlay, partition)?;
        (state.due_first_ms, state.op_first_ms) = earliest_times(overlay, partition)?;
        Ok(())
    }
}

/// Returns true if the row of a retried increment refers to the tally (one node's sum of its own increments) at
/// `path`. The tally's row is then needed to decide whether that increment counts.
fn is_linked_to_retry(overlay: &Overlay, prefix: &[u8], path: &Path) -> Result<bool, StoreError> {
    any_retry(overlay, prefix, path, |_, row| {
        let Row::Retried(retried) = row else { return false };
        retried.linked().any(|dot| path.member.ends_with(&dot.incarnation.0.to_be_bytes()))
    })
}

/// Returns true if `test` accepts a retry row of the same counter and generation as the tally at `path`.
fn any_retry(
    overlay: &Overlay,
    prefix: &[u8],
    path: &Path,
    test: impl Fn(&Path, &Row) -> bool,
) -> Result<bool, StoreError> {
    let component = if path.component == Component::Counter { Component::Retry } else { Component::FieldRetry };
    let Some((shared, _)) = path.member.split_last_chunk::<8>() else { return Ok(false) };
    let from = row_key(prefix, &Path::new(component, Bytes::copy_from_slice(shared)));
    let mut found = false;
    try_scan(overlay, Space::Rows, &from, &upper_bound(&from), |at, value| {
        let (path, row) = decode_row(at, value)?;
        found = test(&path, &row);
        Ok(!found)
    })?;
    Ok(found)
}

/// Returns true if all owners have this expiry row or marker, and the watermark has passed its time.
fn has_passed(row: &Deadline, cut: &GcBounds) -> bool {
    cut.target.contains(row.dot)
        && row.stamp.hlc < cut.floor
        && row.at_ms.is_some_and(|at_ms| at_ms < cut.floor.wall_ms())
}

pub(super) fn parse_mark(note: &[u8]) -> Option<u64> {
    note.try_into().ok().map(u64::from_be_bytes)
}

/// Returns the mark for a counter row's GC index entry: the last dot counter that the row's reset covers. Returns
/// `None` for any other row, or a counter without a reset.
fn reset_mark(row: &Row) -> Option<u64> {
    match row {
        Row::Counter { floor, .. } => floor.map(|floor| floor.upto),
        _ => None,
    }
}

/// Rounds the due time of a GC index entry up, more coarsely the further away it is, so that a key whose expiry moves
/// with every write leaves few index entries. Each partition has its own offset, or hours of expiries would fall due at once.
fn round_due_time(partition: Partition, due_ms: u64, clock_ms: u64) -> u64 {
    let step = (due_ms.saturating_sub(clock_ms) / 8).max(1_000).next_power_of_two();
    // Reversed bits spread any number of partitions evenly.
    let offset = ((u128::from(step) * u128::from(partition.0.reverse_bits())) >> u16::BITS) as u64;
    (due_ms.saturating_add(step - offset) / step * step).saturating_add(offset)
}

pub(super) fn note_key(partition: Partition, due_ms: u64, at: &[u8]) -> Vec<u8> {
    let mut key = tagged(b'g', partition);
    key.extend_from_slice(&due_ms.to_be_bytes());
    key.extend_from_slice(at);
    key
}

/// Splits the storage key of a GC index entry into its due time and the row key that it points to.
pub(super) fn note_parts(note: &[u8]) -> Option<(u64, &[u8])> {
    let due_ms = u64::from_be_bytes(note.get(3..11)?.try_into().ok()?);
    Some((due_ms, &note[11..]))
}

/// Returns the GC watermark that [`Replica::agree`] has stored.
pub(crate) fn agreed(overlay: &Overlay, partition: Partition) -> Result<Hlc, StoreError> {
    let held = overlay.get(Space::Meta, &tagged(b'c', partition))?;
    Ok(Hlc(held.and_then(|held| Some(u64::from_be_bytes(held[..].try_into().ok()?))).unwrap_or(0)))
}

/// Initializes a partition's garbage count and earliest due times from the store.
pub(super) fn load(overlay: &Overlay, partition: Partition, state: &mut PartitionState) -> Result<(), StoreError> {
    let mut count = 0;
    overlay.scan(Space::Meta, &note_key(partition, 0, &[]), &note_key(partition, 1, &[]), &mut |_, _| {
        count += 1;
        true
    })?;
    state.garbage = count;
    (state.due_first_ms, state.op_first_ms) = earliest_times(overlay, partition)?;
    Ok(())
}

/// Returns the earliest nonzero due time in the GC index and the creation time of the oldest stored operation ID.
fn earliest_times(overlay: &Overlay, partition: Partition) -> Result<(u64, u64), StoreError> {
    let (mut due_ms, mut op_ms) = (u64::MAX, u64::MAX);
    let end = upper_bound(&tagged(b'g', partition));
    overlay.scan(Space::Meta, &note_key(partition, 1, &[]), &end, &mut |key, _| {
        due_ms = note_parts(key).map_or(0, |(due_ms, _)| due_ms);
        false
    })?;
    let from = tagged(b'o', partition);
    overlay.scan(Space::Meta, &from, &upper_bound(&from), &mut |key, _| {
        let mut bytes = [0; 8];
        if let Some(time) = key.get(3..9) {
            bytes[2..].copy_from_slice(time);
        }
        op_ms = u64::from_be_bytes(bytes);
        false
    })?;
    Ok((due_ms, op_ms))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::clock::Stamp;
    use crate::data::decimal::Decimal;
    use crate::data::id::{Dot, Incarnation};
    use crate::data::mutation::{Effect, Mutation};
    use crate::data::row::Put;
    use crate::node::replica::cache::object_cache::Objects;
    use crate::storage::{MemoryStore, Storage};

    const P: Partition = Partition(0);

    fn after(ms: u64) -> Now {
        Now { wall_ms: 1_800_000_000_000 + ms, mono_us: 1_000 * ms }
    }

    fn put(replica: &mut Replica, overlay: &mut Overlay, now: Now, path: &Path, put: impl Fn(Stamp) -> Put) -> Dot {
        let delta = replica.build_and_apply(overlay, now, &Key::new("k"), None, false, Hlc(0), |mint| {
            let effect = Effect { path: path.clone(), removes: Vec::new(), put: Some(put(mint.stamp)) };
            vec![Mutation { dot: mint.dot(), effects: vec![effect] }]
        });
        delta.unwrap().mutations[0].dot
    }

    /// Returns garbage-collection bounds under which all owners have seen everything that `replica` has.
    fn cut(replica: &Replica, now: Now) -> GcBounds {
        let floor = Hlc::from_wall_ms(now.wall_ms);
        GcBounds { floor, began: floor, target: replica.loaded(P).unwrap().seen.clone() }
    }

    fn collect_all(replica: &mut Replica, overlay: &mut Overlay, now: Now, cut: &GcBounds, mut position: Position) {
        while !replica.collect(overlay, now, P, cut, &mut position, true).unwrap().done {}
    }

    /// Garbage collection starts a scan in order to drop an expiry row that says "never expires". If a client sets a
    /// real expiry in that row during the scan, the row must survive.
    #[test]
    fn expiry_set_during_a_gc_scan_survives() {
        let store = MemoryStore::default();
        let mut overlay = Overlay::new(&store as &dyn Storage);
        let mut replica = Replica::new(Incarnation(1), 1, Objects::new(0, 0));
        let path = Path::deadline(Generation(5));
        put(&mut replica, &mut overlay, after(0), &path, |stamp| Put::Deadline { stamp, at_ms: None });
        for number in 0..2 * STEP_MAX {
            let member = Path::new(Component::Member, number.to_string());
            put(&mut replica, &mut overlay, after(0), &member, |_| Put::Birth { life: Generation(0) });
        }
        let now = after(2 * RETRY_AFTER_MS);
        let (cut, mut position) = (cut(&replica, now), Position::default());
        replica.collect(&mut overlay, now, P, &cut, &mut position, true).unwrap();
        assert!(position.closing.is_some(), "the scan needs another step");
        let at_ms = Some(now.wall_ms + 5_000);
        put(&mut replica, &mut overlay, now, &path, |stamp| Put::Deadline { stamp, at_ms });
        collect_all(&mut replica, &mut overlay, now, &cut, position);
        let held = get_row(&overlay, &row_key(&key_prefix(P, &Key::new("k")), &path)).unwrap();
        assert!(matches!(held, Some(Row::Deadline(deadline)) if deadline.at_ms == at_ms), "{held:?}");
    }

    /// The GC index entry of an earlier counter reset must not cause a later reset of the same counter to be dropped
    /// early.
    #[test]
    fn counter_reset_is_kept_for_the_retry_window() {
        let store = MemoryStore::default();
        let mut overlay = Overlay::new(&store as &dyn Storage);
        let mut replica = Replica::new(Incarnation(1), 1, Objects::new(0, 0));
        let path = Path::tally(None, Generation(0), Incarnation(1));
        // A replica that may lack operation IDs keeps resets for the whole window.
        replica.id_gaps.insert(P, u64::MAX);
        let window_ms = replica.op_id_window_ms;
        for ms in [0, window_ms] {
            let total = Decimal::from_integer(1);
            let tally = |_| Put::Tally { run: 0, total, added: None };
            let upto = put(&mut replica, &mut overlay, after(ms), &path, tally).counter;
            put(&mut replica, &mut overlay, after(ms), &path, |_| Put::Floor { upto, total });
        }
        for (ms, stands) in [(window_ms / 2 * 3, true), (window_ms / 2 * 5, false)] {
            let cut = cut(&replica, after(ms));
            collect_all(&mut replica, &mut overlay, after(ms), &cut, Position::default());
            let held = get_row(&overlay, &row_key(&key_prefix(P, &Key::new("k")), &path)).unwrap();
            assert_eq!(held.is_some(), stands, "{ms}");
        }
    }

    #[test]
    fn a_peer_that_lacks_only_a_repeated_reset_needs_no_full_sync() {
        let store = MemoryStore::default();
        let mut overlay = Overlay::new(&store as &dyn Storage);
        let mut replica = Replica::new(Incarnation(1), 1, Objects::new(0, 0));
        let path = Path::tally(None, Generation(0), Incarnation(1));
        let (total, now) = (Decimal::from_integer(1), after(3 * replica.op_id_window_ms));
        let added = put(&mut replica, &mut overlay, after(0), &path, |_| Put::Tally { run: 0, total, added: None });
        let old_disk = cut(&replica, now).target;
        let reset = |_| Put::Floor { upto: added.counter, total };
        put(&mut replica, &mut overlay, after(0), &path, reset);
        let bounds = cut(&replica, now);
        let repeated = put(&mut replica, &mut overlay, after(0), &path, reset);
        collect_all(&mut replica, &mut overlay, now, &bounds, Position::default());
        assert!(get_row(&overlay, &row_key(&key_prefix(P, &Key::new("k")), &path)).unwrap().is_none());

        let page = replica.log_page(&overlay, P, &bounds.target, 1 << 20, usize::MAX).unwrap();
        assert!(!page.trimmed);
        assert_eq!(page.entries.iter().map(|entry| entry.dot).collect::<Vec<_>>(), [repeated]);
        let page = replica.log_page(&overlay, P, &old_disk, 1 << 20, usize::MAX).unwrap();
        assert!(page.trimmed, "a peer without the first reset would keep the increment");
    }

    #[test]
    fn the_partitions_fall_due_at_different_times() {
        const DAY_MS: u64 = 86_400_000;
        let times: BTreeSet<u64> = (0..1_024).map(|number| round_due_time(Partition(number), DAY_MS, 0)).collect();
        assert_eq!(times.len(), 1_024);
        assert!(times.iter().all(|due_ms| (DAY_MS + 1..=DAY_MS + DAY_MS / 4).contains(due_ms)));
    }

    #[test]
    fn sliding_expiry_leaves_few_index_notes() {
        for ttl_ms in [2_000, 60_000, 3_600_000] {
            let mut notes: Vec<u64> = (0..ttl_ms)
                .step_by(100)
                .map(|clock_ms| round_due_time(Partition(5), clock_ms + ttl_ms, clock_ms))
                .collect();
            assert!(notes.iter().enumerate().all(|(at, due_ms)| *due_ms > at as u64 * 100 + ttl_ms));
            notes.dedup();
            assert!(notes.len() <= 17, "{} notes for {ttl_ms} ms", notes.len());
        }
    }
}
