//! A checked load at quorum from one client of each release.
//!
//! In each round a client increments its counter, writes a key that stays, and writes and deletes another key. The
//! old client is the command line of the old release, and the new one is the library. If the cluster has sorted
//! sets, the new client also adds a member to one, and removes every second member again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tidewater::Client;
use tidewater::data::consistency::{Consistency, Level};
use tidewater::data::op::Outcome;
use tidewater::data::sorted::{Range, Selection};
use tokio::task::JoinHandle;

use crate::cluster::{Cli, Cluster, Release, until};

/// The time limit of one write. It is long enough to outlast the failure of a node.
const TIMEOUT_S: u64 = 10;

#[derive(Clone, Copy)]
enum Write {
    Increment,
    /// Writes the key's name as its value, at a sloppy quorum, which produces hints.
    Put,
    /// Like `Put`, at a quorum of owners. A delete removes only the writes that its own quorum has seen.
    PutAtOwners,
    DeleteAtOwners,
}

const SORTED_SET: &str = "New:sorted";

/// The writes of one client, and their outcomes.
#[derive(Default)]
struct Ledger {
    increments: u64,
    /// Increments that may or may not have been applied.
    unknown_increments: u64,
    /// For each key whose last write has a known outcome, true if the key must exist.
    keys: BTreeMap<String, bool>,
    /// The same for the members of the sorted set. Each member is a number, which is also its score.
    members: BTreeMap<u32, bool>,
    writes: u64,
    failures: u64,
}

struct Writer {
    release: Release,
    cli: Cli,
    client: Client,
    writes_sorted_set: bool,
    ledger: Ledger,
}

impl Writer {
    async fn run(mut self, rounds: Arc<AtomicU64>, stop: Arc<AtomicBool>) -> Ledger {
        let release = self.release;
        for number in (0..).take_while(|_| !stop.load(Ordering::Relaxed)) {
            let failures_before = self.ledger.failures;
            match self.write(Write::Increment, &counter_key(release)).await {
                Ok(()) => self.ledger.increments += 1,
                Err(Outcome::Unknown) => self.ledger.unknown_increments += 1,
                Err(Outcome::NotApplied) => {}
            }
            let (kept, deleted) = (format!("{release:?}:kept:{number}"), format!("{release:?}:deleted:{number}"));
            let result = self.write(Write::Put, &kept).await;
            self.expect(kept, result, true);
            if self.write(Write::PutAtOwners, &deleted).await.is_ok() {
                let result = self.write(Write::DeleteAtOwners, &deleted).await;
                self.expect(deleted, result, false);
            }
            if self.writes_sorted_set {
                self.write_member(number).await;
            }
            rounds.fetch_add(u64::from(self.ledger.failures == failures_before), Ordering::Relaxed);
            // Leave CPU time for the nodes' background work.
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        self.ledger
    }

    /// Adds a member to the sorted set, and removes it again if its number is odd.
    async fn write_member(&mut self, number: u32) {
        let at_owners = self.client.with(Consistency { owners_only: true, ..Consistency::default() });
        let mut exists = true;
        let mut result = at_owners.add_to_sorted_set(SORTED_SET, [(number.to_string(), f64::from(number))]).await;
        self.ledger.writes += 1;
        if result.is_ok() && number % 2 == 1 {
            exists = false;
            result = at_owners.remove_from_sorted_set(SORTED_SET, [number.to_string()]).await;
            self.ledger.writes += 1;
        }
        self.ledger.failures += u64::from(result.is_err());
        if !result.as_ref().is_err_and(|error| error.outcome() == Outcome::Unknown) {
            self.ledger.members.insert(number, result.is_ok() == exists);
        }
    }

    /// Records the state of a key after a write that, if applied, makes its existence `exists`.
    fn expect(&mut self, key: String, result: Result<(), Outcome>, exists: bool) {
        if result != Err(Outcome::Unknown) {
            self.ledger.keys.insert(key, result.is_ok() == exists);
        }
    }

    async fn write(&mut self, write: Write, key: &str) -> Result<(), Outcome> {
        let result = match self.release {
            Release::Old => self.write_by_cli(write, key).await,
            Release::New => self.write_by_library(write, key).await,
        };
        self.ledger.writes += 1;
        self.ledger.failures += u64::from(result.is_err());
        result
    }

    async fn write_by_cli(&self, write: Write, key: &str) -> Result<(), Outcome> {
        let line = match write {
            Write::Increment => format!("incr {key}"),
            Write::Put => format!("put {key} {key}"),
            Write::PutAtOwners => format!("put {key} {key} --owners"),
            Write::DeleteAtOwners => format!("del {key} --owners"),
        };
        let output = self.cli.run(Release::Old, &format!("{line} --timeout {TIMEOUT_S}s")).await;
        match output.status.code() {
            // Code 4 means that a retried delete found the key gone.
            Some(0 | 4) => Ok(()),
            Some(1) => Err(Outcome::NotApplied),
            Some(3) => Err(Outcome::Unknown),
            _ => panic!("`{line}`: {output:?}"),
        }
    }

    async fn write_by_library(&self, write: Write, key: &str) -> Result<(), Outcome> {
        let at_owners = self.client.with(Consistency { owners_only: true, ..Consistency::default() });
        let result = match write {
            Write::Increment => self.client.increment(key, 1).await.map(drop),
            Write::Put => self.client.set(key, key.to_owned()).await.map(drop),
            Write::PutAtOwners => at_owners.set(key, key.to_owned()).await.map(drop),
            Write::DeleteAtOwners => at_owners.delete(key).await.map(drop),
        };
        result.map_err(|error| error.outcome())
    }
}

fn counter_key(release: Release) -> String {
    format!("{release:?}:counter")
}

/// The running load.
pub struct Load {
    /// For each client: its release, the number of rounds that it has finished without a failure, and its task.
    writers: Vec<(Release, Arc<AtomicU64>, JoinHandle<Ledger>)>,
    stop: Arc<AtomicBool>,
}

impl Load {
    pub fn start(cluster: &Cluster) -> Self {
        Self::spawn(cluster, false)
    }

    /// Starts the load on a finalized cluster.
    pub fn start_with_sorted_set(cluster: &Cluster) -> Self {
        Self::spawn(cluster, true)
    }

    fn spawn(cluster: &Cluster, has_sorted_sets: bool) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let start = |release| {
            let (cli, client) = (cluster.cli.clone(), cluster.client.within(Duration::from_secs(TIMEOUT_S)));
            let writes_sorted_set = has_sorted_sets && release == Release::New;
            let (writer, rounds) = (
                Writer { release, cli, client, writes_sorted_set, ledger: Ledger::default() },
                Arc::<AtomicU64>::default(),
            );
            (release, rounds.clone(), tokio::spawn(writer.run(rounds, stop.clone())))
        };
        Self { writers: [Release::Old, Release::New].map(start).into(), stop }
    }

    /// Waits until each client has finished several more rounds without a failure.
    pub async fn until_served(&self) {
        for (release, rounds, _) in &self.writers {
            let goal = rounds.load(Ordering::Relaxed) + 3;
            let is_served = async || (rounds.load(Ordering::Relaxed) >= goal).then_some(());
            until(&format!("the {release:?} client is served"), is_served).await;
        }
    }

    /// Stops the load, and checks that no acknowledged write is lost or duplicated, and no deleted key has returned.
    pub async fn stop_and_check(self, cluster: &Cluster) {
        self.stop.store(true, Ordering::Relaxed);
        let mut ledgers = Vec::new();
        for (release, _, task) in self.writers {
            ledgers.push((release, task.await.expect("the client has not panicked")));
        }
        cluster.until_in_sync().await;
        let all_owners = Consistency { read: Level::All, owners_only: true, ..Consistency::default() };
        let reader = cluster.client.with(all_owners).within(Duration::from_secs(TIMEOUT_S));
        let read = async |key: &str| {
            let value = reader.get(key).await.expect("all owners answer").value;
            value.map(|value| String::from_utf8_lossy(&value).into_owned())
        };
        for (release, Ledger { increments, unknown_increments, keys, members, writes, failures }) in ledgers {
            println!("the {release:?} client made {writes} writes, of which {failures} failed");
            let count: u64 = read(&counter_key(release)).await.expect("it exists").parse().expect("a number");
            let allowed = increments..=increments + unknown_increments;
            assert!(allowed.contains(&count), "the {release:?} client's counter is {count}, not in {allowed:?}");
            for (key, exists) in keys {
                assert_eq!(read(&key).await, exists.then(|| key.clone()), "{key}");
            }
            if !members.is_empty() {
                // A range is read from the index by score, so this checks the index as well as the members.
                let range = reader.sorted_range(SORTED_SET, Selection::new(Range::ALL)).await;
                let scores: BTreeMap<_, _> = range.expect("all owners answer").value.into_iter().collect();
                for (number, exists) in members {
                    let score = scores.get(number.to_string().as_bytes()).copied();
                    assert_eq!(score, exists.then_some(f64::from(number)), "member {number}");
                }
            }
        }
    }
}
