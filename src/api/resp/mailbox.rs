//! Delivers responses from the shard tasks to one connection. A shard task appends the response to the connection's
//! mailbox and wakes the connection's task.

use std::sync::{Arc, Mutex};
use std::task::Context;

use futures_util::task::AtomicWaker;

use crate::api::resp::plan::Shape;
use crate::data::op::Response;
use crate::host::locks::lock_anyway as lock;
use crate::host::reply::{Answered, HungUp, Reply};
use crate::host::telemetry::Phases;

/// Capacity that an idle connection keeps in its response vectors.
pub const IDLE_CAPACITY: usize = 64;

/// The data that a connection needs to turn a response into a reply. It travels with the request.
pub struct PendingReply<S> {
    /// Position of the command in the connection's queue.
    pub ticket: u64,
    pub shape: Shape,
    pub style: S,
    pub mutation: bool,
}

/// A request's metadata and its response. The response is `None` if the node dropped the request unanswered.
pub type Delivered<S> = (PendingReply<S>, Option<Response>);

/// The mailbox in which one connection receives responses. Its size is bounded by the requests in flight.
pub struct Mailbox<S> {
    inner: Arc<Inner<S>>,
    /// The number of requests submitted with this mailbox whose responses the connection has not yet taken from it.
    awaited: usize,
}

struct Inner<S> {
    delivered: Mutex<Vec<Delivered<S>>>,
    waker: AtomicWaker,
    hung_up: Arc<HungUp>,
    /// Stores the timing of a request in the data that travels with it.
    record_phases: fn(&mut S, Phases),
}

impl<S> Inner<S> {
    fn deliver(&self, pending: PendingReply<S>, response: Option<Response>) {
        // No code panics while holding this lock.
        lock(&self.delivered).push((pending, response));
        self.waker.wake();
    }
}

/// The reply handle of one request. If dropped unanswered, it delivers `None`.
struct ReplyHandle<S> {
    inner: Arc<Inner<S>>,
    pending: Option<PendingReply<S>>,
}

impl<S: Send> Answered for ReplyHandle<S> {
    fn answer(mut self: Box<Self>, response: Response) {
        if let Some(pending) = self.pending.take() {
            self.inner.deliver(pending, Some(response));
        }
    }

    fn hung_up_us(&self) -> Option<u64> {
        self.inner.hung_up.at_us()
    }

    fn is_gone(&self) -> bool {
        self.inner.hung_up.is_closed()
    }

    fn owns_op_id(&self) -> bool {
        true
    }

    fn record_phases(&mut self, phases: Phases) {
        if let Some(pending) = &mut self.pending {
            (self.inner.record_phases)(&mut pending.style, phases);
        }
    }
}

impl<S> Drop for ReplyHandle<S> {
    fn drop(&mut self) {
        if let Some(pending) = self.pending.take() {
            self.inner.deliver(pending, None);
        }
    }
}

impl<S: Send + 'static> Mailbox<S> {
    /// Creates an empty mailbox. `hung_up` records the client's disconnect, so that the node can see it for each
    /// request in flight. `record_phases` is told where each slow request spent its time.
    pub(super) fn new(hung_up: Arc<HungUp>, record_phases: fn(&mut S, Phases)) -> Self {
        let inner = Inner { delivered: Mutex::new(Vec::new()), waker: AtomicWaker::new(), hung_up, record_phases };
        Self { inner: Arc::new(inner), awaited: 0 }
    }

    /// Returns true if no response is outstanding.
    pub fn is_empty(&self) -> bool {
        self.awaited == 0
    }

    /// Returns a reply handle that delivers its response, together with `pending`, to this mailbox.
    pub fn send(&mut self, pending: PendingReply<S>) -> Reply {
        self.awaited += 1;
        Box::new(ReplyHandle { inner: self.inner.clone(), pending: Some(pending) })
    }

    /// Moves the delivered responses into `into`, which must be empty, and registers the task to be woken by the next
    /// delivery.
    pub fn take(&mut self, context: &mut Context<'_>, into: &mut Vec<Delivered<S>>) {
        if self.awaited == 0 {
            return;
        }
        self.inner.waker.register(context.waker());
        let mut delivered = lock(&self.inner.delivered);
        std::mem::swap(&mut *delivered, into);
        self.awaited -= into.len();
        if self.awaited == 0 && delivered.capacity() > IDLE_CAPACITY {
            *delivered = Vec::new();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;
    use crate::data::op;

    #[test]
    fn every_request_is_delivered_once_even_if_dropped() {
        let mut mailbox = Mailbox::new(Arc::default(), |_, _| {});
        let pending = |ticket| PendingReply {
            ticket,
            shape: Shape::Plain(crate::api::resp::plan::shape::integer),
            style: (),
            mutation: false,
        };
        let (first, second) = (mailbox.send(pending(1)), mailbox.send(pending(2)));
        let mut context = Context::from_waker(Waker::noop());
        let mut delivered = Vec::new();
        mailbox.take(&mut context, &mut delivered);
        assert!(delivered.is_empty() && !mailbox.is_empty());
        drop(second);
        first.answer(Response { result: Ok(op::Reply::Integer(7)), receipt: Default::default() });
        mailbox.take(&mut context, &mut delivered);
        let received: Vec<_> =
            delivered.iter().map(|(pending, response)| (pending.ticket, response.is_some())).collect();
        assert_eq!(received, [(2, false), (1, true)]);
        assert!(mailbox.is_empty());
    }
}
