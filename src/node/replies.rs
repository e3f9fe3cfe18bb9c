//! Stores the reply to a write under its operation ID, so that a retry gets the same reply.
//!
//! A reply is an expiring string in a reserved namespace, in the slot of the written key. It is therefore replicated,
//! repaired, moved and collected like any other value.

use std::sync::LazyLock;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::io::ShardOptions;
use super::replica::{DotAllocator, RECENT_US};
use super::types::mutations::Mutations;
use crate::data::clock::Stamp;
use crate::data::id::Namespace;
use crate::data::mutation::{Delta, Mutation};
use crate::data::object::Object;
use crate::data::op::{Condition, Key, Op, Reply, Request, RequestError, SetExpiry};
use crate::data::path::{Component, Path, key_hash};
use crate::data::row::{Put, Row};
use crate::ring::slot::{SLOTS, slot};
use crate::wire::codec;
use crate::wire::serial::Place;

/// The namespace of stored replies. No client can name it, and no scan lists it.
pub(crate) const REPLIES: Namespace = Namespace(u16::MAX);

/// A reply is stored if it exceeds the limit for values by at most this much, so that a retried pop always gets its
/// element. The retry of a write with a larger reply is recognized, but reports an unknown outcome.
const FRAMING_BYTES: u64 = 1_024;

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

/// The result of a write's first attempt. It is encoded by position, and is part of the store format.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct StoredReply {
    pub result: Result<Reply, RequestError>,
    pub unchanged: bool,
    /// The write's place, if it was serial.
    pub place: Option<Place>,
}

/// Returns the key under which the reply to `request` is stored, or `None` if the request has no operation ID.
pub(crate) fn reply_key(request: &Request) -> Option<Key> {
    let tag = format!("{{{}}}", SLOT_TAGS[usize::from(slot(&request.key.bytes))]);
    let bytes = [tag.as_bytes(), &request.op_id?.0, &key_hash(&request.key).to_be_bytes()].concat();
    Some(Key { namespace: REPLIES, bytes: bytes.into() })
}

/// Returns the error for a retry of an applied write whose reply is not known.
pub(crate) fn reply_lost() -> RequestError {
    RequestError::Timeout { needed: 0, got: 0, missing: vec!["the reply to the first attempt".into()], mutation: true }
}

impl StoredReply {
    /// Returns the write that stores this reply for as long as `request` may be retried.
    pub fn store(&self, request: &Request, options: &ShardOptions, wall_ms: u64) -> Op {
        let (value, until_ms) = self.encode(request, options, wall_ms);
        Op::Set { value, expiry: SetExpiry::At(until_ms), condition: Condition::Always, old: false }
    }

    /// Returns the mutations that have the effect of [`StoredReply::store`].
    pub fn mutations(
        &self,
        dots: &mut DotAllocator,
        request: &Request,
        options: &ShardOptions,
        wall_ms: u64,
    ) -> Vec<Mutation> {
        let (value, until_ms) = self.encode(request, options, wall_ms);
        let mut out = Mutations::new(dots);
        let (stamp, life) = (out.mint.stamp, out.new_life());
        let put = Put::Register { stamp, life, deadline_ms: Some(until_ms), payload: Some(value) };
        out.put(Path::new(Component::Register, Bytes::new()), &Object::default(), put);
        out.list
    }

    /// Returns the value to store, and its expiry.
    fn encode(&self, request: &Request, options: &ShardOptions, wall_ms: u64) -> (Bytes, u64) {
        let mut value = codec::encode(self);
        if value.len() as u64 > options.value_size_max + FRAMING_BYTES {
            value = codec::encode(&Self { result: Err(reply_lost()), ..*self });
        }
        let until_ms = match request.op_id.filter(|_| request.remember) {
            Some(op_id) => op_id.wall_ms() + options.op_id_window_ms + options.settle_us / 1_000,
            None => wall_ms + RECENT_US / 1_000,
        };
        (value, until_ms)
    }

    /// Decodes the result of a `GET` of a [`reply_key`].
    pub fn decode(result: &Result<Reply, RequestError>) -> Option<Self> {
        let Ok(Reply::Value(Some(bytes))) = result else { return None };
        codec::decode(bytes, codec::MESSAGE_BYTES_MAX).ok()
    }
}

/// The latest of the copies of one stored reply that several nodes have sent.
#[derive(Default)]
pub(crate) struct NewestReply(Option<(Stamp, Bytes)>);

impl NewestReply {
    pub fn add_rows(&mut self, rows: &[(Path, Row)]) {
        for (_, row) in rows {
            if let Row::Register(register) = row {
                self.add(register.stamp, register.payload.clone());
            }
        }
    }

    pub fn add_hints(&mut self, hints: &[Delta]) {
        for effect in hints.iter().flat_map(|delta| &delta.mutations).flat_map(|mutation| &mutation.effects) {
            if let Some(Put::Register { stamp, payload, .. }) = &effect.put {
                self.add(*stamp, payload.clone());
            }
        }
    }

    fn add(&mut self, stamp: Stamp, value: Option<Bytes>) {
        self.0 = self.0.take().max(value.map(|value| (stamp, value)));
    }

    pub fn is_missing(&self) -> bool {
        self.0.is_none()
    }

    pub fn decode(self) -> Option<StoredReply> {
        codec::decode(&self.0?.1, codec::MESSAGE_BYTES_MAX).ok()
    }
}
