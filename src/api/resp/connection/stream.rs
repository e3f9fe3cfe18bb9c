//! Reads and writes the connection's stream, and detects a client that has disconnected or has not authenticated.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::task::unconstrained;

use super::state::{Connection, READ_BYTES_MAX, READ_BYTES_MIN};
use crate::api::backend::Backend;
use crate::api::resp::limits::read_ahead::Filled;
use crate::host::clock;
use crate::host::runtime;

/// How long a client's FIN can trail its last data after a partition: one round trip plus a delayed ACK.
const FIN_DELAY_MAX: Duration = Duration::from_millis(100);
/// An outage shorter than this is treated as a brief stall in which the network lost no packets.
const PARTITION_MIN_US: u64 = 1_000_000;

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    /// Returns true if the latest input was sent during an outage of this node by a client that has since disconnected.
    ///
    /// That client may have retried on another node and written again; executing the old command now would overwrite
    /// the newer write. If its FIN may still be in transit, the writes of the next [`FIN_DELAY_MAX`] wait for it.
    pub(super) async fn was_abandoned<B: Backend>(&mut self, backend: &B) -> bool {
        let now_us = clock::mono_us();
        let previous_us = self.input_us.replace(now_us);
        let Some(outage) = backend.last_away() else { return false };
        let since_us = Some(outage.since_us);
        if self.checked_outage_us.replace(outage.since_us) == since_us {
            return false;
        }
        // After a partition the retransmitted data arrives first, and the FIN follows only once that data is
        // acknowledged.
        let was_spared = previous_us.is_some_and(|at_us| outage.spared_client(now_us.saturating_sub(at_us)));
        if outage.lasted_us >= PARTITION_MIN_US && !was_spared {
            self.fin_due_us = Some(now_us + FIN_DELAY_MAX.as_micros() as u64);
        }
        self.reaches_eof(Duration::ZERO).await
    }

    /// Returns true if the client of a delayed command has disconnected.
    pub(super) async fn has_left_meanwhile(&mut self) -> bool {
        let wait_us = self.fin_due_us.take().map_or(0, |due_us| due_us.saturating_sub(clock::mono_us()));
        self.reaches_eof(Duration::from_micros(wait_us)).await
    }

    /// Returns true if a write must wait, because its client's FIN may still be in transit.
    #[inline]
    pub(super) fn awaits_fin(&mut self) -> bool {
        self.fin_due_us.take_if(|due_us| *due_us <= clock::mono_us());
        self.fin_due_us.is_some()
    }

    /// Reads more input. Returns true if the stream ends or fails before `wait` elapses and before the buffer is full.
    pub(super) async fn reaches_eof(&mut self, wait: Duration) -> bool {
        runtime::timeout(wait, unconstrained(poll_fn(|context| self.poll_eof(context)))).await.unwrap_or(false)
    }

    /// Finds out whether the pipeline whose writes are stopped has ended, before the client can see and answer its replies.
    /// Returns true if more input has arrived, or its end.
    pub(super) async fn extends_pipeline(&mut self) -> bool {
        let is_drained = self.buffer.is_empty() && self.parser.is_between_commands() && self.read_ahead.bytes() == 0;
        if !is_drained || self.blocked || self.ended || self.session.closing {
            return false;
        }
        let pause = self.pipeline.pause(clock::mono_us());
        let read = match pause.is_zero() {
            true => unconstrained(poll_fn(|context| Poll::Ready(self.poll_read(context)))).await,
            false => {
                let read = unconstrained(poll_fn(|context| self.poll_read(context)));
                runtime::timeout(pause, read).await.map_or(Poll::Pending, Poll::Ready)
            }
        };
        match &read {
            Poll::Ready(Ok(1..)) => self.has_new_input = true,
            Poll::Ready(_) => self.ended = true,
            Poll::Pending => self.pipeline.record_end(self.next_ticket()),
        }
        read.is_ready()
    }

    /// Reads until the input ends or fails, which returns true, or until the buffer is full, which returns false.
    fn poll_eof(&mut self, context: &mut Context<'_>) -> Poll<bool> {
        while self.buffer.len() < READ_BYTES_MAX {
            if !ready!(self.poll_read(context)).is_ok_and(|count| count > 0) {
                return Poll::Ready(true);
            }
        }
        Poll::Ready(false)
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
        let has_ended =
            unconstrained(poll_fn(|context| Poll::Ready(self.poll_eof(context)))).await == Poll::Ready(true);
        let has_new_input = self.buffer.len() > before;
        self.has_new_input |= has_new_input;
        let is_idle = !has_ended && self.buffer.len() < READ_BYTES_MAX;
        let was_idle = std::mem::replace(&mut self.pacing.was_idle, is_idle);
        // A full buffer counts as a constant backlog, however far the last read overshot.
        let waiting_bytes = self.buffer.len().min(READ_BYTES_MAX);
        self.pacing.is_shedding = self.pacing.throttle.sample(now_us, waiting_bytes, self.queue_bytes);
        has_ended && was_idle && !has_new_input
    }

    /// Returns `Ready` when the authentication deadline has passed. The deadline restarts after `RESET`.
    pub(super) fn poll_auth_deadline(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.session.authenticated {
            self.auth_deadline = None;
            return Poll::Pending;
        }
        let wait = self.server.options.stranger_wait;
        let auth_deadline = self.auth_deadline.get_or_insert_with(|| Box::pin(runtime::sleep(wait)));
        ready!(auth_deadline.as_mut().poll(context));
        tracing::debug!(peer = self.session.client.peer, "closing a RESP connection that did not authenticate in time");
        Poll::Ready(())
    }

    /// Writes and reads as much as the stream allows. Returns `Ready` on any progress, with true if all output was
    /// flushed.
    pub(super) fn poll_stream(&mut self, context: &mut Context<'_>) -> Poll<std::io::Result<bool>> {
        let mut progress = false;
        let mut wrote = false;
        while !self.out.is_empty() {
            match Pin::new(&mut self.stream).poll_write(context, &self.out)? {
                Poll::Ready(0) => return Poll::Ready(Err(std::io::ErrorKind::WriteZero.into())),
                Poll::Ready(count) => {
                    self.out.advance(count);
                    self.unflushed = true;
                    self.backpressure.record_transfer(count);
                    self.read_ahead.moved();
                    progress = true;
                }
                Poll::Pending => break,
            }
        }
        if self.out.is_empty() && self.unflushed {
            if Pin::new(&mut self.stream).poll_flush(context)?.is_ready() {
                self.unflushed = false;
                wrote = true;
                progress = true;
            }
            if self.out_peak > READ_BYTES_MAX {
                (self.out, self.out_peak) = (BytesMut::new(), 0);
                self.charge();
            }
        }
        let watches_eof =
            self.watches_eof && self.exclusive && self.buffer.len() < READ_BYTES_MAX && self.read_ahead.bytes() == 0;
        if !self.ended && !self.session.closing && (!self.blocked || watches_eof) && !self.backpressure.is_waiting() {
            match self.poll_read(context)? {
                Poll::Ready(0) => {
                    self.ended = true;
                    progress = true;
                }
                Poll::Ready(_) => (self.has_new_input, progress) = (true, true),
                Poll::Pending => {}
            }
        }
        // The client is not reading, so no command can start: buffer its input. Unauthenticated clients get no such
        // buffer.
        let stuck = self.blocked && !self.out.is_empty() && !progress;
        if stuck
            && self.session.authenticated
            && !self.session.closing
            && let Poll::Ready(result) =
                self.read_ahead.poll_fill(&mut self.stream, context, &self.backpressure.account)
        {
            match result? {
                Filled::Read(count) => self.backpressure.record_transfer(count),
                Filled::Overflow => self.begin_overflow(),
            }
            progress = true;
        }
        if progress { Poll::Ready(Ok(wrote)) } else { Poll::Pending }
    }

    pub(super) fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<std::io::Result<usize>> {
        // A large argument is read into one allocation that grows with the bytes received, not with the announced
        // length.
        let wanted = self.parser.wanted(self.buffer.len()).min(self.buffer.len().max(READ_BYTES_MAX));
        let spare = self.buffer.capacity() - self.buffer.len();
        if spare < wanted || spare < self.read_bytes / 2 {
            self.buffer.reserve(wanted.max(self.read_bytes));
        }
        let spare = self.buffer.capacity() - self.buffer.len();
        let count = {
            let read = pin!(self.stream.read_buf(&mut self.buffer));
            ready!(read.poll(context))?
        };
        self.backpressure.record_transfer(count);
        // Commands before authentication are short, so the read size does not grow for them.
        if count >= spare && self.read_bytes < READ_BYTES_MAX && self.session.authenticated {
            self.read_bytes *= 4;
        } else if count < self.read_bytes / 8 && self.read_bytes > READ_BYTES_MIN {
            self.read_bytes /= 2;
        }
        Poll::Ready(Ok(count))
    }
}
