//! Checks that a heal changes no key whose commands were all acknowledged by the majority side.
//!
//! One node is cut off, and may still run attempts of which nobody hears. The client writes through the other nodes, and lets short
//! TTLs pass. Just before the heal, it reads the content and the expiry of its keys. The converged cluster must give the same reply.

use super::flatten;
use super::model::{Form, Request};
use super::probe::{Expectation, Probe, STRICT, effect_of, fill, read_content};
use crate::host::clock::mono_us;
use crate::sim::plan::tail::SETUP_US;
use crate::sim::redis::client::Effect;
use crate::sim::redis::timed::sleep_until;

pub(super) const PROBES: usize = 30;
/// The client sends its last write, and then its read, this long before the heal.
const LAST_WRITE_US: u64 = 1_200_000;
const READ_US: u64 = 400_000;
/// Each short TTL ends at least this long before the read.
const EXPIRED_US: u64 = 100_000;
/// The time after the start of the cut in which the other nodes still forward requests to the failing one.
const UNNOTICED_US: u64 = 150_000;

pub(super) async fn run(mut probe: Probe) {
    let (outage, options) = (probe.outage, probe.options);
    let (read_us, mut expired_us) = (outage.until_us - READ_US, 0_u64);
    for (index, at_us) in draw_times(&mut probe).into_iter().enumerate() {
        sleep_until(at_us).await;
        // A TTL that the failing node knows passes during the cut, unless a later command changes it.
        let expiry_us = probe.client.random.between(outage.from_us.max(mono_us()), read_us - 2 * EXPIRED_US);
        let ttl_ms = 1 + expiry_us.saturating_sub(mono_us()) / 1_000;
        let (request, ttl_us) = match probe.client.random.below(3) {
            0 | 1 if index == 0 => (fill(&probe.round), 0),
            0 => {
                let command = format!("PEXPIRE {} {ttl_ms}", probe.round.keys[0]);
                (Request { form: Form::Command, commands: vec![command] }, ttl_ms * 1_000)
            }
            _ => (probe.draw(), 0),
        };
        let node = probe.other_node();
        if effect_of(&probe.send(node, options, &request).await) != Effect::Applied {
            return;
        }
        expired_us = expired_us.max(mono_us() + ttl_us + EXPIRED_US);
    }
    sleep_until(read_us.max(expired_us)).await;
    let (mut read, node) = (read_content(&probe.round), probe.other_node());
    read.commands.extend(probe.round.keys.iter().map(|key| format!("PEXPIRETIME {key}")));
    let reply = probe.send(node, STRICT, &read).await;
    if effect_of(&reply) == Effect::Applied && probe.is_before_return() {
        probe.cover("sim_keys_read_before_heal");
        let finding = format!("{outage}: the heal has changed keys that only the majority side has written");
        probe.expect_finally(Expectation { lines: probe.round.lines(&read), allowed: vec![flatten(reply)], finding });
    }
}

/// Returns the times of the writes: up to two before the cut, one that meets its start, and up to three during it.
fn draw_times(probe: &mut Probe) -> Vec<u64> {
    let (outage, random) = (probe.outage, &mut probe.client.random);
    let mut times = vec![outage.from_us - probe.flight_us + random.skewed(probe.flight_us + UNNOTICED_US)];
    let before = (SETUP_US, outage.from_us - probe.flight_us, 2);
    for (from_us, to_us, count_max) in [before, (outage.from_us, outage.until_us - LAST_WRITE_US, 3)] {
        for _ in 0..random.between(0, count_max) {
            times.push(random.between(from_us, to_us));
        }
    }
    times.sort_unstable();
    times
}
