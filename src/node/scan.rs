//! Merges one page of a key scan from the pages of several owners.
//!
//! The coordinator asks a majority of the owners, so the scan sees every write that a quorum acknowledged. A key that
//! all pages list with the same type is returned directly. Any other key may have been written or deleted on some
//! owners only, so it is resolved by a normal read. Reads are expensive, so their number per page is limited. A
//! bootstrapping replica does not count toward the majority while other owners can be asked.

use std::collections::BTreeMap;

use crate::data::id::NodeId;
use crate::data::op::{Key, RequestError, ScanPage};
use crate::data::path::key_hash;
use crate::data::types::Type;
use crate::wire::message::ToldPage;
use crate::wire::page_reply::PageReply;

/// Maximum number of keys per page that need an individual read because the owners' pages disagree about them.
const DISPUTED_MAX: usize = 256;

/// Collects one scan page from a majority of a partition's owners: tracks which owners were asked and their replies.
#[derive(Debug)]
pub struct PageCollector {
    needed: usize,
    /// How many owners beyond a majority to ask for a scan page, because the owners already asked are slow.
    spare: usize,
    /// Owners not asked yet, with the most preferred last.
    unasked: Vec<NodeId>,
    awaited: Vec<NodeId>,
    pages: Vec<ToldPage>,
    refused: Option<RequestError>,
}

/// The result of merging several owners' pages of a key scan.
#[derive(PartialEq, Debug)]
pub struct Merged {
    /// The keys in hash order, each with its type, or `None` if the owners disagree and the key must be read.
    pub keys: Vec<(Key, Option<Type>)>,
    pub next: Option<u64>,
}

impl PageCollector {
    /// Starts collecting for a partition with `owners` owners. `up` lists the live ones, most preferred first.
    pub fn new(owners: usize, mut up: Vec<NodeId>) -> Self {
        up.reverse();
        Self { needed: owners / 2 + 1, spare: 0, unasked: up, awaited: Vec::new(), pages: Vec::new(), refused: None }
    }

    /// Waits for the pages of `owners` owners if those are more than a majority.
    pub(crate) fn at_least(self, owners: usize) -> Self {
        Self { needed: self.needed.max(owners), ..self }
    }

    fn votes(&self) -> usize {
        self.pages.iter().filter(|reply| !reply.novice).count()
    }

    /// Returns the next owner to ask and marks it as awaited. Call repeatedly until it returns `None`.
    pub fn ask_next(&mut self) -> Option<NodeId> {
        if self.votes() + self.awaited.len() >= self.needed + self.spare {
            return None;
        }
        let node = self.unasked.pop()?;
        self.awaited.push(node);
        Some(node)
    }

    /// Treats the owners whose scan page is outstanding as slow, which allows one extra owner to be asked for each.
    /// Returns true if no owner is left to ask and at least one page has arrived.
    pub fn hurry(&mut self) -> bool {
        self.spare = self.awaited.len();
        self.unasked.is_empty() && !self.pages.is_empty()
    }

    pub fn awaits(&self, node: NodeId) -> bool {
        self.awaited.contains(&node)
    }

    pub fn awaited(&self) -> &[NodeId] {
        &self.awaited
    }

    /// Records an owner's page or error.
    pub fn take(&mut self, from: NodeId, page: Result<ToldPage, RequestError>) {
        self.awaited.retain(|node| *node != from);
        match page {
            Ok(page) => self.pages.push(page),
            Err(error) => self.refused = Some(error),
        }
    }

    /// Returns true if a majority has sent pages, or every reachable owner has replied.
    pub fn is_done(&self) -> bool {
        self.votes() >= self.needed || self.unasked.is_empty() && self.awaited.is_empty()
    }

    /// Returns (pages needed, pages received) if fewer than a majority of the owners sent a page.
    pub fn falls_short(&self) -> Option<(u8, u8)> {
        (self.pages.len() < self.needed).then_some((self.needed as u8, self.pages.len() as u8))
    }

    /// Returns the owners' scan pages to merge. Pages from owners that started empty and have not caught up are left
    /// out if the rest form a majority. If there is no page, the `Err` holds the last error received, if any.
    pub fn end(mut self) -> Result<Vec<PageReply>, Option<RequestError>> {
        if self.votes() >= self.needed {
            self.pages.retain(|reply| !reply.novice);
        }
        if self.pages.is_empty() {
            return Err(self.refused);
        }
        Ok(self.pages.into_iter().map(|reply| reply.page).collect())
    }
}

/// Merges several owners' pages of a key scan. The result ends where the shortest page ends, and the scan continues
/// from there.
pub fn merge(mut pages: Vec<ScanPage>) -> Merged {
    let next = pages.iter().filter_map(|page| page.next).min();
    let alike = pages.windows(2).all(|two| two[0].keys == two[1].keys);
    if alike {
        let keys = pages.pop().map(|page| page.keys).unwrap_or_default();
        return Merged { keys: keys.into_iter().map(|(key, kind)| (key, Some(kind))).collect(), next };
    }
    let all = pages.len();
    let mut listed: BTreeMap<(u64, Key), (Option<Type>, usize)> = BTreeMap::new();
    for (key, kind) in pages.into_iter().flat_map(|page| page.keys) {
        let hash = key_hash(&key);
        if next.is_some_and(|next| hash > next) {
            continue;
        }
        let (held, times) = listed.entry((hash, key)).or_insert((Some(kind), 0));
        *times += 1;
        *held = held.filter(|held| *held == kind);
    }
    let mut merged = Merged { keys: Vec::with_capacity(listed.len()), next };
    let mut disputed = 0;
    let mut last = None;
    for ((hash, key), (kind, times)) in listed {
        // Keys with equal hashes are never split over two pages.
        if let Some(last) = last.filter(|last| disputed >= DISPUTED_MAX && *last != hash) {
            merged.next = Some(last);
            break;
        }
        let kind = kind.filter(|_| times == all);
        disputed += usize::from(kind.is_none());
        merged.keys.push((key, kind));
        last = Some(hash);
    }
    merged
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(numbers: std::ops::Range<usize>) -> Vec<(Key, Type)> {
        let mut keys: Vec<(Key, Type)> = numbers.map(|number| (Key::new(format!("k{number}")), Type::String)).collect();
        keys.sort_by_key(|(key, _)| key_hash(key));
        keys
    }

    fn hash(keys: &[(Key, Type)], at: usize) -> u64 {
        key_hash(&keys[at].0)
    }

    #[test]
    fn the_scan_continues_where_the_shortest_page_ends() {
        let all = keys(0..10);
        let short = ScanPage { keys: all[..4].to_vec(), next: Some(hash(&all, 3)) };
        let whole = ScanPage { keys: all.clone(), next: None };
        let merged = merge(vec![whole, short]);
        assert_eq!(merged.next, Some(hash(&all, 3)));
        let expected: Vec<_> = all[..4].iter().map(|(key, kind)| (key.clone(), Some(*kind))).collect();
        assert_eq!(merged.keys, expected);
    }

    #[test]
    fn keys_on_which_owners_disagree_need_a_read() {
        let all = keys(0..3);
        let mut other = all.clone();
        other[0].1 = Type::Set;
        other.pop();
        let merged = merge(vec![ScanPage { keys: all, next: None }, ScanPage { keys: other, next: None }]);
        let kinds: Vec<_> = merged.keys.iter().map(|(_, kind)| *kind).collect();
        assert_eq!(kinds, [None, Some(Type::String), None]);
    }

    #[test]
    fn a_page_of_disputed_keys_ends_early_without_skipping_keys() {
        let all = keys(0..1_000);
        let pages = || vec![ScanPage { keys: all.clone(), next: None }, ScanPage { keys: Vec::new(), next: None }];
        let merged = merge(pages());
        assert_eq!(merged.keys.len(), DISPUTED_MAX);
        assert_eq!(merged.next, Some(hash(&all, DISPUTED_MAX - 1)));
    }

    #[test]
    fn a_slow_or_bootstrapping_owner_is_replaced_by_another() {
        let nodes = [NodeId(1), NodeId(2), NodeId(3)];
        let reply = |is_bootstrapping| {
            Ok(ToldPage { page: PageReply::Keys(ScanPage { keys: Vec::new(), next: None }), novice: is_bootstrapping })
        };
        let page = || reply(false);
        let mut collector = PageCollector::new(3, nodes.to_vec());
        assert_eq!(collector.ask_next(), Some(nodes[0]));
        assert_eq!(collector.ask_next(), Some(nodes[1]));
        assert_eq!(collector.ask_next(), None);
        collector.take(nodes[0], page());
        assert!(!collector.hurry(), "another can be asked");
        assert_eq!(collector.ask_next(), Some(nodes[2]));
        assert_eq!(collector.ask_next(), None);
        assert!(!collector.is_done());
        assert!(collector.hurry(), "no owner is left to ask and one page has arrived");
        collector.take(nodes[2], page());
        assert!(collector.is_done());
        assert_eq!(collector.end().map(|pages| pages.len()), Ok(2));

        let mut collector = PageCollector::new(3, nodes[..1].to_vec());
        assert_eq!(collector.ask_next(), Some(nodes[0]));
        assert_eq!(collector.ask_next(), None);
        collector.take(nodes[0], page());
        assert!(collector.is_done(), "no other owner can be asked");

        let mut collector = PageCollector::new(3, nodes.to_vec());
        while let Some(node) = collector.ask_next() {
            collector.take(node, reply(node != nodes[2]));
        }
        assert!(collector.is_done());
        assert_eq!(collector.falls_short(), None, "no other owner can be asked");
        assert_eq!(collector.end().map(|pages| pages.len()), Ok(3));

        let mut collector = PageCollector::new(3, nodes.to_vec());
        while let Some(node) = collector.ask_next() {
            collector.take(node, reply(node == nodes[0]));
        }
        assert_eq!(collector.end().map(|pages| pages.len()), Ok(2), "two owners in sync have replied");
    }
}
