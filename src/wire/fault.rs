//! Fault injection orders for a node that was started with `allow_faults`, and its report of the active faults.
//!
//! Faults are independent: an order replaces only an earlier order of the same kind for the same peer. Network faults
//! affect only traffic between this node and the named peers, never clients. Loss, duplication, delay and jitter apply
//! to outgoing packets; to affect both directions, send the order to both nodes.

// The client API exposes these types.
#![warn(missing_docs)]

use std::ops::RangeInclusive;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::data::id::NodeId;

/// The longest duration that a fault can be given. A fault without a duration lasts until it is healed.
pub const FAULT_MAX_MS: u64 = 24 * 3_600_000;
/// The longest injected pause of a node's process. A paused node accepts no commands, so a pause cannot be ended early.
pub const PAUSE_MAX_MS: u64 = 600_000;
/// The largest wall clock offset that can be injected, in either direction.
pub const CLOCK_MAX_MS: i64 = 24 * 3_600_000;
/// The largest packet delay, and the largest jitter, that can be injected.
pub const DELAY_MAX_US: u32 = 10_000_000;
/// A probability of 1, in parts per million.
pub const PPM_MAX: u32 = 1_000_000;
/// The rates to which a link can be limited.
pub(crate) const BANDWIDTH_BITS_PER_S: RangeInclusive<u64> = 100_000..=100_000_000_000;
/// The largest delay of a disk read, and of a commit or sync, that can be injected.
pub(crate) const DISK_DELAY_MAX_US: u32 = 1_000_000;

/// An order to inject or heal a fault at one node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum FaultOrder {
    /// Disturbs the traffic between this node and some peers.
    Network {
        /// The affected peers.
        peers: Vec<NodeId>,
        /// The faults to apply to the traffic with each node in `peers`.
        faults: Vec<NetworkFault>,
        /// The duration of the faults in milliseconds, or `None` to last until healed.
        for_ms: Option<u64>,
    },
    /// Ends all network faults and a slow disk, and removes the clock offset.
    Heal,
    /// Ends this node's network faults for some peers.
    HealPeers {
        /// The peers whose traffic returns to normal.
        peers: Vec<NodeId>,
    },
    /// Suspends the whole process. It keeps its memory, sockets and locks, and answers no requests.
    Pause {
        /// The duration of the pause in milliseconds.
        for_ms: u64,
    },
    /// Terminates the process as `kill -9` would, just after replying.
    Kill,
    /// Kills the process and simulates the loss of its disk: the next start with `allow_faults` has an empty store.
    Wipe,
    /// Shifts the node's wall clock. The monotonic clock, which measures timeouts, is not affected.
    Clock {
        /// The offset from the machine's clock in milliseconds.
        offset_ms: i64,
        /// The duration of the clock shift in milliseconds, or `None` to last until healed.
        for_ms: Option<u64>,
    },
    /// Slows the node's store down. Each delay is at most a second, and two zeros remove the fault.
    SlowDisk {
        /// The delays that are added to the store's calls.
        delays: DiskDelays,
        /// The duration of the fault in milliseconds, or `None` to last until healed.
        for_ms: Option<u64>,
    },
}

/// A disturbance of the packets between two nodes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum NetworkFault {
    /// Drops all outgoing packets.
    CutOut,
    /// Drops all incoming packets.
    CutIn,
    /// Drops outgoing packets at random.
    Loss {
        /// The probability that a packet is dropped, in parts per million.
        ppm: u32,
    },
    /// Sends outgoing packets twice at random.
    Duplicate {
        /// The probability that a packet is sent twice, in parts per million.
        ppm: u32,
    },
    /// Delays every outgoing packet.
    Delay {
        /// The delay in microseconds.
        us: u32,
    },
    /// Adds a random delay to each outgoing packet, which reorders packets.
    Jitter {
        /// The maximum extra delay in microseconds.
        us: u32,
    },
    /// Limits the rate of the outgoing packets.
    Bandwidth {
        /// The rate, from 100 kbit/s to 100 Gbit/s, or 0 to remove the limit.
        bits_per_s: u64,
    },
}

/// The injected faults that are active at a node.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct FaultStatus {
    /// The active network faults.
    pub network: Vec<PeerFault>,
    /// The delays of the store, if it is slowed down.
    pub slow_disk: Option<DiskFault>,
    /// The wall clock offset, if there is one.
    pub clock: Option<ClockFault>,
    /// The injected pause, kill or wipe that the node carries out just after sending this status, if any.
    pub soon: Option<Doom>,
    /// The number of packets that injected faults have affected since the node started.
    pub counts: FaultCounts,
}

/// An active network fault for one peer.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PeerFault {
    /// The affected peer.
    pub peer: NodeId,
    /// The peer's name.
    pub name: String,
    /// The fault applied to the packets to or from the peer.
    pub fault: NetworkFault,
    /// The remaining time in milliseconds, or `None` if the fault lasts until healed.
    pub left_ms: Option<u64>,
}

/// An active limit on the rate at which a node sends to one peer.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub(crate) struct BandwidthFault {
    /// The peer's name.
    pub name: String,
    pub bits_per_s: u64,
    pub left_ms: Option<u64>,
}

/// The delays of a slow disk.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DiskDelays {
    /// The delay of each read that misses the store's cache.
    pub read_us: u32,
    /// The delay of each commit and sync.
    pub write_us: u32,
}

/// An active slow disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DiskFault {
    /// See [`DiskDelays::read_us`].
    pub read_us: u32,
    /// See [`DiskDelays::write_us`].
    pub write_us: u32,
    /// The remaining time in milliseconds, or `None` if the fault lasts until healed.
    pub left_ms: Option<u64>,
}

/// An injected wall clock offset.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ClockFault {
    /// The offset from the machine's clock in milliseconds.
    pub offset_ms: i64,
    /// The remaining time in milliseconds, or `None` if the fault lasts until healed.
    pub left_ms: Option<u64>,
}

/// An injected pause, kill or wipe, which the node carries out as soon as it has acknowledged the command.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Doom {
    /// The node suspends its whole process; see [`FaultOrder::Pause`].
    Pause {
        /// The duration of the pause in milliseconds.
        for_ms: u64,
    },
    /// The node terminates as if by `kill -9`; see [`FaultOrder::Kill`].
    Kill,
    /// The node terminates, and its next start has an empty store; see [`FaultOrder::Wipe`].
    Wipe,
}

/// The number of packets that injected faults have affected.
#[derive(Clone, Copy, Default, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaultCounts {
    /// Packets dropped by [`NetworkFault::Loss`].
    pub lost: u64,
    /// Packets sent twice.
    pub duplicated: u64,
    /// Packets delayed.
    pub delayed: u64,
    /// Packets dropped by [`NetworkFault::CutOut`] or [`NetworkFault::CutIn`].
    pub cut: u64,
    /// Packets dropped because the delay queue or the kernel's buffer was full.
    pub overflowed: u64,
}

impl FaultOrder {
    /// Returns an order that blocks all packets, in both directions, between the receiving node and `peers`.
    pub fn cut(peers: impl IntoIterator<Item = NodeId>, for_ms: Option<u64>) -> Self {
        Self::network(peers, [NetworkFault::CutOut, NetworkFault::CutIn], for_ms)
    }

    /// Returns a [`FaultOrder::Network`] order.
    pub fn network(
        peers: impl IntoIterator<Item = NodeId>,
        faults: impl IntoIterator<Item = NetworkFault>,
        for_ms: Option<u64>,
    ) -> Self {
        Self::Network { peers: peers.into_iter().collect(), faults: faults.into_iter().collect(), for_ms }
    }

    /// Returns an order that limits the rate at which the receiving node sends to each of `peers`.
    pub fn bandwidth(peers: impl IntoIterator<Item = NodeId>, bits_per_s: u64, for_ms: Option<u64>) -> Self {
        Self::network(peers, [NetworkFault::Bandwidth { bits_per_s }], for_ms)
    }

    /// Returns a [`FaultOrder::SlowDisk`] order.
    pub fn slow_disk(read: Duration, write: Duration, for_ms: Option<u64>) -> Self {
        let [read_us, write_us] = [read, write].map(|delay| u32::try_from(delay.as_micros()).unwrap_or(u32::MAX));
        Self::SlowDisk { delays: DiskDelays { read_us, write_us }, for_ms }
    }

    /// Returns true if the order is idempotent. Other orders must not be resent when no reply arrives.
    pub fn is_repeatable(&self) -> bool {
        !matches!(self, Self::Pause { .. } | Self::Kill | Self::Wipe)
    }
}

impl FaultStatus {
    /// Returns true if no injected fault is active or pending.
    pub fn is_healed(&self) -> bool {
        self.network.is_empty() && self.slow_disk.is_none() && self.clock.is_none() && self.soon.is_none()
    }

    /// Returns the network faults except the bandwidth limits, which the status page lists separately.
    pub(crate) fn packet_faults(&self) -> impl Iterator<Item = &PeerFault> {
        self.network.iter().filter(|entry| !matches!(entry.fault, NetworkFault::Bandwidth { .. }))
    }

    pub(crate) fn bandwidths(&self) -> Vec<BandwidthFault> {
        let limit = |entry: &PeerFault| {
            let NetworkFault::Bandwidth { bits_per_s } = entry.fault else { return None };
            Some(BandwidthFault { name: entry.name.clone(), bits_per_s, left_ms: entry.left_ms })
        };
        self.network.iter().filter_map(limit).collect()
    }
}
