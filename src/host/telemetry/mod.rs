//! What a node records about the commands that it serves: metrics, the slow log, the hottest keys and traces.
//!
//! ```text
//!  frontend --Completed--> Telemetry::record --> commands (always), slow_log (if slow), export (if sampled)
//!      | scope: the trace context goes down with each request, and its timing comes back
//!     lane --> hot_keys (a sample), lane::observer --FramePart::Traces--> the peer's lane::observer --> export
//! ```
//!
//! Two rules hold throughout:
//! 1. A supported command that is neither slow nor sampled costs a few relaxed counter updates, and takes no lock.
//! 2. Logs, traces and metrics contain no value, argument or error text, because those can hold secrets. They contain a
//!    key only if the operator has configured that.

mod commands;
mod describe;
mod export;
mod hot_keys;
mod http;
pub(crate) mod log_filter;
mod native;
mod process;
mod scope;
mod settings;
mod slow_log;
mod span;
mod timing;
mod unsupported;

use std::sync::{Arc, Mutex};

use bytes::Bytes;

use crate::data::consistency::Receipt;
use crate::data::op::Key;
use crate::host::clock;
use crate::host::locks::lock_anyway as lock;
use crate::ring::view::View;
use crate::wire::resources::Resources;
use crate::wire::trace::TraceParent;

pub(crate) use commands::{Access, CommandName, CommandReport, Frontend, Histogram, Promise};
pub(crate) use describe::key_text;
pub(super) use describe::op_name;
pub(crate) use hot_keys::HotKey;
pub(crate) use http::HttpObservation;
pub(super) use native::NativeObservation;
pub(crate) use process::ProcessStats;
pub(crate) use scope::{Scope, in_current_scope, in_scope};
pub(super) use scope::{note_consistency, scoped_reply};
pub(crate) use settings::{SLOW_ENTRIES_MAX, TelemetrySettings};
pub(crate) use slow_log::{SlowEntry, SlowLog, shorten_arguments};
pub(crate) use span::Span;
pub(super) use span::SpanKind;
pub use timing::Phases;
pub(super) use timing::{BatchHistory, BatchTime};

use commands::CommandTable;
use export::Exporter;
use hot_keys::HotKeys;
use unsupported::UnsupportedCommands;

/// The telemetry of one node, shared by its frontends and lanes.
pub(crate) struct Telemetry {
    settings: TelemetrySettings,
    commands: CommandTable,
    unsupported: UnsupportedCommands,
    slow_log: SlowLog,
    hot_keys: Mutex<HotKeys>,
    /// `None` while tracing is off.
    exporter: Option<Exporter>,
    /// The latest view, for the names of the nodes in a receipt.
    view: Mutex<Arc<View>>,
    /// The receive and send buffer sizes that the kernel granted to a UDP socket when the node started.
    udp_buffer_bytes: Option<[u64; 2]>,
    resources: Resources,
}

/// A command that has been answered.
pub(crate) struct Completed<'a> {
    pub command: &'static CommandName,
    /// `None` if the command sent no request for a key.
    pub access: Option<Access>,
    /// The error code, or `None` if the command succeeded.
    pub error: Option<&'a str>,
    pub receipt: Option<&'a Receipt>,
    /// The monotonic times at which the frontend received the command and had its result.
    pub began_us: u64,
    pub ended_us: u64,
    /// The timing of the command's slowest request.
    pub phases: Phases,
    /// The frontend's span, if the command is sampled.
    pub span: Option<Box<Span>>,
}

/// The description of a command that only the slow log and traces need.
#[derive(Default)]
pub(crate) struct Details {
    /// The command as `SLOWLOG GET` shows it, already [shortened](shorten_arguments) and without secrets.
    pub arguments: Vec<Bytes>,
    /// The command's first key.
    pub key: Option<Bytes>,
    /// The client's address.
    pub client: String,
    pub client_name: String,
}

impl Telemetry {
    /// Creates the telemetry of the node `node` of `cluster`, and starts the trace exporter if an endpoint is set. Must
    /// be called inside a tokio runtime.
    pub(super) fn start(
        settings: &TelemetrySettings,
        cluster: &str,
        node: &str,
        view: Arc<View>,
        resources: Resources,
    ) -> Result<Arc<Self>, String> {
        let start_exporter = |url| Exporter::start(url, &settings.trace_headers, cluster, node);
        let exporter = settings.trace_endpoint.clone().map(start_exporter).transpose();
        Ok(Arc::new(Self {
            exporter: exporter.map_err(|error| format!("trace.endpoint: {error}"))?,
            commands: CommandTable::default(),
            unsupported: UnsupportedCommands::default(),
            slow_log: SlowLog::new(settings.slow_threshold_us(), settings.slow_entries),
            hot_keys: Mutex::default(),
            view: Mutex::new(view),
            udp_buffer_bytes: process::udp_buffer_bytes(),
            resources,
            settings: settings.clone(),
        }))
    }

    pub(super) fn set_view(&self, view: Arc<View>) {
        *lock(&self.view) = view;
    }

    pub(super) fn view(&self) -> Arc<View> {
        lock(&self.view).clone()
    }

    #[inline]
    pub(crate) fn is_tracing(&self) -> bool {
        self.exporter.is_some()
    }

    /// Starts the frontend's span of a command if the command is sampled. A client's decision overrides `trace.sample`.
    #[inline]
    pub(crate) fn sample(
        &self,
        command: &CommandName,
        parent: impl FnOnce() -> Option<TraceParent>,
        now_us: u64,
    ) -> Option<Box<Span>> {
        if !self.is_tracing() {
            return None;
        }
        let parent = parent();
        let is_drawn = || clock::random_u64() % 1_000_000 < u64::from(self.settings.trace_per_million);
        let is_sampled = parent.map_or_else(is_drawn, |parent| parent.is_sampled);
        let parent = parent.map(|parent| parent.context);
        is_sampled.then(|| Box::new(Span::start(command.span_name(), SpanKind::Server, parent, now_us)))
    }

    /// Records an answered command. `details` is called only if the command is slow or sampled.
    #[inline]
    pub(crate) fn record(&self, completed: Completed<'_>, details: impl FnOnce() -> Details) {
        let took_us = completed.ended_us.saturating_sub(completed.began_us);
        self.commands.count(&completed, took_us);
        let is_slow = took_us >= self.slow_log.threshold_us() && self.slow_log.admit(completed.ended_us);
        if is_slow || completed.span.is_some() {
            self.record_details(completed, details(), is_slow);
        }
    }

    #[cold]
    fn record_details(&self, completed: Completed<'_>, details: Details, is_slow: bool) {
        let view = self.view();
        if is_slow {
            let key = details.key.as_ref().filter(|_| self.settings.log_key_names);
            self.slow_log.add(SlowEntry::new(&completed, &details, &view), key, completed.ended_us);
        }
        let Some(mut span) = completed.span else { return };
        span.set("db.system.name", "tidewater");
        span.set("db.operation.name", completed.command.name());
        span.set("client.address", details.client);
        span.set("tidewater.frontend", completed.command.frontend().name());
        if let Some(access) = completed.access {
            span.set("tidewater.level", access.label());
        }
        if let Some(key) = &details.key {
            self.describe_key(&mut span, key);
        }
        if let Some(receipt) = completed.receipt {
            span.set_receipt(receipt, &view);
        }
        self.export(*span, completed.error.map(commands::known_error), completed.ended_us);
    }

    /// Adds the key to a span if `trace.key_names` allows that.
    pub(super) fn describe_key(&self, span: &mut Span, key: &[u8]) {
        if self.settings.trace_key_names {
            span.set("tidewater.key", key_text(key));
        }
    }

    /// Ends a span and queues it for the collector. `error` is an error code.
    pub(super) fn export(&self, span: Span, error: Option<&'static str>, now_us: u64) {
        if let Some(exporter) = &self.exporter {
            exporter.send(span.ended(error, now_us));
        }
    }

    /// Counts a span that was not recorded because too many were open.
    pub(super) fn count_dropped_span(&self) {
        if let Some(exporter) = &self.exporter {
            exporter.count_dropped();
        }
    }

    /// Waits briefly until the queued spans have been sent.
    pub(super) async fn flush(&self) {
        if let Some(exporter) = &self.exporter {
            exporter.flush().await;
        }
    }

    /// Counts `key` toward the hottest keys if this request, the lane's `sequence`-th, is one of those sampled.
    #[inline]
    pub(super) fn sample_key(&self, sequence: u64, key: &Key, now_us: u64) {
        if hot_keys::is_sampled(sequence) {
            lock(&self.hot_keys).count(key, now_us);
        }
    }

    /// Returns the keys that this node's clients have recently requested most often, hottest first.
    pub(crate) fn hot_keys(&self) -> Vec<HotKey> {
        lock(&self.hot_keys).hottest(clock::mono_us())
    }

    /// Returns true if `/metrics` may show the names of keys.
    pub(crate) fn shows_keys_in_metrics(&self) -> bool {
        self.settings.metrics_key_names
    }

    pub(crate) fn slow_log(&self) -> &SlowLog {
        &self.slow_log
    }

    pub(crate) fn unsupported_commands(&self) -> &UnsupportedCommands {
        &self.unsupported
    }

    pub(crate) fn command_report(&self) -> CommandReport {
        self.commands.report()
    }

    /// Returns the counters and gauges that belong in the node's status.
    pub(super) fn status_counters(&self) -> Vec<(&'static str, u64)> {
        let (exported, dropped) = self.exporter.as_ref().map_or((0, 0), Exporter::counts);
        let mut counters = vec![
            ("slow_commands_total", self.slow_log.total()),
            ("trace_spans_exported_total", exported),
            ("trace_spans_dropped_total", dropped),
        ];
        counters.extend(self.resources.counters());
        if let Some([receive, send]) = self.udp_buffer_bytes {
            counters.extend([("udp_receive_buffer_bytes", receive), ("udp_send_buffer_bytes", send)]);
        }
        counters
    }
}
