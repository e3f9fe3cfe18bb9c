//! Decides when every write from before some moment is on all of its owners, in a cluster that keeps taking writes.
//!
//! Such a cluster always has some write in flight, so its backlog is never 0. The barrier has two stages instead:
//!
//! 1. It waits until each node has once reported no hints. Every earlier write is then on at least one owner.
//! 2. It records the join of the owners' causal contexts for each partition, and waits until every owner covers it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::future::join_all;

use super::ClusterStatus;
use crate::client::Client;
use crate::data::collect::CollectTree;
use crate::data::context::Context;
use crate::data::id::{NodeId, Partition};
use crate::ring::layout::Layout;
use crate::ring::slot;
use crate::ring::view::View;
use crate::wire::status::PROBE_PREFIX;

/// The number of partitions whose owners are asked at the same time.
const PARTITIONS_AT_ONCE: usize = 32;

/// Detects when all writes made before its creation are on all their owners. A layout change restarts the wait.
pub(crate) struct SyncBarrier {
    view: View,
    /// The members that have not reported yet that they store no hints.
    hinting: BTreeSet<NodeId>,
    /// The partitions not yet known to be complete on all owners. Each value holds a key in that partition, used to
    /// query its owners, and the causal context that every owner must reach (`None` until they have first answered).
    pending: BTreeMap<Partition, (Bytes, Option<Context>)>,
}

impl SyncBarrier {
    pub(crate) fn new(layout: Layout) -> Self {
        let mut pending = BTreeMap::new();
        let mut keys = (0_u64..).map(|number| Bytes::from([PROBE_PREFIX, number.to_string().as_bytes()].concat()));
        while let Some(key) = keys.next().filter(|_| pending.len() < layout.partitions.into()) {
            pending.entry(slot::partition(&key, layout.partitions)).or_insert((key, None));
        }
        Self {
            hinting: layout.members.iter().map(|member| member.id).collect_tree(),
            view: View::new(layout.into()),
            pending,
        }
    }

    /// Returns true once all awaited writes are on all their owners. `cluster` is the latest status poll. If it is
    /// healthy and each member has once reported no hints, this also queries the owners of the pending partitions.
    pub(crate) async fn is_passed(&mut self, client: &Client, cluster: &ClusterStatus) -> bool {
        self.follow_layout(client);
        let statuses = || cluster.nodes.iter().filter_map(|(member, status)| Some((member.id, status.as_ref().ok()?)));
        self.hinting.retain(|node| !statuses().any(|(id, status)| id == *node && status.hints == 0));
        self.hinting.is_empty()
            && cluster.is_healthy()
            && self.poll_owners(client).await
            && cluster.is_connected()
            && statuses().all(|(_, status)| status.unheard == 0 && status.sync.under_way == 0)
    }

    /// Runs only the second stage, for a caller that has waited for the hints itself. `layout` is the cluster's present one.
    pub(crate) async fn have_owners_caught_up(&mut self, client: &Client, layout: &Layout) -> bool {
        // A former owner has deleted its copy, so its empty context would pass the barrier.
        let is_current = |known: Layout| known.version >= layout.version;
        if !is_current(client.layout().0) && !client.refresh_layout().await.is_ok_and(|(known, _)| is_current(known)) {
            return false;
        }
        self.follow_layout(client);
        self.poll_owners(client).await
    }

    fn follow_layout(&mut self, client: &Client) {
        let (layout, _) = client.layout();
        if layout.version != self.view.layout.version {
            *self = Self::new(layout);
        }
    }

    /// Queries the owners of the pending partitions, and returns true if none stays pending.
    async fn poll_owners(&mut self, client: &Client) -> bool {
        let partitions: Vec<Partition> = self.pending.keys().copied().collect();
        for partitions in partitions.chunks(PARTITIONS_AT_ONCE) {
            let answers = join_all(partitions.iter().map(|partition| self.ask_owners(client, *partition))).await;
            for (partition, contexts) in partitions.iter().zip(answers) {
                let Some(contexts) = contexts else { return false };
                self.take_contexts(*partition, &contexts);
            }
        }
        self.pending.is_empty()
    }

    /// Returns the causal contexts of all owners of a partition, or `None` if one does not answer.
    async fn ask_owners(&self, client: &Client, partition: Partition) -> Option<Vec<Context>> {
        let (key, _) = self.pending.get(&partition)?;
        let asked = self.view.owners(partition).map(|owner| client.explain(owner, key.clone()));
        join_all(asked).await.into_iter().map(|status| Some(status.ok()?.seen)).collect()
    }

    fn take_contexts(&mut self, partition: Partition, contexts: &[Context]) {
        let Some((_, wanted)) = self.pending.get_mut(&partition) else { return };
        let mut all = Context::default();
        contexts.iter().for_each(|context| all.join(context));
        // A write that no owner has any longer was lost with a disk, and can never arrive.
        let wanted = wanted.insert(wanted.as_ref().map(|wanted| wanted.intersection(&all)).unwrap_or(all));
        if contexts.iter().all(|context| context.covers(wanted)) {
            self.pending.remove(&partition);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::id::{Dot, Incarnation};
    use crate::ring::record::tests::finalized;

    fn is_complete_after(polls: &[[u64; 3]]) -> bool {
        let mut barrier = SyncBarrier::new(finalized(3, &["a", "b", "c"]).layout);
        let upto = |counter| {
            let mut context = Context::default();
            context.insert_upto(Incarnation(1), counter);
            context
        };
        polls.iter().for_each(|counters| barrier.take_contexts(Partition(0), &counters.map(upto)));
        !barrier.pending.contains_key(&Partition(0))
    }

    #[test]
    fn only_the_writes_of_the_first_answers_are_awaited() {
        assert!(!is_complete_after(&[[5, 5, 2], [9, 8, 4]]));
        assert!(is_complete_after(&[[5, 5, 2], [9, 8, 5]]));
    }

    #[test]
    fn writes_above_a_permanent_gap_are_awaited() {
        let mut barrier = SyncBarrier::new(finalized(3, &["a", "b", "c"]).layout);
        let mut ahead = Context::default();
        ahead.insert(Dot { incarnation: Incarnation(1), counter: 11 });
        for (other, is_pending) in [(Context::default(), true), (Context::default(), true), (ahead.clone(), false)] {
            barrier.take_contexts(Partition(0), &[ahead.clone(), other]);
            assert_eq!(barrier.pending.contains_key(&Partition(0)), is_pending);
        }
    }

    #[test]
    fn a_write_that_was_lost_with_its_only_disk_is_not_awaited() {
        assert!(is_complete_after(&[[5, 3, 3], [3, 3, 3]]));
    }
}
