//! A writer, a consumer of the change feed that keeps a mirror of the writer's keys, and the checker of that mirror.
//!
//! 1. Once the cluster is idle and the consumer has caught up, the mirror equals the final state.
//! 2. In a healthy cluster, a consumer that keeps up gets no reset.
//!
//! Most keys get few writes, because each later write would hide that the feed has missed an earlier one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::client::{Client, Effect, Value};
use super::workloads::{ask_until_answered, number};
use crate::host::clock::mono_us;
use crate::host::locks::lock_anyway as lock;
use crate::host::runtime::sleep;
use crate::ring::slot::slot;
use crate::sim::check::{Reader, may_loss_hide};
use crate::sim::exemption::Exemption;
use crate::sim::world::World;

/// The nodes' `feed.retain`.
pub(crate) const RETAIN_US: u64 = 6_000_000;
const PREFIX: &str = "j:feed:";
/// For each type, a write and a read. A key's number selects its type.
const TYPES: [[&str; 2]; 3] = [["SET @ #", "GET @"], ["SADD @ #", "SMEMBERS @"], ["XADD @ * n #", "XRANGE @ - +"]];

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Phase {
    #[default]
    Following,
    /// The cluster is idle, so the consumer stops when it has caught up.
    Finishing,
    Finished,
}

#[derive(Default)]
pub(super) struct Mirror {
    phase: Phase,
    is_serial: bool,
    /// The written keys, with their final values once those are read.
    source: BTreeMap<String, Vec<String>>,
    /// The values that the consumer has read, each with the time of that read.
    copies: BTreeMap<String, (Vec<String>, u64)>,
    /// The latest time at which the feed may have been listing a reset range.
    listed_us: u64,
    /// The time of a reset that came soon after the consumer had caught up.
    early_reset_us: Option<u64>,
}

fn commands(key: &str) -> [String; 2] {
    let index = number(key.strip_prefix(PREFIX).expect("the feed lists only keys with the prefix"));
    TYPES[index as usize % TYPES.len()].map(|command| command.replace('@', key))
}

fn reads<'a>(keys: impl Iterator<Item = &'a String>) -> Vec<String> {
    keys.map(|key| commands(key)[1].clone()).collect()
}

pub(super) async fn write(mut client: Client, may_be_serial: bool, mirror: Arc<Mutex<Mirror>>) {
    let is_serial = may_be_serial && client.random.chance(300_000);
    let level = if is_serial { "SERIAL yes" } else { *client.random.pick(&["WRITE one", "OWNERS no", "OWNERS yes"]) };
    client.consistency = format!("TIMEOUT 300 {level}");
    lock(&mirror).is_serial = is_serial;
    let mut step = 0;
    while client.takes_load() {
        step += 1;
        let key = format!("{PREFIX}{}", step / 2 - client.random.skewed(step / 2));
        let [write, _] = commands(&key);
        let command =
            if client.random.chance(250_000) { format!("DEL {key}") } else { write.replace('#', &step.to_string()) };
        lock(&mirror).source.insert(key, Vec::new());
        client.disconnect();
        client.connect().await;
        client.ask(&command).await;
        sleep(Duration::from_millis(client.random.below(100))).await;
    }
}

/// Follows the feed, also while the cluster settles. A reset after a pause until then would repair any mirror.
pub(super) async fn consume(mut client: Client, mirror: Arc<Mutex<Mirror>>) {
    client.consistency = "OWNERS yes TIMEOUT 500".into();
    let options = *client.random.pick(&["COUNT 2", "COUNT 5", "COUNT 100", "BLOCK 300"]);
    let (mut cursor, mut stale, mut is_listing) = ("0".to_owned(), BTreeSet::<String>::new(), true);
    let (mut rest_ms, mut caught_up_us) = (client.random.below(3_000), None::<u64>);
    loop {
        sleep(Duration::from_millis(rest_ms)).await;
        let (phase, began_us) = (lock(&mirror).phase, mono_us());
        client.connect().await;
        let reply = client.ask(&format!("TW.CHANGES {cursor} PREFIX {PREFIX} {options}")).await;
        let mut is_current = false;
        if let Value::Array(parts) = &reply
            && let [Value::Text(next), keys, Value::Array(resets), caught_up] = &parts[..]
        {
            let mirror = &mut *lock(&mirror);
            (cursor, is_current) = (next.clone(), *caught_up == Value::Integer(1));
            let held = mirror.copies.iter().filter(|(_, (value, _))| !value.is_empty()).map(|(key, _)| key);
            stale.extend(held.filter(|key| resets.iter().any(|range| covers(range, key))).cloned().chain(keys.texts()));
            if !resets.is_empty() && caught_up_us.is_some_and(|at_us| mono_us() < at_us + RETAIN_US / 3) {
                mirror.early_reset_us = Some(began_us);
            }
            if is_listing || !resets.is_empty() {
                (mirror.listed_us, is_listing) = (mono_us(), !is_current);
            }
            caught_up_us = is_current.then_some(began_us).or(caught_up_us);
        }
        let commands = reads(stale.iter());
        let values = client.pipeline(&commands).await;
        let mirror = &mut *lock(&mirror);
        for (key, value) in stale.clone().into_iter().zip(values).filter(|(_, it)| it.effect() == Effect::Applied) {
            stale.remove(&key);
            mirror.copies.insert(key, (value.texts(), mono_us()));
        }
        if phase == Phase::Finishing && is_current && stale.is_empty() {
            mirror.phase = Phase::Finished;
            return;
        }
        if client.random.chance(300_000) {
            client.disconnect();
        }
        // Some pauses fall into the listing of a reset range, and some outlast the log.
        rest_ms = match client.random.below(100) {
            0 if client.takes_load() => 2 * RETAIN_US / 1_000,
            1..=15 if client.takes_load() && is_listing => 2_500,
            _ if is_current || reply.effect() != Effect::Applied => 400,
            _ => 40,
        };
    }
}

fn covers(range: &Value, key: &str) -> bool {
    let Value::Array(ends) = range else { return false };
    matches!(ends[..], [Value::Integer(first), Value::Integer(last)] if (first..=last).contains(&i64::from(slot(key.as_bytes()))))
}

pub(super) async fn read_final_state(mut client: Client, mirror: Arc<Mutex<Mirror>>) {
    // The feed lists a write only after the owners have reported it to each other.
    sleep(Duration::from_secs(3)).await;
    lock(&mirror).phase = Phase::Finishing;
    while lock(&mirror).phase != Phase::Finished {
        sleep(Duration::from_millis(100)).await;
    }
    client.consistency = "READ all OWNERS yes".into();
    let commands = reads(lock(&mirror).source.keys());
    let values = ask_until_answered(&mut client, &commands).await;
    lock(&mirror).source.values_mut().zip(values).for_each(|(value, read)| *value = read.texts());
}

impl Mirror {
    pub fn check(&self, world: &World) -> Result<(), String> {
        if let Some(at_us) =
            self.early_reset_us.filter(|_| world.is_healthy() && world.plan.log_entries_max == u64::MAX)
        {
            return Err(format!("the feed has reset a range at {at_us} in a healthy cluster"));
        }
        for (key, value) in self.source.iter().filter(|_| self.phase == Phase::Finished) {
            let (copy, read_us) = self.copies.get(key).cloned().unwrap_or_default();
            let is_equal = copy.len() == value.len() && value.iter().all(|text| copy.contains(text));
            let mut writes = world.frontend_writes().filter(|write| write.request.key.bytes == key.as_bytes());
            let is_right = is_equal
                || writes.any(|write| {
                    let span = (write.begun_us, read_us.max(self.listed_us));
                    let is_lost =
                        world.ghost.ledger.changes_of(write.op_id()).any(|it| world.ghost.is_dot_lost(it.dot));
                    world.exempts(Exemption::AllCopiesLost, write, is_lost)
                        || world.exempts(Exemption::Restore, write, self.is_serial && world.was_restored)
                        || world.exempts(
                            Exemption::CopyLost,
                            write,
                            may_loss_hide(world, write, Reader::AnyMajority, span),
                        )
                });
            if !is_right {
                return Err(format!("the feed's mirror has had {copy:?} since {read_us}, but {key} is {value:?}"));
            }
        }
        Ok(())
    }
}
