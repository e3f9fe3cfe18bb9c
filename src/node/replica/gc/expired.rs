//! Frees the space of expired values while a member is down and garbage collection waits for it.
//!
//! `gc::outage` decides when a sweep is safe. The sweep visits the notes of the GC index that have fallen due, and
//! moves each to the notes that count as garbage. One owner also removes the expired entries with ordinary mutations,
//! which reach the absent member when it returns. Tombstones, expiry rows and counter rows stay until then.

use super::{content_of, note_key, note_parts, parse_mark};
use crate::data::clock::{Hlc, Now, Stamp};
use crate::data::context::Context;
use crate::data::id::OpId;
use crate::data::id::{Dot, Partition};
use crate::data::mutation::{Effect, Mutation};
use crate::data::op::Key;
use crate::data::path::{Component, Path, key_prefix, parse_row_key, row_key};
use crate::data::row::{Generation, Put, Row};
use crate::data::types::Type;
use crate::node::gc_watermark::GcBounds;
use crate::node::replica::garbage::Omit;
use crate::node::replica::gc::Collected;
use crate::node::replica::keys::op_key;
use crate::node::replica::keys::{after_components, component_start};
use crate::node::replica::log::log_entry;
use crate::node::replica::operations::decode_record;
use crate::node::replica::rules::Rulebook;
use crate::node::replica::{Overlay, Replica, corrupt, get_row, try_scan};
use crate::node::types::generation_pool::started_generation;
use crate::node::types::mutations::Mutations;
use crate::storage::{Space, StoreError};
use crate::wire::message::row_bytes;

/// One step of a sweep visits at most this many notes.
const NOTES_MAX: usize = 16;
/// One step of a sweep reads at most this many rows, and about this many bytes, of one key.
const ROWS_MAX: usize = 256;
const BYTES_MAX: usize = 256 << 10;

/// The maximum number of earlier writes that are traced for one entry. An entry with a longer history stays.
const ANCESTORS_MAX: usize = 64;

/// A scan of the collection rows of one expired generation. The first pass checks that the absent member knows nothing
/// of the generation, and the second removes its entries.
struct Pass {
    removes: bool,
    /// The row key at which the scan continues.
    from: Vec<u8>,
    /// True once the first pass has found an entry that the second could remove.
    has_entries: bool,
}

/// The progress of one sweep through a partition.
pub(crate) struct Sweep {
    pub partition: Partition,
    /// The watermark and the frontier on which the reachable owners have agreed.
    bounds: GcBounds,
    /// The dots that an absent member may know, whose generations must stay. `None` if another owner removes the entries.
    shared: Option<Context>,
    /// The storage key from which the sweep looks for the next note.
    next_note: Vec<u8>,
    /// Where the sweep continues, if it stopped inside the key of `next_note`.
    pass: Option<Pass>,
    /// The number of rows from which the sweep has removed a value.
    pub removed: u64,
}

impl Sweep {
    pub fn new(partition: Partition, bounds: GcBounds, shared: Option<Context>) -> Self {
        Self { partition, bounds, shared, next_note: note_key(partition, 1, &[]), pass: None, removed: 0 }
    }

    fn may_remove(&self, dot: Dot) -> bool {
        self.bounds.target.contains(dot) && self.shared.as_ref().is_some_and(|shared| !shared.contains(dot))
    }

    /// Returns true if the entries `dots` of `row`, and all entries that they replaced, were written during the outage.
    /// Adds the number of log entries read to `read`.
    fn is_new(
        &self,
        overlay: &Overlay,
        path: &Path,
        row: &Row,
        mut dots: Vec<Dot>,
        read: &mut usize,
    ) -> Result<bool, StoreError> {
        if let Row::Counter { tally: Some(tally), .. } = row {
            return Ok(self.may_remove(Dot { counter: tally.run + 1, ..tally.dot }));
        }
        // Only the log records what a sibling replaced.
        if path.component != Component::Sibling && dots.iter().all(|dot| row.removed_by(*dot).is_empty()) {
            return Ok(dots.into_iter().all(|dot| self.may_remove(dot)));
        }
        for _ in 0..ANCESTORS_MAX {
            let Some(dot) = dots.pop() else { break };
            *read += 1;
            match log_entry(overlay, self.partition, dot)? {
                Some(entry) if self.may_remove(dot) => dots.extend(entry.removes),
                _ => return Ok(false),
            }
        }
        Ok(dots.is_empty())
    }

    /// Returns the generation whose expiry `row` holds, if that expiry is below the watermark.
    fn expired(&self, overlay: &Overlay, key: &Key, path: &Path, row: &Row) -> Result<Option<Generation>, StoreError> {
        let (generation, at_ms, stamp) = match (row, path.generation()) {
            (Row::Deadline(deadline), Some(generation)) => (generation, deadline.at_ms, deadline.stamp),
            (Row::Register(register), _) if register.life != Generation(0) => {
                // An expiry row overrides the register's expiry, and has its own note.
                let at = row_key(&key_prefix(self.partition, key), &Path::deadline(register.life));
                let is_overridden = get_row(overlay, &at)?.is_some();
                (register.life, register.deadline_ms.filter(|_| !is_overridden), register.stamp)
            }
            _ => return Ok(None),
        };
        let floor = self.bounds.floor;
        Ok(at_ms.filter(|at_ms| *at_ms < floor.wall_ms() && stamp.hlc < floor).map(|_| generation))
    }
}

impl Replica {
    /// Drops some of the operation IDs, from `next` on, whose window has ended before the sweep's watermark. It skips those
    /// that a total contains, and advances `next`.
    pub(crate) fn sweep_operations(
        &mut self,
        overlay: &mut Overlay,
        sweep: &Sweep,
        next: &mut OpId,
    ) -> Result<Collected, StoreError> {
        let until_ms = sweep.bounds.floor.wall_ms().saturating_sub(self.op_id_window_ms + 1);
        let until = OpId::new(until_ms, [0; 10]).max(*next);
        let (from, to) = (op_key(sweep.partition, *next), op_key(sweep.partition, until));
        let (mut gone, mut visited) = (Vec::new(), 0);
        *next = until;
        try_scan(overlay, Space::Meta, &from, &to, |key, value| {
            visited += 1;
            if visited > ROWS_MAX {
                *next = OpId(*key.last_chunk().ok_or_else(|| corrupt("an operation ID's key"))?);
            } else if !decode_record(value)?.0.tally {
                gone.push(key.to_vec());
            }
            Ok(visited <= ROWS_MAX)
        })?;
        let collected = Collected { op_ids: gone.len() as u64, done: visited <= ROWS_MAX, ..Collected::default() };
        gone.into_iter().for_each(|key| overlay.delete(Space::Meta, key));
        if collected.done && visited > 0 {
            self.find_due_times(overlay, sweep.partition)?;
        }
        Ok(collected)
    }

    /// Runs one bounded step of a sweep. Returns true if the sweep is complete.
    pub(crate) fn sweep(&mut self, overlay: &mut Overlay, now: Now, sweep: &mut Sweep) -> Result<bool, StoreError> {
        let partition = sweep.partition;
        // The clock may have been set back since the owners agreed on the watermark.
        sweep.bounds.floor = sweep.bounds.floor.min(self.clock.last());
        let (end, mut notes) = (note_key(partition, sweep.bounds.floor.wall_ms(), &[]), Vec::new());
        overlay.scan(Space::Meta, &sweep.next_note, &end, &mut |note, mark| {
            notes.push((note.to_vec(), parse_mark(mark)));
            notes.len() < NOTES_MAX
        })?;
        let is_last = notes.len() < NOTES_MAX;
        for (note, mark) in notes {
            let resumed = sweep.pass.take().filter(|_| sweep.next_note == note);
            sweep.next_note.clone_from(&note);
            let at = note_parts(&note).map_or(&[][..], |(_, at)| at);
            if let (Some((.., key, path)), Some(row)) = (parse_row_key(at), get_row(overlay, at)?) {
                if row.dots().into_iter().all(|dot| sweep.may_remove(dot))
                    && let Some(generation) = sweep.expired(overlay, &key, &path, &row)?
                {
                    self.remove_string(overlay, now, &key, generation, sweep)?;
                    let mut pass = self.scan_entries(overlay, now, &key, generation, resumed, sweep)?;
                    if pass.is_some() {
                        pass = self.scan_entries(overlay, now, &key, generation, pass, sweep)?;
                    }
                    if pass.is_some() {
                        sweep.pass = pass;
                        return Ok(false);
                    }
                }
                match path.component.counts() {
                    true => self.note_due(overlay, partition, 0, at, mark)?,
                    false => self.index_for_gc(overlay, partition, at, &path, &row)?,
                }
            }
            self.delete_note(overlay, partition, note)?;
        }
        if is_last {
            self.find_due_times(overlay, partition)?;
        }
        Ok(is_last)
    }

    /// Replaces a string of an expired generation by a tombstone. The tombstone's timestamp directly follows
    /// the value's, so that a later write on the absent member still wins.
    fn remove_string(
        &mut self,
        overlay: &mut Overlay,
        now: Now,
        key: &Key,
        generation: Generation,
        sweep: &mut Sweep,
    ) -> Result<(), StoreError> {
        let path = Path::new(Component::Register, "");
        let Some(Row::Register(value)) = get_row(overlay, &row_key(&key_prefix(sweep.partition, key), &path))? else {
            return Ok(());
        };
        // `APPEND` and `SET KEEPTTL` continue a generation that the absent member may know.
        // A register may also hold the only record of its increments' expiry.
        if value.life != generation
            || value.payload.is_none()
            || !started_generation(&value)
            || !sweep.may_remove(value.dot)
            || self.has_live_counter(overlay, key, generation)?
        {
            return Ok(());
        }
        sweep.removed += 1;
        let hlc = Hlc(value.stamp.hlc.0 + 1);
        self.build_and_apply(overlay, now, key, None, false, hlc, |mint| {
            let stamp = Stamp { hlc, ..mint.stamp };
            let put = Some(Put::Register { stamp, life: Generation(0), deadline_ms: None, payload: None });
            vec![Mutation { dot: mint.dot(), effects: vec![Effect { path, removes: vec![value.dot], put }] }]
        })?;
        Ok(())
    }

    /// Advances `pass`, or starts the first one, over the flags, siblings, fields and members of an expired
    /// generation. Returns the pass to continue, or `None` if the sweep is done with the key.
    fn scan_entries(
        &mut self,
        overlay: &mut Overlay,
        now: Now,
        key: &Key,
        generation: Generation,
        pass: Option<Pass>,
        sweep: &mut Sweep,
    ) -> Result<Option<Pass>, StoreError> {
        let prefix = key_prefix(sweep.partition, key);
        let start =
            |removes| Pass { removes, from: component_start(&prefix, Component::Flag as u8), has_entries: false };
        let Pass { removes, from, mut has_entries } = pass.unwrap_or_else(|| start(false));
        let (mut rows, mut bytes, mut next) = (Vec::new(), 0, None);
        self.with_skips(overlay, &prefix, (Omit::Removed, None), |_, skips| {
            skips.scan(overlay, &from, &after_components(&prefix), |path, row| {
                if rows.len() >= ROWS_MAX || bytes >= BYTES_MAX {
                    next = Some(row_key(&prefix, &path));
                } else {
                    bytes += prefix.len() + row_bytes(&path, &row);
                    rows.push((path, row));
                }
                Ok(next.is_none())
            })
        })?;
        let (mut effects, mut resets, mut traced) = (Vec::new(), Vec::new(), 0);
        let mut rules = Rulebook::partial(Default::default());
        rules.cover_generations(overlay, &prefix, [&generation])?;
        for (path, row) in rows {
            // The increments of a score are reset, which takes them out of the score index. Other counter rows matter only as
            // evidence about the fields before them.
            let is_score = path.component == Component::FieldCounter && Type::of_path(&path) == Some(Type::SortedSet);
            if path.component.counts() && !is_score && !has_entries {
                next = Some(component_start(&prefix, Component::Member as u8));
                break;
            }
            if traced >= ROWS_MAX {
                next = Some(row_key(&prefix, &path));
                break;
            }
            let mut dots = content_of(&path, &row, generation);
            if removes {
                let survives = |dot: Dot| {
                    row.entries(&path).any(|entry| entry.dot == dot && rules.known.lineage(entry).count() > 1)
                };
                let count = dots.len();
                dots.retain(|dot| sweep.may_remove(*dot) && !survives(*dot));
                if !is_score {
                    effects.extend((!dots.is_empty()).then_some(Effect { path, removes: dots, put: None }));
                } else if count > 0 && dots.len() == count {
                    resets.extend(Effect::reset(&path, &row));
                }
            } else if !dots.is_empty() {
                has_entries = true;
                if !sweep.is_new(overlay, &path, &row, dots, &mut traced)? {
                    return Ok(None);
                }
            }
        }
        if !effects.is_empty() || !resets.is_empty() {
            sweep.removed += (effects.len() + resets.len()) as u64;
            self.build_and_apply(overlay, now, key, None, false, Hlc(0), |mint| {
                let mut out = Mutations::new(mint);
                out.chunked(effects);
                out.floors(resets);
                out.list
            })?;
        }
        Ok(next.map(|from| Pass { removes, from, has_entries }).or_else(|| has_entries.then(|| start(true))))
    }
}
