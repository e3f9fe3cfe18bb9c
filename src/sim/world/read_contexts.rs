//! Checks that the equal context digests by which owners confirm reads imply equal live rows.

use std::collections::BTreeMap;

use super::World;
use crate::data::id::NodeId;
use crate::data::object::Object;
use crate::data::path::{Path, key_prefix, parse_row_key};
use crate::data::row::Row;
use crate::node::replica::upper_bound;
use crate::sim::disk::Broken;
use crate::storage::{Space, Storage};
use crate::wire::codec;
use crate::wire::message::{Body, PeerMessage, Ticket};
use crate::wire::shard_message::Message;

/// Owners drop expired rows at different times, so the check compares the rows that are still live at this time.
const AFTER_EVERY_EXPIRY_MS: u64 = u64::MAX / 2;

/// The live rows of each read that was sent with a digest, by coordinator and ticket. A read is missing if the coordinator
/// changed its context before it sent the read.
pub(super) type SentContexts = BTreeMap<(NodeId, Ticket), Vec<(Path, Row)>>;

impl World {
    /// Records the rows behind the context digest of a read that node `at` is sending.
    pub(super) fn note_context(&mut self, at: usize, message: &Message) {
        if let Some((ticket, rows)) = self.confirmed_rows(at, message) {
            self.sent_contexts.insert((self.nodes[at].id, ticket), rows);
        }
    }

    /// Compares the rows of node `at` with those of the coordinator `from`, if the node is about to confirm its read.
    pub(super) fn check_context(&mut self, at: usize, from: NodeId, message: &Message) {
        if let Some((ticket, mine)) = self.confirmed_rows(at, message)
            && let Some(theirs) = self.sent_contexts.get(&(from, ticket))
            && let Some(row) = (0..mine.len().max(theirs.len())).find(|row| mine.get(*row) != theirs.get(*row))
        {
            let (mine, theirs) = (mine.get(row), theirs.get(row).cloned());
            self.violate("contexts", format!("node {at} would confirm {theirs:?} for {message:?}, but holds {mine:?}"));
        }
    }

    /// Returns the ticket of a read and the live rows of its key on node `at`, if that node has the read's context digest.
    fn confirmed_rows(&mut self, at: usize, message: &Message) -> Option<(Ticket, Vec<(Path, Row)>)> {
        let Message::Data { message, context, .. } = message else { return None };
        let PeerMessage { partition, body: Body::Read { ticket, key, .. } } = &**message else { return None };
        let (node, partition) = (&mut self.nodes[at], *partition);
        let lane = node.lane_of(partition).filter(|_| !node.failed)?;
        if !node.lanes[lane].core.shard.can_confirm(partition, *context) {
            return None;
        }
        let (prefix, mut object) = (key_prefix(partition, key), Object::default());
        let broken = node.disk.set_broken(Broken::Nothing);
        let scanned = node.disk.scan(Space::Rows, &prefix, &upper_bound(&prefix), &mut |at, value| {
            object.rows.extend(parse_row_key(at).map(|(.., path)| path).zip(codec::decode(value, usize::MAX).ok()));
            true
        });
        scanned.expect("injected errors are disabled");
        node.disk.set_broken(broken);
        let seen = node.lanes[lane].core.shard.seen(partition)?;
        if let Some(dot) = object.rows.values().flat_map(Row::dots).find(|dot| !seen.contains(*dot)) {
            self.violate("contexts", format!("node {at} describes {key:?} by a causal context that lacks {dot:?}"));
        }
        let live =
            |(path, row): (&Path, &Row)| Some((path.clone(), object.essential(path, row, AFTER_EVERY_EXPIRY_MS)?));
        Some((*ticket, object.rows.iter().filter_map(live).collect()))
    }
}
