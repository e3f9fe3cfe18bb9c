//! The in-memory state of a partition: loading it from the store, and tracking whether it is up to date.

use std::collections::BTreeSet;

use super::cache::object_cache::Objects;
use super::cache::recent_ops::Known;
use super::cache::type_filter::TypeFilter;
use super::keys::{dead_range, log_key, log_range, parse_dot, parse_log_key};
use super::log::log_entry;
use super::{LogEntry, Overlay, RECENT_US, Replica, checkpoint, corrupt, decode, gc};
use crate::data::clock::Hlc;
use crate::data::context::{Context, Interval};
use crate::data::id::{Dot, Incarnation, Partition};
use crate::node::log_records::LogView;
use crate::storage::{Space, Storage, StoreError};
use crate::wire::increments::TalliedIncrement;

/// Loading a partition reads at least this many of each incarnation's newest log entries.
const RECENT_ENTRIES_MIN: u64 = 64;
/// A node that stops may not have sent the increments of this many milliseconds before its last write.
const UNSHARED_MS: u64 = 6_000;

/// The in-memory replication state of one partition.
#[derive(Clone, Debug)]
pub struct PartitionState {
    /// The causal context: the dots whose effects have all been applied here.
    pub seen: Context,
    /// The dots whose removal was applied here before they arrived. When the mutation with such a dot arrives, its
    /// value is not written, but its own removals are still applied.
    pub dead: BTreeSet<Dot>,
    /// The dots whose log entries have been trimmed. A peer that lacks any of them needs a full sync.
    pub log_start: Context,
    /// An upper bound on the timestamps of all rows in the partition.
    pub newest: Hlc,
    /// True if a retried increment was ever stored in this partition. If false, increments need no deduplication.
    pub retries: bool,
    /// True if any key in this partition ever had an expiry. If false, writes need no expiry check.
    pub ends: bool,
    /// The key-hash buckets in which a row other than a register (a plain string value) was ever written.
    pub mixed: TypeFilter,
    /// True if a counter row was ever written in this partition.
    pub counted: bool,
    /// The highest dot counter of this incarnation that is allocated but may be missing from the causal context. Such
    /// dots belong to writes coordinated as a fallback node, which are stored only as hints, or to the delta being
    /// applied.
    pub spent: u64,
    /// True if an unfinished full sync has written rows whose dots are not in the causal context yet.
    pub unsure: bool,
    /// True while the replica is bootstrapping: it started empty and has not caught up with all other owners, so a
    /// missing row does not prove that the key is absent.
    pub novice: bool,
    /// True if the replica has not caught up with the reachable owners since it started, or since an owner came back.
    /// Not persisted.
    pub behind: bool,
    /// True if an unclean shutdown may have lost the last acknowledged writes. Cleared once the replica has caught up
    /// with all other owners or, after an orderly stop, with a majority. Not persisted.
    pub tail_lost: bool,
    /// This node creates no more writes in this partition with a timestamp below this one. Garbage collection relies on
    /// that promise.
    pub promised: Hlc,
    /// The newest timestamp of a garbage-collected string value or tombstone. An unseen write with an earlier timestamp
    /// comes from a clock that was set back.
    pub dropped: Hlc,
    /// The number of rows, mostly tombstones, that can be garbage-collected as soon as the GC watermark (the time below
    /// which no new write can appear) passes them.
    pub garbage: u64,
    /// The earliest time for which the garbage collection of a row is scheduled, in Unix milliseconds; `u64::MAX` if
    /// none is. Rows that need not wait for a particular time are left out.
    pub due_first_ms: u64,
    /// The creation time of the oldest stored operation ID, in Unix milliseconds.
    pub op_first_ms: u64,
    /// The number of entries in this partition's replication log.
    pub log_entries: u64,
    /// Incremented whenever the partition's causal context changes.
    pub version: u64,
    /// Incremented by every batch that changes rows. Not persisted.
    pub rows_version: u64,
    /// How many times this process has discarded the local copy of the partition or replaced it with a snapshot.
    pub forgotten: u64,
    /// True if the current batch must write a checkpoint, because state changed that cannot be rebuilt from the log.
    pub checkpoint_due: bool,
}

impl Default for PartitionState {
    fn default() -> Self {
        Self {
            seen: Context::default(),
            dead: BTreeSet::new(),
            log_start: Context::default(),
            newest: Hlc(0),
            retries: false,
            ends: false,
            mixed: TypeFilter::default(),
            counted: false,
            spent: 0,
            unsure: false,
            novice: true,
            behind: true,
            tail_lost: false,
            promised: Hlc(0),
            dropped: Hlc(0),
            garbage: 0,
            due_first_ms: u64::MAX,
            op_first_ms: u64::MAX,
            log_entries: 0,
            version: 0,
            rows_version: 0,
            forgotten: 0,
            checkpoint_due: false,
        }
    }
}

impl PartitionState {
    /// Returns the dots that were applied here, plus those whose removal arrived before them. A dot in this set that
    /// appears in no row has been removed.
    pub fn knowledge(&self) -> Context {
        let mut knowledge = self.seen.clone();
        for dot in &self.dead {
            knowledge.insert(*dot);
        }
        knowledge
    }

    /// Returns true if `dot` has been applied here, or its removal has arrived before it.
    pub fn knows(&self, dot: Dot) -> bool {
        self.seen.contains(dot) || self.dead.contains(&dot)
    }
}

impl Replica {
    /// Returns a partition's state, loading it from the store on first use.
    pub fn state(&mut self, overlay: &Overlay, partition: Partition) -> Result<&mut PartitionState, StoreError> {
        let at = partition.0 as usize;
        if self.partitions[at].is_none() {
            let (state, log_bytes) = self.load(overlay, partition, LogPart::Recent)?;
            self.log_size.add(partition, log_bytes);
            self.log_entries += state.log_entries;
            self.collected_within.insert(partition, state.seen.clone());
            self.partitions[at] = Some(Box::new(state));
        }
        Ok(self.partitions[at].as_mut().expect("loaded just above"))
    }

    /// Returns a partition's state if it is already loaded.
    pub fn loaded(&self, partition: Partition) -> Option<&PartitionState> {
        self.partitions[partition.0 as usize].as_deref()
    }

    pub fn partitions_loaded(&self) -> impl Iterator<Item = (Partition, &PartitionState)> {
        self.partitions.iter().enumerate().filter_map(|(at, state)| Some((Partition(at as u16), state.as_deref()?)))
    }

    /// Reads a partition's state. Returns it with the approximate bytes of the partition's log.
    fn load(
        &mut self,
        overlay: &Overlay,
        partition: Partition,
        part: LogPart,
    ) -> Result<(PartitionState, u64), StoreError> {
        let mut state = PartitionState::default();
        if checkpoint::restore(overlay, partition, self.incarnation, &mut state)? {
            self.id_gaps.insert(partition, 1);
        }
        let skipped = if part == LogPart::Recent { old_entries(overlay, partition, &state)? } else { Vec::new() };
        let (mut failure, mut bytes, mut increments) = (None, 0, Vec::new());
        let is_latest = |made: Hlc, newest: Hlc| made.wall_ms() + UNSHARED_MS >= newest.wall_ms();
        let (recent, now_us) = (&mut self.recent, self.now_us);
        let mut replay = |key: &[u8], value: &[u8]| {
            match (parse_log_key(key), decode::<LogEntry>(value, "a log entry")) {
                (Some(dot), Ok(entry)) => {
                    state.seen.insert(dot);
                    state.newest = state.newest.max(entry.made);
                    state.log_entries += 1;
                    bytes += (key.len() + value.len()) as u64;
                    if let Some(op_id) = entry.op_id {
                        recent.record(op_id, partition, Known { dot, tally: entry.tally }, now_us);
                        if entry.tally && is_latest(entry.made, state.newest) {
                            increments.push((entry, (op_id, dot)));
                        }
                    }
                }
                (None, _) => failure = Some(corrupt("a log key")),
                (_, Err(error)) => failure = Some(error),
            }
            failure.is_none()
        };
        let (mut from, to) = log_range(partition);
        for Interval { incarnation, first, last } in skipped.iter().copied() {
            overlay.scan(Space::Log, &from, &log_key(partition, Dot { incarnation, counter: first }), &mut replay)?;
            from = log_key(partition, Dot { incarnation, counter: last + 1 });
        }
        overlay.scan(Space::Log, &from, &to, &mut replay)?;
        increments.retain(|(entry, _)| is_latest(entry.made, state.newest));
        // The last increments are the likeliest not to have been sent.
        increments.sort_by_key(|(entry, _)| std::cmp::Reverse(entry.made));
        for (LogEntry { key, mut paths, .. }, (op_id, dot)) in increments {
            let Some(path) = paths.pop() else { continue };
            self.unshared.recover(partition, TalliedIncrement { op_id, dot, key, path });
        }
        let unread: u64 = skipped.into_iter().map(Interval::count).sum();
        bytes += unread * bytes.checked_div(state.log_entries).unwrap_or(0);
        state.log_entries += unread;
        let (from, to) = dead_range(partition);
        overlay.scan(Space::Meta, &from, &to, &mut |key, _| {
            if let Some(dot) = parse_dot(&key[3..]) {
                state.dead.insert(dot);
            }
            true
        })?;
        match failure {
            Some(error) => return Err(error),
            None => gc::load(overlay, partition, &mut state)?,
        }
        Ok((state, bytes))
    }

    /// Records that this replica has caught up with the reachable owners of a partition. `all` is true if it also has
    /// everything that the unreachable owners last reported, which ends bootstrapping.
    pub fn mark_in_sync(&mut self, partition: Partition, all: bool) {
        if !self.is_replaying(partition)
            && let Some(state) = self.partitions[partition.0 as usize].as_deref_mut()
        {
            state.behind = false;
            state.tail_lost &= !all;
            if all && std::mem::take(&mut state.novice) {
                self.schedule_checkpoint(partition);
            }
        }
    }

    /// Records that this replica has lost no write at its last stop. A replica that started empty still bootstraps.
    pub(crate) fn trust_tail(&mut self, partition: Partition) {
        if let Some(state) = self.partitions[partition.0 as usize].as_deref_mut() {
            state.tail_lost = false;
        }
    }

    /// Returns true if this replica may be missing acknowledged writes, because it started empty or lost the end of its
    /// log, and has not caught up with all other owners since. Its replies then count toward a sloppy quorum only as a
    /// last resort, and toward a strict quorum only if every owner replies.
    pub fn is_bootstrapping(&mut self, overlay: &Overlay, partition: Partition) -> Result<bool, StoreError> {
        let state = self.state(overlay, partition)?;
        Ok(state.novice || state.tail_lost)
    }

    /// Returns the partition's causal context, unless the replica may lack writes that it has acknowledged, or a full sync
    /// has brought rows ahead of the context.
    pub(crate) fn complete_context(
        &mut self,
        overlay: &Overlay,
        partition: Partition,
    ) -> Result<Option<&Context>, StoreError> {
        let state = self.state(overlay, partition)?;
        Ok((!state.novice && !state.tail_lost && !state.unsure).then_some(&state.seen))
    }

    /// Marks the partitions selected by `is_shared` as possibly stale, because another of their owners has come back
    /// and may hold writes that this replica missed.
    pub fn may_lack(&mut self, is_shared: impl Fn(Partition) -> bool) {
        let loaded = self.partitions.iter_mut().enumerate().filter_map(|(at, state)| Some((at, state.as_mut()?)));
        for (at, state) in loaded {
            state.behind |= is_shared(Partition(at as u16));
        }
    }
}

/// The part of a partition's log that loading reads.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LogPart {
    Whole,
    /// The entries that the checkpoint does not cover, and those whose operations may still be retried.
    Recent,
}

/// Returns, in key order, the log entries that loading need not read. `state` holds the partition's checkpoint.
///
/// The log cannot be scanned backward, so this probes single entries at doubling distances from the newest one.
fn old_entries(overlay: &Overlay, partition: Partition, state: &PartitionState) -> Result<Vec<Interval>, StoreError> {
    let recent_from_ms = state.newest.wall_ms().saturating_sub(RECENT_US / 1_000);
    let mut old = Vec::new();
    for logged in state.log_start.missing(&state.seen) {
        let mut distance = RECENT_ENTRIES_MIN;
        while distance < logged.count() {
            let last = logged.last - distance;
            let entry = log_entry(overlay, partition, Dot { incarnation: logged.incarnation, counter: last })?;
            // An entry that was made for a repaired row has no timestamp.
            if entry.is_some_and(|entry| entry.made > Hlc(0) && entry.made.wall_ms() < recent_from_ms) {
                old.push(Interval { last, ..logged });
                break;
            }
            distance *= 2;
        }
    }
    old.sort_unstable_by_key(|interval| (interval.incarnation, interval.first));
    Ok(old)
}

/// Loads a partition's state and decodes its whole log, for tools and tests that inspect a store.
pub fn inspect(store: &dyn Storage, partition: Partition) -> Result<PartitionState, StoreError> {
    inspect_part(store, partition, LogPart::Whole)
}

/// Returns true if the stored checkpoint of a partition shows that the replica has not caught up yet, or that it is in the middle of
/// a full sync.
pub(crate) fn starts_bootstrapping(store: &dyn Storage, partition: Partition) -> Result<bool, StoreError> {
    let mut state = PartitionState::default();
    checkpoint::restore(&Overlay::new(store), partition, Incarnation(0), &mut state)?;
    Ok(state.novice || state.unsure)
}

/// Loads a partition's state as a starting node does.
pub(super) fn inspect_quickly(store: &dyn Storage, partition: Partition) -> Result<PartitionState, StoreError> {
    inspect_part(store, partition, LogPart::Recent)
}

fn inspect_part(store: &dyn Storage, partition: Partition, part: LogPart) -> Result<PartitionState, StoreError> {
    let store: &dyn Storage = &LogView::replay(store)?;
    Ok(Replica::new(Incarnation(0), 0, Objects::new(0, 0)).load(&Overlay::new(store), partition, part)?.0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::clock::Now;
    use crate::data::id::OpId;
    use crate::data::mutation::Mutation;
    use crate::data::op::Key;
    use crate::storage::MemoryStore;

    /// An owner was down for an hour, in which this replica logged ten writes a second.
    #[test]
    fn a_start_reads_only_the_recent_end_of_a_long_log() {
        let (store, partition, key) = (MemoryStore::new(), Partition(0), Key::new("k"));
        let replica = || Replica::new(Incarnation(1), 1, Objects::new(0, 0));
        let now = |write: u64| Now { wall_ms: 1_800_000_000_000 + write * 100, mono_us: 0 };
        let op_id = |write| OpId::new(now(write).wall_ms, [1; 10]);
        let mut before = replica();
        for write in 0..36_000 {
            let mut overlay = Overlay::new(&store as &dyn Storage);
            let made =
                before.build_and_apply(&mut overlay, now(write), &key, Some(op_id(write)), false, Hlc(0), |mint| {
                    vec![Mutation { dot: mint.dot(), effects: Vec::new() }]
                });
            assert_eq!(made.unwrap().mutations.len(), 1);
            before.finish(&mut overlay);
            store.commit(&overlay.into_batch(), false).unwrap();
        }
        let mut after = replica();
        let state = after.state(&Overlay::new(&store as &dyn Storage), partition).unwrap();
        assert_eq!((&state.seen, state.log_entries), (&before.loaded(partition).unwrap().seen, 36_000));
        assert_eq!(after.log_bytes(), before.log_bytes());
        assert!((35_400..36_000).all(|write| after.knows_recent(op_id(write))), "the last minute may be retried");
        assert!(!(0..34_000).any(|write| after.knows_recent(op_id(write))));
    }
}
