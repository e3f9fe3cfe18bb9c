//! Runs the reads of an input ahead of it, so that the host learns which rows it must load (`Overlay::rehearse`).
//!
//! A rehearsal uses the replica's own reads, and ends at the first one that the store's cache cannot answer. It changes only
//! caches, so the input still gets the same result, and waits for any row that was left out.

use super::bulk_removal::stored_rows;
use super::cache::counts::Counted;
use super::cache::object_cache::{Held, Objects};
use super::garbage::{Abridgement, Omit};
use super::keys::log_key;
use super::{ENTRIES_BYTES_MAX, Overlay, Replica};
use crate::data::clock::Now;
use crate::data::id::{Dot, Incarnation, OpId};
use crate::data::mutation::{Delta, Mutation};
use crate::data::object::Object;
use crate::data::op::Key;
use crate::data::operation::Operation;
use crate::data::path::{Component, KeyPrefix, Path, key_prefix, lookup_key, row_key};
use crate::data::types::Type;
use crate::node::injected_bugs::InjectedBug;
use crate::node::types::facts::Reach;
use crate::node::types::needs::Handling;
use crate::node::types::walk::{Progress, Walk, WalkLimits};
use crate::storage::{Extent, Space, StoreError};
use crate::wire::message::{PAGE_BYTES, STEP_ROWS, Scope};

/// The rehearsal of a walk ends after this many phases, or once they have read the rows of a step.
const PHASES_MAX: usize = 8;

impl Replica {
    /// Returns the key's row-key prefix, unless the key is invalid or its partition is not in use here.
    fn prefix_to_rehearse(&self, key: &Key) -> Option<KeyPrefix> {
        let partition = self.partition_of(key);
        let is_storable = u16::try_from(key.bytes.len()).is_ok();
        (is_storable && self.loaded(partition).is_some()).then(|| key_prefix(partition, key))
    }

    fn is_held_whole(&self, prefix: &[u8]) -> bool {
        self.objects.get(prefix).is_some_and(|known| matches!(known.held, Held::All(_)))
    }

    /// Calls `rehearse`. The statistics of the cache omit its lookups, except one that spares the real read of `key` the store.
    pub(crate) fn counting_once<T>(&mut self, key: Option<&Key>, rehearse: impl FnOnce(&mut Self) -> T) -> T {
        let Objects { hits, misses, rehearsed, .. } = self.objects;
        let uncached = key.and_then(|key| self.prefix_to_rehearse(key)).filter(|prefix| !self.is_held_whole(prefix));
        let result = rehearse(self);
        let has_missed = self.objects.misses > misses;
        let cached = u64::from(has_missed && uncached.is_some_and(|prefix| self.is_held_whole(&prefix)));
        (self.objects.hits, self.objects.misses, self.objects.rehearsed) = (hits, misses + cached, rehearsed + cached);
        result
    }

    /// Runs [`Replica::count`] if the key has a cached count, because even then it reads some rows. Returns false if the request
    /// needs the key's entries instead, which the caller must then rehearse.
    pub(crate) fn rehearse_count(
        &mut self,
        overlay: &Overlay,
        now: Now,
        (key, own): (&Key, Type),
        entries_max: usize,
    ) -> Result<bool, StoreError> {
        if !self.prefix_to_rehearse(key).is_some_and(|prefix| self.count_cache.has(&prefix, own)) {
            return Ok(false);
        }
        let as_of = self.as_of(overlay, now, self.partition_of(key))?;
        Ok(matches!(self.count(overlay, key, own, as_of, entries_max)?, Counted::Entries(_)))
    }

    /// Reads what the coordinator of a valid operation reads from its own replica. It deletes at most `deleted_max` entries at once.
    pub(crate) fn rehearse_operation(
        &mut self,
        overlay: &Overlay,
        now: Now,
        (key, operation): (&Key, Operation),
        (limits, deleted_max): (WalkLimits, usize),
    ) -> Result<(), StoreError> {
        let Some(prefix) = self.prefix_to_rehearse(key) else { return Ok(()) };
        let (needs, walk) = (operation.needs(), operation.walk(limits));
        if walk.is_some() && self.planted == InjectedBug::WalksUnrehearsed {
            return Ok(());
        }
        let as_of = self.as_of(overlay, now, self.partition_of(key))?;
        let how = (Omit::of(needs), now.wall_ms);
        match walk {
            Some(_) if needs.is_read() && self.answer_directly(overlay, key, operation, as_of)?.is_some() => {}
            Some(walk) => self.rehearse_walk(overlay, key, walk, how)?,
            None if self.is_held_whole(&prefix) && !self.is_cluttered(key) => {}
            None if needs.replaces() && !needs.has_pre_read() && self.is_plain_text(overlay, key)? => return Ok(()),
            // A larger key is refused, or deleted in pages.
            None if needs.handling == Handling::DeletesAll
                && self.has_more_entries(overlay, key, deleted_max, ENTRIES_BYTES_MAX)? => {}
            None => drop(self.read_live(overlay, key, &operation.scope(Reach::default()), how)?),
        }
        if !needs.is_read() && needs.rows.are_scored() {
            self.has_sorted_member(overlay, key)?;
        }
        if needs.is_read() { Ok(()) } else { self.rehearse_type(overlay, key, &prefix) }
    }

    fn rehearse_walk(
        &mut self,
        overlay: &Overlay,
        key: &Key,
        mut walk: Walk,
        how @ (_, wall_ms): Abridgement,
    ) -> Result<(), StoreError> {
        walk.start(|rows| self.has_more_entries(overlay, key, rows, PAGE_BYTES))?;
        let mut count = 0;
        for _ in 0..PHASES_MAX {
            let scope = walk.scope();
            let (rows, description) = self.read_live_described(overlay, key, &scope, how)?;
            let mut rows = Object::new(rows);
            count += rows.rows.len();
            if walk.reads_window() {
                let Some(agreed) = walk.compare(vec![(rows, description)], &[]) else { continue };
                rows = agreed;
            } else {
                walk.agree(description);
            }
            let next = scope.end(rows.rows.iter());
            if count >= STEP_ROWS || !matches!(walk.absorb(&rows, &rows, next, wall_ms), Ok(Progress::Continues)) {
                break;
            }
        }
        Ok(())
    }

    /// Reads the rows of `scope` and those of an earlier attempt, as an owner does for a coordinator.
    pub(crate) fn rehearse_read(
        &mut self,
        overlay: &Overlay,
        (key, scope): (&Key, &Scope),
        how: Option<Abridgement>,
        op_id: Option<OpId>,
    ) -> Result<(), StoreError> {
        if self.prefix_to_rehearse(key).is_none() {
            return Ok(());
        } else if let Some(op_id) = op_id {
            self.earlier_attempt(overlay, self.partition_of(key), op_id, true)?;
        }
        match how {
            Some(how) => self.read_abridged(overlay, key, scope, how).map(drop),
            None if self.held_digest(overlay, key, scope).is_some() => Ok(()),
            None => self.read(overlay, key, scope).map(drop),
        }
    }

    /// Announces the read with which a lane checks the end of a log before it records the first entry there (`log_records`).
    pub(crate) fn rehearse_log_entry(&self, overlay: &Overlay, key: &Key, by: Incarnation) -> Result<(), StoreError> {
        let partition = self.partition_of(key);
        let Some(state) = self.loaded(partition) else { return Ok(()) };
        let at = |counter| log_key(partition, Dot { incarnation: by, counter });
        overlay.expect([Extent::range(Space::Log, at(state.seen.greatest(by).saturating_add(1)), at(u64::MAX), 1)])
    }

    /// Reads what any write to a key needs: its row kinds and its rules.
    fn rehearse_type(&mut self, overlay: &Overlay, key: &Key, prefix: &[u8]) -> Result<(), StoreError> {
        self.mask(overlay, key)?;
        self.rules(overlay, prefix).map(drop)
    }

    /// Reads what an owner needs to apply another node's write.
    pub(crate) fn rehearse_delta(&mut self, overlay: &Overlay, delta: &Delta) -> Result<(), StoreError> {
        let Delta { key, mutations, .. } = delta;
        let (Some(prefix), Some(first)) = (self.prefix_to_rehearse(key), mutations.first()) else { return Ok(()) };
        let log = self.rehearse_log_entry(overlay, key, first.dot.incarnation);
        let mut paths = Vec::new();
        for Mutation { effects, .. } in mutations {
            // A lookup of each row that this scan has found would cost more than the removal itself.
            let mut scanned = stored_rows(overlay, &prefix, effects)?.into_iter();
            paths.extend(effects.iter().map(|effect| (&effect.path, scanned.next().flatten().is_some())));
        }
        self.rehearse_index_changes(overlay, &prefix, paths.iter().filter(|it| it.1).map(|it| it.0))?;
        log.and(self.rehearse_changes(overlay, key, paths.iter().filter(|it| !it.1).map(|it| it.0)))
    }

    /// Reads the rows at `paths` and their index entries, which another node's write is about to change.
    pub(crate) fn rehearse_changes<'a>(
        &mut self,
        overlay: &Overlay,
        key: &Key,
        paths: impl Iterator<Item = &'a Path> + Clone,
    ) -> Result<(), StoreError> {
        let Some(prefix) = self.prefix_to_rehearse(key) else { return Ok(()) };
        // A string is normally overwritten without a read.
        let paths = paths.filter(|path| path.component != Component::Register);
        if paths.clone().next().is_none() && self.is_plain_text(overlay, key)? {
            return Ok(());
        }
        self.rehearse_type(overlay, key, &prefix)?;
        self.rehearse_index_changes(overlay, &prefix, paths.clone())?;
        if paths.clone().nth(1).is_some() && !self.is_held_whole(&prefix) {
            return overlay.expect(paths.map(|path| Extent::row(row_key(&prefix, path))));
        }
        paths.take(1).try_for_each(|path| self.fetch_row(overlay, &lookup_key(&prefix, path)).map(drop))
    }
}
