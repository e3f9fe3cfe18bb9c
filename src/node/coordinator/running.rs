//! What is known of a request under way, and what it waits for.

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
    /// Came from a peer: it is not sent on.
    pub forwarded: bool,
    pub started_us: u64,
    pub deadline_us: u64,
    /// The time at which the node that forwarded this request stops waiting for it; `u64::MAX` if there is no such time.
    pub abandoned_us: u64,
    pub wake_us: u64,
    /// When those who are waited for were asked.
    pub asked_us: u64,
    pub receipt: Receipt,
    pub holds_key: bool,
    /// What it writes is to be stamped above this, whatever the rows that were read say.
    pub above: Hlc,
    /// Of a mutation that asks others first: the time at which it began to, which is what it is stamped with.
    pub began: Option<Hlc>,
    /// It may have been tried before, and asks a quorum that meets every quorum of writes. What that does not tell of had not been
    /// acknowledged, and may as well come after this: it is not stamped again above it.
    pub looks: bool,
    /// What owners had counted when the value came there that this puts.
    pub counts: Counts,
    /// That has been taken out.
    pub has_reset: bool,
    /// How often it has asked once more, since something newer stood there than the time at which it began.
    pub looked_again: u8,
    /// What the key holds of other kinds.
    pub beside: Beside,
    /// It asks for that only to know what it stands beside, and does without where nobody answers.
    pub glances: bool,
    /// It would have been refused for what this coordinator alone holds, and looks first at what others do.
    pub doubts_itself: bool,
    /// A full sync is going to bring this owner what the operation is about: it takes nothing of it by another way.
    pub abstains: bool,
    /// Was sent this mutation and has not answered: it may be doing it.
    pub silent: Option<NodeId>,
    /// How far a pick looks, and what it saw before it went round.
    pub reach: Reach,
    pub kept: Object,
    /// There may be more behind the glance that was gathered.
    pub is_short: bool,
    /// Where to go on behind the page that was gathered.
    pub next: Option<u64>,
    /// What it has put beside something else, of which it is not known yet whether that still stands.
    pub leaning: Vec<Dot>,
    /// That may not belong there: an owner that has not answered yet may know.
    pub hears_all: bool,
    /// Its caller has given up, and may have done it elsewhere under another operation id and gone on since. Nothing would tell of that, so it
    /// is not begun any more.
    pub left: bool,
    pub stage: Stage,
}

impl Running {
    /// Does somebody wait for it who asks nobody else?
    pub fn is_sole(&self) -> bool {
        !self.left && matches!(self.origin, Origin::Door { sole: true, .. })
    }

    /// Does whoever sent this still wait for this very try? A caller who has been waiting for long may have asked another node, been answered
    /// there and written something else since, which is what is newer: stamped above it, his old value would return.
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

    /// The zone that `LocalQuorum` goes by: that of the node which took the request, wherever it is coordinated.
    pub fn zone(&self, desk: &Desk) -> u16 {
        match self.origin {
            Origin::Peer { node, .. } => desk.view.zone_of(node),
            _ => desk.view.zone_of(desk.options.me),
        }
    }

    /// See [`Facts::counts_alone`](plan::Facts::counts_alone).
    pub fn counts_alone(&self, desk: &Desk) -> bool {
        // What was tried before, this node may have counted and forgotten. No clock that is further ahead may say that it was not.
        let begins = |op_id: OpId| {
            let is_after = |began_ms| op_id.wall_ms() > began_ms + NAMED_AHEAD_MS;
            op_id.wall_ms() <= desk.now.wall_ms + NAMED_AHEAD_MS && desk.replica.began_ms.is_some_and(is_after)
        };
        self.request.alike
            && desk.view.owners(self.partition).next() == Some(desk.options.me)
            && self.request.op_id.is_some_and(begins)
    }

    /// Is what was counted before the value that it puts to go with it, as its owners tell? Not once more, and not by who asks others first:
    /// what that look did not meet had not been acknowledged, or is not in what it has answered.
    pub fn takes_counts_out(&self) -> bool {
        !self.has_reset && !self.looks && !plan::gathers(&self.request.op)
    }

    /// Does it take the place of whatever stands under its key? A look before it is at strings only.
    pub fn replaces_all(&self) -> bool {
        let replaces =
            matches!(self.request.op, Op::Set { condition: Condition::Always | Condition::Present, old: false, .. });
        !self.has_reset && !self.request.mixes && replaces
    }

    /// May its caller have been answered by another node, and have gone on?
    pub fn may_have_gone_on(&self, desk: &Desk) -> bool {
        self.looks || !self.is_waited_for(desk)
    }
}

/// What a key holds of other kinds than the operation is about: this coordinator may have missed that it came, or that it has gone.
pub enum Beside {
    /// As far as is known here.
    Here,
    /// It is being gathered: at a glance, and if that shows only what has ended, whole.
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
    /// As read when the others were asked; its context is only filled in when it is merged.
    pub local: Option<Held>,
    /// In the place of its rows: of a key that is a string and nothing else they are taken apart only when they are needed.
    pub plain: Option<Packed>,
    /// What `local` was read at.
    pub local_version: u64,
    /// Of its rows, where it was known without them.
    pub local_digest: Option<u128>,
    pub local_forgotten: u64,
    /// Owners that hold the same rows as were read here.
    pub same: NodeSet,
    pub replies: NodeMap<Held>,
    pub hinted: Vec<Delta>,
    pub acks: NodeMap<Ack>,
    /// Owners that replied but have not caught up after losing data. See [`Gathering::settle`] for when they count.
    pub novices: NodeMap<Ack>,
    /// Node asked, and the owner whose place it fills if it is a stand-in.
    pub asked: NodeMap<Option<NodeId>>,
    pub failed: NodeSet,
    /// Fallback nodes that replied without hints for the key. See [`Gathering::settle`] for when they count.
    pub empty: NodeMap<Ack>,
    /// Were silent when they were asked: an earlier try is not looked for there.
    pub silent: NodeSet,
    /// The log's rows of the operation, if somebody knows it.
    pub op_known: Option<Vec<LogRow>>,
    /// Some owner may hold something but a string.
    pub mixed: bool,
    pub hedged: bool,
    /// Only an earlier try of the request is looked for, and its level could not make sure of meeting it: the look must not cost the
    /// write, which does not depend on it.
    pub passing: bool,
    /// An earlier try is looked for at every owner that is up. Whoever is slow is waited for no longer than a hedge, and whoever is
    /// silent not at all: then the level decides alone, and where it cannot make sure of meeting the earlier try the operation may be done twice.
    pub seeks: bool,
    /// Said that they hold the same rows, and have been asked what else they know: others told of something that may be gone there. Should
    /// they not say it, what they said holds.
    pub doubted: NodeSet,
    /// That has been asked, and will not be again: from then on everybody tells all.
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
    /// Node asked, and the owner whose place it fills if it is a stand-in.
    pub pending: NodeMap<Option<NodeId>>,
    /// Places for which a stand-in has been asked.
    pub stood_in: NodeSet,
    pub refused: Option<RequestError>,
    /// Who refused, or to whom the link broke: not asked again.
    pub refusers: NodeSet,
    pub stamps: u8,
    pub sync: bool,
    /// Until then owners are heard beyond the level, if they are.
    pub hears_until_us: Option<u64>,
}

impl Stage {
    /// Who has been asked and has not answered.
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
    /// What stands, for an operation that was found done or had nothing to do.
    Standing(Standing),
}

impl Payload {
    /// Is it something that another stamp could help?
    pub fn is_stamped(&self, op: &Op) -> bool {
        match self {
            Payload::Delta(delta) => delta.mutations.iter().any(|mutation| is_stamped(op, mutation)),
            _ => true,
        }
    }
}

/// Rows or the log's rows, and a note that the operation has been answered.
#[derive(Clone, Default)]
pub struct Standing {
    pub rows: Vec<RepairRow>,
    pub entries: Vec<LogRow>,
    pub note: Option<Delta>,
}
