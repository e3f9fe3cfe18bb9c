//! Decodes a sequence straight into the collection that will hold it.

use std::fmt;
use std::marker::PhantomData;

use serde::de::{SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use smallvec::{Array, SmallVec};

/// A sequence's stated length is trusted for reserving at most this many items.
const RESERVED_MAX: usize = 128;

/// Creates a collection with `new`, which gets the expected length, and calls `push` for each decoded item.
pub(super) fn decode<'de, D: Deserializer<'de>, T: Deserialize<'de>, C>(
    deserializer: D,
    new: impl FnOnce(usize) -> C,
    push: impl FnMut(&mut C, T),
) -> Result<C, D::Error> {
    deserializer.deserialize_seq(Collector { new, push, types: PhantomData::<(T, C)> })
}

/// With [`deserialize`], gives a `SmallVec` the encoding of a `Vec`.
pub(super) fn serialize<T: Serialize, S: Serializer>(items: &[T], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(items)
}

pub(super) fn deserialize<'de, A: Array, D: Deserializer<'de>>(deserializer: D) -> Result<SmallVec<A>, D::Error>
where
    A::Item: Deserialize<'de>,
{
    decode(deserializer, SmallVec::<A>::with_capacity, SmallVec::<A>::push)
}

struct Collector<T, C, N, P> {
    new: N,
    push: P,
    types: PhantomData<(T, C)>,
}

impl<'de, T: Deserialize<'de>, C, N: FnOnce(usize) -> C, P: FnMut(&mut C, T)> Visitor<'de> for Collector<T, C, N, P> {
    type Value = C;

    fn expecting(&self, out: &mut fmt::Formatter) -> fmt::Result {
        out.write_str("a sequence")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<C, A::Error> {
        let Self { new, mut push, .. } = self;
        let mut collection = new(items.size_hint().unwrap_or(0).min(RESERVED_MAX));
        while let Some(item) = items.next_element()? {
            push(&mut collection, item);
        }
        Ok(collection)
    }
}
