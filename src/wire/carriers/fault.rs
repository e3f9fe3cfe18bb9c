//! Carries the faults `bandwidth` and `slow-disk` as packet losses above 100 %, which every earlier release refuses.
//!
//! The top four bits of `NetworkFault::Loss::ppm` name the fault, and the others hold its size. An order for a slow disk
//! names no peer. In a status, the slow disk has two entries whose peer is the node itself.

use std::time::Duration;

use crate::data::id::NodeId;
use crate::data::op::RequestError;
use crate::wire::fault::{BandwidthFault, DiskDelays, DiskFault, FaultOrder, FaultStatus, NetworkFault, PeerFault};

const SIZE_BITS: u32 = 28;
const SIZE_MAX: u32 = (1 << SIZE_BITS) - 1;
/// The size is in kbit/s.
const BANDWIDTH: u32 = 0xb;
/// The sizes are in microseconds.
const DISK_READ: u32 = 0xc;
const DISK_WRITE: u32 = 0xd;

/// A size that does not fit becomes the largest one, which is beyond every limit that a node accepts.
fn encode(tag: u32, size: u128) -> NetworkFault {
    NetworkFault::Loss { ppm: (tag << SIZE_BITS) | size.min(SIZE_MAX.into()) as u32 }
}

fn decode(tag: u32, fault: NetworkFault) -> Option<u32> {
    match fault {
        NetworkFault::Loss { ppm } if ppm >> SIZE_BITS == tag => Some(ppm & SIZE_MAX),
        _ => None,
    }
}

pub(crate) fn bandwidth(bits_per_s: u64) -> NetworkFault {
    encode(BANDWIDTH, bits_per_s.div_ceil(1_000).into())
}

/// Returns the rate in bits per second, if `fault` carries a bandwidth limit.
pub(crate) fn bandwidth_of(fault: NetworkFault) -> Option<u64> {
    decode(BANDWIDTH, fault).map(|kbit| u64::from(kbit) * 1_000)
}

/// Returns the delays, if `order` carries a slow disk.
pub(crate) fn slow_disk_of(order: &FaultOrder) -> Option<DiskDelays> {
    let FaultOrder::Network { peers, faults, .. } = order else { return None };
    let ([], [read, write]) = (&peers[..], &faults[..]) else { return None };
    Some(DiskDelays { read_us: decode(DISK_READ, *read)?, write_us: decode(DISK_WRITE, *write)? })
}

/// Returns the entries of [`FaultStatus::network`] that report the slow disk of the node `me`.
pub(crate) fn slow_disk_entries(me: NodeId, name: &str, disk: DiskFault) -> [PeerFault; 2] {
    [encode(DISK_READ, disk.delays.read_us.into()), encode(DISK_WRITE, disk.delays.write_us.into())]
        .map(|fault| PeerFault { peer: me, name: name.to_owned(), fault, left_ms: disk.left_ms })
}

/// Describes an order for the log.
pub(crate) fn describe(order: &FaultOrder) -> String {
    let FaultOrder::Network { peers, faults, for_ms } = order else { return format!("{order:?}") };
    match (slow_disk_of(order), faults.iter().copied().find_map(bandwidth_of)) {
        (Some(delays), _) => format!("SlowDisk {{ delays: {delays:?}, for_ms: {for_ms:?} }}"),
        (_, Some(rate)) if faults.len() == 1 => {
            format!("Bandwidth {{ peers: {peers:?}, bits_per_s: {rate}, for_ms: {for_ms:?} }}")
        }
        _ => format!("{order:?}"),
    }
}

/// Replaces an earlier release's refusal of a carried fault, which describes the carrier, with the real reason.
pub(crate) fn explain_refusal(order: &FaultOrder, error: RequestError) -> RequestError {
    let (FaultOrder::Network { faults, .. }, RequestError::FaultRefused(why)) = (order, &error) else { return error };
    let is_about = |fault: &NetworkFault| match fault {
        NetworkFault::Loss { ppm } => why.contains(&format!("{ppm} of a million packets")),
        _ => false,
    };
    let name = if slow_disk_of(order).is_some() && why.contains("name at least one peer") {
        "slow-disk"
    } else if faults.iter().any(|fault| bandwidth_of(*fault).is_some() && is_about(fault)) {
        "bandwidth"
    } else {
        return error;
    };
    RequestError::FaultRefused(format!("this node's release does not have the fault `{name}`; upgrade the node"))
}

impl FaultOrder {
    /// Returns an order that limits the rate at which the receiving node sends to each of `peers`. The rate is 100 kbit/s to
    /// 100 Gbit/s, rounded up to whole kbit/s, or 0 to remove the limit. Nodes before version 0.4.0 refuse the order.
    pub fn bandwidth(peers: impl IntoIterator<Item = NodeId>, bits_per_s: u64, for_ms: Option<u64>) -> Self {
        Self::network(peers, [bandwidth(bits_per_s)], for_ms)
    }

    /// Returns an order that adds `read` to each read that misses the store's cache, and `write` to each commit and sync.
    /// Each delay is at most a second, and two zeros remove the fault. Nodes before version 0.4.0 refuse the order.
    pub fn slow_disk(read: Duration, write: Duration, for_ms: Option<u64>) -> Self {
        Self::network([], [encode(DISK_READ, read.as_micros()), encode(DISK_WRITE, write.as_micros())], for_ms)
    }
}

impl FaultStatus {
    /// Returns the entries of [`FaultStatus::network`] that mean what their variant says.
    pub(crate) fn packet_faults(&self) -> impl Iterator<Item = &PeerFault> {
        let is_carrier = |fault| [BANDWIDTH, DISK_READ, DISK_WRITE].iter().any(|tag| decode(*tag, fault).is_some());
        self.network.iter().filter(move |entry| !is_carrier(entry.fault))
    }

    pub(crate) fn bandwidths(&self) -> Vec<BandwidthFault> {
        let limit = |entry: &PeerFault| {
            let bits_per_s = bandwidth_of(entry.fault)?;
            Some(BandwidthFault { name: entry.name.clone(), bits_per_s, left_ms: entry.left_ms })
        };
        self.network.iter().filter_map(limit).collect()
    }

    pub(crate) fn slow_disk(&self) -> Option<DiskFault> {
        let find = |tag| self.network.iter().find_map(|entry| Some((decode(tag, entry.fault)?, entry.left_ms)));
        let ((read_us, left_ms), (write_us, _)) = (find(DISK_READ)?, find(DISK_WRITE)?);
        Some(DiskFault { delays: DiskDelays { read_us, write_us }, left_ms })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::fault::{BANDWIDTH_BITS_PER_S, DISK_DELAY_MAX_US, PPM_MAX};

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn carried_faults_round_trip_and_oversized_ones_stay_invalid() {
        for rate in [0, *BANDWIDTH_BITS_PER_S.start(), *BANDWIDTH_BITS_PER_S.end()] {
            assert_eq!(bandwidth_of(bandwidth(rate)), Some(rate));
        }
        assert!(bandwidth_of(bandwidth(u64::MAX)).unwrap() > *BANDWIDTH_BITS_PER_S.end());
        assert_eq!(bandwidth_of(bandwidth(1)), Some(1_000), "a tiny rate must not remove the limit");
        let delays = |read, write| slow_disk_of(&FaultOrder::slow_disk(read, write, None)).unwrap();
        assert_eq!(delays(MS, MS * 5), DiskDelays { read_us: 1_000, write_us: 5_000 });
        assert!(delays(Duration::MAX, MS).read_us > DISK_DELAY_MAX_US);
        for ppm in [0, PPM_MAX, PPM_MAX + 1, u32::MAX] {
            assert_eq!(bandwidth_of(NetworkFault::Loss { ppm }), None);
        }
        assert_eq!(slow_disk_of(&FaultOrder::cut([], None)), None);
    }

    #[test]
    fn earlier_releases_refuse_carried_faults_and_the_client_explains_why() {
        let peers = [NodeId(2)];
        for (order, name) in [
            (FaultOrder::bandwidth(peers, 0, None), "`bandwidth`"),
            (FaultOrder::bandwidth(peers, 1_000_000, None), "`bandwidth`"),
            (FaultOrder::slow_disk(Duration::ZERO, MS, None), "`slow-disk`"),
        ] {
            // These are the checks of the earlier releases.
            let FaultOrder::Network { peers, faults, .. } = &order else { panic!("{order:?}") };
            let why = match faults[0] {
                _ if peers.is_empty() => "n1: name at least one peer and 1 to 16 faults".to_owned(),
                NetworkFault::Loss { ppm } if ppm > PPM_MAX => {
                    format!("n1: {ppm} of a million packets is more than all")
                }
                other => panic!("an earlier release would apply {other:?}"),
            };
            let explained = explain_refusal(&order, RequestError::FaultRefused(why)).to_string();
            assert!(explained.contains(name) && explained.contains("upgrade"), "{explained}");
            let other = RequestError::FaultRefused("n1 does not allow fault injection".into());
            assert_eq!(explain_refusal(&order, other.clone()), other);
        }
    }
}
