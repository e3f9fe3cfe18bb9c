//! A checked load: clients write strings, counters, sets and sorted sets at quorum, and record each write in a ledger.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use tidewater::data::consistency::Consistency;
use tidewater::data::op::Outcome;
use tidewater::{Client, ClientError, ClientOptions};

use super::ledger::{Entry, Ledger, Write};
use super::{Cli, Cluster, Rounds, WAIT_MAX, Workers, until};

/// The number of counters and of sets that the clients share.
const SHARED: u32 = 8;
/// The pause between a client's rounds, which is short enough to keep requests in flight.
const PAUSE: Duration = Duration::from_millis(10);
/// The default time limit of one write. It is long enough to outlast the failure of a node.
const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy)]
pub enum Collection {
    Set,
    /// Only the library's clients write this type.
    SortedSet,
}

#[derive(Clone, Default)]
pub struct Workload {
    pub clients: u32,
    pub timeout: Option<Duration>,
    pub consistency: Consistency,
    /// If set, the clients also write keys that they delete again, with this consistency. A delete may miss
    /// a write that a fallback node acknowledged, so a test with faults needs `owners_only` here.
    pub deletes: Option<Consistency>,
    /// The collection that the deletes cover besides strings.
    pub collection: Option<Collection>,
    /// If true, a client repeats each failed write, and some acknowledged increments, with the same operation ID.
    pub repeats: bool,
    /// If set, client 0 writes through this command line instead of the library.
    pub cli: Option<Cli>,
}

/// The running load.
pub struct Load {
    pub clients: Workers<()>,
    ledger: Arc<Mutex<Ledger>>,
}

impl Load {
    pub async fn start(cluster: &Cluster, mut workload: Workload) -> Self {
        let (timeout, consistency) = (workload.timeout.unwrap_or(TIMEOUT), workload.consistency);
        let connect = |_| Client::connect(ClientOptions { timeout, consistency, ..cluster.client_options() });
        let clients = try_join_all((0..workload.clients).map(connect)).await.expect("a node answers");
        let mut load = Self { clients: Workers::default(), ledger: Arc::default() };
        for (number, client) in (0..).zip(clients) {
            let workload = Workload { cli: workload.cli.take(), ..workload.clone() };
            let writer = Writer { workload, ledger: load.ledger.clone(), has_failed: false };
            load.clients.spawn(|rounds| writer.run(client, number, rounds));
        }
        load
    }

    pub fn acknowledged(&self) -> u64 {
        self.ledger.lock().unwrap().acknowledged
    }

    /// Waits until the cluster has acknowledged some more writes.
    pub async fn goes_on(&self) {
        let goal = self.acknowledged() + 200;
        until("writes are acknowledged", WAIT_MAX * 3, async || self.acknowledged() > goal).await;
    }

    pub async fn stop(self) -> Ledger {
        self.clients.stop().await;
        std::mem::take(&mut self.ledger.lock().unwrap())
    }

    /// Stops the load, waits until the cluster is in sync, and audits every key.
    pub async fn stop_and_audit(self, cluster: &Cluster) -> Ledger {
        let (ledger, client) = (self.stop().await, cluster.client().await.within(TIMEOUT));
        println!("the load had {} acknowledged writes and {} errors", ledger.acknowledged, ledger.errors.len());
        cluster.until_in_sync(&client).await;
        ledger.audit(&client).await;
        ledger
    }
}

struct Writer {
    workload: Workload,
    ledger: Arc<Mutex<Ledger>>,
    /// True if a write of the current round has failed.
    has_failed: bool,
}

impl Writer {
    async fn run(mut self, client: Client, number: u32, rounds: Arc<Rounds>) {
        let (counter, set) = (format!("counter:{}", number % SHARED), format!("set:{}", number % SHARED));
        let Workload { clients, consistency, deletes, repeats, collection, .. } = self.workload;
        for round in rounds.numbers() {
            let unique = round * clients + number;
            self.write(&client, consistency, &format!("kept:{unique}"), Write::Put(unique)).await;
            self.write(&client, consistency, &format!("last:{number}"), Write::Put(unique)).await;
            let (increment, op_id) = (Write::Increment(1 + round % 3), Client::new_op_id());
            let counting = if repeats { client.freshly_named(op_id) } else { client.clone() };
            self.write(&counting, consistency, &counter, increment).await;
            if repeats && round % 5 == 0 {
                // This simulates a retry after a lost reply, which must not count twice.
                self.send(client.named(op_id), &counter, increment).await.expect("it is repeated until it succeeds");
            }
            self.write(&client, consistency, &set, Write::Add(unique)).await;
            if let Some(consistency) = deletes {
                // An odd round deletes its own writes. Every fourth round deletes those from half of the run ago, which
                // often had another layout or release.
                let victim = if round % 2 == 1 { Some(round) } else { (round % 4 == 0).then_some(round / 2) };
                let added = (round, [Write::Put(unique), Write::Add(round), Write::AddSorted(round)]);
                let removed =
                    victim.map(|round| (round, [Write::Delete, Write::Remove(round), Write::RemoveSorted(round)]));
                for (round, [string, member, sorted]) in std::iter::once(added).chain(removed) {
                    self.write(&client, consistency, &format!("brief:{number}:{round}"), string).await;
                    let write = match collection {
                        Some(Collection::Set) => member,
                        Some(Collection::SortedSet) if self.workload.cli.is_none() => sorted,
                        _ => continue,
                    };
                    self.write(&client, consistency, &format!("members:{number}"), write).await;
                }
            }
            rounds.finish(!std::mem::take(&mut self.has_failed), PAUSE).await;
        }
        client.close();
    }

    /// Sends a write, and records its outcome.
    async fn write(&mut self, client: &Client, consistency: Consistency, key: &str, write: Write) {
        let began = Instant::now();
        let result = match &self.workload.cli {
            Some(cli) => self.send_by_cli(cli, consistency.owners_only, key, write).await,
            None if consistency == self.workload.consistency => self.send(client.clone(), key, write).await,
            None => self.send(client.with(consistency), key, write).await,
        };
        self.has_failed |= result.is_err();
        let mut ledger = self.ledger.lock().unwrap();
        ledger.acknowledged += u64::from(result.is_ok());
        ledger.keys.entry(key.to_owned()).or_default().push(Entry { write, during: began..Instant::now(), result });
    }

    async fn send(&self, mut client: Client, key: &str, write: Write) -> Result<(), Outcome> {
        loop {
            let error = match call(&client, key, write).await {
                Ok(is_retried) => {
                    self.ledger.lock().unwrap().retried += u64::from(is_retried);
                    return Ok(());
                }
                Err(error) => error,
            };
            self.ledger.lock().unwrap().errors.push(format!("{write:?} of {key}: {error}"));
            if !self.workload.repeats {
                return Err(error.outcome());
            }
            client = error.op_id().map_or(client.clone(), |op_id| client.named(op_id));
            tokio::time::sleep(PAUSE * 10).await;
        }
    }

    async fn send_by_cli(&self, cli: &Cli, owners_only: bool, key: &str, write: Write) -> Result<(), Outcome> {
        let line = match write {
            Write::Put(value) => format!("put {key} {value}"),
            Write::Delete => format!("del {key}"),
            Write::Increment(by) => format!("incr {key} {by}"),
            Write::Add(member) => format!("sadd {key} {member}"),
            Write::Remove(member) => format!("srem {key} {member}"),
            Write::AddSorted(_) | Write::RemoveSorted(_) => unreachable!("only the library writes sorted sets"),
        };
        let (timeout, owners) = (self.workload.timeout.unwrap_or(TIMEOUT), if owners_only { " --owners" } else { "" });
        let output = cli.run(&format!("{line} --timeout {}ms{owners}", timeout.as_millis())).await;
        let outcome = match output.code {
            // Code 4 means that a delete found the key gone.
            0 | 4 => return Ok(()),
            1 => Outcome::NotApplied,
            3 => Outcome::Unknown,
            _ => panic!("`{line}`: {output:?}"),
        };
        self.ledger.lock().unwrap().errors.push(format!("`{line}`: {}", output.err));
        Err(outcome)
    }
}

/// Calls the client library once. Returns true if the library needed several attempts.
async fn call(client: &Client, key: &str, write: Write) -> Result<bool, ClientError> {
    let attempts = match write {
        Write::Put(value) => client.set(key, value.to_string()).await?.attempts,
        Write::Delete => client.delete(key).await?.attempts,
        Write::Increment(by) => client.increment(key, i64::from(by)).await?.attempts,
        Write::Add(member) => client.add_to_set(key, [member.to_string()]).await?.attempts,
        Write::Remove(member) => client.remove_from_set(key, [member.to_string()]).await?.attempts,
        Write::AddSorted(member) => {
            client.add_to_sorted_set(key, [(member.to_string(), f64::from(member))]).await?.attempts
        }
        Write::RemoveSorted(member) => client.remove_from_sorted_set(key, [member.to_string()]).await?.attempts,
    };
    Ok(attempts > 1)
}
