//! Divides a key scan into rounds, each of which reads pages of several partitions at once.

use std::collections::VecDeque;
use std::ops::Range;

use super::op::{Key, ScanPage};
use super::types::Type;

/// The most partitions in a round of full pages.
pub(crate) const NARROW_ROUND: u16 = 32;

/// Returns the number of further partitions that probably hold `missing` keys, if `visited` partitions had `seen` keys.
pub(crate) fn round_width(visited: usize, seen: usize, missing: usize) -> usize {
    let estimate = missing.saturating_mul(visited).checked_div(seen).unwrap_or(usize::MAX);
    estimate.saturating_add(1).min(visited * usize::from(NARROW_ROUND))
}

/// A scan that reads in rounds, and returns the pages in the order of partitions and hashes.
pub(crate) struct OrderedScan {
    /// The unfinished partitions.
    pub rest: Range<u16>,
    /// The key hash after which the first unfinished partition continues.
    pub after: Option<u64>,
    /// The page at that position, once it has been read.
    current: Option<ScanPage>,
    /// The first pages of the following partitions, from at most one round.
    ahead: VecDeque<ScanPage>,
    visited: usize,
    width_max: u16,
}

impl OrderedScan {
    pub(crate) fn new(rest: Range<u16>, after: Option<u64>, width_max: u16) -> Self {
        Self { rest, after, current: None, ahead: VecDeque::new(), visited: 0, width_max: width_max.max(1) }
    }

    /// Returns the partitions to read before the next [`Self::take_page`], if any. The caller has found `seen` keys, and
    /// wants `missing` more.
    pub(crate) fn next_round(&self, seen: usize, missing: usize) -> Option<Range<u16>> {
        let width = if self.after.is_some() { 1 } else { round_width(self.visited, seen, missing) };
        let width = width.clamp(1, self.width_max.into()).min(self.rest.len()) as u16;
        (self.current.is_none() && width > 0).then(|| self.rest.start..self.rest.start + width)
    }

    /// Accepts the pages of a round, or those before its first failed page.
    pub(crate) fn accept(&mut self, pages: Vec<ScanPage>) {
        let is_wide = pages.len() > usize::from(NARROW_ROUND);
        let mut pages = VecDeque::from(pages);
        // A wide round has short pages. If they are too short, each partition would need a round of its own.
        if is_wide && let Some(at) = pages.iter().position(|page| page.next.is_some()) {
            pages.truncate(at + 1);
            self.width_max = NARROW_ROUND;
        }
        self.current = pages.pop_front();
        self.ahead.append(&mut pages);
    }

    /// Returns the keys of the next page if it has been read, and advances past them.
    pub(crate) fn take_page(&mut self) -> Option<Vec<(Key, Type)>> {
        let ScanPage { keys, next } = self.current.take()?;
        self.after = next;
        if next.is_none() {
            self.rest.start += 1;
            self.visited += 1;
            self.current = self.ahead.pop_front();
        }
        Some(keys)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Scans 1,024 partitions in pages of one key, checks the keys and their order, and returns the number of rounds.
    /// Only the first `answered` pages of each round succeed.
    fn rounds(width_max: u16, answered: usize, size: fn(u16) -> u64) -> usize {
        let key = |partition: u16, at: u64| (Key::new(format!("{partition}-{at}")), Type::String);
        let (mut scan, mut keys, mut rounds) = (OrderedScan::new(0..1_024, None, width_max), Vec::new(), 0);
        while !scan.rest.is_empty() {
            if let Some(round) = scan.next_round(keys.len(), 100) {
                let at = scan.after.unwrap_or(0);
                let page = |partition| ScanPage {
                    keys: Vec::from_iter((at < size(partition)).then(|| key(partition, at))),
                    next: Some(at + 1).filter(|next| *next < size(partition)),
                };
                scan.accept(round.take(answered).map(page).collect());
                rounds += 1;
            }
            keys.extend(scan.take_page().unwrap());
        }
        let all = (0..1_024).flat_map(|partition| (0..size(partition)).map(move |at| key(partition, at)));
        assert_eq!(keys, all.collect::<Vec<_>>());
        rounds
    }

    #[test]
    fn an_ordered_scan_lists_each_key_once_in_few_rounds() {
        assert_eq!(rounds(1_024, usize::MAX, |partition| u64::from(partition % 400 == 99)), 3);
        assert_eq!(rounds(NARROW_ROUND, usize::MAX, |_| 0), 33);
        assert_eq!(rounds(NARROW_ROUND, 3, |_| 1), 342);
        assert!(rounds(1_024, usize::MAX, |partition| if partition % 100 == 5 { 3 } else { 0 }) < 60);
    }
}
