//! Combines a connection's consecutive writes to one key into a single request.
//!
//! Writes to one key run in order, so a pipeline of them would otherwise take one replication round trip each. When
//! such a write starts, the writes that wait directly behind it join its request. They stay in the queue, and each gets
//! the reply that it would have had alone. If a combined increment overflows, the first command runs again alone; any
//! other error of the request is the reply to all the commands.
//!
//! Many writes that cannot become one operation share a bundle instead (`unit::pipelined`).

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::oneshot;

use super::state::{Connection, Finished, Group, ReplyStyle, Run, Work};
use crate::api::resp::execute;
use crate::api::resp::plan::{Plan, Shape};
use crate::api::resp::protocol::frame::Frame;
use crate::api::resp::protocol::outcome::Outcome;
use crate::api::resp::unit::PipelinedWrites;
use crate::data::op::{Condition, Key, Op, Reply, RequestError, Response, SetExpiry};
use crate::host::telemetry::Phases;

/// Returns the integer that `op` adds; 0 for any other operation.
fn amount(op: &Op) -> i64 {
    match op {
        Op::Increment { by, .. } | Op::HashIncrement { by, .. } => by.to_integer().unwrap_or(0),
        _ => 0,
    }
}

/// Combines `first` and then `second` into one operation, if both replies can be derived from that operation's reply.
///
/// Increments must have the same sign. Every intermediate value then lies between the old value and the new one, so it
/// cannot overflow unless the sum does.
fn combined(first: &Op, second: &Op) -> Option<Op> {
    let overwrites = |op: &Op| matches!(op, Op::Set { condition: Condition::Always, old: false, expiry, .. } if *expiry != SetExpiry::Keep);
    let is_exact = || {
        let (one, two) = (amount(first), amount(second));
        one.signum() * two.signum() > 0 && one.checked_add(two).is_some()
    };
    match (first, second) {
        (Op::Increment { by: one, integer: true }, Op::Increment { by: two, integer: true }) if is_exact() => {
            Some(Op::Increment { by: one.checked_add(*two)?, integer: true })
        }
        (
            Op::HashIncrement { field, by: one, integer: true },
            Op::HashIncrement { field: other, by: two, integer: true },
        ) if field == other && is_exact() => {
            Some(Op::HashIncrement { field: field.clone(), by: one.checked_add(*two)?, integer: true })
        }
        _ => (overwrites(first) && overwrites(second)).then(|| second.clone()),
    }
}

impl Work {
    /// Returns the command's key and operation if it may share a request with other commands. Returns `None` if it is
    /// traced, has an operation ID from the client, or is not a single request.
    fn sharable(&self) -> Option<(&Key, &Op)> {
        let is_plain = self.scope.is_none() && self.terms.op_id.is_none();
        match &self.run {
            Run::Plan(Plan::One(key, op, _)) if is_plain => Some((key, op)),
            _ => None,
        }
    }

    /// Returns the command's operation if it may share a request with the command `first`.
    fn op_beside(&self, first: &Self) -> Option<&Op> {
        let options = |work: &Self| (work.terms.consistency, work.terms.timeout_us);
        let (key, op) = self.sharable()?;
        (key == first.sharable()?.0 && options(self) == options(first)).then_some(op)
    }
}

fn write_outcome(shape: Shape, Response { result, receipt }: Response) -> Outcome {
    Outcome { answer: shape.answer(result), receipt: Some((receipt, 1)), mutation: true }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    /// Extends the request of a command that is about to start with the writes that wait directly behind it.
    pub(super) fn combine(&mut self, ticket: u64, work: &mut Work) {
        let mut waiting = self.queue.successors(ticket).peekable();
        if waiting.peek().is_none() || self.groups.contains_key(&ticket) {
            return;
        }
        let Some((key, op)) = work.sharable() else { return };
        let mut group = Group { first: (key.clone(), op.clone(), work.terms), followers: 0, later_sum: 0 };
        let mut whole = op.clone();
        for op in waiting.map_while(|next| next.op_beside(work)) {
            let Some(both) = combined(&whole, op) else { break };
            whole = both;
            group.followers += 1;
            group.later_sum += amount(op);
        }
        if let (Run::Plan(Plan::One(_, op, _)), 1..) = (&mut work.run, group.followers) {
            *op = whole;
            self.groups.insert(ticket, group);
        } else if ticket >= self.bundles_from {
            self.bundle(ticket, work);
        }
    }

    /// Makes a command that is about to start send a bundle with the writes that wait directly behind it, if they are many.
    fn bundle(&mut self, ticket: u64, work: &mut Work) {
        let Some((key, op)) = work.sharable() else { return };
        let later = self.queue.successors(ticket).map_while(|next| next.op_beside(work));
        let Some(writes) = PipelinedWrites::of(&self.backend, key, std::iter::once(op).chain(later), work.terms) else {
            return;
        };
        let Run::Plan(Plan::One(key, op, shape)) = std::mem::replace(&mut work.run, Run::Plan(Plan::Now(Frame::Null)))
        else {
            unreachable!("the command is a single request");
        };
        let (backend, server, client) = (self.backend.clone(), self.server.clone(), self.session.client.clone());
        let (terms, (followers, responses)) = (work.terms, oneshot::channel());
        self.bundles.insert(ticket, responses);
        work.run = Run::Job(Box::new(move |_, budget| {
            Box::pin(async move {
                let mut own = budget.detached();
                own.hung_up = budget.hung_up.clone();
                let Some(mut responses) = writes.run(backend.clone(), server, client, own).await else {
                    return execute::run(backend, Plan::One(key, op, shape), terms, budget).await;
                };
                let first = responses.remove(0);
                drop(followers.send(responses));
                write_outcome(shape, first)
            })
        }));
    }

    /// Records a command that has run as a future, and answers the writes that have shared its bundle.
    pub(super) fn finish_job(&mut self, finished: Finished, started: &mut Vec<(u64, Work)>) {
        let bundle = self.bundles.remove(&finished.ticket);
        self.finish(finished, Phases::default(), started);
        let Some(mut bundle) = bundle else { return };
        let Ok(responses) = bundle.try_recv() else {
            // The next bundles would probably be declined too.
            self.bundles_from = self.next_ticket();
            return;
        };
        for response in responses {
            let Some((ticket, Work { run: Run::Plan(Plan::One(.., shape)), mut style, .. })) = started.pop() else {
                unreachable!("a command of a bundle unblocks exactly the next one");
            };
            self.pipeline.record_start(&mut style.role);
            let outcome = write_outcome(shape, response);
            self.finish(Finished { ticket, outcome, style }, Phases::default(), started);
        }
    }

    /// Answers all commands of `group`, the first of which has the given ticket, shape and style.
    pub(super) fn finish_group(
        &mut self,
        group: Group,
        (mut ticket, mut shape, mut style): (u64, Shape, ReplyStyle),
        response: Response,
        phases: Phases,
        started: &mut Vec<(u64, Work)>,
    ) {
        let Group { first: (key, op, terms), mut followers, mut later_sum } = group;
        if followers > 0 && response.result == Err(RequestError::Overflow) {
            // Nothing was applied, and the first increment may still fit. A group of one keeps it from being combined
            // again.
            self.groups.insert(ticket, Group { first: (key.clone(), op.clone(), terms), followers: 0, later_sum: 0 });
            started.push((ticket, Work { run: Run::Plan(Plan::One(key, op, shape)), terms, style, scope: None }));
            return;
        }
        loop {
            let result = match &response.result {
                Ok(Reply::Integer(last)) => Ok(Reply::Integer(last.saturating_sub(later_sum))),
                other => other.clone(),
            };
            let outcome = write_outcome(shape, Response { result, receipt: response.receipt.clone() });
            self.finish(Finished { ticket, outcome, style }, phases, started);
            if followers == 0 {
                return;
            }
            let Some((next, Work { run: Run::Plan(Plan::One(_, op, its_shape)), style: its_style, .. })) =
                started.pop()
            else {
                unreachable!("a command of a group unblocks exactly the next one");
            };
            (ticket, shape, style) = (next, its_shape, its_style);
            followers -= 1;
            later_sum -= amount(&op);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::decimal::Decimal;

    fn add(by: i64) -> Op {
        Op::Increment { by: Decimal::from_integer(by), integer: true }
    }

    fn add_to(field: &'static str, by: i64) -> Op {
        Op::HashIncrement { field: field.into(), by: Decimal::from_integer(by), integer: true }
    }

    fn set(value: &'static str, expiry: SetExpiry, condition: Condition) -> Op {
        Op::Set { value: value.into(), expiry, condition, old: false }
    }

    #[test]
    fn increments_combine_only_if_no_intermediate_value_can_overflow() {
        assert_eq!(combined(&add(1), &add(2)), Some(add(3)));
        assert_eq!(combined(&add(-1), &add(-2)), Some(add(-3)));
        assert_eq!(combined(&add_to("f", 1), &add_to("f", 2)), Some(add_to("f", 3)));
        let float = Op::Increment { by: Decimal::from_integer(1), integer: false };
        let apart = [
            (add(1), add(-1)),
            (add(i64::MAX), add(1)),
            (add(1), float),
            (add(1), add_to("f", 1)),
            (add_to("f", 1), add_to("g", 1)),
        ];
        for (first, second) in apart {
            assert_eq!(combined(&first, &second), None, "{first:?} and {second:?}");
        }
    }

    #[test]
    fn a_value_is_skipped_only_if_nothing_depends_on_it() {
        let first = set("a", SetExpiry::At(5), Condition::Always);
        let plain = set("b", SetExpiry::Never, Condition::Always);
        assert_eq!(combined(&first, &plain), Some(plain.clone()));
        for other in
            [set("b", SetExpiry::Keep, Condition::Always), set("b", SetExpiry::Never, Condition::Absent), add(1)]
        {
            assert_eq!(combined(&first, &other), None, "{other:?}");
            assert_eq!(combined(&other, &plain), None, "{other:?}");
        }
    }
}
