//! Gives a retry the reply of the first attempt.
//!
//! A small reply travels inside the write's delta, into the record of its operation ID (`node::replies`). The coordinator stores any
//! other reply as a string, sends that just ahead of the write, and waits for no acknowledgement. A node that acknowledges the write
//! thus normally has the reply too.

use std::sync::Arc;

use bytes::Bytes;

use super::attempts::Earlier;
use crate::data::clock::{Hlc, Stamp};
use crate::data::failure::Invalid;
use crate::data::id::{Incarnation, NodeId, OpId, Partition};
use crate::data::mutation::Delta;
use crate::data::op::{Key, Reply, Request, RequestError};
use crate::node::coordinator::context::RequestContext;
use crate::node::coordinator::next::{Next, Step};
use crate::node::coordinator::node_set::NodeSet;
use crate::node::coordinator::request::{Corrections, InFlightRequest, Payload, Stage};
use crate::node::coordinator::store::store_locally;
use crate::node::injected_bugs::InjectedBug;
use crate::node::migrate::replies::row_of_version_7;
use crate::node::replies::{NewestReply, ReplyRow, StoredReply, expiring_string, until_ms};
use crate::node::shortcuts::Shortcut;
use crate::node::types::needs::Handling;
use crate::ring::view::View;
use crate::storage::StoreError;
use crate::wire::carried_reply::CARRIED_BYTES_MAX;
use crate::wire::message::{Body, Role, Rows, Scope, Ticket};

/// The form in which the replicas keep the reply to a write.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::node::coordinator) enum Keeping {
    /// The reply has a fingerprint of its write, because a client may use its ID again.
    Checked,
    /// The string of a first attempt that a cluster of version 7 has stored. It is only read.
    OfVersion7,
    /// A node has chosen the ID for this write alone.
    Plain,
}

impl Keeping {
    /// Returns the string that holds the reply if the record of its ID does not.
    fn row(self, request: &Request, view: &View) -> Option<ReplyRow> {
        match self {
            Self::Checked => ReplyRow::of(request, None, view),
            Self::OfVersion7 => row_of_version_7(request),
            Self::Plain => ReplyRow::key_of(request, view).map(|key| ReplyRow { key, fingerprint: None }),
        }
    }
}

/// A request's role for the first reply: it either stores that reply or looks it up.
pub(in crate::node::coordinator) enum FirstReply {
    /// The request is the first attempt that took effect, and this delta stores its reply.
    Stored(Arc<Delta>),
    /// The request is a duplicate. It looks the reply up once it has replicated the first attempt's effect.
    Wanted(Box<Recall>),
    /// The request is a duplicate that has found the reply, and this delta stores it as a string.
    Restored(Arc<Delta>),
}

/// The nodes that one round of the search asks.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Asked {
    Owners,
    /// Any other member may have coordinated the first attempt, and have handed off the write ahead of its reply.
    OtherMembers,
    /// A member deletes its hint once the owner has it, which may have happened between the first two rounds.
    OwnersAgain,
}

/// The search for the first reply.
pub(in crate::node::coordinator) struct Recall {
    keeping: Keeping,
    asked: Asked,
    /// The reply as far as the log and the current rows show it.
    reconstructed: Option<Reply>,
    /// The nodes that answered the pre-read. The search waits for them, because a relocated write replaces its reply.
    witnesses: NodeSet,
    pub awaited: NodeSet,
    /// The fingerprint of the request, if the reply has one to compare.
    fingerprint: Option<u64>,
    found: NewestReply,
    /// The effect of a pop that a node repeats after an unknown outcome. Its recovery can read the reply only as a string.
    recovered: Option<Payload>,
}

impl Recall {
    /// Records the answer of the node `from` to a read of the reply's row. `rows` is `None` if the node has failed.
    pub fn hear(&mut self, from: NodeId, rows: Option<Rows>) {
        self.awaited.remove(from);
        match rows {
            Some(Rows::Held { rows, .. }) => self.found.add_rows(&rows),
            Some(Rows::Hinted { deltas }) => self.found.add_hints(&deltas),
            Some(Rows::Same) | None => {}
        }
    }
}

impl InFlightRequest {
    /// Returns how the reply to this write is kept, if it is. The leader of serial commands stores their replies itself.
    #[inline]
    pub(in crate::node::coordinator) fn reply_keeping(&self, cx: &RequestContext) -> Option<Keeping> {
        let request = &self.request;
        let is_only_attempt = self.is_sole() && request.is_first_attempt();
        let keeping = if self.has_one_possible_reply() {
            // Only a row shows that a client has used the ID before, for another write.
            (request.remember && !request.is_first_attempt()).then_some(Keeping::Checked)?
        } else if request.remember
            || self.needs.handling == Handling::HandsOut && self.lock_id().is_none() && !is_only_attempt
        {
            Keeping::Checked
        } else {
            // The node that drives a transaction may repeat one of its commands.
            (!is_only_attempt || self.lock_id().is_some()).then_some(Keeping::Plain)?
        };
        let is_kept = !self.unit.is_sent_once
            && request.op_id.is_some()
            && cx.replica.incarnation != Incarnation::SERIAL
            && cx.options.planted != InjectedBug::RepliesNotStored;
        is_kept.then_some(keeping)
    }

    /// Returns true for a plain `SET`.
    fn has_one_possible_reply(&self) -> bool {
        self.needs.replaces() && !self.needs.has_pre_read()
    }

    /// Returns true if `reply`, which was derived from the log, must be the first attempt's. The log shows whether a condition
    /// held, which members a pop took and which ID an entry got. It shows no earlier value or count.
    fn is_exact(&self, reply: &Reply) -> bool {
        self.has_one_possible_reply()
            || self.needs.is_conditional() && matches!(reply, Reply::Bool(_) | Reply::Members(_) | Reply::Pairs(_))
            || self.needs.rows.are_named_in_replies() && matches!(reply, Reply::Value(_))
    }

    /// Marks the request as a duplicate whose reply must be looked up.
    pub(super) fn want_first_reply(&mut self, keeping: Keeping, reconstructed: Option<Reply>) {
        let mut witnesses = NodeSet::default();
        witnesses.extend(self.receipt.acks.iter().map(|ack| ack.node));
        let (awaited, found) = Default::default();
        let recall = Recall {
            keeping,
            asked: Asked::Owners,
            reconstructed,
            witnesses,
            awaited,
            fingerprint: None,
            found,
            recovered: None,
        };
        self.first_reply = Some(FirstReply::Wanted(Box::new(recall)));
    }
}

/// Returns the delta from which the owners learn the write's operation ID.
fn delta_with_id(payload: &mut Payload) -> Option<&mut Delta> {
    match payload {
        Payload::Delta(delta) => Some(Arc::make_mut(delta)),
        Payload::ExistingState(state) => state.note.as_mut().filter(|note| note.op_id.is_some()),
    }
}

/// Builds the delta that stores the encoded reply `value` as the string `key`.
fn reply_delta(
    cx: &mut RequestContext,
    running: &InFlightRequest,
    key: &Key,
    value: Bytes,
) -> Result<Delta, StoreError> {
    let until_ms = until_ms(&running.request, cx.options, cx.now.wall_ms);
    cx.replica.build_delta(cx.overlay, cx.now, key, None, false, Hlc(0), |dots| expiring_string(dots, value, until_ms))
}

/// Keeps the reply to a write that is stored here, and puts it into `payload` or sends it to the holders of the partition.
/// `round` counts the earlier rounds of the write.
pub(in crate::node::coordinator) fn keep_first_reply(
    cx: &mut RequestContext,
    running: &mut InFlightRequest,
    payload: &mut Payload,
    keeping: Keeping,
    reply: &Reply,
    round: u8,
) -> Result<(), StoreError> {
    if matches!(running.first_reply, Some(FirstReply::Restored(_))) {
        return Ok(());
    }
    let is_stored_pop = running.request.remember && running.operation().is_pop();
    // The recovery of a pop repeats it after an unknown outcome, and then reads the string.
    let may_be_recovery = is_stored_pop && running.earlier == Earlier::Unanswered;
    if let Some(FirstReply::Wanted(recall)) = &mut running.first_reply {
        recall.recovered = may_be_recovery.then(|| payload.clone());
        // The duplicate may have found the first attempt only as a hint.
        if let Payload::Delta(hint) = payload
            && (hint.remember || keeping == Keeping::Plain)
        {
            recall.found.add(hint.carried_reply());
        }
        return Ok(());
    }
    let (view, options, now, request) = (cx.view, cx.options, cx.now, &running.request);
    let owner = view.is_owner(running.partition, options.me);
    let checked = if keeping == Keeping::Plain { None } else { keeping.row(request, view) };
    let reply = StoredReply { result: Ok(reply.clone()), unchanged: false, place: None };
    let value = reply.encode_with(checked.as_ref().and_then(|row| row.fingerprint), &running.popped, options);
    let stamp = Stamp { hlc: Hlc(round.into()), incarnation: cx.replica.incarnation };
    // For a write without effect, a fallback node gets a hint that is rebuilt from the rows and has no operation ID.
    let is_delta = matches!(payload, Payload::Delta(_));
    let has_record = match keeping {
        // The string of an earlier round would outrank the record.
        Keeping::Plain => running.first_reply.is_none() && (owner || is_delta),
        _ => owner && is_delta && is_stored_pop && !may_be_recovery,
    };
    if has_record
        && value.len() <= CARRIED_BYTES_MAX
        && cx.replica.shortcuts.allows(Shortcut::CarriedReply)
        && let Some(delta) = delta_with_id(payload)
    {
        let stamp = if is_stored_pop { Stamp { hlc: delta.made, ..stamp } } else { stamp };
        running.first_reply = None;
        delta.carry_reply((stamp, value));
        return cx.replica.keep_carried_reply(cx.overlay, now, running.partition, delta);
    }
    let Some(row) = checked.or_else(|| keeping.row(request, view)) else { return Ok(()) };
    let delta = reply_delta(cx, running, &row.key, value)?;
    if store_locally(cx, running, &delta, owner)? {
        running.first_reply = Some(FirstReply::Stored(Arc::new(delta)));
        send_reply_to_holders(cx, running);
    }
    Ok(())
}

fn send_reply_to_holders(cx: &mut RequestContext, running: &InFlightRequest) {
    let (view, me) = (cx.view, cx.options.me);
    for node in view.holders(running.partition).filter(|node| *node != me && view.is_up(*node)) {
        send_first_reply(cx, running, node, Role::Owner);
    }
}

/// Sends the request's reply to a node that gets the write, unless the write carries it.
pub(in crate::node::coordinator) fn send_first_reply(
    cx: &mut RequestContext,
    running: &InFlightRequest,
    to: NodeId,
    role: Role,
) {
    match &running.first_reply {
        Some(FirstReply::Stored(delta) | FirstReply::Restored(delta)) => {
            let body = Body::Replicate { ticket: cx.ticket(), delta: delta.clone(), role, sync: false };
            cx.send(to, running.partition, body);
        }
        Some(FirstReply::Wanted(_)) | None => {}
    }
}

/// Starts a round of the search for the first reply. The fallback nodes of the pre-read are asked with the owners.
pub(in crate::node::coordinator) fn recall_reply(
    cx: &mut RequestContext,
    mut running: Box<InFlightRequest>,
    mut recall: Box<Recall>,
) -> Step {
    let Some(row) = recall.keeping.row(&running.request, cx.view) else { return finish_recall(cx, running, *recall) };
    let (me, partition, ticket) = (cx.options.me, running.partition, cx.ticket());
    if recall.asked == Asked::OtherMembers {
        let others: Vec<NodeId> = other_members(cx, partition, &recall).collect();
        recall.awaited.extend(others);
    } else {
        // The first attempt of a plain `SET` seldom stores a reply, and its retry must not wait for an unresponsive
        // owner.
        let owners = cx.view.owners(partition).filter(|_| !running.has_one_possible_reply());
        let nodes = owners.chain(recall.witnesses.iter());
        recall.awaited.extend(nodes.filter(|node| *node != me && cx.view.is_up(*node)));
    }
    // Cluster version 7 has no reply in a record.
    let op_id = running.request.op_id.filter(|_| row.fingerprint.is_some() || recall.keeping == Keeping::Plain);
    recall.fingerprint = row.fingerprint;
    add_local_copies(cx, partition, &row.key, op_id, &mut recall.found)?;
    for node in recall.awaited.iter() {
        cx.send(
            node,
            partition,
            Body::Read { ticket, key: row.key.clone(), scope: Scope::Text, shortcut: None, op_id },
        );
    }
    running.asked_us = cx.now.mono_us;
    running.wake_us = cx.now.mono_us + running.remaining_us(cx) / 2;
    continue_recall(cx, ticket, running, recall)
}

/// Returns the responsive members that the first round has not asked.
fn other_members(cx: &RequestContext, partition: Partition, recall: &Recall) -> impl Iterator<Item = NodeId> {
    let is_unasked = |node: NodeId| node != cx.options.me && !recall.witnesses.contains(node);
    let answers = |node: NodeId| cx.view.is_up(node) && !cx.peers.is_unresponsive(node);
    cx.view.stand_ins(partition).filter(move |node| is_unasked(*node) && answers(*node))
}

/// Returns the round that follows one without a result.
fn next_round(cx: &RequestContext, running: &InFlightRequest, recall: &Recall) -> Option<(Keeping, Asked)> {
    let may_ask_others = || {
        !recall.reconstructed.as_ref().is_some_and(|reply| running.is_exact(reply))
            && other_members(cx, running.partition, recall).next().is_some()
    };
    match (recall.keeping, recall.asked) {
        _ if running.has_one_possible_reply() => None,
        (Keeping::Checked | Keeping::Plain, Asked::Owners) if may_ask_others() => {
            Some((recall.keeping, Asked::OtherMembers))
        }
        (Keeping::Checked | Keeping::Plain, Asked::OtherMembers) => Some((recall.keeping, Asked::OwnersAgain)),
        (Keeping::Checked, _) if recall.fingerprint.is_some() => Some((Keeping::OfVersion7, Asked::Owners)),
        _ => None,
    }
}

/// Adds the copies of a reply that this node has in the string `key`, and in the record of `op_id`.
fn add_local_copies(
    cx: &mut RequestContext,
    partition: Partition,
    key: &Key,
    op_id: Option<OpId>,
    found: &mut NewestReply,
) -> Result<(), StoreError> {
    if let Some(op_id) = op_id {
        found.add(cx.replica.kept_reply(cx.overlay, partition, op_id)?);
    }
    found.add_hints(&cx.hints.of_key(cx.overlay, partition, key)?);
    if cx.view.is_owner(partition, cx.options.me) {
        found.add_rows(&cx.replica.read(cx.overlay, key, &Scope::Text)?);
    }
    Ok(())
}

/// Ends the search, unless a node whose answer matters has yet to give it.
pub(in crate::node::coordinator) fn continue_recall(
    cx: &mut RequestContext,
    ticket: Ticket,
    running: Box<InFlightRequest>,
    mut recall: Box<Recall>,
) -> Step {
    if !recall.awaited.iter().any(|node| recall.found.is_missing() || recall.witnesses.contains(node)) {
        if let Some(round) = next_round(cx, &running, &recall).filter(|_| recall.found.is_missing()) {
            (recall.keeping, recall.asked) = round;
            return recall_reply(cx, running, recall);
        }
        return finish_recall(cx, running, *recall);
    }
    Ok(running.wait_in(Stage::Recalling(recall), ticket))
}

/// Continues after a round whose answers are overdue. The search ends if the round asked the owners, and continues
/// if it asked the other members.
pub(in crate::node::coordinator) fn stop_awaiting_recall(
    cx: &mut RequestContext,
    ticket: Ticket,
    running: Box<InFlightRequest>,
    mut recall: Box<Recall>,
) -> Step {
    if recall.asked != Asked::OtherMembers {
        return finish_recall(cx, running, *recall);
    }
    recall.awaited = NodeSet::default();
    continue_recall(cx, ticket, running, recall)
}

/// Answers a duplicate with the first attempt's reply, or reports that no reachable node has that reply.
pub(in crate::node::coordinator) fn finish_recall(
    cx: &mut RequestContext,
    mut running: Box<InFlightRequest>,
    Recall { reconstructed, fingerprint, found, recovered, .. }: Recall,
) -> Step {
    let recorded = found.value().filter(|value| fingerprint.is_some() && value.len() <= CARRIED_BYTES_MAX);
    let result = match found.decode(fingerprint).map(|first| first.result) {
        Some(Ok(reply)) => match recovered.zip(recorded) {
            // The recovery reads the string next, even if this node is down by then. As in a first attempt, the string goes
            // ahead of the pop and only the pop is awaited, because a full disk refuses the string.
            Some((payload, value)) => {
                if let Some(row) = ReplyRow::of(&running.request, None, cx.view)
                    && !running.has_expired(cx)
                {
                    let delta = reply_delta(cx, &running, &row.key, value)?;
                    let owner = cx.view.is_owner(running.partition, cx.options.me);
                    if store_locally(cx, &running, &delta, owner)? {
                        running.first_reply = Some(FirstReply::Restored(Arc::new(delta)));
                        send_reply_to_holders(cx, &running);
                        return Ok(Next::Replicate(running, payload, reply, Corrections::forbidden()));
                    }
                }
                Err(RequestError::ReplyLost)
            }
            None => Ok(reply),
        },
        Some(Err(error @ RequestError::Invalid(Invalid::IdReused))) => Err(error),
        _ => reconstructed.filter(|reply| running.is_exact(reply)).ok_or(RequestError::ReplyLost),
    };
    Ok(Next::Finish(running, result))
}
