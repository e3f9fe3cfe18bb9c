//! Executes multi-request plans against the backend.

use std::sync::Arc;

use futures_util::stream::{FuturesUnordered, StreamExt};

use crate::api::backend::Backend;
use crate::api::resp::keys::{key_scan, long_removal, paged_read};
use crate::api::resp::limits::budget::{self, Budget};
use crate::api::resp::plan::{Many, Part, Plan, RequestOptions};
use crate::api::resp::protocol::frame::Frame;
use crate::api::resp::protocol::outcome::{ErrorReply, Outcome};
pub(super) use crate::api::resp::retry::derived;
use crate::api::resp::{declined, retry};
use crate::data::attempt::Attempt;
use crate::data::consistency::Receipt;
use crate::data::failure::{Applied, Code};
use crate::data::op::{self, Key, Op, Reply, Request, RequestError, Response};
use crate::data::unit;
use crate::host::call::Call;
use crate::host::member::Member;
use crate::host::submit;

/// Maximum number of concurrent requests of one command.
pub(super) const PARTS_AT_ONCE: usize = 256;

/// The number of a first write that follows several steps without a write, as in `COPY`. Stored operation IDs derive
/// from it, so it cannot change.
const FIRST_WRITE_OF_COPY: u64 = 4;

/// Runs a command's plan to completion. Most single-request plans bypass this function: the connection submits them directly.
pub(super) async fn run<B: Backend>(backend: B, mut plan: Plan, terms: RequestOptions, budget: Budget) -> Outcome {
    let mut receipt: Option<(Receipt, usize)> = None;
    let (mut mutation, mut has_changed, mut number) = (false, false, 0);
    let is_computed = terms.op_id.is_some() && computes_writes(&plan);
    // The owners refuse an ID that another write has used, and a retry computes another write if its sources have changed.
    let is_overruled = |error: &RequestError| is_computed && retry::is_overruled(error);
    let mut has_begun = false;
    let mut unconfirmed = declined::confirmations(&plan);
    let answer = loop {
        plan = match plan {
            Plan::Now(frame) if !unconfirmed.is_empty() && !matches!(frame, Frame::Error(_)) => {
                Plan::many(std::mem::take(&mut unconfirmed).into_values().collect(), move |_| frame)
            }
            Plan::Now(frame) => break Ok(frame),
            Plan::One(key, op, shape) => {
                mutation |= !op.is_read();
                let mut response = submit(&backend, (key, op), &terms, number, &budget).await;
                keep_weaker(&mut receipt, std::mem::take(&mut response.receipt));
                if response.result.as_ref().is_err_and(is_overruled) {
                    break Err(outdated_retry());
                }
                break shape.answer(with_command_outcome(response.result, has_changed));
            }
            Plan::Many(many) => {
                let Many { parts, join, .. } = *many;
                let mutates: Vec<bool> =
                    parts.iter().map(|(_, op)| !op.is_read() && !retry::is_placeholder(op)).collect();
                let writes = parts.iter().any(|(_, op)| !op.is_read());
                // A placeholder that is not sent keeps this result.
                let mut results: Vec<Part> = vec![Ok(Reply::Integer(0)); parts.len()];
                let mut sent: Vec<_> = parts.into_iter().enumerate().collect();
                sent.retain(|(_, (_, op))| is_computed || !retry::is_placeholder(op));
                mutation |= sent.iter().any(|(_, (_, op))| !op.is_read());
                let responses = submit_all(&backend, sent, &terms, number, &budget).await;
                for (at, mut response) in responses {
                    has_changed |= mutates[at] && may_have_changed(&response);
                    if mutates[at] && response.result.is_ok() {
                        unconfirmed.clear();
                    } else if let Some((key, _)) = unconfirmed.get(&at).filter(|_| number == 0) {
                        let (asked, replicas) =
                            (backend.consistency_of(key, terms.consistency), backend.layout().0.replicas);
                        // A serial command reads only rows that a majority has fsynced.
                        let meets_level = match backend.is_serial(key) {
                            true => !asked.exceeds_majority(replicas),
                            false => declined::shows_level(&response.receipt, asked, replicas),
                        };
                        if meets_level {
                            unconfirmed.remove(&at);
                        }
                    }
                    match &mut receipt {
                        // An earlier response of the same call has the receipt.
                        Some((_, count)) if response.result.is_ok() && response.receipt == Receipt::default() => {
                            *count += 1
                        }
                        kept => keep_weaker(kept, std::mem::take(&mut response.receipt)),
                    }
                    results[at] = response.result;
                }
                // The first write has the same ID in every attempt, whatever reads and overruled writes precede it.
                has_begun |= writes && results.iter().any(Result::is_ok);
                if has_begun || number == 0 || !is_computed {
                    number += results.len().max(1) as u64;
                } else if !writes {
                    number = number.max(FIRST_WRITE_OF_COPY);
                }
                if budget.is_spent() {
                    break budget.memory_error().map_or_else(|| Ok(budget::too_large()), |error| Err(error.into()));
                }
                match join_step(results, has_changed, is_overruled, join) {
                    Ok(next) => next,
                    Err(error) => break Err(error),
                }
            }
            Plan::Walk(scan) => break key_scan::run(&backend, &scan, &terms, &budget).await,
            Plan::Status(shape) => break Ok(shape(backend.status().await)),
        };
    };
    Outcome { answer, receipt, mutation }
}

/// Passes the results of one step to its `join`, and returns the next plan or the command's error.
///
/// `join` turns an error into a frame, which does not show its cause. A failure of the cluster therefore takes the place of
/// the step's other errors, so that an error frame can only stand for that failure.
fn join_step(
    mut parts: Vec<Part>,
    has_changed: bool,
    is_overruled: impl Fn(&RequestError) -> bool,
    join: impl FnOnce(Vec<Part>) -> Plan,
) -> Result<Plan, ErrorReply> {
    let errors = || parts.iter().filter_map(|part| part.as_ref().err());
    let failure = errors().find(|error| ErrorReply::from((*error).clone()).is_cluster_failure()).cloned();
    let mut cause: Option<RequestError> = None;
    for error in parts.iter_mut().filter_map(|part| part.as_mut().err()) {
        let own = failure.as_ref().unwrap_or(error).clone();
        *error = if has_changed && !is_overruled(&own) { own.in_part() } else { own };
        if cause.as_ref().is_none_or(&is_overruled) {
            cause = Some(error.clone());
        }
    }
    match (join(parts), cause) {
        (Plan::Now(Frame::Error(_)), Some(cause)) if is_overruled(&cause) => Err(outdated_retry()),
        (Plan::Now(Frame::Error(text)), Some(cause)) => Err(ErrorReply { text, ..cause.into() }),
        (next, _) => Ok(next),
    }
}

/// Returns true if a command first reads keys, and computes its writes from them.
pub(super) fn computes_writes(plan: &Plan) -> bool {
    matches!(plan, Plan::Many(many) if many.parts.iter().all(|(_, op)| op.is_read()))
}

/// Returns the error for a command whose operation ID has already served for other data.
fn outdated_retry() -> ErrorReply {
    ErrorReply { code: Code::Command, applied: Applied::InPart, text: retry::OUTDATED.into() }
}

/// Returns true if this write changed data or may have changed it.
fn may_have_changed(response: &Response) -> bool {
    match &response.result {
        // A pop that found nothing may store its operation ID, but changes no data.
        Ok(Reply::Members(taken)) if taken.is_empty() => false,
        Ok(Reply::Pairs(taken)) if taken.is_empty() => false,
        Ok(_) => !response.receipt.unchanged,
        Err(error) => error.outcome() == op::Outcome::Unknown,
    }
}

/// Changes a "not applied" error to "outcome unknown" if `has_changed` says that part of the command was applied.
fn with_command_outcome(part: Part, has_changed: bool) -> Part {
    part.map_err(|error| if has_changed { error.in_part() } else { error })
}

/// Runs one request of a command; `number` is its index among the command's requests.
async fn submit<B: Backend>(
    backend: &B,
    (key, op): (Key, Op),
    terms: &RequestOptions,
    number: u64,
    budget: &Budget,
) -> Response {
    match refusal_of_step(&key, &op, terms, number, budget) {
        Some(response) => response,
        None => paged_read::submit(backend, request(backend, key, op, terms, number), budget).await,
    }
}

/// Returns the response to request `number` of a command, if that request must not start. After the client disconnects,
/// further requests of a multi-request `SPOP` are not started, because the removed members would be lost.
fn refusal_of_step(key: &Key, op: &Op, terms: &RequestOptions, number: u64, budget: &Budget) -> Option<Response> {
    // A first read was checked with its command, whose rights may differ from the request's: `STRLEN` sends a `GET`.
    // A confirmation needs no right beyond that of its read.
    let is_checked = number == 0 && op.is_read() || declined::is_confirmation(op);
    if !is_checked && let Some(response) = refusal(key, op, terms, budget) {
        return Some(response);
    }
    let takes = matches!(op, Op::SetPick { remove: true, .. });
    if takes && number > 0 && budget.hung_up.has_begun() {
        let error = RequestError::Timeout { needed: 0, got: 0, missing: Vec::new(), mutation: false };
        return Some(Response { result: Err(error), receipt: Receipt::default() });
    }
    None
}

/// Runs a command on a whole collection as one request. Returns `None`, and changes nothing, if it needs several.
pub(super) async fn submit_unpaged<B: Backend>(
    backend: &B,
    (key, op): (Key, Op),
    terms: &RequestOptions,
    budget: &Budget,
) -> Option<Response> {
    match refusal(&key, &op, terms, budget) {
        None => paged_read::submit_unpaged(backend, request(backend, key, op, terms, 0), budget).await,
        refused => refused,
    }
}

/// Returns the response to a request that must not start: the user's rights have changed since the command began, or the
/// client may have sent the write to another node.
pub(super) fn refusal(key: &Key, op: &Op, terms: &RequestOptions, budget: &Budget) -> Option<Response> {
    let error = match budget.caller().map(|caller| submit::authorize(caller, key, op, None)) {
        Some(Err(denial)) => RequestError::from(denial),
        _ if !op.is_read() && terms.op_id.is_none() && budget.hung_up.has_given_up() => RequestError::given_up(),
        _ => return None,
    };
    Some(Response { result: Err(error), receipt: Receipt::default() })
}

/// Runs all requests in `parts`, as many concurrently as the reply size limit `budget` allows, and returns each
/// response with its index in the step. `first` is the step's own index among all the command's requests. Returns
/// early if the budget is exceeded; only reads use the budget, so only reads are abandoned.
async fn submit_all<B: Backend>(
    backend: &B,
    mut parts: Vec<(usize, (Key, Op))>,
    terms: &RequestOptions,
    first: u64,
    budget: &Budget,
) -> Vec<(usize, Response)> {
    let fits_call =
        |(key, op): &(Key, Op)| (matches!(op, Op::Delete) || !paged_read::is_whole(op)) && !backend.is_serial(key);
    let node = backend.member().filter(|_| parts.iter().all(|(_, part)| fits_call(part)));
    let mut answers = Vec::with_capacity(parts.len());
    if let Some(node) = node {
        parts = submit_call((backend, node), parts, (terms, first), budget, &mut answers).await;
    }
    if parts.is_empty() {
        return answers;
    }
    // Each of these keys has work between its requests or after them: it reads pages, takes a lock or collects a proof.
    let mut running = FuturesUnordered::new();
    for (at, part) in parts {
        while running.len() >= budget.room_for(&part.1).min(PARTS_AT_ONCE) {
            let Some(answer) = running.next().await else { break };
            answers.push(answer);
        }
        if budget.is_spent() {
            return answers;
        }
        running.push(async move { (at, submit(backend, part, terms, first + at as u64, budget).await) });
    }
    while let Some(answer) = running.next().await {
        answers.push(answer);
        if budget.is_spent() {
            break;
        }
    }
    answers
}

/// Like [`submit_all`], but as one call. Returns the removals that have changed nothing because they need pages.
async fn submit_call<B: Backend>(
    (backend, node): (&B, &dyn Member),
    parts: Vec<(usize, (Key, Op))>,
    (terms, first): (&RequestOptions, u64),
    budget: &Budget,
    answers: &mut Vec<(usize, Response)>,
) -> Vec<(usize, (Key, Op))> {
    let call = Call::new(parts.len().min(PARTS_AT_ONCE), budget.hung_up.clone());
    let (mut parts, mut in_flight, mut paged) = (parts.into_iter().peekable(), 0_usize, Vec::new());
    // The index of each write, with its key and operation if it may need pages.
    let mut writes: Vec<(usize, Option<(Key, Op)>)> = Vec::new();
    while !budget.is_spent() {
        let mut requests = Vec::with_capacity(parts.len().min(PARTS_AT_ONCE - in_flight));
        while let Some((at, (key, op))) =
            parts.next_if(|(_, (_, op))| in_flight < budget.room_for(op).clamp(1, PARTS_AT_ONCE))
        {
            let number = first + at as u64;
            if let Some(response) = refusal_of_step(&key, &op, terms, number, budget) {
                answers.push((at, response));
                continue;
            }
            let mut request = request(backend, key, op, terms, number);
            if long_removal::applies(&request.op) {
                writes.push((at, Some((request.key.clone(), request.op.clone()))));
                request = long_removal::as_whole(backend, request);
            } else if !request.is_read() {
                writes.push((at, None));
            }
            requests.push((request, call.part(at)));
            in_flight += 1;
        }
        if in_flight == 0 {
            break;
        }
        if !requests.is_empty() {
            node.enter_call(requests);
        }
        // Further keys must not wait for the slowest one, or the timeouts of a long command would add up.
        let awaited_max = if parts.peek().is_some() { in_flight / 2 } else { 0 };
        for (at, response) in call.receive(awaited_max).await {
            in_flight -= 1;
            let write = writes.binary_search_by_key(&at, |(at, _)| *at).ok().map(|found| writes[found].1.take());
            let response = response.unwrap_or_else(|| node.lost(write.is_some()));
            match (&response.result, write) {
                (Err(RequestError::CollectionTooLarge { .. }), Some(Some(removal))) => {
                    paged.push((at, removal));
                    continue;
                }
                // Only reads are charged: the result of a write must reach the client however large it is.
                (Ok(reply), None) => budget.take_reply(reply),
                _ => {}
            }
            answers.push((at, response));
        }
    }
    paged
}

/// Builds request `number` of a command. Every write gets an operation ID: a new one, or one derived from the client's
/// ID and `number`, so that a retried command uses the same IDs.
pub fn request<B: Backend>(backend: &B, key: Key, op: Op, terms: &RequestOptions, number: u64) -> Request {
    // Each attempt of a command sends its own confirmations.
    let given = terms.op_id.filter(|_| !declined::is_confirmation(&op));
    let (op_id, attempt, remember) = match (op.is_read(), given) {
        (true, _) => (None, Attempt::First, false),
        (false, None) => (Some(backend.op_id()), Attempt::First, false),
        // A client that supplies an ID does not say whether this is its first attempt.
        (false, Some(given)) => {
            (Some(if number == 0 { given } else { derived(given, number) }), Attempt::Unmarked, true)
        }
    };
    let (consistency, timeout_us) = (terms.consistency, terms.timeout_us);
    let mixes = retry::is_placeholder(&op);
    Request { key, op, consistency, timeout_us, op_id, attempt, remember, mixes, action: None, step_role: None }
}

/// Keeps the weaker of `new` and the receipt in `kept` (the degraded one, or else the one with fewer acknowledgements),
/// and increments the request count in `kept`. `WAIT` reports the acknowledgements, so a read at a higher consistency
/// level must not hide a write that has fewer.
pub(super) fn keep_weaker(kept: &mut Option<(Receipt, usize)>, new: Receipt) {
    *kept = Some(match kept.take() {
        Some((receipt, count)) => (if new.strength() < receipt.strength() { new } else { receipt }, count + 1),
        None => (new, 1),
    });
}

/// Submits a control request of a transaction or script, such as locking its key, that carries no data operation.
pub(super) async fn send_action<B: Backend>(
    backend: &B,
    key: &Key,
    action: unit::Action,
    terms: RequestOptions,
) -> Response {
    backend.submit(action_request(key.clone(), action, terms), &Arc::default()).await
}

pub(super) fn action_request(key: Key, action: unit::Action, terms: RequestOptions) -> Request {
    let RequestOptions { consistency, timeout_us, .. } = terms;
    Request { consistency, timeout_us, ..Request::new(key, Op::Exists) }.with_action(action)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::id::OpId;

    #[test]
    fn derived_ids_are_stable_distinct_and_of_the_same_time() {
        let id = OpId::new(1_700_000_000_000, [7; 10]);
        assert_eq!(derived(id, 1), derived(id, 1));
        assert_ne!(derived(id, 1), derived(id, 2));
        assert_ne!(derived(id, 1), id);
        assert_eq!(derived(id, 9).wall_ms(), id.wall_ms());
        assert!(OpId::parse(&derived(id, 9).to_string()).is_some());
    }
}
