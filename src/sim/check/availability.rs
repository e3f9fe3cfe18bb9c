//! Checks that a request with a sloppy quorum succeeds whenever the node that received it can reach enough nodes.
//!
//! A write that does not depend on the stored value needs W reachable nodes. A read needs R reachable nodes, one of
//! them an owner, and a removal or conditional write needs both. The rule holds whether or not the failure detector has noticed the
//! partition.
//!
//! The check applies to runs whose only faults are network cuts and crashes, and to attempts that have the default
//! timeout and during which no fault begins or ends. A node reaches another if messages pass in both directions. `durable` is
//! not checked.
//!
//! Only the nodes of the key's circle count. A node outside it must succeed only if it has noticed which of them it can
//! reach, and if those reach each other, because it tries them one at a time.
//!
//! `each-quorum` needs enough reachable nodes in every zone, and `local-quorum` in the local one.
//!
//! A pop, or another write that must not run twice, may fail if an earlier attempt may have gone unanswered. Only an owner
//! runs a pop, so a pop must succeed only if its node knows of an owner that reaches the same nodes.
//!
//! A write that the stored value does not allow times out if a forward went unanswered. `WRONGTYPE` would promise that the
//! write was not applied, but the unresponsive owner may hold another value.
//!
//! Without fallback nodes, a write may fail while an owner receives a full sync.
//!
//! A retry may report that it cannot find the first attempt's reply, but only while an owner, or the fallback node that
//! coordinated that attempt, is unreachable. For example, the count of a `SADD` may be stored only on the other side of the partition, and a guess could be false. If the log has a
//! size limit, or that fallback node is reachable but no owner is,
//! the same holds for the list of the entries that the first attempt removed.

use super::super::history::Call;
use super::super::plan::NetworkConditions;
use super::super::world::World;
use crate::data::consistency::Level;
use crate::data::op::RequestError;
use crate::data::rerun::Rerun;
use crate::node::coordinator::{plan, rejected_elsewhere};
use crate::sim::exemption::Exemption;

const DEFAULT_TIMEOUT_US: u64 = 2_000_000;
/// The time that nodes need to learn that a partition has ended.
const NOTICE_US: u64 = 10_000;

/// Checks an error that node `at` returns for a request that it started to handle at `admitted_us`. Fails if the node
/// could reach enough nodes for a sloppy quorum.
pub(crate) fn check(
    world: &World,
    at: usize,
    call: &Call,
    admitted_us: u64,
    error: &RequestError,
) -> Result<(), String> {
    let (run, consistency) = (&world.plan, call.request.consistency);
    let is_stable = |at_us: u64| at_us + NOTICE_US < admitted_us || at_us > world.now_us;
    let is_checked = (error.lacks_replicas() || error.is_unanswered())
        && !consistency.owners_only
        && consistency.durable.is_none()
        && call.request.timeout_us >= DEFAULT_TIMEOUT_US
        && !world.changes_layout()
        && run.weather == NetworkConditions::FAIR
        && run.one_time
        && world.now_us < run.hurt_us
        && run.faults.iter().all(|fault| {
            fault.only_separates(run.hurt_us) && is_stable(fault.at_us) && is_stable(fault.at_us + fault.for_us)
        });
    if !is_checked {
        return Ok(());
    }
    let (view, partition) = (world.view_of(at), world.partition_of(&call.request.key));
    let circle: Vec<usize> = view.circle(partition).filter_map(|node| world.number_of(node)).collect();
    // The plan does not list every crash: one can also interrupt a batch or the installation of a snapshot.
    if circle.iter().map(|node| world.nodes[*node].started_us).any(|at_us| at_us > 0 && !is_stable(at_us)) {
        return Ok(());
    }
    let reachable: Vec<usize> = circle.iter().copied().filter(|node| world.is_reachable(at, *node)).collect();
    let has_clear_side = |one: &usize| reachable.iter().all(|other| world.is_reachable(*one, *other));
    if !circle.contains(&at) && (!reachable.iter().all(has_clear_side) || !is_noticed(world, at, &circle)) {
        return Ok(());
    }
    let is_owner = |node: usize| view.is_owner(partition, world.nodes[node].id);
    let misses_owner = (0..world.nodes.len()).any(|node| is_owner(node) && !reachable.contains(&node));
    let misses_coordinator = world.ghost.minted(call.op_id()).any(|(_, node)| !world.is_reachable(at, node));
    if world.exempts(Exemption::FirstReplyMissing, call, misses_coordinator && *error == RequestError::ReplyLost) {
        return Ok(());
    }
    // A fallback node has no log: after the handoff, it keeps only the ID of a write that it coordinated.
    let reaches_coordinator = world.ghost.minted(call.op_id()).any(|(_, node)| reachable.contains(&node));
    let reaches_owner = reachable.iter().any(|node| is_owner(*node));
    let may_lack_log = run.log_entries_max != u64::MAX || reaches_coordinator && !reaches_owner;
    let lacks_first_attempt = *error == RequestError::ReplyLost || *error == RequestError::RemovalsLost && may_lack_log;
    if world.exempts(Exemption::FirstReplyMissing, call, misses_owner && lacks_first_attempt) {
        return Ok(());
    }
    let is_split = circle.iter().any(|one| circle.iter().chain([&at]).any(|other| !world.is_reachable(*other, *one)));
    let is_forwarded = view.coordinators(partition).next() != Some(world.nodes[at].id);
    let is_irreversible = call.request.rerun() == Rerun::Irreversible;
    let is_retry = call.maybe || call.feigns_unknown_attempt();
    let has_failed_forward = is_forwarded && is_split && error.is_unanswered();
    if world.exempts(Exemption::FirstReplyMissing, call, is_irreversible && (is_retry || has_failed_forward)) {
        return Ok(());
    }
    let can_run_pop = |node: &usize| is_owner(*node) && view.is_up(world.nodes[*node].id) && has_clear_side(node);
    let is_pop = is_irreversible && call.op().operation().is_pop();
    if world.exempts(Exemption::PopWithoutOwner, call, is_pop && is_split && !reachable.iter().any(can_run_pop)) {
        return Ok(());
    }
    let is_unanswered_forward = |node: &usize| {
        *error == rejected_elsewhere(view.name_of(world.nodes[*node].id))
            && circle.iter().chain([&at]).any(|other| !world.is_reachable(*other, *node))
    };
    if world.exempts(Exemption::FirstReplyMissing, call, circle.iter().any(is_unanswered_forward)) {
        return Ok(());
    }
    // An owner cannot store what its full sync will deliver, and only a fallback node could replace it.
    let is_syncing = |node: usize| world.nodes[node].shard(partition).is_some_and(|shard| shard.is_syncing(partition));
    let meets_sync = circle.iter().any(|node| is_syncing(*node)) || error.to_string().contains("full sync");
    if !call.op().is_read()
        && circle.iter().all(|node| is_owner(*node))
        && world.exempts(Exemption::FullSync, call, meets_sync)
    {
        return Ok(());
    }
    let zone_of = |node: &usize| view.zone_of(world.nodes[*node].id);
    let reached_zones: Vec<u16> = reachable.iter().map(zone_of).collect();
    let owner_zones: Vec<u16> = view.owners(partition).map(|owner| view.zone_of(owner)).collect();
    let count = |zones: &[u16], zone: u16| zones.iter().filter(|other| **other == zone).count();
    let has_majority = |zone: u16| count(&reached_zones, zone) > count(&owner_zones, zone) / 2;
    let local_zone = if owner_zones.contains(&zone_of(&at)) { zone_of(&at) } else { owner_zones[0] };
    let has_enough = |level: Level| match level {
        Level::LocalQuorum => has_majority(local_zone),
        Level::EachQuorum => owner_zones.iter().copied().all(has_majority),
        level => reachable.len() >= usize::from(level.needed(run.replicas)),
    };
    let is_first_in_zone = |place: &usize| !reached_zones[..*place].contains(&reached_zones[*place]);
    let has_zones = (0..reached_zones.len()).filter(is_first_in_zone).count() >= usize::from(consistency.zones);
    let can_read = has_enough(consistency.read) && reaches_owner;
    let can_succeed = match call.op() {
        op if op.is_read() => can_read,
        op => has_enough(consistency.write) && has_zones && (can_read || !plan::needs_pre_read(op)),
    };
    if can_succeed {
        return Err(format!("node {at} reaches {reachable:?} and still failed {call:?} with {error:?}"));
    }
    Ok(())
}

/// Returns true if node `at` regards exactly those of `nodes` as up that it can reach.
fn is_noticed(world: &World, at: usize, nodes: &[usize]) -> bool {
    let view = world.view_of(at);
    nodes.iter().all(|node| view.is_up(world.nodes[*node].id) == world.is_reachable(at, *node))
}
