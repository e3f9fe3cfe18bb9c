//! Tests of whole connections over an in-memory pipe, against a mock node with injectable failures.

mod combine;
mod failover;
mod memory;
mod pipeline;
mod restore;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::commands::transactions;
use super::context::Server;
use super::limits::budget;
use super::protocol::error;
use super::{Plain, RespOptions, connection, execute, retry, serve};
use crate::api::backend::Backend;
use crate::api::resp::plan::{Plan, RequestOptions, shape};
use crate::api::resp::protocol::frame::Frame;
use crate::data::consistency::{Ack, Consistency, Receipt};
use crate::data::id::{NodeId, OpId, Partition};
use crate::data::op::{Key, KeyLocation, Op, Reply, Request, RequestError, Response, ScanPage, ScanRequest};
use crate::data::types::Type;
use crate::host::reply::{self, HungUp};
use crate::host::stall_detector::Absence;
use crate::ring::layout::{Layout, Member};
use crate::wire::page_reply::PageReply;
use crate::wire::status::NodeStatus;

const MIB: usize = 1 << 20;
/// Capacity of the test pipe in each direction.
const PIPE_BYTES: usize = 64 << 10;
/// Number of entries in one page of a mock collection.
const PAGE: usize = 3;

#[derive(Clone, PartialEq, Debug)]
enum Value {
    Text(Bytes),
    Set(BTreeSet<Bytes>),
    Hash(BTreeMap<Bytes, Bytes>),
}

/// The data, recorded requests and injected failures of the mock node.
struct State {
    keys: BTreeMap<Bytes, Value>,
    /// Keys that have a TTL.
    with_ttl: BTreeSet<Bytes>,
    /// All operations received, in order.
    requests: Vec<Op>,
    /// The operation IDs of all writes, in order.
    op_ids: Vec<OpId>,
    /// Number of writes that still succeed; later ones time out.
    writes_left: usize,
    /// Returns the error with which an operation is rejected before it is applied.
    refuses: fn(&Bytes, &Op) -> Option<RequestError>,
    /// If true, set additions behave as duplicates of an earlier attempt.
    done_before: bool,
    failed: bool,
    /// If set, requests are parked here until the test answers them.
    waiting: Option<Vec<(Request, reply::Reply)>>,
    /// Number of clients that disconnected with requests in flight.
    left: usize,
    last_away: Option<Absence>,
    /// Liveness of the members; this node is the first. Each member is the first owner of one partition.
    up: Vec<bool>,
    is_misconfigured: bool,
    has_left_layout: bool,
    /// Number of the three acknowledgements in each receipt that come from fallback nodes.
    fallback_acks: usize,
    wall_ms: u64,
}

#[derive(Clone)]
struct Node(Arc<Mutex<State>>);

impl Node {
    fn new<const N: usize>(keys: [(&str, Value); N]) -> Self {
        let keys = keys.into_iter().map(|(key, held)| (Bytes::copy_from_slice(key.as_bytes()), held)).collect();
        let state = State {
            keys,
            with_ttl: BTreeSet::new(),
            requests: Vec::new(),
            op_ids: Vec::new(),
            writes_left: usize::MAX,
            refuses: |_, _| None,
            done_before: false,
            failed: false,
            waiting: None,
            left: 0,
            last_away: None,
            up: vec![true],
            is_misconfigured: false,
            has_left_layout: false,
            fallback_acks: 0,
            wall_ms: 0,
        };
        Self(Arc::new(Mutex::new(state)))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    fn apply(&self, request: Request) -> Response {
        let ack = Ack { node: self.me(), zone: 0, stand_in_for: None, fsynced: false };
        let mut state = self.state();
        let is_placeholder = retry::is_placeholder(&request.op);
        let result = if is_placeholder {
            Ok(Reply::Integer(0))
        } else {
            state.op_ids.extend(request.op_id);
            // The mock grants every lock.
            let runs_op = request.action.is_none_or(|action| action.is_command());
            if runs_op { state.apply(request.key.bytes, request.op) } else { Ok(Reply::Bool(true)) }
        };
        let unchanged = is_placeholder || result == Ok(Reply::Bool(false));
        let mut acks = vec![ack; 3];
        acks[..state.fallback_acks].iter_mut().for_each(|ack| ack.stand_in_for = Some(NodeId(2)));
        let receipt = Receipt { acks, needed: 2, unchanged, ..Receipt::default() };
        Response { result, receipt }
    }
}

impl State {
    fn apply(&mut self, key: Bytes, op: Op) -> Result<Reply, RequestError> {
        self.requests.push(op.clone());
        if let Some(error) = (self.refuses)(&key, &op) {
            return Err(error);
        }
        if !op.is_read() {
            let failed = RequestError::Timeout { needed: 2, got: 1, missing: Vec::new(), mutation: true };
            self.writes_left = self.writes_left.checked_sub(1).ok_or(failed)?;
        }
        let held = self.keys.get(&key).cloned();
        Ok(match op {
            Op::Get => match held {
                None => Reply::Value(None),
                Some(Value::Text(value)) => Reply::Value(Some(value)),
                Some(_) => return Err(RequestError::WrongType),
            },
            Op::Set { value, .. } => {
                self.keys.insert(key, Value::Text(value));
                Reply::Bool(true)
            }
            Op::Delete => Reply::Bool(self.keys.remove(&key).is_some()),
            Op::SetDeadline { at_ms: None, .. } => Reply::Bool(self.with_ttl.remove(&key)),
            Op::SetAdd { members: added } => {
                let mut members = members(held)?;
                let before = members.len();
                members.extend(added.into_iter().filter(|_| !self.done_before));
                let count = members.len() - before;
                self.keys.insert(key, Value::Set(members));
                Reply::Integer(count as i64)
            }
            Op::SetRemove { members: named } => {
                let (gone, kept): (BTreeSet<Bytes>, _) =
                    members(held)?.into_iter().partition(|member| named.contains(member));
                self.keys.insert(key, Value::Set(kept));
                Reply::Integer(gone.len() as i64)
            }
            Op::SetPage { from, .. } => {
                let (members, next) = page(members(held)?, from);
                Reply::MemberPage { members, next }
            }
            Op::SetPick { count, repeat: true, .. } => {
                Reply::Members(members(held)?.iter().cycle().take(count as usize).cloned().collect())
            }
            Op::SetPick { count, remove, .. } => {
                let mut kept = members(held)?.into_iter();
                let picked = kept.by_ref().take(count as usize).collect();
                if remove {
                    self.keys.insert(key, Value::Set(kept.collect()));
                }
                Reply::Members(picked)
            }
            Op::HashPage { from, .. } => {
                let (pairs, next) = page(pairs(held)?, from);
                Reply::PairPage { pairs, next }
            }
            Op::HashGet { fields } => {
                let pairs = pairs(held)?;
                Reply::Values(fields.iter().map(|field| pairs.get(field).cloned()).collect())
            }
            other => unreachable!("no test asks for {other:?}"),
        })
    }
}

fn members(held: Option<Value>) -> Result<BTreeSet<Bytes>, RequestError> {
    match held {
        None => Ok(BTreeSet::new()),
        Some(Value::Set(members)) => Ok(members),
        Some(_) => Err(RequestError::WrongType),
    }
}

fn pairs(held: Option<Value>) -> Result<BTreeMap<Bytes, Bytes>, RequestError> {
    match held {
        None => Ok(BTreeMap::new()),
        Some(Value::Hash(pairs)) => Ok(pairs),
        Some(_) => Err(RequestError::WrongType),
    }
}

fn page<T>(all: impl IntoIterator<Item = T>, from: u64) -> (Vec<T>, Option<u64>) {
    let mut rest = all.into_iter().skip(from as usize);
    let page: Vec<T> = rest.by_ref().take(PAGE).collect();
    (page, rest.next().map(|_| from + PAGE as u64))
}

impl Backend for Node {
    async fn submit(&self, request: Request, _: &Arc<HungUp>) -> Response {
        self.apply(request)
    }

    fn submit_with(&self, request: Request, reply: reply::Reply) {
        if let Some(waiting) = &mut self.state().waiting {
            return waiting.push((request, reply));
        }
        reply.answer(self.apply(request));
    }

    fn takes_requests(&self) -> bool {
        !self.state().has_left_layout
    }

    fn left(&self) {
        self.state().left += 1;
    }

    fn last_away(&self) -> Option<Absence> {
        self.state().last_away
    }

    fn lost(&self, _: bool) -> Response {
        unreachable!("every request is answered")
    }

    async fn scan(&self, scan: ScanRequest) -> Result<PageReply, RequestError> {
        // The first page covers only deleted keys.
        if scan.after != Some(0) {
            return Ok(PageReply::Keys(ScanPage { keys: Vec::new(), next: Some(0) }));
        }
        let kind = |held: &Value| match held {
            Value::Text(_) => Type::String,
            Value::Set(_) => Type::Set,
            Value::Hash(_) => Type::Hash,
        };
        let keys = self.state().keys.iter().map(|(key, held)| (Key::new(key.clone()), kind(held))).collect();
        Ok(PageReply::Keys(ScanPage { keys, next: None }))
    }

    fn whereabouts(&self, _: &Key) -> KeyLocation {
        unreachable!("no test locates a key")
    }

    fn layout(&self) -> (Arc<Layout>, Vec<bool>) {
        let up = self.state().up.clone();
        let member = |number: usize| Member {
            id: NodeId::from_name(&format!("n{number}")),
            name: format!("n{number}"),
            zone: "z1".into(),
            weight: 1,
            quic: format!("127.0.0.1:900{number}"),
            resp: format!("127.0.0.1:700{number}"),
            http: format!("127.0.0.1:800{number}"),
        };
        let (replicas, partitions) = (up.len().min(3) as u8, up.len() as u16);
        (
            Arc::new(Layout {
                version: 1,
                parent: 0,
                replicas,
                partitions,
                members: (1..=up.len()).map(member).collect(),
            }),
            up,
        )
    }

    fn owners(&self, partition: Partition) -> Vec<usize> {
        let members = self.state().up.len();
        (0..members.min(3)).map(|rank| (usize::from(partition.0) + rank) % members).collect()
    }

    async fn status(&self) -> NodeStatus {
        unreachable!("no test reads the status")
    }

    fn failure(&self) -> Option<RequestError> {
        let failed = || RequestError::StoreFailed { node: "n1".into(), cause: "no disk".into(), mutation: false };
        self.state().failed.then(failed)
    }

    fn fenced(&self) -> Option<String> {
        unreachable!("only probes ask")
    }

    fn misfit(&self) -> Option<&'static str> {
        self.state().is_misconfigured.then_some("its layout differs")
    }

    fn me(&self) -> NodeId {
        NodeId::from_name("n1")
    }

    fn wall_ms(&self) -> u64 {
        self.state().wall_ms
    }

    fn op_id(&self) -> OpId {
        OpId([0; 16])
    }

    fn random_u64(&self) -> u64 {
        7
    }
}

/// A test client and the task that serves it.
struct TestClient {
    stream: DuplexStream,
    server: Arc<Server>,
    served: JoinHandle<()>,
    _stop: watch::Sender<bool>,
}

impl TestClient {
    fn with(node: &Node) -> Self {
        Self::under(RespOptions::default(), node)
    }

    fn under(options: RespOptions, node: &Node) -> Self {
        Self::on(&Arc::new(Server::new(options, 7001)), node)
    }

    fn on(server: &Arc<Server>, node: &Node) -> Self {
        let (stream, theirs) = tokio::io::duplex(PIPE_BYTES);
        let server = server.clone();
        let client = server.enter("there".into(), "here".into(), 0).unwrap();
        let (stop, stopped) = watch::channel(false);
        let served = tokio::spawn(connection::run(theirs, node.clone(), server.clone(), client, stopped));
        Self { stream, server, served, _stop: stop }
    }

    /// Sends all of `packet`, then asserts that the next bytes received are `answer`.
    #[track_caller]
    fn expect(&mut self, packet: impl AsRef<[u8]>, answer: impl AsRef<[u8]>) -> impl Future<Output = ()> {
        let at = std::panic::Location::caller();
        async move {
            let answer = answer.as_ref();
            let mut replies = vec![0; answer.len()];
            let exchange = async {
                self.stream.write_all(packet.as_ref()).await.unwrap();
                self.stream.read_exact(&mut replies).await.unwrap();
            };
            within(exchange).await;
            assert_eq!(String::from_utf8_lossy(&replies), String::from_utf8_lossy(answer), "{at}");
        }
    }

    /// Reads one line without its line ending; empty if the connection is closed.
    async fn read_line(&mut self) -> String {
        let mut line = Vec::new();
        while !line.ends_with(b"\r\n") {
            let Ok(byte) = within(self.stream.read_u8()).await else { break };
            line.push(byte);
        }
        String::from_utf8_lossy(&line).trim_end().to_owned()
    }

    /// Sends `packet` and returns the first line of the reply.
    async fn ask(&mut self, packet: impl AsRef<[u8]>) -> String {
        within(self.stream.write_all(packet.as_ref())).await.unwrap();
        self.read_line().await
    }

    async fn hang_up(self) {
        drop(self.stream);
        within(self.served).await.unwrap();
    }
}

/// Awaits a future and panics if it hangs.
async fn within<F: Future>(what: F) -> F::Output {
    tokio::time::timeout(Duration::from_secs(20), what).await.expect("done in time")
}

fn set(members: &str) -> Value {
    Value::Set(members.split_whitespace().map(|member| Bytes::copy_from_slice(member.as_bytes())).collect())
}

fn line(error: &Frame) -> String {
    match error {
        Frame::Error(text) => format!("-{text}\r\n"),
        other => panic!("{other:?} is not an error"),
    }
}

/// Encodes a multibulk command, for arguments that an inline command cannot hold.
fn encode(words: &[&[u8]]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        bytes.extend([format!("${}\r\n", word.len()).as_bytes(), word, b"\r\n"].concat());
    }
    bytes
}

const ONE_SKIPPED: &str = "CLIENT REPLY SKIP\r\nSET a 1\r\nDBSIZE\r\n";

fn all_off() -> String {
    format!("CLIENT REPLY OFF\r\n{}", "PING\r\n".repeat(64))
}

/// A suppressed reply causes no write that would wake the connection, but the commands behind it must still start.
#[tokio::test]
async fn suppressed_replies_do_not_block_later_commands() {
    let mut client = TestClient::with(&Node::new([]));
    client.expect(ONE_SKIPPED, ":1\r\n").await;
    client.expect(all_off(), "").await;
    client.expect("CLIENT REPLY ON\r\nPING\r\n", "+OK\r\n+PONG\r\n").await;
    client.expect("CLIENT REPLY SKIP\r\nCLIENT REPLY ON\r\nPING\r\n", "+OK\r\n+PONG\r\n").await;
    client.expect("CLIENT REPLY SKIP\r\nNONSENSE\r\nPING\r\n", "+PONG\r\n").await;
}

#[tokio::test]
async fn a_disconnect_with_replies_suppressed_ends_the_task() {
    for packet in [ONE_SKIPPED.to_owned(), all_off()] {
        let mut client = TestClient::with(&Node::new([]));
        client.expect(packet, "").await;
        client.hang_up().await;
    }
}

/// All writes go to one key, and the first is slow.
#[tokio::test]
async fn queued_writes_stop_parsing_at_the_size_limit() {
    let node = Node::new([]);
    node.state().waiting = Some(Vec::new());
    let mut client = TestClient::with(&node);
    let server = client.server.clone();
    let answer_late = async {
        // Yield far more often than reading all commands would take.
        for _ in 0..10_000 {
            tokio::task::yield_now().await;
        }
        assert_eq!(server.commands_total.load(Ordering::Relaxed), 32, "of 1 MiB each");
        let waiting = node.state().waiting.take();
        for (request, reply) in waiting.into_iter().flatten() {
            reply.answer(node.apply(request));
        }
    };
    let value = vec![0; MIB];
    let writes = encode(&[b"SET", b"k", &value]).repeat(40);
    tokio::join!(client.expect(writes, "+OK\r\n".repeat(40)), answer_late);
}

/// Returns a pipeline of `SET` and `GET` pairs with 10 kB values, and its replies: 5 MB in each direction.
fn pipeline() -> (Vec<u8>, Vec<u8>) {
    let value = vec![b'v'; 10_000];
    let requests = [encode(&[b"SET", b"k", &value]), encode(&[b"GET", b"k"])].concat();
    let replies = [&b"+OK\r\n$10000\r\n"[..], &value, b"\r\n"].concat();
    (requests.repeat(500), replies.repeat(500))
}

#[tokio::test]
async fn a_client_may_send_a_whole_pipeline_before_it_reads() {
    let mut client = TestClient::with(&Node::new([]));
    let (requests, replies) = pipeline();
    for _ in 0..2 {
        client.expect(&requests, &replies).await;
        assert_eq!(client.server.ahead_bytes.load(Ordering::Relaxed), 0);
    }
    // Disconnecting without reading releases the buffered input.
    let server = client.server.clone();
    within(client.stream.write_all(&requests)).await.unwrap();
    assert!(server.ahead_bytes.load(Ordering::Relaxed) > MIB);
    client.hang_up().await;
    assert_eq!(server.ahead_bytes.load(Ordering::Relaxed), 0);
}

/// Returns options with a password and the given authentication timeout.
fn with_password(stranger_wait: Duration) -> RespOptions {
    RespOptions { passwords: vec!["secret".into()], stranger_wait, ..RespOptions::default() }
}

#[tokio::test]
async fn an_unauthenticated_client_gets_small_buffers() {
    let mut client = TestClient::under(with_password(Duration::from_secs(60)), &Node::new([]));
    // The client never reads, and each error is much longer than its command.
    let mut taken = 0;
    let noise = [&b"x\r\n"[..]; 1_000].concat();
    while let Ok(count) = tokio::time::timeout(Duration::from_millis(300), client.stream.write(&noise)).await {
        taken += count.unwrap();
    }
    assert!(taken < PIPE_BYTES + (8 << 10), "{taken} bytes were taken, and the pipe holds {PIPE_BYTES}");
    client.hang_up().await;
}

#[tokio::test]
async fn a_client_that_does_not_authenticate_in_time_is_disconnected() {
    let options = with_password(Duration::from_millis(300));
    let node = Node::new([]);
    let mut trusted = TestClient::under(options.clone(), &node);
    trusted.expect("AUTH secret\r\n", "+OK\r\n").await;
    for said in ["", "PING\r\n", "AUTH wrong\r\n"] {
        let mut anonymous = TestClient::under(options.clone(), &node);
        within(anonymous.stream.write_all(said.as_bytes())).await.unwrap();
        within(anonymous.served).await.unwrap();
    }
    // This client never reads its replies.
    let mut anonymous = TestClient::under(options, &node);
    let noise = "x\r\n".repeat(100_000);
    within(anonymous.stream.write_all(noise.as_bytes())).await.unwrap_err();
    within(anonymous.served).await.unwrap();
    trusted.expect("RESET\r\n", "+RESET\r\n").await;
    trusted.expect("AUTH secret\r\nPING\r\n", "+OK\r\n+PONG\r\n").await;
    trusted.expect("RESET\r\n", "+RESET\r\n").await;
    within(trusted.served).await.unwrap();
}

#[tokio::test]
async fn a_transaction_queues_commands_until_it_ends() {
    let mut client = TestClient::with(&Node::new([]));
    let nested = format!("-{}\r\n", transactions::refused());
    client.expect("MULTI\r\nPING\r\nMULTI\r\nEXEC\r\n", format!("+OK\r\n+QUEUED\r\n{nested}*1\r\n+PONG\r\n")).await;
    client.expect("MULTI\r\nSET a 1\r\nDISCARD\r\n", "+OK\r\n+QUEUED\r\n+OK\r\n").await;
    client.expect("MULTI\r\nSET a 1\r\nRESET\r\n", "+OK\r\n+QUEUED\r\n+RESET\r\n").await;
    client.expect("MULTI\r\nEXEC\r\n", "+OK\r\n*0\r\n").await;
    client.expect("EXEC\r\nDISCARD\r\n", "-ERR EXEC without MULTI\r\n-ERR DISCARD without MULTI\r\n").await;
    client.expect("GET a\r\nMULTI\r\nQUIT\r\n", "$-1\r\n+OK\r\n+OK\r\n").await;
    client.hang_up().await;
}

#[tokio::test]
async fn mget_stops_reading_at_the_reply_limit() {
    let node = Node::new([("k", Value::Text(vec![0; 8 * MIB].into())), ("small", Value::Text("v".into()))]);
    let mut client = TestClient::with(&node);
    client.expect(format!("MGET{}\r\n", " k".repeat(1_000)), line(&budget::too_large())).await;
    let requests = node.state().requests.len();
    assert!((30..40).contains(&requests), "{requests} of 8 MiB are about 256 MiB");
    client.expect(format!("MGET{}\r\n", " small".repeat(100)), format!("*100\r\n{}", "$1\r\nv\r\n".repeat(100))).await;
}

#[tokio::test]
async fn repeated_fields_are_read_once_and_limited_by_reply_size() {
    let mut pairs: BTreeMap<Bytes, Bytes> =
        (10..50).map(|number| (format!("f{number}").into(), number.to_string().into())).collect();
    pairs.insert("large".into(), vec![0; MIB].into());
    let node = Node::new([("h", Value::Hash(pairs))]);
    let mut client = TestClient::with(&node);
    client.expect(format!("HMGET h{}\r\n", " large".repeat(1_000)), line(&budget::too_large())).await;
    assert_eq!(node.state().requests, [Op::HashGet { fields: vec!["large".into()] }]);
    // Values come back in request order.
    let names: String = (10..50).rev().map(|number| format!(" f{number}")).collect();
    let values: String = (10..50).rev().map(|number| format!("$2\r\n{number}\r\n")).collect();
    client.expect(format!("HMGET h{names} none f10\r\n"), format!("*42\r\n{values}$-1\r\n$2\r\n10\r\n")).await;
}

#[tokio::test]
async fn random_picks_are_limited_by_reply_size() {
    let pairs = BTreeMap::from([("f".into(), vec![0; 1_000].into())]);
    let members = BTreeSet::from([vec![0; 1_000].into()]);
    let mut client =
        TestClient::with(&Node::new([("h", Value::Hash(pairs)), ("s", Value::Set(members)), ("few", set("a"))]));
    client.expect("HRANDFIELD h -1000000 WITHVALUES\r\n", line(&budget::too_large())).await;
    client.expect("SRANDMEMBER s -1000000\r\n", line(&budget::too_large())).await;
    client.expect("HRANDFIELD h -2\r\n", "*2\r\n$1\r\nf\r\n$1\r\nf\r\n").await;
    for count in [3, 300, 30_000] {
        let replies = format!("*{count}\r\n{}", "$1\r\na\r\n".repeat(count));
        client.expect(format!("SRANDMEMBER few -{count}\r\n"), replies).await;
        client.expect(format!("SRANDMEMBER few {count}\r\n"), "*1\r\n$1\r\na\r\n").await;
    }
}

/// One read of the set fits in the reply size limit, but two reads by the same command do not.
#[tokio::test]
async fn the_reply_limit_covers_all_sets_of_a_command() {
    let large = Bytes::from(vec![0; 8 * MIB]);
    let members = (0..20).map(|less| large.slice(less..)).collect();
    let mut client = TestClient::with(&Node::new([("s", Value::Set(members))]));
    client.expect("SINTERCARD 1 s\r\n", ":20\r\n").await;
    client.expect("SUNION s s\r\n", line(&budget::too_large())).await;
}

fn numbered(members: Range<usize>) -> Value {
    Value::Set(members.map(|number| format!("{number:04}").into()).collect())
}

fn replies(members: Range<usize>) -> String {
    let lines: String = members.clone().map(|number| format!("$4\r\n{number:04}\r\n")).collect();
    format!("*{}\r\n{lines}", members.len())
}

#[tokio::test]
async fn a_large_spop_runs_in_steps() {
    let node = Node::new([("s", numbered(0..9_000))]);
    let mut client = TestClient::with(&node);
    client.expect("SPOP s 8000\r\n", replies(0..8_000)).await;
    client.expect("SPOP s 8000\r\n", replies(8_000..9_000)).await;
    let counts: Vec<u32> =
        node.state().requests.iter().map(|op| if let Op::SetPick { count, .. } = op { *count } else { 0 }).collect();
    assert_eq!(counts, [1_000, 5_000, 2_000, 1_000, 5_000]);
    // Longer members make the steps smaller.
    let long = (0..2_000).map(|number| format!("{number:01000}").into()).collect();
    let node = Node::new([("s", Value::Set(long))]);
    TestClient::with(&node).expect("SPOP s 2000\r\n", "*2000\r\n").await;
    assert!(node.state().requests[1..].iter().all(|op| matches!(op, Op::SetPick { count: ..=600, .. })));
}

#[tokio::test]
async fn spop_returns_removed_members_even_if_a_later_step_fails() {
    let node = Node::new([("s", numbered(0..9_000))]);
    let mut client = TestClient::with(&node);
    node.state().writes_left = 2;
    client.expect("SPOP s 8000\r\n", replies(0..6_000)).await;
    client.expect("SPOP s 2000\r\n", "-TIMEOUT ").await;
    assert_eq!(node.state().keys["s".as_bytes()], numbered(6_000..9_000));
    // The reply has capacity for the members so far, but not for another step of the maximum size.
    let node = Node::new([("s", numbered(0..9_000))]);
    let options = RespOptions { message_size_max: budget::BYTES_MAX - 4_000, ..RespOptions::default() };
    TestClient::under(options, &node).expect("SPOP s 9000\r\n", replies(0..6_000)).await;
    assert_eq!(node.state().keys["s".as_bytes()], numbered(6_000..9_000));
}

#[tokio::test]
async fn spop_stops_after_the_client_disconnects() {
    let node = Node::new([("s", set("a b c"))]);
    let pop = || Op::SetPick { count: 1, repeat: false, remove: true, seed: 0 };
    let plan = Plan::then(&"s".into(), pop(), move |_| Plan::one(&"s".into(), pop(), shape::first));
    let terms = RequestOptions { consistency: Consistency::default(), timeout_us: 1_000_000, op_id: None };
    let hung_up = Arc::new(HungUp::default());
    assert!(hung_up.begin(None) && !hung_up.begin(None));
    let budget = budget::Budget::new(MIB, hung_up);
    execute::run(node.clone(), plan, terms, budget).await;
    assert_eq!(node.state().keys["s".as_bytes()], set("b c"));
}

/// The test lowers `message_size_max` so that one write request can carry only about 1,000 members.
#[tokio::test]
async fn an_oversized_store_is_rejected_before_the_first_step() {
    let options = RespOptions { message_size_max: 160_000, ..RespOptions::default() };
    let too_large = error::frame(&RequestError::CollectionTooLarge { entries: 0, bytes: 80_000 });
    for destination in [numbered(0..3), numbered(5_000..7_000), Value::Text("v".into())] {
        let node = Node::new([("d", destination), ("many", numbered(0..2_000)), ("few", numbered(0..900))]);
        node.state().with_ttl.insert("d".into());
        let before = node.state().keys.clone();
        let mut client = TestClient::under(options.clone(), &node);
        client.expect("SUNIONSTORE d many\r\n", line(&too_large)).await;
        if before["d".as_bytes()] == numbered(5_000..7_000) {
            client.expect("SUNIONSTORE d few\r\n", line(&too_large)).await;
        }
        {
            let mut state = node.state();
            assert!(state.requests.iter().all(Op::is_read));
            assert_eq!((&state.keys, state.with_ttl.len()), (&before, 1));
            state.keys.insert("d".into(), numbered(0..3));
        }
        client.expect("SUNIONSTORE d few\r\n", ":900\r\n").await;
    }
}

/// Wherever the command is interrupted, the destination keeps the members that belong in the result.
#[tokio::test]
async fn storing_into_a_source_loses_nothing() {
    for (command, result, writes) in
        [("SUNIONSTORE s s t", "a b c d", 2), ("SINTERSTORE s s t", "b", 3), ("SDIFFSTORE s s t", "a c", 3)]
    {
        for done in 0..=writes {
            let node = Node::new([("s", set("a b c")), ("t", set("b d"))]);
            node.state().writes_left = done;
            node.state().with_ttl.insert("s".into());
            let mut client = TestClient::with(&node);
            let count = result.split(' ').count();
            let answer = if done == writes { format!(":{count}\r\n") } else { "-TIMEOUT ".into() };
            client.expect(format!("{command}\r\n"), answer).await;
            let mut state = node.state();
            let Some(Value::Set(left)) = state.keys.remove("s".as_bytes()) else { panic!("{command}: s is no set") };
            let (before, wanted) = (members(Some(set("a b c"))).unwrap(), members(Some(set(result))).unwrap());
            assert!(left.is_superset(&(&before & &wanted)), "{command}, broken off after {done}: {left:?}");
            if done == writes {
                assert_eq!((left, state.with_ttl.len()), (wanted, 0), "{command}");
            }
        }
    }
}

#[tokio::test]
async fn storing_replaces_a_destination_of_any_type() {
    let node =
        Node::new([("s", set("a b")), ("t", set("b c")), ("d", set("a x y")), ("text", Value::Text("v".into()))]);
    let mut client = TestClient::with(&node);
    client.expect("SUNIONSTORE d s t\r\nSINTERSTORE text s t\r\n", ":3\r\n:1\r\n").await;
    let held = |key: &str| node.state().keys.get(key.as_bytes()).cloned();
    assert_eq!([held("d"), held("text")], [Some(set("a b c")), Some(set("b"))]);
    client.expect("SDIFFSTORE d s s\r\n", ":0\r\n").await;
    assert_eq!(held("d"), None);
    // A source of another type is an error, even if it is also the destination.
    node.state().keys.insert("text".into(), Value::Text("v".into()));
    client.expect("SUNIONSTORE text text s\r\n", "-WRONGTYPE").await;
    assert_eq!(held("text"), Some(Value::Text("v".into())));
}

fn disk_full() -> RequestError {
    RequestError::overloaded("the disk is nearly full")
}

#[tokio::test]
async fn storing_removes_nothing_on_a_full_disk() {
    let node = Node::new([("text", Value::Text("v".into())), ("s", set("a"))]);
    let before = node.state().keys.clone();
    node.state().refuses = |_, op| op.asks_for_room().then(disk_full);
    TestClient::with(&node).expect("SUNIONSTORE text s\r\n", line(&error::frame(&disk_full()))).await;
    assert_eq!(node.state().keys, before);
}

/// The disk fills up after the first steps.
#[tokio::test]
async fn a_failed_step_reports_whether_earlier_steps_changed_data() {
    let node = Node::new([("text", Value::Text("v".into())), ("s", set("a")), ("d", set("b")), ("ending", set("b"))]);
    node.state().with_ttl.insert("ending".into());
    node.state().refuses = |_, op| matches!(op, Op::SetAdd { .. }).then(disk_full);
    let mut client = TestClient::with(&node);
    let (nothing, part) = (line(&error::frame(&disk_full())), line(&error::frame(&disk_full().in_part())));
    client.expect("SUNIONSTORE d s\r\n", nothing).await;
    client.expect("SUNIONSTORE text s\r\nSUNIONSTORE ending s\r\n", part.repeat(2)).await;
}

/// A write that reuses an operation ID is dropped as a duplicate, so a retry must give each step the same ID as before.
#[tokio::test]
async fn steps_keep_their_operation_ids_when_an_earlier_one_is_not_needed_any_more() {
    let node = Node::new([("text", Value::Text("v".into())), ("s", set("a"))]);
    let mut client = TestClient::with(&node);
    let command = format!("TW.ID {} -- SUNIONSTORE text s\r\n", OpId::new(0, [7; 10]));
    node.state().refuses = |_, op| matches!(op, Op::SetAdd { .. }).then(disk_full);
    client.expect(&command, line(&error::frame(&disk_full().in_part()))).await;
    node.state().refuses = |_, _| None;
    client.expect(&command, ":1\r\n").await;
    let state = node.state();
    let writes: Vec<&Op> = state.requests.iter().filter(|op| !op.is_read()).collect();
    assert!(matches!(
        writes[..],
        [Op::SetDeadline { .. }, Op::Delete, Op::SetAdd { .. }, Op::SetDeadline { .. }, Op::SetAdd { .. }]
    ));
    let [deadline, _, added, deadline_again, added_again] = state.op_ids[..] else { panic!("{:?}", state.op_ids) };
    assert_eq!((deadline, added), (deadline_again, added_again));
}

#[tokio::test]
async fn commands_over_several_keys_say_that_nothing_was_written_only_if_so() {
    const UNAVAILABLE: RequestError = RequestError::Unavailable { needed: 2, reachable: 1, missing: Vec::new() };
    let (nothing, part) = (line(&error::frame(&UNAVAILABLE)), line(&error::frame(&UNAVAILABLE.in_part())));
    let node = Node::new([("a", Value::Text("v".into())), ("b", Value::Text("v".into()))]);
    node.state().refuses = |key, _| match &key[..] {
        b"away" => Some(UNAVAILABLE),
        b"slow" => Some(RequestError::Timeout { needed: 2, got: 1, missing: Vec::new(), mutation: true }),
        b"full" => Some(disk_full()),
        _ => None,
    };
    let mut client = TestClient::with(&node);
    for (command, answer) in [
        ("MSET away 1 full 1", &nothing),
        ("MSET away 1 b 1", &part),
        ("MSET b 1 away 1", &part),
        ("MSET away 1 slow 1", &part),
        ("DEL away none", &nothing),
        ("DEL away a", &part),
        ("MGET b away", &nothing),
    ] {
        client.expect(format!("{command}\r\n"), answer).await;
    }
}

/// The first attempt added `a b` and was interrupted; then the source changed.
#[tokio::test]
async fn a_retried_store_keeps_the_members_of_the_first_attempt() {
    let node = Node::new([("d", set("a b old")), ("s", set("c"))]);
    node.state().done_before = true;
    let command = format!("TW.ID {} -- SUNIONSTORE d s\r\n", OpId::new(0, [7; 10]));
    TestClient::with(&node).expect(command, ":1\r\n").await;
    assert_eq!(node.state().keys["d".as_bytes()], set("a b old"));
}

#[tokio::test]
async fn a_pattern_that_would_take_hours_is_refused() {
    let half = vec![b'a'; 4 * MIB];
    let member = Bytes::from([&half[..], &half].concat());
    let mut client = TestClient::with(&Node::new([("k", Value::Set(BTreeSet::from([member])))]));
    let pattern = [b"*", &half[..], b"b"].concat();
    let refused = format!("-{}\r\n", error::COSTLY_PATTERN);
    client.expect(encode(&[b"SSCAN", b"k", b"0", b"MATCH", &pattern]), refused).await;
    client.expect("SSCAN k 0 MATCH *b*\r\n", "*2\r\n$1\r\n0\r\n*0\r\n").await;
}

#[tokio::test]
async fn a_scan_for_a_type_that_no_key_has_is_empty() {
    let mut client = TestClient::with(&Node::new([("s", set("a")), ("text", Value::Text("v".into()))]));
    for kind in ["list", "ZSET", "stream", "hash"] {
        client.expect(format!("SCAN 0 TYPE {kind}\r\n"), "*2\r\n$1\r\n0\r\n*0\r\n").await;
    }
    client.expect("SCAN 0 TYPE set MATCH ?\r\n", "*2\r\n$1\r\n0\r\n*1\r\n$1\r\ns\r\n").await;
    client.expect("SCAN 0 TYPE cheese\r\n", "-ERR unknown type name 'cheese'\r\n").await;
}

#[tokio::test]
async fn a_random_key_is_found_behind_deleted_ones() {
    let node = Node::new([("s", set("a"))]);
    let mut client = TestClient::with(&node);
    client.expect("RANDOMKEY\r\n", "$1\r\ns\r\n").await;
    node.state().keys.clear();
    client.expect("RANDOMKEY\r\n", "$-1\r\n").await;
}

#[tokio::test]
async fn wait_repeats_the_ack_count_of_the_last_write() {
    let mut client = TestClient::with(&Node::new([]));
    client
        .expect("WAIT 2 0\r\nSET a 1\r\nWAIT 2 0\r\nGET a\r\nWAIT 2 0\r\n", ":0\r\n+OK\r\n:2\r\n$1\r\n1\r\n:2\r\n")
        .await;
}

#[tokio::test]
async fn the_last_entry_of_a_receipt_says_whether_it_is_degraded() {
    for (fallback_acks, degraded) in [(0, 0), (1, 0), (2, 1)] {
        let node = Node::new([]);
        node.state().fallback_acks = fallback_acks;
        let mut client = TestClient::with(&node);
        client.expect("SET a 1\r\nTW.RECEIPT\r\nQUIT\r\n", "+OK\r\n*28\r\n").await;
        let mut rest = String::new();
        within(client.stream.read_to_string(&mut rest)).await.unwrap();
        assert!(rest.ends_with(&format!("degraded\r\n:{degraded}\r\n+OK\r\n")), "{rest}");
    }
}

#[test]
fn a_multi_key_command_is_degraded_if_any_of_its_requests_is() {
    let ack = |stand_in_for| Ack { node: NodeId(1), zone: 0, stand_in_for, fsynced: false };
    let clean = Receipt { acks: vec![ack(None); 2], needed: 2, ..Receipt::default() };
    let degraded = Receipt { acks: vec![ack(None), ack(Some(NodeId(2))), ack(Some(NodeId(3)))], ..clean.clone() };
    for receipts in [[clean.clone(), degraded.clone()], [degraded.clone(), clean]] {
        let mut kept = None;
        receipts.into_iter().for_each(|receipt| execute::keep_weaker(&mut kept, receipt));
        assert_eq!(kept, Some((degraded.clone(), 2)));
    }
}

#[tokio::test]
async fn a_failed_store_closes_client_connections() {
    let node = Node::new([]);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let at = listener.local_addr().unwrap();
    let (stop, stopped) = watch::channel(false);
    let served = tokio::spawn(serve((listener, None), Plain, node.clone(), RespOptions::default(), stopped));
    let mut client = TcpStream::connect(at).await.unwrap();
    client.write_all(b"PING\r\n").await.unwrap();
    let mut pong = [0; 7];
    client.read_exact(&mut pong).await.unwrap();
    assert_eq!(&pong, b"+PONG\r\n");

    node.state().failed = true;
    assert_eq!(client.read(&mut pong).await.unwrap(), 0, "the connection ends though nothing was asked");
    let mut late = TcpStream::connect(at).await.unwrap();
    late.write_all(b"PING\r\n").await.unwrap();
    let mut replies = String::new();
    late.read_to_string(&mut replies).await.unwrap();
    assert!(
        replies.starts_with("-STOREFAILED ") && replies.contains("no disk") && replies.ends_with("\r\n"),
        "{replies}"
    );
    stop.send_replace(true);
    served.await.unwrap().unwrap();
}

/// The node was stalled, and the client retried on another node.
#[tokio::test]
async fn writes_abandoned_during_an_outage_are_not_executed() {
    let node = Node::new([]);
    let (mut was_there, mut still_there) = (TestClient::with(&node), TestClient::with(&node));
    was_there.expect("PING\r\n", "+PONG\r\n").await;
    let away = |over_us| Some(Absence { since_us: 1, lasted_us: 2_000_000, over_us });
    node.state().last_away = away(0);
    let from_backlog = TestClient::with(&node);
    tokio::task::yield_now().await;
    node.state().last_away = away(500_000);
    for mut client in [was_there, from_backlog] {
        client.stream.write_all(b"SET a old\r\nPING\r\n").await.unwrap();
        client.stream.shutdown().await.unwrap();
        let mut replies = String::new();
        within(client.stream.read_to_string(&mut replies)).await.unwrap();
        assert_eq!(
            replies,
            format!("{}+PONG\r\n", line(&error::frame(&RequestError::given_up()))),
            "a half-closed client still gets replies"
        );
    }
    assert_eq!(node.state().requests, []);
    still_there.expect("SET a new\r\nGET a\r\n", "+OK\r\n$3\r\nnew\r\n").await;
    let mut since = TestClient::with(&node);
    since.stream.write_all(b"SET a newer\r\n").await.unwrap();
    since.hang_up().await;
    assert_eq!(node.state().requests.len(), 3);
}

/// Bulk loaders send their commands and disconnect without reading.
#[tokio::test]
async fn commands_sent_just_before_a_disconnect_are_executed() {
    let node = Node::new([]);
    let mut client = TestClient::with(&node);
    client.stream.write_all(b"SET a 1\r\nSET b 2\r\n").await.unwrap();
    client.hang_up().await;
    assert_eq!(node.state().requests.len(), 2);
}

/// Both writes go to one key, and the first is slow. `KEEPTTL` keeps the second from sharing the first one's request.
#[tokio::test]
async fn writes_queued_behind_an_abandoned_write_are_not_executed() {
    for (waited, done) in [(Duration::ZERO, 2), (Duration::from_millis(150), 1)] {
        let node = Node::new([]);
        node.state().waiting = Some(Vec::new());
        let mut client = TestClient::with(&node);
        client.stream.write_all(b"SET a 1\r\nSET a 2 KEEPTTL\r\n").await.unwrap();
        while node.state().waiting.as_ref().is_none_or(Vec::is_empty) {
            tokio::task::yield_now().await;
        }
        tokio::time::sleep(waited).await;
        client.stream.shutdown().await.unwrap();
        while node.state().left == 0 {
            tokio::task::yield_now().await;
        }
        let waiting = node.state().waiting.take().unwrap();
        waiting.into_iter().for_each(|(request, reply)| reply.answer(node.apply(request)));
        let mut replies = String::new();
        within(client.stream.read_to_string(&mut replies)).await.unwrap();
        assert_eq!(
            (node.state().requests.len(), replies.matches("+OK").count(), replies.lines().count()),
            (done, done, 2),
            "{replies}"
        );
    }
}

#[tokio::test]
async fn the_node_is_notified_of_a_disconnect_with_requests_in_flight() {
    let node = Node::new([]);
    let mut quiet = TestClient::with(&node);
    quiet.expect("SET a 1\r\n", "+OK\r\n").await;
    quiet.hang_up().await;
    assert_eq!(node.state().left, 0);
    node.state().waiting = Some(Vec::new());
    let mut client = TestClient::with(&node);
    client.stream.write_all(b"SET a 1\r\n").await.unwrap();
    let TestClient { stream, served, .. } = client;
    drop(stream);
    within(async {
        while node.state().left == 0 {
            tokio::task::yield_now().await;
        }
    })
    .await;
    let waiting = node.state().waiting.take().unwrap();
    assert!(waiting.len() == 1 && waiting.iter().all(|(_, reply)| reply.hung_up_us().is_some()));
    waiting.into_iter().for_each(|(request, reply)| reply.answer(node.apply(request)));
    within(served).await.unwrap();
}
