//! The life of a request, from its admission to its reply.
//!
//! Each step of a request belongs to one part of the coordinator, which does it and returns what happens [`Next`].
//! [`Lifecycle::run`] then calls the part for that next step, until the request waits or has its reply. A part never passes a request
//! to another part itself, although it may call that part's functions that have no state.
//!
//! | Request | Steps |
//! |---|---|
//! | `GET` whose replies differ | `Begin`, `Wait` for rows, `Decide`, `Deduplicate`, `Answer`, `Finish` |
//! | `SADD` at its first owner | `Begin`, `Decide`, `FindAttempt`, `Write`, `Stored`, `Replicate`, `Wait`, `Finish` |
//! | `SADD` at another node | `Wait` for the first owner, whose reply `Forwarder::take_forward_reply` passes on |
//! | The retry of a pop that has run | `Begin`, `Wait` for a confirmation, `Begin`, `Wait` for rows, `Decide`, `FindAttempt`, `Duplicate`, `Replicate`, `Wait`, `Recall`, `Wait`, `Finish` |
//!
//! In a healthy cluster, `admit` lets most plain reads skip these steps (`confirm::light_read`). So does a plain `SET` at its first
//! owner (`write::light_write`), unless another owner has forwarded it with its causal context (`confirm::voucher`).
//! A request that waits continues with a message (`messages`), or with a timer or a fault (`timers`).

pub(super) mod admit;
mod messages;
mod timers;

use std::ops::ControlFlow::{Break, Continue};
use std::sync::Arc;

use self::admit::Attachment;
use super::confirm::bounds::{Coverage, apply_bounds};
use super::confirm::{Confirmer, unshared};
use super::context::RequestContext;
use super::errors::in_doubt;
use super::forwarding::Forwarder;
use super::forwarding::inquiry::{pass_inquiry, rules_out_write};
use super::forwarding::lease::Lease;
use super::forwarding::route::is_outsider;
use super::next::{Next, Step, pass};
use super::node_set::NodeSet;
use super::read::finish::{answer, end_reading, prepare_write};
use super::read::gather::start_reading;
use super::read::level::Breadth;
use super::read::phase::ReadPhase;
use super::reply::{push_answer, push_proven};
use super::request::{Corrections, InFlightRequest, Payload, Stage};
use super::restart::Restart;
use super::retry::Retries;
use super::retry::attempts::marker;
use super::retry::counter_dedup::dedup_and_answer;
use super::retry::duplicate::{pass_earlier_attempt, replicate_duplicate};
use super::retry::first_reply::{keep_first_reply, recall_reply};
use super::stand_ins::check_reachable;
use super::unit::Units;
use super::unit::bundle::Replication;
use super::unit::lock::{DONE, Occasion, Part};
use super::unit::trial::{Done, Runner, try_bundle};
use super::waiting::key_lock::await_key;
use super::waiting::serial_decision::pass_decision;
use super::write::build::{Change, PreRead, StoredWrite, plan_write, store_expiring_rows, store_write};
use super::write::decision::WriteDecision;
use super::write::replicate::replicate;
use super::{Origin, missing};
use crate::data::op::{Outcome, Reply, Request, RequestError, Response};
use crate::storage::StoreError;

/// A request that no other owner can coordinate checks at this interval whether the local replay has ended.
const REPLAY_POLL_MS: u64 = 10;

/// The parts of the coordinator that have state. The read phase and the write phase keep all of theirs in the request.
#[derive(Default)]
pub(crate) struct Lifecycle {
    pub forwarder: Forwarder,
    pub confirmer: Confirmer,
    pub retries: Retries,
    pub units: Units,
}

impl Lifecycle {
    /// Starts a request. `undecided` is the position of a serial write to its key that this node has accepted and not applied.
    pub(crate) fn start(
        &mut self,
        cx: &mut RequestContext,
        origin: Origin,
        request: Request,
        attachment: Attachment,
        undecided: Option<u64>,
    ) -> Result<(), StoreError> {
        let next = self.admit(cx, origin, request, attachment, undecided)?;
        self.follow(cx, next)
    }

    /// Takes a request through its steps until it waits or has its reply. Returns the end of a command whose bundle is on trial.
    fn run(&mut self, cx: &mut RequestContext, mut next: Next) -> Result<Option<Done>, StoreError> {
        loop {
            next = match next {
                Next::Begin(running) => self.begin(cx, running)?,
                Next::Restart(mut running, reason) => {
                    reason.prepare(&mut running);
                    if !running.spans_phases() {
                        self.release_key(cx, &mut running)?;
                    }
                    Next::Begin(running)
                }
                Next::LowerLevel(running) => self.lower_level(cx, running)?,
                Next::Decide(running, reads) => self.decide(cx, running, reads)?,
                Next::Deduplicate(running, merged) => dedup_and_answer(cx, running, merged)?,
                Next::Answer(running, object, owner) => answer(cx, running, object, owner)?,
                Next::FindAttempt(running, mut merged) => match pass_earlier_attempt(cx, running, &mut merged)? {
                    Continue(running) => prepare_write(cx, running, merged)?,
                    Break(next) => next,
                },
                Next::Duplicate(mut running, payload, told) => {
                    self.release_key(cx, &mut running)?;
                    replicate_duplicate(cx, running, payload, told)?
                }
                Next::Write(running, rows) => self.write(cx, running, rows)?,
                Next::Stored(write) if write.running.unit.part == Part::Tried => Next::Tried(Done::Stored(write)),
                Next::Stored(write) => self.publish(cx, write)?,
                Next::Replicate(mut running, mut payload, reply, corrections) => {
                    running.note_written(cx, &payload);
                    if let Some(keeping) = running.reply_keeping(cx) {
                        keep_first_reply(cx, &mut running, &mut payload, keeping, &reply, corrections.rounds)?;
                    }
                    replicate(cx, running, payload, reply, corrections)?
                }
                Next::Recall(running, recall) => recall_reply(cx, running, recall)?,
                Next::Confirm(running, unit, occasion) => self.confirm_unit(cx, running, unit, occasion)?,
                Next::Bundle(running) => self.run_bundle(cx, running)?,
                Next::TimeOut(ticket, running) => timers::time_out(cx, ticket, running)?,
                Next::Finish(running, result) => self.finish(cx, running, result)?,
                Next::Wait(ticket, running) => {
                    cx.requests.park(ticket, running, cx.peers);
                    return Ok(None);
                }
                Next::Tried(done) => return Ok(Some(done)),
                Next::Done => return Ok(None),
            };
        }
    }

    /// Like [`Self::run`], for a request that is no command of a trial.
    #[inline]
    fn follow(&mut self, cx: &mut RequestContext, next: Next) -> Result<(), StoreError> {
        if matches!(next, Next::Done) { Ok(()) } else { self.run(cx, next).map(drop) }
    }

    /// Starts a read phase, unless the request must first wait for its turn, or for a confirmation that can replace that phase.
    fn begin(&mut self, cx: &mut RequestContext, running: Box<InFlightRequest>) -> Step {
        if let Some(rejection) = running.held_rejection() {
            return Ok(Next::Finish(running, Err(rejection)));
        } else if is_outsider(cx, running.partition) {
            let missing = cx.view.circle(running.partition).map(|node| cx.view.name_of(node).to_owned()).collect();
            return Ok(Next::Finish(running, Err(RequestError::Unavailable { needed: 1, reachable: 0, missing })));
        }
        let running = pass!(self.forwarder.pass_succession(cx, running)?);
        if let Err(error) = self.forwarder.check_grantor(cx, &running) {
            return Ok(Next::Finish(running, Err(error)));
        }
        let running = pass!(self.units.pass_unit_lock(cx, running)?);
        let mut running = pass!(pass_decision(cx, running)?);
        // Between two pages of a replay, the local copy may hold half of an overwrite.
        if cx.replica.is_replaying(running.partition) && cx.view.is_owner(running.partition, cx.options.me) {
            return Ok(running.delay(cx, REPLAY_POLL_MS));
        }
        let coverage = if running.bounded.is_some() { apply_bounds(cx, &mut running)? } else { Coverage::Local };
        let demand = match coverage {
            Coverage::Local => None,
            Coverage::Remote(demand) => Some(demand),
            Coverage::Early(wait_ms) => return Ok(running.delay(cx, wait_ms)),
        };
        running.widen_if_free(cx);
        if running.breadth == Breadth::WriteLevel
            && let Err(error) = check_reachable(cx, &running)
        {
            return Ok(Next::Finish(running, Err(error)));
        }
        // An addition that has begun to read other owners keeps to that in its further phases.
        running.extra_read.doubts_copy = running.extra_read.doubts_copy && running.is_ordered_write(cx)
            || self.confirmer.doubts_copy(cx, &running)?;
        if running.may_be_confirmed() {
            let of_lock = self.units.confirmation_of(&running);
            running = pass!(self.confirmer.pass_confirmation(cx, running, demand.is_some(), of_lock)?);
            if let Some(confirmed) = running.confirmed.as_ref().filter(|_| running.unit.part == Part::None) {
                self.units.send_overdue_bundles(cx, &running, confirmed.contexts())?;
            }
        }
        start_reading(cx, running, demand)
    }

    /// Ends a read phase. A write that has asked other replicas needs its key's lock for that.
    fn decide(&mut self, cx: &mut RequestContext, mut running: Box<InFlightRequest>, reads: Box<ReadPhase>) -> Step {
        if !reads.asked.is_empty() && !cx.requests.try_lock_key(&mut running) {
            return Ok(await_key(cx, running, Some(reads)));
        }
        let contexts = reads.replies.iter().map(|(node, reply)| (node, &reply.context));
        self.units.send_overdue_bundles(cx, &running, contexts)?;
        end_reading(cx, running, reads)
    }

    /// Plans a write from its `rows`, and stores it on this node.
    fn write(&mut self, cx: &mut RequestContext, mut running: Box<InFlightRequest>, mut rows: PreRead) -> Step {
        if running.cancelled {
            return Ok(Next::Finish(running, Err(RequestError::given_up())));
        } else if running.has_expired(cx) {
            return Ok(running.reject_expired(cx));
        }
        let marker = match marker(cx, &running, &rows.object) {
            Ok(marker) => marker,
            Err(error) => return Ok(Next::Finish(running, Err(error))),
        };
        let mut decision = plan_write(cx, &mut running, &mut rows, marker)?;
        if running.needs.has_pre_read() {
            decision = self.retries.guard_rerun(cx, &running, decision);
        }
        if running.confirmed.is_some() {
            decision = unshared::revise(cx, &running, decision, (&mut rows.object, &mut rows.surplus.effects))?;
        }
        if let WriteDecision::Replicate(delta, _) = &mut decision {
            self.retries.cover_unseen_attempts(cx, &running, delta, &rows.object)?;
        }
        store_write(cx, running, rows, decision)
    }

    /// Lets other requests build on a stored write, and sends its reply ahead if another node can complete its quorum.
    fn publish(&mut self, cx: &mut RequestContext, StoredWrite { mut running, reply, change }: StoredWrite) -> Step {
        // A write on a confirmed copy is final, so the next unit may begin.
        if running.confirmed.is_some() {
            self.units.note_finished(&mut running, cx.now.mono_us);
        }
        if running.may_reply_to_zone() && running.unit.part == Part::None {
            running.reply_to_zone(cx, &reply);
        }
        let (delta, object) = match change {
            Change::New(delta, object) => (delta, object),
            Change::None(payload) => {
                self.release_key(cx, &mut running)?;
                return Ok(Next::Replicate(running, payload, reply, Corrections::default()));
            }
        };
        self.retries.note_removal(cx, &mut running, &delta, &object)?;
        store_expiring_rows(cx, &running, object)?;
        self.release_key(cx, &mut running)?;
        // A confirmed write gets no correction rounds. Any write that the owners report is concurrent with it, and
        // later commands may already depend on it.
        let corrections = match running.confirmed {
            Some(_) => Corrections { has_reset_counters: true, ..Corrections::forbidden() },
            None => Corrections::default(),
        };
        self.confirmer.answer_early(cx, &running, &delta, &reply);
        Ok(Next::Replicate(running, Payload::Delta(Arc::new(delta)), reply, corrections))
    }

    /// Starts a request that has written nothing again at its fallback level.
    fn lower_level(&mut self, cx: &mut RequestContext, mut running: Box<InFlightRequest>) -> Step {
        running.take_lower_level(cx);
        running.stage = Stage::Starting;
        // An owner that has refused the higher level can serve the lower one. An unresponsive owner would only delay
        // the request further.
        let is_routed = running.lock_id().is_some()
            || is_outsider(cx, running.partition)
            || running.unanswered_forward.is_none() && !cx.view.is_owner(running.partition, cx.options.me);
        if is_routed && let Some(to) = self.forwarder.route(cx, &running, &NodeSet::default())? {
            self.release_key(cx, &mut running)?;
            return self.forwarder.forward(cx, running, to, NodeSet::default());
        }
        Ok(Next::Restart(running, Restart::LowerLevel))
    }

    /// Asks for the confirmation that the commands of the transaction or script `unit` are going to use.
    fn confirm_unit(
        &mut self,
        cx: &mut RequestContext,
        mut running: Box<InFlightRequest>,
        unit: u64,
        occasion: Occasion,
    ) -> Step {
        match occasion {
            Occasion::Claim => {
                running.confirmation = self.confirmer.ask_contexts(cx, &running, Some(unit))?;
                return Ok(self.units.wait_for_key(cx, running));
            }
            Occasion::Grant => {
                let confirmation = self.confirmer.confirm_lock(cx, &running, unit)?;
                self.units.keep_confirmation(cx, &running, unit, confirmation);
            }
            Occasion::Probe => self.confirmer.confirm_probe(cx, &running, unit)?,
        }
        Ok(Next::Finish(running, Ok(DONE)))
    }

    /// Runs the commands of a bundle in one event and replicates their writes, once the bundle has its confirmation and its keys.
    fn run_bundle(&mut self, cx: &mut RequestContext, running: Box<InFlightRequest>) -> Step {
        self.units.take_stamp(cx, &running);
        let of_lock = self.units.confirmation_of(&running);
        let running = pass!(self.confirmer.confirm_bundle(cx, running, of_lock)?);
        let running = pass!(self.units.pass_bundle(cx, running)?);
        let ran = match try_bundle(self, cx, &running)? {
            Ok(ran) => ran,
            Err(halt) => return Ok(self.units.retry_bundle(cx, running, halt)),
        };
        let partition = running.partition;
        let Replication { steps, earlier } = self.units.settle_bundle(cx, running, ran)?;
        steps.into_iter().try_for_each(|next| self.follow(cx, next))?;
        earlier.into_iter().for_each(|earlier| cx.out.send_together(earlier, partition));
        Ok(Next::Done)
    }

    /// Releases what a request holds, and sends its reply.
    fn finish(
        &mut self,
        cx: &mut RequestContext,
        mut running: Box<InFlightRequest>,
        result: Result<Reply, RequestError>,
    ) -> Step {
        if running.lowers_level_on(&result) {
            return Ok(Next::LowerLevel(running));
        }
        running.settlement(&result).mark(cx, &mut running.receipt);
        self.release_key(cx, &mut running)?;
        self.units.note_finished(&mut running, cx.now.mono_us);
        cx.provisional.end(running.partition, &running.provisional.dots);
        let mut running = pass!(pass_inquiry(cx, running, &result));
        running.receipt.took_us = cx.now.mono_us.saturating_sub(running.started_us);
        running.receipt.missing = missing(cx.view, running.partition, &running.receipt.acks);
        let result = result.and_then(|reply| running.count_absent_holders(cx).map(|()| reply));
        let result = result.map_err(|error| in_doubt(cx.view, &running, running.held_rejection().unwrap_or(error)));
        if !running.notices.is_empty() && result.as_ref().err().is_none_or(|error| error.outcome() == Outcome::Unknown)
        {
            cx.out.notices.append(&mut running.notices);
        }
        if running.unit.part != Part::None {
            return self.units.finish_part(running.unit.part, Response { result, receipt: running.receipt });
        }
        let is_ruled_out = result.as_ref().is_err_and(rules_out_write);
        let is_behind = running.is_refused_by_bounds();
        let proof = running.bounded.take().map(|it| self.confirmer.prove(cx, &running, *it, result.as_ref().err()));
        let (proof, response) = (proof.transpose()?, Response { result, receipt: running.receipt });
        // A copy of a forwarded request cannot find these replies by its operation ID.
        let is_kept = match &proof {
            Some(_) => is_ruled_out && !is_behind,
            None => (is_ruled_out || running.unit.action.is_some()) && running.lease != Lease::NONE,
        };
        if is_kept {
            self.forwarder.keep_reply(running.origin, &response);
        }
        match proof {
            Some(proof) => push_proven(cx, running.origin, running.partition, response, proof),
            None => push_answer(cx.out, running.origin, running.partition, response),
        }
        Ok(Next::Done)
    }

    /// Releases the request's key lock, and runs the requests that have waited for it.
    #[inline]
    fn release_key(&mut self, cx: &mut RequestContext, running: &mut InFlightRequest) -> Result<(), StoreError> {
        let Some(mut waiters) = cx.requests.release_key(running) else { return Ok(()) };
        while let Some(next) = waiters.resume_next(cx) {
            self.follow(cx, next)?;
        }
        Ok(())
    }
}

impl Runner for Lifecycle {
    fn units(&self) -> &Units {
        &self.units
    }

    fn run_command(
        &mut self,
        cx: &mut RequestContext,
        command: Box<InFlightRequest>,
    ) -> Result<Option<Done>, StoreError> {
        match self.check_admission(cx, &command.request) {
            Ok(()) => self.run(cx, Next::Begin(command)),
            Err(error) => self.run(cx, Next::Finish(command, Err(error))),
        }
    }
}
