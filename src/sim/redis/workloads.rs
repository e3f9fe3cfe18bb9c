//! The commands of the simulated Redis clients. A client is either plain or serial, and each kind has its own keys.
//!
//! | Letter of the plan | Commands |
//! |---|---|
//! | `j` | pipelines, transactions, scripts, `WATCH`, locks, collections and queues |
//! | `q`, `n` | plain scripts and transactions on counters; on a rate limiter |
//! | `M` | serial scripts and transactions |
//! | `D` | pushes, pops and moves |
//! | `J` | stream commands (`streams`) |
//!
//! Every write carries a number that no other write has, so the final state shows how often it was applied.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::check::{Excuse, Mode, Record};
use super::client::{Client, Effect, Value};
use super::streams;
use crate::host::clock::mono_us;
use crate::host::locks::lock_anyway as lock;
use crate::host::runtime::sleep;
use crate::sim::level_load::has_serial;
use crate::sim::plan::Plan;

/// The hashes in which writes count themselves. The first two share a slot with each other and with the counter.
pub(super) const LEDGERS: [&str; 4] = ["{a}first", "{a}second", "{b}third", "{c}fourth"];
pub(super) const COUNTER: &str = "{a}counter";
pub(super) const QUEUE: &str = "{q}ready";
pub(super) const MOVED: &str = "{q}moved";

/// One collection in this many has more entries than two steps of a removal. The first is early, because many runs are short.
const HUGE_EVERY: u64 = 100;
const HUGE_FIRST: u64 = 3;
const HUGE_ENTRIES: i64 = 2_200;

/// Returns true if this letter of a plan stands for Redis clients.
pub(crate) fn is_redis(kind: &u8) -> bool {
    b"jqnMDJ".contains(kind)
}

pub(super) struct Workload {
    pub client: Client,
    pub mode: Mode,
    pub record: Arc<Mutex<Record>>,
    /// The locks that this client has taken, and then seen expired.
    expired: Vec<String>,
}

/// Sends random commands until the workload is over.
pub(super) async fn run(mut client: Client, plan: Plan, record: Arc<Mutex<Record>>) {
    let kind = *client.random.pick(&Vec::from_iter(plan.kinds.iter().copied().filter(is_redis)));
    let is_serial = kind == b'M' || b"jDJ".contains(&kind) && has_serial(&plan) && client.random.chance(500_000);
    let (mode, serial) = if is_serial { (Mode::Serial, "yes") } else { (Mode::Plain, "auto") };
    let timeout_ms = if kind == b'q' { 2_000 } else { *client.random.pick(&[300, 2_000]) };
    let owners = *client.random.pick(&["yes", "no"]);
    client.consistency = format!("TIMEOUT {timeout_ms} OWNERS {owners} SERIAL {serial}");
    let mut workload = Workload { client, mode, record, expired: Vec::new() };
    while workload.client.takes_load() {
        workload.client.connect().await;
        workload.read_expired_locks().await;
        match (kind, workload.client.random.below(14)) {
            (_, 13) => workload.client.disconnect(),
            (b'J', 0..=6) => workload.add_entry().await,
            (b'J', 7 | 8) => workload.follow_stream().await,
            (b'J', _) => workload.consume().await,
            (b'n', _) => workload.limit().await,
            (b'q', 0..=2) | (b'M', 4..=6) | (b'j', 3) => workload.watch().await,
            (b'q', 3 | 4) => workload.read_counter(plan.keys).await,
            (b'q', 5 | 6) => workload.increment_pair().await,
            (b'q', 7) => workload.read_pair().await,
            (b'q', _) | (b'M', 7..) => workload.increment(plan.keys).await,
            (b'M', 0 | 1) | (b'j', 1) => workload.transaction().await,
            (b'M', _) | (b'j', 2) => workload.script().await,
            (b'D', 0..=5) | (_, 6 | 7) => workload.push().await,
            (b'D', _) | (_, 8..=10) => workload.pop().await,
            (_, 0) => workload.pipeline().await,
            (_, 4 | 5) => workload.collection().await,
            _ if is_serial => workload.lock().await,
            (_, 11) => workload.spread_transaction().await,
            _ => workload.client.disconnect(),
        }
        sleep(Duration::from_micros(workload.client.random.below((4 * plan.rest_us).min(80_000)))).await;
    }
}

/// Reads all keys of both modes from every owner.
pub(super) async fn read_final_state(mut client: Client, record: Arc<Mutex<Record>>) {
    client.consistency = "READ all OWNERS yes".into();
    let deleted = std::mem::take(&mut lock(&record).deleted);
    for (key, began_us) in deleted {
        if ask_until_answered(&mut client, &[format!("EXISTS {key}")]).await != [Value::Integer(0)] {
            let message = format!("the deleted collection {key} has returned");
            lock(&record).wrong_replies.push((Excuse::LossBetween(key, began_us, mono_us()), mono_us(), message));
        }
    }
    for mode in [Mode::Plain, Mode::Serial] {
        streams::read_final_state(&mut client, &record, mode).await;
        let ledgers = LEDGERS.map(|ledger| format!("HGETALL {}", key(mode, ledger)));
        let others = [QUEUE, MOVED].map(|list| format!("LRANGE {} 0 -1", key(mode, list)));
        let commands = [&ledgers[..], &others, &[format!("GET {}", key(mode, COUNTER))]].concat();
        let replies = ask_until_answered(&mut client, &commands).await;
        let record = &mut *lock(&record);
        let (state, (ledgers, others)) = (record.of(mode), replies.split_at(LEDGERS.len()));
        for (ledger, texts) in ledgers.iter().map(Value::texts).enumerate() {
            state.counts.extend(texts.chunks(2).map(|pair| ((ledger, number(&pair[0])), number(&pair[1]))));
        }
        state.received.extend(others[..2].iter().flat_map(Value::texts).map(|job| number(&job)));
        state.counter = others[2].texts().first().map_or(0, |text| number(text));
    }
}

pub(super) async fn ask_until_answered(client: &mut Client, commands: &[String]) -> Vec<Value> {
    loop {
        client.connect().await;
        let replies = client.pipeline(commands).await;
        if replies.iter().all(|reply| reply.effect() == Effect::Applied || reply.is_error("ERR")) {
            return replies;
        }
        client.disconnect();
        sleep(Duration::from_millis(200)).await;
    }
}

pub(super) fn key(mode: Mode, name: &str) -> String {
    format!("j:{mode:?}:{name}")
}

pub(super) fn number(text: &str) -> u64 {
    text.parse().expect("the clients write only numbers")
}

impl Workload {
    pub fn key(&self, name: &str) -> String {
        key(self.mode, name)
    }

    pub fn next_number(&self) -> u64 {
        lock(&self.record).next_number(mono_us())
    }

    pub fn count(&self, ledger: usize, id: u64) -> String {
        format!("HINCRBY {} {id} 1", self.key(LEDGERS[ledger]))
    }

    pub fn note_count(&self, ledger: usize, id: u64, effect: Effect) {
        let mut record = lock(&self.record);
        record.spans.entry(id).and_modify(|(_, ended_us)| *ended_us = mono_us());
        record.of(self.mode).writes.insert((ledger, id), effect);
    }

    /// Sends writes to several slots. Like go-redis, the client sends all of them again if the first gets `NOREPLICAS`.
    async fn pipeline(&mut self) {
        let (id, first) = (self.next_number(), self.client.random.between(1, 3) as usize);
        let ledgers = [0, 1, 2].map(|step| 1 + (first + step) % 3);
        let commands = ledgers.map(|ledger| self.count(ledger, id));
        let mut replies = self.client.pipeline(&commands).await;
        if replies[0].is_error("NOREPLICAS") {
            sleep(Duration::from_millis(100)).await;
            replies = self.client.pipeline(&commands).await;
        }
        ledgers.into_iter().zip(replies).for_each(|(ledger, reply)| self.note_count(ledger, id, reply.effect()));
    }

    pub fn report(&self, excuse: Excuse, message: String) {
        lock(&self.record).wrong_replies.push((excuse, mono_us(), message));
    }

    /// Takes a new lock twice at one serial time, and waits for its expiry.
    async fn lock(&mut self) {
        let key = self.key(&self.next_number().to_string());
        let replies = self.multi(["first", "second"].map(|holder| format!("SET {key} {holder} NX PX 80"))).await;
        let Value::Array(replies) = replies else { return };
        if replies[1] != Value::Null {
            self.report(Excuse::Never, format!("the lock {key} is granted twice: {replies:?}"));
        }
        for _ in 0..5 {
            sleep(Duration::from_millis(25)).await;
            if self.client.ask(&format!("GET {key}")).await == Value::Null {
                self.expired.push(key);
                break;
            }
        }
    }

    async fn read_expired_locks(&mut self) {
        for key in self.expired.iter().rev().take(2) {
            if let Value::Text(holder) = self.client.ask(&format!("GET {key}")).await {
                self.report(Excuse::Restore, format!("the expired lock {key} has returned to {holder}"));
            }
        }
    }

    /// Fills a key that no other client uses, and empties it. A small `entries_max` makes the `DEL` take several pages. A
    /// serial client sends some of these commands as plain ones.
    async fn collection(&mut self) {
        let number = self.next_number();
        let key = self.key(&number.to_string());
        // A large collection has a kept count, and a long list is searched in pages. A huge one is removed in steps.
        let size = *self.client.random.pick(&[5, 5, 40]);
        let size = if number % HUGE_EVERY == HUGE_FIRST && self.mode == Mode::Plain { HUGE_ENTRIES } else { size };
        let ([fill, entry, remove, count], removed) = *self.client.random.pick(&[
            (["SADD KEY a@ b", " m#", "SREM KEY a b x", "SCARD KEY"], 2),
            (["HSET KEY a 1@ b 1", " m# 1", "HDEL KEY a b x", "HLEN KEY"], 2),
            (["ZADD KEY 0 a@ 1 b", " # m#", "ZREM KEY a b x", "ZCARD KEY"], 2),
            (["ZADD KEY 0 a@ 1 b", " # m#", "ZREMRANGEBYSCORE KEY 2 +inf", "ZCARD KEY"], size - 2),
            (["ZADD KEY 0 a@ 1 b", " # m#", "ZREMRANGEBYRANK KEY 1 -2", "ZCARD KEY"], size - 2),
            (["RPUSH KEY a@ a", " m#", "LREM KEY 0 a", "LLEN KEY"], 2),
            (["RPUSH KEY a@ a", " m", "LREM KEY 0 m", "LLEN KEY"], size - 2),
            (["RPUSH KEY a@ a", " m#", "LTRIM KEY 1 2", "LLEN KEY"], size - 2),
        ]);
        let fill = fill.replace('@', &String::from_iter((2..size).map(|at: i64| entry.replace('#', &at.to_string()))));
        let began_us = mono_us();
        for (write, expected) in [(&fill[..], [size, size]), (remove, [removed, size - removed]), ("DEL KEY", [1, 0])] {
            let commands = [(write, 800_000), (count, 200_000)].map(|(command, serial_ppm)| {
                let serial =
                    if self.mode == Mode::Serial && self.client.random.chance(serial_ppm) { "yes" } else { "no" };
                format!("TW.WITH OWNERS yes SERIAL {serial} -- {}", command.replace("KEY", &key))
            });
            let replies = self.ask_anywhere(commands.clone()).await;
            for ((command, expected), at) in commands.iter().zip(expected).zip(0_usize..) {
                if let Some(error) = replies.get(at).filter(|reply: &&Value| {
                    self.mode == Mode::Plain
                        && matches!(reply, Value::Error(text) if text.contains("use smaller batches"))
                }) {
                    self.report(
                        Excuse::LossBetween(key.clone(), began_us, began_us),
                        format!("{command} gave {error:?}"),
                    );
                }
                let actual = match replies.get(at) {
                    Some(&Value::Integer(actual)) => actual,
                    // Only the next count shows the effect of an `LTRIM`.
                    Some(Value::Text(_)) => expected,
                    _ => return,
                };
                if actual != expected {
                    let message = format!("{command} gave {actual} instead of {expected}");
                    return self.report(Excuse::LossBetween(key.clone(), began_us, mono_us()), message);
                }
            }
        }
        lock(&self.record).deleted.push((key, began_us));
    }

    /// Sends two commands in a transaction or one after the other, often through another node than before.
    async fn ask_anywhere(&mut self, commands: [String; 2]) -> Vec<Value> {
        let (is_transaction, mut replies) =
            (self.mode == Mode::Plain && self.client.random.chance(400_000), Vec::new());
        for command in &commands {
            if self.client.random.chance(500_000) {
                self.client.disconnect();
                self.client.connect().await;
            }
            if is_transaction {
                return if let Value::Array(replies) = self.multi(commands.clone()).await { replies } else { replies };
            }
            replies.push(self.client.ask(command).await);
            if !matches!(replies.last(), Some(Value::Integer(_))) {
                break;
            }
        }
        replies
    }

    async fn push(&mut self) {
        let job = self.next_number();
        let reply = self.client.ask(&format!("RPUSH {} {job}", self.key(QUEUE))).await;
        lock(&self.record).of(self.mode).jobs.insert(job, reply.effect());
    }

    async fn pop(&mut self) {
        let (queue, moved) = (self.key(QUEUE), self.key(MOVED));
        let commands = [
            format!("LPOP {queue}"),
            format!("BLPOP {queue} 0.2"),
            format!("LMOVE {queue} {moved} LEFT RIGHT"),
            format!("BLMOVE {queue} {moved} LEFT RIGHT 0.2"),
        ];
        let choice = *self.client.random.pick(&[0, 0, 1, 1, 2, 3]);
        let reply = self.client.ask(&commands[choice]).await;
        // A moved job must be in one of the lists, whatever the reply says.
        if choice < 2 {
            let record = &mut *lock(&self.record);
            let state = record.of(self.mode);
            state.received.extend(reply.texts().last().map(|job| number(job)));
            state.unknown_pops += usize::from(reply.effect() == Effect::Unknown);
        }
    }
}
