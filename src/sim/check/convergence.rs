//! Checks convergence after healing: all owners have equal rows and causal contexts, and no background work remains.
//!
//! Rows are compared exactly, except for garbage that each owner collects on its own schedule: tombstones, expired TTL
//! generations and counter reset baselines. One efficiency property is checked too: a node that lost no data needs no
//! full sync.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::super::plan::Kind;
use super::super::world::{Node, World};
use super::{client_rows_on, floors, layouts, rows, rows_on};
use crate::data::collect::CollectTree;
use crate::data::context::Context;
use crate::data::id::Partition;
use crate::data::object::Object;
use crate::data::op::Key;
use crate::data::path::{Path, key_prefix, parse_row_key, row_key};
use crate::data::row::Row;
use crate::node::replica::count_operations;
use crate::node::shard::Shard;
use crate::storage::{Storage, StoreError};
use crate::wire::codec;
use crate::wire::counters::LOG_RETAINED;

/// The approximate size of a stored reply's row.
const REPLY_BYTES: usize = 100;
/// The time to copy a page of stored replies and a page of their GC notes to two owners in turn.
const REPLY_PAGE_US: u64 = 25_000;
/// The approximate size of a stored operation ID, and the time to copy a page of them to two owners in turn.
const OPERATION_BYTES: usize = 32;
const OPERATION_PAGE_US: u64 = 8_000;

/// Returns the time that copying the stored replies and operation IDs may add to a recovery.
/// Unlike the clients' few keys, they grow with the number of writes, and some plans send one row per page.
pub(crate) fn reply_transfer_us(world: &World) -> u64 {
    let pages = |count: &dyn Fn(&dyn Storage, Partition) -> Result<usize, StoreError>, bytes: usize| {
        let on = |node, partition| floors::read(world, node, |disk| count(disk, Partition(partition)));
        let most = |partition| (0..world.nodes.len()).map(|node| on(node, partition)).max();
        let total: usize = (0..world.plan.partitions).filter_map(most).sum();
        (total / world.plan.page_bytes.div_ceil(bytes).max(1)) as u64
    };
    let replies =
        |disk: &dyn Storage, partition| Ok(rows_on(disk, partition)?.len() - client_rows_on(disk, partition)?.len());
    pages(&replies, REPLY_BYTES) * REPLY_PAGE_US + pages(&count_operations, OPERATION_BYTES) * OPERATION_PAGE_US
}

/// Checks that the owners of every partition have equal causal contexts and equal live rows.
pub fn equal(world: &World) -> Result<(), String> {
    let view = world.placement();
    let wall_ms = world.true_ms();
    layouts::ended(world)?;
    for partition in (0..world.plan.partitions).map(Partition) {
        let owners: Vec<usize> = view.owners(partition).filter_map(|owner| world.number_of(owner)).collect();
        let Some((&first, others)) = owners.split_first() else { continue };
        let nothing = Context::default();
        let seen =
            |node: usize| world.nodes[node].shard(partition).map(|shard| shard.seen(partition).unwrap_or(&nothing));
        let Some(first_seen) = seen(first) else { return Err(format!("node {first} is down")) };
        let first_rows = rows(world, first, partition);
        for &other in others {
            let Some(other_seen) = seen(other) else { return Err(format!("node {other} is down")) };
            if first_seen != other_seen {
                return Err(format!(
                    "{partition:?}: node {first} has seen {first_seen:?}, node {other} {other_seen:?}"
                ));
            }
            let other_rows = rows(world, other, partition);
            if first_rows == other_rows {
                continue;
            }
            let (mine, theirs) = (essence(&first_rows, wall_ms), essence(&other_rows, wall_ms));
            let keys = mine.keys().chain(theirs.keys());
            if let Some(key) = keys.into_iter().find(|key| mine.get(*key) != theirs.get(*key)) {
                return Err(format!(
                    "{key:?}: node {first} holds {:?}, node {other} {:?}, although their causal contexts are equal",
                    mine.get(key),
                    theirs.get(key),
                ));
            }
        }
    }
    Ok(())
}

/// Returns the rows of a node's own partitions that will not be garbage at wall-clock time `at_ms`.
pub fn standing(world: &World, node: usize, at_ms: u64) -> Vec<(Bytes, Row)> {
    let view = world.placement();
    let mut standing = Vec::new();
    for partition in view.partitions_owned(world.nodes[node].id) {
        for (key, rows_of_key) in essence(&rows(world, node, partition), at_ms) {
            let prefix = key_prefix(partition, &key);
            standing.extend(rows_of_key.into_iter().map(|(path, row)| (row_key(&prefix, &path).into(), row)));
        }
    }
    standing
}

/// Decodes rows and groups them by key, leaving out all garbage as of `wall_ms`.
pub(super) fn essence(rows: &BTreeMap<Bytes, Bytes>, wall_ms: u64) -> BTreeMap<Key, BTreeMap<Path, Row>> {
    let mut objects: BTreeMap<Key, Object> = BTreeMap::new();
    for (at, value) in rows {
        let Some((_, _, key, path)) = parse_row_key(at) else { continue };
        let Ok(row) = codec::decode::<Row>(value, 1 << 20) else { continue };
        objects.entry(key).or_default().rows.insert(path, row);
    }
    let essence = |object: Object| -> BTreeMap<Path, Row> {
        let part = |(path, row): (&Path, &Row)| Some((path.clone(), object.essential(path, row, wall_ms)?));
        object.rows.iter().filter_map(part).collect_tree()
    };
    objects.into_iter().map(|(key, object)| (key, essence(object))).filter(|(_, rows)| !rows.is_empty()).collect_tree()
}

/// If log entries are kept for less than this, one full sync per shard is excused: a delayed pull may have missed them.
const KEPT_LONG_US: u64 = 1_000_000;

/// Faults after which a node may lack writes that it had reported as applied.
const LOSING: [Kind; 8] = [
    Kind::PowerCut,
    Kind::Blackout,
    Kind::Wipe,
    Kind::CrashLoop,
    Kind::DiskError,
    Kind::ReadError,
    Kind::FullDisk,
    Kind::OldDisk,
];

/// Checks that no background work remains: hints are delivered, logs are trimmed and garbage is collected.
pub fn idle(world: &World) -> Result<(), String> {
    let suffered = |kind: &Kind| world.coverage.contains_key(&format!("fault_{}", kind.name()));
    // A fenced member rejoins with an empty disk.
    const FENCED: &str = "members_fenced_total";
    let fences = |shard: &Shard| shard.status().stats.get(FENCED) > 0;
    let fenced = || world.coverage.contains_key(FENCED) || world.nodes.iter().flat_map(Node::shards).any(fences);
    // A repair empties a damaged partition, and the copy that replaces it has no log.
    let is_repaired = world.coverage.get("sim_partitions_repaired").is_some_and(|count| *count > 0);
    let may_lack = LOSING.iter().any(suffered) || fenced() || is_repaired || world.changes_layout();
    for (at, node) in world.nodes.iter().enumerate().filter(|(at, _)| !world.is_gone(*at)) {
        if !node.is_running() {
            return Err(format!("node {at} is down"));
        }
        for shard in node.shards() {
            is_idle(world, at, shard, may_lack)?;
        }
    }
    // A fenced member that owns nothing can rejoin after all other work has ended.
    for at in world.members() {
        if let Some(of) = world.members().into_iter().find(|of| !world.accepts(at, *of)) {
            return Err(format!("node {at} has not accepted node {of} yet"));
        }
    }
    Ok(())
}

/// Checks that one shard of node `at` has no background work left. `may_lack` is true if some node may have lost data
/// or the layout changed, which excuses full syncs.
fn is_idle(world: &World, at: usize, shard: &Shard, may_lack: bool) -> Result<(), String> {
    let (view, node, status) = (world.placement(), &world.nodes[at], shard.status());
    // Log entries above a gap in the causal context are kept, because a late hint may fill the gap.
    let above_holes: usize = (0..world.plan.partitions)
        .map(Partition)
        .filter(|partition| view.is_owner(*partition, node.id))
        .filter_map(|partition| shard.seen(partition))
        .map(|seen| seen.cloud().count())
        .sum();
    if status.hints > 0 {
        return Err(format!("node {at} keeps {} hints for {:?}", status.hints, status.hints_for));
    }
    if status.behind > 0 || status.peer_lag.values().any(|lag| *lag > 0) {
        return Err(format!("node {at} is {} behind, its peers lag {:?}", status.behind, status.peer_lag));
    }
    if status.unheard > 0 {
        return Err(format!("node {at} has no peer report for {} partitions", status.unheard));
    }
    let whole = status.stats.get("full_syncs_total");
    // A late duplicate of a pull can ask for trimmed entries and trigger a full sync. Its receiver then has no log for
    // that range either, so count the duplicates of all nodes.
    let doubled: u64 = world.nodes.iter().map(|node| node.pulls_doubled).sum();
    let is_kept = world.plan.log_entries_max == u64::MAX;
    // A pull that was in flight for longer than the log is kept has the same effect.
    let late = u64::from(world.plan.log_keep_us < KEPT_LONG_US);
    // An owner that was cut off before it first caught up prefers a snapshot to a long log. Each attempt counts as a full
    // sync, however it ends: hints may let the owner catch up meanwhile, or the sender may go down.
    let by_choice = status.stats.get("snapshots_started_total");
    if whole > doubled + late + by_choice && is_kept && !may_lack {
        return Err(format!("node {at} ran {whole} full syncs although no node lost data"));
    }
    // A plan with a limited log keeps entries for the feed by size, so an idle node never trims them.
    let retained = if is_kept { 0 } else { status.stats.get(LOG_RETAINED) };
    if status.log_entries > above_holes as u64 + retained {
        return Err(format!("node {at} keeps {} log entries, {above_holes} above holes", status.log_entries));
    }
    // Garbage timestamped by a clock that was an hour ahead is collected only after that hour.
    if status.due > 0 && !world.coverage.contains_key("fault_clock_leap") {
        let (due, garbage, held) = (status.due, status.garbage, status.held);
        return Err(format!("node {at} has {garbage} uncollected rows in {due} partitions; blocked by: {held:?}"));
    }
    if status.unsure > 0 {
        return Err(format!("node {at} still has leftover full-sync rows in {} partitions", status.unsure));
    }
    if (0..world.plan.partitions).any(|partition| shard.is_pulling(Partition(partition))) {
        return Err(format!("node {at} waits for the reply to a pull"));
    }
    if status.under_way > 0 {
        return Err(format!("node {at} has {} requests in flight", status.under_way));
    }
    Ok(())
}
