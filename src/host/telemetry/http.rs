//! Observes one HTTP request. Its key, level and receipt come from the requests that its handler submits.

use std::sync::Arc;

use bytes::Bytes;

use super::scope::Failure;
use super::{CommandName, Completed, Details, Frontend, Scope, Span, Telemetry, in_scope, shorten_arguments};
use crate::host::clock;
use crate::wire::trace::TraceParent;

/// An HTTP request in flight. If it is dropped unfinished, its client has disconnected, and it records that.
pub(crate) struct HttpObservation {
    telemetry: Arc<Telemetry>,
    command: &'static CommandName,
    client: String,
    began_us: u64,
    span: Option<Box<Span>>,
    scope: Arc<Scope>,
    is_done: bool,
}

impl HttpObservation {
    /// Starts observing. `route` is the method and the route's pattern, such as `GET /v1/kv/{key}`, and must contain no
    /// text from the client. A malformed `traceparent` is ignored, as the standard requires.
    pub(crate) fn begin(telemetry: &Arc<Telemetry>, route: &str, traceparent: Option<&str>, client: String) -> Self {
        let (command, began_us) = (CommandName::of(Frontend::Http, route), clock::mono_us());
        let span = telemetry.sample(command, || TraceParent::parse(traceparent?.as_bytes()), began_us);
        let scope = Scope::summarizing(span.as_ref().map(|span| span.context()));
        Self { telemetry: telemetry.clone(), command, client, began_us, span, scope, is_done: false }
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
    pub(crate) fn finish(mut self, status: u16) {
        self.record(Some(status));
    }

    /// Ends the observation without recording the request, because it was relayed to another node, which recorded it.
    pub(crate) fn dismiss(mut self) {
        self.is_done = true;
    }

    /// Records the request. `status` is `None` if the client disconnected before the response.
    fn record(&mut self, status: Option<u16>) {
        self.is_done = true;
        let (command, summary, mut span) = (self.command, self.scope.take_summary(), self.span.take());
        if let (Some(span), Some(status)) = (&mut span, status) {
            span.set("http.response.status_code", u64::from(status));
        }
        let error = error_code(status, summary.failure.as_ref());
        let failed_receipt = summary.failure.as_ref().filter(|_| error.is_some()).map(|failure| &failure.receipt);
        let completed = Completed {
            command,
            access: summary.access,
            error,
            receipt: failed_receipt.or(summary.receipt.as_ref()),
            began_us: self.scope.busy_since_us(self.began_us),
            ended_us: clock::mono_us(),
            phases: self.scope.phases(),
            span,
        };
        self.telemetry.record(completed, || {
            let route = Bytes::from_static(command.name().as_bytes());
            let arguments: Vec<Bytes> = [route].into_iter().chain(summary.key.clone()).collect();
            let (key, client) = (summary.key.clone(), self.client.clone());
            Details { arguments: shorten_arguments(&arguments), key, client, ..Details::default() }
        });
    }
}

impl Drop for HttpObservation {
    fn drop(&mut self) {
        if !self.is_done {
            self.record(None);
        }
    }
}

/// Returns the error code for a response. An absent key and an unmet condition are results, not errors.
fn error_code(status: Option<u16>, failure: Option<&Failure>) -> Option<&'static str> {
    let Some(status) = status else { return Some("DISCONNECTED") };
    match status {
        // A batch has status 200 even if its operations failed. Other errors can be steps of a successful request, as
        // when a large collection is deleted in pages.
        ..=399 | 404 | 412 => failure.filter(|failure| failure.is_outage).map(|failure| failure.code),
        401 => Some("NOAUTH"),
        403 => Some("NOPERM"),
        _ if failure.is_some() => failure.map(|failure| failure.code),
        429 | 503 => Some("OVERLOADED"),
        504 => Some("TIMEOUT"),
        _ => Some("ERR"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_that_met_an_outage_and_an_abandoned_request_are_errors() {
        let failure = |code, is_outage| Failure { code, is_outage, receipt: Default::default() };
        let (outage, wrong_type) = (failure("NOREPLICAS", true), failure("WRONGTYPE", false));
        assert_eq!(error_code(Some(200), Some(&outage)), Some("NOREPLICAS"));
        assert_eq!(error_code(Some(200), Some(&wrong_type)), None);
        assert_eq!(error_code(Some(409), Some(&wrong_type)), Some("WRONGTYPE"));
        assert_eq!((error_code(Some(404), None), error_code(None, None)), (None, Some("DISCONNECTED")));
    }
}
