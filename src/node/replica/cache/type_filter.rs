//! A per-partition bitmap that proves that a key has only ever been a plain string.
//!
//! Most keys are plain strings with a single register row. For those, an uncached read is one point lookup instead of a
//! range scan, and a `SET` needs no read at all. The bitmap has one bit per key-hash bucket, so a few sets and counters
//! slow down only the keys in their own buckets.

use serde::{Deserialize, Serialize};

/// The length of the partition number that precedes the key hash in a row key.
const PARTITION_BYTES: usize = 2;
const WORDS: usize = 8;

/// One bit per key-hash bucket, set once any row other than a register (a plain string value) has been written there.
/// Bits are never cleared.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct TypeFilter([u64; WORDS]);

impl TypeFilter {
    /// Returns true if the key with this row-key prefix may have a row other than a register (a plain string value).
    pub fn has(&self, prefix: &[u8]) -> bool {
        let (word, bit) = place(prefix);
        self.0[word] & bit != 0
    }

    /// Returns true if every key of the partition is at most a plain string, which saves hashing a key.
    pub(in crate::node::replica) fn is_empty(&self) -> bool {
        self.0 == [0; WORDS]
    }

    /// Sets the bit for the key with this row-key prefix. Returns false if it was already set.
    pub fn add(&mut self, prefix: &[u8]) -> bool {
        let (word, bit) = place(prefix);
        let before = self.0[word];
        self.0[word] |= bit;
        self.0[word] != before
    }
}

fn place(prefix: &[u8]) -> (usize, u64) {
    let hash = prefix[PARTITION_BYTES..].first_chunk().map_or(0, |bytes| u16::from_be_bytes(*bytes));
    (usize::from(hash >> 6) % WORDS, 1 << (hash & 63))
}
