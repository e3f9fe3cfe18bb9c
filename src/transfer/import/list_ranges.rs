//! Checks the offsets of a list's records against each other, so that no record removes or overwrites another's elements.
//! Likewise, a stream's head must not follow its other records.
//!
//! The check reads only the input, so a resumed or repeated import reaches the same verdicts.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};

use crate::node::stream_copy::Piece;
use crate::records::record::ListPart;

/// The reason why a record with a `list_offset` or a stream's head must not be written.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(super) enum ListConflict {
    #[error(
        "list_offset 0 would remove the elements that earlier records of this input wrote: put this record before the \
         key's others, and import the file with --afresh"
    )]
    LateStart,
    #[error(
        "list_offset {offset} overlaps an earlier record of this list, which has the indexes {first} to {last}: set each \
         list_offset to the number of elements before the record, or remove it to append the elements"
    )]
    Overlap { offset: u64, first: u64, last: u64 },
    #[error(
        "last_id would remove the entries and groups that earlier records of this input wrote: put this record before \
         the key's others, and import the file with --afresh"
    )]
    LateHead,
}

/// The part of a list that one record writes.
struct Range {
    /// The index after the last element.
    end: u64,
    elements_hash: u64,
    source: usize,
}

/// The accepted records with an offset, by key hash and offset. Each takes about 70 bytes.
#[derive(Default)]
pub(super) struct ListRanges {
    ranges: BTreeMap<(u64, u64), Range>,
    /// The hashes of the keys for which the input has had entries or groups of a stream.
    streams: BTreeSet<u64>,
    hasher: RandomState,
    source: usize,
}

impl ListRanges {
    /// Begins the next input file, which may replace a list that an earlier file holds in a single record.
    pub(super) fn next_source(&mut self) {
        self.source += 1;
    }

    /// Accepts the next record of the stream whose key has the hash `key`, unless it would remove the earlier ones.
    pub(super) fn admit_stream(&mut self, key: u64, piece: &Piece) -> Result<(), ListConflict> {
        if !matches!(piece, Piece::Head(_)) {
            self.streams.insert(key);
        } else if self.streams.contains(&key) {
            return Err(ListConflict::LateHead);
        }
        Ok(())
    }

    /// Accepts the next record of the list whose key has the hash `key`, unless it conflicts with an earlier record.
    pub(super) fn admit(&mut self, key: u64, ListPart { elements, offset }: &ListPart) -> Result<(), ListConflict> {
        let Some(offset) = *offset else { return Ok(()) };
        let (end, elements_hash) = (offset + elements.len() as u64, self.hasher.hash_one(elements));
        if offset == 0 && self.ranges.range((key, 1)..=(key, u64::MAX)).next().is_some() {
            return Err(ListConflict::LateStart);
        }
        // The accepted ranges are disjoint, so the last one that starts before this record's end reaches furthest. An
        // empty record with offset 0 still removes the list.
        if let Some((&(_, first), earlier)) = self.ranges.range((key, 0)..(key, end.max(1))).next_back() {
            let is_repeated = first == offset && earlier.elements_hash == elements_hash;
            let is_replaced = offset == 0 && earlier.source != self.source;
            if earlier.end > offset && !is_repeated && !is_replaced {
                return Err(ListConflict::Overlap { offset, first, last: earlier.end - 1 });
            }
        }
        if end > offset {
            self.ranges.insert((key, offset), Range { end, elements_hash, source: self.source });
        } else if offset == 0 {
            self.ranges.remove(&(key, 0));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a record with one element for each letter.
    fn part((offset, letters): (u64, &str)) -> ListPart {
        ListPart { elements: letters.bytes().map(|letter| vec![letter].into()).collect(), offset: Some(offset) }
    }

    #[test]
    fn a_record_is_refused_only_if_it_would_drop_an_earlier_element() {
        let overlap = |offset, first, last| Err(ListConflict::Overlap { offset, first, last });
        for (earlier, record, expected) in [
            (&[(0, "abc")][..], (3, "de"), Ok(())),
            (&[(0, "abc")], (9, "de"), Ok(())),
            (&[(0, "ab"), (4, "ef")], (2, "cd"), Ok(())),
            (&[(0, "ab"), (2, "cd")], (2, "cd"), Ok(())),
            (&[(0, "ab")], (0, "ab"), Ok(())),
            (&[(0, "abc")], (2, "de"), overlap(2, 0, 2)),
            (&[(0, "abc")], (0, "d"), overlap(0, 0, 2)),
            (&[(0, "abc")], (0, ""), overlap(0, 0, 2)),
            (&[(0, "ab"), (2, "cd")], (2, "xy"), overlap(2, 2, 3)),
            (&[(0, "ab"), (4, "ef")], (2, "cdx"), overlap(2, 4, 5)),
            (&[(5, "f")], (2, "cdefgh"), overlap(2, 5, 5)),
            (&[(2, "cd")], (0, "ab"), Err(ListConflict::LateStart)),
        ] {
            let mut ranges = ListRanges::default();
            earlier.iter().for_each(|record| ranges.admit(7, &part(*record)).unwrap());
            assert_eq!(ranges.admit(8, &part(record)), Ok(()), "another key");
            assert_eq!(ranges.admit(7, &part(record)), expected, "{earlier:?} {record:?}");
        }
    }

    #[test]
    fn a_later_file_may_replace_a_list_but_not_overlap_it() {
        let mut ranges = ListRanges::default();
        ranges.admit(7, &part((0, "abc"))).unwrap();
        ranges.next_source();
        assert!(ranges.admit(7, &part((2, "x"))).is_err());
        assert_eq!([(0, "x"), (1, "y")].map(|record| ranges.admit(7, &part(record))), [Ok(()); 2]);
    }
}
