//! The oracle: global knowledge that no node has. It records every dot, the operation behind it, which disk held it
//! when, and which dots were lost with a disk.
//!
//! The oracle sees each batch as it is committed, so checkers can verify a node's claim at the moment it is made.

use std::collections::{BTreeMap, BTreeSet};

use super::ledger::{Ledger, is_marker};
use crate::data::clock::{Hlc, Stamp};
use crate::data::collect::CollectTree;
use crate::data::context::Context;
use crate::data::id::{Dot, Incarnation, NodeId, OpId, Partition};
use crate::data::mutation::{Delta, Mutation, apply};
use crate::data::op::Key;
use crate::data::path::{Component, Path, parse_row_key};
use crate::data::row::{Put, Row, tally_is_live};
use crate::node::hints::inspect_hint;
use crate::node::replica::sync::snapshot::dots_in_marker;
use crate::node::replica::{LogEntry, inspect, inspect_checkpoint, inspect_log};
use crate::node::replies::REPLIES;
use crate::storage::{Batch, Op, Space, Storage, StoreError};
use crate::wire::codec;

/// A dot together with its partition. Dots are unique only within a partition.
pub type GlobalDot = (Partition, Dot);

/// Records how one node's disk holds one operation: as an owner, as a hint, and how durably.
#[derive(Default)]
struct Holding {
    owner: bool,
    hints_for: BTreeSet<NodeId>,
    /// The number of the node's first commit that contained the operation, or `None` if the node has since lost it.
    commit: Option<u64>,
    /// True if the operation was fsynced before the node lost it, for example in a wipe.
    was_durable: bool,
}

#[derive(Default)]
struct Disk {
    commits: u64,
    synced: u64,
}

/// Identifies a row independently of the node that stores it.
type RowId = (Partition, Key, Path);

/// Observes every commit of every simulated node, for use by the checkers.
#[derive(Default)]
pub struct Oracle {
    pub(crate) ledger: Ledger,
    disks: BTreeMap<usize, Disk>,
    held: BTreeMap<(usize, OpId), Holding>,
    /// The time at which each node first stored a log entry of each dot, even one that lacks the operation ID.
    logged: BTreeMap<(usize, GlobalDot), u64>,
    /// The nodes that have logged each dot together with its operation ID.
    identified: BTreeSet<(usize, GlobalDot)>,
    /// The number of the commit in which each node first stored a hint with each dot.
    hinted: BTreeMap<(usize, GlobalDot), u64>,
    /// The time of the latest full-sync page of each partition.
    last_page_us: BTreeMap<Partition, u64>,
    /// The dots allocated for each operation, each with the allocating node and the simulated time.
    minted: BTreeMap<OpId, BTreeMap<GlobalDot, (usize, u64)>>,
    /// The current simulated time, recorded with each newly allocated dot.
    pub now_us: u64,
    operation: BTreeMap<GlobalDot, Option<OpId>>,
    /// The node that allocated each dot, and the timestamp of its write.
    made: BTreeMap<GlobalDot, (usize, Hlc)>,
    /// The key and rows that each dot changed, according to the node that allocated it.
    changed_rows: BTreeMap<GlobalDot, (Key, Vec<Path>)>,
    /// The GC watermark that each node has promised for each partition, according to its disk: the node may create no
    /// more writes with an earlier timestamp.
    promised: BTreeMap<(usize, Partition), Hlc>,
    /// The (node, partition) pairs whose stored state says that a full sync left rows with dots outside the causal
    /// context.
    unsure: BTreeSet<(usize, Partition)>,
    /// The partitions that the latest commit removed from `unsure`: their causal context now has the dots of all rows.
    pub sure: Vec<Partition>,
    /// The join of the causal contexts that came with the full-sync pages each node received.
    sync_contexts: BTreeMap<(usize, Partition), Context>,
    /// For each counter row (one writer's sum of its own increments), two dot sequence numbers: that of the last write
    /// to the row, and that of the last increment in the sum.
    totals: BTreeMap<RowId, (u64, u64)>,
    /// For each counter row, the highest dot sequence number up to which any node has reset the row's increments, by a
    /// delete or an overwrite.
    floors: BTreeMap<RowId, u64>,
    /// The (node, counter row) pairs in which a delete or overwrite has reset every increment on that node's disk. The
    /// value is the dot sequence number of the last write to the row's sum.
    reset_totals: BTreeMap<(usize, RowId), u64>,
    /// The timestamp of each write to a register or hash field.
    stamps: BTreeMap<GlobalDot, Stamp>,
    lost: BTreeSet<GlobalDot>,
    /// Every data loss, as (simulated time, node). Writes that the node held before may be gone.
    pub losses: Vec<(u64, usize)>,
    /// The partitions for which a node has answered by a layout that the cluster had left, each with the time.
    pub(crate) stale_replies: BTreeSet<(Partition, u64)>,
}

impl Oracle {
    /// Records a batch that `node` committed under the writer ID `incarnation`, with an fsync if `synced`. Returns an
    /// error if the batch violates an invariant, such as using one dot for two operations, or timestamping a write
    /// below the time that the node promised to garbage collection.
    pub fn committed(
        &mut self,
        node: usize,
        incarnation: Incarnation,
        batch: &Batch,
        synced: bool,
    ) -> Result<(), String> {
        let disk = self.disks.entry(node).or_default();
        disk.commits += 1;
        let commit = disk.commits;
        if synced {
            disk.synced = commit;
        }
        let mut allocated = BTreeMap::new();
        for op in batch {
            let Op::Put { space, key, value } = op else { continue };
            match space {
                Space::Log => {
                    let Some((partition, dot, entry)) = inspect_log(key, value) else { continue };
                    let op_id = entry.op_id;
                    self.saw(node, incarnation, (partition, dot), &entry)?;
                    self.ledger.serial_keys.extend((dot.incarnation == Incarnation::SERIAL).then(|| entry.key.clone()));
                    if self.mints(node, incarnation, (partition, dot), entry.made)? {
                        self.changed_rows.insert((partition, dot), (entry.key.clone(), sorted(entry.paths.iter())));
                        let (key, paths, removes) = (entry.key.clone(), entry.paths.clone(), entry.removes.clone());
                        self.ledger.record(
                            (partition, dot),
                            node,
                            self.now_us,
                            LogEntry { key, paths, removes, ..entry },
                        );
                        allocated.insert((partition, dot), entry);
                    }
                    self.logged.entry((node, (partition, dot))).or_insert(self.now_us);
                    if let Some(op_id) = op_id {
                        let held = self.held.entry((node, op_id)).or_default();
                        self.identified.insert((node, (partition, dot)));
                        held.owner = true;
                        held.commit.get_or_insert(commit);
                    }
                }
                Space::Hints => {
                    let Some((partition, owner, delta)) = inspect_hint(key, value) else { continue };
                    self.ledger.fallback_nodes.entry(delta.key.clone()).or_default().insert(node);
                    for mutation in &delta.mutations {
                        for effect in &mutation.effects {
                            // A reset that exists only in a hint counts too, because reads see hints.
                            if let Some(Put::Floor { upto, .. }) = effect.put {
                                self.removed((partition, delta.key.clone(), effect.path.clone()), upto);
                            }
                        }
                        let (at, entry) = ((partition, mutation.dot), log_entry(&delta, mutation));
                        self.saw(node, incarnation, at, &entry)?;
                        self.hinted.entry((node, at)).or_insert(commit);
                        if self.mints(node, incarnation, at, delta.made)? {
                            self.changed_rows.insert(at, (delta.key.clone(), paths_of(mutation)));
                            self.ledger.record(at, node, self.now_us, entry);
                            for effect in &mutation.effects {
                                let Some(row) = apply(effect, mutation.dot, None, false).row else { continue };
                                self.ledger.note_row(partition, &row);
                                if let Row::Counter { tally: Some(tally), .. } = row {
                                    let place = (partition, delta.key.clone(), effect.path.clone());
                                    self.counts(place, tally.run, (tally.dot.counter, tally.last_increment()))?;
                                }
                            }
                        }
                    }
                    if let Some(op_id) = delta.op_id {
                        let held = self.held.entry((node, op_id)).or_default();
                        held.hints_for.insert(owner);
                        held.commit.get_or_insert(commit);
                    }
                }
                Space::Rows => self.saw_row(key, value),
                Space::Meta => {}
            }
        }
        self.saw_checkpoints(node, batch);
        self.saw_totals(node, &allocated, batch)?;
        check_dots_match_log(&allocated, batch)
    }

    /// Records a write to the counter row `place`, which holds one writer's sum of increments. The sum covers dots with
    /// sequence numbers above `run`; `last` has the numbers of its last write and its last increment. Fails if the
    /// write starts a new sum and thereby discards increments that were never reset.
    fn counts(&mut self, place: RowId, run: u64, last: (u64, u64)) -> Result<(), String> {
        let Some((before, added)) = self.totals.insert(place.clone(), last) else { return Ok(()) };
        let removed = self.floors.get(&place).copied().unwrap_or(0);
        if run >= before && removed < added {
            return Err(format!(
                "the total at {place:?} restarts at {run}, which discards increments: the previous total reached \
                 {added} and was reset only up to {removed}"
            ));
        }
        Ok(())
    }

    fn removed(&mut self, place: RowId, upto: u64) {
        let known = self.floors.entry(place).or_default();
        *known = upto.max(*known);
    }

    fn saw_totals(
        &mut self,
        node: usize,
        allocated: &BTreeMap<GlobalDot, LogEntry>,
        batch: &Batch,
    ) -> Result<(), String> {
        for op in batch {
            if let Op::Delete { space: Space::Rows, key } = op
                && let Some((partition, _, of, path)) = parse_row_key(key)
                && allocated.values().any(|entry| entry.key == of && entry.paths.contains(&path))
            {
                // With a single owner, a counter row can be garbage-collected in the same batch that resets it.
                let place = (partition, of, path);
                if let Some((_, added)) = self.totals.get(&place) {
                    self.floors.insert(place, *added);
                }
                continue;
            }
            let Op::Put { space: Space::Rows, key, value } = op else { continue };
            let Some((partition, _, of, path)) = parse_row_key(key) else { continue };
            if !matches!(path.component, Component::Counter | Component::FieldCounter) {
                continue;
            }
            let Ok(Row::Counter { tally, floor }) = codec::decode::<Row>(value, 1 << 20) else { continue };
            let place = (partition, of, path);
            if let Some(floor) = floor {
                self.removed(place.clone(), floor.upto);
            }
            let was_reset = match tally.filter(|_| !tally_is_live(&tally, &floor)) {
                Some(tally) => self.reset_totals.insert((node, place.clone()), tally.dot.counter),
                None => self.reset_totals.remove(&(node, place.clone())),
            };
            if let Some(tally) = tally.filter(|tally| allocated.contains_key(&(partition, tally.dot))) {
                // Another owner may have garbage-collected the reset, and would count the whole total again.
                if tally.last_increment() == tally.dot.counter && was_reset.is_some_and(|last| tally.run < last) {
                    return Err(format!("node {node} continues the total at {place:?}, which was completely reset"));
                }
                self.counts(place, tally.run, (tally.dot.counter, tally.last_increment()))?;
            }
        }
        Ok(())
    }

    /// Returns true if this commit of `node` allocated the dot `at`. Fails if the write's timestamp `made` is not later
    /// than the time below which the node has promised to create no writes (its GC watermark).
    fn mints(&mut self, node: usize, incarnation: Incarnation, at: GlobalDot, made: Hlc) -> Result<bool, String> {
        if at.1.incarnation != incarnation || self.made.contains_key(&at) {
            return Ok(false);
        }
        self.made.insert(at, (node, made));
        let promised = self.promised(node, at.0);
        if made <= promised {
            let (partition, dot) = at;
            return Err(format!(
                "node {node} allocated {dot:?} of {partition:?} at {made:?}, below its promise of {promised:?}"
            ));
        }
        Ok(true)
    }

    /// Checks an outgoing delta: each of its dots must change the same key and rows as when it was allocated.
    pub fn told(&self, partition: Partition, delta: &Delta) -> Result<(), String> {
        for mutation in &delta.mutations {
            let Some((key, paths)) = self.changed_rows.get(&(partition, mutation.dot)) else { continue };
            if *key != delta.key || *paths != paths_of(mutation) {
                return Err(format!(
                    "{:?} of {partition:?} was allocated for {key:?} {paths:?}, but is sent as {mutation:?} of {:?}",
                    mutation.dot, delta.key
                ));
            }
        }
        Ok(())
    }

    fn saw_checkpoints(&mut self, node: usize, batch: &Batch) {
        self.sure.clear();
        for op in batch {
            let Op::Put { space: Space::Meta, key, value } = op else { continue };
            let Some((partition, promised, unsure)) = inspect_checkpoint(key, value) else { continue };
            self.promised.insert((node, partition), promised);
            if unsure {
                self.unsure.insert((node, partition));
            } else if self.unsure.remove(&(node, partition)) {
                self.sure.push(partition);
            }
        }
    }

    /// Returns the GC watermark that a node has promised for a partition, according to its disk: the node may create no
    /// more writes with an earlier timestamp.
    pub fn promised(&self, node: usize, partition: Partition) -> Hlc {
        self.promised.get(&(node, partition)).copied().unwrap_or(Hlc(0))
    }

    /// Returns true unless the node's disk records that a full sync of this partition left rows whose dots are not yet
    /// in the causal context.
    pub fn is_sure(&self, node: usize, partition: Partition) -> bool {
        !self.unsure.contains(&(node, partition))
    }

    /// Records the causal context that came with a full-sync page delivered to `node`.
    pub fn saw_page(&mut self, node: usize, partition: Partition, seen: &Context) {
        self.sync_contexts.entry((node, partition)).or_default().join(seen);
        self.last_page_us.insert(partition, self.now_us);
    }

    /// Returns true if a node has received a full-sync page of the partition at or after `from_us`.
    pub(crate) fn has_full_sync_since(&self, partition: Partition, from_us: u64) -> bool {
        self.last_page_us.get(&partition).is_some_and(|at_us| *at_us >= from_us)
    }

    /// Returns true if the node has stored a hint with this dot, and has fsynced it if `needs_fsync`.
    pub(crate) fn has_hinted(&self, node: usize, dot: GlobalDot, needs_fsync: bool) -> bool {
        self.hinted.get(&(node, dot)).is_some_and(|commit| !needs_fsync || *commit <= self.disks[&node].synced)
    }

    /// Records that `node` receives a snapshot from `sender`. Rows that the sender still lacks after a full sync are
    /// missing from the snapshot too, so `node` inherits the sender's full-sync contexts.
    pub(crate) fn saw_snapshot(&mut self, node: usize, partition: Partition, sender: usize) {
        if let Some(seen) = self.sync_contexts.get(&(sender, partition)).cloned() {
            self.saw_page(node, partition, &seen);
        }
    }

    /// Returns true if `seen` covers the contexts of all full-sync pages that the node received. Until then the node
    /// may lack a row without knowing of the removal that deleted it.
    pub fn has_caught_up(&self, node: usize, partition: Partition, seen: &Context) -> bool {
        self.sync_contexts.get(&(node, partition)).is_none_or(|sync_contexts| seen.covers(sync_contexts))
    }

    /// Returns the dots of a partition with timestamps below `floor` that are not lost, each with the node that
    /// allocated it.
    pub fn made_below(&self, partition: Partition, floor: Hlc) -> impl Iterator<Item = (Dot, usize)> + '_ {
        let first = Dot { incarnation: Incarnation(0), counter: 0 };
        let of_partition = self.made.range((partition, first)..).take_while(move |((at, _), _)| *at == partition);
        of_partition
            .filter(move |(at, (_, made))| *made < floor && !self.lost.contains(at))
            .map(|((_, dot), (node, _))| (*dot, *node))
    }

    /// Reloads, after a node's disk lost data, the garbage-collection promises and full-sync state that the disk now
    /// holds.
    pub fn reads_anew(&mut self, node: usize, disk: &dyn Storage, partitions: u16) -> Result<(), StoreError> {
        for partition in (0..partitions).map(Partition) {
            let state = inspect(disk, partition)?;
            self.promised.insert((node, partition), state.promised);
            if state.unsure {
                self.unsure.insert((node, partition));
            } else {
                self.unsure.remove(&(node, partition));
            }
            if state.seen.is_empty() {
                self.sync_contexts.remove(&(node, partition));
            }
        }
        Ok(())
    }

    /// Returns true if the node has lost data at or after `from_us`.
    pub fn forgot_since(&self, node: usize, from_us: u64) -> bool {
        self.losses.iter().any(|(at_us, loser)| *loser == node && *at_us >= from_us)
    }

    fn saw_row(&mut self, key: &[u8], value: &[u8]) {
        let Some((partition, ..)) = parse_row_key(key).filter(|(_, _, of, _)| of.namespace != REPLIES) else { return };
        let Ok(row) = codec::decode::<Row>(value, 1 << 20) else { return };
        self.ledger.note_row(partition, &row);
        let registers = match row {
            Row::Register(register) => vec![register],
            Row::Field(entries) => entries,
            _ => Vec::new(),
        };
        self.stamps.extend(registers.into_iter().map(|register| ((partition, register.dot), register.stamp)));
    }

    /// Returns the highest timestamp of an operation's writes. Returns `None` if the operation was re-timestamped and
    /// the oracle never saw the new timestamp, because the row was overwritten before it was committed.
    pub fn stamp(&self, op_id: OpId) -> Option<Stamp> {
        let mut dots: Vec<GlobalDot> = self.minted(op_id).map(|(dot, _)| dot).collect();
        dots.sort_unstable_by_key(|(_, dot)| dot.counter);
        if dots.len() > 1 && dots.last().is_some_and(|last| !self.stamps.contains_key(last)) {
            return None;
        }
        dots.iter().filter_map(|dot| self.stamps.get(dot).copied()).max()
    }

    /// Returns the lowest and the highest timestamp of an operation's writes, if the oracle has seen them all.
    pub(crate) fn stamp_range(&self, op_id: OpId) -> Option<(Stamp, Stamp)> {
        let stamps = || self.minted(op_id).map(|(dot, _)| self.stamps.get(&dot).copied());
        stamps().min()?.zip(stamps().max()?)
    }

    fn saw(&mut self, node: usize, incarnation: Incarnation, at: GlobalDot, entry: &LogEntry) -> Result<(), String> {
        let op_id = entry.op_id;
        match self.operation.get(&at) {
            Some(Some(known)) if op_id.is_some_and(|op_id| op_id != *known) => {
                return Err(format!("dot {:?} of {:?} is bound to {known:?} and to {op_id:?}", at.1, at.0));
            }
            Some(Some(_)) => {}
            // A read repair delivers dots without their operation ID.
            Some(None) | None => {
                self.operation.insert(at, op_id);
            }
        }
        // A retry that only writes a marker has not run the operation again.
        if at.1.incarnation == incarnation
            && !is_marker(entry)
            && let Some(op_id) = op_id
        {
            self.minted.entry(op_id).or_default().entry(at).or_insert((node, self.now_us));
        }
        Ok(())
    }

    pub fn synced(&mut self, node: usize) {
        let disk = self.disks.entry(node).or_default();
        disk.synced = disk.commits;
    }

    /// Records that a node lost its last `taken` commits in a power cut, or all commits if `taken` is `None`.
    pub fn forgot(&mut self, node: usize, taken: Option<u64>, now_us: u64) {
        let disk = self.disks.entry(node).or_default();
        let kept = taken.map_or(0, |taken| disk.commits - taken);
        let synced = disk.synced;
        disk.synced = disk.commits;
        self.reset_totals.retain(|(at, _), _| *at != node);
        // A power cut with no unsynced batch loses nothing.
        if taken != Some(0) {
            self.losses.push((now_us, node));
        }
        for ((at, _), held) in &mut self.held {
            if *at == node && held.commit.is_some_and(|commit| commit > kept) {
                held.was_durable |= held.commit.is_some_and(|commit| commit <= synced);
                held.commit = None;
            }
        }
    }

    /// Returns true if the node has ever stored the operation: as an owner if `place` is `None`, otherwise as a hint
    /// for that owner.
    pub fn ever_held(&self, node: usize, op_id: OpId, place: Option<NodeId>) -> bool {
        let named = self.held.get(&(node, op_id)).is_some_and(|held| match place {
            None => held.owner,
            Some(owner) => held.hints_for.contains(&owner),
        });
        // A read repair may have delivered the dot without its operation ID.
        named || place.is_none() && self.minted(op_id).any(|(dot, _)| self.logged.contains_key(&(node, dot)))
    }

    /// Returns true if the node has ever fsynced the operation.
    pub fn was_durable(&self, node: usize, op_id: OpId) -> bool {
        let synced = self.disks.get(&node).map_or(0, |disk| disk.synced);
        self.held
            .get(&(node, op_id))
            .is_some_and(|held| held.was_durable || held.commit.is_some_and(|commit| commit <= synced))
    }

    /// Returns the dots allocated for an operation, each with the node that allocated it.
    pub fn minted(&self, op_id: OpId) -> impl Iterator<Item = (GlobalDot, usize)> + '_ {
        self.minted.get(&op_id).into_iter().flatten().map(|(dot, (node, _))| (*dot, *node))
    }

    /// Returns each row that an operation changed, with the coordinator's incarnation and the simulated time.
    pub(crate) fn rows_changed_by(&self, op_id: OpId) -> impl Iterator<Item = (&Path, Incarnation, u64)> {
        self.minted.get(&op_id).into_iter().flatten().flat_map(|(at, (_, at_us))| {
            let paths = self.changed_rows.get(at).into_iter().flat_map(|(_, paths)| paths);
            paths.map(move |path| (path, at.1.incarnation, *at_us))
        })
    }

    /// Returns the time at which a node first applied a dot as an owner.
    pub(crate) fn logged_us(&self, node: usize, dot: GlobalDot) -> Option<u64> {
        self.logged.get(&(node, dot)).copied()
    }

    /// Returns the key that a dot changed.
    pub(crate) fn key_of(&self, dot: GlobalDot) -> Option<&Key> {
        self.changed_rows.get(&dot).map(|(key, _)| key)
    }

    /// Returns the simulated time at which the last dot for this operation was allocated, in microseconds.
    pub fn last_minted_us(&self, op_id: OpId) -> u64 {
        self.minted.get(&op_id).into_iter().flatten().map(|(_, (_, at_us))| *at_us).max().unwrap_or(0)
    }

    /// Returns true if the operation found nothing to do, and only recorded its ID.
    pub(crate) fn had_no_effect(&self, op_id: OpId) -> bool {
        self.minted(op_id).any(|(dot, _)| self.changed_rows.get(&dot).is_some_and(|(_, rows)| rows.is_empty()))
    }

    /// Returns true if only one node allocated dots for the operation and none of them was lost. Only then is its order
    /// relative to other writes known.
    pub fn is_plain(&self, op_id: OpId) -> bool {
        let nodes: BTreeSet<usize> = self.minted(op_id).map(|(_, node)| node).collect_tree();
        nodes.len() == 1 && !self.is_lost(op_id)
    }

    /// Returns true if the operation was executed exactly once (all its dots come from one batch) and none of its dots
    /// was lost.
    pub fn is_single(&self, op_id: OpId) -> bool {
        let mut turns = self.minted.get(&op_id).into_iter().flat_map(BTreeMap::values);
        turns.next().is_some_and(|first| turns.all(|other| other == first)) && !self.is_lost(op_id)
    }

    /// Returns true if one of the operation's dots was lost from every disk that held it.
    pub fn is_lost(&self, op_id: OpId) -> bool {
        self.minted(op_id).any(|(dot, _)| self.lost.contains(&dot))
    }

    /// Returns true if the operation has several dots and a node that allocated one of them has since lost data. Other
    /// nodes may then hold its effect without its operation ID, so a retry can apply it again.
    pub fn may_be_nameless(&self, op_id: OpId) -> bool {
        let Some(dots) = self.minted.get(&op_id) else { return false };
        dots.len() > 1 && dots.values().any(|(node, at_us)| self.forgot_since(*node, *at_us))
    }

    /// Returns true if a node that allocated a dot of the operation lost data between then and `until_us`.
    pub(crate) fn has_coordinator_forgotten(&self, op_id: OpId, until_us: u64) -> bool {
        self.minted.get(&op_id).into_iter().flat_map(BTreeMap::values).any(|(node, from_us)| {
            self.losses.iter().any(|(at_us, loser)| loser == node && (*from_us..=until_us).contains(at_us))
        })
    }

    /// Returns true if the node has logged every attempt of the operation with its ID.
    pub(crate) fn has_identified_attempts(&self, node: usize, op_id: OpId) -> bool {
        self.minted(op_id).all(|(dot, _)| self.identified.contains(&(node, dot)))
    }

    /// Returns true if the dot was lost from every disk that held it.
    pub(crate) fn is_dot_lost(&self, dot: GlobalDot) -> bool {
        self.lost.contains(&dot)
    }

    pub fn lost(&self) -> usize {
        self.lost.len()
    }

    /// Marks as lost the dots in `before` that no disk in `after` still has, and returns how many are newly lost.
    pub fn note_lost(&mut self, before: &Knowledge, after: &[Knowledge]) -> usize {
        let mut count = 0;
        for at in before.dots() {
            if !after.iter().any(|disk| disk.has(at)) && self.lost.insert(at) {
                count += 1;
            }
        }
        count
    }

    /// Forgets the serial positions of each partition after `last`, which the cluster will use again.
    pub(crate) fn rewind_serial_dots(&mut self, last: impl Fn(Partition) -> u64) {
        let is_kept =
            |(partition, dot): &GlobalDot| dot.incarnation != Incarnation::SERIAL || dot.counter <= last(*partition);
        self.operation.retain(|dot, _| is_kept(dot));
        self.stamps.retain(|dot, _| is_kept(dot));
        self.logged.retain(|(_, dot), _| is_kept(dot));
        self.lost.retain(is_kept);
    }

    /// Returns true if any node lost data in this time range.
    pub fn forgot_between(&self, from_us: u64, to_us: u64) -> bool {
        self.losses.iter().any(|(at_us, _)| (from_us..=to_us).contains(at_us))
    }
}

/// Returns the log entry that an owner would store for a mutation.
fn log_entry(delta: &Delta, mutation: &Mutation) -> LogEntry {
    LogEntry {
        key: delta.key.clone(),
        paths: paths_of(mutation),
        removes: mutation.effects.iter().flat_map(|effect| effect.removed().to_vec()).collect(),
        puts: mutation.effects.iter().any(|effect| effect.put.is_some()),
        op_id: delta.op_id,
        remember: delta.remember,
        tally: mutation.adds_to_a_tally(),
        made: delta.made,
    }
}

fn paths_of(mutation: &Mutation) -> Vec<Path> {
    sorted(mutation.effects.iter().map(|effect| &effect.path))
}

fn sorted<'a>(paths: impl Iterator<Item = &'a Path>) -> Vec<Path> {
    let mut paths: Vec<Path> = paths.cloned().collect();
    paths.sort();
    paths
}

/// Checks that each newly allocated dot appears only in the rows that its log entry lists.
fn check_dots_match_log(allocated: &BTreeMap<GlobalDot, LogEntry>, batch: &Batch) -> Result<(), String> {
    for op in batch {
        let Op::Put { space: Space::Rows, key, value } = op else { continue };
        let Some((partition, _, of, path)) = parse_row_key(key) else { continue };
        let Ok(row) = codec::decode::<Row>(value, 1 << 20) else { continue };
        for dot in row.dots() {
            let Some(entry) = allocated.get(&(partition, dot)) else { continue };
            if entry.key != of || !entry.paths.contains(&path) {
                return Err(format!("{dot:?} of {partition:?} is {entry:?}, but appears in {of:?} {path:?}: {row:?}"));
            }
        }
    }
    Ok(())
}

/// The dots that one disk holds: in its causal contexts, in its hints, or in the local writes that an unfinished
/// snapshot installation has saved.
#[derive(Default)]
pub struct Knowledge {
    seen: BTreeMap<Partition, Context>,
    hinted: BTreeSet<GlobalDot>,
}

impl Knowledge {
    pub fn read(disk: &dyn Storage, partitions: u16) -> Result<Self, StoreError> {
        Self::read_without(disk, partitions, |_, _| false)
    }

    /// Like [`Self::read`], without the hints for whose owner and dot `is_spent` returns true.
    pub(crate) fn read_without(
        disk: &dyn Storage,
        partitions: u16,
        is_spent: impl Fn(NodeId, GlobalDot) -> bool,
    ) -> Result<Self, StoreError> {
        let mut knowledge = Self::default();
        for partition in (0..partitions).map(Partition) {
            let state = inspect(disk, partition)?;
            if !state.seen.is_empty() {
                knowledge.seen.insert(partition, state.seen);
            }
            knowledge.hinted.extend(dots_in_marker(disk, partition)?.into_iter().map(|dot| (partition, dot)));
        }
        disk.scan(Space::Hints, &[], &[u8::MAX; 32], &mut |key, value| {
            if let Some((partition, owner, delta)) = inspect_hint(key, value) {
                let dots = delta.mutations.iter().map(|mutation| (partition, mutation.dot));
                knowledge.hinted.extend(dots.filter(|dot| !is_spent(owner, *dot)));
            }
            true
        })?;
        Ok(knowledge)
    }

    /// Returns the knowledge of a disk that holds only one partition, with the causal context `seen`.
    pub(crate) fn of_partition(partition: Partition, seen: Context) -> Self {
        Self { seen: BTreeMap::from([(partition, seen)]), hinted: BTreeSet::new() }
    }

    pub fn has(&self, at: GlobalDot) -> bool {
        self.hinted.contains(&at) || self.seen.get(&at.0).is_some_and(|seen| seen.contains(at.1))
    }

    /// Returns the latest serial position of a partition that the disk has.
    pub(crate) fn serial_position(&self, partition: Partition) -> u64 {
        self.seen.get(&partition).map_or(0, |seen| seen.greatest(Incarnation::SERIAL))
    }

    pub(crate) fn dots(&self) -> impl Iterator<Item = GlobalDot> + '_ {
        let seen = self.seen.iter().flat_map(|(partition, seen)| {
            let vector = seen
                .vector()
                .flat_map(|(incarnation, upto)| (1..=upto).map(move |counter| Dot { incarnation, counter }));
            vector.chain(seen.cloud()).map(|dot| (*partition, dot))
        });
        seen.chain(self.hinted.iter().copied())
    }
}
