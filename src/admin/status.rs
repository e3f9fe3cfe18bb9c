//! Polls all members of a cluster and decides whether the cluster is healthy and has converged.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;

use crate::client::{Client, ClientError};
use crate::data::collect::CollectTree;
use crate::data::id::NodeId;
use crate::net::entropy;
use crate::net::task;
use crate::node::rollout;
use crate::ring::layout::Member;
use crate::wire::counters::FOUNDING;
use crate::wire::status::{LAYOUT_HASH, NodeStatus, WALL_CLOCK};

/// The result of polling every cluster member for its status.
pub struct ClusterStatus {
    /// The version of the layout that listed the members.
    pub layout: u64,
    /// Each member in layout order, with its status or the reason it did not reply.
    pub nodes: Vec<(Member, Result<NodeStatus, String>)>,
    /// The clock reading of each member that replied.
    pub(crate) clocks: BTreeMap<NodeId, ClockReading>,
}

/// A node's wall-clock offset from the local clock, with an error bound of half the round-trip time.
#[derive(Clone, Copy)]
pub(crate) struct ClockReading {
    pub(crate) ahead_ms: i64,
    pub(crate) error_ms: u64,
}

impl ClusterStatus {
    /// Polls all members concurrently. Returns within `timeout`. If a member reports a newer layout than the client's,
    /// the client fetches it for later polls.
    pub async fn poll(client: &Client, timeout: Duration) -> Self {
        let until = entropy::instant() + timeout;
        let cluster = Self::poll_known_members(client, timeout).await;
        if cluster.nodes.iter().any(|(_, status)| status.as_ref().is_ok_and(|status| status.layout > cluster.layout)) {
            // The fetch outlives this call if an unreachable member has used up the time.
            let client = client.clone();
            let fetch = task::spawn(async move { drop(client.refresh_layout().await) });
            drop(tokio::time::timeout_at(until, fetch).await);
        }
        cluster
    }

    async fn poll_known_members(client: &Client, timeout: Duration) -> Self {
        let (layout, _) = client.layout();
        let client = client.within(timeout);
        let asked: Vec<_> = layout.members.iter().map(|member| timed_status(&client, member.id)).collect();
        let (statuses, clocks): (Vec<_>, Vec<_>) = join_all(asked).await.into_iter().unzip();
        let clocks =
            layout.members.iter().zip(clocks).filter_map(|(member, clock)| Some((member.id, clock?))).collect_tree();
        Self { layout: layout.version, nodes: layout.members.into_iter().zip(statuses).collect(), clocks }
    }

    /// Returns true if every member replied, no member's store has failed, and all members have the same layout.
    pub fn is_healthy(&self) -> bool {
        let is_healthy = |status: &NodeStatus| status.fenced.is_none();
        self.nodes.iter().all(|(_, status)| status.as_ref().is_ok_and(is_healthy))
            && self.layout_mismatches().is_empty()
    }

    /// Returns true if no member that replied considers another one down that replied too.
    pub(crate) fn is_connected(&self) -> bool {
        let statuses = || self.nodes.iter().filter_map(|(_, status)| status.as_ref().ok());
        statuses().flat_map(|status| &status.peers).all(|peer| peer.up || statuses().all(|it| it.node != peer.node))
    }

    /// Returns the names of the members that replied, but have not caught up since their start.
    pub(crate) fn catching_up(&self) -> Vec<&str> {
        let late = self.nodes.iter().filter(|(_, status)| status.as_ref().is_ok_and(rollout::is_catching_up));
        late.map(|(member, _)| member.name.as_str()).collect()
    }

    /// Returns true if every member but those named in `except` is healthy, and has caught up since its start.
    pub(crate) fn has_caught_up_without(&self, except: &[String]) -> bool {
        let nodes = self.nodes.iter().filter(|(member, _)| !except.contains(&member.name)).cloned().collect();
        let others = Self { layout: self.layout, nodes, clocks: BTreeMap::new() };
        others.is_healthy() && others.catching_up().is_empty()
    }

    /// Returns the name of each member whose layout differs from the most common one, paired with the name of a member
    /// that has the common layout.
    pub(crate) fn layout_mismatches(&self) -> Vec<(&str, &str)> {
        let reported = self.nodes.iter().filter_map(|(member, status)| {
            let layout = status.as_ref().ok()?.counters.get(LAYOUT_HASH)?;
            Some((member.name.as_str(), *layout))
        });
        let reported: Vec<(&str, u64)> = reported.collect();
        let shared_by = |layout: u64| reported.iter().filter(|(_, other)| *other == layout).count();
        // `max_by_key` returns the last maximum, so iterating in reverse resolves a tie in favour of the first member.
        let usual = reported.iter().rev().copied().max_by_key(|(_, layout)| shared_by(*layout));
        let Some((one, usual)) = usual else { return Vec::new() };
        reported.iter().filter(|(_, layout)| *layout != usual).map(|(name, _)| (*name, one)).collect()
    }

    /// Returns a sentence that says what a new cluster waits for, or `None` if all its members have met.
    pub(crate) fn founding_note(&self) -> Option<String> {
        let mut statuses = self.nodes.iter().filter_map(|(_, status)| status.as_ref().ok()).peekable();
        statuses.peek()?;
        let absent = self.nodes.iter().filter(|(_, status)| status.is_err());
        let absent: Vec<&str> = absent.map(|(member, _)| member.name.as_str()).collect();
        let awaited = if absent.is_empty() { "its members to reach each other".to_owned() } else { absent.join(", ") };
        statuses
            .all(|status| status.counters.get(FOUNDING) == Some(&1))
            .then(|| format!("this new cluster waits for {awaited}, and then enables all features by itself"))
    }

    /// Returns true if the cluster is healthy and has converged: no member stores hints, is missing mutations, or knows
    /// of a peer that is missing mutations.
    pub fn is_in_sync(&self) -> bool {
        self.is_healthy() && self.nodes.iter().all(|(_, status)| status.as_ref().is_ok_and(has_no_backlog))
    }

    /// The total of stored hints and missing mutations over all members. Returns `None` if a member did not reply or
    /// has not yet received its peers' anti-entropy reports.
    pub fn behind(&self) -> Option<u64> {
        let known = |status: &&NodeStatus| status.unheard == 0;
        self.nodes.iter().map(|(_, status)| status.as_ref().ok().filter(known).map(backlog)).sum()
    }
}

/// Asks `node` for its status, and compares its clock with the local one.
async fn timed_status(client: &Client, node: NodeId) -> (Result<NodeStatus, String>, Option<ClockReading>) {
    let since = entropy::instant();
    let status = client.status(node).await.map_err(reason);
    let error_ms = since.elapsed().as_millis() as u64 / 2 + 1;
    let here_ms = entropy::wall_ms().saturating_sub(error_ms);
    let wall_ms = status.as_ref().ok().and_then(|status| status.counters.get(WALL_CLOCK));
    let clock = wall_ms.map(|wall_ms| ClockReading { ahead_ms: wall_ms.wrapping_sub(here_ms).cast_signed(), error_ms });
    (status, clock)
}

/// The reason a status request failed, without the attempt count and elapsed time, which are the same for every node.
fn reason(error: ClientError) -> String {
    match error {
        ClientError::NoAnswer { last, .. } => last,
        other => other.to_string(),
    }
}

fn has_no_backlog(status: &NodeStatus) -> bool {
    status.unheard == 0 && backlog(status) == 0
}

fn backlog(status: &NodeStatus) -> u64 {
    let lag = status.peer_lag.values().fold(0_u64, |sum, lag| sum.saturating_add(*lag));
    status.hints.saturating_add(status.behind).saturating_add(lag)
}
