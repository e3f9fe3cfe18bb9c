//! Locks the key of a transaction or script (a unit), renews the lock while the unit runs, and releases it.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;

use crate::api::backend::Backend;
use crate::api::resp::execute::send_action;
use crate::api::resp::plan::RequestOptions;
use crate::data::id::{NodeId, OpId, Partition};
use crate::data::op::{Key, KeyLocation, Request, RequestError, Response, ScanPage, ScanRequest};
use crate::host::reply::{HungUp, Reply};
use crate::host::stall_detector::Absence;
use crate::node::coordinator::LEASE_US;
use crate::ring::layout::Layout;
use crate::wire::status::NodeStatus;
use crate::wire::unit::{Action, Envelope, Hold};

const RENEW_INTERVAL: Duration = Duration::from_micros(LEASE_US / 4);

/// The lock of a transaction or script on its key. Dropping it releases the key.
pub(super) struct Lease<B> {
    held: Held<B>,
    /// Closing this channel ends the task that renews the lock.
    _renewing: oneshot::Sender<()>,
}

impl<B: Backend> Lease<B> {
    /// Locks `key`, waiting at most the request timeout for it to become free.
    pub async fn take(backend: &B, key: &Key, terms: RequestOptions) -> Result<Self, RequestError> {
        let unit = backend.random_u64();
        let Response { result, receipt } = send_action(backend, key, Action::Begin { unit }, terms).await;
        result?;
        let node = receipt.coordinator.unwrap_or_else(|| backend.me());
        let held =
            Held { backend: backend.clone(), key: key.clone(), hold: Hold { unit, node }, allows_other_keys: false };
        let (renewing, released) = oneshot::channel();
        tokio::spawn(held.clone().keep(terms, released));
        Ok(Self { held, _renewing: renewing })
    }

    /// Returns a backend whose requests run under this lock.
    pub fn backend(&self) -> Held<B> {
        self.held.clone()
    }

    /// Like [`Lease::backend`], but requests for other keys run as ordinary requests.
    pub fn backend_for_any_key(&self) -> Held<B> {
        Held { allows_other_keys: true, ..self.held.clone() }
    }
}

/// A backend that runs requests under the lock that a transaction or script (the unit) holds on its key.
///
/// The caller checks that its commands name only that key, unless it used [`Lease::backend_for_any_key`]. The key stays in
/// the namespace in which the unit began, even if the connection has selected another since.
#[derive(Clone)]
pub(super) struct Held<B> {
    backend: B,
    key: Key,
    hold: Hold,
    allows_other_keys: bool,
}

impl<B: Backend> Held<B> {
    /// Renews the lock until `released` closes, and then releases it. The replies need no check: if the lock was lost,
    /// the next command under it is refused, and a lock that was not released expires.
    async fn keep(self, terms: RequestOptions, released: oneshot::Receiver<()>) {
        let renew = async {
            loop {
                tokio::time::sleep(RENEW_INTERVAL).await;
                send_action(&self.backend, &self.key, Action::Renew(self.hold), terms).await;
            }
        };
        tokio::select! {
            _ = released => {}
            _ = renew => {}
        }
        send_action(&self.backend, &self.key, Action::End(self.hold), terms).await;
    }

    fn enclose(&self, request: Request) -> Result<Request, Box<Response>> {
        if self.allows_other_keys && request.key != self.key {
            return Ok(request);
        }
        if request.key.bytes != self.key.bytes {
            let error = RequestError::Protocol("a command of a transaction or script used an undeclared key".into());
            return Err(Box::new(Response { result: Err(error), receipt: Default::default() }));
        }
        let op = Envelope { action: Action::Run(self.hold), op: request.op }.into_op();
        Ok(Request { key: self.key.clone(), op, ..request })
    }
}

impl<B: Backend> Backend for Held<B> {
    async fn submit(&self, request: Request, hung_up: &Arc<HungUp>) -> Response {
        match self.enclose(request) {
            Ok(request) => self.backend.submit(request, hung_up).await,
            Err(refusal) => *refusal,
        }
    }

    fn submit_with(&self, request: Request, reply: Reply) {
        match self.enclose(request) {
            Ok(request) => self.backend.submit_with(request, reply),
            Err(refusal) => reply.answer(*refusal),
        }
    }

    fn left(&self) {
        self.backend.left();
    }

    fn last_away(&self) -> Option<Absence> {
        self.backend.last_away()
    }

    fn lost(&self, mutation: bool) -> Response {
        self.backend.lost(mutation)
    }

    async fn scan(&self, scan: ScanRequest) -> Result<ScanPage, RequestError> {
        self.backend.scan(scan).await
    }

    fn whereabouts(&self, key: &Key) -> KeyLocation {
        self.backend.whereabouts(key)
    }

    fn layout(&self) -> (Arc<Layout>, Vec<bool>) {
        self.backend.layout()
    }

    fn owners(&self, partition: Partition) -> Vec<usize> {
        self.backend.owners(partition)
    }

    async fn status(&self) -> NodeStatus {
        self.backend.status().await
    }

    fn failure(&self) -> Option<RequestError> {
        self.backend.failure()
    }

    fn fenced(&self) -> Option<String> {
        self.backend.fenced()
    }

    fn misfit(&self) -> Option<&'static str> {
        self.backend.misfit()
    }

    fn me(&self) -> NodeId {
        self.backend.me()
    }

    fn wall_ms(&self) -> u64 {
        self.backend.wall_ms()
    }

    fn op_id(&self) -> OpId {
        self.backend.op_id()
    }

    fn random_u64(&self) -> u64 {
        self.backend.random_u64()
    }
}
