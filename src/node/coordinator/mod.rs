//! The coordinator runs a client request from admission to reply.
//!
//! ```text
//!              another node coordinates
//!  admit ──┬─> forwarding ─────────────────────────────────────────────────────────────┐
//!          │       │ no node answers                        ┌─> Answer ────────────────┤
//!          │       v                                        │                          v
//!          └───> Begin ──> read phase ──> Decide ──> merged rows                    Finish ──> reply + receipt
//!                  ^                        │               │                          ^
//!                  └──────── Restart ───────┘               └─> Write ──> Replicate ───┘
//!                                                                          ^     │ later timestamp, other expiry,
//!                                                                          └─────┘ counters to reset
//! ```
//!
//! An *owner* stores a partition, and the *first owner* is the first in `View::coordinators`. A *fallback node* stores hints for an
//! owner that cannot be reached. A *dot* identifies one mutation, and a *delta* holds the mutations of one write.
//!
//! Start with `life/mod.rs`, which has these steps in one `match`. Each other folder is a part. A part does one step and returns the
//! next one (`next.rs`). It keeps its state in private fields. The two structs of `write` are lent through `RequestContext`,
//! so that other parts can call their methods.
//!
//! | Part | Job | State between requests |
//! |---|---|---|
//! | `forwarding` | chooses the node that coordinates, and takes the request there | `Forwarder` |
//! | `unit` | isolates transactions and scripts | `Units` |
//! | `confirm` | shows that the local copy is recent enough, which saves reading other replicas | `Confirmer` |
//! | `read` | reads and merges replicas, for a read or for the *pre-read* of a write | none |
//! | `retry` | gives a repeated write the effect and the reply of one attempt | `Retries` |
//! | `write` | plans, stores and replicates a write | `LightWrites`, `ProvisionalWrites` |
//!
//! All parts borrow a `RequestContext`, which includes the table of waiting requests (`waiting`). They pass on an `InFlightRequest`
//! (`request.rs`). The other files in this folder have rules without state that several parts use. For example, `quorum.rs` decides
//! which replies satisfy a consistency level. Routing, the read phase and `level_counts.rs` also test for particular levels, so
//! search for `Level::` before you add one. `docs/design/write-path.md` and `docs/design/read-path.md` have examples.
//!
//! The coordinator names no data type. It decodes the operation once, at admission, and leaves every decision that
//! depends on the type to `node::types`.
//!
//! The coordinator trusts the cluster view for ownership only. A node that the view reports as up may still be
//! unreachable, so an owner that is down or slow gets a fallback node.

mod absent;
mod confirm;
mod context;
mod errors;
mod forwarding;
mod level_counts;
mod life;
mod lower_level;
mod next;
mod node_set;
pub mod plan;
pub mod quorum;
pub(crate) mod read;
mod reply;
mod request;
mod restart;
mod retry;
mod stand_ins;
mod store;
pub(crate) mod unit;
mod waiting;
pub(crate) mod write;
mod zone;

use std::collections::BTreeSet;

use self::level_counts::LevelCounts;
use self::request::{InFlightRequest, Stage};
use self::waiting::{Requests, Stall, Waiting};
use self::write::light_write::LightWrites;
use self::write::provisional::ProvisionalWrites;
use crate::data::clock::Now;
use crate::data::consistency::Ack;
use crate::data::id::{Dot, NodeId, Partition};
use crate::data::mutation::Delta;
use crate::data::op::{Key, Request, RequestError};
use crate::node::effects::Effects;
use crate::node::freshness::Freshness;
use crate::node::health::Health;
use crate::node::injected_bugs::InjectedBug;
use crate::node::io::{RequestTicket, ShardOptions};
use crate::node::replica::Replica;
use crate::ring::view::View;
use crate::wire::message::Ticket;

pub(crate) use context::{RequestContext, ShardState};
pub(crate) use errors::{not_in_layout, rejected_elsewhere};
pub(crate) use life::Lifecycle;
pub(crate) use life::admit::{Attachment, check_op_id};
pub(crate) use unit::lock::{LOCK_TIMEOUT_US, waited_too_long};

/// The maximum number of times that one write is replicated again, either with a later timestamp or to correct which
/// expiry of its key applies to it.
const ROUNDS_MAX: u8 = 5;
/// How long after a request's arrival a client that grants no lease is certain not to have retried elsewhere. A quarter
/// of the request's timeout is used if that is less. A first attempt may already be `admit::FRESH_MAX_MS` old on
/// arrival; that age plus this time stays within the shortest retry interval, unless the sender's clock is ahead.
pub const AWAITED_US: u64 = 100_000;

/// The clock skew allowed for the timestamp in an increment's operation ID. A node may have applied an increment before
/// a restart and forgotten its ID. It therefore adds a possible retry to its own counter total only if the ID is dated
/// more than this long after the node's start, and at most this far ahead of the local clock.
const OP_ID_AHEAD_MS: u64 = 1_000;

/// The time that a node needs after a stall to read and decrypt the messages that arrived during the stall.
pub(crate) const STALL_RECOVERY_US: u64 = 100_000;

/// A timer that fires this late shows that the node was stalled: its process was stopped, or its machine was suspended.
const STALL_US: u64 = 100_000;

/// The sender of a request, which receives the reply.
#[derive(Clone, Copy, Debug)]
pub enum Origin {
    /// A client connected to this node. `sole` is true if the client never retries the request at another node.
    Door {
        ticket: RequestTicket,
        sole: bool,
    },
    Peer {
        node: NodeId,
        ticket: Ticket,
    },
    /// A key scan on this shard, which needs the data type of the key at index `place` of its current page of keys.
    /// The shard confirms an expiry in the same way.
    Scan {
        ticket: Ticket,
        place: usize,
    },
}

/// The state of all requests that one shard is coordinating.
pub struct Coordinator {
    pub(super) lifecycle: Lifecycle,
    requests: Requests,
    light_writes: LightWrites,
    pub(super) peers: Health,
    /// The provisional writes (`write::provisional`).
    pub leaning: ProvisionalWrites,
    pub(super) freshness: Freshness,
    pub(super) level_counts: LevelCounts,
    /// Rises with every change of the cluster view, from a start that differs in each process.
    pub(super) view_number: u64,
    /// True if this node's disk was nearly full when the latest request arrived.
    pub(super) lacks_room: bool,
}

impl Coordinator {
    /// Creates a coordinator whose tickets (the IDs that match replies to requests) start at `first`. Each process must
    /// choose a different start, so that a reply to an earlier process matches no request of this one.
    pub fn new(first: Ticket) -> Self {
        Self {
            lifecycle: Lifecycle::default(),
            requests: Requests::new(first),
            light_writes: LightWrites::default(),
            peers: Health::default(),
            leaning: ProvisionalWrites::default(),
            freshness: Freshness::new(first),
            level_counts: LevelCounts::default(),
            view_number: first,
            lacks_room: false,
        }
    }

    /// Returns the handler of events, and the context that it passes to the parts.
    #[inline]
    pub(crate) fn lend<'a, 'b>(&'a mut self, shard: ShardState<'a, 'b>) -> (&'a mut Lifecycle, RequestContext<'a, 'b>) {
        let ShardState { now, view, options, replica, hints, repairs, exchange, overlay, out, stats } = shard;
        let cx = RequestContext {
            now,
            view,
            options,
            replica,
            hints,
            repairs,
            exchange,
            overlay,
            out,
            stats,
            requests: &mut self.requests,
            light_writes: &mut self.light_writes,
            peers: &mut self.peers,
            provisional: &mut self.leaning,
            freshness: &mut self.freshness,
            level_counts: &mut self.level_counts,
            view_number: self.view_number,
            lacks_room: self.lacks_room,
        };
        (&mut self.lifecycle, cx)
    }

    /// Returns every place in which a request can wait.
    #[inline]
    fn places(&self) -> [&dyn Waiting; 3] {
        [&self.requests, self.lifecycle.confirmer.rounds(), &self.light_writes]
    }

    fn places_mut(&mut self) -> ([&mut dyn Waiting; 3], &mut Health) {
        ([self.lifecycle.confirmer.rounds_mut(), &mut self.light_writes, &mut self.requests], &mut self.peers)
    }

    pub fn under_way(&self) -> usize {
        self.places().iter().map(|place| place.count()).sum()
    }

    /// Returns true if a request that was admitted before the cluster configuration reached `epoch` is still in flight.
    pub(crate) fn has_requests_before(&self, epoch: u64) -> bool {
        self.places().iter().any(|place| place.has_any_before(epoch))
    }

    /// Returns the ticket and key of each request in flight for a client of this node.
    pub(super) fn client_requests(&self) -> impl Iterator<Item = (RequestTicket, &Key)> {
        self.places().into_iter().flat_map(Waiting::keys).filter_map(|(origin, key)| match origin {
            Origin::Door { ticket, .. } => Some((ticket, key)),
            _ => None,
        })
    }

    pub fn poll_timeout(&self) -> Option<u64> {
        self.first_wake_us().into_iter().chain(self.lifecycle.due_us()).min()
    }

    #[inline]
    fn first_wake_us(&self) -> Option<u64> {
        let [requests, rounds, light_writes] = self.places();
        requests.due_us().into_iter().chain(rounds.due_us()).chain(light_writes.due_us()).min()
    }

    /// Records that a message arrived from a peer.
    pub(super) fn note_message(&mut self, node: NodeId, now_us: u64) {
        self.peers.heard(node, now_us);
        self.lifecycle.retries.note_message(node);
    }

    /// Returns the request whose read phase has asked `node` under `ticket` in place of an owner, and so will merge its hints.
    pub(super) fn reader_of_hints(&self, node: NodeId, ticket: Ticket) -> Option<&Request> {
        let running = self.requests.get(&ticket)?;
        matches!(&running.stage, Stage::Reading(reads) if matches!(reads.asked.get(node), Some(Some(_))))
            .then_some(&running.request)
    }

    /// Marks these client requests as cancelled, because their clients have disconnected.
    pub fn handle_left(&mut self, tickets: &BTreeSet<RequestTicket>) {
        self.places_mut().0.into_iter().for_each(|place| place.cancel(tickets));
    }

    /// Keeps timing the peers that were asked by `until_us` and still owe that reply, even if they have answered other requests.
    pub(crate) fn expect_answers(&mut self, view: &View, me: NodeId, until_us: u64) {
        let (places, peers) = self.places_mut();
        places.iter().for_each(|place| place.expect_answers(peers, view, me, until_us));
    }

    /// Puts the copies in doubt if no batch has run for a while after the shard's timer at `due_us`. Call this before
    /// [`Self::stood_still`], which finds a stall only while requests are in flight.
    pub(crate) fn check_punctual(&mut self, now_us: u64, due_us: u64) {
        let batch_us = self.requests.batch_us();
        if batch_us > 0 && now_us >= due_us.max(batch_us).saturating_add(STALL_US) {
            self.lifecycle.confirmer.note_interruption(now_us);
        }
    }

    /// Detects a stall of this node and extends the request deadlines that the stall consumed. Returns true after a
    /// stall. Call this before the first input of a batch.
    ///
    /// A stall is not the peers' fault: their replies may already be waiting. Only requests whose client cannot retry
    /// elsewhere get more time. Extensions do not add up over several stalls, so a node that is always late still times
    /// out. No request is extended beyond `settle_us`, the maximum lifetime that garbage collection relies on.
    pub fn stood_still(&mut self, now_us: u64, settle_us: u64) -> bool {
        self.requests.begin_batch(now_us);
        let Some(since_us) = self.first_wake_us().filter(|at_us| now_us >= at_us.saturating_add(STALL_US)) else {
            return false;
        };
        self.lifecycle.confirmer.note_interruption(now_us);
        let stall = Stall { now_us, lost_us: now_us - since_us + STALL_RECOVERY_US, settle_us };
        let (places, peers) = self.places_mut();
        places.into_iter().for_each(|place| place.postpone(stall, peers));
        true
    }

    /// Fails every request in flight, because the store failed or the node is stopping. `error` receives true if the
    /// request may have written data.
    pub(crate) fn fail_requests(
        &mut self,
        view: &View,
        out: &mut Effects,
        now: Now,
        error: impl Fn(bool) -> RequestError,
    ) {
        self.requests.fail_all(view, out, now, &error);
        self.lifecycle.units.stop().for_each(|bundle| bundle.abort(view, out, now, &error));
        self.lifecycle.confirmer.rounds_mut().fail_all(view, out, now, &error);
        self.light_writes.fail_all(view, out, now, &error);
        self.lifecycle.confirmer.stop();
    }

    /// Sends the batch's questions about causal contexts (`confirm::round`), and the replies that go through relays.
    pub(crate) fn end_batch(&mut self, replica: &mut Replica, view: &View, options: &ShardOptions, out: &mut Effects) {
        self.lifecycle.confirmer.send_rounds((&mut self.requests, &self.peers), replica, view, options, out);
        self.lifecycle.forwarder.relay_replies(out, self.requests.batch_us());
    }

    /// Returns the table in which requests wait, for the events that only change a request's timer or lease.
    pub(super) fn requests(&mut self) -> &mut Requests {
        &mut self.requests
    }
}

fn owners(view: &View, partition: Partition) -> quorum::Owners {
    view.owners(partition).map(|node| (node, view.zone_of(node))).collect()
}

/// Returns the quorum of a write. During a change of the cluster layout it covers both the old and the new owners.
fn write_quorum(cx: &RequestContext, running: &InFlightRequest) -> quorum::Quorum {
    let (view, partition) = (cx.view, running.partition);
    let quorum = quorum::Quorum::write(&running.request.consistency, owners(view, partition), running.zone(cx));
    if !view.counts_co_owners() || cx.options.planted == InjectedBug::CoOwnersNotCounted {
        return quorum;
    }
    quorum.jointly_with(view.co_owners(partition).iter().map(|node| (*node, view.co_owner_zone(*node))).collect())
}

fn missing(view: &View, partition: Partition, acks: &[Ack]) -> Vec<NodeId> {
    view.owners(partition)
        .filter(|owner| !acks.iter().any(|ack| ack.node == *owner && ack.stand_in_for.is_none()))
        .collect()
}

fn ack(cx: &RequestContext, node: NodeId, stand_in_for: Option<NodeId>, fsynced: bool) -> Ack {
    Ack { node, zone: cx.view.zone_of(node), stand_in_for, fsynced }
}

/// Returns the first dot of a delta, which identifies the delta in logs.
pub fn first_dot(delta: &Delta) -> Option<Dot> {
    delta.mutations.first().map(|mutation| mutation.dot)
}
