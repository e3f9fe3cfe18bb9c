//! Reads a whole set or hash page by page, so that no replica is busy with it for longer than one page takes. Ranges
//! of lists are paged in the same way, and `long_removal` does so for deletions and trims.
//!
//! A collection that fits in one page (10,000 entries or 1 MiB) is read atomically. In a larger one, an entry that
//! exists throughout the read is returned once; an entry added or removed during the read may or may not be returned.

use bytes::Bytes;

use crate::api::backend::Backend;
use crate::api::resp::keys::long_removal;
use crate::api::resp::keys::paged_stream::Paged;
use crate::api::resp::limits::budget::{BYTES_MAX, Budget, ENTRIES_MAX};
use crate::data::consistency::Receipt;
use crate::data::list::{self, End, ListOp};
use crate::data::op::{Op, Reply, Request, RequestError, Response};
use crate::wire::message::PAGE_PLACES;

/// A set or hash that is read in full is sorted by member or field name if it has at most this many entries; a larger
/// one stays in hash order. Either order is the same on all nodes.
const SORTED_MAX: usize = 100_000;

/// Returns true if `op` covers a whole collection and so may need several requests.
pub fn is_whole(op: &Op) -> bool {
    matches!(op, Op::SetMembers | Op::SetLength | Op::HashAll | Op::HashLength)
        || list_range(op).is_some()
        || op.only_removes() && long_removal::applies(op)
        || Paged::of(op).is_some()
}

/// Returns the indexes of an `LRANGE`.
fn list_range(op: &Op) -> Option<(i64, i64)> {
    let Op::List(ListOp::Range { start, stop }) = *op else { return None };
    Some((start, stop))
}

/// Runs one request, in pages if necessary, and counts its result against the command's budget. The timeout applies to
/// each page, so the total time is not limited.
pub async fn submit<B: Backend>(backend: &B, request: Request, budget: &Budget) -> Response {
    if long_removal::applies(&request.op) {
        return Box::pin(long_removal::submit(backend, request, &budget.hung_up)).await;
    }
    if let Some(paged) = Paged::of(&request.op) {
        return Box::pin(paged.submit(backend, request, budget)).await;
    }
    if is_whole(&request.op) {
        return Box::pin(read_pages(backend, request, budget, true)).await;
    }
    // The result of a write, such as a pop, must reach the client however large it is.
    let is_read = request.is_read();
    let response = backend.submit(request, &budget.hung_up).await;
    if is_read && let Ok(reply) = &response.result {
        budget.take_reply(reply);
    }
    response
}

/// Like [`submit`] for a request that [`is_whole`], but returns `None` if the collection needs several requests.
pub(in crate::api::resp) async fn submit_unpaged<B: Backend>(
    backend: &B,
    request: Request,
    budget: &Budget,
) -> Option<Response> {
    let paged = Paged::of(&request.op);
    // The steps of a group's operation may be too large for one serial unit together, so each commits by itself.
    if let Some(paged @ Paged::Group) = paged {
        return Some(Box::pin(paged.submit(backend, request, budget)).await);
    }
    let response = match request.op {
        ref op if matches!(op, Op::Delete) || paged.is_some() => backend.submit(request, &budget.hung_up).await,
        ref op if long_removal::applies(op) => return Some(backend.submit(request, &budget.hung_up).await),
        _ => read_pages(backend, request, budget, false).await,
    };
    Some(response).filter(|response| !matches!(response.result, Err(RequestError::CollectionTooLarge { .. })))
}

async fn read_pages<B: Backend>(backend: &B, request: Request, budget: &Budget, allows_several: bool) -> Response {
    if let Some(range) = list_range(&request.op) {
        let Response { mut result, mut receipt } = backend.submit(request.clone(), &budget.hung_up).await;
        if allows_several && matches!(result, Err(RequestError::CollectionTooLarge { .. })) {
            result = read_list(backend, &request, range, budget, &mut receipt).await;
        }
        return Response { result, receipt };
    }
    let mut collected = Collected::default();
    let counts = matches!(request.op, Op::SetLength | Op::HashLength);
    let of_set = matches!(request.op, Op::SetMembers | Op::SetLength);
    let (mut from, mut receipt): (u64, Option<Receipt>) = (0, None);
    if counts {
        let op = if of_set { Op::SetQuickLength } else { Op::HashQuickLength };
        let mut response = backend.submit(Request { op, ..request.clone() }, &budget.hung_up).await;
        if response.result == Ok(Reply::Value(None)) && !allows_several {
            response.result = Err(RequestError::CollectionTooLarge { entries: PAGE_PLACES.into(), bytes: 0 });
        }
        if response.result != Ok(Reply::Value(None)) {
            return response;
        }
    }
    let result = loop {
        let limit = PAGE_PLACES;
        let op = if of_set { Op::SetPage { from, limit } } else { Op::HashPage { from, limit } };
        let response = backend.submit(Request { op, ..request.clone() }, &budget.hung_up).await;
        receipt = Some(match receipt {
            Some(before) => before.and(response.receipt),
            None => response.receipt,
        });
        let next = match response.result {
            Ok(page) => collected.add(page, counts, budget),
            Err(error) => Err(error),
        };
        match next {
            Ok(Some(next)) if allows_several => from = next,
            Ok(Some(_)) => break Err(RequestError::CollectionTooLarge { entries: limit.into(), bytes: 0 }),
            Ok(None) if counts => break Ok(Reply::Integer(collected.count)),
            Ok(None) if of_set => break Ok(Reply::Members(collected.members)),
            Ok(None) => break Ok(Reply::Pairs(collected.pairs)),
            Err(error) => break Err(error),
        }
    };
    Response { result: result.map(sorted), receipt: receipt.unwrap_or_default() }
}

/// Puts the entries of a whole set or hash into the order in which clients get them.
pub(in crate::api::resp) fn sorted(mut reply: Reply) -> Reply {
    match &mut reply {
        Reply::Members(members) if members.len() <= SORTED_MAX => members.sort_unstable(),
        Reply::Pairs(pairs) if pairs.len() <= SORTED_MAX => pairs.sort_unstable(),
        _ => {}
    }
    reply
}

/// Reads a range of a list in pages, and adds their receipts to `receipt`.
async fn read_list<B: Backend>(
    backend: &B,
    request: &Request,
    (start, stop): (i64, i64),
    budget: &Budget,
    receipt: &mut Receipt,
) -> Result<Reply, RequestError> {
    let read = |op: ListOp| backend.submit(Request { op: Op::from(op), ..request.clone() }, &budget.hung_up);
    let malformed = || RequestError::Protocol("expected the length or a page of a list".into());
    let counted = read(ListOp::Length).await;
    *receipt = counted.receipt;
    let Reply::Integer(length) = counted.result? else { return Err(malformed()) };
    let index = |index: i64| if index < 0 { length + index } else { index };
    // The list may grow at its head after it was counted, so the length must not cut off a range that reaches the tail.
    let end = if start >= 0 && stop == -1 { i64::MAX } else { index(stop).saturating_add(1) };
    let start = index(start).max(0);
    let (mut collected, mut after, mut skip) = (Collected::default(), None, start as u64);
    while start + collected.count < end {
        let limit = (end - start - collected.count).min(PAGE_PLACES.into()) as u32;
        let page = read(ListOp::Page { from: End::Left, after, skip, limit }).await;
        *receipt = std::mem::take(receipt).and(page.receipt);
        let (elements, next) = list::page_of(&page.result?).ok_or_else(malformed)?;
        let members = elements.into_iter().map(|element| element.value).collect();
        collected.add(Reply::MemberPage { members, next: None }, false, budget)?;
        (after, skip) = (next, 0);
        if after.is_none() {
            break;
        }
    }
    Ok(Reply::Members(collected.members))
}

#[derive(Default)]
struct Collected {
    count: i64,
    members: Vec<Bytes>,
    pairs: Vec<(Bytes, Bytes)>,
}

impl Collected {
    /// Adds a page of a set or hash to the result and returns the cursor of the next page, if any. If `counts` is true,
    /// the entries are only counted and not kept.
    fn add(&mut self, page: Reply, counts: bool, budget: &Budget) -> Result<Option<u64>, RequestError> {
        let (mut members, mut pairs, next) = match page {
            Reply::MemberPage { members, next } => (members, Vec::new(), next),
            Reply::PairPage { pairs, next } => (Vec::new(), pairs, next),
            other => return Err(RequestError::Protocol(format!("expected a page, got {other:?}"))),
        };
        let entries = members.len() + pairs.len();
        self.count += entries as i64;
        if counts {
            return Ok(next);
        }
        let bytes = members.iter().map(Bytes::len).sum::<usize>()
            + pairs.iter().map(|(field, value)| field.len() + value.len()).sum::<usize>();
        if !budget.take(entries, bytes) {
            let too_large = RequestError::CollectionTooLarge { entries: ENTRIES_MAX as u64, bytes: BYTES_MAX as u64 };
            return Err(budget.memory_error().unwrap_or(too_large));
        }
        self.members.append(&mut members);
        self.pairs.append(&mut pairs);
        Ok(next)
    }
}
