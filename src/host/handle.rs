//! The entry point through which frontends submit requests to a node.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, RwLock, Weak};
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::data::consistency::Receipt;
use crate::data::id::{Incarnation, NodeId, OpId, Partition};
use crate::data::op::{Key, Op, Request, RequestError, Response, ScanPage, ScanRequest, Whereabouts};
use crate::host::attention::Absence;
use crate::host::clock;
use crate::host::inbox::{LaneInput, LaneSender};
use crate::host::lane::Common;
use crate::host::peers::layouts::OUTVOTED_TEXT;
use crate::host::reply::{Awaited, HungUp, Reply, ReplyTo, ScanReplyTo};
use crate::net::link::Link;
use crate::node::shard::ShardStatus;
use crate::ring::view::View;
use crate::wire::codec;
use crate::wire::counters::COUNTERS;
use crate::wire::fault::{FaultOrder, FaultStatus};
use crate::wire::frame::Class;
use crate::wire::message::{PeerMessage, Refusal};
use crate::wire::status::{
    AbsenceStatus, CERTIFICATE_DAYS, DISK_FREE, DISK_LOW, DISK_NEEDED, HINT_BYTES_MAX, HINTS_FULLEST, KeyStatus,
    LANES_SILENT, LAYOUT_HASH, NodeStatus, OUTVOTED, PeerStatus, RequestStatus, TIME, WALL_CLOCK,
};

/// The reason given for refusing work before the lanes start. Queued work could run after its sender had already
/// retried on another node.
const STARTING: &str = "it has just started and does not know yet what time it is: nothing was done";

/// Requests with a smaller payload are limited only by count, which saves the byte accounting on the common path.
const SMALL_BYTES: usize = 1 << 10;
/// A native client's requests are refused while more than this many reply bytes wait on its link. This is two
/// maximum-size values.
const UNREAD_BYTES_MAX: usize = 16 << 20;

/// How long a status request waits for all lanes together. It is shorter than the caller's timeout, so that the caller
/// learns of an unresponsive lane.
const STATUS_WAIT: Duration = Duration::from_secs(1);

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
    /// The latest status reported by each lane.
    told: Mutex<Vec<ShardStatus>>,
    view: RwLock<Arc<View>>,
    common: Arc<Common>,
    requests_max: usize,
    /// Approximate limit on the memory held by all lane inboxes. Without it, a lane with a slow disk would accumulate
    /// input indefinitely.
    waiting_bytes_max: usize,
    starting: AtomicBool,
    stopping: AtomicBool,
}

impl Handle {
    pub(super) fn new(
        me: NodeId,
        incarnation: Incarnation,
        lanes: Vec<LaneSender>,
        view: Arc<View>,
        common: Arc<Common>,
        requests_max: usize,
        waiting_bytes_max: usize,
    ) -> Self {
        let inner = Inner {
            me,
            incarnation,
            started_us: clock::mono_us(),
            told: Mutex::new(vec![ShardStatus::default(); lanes.len()]),
            lanes,
            view: RwLock::new(view),
            common,
            requests_max,
            waiting_bytes_max,
            starting: AtomicBool::new(true),
            stopping: AtomicBool::new(false),
        };
        Self { inner: Arc::new(inner) }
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
        self.submit_from(request, hung_up.clone(), true).await
    }

    /// Like [`Handle::submit`], for a client that retries on another node after its timeout. The request is not started
    /// once that timeout has passed.
    pub(super) async fn submit_step(&self, request: Request) -> Response {
        self.submit_from(request, Arc::default(), false).await
    }

    async fn submit_from(&self, request: Request, hung_up: Arc<HungUp>, sole: bool) -> Response {
        let mutation = !request.op.is_read();
        let (answer, awaited) = oneshot::channel();
        self.enter_with(request, Box::new(Awaited { answer, hung_up }), sole);
        match awaited.await {
            Ok(response) => response,
            Err(_) => self.lost(mutation),
        }
    }

    /// Runs a request and passes the response to `reply`; a refusal is passed before this call returns. If `reply` is
    /// dropped without a response, the outcome is as [`Handle::lost`] describes.
    pub fn submit_with(&self, request: Request, reply: Reply) {
        self.enter_with(request, reply, true);
    }

    fn enter_with(&self, request: Request, reply: Reply, sole: bool) {
        let lane = self.lane_of(&request.key);
        let refusal = self.refusal(lane);
        let now_us = clock::mono_us();
        let reply = ReplyTo::Door { reply, under_way: lane.requests.begin(now_us), sole };
        self.enter(lane, request, refusal, now_us, reply);
    }

    /// Notifies the lanes that a client with requests in flight has disconnected, so that they cancel those requests.
    pub fn left(&self) {
        for (lane, told) in self.inner.lanes.iter().zip(&self.inner.common.left) {
            // One pending notification covers all clients that disconnect before the lane handles it.
            if !told.swap(true, Ordering::SeqCst) {
                lane.tell(LaneInput::Left);
            }
        }
    }

    /// Returns the node's latest stall or partition while commands sent during it may still arrive. See
    /// [`StallDetector`](crate::host::stall_detector::StallDetector).
    pub fn last_away(&self) -> Option<Absence> {
        self.inner.common.attention.last_away(clock::boot_us())
    }

    /// The response to a request that a stopping lane dropped. The outcome of a mutation is unknown.
    pub fn lost(&self, mutation: bool) -> Response {
        self.refused(RequestError::Disconnected { node: self.name().into(), mutation })
    }

    /// Runs a native client's request and sends the response on `link`.
    pub fn submit_to(&self, request: Request, link: Link, ticket: u64) {
        let lane = self.lane_of(&request.key);
        let refusal = self.refusal(lane).or_else(|| self.too_slow(&link));
        let now_us = clock::mono_us();
        let reply = ReplyTo::Native { link, ticket, under_way: lane.requests.begin(now_us) };
        let reply = match request.op {
            Op::Delete => {
                let (handle, request) = (self.clone(), Box::new(request.clone()));
                ReplyTo::Delete { request, handle, reply: Box::new(reply) }
            }
            _ => reply,
        };
        self.enter(lane, request, refusal, now_us, reply);
    }

    /// Returns an error if the client is not reading its replies. The node would otherwise buffer replies to requests
    /// that have already timed out.
    fn too_slow(&self, link: &Link) -> Option<RequestError> {
        let unread_bytes = link.waiting(Class::Foreground).0;
        (unread_bytes > UNREAD_BYTES_MAX).then(|| {
            let mib = unread_bytes >> 20;
            RequestError::Overloaded(format!("{}: {mib} MiB of answers wait for this client to read them", self.name()))
        })
    }

    fn enter(&self, lane: &LaneSender, request: Request, refusal: Option<RequestError>, now_us: u64, reply: ReplyTo) {
        let payload_bytes = request.op.payload_bytes();
        let bytes = if payload_bytes < SMALL_BYTES { 0 } else { payload_bytes };
        // Client requests may use only half of the allowance, so that peer messages always have room.
        let has_room = || bytes == 0 || self.has_room_within(self.inner.waiting_bytes_max / 2, lane, bytes);
        let too_much = || RequestError::Overloaded(format!("{}: too many bytes wait for the disk", self.name()));
        if let Some(error) = refusal.or_else(|| (!has_room()).then(too_much)) {
            return reply.answer(self.refused(error), now_us);
        }
        if let Err(LaneInput::Request { reply, .. }) = lane.try_send(LaneInput::Request { request, reply, bytes }) {
            reply.answer(self.refused(RequestError::Overloaded("the lane's queue is full".into())), now_us);
        }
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
    pub async fn scan(&self, scan: ScanRequest) -> Result<ScanPage, RequestError> {
        let (reply, answer) = oneshot::channel();
        self.scan_to(scan, ScanReplyTo::Door(reply));
        match answer.await {
            Ok(page) => page,
            Err(_) => Err(RequestError::Stopping { node: self.name().into() }),
        }
    }

    pub fn scan_to(&self, scan: ScanRequest, reply: ScanReplyTo) {
        let lane = self.lane(scan.partition);
        if let Some(error) = self.refusal(lane) {
            return reply.answer(Err(error));
        }
        if let Err(LaneInput::Scan { reply, .. }) = lane.try_send(LaneInput::Scan { scan, reply }) {
            reply.answer(Err(RequestError::Overloaded("the lane's queue is full".into())));
        }
    }

    fn refusal(&self, lane: &LaneSender) -> Option<RequestError> {
        if self.inner.stopping.load(Ordering::Relaxed) {
            return Some(RequestError::Stopping { node: self.name().into() });
        }
        if self.is_starting() {
            return Some(RequestError::Overloaded(format!("{}: {STARTING}", self.name())));
        }
        // The lane would report this too, unless it is blocked on a hung disk.
        if let Some(error) = self.failure() {
            return Some(error);
        }
        if let Some(why) = self.misfit() {
            return Some(RequestError::OutOfService { node: self.name().into(), why: why.into() });
        }
        too_many(lane, &self.inner.lanes, self.inner.requests_max)
            .map(|under_way| RequestError::Overloaded(format!("{under_way} requests are under way")))
    }

    fn refused(&self, error: RequestError) -> Response {
        let receipt = Receipt { coordinator: Some(self.inner.me), ..Receipt::default() };
        Response { result: Err(error), receipt }
    }

    fn lane_of(&self, key: &Key) -> &LaneSender {
        self.lane(self.view().partition_of(&key.bytes))
    }

    fn lane(&self, partition: Partition) -> &LaneSender {
        &self.inner.lanes[partition.0 as usize % self.inner.lanes.len()]
    }

    pub(super) fn lanes(&self) -> &[LaneSender] {
        &self.inner.lanes
    }

    /// The current layout and the members this node believes to be up.
    pub fn view(&self) -> Arc<View> {
        self.inner.view.read().expect("nobody panics while holding the view").clone()
    }

    /// Publishes a new view without waiting for any lane, so that a lane blocked on its disk cannot delay the others.
    pub(super) fn set_view(&self, view: Arc<View>) {
        *self.inner.view.write().expect("nobody panics while holding the view") = view.clone();
        for lane in &self.inner.lanes {
            lane.tell(LaneInput::View(view.clone()));
        }
    }

    /// Starts accepting requests. Called once the lanes are running.
    pub(super) fn start_taking(&self) {
        self.inner.starting.store(false, Ordering::Relaxed);
    }

    pub(super) fn is_starting(&self) -> bool {
        self.inner.starting.load(Ordering::Relaxed)
    }

    /// Handles peer messages that arrive before the lanes start. Messages that expect a reply are refused at once. The
    /// rest, mostly anti-entropy reports that peers would not resend soon, are returned to be queued.
    pub(super) fn turn_away(&self, from: NodeId, messages: Vec<PeerMessage>) -> Vec<PeerMessage> {
        let (refusals, rest) = turned_away(self.name(), messages);
        if !refusals.is_empty() {
            // If the send fails, the peer's request times out as it would for any lost message.
            let _ = self.inner.common.peers.send(from, Class::Foreground, &codec::encode(&refusals));
        }
        rest
    }

    pub(super) fn stop_taking(&self) {
        self.inner.stopping.store(true, Ordering::Relaxed);
    }

    pub fn me(&self) -> NodeId {
        self.inner.me
    }

    pub fn name(&self) -> &str {
        &self.inner.common.name
    }

    pub fn whereabouts(&self, key: &Key) -> Whereabouts {
        self.view().whereabouts(key)
    }

    /// Returns a new operation ID based on this node's clock.
    pub fn op_id(&self) -> OpId {
        OpId::new(clock::wall_ms(), clock::random_bytes())
    }

    /// Returns the cause if the store has been taken out of service.
    pub fn fenced(&self) -> Option<String> {
        self.inner.common.store.fenced()
    }

    /// Returns the cause if the node refuses requests because its layout differs from that of other members.
    pub fn misfit(&self) -> Option<&'static str> {
        self.inner.common.peers.is_outvoted().then_some(OUTVOTED_TEXT)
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
        let stopping = || RequestError::Stopping { node: self.name().into() };
        let lane = self.lane_of(&key);
        if let Some(error) = self.refusal(lane) {
            return Err(error);
        }
        let (reply, answer) = oneshot::channel();
        if lane.try_send(LaneInput::Explain { key, reply }).is_err() {
            return Err(RequestError::Overloaded("the lane's queue is full".into()));
        }
        answer.await.map_err(|_| match self.fenced() {
            Some(cause) => RequestError::StoreFailed { node: self.name().into(), cause, mutation: false },
            None => stopping(),
        })
    }

    /// Injects or heals a fault if the node allows fault injection. `client` names the requester in the log.
    pub(super) async fn fault(&self, order: FaultOrder, client: &str) -> Result<FaultStatus, RequestError> {
        match &self.inner.common.faults {
            Some(faults) => faults.take(order, client, &self.view()).await,
            None => Err(RequestError::FaultRefused(format!(
                "{} takes no such orders: start it with --allow-faults, or allow_faults = true in its settings",
                self.name()
            ))),
        }
    }

    /// Collects and sums the status of all lanes. For a lane that does not respond, for example because its disk hangs,
    /// the previous status is used.
    async fn ask_lanes(&self) -> Told {
        let ask = |lane: &LaneSender| {
            let (reply, answer) = oneshot::channel();
            lane.try_send(LaneInput::Status(reply)).is_ok().then_some(answer)
        };
        let answers: Vec<_> = self.inner.lanes.iter().map(ask).collect();
        let latest = Instant::from_std(clock::instant_in(STATUS_WAIT.as_micros() as u64));
        let mut parts = Vec::new();
        for answer in answers {
            parts.push(match answer {
                Some(answer) => tokio::time::timeout_at(latest, answer).await.ok().and_then(Result::ok),
                None => None,
            });
        }
        Told::sum(parts, &mut self.inner.told.lock().expect("nobody panics under the lock"))
    }

    /// Returns this node's status, after querying every lane.
    pub async fn status(&self) -> NodeStatus {
        let Told { sum, mut counters } = self.ask_lanes().await;
        let common = &self.inner.common;
        counters.insert("commits_total".into(), common.commits.load(Ordering::Relaxed));
        counters.insert("commit_steps_total".into(), common.commit_inputs.load(Ordering::Relaxed));
        counters.insert("syncs_under_way".into(), sum.pulls);
        counters.insert(HINT_BYTES_MAX.into(), sum.hint_bytes_max);
        counters.insert(DISK_LOW.into(), common.disk.low.load(Ordering::Relaxed).into());
        counters.insert(DISK_FREE.into(), common.disk.free_bytes.load(Ordering::Relaxed));
        counters.insert(DISK_NEEDED.into(), common.disk.needed_bytes.load(Ordering::Relaxed));
        counters.insert(OUTVOTED.into(), common.peers.is_outvoted().into());
        counters.insert(WALL_CLOCK.into(), clock::machine_wall_ms());
        counters.insert(TIME.into(), clock::wall_ms());
        counters.insert(LAYOUT_HASH.into(), self.view().layout.hash());
        counters.insert(CERTIFICATE_DAYS.into(), common.peers.certificate_days());
        let (net, (clients, strangers)) = (common.peers.net_counts(), common.peers.refused());
        let traffic = &common.traffic;
        for (name, count) in [
            ("foreground_sent_bytes_total", traffic.foreground_sent_bytes.load(Ordering::Relaxed)),
            ("background_sent_bytes_total", traffic.background_sent_bytes.load(Ordering::Relaxed)),
            ("links_accepted_total", net.links_accepted),
            ("handshakes_failed_total", net.handshakes_failed),
            ("clients_refused_total", clients),
            ("strangers_refused_total", strangers),
            ("frames_broken_total", net.bad_frames),
            ("frames_refused_total", traffic.refused.load(Ordering::Relaxed)),
            ("messages_dropped_total", traffic.dropped.load(Ordering::Relaxed)),
        ] {
            counters.insert(name.into(), count);
        }
        let mut requests = RequestStatus::default();
        self.inner.lanes.iter().for_each(|lane| lane.requests.tell(&mut requests));
        let view = self.view();
        let me = self.inner.me;
        let name_of = |node: NodeId| view.name_of(node).to_string();
        NodeStatus {
            node: me,
            name: self.name().into(),
            version: env!("CARGO_PKG_VERSION").into(),
            incarnation: self.inner.incarnation,
            uptime_ms: (clock::mono_us() - self.inner.started_us) / 1_000,
            layout: view.layout.version,
            partitions_owned: view.partitions_owned(me).count() as u32,
            partitions: view.layout.partitions.into(),
            hints: sum.hints,
            hint_bytes: sum.hint_bytes,
            hints_for: sum.hints_for.into_iter().map(|(node, count)| (name_of(node), count)).collect(),
            log_entries: sum.log_entries,
            peer_lag: sum.peer_lag.into_iter().map(|(node, lag)| (name_of(node), lag)).collect(),
            behind: sum.behind,
            unheard: sum.unheard,
            garbage: sum.garbage,
            scrub: sum.scrub,
            sync: sum.sync,
            requests,
            held: sum.held,
            store_bytes: common.disk.store_bytes.load(Ordering::Relaxed),
            fenced: common.store.fenced().or(sum.fenced_out.map(String::from)),
            faults: common.faults.as_ref().map(|faults| faults.status(&view)),
            peers: view
                .peers_of(me)
                .map(|member| PeerStatus {
                    node: member.id,
                    name: member.name.clone(),
                    zone: member.zone.clone(),
                    quic: member.quic.clone(),
                    up: view.is_up(member.id),
                    connected: common.peers.connected(member.id),
                    absence: sum.absences.get(&member.id).map(|absence| AbsenceStatus {
                        for_ms: absence.for_us / 1_000,
                        left_ms: absence.left_us.map(|left_us| left_us / 1_000),
                        fenced: absence.fenced,
                    }),
                })
                .collect(),
            counters,
        }
    }
}

/// The status of all lanes of a node, summed.
struct Told {
    sum: ShardStatus,
    counters: BTreeMap<String, u64>,
}

impl Told {
    /// Sums `parts`, substituting the entry in `last` for each lane that did not respond, and updates `last`.
    fn sum(parts: Vec<Option<ShardStatus>>, last: &mut [ShardStatus]) -> Self {
        // Export every counter from the start, so that monitoring sees its first increment.
        let counted = COUNTERS.iter().filter(|(name, _)| name.ends_with("_total"));
        let counters = counted.map(|(name, _)| (name.to_string(), 0)).collect();
        let mut told = Self { sum: ShardStatus::default(), counters };
        let mut silent = 0;
        for (part, last) in parts.into_iter().zip(last) {
            match part {
                Some(part) => *last = part,
                None => {
                    silent += 1;
                    // The lane's current replication lag is unknown.
                    told.sum.unheard += 1;
                }
            }
            told.add(last.clone());
        }
        told.counters.insert(LANES_SILENT.into(), silent);
        told
    }

    fn add(&mut self, part: ShardStatus) {
        let sum = &mut self.sum;
        sum.hints += part.hints;
        sum.hint_bytes += part.hint_bytes;
        sum.hint_bytes_max += part.hint_bytes_max;
        let full = part.hint_bytes.saturating_mul(1_000) / part.hint_bytes_max.max(1);
        let fullest = self.counters.entry(HINTS_FULLEST.into()).or_insert(0);
        *fullest = full.max(*fullest);
        sum.log_entries += part.log_entries;
        sum.behind += part.behind;
        sum.unheard += part.unheard;
        sum.pulls += part.pulls;
        sum.garbage += part.garbage;
        sum.scrub.add(&part.scrub);
        sum.sync.add(&part.sync);
        sum.fenced_out = sum.fenced_out.or(part.fenced_out);
        sum.absences.extend(part.absences);
        sum.held = [sum.held.take(), part.held].into_iter().flatten().max_by_key(|held| held.for_ms);
        for (node, count) in part.hints_for {
            *sum.hints_for.entry(node).or_insert(0) += count;
        }
        for (node, count) in part.peer_lag {
            *sum.peer_lag.entry(node).or_insert(0) += count;
        }
        for (name, count) in part.stats.iter() {
            *self.counters.entry(name.to_string()).or_insert(0) += count;
        }
    }
}

/// Splits `messages` into refusals for those that expect a reply, and the remaining messages.
fn turned_away(name: &str, messages: Vec<PeerMessage>) -> (Vec<PeerMessage>, Vec<PeerMessage>) {
    let (mut refusals, mut rest) = (Vec::new(), Vec::new());
    for message in messages {
        match message.clone().refused(name, Refusal::Busy { cause: STARTING.into() }) {
            Some(refusal) => refusals.push(refusal),
            None => rest.push(message),
        }
    }
    (refusals, rest)
}

/// Returns the node's number of requests in flight if `lane` must refuse another one.
fn too_many(lane: &LaneSender, lanes: &[LaneSender], requests_max: usize) -> Option<usize> {
    let under_way = || lanes.iter().map(|lane| lane.requests.under_way()).sum();
    (!has_room(1, lane.requests.under_way(), lanes.len(), requests_max, under_way)).then(under_way)
}

/// Returns true if a lane that holds `own` units (bytes or requests) may accept `more` under the node-wide limit
/// `most`.
///
/// Each lane is guaranteed an equal share, so a lane with a hung disk cannot starve the others, and it may borrow
/// unused capacity. An empty lane accepts an input of any size.
fn has_room(more: usize, own: usize, lanes: usize, most: usize, all: impl FnOnce() -> usize) -> bool {
    own == 0 || own + more <= most / lanes || all() + more <= most
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::context::Context;
    use crate::data::op::Outcome;
    use crate::host::inbox;
    use crate::wire::message::Body;

    #[test]
    fn what_waits_is_bounded_and_each_lane_has_its_share() {
        let room = |more, own, others| has_room(more, own, 4, 1_000, || own + others);
        assert!(room(250, 0, 0) && room(250, 1, 0) && room(999, 1, 0), "the others need nothing");
        assert!(!room(1_000, 1, 0));
        assert!(room(200, 50, 5_000), "its share");
        assert!(!room(201, 50, 800) && room(150, 250, 600), "what the others leave");
        assert!(room(5_000, 0, 5_000), "the largest value must come through");
    }

    #[test]
    fn a_lane_that_answers_nothing_does_not_have_the_others_refuse() {
        let lanes = [(); 4].map(|()| inbox::queue().0);
        let enter = |at: usize| too_many(&lanes[at], &lanes, 12).is_none().then(|| lanes[at].requests.begin(0));
        let hung: Vec<_> = (0..20).map_while(|_| enter(0)).collect();
        assert_eq!(hung.len(), 12, "nobody else needs the room");
        let others: Vec<_> = (0..20).map_while(|_| enter(1)).collect();
        assert_eq!(others.len(), 3, "their share");
        assert_eq!(too_many(&lanes[1], &lanes, 12), Some(15));
        drop(hung);
        assert!(enter(1).is_some() && enter(0).is_some());
    }

    #[test]
    fn what_a_silent_lane_told_last_still_counts() {
        let part = |hints, reads| {
            let mut part = ShardStatus { hints, peer_lag: [(NodeId(2), hints)].into(), ..ShardStatus::default() };
            part.stats.add("reads_total", reads);
            part
        };
        let mut last = vec![ShardStatus::default(); 2];
        let told = Told::sum(vec![Some(part(3, 10)), Some(part(4, 20))], &mut last);
        assert_eq!((told.sum.hints, told.sum.unheard, told.counters[LANES_SILENT]), (7, 0, 0));
        let told = Told::sum(vec![Some(part(0, 11)), None], &mut last);
        assert_eq!((told.sum.hints, told.sum.peer_lag[&NodeId(2)]), (4, 4));
        assert_eq!((told.sum.unheard, told.counters[LANES_SILENT]), (1, 1), "what it lacks by now nobody knows");
        assert_eq!(told.counters["reads_total"], 31, "no counter falls");
        assert_eq!(told.counters["hedges_total"], 0, "it is there before the first");
    }

    #[test]
    fn a_node_that_has_just_started_refuses_who_waits_and_keeps_the_rest() {
        let scan = ScanRequest { partition: Partition(3), after: None, limit: 1, timeout_us: 1, majority: false };
        let asked = PeerMessage { partition: Partition(3), body: Body::Scan { ticket: 7, scan } };
        let told =
            PeerMessage { partition: Partition(4), body: Body::Report { seen: Context::default(), answer: true } };
        let (refusals, rest) = turned_away("n1", vec![asked, told.clone()]);
        assert_eq!(rest, [told]);
        let [PeerMessage { partition: Partition(3), body: Body::ScanReply { ticket: 7, page: Err(error) } }] =
            &refusals[..]
        else {
            panic!("{refusals:?}")
        };
        assert!(error.retryable() && error.outcome() == Outcome::NotApplied, "{error}");
        assert!(error.to_string().contains("n1: it has just started"), "{error}");
    }
}
