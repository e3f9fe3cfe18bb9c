//! Passes the context digests of reads (`replica::context_digest`) between the shard and its host.
//!
//! A digest travels in the frame of its [`Body::Read`]. It is only a shortcut: an owner that gets none, or has another
//! context, compares the rows.

use super::{Shard, reply};
use crate::data::id::{NodeId, Partition};
use crate::node::io::Outbox;
use crate::wire::message::{Body, Reading, Rows, Ticket};
use crate::wire::peer_frame::ReadContext;

/// The digests of the latest frame that had any, sorted by ticket, with the frame's sender.
pub(super) type ReceivedContexts = Option<(NodeId, Vec<ReadContext>)>;

impl Shard {
    /// Returns the context digest to send along with a message of this shard, if there is one.
    pub(crate) fn read_context(&self, body: &Body) -> Option<ReadContext> {
        let Body::Read { ticket, digest: Some(_), .. } = body else { return None };
        Some(ReadContext { ticket: *ticket, digest: self.coordinator.read_context(*ticket)? })
    }

    /// Accepts the context digests of a frame from `from`. Call it before handling the frame's messages.
    pub(crate) fn receive_contexts(&mut self, from: NodeId, mut contexts: Vec<ReadContext>) {
        if !contexts.is_empty() {
            contexts.sort_unstable_by_key(|context| context.ticket);
            self.received_contexts = Some((from, contexts));
        }
    }

    /// Returns the context digest with which this shard would confirm a read of the partition.
    pub(crate) fn context_digest(&mut self, partition: Partition) -> Option<u128> {
        self.replica.context_digest(partition).filter(|_| self.view.is_holder(partition, self.options.me))
    }

    /// Returns true if the read with this ticket came with the digest of this replica's causal context.
    pub(crate) fn can_confirm(&mut self, from: NodeId, partition: Partition, ticket: Ticket) -> bool {
        let received = self.received_contexts.as_ref().filter(|(sender, _)| *sender == from);
        let theirs = received.and_then(|(_, contexts)| {
            Some(contexts[contexts.binary_search_by_key(&ticket, |context| context.ticket).ok()?].digest)
        });
        theirs.is_some() && theirs == self.context_digest(partition)
    }

    /// Replies "same" and returns true if the coordinator `from` has read its rows under this replica's causal context.
    pub(super) fn confirm_read(
        &mut self,
        from: NodeId,
        partition: Partition,
        ticket: Ticket,
        out: &mut Outbox,
    ) -> bool {
        if !self.can_confirm(from, partition, ticket) {
            return false;
        }
        self.stats.add("reads_confirmed_by_context_total", 1);
        let novice = self.replica.loaded(partition).is_none_or(|state| state.novice || state.tail_lost);
        let result = Ok(Reading { rows: Rows::Same, op_known: None, novice, mixed: false });
        reply(out, from, partition, Body::ReadReply { ticket, result });
        true
    }
}
