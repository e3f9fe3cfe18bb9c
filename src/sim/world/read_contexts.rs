//! Checks that the equal context digests by which owners confirm reads imply equal live rows.

use std::collections::BTreeMap;

use super::World;
use crate::data::id::{NodeId, Partition};
use crate::data::object::Object;
use crate::data::op::Key;
use crate::data::path::{Path, key_prefix, parse_row_key};
use crate::data::row::Row;
use crate::node::replica::upper_bound;
use crate::sim::disk::Broken;
use crate::storage::{Space, Storage};
use crate::wire::codec;
use crate::wire::levels::LevelBody;
use crate::wire::message::Ticket;
use crate::wire::shard_message::Message;

/// Owners drop expired rows at different times, so the check compares the rows that are still live at this time.
const AFTER_EVERY_EXPIRY_MS: u64 = u64::MAX / 2;

type LiveRows = Vec<(Path, Row)>;

/// The keys that a round reads in each of its partitions, with their live rows, by coordinator and round. A partition is missing
/// if the coordinator changed its context before it sent the question.
pub(super) type SentContexts = BTreeMap<(NodeId, Ticket, Partition), BTreeMap<Key, LiveRows>>;

impl World {
    /// Records the ticket and the rows behind the context digests of a round that node `at` is sending.
    pub(super) fn note_context(&mut self, at: usize, message: &Message) {
        let Some(LevelBody::Round { probe, .. }) = message.level() else { return };
        if let Err(message) = self.tickets.used(at, self.nodes[at].process, probe.round) {
            self.violate("answers", message);
        }
        let keys = self.nodes[at].shard(message.partition()).map(|shard| shard.keys_in_round(probe.round));
        for key in keys.unwrap_or_default() {
            let partition = self.partition_of(&key);
            if let Some(probed) = probe.digests.iter().find(|(listed, _)| *listed == partition)
                && let Some(rows) = self.confirmed_rows(at, *probed, &key)
            {
                self.sent_contexts.entry((self.nodes[at].id, probe.round, partition)).or_default().insert(key, rows);
            }
        }
    }

    /// Compares the rows of node `at` with those of the coordinator `from`, if the node is about to confirm its reads.
    pub(super) fn check_context(&mut self, at: usize, from: NodeId, message: &Message) {
        let Some(LevelBody::Round { probe, .. }) = message.level() else { return };
        for &(partition, digest) in &probe.digests {
            for (key, theirs) in self.sent_contexts.get(&(from, probe.round, partition)).cloned().unwrap_or_default() {
                if let Some(mine) = self.confirmed_rows(at, (partition, digest), &key)
                    && let Some(row) = (0..mine.len().max(theirs.len())).find(|row| mine.get(*row) != theirs.get(*row))
                {
                    let (mine, theirs) = (mine.get(row), theirs.get(row));
                    self.violate(
                        "contexts",
                        format!("node {at} would confirm {theirs:?} of {key:?}, but holds {mine:?}"),
                    );
                }
            }
        }
    }

    /// Returns the live rows of a key on node `at`, if that node has a context with this digest.
    fn confirmed_rows(
        &mut self,
        at: usize,
        (partition, digest): (Partition, Option<u64>),
        key: &Key,
    ) -> Option<LiveRows> {
        let node = &mut self.nodes[at];
        let lane = node.lane_of(partition).filter(|_| !node.failed)?;
        if !node.lanes[lane].core.shard.has_context(partition, digest?) {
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
        Some(object.rows.iter().filter_map(live).collect())
    }
}
