//! The life of a request: admitted, routed, gathered, decided, replicated, answered.
//!
//! ```text
//!             not an owner                        enough answers            enough acks
//!  request ───────────────> Forwarded ──┐   Gathering ─────────> decide ──────────────> answer + receipt
//!     │                                 │       ^                  │ mutation            ^
//!     └── an owner, or none is up ──────┴───────┘                  v                     │
//!                                                           mint, write here ── Replicating
//! ```
//! A first `SET` of a plain string needs to know nothing and is minted at once (`gather`: `is_blind`).
//! A read whose answers may count an increment twice asks who counted it before it is answered (`naming`).
//! A value that met counts of which this node had not heard is replicated once more, with what takes them out (`counts`).
//!
//! What it waits for it waits for as sets of nodes. An owner that is away, or slow, gets a stand-in. Reading, judging and minting for
//! one key are one turn whenever this node's own copy is enough; otherwise requests that judge the same key queue behind each other.
//! It trusts the view for who owns what and for nothing else: that somebody is said to be up is only a reason to ask them.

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

/// How often a write that meets newer stamps is stamped again.
const STAMPS_MAX: u8 = 5;
/// Forwarded mutations that are known again when they come twice.
const TAKEN_MAX: usize = 8192;
/// An operation id older than this may have been sent on to another coordinator in the meantime, whatever the request says: it lay in
/// a queue, or came from a node that was paused. Less than the time after which anybody tries again; never more than half of a request's own.
const FRESH_MAX_MS: u64 = 200;
/// For so long after it came a request that others may try elsewhere is surely waited for, and never for more than a quarter of its time.
/// With the time before, less than what they wait, unless their clock is ahead.
pub const AWAITED_US: u64 = 100_000;

/// So often a request that judges begins anew for what came while it asked, lest it never end where others write all the time. Once is not
/// enough: a node may stand still just then.
const LOOKS_AGAIN_MAX: u8 = 3;

/// What is named later than this node's time by no more than this may be counted within its total, and so for as long after its start not.
const NAMED_AHEAD_MS: u64 = 1_000;

/// What `entries_max` is for their number, for how much memory they would take.
const ENTRIES_BYTES_MAX: usize = 16 << 20;
/// Members picked with repetition: a set of one must not become an answer of any size.
const PICKS_MAX: u32 = 1_000_000;

/// Who comes this late to the first thing that is due has stood still: its process was stopped, its machine moved or asleep.
const STOOD_STILL_US: u64 = 100_000;
/// What it has missed has arrived by now, or soon will have; it is read and decrypted within this time.
pub const HEARS_US: u64 = 100_000;

/// What the coordinator works with during one turn.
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
    /// What has ended in a partition.
    fn as_of(&mut self, partition: Partition) -> Result<AsOf, StoreError> {
        self.replica.as_of(self.turn, self.now, partition)
    }
}

/// Who waits for the answer.
#[derive(Clone, Copy, Debug)]
pub enum Origin {
    /// `sole`: see [`Input::Request`](super::turn::Input::Request).
    Door {
        ticket: DoorTicket,
        sole: bool,
    },
    Peer {
        node: NodeId,
        ticket: Ticket,
    },
    /// A scan of this lane: what stands at this place of its page?
    Scan {
        ticket: Ticket,
        place: usize,
    },
}

/// All requests under way in one lane.
pub struct Coordinator {
    running: BTreeMap<Ticket, Box<Running>>,
    wakes: BTreeSet<(u64, Ticket)>,
    /// Keys that a judging request holds, and who queues behind it.
    busy: BTreeMap<Key, VecDeque<Ticket>>,
    patience: Patience,
    next: Ticket,
    taken: Taken,
    /// Additions that may not belong where they were put.
    pub leaning: Leaning,
}

/// Mutations that were forwarded to this node lately. A link delivers each message once, but not every way to lose one has been met:
/// a copy that comes late would judge anew what has been answered. Bounded.
#[derive(Default)]
struct Taken {
    known: BTreeSet<(NodeId, Ticket, OpId)>,
    order: VecDeque<(NodeId, Ticket, OpId)>,
}

impl Taken {
    /// True the first time.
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
    /// Tickets begin at `first`: an answer to an earlier process must not be taken for one to this.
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

    /// Takes a request. It is answered in this turn or is under way afterwards.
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
            // What is under way when a floor is asked for must have ended when it has settled.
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
        // A full node must not look for earlier tries of all that waits here: it would have the more to do, the less it gets done.
        let fresh_ms = FRESH_MAX_MS.min(running.request.timeout_us / 2_000);
        running.request.fresh &= matches!(origin, Origin::Door { sole: true, .. })
            || running.request.op_id.is_none_or(|op_id| op_id.wall_ms().abs_diff(desk.now.wall_ms) <= fresh_ms);
        // Once, and not by each node that has a part in it.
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

    // --- time and links

    /// A peer said something, whatever it was.
    pub fn heard(&mut self, node: NodeId, now_us: u64) {
        self.patience.heard(node, now_us);
    }

    /// It has not answered in time what it was asked at `asked_us`.
    pub fn missed(&mut self, node: NodeId, asked_us: u64, now_us: u64) {
        self.patience.missed(node, asked_us, now_us);
    }

    /// Others are better asked first.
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

    /// Nobody waits for these any more.
    pub fn handle_left(&mut self, tickets: &BTreeSet<DoorTicket>) {
        for running in self.running.values_mut() {
            running.left |= matches!(&running.origin, Origin::Door { ticket, .. } if tickets.contains(ticket));
        }
    }

    /// Must be called before the first input of a turn. True: this node has stood still since the first thing that was due.
    ///
    /// That is nobody else's silence: the answers may be there already, and what was not sent is late by its own fault. So that time does
    /// not count for who waits for this node alone; others have gone elsewhere. Once only, or a node that is always late would never give
    /// up; and what must have ended when a floor has settled ends then all the same.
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
            // Who is only slow may hold what those lack that have answered.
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
                // The slow one is hedged: everybody else who owns the key is asked as well.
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
                    // A new ticket would orphan the answers under way.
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

    /// The deadline has come.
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
                    // It may have come all the same, and be done as a first try for as long as nobody would try elsewhere.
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
                    // The owner may hold it or not; a stand-in makes sure.
                    // Not asked again for somebody else: an answer to the first would be taken for one to the second.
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

    /// Ends everything under way with one error: the store failed, or the node stops.
    pub fn fail_all(&mut self, view: &View, out: &mut Outbox, now: Now, error: impl Fn(bool) -> RequestError) {
        for (_, mut running) in std::mem::take(&mut self.running) {
            let started = matches!(running.stage, Stage::Replicating(_) | Stage::Forwarded { .. });
            // Who was asked before and kept silent may have done it.
            let started = started || running.silent.is_some();
            let result = Err(error(started && !running.request.op.is_read()));
            running.receipt.took_us = now.mono_us.saturating_sub(running.started_us);
            running.receipt.missing = missing(view, running.partition, &running.receipt.acks);
            push_answer(out, running.origin, running.partition, Response { result, receipt: running.receipt });
        }
        self.wakes.clear();
        self.busy.clear();
    }

    // --- the table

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

    /// Lets the next request that judges this key begin.
    fn release_key(&mut self, desk: &mut Desk, running: &mut Running) -> Result<(), StoreError> {
        if !std::mem::take(&mut running.holds_key) {
            return Ok(());
        }
        let mut queue = self.busy.remove(&running.request.key).unwrap_or_default();
        while let Some(ticket) = queue.pop_front() {
            let Some(next) = self.unpark(ticket) else { continue };
            let key = next.request.key.clone();
            self.begin(desk, next)?;
            // It took the key, or was done at once.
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

/// An operation id is remembered for a while, and refused afterwards: nobody could tell any more whether it was done.
fn check_op_id(options: &ShardOptions, request: &Request, wall_ms: u64) -> Result<(), RequestError> {
    match request.op_id.filter(|_| request.remember) {
        // One from far ahead would not be forgotten before its time has come.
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

/// That nothing happened here says nothing of the node that was asked before and kept silent.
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

/// Does it put what must be stamped above all that stands? The deadline that a life is begun with must not: whoever gave it another has
/// seen it begin.
fn is_stamped(op: &Op, mutation: &Mutation) -> bool {
    let sets_deadline = matches!(op, Op::SetDeadline { .. } | Op::GetExpire { .. });
    mutation.effects.iter().filter_map(|effect| effect.put.as_ref()).any(|put| match put {
        Put::Deadline { .. } => sets_deadline,
        put => put.stamp().is_some(),
    })
}

/// The stamped effects once more, under new dots and a stamp above.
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
                    // The field's first round is superseded by name, like any write that was seen.
                    effect.removes.push(mutation.dot);
                }
            }
            Mutation { dot: mint.dot(), effects }
        })
        .collect()
}

/// Is something of the operation's own kind visible?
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

/// Would it, when it is put once more, be too large for a message though no single value is?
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

/// The first dot of a delta names the whole of it in logs.
pub fn first_dot(delta: &Delta) -> Option<Dot> {
    delta.mutations.first().map(|mutation| mutation.dot)
}
