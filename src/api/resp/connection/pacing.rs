//! Slows a pipelining connection down while the node is busy, and sheds its backlog if that keeps growing.
//!
//! The rules are in `host::admission`. Commands beyond the node's window stay unparsed in the input buffer or in the
//! socket, where they cost no work.

use std::future::poll_fn;
use std::task::Poll;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::unconstrained;

use super::{Connection, READ_BYTES_MAX};
use crate::api::backend::Backend;
use crate::data::op::RequestError;
use crate::host::admission::Throttle;
use crate::host::clock;

/// The number of read commands that a new connection may start before the first response shows how large its replies
/// are.
const INITIAL_READS: usize = 4;
/// Each response allows its connection to start this many further read commands, as in TCP slow start.
const READS_PER_RESPONSE: usize = 4;

/// The state that limits how fast one connection starts its pipelined commands.
pub(super) struct Pacing {
    throttle: Throttle,
    /// True while the connection's buffered commands are being refused because they arrive faster than they execute.
    is_shedding: bool,
    /// True if the previous measurement of the connection's backlog of commands found the socket empty and still open.
    was_idle: bool,
    /// The number of read commands that the connection may start before another response arrives.
    read_credit: usize,
}

impl Pacing {
    pub(super) fn new() -> Self {
        Self { throttle: Throttle::default(), is_shedding: false, was_idle: false, read_credit: INITIAL_READS }
    }

    /// Returns true if buffered commands are waiting because the connection has reached its limit of commands in
    /// flight.
    pub(super) fn is_held(&self) -> bool {
        self.throttle.is_held()
    }

    /// Records whether the connection stopped starting commands because it reached its limit of commands in flight.
    pub(super) fn set_held(&mut self, is_held: bool) {
        if is_held {
            self.throttle.hold(clock::mono_us());
        } else {
            self.throttle.release();
            self.was_idle = false;
        }
    }

    /// Returns the `OVERLOADED` error for the next command if the connection is refusing its backlog of buffered
    /// commands, or `None` if the command may run.
    pub(super) fn shed_error(&self) -> Option<RequestError> {
        let cause = "commands arrive faster than the node can execute them; this one was not executed";
        self.is_shedding.then(|| RequestError::Overloaded(cause.into()))
    }

    /// Records that no complete command is left in the input buffer.
    pub(super) fn record_drained(&mut self) {
        self.is_shedding = false;
    }

    pub(super) fn record_read(&mut self) {
        self.read_credit = self.read_credit.saturating_sub(1);
    }

    pub(super) fn record_response(&mut self) {
        self.read_credit = self.read_credit.saturating_add(READS_PER_RESPONSE);
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    /// Returns true if the next command must wait for a response to an earlier one. `window` caches the node's current
    /// limit of commands in flight per connection, so that the backend is asked once per pass over the input buffer.
    pub(super) fn must_pace<B: Backend>(&self, backend: &B, window: &mut Option<usize>) -> bool {
        let in_flight = self.queue.unfinished();
        let has_choice = in_flight > 0 && !self.buffer.is_empty() && !self.pacing.is_shedding;
        has_choice
            && (self.pacing.read_credit == 0 || in_flight >= *window.get_or_insert_with(|| backend.pipeline_window()))
    }

    /// Measures the unparsed input of a connection that is at its limit of commands in flight, and starts refusing
    /// those commands if that backlog keeps growing.
    ///
    /// Returns true if the client waited for its commands and then disconnected. It may have retried them on another
    /// node, so its writes must not run any more.
    pub(super) async fn sample_backlog(&mut self) -> bool {
        let now_us = clock::mono_us();
        // Input in `read_ahead` precedes the input in the socket, and means that the client is not reading.
        let can_read = self.read_ahead.bytes() == 0 && !self.backpressure.is_waiting();
        if !self.pacing.throttle.is_sample_due(now_us) || !can_read {
            return false;
        }
        let before = self.buffer.len();
        let has_ended = unconstrained(poll_fn(|context| {
            while self.buffer.len() < READ_BYTES_MAX {
                match self.poll_read(context) {
                    Poll::Ready(Ok(count)) if count > 0 => {}
                    Poll::Ready(_) => return Poll::Ready(true),
                    Poll::Pending => break,
                }
            }
            Poll::Ready(false)
        }))
        .await;
        let has_new_input = self.buffer.len() > before;
        self.has_new_input |= has_new_input;
        let is_idle = !has_ended && self.buffer.len() < READ_BYTES_MAX;
        let was_idle = std::mem::replace(&mut self.pacing.was_idle, is_idle);
        // A full buffer counts as a constant backlog, however far the last read overshot.
        let waiting_bytes = self.buffer.len().min(READ_BYTES_MAX);
        self.pacing.is_shedding = self.pacing.throttle.sample(now_us, waiting_bytes, self.queue_bytes);
        has_ended && was_idle && !has_new_input
    }
}
