//! The first owner runs a forwarded command, but its packets are lost, so the sender runs the command again. The client sends
//! the command once, and it must have the effect of one run.

use super::caller::{Caller, Form, Route};
use super::trial::{self, Case, Expectation};
use super::types::{TYPES, Type};
use super::{LONGEST, sleep_ms, start};
use crate::common::run_test;

const FAULT: &str = "cut n1 n2,REST --one-way";

/// What the client does after its write.
#[derive(Clone, Copy, PartialEq)]
enum Sequel {
    Nothing,
    Removal(&'static str),
    /// The client deletes a key that has no TTL.
    Deletion,
    /// The write has refilled an expired key, and the client lets that expire again.
    Expiry,
}

struct Write {
    of: &'static Type,
    command: &'static str,
    sequel: Sequel,
}

impl Case for Write {
    fn setup(&self) -> Vec<&'static str> {
        match self.sequel {
            Sequel::Nothing | Sequel::Removal(_) => vec![self.of.create, "EXPIRE @ 3600"],
            Sequel::Deletion => vec![self.of.create],
            Sequel::Expiry => vec![self.of.create, "PEXPIRE @ 200"],
        }
    }

    async fn run(&self, caller: &mut Caller<'_>) -> Option<Expectation> {
        // A transaction or script that meets the cut often fails, so half of the sequels follow a single command.
        let form =
            if matches!(self.sequel, Sequel::Nothing | Sequel::Deletion) { caller.route.form } else { Form::Alone };
        caller.send_by(Route { form, ..caller.route }, self.command).await?;
        match self.sequel {
            Sequel::Nothing => Some(self.of.expect_fresh(1)),
            Sequel::Removal(removal) => caller.send(removal).await.map(|_| self.of.expect_fresh(0)),
            Sequel::Deletion => caller.send("DEL @").await.map(|_| Expectation::absent()),
            Sequel::Expiry => {
                caller.send("PEXPIRE @ 500").await?;
                sleep_ms(500).await;
                Some(Expectation::absent())
            }
        }
    }
}

#[test]
fn a_write_that_runs_twice_counts_once_and_stays_removed_or_expired() {
    let mut cases = Vec::new();
    for of in &TYPES {
        let removals = of.removals.iter().copied().map(Sequel::Removal);
        for sequel in removals.chain([Sequel::Nothing, Sequel::Deletion, Sequel::Expiry]) {
            cases.extend(of.writes_to(sequel != Sequel::Expiry).map(|command| Write { of, command, sequel }));
        }
    }
    run_test(LONGEST, async { trial::run(start().await, FAULT, &cases).await });
}

const JOBS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

struct Queue {
    fill: &'static str,
    /// Adds a job that a second run of each pop would prefer.
    add_urgent: &'static str,
    /// Each pop, with the number of jobs that it takes.
    pops: &'static [(&'static str, usize)],
    read: &'static str,
}

static QUEUES: [Queue; 4] = [
    Queue {
        fill: "SADD @ a b c d e f",
        add_urgent: "SADD @ urgent",
        pops: &[("SPOP @", 1), ("SPOP @ 2", 2)],
        read: "SMEMBERS @",
    },
    Queue {
        fill: "ZADD @ 1 a 2 b 3 c 4 d 5 e 6 f",
        add_urgent: "ZADD @ 0 lowest 9 highest",
        pops: &[("ZPOPMIN @", 1), ("ZPOPMAX @ 2", 2), ("BZPOPMIN @ 5", 1), ("ZMPOP 1 @ MAX", 1)],
        read: "ZRANGE @ 0 -1",
    },
    Queue {
        fill: "RPUSH @ a b c d e f",
        add_urgent: "LPUSH @ urgent",
        pops: &[("LPOP @", 1), ("BLPOP @ 5", 1), ("LMOVE @ @:taken LEFT LEFT", 1)],
        read: "LRANGE @ 0 -1",
    },
    Queue {
        fill: "RPUSH @ a b c d e f",
        add_urgent: "RPUSH @ urgent",
        pops: &[("RPOP @ 2", 2), ("LMPOP 1 @ RIGHT", 1), ("RPOPLPUSH @ @:taken", 1)],
        read: "LRANGE @ 0 -1",
    },
];

struct Pop {
    queue: &'static Queue,
    command: &'static str,
    count: usize,
}

impl Case for Pop {
    fn setup(&self) -> Vec<&'static str> {
        vec![self.queue.fill]
    }

    async fn run(&self, caller: &mut Caller<'_>) -> Option<Expectation> {
        let mut producer = caller.another().await;
        let produce = async {
            // With its shorter timeout, the job arrives between the two runs of the pop.
            sleep_ms(100).await;
            producer.send_by(Route::alone(producer.route.node, "TIMEOUT 1500"), self.queue.add_urgent).await
        };
        let (popped, _) = tokio::join!(caller.send(self.command), produce);
        let (unknown, popped) = (if popped.is_none() { self.count } else { 0 }, popped.unwrap_or_default());
        Some(Expectation::new(self.queue.read, move |queued| {
            let copies = JOBS.map(|job| queued.iter().chain(&popped).filter(|item| *item == job).count());
            copies.iter().all(|count| *count <= 1) && copies.iter().sum::<usize>() + unknown >= JOBS.len()
        }))
    }
}

#[test]
fn every_job_is_popped_or_queued_unless_its_pop_fails() {
    let pops = |queue: &'static Queue| queue.pops.iter().map(move |&(command, count)| Pop { queue, command, count });
    let cases: Vec<Pop> = QUEUES.iter().flat_map(pops).collect();
    run_test(LONGEST, async { trial::run(start().await, FAULT, &cases).await });
}
