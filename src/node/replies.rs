//! Keeps the reply to a write under its operation ID, so that a retry gets the same reply.
//!
//! A reply is kept in one of two places, and a retry reads both with one message.
//!
//! - The **record** of the operation ID holds a small reply, which travels in the write's delta and in log pages. The record is on disk if the ID is,
//!   and otherwise in memory ([`RecentReplies`]), because a node retries for its client only within the request's timeout.
//! - Any other reply is an expiring **string** in a reserved namespace, in the partition of the written key ([`ReplyRow`]). It is
//!   replicated, repaired, moved and collected like any other value.

use std::collections::{BTreeMap, VecDeque};
use std::sync::LazyLock;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::io::ShardOptions;
use super::removal_notes::Removed;
use super::replica::{DotAllocator, RECENT_US};
use super::types::mutations::Mutations;
use super::{migrate, write_fingerprint};
use crate::data::clock::Stamp;
use crate::data::failure::Invalid;
use crate::data::id::{Dot, Namespace, OpId, Partition};
use crate::data::mutation::{Delta, Mutation};
use crate::data::object::Object;
use crate::data::op::{Condition, Key, Op, Reply, Request, RequestError, SetExpiry};
use crate::data::path::{Component, Path};
use crate::data::row::{Generation, Put, Row};
use crate::ring::slot::{SLOTS, slot, slots_of};
use crate::ring::view::View;
use crate::wire::codec;
use crate::wire::serial::Place;

/// The namespace of stored replies and removal notes. No client can name it, and no scan lists it.
pub(crate) const REPLIES: Namespace = Namespace::RESERVED;

/// A reply is stored if it exceeds the limit for values by at most this much, so that a retried pop always gets its
/// element. The retry of a write with a larger reply is recognized, but reports an unknown outcome.
const FRAMING_BYTES: u64 = 1_024;

/// The memory of one shard for recent replies, and the share of it that each reply needs besides its own bytes.
const RECENT_BYTES_MAX: usize = 8 << 20;
const RECENT_ENTRY_BYTES: usize = 128;

/// For each slot, a number whose decimal digits hash to that slot.
static SLOT_TAGS: LazyLock<Vec<u32>> = LazyLock::new(|| {
    let (mut tags, mut left, mut tag) = (vec![0; usize::from(SLOTS)], SLOTS, 0_u32);
    while left > 0 {
        tag += 1;
        let entry = &mut tags[usize::from(slot(tag.to_string().as_bytes()))];
        if *entry == 0 {
            (*entry, left) = (tag, left - 1);
        }
    }
    tags
});

/// The result of a write's first attempt. It is encoded by position with the first byte 7, and is part of the store format.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct StoredReply {
    pub result: Result<Reply, RequestError>,
    pub unchanged: bool,
    /// The write's place, if it was serial.
    pub place: Option<Place>,
}

impl StoredReply {
    /// Returns the encoded reply, followed by `fingerprint` if there is one.
    pub fn encode(&self, fingerprint: Option<u64>, options: &ShardOptions) -> Bytes {
        let encode = |reply: &Self| {
            fingerprint.map_or_else(|| codec::encode_revised(reply), |own| codec::encode_revised(&(reply, own)))
        };
        let value = encode(self);
        if value.len() as u64 <= options.value_size_max + FRAMING_BYTES {
            return value;
        }
        encode(&Self { result: Err(RequestError::ReplyLost), ..*self })
    }

    /// Like [`Self::encode`], followed by the elements that the write has `popped`, if there are any.
    pub(super) fn encode_with(&self, fingerprint: Option<u64>, popped: &[Removed], options: &ShardOptions) -> Bytes {
        let whole = fingerprint.filter(|_| !popped.is_empty()).map(|own| codec::encode_revised(&(self, own, popped)));
        if let Some(whole) = whole.filter(|whole| whole.len() as u64 <= options.value_size_max + FRAMING_BYTES) {
            return whole;
        }
        let value = self.encode(fingerprint, options);
        // Encoded values are joined without their version byte.
        if popped.is_empty() { value } else { [&value[..], &codec::encode_revised(&popped)[1..]].concat().into() }
    }

    /// Decodes a reply, and the `T` that follows it.
    pub fn decode_with<T: DeserializeOwned>(value: &[u8]) -> Option<(Self, T)> {
        match codec::is_revised(value) {
            true => codec::decode_revised(value, codec::MESSAGE_BYTES_MAX).ok(),
            false => migrate::replies::decode_with(value),
        }
    }

    /// Decodes a reply with its fingerprint and its popped elements.
    pub fn decode_whole(value: &[u8]) -> Option<(Self, u64, Vec<Removed>)> {
        let plain = Self::decode_with(value).map(|(reply, first)| (reply, first, Vec::new()));
        plain.or_else(|| Self::decode_with(value).map(|(reply, (first, popped))| (reply, first, popped)))
    }

    /// Decodes the reply for the write with this `fingerprint`. The reply to another write becomes a refusal.
    pub fn decode(value: &[u8], fingerprint: Option<u64>) -> Option<Self> {
        let Some(own) = fingerprint else { return Self::decode_with(value).map(|(reply, ())| reply) };
        let (reply, first, _) = Self::decode_whole(value)?;
        Some(if first == own {
            reply
        } else {
            Self { result: Err(Invalid::IdReused.into()), unchanged: true, place: None }
        })
    }
}

/// The string that stores the reply to one write.
pub(crate) struct ReplyRow {
    pub key: Key,
    /// A hash of the write, which tells its retries from other writes under its ID.
    pub fingerprint: Option<u64>,
}

impl ReplyRow {
    /// Returns the row for `request`, unless that has no operation ID. `if_equal` is the argument of `SET ... IFEQ`.
    pub fn of(request: &Request, if_equal: Option<&Bytes>, view: &View) -> Option<Self> {
        let fingerprint = Some(write_fingerprint::of(request, if_equal));
        Some(Self { key: Self::key_of(request, view)?, fingerprint })
    }

    /// Returns the key of the row for `request`.
    pub fn key_of(request: &Request, view: &View) -> Option<Key> {
        Some(Self::key_in(view.partition_of(&request.key.bytes), request.op_id?, view))
    }

    /// Replicas recognize an ID anywhere in its partition, so a write to any key there must find the same row.
    pub fn key_in(partition: Partition, op_id: OpId, view: &View) -> Key {
        reserved_key(*slots_of(partition, view.layout.partitions).start(), &[&op_id.0])
    }

    /// Returns the write that stores `reply` for as long as `request` may be retried.
    pub fn store(&self, reply: &StoredReply, request: &Request, options: &ShardOptions, wall_ms: u64) -> Op {
        let (value, expiry) =
            (reply.encode(self.fingerprint, options), SetExpiry::At(until_ms(request, options, wall_ms)));
        Op::Set { value, expiry, condition: Condition::Always, old: false }
    }

    /// Returns a row that stands for a reply from the record of an operation ID. It answers a retry, and is never stored.
    pub fn of_record((stamp, value): (Stamp, Bytes)) -> (Path, Row) {
        let put = Put::Register { stamp, life: Generation(0), deadline_ms: None, payload: Some(value) };
        let dot = Dot { incarnation: stamp.incarnation, counter: 0 };
        (Path::new(Component::Register, Bytes::new()), Row::born(put, dot, &[]))
    }

    /// Decodes the result of a `GET` of the row's key.
    pub fn read(&self, result: &Result<Reply, RequestError>) -> Option<StoredReply> {
        let Ok(Reply::Value(Some(value))) = result else { return None };
        StoredReply::decode(value, self.fingerprint)
    }
}

/// Returns the key in the reserved namespace that lies in `slot`, and whose name consists of `parts`.
pub(super) fn reserved_key(slot: u16, parts: &[&[u8]]) -> Key {
    let (tag, length) = (SLOT_TAGS[usize::from(slot)], parts.iter().map(|part| part.len()).sum::<usize>());
    // A vector without spare capacity becomes `Bytes` without another allocation.
    let mut bytes = Vec::with_capacity(tag.ilog10() as usize + 3 + length);
    bytes.push(b'{');
    bytes.extend((0..=tag.ilog10()).rev().map(|place| b'0' + (tag / 10_u32.pow(place) % 10) as u8));
    bytes.push(b'}');
    bytes.extend(parts.iter().copied().flatten());
    Key { namespace: REPLIES, bytes: bytes.into() }
}

/// Returns the mutations that store `value` under a reserved key.
pub(super) fn expiring_string(dots: &mut DotAllocator, value: Bytes, until_ms: u64) -> Vec<Mutation> {
    let mut out = Mutations::new(dots);
    let (stamp, life) = (out.mint.stamp, out.new_generation());
    let put = Put::Register { stamp, life, deadline_ms: Some(until_ms), payload: Some(value) };
    out.put(Path::new(Component::Register, Bytes::new()), &Object::default(), put);
    out.list
}

/// Returns the time at which the stored reply to `request` expires.
pub(super) fn until_ms(request: &Request, options: &ShardOptions, wall_ms: u64) -> u64 {
    match request.op_id.filter(|_| request.remember) {
        Some(op_id) => op_id.wall_ms() + options.op_id_window_ms + options.settle_us / 1_000,
        None => wall_ms + RECENT_US / 1_000,
    }
}

/// The replies to the latest writes that a node may repeat for its client.
#[derive(Default)]
pub(crate) struct RecentReplies {
    replies: BTreeMap<OpId, (Stamp, Bytes)>,
    /// The IDs in the order of their arrival, each with the monotonic time of that arrival.
    arrivals: VecDeque<(OpId, u64)>,
    bytes: usize,
}

impl RecentReplies {
    /// Keeps an encoded reply, unless the write already has one with a later `stamp`. Drops the oldest replies if there are
    /// too many, or if their requests have ended.
    pub fn insert(&mut self, op_id: OpId, (stamp, reply): (Stamp, Bytes), now_us: u64) {
        while let Some(&(oldest, at_us)) = self.arrivals.front()
            && (self.bytes + reply.len() > RECENT_BYTES_MAX || at_us + RECENT_US < now_us)
        {
            self.arrivals.pop_front();
            self.bytes -= self.replies.remove(&oldest).map_or(0, |(_, reply)| RECENT_ENTRY_BYTES + reply.len());
        }
        match self.replies.get(&op_id) {
            Some((kept, _)) if *kept >= stamp => return,
            Some((_, replaced)) => self.bytes -= RECENT_ENTRY_BYTES + replaced.len(),
            None => self.arrivals.push_back((op_id, now_us)),
        }
        self.bytes += RECENT_ENTRY_BYTES + reply.len();
        // A slice would keep the whole frame in memory.
        self.replies.insert(op_id, (stamp, Bytes::copy_from_slice(&reply)));
    }

    pub fn get(&self, op_id: OpId) -> Option<(Stamp, Bytes)> {
        self.replies.get(&op_id).cloned()
    }
}

/// The latest of the copies of one reply that several nodes have sent.
#[derive(Default)]
pub(crate) struct NewestReply(Option<(Stamp, Bytes)>);

impl NewestReply {
    pub fn add_rows(&mut self, rows: &[(Path, Row)]) {
        for (_, row) in rows {
            if let Row::Register(register) = row {
                self.add(register.payload.clone().map(|value| (register.stamp, value)));
            }
        }
    }

    pub fn add_hints(&mut self, hints: &[Delta]) {
        for effect in hints.iter().flat_map(|delta| &delta.mutations).flat_map(|mutation| &mutation.effects) {
            if let Some(Put::Register { stamp, payload, .. }) = &effect.put {
                self.add(payload.clone().map(|value| (*stamp, value)));
            }
        }
    }

    pub fn add(&mut self, copy: Option<(Stamp, Bytes)>) {
        self.0 = self.0.take().max(copy);
    }

    pub fn value(&self) -> Option<Bytes> {
        self.0.clone().map(|(_, value)| value)
    }

    pub fn is_missing(&self) -> bool {
        self.0.is_none()
    }

    pub fn decode(self, fingerprint: Option<u64>) -> Option<StoredReply> {
        StoredReply::decode(&self.0?.1, fingerprint)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::clock::Hlc;
    use crate::data::id::Incarnation;

    #[test]
    fn recent_replies_keep_the_latest_round_within_their_memory_and_time() {
        let copy = |round, size| (Stamp { hlc: Hlc(round), incarnation: Incarnation(1) }, Bytes::from(vec![0; size]));
        let id = |number| OpId::new(number, [0; 10]);
        let mut recent = RecentReplies::default();
        [2, 3, 1].into_iter().for_each(|round| recent.insert(id(0), copy(round, round as usize), 0));
        assert_eq!(recent.get(id(0)), Some(copy(3, 3)));
        (1..=20).for_each(|number| recent.insert(id(number), copy(1, 1 << 20), 0));
        assert!(recent.get(id(0)).is_none() && recent.get(id(20)).is_some() && recent.bytes <= RECENT_BYTES_MAX);
        recent.insert(id(21), copy(1, 1), RECENT_US + 1);
        assert_eq!((recent.replies.len(), recent.bytes), (1, RECENT_ENTRY_BYTES + 1));
    }
}
