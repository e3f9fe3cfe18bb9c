//! Fetches the layout from the seeds and the members, and keeps the client's copy of it fresh.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard, Weak};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::Instant;

use super::Calls;
use crate::client::error::{ClientError, unexpected};
use crate::client::link::{CallFailure, WaitLimits};
use crate::client::options::ClientOptions;
use crate::client::pool::Pool;
use crate::client::routing::{self, Hop};
use crate::data::id::{NodeId, Partition};
use crate::data::op::Key;
use crate::net::{entropy, task};
use crate::ring::layout::{Layout, Member};
use crate::ring::view::View;
use crate::wire::client::{ClientFrame, ServerFrame};

/// The shortest interval at which an idle client checks the age of its layout.
const IDLE_CHECK_MIN: Duration = Duration::from_secs(1);
/// If a seed has not returned the layout after this long, the next seed is contacted in parallel.
const SEED_STAGGER: Duration = Duration::from_millis(200);

/// The client's cached view of the cluster.
pub(crate) struct ClusterMap {
    pub layout: Layout,
    /// `up[i]` is the liveness of `layout.members[i]`.
    pub up: Vec<bool>,
    /// The placement, which lets the client send a request directly to an owner. It is built once per layout.
    view: Arc<View>,
}

impl ClusterMap {
    fn new(layout: Layout, mut up: Vec<bool>) -> Result<Self, String> {
        if layout.members.is_empty() || layout.partitions == 0 {
            return Err("the node sent a layout with no members or no partitions".into());
        }
        up.resize(layout.members.len(), false);
        Ok(Self { view: Arc::new(View::new(Arc::new(layout.clone()))), layout, up })
    }

    /// Returns the error for a node ID or name that is not in the layout.
    pub fn unknown(&self, node: &str) -> ClientError {
        let names: Vec<&str> = self.layout.members.iter().map(|member| member.name.as_str()).collect();
        ClientError::UnknownNode { node: node.to_owned(), members: names.join(", ") }
    }
}

/// The key or partition that a request is about, if any. The client prefers its owners when it picks a node.
#[derive(Clone, Copy, Debug)]
pub(super) enum Subject<'a> {
    Key(&'a Key),
    Partition(Partition),
    Nothing,
}

impl Calls {
    fn refreshed(&self) -> MutexGuard<'_, Instant> {
        self.refreshed.lock().expect("no code panics while holding this lock")
    }

    /// Starts a background refresh of the layout if the cached one is older than `age`.
    pub(super) fn refresh_when_older(self: &Arc<Self>, age: Duration) {
        if entropy::instant() - *self.refreshed() < age || self.refreshing.swap(true, Ordering::AcqRel) {
            return;
        }
        *self.refreshed() = entropy::instant();
        let calls = self.clone();
        task::spawn(async move {
            if let Err(cause) = calls.refresh().await {
                tracing::debug!("the layout could not be refreshed: {cause}");
            }
            calls.refreshing.store(false, Ordering::Release);
        });
    }

    /// Sends a layout request to each member whose recovery is due for a check, so that no call has to find that out.
    pub(super) fn probe_members(self: &Arc<Self>) {
        let limits = WaitLimits::alone(self.options.dial_timeout.max(self.options.first_try_timeout));
        for node in self.pool.take_due_probes(entropy::instant(), limits.longest) {
            let Some(member) = self.map().layout.member(node).cloned() else { continue };
            let calls = self.clone();
            task::spawn(async move {
                // A node that is cut off would report all others as down.
                if let Ok(reply) = calls.ask_member(&member, layout_request, limits).await
                    && let ServerFrame::Layout { layout, up, fitness, .. } = reply.message
                    && fitness.serves
                {
                    let _ = calls.learn(layout, up);
                }
            });
        }
    }

    /// Fetches the layout from up to three members, healthiest first, and then from the seeds.
    pub async fn refresh(self: &Arc<Self>) -> Result<Arc<ClusterMap>, String> {
        let map = self.map();
        let mut failures = BTreeMap::new();
        let spread = entropy::random_u64();
        for _ in 0..3 {
            let hops = self.hops(&map, Subject::Nothing, false, &failures);
            let Some(member) = routing::next_hop(&hops, spread).and_then(|at| map.layout.members.get(at)) else {
                break;
            };
            let limits = WaitLimits::alone(self.options.first_try_timeout);
            match self.ask_member(member, layout_request, limits).await.map(|reply| reply.message) {
                Ok(ServerFrame::Layout { layout, up, .. }) => return self.learn(layout, up),
                Ok(_) | Err(_) => *failures.entry(member.id).or_insert(0) += 1,
            }
        }
        match ask_seeds(&self.pool, &self.options).await {
            Ok(map) => self.learn(map.layout, map.up),
            Err(tried) => Err(ClientError::NoSeed { tried }.to_string()),
        }
    }

    /// Caches a layout and its liveness flags, unless a newer layout is already cached.
    pub(super) fn learn(&self, layout: Layout, up: Vec<bool>) -> Result<Arc<ClusterMap>, String> {
        let known = self.map();
        let updated = if layout == known.layout {
            ClusterMap { layout, up, view: known.view.clone() }
        } else if layout.version < known.layout.version {
            return Ok(known);
        } else {
            ClusterMap::new(layout, up)?
        };
        let updated = Arc::new(updated);
        let mut cached = self.map.write().expect("no code panics while holding this lock");
        // A concurrent refresh may have cached a newer layout since the check above.
        if updated.layout.version < cached.layout.version {
            return Ok(cached.clone());
        }
        let is_newer = std::mem::replace(&mut *cached, updated.clone()).layout.version < updated.layout.version;
        drop(cached);
        if is_newer {
            self.pool.retain(|node| updated.layout.member(node).is_some());
        }
        *self.refreshed() = entropy::instant();
        Ok(updated)
    }

    pub(super) fn hops(
        &self,
        map: &ClusterMap,
        about: Subject,
        mutation: bool,
        failures: &BTreeMap<NodeId, u32>,
    ) -> Vec<Hop> {
        let now = entropy::instant();
        let partition = match about {
            Subject::Key(key) => Some(map.view.partition_of(&key.bytes)),
            Subject::Partition(partition) => Some(partition),
            Subject::Nothing => None,
        };
        let partition = partition.filter(|partition| partition.0 < map.layout.partitions);
        let hop = |(at, member): (usize, &Member)| {
            let health = self.pool.health(member.id, now);
            // A node that yields ranks like one that does not own the key, so it still precedes those of other zones.
            let partition = partition.filter(|_| !health.yields);
            Hop {
                owner: partition.and_then(|partition| map.view.owners(partition).position(|owner| owner == member.id)),
                far: self.options.zone.as_ref().is_some_and(|zone| *zone != member.zone),
                up: map.up.get(at).copied().unwrap_or(false),
                answers: health.answers,
                resting: health.avoided,
                isolated: health.isolated || mutation && health.clock_is_wrong,
                failures: match self.confined_to.get() {
                    Some(nodes) if !nodes.contains(&member.id) => u32::MAX,
                    _ => failures.get(&member.id).copied().unwrap_or(0),
                },
            }
        };
        map.layout.members.iter().enumerate().map(hop).collect()
    }
}

/// Refreshes the layout periodically, even if the client makes no calls, until the client is closed. An idle client
/// could otherwise not reach the cluster once all members that it knows have been replaced.
pub(super) async fn refresh_while_idle(calls: Weak<Calls>, age_max: Duration) {
    let interval = age_max.max(IDLE_CHECK_MIN);
    loop {
        tokio::time::sleep(interval).await;
        let Some(calls) = calls.upgrade().filter(|calls| !calls.pool.is_closed()) else { return };
        calls.refresh_when_older(age_max.saturating_sub(interval / 2));
    }
}

/// Builds a request for the layout. Callers share this function so that the generic [`Calls::ask_member`] is compiled
/// once for all of them, not once per closure.
pub(super) fn layout_request(ticket: u64, _: Duration) -> ClientFrame {
    ClientFrame::Layout { ticket }
}

/// Returns the first usable layout from any seed, or else each seed's error. Seeds are contacted at staggered times and
/// then race, so a slow seed does not delay the others.
pub(super) async fn ask_seeds(pool: &Arc<Pool>, options: &ClientOptions) -> Result<ClusterMap, Vec<(String, String)>> {
    let mut seeds = options.seeds.iter().cloned().enumerate();
    let mut asked = JoinSet::new();
    let mut tried = BTreeMap::new();
    loop {
        let pause = match seeds.next() {
            Some((at, seed)) => {
                let (pool, timeout) = (pool.clone(), options.dial_timeout);
                asked.spawn(async move {
                    let result = ask_seed(&pool, &seed, timeout).await;
                    (at, seed, result)
                });
                SEED_STAGGER
            }
            None => Duration::MAX,
        };
        match tokio::time::timeout(pause, asked.join_next()).await {
            Ok(Some(Ok((_, _, Ok(map))))) => {
                // Cancel the remaining dials before the caller starts using the pool.
                asked.shutdown().await;
                return Ok(map);
            }
            Ok(Some(Ok((at, seed, Err(why))))) => {
                tried.insert(at, (seed, why));
            }
            Ok(None) => return Err(tried.into_values().collect()),
            // The seed is slow, or its task was cancelled by a runtime shutdown.
            Err(_) | Ok(Some(Err(_))) => {}
        }
    }
}

async fn ask_seed(pool: &Arc<Pool>, seed: &str, timeout: Duration) -> Result<ClusterMap, String> {
    let link = pool.seed(seed).await?;
    let reply = link.call(|ticket| ClientFrame::Layout { ticket }, WaitLimits::alone(timeout)).await;
    match reply.map(|reply| reply.message) {
        Ok(ServerFrame::Layout { layout, up, .. }) => ClusterMap::new(layout, up),
        Ok(other) => Err(unexpected("a layout", &other).to_string()),
        Err(CallFailure::Broken { why, .. }) => Err(why),
        Err(_) => Err("no answer".into()),
    }
}
