//! Collects the responses to a *call*: the requests of one command that reach their lanes together.
//!
//! The requests share one allocation and one wake-up. Each still has its own quorum, deadline and result, so a lane may also
//! admit any of them like a single request.

use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::task::{Poll, Waker};

use super::locks::lock_anyway as lock;
use super::reply::{Answered, HungUp, reply_bytes};
use super::telemetry::{Phases, Scope};
use crate::data::op::Response;
use crate::wire::trace::TraceContext;

/// The caller is woken early once responses of this size wait, so that it charges them to its memory budget.
const WAITING_BYTES_MAX: usize = 64 << 10;

/// A request's index in its command, and its response unless the node has dropped the request.
type Arrived = (usize, Option<Response>);

/// The receiving end of a call. Dropping it cancels the reads.
pub(crate) struct Call(Arc<Shared>);

/// The destination of one response of a call.
pub(crate) struct Part {
    call: Arc<Shared>,
    /// `None` once the response is delivered.
    index: Option<usize>,
}

struct Shared {
    hung_up: Arc<HungUp>,
    scope: Option<Arc<Scope>>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    arrived: Vec<Arrived>,
    arrived_bytes: usize,
    awaited: usize,
    /// The caller is woken once no more responses than this are awaited.
    awaited_max: usize,
    waker: Option<Waker>,
    is_abandoned: bool,
}

impl State {
    fn is_ready(&self) -> bool {
        self.awaited <= self.awaited_max || self.arrived_bytes >= WAITING_BYTES_MAX
    }
}

impl Call {
    /// Begins a call of about `size` requests, in the telemetry scope of the calling future.
    pub fn new(size: usize, hung_up: Arc<HungUp>) -> Self {
        let state = Mutex::new(State { arrived: Vec::with_capacity(size), ..State::default() });
        Self(Arc::new(Shared { hung_up, scope: Scope::current(), state }))
    }

    pub fn part(&self, index: usize) -> Part {
        lock(&self.0.state).awaited += 1;
        Part { call: self.0.clone(), index: Some(index) }
    }

    /// Returns the responses that have arrived, once they are large or at most `awaited_max` are missing.
    pub async fn receive(&self, awaited_max: usize) -> Vec<Arrived> {
        poll_fn(|context| {
            let mut state = lock(&self.0.state);
            state.awaited_max = awaited_max;
            if !state.is_ready() {
                state.waker = Some(context.waker().clone());
                return Poll::Pending;
            }
            state.arrived_bytes = 0;
            Poll::Ready(std::mem::take(&mut state.arrived))
        })
        .await
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        let mut state = lock(&self.0.state);
        (state.is_abandoned, state.arrived) = (true, Vec::new());
    }
}

impl Part {
    pub fn send(mut self, response: Response) {
        self.deliver(Some(response));
    }

    fn deliver(&mut self, response: Option<Response>) {
        let Some(index) = self.index.take() else { return };
        let mut state = lock(&self.call.state);
        if state.is_abandoned {
            return;
        }
        state.arrived_bytes += response.as_ref().and_then(|it| it.result.as_ref().ok()).map_or(0, reply_bytes);
        state.arrived.push((index, response));
        state.awaited -= 1;
        if state.is_ready()
            && let Some(waker) = state.waker.take()
        {
            drop(state);
            waker.wake();
        }
    }
}

impl Drop for Part {
    fn drop(&mut self) {
        self.deliver(None);
    }
}

impl Answered for Part {
    fn answer(self: Box<Self>, response: Response) {
        self.send(response);
    }

    fn hung_up_us(&self) -> Option<u64> {
        self.call.hung_up.at_us()
    }

    fn is_gone(&self) -> bool {
        lock(&self.call.state).is_abandoned
    }

    fn trace(&self) -> Option<TraceContext> {
        self.call.scope.as_ref()?.trace()
    }

    fn record_phases(&mut self, phases: Phases) {
        self.call.scope.iter().for_each(|scope| scope.record_phases(phases));
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::data::op::Reply;

    #[test]
    fn responses_arrive_together_unless_they_are_large() {
        let call = Call::new(4, Arc::default());
        let value =
            |bytes| Response { result: Ok(Reply::Value(Some(vec![0; bytes].into()))), receipt: Default::default() };
        let [small, large, dropped, last] = [0, 1, 2, 3].map(|index| call.part(index));
        small.send(value(1));
        assert_eq!(call.receive(0).now_or_never(), None);
        large.send(value(WAITING_BYTES_MAX));
        assert_eq!(call.receive(0).now_or_never().map(|arrived| arrived.len()), Some(2));
        drop(dropped);
        assert_eq!(call.receive(0).now_or_never(), None);
        last.send(value(2));
        assert_eq!(call.receive(0).now_or_never(), Some(vec![(2, None), (3, Some(value(2)))]));

        let late = call.part(4);
        call.part(5).send(value(3));
        assert_eq!(call.receive(1).now_or_never(), Some(vec![(5, Some(value(3)))]), "a slow key holds no other back");
        assert!(!late.is_gone());
        drop(call);
        assert!(late.is_gone());
    }
}
