//! Reads the pages of a key scan in rounds.
//!
//! A round asks for the pages of many partitions at once, with one request per lane to each node. The wider a round is,
//! the shorter are its pages, so that the work of one round has the same bound in a small and in a large store.

use std::collections::VecDeque;
use std::ops::Range;

use crate::api::backend::Backend;
use crate::api::resp::cluster::failover;
use crate::api::resp::cluster::placement::Placement;
use crate::api::resp::plan::{RequestOptions, Scope};
use crate::data::flush::Cutoff;
use crate::data::id::{Namespace, Partition};
use crate::data::op::{FULL_PAGE_KEYS, RequestError, ScanMode, ScanPage, ScanRequest};
use crate::data::scan_rounds::NARROW_ROUND;
use crate::host::access::Caller;
use crate::host::submit;
use crate::wire::page_reply::PageReply;

/// The most partitions in a round of short pages.
pub(in crate::api) const WIDE_ROUND: u16 = 1_024;
/// The most keys that a round of short pages asks for.
const ROUND_KEYS: u32 = NARROW_ROUND as u32 * FULL_PAGE_KEYS;
/// The size of a partition's first page in a [`Sweep`], and the factor by which the following pages grow.
const FIRST_PAGE_KEYS: u32 = 4;
const GROWTH: u32 = 16;

/// Reads pages of the keys within one [`Scope`].
pub(in crate::api) struct Scanner<'a, B> {
    pub backend: &'a B,
    namespace: Option<Namespace>,
    /// For each partition, whether the scope includes it. `None` if it includes all.
    included: Option<Vec<bool>>,
    /// If set, pages contain only the keys that this user may read.
    pub caller: Option<&'a Caller>,
    pub timeout_us: u64,
    pub partitions: u16,
    /// See [`ScanRequest::majority`].
    needs_majority: bool,
    /// The number of owners that the read level needs.
    owners: u8,
}

impl<'a, B: Backend> Scanner<'a, B> {
    pub(super) fn new(backend: &'a B, scope: Scope, terms: &RequestOptions) -> Self {
        let included = scope.has_own_slots_only.then(|| {
            let placement = Placement::of(backend);
            let up = failover::advertised_liveness(&placement, &terms.consistency);
            placement.with_masters_only(&up).own_partitions()
        });
        let layout = backend.layout().0;
        Self {
            backend,
            namespace: scope.namespace,
            included,
            caller: None,
            timeout_us: terms.timeout_us,
            partitions: layout.partitions,
            needs_majority: scope.needs_majority,
            owners: terms.consistency.read.needed(layout.replicas),
        }
    }

    /// Returns a scanner for all keys of one namespace.
    pub fn in_namespace(backend: &'a B, namespace: Namespace, needs_majority: bool, timeout_us: u64) -> Self {
        let scope = Scope { namespace: Some(namespace), has_own_slots_only: false, needs_majority };
        let terms = RequestOptions { consistency: Default::default(), timeout_us, op_id: None };
        Self { owners: 0, ..Self::new(backend, scope, &terms) }
    }

    /// Returns about `limit` keys of `partition` whose hashes are greater than `after`.
    pub async fn page(&self, partition: u16, after: Option<u64>, limit: u32) -> Result<ScanPage, RequestError> {
        self.ask(&[NextPage { partition, after, limit }], ScanMode::Full).await.remove(0)?.into_keys()
    }

    /// Returns one page from each of `partitions`, in partition order. `after` applies only to the first partition.
    pub async fn pages(
        &self,
        partitions: Range<u16>,
        after: Option<u64>,
        limit: u32,
    ) -> Result<Vec<ScanPage>, RequestError> {
        let (first, width) = (partitions.start, partitions.end - partitions.start);
        let limit = if width > NARROW_ROUND { limit.min(ROUND_KEYS / u32::from(width)) } else { limit };
        let page = |partition| NextPage { partition, after: after.filter(|_| partition == first), limit };
        let pages: Vec<NextPage> = partitions.map(page).collect();
        self.round(&pages).await
    }

    /// Reads `pages` concurrently, and returns them in the same order.
    pub(super) async fn round(&self, pages: &[NextPage]) -> Result<Vec<ScanPage>, RequestError> {
        let mode = if pages.len() > usize::from(NARROW_ROUND) { ScanMode::Short } else { ScanMode::Full };
        self.ask_all(pages, mode).await?.into_iter().map(PageReply::into_keys).collect()
    }

    /// Busy nodes may not finish a wide round within one timeout, so its failed pages get another attempt in narrow rounds.
    async fn ask_all(&self, pages: &[NextPage], mode: ScanMode) -> Result<Vec<PageReply>, RequestError> {
        let mut results = self.ask(pages, mode).await;
        if pages.len() <= usize::from(NARROW_ROUND) {
            return results.into_iter().collect();
        }
        let failed: Vec<usize> = (0..pages.len()).filter(|at| results[*at].is_err()).collect();
        for places in failed.chunks(NARROW_ROUND.into()) {
            let again: Vec<NextPage> = places.iter().map(|at| pages[*at]).collect();
            for (page, at) in self.ask(&again, mode).await.into_iter().zip(places) {
                results[*at] = Ok(page?);
            }
        }
        results.into_iter().collect()
    }

    /// Returns the current cutoff of each partition.
    pub async fn cutoffs(&self) -> Result<Vec<Cutoff>, RequestError> {
        let (mut sweep, mut cutoffs) = (Sweep::new(0..self.partitions, 1), Vec::new());
        while let Some(round) = sweep.next_round() {
            for page in self.ask_all(&round, ScanMode::Cutoff).await? {
                cutoffs.push(page.into_cutoff()?);
            }
        }
        Ok(cutoffs)
    }

    /// Starts a scan of all keys of `partitions`.
    pub(super) fn sweep(&self, partitions: impl IntoIterator<Item = u16>) -> Sweep {
        Sweep::new(partitions, FIRST_PAGE_KEYS)
    }

    /// Makes one attempt to read `pages`. A partition outside the scope gives an empty page.
    async fn ask(&self, pages: &[NextPage], mode: ScanMode) -> Vec<Result<PageReply, RequestError>> {
        let places: Vec<usize> = (0..pages.len()).filter(|at| self.includes(pages[*at].partition)).collect();
        let scans = places.iter().map(|at| self.request(pages[*at], mode)).collect();
        let empty = match mode {
            ScanMode::Cutoff => PageReply::Cutoff(Cutoff::default()),
            _ => PageReply::Keys(ScanPage { keys: Vec::new(), next: None }),
        };
        let mut results = vec![Ok(empty); pages.len()];
        for (page, at) in self.backend.scan_round(scans).await.into_iter().zip(places) {
            results[at] = match self.caller {
                Some(caller) if page.is_ok() => submit::check_page(caller, page),
                _ => page,
            };
        }
        results
    }

    fn includes(&self, partition: u16) -> bool {
        self.included.as_ref().is_none_or(|included| included.get(usize::from(partition)) == Some(&true))
    }

    fn request(&self, NextPage { partition, after, limit }: NextPage, mode: ScanMode) -> ScanRequest {
        let Self { timeout_us, namespace, needs_majority: majority, owners: owners_min, .. } = *self;
        ScanRequest { partition: Partition(partition), after, limit, timeout_us, majority, namespace, mode, owners_min }
    }
}

/// The position and size of a page that has yet to be read.
#[derive(Clone, Copy)]
pub(super) struct NextPage {
    pub partition: u16,
    pub after: Option<u64>,
    limit: u32,
}

/// The unread rest of a scan of whole partitions.
pub(super) struct Sweep(VecDeque<NextPage>);

impl Sweep {
    fn new(partitions: impl IntoIterator<Item = u16>, limit: u32) -> Self {
        Self(partitions.into_iter().map(|partition| NextPage { partition, after: None, limit }).collect())
    }

    /// Takes the pages of the next round, or returns `None` if the scan is complete.
    pub fn next_round(&mut self) -> Option<Vec<NextPage>> {
        let mut keys = 0;
        let fits = |page: &&NextPage| {
            keys += page.limit;
            keys <= ROUND_KEYS
        };
        let width = self.0.iter().take(WIDE_ROUND.into()).take_while(fits).count();
        (width > 0).then(|| self.0.drain(..width).collect())
    }

    /// Queues the pages that follow the `results` of a `round`.
    pub fn advance(&mut self, round: &[NextPage], results: &[ScanPage]) {
        for (page, result) in round.iter().zip(results).filter(|(_, result)| result.next.is_some()) {
            self.0.push_back(NextPage { after: result.next, limit: FULL_PAGE_KEYS.min(page.limit * GROWTH), ..*page });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rounds_of_a_sweep_depend_on_the_keys_and_not_on_the_partitions() {
        for (keys_each, expected) in [(0, 1), (4, 1), (50, 4), (2_000, 68)] {
            let (mut sweep, mut rounds, mut listed) = (Sweep::new(0..1_024, FIRST_PAGE_KEYS), 0, 0);
            while let Some(round) = sweep.next_round() {
                assert!(round.iter().map(|page| page.limit).sum::<u32>() <= ROUND_KEYS);
                let read = |page: &NextPage| {
                    let (from, limit) = (page.after.unwrap_or(0), u64::from(page.limit));
                    listed += limit.min(keys_each - from);
                    ScanPage { keys: Vec::new(), next: Some(from + limit).filter(|next| *next < keys_each) }
                };
                sweep.advance(&round, &round.iter().map(read).collect::<Vec<_>>());
                rounds += 1;
            }
            assert_eq!((rounds, listed), (expected, keys_each * 1_024));
        }
    }
}
