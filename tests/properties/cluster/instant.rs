//! Requests and faults whose messages arrive instantly, unless a field of the cluster loses or delays them.

use std::sync::Arc;

use tidewater::data::consistency::{Consistency, Level};
use tidewater::data::id::{NodeId, OpId, Partition, StoreId};
use tidewater::data::op::{Op, Reply, Request, RequestError, Response, ScanPage, ScanRequest};
use tidewater::node::io::Input;
use tidewater::wire::message::{Body, Fence, PeerMessage};

use super::{Cluster, Envelope, ids};

impl Cluster {
    /// Delivers an input and all messages that follow from it. Returns the responses to clients.
    pub(super) fn send(&mut self, to: NodeId, input: impl Into<Option<Input>>) -> Vec<Response> {
        self.turn(self.index_of(to), input.into());
        self.settle()
    }

    /// Delivers the messages that are not held back, newest first, and takes the responses to clients.
    fn settle(&mut self) -> Vec<Response> {
        let delayed = self.delay_acks_to.map(|node| self.index_of(node));
        let is_held = |one: &Envelope| Some(one.to) == delayed && matches!(one.message.body, Body::ReplicateAck { .. });
        while let Some(position) = self.in_flight.iter().rposition(|envelope| !is_held(envelope)) {
            self.deliver_at(position);
        }
        self.answers.drain(..).map(|(_, response)| response).collect()
    }

    /// Delivers the acknowledgements that were held back.
    pub fn release(&mut self) -> Vec<Response> {
        self.delay_acks_to = None;
        self.settle()
    }

    /// Advances time by 50 ms and returns the responses to clients.
    pub fn tick(&mut self) -> Vec<Response> {
        self.tick_after(50)
    }

    pub(super) fn tick_after(&mut self, ms: u64) -> Vec<Response> {
        self.advance_ms(ms);
        let nodes: Vec<NodeId> = self.nodes.keys().rev().copied().collect();
        nodes.into_iter().flat_map(|node| self.send(node, None)).collect()
    }

    /// Advances time by this many seconds.
    pub fn advance(&mut self, seconds: u32) {
        (0..seconds * 20).for_each(|_| drop(self.tick()));
    }

    fn ask(&mut self, node: NodeId, request: Request, sole: bool) -> Vec<Response> {
        let ticket = self.ticket();
        self.send(node, Input::Request { ticket, request, sole })
    }

    fn await_answer(&mut self, mut answers: Vec<Response>) -> Response {
        for _ in 0..100 {
            if let Some(answer) = answers.pop() {
                return answer;
            }
            answers = self.tick();
        }
        panic!("no answer in 5 seconds")
    }

    /// Sends a request and advances time until it is answered.
    pub fn run(&mut self, node: NodeId, op: Op) -> Response {
        self.run_with(node, Consistency::default(), op)
    }

    /// Like [`Self::run`], with the given consistency.
    pub fn run_with(&mut self, node: NodeId, consistency: Consistency, op: Op) -> Response {
        self.run_on_key(node, "k", consistency, op)
    }

    /// Like [`Self::run_with`], on the given key.
    pub fn run_on_key(&mut self, node: NodeId, key: &str, consistency: Consistency, op: Op) -> Response {
        self.advance_ms(1);
        let answers = self.ask(node, Request { consistency, ..self.request(key, op) }, false);
        self.await_answer(answers)
    }

    /// Runs a request that may add a second data type to the key, as an import does.
    pub fn run_mixing_types(&mut self, node: NodeId, op: Op) -> Response {
        let answers = self.ask(node, Request { mixes: true, ..self.request("k", op) }, false);
        self.await_answer(answers)
    }

    /// Sends a request that must be answered without time passing.
    pub fn run_now(&mut self, node: NodeId, op: Op) -> Response {
        let mut answers = self.submit(node, op);
        assert_eq!(answers.len(), 1, "answered at once");
        answers.remove(0)
    }

    /// Sends a request. The result is empty if the coordinator is still waiting for other nodes.
    pub fn submit(&mut self, node: NodeId, op: Op) -> Vec<Response> {
        self.advance_ms(1);
        self.ask(node, self.request("k", op), false)
    }

    /// Like [`Self::submit`], for one attempt of an operation. `fresh` marks the first attempt.
    pub fn submit_attempt(&mut self, node: NodeId, op: Op, op_id: OpId, fresh: bool) -> Vec<Response> {
        self.ask(node, Request { op_id: Some(op_id), fresh, ..self.request("k", op) }, false)
    }

    /// Sends a retry of an operation and advances time until it is answered.
    pub fn retry(&mut self, node: NodeId, op: Op, op_id: OpId) -> Response {
        let answers = self.submit_attempt(node, op, op_id, false);
        self.await_answer(answers)
    }

    /// Sends a request with a client-chosen operation ID, without marking it as the first attempt.
    pub fn submit_with_id(&mut self, node: NodeId, level: Level, op: Op, op_id: OpId) -> Vec<Response> {
        let consistency = Consistency { read: level, write: level, ..Consistency::default() };
        let request = Request { op_id: Some(op_id), consistency, ..self.request("k", op) };
        self.ask(node, Request { fresh: false, remember: true, alike: true, ..request }, false)
    }

    pub fn run_with_id(&mut self, node: NodeId, op: Op, op_id: OpId) -> Response {
        let answers = self.submit_with_id(node, Level::Quorum, op, op_id);
        self.await_answer(answers)
    }

    /// Sends a request at level `one` whose operation ID is half a second old, as if it had waited in a queue.
    pub fn submit_late(&mut self, node: NodeId, op: Op, sole: bool) -> Vec<Response> {
        let op_id = Some(OpId::new(self.now.wall_ms - 500, [(self.next + 1) as u8; 10]));
        let consistency = Consistency { read: Level::Count(1), write: Level::Count(1), ..Consistency::default() };
        self.ask(node, Request { op_id, consistency, ..self.request("k", op) }, sole)
    }

    /// Reads without advancing time. Returns `None` if the read is unanswered or too few owners are available.
    pub fn read(&mut self, node: NodeId, level: Level, op: Op) -> Option<Reply> {
        let consistency = Consistency { read: level, ..Consistency::default() };
        match self.ask(node, Request { op_id: None, consistency, ..self.request("k", op) }, false).pop()?.result {
            Err(RequestError::Unavailable { .. }) => None,
            answer => Some(answer.unwrap()),
        }
    }

    /// Writes to the key `name` and asserts that the write succeeds.
    pub fn write(&mut self, node: NodeId, name: &str, op: Op) {
        assert!(self.run_on_key(node, name, Consistency::default(), op).result.is_ok(), "{name} is written");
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
        let ticket = self.ticket();
        self.send(node, Input::Scan { ticket, scan });
        while self.pages.is_empty() {
            self.tick();
        }
        self.pages.remove(0)
    }

    /// Partitions these nodes from all others and updates their views accordingly.
    pub fn cut_off(&mut self, nodes: &[NodeId]) {
        self.unreachable = ids(&self.view.layout).into_iter().filter(|of| !nodes.contains(of)).collect();
        let view = nodes.iter().fold(self.view.clone(), |view, node| view.with_up(*node, true));
        nodes.iter().for_each(|node| drop(self.send(*node, Input::View(Arc::new(view.clone())))));
    }

    pub fn heal(&mut self) {
        self.unreachable.clear();
        let view = self.view.all_up();
        ids(&self.view.layout).into_iter().for_each(|node| drop(self.send(node, Input::View(Arc::new(view.clone())))));
    }

    /// Makes every other node mark this one as down and fence it.
    pub fn fence(&mut self, node: NodeId) {
        for other in ids(&self.view.layout).into_iter().filter(|other| *other != node) {
            self.set_liveness(other, node, false);
            let fences = vec![Fence { node, store: StoreId::default() }];
            let message = PeerMessage { partition: Partition(0), body: Body::Fences { fences } };
            self.send(other, Input::Message { from: other, message });
        }
    }

    /// Makes `node` see `other` as up or down, and makes `other` reachable or unreachable to match.
    pub fn set_liveness(&mut self, node: NodeId, other: NodeId, up: bool) {
        self.unreachable.retain(|unreachable| *unreachable != other);
        self.unreachable.extend((!up).then_some(other));
        let view = self.view.all_up();
        self.send(node, Input::View(Arc::new(view.with_up(other, up))));
    }
}
