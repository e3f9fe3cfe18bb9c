//! Applying a delta to the rows, the causal context and the log, all in the current batch.

use std::borrow::Cow;

use bytes::Bytes;

use super::keys::{dead_key, join_log_key};
use super::{Location, LogEntry, Overlay, Replica};
use crate::data::clock::{Hlc, Now, Stamp};
use crate::data::id::{Dot, Incarnation, Partition};
use crate::data::mutation::{Delta, Effect, Mutation, apply};
use crate::data::path::{Component, Path, join_row_key, lookup_key};
use crate::data::row::{Put, Row};
use crate::node::injected_bugs::InjectedBug;
use crate::storage::{Space, StoreError};

/// A partition's state is checkpointed each time its log grows by this many entries, so start-up can skip older ones.
const CHECKPOINT_ENTRIES: u64 = 256;

/// The result of applying a delta to a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ApplyOutcome {
    /// Set if the delta lost a last-writer-wins comparison: the timestamp of the newer row. A later write of the same
    /// coordinator does not count, because it has only overtaken the delta and must stay the winner.
    pub newer: Option<Stamp>,
}

impl Replica {
    /// Advances the clock to a delta's timestamp `made`. Returns false if the timestamp is more than `bound_ms` in the
    /// future and the delta must be refused.
    ///
    /// A future timestamp is accepted if the partition already holds a row that far ahead, because a write that
    /// overwrites that row needs a later timestamp.
    pub fn accepts_timestamp(
        &mut self,
        overlay: &Overlay,
        now: Now,
        partition: Partition,
        made: Hlc,
        bound_ms: u64,
    ) -> Result<bool, StoreError> {
        if self.clock.observe(now, made, bound_ms) {
            return Ok(true);
        }
        // Accepting cannot push this node's timestamps further ahead if its clock, its newest row or its promised GC
        // watermark is already there.
        let state = self.state(overlay, partition)?;
        let existing = state.newest.max(state.promised);
        let reached = self.clock.last().max(existing);
        Ok(made.wall_ms() <= reached.wall_ms().saturating_add(bound_ms))
    }

    /// Applies a delta: updates the rows, the causal context and the log in the current batch. `minted` is true if this
    /// replica has just built the delta.
    pub fn apply_delta(
        &mut self,
        overlay: &mut Overlay,
        now: Now,
        delta: &Delta,
        minted: bool,
    ) -> Result<ApplyOutcome, StoreError> {
        self.apply_delta_at(overlay, now, &self.locate(&delta.key), delta, minted)
    }

    pub(crate) fn apply_delta_at(
        &mut self,
        overlay: &mut Overlay,
        now: Now,
        &Location { partition, ref prefix }: &Location,
        delta: &Delta,
        minted: bool,
    ) -> Result<ApplyOutcome, StoreError> {
        let me = self.incarnation;
        let mut outcome = ApplyOutcome::default();
        // A newer expiry on the same TTL generation does not mean that the value lost to a newer write.
        let except = delta.puts_a_value().then_some(Component::Deadline);
        if let Some(journal) = &mut self.journal {
            journal.push(delta.clone());
        }
        let reserves = minted && self.planted != InjectedBug::DotsUsedTwice;
        let state = self.state(overlay, partition)?;
        if reserves {
            // Applying one mutation can create another for counter deduplication, which must not reuse a dot of this
            // delta.
            let last = delta.mutations.iter().map(|mutation| mutation.dot.counter).max();
            state.spent = state.spent.max(last.unwrap_or(0));
        }
        let mut has_skipped = false;
        for (index, mutation) in delta.mutations.iter().enumerate() {
            let state = self.partitions[partition.0 as usize].as_deref_mut().expect("loaded above");
            let entry = |mut paths: Vec<Path>| {
                paths.extend(mutation.effects.iter().map(|effect| effect.path.clone()));
                LogEntry {
                    key: delta.key.clone(),
                    paths,
                    removes: mutation.effects.iter().flat_map(|effect| effect.removed().iter().copied()).collect(),
                    puts: mutation.effects.iter().any(|effect| effect.put.is_some()),
                    op_id: delta.op_id,
                    remember: delta.remember,
                    tally: mutation.adds_to_a_tally(),
                    made: delta.made,
                }
            };
            if state.seen.contains(mutation.dot) && self.planted != InjectedBug::SeenNotAsked {
                debug_assert!(!minted || self.planted != InjectedBug::None, "invariant 2: a new dot is already in use");
                outcome.newer = outcome.newer.max(self.newer_timestamp(overlay, prefix, mutation, except)?);
                if delta.op_id.is_some() {
                    let entry = entry(Vec::new());
                    let again = self.may_be_retry(now, partition, &entry);
                    self.attach_op_id(overlay, now, partition, mutation.dot, &entry)?;
                    self.deduplicate_entry(overlay, now, partition, mutation.dot, &entry, again)?;
                }
                has_skipped = true;
                continue;
            }
            if mutation.dot.incarnation == me && !minted && mutation.dot.counter > state.spent {
                (self.amnesia, has_skipped) = (true, true);
                continue;
            }
            let dead = state.dead.contains(&mutation.dot) && self.planted != InjectedBug::DeadForgotten;
            let applied = if has_skipped { &[] } else { &delta.mutations[..index] };
            let mut stored = super::bulk_removal::stored_rows(overlay, prefix, &mutation.effects)?.into_iter();
            for effect in &mutation.effects {
                let mut stored = stored.next().flatten();
                if self.may_regroup(now, partition, delta.op_id, &effect.path, applied) {
                    stored = self.fetch_row(overlay, &lookup_key(prefix, &effect.path))?;
                    let new = effect.put.clone().map(|put| Row::born(put, mutation.dot, &[]));
                    self.note_rule(partition, prefix, &effect.path, [stored.as_ref(), new.as_ref()]);
                }
                let newer = self.apply_effect(overlay, partition, prefix, mutation.dot, effect, stored, dead)?;
                outcome.newer = outcome.newer.max(newer.filter(|_| Some(effect.path.component) != except));
            }
            let entry = entry(std::mem::take(&mut self.arena.paths));
            let again = self.may_be_retry(now, partition, &entry);
            self.log_dot(overlay, now, partition, mutation.dot, &entry)?;
            if !minted {
                self.note_received(partition, &entry);
            }
            debug_assert!(
                self.loaded(partition).is_some_and(|state| state.seen.contains(mutation.dot))
                    || self.planted != InjectedBug::None,
                "invariant 3: a dot must enter the causal context in the batch that applies its effects"
            );
            self.deduplicate_entry(overlay, now, partition, mutation.dot, &entry, again)?;
            self.arena.paths = entry.paths;
            self.arena.paths.clear();
        }
        let state = self.partitions[partition.0 as usize].as_deref_mut().expect("loaded above");
        state.newest = state.newest.max(delta.made);
        self.keep_carried_reply(overlay, now, partition, delta)?;
        self.regroup(overlay, now)?;
        Ok(outcome)
    }

    /// Adds a dot to the causal context and the log. If the dot's mutation removes writes that have not arrived yet,
    /// their dots are recorded as pre-removed, so that their values are not stored when they do arrive.
    pub(super) fn log_dot(
        &mut self,
        overlay: &mut Overlay,
        now: Now,
        partition: Partition,
        dot: Dot,
        entry: &LogEntry,
    ) -> Result<(), StoreError> {
        let state = self.partitions[partition.0 as usize].as_deref_mut().expect("loaded by every caller");
        if state.dead.remove(&dot) {
            overlay.delete(Space::Meta, dead_key(partition, dot));
        }
        if !state.seen.insert(dot) {
            return Ok(());
        }
        if self.planted == InjectedBug::IntervalBridgesGap && state.seen.upto(dot.incarnation) + 2 == dot.counter {
            state.seen.insert_upto(dot.incarnation, dot.counter);
        }
        if dot.incarnation != self.incarnation {
            self.received_us[partition.0 as usize] = now.mono_us;
        }
        state.version += 1;
        state.log_entries += 1;
        self.log_entries += 1;
        for removed in &entry.removes {
            if !state.knows(*removed) {
                state.dead.insert(*removed);
                overlay.put(Space::Meta, dead_key(partition, *removed), Bytes::new());
            }
        }
        if state.log_entries.is_multiple_of(CHECKPOINT_ENTRIES) {
            self.schedule_checkpoint(partition);
        }
        let key = join_log_key(partition, dot, |parts| self.arena.concat(parts));
        let value = self.arena.encode(entry);
        self.log_size.add(partition, (key.len() + value.len()) as u64);
        overlay.put(Space::Log, key, value);
        self.record_op_id(overlay, now, partition, dot, entry)
    }

    /// Checks whether an already applied mutation has lost to a later write. If so, returns the newest timestamp of its
    /// rows, ignoring rows of the kind `except`. The coordinator needs this answer even if anti-entropy delivered the
    /// write's row before the write itself arrived.
    fn newer_timestamp(
        &self,
        overlay: &Overlay,
        prefix: &[u8],
        mutation: &Mutation,
        except: Option<Component>,
    ) -> Result<Option<Stamp>, StoreError> {
        if self.planted == InjectedBug::SeenNotJudged {
            return Ok(None);
        }
        let mut newest = None;
        for effect in mutation.effects.iter().filter(|effect| Some(effect.path.component) != except) {
            let Some(stamp) = effect.put.as_ref().and_then(Put::stamp).filter(|_| !effect.repeats_expiry()) else {
                continue;
            };
            let row = self.row(overlay, &lookup_key(prefix, &effect.path))?;
            let existing = row.filter(|row| !row.is_written_after(mutation.dot)).as_ref().and_then(Row::stamp);
            newest = newest.max(existing.filter(|existing| *existing > stamp));
        }
        Ok(newest)
    }

    /// Applies one effect. `stored` is its row, if the caller has read it.
    #[allow(clippy::too_many_arguments)]
    fn apply_effect(
        &mut self,
        overlay: &mut Overlay,
        partition: Partition,
        prefix: &[u8],
        dot: Dot,
        effect: &Effect,
        stored: Option<Row>,
        dead: bool,
    ) -> Result<Option<Stamp>, StoreError> {
        let at = join_row_key(prefix, &effect.path, |parts| self.arena.concat(parts));
        let state = self.partitions[partition.0 as usize].as_deref_mut().expect("loaded by the caller");
        // A register write later than every row in the partition cannot lose, so the old row is not read (invariant 3).
        let written = effect.put.as_ref().and_then(Put::stamp).map_or(Hlc(0), |stamp| stamp.hlc);
        let blind = !dead
            && (self.planted == InjectedBug::BlindBelowNewest || written > state.newest)
            && matches!(effect.put, Some(Put::Register { .. } | Put::Deadline { .. }));
        // The invariant must hold between the effects of one delta too: a rebuilt hint can put an older value after a newer one.
        state.newest =
            state.newest.max(written).max(Hlc::from_wall_ms(effect.provenance().map_or(0, |it| it.written_ms)));
        let before = if blind || stored.is_some() { stored } else { self.fetch_row(overlay, &at)? };
        let dropped = self.partitions[partition.0 as usize].as_ref().map_or(Hlc(0), |state| state.dropped);
        let stamp = effect.put.as_ref().and_then(Put::stamp);
        let dead = dead || before.is_none() && stamp.is_some_and(|stamp| stamp.closes_collected(&effect.path, dropped));
        self.scores.note_former_row(overlay, &at, &effect.path, before.as_ref());
        if matches!(effect.put, Some(Put::Retried { .. })) {
            self.mark_retries(partition);
        }
        let mut wanted = Cow::Borrowed(effect);
        match self.planted {
            InjectedBug::RemovesUnseen if !effect.removed().is_empty() => {
                wanted.to_mut().removes = before.as_ref().map(Row::removable).unwrap_or_default();
            }
            InjectedBug::FloorsRemoveAll => {
                if let (Some(Put::Floor { upto, total }), Some(Row::Counter { tally: Some(tally), .. })) =
                    (&mut wanted.to_mut().put, &before)
                {
                    (*upto, *total) = (tally.dot.counter, tally.total);
                }
            }
            _ => {}
        }
        let (had, noted_ms) = (before.is_some(), self.pending_expiry_ms(before.as_ref()));
        let mut unobserved = Vec::new();
        if cfg!(debug_assertions) && effect.put.is_none() && self.planted == InjectedBug::None {
            unobserved.extend(before.iter().flat_map(Row::removable).filter(|held| !effect.removes.contains(held)));
        }
        let applied = apply(&wanted, dot, before, dead);
        debug_assert!(
            unobserved.iter().all(|held| applied.row.as_ref().is_some_and(|row| row.holds(*held))),
            "invariant 5: a removal must delete only the dots that it observed"
        );
        // A write older than a garbage-collected tombstone would lose on any replica that still has the tombstone.
        let put = effect.put.as_ref().filter(|_| effect.path.component == Component::Register);
        let stale = put.and_then(Put::stamp).filter(|stamp| stamp.hlc <= dropped);
        let newer = applied.newer.filter(|_| !applied.row.as_ref().is_some_and(|row| row.is_written_after(dot)));
        let newer = newer.or(stale.map(|_| Stamp { hlc: dropped, incarnation: Incarnation(0) }));
        match applied.row {
            Some(row) => {
                // The GC note of an expiry that only moves later reschedules itself when it falls due.
                if noted_ms.is_none() || self.pending_expiry_ms(Some(&row)) < noted_ms {
                    self.index_for_gc(overlay, partition, &at, &effect.path, &row)?;
                }
                if row.holds(dot) {
                    self.remind(overlay, &at, &effect.path, &row);
                }
                if effect.put.is_some() {
                    self.note_entries(overlay, partition, prefix, &effect.path, &row)?;
                }
                overlay.put(Space::Rows, at, self.arena.encode(&row));
                if !had {
                    self.record_component(partition, prefix, effect.path.component);
                }
                self.scores.note(partition, &effect.path);
            }
            None if had => overlay.delete(Space::Rows, at),
            // A removal that precedes its row changes what a read of a list reports.
            None => self.partitions[partition.0 as usize].iter_mut().for_each(|state| state.rows_version += 1),
        }
        Ok(newer.filter(|_| !effect.repeats_expiry()))
    }

    /// Returns the time in an expiry row, unless it has passed.
    #[inline]
    fn pending_expiry_ms(&self, row: Option<&Row>) -> Option<u64> {
        let Row::Deadline(expiry) = row? else { return None };
        expiry.at_ms.filter(|at_ms| *at_ms > self.clock.last().wall_ms())
    }

    /// Records that the partition holds a retried increment, which turns on increment deduplication for it.
    pub(super) fn mark_retries(&mut self, partition: Partition) {
        let state = self.partitions[partition.0 as usize].as_deref_mut().expect("loaded by every caller");
        if !std::mem::replace(&mut state.retries, true) {
            state.checkpoint_due = true;
            self.due.insert(partition);
        }
    }

    /// Records that a row of the kind `component` is being written for the key with this row-key prefix, so that reads
    /// look for that kind. Every write that may create a row must call this.
    pub(super) fn record_component(&mut self, partition: Partition, prefix: &[u8], component: Component) {
        self.objects.saw(prefix, component);
        if component != Component::Register && self.planted != InjectedBug::MixedForgotten {
            self.kinds.note(prefix, component);
            let state = self.partitions[partition.0 as usize].as_deref_mut().expect("loaded by every caller");
            let counts_first = component.counts() && !std::mem::replace(&mut state.counted, true);
            if state.mixed.add(prefix) | counts_first {
                state.checkpoint_due = true;
                self.due.insert(partition);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::op::Key;
    use crate::data::path::key_prefix;
    use crate::data::row::Generation;
    use crate::node::replica::cache::object_cache::Objects;
    use crate::storage::{MemoryStore, Storage};

    #[test]
    fn the_latest_put_of_a_delta_wins_in_either_order() {
        let value: fn(Stamp) -> Put =
            |stamp| Put::Register { stamp, life: Generation(0), deadline_ms: None, payload: Some("v".into()) };
        let expiry: fn(Stamp) -> Put = |stamp| Put::Deadline { stamp, at_ms: None };
        for (path, put) in [(Path::new(Component::Register, ""), value), (Path::deadline(Generation(0)), expiry)] {
            for order in [[1, 2], [2, 1]] {
                let mutation = |time| {
                    let incarnation = Incarnation(time);
                    let put = Some(put(Stamp { hlc: Hlc(time), incarnation }));
                    let effects = vec![Effect { path: path.clone(), removes: Vec::new(), put }];
                    Mutation { dot: Dot { incarnation, counter: 1 }, effects }
                };
                let (key, mutations) = (Key::new("k"), order.map(mutation).into());
                let at = lookup_key(&key_prefix(Partition(0), &key), &path);
                let delta = Delta { key, op_id: None, remember: false, made: Hlc(2), basis: None, mutations };
                let (store, mut replica) = (MemoryStore::new(), Replica::new(Incarnation(9), 1, Objects::new(0, 0)));
                let mut overlay = Overlay::new(&store as &dyn Storage);
                replica.apply_delta(&mut overlay, Now { wall_ms: 1, mono_us: 0 }, &delta, false).unwrap();
                let stamp = replica.row(&overlay, &at).unwrap().as_ref().and_then(Row::stamp);
                assert_eq!(stamp.map(|stamp| stamp.hlc), Some(Hlc(2)), "{path:?}, {order:?}");
            }
        }
    }
}
