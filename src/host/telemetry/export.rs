//! Sends finished spans to an OpenTelemetry collector, as OTLP in protobuf over HTTP.
//!
//! One task posts the spans in batches. Its queue is bounded, so a slow or absent collector costs spans and never
//! delays a request.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use opentelemetry_proto::tonic::collector::trace::v1::{ExportTraceServiceRequest, ExportTraceServiceResponse};
use opentelemetry_proto::tonic::common::v1::{AnyValue, InstrumentationScope, KeyValue, any_value};
use opentelemetry_proto::tonic::resource::v1::Resource;
use opentelemetry_proto::tonic::trace::v1 as otlp;
use prost::Message;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use url::Url;

use super::span::{Span, SpanKind, Value};
use crate::host::clock;
use crate::net::http_post::{HttpPoster, PostError};
use crate::net::secret::SecretValue;
use crate::net::task;

/// The most spans that wait to be sent, and the most in one post.
const QUEUE_MAX: usize = 8_192;
const BATCH_MAX: usize = 1_024;
/// How long the first span of a batch waits for others.
const BATCH_WAIT_US: u64 = 500_000;
const POST_TIMEOUT: Duration = Duration::from_secs(10);
/// The pauses before the second and third attempt of a post.
const RETRY_PAUSES: [Duration; 2] = [Duration::from_millis(250), Duration::from_secs(1)];
/// The longest pause that a collector can ask for with `Retry-After`.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(60);
/// The most characters of a collector's message that are logged.
const MESSAGE_CHARS_MAX: usize = 500;
/// How long a stopping node waits for its last spans to be sent.
const FLUSH_WAIT: Duration = Duration::from_secs(1);

enum Input {
    Span(Span),
    /// Sends the current batch at once, and then notifies the sender.
    Flush(oneshot::Sender<()>),
}

#[derive(Default)]
struct Counts {
    exported: AtomicU64,
    dropped: AtomicU64,
}

/// The sending end of the export task's queue. The task ends when this is dropped.
pub(super) struct Exporter {
    queue: mpsc::Sender<Input>,
    counts: Arc<Counts>,
}

impl Exporter {
    pub(super) fn start(url: Url, headers: &[SecretValue], cluster: &str, node: &str) -> Result<Self, String> {
        let headers = headers.iter().map(|header| header.expose().as_str());
        let poster = HttpPoster::new(url, "application/x-protobuf", headers, POST_TIMEOUT)?;
        let identity = [
            ("service.name", "tidewater"),
            ("service.namespace", cluster),
            ("service.instance.id", node),
            ("service.version", env!("CARGO_PKG_VERSION")),
        ];
        let attributes = identity.into_iter().map(|(name, value)| attribute(name, value.into())).collect();
        let resource = Resource { attributes, ..Resource::default() };
        let (queue, inputs) = mpsc::channel(QUEUE_MAX);
        let counts = Arc::<Counts>::default();
        task::spawn(ExportTask { poster, resource, counts: counts.clone(), is_failing: false }.run(inputs));
        Ok(Self { queue, counts })
    }

    pub(super) fn send(&self, span: Span) {
        if self.queue.try_send(Input::Span(span)).is_err() {
            self.count_dropped();
        }
    }

    pub(super) fn count_dropped(&self) {
        self.counts.dropped.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of spans that the collector accepted and the number that were lost.
    pub(super) fn counts(&self) -> (u64, u64) {
        (self.counts.exported.load(Ordering::Relaxed), self.counts.dropped.load(Ordering::Relaxed))
    }

    pub(super) async fn flush(&self) {
        let (done, flushed) = oneshot::channel();
        let flush = async {
            if self.queue.send(Input::Flush(done)).await.is_ok() {
                drop(flushed.await);
            }
        };
        drop(timeout(FLUSH_WAIT, flush).await);
    }
}

struct ExportTask {
    poster: HttpPoster,
    resource: Resource,
    counts: Arc<Counts>,
    /// True if spans of the latest batch were lost. Only changes of this state are logged.
    is_failing: bool,
}

impl ExportTask {
    async fn run(mut self, mut inputs: mpsc::Receiver<Input>) {
        while let Some(first) = inputs.recv().await {
            let due = Instant::from_std(clock::instant_in(BATCH_WAIT_US));
            let (mut next, mut batch) = (Some(first), Vec::new());
            while let Some(Input::Span(span)) = next.take_if(|input| matches!(input, Input::Span(_))) {
                batch.push(span);
                if batch.len() < BATCH_MAX {
                    next = timeout_at(due, inputs.recv()).await.ok().flatten();
                }
            }
            if !batch.is_empty() {
                self.export(batch.len() as u64, encode(self.resource.clone(), batch)).await;
            }
            if let Some(Input::Flush(done)) = next {
                let _ = done.send(());
            }
        }
    }

    /// Posts the `count` spans that are encoded in `body`, and counts them as exported or dropped.
    async fn export(&mut self, count: u64, body: Bytes) {
        let result = self.post(body).await;
        let (dropped, cause) = match &result {
            Ok(response) => rejection(response, count),
            Err(error) => (count, error.to_string()),
        };
        self.counts.exported.fetch_add(count - dropped, Ordering::Relaxed);
        self.counts.dropped.fetch_add(dropped, Ordering::Relaxed);
        match (std::mem::replace(&mut self.is_failing, dropped > 0), dropped > 0) {
            (false, true) => tracing::warn!(error = %cause, "cannot send traces to trace.endpoint; spans are dropped"),
            (true, false) => tracing::info!("trace.endpoint accepts traces again"),
            _ => {}
        }
        // The pause that the collector asked for applies to the next batch too.
        if let Err(error) = result {
            sleep(pause_after(&error, Duration::ZERO)).await;
        }
    }

    async fn post(&self, body: Bytes) -> Result<Vec<u8>, PostError> {
        for pause in RETRY_PAUSES {
            match self.poster.post(body.clone()).await {
                Err(error) if error.is_transient => sleep(pause_after(&error, pause)).await,
                result => return result,
            }
        }
        self.poster.post(body).await
    }
}

/// Returns the pause before the post that follows `error`: `least`, or longer if the collector asked for that.
fn pause_after(error: &PostError, least: Duration) -> Duration {
    error.retry_after.unwrap_or_default().min(RETRY_AFTER_MAX).max(least)
}

/// Returns how many of `count` spans the collector rejected in its successful `response`, and a text with its reason. A
/// response that is not OTLP rejects none.
fn rejection(response: &[u8], count: u64) -> (u64, String) {
    let partial = ExportTraceServiceResponse::decode(response).unwrap_or_default().partial_success.unwrap_or_default();
    let rejected = u64::try_from(partial.rejected_spans).unwrap_or(0).min(count);
    let message: String = partial.error_message.chars().take(MESSAGE_CHARS_MAX).collect();
    (rejected, format!("the collector rejected {rejected} of {count} spans: {message:?}"))
}

fn encode(resource: Resource, batch: Vec<Span>) -> Bytes {
    // Spans use the machine's clock, not the cluster's, because the spans of the clients do too.
    let wall_offset_us = clock::machine_offset_us() + (clock::boot_us().cast_signed() - clock::mono_us().cast_signed());
    let scope = InstrumentationScope { name: "tidewater".into(), ..InstrumentationScope::default() };
    let spans = batch.into_iter().map(|span| convert(span, wall_offset_us)).collect();
    let scope_spans = vec![otlp::ScopeSpans { scope: Some(scope), spans, schema_url: String::new() }];
    let resource_spans = vec![otlp::ResourceSpans { resource: Some(resource), scope_spans, schema_url: String::new() }];
    ExportTraceServiceRequest { resource_spans }.encode_to_vec().into()
}

/// Converts a span to OTLP. `wall_offset_us` is the Unix time at monotonic time 0.
fn convert(span: Span, wall_offset_us: i64) -> otlp::Span {
    let unix_ns = |mono_us: u64| mono_us.saturating_add_signed(wall_offset_us).saturating_mul(1_000);
    let kind = match span.kind {
        SpanKind::Server => otlp::span::SpanKind::Server,
        SpanKind::Client => otlp::span::SpanKind::Client,
        SpanKind::Internal => otlp::span::SpanKind::Internal,
    };
    let failed = |code: &str| otlp::Status { message: code.to_owned(), code: otlp::status::StatusCode::Error.into() };
    otlp::Span {
        trace_id: span.context.trace_id.to_vec(),
        span_id: span.context.span_id.to_vec(),
        parent_span_id: span.parent_id.map(Vec::from).unwrap_or_default(),
        name: span.name,
        kind: kind.into(),
        start_time_unix_nano: unix_ns(span.start_us),
        end_time_unix_nano: unix_ns(span.end_us),
        attributes: span.attributes.into_iter().map(|(name, value)| attribute(name, value)).collect(),
        status: span.error.map(failed),
        ..otlp::Span::default()
    }
}

fn attribute(name: &str, value: Value) -> KeyValue {
    let value = match value {
        Value::Text(text) => any_value::Value::StringValue(text),
        Value::Number(number) => any_value::Value::IntValue(i64::try_from(number).unwrap_or(i64::MAX)),
        Value::Bool(is) => any_value::Value::BoolValue(is),
    };
    KeyValue { key: name.to_owned(), value: Some(AnyValue { value: Some(value) }), ..KeyValue::default() }
}

#[cfg(test)]
mod tests {
    use opentelemetry_proto::tonic::collector::trace::v1::ExportTracePartialSuccess;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    fn rejecting(rejected_spans: i64) -> Vec<u8> {
        let partial = ExportTracePartialSuccess { rejected_spans, error_message: "too\nold".into() };
        ExportTraceServiceResponse { partial_success: Some(partial) }.encode_to_vec()
    }

    /// Starts a collector that sends `responses`, each a head and a body, and returns a task that posts to it.
    async fn task_with(responses: Vec<(&'static str, Vec<u8>)>) -> ExportTask {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = Url::parse(&format!("http://{}", listener.local_addr().unwrap())).unwrap();
        tokio::spawn(async move {
            for (head, body) in responses {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut request = Vec::new();
                while !request.ends_with(b"\r\n\r\n") {
                    request.push(stream.read_u8().await.unwrap());
                }
                let head = format!("HTTP/1.1 {head}\r\nconnection: close\r\ncontent-length: {}\r\n\r\n", body.len());
                stream.write_all(&[head.into_bytes(), body].concat()).await.unwrap();
            }
        });
        let poster = HttpPoster::new(url, "application/x-protobuf", std::iter::empty(), POST_TIMEOUT).unwrap();
        ExportTask { poster, resource: Resource::default(), counts: Arc::default(), is_failing: false }
    }

    #[tokio::test]
    async fn spans_that_the_collector_rejects_count_as_dropped() {
        let mut task = task_with(vec![("503 Busy", Vec::new()), ("200 OK", rejecting(3))]).await;
        task.export(10, Bytes::new()).await;
        let counts = [&task.counts.exported, &task.counts.dropped].map(|count| count.load(Ordering::Relaxed));
        assert_eq!((counts, task.is_failing), ([7, 3], true));
        assert_eq!(rejection(&rejecting(3), 10).1, r#"the collector rejected 3 of 10 spans: "too\nold""#);
        let responses = [rejecting(-1), rejecting(99), Vec::new(), b"{}".to_vec()];
        assert_eq!(responses.map(|response| rejection(&response, 10).0), [0, 10, 0, 0]);
    }

    #[tokio::test]
    async fn the_collector_chooses_the_pause_within_limits() {
        let heads = ["429 Slow\r\nretry-after: 5", "503 Busy\r\nretry-after: 86400", "503 Busy\r\nretry-after: 0"];
        let task = task_with(heads.map(|head| (head, Vec::new())).into()).await;
        for seconds in [5, 60, 1] {
            let error = task.poster.post(Bytes::new()).await.unwrap_err();
            assert_eq!(pause_after(&error, Duration::from_secs(1)).as_secs(), seconds);
        }
    }
}
