//! Tests of tracing, with a mock OTLP collector on loopback.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::common::v1::KeyValue;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use prost::Message;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::cluster::http_api::client::Http;
use crate::cluster::observability::{private_key, start_with};
use crate::common::{Cluster, WAIT_MAX, run_test, until};

const LONGEST: Duration = Duration::from_secs(120);
/// The span of the client, which is the parent of a node's first span.
const CLIENT_SPAN: &str = "00000000000000c1";

#[derive(Clone, Debug)]
struct Span {
    node: String,
    name: String,
    trace: String,
    id: String,
    parent: String,
    start_ns: u64,
    end_ns: u64,
    attributes: BTreeMap<String, String>,
    error: Option<String>,
}

#[derive(Default)]
struct Received {
    spans: Vec<Span>,
    /// The request lines and headers of all posts, in lower case.
    heads: String,
    /// If true, posts are answered with 400.
    refuses: bool,
}

struct Collector {
    url: String,
    received: Arc<Mutex<Received>>,
    _task: JoinSet<()>,
}

impl Collector {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let received = Arc::<Mutex<Received>>::default();
        let (mut task, shared) = (JoinSet::new(), received.clone());
        task.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                connections.spawn(serve(stream, shared.clone()));
            }
        });
        Self { url, received, _task: task }
    }

    /// Returns the `[trace]` section for this collector, followed by `more`.
    fn settings(&self, more: &str) -> String {
        format!("[trace]\nendpoint = \"{}\"\n{more}\n", self.url)
    }

    fn spans(&self, wanted: impl Fn(&Span) -> bool) -> Vec<Span> {
        self.received.lock().unwrap().spans.iter().filter(|span| wanted(span)).cloned().collect()
    }

    /// Waits until the trace has a span at the end of each of the `paths`, and returns all its spans.
    async fn trace_with(&self, trace: &str, paths: &[String]) -> Vec<Span> {
        let spans = || self.spans(|span| span.trace == trace);
        let is_complete = || paths.iter().all(|path| all_paths(&spans()).contains(path));
        let waited = tokio::time::timeout(WAIT_MAX, until("spans arrive", LONGEST, async || is_complete())).await;
        assert!(waited.is_ok(), "wanted {paths:#?}\ngot {:#?}", all_paths(&spans()));
        spans()
    }
}

async fn serve(stream: TcpStream, received: Arc<Mutex<Received>>) -> Option<()> {
    let mut stream = BufReader::new(stream);
    loop {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            stream.read_line(&mut head).await.ok().filter(|count| *count > 0)?;
        }
        let head = head.to_lowercase();
        let mut body = vec![0; head.lines().find_map(|line| line.strip_prefix("content-length: "))?.parse().ok()?];
        stream.read_exact(&mut body).await.ok()?;
        let status = {
            let mut received = received.lock().unwrap();
            received.heads.push_str(&head);
            if received.refuses {
                "400 Bad Request"
            } else {
                received.spans.extend(decode(&body));
                "200 OK"
            }
        };
        stream.write_all(format!("HTTP/1.1 {status}\r\ncontent-length: 0\r\n\r\n").as_bytes()).await.ok()?;
    }
}

fn decode(body: &[u8]) -> Vec<Span> {
    let to_map = |attributes: Vec<KeyValue>| -> BTreeMap<String, String> {
        let text = |value| match value {
            Value::StringValue(text) => text,
            Value::IntValue(number) => number.to_string(),
            Value::BoolValue(is) => is.to_string(),
            other => panic!("{other:?}"),
        };
        attributes.into_iter().map(|pair| (pair.key, text(pair.value.unwrap().value.unwrap()))).collect()
    };
    let mut spans = Vec::new();
    for of_node in ExportTraceServiceRequest::decode(body).unwrap().resource_spans {
        let resource = to_map(of_node.resource.unwrap().attributes);
        assert_eq!(resource["service.name"], "tidewater");
        spans.extend(of_node.scope_spans.into_iter().flat_map(|scope| scope.spans).map(|span| Span {
            node: resource["service.instance.id"].clone(),
            name: span.name,
            trace: hex::encode(span.trace_id),
            id: hex::encode(span.span_id),
            parent: hex::encode(span.parent_span_id),
            start_ns: span.start_time_unix_nano,
            end_ns: span.end_time_unix_nano,
            attributes: to_map(span.attributes),
            error: span.status.map(|status| status.message),
        }));
    }
    spans
}

/// Describes each span by its ancestry, as in `n1 SET > n1 coordinate`.
fn all_paths(spans: &[Span]) -> BTreeSet<String> {
    fn path(span: &Span, spans: &[Span]) -> String {
        let parent = spans.iter().find(|other| other.id == span.parent);
        format!("{}{} {}", parent.map_or(String::new(), |parent| path(parent, spans) + " > "), span.node, span.name)
    }
    spans.iter().map(|span| path(span, spans)).collect()
}

fn trace_id(number: u8) -> String {
    format!("{number:032x}")
}

/// Returns a RESP command that belongs to the sampled trace `number`.
fn traced(number: u8, options_and_command: &str) -> String {
    format!("TW.WITH TRACEPARENT 00-{}-{CLIENT_SPAN}-01 {options_and_command}", trace_id(number))
}

fn now_ns() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_nanos() as u64
}

#[test]
fn one_quorum_write_has_spans_from_all_three_nodes() {
    run_test(LONGEST, async {
        let collector = Collector::start().await;
        let cluster = start_with(3, &collector.settings("sample = 0\nheaders = [\"x-token=t0ken\"]")).await;
        let mut resp = cluster.resp(1).await;
        let key = private_key(&cluster).await;
        let unsampled = format!("TW.WITH TRACEPARENT 00-{}-{CLIENT_SPAN}-00 -- SET {key} 0", trace_id(9));
        assert_eq!(resp.line(&unsampled).await, "+OK");
        assert!(resp.line("TW.WITH TRACEPARENT 00-1 -- GET private").await.starts_with("-ERR TRACEPARENT needs"));

        // Untraced writes to the same key run alongside, and must stay out of the trace.
        let (mut other, began_ns) = (cluster.resp(1).await, now_ns());
        other.send(format!("SET {key} other\r\n").repeat(20).as_bytes()).await;
        assert_eq!(resp.line(&traced(1, &format!("WRITE quorum TIMEOUT 10000 -- SET {key} payload"))).await, "+OK");
        let path = |node| format!("n1 SET > n1 coordinate > n1 replicate > {node} replica write");
        let spans = collector.trace_with(&trace_id(1), &[path("n2"), path("n3")]).await;
        assert_eq!(spans.len(), 6, "{spans:#?}");
        let root = spans.iter().find(|span| span.name == "SET").unwrap();
        assert_eq!((root.parent.as_str(), root.attributes["tidewater.level"].as_str()), (CLIENT_SPAN, "quorum"));
        assert!(root.attributes["tidewater.receipt"].starts_with("coordinator=n1 needed=2 acks="), "{root:?}");
        for span in &spans {
            // Wall and monotonic clocks are read at slightly different moments.
            let is_in_time = began_ns < span.start_ns + 1_000_000_000 && span.start_ns <= span.end_ns;
            assert!(is_in_time && span.end_ns < now_ns() + 1_000_000_000 && span.error.is_none(), "{span:?}");
        }

        assert!(resp.line(&traced(2, &format!("READ all -- MGET {key}"))).await.starts_with('*'));
        let path = |node| format!("n1 MGET > n1 coordinate > n1 read > {node} replica read");
        collector.trace_with(&trace_id(2), &[path("n2"), path("n3")]).await;
        assert!(
            cluster.resp(1).await.line(&traced(3, &format!("-- SADD {key} member"))).await.starts_with("-WRONGTYPE")
        );
        let spans = collector.trace_with(&trace_id(3), &["n1 SADD".into()]).await;
        assert!(spans.iter().any(|span| span.name == "SADD" && span.error.as_deref() == Some("WRONGTYPE")));

        let traces: BTreeSet<String> = collector.spans(|_| true).into_iter().map(|span| span.trace).collect();
        assert_eq!(traces, [1, 2, 3].map(trace_id).into(), "nothing else is sampled");
        let everything = format!("{:?}", collector.spans(|_| true));
        assert!(!everything.contains("private") && !everything.contains("payload"), "{everything}");
        let heads = collector.received.lock().unwrap().heads.clone();
        for wanted in ["post /v1/traces ", "content-type: application/x-protobuf", "x-token: t0ken"] {
            assert!(heads.contains(wanted), "no {wanted} in {heads}");
        }

        let script = traced(4, "TIMEOUT 10000 -- EVAL return(redis.call(ARGV[1],KEYS[1])) 1 counted INCR");
        assert_eq!(cluster.resp(1).await.line(&script).await, ":1");
        let writes = || collector.spans(|span| span.trace == trace_id(4) && span.name == "replica write").len();
        until("the script's write has spans on both replicas", WAIT_MAX, async || writes() >= 2).await;
    });
}

/// Returns a key that `n1` does not own.
async fn key_of_other_nodes(cluster: &Cluster) -> String {
    let client = cluster.client().await;
    for key in (0..200).map(|number| format!("key{number}")) {
        let location = client.whereabouts(&key).await.unwrap();
        if location.nodes.iter().all(|(_, name, _, is_owner, _)| name != "n1" || !is_owner) {
            return key;
        }
    }
    panic!("n1 owns every key");
}

#[test]
fn sampling_follows_forwarded_and_native_requests_and_survives_a_failing_collector() {
    run_test(LONGEST, async {
        let collector = Collector::start().await;
        let mut cluster = start_with(4, &collector.settings("sample = 1.0\nkey_names = true")).await;
        let key = key_of_other_nodes(&cluster).await;
        let mut resp = cluster.resp(1).await;
        assert_eq!(resp.line(&format!("TW.WITH WRITE all TIMEOUT 10000 -- SET {key} 1")).await, "+OK");
        let roots = |name: &str| collector.spans(|span| span.name == name && span.parent.is_empty());
        until("the write is sampled", WAIT_MAX, async || !roots("SET").is_empty()).await;
        let root = roots("SET").remove(0);
        assert_eq!(root.attributes["tidewater.key"], key);
        let receipt = &root.attributes["tidewater.receipt"];
        let owner = &receipt["coordinator=".len()..][..2];
        let replicas = ["n2", "n3", "n4"].into_iter().filter(|node| *node != owner);
        let forwarded = format!("n1 SET > n1 coordinate > n1 forward > {owner} coordinate > {owner} replicate");
        let paths: Vec<String> = replicas.map(|node| format!("{forwarded} > {node} replica write")).collect();
        collector.trace_with(&root.trace, &paths).await;

        cluster.client().await.get(&key).await.unwrap();
        until("the native read is sampled", WAIT_MAX, async || !roots("get").is_empty()).await;
        assert_eq!(roots("get")[0].attributes["tidewater.frontend"], "native");

        collector.received.lock().unwrap().refuses = true;
        assert_eq!(resp.line(&format!("GET {key}")).await, "1");
        until("spans are dropped", WAIT_MAX, async || cluster.metric(1, "trace_spans_dropped_total").await > 0).await;
        cluster.until_logged(1, "cannot send traces").await;

        collector.received.lock().unwrap().refuses = false;
        assert_eq!(resp.line("PING").await, "+PONG");
        cluster.stop(1).await;
        assert_eq!(roots("PING").len(), 1, "a stopping node sends its last spans");
    });
}

#[test]
fn an_http_request_continues_the_trace_of_its_traceparent_header() {
    run_test(LONGEST, async {
        let collector = Collector::start().await;
        let cluster = start_with(3, &collector.settings("sample = 0")).await;
        let key = private_key(&cluster).await;
        let http = Http::new(&cluster, 1).with("traceparent", &format!("00-{}-{CLIENT_SPAN}-01", trace_id(1)));
        http.with("content-type", "application/octet-stream").send(&format!("PUT /v1/kv/{key}"), "1").await.ok();
        let path = |node| format!("n1 PUT /v1/kv/{{key}} > n1 coordinate > n1 replicate > {node} replica write");
        let spans = collector.trace_with(&trace_id(1), &[path("n2"), path("n3")]).await;
        assert!(spans.iter().any(|span| span.parent == CLIENT_SPAN) && !format!("{spans:?}").contains("private"));
    });
}
