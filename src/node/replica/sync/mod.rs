//! The replica's side of anti-entropy and read repair: applying a peer's log pages, full syncs and log trimming.
//!
//! Rows are sent in their current state. From a log page, a replica adds only the listed dots to its causal context and
//! removes only the dots that those mutations name. Its rows are therefore a function of its context, and owners with
//! equal contexts hold equal rows.
//!
//! A replica may add a dot to its context only if it has applied the dot's effects or knows them to be superseded.
//! Otherwise the merge rule would treat a write that it never received as deleted. So a peer's whole context is adopted
//! only after the last page of a full sync, and it is the context that the peer had when the sync began.
//!
//! This file merges a peer's rows, and `row_digests` limits a full sync to the rows that differ. An empty owner installs a
//! `snapshot` instead, and then replays its `own_writes`. `handover` transfers what a new owner needs besides rows, and
//! `digest` lets the scrub compare the owners' copies.

pub mod digest;
pub(super) mod handover;
pub(crate) mod own_writes;
pub(crate) mod row_digests;
pub(crate) mod snapshot;

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::data::clock::{Hlc, Now};
use crate::data::collect::CollectTree;
use crate::data::context::Context;
use crate::data::id::{Dot, Incarnation, Partition};
use crate::data::mutation::{Effect, Mutation};
use crate::data::op::Key;
use crate::data::path::{Component, Path, key_prefix, parse_row_key, row_key, row_prefix};
use crate::data::row::{Generation, Row, merge};
use crate::node::injected_bugs::InjectedBug;
use crate::node::replica::cache::recent_ops::Known;
use crate::storage::{Extent, Reuse, Space, StoreError};
use crate::wire::codec;
use crate::wire::message::{LogRow, RepairRow};

use super::keys::{dead_key, log_key, upper_bound};
use super::{LogEntry, Overlay, Replica, decode, get_row, try_scan};

/// The largest number of log entries trimmed with point deletes. Beyond it, one range delete is cheaper.
const POINT_DELETES_MAX: u64 = 16;

/// While a full-sync page is merged, local rows of up to this size stay in memory. Larger ones are read again.
const HELD_BYTES_MAX: usize = 4 << 10;

type KeyFilter<'a> = dyn Fn(&[u8]) -> bool + 'a;

/// One page of a partition's rows, sent during a full sync.
pub struct RowPage {
    /// The sender's causal context.
    pub seen: Context,
    /// The dots whose removal the sender has applied although the dots themselves have not reached it.
    pub dead: Vec<Dot>,
    pub rows: Vec<(Bytes, Row)>,
    /// The row key after which the next page starts; `None` on the last page.
    pub next: Option<Bytes>,
}

impl Replica {
    /// Applies a page of a peer's log. A missing row removes nothing; only a mutation that names a dot removes it.
    ///
    /// An entry with a dot of this incarnation that was never allocated here proves local data loss. It is skipped and
    /// sets [`Replica::amnesia`].
    pub fn apply_log_page(
        &mut self,
        overlay: &mut Overlay,
        now: Now,
        partition: Partition,
        entries: Vec<LogRow>,
    ) -> Result<(), StoreError> {
        let me = self.incarnation;
        let mut brought = Vec::new();
        let mut joined: BTreeMap<Vec<u8>, Option<Row>> = BTreeMap::new();
        for mut entry in entries {
            let reply = entry.take_reply();
            let state = self.state(overlay, partition)?;
            let known = state.seen.contains(entry.dot);
            if !known && entry.dot.incarnation == me && entry.dot.counter > state.spent {
                self.amnesia = true;
                continue;
            }
            let prefix = key_prefix(partition, &entry.key);
            let mut paths = Vec::with_capacity(entry.rows.len());
            for (path, row) in entry.rows {
                if self.planted == InjectedBug::AbsenceRemoves && row.is_none() {
                    overlay.delete(Space::Rows, row_key(&prefix, &path));
                }
                // Many entries of a page can carry the same latest state of a row, which needs only one join.
                if !known
                    && entry.removes.is_empty()
                    && joined.insert(row_key(&prefix, &path), row.clone()).is_some_and(|last| last == row)
                {
                    paths.push(path);
                    continue;
                }
                if !known {
                    self.join_received_row(overlay, partition, &prefix, &path, row.clone(), &entry.removes)?;
                }
                brought.extend(row.map(|row| (entry.key.clone(), path.clone(), row)));
                paths.push(path);
            }
            let noted = LogEntry {
                key: entry.key,
                paths,
                removes: entry.removes,
                puts: entry.puts,
                op_id: entry.op_id,
                remember: entry.remember,
                tally: entry.tally,
                made: entry.made,
            };
            let again = self.may_be_retry(now, partition, &noted);
            if known {
                self.attach_op_id(overlay, now, partition, entry.dot, &noted)?;
            } else {
                self.note_received(partition, &noted);
                self.log_dot(overlay, now, partition, entry.dot, &noted)?;
            }
            if let Some((op_id, copy)) = noted.op_id.zip(reply) {
                if noted.remember {
                    let known = Known { dot: entry.dot, tally: noted.tally };
                    self.store_reply(overlay, partition, (op_id, known), copy)?;
                } else {
                    self.recent.replies.insert(op_id, copy, now.mono_us);
                }
            }
            self.deduplicate_entry(overlay, now, partition, entry.dot, &noted, again)?;
        }
        // The rows can contain dots that have no log entry in this page.
        for (key, path, row) in brought {
            self.adopt(overlay, now, partition, &key, &path, row)?;
        }
        self.regroup(overlay, now)
    }

    /// Joins a received row into the stored one. Drops the dots in `removes` from the stored row, and the dots known to
    /// be removed from the received row.
    #[allow(clippy::too_many_arguments)]
    fn join_received_row(
        &mut self,
        overlay: &mut Overlay,
        partition: Partition,
        prefix: &[u8],
        path: &Path,
        row: Option<Row>,
        removes: &[Dot],
    ) -> Result<(), StoreError> {
        let at = row_key(prefix, path);
        let before = self.row(overlay, &at)?;
        let mine = before.clone().and_then(|row| row.without(removes));
        let state = self.state(overlay, partition)?;
        let theirs = row.and_then(|row| row.not_gone(mine.as_ref(), |dot| state.knows(dot)));
        let after = match (mine, theirs) {
            (Some(mine), Some(theirs)) => Some(mine.joined(theirs)),
            (None, Some(Row::Deadline(late))) if late.stamp.closes_collected(path, state.dropped) => None,
            (mine, theirs) => mine.or(theirs),
        };
        self.put_row(overlay, partition, at, path, before, after)
    }

    /// Writes or deletes a row if it changed, and updates the partition state and the GC index.
    #[allow(clippy::too_many_arguments)]
    fn put_row(
        &mut self,
        overlay: &mut Overlay,
        partition: Partition,
        at: Vec<u8>,
        path: &Path,
        before: Option<Row>,
        after: Option<Row>,
    ) -> Result<(), StoreError> {
        if matches!(after, Some(Row::Retried(_))) {
            self.mark_retries(partition);
        }
        let (latest, state) = (after.as_ref().map_or(Hlc(0), |row| row.latest(path)), self.state(overlay, partition)?);
        if latest > state.newest {
            state.newest = latest;
            self.schedule_checkpoint(partition);
        }
        if let Some(prefix) = row_prefix(&at).filter(|_| path.component == Component::Deadline && after != before) {
            self.note_rule(partition, prefix, path, [before.as_ref(), after.as_ref()]);
        }
        match after {
            after if after == before => {}
            Some(row) => {
                self.index_for_gc(overlay, partition, &at, path, &row)?;
                self.remind(overlay, &at, path, &row);
                if let Some(prefix) = row_prefix(&at) {
                    self.note_entries(overlay, partition, prefix, path, &row)?;
                    self.record_component(partition, prefix, path.component);
                }
                overlay.put(Space::Rows, at, codec::encode(&row));
            }
            None => overlay.delete(Space::Rows, at),
        }
        Ok(())
    }

    /// Merges a peer's row with the local one, `before`, using the local causal context `mine` and the peer's,
    /// `theirs`. Returns the locally applied dots that the merge removed.
    #[allow(clippy::too_many_arguments)]
    fn merge_row(
        &mut self,
        overlay: &mut Overlay,
        partition: Partition,
        at: Vec<u8>,
        path: &Path,
        before: Option<Row>,
        row: Option<Row>,
        mine: &Context,
        theirs: &Context,
    ) -> Result<Vec<Dot>, StoreError> {
        let after = merge(before.clone(), mine, row, theirs);
        let mut gone = Vec::new();
        if path.component != Component::Register {
            let kept = after.as_ref().map(Row::removable).unwrap_or_default();
            let had = before.as_ref().map(Row::removable).unwrap_or_default();
            gone.extend(had.into_iter().filter(|dot| !kept.contains(dot) && mine.contains(*dot)));
        }
        self.put_row(overlay, partition, at, path, before, after)?;
        Ok(gone)
    }

    /// Applies rows sent by read repair. A row missing from `rows` is never removed.
    pub fn apply_repair(
        &mut self,
        overlay: &mut Overlay,
        now: Now,
        key: &Key,
        rows: Vec<RepairRow>,
    ) -> Result<(), StoreError> {
        let partition = self.partition_of(key);
        for RepairRow { path, row } in rows {
            self.adopt(overlay, now, partition, key, &path, row)?;
        }
        self.regroup(overlay, now)
    }

    /// Returns the current rows of a key at `paths`, omitting those that do not exist.
    pub fn rows_at<'a>(
        &self,
        overlay: &Overlay,
        key: &Key,
        paths: impl IntoIterator<Item = &'a Path>,
    ) -> Result<Vec<RepairRow>, StoreError> {
        let prefix = key_prefix(self.partition_of(key), key);
        let mut rows = Vec::new();
        for path in paths {
            let row = get_row(overlay, &row_key(&prefix, path))?;
            rows.extend(row.map(|row| RepairRow { path: path.clone(), row }));
        }
        Ok(rows)
    }

    /// Merges a row that arrived without log entries into the stored row, and adds its new dots to the causal context
    /// and the log.
    ///
    /// Anti-entropy would never forward the row if its dots were in no causal context. Adding them is safe because a
    /// mutation writes at most one row, and the row lists the dots that the mutation removed. The new log entries have
    /// no operation ID, so the shard fetches the IDs separately.
    fn adopt(
        &mut self,
        overlay: &mut Overlay,
        now: Now,
        partition: Partition,
        key: &Key,
        path: &Path,
        row: Row,
    ) -> Result<(), StoreError> {
        let me = self.incarnation;
        let state = self.state(overlay, partition)?;
        let minted = state.seen.greatest(me).max(state.spent);
        let news: Vec<Dot> = row.dots().into_iter().filter(|dot| !state.seen.contains(*dot)).collect();
        if news.iter().any(|dot| dot.incarnation == me && dot.counter > minted) {
            self.amnesia = true;
            return Ok(());
        }
        let made = row.stamp().map_or(Hlc(0), |stamp| stamp.hlc);
        let news: Vec<(Dot, Vec<Dot>)> = news.into_iter().map(|dot| (dot, row.removed_by(dot).to_vec())).collect();
        let removes: Vec<Dot> = news.iter().flat_map(|(_, removes)| removes.iter().copied()).collect();
        self.join_received_row(overlay, partition, &key_prefix(partition, key), path, Some(row), &removes)?;
        let news = if self.planted == InjectedBug::RepairsNotSeen { Vec::new() } else { news };
        for (dot, removes) in news {
            let (key, paths) = (key.clone(), vec![path.clone()]);
            let entry = LogEntry { key, paths, removes, puts: true, op_id: None, remember: false, tally: false, made };
            self.log_dot(overlay, now, partition, dot, &entry)?;
            self.note_received(partition, &entry);
        }
        self.deduplicate_row(overlay, now, partition, key, path)
    }

    /// Deletes the log entries covered by `stable`, the dots that every owner has seen. Returns the number of dots
    /// newly trimmed.
    pub fn trim(&mut self, overlay: &mut Overlay, partition: Partition, stable: &Context) -> Result<u64, StoreError> {
        let state = self.state(overlay, partition)?;
        let stable = stable.meet(&state.seen);
        self.advance_log_start(overlay, partition, &stable)
    }

    /// Marks `dots` as trimmed from the log, and deletes their entries. Returns the number of entries deleted.
    fn advance_log_start(
        &mut self,
        overlay: &mut Overlay,
        partition: Partition,
        dots: &Context,
    ) -> Result<u64, StoreError> {
        let last_serial = dots.greatest(Incarnation::SERIAL);
        if last_serial > self.state(overlay, partition)?.log_start.greatest(Incarnation::SERIAL) {
            self.store_serial_fingerprint(overlay, partition, last_serial)?;
        }
        let state = self.state(overlay, partition)?;
        let mut dropped = 0;
        for logged in state.log_start.missing(&state.seen) {
            let mut first = logged.first;
            // Delete the parts of the interval between those that stay.
            for (end, next) in
                dots.missing_in(logged).map(|kept| (kept.first, kept.last + 1)).chain([(logged.last + 1, 0)])
            {
                let key = |counter| log_key(partition, Dot { incarnation: logged.incarnation, counter });
                if end - first <= POINT_DELETES_MAX {
                    (first..end).for_each(|counter| overlay.delete(Space::Log, key(counter)));
                } else {
                    overlay.delete_range(Space::Log, key(first), key(end));
                }
                (dropped, first) = (dropped + end - first, next);
            }
        }
        if !state.log_start.covers(dots) {
            state.log_start.join(dots);
            self.shorten_log(partition, dropped);
            self.schedule_checkpoint(partition);
        }
        Ok(dropped)
    }

    /// Describes about `bytes_max` bytes of a partition's rows from the row key `from` on, which a pass reads next.
    pub(crate) fn page_extent(partition: Partition, from: Option<&Bytes>, bytes_max: usize) -> Extent {
        let start = partition.0.to_be_bytes();
        let from = from.map_or(&start[..], |from| (&from[..]).max(&start[..]));
        let range = Extent::range(Space::Rows, from.to_vec(), upper_bound(&start), usize::MAX);
        Extent { bytes_max, reuse: Reuse::Never, ..range }
    }

    /// Returns about `bytes_max` bytes of a partition's rows in key order, starting after the row key `after`.
    pub fn row_page(
        &mut self,
        overlay: &Overlay,
        partition: Partition,
        after: Option<&Bytes>,
        bytes_max: usize,
    ) -> Result<RowPage, StoreError> {
        let state = self.state(overlay, partition)?;
        let (seen, dead) = (state.seen.clone(), state.dead.iter().copied().collect());
        let start = partition.0.to_be_bytes();
        let from = match after {
            Some(after) => {
                let mut from = after.to_vec();
                from.push(0);
                from
            }
            None => start.to_vec(),
        };
        let mut page = RowPage { seen, dead, rows: Vec::new(), next: None };
        let mut bytes = 0;
        try_scan(overlay, Space::Rows, &from, &upper_bound(&start), |key, value| {
            if bytes > bytes_max {
                page.next = page.rows.last().map(|(key, _): &(Bytes, Row)| key.clone());
                return Ok(false);
            }
            bytes += key.len() + value.len();
            page.rows.push((Bytes::copy_from_slice(key), decode(value, "a row")?));
            Ok(true)
        })?;
        Ok(page)
    }

    /// Applies one page of a full sync by merge-joining the row keys after `after` and up to `next`, so that rows the
    /// peer removed are removed here too. `theirs` is the peer's causal context.
    ///
    /// Returns the row key after which to continue, or `None` at the end of the partition. That key is before the end
    /// of the page if the range holds more than `bytes_max` bytes of local rows that the peer lacks.
    #[allow(clippy::too_many_arguments)]
    pub fn apply_row_page(
        &mut self,
        overlay: &mut Overlay,
        now: Now,
        partition: Partition,
        theirs: &Context,
        after: Option<&Bytes>,
        rows: Vec<(Bytes, Row)>,
        next: Option<Bytes>,
        bytes_max: usize,
    ) -> Result<Option<Bytes>, StoreError> {
        self.merge_row_page(overlay, now, partition, theirs, (after, next), (rows, &|_| false), bytes_max)
    }

    /// Like [`Replica::apply_row_page`], for a page that omits the rows for whose keys `is_omitted` returns true.
    #[allow(clippy::too_many_arguments)]
    pub(crate) fn merge_row_page(
        &mut self,
        overlay: &mut Overlay,
        now: Now,
        partition: Partition,
        theirs: &Context,
        (after, mut next): (Option<&Bytes>, Option<Bytes>),
        (rows, is_omitted): (Vec<(Bytes, Row)>, &KeyFilter),
        bytes_max: usize,
    ) -> Result<Option<Bytes>, StoreError> {
        let mine = self.state(overlay, partition)?.knowledge();
        // The merge also drops the rows that the peer has garbage-collected.
        self.collected_within.remove(&partition);
        let start = partition.0.to_be_bytes();
        let behind = |at: &Bytes| [&at[..], &[0]].concat();
        let from = after.map_or_else(|| start.to_vec(), behind);
        let end = |next: &Option<Bytes>| next.as_ref().map_or_else(|| upper_bound(&start), behind);
        let mut rows: BTreeMap<Bytes, Option<Row>> = rows.into_iter().map(|(at, row)| (at, Some(row))).collect_tree();
        let (mut lacking, mut bytes) = (Vec::new(), 0);
        // The local rows in the page's range. `None` stands for one that is too large to hold on to.
        let mut local: BTreeMap<Bytes, Option<Bytes>> = BTreeMap::new();
        overlay.scan(Space::Rows, &from, &end(&next), &mut |at, value| {
            if !rows.contains_key(at) && is_omitted(at) {
                return true;
            }
            local.insert(Bytes::copy_from_slice(at), (value.len() <= HELD_BYTES_MAX).then(|| value.to_vec().into()));
            if !rows.contains_key(at) {
                lacking.push(Bytes::copy_from_slice(at));
                bytes += at.len() + value.len();
            }
            bytes <= bytes_max
        })?;
        if bytes > bytes_max {
            next = lacking.last().cloned();
        }
        rows.extend(lacking.into_iter().map(|at| (at, None)));
        let to = end(&next);
        let mut gone: BTreeMap<Key, Vec<Effect>> = BTreeMap::new();
        for (at, row) in rows {
            let Some((found, _, key, path)) = parse_row_key(&at) else { continue };
            if found != partition || at[..] < from[..] || at[..] >= to[..] {
                continue;
            }
            if row.is_none() && self.is_expired_generation(overlay, now, partition, &at, &path)? {
                continue;
            }
            let before = match local.remove(&at) {
                // Deduplicating an increment of an earlier row may have written this one since the scan.
                _ if self.state(overlay, partition)?.retries => get_row(overlay, &at)?,
                Some(Some(value)) => Some(decode(&value, "a row")?),
                Some(None) => get_row(overlay, &at)?,
                None => None,
            };
            let removes = self.merge_row(overlay, partition, at.into(), &path, before, row, &mine, theirs)?;
            self.deduplicate_row(overlay, now, partition, &key, &path)?;
            if !removes.is_empty() {
                gone.entry(key).or_default().push(Effect { path, removes, put: None });
            }
        }
        // Log the removals as a local mutation. If this sync never finishes, no other log may record which dots were
        // removed.
        for (key, effects) in gone {
            self.build_and_apply(overlay, now, &key, None, false, Hlc(0), |mint| {
                vec![Mutation { dot: mint.dot(), effects }]
            })?;
        }
        self.regroup(overlay, now)?;
        Ok(next)
    }

    /// Returns true if the row at `at` is the expiry row of an expired TTL generation (the part of a key's history that
    /// shares one expiry), or a marker. A full sync must keep that row even if the peer has dropped it.
    ///
    /// The generation's other rows may be in later pages and would become visible again without it, so garbage
    /// collection drops them together. A generation that can restart is exempt, because
    /// the peer may have cleared its TTL for reuse.
    fn is_expired_generation(
        &mut self,
        overlay: &Overlay,
        now: Now,
        partition: Partition,
        at: &[u8],
        path: &Path,
    ) -> Result<bool, StoreError> {
        if path.component != Component::Deadline || path.generation().is_some_and(Generation::can_restart) {
            return Ok(false);
        }
        let as_of = self.as_of(overlay, now, partition)?;
        let Some(Row::Deadline(deadline)) = get_row(overlay, at)? else { return Ok(false) };
        Ok(path.is_marker() || deadline.at_ms.is_some_and(|at_ms| as_of.has_ended(deadline.stamp, at_ms)))
    }

    /// Completes a full sync by adopting the peer's state from when the sync began: its causal context (`seen`) and the
    /// dots of writes whose removal reached it first (`dead`). Without `dead`, such a write would be applied on
    /// arrival. `left` is true if this sync or an earlier interrupted one (see [`Replica::begin_sync`]) has written
    /// rows whose dots are still outside the causal context.
    pub fn finish_sync(
        &mut self,
        overlay: &mut Overlay,
        partition: Partition,
        seen: &Context,
        dead: &[Dot],
        left: bool,
    ) -> Result<(), StoreError> {
        if self.has_lost_own_writes(overlay, partition, seen)? {
            return Ok(());
        }
        // Dots received as rows have no complete entry in this log, so a peer that lacks them needs a full sync too.
        self.advance_log_start(overlay, partition, seen)?;
        self.open_id_gap(partition);
        self.state(overlay, partition)?.seen.join(seen);
        self.received_us[partition.0 as usize] = self.unshared.now_us;
        self.doubt_serial_ids(partition, None);
        let state = self.state(overlay, partition)?;
        state.unsure = left;
        let known = state.seen.clone();
        state.dead.retain(|dot| {
            let stays = !known.contains(*dot);
            if !stays {
                overlay.delete(Space::Meta, dead_key(partition, *dot));
            }
            stays
        });
        for dot in dead.iter().filter(|dot| !known.contains(**dot)) {
            state.dead.insert(*dot);
            overlay.put(Space::Meta, dead_key(partition, *dot), Bytes::new());
        }
        state.version += 1;
        self.schedule_checkpoint(partition);
        Ok(())
    }

    /// Returns true, and sets [`Replica::amnesia`], if a peer's causal context has dots of this incarnation that were
    /// never allocated here. The context must not be adopted then.
    pub(super) fn has_lost_own_writes(
        &mut self,
        overlay: &Overlay,
        partition: Partition,
        theirs: &Context,
    ) -> Result<bool, StoreError> {
        let me = self.incarnation;
        let state = self.state(overlay, partition)?;
        let has_lost = theirs.greatest(me) > state.seen.greatest(me).max(state.spent);
        self.amnesia |= has_lost;
        Ok(has_lost)
    }

    /// Durably marks the start of a full sync, during which rows are stored before their dots enter the causal context.
    /// If the sync is interrupted, [`Replica::enter_rows`] adds those dots. Returns true if an earlier interrupted sync
    /// has left such rows.
    pub fn begin_sync(&mut self, overlay: &Overlay, partition: Partition) -> Result<bool, StoreError> {
        let state = self.state(overlay, partition)?;
        let left = std::mem::replace(&mut state.unsure, true);
        self.schedule_checkpoint(partition);
        Ok(left)
    }

    /// Adds the dots of rows left by an interrupted full sync to the causal context, for one page of rows after
    /// `after`. Otherwise anti-entropy would never forward those rows. Returns the row key after which to continue, or
    /// `None` when done.
    pub fn enter_rows(
        &mut self,
        overlay: &mut Overlay,
        now: Now,
        partition: Partition,
        after: Option<&Bytes>,
        bytes_max: usize,
    ) -> Result<Option<Bytes>, StoreError> {
        let RowPage { seen, rows, next, .. } = self.row_page(overlay, partition, after, bytes_max)?;
        for (at, row) in rows {
            if row.dots().iter().all(|dot| seen.contains(*dot)) {
                continue;
            }
            let Some((_, _, key, path)) = parse_row_key(&at) else { continue };
            self.adopt(overlay, now, partition, &key, &path, row)?;
        }
        if next.is_none() {
            self.state(overlay, partition)?.unsure = false;
            self.schedule_checkpoint(partition);
        }
        Ok(next)
    }
}

/// Returns the approximate size of a row on the wire, in bytes.
pub fn size(row: &Row) -> usize {
    match row {
        Row::Register(register) => 32 + register.payload.as_ref().map_or(0, Bytes::len),
        Row::Field(entries) => entries.iter().map(|entry| 32 + entry.payload.as_ref().map_or(0, Bytes::len)).sum(),
        Row::Sibling(sibling) => 32 + sibling.payload.len(),
        Row::Births(births) => 24 * births.len(),
        _ => 64,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::clock::Stamp;
    use crate::data::row::Put;
    use crate::node::gc_watermark::GcBounds;
    use crate::node::replica::cache::object_cache::Objects;
    use crate::node::replica::gc::Position;
    use crate::storage::{MemoryStore, Storage};

    const P: Partition = Partition(0);
    const NOW: Now = Now { wall_ms: 1_800_000_000_000, mono_us: 10_000_000 };
    const MEMBERS: usize = 2_000;
    const PAGE_BYTES: usize = 10_000;

    /// Rows that a peer has garbage-collected are removed in bounded batches, and the expiry row outlives the rows that
    /// it hides.
    #[test]
    fn full_sync_removes_in_bounded_batches_and_keeps_the_expiry_row() {
        let store = MemoryStore::default();
        let mut overlay = Overlay::new(&store as &dyn Storage);
        let mut replica = Replica::new(Incarnation(1), 1, Objects::new(0, 0));
        let (key, generation) = (Key::new("set"), Generation(5));
        let ends = |stamp: Stamp| (Path::deadline(generation), Put::Deadline { stamp, at_ms: Some(NOW.wall_ms - 1) });
        let add = |number: usize| (Path::new(Component::Member, number.to_string()), Put::Birth { life: generation });
        let minted = replica.build_and_apply(&mut overlay, NOW, &key, None, false, Hlc(0), |mint| {
            let puts = std::iter::once(ends(mint.stamp)).chain((0..MEMBERS).map(add));
            let effects = puts.map(|(path, put)| Effect { path, removes: Vec::new(), put: Some(put) });
            effects.map(|effect| Mutation { dot: mint.dot(), effects: vec![effect] }).collect()
        });
        assert_eq!(minted.unwrap().mutations.len(), MEMBERS + 1);
        let theirs = replica.state(&overlay, P).unwrap().seen.clone();
        let components = |overlay: &Overlay| {
            let mut components = Vec::new();
            let visit = &mut |at: &[u8], _: &[u8]| {
                components.extend(parse_row_key(at).map(|(.., path)| path.component));
                true
            };
            overlay.scan(Space::Rows, &[], &[u8::MAX], visit).unwrap();
            components
        };
        let (mut after, mut left, mut pages) = (None, MEMBERS + 1, 0);
        loop {
            let (from, rows) = (after.as_ref(), Vec::new());
            after = replica.apply_row_page(&mut overlay, NOW, P, &theirs, from, rows, None, PAGE_BYTES).unwrap();
            let held = components(&overlay);
            assert!(left - held.len() <= PAGE_BYTES / 20, "{} at once", left - held.len());
            assert_eq!(held.first(), Some(&Component::Deadline), "the remaining members must stay expired");
            (left, pages) = (held.len(), pages + 1);
            if after.is_none() {
                break;
            }
        }
        assert!(left == 1 && pages > 5, "{left} are left after {pages} pages");

        let now = Now { wall_ms: NOW.wall_ms + 10_000, ..NOW };
        let floor = Hlc::from_wall_ms(now.wall_ms);
        let cut = GcBounds { floor, began: floor, target: replica.state(&overlay, P).unwrap().seen.clone() };
        let mut position = Position::default();
        while !replica.collect(&mut overlay, now, P, &cut, &mut position, false).unwrap().done {}
        assert!(components(&overlay).is_empty(), "garbage collection drops the expiry row");
    }
}
