//! Reads the logs, metrics and status of nodes, and waits for a cluster to reach a state.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use tidewater::Client;
use tidewater::internal::admin::ClusterStatus;

use super::{Cluster, http_get, until};

/// The cluster version of this build.
pub const LATEST_VERSION: u64 = 11;

impl Cluster {
    pub fn log(&self, number: u16) -> String {
        std::fs::read_to_string(&self.node(number).log).expect("the log is there")
    }

    /// Returns the status code and the body of one of a node's HTTP pages.
    pub async fn page(&self, number: u16, path: &str) -> (u16, String) {
        http_get(&self.node(number).http, path).await.expect("the node answers")
    }

    /// Reads one value from a node's `/metrics` page.
    pub async fn metric(&self, number: u16, name: &str) -> u64 {
        let (_, page) = self.page(number, "/metrics").await;
        let line = page.lines().find_map(|line| line.strip_prefix(&format!("tidewater_{name} ")));
        line.unwrap_or_else(|| panic!("no {name} in\n{page}")).parse().expect("a number")
    }

    /// Returns the sum of a metric over all nodes.
    pub async fn total(&self, name: &str) -> u64 {
        join_all(self.local.nodes().iter().map(|node| self.metric(node.number, name))).await.into_iter().sum()
    }

    pub async fn until_logged(&self, number: u16, text: &str) {
        until(&format!("n{number} logs {text:?}"), self.wait_max, async || self.log(number).contains(text)).await;
    }

    /// Waits until every running node has a record on which all members have voted.
    pub async fn until_founded(&self) {
        for node in self.local.nodes().iter().filter(|node| node.pid().is_some()) {
            let is_founded = async || self.metric(node.number, "cluster_epoch").await > 0;
            until(&format!("{} has its cluster's record", node.name), self.wait_max, is_founded).await;
        }
    }

    /// Waits until the cluster has converged: no hints are pending and no replica is missing writes.
    pub async fn until_in_sync(&self, client: &Client) {
        until_status("in sync", self.wait_max * 2, client, ClusterStatus::is_in_sync).await;
    }

    /// Waits until replication needs no log entry. After `with_short_log`, a node without data then needs a full sync.
    pub async fn until_logs_are_trimmed(&self, client: &Client, longest: Duration) {
        let is_trimmed = |status: &ClusterStatus| {
            status.nodes.iter().all(|(_, node)| node.as_ref().is_ok_and(|node| node.log_entries == 0))
        };
        until_status("trimmed", longest, client, is_trimmed).await;
    }

    /// Waits until each node of `group` considers the rest of the group up and connected, and every other node down.
    /// The link to a killed node closes about a second before the failure detector reports that node.
    pub async fn until_connected(&self, group: &[u16]) {
        for &number in group {
            let wanted: BTreeSet<&str> =
                group.iter().filter(|other| **other != number).map(|other| &self.node(*other).name[..]).collect();
            let is_connected = async || {
                let Some((200, body)) = http_get(&self.node(number).http, "/status").await else { return false };
                let status: serde_json::Value = serde_json::from_str(&body).expect("JSON");
                let peers = status["peers"].as_array().expect("a list");
                let up = peers.iter().filter(|peer| peer["up"] == true);
                up.clone().all(|peer| peer["connected"] == true)
                    && wanted == up.filter_map(|peer| peer["name"].as_str()).collect()
            };
            until(&format!("n{number} sees {wanted:?} up"), self.wait_max, is_connected).await;
        }
    }

    /// Waits until every node considers all others up, so that the choice of coordinator does not affect a test.
    pub async fn until_all_see_each_other(&self) {
        self.until_connected(&self.local.nodes().iter().map(|node| node.number).collect::<Vec<_>>()).await;
    }
}

/// Waits until the HTTP page `path` has this status code and contains `text`. The server may be down meanwhile.
pub async fn until_page(address: &str, path: &str, code: u16, text: &str, longest: Duration) {
    let fits = async || http_get(address, path).await.is_some_and(|page| page.0 == code && page.1.contains(text));
    until(&format!("{address}{path} answers {code} {text}"), longest, fits).await;
}

/// Polls the cluster's status until `condition` holds. Panics with the last status after `longest`.
async fn until_status(what: &str, longest: Duration, client: &Client, condition: fn(&ClusterStatus) -> bool) {
    let began = Instant::now();
    loop {
        let status = ClusterStatus::poll(client, Duration::from_secs(2)).await;
        if condition(&status) {
            return;
        }
        assert!(began.elapsed() < longest, "not {what}:\n{}", status.text());
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
