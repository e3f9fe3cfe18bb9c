//! Keeps the writes that a replica has accepted while it waited for a snapshot, if they do not fit into the marker (the
//! record that makes the snapshot's installation crash-safe).
//!
//! The snapshot replaces the rows, and the log holds no values. So the replica first pulls its own log, as a peer would,
//! and stores the pages. Once the rest fits into one page, that page becomes the marker of the installation (see
//! `snapshot`). After the installation, the replica *replays* the stored pages, a few in each batch.
//!
//! ```text
//! Meta   'q', partition                  empty; the rows lack the writes of the pages, so a start continues the replay
//! Meta   'q', partition, page number     a page
//! ```
//!
//! During a replay the copy lacks writes that it has acknowledged, so nothing may read it (see `shard::replay`).

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::data::clock::Now;
use crate::data::context::Context;
use crate::data::id::{Dot, OpId, Partition};
use crate::node::injected_bugs::InjectedBug;
use crate::node::replica::keys::{tagged, upper_bound};
use crate::node::replica::log::Removers;
use crate::node::replica::{Overlay, Replica, corrupt, decode, try_scan};
use crate::storage::{Space, Storage, StoreError};
use crate::wire::codec;
use crate::wire::control::HandoverState;
use crate::wire::message::LogRow;
use crate::wire::packed_log::PackedLog;

const TAG: u8 = b'q';
/// The most bytes of local writes in the markers of one installation, and in one page.
pub(crate) const OWN_BYTES_MAX: usize = 16 << 20;
/// The most pages that one step saves: about 30,000 writes.
const SAVED_AT_ONCE: usize = 64;
/// In a replay's budget, skipping this many pages whose writes the snapshot already has costs as much as applying one.
const SKIPPED_PER_APPLIED: usize = 16;

/// The local writes that a marker holds.
#[derive(Serialize, Deserialize)]
pub(crate) struct OwnWrites {
    pub(in crate::node::replica) entries: Vec<LogRow>,
    /// The stored operation IDs and the garbage-collection timestamps. The causal context in this value is left empty.
    pub(in crate::node::replica) state: HandoverState,
}

impl OwnWrites {
    /// Returns the approximate bytes of the saved writes. A row written several times counts once per log entry.
    pub(crate) fn bytes(&self) -> usize {
        entry_bytes(&self.entries)
    }
}

fn entry_bytes(entries: &[LogRow]) -> usize {
    let of_entry = |entry: &LogRow| {
        let rows = entry.rows.iter().map(|(path, row)| path.member.len() + row.as_ref().map_or(0, super::size));
        entry.key.bytes.len() + rows.sum::<usize>()
    };
    entries.iter().map(of_entry).sum()
}

/// The result of one step toward replacing a partition's copy.
pub(crate) enum Saving {
    /// Saving is complete: the stored pages and these remaining writes together contain everything in the local copy.
    Done(OwnWrites),
    Continues,
    Impossible,
}

/// The limits of [`Replica::save_own_writes`], in bytes.
pub(crate) struct SavingLimits {
    pub page: usize,
    /// The space that is left for the partition's marker.
    pub marker: usize,
    /// The most that all stored pages of the shard may take.
    pub pages: u64,
}

#[derive(Default, Serialize, Deserialize)]
struct Page {
    entries: PackedLog,
    operations: Vec<(OpId, Dot, bool)>,
}

/// The stored pages of one shard.
#[derive(Default)]
pub(in crate::node::replica) struct OwnPages {
    saved: BTreeMap<Partition, Saved>,
    /// The number of the next page of each replay.
    replays: BTreeMap<Partition, u32>,
}

/// The pages of a partition whose copy has not been replaced yet.
#[derive(Default)]
struct Saved {
    dots: Context,
    count: u32,
    bytes: u64,
    /// The number of dots that the previous step left unsaved.
    left: Option<u64>,
}

impl Saved {
    fn push(&mut self, overlay: &mut Overlay, partition: Partition, page: &Page) {
        let value = codec::encode(page);
        self.bytes += value.len() as u64;
        overlay.put(Space::Meta, page_key(partition, self.count), value);
        self.count += 1;
    }
}

fn page_key(partition: Partition, number: u32) -> Vec<u8> {
    [&tagged(TAG, partition)[..], &number.to_be_bytes()].concat()
}

/// Returns the partition's first page whose number is at least `from`.
fn next_page(overlay: &Overlay, partition: Partition, from: u32) -> Result<Option<(u32, Page)>, StoreError> {
    let (mut found, to) = (None, upper_bound(&tagged(TAG, partition)));
    try_scan(overlay, Space::Meta, &page_key(partition, from), &to, |key, value| {
        let number = key.last_chunk().ok_or_else(|| corrupt("the key of a page of saved writes"))?;
        found = Some((u32::from_be_bytes(*number), decode(value, "a page of saved writes")?));
        Ok(false)
    })?;
    Ok(found)
}

fn delete_pages(overlay: &mut Overlay, partition: Partition) {
    overlay.delete_range(Space::Meta, page_key(partition, 0), upper_bound(&tagged(TAG, partition)));
}

impl Replica {
    /// Returns true if a snapshot may replace the local copy of a partition: the replica is bootstrapping, and its log
    /// still describes everything that it holds.
    pub(crate) fn is_replaceable(&self, partition: Partition) -> bool {
        !self.is_replaying(partition)
            && self.loaded(partition).is_some_and(|state| state.novice && !state.unsure && state.log_start.is_empty())
    }

    /// Returns true while the partition's rows lack some of the writes that the replica accepted before a snapshot.
    #[inline]
    pub(crate) fn is_replaying(&self, partition: Partition) -> bool {
        self.own_pages.replays.contains_key(&partition)
    }

    pub(crate) fn has_replays(&self) -> bool {
        !self.own_pages.replays.is_empty()
    }

    /// Stores pages of the partition's log. Each call saves more writes than have arrived since the previous one, up
    /// to [`SAVED_AT_ONCE`] pages. Sets [`Replica::amnesia`] if the snapshot's context, `theirs`, proves local data loss.
    pub(crate) fn save_own_writes(
        &mut self,
        overlay: &mut Overlay,
        partition: Partition,
        theirs: &Context,
        limits: &SavingLimits,
    ) -> Result<Saving, StoreError> {
        if self.has_lost_own_writes(overlay, partition, theirs)? || !self.is_replaceable(partition) {
            return Ok(Saving::Impossible);
        }
        for _ in 0..SAVED_AT_ONCE {
            let have = self.own_pages.saved.get(&partition).map(|saved| saved.dots.clone()).unwrap_or_default();
            let log = self.read_log(overlay, partition, &have, (limits.page, OWN_BYTES_MAX), Removers::Follow)?;
            let is_last = log.entries.is_empty() || !log.more && entry_bytes(&log.entries) <= limits.marker;
            if log.trimmed {
                return Ok(Saving::Impossible);
            }
            if is_last {
                let state = self.handover_state(overlay, partition, Some(OpId([0; 16])), OWN_BYTES_MAX / 16)?;
                let own =
                    OwnWrites { entries: log.entries, state: HandoverState { seen: Context::default(), ..state } };
                return Ok(Saving::Done(own));
            }
            if self.own_pages.saved.values().map(|saved| saved.bytes).sum::<u64>() >= limits.pages {
                return Ok(Saving::Impossible);
            }
            let all = self.state(overlay, partition)?.seen.clone();
            let saved = self.own_pages.saved.entry(partition).or_default();
            for entry in &log.entries {
                saved.dots.insert(entry.dot);
            }
            saved.push(overlay, partition, &Page { entries: PackedLog::pack(log.entries), ..Page::default() });
            let left = saved.dots.lacks(&all);
            if saved.left.is_none_or(|before| left < before) {
                saved.left = Some(left);
                break;
            }
        }
        Ok(Saving::Continues)
    }

    /// Stores as pages the operation IDs that do not fit into the partition's marker, starting at `from`.
    pub(super) fn save_operations(
        &mut self,
        overlay: &mut Overlay,
        partition: Partition,
        mut from: Option<OpId>,
    ) -> Result<(), StoreError> {
        while from.is_some() {
            let state = self.handover_state(overlay, partition, from, OWN_BYTES_MAX / 256)?;
            let page = Page { operations: state.operations, ..Page::default() };
            self.own_pages.saved.entry(partition).or_default().push(overlay, partition, &page);
            from = state.next_operation;
        }
        Ok(())
    }

    /// Deletes the pages of a partition whose snapshot will not be installed.
    pub(crate) fn drop_saved_writes(&mut self, overlay: &mut Overlay, partition: Partition) {
        if self.own_pages.saved.remove(&partition).is_some() {
            delete_pages(overlay, partition);
        }
    }

    /// Applies a marker's writes to a replaced or deleted copy. If the partition has pages, a replay begins instead, with
    /// those writes as its last page.
    pub(super) fn restore_own_writes(
        &mut self,
        overlay: &mut Overlay,
        now: Now,
        partition: Partition,
        own: OwnWrites,
    ) -> Result<(), StoreError> {
        self.own_pages.saved.remove(&partition);
        self.take_handover_state(overlay, partition, &own.state)?;
        if self.planted == InjectedBug::HeldWritesDropped {
            delete_pages(overlay, partition);
            return Ok(());
        }
        if next_page(overlay, partition, 0)?.is_none() {
            return self.apply_saved(overlay, now, partition, own.entries).map(drop);
        }
        let last = Page { entries: PackedLog::pack(own.entries), ..Page::default() };
        overlay.put(Space::Meta, page_key(partition, u32::MAX), codec::encode(&last));
        if self.planted != InjectedBug::ReplaysNotResumed {
            overlay.put(Space::Meta, tagged(TAG, partition), Bytes::new());
        }
        self.own_pages.replays.insert(partition, 0);
        // The replica may have counted an increment whose operation ID it cannot find before the replay ends.
        self.began_ms = None;
        Ok(())
    }

    /// Applies the entries that the snapshot lacks. Returns false if there are none.
    fn apply_saved(
        &mut self,
        overlay: &mut Overlay,
        now: Now,
        partition: Partition,
        mut entries: Vec<LogRow>,
    ) -> Result<bool, StoreError> {
        // No log entry is trimmed during a replay, so `log_start` is the snapshot's context.
        let installed = &self.state(overlay, partition)?.log_start;
        entries.retain(|entry| !installed.contains(entry.dot));
        let has_news = !entries.is_empty();
        self.apply_log_page(overlay, now, partition, entries).map(|()| has_news)
    }

    /// Applies and deletes about `pages` pages, and returns the partitions whose replay has ended.
    pub(crate) fn replay(
        &mut self,
        overlay: &mut Overlay,
        now: Now,
        pages: usize,
    ) -> Result<Vec<Partition>, StoreError> {
        let (mut ended, mut work) = (Vec::new(), 0);
        while work < pages * SKIPPED_PER_APPLIED
            && let Some((partition, from)) = self.own_pages.replays.first_key_value().map(|(at, from)| (*at, *from))
        {
            let (number, page) = next_page(overlay, partition, from)?.ok_or_else(|| corrupt("a replay"))?;
            overlay.delete(Space::Meta, page_key(partition, number));
            self.store_operations(overlay, partition, &page.operations)?;
            let has_news = self.apply_saved(overlay, now, partition, page.entries.unpack())?;
            work += if has_news || !page.operations.is_empty() { SKIPPED_PER_APPLIED } else { 1 };
            if let Some(next) = number.checked_add(1) {
                self.own_pages.replays.insert(partition, next);
            } else {
                overlay.delete(Space::Meta, tagged(TAG, partition));
                self.own_pages.replays.remove(&partition);
                ended.push(partition);
            }
        }
        Ok(ended)
    }

    /// Continues the replays of the previous process, and deletes the pages that no replay needs. Only the partitions for
    /// which `is_mine` is true are affected.
    pub(super) fn resume_replays(
        &mut self,
        overlay: &mut Overlay,
        is_mine: impl Fn(&Partition) -> bool,
    ) -> Result<(), StoreError> {
        let mut from = vec![TAG];
        loop {
            let mut first = None;
            overlay.scan(Space::Meta, &from, &upper_bound(&[TAG]), &mut |key, _| {
                first = Some(key.to_vec());
                false
            })?;
            let Some(key) = first else { return Ok(()) };
            let number = key[1..].first_chunk().map(|bytes| u16::from_be_bytes(*bytes));
            let partition = number.filter(|number| usize::from(*number) < self.partitions.len()).map(Partition);
            let partition = partition.ok_or_else(|| corrupt("the key of a page of saved writes"))?;
            from = upper_bound(&tagged(TAG, partition));
            if is_mine(&partition) && key == tagged(TAG, partition) {
                self.state(overlay, partition)?;
                self.own_pages.replays.insert(partition, 0);
            } else if is_mine(&partition) && !self.is_replaying(partition) {
                delete_pages(overlay, partition);
            }
        }
    }
}

/// Returns true if a store's rows of the partition await a replay.
pub(super) fn awaits_replay(store: &dyn Storage, partition: Partition) -> Result<bool, StoreError> {
    Ok(store.get(Space::Meta, &tagged(TAG, partition))?.is_some())
}

/// Returns the dots in a store's pages of the partition.
pub(crate) fn dots_in_pages(store: &dyn Storage, partition: Partition) -> Result<Vec<Dot>, StoreError> {
    let (overlay, mut dots) = (Overlay::new(store), Vec::new());
    try_scan(&overlay, Space::Meta, &page_key(partition, 0), &upper_bound(&tagged(TAG, partition)), |_, value| {
        dots.extend(decode::<Page>(value, "a page of saved writes")?.entries.unpack().iter().map(|entry| entry.dot));
        Ok(true)
    })?;
    Ok(dots)
}
