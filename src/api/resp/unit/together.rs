//! Sends consecutive commands of a transaction in one slot together, so that they share their round trips.
//!
//! The slot's owner keeps their order or declines them (`node::coordinator::unit::steps`). A group has no write after a read,
//! so a `DEL` never removes data whose earlier read has failed. The last group in a slot also releases the keys that it uses.

use std::collections::VecDeque;
use std::sync::Arc;

use futures_util::future::join_all;

use super::locks::LockRoute;
use super::order::{Order, has_policy};
use super::runner::Runner;
use super::step::{ReadyCommand, Work};
use crate::api::backend::{Backend, has_bug};
use crate::api::resp::execute;
use crate::api::resp::guarantees::Guarantees;
use crate::api::resp::keys::{paged_read, paged_removal};
use crate::api::resp::plan::Plan;
use crate::api::resp::pop::Source;
use crate::api::resp::protocol::outcome::{Answer, cluster_failure};
use crate::data::choices::Choices;
use crate::data::consistency::Level;
use crate::data::op::{Key, Op, Outcome, Request, RequestError, Response};
use crate::host::clock::mono_us;
use crate::node::coordinator::is_declined;
use crate::node::injected_bugs::InjectedBug;
use crate::ring::slot::slot;
use crate::wire::unit::{Action, Envelope, LockId, Place};

/// The most commands in one group. Their replies count against the transaction's limit only once all have arrived.
pub(super) const GROUP_MAX: usize = 16;

/// The commands of a transaction that have yet to run, and the answers of those that have run in a group.
pub(super) struct Together {
    /// Each command comes with its index in the transaction, and so does each answer.
    pub steps: VecDeque<(usize, ReadyCommand)>,
    pub answers: VecDeque<(usize, Answer)>,
    /// The number of requests that were sent in groups.
    sent: u32,
    /// True once a group has not run as a whole, after which further groups would only cost time.
    is_disturbed: bool,
}

impl Together {
    pub fn new(steps: Vec<(usize, ReadyCommand)>) -> Self {
        Self { steps: steps.into(), answers: VecDeque::new(), sent: 0, is_disturbed: false }
    }

    /// Returns true if the next command may be part of a group.
    pub fn has_group(&self) -> bool {
        self.steps.front().is_some_and(|(_, step)| step.request().is_some())
    }

    /// Returns the place of the next request, whose group has `earlier` requests so far.
    pub fn place(&mut self, earlier: usize) -> Place {
        self.sent += 1;
        Place { number: self.sent, is_first: earlier == 0 }
    }
}

/// One command of a group.
pub(super) struct Member {
    /// The command's request outside its envelope.
    request: Request,
    lock_id: LockId,
    /// True if the owner releases the group's keys after this command.
    is_last: bool,
    is_timed: bool,
    /// True if the command goes on in pages after it has found its collection too large. `request` may not show that.
    may_page: bool,
}

impl Member {
    pub fn enveloped(&self, place: Place) -> Request {
        let Self { lock_id, is_last, is_timed, .. } = *self;
        let request = self.request.clone();
        Request {
            op: Envelope { action: Action::Step { lock_id, place, is_last, is_timed }, op: request.op }.into_op(),
            ..request
        }
    }

    /// Returns false if the command has certainly changed nothing.
    pub fn may_have_written(&self, response: &Response) -> bool {
        !self.request.op.is_read() && !response.result.as_ref().is_err_and(|error| error.outcome() != Outcome::Unknown)
    }

    fn needs_pages(&self, response: &Response) -> bool {
        self.may_page && matches!(response.result, Err(RequestError::CollectionTooLarge { .. }))
    }
}

impl ReadyCommand {
    /// Returns the key and the operation of a command that is one plain request.
    fn request(&self) -> Option<(&Key, &Op)> {
        let (Work::Plan(Plan::One(key, op, _)) | Work::Timed(Plan::One(key, op, _), ..)) = &self.work else {
            return None;
        };
        let is_plain =
            self.order == Order::Eventual && self.guarantees.promise().is_none() && self.guarantees.if_equal.is_none();
        // The owner confirms nothing at level `one`, nor for a possible retry.
        let is_confirmed = self.terms.consistency.read != Level::Count(1) && self.terms.op_id.is_none();
        let is_single = Source::of(op).is_none() && !(op.is_read() && paged_read::is_whole(op));
        (is_plain && is_confirmed && is_single).then_some((key, op))
    }

    /// Returns true if the command needs neither a key in the slot `finished` nor one that the transaction has yet to take. A
    /// `PUBLISH` needs all keys, so that messages leave in the order of their transactions.
    fn runs_without(&self, finished: u16, locks: &LockRoute) -> bool {
        match &self.work {
            Work::Plan(Plan::Now(_)) => true,
            Work::Plan(Plan::One(key, ..)) | Work::Timed(Plan::One(key, ..), ..) => {
                slot(&key.bytes) != finished && locks.lock_id(key).is_some()
            }
            _ => false,
        }
    }
}

/// Returns the error of a write that has run, but whose effect depends on the command with the index `at`.
fn in_doubt(what: &str, at: usize) -> RequestError {
    let missing = vec![format!("the {what} of command {} of the transaction", at + 1)];
    RequestError::Timeout { needed: 0, got: 0, missing, mutation: true }
}

impl Runner {
    /// Runs the next commands as a group, if all earlier answers were taken. A group of one pays only if it releases its key.
    pub(super) async fn send_together(&mut self, together: &mut Together) {
        if together.is_disturbed || !together.answers.is_empty() || self.is_serial() {
            return;
        }
        let (group, sent_us) = (self.next_group(together), mono_us());
        if group.len() > 1 || group.last().is_some_and(|only| only.is_last) {
            let requests = group.iter().enumerate().map(|(at, member)| member.enveloped(together.place(at))).collect();
            let responses = self.submit_in_order(requests).await;
            self.take_responses(together, group.into_iter().zip(responses).collect(), sent_us).await;
        }
    }

    pub(super) async fn submit_in_order(&self, requests: Vec<Request>) -> Vec<Response> {
        let hung_up = Arc::default();
        join_all(requests.into_iter().map(|request| self.backend.submit(request, &hung_up))).await
    }

    /// Returns the next commands, as far as they may be sent together.
    pub(super) fn next_group(&self, together: &mut Together) -> Vec<Member> {
        let mut group = Vec::<Member>::new();
        let Some(locks) = &self.locks else { return group };
        for (_, step) in together.steps.iter_mut().take(GROUP_MAX) {
            let Some((key, op)) = self.refresh(&mut step.work).ok().and_then(|()| step.request()) else { break };
            let may_run = !has_policy(&self.backend, key)
                && step.keeps_level(&self.backend, key)
                && execute::refusal(key, op, &step.terms, &self.command_budget()).is_none();
            let fits = |lock_id: &LockId| {
                group.last().is_none_or(|Member { request: last, lock_id: its, .. }| {
                    (its, slot(&last.key.bytes)) == (lock_id, slot(&key.bytes)) && (op.is_read() || !last.op.is_read())
                })
            };
            let Some(lock_id) = locks.route.lock_for_steps(key).filter(|lock_id| may_run && fits(lock_id)) else {
                break;
            };
            let request = execute::request(&self.backend, key.clone(), op.clone(), &step.terms, 0);
            let request = paged_removal::first_attempt(&self.backend, request);
            let is_timed =
                matches!(step.work, Work::Timed(..)) && !has_bug(&self.backend, InjectedBug::TtlsCountFromQueueing);
            let may_page = paged_read::is_whole(op) && !has_bug(&self.backend, InjectedBug::GroupsNotPaged);
            group.push(Member { request, lock_id, is_last: false, is_timed, may_page });
        }
        let mut later = together.steps.iter().skip(group.len());
        if let Some(last) = group.last_mut() {
            let finished = slot(&last.request.key.bytes);
            last.is_last = later.all(|(_, step)| step.runs_without(finished, &locks.route))
                && locks.route.may_release(finished)
                || has_bug(&self.backend, InjectedBug::KeysReleasedEarly);
        }
        group
    }

    /// Turns the responses of a group into answers. The commands that have certainly not run stay among the steps.
    pub(super) async fn take_responses(
        &mut self,
        together: &mut Together,
        mut group: VecDeque<(Member, Response)>,
        sent_us: u64,
    ) {
        let Some(locks) = self.locks.as_ref().map(|locks| locks.route.clone()) else { return };
        if group.back().is_some_and(|(last, response)| last.is_last && response.result.is_ok()) {
            group.iter().for_each(|(member, _)| locks.note_released(&member.request.key));
        }
        // The first command that has failed, and the writes that have run only in their second attempts.
        let (mut failed, mut redone) = (None, Vec::<(usize, Key)>::new());
        while let Some((member, mut response)) = group.pop_front() {
            let has_not_run = member.needs_pages(&response) || response.result.as_ref().is_err_and(is_declined);
            together.is_disturbed |= has_not_run;
            if has_not_run || failed.is_some() && !member.may_have_written(&response) {
                return;
            }
            let (key, is_write, mut is_redone) = (&member.request.key, !member.request.op.is_read(), false);
            if failed.is_none() && response.result.is_err() && locks.is_dispensable(key) {
                let own = Choices::exactly(member.request.consistency);
                let routed = self.routed(Guarantees { own, ..Guarantees::default() });
                let second =
                    routed.repeat(&locks, member.request.clone(), response.clone(), sent_us, &Arc::default()).await;
                (together.is_disturbed, is_redone) = (true, second.result.is_ok() && !second.receipt.duplicate);
                // Pages must not follow the later writes of the group, so the command then keeps its first error.
                if !member.needs_pages(&second) {
                    response = second;
                } else if !group.iter().any(|(later, its)| later.may_have_written(its)) {
                    return;
                }
            }
            if is_write && response.result.is_ok() {
                let overtaken = redone.iter().find(|(_, written)| written == key && !is_redone);
                // The write may rest on one that too few replicas have, or has taken effect before an earlier one.
                let doubt = failed.map(|at| in_doubt("replication", at));
                if let Some(error) = doubt.or(overtaken.map(|(at, _)| in_doubt("first attempt", *at))) {
                    response.result = Err(error);
                }
            }
            let Some((
                at,
                ReadyCommand { work: Work::Plan(Plan::One(.., shape)) | Work::Timed(Plan::One(.., shape), ..), .. },
            )) = together.steps.pop_front()
            else {
                unreachable!("the step has a request")
            };
            redone.extend((is_write && is_redone).then(|| (at, key.clone())));
            self.keep_receipt(response.receipt, 1, is_write);
            let answer = shape.answer(response.result);
            failed = failed.or(cluster_failure(&answer).map(|_| at));
            together.answers.push_back((at, answer));
        }
    }
}
