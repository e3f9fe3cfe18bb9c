//! Lets a reader influence an engine's cache: load entries ahead of a read, or scan without displacing any.

use bytes::Bytes;

use super::contract::{Batch, Space, Storage, StoreError, Visitor};

/// A range ends after this many bytes, so that concurrent prefetches do not displace each other's blocks.
const BYTES_MAX: usize = 1 << 20;

/// Entries that a caller is about to read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Extent {
    pub(super) space: Space,
    pub(super) from: Vec<u8>,
    /// The exclusive end of a range, or `None` for the single key `from`.
    pub(super) to: Option<Vec<u8>>,
    pub(super) entries_max: usize,
    pub(super) bytes_max: usize,
    pub(super) reverse: bool,
}

impl Extent {
    pub(crate) fn row(key: Vec<u8>) -> Self {
        Self { space: Space::Rows, from: key, to: None, entries_max: 1, bytes_max: BYTES_MAX, reverse: false }
    }

    /// Describes the first `entries_max` entries with `from <= key < to`.
    pub(crate) fn range(space: Space, from: Vec<u8>, to: Vec<u8>, entries_max: usize) -> Self {
        Self { space, from, to: Some(to), entries_max, bytes_max: BYTES_MAX, reverse: false }
    }

    /// Describes the last entries of a range instead of the first.
    pub(crate) fn reversed(self) -> Self {
        Self { reverse: true, ..self }
    }

    /// Makes a range end with the first entry that starts beyond `bytes_max` bytes.
    pub(crate) fn within_bytes(self, bytes_max: usize) -> Self {
        Self { bytes_max, ..self }
    }

    /// Returns the memory that this description takes.
    pub(crate) fn bytes(&self) -> usize {
        size_of::<Self>() + self.from.len() + self.to.as_ref().map_or(0, Vec::len)
    }
}

/// A view of a store in which every scan is a [`Storage::scan_once`].
pub(crate) struct SinglePass<'a>(pub &'a dyn Storage);

impl Storage for SinglePass<'_> {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let mut found = None;
        self.0.scan_once(space, key, &[key, &[0]].concat(), &mut |_, value| {
            found = Some(Bytes::copy_from_slice(value));
            false
        })?;
        Ok(found)
    }

    fn scan(&self, space: Space, from: &[u8], to: &[u8], visit: Visitor) -> Result<(), StoreError> {
        self.0.scan_once(space, from, to, visit)
    }

    fn commit(&self, batch: &Batch, sync: bool) -> Result<(), StoreError> {
        self.0.commit(batch, sync)
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.0.sync()
    }

    fn size_bytes(&self) -> u64 {
        self.0.size_bytes()
    }
}
