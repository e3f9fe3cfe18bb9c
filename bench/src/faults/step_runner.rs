//! Begins and ends a scenario's steps: it sends `bandwidth` and `slow-disk` to the nodes, and starts the neighbours.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidewater::Client;
use tidewater::internal::admin::ClusterStatus;
use tidewater::wire::fault::{FAULT_MAX_MS, FaultOrder};

use super::injector::{EXPIRY_MARGIN, try_each};
use super::neighbours::Neighbours;
use super::steps::{Step, Work};
use crate::cluster::Outcome;
use crate::wait::retry;

const TIMEOUT: Duration = Duration::from_secs(3);
/// The time within which a restarted node must accept its faults again.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(30);

/// Steps are identified by their index. Nodes in an `away` list are paused or killed, and get no commands.
pub(crate) struct StepRunner {
    client: Client,
    steps: Vec<Step>,
    /// Length of the measured period, at whose end the steps without a duration end.
    duration: Duration,
    /// The active `bandwidth` and `slow-disk` steps.
    limits: BTreeSet<usize>,
    /// `None` if the scenario stores no data of its own.
    pub neighbours: Option<Neighbours>,
}

impl StepRunner {
    /// Fails if a fault lasts longer than a node allows, or if one of its nodes does not accept fault commands.
    pub async fn new(client: &Client, steps: Vec<Step>, duration: Duration) -> Outcome<Self> {
        let runner =
            Self { client: client.within(TIMEOUT), steps, duration, limits: BTreeSet::new(), neighbours: None };
        for step in runner.steps.iter().filter(|step| !step.is_neighbour()) {
            if runner.length(step) > Duration::from_millis(FAULT_MAX_MS) {
                return Err(format!("'{}': this fault can last 24h at most; shorten it with `for`", step.text).into());
            }
            for node in step.nodes() {
                let status = runner.client.status(client.member(node)?.id).await;
                let status =
                    status.map_err(|error| format!("{node} is named in a fault but does not answer: {error}"))?;
                if status.faults.is_none() {
                    return Err(
                        format!("'{}': start {node} with --allow-faults, or remove the fault", step.text).into()
                    );
                }
            }
        }
        Ok(runner)
    }

    pub fn steps(&self) -> &[Step] {
        &self.steps
    }

    fn length(&self, step: &Step) -> Duration {
        step.lasts.unwrap_or_else(|| self.duration.saturating_sub(step.at))
    }

    /// Starts a step. Returns true if it should be ended once [`Self::is_over`] returns true.
    pub async fn begin(&mut self, at: usize, away: &[String]) -> Outcome<bool> {
        let step = &self.steps[at];
        if step.is_neighbour() {
            self.neighbours.as_mut().ok_or("the neighbours have no client")?.begin(at, step);
            return Ok(matches!(step.work, Work::DeleteSet { .. }));
        }
        self.limits.insert(at);
        self.send(at, true, away).await.map(|()| false)
    }

    pub fn is_over(&self, at: usize) -> bool {
        self.neighbours.as_ref().is_none_or(|neighbours| neighbours.is_over(at))
    }

    /// Ends a step. If `is_due` is set, an unreachable node soon ends the fault by itself, and is no error.
    pub async fn end(&mut self, at: usize, is_due: bool, away: &[String]) -> Outcome<()> {
        if self.steps[at].is_neighbour() {
            self.neighbours.iter_mut().for_each(|neighbours| neighbours.end(at));
            return Ok(());
        }
        self.limits.remove(&at);
        let removed = self.send(at, false, away).await;
        // This may also have removed an overlapping fault of the same kind.
        let restored = self.send_active(away).await;
        if is_due { Ok(()) } else { removed.and(restored) }
    }

    /// Sends the active faults again, because a node loses them in a restart and at the end of a network fault.
    pub async fn restore(&self, away: &[String]) -> Outcome<()> {
        retry(RESTORE_TIMEOUT, 100, || self.send_active(away)).await
    }

    async fn send_active(&self, away: &[String]) -> Outcome<()> {
        try_each(self.limits.iter().copied(), async |at| self.send(at, true, away).await).await
    }

    /// Sends each node the command that applies a fault, or else removes it.
    async fn send(&self, at: usize, is_on: bool, away: &[String]) -> Outcome<()> {
        let step = &self.steps[at];
        let for_ms = Some(((self.length(step) + EXPIRY_MARGIN).as_millis() as u64).min(FAULT_MAX_MS));
        try_each(step.nodes().filter(|node| !away.contains(node)).cloned(), async |node: String| {
            let order = match &step.work {
                Work::Bandwidth { sides, bits_per_s } => {
                    let others = sides.iter().filter(|side| !side.contains(&node)).flatten();
                    let peers = others.map(|peer| Ok(self.client.member(peer)?.id)).collect::<Outcome<Vec<_>>>()?;
                    FaultOrder::bandwidth(peers, if is_on { *bits_per_s } else { 0 }, for_ms)
                }
                Work::SlowDisk { read, write, .. } if is_on => FaultOrder::slow_disk(*read, *write, for_ms),
                _ => FaultOrder::slow_disk(Duration::ZERO, Duration::ZERO, None),
            };
            let sent = self.client.fault(self.client.member(&node)?.id, order).await;
            sent.map(drop).map_err(|error| format!("{node}: {error}").into())
        })
        .await
    }
}

/// The figures of each node that the report of the neighbours needs.
pub(crate) struct NodeCounts {
    takeovers: BTreeMap<String, u64>,
    /// The size of the smallest store.
    pub store_bytes: u64,
}

impl NodeCounts {
    /// Returns `None` if a node does not answer.
    pub async fn poll(client: &Client) -> Option<Self> {
        let (mut takeovers, mut store_bytes) = (BTreeMap::new(), u64::MAX);
        for (member, status) in ClusterStatus::poll(client, TIMEOUT).await.nodes {
            let status = status.ok()?;
            takeovers.insert(member.name, status.counters.get("takeovers_total").copied().unwrap_or(0));
            store_bytes = store_bytes.min(status.store_bytes);
        }
        Some(Self { takeovers, store_bytes })
    }

    /// A node whose counter has fallen was restarted, and counts from zero.
    pub fn takeovers_since(&self, earlier: &Self) -> u64 {
        let before = |node: &String| earlier.takeovers.get(node).copied().unwrap_or(0);
        self.takeovers.iter().map(|(node, now)| now.checked_sub(before(node)).unwrap_or(*now)).sum()
    }
}
