//! The node's side of [`Member`], and the wait for the cluster record on which policies depend.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::future::BoxFuture;

use super::Handle;
use crate::data::consistency::Level;
use crate::data::op::{Request, RequestError, Response};
use crate::data::terms::Terms;
use crate::host::call::Part;
use crate::host::feed::CursorMemory;
use crate::host::member::Member;
use crate::host::reply::Reply;
use crate::host::wakeups::{Place, Wakeups};
use crate::node::feed::Round;
use crate::node::flush::FlushOrder;
use crate::node::flush::barrier::Barrier;
use crate::node::health::HealthBoard;
use crate::ring::view::View;
use crate::wire::page_reply::PageReply;

impl Member for Handle {
    fn shared(&self) -> Arc<dyn Member> {
        Arc::new(self.clone())
    }

    fn view(&self) -> Arc<View> {
        Handle::view(self)
    }

    fn has_policies(&self) -> bool {
        self.inner.has_policies.load(Ordering::Relaxed)
    }

    fn fallback(&self) -> Option<Level> {
        self.inner.fallback
    }

    fn enter_with(&self, request: Request, terms: Option<Box<Terms>>, reply: Reply, sole: bool) {
        Handle::enter_with(self, request, terms, reply, sole);
    }

    fn enter_call(&self, parts: Vec<(Request, Part)>) {
        Handle::enter_call(self, parts);
    }

    fn lost(&self, mutation: bool) -> Response {
        Handle::lost(self, mutation)
    }

    fn flush(&self, order: Arc<FlushOrder>) -> BoxFuture<'_, Vec<Result<PageReply, RequestError>>> {
        Box::pin(self.flush_lanes(order))
    }

    fn feed(&self, round: Arc<Round>) -> BoxFuture<'_, Vec<Result<PageReply, RequestError>>> {
        Box::pin(self.feed_lanes(round))
    }

    fn cursor_memory(&self) -> Option<&CursorMemory> {
        Some(&self.inner.cursor_memory)
    }

    fn health(&self) -> &HealthBoard {
        &self.inner.health
    }

    fn flush_barrier(&self) -> &Barrier {
        &self.inner.flush_barrier
    }

    fn wakeups(&self) -> &Arc<Wakeups> {
        Handle::wakeups(self)
    }

    fn announce(&self, place: &Place) {
        Handle::announce(self, place);
    }
}

impl Handle {
    #[inline]
    pub(crate) fn as_member(&self) -> &dyn Member {
        self
    }

    /// Lets the node serve keys, because its lanes have the cluster record.
    pub(in crate::host) fn trust_record(&self) {
        self.inner.knows_record.store(true, Ordering::SeqCst);
    }

    pub(crate) fn knows_record(&self) -> bool {
        self.inner.knows_record.load(Ordering::SeqCst)
    }

    #[cold]
    pub(super) fn record_unknown(&self) -> RequestError {
        let awaited = self.awaited_members();
        RequestError::overloaded(format!(
            "{}: the node started with an empty store, and waits for {awaited} to send the cluster's policies or to \
             found a new cluster; the request was not executed",
            self.name()
        ))
    }

    /// Names the members that a node with an empty store has yet to hear from.
    pub(super) fn awaited_members(&self) -> String {
        let view = self.view();
        let absent = view.peers_of(self.me()).filter(|member| !view.is_up(member.id));
        let absent: Vec<&str> = absent.map(|member| member.name.as_str()).collect();
        if absent.is_empty() { "the other members".to_owned() } else { absent.join(", ") }
    }
}
