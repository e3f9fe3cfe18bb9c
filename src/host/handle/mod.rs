//! The entry point through which frontends submit requests to a node.

pub(crate) mod broadcast;
mod calls;
mod fitness;
mod http;
mod interest;
mod interpreters;
mod limits;
mod machine;
mod member;
mod probes;
pub(crate) mod proxy;
pub(crate) mod relay;
mod scans;
mod status;

use std::num::NonZeroU64;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock, RwLock, Weak};

use tokio::sync::oneshot;

use crate::data::choices::Choices;
use crate::data::consistency::{Level, Receipt};
use crate::data::failure::{Busy, Invalid, Overload};
use crate::data::id::{Incarnation, Namespace, NodeId, OpId, Partition};
use crate::data::op::{Key, KeyLocation, Op, Request, RequestError, Response, ScanRequest};
use crate::data::terms::Terms;
use crate::host::access::Access;
use crate::host::control::ControlPort;
use crate::host::feed::CursorMemory;
use crate::host::inbox::{Arrival, LaneSender};
use crate::host::peers::layouts::OUTVOTED_TEXT;
use crate::host::reply::{HungUp, Reply, ReplyTo, Requester, ScanReplyTo};
use crate::host::scheduler::Scheduler;
use crate::host::shared::LaneShared;
use crate::host::stall_detector::Absence;
use crate::host::telemetry::{NativeObservation, Promise, Telemetry};
use crate::host::wakeups::{self, Wakeups};
use crate::host::{admission, clock};
use crate::net::link::Link;
use crate::node::event::News;
use crate::node::flush::barrier::Barrier;
use crate::node::health::HealthBoard;
use crate::node::policies::{self, Sources};
use crate::node::replies::REPLIES;
use crate::node::shard::ShardStatus;
use crate::ring::lanes::LaneMap;
use crate::ring::view::View;
use crate::wire::fault::{FaultOrder, FaultStatus};
use crate::wire::frame::Class;
use crate::wire::message::Refusal;
use crate::wire::page_reply::PageReply;
use crate::wire::peer_frame::{MessageBatch, PeerFrame};
use crate::wire::shard_message::Message;
use crate::wire::status::KeyStatus;

pub(crate) use machine::MachineStats;

/// The reason given for refusing requests on a node that has not joined the layout yet, or has left it.
const NOT_IN_LAYOUT: &str = "it has not joined the layout yet, or has left it";

/// Requests with a smaller payload are limited only by count, which saves the byte accounting on the common path.
const SMALL_BYTES: usize = 1 << 10;
/// A native client's requests are refused while more than this many reply bytes wait on its link. This is two
/// maximum-size values.
const UNREAD_BYTES_MAX: usize = 16 << 20;

/// A frontend's reference to a running node. Cheap to clone.
#[derive(Clone)]
pub struct Handle {
    inner: Arc<Inner>,
}

/// A [`Handle`] that does not keep the node alive. The store closes only when the last strong handle is dropped.
#[derive(Clone)]
pub struct WeakHandle {
    inner: Weak<Inner>,
}

impl WeakHandle {
    /// Returns `None` if the node has stopped.
    pub fn upgrade(&self) -> Option<Handle> {
        Some(Handle { inner: self.inner.upgrade()? })
    }
}

struct Inner {
    me: NodeId,
    incarnation: Incarnation,
    started_us: u64,
    lanes: Vec<LaneSender>,
    lane_map: LaneMap,
    /// The latest status reported by each lane.
    last_status: Mutex<Vec<ShardStatus>>,
    view: RwLock<Arc<View>>,
    shared: Arc<LaneShared>,
    control: Arc<ControlPort>,
    access: Access,
    telemetry: Arc<Telemetry>,
    scheduler: Scheduler,
    requests_max: AtomicUsize,
    /// Approximate limit on the memory held by all lane inboxes. Without it, a lane with a slow disk would accumulate
    /// input indefinitely.
    waiting_bytes_max: usize,
    /// True if this node's view lets it start requests. When the view changes, this is cleared before the lanes are
    /// sent the view, or set afterwards, so it is true only while the view sent to every lane allows requests.
    takes_requests: AtomicBool,
    /// False while this node, having started with an empty store, may lack the cluster record.
    knows_record: AtomicBool,
    has_policies: AtomicBool,
    /// The setting `consistency.fallback`.
    fallback: Option<Level>,
    starting: AtomicBool,
    stopping: AtomicBool,
    /// Native requests that were refused because they arrived after their deadline.
    expired_in_transit: AtomicU64,
    relay: relay::Relay,
    broadcasts: broadcast::Broadcasts,
    interests: interest::Interests,
    wakeups: Arc<Wakeups>,
    interpreters: Vec<Arc<interpreters::InterpreterSlot>>,
    flush_barrier: Barrier,
    cursor_memory: CursorMemory,
    health: HealthBoard,
    proxy: proxy::Proxy,
    probes: probes::Probes,
    /// The settings that must be equal on all nodes, each with a hash of its value.
    shared_settings: OnceLock<Vec<(&'static str, u64)>>,
}

impl Handle {
    pub(super) fn new(
        me: NodeId,
        incarnation: Incarnation,
        (lanes, lane_map): (Vec<LaneSender>, LaneMap),
        control: Arc<ControlPort>,
        shared: Arc<LaneShared>,
        (access, telemetry, scheduler): (Access, Arc<Telemetry>, Scheduler),
        (requests_max, waiting_bytes_max, fallback): (usize, usize, Option<Level>),
    ) -> Self {
        let view = Arc::new(control.snapshot().view.with_up(me, true));
        let peers = shared.peers.clone();
        let wakeups = Wakeups::new(me, view.clone(), move |to, message| wakeups::send(&peers, to, message));
        let inner = Inner {
            me,
            incarnation,
            started_us: clock::mono_us(),
            interpreters: lanes.iter().map(|_| Arc::default()).collect(),
            last_status: Mutex::new(vec![ShardStatus::default(); lanes.len()]),
            lanes,
            lane_map,
            takes_requests: AtomicBool::new(view.takes_requests(me)),
            knows_record: AtomicBool::new(false),
            has_policies: AtomicBool::new(view.has_policies()),
            fallback,
            view: RwLock::new(view),
            shared,
            control,
            access,
            telemetry,
            scheduler,
            requests_max: AtomicUsize::new(requests_max),
            waiting_bytes_max,
            starting: AtomicBool::new(true),
            stopping: AtomicBool::new(false),
            expired_in_transit: AtomicU64::new(0),
            relay: relay::Relay::default(),
            broadcasts: broadcast::Broadcasts::default(),
            interests: interest::Interests::default(),
            wakeups: Arc::new(wakeups),
            flush_barrier: Barrier::default(),
            cursor_memory: CursorMemory::new(waiting_bytes_max),
            health: HealthBoard::default(),
            proxy: proxy::Proxy::new(),
            probes: probes::Probes::default(),
            shared_settings: OnceLock::new(),
        };
        Self { inner: Arc::new(inner) }
    }

    pub(super) fn scheduler(&self) -> &Scheduler {
        &self.inner.scheduler
    }

    pub fn downgrade(&self) -> WeakHandle {
        WeakHandle { inner: Arc::downgrade(&self.inner) }
    }

    /// Runs a request and always returns a response.
    ///
    /// An overloaded node returns `Overloaded` without executing the request. Deleting a collection that is too large
    /// for one write returns `CollectionTooLarge` (see [`paged_delete`](crate::host::paged_delete)).
    pub async fn submit(&self, request: Request) -> Response {
        self.submit_for(request, &Arc::default()).await
    }

    /// Like [`Handle::submit`], for a client that reports its disconnection through `hung_up` and [`Handle::left`].
    pub async fn submit_for(&self, request: Request, hung_up: &Arc<HungUp>) -> Response {
        self.as_member().submit_from(request, None, hung_up.clone(), true).await.0
    }

    /// Runs a request and passes the response to `reply`; a refusal is passed before this call returns. If `reply` is
    /// dropped without a response, the outcome is as [`Handle::lost`] describes.
    pub fn submit_with(&self, request: Request, reply: Reply) {
        self.enter_with(request, None, reply, true);
    }

    fn enter_with(&self, request: Request, terms: Option<Box<Terms>>, reply: Reply, sole: bool) {
        let lane = self.lane_of(&request.key);
        let is_urgent = terms.as_ref().is_some_and(|terms| terms.continues_unit());
        let refusal = if is_urgent { self.outage() } else { self.refusal(lane) };
        let now_us = clock::mono_us();
        let requester =
            Requester { reply: ReplyTo::Door { reply, under_way: lane.requests.begin(now_us), sole }, terms };
        if sole
            && self.has_departed()
            && let Some(link) = self.proxy_link(self.view().partition_of(&request.key.bytes))
        {
            return self.proxy_request(&link, request, requester);
        }
        self.enter(lane, request, refusal, now_us, requester);
    }

    /// Returns how many commands one pipelining connection should have in flight now; at least 1. The window shrinks as
    /// the node fills up, which slows clients down before their requests would be refused.
    pub(crate) fn pipeline_window(&self) -> usize {
        let lanes = || self.inner.lanes.iter().map(|lane| &lane.requests);
        let limit = lanes().map(|lane| lane.concurrency_limit()).sum();
        admission::pipeline_window(limit, lanes().map(|lane| lane.under_way()).sum(), self.requests_max())
    }

    /// Notifies the lanes that a client with requests in flight has disconnected, so that they cancel those requests.
    pub fn left(&self) {
        for (lane, pending) in self.inner.lanes.iter().zip(&self.inner.shared.left) {
            // One pending notification covers all clients that disconnect before the lane handles it.
            if !pending.swap(true, Ordering::SeqCst) {
                lane.notify(Arrival::Left);
            }
        }
    }

    /// Returns the node's latest stall or network partition, if commands that clients sent during it may still arrive.
    /// See [`StallDetector`](crate::host::stall_detector::StallDetector).
    pub fn last_away(&self) -> Option<Absence> {
        self.inner.shared.attention.last_away(clock::boot_us())
    }

    /// The response to a request that a stopping lane dropped. The outcome of a mutation is unknown.
    pub fn lost(&self, mutation: bool) -> Response {
        self.refused(RequestError::Disconnected { node: self.name().into(), mutation })
    }

    /// Runs a native client's request and sends the response on `link`, with its proof if the request has terms. If the client
    /// does not say which options are its `own`, those that differ from its built-in default count.
    pub(super) fn submit_native(
        &self,
        mut request: Request,
        mut terms: Option<Box<Terms>>,
        own: Option<Choices>,
        link: Link,
        ticket: u64,
        lease_us: Option<u64>,
    ) {
        if self.as_member().has_policies() || own.is_some_and(|own| own.fallback.value().is_some()) {
            let own = own.unwrap_or_else(|| Choices::implied(request.consistency));
            let mut completed = terms.as_deref().cloned().unwrap_or_default();
            policies::apply(&self.view(), &mut request, &mut completed, Sources { own, ..Sources::default() });
            terms = completed.unless_default().or(terms);
        }
        let lane = self.lane_of(&request.key);
        // Read first, so that a stall between the two readings shortens the lease.
        let now_us = clock::mono_us();
        let delay_us = link.transit_delay_us(ticket);
        let expired = self.deduct_transit(&mut request, delay_us);
        let refusal = expired.or_else(|| self.refusal(lane)).or_else(|| self.slow_reader_error(&link));
        let mut under_way = lane.requests.begin(now_us);
        under_way.lease_until_us =
            lease_us.and_then(|us| NonZeroU64::new(now_us.saturating_add(us).saturating_sub(delay_us).max(1)));
        let promise = Promise::of(terms.as_deref(), || self.as_member().is_serial(&request.key));
        under_way.native = Some(NativeObservation::begin(self.telemetry(), &request, promise, now_us));
        let reply = ReplyTo::Native { link, ticket, under_way };
        let reply = match request.op {
            Op::Delete if request.is_plain() => {
                let (handle, request) = (self.clone(), Box::new(request.clone()));
                ReplyTo::Delete { request, handle, reply: Box::new(reply) }
            }
            _ => reply,
        };
        self.enter(lane, request, refusal, now_us, Requester { reply, terms });
    }

    /// Subtracts a request's delay in transit from its timeout. Returns an error if no time is left, because the client
    /// may already have given up and issued later writes.
    fn deduct_transit(&self, request: &mut Request, delay_us: u64) -> Option<RequestError> {
        request.timeout_us = request.timeout_us.saturating_sub(delay_us);
        if delay_us == 0 || request.timeout_us > 0 {
            return None;
        }
        self.inner.expired_in_transit.fetch_add(1, Ordering::Relaxed);
        Some(Overload::ExpiredInTransit.into())
    }

    /// Returns an error if the client is not reading its replies. The node would otherwise buffer replies to requests
    /// that have already timed out.
    fn slow_reader_error(&self, link: &Link) -> Option<RequestError> {
        let unread_bytes = link.waiting(Class::Foreground).0;
        (unread_bytes > UNREAD_BYTES_MAX).then(|| {
            let mib = unread_bytes >> 20;
            RequestError::overloaded(format!(
                "{}: {mib} MiB of replies are waiting for this client to read them",
                self.name()
            ))
        })
    }

    fn enter(
        &self,
        lane: &LaneSender,
        request: Request,
        refusal: Option<RequestError>,
        now_us: u64,
        requester: Requester,
    ) {
        if refusal.is_none() && !self.knows_record() {
            return requester.refuse(self.record_unknown(), now_us);
        }
        let refusal = refusal.or_else(|| Self::action_error(&request, &requester.reply));
        // A local frontend reads reserved keys to recover a pop. Its clients can name only numbered namespaces.
        let is_own_read = request.key.namespace == REPLIES
            && request.is_plain()
            && matches!(
                (&request.op, &requester.reply),
                (Op::Get | Op::HashPage { .. }, ReplyTo::Door { sole: true, .. })
            );
        let refusal = refusal.or_else(|| check_namespace(request.key.namespace).err().filter(|_| !is_own_read));
        let compared = requester.terms.as_ref().and_then(|terms| terms.if_equal.as_ref());
        let payload_bytes = request.payload_bytes() + compared.map_or(0, |value| value.len());
        let bytes = if payload_bytes < SMALL_BYTES { 0 } else { payload_bytes };
        // Client requests may use only half of the allowance, so that peer messages always have room.
        let has_room = || bytes == 0 || self.has_room_within(self.inner.waiting_bytes_max / 2, lane, bytes);
        let too_much = || RequestError::overloaded(format!("{}: too much data is waiting for the disk", self.name()));
        if let Some(error) = refusal.or_else(|| (!has_room()).then(too_much)) {
            return requester.refuse(error, now_us);
        }
        if let Err(Arrival::Request { requester, .. }) = lane.offer(Arrival::Request { request, requester, bytes }) {
            requester.refuse(RequestError::overloaded("the lane's queue is full"), now_us);
        }
    }

    /// Returns an error if `request` is part of a transaction or script, and the sender is not a local frontend. Only those
    /// check the access rules for a unit's commands.
    fn action_error(request: &Request, reply: &ReplyTo) -> Option<RequestError> {
        let is_refused = request.action.is_some() && !matches!(reply, ReplyTo::Door { sole: true, .. });
        is_refused.then_some(RequestError::BadContext)
    }

    /// Returns true if the inbox of `lane` may accept `bytes` more bytes.
    pub(super) fn has_room(&self, lane: &LaneSender, bytes: usize) -> bool {
        self.has_room_within(self.inner.waiting_bytes_max, lane, bytes)
    }

    fn has_room_within(&self, bytes_max: usize, lane: &LaneSender, bytes: usize) -> bool {
        let all_bytes = || self.inner.lanes.iter().map(LaneSender::waiting_bytes).sum();
        has_room(bytes, lane.waiting_bytes(), self.inner.lanes.len(), bytes_max, all_bytes)
    }

    /// Returns one page of the keys in one partition, as read from one owner.
    pub async fn scan(&self, scan: ScanRequest) -> Result<PageReply, RequestError> {
        if let Some(link) = self.proxy_link(scan.partition) {
            return self.proxy_scan(&link, scan).await;
        }
        let (reply, answer) = oneshot::channel();
        self.scan_to(scan, ScanReplyTo::Door(reply));
        answer.await.unwrap_or_else(|_| Err(self.stopping()))
    }

    pub fn scan_to(&self, scan: ScanRequest, reply: ScanReplyTo) {
        self.offer_round(vec![(scan, reply)]);
    }

    fn refusal(&self, lane: &LaneSender) -> Option<RequestError> {
        let overloaded = |under_way| RequestError::Overloaded(Overload::AtLimit { requests: under_way as u64 });
        self.outage().or_else(|| too_many(lane, &self.inner.lanes, self.requests_max()).map(overloaded))
    }

    /// Returns the reason why the node runs no request at all, whatever its load.
    #[inline]
    fn outage(&self) -> Option<RequestError> {
        if self.inner.stopping.load(Ordering::Relaxed) {
            return Some(self.stopping());
        }
        if self.is_starting() {
            return Some(Busy::Starting.at(self.name()));
        }
        // The lane would report this too, unless it is blocked on a hung disk.
        if let Some(error) = self.failure() {
            return Some(error);
        }
        if let Some(why) = self.misfit().or((!self.takes_requests()).then_some(NOT_IN_LAYOUT)) {
            return Some(RequestError::OutOfService { node: self.name().into(), why: why.into() });
        }
        None
    }

    fn stopping(&self) -> RequestError {
        RequestError::Stopping { node: self.name().into() }
    }

    fn refused(&self, error: RequestError) -> Response {
        let receipt = Receipt { coordinator: Some(self.inner.me), ..Receipt::default() };
        Response { result: Err(error), receipt }
    }

    fn lane_of(&self, key: &Key) -> &LaneSender {
        self.lane(self.view().partition_of(&key.bytes))
    }

    fn lane(&self, partition: Partition) -> &LaneSender {
        &self.inner.lanes[self.lane_map().lane_of(partition)]
    }

    pub(super) fn lane_map(&self) -> &LaneMap {
        &self.inner.lane_map
    }

    pub(super) fn lanes(&self) -> &[LaneSender] {
        &self.inner.lanes
    }

    /// Sends an input to every lane, even to one whose inbox is full.
    pub(super) fn tell_lanes(&self, input: impl Fn() -> Arrival) {
        self.inner.lanes.iter().for_each(|lane| lane.notify(input()));
    }

    pub(super) fn control(&self) -> &ControlPort {
        &self.inner.control
    }

    /// Returns the node's access rules. The handle itself checks none; each frontend does before it submits a request.
    pub(crate) fn access(&self) -> &Access {
        &self.inner.access
    }

    pub(crate) fn telemetry(&self) -> &Arc<Telemetry> {
        &self.inner.telemetry
    }

    /// The current layout and the members this node believes to be up.
    pub fn view(&self) -> Arc<View> {
        self.inner.view.read().expect("no code panics while holding the view").clone()
    }

    /// Publishes a new view without waiting for any lane, so that a lane blocked on its disk cannot delay the others.
    pub(super) fn set_view(&self, view: Arc<View>) {
        *self.inner.view.write().expect("no code panics while holding the view") = view.clone();
        self.inner.telemetry.set_view(view.clone());
        self.inner.wakeups.set_view(view.clone());
        self.inner.has_policies.store(view.has_policies(), Ordering::SeqCst);
        let takes_requests = view.takes_requests(self.inner.me);
        self.inner.takes_requests.fetch_and(takes_requests, Ordering::SeqCst);
        self.tell_lanes(|| Arrival::News(News::View(view.clone())));
        self.inner.takes_requests.store(takes_requests, Ordering::SeqCst);
        if view.is_founded() {
            self.trust_record();
        }
    }

    /// Returns false if this node refuses requests because it has not joined the layout yet, or has left it.
    pub(crate) fn takes_requests(&self) -> bool {
        self.inner.takes_requests.load(Ordering::SeqCst)
    }

    /// Starts accepting requests. Called once the lanes are running.
    pub(super) fn start_accepting(&self) {
        self.inner.starting.store(false, Ordering::Relaxed);
    }

    pub(super) fn is_starting(&self) -> bool {
        self.inner.starting.load(Ordering::Relaxed)
    }

    /// Handles peer messages that arrive before the lanes start. Messages that expect a reply are refused at once. The
    /// rest, mostly anti-entropy reports that peers would not resend soon, are returned to be queued.
    pub(super) fn refuse_while_starting(&self, from: NodeId, messages: Vec<Message>) -> Vec<Message> {
        let (refusals, rest) = split_refusals(self.name(), messages);
        let view = self.view();
        for refusal in refusals {
            let batch = MessageBatch { epoch: view.epoch(), messages: vec![refusal], traced: Vec::new() };
            let frame = PeerFrame::from(batch);
            // If the send fails, the peer's request times out as it would for any lost message.
            let _ = self.inner.shared.peers.send(from, Class::Foreground, &frame.encode());
        }
        rest
    }

    pub(super) fn stop_accepting(&self) {
        self.inner.stopping.store(true, Ordering::Relaxed);
    }

    /// One counter per lane that changes with every batch the lane runs. A counter that stops means a stuck lane.
    pub(crate) fn lane_heartbeats(&self) -> Vec<u64> {
        self.inner.shared.lane_calls.iter().map(|calls| calls.count()).collect()
    }

    pub fn me(&self) -> NodeId {
        self.inner.me
    }

    pub fn name(&self) -> &str {
        &self.inner.shared.name
    }

    pub fn whereabouts(&self, key: &Key) -> KeyLocation {
        self.view().whereabouts(key)
    }

    /// Returns a new operation ID based on this node's clock.
    pub fn op_id(&self) -> OpId {
        OpId::new(clock::wall_ms(), clock::random_bytes())
    }

    /// Returns the cause if the store has been taken out of service.
    pub fn fenced(&self) -> Option<String> {
        self.inner.shared.store.fenced()
    }

    /// Returns the cause if the node refuses requests because its layout differs from that of other members.
    pub fn misfit(&self) -> Option<&'static str> {
        self.inner.shared.peers.is_outvoted().then_some(OUTVOTED_TEXT)
    }

    /// Returns the error with which every request is refused if the store has been taken out of service.
    pub fn failure(&self) -> Option<RequestError> {
        let cause = self.fenced()?;
        Some(RequestError::StoreFailed { node: self.name().into(), cause, mutation: false })
    }

    /// Returns this node's local state for `key`.
    ///
    /// # Errors
    /// [`RequestError::KeyTooLarge`] if the key is too long to be stored, or the reason for which the node refuses
    /// requests.
    pub async fn explain(&self, key: Key) -> Result<KeyStatus, RequestError> {
        let (size, limit) = (key.bytes.len() as u64, u64::from(u16::MAX));
        if size > limit {
            return Err(RequestError::KeyTooLarge { size, limit });
        }
        let lane = self.lane_of(&key);
        if let Some(error) = self.refusal(lane) {
            return Err(error);
        }
        let (reply, answer) = oneshot::channel();
        if lane.offer(Arrival::Explain { key, reply }).is_err() {
            return Err(RequestError::overloaded("the lane's queue is full"));
        }
        answer.await.map_err(|_| self.failure().unwrap_or_else(|| self.stopping()))
    }

    /// Injects or heals a fault if the node allows fault injection. `client` names the requester in the log.
    pub(super) async fn fault(&self, order: FaultOrder, client: &str) -> Result<FaultStatus, RequestError> {
        match &self.inner.shared.faults {
            Some(faults) => faults.take(order, client, &self.view()).await,
            None => Err(RequestError::FaultRefused(format!(
                "{} does not allow fault injection: start it with --allow-faults, or allow_faults = true in its settings",
                self.name()
            ))),
        }
    }
}

/// Builds a "node is starting" refusal from the node `name` for each message that expects a reply. Returns those
/// refusals, and the messages that expect no reply.
fn split_refusals(name: &str, messages: Vec<Message>) -> (Vec<Message>, Vec<Message>) {
    let (mut refusals, mut rest) = (Vec::new(), Vec::new());
    for message in messages {
        match message.clone().refused(name, Refusal::Busy { cause: Busy::Starting }) {
            Some(refusal) => refusals.push(refusal),
            None => rest.push(message),
        }
    }
    (refusals, rest)
}

/// If `lane` has no capacity for another request, returns the number of requests in flight on the whole node.
fn too_many(lane: &LaneSender, lanes: &[LaneSender], requests_max: usize) -> Option<usize> {
    let under_way = || lanes.iter().map(|lane| lane.requests.under_way()).sum();
    (!has_room(1, lane.requests.under_way(), lanes.len(), requests_max, under_way)).then(under_way)
}

/// Returns true if a lane that holds `own` bytes (or requests) may accept `more`. `most` is the limit for all `lanes`
/// together, and `all` returns their current total.
///
/// Each lane is guaranteed an equal share, so a lane with a hung disk cannot starve the others, and it may borrow
/// unused capacity. An empty lane accepts an input of any size.
fn has_room(more: usize, own: usize, lanes: usize, most: usize, all: impl FnOnce() -> usize) -> bool {
    own == 0 || own + more <= most / lanes || all() + more <= most
}

/// Returns an error if clients cannot store keys in `namespace`.
fn check_namespace(namespace: Namespace) -> Result<(), RequestError> {
    if namespace.0 < Namespace::COUNT { Ok(()) } else { Err(Invalid::Namespace.into()) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::context::Context;
    use crate::data::op::Outcome;
    use crate::host::inbox;
    use crate::wire::levels::{LevelBody, LevelMessage, Probe};
    use crate::wire::message::{Body, PeerMessage};

    #[test]
    fn queued_input_is_bounded_and_each_lane_has_a_share() {
        let room = |more, own, others| has_room(more, own, 4, 1_000, || own + others);
        assert!(room(250, 0, 0) && room(250, 1, 0) && room(999, 1, 0), "the other lanes are empty");
        assert!(!room(1_000, 1, 0));
        assert!(room(200, 50, 5_000), "its share");
        assert!(!room(201, 50, 800) && room(150, 250, 600), "capacity unused by other lanes");
        assert!(room(5_000, 0, 5_000), "an empty lane accepts any size");
    }

    #[test]
    fn a_stuck_lane_does_not_starve_the_others() {
        let lanes = [(); 4].map(|()| inbox::queue().0);
        let enter = |at: usize| too_many(&lanes[at], &lanes, 12).is_none().then(|| lanes[at].requests.begin(0));
        let hung: Vec<_> = (0..20).map_while(|_| enter(0)).collect();
        assert_eq!(hung.len(), 12, "the other lanes are idle");
        let others: Vec<_> = (0..20).map_while(|_| enter(1)).collect();
        assert_eq!(others.len(), 3, "their share");
        assert_eq!(too_many(&lanes[1], &lanes, 12), Some(15));
        drop(hung);
        assert!(enter(1).is_some() && enter(0).is_some());
    }

    #[test]
    fn a_starting_node_refuses_peer_requests_and_queues_other_messages() {
        let scan = ScanRequest { limit: 1, timeout_us: 1, majority: false, ..ScanRequest::new(Partition(3)) };
        let asked = PeerMessage { partition: Partition(3), body: Body::Scan { ticket: 7, scan } };
        let report =
            PeerMessage { partition: Partition(4), body: Body::Report { seen: Context::default(), answer: true } };
        let probe = Probe { round: 8, digests: Default::default() };
        let round =
            LevelMessage { partition: Partition(5), body: LevelBody::Round { probe, operations: Default::default() } };
        let (refusals, rest) = split_refusals("n1", vec![asked.into(), report.clone().into(), round.into()]);
        assert_eq!((refusals.len(), rest), (2, vec![Message::from(report)]));
        assert!(matches!(refusals[1].level(), Some(LevelBody::RoundReply { .. })), "{refusals:?}");
        let Some(PeerMessage { partition: Partition(3), body: Body::ScanReply { ticket: 7, page: Err(error) } }) =
            refusals[0].data()
        else {
            panic!("{refusals:?}")
        };
        assert!(error.retryable() && error.outcome() == Outcome::NotApplied, "{error}");
        assert!(error.to_string().contains("n1: the node is starting"), "{error}");
    }
}
