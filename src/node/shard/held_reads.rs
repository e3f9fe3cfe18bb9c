//! Holds a peer's read back while this owner has accepted a serial write to its key, but has not heard the decision.
//!
//! The leader may have acknowledged that write, so a read that promises an age must not count an owner without it.

use super::Shard;
use crate::data::clock::Now;
use crate::data::id::{Incarnation, NodeId};
use crate::node::io::Outbox;
use crate::node::replica::Turn;
use crate::storage::StoreError;
use crate::wire::message::{Body, PeerMessage};

/// The most reads that one shard holds, and the longest wait. A read beyond either limit gets no reply.
const HELD_MAX: usize = 1_024;
const HELD_US_MAX: u64 = 3_000_000;

pub(super) struct HeldRead {
    from: NodeId,
    message: PeerMessage,
    /// The serial position that the replica must reach.
    position: u64,
    until_us: u64,
}

impl Shard {
    /// Answers a [`Body::Read`] as soon as the replica has the serial writes that are undecided at this moment.
    pub(super) fn read_when_decided(
        &mut self,
        now: Now,
        from: NodeId,
        message: PeerMessage,
        turn: &mut Turn,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        let Some(position) = self.awaited_position(&message) else {
            return self.handle_message(now, from, message, turn, out);
        };
        if self.held_reads.len() < HELD_MAX {
            self.held_reads.push(HeldRead { from, message, position, until_us: now.mono_us + HELD_US_MAX });
        }
        Ok(())
    }

    pub(super) fn release_reads(&mut self, now: Now, turn: &mut Turn, out: &mut Outbox) -> Result<(), StoreError> {
        for read in std::mem::take(&mut self.held_reads) {
            let applied = self.replica.state(turn, read.message.partition)?.seen.upto(Incarnation::SERIAL);
            if applied >= read.position || self.awaited_position(&read.message).is_none() {
                self.handle_message(now, read.from, read.message, turn, out)?;
            } else if now.mono_us < read.until_us {
                self.held_reads.push(read);
            }
        }
        Ok(())
    }

    fn awaited_position(&self, PeerMessage { partition, body }: &PeerMessage) -> Option<u64> {
        let Body::Read { key, .. } = body else { return None };
        self.serial.undecided_position(*partition, key)
    }
}
