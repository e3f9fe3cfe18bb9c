//! `FLUSHDB` and `FLUSHALL`: a key scan that deletes every key that it finds.
//!
//! Dropping a range of rows locally would be wrong, because anti-entropy would either restore the rows or never notice
//! that the owners differ. A flush therefore consists of ordinary deletes. It keeps no state: repeating an interrupted
//! flush deletes the keys that remain.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::stream::{self, StreamExt, TryStreamExt};

use crate::api::backend::Backend;
use crate::api::resp::execute::request;
use crate::api::resp::keys::key_scan::Scanner;
use crate::api::resp::keys::paged_read;
use crate::api::resp::limits::budget::Budget;
use crate::api::resp::plan::{RequestOptions, Scope};
use crate::api::resp::protocol::frame::Frame;
use crate::api::resp::protocol::outcome::{Answer, ErrorReply};
use crate::data::failure::Failure;
use crate::data::id::Namespace;
use crate::data::op::{Key, Op, Outcome, RequestError};
use crate::host::runtime;
use crate::host::submit;

const PARTITIONS_AT_ONCE: usize = 16;
/// The number of concurrent deletes in each partition.
const DELETES_AT_ONCE: usize = 8;
const PAGE_KEYS: u32 = 256;
/// The maximum number of retries of a request that fails because a node is overloaded.
const RETRIES_MAX: u32 = 5;
const FIRST_PAUSE: Duration = Duration::from_millis(20);

struct Flush<'a, B> {
    backend: &'a B,
    scanner: Scanner<'a, B>,
    terms: RequestOptions,
    budget: &'a Budget,
    /// The number of deletes that were applied, or may have been.
    deleted: AtomicU64,
}

/// Deletes the keys of `namespace`, or of all namespaces if it is `None`.
pub(in crate::api::resp) async fn run<B: Backend>(
    backend: &B,
    namespace: Option<Namespace>,
    terms: RequestOptions,
    budget: &Budget,
) -> Answer {
    let scope = Scope { namespace, ..Scope::default() }.read_at(terms.consistency.read);
    let scanner = Scanner::new(backend, scope, &terms);
    let partitions = scanner.partitions;
    let flush = &Flush { backend, scanner, terms, budget, deleted: AtomicU64::new(0) };
    let emptied = stream::iter(0..partitions).map(|partition| flush.empty(partition));
    match emptied.buffer_unordered(PARTITIONS_AT_ONCE).try_collect::<()>().await {
        Ok(()) => Ok(Frame::OK),
        Err(error) => {
            let deleted = flush.deleted.load(Ordering::Relaxed);
            let error = ErrorReply::from(if deleted > 0 { error.in_part() } else { error });
            Err(error.with_context(&format!("the flush stopped after about {deleted} keys; repeat it to continue")))
        }
    }
}

impl<B: Backend> Flush<'_, B> {
    async fn empty(&self, partition: u16) -> Result<(), RequestError> {
        let mut after = None;
        loop {
            let page = self.retrying(move || self.scanner.page(partition, after, PAGE_KEYS)).await?;
            let deletes: Vec<_> = page.keys.into_iter().map(|(key, _)| self.delete(key)).collect();
            stream::iter(deletes).buffer_unordered(DELETES_AT_ONCE).try_collect::<()>().await?;
            after = page.next;
            if after.is_none() {
                return Ok(());
            }
        }
    }

    async fn delete(&self, key: Key) -> Result<(), RequestError> {
        // The delete is counted first, because the failure of another one abandons it in flight.
        self.deleted.fetch_add(1, Ordering::Relaxed);
        let result = self.retrying(|| self.delete_once(key.clone())).await;
        if result.as_ref().is_err_and(|error| error.outcome() == Outcome::NotApplied) {
            self.deleted.fetch_sub(1, Ordering::Relaxed);
        }
        result
    }

    async fn delete_once(&self, key: Key) -> Result<(), RequestError> {
        // The user's rights may have changed since the flush began.
        if let Some(caller) = self.budget.caller() {
            submit::authorize(caller, &key, &Op::Delete, None).map_err(Failure::Denied)?;
        }
        let delete = request(self.backend, key, Op::Delete, &self.terms, 0);
        paged_read::submit(self.backend, delete, self.budget).await.result.map(drop)
    }

    /// Runs one request, and repeats it after a pause if a node is overloaded. Fails once the client has given up,
    /// because it may already be writing new keys through another connection.
    async fn retrying<T, F>(&self, attempt: impl Fn() -> F) -> Result<T, RequestError>
    where
        F: Future<Output = Result<T, RequestError>>,
    {
        let mut retries = 0;
        while !self.budget.hung_up.has_given_up() {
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
