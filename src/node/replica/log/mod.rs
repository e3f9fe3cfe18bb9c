//! Serves the replication log: pages of mutations that a peer lacks, and the mutations of a retried operation.
//!
//! The log stores no values, so entries are sent with their rows' current state. If an entry's write has since been
//! removed, the mutation that removed it is sent too. A receiver that applied the dot without its remover would diverge
//! permanently. A removal in turn is sent with the value that replaced the removed entries (`replacements`).
//!
//! This file reads the log. `replacements` finds the value that a logged write has put in the place of removed entries, and
//! `size` counts the log's entries and bytes. `retention` keeps entries for the change feed, and `fingerprints` identifies
//! serial writes for it.

mod fingerprints;
mod replacements;
pub(super) mod retention;
pub(super) mod size;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::data::clock::Hlc;
use crate::data::collect::CollectTree;
use crate::data::context::{Context, Interval};
use crate::data::id::{Dot, Incarnation, OpId, Partition};
use crate::data::op::Key;
use crate::data::path::{Component, Path, key_prefix, row_key};
use crate::data::row::Row;
use crate::node::injected_bugs::InjectedBug;
use crate::storage::{Extent, Space, StoreError};
use crate::wire::message::{LogRow, STEP_ROWS};

use super::keys::{log_key, parse_log_key};
use super::sync::size;
use super::{Overlay, Replica, corrupt, decode, get_row, try_scan};
use replacements::replacements;

/// A log page ends once the rows read to build it exceed this many times its size limit. Far more may be read than
/// sent, because a row that several entries share is counted for each but sent once.
const READ_FOR_SENT: usize = 8;

/// The maximum number of mutations that are searched, per log page, for those that removed the page's writes. The
/// search takes about 20 ms at this limit and blocks the shard's requests.
const SEARCHED_MAX: u64 = 20_000;
/// A retried operation's log entries are sent with the mutations that removed its writes, the mutations that removed
/// those in turn, and so on. If that chain exceeds about this many bytes, no entries are sent.
const CHAIN_BYTES_MAX: usize = 1 << 20;
/// How many log entries of one incarnation a search examines before it moves to the next incarnation or gives up.
const SEARCHED_AT_ONCE: u64 = 4_096;

/// The replication log's record of one mutation: which rows it touched, but not their values.
#[derive(Debug, Serialize, Deserialize)]
pub struct LogEntry {
    pub key: Key,
    /// The rows of the key that the mutation touched.
    pub paths: Vec<Path>,
    /// The dots that the mutation removed.
    pub removes: Vec<Dot>,
    /// True if the mutation wrote an entry; false if it only removed entries.
    pub puts: bool,
    pub op_id: Option<OpId>,
    /// True if the operation ID is stored on disk for the whole deduplication window, not just kept in memory.
    pub remember: bool,
    /// True if the mutation added an increment to a tally (one node incarnation's sum of its own increments to a
    /// counter).
    pub tally: bool,
    /// The timestamp that the coordinator gave the mutation.
    pub made: Hlc,
}

/// One page of replication log entries for a peer.
#[derive(Default)]
pub struct LogPage {
    pub entries: Vec<LogRow>,
    /// True if the peer lacks further entries after this page.
    pub more: bool,
    /// True if the log cannot supply the mutations that the peer lacks, so the peer needs a full sync.
    pub trimmed: bool,
}

/// Where the reader of a log page finds the mutations that have removed the page's writes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Removers {
    Included,
    /// In later pages, which the reader is certain to apply.
    Follow,
}

/// A normal log page holds the page size limit divided by this: about 200 rows, which take a few milliseconds to read
/// and to apply. Only a page that needed a search for removing mutations may use the whole limit.
const PAGES_IN_LARGEST: usize = 8;
/// The minimum size of one entry in a log page, in bytes.
const ENTRY_BYTES_MIN: usize = 64;

impl Replica {
    /// Returns the next page of log entries that are missing from the peer's causal context `have`. The page holds
    /// about `bytes_max` bytes if the log had to be searched for the mutations that removed its writes, otherwise an
    /// eighth of that.
    ///
    /// Each page is self-contained, because no other node could supply the rest if this one lost its data between two
    /// pages. So an entry is sent with the rest of its operation and of its bundle, with the entries of all other missing dots in its rows,
    /// and with the mutation that removed its write. The peer is told to run a full sync if one such group exceeds `whole_max`, the message size
    /// limit, or if the search would be too long.
    pub fn log_page(
        &mut self,
        overlay: &Overlay,
        partition: Partition,
        have: &Context,
        bytes_max: usize,
        whole_max: usize,
    ) -> Result<LogPage, StoreError> {
        self.read_log(overlay, partition, have, (bytes_max, whole_max), Removers::Included)
    }

    pub(super) fn read_log(
        &mut self,
        overlay: &Overlay,
        partition: Partition,
        have: &Context,
        (bytes_max, whole_max): (usize, usize),
        place: Removers,
    ) -> Result<LogPage, StoreError> {
        let state = self.state(overlay, partition)?;
        let trimmed = have.lacks(&state.log_start) > 0;
        let lacking = have.lacks(&state.seen);
        let missing: Vec<Interval> = have.missing(&state.seen).collect();
        let has_collected = self.collected_within.get(&partition).is_some_and(|within| have.covers(within));
        let mut page = LogPage { trimmed, ..LogPage::default() };
        let mut included = BTreeSet::new();
        let mut removers = None;
        let mut rows_read: BTreeMap<Vec<u8>, Option<Row>> = BTreeMap::new();
        let mut read_once = |at: Vec<u8>| match rows_read.entry(at) {
            Entry::Occupied(read) => Ok(read.get().clone()),
            Entry::Vacant(unread) => self.row(overlay, unread.key()).map(|row| unread.insert(row).clone()),
        };
        // Bytes sent and bytes read differ, because rows shared by several entries are sent once (`PackedLog`).
        let (mut bytes, mut bytes_read) = (0, 0);
        let sent_max = bytes_max / PAGES_IN_LARGEST;
        let entries_max = (sent_max / ENTRY_BYTES_MIN).max(1);
        let mut sent_rows = BTreeSet::new();
        let mut unread: Vec<_> = missing.iter().rev().map(|one| (one.incarnation, one.first, one.last)).collect();
        while let Some((incarnation, first, last)) = unread.pop() {
            if first > last || page.more {
                continue;
            }
            let from = log_key(partition, Dot { incarnation, counter: first });
            let to = log_key(partition, Dot { incarnation, counter: last.saturating_add(1) });
            let mut wanted = BTreeMap::new();
            try_scan(overlay, Space::Log, &from, &to, |key, value| {
                let dot = parse_log_key(key).ok_or_else(|| corrupt("a log key"))?;
                wanted.insert(dot, decode::<LogEntry>(value, "a log entry")?);
                Ok(wanted.len() < entries_max)
            })?;
            overlay.expect(
                wanted
                    .values()
                    .flat_map(|entry| {
                        let prefix = key_prefix(partition, &entry.key);
                        entry.paths.iter().map(move |path| Extent::row(row_key(&prefix, path)))
                    })
                    .take(STEP_ROWS),
            )?;
            let cut_at = wanted.keys().nth(entries_max - 1).map(|dot| dot.counter);
            while let Some((dot, entry)) = wanted.pop_first() {
                if included.contains(&dot) {
                    continue;
                }
                // After an expensive search for removers, use the result for as many entries as fit.
                let sent_max = if removers.is_some() { bytes_max } else { sent_max };
                if bytes > sent_max || bytes_read > bytes_max.saturating_mul(READ_FOR_SENT) {
                    page.more = true;
                    break;
                }
                let before = page.entries.len();
                let mut queue = if included.insert(dot) { vec![(dot, entry)] } else { Vec::new() };
                while let Some((dot, entry)) = queue.pop() {
                    let mut one = log_row_from(&mut read_once, partition, dot, entry)?;
                    // The peer has applied the row that superseded this write, such as an equal reset baseline.
                    let has_successor = has_collected && lacks_only_counters(&one);
                    if was_collected(&one)
                        && self.planted != InjectedBug::DroppedRowsServed
                        && !has_successor
                        && !has_later_tally(overlay, partition, &one, have)?
                    {
                        return Ok(LogPage { trimmed: true, ..LogPage::default() });
                    }
                    if self.planted == InjectedBug::RemovalsUnnamed {
                        one.removes.clear();
                    }
                    // An earlier page holds this version of the row, which a busy key would otherwise repeat in every page.
                    for (_, row) in one.rows.iter_mut().filter(|_| place == Removers::Follow) {
                        row.take_if(|row| row.dots().into_iter().all(|dot| have.contains(dot)));
                    }
                    let row_bytes = |(path, row): &(Path, Option<Row>)| {
                        one.key.bytes.len() + path.member.len() + row.as_ref().map_or(0, size)
                    };
                    let rows_bytes: usize = one.rows.iter().map(row_bytes).sum();
                    bytes_read += rows_bytes;
                    bytes += 64 * one.rows.len() + 16 * one.removes.len();
                    let paths: Vec<Path> = one.rows.iter().map(|(path, _)| path.clone()).collect();
                    if sent_rows.insert((one.key.clone(), paths)) {
                        bytes += rows_bytes;
                    }
                    for (_, row) in &one.rows {
                        for other in row.iter().flat_map(Row::dots) {
                            if have.contains(other) || !included.insert(other) {
                                continue;
                            }
                            queue.extend(log_entry(overlay, partition, other)?.map(|entry| (other, entry)));
                        }
                    }
                    if place == Removers::Included && may_be_removed(&one) {
                        if lacking > SEARCHED_MAX {
                            return Ok(LogPage { trimmed: true, ..LogPage::default() });
                        }
                        let removers = match &removers {
                            Some(removers) => removers,
                            None => removers.insert(removers_by_dot(overlay, partition, &missing)?),
                        };
                        let by = removers.get(&one.dot).map(Vec::as_slice).unwrap_or_default();
                        if let Some(first) = by.first()
                            && !by.iter().any(|by| have.contains(*by) || included.contains(by))
                        {
                            included.insert(*first);
                            queue.extend(log_entry(overlay, partition, *first)?.map(|entry| (*first, entry)));
                        }
                    }
                    let replacing = replacements(overlay, partition, &one)?.into_iter();
                    queue.extend(replacing.filter(|(dot, _)| !have.contains(*dot) && included.insert(*dot)));
                    // A replica that knows an operation ID answers for the whole operation when it is retried. The rows of one bundle
                    // can lead to a later one, and those to the next, so only a page of limited size keeps them all whole.
                    let follows_bundles = place == Removers::Included && bytes <= CHAIN_BYTES_MAX.min(whole_max / 2);
                    for step in [-1, 1].into_iter().filter(|_| one.op_id.is_some()) {
                        let is_foreign = |entry: &LogEntry| match entry.op_id.zip(one.op_id) {
                            Some((theirs, own)) if follows_bundles => !theirs.shares_bundle_with(own),
                            _ => entry.op_id != one.op_id,
                        };
                        for other in following(dot, step) {
                            if included.contains(&other) || wanted.get(&other).is_some_and(is_foreign) {
                                break;
                            }
                            let Some(entry) = log_entry(overlay, partition, other)?.filter(|it| !is_foreign(it)) else {
                                break;
                            };
                            if !have.contains(other) {
                                included.insert(other);
                                queue.push((other, entry));
                                break;
                            }
                        }
                    }
                    let reply = match one.op_id.filter(|_| self.planted != InjectedBug::RepliesLeftBehind) {
                        Some(op_id) if one.remember => Self::recorded_reply(overlay, partition, op_id)?,
                        Some(op_id) => self.recent.replies.get(op_id),
                        None => None,
                    };
                    if let Some(copy) = reply {
                        bytes += copy.1.len();
                        one.carry_reply(&copy);
                    }
                    page.entries.push(one);
                }
                if bytes > whole_max {
                    if before == 0 {
                        return Ok(LogPage { trimmed: true, ..LogPage::default() });
                    }
                    page.entries.truncate(before);
                    page.more = true;
                    break;
                }
            }
            if let Some(counter) = cut_at {
                // The next page would repeat the search for removers, so keep reading until this one is full.
                page.more |= removers.is_none() || page.entries.len() >= bytes_max / ENTRY_BYTES_MIN;
                unread.push((incarnation, counter + 1, last));
            }
        }
        Ok(page)
    }

    /// Returns the log entries of a known operation, followed by the mutations that have since removed or replaced its
    /// writes. Returns `None` if the operation is unknown.
    ///
    /// The list is empty if the entries were trimmed. Usually every owner has them by then, but not if the log was
    /// trimmed for its size or replaced by a full sync. The list is also empty if the later mutations are too many, or
    /// may still await a replay.
    pub fn op_rows(
        &mut self,
        overlay: &Overlay,
        partition: Partition,
        op_id: OpId,
    ) -> Result<Option<Vec<LogRow>>, StoreError> {
        let Some(known) = self.known_op(overlay, partition, op_id)? else { return Ok(None) };
        let mut rows = Vec::new();
        // The entries that only the change feed needs count as trimmed, or the search for a remover would read them all.
        let retained = self.retention.dots(partition);
        if self.is_replaying(partition) || retained.contains(known.dot) {
            return Ok(Some(rows));
        }
        let belongs_to_op = |entry: &LogEntry| entry.op_id == Some(op_id);
        let Dot { incarnation, counter } = known.dot;
        let mut at = counter;
        // The dots of one operation are consecutive.
        while let Some(entry) = log_entry(overlay, partition, Dot { incarnation, counter: at })?.filter(belongs_to_op) {
            rows.push(log_row(overlay, partition, Dot { incarnation, counter: at }, entry)?);
            at += 1;
        }
        at = counter - 1;
        while at > retained.upto(incarnation)
            && let Some(entry) = log_entry(overlay, partition, Dot { incarnation, counter: at })?.filter(belongs_to_op)
        {
            rows.push(log_row(overlay, partition, Dot { incarnation, counter: at }, entry)?);
            at -= 1;
        }
        if self.planted == InjectedBug::RetryPopsAgain && rows.iter().any(|row| !row.puts) {
            return Ok(None);
        }
        // A remover may have written a replacement that has been removed in turn, so follow the chain.
        let state = self.state(overlay, partition)?;
        let mut search = Search {
            removers: BTreeMap::new(),
            unsearched: greatest_seen(&state.seen),
            log_start: state.log_start.clone(),
        };
        search.log_start.join(&retained);
        let mut included: BTreeSet<Dot> = rows.iter().map(|row| row.dot).collect_tree();
        let (own, mut at, mut bytes) = (rows.len(), 0, 0);
        while let Some(row) = rows.get(at) {
            at += 1;
            if at > own {
                bytes += row.rows.iter().map(|(_, row)| 64 + row.as_ref().map_or(0, size)).sum::<usize>();
            }
            // A part of the chain would remove a value without bringing its successor.
            if bytes > CHAIN_BYTES_MAX {
                return Ok(Some(Vec::new()));
            }
            let replacing = replacements(overlay, partition, row)?;
            if may_be_removed(row)
                && let Some(by) = search.remover(overlay, partition, row)?
                && included.insert(by)
                && let Some(entry) = log_entry(overlay, partition, by)?
            {
                rows.push(log_row(overlay, partition, by, entry)?);
            }
            for (dot, entry) in
                replacing.into_iter().filter(|(dot, _)| !retained.contains(*dot) && included.insert(*dot))
            {
                rows.extend(Some(log_row(overlay, partition, dot, entry)?).filter(|row| !was_collected(row)));
            }
        }
        Ok(Some(rows))
    }
}

/// Decodes a raw log record into its partition, dot and entry, for tools and tests that inspect a store.
pub fn inspect_log(key: &[u8], value: &[u8]) -> Option<(Partition, Dot, LogEntry)> {
    let partition = Partition(u16::from_be_bytes(key.get(..2)?.try_into().ok()?));
    Some((partition, parse_log_key(key)?, decode(value, "a log entry").ok()?))
}

pub(super) fn log_entry(overlay: &Overlay, partition: Partition, dot: Dot) -> Result<Option<LogEntry>, StoreError> {
    match overlay.get(Space::Log, &log_key(partition, dot))? {
        Some(bytes) => decode(&bytes, "a log entry").map(Some),
        None => Ok(None),
    }
}

/// Returns the dots that follow `dot` in the direction of `step`. The dots of one operation or bundle are consecutive.
fn following(dot: Dot, step: i64) -> impl Iterator<Item = Dot> {
    let next = move |dot: &Dot| Some(Dot { counter: dot.counter.checked_add_signed(step)?, ..*dot });
    std::iter::successors(next(&dot), next).take_while(|dot| dot.counter > 0)
}

/// Returns the greatest dot counter of each incarnation in a causal context.
fn greatest_seen(seen: &Context) -> Vec<(Incarnation, u64)> {
    let mut incarnations: Vec<_> = seen.intervals().map(|interval| interval.incarnation).collect();
    incarnations.sort_unstable();
    incarnations.dedup();
    incarnations.into_iter().map(|one| (one, seen.greatest(one))).collect()
}

/// An incremental search of the log for the mutations that removed dots of one key.
///
/// It starts with the newest entries, because it serves retried operations, which are usually recent. It reports "not
/// found" only after the whole log, because a receiver that applied a dot without the mutation that removed it would
/// diverge permanently.
struct Search {
    removers: BTreeMap<Dot, Dot>,
    unsearched: Vec<(Incarnation, u64)>,
    log_start: Context,
}

impl Search {
    fn remover(&mut self, overlay: &Overlay, partition: Partition, gone: &LogRow) -> Result<Option<Dot>, StoreError> {
        while !self.removers.contains_key(&gone.dot) {
            let log_start = &self.log_start;
            self.unsearched.retain(|(incarnation, last)| *last > log_start.upto(*incarnation));
            if self.unsearched.is_empty() {
                break;
            }
            for (incarnation, last) in &mut self.unsearched {
                let after = last.saturating_sub(SEARCHED_AT_ONCE).max(log_start.upto(*incarnation));
                self.removers.extend(removals(overlay, partition, Some(&gone.key), *incarnation, after..*last)?);
                *last = after;
            }
        }
        Ok(self.removers.get(&gone.dot).copied())
    }
}

/// Returns true if the mutation added a field, member, flag or sibling whose dot is no longer in its row, so a later
/// mutation may have removed it by dot. Other rows are not checked: registers are removed by dot only after every owner
/// has seen them, and counter and expiry rows never are.
fn may_be_removed(one: &LogRow) -> bool {
    let is_missing = |(path, row): &(Path, Option<Row>)| {
        let by_name =
            matches!(path.component, Component::Field | Component::Member | Component::Flag | Component::Sibling);
        by_name && !row.as_ref().is_some_and(|row| row.dots().contains(&one.dot))
    };
    one.puts && one.rows.iter().any(is_missing)
}

/// Maps each removed dot to the mutations that removed it, among the mutations with the dots `missing`.
fn removers_by_dot(
    overlay: &Overlay,
    partition: Partition,
    missing: &[Interval],
) -> Result<BTreeMap<Dot, Vec<Dot>>, StoreError> {
    let mut removers: BTreeMap<Dot, Vec<Dot>> = BTreeMap::new();
    for interval in missing {
        for (removed, by) in
            removals(overlay, partition, None, interval.incarnation, interval.first - 1..interval.last)?
        {
            removers.entry(removed).or_default().push(by);
        }
    }
    Ok(removers)
}

/// Returns `(removed dot, remover)` pairs for one incarnation's mutations with a counter above `counters.start`, up to
/// and including `counters.end`. If `only` is set, skips the mutations of other keys.
fn removals(
    overlay: &Overlay,
    partition: Partition,
    only: Option<&Key>,
    incarnation: Incarnation,
    counters: Range<u64>,
) -> Result<Vec<(Dot, Dot)>, StoreError> {
    let from = log_key(partition, Dot { incarnation, counter: counters.start + 1 });
    let to = log_key(partition, Dot { incarnation, counter: counters.end.saturating_add(1) });
    let mut removals = Vec::new();
    try_scan(overlay, Space::Log, &from, &to, |key, value| {
        let Some(by) = parse_log_key(key) else { return Ok(true) };
        let entry: LogEntry = decode(value, "a log entry")?;
        if only.is_none_or(|key| *key == entry.key) {
            removals.extend(entry.removes.iter().map(|removed| (*removed, by)));
        }
        Ok(true)
    })?;
    Ok(removals)
}

/// Pairs a log entry with the current state of the rows that it touched.
fn log_row(overlay: &Overlay, partition: Partition, dot: Dot, entry: LogEntry) -> Result<LogRow, StoreError> {
    log_row_from(|at| get_row(overlay, &at), partition, dot, entry)
}

/// Like [`log_row`], with a function that returns the row with a given storage key.
fn log_row_from(
    mut read: impl FnMut(Vec<u8>) -> Result<Option<Row>, StoreError>,
    partition: Partition,
    dot: Dot,
    entry: LogEntry,
) -> Result<LogRow, StoreError> {
    let prefix = key_prefix(partition, &entry.key);
    let mut rows = Vec::with_capacity(entry.paths.len());
    for path in entry.paths {
        let row = read(row_key(&prefix, &path))?;
        rows.push((path, row));
    }
    let LogEntry { key, removes, puts, tally, op_id, remember, made, .. } = entry;
    Ok(LogRow { dot, key, rows, removes, puts, tally, op_id, remember, made })
}

/// Returns true if a row that the entry wrote has been garbage-collected. That happens only after all owners had seen
/// it, so the requesting peer has lost data. It needs a full sync, or it would keep the values that the row superseded.
fn was_collected(entry: &LogRow) -> bool {
    let is_never_removed_by_dot = |component| {
        matches!(
            component,
            Component::Register
                | Component::Deadline
                | Component::Counter
                | Component::Retry
                | Component::FieldCounter
                | Component::FieldRetry
        )
    };
    entry.puts && entry.rows.iter().any(|(path, row)| row.is_none() && is_never_removed_by_dot(path.component))
}

/// Returns true if every missing row of the entry is a counter row. Those have no timestamp, so the GC watermark does not keep
/// them until all owners have the writes that they have superseded.
fn lacks_only_counters(entry: &LogRow) -> bool {
    entry
        .rows
        .iter()
        .all(|(path, row)| row.is_some() || matches!(path.component, Component::Counter | Component::FieldCounter))
}

/// Returns true if every garbage-collected row of the entry is a tally (one node's sum of its own increments) and the
/// peer, whose causal context is `have`, has a later version of each. A later tally includes the earlier one, so the
/// peer only missed a message and needs no full sync.
fn has_later_tally(
    overlay: &Overlay,
    partition: Partition,
    entry: &LogRow,
    have: &Context,
) -> Result<bool, StoreError> {
    let dropped: Vec<&Path> = entry.rows.iter().filter(|(_, row)| row.is_none()).map(|(path, _)| path).collect();
    let Dot { incarnation, counter } = entry.dot;
    let last = have.greatest(incarnation);
    if !lacks_only_counters(entry) || last <= counter {
        return Ok(false);
    }
    let from = log_key(partition, Dot { incarnation, counter: counter + 1 });
    let to = log_key(partition, Dot { incarnation, counter: last.saturating_add(1) });
    let (mut has_later_tally, mut examined) = (false, 0);
    try_scan(overlay, Space::Log, &from, &to, |key, value| {
        examined += 1;
        if let Some(dot) = parse_log_key(key) {
            let later: LogEntry = decode(value, "a log entry")?;
            let is_later = later.puts && later.key == entry.key && have.contains(dot);
            has_later_tally = is_later && dropped.iter().all(|path| later.paths.contains(path));
        }
        Ok(!has_later_tally && examined < SEARCHED_AT_ONCE)
    })?;
    Ok(has_later_tally)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::clock::Now;
    use crate::data::mutation::{Effect, Mutation};
    use crate::data::row::{Generation, Put};
    use crate::node::replica::cache::object_cache::Objects;
    use crate::storage::{MemoryStore, Storage};

    const NOW: Now = Now { wall_ms: 1_800_000_000_000, mono_us: 10_000_000 };

    fn change(
        replica: &mut Replica,
        overlay: &mut Overlay,
        key: &Key,
        op_id: Option<OpId>,
        effects: Vec<Effect>,
    ) -> Vec<Dot> {
        let delta = replica.build_and_apply(overlay, NOW, key, op_id, false, Hlc(0), |mint| {
            effects.into_iter().map(|effect| Mutation { dot: mint.dot(), effects: vec![effect] }).collect()
        });
        delta.unwrap().mutations.iter().map(|mutation| mutation.dot).collect()
    }

    #[test]
    fn a_page_is_small_unless_removals_were_searched_for_it() {
        let store = MemoryStore::default();
        let mut overlay = Overlay::new(&store as &dyn Storage);
        let mut replica = Replica::new(Incarnation(1), 1, Objects::new(1 << 20, 0));
        let key = Key::new("k");
        let path = |number: u64| Path::new(Component::Member, number.to_string());
        let add =
            |number| Effect { path: path(number), removes: Vec::new(), put: Some(Put::Birth { life: Generation(0) }) };
        let added = change(&mut replica, &mut overlay, &key, None, (0..1_500).map(add).collect());
        let page = replica.log_page(&overlay, Partition(0), &Context::default(), 256 << 10, usize::MAX).unwrap();
        assert!(page.more && page.entries.len() <= (32 << 10) / ENTRY_BYTES_MIN);

        change(
            &mut replica,
            &mut overlay,
            &key,
            None,
            vec![Effect { path: path(0), removes: vec![added[0]], put: None }],
        );
        let page = replica.log_page(&overlay, Partition(0), &Context::default(), 256 << 10, usize::MAX).unwrap();
        assert_eq!((page.entries.len(), page.more), (1_501, false));
    }

    #[test]
    fn a_page_does_not_end_inside_a_bundle() {
        let store = MemoryStore::default();
        let mut overlay = Overlay::new(&store as &dyn Storage);
        let mut replica = Replica::new(Incarnation(1), 1, Objects::new(1 << 20, 0));
        let put = Some(Put::Birth { life: Generation(0) });
        let add = Effect { path: Path::new(Component::Member, "m"), removes: Vec::new(), put };
        let mut dots = Vec::new();
        for (bundle, index) in (1..=3).flat_map(|bundle| (0..4).map(move |index| (bundle, index))) {
            let op_id = OpId::new(NOW.wall_ms, [bundle; 10]).of_command(index);
            let key = Key::new(format!("{bundle}:{index}"));
            dots.extend(change(&mut replica, &mut overlay, &key, Some(op_id), vec![add.clone()]));
        }
        // Read repair has brought a part of the second bundle.
        let mut have: Context = [dots[5]].into_iter().collect();
        for count in [4, 3, 4] {
            let page = replica.log_page(&overlay, Partition(0), &have, 0, usize::MAX).unwrap();
            assert_eq!(page.entries.len(), count);
            page.entries.iter().for_each(|entry| _ = have.insert(entry.dot));
        }
    }

    /// The mutation that removed a member can be far later in the log than its addition. Finding it must not scan an
    /// unbounded log for every page.
    #[test]
    fn removers_are_included_and_their_search_is_bounded() {
        let store = MemoryStore::default();
        let mut overlay = Overlay::new(&store as &dyn Storage);
        let mut replica = Replica::new(Incarnation(1), 1, Objects::new(1 << 20, 0));
        let (key, op_id) = (Key::new("k"), OpId::new(NOW.wall_ms, [1; 10]));
        let path = |number: u64| Path::new(Component::Member, number.to_string());
        let born = || Some(Put::Birth { life: Generation(0) });
        let add = |number: u64| Effect { path: path(number), removes: Vec::new(), put: born() };
        let added = change(&mut replica, &mut overlay, &key, Some(op_id), vec![add(0)])[0];
        let others = change(&mut replica, &mut overlay, &key, None, (1..SEARCHED_MAX).map(add).collect());
        let anew = Effect { path: path(0), removes: vec![added], put: born() };
        let again = change(&mut replica, &mut overlay, &key, None, vec![anew])[0];
        let remove = Effect { path: path(0), removes: vec![again], put: None };
        let removed = change(&mut replica, &mut overlay, &key, None, vec![remove])[0];

        let known = replica.op_rows(&overlay, Partition(0), op_id).unwrap().expect("a known operation");
        assert_eq!(known.iter().map(|row| row.dot).collect::<Vec<_>>(), [added, again, removed]);

        let have: Context = others.into_iter().collect();
        let page = replica.log_page(&overlay, Partition(0), &have, 0, usize::MAX).unwrap();
        assert_eq!(page.entries.iter().map(|row| row.dot).collect::<Vec<_>>(), [added, again, removed]);
        assert!(!page.trimmed);

        let page = replica.log_page(&overlay, Partition(0), &Context::default(), 0, usize::MAX).unwrap();
        assert!(page.trimmed && page.entries.is_empty(), "the peer needs a full sync");
    }
}
