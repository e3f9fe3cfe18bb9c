//! The sender's side of a snapshot transfer: pins a snapshot of the store and serves its chunks on request.

use super::jobs::{Job, Read};
use crate::data::id::{NodeId, Partition};
use crate::node::context::ShardContext;
use crate::node::injected_bugs::InjectedBug;
use crate::node::repair::Repair;
use crate::node::replica::sync::snapshot::Head;
use crate::storage::{SharedStorage, StoreError};
use crate::wire::control::HandoverBody;
use crate::wire::message::Ticket;
use crate::wire::snapshot::{Cursor, SnapshotBody};

/// The most snapshots that a shard keeps open for peers. Requests for more are ignored, and the peers repeat them.
const PINNED_MAX: usize = 1_024;
/// A snapshot is released if no chunk was asked for in this time, because it keeps overwritten data on disk.
const IDLE_US: u64 = 120_000_000;

/// A snapshot that a peer is reading.
pub(super) struct Pinned {
    pub partition: Partition,
    /// Distinguishes this snapshot from others of the same transfer: a duplicate first request can open a second one.
    id: u64,
    store: SharedStorage,
    used_us: u64,
    /// True while the worker thread reads a chunk. A repeated request for a chunk is ignored meanwhile.
    is_reading: bool,
}

impl Repair {
    /// Queues a job that reads the chunk that a peer requests. A transfer's first request opens a snapshot of the
    /// store's committed state, from which the worker thread reads both the causal context and the rows.
    pub(super) fn serve_chunk(
        &mut self,
        cx: &mut ShardContext,
        (to, partition, ticket): (NodeId, Partition, Ticket),
        from: Option<Cursor>,
    ) {
        let (planted, pinned) = (cx.options.planted, &mut self.snapshots.pinned);
        let pins_again = planted == InjectedBug::ResumedOnNewSnapshot;
        if from.is_none() && !pinned.contains_key(&(to, ticket)) || pins_again {
            if pinned.len() >= PINNED_MAX {
                return;
            }
            let id = from.as_ref().map_or(cx.tickets.issue(), |cursor| cursor.snapshot);
            let pin = |store| ((to, ticket), Pinned { partition, id, store, used_us: 0, is_reading: false });
            pinned.extend(cx.overlay.store().snapshot().map(pin));
        }
        let is_asked =
            |one: &&mut Pinned| one.partition == partition && from.as_ref().is_none_or(|at| at.snapshot == one.id);
        let Some(pinned) = pinned.get_mut(&(to, ticket)).filter(is_asked) else {
            return cx.out.send_handover(to, partition, ticket, HandoverBody::Snapshot(SnapshotBody::Declined));
        };
        pinned.used_us = cx.now.mono_us;
        if !std::mem::replace(&mut pinned.is_reading, true) {
            let (store, id, bytes_max) = (pinned.store.clone(), pinned.id, cx.options.page_bytes);
            let read = Read { to, partition, ticket, store, id, from, bytes_max, planted };
            self.snapshots.jobs.push(Job::Read(Box::new(read)));
        }
    }

    /// Sends the chunk that the worker has read, and releases the snapshot after its last one.
    pub(super) fn send_chunk(
        &mut self,
        cx: &mut ShardContext,
        to: NodeId,
        partition: Partition,
        ticket: Ticket,
        mut body: SnapshotBody,
    ) -> Result<(), StoreError> {
        let Some(pinned) = self.snapshots.pinned.get_mut(&(to, ticket)) else { return Ok(()) };
        pinned.is_reading = false;
        if !matches!(&body, SnapshotBody::Chunk(chunk) if chunk.next.is_some()) {
            self.snapshots.pinned.remove(&(to, ticket));
        }
        if let SnapshotBody::Chunk(chunk) = &mut body
            && chunk.head.is_some()
            && cx.options.planted == InjectedBug::SnapshotContextLate
        {
            chunk.head = Head::read(cx.overlay.store(), partition, InjectedBug::None)?.map(|head| head.encode());
        }
        cx.out.send_handover(to, partition, ticket, HandoverBody::Snapshot(body));
        Ok(())
    }

    pub fn close_idle_snapshots(&mut self, cx: &mut ShardContext) {
        self.snapshots.pinned.retain(|_, pinned| cx.now.mono_us < pinned.used_us + IDLE_US);
    }
}
