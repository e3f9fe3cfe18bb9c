//! The replies that a read phase has collected, and the rules for when they satisfy the consistency level.

use super::merge::ReplicaRows;
use crate::data::consistency::Ack;
use crate::data::context::Context;
use crate::data::id::NodeId;
use crate::data::mutation::Delta;
use crate::node::coordinator::ack;
use crate::node::coordinator::context::RequestContext;
use crate::node::coordinator::node_set::{NodeMap, NodeSet};
use crate::node::coordinator::quorum::Quorum;
use crate::node::coordinator::retry::duplicate::EarlierAttempt;
use crate::node::replica::cache::packed::Packed;
use crate::node::replica::read::reply_digest;
use crate::node::session::Demand;
use crate::wire::message::{Scope, Shortcut};

pub struct ReadPhase {
    pub quorum: Quorum,
    /// A second quorum, at the request's write level, that suffices instead of `quorum` once no more replies are
    /// expected. Set for the pre-read of a sloppy-quorum write that does not depend on the stored rows, so that the
    /// pre-read never fails a write that could succeed.
    pub write_quorum: Option<Quorum>,
    /// True for a strict quorum: fallback nodes never count, and an owner that is catching up counts only once every
    /// owner has replied.
    pub strict: bool,
    /// True if a reply from a fallback node without hints for the key may count toward the quorum. False only under a
    /// bug that the simulator injects.
    pub counts_empty: bool,
    /// True if the coordinator is not an owner and holds hints for the key.
    pub has_own_hints: bool,
    /// Nodes that were asked and are no longer expected to reply. A late reply still counts.
    pub overdue: NodeSet,
    pub scope: Scope,
    /// The rows of the local replica; `None` if the coordinator is not an owner.
    pub local: Option<LocalRead>,
    /// The owners that replied that their rows match the local digest.
    pub same: NodeSet,
    pub replies: NodeMap<ReplicaRows>,
    pub hinted: Vec<Delta>,
    pub acks: NodeMap<Ack>,
    /// Owners that replied but have not caught up after losing data. They count toward the quorum once every owner has
    /// replied, or as a last resort ([`ReadPhase::settle`]).
    pub bootstrapping: NodeMap<Ack>,
    /// True if the local rows lack a serial write that this node has accepted. Its vote may be the only copy among the
    /// owners, so even the replies of all of them can miss the write.
    pub lacks_decision: bool,
    /// Each node that was asked and, for a fallback node, the owner that it replaces.
    pub asked: NodeMap<Option<NodeId>>,
    pub failed: NodeSet,
    /// Fallback nodes that replied without hints for the key. They count toward the quorum only as a last resort
    /// ([`ReadPhase::settle`]).
    pub empty: NodeMap<Ack>,
    /// The asked nodes that were found unresponsive, and the owners that are too slow to answer within the hedge delay. A
    /// retried write that looks for its earlier attempt does not wait for them.
    pub silent: NodeSet,
    /// What the replicas know of an earlier attempt of this operation.
    pub(super) op_known: Option<EarlierAttempt>,
    /// True if an owner reported that the key may hold a type other than a string.
    pub mixed: bool,
    pub hedged: bool,
    /// True if the write proceeds even if this read gets no quorum. Set only if the write does not depend on the rows,
    /// and the read is optional for one of two reasons: it only seeks a live entry whose expiry the write can adopt, or
    /// it could miss an earlier attempt anyway because the read and write quorums need not intersect.
    pub best_effort: bool,
    /// True if the write may be a retry, so every owner that is up is asked whether it has an earlier attempt. The
    /// search waits for a slow owner only until the hedge delay. If the read and write quorums do not intersect, the
    /// operation may therefore be applied twice. A `DEL` looks for a missed string in the same way.
    pub find_prior_attempt: bool,
    /// The fallback nodes whose hints a `DEL` still awaits. They replace no owner, and do not count toward the quorum.
    pub searching: NodeSet,
    pub reread: Reread,
    /// The replies that a session token needs besides those for `quorum`.
    pub demand: Option<Box<Demand>>,
}

/// The local replica's rows at the time when the other replicas were asked.
pub struct LocalRead {
    /// The key's rows on the local replica. Their causal context is added only when the replies are merged.
    pub held: ReplicaRows,
    /// The rows of a plain string, still encoded as in the cache. If set, `held` is empty, and these rows are decoded
    /// only if a merge needs them.
    pub plain: Option<Packed>,
    /// The digest of the key's local rows, if the object cache could supply one, or else the abridgement of those rows.
    pub shortcut: Option<Shortcut>,
    /// The causal context under which the rows were read. `None` for a plain string, or if no other owner is asked.
    pub seen: Option<Context>,
    /// The partition's change counter at the time of the local read, to detect later changes to the key's rows.
    pub version: u64,
    /// How often the local copy of the partition had been discarded at the time of the read. If the count changes, the
    /// read must restart.
    pub resets: u64,
    /// True if the rows may lack garbage. `shortcut` then asks the other owners to leave theirs out too.
    pub is_abridged: bool,
}

/// The state of the second, full read of the owners that first replied only with a matching digest.
pub enum Reread {
    NotSent,
    /// The owners were asked for their full rows, and may no longer reply with just a matching digest. If an owner in
    /// `waiting` does not reply again, the read phase restarts.
    Sent {
        waiting: NodeSet,
    },
}

impl Reread {
    /// Returns true if an owner that first replied only with a matching digest has yet to send its full rows.
    pub fn is_waiting(&self) -> bool {
        matches!(self, Reread::Sent { waiting } if !waiting.is_empty())
    }

    /// Returns true if `node` first replied only with a matching digest and has yet to send its full rows.
    pub fn waits_for(&self, node: NodeId) -> bool {
        matches!(self, Reread::Sent { waiting } if waiting.contains(node))
    }

    /// Stops waiting for `node` to send its full rows after a digest-only reply. Returns true if they were outstanding.
    pub fn remove(&mut self, node: NodeId) -> bool {
        match self {
            Reread::Sent { waiting } => waiting.remove(node),
            Reread::NotSent => false,
        }
    }
}

impl ReadPhase {
    /// Records an owner's reply to the read. `is_bootstrapping` is true if that owner has not caught up after losing data.
    pub(in crate::node::coordinator) fn hear(&mut self, from: NodeId, ack: Ack, is_bootstrapping: bool) {
        let heard = if is_bootstrapping { &mut self.bootstrapping } else { &mut self.acks };
        heard.insert(from, ack);
        self.trust_complete_replies();
    }

    /// Once every owner has replied, counts the owners that are catching up after data loss as ordinary owners. Any
    /// write that such an owner lost is then in another owner's reply, if it survives at all.
    pub(super) fn trust_complete_replies(&mut self) {
        let is_catching_up = |ack: &Ack| ack.stand_in_for == Some(ack.node);
        if self.bootstrapping.is_empty() && !self.acks.values().any(is_catching_up) {
            return;
        }
        let replies = self.acks.values().chain(self.bootstrapping.values());
        let owners: NodeMap<Ack> =
            replies.filter(|ack| is_owner(ack)).map(|ack| (ack.node, Ack { stand_in_for: None, ..*ack })).collect();
        if self.are_complete(owners.len()) {
            self.bootstrapping = NodeMap::default();
            self.acks.extend(owners);
        }
    }

    /// Returns true if the replies of this many owners hold every write that survives.
    fn are_complete(&self, owners: usize) -> bool {
        owners == self.quorum.owner_count() && !self.lacks_decision
    }

    /// Counts the replies of owners that are catching up, and of fallback nodes without hints, toward a sloppy quorum.
    /// This is a last resort, for when no better reply is expected.
    ///
    /// An owner that is catching up counts as its own fallback node, so the receipt shows a degraded quorum. A fallback
    /// node without hints counts if [`Self::accepts_empty`] allows it. A strict read counts neither.
    pub(in crate::node::coordinator) fn settle(&mut self) {
        if self.strict {
            return;
        }
        for (node, ack) in std::mem::take(&mut self.bootstrapping) {
            // A read that asks for owners only gets here under an injected bug.
            let stand_in_for = (!self.quorum.is_owners_only()).then_some(node);
            self.acks.insert(node, Ack { stand_in_for, ..ack });
        }
        if self.accepts_empty(&self.acks) {
            self.acks.extend(std::mem::take(&mut self.empty));
        }
    }

    /// Returns true if fallback nodes without hints may count toward the quorum along with `replies`. Having no hints
    /// proves nothing about a key, so an owner must have replied too, unless the request does not depend on the rows.
    pub(super) fn accepts_empty(&self, replies: &NodeMap<Ack>) -> bool {
        self.counts_empty && (self.write_quorum.is_some() || replies.values().any(is_owner))
    }

    /// Returns the replies that would count toward the quorum if `nodes` replied too. That includes last-resort
    /// replies, from owners that are catching up and from fallback nodes without hints.
    pub(super) fn with_replies_from(&self, cx: &RequestContext, nodes: impl Iterator<Item = NodeId>) -> NodeMap<Ack> {
        let mut replies = self.acks.clone();
        replies.extend(nodes.map(|node| (node, self.ack_of(cx, node))));
        let owners = replies.values().filter(|ack| is_owner(ack)).count() + self.bootstrapping.len();
        if !self.strict || self.are_complete(owners) {
            replies.extend(self.bootstrapping.clone());
        }
        if self.accepts_empty(&replies) {
            replies.extend(self.empty.clone());
        }
        replies
    }

    pub(super) fn ack_of(&self, cx: &RequestContext, node: NodeId) -> Ack {
        ack(cx, node, self.asked.get(node).copied().flatten(), false)
    }

    pub(super) fn could_be_met_by(&self, replies: &NodeMap<Ack>) -> bool {
        self.quorum.met(replies) || self.write_quorum.as_ref().is_some_and(|quorum| quorum.met(replies))
    }

    /// Returns true if the replies satisfy the consistency level. Replies from fallback nodes alone, or from only as
    /// many nodes as the write level needs, are sufficient only when no further reply is expected.
    pub(in crate::node::coordinator) fn is_met(&self) -> bool {
        let has_quorum = self.quorum.met(&self.acks) && self.acks.values().any(is_owner)
            || self.expected().next().is_none() && self.could_be_met_by(&self.acks);
        has_quorum && !self.is_behind()
    }

    /// Returns true if the level is satisfied, and the read needs no further hints.
    ///
    /// Two fallback nodes need not have the same hints, so a quorum that counts one waits for all that respond. Otherwise a write
    /// would show only when its holder answers first, and one client could get the same number from two `INCR`s.
    pub(super) fn has_all_rows(&self) -> bool {
        let may_send_hints = |node| matches!(self.asked.get(node), Some(Some(_))) && !self.silent.contains(node);
        let owners = || self.acks.values().filter(|ack| is_owner(ack)).map(|ack| (ack.node, ack.clone())).collect();
        self.is_met() && (!self.expected().any(may_send_hints) || self.quorum.met(&owners()))
    }

    /// Returns true if the read has all rows and no expected reply could still reveal a removal, or an earlier attempt of a
    /// retried write.
    pub(super) fn is_enough(&self) -> bool {
        self.has_all_rows()
            && !self.reread.is_waiting()
            && self.searching.is_empty()
            && !(self.find_prior_attempt && self.expected().any(|node| !self.silent.contains(node)))
    }

    /// The nodes that were asked and have not replied, except those that the read has given up on as too slow.
    pub(in crate::node::coordinator) fn expected(&self) -> impl Iterator<Item = NodeId> {
        self.awaited().filter(|node| !self.overdue.contains(*node))
    }

    /// Returns the shortcut to offer to other owners, or `None` if they must send all their rows.
    pub(in crate::node::coordinator) fn shortcut(&self) -> Option<Shortcut> {
        let local = self.local.as_ref().filter(|_| matches!(self.reread, Reread::NotSent))?;
        let digest = || Shortcut::Digest(reply_digest(&local.held.rows, local.held.description.as_deref()));
        Some(local.shortcut.unwrap_or_else(digest))
    }

    /// Returns the nodes that were asked and have neither replied nor failed.
    pub(in crate::node::coordinator) fn awaited(&self) -> impl Iterator<Item = NodeId> {
        let answered =
            |node: NodeId| self.acks.contains(node) || self.bootstrapping.contains(node) || self.empty.contains(node);
        self.asked.nodes().filter(move |node| !self.failed.contains(*node) && !answered(*node))
    }
}

/// Returns true if an owner sent this reply, whether or not it has caught up.
pub(in crate::node::coordinator) fn is_owner(ack: &Ack) -> bool {
    ack.stand_in_for.is_none_or(|owner| owner == ack.node)
}
