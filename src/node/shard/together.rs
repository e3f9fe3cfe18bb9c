//! Handles the writes of a bundle, or their acknowledgements, in one event.

use super::{Shard, reply};
use crate::data::clock::Now;
use crate::data::failure::Busy;
use crate::data::id::{NodeId, Partition};
use crate::node::effects::Effects;
use crate::node::replica::Overlay;
use crate::storage::StoreError;
use crate::wire::message::{Body, PeerMessage, Refusal};
use crate::wire::together::Together;

impl Shard {
    /// Handles each message as if it had come alone. The acknowledgements of writes share a message too.
    pub(super) fn handle_together(
        &mut self,
        now: Now,
        (from, partition): (NodeId, Partition),
        Together { bodies, increments }: Together,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        if let Some(increments) = increments {
            self.handle_increments(now, from, partition, &increments, overlay)?;
        }
        let Some(bodies) = self.pass_together(now, (from, partition), bodies) else { return Ok(()) };
        let earlier = bodies.iter().any(Body::is_write).then(|| out.set_aside());
        for body in bodies {
            let message = PeerMessage { partition, body };
            if self.has_room || !message.body.grows() {
                self.handle_message(now, from, Box::new(message), overlay, out)?;
            } else if let Some(refusal) = message.refused("", Refusal::Busy { cause: Busy::DiskFull }) {
                reply(out, from, partition, refusal.body);
            }
        }
        earlier.into_iter().for_each(|earlier| out.send_together(earlier, partition));
        Ok(())
    }
}
