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
//! read only the local replica. Writes that must first read other replicas (a *pre-read*) do so concurrently.
//! `docs/design/write-path.md` and `docs/design/read-path.md` describe both paths with examples.
//!
//! The files in this folder take a request from `admit` to its reply. The subfolders hold its phases (`read`, `write`), the
//! checks that can replace a read of other replicas (`confirm`), the handling of retries (`retry`), the locks of
//! transactions and scripts (`unit`), and the leases and relays of forwarded requests (`forwarding`).
//!
//! The coordinator names no data type. It decodes the operation once, at admission, and leaves every decision that
//! depends on the type to `node::types`.
//!
//! The coordinator trusts the cluster view for ownership only. A node that the view reports as up may still be
//! unreachable, so an owner that is down or slow gets a fallback node.

mod admit;
mod confirm;
mod decision;
mod errors;
mod expiry;
mod forward;
mod forwarding;
mod level_counts;
mod lower_level;
mod node_set;
pub mod plan;
pub mod quorum;
pub(crate) mod read;
mod request;
mod restart;
mod retry;
mod succession;
mod timers;
pub(crate) mod unit;
mod unresponsive;
pub(crate) mod write;
mod zone;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::data::clock::{AsOf, Now};
use crate::data::consistency::Ack;
use crate::data::id::{Dot, NodeId, Partition};
use crate::data::mutation::Delta;
use crate::data::op::{Key, Outcome, Reply, RequestError, Response};
use crate::node::anti_entropy::AntiEntropy;
use crate::node::effects::Effects;
use crate::node::freshness::Freshness;
use crate::node::health::Health;
use crate::node::hints::Hints;
use crate::node::injected_bugs::InjectedBug;
use crate::node::io::{RequestTicket, ShardOptions, Stats, Traffic};
use crate::node::read_repair::RepairQueue;
use crate::node::replica::{Overlay, Replica};
use crate::ring::view::View;
use crate::storage::StoreError;
use crate::wire::message::{Body, PeerMessage, Ticket};
pub(crate) use admit::{Attachment, check_op_id};
use errors::in_doubt;
pub(crate) use errors::{attempt_unknown, not_in_layout, rejected_elsewhere, removals_lost};
use forwarding::inquiry::rules_out_write;
use level_counts::LevelCounts;
use request::{InFlightRequest, Stage};
pub(crate) use unit::lock::{LOCK_TIMEOUT_US, waited_too_long};
use unit::lock::{Part, UnitLocks};
use write::key_lock::KeyLock;
use write::provisional::ProvisionalWrites;

pub use super::released::CoordinatorContext;
#[doc(hidden)]
pub use CoordinatorContext as Desk;

// The released paths of modules in the subfolders.
#[doc(hidden)]
pub use read::merge;
#[doc(hidden)]
pub use write::provisional;

#[doc(hidden)]
pub mod leaning {
    pub use super::write::provisional::ProvisionalWrites as Leaning;
}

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

/// The memory limit for the entries of a key that one request deletes or replaces. `ShardOptions::entries_max` limits
/// their number.
const ENTRIES_BYTES_MAX: usize = 16 << 20;

/// The time that a node needs after a stall to read and decrypt the messages that arrived during the stall.
pub const HEARS_US: u64 = 100_000;

/// The shard state that the coordinator borrows while it handles one batch of inputs.
pub(crate) struct RequestContext<'a, 'b> {
    pub now: Now,
    pub view: &'a Arc<View>,
    pub options: &'a ShardOptions,
    pub replica: &'a mut Replica,
    pub hints: &'a mut Hints,
    pub repairs: &'a mut RepairQueue,
    pub exchange: &'a AntiEntropy,
    pub overlay: &'a mut Overlay<'b>,
    pub out: &'a mut Effects,
    pub stats: &'a mut Stats,
}

impl RequestContext<'_, '_> {
    /// Returns the reference time for deciding which values of a partition have expired.
    fn as_of(&mut self, partition: Partition) -> Result<AsOf, StoreError> {
        self.replica.as_of(self.overlay, self.now, partition)
    }
}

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
    running: BTreeMap<Ticket, Box<InFlightRequest>>,
    wakes: BTreeSet<(u64, Ticket)>,
    /// The monotonic time at which the current batch began.
    batch_us: u64,
    /// The keys that are locked by a write between its read phases.
    busy: BTreeMap<Key, KeyLock>,
    /// The keys that transactions and scripts hold or wait for.
    units: UnitLocks,
    successions: succession::Successions,
    bundles: unit::bundle::Bundles,
    questions: confirm::confirmation::Questions,
    interruption: confirm::doubts::Interruption,
    rounds: confirm::round::Rounds,
    light_writes: write::light_write::LightWrites,
    ack_queue: write::ack_queue::AckQueue,
    vouchers: confirm::voucher::Vouchers,
    zone_vouchers: confirm::zone_voucher::ZoneVouchers,
    zone_replies: confirm::zone_reply::ZoneReplies,
    /// The requests that wait for the decision about a serial write to their key.
    awaiting_decisions: Vec<Ticket>,
    pub(super) peers: Health,
    next: Ticket,
    forwards: forwarding::copies::ForwardDedup,
    clocks: forwarding::clocks::PeerClocks,
    contacts: forwarding::reach::Contacts,
    extensions: forwarding::lease::Extensions,
    rivals: retry::irreversible::Rivals,
    unanswered: retry::unanswered_increments::UnansweredIncrements,
    /// Since when removals have left notes on account of each peer that has not been heard since.
    unheard_since_us: BTreeMap<NodeId, u64>,
    phase_loop: read::ranges::PhaseLoop,
    /// Rises with every change of the cluster view, from a start that differs in each process.
    pub(super) view_number: u64,
    /// The additions in flight that adopted the expiry of an existing entry of their key. The other owners have not yet
    /// confirmed that this entry is still live.
    pub leaning: ProvisionalWrites,
    pub(super) freshness: Freshness,
    /// A limit on the entries of a session token besides its size, with which tests make tokens fold early.
    pub(super) session_entries_max: usize,
    pub(super) level_counts: LevelCounts,
}

impl Coordinator {
    /// Creates a coordinator whose tickets (the IDs that match replies to requests) start at `first`. Each process must
    /// choose a different start, so that a reply to an earlier process matches no request of this one.
    pub fn new(first: Ticket) -> Self {
        Self {
            running: BTreeMap::new(),
            wakes: BTreeSet::new(),
            batch_us: 0,
            busy: BTreeMap::new(),
            units: UnitLocks::default(),
            successions: Default::default(),
            bundles: Default::default(),
            questions: Default::default(),
            interruption: Default::default(),
            rounds: Default::default(),
            light_writes: Default::default(),
            ack_queue: Default::default(),
            vouchers: Default::default(),
            zone_vouchers: Default::default(),
            zone_replies: Default::default(),
            awaiting_decisions: Vec::new(),
            peers: Health::default(),
            next: first,
            forwards: Default::default(),
            clocks: Default::default(),
            contacts: Default::default(),
            extensions: Default::default(),
            rivals: Default::default(),
            unanswered: Default::default(),
            unheard_since_us: BTreeMap::new(),
            phase_loop: Default::default(),
            view_number: first,
            leaning: ProvisionalWrites::default(),
            freshness: Freshness::new(first),
            session_entries_max: usize::MAX,
            level_counts: LevelCounts::default(),
        }
    }

    pub fn under_way(&self) -> usize {
        self.running.len() + self.ack_queue.count() + self.light_writes.count() + self.rounds.reads
    }

    fn whole_requests(&self) -> impl Iterator<Item = &InFlightRequest> {
        self.running.values().map(|running| &**running).chain(self.ack_queue.requests())
    }

    /// Returns true if a request that was admitted before the cluster configuration reached `epoch` is still in flight.
    pub(crate) fn has_requests_before(&self, epoch: u64) -> bool {
        self.whole_requests().any(|running| running.epoch < epoch)
            || self.light_writes.has_any_before(epoch)
            || self.rounds.has_any_before(epoch)
    }

    /// Returns the ticket and key of each request in flight for a client of this node.
    pub(super) fn client_requests(&self) -> impl Iterator<Item = (RequestTicket, &Key)> {
        let whole = self.whole_requests().map(|running| (running.origin, &running.request.key));
        whole.chain(self.light_reads()).chain(self.light_writes.requests()).filter_map(|(origin, key)| match origin {
            Origin::Door { ticket, .. } => Some((ticket, key)),
            _ => None,
        })
    }

    pub fn poll_timeout(&self) -> Option<u64> {
        let units = self.units.poll_timeout();
        self.first_wake_us()
            .into_iter()
            .chain(units)
            .chain(self.unanswered.due_us())
            .chain(self.contacts.due_us())
            .chain(self.zone_vouchers.due_us)
            .chain(self.zone_replies.due_us)
            .chain(self.successions.due_us())
            .min()
    }

    fn first_wake_us(&self) -> Option<u64> {
        self.wakes
            .first()
            .map(|(at_us, _)| *at_us)
            .into_iter()
            .chain(self.rounds.due_us())
            .chain(self.light_writes.due_us())
            .chain(self.ack_queue.due_us())
            .min()
    }

    /// Records that a message arrived from a peer.
    pub(super) fn note_message(&mut self, node: NodeId, now_us: u64) {
        self.peers.heard(node, now_us);
        self.unheard_since_us.remove(&node);
    }

    /// Marks these client requests as cancelled, because their clients have disconnected.
    pub fn handle_left(&mut self, tickets: &BTreeSet<RequestTicket>) {
        self.light_writes.cancel(tickets);
        self.park_queued_writes(u64::MAX);
        for running in self.running.values_mut() {
            running.cancelled |= matches!(&running.origin, Origin::Door { ticket, .. } if tickets.contains(ticket));
        }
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
        self.park_queued_writes(u64::MAX);
        let all = std::mem::take(&mut self.running).into_values();
        for mut running in all.filter(|running| running.unit.part == Part::None).chain(self.bundles.take_settling()) {
            let started = matches!(
                running.stage,
                Stage::Replicating(_) | Stage::Recalling(_) | Stage::Settling | Stage::Forwarded { .. }
            );
            // An owner that left a forwarded write unanswered may have applied it.
            let started = started || running.unanswered_forward.is_some();
            let result = Err(error(started && !running.needs.is_read()));
            running.receipt.took_us = now.mono_us.saturating_sub(running.started_us);
            running.receipt.missing = missing(view, running.partition, &running.receipt.acks);
            push_answer(out, running.origin, running.partition, Response { result, receipt: running.receipt });
        }
        self.fail_rounds(out, &error(false));
        self.light_writes.fail_all(out, &error(true));
        self.wakes.clear();
        self.busy.clear();
        (self.units, self.questions, self.zone_vouchers, self.zone_replies) = Default::default();
    }

    fn ticket(&mut self) -> Ticket {
        let ticket = self.next;
        self.next += 1;
        ticket
    }

    fn park(&mut self, ticket: Ticket, mut running: Box<InFlightRequest>) {
        running.wake_us = running.wake_us.min(self.lower_level_due_us(&running).unwrap_or(u64::MAX));
        // The next batch would take a timer in the past for a stall of this node.
        running.wake_us = running.wake_us.max(self.batch_us);
        let Some(running) = self.ack_queue.offer(ticket, running) else { return };
        if running.holds_key_lock
            && let Some(lock) = self.busy.get_mut(&running.request.key)
        {
            lock.holder = Some(ticket);
        }
        self.wakes.insert((running.wake_us, ticket));
        self.running.insert(ticket, running);
    }

    fn unpark(&mut self, ticket: Ticket) -> Option<Box<InFlightRequest>> {
        let own = self.running.remove(&ticket).inspect(|running| _ = self.wakes.remove(&(running.wake_us, ticket)));
        let mut running = own.or_else(|| self.ack_queue.take(ticket))?;
        self.extensions.apply(&mut running);
        Some(running)
    }

    fn finish(
        &mut self,
        cx: &mut RequestContext,
        mut running: Box<InFlightRequest>,
        result: Result<Reply, RequestError>,
    ) -> Result<(), StoreError> {
        if running.falls_back_on(&result) {
            return self.restart_at_lower_level(cx, running);
        }
        running.settlement(&result).mark(cx, &mut running.receipt);
        self.release_key(cx, &mut running)?;
        self.units.note_finished(&mut running, cx.now.mono_us);
        self.leaning.end(running.partition, &running.provisional.dots);
        let Some(mut running) = self.pass_inquiry(cx, running, &result) else { return Ok(()) };
        running.receipt.took_us = cx.now.mono_us.saturating_sub(running.started_us);
        running.receipt.missing = missing(cx.view, running.partition, &running.receipt.acks);
        let result = result.map_err(|error| in_doubt(cx.view, &running, running.held_rejection().unwrap_or(error)));
        if !running.notices.is_empty() && result.as_ref().err().is_none_or(|error| error.outcome() == Outcome::Unknown)
        {
            cx.out.notices.append(&mut running.notices);
        }
        if running.unit.part != Part::None {
            return self.finish_part(cx, running.unit.part, Response { result, receipt: running.receipt });
        }
        if let Some(bounded) = running.bounded.take() {
            let proof = self.prove(cx, &running, *bounded, result.as_ref().err())?;
            let response = Response { result, receipt: running.receipt };
            if proof.error.is_none() && response.result.as_ref().is_err_and(rules_out_write) {
                self.forwards.keep_reply(running.origin, &response);
            }
            self.push_proven(cx, running.origin, running.partition, response, proof);
            return Ok(());
        }
        let response = Response { result, receipt: running.receipt };
        let is_kept = running.unit.action.is_some() || response.result.as_ref().is_err_and(rules_out_write);
        if is_kept && running.lease != forwarding::lease::Lease::NONE {
            self.forwards.keep_reply(running.origin, &response);
        }
        push_answer(cx.out, running.origin, running.partition, response);
        Ok(())
    }

    fn send(&self, cx: &mut RequestContext, to: NodeId, partition: Partition, body: Body) {
        cx.out.send(to, Traffic::Foreground, PeerMessage { partition, body });
    }
}

fn push_answer(out: &mut Effects, origin: Origin, partition: Partition, response: Response) {
    match origin {
        Origin::Door { ticket, .. } => out.answer(ticket, response, None),
        Origin::Peer { node, ticket } => {
            let body = Body::ForwardReply { ticket, response: Box::new(response) };
            out.send(node, Traffic::Foreground, PeerMessage { partition, body });
        }
        Origin::Scan { ticket, place } => {
            // An owner has listed the key. A scan has no receipt, so it must not omit the key on a fallback node's
            // word.
            let Response { result, receipt } = response;
            let used_fallback = receipt.acks.iter().any(|ack| ack.stand_in_for.is_some_and(|owner| owner != ack.node));
            let result = match result {
                Ok(Reply::Kind(None)) if used_fallback && receipt.is_degraded() => Err(RequestError::Unavailable {
                    needed: receipt.needed,
                    reachable: receipt.owners() as u8,
                    missing: Vec::new(),
                }),
                result => result,
            };
            out.kinds.push((ticket, place, result));
        }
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
