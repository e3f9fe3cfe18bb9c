//! A checked load of the data types that every release has, from one Redis client on each node.
//!
//! A client repeats each write until a node acknowledges it, so the final contents of its keys are known exactly. Only an
//! increment may end with an unknown outcome, because the oldest release stores no reply for its retry.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tidewater::Client;

use crate::cluster::{Cluster, NODES};
use crate::common::{Rounds, Workers};
use crate::failover::Failover;

/// The expiry of every key with a TTL: 1 January 2200.
const EXPIRY_MS: &str = "7258118400000";

#[derive(Default)]
struct History {
    rounds: u32,
    /// The number of increments that may have taken effect or not.
    unknown_increments: u32,
    /// The rounds whose string, member and field the client has deleted.
    deleted: BTreeSet<u32>,
}

async fn run(nodes: Failover, home: usize, rounds: Arc<Rounds>) -> History {
    // Returns true if the first attempt succeeded.
    let write = async |owners_only: &str, command: String| {
        let lines = [format!("TW.CONSISTENCY OWNERS {owners_only} TIMEOUT 10000"), command];
        let (attempts, reply) = nodes.send(&lines, home).await;
        assert!(reply == "OK" || reply.parse::<u64>().is_ok(), "{lines:?}: {reply}");
        attempts == 1
    };
    let (mut history, mut deletable) = (History::default(), BTreeSet::new());
    for round in rounds.numbers() {
        // These sloppy quorums produce hints while a node is down.
        write("no", format!("SET kept:{home}:{round} {round} PXAT {EXPIRY_MS}")).await;
        let increment = [format!("TW.WITH TIMEOUT 10000 -- TW.ID {} -- INCR counter:{home}", Client::new_op_id())];
        let (_, reply) = nodes.send_until_timeout(&increment, home).await;
        assert!(reply == "TIMEOUT" || reply.parse::<u32>().is_ok(), "{increment:?}: {reply}");
        history.unknown_increments += u32::from(reply == "TIMEOUT");
        let is_added_once = write("yes", format!("SET brief:{home}:{round} {round}")).await
            & write("yes", format!("SADD members:{home} {round}")).await
            & write("yes", format!("HSET fields:{home} {round} {round}")).await;
        // A removal may miss a failed attempt of an addition.
        if is_added_once {
            deletable.insert(round);
        }
        // An odd round deletes its own writes. Every fourth round deletes those from half of the run ago, which the old
        // release has often stored.
        let victim = if round % 2 == 1 { Some(round) } else { (round % 4 == 0).then_some(round / 2) };
        if let Some(victim) = victim.filter(|victim| deletable.remove(victim)) {
            write("yes", format!("DEL brief:{home}:{victim}")).await;
            write("yes", format!("SREM members:{home} {victim}")).await;
            write("yes", format!("HDEL fields:{home} {victim}")).await;
            history.deleted.insert(victim);
        }
        history.rounds += 1;
        rounds.finish(true, Duration::from_millis(10)).await;
    }
    history
}

/// The running load.
pub struct PlainLoad(Workers<History>);

impl PlainLoad {
    pub fn start(cluster: &Cluster) -> Self {
        let mut clients = Workers::default();
        for home in 0..NODES.len() {
            clients.spawn(|rounds| run(Failover::new(cluster), home, rounds));
        }
        Self(clients)
    }

    /// Waits until each client has finished enough further rounds to write to most partitions.
    pub async fn until_served(&self) {
        self.0.until_served(20).await;
    }

    pub async fn stop(self) -> PlainHistories {
        PlainHistories(self.0.stop().await)
    }
}

/// The writes of a stopped load, in the order of the clients.
pub struct PlainHistories(Vec<History>);

impl PlainHistories {
    /// Checks that every write took effect once, and that no deleted value has returned. The cluster must be in sync.
    pub async fn check(self, cluster: &Cluster) {
        for (home, History { rounds, unknown_increments, deleted }) in self.0.into_iter().enumerate() {
            println!("plain client {home} ran {rounds} rounds, and deleted the writes of {}", deleted.len());
            let mut resp = cluster.resp(NODES[home]).await;
            resp.expect(&[("TW.CONSISTENCY READ all OWNERS yes TIMEOUT 10000", "OK")]).await;
            let count: u32 = resp.call(&format!("GET counter:{home}")).await.parse().expect("a number");
            let allowed = rounds - unknown_increments..=rounds;
            assert!(allowed.contains(&count), "counter:{home} is {count}, not in {allowed:?}");
            for round in 0..rounds {
                let number = round.to_string();
                let (value, is_member) = if deleted.contains(&round) { ("nil", "0") } else { (&number[..], "1") };
                resp.expect(&[
                    (&format!("GET kept:{home}:{round}"), &number),
                    (&format!("PEXPIRETIME kept:{home}:{round}"), EXPIRY_MS),
                    (&format!("GET brief:{home}:{round}"), value),
                    (&format!("HGET fields:{home} {round}"), value),
                    (&format!("SISMEMBER members:{home} {round}"), is_member),
                ])
                .await;
            }
        }
    }
}
