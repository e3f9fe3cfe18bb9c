//! The connection pool: one link per node, dialled on demand, and the health of each node.
//!
//! Concurrent callers share one dial and its result. A node that is unreachable or does not answer is avoided until it
//! answers again. Layout requests probe it, after a backoff that doubles with each failure.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use super::link::{Link, LinkState, Transport};
use super::routing::backoff;
use crate::data::id::NodeId;
use crate::net::entropy;
use crate::net::task;
use crate::wire::client::Fitness;

/// The interval between the probes of a node that answers them, and the first backoff for one that does not.
const PROBE_GAP: Duration = Duration::from_millis(250);
const PROBE_GAP_MAX: Duration = Duration::from_secs(2);
/// The time for which a node that cannot reach other owners is avoided, unless a probe prolongs it. One request then tests it.
const ISOLATED_AVOID: Duration = Duration::from_millis(500);
/// Once a node has been marked [`Isolated`] for this long, a successful request clears the mark even if no majority of
/// the owners took part. If the node was marked for a wrong clock, that request must be a write.
const ISOLATED_MAX: Duration = Duration::from_secs(5);
/// A node that has replied within this time counts as up, even if other nodes report it down.
const ANSWER_HOLDS: Duration = Duration::from_secs(1);

pub(crate) struct Pool {
    transport: Arc<dyn Transport>,
    slots: Mutex<BTreeMap<NodeId, Slot>>,
    options: PoolOptions,
    closed: AtomicBool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct PoolOptions {
    pub in_flight_max: usize,
    pub frame_bytes_max: usize,
    pub dial_timeout: Duration,
}

type DialResult = Result<Arc<Link>, String>;

#[derive(Default)]
struct Slot {
    state: State,
    failures: u32,
    failed_at: Option<Instant>,
    /// The earliest time of the next probe.
    probe_at: Option<Instant>,
    yields: bool,
    answered_at: Option<Instant>,
    isolated: Option<Isolated>,
}

impl Slot {
    fn needs_probe(&self, now: Instant) -> bool {
        let is_isolated = self.isolated.as_ref().is_some_and(|isolated| !isolated.by_clock && now < isolated.until);
        let is_unfit = self.failures > 0 || self.yields || is_isolated && self.link().is_some();
        is_unfit && self.probe_at.is_none_or(|at| at <= now)
    }

    fn isolate(&mut self, by_clock: bool, now: Instant) {
        let until = now + ISOLATED_AVOID;
        let isolated = self.isolated.get_or_insert(Isolated { since: now, by_clock, until });
        (isolated.by_clock, isolated.until) = (by_clock, until);
        if !by_clock && let Some(link) = self.link() {
            link.move_reads();
        }
    }

    fn link(&self) -> Option<&Arc<Link>> {
        match &self.state {
            State::Open(link) if !link.is_over() => Some(link),
            _ => None,
        }
    }
}

/// The state of a node that replies but cannot serve requests: it is partitioned from other owners, is out of service,
/// or rejects writes because of its clock.
struct Isolated {
    since: Instant,
    /// True if the cause is the node's clock, which only a write can probe.
    by_clock: bool,
    /// The node is avoided until this time.
    until: Instant,
}

/// A node's health, as this client has recently observed it.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct NodeHealth {
    /// The node has failed, and has not answered since.
    pub avoided: bool,
    /// The node is catching up, stopping or slow.
    pub yields: bool,
    /// The node replied recently.
    pub answers: bool,
    /// The node replies but is partitioned from other owners or out of service.
    pub isolated: bool,
    /// The node replies but rejects writes because of its clock.
    pub clock_is_wrong: bool,
}

#[derive(Default)]
enum State {
    #[default]
    Idle,
    Dialling(watch::Receiver<Option<DialResult>>),
    Open(Arc<Link>),
}

impl Pool {
    pub fn new(transport: Arc<dyn Transport>, options: PoolOptions) -> Self {
        Self { transport, slots: Mutex::new(BTreeMap::new()), options, closed: AtomicBool::new(false) }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, Slot>> {
        self.slots.lock().expect("no code panics while holding this lock")
    }

    /// Opens a link to the node at a seed address. The pool keeps the link unless it already has one to that node, in
    /// which case the new link closes when the caller drops it.
    pub async fn seed(self: &Arc<Self>, address: &str) -> DialResult {
        let (name, link) = dial(self, address, None).await?;
        let link = Arc::new(link);
        let mut slots = self.lock();
        let slot = slots.entry(NodeId::from_name(&name)).or_default();
        if slot.link().is_none() {
            slot.state = State::Open(link.clone());
        }
        Ok(link)
    }

    /// Returns the open link to a node, dialling it if necessary.
    pub async fn link(self: &Arc<Self>, node: NodeId, name: &str, address: &str) -> DialResult {
        let mut dialling = {
            let mut slots = self.lock();
            let slot = slots.entry(node).or_default();
            if let Some(link) = slot.link() {
                return Ok(link.clone());
            }
            match &slot.state {
                State::Dialling(result) if result.has_changed().is_ok() => result.clone(),
                State::Open(_) | State::Idle | State::Dialling(_) => {
                    let (sender, result) = watch::channel(None);
                    slot.state = State::Dialling(result.clone());
                    let (pool, name, address) = (self.clone(), name.to_owned(), address.to_owned());
                    // Dial in a separate task, so that other callers still get the link if this one is cancelled.
                    task::spawn(async move {
                        let dialled = dial(&pool, &address, Some(&name)).await.map(|(_, link)| Arc::new(link));
                        let _ = sender.send(Some(pool.settle(node, dialled)));
                    });
                    result
                }
            }
        };
        match dialling.wait_for(Option::is_some).await {
            Ok(result) => result.clone().expect("waited for some"),
            Err(_) => Err("the connection attempt was cancelled".into()),
        }
    }

    /// Stores the result of a dial and returns it. If a seed dial has meanwhile opened a link to the node, returns that
    /// link.
    fn settle(&self, node: NodeId, dialled: DialResult) -> DialResult {
        let mut slots = self.lock();
        let slot = slots.entry(node).or_default();
        if let Some(link) = slot.link() {
            return Ok(link.clone());
        }
        slot.state = match &dialled {
            Ok(link) => State::Open(link.clone()),
            Err(_) => State::Idle,
        };
        dialled
    }

    /// Forgets the nodes for which `is_member` is false. Their links close once the calls in flight on them have ended.
    pub fn retain(&self, is_member: impl Fn(NodeId) -> bool) {
        self.lock().retain(|node, _| is_member(*node));
    }

    pub fn health(&self, node: NodeId, now: Instant) -> NodeHealth {
        let slots = self.lock();
        let Some(slot) = slots.get(&node) else { return NodeHealth::default() };
        let isolated = slot.isolated.as_ref().filter(|isolated| now < isolated.until);
        NodeHealth {
            avoided: slot.failures > 0,
            yields: slot.yields,
            answers: slot.answered_at.is_some_and(|answered| now < answered + ANSWER_HOLDS),
            isolated: isolated.is_some_and(|isolated| !isolated.by_clock),
            clock_is_wrong: isolated.is_some_and(|isolated| isolated.by_clock),
        }
    }

    /// Returns the nodes to probe now. None of them is due again while its probe may still take `time_limit`.
    pub fn take_due_probes(&self, now: Instant, time_limit: Duration) -> Vec<NodeId> {
        let mut due = Vec::new();
        for (node, slot) in self.lock().iter_mut().filter(|(_, slot)| slot.needs_probe(now)) {
            slot.probe_at = Some(now + time_limit.min(PROBE_GAP_MAX));
            due.push(*node);
        }
        due
    }

    /// Records that `node` replied, whether with a result or an error.
    pub fn handle_answer(&self, node: NodeId, fitness: Option<&Fitness>, now: Instant) {
        let mut slots = self.lock();
        let Some(slot) = slots.get_mut(&node) else { return };
        slot.answered_at = Some(now);
        let has_failed = std::mem::take(&mut slot.failures) > 0 || slot.isolated.is_some();
        let Some(Fitness { serves, yielding }) = fitness else { return };
        slot.probe_at = Some(now + PROBE_GAP);
        if *serves {
            for other in yielding {
                slots.entry(*other).or_default();
            }
            slots.iter_mut().for_each(|(other, slot)| slot.yields = yielding.contains(other));
            return;
        }
        slot.yields = yielding.contains(&node);
        // A node without a majority stays in use for as long as it meets this client's levels.
        if has_failed {
            slot.isolate(false, now);
        }
    }

    /// Records the start of a key request at `node`. If the node is marked [`Isolated`], this request tests whether it
    /// has recovered, and other requests avoid the node meanwhile. Only a write (`mutation`) can test a wrong clock.
    pub fn handle_probe(&self, node: NodeId, mutation: bool, now: Instant, time_limit: Duration) {
        if let Some(isolated) = self.lock().get_mut(&node).and_then(|slot| slot.isolated.as_mut())
            && (mutation || !isolated.by_clock)
        {
            isolated.until = now + time_limit.min(ISOLATED_MAX);
        }
    }

    /// Records that a key request succeeded at `node`. `reached` is true if a majority of the owners took part, which
    /// shows that the node is no longer isolated.
    pub fn handle_done(&self, node: NodeId, mutation: bool, reached: bool, now: Instant) {
        if let Some(slot) = self.lock().get_mut(&node) {
            slot.isolated.take_if(|isolated| {
                (mutation || !isolated.by_clock) && (reached || now > isolated.since + ISOLATED_MAX)
            });
        }
    }

    /// Marks `node` as partitioned from other owners or out of service or, if `by_clock` is set, as having a wrong
    /// clock.
    pub fn handle_isolated(&self, node: NodeId, by_clock: bool, now: Instant) {
        if let Some(slot) = self.lock().get_mut(&node) {
            slot.isolate(by_clock, now);
        }
    }

    /// Records that `node` was unreachable or did not answer an attempt that started at `began`, and starts its
    /// backoff.
    pub fn handle_failure(&self, node: NodeId, began: Instant, now: Instant) {
        let mut slots = self.lock();
        let slot = slots.entry(node).or_default();
        // Concurrent requests that fail together count as one failure.
        if slot.failed_at.is_some_and(|failed| began < failed) {
            return;
        }
        slot.failed_at = Some(now);
        slot.answered_at = None;
        slot.failures = slot.failures.saturating_add(1);
        let pause = PROBE_GAP / 2 + backoff(slot.failures, PROBE_GAP, PROBE_GAP_MAX, entropy::random_u64());
        slot.probe_at = Some(now + pause);
    }

    /// Returns true once the pool has been closed.
    pub fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Relaxed)
    }

    /// Closes all links and prevents new dials.
    pub fn close(&self) {
        self.closed.store(true, Ordering::Relaxed);
        for (_, slot) in std::mem::take(&mut *self.lock()) {
            if let State::Open(link) = slot.state {
                link.close("the client is done");
            }
        }
        self.transport.close();
    }
}

async fn dial(pool: &Pool, address: &str, name: Option<&str>) -> Result<(String, Link), String> {
    let shared = Arc::new(LinkState::new(pool.options.in_flight_max, pool.options.frame_bytes_max));
    let time_limit = pool.options.dial_timeout.saturating_add(pool.transport.lookup_allowance(address));
    match tokio::time::timeout(time_limit, pool.transport.dial(address, name, shared.clone())).await {
        Ok(Ok(dialled)) => Ok((dialled.name, Link::new(dialled.wire, shared))),
        Ok(Err(why)) => Err(why),
        Err(_) => Err(format!("could not connect within {} ms", time_limit.as_millis())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::link::{BoxFuture, Dialled, FrameReceiver};

    /// A transport whose name lookup outlasts the dial timeout, after which the node refuses the connection.
    struct SlowLookup;

    impl Transport for SlowLookup {
        fn dial<'a>(
            &'a self,
            _: &'a str,
            _: Option<&'a str>,
            _: Arc<dyn FrameReceiver>,
        ) -> BoxFuture<'a, Result<Dialled, String>> {
            Box::pin(async {
                tokio::time::sleep(Duration::from_millis(50)).await;
                Err("refused by the node".to_owned())
            })
        }

        fn lookup_allowance(&self, _: &str) -> Duration {
            Duration::from_secs(60)
        }

        fn close(&self) {}
    }

    #[test]
    fn a_restarted_node_gets_its_share_only_once_it_has_caught_up() {
        let options = PoolOptions { in_flight_max: 1, frame_bytes_max: 1_024, dial_timeout: PROBE_GAP };
        let (pool, node, began) = (Pool::new(Arc::new(SlowLookup), options), NodeId(1), entropy::instant());
        pool.handle_failure(node, began, began);
        let mut now = began + Duration::from_secs(60);
        assert!(pool.health(node, now).avoided, "only an answer ends that");
        for (serves, yields) in [(false, true), (true, true), (true, false)] {
            assert_eq!(pool.take_due_probes(now, PROBE_GAP), [node]);
            assert!(pool.take_due_probes(now, PROBE_GAP).is_empty(), "one probe at a time");
            pool.handle_answer(node, Some(&Fitness { serves, yielding: Vec::from_iter(yields.then_some(node)) }), now);
            let health = pool.health(node, now);
            assert_eq!((health.avoided, health.isolated, health.yields), (false, !serves, yields));
            now += ISOLATED_AVOID;
        }
        assert!(pool.take_due_probes(now, PROBE_GAP).is_empty());
    }

    #[tokio::test]
    async fn a_slow_name_lookup_does_not_use_up_the_dial_timeout() {
        let options = PoolOptions { in_flight_max: 1, frame_bytes_max: 1_024, dial_timeout: Duration::from_millis(1) };
        let pool = Arc::new(Pool::new(Arc::new(SlowLookup), options));
        assert_eq!(pool.seed("n1.example:9001").await.err().as_deref(), Some("refused by the node"));
    }
}
