//! Runs a call as a series of attempts: picks nodes, sets time limits, classifies failures and refreshes the layout.
//!
//! ```text
//!   request --> next_hop --> link --> reply ----------------------------------------------> done
//!                  ^                    | permanent error (wrong type, key too long) -----> error
//!                  |                    v
//!                  +-- backoff, budget -- timeout, broken link, overloaded, unavailable: retry with the same ID
//! ```
//!
//! `routing` makes the decisions, `pool` tracks connections and node health, and `link` multiplexes requests over
//! `quic`.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, RwLock, Weak};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::Instant;

use super::error::ClientError;
use super::link::{CallFailure, LateReply, Transport, WaitLimits, late_reply};
use super::options::ClientOptions;
use super::owners::Owners;
use super::pool::{Pool, PoolOptions};
use super::routing::{self, Hop, RetryBudget};
use crate::data::consistency::Receipt;
use crate::data::id::{NodeId, OpId, Partition};
use crate::data::op::{Key, Op, Outcome, Reply, Request, RequestError, Response, ScanPage, ScanRequest};
use crate::net::entropy;
use crate::net::task;
use crate::ring::layout::{Layout, Member};
use crate::wire::client::{ClientMessage, ServerMessage};
use crate::wire::status::TIME;

const BACKOFF_BASE: Duration = Duration::from_millis(10);
const BACKOFF_CAP: Duration = Duration::from_secs(1);
/// A clock error up to this size is harmless, because `op_id_window` cannot be set any shorter.
const CLOCK_WRONG_MS: u64 = 1_000;
/// The minimum interval between layout refreshes that failures trigger.
const REFRESH_GAP: Duration = Duration::from_millis(300);
/// The same interval if a node reports that it is out of service. It may have left the layout, and be stopped soon.
const REFRESH_GAP_AFTER_LEAVING: Duration = Duration::from_millis(20);
/// The shortest interval at which an idle client checks the age of its layout.
const IDLE_CHECK_MIN: Duration = Duration::from_secs(1);
/// A call that finds too few replicas at every node fails after this fraction (1/4) of its timeout.
const UNAVAILABLE_SHARES: u32 = 4;
/// If a seed has not returned the layout after this long, the next seed is contacted in parallel.
const SEED_STAGGER: Duration = Duration::from_millis(200);
/// The node's deadline is shorter than the attempt's by this fraction (1/10), so that its timeout error arrives in
/// time.
const RETURN_SHARES: u32 = 10;

/// The client's cached view of the cluster.
pub(crate) struct ClusterMap {
    pub layout: Layout,
    /// `up[i]` is the liveness of `layout.members[i]`.
    pub up: Vec<bool>,
    owners: Owners,
}

impl ClusterMap {
    fn new(layout: Layout, mut up: Vec<bool>) -> Result<Self, String> {
        up.resize(layout.members.len(), false);
        let owners = Owners::of(&layout)?;
        Ok(Self { layout, up, owners })
    }

    pub fn member(&self, node: NodeId) -> Option<&Member> {
        self.layout.members.iter().find(|member| member.id == node)
    }
}

/// The state that all clones of a [`Client`](super::Client) share.
pub(crate) struct Calls {
    pool: Arc<Pool>,
    options: ClientOptions,
    map: RwLock<Arc<ClusterMap>>,
    budget: Mutex<RetryBudget>,
    created: Instant,
    refreshed: Mutex<Instant>,
    refreshing: AtomicBool,
    /// The cluster's time at `created` in Unix milliseconds, or 0 while the client trusts this machine's clock.
    created_ms: AtomicU64,
    /// Held while fetching the cluster's time, so that concurrent calls do not all fetch it.
    learning: tokio::sync::Mutex<()>,
}

/// The subject of a request, which determines the nodes to prefer.
#[derive(Clone, Copy, Debug)]
enum Subject<'a> {
    Key(&'a Key),
    Partition(Partition),
    Nothing,
}

/// An attempt that produced no usable reply.
struct FailedAttempt {
    last: String,
    /// The node's error and receipt, if it replied.
    refused: Option<(RequestError, Receipt)>,
    /// True if the node itself may be at fault, so the layout should be refreshed and other nodes tried.
    node_failed: bool,
    /// True if the request may have reached the node and taken effect.
    sent: bool,
    /// The pending reply, if it may still arrive.
    late: Option<LateReply>,
}

/// The result of a successful request.
pub(crate) struct Success {
    pub reply: Reply,
    pub receipt: Receipt,
    pub attempts: u32,
}

impl Calls {
    /// Fetches the layout from the seeds.
    pub async fn connect(transport: Arc<dyn Transport>, options: ClientOptions) -> Result<Arc<Self>, ClientError> {
        let pool = Arc::new(Pool::new(
            transport,
            PoolOptions {
                in_flight_max: options.in_flight_max.max(1),
                frame_bytes_max: options.frame_bytes_max,
                dial_timeout: options.dial_timeout,
            },
        ));
        let map = ask_seeds(&pool, &options).await.map_err(|tried| ClientError::NoSeed { tried })?;
        let zones = map.layout.zones();
        if let Some(zone) = options.zone.as_ref().filter(|zone| !zones.contains(&zone.as_str())) {
            return Err(ClientError::UnknownZone { zone: zone.clone(), zones: zones.join(", ") });
        }
        let now = entropy::instant();
        let idle_check = options.layout_age_max.max(IDLE_CHECK_MIN);
        let calls = Arc::new(Self {
            pool,
            budget: Mutex::new(RetryBudget::new(options.retry_burst, 0)),
            map: RwLock::new(Arc::new(map)),
            created: now,
            refreshed: Mutex::new(now),
            refreshing: AtomicBool::new(false),
            created_ms: AtomicU64::new(0),
            learning: tokio::sync::Mutex::new(()),
            options,
        });
        task::spawn(refresh_while_idle(Arc::downgrade(&calls), idle_check));
        Ok(calls)
    }

    pub fn options(&self) -> &ClientOptions {
        &self.options
    }

    pub fn map(&self) -> Arc<ClusterMap> {
        self.map.read().expect("no code panics while holding this lock").clone()
    }

    /// Returns the time for operation IDs, in Unix milliseconds.
    pub fn wall_ms(&self) -> u64 {
        match self.created_ms.load(Ordering::Relaxed) {
            0 => entropy::wall_ms(),
            // Advance by the monotonic clock, so that further jumps of this machine's wall clock have no effect.
            created_ms => created_ms + self.age_ms(),
        }
    }

    fn age_ms(&self) -> u64 {
        (entropy::instant() - self.created).as_millis() as u64
    }

    /// Returns true if a new operation ID would be accepted, after the nodes rejected `op_id` as outside `window_ms`.
    ///
    /// If the ID is also expired by the client's time, either it waited too long or another call has just corrected the
    /// clock. Otherwise this fetches the cluster's time and adopts it if that explains the rejection.
    pub async fn needs_new_op_id(self: &Arc<Self>, op_id: OpId, window_ms: u64, timeout: Duration) -> bool {
        let _learning = self.learning.lock().await;
        if !is_within_window(op_id, window_ms, self.wall_ms()) {
            return true;
        }
        let reported_ms = self.ask_time(timeout).await;
        let Some(time_ms) = reported_ms.filter(|time_ms| !is_within_window(op_id, window_ms, *time_ms)) else {
            return false;
        };
        self.adopt_time(time_ms);
        true
    }

    /// Fetches the cluster's time and adopts it if it differs from the client's. Does nothing if no node answers.
    pub async fn learn_time(self: &Arc<Self>, timeout: Duration) {
        let _learning = self.learning.lock().await;
        if let Some(time_ms) = self.ask_time(timeout).await
            && time_ms.abs_diff(self.wall_ms()) > CLOCK_WRONG_MS
        {
            self.adopt_time(time_ms);
        }
    }

    /// Returns a node's time in Unix milliseconds, or `None` if no node reports it.
    async fn ask_time(self: &Arc<Self>, timeout: Duration) -> Option<u64> {
        let read = |message| match message {
            ServerMessage::Status { status, .. } => Ok(status.counters.get(TIME).copied()),
            other => Err(Box::new(other)),
        };
        let result = self.ask_any(None, |ticket| ClientMessage::Status { ticket }, "a status", read, timeout).await;
        result.ok().flatten()
    }

    fn adopt_time(&self, time_ms: u64) {
        let wrong_by_ms = time_ms.abs_diff(self.wall_ms());
        tracing::warn!(wrong_by_ms, "this machine's clock is wrong; using the cluster's time for operation IDs");
        self.created_ms.store(time_ms.saturating_sub(self.age_ms()), Ordering::Relaxed);
    }

    fn budget(&self) -> MutexGuard<'_, RetryBudget> {
        self.budget.lock().expect("no code panics while holding this lock")
    }

    fn refreshed(&self) -> MutexGuard<'_, Instant> {
        self.refreshed.lock().expect("no code panics while holding this lock")
    }

    /// Runs a request with retries within `timeout`. If `request.fresh` is false on entry, an earlier call has already
    /// sent its operation ID.
    pub async fn request(self: &Arc<Self>, request: &mut Request, timeout: Duration) -> Result<Success, ClientError> {
        let (op_id, mutation) = (request.op_id, !request.op.is_read());
        let replicas = self.map().layout.replicas;
        if let Err(sentence) = request.consistency.check(replicas) {
            let outcome = if mutation && !request.fresh { Outcome::Unknown } else { Outcome::NotApplied };
            return Err(refused(RequestError::BadConsistency(sentence), outcome, op_id, Receipt::default(), 0));
        }
        let mut tries = Attempts::begin(self, timeout, mutation);
        tries.sent_before = mutation && !request.fresh;
        tries.payload_bytes = request.op.payload_bytes();
        loop {
            let key = request.key.clone();
            let asked = &mut *request;
            let answered = tries
                .ask(Subject::Key(&key), |ticket, left| {
                    asked.timeout_us = u64::try_from(left.as_micros()).unwrap_or(u64::MAX);
                    ClientMessage::Request { ticket, request: asked.clone() }
                })
                .await;
            let failure = match answered {
                Ok(ServerMessage::Response { response: Response { result: Ok(reply), receipt }, .. }) => {
                    return Ok(Success { reply, receipt, attempts: tries.attempts });
                }
                Ok(ServerMessage::Response { response: Response { result: Err(error), receipt }, .. }) => {
                    FailedAttempt {
                        last: error.to_string(),
                        node_failed: is_about_the_node(&error),
                        sent: error.outcome() == Outcome::Unknown,
                        refused: Some((error, receipt)),
                        late: None,
                    }
                }
                Ok(other) => return Err(unexpected("a response", &other)),
                Err(mut failure) => {
                    if let Some((error, _)) = &mut failure.refused {
                        suggest_batches(error, &request.op);
                    }
                    failure
                }
            };
            if failure.sent {
                request.fresh = false;
            }
            tries.handle_failure(failure, op_id).await?;
        }
    }

    /// Fetches one page of a partition's keys, with retries.
    pub async fn scan(self: &Arc<Self>, mut scan: ScanRequest, timeout: Duration) -> Result<ScanPage, ClientError> {
        let mut tries = Attempts::begin(self, timeout, false);
        loop {
            let asked = &mut scan;
            let about = Subject::Partition(asked.partition);
            let answered = tries
                .ask(about, |ticket, left| {
                    asked.timeout_us = u64::try_from(left.as_micros()).unwrap_or(u64::MAX);
                    ClientMessage::Scan { ticket, scan: asked.clone() }
                })
                .await;
            let failure = match answered {
                Ok(ServerMessage::ScanPage { page: Ok(page), .. }) => return Ok(page),
                Ok(ServerMessage::ScanPage { page: Err(error), .. }) => FailedAttempt {
                    last: error.to_string(),
                    node_failed: is_about_the_node(&error),
                    sent: false,
                    refused: Some((error, Receipt::default())),
                    late: None,
                },
                Ok(other) => return Err(unexpected("a page", &other)),
                Err(failure) => failure,
            };
            tries.handle_failure(failure, None).await?;
        }
    }

    /// Sends a request that any node can answer, with retries, preferring the owners of `key`.
    pub async fn ask_any<T>(
        self: &Arc<Self>,
        key: Option<&Key>,
        build_message: impl Fn(u64) -> ClientMessage,
        wanted: &'static str,
        read: impl Fn(ServerMessage) -> Result<T, Box<ServerMessage>>,
        timeout: Duration,
    ) -> Result<T, ClientError> {
        let mut tries = Attempts::begin(self, timeout, false);
        loop {
            match tries.ask(key.map_or(Subject::Nothing, Subject::Key), |ticket, _| build_message(ticket)).await {
                Ok(message) => return read(message).map_err(|other| unexpected(wanted, &other)),
                Err(failure) => tries.handle_failure(failure, None).await?,
            }
        }
    }

    /// Sends a request to one specific node, and retries once if the connection turns out to be broken.
    pub async fn ask_node(
        self: &Arc<Self>,
        node: NodeId,
        build_message: impl Fn(u64) -> ClientMessage,
        timeout: Duration,
    ) -> Result<ServerMessage, ClientError> {
        self.ask_node_times(node, build_message, 2, timeout).await
    }

    /// Like [`ask_node`](Self::ask_node), with at most `tries` attempts. Pass 1 for a request that is not idempotent; a
    /// missing reply then has an unknown outcome.
    pub async fn ask_node_times(
        self: &Arc<Self>,
        node: NodeId,
        build_message: impl Fn(u64) -> ClientMessage,
        tries: u32,
        timeout: Duration,
    ) -> Result<ServerMessage, ClientError> {
        let map = self.map();
        let member = map.member(node).ok_or_else(|| unknown(&map, &node.to_string()))?;
        let began = entropy::instant();
        let mut attempts = 0;
        loop {
            attempts += 1;
            let left = timeout.saturating_sub(entropy::instant() - began);
            let FailedAttempt { last, refused: refusal, sent, .. } =
                match self.ask_member(member, |ticket, _| build_message(ticket), WaitLimits::alone(left)).await {
                    Ok(message) => return Ok(message),
                    Err(failure) => failure,
                };
            let waited = entropy::instant() - began;
            if attempts >= tries || !sent || waited >= timeout {
                let outcome = if sent && tries == 1 { Outcome::Unknown } else { Outcome::NotApplied };
                let waited_ms = waited.as_millis() as u64;
                return Err(match refusal {
                    Some((error, receipt)) => refused(error, outcome, None, receipt, attempts),
                    None => ClientError::NoAnswer { last, waited_ms, outcome, op_id: None, attempts },
                });
            }
        }
    }

    /// Makes one attempt at one member and records the result in the pool.
    async fn ask_member(
        &self,
        member: &Member,
        build_message: impl FnOnce(u64, Duration) -> ClientMessage,
        limits: WaitLimits,
    ) -> Result<ServerMessage, FailedAttempt> {
        let (began, longest) = (entropy::instant(), limits.longest);
        self.pool.handle_try(member.id, began, longest);
        let failed = |last: String, sent: bool| {
            self.pool.handle_failure(member.id, began, entropy::instant());
            FailedAttempt { last, refused: None, node_failed: true, sent, late: None }
        };
        let link = match tokio::time::timeout(longest, self.pool.link(member.id, &member.name, &member.quic)).await {
            Ok(Ok(link)) => link,
            Ok(Err(why)) => return Err(failed(format!("{} cannot be reached: {why}", member.name), false)),
            Err(_) => return Err(failed(format!("{} cannot be reached in time", member.name), false)),
        };
        let left = longest.saturating_sub(entropy::instant() - began);
        let limits = WaitLimits { longest: left, ..limits };
        match link.call(|ticket| build_message(ticket, left - left / RETURN_SHARES), limits).await {
            Ok(message) => {
                self.pool.handle_answer(member.id, entropy::instant());
                Ok(message)
            }
            Err(CallFailure::Silent(late)) => {
                let waited = entropy::instant() - began;
                let last = format!("{} did not answer within {} ms", member.name, waited.as_millis());
                Err(FailedAttempt { late: Some(late), ..failed(last, true) })
            }
            Err(CallFailure::Stuck(late)) => {
                self.pool.handle_isolated(member.id, false, entropy::instant());
                let last = format!("{} has stopped answering requests", member.name);
                Err(FailedAttempt { last, refused: None, node_failed: true, sent: true, late: Some(late) })
            }
            Err(CallFailure::Broken { why, sent }) => {
                Err(failed(format!("the link to {} broke: {why}", member.name), sent))
            }
            Err(CallFailure::Full) => {
                let last = format!("too many requests are in flight to {}", member.name);
                let refused = Some((RequestError::Overloaded(last.clone()), Receipt::default()));
                Err(FailedAttempt { last, refused, node_failed: false, sent: false, late: None })
            }
            Err(CallFailure::TooLarge { size, limit }) => {
                let error = RequestError::ValueTooLarge { size, limit };
                let last = error.to_string();
                let refused = Some((error, Receipt::default()));
                Err(FailedAttempt { last, refused, node_failed: false, sent: false, late: None })
            }
        }
    }

    /// Starts a background refresh of the layout if the cached one is older than `age`.
    fn refresh_when_older(self: &Arc<Self>, age: Duration) {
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
            match self.ask_member(member, layout_request, limits).await {
                Ok(ServerMessage::Layout { layout, up, .. }) => return self.learn(layout, up),
                Ok(_) | Err(_) => *failures.entry(member.id).or_insert(0) += 1,
            }
        }
        match ask_seeds(&self.pool, &self.options).await {
            Ok(map) => self.learn(map.layout, map.up),
            Err(tried) => Err(ClientError::NoSeed { tried }.to_string()),
        }
    }

    /// Caches a layout and its liveness flags, unless a newer layout is already cached.
    fn learn(&self, layout: Layout, up: Vec<bool>) -> Result<Arc<ClusterMap>, String> {
        let known = self.map();
        let updated = if layout == known.layout {
            ClusterMap { layout, up, owners: known.owners.clone() }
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
            self.pool.retain(|node| updated.member(node).is_some());
        }
        *self.refreshed() = entropy::instant();
        Ok(updated)
    }

    fn hops(&self, map: &ClusterMap, about: Subject, mutation: bool, failures: &BTreeMap<NodeId, u32>) -> Vec<Hop> {
        let now = entropy::instant();
        let partition = match about {
            Subject::Key(key) => Some(map.owners.partition(key)),
            Subject::Partition(partition) => Some(partition),
            Subject::Nothing => None,
        };
        let owners = partition.map(|partition| map.owners.list(partition)).unwrap_or_default();
        let hop = |(at, member): (usize, &Member)| {
            let health = self.pool.health(member.id, now);
            Hop {
                owner: owners.iter().position(|owner| *owner == member.id),
                far: self.options.zone.as_ref().is_some_and(|zone| *zone != member.zone),
                up: map.up.get(at).copied().unwrap_or(false),
                answers: health.answers,
                resting: health.avoided,
                isolated: health.isolated || mutation && health.clock_is_wrong,
                failures: failures.get(&member.id).copied().unwrap_or(0),
            }
        };
        map.layout.members.iter().enumerate().map(hop).collect()
    }

    pub fn close(&self) {
        self.pool.close();
    }
}

impl Drop for Calls {
    fn drop(&mut self) {
        self.pool.close();
    }
}

/// The retry state of one call.
struct Attempts<'a> {
    calls: &'a Arc<Calls>,
    began: Instant,
    timeout: Duration,
    mutation: bool,
    failures: BTreeMap<NodeId, u32>,
    spread: u64,
    attempts: u32,
    /// The approximate size of each attempt's request.
    payload_bytes: usize,
    /// Earlier attempts that timed out. A large reply on a slow link may be almost complete, which the client cannot
    /// see, so their replies are still accepted while another node is tried.
    late: Vec<LateReply>,
    /// A late reply that arrived during the backoff, which makes the next attempt unnecessary.
    answered: Option<ServerMessage>,
    /// The node that received the last attempt.
    asked: Option<NodeId>,
    /// True if an attempt of this write may have been applied.
    perhaps_applied: bool,
    /// True if an earlier call sent this write. Its outcome stays unknown until a node evaluates the operation.
    sent_before: bool,
    /// The last retryable error from a node. An `Unavailable` error is kept in preference to later errors of other
    /// kinds.
    refusal: Option<(RequestError, Receipt)>,
}

impl<'a> Attempts<'a> {
    fn begin(calls: &'a Arc<Calls>, timeout: Duration, mutation: bool) -> Self {
        calls.budget().handle_first_try();
        calls.refresh_when_older(calls.options.layout_age_max);
        Self {
            calls,
            began: entropy::instant(),
            timeout,
            mutation,
            failures: BTreeMap::new(),
            spread: entropy::random_u64(),
            attempts: 0,
            payload_bytes: 0,
            late: Vec::new(),
            answered: None,
            asked: None,
            perhaps_applied: false,
            sent_before: false,
            refusal: None,
        }
    }

    fn left(&self) -> Duration {
        self.timeout.saturating_sub(entropy::instant() - self.began)
    }

    /// Makes one attempt at the best node. Returns the late reply to an earlier attempt instead, if one arrives first.
    async fn ask(
        &mut self,
        about: Subject<'_>,
        build_message: impl FnOnce(u64, Duration) -> ClientMessage,
    ) -> Result<ServerMessage, FailedAttempt> {
        if let Some(message) = self.answered.take() {
            return Ok(message);
        }
        let map = self.calls.map();
        let hops = self.calls.hops(&map, about, self.mutation, &self.failures);
        let Some(chosen) = routing::next_hop(&hops, self.spread) else {
            let last = "the layout has no members".to_owned();
            return Err(FailedAttempt { last, refused: None, node_failed: true, sent: false, late: None });
        };
        let member = &map.layout.members[chosen];
        let others = routing::others_to_try(&hops, Some(chosen));
        let first = self.calls.options.first_try_timeout;
        let longest = routing::allowance(self.attempts, first, self.payload_bytes, self.left(), others);
        // A write always waits for its full allowance. Nodes rely on the client not retrying it elsewhere before its
        // deadline: after a reply from there, the client could issue a later write that this attempt would then
        // overwrite.
        let limits = WaitLimits { longest, others: others > 0 && !self.mutation };
        self.attempts += 1;
        self.asked = Some(member.id);
        self.calls.pool.handle_probe(member.id, self.mutation, entropy::instant(), longest);
        let mut late = std::mem::take(&mut self.late);
        let asking = async {
            if self.mutation && hops[chosen].may_be_silent() {
                self.probe_then_send(member, build_message, limits).await
            } else {
                self.calls.ask_member(member, build_message, limits).await
            }
        };
        let mut asked = tokio::select! {
            biased;
            message = late_reply(&mut late) => return Ok(message),
            asked = asking => asked,
        };
        if let Err(failure) = &mut asked {
            late.extend(failure.late.take());
        }
        self.late = late;
        let (pool, replicas, now) = (&self.calls.pool, map.layout.replicas, entropy::instant());
        // On failure, whether the node would fail other requests too. `None` on success.
        let isolated = match &asked {
            Ok(ServerMessage::Response { response: Response { result: Err(error), .. }, .. }) => {
                Some(routing::is_isolated(error, replicas) || routing::is_out_of_service(error, &member.name))
            }
            Ok(ServerMessage::ScanPage { page: Err(error), .. }) => {
                Some(routing::is_out_of_service(error, &member.name))
            }
            Ok(ServerMessage::Response { response: Response { receipt, .. }, .. }) => {
                let reached = routing::is_most(receipt.acks.len(), replicas);
                pool.handle_done(member.id, self.mutation, reached, now);
                None
            }
            Ok(_) => {
                pool.handle_done(member.id, self.mutation, false, now);
                None
            }
            Err(_) => Some(false),
        };
        if let Some(isolated) = isolated {
            *self.failures.entry(member.id).or_insert(0) += 1;
            if isolated {
                pool.handle_isolated(member.id, false, now);
                self.calls.refresh_when_older(REFRESH_GAP);
            }
        }
        asked
    }

    /// Probes a node that is probably down with a layout request, and sends the write only if it answers. Sending the
    /// write directly would leave its outcome unknown.
    async fn probe_then_send(
        &self,
        member: &Member,
        build_message: impl FnOnce(u64, Duration) -> ClientMessage,
        limits: WaitLimits,
    ) -> Result<ServerMessage, FailedAttempt> {
        let began = entropy::instant();
        let brief = WaitLimits { longest: limits.longest.min(self.calls.options.first_try_timeout / 2), ..limits };
        match self.calls.ask_member(member, layout_request, brief).await {
            Ok(ServerMessage::Layout { layout, up, .. }) => {
                // An invalid layout still shows that the node is reachable.
                let _ = self.calls.learn(layout, up);
            }
            Ok(_) => {}
            // A late reply to the probe must not be mistaken for the reply to the write.
            Err(failure) => return Err(FailedAttempt { sent: false, late: None, ..failure }),
        }
        let longest = limits.longest.saturating_sub(entropy::instant() - began);
        self.calls.ask_member(member, build_message, WaitLimits { longest, ..limits }).await
    }

    /// Handles a failed attempt. Returns `Ok` when the call may retry, or when a late reply has arrived for the next
    /// [`ask`](Self::ask) to return. Otherwise returns the call's final error.
    async fn handle_failure(&mut self, failure: FailedAttempt, op_id: Option<OpId>) -> Result<(), ClientError> {
        let mut late = std::mem::take(&mut self.late);
        let paused = tokio::select! {
            // Check for a reply first, so that an applied write is not reported as unknown even if time has run out.
            biased;
            message = late_reply(&mut late) => {
                self.answered = Some(message);
                return Ok(());
            }
            paused = self.pause(failure, op_id) => paused,
        };
        self.late = late;
        paused
    }

    /// Waits for the backoff and the retry budget, or returns the call's final error if it must not retry.
    async fn pause(&mut self, failure: FailedAttempt, op_id: Option<OpId>) -> Result<(), ClientError> {
        self.perhaps_applied |= self.mutation && failure.sent;
        // If the ID has not expired by the client's clock, that node's clock is wrong and another node may accept it.
        let by_clock = failure.refused.as_ref().is_some_and(|(error, _)| match (error, op_id) {
            (RequestError::OpIdExpired { window_ms }, Some(op_id)) => {
                is_within_window(op_id, *window_ms, self.calls.wall_ms())
            }
            (RequestError::ClockAhead { .. }, _) => true,
            _ => false,
        });
        if let Some(asked) = self.asked.filter(|_| by_clock) {
            self.calls.pool.handle_isolated(asked, true, entropy::instant());
        }
        let retryable = failure.refused.as_ref().is_none_or(|(error, _)| match error {
            RequestError::OpIdExpired { .. } => by_clock && self.others_to_try() > 0,
            _ => error.retryable(),
        });
        if !retryable {
            return Err(self.give_up(failure, op_id));
        }
        if failure.node_failed {
            let may_have_left = matches!(failure.refused, Some((RequestError::OutOfService { .. }, _)));
            self.calls.refresh_when_older(if may_have_left { REFRESH_GAP_AFTER_LEAVING } else { REFRESH_GAP });
        }
        if let Some((error, _)) = &failure.refused
            && error.retryable()
            && (matches!(error, RequestError::Unavailable { .. }) || !self.is_unavailable())
        {
            self.refusal = failure.refused.clone();
        }
        let pause = routing::backoff(self.attempts, BACKOFF_BASE, BACKOFF_CAP, entropy::random_u64());
        let Some(pause) = self.backoff_if_useful(pause).filter(|pause| *pause < self.left()) else {
            return Err(self.give_up(failure, op_id));
        };
        tokio::time::sleep(pause).await;
        // Check this after the backoff, when nodes that failed together are all known to have failed.
        if self.attempts == 1 && self.is_way_round() {
            return Ok(());
        }
        loop {
            let now_ms = (entropy::instant() - self.calls.created).as_millis() as u64;
            // A separate statement, so that the lock is not held across the sleep.
            let taken = self.calls.budget().take(now_ms);
            let Err(wait_ms) = taken else { return Ok(()) };
            let wait = Duration::from_millis(wait_ms);
            if wait >= self.left() {
                return Err(self.give_up(failure, op_id));
            }
            tokio::time::sleep(wait).await;
        }
    }

    /// Returns the backoff to use, or `None` if retrying is pointless.
    ///
    /// It is pointless once the client is closed. It is also pointless if every healthy node reports too few replicas
    /// and a grace period has passed, which gives nodes time to reconnect after a start or crash. The call then fails
    /// early.
    fn backoff_if_useful(&self, pause: Duration) -> Option<Duration> {
        if self.calls.pool.is_closed() {
            return None;
        }
        if !self.is_unavailable() || self.others_to_try() > 0 {
            return Some(pause);
        }
        let moment = (self.timeout / UNAVAILABLE_SHARES).saturating_sub(entropy::instant() - self.began);
        (!moment.is_zero()).then_some(pause.min(moment))
    }

    /// Returns true if a node has reported that it cannot reach enough replicas.
    fn is_unavailable(&self) -> bool {
        matches!(&self.refusal, Some((RequestError::Unavailable { .. }, _)))
    }

    fn is_way_round(&self) -> bool {
        let map = self.calls.map();
        let hops = self.calls.hops(&map, Subject::Nothing, self.mutation, &self.failures);
        let failed = map.layout.members.iter().position(|member| Some(member.id) == self.asked);
        failed.is_some_and(|failed| routing::is_way_round(&hops, failed))
    }

    /// Returns the number of healthy members that have not failed this call yet.
    fn others_to_try(&self) -> usize {
        routing::others_to_try(
            &self.calls.hops(&self.calls.map(), Subject::Nothing, self.mutation, &self.failures),
            None,
        )
    }

    fn give_up(&mut self, failure: FailedAttempt, op_id: Option<OpId>) -> ClientError {
        // An error from an earlier attempt is more informative than a later timeout.
        let refusal = failure.refused.or(self.refusal.take());
        let is_evaluated = refusal.as_ref().is_some_and(|(error, _)| is_operation_error(error));
        let perhaps_applied = self.perhaps_applied || self.sent_before && !is_evaluated;
        let outcome = if perhaps_applied { Outcome::Unknown } else { Outcome::NotApplied };
        let waited_ms = (entropy::instant() - self.began).as_millis() as u64;
        match refusal {
            Some((error, receipt)) => refused(error, outcome, op_id, receipt, self.attempts),
            None => ClientError::NoAnswer { last: failure.last, waited_ms, outcome, op_id, attempts: self.attempts },
        }
    }
}

/// Keeps the layout fresh while no call does, until the client is closed. An idle client would otherwise be stranded
/// once all members that it knows have been replaced.
async fn refresh_while_idle(calls: Weak<Calls>, interval: Duration) {
    loop {
        tokio::time::sleep(interval).await;
        let Some(calls) = calls.upgrade().filter(|calls| !calls.pool.is_closed()) else { return };
        calls.refresh_when_older(calls.options.layout_age_max.saturating_sub(interval / 2));
    }
}

/// Returns true if `op_id` is within the deduplication window of a node whose clock reads `time_ms`.
fn is_within_window(op_id: OpId, window_ms: u64, time_ms: u64) -> bool {
    op_id.wall_ms().abs_diff(time_ms) <= window_ms
}

/// Returns true if a node evaluated the operation itself to produce this error, rather than being unable to run it.
fn is_operation_error(error: &RequestError) -> bool {
    !error.retryable() && !matches!(error, RequestError::OpIdExpired { .. } | RequestError::BadConsistency(_))
}

/// Changes `ValueTooLarge` to `CollectionTooLarge` if the oversized request has several items that could be sent in
/// parts.
fn suggest_batches(error: &mut RequestError, op: &Op) {
    let count = match op {
        Op::SetAdd { members } | Op::SetRemove { members } | Op::SetContains { members } => members.len(),
        Op::HashSet { fields, .. } => fields.len(),
        Op::HashGet { fields } | Op::HashRemove { fields } => fields.len(),
        _ => 1,
    };
    if let RequestError::ValueTooLarge { limit, .. } = *error
        && count > 1
    {
        *error = RequestError::CollectionTooLarge { entries: 0, bytes: limit };
    }
}

/// Returns true if the error is specific to the node that returned it, so that another node may succeed.
fn is_about_the_node(error: &RequestError) -> bool {
    matches!(
        error,
        RequestError::StoreFailed { .. }
            | RequestError::Stopping { .. }
            | RequestError::OutOfService { .. }
            | RequestError::Disconnected { .. }
            | RequestError::ClockAhead { .. }
            | RequestError::OpIdExpired { .. }
            | RequestError::Unavailable { .. }
    )
}

fn refused(error: RequestError, outcome: Outcome, op_id: Option<OpId>, receipt: Receipt, attempts: u32) -> ClientError {
    ClientError::Refused { error, outcome, op_id, receipt: Box::new(receipt), attempts }
}

pub(crate) fn unexpected(wanted: &'static str, got: &ServerMessage) -> ClientError {
    let kind = match got {
        // A node refuses in this form the messages whose own replies cannot carry an error.
        ServerMessage::Response { response: Response { result: Err(error), .. }, .. }
            if error.outcome() == Outcome::NotApplied =>
        {
            return refused(error.clone(), Outcome::NotApplied, None, Receipt::default(), 1);
        }
        ServerMessage::Response { .. } => "a response",
        ServerMessage::ScanPage { .. } => "a page of a scan",
        ServerMessage::Where { .. } => "a key location",
        ServerMessage::Status { .. } => "a status",
        ServerMessage::Explained { .. } => "an explanation",
        ServerMessage::Layout { .. } => "a layout",
        ServerMessage::Fault { .. } => "a fault status",
    };
    ClientError::UnexpectedReply { wanted, got: kind.into() }
}

pub(crate) fn unknown(map: &ClusterMap, node: &str) -> ClientError {
    let names: Vec<&str> = map.layout.members.iter().map(|member| member.name.as_str()).collect();
    ClientError::UnknownNode { node: node.to_owned(), members: names.join(", ") }
}

/// Builds a request for the layout. A closure in each caller would compile [`Calls::ask_member`] once more.
fn layout_request(ticket: u64, _: Duration) -> ClientMessage {
    ClientMessage::Layout { ticket }
}

/// Returns the first usable layout from any seed, or else each seed's error. Seeds are contacted at staggered times and
/// then race, so a slow seed does not delay the others.
async fn ask_seeds(pool: &Arc<Pool>, options: &ClientOptions) -> Result<ClusterMap, Vec<(String, String)>> {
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
    match link.call(|ticket| ClientMessage::Layout { ticket }, WaitLimits::alone(timeout)).await {
        Ok(ServerMessage::Layout { layout, up, .. }) => ClusterMap::new(layout, up),
        Ok(other) => Err(unexpected("a layout", &other).to_string()),
        Err(CallFailure::Broken { why, .. }) => Err(why),
        Err(CallFailure::Full | CallFailure::Silent(_) | CallFailure::Stuck(_) | CallFailure::TooLarge { .. }) => {
            Err("no answer".into())
        }
    }
}
