//! Runs the commands whose short request can remove any number of entries: `DEL`, and the trims of lists, sorted sets and streams.
//!
//! The command first goes out whole. If it exceeds the budget of a step, its owner refuses it, and it runs in steps under a `hold`. A
//! serial command must be atomic, and the retry of one with an operation ID could remove further entries, so those have no such budget.

use std::sync::Arc;

use super::hold::{Hold, Holder};
use crate::api::backend::{Backend, Through};
use crate::data::consistency::Receipt;
use crate::data::list::ListOp;
use crate::data::op::{Op, Reply, Request, RequestError, Response};
use crate::data::operation::{KeyOp, Operation};
use crate::data::sorted::{Range, Selection, SortedOp};
use crate::data::step::StepRole;
use crate::data::stream::{Keep, StreamOp, Trim};
use crate::host::member::Member;
use crate::host::paged_delete;
use crate::host::reply::HungUp;
use crate::wire::message::STEP_ROWS;

/// A longer trim does not hold its key, because the producers of a queue would time out.
const HELD_TRIM_MAX: u64 = 100_000;
/// A `DEL` holds its key for this many entries, which is also the most that one write deletes.
const HELD_DELETE_MAX: usize = 20_000;
const STEP: u64 = STEP_ROWS as u64;

enum Removal {
    Key,
    List(ListOp),
    Sorted(Range),
    Stream(Trim),
    /// An addition without its exact trim, and that trim.
    Capped(Op, Trim),
}

impl Removal {
    fn of(op: &Op) -> Option<Self> {
        Some(match op.operation() {
            Operation::Key(KeyOp::Delete) => Self::Key,
            Operation::List(op @ (ListOp::Trim { .. } | ListOp::Remove { .. })) => Self::List(op.clone()),
            Operation::Sorted(SortedOp::RemoveRange { selection, returns: false }) => {
                Self::Sorted(selection.range.clone())
            }
            Operation::Stream(&StreamOp::Trim(trim)) => Self::Stream(trim),
            Operation::Stream(&StreamOp::Add { id, ref fields, if_exists, trim: Some(trim) })
                if !trim.is_approximate =>
            {
                Self::Capped(Op::from(StreamOp::Add { id, fields: fields.clone(), if_exists, trim: None }), trim)
            }
            _ => return None,
        })
    }
}

/// Returns true if `op` may need steps.
pub(in crate::api::resp) fn applies(op: &Op) -> bool {
    Removal::of(op).is_some()
}

fn may_split<B: Backend>(backend: &B, request: &Request) -> bool {
    !request.remember && !backend.is_serial(&request.key)
}

/// Returns the node that takes the holds, if the request has the budget of a step.
fn holding_node<'a, B: Backend>(backend: &'a B, request: &Request) -> Option<&'a dyn Member> {
    backend.node().filter(|_| may_split(backend, request))
}

/// Makes an `LREM` fail instead of searching a long list, if it may run in pages.
pub(in crate::api::resp) fn first_attempt<B: Backend>(backend: &B, request: Request) -> Request {
    if may_split(backend, &request) { Request { op: failing_early(request.op), ..request } } else { request }
}

/// Like [`first_attempt`], for the operation of a command that may use pages.
pub(in crate::api::resp) fn failing_early(op: Op) -> Op {
    match op {
        Op::List(ListOp::Remove { count, value }) => Op::List(ListOp::QuickRemove { count, value }),
        op => op,
    }
}

/// Returns the form of a request that fails early, and without an effect, if the removal needs steps.
pub(in crate::api::resp) fn as_whole<B: Backend>(backend: &B, request: Request) -> Request {
    let mut request = first_attempt(backend, request);
    if holding_node(backend, &request).is_some() {
        request.step_role = Some(StepRole::Whole);
    }
    request
}

/// Runs a request for which [`applies`] is true. The timeout applies to each step.
pub(super) async fn submit<B: Backend>(backend: &B, request: Request, hung_up: &Arc<HungUp>) -> Response {
    let whole = backend.submit(as_whole(backend, request.clone()), hung_up).await;
    let is_too_large = matches!(whole.result, Err(RequestError::CollectionTooLarge { .. }));
    let Some(removal) = is_too_large.then(|| Removal::of(&request.op)).flatten() else { return whole };
    let node = holding_node(backend, &request);
    let hold = Hold::new(Through { door: backend, hung_up }, node, &request, &whole);
    let mut steps = Steps::new(&hold, &request);
    let result = match removal {
        Removal::Key => match hold.hold(HELD_DELETE_MAX).await {
            Ok(_) => return paged_delete::delete(&hold, request.clone(), u64::MAX).await,
            Err(error) => Err(error),
        },
        _ if !may_split(backend, &request) => return whole,
        Removal::List(op) => steps.shorten_list(op).await,
        Removal::Sorted(_) if node.is_none() => return whole,
        Removal::Sorted(range) => steps.remove_range(range).await,
        Removal::Stream(trim) => steps.trim_stream(None, trim).await,
        Removal::Capped(add, trim) => steps.trim_stream(Some(add), trim).await,
    };
    steps.answer(result)
}

/// Returns what remains of `range` after the removal of its first `done` members.
///
/// Each rank keeps counting from the end that the client chose, so a step is safe without the hold. For example, every step of
/// `0 -101` spares the highest 100 members, even if another client has trimmed the set meanwhile.
fn rest_of(range: &Range, done: i64) -> Option<Range> {
    let &Range::Rank(start, stop) = range else { return Some(range.clone()) };
    let start = if start < 0 { Some(start + done).filter(|start| *start < 0)? } else { start };
    let stop = if stop >= 0 { Some(stop - done).filter(|stop| *stop >= 0)? } else { stop };
    Some(Range::Rank(start, stop))
}

/// The requests of one removal, and what they have done.
pub(super) struct Steps<'a, H> {
    pub holder: &'a H,
    request: &'a Request,
    receipt: Option<Receipt>,
    pub removed: u64,
    /// True if the latest step has found its earlier attempt, whose count may be lost.
    was_repeated: bool,
}

impl<'a, H: Holder> Steps<'a, H> {
    pub fn new(holder: &'a H, request: &'a Request) -> Self {
        Self { holder, request, receipt: None, removed: 0, was_repeated: false }
    }

    pub async fn step(&mut self, op: Op) -> Result<Reply, RequestError> {
        if self.holder.is_given_up() {
            return Err(RequestError::given_up());
        }
        let op_id = (!op.is_read()).then(|| self.holder.step_id());
        let Response { result, receipt } = self.holder.step(Request { op, op_id, ..self.request.clone() }).await;
        self.was_repeated = receipt.duplicate;
        // The receipt of a refused request lists no replica.
        if !matches!(result, Err(RequestError::CollectionTooLarge { .. })) {
            self.receipt = self.receipt.take().into_iter().chain([receipt]).reduce(Receipt::and);
        }
        result
    }

    pub async fn count(&mut self, op: Op) -> Result<u64, RequestError> {
        match self.step(op).await? {
            Reply::Integer(count) => Ok(count.unsigned_abs()),
            _ => Err(RequestError::Protocol("expected a number of entries".into())),
        }
    }

    /// Runs a removal, and returns the number of its entries.
    pub async fn remove(&mut self, op: Op) -> Result<u64, RequestError> {
        let count = self.count(op).await?;
        self.removed += count;
        Ok(count)
    }

    /// Holds the key, unless the trim is known to remove too many entries for that.
    pub async fn hold_for_trim(&self, surplus: u64) -> Result<(), RequestError> {
        if surplus <= HELD_TRIM_MAX {
            self.holder.hold(HELD_TRIM_MAX as usize).await?;
        }
        Ok(())
    }

    fn answer(self, result: Result<Reply, RequestError>) -> Response {
        let unchanged = self.removed == 0 && !matches!(result, Ok(Reply::Value(Some(_))));
        let result = result.map_err(|error| if self.removed > 0 { error.in_part() } else { error });
        Response { result, receipt: Receipt { unchanged, ..self.receipt.unwrap_or_default() } }
    }

    async fn remove_range(&mut self, range: Range) -> Result<Reply, RequestError> {
        let page = |range| {
            let selection = Selection { limit: Some(STEP), ..Selection::new(range) };
            Op::from(SortedOp::RemoveRange { selection, returns: false })
        };
        let surplus = self.count(SortedOp::Count { range: range.clone() }.into()).await?;
        self.hold_for_trim(surplus).await?;
        let mut done = 0;
        while let Some(rest) = rest_of(&range, done) {
            if self.remove(page(rest)).await? < STEP && !self.was_repeated {
                break;
            }
            done += STEP as i64;
        }
        Ok(Reply::Integer(self.removed as i64))
    }

    /// Trims a stream, after the addition `add` if there is one.
    async fn trim_stream(&mut self, add: Option<Op>, trim: Trim) -> Result<Reply, RequestError> {
        let most = if trim.limit == 0 { u64::MAX } else { trim.limit };
        let surplus = match trim.keep {
            Keep::MaxLen(kept) => self.count(StreamOp::Length.into()).await?.saturating_sub(kept),
            Keep::MinId(_) => 0,
        };
        self.hold_for_trim(surplus.min(most)).await?;
        let Some(add) = add else {
            return self.remove_oldest(trim, most).await.map(|()| Reply::Integer(self.removed as i64));
        };
        let added = self.step(add).await?;
        // The client needs the ID of its entry, and the next addition finishes a trim that has failed.
        drop(self.remove_oldest(trim, most).await);
        Ok(added)
    }

    /// Removes pages until one is short. Busy writers could keep every page from being empty.
    async fn remove_oldest(&mut self, trim: Trim, most: u64) -> Result<(), RequestError> {
        let page = if trim.is_approximate { Trim::APPROXIMATE_PAGE } else { STEP };
        while self.removed < most {
            let limit = page.min(most - self.removed);
            match self.remove(StreamOp::Trim(Trim { limit, ..trim }).into()).await? {
                count if count == limit || self.was_repeated => {}
                count if count == 0 || trim.is_approximate => break,
                // Large entries also make a page short.
                _ => match self.remove(StreamOp::Trim(trim).into()).await {
                    Err(RequestError::CollectionTooLarge { .. }) => {}
                    rest => return rest.map(drop),
                },
            }
        }
        Ok(())
    }
}
