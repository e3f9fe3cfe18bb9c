//! The connection's side of a blocking command: it notices that the client has left, and confirms written replies.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::oneshot;

use super::state::{Connection, Job, ReplyStyle, Wait};
use crate::api::resp::blocking::Waiter;
use crate::api::resp::dispatch::Resolved;
use crate::api::resp::flags::ISOLATED;
use crate::api::resp::limits::memory::Threshold;
use crate::api::resp::protocol::frame::Frame;
use crate::api::resp::protocol::outcome::{Answer, ErrorReply, Outcome};
use crate::api::resp::task::Awaited;
use crate::api::resp::unit::transaction::single;
use crate::host::member::Member;
use crate::host::runtime;
use crate::host::telemetry::in_current_scope;

/// The most input that may follow a command while it blocks. The connection must read all input to see its end.
const BACKLOG_BYTES_MAX: usize = 16 << 20;
const BACKLOG: &str = "too much input is pipelined behind this blocking command; it has taken no element";

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    /// Returns the job of a blocking command that its handler has accepted, and the state to keep while the job runs.
    pub(super) fn blocking_job(
        &mut self,
        resolved: Resolved,
        awaited: Awaited,
        node: Arc<dyn Member>,
    ) -> Result<(Job, Wait), ErrorReply> {
        if resolved.command.has(ISOLATED) {
            // A move that can never run, such as a serial one across slots, must fail before it waits.
            single(&resolved, &mut self.session, &self.server, &self.backend)?;
        }
        let (waiter, confirm) =
            Waiter::new(resolved, &awaited, &self.session, self.server.clone(), self.backend.clone(), node.clone())?;
        let wait =
            Wait { confirm: Some(confirm), is_serial: waiter.is_serial(), keys: Box::new(waiter.awaited_keys()) };
        let job: Job = Box::new(move |ticket, budget| {
            let (reply, done) = oneshot::channel();
            runtime::spawn(in_current_scope(waiter.run(awaited, ticket, budget, reply)));
            Box::pin(async move {
                done.await.unwrap_or_else(|_| {
                    let answer = node.lost(true).result.map(|_| Frame::NullArray).map_err(ErrorReply::from);
                    Outcome { answer, receipt: None, mutation: true }
                })
            })
        });
        Ok((job, wait))
    }

    /// Reads ahead while a command blocks, and cancels the command if the client has left. It must run before the command's
    /// result is collected.
    ///
    /// A closing connection ends only the command's sleep. An attempt that has begun may have taken elements or entries, so
    /// the client still gets its result.
    pub(super) fn poll_wait(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.wait.as_ref().is_none_or(|wait| wait.confirm.is_none()) {
            return Poll::Pending;
        }
        if self.session.closing {
            self.session.client.state.blocked.end(Ok(Frame::NullArray));
        }
        while !self.ended {
            let bytes = self.buffer.len();
            if bytes >= BACKLOG_BYTES_MAX || !self.backpressure.account.allows(bytes, Threshold::Throttle) {
                self.session.client.state.blocked.end(Err(ErrorReply::overloaded(BACKLOG)));
                return Poll::Pending;
            }
            if !self.read_ahead.give(&mut self.buffer) {
                self.ended = !ready!(self.poll_read(context)).is_ok_and(|count| count > 0);
                self.has_new_input = true;
            }
            self.charge();
        }
        self.session.closing = true;
        self.wait.iter_mut().for_each(|wait| wait.confirm = None);
        Poll::Ready(())
    }

    /// Records that the command with this ticket has finished, in case it was blocking. As in Redis, a closing
    /// connection sends no reply to a command that has taken nothing.
    #[inline]
    pub(super) fn finish_wait(&mut self, ticket: u64, answer: &Answer, style: &mut ReplyStyle) {
        let Some(Wait { confirm, is_serial, .. }) = self.wait.take() else { return };
        self.observer.restart(self.session.client.state.blocked.resumed_us.load(Ordering::Relaxed));
        style.silent |= confirm.is_none() || self.session.closing && matches!(answer, Ok(Frame::NullArray));
        style.is_serial = is_serial;
        self.undelivered.extend(confirm.map(|confirm| (ticket, confirm)));
    }

    /// Confirms the replies of blocking commands that have been written to the stream.
    #[inline]
    pub(super) fn confirm_deliveries(&mut self) {
        if !self.undelivered.is_empty() && self.out.is_empty() && !self.unflushed {
            let first_queued = self.queue.first_ticket();
            for (_, confirm) in self.undelivered.extract_if(.., |(ticket, _)| *ticket < first_queued) {
                // A command that took no element does not wait for this.
                let _ = confirm.send(());
            }
        }
    }
}
