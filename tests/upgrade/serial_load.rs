//! A checked load of serial commands and lists, from one Redis client on each node.
//!
//! In each round a client draws a number from a serial counter, and pushes it to a serial list and to a plain one. It
//! sends each write with an operation ID until a node answers, and then once more to the next node, which may have been
//! upgraded meanwhile. That node must repeat the first reply. Every write thus takes effect exactly once.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tidewater::Client;

use crate::cluster::{Cluster, NODES};
use crate::common::{Rounds, Workers};
use crate::failover::Failover;

/// The prefix of the keys that need a serial policy.
pub const PREFIX: &str = "serial:";
const COUNTER: &str = "serial:counter";
const SERIAL_LIST: &str = "serial:jobs";
/// The prefix of each client's own plain list.
const PLAIN_LIST: &str = "jobs:";

struct Writer {
    /// The index of the node that gets each write first.
    home: usize,
    nodes: Failover,
}

impl Writer {
    /// Returns the numbers that the client has drawn.
    async fn run(self, rounds: Arc<Rounds>) -> Vec<u64> {
        let mut numbers = Vec::new();
        for _ in rounds.numbers() {
            let number = self.write(&format!("INCR {COUNTER}")).await;
            numbers.push(number);
            self.write(&format!("RPUSH {SERIAL_LIST} {number}")).await;
            self.write(&format!("RPUSH {PLAIN_LIST}{} {number}", self.home)).await;
            rounds.finish(true, Duration::from_millis(200)).await;
        }
        numbers
    }

    /// Sends a write until two nodes have answered it, and returns its reply.
    async fn write(&self, command: &str) -> u64 {
        let id = Client::new_op_id();
        let lines = [format!("TW.WITH OWNERS yes TIMEOUT 10000 -- TW.ID {id} -- {command}")];
        let (attempts, first) = self.nodes.send(&lines, self.home).await;
        let (_, second) = self.nodes.send(&lines, self.home + attempts).await;
        assert_eq!(first, second, "the replies to {lines:?}");
        first.parse().unwrap_or_else(|_| panic!("{lines:?}: {first}"))
    }
}

/// The running load.
pub struct SerialLoad(Workers<Vec<u64>>);

impl SerialLoad {
    pub fn start(cluster: &Cluster) -> Self {
        let mut writers = Workers::default();
        for home in 0..NODES.len() {
            let writer = Writer { home, nodes: Failover::new(cluster) };
            writers.spawn(|rounds| writer.run(rounds));
        }
        Self(writers)
    }

    /// Waits until each client has begun and finished another round.
    pub async fn until_served(&self) {
        self.0.until_served(2).await;
    }

    /// Stops the load, and checks that each number was drawn once, and is once in each list, in its client's order.
    pub async fn stop_and_check(self, cluster: &Cluster) {
        let drawn = self.0.stop().await;
        let count = drawn.concat().len();
        println!("the serial clients drew {count} numbers");
        assert_eq!(BTreeSet::from_iter(drawn.concat()), (1..=count as u64).collect(), "the drawn numbers");
        let mut resp = cluster.resp(1).await;
        resp.expect(&[("TW.CONSISTENCY READ all OWNERS yes TIMEOUT 10000", "OK")]).await;
        resp.expect(&[(&format!("GET {COUNTER}"), &count.to_string())]).await;
        let mut read = async |key: &str| -> Vec<u64> {
            let elements = resp.call(&format!("LRANGE {key} 0 -1")).await;
            elements.split(' ').map(|element| element.parse().expect(element)).collect()
        };
        let shared = read(SERIAL_LIST).await;
        assert_eq!(shared.len(), count, "the length of {SERIAL_LIST}");
        for (home, numbers) in drawn.into_iter().enumerate() {
            assert!(numbers.is_sorted(), "the counter went back: {numbers:?}");
            let own: Vec<u64> = shared.iter().copied().filter(|number| numbers.contains(number)).collect();
            assert_eq!(own, numbers, "the elements of client {home} in {SERIAL_LIST}");
            assert_eq!(read(&format!("{PLAIN_LIST}{home}")).await, numbers, "the plain list of client {home}");
        }
    }
}
