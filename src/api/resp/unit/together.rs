//! Sends consecutive commands of a transaction on one key together, so that they share their round trips.
//!
//! The key's owner keeps their order or declines them (`node::coordinator::unit_steps`). A group has no write after a read,
//! so a `DEL` never removes data whose earlier read has failed.

use std::collections::VecDeque;
use std::sync::Arc;

use futures_util::future::join_all;

use super::order::{Order, has_policy};
use super::runner::Runner;
use super::step::{Step, Work};
use crate::api::backend::Backend;
use crate::api::resp::outcome::{Answer, cluster_failure};
use crate::api::resp::plan::Plan;
use crate::api::resp::pop::Source;
use crate::api::resp::{execute, paged_read, paged_removal};
use crate::data::consistency::Level;
use crate::data::op::{Key, Op, Outcome, Request, RequestError, Response};
use crate::node::coordinator::is_declined;
use crate::wire::unit::{Action, Envelope};

/// The most commands in one group. Their replies count against the transaction's limit only once all have arrived.
const GROUP_MAX: usize = 16;

/// The state of a transaction's groups.
#[derive(Default)]
pub(super) struct Together {
    /// The answers that the transaction has yet to take, each with its command's index.
    pub answers: VecDeque<(usize, Answer)>,
    /// True once the owner has declined a command, after which further groups would only cost time.
    is_declined: bool,
}

impl Step {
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
}

impl<B: Backend> Runner<B> {
    /// Runs a group from the front of `steps`, if there is one and all earlier answers were taken. The commands that have
    /// certainly not run stay in `steps`.
    pub(super) async fn send_together(&mut self, steps: &mut VecDeque<(usize, Step)>, together: &mut Together) {
        if together.is_declined || !together.answers.is_empty() || self.is_serial() {
            return;
        }
        let group = self.next_group(steps);
        if group.len() < 2 {
            return;
        }
        let hung_up = Arc::default();
        let responses = join_all(group.into_iter().map(|request| self.backend.submit(request, &hung_up))).await;
        let mut failed = None;
        for Response { mut result, receipt } in responses {
            let Some((_, op)) = steps.front().and_then(|(_, step)| step.request()) else { return };
            let needs_pages =
                paged_read::is_whole(op) && matches!(result, Err(RequestError::CollectionTooLarge { .. }));
            let (is_write, has_not_run) = (!op.is_read(), needs_pages || result.as_ref().is_err_and(is_declined));
            together.is_declined |= has_not_run;
            let has_no_effect = !is_write || result.as_ref().is_err_and(|error| error.outcome() != Outcome::Unknown);
            if has_not_run || failed.is_some() && has_no_effect {
                return;
            }
            // The write may rest on an earlier one that too few replicas have.
            if let (Some(at), Ok(_)) = (failed, &result) {
                let missing = vec![format!("the replication of command {} of the transaction", at + 1)];
                result = Err(RequestError::Timeout { needed: 0, got: 0, missing, mutation: true });
            }
            let Some((at, Step { work: Work::Plan(Plan::One(.., shape)) | Work::Timed(Plan::One(.., shape), ..), .. })) =
                steps.pop_front()
            else {
                unreachable!("the step has a request")
            };
            self.keep_receipt(receipt, 1, is_write);
            let answer = shape.answer(result);
            failed = failed.or(cluster_failure(&answer).map(|_| at));
            together.answers.push_back((at, answer));
        }
    }

    /// Returns the requests of the commands at the front of `steps` that may be sent together.
    fn next_group(&self, steps: &mut VecDeque<(usize, Step)>) -> Vec<Request> {
        let mut group: Vec<Request> = Vec::new();
        let Some(lease) = self.lease.as_ref().filter(|_| steps.len() > 1) else { return group };
        let count = steps.len();
        for (at, step) in steps.iter_mut().take(GROUP_MAX) {
            let Some((key, op)) = self.refresh(&mut step.work).ok().and_then(|()| step.request()) else { break };
            let fits = group.last().is_none_or(|last| last.key == *key && (op.is_read() || !last.op.is_read()));
            let may_run = !has_policy(&self.backend, key)
                && execute::refusal(key, op, &step.terms, &self.command_budget()).is_none();
            let Some(hold) = lease.route.hold_for_steps(key).filter(|_| fits && may_run) else { break };
            let request = execute::request(&self.backend, key.clone(), op.clone(), &step.terms, 0);
            let request = paged_removal::first_attempt(&self.backend, request);
            let (is_first, is_last) = (group.is_empty(), group.len() + 1 == count);
            let action = Action::Step { hold, number: *at as u32, is_first, is_last };
            group.push(Request { op: Envelope { action, op: request.op }.into_op(), ..request });
        }
        group
    }
}
