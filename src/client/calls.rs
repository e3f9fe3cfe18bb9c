//! How a call becomes tries: which node, how long, what to make of a failure, when to ask for the layout again.
//!
//! ```text
//!   request --> next_hop --> link --> answer -------------------------------------------> done
//!                  ^                    | refused for good (a wrong type, a key too long) --> error
//!                  |                    v
//!                  +-- pause, budget -- silent, broken, overloaded, unavailable: same operation id, not fresh
//! ```

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, RwLock};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::Instant;

use super::error::ClientError;
use super::link::{CallFailure, Late, Patience, Transport, answered_late};
use super::options::ClientOptions;
use super::owners::Owners;
use super::pool::{Pool, PoolOptions};
use super::routing::{self, Hop, RetryBudget};
use crate::data::consistency::Receipt;
use crate::data::id::{NodeId, OpId, Partition};
use crate::data::op::{Key, Op, Outcome, Reply, Request, RequestError, Response, ScanPage, ScanRequest};
use crate::net::entropy;
use crate::ring::layout::{Layout, Member};
use crate::wire::client::{ClientMessage, ServerMessage};
use crate::wire::status::TIME;

const BACKOFF_BASE: Duration = Duration::from_millis(10);
const BACKOFF_CAP: Duration = Duration::from_secs(1);
/// A clock that is wrong by no more than this does no harm: nodes cannot be set to remember names for a shorter time.
const CLOCK_WRONG_MS: u64 = 1_000;
/// A failure makes the client ask for the layout again, but not more often than this.
const REFRESH_GAP: Duration = Duration::from_millis(300);
/// After this part of its time, a quarter, a call that cannot be met is told so.
const UNAVAILABLE_SHARES: u32 = 4;
/// A seed that has not told the layout after so long is no longer waited for alone: the next is asked as well.
const SEED_ALONE: Duration = Duration::from_millis(200);
/// Of a try's time a node is not told this part, a tenth, so that its answer "not in time" still comes in time.
const RETURN_SHARES: u32 = 10;

/// What the client knows of the cluster.
pub(crate) struct Map {
    pub layout: Layout,
    /// `up[i]` speaks of `layout.members[i]`.
    pub up: Vec<bool>,
    owners: Owners,
}

impl Map {
    fn new(layout: Layout, mut up: Vec<bool>) -> Result<Self, String> {
        up.resize(layout.members.len(), false);
        let owners = Owners::of(&layout)?;
        Ok(Self { layout, up, owners })
    }

    pub fn member(&self, node: NodeId) -> Option<&Member> {
        self.layout.members.iter().find(|member| member.id == node)
    }
}

/// The inside of a [`Client`](super::Client), shared by its clones.
pub(crate) struct Calls {
    pool: Arc<Pool>,
    options: ClientOptions,
    map: RwLock<Arc<Map>>,
    budget: Mutex<RetryBudget>,
    born: Instant,
    refreshed: Mutex<Instant>,
    refreshing: AtomicBool,
    /// What time it was by the nodes when this client was `born`, in milliseconds since 1970, if it had to ask them; 0: it goes by its own clock.
    born_ms: AtomicU64,
    /// Held by the one call that asks what time it is, for all that need to know.
    learning: tokio::sync::Mutex<()>,
}

/// What a question to the cluster is about, and so whom to ask first.
#[derive(Clone, Copy, Debug)]
enum About<'a> {
    Key(&'a Key),
    Partition(Partition),
    Nothing,
}

/// A try that gave no usable answer.
struct Miss {
    last: String,
    /// The node's words, when it said some.
    refused: Option<(RequestError, Receipt)>,
    /// The node may be away: others should be asked.
    node_failed: bool,
    /// The question may have arrived.
    sent: bool,
    /// And may yet be answered.
    late: Option<Late>,
}

/// A request that was met.
pub(crate) struct Met {
    pub reply: Reply,
    pub receipt: Receipt,
    pub attempts: u32,
}

impl Calls {
    /// Asks the seeds for the layout.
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
        Ok(Arc::new(Self {
            pool,
            budget: Mutex::new(RetryBudget::new(options.retry_burst, 0)),
            map: RwLock::new(Arc::new(map)),
            born: now,
            refreshed: Mutex::new(now),
            refreshing: AtomicBool::new(false),
            born_ms: AtomicU64::new(0),
            learning: tokio::sync::Mutex::new(()),
            options,
        }))
    }

    pub fn options(&self) -> &ClientOptions {
        &self.options
    }

    pub fn map(&self) -> Arc<Map> {
        self.map.read().expect("nothing that can panic happens under the lock").clone()
    }

    /// Milliseconds since 1970, for the names of operations.
    pub fn wall_ms(&self) -> u64 {
        match self.born_ms.load(Ordering::Relaxed) {
            0 => entropy::wall_ms(),
            // Whatever becomes of this machine's clock.
            born_ms => born_ms + self.age_ms(),
        }
    }

    fn age_ms(&self) -> u64 {
        (entropy::instant() - self.born).as_millis() as u64
    }

    /// All nodes have refused this name since it is further than `window_ms` from the time that they have. Would they take a new one? A node is
    /// asked what time it is, unless this client's own time agrees with them: then the name has waited for too long, or another call has just
    /// learnt that this machine's clock is wrong.
    pub async fn needs_new_name(self: &Arc<Self>, op_id: OpId, window_ms: u64, timeout: Duration) -> bool {
        let _learning = self.learning.lock().await;
        if !is_remembered(op_id, window_ms, self.wall_ms()) {
            return true;
        }
        let told_ms = self.ask_time(timeout).await;
        let Some(time_ms) = told_ms.filter(|time_ms| !is_remembered(op_id, window_ms, *time_ms)) else { return false };
        self.go_by(time_ms);
        true
    }

    /// Asks a node what time it is, and goes by that if this client's own time is another. When none tells it, nothing changes.
    pub async fn learn_time(self: &Arc<Self>, timeout: Duration) {
        let _learning = self.learning.lock().await;
        if let Some(time_ms) = self.ask_time(timeout).await
            && time_ms.abs_diff(self.wall_ms()) > CLOCK_WRONG_MS
        {
            self.go_by(time_ms);
        }
    }

    /// What time a node has; `None`: none tells it.
    async fn ask_time(self: &Arc<Self>, timeout: Duration) -> Option<u64> {
        let read = |message| match message {
            ServerMessage::Status { status, .. } => Ok(status.counters.get(TIME).copied()),
            other => Err(Box::new(other)),
        };
        let told = self.ask_any(None, |ticket| ClientMessage::Status { ticket }, "a status", read, timeout).await;
        told.ok().flatten()
    }

    fn go_by(&self, time_ms: u64) {
        let wrong_by_ms = time_ms.abs_diff(self.wall_ms());
        tracing::warn!(wrong_by_ms, "this machine's clock is wrong: naming operations by the time that the nodes have");
        self.born_ms.store(time_ms.saturating_sub(self.age_ms()), Ordering::Relaxed);
    }

    fn budget(&self) -> MutexGuard<'_, RetryBudget> {
        self.budget.lock().expect("nothing that can panic happens under the lock")
    }

    fn refreshed(&self) -> MutexGuard<'_, Instant> {
        self.refreshed.lock().expect("nothing that can panic happens under the lock")
    }

    /// Meets a request or says why not, within `timeout`. `request.fresh` speaks of the first try: a name that is not fresh was sent by an
    /// earlier call.
    pub async fn request(self: &Arc<Self>, request: &mut Request, timeout: Duration) -> Result<Met, ClientError> {
        let (op_id, mutation) = (request.op_id, !request.op.is_read());
        let replicas = self.map().layout.replicas;
        if let Err(sentence) = request.consistency.check(replicas) {
            let outcome = if mutation && !request.fresh { Outcome::Unknown } else { Outcome::NotApplied };
            return Err(refused(RequestError::BadConsistency(sentence), outcome, op_id, Receipt::default(), 0));
        }
        let mut tries = Tries::begin(self, timeout, mutation);
        tries.sent_before = mutation && !request.fresh;
        tries.payload_bytes = request.op.payload_bytes();
        loop {
            let key = request.key.clone();
            let asked = &mut *request;
            let answered = tries
                .ask(About::Key(&key), |ticket, left| {
                    asked.timeout_us = u64::try_from(left.as_micros()).unwrap_or(u64::MAX);
                    ClientMessage::Request { ticket, request: asked.clone() }
                })
                .await;
            let miss = match answered {
                Ok(ServerMessage::Response { response: Response { result: Ok(reply), receipt }, .. }) => {
                    return Ok(Met { reply, receipt, attempts: tries.attempts });
                }
                Ok(ServerMessage::Response { response: Response { result: Err(error), receipt }, .. }) => Miss {
                    last: error.to_string(),
                    node_failed: is_about_the_node(&error),
                    sent: error.outcome() == Outcome::Unknown,
                    refused: Some((error, receipt)),
                    late: None,
                },
                Ok(other) => return Err(unexpected("a response", &other)),
                Err(mut miss) => {
                    if let Some((error, _)) = &mut miss.refused {
                        tell_parts(error, &request.op);
                    }
                    miss
                }
            };
            if miss.sent {
                request.fresh = false;
            }
            tries.go_on(miss, op_id).await?;
        }
    }

    /// One page of the walk over a partition.
    pub async fn scan(self: &Arc<Self>, mut scan: ScanRequest, timeout: Duration) -> Result<ScanPage, ClientError> {
        let mut tries = Tries::begin(self, timeout, false);
        loop {
            let asked = &mut scan;
            let about = About::Partition(asked.partition);
            let answered = tries
                .ask(about, |ticket, left| {
                    asked.timeout_us = u64::try_from(left.as_micros()).unwrap_or(u64::MAX);
                    ClientMessage::Scan { ticket, scan: asked.clone() }
                })
                .await;
            let miss = match answered {
                Ok(ServerMessage::ScanPage { page: Ok(page), .. }) => return Ok(page),
                Ok(ServerMessage::ScanPage { page: Err(error), .. }) => Miss {
                    last: error.to_string(),
                    node_failed: is_about_the_node(&error),
                    sent: false,
                    refused: Some((error, Receipt::default())),
                    late: None,
                },
                Ok(other) => return Err(unexpected("a page", &other)),
                Err(miss) => miss,
            };
            tries.go_on(miss, None).await?;
        }
    }

    /// A question that any node can answer, first of all an owner of `key`.
    pub async fn ask_any<T>(
        self: &Arc<Self>,
        key: Option<&Key>,
        question: impl Fn(u64) -> ClientMessage,
        wanted: &'static str,
        read: impl Fn(ServerMessage) -> Result<T, Box<ServerMessage>>,
        timeout: Duration,
    ) -> Result<T, ClientError> {
        let mut tries = Tries::begin(self, timeout, false);
        loop {
            match tries.ask(key.map_or(About::Nothing, About::Key), |ticket, _| question(ticket)).await {
                Ok(message) => return read(message).map_err(|other| unexpected(wanted, &other)),
                Err(miss) => tries.go_on(miss, None).await?,
            }
        }
    }

    /// A question to one node and no other. Tried once, and once more when the link turned out to be broken.
    pub async fn ask_node(
        self: &Arc<Self>,
        node: NodeId,
        question: impl Fn(u64) -> ClientMessage,
        timeout: Duration,
    ) -> Result<ServerMessage, ClientError> {
        self.ask_node_times(node, question, 2, timeout).await
    }

    /// As [`ask_node`](Self::ask_node). With one try nothing is asked twice: when no answer came, it may have been done.
    pub async fn ask_node_times(
        self: &Arc<Self>,
        node: NodeId,
        question: impl Fn(u64) -> ClientMessage,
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
            let Miss { last, refused: refusal, sent, .. } =
                match self.ask_member(member, |ticket, _| question(ticket), Patience::alone(left)).await {
                    Ok(message) => return Ok(message),
                    Err(miss) => miss,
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

    /// One try at one member; the pool is told how it went.
    async fn ask_member(
        &self,
        member: &Member,
        question: impl FnOnce(u64, Duration) -> ClientMessage,
        patience: Patience,
    ) -> Result<ServerMessage, Miss> {
        let (began, longest) = (entropy::instant(), patience.longest);
        self.pool.handle_try(member.id, began, longest);
        let failed = |last: String, sent: bool| {
            self.pool.handle_failure(member.id, began, entropy::instant());
            Miss { last, refused: None, node_failed: true, sent, late: None }
        };
        let link = match tokio::time::timeout(longest, self.pool.link(member.id, &member.name, &member.quic)).await {
            Ok(Ok(link)) => link,
            Ok(Err(why)) => return Err(failed(format!("{} cannot be reached: {why}", member.name), false)),
            Err(_) => return Err(failed(format!("{} cannot be reached in time", member.name), false)),
        };
        let left = longest.saturating_sub(entropy::instant() - began);
        let patience = Patience { longest: left, ..patience };
        match link.call(|ticket| question(ticket, left - left / RETURN_SHARES), patience).await {
            Ok(message) => {
                self.pool.handle_answer(member.id, entropy::instant());
                Ok(message)
            }
            Err(CallFailure::Silent(late)) => {
                let waited = entropy::instant() - began;
                let last = format!("{} did not answer within {} ms", member.name, waited.as_millis());
                Err(Miss { late: Some(late), ..failed(last, true) })
            }
            Err(CallFailure::Stuck(late)) => {
                self.pool.handle_isolated(member.id, false, entropy::instant());
                let last = format!("{} has answered nobody for a while", member.name);
                Err(Miss { last, refused: None, node_failed: true, sent: true, late: Some(late) })
            }
            Err(CallFailure::Broken { why, sent }) => {
                Err(failed(format!("the link to {} broke: {why}", member.name), sent))
            }
            Err(CallFailure::Full) => {
                let last = format!("too much is under way to {}", member.name);
                let refused = Some((RequestError::Overloaded(last.clone()), Receipt::default()));
                Err(Miss { last, refused, node_failed: false, sent: false, late: None })
            }
            Err(CallFailure::TooLarge { size, limit }) => {
                let error = RequestError::ValueTooLarge { size, limit };
                let last = error.to_string();
                let refused = Some((error, Receipt::default()));
                Err(Miss { last, refused, node_failed: false, sent: false, late: None })
            }
        }
    }

    /// Starts asking for the layout when what is known is older than `age`; never waits for it.
    fn refresh_when_older(self: &Arc<Self>, age: Duration) {
        if entropy::instant() - *self.refreshed() < age || self.refreshing.swap(true, Ordering::AcqRel) {
            return;
        }
        *self.refreshed() = entropy::instant();
        let calls = self.clone();
        tokio::spawn(async move {
            if let Err(cause) = calls.refresh().await {
                tracing::debug!("the layout could not be refreshed: {cause}");
            }
            calls.refreshing.store(false, Ordering::Release);
        });
    }

    /// Asks a few nodes, those in good standing first, then the seeds, for the layout.
    pub async fn refresh(self: &Arc<Self>) -> Result<Arc<Map>, String> {
        let map = self.map();
        let mut failures = BTreeMap::new();
        let spread = entropy::random_u64();
        for _ in 0..3 {
            let hops = self.hops(&map, About::Nothing, false, &failures);
            let Some(member) = routing::next_hop(&hops, spread).and_then(|at| map.layout.members.get(at)) else {
                break;
            };
            let patience = Patience::alone(self.options.first_try_timeout);
            match self.ask_member(member, |ticket, _| ClientMessage::Layout { ticket }, patience).await {
                Ok(ServerMessage::Layout { layout, up, .. }) => return self.learn(layout, up),
                Ok(_) | Err(_) => *failures.entry(member.id).or_insert(0) += 1,
            }
        }
        match ask_seeds(&self.pool, &self.options).await {
            Ok(map) => self.learn(map.layout, map.up),
            Err(tried) => Err(ClientError::NoSeed { tried }.to_string()),
        }
    }

    /// Takes over a layout unless a newer one is known.
    fn learn(&self, layout: Layout, up: Vec<bool>) -> Result<Arc<Map>, String> {
        let known = self.map();
        let news = if layout == known.layout {
            Map { layout, up, owners: known.owners.clone() }
        } else if layout.version < known.layout.version {
            return Ok(known);
        } else {
            Map::new(layout, up)?
        };
        let news = Arc::new(news);
        *self.map.write().expect("nothing that can panic happens under the lock") = news.clone();
        *self.refreshed() = entropy::instant();
        Ok(news)
    }

    fn hops(&self, map: &Map, about: About, mutation: bool, failures: &BTreeMap<NodeId, u32>) -> Vec<Hop> {
        let now = entropy::instant();
        let partition = match about {
            About::Key(key) => Some(map.owners.partition(key)),
            About::Partition(partition) => Some(partition),
            About::Nothing => None,
        };
        let owners = partition.map(|partition| map.owners.list(partition)).unwrap_or_default();
        let hop = |(at, member): (usize, &Member)| {
            let standing = self.pool.standing(member.id, now);
            Hop {
                owner: owners.iter().position(|owner| *owner == member.id),
                far: self.options.zone.as_ref().is_some_and(|zone| *zone != member.zone),
                up: map.up.get(at).copied().unwrap_or(false),
                answers: standing.answers,
                resting: standing.rests,
                isolated: standing.isolated || mutation && standing.clock_is_wrong,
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

/// The tries of one call: what has failed so far and how much time is left.
struct Tries<'a> {
    calls: &'a Arc<Calls>,
    began: Instant,
    timeout: Duration,
    mutation: bool,
    failures: BTreeMap<NodeId, u32>,
    spread: u64,
    attempts: u32,
    /// What each try has to send, about.
    payload_bytes: usize,
    /// Earlier tries that were waited for in vain. A large answer on a slow way may be nearly here by then, and nobody can see that: so it is
    /// still taken while another node is being asked.
    late: Vec<Late>,
    /// What one of them was answered while the next try had to wait: nobody needs to be asked any more.
    answered: Option<ServerMessage>,
    /// Whom the last try went to.
    asked: Option<NodeId>,
    /// Some try of this mutation may have been applied.
    perhaps_applied: bool,
    /// An earlier call has sent this mutation. Only a node that judges it finds out what became of that.
    sent_before: bool,
    /// The last words of a node that answered and that another try may change, before all others those of one that could not reach enough
    /// replicas.
    refusal: Option<(RequestError, Receipt)>,
}

impl<'a> Tries<'a> {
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

    /// One try at the node that looks best now. Ends early when an earlier one is answered after all, and is not made when that was before it.
    async fn ask(
        &mut self,
        about: About<'_>,
        question: impl FnOnce(u64, Duration) -> ClientMessage,
    ) -> Result<ServerMessage, Miss> {
        if let Some(message) = self.answered.take() {
            return Ok(message);
        }
        let map = self.calls.map();
        let hops = self.calls.hops(&map, about, self.mutation, &self.failures);
        let Some(chosen) = routing::next_hop(&hops, self.spread) else {
            let last = "the layout has no members".to_owned();
            return Err(Miss { last, refused: None, node_failed: true, sent: false, late: None });
        };
        let member = &map.layout.members[chosen];
        let others = routing::others_to_try(&hops, Some(chosen));
        let first = self.calls.options.first_try_timeout;
        let longest = routing::allowance(self.attempts, first, self.payload_bytes, self.left(), others);
        // Nodes go by it that nobody asks for the same write elsewhere before this time is over: whoever has been answered there may have written
        // something newer by the time that this comes to be done.
        let patience = Patience { longest, others: others > 0 && !self.mutation };
        self.attempts += 1;
        self.asked = Some(member.id);
        self.calls.pool.handle_probe(member.id, self.mutation, entropy::instant(), longest);
        let mut late = std::mem::take(&mut self.late);
        let asking = async {
            if self.mutation && hops[chosen].may_be_silent() {
                self.ask_doubtful(member, question, patience).await
            } else {
                self.calls.ask_member(member, question, patience).await
            }
        };
        let mut asked = tokio::select! {
            biased;
            message = answered_late(&mut late) => return Ok(message),
            asked = asking => asked,
        };
        if let Err(miss) = &mut asked {
            late.extend(miss.late.take());
        }
        self.late = late;
        let (pool, replicas, now) = (&self.calls.pool, map.layout.replicas, entropy::instant());
        // Whether it would fail others too; `None`: it did what it was asked.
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

    /// A mutation that is sent to a node which does not answer may have happened. So one that is probably away is asked something
    /// harmless first: only when it answers is it sent the mutation.
    async fn ask_doubtful(
        &self,
        member: &Member,
        question: impl FnOnce(u64, Duration) -> ClientMessage,
        patience: Patience,
    ) -> Result<ServerMessage, Miss> {
        let began = entropy::instant();
        let brief = Patience { longest: patience.longest.min(self.calls.options.first_try_timeout / 2), ..patience };
        match self.calls.ask_member(member, |ticket, _| ClientMessage::Layout { ticket }, brief).await {
            Ok(ServerMessage::Layout { layout, up, .. }) => {
                // A layout that is not to be believed is no reason not to ask.
                let _ = self.calls.learn(layout, up);
            }
            Ok(_) => {}
            // Whatever comes late is no answer to `question`.
            Err(miss) => return Err(Miss { sent: false, late: None, ..miss }),
        }
        let longest = patience.longest.saturating_sub(entropy::instant() - began);
        self.calls.ask_member(member, question, Patience { longest, ..patience }).await
    }

    /// Returns when another try may be made, or an earlier one is answered after all, which the next [`ask`](Self::ask) then gives; else with
    /// what to tell the caller.
    async fn go_on(&mut self, miss: Miss, op_id: Option<OpId>) -> Result<(), ClientError> {
        let mut late = std::mem::take(&mut self.late);
        let paused = tokio::select! {
            // The answer first: what is known to be done must not be told as unknown, even when the time is over.
            biased;
            message = answered_late(&mut late) => {
                self.answered = Some(message);
                return Ok(());
            }
            paused = self.pause(miss, op_id) => paused,
        };
        self.late = late;
        paused
    }

    /// Returns after a pause when another try may be made, else with what to tell the caller.
    async fn pause(&mut self, miss: Miss, op_id: Option<OpId>) -> Result<(), ClientError> {
        self.perhaps_applied |= self.mutation && miss.sent;
        // By our clock it has not expired: that node's is wrong, and others' may not be.
        let by_clock = miss.refused.as_ref().is_some_and(|(error, _)| match (error, op_id) {
            (RequestError::OpIdExpired { window_ms }, Some(op_id)) => {
                is_remembered(op_id, *window_ms, self.calls.wall_ms())
            }
            (RequestError::ClockAhead { .. }, _) => true,
            _ => false,
        });
        if let Some(asked) = self.asked.filter(|_| by_clock) {
            self.calls.pool.handle_isolated(asked, true, entropy::instant());
        }
        let retryable = miss.refused.as_ref().is_none_or(|(error, _)| match error {
            RequestError::OpIdExpired { .. } => by_clock && self.others_to_try() > 0,
            _ => error.retryable(),
        });
        if !retryable {
            return Err(self.give_up(miss, op_id));
        }
        if miss.node_failed {
            self.calls.refresh_when_older(REFRESH_GAP);
        }
        if let Some((error, _)) = &miss.refused
            && error.retryable()
            && (matches!(error, RequestError::Unavailable { .. }) || !self.is_unavailable())
        {
            self.refusal = miss.refused.clone();
        }
        let pause = routing::backoff(self.attempts, BACKOFF_BASE, BACKOFF_CAP, entropy::random_u64());
        let Some(pause) = self.hope(pause).filter(|pause| *pause < self.left()) else {
            return Err(self.give_up(miss, op_id));
        };
        tokio::time::sleep(pause).await;
        // Not before the pause: of nodes that fail together each is known to have failed by now.
        if self.attempts == 1 && self.is_way_round() {
            return Ok(());
        }
        loop {
            let now_ms = (entropy::instant() - self.calls.born).as_millis() as u64;
            // Taken before the wait: a lock must not be held across it.
            let taken = self.calls.budget().take(now_ms);
            let Err(wait_ms) = taken else { return Ok(()) };
            let wait = Duration::from_millis(wait_ms);
            if wait >= self.left() {
                return Err(self.give_up(miss, op_id));
            }
            tokio::time::sleep(wait).await;
        }
    }

    /// The pause to make, if there is any hope. There is none when the client was closed; nor when too few replicas can be reached,
    /// everybody who could be asked says so, and it is not the moment after a start or a crash any more, in which they find each other: the
    /// caller is better told now than at the end of its patience.
    fn hope(&self, pause: Duration) -> Option<Duration> {
        if self.calls.pool.is_closed() {
            return None;
        }
        if !self.is_unavailable() || self.others_to_try() > 0 {
            return Some(pause);
        }
        let moment = (self.timeout / UNAVAILABLE_SHARES).saturating_sub(entropy::instant() - self.began);
        (!moment.is_zero()).then_some(pause.min(moment))
    }

    /// Has a node said that it cannot reach enough replicas?
    fn is_unavailable(&self) -> bool {
        matches!(&self.refusal, Some((RequestError::Unavailable { .. }, _)))
    }

    fn is_way_round(&self) -> bool {
        let map = self.calls.map();
        let hops = self.calls.hops(&map, About::Nothing, self.mutation, &self.failures);
        let failed = map.layout.members.iter().position(|member| Some(member.id) == self.asked);
        failed.is_some_and(|failed| routing::is_way_round(&hops, failed))
    }

    /// Members that have not failed this call yet.
    fn others_to_try(&self) -> usize {
        routing::others_to_try(&self.calls.hops(&self.calls.map(), About::Nothing, self.mutation, &self.failures), None)
    }

    fn give_up(&mut self, miss: Miss, op_id: Option<OpId>) -> ClientError {
        // That somebody else did not answer is no news beside it.
        let refusal = miss.refused.or(self.refusal.take());
        let is_judged = refusal.as_ref().is_some_and(|(error, _)| is_judgement(error));
        let perhaps_applied = self.perhaps_applied || self.sent_before && !is_judged;
        let outcome = if perhaps_applied { Outcome::Unknown } else { Outcome::NotApplied };
        let waited_ms = (entropy::instant() - self.began).as_millis() as u64;
        match refusal {
            Some((error, receipt)) => refused(error, outcome, op_id, receipt, self.attempts),
            None => ClientError::NoAnswer { last: miss.last, waited_ms, outcome, op_id, attempts: self.attempts },
        }
    }
}

/// Do nodes that have this time remember what was done under this name, if it was?
fn is_remembered(op_id: OpId, window_ms: u64, time_ms: u64) -> bool {
    op_id.wall_ms().abs_diff(time_ms) <= window_ms
}

/// Does the error speak of the operation, and not of who could not look at it?
fn is_judgement(error: &RequestError) -> bool {
    !error.retryable() && !matches!(error, RequestError::OpIdExpired { .. } | RequestError::BadConsistency(_))
}

/// What does not fit into a message is one value that is too large, or many that may be sent in parts.
fn tell_parts(error: &mut RequestError, op: &Op) {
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

/// Does the error say that this node, rather than the cluster, cannot do it?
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
        ServerMessage::Response { .. } => "a response",
        ServerMessage::ScanPage { .. } => "a page of a scan",
        ServerMessage::Where { .. } => "whereabouts",
        ServerMessage::Status { .. } => "a status",
        ServerMessage::Explained { .. } => "an explanation",
        ServerMessage::Layout { .. } => "a layout",
        ServerMessage::Fault { .. } => "a state of faults",
    };
    ClientError::UnexpectedReply { wanted, got: kind.into() }
}

pub(crate) fn unknown(map: &Map, node: &str) -> ClientError {
    let names: Vec<&str> = map.layout.members.iter().map(|member| member.name.as_str()).collect();
    ClientError::UnknownNode { node: node.to_owned(), members: names.join(", ") }
}

/// The first layout that a seed tells and that is usable; else each seed with what went wrong. One that is slow holds up nobody, and may still
/// be the first.
async fn ask_seeds(pool: &Arc<Pool>, options: &ClientOptions) -> Result<Map, Vec<(String, String)>> {
    let mut seeds = options.seeds.iter().cloned().enumerate();
    let mut asked = JoinSet::new();
    let mut tried = BTreeMap::new();
    loop {
        let pause = match seeds.next() {
            Some((at, seed)) => {
                let (pool, patience) = (pool.clone(), options.dial_timeout);
                asked.spawn(async move {
                    let told = ask_seed(&pool, &seed, patience).await;
                    (at, seed, told)
                });
                SEED_ALONE
            }
            None => Duration::MAX,
        };
        match tokio::time::timeout(pause, asked.join_next()).await {
            Ok(Some(Ok((_, _, Ok(map))))) => {
                // Whoever is still being dialled is let go of before anybody goes on.
                asked.shutdown().await;
                return Ok(map);
            }
            Ok(Some(Ok((at, seed, Err(why))))) => {
                tried.insert(at, (seed, why));
            }
            Ok(None) => return Err(tried.into_values().collect()),
            // It is slow; or its task was ended with the runtime.
            Err(_) | Ok(Some(Err(_))) => {}
        }
    }
}

async fn ask_seed(pool: &Arc<Pool>, seed: &str, patience: Duration) -> Result<Map, String> {
    let link = pool.seed(seed).await?;
    match link.call(|ticket| ClientMessage::Layout { ticket }, Patience::alone(patience)).await {
        Ok(ServerMessage::Layout { layout, up, .. }) => Map::new(layout, up),
        Ok(other) => Err(unexpected("a layout", &other).to_string()),
        Err(CallFailure::Broken { why, .. }) => Err(why),
        Err(CallFailure::Full | CallFailure::Silent(_) | CallFailure::Stuck(_) | CallFailure::TooLarge { .. }) => {
            Err("no answer".into())
        }
    }
}
