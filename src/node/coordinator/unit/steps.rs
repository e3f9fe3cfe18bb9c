//! Keeps the order of the requests (*steps*) that a transaction sends together (a *group*).
//!
//! A write on a confirmed copy is final unless its expiry is in doubt, so the next step can run as soon as the write is stored here, and
//! the steps share one round trip. A transaction's first group begins with the steps that take its keys, and its last step
//! releases them. A short transaction therefore holds no key while a message travels.
//!
//! The owner declines a step that arrives out of order or finds no confirmation. It also declines all steps after one
//! that has failed. The node that runs the transaction (its *driver*) sends those again.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::lock::{REPORT_AFTER_US, expires_within};
use crate::data::op::{Key, Reply, RequestError};
use crate::node::coordinator::request::{InFlightRequest, Stage};
use crate::node::coordinator::{Coordinator, RequestContext};
use crate::node::injected_bugs::InjectedBug;
use crate::storage::StoreError;
use crate::wire::message::Ticket;
use crate::wire::unit::{Action, Claim, LockId, Place};

/// The error text of a step that has not run. Nodes match on it: never change it.
const DECLINED: &str = "the command must wait for the one before it";
/// A group waits for its keys for at most its timeout divided by this number, so that its writes still count as first
/// attempts.
const TIME_PARTS: u64 = 8;
/// The most transactions whose groups one shard tracks. At that limit it forgets those that were idle for `KEPT_US`.
const UNITS_MAX: usize = 16_384;
const KEPT_US: u64 = 10_000_000;

/// A request's position, task and progress within its group.
#[derive(Clone, Copy)]
pub(in crate::node::coordinator) struct Step {
    lock_id: LockId,
    place: Place,
    job: Job,
    state: State,
}

#[derive(Clone, Copy)]
pub(in crate::node::coordinator) enum Job {
    Take { waited_us: u64 },
    Run { is_last: bool, is_timed: bool },
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Offered,
    /// The step waits for an earlier one.
    Waiting,
    /// All earlier steps have taken effect.
    Due,
    /// The step has begun. A command still needs its confirmation.
    Started,
    Confirmed,
}

impl Step {
    pub fn new(lock_id: LockId, place: Place, job: Job) -> Box<Self> {
        Box::new(Self { lock_id, place, job, state: State::Offered })
    }
}

/// The latest group of one transaction.
#[derive(Default)]
struct Group {
    /// The highest number of any step that has arrived.
    number: Option<u32>,
    /// True while the group accepts the step with the next number.
    is_open: bool,
    /// True from the start of a step until no other waits.
    is_busy: bool,
    has_failed: bool,
    waiting: VecDeque<Ticket>,
    /// The keys that the steps have taken or used.
    keys: BTreeSet<Key>,
    arrived_us: u64,
    /// The end of the wait for the keys, once that wait has begun.
    until_us: Option<u64>,
    /// The time from the group's arrival to its first command.
    delay_ms: Option<u64>,
}

impl Group {
    /// Returns true if the step belongs to this group, or begins a new one. No number is accepted twice, or after a higher one.
    fn admit(&mut self, Place { number, is_first }: Place, now_us: u64) -> bool {
        if is_first && !self.is_busy && self.number < Some(number) {
            *self = Self { is_open: true, arrived_us: now_us, ..Self::default() };
        } else {
            self.is_open &= !is_first && self.number.is_some_and(|last| number.checked_sub(1) == Some(last));
        }
        self.number = self.number.max(Some(number));
        self.is_open
    }

    fn fail(&mut self) {
        (self.is_open, self.has_failed) = (false, true);
    }
}

/// The groups of one shard.
#[derive(Default)]
pub(in crate::node::coordinator) struct Groups {
    by_unit: BTreeMap<u64, Group>,
    /// The units whose next waiting step must be started or declined.
    due: VecDeque<u64>,
}

impl Groups {
    pub fn is_due(&self) -> bool {
        !self.due.is_empty()
    }

    /// Forgets a transaction that has ended.
    pub fn forget(&mut self, unit: u64) {
        if self.by_unit.get(&unit).is_some_and(|group| !group.is_busy) {
            self.by_unit.remove(&unit);
        }
    }

    /// Returns the group of `unit`, unless the group is new and the shard already tracks [`UNITS_MAX`] groups.
    fn of(&mut self, unit: u64, now_us: u64) -> Option<&mut Group> {
        if self.by_unit.len() >= UNITS_MAX {
            self.by_unit.retain(|_, group| group.is_busy || now_us < group.arrived_us + KEPT_US);
        }
        (self.by_unit.len() < UNITS_MAX || self.by_unit.contains_key(&unit))
            .then(|| self.by_unit.entry(unit).or_insert_with(|| Group { arrived_us: now_us, ..Group::default() }))
    }

    /// Lets the next step of `unit` follow.
    fn pass_on(&mut self, unit: u64) {
        let Some(group) = self.by_unit.get_mut(&unit) else { return };
        group.is_busy = !group.waiting.is_empty();
        self.due.extend(group.is_busy.then_some(unit));
    }
}

/// Returns true if the owner has declined a step.
pub(crate) fn is_declined(error: &RequestError) -> bool {
    matches!(error, RequestError::Overloaded(cause) if cause == DECLINED)
}

impl Coordinator {
    /// Returns the request, unless it is a step that must wait or is declined.
    #[inline]
    pub(in crate::node::coordinator) fn pass_group(
        &mut self,
        cx: &mut RequestContext,
        running: Box<InFlightRequest>,
    ) -> Result<Option<Box<InFlightRequest>>, StoreError> {
        match running.unit.step.as_ref().map(|step| step.state) {
            Some(State::Offered) => self.join_group(cx, running),
            Some(State::Due) => self.start_step(cx, running),
            _ => Ok(Some(running)),
        }
    }

    fn join_group(
        &mut self,
        cx: &mut RequestContext,
        mut running: Box<InFlightRequest>,
    ) -> Result<Option<Box<InFlightRequest>>, StoreError> {
        let (ticket, now_us) = (self.ticket(), cx.now.mono_us);
        let Some(step) = running.unit.step.as_deref_mut() else { return Ok(Some(running)) };
        let (unit, takes_key) = (step.lock_id.unit, matches!(step.job, Job::Take { .. }));
        let mut group = self.groups.of(unit, now_us);
        let is_admitted = group.as_mut().is_some_and(|group| group.admit(step.place, now_us));
        let Some(group) = group.filter(|_| is_admitted || cx.options.planted == InjectedBug::StepsUnordered) else {
            return self.decline(cx, running).map(|()| None);
        };
        let waits = std::mem::replace(&mut group.is_busy, true);
        step.state = if waits { State::Waiting } else { State::Due };
        group.waiting.extend(waits.then_some(ticket));
        if takes_key {
            self.prepare(cx, &running, unit)?;
        }
        if !waits {
            return self.start_step(cx, running);
        }
        self.units.note_waiting(&running);
        (running.stage, running.wake_us) = (Stage::AwaitingStep, running.deadline_us);
        self.park(ticket, running);
        Ok(None)
    }

    /// Returns a step that is due as an ordinary `Lock` or `Run`, or `None` while it waits for a confirmation or an expiry.
    fn start_step(
        &mut self,
        cx: &mut RequestContext,
        mut running: Box<InFlightRequest>,
    ) -> Result<Option<Box<InFlightRequest>>, StoreError> {
        let Some(&Step { lock_id: LockId { unit, .. }, job, .. }) = running.unit.step.as_deref() else {
            return Ok(Some(running));
        };
        let now_us = cx.now.mono_us;
        // No key is held during the round trip of a question.
        if matches!(job, Job::Take { .. })
            && let Some(question) = self.prepared.get_mut(unit, &running.request.key).and_then(|it| it.question())
            && self.questions.is_open(question)
        {
            self.await_question(running, question);
            return Ok(None);
        }
        let group = self.groups.by_unit.get_mut(&unit).expect("a busy group is kept");
        // An earlier key may have come close to its expiry during the wait for a later one.
        let has_waited = group.until_us.is_some() && group.keys.len() > 1 && group.arrived_us < now_us;
        if matches!(job, Job::Run { .. }) && group.delay_ms.is_none() && has_waited {
            for key in &group.keys {
                if let Some(wait_us) = expires_within(cx, running.partition, key, self.units.expiry_margin_us())? {
                    self.delay(cx, running, wait_us / 1_000);
                    return Ok(None);
                }
            }
        }
        match job {
            Job::Take { waited_us } => {
                let patience_us = REPORT_AFTER_US.min(running.request.timeout_us / TIME_PARTS);
                let wait_us = group.until_us.get_or_insert(now_us + patience_us).saturating_sub(now_us);
                running.unit.lock_and_confirm(Action::Lock { unit, claim: Claim::Firm, waited_us, wait_us });
            }
            Job::Run { is_timed, .. } => {
                let delay_ms = *group.delay_ms.get_or_insert((now_us - group.arrived_us) / 1_000);
                if let Some(at_ms) = running.decoded.expiry_mut().filter(|_| is_timed) {
                    *at_ms = at_ms.saturating_add(delay_ms);
                }
                running.request.fresh &= running.needs.is_read() || running.is_waited_for(cx);
            }
        }
        running.unit.step.iter_mut().for_each(|step| step.state = State::Started);
        Ok(Some(running))
    }

    /// Returns the request, unless it is a step whose copy is not confirmed.
    pub(in crate::node::coordinator) fn pass_step(
        &mut self,
        cx: &mut RequestContext,
        mut running: Box<InFlightRequest>,
    ) -> Result<Option<Box<InFlightRequest>>, StoreError> {
        let Some(step) = running.unit.step.as_mut().filter(|step| step.state == State::Started) else {
            return Ok(Some(running));
        };
        if running.confirmed.is_none() {
            return self.decline(cx, running).map(|()| None);
        }
        step.state = State::Confirmed;
        Ok(Some(running))
    }

    fn decline(&mut self, cx: &mut RequestContext, running: Box<InFlightRequest>) -> Result<(), StoreError> {
        self.finish(cx, running, Err(RequestError::Overloaded(DECLINED.into())))
    }

    /// Ends the step of a finished request. For a timed step, subtracts the group's delay from an expiry in `result`,
    /// so that the expiry is relative to the time at which the driver sent the step.
    pub(in crate::node::coordinator) fn finish_step(
        &mut self,
        running: &mut InFlightRequest,
        result: &mut Result<Reply, RequestError>,
        now_us: u64,
    ) {
        let has_begun = |step: &&Step| !matches!(step.state, State::Offered | State::Waiting);
        let Some(&Step { lock_id, job, .. }) = running.unit.step.as_deref().filter(has_begun) else { return };
        let Some(group) = self.groups.by_unit.get_mut(&lock_id.unit) else { return };
        match (job, result) {
            (Job::Run { is_timed: true, .. }, Ok(Reply::Deadline(Some(Some(at_ms))))) => {
                *at_ms = at_ms.saturating_sub(group.delay_ms.unwrap_or(0));
            }
            (Job::Run { .. }, Ok(_)) | (Job::Take { .. }, Ok(Reply::Bool(true))) => {}
            (Job::Run { .. }, Err(_)) => group.fail(),
            (Job::Take { .. }, _) => {
                group.fail();
                std::mem::take(&mut group.keys).iter().for_each(|key| self.units.release(key, lock_id, now_us));
            }
        }
        if group.has_failed { self.groups.pass_on(lock_id.unit) } else { self.complete_step(running, now_us) }
    }

    /// Lets the step after `running` begin, or releases the keys, if `running` is a step that has taken effect.
    #[inline]
    pub(in crate::node::coordinator) fn complete_step(&mut self, running: &mut InFlightRequest, now_us: u64) {
        let Some(Step { lock_id, job, .. }) = running.unit.step.take().map(|step| *step) else { return };
        let Some(group) = self.groups.by_unit.get_mut(&lock_id.unit) else { return };
        group.keys.insert(running.request.key.clone());
        let is_last = matches!(job, Job::Run { is_last: true, .. });
        if is_last {
            std::mem::take(&mut group.keys).iter().for_each(|key| self.units.release(key, lock_id, now_us));
        }
        self.groups.pass_on(lock_id.unit);
        if is_last {
            self.groups.forget(lock_id.unit);
        }
    }

    /// Starts or declines the steps whose predecessors have ended.
    pub(super) fn advance_groups(&mut self, cx: &mut RequestContext) -> Result<(), StoreError> {
        while let Some(unit) = self.groups.due.pop_front() {
            let ticket = self.groups.by_unit.get_mut(&unit).and_then(|group| group.waiting.pop_front());
            let next = ticket.and_then(|ticket| self.unpark(ticket));
            let Some(group) = self.groups.by_unit.get_mut(&unit) else { continue };
            match next {
                Some(mut next) if !group.has_failed => {
                    next.unit.step.iter_mut().for_each(|step| step.state = State::Due);
                    next.stage = Stage::Starting;
                    self.begin(cx, next)?;
                }
                // A step that is no longer parked has timed out.
                next => {
                    group.fail();
                    self.groups.pass_on(unit);
                    next.map_or(Ok(()), |next| self.decline(cx, next))?;
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_admits_its_steps_only_in_order_and_once() {
        // Groups begin at the numbers 0 and 10.
        for (arrivals, admitted) in [
            (&[0, 1, 2, 10, 11][..], &[0, 1, 2, 10, 11][..]),
            (&[0, 2, 1, 2, 3, 10], &[0, 10]),
            (&[1, 0, 1, 2], &[]),
            (&[0, 1, 1, 2], &[0, 1]),
            (&[0, 10, 1, 11], &[0, 10]),
        ] {
            let mut group = Group::default();
            let admits = |number: &u32| group.admit(Place { number: *number, is_first: number.is_multiple_of(10) }, 0);
            assert_eq!(arrivals.iter().copied().filter(admits).collect::<Vec<_>>(), admitted, "{arrivals:?}");
        }
    }
}
