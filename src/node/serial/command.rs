//! A serial command between its arrival at this node and its answer.

use std::collections::BTreeSet;

use super::SerialContext;
use crate::data::consistency::{Ack, Consistency, Level, Receipt};
use crate::data::id::{NodeId, Partition};
use crate::data::op::{Key, Outcome, Request, RequestError, Response};
use crate::data::terms::{Proof, UnitAction, UnitStep};
use crate::data::token::SessionToken;
use crate::node::coordinator::quorum::Quorum;
use crate::node::effects::Effects;
use crate::node::io::RequestTicket;
use crate::node::session::after_serial;
use crate::wire::levels::LevelBody;
use crate::wire::message::Ticket;
use crate::wire::serial::{Answer, SerialBody, Task};

/// The recipient of a command's answer.
pub(super) enum Origin {
    /// A client of this node. It has a session or wants an age only if a policy has made its request serial.
    Client {
        ticket: RequestTicket,
        session: Option<SessionToken>,
        reports_age: bool,
    },
    Peer {
        node: NodeId,
        ticket: Ticket,
    },
    /// This node's voter, which needs no answer.
    Voter,
}

pub(super) struct Command {
    pub origin: Origin,
    pub partition: Partition,
    pub task: Task,
    /// The time from which the command's sender counts TTLs, by the sender's clock.
    pub sender_ms: u64,
    started_us: u64,
    pub deadline_us: u64,
    /// The nodes that have passed the command on, beginning with the one that received it from the client.
    pub path: Vec<NodeId>,
    /// The nodes that have refused the forwarded command or left it unanswered. `refusal` is the latest of their
    /// errors.
    pub refusers: Vec<NodeId>,
    pub refusal: Option<RequestError>,
    /// True once the command may take effect even if this node gives up on it.
    pub is_in_doubt: bool,
    /// The ticket of the first forwarded attempt that this node has stopped awaiting.
    pub abandoned: Option<Ticket>,
    /// The number of rounds that the local leader had begun when it queued the command.
    pub rounds_before: u64,
}

/// Returns true for an error that says "not applied", and has no position in the partition's order. No stored reply then
/// keeps another attempt of the command from running.
pub(super) fn is_refusal(answer: &Answer) -> bool {
    answer.place.is_none() && answer.response.result.as_ref().is_err_and(|error| error.outcome() != Outcome::Unknown)
}

fn in_doubt(refusal: RequestError) -> RequestError {
    match refusal {
        RequestError::Unavailable { needed, reachable: got, missing }
        | RequestError::Timeout { needed, got, missing, .. } => {
            RequestError::Timeout { needed, got, missing, mutation: true }
        }
        error if error.lacks_earlier_attempt() => error,
        error => RequestError::Timeout { needed: 0, got: 0, missing: vec![error.to_string()], mutation: true },
    }
}

impl Command {
    pub fn new(cx: &SerialContext, origin: Origin, partition: Partition, task: Task, timeout_us: u64) -> Self {
        Self {
            origin,
            partition,
            sender_ms: super::time::sender_time_ms(&task, cx.now.wall_ms),
            task,
            started_us: cx.now.mono_us,
            deadline_us: cx.now.mono_us + timeout_us.min(cx.options.settle_us),
            path: Vec::new(),
            refusers: Vec::new(),
            refusal: None,
            is_in_doubt: false,
            abandoned: None,
            rounds_before: 0,
        }
    }

    pub fn timeout_us(&self) -> u64 {
        self.deadline_us.saturating_sub(self.started_us)
    }

    pub fn request(&self) -> Option<&Request> {
        match &self.task {
            Task::Single(call) | Task::Step(call, _) => Some(&call.request),
            Task::Settle => None,
        }
    }

    /// Returns true if the command can change replicas.
    pub fn writes(&self) -> bool {
        match &self.task {
            Task::Single(call) => !call.request.is_read(),
            Task::Step(_, step) => step.action == UnitAction::Commit,
            Task::Settle => false,
        }
    }

    /// Returns true if the command must be refused when disk space is low.
    pub fn asks_for_room(&self) -> bool {
        self.request().is_some_and(|request| request.asks_for_room())
    }

    /// Returns true if the command may be sent again although an earlier attempt may have run. A second `Begin` could
    /// reopen a unit without its first writes, so no step of a unit qualifies.
    pub fn is_repeatable(&self) -> bool {
        match &self.task {
            Task::Single(call) => call.stores_reply || call.request.is_read(),
            Task::Step(..) => false,
            Task::Settle => true,
        }
    }

    /// Returns the ID of the unit of which the command is a step.
    pub fn unit(&self) -> Option<u64> {
        if let Task::Step(_, step) = &self.task { Some(step.unit) } else { None }
    }

    /// Returns true for the steps of a unit that follow `Begin`.
    pub fn continues_unit(&self) -> bool {
        matches!(&self.task, Task::Step(_, UnitStep { action, .. }) if !matches!(action, UnitAction::Begin(_)))
    }

    /// Returns true if the command must also see the plain writes that a majority of the owners has acknowledged.
    pub fn sees_plain_writes(&self) -> bool {
        self.request().is_some_and(|request| request.consistency.read != Level::Count(1))
    }

    /// Returns the acknowledgements that the write's own options ask for, if `acks` do not satisfy them. Options such as
    /// `WRITE all` and `ZONES` can ask for more than a majority.
    pub fn unmet_level(&self, cx: &SerialContext, acks: &[Ack]) -> Option<u8> {
        let consistency = self.request().filter(|_| self.writes())?.consistency;
        // A majority must stay sufficient for clients whose own zone has lost its owners.
        let widen = |level| if level == Level::LocalQuorum { Level::Quorum } else { level };
        let (write, durable) = (widen(consistency.write), consistency.durable.map(widen));
        let owners = cx.view.owners(self.partition).map(|node| (node, cx.view.zone_of(node))).collect();
        let quorum = Quorum::write(&Consistency { write, durable, ..consistency }, owners, 0);
        (!quorum.met(&acks.iter().map(|ack| (ack.node, ack.clone())).collect())).then(|| quorum.needed())
    }

    /// Returns true if a successful write needs a proposal even if it has changed nothing. Only a majority is known to have the
    /// earlier positions, whereas each voter of the next proposal has fsynced them.
    pub fn confirms_state(&self, cx: &SerialContext, answer: &Answer) -> bool {
        self.writes()
            && answer.response.result.is_ok()
            && self.request().is_some_and(|request| request.consistency.exceeds_majority(cx.view.layout.replicas))
    }

    pub fn has_expired(&self, cx: &SerialContext) -> bool {
        cx.now.mono_us >= self.deadline_us
    }

    /// Makes the command expire if its client is among those that have disconnected.
    pub fn cancel_if_among(&mut self, tickets: &BTreeSet<RequestTicket>) {
        if matches!(&self.origin, Origin::Client { ticket, .. } if tickets.contains(ticket)) {
            self.deadline_us = 0;
        }
    }

    /// Returns the ticket and key of a command from a client of this node.
    pub fn client_request(&self) -> Option<(RequestTicket, &Key)> {
        match (&self.origin, &self.task) {
            (Origin::Client { ticket, .. }, Task::Single(call) | Task::Step(call, _)) => {
                Some((*ticket, &call.request.key))
            }
            _ => None,
        }
    }

    pub fn fail(self, cx: &mut SerialContext, error: RequestError) {
        let response = Response { result: Err(error), receipt: Receipt::default() };
        self.conclude(cx, Answer { response, place: None }, &[]);
    }

    /// Answers the command as its coordinator. `acks` lists the voters on which the answer rests. A refusal becomes an
    /// unknown outcome if an earlier attempt may still take effect.
    pub fn conclude(self, cx: &mut SerialContext, mut answer: Answer, acks: &[Ack]) {
        if self.is_in_doubt && is_refusal(&answer) {
            answer.response =
                Response { result: answer.response.result.map_err(in_doubt), receipt: Receipt::default() };
        }
        let has_answered = |node: &NodeId| acks.iter().any(|ack| ack.node == *node);
        answer.response.receipt = Receipt {
            coordinator: Some(cx.options.me),
            layout: cx.view.layout.version,
            acks: acks.to_vec(),
            needed: self
                .unmet_level(cx, &[])
                .filter(|_| !answer.response.receipt.unchanged || self.confirms_state(cx, &answer))
                .unwrap_or(0)
                .max(cx.majority()),
            missing: cx.view.owners(self.partition).filter(|node| !has_answered(node)).collect(),
            took_us: cx.now.mono_us.saturating_sub(self.started_us),
            ..answer.response.receipt
        };
        self.pass_back(cx, answer);
    }

    /// Sends a complete answer to the command's sender.
    pub fn pass_back(mut self, cx: &mut SerialContext, answer: Answer) {
        // A token must never name a position that may not be chosen.
        let is_final = !matches!(&self.task, Task::Step(_, step) if step.action != UnitAction::Commit);
        let mut proof = None;
        if let (Origin::Client { session, reports_age, .. }, Some(place)) = (&mut self.origin, answer.place) {
            let extend = |token| if is_final { after_serial(token, cx.view, self.partition, place) } else { token };
            proof = Some(Proof {
                position: Some(place.position),
                time_ms: Some(place.time_ms),
                age_ms: reports_age.then_some(0),
                session: session.take().map(extend),
                policy: None,
            });
        }
        self.deliver(cx.out, answer, proof);
    }

    /// Fails the command with exactly this error, without using the shard's state.
    pub fn abandon(self, out: &mut Effects, error: RequestError) {
        let response = Response { result: Err(error), receipt: Receipt::default() };
        self.deliver(out, Answer { response, place: None }, None);
    }

    fn deliver(self, out: &mut Effects, answer: Answer, proof: Option<Proof>) {
        match self.origin {
            Origin::Client { ticket, .. } => out.answer(ticket, answer.response, proof),
            Origin::Peer { node, ticket } => {
                let body = LevelBody::Serial(SerialBody::Answer { ticket, answer: Box::new(answer) });
                out.send_level(node, self.partition, body);
            }
            Origin::Voter => {}
        }
    }
}
