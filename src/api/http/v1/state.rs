//! The API's settings, and the state that all its requests share.

use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use serde_json::Value;
use tokio::sync::{Mutex, Semaphore};
use utoipa::ToSchema;

use super::memory::Memory;
use crate::host::handle::Handle;
use crate::host::options::NodeConfig;
use crate::net::tls::Identity;

/// The most connections that may use the API. The rest of the listener's 256 remain for probes and metrics, so that
/// load or an outage does not fail a liveness probe.
pub(super) const CONNECTIONS_MAX: usize = 192;
/// The maximum number of reads in flight, summed over all batch requests on this node.
const BATCH_READS_IN_FLIGHT_MAX: usize = 64;

/// The settings of the `[http]` section that concern the API.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ApiSettings {
    /// Enables the routes that read or change data or inject faults.
    pub data_api: bool,
    /// The port also accepts TLS, and the API is served only over TLS.
    pub tls: bool,
    /// `/status`, `/metrics` and `/where` need a login.
    pub protect_status: bool,
    /// Host names under which clients reach this node, besides `localhost` and its advertised name.
    pub hosts: Vec<String>,
    /// The time after which a connection without a request is closed.
    pub idle_timeout_ms: u64,
}

/// The state that all requests to the API share.
pub(crate) struct Api {
    pub(super) node: Handle,
    pub(super) config: NodeConfig,
    pub(super) settings: ApiSettings,
    pub(super) identity: Identity,
    pub(super) memory: Arc<Memory>,
    /// Limits the reads that all batches have in flight, because the memory budget counts a reply only once it arrives.
    pub(super) batch_reads: Semaphore,
    pub(super) connections: Arc<Semaphore>,
    /// The cached status reports of the members, for `GET /v1/cluster`.
    pub(super) survey: Mutex<Option<StatusReports>>,
}

impl Api {
    pub(crate) fn new(node: Handle, config: &NodeConfig, settings: ApiSettings, identity: Identity) -> Self {
        Self {
            node,
            memory: Arc::new(Memory::for_node(config.memory_bytes)),
            config: config.clone(),
            settings,
            identity,
            batch_reads: Semaphore::new(BATCH_READS_IN_FLIGHT_MAX),
            connections: Arc::new(Semaphore::new(CONNECTIONS_MAX)),
            survey: Mutex::default(),
        }
    }

    /// Returns the identity with which the listener accepts TLS, if `http.tls` is set.
    pub(in crate::api::http) fn tls_identity(&self) -> Option<&Identity> {
        self.settings.tls.then_some(&self.identity)
    }

    pub(in crate::api::http) fn idle_timeout(&self) -> Duration {
        Duration::from_millis(self.settings.idle_timeout_ms)
    }
}

/// The status reports that one round of requests collected from the members.
pub(super) struct StatusReports {
    pub finished_us: u64,
    /// The revision of the cluster record that listed the members.
    pub epoch: u64,
    pub members: Vec<MemberReport>,
}

/// A member with its own report.
#[derive(Clone, Serialize, ToSchema)]
pub(super) struct MemberReport {
    pub name: String,
    pub zone: String,
    pub weight: u32,
    pub quic: String,
    pub resp: String,
    pub http: String,
    /// The member's `/status`, or null if it did not answer.
    #[schema(value_type = Option<Object>)]
    pub status: Option<Value>,
    /// The reason why `status` is null.
    pub error: Option<String>,
}
