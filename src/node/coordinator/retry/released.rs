//! Serves the nodes of older releases during a rolling upgrade. They keep and seek replies with messages of their own.

use super::first_reply::add_local_copies;
use crate::data::id::{NodeId, Partition};
use crate::node::coordinator::context::RequestContext;
use crate::node::replies::{NewestReply, ReplyRow};
use crate::storage::StoreError;
use crate::wire::levels::{LevelBody, ReleasedReply};

pub(crate) fn serve_released_node(
    cx: &mut RequestContext,
    from: NodeId,
    partition: Partition,
    message: ReleasedReply,
) -> Result<(), StoreError> {
    match message {
        ReleasedReply::Keep { op_id, copy } => cx.replica.recent.replies.insert(op_id, copy, cx.now.mono_us),
        ReleasedReply::Ask { ticket, op_id } => {
            let (key, mut found) = (ReplyRow::key_in(partition, op_id, cx.view), NewestReply::default());
            add_local_copies(cx, partition, &key, Some(op_id), &mut found)?;
            let answer = ReleasedReply::Found { ticket, copy: found.into_copy() };
            cx.out.send_level(from, partition, LevelBody::ReleasedReply(answer));
        }
        ReleasedReply::Found { .. } => {}
    }
    Ok(())
}
