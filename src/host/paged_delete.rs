//! Deletes a collection that is too large for a single write.
//!
//! A delete lists the dots of every entry it observed, so that concurrent additions survive. For a very large set or
//! hash that list exceeds the message size, and reading it would block the lane, so the coordinator refuses the delete.
//! This module then removes the entries page by page at the requested consistency levels, and finally deletes the
//! remainder. Unless the caller holds the key, readers may see a partly emptied collection, and entries added meanwhile may survive.
//!
//! If the client can retry, one live entry stays until the last step, which has the client's operation ID. A retry thus finds
//! either that entry or that ID, and never reports that the key was absent.

use bytes::Bytes;

use crate::data::attempt::Attempt;
use crate::data::consistency::Receipt;
use crate::data::flush::KeyPart;
use crate::data::id::OpId;
use crate::data::op::{Op, Reply, Request, RequestError, Response};
use crate::data::step::StepOp;
use crate::host::clock;
use crate::host::handle::Handle;
use crate::wire::message::{Collection, STEP_ROWS};

/// The number of members or fields in a page. A page's removal is one mutation, whose rows each owner reads with one scan.
const PAGE_PLACES: u32 = STEP_ROWS as u32;

/// Runs the steps of a multi-step operation, one request at a time.
pub trait StepExecutor: Sync {
    fn step(&self, request: Request) -> impl Future<Output = Response> + Send;

    /// Returns a new operation ID.
    fn step_id(&self) -> OpId;

    /// Returns true if the client no longer waits for the operation.
    fn is_given_up(&self) -> bool {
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
}

/// Deletes the request's key page by page; each page gets the request's timeout.
///
/// Stops early at the monotonic time `until_us` or when the client gives up, because the client may then add new
/// entries that must not be removed. A retry continues with the remaining entries.
pub async fn delete(steps: &impl StepExecutor, request: Request, until_us: u64) -> Response {
    let mut progress = Progress { any: false, spared: None, receipt: None, until_us };
    for of in [Collection::Members, Collection::Fields] {
        if let Err(error) = progress.empty(steps, &request, of).await {
            return progress.answer(Err(error));
        }
    }
    let op = match progress.spared.take() {
        Some((part, name)) => Op::from(StepOp::RemoveLast { part, name }),
        None if progress.any => Op::FinishDelete,
        None => Op::DeleteRest,
    };
    let mut last = Request { op, ..request };
    if progress.any {
        // A first attempt that finds no rows is not recorded, so a retry would remove entries added in between.
        last.mark_as_retry();
    }
    let last = progress.step(steps, last).await;
    progress.answer(last)
}

struct Progress {
    /// True once at least one set member or hash field of the key being deleted has been removed.
    any: bool,
    /// The member or field that stays until the last step.
    spared: Option<(KeyPart, Bytes)>,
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
        let part = if of == Collection::Members { KeyPart::Members } else { KeyPart::Fields };
        // The request's own operation ID is reserved for the final step, so that a retry continues until then.
        let with_new_id = |op| Request {
            op,
            op_id: Some(steps.step_id()),
            attempt: Attempt::First,
            remember: false,
            ..request.clone()
        };
        while let Some(start) = from {
            let spares = self.spared.is_none() && request.remember;
            let op = match of {
                _ if spares => Op::from(StepOp::RemoveAllButOne { part, from: start, limit }),
                Collection::Members => Op::SetPageRemove { from: start, limit },
                Collection::Fields => Op::HashPageRemove { from: start, limit },
            };
            let (count, next) = match self.step(steps, with_new_id(op)).await {
                Ok(Reply::MemberPage { members, next }) if spares => {
                    self.spared = members.first().map(|name| (part, name.clone()));
                    (members.len(), next)
                }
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
            // The last step covers only the spared entry, so the rows that are on no page go now.
            if spares && count > 0 {
                self.step(steps, with_new_id(Op::DeleteRest)).await?;
            }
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::op::{Key, Outcome};

    /// Records the requests for a set of two pages.
    #[derive(Default)]
    struct Recorder(std::sync::Mutex<Vec<(Op, bool)>>);

    impl StepExecutor for Recorder {
        async fn step(&self, request: Request) -> Response {
            let result = match request.op {
                Op::Step(StepOp::RemoveAllButOne { .. }) => {
                    Ok(Reply::MemberPage { members: vec!["a".into()], next: Some(7) })
                }
                Op::SetPageRemove { .. } => Ok(Reply::MemberPage { members: vec!["b".into()], next: None }),
                Op::HashPageRemove { .. } => Err(RequestError::WrongType),
                _ => Ok(Reply::Bool(true)),
            };
            self.0.lock().unwrap().push((request.op, request.remember));
            Response { result, receipt: Receipt::default() }
        }

        fn step_id(&self) -> OpId {
            OpId::new(1, [1; 10])
        }
    }

    #[tokio::test]
    async fn only_the_step_with_the_clients_id_empties_the_key() {
        let (steps, part, limit) = (Recorder::default(), KeyPart::Members, PAGE_PLACES);
        let request = Request { remember: true, ..Request::new(Key::new("k"), Op::Delete) };
        assert_eq!(delete(&steps, request, u64::MAX).await.result, Ok(Reply::Bool(true)));
        let expected = [
            (Op::from(StepOp::RemoveAllButOne { part, from: 0, limit }), false),
            (Op::DeleteRest, false),
            (Op::SetPageRemove { from: 7, limit }, false),
            (Op::HashPageRemove { from: 0, limit }, false),
            (Op::from(StepOp::RemoveLast { part, name: "a".into() }), true),
        ];
        assert_eq!(steps.0.into_inner().unwrap(), expected);
    }

    #[test]
    fn a_delete_that_meets_an_overload_after_its_first_page_may_be_retried() {
        let progress = Progress { any: true, spared: None, receipt: None, until_us: 0 };
        let error = progress.answer(Err(RequestError::overloaded("the request expired"))).result.unwrap_err();
        assert!(error.retryable() && error.outcome() == Outcome::Unknown, "{error:?}");
    }
}
