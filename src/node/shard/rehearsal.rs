//! Finds the reads that an input needs, and passes them to `replica::rehearsal`.
//!
//! An input with several keys rehearses each of them, so that one round finds the missing rows of all.

use super::Shard;
use super::dispatch::requested_abridgement;
use crate::data::clock::Now;
use crate::data::id::Partition;
use crate::data::op::{Key, Op, Request};
use crate::data::step::StepRole;
use crate::node::event::Event;
use crate::node::repair::pulls::row_page_bytes;
use crate::node::replica::sync::digest::piece_extent;
use crate::node::replica::sync::row_digests::compared_extent;
use crate::node::replica::{Overlay, Replica};
use crate::node::types::needs::{Handling, OwnRows};
use crate::node::types::walk::WalkLimits;
use crate::storage::StoreError;
use crate::wire::control::HandoverBody;
use crate::wire::message::{Body, STEP_ROWS};
use crate::wire::serial::{SerialBody, Task};
use crate::wire::shard_message::Message;

impl Shard {
    pub(crate) fn rehearse_event(&mut self, now: Now, event: &Event, overlay: &Overlay) -> Result<(), StoreError> {
        match event {
            Event::Request(call) => self.rehearse_request(now, &call.request, overlay),
            Event::Peer(received) => self.rehearse_message(now, &received.message, overlay),
            Event::Scan { scan, .. } => self.rehearse_scan(now, scan, overlay),
            Event::OwnPage(page) => self.rehearse_scan(now, &page.scan, overlay),
            _ => Ok(()),
        }
    }

    pub(crate) fn rehearse_request(
        &mut self,
        now: Now,
        request: &Request,
        overlay: &Overlay,
    ) -> Result<(), StoreError> {
        if request.check_form().is_err() {
            return Ok(());
        }
        let Some(bundle) = request.bundle() else {
            return self.rehearse_op(now, &request.key, (&request.op, request.step_role), overlay);
        };
        // A script's commands are unknown, so only the strings and the first rows of its keys are read.
        let get = Op::Get;
        let ops = bundle.work.commands().iter().map(|command| &command.op).chain(std::iter::repeat(&get));
        let commands = bundle.work.keys().zip(ops);
        all(commands.map(|(key, op)| self.rehearse_op(now, key, (op, None), overlay)))
    }

    fn rehearse_op(
        &mut self,
        now: Now,
        key: &Key,
        (op, role): (&Op, Option<StepRole>),
        overlay: &Overlay,
    ) -> Result<(), StoreError> {
        let deleted_max = if role == Some(StepRole::Whole) { STEP_ROWS } else { self.options.entries_max };
        let (operation, limits) = (op.operation(), (WalkLimits::of(&self.options), deleted_max));
        if operation.check(&self.options).is_err() {
            return Ok(());
        }
        let (needs, entries_max) = (operation.needs(), self.options.entries_max);
        if let (Handling::Counts, OwnRows::Of(own)) = (needs.handling, needs.rows)
            && self.view.is_owner(self.replica.partition_of(key), self.options.me)
            && self.replica.counting_once(None, |it| it.rehearse_count(overlay, now, (key, own), entries_max))?
        {
            return Ok(());
        }
        let rows = self
            .replica
            .counting_once(Some(key), |replica| replica.rehearse_operation(overlay, now, (key, operation), limits));
        if needs.is_read() {
            rows
        } else {
            rows.and(self.replica.rehearse_log_entry(overlay, key, self.replica.incarnation))
        }
    }

    pub(crate) fn rehearse_message(
        &mut self,
        now: Now,
        message: &Message,
        overlay: &Overlay,
    ) -> Result<(), StoreError> {
        if let Some(request) = Self::request_in(message) {
            return self.rehearse_request(now, request, overlay);
        }
        if let Message::Handover(handover) = message {
            let after = match &handover.body {
                HandoverBody::CompareRows(digests) => Some(&digests.after),
                HandoverBody::DifferingRows(page) => page.after.as_ref(),
                _ => return Ok(()),
            };
            return overlay.expect([compared_extent(handover.partition, after, row_page_bytes(&self.options))]);
        }
        let singles = message.singles();
        let bodies = singles.iter().map(|single| (single.partition, &single.body));
        let own = message.data_bodies().iter().filter(|_| singles.is_empty()).map(|body| (message.partition(), body));
        all(bodies.chain(own).map(|(partition, body)| self.rehearse_body(now, partition, body, overlay)))
    }

    /// Returns the request that a message forwards. The step of a serial unit must not wait, because the unit blocks its partition.
    pub(crate) fn request_in(message: &Message) -> Option<&Request> {
        match message.serial().and_then(SerialBody::forwarded).map(|command| &command.task) {
            Some(Task::Single(call)) => Some(&call.request),
            Some(_) => None,
            None => message.forwarded(),
        }
    }

    pub(crate) fn rehearse_body(
        &mut self,
        now: Now,
        partition: Partition,
        body: &Body,
        overlay: &Overlay,
    ) -> Result<(), StoreError> {
        if partition.0 >= self.view.layout.partitions {
            return Ok(());
        } else if let Body::Scan { scan, .. } = body {
            return self.rehearse_scan(now, scan, overlay);
        }
        let (page_bytes, message_bytes_max) = (self.options.page_bytes, self.options.message_bytes_max);
        let sync_bytes = row_page_bytes(&self.options);
        let read_key = if let Body::Read { key, .. } = body { Some(key) } else { None };
        self.replica.counting_once(read_key, |replica| match body {
            Body::Compare { from, .. } => overlay.expect([piece_extent(partition, from)]),
            Body::SyncPull { after } => overlay.expect([Replica::page_extent(partition, after.as_ref(), sync_bytes)]),
            Body::SyncPage { after, .. } => overlay.expect([compared_extent(partition, after.as_ref(), sync_bytes)]),
            Body::Read { key, scope, shortcut, op_id, .. } => {
                replica.rehearse_read(overlay, (key, scope), requested_abridgement(*shortcut), *op_id)
            }
            Body::Replicate { delta, .. } => replica.rehearse_delta(overlay, delta),
            Body::Repair { key, rows, .. } => replica.rehearse_changes(overlay, key, rows.iter().map(|row| &row.path)),
            Body::Pull { have } if replica.loaded(partition).is_some() => {
                replica.log_page(overlay, partition, have, page_bytes, message_bytes_max).map(drop)
            }
            Body::PullReply { entries, .. } => all(entries
                .rows()
                .map(|(key, rows)| replica.rehearse_changes(overlay, key, rows.iter().map(|it| &it.0)))),
            _ => Ok(()),
        })
    }
}

/// Runs every rehearsal, even after one has missed a row.
fn all(rehearsals: impl Iterator<Item = Result<(), StoreError>>) -> Result<(), StoreError> {
    rehearsals.reduce(Result::and).unwrap_or(Ok(()))
}
