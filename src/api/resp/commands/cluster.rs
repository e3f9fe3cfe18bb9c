//! `CLUSTER`: presents the layout as a Redis Cluster, so that cluster clients connect directly to an owner.
//!
//! Every owner accepts reads and writes. The first live owner of a slot is reported as its master and the other live
//! owners as replicas. If all owners are down, the first owner is reported, because clients reject a map with gaps. A
//! node that is cut off from its peers reports those peers as live instead of itself (see `failover`).
//!
//! With `resp.cluster_port_offset`, the slot map gives each node's second listener and lists masters only. Some clients
//! scan only masters, and would skip a node that they first saw listed as a replica.

use std::fmt::Write;

use super::prelude::*;
use crate::api::resp::cluster::failover;
use crate::api::resp::cluster::node_info::NodeInfo;
use crate::api::resp::cluster::placement::{Placement, address};
use crate::data::id::{NodeId, Partition};
use crate::data::op::Key;

pub const COMMANDS: &[Command] =
    &[plain("cluster", -2, LOADING | STALE, "cluster", "Describe the layout as a Redis Cluster", cluster)];

const SLOTS: u32 = 16_384;

/// Formats a node ID as Redis Cluster does, with 40 hexadecimal digits.
pub fn node_id(id: NodeId) -> String {
    format!("{id}{:024}", 0)
}

/// An inclusive range of slots with the same master and replicas. Nodes are indices into the layout's members.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Range {
    from: u32,
    to: u32,
    master: usize,
    /// Sorted, because replica order has no meaning and equal lists let neighbouring ranges merge.
    replicas: Vec<usize>,
}

/// Returns the lowest slot of a partition. A slot belongs to partition `slot * partitions / 16384`.
fn first_slot(partition: u32, partitions: u32) -> u32 {
    (partition * SLOTS).div_ceil(partitions)
}

/// Builds the slot map from the members that `up` marks as available.
fn ranges(facts: &dyn NodeInfo, up: &[bool]) -> Vec<Range> {
    let (layout, _) = facts.layout();
    let partitions = u32::from(layout.partitions);
    let is_up = |at: &usize| up.get(*at).copied().unwrap_or(false);
    let mut ranges: Vec<Range> = Vec::new();
    for partition in 0..partitions {
        let owners = facts.owners(Partition(partition as u16));
        let Some(master) = owners.iter().copied().find(is_up).or_else(|| owners.first().copied()) else { continue };
        let mut replicas: Vec<usize> = owners.into_iter().filter(|owner| *owner != master && is_up(owner)).collect();
        replicas.sort_unstable();
        let (from, to) = (first_slot(partition, partitions), first_slot(partition + 1, partitions));
        if from == to {
            continue;
        }
        match ranges.last_mut() {
            Some(last) if last.master == master && last.replicas == replicas => last.to = to - 1,
            _ => ranges.push(Range { from, to: to - 1, master, replicas }),
        }
    }
    ranges
}

/// Returns `ranges` with the single slot of `referred` reassigned.
fn reassign(ranges: Vec<Range>, referred: &Range) -> Vec<Range> {
    let (slot, mut result) = (referred.from, Vec::new());
    for range in ranges {
        if range.from < slot {
            result.push(Range { to: range.to.min(slot - 1), ..range.clone() });
        }
        if (range.from..=range.to).contains(&slot) {
            result.push(referred.clone());
        }
        if range.to > slot {
            result.push(Range { from: range.from.max(slot + 1), ..range });
        }
    }
    result
}

/// Returns the slot that a cut-off node with fallback levels assigns to an unreachable member for this client (see
/// `referral`), and records that the node keeps the other slots.
fn refer(call: &Call<'_>, facts: &dyn NodeInfo) -> Option<Range> {
    let consistency = &call.session.consistency;
    if !failover::is_cut_off(facts, consistency) || failover::sends_clients_away(facts, consistency) {
        return None;
    }
    let slot = u32::from(call.server.referrals.slot(&call.session.client, facts.wall_ms())?);
    let master = ranges(facts, &failover::other_side(facts)).iter().find(|range| range.to >= slot)?.master;
    Some(Range { from: slot, to: slot, master, replicas: Vec::new() })
}

/// The slot map for one client.
struct SlotMap {
    ranges: Vec<Range>,
    /// For each member, whether the map offers it.
    up: Vec<bool>,
}

fn cluster(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let describe = |build: &dyn Fn(&dyn NodeInfo, SlotMap) -> Frame| {
        let placement = Placement::of(call.facts);
        let up = failover::advertised_liveness(&placement, &call.session.consistency);
        let referred = refer(call, &placement);
        let placement = match call.server.options.cluster_port_offset {
            0 => placement,
            offset => placement.with_masters_only(&up).with_port_offset(offset),
        };
        let mut map = SlotMap { ranges: ranges(&placement, &up), up };
        if let Some(referred) = referred {
            map.ranges = reassign(map.ranges, &referred);
            map.up[referred.master] = true;
        }
        build(&placement, map)
    };
    let discover = |build: &dyn Fn(&dyn NodeInfo, SlotMap) -> Frame| {
        if call.server.options.cluster_port_offset == 0 {
            call.server.broker.discovery.record_answer(call.server.node());
        }
        describe(build)
    };
    let frame = match (word(&call.arguments[1]).as_str(), &call.arguments[2..]) {
        ("SLOTS", []) => discover(&slots),
        ("SHARDS", []) => discover(&shards),
        ("NODES", []) => {
            let trusts_map = call.server.options.cluster_port_offset != 0;
            describe(&|facts, map: SlotMap| Frame::Verbatim(nodes(facts, &map, trusts_map)))
        }
        ("INFO", []) => {
            let placement = Placement::of(call.facts);
            Frame::Verbatim(info(&placement, failover::sends_clients_away(&placement, &call.session.consistency)))
        }
        ("MYID" | "MYSHARDID", []) => Frame::text(node_id(call.facts.me())),
        ("KEYSLOT", [key]) => Frame::Integer(i64::from(call.facts.whereabouts(&Key::new(key.clone())).slot)),
        ("HELP", _) => Frame::lines(&[
            "CLUSTER INFO",
            "CLUSTER KEYSLOT <key>",
            "CLUSTER MYID",
            "CLUSTER NODES",
            "CLUSTER SHARDS",
            "CLUSTER SLOTS",
        ]),
        ("COUNTKEYSINSLOT" | "GETKEYSINSLOT", _) => {
            return Err("ERR keys are not indexed by slot: use SCAN and CLUSTER KEYSLOT".into());
        }
        (
            name @ ("ADDSLOTS" | "ADDSLOTSRANGE" | "BUMPEPOCH" | "DELSLOTS" | "DELSLOTSRANGE" | "FAILOVER"
            | "FLUSHSLOTS" | "FORGET" | "MEET" | "REPLICATE" | "RESET" | "SAVECONFIG" | "SETSLOT"
            | "SET-CONFIG-EPOCH"),
            _,
        ) => {
            return Err(format!(
                "ERR CLUSTER {name} is not supported: slot ownership is fixed by the layout; change it with `tidewater layout`"
            )
            .into());
        }
        ("SLOTS" | "SHARDS" | "NODES" | "INFO" | "MYID" | "MYSHARDID" | "KEYSLOT", _) => {
            return Err(wrong_subcommand_arity(call));
        }
        _ => return Err(unknown_subcommand(call)),
    };
    Ok(Plan::Now(frame))
}

fn slots(facts: &dyn NodeInfo, map: SlotMap) -> Frame {
    let (layout, _) = facts.layout();
    let describe = |at: &usize| {
        let member = &layout.members[*at];
        let (host, port) = address(member);
        Frame::Array(vec![
            Frame::text(host),
            Frame::Integer(i64::from(port)),
            Frame::text(node_id(member.id)),
            Frame::Map(Vec::new()),
        ])
    };
    let range = |range: Range| {
        let mut entry = vec![Frame::Integer(i64::from(range.from)), Frame::Integer(i64::from(range.to))];
        entry.extend(std::iter::once(&range.master).chain(&range.replicas).map(describe));
        Frame::Array(entry)
    };
    Frame::Array(map.ranges.into_iter().map(range).collect())
}

/// Builds the `CLUSTER SHARDS` reply, with one shard per distinct combination of master and replicas.
fn shards(facts: &dyn NodeInfo, SlotMap { ranges, up }: SlotMap) -> Frame {
    let (layout, _) = facts.layout();
    let mut shards: Vec<(usize, Vec<usize>, Vec<Frame>)> = Vec::new();
    for Range { from, to, master, replicas } in ranges {
        let ends = [Frame::Integer(i64::from(from)), Frame::Integer(i64::from(to))];
        match shards.iter_mut().find(|(of, with, _)| *of == master && *with == replicas) {
            Some((_, _, slots)) => slots.extend(ends),
            None => shards.push((master, replicas, ends.into())),
        }
    }
    let describe = |at: usize, role: &'static str| {
        let member = &layout.members[at];
        let (host, port) = address(member);
        let health = if up.get(at) == Some(&true) { "online" } else { "failed" };
        Frame::map(vec![
            ("id", Frame::text(node_id(member.id))),
            ("port", Frame::Integer(i64::from(port))),
            ("ip", Frame::text(host.clone())),
            ("endpoint", Frame::text(host)),
            ("role", Frame::text(role)),
            ("replication-offset", Frame::Integer(0)),
            ("health", Frame::text(health)),
        ])
    };
    let shards = shards.into_iter().map(|(master, replicas, slots)| {
        let mut nodes = vec![describe(master, "master")];
        nodes.extend(replicas.into_iter().map(|replica| describe(replica, "replica")));
        Frame::map(vec![("slots", Frame::Array(slots)), ("nodes", Frame::Array(nodes))])
    });
    Frame::Array(shards.collect())
}

/// Builds the `CLUSTER NODES` reply, which lists every node as a master. The `fail` flags show which members this node
/// considers down. If `trusts_map` is set, they show the members that the map does not offer instead. A cut-off node then gives the
/// same reply as the other side, and no client's health check asks it.
fn nodes(facts: &dyn NodeInfo, map: &SlotMap, trusts_map: bool) -> String {
    let (layout, up) = facts.layout();
    let mut out = String::new();
    for (at, member) in layout.members.iter().enumerate() {
        let (host, port) = address(member);
        let is_up = if trusts_map { map.up.get(at) } else { up.get(at) } == Some(&true);
        let myself = if member.id == facts.me() { "myself," } else { "" };
        let flags = format!("{myself}master{}", if is_up { "" } else { ",fail" });
        let link = if is_up { "connected" } else { "disconnected" };
        // Writing to a string cannot fail.
        let _ = write!(out, "{} {host}:{port}@{port} {flags} - 0 0 {} {link}", node_id(member.id), layout.version);
        for range in map.ranges.iter().filter(|range| range.master == at) {
            let _ = match range.from == range.to {
                true => write!(out, " {}", range.from),
                false => write!(out, " {}-{}", range.from, range.to),
            };
        }
        out.push('\n');
    }
    out
}

fn info(facts: &dyn NodeInfo, is_cut_off: bool) -> String {
    let (layout, up) = facts.layout();
    let ranges = ranges(facts, &up);
    let assigned: u32 = ranges.iter().map(|range| range.to - range.from + 1).sum();
    let served = |range: &&Range| up.get(range.master) == Some(&true);
    let ok: u32 = ranges.iter().filter(served).map(|range| range.to - range.from + 1).sum();
    let mut masters: Vec<usize> = ranges.iter().map(|range| range.master).collect();
    masters.sort_unstable();
    masters.dedup();
    let lines = [
        ("cluster_enabled", "1".to_string()),
        // Fallback nodes accept writes for slots whose owners are all down, so only a cut-off node reports "fail".
        ("cluster_state", if is_cut_off { "fail" } else { "ok" }.to_string()),
        ("cluster_slots_assigned", assigned.to_string()),
        ("cluster_slots_ok", ok.to_string()),
        ("cluster_slots_pfail", "0".to_string()),
        ("cluster_slots_fail", (assigned - ok).to_string()),
        ("cluster_known_nodes", layout.members.len().to_string()),
        ("cluster_size", masters.len().to_string()),
        ("cluster_current_epoch", layout.version.to_string()),
        ("cluster_my_epoch", layout.version.to_string()),
    ];
    lines.into_iter().map(|(name, value)| format!("{name}:{value}\r\n")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_slot_belongs_to_exactly_one_partition() {
        for partitions in [1, 3, 7, 64, 1_000, 1_024, 16_384] {
            for slot in 0..SLOTS {
                let partition = slot * partitions / SLOTS;
                assert!(first_slot(partition, partitions) <= slot && slot < first_slot(partition + 1, partitions));
            }
            assert_eq!(first_slot(partitions, partitions), SLOTS);
        }
    }

    #[test]
    fn a_reassigned_slot_leaves_no_gap_or_overlap() {
        let range = |from, to, master| Range { from, to, master, replicas: Vec::new() };
        let refer_slot = |slot| reassign(vec![range(0, 4, 0), range(5, 9, 1)], &range(slot, slot, 2));
        assert_eq!(refer_slot(0), [range(0, 0, 2), range(1, 4, 0), range(5, 9, 1)]);
        assert_eq!(refer_slot(4), [range(0, 3, 0), range(4, 4, 2), range(5, 9, 1)]);
        assert_eq!(refer_slot(7), [range(0, 4, 0), range(5, 6, 1), range(7, 7, 2), range(8, 9, 1)]);
    }

    #[test]
    fn ids_have_forty_digits() {
        assert_eq!(node_id(NodeId(0xabc)).len(), 40);
        assert!(node_id(NodeId(0xabc)).starts_with("0000000000000abc"));
    }
}
