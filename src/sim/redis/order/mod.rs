//! Checks that a cluster answers as one Redis does: without a fault here, and around one outage in the modules that use `probe`.
//!
//! In each round, clients of random nodes send majority writes, transactions and scripts to two keys of one slot. Their replies must
//! have one serial order (`model`). No exemption applies, because the plan has no fault.

mod heals;
mod lone;
mod model;
mod probe;
mod whole;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;

use super::Redis;
use super::check::{Excuse, Record};
use super::client::{Client, Value};
use crate::host::clock::mono_us;
use crate::host::locks::lock_anyway as lock;
use crate::host::runtime::sleep;
use crate::sim::plan::exact::{HEALS, LONE, WHOLE};
use crate::sim::world::World;
use model::{Call, NULL, Request, Round, has_serial_order};
use probe::Probe;
pub(super) use probe::{Expectation, read_final_state};

const CLIENTS: usize = 4;
/// The number of requests that each client sends in a round.
const REQUESTS: usize = 4;
const PAUSE_US_MAX: u64 = 2_000;

/// Starts the clients of a plan with one outage.
pub(super) fn start_probes(redis: &mut Redis, world: &World) {
    start(redis, world, (WHOLE, whole::PROBES), whole::run);
    start(redis, world, (LONE, lone::PROBES), lone::run);
    start(redis, world, (HEALS, heals::PROBES), heals::run);
}

/// Runs `count` probes if the plan has the letter `kind`.
fn start<F>(redis: &mut Redis, world: &World, (kind, count): (u8, usize), run: fn(Probe) -> F)
where
    F: Future<Output = ()> + Send + 'static,
{
    let Some(outage) = world.plan.sole_outage().filter(|_| world.plan.kinds.contains(&kind)) else { return };
    for number in 0..count {
        let probe = Probe::new(redis.client(), number, world, outage, redis.record.clone());
        redis.clients.spawn(run(probe));
    }
}

/// Runs rounds until the workload is over.
pub(super) async fn run(mut client: Client, record: Arc<Mutex<Record>>) {
    let owners = *client.random.pick(&["yes", "no"]);
    client.consistency = format!("TIMEOUT 2000 OWNERS {owners}");
    let (clock, mut number) = (AtomicU64::new(0), client.random.below(1_000) as usize);
    while client.takes_load() {
        let round = Round::new("j:order:", number);
        let racers = Vec::from_iter((0..CLIENTS).map(|_| race(client.another(), &round, &clock)));
        let mut calls = Vec::from_iter(join_all(racers).await.into_iter().flatten());
        calls.push(send(&mut client, &round, round.final_read(), &clock).await);
        let mut record = lock(&record);
        record.covered.push("sim_rounds_ordered");
        if !has_serial_order(&calls) {
            calls.sort_by_key(|call| call.began);
            record.wrong_replies.push((Excuse::Never, mono_us(), format!("no serial order explains {calls:?}")));
        }
        number += 1;
    }
}

async fn race(mut client: Client, round: &Round, clock: &AtomicU64) -> Vec<Call> {
    let mut calls = Vec::new();
    for _ in 0..REQUESTS {
        let request = round.draw(&mut |count| client.random.below(count as u64) as usize);
        calls.push(send(&mut client, round, request, clock).await);
        sleep(Duration::from_micros(client.random.skewed(PAUSE_US_MAX))).await;
    }
    calls
}

async fn send(client: &mut Client, round: &Round, request: Request, clock: &AtomicU64) -> Call {
    client.connect().await;
    let began = clock.fetch_add(1, Ordering::Relaxed);
    let reply = client.pipeline(&round.lines(&request)).await.pop().map_or_else(Vec::new, flatten);
    Call { request, reply, began, ended: clock.fetch_add(1, Ordering::Relaxed) }
}

fn flatten(reply: Value) -> Vec<String> {
    match reply {
        Value::Text(text) | Value::Error(text) => vec![text],
        Value::Integer(number) => vec![number.to_string()],
        Value::Null => vec![NULL.into()],
        Value::Array(items) => items.into_iter().flat_map(flatten).collect(),
        Value::Lost => vec!["(lost)".into()],
    }
}
