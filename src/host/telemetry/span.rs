//! A span: one timed step of a traced command.

use super::{Phases, describe};
use crate::data::consistency::Receipt;
use crate::host::clock;
use crate::ring::view::View;
use crate::wire::trace::TraceContext;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::host) enum SpanKind {
    /// The node serves a client or a peer.
    Server,
    /// The node waits for a peer.
    Client,
    Internal,
}

/// The value of a span's attribute.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(in crate::host) enum Value {
    Text(String),
    Number(u64),
    Bool(bool),
}

impl From<String> for Value {
    fn from(text: String) -> Self {
        Self::Text(text)
    }
}

impl From<&str> for Value {
    fn from(text: &str) -> Self {
        Self::Text(text.to_owned())
    }
}

impl From<u64> for Value {
    fn from(number: u64) -> Self {
        Self::Number(number)
    }
}

impl From<bool> for Value {
    fn from(is: bool) -> Self {
        Self::Bool(is)
    }
}

/// A span of a sampled trace. Its times are monotonic until it is exported.
#[derive(Debug)]
pub(crate) struct Span {
    pub(super) context: TraceContext,
    pub(super) parent_id: Option<[u8; 8]>,
    pub(super) name: String,
    pub(super) kind: SpanKind,
    pub(super) start_us: u64,
    pub(super) end_us: u64,
    pub(super) attributes: Vec<(&'static str, Value)>,
    pub(super) error: Option<&'static str>,
}

impl Span {
    /// Starts a child of `parent`, or the first span of a new trace.
    pub(in crate::host) fn start(name: String, kind: SpanKind, parent: Option<TraceContext>, start_us: u64) -> Self {
        let trace_id = parent.map_or_else(clock::random_bytes, |parent| parent.trace_id);
        Self {
            // An ID of 0 is invalid.
            context: TraceContext { trace_id, span_id: clock::random_u64().max(1).to_be_bytes() },
            parent_id: parent.map(|parent| parent.span_id),
            name,
            kind,
            start_us,
            end_us: start_us,
            attributes: Vec::new(),
            error: None,
        }
    }

    pub(crate) fn context(&self) -> TraceContext {
        self.context
    }

    pub(in crate::host) fn start_us(&self) -> u64 {
        self.start_us
    }

    pub(super) fn trace_id(&self) -> String {
        hex::encode(self.context.trace_id)
    }

    pub(in crate::host) fn set(&mut self, name: &'static str, value: impl Into<Value>) {
        self.attributes.push((name, value.into()));
    }

    pub(in crate::host) fn set_receipt(&mut self, receipt: &Receipt, view: &View) {
        self.set("tidewater.receipt", describe::receipt_text(receipt, view));
        self.set("tidewater.degraded", receipt.is_degraded());
    }

    pub(in crate::host) fn set_phases(&mut self, phases: Phases) {
        self.set("tidewater.queue_us", u64::from(phases.queue_us));
        self.set("tidewater.execute_us", u64::from(phases.execute_us));
        self.set("tidewater.commit_us", u64::from(phases.commit_us));
        self.set("tidewater.replicas_us", u64::from(phases.replicas_us));
    }

    pub(super) fn ended(mut self, error: Option<&'static str>, now_us: u64) -> Self {
        if let Some(code) = error {
            self.set("error.type", code);
        }
        Self { end_us: now_us.max(self.start_us), error, ..self }
    }
}
