//! Key scans for `SCAN`, `KEYS`, `DBSIZE` and `RANDOMKEY`.

use bytes::Bytes;

use crate::api::backend::Backend;
use crate::api::resp::keys::scanner::{Scanner, WIDE_ROUND};
use crate::api::resp::limits::budget::{self, Budget};
use crate::api::resp::plan::{Goal, KeyScan, RequestOptions};
use crate::api::resp::protocol::error::Refusal;
use crate::api::resp::protocol::frame::Frame;
use crate::api::resp::protocol::glob::Matcher;
use crate::api::resp::protocol::outcome::Answer;
use crate::data::id::mix64;
use crate::data::op::{Key, ScanPage};
use crate::data::path::key_hash;
use crate::data::scan_rounds::{NARROW_ROUND, round_width};
use crate::data::types::Type;

/// A `SCAN` call starts no further round after this many partitions, so that it returns promptly even if it finds no keys.
const PARTITIONS_PER_PAGE: usize = 256;
/// Maximum number of keys that `KEYS` returns; more matches are an error.
const KEYS_MAX: usize = 1_000_000;
/// The number of high bits of a key's hash that a `SCAN` cursor stores.
const CURSOR_HASH_BITS: u32 = 39;

/// Runs a key scan within the scope of the command's `budget`.
pub(in crate::api::resp) async fn run<B: Backend>(
    backend: &B,
    key_scan: &KeyScan,
    terms: &RequestOptions,
    budget: &Budget,
) -> Answer {
    let scope = budget.key_scope.read_at(terms.consistency.read);
    let mut scanner = Scanner::new(backend, scope, terms);
    scanner.caller = budget.caller();
    match key_scan.goal {
        Goal::Page { cursor, count } => page(&scanner, key_scan, cursor, count).await,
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
async fn page<B: Backend>(scanner: &Scanner<'_, B>, key_scan: &KeyScan, cursor: u64, count: u32) -> Answer {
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
        // Only the first partition of a round can be partly scanned.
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
        width = next_width(visited, seen, count as usize).min(WIDE_ROUND.into()) as u16;
    }
    Ok(Frame::Array(vec![Frame::text(next.to_string()), Frame::Array(Frame::bulks(found))]))
}

/// Returns the number of further partitions that probably fill a page of `wanted` keys, if `visited` partitions had `seen` keys.
fn next_width(visited: usize, seen: usize, wanted: usize) -> usize {
    round_width(visited, seen, wanted - seen)
}

/// Returns the type that Redis would report for a key of type `exact`. Redis stores a HyperLogLog in a string.
pub(in crate::api::resp) fn in_redis(exact: Type) -> Type {
    if exact == Type::HyperLogLog { Type::String } else { exact }
}

/// Returns the names of the keys that match the scan's pattern and type.
fn matching(key_scan: &KeyScan, keys: Vec<(Key, Type)>, matcher: &mut Matcher) -> Result<Vec<Bytes>, Refusal> {
    let keys = matcher.filter(key_scan.pattern.as_ref(), keys, |(key, _)| &key.bytes)?.into_iter();
    let of_kind = keys.filter(|(_, kind)| key_scan.kind.is_none_or(|wanted| wanted == in_redis(*kind)));
    Ok(of_kind.map(|(key, _)| key.bytes).collect())
}

/// Implements `KEYS` and `DBSIZE` by scanning every key of every partition.
async fn scan_everything<B: Backend>(scanner: &Scanner<'_, B>, key_scan: &KeyScan, budget: &Budget) -> Answer {
    let (mut sweep, mut found, mut total) = (scanner.sweep(0..scanner.partitions), Vec::new(), 0_i64);
    while let Some(round) = sweep.next_round() {
        let pages = scanner.round(&round).await?;
        sweep.advance(&round, &pages);
        let keys: Vec<(Key, Type)> = pages.into_iter().flat_map(|page| page.keys).collect();
        total += keys.len() as i64;
        if matches!(key_scan.goal, Goal::All) {
            // The matching limit applies per round, because other tasks can run between rounds.
            let names = matching(key_scan, keys, &mut Matcher::default())?;
            let fits = budget.take(names.len(), names.iter().map(Bytes::len).sum());
            found.extend(names);
            if let Some(error) = budget.memory_error() {
                return Err(error.into());
            }
            if found.len() > KEYS_MAX || !fits {
                let bytes = budget::BYTES_MAX;
                return Err(format!("ERR the matching keys exceed {KEYS_MAX} keys or {bytes} bytes: use SCAN").into());
            }
        }
    }
    Ok(if matches!(key_scan.goal, Goal::All) { Frame::Array(Frame::bulks(found)) } else { Frame::Integer(total) })
}

/// Implements `RANDOMKEY`: returns the first key after a random position, wrapping around once. The choice is not
/// uniform, because a key after a large hash gap is more likely.
async fn any<B: Backend>(scanner: &Scanner<'_, B>, seed: u64) -> Answer {
    let (backend, partitions) = (scanner.backend, scanner.partitions);
    let start = (seed % u64::from(partitions.max(1))) as u16;
    let late_ms = backend.wall_ms().saturating_add(scanner.timeout_us / 1_000);
    if let Some((key, _)) = scanner.page(start, Some(mix64(seed)), 1).await?.keys.into_iter().next() {
        return Ok(Frame::Bulk(key.bytes));
    }
    // Visit the first partition again at the end, for its keys below the random hash.
    let others = (start + 1..partitions).chain(0..=start);
    let near = usize::from(NARROW_ROUND);
    for mut sweep in [scanner.sweep(others.clone().take(near)), scanner.sweep(others.skip(near))] {
        while let Some(round) = sweep.next_round() {
            // A page that covers only deleted keys is empty, but live keys may follow it.
            if round[0].after.is_some() && backend.wall_ms() > late_ms {
                return Err("TIMEOUT only deleted keys were found before the deadline: retry".into());
            }
            let pages = scanner.round(&round).await?;
            sweep.advance(&round, &pages);
            if let Some((key, _)) = pages.into_iter().flat_map(|page| page.keys).next() {
                return Ok(Frame::Bulk(key.bytes));
            }
        }
    }
    Ok(Frame::Null)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scan_widens_quickly_only_if_keys_are_rare() {
        assert_eq!([next_width(1, 0, 10), next_width(33, 0, 10)], [32, 1_056]);
        assert_eq!([next_width(1, 6, 10), next_width(1, 50, 1_000)], [1, 20]);
    }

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
