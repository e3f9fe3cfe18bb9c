//! The final reads: once the cluster is healed, converged and idle, every node is asked for every key. Each must answer
//! in time and with the stored value.
//!
//! Each node also gets a request to remove a member that no set contains. That request takes the key's lock, which
//! exposes leaked locks, and as a possible retry it writes a no-op entry that a quorum must accept. It changes no
//! value, so the checks of the final state are unaffected.
//!
//! A fenced node (one excluded for being down too long) must answer too, because it has rejoined with an empty disk by
//! now. The only exception is a node that, while its clock was far ahead, promised garbage collection to create no
//! writes below some time: its timestamps must exceed that time, so its peers refuse them.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::check::{Objects, objects, sorted_sets};
use super::history::End;
use super::world::World;
use crate::data::collect::CollectTree;
use crate::data::id::Partition;
use crate::data::object::Object;
use crate::data::op::{Key, Op, Reply, RequestError};
use crate::data::types::Type;
use crate::node::coordinator::plan;

/// A member that the workload never adds to any set.
const ABSENT_MEMBER: &[u8] = b"nobody";
/// A value that expires within this many milliseconds of a read may be reported as present or as absent.
const SLACK_MS: u64 = 1_000;
/// The requests of more nodes than this could exceed the limit on the serial commands that wait for one partition.
const NODES_AT_ONCE: usize = 9;
/// Keys per scan page. It is small, so that scans need several pages.
const PAGE_KEYS: u32 = 3;
/// Time limit for a node to return one scan page.
const PAGE_WITHIN_US: u64 = 1_000_000;

/// Scans and reads every key through every node, and checks the replies against the stored rows.
pub fn hold(world: &mut World) -> Result<(), String> {
    check_scans(world)?;
    world.members().chunks(NODES_AT_ONCE).try_for_each(|nodes| check_reads(world, nodes))
}

fn check_reads(world: &mut World, nodes: &[usize]) -> Result<(), String> {
    let objects = objects(world);
    let keys: BTreeSet<Key> = world.history.calls.iter().map(|call| call.request.key.clone()).collect_tree();
    let mut asked = Vec::new();
    for key in &keys {
        let read = expected_read(&objects, key, world.true_ms());
        let around_ms = [world.true_ms() - SLACK_MS, world.true_ms() + SLACK_MS];
        let indexed = objects.get(key).map(|object| sorted_sets::final_reads(key, object, around_ms));
        for node in nodes.iter().copied() {
            for (op, reply) in read.iter().chain(indexed.iter().flatten()) {
                asked.push((node, world.ask(node, key.clone(), op.clone()), Some(reply.clone())));
            }
            let members = vec![Bytes::from_static(ABSENT_MEMBER)];
            asked.push((node, world.ask(node, key.clone(), Op::SetRemove { members }), None));
        }
    }
    while world.violation.is_none() && world.is_calling() {
        world.run_until(world.now_us + 10_000);
    }
    for (node, number, reply) in asked {
        let call = &world.history.calls[number];
        let clock_ahead = matches!(call.refused, Some(RequestError::ClockAhead { .. }));
        if clock_ahead && world.coverage.contains_key("fault_clock_leap") {
            continue;
        }
        if call.end != End::Acked {
            return Err(format!("after healing, node {node} failed {:?}: {:?}", call.request, call.refused));
        }
        if reply.is_some() && call.reply != reply {
            return Err(format!("node {node} answers {:?} with {:?}, expected {reply:?}", call.request, call.reply));
        }
    }
    Ok(())
}

/// Scans all keys through every node and checks that exactly the live keys are listed.
fn check_scans(world: &mut World) -> Result<(), String> {
    for node in world.members() {
        let mut listed = BTreeSet::new();
        for partition in (0..world.plan.partitions).map(Partition) {
            let mut after = None;
            loop {
                let ticket = world.ask_page(node, partition, after, PAGE_KEYS);
                let until_us = world.now_us + PAGE_WITHIN_US;
                while world.violation.is_none() && world.page(ticket).is_none() && world.now_us < until_us {
                    world.run_until(world.now_us + 1_000);
                }
                if world.violation.is_some() {
                    return Ok(());
                }
                let Some(Ok(page)) = world.page(ticket) else {
                    return Err(format!("after healing, node {node} failed a scan: {:?}", world.page(ticket)));
                };
                listed.extend(page.keys.iter().map(|(key, _)| key.clone()));
                after = page.next;
                if after.is_none() {
                    break;
                }
            }
        }
        let (objects, now_ms) = (objects(world), world.true_ms());
        let kind = |object: &Object, wall_ms| plan::kind(object, wall_ms);
        for (key, object) in &objects {
            let live = [now_ms - SLACK_MS, now_ms + SLACK_MS].map(|wall_ms| kind(object, wall_ms).is_some());
            if live[0] == live[1] && live[0] != listed.contains(key) {
                return Err(format!("node {node} listed {listed:?}, but {key:?} is {object:?}"));
            }
        }
        if let Some(key) = listed.iter().find(|key| !objects.contains_key(key)) {
            return Err(format!("node {node} listed {key:?}, which has no rows"));
        }
    }
    Ok(())
}

/// Returns the read that suits a key's type, with its expected reply. Returns `None` if part of the value is about to
/// expire or just has.
fn expected_read(objects: &Objects, key: &Key, now_ms: u64) -> Option<(Op, Reply)> {
    let nothing = Object::default();
    let object = objects.get(key).unwrap_or(&nothing);
    let at = |wall_ms| {
        let op = match plan::kind(object, wall_ms) {
            None => Op::Exists,
            Some(Type::String) => Op::Get,
            Some(Type::Set) => Op::SetMembers,
            Some(Type::SortedSet | Type::HyperLogLog | Type::List | Type::Stream) => Op::Kind,
            Some(Type::Hash) => Op::HashAll,
            Some(Type::Siblings) => Op::SiblingsGet,
            Some(Type::Flag) => Op::FlagGet,
        };
        let reply = plan::answer(&op, key, object, None, wall_ms);
        (op, reply)
    };
    let before = at(now_ms - SLACK_MS);
    (before == at(now_ms + SLACK_MS)).then_some(before)
}
