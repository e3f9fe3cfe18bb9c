//! One message for a batch's writes to an owner, and one for the acknowledgements that they share.
//!
//! Each write keeps a ticket, which it states as an offset from the batch's first. Any node may therefore answer a write with a
//! `Body::ReplicateAck`, or take a [`Part`] out of the batch and treat it as a message of its own.

use std::ops::Deref;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use smallvec::SmallVec;

use super::levels::{LevelBody, LevelMessage};
use super::message::{Body, Kept, PeerMessage, Refusal, Role, Ticket};
use super::shard_message::Message;
use super::together::Together;
use super::{codec, sequence};
use crate::data::id::Partition;
use crate::data::mutation::Delta;
use crate::data::op::Key;
use crate::data::shared_bytes;

/// The number of consecutive tickets that one message covers, and so its most writes.
pub(crate) const WRITES_MAX: u8 = u128::BITS as u8;

/// The bit of an offset that puts a write into the bundle of the write before it.
const CONTINUES: u8 = WRITES_MAX;

type Writes = SmallVec<[Write; 2]>;

/// Writes that the receiver stores as an owner, without an fsync. One shard coordinates all of them.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct WriteBatch {
    pub first: Ticket,
    #[serde(with = "sequence")]
    pub writes: Writes,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Write {
    offset: u8,
    pub partition: Partition,
    pub delta: EncodedDelta,
}

/// One write of a batch, or all writes of a bundle. No node separates the writes of a part.
#[derive(Clone, Copy)]
pub(crate) struct Part<'a> {
    first: Ticket,
    pub writes: &'a [Write],
}

/// A delta with its encoding, which the messages to all owners share.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct EncodedDelta {
    delta: Arc<Delta>,
    encoding: Bytes,
}

/// One result for several writes of a [`WriteBatch`].
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct SharedAck {
    pub first: Ticket,
    /// The union of the writes' [`Write::bit`]s.
    pub writes: u128,
    pub result: Result<Kept, Refusal>,
}

impl WriteBatch {
    pub fn new(first: Ticket) -> Self {
        Self { first, writes: Writes::new() }
    }

    /// Adds a write. Returns false if its ticket is out of the batch's range.
    pub fn add(&mut self, ticket: Ticket, partition: Partition, delta: &EncodedDelta) -> bool {
        let Some(offset) = self.offset_of(ticket) else { return false };
        self.writes.push(Write { offset, partition, delta: delta.clone() });
        true
    }

    /// Adds all writes of `part`. Returns false, and adds none, if a ticket is out of the batch's range.
    pub fn add_part(&mut self, part: Part) -> bool {
        let earlier = self.writes.len();
        for write in part.writes {
            let Some(offset) = self.offset_of(write.ticket(part.first)) else {
                self.writes.truncate(earlier);
                return false;
            };
            self.writes.push(Write { offset: offset | (write.offset & CONTINUES), ..write.clone() });
        }
        true
    }

    fn offset_of(&self, ticket: Ticket) -> Option<u8> {
        u8::try_from(ticket.wrapping_sub(self.first)).ok().filter(|offset| *offset < WRITES_MAX)
    }

    /// Makes one part of all writes, which must belong to one partition.
    pub fn join(&mut self) -> Part<'_> {
        self.writes.iter_mut().skip(1).for_each(|write| write.offset |= CONTINUES);
        Part { first: self.first, writes: &self.writes }
    }

    #[inline]
    pub fn parts(&self) -> impl Iterator<Item = Part<'_>> {
        let parts = self.writes.chunk_by(|one, next| next.offset & CONTINUES != 0 && one.partition == next.partition);
        parts.map(|writes| Part { first: self.first, writes })
    }

    /// Removes the parts for which `keep` returns false.
    #[inline]
    pub fn retain_parts(&mut self, mut keep: impl FnMut(Part) -> bool) {
        let removed = self.parts().filter(|part| !keep(*part)).flat_map(|part| part.writes);
        let removed = removed.fold(0, |bits, write| bits | write.bit());
        if removed != 0 {
            self.writes.retain(|write| write.bit() & removed == 0);
        }
    }

    pub fn refused(&self, refusal: Refusal) -> SharedAck {
        let writes = self.writes.iter().fold(0, |bits, write| bits | write.bit());
        SharedAck { first: self.first, writes, result: Err(refusal) }
    }
}

impl Part<'_> {
    pub fn partition(self) -> Partition {
        self.writes[0].partition
    }

    pub fn is_bundle(self) -> bool {
        self.writes.len() > 1
    }

    /// Returns the part as a message of its own.
    pub fn alone(self) -> Message {
        match self.writes {
            [write] => write.alone(self.first).into(),
            writes => {
                Together::message(self.partition(), writes.iter().map(|write| write.alone(self.first).body).collect())
            }
        }
    }
}

impl Write {
    pub fn bit(&self) -> u128 {
        1 << (self.offset & !CONTINUES)
    }

    pub fn ticket(&self, first: Ticket) -> Ticket {
        first.wrapping_add((self.offset & !CONTINUES).into())
    }

    /// Returns the write as a message of its own.
    pub fn alone(&self, first: Ticket) -> PeerMessage {
        let body = Body::Replicate {
            ticket: self.ticket(first),
            delta: self.delta.delta.clone(),
            role: Role::Owner,
            sync: false,
        };
        PeerMessage { partition: self.partition, body }
    }
}

impl SharedAck {
    pub fn tickets(&self) -> impl Iterator<Item = Ticket> {
        let offsets = (0..u128::BITS - self.writes.leading_zeros()).filter(|offset| (self.writes >> *offset) & 1 == 1);
        offsets.map(|offset| self.first.wrapping_add(offset.into()))
    }
}

impl Message {
    #[inline]
    pub fn write_batch_mut(&mut self) -> Option<&mut WriteBatch> {
        if let LevelBody::Writes(batch) = self.bodies_mut().1? { Some(batch) } else { None }
    }

    /// Returns the single writes or acknowledgements for which the message stands, if it joins several.
    pub fn singles(&self) -> Vec<PeerMessage> {
        match self.level() {
            Some(LevelBody::Writes(batch)) => batch.writes.iter().map(|write| write.alone(batch.first)).collect(),
            Some(LevelBody::Acknowledged(ack)) => {
                let bodies = ack.tickets().map(|ticket| Body::ReplicateAck { ticket, result: ack.result.clone() });
                bodies.map(|body| PeerMessage { partition: self.partition(), body }).collect()
            }
            Some(LevelBody::Together(together)) => {
                let single = |body: &Body| PeerMessage { partition: self.partition(), body: body.clone() };
                together.bodies.iter().map(single).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Moves the writes that belong to another group than this message into a new one, which may have to be split again. For
    /// example, a receiver's lanes need not divide the partitions as the sender's do.
    #[inline]
    pub fn split_off_others<G: PartialEq>(&mut self, group_of: impl Fn(Partition) -> G) -> Option<Self> {
        let partition = self.partition();
        let (batch, group) = (self.write_batch_mut()?, group_of(partition));
        let partition = batch.writes.iter().map(|write| write.partition).find(|other| group_of(*other) != group)?;
        let (own, writes): (Writes, Writes) =
            batch.writes.drain(..).partition(|write| group_of(write.partition) == group);
        batch.writes = own;
        Some(LevelMessage { partition, body: LevelBody::Writes(WriteBatch { first: batch.first, writes }) }.into())
    }
}

impl EncodedDelta {
    /// `keep` provides the memory for the encoding.
    pub fn new(delta: Arc<Delta>, keep: impl FnMut(&[u8]) -> Bytes) -> Self {
        Self { encoding: codec::encode_with(&*delta, keep), delta }
    }
}

impl Deref for EncodedDelta {
    type Target = Delta;

    fn deref(&self) -> &Delta {
        &self.delta
    }
}

impl Serialize for EncodedDelta {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.encoding)
    }
}

/// The key is a slice of the frame, like the values. An owner keeps neither once it has stored the write.
impl<'de> Deserialize<'de> for EncodedDelta {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        struct Name(#[serde(deserialize_with = "shared_bytes::payload")] Bytes);
        let encoding = shared_bytes::payload(deserializer)?;
        let (namespace, Name(bytes), op_id, remember, made, basis, mutations) =
            codec::decode(&encoding, usize::MAX).map_err(<D::Error as serde::de::Error>::custom)?;
        let delta = Arc::new(Delta { key: Key { namespace, bytes }, op_id, remember, made, basis, mutations });
        Ok(Self { delta, encoding })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::clock::Hlc;
    use crate::data::id::OpId;
    use crate::wire::peer_frame::{MessageBatch, PeerFrame};

    #[test]
    fn each_write_reaches_its_lane_and_is_refused_under_its_own_ticket() {
        let (key, op_id) = (Key::new("k"), Some(OpId::new(3, [4; 10])));
        let delta = Arc::new(Delta { key, op_id, remember: true, made: Hlc(5), basis: None, mutations: Vec::new() });
        let (mut batch, delta) = (WriteBatch::new(300), EncodedDelta::new(delta, Bytes::copy_from_slice));
        let added =
            [300, 301, 299, 305, 427, 428].map(|ticket: u16| batch.add(ticket.into(), Partition(ticket), &delta));
        assert_eq!(added, [true, true, false, true, true, false]);
        let sent = Message::from(LevelMessage { partition: Partition(300), body: LevelBody::Writes(batch) });
        let frame = PeerFrame::from(MessageBatch { epoch: 1, messages: vec![sent.clone()], traced: Vec::new() });
        let mut rest = PeerFrame::decode_shared(&frame.encode(), usize::MAX).unwrap().into_batch().messages.pop();
        assert_eq!(rest, Some(sent));
        let mut lanes = Vec::new();
        while let Some(mut message) = rest {
            rest = message.split_off_others(|partition| partition.0 % 3);
            let refusal = message.refused("n", Refusal::Syncing).unwrap();
            let Some(LevelBody::Acknowledged(ack)) = refusal.level() else { panic!("{refusal:?}") };
            lanes.push((refusal.partition().0 % 3, Vec::from_iter(ack.tickets())));
        }
        assert_eq!(lanes, [(0, vec![300]), (1, vec![301, 427]), (2, vec![305])]);
    }

    #[test]
    fn a_bundle_enters_and_leaves_a_batch_whole() {
        let (key, made) = (Key::new("k"), Hlc(5));
        let delta = Arc::new(Delta { key, op_id: None, remember: false, made, basis: None, mutations: Vec::new() });
        let (mut batch, delta) = (WriteBatch::new(100), EncodedDelta::new(delta, Bytes::copy_from_slice));
        for (tickets, fits) in [(100..101, true), (101..104, true), (227..229, false), (226..228, true)] {
            let mut bundle = WriteBatch::new(tickets.start);
            tickets.for_each(|ticket| assert!(bundle.add(ticket, Partition(1), &delta)));
            assert_eq!(batch.add_part(bundle.join()), fits);
        }
        let mut batch: WriteBatch = codec::decode(&codec::encode(&batch), usize::MAX).unwrap();
        assert_eq!(Vec::from_iter(batch.writes.iter().map(|write| write.offset)), [0, 1, 130, 131, 126, 255]);
        assert_eq!(Vec::from_iter(batch.parts().map(|part| part.alone().data_bodies().len())), [1, 3, 2]);
        batch.retain_parts(|part| part.writes.len() != 3);
        assert_eq!(Vec::from_iter(batch.refused(Refusal::Syncing).tickets()), [100, 226, 227]);
    }
}
