//! The settings of the RESP server.

use std::time::Duration;

use crate::data::consistency::Consistency;

/// The version of Redis whose commands the server follows.
pub(super) const REDIS_VERSION: &str = "7.2.4";

/// Settings of the RESP server. They include passwords, so they have no debug output.
#[derive(Clone)]
pub struct RespOptions {
    /// Passwords accepted for the user `default`. If empty, clients need not authenticate.
    pub passwords: Vec<String>,
    /// Maximum number of open connections. Further connections get an error and are closed.
    pub max_connections: usize,
    /// Maximum size in bytes of a value, set member, hash field or hash value.
    pub value_size_max: usize,
    /// Maximum size of a key in bytes.
    pub key_size_max: usize,
    /// Maximum size in bytes of a message between nodes. A write to several members is rejected above half of this
    /// size.
    pub message_size_max: usize,
    /// Maximum total size in bytes of the arguments of one command.
    pub command_size_max: usize,
    /// Default request timeout in milliseconds. `TW.CONSISTENCY` and `TW.WITH` override it.
    pub timeout_ms: u64,
    /// Maximum number of unanswered commands per connection; further commands wait in the socket. In bulk loads of ten
    /// million keys, 64 to 256 gave the same throughput as 1,024, which raised latency and caused timeouts.
    pub pipeline_max: usize,
    /// Default consistency of a new connection.
    pub consistency: Consistency,
    /// Time allowed for the TLS handshake, and again for authentication if passwords are set. Slower clients are
    /// disconnected; otherwise unauthenticated clients could occupy every connection.
    pub stranger_wait: Duration,
    /// If true, errors that applied no change start with `TRYAGAIN` or `CLUSTERDOWN`, on which cluster clients retry.
    pub retry_prefixes: bool,
    /// The node's `memory` setting, from which the budget for client buffers is derived.
    pub memory_bytes: u64,
    /// If true, `FLUSHDB` and `FLUSHALL` are allowed.
    pub allows_flush: bool,
    /// If not 0, every node has a second listener this many ports above its first, and the slot map names those
    /// listeners. Only cluster clients find them, so key scans there cover only the node's own slots, and a node that
    /// cannot serve replies `MOVED`.
    pub cluster_port_offset: u16,
    /// If false, `EXEC` refuses a transaction that names more than one key.
    pub multi_key_transactions: bool,
    /// The longest time for which one script may run, including its commands.
    pub script_timeout_ms: u64,
    /// The memory limit of one script.
    pub script_memory_bytes: u64,
}

impl Default for RespOptions {
    fn default() -> Self {
        Self {
            passwords: Vec::new(),
            max_connections: 10_000,
            value_size_max: 8 << 20,
            key_size_max: 32 << 10,
            message_size_max: 15 << 20,
            command_size_max: 64 << 20,
            timeout_ms: 2_000,
            pipeline_max: 128,
            consistency: Consistency::default(),
            stranger_wait: Duration::from_secs(10),
            retry_prefixes: false,
            memory_bytes: 256 << 20,
            allows_flush: false,
            cluster_port_offset: 0,
            multi_key_transactions: true,
            script_timeout_ms: 5_000,
            script_memory_bytes: 64 << 20,
        }
    }
}
