//! Parses and plans the commands in the input buffer, and queues them until a limit is reached.

use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncWrite};

use super::jobs::{Action, Runnable};
use super::pipeline::{First, Role};
use super::state::{Connection, IN_FLIGHT_BYTES_MAX, Job, ReplyStyle, Run, Work};
use crate::api::backend::Backend;
use crate::api::resp::client_state::ReplyMode;
use crate::api::resp::cluster::{failover, redirect};
use crate::api::resp::dispatch::Resolved;
use crate::api::resp::keys::paged_read;
use crate::api::resp::limits::memory;
use crate::api::resp::plan::{Plan, RequestOptions, Shape, shape};
use crate::api::resp::protocol::frame::Frame;
use crate::api::resp::protocol::outcome::ErrorReply;
use crate::api::resp::pubsub;
use crate::api::resp::queue::Touched;
use crate::api::resp::unit::{Unit, may_compute_keys};

/// Maximum number of unanswered commands before authentication.
const UNAUTHENTICATED_PIPELINE_MAX: usize = 8;
/// Total size of queued commands above which no more are parsed. Writes to one key wait for each other while holding
/// their values.
const QUEUE_BYTES_MAX: usize = 32 << 20;

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    /// Starts the complete commands in the buffer until a limit is reached.
    pub(super) fn dispatch<B: Backend>(&mut self, backend: &B, started: &mut Vec<(u64, Work)>) {
        self.observer.tick();
        self.blocked = false;
        let (mut count, mut window, mut is_paced) = (0, None, false);
        let is_overflowing = !self.session.closing && self.reject_overflow();
        while !self.session.closing && !is_overflowing {
            if self.is_full() {
                self.blocked = true;
                break;
            }
            if let Some((resolved, style)) = self.held.take() {
                self.run_command(resolved, style, backend, started);
                count += 1;
                continue;
            }
            if self.must_pace(backend, &mut window) {
                (self.blocked, is_paced) = (true, true);
                break;
            }
            match self.parser.next(&mut self.buffer, self.session.authenticated) {
                Ok(Some(command)) => {
                    let queue_bytes = command.weight();
                    let mut style = ReplyStyle::new(self.session.version, self.is_silent(), queue_bytes);
                    style.role = Role::of_unresolved(&command);
                    let continues = !self.buffer.is_empty() || self.read_ahead.bytes() > 0;
                    self.pipeline.record_parsed(queue_bytes, self.queue.is_empty(), continues);
                    let has_waited = self.backpressure.end_command();
                    if !self.session.in_transaction {
                        self.backpressure.restart_deadline();
                    }
                    let resolved = match command.is_discarded() {
                        true => Err(memory::exhausted().into()),
                        false => self.transaction.resolve(command, &self.session, backend).map_err(ErrorReply::from),
                    };
                    if resolved.as_ref().is_ok_and(|resolved| self.runs_write(resolved)) {
                        style.role = Role::Write;
                    }
                    let has_waited = has_waited || style.role == Role::Write && self.awaits_fin();
                    match resolved {
                        // The client may have timed out and retried elsewhere. Check for that before running it.
                        Ok(resolved) if has_waited => {
                            self.held = Some((resolved, style));
                            (self.was_delayed, self.blocked) = (true, true);
                            break;
                        }
                        Ok(resolved) if !self.queue.is_empty() && self.must_wait(&resolved, style.role, backend) => {
                            self.held = Some((resolved, style));
                        }
                        Ok(resolved) => {
                            self.run_command(resolved, style, backend, started);
                            count += 1;
                        }
                        Err(refusal) => {
                            self.session.reply_mode.skipped();
                            self.transaction.note_refusal(&self.session);
                            self.answer(Err(refusal), style);
                        }
                    }
                }
                Ok(None) => {
                    self.pacing.record_drained();
                    if !self.read_ahead.give(&mut self.buffer) {
                        break;
                    }
                }
                Err(error) => {
                    let style = ReplyStyle::new(self.session.version, false, 0);
                    self.answer(Err(error.to_string().into()), style);
                    self.session.closing = true;
                }
            }
        }
        self.pacing.set_held(is_paced);
        if count > 0 {
            self.server.commands_total.fetch_add(count, Ordering::Relaxed);
            self.session.client.active_ms.store(backend.wall_ms(), Ordering::Relaxed);
        }
        if self.session.closing {
            self.buffer = BytesMut::new();
            self.read_ahead.clear();
        }
    }

    /// Returns true if a command may write now. A transaction only queues its commands until its `EXEC`.
    #[inline]
    fn runs_write(&self, resolved: &Resolved) -> bool {
        resolved.may_write() && (!self.session.in_transaction || resolved.name() == "exec")
    }

    /// Returns true if a command must wait for all earlier ones. Consecutive `PUBLISH` commands form one barrier, so that
    /// a pipeline does not pay a round trip between the nodes for each message.
    fn must_wait<B: Backend>(&mut self, resolved: &Resolved, role: Role, backend: &B) -> bool {
        if self.publishing.is_some() {
            return !pubsub::publishes(resolved.name());
        }
        let is_at_risk = |First { slot, consistency, is_serial }| {
            failover::may_be_unavailable(backend, slot, &consistency, is_serial)
        };
        // Later commands must know whether a watch has aborted a transaction that selects a database.
        let is_queued_select = self.session.in_transaction && resolved.name() == "select";
        resolved.is_barrier()
            || is_queued_select
            || may_compute_keys(resolved, &self.server)
            || role == Role::Write && self.pipeline.take_first().is_some_and(is_at_risk)
    }

    fn is_full(&self) -> bool {
        let pipeline_max = self.server.options.pipeline_max.max(1);
        let pipeline_max =
            if self.session.authenticated { pipeline_max } else { pipeline_max.min(UNAUTHENTICATED_PIPELINE_MAX) };
        // Later output would delay the confirmation of a blocking pop, whose element could then be put back although the
        // client has it. A pending flush must not block the connection, because no input is read ahead meanwhile.
        let is_delivering = !self.undelivered.is_empty() && (!self.out.is_empty() || !self.unflushed);
        self.exclusive
            || is_delivering
            || self.awaited.is_some()
            || self.announcing.is_some()
            || (self.held.is_some() && !self.queue.is_empty())
            || self.queue.len() >= pipeline_max
            || self.out.len() >= self.out_bytes_high()
            || self.queue_bytes >= QUEUE_BYTES_MAX
            || (!self.queue.is_empty() && self.queue.len().saturating_mul(self.reply_estimate) >= IN_FLIGHT_BYTES_MAX)
            || self.is_throttled()
    }

    /// Returns true if the next command must wait for a response to an earlier one. `window` caches the node's current
    /// limit of commands in flight per connection, so that the backend is asked once per pass over the input buffer.
    fn must_pace<B: Backend>(&self, backend: &B, window: &mut Option<usize>) -> bool {
        let in_flight = self.queue.unfinished();
        let has_choice = in_flight > 0 && !self.buffer.is_empty() && !self.pacing.is_shedding;
        has_choice
            && (self.pacing.read_credit == 0 || in_flight >= *window.get_or_insert_with(|| backend.pipeline_window()))
    }

    /// Returns true if dispatching can resume although there is no output to write.
    ///
    /// This happens when suppressed replies (`CLIENT REPLY`) leave the queue. No event would wake the task then: no
    /// response is due, and the stream is not read while commands are waiting. Rejecting an overflowed pipeline can
    /// always resume.
    pub(super) fn can_resume(&self) -> bool {
        self.blocked && (self.overflow.is_some() || (self.out.is_empty() && !self.is_full() && !self.pacing.is_held()))
    }

    pub(super) fn is_silent(&mut self) -> bool {
        match self.session.reply_mode {
            ReplyMode::On => false,
            ReplyMode::Off | ReplyMode::Skipping => true,
            ReplyMode::SkipNext => {
                self.session.reply_mode = ReplyMode::Skipping;
                true
            }
        }
    }

    fn run_command<B: Backend>(
        &mut self,
        resolved: Resolved,
        mut style: ReplyStyle,
        backend: &B,
        started: &mut Vec<(u64, Work)>,
    ) {
        let barrier = resolved.is_barrier();
        let is_range = matches!(resolved.name(), "xrange" | "xrevrange");
        let mut prepared = self.prepare(resolved, style.queue_bytes, backend);
        // Outside a unit only the encoder reads the reply, so the entries need no frames.
        if is_range && let Ok((Action::Run(Runnable::Plan(Plan::One(_, _, Shape::Plain(framing)))), _)) = &mut prepared
        {
            *framing = shape::pairs;
            style.lists_entries = true;
        }
        // `HELLO` replies in the version it selected, and `CLIENT REPLY` in the mode it selected.
        style.version = self.session.version;
        match self.session.reply_mode {
            ReplyMode::On => style.silent = false,
            // The command that selects `OFF` or `SKIP` gets no reply either.
            ReplyMode::Off | ReplyMode::SkipNext => style.silent = true,
            ReplyMode::Skipping => self.session.reply_mode.skipped(),
        }
        let (runnable, terms) = match prepared {
            Ok((Action::Run(runnable), terms)) => (runnable, terms),
            Ok((Action::Reply(reply), _)) => return self.answer(Ok(reply), style),
            Ok((Action::Pushed, _)) => return self.answer(Ok(Frame::OK), ReplyStyle { silent: true, ..style }),
            Ok((Action::Await(work), _)) => return self.awaited = Some((work, style)),
            Err(error) => return self.answer(Err(error), style),
        };
        style.slot = runnable.slot();
        if let Err(error) = self.admit(runnable.plan(), &style, backend) {
            return self.answer(Err(error), style);
        }
        self.exclusive = barrier && self.publishing.is_none();
        let (touched, run) = match runnable {
            Runnable::Plan(plan) => (plan.touched(), Run::Plan(plan)),
            Runnable::Unit(unit) => (unit.touched(), Run::Job(self.unit_job(unit, &mut style))),
            Runnable::Job(job) => (Touched::Many(Vec::new()), Run::Job(job)),
            Runnable::Blocking(job, wait, _) => {
                self.wait = Some(wait);
                (Touched::Many(Vec::new()), Run::Job(job))
            }
        };
        self.enqueue(run, touched, terms, style, started);
    }

    /// Refuses a command that this node or connection cannot run now. `plan` is set if the command consists of one.
    #[inline]
    fn admit<B: Backend>(&mut self, plan: Option<&Plan>, style: &ReplyStyle, backend: &B) -> Result<(), ErrorReply> {
        if plan.is_some_and(|plan| self.lacks_memory_for(plan)) {
            return Err(memory::exhausted().into());
        }
        // Only without a cluster port must a departed node infer from the slots whether its client follows a redirect.
        if self.server.options.cluster_port_offset == 0 {
            self.cluster_client.record_command(style.slot);
        }
        let offset = self.server.port_offset(&self.session.client);
        let refusal = redirect::for_client(backend, style.slot, offset, &self.cluster_client)
            .or_else(|| self.pipeline.refusal(self.next_ticket(), style.role))
            .or_else(|| {
                let slot = style.slot.filter(|_| offset > 0)?;
                redirect::for_outdated_map(backend, slot, offset, &mut self.cluster_client)
            })
            .or_else(|| self.pacing.shed_error().map(ErrorReply::from));
        if refusal.is_none() && matches!(plan, Some(Plan::One(_, op, _)) if op.is_read()) {
            self.pacing.record_read();
        }
        refusal.map_or(Ok(()), Err)
    }

    fn unit_job(&mut self, unit: Box<Unit>, style: &mut ReplyStyle) -> Job {
        style.is_serial = unit.has_serial_requests();
        if unit.is_barrier {
            // `WAIT` must allow for writes to computed keys, which a policy may also have made serial.
            style.is_serial |= style.slot.is_none();
            style.may_leave_slot = true;
        }
        self.exclusive = unit.is_barrier;
        style.queue_bytes += unit.queued_bytes;
        let (backend, server, client) = (self.backend.clone(), self.server.clone(), self.session.client.clone());
        Box::new(move |ticket, budget| unit.start(backend, server, client, ticket, budget))
    }

    /// Adds a command to the queue, behind the earlier commands on its keys.
    #[inline]
    fn enqueue(
        &mut self,
        run: Run,
        touched: Touched,
        terms: RequestOptions,
        style: ReplyStyle,
        started: &mut Vec<(u64, Work)>,
    ) {
        let (ticket, ReplyStyle { slot, is_serial, role, .. }) = (self.next_ticket(), style);
        self.pipeline.record_queued(
            ticket,
            role,
            slot.map(|slot| First { slot, consistency: terms.consistency, is_serial }),
        );
        self.queue_bytes += style.queue_bytes;
        let is_single = matches!(&run, Run::Plan(Plan::One(_, op, _)) if !paged_read::is_whole(op));
        let scope = self.observer.enqueue(ticket, !is_single);
        started.extend(self.queue.push_work(Work { run, terms, style, scope }, touched));
    }

    /// Polls the pending login or change to users. Returns `Ready` once it has finished and its reply is queued.
    pub(super) fn poll_awaited(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let Some((work, _)) = &mut self.awaited else { return Poll::Pending };
        let finish = ready!(work.as_mut().poll(context));
        if let Some((_, mut style)) = self.awaited.take() {
            let answer = finish(&mut self.session);
            style.version = self.session.version;
            self.answer(answer, style);
        }
        Poll::Ready(())
    }
}
