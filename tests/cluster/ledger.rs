//! A checked load: clients write strings, counters and sets, and a ledger of their acknowledged writes is audited later.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tidewater::client::Answer;
use tidewater::data::consistency::{Consistency, Level};
use tidewater::{Client, ClientError};
use tokio::task::JoinSet;

/// The number of counters and of sets that the clients share.
const SHARED: usize = 8;
/// The pause between a client's rounds: short enough to keep requests in flight, long enough not to saturate the
/// machine.
const PAUSE: Duration = Duration::from_millis(10);

/// The results that the clients received.
#[derive(Default)]
pub struct Ledger {
    /// True if the clients also delete keys.
    deletes: bool,
    pub stop: AtomicBool,
    pub acknowledged: AtomicU64,
    pub retried: AtomicU64,
    pub errors: Mutex<Vec<String>>,
    /// The last acknowledged value of each string key, or `None` if it was deleted. Each key has a single writer.
    registers: Mutex<BTreeMap<String, Option<String>>>,
    counters: Mutex<BTreeMap<String, i64>>,
    sets: Mutex<BTreeMap<String, BTreeSet<String>>>,
}

impl Ledger {
    pub fn with_deletes() -> Self {
        Self { deletes: true, ..Self::default() }
    }

    /// Sends a write until it is acknowledged, and records each error. A repetition has the same operation ID, so the
    /// write takes effect exactly once.
    async fn write<T, F>(&self, what: &str, mut client: Client, send: impl Fn(Client) -> F)
    where
        F: Future<Output = Result<Answer<T>, ClientError>>,
    {
        loop {
            match send(client.clone()).await {
                Ok(answer) => {
                    self.acknowledged.fetch_add(1, Ordering::Relaxed);
                    self.retried.fetch_add(u64::from(answer.attempts > 1), Ordering::Relaxed);
                    return;
                }
                Err(error) => {
                    self.errors.lock().expect("no panic under it").push(format!("{what}: {error}"));
                    client = error.op_id().map_or(client.clone(), |op_id| client.named(op_id));
                    tokio::time::sleep(PAUSE * 10).await;
                }
            }
        }
    }

    pub async fn write_until_stopped(&self, client: Client, number: usize) {
        let shared = number % SHARED;
        let (counter, set) = (&format!("counter:{shared}"), &format!("set:{shared}"));
        for round in 0_u64.. {
            if self.stop.load(Ordering::Relaxed) {
                return;
            }
            // Mostly overwrite one key; every fourth round create a new one.
            let key = &if round % 4 == 0 { format!("new:{number}:{round}") } else { format!("last:{number}") };
            let value = &format!("{number} in round {round}");
            self.write("set", client.clone(), |client| async move { client.set(key, value.clone()).await }).await;
            self.registers.lock().expect("no panic under it").insert(key.clone(), Some(value.clone()));
            if self.deletes && round % 16 == 0 {
                // The key was written half of the run ago, and so often under another layout.
                let key = &format!("new:{number}:{}", round / 2);
                self.write("delete", client.clone(), |client| async move { client.delete(key).await }).await;
                self.registers.lock().expect("no panic under it").insert(key.clone(), None);
            }
            let (by, op_id) = (1 + (round % 3) as i64, Client::new_op_id());
            let increment = |client: Client| async move { client.increment(counter, by).await };
            self.write("increment", client.freshly_named(op_id), increment).await;
            *self.counters.lock().expect("no panic under it").entry(counter.clone()).or_default() += by;
            if round % 5 == 0 {
                // Simulate a retry after a lost reply, which must not count twice.
                self.write("increment again", client.named(op_id), increment).await;
            }
            let member = &format!("{number}-{round}");
            self.write("add", client.clone(), |client| async move { client.add_to_set(set, [member]).await }).await;
            self.sets.lock().expect("no panic under it").entry(set.clone()).or_default().insert(member.clone());
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Reads every key from all owners and returns the differences from the acknowledged writes.
    pub async fn audit(&self, client: &Client) -> Vec<String> {
        let all = client.with(Consistency { read: Level::All, ..Consistency::default() });
        let mut wrong = Vec::new();
        let registers = self.registers.lock().expect("no panic under it").clone();
        let counters = self.counters.lock().expect("no panic under it").clone();
        let sets = self.sets.lock().expect("no panic under it").clone();
        let mut reads = JoinSet::new();
        for (key, value) in registers {
            while reads.len() >= 64 {
                wrong.extend(reads.join_next().await.expect("there are some").expect("no panic"));
            }
            let all = all.clone();
            reads.spawn(async move {
                let found = all.get(&key).await.map(|answer| (answer.value, answer.receipt.disagreed.len()));
                match found {
                    Ok((Some(found), 0)) if value.as_ref().is_some_and(|value| found == value) => None,
                    // Each owner garbage-collects a tombstone in its own time, so their rows may differ.
                    Ok((None, _)) if value.is_none() => None,
                    other => Some(format!("{key}: {other:?} instead of {value:?}")),
                }
            });
        }
        while let Some(read) = reads.join_next().await {
            wrong.extend(read.expect("no panic"));
        }
        for (key, sum) in counters {
            let found = all.get(&key).await.expect("it answers");
            let text = found.value.map(|value| String::from_utf8_lossy(&value).into_owned());
            if text.as_deref() != Some(&sum.to_string()) || !found.receipt.disagreed.is_empty() {
                wrong.push(format!("{key}: {text:?} instead of {sum}, disagreed {}", found.receipt.disagreed.len()));
            }
        }
        for (key, members) in sets {
            let found = all.set_members(&key).await.expect("it answers");
            let names: BTreeSet<String> =
                found.value.iter().map(|member| String::from_utf8_lossy(member).into_owned()).collect();
            if names != members || !found.receipt.disagreed.is_empty() {
                let (lost, more) = (members.difference(&names).count(), names.difference(&members).count());
                wrong.push(format!("{key}: {lost} of {} lost, {more} unexpected", members.len()));
            }
        }
        wrong
    }
}
