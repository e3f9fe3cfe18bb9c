//! Connects transactions, scripts and commands with guarantees (see `unit`) to the connection's queue.

use tokio::io::{AsyncRead, AsyncWrite};

use super::jobs::Extra;
use super::state::{Connection, Job, ReplyStyle, Work};
use crate::api::backend::Backend;
use crate::api::resp::dispatch::{Prepared, Resolved};
use crate::api::resp::error::{self, Refusal};
use crate::api::resp::frame::Frame;
use crate::api::resp::memory::{self, Threshold};
use crate::api::resp::plan::{Plan, RequestOptions};
use crate::api::resp::redirect;
use crate::api::resp::unit::transaction::Dispatched;
use crate::api::resp::unit::{Unit, may_compute_keys};

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    /// Returns true if a command must wait for all earlier commands of the connection.
    pub(super) fn runs_alone(&self, resolved: &Resolved) -> bool {
        // Later commands must know whether a watch has aborted a transaction that selects a database.
        let is_queued_select = self.session.in_transaction && resolved.name() == "select";
        resolved.is_barrier() || is_queued_select || may_compute_keys(resolved, &self.server)
    }

    /// Queues a command of `bytes` bytes in the open transaction, or prepares a unit to run.
    pub(super) fn prepare_unit<B: Backend>(
        &mut self,
        resolved: Resolved,
        bytes: usize,
        backend: &B,
    ) -> (Result<Prepared, Refusal>, Extra) {
        let (terms, is_queued) = (resolved.terms, self.session.in_transaction && resolved.name() != "exec");
        if is_queued && !self.backpressure.account.allows(self.transaction.bytes() + bytes, Threshold::Reject) {
            self.transaction.note_refusal(&self.session);
            return (Err(memory::exhausted().into()), Extra::None);
        }
        let now = |reply: Frame| Ok(Prepared { plan: Plan::Now(reply), terms });
        match self.transaction.dispatch(resolved, bytes, &mut self.session, &self.server, backend) {
            Ok(Dispatched::Reply(reply)) => (now(reply), Extra::None),
            Ok(Dispatched::Unit(unit)) => (now(Frame::Null), Extra::Unit(unit, terms)),
            Err(refusal) => (Err(refusal), Extra::None),
        }
    }

    /// Adds a unit to the queue, behind the earlier commands on its keys.
    pub(super) fn queue_unit<B: Backend>(
        &mut self,
        unit: Box<Unit>,
        terms: RequestOptions,
        mut style: ReplyStyle,
        backend: &B,
        started: &mut Vec<(u64, Work)>,
    ) {
        if unit.plan().is_some_and(|plan| self.lacks_memory_for(plan)) {
            return self.answer(error::frame(&memory::exhausted()), style);
        }
        style.slot = unit.plan().map_or_else(|| unit.slot(), redirect::slot_of);
        style.is_serial = unit.has_serial_requests();
        self.cluster_client.record_command(style.slot);
        let shed = || self.pacing.shed_error().map(|error| error::frame(&error));
        if let Some(refusal) = redirect::for_client(backend, style.slot, &self.cluster_client).or_else(shed) {
            return self.answer(refusal, style);
        }
        if matches!(unit.plan(), Some(Plan::One(_, op, _)) if op.is_read()) {
            self.pacing.record_read();
        }
        if unit.is_barrier {
            // `WAIT` must allow for writes to computed keys, which a policy may also have made serial.
            style.is_serial |= style.slot.take().is_none();
        }
        self.exclusive = unit.is_barrier;
        style.queue_bytes += unit.queued_bytes;
        self.queue_bytes += style.queue_bytes;
        let (touched, backend, server) = (unit.touched(), backend.clone(), self.server.clone());
        let client = self.session.client.clone();
        let job: Job = Box::new(move |ticket, _, budget| unit.start(backend, server, client, ticket, budget));
        let scope = self.observer.enqueue(self.next_ticket(), true);
        let work = Work { plan: Plan::Now(Frame::Null), terms, style, job: Some(job), scope };
        started.extend(self.queue.push_work(work, touched));
    }
}
