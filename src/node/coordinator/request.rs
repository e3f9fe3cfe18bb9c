//! The state of one request in flight, and of each of its stages.

use std::sync::Arc;

use super::confirm::bounds::Bounded;
use super::confirm::confirmation::{Confirmation, Confirmed};
use super::context::RequestContext;
use super::forwarding::attempt::Attempt;
use super::forwarding::inquiry::Inquiry;
use super::forwarding::lease::Lease;
use super::lower_level::LowerLevel;
use super::next::Next;
use super::node_set::{NodeMap, NodeSet};
use super::quorum::Quorum;
use super::read::level::Breadth;
use super::read::phase::ReadPhase;
use super::retry::attempts::Earlier;
use super::retry::counter_dedup::CounterDedup;
use super::retry::first_reply::{FirstReply, Recall};
use super::unit::lock::UnitRole;
use super::write::counter_reset::Counts;
use super::write::replicate::is_timestamped;
use super::{AWAITED_US, OP_ID_AHEAD_MS, Origin, ROUNDS_MAX, owners};
use crate::data::clock::Hlc;
use crate::data::consistency::{Ack, Level, Receipt};
use crate::data::id::{Dot, Incarnation, NodeId, OpId, Partition};
use crate::data::mutation::Delta;
use crate::data::notification::Notice;
use crate::data::object::Object;
use crate::data::op::{Reply, Request, RequestError};
use crate::data::operation::Operation;
use crate::data::provenance::Provenance;
use crate::node::injected_bugs::InjectedBug;
use crate::node::removal_notes::Removed;
use crate::node::types::facts::Reach;
use crate::node::types::needs::{Handling, Needs};
use crate::node::types::walk::{Narrowed, Walk};
use crate::wire::message::{LogRow, RepairRow, Scope};

/// A request between admission and reply.
pub struct InFlightRequest {
    pub origin: Origin,
    /// The client's request. A retry changes `attempt`, and a fallback level replaces `consistency`. `for_owner` builds the forwarded form.
    pub request: Request,
    pub needs: Needs,
    pub partition: Partition,
    /// The epoch (version) of the cluster configuration when the request was admitted.
    pub epoch: u64,
    pub started_us: u64,
    pub deadline_us: u64,
    /// The time at which the node that forwarded this request stops waiting for it; `u64::MAX` if there is no such
    /// time.
    pub abandoned_us: u64,
    pub(super) lease: Lease,
    /// The latest attempt to forward the request from this node.
    pub(super) attempt: Attempt,
    pub wake_us: u64,
    /// The time at which the coordinator sent the messages whose replies it awaits.
    pub asked_us: u64,
    pub receipt: Receipt,
    pub holds_key_lock: bool,
    /// True if the request has stopped waiting for the key lock and runs without it.
    pub skips_key_lock: bool,
    /// True if the request has repeated a read phase whose replies grew old while it waited for the key lock.
    pub has_reread_for_lock: bool,
    /// True if the read phase asks every owner for its rows, instead of offering a digest of the local ones.
    pub skips_digests: bool,
    /// True if this owner must not apply the operation's rows now, because a full sync in progress will deliver them.
    pub skip_local_apply: bool,
    /// An owner that left this request unanswered after it was forwarded, and may still apply it.
    pub unanswered_forward: Option<NodeId>,
    pub(super) inquiry: Option<Box<Inquiry>>,
    pub(super) earlier: Earlier,
    pub(super) breadth: Breadth,
    /// The owners that get the write, but whose acknowledgements do not count.
    pub uncounted: Vec<NodeId>,
    /// True if the client has disconnected. The client may have repeated the command elsewhere under another operation
    /// ID, which cannot be detected, so a cancelled request creates no write.
    pub cancelled: bool,
    pub timestamping: Timestamping,
    pub paging: Paging,
    pub extra_read: ExtraRead,
    pub provisional: Provisional,

    pub unit: UnitRole,
    /// The request's own confirmation. While this is unasked, the request uses that of its transaction or script.
    pub(super) confirmation: Confirmation,
    /// Set if the current read phase uses the local replica in place of a quorum.
    pub(super) confirmed: Option<Arc<Confirmed>>,
    /// Set if the request has a session token or a maximum age.
    pub(super) bounded: Option<Box<Bounded>>,
    /// The position of a serial write to the key that this node had accepted when the request began, until it is decided.
    pub(super) undecided: Option<u64>,
    pub(super) first_reply: Option<FirstReply>,
    /// The elements that a pop has taken, if its reply is stored.
    pub(super) popped: Vec<Removed>,
    /// The keyspace events of the planned write, which are published when it ends.
    pub(super) notices: Vec<Notice>,
    pub(super) lower_level: LowerLevel,
    pub stage: Stage,
}

/// The inputs for choosing the timestamp of a write.
#[derive(Default)]
pub struct Timestamping {
    /// A lower bound for the write's timestamp. The timestamp must also be later than those of the rows that were read.
    pub min: Hlc,
    /// The time at which the pre-read began. The write takes this timestamp, so that it stays earlier than any write
    /// that the client issues after a retry elsewhere.
    pub start: Option<Hlc>,
    /// True if this write may be a retry and its pre-read intersects every write quorum. Any write that the pre-read
    /// misses was not yet acknowledged and may be ordered later, so this write is not re-timestamped to beat it.
    pub retry_read_is_quorum: bool,
    /// How often the pre-read was repeated because a newer write arrived during it.
    pub rereads: u8,
}

/// The progress of a request that reads only part of its key.
#[derive(Default)]
pub struct Paging {
    /// The part of the key to read next.
    pub reach: Reach,
    /// The rows that `SPOP` or `SRANDMEMBER` read from a random position before it wrapped around to the start of the
    /// set.
    pub sampled_rows: Object,
    /// The cursor of the page after the one that was read, if there is one.
    pub next_cursor: Option<u64>,
    /// True if a read of only the key's first rows reached its row limit, so the key may have more rows.
    pub truncated: bool,
    /// True if the last pre-read has shown that a removal names every live entry of its collection.
    pub names_all_entries: bool,
    /// The scope of the whole collection, once a retry has found its operation ID and must replicate all rows.
    pub retry_scope: Option<Scope>,
    /// The progress through an ordered collection.
    pub walk: Option<Walk>,
    /// Set if the last completed walk has selected the operation's entries.
    pub narrowed: Option<Narrowed>,
    /// The number of read phases that walks have completed so far.
    pub phases: u32,

    /// The replies of the most recent read phase that had a degraded quorum, when a walk takes several phases.
    /// The receipt shows these instead of the final phase's, so that the client learns of the degradation.
    pub degraded_acks: Option<Vec<Ack>>,
}

/// An extra read of other replicas, for a request that cannot rely on the local rows.
#[derive(Default)]
pub struct ExtraRead {
    /// The progress of the extra read that asks other replicas for the key's rows of other data types, or for any live
    /// entry.
    pub state: ExtraReadState,
    /// True if the extra read of other replicas only looks for a live entry whose expiry the write can adopt. The write
    /// goes ahead without the result if no owner replies.
    pub for_anchor: bool,
    /// True if an increment first reads the other replicas: because the local value is not a valid number, or because
    /// the increment is part of a transaction or script.
    pub numeric_recheck: bool,
    /// True if an addition confirms the local copy, or else reads the other owners (`confirm::doubts`).
    pub doubts_copy: bool,
    /// The owners that have answered that read without rows, because their rows exceed a message.
    pub oversized: NodeSet,
    /// The fallback nodes that have reported to a `DEL` that they hold no hint of its key.
    pub without_hints: NodeSet,
}

/// The state of an addition that adopted the expiry of an existing entry, until the other owners confirm that this
/// entry is live.
#[derive(Default)]
pub struct Provisional {
    /// The dots that this request added with the expiry of an existing entry that the other owners have not confirmed
    /// as live yet.
    pub dots: Vec<Dot>,
    /// True if the entry whose expiry this write adopted may be stale, so the coordinator briefly waits for the owners
    /// beyond the quorum.
    pub await_all_owners: bool,
    /// For an increment, the provenance that its tally had before. A relocation restores it.
    pub tally_before: Option<Provenance>,
    /// The dots that the write removes, although they were removed here before. A client's old context can name such siblings.
    pub removed_before: Vec<Dot>,
}

impl InFlightRequest {
    pub fn operation(&self) -> Operation<'_> {
        self.request.op.operation()
    }

    /// Returns true if the next read phase will be combined with another one.
    pub fn spans_phases(&self) -> bool {
        !self.paging.sampled_rows.rows.is_empty()
            || self.paging.walk.as_ref().is_some_and(Walk::spans_phases)
            || !matches!(self.extra_read.state, ExtraReadState::Local)
    }

    /// Returns true if a peer forwarded the request. Such a request is not forwarded again.
    pub fn is_forwarded(&self) -> bool {
        matches!(self.origin, Origin::Peer { .. })
    }

    /// Returns true if the client is still waiting and never retries this request at another node.
    pub fn is_sole(&self) -> bool {
        !self.cancelled && matches!(self.origin, Origin::Door { sole: true, .. })
    }

    /// Returns true if the sender certainly still waits for this attempt. After a longer wait the client may have
    /// retried at another node and then written a newer value; re-timestamping this write would bring the old value
    /// back.
    pub fn is_waited_for(&self, cx: &RequestContext) -> bool {
        let waited_us = cx.now.mono_us.saturating_sub(self.started_us);
        let is_early = waited_us < self.request.timeout_us / 4 && waited_us < AWAITED_US;
        (self.is_sole() || self.lease.is_exclusive && !self.cancelled || is_early) && !self.has_expired(cx)
            || cx.options.planted == InjectedBug::StampedAgainLate
    }

    /// Returns true for a read whose client has disconnected. No further node is asked for such a read.
    pub fn is_cancelled_read(&self) -> bool {
        self.cancelled && self.needs.is_read()
    }

    /// Microseconds until the sender of this request stops waiting for the answer.
    pub fn remaining_us(&self, cx: &RequestContext) -> u64 {
        self.deadline_us.min(self.abandoned_us).saturating_sub(cx.now.mono_us)
    }

    /// Returns true if the sender no longer waits for this request. An expired request must create no write and take no
    /// new timestamp: the client may already have written a newer value, which that write would replace.
    pub fn has_expired(&self, cx: &RequestContext) -> bool {
        self.remaining_us(cx) == 0 && cx.options.planted != InjectedBug::ExpiredRequestsRun || self.lease.has_ended(cx)
    }

    /// How long to wait for a slow node before a fallback node takes its place. The wait is normally at most a
    /// third of the remaining time, which leaves time for both a pre-read and a write.
    pub fn fallback_after_us(&self, cx: &RequestContext) -> u64 {
        fallback_after_us(cx, self.remaining_us(cx))
    }

    /// The zone that counts as local for `LocalQuorum`: the zone of the node that received the request from the client.
    pub fn zone(&self, cx: &RequestContext) -> u16 {
        match self.origin {
            Origin::Peer { node, .. } => cx.view.zone_of(node),
            _ => cx.view.zone_of(cx.options.me),
        }
    }

    /// Returns true if the write level asks for more than half of the owners.
    #[inline]
    pub fn writes_to_majority(&self, cx: &RequestContext) -> bool {
        let consistency = &self.request.consistency;
        let least = || Quorum::write(consistency, owners(cx.view, self.partition), self.zone(cx)).least();
        consistency.write == Level::Quorum || usize::from(least()) * 2 > cx.view.owner_count()
    }

    /// Returns true for a write that the first owner puts into one order with the key's other writes.
    #[inline]
    pub fn is_ordered_write(&self, cx: &RequestContext) -> bool {
        !self.needs.is_read() && orders_writes(cx, self.request.consistency.write)
    }

    /// Returns true if no attempt of this increment can have been added to another node's counter total, or forgotten
    /// by this node. Even a retry can then go into this node's total, without a separate row for deduplication.
    pub fn counts_alone(&self, cx: &RequestContext) -> bool {
        // This node may have counted an ID from before its start and forgotten it. An ID from a clock that is too far
        // ahead cannot prove that it is newer.
        let begins = |op_id: OpId| {
            let is_after = |began_ms| op_id.wall_ms() > began_ms + OP_ID_AHEAD_MS;
            op_id.wall_ms() <= cx.now.wall_ms + OP_ID_AHEAD_MS && cx.replica.began_ms.is_some_and(is_after)
        };
        self.request.is_unmarked()
            && (cx.view.phase().is_none() && cx.view.absent_holders(self.partition).next().is_none()
                || cx.options.planted == InjectedBug::FirstOwnerTrusted)
            && cx.view.owners(self.partition).next() == Some(cx.options.me)
            && self.request.op_id.is_some_and(begins)
    }

    /// Returns true if this write must remove the earlier increments that the owners report in their acknowledgements.
    /// That happens at most once, and never after a pre-read: any increments that the pre-read missed were not yet
    /// acknowledged, or are not part of the reply.
    pub fn resets_counters(&self, so_far: &Corrections) -> bool {
        !so_far.has_reset_counters && !self.timestamping.retry_read_is_quorum && !self.needs.has_pre_read()
    }

    /// Returns true for a `SET` that must still remove the entries of other data types that the owners report. Its
    /// pre-read covers only string rows.
    pub fn replaces_all(&self, so_far: &Corrections) -> bool {
        let replaces = matches!(self.needs.handling, Handling::Replaces { removes_reported: true, .. });
        !so_far.has_reset_counters && !self.request.mixes && replaces
    }

    /// Returns true if the client may already have a reply from another node, and may have issued a later write.
    pub fn client_may_have_moved_on(&self, cx: &RequestContext) -> bool {
        self.timestamping.retry_read_is_quorum || !self.is_waited_for(cx)
    }
}

/// Returns true if the first owner coordinates all writes at this level.
#[inline]
pub(super) fn orders_writes(cx: &RequestContext, level: Level) -> bool {
    level.is_majority_of(cx.view.owner_count() as u8) && cx.replica.incarnation != Incarnation::SERIAL
}

/// Even a request with a short timeout waits this long for a responsive node before it asks a fallback node.
pub(super) const REPLY_WAIT_MIN_US: u64 = 50_000;

/// [`InFlightRequest::fallback_after_us`] for a request with this much time left.
pub(super) fn fallback_after_us(cx: &RequestContext, remaining_us: u64) -> u64 {
    (remaining_us / 3).max(REPLY_WAIT_MIN_US).min(cx.options.stand_in_after_us)
}

/// The state of an extra read that asks other replicas for the key's rows of other data types. The local replica may
/// have missed their creation or removal.
#[derive(Default)]
pub enum ExtraReadState {
    /// No other replica was asked for the key's rows of other data types; the local replica's rows are used.
    #[default]
    Local,
    /// Other replicas are being asked for the key's rows of all data types: the first rows, and then all rows if the
    /// first ones have all expired.
    Reading(Scope),
    Done(Object),
}

pub enum Stage {
    Starting,
    /// The request waits for the key lock, perhaps with the replies of its read phase, or has yielded to other work.
    Queued(Option<Box<ReadPhase>>),
    /// The request waits for a transaction or script on its key. The queue is sorted by `place_us`, its deadline.
    AwaitingUnit {
        place_us: u64,
    },
    /// The request waits until this node's clock has reached the time of its session token, or for a serial decision.
    AwaitingClock,
    /// The request waits for the answers of a round, or for the vouchers of its client's zone.
    Confirming,
    /// A bundle waits for the replication of its writes.
    Settling,
    Forwarded {
        to: NodeId,
        tried: NodeSet,
    },
    Reading(Box<ReadPhase>),
    Deduplicating(Box<CounterDedup>),
    Replicating(Box<Replicating>),
    /// A duplicate waits for the reply of its first attempt.
    Recalling(Box<Recall>),
}

pub struct Replicating {
    pub quorum: Quorum,
    pub payload: Payload,
    pub reply: Reply,
    pub acks: NodeMap<Ack>,
    /// Each node whose acknowledgement is outstanding and, for a fallback node, the owner that it replaces.
    pub pending: NodeMap<Option<NodeId>>,
    /// The owners for which the coordinator has already tried to find a fallback node.
    pub replaced: NodeSet,
    pub refused: Option<RequestError>,
    /// The nodes that refused the write or whose link broke. They are not asked again.
    pub refusers: NodeSet,
    /// The owners at which this round has lost to a later timestamp, each with that timestamp. They do not count.
    pub lost_to: NodeMap<Hlc>,
    pub corrections: Corrections,
    pub sync: bool,
    /// Set once the quorum is met: the time until which the coordinator still waits for the remaining owners.
    pub extra_wait_until_us: Option<u64>,
}

/// What a write carries from one round of replication to the next.
#[derive(Default)]
pub struct Corrections {
    /// How often the write has been replicated again. `ROUNDS_MAX` forbids any further correction of its timestamp or expiry.
    pub rounds: u8,
    /// The owners that have reported a later timestamp, which the write has then exceeded.
    pub exceeded: NodeSet,
    /// The increments that the owners held when the write's value reached them.
    pub counts: Counts,
    /// True once the write needs no further round to remove such increments.
    pub has_reset_counters: bool,
    /// True if the write was last relocated to the generation of an entry that it has itself replaced.
    pub has_replaced_anchor: bool,
}

impl Corrections {
    /// Returns the state of a write that keeps its timestamp and its expiry, whatever the owners report.
    pub(super) fn forbidden() -> Self {
        Self { rounds: ROUNDS_MAX, ..Self::default() }
    }
}

impl Replicating {
    /// Replicates the payload again, after a correction.
    pub(super) fn again(self, running: Box<InFlightRequest>) -> Next {
        let corrections = Corrections { rounds: self.corrections.rounds + 1, ..self.corrections };
        Next::Replicate(running, self.payload, self.reply, corrections)
    }

    /// Returns a round that has asked no node yet.
    pub(super) fn new(
        quorum: Quorum,
        payload: Payload,
        reply: Reply,
        corrections: Corrections,
        sync: bool,
    ) -> Box<Self> {
        Box::new(Self {
            quorum,
            payload,
            reply,
            acks: NodeMap::default(),
            pending: NodeMap::default(),
            replaced: NodeSet::default(),
            refused: None,
            refusers: NodeSet::default(),
            lost_to: NodeMap::default(),
            corrections,
            sync,
            extra_wait_until_us: None,
        })
    }
}

impl Stage {
    /// Returns the nodes that were asked and have not replied.
    pub fn awaited(&self) -> Vec<NodeId> {
        match self {
            Stage::Starting | Stage::Queued(_) | Stage::AwaitingUnit { .. } | Stage::AwaitingClock => Vec::new(),
            Stage::Confirming | Stage::Settling => Vec::new(),
            Stage::Recalling(recall) => recall.awaited.iter().collect(),
            Stage::Forwarded { to, .. } => vec![*to],
            Stage::Reading(reads) => {
                reads.awaited().chain(reads.same.iter().filter(|node| reads.reread.waits_for(*node))).collect()
            }
            Stage::Deduplicating(dedup) => dedup.awaited().collect(),
            Stage::Replicating(replicating) => replicating.pending.nodes().collect(),
        }
    }
}

#[derive(Clone)]
pub enum Payload {
    Delta(Arc<Delta>),
    /// Stored state to replicate, for an operation that was already applied or had no effect.
    ExistingState(ExistingState),
}

impl Payload {
    /// Returns true if repeating this write with a later timestamp could change its effect (last writer wins).
    pub fn is_timestamped(&self, needs: Needs) -> bool {
        match self {
            Payload::Delta(delta) => delta.mutations.iter().any(|mutation| is_timestamped(needs, mutation)),
            _ => true,
        }
    }
}

/// The data that is replicated for a write that was already applied or had no effect: stored rows or log entries. The
/// optional delta `note` records the operation ID, or carries removals that some replicas have missed.
#[derive(Clone, Default)]
pub struct ExistingState {
    pub rows: Vec<RepairRow>,
    pub entries: Vec<LogRow>,
    pub note: Option<Delta>,
}
