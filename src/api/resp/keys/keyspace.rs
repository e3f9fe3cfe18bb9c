//! The key counts of `INFO keyspace`.
//!
//! Nodes keep no running count, because it would cost every write a read. A count scans the keys instead. Keys are
//! stored in hash order, so the first page of a partition gives an estimate of its size, and a large store is only
//! sampled.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::stream::{self, StreamExt, TryStreamExt};

use crate::api::resp::execute::request;
use crate::api::resp::keys::scanner::Scanner;
use crate::api::resp::plan::{RequestOptions, Scope};
use crate::data::id::Namespace;
use crate::data::op::{Key, Op, Reply, RequestError, ScanPage};
use crate::host::clock;
use crate::host::handle::Handle;
use crate::host::locks::lock_anyway as lock;
use crate::net::task;

/// The size of the sample for a key count. It is split evenly among the first pages of all partitions.
const SAMPLED_KEYS: u32 = 32_768;
/// The keys are counted exactly if the first pages suggest that there are at most this many.
const EXACT_KEYS_MAX: f64 = 100_000.0;
const PAGE_KEYS: u32 = 1_000;
/// The number of keys per namespace whose expiry is read as a sample for the expiry figures.
const EXPIRIES_READ: usize = 256;
const REQUESTS_AT_ONCE: usize = 32;
/// A key count that took time T is reused for this many times T, and for at least `REUSED_MIN_US`, because many clients
/// send `INFO` on every new connection. Only `INFO keyspace` always asks for a new count.
const REUSE_FACTOR: u64 = 50;
const REUSED_MIN_US: u64 = 1_000_000;
/// How long a plain `INFO` waits for a new count before it reports the previous one.
const PLAIN_WAIT: Duration = Duration::from_millis(500);
/// How long `INFO keyspace` waits for a new count.
const FRESH_WAIT: Duration = Duration::from_secs(10);

/// The figures of one namespace that holds keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::api::resp) struct KeyCount {
    pub namespace: u16,
    pub keys: u64,
    /// The number of keys that have an expiry, and their average time to live.
    pub expiring: u64,
    pub average_ttl_ms: u64,
}

#[derive(Default)]
struct Latest {
    counts: Vec<KeyCount>,
    /// The monotonic time at which the latest count began. A plain `INFO` starts no new count before `reused_until_us`.
    began_us: Option<u64>,
    reused_until_us: u64,
}

/// The latest key counts of one node. One count runs at a time.
#[derive(Default)]
pub(in crate::api::resp) struct KeyCounter {
    latest: Mutex<Latest>,
    guard: Arc<tokio::sync::Mutex<()>>,
}

impl KeyCounter {
    /// Returns the result of the latest count that succeeded.
    pub fn latest(&self) -> Vec<KeyCount> {
        lock(&self.latest).counts.clone()
    }

    /// Counts the keys, unless the latest count may still be reused. If `is_fresh`, only a count that began after this
    /// call may be reused. If counting takes too long, this returns and the count continues in the background.
    pub async fn refresh(self: Arc<Self>, node: Handle, scope: Scope, terms: RequestOptions, is_fresh: bool) {
        let asked_us = clock::mono_us();
        let is_recent = move |latest: &Latest| {
            latest.began_us.is_some_and(|began_us| began_us > asked_us)
                || !is_fresh && asked_us < latest.reused_until_us
        };
        if is_recent(&lock(&self.latest)) {
            return;
        }
        let counted = async move {
            let guard = self.guard.clone().lock_owned().await;
            if !is_recent(&lock(&self.latest)) {
                let counting = task::spawn(async move {
                    self.update(node, scope, terms).await;
                    drop(guard);
                });
                // The task fails only if the runtime is shutting down.
                drop(counting.await);
            }
        };
        // After the timeout, `INFO` reports the previous count.
        let _ = tokio::time::timeout(if is_fresh { FRESH_WAIT } else { PLAIN_WAIT }, counted).await;
    }

    async fn update(&self, node: Handle, scope: Scope, terms: RequestOptions) {
        let began_us = clock::mono_us();
        let counted = count(&node, Scope { namespace: None, ..scope }, &terms).await;
        let ended_us = clock::mono_us();
        let mut latest = lock(&self.latest);
        latest.began_us = Some(began_us);
        latest.reused_until_us = ended_us + REUSED_MIN_US.max((ended_us - began_us) * REUSE_FACTOR);
        match counted {
            Ok(counts) => latest.counts = counts,
            Err(error) => tracing::debug!(%error, "the keys could not be counted for INFO"),
        }
    }
}

/// The keys seen so far in one namespace.
#[derive(Clone, Default)]
struct Tally {
    keys: f64,
    sample: Vec<Key>,
}

/// Adds each key of `page` to its namespace's count and sample. Each key represents `weight` keys.
fn add(tallies: &mut [Tally], page: ScanPage, weight: f64) {
    for (key, _) in page.keys {
        if let Some(tally) = tallies.get_mut(usize::from(key.namespace.0)) {
            tally.keys += weight;
            if tally.sample.len() < EXPIRIES_READ {
                tally.sample.push(key);
            }
        }
    }
}

/// Returns the factor by which to multiply the number of keys in a partition's `first` page to estimate its total.
fn weight(first: &ScanPage) -> f64 {
    first.next.map_or(1.0, |hash| u64::MAX as f64 / hash.max(1) as f64)
}

async fn count(node: &Handle, scope: Scope, terms: &RequestOptions) -> Result<Vec<KeyCount>, RequestError> {
    let scanner = &Scanner::new(node, scope, terms);
    let limit = (SAMPLED_KEYS / u32::from(scanner.partitions.max(1))).max(8);
    let reads: Vec<_> = (0..scanner.partitions).map(|partition| scanner.page(partition, None, limit)).collect();
    let firsts: Vec<ScanPage> = stream::iter(reads).buffered(REQUESTS_AT_ONCE).try_collect().await?;
    let is_exact = firsts.iter().map(|page| page.keys.len() as f64 * weight(page)).sum::<f64>() <= EXACT_KEYS_MAX;
    let mut tallies = vec![Tally::default(); usize::from(Namespace::COUNT)];
    for (partition, first) in (0..).zip(firsts) {
        let (mut next, weight) = if is_exact { (first.next, 1.0) } else { (None, weight(&first)) };
        add(&mut tallies, first, weight);
        while next.is_some() {
            let page = scanner.page(partition, next, PAGE_KEYS).await?;
            next = page.next;
            add(&mut tallies, page, 1.0);
        }
    }
    let mut counts = Vec::new();
    for (namespace, Tally { keys, sample }) in (0..).zip(tallies) {
        if sample.is_empty() {
            continue;
        }
        let sampled = sample.len() as f64;
        let reads: Vec<_> = sample.into_iter().map(|key| time_to_live_ms(node, key, terms)).collect();
        let ttls: Vec<Option<f64>> = stream::iter(reads).buffer_unordered(REQUESTS_AT_ONCE).collect().await;
        let expiring = ttls.iter().flatten().count() as f64;
        counts.push(KeyCount {
            namespace,
            keys: keys.round() as u64,
            expiring: (keys * expiring / sampled).round() as u64,
            average_ttl_ms: (ttls.iter().flatten().sum::<f64>() / expiring.max(1.0)) as u64,
        });
    }
    Ok(counts)
}

async fn time_to_live_ms(node: &Handle, key: Key, terms: &RequestOptions) -> Option<f64> {
    match node.submit(request(node, key, Op::Deadline, terms, 0)).await.result {
        Ok(Reply::Deadline(Some(Some(at_ms)))) => Some(at_ms.saturating_sub(clock::wall_ms()) as f64),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::path::key_hash;
    use crate::data::types::Type;

    #[test]
    fn a_first_page_estimates_the_size_of_its_partition() {
        let key =
            |number: u32| Key { namespace: Namespace(u16::from(number % 4 == 3)), bytes: number.to_string().into() };
        let mut keys: Vec<(Key, Type)> = (0..40_000).map(|number| (key(number), Type::String)).collect();
        keys.sort_by_key(|(key, _)| key_hash(key));
        keys.truncate(2_000);
        let first = ScanPage { next: keys.last().map(|(key, _)| key_hash(key)), keys };
        let (mut tallies, weight) = (vec![Tally::default(); 2], weight(&first));
        add(&mut tallies, first, weight);
        assert!((27_000.0..33_000.0).contains(&tallies[0].keys), "{}", tallies[0].keys);
        assert!((8_500.0..11_500.0).contains(&tallies[1].keys), "{}", tallies[1].keys);
    }
}
