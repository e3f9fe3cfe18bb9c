//! Bulk loading: sorted keys and values are staged outside the store, built into tables, and then ingested at once.
//!
//! This skips the write-ahead log, the write buffers and most compaction, which are most of the cost of a commit.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::contract::{Batch, Space, StoreError};

/// Encodes a sequence of keys and values. A key omits the bytes that it shares with the previous key.
///
/// ```text
/// pair = | space u8 | shared key bytes | other key bytes | value bytes | rest of the key | value |  lengths are LEB128
/// ```
#[derive(Default)]
pub(crate) struct Pairs {
    bytes: Vec<u8>,
    last_key: Vec<u8>,
}

impl Pairs {
    pub(crate) fn with_capacity(bytes: usize) -> Self {
        Self { bytes: Vec::with_capacity(bytes), last_key: Vec::new() }
    }

    pub(crate) fn push(&mut self, space: Space, key: &[u8], value: &[u8]) {
        let shared = key.iter().zip(&self.last_key).take_while(|(new, old)| new == old).count();
        self.bytes.push(space.index() as u8);
        for mut length in [shared, key.len() - shared, value.len()] {
            while length >= 0x80 {
                self.bytes.push(length as u8 | 0x80);
                length >>= 7;
            }
            self.bytes.push(length as u8);
        }
        self.bytes.extend_from_slice(&key[shared..]);
        self.bytes.extend_from_slice(value);
        self.last_key.truncate(shared);
        self.last_key.extend_from_slice(&key[shared..]);
    }

    /// Returns the size of the encoding so far.
    pub(crate) fn size(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn finish(self) -> Bytes {
        self.bytes.into()
    }

    /// Calls `visit` for each pair of an encoded sequence, in order.
    pub(crate) fn visit(mut bytes: &[u8], visit: &mut PairVisitor) -> Result<(), StoreError> {
        let mut key = Vec::new();
        while !bytes.is_empty() {
            let malformed = || StoreError::Invalid { what: "a sequence of keys and values is malformed".into() };
            let (space, value) = next_pair(&mut bytes, &mut key).ok_or_else(malformed)?;
            visit(space, &key, value)?;
        }
        Ok(())
    }
}

type PairVisitor<'a> = dyn FnMut(Space, &[u8], &[u8]) -> Result<(), StoreError> + 'a;

/// Decodes one pair from the front of `bytes`. `key` holds the previous key, and is changed to this pair's.
fn next_pair<'a>(bytes: &mut &'a [u8], key: &mut Vec<u8>) -> Option<(Space, &'a [u8])> {
    let space = *Space::ALL.get(usize::from(*bytes.split_off_first()?))?;
    let mut length = || {
        let mut length = 0;
        for shift in (0..35).step_by(7) {
            let byte = *bytes.split_off_first()?;
            length |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return usize::try_from(length).ok();
            }
        }
        None
    };
    let (shared, rest, value) = (length()?, length()?, length()?);
    key.get(..shared)?;
    key.truncate(shared);
    key.extend_from_slice(bytes.split_off(..rest)?);
    Some((space, bytes.split_off(..value)?))
}

/// Holds streams of keys and values until they are built into tables. Its errors leave the store usable.
pub trait Staging: Send {
    /// Adds an encoded sequence of keys and values to a stream.
    fn append(&mut self, stream: u64, pairs: Bytes) -> Result<(), StoreError>;

    fn discard(&mut self, stream: u64);

    /// Builds tables from `streams`, without discarding the streams. Across the streams, in the given order, row keys
    /// must ascend. In the other spaces, only keys with the same first byte must ascend. `rest` is called at short
    /// intervals so that the caller can pause the build, or cancel it by returning false.
    fn build(&mut self, streams: &[u64], rest: &mut dyn FnMut() -> bool) -> Result<Tables, StoreError>;
}

/// Keys and values that are ready for [`Storage::ingest`](super::Storage::ingest). Dropping them deletes their files.
#[derive(Default)]
pub struct Tables {
    /// Keys and values that are committed as an ordinary batch, because they are too few for a table file.
    pub(crate) batch: Batch,
    #[cfg(feature = "rocks")]
    pub(super) files: Vec<(Space, tempfile::TempPath)>,
}

/// The staging area of an engine without table files.
#[derive(Default)]
pub(super) struct MemoryStaging(BTreeMap<u64, Vec<Bytes>>);

impl Staging for MemoryStaging {
    fn append(&mut self, stream: u64, pairs: Bytes) -> Result<(), StoreError> {
        self.0.entry(stream).or_default().push(pairs);
        Ok(())
    }

    fn discard(&mut self, stream: u64) {
        self.0.remove(&stream);
    }

    fn build(&mut self, streams: &[u64], _: &mut dyn FnMut() -> bool) -> Result<Tables, StoreError> {
        let mut tables = Tables::default();
        for pairs in streams.iter().filter_map(|stream| self.0.get(stream)).flatten() {
            Pairs::visit(pairs, &mut |space, key, value| {
                tables.batch.put(space, key.to_vec(), value.to_vec());
                Ok(())
            })?;
        }
        Ok(tables)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    type Pair = (Space, Vec<u8>, Vec<u8>);

    fn decode(bytes: &[u8]) -> Result<Vec<Pair>, StoreError> {
        let mut pairs = Vec::new();
        let result = Pairs::visit(bytes, &mut |space, key, value| {
            pairs.push((space, key.to_vec(), value.to_vec()));
            Ok(())
        });
        result.map(|()| pairs)
    }

    fn pair() -> impl Strategy<Value = Pair> {
        let bytes = |length| prop::collection::vec(0..2_u8, 0..length);
        (prop::sample::select(&Space::ALL[..]), bytes(6), bytes(300))
    }

    proptest! {
        #[test]
        fn pairs_round_trip_and_a_truncated_sequence_is_refused(pairs in prop::collection::vec(pair(), 1..8)) {
            let mut encoded = Pairs::default();
            pairs.iter().for_each(|(space, key, value)| encoded.push(*space, key, value));
            let encoded = encoded.finish();
            prop_assert_eq!(decode(&encoded), Ok(pairs));
            prop_assert!(decode(&encoded[..encoded.len() - 1]).is_err());
        }

        #[test]
        fn arbitrary_bytes_are_decoded_or_refused_without_harm(bytes in prop::collection::vec(any::<u8>(), 0..40)) {
            prop_assert!(decode(&bytes).err().is_none_or(|error| error.is_callers_mistake()));
        }
    }
}
