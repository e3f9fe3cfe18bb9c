//! Checks that one client gets Redis's replies through an orderly restart, or a cut that the nodes have noticed.
//!
//! The client has its keys to itself, and picks a node for each request. It sends nothing while a cut is still unnoticed. A refused
//! request must have had no effect. The history ends before a request with an unknown outcome, which `whole` covers.

use super::flatten;
use super::model::{Call, Form, Request, has_serial_order};
use super::probe::{Probe, effect_of, fill, read_content};
use crate::host::clock::mono_us;
use crate::sim::plan::tail::{DETECTION_US, SETUP_US, STOPPING_US, Shape};
use crate::sim::redis::client::Effect;
use crate::sim::redis::timed::sleep_until;

pub(super) const PROBES: usize = 15;
/// The requests of a client before the outage, while the node stops, while it is away, and after its return.
const REQUESTS: [usize; 4] = [2, 3, 4, 6];
/// The client pauses for this much longer than a cut is unnoticed, on either side.
const MARGIN_US: u64 = 300_000;
/// The time after its return in which a node may still have old copies.
const RETURN_US: u64 = 600_000;

pub(super) async fn run(mut probe: Probe) {
    let (outage, options) = (probe.outage, probe.options);
    let unnoticed = match outage.shape {
        Shape::Restart => 0..0,
        _ => outage.from_us - MARGIN_US..outage.from_us + DETECTION_US + MARGIN_US,
    };
    let spans = [
        (SETUP_US, outage.from_us - MARGIN_US),
        (outage.from_us - STOPPING_US, outage.from_us),
        (outage.from_us.max(unnoticed.end), outage.until_us),
        (outage.until_us, outage.until_us + RETURN_US),
    ];
    let mut times = Vec::new();
    for ((from_us, to_us), count) in spans.into_iter().zip(REQUESTS) {
        times.extend((0..count).map(|_| probe.client.random.between(from_us, to_us)));
    }
    times.sort_unstable();
    let mut calls: Vec<Call> = Vec::new();
    for at_us in times {
        sleep_until(at_us).await;
        let now_us = mono_us();
        if unnoticed.contains(&now_us) || !probe.client.takes_load() {
            continue;
        }
        let request = if calls.is_empty() { fill(&probe.round) } else { draw_request(&mut probe) };
        let node = choose_node(&mut probe, now_us);
        let reply = probe.send(node, options, &request).await;
        match effect_of(&reply) {
            Effect::Applied => {}
            Effect::NotApplied => continue,
            Effect::Unknown => return,
        }
        if now_us >= outage.until_us && node == outage.node {
            probe.cover("sim_replies_after_return");
        }
        calls.push(Call { request, reply: flatten(reply), began: now_us, ended: now_us });
        if !has_serial_order(&calls) {
            return probe
                .report(format!("{outage}: one client got a reply from n{node} that Redis would not give: {calls:?}"));
        }
    }
}

/// Draws a write, a unit, or a read with or without a transaction.
fn draw_request(probe: &mut Probe) -> Request {
    let mut read = read_content(&probe.round);
    match probe.client.random.below(6) {
        0 => read,
        1 => Request { form: Form::Command, commands: vec![read.commands.swap_remove(0)] },
        _ => probe.draw(),
    }
}

/// Avoids the failing node while it is away, and prefers it afterwards.
fn choose_node(probe: &mut Probe, now_us: u64) -> usize {
    if (probe.outage.from_us..probe.outage.until_us).contains(&now_us) {
        probe.other_node()
    } else if now_us >= probe.outage.until_us && probe.client.random.chance(500_000) {
        probe.outage.node
    } else {
        probe.any_node()
    }
}
