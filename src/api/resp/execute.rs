//! Executes multi-request plans and key scans against the backend.

use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, StreamExt};

use crate::api::backend::Backend;
use crate::api::resp::budget::{self, Budget};
use crate::api::resp::error::Refusal;
use crate::api::resp::frame::Frame;
use crate::api::resp::glob::Matcher;
use crate::api::resp::paged_read;
use crate::api::resp::plan::{Goal, KeyScan, Many, Part, Plan, RequestOptions};
use crate::data::consistency::Receipt;
use crate::data::id::{OpId, Partition, hash64, mix64};
use crate::data::op::{Key, Kind, Op, Outcome, Request, RequestError, Response, ScanPage, ScanRequest};

/// Maximum number of concurrent requests of one command.
const PARTS_AT_ONCE: usize = 256;
/// Maximum number of partitions that a scan queries concurrently.
const PARTITIONS_AT_ONCE: usize = 32;
/// Maximum number of partitions that one `SCAN` call visits, so that it returns promptly even if it finds no keys.
const PARTITIONS_PER_PAGE: usize = 256;
/// Maximum number of keys that `KEYS` returns; more matches are an error.
const KEYS_MAX: usize = 1_000_000;
/// The number of keys requested per page when `KEYS`, `DBSIZE` or `RANDOMKEY` scans a partition.
const PAGE_KEYS: u32 = 1_000;
/// The number of high bits of a key's hash that a `SCAN` cursor stores.
const CURSOR_HASH_BITS: u32 = 39;

/// The result of an executed command.
pub struct Done {
    /// Position of the command in the connection's queue.
    pub ticket: u64,
    pub frame: Frame,
    /// The receipt (the report of which replicas answered) of the command's request with the fewest acknowledgements
    /// beyond those required, and the number of requests. `None` if the command made no single-key request.
    pub receipt: Option<(Receipt, usize)>,
    /// True if the command submitted at least one write.
    pub mutation: bool,
}

/// Runs a command's plan to completion. `ticket` is the command's position in its connection's queue. Most
/// single-request plans bypass this function: the connection submits them directly.
pub async fn execute<B: Backend>(
    backend: B,
    ticket: u64,
    mut plan: Plan,
    terms: RequestOptions,
    budget: Budget,
) -> Done {
    let mut receipt: Option<(Receipt, usize)> = None;
    let mut mutation = false;
    let mut has_changed = false;
    let mut number = 0;
    loop {
        plan = match plan {
            Plan::Now(frame) => return Done { ticket, frame, receipt, mutation },
            Plan::One(key, op, shape) => {
                mutation |= !op.is_read();
                let response = submit(&backend, (key, op), &terms, number, &budget).await;
                number += 1;
                keep_weaker(&mut receipt, response.receipt);
                Plan::Now(shape.frame(with_command_outcome(response.result, has_changed)))
            }
            Plan::Many(many) => {
                let Many { parts, join, .. } = *many;
                let mutates: Vec<bool> = parts.iter().map(|(_, op)| !op.is_read()).collect();
                mutation |= mutates.contains(&true);
                let first = number;
                // A skipped step still uses up a number, so that later steps derive the same operation IDs on a retry.
                number += parts.len().max(1) as u64;
                let mut results: Vec<Option<Part>> = Vec::new();
                results.resize_with(parts.len(), || None);
                for (at, response) in submit_all(&backend, parts, &terms, first, &budget).await {
                    has_changed |= mutates[at] && may_have_changed(&response);
                    keep_weaker(&mut receipt, response.receipt);
                    results[at] = Some(response.result);
                }
                if budget.is_spent() {
                    Plan::Now(budget.memory_error().map_or_else(budget::too_large, |error| Frame::Error(error.into())))
                } else {
                    let parts = results.into_iter().map(|part| part.expect("submit_all answers every part"));
                    join(parts.map(|part| with_command_outcome(part, has_changed)).collect())
                }
            }
            Plan::Walk(key_scan) => {
                Plan::Now(run_scan(&backend, &key_scan, &terms, &budget).await.unwrap_or_else(Frame::Error))
            }
            Plan::Status(shape) => Plan::Now(shape(backend.status().await)),
        };
    }
}

/// Returns true if this write changed data or may have changed it.
fn may_have_changed(response: &Response) -> bool {
    match &response.result {
        Ok(_) => !response.receipt.unchanged,
        Err(error) => error.outcome() == Outcome::Unknown,
    }
}

/// Changes a "not applied" error to "outcome unknown" if `has_changed` says that part of the command was applied.
fn with_command_outcome(part: Part, has_changed: bool) -> Part {
    part.map_err(|error| if has_changed { error.in_part() } else { error })
}

/// Runs one request of a command; `number` is its index among the command's requests. After the client disconnects,
/// further requests of a multi-request `SPOP` are not started, because the removed members would be lost.
async fn submit<B: Backend>(
    backend: &B,
    (key, op): (Key, Op),
    terms: &RequestOptions,
    number: u64,
    budget: &Budget,
) -> Response {
    if !op.is_read() && terms.op_id.is_none() && budget.hung_up.has_given_up() {
        return Response { result: Err(RequestError::given_up()), receipt: Receipt::default() };
    }
    let takes = matches!(op, Op::SetPick { remove: true, .. });
    if takes && number > 0 && budget.hung_up.has_begun() {
        let error = RequestError::Timeout { needed: 0, got: 0, missing: Vec::new(), mutation: false };
        return Response { result: Err(error), receipt: Receipt::default() };
    }
    paged_read::submit(backend, request(backend, key, op, terms, number), budget).await
}

/// Runs all requests in `parts`, as many concurrently as the reply size limit `budget` allows, and returns each
/// response with its index in `parts`. `first` is the index of `parts[0]` among all the command's requests. Returns
/// early if the budget is exceeded; only reads use the budget, so only reads are abandoned.
async fn submit_all<B: Backend>(
    backend: &B,
    parts: Vec<(Key, Op)>,
    terms: &RequestOptions,
    first: u64,
    budget: &Budget,
) -> Vec<(usize, Response)> {
    let mut answers = Vec::with_capacity(parts.len());
    let mut running = FuturesUnordered::new();
    for (at, part) in parts.into_iter().enumerate() {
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

/// Builds request `number` of a command. Every write gets an operation ID: a new one, or one derived from the client's
/// ID and `number`, so that a retried command uses the same IDs.
pub fn request<B: Backend>(backend: &B, key: Key, op: Op, terms: &RequestOptions, number: u64) -> Request {
    let (op_id, fresh, remember) = match (op.is_read(), terms.op_id) {
        (true, _) => (None, true, false),
        (false, None) => (Some(backend.op_id()), true, false),
        (false, Some(given)) => (Some(if number == 0 { given } else { derived(given, number) }), false, true),
    };
    // A client that supplies an ID does not say whether this is its first attempt.
    let (consistency, timeout_us) = (terms.consistency, terms.timeout_us);
    Request { key, op, consistency, timeout_us, op_id, fresh, remember, alike: !fresh, mixes: false }
}

/// Derives the operation ID of request `number` from the command's `id`, keeping its timestamp.
fn derived(id: OpId, number: u64) -> OpId {
    let mut seed = [0; 24];
    seed[..16].copy_from_slice(&id.0);
    seed[16..].copy_from_slice(&number.to_be_bytes());
    let hash = hash64(&seed);
    let mut random = [0; 10];
    random[..8].copy_from_slice(&hash.to_be_bytes());
    random[8..].copy_from_slice(&mix64(hash ^ number).to_be_bytes()[..2]);
    OpId::new(id.wall_ms(), random)
}

/// Stores in `kept` whichever of its receipt and `new` has fewer acknowledgements beyond those required, and increments
/// the request count in `kept`.
pub(super) fn keep_weaker(kept: &mut Option<(Receipt, usize)>, new: Receipt) {
    *kept = Some(match kept.take() {
        Some((receipt, count)) => (receipt.weaker(new), count + 1),
        None => (new, 1),
    });
}

async fn run_scan<B: Backend>(
    backend: &B,
    key_scan: &KeyScan,
    terms: &RequestOptions,
    budget: &Budget,
) -> Result<Frame, Refusal> {
    let partitions = backend.layout().0.partitions;
    match key_scan.goal {
        Goal::Page { cursor, count } => page(backend, key_scan, terms, partitions, cursor, count).await,
        Goal::Any { seed } => any(backend, terms, partitions, seed).await,
        Goal::All | Goal::Count => scan_everything(backend, key_scan, terms, partitions, budget).await,
    }
}

/// Encodes a `SCAN` cursor from a partition and the high bits of the last key hash returned. The cursor has 53 bits, so
/// clients that store numbers as doubles do not round it. Cursor 0 both starts and ends a scan.
fn cursor_of(partition: u16, hash: u64) -> u64 {
    u64::from(partition) << CURSOR_HASH_BITS | hash >> (64 - CURSOR_HASH_BITS)
}

/// Decodes a cursor into a partition and the hash after which to continue. Keys that share the high bits of the last
/// hash may be returned twice, which `SCAN` allows; no key is skipped.
fn resume(cursor: u64) -> (u64, Option<u64>) {
    let prefix = cursor & ((1 << CURSOR_HASH_BITS) - 1);
    (cursor >> CURSOR_HASH_BITS, (prefix << (64 - CURSOR_HASH_BITS)).checked_sub(1))
}

async fn page<B: Backend>(
    backend: &B,
    key_scan: &KeyScan,
    terms: &RequestOptions,
    partitions: u16,
    cursor: u64,
    count: u32,
) -> Result<Frame, Refusal> {
    let (start, mut after) = resume(cursor);
    let mut partition = u16::try_from(start).unwrap_or(u16::MAX);
    let (mut found, mut matcher) = (Vec::new(), Matcher::default());
    let mut seen = 0;
    let mut visited = 0;
    let mut width = 1;
    let mut next = 0;
    'partitions: while partition < partitions {
        if seen >= count as usize || visited >= PARTITIONS_PER_PAGE {
            next = cursor_of(partition, 0);
            break;
        }
        // Only the first partition of a round can be partly scanned. Each round queries more partitions than the last.
        let until = partitions.min(partition.saturating_add(width));
        let limit = count - (seen as u32).min(count - 1);
        let pages = scan_all(backend, terms, partition..until, after.take(), limit).await?;
        for mut page in pages {
            seen += page.keys.len();
            found.extend(matching(key_scan, page.keys, &mut matcher)?);
            while let Some(hash) = page.next {
                let here = cursor_of(partition, hash);
                // If the cursor would not advance (many keys share their high hash bits), read the next page now.
                if here != cursor && here != 0 {
                    next = here;
                    break 'partitions;
                }
                let scan = scan_request(partition, Some(hash), limit, terms);
                page = backend.scan(scan).await?;
                seen += page.keys.len();
                found.extend(matching(key_scan, page.keys, &mut matcher)?);
            }
            partition += 1;
            visited += 1;
            if seen >= count as usize {
                next = if partition < partitions { cursor_of(partition, 0) } else { 0 };
                break 'partitions;
            }
        }
        width = (width * 2).min(PARTITIONS_AT_ONCE as u16);
    }
    Ok(Frame::Array(vec![Frame::text(next.to_string()), Frame::Array(Frame::bulks(found))]))
}

/// Returns the names of the keys that match the scan's type and pattern.
fn matching(key_scan: &KeyScan, keys: Vec<(Key, Kind)>, matcher: &mut Matcher) -> Result<Vec<Bytes>, Refusal> {
    let of_kind = keys.into_iter().filter(|(_, kind)| key_scan.kind.is_none_or(|wanted| wanted == *kind));
    matcher.filter(key_scan.pattern.as_ref(), of_kind.map(|(key, _)| key.bytes), |name| name)
}

fn scan_request(partition: u16, after: Option<u64>, limit: u32, terms: &RequestOptions) -> ScanRequest {
    ScanRequest { partition: Partition(partition), after, limit, timeout_us: terms.timeout_us, majority: false }
}

/// Fetches one page from each of `partitions`, in partition order. `after` applies only to the first partition.
async fn scan_all<B: Backend>(
    backend: &B,
    terms: &RequestOptions,
    partitions: std::ops::Range<u16>,
    after: Option<u64>,
    limit: u32,
) -> Result<Vec<ScanPage>, RequestError> {
    let first = partitions.start;
    let mut running: FuturesUnordered<_> = partitions
        .map(|partition| {
            let scan = scan_request(partition, after.filter(|_| partition == first), limit, terms);
            async move { (partition, backend.scan(scan).await) }
        })
        .collect();
    let mut pages = Vec::with_capacity(running.len());
    while let Some((partition, page)) = running.next().await {
        pages.push((partition, page?));
    }
    pages.sort_unstable_by_key(|(partition, _)| *partition);
    Ok(pages.into_iter().map(|(_, page)| page).collect())
}

/// Implements `KEYS` and `DBSIZE` by scanning every key of every partition.
async fn scan_everything<B: Backend>(
    backend: &B,
    key_scan: &KeyScan,
    terms: &RequestOptions,
    partitions: u16,
    budget: &Budget,
) -> Result<Frame, Refusal> {
    let mut found = Vec::new();
    let mut total = 0_i64;
    let mut from = 0;
    while from < partitions {
        let until = partitions.min(from + PARTITIONS_AT_ONCE as u16);
        let pages = scan_all(backend, terms, from..until, None, PAGE_KEYS).await?;
        // The matching limit applies per round, because other tasks can run between rounds.
        let mut matcher = Matcher::default();
        for (partition, mut page) in (from..until).zip(pages) {
            loop {
                total += page.keys.len() as i64;
                if matches!(key_scan.goal, Goal::All) {
                    let names = matching(key_scan, page.keys, &mut matcher)?;
                    let fits = budget.take(names.len(), names.iter().map(Bytes::len).sum());
                    found.extend(names);
                    if let Some(error) = budget.memory_error() {
                        return Err(error.into());
                    }
                    if found.len() > KEYS_MAX || !fits {
                        let bytes = budget::BYTES_MAX;
                        return Err(
                            format!("ERR the matching keys exceed {KEYS_MAX} keys or {bytes} bytes: use SCAN").into()
                        );
                    }
                }
                match page.next {
                    None => break,
                    next => page = backend.scan(scan_request(partition, next, PAGE_KEYS, terms)).await?,
                }
            }
        }
        from = until;
    }
    Ok(if matches!(key_scan.goal, Goal::All) { Frame::Array(Frame::bulks(found)) } else { Frame::Integer(total) })
}

/// Implements `RANDOMKEY`: returns the first key after a random position, wrapping around once. The choice is not
/// uniform, because a key after a large hash gap is more likely.
async fn any<B: Backend>(backend: &B, terms: &RequestOptions, partitions: u16, seed: u64) -> Result<Frame, Refusal> {
    let start = (seed % u64::from(partitions.max(1))) as u16;
    let after = Some(mix64(seed));
    let late_ms = backend.wall_ms().saturating_add(terms.timeout_us / 1_000);
    let mut width = 1;
    let mut offset = 0;
    // Visit the first partition again at the end, for its keys below the random hash.
    while offset <= u32::from(partitions) {
        let from = ((u32::from(start) + offset) % u32::from(partitions.max(1))) as u16;
        let until = partitions.min(from.saturating_add(width));
        let pages = scan_all(backend, terms, from..until, after.filter(|_| offset == 0), 1).await?;
        let rests: Vec<_> = (from..until).zip(pages.iter().map(|page| page.next)).collect();
        if let Some((key, _)) = pages.into_iter().flat_map(|page| page.keys).next() {
            return Ok(Frame::Bulk(key.bytes));
        }
        // A page that covers only deleted keys is empty, but live keys may follow it.
        for (partition, mut next) in rests {
            while next.is_some() {
                if backend.wall_ms() > late_ms {
                    return Err("TIMEOUT only deleted keys were found before the deadline: retry".into());
                }
                let page = backend.scan(scan_request(partition, next, PAGE_KEYS, terms)).await?;
                if let Some((key, _)) = page.keys.into_iter().next() {
                    return Ok(Frame::Bulk(key.bytes));
                }
                next = page.next;
            }
        }
        offset += u32::from(until - from).max(1);
        width = (width * 2).min(PARTITIONS_AT_ONCE as u16);
    }
    Ok(Frame::Null)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursors_fit_a_double_and_leave_nothing_out() {
        let cursor = cursor_of(16_383, u64::MAX);
        assert!(cursor < 1 << 53);
        for hash in [0, 1, 1 << 24, (1 << 25) - 1, 1 << 25, u64::MAX] {
            let (partition, after) = resume(cursor_of(7, hash));
            assert_eq!(partition, 7);
            assert!(after.is_none_or(|after| after < hash), "resumes at or before {hash:x}");
            assert!(hash - after.map_or(0, |after| after + 1) < 1 << 25, "and not much before");
        }
    }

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
