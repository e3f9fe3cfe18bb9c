//! The transactions and scripts (*units*) of the simulated Redis clients.

use super::check::{Excuse, Mode};
use super::client::{Effect, Value};
use super::workloads::{COUNTER, LEDGERS, Workload, number};
use crate::data::id::OpId;
use crate::host::clock::{mono_us, wall_ms};
use crate::host::locks::lock_anyway as lock;

/// An error that a script returns after its writes, and that looks like a refusal.
const OWN_ERROR: &str = "OVERLOADED by the script";
const SCRIPT: &str = "redis.call('HINCRBY', KEYS[1], ARGV[1], 1) redis.call('HINCRBY', KEYS[2], ARGV[1], 1) \
    if ARGV[2] then return redis.error_reply(ARGV[2]) end";
/// Adds one to each declared key and to each key in `ARGV`, and returns the old values.
const INCREMENT: &str = "local old = {} for _, keys in ipairs({KEYS, ARGV}) do for _, key in ipairs(keys) do \
    table.insert(old, redis.call('GET', key) or '0') redis.call('SET', key, old[#old] + 1) end end return old";

/// Returns the effects of the two commands of a transaction, given the reply to `EXEC`.
fn effects(reply: Value) -> [Effect; 2] {
    match reply {
        Value::Array(replies) => [0, 1].map(|at| replies[at].effect()),
        Value::Null => [Effect::NotApplied; 2],
        reply => [reply.effect(); 2],
    }
}

impl Workload {
    /// Runs `commands` in a transaction, and returns the reply to `EXEC`.
    pub async fn multi<const N: usize>(&mut self, commands: [String; N]) -> Value {
        let commands = [&["MULTI".into()][..], &commands, &["EXEC".into()]].concat();
        self.client.pipeline(&commands).await.remove(N + 1)
    }

    /// Runs `commands` in a transaction, and returns the effect of each.
    pub async fn exec(&mut self, commands: [String; 2]) -> [Effect; 2] {
        effects(self.multi(commands).await)
    }

    fn note_unit(&self, id: u64, effects: [Effect; 2]) {
        effects.into_iter().enumerate().for_each(|(ledger, effect)| self.note_count(ledger, id, effect));
        lock(&self.record).of(self.mode).units.push(id);
    }

    /// Sends a transaction twice under one operation ID, if it succeeds the first time.
    async fn repeated_transaction(&mut self, id: u64) {
        let mut random = [0; 10];
        random[2..].copy_from_slice(&self.client.random.draw().to_be_bytes());
        let multi = format!("TW.ID {} -- MULTI", OpId::new(wall_ms(), random));
        let commands = [multi, self.count(0, id), self.count(1, id), "EXEC".into()];
        let effects = effects(self.client.pipeline(&commands).await.remove(3));
        if effects == [Effect::Applied; 2] {
            self.client.pipeline(&commands).await;
        }
        self.note_unit(id, effects);
    }

    pub async fn transaction(&mut self) {
        let id = self.next_number();
        if self.client.random.chance(200_000) {
            return self.repeated_transaction(id).await;
        }
        let effects = self.exec([0, 1].map(|ledger| self.count(ledger, id))).await;
        self.note_unit(id, effects);
    }

    /// Runs a plain transaction that writes two slots in either order.
    pub async fn spread_transaction(&mut self) {
        let (id, ledgers) = (self.next_number(), *self.client.random.pick(&[[2, 3], [3, 2]]));
        let effects = self.exec(ledgers.map(|ledger| self.count(ledger, id))).await;
        if effects[0] != Effect::Applied && effects[1] != Effect::NotApplied && effects[0] != effects[1] {
            self.report(Excuse::Never, format!("a transaction has gone on after a failure: {effects:?}"));
        }
        ledgers.into_iter().zip(effects).for_each(|(ledger, effect)| self.note_count(ledger, id, effect));
    }

    /// Records the value of a quantity that starts at 0, and that only a fault can change. If the value has changed, returns
    /// the time since which that may have happened. One fault thus excuses one change, and not all later replies.
    fn changed_since(&self, name: &'static str, value: i64, began_us: u64) -> Option<u64> {
        let (before, since_us) = lock(&self.record).invariants.insert(name, (value, began_us)).unwrap_or_default();
        (value != before).then_some(since_us.min(began_us))
    }

    /// Adds two to each of two counters in different slots, to one of them in two steps. Outside the transaction, the counters
    /// are therefore equal and even.
    pub async fn increment_pair(&mut self) {
        let [one, other] = self.client.random.pick(&[["left", "right"], ["right", "left"]]).map(|name| self.key(name));
        let (mut commands, at) = ([(); 3].map(|()| format!("INCR {one}")), self.client.random.below(2) as usize);
        commands[at] = format!("INCRBY {other} 2");
        let (began_us, sign) = (mono_us(), if one < other { 1 } else { -1 });
        let reply = self.multi(commands).await;
        let counts = if let Value::Array(counts) = &reply { counts.get(at).zip(counts.get(2)) } else { None };
        let wrong_since = match counts {
            Some((Value::Integer(first), Value::Integer(last))) => {
                self.changed_since("difference", sign * (first - last), began_us)
            }
            _ => Some(began_us),
        };
        if let Some(since_us) = wrong_since {
            self.report(Excuse::FaultSince(since_us), format!("a transaction on two equal counters got {reply:?}"));
        }
    }

    /// Reads one of the counters of [`Self::increment_pair`] in a transaction.
    pub async fn read_pair(&mut self) {
        let (name, began_us) = (*self.client.random.pick(&["left", "right"]), mono_us());
        let reply = self.multi([format!("GET {}", self.key(name))]).await;
        let parity = reply.texts().first().map(|count| (number(count) % 2) as i64);
        if let Some(since_us) = parity.and_then(|parity| self.changed_since(name, parity, began_us)) {
            self.report(
                Excuse::FaultSince(since_us),
                format!("a transaction has seen {name} in the middle of another: {reply:?}"),
            );
        }
    }

    pub async fn script(&mut self) {
        let (id, [first, second]) = (self.next_number(), [0, 1].map(|ledger| self.key(LEDGERS[ledger])));
        let ending = if self.client.random.chance(300_000) { format!(" \"{OWN_ERROR}\"") } else { String::new() };
        let reply = self.client.ask(&format!("EVAL \"{SCRIPT}\" 2 {first} {second} {id}{ending}")).await;
        self.note_unit(id, [if reply.is_error(OWN_ERROR) { Effect::Applied } else { reply.effect() }; 2]);
    }

    /// Adds one to the counter by a read and a write. Like an asynchronous library, the client ignores the reply to `WATCH`.
    pub async fn watch(&mut self) {
        let (id, counter) = (self.next_number(), self.key(COUNTER));
        let replies = self.client.pipeline(&[format!("WATCH {counter}"), format!("GET {counter}")]).await;
        let [watch, read] = [&replies[0], &replies[1]];
        if read.effect() != Effect::Applied {
            return self.client.disconnect();
        }
        let next = read.texts().first().map_or(0, |text| number(text)) + 1;
        let [_, effect] = self.exec([format!("SET {counter} {next}"), self.count(0, id)]).await;
        if effect == Effect::Applied && watch.effect() != Effect::Applied {
            self.report(Excuse::Never, format!("a transaction has committed after its WATCH got {watch:?}"));
        }
        self.note_count(0, id, effect);
        lock(&self.record).of(self.mode).increments.push(id);
    }

    /// Returns the name of one of `count` counters. Plain counters are in different slots.
    fn any_counter(&mut self, family: &str, count: u64) -> String {
        let (slot, number) = (if self.mode == Mode::Serial { "{a}" } else { "" }, self.client.random.below(count));
        self.key(&format!("{slot}{family}{number}"))
    }

    pub async fn read_counter(&mut self, count: u64) {
        let key = self.any_counter("declared", count);
        self.client.ask(&format!("GET {key}")).await;
    }

    /// Runs a script that reads and writes some counters. A visit can lose an update, so the scripts that compute a key
    /// have counters of their own.
    pub async fn increment(&mut self, count: u64) {
        let (computes, mut keys) = (self.client.random.chance(400_000), Vec::new());
        for _ in 0..self.client.random.between(1, 4) {
            let key = self.any_counter(if computes { "computed" } else { "declared" }, count);
            keys.extend((!keys.contains(&key)).then_some(key));
        }
        let declared = (keys.len() - usize::from(computes)).max(1);
        let began_us = mono_us();
        let reply = self.client.ask(&format!("EVAL \"{INCREMENT}\" {declared} {}", keys.join(" "))).await;
        if reply.effect() != Effect::Applied && self.mode == Mode::Plain {
            self.report(Excuse::FaultSince(began_us), format!("a script on {keys:?} got {reply:?}"));
        }
        for (key, old) in keys.into_iter().zip(reply.texts()).filter(|_| !computes || self.mode == Mode::Serial) {
            let earlier_us = lock(&self.record).overwritten.insert((key.clone(), number(&old)), began_us);
            if let Some(since_us) = earlier_us.map(|earlier_us| earlier_us.min(began_us)) {
                let excuse = if self.mode == Mode::Serial { Excuse::Restore } else { Excuse::FaultSince(since_us) };
                self.report(excuse, format!("two scripts have added one to {key} when it was {old}"));
            }
        }
    }

    /// Counts a request in the current window of a rate limiter.
    pub async fn limit(&mut self) {
        let (key, began_us) = (self.key("limiter"), mono_us());
        let reply = self.multi([format!("SET {key} 0 NX PX 60"), format!("INCR {key}"), format!("PTTL {key}")]).await;
        if let Value::Array(replies) = &reply
            && let Value::Integer(ttl) = replies[2]
            && let Some(since_us) = self.changed_since("limiter", i64::from(ttl == -1), began_us)
            && ttl == -1
        {
            self.report(
                Excuse::DelaySince(since_us),
                format!("{key} expired inside a transaction, and has no expiry: {reply:?}"),
            );
        }
    }
}
