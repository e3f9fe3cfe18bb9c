//! The RESP target, for a single Redis server, a Redis Cluster or Tidewater.
//!
//! Each worker has its own connection to every node it needs, and sends a batch in one write per node. In a cluster it
//! routes by slot and follows `MOVED` and `ASK`. It never retries, so a write on a broken connection has an unknown
//! outcome.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use redis_protocol::resp2::types::RangeFrame;
use tidewater::ring::slot::slot;
use tokio::time::timeout;

use super::native::{number, seen, sum};
use super::slots::{Map, Shared};
use super::wire::{self, Wire, bulk, header};
use super::{Answer, Call, Commands, Refusal, Reply, Response, Target, Verb};
use crate::load::values::{Name, write_number};

/// Maximum number of `MOVED` or `ASK` redirections per request.
const HOPS_MAX: usize = 5;
/// Error codes which mean that the command was not applied, each with its label in the report. After any other error, a
/// write may have been applied.
const NOT_DONE: [(&str, &str); 18] = [
    ("MOVED", "moved on and on"),
    ("ASK", "moved on and on"),
    ("CLUSTERDOWN", "CLUSTERDOWN"),
    ("LOADING", "LOADING"),
    ("MASTERDOWN", "MASTERDOWN"),
    ("READONLY", "READONLY"),
    ("MISCONF", "MISCONF"),
    ("OOM", "OOM"),
    ("TRYAGAIN", "TRYAGAIN"),
    ("WRONGTYPE", "WRONGTYPE"),
    ("NOAUTH", "NOAUTH"),
    ("NOPERM", "NOPERM"),
    ("NOREPLICAS", "not enough owners"),
    ("BEHIND", "behind the session"),
    ("OVERLOADED", "overloaded"),
    ("CLOCKAHEAD", "clock ahead"),
    ("OPIDEXPIRED", "operation id expired"),
    ("ERR", "ERR"),
];
pub(crate) const NO_ANSWER: Refusal = Refusal { why: "no answer in time", may_have_happened: true };
pub(crate) const BROKEN: Refusal = Refusal { why: "disconnected", may_have_happened: true };
pub(crate) const NOT_SENT: Refusal = Refusal { why: "cannot connect", may_have_happened: false };

/// Settings for every RESP connection.
#[derive(Clone, Debug)]
pub struct RespOptions {
    pub timeout: Duration,
    /// Number of replicas to `WAIT` for after each write. 0 disables `WAIT`.
    pub wait: u32,
    /// Sent on each new connection: `TW.CONSISTENCY ...`.
    pub greeting: Option<Vec<String>>,
    /// Replaces `greeting` during the final check.
    pub greeting_all: Option<Vec<String>>,
}

impl RespOptions {
    /// Runs `work` with the timeout. Returns false if it failed or timed out.
    async fn within<T>(&self, work: impl Future<Output = io::Result<T>>) -> bool {
        matches!(timeout(self.timeout, work).await, Ok(Ok(_)))
    }
}

/// One worker's RESP connections.
pub struct Resp {
    shared: Arc<Shared>,
    options: Arc<RespOptions>,
    map: Arc<Map>,
    version: u32,
    wires: Vec<Option<Wire>>,
    reads_all: bool,
    /// Counts the events after which a key may use another connection, and so another session.
    session: u64,
    /// The node to use for requests that any node can answer.
    home: usize,
    /// For each call in the batch, the node it was sent to or the reason it was not sent.
    routes: Vec<Result<usize, Refusal>>,
    /// The `SCAN` cursor for each position in the batch, or `None` before that position's first scan.
    cursors: Vec<Option<u64>>,
}

impl Resp {
    pub fn new(shared: Arc<Shared>, options: Arc<RespOptions>, number: usize) -> Self {
        let mut version = 0;
        let map = shared.newer(&mut version).unwrap_or_default();
        let home = number % map.nodes.len().max(1);
        let (wires, routes, cursors) = (Vec::new(), Vec::new(), Vec::new());
        Self { shared, options, map, version, wires, reads_all: false, session: 0, home, routes, cursors }
    }

    /// Adopts a newer slot map. Also drops the connections that broke while idle, so that a node's earlier restart
    /// fails no request.
    fn refresh(&mut self) {
        if let Some(map) = self.shared.newer(&mut self.version) {
            self.map = map;
            self.session += 1;
        }
        for wire in &mut self.wires {
            wire.take_if(|wire| wire.is_broken());
        }
    }

    async fn batch(&mut self, calls: &[Call], answers: &mut Vec<Answer>) {
        self.refresh();
        let first = answers.len();
        self.routes.clear();
        self.cursors.resize(self.cursors.len().max(calls.len()), None);
        for (at, call) in calls.iter().enumerate() {
            let opened = self.connect(self.route(call)).await;
            if let Ok(node) = opened
                && let Some(wire) = &mut self.wires[node]
            {
                encode(wire.out(), call, self.cursors[at]);
                if self.options.wait > 0 && !call.verb.is_read() {
                    wait(wire.out(), self.options.wait);
                }
            }
            self.routes.push(opened);
        }
        for node in 0..self.wires.len() {
            let Some(wire) = &mut self.wires[node] else { continue };
            if !wire.out().is_empty() && !self.options.within(wire.send()).await {
                self.lose(node).await;
            }
        }
        for (at, call) in calls.iter().enumerate() {
            let told = match self.routes[at] {
                Ok(node) => self.take(node, at, call).await,
                Err(refusal) => Err(refusal),
            };
            answers.push(Answer::plain(told));
        }
        // Follow redirections one by one after the batch.
        for (call, answer) in calls.iter().zip(&mut answers[first..]) {
            if let Err(Refusal { why: FOLLOW, .. }) = answer.told {
                let mut command = Vec::new();
                encode(&mut command, call, None);
                let decode = |wire: &Wire, frame| told(wire, call, frame);
                answer.told = self.follow(self.route(call), &command, !call.verb.is_read(), decode).await;
            }
        }
    }

    fn route(&self, call: &Call) -> usize {
        let owner = match call.verb {
            Verb::Scan => None,
            _ => self.map.owner(slot(call.key.as_bytes())),
        };
        owner.unwrap_or(self.home)
    }

    /// Connects to `node` or to a substitute, and returns the node that was reached.
    async fn connect(&mut self, node: usize) -> Result<usize, Refusal> {
        match self.wire(node).await {
            Ok(()) => Ok(node),
            Err(refusal) => self.elsewhere(node).await.ok_or(refusal),
        }
    }

    /// Connects to another node in place of the unreachable node `away`, if the servers accept any key at any node.
    async fn elsewhere(&mut self, away: usize) -> Option<usize> {
        if !self.shared.any_answers && self.map.owner(0).is_some() {
            return None;
        }
        for step in 1..self.map.nodes.len() {
            let other = (away + step) % self.map.nodes.len();
            if self.wire(other).await.is_ok() {
                self.home = other;
                self.session += 1;
                return Some(other);
            }
        }
        None
    }

    /// Opens a connection to `node` unless one exists.
    async fn wire(&mut self, node: usize) -> Result<(), Refusal> {
        if self.wires.len() <= node {
            self.wires.resize_with(node + 1, || None);
        }
        if self.wires[node].is_some() {
            return Ok(());
        }
        if self.shared.is_away(node) {
            return Err(NOT_SENT);
        }
        let Some(address) = self.map.nodes.get(node).cloned() else { return Err(NOT_SENT) };
        match timeout(self.options.timeout, self.open(&address)).await {
            Ok(Ok(wire)) => {
                self.wires[node] = Some(wire);
                self.session += 1;
                Ok(())
            }
            Ok(Err(_)) | Err(_) => {
                self.shared.set_away(node);
                self.shared.refresh().await;
                Err(NOT_SENT)
            }
        }
    }

    async fn open(&self, address: &str) -> io::Result<Wire> {
        let mut wire = Wire::open_as(address, &self.shared.login).await?;
        let greeting = if self.reads_all { &self.options.greeting_all } else { &self.options.greeting };
        if let Some(words) = greeting {
            let words: Vec<&[u8]> = words.iter().map(String::as_bytes).collect();
            if let RangeFrame::Error(range) = wire.ask(&words).await? {
                return Err(io::Error::other(wire.text(range)));
            }
        }
        Ok(wire)
    }

    async fn lose(&mut self, node: usize) {
        self.wires[node] = None;
        self.shared.refresh().await;
    }

    /// Reads the reply to the call at position `at` in the batch.
    async fn take(&mut self, node: usize, at: usize, call: &Call) -> Result<Response, Refusal> {
        // The connection broke earlier in the batch, and its remaining replies are lost.
        let Some(wire) = &mut self.wires[node] else { return Err(BROKEN) };
        let waits = self.options.wait > 0 && !call.verb.is_read();
        let cursor = &mut self.cursors[at];
        let came = timeout(self.options.timeout, async {
            let frame = wire.reply().await?;
            if call.verb == Verb::Scan {
                *cursor = next(wire, &frame);
            }
            let told = told(wire, call, frame);
            if !waits {
                return Ok(told);
            }
            let replicas = wire.reply().await?;
            let enough = matches!(replicas, RangeFrame::Integer(count) if count >= i64::from(self.options.wait));
            let few = Refusal { why: "too few replicas", may_have_happened: true };
            Ok::<_, io::Error>(if enough { told } else { told.and(Err(few)) })
        });
        let failed = match came.await {
            Ok(Ok(told)) => return told,
            Ok(Err(_)) => BROKEN,
            Err(_) => NO_ANSWER,
        };
        self.lose(node).await;
        Err(Refusal { may_have_happened: !call.verb.is_read(), ..failed })
    }

    /// Sends one encoded command to the node `to` and follows its redirections.
    async fn follow<T>(
        &mut self,
        mut to: usize,
        command: &[u8],
        is_write: bool,
        decode: impl Fn(&Wire, RangeFrame) -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        let moved = Refusal { why: "moved on and on", may_have_happened: false };
        let mut asking = false;
        for _ in 0..HOPS_MAX {
            to = self.connect(to).await?;
            let Some(wire) = &mut self.wires[to] else { return Err(NOT_SENT) };
            if asking {
                wire::command(wire.out(), &[b"ASKING"]);
            }
            wire.out().extend_from_slice(command);
            let waits = self.options.wait > 0 && is_write;
            if waits {
                wait(wire.out(), self.options.wait);
            }
            if !self.options.within(wire.send()).await || (asking && !self.options.within(wire.reply()).await) {
                self.lose(to).await;
                return Err(BROKEN);
            }
            let Ok(Ok(frame)) = timeout(self.options.timeout, wire.reply()).await else {
                self.lose(to).await;
                return Err(NO_ANSWER);
            };
            let target = if let RangeFrame::Error(range) = frame { redirection(&wire.text(range)) } else { None };
            let told = decode(wire, frame);
            if waits {
                let enough = match timeout(self.options.timeout, wire.reply()).await {
                    Ok(Ok(RangeFrame::Integer(count))) => count >= i64::from(self.options.wait),
                    Ok(Ok(_)) => false,
                    _ => {
                        self.lose(to).await;
                        false
                    }
                };
                if !enough && target.is_none() {
                    return told.and(Err(Refusal { why: "too few replicas", may_have_happened: true }));
                }
            }
            let Some((is_ask, slot, address)) = target else { return told };
            asking = is_ask;
            to = self.shared.moved(if is_ask { u16::MAX } else { slot }, &address);
            self.refresh();
        }
        Err(moved)
    }
}

impl Target for Resp {
    async fn call(&mut self, calls: &[Call], answers: &mut Vec<Answer>) {
        self.batch(calls, answers).await;
    }

    async fn call_all(&mut self, calls: &[Call], answers: &mut Vec<Answer>) {
        self.read_from_all();
        self.batch(calls, answers).await;
    }

    fn session(&self) -> u64 {
        self.session
    }

    fn as_resp(&mut self) -> Option<&mut Resp> {
        Some(self)
    }
}

impl Commands for Resp {
    async fn command(&mut self, key: &[u8], words: &[&[u8]]) -> Result<Reply, Refusal> {
        self.refresh();
        let mut command = Vec::new();
        wire::command(&mut command, words);
        // The workloads' reads must not wait for replicas.
        let is_write = !matches!(words.first().copied(), Some(b"GET" | b"LRANGE"));
        self.follow(self.map.owner(slot(key)).unwrap_or(self.home), &command, is_write, reply).await
    }

    async fn transaction(&mut self, key: &[u8], commands: &[&[&str]]) -> Result<Reply, Refusal> {
        self.refresh();
        let node = self.connect(self.map.owner(slot(key)).unwrap_or(self.home)).await?;
        let Some(wire) = &mut self.wires[node] else { return Err(NOT_SENT) };
        let ended = timeout(self.options.timeout, transact(wire, commands, self.options.wait)).await;
        let failed = match ended {
            // The slot has moved, and `lose` fetches the new slot map.
            Ok(Ok(Err(Refusal { why: FOLLOW, .. }))) => Refusal { why: "moved", may_have_happened: true },
            Ok(Ok(result)) => return result,
            Ok(Err(_)) => BROKEN,
            Err(_) => NO_ANSWER,
        };
        self.lose(node).await;
        Err(failed)
    }

    fn read_from_all(&mut self) {
        if !std::mem::replace(&mut self.reads_all, true) {
            self.wires.clear();
        }
    }
}

/// Sends a whole transaction in one write, and then waits for `replicas` replicas unless that is 0.
async fn transact(wire: &mut Wire, commands: &[&[&str]], replicas: u32) -> io::Result<Result<Reply, Refusal>> {
    wire::command(wire.out(), &[b"MULTI"]);
    for command in commands {
        let words: Vec<&[u8]> = command.iter().map(|word| word.as_bytes()).collect();
        wire::command(wire.out(), &words);
    }
    wire::command(wire.out(), &[b"EXEC"]);
    if replicas > 0 {
        wait(wire.out(), replicas);
    }
    let mut refused = None;
    for _ in 0..=commands.len() {
        let queued = wire.reply().await?;
        refused = refused.or(reply(wire, queued).err());
    }
    let frame = wire.reply().await?;
    let is_whole_error = refused.is_none() && matches!(frame, RangeFrame::Error(_));
    let mut result = refused.map_or_else(|| reply(wire, frame), Err);
    if replicas > 0 && !matches!(wire.reply().await?, RangeFrame::Integer(count) if count >= i64::from(replicas)) {
        result = result.and(Err(Refusal { why: "too few replicas", may_have_happened: true }));
    }
    // Only an error in place of the whole reply can mean that no command was applied.
    Ok(result.map_err(|error| Refusal { may_have_happened: error.may_have_happened || !is_whole_error, ..error }))
}

fn reply(wire: &Wire, frame: RangeFrame) -> Result<Reply, Refusal> {
    Ok(match frame {
        RangeFrame::Error(range) => return Err(refusal(wire.bytes(range), true)),
        RangeFrame::Null => Reply::Nil,
        RangeFrame::Integer(number) => Reply::Integer(number),
        RangeFrame::BulkString(range) | RangeFrame::SimpleString(range) => Reply::Text(wire.bytes(range).to_vec()),
        RangeFrame::Array(frames) => {
            Reply::List(frames.into_iter().map(|frame| reply(wire, frame)).collect::<Result<_, _>>()?)
        }
    })
}

/// Internal error label that marks a `MOVED` or `ASK` reply.
const FOLLOW: &str = "follow";

/// Parses `MOVED 7 host:port` or `ASK 7 host:port` into (is `ASK`, slot, address).
fn redirection(text: &str) -> Option<(bool, u16, String)> {
    let mut words = text.split(' ');
    let is_ask = match words.next()? {
        "MOVED" => false,
        "ASK" => true,
        _ => return None,
    };
    Some((is_ask, words.next()?.parse().ok()?, words.next()?.to_owned()))
}

fn wait(out: &mut Vec<u8>, replicas: u32) {
    let mut digits = [0; 10];
    let length = write_number(&mut digits, replicas);
    wire::command(out, &[b"WAIT", &digits[..length], b"1000"]);
}

/// Derives a starting `SCAN` cursor from a random number, so that workers scan different ranges.
///
/// Servers accept any number as a cursor. 49 bits cover Tidewater's default 1,024 partitions; a cursor beyond the last
/// partition returns nothing, and the scan restarts at 0.
fn first(drawn: u32) -> u64 {
    u64::from(drawn).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 15
}

/// Extracts the next cursor from a `SCAN` reply.
fn next(wire: &Wire, frame: &RangeFrame) -> Option<u64> {
    let RangeFrame::Array(parts) = frame else { return None };
    std::str::from_utf8(text(wire, parts.first()?)?).ok()?.parse().ok()
}

/// Appends `call` as a RESP command. Only scans use `cursor`.
fn encode(out: &mut Vec<u8>, call: &Call, cursor: Option<u64>) {
    let mut digits = [0; 10];
    let length = write_number(&mut digits, call.part);
    let part = &digits[..length];
    let key = call.key.as_bytes();
    let words: &[&[u8]] = match call.verb {
        Verb::Get | Verb::GetCounter => &[b"GET", key],
        Verb::Delete => &[b"DEL", key],
        Verb::Increment => &[b"INCR", key],
        Verb::Add => &[b"SADD", key, part],
        Verb::Remove => &[b"SREM", key, part],
        Verb::Members => &[b"SMEMBERS", key],
        Verb::Contains => &[b"SISMEMBER", key, part],
        Verb::GetField | Verb::GetFieldCounter => &[b"HGET", key, part],
        Verb::IncrementField => &[b"HINCRBY", key, part, b"1"],
        Verb::Scan => {
            let cursor = cursor.unwrap_or_else(|| first(call.number)).to_string();
            return wire::command(out, &[b"SCAN", cursor.as_bytes(), b"COUNT", part]);
        }
        Verb::Set => return with_value(out, call, &[b"SET", key]),
        Verb::SetField => return with_value(out, call, &[b"HSET", key, part]),
        // Unreachable in practice: the sibling workload is rejected for RESP before the run.
        Verb::Siblings | Verb::PutSibling => &[b"PING"],
    };
    wire::command(out, words);
}

/// Appends a command whose last argument is the call's value, generated directly into the buffer.
fn with_value(out: &mut Vec<u8>, call: &Call, words: &[&[u8]]) {
    header(out, b'*', words.len() + 1);
    for word in words {
        bulk(out, word);
    }
    header(out, b'$', call.value.length as usize);
    call.value.write(out);
    out.extend_from_slice(b"\r\n");
}

fn told(wire: &Wire, call: &Call, frame: RangeFrame) -> Result<Response, Refusal> {
    if let RangeFrame::Error(range) = frame {
        return Err(refusal(wire.bytes(range), !call.verb.is_read()));
    }
    let bytes = text(wire, &frame);
    Ok(match (call.verb, &frame) {
        (Verb::Get | Verb::GetField, _) => Response::Value(seen(call, bytes)),
        (Verb::GetCounter | Verb::GetFieldCounter, _) => Response::Sum(sum(bytes)),
        (Verb::Contains | Verb::Remove, RangeFrame::Integer(count)) => Response::There(*count > 0),
        (Verb::Members, RangeFrame::Array(frames)) => {
            let numbers: Vec<u32> = frames.iter().filter_map(|frame| number(text(wire, frame)?)).collect();
            let foreign = numbers.len() < frames.len();
            Response::Members(numbers, foreign)
        }
        (Verb::Scan, RangeFrame::Array(parts)) => match parts.get(1) {
            Some(RangeFrame::Array(keys)) => {
                Response::Keys(keys.iter().filter_map(|key| Name::parse(call.value.run, text(wire, key)?)).collect())
            }
            _ => return Err(Refusal { why: "an answer that does not fit", may_have_happened: false }),
        },
        (verb, _) if !verb.is_read() => Response::Done,
        _ => return Err(Refusal { why: "an answer that does not fit", may_have_happened: false }),
    })
}

fn text<'a>(wire: &'a Wire, frame: &RangeFrame) -> Option<&'a [u8]> {
    match frame {
        RangeFrame::BulkString(range) | RangeFrame::SimpleString(range) => Some(wire.bytes(*range)),
        _ => None,
    }
}

fn refusal(text: &[u8], is_write: bool) -> Refusal {
    let text = String::from_utf8_lossy(text);
    if redirection(&text).is_some() {
        return Refusal { why: FOLLOW, may_have_happened: false };
    }
    let word = text.split(' ').next().unwrap_or_default();
    let known = NOT_DONE.iter().find(|(known, _)| *known == word);
    let why = match known {
        Some((_, why)) => why,
        None => match word {
            "TIMEOUT" => "timeout",
            "STOREFAILED" => "store failed",
            "DISCONNECTED" => "disconnected",
            "STOPPING" => "stopping",
            _ => "refused",
        },
    };
    let may_have_happened = is_write && (known.is_none() || text.contains("may have happened"));
    Refusal { why, may_have_happened }
}

#[cfg(test)]
mod tests {
    use super::wire::tests::scripted;
    use super::*;
    use crate::load::values::Value;

    /// A `SCAN` reply with a cursor and one key.
    const PAGE: &str = "*2\r\n$5\r\n12345\r\n*1\r\n$11\r\nb00000001:2\r\n";

    fn call(verb: Verb) -> Call {
        let value = Value { run: 1, item: 2, sequence: 3, length: 16 };
        Call { verb, key: Name::of(1, 2), number: 2, part: 7, value, context: None }
    }

    #[test]
    fn redirections_are_read() {
        assert_eq!(redirection("MOVED 7 a:1"), Some((false, 7, "a:1".into())));
        assert_eq!(redirection("ASK 7 a:1"), Some((true, 7, "a:1".into())));
        assert_eq!(redirection("MOVED x a:1"), None);
        assert_eq!(redirection("ERR MOVED 7 a:1"), None);
    }

    #[test]
    fn a_write_may_have_happened_unless_the_server_says_that_it_has_not() {
        let of = |text: &str, verb: Verb| refusal(text.as_bytes(), !verb.is_read()).may_have_happened;
        assert!(!of("CLUSTERDOWN the cluster is down", Verb::Set));
        assert!(!of("NOREPLICAS needs 2", Verb::Set));
        assert!(of("NOREPLICAS needs 2 (it may have happened: read)", Verb::Set));
        assert!(of("TIMEOUT 1 of 2 answered", Verb::Increment));
        assert!(of("SOMETHING else", Verb::Set));
        assert!(!of("TIMEOUT 1 of 2 answered", Verb::Get));
    }

    #[test]
    fn values_are_written_in_place() {
        let mut out = Vec::new();
        encode(&mut out, &call(Verb::SetField), None);
        let mut expected = b"*4\r\n$4\r\nHSET\r\n$11\r\nb00000001:2\r\n$1\r\n7\r\n$16\r\n".to_vec();
        call(Verb::Set).value.write(&mut expected);
        expected.extend_from_slice(b"\r\n");
        assert_eq!(out, expected);
    }

    #[tokio::test]
    async fn send_to_a_stalled_server_times_out() {
        // The handle keeps the listener, so the next connection opens but is never read.
        let (address, _server) = scripted(&[&["-ERR there is no cluster\r\n"]]).await;
        let shared = Shared::open(&[address], false).await.expect("a server");
        let options = RespOptions { timeout: Duration::from_millis(200), wait: 0, greeting: None, greeting_all: None };
        let mut target = Resp::new(Arc::new(shared), Arc::new(options), 0);
        let mut large = call(Verb::Set);
        // Larger than both socket buffers together.
        large.value.length = 64 << 20;
        let mut answers = Vec::new();
        timeout(Duration::from_secs(20), target.call(&[large], &mut answers)).await.expect("it gives up");
        assert_eq!(answers[0].told, Err(BROKEN));
    }

    #[tokio::test]
    async fn an_error_inside_a_transaction_leaves_its_outcome_unknown() {
        const REPLIES: &[&str] = &[
            "+OK\r\n+QUEUED\r\n*1\r\n:1\r\n",
            "+OK\r\n+QUEUED\r\n-NOREPLICAS needs 2\r\n",
            "+OK\r\n+QUEUED\r\n*1\r\n-NOREPLICAS needs 2\r\n",
        ];
        let (address, _server) = scripted(&[REPLIES]).await;
        let options = RespOptions { timeout: Duration::from_secs(60), wait: 0, greeting: None, greeting_all: None };
        let mut target = Resp::new(Arc::new(Shared::pinned(&address)), Arc::new(options), 0);
        for expected in [Ok(Reply::List(vec![Reply::Integer(1)])), Err(false), Err(true)] {
            let result = target.transaction(b"k", &[&["INCR", "k"]]).await;
            assert_eq!(result.map_err(|refusal| refusal.may_have_happened), expected);
        }
    }

    #[tokio::test]
    async fn a_scan_goes_on_where_the_one_before_ended() {
        let (address, server) = scripted(&[&["-ERR there is no cluster\r\n"], &[PAGE, PAGE]]).await;
        let shared = Shared::open(&[address], false).await.expect("a server");
        let options = RespOptions { timeout: Duration::from_secs(10), wait: 0, greeting: None, greeting_all: None };
        let mut target = Resp::new(Arc::new(shared), Arc::new(options), 0);
        let mut answers = Vec::new();
        for _ in 0..2 {
            target.call(&[call(Verb::Scan)], &mut answers).await;
        }
        assert!(answers.iter().all(|answer| answer.told == Ok(Response::Keys(vec![2]))), "{answers:?}");
        let (asked, _) = server.await.expect("a server");
        assert!(asked[1].contains("SCAN") && !asked[1].contains("\r\n$1\r\n0\r\n"), "{asked:?}");
        assert!(asked[2].contains("SCAN\r\n$5\r\n12345\r\n"), "{asked:?}");
    }
}
