//! Confirms in one round trip (a *question*) that an owner's copy of a key is up to date, so that requests can run on
//! that copy without reading the other replicas.
//!
//! The question joins the batch's `round`, which asks the other owners for their causal contexts.
//! If it has applied all dots of a quorum, then merging that quorum's
//! rows would give its own. For example, n2 answers `A1..A7` and n1 has `A1..A9`, so n1 can count a set by itself.
//!
//! Reads, transactions, and most writes with a pre-read use a confirmation. Many pops of one key therefore
//! wait for their questions at the same time, and each then runs all of its read phases in one step.
//!
//! A confirmation is only a shortcut. A request that gets none reads the other replicas, which also brings in fallback nodes.

use std::collections::BTreeMap;
use std::ops::ControlFlow::{Break, Continue};
use std::sync::Arc;

use smallvec::SmallVec;

use super::Confirmer;
use super::round::{Round, TIME_PARTS, acks_of, fewest};
use crate::data::consistency::{Ack, Consistency};
use crate::data::context::Context;
use crate::data::id::{NodeId, OpId, Partition};
use crate::data::op::{Key, RequestError};
use crate::node::coordinator::context::RequestContext;
use crate::node::coordinator::next::{Gate, Next};
use crate::node::coordinator::node_set::NodeMap;
use crate::node::coordinator::quorum::Quorum;
use crate::node::coordinator::request::{InFlightRequest, Stage};
use crate::node::coordinator::unit::lock::Part;
use crate::node::coordinator::waiting::key_lock::await_key;
use crate::node::coordinator::{Origin, owners};
use crate::node::injected_bugs::InjectedBug;
use crate::node::replica::read::text;
use crate::node::types::needs::Handling;
use crate::storage::StoreError;
use crate::wire::levels::AskedOperation;
use crate::wire::message::Ticket;

/// The commands of a transaction or script use a confirmation for this long. A slow script must notice other writes.
const UNIT_US: u64 = 200_000;
/// A write that has completed more read phases than this asks other replicas in its further ones, so that the shard serves
/// other keys in between.
const WRITE_PHASES_MAX: u32 = 2;
/// A shard forgets all probes once this many await their bundles. Each of those bundles then takes another round trip.
const PROBES_MAX: usize = 4_096;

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
    pub shared: Option<Arc<Context>>,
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
    /// A first attempt for which the owners in its client's zone have sent vouchers.
    Zone,
}

/// A request or a lock that waits for the answers of a round.
struct Waiter {
    key: Key,
    partition: Partition,
    /// The owners that a read needs, and those that the waiter waits for.
    needed: Quorum,
    wanted: Quorum,
    by: Asker,
    op_id: Option<OpId>,
    /// True if reading rows would cost more than asking the remaining owners.
    insists: bool,
    waiting: SmallVec<[Ticket; 2]>,
}

/// The waiters of all rounds.
#[derive(Default)]
pub(in crate::node::coordinator) struct Questions(BTreeMap<Ticket, Waiter>);

impl Questions {
    pub fn is_open(&self, question: Ticket) -> bool {
        self.0.contains_key(&question)
    }
}

/// Returns the owners that a read at the request's read level needs, and those that one at its write level would need.
pub(super) fn quorums(cx: &RequestContext, running: &InFlightRequest) -> [Quorum; 2] {
    let consistency = running.request.consistency;
    let at =
        |read| Quorum::read(&Consistency { read, ..consistency }, owners(cx.view, running.partition), running.zone(cx));
    [at(consistency.read), running.widened(cx, at(consistency.write))]
}

/// Returns the acknowledgements of this node and of the owner `other`, if the write needs both and no further one.
fn pair_of(cx: &RequestContext, running: &InFlightRequest, other: NodeId) -> Option<NodeMap<Ack>> {
    let ([read, write], alone, both) = (quorums(cx, running), acks_of(cx, &[]), acks_of(cx, &[other]));
    (read.met(&both) && write.met(&both) && !read.met(&alone)).then_some(both)
}

pub(super) fn may_confirm(cx: &mut RequestContext, partition: Partition) -> Result<bool, StoreError> {
    if !cx.view.is_owner(partition, cx.options.me) {
        return Ok(false);
    }
    cx.replica.state(cx.overlay, partition)?;
    Ok(cx.replica.may_vouch(partition))
}

fn has_cached_string(cx: &mut RequestContext, running: &InFlightRequest) -> Result<bool, StoreError> {
    let as_of = cx.as_of(running.partition)?;
    let Some(rows) = cx.replica.plain_text(cx.overlay, &running.request.key) else { return Ok(false) };
    Ok(text(rows, as_of)?.is_some())
}

impl Confirmation {
    /// Returns the confirmation that the vouchers of the other owners in `acks` give. All of them have the dots of `shared`.
    pub(super) fn by_zone(acks: NodeMap<Ack>, shared: Context, epoch: u64, resets: u64) -> Self {
        let asked = Asked { epoch, resets, by: Asker::Zone };
        Self::Given(Arc::new(Confirmed { acks, shared: Some(Arc::new(shared)), asked, ends_us: u64::MAX }))
    }

    pub fn is_by_zone(&self) -> bool {
        matches!(self, Self::Given(confirmed) if confirmed.asked.by == Asker::Zone)
    }

    /// Returns true if a unit that begins at `now_us` need not ask again.
    pub fn lasts(&self, now_us: u64) -> bool {
        match self {
            Self::Given(confirmed) => confirmed.ends_us >= now_us + UNIT_US / 4,
            other => matches!(other, Self::Asked(_)),
        }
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
    /// Returns true if the request asks for a confirmation of its own.
    #[inline]
    fn wants_confirmation(&self) -> bool {
        // Without a voucher, a write such as `HSETNX` reads rows. The owners may have to correct the expiry that it adopts.
        let gains = self.needs.has_pre_read() && !self.needs.is_relocatable() || self.extra_read.doubts_copy;
        self.needs.seeks_confirmation()
            || gains && self.takes_voucher() && self.request.is_first_attempt() && !self.may_lower_level()
    }

    /// Returns true if the request may get a confirmation, or has used one that must be checked again.
    #[inline]
    pub(in crate::node::coordinator) fn may_be_confirmed(&self) -> bool {
        self.unit.action.is_some()
            || self.wants_confirmation()
            || self.confirmed.is_some()
            || !matches!(self.confirmation, Confirmation::Unasked)
    }
}

impl Confirmed {
    /// Returns the confirmation that the owners in `acks` have given in a round.
    pub(super) fn for_read(round: &Round, partition: Partition, acks: NodeMap<Ack>) -> Self {
        let subject = round.subject(partition);
        let asked = Asked { epoch: round.epoch, resets: subject.resets, by: Asker::Read };
        Self { shared: subject.shared(&acks), acks, asked, ends_us: u64::MAX }
    }

    fn given_to(self, by: Asker, now_us: u64) -> Confirmation {
        let ends_us = if matches!(by, Asker::Unit(_)) { now_us + UNIT_US } else { u64::MAX };
        Confirmation::Given(Arc::new(Self { asked: Asked { by, ..self.asked }, ends_us, ..self }))
    }

    /// Returns the confirming owners, each with dots that it has.
    pub fn contexts(&self) -> impl Iterator<Item = (NodeId, &Context)> {
        self.shared.iter().flat_map(|shared| self.acks.nodes().map(move |node| (node, &**shared)))
    }

    /// Returns true if the question was that of one write, and not of a transaction or script.
    pub fn is_for_one_write(&self) -> bool {
        matches!(self.asked.by, Asker::Write | Asker::Retry | Asker::Zone)
    }

    /// Returns true if the request's next read phase may use the local replica alone.
    ///
    /// A confirmed write is not corrected afterwards. The local replica must therefore already have every write that
    /// the acknowledgements of its write quorum could report.
    fn serves(&self, cx: &mut RequestContext, running: &InFlightRequest) -> Result<bool, StoreError> {
        let [read, write] = quorums(cx, running);
        let state = cx.replica.state(cx.overlay, running.partition)?;
        // A bundle waits for its keys after its confirmation.
        let extra_us = if running.unit.part == Part::Tried { UNIT_US } else { 0 };
        let is_current = cx.now.mono_us < self.ends_us.saturating_add(extra_us)
            && (self.asked.epoch, self.asked.resets) == (cx.view.epoch(), state.forgotten)
            && !state.unsure
            && running.undecided.is_none();
        if !is_current || !read.met(&self.acks) || running.needs.is_read() {
            return Ok(is_current && read.met(&self.acks));
        }
        let excludes_earlier_attempt = running.request.is_first_attempt() || self.asked.by == Asker::Retry;
        Ok(excludes_earlier_attempt && running.paging.phases <= WRITE_PHASES_MAX && write.met(&self.acks))
    }
}

/// A question that has its outcome.
pub(in crate::node::coordinator) struct Answered {
    ticket: Ticket,
    question: Waiter,
    outcome: Confirmation,
}

impl Answered {
    /// Returns the key and the ID of the transaction or script that has asked, if one has.
    pub fn unit(&self) -> Option<(&Key, u64)> {
        if let Asker::Unit(unit) = self.question.by { Some((&self.question.key, unit)) } else { None }
    }

    /// Replaces `held` by the outcome, if it still awaits this question.
    pub fn update(&self, held: &mut Confirmation) {
        if matches!(held, Confirmation::Asked(asked) if *asked == self.ticket) {
            *held = self.outcome.clone();
        }
    }

    /// Returns the tickets of the requests that wait for the question, in order of arrival.
    pub fn waiting(&self) -> &[Ticket] {
        &self.question.waiting
    }

    /// Continues one of those requests.
    pub fn resume(&self, cx: &RequestContext, mut running: Box<InFlightRequest>) -> Next {
        match self.question.by {
            // The client may have retried at another node during the wait, and the owners were not asked about that.
            Asker::Unit(_) if running.bundle().is_none() => {
                if !running.needs.is_read() && !running.is_waited_for(cx) {
                    running.request.mark_as_retry();
                }
            }
            _ => running.confirmation = self.outcome.clone(),
        }
        Next::Begin(running)
    }
}

impl Confirmer {
    /// Returns the confirmation for the lock that `running` has just got for `unit`. One from the wait for that lock may still serve.
    pub(in crate::node::coordinator) fn confirm_lock(
        &mut self,
        cx: &mut RequestContext,
        running: &InFlightRequest,
        unit: u64,
    ) -> Result<Confirmation, StoreError> {
        match &running.confirmation {
            early if early.lasts(cx.now.mono_us) => Ok(early.clone()),
            _ => self.ask_contexts(cx, running, Some(unit)),
        }
    }

    /// Joins the batch's round, for `running` itself or for the `unit` on whose behalf it runs.
    pub(in crate::node::coordinator) fn ask_contexts(
        &mut self,
        cx: &mut RequestContext,
        running: &InFlightRequest,
        unit: Option<u64>,
    ) -> Result<Confirmation, StoreError> {
        let (partition, now_us) = (running.partition, cx.now.mono_us);
        let insists = running.unit.action.is_some() || running.needs.seeks_confirmation();
        let is_contested = self.rounds.is_contested(partition, now_us);
        if is_contested && !insists || !may_confirm(cx, partition)? {
            return Ok(Confirmation::Refused);
        }
        // A `DEL` without a string reads the key's circle instead, to save its tombstone (`write::tombstone`).
        if !insists && running.needs.handling == Handling::DeletesAll && !has_cached_string(cx, running)? {
            return Ok(Confirmation::Refused);
        }
        let by = match unit {
            Some(id) => Asker::Unit(id),
            None if running.needs.is_read() => Asker::Read,
            None if running.request.is_first_attempt() => Asker::Write,
            None => Asker::Retry,
        };
        let ([needed, write], alone) = (quorums(cx, running), acks_of(cx, &[]));
        let is_write = matches!(by, Asker::Write | Asker::Retry);
        if needed.met(&alone) {
            // A level that asks no other owner relies on the owners' reports about its writes.
            if is_write || cx.view.owner_count() > 1 {
                return Ok(Confirmation::Refused);
            }
            let asked =
                Asked { epoch: cx.view.epoch(), resets: cx.replica.state(cx.overlay, partition)?.forgotten, by };
            return Ok(Confirmed { acks: alone, shared: None, asked, ends_us: u64::MAX }.given_to(by, now_us));
        }
        let patience_us = running.remaining_us(cx) / TIME_PARTS;
        let peers = self.round_peers(cx, partition, &needed, patience_us);
        let waits_for_writes = is_write || by != Asker::Read && write.met(&acks_of(cx, &peers));
        let wanted = if waits_for_writes { write } else { needed.clone() };
        let Some(enough) = fewest(cx, &peers, |acks| needed.met(acks) && wanted.met(acks)) else {
            return Ok(Confirmation::Refused);
        };
        let asked = if is_contested || by == Asker::Retry { &peers[..] } else { enough };
        let op_id = running.request.op_id.filter(|_| is_write && cx.options.planted != InjectedBug::AttemptsUnasked);
        let (ticket, key) = (cx.ticket(), running.request.key.clone());
        let round = self.join_round(cx, partition, asked, patience_us);
        round.operations.extend(op_id.map(|op_id| AskedOperation { partition, op_id, is_retry: by == Asker::Retry }));
        round.questions.push_back(ticket);
        let waiter = Waiter { key, partition, needed, wanted, by, op_id, insists, waiting: SmallVec::new() };
        self.questions.0.insert(ticket, waiter);
        Ok(Confirmation::Asked(ticket))
    }

    /// Returns the confirmation that the context `theirs` of a write's sender gives, or `Unasked` if it gives none.
    fn redeem(
        &self,
        cx: &mut RequestContext,
        running: &InFlightRequest,
        theirs: &Arc<Context>,
        probed_us: Option<u64>,
    ) -> Result<Confirmation, StoreError> {
        let Origin::Peer { node, .. } = running.origin else { return Ok(Confirmation::Unasked) };
        let Some(acks) = pair_of(cx, running, node) else { return Ok(Confirmation::Unasked) };
        if !running.request.is_first_attempt()
            || !self.vouchers.is_young(cx, running, theirs, probed_us)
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

    /// Returns the keys of the requests that wait in a round.
    pub(crate) fn keys_in_round(&self, round: Ticket) -> Vec<Key> {
        let Some(round) = self.rounds.get(round) else { return Vec::new() };
        let asked = round.questions.iter().filter_map(|ticket| self.questions.0.get(ticket)).map(|waiter| &waiter.key);
        round.reads.iter().map(|read| &read.request.key).chain(asked).cloned().collect()
    }

    /// Looks at the round's oldest question. Returns it if the answers decide it, and otherwise moves it to the end. `uses_relay` is
    /// true for a peer whose requests arrive through a relay.
    pub(in crate::node::coordinator) fn next_answer(
        &mut self,
        cx: &RequestContext,
        round: &mut Round,
        uses_relay: impl Fn(NodeId) -> bool,
    ) -> Option<Answered> {
        let ticket = round.questions.pop_front()?;
        let Some(outcome) = self.outcome(cx, round, ticket, uses_relay) else {
            round.questions.push_back(ticket);
            return None;
        };
        self.questions.0.remove(&ticket).map(|question| Answered { ticket, question, outcome })
    }

    /// Gives the probe of `unit` the outcome of its question.
    pub(in crate::node::coordinator) fn answer_probe(&mut self, answered: &Answered, unit: u64) {
        if let Some((_, confirmation)) = self.probes.get_mut(&(answered.question.partition, unit)) {
            answered.update(confirmation);
        }
    }

    /// Returns `None` while the question waits for further answers.
    fn outcome(
        &mut self,
        cx: &RequestContext,
        round: &mut Round,
        ticket: Ticket,
        uses_relay: impl Fn(NodeId) -> bool,
    ) -> Option<Confirmation> {
        let is_new = |waiter: &&Waiter| waiter.op_id.is_none_or(|op_id| !round.known.contains(&op_id));
        let Some(waiter) = self.questions.0.get(&ticket).filter(is_new) else { return Some(Confirmation::Refused) };
        let (partition, now_us) = (waiter.partition, cx.now.mono_us);
        let standing = round.standing(cx, partition, |_| true);
        let lacks_owner = waiter.by == Asker::Retry && (standing.is_awaiting || standing.has_refusal);
        let may_read = waiter.needed.met(&standing.acks) && !lacks_owner;
        if !(may_read && waiter.wanted.met(&standing.acks)) {
            let mut waits = standing.is_awaiting;
            if standing.has_dissent || now_us >= round.until_us {
                self.rounds.contest(round, partition, now_us);
                waits = waiter.insists && (round.widen(cx, cx.peers, partition) || waits);
            }
            // No answer from another zone can complete a local quorum.
            let counts =
                |node| waiter.by == Asker::Retry || waiter.needed.depends_on(node) || waiter.wanted.depends_on(node);
            // After a dissent, a read phase is faster than the wait for a peer whose link seems to be cut.
            let is_cut = |node| cx.peers.is_late(node) || uses_relay(node);
            let may_help = |node| counts(node) && !(standing.has_dissent && is_cut(node));
            if waits && now_us < round.until_us && round.subject(partition).awaited().any(may_help) {
                return None;
            }
            // A unit would lose its bundle, so it waits for the dots. The answers stay valid, because they are newer than the unit.
            if matches!(waiter.by, Asker::Unit(_)) && now_us < round.until_us && !standing.ahead.is_empty() {
                self.rounds.fetch(round, partition, &standing.ahead, now_us);
                return None;
            }
        }
        Some(match may_read {
            true => {
                Confirmed::for_read(round, partition, standing.acks).given_to(waiter.by, now_us.min(round.until_us))
            }
            false => Confirmation::Refused,
        })
    }

    /// Makes a request begin again at the end of an open question.
    fn await_question(&mut self, cx: &mut RequestContext, mut running: Box<InFlightRequest>, asked: Ticket) -> Next {
        let ticket = cx.ticket();
        let question = self.questions.0.get_mut(&asked).expect("the question is open");
        question.waiting.push(ticket);
        (running.stage, running.wake_us) = (Stage::Confirming, running.deadline_us);
        Next::Wait(ticket, running)
    }

    /// Asks for the confirmation of the bundle that follows a probe, unless that bundle will bring a voucher.
    pub(in crate::node::coordinator) fn confirm_probe(
        &mut self,
        cx: &mut RequestContext,
        running: &InFlightRequest,
        unit: u64,
    ) -> Result<(), StoreError> {
        let Origin::Peer { node, .. } = running.origin else { return Ok(()) };
        let will_vouch = cx.view.is_owner(running.partition, node) && pair_of(cx, running, node).is_some();
        let confirmation = if will_vouch { Confirmation::Unasked } else { self.ask_contexts(cx, running, Some(unit))? };
        if self.probes.len() >= PROBES_MAX {
            self.probes.clear();
        }
        self.probes.entry((running.partition, unit)).or_insert((cx.now.mono_us, confirmation));
        Ok(())
    }

    /// Returns a bundle once its confirmation is given or refused. Its voucher, its probe or its lock may save the question.
    /// `of_lock` is the confirmation of that lock.
    pub(in crate::node::coordinator) fn confirm_bundle(
        &mut self,
        cx: &mut RequestContext,
        mut running: Box<InFlightRequest>,
        of_lock: Option<Confirmation>,
    ) -> Result<Gate, StoreError> {
        let unit = running.lock_id().map_or(0, |lock_id| lock_id.unit);
        let (probed_us, early) = self.probes.remove(&(running.partition, unit)).unzip();
        if let Confirmation::Vouched(theirs) = &running.confirmation {
            running.confirmation = self.redeem(cx, &running, theirs, probed_us)?;
        }
        if matches!(running.confirmation, Confirmation::Unasked) {
            running.confirmation = match early.or(of_lock) {
                Some(early) if early.lasts(cx.now.mono_us) => early,
                _ => self.ask_contexts(cx, &running, Some(unit))?,
            };
        }
        if let Confirmation::Asked(asked) = running.confirmation
            && self.questions.is_open(asked)
        {
            return Ok(Break(self.await_question(cx, running, asked)));
        }
        Ok(Continue(running))
    }

    /// Returns the request if its read phase may begin, with `confirmed` set if that phase needs no other replica.
    /// `has_demand` is true if the request's session needs writes that the local replica may lack. `of_lock` is the
    /// confirmation of the lock under which the request runs.
    pub(in crate::node::coordinator) fn pass_confirmation(
        &mut self,
        cx: &mut RequestContext,
        mut running: Box<InFlightRequest>,
        has_demand: bool,
        of_lock: Option<Confirmation>,
    ) -> Result<Gate, StoreError> {
        let mut confirmation = match (&running.confirmation, of_lock) {
            (Confirmation::Unasked, Some(of_lock)) => of_lock,
            (own, _) => own.clone(),
        };
        let (needs, is_wanted) = (running.needs, running.wants_confirmation());
        // The owner that has left this very request unanswered gets its chance to reply only in a read phase.
        let may_ask = !has_demand && running.unit.part == Part::None && running.unanswered_forward.is_none();
        let is_unasked = |confirmation: &Confirmation| matches!(confirmation, Confirmation::Unasked) && is_wanted;
        if may_ask && (is_unasked(&confirmation) || matches!(confirmation, Confirmation::Vouched(_))) {
            if let Confirmation::Vouched(theirs) = &confirmation {
                confirmation = self.redeem(cx, &running, theirs, None)?;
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
        let gains = needs.is_read()
            || needs.has_pre_read()
            || running.extra_read.numeric_recheck
            || running.extra_read.doubts_copy;
        running.confirmed = match confirmation {
            Confirmation::Given(confirmed) if !has_demand && confirmed.serves(cx, &running)? => Some(confirmed),
            Confirmation::Asked(asked) if gains && !has_demand && self.questions.is_open(asked) => {
                return Ok(Break(self.await_question(cx, running, asked)));
            }
            _ => None,
        };
        if running.unit.part == Part::Tried && running.confirmed.is_none() {
            let error = RequestError::overloaded("the command must read other replicas");
            return Ok(Break(Next::Finish(running, Err(error))));
        }
        if running.confirmed.as_ref().is_some_and(|it| it.is_for_one_write()) && !cx.requests.try_lock_key(&mut running)
        {
            return Ok(Break(await_key(cx, running, None)));
        }

        self.note_confirmation(&running);
        cx.stats.add("confirmed_requests_total", u64::from(running.confirmed.is_some()));
        Ok(Continue(running))
    }
}
