//! The requests of a native client, which may retry an operation at another node.

use crate::data::attempt::Attempt;
use crate::data::consistency::Level;
use crate::data::op::RequestError;
use crate::node::tests::*;

impl Cluster {
    /// Returns the first attempt of an operation. Its ID derives from the time and the next ticket.
    pub fn first_attempt(&self, key: &str, op: Op) -> Request {
        let op_id = Some(OpId::new(self.now.wall_ms, [(self.requests + 1) as u8; 10]));
        Request { op_id, ..Request::new(Key::new(key.to_owned()), op) }
    }

    /// Sends a request without waiting for its answer. `sole` is true if the client never sends it to another node.
    pub fn post(&mut self, node: usize, request: Request, sole: bool) -> RequestTicket {
        self.requests += 1;
        self.deliver(node, Event::Request(ClientRequest { ticket: self.requests, request, terms: None, sole }));
        self.requests
    }

    /// Skips a millisecond and sends a first attempt.
    pub fn post_op(&mut self, node: usize, op: Op) -> RequestTicket {
        self.skip_ms(1);
        self.post(node, self.first_attempt("k", op), false)
    }

    /// Sends one attempt of an operation. `fresh` marks the first attempt.
    pub fn post_attempt(&mut self, node: usize, op: Op, op_id: OpId, fresh: bool) -> RequestTicket {
        self.post(
            node,
            Request { op_id: Some(op_id), attempt: Attempt::marked(fresh), ..self.first_attempt("k", op) },
            false,
        )
    }

    /// Sends a request with a client-chosen operation ID, without marking it as the first attempt.
    pub fn post_with_id(&mut self, node: usize, level: Level, op: Op, op_id: OpId) -> RequestTicket {
        let consistency = Consistency { read: level, write: level, ..Consistency::default() };
        let request = Request { op_id: Some(op_id), consistency, ..self.first_attempt("k", op) };
        self.post(node, Request { attempt: Attempt::Unmarked, remember: true, ..request }, false)
    }

    /// Sends a request at level `one` whose operation ID is half a second old, as if it had waited in a queue.
    pub fn post_late(&mut self, node: usize, op: Op, sole: bool) -> RequestTicket {
        let op_id = Some(OpId::new(self.now.wall_ms - 500, [(self.requests + 1) as u8; 10]));
        self.post(node, Request { op_id, consistency: Consistency::ONE, ..self.first_attempt("k", op) }, sole)
    }

    pub fn response(&self, ticket: RequestTicket) -> Option<&Response> {
        self.answers.get(&ticket).map(|(response, _)| response)
    }

    #[track_caller]
    fn take_response(&mut self, ticket: RequestTicket) -> Response {
        self.answers.remove(&ticket).expect("the request is answered").0
    }

    /// Takes the result of a request that must have been answered.
    #[track_caller]
    pub fn result(&mut self, ticket: RequestTicket) -> Result<Reply, RequestError> {
        self.take_response(ticket).result
    }

    #[track_caller]
    pub fn await_response(&mut self, ticket: RequestTicket) -> Response {
        self.pass_until(|cluster| cluster.answers.contains_key(&ticket));
        self.take_response(ticket)
    }

    /// Sends a first attempt and awaits its answer.
    pub fn ask(&mut self, node: usize, op: Op) -> Response {
        self.ask_with(node, Consistency::default(), op)
    }

    pub fn ask_with(&mut self, node: usize, consistency: Consistency, op: Op) -> Response {
        self.ask_about(node, "k", consistency, op)
    }

    pub fn ask_about(&mut self, node: usize, key: &str, consistency: Consistency, op: Op) -> Response {
        self.skip_ms(1);
        let ticket = self.post(node, Request { consistency, ..self.first_attempt(key, op) }, false);
        self.await_response(ticket)
    }

    pub fn ask_with_id(&mut self, node: usize, op: Op, op_id: OpId) -> Response {
        let ticket = self.post_with_id(node, Level::Quorum, op, op_id);
        self.await_response(ticket)
    }

    /// Sends a request that must be answered without time passing.
    #[track_caller]
    pub fn ask_now(&mut self, node: usize, op: Op) -> Response {
        let ticket = self.post_op(node, op);
        self.take_response(ticket)
    }

    /// Sends a retry of an operation and awaits its answer.
    pub fn retry(&mut self, node: usize, op: Op, op_id: OpId) -> Response {
        let ticket = self.post_attempt(node, op, op_id, false);
        self.await_response(ticket)
    }

    /// Reads without time passing. Returns `None` if the read is unanswered or too few owners are available.
    pub fn read(&mut self, node: usize, level: Level, op: Op) -> Option<Reply> {
        let consistency = Consistency { read: level, ..Consistency::default() };
        let ticket = self.post(node, Request { op_id: None, consistency, ..self.first_attempt("k", op) }, false);
        match self.answers.remove(&ticket)?.0.result {
            Err(RequestError::Unavailable { .. }) => None,
            result => Some(result.unwrap()),
        }
    }

    /// Runs a write that must succeed.
    #[track_caller]
    pub fn write(&mut self, node: usize, key: &str, op: Op) {
        self.ask_about(node, key, Consistency::default(), op).result.expect(key);
    }
}
