//! Confirms in one round trip (a *question*) that an owner's copy of a key is up to date, so that requests can run on
//! that copy without reading the other replicas.
//!
//! The owner asks the others for their causal contexts. If it has applied all dots of a quorum, then merging that quorum's
//! rows would give its own. For example, n2 answers `A1..A7` and n1 has `A1..A9`, so n1 can count a set by itself.
//!
//! Counts, transactions, and the writes that select entries of a collection use a confirmation. Many pops of one key therefore
//! wait for their questions at the same time, and each then runs all of its read phases in one step.
//!
//! A confirmation is only a shortcut. A request that gets none reads the other replicas, which also brings in fallback nodes.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::data::consistency::{Ack, Consistency};
use crate::data::context::Context;
use crate::data::id::{NodeId, Partition};
use crate::data::op::Key;
use crate::node::coordinator::node_set::{NodeMap, NodeSet};
use crate::node::coordinator::quorum::Quorum;
use crate::node::coordinator::request::{InFlightRequest, Stage};
use crate::node::coordinator::{Coordinator, Origin, RequestContext, ack, owners};
use crate::node::injected_bugs::InjectedBug;
use crate::ring::record::OUTCOMES_VERSION;
use crate::storage::StoreError;
use crate::wire::levels::LevelBody;
use crate::wire::message::Ticket;

/// A question may last for its request's remaining time, divided by this number.
const TIME_PARTS: u64 = 8;
/// The commands of a transaction or script use a confirmation for this long. A slow script must notice other writes.
const UNIT_US: u64 = 200_000;
/// A write that has completed more read phases than this asks other replicas in its further ones, so that the shard serves
/// other keys in between.
const WRITE_PHASES_MAX: u32 = 2;

/// The state of the confirmation of a request, or of a transaction's or script's lock on a key.
#[derive(Clone, Default)]
pub(in crate::node::coordinator) enum Confirmation {
    #[default]
    Unasked,
    /// The owner that has forwarded the request has sent this context with it.
    Vouched(Arc<Context>),
    Asked(Ticket),
    Given(Arc<Confirmed>),
    Refused,
}

/// The owners whose writes the local replica has, as of the time of a question.
pub(in crate::node::coordinator) struct Confirmed {
    pub acks: NodeMap<Ack>,
    /// The dots that all of these owners have. `None` if this node is the only one.
    pub shared: Option<Context>,
    asked: Asked,
    ends_us: u64,
}

/// The state of the local replica when it asked.
#[derive(Clone, Copy)]
struct Asked {
    epoch: u64,
    resets: u64,
    by: Asker,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Asker {
    Read,
    /// A first attempt. An owner that knows its operation ID gives no context.
    Write,
    /// A possible retry. Any owner may know of an earlier attempt, so the retry needs the context of every owner that
    /// it asks.
    Retry,
    /// The transaction or script with this ID.
    Unit(u64),
}

struct Question {
    key: Key,
    partition: Partition,
    /// The owners that a read needs, and those that the question waits for.
    needed: Quorum,
    wanted: Quorum,
    asked: Asked,
    awaited: NodeSet,
    contexts: NodeMap<Context>,
    /// True once an owner has answered without a context.
    is_declined: bool,
    asked_us: u64,
    until_us: u64,
    waiting: Vec<Ticket>,
}

/// The open questions. Each belongs to a request or a lock, and ends within a fraction of a request timeout.
#[derive(Default)]
pub(in crate::node::coordinator) struct Questions(BTreeMap<Ticket, Question>);

impl Questions {
    pub fn is_open(&self, question: Ticket) -> bool {
        self.0.contains_key(&question)
    }
}

/// Returns the owners that a read at the request's read level needs, and those that one at its write level would need.
fn quorums(cx: &RequestContext, running: &InFlightRequest) -> [Quorum; 2] {
    let consistency = running.request.consistency;
    let at =
        |read| Quorum::read(&Consistency { read, ..consistency }, owners(cx.view, running.partition), running.zone(cx));
    [at(consistency.read), running.widened(cx, at(consistency.write))]
}

/// Returns the acknowledgements of this node and of the owner `other`, if the write needs both and no further one.
fn pair_of(cx: &RequestContext, running: &InFlightRequest, other: NodeId) -> Option<NodeMap<Ack>> {
    let acks_of = |nodes: &[NodeId]| nodes.iter().map(|node| (*node, ack(cx, *node, None, false))).collect();
    let ([read, write], alone, both): (_, NodeMap<Ack>, NodeMap<Ack>) =
        (quorums(cx, running), acks_of(&[cx.options.me]), acks_of(&[cx.options.me, other]));
    (read.met(&both) && write.met(&both) && !read.met(&alone)).then_some(both)
}

fn may_confirm(cx: &mut RequestContext, partition: Partition) -> Result<bool, StoreError> {
    Ok(cx.view.version() >= OUTCOMES_VERSION
        && !cx.view.is_changing()
        && cx.view.is_owner(partition, cx.options.me)
        && cx.replica.complete_context(cx.overlay, partition)?.is_some())
}

impl Confirmation {
    pub fn question(&self) -> Option<Ticket> {
        if let Self::Asked(question) = self { Some(*question) } else { None }
    }

    /// Returns true if a unit that begins at `now_us` could use the confirmation for only a small part of the usual time.
    pub fn ends_soon(&self, now_us: u64) -> bool {
        matches!(self, Self::Given(confirmed) if confirmed.ends_us < now_us + UNIT_US / 4)
    }

    /// Makes a write ask again, because an earlier attempt may have run since its question. Returns true if it had an answer.
    pub fn renew(&mut self) -> bool {
        let is_given = matches!(self, Self::Given(_));
        if is_given {
            *self = Self::Unasked;
        }
        is_given
    }
}

impl InFlightRequest {
    /// Returns true if the request may get a confirmation, or has used one that must be checked again.
    #[inline]
    pub(in crate::node::coordinator) fn may_be_confirmed(&self) -> bool {
        self.unit.action.is_some()
            || self.needs.seeks_confirmation()
            || self.confirmed.is_some()
            || !matches!(self.confirmation, Confirmation::Unasked)
    }
}

impl Confirmed {
    /// Returns true if the question was that of one write, and not of a transaction or script.
    pub fn is_for_one_write(&self) -> bool {
        matches!(self.asked.by, Asker::Write | Asker::Retry)
    }

    /// Returns true if the request's next read phase may use the local replica alone.
    ///
    /// A confirmed write is not corrected afterwards. The local replica must therefore already have every write that
    /// the acknowledgements of its write quorum could report.
    fn serves(&self, cx: &mut RequestContext, running: &InFlightRequest) -> Result<bool, StoreError> {
        let [read, write] = quorums(cx, running);
        let state = cx.replica.state(cx.overlay, running.partition)?;
        let is_current = cx.now.mono_us < self.ends_us
            && (self.asked.epoch, self.asked.resets) == (cx.view.epoch(), state.forgotten)
            && !state.unsure
            && running.undecided.is_none();
        if !is_current || !read.met(&self.acks) || running.needs.is_read() {
            return Ok(is_current && read.met(&self.acks));
        }
        let excludes_earlier_attempt = running.request.fresh || self.asked.by == Asker::Retry;
        Ok(excludes_earlier_attempt && running.paging.phases <= WRITE_PHASES_MAX && write.met(&self.acks))
    }
}

impl Question {
    fn unit(&self) -> Option<u64> {
        if let Asker::Unit(id) = self.asked.by { Some(id) } else { None }
    }

    /// Returns acknowledgements for this owner, and for each owner whose reported context the local one covers.
    fn covered(&self, cx: &mut RequestContext) -> Result<NodeMap<Ack>, StoreError> {
        let is_trusting = cx.options.planted == InjectedBug::ContextsUncompared;
        let Some(seen) = cx.replica.complete_context(cx.overlay, self.partition)? else {
            return Ok(NodeMap::default());
        };
        let covered = self.contexts.iter().filter(|(_, theirs)| seen.covers(theirs) || is_trusting);
        let nodes: Vec<NodeId> = covered.map(|(node, _)| node).chain([cx.options.me]).collect();
        Ok(nodes.into_iter().map(|node| (node, ack(cx, node, None, false))).collect())
    }

    fn outcome(&self, acks: NodeMap<Ack>, now_us: u64) -> Confirmation {
        if !self.needed.met(&acks) || self.asked.by == Asker::Retry && (self.is_declined || !self.awaited.is_empty()) {
            return Confirmation::Refused;
        }
        let contexts = acks.nodes().filter_map(|node| self.contexts.get(node)).cloned();
        let shared = contexts.reduce(|one, other| one.intersection(&other));
        let ends_us = if self.unit().is_some() { now_us + UNIT_US } else { u64::MAX };
        Confirmation::Given(Arc::new(Confirmed { acks, shared, asked: self.asked, ends_us }))
    }
}

impl Coordinator {
    /// Asks the other owners for their contexts, for `running` itself or for the `unit` on whose behalf it runs.
    pub(in crate::node::coordinator) fn ask_contexts(
        &mut self,
        cx: &mut RequestContext,
        running: &InFlightRequest,
        unit: Option<u64>,
    ) -> Result<Confirmation, StoreError> {
        let (me, partition, now_us) = (cx.options.me, running.partition, cx.now.mono_us);
        if !may_confirm(cx, partition)? {
            return Ok(Confirmation::Refused);
        }
        let ([needed, write], patience_us) = (quorums(cx, running), running.remaining_us(cx) / TIME_PARTS);
        let answers = |node: &NodeId| {
            *node != me && cx.view.is_up(*node) && self.peers.answers_within(*node, now_us, patience_us)
        };
        let mut awaited = NodeSet::default();
        awaited.extend(cx.view.owners(partition).filter(answers));
        let acks_of =
            |nodes: &NodeSet| nodes.iter().chain([me]).map(|node| (node, ack(cx, node, None, false))).collect();
        let (alone, possible): (NodeMap<Ack>, NodeMap<Ack>) = (acks_of(&NodeSet::default()), acks_of(&awaited));
        // A level that asks no other owner relies on the owners' reports about its writes.
        if !needed.met(&possible) || needed.met(&alone) && cx.view.owner_count() > 1 {
            return Ok(Confirmation::Refused);
        }
        let (key, resets) = (running.request.key.clone(), cx.replica.state(cx.overlay, partition)?.forgotten);
        let by = match unit {
            Some(id) => Asker::Unit(id),
            None if running.needs.is_read() => Asker::Read,
            None if awaited.is_empty() || !write.met(&possible) => return Ok(Confirmation::Refused),
            None if running.request.fresh => Asker::Write,
            None => Asker::Retry,
        };
        let question = Question {
            key,
            partition,
            wanted: if by != Asker::Read && write.met(&possible) { write } else { needed.clone() },
            needed,
            asked: Asked { epoch: cx.view.epoch(), resets, by },
            awaited,
            contexts: NodeMap::default(),
            is_declined: false,
            asked_us: now_us,
            until_us: now_us + patience_us,
            waiting: Vec::new(),
        };
        if question.awaited.is_empty() {
            return Ok(question.outcome(alone, now_us));
        }
        let is_over = |question: &Question| {
            question.until_us <= now_us && !question.waiting.iter().any(|it| self.running.contains_key(it))
        };
        while self.questions.0.first_entry().filter(|first| is_over(first.get())).map(|first| first.remove()).is_some()
        {
        }
        let is_write = matches!(by, Asker::Write | Asker::Retry) && cx.options.planted != InjectedBug::AttemptsUnasked;
        let (ticket, op_id) = (self.ticket(), running.request.op_id.filter(|_| is_write));
        for node in question.awaited.iter() {
            cx.out.send_level(node, partition, LevelBody::AskContext { ticket, key: question.key.clone(), op_id });
        }
        self.questions.0.insert(ticket, question);
        Ok(Confirmation::Asked(ticket))
    }

    /// Returns the confirmation that the context `theirs` of a write's sender gives, or `Unasked` if it gives none.
    fn redeem(
        &self,
        cx: &mut RequestContext,
        running: &InFlightRequest,
        theirs: &Context,
    ) -> Result<Confirmation, StoreError> {
        let Origin::Peer { node, .. } = running.origin else { return Ok(Confirmation::Unasked) };
        let Some(acks) = pair_of(cx, running, node) else { return Ok(Confirmation::Unasked) };
        if !running.request.fresh
            || !self.vouchers.is_young(cx, running, theirs)
            || !may_confirm(cx, running.partition)?
        {
            return Ok(Confirmation::Unasked);
        }
        let state = cx.replica.state(cx.overlay, running.partition)?;
        if !state.seen.covers(theirs) || running.epoch != cx.view.epoch() {
            return Ok(Confirmation::Unasked);
        }
        let asked = Asked { epoch: running.epoch, resets: state.forgotten, by: Asker::Write };
        Ok(Confirmation::Given(Arc::new(Confirmed { acks, shared: Some(theirs.clone()), asked, ends_us: u64::MAX })))
    }

    /// Handles an owner's answer. `seen` is `None` if the owner cannot vouch for the key.
    pub(crate) fn take_context(
        &mut self,
        cx: &mut RequestContext,
        from: NodeId,
        ticket: Ticket,
        seen: Option<Context>,
    ) -> Result<(), StoreError> {
        let Some(question) = self.questions.0.get_mut(&ticket) else { return Ok(()) };
        if question.awaited.remove(from) {
            self.peers.answered(from, cx.now.mono_us.saturating_sub(question.asked_us));
            let seen = seen.filter(|_| cx.now.mono_us < question.until_us);
            question.is_declined |= seen.is_none();
            question.contexts.extend(seen.map(|seen| (from, seen)));
        }
        let acks = question.covered(cx)?;
        let is_met = question.asked.by != Asker::Retry && question.needed.met(&acks) && question.wanted.met(&acks);
        let is_settled = is_met || question.awaited.is_empty();
        if is_settled { self.end_question(cx, ticket) } else { Ok(()) }
    }

    /// Ends a question with the answers so far, and continues the requests that wait for it, in order of arrival.
    pub(in crate::node::coordinator) fn end_question(
        &mut self,
        cx: &mut RequestContext,
        ticket: Ticket,
    ) -> Result<(), StoreError> {
        let Some(question) = self.questions.0.remove(&ticket) else { return Ok(()) };
        if cx.now.mono_us >= question.until_us {
            question.awaited.iter().for_each(|node| self.peers.missed(node, question.asked_us, cx.now.mono_us));
        }
        let outcome = question.outcome(question.covered(cx)?, cx.now.mono_us.min(question.until_us));
        if let Some(unit) = question.unit() {
            let kept = [self.units.confirmation(&question.key, unit), self.prepared.get_mut(unit, &question.key)];
            let asking =
                kept.into_iter().flatten().filter(|it| matches!(it, Confirmation::Asked(asked) if *asked == ticket));
            asking.for_each(|kept| *kept = outcome.clone());
        }
        for waiting in question.waiting {
            let Some(mut running) = self.unpark(waiting) else { continue };
            match question.asked.by {
                // The client may have retried at another node during the wait, and the owners were not asked about that.
                Asker::Unit(_) => running.request.fresh &= running.needs.is_read() || running.is_waited_for(cx),
                Asker::Read | Asker::Write | Asker::Retry => running.confirmation = outcome.clone(),
            }
            running.stage = Stage::Starting;
            self.begin(cx, running)?;
        }
        Ok(())
    }

    /// Makes a request begin again at the end of an open question.
    pub(in crate::node::coordinator) fn await_question(&mut self, mut running: Box<InFlightRequest>, asked: Ticket) {
        let ticket = self.ticket();
        let question = self.questions.0.get_mut(&asked).expect("the question is open");
        question.waiting.push(ticket);
        (running.stage, running.wake_us) = (Stage::Confirming(asked), question.until_us.min(running.deadline_us));
        self.park(ticket, running);
    }

    /// Returns the request if its read phase may begin, with `confirmed` set if that phase needs no other replica.
    /// `has_demand` is true if the request's session needs writes that the local replica may lack.
    pub(in crate::node::coordinator) fn pass_confirmation(
        &mut self,
        cx: &mut RequestContext,
        mut running: Box<InFlightRequest>,
        has_demand: bool,
    ) -> Result<Option<Box<InFlightRequest>>, StoreError> {
        let mut confirmation = running.confirmation.clone();
        if let (Confirmation::Unasked, Some(lock_id)) = (&confirmation, running.lock_id()) {
            confirmation =
                self.units.confirmation(&running.request.key, lock_id.unit).map_or(confirmation, |held| held.clone());
        }
        let needs = running.needs;
        // The owner that has left this very request unanswered gets its chance to reply only in a read phase.
        let may_ask = !has_demand && running.unit.step.is_none() && running.unanswered_forward.is_none();
        let is_unasked =
            |confirmation: &Confirmation| matches!(confirmation, Confirmation::Unasked) && needs.seeks_confirmation();
        if may_ask && (is_unasked(&confirmation) || matches!(confirmation, Confirmation::Vouched(_))) {
            if let Confirmation::Vouched(theirs) = &confirmation {
                confirmation = self.redeem(cx, &running, theirs)?;
            }
            if is_unasked(&confirmation) {
                confirmation = self.ask_contexts(cx, &running, None)?;
            }
            running.confirmation = confirmation.clone();
            if !needs.is_read()
                && running.timestamping.start.is_none()
                && matches!(confirmation, Confirmation::Asked(_) | Confirmation::Given(_))
            {
                running.timestamping.start = Some(cx.replica.clock.tick(cx.now, running.timestamping.min));
            }
        }
        let gains =
            needs.is_read() || needs.has_pre_read() || running.probe.numeric_recheck || running.unit.step.is_some();
        running.confirmed = match confirmation {
            Confirmation::Given(confirmed) if !has_demand && confirmed.serves(cx, &running)? => Some(confirmed),
            Confirmation::Asked(asked) if gains && !has_demand && self.questions.is_open(asked) => {
                self.await_question(running, asked);
                return Ok(None);
            }
            _ => None,
        };
        if running.confirmed.as_ref().is_some_and(|it| it.is_for_one_write()) && !self.try_lock_key(&mut running) {
            self.await_key(cx, running, None);
            return Ok(None);
        }
        cx.stats.add("confirmed_requests_total", u64::from(running.confirmed.is_some()));
        self.pass_step(cx, running)
    }
}
