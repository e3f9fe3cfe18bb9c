//! A replica that learns of an overwrite from the log never holds its removal without its new value.

use super::*;
use crate::data::attempt::Attempt;
use crate::data::id::Partition;
use crate::node::replica::Replica;
use crate::wire::message::{LogRow, Scope};

fn sibling(value: &str, replaced: Option<Reply>) -> Op {
    let context = replaced.map(|reply| match reply {
        Reply::Siblings { context, .. } => context,
        other => panic!("{other:?}"),
    });
    Op::SiblingsPut { value: value.to_string().into(), context }
}

/// Returns clusters in which only node 0 has the overwrites of `k`, each with the request that first wrote the key.
/// Only nodes 0 and 1 have that request.
fn overwritten(times: usize) -> [(Cluster, Request); 2] {
    [sibling("old", None), Op::SetAdd { members: vec!["old".into()] }].map(|op| {
        let mut cluster = Cluster { repairs: false, remember: true, cut: [(0, 2)].into(), ..Cluster::new() };
        let first = cluster.request("k", op, Consistency::default());
        let mut reply = cluster.call(0, first.clone(), Terms::default()).0.result.unwrap();
        (cluster.remember, cluster.isolated) = (false, Some(0));
        for _ in 0..times {
            let op = if matches!(reply, Reply::Siblings { .. }) { sibling("new", Some(reply)) } else { put("new") };
            reply = cluster.run(0, "k", op);
        }
        (cluster, Request { attempt: Attempt::Retry, ..first })
    })
}

impl Cluster {
    /// Calls `run` with the replica of `node`, and commits its changes.
    pub(super) fn with_replica<T>(&mut self, node: usize, run: impl FnOnce(&mut Replica, &mut Overlay) -> T) -> T {
        let (_, shard, store) = &mut self.nodes[node];
        let mut overlay = Overlay::new(store as &dyn Storage);
        let result = run(shard.replica_mut(), &mut overlay);
        store.commit(&overlay.into_batch(), false).unwrap();
        result
    }

    /// Returns the smallest page of the log of node 0 that `node` lacks.
    pub(super) fn smallest_page(&mut self, node: usize) -> Vec<LogRow> {
        let have =
            self.with_replica(node, |replica, overlay| replica.state(overlay, Partition(0)).unwrap().seen.clone());
        self.with_replica(0, |replica, overlay| {
            replica.log_page(overlay, Partition(0), &have, 0, usize::MAX).unwrap().entries
        })
    }

    fn has_key(&mut self, node: usize) -> bool {
        self.with_replica(node, |replica, overlay| {
            !replica.read(overlay, &Key::new("k"), &Scope::Everything).unwrap().is_empty()
        })
    }
}

#[test]
fn the_retry_of_an_overwritten_write_does_not_remove_the_key() {
    // The last chain of overwrites is too long to be sent.
    for (mut cluster, retry) in [1, 3, 9_000].into_iter().flat_map(overwritten) {
        (cluster.isolated, cluster.cut) = (None, BTreeSet::new());
        assert!(cluster.call(0, retry.clone(), Terms::default()).0.receipt.duplicate);
        assert!(cluster.has_key(1), "{retry:?}");
    }
}

#[test]
fn every_log_page_leaves_the_key_on_its_receiver() {
    for (mut cluster, first) in [1, 3].into_iter().flat_map(overwritten) {
        for node in [1, 2] {
            let (now, mut page) = (cluster.now, cluster.smallest_page(node));
            assert!(!page.is_empty());
            while !page.is_empty() {
                cluster.with_replica(node, |replica, overlay| {
                    replica.apply_log_page(overlay, now, Partition(0), page).unwrap()
                });
                assert!(cluster.has_key(node), "node {node} after {first:?}");
                page = cluster.smallest_page(node);
            }
        }
    }
}
