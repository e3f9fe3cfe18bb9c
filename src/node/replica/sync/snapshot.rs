//! The replica's side of a snapshot transfer: reads a partition's stored keys, or installs a peer's copy of them.
//!
//! The store cannot ingest tables atomically, and the replica has gone on accepting writes while the snapshot arrived.
//! An installation therefore has three steps, between which the shard handles no input:
//!
//! 1. [`Replica::begin_installation`] deletes the local copy and stores a *marker*, which holds the copy's writes as
//!    log entries. The host fsyncs that batch.
//! 2. The host ingests the tables.
//! 3. [`Replica::finish_installation`] adopts the snapshot's causal context, applies the marker's entries as if a peer
//!    had sent them, and deletes the marker.
//!
//! A node that starts with a marker deletes whatever was ingested and applies the marker's entries, which restores the
//! copy from before step 1. `own_writes` keeps the writes for which a marker has no room.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::own_writes::{OwnWrites, awaits_replay, dots_in_pages};
use crate::data::clock::{Hlc, Now};
use crate::data::context::Context;
use crate::data::id::{Dot, Incarnation, Partition};
use crate::node::injected_bugs::InjectedBug;
use crate::node::replica::cache::type_filter::TypeFilter;
use crate::node::replica::keys::{dead_key, tagged, upper_bound};
use crate::node::replica::ordered::score_index;
use crate::node::replica::{Overlay, Replica, STORED_BYTES_MAX, corrupt, decode, gc, state};
use crate::storage::{Pairs, Space, Storage, StoreError};
use crate::wire::codec;
use crate::wire::snapshot::Cursor;

/// The first byte of the metadata key of a marker: the record that saves local writes while a snapshot is installed.
const MARKER: u8 = b'p';

/// Returns the space and key prefix of each section of a partition's snapshot: its rows, GC index, operation IDs and
/// score index.
fn sections(partition: Partition) -> [(Space, Vec<u8>); 4] {
    let index = |tag| (Space::Meta, tagged(tag, partition));
    [(Space::Rows, partition.0.to_be_bytes().to_vec()), index(b'g'), index(b'o'), index(score_index::TAG)]
}

/// A partition's replication state (causal context, timestamps and flags) when its snapshot was taken.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Head {
    pub seen: Context,
    dead: Vec<Dot>,
    newest: Hlc,
    promised: Hlc,
    agreed: Hlc,
    dropped: Hlc,
    retries: bool,
    ends: bool,
    counted: bool,
    mixed: TypeFilter,
}

impl Head {
    /// Reads a partition's replication state from a snapshot of a store. Returns `None` if its causal context is empty,
    /// or if an unfinished full sync has left rows with dots outside that context.
    pub(crate) fn read(
        store: &dyn Storage,
        partition: Partition,
        bug: InjectedBug,
    ) -> Result<Option<Self>, StoreError> {
        let (state, agreed) = (state::inspect_quickly(store, partition)?, gc::agreed(&Overlay::new(store), partition)?);
        let is_usable = !state.seen.is_empty() && (!state.unsure || bug == InjectedBug::UnsureSenderServes);
        Ok(is_usable.then(|| Self {
            seen: state.seen,
            dead: state.dead.into_iter().collect(),
            newest: state.newest,
            promised: state.promised,
            agreed,
            dropped: state.dropped,
            retries: state.retries,
            ends: state.ends,
            counted: state.counted,
            mixed: state.mixed,
        }))
    }

    pub(crate) fn encode(&self) -> Bytes {
        codec::encode_revised(self)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        codec::decode_revised(bytes, STORED_BYTES_MAX).ok()
    }
}

/// Reads about `bytes_max` bytes of a partition's snapshot, starting at `from`. Returns them with the position of the
/// next chunk, or with `None` at the end.
pub(crate) fn read_chunk(
    store: &dyn Storage,
    partition: Partition,
    from: &Cursor,
    bytes_max: usize,
    bug: InjectedBug,
) -> Result<(Bytes, Option<Cursor>), StoreError> {
    let (mut pairs, mut next) = (Pairs::with_capacity(bytes_max), None);
    for (section, (space, prefix)) in (0..).zip(sections(partition)).skip(from.section.into()) {
        if next.is_some() || space == Space::Meta && bug == InjectedBug::SnapshotOmitsMeta {
            break;
        }
        let start = if section == from.section { from.key.as_ref().max(&prefix) } else { &prefix };
        store.scan(space, start, &upper_bound(&prefix), &mut |key, value| {
            // A large value starts a chunk of its own, so that the chunk fits in a message whenever the value does.
            if pairs.size() > 0 && pairs.size() + value.len() > bytes_max {
                next = Some(Cursor { snapshot: from.snapshot, section, key: Bytes::copy_from_slice(key) });
                return false;
            }
            pairs.push(space, key, value);
            true
        })?;
    }
    Ok((pairs.finish(), next))
}

/// Returns the number of rows in a received chunk. Fails if a key is not one of the partition's.
pub(crate) fn check_chunk(partition: Partition, pairs: &[u8]) -> Result<u64, StoreError> {
    let (sections, mut rows) = (sections(partition), 0);
    Pairs::visit(pairs, &mut |space, key, _| {
        rows += u64::from(space == Space::Rows);
        match sections.iter().any(|(of, prefix)| *of == space && key.starts_with(prefix)) {
            true => Ok(()),
            false => Err(StoreError::Invalid { what: "a snapshot holds a key of another partition".into() }),
        }
    })?;
    Ok(rows)
}

impl Replica {
    /// Deletes the local copy of a partition and saves its writes, `own`, in a marker record. The batch must be fsynced
    /// before any of the snapshot's tables is ingested.
    pub(crate) fn begin_installation(
        &mut self,
        overlay: &mut Overlay,
        partition: Partition,
        own: &OwnWrites,
    ) -> Result<(), StoreError> {
        self.save_operations(overlay, partition, own.state.next_operation)?;
        // The range tombstones would make the store flush its write buffers, so an empty partition gets none.
        if !self.state(overlay, partition)?.seen.is_empty() && self.planted != InjectedBug::RowsWrittenAmidInstall {
            self.discard_partition(overlay, partition)?;
        }
        overlay.put(Space::Meta, tagged(MARKER, partition), codec::encode(own));
        Ok(())
    }

    /// Drops everything that is cached about partitions whose rows were ingested.
    pub(crate) fn forget_cached(&mut self, partitions: &[Partition]) {
        if self.planted != InjectedBug::CachesKeptAfterIngest {
            self.objects.forget(partitions);
            partitions.iter().for_each(|partition| self.kinds.forget(*partition));
            self.scores.forget(partitions);
            (self.bookmarks, self.clutter, self.count_cache) = Default::default();
        }
    }

    /// Makes the ingested rows of a partition the local copy, and applies the replica's own writes to them.
    pub(crate) fn finish_installation(
        &mut self,
        overlay: &mut Overlay,
        now: Now,
        partition: Partition,
        head: Head,
        own: OwnWrites,
    ) -> Result<(), StoreError> {
        self.agree(overlay, partition, head.agreed)?;
        self.received_us[partition.0 as usize] = now.mono_us;
        let state = self.state(overlay, partition)?;
        state.seen.join(&head.seen);
        // The snapshot has no log entries, so a peer that lacks any of its dots needs a full sync too.
        state.log_start = head.seen;
        for dot in head.dead {
            state.dead.insert(dot);
            overlay.put(Space::Meta, dead_key(partition, dot), Bytes::new());
        }
        state.newest = state.newest.max(head.newest);
        state.promised = state.promised.max(head.promised);
        state.dropped = state.dropped.max(head.dropped);
        state.retries |= head.retries;
        (state.ends, state.counted, state.mixed) = (head.ends, head.counted, head.mixed);
        state.version += 1;
        state.rows_version += 1;
        // Reads that are in flight restart, because their local rows do not match the new causal context.
        state.forgotten += 1;
        gc::load(overlay, partition, state)?;
        let last_serial = state.log_start.greatest(Incarnation::SERIAL);
        if last_serial > 0 {
            self.store_serial_fingerprint(overlay, partition, last_serial)?;
        }
        self.reminders.search_anew(overlay, partition);
        // The sender may still have been fetching operation IDs.
        self.open_id_gap(partition);
        self.doubt_serial_ids(partition, Some(now.mono_us));
        self.apply_own_writes(overlay, now, partition, own)
    }

    /// Restores the partitions, among those for which `is_mine` is true, whose installation a crash has interrupted.
    pub(crate) fn undo_installations(
        &mut self,
        overlay: &mut Overlay,
        now: Now,
        is_mine: impl Fn(&Partition) -> bool,
    ) -> Result<(), StoreError> {
        let mut markers = Vec::new();
        overlay.scan(Space::Meta, &[MARKER], &upper_bound(&[MARKER]), &mut |key, value| {
            markers.push((key[1..].try_into().map(u16::from_be_bytes), Bytes::copy_from_slice(value)));
            true
        })?;
        for (partition, own) in markers {
            let partition = partition.ok().filter(|number| usize::from(*number) < self.partitions.len());
            let partition = partition.map(Partition).ok_or_else(|| corrupt("a marker's key"))?;
            if is_mine(&partition) {
                self.discard_partition(overlay, partition)?;
                self.apply_own_writes(overlay, now, partition, decode(&own, "a marker")?)?;
            }
        }
        self.resume_replays(overlay, is_mine)?;
        if !overlay.is_empty() {
            self.finish(overlay);
        }
        Ok(())
    }

    fn apply_own_writes(
        &mut self,
        overlay: &mut Overlay,
        now: Now,
        partition: Partition,
        own: OwnWrites,
    ) -> Result<(), StoreError> {
        overlay.delete(Space::Meta, tagged(MARKER, partition));
        self.restore_own_writes(overlay, now, partition, own)
    }
}

/// Returns true if a store, such as a backup's checkpoint, holds an unfinished snapshot installation of the partition.
pub(crate) fn is_installing(store: &dyn Storage, partition: Partition) -> Result<bool, StoreError> {
    Ok(store.get(Space::Meta, &tagged(MARKER, partition))?.is_some() || awaits_replay(store, partition)?)
}

/// Returns the dots of the local writes saved by an unfinished snapshot installation, for the simulator's checkers.
pub(crate) fn dots_in_marker(store: &dyn Storage, partition: Partition) -> Result<Vec<Dot>, StoreError> {
    let mut dots = if is_installing(store, partition)? { dots_in_pages(store, partition)? } else { Vec::new() };
    if let Some(marker) = store.get(Space::Meta, &tagged(MARKER, partition))? {
        dots.extend(decode::<OwnWrites>(&marker, "a marker")?.entries.iter().map(|entry| entry.dot));
    }
    Ok(dots)
}

/// Returns the causal context that a node has once it has started from `store` and ended its replays, for the simulator's
/// checkers. During an installation, the stored context lacks the saved writes.
pub(crate) fn context_after_start(store: &dyn Storage, partition: Partition) -> Result<Context, StoreError> {
    let is_undone = store.get(Space::Meta, &tagged(MARKER, partition))?.is_some();
    let mut seen = if is_undone { Context::default() } else { crate::node::replica::inspect(store, partition)?.seen };
    for dot in dots_in_marker(store, partition)? {
        seen.insert(dot);
    }
    Ok(seen)
}
