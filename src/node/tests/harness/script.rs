//! Requests whose messages stay in `Cluster::in_flight` until the test delivers, reorders or drops them.

use crate::data::attempt::Attempt;
use crate::data::consistency::Level;
use crate::data::op::RequestError;
use crate::node::tests::*;
use crate::wire::message::PeerMessage;

impl Cluster {
    /// Starts three owners whose network holds the messages of requests and read repairs, and loses all others.
    pub fn scripted() -> Self {
        let loses =
            |it: &Envelope| it.traffic == Traffic::Background && !matches!(it.body(), Some(Body::Repair { .. }));
        Self { holds: |_| true, loses, ..Self::in_sync(3) }
    }

    /// Delivers a message about the partition of `k` that the node `from` has not sent.
    pub fn inject(&mut self, from: usize, to: usize, body: Body) {
        let message = PeerMessage { partition: self.view.partition_of(b"k"), body }.into();
        self.deliver(
            to,
            self.arrival(Envelope { from, to, epoch: self.view.epoch(), traffic: Traffic::Foreground, message }),
        );
    }

    /// Delivers the message at this position of `in_flight`.
    pub fn deliver_at(&mut self, position: usize) {
        let envelope = self.in_flight.remove(position);
        self.deliver(envelope.to, self.arrival(envelope));
    }

    /// Delivers the messages that match the predicate, in order, including matching ones that they trigger.
    pub fn deliver_if(&mut self, comes: impl Fn(&Envelope) -> bool) {
        while let Some(position) = self.in_flight.iter().position(&comes) {
            self.deliver_at(position);
        }
    }

    pub fn deliver_except(&mut self, stays: impl Fn(&Envelope) -> bool) {
        self.deliver_if(|envelope| !stays(envelope));
    }

    pub fn deliver_all(&mut self) {
        self.deliver_if(|_| true);
    }

    /// Delivers the rounds and their replies. A coordinator whose copy they do not confirm then asks for rows.
    pub fn deliver_rounds(&mut self) {
        self.deliver_if(|it| it.body().is_none() && (it.is_read() || it.is_read_reply()));
    }

    /// Delivers only the messages between these two nodes, for 400 ms.
    pub fn deliver_between(&mut self, one: usize, two: usize) {
        for _ in 0..8 {
            self.deliver_if(|envelope| [one, two].contains(&envelope.from) && [one, two].contains(&envelope.to));
            self.skip_ms(50);
            self.deliver(one, None);
        }
    }

    /// Delivers the held messages, newest first, and holds no further ones.
    pub fn release(&mut self) {
        self.holds = |_| false;
        (0..self.in_flight.len()).rev().for_each(|position| self.deliver_at(position));
    }

    /// Starts an operation, or retries the one with the ID `first_try`. Returns the ticket and the operation ID.
    ///
    /// The node coordinates even a removal, or an addition to a key with a TTL, as it does while the first owner is unreachable.
    pub fn attempt(
        &mut self,
        node: usize,
        key: &str,
        level: Level,
        op: Op,
        first_try: Option<OpId>,
    ) -> (RequestTicket, OpId) {
        self.skip_ms(1);
        let first = self.first_attempt(key, op);
        let op_id = first_try.or(first.op_id).unwrap();
        let read = if level == Level::All { Level::Quorum } else { level };
        // With one zone the two levels need the same replies, but `LocalQuorum` does not forward additions.
        let write = if level == Level::Quorum { Level::LocalQuorum } else { level };
        let consistency = Consistency { read, write, ..first.consistency };
        let request =
            Request { op_id: Some(op_id), attempt: Attempt::marked(first_try.is_none()), consistency, ..first };
        if node == 0 || !matches!(request.op, Op::Delete | Op::SetRemove { .. } | Op::HashRemove { .. }) {
            return (self.post(node, request, false), op_id);
        }
        // A node always coordinates a request that was forwarded to it.
        self.requests += 1;
        self.inject(node, node, Body::Forward { ticket: self.requests, request, extra: None });
        (self.requests, op_id)
    }

    pub fn start(&mut self, node: usize, level: Level, op: Op) -> RequestTicket {
        self.attempt(node, "k", level, op, None).0
    }

    /// Runs a quorum request to completion. Writes to the node `misses` are lost.
    #[track_caller]
    pub fn finish(&mut self, node: usize, op: Op, misses: Option<usize>) -> Result<Reply, RequestError> {
        let ticket = self.start(node, Level::Quorum, op);
        self.deliver_except(|envelope| Some(envelope.to) == misses && envelope.is_write());
        self.in_flight.clear();
        self.result(ticket)
    }

    #[track_caller]
    pub fn assert_reads_everywhere(&mut self, op: &Op, expected: &Reply) {
        for node in 0..3 {
            assert_eq!(self.finish(node, op.clone(), None).as_ref(), Ok(expected), "at {node}");
        }
    }
}
