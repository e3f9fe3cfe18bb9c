//! Records the results of commands in the queue, and encodes them in command order.

use tokio::io::{AsyncRead, AsyncWrite};

use super::in_flight::RequestTag;
use super::state::{Connection, Finished, QueuedReply, READ_BYTES_MAX, ReplyStyle, Work};
use crate::api::backend::Backend;
use crate::api::resp::execute::Done;
use crate::api::resp::frame::{Frame, Version};
use crate::api::resp::mailbox::{Delivered, PendingReply};
use crate::api::resp::memory::Threshold;
use crate::api::resp::plan::Plan;
use crate::api::resp::{failover, redirect};
use crate::host::reply::reply_bytes;
use crate::host::telemetry::Phases;

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    /// Queues a reply that needed no request.
    pub(super) fn answer(&mut self, frame: Frame, mut style: ReplyStyle) {
        self.observer.answer(&frame);
        let bytes = frame.weight();
        let (frame, bytes) = self.limit_reply(frame, bytes, true);
        style.queue_bytes = bytes;
        self.queue_bytes += bytes;
        self.queue.push_answer(QueuedReply { frame, style, receipt: None, mutation: false, bytes: 0 });
    }

    /// Handles the response to a single-request command.
    pub(super) fn receive<B: Backend>(
        &mut self,
        delivered: Delivered<RequestTag>,
        backend: &B,
        started: &mut Vec<(u64, Work)>,
    ) {
        let (PendingReply { ticket, shape, style: RequestTag { style, read, phases }, mutation }, response) = delivered;
        let response = response.unwrap_or_else(|| backend.lost(mutation));
        if let Some(group) = self.groups.remove(&ticket) {
            return self.finish_group(group, (ticket, shape, style), response, phases, started);
        }
        let bytes = response.result.as_ref().map_or(0, reply_bytes);
        if let Some((key, op, terms)) = read
            && ticket != self.queue.first_ticket()
            && !self.can_hold(bytes, Threshold::Throttle)
        {
            // The command stays unfinished, so later writes to its key still wait for it.
            self.reply_estimate = self.reply_estimate.max(bytes);
            self.deferred
                .insert(ticket, Work { plan: Plan::One(key, op, shape), terms, style, job: None, scope: None });
            return;
        }
        let done = Done { ticket, frame: shape.frame(response.result), receipt: Some((response.receipt, 1)), mutation };
        self.finish(Finished { done, style }, phases, started);
    }

    /// Returns a read that must run again because its large result was dropped for lack of memory. Returns `None` until
    /// such a read is the oldest command in the queue and the unsent output is below its limit.
    pub(super) fn next_deferred(&mut self) -> Option<(u64, Work)> {
        if self.out.len() >= self.out_bytes_high() {
            return None;
        }
        self.deferred.remove_entry(&self.queue.first_ticket())
    }

    /// Records a finished command and appends the commands that it unblocks to `started`.
    pub(super) fn finish(&mut self, mut finished: Finished, phases: Phases, started: &mut Vec<(u64, Work)>) {
        self.finish_wait(finished.done.ticket, &mut finished.style);
        self.observer.finish(&finished.done, phases);
        let Finished { done: Done { ticket, frame, receipt, mutation }, style } = finished;
        self.pacing.record_response();
        let weight = frame.weight();
        self.reply_estimate = weight.max(self.reply_estimate - self.reply_estimate / 8);
        let is_next = ticket == self.queue.first_ticket();
        let (frame, bytes) = if mutation { (frame, weight) } else { self.limit_reply(frame, weight, is_next) };
        self.reply_bytes += bytes;
        // Charge a large reply now, so that it counts against the other replies of this batch.
        if bytes > READ_BYTES_MAX {
            self.charge();
        }
        let answer = QueuedReply { frame, style, receipt, mutation, bytes };
        self.queue.finish(ticket, answer, |ticket, work| started.push((ticket, work)));
        // A barrier command is alone in the queue, so any finished command ends the barrier.
        self.exclusive = false;
    }

    /// Encodes the finished replies at the front of the queue into the output buffer.
    pub(super) fn encode_replies<B: Backend>(&mut self, backend: &B) {
        let mut has_written = false;
        self.encode_pushes(self.out_bytes_high());
        while self.out.len() < self.out_bytes_high() {
            let Some(mut answer) = self.queue.pop() else {
                let Some(error) = self.next_overflow_error() else { break };
                self.encode(error, self.session.version, backend);
                continue;
            };
            self.queue_bytes -= answer.style.queue_bytes;
            self.reply_bytes -= answer.bytes;
            if let Some((receipt, count)) = answer.receipt {
                if answer.mutation {
                    // The receipt of a degraded read may hide a write with fewer acknowledgements.
                    let is_uncertain = count > 1 && receipt.is_degraded();
                    self.session.reached.note(if is_uncertain { receipt.owners().min(1) } else { receipt.acks.len() });
                    self.recent_writes.note(answer.style.slot.filter(|_| count == 1), &receipt);
                    if answer.style.is_serial {
                        self.recent_writes.note_serial();
                    }
                }
                self.session.client.state.guarantees.record_receipt(self.queue.first_ticket() - 1);
                self.session.receipt = Some((receipt, count));
            }
            answer.frame = redirect::replace_refusal(backend, answer.style.slot, answer.frame);
            let is_unavailable = matches!(&answer.frame, Frame::Error(text) if failover::is_unavailable(text));
            has_written |= answer.mutation && !is_unavailable;
            if is_unavailable && !has_written && self.should_fail_over(backend) {
                tracing::debug!(
                    peer = self.session.client.peer,
                    "closing a cluster client's connection: node is cut off"
                );
                self.session.closing = true;
            } else if !answer.style.silent {
                self.encode(answer.frame, answer.style.version, backend);
            }
        }
        if has_written {
            self.cluster_client.record_write(backend.wall_ms());
        }
        self.out_peak = self.out_peak.max(self.out.len());
    }

    /// Appends a reply to the output buffer. With `resp.retry_prefixes`, errors may get `TRYAGAIN` or `CLUSTERDOWN`.
    fn encode<B: Backend>(&mut self, mut frame: Frame, version: Version, backend: &B) {
        if let Frame::Error(text) = &mut frame
            && self.server.settings.retry_prefixes
            && let Some(prefix) = failover::retry_prefix(text, || self.server.is_cut_off(backend))
        {
            *text = format!("{prefix} {text}").into();
        }
        frame.encode(version, &mut self.out);
    }

    /// Returns true if the connection should be closed in place of the "unavailable" error that was just dequeued.
    ///
    /// No other command may be queued, because the client would not learn whether it was applied. The session must have
    /// the default consistency and timeout, because an automatic reconnect would silently lose any other setting.
    fn should_fail_over<B: Backend>(&mut self, backend: &B) -> bool {
        let defaults = &self.server.options;
        !self.server.settings.retry_prefixes
            && self.queue.is_empty()
            && self.overflow.is_none()
            && (self.session.consistency, self.session.timeout_ms) == (defaults.consistency, defaults.timeout_ms)
            && !self.session.client.state.guarantees.would_be_lost()
            && self.server.is_cut_off(backend)
            && self.cluster_client.record_rejection(backend, &self.session.client)
    }
}
