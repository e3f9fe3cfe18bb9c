//! Fault injection below QUIC: a UDP socket with per-peer loss, duplication, delay, bandwidth and partitions.
//!
//! A node uses this socket only if `allow_faults` is set. Without rules, packets and batches pass through unchanged.
//! With rules, packets to the affected peers are sent one at a time; other peers pay only for a rule lookup.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::io::{self, IoSliceMut};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::task::{Context, Poll};
use std::time::Duration;

use quinn::udp::{EcnCodepoint, RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::task;
use super::{entropy, socket};
use crate::data::collect::CollectTree;
use crate::data::id::mix64;
pub use crate::wire::fault::FaultCounts;

/// Maximum number of packets being delayed at once. Further packets are dropped, as in a router with a full queue.
const DELAYED_MAX: usize = 4096;

/// A link with limited bandwidth drops a packet that would wait longer than this for its turn.
const QUEUE_TIME_MAX: Duration = Duration::from_millis(100);

/// The resolution of the runtime's timer.
const TIMER_TICK: Duration = Duration::from_millis(1);

const PPM: u64 = 1_000_000;

/// The faults injected into packets to and from one address. Rates are in parts per million, times in microseconds.
#[derive(Clone, Copy, Default, Debug, PartialEq, Eq)]
pub struct Rule {
    /// Drop all outgoing packets.
    pub cut_out: bool,
    /// Drop all incoming packets.
    pub cut_in: bool,
    /// Share of outgoing packets to drop.
    pub loss_ppm: u32,
    pub duplicate_ppm: u32,
    pub delay_us: u32,
    /// Upper bound of a random extra delay per packet, which reorders packets.
    pub jitter_us: u32,
}

/// The shared rules and counters of a [`FaultSocket`]. Rule changes take effect on the running socket.
#[derive(Debug)]
pub struct FaultControl {
    active: AtomicBool,
    rules: RwLock<Rules>,
    has_limits: AtomicBool,
    links: Mutex<LimitedLinks>,
    random_state: AtomicU64,
    delayed_now: AtomicUsize,
    lost: AtomicU64,
    duplicated: AtomicU64,
    delayed: AtomicU64,
    cut: AtomicU64,
    overflowed: AtomicU64,
}

#[derive(Debug, Default)]
struct Rules {
    default_rule: Rule,
    peers: BTreeMap<SocketAddr, Rule>,
}

/// The links with limited bandwidth.
#[derive(Debug, Default)]
struct LimitedLinks {
    /// The rate of the links between zones, or 0 for no limit.
    zone_bytes_per_s: u64,
    by_peer: BTreeMap<SocketAddr, LimitedLink>,
}

#[derive(Clone, Copy, Debug)]
struct LimitedLink {
    bytes_per_s: u64,
    /// The time at which the link will have transmitted its queue.
    idle_at: Instant,
    /// The number of the link's packets that wait for their send time.
    waiting: usize,
}

impl LimitedLinks {
    /// Queues a packet, and returns the time at which its last byte leaves. Returns `None` if the queue is full.
    fn transmit(&mut self, peer: SocketAddr, bytes: usize, now: Instant) -> Option<Instant> {
        let Some(link) = self.by_peer.get_mut(&peer) else { return Some(now) };
        if link.idle_at > now + QUEUE_TIME_MAX {
            return None;
        }
        link.idle_at = now.max(link.idle_at) + Duration::from_nanos(bytes as u64 * 1_000_000_000 / link.bytes_per_s);
        Some(link.idle_at)
    }

    /// Returns true if a packet that leaves at `due` may be sent now: the timer cannot wait so briefly, and the packet
    /// overtakes no other.
    fn may_skip_timer(&self, peer: SocketAddr, due: Instant, now: Instant) -> bool {
        due <= now + TIMER_TICK && self.by_peer.get(&peer).is_none_or(|link| link.waiting == 0)
    }

    fn count_waiting(&mut self, peer: SocketAddr, change: isize) {
        if let Some(link) = self.by_peer.get_mut(&peer) {
            // A packet may have been delayed before its link was limited.
            link.waiting = link.waiting.saturating_add_signed(change);
        }
    }
}

impl FaultControl {
    /// Creates a control without rules. `seed` selects the affected packets, but timing varies, so a run is only
    /// roughly repeatable.
    pub fn new(seed: u64) -> Arc<Self> {
        Arc::new(Self {
            active: AtomicBool::new(false),
            rules: RwLock::default(),
            has_limits: AtomicBool::new(false),
            links: Mutex::default(),
            random_state: AtomicU64::new(seed),
            delayed_now: AtomicUsize::new(0),
            lost: AtomicU64::new(0),
            duplicated: AtomicU64::new(0),
            delayed: AtomicU64::new(0),
            cut: AtomicU64::new(0),
            overflowed: AtomicU64::new(0),
        })
    }

    /// Sets the rule for all peers that have no rule of their own.
    pub fn set_default_rule(&self, rule: Rule) {
        self.change(|rules| rules.default_rule = rule);
    }

    /// Sets the fault rule for one peer. `Rule::default()` exempts the peer from the rule given to
    /// [`set_default_rule`](Self::set_default_rule).
    pub fn set_peer(&self, peer: SocketAddr, rule: Rule) {
        self.change(|rules| {
            rules.peers.insert(canonical(peer), rule);
        });
    }

    /// Replaces all per-peer rules atomically, so that no packet sees a partial update.
    pub fn set_peers(&self, peers: impl IntoIterator<Item = (SocketAddr, Rule)>) {
        let peers = peers.into_iter().map(|(peer, rule)| (canonical(peer), rule)).collect_tree();
        self.change(|rules| rules.peers = peers);
    }

    /// Sets the rate of the distant links that [`limit_links`](Self::limit_links) names. 0 means no limit.
    pub(crate) fn set_bandwidth(&self, bytes_per_s: u64) {
        self.links().zone_bytes_per_s = bytes_per_s;
    }

    /// Limits the bandwidth to the `distant` peers, and to the peers in `rates`, which have their own bytes per second. The
    /// lower rate applies to a peer that is in both. All other links have no limit.
    pub(crate) fn limit_links(
        &self,
        distant: impl Iterator<Item = SocketAddr>,
        rates: impl Iterator<Item = (SocketAddr, u64)>,
    ) {
        let (mut links, now) = (self.links(), entropy::instant());
        let (before, zone_rate) = (std::mem::take(&mut links.by_peer), links.zone_bytes_per_s);
        for (peer, bytes_per_s) in distant.map(|peer| (peer, zone_rate)).chain(rates).filter(|(_, rate)| *rate > 0) {
            let peer = canonical(peer);
            let (idle_at, waiting) = before.get(&peer).map_or((now, 0), |link| (link.idle_at, link.waiting));
            let link = links.by_peer.entry(peer).or_insert(LimitedLink { bytes_per_s, idle_at, waiting });
            link.bytes_per_s = link.bytes_per_s.min(bytes_per_s);
        }
        self.has_limits.store(!links.by_peer.is_empty(), Ordering::Relaxed);
    }

    fn is_limited(&self, peer: SocketAddr) -> bool {
        self.has_limits.load(Ordering::Relaxed) && self.links().by_peer.contains_key(&canonical(peer))
    }

    fn links(&self) -> std::sync::MutexGuard<'_, LimitedLinks> {
        self.links.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Removes all rules.
    pub fn heal(&self) {
        self.change(|rules| *rules = Rules::default());
    }

    pub fn counts(&self) -> FaultCounts {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        FaultCounts {
            lost: read(&self.lost),
            duplicated: read(&self.duplicated),
            delayed: read(&self.delayed),
            cut: read(&self.cut),
            overflowed: read(&self.overflowed),
        }
    }

    fn change(&self, change: impl FnOnce(&mut Rules)) {
        let mut rules = self.rules.write().expect("no holder of the rules panics");
        change(&mut rules);
        let any = rules.default_rule != Rule::default() || rules.peers.values().any(|rule| *rule != Rule::default());
        self.active.store(any, Ordering::Relaxed);
    }

    fn active(&self) -> bool {
        self.active.load(Ordering::Relaxed)
    }

    fn rule(&self, peer: SocketAddr) -> Rule {
        let rules = self.rules.read().expect("no holder of the rules panics");
        rules.peers.get(&canonical(peer)).copied().unwrap_or(rules.default_rule)
    }

    /// Returns the next pseudo-random number (splitmix64).
    fn next_random(&self) -> u64 {
        mix64(self.random_state.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed))
    }

    fn hit(&self, ppm: u32) -> bool {
        ppm > 0 && self.next_random() % PPM < u64::from(ppm)
    }
}

/// A UDP socket that applies the rules of a [`FaultControl`].
#[derive(Debug)]
pub struct FaultSocket {
    inner: Arc<dyn AsyncUdpSocket>,
    control: Arc<FaultControl>,
    /// Channel to the task that sends delayed packets. `DELAYED_MAX` bounds its length.
    late: mpsc::UnboundedSender<Delayed>,
}

/// A delayed packet. The packet due first compares greatest, so that it is on top of a `BinaryHeap`.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Delayed {
    /// Send time, then a sequence number that keeps packets with equal times in order.
    due: Reverse<(Instant, u64)>,
    destination: SocketAddr,
    source: Option<IpAddr>,
    ecn: Option<u8>,
    contents: Vec<u8>,
}

impl FaultSocket {
    /// Wraps a bound socket. Must be called, and used, inside a tokio runtime.
    pub fn wrap(socket: UdpSocket, buffer_bytes: usize, control: Arc<FaultControl>) -> io::Result<Arc<Self>> {
        let inner = socket::wrap(socket, buffer_bytes)?;
        let (late, packets) = mpsc::unbounded_channel();
        task::spawn(send_delayed(inner.clone(), control.clone(), packets));
        Ok(Arc::new(Self { inner, control, late }))
    }

    fn send_one(&self, rule: Rule, packet: &Transmit) -> io::Result<()> {
        let (peer, now) = (canonical(packet.destination), entropy::instant());
        let mut links = self.control.links();
        let Some(transmitted) = links.transmit(peer, packet.contents.len(), now) else {
            add(&self.control.overflowed);
            return Ok(());
        };
        if rule.delay_us == 0 && rule.jitter_us == 0 && links.may_skip_timer(peer, transmitted, now) {
            drop(links);
            return match self.inner.try_send(packet) {
                // `WouldBlock` after part of a batch would make quinn resend the whole batch, so count a full buffer as
                // loss.
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    add(&self.control.overflowed);
                    Ok(())
                }
                other => other,
            };
        }
        if self.control.delayed_now.fetch_add(1, Ordering::Relaxed) >= DELAYED_MAX {
            self.control.delayed_now.fetch_sub(1, Ordering::Relaxed);
            add(&self.control.overflowed);
            return Ok(());
        }
        links.count_waiting(peer, 1);
        drop(links);
        let number = self.control.delayed.fetch_add(1, Ordering::Relaxed);
        let jitter_us = self.control.next_random() % (u64::from(rule.jitter_us) + 1);
        let delay = Duration::from_micros(u64::from(rule.delay_us) + jitter_us);
        let late = Delayed {
            due: Reverse((transmitted + delay, number)),
            destination: packet.destination,
            source: packet.src_ip,
            ecn: packet.ecn.map(|ecn| ecn as u8),
            contents: packet.contents.to_vec(),
        };
        // Fails only when the runtime is shutting down.
        let _ = self.late.send(late);
        Ok(())
    }
}

/// Sends delayed packets when they are due, until the socket is dropped. Order is preserved, because a delay without
/// jitter must not reorder packets: QUIC would treat that as loss.
async fn send_delayed(
    inner: Arc<dyn AsyncUdpSocket>,
    control: Arc<FaultControl>,
    mut packets: mpsc::UnboundedReceiver<Delayed>,
) {
    let mut waiting: BinaryHeap<Delayed> = BinaryHeap::new();
    loop {
        let next = waiting.peek().map(|late| late.due.0.0);
        tokio::select! {
            late = packets.recv() => match late {
                Some(late) => waiting.push(late),
                None => return,
            },
            () = tokio::time::sleep_until(next.unwrap_or_else(entropy::instant)), if next.is_some() => {
                while waiting.peek().is_some_and(|late| late.due.0.0 <= entropy::instant()) {
                    let Some(late) = waiting.pop() else { break };
                    let packet = Transmit {
                        destination: late.destination,
                        ecn: late.ecn.and_then(EcnCodepoint::from_bits),
                        contents: &late.contents,
                        segment_size: None,
                        src_ip: late.source,
                    };
                    if inner.try_send(&packet).is_err() {
                        add(&control.overflowed);
                    }
                    control.delayed_now.fetch_sub(1, Ordering::Relaxed);
                    control.links().count_waiting(canonical(late.destination), -1);
                }
            }
        }
    }
}

impl AsyncUdpSocket for FaultSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        self.inner.clone().create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit) -> io::Result<()> {
        let is_limited = self.control.is_limited(transmit.destination);
        if !self.control.active() && !is_limited {
            return self.inner.try_send(transmit);
        }
        let rule = self.control.rule(transmit.destination);
        if rule == Rule::default() && !is_limited {
            return self.inner.try_send(transmit);
        }
        let segment = transmit.segment_size.unwrap_or(transmit.contents.len()).max(1);
        for contents in transmit.contents.chunks(segment) {
            if rule.cut_out {
                add(&self.control.cut);
                continue;
            }
            if self.control.hit(rule.loss_ppm) {
                add(&self.control.lost);
                continue;
            }
            let packet = Transmit {
                destination: transmit.destination,
                ecn: transmit.ecn,
                contents,
                segment_size: None,
                src_ip: transmit.src_ip,
            };
            self.send_one(rule, &packet)?;
            if self.control.hit(rule.duplicate_ppm) {
                add(&self.control.duplicated);
                self.send_one(rule, &packet)?;
            }
        }
        Ok(())
    }

    fn poll_recv(
        &self,
        context: &mut Context,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let received = self.inner.poll_recv(context, buffers, meta);
        if let Poll::Ready(Ok(count)) = received
            && self.control.active()
        {
            for packets in &mut meta[..count] {
                if self.control.rule(packets.addr).cut_in {
                    add(&self.control.cut);
                    // quinn skips empty datagrams.
                    packets.len = 0;
                }
            }
        }
        received
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.inner.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.inner.max_transmit_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.inner.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.inner.may_fragment()
    }
}

/// Converts an IPv4-mapped IPv6 address to plain IPv4, the form in which rules are stored.
fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

fn add(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limited_link_spaces_its_packets_and_drops_those_beyond_its_queue() {
        let [distant, near] = [1, 2].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let now = entropy::instant();
        let link = LimitedLink { bytes_per_s: 25_000, idle_at: now, waiting: 0 };
        let mut links = LimitedLinks { zone_bytes_per_s: 0, by_peer: [(distant, link)].into() };
        let mut wait_ms = |peer, at| links.transmit(peer, 1_000, at).map(|left| (left - at).as_millis());
        assert_eq!([distant; 4].map(|peer| wait_ms(peer, now)), [Some(40), Some(80), Some(120), None]);
        assert_eq!(wait_ms(near, now), Some(0));
        assert_eq!(wait_ms(distant, now + Duration::from_secs(9)), Some(40), "an idle link saves no credit");
    }

    #[test]
    fn each_link_has_the_lower_of_its_own_rate_and_that_between_zones() {
        let peers = [1, 2, 3, 4].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let control = FaultControl::new(0);
        control.set_bandwidth(50);
        control.limit_links(peers[..2].iter().copied(), [(peers[0], 10), (peers[1], 90), (peers[2], 90)].into_iter());
        let rate = |peer| control.links().by_peer.get(&peer).map(|link| link.bytes_per_s);
        assert_eq!(peers.map(rate), [Some(10), Some(50), Some(90), None]);
        control.limit_links(std::iter::empty(), std::iter::empty());
        assert!(!control.is_limited(peers[0]));
    }

    #[test]
    fn a_packet_skips_the_timer_only_on_an_almost_idle_link() {
        let (peer, now) = (SocketAddr::from(([127, 0, 0, 1], 1)), entropy::instant());
        let link = LimitedLink { bytes_per_s: 1, idle_at: now, waiting: 0 };
        let mut links = LimitedLinks { zone_bytes_per_s: 0, by_peer: [(peer, link)].into() };
        assert!(links.may_skip_timer(peer, now + TIMER_TICK, now));
        assert!(!links.may_skip_timer(peer, now + TIMER_TICK * 2, now));
        links.count_waiting(peer, 1);
        assert!(!links.may_skip_timer(peer, now, now), "it would overtake the waiting packet");
    }
}
