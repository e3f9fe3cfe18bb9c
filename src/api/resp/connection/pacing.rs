//! Slows a pipelining connection down while the node is busy, and sheds its backlog if that keeps growing.
//!
//! The rules are in `host::admission`. Commands beyond the node's window stay unparsed in the input buffer or in the
//! socket, where they cost no work.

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
    pub throttle: Throttle,
    /// True while the connection's buffered commands are being refused because they arrive faster than they execute.
    pub is_shedding: bool,
    /// True if the previous measurement of the connection's backlog of commands found the socket empty and still open.
    pub was_idle: bool,
    /// The number of read commands that the connection may start before another response arrives.
    pub read_credit: usize,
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
        self.is_shedding.then(|| RequestError::overloaded(cause))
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
