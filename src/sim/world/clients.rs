//! Simulated clients. Each runs one operation at a time, retries it on random nodes and records the outcome in the
//! history.

use super::events::Event;
use super::frontends::is_frontend_ticket;
use super::{Client, SLACK_US, TRIES_MAX, WALL_START_MS, World};
use crate::data::attempt;
use crate::data::consistency::Consistency;
use crate::data::id::OpId;
use crate::data::op::{Key, Op, Outcome, Request, Response};
use crate::node::coordinator::plan;
use crate::node::event::{ClientRequest, Event as Input};
use crate::sim::check::{availability, layouts};
use crate::sim::history::{Call, End};
use crate::sim::load;
use crate::sim::redis::is_redis;

/// The timeout of the final requests, which are sent after all faults have ended.
const FINAL_TIMEOUT_US: u64 = 500_000;

/// One attempt of a client operation, as the node that received it from the client saw it.
pub(super) struct Attempt {
    admitted_us: u64,
    /// The time after which the attempt must have no effect.
    deadline_us: u64,
    /// The epoch (revision of the cluster record) of the shard that accepted the attempt.
    epoch: u64,
    /// When the attempt started, every other node ignored messages from epochs (cluster record revisions) below this.
    settled: u64,
}

impl World {
    /// Records the requests among the inputs that node `at` handles now, and returns their tickets.
    pub(super) fn note_admitted(&mut self, at: usize, inputs: &[&Input]) -> Vec<u64> {
        let mut tickets = Vec::new();
        for input in inputs {
            let Input::Request(ClientRequest { ticket, request, sole, .. }) = input else { continue };
            if is_frontend_ticket(*ticket) {
                self.excuse_if_stale(at, self.partition_of(&request.key));
                continue;
            }
            // A Redis client has no deadline of its own: it waits until the node replies.
            let deadline_us = if *sole { u64::MAX } else { self.now_us + request.timeout_us };
            let partition = self.partition_of(&request.key);
            let others = (0..self.nodes.len()).filter(|other| *other != at);
            // A stopped node that has lost its disk will start without the record that it had.
            let has_record = |other: usize| {
                self.nodes[other].shard(partition).is_some()
                    || !self.ghost.forgot_since(other, self.nodes[other].started_us + 1)
            };
            let settled_at = |other| if has_record(other) { self.view_of_shard(other, partition).settled() } else { 0 };
            let settled = others.map(settled_at).min().unwrap_or(0);
            self.attempts.insert(*ticket, Attempt { admitted_us: self.now_us, deadline_us, epoch: u64::MAX, settled });
            self.excuse_if_stale(at, partition);
            tickets.push(*ticket);
        }
        tickets
    }

    /// Records `epoch` for the attempts with these tickets: the revision of the cluster record that their shard had at
    /// the end of the batch that accepted them.
    pub(super) fn note_epoch(&mut self, tickets: &[u64], epoch: u64) {
        // A serial command may outlast its epoch, because each round uses the current owners.
        for ticket in tickets.iter().filter(|ticket| !self.levels.is_serial(**ticket)) {
            self.attempts.entry(*ticket).and_modify(|attempt| attempt.epoch = epoch);
        }
    }

    /// Returns, for each client request that node `at` has accepted and not answered, the epoch (revision of the
    /// cluster record) in which it started.
    pub(crate) fn epochs_in_flight(&self, at: usize) -> impl Iterator<Item = u64> {
        self.nodes[at].pending_requests.keys().filter_map(|ticket| Some(self.attempts.get(ticket)?.epoch))
    }

    /// Records and checks the reply of node `at` to an attempt.
    pub(super) fn note_reply(&mut self, at: usize, ticket: u64, response: &Response) {
        let Some(attempt) = self.attempts.get_mut(&ticket) else { return };
        let (call, admitted_us) = (&self.history.calls[(ticket >> 8) as usize], attempt.admitted_us);
        attempt.deadline_us = attempt.deadline_us.min(self.now_us.max(admitted_us + call.request.timeout_us));
        let (settled, now_us) = (attempt.settled, self.now_us + self.nodes[at].mono_offset_us);
        self.nodes[at].budget.record_requests(now_us, 1, self.now_us - admitted_us);
        self.note_level_reply(at, ticket, admitted_us, response);
        let call = &self.history.calls[(ticket >> 8) as usize];
        if self.levels.is_serial(ticket) {
            return;
        }
        if response.result.is_ok()
            && let Err(message) = layouts::reply(self, at, call, &response.receipt, (admitted_us, settled))
        {
            return self.violate("layouts", message);
        }
        // A node may release a leased attempt early. The client's retry has no lease, and is checked.
        if let Err(error) = &response.result
            && !self.leases.contains_key(&ticket)
            && self.levels.terms(ticket).is_none()
            && (plan::needs(call.op()).may_run_twice() || !self.levels.has_fallback(ticket))
            && let Err(message) = availability::check(self, at, call, admitted_us, error)
        {
            self.violate("availability", message);
        }
    }

    /// The latest deadline among the attempts of a call; `None` if no attempt reached a coordinator.
    pub(crate) fn last_deadline_us(&self, call: usize) -> Option<u64> {
        let first = (call as u64) << 8;
        self.attempts.range(first..=first | 0xff).map(|(_, attempt)| attempt.deadline_us).max()
    }

    pub(super) fn begin_call(&mut self, client: usize) {
        let kinds: Vec<u8> = self.plan.kinds.iter().copied().filter(|kind| !is_redis(kind)).collect();
        let follow_up = self.clients[client].follow_up.take();
        let step = if follow_up.is_none() { self.draw_among_levels(client, &kinds) } else { None };
        let follow_up = follow_up.or_else(|| step.as_ref().map(|step| (step.key.clone(), step.op.clone())));
        if follow_up.is_none() && (kinds.is_empty() || !self.takes_load()) {
            return;
        }
        let number = self.history.calls.len();
        let wall_ms = WALL_START_MS + self.now_us / 1_000;
        let (key, op, read) = match follow_up {
            Some((key, op)) => (key, op, Vec::new()),
            None => load::draw(&mut self.load, &kinds, self.plan.keys, number, wall_ms, &self.clients[client].read),
        };
        let mut random = [0; 10];
        random[..8].copy_from_slice(&self.load.draw().to_be_bytes());
        random[8..].copy_from_slice(&(number as u16).to_be_bytes());
        let mut request = Request {
            key,
            op,
            consistency: load::consistency(&mut self.load, self.plan.replicas, self.plan.zones),
            timeout_us: *self.load.pick(&[100_000, 500_000, 2_000_000]),
            op_id: Some(OpId::new(wall_ms, random)),
            // Imitate a client that supplies its own operation ID with `TW.ID`.
            attempt: if random[0] % 4 == 0 { attempt::Attempt::Unmarked } else { attempt::Attempt::First },
            // An operation ID that is kept only in the log covers only retries that arrive before the log is trimmed.
            remember: self.load.chance(800_000) || self.plan.log_keep_us < 10_000_000,
            mixes: random[1] % 16 == 0,
            action: None,
            step_role: None,
        };
        step.iter().for_each(|step| self.levels.adapt(number, step, &mut request));
        // The rate-limiter idiom relies on reads and writes that intersect.
        if request.key.bytes.starts_with(b"l") {
            request.consistency = Consistency::default();
            request.timeout_us = 2_000_000;
        }
        // The node chooses the operation ID, as for a Redis client, so the request cannot be retried.
        let sole = !request.remember && !request.is_read();
        self.history.calls.push(Call { sole, read, ..Call::new(client, request, self.now_us) });
        self.clients[client].call = Some(number);
        self.send_try(number);
    }

    /// Sends one request to a node from a new client, without retries. Returns the operation's index in the history.
    pub fn ask(&mut self, node: usize, key: Key, op: Op) -> usize {
        let (number, client) = (self.history.calls.len(), self.clients.len());
        let mut random = [0; 10];
        random[..8].copy_from_slice(&(number as u64).to_be_bytes());
        self.levels.note_final(number, &key);
        let request = Request {
            timeout_us: FINAL_TIMEOUT_US,
            op_id: Some(OpId::new(self.true_ms(), random)),
            attempt: attempt::Attempt::marked(op.is_read()),
            mixes: true,
            ..Request::new(key, op)
        };
        self.history.calls.push(Call { tries: TRIES_MAX, ..Call::new(client, request, self.now_us) });
        self.clients.push(Client { call: Some(number), ..Client::default() });
        self.send_to(node, number);
        number
    }

    pub(super) fn send_try(&mut self, call: usize) {
        let mut node = self.load.below(self.nodes.len() as u64) as usize;
        // Most clients know the current layout.
        if self.changes_layout() && self.load.chance(900_000) {
            let members = self.members();
            node = *self.load.pick(&members);
        }
        if self.plan.is_timed() {
            node = self.owner_to_try(&self.history.calls[call], self.history.calls[call].tries);
        }
        let held = &mut self.history.calls[call];
        held.tries += 1;
        held.given_up = false;
        // A timed call has a link already, and finds a dead node only by its silence.
        if !self.nodes[node].is_running() && !self.plan.is_timed() {
            // The connection is refused, so this attempt is never sent.
            return self.try_again(call);
        }
        self.send_to(node, call);
    }

    fn send_to(&mut self, node: usize, call: usize) {
        let held = &mut self.history.calls[call];
        let (tries, sole) = (held.tries, held.sole);
        let mut request = held.request.clone();
        if request.is_unmarked() && !sole && !request.is_read() {
            if held.feigns_unknown_attempt() {
                (request.attempt, request.mixes) = (attempt::Attempt::AfterUnknown, false);
            }
        } else {
            request.attempt = attempt::Attempt::marked(!held.was_sent && request.attempt != attempt::Attempt::Retry);
            if held.maybe && !request.is_read() {
                request.repeat_after_unknown();
            }
        }
        self.ghost.ledger.sent_us.insert(held.op_id(), self.now_us);
        // Any later attempt is a retry of one that may have taken effect.
        held.was_sent = true;
        request.timeout_us = held.request.timeout_us;
        let ticket = ((call as u64) << 8) | u64::from(tries);
        let wait = self.net.between(50, 500);
        let timeout_us = request.timeout_us;
        self.trace.line(|| format!("{:>10} call {call} try {tries} to {node} {request:?}", self.now_us));
        if let Some(level) = self.levels.calls.get_mut(&call) {
            level.sent_us = self.now_us;
            self.trace.line(|| format!("{:>10} call {call} has {:?}", self.now_us, level.terms));
        }
        let process = self.nodes[node].process;
        let at_us = self.nodes[node].paused_until.max(self.now_us + wait);
        let slow_us = if self.nodes[node].slow_until > self.now_us { 100_000 } else { 0 };
        self.nodes[node].pending_requests.insert(ticket, at_us + timeout_us + SLACK_US + slow_us);
        let terms = self.complete_request(ticket, &mut request);
        let input = Input::Request(ClientRequest { ticket, request, terms, sole });
        self.after(wait, Event::Input { to: node, process, input });
        self.after(timeout_us + 100_000, Event::GiveUp { ticket });
        self.grant_lease(node, ticket);
    }

    /// Returns the operation whose current attempt has this ticket, if its client is still waiting.
    pub(super) fn waiting_for(&self, ticket: u64) -> Option<usize> {
        let call = (ticket >> 8) as usize;
        let held = &self.history.calls[call];
        (held.end == End::Open && !held.given_up && u64::from(held.tries) == ticket & 0xff).then_some(call)
    }

    pub(super) fn take_answer(&mut self, ticket: u64, response: Response) {
        let Some(call) = self.waiting_for(ticket) else { return };
        if !self.take_proof(ticket, &response) {
            return self.give_up(ticket);
        }
        let held = &mut self.history.calls[call];
        match response.result {
            Ok(reply) => {
                if matches!(held.op(), Op::SiblingsGet | Op::SiblingsPut { .. }) {
                    load::remember(&mut self.clients[held.client].read, &held.request.key, &reply);
                }
                let wall_ms = WALL_START_MS + self.now_us / 1_000;
                let follow_up = load::follow_up(&mut self.load, &held.request.key, &reply, wall_ms);
                self.clients[held.client].follow_up = follow_up.map(|op| (held.request.key.clone(), op));
                held.reply = Some(reply);
                held.receipt = Some(response.receipt);
                self.end_call(call, End::Acked);
            }
            Err(error) => {
                // Otherwise the timer of this attempt could start a second retry.
                (held.refused, held.given_up) = (Some(error.clone()), true);
                held.maybe |= error.outcome() == Outcome::Unknown;
                let name = format!("refused_{}", error.word().to_ascii_lowercase());
                self.count(&name, 1);
                if error.retryable() {
                    self.try_again(call);
                } else {
                    self.end_failed(call);
                }
            }
        }
    }

    pub(super) fn give_up(&mut self, ticket: u64) {
        if let Some(call) = self.waiting_for(ticket) {
            let held = &mut self.history.calls[call];
            (held.maybe, held.given_up) = (true, true);
            self.count("calls_unanswered", 1);
            self.try_again(call);
        }
    }

    pub(super) fn try_again(&mut self, call: usize) {
        let held = &self.history.calls[call];
        if self.plan.is_timed() && held.tries < TRIES_MAX {
            self.after(1_000, Event::Try { call });
        } else if !(held.sole && held.was_sent) && held.tries < TRIES_MAX && self.load.chance(850_000) {
            let wait = self.load.between(1_000, 200_000);
            self.after(wait, Event::Try { call });
        } else {
            self.end_failed(call);
        }
    }

    pub(super) fn end_failed(&mut self, call: usize) {
        let end = if self.history.calls[call].maybe { End::Unknown } else { End::NotApplied };
        self.end_call(call, end);
    }

    pub(super) fn end_call(&mut self, call: usize, end: End) {
        let now_us = self.now_us;
        let held = &mut self.history.calls[call];
        held.end = end;
        if end != End::Unknown {
            held.ended_us = now_us;
        }
        let client = held.client;
        self.clients[client].call = None;
        self.trace.line(|| format!("{now_us:>10} call {call} ends: {end:?}"));
        self.count(
            match end {
                End::Acked => "calls_acked",
                End::NotApplied => "calls_not_applied",
                _ => "calls_unknown",
            },
            1,
        );
        if self.plan.is_timed() {
            return self.check_timed_call(call);
        }
        let rest_us = if self.levels.is_scripted(Some(client)) { 500 } else { self.plan.rest_us };
        let rest = self.load.below(rest_us);
        self.after(rest, Event::Client { client });
    }
}
