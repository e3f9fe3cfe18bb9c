//! A set of ranges of row keys that a scan may jump over. Dropping a range is always safe.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

/// A jump costs a seek, which is cheaper than stepping over this many rows.
const ROWS_MIN: usize = 8;
/// The memory limit of one set, and the allowance for each range besides its two keys.
const BYTES_MAX: usize = 256 << 10;
const GAP_BYTES: usize = 96;

struct Gap {
    /// The first row key after the range.
    end: Vec<u8>,
    /// An estimate of the number of rows in the range.
    rows: usize,
}

#[derive(Default)]
pub(super) struct Gaps {
    by_start: BTreeMap<Vec<u8>, Gap>,
    pub bytes: usize,
}

/// Returns the smallest key after `at`.
pub(super) fn behind(at: &[u8]) -> Vec<u8> {
    [at, &[0][..]].concat()
}

impl Gaps {
    /// Returns the start and the end of the last range that starts at or before `at`.
    fn last_from(&self, at: &[u8]) -> Option<(&[u8], &[u8])> {
        let (start, gap) = self.by_start.range::<[u8], _>((Unbounded, Included(at))).next_back()?;
        Some((start.as_slice(), gap.end.as_slice()))
    }

    /// Returns the end of the range that contains `at`.
    pub fn end_around(&self, at: &[u8]) -> Option<&[u8]> {
        self.last_from(at).map(|(_, end)| end).filter(|end| *end > at)
    }

    pub fn start_after(&self, at: &[u8]) -> Option<&[u8]> {
        self.by_start.range::<[u8], _>((Excluded(at), Unbounded)).next().map(|(start, _)| start.as_slice())
    }

    /// Removes the last range that starts at or before `at`, if `reaches` accepts its end.
    fn take(&mut self, at: &[u8], reaches: impl Fn(&[u8]) -> bool) -> Option<(Vec<u8>, Gap)> {
        let start = self.last_from(at).filter(|(_, end)| reaches(end))?.0.to_vec();
        let gap = self.by_start.remove(&start)?;
        self.bytes -= GAP_BYTES + start.len() + gap.end.len();
        Some((start, gap))
    }

    fn keep(&mut self, start: Vec<u8>, gap: Gap) {
        if gap.rows >= ROWS_MIN && start < gap.end && self.bytes < BYTES_MAX {
            self.bytes += GAP_BYTES + start.len() + gap.end.len();
            self.by_start.insert(start, gap);
        }
    }

    /// Adds `start..end`, which has `rows` rows outside the known ranges, and joins it with those that it touches.
    pub fn add(&mut self, mut start: Vec<u8>, mut end: Vec<u8>, mut rows: usize) {
        while let Some((other, gap)) = self.take(&end, |until| until >= start.as_slice()) {
            (start, end, rows) = (start.min(other), end.max(gap.end), rows + gap.rows);
        }
        self.keep(start, Gap { end, rows });
    }

    /// Takes the row key `at` out of its range.
    pub fn split(&mut self, at: &[u8]) {
        if let Some((start, Gap { end, rows })) = self.take(at, |end| end > at) {
            self.keep(start, Gap { end: at.to_vec(), rows: rows / 2 });
            self.keep(behind(at), Gap { end, rows: rows - rows / 2 });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_written_row_splits_its_range_until_it_is_added_again() {
        let mut gaps = Gaps::default();
        gaps.add(vec![1], vec![9], 100);
        let bytes = gaps.bytes;
        gaps.split(&[5]);
        let ends = [0_u8, 1, 5, 6, 9].map(|at| gaps.end_around(&[at]).map(|end| end[0]));
        assert_eq!(ends, [None, Some(5), None, Some(9), None]);
        gaps.add(vec![5], behind(&[5]), 1);
        assert_eq!((gaps.end_around(&[1]).map(|end| end[0]), gaps.bytes), (Some(9), bytes));
    }
}
