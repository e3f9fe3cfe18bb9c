//! `FLUSHDB` and `FLUSHALL`.
//!
//! Dropping a range of rows locally would be wrong, because anti-entropy would either restore the rows or never notice
//! that the owners differ. A flush therefore consists of replicated removals. The frontend has the database paused,
//! reads the cutoff of every partition (`data::flush`), and leaves the rest to its node (`node::flush`).
//!
//! On a node that has left the layout, the frontend sends ordinary deletes while its client waits.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::stream::{self, StreamExt, TryStreamExt};
use tokio::sync::Semaphore;

use crate::api::backend::Backend;
use crate::api::resp::execute::request;
use crate::api::resp::keys::paged_read;
use crate::api::resp::keys::scanner::Scanner;
use crate::api::resp::limits::budget::Budget;
use crate::api::resp::plan::{RequestOptions, Scope};
use crate::api::resp::protocol::frame::Frame;
use crate::api::resp::protocol::outcome::{Answer, ErrorReply};
use crate::data::id::{Namespace, Partition};
use crate::data::op::{Key, Op, Outcome, Reply, RequestError};
use crate::host::member::Member;
use crate::host::{runtime, submit};
use crate::node::flush::{FlushMode, FlushOrder};
use crate::wire::flush::{FlushRecord, PauseRequest};

const DELETES_AT_ONCE: usize = 128;
/// The client gets an overload as its reply after this many retries of a request. The pause doubles each time.
const RETRIES_MAX: u32 = 5;
const FIRST_PAUSE: Duration = Duration::from_millis(20);

struct Flush<B> {
    backend: B,
    scope: Scope,
    terms: RequestOptions,
    budget: Budget,
    /// The number of deletes that were applied, or may have been.
    deleted: AtomicU64,
}

/// Deletes the keys of `namespace`, or of all namespaces if it is `None`. The flush holds one of the `permits` until its reply.
pub(in crate::api::resp) async fn run<B: Backend>(
    backend: B,
    (namespace, mode): (Option<Namespace>, FlushMode),
    terms: RequestOptions,
    budget: Budget,
    permits: Arc<Semaphore>,
) -> Answer {
    let _permit = permits.try_acquire_owned().map_err(|_| ErrorReply::overloaded("too many flushes are running"))?;
    let scope = Scope { namespace, ..Scope::default() }.read_at(terms.consistency.read);
    let flush = Flush { backend, scope, terms, budget, deleted: AtomicU64::new(0) };
    let Some(node) = flush.backend.member().filter(|_| flush.backend.takes_requests()) else {
        return flush.delete_all().await.map(|()| Frame::OK).map_err(|error| flush.stopped(error));
    };
    let order = flush.retrying(|| flush.order(node, mode)).await.map_err(|error| flush.stopped(error))?;
    let continues = |error: &RequestError| error.outcome() == Outcome::Unknown;
    match node.flush(Arc::new(order)).await.into_iter().filter_map(Result::err).min_by_key(continues) {
        None => Ok(Frame::OK),
        Some(error) if continues(&error) => {
            Err(ErrorReply::from(error).with_context("the flush continues in the background"))
        }
        Some(error) => Err(ErrorReply::from(error.in_part()).with_context("the flush may leave keys; repeat it")),
    }
}

impl<B: Backend> Flush<B> {
    fn scanner(&self) -> Scanner<'_, B> {
        Scanner::new(&self.backend, self.scope, &self.terms)
    }

    fn stopped(&self, error: RequestError) -> ErrorReply {
        let deleted = self.deleted.load(Ordering::Relaxed);
        let error = ErrorReply::from(if deleted > 0 { error.in_part() } else { error });
        error.with_context(&format!("the flush stopped after about {deleted} keys; repeat it to continue"))
    }

    fn has_client_left(&self) -> bool {
        self.budget.hung_up.has_given_up() || self.budget.hung_up.is_closed()
    }

    /// Returns the order that runs the flush. The database stays paused until that order, unless the result is an error.
    async fn order(&self, node: &dyn Member, mode: FlushMode) -> Result<FlushOrder, RequestError> {
        let (view, consistency) = (node.view(), self.terms.consistency);
        consistency.check_zones(view.zone_names().len()).map_err(RequestError::BadConsistency)?;
        consistency.check(view.layout.replicas).map_err(RequestError::BadConsistency)?;
        let id = self.backend.random_u64();
        let records = self.pause_and_read(node, id).await;
        if records.is_err() {
            node.flush(Arc::new(FlushOrder::Cancel { id })).await;
        }
        Ok(FlushOrder::Run { id, mode, records: records? })
    }

    /// Returns the records for the partitions that have ever had a write.
    async fn pause_and_read(&self, node: &dyn Member, id: u64) -> Result<Vec<(Partition, FlushRecord)>, RequestError> {
        let (namespace, consistency, timeout_us) =
            (self.scope.namespace, self.terms.consistency, self.terms.timeout_us);
        let request = PauseRequest { namespace, timeout_us };
        for reply in node.flush(Arc::new(FlushOrder::Pause { id, request })).await {
            reply?;
        }
        let cutoffs = self.scanner().cutoffs().await?;
        // The cutoffs could cover writes that the client has made since it gave up.
        if self.has_client_left() {
            return Err(RequestError::given_up());
        }
        let written = (0..).map(Partition).zip(cutoffs).filter(|(_, cutoff)| !cutoff.is_empty());
        let records =
            written.map(|(partition, cutoff)| (partition, FlushRecord { namespace, consistency, timeout_us, cutoff }));
        Ok(records.collect())
    }

    async fn delete_all(&self) -> Result<(), RequestError> {
        let scanner = self.scanner();
        let mut sweep = scanner.sweep(0..scanner.partitions);
        while let Some(round) = sweep.next_round() {
            let pages = self.retrying(|| scanner.round(&round)).await?;
            sweep.advance(&round, &pages);
            let keys: Vec<Key> = pages.into_iter().flat_map(|page| page.keys).map(|(key, _)| key).collect();
            stream::iter(keys)
                .map(|key| self.delete(key))
                .buffer_unordered(DELETES_AT_ONCE)
                .try_collect::<()>()
                .await?;
        }
        Ok(())
    }

    async fn delete(&self, key: Key) -> Result<(), RequestError> {
        // The delete is counted first, because the failure of another one abandons it in flight.
        self.deleted.fetch_add(1, Ordering::Relaxed);
        let result = self.retrying(|| self.submit(&key)).await;
        if result.as_ref().is_err_and(|error| error.outcome() == Outcome::NotApplied) {
            self.deleted.fetch_sub(1, Ordering::Relaxed);
        }
        result.map(drop)
    }

    async fn submit(&self, key: &Key) -> Result<Reply, RequestError> {
        // The user's rights may have changed since the flush began.
        if let Some(caller) = self.budget.caller() {
            submit::authorize(caller, key, &Op::Delete, None)?;
        }
        let removal = request(&self.backend, key.clone(), Op::Delete, &self.terms, 0);
        paged_read::submit(&self.backend, removal, &self.budget).await.result
    }

    /// Runs one request, and repeats it after a pause if a node is overloaded. Fails once the client has given up, because
    /// that client may already be writing new keys.
    async fn retrying<T, F>(&self, attempt: impl Fn() -> F) -> Result<T, RequestError>
    where
        F: Future<Output = Result<T, RequestError>>,
    {
        let mut retries = 0;
        while !self.has_client_left() {
            match attempt().await {
                Err(RequestError::Overloaded(_)) if retries < RETRIES_MAX => {}
                result => return result,
            }
            runtime::sleep(FIRST_PAUSE * (1 << retries)).await;
            retries += 1;
        }
        Err(RequestError::given_up())
    }
}
