//! Wakes the clients that wait for an element of a list or sorted set, or for an entry of a stream.
//!
//! A node with a waiter announces the key's hash to all members. The node that answers a write to that key wakes one of
//! the nodes that announced it, which wakes only its oldest waiter. The wake-up moves on to the next waiter, and then
//! to the next node, until a waiter finds the key empty. This pass over the nodes is a *cycle*. A pushed element thus
//! costs the same, however many nodes wait.
//!
//! A wake-up is only a hint: it may be lost or spurious, so the oldest waiter also polls, and no element depends on one.
//!
//! A node remembers for a second that an announced key is empty, unless a wake-up for it arrives. New waiters skip such keys.
//!
//! One entry of a stream serves every `XREAD`, so those wait under another hash of the key, whose wake-ups go to every announcing
//! node at once. Each has a queue of its own there. The readers of a group compete like pops, so each group has its own hash and cycles.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use tokio::sync::Notify;

use super::locks::lock_anyway as lock;
use super::peers::Peers;
use crate::data::collect::CollectTree;
use crate::data::id::{NodeId, hash64, mix64};
use crate::data::op::{Op, Request};
use crate::ring::view::View;
use crate::wire::frame::Class;
use crate::wire::peer_frame::PeerFrame;
use crate::wire::relay::{RelayMessage, WakeUp};

/// A node repeats an announcement at this interval while it has a waiter.
const RENEW_US: u64 = 4_000_000;
/// An announcement expires after this time.
const LEASE_US: u64 = 10_000_000;
/// For this long after a read has found a key empty, new waiters do not read it.
const EMPTY_US: u64 = 1_000_000;
/// The most announced keys that a node remembers, of its own and of its peers each. Further keys rely on polling.
const ANNOUNCED_MAX: usize = 500_000;

/// A waiter's queue among those of one key, and the number of its arrival.
type Position = (u64, u64);

/// Returns the hash under which a reader of a stream waits, given that of its key.
pub(crate) fn stream_hash(key_hash: u64, group: Option<&[u8]>) -> u64 {
    group.map_or(!key_hash, |name| *group_hashes(key_hash).start() | (mix64(key_hash ^ hash64(name)) >> 32))
}

/// Returns the range that contains the hashes of all groups of a key. An unrelated hash in it only gets spurious wake-ups.
fn group_hashes(key_hash: u64) -> RangeInclusive<u64> {
    let first = mix64(key_hash) << 32;
    first..=(first | u64::from(u32::MAX))
}

/// Returns true if `request` may end a wait. A waiter's read of a group is a write too, and must not wake that waiter.
#[inline]
pub(crate) fn may_wake(request: &Request) -> bool {
    request.asks_for_room() && (request.action.is_some() || !matches!(request.op, Op::Group(_)))
}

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
    /// The waiters of each key.
    lines: BTreeMap<u64, BTreeMap<Position, Arc<Waiter>>>,
    arrivals: u64,
    waiters: u64,
    /// When this node last announced each key.
    announced: HashMap<u64, u64>,
    /// The announced keys that a waiter has begun to read since their last wake-up.
    quiet: HashMap<u64, Quiet>,
    /// When each peer last announced each key.
    interested: BTreeMap<u64, BTreeMap<NodeId, u64>>,
    swept_us: u64,
    /// This node and its view of the cluster, unless it has no peers.
    member: Option<(NodeId, Arc<View>)>,
    /// The wake-ups that this node's waiters hold, each as the node at which its cycle began.
    held: HashMap<u64, NodeId>,
    /// The number of cycles that this node has begun. It selects the first node of the next one.
    cycles: u64,
    outbox: BTreeMap<NodeId, Vec<WakeUp>>,
    /// The unsent wake-ups that belong to no cycle.
    broadcasts: BTreeMap<NodeId, Vec<u64>>,
}

impl Table {
    fn oldest(&self, hash: u64, queue: u64) -> Option<(&Position, &Arc<Waiter>)> {
        self.lines.get(&hash)?.range((queue, 0_u64)..=(queue, u64::MAX)).next()
    }

    fn wake_queue(&mut self, hash: u64, queue: u64) {
        self.quiet.remove(&hash);
        if let Some((_, oldest)) = self.oldest(hash, queue) {
            lock(&oldest.ready).insert(hash);
            oldest.woken.notify_one();
        }
    }

    /// Wakes the oldest waiter of each of a key's queues.
    fn wake(&mut self, hash: u64) {
        let mut next = Some(0_u64);
        while let Some(queue) = next {
            self.wake_queue(hash, queue);
            next = self.lines.get(&hash).and_then(|line| line.range((queue, u64::MAX)..).next()).map(|(at, _)| at.0);
        }
    }

    fn wake_every_node(&mut self, hash: u64) {
        self.wake(hash);
        for peer in self.waiting_peers(hash).collect::<Vec<_>>() {
            self.broadcasts.entry(peer).or_default().push(hash);
        }
    }

    /// Returns the hashes of a key's groups for which this node or a peer waits.
    fn awaited_groups(&self, key_hash: u64) -> BTreeSet<u64> {
        let own = self.lines.range(group_hashes(key_hash)).map(|(hash, _)| *hash);
        own.chain(self.interested.range(group_hashes(key_hash)).map(|(hash, _)| *hash)).collect_tree()
    }

    fn me(&self) -> NodeId {
        self.member.as_ref().map_or(NodeId(0), |(me, _)| *me)
    }

    /// Returns the peers that are up and have announced a key.
    fn waiting_peers(&self, hash: u64) -> impl Iterator<Item = NodeId> {
        let peers = self.interested.get(&hash).into_iter().flat_map(BTreeMap::keys).copied();
        peers.filter(|peer| self.member.as_ref().is_some_and(|(_, view)| view.is_up(*peer)))
    }

    /// Begins a cycle at one of the nodes that wait for a key, so that the pushed elements are spread over the nodes.
    fn begin_cycle(&mut self, hash: u64) {
        self.quiet.remove(&hash);
        self.cycles += 1;
        let nodes: Vec<NodeId> =
            self.waiting_peers(hash).chain(self.lines.contains_key(&hash).then_some(self.me())).collect();
        match (mix64(self.cycles) as usize).checked_rem(nodes.len()).map(|at| nodes[at]) {
            Some(first) if first == self.me() => self.receive(WakeUp { hash, first }),
            Some(first) => self.outbox.entry(first).or_default().push(WakeUp { hash, first }),
            None => {}
        }
    }

    fn receive(&mut self, WakeUp { hash, first }: WakeUp) {
        self.wake(hash);
        // Of two wake-ups for one key, the one that has come less far will visit every node that the other would.
        let (me, held) = (self.me(), self.held.entry(hash).or_insert(first));
        *held = std::cmp::min_by_key(*held, first, |first| place_in_cycle(*first, me));
        if !self.lines.contains_key(&hash) {
            self.pass_on(hash);
        }
    }

    /// Sends the wake-up that this node holds for a key to the next node of its cycle, if there is one.
    fn pass_on(&mut self, hash: u64) {
        let Some(first) = self.held.remove(&hash) else { return };
        let place = |node: &NodeId| place_in_cycle(first, *node);
        let next = self.waiting_peers(hash).filter(|peer| place(peer) > place(&self.me())).min_by_key(place);
        if let Some(next) = next {
            self.outbox.entry(next).or_default().push(WakeUp { hash, first });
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

fn place_in_cycle(first: NodeId, node: NodeId) -> u64 {
    node.0.wrapping_sub(first.0)
}

type Sender = Box<dyn Fn(NodeId, RelayMessage) + Send + Sync>;

/// The waiters of one node, and the keys that its peers wait for. The default is a node without peers.
#[derive(Default)]
pub(crate) struct Wakeups {
    table: Mutex<Table>,
    sender: Option<Sender>,
    /// False if no node waits for any key and this node remembers no empty key. Writes then take no lock.
    is_used: AtomicBool,
    pub polls: AtomicU64,
    pub restored: AtomicU64,
    pub lost: AtomicU64,
}

impl Wakeups {
    pub(super) fn new(
        me: NodeId,
        view: Arc<View>,
        send: impl Fn(NodeId, RelayMessage) + Send + Sync + 'static,
    ) -> Self {
        let table = Mutex::new(Table { member: Some((me, view)), ..Table::default() });
        Self { table, sender: Some(Box::new(send)), ..Self::default() }
    }

    pub(super) fn set_view(&self, view: Arc<View>) {
        if let Some((_, held)) = &mut lock(&self.table).member {
            *held = view;
        }
    }

    /// Changes the table, and sends the wake-ups that result.
    fn change<T>(&self, change: impl FnOnce(&mut Table) -> T) -> T {
        let mut table = lock(&self.table);
        let result = change(&mut table);
        let is_idle = table.lines.is_empty() && table.interested.is_empty() && table.quiet.is_empty();
        self.is_used.store(!is_idle, Ordering::SeqCst);
        let outbox = std::mem::take(&mut table.outbox);
        let broadcasts = std::mem::take(&mut table.broadcasts);
        drop(table);
        for (peer, hashes) in broadcasts {
            self.sender.iter().for_each(|send| send(peer, RelayMessage::Wake(hashes.clone())));
        }
        for (peer, wake_ups) in outbox {
            self.sender.iter().for_each(|send| send(peer, RelayMessage::WakeInTurn(wake_ups.clone())));
        }
        result
    }

    /// Returns true if some node waits for a key, or this node remembers an empty one.
    #[inline]
    pub(super) fn is_used(&self) -> bool {
        self.is_used.load(Ordering::SeqCst)
    }

    /// Adds a waiter behind the earlier waiters of each key. It must check its keys afterwards.
    pub(crate) fn join(self: &Arc<Self>, hashes: BTreeSet<u64>) -> Place {
        self.join_queue(hashes, Some(0))
    }

    /// Like [`Self::join`], for a reader of streams. It waits only behind the readers of its own group.
    pub(crate) fn join_streams(self: &Arc<Self>, hashes: impl Iterator<Item = u64>, group: Option<&[u8]>) -> Place {
        self.join_queue(hashes.map(|hash| stream_hash(hash, group)).collect_tree(), group.is_some().then_some(0))
    }

    fn join_queue(self: &Arc<Self>, hashes: BTreeSet<u64>, queue: Option<u64>) -> Place {
        let waiter = Arc::<Waiter>::default();
        self.change(|table| {
            table.arrivals += 1;
            table.waiters += 1;
            let position = (queue.unwrap_or(table.arrivals), table.arrivals);
            for hash in &hashes {
                table.lines.entry(*hash).or_default().insert(position, waiter.clone());
            }
            Place { wakeups: self.clone(), position, waiter, unchecked: hashes.clone(), hashes }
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

    /// Wakes the oldest waiter in each queue of these keys.
    pub(crate) fn wake(&self, hashes: &[u64]) {
        let mut table = lock(&self.table);
        hashes.iter().for_each(|hash| table.wake(*hash));
    }

    /// Wakes this node's readers of a stream: every `XREAD`, and the oldest waiter of each group.
    pub(crate) fn wake_readers(&self, key_hash: u64) {
        let mut table = lock(&self.table);
        table.wake(stream_hash(key_hash, None));
        for group in table.awaited_groups(key_hash) {
            table.wake(group);
        }
    }

    /// Wakes the oldest waiter of each key, or passes the wake-up on if the key has none.
    pub(super) fn wake_in_turn(&self, wake_ups: &[WakeUp]) {
        self.change(|table| wake_ups.iter().for_each(|wake_up| table.receive(*wake_up)));
    }

    /// Wakes every `XREAD` of each written key, one reader of each of its groups, and one waiter for its elements.
    pub(crate) fn record_writes(&self, hashes: &[u64], now_us: u64) {
        if !self.is_used() {
            return;
        }
        self.change(|table| {
            table.forget_expired(now_us);
            for hash in hashes.iter().copied() {
                table.wake_every_node(stream_hash(hash, None));
                for group in table.awaited_groups(hash) {
                    table.begin_cycle(group);
                }
                table.begin_cycle(hash);
            }
        });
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

/// A waiter's place in the wait queues of its keys. Dropping it wakes the next waiter of each key that may have
/// elements.
pub(crate) struct Place {
    wakeups: Arc<Wakeups>,
    position: Position,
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

    /// Lets another node try a key that this waiter could not use, for example because it has another type.
    pub(crate) fn pass_on(&self, hash: u64) {
        self.wakeups.change(|table| table.pass_on(hash));
    }

    /// Marks as unchecked the keys that have no older waiter in this waiter's queue.
    pub(crate) fn poll(&mut self) {
        let table = lock(&self.wakeups.table);
        let oldest = |hash: &u64| table.oldest(*hash, self.position.0).map(|(position, _)| *position);
        self.unchecked.extend(self.hashes.iter().filter(|hash| oldest(hash) == Some(self.position)));
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.wakeups.change(|table| {
            table.waiters -= 1;
            self.unchecked.append(&mut lock(&self.waiter.ready));
            for hash in &self.hashes {
                let Some(line) = table.lines.get_mut(hash) else { continue };
                line.remove(&self.position);
                if line.is_empty() {
                    table.lines.remove(hash);
                    match self.unchecked.contains(hash) {
                        true => table.pass_on(*hash),
                        false => _ = table.held.remove(hash),
                    }
                }
            }
            self.unchecked.iter().for_each(|hash| table.wake_queue(*hash, self.position.0));
        });
    }
}

#[cfg(test)]
mod tests;
