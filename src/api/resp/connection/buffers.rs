//! Keeps the buffers of one connection within the node's client buffer budget (see `memory`).

use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncWrite};

use super::pipeline::Role;
use super::state::{Connection, READ_BYTES_MIN};
use crate::api::resp::limits::backpressure::{Awaiting, Tick};
use crate::api::resp::limits::memory::{self, Threshold};
use crate::api::resp::plan::Plan;
use crate::api::resp::protocol::outcome::{self, Answer, ErrorReply};
use crate::data::op::Op;

/// Replies up to this size are kept even when buffer memory is exhausted; an error in their place would save little.
const SMALL_REPLY_BYTES: usize = 1 << 10;
/// The number of commands that a connection rejects before its task yields, when the client has pipelined more than can
/// be buffered.
const REJECTED_PER_BATCH: usize = 4_096;
/// The reply to each command that is rejected because the client pipelined more than can be buffered without reading
/// replies.
const PIPELINE_OVERFLOW: &str =
    "pipeline too large; the command was not executed: read replies while sending, or send less at once";

/// Returns true for a write whose reply contains stored values and so may be large.
fn returns_values(op: &Op) -> bool {
    matches!(
        op,
        Op::GetDelete
            | Op::GetExpire { .. }
            | Op::Set { old: true, .. }
            | Op::SetPick { remove: true, .. }
            | Op::SiblingsPut { .. }
    ) || op.has_typed_operation()
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    /// Charges the current size of this connection's buffers to the node's memory budget for client buffers.
    pub(super) fn charge(&mut self) {
        // The rest of an admitted argument is charged in advance, so that not all large commands start at once.
        let expected = if self.backpressure.is_admitted() { self.parser.wanted(self.buffer.len()) } else { 0 };
        let input = self.read_bytes + self.buffer.len() + self.parser.held_bytes() + expected + self.read_ahead.bytes();
        let held = self.held.as_ref().map_or(0, |(_, style)| style.queue_bytes);
        let waiting = self.reply_bytes + self.subscriber_bytes();
        let total = input + held + self.transaction.bytes() + self.queue_bytes + waiting + self.out_peak;
        self.backpressure.account.charge(total);
        let state = &self.session.client.state;
        state.input_bytes.store(self.buffer.len() + self.read_ahead.bytes(), Ordering::Relaxed);
        state.output_bytes.store(waiting + self.out.len(), Ordering::Relaxed);
        state.total_bytes.store(total, Ordering::Relaxed);
    }

    /// Checks the partly received command against the node's memory budget for client buffers, and lets it grow, pauses
    /// reading, or discards it.
    pub(super) fn limit_incomplete_command(&mut self) {
        let is_kept = self.parser.is_between_commands()
            || self.parser.is_discarding()
            || self.backpressure.keeps_command(self.parser.held_bytes() + self.buffer.len());
        if !is_kept {
            self.discard_incomplete_command();
        }
    }

    /// Frees the command that is being received. It is answered with an error once its last byte has arrived.
    fn discard_incomplete_command(&mut self) {
        self.parser.discard(&mut self.buffer);
        self.backpressure.end_command();
    }

    /// Returns true if memory is short and the next command must wait until the earlier ones are answered and sent.
    pub(super) fn is_throttled(&self) -> bool {
        let expected = self.queue.unfinished().saturating_mul(self.reply_estimate);
        let bytes = expected.saturating_add(self.queue_bytes + self.reply_bytes + self.out.len());
        let is_busy = !self.queue.is_empty() || !self.out.is_empty();
        is_busy && !self.backpressure.account.allows(bytes, Threshold::Throttle)
    }

    /// Returns true if `plan` must be rejected because buffer memory is critically short and the plan has a write that
    /// returns stored values (`GETDEL`). Such a reply could be large, and cannot be dropped once the write is applied.
    pub(super) fn lacks_memory_for(&self, plan: &Plan) -> bool {
        let has_large_reply = match plan {
            Plan::One(_, op, _) => returns_values(op),
            Plan::Many(many) => many.parts.iter().any(|(_, op)| returns_values(op)),
            _ => false,
        };
        has_large_reply && !self.backpressure.account.allows(usize::MAX, Threshold::Critical)
    }

    /// Returns true if a reply of `bytes` may stay in the queue until the replies before it are sent. This
    /// connection's own memory counts too, because a single pipeline can have many large replies.
    pub(super) fn can_hold(&self, bytes: usize, threshold: Threshold) -> bool {
        let memory = self.backpressure.account.memory();
        bytes <= SMALL_REPLY_BYTES || self.reply_bytes + bytes <= memory.fair_share() || memory.is_below(threshold)
    }

    /// Returns `answer`, the reply of `bytes` bytes to a command that changed no data, or an error reply if the node has
    /// no buffer memory for it. Also returns the size of the returned reply. `is_next` is true if no earlier reply is
    /// outstanding.
    pub(super) fn limit_reply(&self, answer: Answer, bytes: usize, is_next: bool) -> (Answer, usize) {
        let fits = match is_next {
            true => self.backpressure.account.allows(bytes, Threshold::Reject),
            false => self.can_hold(bytes, Threshold::Reject),
        };
        if fits {
            return (answer, bytes);
        }
        let error = Err(memory::exhausted().into());
        let bytes = outcome::weight(&error);
        (error, bytes)
    }

    /// Starts rejecting commands, because the client sends more than can be buffered and reads no replies.
    ///
    /// The connection stays open and every command gets a reply. After a disconnect the client could not know which
    /// commands had run, and many libraries would resend the whole pipeline.
    pub(super) fn begin_overflow(&mut self) {
        let held = self.held.take();
        held.iter().for_each(|(_, style)| self.record_refusal(style.role));
        let held = held.filter(|(_, style)| !style.silent);
        self.overflow = Some(u64::from(held.is_some()));
    }

    /// After the client has pipelined more than can be buffered, drops the buffered commands and counts the error
    /// replies owed for them. Returns false if the pipeline has not overflowed, or if the client has now been sent all
    /// its replies.
    pub(super) fn reject_overflow(&mut self) -> bool {
        let Some(mut owed) = self.overflow else { return false };
        if owed == 0 && self.queue.is_empty() && self.out.is_empty() {
            self.overflow = None;
            // The `EXEC` was probably rejected, which would leave the session inside the transaction for good.
            self.session.closing |= self.session.in_transaction;
            return false;
        }
        self.blocked = true;
        for _ in 0..REJECTED_PER_BATCH {
            match self.parser.next(&mut self.buffer, self.session.authenticated) {
                Ok(Some(command)) => {
                    self.record_refusal(Role::of_unresolved(&command));
                    self.backpressure.end_command();
                    owed += u64::from(!self.is_silent());
                    self.session.reply_mode.skipped();
                }
                Ok(None) => {
                    self.discard_incomplete_command();
                    self.blocked = self.read_ahead.give(&mut self.buffer);
                }
                Err(_) => (self.session.closing, self.blocked) = (true, false),
            }
            if !self.blocked {
                break;
            }
        }
        self.overflow = Some(owed);
        true
    }

    /// Returns the error reply for the next command rejected because the pipeline was too large to buffer. Returns
    /// `None` if none is left, or until the replies to all executed commands are encoded.
    pub(super) fn next_overflow_error(&mut self) -> Option<ErrorReply> {
        let owed = self.overflow.as_mut().filter(|owed| **owed > 0 && self.queue.is_empty())?;
        *owed -= 1;
        Some(ErrorReply::overloaded(PIPELINE_OVERFLOW))
    }

    /// Polls the timers that retry a command waiting for buffer memory and detect a stalled client. Returns
    /// `Ready(false)` if the connection must be closed.
    pub(super) fn poll_backpressure(&mut self, context: &mut Context<'_>) -> Poll<bool> {
        let can_discard = !self.parser.is_between_commands() || self.transaction.bytes() > 0;
        let awaiting = Awaiting {
            input: !self.blocked && (can_discard || !self.buffer.is_empty()),
            // A client blocked by a full read-ahead buffer is not evicted: its pipeline overflows, which gives it errors.
            output: !self.out.is_empty() && !self.read_ahead.is_paused(),
        };
        match ready!(self.backpressure.poll_tick(context, awaiting)) {
            Tick::Recheck => {}
            Tick::Idle => self.free_empty_buffers(),
            Tick::Overdue => self.discard_input(),
            Tick::Evict if self.out.is_empty() && can_discard => self.discard_input(),
            Tick::Evict => {
                tracing::warn!(
                    peer = self.session.client.peer,
                    bytes = self.backpressure.account.charged(),
                    "closing a stalled RESP connection because other clients need its buffer memory"
                );
                return Poll::Ready(false);
            }
        }
        Poll::Ready(true)
    }

    /// Frees the incomplete command and the queued transaction. The client gets an error when it completes them.
    fn discard_input(&mut self) {
        self.discard_incomplete_command();
        self.transaction.expire();
        self.backpressure.restart_deadline();
        self.free_empty_buffers();
    }

    fn free_empty_buffers(&mut self) {
        if self.buffer.is_empty() {
            (self.buffer, self.read_bytes) = (BytesMut::new(), READ_BYTES_MIN);
        }
        if self.out.is_empty() {
            (self.out, self.out_peak) = (BytesMut::new(), 0);
        }
    }
}
