//! The clients of `sim::level_load`: they send terms and keep session tokens.
//!
//! Each request is a call in the history. `Call` cannot grow, so its terms and its proof are kept here.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::World;
use crate::data::id::{OpId, Partition};
use crate::data::op::{Key, Op, Reply, Request, RequestError, Response};
use crate::data::terms::{Proof, Terms, TermsError};
use crate::data::token::SessionToken;
use crate::node::policies::{self, Sources};
use crate::ring::view::View;
use crate::sim::check::proofs;
use crate::sim::check::votes::Votes;
use crate::sim::exemption::Exemption;
use crate::sim::level_load::{self, PlannedRequest, SERIAL_KEYS, Script};
use crate::sim::load;
use crate::sim::policy_load::{self, Wish};
use crate::sim::random::Random;
use crate::sim::stream_load;

/// The rate, in parts per million, at which the reply to a write is lost on its way to the client.
const LOST_REPLY_PPM: u32 = 50_000;

/// The parts of a call that the history has no field for.
#[derive(Clone, Debug, Default)]
pub(crate) struct LevelCall {
    pub terms: Terms,
    /// Set if the call leaves options to its key's policy, or has a fallback level.
    pub wish: Option<Wish>,
    /// True if the terms or a policy make the call serial.
    pub is_serial: bool,
    /// The number of sessions that the client had ended before the call.
    pub session: u64,
    /// The time of the latest attempt.
    pub sent_us: u64,
    /// The first answer that any node sent, which the client may not have received.
    pub first: Option<Evaluated>,
    /// The answer that the client received.
    pub answer: Option<Evaluated>,
}

/// The result of a command that ran, as opposed to a failure of the cluster.
#[derive(Clone, Debug)]
pub(crate) struct Evaluated {
    pub result: Result<Reply, RequestError>,
    pub unchanged: bool,
    pub proof: Proof,
    pub at_us: u64,
}

#[derive(Default)]
struct LevelClient {
    script: VecDeque<PlannedRequest>,
    /// The client's latest call, if it belongs to the current script.
    previous: Option<usize>,
    read: BTreeMap<Key, Reply>,
    token: SessionToken,
    session: u64,
}

/// The simulator's state for serial commands, bounded staleness and sessions.
pub(crate) struct Levels {
    pub calls: BTreeMap<usize, LevelCall>,
    pub votes: Votes,
    /// The serial writes of the workload whose replies report a change.
    pub serial_writes: BTreeSet<OpId>,
    /// The proofs of the replies that are on their way, by ticket.
    pub(super) proofs: BTreeMap<u64, Proof>,
    /// The tickets of the replies that the checkers take for lost, because they come from [outside](World::is_from_outside).
    void: BTreeSet<u64>,
    /// In some runs, the number of entries beyond which a session token folds.
    pub(super) token_entries: Option<usize>,
    /// The earliest time of the next fault that is aimed at a leader.
    pub(super) ambush_us: u64,
    pub(super) net: Random,
    load: Random,
    clients: BTreeMap<usize, LevelClient>,
    has_policies: bool,
}

impl Levels {
    pub(super) fn new(mut random: Random) -> Self {
        Self {
            calls: BTreeMap::new(),
            votes: Votes::default(),
            serial_writes: BTreeSet::new(),
            proofs: BTreeMap::new(),
            void: BTreeSet::new(),
            token_entries: random.chance(400_000).then_some(1),
            ambush_us: random.between(500_000, 3_000_000),
            net: random.fork("net"),
            load: random.fork("load"),
            clients: BTreeMap::new(),
            has_policies: false,
        }
    }

    /// Returns the terms of the attempt with this ticket, unless it has none.
    pub(super) fn terms(&self, ticket: u64) -> Option<&Terms> {
        Some(&self.calls.get(&((ticket >> 8) as usize))?.terms).filter(|terms| **terms != Terms::default())
    }

    pub(super) fn has_fallback(&self, ticket: u64) -> bool {
        self.calls.get(&((ticket >> 8) as usize)).and_then(|call| call.wish?.fallback).is_some()
    }

    pub(super) fn is_serial(&self, ticket: u64) -> bool {
        self.calls.get(&((ticket >> 8) as usize)).is_some_and(|call| call.is_serial)
    }

    /// Returns true if some client, or the given one, is in the middle of a script.
    pub(super) fn is_scripted(&self, client: Option<usize>) -> bool {
        self.clients.iter().any(|(one, held)| client.is_none_or(|client| client == *one) && !held.script.is_empty())
    }

    /// Makes a final request serial if the workload's requests for its key were.
    pub(super) fn note_final(&mut self, call: usize, key: &Key) {
        if key.bytes.first().is_some_and(|kind| SERIAL_KEYS.contains(kind) || *kind == b'U') {
            let terms = Terms { serial: Some(true), ..Terms::default() };
            self.calls.insert(call, LevelCall { terms, is_serial: true, ..LevelCall::default() });
        }
    }

    /// Gives a request the options of its step.
    pub(super) fn adapt(&mut self, call: usize, step: &PlannedRequest, request: &mut Request) {
        (request.consistency, request.mixes) = (step.consistency, false);
        if self.calls[&call].is_serial {
            request.remember = self.load.chance(500_000);
            request.timeout_us = *self.load.pick(&[500_000, 2_000_000]);
        }
    }
}

impl World {
    /// Returns a client's next request in a run with levels. Returns `None` in other runs, and once the workload is over.
    pub(super) fn draw_among_levels(&mut self, client: usize, kinds: &[u8]) -> Option<PlannedRequest> {
        if !kinds.iter().any(u8::is_ascii_uppercase) {
            return None;
        }
        let mut held = self.levels.clients.remove(&client).unwrap_or_default();
        if held.previous.is_some_and(|call| self.levels.calls[&call].answer.is_none()) {
            held.script.clear();
        }
        if held.script.is_empty() && self.takes_load() {
            held.script = self.draw_script(&held, kinds).into();
        }
        let mut step = held.script.pop_front()?;
        let (has_policies, random) = (!self.changes_layout(), &mut self.levels.load);
        let wish = policy_load::is_on(&self.plan)
            .then(|| policy_load::draw_wish(random, &self.plan, has_policies, &mut step))
            .flatten();
        let mut terms = step.terms.clone();
        terms.session = terms.session.map(|_| held.token.clone());
        let (number, is_serial) =
            (self.history.calls.len(), terms.serial.unwrap_or(self.placement().is_serial(&step.key)));
        let call = LevelCall { terms, wish, is_serial, session: held.session, ..LevelCall::default() };
        self.levels.calls.insert(number, call);
        self.levels.clients.insert(client, LevelClient { previous: Some(number), ..held });
        Some(step)
    }

    fn draw_script(&mut self, client: &LevelClient, kinds: &[u8]) -> Vec<PlannedRequest> {
        self.levels.has_policies = self.levels.has_policies || self.all_have_policies();
        let (number, wall_ms, plan) = (self.history.calls.len(), self.true_ms(), &self.plan);
        let (random, has_policies) = (&mut self.levels.load, self.levels.has_policies);
        let kind = match *random.pick(kinds) {
            b'F' => *random.pick(policy_load::OWN_KEYS),
            kind => kind,
        };
        if kind.is_ascii_uppercase() {
            return Script { random, plan, number, wall_ms, read: &client.read, has_policies }.draw(kind);
        }
        let (key, op, _) = load::draw(random, &[kind], plan.keys, number, wall_ms, &BTreeMap::new());
        let op = if op == Op::DeleteRest && number.is_multiple_of(3) { Op::FinishDelete } else { op };
        vec![PlannedRequest {
            key,
            op,
            consistency: load::consistency(random, plan.replicas, plan.zones),
            terms: Terms::default(),
        }]
    }

    /// Returns the terms of an attempt, and completes its request as a frontend would.
    pub(super) fn complete_request(&self, ticket: u64, request: &mut Request) -> Option<Box<Terms>> {
        let call = self.levels.calls.get(&((ticket >> 8) as usize))?;
        let mut terms = call.terms.clone();
        if let Some(Wish { own, own_max_age_ms, .. }) = call.wish {
            (request.consistency, terms.max_age_ms) = (own.consistency(Default::default()), own_max_age_ms);
            let sources = Sources { own, fallback: None, planted: self.planted };
            policies::apply(self.placement(), request, &mut terms, sources);
        }
        terms.unless_default()
    }

    fn all_have_policies(&self) -> bool {
        let keys: Vec<Key> = level_load::policies(&self.plan).map(|policy| Key::new(policy.prefix)).collect();
        self.all_views(|view| keys.iter().all(|key| view.is_serial(key)))
    }

    /// Returns true if `holds` is true for the view of every shard of every member.
    fn all_views(&self, holds: impl Fn(&View) -> bool) -> bool {
        let views =
            |node| (0..self.plan.partitions).map(move |partition| self.view_of_shard(node, Partition(partition)));
        self.members().into_iter().flat_map(views).all(holds)
    }

    fn evaluated(&self, ticket: u64, response: &Response) -> Option<Evaluated> {
        let proof = self.levels.proofs.get(&ticket).cloned().unwrap_or_default();
        let has_run = response.result.as_ref().err().is_none_or(|error| proof.position.is_some() && !error.retryable());
        let (result, unchanged) = (response.result.clone(), response.receipt.unchanged);
        has_run.then_some(Evaluated { result, unchanged, proof, at_us: self.now_us })
    }

    /// Returns true if a policy makes a call serial, but node `at` has learned neither that policy nor its own eviction.
    fn is_from_outside(&self, at: usize, number: usize) -> bool {
        let (level, key) = (&self.levels.calls[&number], &self.history.calls[number].request.key);
        let view = self.view_of_shard(at, self.partition_of(key));
        let mut later = self.moves.iter().flat_map(|moves| moves.epochs.range(view.epoch() + 1..));
        level.is_serial
            && level.terms.serial.is_none()
            && !view.is_serial(key)
            && later.any(|(_, decided)| decided.record.evicted.contains(&self.nodes[at].id))
    }

    /// Checks and records a reply that node `at` is sending.
    pub(super) fn note_level_reply(&mut self, at: usize, ticket: u64, admitted_us: u64, response: &Response) {
        let number = (ticket >> 8) as usize;
        let Some(call) = self.levels.calls.get(&number) else { return };
        let evaluated = self.evaluated(ticket, response);
        self.trace.line(|| format!("{:>10} call {number} gets {:?}", self.now_us, self.levels.proofs.get(&ticket)));
        let is_void = evaluated.is_some() && response.receipt.needed <= 1 && self.is_from_outside(at, number);
        if self.exempts(Exemption::EvictedNode, &self.history.calls[number], is_void) {
            self.levels.void.insert(ticket);
            return;
        }
        let sent = proofs::Sent { at, admitted_us, call: &self.history.calls[number], level: call, response };
        if let Err((checker, message)) = sent.check(self, evaluated.as_ref()) {
            self.violate(checker, format!("call {number}: {message}"));
        }
        if let Some(call) = self.levels.calls.get_mut(&number).filter(|call| call.first.is_none()) {
            call.first = evaluated.filter(|_| call.is_serial || !response.receipt.duplicate);
        }
    }

    /// Passes the proof of a reply to its waiting client. Returns false if the reply is lost instead.
    pub(super) fn take_proof(&mut self, ticket: u64, response: &Response) -> bool {
        let number = (ticket >> 8) as usize;
        if !self.levels.calls.contains_key(&number) {
            return true;
        }
        let call = &self.history.calls[number];
        if self.levels.void.remove(&ticket)
            || !call.op().is_read() && !self.healed && self.levels.net.chance(LOST_REPLY_PPM)
        {
            return false;
        }
        let answer = self.evaluated(ticket, response);
        let proof = self.levels.proofs.remove(&ticket).unwrap_or_default();
        // Only the final requests, which change nothing, may mix types.
        let has_written = proof.position.is_some() && !response.receipt.unchanged && !call.request.mixes;
        self.levels.serial_writes.extend(call.request.op_id.filter(|_| has_written));
        let client = self.levels.clients.entry(call.client).or_default();
        if let Ok(reply) = &response.result
            && (matches!(call.op(), Op::Get | Op::SetMembers)
                || stream_load::KINDS.contains(&call.request.key.bytes[0]))
        {
            client.read.insert(call.request.key.clone(), reply.clone());
        }
        let refusal = response.result.as_ref().err().and_then(RequestError::terms);
        let outcome = match proof {
            _ if matches!(refusal, Some(TermsError::Behind(_) | TermsError::BadSession(_))) => "sim_sessions_refused",
            _ if answer.is_none() => "sim_level_attempts_failed",
            Proof { position: Some(_), .. } => "sim_serial_answers",
            Proof { age_ms: Some(1..), .. } => "sim_aged_answers",
            Proof { session: Some(_), .. } => "sim_session_answers",
            _ => "sim_other_answers",
        };
        if let Some(token) = proof.session {
            client.token = token;
        }
        // A session whose write was lost with its only disk stays behind, so its client eventually starts another.
        if refusal.is_some() && self.levels.load.chance(50_000) {
            (client.token, client.session) = (SessionToken::default(), client.session + 1);
        }
        self.levels.calls.entry(number).and_modify(|call| call.answer = answer);
        self.count(outcome, 1);
        true
    }
}
