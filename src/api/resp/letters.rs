//! Delivers responses from the shard tasks to one connection. A shard task appends the response to the connection's
//! mailbox and wakes the connection's task.

use std::sync::{Arc, Mutex, PoisonError};
use std::task::Context;

use futures_util::task::AtomicWaker;

use crate::api::resp::plan::Shape;
use crate::data::op::Response;
use crate::host::reply::{Answered, HungUp, Reply};

/// Capacity that an idle connection keeps in its response vectors.
pub const IDLE_LETTERS: usize = 64;

/// The data that a connection needs to turn a response into a reply. It travels with the request.
pub struct Letter<S> {
    /// Position of the command in the connection's queue.
    pub ticket: u64,
    pub shape: Shape,
    pub style: S,
    pub mutation: bool,
}

/// A request's metadata and its response. The response is `None` if the node dropped the request unanswered.
pub type Delivered<S> = (Letter<S>, Option<Response>);

/// The mailbox in which one connection receives responses. Its size is bounded by the requests in flight.
pub struct Letters<S> {
    inner: Arc<Inner<S>>,
    /// Number of responses not yet collected.
    awaited: usize,
}

struct Inner<S> {
    delivered: Mutex<Vec<Delivered<S>>>,
    waker: AtomicWaker,
    hung_up: Arc<HungUp>,
}

impl<S> Inner<S> {
    fn deliver(&self, letter: Letter<S>, response: Option<Response>) {
        // No code panics while holding this lock.
        self.delivered.lock().unwrap_or_else(PoisonError::into_inner).push((letter, response));
        self.waker.wake();
    }
}

/// The reply handle of one request. If dropped unanswered, it delivers `None`.
struct Carrier<S> {
    inner: Arc<Inner<S>>,
    letter: Option<Letter<S>>,
}

impl<S: Send> Answered for Carrier<S> {
    fn answer(mut self: Box<Self>, response: Response) {
        if let Some(letter) = self.letter.take() {
            self.inner.deliver(letter, Some(response));
        }
    }

    fn hung_up_us(&self) -> Option<u64> {
        self.inner.hung_up.at_us()
    }
}

impl<S> Drop for Carrier<S> {
    fn drop(&mut self) {
        if let Some(letter) = self.letter.take() {
            self.inner.deliver(letter, None);
        }
    }
}

impl<S: Send + 'static> Letters<S> {
    /// Creates an empty mailbox. Reply handles report the client's disconnect from `hung_up`.
    pub fn new(hung_up: Arc<HungUp>) -> Self {
        let inner = Inner { delivered: Mutex::new(Vec::new()), waker: AtomicWaker::new(), hung_up };
        Self { inner: Arc::new(inner), awaited: 0 }
    }

    /// Returns true if no response is outstanding.
    pub fn is_empty(&self) -> bool {
        self.awaited == 0
    }

    /// Returns a reply handle that delivers its response, together with `letter`, to this mailbox.
    pub fn send(&mut self, letter: Letter<S>) -> Reply {
        self.awaited += 1;
        Box::new(Carrier { inner: self.inner.clone(), letter: Some(letter) })
    }

    /// Moves the delivered responses into `into`, which must be empty, and registers the task to be woken by the next
    /// delivery.
    pub fn take(&mut self, context: &mut Context<'_>, into: &mut Vec<Delivered<S>>) {
        if self.awaited == 0 {
            return;
        }
        self.inner.waker.register(context.waker());
        let mut delivered = self.inner.delivered.lock().unwrap_or_else(PoisonError::into_inner);
        std::mem::swap(&mut *delivered, into);
        self.awaited -= into.len();
        if self.awaited == 0 && delivered.capacity() > IDLE_LETTERS {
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
    fn every_letter_comes_once_answered_or_not() {
        let mut letters = Letters::new(Arc::default());
        let letter = |ticket| Letter {
            ticket,
            shape: Shape::Plain(crate::api::resp::plan::shape::integer),
            style: (),
            mutation: false,
        };
        let (first, second) = (letters.send(letter(1)), letters.send(letter(2)));
        let mut context = Context::from_waker(Waker::noop());
        let mut come = Vec::new();
        letters.take(&mut context, &mut come);
        assert!(come.is_empty() && !letters.is_empty());
        drop(second);
        first.answer(Response { result: Ok(op::Reply::Integer(7)), receipt: Default::default() });
        letters.take(&mut context, &mut come);
        let told: Vec<_> = come.iter().map(|(letter, response)| (letter.ticket, response.is_some())).collect();
        assert_eq!(told, [(2, false), (1, true)]);
        assert!(letters.is_empty());
    }
}
