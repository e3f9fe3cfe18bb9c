//! A backend that adds a command's guarantees and its unit's lock to every request. Plans, paged reads and paged deletes
//! therefore need not know about either.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::Semaphore;

use super::locks::LockRoute;
use super::order::has_policy;
use super::serial::SerialRoute;
use crate::api::backend::Backend;
use crate::api::resp::context::Server;
use crate::api::resp::pop::Source;
use crate::api::resp::recovery::OpenPop;
use crate::api::resp::sender::{Sender, refused};
use crate::data::consistency::Consistency;
use crate::data::id::{NodeId, OpId, Partition};
use crate::data::op::{Key, KeyLocation, Outcome, Request, RequestError, Response, ScanRequest};
use crate::host::clock::mono_us;
use crate::host::member::Member;
use crate::host::reply::{HungUp, Reply};
use crate::host::runtime;
use crate::host::stall_detector::Absence;
use crate::ring::layout::Layout;
use crate::wire::page_reply::PageReply;
use crate::wire::status::NodeStatus;

/// The longest time for each of two attempts of a write. The owners' logs keep its operation ID for longer than both.
const RETRY_WITHIN_US: u64 = 4_000_000;

#[derive(Clone)]
pub(super) enum Route {
    Direct,
    Locks(LockRoute),
    Serial(Arc<SerialRoute>),
}

#[derive(Clone)]
pub(in crate::api::resp) struct Routed {
    pub sender: Sender,
    pub(super) route: Route,
    /// The server's permits for pops.
    pub pops: Arc<Semaphore>,
}

/// Returns a backend that adds only the guarantees of `sender`.
pub(in crate::api::resp) fn outside_unit(sender: Sender, server: &Server) -> Routed {
    Routed { sender, route: Route::Direct, pops: server.pops.clone() }
}

impl Routed {
    /// Submits a request under the lock of its key. If that fails and the lock is dispensable, the request goes to the next
    /// owner with the same operation ID, like one outside a unit.
    async fn submit_locked(&self, locks: &LockRoute, request: Request, hung_up: &Arc<HungUp>) -> Response {
        if !locks.is_dispensable(&request.key) || has_policy(&self.sender.backend, &request.key) {
            return self.attempt(locks, request, hung_up).await;
        }
        let sent_us = mono_us();
        match self.attempt(locks, request.clone(), hung_up).await {
            first if locks.lock_id(&request.key).is_some() => {
                self.repeat(locks, request, first, sent_us, hung_up).await
            }
            first => first,
        }
    }

    async fn attempt(&self, locks: &LockRoute, mut request: Request, hung_up: &Arc<HungUp>) -> Response {
        let action = match locks.action_for(&self.sender.backend, &request).await {
            Ok(action) => action,
            Err(error) => return refused(error),
        };
        if let Some(action) = action {
            request = request.with_action(action);
        }
        self.sender.send(request, hung_up).await.0
    }

    /// Gives up a dispensable lock and sends the request again, if the cluster has failed its `first` attempt.
    pub(super) async fn repeat(
        &self,
        locks: &LockRoute,
        request: Request,
        first: Response,
        sent_us: u64,
        hung_up: &Arc<HungUp>,
    ) -> Response {
        let is_in_doubt = match &first.result {
            Err(error) if error.retryable() => error.outcome() == Outcome::Unknown,
            _ => return first,
        };
        if is_in_doubt && mono_us() - sent_us > RETRY_WITHIN_US {
            return first;
        }
        locks.forfeit(&self.sender.backend, &request.key);
        let timeout_us = request.timeout_us.min(RETRY_WITHIN_US);
        let mut again = Request { timeout_us, ..request };
        again.mark_as_retry();
        // A read is in doubt if it has shared a bundle with writes.
        let is_read = again.is_read();
        if is_in_doubt && !is_read {
            again.repeat_after_unknown();
        }
        let second = self.attempt(locks, again, hung_up).await;
        let is_answered = second.result.is_ok() || is_read && matches!(second.result, Err(RequestError::WrongType));
        if is_in_doubt && !is_answered { first } else { second }
    }

    async fn submit_once(&self, request: Request, hung_up: &Arc<HungUp>) -> Response {
        match &self.route {
            Route::Direct => self.sender.send(request, hung_up).await.0,
            Route::Locks(locks) => Box::pin(self.submit_locked(locks, request, hung_up)).await,
            Route::Serial(unit) => Box::pin(unit.run(request, &self.sender.guarantees)).await,
        }
    }

    /// Returns the source of a pop whose outcome the node must recover. A client that has chosen the operation ID repeats
    /// its pop itself, and the pops of a serial unit take effect only with its commit.
    fn recoverable(&self, request: &Request) -> Option<Source> {
        let is_ours = !request.remember && request.action.is_none() && !matches!(self.route, Route::Serial(_));
        Source::of(&request.op).filter(|_| is_ours)
    }

    /// Returns true if a pop has failed because an owner that may have run it still does not answer. A repetition would only
    /// keep the client waiting for the same error.
    fn awaits_failed_owner(&self, key: &Key, first: &Response) -> bool {
        let is_unknown = matches!(first.result, Err(RequestError::AttemptUnknown));
        self.sender.backend.member().filter(|_| is_unknown).is_some_and(|node| {
            let view = node.view();
            let mut owners = view.owners(view.partition_of(&key.bytes));
            owners.any(|owner| !view.is_up(owner) || node.health().is_unresponsive(owner))
        })
    }

    async fn submit_pop(&self, request: Request, source: Source, hung_up: &Arc<HungUp>) -> Response {
        // A repeated pop is an ordinary request, which would wait for the lock that its own unit holds.
        let limit_us = if matches!(self.route, Route::Direct) { request.timeout_us } else { 0 };
        let until_us = mono_us().saturating_add(limit_us);
        let pop = match OpenPop::new(self.sender.clone(), request, source, &self.pops) {
            Ok(pop) => pop,
            Err(error) => return refused(error),
        };
        let first = self.submit_once(pop.first_attempt(), hung_up).await;
        let until_us = if self.awaits_failed_owner(pop.key(), &first) { 0 } else { until_us };
        let patience = async {
            if let left_us @ 1.. = until_us.saturating_sub(mono_us()) {
                runtime::sleep(Duration::from_micros(left_us)).await;
            }
        };
        pop.settle(first, patience).await.0
    }
}

impl Backend for Routed {
    async fn submit(&self, request: Request, hung_up: &Arc<HungUp>) -> Response {
        match self.recoverable(&request) {
            Some(source) => Box::pin(self.submit_pop(request, source, hung_up)).await,
            None => self.submit_once(request, hung_up).await,
        }
    }

    fn submit_with(&self, request: Request, reply: Reply) {
        let routed = self.clone();
        runtime::spawn(async move { reply.answer(routed.submit(request, &Arc::default()).await) });
    }

    fn is_serial(&self, key: &Key) -> bool {
        matches!(self.route, Route::Serial(_))
            || self.sender.guarantees.serial == Some(true)
            || self.sender.backend.is_serial(key)
    }

    fn node(&self) -> Option<&dyn Member> {
        self.sender.backend.member()
    }

    fn holds_keys(&self) -> bool {
        matches!(self.route, Route::Locks(_))
    }

    fn consistency_of(&self, key: &Key, asked: Consistency) -> Consistency {
        self.sender.backend.member().map_or(asked, |node| node.levels_of(key, asked, self.sender.guarantees.own).0)
    }

    fn left(&self) {
        self.sender.backend.left();
    }

    fn last_away(&self) -> Option<Absence> {
        self.sender.backend.last_away()
    }

    fn lost(&self, mutation: bool) -> Response {
        self.sender.backend.lost(mutation)
    }

    async fn scan(&self, scan: ScanRequest) -> Result<PageReply, RequestError> {
        self.sender.backend.scan(scan).await
    }

    fn scan_round(&self, scans: Vec<ScanRequest>) -> BoxFuture<'_, Vec<Result<PageReply, RequestError>>> {
        self.sender.backend.scan_round(scans)
    }

    fn whereabouts(&self, key: &Key) -> KeyLocation {
        self.sender.backend.whereabouts(key)
    }

    fn layout(&self) -> (Arc<Layout>, Vec<bool>) {
        self.sender.backend.layout()
    }

    fn owners(&self, partition: Partition) -> Vec<usize> {
        self.sender.backend.owners(partition)
    }

    async fn status(&self) -> NodeStatus {
        self.sender.backend.status().await
    }

    fn failure(&self) -> Option<RequestError> {
        self.sender.backend.failure()
    }

    fn fenced(&self) -> Option<String> {
        self.sender.backend.fenced()
    }

    fn misfit(&self) -> Option<&'static str> {
        self.sender.backend.misfit()
    }

    fn me(&self) -> NodeId {
        self.sender.backend.me()
    }

    fn wall_ms(&self) -> u64 {
        self.sender.backend.wall_ms()
    }

    fn op_id(&self) -> OpId {
        self.sender.backend.op_id()
    }

    fn random_u64(&self) -> u64 {
        self.sender.backend.random_u64()
    }
}
