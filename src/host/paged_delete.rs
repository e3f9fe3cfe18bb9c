//! Deletes a collection that is too large for a single write.
//!
//! A delete lists the dots of every entry it observed, so that concurrent additions survive. For a very large set or
//! hash that list exceeds the message size, and reading it would block the lane, so the coordinator refuses the delete.
//! This module then removes the entries page by page at the requested consistency levels, and finally deletes the
//! remainder. Readers may see a partly emptied collection, and entries added meanwhile may survive.

use crate::data::consistency::Receipt;
use crate::data::id::OpId;
use crate::data::op::{Op, Reply, Request, RequestError, Response};
use crate::host::clock;
use crate::host::handle::Handle;
use crate::ring::record::SNAPSHOTS_VERSION;
use crate::wire::carriers::op::finish_delete;
use crate::wire::message::Collection;

/// The number of members or fields in a page. A page's removal is one mutation, whose rows each owner reads with one scan.
const PAGE_PLACES: u32 = 2_048;

/// Runs the steps of a multi-step operation, one request at a time.
pub trait StepExecutor: Sync {
    fn step(&self, request: Request) -> impl Future<Output = Response> + Send;

    /// Returns a new operation ID.
    fn step_id(&self) -> OpId;

    /// Returns true if the client no longer waits for the operation.
    fn is_given_up(&self) -> bool {
        false
    }

    /// Returns true if the cluster stores the replies to writes for their retries, as it does from version 7.
    #[doc(hidden)]
    fn stores_replies(&self) -> bool {
        false
    }
}

impl StepExecutor for Handle {
    async fn step(&self, request: Request) -> Response {
        // The client retries on another node after its timeout, so no step starts once that has passed.
        self.as_member().submit_from(request, None, Default::default(), false).await.0
    }

    fn step_id(&self) -> OpId {
        self.op_id()
    }

    fn stores_replies(&self) -> bool {
        self.view().version() >= SNAPSHOTS_VERSION
    }
}

/// Deletes the request's key page by page; each page gets the request's timeout.
///
/// Stops early at the monotonic time `until_us` or when the client gives up, because the client may then add new
/// entries that must not be removed. A retry continues with the remaining entries.
pub async fn delete(steps: &impl StepExecutor, request: Request, until_us: u64) -> Response {
    let mut progress = Progress { any: false, receipt: None, until_us };
    for of in [Collection::Members, Collection::Fields] {
        if let Err(error) = progress.empty(steps, &request, of).await {
            return progress.answer(Err(error));
        }
    }
    // A first attempt that finds no rows is not recorded, so a retry would remove entries added in between.
    let fresh = request.fresh && !progress.any;
    let op = if progress.any && steps.stores_replies() { finish_delete() } else { Op::DeleteRest };
    let last = progress.step(steps, Request { op, fresh, ..request }).await;
    progress.answer(last)
}

struct Progress {
    /// True once at least one set member or hash field of the key being deleted has been removed.
    any: bool,
    receipt: Option<Receipt>,
    until_us: u64,
}

impl Progress {
    async fn step(&mut self, steps: &impl StepExecutor, request: Request) -> Result<Reply, RequestError> {
        let left_us = self.until_us.saturating_sub(clock::mono_us());
        if left_us == 0 || steps.is_given_up() {
            return Err(RequestError::Timeout { needed: 0, got: 0, missing: Vec::new(), mutation: self.any });
        }
        let response = steps.step(Request { timeout_us: request.timeout_us.min(left_us), ..request }).await;
        self.receipt = Some(match self.receipt.take() {
            Some(before) => before.and(response.receipt),
            None => response.receipt,
        });
        response.result
    }

    async fn empty(
        &mut self,
        steps: &impl StepExecutor,
        request: &Request,
        of: Collection,
    ) -> Result<(), RequestError> {
        let (mut from, mut limit) = (Some(0), PAGE_PLACES);
        while let Some(start) = from {
            let op = match of {
                Collection::Members => Op::SetPageRemove { from: start, limit },
                Collection::Fields => Op::HashPageRemove { from: start, limit },
            };
            // The request's own operation ID is reserved for the final step, so that a retry continues until then.
            let page = Request { op, op_id: Some(steps.step_id()), fresh: true, remember: false, ..request.clone() };
            let (count, next) = match self.step(steps, page).await {
                Ok(Reply::MemberPage { members, next }) => (members.len(), next),
                Ok(Reply::PairPage { pairs, next }) => (pairs.len(), next),
                Ok(other) => return Err(RequestError::Protocol(format!("expected a page, got {other:?}"))),
                Err(RequestError::WrongType) => return Ok(()),
                // The page contains very long members; retry with a smaller page.
                Err(RequestError::CollectionTooLarge { .. }) if limit > 1 => {
                    limit = (limit / 4).max(1);
                    continue;
                }
                Err(error) => return Err(error),
            };
            limit = limit.saturating_mul(2).min(PAGE_PLACES);
            self.any |= count > 0;
            from = next;
        }
        Ok(())
    }

    fn answer(self, last: Result<Reply, RequestError>) -> Response {
        let result = match last {
            Ok(Reply::Bool(was)) => Ok(Reply::Bool(was || self.any)),
            // A retry continues with the remaining entries, so the error must still allow one.
            Err(error) if self.any && error.retryable() && !error.clone().in_part().retryable() => {
                Err(RequestError::Timeout { needed: 0, got: 0, missing: vec![error.to_string()], mutation: true })
            }
            Err(error) if self.any => Err(error.in_part()),
            other => other,
        };
        Response { result, receipt: self.receipt.unwrap_or_default() }
    }
}

#[doc(hidden)]
pub use StepExecutor as Steps;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::op::Outcome;

    #[test]
    fn a_delete_that_meets_an_overload_after_its_first_page_may_be_retried() {
        let progress = Progress { any: true, receipt: None, until_us: 0 };
        let error = progress.answer(Err(RequestError::Overloaded("the request expired".into()))).result.unwrap_err();
        assert!(error.retryable() && error.outcome() == Outcome::Unknown, "{error:?}");
    }
}
