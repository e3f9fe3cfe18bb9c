//! The state of one request in flight, and of each of its stages.

use std::sync::Arc;

use super::counts::Counts;
use super::few::{NodeMap, NodeSet};
use super::merge::Held;
use super::naming::Naming;
use super::patience::SILENT_US;
use super::plan::{self, Reach};
use super::quorum::Quorum;
use super::{AWAITED_US, Desk, NAMED_AHEAD_MS, Origin, is_stamped};
use crate::data::clock::Hlc;
use crate::data::consistency::{Ack, Receipt};
use crate::data::id::{Dot, NodeId, OpId, Partition};
use crate::data::mutation::Delta;
use crate::data::object::Object;
use crate::data::op::{Condition, Op, Reply, Request, RequestError};
use crate::node::planted::Planted;
use crate::node::replica::packed::Packed;
use crate::wire::message::{LogRow, RepairRow, Scope};

pub struct Running {
    pub origin: Origin,
    pub request: Request,
    pub partition: Partition,
    /// True if a peer forwarded the request; it is then not forwarded again.
    pub forwarded: bool,
    pub started_us: u64,
    pub deadline_us: u64,
    /// The time at which the node that forwarded this request stops waiting for it; `u64::MAX` if there is no such time.
    pub abandoned_us: u64,
    pub wake_us: u64,
    /// The time at which the coordinator sent the messages whose replies it awaits.
    pub asked_us: u64,
    pub receipt: Receipt,
    pub holds_key: bool,
    /// A lower bound for the write's timestamp, in addition to the timestamps of the rows that were read.
    pub above: Hlc,
    /// The time at which the pre-read began. The write takes this timestamp, so that it stays earlier than any write
    /// that the client issues after a retry elsewhere.
    pub began: Option<Hlc>,
    /// True if this write may be a retry and its pre-read intersects every write quorum. Any write that the pre-read
    /// misses was not yet acknowledged and may be ordered later, so this write is not re-timestamped to beat it.
    pub looks: bool,
    /// The increments that the owners held when this write's value reached them.
    pub counts: Counts,
    /// True once a further round has removed those increments.
    pub has_reset: bool,
    /// How often the pre-read was repeated because a newer write arrived during it.
    pub looked_again: u8,
    /// The state of the read of the key's other data types.
    pub beside: Beside,
    /// True if the probe only looks for an anchor entry. Such a probe is skipped if no owner replies.
    pub glances: bool,
    /// True if the local value is not a valid number, so the other replicas are read before the increment is refused.
    pub doubts_itself: bool,
    /// True if a full sync in progress will deliver the operation's rows, so this owner must not apply them now.
    pub abstains: bool,
    /// An owner that left this request unanswered after it was forwarded, and may still apply it.
    pub silent: Option<NodeId>,
    /// The part of the key to read next.
    pub reach: Reach,
    pub kept: Object,
    /// True if the bounded probe was cut short, so the key may have more rows.
    pub is_short: bool,
    /// The cursor of the page after the one that was read, if there is one.
    pub next: Option<u64>,
    /// The dots that this request added next to an anchor entry that the other owners have not confirmed yet.
    pub leaning: Vec<Dot>,
    /// True if the anchor is doubtful, so the coordinator briefly waits for the owners beyond the quorum.
    pub hears_all: bool,
    /// True if the client has disconnected. The client may have repeated the command elsewhere under another operation
    /// ID, which cannot be detected, so a cancelled request creates no write.
    pub left: bool,
    pub stage: Stage,
}

impl Running {
    /// Returns true if the client is still waiting and never retries this request at another node.
    pub fn is_sole(&self) -> bool {
        !self.left && matches!(self.origin, Origin::Door { sole: true, .. })
    }

    /// Returns true if the sender certainly still waits for this attempt. After a longer wait the client may have
    /// retried at another node and then written a newer value; re-timestamping this write would bring the old value
    /// back.
    pub fn is_waited_for(&self, desk: &Desk) -> bool {
        let waited_us = desk.now.mono_us.saturating_sub(self.started_us);
        let is_early = waited_us < AWAITED_US.min(self.request.timeout_us / 4);
        (self.is_sole() || is_early || desk.options.planted == Planted::StampedAgainLate) && !self.has_expired(desk)
    }

    /// Returns true for a read whose client has disconnected. No further node is asked for such a read.
    pub fn is_cancelled_read(&self) -> bool {
        self.left && self.request.op.is_read()
    }

    /// Microseconds until the sender of this request stops waiting for the answer.
    pub fn remaining_us(&self, desk: &Desk) -> u64 {
        self.deadline_us.min(self.abandoned_us).saturating_sub(desk.now.mono_us)
    }

    /// Returns true if the sender no longer waits for this request. An expired request must create no write and take no
    /// new timestamp: the client may already have written a newer value, which that write would replace.
    pub fn has_expired(&self, desk: &Desk) -> bool {
        self.remaining_us(desk) == 0 && desk.options.planted != Planted::ExpiredRequestsRun
    }

    /// How long to wait for an unresponsive node before a fallback node takes its place. The wait leaves time for both a
    /// pre-read and a write.
    pub fn fallback_after_us(&self, desk: &Desk) -> u64 {
        (self.remaining_us(desk) / 3).max(SILENT_US).min(desk.options.stand_in_after_us)
    }

    /// The zone that counts as local for `LocalQuorum`: the zone of the node that received the request from the client.
    pub fn zone(&self, desk: &Desk) -> u16 {
        match self.origin {
            Origin::Peer { node, .. } => desk.view.zone_of(node),
            _ => desk.view.zone_of(desk.options.me),
        }
    }

    /// Returns true if only this node can add the increment to a running total, whichever nodes the client has tried.
    pub fn counts_alone(&self, desk: &Desk) -> bool {
        // This node may have counted an ID from before its start and forgotten it. An ID from a clock that is too far
        // ahead cannot prove that it is newer.
        let begins = |op_id: OpId| {
            let is_after = |began_ms| op_id.wall_ms() > began_ms + NAMED_AHEAD_MS;
            op_id.wall_ms() <= desk.now.wall_ms + NAMED_AHEAD_MS && desk.replica.began_ms.is_some_and(is_after)
        };
        self.request.alike
            && desk.view.owners(self.partition).next() == Some(desk.options.me)
            && self.request.op_id.is_some_and(begins)
    }

    /// Returns true if this write must remove the earlier increments that the owners report. That happens once, and not
    /// after a pre-read: increments that the pre-read missed were not yet acknowledged, or are not part of the reply.
    pub fn takes_counts_out(&self) -> bool {
        !self.has_reset && !self.looks && !plan::gathers(&self.request.op)
    }

    /// Returns true if this write replaces a value of any data type. Its pre-read covers only string rows.
    pub fn replaces_all(&self) -> bool {
        let replaces =
            matches!(self.request.op, Op::Set { condition: Condition::Always | Condition::Present, old: false, .. });
        !self.has_reset && !self.request.mixes && replaces
    }

    /// Returns true if the client may already have a reply from another node, and may have issued a later write.
    pub fn may_have_gone_on(&self, desk: &Desk) -> bool {
        self.looks || !self.is_waited_for(desk)
    }
}

/// The state of a probe for the key's rows of other data types. The local replica may have missed their creation or
/// removal.
pub enum Beside {
    /// No probe was made; the local replica's rows are used.
    Here,
    /// The probe is in progress. It reads the first rows, and then all rows if the first ones have all expired.
    Asked(Scope),
    Gathered(Object),
}

pub enum Stage {
    Starting,
    Queued,
    Forwarded { to: NodeId, tried: NodeSet },
    Gathering(Box<Gathering>),
    Naming(Box<Naming>),
    Replicating(Box<Replicating>),
}

pub struct Gathering {
    pub quorum: Quorum,
    /// Set for the pre-read of a sloppy write that does not depend on the rows. Once no more replies are expected, replies
    /// from enough nodes for the write level are sufficient, so the pre-read never fails a write that could succeed.
    pub write_quorum: Option<Quorum>,
    /// True if only in-sync owners count toward the quorum.
    pub strict: bool,
    /// False only under an injected bug: fallback nodes without hints never count.
    pub counts_empty: bool,
    /// True if the coordinator is not an owner and holds hints for the key.
    pub has_own_hints: bool,
    /// Nodes that were asked and are no longer expected to reply. A late reply still counts.
    pub overdue: NodeSet,
    /// The times at which an unresponsive node, and any node, becomes overdue.
    pub overdue_at: OverdueTimes,
    pub scope: Scope,
    /// The local rows at the time when the other replicas were asked. The causal context is added at the merge.
    pub local: Option<Held>,
    /// The local rows of a plain string, still encoded. They replace `local` and are decoded only if a merge needs
    /// them.
    pub plain: Option<Packed>,
    /// The partition's row version when `local` was read.
    pub local_version: u64,
    /// The cached digest of the local rows, if the cache had one.
    pub local_digest: Option<u128>,
    pub local_forgotten: u64,
    /// The owners that replied that their rows match the local digest.
    pub same: NodeSet,
    pub replies: NodeMap<Held>,
    pub hinted: Vec<Delta>,
    pub acks: NodeMap<Ack>,
    /// Owners that replied but have not caught up after losing data. See [`Gathering::settle`] for when they count.
    pub novices: NodeMap<Ack>,
    /// Each node that was asked and, for a fallback node, the owner that it replaces.
    pub asked: NodeMap<Option<NodeId>>,
    pub failed: NodeSet,
    /// Fallback nodes that replied without hints for the key. See [`Gathering::settle`] for when they count.
    pub empty: NodeMap<Ack>,
    /// The nodes that were already unresponsive when asked. The search for an earlier attempt does not wait for them.
    pub silent: NodeSet,
    /// The log rows of an earlier attempt of this operation, if a replica knows of one.
    pub op_known: Option<Vec<LogRow>>,
    /// True if an owner reported that the key may hold a type other than a string.
    pub mixed: bool,
    pub hedged: bool,
    /// True if the write does not depend on this read, and the read's level could not guarantee to find an earlier
    /// attempt anyway. The write then proceeds even if the read gets no quorum.
    pub passing: bool,
    /// True if every owner that is up is asked for an earlier attempt. The search waits for a slow owner only until the
    /// hedge delay. If the levels do not intersect, the operation may therefore be applied twice.
    pub seeks: bool,
    /// The owners that first replied with a matching digest and are now being read in full. If they do not reply again,
    /// their first reply is used.
    pub doubted: NodeSet,
    /// True once the full re-read has been sent. From then on no digest is offered, so every owner sends its rows.
    pub doubts: bool,
}

/// When a read phase stops expecting replies from the nodes that it has asked.
#[derive(Clone, Copy, Default)]
pub struct OverdueTimes {
    /// A node that has sent nothing at all for this long is overdue.
    pub silence_us: u64,
    /// The time at which to look for such nodes.
    pub silent_nodes_us: u64,
    /// The time at which every node that has not replied is overdue.
    pub all_nodes_us: u64,
}

pub struct Replicating {
    pub quorum: Quorum,
    pub payload: Payload,
    pub reply: Reply,
    pub acks: NodeMap<Ack>,
    /// Each node whose acknowledgement is outstanding and, for a fallback node, the owner that it replaces.
    pub pending: NodeMap<Option<NodeId>>,
    /// The owners for which a fallback node has already been sought.
    pub stood_in: NodeSet,
    pub refused: Option<RequestError>,
    /// The nodes that refused the write or whose link broke. They are not asked again.
    pub refusers: NodeSet,
    pub stamps: u8,
    pub sync: bool,
    /// Set once the quorum is met: the time until which the coordinator still waits for the remaining owners.
    pub hears_until_us: Option<u64>,
}

impl Stage {
    /// Returns the nodes that were asked and have not replied.
    pub fn awaited(&self) -> Vec<NodeId> {
        match self {
            Stage::Starting | Stage::Queued => Vec::new(),
            Stage::Forwarded { to, .. } => vec![*to],
            Stage::Gathering(gathering) => gathering.awaited().collect(),
            Stage::Naming(naming) => naming.awaited().collect(),
            Stage::Replicating(replicating) => replicating.pending.nodes().collect(),
        }
    }
}

#[derive(Clone)]
pub enum Payload {
    Delta(Arc<Delta>),
    /// Stored state to replicate, for an operation that was already applied or had no effect.
    Standing(Standing),
}

impl Payload {
    /// Returns true if a later timestamp could change the write's effect.
    pub fn is_stamped(&self, op: &Op) -> bool {
        match self {
            Payload::Delta(delta) => delta.mutations.iter().any(|mutation| is_stamped(op, mutation)),
            _ => true,
        }
    }
}

/// The stored state that a retried or ineffective operation replicates: rows or log rows, and optionally a delta
/// without effects that records the operation ID.
#[derive(Clone, Default)]
pub struct Standing {
    pub rows: Vec<RepairRow>,
    pub entries: Vec<LogRow>,
    pub note: Option<Delta>,
}
