//! Observes one HTTP request. Its key, level and receipt come from the requests that its handler submits.

use std::sync::Arc;

use bytes::Bytes;

use super::{CommandName, Completed, Details, Frontend, Scope, Span, Telemetry, in_scope, shorten_arguments};
use crate::host::clock;
use crate::wire::trace::TraceParent;

/// An HTTP request in flight. It records nothing if it is dropped unfinished.
pub(crate) struct HttpObservation {
    telemetry: Arc<Telemetry>,
    command: &'static CommandName,
    client: String,
    began_us: u64,
    span: Option<Box<Span>>,
    scope: Arc<Scope>,
}

impl HttpObservation {
    /// Starts observing. `route` is the method and the route's pattern, such as `GET /v1/kv/{key}`, and must contain no
    /// text from the client. A malformed `traceparent` is ignored, as the standard requires.
    pub(crate) fn begin(telemetry: &Arc<Telemetry>, route: &str, traceparent: Option<&str>, client: String) -> Self {
        let (command, began_us) = (CommandName::of(Frontend::Http, route), clock::mono_us());
        let span = telemetry.sample(command, || TraceParent::parse(traceparent?.as_bytes()), began_us);
        let scope = Scope::summarizing(span.as_ref().map(|span| span.context()));
        Self { telemetry: telemetry.clone(), command, client, began_us, span, scope }
    }

    /// Runs the handler. The requests that it awaits become part of this observation.
    pub(crate) fn run<F: Future>(&self, handler: F) -> impl Future<Output = F::Output> + use<F> {
        in_scope(Some(self.scope.clone()), handler)
    }

    /// The ID of the request's trace, if it is sampled.
    pub(crate) fn trace_id(&self) -> Option<String> {
        self.span.as_ref().map(|span| span.trace_id())
    }

    /// Records the request, which was answered with the HTTP status code `status`.
    pub(crate) fn finish(self, status: u16) {
        let Self { telemetry, command, client, began_us, mut span, scope } = self;
        let summary = scope.take_summary();
        if let Some(span) = &mut span {
            span.set("http.response.status_code", u64::from(status));
        }
        let completed = Completed {
            command,
            access: summary.access,
            error: error_code(status, summary.error),
            receipt: summary.receipt.as_ref(),
            began_us,
            ended_us: clock::mono_us(),
            phases: scope.phases(),
            span,
        };
        telemetry.record(completed, || {
            let route = Bytes::from_static(command.name().as_bytes());
            let arguments: Vec<Bytes> = [route].into_iter().chain(summary.key.clone()).collect();
            Details { arguments: shorten_arguments(&arguments), key: summary.key.clone(), client, ..Details::default() }
        });
    }
}

/// Returns the error code for a response. An absent key and an unmet condition are results, not errors.
fn error_code(status: u16, of_request: Option<&'static str>) -> Option<&'static str> {
    match status {
        ..=399 | 404 | 412 => None,
        401 => Some("NOAUTH"),
        403 => Some("NOPERM"),
        _ if of_request.is_some() => of_request,
        429 | 503 => Some("OVERLOADED"),
        504 => Some("TIMEOUT"),
        _ => Some("ERR"),
    }
}
