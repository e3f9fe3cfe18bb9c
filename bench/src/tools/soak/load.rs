//! Sends the patterns' steps through all nodes at a fixed rate, and checks the live data.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::iter;
use std::time::Duration;

use futures_util::stream;
use tidewater::data::id::mix64;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::patterns::{Key, Pattern, SHORT_TTL};
use super::results::LiveData;
use crate::cluster::Outcome;
use crate::each;
use crate::target::wire::Wire;
use crate::tools::pipeline::{self, words};

const WORKERS: usize = 8;
/// A node that takes longer than this to answer a new connection is still starting.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
const STEP_TIMEOUT: Duration = Duration::from_secs(30);
/// The prefix of the unmeasured commands that fill and check the keys.
const AT_ALL_OWNERS: &str = "TW.WITH READ all WRITE all TIMEOUT 10000 --";

/// The outcome of the steps that one pattern sent in a row.
#[derive(Default)]
pub(super) struct Turn {
    pub(super) commands: u64,
    pub(super) latencies_us: Vec<f64>,
    /// The number of failed steps by error code.
    pub(super) errors: BTreeMap<String, u64>,
}

pub(super) struct Load {
    workers: Vec<Worker>,
    /// The idle keys of each pattern. A worker removes a key during its step, so a key has one writer at a time.
    keys: Vec<RefCell<VecDeque<Key>>>,
    began: Instant,
    rate: f64,
    sent: u64,
}

impl Load {
    /// Fills the keys of `patterns`, and starts the schedule of `rate` commands per second.
    pub(super) async fn start(addresses: &[String], patterns: &[Pattern], rate: f64) -> Outcome<Self> {
        let worker = |_| Worker { nodes: addresses.iter().map(|address| (address.clone(), None)).collect() };
        let mut workers: Vec<Worker> = (0..WORKERS).map(worker).collect();
        let keys_of = |pattern: &Pattern| (0..pattern.key_count()).map(|number| Key::new(*pattern, number)).collect();
        let keys: Vec<VecDeque<Key>> = patterns.iter().map(keys_of).collect();
        let fill = each::deal(&mut workers, keys.iter().flatten(), async |worker, key| {
            for command in key.refill() {
                worker.ask_all_owners(&command).await?;
            }
            Ok(())
        });
        fill.await.map_err(|error| format!("cannot fill the keys: {error}"))?;
        Ok(Self { workers, keys: keys.into_iter().map(RefCell::new).collect(), began: Instant::now(), rate, sent: 0 })
    }

    /// The time by which the load is behind its schedule.
    pub(super) fn lag(&self) -> Duration {
        self.began.elapsed().saturating_sub(Duration::from_secs_f64(self.sent as f64 / self.rate))
    }

    /// Sends all commands that are due before `until`, using the pattern at index `pattern`. Late steps are not
    /// skipped, because that would give a slow pattern less weight.
    pub(super) async fn turn(&mut self, pattern: usize, until: Duration) -> Outcome<Turn> {
        let (turn, keys) = (RefCell::new(Turn::default()), &self.keys[pattern]);
        let steps = iter::from_fn(|| {
            let (number, due) = (self.sent, Duration::from_secs_f64(self.sent as f64 / self.rate));
            let mut key = if due < until { keys.borrow_mut().pop_front()? } else { return None };
            let commands = key.step();
            self.sent += commands.len() as u64;
            Some(Ok((number, self.began + due, key, commands)))
        });
        each::drive(&mut self.workers, stream::iter(steps), async |worker, (number, due, mut key, commands)| {
            sleep_until(due).await;
            let sent_at = Instant::now();
            let outcome = worker.send(usize::from(mix64(number) as u16), &commands).await;
            key.uncertain = outcome.is_err();
            keys.borrow_mut().push_back(key);
            let mut turn = turn.borrow_mut();
            turn.commands += commands.len() as u64;
            match outcome {
                Ok(_) => turn.latencies_us.push(sent_at.elapsed().as_micros() as f64),
                Err(error) => *turn.errors.entry(words(&error).remove(0)).or_default() += 1,
            }
            Ok(())
        })
        .await?;
        Ok(turn.into_inner())
    }

    /// Closes the connections to the node at index `node`.
    pub(super) fn disconnect(&mut self, node: usize) {
        self.workers.iter_mut().for_each(|worker| worker.nodes[node].1 = None);
    }

    /// Compares every key's size, and the number of keys, with what the patterns should have left.
    pub(super) async fn check(mut self) -> Outcome<LiveData> {
        let worker = &mut self.workers[0];
        let mut checks = Vec::new();
        for mut key in self.keys.into_iter().flat_map(RefCell::into_inner) {
            if key.uncertain {
                worker.send(0, &key.step()).await?;
            }
            checks.extend(key.check());
        }
        sleep(SHORT_TTL).await;
        let mut live = LiveData { keys: checks.len() as u64, differences: Vec::new() };
        checks.push(("DBSIZE".to_owned(), live.keys));
        for (command, expected) in checks {
            let reply = worker.ask_all_owners(&command).await.map_err(|error| format!("{command}: {error}"))?;
            if reply != expected.to_string() {
                live.differences.push(format!("{command} returned {reply} instead of {expected}"));
            }
        }
        Ok(live)
    }
}

/// A client with the address of each node and, once it has used the node, a connection.
struct Worker {
    nodes: Vec<(String, Option<Wire>)>,
}

impl Worker {
    async fn ask_all_owners(&mut self, command: &str) -> Result<String, String> {
        self.send(0, &[format!("{AT_ALL_OWNERS} {command}")]).await
    }

    /// Pipelines `commands` to the node that `choice` selects, or to the next node that is up. Returns the last reply
    /// or the first error.
    async fn send(&mut self, choice: usize, commands: &[String]) -> Result<String, String> {
        let (count, commands) = (self.nodes.len(), Vec::from_iter(commands.iter().map(|line| words(line))));
        let attempts = async {
            let mut at = choice % count;
            loop {
                let (address, idle) = &mut self.nodes[at];
                if idle.is_none() {
                    *idle = connect(address).await;
                }
                if let Some(mut wire) = idle.take() {
                    let reply = pipeline::send(&mut wire, &commands, false).await;
                    *idle = reply.is_ok().then_some(wire);
                    return reply.map_err(|error| format!("DISCONNECTED {error}"))?;
                }
                at = (at + 1) % count;
                sleep(Duration::from_millis(1)).await;
            }
        };
        timeout(STEP_TIMEOUT, attempts).await.map_err(|_| format!("UNANSWERED for {STEP_TIMEOUT:?}"))?
    }
}

/// Returns a connection if the node at `address` answers.
async fn connect(address: &str) -> Option<Wire> {
    let open = async {
        let mut wire = Wire::open(address).await.ok()?;
        wire.ask_text(&[b"PING"]).await.ok()?.ok()?;
        Some(wire)
    };
    timeout(CONNECT_TIMEOUT, open).await.ok()?
}
