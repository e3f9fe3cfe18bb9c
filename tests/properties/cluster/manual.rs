//! Requests whose messages the test delivers one by one. These methods name a node by its index in [`Cluster::ids`].

use tidewater::data::consistency::{Consistency, Level};
use tidewater::data::id::OpId;
use tidewater::data::op::{Op, Reply, Request, RequestError, Response};
use tidewater::node::io::Input;
use tidewater::wire::message::{Body, PeerMessage};

use super::{Cluster, Envelope, three_nodes};

fn is_request_traffic(PeerMessage { body, .. }: &PeerMessage) -> bool {
    matches!(body, Body::Replicate { .. } | Body::ReplicateAck { .. } | Body::Repair { .. })
        || matches!(body, Body::Read { .. } | Body::ReadReply { .. } | Body::Forward { .. } | Body::ForwardReply { .. })
        // A probe and its answer.
        || matches!(body, Body::AskTallied { op_ids, .. } if op_ids.is_empty())
        || matches!(body, Body::Tallied { .. })
}

impl Cluster {
    /// Starts three owners whose network loses anti-entropy and other background messages.
    pub fn requests_only() -> Self {
        Self { carries: Box::new(is_request_traffic), ..three_nodes().0 }
    }

    /// Delivers the messages that match the predicate, in order, including matching ones that they trigger.
    pub fn deliver(&mut self, comes: impl Fn(&Envelope) -> bool) {
        while let Some(at) = self.in_flight.iter().position(&comes) {
            self.deliver_at(at);
        }
    }

    /// Starts an operation, or retries the one with the ID `first_try`. Returns the ticket and the operation ID.
    pub fn attempt(&mut self, at: usize, key: &str, level: Level, op: Op, first_try: Option<OpId>) -> (u64, OpId) {
        self.advance_ms(1);
        let first = self.request(key, op);
        let request = Request { op_id: first_try.or(first.op_id), fresh: first_try.is_none(), ..first };
        (self.coordinate(at, level, request.clone(), false), request.op_id.unwrap())
    }

    /// Sends a request as a Redis client does: its operation ID is never sent to another node.
    pub fn start_sole(&mut self, at: usize, op: Op) -> u64 {
        self.advance_ms(1);
        self.coordinate(at, Level::Quorum, self.request("k", op), true)
    }

    fn coordinate(&mut self, at: usize, level: Level, request: Request, sole: bool) -> u64 {
        let ticket = self.ticket();
        let read = if level == Level::All { Level::Quorum } else { level };
        // With one zone the two levels need the same replies, but `LocalQuorum` does not forward additions.
        let write = if level == Level::Quorum && !self.orders_additions { Level::LocalQuorum } else { level };
        let request = Request { consistency: Consistency { read, write, ..request.consistency }, ..request };
        let is_removal = matches!(request.op, Op::Delete | Op::SetRemove { .. } | Op::HashRemove { .. });
        let input = if is_removal && at != 0 && !self.orders_additions {
            // A node always coordinates a request that was forwarded to it.
            let partition = self.view.partition_of(&request.key.bytes);
            let message = PeerMessage { partition, body: Body::Forward { ticket, request } };
            Input::Message { from: self.ids[at], message }
        } else {
            Input::Request { ticket, request, sole }
        };
        self.turn(at, Some(input));
        ticket
    }

    pub fn start(&mut self, at: usize, level: Level, op: Op) -> u64 {
        self.attempt(at, "k", level, op, None).0
    }

    /// Runs a quorum request to completion. Writes to the node `misses` are lost.
    pub fn finish(&mut self, at: usize, op: Op, misses: Option<usize>) -> Result<Reply, RequestError> {
        let ticket = self.start(at, Level::Quorum, op);
        self.deliver_except(|envelope| {
            Some(envelope.to) == misses && matches!(envelope.message.body, Body::Replicate { .. })
        });
        self.in_flight.clear();
        self.answer(ticket)
    }

    /// Delivers the next message of a random link. Each link stays in FIFO order.
    pub fn deliver_random(&mut self, below: &mut impl FnMut(usize) -> usize) {
        if !self.in_flight.is_empty() {
            let Envelope { from, to, .. } = self.in_flight[below(self.in_flight.len())];
            let first = self.in_flight.iter().position(|envelope| (envelope.from, envelope.to) == (from, to)).unwrap();
            self.deliver_at(first);
        }
    }

    /// Like [`Self::deliver_random`], but four times out of five avoids the node `slow` if another message is in
    /// flight.
    pub fn deliver_random_with_slow(&mut self, slow: usize, below: &mut impl FnMut(usize) -> usize) {
        let waits = std::mem::take(&mut self.in_flight);
        let is_held = |envelope: &Envelope| envelope.to == slow;
        let (held, free): (Vec<_>, Vec<_>) = waits.into_iter().partition(is_held);
        let (now, later) = if free.is_empty() || below(5) == 0 { (held, free) } else { (free, held) };
        self.in_flight = now;
        self.deliver_random(below);
        self.in_flight.extend(later);
    }

    pub fn deliver_except(&mut self, stays: impl Fn(&Envelope) -> bool) {
        self.deliver(|envelope| !stays(envelope));
    }

    /// Delivers only the messages between these two nodes, for 400 ms.
    pub fn deliver_between(&mut self, one: usize, two: usize) {
        for _ in 0..8 {
            self.deliver(|envelope| [one, two].contains(&envelope.from) && [one, two].contains(&envelope.to));
            self.advance_ms(50);
            self.turn(one, None);
        }
    }

    pub fn response(&self, ticket: u64) -> Option<&Response> {
        self.answers.iter().find(|(of, _)| *of == ticket).map(|(_, response)| response)
    }

    pub fn answer(&mut self, ticket: u64) -> Result<Reply, RequestError> {
        self.answers.extract_if(.., |(of, _)| *of == ticket).last().expect("answered").1.result
    }

    pub fn assert_reads_everywhere(&mut self, op: &Op, expected: &Reply) {
        for at in 0..3 {
            assert_eq!(self.finish(at, op.clone(), None).as_ref(), Ok(expected), "at {at}");
        }
    }
}
