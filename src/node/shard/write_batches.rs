//! Stores a coordinator's batch of writes. The writes with nothing to report share an acknowledgement.

use super::{Shard, reply};
use crate::data::clock::Now;
use crate::data::failure::Busy;
use crate::data::id::{NodeId, Partition};
use crate::node::effects::Effects;
use crate::node::injected_bugs::InjectedBug;
use crate::node::io::Traffic;
use crate::node::replica::Overlay;
use crate::storage::StoreError;
use crate::wire::levels::LevelBody;
use crate::wire::message::{Body, Counted, Kept, Refusal, Role, Ticket};
use crate::wire::together::Together;
use crate::wire::write_batch::{Part, SharedAck, WriteBatch};

impl Shard {
    /// Handles each part as if it had come alone. `address` is a partition of the sender's shard.
    pub(super) fn handle_writes(
        &mut self,
        now: Now,
        (from, address): (NodeId, Partition),
        batch: WriteBatch,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        let (first, is_fenced) = (batch.first, self.fences.refuses(&self.view, from));
        // An empty report about replaced entries overrides what other owners say, so it differs from no report.
        let (mut with_report, mut without_report) = (0, 0);
        for part in batch.parts() {
            let partition = part.partition();
            if !self.has_room && !part.writes.iter().all(|write| write.delta.only_removes())
                || is_fenced
                || partition.0 >= self.view.layout.partitions
                || part.writes.iter().any(|write| self.undecided_for(now, &write.delta.key).is_some())
            {
                self.handle_part(now, (from, first), part, overlay, out)?;
                continue;
            }
            for write in part.writes {
                let result = self.replicate(now, partition, &write.delta, Role::Owner, overlay, out)?;
                self.pass_early_reply(now, partition, &write.delta, overlay, out)?;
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

    /// Handles a part that may have to wait or be refused.
    fn handle_part(
        &mut self,
        now: Now,
        (from, first): (NodeId, Ticket),
        part: Part,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        let alone = part.alone();
        if !self.has_room && alone.grows() {
            let refusal = alone.refused("", Refusal::Busy { cause: Busy::DiskFull });
            refusal.into_iter().for_each(|refusal| out.send(from, Traffic::Foreground, refusal));
            Ok(())
        } else if let [write] = part.writes {
            self.handle_message(now, from, Box::new(write.alone(first)), overlay, out)
        } else {
            let together = Together { bodies: alone.data_bodies().to_vec(), increments: None };
            self.handle_together(now, (from, part.partition()), together, overlay, out)
        }
    }
}
