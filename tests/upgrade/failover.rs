//! A Redis client that repeats its commands at the next node after a fault.

use std::time::{Duration, Instant};

use redis::RedisResult;

use crate::cluster::{Cluster, NODES, WAIT_MAX};
use crate::resp::Resp;

/// The error codes of a command that a fault has stopped.
const FAILURES: [&str; 6] = ["NOREPLICAS", "TIMEOUT", "DISCONNECTED", "OVERLOADED", "STOPPING", "OUTOFSERVICE"];

pub struct Failover([String; NODES.len()]);

impl Failover {
    pub fn new(cluster: &Cluster) -> Self {
        Self(NODES.map(|node| cluster.nodes.node(node).resp.clone()))
    }

    /// Sends `lines` to the nodes in turn, starting at the index `first`, until the last line's reply has no failure.
    /// Returns the number of attempts, and that reply.
    pub async fn send(&self, lines: &[String], first: usize) -> (usize, String) {
        self.send_despite(&FAILURES, lines, first).await
    }

    /// Like [`Self::send`], but returns `TIMEOUT` instead of repeating the lines. A node gives that reply to every retry of a
    /// write whose first reply no node has.
    pub async fn send_until_timeout(&self, lines: &[String], first: usize) -> (usize, String) {
        let failures: Vec<_> = FAILURES.into_iter().filter(|code| *code != "TIMEOUT").collect();
        self.send_despite(&failures, lines, first).await
    }

    async fn send_despite(&self, failures: &[&str], lines: &[String], first: usize) -> (usize, String) {
        let is_script = lines.iter().any(|line| line.starts_with("EVAL "));
        let is_failure = |word: &str| failures.contains(&word) || is_script && word == "INCOMPLETE";
        let (began, mut attempts) = (Instant::now(), 0);
        loop {
            let result = attempt(&self.0[(first + attempts) % NODES.len()], lines).await;
            attempts += 1;
            match result {
                Ok(reply) if !reply.split(' ').any(is_failure) => return (attempts, reply),
                failure => assert!(began.elapsed() < WAIT_MAX, "no node answers {lines:?}: {failure:?}"),
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
}

async fn attempt(address: &str, lines: &[String]) -> RedisResult<String> {
    let (mut resp, mut reply) = (Resp::connect(address).await?, String::new());
    for line in lines {
        reply = resp.try_call(line).await?;
    }
    Ok(reply)
}
