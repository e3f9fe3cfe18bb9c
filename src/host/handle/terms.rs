//! Submits requests that have terms, and returns their proofs.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::sync::oneshot;

use super::Handle;
use crate::data::op::{Key, Request, RequestError, Response};
use crate::data::terms::{Proof, Terms, UnitAction};
use crate::host::reply::{AwaitedReply, HungUp};
use crate::host::telemetry::scoped_reply;

impl Handle {
    pub(crate) fn has_policies(&self) -> bool {
        self.inner.has_policies.load(Ordering::Relaxed)
    }

    /// Returns true if a policy makes the commands on `key` serial.
    pub(crate) fn is_serial(&self, key: &Key) -> bool {
        self.has_policies() && self.view().is_serial(key)
    }

    /// Like [`Handle::submit_for`], with terms. A request with the default terms has a proof if its key has a policy.
    pub(crate) async fn submit_terms(
        &self,
        request: Request,
        terms: Terms,
        hung_up: &Arc<HungUp>,
    ) -> (Response, Option<Proof>) {
        self.submit_from(request, terms.unless_default(), hung_up.clone(), true).await
    }

    /// Submits a request at once, and returns the future of its response. `sole` is as in `ReplyTo::Door`.
    pub(in crate::host) fn submit_from(
        &self,
        request: Request,
        terms: Option<Box<Terms>>,
        hung_up: Arc<HungUp>,
        sole: bool,
    ) -> impl Future<Output = (Response, Option<Proof>)> + Send + '_ {
        let commits = terms.as_ref().is_some_and(|terms| terms.action() == Some(&UnitAction::Commit));
        let (mutation, (answer, awaited)) = (commits || !request.op.is_read(), oneshot::channel());
        let reply = scoped_reply(&request, AwaitedReply { answer, hung_up, proof: None });
        self.enter_with(request, terms, reply, sole);
        async move { awaited.await.unwrap_or_else(|_| (self.lost(mutation), None)) }
    }

    /// Lets the node serve keys, because its lanes have the cluster record.
    pub(in crate::host) fn trust_record(&self) {
        self.inner.knows_record.store(true, Ordering::SeqCst);
    }

    pub(in crate::host) fn knows_record(&self) -> bool {
        self.inner.knows_record.load(Ordering::SeqCst)
    }

    #[cold]
    pub(super) fn record_unknown(&self) -> RequestError {
        RequestError::Overloaded(format!(
            "{}: the node started with an empty store, and has not received the cluster's policies from the other \
             members yet; the request was not executed",
            self.name()
        ))
    }
}
