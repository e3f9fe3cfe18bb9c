//! Key scans for `SCAN`, `KEYS`, `DBSIZE` and `RANDOMKEY`.

use std::ops::Range;

use bytes::Bytes;
use futures_util::future::try_join_all;

use crate::api::backend::Backend;
use crate::api::resp::cluster::failover;
use crate::api::resp::cluster::placement::Placement;
use crate::api::resp::keys::scan_types::TypeFilter;
use crate::api::resp::limits::budget::{self, Budget};
use crate::api::resp::plan::{Goal, KeyScan, RequestOptions, Scope};
use crate::api::resp::protocol::error::Refusal;
use crate::api::resp::protocol::frame::Frame;
use crate::api::resp::protocol::glob::Matcher;
use crate::api::resp::protocol::outcome::Answer;
use crate::data::id::{Namespace, Partition, mix64};
use crate::data::op::{Key, Kind, RequestError, ScanPage, ScanRequest};
use crate::data::path::key_hash;
use crate::host::access::Caller;
use crate::host::submit;
use crate::wire::carriers::scan::unpack_count;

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

/// Reads pages of the keys within one [`Scope`].
pub(in crate::api::resp) struct Scanner<'a, B> {
    backend: &'a B,
    namespace: Option<Namespace>,
    /// For each partition, whether the scope includes it. `None` if it includes all.
    included: Option<Vec<bool>>,
    /// If set, pages contain only the keys that this user may read.
    caller: Option<&'a Caller>,
    timeout_us: u64,
    pub partitions: u16,
    /// See [`ScanRequest::majority`].
    needs_majority: bool,
}

impl<'a, B: Backend> Scanner<'a, B> {
    pub fn new(backend: &'a B, scope: Scope, terms: &RequestOptions) -> Self {
        let included = scope.has_own_slots_only.then(|| {
            let placement = Placement::of(backend);
            let up = failover::advertised_liveness(&placement, &terms.consistency);
            placement.with_masters_only(&up).own_partitions()
        });
        Self {
            backend,
            namespace: scope.namespace,
            included,
            caller: None,
            timeout_us: terms.timeout_us,
            partitions: backend.layout().0.partitions,
            needs_majority: scope.needs_majority,
        }
    }

    /// Returns about `limit` keys of `partition` whose hashes are greater than `after`.
    pub async fn page(&self, partition: u16, after: Option<u64>, limit: u32) -> Result<ScanPage, RequestError> {
        if self.included.as_ref().is_some_and(|included| included.get(usize::from(partition)) != Some(&true)) {
            return Ok(ScanPage { keys: Vec::new(), next: None });
        }
        let (timeout_us, majority) = (self.timeout_us, self.needs_majority);
        let scan = ScanRequest { partition: Partition(partition), after, limit, timeout_us, majority };
        let scan = match self.namespace {
            Some(namespace) => scan.in_namespace(namespace),
            None => scan.in_every_namespace(),
        };
        let page = self.backend.scan(scan).await?;
        match self.caller {
            Some(caller) => submit::check_page(caller, Ok(page)),
            None => Ok(page),
        }
    }

    /// Returns one page from each of `partitions`, in partition order. `after` applies only to the first partition.
    async fn pages(
        &self,
        partitions: Range<u16>,
        after: Option<u64>,
        limit: u32,
    ) -> Result<Vec<ScanPage>, RequestError> {
        let first = partitions.start;
        let reads: Vec<_> = partitions.map(|at| self.page(at, after.filter(|_| at == first), limit)).collect();
        try_join_all(reads).await
    }
}

/// Runs a key scan within the scope of the command's `budget`.
pub(in crate::api::resp) async fn run<B: Backend>(
    backend: &B,
    key_scan: &KeyScan,
    terms: &RequestOptions,
    budget: &Budget,
) -> Answer {
    let scope = budget.key_scope.read_at(terms.consistency.read);
    let scanner = Scanner { caller: budget.caller(), ..Scanner::new(backend, scope, terms) };
    match key_scan.goal {
        Goal::Page { cursor, count } => {
            let types = TypeFilter::new(backend, key_scan, terms, budget);
            page(&scanner, key_scan, &types, cursor, unpack_count(count).0).await
        }
        Goal::Any { seed } => any(&scanner, seed).await,
        Goal::All | Goal::Count => scan_everything(&scanner, key_scan, budget).await,
    }
}

/// Encodes a `SCAN` cursor from a partition and the high bits of the next key hash to return. The cursor has 53 bits,
/// so clients that store numbers as doubles do not round it. Cursor 0 both starts and ends a scan.
fn cursor_of(partition: u16, hash: u64) -> u64 {
    u64::from(partition) << CURSOR_HASH_BITS | hash >> (64 - CURSOR_HASH_BITS)
}

/// Decodes a cursor into a partition and the hash after which to continue.
fn resume(cursor: u64) -> (u64, Option<u64>) {
    let prefix = cursor & ((1 << CURSOR_HASH_BITS) - 1);
    (cursor >> CURSOR_HASH_BITS, (prefix << (64 - CURSOR_HASH_BITS)).checked_sub(1))
}

/// Implements `SCAN`. A cursor stores only the high bits of a hash, so it cannot point between keys that share those
/// bits. A page that ends within a partition leaves its last such group to the next page, so no key is returned twice.
async fn page<B: Backend>(
    scanner: &Scanner<'_, B>,
    key_scan: &KeyScan,
    types: &TypeFilter<'_, B>,
    cursor: u64,
    count: u32,
) -> Answer {
    let partitions = scanner.partitions;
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
        // The extra key is the one that is left to the next page.
        let limit = count - (seen as u32).min(count - 1) + 1;
        for ScanPage { mut keys, next: mut rest } in scanner.pages(partition..until, after.take(), limit).await? {
            while let Some(hash) = rest {
                let here = cursor_of(partition, hash);
                // If the cursor would not advance (many keys share their high hash bits), read the next page now.
                if here != cursor && here != 0 {
                    keys.retain(|(key, _)| cursor_of(partition, key_hash(key)) < here);
                    found.extend(matching(key_scan, keys, &mut matcher)?);
                    next = here;
                    break 'partitions;
                }
                let page = scanner.page(partition, Some(hash), limit).await?;
                keys.extend(page.keys);
                rest = page.next;
            }
            seen += keys.len();
            found.extend(matching(key_scan, keys, &mut matcher)?);
            partition += 1;
            visited += 1;
            if seen >= count as usize {
                next = if partition < partitions { cursor_of(partition, 0) } else { 0 };
                break 'partitions;
            }
        }
        width = (width * 2).min(PARTITIONS_AT_ONCE as u16);
    }
    Ok(Frame::Array(vec![Frame::text(next.to_string()), Frame::Array(Frame::bulks(types.select(found).await?))]))
}

/// Returns the keys that match the scan's pattern.
fn matching(key_scan: &KeyScan, keys: Vec<(Key, Kind)>, matcher: &mut Matcher) -> Result<Vec<(Key, Kind)>, Refusal> {
    matcher.filter(key_scan.pattern.as_ref(), keys, |(key, _)| &key.bytes)
}

/// Implements `KEYS` and `DBSIZE` by scanning every key of every partition.
async fn scan_everything<B: Backend>(scanner: &Scanner<'_, B>, key_scan: &KeyScan, budget: &Budget) -> Answer {
    let partitions = scanner.partitions;
    let mut found = Vec::new();
    let mut total = 0_i64;
    let mut from = 0;
    while from < partitions {
        let until = partitions.min(from + PARTITIONS_AT_ONCE as u16);
        let pages = scanner.pages(from..until, None, PAGE_KEYS).await?;
        // The matching limit applies per round, because other tasks can run between rounds.
        let mut matcher = Matcher::default();
        for (partition, mut page) in (from..until).zip(pages) {
            loop {
                total += page.keys.len() as i64;
                if matches!(key_scan.goal, Goal::All) {
                    let keys = matching(key_scan, page.keys, &mut matcher)?.into_iter();
                    let of_kind = keys.filter(|(_, kind)| key_scan.kind.is_none_or(|wanted| wanted == *kind));
                    let names: Vec<Bytes> = of_kind.map(|(key, _)| key.bytes).collect();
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
                    next => page = scanner.page(partition, next, PAGE_KEYS).await?,
                }
            }
        }
        from = until;
    }
    Ok(if matches!(key_scan.goal, Goal::All) { Frame::Array(Frame::bulks(found)) } else { Frame::Integer(total) })
}

/// Implements `RANDOMKEY`: returns the first key after a random position, wrapping around once. The choice is not
/// uniform, because a key after a large hash gap is more likely.
async fn any<B: Backend>(scanner: &Scanner<'_, B>, seed: u64) -> Answer {
    let (backend, partitions) = (scanner.backend, scanner.partitions);
    let start = (seed % u64::from(partitions.max(1))) as u16;
    let after = Some(mix64(seed));
    let late_ms = backend.wall_ms().saturating_add(scanner.timeout_us / 1_000);
    let mut width = 1;
    let mut offset = 0;
    // Visit the first partition again at the end, for its keys below the random hash.
    while offset <= u32::from(partitions) {
        let from = ((u32::from(start) + offset) % u32::from(partitions.max(1))) as u16;
        let until = partitions.min(from.saturating_add(width));
        let pages = scanner.pages(from..until, after.filter(|_| offset == 0), 1).await?;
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
                let page = scanner.page(partition, next, PAGE_KEYS).await?;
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
}
