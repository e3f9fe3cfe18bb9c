//! Finds the rows of a full-sync page that differ between two replicas, so that only those are sent.
//!
//! The receiver spreads its rows of the page over small buckets, by a hash of the row key, and sends one digest per bucket.
//! The sender answers with its rows of the buckets whose digests differ. Unlike the scrub's digests, these cover the
//! stored bytes, garbage included: merging two equal rows is certain to change nothing.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::RowPage;
use crate::data::id::Partition;
use crate::node::injected_bugs::InjectedBug;
use crate::node::replica::keys::upper_bound;
use crate::node::replica::{Overlay, Replica, decode};
use crate::storage::{Extent, Space, StoreError};
use crate::wire::row_digests::{RowDigests, SyncPage};

/// The rows of one bucket have about this many bytes, so the digests cost 2 % of the data. Large rows get
/// [`BUCKETS_PER_ROW`] each, so that a changed one rarely shares its bucket.
const BUCKET_BYTES: usize = 400;
const BUCKETS_PER_ROW: usize = 4;
/// A compared page covers this many times the bytes of a plain one, because most of its rows are not decoded.
const COMPARED_PAGES: usize = 2;

/// Stored rows, as keys and values.
type RawRows = Vec<(Bytes, Bytes)>;

/// The buckets of one page.
pub(crate) struct Buckets {
    pub seed: u64,
    pub count: usize,
}

impl Buckets {
    /// Returns the bucket of the row with the key `at`.
    pub(crate) fn of(&self, at: &[u8]) -> usize {
        (xxh3_64_with_seed(at, self.seed) % self.count.max(1) as u64) as usize
    }

    fn digests(&self, rows: &RawRows) -> Vec<[u8; 8]> {
        let mut sums = vec![0_u64; self.count];
        for (at, value) in rows {
            let sum = &mut sums[self.of(at)];
            *sum = sum.wrapping_add(xxh3_64_with_seed(value, xxh3_64_with_seed(at, self.seed)));
        }
        sums.into_iter().map(u64::to_le_bytes).collect()
    }
}

/// Describes the rows that the comparison of the page after `after` reads at most, at either replica.
pub(crate) fn compared_extent(partition: Partition, after: Option<&Bytes>, page_bytes: usize) -> Extent {
    Replica::page_extent(partition, after, 2 * COMPARED_PAGES * page_bytes)
}

/// Reads about `bytes_max` bytes of the partition's rows after `after`, up to `last`. Also returns true if more follow.
fn read_rows(
    overlay: &Overlay,
    partition: Partition,
    (after, last): (&Bytes, Option<&Bytes>),
    bytes_max: usize,
) -> Result<(RawRows, bool), StoreError> {
    let (start, behind) = (partition.0.to_be_bytes().to_vec(), |at: &Bytes| [&at[..], &[0]].concat());
    let end = upper_bound(&start);
    let to = last.map_or_else(|| end.clone(), behind).min(end);
    let (mut rows, mut bytes, mut more) = (Vec::new(), 0, false);
    overlay.scan(Space::Rows, &behind(after).max(start), &to, &mut |at, value| {
        more = bytes > bytes_max;
        if !more {
            bytes += at.len() + value.len();
            rows.push((Bytes::copy_from_slice(at), Bytes::copy_from_slice(value)));
        }
        !more
    })?;
    Ok((rows, more))
}

/// Describes the local rows of the page after `after`, or returns `None` if there are none. A plain page would hold
/// `page_bytes`.
pub(crate) fn describe_page(
    overlay: &Overlay,
    partition: Partition,
    after: &Bytes,
    seed: u64,
    page_bytes: usize,
) -> Result<Option<RowDigests>, StoreError> {
    let (rows, more) = read_rows(overlay, partition, (after, None), COMPARED_PAGES * page_bytes)?;
    let bytes: usize = rows.iter().map(|(at, value)| at.len() + value.len()).sum();
    let buckets = Buckets { seed, count: bytes.div_ceil(BUCKET_BYTES).min(BUCKETS_PER_ROW * rows.len()) };
    Ok(rows.last().map(|(last, _)| RowDigests {
        after: after.clone(),
        last: more.then(|| last.clone()),
        buckets: buckets.digests(&rows),
    }))
}

impl Replica {
    /// Returns the page that a peer has described, without the buckets that the peer has. If this replica has far more rows
    /// in that range than the peer, returns a plain page of about `page_bytes`.
    pub(crate) fn differing_rows(
        &mut self,
        overlay: &Overlay,
        partition: Partition,
        (theirs, seed): (RowDigests, u64),
        page_bytes: usize,
    ) -> Result<SyncPage, StoreError> {
        let RowDigests { after, last, buckets: digests } = theirs;
        let (own, more) = read_rows(overlay, partition, (&after, last.as_ref()), 2 * COMPARED_PAGES * page_bytes)?;
        if more || digests.is_empty() {
            let RowPage { seen, dead, rows, next } = self.row_page(overlay, partition, Some(&after), page_bytes)?;
            return Ok(SyncPage { seen, dead, after: Some(after), rows, next, equal: Vec::new() });
        }
        let (buckets, skips_empty) =
            (Buckets { seed, count: digests.len() }, self.planted == InjectedBug::EmptyBucketsSkipped);
        let is_equal = |(mine, theirs): ([u8; 8], [u8; 8])| mine == theirs || skips_empty && mine == [0; 8];
        let equal: Vec<bool> = buckets.digests(&own).into_iter().zip(digests).map(is_equal).collect();
        let differing = own.into_iter().filter(|(at, _)| !equal[buckets.of(at)]);
        let rows =
            differing.map(|(at, value)| Ok((at, decode(&value, "a row")?))).collect::<Result<_, StoreError>>()?;
        let state = self.state(overlay, partition)?;
        let (seen, dead) = (state.seen.clone(), state.dead.iter().copied().collect());
        Ok(SyncPage { seen, dead, after: Some(after), rows, next: last, equal })
    }
}
