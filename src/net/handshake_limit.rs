//! Limits concurrent incoming handshakes, in total and per host.
//!
//! Any host that reaches the port can start handshakes and never finish them, even without a certificate. Each one
//! holds a slot until it times out, so the per-host limit keeps slots free for nodes and clients elsewhere.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// One remote host may account for at most `1 / HOST_SHARE` of the limit on concurrent incoming handshakes.
const HOST_SHARE: usize = 4;

pub(super) struct HandshakeLimit {
    count: usize,
    usage: Mutex<Usage>,
}

#[derive(Default)]
struct Usage {
    all: usize,
    by_host: HashMap<IpAddr, usize>,
}

/// The slot of one handshake. Dropping it frees the slot.
pub(super) struct Slot {
    limit: Arc<HandshakeLimit>,
    host: IpAddr,
}

/// The decision on an incoming handshake.
pub(super) enum Admission {
    Begin(Slot),
    /// The peer must first validate its source address with a QUIC Retry.
    ValidateAddress,
    Refuse,
}

impl HandshakeLimit {
    pub fn new(count: usize) -> Arc<Self> {
        Arc::new(Self { count, usage: Mutex::default() })
    }

    /// Decides whether a handshake from `address` may start. `is_validated` is true if the peer has proved that it
    /// receives packets at that address. Source addresses can be spoofed, so half of the limit on concurrent
    /// handshakes, in total and for each host, is reserved for validated addresses.
    pub fn admit(self: &Arc<Self>, address: IpAddr, is_validated: bool) -> Admission {
        let host = host_of(address);
        let host_max = (self.count / HOST_SHARE).max(2);
        let mut usage = self.usage();
        let by_host = usage.by_host.get(&host).copied().unwrap_or(0);
        if !is_validated && (usage.all * 2 >= self.count || by_host * 2 >= host_max) {
            return Admission::ValidateAddress;
        }
        if usage.all >= self.count || by_host >= host_max {
            return Admission::Refuse;
        }
        usage.all += 1;
        usage.by_host.insert(host, by_host + 1);
        Admission::Begin(Slot { limit: self.clone(), host })
    }

    /// Locks the counts of handshakes in progress. Ignores lock poisoning: after a panic between two assignments the
    /// counts are still accurate enough.
    fn usage(&self) -> MutexGuard<'_, Usage> {
        self.usage.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut usage = self.limit.usage();
        usage.all -= 1;
        if let Some(by_host) = usage.by_host.get_mut(&self.host) {
            *by_host -= 1;
            if *by_host == 0 {
                usage.by_host.remove(&self.host);
            }
        }
    }
}

/// Maps an address to its host. For IPv6 that is the /64 prefix, because one host can use every address in it.
fn host_of(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admit(limit: &Arc<HandshakeLimit>, address: &str, is_validated: bool) -> Admission {
        limit.admit(address.parse().unwrap(), is_validated)
    }

    fn begin(limit: &Arc<HandshakeLimit>, address: &str, is_validated: bool, count: usize) -> Vec<Slot> {
        let begun = (0..count).map(|at| match admit(limit, address, is_validated) {
            Admission::Begin(slot) => slot,
            _ => panic!("{address} got no slot after {at}"),
        });
        begun.collect()
    }

    #[test]
    fn one_host_cannot_take_all_slots() {
        let limit = HandshakeLimit::new(16);
        let held = begin(&limit, "10.0.0.1", true, 4);
        assert!(matches!(admit(&limit, "10.0.0.1", true), Admission::Refuse));
        assert!(matches!(admit(&limit, "::ffff:10.0.0.1", true), Admission::Refuse));
        let others = [begin(&limit, "2001:db8::1", true, 2), begin(&limit, "2001:db8::ffff:0:0:2", true, 2)];
        assert!(matches!(admit(&limit, "2001:db8::3", true), Admission::Refuse), "same /64, so same host");
        let more = [begin(&limit, "2001:db8:0:1::1", true, 4), begin(&limit, "10.0.0.2", true, 4)];
        assert!(matches!(admit(&limit, "10.0.0.3", true), Admission::Refuse), "all slots are in use");
        drop((held, others, more));
        begin(&limit, "10.0.0.1", true, 4);
        assert!(limit.usage().by_host.is_empty());
    }

    #[test]
    fn half_of_the_slots_are_reserved_for_validated_addresses() {
        let limit = HandshakeLimit::new(16);
        // A host whose address is being spoofed still gets its reserved slots.
        let forged = begin(&limit, "10.0.0.1", false, 2);
        assert!(matches!(admit(&limit, "10.0.0.1", false), Admission::ValidateAddress));
        let own = begin(&limit, "10.0.0.1", true, 2);
        // Many spoofed addresses.
        let more = ["10.0.0.2", "10.0.0.3"].map(|address| begin(&limit, address, false, 2));
        assert!(matches!(admit(&limit, "10.0.0.4", false), Admission::ValidateAddress));
        begin(&limit, "10.0.0.4", true, 4);
        drop((forged, own, more));
        // Even with a single slot, a lone peer is admitted.
        begin(&HandshakeLimit::new(1), "10.0.0.1", false, 1);
    }
}
