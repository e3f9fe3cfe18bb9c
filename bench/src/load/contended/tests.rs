//! Runs the workloads on an in-memory store with lost replies, late requests and injected bugs.

use std::cell::RefCell;
use std::collections::VecDeque;

use futures_util::future::join_all;
use rand::SeedableRng;
use tokio::task::yield_now;

use super::*;
use crate::check::anomalies::INVENTED;
use crate::check::{conflicts, locks, queues};
use crate::load::workload::Workload;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    IgnoresNx,
    KeepsRemoved,
    DropsWrites,
    KeepsFirstValue,
    PopsNewest,
    MoveDropsJob,
    AppliesRejected,
}

struct Store {
    bug: Option<Bug>,
    random: SmallRng,
    /// A string is a list with one element.
    lists: BTreeMap<String, VecDeque<String>>,
    /// A request that timed out and has not been applied yet.
    late: Option<Vec<String>>,
    is_healed: bool,
}

impl Store {
    fn apply(&mut self, words: &[String]) -> Reply {
        let text = |value: &String| Reply::Text(value.clone().into_bytes());
        let (command, ok) = (words[0].as_str(), Reply::Text(b"OK".into()));
        let list = self.lists.entry(words[if command == "EVAL" { 3 } else { 1 }].clone()).or_default();
        match (command, self.bug) {
            ("GET", _) => return list.front().map_or(Reply::Nil, text),
            ("LRANGE", _) => return Reply::List(list.iter().map(text).collect()),
            ("SET" | "RPUSH", Some(Bug::DropsWrites)) | ("EVAL", Some(Bug::KeepsRemoved)) => {}
            ("SET", bug) if words.len() == 4 && !list.is_empty() && bug != Some(Bug::IgnoresNx) => return Reply::Nil,
            ("RPUSH", _) | ("SET", Some(Bug::KeepsFirstValue)) => list.push_back(words[2].clone()),
            ("SET", _) => *list = [words[2].clone()].into(),
            ("EVAL", _) if list.front() != words.last() => return Reply::Integer(0),
            ("EVAL" | "LREM", _) => list.retain(|value| Some(value) != words.last()),
            (_, bug) => {
                let job = match bug {
                    Some(Bug::KeepsRemoved) => list.front().cloned(),
                    Some(Bug::PopsNewest) => list.pop_back(),
                    _ => list.pop_front(),
                };
                if command == "LMOVE" && bug != Some(Bug::MoveDropsJob) {
                    self.lists.entry(words[2].clone()).or_default().extend(job.clone());
                }
                return job.as_ref().map_or(Reply::Nil, text);
            }
        }
        if command == "SET" { ok } else { Reply::Integer(1) }
    }

    fn receive(&mut self, words: Vec<String>) -> Result<Reply, Refusal> {
        let (applied, may_have_happened) = match self.random.random_range(0..30) {
            _ if self.is_healed => return Ok(self.apply(&words)),
            0 => (Some(words), true),
            1 => (self.late.replace(words), true),
            2 => ((self.bug == Some(Bug::AppliesRejected)).then_some(words), false),
            _ => return Ok(self.apply(&words)),
        };
        if let Some(words) = applied {
            self.apply(&words);
        }
        Err(Refusal { why: "error", may_have_happened })
    }
}

impl Commands for &RefCell<Store> {
    async fn command(&mut self, _: &[u8], words: &[&[u8]]) -> Result<Reply, Refusal> {
        let travel = async || {
            while self.borrow_mut().random.random() {
                yield_now().await;
            }
        };
        travel().await;
        let reply = self.borrow_mut().receive(words.iter().map(|word| String::from_utf8_lossy(word).into()).collect());
        travel().await;
        reply
    }

    fn read_from_all(&mut self) {
        self.borrow_mut().is_healed = true;
    }
}

async fn run(name: &str, promise: Promise, bug: Option<Bug>) -> (Check, Vec<Anomaly>) {
    let workload = Contended::named(name, 1, 8, promise).unwrap();
    let random = SmallRng::seed_from_u64(1);
    let store = RefCell::new(Store { bug, random, lists: BTreeMap::new(), late: None, is_healed: false });
    let mut world = World::sample(Workload::named("mix", None, 0.0).unwrap(), 1);
    for round in 0..60 {
        world.began -= Duration::from_micros(super::locks::HOLD_US);
        let worker = async |number: u64| {
            let mut random = SmallRng::seed_from_u64(round * 100 + number);
            for _ in 0..3 {
                let _ = workload.step(&world, &mut &store, &mut random).await;
            }
        };
        join_all((0..16).map(worker)).await;
    }
    workload.finish(&world, &mut &store).await;
    (workload.check(), workload.anomalies())
}

#[tokio::test]
async fn a_linearizable_store_passes_despite_unknown_outcomes() {
    for name in NAMES {
        let (check, anomalies) = run(name, Promise::Serial, None).await;
        assert!(check.keys_read_at_end == 8 && anomalies.is_empty(), "{name}: {check:?}");
        assert!(check.verified > 1_000 && check.unknown > 50, "{name}: {check:?}");
    }
}

#[test]
fn an_anomaly_counts_for_the_worst_state_during_its_request() {
    let workload = Contended::named("transactions", 1, 1, Promise::Weak).unwrap();
    let world = World::sample(Workload::named("transactions", None, 0.0).unwrap(), 1);
    for (at_us, health) in [(10, Health::Hurt), (20, Health::Healing), (30, Health::Calm)] {
        world.health.note(at_us, health);
    }
    for began_us in [Some(5), Some(15), Some(25), Some(35), None] {
        let key = Key { began_us, ..workload.key(&world, 0) };
        key.report([(INVENTED, 0)]);
    }
    let [anomaly] = &workload.anomalies()[..] else { panic!("one kind of anomaly") };
    let expected = StateCounts { calm: 1, hurt: 2, healing: 1, final_check: 1 };
    assert_eq!((anomaly.violations, anomaly.by_state), (5, Some(expected)));
}

#[tokio::test]
async fn each_injected_bug_is_seen_at_every_level_and_fails_those_that_forbid_it() {
    use Promise::{Majority, Serial, Weak};
    for (name, bug, rule, forbidden_from) in [
        ("locks", Bug::IgnoresNx, locks::TWO_HOLDERS, Serial),
        ("locks", Bug::DropsWrites, locks::TAKEN_AWAY, Serial),
        ("locks", Bug::KeepsRemoved, locks::STILL_LOCKED, Serial),
        ("locks", Bug::AppliesRejected, INVENTED, Weak),
        ("queues", Bug::DropsWrites, queues::LOST, Weak),
        ("queues", Bug::MoveDropsJob, queues::LOST, Weak),
        ("queues", Bug::KeepsRemoved, queues::RETURNED, Weak),
        ("queues", Bug::KeepsRemoved, queues::REPEATED, Serial),
        ("queues", Bug::PopsNewest, queues::SKIPPED, Serial),
        ("queues", Bug::AppliesRejected, INVENTED, Weak),
        ("conflicts", Bug::DropsWrites, conflicts::LOST, Weak),
        ("conflicts", Bug::KeepsFirstValue, conflicts::OLDER_WON, Majority),
        ("conflicts", Bug::KeepsFirstValue, conflicts::STALE, Majority),
        ("conflicts", Bug::KeepsFirstValue, conflicts::UNORDERED, Serial),
        ("conflicts", Bug::AppliesRejected, INVENTED, Weak),
    ] {
        for promise in [Weak, Majority, Serial] {
            let ((check, anomalies), is_forbidden) = (run(name, promise, Some(bug)).await, promise >= forbidden_from);
            let found = anomalies.iter().find(|anomaly| anomaly.name == rule.name);
            let found = found.map(|anomaly| (anomaly.allowed > 0, anomaly.violations > 0));
            assert_eq!(found, Some((!is_forbidden, is_forbidden)), "{name}, {bug:?}, {promise:?}: {check:?}");
            assert!(!is_forbidden || !check.examples.is_empty(), "{name}, {bug:?}, {promise:?}");
        }
    }
}
