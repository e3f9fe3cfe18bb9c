//! The request handling that the RESP, HTTP and QUIC frontends share, on top of the node's [`Handle`].
//!
//! A frontend calls [`authorize`] for each request and then [`run`], and passes each page of a scan through
//! [`check_page`]. A frontend that receives its responses by callback skips [`run`] and submits to the handle, so that
//! no request needs a task. QUIC does so, and uses [`answer_delete`] to finish deletes that need paging.

use std::sync::{Arc, Mutex};

use super::access::Caller;
use super::clock;
use super::handle::Handle;
use super::locks::lock;
use super::paged_delete::{self, StepExecutor};
use super::reply::{HungUp, Requester};
use crate::data::acl::{Action, Denial};
use crate::data::failure::Overload;
use crate::data::id::OpId;
use crate::data::list::ListOp;
use crate::data::op::{Key, Op, Request, RequestError, Response};
use crate::data::operation::Operation;
use crate::data::stream_group::GroupAction::{AutoClaim, Claim, Read, Reread};
use crate::data::terms::{Proof, Terms};
use crate::wire::page_reply::PageReply;

/// Checks one request against the current rights of `caller`, and records a refusal under `command`. Without a command,
/// the refusal is recorded as `read` or `write`.
pub(crate) fn authorize(caller: &Caller, key: &Key, op: &Op, command: Option<&str>) -> Result<(), Denial> {
    // As in Redis, a producer needs no right to read its queue.
    let only_writes = matches!(op, Op::List(_) | Op::Stream(_) | Op::Group(_))
        && !op.is_read()
        && !caller.is_unrestricted()
        && !returns_values(op.operation());
    let action = match Action::of(key, op) {
        _ if only_writes => Action::Write(&key.bytes),
        Action::Read(key) if !caller.is_unrestricted() && caller.only_inspects(op) => Action::Inspect(key),
        action => action,
    };
    caller.authorize(action, command.unwrap_or(if op.is_read() { "read" } else { "write" }))
}

/// Returns true if the reply to a write to a list or stream contains stored values.
fn returns_values(write: Operation<'_>) -> bool {
    match write {
        Operation::Group(op) => matches!(op.action, Read { .. } | Reread { .. } | Claim { .. } | AutoClaim { .. }),
        other => matches!(other, Operation::List(ListOp::Pop { .. })),
    }
}

/// Runs an authorized request. A key that is too large for one delete is deleted page by page, until the monotonic time
/// `until_us` at the latest.
pub(crate) async fn run(steps: &impl StepExecutor, request: Request, until_us: u64) -> Response {
    let delete = (matches!(request.op, Op::Delete) && request.is_plain()).then(|| request.clone());
    let response = steps.step(request).await;
    match delete.filter(|_| needs_pages(&response)) {
        Some(delete) => Box::pin(paged_delete::delete(steps, delete, until_us)).await,
        None => response,
    }
}

/// Like [`run`], with terms. Every page of a delete has the same terms.
pub(crate) async fn run_terms(
    handle: &Handle,
    request: Request,
    terms: Terms,
    hung_up: &Arc<HungUp>,
    until_us: u64,
) -> (Response, Option<Proof>) {
    let steps = StepsWithTerms { handle, terms, hung_up, sole: true, proof: Mutex::default() };
    let response = run(&steps, request, until_us).await;
    (response, steps.take_proof())
}

/// Submits the steps of one request with its terms, and combines their proofs.
struct StepsWithTerms<'a> {
    handle: &'a Handle,
    terms: Terms,
    hung_up: &'a Arc<HungUp>,
    sole: bool,
    proof: Mutex<Option<Proof>>,
}

impl StepsWithTerms<'_> {
    fn take_proof(&self) -> Option<Proof> {
        lock(&self.proof).take()
    }
}

impl StepExecutor for StepsWithTerms<'_> {
    async fn step(&self, request: Request) -> Response {
        let mut terms = self.terms.clone();
        terms.session = lock(&self.proof).as_ref().and_then(|proof| proof.session.clone()).or(terms.session);
        let terms = terms.unless_default();
        let (response, proof) =
            self.handle.as_member().submit_from(request, terms, self.hung_up.clone(), self.sole).await;
        let combined = self.take_proof().into_iter().chain(proof).reduce(Proof::and);
        *lock(&self.proof) = combined;
        response
    }

    fn step_id(&self) -> OpId {
        self.handle.op_id()
    }

    fn is_given_up(&self) -> bool {
        self.hung_up.has_begun()
    }
}

/// Passes the `response` to a delete on to its `requester`. If the key was too large, a new task first deletes it page by
/// page.
pub(super) fn answer_delete(
    handle: Handle,
    delete: Request,
    requester: Requester,
    (response, proof): (Response, Option<Box<Proof>>),
    now_us: u64,
) {
    if !needs_pages(&response) {
        return requester.answer(response, proof, now_us);
    }
    // The pages would outlast a lease, so the client must ask again without one.
    if requester.reply.lease_until_us().is_some() {
        return requester.refuse(Overload::LeaseEnded.into(), now_us);
    }
    let until_us = requester.reply.until_us(delete.timeout_us);
    tokio::spawn(async move {
        let terms = requester.terms.as_deref().cloned().unwrap_or_default();
        let steps =
            StepsWithTerms { handle: &handle, terms, hung_up: &Arc::default(), sole: false, proof: Mutex::default() };
        let response = paged_delete::delete(&steps, delete, until_us).await;
        requester.answer(response, steps.take_proof().map(Box::new), clock::mono_us());
    });
}

fn needs_pages(response: &Response) -> bool {
    matches!(response.result, Err(RequestError::CollectionTooLarge { .. }))
}

/// Returns the keys of a scanned page that `caller` may read. Fails if the caller has lost the right to scan, because
/// the client would mistake a page with all keys filtered out for a complete result.
pub(crate) fn check_page(caller: &Caller, page: Result<PageReply, RequestError>) -> Result<PageReply, RequestError> {
    caller.authorize(Action::Scan, "scan")?;
    let mut page = page?;
    if let PageReply::Keys(page) = &mut page
        && !caller.is_unrestricted()
    {
        page.keys.retain(|(key, _)| caller.allows(Action::Read(&key.bytes)));
    }
    Ok(page)
}
