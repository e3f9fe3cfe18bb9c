//! The client's connection options.

use std::time::Duration;

use crate::data::consistency::Consistency;
use crate::net::tls::Identity;

/// The addresses, credentials, timeouts and limits of a [`Client`](super::Client).
#[derive(Clone, Debug)]
pub struct ClientOptions {
    /// The QUIC addresses (`host:port`) of some nodes. One reachable seed is enough to discover the rest; list several
    /// so that connecting survives a node failure.
    pub seeds: Vec<String>,
    /// The client's certificate and key, and the cluster's certificate authority.
    pub identity: Identity,
    /// The consistency of every call, unless [`Client::with`](super::Client::with) overrides it.
    pub consistency: Consistency,
    /// The client's zone, as named in the layout. The client prefers nodes in this zone, so `local-quorum` refers to
    /// it. With the default, `None`, all owners share the load and `local-quorum` refers to the zone of the node
    /// contacted.
    pub zone: Option<String>,
    /// The time limit of a call, including its retries. Default 2 s.
    pub timeout: Duration,
    /// The time limit of a call's first attempt. It doubles with each retry and is extended for large values. Keep it
    /// well below `timeout`, to leave time for another node. Default 400 ms.
    pub first_try_timeout: Duration,
    /// The time limit for opening a connection. Default 2 s.
    pub dial_timeout: Duration,
    /// The maximum number of requests in flight to one node. Further requests are not sent to that node. Default 4,096.
    pub in_flight_max: usize,
    /// The size limit in bytes of a request or reply. It must exceed the cluster's largest value. Default 16 MiB.
    pub frame_bytes_max: usize,
    /// The number of retries allowed in a burst. The sustained budget is one retry per ten calls plus ten per second. A
    /// call's first failover from an unreachable node to a healthy one is free. Default 256.
    pub retry_burst: u32,
    /// The age at which the client refreshes the cached layout and liveness in the background, even while idle. Default
    /// 5 s.
    pub layout_age_max: Duration,
}

impl ClientOptions {
    /// Creates the default options for these seeds and this identity.
    pub fn new(seeds: impl IntoIterator<Item = impl Into<String>>, identity: Identity) -> Self {
        Self {
            seeds: seeds.into_iter().map(Into::into).collect(),
            identity,
            consistency: Consistency::default(),
            zone: None,
            timeout: Duration::from_secs(2),
            first_try_timeout: Duration::from_millis(400),
            dial_timeout: Duration::from_secs(2),
            in_flight_max: 4096,
            frame_bytes_max: 16 << 20,
            retry_burst: 256,
            layout_age_max: Duration::from_secs(5),
        }
    }
}
