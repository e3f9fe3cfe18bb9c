//! Typed identifiers, their text forms, and the stable hash functions that derive them.

use std::fmt;

use serde::de::{self, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Identifies a node. It is a hash of the node's name, so every node computes the same ID.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NodeId(pub u64);

impl NodeId {
    /// Returns the ID of the node called `name`. Layout validation rejects two names that hash to the same ID.
    pub fn from_name(name: &str) -> Self {
        Self(hash64(name.as_bytes()))
    }
}

/// A writer ID: identifies one unbroken stretch of a node's write history. A node picks a new random incarnation at its
/// first start, after a power cut and after a restore, so that it never reuses a dot for a write that it may
/// have forgotten.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Incarnation(pub u64);

impl Incarnation {
    /// The writer of all serial mutations. The counter of such a dot is its position in the partition's order.
    pub(crate) const SERIAL: Self = Self(u64::from_be_bytes(*b"serial\0\0"));
}

/// Identifies a node's store from its creation until it is wiped. It is random, and 0 means unknown. Unlike the writer
/// ID ([`Incarnation`]) it survives crashes, so peers can check that a node that was excluded for being down too long
/// has come back with a new, empty store.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
pub struct StoreId(pub u64);

/// Uniquely identifies one mutation within a partition.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Dot {
    /// The writer ID of the node that created the mutation. A node takes a new one whenever it may have lost writes.
    pub incarnation: Incarnation,
    /// The mutation's sequence number among those of one writer in one partition. It starts at 1 and has no gaps.
    pub counter: u64,
}

/// The number of a partition, from 0 to the layout's partition count minus one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Partition(pub u16);

/// A key namespace, which Redis calls a database. The default is 0.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Default)]
pub struct Namespace(pub u16);

/// An operation ID, which identifies a write across retries and coordinators so that it is applied once.
///
/// It is a version 7 UUID. Its first 48 bits are its creation time in Unix milliseconds, which determines when it
/// leaves the deduplication window.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OpId(pub [u8; 16]);

/// Serializes as one byte string. Serde would encode an array byte by byte, and every write encodes its ID several
/// times.
impl Serialize for OpId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for OpId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Whole;
        impl Visitor<'_> for Whole {
            type Value = OpId;

            fn expecting(&self, out: &mut fmt::Formatter) -> fmt::Result {
                out.write_str("the 16 bytes of an operation id")
            }

            fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<OpId, E> {
                bytes.try_into().map(OpId).map_err(|_| E::invalid_length(bytes.len(), &self))
            }
        }
        deserializer.deserialize_bytes(Whole)
    }
}

impl OpId {
    /// Builds a version 7 UUID from Unix milliseconds and 80 random bits, of which version and variant overwrite 6.
    pub fn new(wall_ms: u64, random: [u8; 10]) -> Self {
        let mut id = [0; 16];
        id[..6].copy_from_slice(&wall_ms.to_be_bytes()[2..]);
        id[6..].copy_from_slice(&random);
        id[6] = 0x70 | (id[6] & 0x0f);
        id[8] = 0x80 | (id[8] & 0x3f);
        Self(id)
    }

    /// Returns the ID of the command with this index in the bundle `self`. The IDs of one bundle differ only in that index.
    pub(crate) fn of_command(self, index: usize) -> Self {
        let mut random = [0; 10];
        random[..2].copy_from_slice(&(index as u16).to_be_bytes());
        random[2..].copy_from_slice(&mix64(hash64(&self.0)).to_be_bytes());
        Self::new(self.wall_ms(), random)
    }

    /// Returns true if the two IDs are equal, or belong to commands of one bundle.
    pub(crate) fn shares_bundle_with(self, other: Self) -> bool {
        self.0[..6] == other.0[..6] && self.0[8..] == other.0[8..]
    }

    /// Returns the ID's creation time in Unix milliseconds.
    pub fn wall_ms(&self) -> u64 {
        let mut ms = [0; 8];
        ms[2..].copy_from_slice(&self.0[..6]);
        u64::from_be_bytes(ms)
    }

    /// Parses a UUID with or without hyphens. Returns `None` unless it is a valid version 7 UUID.
    pub fn parse(text: &str) -> Option<Self> {
        let digits: Vec<u8> = text.bytes().filter(|byte| *byte != b'-').collect();
        if digits.len() != 32 || !digits.iter().all(u8::is_ascii_hexdigit) {
            return None;
        }
        let mut id = [0; 16];
        for (at, pair) in digits.chunks(2).enumerate() {
            id[at] = u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok()?;
        }
        (id[6] >> 4 == 7).then_some(Self(id))
    }
}

impl fmt::Display for OpId {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        for (at, byte) in self.0.iter().enumerate() {
            if matches!(at, 4 | 6 | 8 | 10) {
                out.write_str("-")?;
            }
            write!(out, "{byte:02x}")?;
        }
        Ok(())
    }
}

/// Implements a formatting trait for each `Trait for Type: |value| (arguments of write!);`.
macro_rules! text_forms {
    ($($trait:ident for $type:ty: |$value:ident| ($($format:tt)+);)+) => {$(
        impl fmt::$trait for $type {
            fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
                let $value = self;
                write!(out, $($format)+)
            }
        }
    )+};
}

text_forms! {
    Debug for OpId: |id| ("{}", id);
    Debug for NodeId: |id| ("node-{:016x}", id.0);
    Display for NodeId: |id| ("{:016x}", id.0);
    Debug for Incarnation: |id| ("{:08x}", id.0 >> 32);
    Display for Incarnation: |id| ("{:016x}", id.0);
    Debug for Dot: |dot| ("{:?}.{}", dot.incarnation, dot.counter);
    Display for Dot: |dot| ("{:?}", dot);
    Debug for Partition: |partition| ("p{}", partition.0);
    Display for Partition: |partition| ("{}", partition.0);
    Debug for Namespace: |namespace| ("ns{}", namespace.0);
}

/// Hashes with FNV-1a followed by [`mix64`]. The result must never change, because placement, on-disk key order and
/// node IDs depend on it. It does not resist deliberate collisions.
pub fn hash64(bytes: &[u8]) -> u64 {
    let mut hash = 0xcbf2_9ce4_8422_2325_u64;
    for byte in bytes {
        hash = (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3);
    }
    mix64(hash)
}

/// The splitmix64 finalizer (Stafford's variant 13): a bijection in which every input bit affects every output bit.
pub fn mix64(mut hash: u64) -> u64 {
    hash = (hash ^ (hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    hash = (hash ^ (hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    hash ^ (hash >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operation_ids_print_as_they_parse_and_keep_their_time() {
        let id = OpId::new(1_700_000_000_123, [0xff; 10]);
        assert_eq!(id.wall_ms(), 1_700_000_000_123);
        assert_eq!(OpId::parse(&id.to_string()), Some(id));
        assert_eq!(OpId::parse("not a uuid"), None);
        assert_eq!(OpId::parse("00000000-0000-4000-8000-000000000000"), None, "version 4 carries no time");
    }

    #[test]
    fn hash_is_pinned() {
        assert_eq!(hash64(b""), 0xf52a_15e9_a9b5_e89b);
        assert_eq!(hash64(b"tidewater"), hash64(b"tidewater"));
    }
}
