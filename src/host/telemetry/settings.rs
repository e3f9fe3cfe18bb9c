//! The settings of the slow log, traces and metrics.

use url::Url;

use crate::net::secret::SecretValue;

/// The most entries that the slow log can be set to keep.
pub(crate) const SLOW_ENTRIES_MAX: usize = 10_000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TelemetrySettings {
    /// `log.slow_threshold`: commands that take this long are slow. 0 turns the slow log off.
    pub slow_threshold_ms: u64,
    /// `log.slow_entries`: the number of slow commands that `SLOWLOG` keeps.
    pub slow_entries: usize,
    /// `log.key_names`: the log line of a slow command names its key.
    pub log_key_names: bool,
    /// `trace.endpoint`: the collector's OTLP/HTTP URL. `None` turns tracing off.
    pub trace_endpoint: Option<Url>,
    /// `trace.headers`: HTTP headers for the collector, as `name=value`.
    pub trace_headers: Vec<SecretValue>,
    /// `trace.sample`: the share of commands without a `traceparent` that are traced, in millionths.
    pub trace_per_million: u32,
    /// `trace.key_names`: spans name their key.
    pub trace_key_names: bool,
    /// `metrics.key_names`: `/metrics` names the hottest keys.
    pub metrics_key_names: bool,
}

impl Default for TelemetrySettings {
    fn default() -> Self {
        Self {
            slow_threshold_ms: 100,
            slow_entries: 128,
            log_key_names: false,
            trace_endpoint: None,
            trace_headers: Vec::new(),
            trace_per_million: 1_000,
            trace_key_names: false,
            metrics_key_names: false,
        }
    }
}

impl TelemetrySettings {
    pub(super) fn slow_threshold_us(&self) -> Option<u64> {
        (self.slow_threshold_ms > 0).then(|| self.slow_threshold_ms * 1_000)
    }
}
