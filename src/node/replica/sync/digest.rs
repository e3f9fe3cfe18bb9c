//! Row digests for the scrub, which compares owners' data, and discarding a partition that the scrub found to differ.

use std::collections::BTreeSet;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_128;

use crate::data::collect::CollectTree;
use crate::data::id::Partition;
use crate::data::object::Object;
use crate::data::path::{Component, Path, row_key, row_prefix};
use crate::data::row::Row;
use crate::storage::{Extent, Space, StoreError};
use crate::wire::codec;

use crate::node::replica::keys::{log_range, tagged, upper_bound};
use crate::node::replica::{Overlay, PartitionState, Replica, decode_row, get_row, try_scan};

/// The row limit of a piece: the key range of a partition that the scrub (the background comparison of the owners'
/// data) hashes in one step.
const PIECE_ROWS: usize = 512;
/// The approximate byte limit of the key range that the scrub (the background comparison of the owners' data) hashes in
/// one step.
const PIECE_BYTES: usize = 1 << 20;
/// The maximum number of pieces (see [`PIECE_ROWS`]) that this replica reads to hash a key range that a peer hashed as
/// one piece. Several are needed if this replica holds more uncollected garbage in that range.
const PIECES_MAX: usize = 64;

/// The row kinds that determine whether a key's other rows are live.
const LIVENESS_COMPONENTS: [Component; 4] =
    [Component::Register, Component::Deadline, Component::Counter, Component::FieldCounter];

/// The digest of one piece (a bounded key range) of a partition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Digest {
    /// The wrapping sum of the hashes of the key range's rows, except those that are just waiting for garbage
    /// collection.
    pub sum: u128,
    /// The number of rows in the hashed key range, including those that are just waiting for garbage collection.
    pub rows: u64,
    /// The number of rows in the hashed key range that are not just waiting for garbage collection.
    pub standing: u64,
    /// The row key at which the next range to hash starts; `None` at the end of the partition.
    pub next: Option<Bytes>,
    /// The number of rows in the hashed key range with dots outside the replica's causal context. Anything but zero
    /// violates a replica invariant.
    pub unseen: u64,
}

/// A decoded row with its storage key.
struct StoredRow {
    at: Vec<u8>,
    path: Path,
    row: Row,
}

impl Replica {
    /// Computes the digest of one piece (a bounded key range) of a partition, for comparison with other owners. The
    /// piece starts at the row key `from`, or at the partition's start if `from` is empty.
    ///
    /// A piece can start and end inside a large collection. A row's hash depends neither on piece boundaries nor on how
    /// much garbage an owner has collected.
    pub fn digest(
        &mut self,
        overlay: &Overlay,
        partition: Partition,
        from: &[u8],
        wall_ms: u64,
    ) -> Result<Digest, StoreError> {
        let seen = &self.state(overlay, partition)?.seen;
        let (rows, next) = piece(overlay, partition, from, None)?;
        let unseen = rows.iter().filter(|stored| !stored.row.dots().iter().all(|dot| seen.contains(*dot))).count();
        let standing = live_hashes(overlay, &rows, wall_ms)?;
        Ok(Digest {
            sum: standing.iter().fold(0, |sum: u128, digest| sum.wrapping_add(*digest)),
            rows: rows.len() as u64,
            standing: standing.len() as u64,
            next,
            unseen: unseen as u64,
        })
    }

    /// Sums the hashes of the local non-garbage rows in `from..to`. `standing_max` is another owner's count of such
    /// rows in that range; once the local count exceeds it, the replicas are known to differ and the partial sum is
    /// returned. Returns `None` if the range holds too much garbage to read in one batch.
    pub fn sum_between(
        overlay: &Overlay,
        partition: Partition,
        mut from: Bytes,
        to: Option<&Bytes>,
        standing_max: u64,
        wall_ms: u64,
    ) -> Result<Option<u128>, StoreError> {
        let (mut sum, mut count) = (0_u128, 0_u64);
        for _ in 0..PIECES_MAX {
            let (rows, next) = piece(overlay, partition, &from, to)?;
            for digest in live_hashes(overlay, &rows, wall_ms)? {
                sum = sum.wrapping_add(digest);
                count += 1;
                if count > standing_max {
                    return Ok(Some(sum));
                }
            }
            match next {
                Some(next) => from = next,
                None => return Ok(Some(sum)),
            }
        }
        Ok(None)
    }

    /// Discards a partition's rows, log and causal context, so that the other owners send it again.
    ///
    /// Keeps the highest allocated dot, so that no dot is reused, and the timestamp below which this node has promised
    /// not to write. Also requests a new incarnation, because the current one loses its running counter totals. Until
    /// the other owners sent those back, each increment would need a row of its own (see [`Replica::holds_its_own`]).
    pub fn forget_partition(&mut self, overlay: &mut Overlay, partition: Partition) -> Result<(), StoreError> {
        let me = self.incarnation;
        self.amnesia = true;
        self.state(overlay, partition)?;
        self.shorten_log(partition, u64::MAX);
        let state = self.state(overlay, partition)?;
        let spent = state.spent.max(state.seen.greatest(me));
        let forgotten = PartitionState {
            spent,
            promised: state.promised,
            dropped: state.dropped,
            newest: state.newest,
            retries: state.retries,
            op_first_ms: state.op_first_ms,
            version: state.version + 1,
            rows_version: state.rows_version,
            forgotten: state.forgotten + 1,
            ..PartitionState::default()
        };
        *state = forgotten;
        self.schedule_checkpoint(partition);
        let start = partition.0.to_be_bytes();
        overlay.delete_range(Space::Rows, start.to_vec(), upper_bound(&start));
        let (from, to) = log_range(partition);
        overlay.delete_range(Space::Log, from, to);
        for tag in [b'd', b'g', crate::node::replica::ordered::score_index::TAG] {
            let from = tagged(tag, partition);
            let to = upper_bound(&from);
            overlay.delete_range(Space::Meta, from, to);
        }
        Ok(())
    }
}

impl StoredRow {
    /// Returns the prefix shared by all row keys of this row's object.
    fn prefix(&self) -> Option<&[u8]> {
        row_prefix(&self.at)
    }

    /// Returns the paths of the expiry rows and markers that this row's entries name.
    fn rules(&self) -> impl Iterator<Item = Path> {
        let entries = || self.row.entries(&self.path);
        let markers = entries().flat_map(|entry| entry.markers());
        entries().map(|entry| entry.life).chain(self.path.generation()).map(Path::deadline).chain(markers)
    }

    /// If this row is a retried increment, returns the paths of the per-node counter totals that also contain the
    /// increment.
    fn tallies(&self) -> Vec<Path> {
        let (Row::Retried(retried), Some(generation)) = (&self.row, self.path.generation()) else { return Vec::new() };
        let field = self.path.field();
        retried.linked().map(|tally| Path::tally(field.as_deref(), generation, tally.incarnation)).collect()
    }
}

/// Describes the rows of the piece that starts at `from`.
pub(crate) fn piece_extent(partition: Partition, from: &Bytes) -> Extent {
    Extent { entries_max: PIECE_ROWS + 1, ..Replica::page_extent(partition, Some(from), PIECE_BYTES) }
}

/// Reads a partition's rows from `from` until `to`, [`PIECE_ROWS`] or [`PIECE_BYTES`]. If a size limit stopped the
/// read, also returns the row key at which to continue.
fn piece(
    overlay: &Overlay,
    partition: Partition,
    from: &[u8],
    to: Option<&Bytes>,
) -> Result<(Vec<StoredRow>, Option<Bytes>), StoreError> {
    let start = partition.0.to_be_bytes();
    let end = to.map_or_else(|| upper_bound(&start), |to| to.to_vec());
    let (mut rows, mut bytes, mut next) = (Vec::new(), 0, None);
    try_scan(overlay, Space::Rows, from.max(&start[..]), &end, |at, value| {
        if rows.len() >= PIECE_ROWS || bytes >= PIECE_BYTES {
            next = Some(Bytes::copy_from_slice(at));
            return Ok(false);
        }
        let (path, row) = decode_row(at, value)?;
        bytes += at.len() + value.len();
        rows.push(StoredRow { at: at.to_vec(), path, row });
        Ok(true)
    })?;
    Ok((rows, next))
}

/// Returns the hashes, in key order, of the rows that are not just waiting for garbage collection.
fn live_hashes(overlay: &Overlay, rows: &[StoredRow], wall_ms: u64) -> Result<Vec<u128>, StoreError> {
    let ends = [rows.first(), rows.last()].map(|stored| stored.and_then(StoredRow::prefix));
    let mut digests = Vec::with_capacity(rows.len());
    for of_key in rows.chunk_by(|one, other| one.prefix() == other.prefix()) {
        let liveness_rows = of_key.iter().filter(|stored| LIVENESS_COMPONENTS.contains(&stored.path.component));
        let mut object = Object::new(liveness_rows.map(|stored| (stored.path.clone(), stored.row.clone())));
        let prefix = of_key[0].prefix();
        // The first and the last key may have more rows outside the piece.
        if ends.contains(&prefix)
            && let Some(prefix) = prefix
        {
            load_liveness_rows(overlay, prefix, of_key, &mut object)?;
        }
        for StoredRow { at, path, row } in of_key {
            if let Some(row) = object.essential(path, row, wall_ms) {
                digests.push(xxh3_128(&[&at[..], &codec::encode(&row)[..]].concat()));
            }
        }
    }
    Ok(digests)
}

/// Loads into `object` the string value, expiry rows and per-node counter totals that determine whether `rows` are
/// live. Only the referenced ones are read, because a key can have any number of expiry rows.
fn load_liveness_rows(
    overlay: &Overlay,
    prefix: &[u8],
    rows: &[StoredRow],
    object: &mut Object,
) -> Result<(), StoreError> {
    let register = Path::new(Component::Register, Bytes::new());
    let named =
        rows.iter().flat_map(StoredRow::rules).chain([register]).chain(rows.iter().flat_map(StoredRow::tallies));
    let mut paths: BTreeSet<Path> = named.collect_tree();
    while let Some(path) = paths.pop_first() {
        if !object.rows.contains_key(&path)
            && let Some(row) = get_row(overlay, &row_key(prefix, &path))?
        {
            object.rows.insert(path.clone(), row);
        }
        // Survivors depend on the expiry of the successor.
        if let (Some(Row::Deadline(_)), Some(generation)) = (object.rows.get(&path), path.generation()) {
            paths.insert(Path::deadline(generation.successor()));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::clock::{Hlc, Stamp};
    use crate::data::id::{Dot, Incarnation};
    use crate::data::op::Key;
    use crate::data::path::key_prefix;
    use crate::data::row::Generation;
    use crate::data::row::{AddTag, Deadline};
    use crate::node::replica::cache::object_cache::Objects;
    use crate::storage::{MemoryStore, Storage};

    const P: Partition = Partition(2);
    const MEMBERS: u64 = 5_000;
    const NOW_MS: u64 = 100;

    /// Builds a store with one large set in which every second member has expired. `is_dropped` selects the expired
    /// members that are already collected.
    fn store(is_dropped: impl Fn(u64) -> bool) -> MemoryStore {
        let store = MemoryStore::new();
        let mut overlay = Overlay::new(&store as &dyn Storage);
        let prefix = key_prefix(P, &Key::new("set"));
        let incarnation = Incarnation(1);
        let dot = |counter| Dot { incarnation, counter };
        for (generation, at_ms) in [(1, NOW_MS + 1), (2, NOW_MS - 1)] {
            let stamp = Stamp { hlc: Hlc(generation), incarnation };
            let row = Row::Deadline(Deadline { dot: dot(generation), stamp, at_ms: Some(at_ms) });
            overlay.put(Space::Rows, row_key(&prefix, &Path::deadline(Generation(generation))), codec::encode(&row));
        }
        for number in (0..MEMBERS).filter(|number| number % 2 != 1 || !is_dropped(*number)) {
            let generation = Generation(1 + number % 2);
            let row = Row::Births(vec![AddTag { dot: dot(10 + number), life: generation, removes: Vec::new() }]);
            let path = Path::new(Component::Member, format!("m{number}"));
            overlay.put(Space::Rows, row_key(&prefix, &path), codec::encode(&row));
        }
        let batch = overlay.into_batch();
        store.commit(&batch, false).unwrap();
        store
    }

    #[test]
    fn piece_digests_ignore_uncollected_garbage() {
        let (mine, theirs) = (store(|_| false), store(|number| number % 3 == 1));
        let (mine, theirs) = (Overlay::new(&mine as &dyn Storage), Overlay::new(&theirs as &dyn Storage));
        let mut replica = Replica::new(Incarnation(1), 4, Objects::new(0, 7));
        let (mut from, mut standing, mut pieces) = (Bytes::new(), 0, 0);
        loop {
            let piece = replica.digest(&mine, P, &from, NOW_MS).unwrap();
            let to = piece.next.as_ref();
            let sum = Replica::sum_between(&theirs, P, from, to, piece.standing, NOW_MS).unwrap();
            assert_eq!(sum, Some(piece.sum), "piece {pieces}");
            standing += piece.standing;
            pieces += 1;
            match piece.next {
                Some(next) => from = next,
                None => break,
            }
        }
        // The unexpired expiry row counts too.
        assert_eq!((pieces, standing), (10, MEMBERS / 2 + 1));
    }

    #[test]
    fn owners_with_more_rows_than_the_requester_agree() {
        let (one, other) = (store(|_| false), store(|_| true));
        let [one, other] = [one, other].map(|store| {
            let overlay = Overlay::new(&store as &dyn Storage);
            Replica::sum_between(&overlay, P, Bytes::new(), None, 1_500, NOW_MS).unwrap()
        });
        assert!(one.is_some_and(|sum| sum != 0));
        assert_eq!(one, other);
    }
}
