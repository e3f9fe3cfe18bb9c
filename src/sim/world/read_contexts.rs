//! Carries the context digests of reads, as a frame does, and checks that equal digests imply equal live rows.

use std::collections::BTreeMap;

use super::World;
use crate::data::id::{NodeId, Partition};
use crate::data::object::Object;
use crate::data::op::Key;
use crate::data::path::{Path, key_prefix, parse_row_key};
use crate::data::row::Row;
use crate::node::io::Input;
use crate::node::replica::{inspect, upper_bound};
use crate::sim::disk::Broken;
use crate::storage::{Space, Storage};
use crate::wire::codec;
use crate::wire::message::{Body, PeerMessage, Ticket};
use crate::wire::peer_frame::ReadContext;

/// Owners drop expired rows at different times, so the check compares the rows that are still live at this time.
const AFTER_EVERY_EXPIRY_MS: u64 = u64::MAX / 2;

/// A digest on its way, with the coordinator's live rows of the key unless its batch changed them after the read.
pub(super) struct SentContext {
    context: ReadContext,
    rows: Option<Vec<(Path, Row)>>,
}

/// The digests that were sent, by coordinator and ticket.
pub(super) type SentContexts = BTreeMap<(NodeId, Ticket), SentContext>;

impl World {
    /// Attaches its context digest to a read that node `at` is sending.
    pub(super) fn send_context(&mut self, at: usize, message: &PeerMessage) {
        let PeerMessage { partition, body: body @ Body::Read { key, .. } } = message else { return };
        let Some(context) = self.nodes[at].shard(*partition).and_then(|shard| shard.read_context(body)) else { return };
        let rows = self.rows_under(at, *partition, key, context.digest);
        self.sent_contexts.insert((self.nodes[at].id, context.ticket), SentContext { context, rows });
    }

    /// Returns the sender and the context digest that came with an input of node `at`. Call it before the batch.
    pub(super) fn receive_context(&mut self, at: usize, input: &Input) -> Option<(NodeId, ReadContext)> {
        let Input::Message { from, message: PeerMessage { partition, body: Body::Read { ticket, key, .. } } } = input
        else {
            return None;
        };
        let context = self.sent_contexts.get(&(*from, *ticket))?.context;
        if let Some(mine) = self.rows_under(at, *partition, key, context.digest)
            && let Some(theirs) = self.sent_contexts[&(*from, *ticket)].rows.as_ref()
            && let Some(row) = (0..mine.len().max(theirs.len())).find(|row| mine.get(*row) != theirs.get(*row))
        {
            let (mine, theirs) = (mine.get(row), theirs.get(row).cloned());
            self.violate("contexts", format!("node {at} would confirm {theirs:?} for {key:?}, but holds {mine:?}"));
        }
        Some((*from, context))
    }

    /// Returns the live rows of a key on node `at`, if that node's context digest is `digest`.
    fn rows_under(&mut self, at: usize, partition: Partition, key: &Key, digest: u128) -> Option<Vec<(Path, Row)>> {
        let node = &mut self.nodes[at];
        let lane = node.lane_of(partition)?;
        node.lanes[lane].shard.context_digest(partition).filter(|mine| *mine == digest)?;
        let (prefix, mut object) = (key_prefix(partition, key), Object::default());
        let broken = node.disk.set_broken(Broken::Nothing);
        let scanned = node.disk.scan(Space::Rows, &prefix, &upper_bound(&prefix), &mut |at, value| {
            object.rows.extend(parse_row_key(at).map(|(.., path)| path).zip(codec::decode(value, usize::MAX).ok()));
            true
        });
        let stored = scanned.and_then(|()| inspect(&node.disk, partition)).expect("injected errors are disabled");
        node.disk.set_broken(broken);
        if let Some(dot) = object.rows.values().flat_map(Row::dots).find(|dot| !stored.seen.contains(*dot)) {
            self.violate("contexts", format!("node {at} describes {key:?} by a causal context that lacks {dot:?}"));
        }
        let live =
            |(path, row): (&Path, &Row)| Some((path.clone(), object.essential(path, row, AFTER_EVERY_EXPIRY_MS)?));
        Some(object.rows.iter().filter_map(live).collect())
    }
}
