//! Remembers the service names for which Sentinel clients have asked.
//!
//! A node accepts any name, but a client ignores a `+switch-master` for another name than its own. Most clients ask and
//! listen on different connections, so the names are kept per client IP address.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::sync::{Arc, Mutex};

use bytes::Bytes;

use crate::api::resp::client_state::Client;
use crate::host::locks::lock_anyway as lock;

/// The service that `SENTINEL MASTERS` lists, and that is always announced.
pub(in crate::api::resp) const DEFAULT_SERVICE: &[u8] = b"mymaster";
/// The number of hosts at which those without a subscriber are forgotten.
const HOSTS_MAX: usize = 4_096;
/// The most names of one host. A further name displaces the oldest.
const NAMES_MAX: usize = 8;
/// A longer name is not remembered.
const NAME_BYTES_MAX: usize = 128;

/// The names for which one host has asked, other than the default.
#[derive(Default)]
pub(in crate::api::resp) struct HostServices(Mutex<VecDeque<Bytes>>);

impl HostServices {
    pub fn names(&self) -> Vec<Bytes> {
        lock(&self.0).iter().cloned().collect()
    }
}

/// The hosts that have asked this node for a master.
#[derive(Default)]
pub(in crate::api::resp) struct Services(Mutex<BTreeMap<Option<IpAddr>, Arc<HostServices>>>);

impl Services {
    /// Records that `client` has asked for the master of the service `name`.
    pub fn record(&self, client: &Client, name: &[u8]) {
        let (host, mut hosts) = (client.host(), lock(&self.0));
        if hosts.len() >= HOSTS_MAX && !hosts.contains_key(&host) {
            hosts.retain(|_, services| Arc::strong_count(services) > 1);
        }
        let mut names = lock(&hosts.entry(host).or_default().0);
        if name != DEFAULT_SERVICE && name.len() <= NAME_BYTES_MAX && !names.iter().any(|known| known[..] == *name) {
            if names.len() >= NAMES_MAX {
                names.pop_front();
            }
            // A slice would keep the connection's whole input buffer in memory.
            names.push_back(Bytes::copy_from_slice(name));
        }
    }

    /// Returns the record of the client's host, if it has one. The host is not forgotten while the caller holds it.
    pub fn of(&self, client: &Client) -> Option<Arc<HostServices>> {
        lock(&self.0).get(&client.host()).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_hosts_are_limited_but_a_listening_host_is_kept() {
        let client = |host: usize| Client::new(0, format!("10.0.{}.{}:1", host / 256, host % 256), String::new(), 0);
        let services = Services::default();
        for number in 0..=NAMES_MAX {
            services.record(&client(0), number.to_string().as_bytes());
        }
        let held = services.of(&client(0)).unwrap();
        assert_eq!(held.names().len(), NAMES_MAX);
        for host in 1..=HOSTS_MAX {
            services.record(&client(host), b"shop");
        }
        assert!(services.of(&client(0)).is_some() && services.of(&client(1)).is_none());
    }
}
