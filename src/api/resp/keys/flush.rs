//! `FLUSHDB` and `FLUSHALL`: a key scan that deletes every key that it finds.
//!
//! Dropping a range of rows locally would be wrong, because anti-entropy would either restore the rows or never notice
//! that the owners differ. A flush therefore consists of replicated removals. It is accepted once it has the cutoff of every
//! partition (`data::flush`). It cannot remove a later write from then on, so it continues without its client.
//!
//! Before cluster version 9 there are no cutoffs. A flush then sends ordinary deletes, and only while its client waits.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::stream::{self, StreamExt, TryStreamExt};
use tokio::sync::{Semaphore, oneshot};

use crate::api::backend::{Backend, has_bug};
use crate::api::resp::execute::request;
use crate::api::resp::keys::paged_read;
use crate::api::resp::keys::scanner::Scanner;
use crate::api::resp::limits::budget::Budget;
use crate::api::resp::plan::{RequestOptions, Scope};
use crate::api::resp::protocol::frame::Frame;
use crate::api::resp::protocol::outcome::{Answer, ErrorReply};
use crate::api::resp::task::FlushMode;
use crate::data::consistency::Level;
use crate::data::failure::Failure;
use crate::data::flush::{Cutoff, FlushOp, KeyPart};
use crate::data::id::Namespace;
use crate::data::op::{Key, Kind, Op, Outcome, Reply, RequestError};
use crate::host::locks::lock_anyway as lock;
use crate::host::{clock, runtime, submit};
use crate::node::injected_bugs::InjectedBug;

const DELETES_AT_ONCE: usize = 128;
/// The most members or fields that one request removes.
const PAGE_ENTRIES: u32 = 2_048;
/// `ASYNC` replies early only if a scan exceeds this many keys or rounds, or a key exceeds one page. A small database is thus
/// empty after the reply, as in Redis.
const AWAITED_KEYS_MAX: usize = 500;
const AWAITED_ROUNDS_MAX: usize = 4;
/// `ASYNC` first samples this many partitions, with pages that together can exceed [`AWAITED_KEYS_MAX`].
const SAMPLED_PARTITIONS: u16 = 64;
const SAMPLED_PAGE_KEYS: u32 = 10;
/// The client gets an overload as its reply after this many retries of a request. The pause doubles that many times.
const RETRIES_MAX: u32 = 5;
const FIRST_PAUSE: Duration = Duration::from_millis(20);
/// An accepted flush stops if one request keeps failing for this long.
const OUTAGE_US_MAX: u64 = 600_000_000;

struct Flush<B> {
    backend: B,
    scope: Scope,
    mode: FlushMode,
    terms: RequestOptions,
    budget: Budget,
    /// The cutoff of each partition, once the flush is accepted.
    cutoffs: Option<Vec<Cutoff>>,
    /// The client of an accepted flush, until it has its reply.
    client: Mutex<Option<oneshot::Sender<Answer>>>,
    /// The number of deletes that were applied, or may have been.
    deleted: AtomicU64,
}

/// The parts of each listed key that a scan removes.
#[derive(Clone, Copy)]
enum Parts {
    OfListedType,
    All,
}

/// Deletes the keys of `namespace`, or of all namespaces if it is `None`. The flush holds one of the `permits` while it runs.
pub(in crate::api::resp) async fn run<B: Backend>(
    backend: B,
    (namespace, mode): (Option<Namespace>, FlushMode),
    terms: RequestOptions,
    budget: Budget,
    permits: Arc<Semaphore>,
) -> Answer {
    let permit = permits.try_acquire_owned().map_err(|_| ErrorReply::overloaded("too many flushes are running"))?;
    let scope = Scope { namespace, ..Scope::default() }.read_at(terms.consistency.read);
    let (client, deleted) = Default::default();
    let flush = Flush { backend, scope, mode, terms, budget, cutoffs: None, client, deleted };
    if !flush.backend.has_version_9() {
        let partitions = (0..flush.scanner().partitions).collect();
        return flush.sweep(partitions, Parts::All).await.map(|_| Frame::OK).map_err(|error| flush.stopped(error));
    }
    let cutoffs = flush.read_cutoffs().await.map_err(|error| flush.stopped(error))?;
    let written =
        (0..).zip(&cutoffs).filter(|(_, cutoff)| !cutoff.is_empty()).map(|(partition, _)| partition).collect();
    let (client, reply) = oneshot::channel();
    let flush =
        Flush { cutoffs: Some(cutoffs), client: Mutex::new(Some(client)), budget: flush.budget.detached(), ..flush };
    runtime::spawn(async move {
        let answer = flush.empty(written).await.map(|()| Frame::OK).map_err(|error| flush.stopped(error));
        if let Err(error) = &answer {
            tracing::warn!(error = %error.text, "a flush has stopped before its end");
        }
        drop(permit);
        flush.reply(answer);
    });
    reply.await.unwrap_or_else(|_| Err("ERR the node stopped during the flush; repeat it to continue".into()))
}

impl<B: Backend> Flush<B> {
    fn scanner(&self) -> Scanner<'_, B> {
        Scanner::new(&self.backend, self.scope, &self.terms)
    }

    fn reply(&self, answer: Answer) {
        if let Some(client) = lock(&self.client).take() {
            // The client may have disconnected.
            drop(client.send(answer));
        }
    }

    fn reply_if_async(&self) {
        if self.mode == FlushMode::Async {
            self.reply(Ok(Frame::OK));
        }
    }

    fn stopped(&self, error: RequestError) -> ErrorReply {
        let deleted = self.deleted.load(Ordering::Relaxed);
        let error = ErrorReply::from(if deleted > 0 { error.in_part() } else { error });
        error.with_context(&format!("the flush stopped after about {deleted} keys; repeat it to continue"))
    }

    async fn read_cutoffs(&self) -> Result<Vec<Cutoff>, RequestError> {
        let scanner = self.scanner();
        let cutoffs = self.retrying(|| scanner.cutoffs()).await?;
        // The cutoffs could cover writes that the client has made since it gave up.
        if self.budget.hung_up.has_given_up() { Err(RequestError::given_up()) } else { Ok(cutoffs) }
    }

    /// A scan lists one type per key, but concurrent writes can leave several. The second scan finds such keys.
    async fn empty(&self, partitions: BTreeSet<u16>) -> Result<(), RequestError> {
        if self.mode == FlushMode::Async && partitions.len() > AWAITED_KEYS_MAX && self.sample_is_large().await {
            self.reply_if_async();
        }
        let used = self.sweep(partitions, Parts::OfListedType).await?;
        self.sweep(used, Parts::All).await.map(drop)
    }

    /// Returns true if a few partitions already have too many keys to wait for. The first round of the sweep would show
    /// that too, but only after a read of the disks for every partition. The sweep also deals with any error.
    async fn sample_is_large(&self) -> bool {
        let scanner = self.scanner();
        let sample = scanner.pages(0..SAMPLED_PARTITIONS.min(scanner.partitions), None, SAMPLED_PAGE_KEYS).await;
        sample.is_ok_and(|pages| pages.iter().map(|page| page.keys.len()).sum::<usize>() > AWAITED_KEYS_MAX)
    }

    /// Deletes the keys of `partitions`, and returns the partitions that had any.
    async fn sweep(&self, partitions: BTreeSet<u16>, parts: Parts) -> Result<BTreeSet<u16>, RequestError> {
        let scanner = self.scanner();
        let (mut sweep, mut used, mut listed, mut rounds) = (scanner.sweep(partitions), BTreeSet::new(), 0, 0);
        while let Some(round) = sweep.next_round() {
            let pages = self.retrying(|| scanner.round(&round)).await?;
            sweep.advance(&round, &pages);
            let mut keys = Vec::new();
            for (asked, page) in round.iter().zip(pages).filter(|(_, page)| !page.keys.is_empty()) {
                used.insert(asked.partition);
                keys.extend(page.keys.into_iter().map(|(key, kind)| (asked.partition, key, kind)));
            }
            (listed, rounds) = (listed + keys.len(), rounds + 1);
            if listed > AWAITED_KEYS_MAX || rounds > AWAITED_ROUNDS_MAX {
                self.reply_if_async();
            }
            let deletes = stream::iter(keys).map(|(partition, key, kind)| self.delete(partition, key, kind, parts));
            deletes.buffer_unordered(DELETES_AT_ONCE).try_collect::<()>().await?;
        }
        Ok(used)
    }

    async fn delete(&self, partition: u16, key: Key, kind: Kind, parts: Parts) -> Result<(), RequestError> {
        // The delete is counted first, because the failure of another one abandons it in flight.
        self.deleted.fetch_add(1, Ordering::Relaxed);
        let Some(cutoffs) = &self.cutoffs else {
            let result = self.retrying(|| self.submit(&key, Op::Delete, self.terms)).await;
            if result.as_ref().is_err_and(|error| error.outcome() == Outcome::NotApplied) {
                self.deleted.fetch_sub(1, Ordering::Relaxed);
            }
            return result.map(drop);
        };
        let parts: &[KeyPart] = match (parts, kind) {
            (Parts::All, _) => &[KeyPart::Members, KeyPart::Fields, KeyPart::Rest],
            (_, Kind::Set) => &[KeyPart::Members],
            (_, Kind::Hash) => &[KeyPart::Fields],
            (_, Kind::String | Kind::Siblings | Kind::Flag) => &[KeyPart::Rest],
        };
        for &part in parts {
            let cutoff = match has_bug(&self.backend, InjectedBug::FlushCutoffsRenewed) {
                true => self.read_cutoffs().await?.swap_remove(partition.into()),
                false => cutoffs[usize::from(partition)].clone(),
            };
            self.remove_pages(&key, FlushOp { cutoff, part, from: 0, limit: PAGE_ENTRIES }).await?;
        }
        Ok(())
    }

    async fn remove_pages(&self, key: &Key, mut page: FlushOp) -> Result<(), RequestError> {
        loop {
            let op = page.clone().into_op();
            match self.retrying(|| self.remove_page(key, op.clone())).await {
                Ok(Reply::MemberPage { next: None, .. }) => return Ok(()),
                Ok(Reply::MemberPage { next: Some(next), .. }) => {
                    (page.from, page.limit) = (next, PAGE_ENTRIES.min(page.limit * 2));
                }
                Ok(other) => return Err(RequestError::Protocol(format!("expected a page, got {other:?}"))),
                // The page contains very long members.
                Err(RequestError::CollectionTooLarge { .. }) if page.limit > 1 => page.limit = page.limit.div_ceil(4),
                Err(error) => return Err(error),
            }
            self.reply_if_async();
        }
    }

    /// Even at level `one`, this reads a quorum if it can, as the scan does. One owner may lack the listed entries.
    async fn remove_page(&self, key: &Key, op: Op) -> Result<Reply, RequestError> {
        if self.terms.consistency.read == Level::Count(1) {
            let mut terms = self.terms;
            terms.consistency.read = Level::Quorum;
            if let Ok(reply) = self.submit(key, op.clone(), terms).await {
                return Ok(reply);
            }
        }
        self.submit(key, op, self.terms).await
    }

    async fn submit(&self, key: &Key, op: Op, terms: RequestOptions) -> Result<Reply, RequestError> {
        // The user's rights may have changed since the flush began.
        if let Some(caller) = self.budget.caller() {
            submit::authorize(caller, key, &Op::Delete, None).map_err(Failure::Denied)?;
        }
        let removal = request(&self.backend, key.clone(), op, &terms, 0);
        paged_read::submit(&self.backend, removal, &self.budget).await.result
    }

    /// Runs one request, and repeats it after a pause if a node is overloaded. An accepted flush also outlasts other failures
    /// of the cluster. Any other flush fails once the client has given up, because it may already be writing new keys.
    async fn retrying<T, F>(&self, attempt: impl Fn() -> F) -> Result<T, RequestError>
    where
        F: Future<Output = Result<T, RequestError>>,
    {
        let (mut retries, until_us) = (0, clock::mono_us() + OUTAGE_US_MAX);
        while !self.budget.hung_up.has_given_up() {
            match attempt().await {
                Err(RequestError::Overloaded(_)) if retries < RETRIES_MAX => {}
                Err(error) if self.outlasts(&error) && clock::mono_us() < until_us => {
                    self.reply_if_async();
                    self.reply(Err(
                        ErrorReply::from(error.in_part()).with_context("the flush continues in the background")
                    ));
                }
                result => return result,
            }
            runtime::sleep(FIRST_PAUSE * (1 << retries.min(RETRIES_MAX))).await;
            retries += 1;
        }
        Err(RequestError::given_up())
    }

    /// Returns true if the flush waits for the end of `error`. It must not keep the store of a stopped node open.
    fn outlasts(&self, error: &RequestError) -> bool {
        let own_name = self.backend.as_handle().map(|node| node.name());
        let is_stopping = matches!(error, RequestError::Stopping { node } if Some(node.as_str()) == own_name);
        let gives_up = has_bug(&self.backend, InjectedBug::FlushesEndWithReply) && lock(&self.client).is_none();
        self.cutoffs.is_some() && error.retryable() && !is_stopping && !gives_up
    }
}
