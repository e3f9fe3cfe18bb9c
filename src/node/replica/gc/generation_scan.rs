//! Scans the rows of one TTL generation of a key, and collects its entries and then its expiry.
//!
//! Generation 0, which holds values created without an expiry, and its successors are the only ones that restart after
//! their expiry. Each is closed in three steps:
//! 1. One owner removes its entries by dot.
//! 2. When all owners have seen the removal, that owner sets the expiry to "never".
//! 3. When all owners have seen that too, each drops the expiry row.
//!
//! Without these steps, an owner that still had the old expiry would hide and then collect new writes to generation 0.

use bytes::Bytes;

use super::{Collected, Position, RETRY_AFTER_MS, STEP_MAX, any_retry, has_passed};
use crate::data::clock::{Hlc, Now};
use crate::data::id::{Dot, Partition};
use crate::data::mutation::{Effect, Mutation};
use crate::data::object::Object;
use crate::data::op::Key;
use crate::data::path::{Component, Path, key_prefix, row_key};
use crate::data::provenance::Written;
use crate::data::row::{Deadline, Generation, Put, Row, tally_is_live};
use crate::node::gc_watermark::GcBounds;
use crate::node::injected_bugs::InjectedBug;
use crate::node::replica::keys::upper_bound;
use crate::node::replica::rules::stored_rules;
use crate::node::replica::{Overlay, Replica, decode_row, get_row, try_scan};
use crate::storage::{Space, StoreError};
use crate::wire::codec;

/// The maximum number of keys in [`Position::removed_from`]. A full set may be missing keys, so the rest of the GC
/// round clears no key's expired TTL from generation 0 (the entries created without an expiry).
const REMOVED_FROM_MAX: usize = 4096;

/// A garbage-collection scan in progress over the rows of one TTL generation (the part of a key's history that shares
/// one expiry). The row that stores the expiry is dropped last.
pub(super) struct Closing {
    note: Vec<u8>,
    mark: Option<Hlc>,
    key: Key,
    life: Generation,
    mode: CloseMode,
    after: Option<Vec<u8>>,
    /// True if some row cannot be dropped yet, because not all owners have seen it.
    has_unstable_rows: bool,
    /// True if the scan found a survivor whose generation depends on this expiry row.
    has_survivors: bool,
    /// True if the scan found an entry that would be live if its expiry were ignored.
    has_entries: bool,
}

/// How a garbage-collection scan treats the rows of one TTL generation (the part of a key's history that shares one
/// expiry).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum CloseMode {
    /// Delete the expired rows on this replica only.
    Drop,
    /// Remove the expired entries by dot, with a mutation that is replicated to the other owners.
    RemoveByDot,
    /// Change nothing; only check whether any entry still depends on the scanned expiry row.
    Inspect,
    /// Check that the unexpired generation is empty, and end it if it stays so.
    Retire,
}

impl Closing {
    /// Returns the key, and the last of its rows that the scan has examined.
    pub(super) fn place(&self) -> (&Key, Option<&Vec<u8>>) {
        (&self.key, self.after.as_ref())
    }

    pub(super) fn new(note: Vec<u8>, mark: Option<Hlc>, key: Key, generation: Generation, mode: CloseMode) -> Self {
        Self {
            note,
            mark,
            key,
            life: generation,
            mode,
            after: None,
            has_unstable_rows: false,
            has_survivors: false,
            has_entries: false,
        }
    }
}

impl Replica {
    /// Continues the garbage-collection scan in `position.closing`, which covers a key's entries that share one expiry.
    /// Processes the next rows, and the expiry itself after the last row. Returns the number of rows examined.
    pub(super) fn continue_closing(
        &mut self,
        overlay: &mut Overlay,
        now: Now,
        partition: Partition,
        cut: &GcBounds,
        position: &mut Position,
        collected: &mut Collected,
    ) -> Result<usize, StoreError> {
        let Some(mut closing) = position.closing.take() else { return Ok(0) };
        let prefix = key_prefix(partition, &closing.key);
        let mut from = closing.after.clone().unwrap_or_else(|| prefix.to_vec());
        if closing.after.is_some() {
            from.push(0);
        }
        let mut rows: Vec<(Vec<u8>, Path, Row)> = Vec::new();
        try_scan(overlay, Space::Rows, &from, &upper_bound(&prefix), |at, value| {
            let (path, row) = decode_row(at, value)?;
            rows.push((at.to_vec(), path, row));
            Ok(rows.len() < STEP_MAX)
        })?;
        let (ended, examined) = (rows.len() < STEP_MAX, rows.len());
        closing.after = rows.last().map(|(at, ..)| at.clone()).or(closing.after);
        let mut effects = Vec::new();
        let mut floors = Vec::new();
        let rules = stored_rules(overlay, &prefix)?;
        for (at, path, row) in rows {
            let spared = survivors(&rules, &path, &row, closing.life, cut);
            closing.has_survivors |= !spared.is_empty();
            let Some(mut part) = generation_part(&path, &row, closing.life) else { continue };
            part.dots.retain(|dot| !spared.contains(dot));
            // A tally precedes the rows that link retries to it.
            let may_link_survivor =
                closing.has_survivors && matches!(&row, Row::Retried(it) if it.linked().next().is_some());
            if part.dots.is_empty() || part.counts && !spared.is_empty() || may_link_survivor {
                continue;
            }
            // The reset of a surviving tally also removes the retries of its increments, whose links may still be in flight.
            if closing.mode == CloseMode::Drop
                && matches!(row, Row::Counter { .. })
                && rules.generation_of_count(&path, &row) != Some(closing.life)
                && any_retry(overlay, &prefix, &path, |path, row| {
                    !survivors(&rules, path, row, closing.life, cut).is_empty()
                })?
            {
                closing.has_survivors = true;
                continue;
            }
            closing.has_entries |= part.has_entries;
            if matches!(closing.mode, CloseMode::Inspect | CloseMode::Retire) || part.stores_expiry {
                continue;
            }
            if !part.dots.iter().all(|dot| cut.target.contains(*dot)) {
                closing.has_unstable_rows = true;
                continue;
            }
            match closing.mode {
                CloseMode::Drop => {
                    collected.expired_rows += 1;
                    match row.without(&part.dots).filter(|_| !part.counts) {
                        Some(rest) => overlay.put(Space::Rows, at, codec::encode(&rest)),
                        None => overlay.delete(Space::Rows, at),
                    }
                }
                CloseMode::RemoveByDot if !part.has_entries => {}
                CloseMode::RemoveByDot if part.counts => floors.extend(Effect::reset(&path, &row)),
                _ => effects.push(Effect { path, removes: part.dots, put: None }),
            }
        }
        collected.expired_rows += effects.len() as u64;
        if !effects.is_empty() || !floors.is_empty() {
            self.build_and_apply(overlay, now, &closing.key, None, false, Hlc(0), |mint| {
                // Each write needs its own dot: a mutation may write at most one entry.
                let floors = floors.into_iter().map(|floor| vec![floor]);
                let all = floors.chain((!effects.is_empty()).then_some(effects));
                all.map(|effects| Mutation { dot: mint.dot(), effects }).collect()
            })?;
        }
        if !(ended || closing.mode == CloseMode::Retire && closing.has_entries) {
            position.closing = Some(closing);
            return Ok(examined);
        }
        if closing.mode == CloseMode::RemoveByDot {
            if closing.has_entries && position.removed_from.len() < REMOVED_FROM_MAX {
                position.removed_from.insert(closing.key.clone());
            }
            closing.has_entries |=
                position.removed_from.len() >= REMOVED_FROM_MAX || position.removed_from.contains(&closing.key);
        }
        self.finish_closing(overlay, now, partition, cut, closing, collected)?;
        Ok(examined)
    }

    /// Finishes the garbage-collection scan of a key's entries that share one expiry, after all rows have been
    /// examined. Drops or clears the expiry itself if that is safe.
    fn finish_closing(
        &mut self,
        overlay: &mut Overlay,
        now: Now,
        partition: Partition,
        cut: &GcBounds,
        closing: Closing,
        collected: &mut Collected,
    ) -> Result<(), StoreError> {
        let Closing { note, mark, key, life: generation, mode, has_unstable_rows, has_survivors, has_entries, .. } =
            closing;
        let prefix = key_prefix(partition, &key);
        let deadline_at = row_key(&prefix, &Path::deadline(generation));
        let clock_ms = self.clock.last().wall_ms().max(now.wall_ms);
        match mode {
            CloseMode::Drop if has_unstable_rows => Ok(()),
            _ if has_survivors => self.reschedule_note(overlay, partition, note, clock_ms + RETRY_AFTER_MS),
            CloseMode::Drop => {
                let register_at = row_key(&prefix, &Path::new(Component::Register, Bytes::new()));
                if let Some(Row::Register(register)) = get_row(overlay, &register_at)?
                    && register.life == generation
                    && register.payload.is_some()
                {
                    if !cut.target.contains(register.dot) || register.stamp.hlc >= cut.floor {
                        return Ok(());
                    }
                    let state = self.state(overlay, partition)?;
                    state.dropped = state.dropped.max(register.stamp.hlc);
                    self.schedule_checkpoint(partition);
                    overlay.delete(Space::Rows, register_at);
                    collected.expired_rows += 1;
                }
                if get_row(overlay, &deadline_at)?.is_some() {
                    overlay.delete(Space::Rows, deadline_at);
                    collected.deadlines += 1;
                }
                self.delete_note(overlay, partition, note)
            }
            CloseMode::Inspect | CloseMode::Retire if has_entries => {
                self.reschedule_note(overlay, partition, note, clock_ms + RETRY_AFTER_MS)
            }
            CloseMode::Retire => self.retire(overlay, now, cut, (note, mark), &key, generation),
            // The generation is empty, so its "never expires" row can go, unless an expiry was set during the scan.
            CloseMode::Inspect => match get_row(overlay, &deadline_at)? {
                Some(Row::Deadline(Deadline { dot, stamp, at_ms: None }))
                    if cut.target.contains(dot) && stamp.hlc < cut.floor =>
                {
                    overlay.delete(Space::Rows, deadline_at);
                    collected.deadlines += 1;
                    self.delete_note(overlay, partition, note)
                }
                _ => Ok(()),
            },
            // The entries were just removed by dot, or will be once all owners have seen them. The generation is not
            // yet empty everywhere.
            CloseMode::RemoveByDot if has_entries => {
                if mark.is_some() {
                    overlay.put(Space::Meta, note, Bytes::new());
                }
                Ok(())
            }
            // Ignore a mark that was set while the clock was ahead.
            CloseMode::RemoveByDot => match mark.filter(|mark| *mark <= self.clock.last()) {
                // The generation was already empty before this round began, so all owners have seen the last removal.
                mark if mark.is_some_and(|mark| mark < cut.began) || self.planted == InjectedBug::LifeReopenedEarly => {
                    // The new expiry row gets a note, which may have the same storage key as this one.
                    self.delete_note(overlay, partition, note)?;
                    self.build_and_apply(overlay, now, &key, None, false, Hlc(0), |mint| {
                        let put = Some(Put::Deadline { stamp: mint.stamp, at_ms: None });
                        let effect = Effect { path: Path::deadline(generation), removes: Vec::new(), put };
                        vec![Mutation { dot: mint.dot(), effects: vec![effect] }]
                    })?;
                    collected.reopened += 1;
                    Ok(())
                }
                Some(_) => Ok(()),
                None => {
                    let mark = self.clock.tick(now, Hlc(0));
                    overlay.put(Space::Meta, note, mark.0.to_be_bytes().to_vec());
                    Ok(())
                }
            },
        }
    }
}

/// Returns the survivors in a row that still need the expiry row of `generation`. A survivor that has expired in turn is
/// collected with the generation that it names, because generation 0 has its own steps.
fn survivors(rules: &Object, path: &Path, row: &Row, generation: Generation, cut: &GcBounds) -> Vec<Dot> {
    let depends = |entry: &Written| {
        let successors = || rules.lineage(*entry).skip(1);
        match entry.life == generation {
            true => successors().last().is_some_and(|last| !rules.expiry(last).is_some_and(|row| has_passed(row, cut))),
            false => successors().any(|successor| successor == generation),
        }
    };
    row.unremoved_entries(path).filter(depends).map(|entry| entry.dot).collect()
}

/// Returns the dots of a row's entries that belong to a TTL generation (the part of the key's history that
/// shares one expiry) and would be live if it had not expired.
pub fn content_of(path: &Path, row: &Row, generation: Generation) -> Vec<Dot> {
    generation_part(path, row, generation).filter(|part| part.has_entries).map(|part| part.dots).unwrap_or_default()
}

/// The part of a row that belongs to one TTL generation (the part of a key's history that shares one expiry).
pub(super) struct GenerationPart {
    dots: Vec<Dot>,
    /// True if the row stores the expiry of the entries being collected, and so must be dropped last.
    stores_expiry: bool,
    /// True for a counter row, which has a single expiry and so is collected as a whole.
    pub counts: bool,
    /// True if some entry in this part of the row would be live if its expiry were ignored.
    pub has_entries: bool,
}

pub(super) fn generation_part(path: &Path, row: &Row, generation: Generation) -> Option<GenerationPart> {
    let (dots, stores_expiry, counts, has_entries) = match row {
        Row::Register(register) => {
            let mine = register.life == generation && register.payload.is_some();
            // A generation that can restart expires only by its expiry row.
            (mine.then_some(register.dot).into_iter().collect(), !generation.can_restart(), false, true)
        }
        Row::Deadline(deadline) => {
            let mine = path.generation() == Some(generation);
            (mine.then_some(deadline.dot).into_iter().collect(), true, false, false)
        }
        Row::Counter { tally, floor } => {
            let dots = if path.generation() == Some(generation) { row.dots() } else { Vec::new() };
            (dots, false, true, tally_is_live(tally, floor))
        }
        Row::Retried(retried) => {
            let dots = if path.generation() == Some(generation) { row.dots() } else { Vec::new() };
            (dots, false, true, !retried.is_void())
        }
        Row::Births(births) => (
            births.iter().filter(|birth| birth.life == generation).map(|birth| birth.dot).collect(),
            false,
            false,
            true,
        ),
        Row::Field(entries) => (
            entries.iter().filter(|entry| entry.life == generation).map(|entry| entry.dot).collect(),
            false,
            false,
            true,
        ),
        Row::Sibling(sibling) => {
            ((sibling.life == generation).then_some(sibling.dot).into_iter().collect::<Vec<_>>(), false, false, true)
        }
    };
    (!dots.is_empty()).then_some(GenerationPart { dots, stores_expiry, counts, has_entries })
}
