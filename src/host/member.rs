//! The part of a node that transactions, guarantees and blocking commands need. The simulator's nodes have it too.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::sync::oneshot;

use super::call::Part;
use super::feed::CursorMemory;
use super::reply::{AwaitedReply, HungUp, Reply};
use super::telemetry::{Promise, note_consistency, scoped_reply};
use super::wakeups::{Place, Wakeups};
use crate::data::choices::{Choices, KeyPolicy, Rule};
use crate::data::consistency::{Consistency, Level};
use crate::data::op::{Key, Op, Request, RequestError, Response};
use crate::data::terms::{Proof, Terms, UnitAction};
use crate::node::feed::Round;
use crate::node::flush::FlushOrder;
use crate::node::flush::barrier::Barrier;
use crate::node::health::HealthBoard;
use crate::node::injected_bugs::InjectedBug;
use crate::node::policies::{self, Sources};
use crate::ring::view::View;
use crate::wire::page_reply::PageReply;

/// A member of a cluster, as its Redis frontend sees it.
pub(crate) trait Member: Send + Sync {
    fn shared(&self) -> Arc<dyn Member>;

    fn view(&self) -> Arc<View>;

    fn has_policies(&self) -> bool;

    /// Returns the setting `consistency.fallback`.
    fn fallback(&self) -> Option<Level> {
        None
    }

    /// Queues a request for its lane. `sole` is as in `ReplyTo::Door`.
    fn enter_with(&self, request: Request, terms: Option<Box<Terms>>, reply: Reply, sole: bool);

    /// Queues the requests of a call, as one input for each lane. None may be serial, or belong to a transaction or script.
    fn enter_call(&self, parts: Vec<(Request, Part)>);

    /// Returns the response to a request that a stopping lane has dropped.
    fn lost(&self, mutation: bool) -> Response;

    /// Passes a flush to every lane, and returns their replies.
    fn flush(&self, order: Arc<FlushOrder>) -> BoxFuture<'_, Vec<Result<PageReply, RequestError>>>;

    /// Passes a round of the change feed to every lane, and returns their replies.
    fn feed(&self, round: Arc<Round>) -> BoxFuture<'_, Vec<Result<PageReply, RequestError>>>;

    /// Returns the budget for the cursors of the change feed. A simulated node has none.
    fn cursor_memory(&self) -> Option<&CursorMemory> {
        None
    }

    fn health(&self) -> &HealthBoard;

    fn flush_barrier(&self) -> &Barrier;

    fn wakeups(&self) -> &Arc<Wakeups>;

    /// Asks the other members to report their writes to a waiter's keys.
    fn announce(&self, place: &Place);

    fn injected_bug(&self) -> InjectedBug {
        InjectedBug::None
    }
}

impl dyn Member + '_ {
    /// Returns true if a policy makes the commands on `key` serial.
    pub(crate) fn is_serial(&self, key: &Key) -> bool {
        self.has_policies() && self.view().is_serial(key)
    }

    /// Returns the policy that applies to `key`.
    pub(crate) fn policy_of(&self, key: &Key) -> Option<Arc<KeyPolicy>> {
        self.has_policies().then(|| self.view().policy_of(key).cloned())?
    }

    pub(crate) fn has_level_policies(&self) -> bool {
        self.has_policies() && self.view().policies().iter().any(|policy| policy.rule != Rule::Serial)
    }

    /// Fills in the options that a Redis or HTTP client has left open, from the key's policy and this node's settings.
    /// `own` holds the options that the client has set.
    pub(crate) fn complete(&self, request: &mut Request, terms: &mut Terms, own: Choices) {
        let sources = Sources { own, fallback: self.fallback(), planted: self.injected_bug() };
        if self.has_policies() || sources.fallback.or(own.fallback.value()).is_some() {
            policies::apply(&self.view(), request, terms, sources);
            note_consistency(request.consistency);
        }
    }

    /// Returns the consistency and the fallback level that a request on `key` would get.
    pub(crate) fn levels_of(&self, key: &Key, consistency: Consistency, own: Choices) -> (Consistency, Option<Level>) {
        let (mut request, mut terms) =
            (Request { consistency, ..Request::new(key.clone(), Op::Exists) }, Terms::default());
        let sources = Sources { own, fallback: self.fallback(), planted: self.injected_bug() };
        policies::apply(&self.view(), &mut request, &mut terms, sources);
        (request.consistency, terms.fallback)
    }

    /// Runs the request of a client that waits for its response. The response has a proof if the request has terms, or
    /// if its key has a policy.
    pub(crate) async fn submit_terms(
        &self,
        request: Request,
        terms: Terms,
        hung_up: &Arc<HungUp>,
    ) -> (Response, Option<Proof>) {
        self.submit_from(request, terms.unless_default(), hung_up.clone(), true).await
    }

    /// Submits a request at once, and returns the future of its response.
    pub(super) fn submit_from(
        &self,
        request: Request,
        terms: Option<Box<Terms>>,
        hung_up: Arc<HungUp>,
        sole: bool,
    ) -> impl Future<Output = (Response, Option<Proof>)> + Send + '_ {
        let commits = terms.as_ref().is_some_and(|terms| terms.action() == Some(&UnitAction::Commit));
        let (mutation, (answer, awaited)) = (commits || !request.is_read(), oneshot::channel());
        let promise = Promise::of(terms.as_deref(), || self.is_serial(&request.key));
        let reply = scoped_reply(&request, promise, AwaitedReply { answer, hung_up, proof: None });
        self.enter_with(request, terms, reply, sole);
        async move { awaited.await.unwrap_or_else(|_| (self.lost(mutation), None)) }
    }
}
