//! Lets an owner keep the writes that its reads find in hints.
//!
//! A hint goes only to the owner for which it was stored, and anti-entropy brings a write only from an owner that has it. While
//! the other owners are unreachable, the last one would thus count a hinted increment in `GET`, but not in `INCR`.

use super::Shard;
use crate::data::clock::Now;
use crate::data::id::{NodeId, Partition};
use crate::node::effects::Effects;
use crate::node::replica::Overlay;
use crate::storage::StoreError;
use crate::wire::message::{Reading, Role, Rows, Ticket};

impl Shard {
    /// Stores the hinted writes in `reading` that this owner lacks, as if they had been handed off just before that reply.
    pub(super) fn keep_hinted_writes(
        &mut self,
        now: Now,
        (from, partition, ticket): (NodeId, Partition, Ticket),
        reading: &Reading,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        let Rows::Hinted { deltas } = &reading.rows else { return Ok(()) };
        // Unlike a handoff, a reply is admitted from any epoch, so only its request shows that it is recent.
        let reader = self.coordinator.reader_of_hints(from, ticket);
        let Some(reader) = reader.filter(|_| self.view.is_owner(partition, self.options.me)) else { return Ok(()) };
        // A retry stores its own earlier attempt, but only after it has checked that attempt's TTL generation.
        let retried = reader.op_id;
        for delta in deltas.iter().filter(|delta| retried.is_none() || delta.op_id != retried) {
            // A write whose entries this owner knows to be removed is needed too, because it may remove older ones.
            let seen = &self.replica.state(overlay, partition)?.seen;
            let is_missing = delta.mutations.iter().any(|mutation| !seen.contains(mutation.dot));
            if is_missing && (self.has_room || delta.only_removes()) {
                // The fallback node keeps its hint, so a refusal loses nothing.
                let _ = self.replicate(now, partition, delta, Role::OwnerOfHint, overlay, out)?;
            }
        }
        Ok(())
    }
}
