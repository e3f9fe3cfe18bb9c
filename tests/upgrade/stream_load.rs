//! A checked load of streams and consumer groups, with one Redis client for each stream.
//!
//! In each round a client adds the round's number to its stream, and consumes the stream through the next node. Each
//! round begins at another node.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tidewater::Client;

use crate::cluster::{Cluster, NODES};
use crate::common::{Rounds, Workers};
use crate::failover::Failover;

#[derive(Clone, Copy, PartialEq)]
enum Producer {
    /// `XADD` has an operation ID, so one entry stays after a repetition.
    Command,
    /// A repetition of the script may add a further entry.
    Script,
}

/// Each client's stream and producer. The test sets a policy for the prefix `serial:`.
const CLIENTS: [(&str, Producer); 4] = [
    ("stream:commands", Producer::Command),
    ("stream:scripts", Producer::Script),
    ("serial:stream:commands", Producer::Command),
    ("serial:stream:scripts", Producer::Script),
];
const OPTIONS: &str = "TW.CONSISTENCY OWNERS yes TIMEOUT 10000";
/// The script has no spaces, because they separate the arguments.
const SCRIPT: &str = "return(redis.call('XADD',KEYS[1],'*','round',ARGV[1]))";

#[derive(Default)]
struct History {
    /// The number of attempts that each round needed to add its entry.
    attempts: Vec<usize>,
    /// The rounds whose entries the group has delivered.
    delivered: BTreeSet<usize>,
}

fn is_entry_id(word: &str) -> bool {
    word.split_once('-').is_some_and(|(ms, _)| ms.parse::<u64>().is_ok())
}

/// Returns the rounds of the entries in a reply.
fn rounds_in(reply: &str) -> Vec<usize> {
    reply.split(' ').filter_map(|word| word.parse().ok()).collect()
}

async fn send(nodes: &Failover, command: String, first: usize) -> (usize, String) {
    nodes.send(&[OPTIONS.to_owned(), command], first).await
}

/// Reads and acknowledges the new entries, and then those that a failed read has left pending. Returns their rounds.
async fn consume(nodes: &Failover, key: &str, first: usize) -> Vec<usize> {
    let mut delivered = Vec::new();
    for start in [">", "0"] {
        let (_, reply) = send(nodes, format!("XREADGROUP GROUP workers ada STREAMS {key} {start}"), first).await;
        assert!(reply == "nil" || reply.starts_with(key), "XREADGROUP of {key}: {reply}");
        delivered.extend(rounds_in(&reply));
        let ids = reply.split(' ').filter(|word| is_entry_id(word)).collect::<Vec<_>>().join(" ");
        if !ids.is_empty() {
            let (_, count) = send(nodes, format!("XACK {key} workers {ids}"), first + 1).await;
            assert!(count.parse::<usize>().is_ok(), "XACK of {key}: {count}");
        }
    }
    delivered
}

async fn run(nodes: Failover, key: &'static str, producer: Producer, rounds: Arc<Rounds>) -> History {
    let mut history = History::default();
    for round in rounds.numbers() {
        let command = match producer {
            Producer::Command => format!("TW.ID {} -- XADD {key} * round {round}", Client::new_op_id()),
            Producer::Script => format!("EVAL {SCRIPT} 1 {key} {round}"),
        };
        let (attempts, id) = send(&nodes, command, round as usize).await;
        assert!(is_entry_id(&id), "round {round} of {key}: {id}");
        history.attempts.push(attempts);
        history.delivered.extend(consume(&nodes, key, round as usize + 1).await);
        rounds.finish(true, Duration::from_millis(200)).await;
    }
    history
}

/// The running load.
pub struct StreamLoad(Workers<History>);

impl StreamLoad {
    pub async fn start(cluster: &Cluster) -> Self {
        let (mut resp, mut clients) = (cluster.resp(1).await, Workers::default());
        for (key, producer) in CLIENTS {
            let create = format!("XGROUP CREATE {key} workers $ MKSTREAM");
            resp.expect(&[(OPTIONS, "OK"), (create.as_str(), "OK")]).await;
            clients.spawn(|rounds| run(Failover::new(cluster), key, producer, rounds));
        }
        Self(clients)
    }

    /// Waits until each client has finished its current round, and then one that began at each node.
    pub async fn until_served(&self) {
        self.0.until_served(1 + NODES.len() as u64).await;
    }

    pub async fn stop(self) -> StreamHistories {
        StreamHistories(self.0.stop().await)
    }
}

/// The additions and deliveries of a stopped load, in the order of [`CLIENTS`].
pub struct StreamHistories(Vec<History>);

impl StreamHistories {
    /// Checks that each round has an entry, and no more entries than its producer allows, and that the group has delivered
    /// every round. The cluster must be in sync.
    pub async fn check(self, cluster: &Cluster) {
        let (nodes, mut resp) = (Failover::new(cluster), cluster.resp(1).await);
        resp.expect(&[("TW.CONSISTENCY READ all OWNERS yes TIMEOUT 10000", "OK")]).await;
        for ((key, producer), History { attempts, mut delivered }) in CLIENTS.into_iter().zip(self.0) {
            println!(
                "the client of {key} added {} entries in {} attempts",
                attempts.len(),
                attempts.iter().sum::<usize>()
            );
            let stored = rounds_in(&resp.call(&format!("XRANGE {key} - +")).await);
            for (round, &sent) in attempts.iter().enumerate() {
                let count = stored.iter().filter(|stored| **stored == round).count();
                let allowed = 1..=if producer == Producer::Script { sent } else { 1 };
                assert!(allowed.contains(&count), "round {round} has {count} entries in {key}, not {allowed:?}");
            }
            // A failover can reorder a plain stream, and a script's failed attempt can run late.
            if key.starts_with("serial:") && producer == Producer::Command {
                assert!(stored.is_sorted(), "the order of {key}: {stored:?}");
            }
            delivered.extend(consume(&nodes, key, 0).await);
            assert_eq!(delivered, BTreeSet::from_iter(0..attempts.len()), "the deliveries of {key}");
            let pending = resp.call(&format!("XPENDING {key} workers")).await;
            assert!(pending.starts_with("0 "), "the pending entries of {key}: {pending}");
        }
    }
}
