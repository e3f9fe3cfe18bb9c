//! Observes one request of a native (QUIC) client.

use std::sync::{Arc, LazyLock};

use bytes::Bytes;

use super::describe::{OP_NAMES, op_index};
use super::{Access, CommandName, Completed, Details, Frontend, Phases, Promise, Span, Telemetry, shorten_arguments};
use crate::data::op::{Request, RequestError, Response};
use crate::net::link::Link;
use crate::wire::trace::TraceContext;

static COMMANDS: LazyLock<Vec<&'static CommandName>> =
    LazyLock::new(|| OP_NAMES.iter().map(|name| CommandName::of(Frontend::Native, name)).collect());

/// A native request in flight.
pub(in crate::host) struct NativeObservation {
    telemetry: Arc<Telemetry>,
    command: &'static CommandName,
    access: Access,
    key: Bytes,
    began_us: u64,
    span: Option<Box<Span>>,
    pub phases: Phases,
}

impl NativeObservation {
    pub(in crate::host) fn begin(
        telemetry: &Arc<Telemetry>,
        request: &Request,
        promise: Option<Promise>,
        now_us: u64,
    ) -> Box<Self> {
        let command = COMMANDS[op_index(request)];
        Box::new(Self {
            telemetry: telemetry.clone(),
            command,
            access: Access::new(&request.consistency, !request.is_read(), promise),
            key: request.key.bytes.clone(),
            began_us: now_us,
            span: telemetry.sample(command, || None, now_us),
            phases: Phases::default(),
        })
    }

    pub(in crate::host) fn trace(&self) -> Option<TraceContext> {
        self.span.as_ref().map(|span| span.context())
    }

    pub(in crate::host) fn finish(&mut self, response: &Response, link: &Link, now_us: u64) {
        let completed = Completed {
            command: self.command,
            access: Some(self.access),
            error: response.result.as_ref().err().map(RequestError::exact_word),
            receipt: Some(&response.receipt),
            began_us: self.began_us,
            ended_us: now_us,
            phases: self.phases,
            span: self.span.take(),
        };
        self.telemetry.record(completed, || Details {
            arguments: shorten_arguments(&[Bytes::from_static(self.command.name().as_bytes()), self.key.clone()]),
            key: Some(self.key.clone()),
            client: link.remote().to_string(),
            client_name: link.peer().name().to_owned(),
        });
    }
}
