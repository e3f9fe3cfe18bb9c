//! Reads the rows of a large removal with one scan. The removal of a collection, or of a page of one, names adjacent
//! rows, and a lookup of each would cost several times as much and fill the object cache with rows that are about to go.

use super::{Overlay, decode, try_scan};
use crate::data::mutation::Effect;
use crate::data::path::row_key;
use crate::data::row::Row;
use crate::storage::{Space, StoreError};

/// Fewer rows than this are looked up one by one.
const EFFECTS_MIN: usize = 32;
/// A lookup costs about as much as scanning this many bytes of other rows.
const LOOKUP_BYTES: usize = 512;

/// Returns the stored row for each of the `effects` of one mutation, or an empty list if they are not a large removal.
/// The caller must look up a row that is `None`, because the scan gives up if the rows are far apart.
pub(super) fn stored_rows(
    overlay: &Overlay,
    prefix: &[u8],
    effects: &[Effect],
) -> Result<Vec<Option<Row>>, StoreError> {
    if effects.len() < EFFECTS_MIN || effects.iter().any(|effect| effect.put.is_some()) {
        return Ok(Vec::new());
    }
    let mut keys: Vec<(Vec<u8>, usize)> = effects.iter().map(|effect| row_key(prefix, &effect.path)).zip(0..).collect();
    keys.sort_unstable();
    let (from, to) = (&keys[0].0, [&keys[keys.len() - 1].0[..], &[0]].concat());
    // The store remembers a run of deleted rows once a scan has passed it. Otherwise the pages of a long removal would leave one run
    // of millions, which the next scan of the collection would have to pass in one step.
    overlay.store().scan_back(Space::Rows, prefix, from, &mut |_, _| false)?;
    let (mut rows, mut wanted) = (vec![None; effects.len()], keys.iter().peekable());
    let mut spare_bytes = 4 * LOOKUP_BYTES;
    try_scan(overlay, Space::Rows, from, &to, |at, value| {
        // This also skips a second effect on one row, which must see the result of the first.
        while wanted.next_if(|(key, _)| key.as_slice() < at).is_some() {}
        if let Some((_, index)) = wanted.next_if(|(key, _)| key == at) {
            rows[*index] = Some(decode(value, "a row")?);
            spare_bytes += LOOKUP_BYTES;
        } else {
            spare_bytes = spare_bytes.saturating_sub(at.len() + value.len());
        }
        Ok(spare_bytes > 0)
    })?;
    Ok(rows)
}
