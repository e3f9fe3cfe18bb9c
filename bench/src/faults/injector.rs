//! Applies a scenario's faults to a cluster.
//!
//! The benchmark pauses, kills and restarts local nodes with signals. Network and clock faults, and all faults in a
//! remote cluster, are commands to the nodes, which must run with `--allow-faults`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use tidewater::Client;
use tidewater::data::id::NodeId;
use tidewater::wire::fault::{DELAY_MAX_US, FAULT_MAX_MS, FaultOrder, NetworkFault};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::resize::Resizes;
use super::schedule::{Action, Effect, Fault, Schedule};
use crate::cluster::{Cluster, Outcome};

/// A node ends a fault by itself this long after its scheduled end, in case the benchmark has died.
pub(super) const EXPIRY_MARGIN: Duration = Duration::from_secs(30);
/// Longest network or clock fault that a node accepts.
const FAULT_MAX: Duration = Duration::from_millis(FAULT_MAX_MS);
const PAUSE_MAX: Duration = Duration::from_secs(600);
/// Time within which a supervisor must restart a killed remote node.
const RESTART_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Starts and ends faults in a cluster.
#[allow(async_fn_in_trait, reason = "the player is generic over it and stays on its thread")]
pub trait Injector {
    /// Checks before the run that this fault can be injected.
    fn check(&self, fault: &Fault) -> Result<(), String>;
    /// Starts the fault. Returns true if it has no set duration and should be ended once [`Injector::is_over`] returns
    /// true.
    async fn begin(&mut self, fault: &Fault) -> Outcome<bool>;
    /// Returns true if the nodes of a fault without a set duration are back. Does not wait, and fails if they are
    /// overdue.
    fn is_over(&self, fault: &Fault) -> Outcome<bool>;
    /// Ends the fault. If `is_due` is set, its time is up and an unreachable node will soon end it by itself. Otherwise
    /// it could stay active for hours, so an unreachable node is an error.
    async fn end(&mut self, fault: &Fault, is_due: bool) -> Outcome<()>;
}

/// Runs `act` on every item even if some fail, and returns all errors together.
pub async fn try_each<T>(all: impl IntoIterator<Item = T>, mut act: impl AsyncFnMut(T) -> Outcome<()>) -> Outcome<()> {
    let mut wrong = Vec::new();
    for one in all {
        if let Err(error) = act(one).await {
            wrong.push(error.to_string());
        }
    }
    if wrong.is_empty() { Ok(()) } else { Err(wrong.join("; ").into()) }
}

/// A network fault command: the node that receives it, the affected peers and the effects.
type Order = (String, Vec<NodeId>, Vec<NetworkFault>);

/// A remote node that was killed.
struct Killed {
    since: Instant,
    /// A task that finishes when the node is back.
    back: JoinHandle<()>,
}

impl Drop for Killed {
    fn drop(&mut self) {
        self.back.abort();
    }
}

/// The fault injector for Tidewater clusters.
pub struct NodeInjector {
    client: Client,
    /// The node processes, if the cluster is local.
    local: Option<Cluster>,
    /// Length of the measured period, at whose end the faults without a duration end.
    duration: Duration,
    /// Active network faults, which must be sent again to a restarted node.
    network: Vec<Fault>,
    /// The delay between zones, to which a `delay` fault adds.
    link_delay_us: u32,
    /// Paused or killed nodes. They receive the active network faults when they come back.
    away: BTreeSet<String>,
    /// Killed remote nodes. They have lost their earlier fault commands.
    killed: BTreeMap<String, Killed>,
    /// Carries out `add` and `remove`. `None` if the scenario has neither.
    pub resizes: Option<Resizes>,
    /// Nodes that have left the cluster and receive no further commands.
    removed: BTreeSet<String>,
}

impl NodeInjector {
    pub fn new(client: Client, local: Option<Cluster>, duration: Duration) -> Self {
        let client = client.within(Duration::from_secs(3));
        let (away, removed, killed) = (BTreeSet::new(), BTreeSet::new(), BTreeMap::new());
        Self { client, local, duration, network: Vec::new(), link_delay_us: 0, away, killed, resizes: None, removed }
    }

    /// Delays all packets between `zones` for the rest of the run, also after a fault or a restart.
    pub(crate) async fn separate_zones(&mut self, zones: Vec<Vec<String>>, delay: Duration) -> Outcome<()> {
        // Nodes limit the bandwidth only of delayed packets, so the link has at least the shortest delay.
        let shortest = Duration::from_micros(1);
        self.link_delay_us = delay.saturating_sub(shortest).as_micros() as u32;
        let action =
            Action::Network { sides: zones, effect: Effect::Delay { delay: shortest, jitter: Duration::ZERO } };
        let link = Fault { at: Duration::ZERO, lasts: Some(FAULT_MAX), action, text: "the link between zones".into() };
        self.begin(&link).await.map(drop)
    }

    /// Splits a command into one for the peers in the node's zone, and one with the link's delay for the others.
    fn across_links(&self, (node, peers, faults): Order) -> Vec<Order> {
        if self.link_delay_us == 0 || !matches!(faults.first(), Some(NetworkFault::Delay { .. })) {
            return vec![(node, peers, faults)];
        }
        let layout = self.client.layout().0;
        let zone = |id| layout.member(id).map(|member| &member.zone);
        let (near, distant) = peers.iter().partition(|peer| zone(**peer) == zone(NodeId::from_name(&node)));
        let longer = faults.iter().map(|fault| match fault {
            NetworkFault::Delay { us } => NetworkFault::Delay { us: (us + self.link_delay_us).min(DELAY_MAX_US) },
            other => *other,
        });
        vec![(node.clone(), distant, longer.collect()), (node, near, faults)]
    }

    /// Checks that every node named in the schedule accepts fault commands. Local nodes always do.
    pub async fn check_nodes(&self, schedule: &Schedule) -> Outcome<()> {
        let mut takes_orders = BTreeMap::new();
        if self.local.is_none() {
            for node in schedule.faults.iter().flat_map(Fault::nodes) {
                if !takes_orders.contains_key(node.as_str()) {
                    let status = self.client.status(self.id(node)?).await;
                    let status =
                        status.map_err(|error| format!("{node} is named in a fault but does not answer: {error}"))?;
                    takes_orders.insert(node.as_str(), status.faults.is_some());
                }
            }
        }
        Ok(check_orders(&takes_orders)?)
    }

    pub fn local(&self) -> Option<&Cluster> {
        self.local.as_ref()
    }

    /// Keeps the local cluster's files after the run and returns their directory.
    pub fn keep(&mut self) -> Option<PathBuf> {
        self.local.as_mut().map(Cluster::keep)
    }

    fn id(&self, name: &str) -> Outcome<NodeId> {
        Ok(self.client.member(name)?.id)
    }

    fn ids(&self, names: &[String]) -> Outcome<Vec<NodeId>> {
        names.iter().filter(|name| !self.removed.contains(*name)).map(|name| self.id(name)).collect()
    }

    /// Returns the command that each node needs for a network fault.
    fn orders(&self, action: &Action) -> Outcome<Vec<Order>> {
        let mut orders = Vec::new();
        match action {
            Action::Network { sides, effect } => {
                let faults = network_faults(effect);
                for (at, side) in sides.iter().enumerate() {
                    let others = sides.iter().enumerate().filter(|(other, _)| *other != at);
                    let peers: Vec<String> = others.flat_map(|(_, side)| side.iter().cloned()).collect();
                    let peers = self.ids(&peers)?;
                    orders.extend(
                        side.iter().flat_map(|node| self.across_links((node.clone(), peers.clone(), faults.clone()))),
                    );
                }
            }
            Action::OneWay { from, to } => {
                let (senders, receivers) = (self.ids(from)?, self.ids(to)?);
                orders.extend(from.iter().map(|node| (node.clone(), receivers.clone(), vec![NetworkFault::CutOut])));
                orders.extend(to.iter().map(|node| (node.clone(), senders.clone(), vec![NetworkFault::CutIn])));
            }
            _ => {}
        }
        orders.retain(|(node, peers, _)| !self.removed.contains(node) && !peers.is_empty());
        Ok(orders)
    }

    /// Sends a network fault to its nodes, or to `only` one of them. Fails if a running node does not accept it, unless
    /// its peers can produce the same effect.
    async fn inject(&mut self, fault: &Fault, only: Option<&str>) -> Outcome<()> {
        let for_ms = command_duration_ms(fault, self.duration);
        let mut applied = BTreeSet::new();
        let mut failed = Vec::new();
        for (node, peers, faults) in self.orders(&fault.action)? {
            if only.is_some_and(|only| only != node) {
                continue;
            }
            let order = FaultOrder::network(peers.clone(), faults.clone(), Some(for_ms));
            match self.send_if_running(&node, order).await {
                Ok(()) => {
                    applied.insert(self.id(&node)?);
                }
                Err(error) => failed.push((peers, faults, error)),
            }
        }
        match failed.into_iter().find(|(peers, faults, _)| !is_done_by_peers(peers, faults, &applied)) {
            Some((_, _, error)) => Err(error),
            None => Ok(()),
        }
    }

    /// Sends a command to a node unless the node is paused or killed. Waits for a local node that is still starting.
    async fn send_if_running(&mut self, node: &str, order: FaultOrder) -> Outcome<()> {
        if self.away.contains(node) {
            return Ok(());
        }
        let applied = self.send(node, order.clone()).await;
        match &self.local {
            Some(local) if applied.is_err() => {
                local.until_open(index_of(local, node)?).await?;
                self.send(node, order).await
            }
            _ => applied,
        }
    }

    async fn start(&mut self, nodes: &[String]) -> Outcome<()> {
        let Some(local) = &mut self.local else { return Ok(()) };
        for node in nodes {
            local.spawn(index_of(local, node)?)?;
        }
        self.reapply_faults(nodes).await
    }

    /// Sends the active network faults to nodes that have come back.
    async fn reapply_faults(&mut self, nodes: &[String]) -> Outcome<()> {
        for node in nodes {
            self.away.remove(node);
            for fault in self.network.clone() {
                self.inject(&fault, Some(node)).await?;
            }
        }
        Ok(())
    }

    /// Returns true unless the remote node was killed and has not been restarted. Polls the node once more if
    /// necessary.
    async fn is_back(&self, node: &str) -> Outcome<bool> {
        Ok(match self.killed.get(node) {
            Some(killed) => killed.back.is_finished() || is_younger(&self.client, self.id(node)?, killed.since).await,
            None => true,
        })
    }

    async fn send_to_all(&mut self, nodes: &[String], order: impl Fn() -> FaultOrder) -> Outcome<()> {
        for node in nodes {
            self.send(node, order()).await?;
        }
        Ok(())
    }

    async fn send(&mut self, node: &str, order: FaultOrder) -> Outcome<()> {
        let id = self.id(node)?;
        let kills = matches!(order, FaultOrder::Kill | FaultOrder::Wipe);
        self.client.fault(id, order).await.map_err(|error| format!("{node}: {error}"))?;
        if kills {
            let (client, since) = (self.client.clone(), Instant::now());
            // Poll in the background, so that other faults start on time.
            let back = tokio::spawn(async move {
                while !is_younger(&client, id, since).await {
                    sleep(POLL_INTERVAL).await;
                }
            });
            self.killed.insert(node.to_owned(), Killed { since, back });
        }
        Ok(())
    }

    fn resizes(&mut self) -> Outcome<(&mut Resizes, &mut Cluster)> {
        Ok(self.resizes.as_mut().zip(self.local.as_mut()).ok_or("only a local cluster can be resized")?)
    }

    /// Sends commands that end a fault. See [`Injector::end`] for `is_due`.
    async fn send_heal(&mut self, orders: Vec<(String, FaultOrder)>, is_due: bool) -> Outcome<()> {
        try_each(orders, async |(node, order)| {
            if self.killed.contains_key(&node) {
                return Ok(());
            }
            let applied = self.send(&node, order).await;
            if is_due { Ok(()) } else { applied }
        })
        .await
    }
}

impl Injector for NodeInjector {
    fn check(&self, fault: &Fault) -> Result<(), String> {
        check(fault, self.duration, self.local.is_some())
    }

    async fn begin(&mut self, fault: &Fault) -> Outcome<bool> {
        if fault.action.silences() {
            self.away.extend(fault.nodes().cloned());
        }
        match &fault.action {
            Action::Network { .. } | Action::OneWay { .. } => {
                self.inject(fault, None).await?;
                self.network.push(fault.clone());
            }
            Action::Clock { nodes, offset_ms } => {
                let for_ms = command_duration_ms(fault, self.duration);
                for node in nodes {
                    self.send_if_running(node, FaultOrder::Clock { offset_ms: *offset_ms, for_ms: Some(for_ms) })
                        .await?;
                }
            }
            Action::Pause { nodes } => match &self.local {
                Some(local) => {
                    for node in nodes {
                        local.signal(index_of(local, node)?, libc::SIGSTOP)?;
                    }
                }
                None => {
                    let for_ms = fault.lasts.unwrap_or(PAUSE_MAX).as_millis() as u64;
                    self.send_to_all(nodes, || FaultOrder::Pause { for_ms }).await?;
                }
            },
            action @ (Action::Kill { nodes } | Action::Wipe { nodes }) => match (&mut self.local, action) {
                (Some(local), _) => {
                    for node in nodes {
                        let at = index_of(local, node)?;
                        local.kill(at)?;
                        if let Action::Wipe { .. } = action {
                            fs::remove_dir_all(&local.nodes[at].store)?;
                        }
                    }
                }
                (None, Action::Wipe { .. }) => self.send_to_all(nodes, || FaultOrder::Wipe).await?,
                (None, _) => self.send_to_all(nodes, || FaultOrder::Kill).await?,
            },
            Action::Restart { nodes } => {
                let local =
                    self.local.as_mut().ok_or("nodes of a remote cluster cannot be restarted by the benchmark")?;
                for node in nodes {
                    let at = index_of(local, node)?;
                    local.stop_gently(at).await?;
                }
                self.start(nodes).await?;
            }
            Action::Add { .. } | Action::Remove { .. } => {
                let (resizes, local) = self.resizes()?;
                resizes.begin(fault, local).await?;
            }
        }
        Ok(fault.action.has_no_length(self.local.is_some()))
    }

    fn is_over(&self, fault: &Fault) -> Outcome<bool> {
        if fault.action.resizes() {
            return Ok(self.resizes.as_ref().is_none_or(Resizes::is_over));
        }
        for node in fault.nodes() {
            match self.killed.get(node) {
                Some(killed) if killed.back.is_finished() => {}
                Some(killed) if killed.since.elapsed() > RESTART_TIMEOUT => return Err(not_back(node).into()),
                Some(_) => return Ok(false),
                None => {}
            }
        }
        Ok(true)
    }

    async fn end(&mut self, fault: &Fault, is_due: bool) -> Outcome<()> {
        match &fault.action {
            Action::Network { .. } | Action::OneWay { .. } => {
                if let Some(at) = self.network.iter().position(|known| known == fault) {
                    self.network.remove(at);
                }
                let inject = self.orders(&fault.action)?.into_iter();
                let orders = inject.map(|(node, peers, _)| (node, FaultOrder::HealPeers { peers })).collect();
                let healed = self.send_heal(orders, is_due).await;
                // Healing also cleared the other faults between the same nodes, so send them again.
                for fault in self.network.clone() {
                    self.inject(&fault, None).await?;
                }
                healed?;
            }
            Action::Clock { nodes, .. } => {
                let order = FaultOrder::Clock { offset_ms: 0, for_ms: None };
                self.send_heal(nodes.iter().map(|node| (node.clone(), order.clone())).collect(), is_due).await?;
            }
            Action::Pause { nodes } => {
                if let Some(local) = &self.local {
                    for node in nodes {
                        local.signal(index_of(local, node)?, libc::SIGCONT)?;
                    }
                }
                self.reapply_faults(nodes).await?;
            }
            Action::Kill { nodes } | Action::Wipe { nodes } if self.local.is_some() => self.start(nodes).await?,
            Action::Kill { nodes } | Action::Wipe { nodes } => {
                for node in nodes {
                    if !self.is_back(node).await? {
                        return Err(not_back(node).into());
                    }
                    self.killed.remove(node);
                }
                self.reapply_faults(nodes).await?;
            }
            Action::Restart { .. } => {}
            Action::Add { nodes } | Action::Remove { nodes } => {
                let (resizes, local) = self.resizes()?;
                resizes.end(fault, local).await?;
                if matches!(fault.action, Action::Remove { .. }) {
                    self.removed.extend(nodes.iter().cloned());
                }
            }
        }
        Ok(())
    }
}

/// Returns true if the node's process started after `killed`. A reply alone proves nothing, because a node still
/// replies briefly after a kill command.
async fn is_younger(client: &Client, node: NodeId, killed: Instant) -> bool {
    let since_ms = killed.elapsed().as_millis() as u64;
    client.status(node).await.is_ok_and(|status| status.uptime_ms < since_ms)
}

fn not_back(node: &str) -> String {
    format!("{node} was killed and has not been restarted")
}

/// Fails if any node does not accept fault commands. The map holds that flag for each node.
fn check_orders(takes_orders: &BTreeMap<&str, bool>) -> Result<(), String> {
    let refusing: Vec<&str> = takes_orders.iter().filter(|(_, takes)| !**takes).map(|(node, _)| *node).collect();
    if refusing.is_empty() {
        return Ok(());
    }
    Err(format!(
        "these nodes do not accept fault commands: {}. Start them with --allow-faults, or remove the faults",
        refusing.join(", ")
    ))
}

/// Converts an effect to node commands. Zero values are omitted, because they would cancel another fault on the same
/// peers.
fn network_faults(effect: &Effect) -> Vec<NetworkFault> {
    match effect {
        Effect::Cut => vec![NetworkFault::CutOut, NetworkFault::CutIn],
        Effect::Loss { ppm } => vec![NetworkFault::Loss { ppm: *ppm }],
        Effect::Duplicate { ppm } => vec![NetworkFault::Duplicate { ppm: *ppm }],
        Effect::Delay { delay, jitter } => {
            let us = |time: &Duration| Some(time.as_micros() as u32).filter(|us| *us > 0);
            let delay = us(delay).map(|us| NetworkFault::Delay { us });
            delay.into_iter().chain(us(jitter).map(|us| NetworkFault::Jitter { us })).collect()
        }
    }
}

/// Returns true if the peers in `applied` reproduce a fault that a node failed to apply. Peers can cut a link in both
/// directions, but every other fault acts on the node's own outgoing packets.
fn is_done_by_peers(peers: &[NodeId], faults: &[NetworkFault], applied: &BTreeSet<NodeId>) -> bool {
    let cuts = |fault: &NetworkFault| matches!(fault, NetworkFault::CutOut | NetworkFault::CutIn);
    faults.iter().all(cuts) && peers.iter().all(|peer| applied.contains(peer))
}

/// Checks that a fault can be injected in a run of this `duration`. `is_ours` is true for a local cluster.
fn check(fault: &Fault, duration: Duration, is_ours: bool) -> Result<(), String> {
    let length = length(fault, duration);
    let why = match &fault.action {
        Action::Restart { .. } if !is_ours => "nodes of a remote cluster cannot be restarted by the benchmark",
        Action::Pause { .. } if !is_ours && fault.lasts.is_none_or(|lasts| lasts > PAUSE_MAX) => {
            "a remote node can pause for 10m at most; give a duration with `for`"
        }
        Action::Network { .. } | Action::OneWay { .. } | Action::Clock { .. } if length > FAULT_MAX => {
            "this fault can last 24h at most; shorten it with `for`"
        }
        _ => return Ok(()),
    };
    Err(format!("'{}': {why}", fault.text))
}

/// Returns the fault's duration. Without `for`, the fault lasts for the rest of the run.
fn length(fault: &Fault, duration: Duration) -> Duration {
    fault.lasts.unwrap_or_else(|| duration.saturating_sub(fault.at))
}

/// Returns the duration sent to the nodes, after which they end the fault by themselves.
fn command_duration_ms(fault: &Fault, duration: Duration) -> u64 {
    (length(fault, duration) + EXPIRY_MARGIN).min(FAULT_MAX).as_millis() as u64
}

/// Returns the index of the named node in the local cluster.
pub(super) fn index_of(local: &Cluster, node: &str) -> Outcome<usize> {
    let found = local.nodes.iter().position(|known| known.name == node);
    found.ok_or_else(|| format!("there is no node {node}").into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::faults::schedule::parse;

    fn hours(number: u64) -> Duration {
        Duration::from_secs(number * 3_600)
    }

    fn one(line: &str) -> Fault {
        parse(line).expect(line).faults.remove(0)
    }

    #[test]
    fn unsupported_faults_are_rejected_before_the_run() {
        for (line, lasts, is_ours, applied) in [
            ("at 1h clock n1 +1h for 24h", 48, true, None),
            ("at 1h clock n1 +1h for 25h", 48, true, Some("24h at most")),
            ("at 1h partition n1 | n2", 25, false, None),
            ("at 1h partition n1 | n2", 26, false, Some("24h at most")),
            ("at 1h kill n1 for 25h", 48, true, None),
            ("at 1h kill n1", 48, false, None),
            ("at 1h restart n1", 48, false, Some("cannot be restarted")),
            ("at 1h pause n1", 48, false, Some("10m at most")),
        ] {
            let checked = check(&one(line), hours(lasts), is_ours);
            match applied {
                None => assert_eq!(checked, Ok(()), "{line}"),
                Some(applied) => {
                    assert!(checked.as_ref().is_err_and(|error| error.contains(applied)), "{line}: {checked:?}")
                }
            }
        }
    }

    #[test]
    fn fault_commands_outlast_the_scheduled_end() {
        let applied = |line: &str, lasts| Duration::from_millis(command_duration_ms(&one(line), hours(lasts)));
        assert_eq!(applied("at 1h cut n1 -> n2", 20), hours(19) + EXPIRY_MARGIN);
        assert_eq!(applied("at 1h cut n1 -> n2 for 2h", 20), hours(2) + EXPIRY_MARGIN);
        assert_eq!(applied("at 1h cut n1 -> n2 for 24h", 48), hours(24), "nodes refuse more");
    }

    #[test]
    fn nodes_without_allow_faults_are_named() {
        assert_eq!(check_orders(&BTreeMap::from([("n1", true)])), Ok(()));
        let error =
            check_orders(&BTreeMap::from([("n1", false), ("n2", true), ("n3", false)])).expect_err("two do not");
        assert!(error.contains("n1, n3. ") && error.contains("--allow-faults"), "{error}");
    }

    #[test]
    fn delay_and_reorder_do_not_cancel_each_other() {
        let applied = |line: &str| match one(line).action {
            Action::Network { effect, .. } => network_faults(&effect),
            other => panic!("{line}: {other:?}"),
        };
        let (delay, jitter) = (NetworkFault::Delay { us: 9_000 }, NetworkFault::Jitter { us: 20_000 });
        assert_eq!(applied("at 1s delay n1 | n2 9ms"), [delay]);
        assert_eq!(applied("at 1s reorder n1 | n2"), [jitter]);
        assert_eq!(applied("at 1s delay n1 | n2 9ms jitter 20ms"), [delay, jitter]);
    }

    #[test]
    fn only_a_cut_can_be_made_by_the_other_side() {
        let applied = BTreeSet::from([NodeId(2), NodeId(3)]);
        let cut = [NetworkFault::CutOut, NetworkFault::CutIn];
        assert!(is_done_by_peers(&[NodeId(2), NodeId(3)], &cut, &applied));
        assert!(!is_done_by_peers(&[NodeId(2), NodeId(4)], &cut, &applied), "4 still hears it");
        for sent in [NetworkFault::Loss { ppm: 9 }, NetworkFault::Delay { us: 9 }, NetworkFault::Duplicate { ppm: 9 }] {
            assert!(!is_done_by_peers(&[NodeId(2)], &[sent], &applied), "{sent:?}");
        }
    }

    #[tokio::test]
    async fn try_each_visits_every_item_and_joins_the_errors() {
        let mut applied = Vec::new();
        let done = try_each(["n1", "n2", "n3"], async |node| -> Outcome<()> {
            applied.push(node);
            if node == "n2" { Ok(()) } else { Err(format!("{node}: no answer").into()) }
        });
        assert_eq!(done.await.expect_err("two do not hear it").to_string(), "n1: no answer; n3: no answer");
        assert_eq!(applied, ["n1", "n2", "n3"]);
    }
}
