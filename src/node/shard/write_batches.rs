//! Stores a coordinator's batch of writes. The writes with nothing to report share an acknowledgement.

use super::{Shard, reply};
use crate::data::clock::Now;
use crate::data::id::{NodeId, Partition};
use crate::node::effects::Effects;
use crate::node::injected_bugs::InjectedBug;
use crate::node::lane::DISK_LOW;
use crate::node::replica::Overlay;
use crate::storage::StoreError;
use crate::wire::levels::LevelBody;
use crate::wire::message::{Body, Counted, Kept, Refusal, Role};
use crate::wire::write_batch::{SharedAck, WriteBatch};

impl Shard {
    /// Handles each write as if it had come alone. `address` is a partition of the sender's shard.
    pub(super) fn handle_writes(
        &mut self,
        now: Now,
        (from, address): (NodeId, Partition),
        WriteBatch { first, writes }: WriteBatch,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        let is_fenced = self.fences.refuses(&self.view, from);
        // An empty report about replaced entries overrides what other owners say, so it differs from no report.
        let (mut with_report, mut without_report) = (0, 0);
        for write in writes {
            let (partition, delta) = (write.partition, &*write.delta);
            let result = if !self.has_room && !delta.only_removes() {
                Err(Refusal::Busy { cause: DISK_LOW.into() })
            } else if is_fenced
                || partition.0 >= self.view.layout.partitions
                || self.undecided_for(now, &delta.key).is_some()
            {
                self.handle_message(now, from, Box::new(write.alone(first)), overlay, out)?;
                continue;
            } else {
                let result = self.replicate(now, partition, delta, Role::Owner, overlay, out)?;
                self.pass_early_reply(now, partition, delta, overlay, out)?;
                result
            };
            match result {
                Ok(Kept { newer: None, strays: None, counted: None, .. }) => without_report |= write.bit(),
                Ok(Kept { newer: None, strays: None, counted: Some(counted), .. })
                    if counted.is_nothing() && counted.incarnation == self.replica.incarnation =>
                {
                    with_report |= write.bit();
                }
                _ if self.options.planted == InjectedBug::ExceptionsAcknowledged => without_report |= write.bit(),
                result => reply(out, from, partition, Body::ReplicateAck { ticket: write.ticket(first), result }),
            }
        }
        for (writes, counted) in
            [(with_report, Some(Counted::nothing(self.replica.incarnation))), (without_report, None)]
        {
            if writes != 0 {
                let result = Ok(Kept { fsynced: false, newer: None, strays: None, counted });
                out.send_level(from, address, LevelBody::Acknowledged(SharedAck { first, writes, result }));
            }
        }
        Ok(())
    }
}
