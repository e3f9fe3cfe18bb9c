//! Looks up the row kinds and single rows of one key, from memory where possible.
//!
//! Every owner makes these lookups for every write, so they avoid range scans, which cost several times as much as a
//! point lookup. The in-memory sources are the bitmap of `type_filter`, the object cache and `kind_index`.

use bytes::Bytes;

use super::object_cache::{Held, Mask, SMALL_BYTES, SMALL_ROWS};
use super::packed::Packed;
use crate::data::id::Partition;
use crate::data::op::Key;
use crate::data::path::{Component, Path, key_prefix, row_key, split_row_key};
use crate::data::row::Row;
use crate::node::replica::keys::{after_components, component_start};
use crate::node::replica::{Overlay, Replica, corrupt, decode, get_row};
use crate::storage::{Space, StoreError};

impl Replica {
    /// Returns true if in-memory state alone proves that a key has no row other than a register (a string value), and
    /// so no expiry row either. False proves nothing.
    pub fn is_plain_text(&mut self, overlay: &Overlay, key: &Key) -> Result<bool, StoreError> {
        let partition = self.partition_of(key);
        let mixed = &self.state(overlay, partition)?.mixed;
        if mixed.is_empty() {
            return Ok(true);
        }
        let prefix = key_prefix(partition, key);
        Ok(!mixed.has(&prefix) || self.remembered_mask(&prefix).is_some_and(Mask::is_plain))
    }

    /// Returns the set of row kinds (register, counter, set members and so on) that a key may have. It can include
    /// kinds without rows, but never omits one that has rows.
    pub fn mask(&mut self, overlay: &Overlay, key: &Key) -> Result<Mask, StoreError> {
        let partition = self.partition_of(key);
        self.mask_at(overlay, partition, &key_prefix(partition, key))
    }

    /// Like [`Replica::mask`], for a caller that has the key's row-key prefix.
    pub(in crate::node::replica) fn mask_at(
        &mut self,
        overlay: &Overlay,
        partition: Partition,
        prefix: &[u8],
    ) -> Result<Mask, StoreError> {
        if let Some(mask) = self.known_mask(overlay, prefix) {
            return Ok(mask);
        }
        if !self.state(overlay, partition)?.mixed.has(prefix) {
            return Ok(Mask::of(Component::Register));
        }
        self.kinds.extend(overlay, prefix)?;
        self.find_mask(overlay, prefix, Held::Nothing)
    }

    /// Returns false if a key certainly has no row of one of `components`.
    pub(crate) fn may_have(
        &mut self,
        overlay: &Overlay,
        key: &Key,
        components: &[Component],
    ) -> Result<bool, StoreError> {
        let partition = self.partition_of(key);
        let prefix = key_prefix(partition, key);
        let mask = self.mask_at(overlay, partition, &prefix)?;
        if components.iter().any(|component| *component != Component::Register && mask.has_any(&[*component])) {
            return Ok(true);
        }
        // The kind index does not record registers.
        let register = || row_key(&prefix, &Path::new(Component::Register, ""));
        match mask.has_any(components).then(register) {
            Some(at) => Ok(self.fetch_row(overlay, &at)?.is_some()),
            None => Ok(false),
        }
    }

    /// Returns the row kinds that the key may have, or `None` if a scan is needed. If the current batch has changed the
    /// key, `Register` is always included, because new string values are recorded only at the end of the batch.
    pub(in crate::node::replica) fn known_mask(&self, overlay: &Overlay, prefix: &[u8]) -> Option<Mask> {
        let mut mask = self.remembered_mask(prefix)?;
        if !mask.has_any(&[Component::Register]) && overlay.touches(Space::Rows, prefix) {
            mask.add(Component::Register);
        }
        Some(mask)
    }

    /// Returns the key's possible row kinds, if known in memory. May omit a string value written in the current batch.
    fn remembered_mask(&self, prefix: &[u8]) -> Option<Mask> {
        self.objects.get(prefix).map(|known| known.mask).or_else(|| self.kinds.mask(prefix))
    }

    /// Finds a key's row kinds in the store, and caches them with `held`.
    pub(in crate::node::replica) fn find_mask(
        &mut self,
        overlay: &Overlay,
        prefix: &[u8],
        held: Held,
    ) -> Result<Mask, StoreError> {
        let mut mask = Mask::default();
        let mut next = Component::Register as u8;
        let end = after_components(prefix);
        // Most objects are small, and advancing an iterator is cheaper than creating one. So step through the first
        // rows, and seek to the next component only in a large object.
        let mut ended = false;
        while !ended {
            let (mut steps, mut unknown) = (0, false);
            ended = true;
            overlay.scan(Space::Rows, &component_start(prefix, next), &end, &mut |at, _| {
                steps += 1;
                let component = at.get(prefix.len()).copied().and_then(Component::from_byte);
                let Some(component) = component else {
                    unknown = true;
                    return false;
                };
                mask.add(component);
                next = component as u8 + 1;
                ended = steps < SMALL_ROWS;
                ended
            })?;
            if unknown {
                return Err(corrupt("a row key"));
            }
        }
        self.objects.remember(prefix, mask, held);
        Ok(mask)
    }

    /// Returns the row with the storage key `at`, like [`get_row`], but reads the store only if memory cannot answer.
    pub(crate) fn row(&self, overlay: &Overlay, at: &[u8]) -> Result<Option<Row>, StoreError> {
        match self.remembered_row(overlay, at) {
            Some(row) => decode_row(row),
            None => get_row(overlay, at),
        }
    }

    /// Like [`Replica::row`], but also caches a row that came from the store. An owner that serves no reads of a key
    /// thus looks its rows up once, and not for every write.
    pub(in crate::node::replica) fn fetch_row(
        &mut self,
        overlay: &Overlay,
        at: &[u8],
    ) -> Result<Option<Row>, StoreError> {
        if let Some(row) = self.element_from_index(overlay, at)? {
            return Ok(row);
        }
        let is_uncached_counter = |(prefix, kind, _)| kind == Component::Counter && self.objects.get(prefix).is_none();
        let row = match self.remembered_row(overlay, at) {
            // A new counter is usually incremented again, so its row gets a place in the cache.
            Some(None) if split_row_key(at).is_some_and(is_uncached_counter) => None,
            Some(row) => return decode_row(row),
            None => overlay.get(Space::Rows, at)?,
        };
        if let Some((prefix, component, member)) = split_row_key(at).filter(|_| !overlay.touches(Space::Rows, at)) {
            match self.remembered_mask(prefix) {
                Some(mask) => self.objects.remember_row(prefix, mask, component, member, row.as_deref()),
                // The kind index never learns the row kinds of a large key.
                None if self.kinds.covers(prefix) => _ = self.find_mask(overlay, prefix, Held::Nothing)?,
                None if self.may_be_mixed(prefix) => self.kinds.extend(overlay, prefix)?,
                None => {}
            }
        }
        decode_row(row.as_deref())
    }

    /// Returns false if the bitmap of a loaded partition proves that the key is at most a plain string.
    fn may_be_mixed(&self, prefix: &[u8]) -> bool {
        let partition = prefix.first_chunk().map(|bytes| Partition(u16::from_be_bytes(*bytes)));
        partition.and_then(|partition| self.loaded(partition)).is_none_or(|state| state.mixed.has(prefix))
    }

    /// Returns the encoded row with the storage key `at`, or `Some(None)` if that row is absent. Returns `None` if
    /// memory has no answer.
    fn remembered_row(&self, overlay: &Overlay, at: &[u8]) -> Option<Option<&[u8]>> {
        let (prefix, component, member) = split_row_key(at).filter(|_| !overlay.touches(Space::Rows, at))?;
        match self.objects.get(prefix) {
            Some(known) => {
                known.row(component, member).or_else(|| self.objects.separate_row(prefix, component, member))
            }
            None if component == Component::Register => None,
            None if !self.may_be_mixed(prefix) => Some(None),
            None => (!self.kinds.mask(prefix)?.has_any(&[component])).then_some(None),
        }
    }
}

fn decode_row(row: Option<&[u8]>) -> Result<Option<Row>, StoreError> {
    row.map(|row| decode(row, "a row")).transpose()
}

/// Applies the current batch's changes to a copy of `cached`, the rows of the key with this row-key prefix. Returns
/// `None` if the changes are too many or too large, or if the batch has deleted a range of rows.
pub(in crate::node::replica) fn with_changes(
    cached: &Packed,
    overlay: &Overlay,
    prefix: &[u8],
) -> Result<Option<Packed>, StoreError> {
    if overlay.deleted_ranges(Space::Rows).next().is_some()
        || overlay.written_keys(Space::Rows, prefix).nth(SMALL_ROWS).is_some()
    {
        return Ok(None);
    }
    let mut rows = cached.clone();
    for at in overlay.written_keys(Space::Rows, prefix) {
        let (_, component, member) = split_row_key(at).ok_or_else(|| corrupt("a row key"))?;
        let row: Option<Bytes> = overlay.get(Space::Rows, at)?;
        if member.len() + row.as_ref().map_or(0, Bytes::len) > SMALL_BYTES {
            return Ok(None);
        }
        rows = rows.with(component, member, row.as_deref());
    }
    Ok(Some(rows))
}
