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

/// The most writes that an owner takes from one reply, so that its lane does not stall. Later reads take the rest.
const WRITES_MAX: usize = 256;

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
        if !self.view.is_owner(partition, self.options.me) || !self.coordinator.merges_hints_of(from, ticket) {
            return Ok(());
        }
        let state = self.replica.state(overlay, partition)?;
        let missing = deltas.iter().filter(|delta| delta.mutations.iter().any(|mutation| !state.knows(mutation.dot)));
        for delta in missing.take(WRITES_MAX).collect::<Vec<_>>() {
            // The fallback node keeps its hint, so a refusal loses nothing.
            let _ = self.replicate(now, partition, delta, Role::OwnerOfHint, overlay, out)?;
        }
        Ok(())
    }
}
