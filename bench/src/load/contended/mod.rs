//! The workloads in which clients compete for a few keys: locks, queues, conflicting writes and transactions.
//!
//! Each sends Redis commands and passes the replies to its model in `check`. The run's [`Promise`] decides whether an
//! anomaly is allowed or a violation.

mod conflicts;
mod locks;
pub(crate) mod queues;
#[cfg(test)]
mod tests;
mod units;

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::{Duration, Instant};

use rand::RngExt;
use rand::rngs::SmallRng;
use tokio::time::sleep;

use super::workload::Label;
use super::world::World;
use crate::check::anomalies::{Finding, Promise, WriteOutcome};
use crate::check::last::PATIENCE;
use crate::check::tally::Tally;
use crate::results::{Anomaly, Check, Health, StateCounts};
use crate::target::{Commands, Refusal, Reply};
use crate::{check, lock};

pub const NAMES: [&str; 3] = ["locks", "queues", "conflicts"];
/// [`NAMES`] and the other workloads of this module.
pub(crate) const ALL_NAMES: [&str; 4] = [NAMES[0], NAMES[1], NAMES[2], "transactions"];
/// The load ends after this many operations, because the models keep up to 20 bytes for each.
const OPERATIONS_MAX: u32 = 50_000_000;
const RETRY_PAUSE: Duration = Duration::from_millis(250);
const MALFORMED: Refusal = Refusal { why: "an answer that does not fit", may_have_happened: true };

/// The kind of an operation, and its result.
type Step = (Label, Result<(), Refusal>);

enum Models {
    Locks(Vec<Mutex<check::locks::Lock>>),
    Queues(Vec<Mutex<check::queues::Queue>>),
    Conflicts(Vec<Mutex<check::conflicts::SharedRegister>>),
    Units(Vec<Mutex<check::units::ExpiringHash>>),
}

/// The state that all workers of such a workload share.
pub struct Contended {
    run: u32,
    keys: usize,
    /// For each key, whether a write was sent to it.
    written: Vec<AtomicBool>,
    promise: Promise,
    models: Models,
    operations: AtomicU32,
    tally: Mutex<Tally>,
    /// The number of findings for each rule's name.
    findings: Mutex<BTreeMap<&'static str, StateCounts>>,
}

impl Contended {
    /// Returns `None` unless `name` is one of [`NAMES`] or `transactions`.
    pub fn named(name: &str, run: u32, keys: u32, promise: Promise) -> Option<Self> {
        let models = match name.to_ascii_lowercase().as_str() {
            "locks" => Models::Locks((0..keys).map(|_| Mutex::default()).collect()),
            "queues" => Models::Queues((0..keys).map(|_| Mutex::default()).collect()),
            "conflicts" => Models::Conflicts((0..keys).map(|_| Mutex::default()).collect()),
            "transactions" => Models::Units((0..keys).map(|_| Mutex::default()).collect()),
            _ => return None,
        };
        let (operations, tally, findings) = Default::default();
        let written = (0..keys).map(|_| AtomicBool::new(false)).collect();
        Some(Self { run, keys: keys as usize, written, promise, models, operations, tally, findings })
    }

    pub(crate) fn written_keys(&self) -> crate::results::WrittenKeys {
        let numbers = (0..self.keys as u32).filter(|number| self.written[*number as usize].load(Ordering::Relaxed));
        crate::results::WrittenKeys::new(self.run, numbers, matches!(self.models, Models::Queues(_)))
    }

    /// Runs and checks one operation on a uniformly chosen key.
    pub async fn step(&self, world: &World, target: &mut impl Commands, random: &mut SmallRng) -> Step {
        if self.operations.fetch_add(1, Ordering::Relaxed) == OPERATIONS_MAX {
            lock(&self.tally)
                .example(|| format!("the load ended at the checker's limit of {OPERATIONS_MAX} operations"));
            world.end_now();
        }
        let at = random.random_range(0..self.keys);
        let key = &Key { began_us: Some(world.now_us()), ..self.key(world, at) };
        match &self.models {
            Models::Locks(models) => locks::step(key, &models[at], target).await,
            Models::Queues(models) => queues::step(key, &models[at], target, random).await,
            Models::Conflicts(models) => conflicts::step(key, &models[at], target, random).await,
            Models::Units(models) => units::step(key, &models[at], target, random).await,
        }
    }

    /// Reads every key after the replicas have converged.
    pub async fn finish(&self, world: &World, target: &mut impl Commands) {
        target.read_from_all();
        let (mut at, mut wasted) = (0, Duration::ZERO);
        while at < self.keys && !world.is_stopped() {
            let (key, began) = (&self.key(world, at), Instant::now());
            let read = match &self.models {
                Models::Locks(models) => locks::read_holder(key, &models[at], target).await.map(drop),
                Models::Queues(models) => queues::finish(key, &models[at], target).await,
                Models::Conflicts(models) => conflicts::finish(key, &models[at], target).await,
                Models::Units(models) => units::finish(key, &models[at], target).await,
            };
            match read {
                Ok(()) => {
                    at += 1;
                    lock(&self.tally).check.keys_read_at_end += 1;
                }
                Err(_) if wasted < PATIENCE => {
                    sleep(RETRY_PAUSE).await;
                    wasted += began.elapsed();
                }
                Err(Refusal { why, .. }) => {
                    lock(&self.tally).example(|| format!("at the end, {} could not be read: {why}", key.name));
                    break;
                }
            }
        }
    }

    /// Returns the anomalies that have been seen so far.
    pub fn anomalies(&self) -> Vec<Anomaly> {
        let rules = match self.models {
            Models::Locks(_) => check::locks::RULES,
            Models::Queues(_) => check::queues::RULES,
            Models::Conflicts(_) => check::conflicts::RULES,
            Models::Units(_) => check::units::RULES,
        };
        let anomalies = rules.iter().filter_map(|rule| {
            let states = *lock(&self.findings).get(rule.name)?;
            let count = states.calm + states.hurt + states.healing + states.final_check;
            let violations = if self.promise >= rule.forbidden_from { count } else { 0 };
            Some(Anomaly {
                name: rule.name.to_owned(),
                allowed: count - violations,
                violations,
                by_state: Some(states),
            })
        });
        anomalies.collect()
    }

    /// Returns the other counts, and examples of the violations.
    pub fn check(&self) -> Check {
        let (keys, check) = (self.keys as u64, lock(&self.tally).check.clone());
        Check { keys, unread: keys - check.keys_read_at_end, ..check }
    }

    fn key<'a>(&'a self, world: &'a World, number: usize) -> Key<'a> {
        Key { workload: self, world, number, name: format!("b{:08x}:{number}", self.run), began_us: None }
    }
}

/// The key of one operation.
struct Key<'a> {
    workload: &'a Contended,
    world: &'a World,
    number: usize,
    name: String,
    /// The start of the operation, or `None` in the final check.
    began_us: Option<u64>,
}

impl Key<'_> {
    async fn send(&self, target: &mut impl Commands, words: &[&str]) -> Result<Reply, Refusal> {
        let words: Vec<_> = words.iter().map(|word| word.as_bytes()).collect();
        target.command(self.name.as_bytes(), &words).await
    }

    /// Like [`Self::send`], but counts an unknown outcome.
    async fn write(&self, target: &mut impl Commands, words: &[&str]) -> Result<Reply, Refusal> {
        self.count_write(self.send(target, words)).await
    }

    /// Awaits a request that writes to this key, and counts an unknown outcome.
    async fn count_write(&self, request: impl Future<Output = Result<Reply, Refusal>>) -> Result<Reply, Refusal> {
        self.workload.written[self.number].store(true, Ordering::Relaxed);
        let reply = request.await;
        lock(&self.workload.tally).check.unknown += u64::from(WriteOutcome::of(&reply) == WriteOutcome::Unknown);
        reply
    }

    /// A value names its key, so that a value of another key counts as invented.
    fn value(&self, number: usize) -> String {
        format!("{}/{number}", self.name)
    }

    /// Returns the number in a value, or `None` for a null reply. Any other reply gets a number that was never written.
    fn parse(&self, reply: &Reply) -> Option<usize> {
        let number = |bytes| std::str::from_utf8(bytes).ok()?.strip_prefix(&self.name)?.strip_prefix('/')?.parse().ok();
        match reply {
            Reply::Nil => None,
            Reply::Text(bytes) => Some(number(bytes).unwrap_or(usize::MAX)),
            _ => Some(usize::MAX),
        }
    }

    /// Counts a reply that was compared with the model, and its findings.
    fn checked(&self, findings: impl IntoIterator<Item = Finding>) {
        lock(&self.workload.tally).check.verified += 1;
        self.report(findings);
    }

    fn report(&self, findings: impl IntoIterator<Item = Finding>) {
        let Self { workload, world, name, .. } = self;
        for (rule, number) in findings {
            let state = self.began_us.map(|began_us| world.health.worst_since(began_us));
            let mut counted = lock(&workload.findings);
            let counts = counted.entry(rule.name).or_default();
            match state {
                Some(Health::Calm) => counts.calm += 1,
                Some(Health::Hurt) => counts.hurt += 1,
                Some(Health::Healing) => counts.healing += 1,
                None => counts.final_check += 1,
            }
            if workload.promise >= rule.forbidden_from {
                let (at_s, faults) = (world.at_s(world.now_us()), world.faults_text());
                lock(&workload.tally)
                    .example(|| format!("at {at_s:.3} s, {name}, number {number}: {}; {faults}", rule.name));
            }
        }
    }
}
