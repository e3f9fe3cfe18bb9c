//! Lets the clients that a cut-off node has refused try the other members, while its fallback levels serve the rest.
//!
//! Only a client can find out whether those members are alive. Cluster clients forget every node that a slot map omits, so
//! the map must name both sides: the refused slot goes to the other members, and the node keeps all other slots.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Mutex;

use crate::api::resp::client_state::Client;
use crate::host::locks::lock_anyway as lock;

/// The time for which a host's latest refusal counts.
const REFERRAL_MS: u64 = 10_000;
/// The most hosts that are recorded. A further host displaces another, whose next refusal records it again.
const HOSTS_MAX: usize = 4_096;
/// The most Sentinel queries that are declined for one host without a new disconnect.
const DISCONNECTS_MAX: u8 = 8;

#[derive(Default)]
struct Referral {
    refused_ms: u64,
    slot: Option<u16>,
    /// The closed connections for which no Sentinel query has been declined yet.
    disconnects: u8,
}

impl Referral {
    fn is_recent(&self, now_ms: u64) -> bool {
        now_ms.abs_diff(self.refused_ms) < REFERRAL_MS
    }
}

/// The latest refusal of each client host. Clients discover nodes on other connections than the refused one.
#[derive(Default)]
pub(in crate::api::resp) struct Referrals(Mutex<BTreeMap<Option<IpAddr>, Referral>>);

impl Referrals {
    /// Records that the cut-off node refused a command on `slot`, with an error or by closing the connection.
    pub fn record(&self, client: &Client, slot: Option<u16>, is_closed: bool, now_ms: u64) {
        let (host, mut hosts) = (client.host(), lock(&self.0));
        let last = hosts.remove(&host).filter(|last| last.is_recent(now_ms)).unwrap_or_default();
        if hosts.len() >= HOSTS_MAX {
            hosts.pop_first();
        }
        let disconnects = (last.disconnects + u8::from(is_closed)).min(DISCONNECTS_MAX);
        hosts.insert(host, Referral { refused_ms: now_ms, slot: slot.or(last.slot), disconnects });
    }

    /// Returns the slot that the client's map should assign to the unreachable members.
    pub fn slot(&self, client: &Client, now_ms: u64) -> Option<u16> {
        lock(&self.0).get(&client.host()).filter(|last| last.is_recent(now_ms))?.slot
    }

    /// Returns true once for each closed connection of the client's host. A Sentinel client that asks again has found no
    /// other master.
    pub fn take_disconnect(&self, client: &Client, now_ms: u64) -> bool {
        let mut hosts = lock(&self.0);
        let Some(last) = hosts.get_mut(&client.host()) else { return false };
        let is_due = last.is_recent(now_ms) && last.disconnects > 0;
        last.disconnects -= u8::from(is_due);
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_referral_applies_to_one_host_for_a_limited_time() {
        let [refused, same_host, other_host] =
            ["127.0.0.1:1", "127.0.0.1:2", "127.0.0.2:1"].map(|peer| Client::new(0, peer.into(), String::new(), 0));
        let referrals = Referrals::default();
        referrals.record(&refused, Some(7), true, 0);
        referrals.record(&refused, Some(8), false, 0);
        for (client, now_ms) in [(&other_host, 1), (&same_host, REFERRAL_MS)] {
            assert_eq!(referrals.slot(client, now_ms), None);
            assert!(!referrals.take_disconnect(client, now_ms));
        }
        assert_eq!(referrals.slot(&same_host, 1), Some(8));
        assert!(referrals.take_disconnect(&same_host, 1));
        assert!(!referrals.take_disconnect(&same_host, 1));
    }
}
