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

mod attempt;
mod layout;
mod retries;
mod time;

use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, RwLock};
use std::time::Duration;

use tokio::time::Instant;

use super::error::{ClientError, unexpected};
use super::link::{Transport, WaitLimits};
use super::options::ClientOptions;
use super::pool::{Pool, PoolOptions};
use super::routing::RetryBudget;
use crate::data::choices::Choices;
use crate::data::consistency::Receipt;
use crate::data::id::NodeId;
use crate::data::op::{Key, Op, Outcome, Reply, Request, RequestError, Response, ScanPage, ScanRequest};
use crate::data::rerun::Rerun;
use crate::data::terms::Proof;
use crate::net::{entropy, task};
use crate::wire::client::{ClientFrame, ClientTerms, ServerFrame};
use crate::wire::feed::{Changes, Query};
use attempt::FailedAttempt;
use layout::{ClusterMap, Subject, ask_seeds, refresh_while_idle};
use retries::Attempts;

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
    /// If set, requests go only to these members.
    pub confined_to: OnceLock<Vec<NodeId>>,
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
        let calls = Arc::new(Self {
            pool,
            budget: Mutex::new(RetryBudget::new(options.retry_burst, 0)),
            map: RwLock::new(Arc::new(map)),
            created: now,
            refreshed: Mutex::new(now),
            refreshing: AtomicBool::new(false),
            created_ms: AtomicU64::new(0),
            learning: tokio::sync::Mutex::new(()),
            confined_to: OnceLock::new(),
            options,
        });
        task::spawn(refresh_while_idle(Arc::downgrade(&calls), calls.options.layout_age_max));
        Ok(calls)
    }

    pub fn options(&self) -> &ClientOptions {
        &self.options
    }

    pub fn map(&self) -> Arc<ClusterMap> {
        self.map.read().expect("no code panics while holding this lock").clone()
    }

    fn budget(&self) -> MutexGuard<'_, RetryBudget> {
        self.budget.lock().expect("no code panics while holding this lock")
    }

    /// Runs a request with retries within `timeout`. If `request.is_first_attempt()` is false on entry, an earlier call has already
    /// sent its operation ID. With `terms`, `proof` receives the proof of the latest attempt that returned one.
    /// `own` is as in [`ClientFrame::Request`].
    pub async fn request(
        self: &Arc<Self>,
        request: &mut Request,
        terms: Option<&ClientTerms>,
        own: Option<Choices>,
        proof: &mut Proof,
        timeout: Duration,
    ) -> Result<Success, ClientError> {
        let (op_id, mutation) = (request.op_id, !request.is_read());
        let replicas = self.map().layout.replicas;
        if let Err(sentence) = request.consistency.check(replicas) {
            let outcome = if mutation && !request.is_first_attempt() { Outcome::Unknown } else { Outcome::NotApplied };
            let error = RequestError::BadConsistency(sentence);
            return Err(ClientError::Refused { error, outcome, op_id, receipt: Box::default(), attempts: 0 });
        }
        let mut tries = Attempts::begin(self, timeout, mutation);
        tries.sent_before = mutation && !request.is_first_attempt();
        tries.may_lease = mutation && request.rerun() != Rerun::Irreversible;
        tries.payload_bytes = request.payload_bytes();
        if mutation && request.consistency.write.is_majority_of(self.map().layout.replicas) {
            tries.prefer_first_owner();
        }
        loop {
            let key = request.key.clone();
            let asked = &mut *request;
            let mut answered = tries
                .ask(Subject::Key(&key), |ticket, left| {
                    asked.timeout_us = u64::try_from(left.as_micros()).unwrap_or(u64::MAX);
                    let (request, terms) = (asked.clone(), terms.cloned().map(Box::new));
                    ClientFrame::Request { ticket, request, terms, own, lease_us: None }
                })
                .await;
            if let Ok(ServerFrame::Response { proof: received, policy, .. }) =
                answered.as_mut().map(|reply| &mut reply.message)
                && let Some(received) = received.take()
            {
                *proof = Proof { policy: policy.take(), ..*received };
            }
            let has_lapsed = answered.as_ref().is_ok_and(|reply| reply.has_lapsed);
            let failure = match answered.map(|reply| reply.message) {
                Ok(ServerFrame::Response { response: Response { result: Ok(reply), receipt }, .. }) => {
                    return Ok(Success { reply, receipt, attempts: tries.attempts });
                }
                Ok(ServerFrame::Response { response: Response { result: Err(error), receipt }, .. }) => {
                    let failure = FailedAttempt::refused(error, receipt);
                    FailedAttempt { has_lapsed: has_lapsed || failure.has_lapsed, ..failure }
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
                request.repeat_after_unknown();
                tries.takes_late_replies = request.rerun() != Rerun::Supersedes;
            }
            tries.handle_failure(failure, op_id).await?;
        }
    }

    /// Returns the most requests that one link may have in flight.
    pub fn in_flight_max(&self) -> usize {
        self.options.in_flight_max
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
                    ClientFrame::Scan { ticket, scan: asked.clone() }
                })
                .await;
            let failure = match answered.map(|reply| reply.message) {
                Ok(ServerFrame::ScanPage { page: Ok(page), .. }) => return Ok(page),
                Ok(ServerFrame::ScanPage { page: Err(error), .. }) => FailedAttempt::refused(error, Receipt::default()),
                Ok(other) => return Err(unexpected("a page", &other)),
                Err(failure) => failure,
            };
            tries.handle_failure(failure, None).await?;
        }
    }

    /// Fetches one page of the change feed, with about `timeout` for each of three nodes.
    pub async fn changes(self: &Arc<Self>, query: &Query, timeout: Duration) -> Result<Changes, ClientError> {
        let mut tries = Attempts::begin(self, timeout.saturating_mul(3), false);
        tries.patience = Some(timeout);
        loop {
            let answered = tries
                .ask(Subject::Nothing, |ticket, left| {
                    let timeout_us = u64::try_from(left.as_micros()).unwrap_or(u64::MAX);
                    ClientFrame::Changes { ticket, query: Query { timeout_us, ..query.clone() } }
                })
                .await;
            let failure = match answered.map(|reply| reply.message) {
                Ok(ServerFrame::Changes { changes: Ok(changes), .. }) => return Ok(changes),
                Ok(ServerFrame::Changes { changes: Err(error), .. }) => {
                    FailedAttempt::refused(error, Receipt::default())
                }
                Ok(other) => return Err(unexpected("a page", &other)),
                Err(failure) => failure,
            };
            tries.handle_failure(failure, None).await?;
        }
    }

    /// Sends a request that any node can answer, with retries, preferring the owners of `key`.
    pub async fn ask_any(
        self: &Arc<Self>,
        key: Option<&Key>,
        build_message: impl Fn(u64) -> ClientFrame,
        timeout: Duration,
    ) -> Result<ServerFrame, ClientError> {
        let mut tries = Attempts::begin(self, timeout, false);
        loop {
            match tries.ask(key.map_or(Subject::Nothing, Subject::Key), |ticket, _| build_message(ticket)).await {
                Ok(reply) => return Ok(reply.message),
                Err(failure) => tries.handle_failure(failure, None).await?,
            }
        }
    }

    /// Returns a counter from the status of any node, or `None` if that node does not report it.
    pub async fn ask_counter(self: &Arc<Self>, name: &str, timeout: Duration) -> Result<Option<u64>, ClientError> {
        match self.ask_any(None, |ticket| ClientFrame::Status { ticket }, timeout).await? {
            ServerFrame::Status { status, .. } => Ok(status.counters.get(name).copied()),
            other => Err(unexpected("a status", &other)),
        }
    }

    /// Sends a request to one specific node, and retries if the connection turns out to be broken, up to `tries`
    /// attempts in total. Pass 1 if the request is not idempotent; a missing reply then has an unknown outcome.
    pub async fn ask_node(
        self: &Arc<Self>,
        node: NodeId,
        build_message: impl Fn(u64) -> ClientFrame,
        tries: u32,
        timeout: Duration,
    ) -> Result<ServerFrame, ClientError> {
        let map = self.map();
        let member = map.layout.member(node).ok_or_else(|| map.unknown(&node.to_string()))?;
        let began = entropy::instant();
        let mut attempts = 0;
        loop {
            attempts += 1;
            let left = timeout.saturating_sub(entropy::instant() - began);
            let failure =
                match self.ask_member(member, |ticket, _| build_message(ticket), WaitLimits::alone(left)).await {
                    Ok(reply) => return Ok(reply.message),
                    Err(failure) => failure,
                };
            let waited = entropy::instant() - began;
            if attempts >= tries || !failure.sent || waited >= timeout {
                let outcome = if failure.sent && tries == 1 { Outcome::Unknown } else { Outcome::NotApplied };
                return Err(failure.into_error(outcome, None, attempts, waited));
            }
        }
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
