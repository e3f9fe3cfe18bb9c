//! Limits concurrent incoming handshakes, in total and per host.
//!
//! Any host that reaches the port can start handshakes and never finish them, even without a certificate. Each one
//! holds a slot until it times out, so the per-host limit keeps slots free for nodes and clients elsewhere.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// One host may hold at most `1 / HOSTS` of the slots.
const HOSTS: usize = 4;

pub(super) struct Places {
    count: usize,
    taken: Mutex<Taken>,
}

#[derive(Default)]
struct Taken {
    all: usize,
    by_host: BTreeMap<IpAddr, usize>,
}

/// The slot of one handshake. Dropping it frees the slot.
pub(super) struct Place {
    places: Arc<Places>,
    host: IpAddr,
}

/// The decision on an incoming handshake.
pub(super) enum Admission {
    Begin(Place),
    /// The peer must first validate its source address with a QUIC Retry.
    ProveAddress,
    Refuse,
}

impl Places {
    pub fn new(count: usize) -> Arc<Self> {
        Arc::new(Self { count, taken: Mutex::default() })
    }

    /// Decides whether a handshake from `address` may start. Source addresses can be spoofed, so half of all slots, and
    /// half of each host's slots, are reserved for validated addresses.
    pub fn admit(self: &Arc<Self>, address: IpAddr, is_proven: bool) -> Admission {
        let host = host_of(address);
        let host_max = (self.count / HOSTS).max(2);
        let mut taken = self.taken();
        let by_host = taken.by_host.get(&host).copied().unwrap_or(0);
        if !is_proven && (taken.all * 2 >= self.count || by_host * 2 >= host_max) {
            return Admission::ProveAddress;
        }
        if taken.all >= self.count || by_host >= host_max {
            return Admission::Refuse;
        }
        taken.all += 1;
        taken.by_host.insert(host, by_host + 1);
        Admission::Begin(Place { places: self.clone(), host })
    }

    /// Ignores lock poisoning: after a panic between two assignments the counts are still accurate enough.
    fn taken(&self) -> MutexGuard<'_, Taken> {
        self.taken.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut taken = self.places.taken();
        taken.all -= 1;
        if let Some(by_host) = taken.by_host.get_mut(&self.host) {
            *by_host -= 1;
            if *by_host == 0 {
                taken.by_host.remove(&self.host);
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

    fn admit(places: &Arc<Places>, address: &str, is_proven: bool) -> Admission {
        places.admit(address.parse().unwrap(), is_proven)
    }

    fn begin(places: &Arc<Places>, address: &str, is_proven: bool, count: usize) -> Vec<Place> {
        let begun = (0..count).map(|at| match admit(places, address, is_proven) {
            Admission::Begin(place) => place,
            _ => panic!("{address} has no place after {at}"),
        });
        begun.collect()
    }

    #[test]
    fn one_host_leaves_places_to_others() {
        let places = Places::new(16);
        let held = begin(&places, "10.0.0.1", true, 4);
        assert!(matches!(admit(&places, "10.0.0.1", true), Admission::Refuse));
        assert!(matches!(admit(&places, "::ffff:10.0.0.1", true), Admission::Refuse));
        let others = [begin(&places, "2001:db8::1", true, 2), begin(&places, "2001:db8::ffff:0:0:2", true, 2)];
        assert!(matches!(admit(&places, "2001:db8::3", true), Admission::Refuse), "it is the same host");
        let more = [begin(&places, "2001:db8:0:1::1", true, 4), begin(&places, "10.0.0.2", true, 4)];
        assert!(matches!(admit(&places, "10.0.0.3", true), Admission::Refuse), "there are no more");
        drop((held, others, more));
        begin(&places, "10.0.0.1", true, 4);
        assert!(places.taken().by_host.is_empty());
    }

    #[test]
    fn half_of_the_places_are_for_proven_addresses() {
        let places = Places::new(16);
        // A host whose address is being spoofed still gets its reserved slots.
        let forged = begin(&places, "10.0.0.1", false, 2);
        assert!(matches!(admit(&places, "10.0.0.1", false), Admission::ProveAddress));
        let own = begin(&places, "10.0.0.1", true, 2);
        // Many spoofed addresses.
        let more = ["10.0.0.2", "10.0.0.3"].map(|address| begin(&places, address, false, 2));
        assert!(matches!(admit(&places, "10.0.0.4", false), Admission::ProveAddress));
        begin(&places, "10.0.0.4", true, 4);
        drop((forged, own, more));
        // Even with a single slot, a lone peer is admitted.
        begin(&Places::new(1), "10.0.0.1", false, 1);
    }
}
