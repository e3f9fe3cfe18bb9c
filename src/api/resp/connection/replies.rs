//! Records the results of commands in the queue, and encodes them in command order.

use tokio::io::{AsyncRead, AsyncWrite};

use super::in_flight::RequestTag;
use super::pipeline::{Role, without_invitation};
use super::state::{Connection, Finished, QueuedReply, READ_BYTES_MAX, ReplyStyle, Run, Work};
use crate::api::backend::Backend;
use crate::api::resp::cluster::{failover, redirect};
use crate::api::resp::limits::memory::Threshold;
use crate::api::resp::mailbox::{Delivered, PendingReply};
use crate::api::resp::plan::Plan;
use crate::api::resp::protocol::frame::Frame;
use crate::api::resp::protocol::outcome::{self, Answer, ErrorReply, Outcome};
use crate::api::resp::stream::syntax::encode_entries;
use crate::host::clock;
use crate::host::reply::reply_bytes;
use crate::host::telemetry::Phases;
use crate::node::injected_bugs::InjectedBug;

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    /// Queues a reply that needed no request.
    pub(super) fn answer(&mut self, answer: Answer, mut style: ReplyStyle) {
        self.observer.answer(&answer);
        let (ticket, bytes) = (self.next_ticket(), outcome::weight(&answer));
        let (answer, bytes) = self.limit_reply(answer, bytes, true);
        if answer.is_err() {
            self.record_refusal(style.role);
        }
        self.pipeline.record_queued(ticket, style.role, None);
        self.record_result(ticket, &answer, &style);
        style.queue_bytes = bytes;
        self.queue_bytes += bytes;
        self.queue.push_answer(QueuedReply { outcome: Outcome::local(answer), style, bytes: 0 });
    }

    /// Records that a command was refused before it ran. If that was a `WATCH`, the next `EXEC` must not run unguarded.
    pub(super) fn record_refusal(&self, role: Role) {
        if role == Role::Watch {
            self.session.client.state.guarantees.watches().record_refusal();
        }
    }

    #[inline]
    fn record_result(&mut self, ticket: u64, answer: &Answer, style: &ReplyStyle) {
        if self.injected_bug == InjectedBug::PipelinesGoOn {
            return;
        }
        self.pipeline.record_result(style.role, answer);
        if let Err(error) = answer
            && !style.silent
            && failover::invites_resend(error, &self.server.options)
        {
            self.pipeline.record_invitation(ticket, error, clock::mono_us());
        }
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
            self.deferred.insert(ticket, Work { run: Run::Plan(Plan::One(key, op, shape)), terms, style, scope: None });
            return;
        }
        let outcome = Outcome { answer: shape.answer(response.result), receipt: Some((response.receipt, 1)), mutation };
        self.finish(Finished { ticket, outcome, style }, phases, started);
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
    pub(super) fn finish(&mut self, finished: Finished, phases: Phases, started: &mut Vec<(u64, Work)>) {
        let Finished { ticket, mut outcome, mut style } = finished;
        self.finish_wait(ticket, &outcome.answer, &mut style);
        self.observer.finish(ticket, &outcome, phases);
        self.pacing.record_response();
        let mut bytes = outcome::weight(&outcome.answer);
        self.reply_estimate = bytes.max(self.reply_estimate - self.reply_estimate / 8);
        if !outcome.mutation {
            (outcome.answer, bytes) = self.limit_reply(outcome.answer, bytes, ticket == self.queue.first_ticket());
        }
        self.record_result(ticket, &outcome.answer, &style);
        self.reply_bytes += bytes;
        // Charge a large reply now, so that it counts against the other replies of this batch.
        if bytes > READ_BYTES_MAX {
            self.charge();
        }
        self.queue.finish(ticket, QueuedReply { outcome, style, bytes }, |ticket, work| started.push((ticket, work)));
        // A barrier command is alone in the queue, so any finished command ends the barrier.
        self.exclusive = false;
    }

    /// Encodes the finished replies at the front of the queue into the output buffer.
    pub(super) fn encode_replies<B: Backend>(&mut self, backend: &B) {
        let mut has_written = false;
        self.encode_pushes(self.out_bytes_high());
        while self.out.len() < self.out_bytes_high() && !self.pipeline.holds_replies() {
            let ticket = self.queue.first_ticket();
            let Some(QueuedReply { outcome: Outcome { answer, receipt, mutation }, style, bytes }) = self.queue.pop()
            else {
                let Some(error) = self.next_overflow_error() else { break };
                self.error_frame(error, backend).encode(self.session.version, &mut self.out);
                continue;
            };
            self.queue_bytes -= style.queue_bytes;
            self.reply_bytes -= bytes;
            let only_slot = style.slot.filter(|_| !style.may_leave_slot);
            if let Some((receipt, count)) = receipt {
                if mutation {
                    // The receipt of a degraded read may hide a write with fewer acknowledgements.
                    let is_uncertain = count > 1 && receipt.is_degraded();
                    self.session.reached.note(if is_uncertain { receipt.owners().min(1) } else { receipt.acks.len() });
                    self.recent_writes.note(only_slot.filter(|_| count == 1), &receipt);
                    if style.is_serial {
                        self.recent_writes.note_serial();
                    }
                }
                self.session.client.state.guarantees.record_receipt(ticket);
                self.session.receipt = Some((receipt, count));
            }
            let offset = self.server.port_offset(&self.session.client);
            let mut answer = answer.map_err(|error| redirect::replace_refusal(backend, only_slot, offset, error));
            let is_unavailable = answer.as_ref().is_err_and(failover::is_unavailable);
            has_written |= mutation && !is_unavailable;
            let forbids_resend = answer.is_err() && self.pipeline.forbids_resend(ticket);
            let fails_over = is_unavailable
                && !has_written
                && !self.pipeline.has_written()
                && self.should_fail_over(style.slot, backend);
            if is_unavailable && self.server.is_cut_off(backend) {
                self.server.referrals.record(&self.session.client, style.slot, fails_over, backend.wall_ms());
                // Some libraries send their whole pipeline to the node that a `MOVED` names, which knows no watch or level.
                let slot = style.slot.filter(|_| offset > 0 && !forbids_resend && self.has_default_session());
                if let Some(moved) = slot.and_then(|slot| redirect::to_other_side(backend, slot, offset)) {
                    answer = Err(moved);
                }
            }
            if fails_over {
                tracing::debug!(peer = self.session.client.peer, "closing a client's connection: node is cut off");
                self.session.closing = true;
            } else if !style.silent {
                let frame = answer.unwrap_or_else(|error| match forbids_resend {
                    true => Frame::Error(without_invitation(error).text),
                    false => self.error_frame(error, backend),
                });
                match frame {
                    Frame::Pairs(entries) if style.lists_entries => encode_entries(entries, &mut self.out),
                    frame => frame.encode(style.version, &mut self.out),
                }
            }
        }
        if has_written {
            self.cluster_client.record_write(backend.wall_ms());
        }
        self.out_peak = self.out_peak.max(self.out.len());
    }

    /// Returns the reply for an error. With `resp.retry_prefixes`, it may get `TRYAGAIN` or `CLUSTERDOWN`.
    fn error_frame<B: Backend>(&self, mut error: ErrorReply, backend: &B) -> Frame {
        if let Some(text) = backend.as_handle().and_then(|node| node.reworded(&error.text)) {
            error.text = text.into();
        }
        Frame::Error(failover::with_retry_prefix(error, &self.server.options, || self.server.is_cut_off(backend)).text)
    }

    /// Returns true if the connection should be closed in place of the "unavailable" error that was just dequeued.
    ///
    /// No other command may be queued, because the client would not learn whether it was applied.
    fn should_fail_over<B: Backend>(&self, slot: Option<u16>, backend: &B) -> bool {
        // On the cluster port, a command with a slot gets `MOVED` instead.
        let is_on_cluster_port = self.session.client.is_on_cluster_port();
        let needs_closing = if is_on_cluster_port { slot.is_none() } else { self.server.broker.discovery.is_used() };
        needs_closing
            && !self.server.options.retry_prefixes
            && self.queue.is_empty()
            && self.overflow.is_none()
            && self.has_default_session()
            && self.server.is_cut_off(backend)
            && self.cluster_client.is_quiet(backend.wall_ms())
    }
}
