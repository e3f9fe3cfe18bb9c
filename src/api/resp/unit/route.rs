//! A backend that adds a command's guarantees and its unit's lock to every request. Plans, paged reads and paged deletes
//! therefore need not know about either.

use std::sync::{Arc, Mutex};

use super::lease::LeaseRoute;
use super::order::has_policy;
use super::serial::SerialRoute;
use crate::api::backend::Backend;
use crate::api::resp::error::{self, Refusal};
use crate::api::resp::frame::Frame;
use crate::api::resp::guarantees::{Evidence, Guarantees};
use crate::data::id::{NodeId, OpId, Partition};
use crate::data::op::{Key, KeyLocation, Outcome, Request, RequestError, Response, ScanPage, ScanRequest};
use crate::data::terms::{Proof, Terms, TermsError};
use crate::host::clock::mono_us;
use crate::host::locks::lock_anyway as lock;
use crate::host::reply::{HungUp, Reply};
use crate::host::stall_detector::Absence;
use crate::ring::layout::Layout;
use crate::wire::status::NodeStatus;

/// The longest time for each of two attempts of a write. The owners' logs keep its operation ID for longer than both.
const RETRY_WITHIN_US: u64 = 4_000_000;

#[derive(Clone)]
pub(super) enum Route {
    Direct,
    Lease(LeaseRoute),
    Serial(Arc<SerialRoute>),
}

/// The proofs of all requests of a command, transaction or script.
#[derive(Default)]
pub(super) struct Findings {
    pub evidence: Evidence,
    /// The error replies that stand for a [`TermsError`], each with that cause.
    causes: Vec<(Refusal, TermsError)>,
}

impl Findings {
    /// Gives the reply of the latest command the code of its exact cause, such as `BEHIND`. The error of a command that
    /// was partly applied has another text, and stays.
    pub fn explain(&mut self, reply: Frame) -> Frame {
        let is_reply = |text: &Refusal| matches!(&reply, Frame::Error(own) if own == text);
        let cause = self.causes.drain(..).find(|(text, _)| is_reply(text));
        cause.map_or(reply, |(_, cause)| Frame::error(cause))
    }
}

#[derive(Clone)]
pub(super) struct Routed<B> {
    pub backend: B,
    pub route: Route,
    pub guarantees: Guarantees,
    pub findings: Arc<Mutex<Findings>>,
}

impl<B: Backend> Routed<B> {
    /// Submits a request under the turn of its key. If that fails and the turn is dispensable, the request goes to the next
    /// owner with the same operation ID, like one outside a unit.
    async fn submit_leased(&self, lease: &LeaseRoute, request: Request, hung_up: &Arc<HungUp>) -> Response {
        let attempt = |request| async move {
            match lease.enclose(&self.backend, request).await {
                Ok(request) => self.submit_with_terms(request, hung_up).await.0,
                Err(error) => refused(error),
            }
        };
        if lease.dispensable.binary_search(&request.key).is_err() || has_policy(&self.backend, &request.key) {
            return attempt(request).await;
        }
        let sent_us = mono_us();
        let first = attempt(request.clone()).await;
        let is_in_doubt = match &first.result {
            Err(error) if error.retryable() => error.outcome() == Outcome::Unknown,
            _ => return first,
        };
        if is_in_doubt && mono_us() - sent_us > RETRY_WITHIN_US || !lease.forfeit(&self.backend, &request.key) {
            return first;
        }
        let timeout_us = request.timeout_us.min(RETRY_WITHIN_US);
        let second = attempt(Request { fresh: false, timeout_us, ..request }).await;
        if is_in_doubt && second.result.is_err() { first } else { second }
    }

    /// Submits a request that is not part of a serial unit. Also returns the request's position, if it has one.
    pub async fn submit_with_terms(&self, request: Request, hung_up: &Arc<HungUp>) -> (Response, Option<u64>) {
        let Guarantees { serial, max_age_ms, ref session, ref if_equal } = self.guarantees;
        // The token is read only now, so that it includes the earlier commands of the pipeline on this key.
        let sent = session.as_ref().map(|token| token.get());
        let terms = Terms { serial, max_age_ms, session: sent.clone(), if_equal: if_equal.clone(), step: None };
        let (mut response, proof) = match self.backend.as_handle() {
            Some(node) => node.submit_terms(request, terms, hung_up).await,
            None if terms == Terms::default() => (self.backend.submit(request, hung_up).await, None),
            None => (refused(TermsError::NotFinalized.into()), None),
        };
        let Some(Proof { position, age_ms, session: received, error: cause, .. }) = proof else {
            return (response, None);
        };
        if let (Some(token), Some(sent), Some(received)) = (session, sent, received)
            && let Err(error) = token.advance(&sent, received)
        {
            response.result = Err(RequestError::from(error).in_part());
        }
        let Findings { evidence, causes } = &mut *lock(&self.findings);
        *evidence = Evidence { position: evidence.position.max(position), age_ms: evidence.age_ms.max(age_ms) };
        if let (Err(error), Some(cause)) = (&response.result, cause)
            && !causes.iter().any(|(_, known)| *known == cause)
        {
            causes.push((error::of(error), cause));
        }
        (response, position)
    }
}

fn refused(error: RequestError) -> Response {
    Response { result: Err(error), receipt: Default::default() }
}

impl<B: Backend> Backend for Routed<B> {
    async fn submit(&self, request: Request, hung_up: &Arc<HungUp>) -> Response {
        match &self.route {
            Route::Direct => self.submit_with_terms(request, hung_up).await.0,
            Route::Lease(lease) => Box::pin(self.submit_leased(lease, request, hung_up)).await,
            Route::Serial(unit) => Box::pin(unit.run(request, self.guarantees.if_equal.clone())).await,
        }
    }

    fn submit_with(&self, request: Request, reply: Reply) {
        let routed = self.clone();
        tokio::spawn(async move { reply.answer(routed.submit(request, &Arc::default()).await) });
    }

    fn stores_replies(&self) -> bool {
        self.backend.stores_replies()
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
