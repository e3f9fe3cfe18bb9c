//! The coordinator runs a client request from admission to reply.
//!
//! ```text
//!             not an owner                       quorum of replies
//!  request ──────────────> Forwarded ──┐     ┌─> Reading ──> decide ──┬─> (Deduplicating) ─> reply + receipt
//!     │                                v     │                 │      └─> build delta ─> Replicating ──┘
//!     └── an owner, or none is up ──> begin ─┴─> Queued        │               │           │     ^
//!                                      ^                       │               │           └─────┘
//!                                      └── restart(reason) ────┴───────────────┘     re-timestamp, relocate,
//!                                                                                    reset counters
//! ```
//!
//! A first attempt of `SET` on a plain string skips the read phase. Other writes that do not depend on the stored value
//! read only the local replica. Writes that must read other replicas queue behind each other per key.
//! `docs/design/write-path.md` and `docs/design/read-path.md` describe both paths with examples.
//!
//! The coordinator trusts the cluster view for ownership only. A node that the view reports as up may still be
//! unreachable, so an owner that is down or slow gets a fallback node.

mod counts;
mod decide;
mod expiry;
mod few;
mod forward;
mod gather;
pub mod leaning;
pub mod merge;
mod moving;
mod naming;
mod patience;
pub mod plan;
pub mod quorum;
mod rebuild;
mod replicate;
mod running;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use crate::data::clock::{AsOf, Hlc, Now};
use crate::data::consistency::{Ack, Receipt};
use crate::data::id::{Dot, NodeId, OpId, Partition};
use crate::data::mutation::{Delta, Mutation};
use crate::data::object::Object;
use crate::data::op::{Key, Op, Outcome, Reply, Request, RequestError, Response};
use crate::data::path::Component;
use crate::data::row::Put;
use crate::node::planted::Planted;
use crate::ring::view::View;
use crate::storage::StoreError;
use crate::wire::message::{Body, PeerMessage, Refusal, Ticket};

use super::exchange::Exchange;
use super::hints::Hints;
use super::repair::Repairs;
use super::replica::{Mint, Replica, Turn};
use super::turn::{DoorTicket, Outbox, ShardOptions, Stats, Traffic};
use counts::Counts;
use few::{NodeMap, NodeSet};
use leaning::Leaning;
use patience::{Patience, SILENT_US};
use plan::Reach;
use running::{Beside, Gathering, Running, Stage};

/// The maximum number of replication rounds that re-timestamp or relocate one write.
const STAMPS_MAX: u8 = 5;
/// The number of recently forwarded writes that a lane remembers, to drop duplicates.
const TAKEN_MAX: usize = 8192;
/// A request whose operation ID is older than this is treated as a retry, even if it claims to be a first attempt: it
/// may have waited in a queue or on a stalled node while another coordinator ran it. The value is shorter than any
/// retry interval. Half of the request's timeout is used if that is less.
const FRESH_MAX_MS: u64 = 200;
/// For this long after a request arrives, its sender certainly still waits and has not retried elsewhere. A quarter of
/// the request's timeout is used if that is less. Together with the age limit for first attempts, this stays within the
/// shortest retry interval, unless the sender's clock is ahead.
pub const AWAITED_US: u64 = 100_000;

/// The maximum number of times that a write repeats its pre-read because a newer write arrived meanwhile. The limit
/// ends the loop on a hot key. One repeat is too few, because the node may stall during that repeat.
const LOOKS_AGAIN_MAX: u8 = 3;

/// How far an operation ID's timestamp may be ahead of this node's clock if the increment is to join the node's running
/// total. For the same time after a start, the node cannot rule out that it has already counted an ID.
const NAMED_AHEAD_MS: u64 = 1_000;

/// The memory limit for the entries of a key that one request deletes or replaces; `entries_max` limits their number.
const ENTRIES_BYTES_MAX: usize = 16 << 20;
/// The maximum count of a random pick with repetition, so that a one-member set cannot produce a huge reply.
const PICKS_MAX: u32 = 1_000_000;

/// A timer that fires this late shows that the node was stalled: its process was stopped, or its machine was suspended.
const STOOD_STILL_US: u64 = 100_000;
/// The time that a node needs after a stall to read and decrypt the messages that arrived during the stall.
pub const HEARS_US: u64 = 100_000;

/// The shard state that the coordinator borrows while it handles one batch of inputs.
pub struct Desk<'a, 'b> {
    pub now: Now,
    pub view: &'a Arc<View>,
    pub options: &'a ShardOptions,
    pub replica: &'a mut Replica,
    pub hints: &'a mut Hints,
    pub repairs: &'a mut Repairs,
    pub exchange: &'a Exchange,
    pub turn: &'a mut Turn<'b>,
    pub out: &'a mut Outbox,
    pub stats: &'a mut Stats,
}

impl Desk<'_, '_> {
    /// Returns the reference time for deciding which values of a partition have expired.
    fn as_of(&mut self, partition: Partition) -> Result<AsOf, StoreError> {
        self.replica.as_of(self.turn, self.now, partition)
    }
}

/// The sender of a request, which receives the reply.
#[derive(Clone, Copy, Debug)]
pub enum Origin {
    /// A client of this node. `sole` is true if the client never retries the request at another node.
    Door {
        ticket: DoorTicket,
        sole: bool,
    },
    Peer {
        node: NodeId,
        ticket: Ticket,
    },
    /// A key scan on this lane, which needs the type of the key at index `place` of its page.
    Scan {
        ticket: Ticket,
        place: usize,
    },
}

/// The state of all requests that are in flight on one lane.
pub struct Coordinator {
    running: BTreeMap<Ticket, Box<Running>>,
    wakes: BTreeSet<(u64, Ticket)>,
    /// The keys that are locked by a write in its pre-read, each with the queue of requests that wait for the lock.
    busy: BTreeMap<Key, VecDeque<Ticket>>,
    patience: Patience,
    next: Ticket,
    taken: Taken,
    /// Writes whose TTL generation has not been confirmed by the other owners yet.
    pub leaning: Leaning,
}

/// A bounded set of the writes that were recently forwarded to this node. A link should deliver each message once; this
/// set makes sure that a duplicate does not run an answered request again.
#[derive(Default)]
struct Taken {
    known: BTreeSet<(NodeId, Ticket, OpId)>,
    order: VecDeque<(NodeId, Ticket, OpId)>,
}

impl Taken {
    /// Records a forwarded write. Returns false if it is a duplicate.
    fn first(&mut self, from: NodeId, ticket: Ticket, op_id: OpId) -> bool {
        let one = (from, ticket, op_id);
        if !self.known.insert(one) {
            return false;
        }
        self.order.push_back(one);
        if self.order.len() > TAKEN_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.known.remove(&oldest);
        }
        true
    }
}

impl Coordinator {
    /// Creates a coordinator whose tickets start at `first`. Each process must choose a different start, so that a
    /// reply to an earlier process matches no request of this one.
    pub fn new(first: Ticket) -> Self {
        Self {
            running: BTreeMap::new(),
            wakes: BTreeSet::new(),
            busy: BTreeMap::new(),
            patience: Patience::default(),
            next: first,
            taken: Taken::default(),
            leaning: Leaning::default(),
        }
    }

    pub fn under_way(&self) -> usize {
        self.running.len()
    }

    pub fn poll_timeout(&self) -> Option<u64> {
        self.wakes.first().map(|(at_us, _)| *at_us)
    }

    /// Starts a request. The request is either answered in this batch or left in flight.
    pub fn handle_request(&mut self, desk: &mut Desk, origin: Origin, request: Request) -> Result<(), StoreError> {
        if let (Origin::Peer { node, ticket }, Some(op_id)) = (origin, request.op_id)
            && !self.taken.first(node, ticket, op_id)
        {
            return Ok(());
        }
        desk.replica.began_ms.get_or_insert(desk.now.wall_ms);
        let partition = desk.view.partition_of(&request.key.bytes);
        let started_us = desk.now.mono_us;
        let remaining_us = match origin {
            Origin::Peer { ticket, .. } => expiry::remaining_us(ticket, desk.now.wall_ms),
            _ => None,
        };
        let mut running = Box::new(Running {
            origin,
            partition,
            forwarded: matches!(origin, Origin::Peer { .. }),
            started_us,
            // Garbage collection assumes that no request lives longer than `settle_us`.
            deadline_us: started_us.saturating_add(request.timeout_us.min(desk.options.settle_us)),
            abandoned_us: remaining_us.map_or(u64::MAX, |remaining_us| started_us + remaining_us),
            wake_us: 0,
            asked_us: started_us,
            receipt: Receipt {
                coordinator: Some(desk.options.me),
                layout: desk.view.layout.version,
                ..Receipt::default()
            },
            holds_key: false,
            above: Hlc(0),
            began: None,
            looks: false,
            counts: Counts::default(),
            has_reset: false,
            looked_again: 0,
            beside: Beside::Here,
            glances: false,
            doubts_itself: false,
            abstains: false,
            silent: None,
            reach: Reach::Beginning,
            kept: Object::default(),
            is_short: false,
            next: None,
            leaning: Vec::new(),
            hears_all: false,
            left: false,
            stage: Stage::Starting,
            request,
        });
        // A request that cannot be retried elsewhere stays a first attempt however long it was queued. Otherwise an
        // overloaded node would search for earlier attempts of every queued request, and fall further behind.
        let fresh_ms = FRESH_MAX_MS.min(running.request.timeout_us / 2_000);
        running.request.fresh &= matches!(origin, Origin::Door { sole: true, .. })
            || running.request.op_id.is_none_or(|op_id| op_id.wall_ms().abs_diff(desk.now.wall_ms) <= fresh_ms);
        // Only the node that received the request from the client counts it.
        if matches!(origin, Origin::Door { .. }) {
            desk.stats.add(if running.request.op.is_read() { "reads_total" } else { "writes_total" }, 1);
        }
        if let Err(error) = self.admit(desk, &running.request) {
            return self.finish(desk, running, Err(error));
        }
        if running.forwarded && running.has_expired(desk) {
            return self.reject_expired(desk, running);
        }
        if !running.forwarded
            && let Some(to) = self.route(desk, &running)?
        {
            return self.forward(desk, running, to, NodeSet::default());
        }
        running.stage = Stage::Starting;
        self.begin(desk, running)
    }

    fn admit(&self, desk: &Desk, request: &Request) -> Result<(), RequestError> {
        let options = desk.options;
        let size = request.key.bytes.len() as u64;
        if size > options.key_size_max {
            return Err(RequestError::KeyTooLarge { size, limit: options.key_size_max });
        }
        let size = largest_value(&request.op);
        if size > options.value_size_max {
            return Err(RequestError::ValueTooLarge { size, limit: options.value_size_max });
        }
        if let Op::SetPick { count, repeat: true, .. } = request.op
            && count > PICKS_MAX
        {
            let bytes = options.message_bytes_max as u64;
            return Err(RequestError::CollectionTooLarge { entries: PICKS_MAX.into(), bytes });
        }
        request.consistency.check_zones(desk.view.zone_names().len()).map_err(RequestError::BadConsistency)?;
        request.consistency.check(desk.view.layout.replicas).map_err(RequestError::BadConsistency)?;
        check_op_id(options, request, desk.now.wall_ms)?;
        if self.running.len() >= options.requests_max {
            return Err(RequestError::Overloaded(format!("{} requests are under way", self.running.len())));
        }
        Ok(())
    }

    /// Ends an expired request that has written nothing.
    fn reject_expired(&mut self, desk: &mut Desk, running: Box<Running>) -> Result<(), StoreError> {
        let error = if running.forwarded {
            // If the two clocks disagree, the forwarding node is still waiting. This error makes it try elsewhere.
            RequestError::Overloaded("the forwarded request expired before it could run".into())
        } else {
            RequestError::Timeout { needed: 0, got: 0, missing: Vec::new(), mutation: false }
        };
        desk.stats.add("expired_requests_total", 1);
        self.finish(desk, running, Err(error))
    }

    /// Records that a message arrived from a peer, which makes the peer responsive again.
    pub fn heard(&mut self, node: NodeId, now_us: u64) {
        self.patience.heard(node, now_us);
    }

    /// Records that a peer did not reply in time to a message sent at `asked_us`.
    pub fn missed(&mut self, node: NodeId, asked_us: u64, now_us: u64) {
        self.patience.missed(node, asked_us, now_us);
    }

    /// Returns true if the peer is unresponsive, so that other nodes should be asked first.
    pub fn is_silent(&self, node: NodeId, now_us: u64) -> bool {
        self.patience.is_silent(node, now_us)
    }

    pub fn handle_timeout(&mut self, desk: &mut Desk) -> Result<(), StoreError> {
        while let Some((at_us, ticket)) = self.wakes.first().copied() {
            if at_us > desk.now.mono_us {
                break;
            }
            let Some(running) = self.unpark(ticket) else {
                self.wakes.remove(&(at_us, ticket));
                continue;
            };
            self.wake(desk, ticket, running)?;
        }
        Ok(())
    }

    /// Marks these client requests as cancelled, because their clients have disconnected.
    pub fn handle_left(&mut self, tickets: &BTreeSet<DoorTicket>) {
        for running in self.running.values_mut() {
            running.left |= matches!(&running.origin, Origin::Door { ticket, .. } if tickets.contains(ticket));
        }
    }

    /// Detects a stall of this node and extends the deadlines that the stall consumed. Returns true after a stall. Call
    /// this before the first input of a batch.
    ///
    /// A stall is not the peers' fault: their replies may already be waiting. Only requests whose client cannot retry
    /// elsewhere get more time. A deadline is extended by at most one stall, so that a node that is always late still
    /// times out, and never beyond `settle_us`, which garbage collection relies on.
    pub fn stood_still(&mut self, now_us: u64, settle_us: u64) -> bool {
        let Some((since_us, _)) = self.wakes.first().copied() else { return false };
        if now_us < since_us.saturating_add(STOOD_STILL_US) {
            return false;
        }
        let lost_us = now_us - since_us + HEARS_US;
        let waits = |running: &Running| running.is_sole();
        for (ticket, running) in self.running.iter_mut().filter(|(_, running)| waits(running)) {
            let longest_us = running.request.timeout_us.saturating_add(lost_us).min(settle_us);
            let latest_us = running.started_us.saturating_add(longest_us);
            let more_us = lost_us.min(latest_us.saturating_sub(running.deadline_us));
            self.wakes.remove(&(running.wake_us, *ticket));
            running.deadline_us += more_us;
            running.asked_us += more_us;
            if let Stage::Gathering(gathering) = &mut running.stage {
                gathering.postpone(more_us);
            }
            running.wake_us = running.wake_us.saturating_add(more_us);
            self.wakes.insert((running.wake_us, *ticket));
        }
        true
    }

    fn wake(&mut self, desk: &mut Desk, ticket: Ticket, mut running: Box<Running>) -> Result<(), StoreError> {
        if desk.options.planted == Planted::DeadlinesForgotten {
            running.wake_us = u64::MAX;
            self.park(ticket, running);
            return Ok(());
        }
        if running.is_cancelled_read() {
            return self.finish(desk, running, Err(RequestError::given_up()));
        }
        for node in running.stage.awaited() {
            self.patience.missed(node, running.asked_us, desk.now.mono_us);
        }
        if desk.now.mono_us >= running.deadline_us {
            return self.late(desk, ticket, running);
        }
        let nearer = match &running.stage {
            Stage::Gathering(gathering) => self.nearer(desk, &running, &gathering.failed),
            _ => None,
        };
        let looks_again = nearer.is_some();
        if let Stage::Gathering(gathering) = &mut running.stage {
            if let Some(nearer) = nearer {
                gathering.quorum = nearer;
            }
            // An owner that is slow but responsive may hold data that the weak replies lack, so it gets half of the
            // time.
            let is_silent = |node| self.patience.is_silent(node, desk.now.mono_us);
            let half_us = running.asked_us + running.deadline_us.saturating_sub(running.asked_us) / 2;
            if desk.now.mono_us >= half_us || gathering.expected().all(is_silent) {
                gathering.settle();
            }
        }
        match std::mem::replace(&mut running.stage, Stage::Starting) {
            Stage::Forwarded { to, tried } => {
                running.stage = Stage::Forwarded { to, tried };
                self.forward_on(desk, running, true)
            }
            Stage::Gathering(gathering) if gathering.passing => self.decide(desk, running, gathering),
            Stage::Gathering(mut gathering) if gathering.is_met() => {
                gathering.doubted = NodeSet::default();
                self.decide(desk, running, gathering)
            }
            Stage::Gathering(mut gathering) => {
                gathering.seeks = false;
                // Hedge the slow read: ask all remaining owners too.
                desk.stats.add("hedges_total", u64::from(!gathering.hedged));
                gathering.hedged = true;
                if self.mark_overdue(desk, &mut gathering) {
                    return self.ask(desk, ticket, running, gathering);
                }
                let more = desk
                    .view
                    .owners(running.partition)
                    .any(|node| node != desk.options.me && desk.view.is_up(node) && !gathering.asked.contains(node));
                if more {
                    // Keep the ticket, so that replies in flight still match.
                    self.hedge(desk, ticket, &running, &mut gathering);
                }
                let again_us = if looks_again { desk.now.mono_us + SILENT_US } else { u64::MAX };
                running.wake_us = running.deadline_us.min(again_us).min(gathering.next_check_us(desk.now.mono_us));
                self.wait_on(desk, ticket, running, gathering);
                Ok(())
            }
            Stage::Naming(naming) => self.named(desk, running, *naming),
            Stage::Replicating(replicating) if replicating.quorum.met(&replicating.acks) => {
                self.acknowledged(desk, ticket, running, replicating)
            }
            Stage::Replicating(replicating) => self.replace_slow_nodes(desk, ticket, running, replicating),
            stage => {
                running.stage = stage;
                running.wake_us = running.deadline_us;
                self.park(ticket, running);
                Ok(())
            }
        }
    }

    fn hedge(&mut self, desk: &mut Desk, ticket: Ticket, running: &Running, gathering: &mut Gathering) {
        let me = desk.options.me;
        let digest = gathering.local_digest();
        let more: Vec<NodeId> = desk
            .view
            .owners(running.partition)
            .filter(|node| *node != me && desk.view.is_up(*node) && !gathering.asked.contains(*node))
            .collect();
        for node in more {
            gathering.asked.insert(node, None);
            let body = Body::Read {
                ticket,
                key: running.request.key.clone(),
                scope: gathering.scope.clone(),
                digest,
                op_id: gather::asked_about(&running.request),
            };
            self.send(desk, node, running.partition, body);
        }
    }

    /// Fails a request whose deadline has passed.
    fn late(&mut self, desk: &mut Desk, ticket: Ticket, mut running: Box<Running>) -> Result<(), StoreError> {
        let mutation = !running.request.op.is_read();
        let (needed, acks, mutation) = match std::mem::replace(&mut running.stage, Stage::Starting) {
            Stage::Gathering(gathering) => (gathering.quorum.needed(), gathering.acks, false),
            Stage::Naming(naming) => return self.named(desk, running, *naming),
            Stage::Replicating(replicating) => (replicating.quorum.needed(), replicating.acks, true),
            Stage::Queued => {
                if let Some(queue) = self.busy.get_mut(&running.request.key) {
                    queue.retain(|waiting| *waiting != ticket);
                }
                (0, NodeMap::default(), false)
            }
            _ => (0, NodeMap::default(), mutation),
        };
        running.receipt.acks = acks.values().cloned().collect();
        let error = timeout(desk, &running, needed, &acks, mutation);
        desk.stats.add("timeouts_total", 1);
        self.finish(desk, running, Err(error))
    }

    pub fn handle_link_down(&mut self, desk: &mut Desk, node: NodeId) -> Result<(), StoreError> {
        let concerned: Vec<Ticket> = self
            .running
            .iter()
            .filter(|(_, running)| match &running.stage {
                Stage::Forwarded { to, .. } => *to == node,
                Stage::Gathering(gathering) => {
                    gathering.doubted.contains(node) || gathering.awaited().any(|awaited| awaited == node)
                }
                Stage::Naming(naming) => naming.awaited().any(|awaited| awaited == node),
                Stage::Replicating(replicating) => replicating.pending.contains(node),
                _ => false,
            })
            .map(|(ticket, _)| *ticket)
            .collect();
        for ticket in concerned {
            let Some(mut running) = self.unpark(ticket) else { continue };
            match std::mem::replace(&mut running.stage, Stage::Starting) {
                Stage::Forwarded { to, tried } => {
                    running.stage = Stage::Forwarded { to, tried };
                    // The write may have arrived before the link broke. The owner treats it as a first attempt for a
                    // while, so the retry must wait until that time has passed.
                    let left_us = running.deadline_us.saturating_sub(running.asked_us);
                    let elsewhere_us = running.asked_us + forward::RETRY_US.min(left_us / 4 * 3);
                    let first = running.request.fresh && !running.request.op.is_read();
                    if first && desk.now.mono_us < elsewhere_us {
                        running.wake_us = running.wake_us.min(elsewhere_us);
                        self.park(ticket, running);
                        continue;
                    }
                    self.forward_on(desk, running, true)?;
                }
                Stage::Gathering(mut gathering) => {
                    if !gathering.doubted.remove(node) {
                        gathering.failed.insert(node);
                    }
                    if let Some(nearer) = self.nearer(desk, &running, &gathering.failed) {
                        gathering.quorum = nearer;
                    }
                    self.ask_or_wait(desk, ticket, running, gathering)?;
                }
                Stage::Naming(naming) => self.not_named(desk, ticket, running, naming, node)?,
                Stage::Replicating(mut replicating) => {
                    // The node may or may not have stored the write, so a fallback node takes its place. The node is
                    // not asked again for another owner, because its first reply could be mistaken for the second.
                    replicating.refusers.insert(node);
                    if let Some(place) = replicating.pending.remove(node) {
                        let owner = place.unwrap_or(node);
                        replicating.stood_in.remove(owner);
                        self.stand_in(desk, ticket, &running, &mut replicating, &[owner])?;
                    }
                    if replicating.quorum.met(&replicating.acks) {
                        self.acknowledged(desk, ticket, running, replicating)?;
                    } else if replicating.pending.is_empty() {
                        self.fell_short(desk, running, replicating)?;
                    } else {
                        running.stage = Stage::Replicating(replicating);
                        self.park(ticket, running);
                    }
                }
                stage => {
                    running.stage = stage;
                    self.park(ticket, running);
                }
            }
        }
        Ok(())
    }

    /// Fails every request in flight, because the store failed or the node is stopping. `error` receives true if the
    /// request may have written data.
    pub fn fail_all(&mut self, view: &View, out: &mut Outbox, now: Now, error: impl Fn(bool) -> RequestError) {
        for (_, mut running) in std::mem::take(&mut self.running) {
            let started = matches!(running.stage, Stage::Replicating(_) | Stage::Forwarded { .. });
            // An owner that left a forwarded write unanswered may have applied it.
            let started = started || running.silent.is_some();
            let result = Err(error(started && !running.request.op.is_read()));
            running.receipt.took_us = now.mono_us.saturating_sub(running.started_us);
            running.receipt.missing = missing(view, running.partition, &running.receipt.acks);
            push_answer(out, running.origin, running.partition, Response { result, receipt: running.receipt });
        }
        self.wakes.clear();
        self.busy.clear();
    }

    fn ticket(&mut self) -> Ticket {
        let ticket = self.next;
        self.next += 1;
        ticket
    }

    fn park(&mut self, ticket: Ticket, running: Box<Running>) {
        self.wakes.insert((running.wake_us, ticket));
        self.running.insert(ticket, running);
    }

    fn unpark(&mut self, ticket: Ticket) -> Option<Box<Running>> {
        let running = self.running.remove(&ticket)?;
        self.wakes.remove(&(running.wake_us, ticket));
        Some(running)
    }

    /// Releases the request's key lock and starts the requests that wait for the lock.
    fn release_key(&mut self, desk: &mut Desk, running: &mut Running) -> Result<(), StoreError> {
        if !std::mem::take(&mut running.holds_key) {
            return Ok(());
        }
        let mut queue = self.busy.remove(&running.request.key).unwrap_or_default();
        while let Some(ticket) = queue.pop_front() {
            let Some(next) = self.unpark(ticket) else { continue };
            let key = next.request.key.clone();
            self.begin(desk, next)?;
            // The started request either took the lock or has already finished.
            match self.busy.get_mut(&key) {
                Some(waiting) => {
                    waiting.extend(queue);
                    return Ok(());
                }
                None => continue,
            }
        }
        Ok(())
    }

    fn finish(
        &mut self,
        desk: &mut Desk,
        mut running: Box<Running>,
        result: Result<Reply, RequestError>,
    ) -> Result<(), StoreError> {
        self.release_key(desk, &mut running)?;
        self.leaning.end(running.partition, &running.leaning);
        running.receipt.took_us = desk.now.mono_us.saturating_sub(running.started_us);
        running.receipt.missing = missing(desk.view, running.partition, &running.receipt.acks);
        let result = result.map_err(|error| in_doubt(desk.view, &running, error));
        let response = Response { result, receipt: running.receipt };
        push_answer(desk.out, running.origin, running.partition, response);
        Ok(())
    }

    fn send(&self, desk: &mut Desk, to: NodeId, partition: Partition, body: Body) {
        desk.out.sends.push((to, Traffic::Foreground, PeerMessage { partition, body }));
    }
}

fn push_answer(out: &mut Outbox, origin: Origin, partition: Partition, response: Response) {
    match origin {
        Origin::Door { ticket, .. } => out.replies.push((ticket, response)),
        Origin::Peer { node, ticket } => {
            let body = Body::ForwardReply { ticket, response: Box::new(response) };
            out.sends.push((node, Traffic::Foreground, PeerMessage { partition, body }));
        }
        Origin::Scan { ticket, place } => out.kinds.push((ticket, place, response.result)),
    }
}

fn owners(view: &View, partition: Partition) -> quorum::Owners {
    view.owners(partition).map(|node| (node, view.zone_of(node))).collect()
}

/// Rejects an operation ID that is outside the deduplication window, because no replica remembers its outcome.
fn check_op_id(options: &ShardOptions, request: &Request, wall_ms: u64) -> Result<(), RequestError> {
    match request.op_id.filter(|_| request.remember) {
        // An ID from the far future is rejected too; it would be stored until its time came.
        Some(op_id) if op_id.wall_ms().abs_diff(wall_ms) > options.op_id_window_ms => {
            Err(RequestError::OpIdExpired { window_ms: options.op_id_window_ms })
        }
        _ => Ok(()),
    }
}

fn missing(view: &View, partition: Partition, acks: &[Ack]) -> Vec<NodeId> {
    view.owners(partition)
        .filter(|owner| !acks.iter().any(|ack| ack.node == *owner && ack.stand_in_for.is_none()))
        .collect()
}

fn ack(desk: &Desk, node: NodeId, stand_in_for: Option<NodeId>, fsynced: bool) -> Ack {
    Ack { node, zone: desk.view.zone_of(node), stand_in_for, fsynced }
}

/// Turns a "not applied" error into "outcome unknown" if an owner left the forwarded write unanswered, because that
/// owner may have applied it.
fn in_doubt(view: &View, running: &Running, error: RequestError) -> RequestError {
    match running.silent {
        Some(node) if !running.request.op.is_read() && error.outcome() == Outcome::NotApplied => {
            RequestError::Timeout { needed: 1, got: 0, missing: vec![view.name_of(node).to_string()], mutation: true }
        }
        _ => error,
    }
}

fn timeout(desk: &Desk, running: &Running, needed: u8, acks: &NodeMap<Ack>, mutation: bool) -> RequestError {
    let missing = desk
        .view
        .owners(running.partition)
        .filter(|owner| !acks.contains(*owner))
        .map(|owner| desk.view.name_of(owner).to_string())
        .collect();
    RequestError::Timeout { needed, got: acks.len() as u8, missing, mutation }
}

fn refused(desk: &Desk, from: NodeId, refusal: Refusal) -> RequestError {
    match refusal {
        Refusal::ClockAhead { bound_ms } => RequestError::ClockAhead { bound_ms },
        Refusal::HintsFull => RequestError::Timeout {
            needed: 0,
            got: 0,
            missing: vec![format!("{} (no room for hints)", desk.view.name_of(from))],
            mutation: true,
        },
        Refusal::Syncing => RequestError::Timeout {
            needed: 0,
            got: 0,
            missing: vec![format!("{} (taking in the whole partition)", desk.view.name_of(from))],
            mutation: true,
        },
        Refusal::Ended(_) => RequestError::Timeout {
            needed: 0,
            got: 0,
            missing: vec![format!("{} (it knows that the key had reached its deadline)", desk.view.name_of(from))],
            mutation: true,
        },
        Refusal::StoreFailed { cause } => {
            RequestError::StoreFailed { node: desk.view.name_of(from).to_string(), cause, mutation: true }
        }
        Refusal::Busy { cause } => RequestError::Timeout {
            needed: 0,
            got: 0,
            missing: vec![format!("{} ({cause})", desk.view.name_of(from))],
            mutation: true,
        },
        Refusal::TooLarge { bytes_max } => RequestError::Timeout {
            needed: 0,
            got: 0,
            missing: vec![format!("{} (over {bytes_max} bytes at once)", desk.view.name_of(from))],
            mutation: true,
        },
        Refusal::NotOwner { layout } => RequestError::Protocol(format!(
            "{} runs layout {layout} and does not own the key; this node runs {}",
            desk.view.name_of(from),
            desk.view.layout.version
        )),
    }
}

/// Returns true if the mutation must be timestamped later than the stored row. The expiry row that starts a new
/// generation is exempt: any later TTL on that generation was set by a request that saw the generation start.
fn is_stamped(op: &Op, mutation: &Mutation) -> bool {
    let sets_deadline = matches!(op, Op::SetDeadline { .. } | Op::GetExpire { .. });
    mutation.effects.iter().filter_map(|effect| effect.put.as_ref()).any(|put| match put {
        Put::Deadline { .. } => sets_deadline,
        put => put.stamp().is_some(),
    })
}

/// Rebuilds the timestamped mutations of `delta` with new dots and the allocator's later timestamp.
fn restamped(op: &Op, delta: &Delta, mint: &mut Mint) -> Vec<Mutation> {
    let stamp = mint.stamp;
    delta
        .mutations
        .iter()
        .filter(|mutation| is_stamped(op, mutation))
        .map(|mutation| {
            let mut effects = mutation.effects.clone();
            for effect in &mut effects {
                if let Some(
                    Put::Register { stamp: held, .. }
                    | Put::Field { stamp: held, .. }
                    | Put::Deadline { stamp: held, .. },
                ) = &mut effect.put
                {
                    *held = stamp;
                }
                if effect.path.component == Component::Field {
                    // The new field entry removes the previous round's entry by dot.
                    effect.removes.push(mutation.dot);
                }
            }
            Mutation { dot: mint.dot(), effects }
        })
        .collect()
}

/// Returns true if the key has a live row of the data type that the operation works on.
fn own_visible(op: &Op, object: &Object, wall_ms: u64) -> bool {
    let Some(own) = plan::own_components(op) else { return true };
    object.rows.iter().any(|(path, row)| own.contains(&path.component) && object.path_is_visible(path, row, wall_ms))
}

fn largest_value(op: &Op) -> u64 {
    let size = match op {
        Op::Set { value, .. } | Op::Append { value } | Op::SiblingsPut { value, .. } => value.len(),
        Op::SetAdd { members } => members.iter().map(|member| member.len()).max().unwrap_or(0),
        Op::HashSet { fields, .. } => {
            fields.iter().map(|(field, value)| field.len().max(value.len())).max().unwrap_or(0)
        }
        Op::HashIncrement { field, .. } => field.len(),
        _ => 0,
    };
    size as u64
}

/// Returns true if a delta with several entries takes more than half of a message. The other half is reserved for a
/// second round, which may repeat every entry.
fn is_too_large(delta: &Delta, message_bytes_max: usize) -> bool {
    let entries = delta.mutations.iter().map(|mutation| mutation.effects.len()).sum::<usize>();
    entries > 1 && delta.bytes() > message_bytes_max / 2
}

fn largest_payload(delta: &Delta) -> u64 {
    let size = |put: &Option<Put>| match put {
        Some(
            Put::Register { payload: Some(payload), .. } | Put::Field { payload, .. } | Put::Sibling { payload, .. },
        ) => payload.len(),
        _ => 0,
    };
    let effects = delta.mutations.iter().flat_map(|mutation: &Mutation| &mutation.effects);
    effects.map(|effect| size(&effect.put)).max().unwrap_or(0) as u64
}

/// Returns the first dot of a delta, which identifies the delta in logs.
pub fn first_dot(delta: &Delta) -> Option<Dot> {
    delta.mutations.first().map(|mutation| mutation.dot)
}
