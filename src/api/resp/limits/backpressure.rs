//! Applies the client buffer budget to one connection over time: it admits large commands, and limits how long a
//! client may hold memory that other clients need.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use crate::host::runtime;
use crate::host::runtime::Sleep;

use crate::api::resp::limits::memory::{Account, Threshold};

/// A client counts as stalled after this many consecutive timer ticks (seconds, except in tests) in which the server
/// waited for it and it transferred less than [`PROGRESS_BYTES`].
const STALL_TICKS: u32 = 5;
/// The timer ticks (seconds, except in tests) that a client has to complete one command or transaction, however much it
/// sends meanwhile. A client within its guaranteed share of buffer memory may stall for this long too.
const DEADLINE_TICKS: u32 = 30;
/// Bytes that a client must send or receive per timer tick (one second, except in tests) to count as making progress.
const PROGRESS_BYTES: usize = 16 << 10;
/// How many times per timer tick (one second, except in tests) a command that waits for buffer memory checks whether
/// some is free. Releasing memory does not wake waiting connections.
const RETRIES_PER_TICK: u32 = 50;
/// The number of failed checks for free buffer memory after which a large command is rejected. They take two timer
/// ticks (seconds, except in tests).
const RETRIES_MAX: u32 = 2 * RETRIES_PER_TICK;

/// Whether the incomplete command that a connection is receiving may exceed the fair share, the buffer size that every
/// connection is guaranteed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Admission {
    /// The command so far fits in the buffer size that every connection is guaranteed.
    NotNeeded,
    /// The connection has stopped reading until memory is free.
    Waiting { retries: u32 },
    /// The command may grow until other clients hold the node's whole client buffer budget. It never waits again,
    /// because commands that wait while holding memory could deadlock. `waited` is true if it had to wait for memory
    /// first.
    Admitted { waited: bool },
}

/// The result of a timer of [`Backpressure`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::api::resp) enum Tick {
    /// The connection only needs to check again whether buffer memory is available.
    Recheck,
    /// The connection transferred almost no data during the last timer period and should free its empty buffers.
    Idle,
    /// The client must lose its incomplete command and its transaction: it has taken too long to complete them, and
    /// other clients are short of memory.
    Overdue,
    /// The client must lose its buffers: it has stalled, and other clients are short of memory.
    Evict,
}

/// The ways in which a connection is waiting for its client.
#[derive(Clone, Copy)]
pub(in crate::api::resp) struct Awaiting {
    /// The client has yet to send the rest of a command or transaction.
    pub input: bool,
    /// The client has yet to read replies or messages.
    pub output: bool,
}

/// One connection's share of the client buffer budget, with the timers that enforce it.
pub(in crate::api::resp) struct Backpressure {
    pub account: Account,
    tick: Duration,
    admission: Admission,
    retry_timer: Option<Pin<Box<Sleep>>>,
    /// The periodic timer that detects a stalled client. It runs only while the connection has buffer memory charged to
    /// it, so clients with small buffers have no timer.
    stall_timer: Option<Pin<Box<Sleep>>>,
    /// Bytes sent and received during the current period of `stall_timer`.
    transferred: usize,
    stalled_ticks: u32,
    /// The periods of `stall_timer` spent waiting for the rest of the current command or transaction.
    input_ticks: u32,
    /// The node-wide number of refused requests for buffer memory at the start of the current period of `stall_timer`.
    /// An increase shows that clients are competing for memory.
    denials: u64,
}

impl Backpressure {
    pub fn new(account: Account, tick: Duration) -> Self {
        let admission = Admission::NotNeeded;
        Self {
            account,
            tick,
            admission,
            retry_timer: None,
            stall_timer: None,
            transferred: 0,
            stalled_ticks: 0,
            input_ticks: 0,
            denials: 0,
        }
    }

    /// Decides whether to keep an incomplete command of which `received` bytes are buffered. Returns false if the
    /// command must be discarded. Only received bytes count, so announcing a large value reserves no memory.
    pub fn keeps_command(&mut self, received: usize) -> bool {
        let retries = match self.admission {
            Admission::Admitted { .. } => return self.account.allows(received, Threshold::Reject),
            Admission::NotNeeded if received <= self.account.memory().fair_share() => return true,
            Admission::NotNeeded => 0,
            Admission::Waiting { retries } => retries,
        };
        if self.account.allows(received, Threshold::Throttle) {
            self.admission = Admission::Admitted { waited: retries > 0 };
            return true;
        }
        self.admission = Admission::Waiting { retries };
        retries < RETRIES_MAX
    }

    /// Resets the memory admission state once the command being received is complete or discarded. Returns true if the
    /// command was allowed its buffer memory only after waiting.
    pub fn end_command(&mut self) -> bool {
        std::mem::replace(&mut self.admission, Admission::NotNeeded) == Admission::Admitted { waited: true }
    }

    /// Gives the client the full time limit for completing its next command or transaction.
    pub fn restart_deadline(&mut self) {
        self.input_ticks = 0;
    }

    /// Returns true if the connection must not read, because its incomplete command is waiting for memory.
    pub fn is_waiting(&self) -> bool {
        matches!(self.admission, Admission::Waiting { .. })
    }

    /// Returns true if the command being received has been allowed to exceed the connection's guaranteed buffer size.
    pub fn is_admitted(&self) -> bool {
        matches!(self.admission, Admission::Admitted { .. })
    }

    /// Records that the client sent or received `bytes`.
    pub fn record_transfer(&mut self, bytes: usize) {
        self.transferred = self.transferred.saturating_add(bytes);
    }

    /// Polls the timer of a command that waits for memory, or else the timer that detects a stalled client.
    pub fn poll_tick(&mut self, context: &mut Context<'_>, awaiting: Awaiting) -> Poll<Tick> {
        if let Admission::Waiting { retries } = &mut self.admission {
            ready!(poll_timer(&mut self.retry_timer, self.tick / RETRIES_PER_TICK, context));
            *retries = retries.saturating_add(1);
            return Poll::Ready(Tick::Recheck);
        }
        let memory = self.account.memory();
        if self.stall_timer.is_none() {
            if self.account.charged() == 0 {
                (self.stalled_ticks, self.input_ticks) = (0, 0);
                return Poll::Pending;
            }
            self.denials = memory.denials();
        }
        ready!(poll_timer(&mut self.stall_timer, self.tick, context));
        let is_idle = std::mem::take(&mut self.transferred) < PROGRESS_BYTES;
        let is_stalled = is_idle && (awaiting.input || awaiting.output);
        self.stalled_ticks = if is_stalled { self.stalled_ticks.saturating_add(1) } else { 0 };
        self.input_ticks = self.input_ticks.saturating_add(u32::from(awaiting.input));
        let is_contended = memory.denials() != self.denials;
        // Many clients can fill the budget together although each stays within its share.
        let stalled_ticks_max = if self.account.charged() > memory.fair_share() { STALL_TICKS } else { DEADLINE_TICKS };
        Poll::Ready(if is_contended && self.stalled_ticks >= stalled_ticks_max {
            Tick::Evict
        } else if is_contended && awaiting.input && self.input_ticks >= DEADLINE_TICKS {
            Tick::Overdue
        } else if is_idle {
            Tick::Idle
        } else {
            Tick::Recheck
        })
    }
}

/// Starts `timer` if it is not running, and clears it when it has expired.
pub(super) fn poll_timer(timer: &mut Option<Pin<Box<Sleep>>>, period: Duration, context: &mut Context<'_>) -> Poll<()> {
    ready!(timer.get_or_insert_with(|| Box::pin(runtime::sleep(period))).as_mut().poll(context));
    *timer = None;
    Poll::Ready(())
}
