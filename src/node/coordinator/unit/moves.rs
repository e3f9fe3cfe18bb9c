//! Sends the first wave of a script again before another write can spread a removal of the second.
//!
//! For example, n1 moves a job while its links are cut. Once they are back, a pop finds the queue empty and repeats the removal
//! (`confirm::unshared`). Without the copy, only the disk of n1 would have the job.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::bundle::HEARD_US;
use super::lock::Part;
use crate::data::id::{Dot, NodeId, Partition};
use crate::data::mutation::Delta;
use crate::data::op::Key;
use crate::node::coordinator::request::{InFlightRequest, Payload};
use crate::node::coordinator::{Coordinator, RequestContext};
use crate::wire::message::{Body, Role, Ticket};

/// The most bytes of copies that a shard keeps after a failure. Further ones are left to anti-entropy.
const BYTES_MAX: usize = 16 << 20;

struct Move {
    sources: Vec<Key>,
    copies: Vec<Arc<Delta>>,
    sent_us: u64,
}

/// The first waves that have not met their level, by bundle.
#[derive(Default)]
pub(super) struct Moves(BTreeMap<(Partition, Ticket), Move>);

impl Moves {
    pub fn begin(&mut self, bundle: (Partition, Ticket), sources: Vec<Key>, sent_us: u64) {
        if !sources.is_empty() {
            self.0.insert(bundle, Move { sources, copies: Vec::new(), sent_us });
        }
    }

    pub fn end(&mut self, bundle: (Partition, Ticket)) {
        self.0.remove(&bundle);
    }

    pub fn limit(&mut self) {
        let mut bytes = 0;
        self.0.retain(|_, moved| {
            bytes += size_of::<Move>() + moved.copies.iter().map(|copy| copy.bytes()).sum::<usize>();
            bytes <= BYTES_MAX
        });
    }
}

impl Coordinator {
    /// Keeps a write that belongs to a first wave, and sends the overdue copies of data that has left the write's key.
    pub(in crate::node::coordinator) fn send_copies_ahead(
        &mut self,
        cx: &mut RequestContext,
        running: &InFlightRequest,
        payload: &Payload,
    ) {
        let (moves, partition, now_us) = (&mut self.bundles.moves.0, running.partition, cx.now.mono_us);
        if moves.is_empty() {
            return;
        }
        if let (Part::Replicating { bundle, .. }, Payload::Delta(delta)) = (running.unit.part, payload)
            && let Some(moved) = moves.get_mut(&(partition, bundle))
        {
            moved.copies.push(delta.clone());
        }
        let (view, me) = (cx.view, cx.options.me);
        let peers = || view.owners(partition).filter(move |node: &NodeId| *node != me && view.is_up(*node));
        // A link needs longer than this to break and return.
        let patience_us = HEARD_US + self.peers.hedge_us(peers(), peers());
        let shared = running.confirmed.as_ref().and_then(|confirmed| confirmed.shared.as_ref());
        let is_shared = |dot: Dot| shared.is_some_and(|shared| shared.contains(dot));
        let mut due: Vec<Arc<Delta>> = Vec::new();
        moves.retain(|(of, _), moved| {
            if *of != partition || now_us < moved.sent_us + patience_us {
                return true;
            }
            moved.copies.retain(|copy| !copy.mutations.iter().all(|mutation| is_shared(mutation.dot)));
            if moved.sources.contains(&running.request.key) {
                moved.sent_us = now_us;
                due.extend_from_slice(&moved.copies);
            }
            !moved.copies.is_empty()
        });
        for delta in due {
            let (ticket, sync) = (self.ticket(), running.request.consistency.durable.is_some());
            for to in peers() {
                self.send(cx, to, partition, Body::Replicate { ticket, delta: delta.clone(), role: Role::Owner, sync });
            }
        }
    }
}
