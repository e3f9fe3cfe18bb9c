//! A client that fills a database, flushes it and writes to it again, and the checker of the result.
//!
//! 1. An accepted flush removes every write that a strict quorum had acknowledged, also if the flush's node stops.
//! 2. A flush removes no write that began after its reply, even if that reply is an error.
//! 3. No write that follows the reply `OK` builds on flushed data.
//! 4. In a run without faults, no write that overlaps the flush does so either (`flush_races`).
//!
//! Each database is flushed once, so the final state shows that flush's effect. Clock faults get no exemption.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::client::{Client, Effect, Value};
use super::flush_races;
use super::workloads::number;
use crate::data::id::Namespace;
use crate::data::op::Key;
use crate::host::clock::mono_us;
use crate::host::locks::lock_anyway as lock;
use crate::host::runtime::sleep;
use crate::sim::check::{Reader, may_loss_hide};
use crate::sim::exemption::Exemption;
use crate::sim::world::World;

/// For each type, a command that stores a number, and one that reads the numbers.
const TYPES: [[&str; 2]; 6] = [
    ["SET @ #", "GET @"],
    ["INCRBY @ #", "GET @"],
    ["SADD @ #", "SMEMBERS @"],
    ["HSET @ # v", "HKEYS @"],
    ["ZADD @ 0 #", "ZRANGE @ 0 -1"],
    ["RPUSH @ #", "LRANGE @ 0 -1"],
];
/// The numbers that the client writes before and after the flush. Their sum shows both.
const OLD: u64 = 1;
const NEW: u64 = 10;
const KEYS: usize = 4;

/// The guarantee that the reply to a flush gives.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Promise {
    Nothing,
    /// The flush will finish.
    Accepted,
    /// Besides, every member applies the flush before a command.
    Announced,
    Finished,
}

/// The history of one key.
#[derive(Clone, Debug)]
struct Probe {
    database: u16,
    key: String,
    commands: [&'static str; 2],
    began_us: u64,
    promise: Promise,
    old: Effect,
    new: Effect,
    ended_us: u64,
    /// The numbers in the final state.
    found: Vec<u64>,
}

#[derive(Default)]
pub(super) struct Flushes {
    is_healthy: bool,
    race_violations: Vec<String>,
    probes: Vec<Probe>,
}

/// Uses one database after the other, spread over the `load_us` of the workload. The other clients use database 0.
pub(super) async fn run(mut client: Client, load_us: u64, flushes: Arc<Mutex<Flushes>>) {
    client.consistency = format!("OWNERS yes TIMEOUT {}", client.random.pick(&[300, 1_000]));
    for database in 1..Namespace::COUNT {
        sleep(Duration::from_micros(client.random.below(load_us / 8 + 1))).await;
        if !client.takes_load() {
            return;
        }
        let is_healthy = lock(&flushes).is_healthy;
        if is_healthy && client.random.chance(500_000) {
            let violation = flush_races::run(&mut client, database).await;
            lock(&flushes).race_violations.extend(violation);
        } else {
            let probes = flush_between_writes(&mut client, database).await;
            lock(&flushes).probes.extend(probes);
        }
    }
}

async fn flush_between_writes(client: &mut Client, database: u16) -> Vec<Probe> {
    let (began_us, is_sloppy, mut probes) = (mono_us(), client.random.chance(200_000), Vec::new());
    for at in 0..KEYS {
        let mut probe = Probe {
            database,
            key: format!("o:{database}:{at}"),
            commands: *client.random.pick(&TYPES),
            began_us,
            promise: Promise::Nothing,
            old: Effect::NotApplied,
            new: Effect::NotApplied,
            ended_us: began_us,
            found: Vec::new(),
        };
        if client.random.chance(850_000) {
            probe.old = probe.write(client, OLD).await;
        }
        probes.push(probe);
    }
    // At `all`, one unreachable owner keeps the flush running while the later writes succeed.
    let [level, mode] = [["quorum", "all"], ["SYNC", "ASYNC"]].map(|choices| *client.random.pick(&choices));
    let owners = if is_sloppy { "no" } else { "yes" };
    let promise = match ask(client, database, &format!("TW.WITH WRITE {level} OWNERS {owners} -- FLUSHDB {mode}")).await
    {
        // A flush without a reply may begin at any time, or never.
        Value::Lost => return Vec::new(),
        Value::Error(text) if text.contains("continues in the background") => Promise::Accepted,
        Value::Error(_) => Promise::Nothing,
        _ if mode == "ASYNC" => Promise::Announced,
        _ => Promise::Finished,
    };
    for probe in &mut probes {
        // An old `SET` with an unknown outcome is concurrent with a new one, and may win.
        if !(probe.is_string() && probe.old == Effect::Unknown) && client.random.chance(600_000) {
            probe.new = probe.write(client, NEW).await;
        }
        (probe.promise, probe.ended_us) = (promise, mono_us());
    }
    probes
}

/// Sends a command to `database`, often through another node than before.
async fn ask(client: &mut Client, database: u16, command: &str) -> Value {
    if client.random.chance(300_000) {
        client.disconnect();
    }
    loop {
        client.connect().await;
        if client.ask(&format!("SELECT {database}")).await.effect() == Effect::Applied {
            return client.ask(command).await;
        }
        client.disconnect();
        sleep(Duration::from_millis(20)).await;
    }
}

pub(super) async fn read_final_state(mut client: Client, flushes: Arc<Mutex<Flushes>>) {
    client.consistency = "READ all OWNERS yes".into();
    let mut probes = std::mem::take(&mut lock(&flushes).probes);
    for probe in &mut probes {
        probe.found = loop {
            let reply = ask(&mut client, probe.database, &probe.commands[1].replace('@', &probe.key)).await;
            // A cluster that was restored to an earlier version has no lists.
            if reply.effect() == Effect::Applied || reply.is_error("ERR") {
                break reply.texts().iter().map(|text| number(text)).collect();
            }
            client.disconnect();
            sleep(Duration::from_millis(200)).await;
        };
    }
    lock(&flushes).probes = probes;
}

impl Probe {
    fn is_string(&self) -> bool {
        self.commands == TYPES[0]
    }

    async fn write(&self, client: &mut Client, number: u64) -> Effect {
        let command = self.commands[0].replace('@', &self.key).replace('#', &number.to_string());
        ask(client, self.database, &command).await.effect()
    }

    fn keeps_old(&self) -> bool {
        let is_old = |found: &u64| match self.promise {
            Promise::Nothing => false,
            // An increment carries the old value forward at a node that has not learned of the flush.
            Promise::Accepted => *found < NEW,
            Promise::Announced | Promise::Finished => !found.is_multiple_of(NEW),
        };
        self.old == Effect::Applied && self.found.iter().any(is_old)
    }

    fn lacks_new(&self) -> bool {
        self.new == Effect::Applied && self.found.iter().all(|found| *found < NEW)
    }
}

impl Flushes {
    pub fn is_empty(&self) -> bool {
        self.probes.is_empty()
    }

    pub fn follow(&mut self, world: &World) {
        self.is_healthy = world.is_healthy();
    }

    pub fn check(&self, world: &World) -> Result<(), String> {
        if let Some(violation) = self.race_violations.first().filter(|_| world.is_healthy()) {
            return Err(violation.clone());
        }
        self.probes.iter().try_for_each(|probe| Self::check_key(world, probe))
    }

    fn check_key(world: &World, probe: &Probe) -> Result<(), String> {
        if !probe.keeps_old() && !probe.lacks_new() {
            return Ok(());
        }
        let exempts = |exemption, applies| world.exempts_event(exemption, probe.database.into(), applies);
        let key = Key { namespace: Namespace(probe.database), ..Key::new(probe.key.clone()) };
        let writes = || world.frontend_writes().filter(|call| call.request.key == key);
        let mut changes = world.ghost.ledger.changes().iter().filter(|it| it.log.key == key);
        if exempts(Exemption::Restore, world.was_restored)
            || exempts(Exemption::AllCopiesLost, changes.any(|change| world.ghost.is_dot_lost(change.dot)))
        {
            return Ok(());
        }
        // A later request can miss the old write if an owner has lost it, or if a second coordinator has run it too.
        let may_miss_old = || {
            let until_us = probe.ended_us.max(world.last_flushing_us(key.namespace));
            let ran_twice = writes().filter(|call| !call.request.only_removes()).any(|call| {
                let writers = || world.ghost.ledger.changes_of(call.op_id()).map(|change| change.dot.1.incarnation);
                writers().min() != writers().max()
            });
            let span = (probe.began_us, until_us);
            exempts(Exemption::CopyLost, writes().any(|write| may_loss_hide(world, write, Reader::AnyMajority, span)))
                || exempts(Exemption::RepeatedWrite, ran_twice)
        };
        // A new string that misses the old one can lose to its timestamp.
        if probe.lacks_new() && !(probe.is_string() && probe.old == Effect::Applied && may_miss_old()) {
            return Err(format!("a flush has removed a write that began after its reply: {probe:?}"));
        }
        // The node that received the increment has lost the cutoff with its disk.
        let has_forgotten = probe.promise == Promise::Announced
            && probe.found.iter().all(|found| *found > NEW)
            && writes().any(|call| {
                let mut losses = world.ghost.losses.iter();
                losses.any(|(at_us, node)| *node == call.client && (probe.began_us..=call.begun_us).contains(at_us))
            });
        let is_right = !probe.keeps_old() || exempts(Exemption::ForgottenState, has_forgotten) || may_miss_old();
        if is_right { Ok(()) } else { Err(format!("an accepted flush has left an earlier write: {probe:?}")) }
    }
}

#[cfg(test)]
mod tests {
    use crate::node::injected_bugs::InjectedBug;
    use crate::sim::plan::{Fault, Kind, NetworkConditions, Plan};
    use crate::sim::{Layouts, Scenario, SimOptions, swarm};

    /// Runs flushes while one of three owners is down, and returns the violation.
    fn run(seed: u64, planted: InjectedBug) -> Option<String> {
        let faults = vec![Fault { at_us: 500_000, kind: Kind::Kill, node: 2, other: 0, for_us: 2_000_000, draw: 0 }];
        run_with(seed, planted, faults)
    }

    fn run_with(seed: u64, planted: InjectedBug, faults: Vec<Fault>) -> Option<String> {
        let drawn = swarm::draw_for_redis(seed, 3_000_000);
        let weather = NetworkConditions::FAIR;
        let plan = Plan { kinds: b"DWo", nodes: 3, replicas: 3, faults, weather, crash_at_turn_ppm: 0, ..drawn.plan };
        let scenario = Scenario { plan, layouts: Layouts::Fixed, ..drawn };
        scenario.run(seed, &SimOptions { planted, ..SimOptions::default() }).violation.map(|it| it.message)
    }

    #[test]
    fn no_command_carries_old_content_past_a_flush() {
        let detects = |seed: &u64| {
            run_with(*seed, InjectedBug::FlushesSplitCommands, Vec::new()).is_some_and(|it| it.contains("past a flush"))
        };
        let first = (0..20).find(detects).expect("a seed detects the injected bug");
        for seed in first..first + 3 {
            assert_eq!(run_with(seed, InjectedBug::None, Vec::new()), None, "seed {seed}");
        }
    }

    #[test]
    fn a_client_notices_a_flush_that_stops_early_or_removes_later_writes() {
        for (bug, finding) in [
            (InjectedBug::FlushesEndWithReply, "has left an earlier write"),
            (InjectedBug::FlushCutoffsRenewed, "began after its reply"),
        ] {
            let seed = (0..20).find(|seed| run(*seed, bug).is_some_and(|message| message.contains(finding)));
            assert_eq!(seed.map(|seed| run(seed, InjectedBug::None)), Some(None), "{bug:?}");
        }
    }
}
