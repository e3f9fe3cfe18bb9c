//! Wakes the clients that wait for an element of a list or sorted set.
//!
//! A node with a waiter announces the key's hash to all members. The node that answers a write to that key notifies the
//! nodes that announced it, and each of those wakes only its oldest waiter. A wake-up is only a hint: it may be lost or
//! spurious, so the oldest waiter also polls, and no element depends on one.
//!
//! A node remembers for a second that an announced key is empty, unless a wake-up for it arrives. New waiters skip such keys.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use tokio::sync::Notify;

use super::locks::lock_anyway as lock;
use super::peers::Peers;
use crate::data::id::NodeId;
use crate::wire::frame::Class;
use crate::wire::peer_frame::PeerFrame;
use crate::wire::relay::RelayMessage;

/// A node repeats an announcement at this interval while it has a waiter.
const RENEW_US: u64 = 4_000_000;
/// An announcement expires after this time.
const LEASE_US: u64 = 10_000_000;
/// For this long after a read has found a key empty, new waiters do not read it.
const EMPTY_US: u64 = 1_000_000;
/// The most announced keys that a node remembers, of its own and of its peers each. Further keys rely on polling.
const ANNOUNCED_MAX: usize = 500_000;

#[derive(Default)]
struct Waiter {
    /// The hashes of the keys that the waiter has to check.
    ready: Mutex<BTreeSet<u64>>,
    woken: Notify,
}

/// The reads of a key for which no wake-up has arrived since `since_us`.
struct Quiet {
    since_us: u64,
    /// The start of the latest read that has found the key empty.
    empty_us: Option<u64>,
}

/// All maps are by the hash of a key, and all times are monotonic.
#[derive(Default)]
struct Table {
    /// The waiters of each key, by order of arrival.
    lines: HashMap<u64, BTreeMap<u64, Arc<Waiter>>>,
    arrivals: u64,
    waiters: u64,
    /// When this node last announced each key.
    announced: HashMap<u64, u64>,
    /// The announced keys that a waiter has begun to read since their last wake-up.
    quiet: HashMap<u64, Quiet>,
    /// When each peer last announced each key.
    interested: HashMap<u64, BTreeMap<NodeId, u64>>,
    swept_us: u64,
}

impl Table {
    fn wake(&mut self, hash: u64) {
        self.quiet.remove(&hash);
        if let Some((_, oldest)) = self.lines.get(&hash).and_then(BTreeMap::first_key_value) {
            lock(&oldest.ready).insert(hash);
            oldest.woken.notify_one();
        }
    }

    fn forget_expired(&mut self, now_us: u64) {
        if now_us < self.swept_us + RENEW_US {
            return;
        }
        self.swept_us = now_us;
        self.announced.retain(|_, at_us| now_us < *at_us + RENEW_US);
        self.quiet.retain(|hash, _| self.announced.contains_key(hash));
        self.interested.retain(|_, peers| {
            peers.retain(|_, at_us| now_us < *at_us + LEASE_US);
            !peers.is_empty()
        });
    }
}

/// The waiters of one node, and the keys that its peers wait for.
#[derive(Default)]
pub(crate) struct Wakeups {
    table: Mutex<Table>,
    /// False if no node waits for any key. Writes then take no lock.
    is_used: AtomicBool,
    pub polls: AtomicU64,
    pub restored: AtomicU64,
    pub lost: AtomicU64,
}

impl Wakeups {
    fn change<T>(&self, change: impl FnOnce(&mut Table) -> T) -> T {
        let mut table = lock(&self.table);
        let result = change(&mut table);
        let is_idle = table.lines.is_empty() && table.interested.is_empty() && table.quiet.is_empty();
        self.is_used.store(!is_idle, Ordering::SeqCst);
        result
    }

    /// Returns true if some node waits for a key, or this node remembers an empty one.
    #[inline]
    pub(super) fn is_used(&self) -> bool {
        self.is_used.load(Ordering::SeqCst)
    }

    /// Adds a waiter behind the earlier waiters of each key. It must check its keys afterwards.
    pub(crate) fn join(self: &Arc<Self>, hashes: BTreeSet<u64>) -> Place {
        let waiter = Arc::<Waiter>::default();
        self.change(|table| {
            table.arrivals += 1;
            table.waiters += 1;
            for hash in &hashes {
                table.lines.entry(*hash).or_default().insert(table.arrivals, waiter.clone());
            }
            Place { wakeups: self.clone(), arrival: table.arrivals, waiter, unchecked: hashes.clone(), hashes }
        })
    }

    /// Returns those keys of a waiter that this node must announce now.
    pub(crate) fn take_due(&self, place: &Place, now_us: u64) -> Vec<u64> {
        self.change(|table| {
            table.forget_expired(now_us);
            let is_due = |hash: &u64| table.announced.get(hash).is_none_or(|at_us| now_us >= at_us + RENEW_US);
            let capacity = ANNOUNCED_MAX.saturating_sub(table.announced.len());
            let due: Vec<u64> = place.hashes.iter().copied().filter(is_due).take(capacity).collect();
            table.announced.extend(due.iter().map(|hash| (*hash, now_us)));
            due
        })
    }

    /// Records a peer's announcement. Returns the keys that are new: the peer must check those again, because this node
    /// may have answered a write while the announcement was in transit.
    pub(super) fn record_interest(&self, peer: NodeId, mut hashes: Vec<u64>, now_us: u64) -> Vec<u64> {
        self.change(|table| {
            table.forget_expired(now_us);
            hashes.retain(|hash| {
                let fits = table.interested.len() < ANNOUNCED_MAX || table.interested.contains_key(hash);
                fits && table.interested.entry(*hash).or_default().insert(peer, now_us).is_none()
            });
            hashes
        })
    }

    /// Wakes the oldest waiter of each key.
    pub(crate) fn wake(&self, hashes: &[u64]) {
        let mut table = lock(&self.table);
        hashes.iter().for_each(|hash| table.wake(*hash));
    }

    /// Wakes this node's waiters after writes to these keys. Returns the keys to report to each peer.
    pub(super) fn record_writes(&self, hashes: &[u64], now_us: u64) -> BTreeMap<NodeId, Vec<u64>> {
        let mut reports = BTreeMap::<NodeId, Vec<u64>>::new();
        if self.is_used() {
            self.change(|table| {
                table.forget_expired(now_us);
                for hash in hashes {
                    table.wake(*hash);
                    let peers = table.interested.get(hash).into_iter().flat_map(BTreeMap::keys);
                    peers.for_each(|peer| reports.entry(*peer).or_default().push(*hash));
                }
            });
        }
        reports
    }

    pub(super) fn counters(&self) -> [(&'static str, u64); 4] {
        [
            ("blocked_clients", lock(&self.table).waiters),
            ("blocking_polls_total", self.polls.load(Ordering::Relaxed)),
            ("blocking_restored_total", self.restored.load(Ordering::Relaxed)),
            ("blocking_lost_total", self.lost.load(Ordering::Relaxed)),
        ]
    }
}

/// Sends an announcement or a wake-up. Polling makes up for a failure.
pub(super) fn send(peers: &Peers, to: NodeId, message: RelayMessage) {
    if let Some(link) = peers.control_link(to) {
        let _ = link.send(Class::Foreground, &PeerFrame::Relay(message).encode());
    }
}

/// A waiter's place in the lines of its keys. Dropping it wakes the next waiter of each key that may have elements.
pub(crate) struct Place {
    wakeups: Arc<Wakeups>,
    arrival: u64,
    waiter: Arc<Waiter>,
    hashes: BTreeSet<u64>,
    /// The keys that may have elements. The waiter removes a key once it has found the key empty.
    pub unchecked: BTreeSet<u64>,
}

impl Place {
    /// Waits for a wake-up, and marks its keys as unchecked.
    pub(crate) async fn woken(&mut self) {
        self.waiter.woken.notified().await;
        self.unchecked.append(&mut lock(&self.waiter.ready));
    }

    /// Marks as checked the keys that a recent read has found empty.
    pub(crate) fn skip_empty_keys(&mut self, now_us: u64) {
        let table = lock(&self.wakeups.table);
        let empty_us = |hash: &u64| table.quiet.get(hash)?.empty_us;
        self.unchecked.retain(|hash| empty_us(hash).is_none_or(|at_us| now_us >= at_us + EMPTY_US));
    }

    /// Records that the waiter starts to read a key.
    pub(crate) fn begin_read(&self, hash: u64, now_us: u64) {
        self.wakeups.change(|table| {
            if table.announced.contains_key(&hash) {
                table.quiet.entry(hash).or_insert(Quiet { since_us: now_us, empty_us: None });
            }
        });
    }

    /// Records the result of a read that began at `began_us`, unless a wake-up has arrived since.
    pub(crate) fn end_read(&self, hash: u64, began_us: u64, is_empty: bool) {
        if let Some(quiet) = lock(&self.wakeups.table).quiet.get_mut(&hash).filter(|quiet| quiet.since_us <= began_us) {
            quiet.empty_us = is_empty.then_some(began_us);
        }
    }

    /// Marks as unchecked the keys that have no older waiter on this node.
    pub(crate) fn poll(&mut self) {
        let table = lock(&self.wakeups.table);
        let oldest = |hash: &u64| table.lines.get(hash)?.keys().next().copied();
        self.unchecked.extend(self.hashes.iter().filter(|hash| oldest(hash) == Some(self.arrival)));
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.wakeups.change(|table| {
            table.waiters -= 1;
            for hash in &self.hashes {
                let Some(line) = table.lines.get_mut(hash) else { continue };
                line.remove(&self.arrival);
                if line.is_empty() {
                    table.lines.remove(hash);
                }
            }
            self.unchecked.append(&mut lock(&self.waiter.ready));
            self.unchecked.iter().for_each(|hash| table.wake(*hash));
        });
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn only_the_oldest_waiter_polls_or_wakes_and_it_passes_an_unused_wake_up_on() {
        let wakeups = Arc::<Wakeups>::default();
        let [mut first, mut second] = [[1, 2], [2, 3]].map(|hashes| wakeups.join(hashes.into()));
        first.unchecked.clear();
        second.unchecked.clear();
        second.poll();
        assert_eq!(second.unchecked, [3].into());
        wakeups.record_writes(&[2], 0);
        assert!(second.woken().now_or_never().is_none());
        drop(first);
        assert!(second.woken().now_or_never().is_some());
        assert_eq!(second.unchecked, [2, 3].into());
        drop(second);
        assert!(!wakeups.is_used.load(Ordering::SeqCst));
    }

    #[test]
    fn a_new_waiter_skips_a_key_that_was_empty_within_a_second_and_since_its_last_write() {
        let wakeups = Arc::<Wakeups>::default();
        let mut first = wakeups.join([1, 2, 3, 4].into());
        wakeups.take_due(&first, 0);
        for hash in [1, 2, 3, 4] {
            first.begin_read(hash, 0);
            wakeups.record_writes(&[2], 0);
            first.end_read(hash, 0, hash != 4);
        }
        first.unchecked.clear();
        drop(first);
        wakeups.record_writes(&[3], 0);
        let unchecked = [EMPTY_US - 1, EMPTY_US].map(|now_us| {
            let mut next = wakeups.join([1, 2, 3, 4].into());
            next.skip_empty_keys(now_us);
            std::mem::take(&mut next.unchecked)
        });
        assert_eq!(unchecked, [[2, 3, 4].into(), [1, 2, 3, 4].into()]);
    }

    #[test]
    fn an_announcement_is_shared_renewed_and_forgotten() {
        let (waiting, writing, peer) = (Arc::<Wakeups>::default(), Wakeups::default(), NodeId(7));
        let due = [0, 1, RENEW_US].map(|now_us| waiting.take_due(&waiting.join([1].into()), now_us).len());
        assert_eq!(due, [1, 0, 1]);
        assert_eq!(writing.record_interest(peer, vec![1], 0), [1]);
        assert!(writing.record_interest(peer, vec![1], RENEW_US).is_empty());
        assert_eq!(writing.record_writes(&[1, 2], LEASE_US), [(peer, vec![1])].into());
        assert!(writing.record_writes(&[1], 2 * LEASE_US).is_empty());
    }
}
