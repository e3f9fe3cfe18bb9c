//! A test harness: shards with in-memory stores whose messages are delivered instantly. Time advances only on request.
//!
//! Requests use the key `k` unless a method takes a key.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use tidewater::data::clock::Now;
use tidewater::data::consistency::{Consistency, Level};
use tidewater::data::id::{Incarnation, NodeId, OpId, Partition, StoreId};
use tidewater::data::op::{Key, Op, Reply, Request, RequestError, Response, ScanPage, ScanRequest};
use tidewater::node::io::{Input, ShardOptions};
use tidewater::node::replica::Turn;
use tidewater::node::shard::{Shard, run_turn};
use tidewater::ring::layout::{Layout, Member};
use tidewater::ring::view::View;
use tidewater::storage::{MemoryStore, Space, Storage};
use tidewater::wire::codec;
use tidewater::wire::message::{Body, Fence, PeerMessage};
use tidewater::wire::status::{KeyStatus, ScrubStatus};

/// The time at which every test starts.
pub const START: Now = Now { wall_ms: 1_800_000_000_000, mono_us: 10_000_000 };
/// How long the nodes run before [`START`], in milliseconds, so that they finish bootstrapping.
const BOOTSTRAP_MS: u64 = 3_000;

pub struct Node {
    pub shard: Shard,
    pub store: MemoryStore,
}

/// Starts an empty, bootstrapped node for each member of the layout. Every node sees all others as up.
pub fn nodes(layout: &Arc<Layout>, now: Now) -> BTreeMap<NodeId, Node> {
    nodes_with(layout, now, usize::MAX, u64::MAX)
}

/// Like [`nodes`], with limits on the size of messages and of stored hints.
fn nodes_with(layout: &Arc<Layout>, now: Now, message_bytes_max: usize, hint_bytes_max: u64) -> BTreeMap<NodeId, Node> {
    let view = Arc::new(layout.members.iter().fold(View::new(layout.clone()), |view, of| view.with_up(of.id, true)));
    let before = |ms: u64| Now { wall_ms: now.wall_ms - ms, mono_us: now.mono_us - ms * 1_000 };
    let start = |(at, member): (usize, &Member)| {
        let store = MemoryStore::default();
        let mut turn = Turn::new(&store as &dyn tidewater::storage::Storage);
        let options = ShardOptions::new(member.id);
        let page_bytes = options.page_bytes.min(message_bytes_max / 2);
        let options = ShardOptions { message_bytes_max, page_bytes, hint_bytes_max, ..options };
        let began = before(BOOTSTRAP_MS);
        let shard = Shard::start(options, view.clone(), Incarnation(at as u64 + 1), began, &mut turn).unwrap();
        drop(turn);
        (member.id, Node { shard, store })
    };
    let mut nodes: BTreeMap<NodeId, Node> = layout.members.iter().enumerate().map(start).collect();
    for ms in (0..BOOTSTRAP_MS).rev().step_by(50) {
        let mut waiting: Vec<(NodeId, Option<Input>)> = nodes.keys().map(|node| (*node, None)).collect();
        while let Some((to, input)) = waiting.pop() {
            let Node { shard, store } = nodes.get_mut(&to).unwrap();
            let sends = run_turn(shard, before(ms), store, input).unwrap().sends;
            waiting
                .extend(sends.into_iter().map(|(node, _, message)| (node, Some(Input::Message { from: to, message }))));
        }
    }
    nodes
}

/// Starts a node with an empty store that has not bootstrapped, as after a disk loss.
pub fn wiped(layout: &Arc<Layout>, node: NodeId, incarnation: Incarnation, now: Now) -> Node {
    let view = layout.members.iter().fold(View::new(layout.clone()), |view, of| view.with_up(of.id, true));
    let store = MemoryStore::default();
    let mut turn = Turn::new(&store as &dyn tidewater::storage::Storage);
    let shard = Shard::start(ShardOptions::new(node), Arc::new(view), incarnation, now, &mut turn).unwrap();
    drop(turn);
    Node { shard, store }
}

/// A cluster whose messages arrive instantly, unless one of the public fields injects a fault.
pub struct Cluster {
    nodes: BTreeMap<NodeId, Node>,
    /// Messages to these nodes are lost.
    pub unreachable: Vec<NodeId>,
    /// Writes, repairs and log pages to this node are lost. All other messages reach it.
    pub lagging: Option<NodeId>,
    /// Write acknowledgements to this node are held back until [`Cluster::release`].
    pub delay_acks_to: Option<NodeId>,
    held: Vec<(NodeId, Option<Input>)>,
    /// A node whose wall clock is ahead, and by how many milliseconds.
    pub ahead: Option<(NodeId, u64)>,
    pub now: Now,
    /// Larger messages are lost.
    message_bytes_max: usize,
    next: u64,
    /// The node that is scrubbing, the rows that it has compared, and the most of them in one batch.
    scrubbed: Option<(NodeId, u64, u64)>,
    pages: Vec<Result<ScanPage, RequestError>>,
}

impl Cluster {
    pub fn new(layout: &Arc<Layout>) -> Self {
        Self::with_messages_of(layout, usize::MAX / 2)
    }

    /// Creates a cluster whose nodes limit messages to `bytes_max`, and whose network drops messages over twice that
    /// size.
    pub fn with_messages_of(layout: &Arc<Layout>, bytes_max: usize) -> Self {
        Self::with(layout, bytes_max, u64::MAX)
    }

    /// Creates a cluster whose nodes store at most `bytes_max` bytes of hints.
    pub fn with_hints_of(layout: &Arc<Layout>, bytes_max: u64) -> Self {
        Self::with(layout, usize::MAX / 2, bytes_max)
    }

    fn with(layout: &Arc<Layout>, bytes_max: usize, hint_bytes_max: u64) -> Self {
        let now = START;
        let nodes = nodes_with(layout, now, bytes_max, hint_bytes_max);
        Self {
            nodes,
            unreachable: Vec::new(),
            lagging: None,
            delay_acks_to: None,
            held: Vec::new(),
            ahead: None,
            now,
            message_bytes_max: 2 * bytes_max,
            next: 0,
            scrubbed: None,
            pages: Vec::new(),
        }
    }

    /// Delivers an input and all messages that follow from it. Returns the responses to clients.
    fn deliver(&mut self, to: NodeId, input: Input) -> Vec<Response> {
        self.deliver_all(vec![(to, Some(input))])
    }

    /// Like [`Self::deliver`] for several inputs. An input of `None` only runs the node's due timers.
    fn deliver_all(&mut self, mut waiting: Vec<(NodeId, Option<Input>)>) -> Vec<Response> {
        let mut answers = Vec::new();
        while let Some((to, input)) = waiting.pop() {
            let node = self.nodes.get_mut(&to).unwrap();
            let ahead_ms = self.ahead.filter(|(ahead, _)| *ahead == to).map_or(0, |(_, ahead_ms)| ahead_ms);
            let now = Now { wall_ms: self.now.wall_ms + ahead_ms, ..self.now };
            let out = run_turn(&mut node.shard, now, &node.store, input).unwrap();
            if let Some((_, rows, at_once)) = self.scrubbed.as_mut().filter(|(scrubbing, ..)| *scrubbing == to) {
                let before = std::mem::replace(rows, node.shard.status().scrub.rows);
                *at_once = rows.saturating_sub(before).max(*at_once);
            }
            self.pages.extend(out.pages.into_iter().map(|(_, page)| page));
            answers.extend(out.replies.into_iter().map(|(_, response)| response));
            let carries_data =
                |body: &Body| matches!(body, Body::Replicate { .. } | Body::Repair { .. } | Body::PullReply { .. });
            let sends = out.sends.into_iter().filter(|(node, _, message)| {
                !(self.unreachable.contains(node)
                    || self.lagging == Some(*node) && carries_data(&message.body)
                    || self.message_bytes_max < usize::MAX - 1 && codec::encode(message).len() > self.message_bytes_max)
            });
            for (node, _, message) in sends {
                let held = self.delay_acks_to == Some(node) && matches!(message.body, Body::ReplicateAck { .. });
                let waiting = if held { &mut self.held } else { &mut waiting };
                waiting.push((node, Some(Input::Message { from: to, message })));
            }
        }
        answers
    }

    /// Delivers the acknowledgements that were held back.
    pub fn release(&mut self) -> Vec<Response> {
        self.delay_acks_to = None;
        let held = std::mem::take(&mut self.held);
        self.deliver_all(held)
    }

    /// Sends a request and advances time until it is answered.
    pub fn run(&mut self, node: NodeId, op: Op) -> Response {
        let answers = self.submit(node, op);
        self.answer(answers)
    }

    fn answer(&mut self, mut answers: Vec<Response>) -> Response {
        for _ in 0..100 {
            if let Some(answer) = answers.pop() {
                return answer;
            }
            answers = self.tick();
        }
        panic!("no answer in 5 seconds")
    }

    /// Runs a request that may add a second data type to the key, as an import does.
    pub fn run_mixing_types(&mut self, node: NodeId, op: Op) -> Response {
        self.next += 1;
        let op_id = Some(OpId::new(self.now.wall_ms, [self.next as u8; 10]));
        let request = Request { op_id, mixes: true, ..Request::new(Key::new(Bytes::from_static(b"k")), op) };
        let answers = self.deliver(node, Input::Request { ticket: self.next, request, sole: false });
        self.answer(answers)
    }

    /// Advances time by 50 ms and returns the responses to clients.
    pub fn tick(&mut self) -> Vec<Response> {
        self.now.mono_us += 50_000;
        self.now.wall_ms += 50;
        let all = self.nodes.keys().map(|node| (*node, None)).collect();
        self.deliver_all(all)
    }

    /// Sends a request that must be answered without time passing.
    pub fn run_now(&mut self, node: NodeId, op: Op) -> Response {
        let mut answers = self.submit(node, op);
        assert_eq!(answers.len(), 1, "answered at once");
        answers.remove(0)
    }

    /// Sends a request. The result is empty if the coordinator is still waiting for other nodes.
    pub fn submit(&mut self, node: NodeId, op: Op) -> Vec<Response> {
        self.next += 1;
        self.now.mono_us += 1_000;
        self.now.wall_ms += 1;
        let fresh = Request::new(Key::new(Bytes::from_static(b"k")), op);
        let request = Request { op_id: Some(OpId::new(self.now.wall_ms, [self.next as u8; 10])), fresh: true, ..fresh };
        self.deliver(node, Input::Request { ticket: self.next, request, sole: false })
    }

    /// Like [`Self::submit`], for one attempt of an operation. `fresh` marks the first attempt.
    pub fn submit_attempt(&mut self, node: NodeId, op: Op, op_id: OpId, fresh: bool) -> Vec<Response> {
        self.next += 1;
        let request = Request { op_id: Some(op_id), fresh, ..Request::new(Key::new(Bytes::from_static(b"k")), op) };
        self.deliver(node, Input::Request { ticket: self.next, request, sole: false })
    }

    /// Sends a request with a client-chosen operation ID, without marking it as the first attempt.
    pub fn submit_with_id(&mut self, node: NodeId, level: Level, op: Op, op_id: OpId) -> Vec<Response> {
        self.next += 1;
        let request = Request::new(Key::new(Bytes::from_static(b"k")), op);
        let consistency = Consistency { read: level, write: level, ..request.consistency };
        let request = Request { op_id: Some(op_id), consistency, fresh: false, remember: true, alike: true, ..request };
        self.deliver(node, Input::Request { ticket: self.next, request, sole: false })
    }

    pub fn run_with_id(&mut self, node: NodeId, op: Op, op_id: OpId) -> Response {
        let answers = self.submit_with_id(node, Level::Quorum, op, op_id);
        self.answer(answers)
    }

    /// Like [`Self::run`], with the given consistency.
    pub fn run_with(&mut self, node: NodeId, consistency: Consistency, op: Op) -> Response {
        self.run_on_key(node, "k", consistency, op)
    }

    /// Like [`Self::run_with`], on the given key.
    pub fn run_on_key(&mut self, node: NodeId, key: &str, consistency: Consistency, op: Op) -> Response {
        self.next += 1;
        self.now.mono_us += 1_000;
        self.now.wall_ms += 1;
        let fresh = Request::new(Key::new(key.to_string()), op);
        let op_id = Some(OpId::new(self.now.wall_ms, [self.next as u8; 10]));
        let request = Request { op_id, consistency, fresh: true, ..fresh };
        let answers = self.deliver(node, Input::Request { ticket: self.next, request, sole: false });
        self.answer(answers)
    }

    /// Returns the number and total bytes of the hints that a node stores.
    pub fn hints(&self, node: NodeId) -> (u64, u64) {
        let status = self.nodes[&node].shard.status();
        (status.hints, status.hint_bytes)
    }

    /// Returns the number of rows that a node stores for the key, up to the limit of `Shard::explain`.
    pub fn rows(&mut self, node: NodeId) -> usize {
        self.explain(node, "k").rows.len()
    }

    /// Returns a node's local state for a key.
    pub fn explain(&mut self, node: NodeId, key: &str) -> KeyStatus {
        let Node { shard, store } = self.nodes.get_mut(&node).unwrap();
        let turn = Turn::new(store as &dyn Storage);
        shard.explain(self.now, &Key::new(key.to_string()), &turn).unwrap()
    }

    /// Runs a scrub on a node. Returns its result and the largest number of rows compared in one batch.
    pub fn scrub(&mut self, node: NodeId) -> (ScrubStatus, u64) {
        self.scrubbed = Some((node, 0, 0));
        self.deliver(node, Input::Scrub);
        for _ in 0..1_200 {
            let report = self.nodes[&node].shard.status().scrub;
            if let Some((.., rows_at_once)) = self.scrubbed.take_if(|_| !report.running) {
                return (report, rows_at_once);
            }
            self.tick();
        }
        panic!("the scrub did not finish in a minute")
    }

    /// Deletes a node's last rows from its store without the shard noticing.
    pub fn damage(&mut self, node: NodeId, rows: usize) {
        let store = &self.nodes[&node].store;
        let mut turn = Turn::new(store as &dyn Storage);
        let mut held = Vec::new();
        let mut visit = |at: &[u8], _: &[u8]| {
            held.push(at.to_vec());
            true
        };
        turn.scan(Space::Rows, &[], &[u8::MAX], &mut visit).unwrap();
        held.into_iter().rev().take(rows).for_each(|at| turn.delete(Space::Rows, at));
        let batch = turn.into_batch();
        store.commit(&batch, false).unwrap();
    }

    /// Sends a retry of an operation and advances time until it is answered.
    pub fn retry(&mut self, node: NodeId, op: Op, op_id: OpId) -> Response {
        let answers = self.submit_attempt(node, op, op_id, false);
        self.answer(answers)
    }

    /// Advances time by this many seconds.
    pub fn advance(&mut self, seconds: u32) {
        (0..seconds * 20).for_each(|_| drop(self.tick()));
    }

    /// Sends a request at level `one` whose operation ID is half a second old, as if it had waited in a queue.
    pub fn submit_late(&mut self, node: NodeId, op: Op, sole: bool) -> Vec<Response> {
        self.next += 1;
        let op_id = OpId::new(self.now.wall_ms - 500, [self.next as u8; 10]);
        let consistency = Consistency { read: Level::Count(1), write: Level::Count(1), ..Consistency::default() };
        let fresh = Request::new(Key::new(Bytes::from_static(b"k")), op);
        let request = Request { op_id: Some(op_id), consistency, ..fresh };
        self.deliver(node, Input::Request { ticket: self.next, request, sole })
    }

    /// Reads without advancing time. Returns `None` if the read is unanswered or too few owners are available.
    pub fn read(&mut self, node: NodeId, level: Level, op: Op) -> Option<Reply> {
        self.next += 1;
        let fresh = Request::new(Key::new(Bytes::from_static(b"k")), op);
        let request = Request { consistency: Consistency { read: level, ..fresh.consistency }, ..fresh };
        let mut answers = self.deliver(node, Input::Request { ticket: self.next, request, sole: false });
        match answers.pop()?.result {
            Err(RequestError::Unavailable { .. }) => None,
            answer => Some(answer.unwrap()),
        }
    }

    /// Writes to the key `name` and asserts that the write succeeds.
    pub fn write(&mut self, node: NodeId, name: &str, op: Op) {
        self.next += 1;
        self.now.mono_us += 1_000;
        self.now.wall_ms += 1;
        let op_id = OpId::new(self.now.wall_ms, [self.next as u8; 10]);
        let request = Request { op_id: Some(op_id), ..Request::new(Key::new(name.to_string()), op) };
        let mut answers = self.deliver(node, Input::Request { ticket: self.next, request, sole: false });
        while answers.is_empty() {
            answers = self.tick();
        }
        assert!(answers.remove(0).result.is_ok(), "{name} is written");
    }

    /// Scans all keys through `node`. Returns their names and the number of pages.
    pub fn scan(&mut self, node: NodeId, limit: u32) -> (Vec<String>, usize) {
        let mut names = Vec::new();
        let (mut partition, mut after, mut pages) = (0, None, 0);
        while partition < 8 {
            let partition_id = Partition(partition);
            let scan = ScanRequest { partition: partition_id, after, limit, timeout_us: 2_000_000, majority: false };
            let page = self.scan_page(node, scan).expect("a page");
            names.extend(page.keys.iter().map(|(key, _)| String::from_utf8_lossy(&key.bytes).into_owned()));
            after = page.next;
            partition += u16::from(after.is_none());
            pages += 1;
        }
        (names, pages)
    }

    pub fn scan_page(&mut self, node: NodeId, scan: ScanRequest) -> Result<ScanPage, RequestError> {
        self.next += 1;
        self.deliver(node, Input::Scan { ticket: self.next, scan });
        while self.pages.is_empty() {
            self.tick();
        }
        self.pages.remove(0)
    }

    /// Restarts a node with an empty store.
    pub fn wipe(&mut self, layout: &Arc<Layout>, node: NodeId) {
        self.nodes.insert(node, wiped(layout, node, Incarnation(self.next + 1_000), self.now));
    }

    /// Partitions these nodes from all others and updates their views accordingly.
    pub fn cut_off(&mut self, layout: &Arc<Layout>, nodes: &[NodeId]) {
        self.unreachable = layout.members.iter().map(|of| of.id).filter(|of| !nodes.contains(of)).collect();
        let view = nodes.iter().fold(View::new(layout.clone()), |view, node| view.with_up(*node, true));
        nodes.iter().for_each(|node| drop(self.deliver(*node, Input::View(Arc::new(view.clone())))));
    }

    pub fn heal(&mut self, layout: &Arc<Layout>) {
        self.unreachable.clear();
        let view = layout.members.iter().fold(View::new(layout.clone()), |view, of| view.with_up(of.id, true));
        layout.members.iter().for_each(|of| drop(self.deliver(of.id, Input::View(Arc::new(view.clone())))));
    }

    /// Makes every other node mark this one as down and fence it.
    pub fn fence(&mut self, layout: &Arc<Layout>, node: NodeId) {
        for other in layout.members.iter().map(|of| of.id).filter(|other| *other != node) {
            self.set_liveness(layout, other, node, false);
            let fences = vec![Fence { node, store: StoreId::default() }];
            let message = PeerMessage { partition: Partition(0), body: Body::Fences { fences } };
            self.deliver(other, Input::Message { from: other, message });
        }
    }

    /// Makes `node` see `other` as up or down, and makes `other` reachable or unreachable to match.
    pub fn set_liveness(&mut self, layout: &Arc<Layout>, node: NodeId, other: NodeId, up: bool) {
        self.unreachable.retain(|unreachable| *unreachable != other);
        self.unreachable.extend((!up).then_some(other));
        let view = layout.members.iter().fold(View::new(layout.clone()), |view, of| view.with_up(of.id, true));
        self.deliver(node, Input::View(Arc::new(view.with_up(other, up))));
    }
}

pub fn layout(names: &[&str], replicas: u8) -> Arc<Layout> {
    let member = |name: &str| Member {
        id: NodeId::from_name(name),
        name: name.into(),
        zone: "z".into(),
        weight: 1,
        quic: format!("{name}:1"),
        resp: format!("{name}:2"),
        http: format!("{name}:3"),
    };
    let members = names.iter().map(|name| member(name)).collect();
    Arc::new(Layout { version: 1, parent: 0, replicas, partitions: 8, members })
}

/// Like [`layout`], with each member in the zone named by the first letter of its name.
pub fn layout_of_zones(names: &[&str], replicas: u8) -> Arc<Layout> {
    let mut layout = Arc::unwrap_or_clone(layout(names, replicas));
    layout.members.iter_mut().for_each(|member| member.zone = member.name[..1].into());
    Arc::new(layout)
}
