//! Keeps replies as the released nodes expect, until the cluster is finalized at version 10.
//!
//! If a node has chosen a write's ID, those nodes keep and seek its reply only in memory, and use messages of their own for that.

use super::first_reply::add_local_copies;
use crate::data::id::{NodeId, OpId, Partition};
use crate::node::coordinator::context::RequestContext;
use crate::node::coordinator::request::Payload;
use crate::node::replies::{NewestReply, ReplyRow};
use crate::ring::capability::Capability;
use crate::ring::view::View;
use crate::storage::StoreError;
use crate::wire::carriers::first_reply::ReplyCopy;
use crate::wire::levels::{LevelBody, ReleasedReply};
use crate::wire::message::Ticket;

pub(super) fn needs_messages(view: &View) -> bool {
    !view.has(Capability::RecordedReplies)
}

/// Returns true if a released node would keep a reply that `payload` carries in memory. It would take an increment whose ID goes to
/// disk for a pop, and forget that a tally contains it.
pub(super) fn can_carry(payload: &Payload) -> bool {
    matches!(payload, Payload::Delta(delta) if !delta.remember)
}

/// Keeps a reply in memory, and returns the message that makes another node do the same.
pub(super) fn keep(cx: &mut RequestContext, op_id: OpId, copy: ReplyCopy) -> Box<ReleasedReply> {
    cx.replica.recent.replies.insert(op_id, copy.clone(), cx.now.mono_us);
    Box::new(ReleasedReply::Keep { op_id, copy })
}

/// Answers a node that seeks a reply. That node may not know yet that the cluster is finalized, so the answer covers every place.
pub(in crate::node::coordinator) fn answer(
    cx: &mut RequestContext,
    (from, partition, ticket): (NodeId, Partition, Ticket),
    op_id: OpId,
) -> Result<(), StoreError> {
    let (key, mut found) = (ReplyRow::key_in(partition, op_id, cx.view), NewestReply::default());
    add_local_copies(cx, partition, &key, Some(op_id), &mut found)?;
    let answer = ReleasedReply::Found { ticket, copy: found.into_copy() };
    cx.out.send_level(from, partition, LevelBody::ReleasedReply(answer));
    Ok(())
}
