//! The Redis clients of a timed plan. Each sends one command at a fixed time, so a slow reply delays no other command.
//!
//! The rate is low, which keeps a run cheap. Bursts cover the moments that matter: the start and the end of the outage.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::client::{Client, Value};
use crate::data::op::Key;
use crate::host::clock::mono_us;
use crate::host::locks::lock_anyway as lock;
use crate::host::runtime::sleep;
use crate::sim::check::latency::{Class, NOTICED_US, RETURNED_US, Sample};
use crate::sim::plan::tail::{LOAD_US, Outage, SETUP_US, Shape};
use crate::sim::random::Random;
use crate::sim::world::World;

const INTERVAL_US: u64 = 30_000;
/// A burst has this many commands within this time on either side of its moment, so that some are in flight.
const BURST: (usize, u64) = (8, 3_000);

/// A command's class, the name of its key, its setup and its pipeline. `@` stands for the key, and `#` for a unique number.
type Template = (Class, &'static str, Option<&'static str>, &'static [&'static str]);

const GET: Template = (Class::Plain, "string", None, &["GET @"]);
const SET: Template = (Class::Plain, "string", None, &["SET @ #"]);
const LOCK: Template = (Class::FirstOwner, "lock", None, &["SET @ # NX"]);
const TEMPLATES: [Template; 12] = [
    GET,
    SET,
    (Class::Plain, "counter", None, &["INCR @"]),
    (Class::FirstOwner, "list", None, &["RPUSH @ #"]),
    (Class::FirstOwner, "set", Some("SADD @ #"), &["SREM @ #"]),
    LOCK,
    (Class::Pop, "list", Some("RPUSH @ #"), &["LPOP @"]),
    (Class::Pop, "sorted", Some("ZADD @ # #"), &["ZPOPMIN @"]),
    (Class::Unit, "limiter", None, &["MULTI", "INCR @", "EXPIRE @ 6000", "EXEC"]),
    (Class::Unit, "script", None, &["EVAL \"return redis.call('INCR', KEYS[1])\" 1 @"]),
    (Class::Serial, "id#-", None, &["TW.WITH SERIAL yes -- INCR @"]),
    (Class::Serial, "serial", None, &["TW.WITH SERIAL yes -- SET @ #"]),
];
const FALLBACKS: [Template; 3] = [
    (Class::Fallback, "cache", None, &["TW.WITH FALLBACK one -- GET @"]),
    (Class::Fallback, "cache", None, &["TW.WITH FALLBACK one -- SET @ #"]),
    (Class::Fallback, "views", None, &["TW.WITH FALLBACK one -- INCR @"]),
];

/// A command that one client is going to send.
pub(super) struct Order {
    at_us: u64,
    node: usize,
    template: Template,
    key: String,
    number: u64,
}

/// Returns the commands of a run. Their keys are in two partitions, of which the failing node owns the first.
pub(super) fn orders(world: &World, outage: &Outage, random: &mut Random) -> Vec<Order> {
    let (plan, mut orders) = (&world.plan, Vec::new());
    let tags = [world.tag_owned_by(outage.node), random.below(100)];
    let mut add = |at_us: u64, node: usize, tag: u64, template: Template| {
        let number = orders.len() as u64;
        let key = format!("T{{{tag}}}{}{}", template.1.replace('#', &number.to_string()), number % plan.keys);
        orders.push(Order { at_us, node, template, key, number });
    };
    let mut times: Vec<u64> = (LOAD_US..plan.hurt_us).step_by(INTERVAL_US as usize).collect();
    for moment_us in [outage.from_us, outage.until_us] {
        times.extend((0..BURST.0).map(|_| random.between(moment_us - BURST.1, moment_us + BURST.1)));
    }
    let away = outage.from_us - INTERVAL_US..outage.until_us + RETURNED_US;
    for at_us in times {
        let nodes = Vec::from_iter((0..plan.nodes).filter(|at| outage.spares(*at) || !away.contains(&at_us)));
        let node = match outage.shape {
            Shape::Link(peer) if random.chance(500_000) => peer,
            _ => *random.pick(&nodes),
        };
        add(at_us, node, tags[usize::from(random.chance(250_000))], *random.pick(&TEMPLATES));
    }
    for node in (0..plan.nodes).filter(|at| outage.spares(*at)) {
        // An idle shard sends no probe, so each needs an early command to find the fault.
        for (tag, template) in tags.into_iter().flat_map(|tag| [(tag, SET), (tag, LOCK)]) {
            add(outage.from_us + random.skewed(NOTICED_US), node, tag, template);
        }
    }
    let is_owner = world.placement().partitions_owned(world.nodes[outage.node].id).next().is_some();
    if outage.cuts_off() && is_owner {
        for after_us in [0, 10_000, 60_000, 200_000, 1_300_000] {
            add(outage.from_us + after_us, outage.node, tags[0], *random.pick(&FALLBACKS));
        }
    }
    for tag in tags {
        add(away.end, outage.node, tag, *random.pick(&[GET, SET]));
    }
    orders.retain(|order| order.at_us < plan.hurt_us);
    orders
}

/// Sends the command at its time, and adds what the client has seen to `samples`.
pub(super) async fn run(mut client: Client, order: Order, samples: Arc<Mutex<Vec<Sample>>>) {
    let Order { at_us, node, template: (class, _, setup, pipeline), key, number } = order;
    let fill = |text: &str| text.replace('@', &key).replace('#', &number.to_string());
    if let Some(setup) = setup {
        sleep_until(SETUP_US + client.random.below((LOAD_US - SETUP_US) / 3)).await;
        client.connect_to(node);
        client.ask(&fill(setup)).await;
        client.disconnect();
    }
    sleep_until(at_us).await;
    client.connect_to(node);
    let commands: Vec<String> = pipeline.iter().copied().map(fill).collect();
    let begun_us = mono_us();
    let reply = client.pipeline(&commands).await.pop().unwrap_or(Value::Lost);
    let ended_us = mono_us();
    let result = if is_expected(class, &reply) {
        Ok(coordinator(&client.ask("TW.RECEIPT").await))
    } else {
        Err(format!("{reply:?}"))
    };
    let (command, key) = (commands.join("; "), Key::new(key));
    lock(&samples).push(Sample { class, command, key, node, begun_us, ended_us, result });
}

pub(super) async fn sleep_until(at_us: u64) {
    sleep(Duration::from_micros(at_us.saturating_sub(mono_us()))).await;
}

fn is_expected(class: Class, reply: &Value) -> bool {
    match reply {
        Value::Error(_) | Value::Lost => false,
        Value::Array(items) => items.iter().all(|item| is_expected(class, item)),
        // Each serial increment has its own key, and must count once however often it is resent.
        Value::Integer(count) => class != Class::Serial || *count == 1,
        Value::Text(_) | Value::Null => true,
    }
}

fn coordinator(receipt: &Value) -> Option<String> {
    let Value::Array(entries) = receipt else { return None };
    entries.get(1)?.texts().pop()
}
