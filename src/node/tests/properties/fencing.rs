//! Fencing in a three-node cluster: a member that exceeds the maximum downtime is fenced, unless it may hold the only
//! copy of a write.

use std::sync::Arc;

use super::ops::{add, set};
use super::{Cluster, numbered};
use crate::data::id::StoreId;
use crate::data::op::Op;
use crate::node::event::{Event, News};
use crate::node::io::ShardOptions;
use crate::ring::record::Record;
use crate::ring::view::View;
use crate::wire::message::{Body, Fence};

const HORIZON_S: u64 = 60;

struct Members {
    cluster: Cluster,
    stores: Vec<StoreId>,
    up: [bool; 3],
    /// If true, the pages of logs, full syncs and snapshots are lost.
    pulls_wait: bool,
    /// Messages from this node are lost.
    mute: Option<usize>,
}

impl Members {
    /// Starts three empty nodes and lets them bootstrap.
    fn new() -> Self {
        let mut cluster = Cluster { holds: |_| true, ..Cluster::with_layout(numbered(3, 3, 8)) };
        // The record has counted the maximum downtime, so that each shard's consent depends only on what it has seen.
        let downtimes = (0..3).map(|at| (cluster.id(at), HORIZON_S * 1_000_000)).collect();
        let record = Record { epoch: 1, ..Record::first((*cluster.view.layout).clone()) };
        cluster.view = View::of_record(&record.with_downtimes(downtimes));
        let stores = vec![StoreId(1), StoreId(2), StoreId(3)];
        let mut members = Self { cluster, stores, up: [true; 3], pulls_wait: false, mute: None };
        (0..3).for_each(|at| members.start(at));
        members.advance(5);
        members
    }

    fn view(&self) -> View {
        let mark = |view: View, at| {
            view.with_up(self.cluster.id(at), self.up[at]).with_store(self.cluster.id(at), self.stores[at])
        };
        (0..3).fold(self.cluster.view.clone(), mark)
    }

    /// Starts a node with an empty store.
    fn start(&mut self, at: usize) {
        let options = ShardOptions {
            horizon_us: HORIZON_S * 1_000_000,
            settle_us: 1_000_000,
            op_id_window_ms: 10_000,
            collect_rest_us: 1_000_000,
            store: self.stores[at],
            ..ShardOptions::new(self.cluster.id(at))
        };
        self.cluster.view = self.view();
        self.cluster.nodes[at] = self.cluster.boot(options);
    }

    fn wipe(&mut self, at: usize) {
        self.stores[at] = StoreId(self.stores[at].0 + 10);
        self.start(at);
        self.broadcast_view();
    }

    fn set_liveness(&mut self, at: usize, up: bool) {
        self.up[at] = up;
        self.broadcast_view();
    }

    /// Sends the current view to all nodes that are up.
    fn broadcast_view(&mut self) {
        (0..3).rev().for_each(|at| self.deliver(at, Some(Event::News(News::View(Arc::new(self.view()))))));
    }

    fn deliver(&mut self, at: usize, event: Option<Event>) {
        if self.up[at] {
            self.cluster.deliver(at, event);
        }
        self.settle();
    }

    /// Delivers or drops every message in flight, newest first.
    fn settle(&mut self) {
        while let Some(envelope) = self.cluster.in_flight.pop() {
            let is_page = envelope.message.is_page()
                || matches!(envelope.body(), Some(Body::PullReply { .. } | Body::SyncPage { .. }));
            if self.up[envelope.to] && self.mute != Some(envelope.from) && !(self.pulls_wait && is_page) {
                self.cluster.deliver(envelope.to, self.cluster.arrival(envelope));
            }
        }
    }

    fn advance(&mut self, seconds: u64) {
        for _ in 0..seconds * 20 {
            self.cluster.skip_ms(50);
            (0..3).rev().for_each(|at| self.deliver(at, None));
        }
    }

    fn submit(&mut self, at: usize, op: Op) {
        self.cluster.post_op(at, op);
        self.settle();
    }

    /// Creates a tombstone, waits longer than the maximum downtime, and returns the nodes that consent to fencing the
    /// given node.
    fn fenced_by(&mut self, away: usize) -> Vec<usize> {
        self.submit(0, set("v"));
        self.submit(0, Op::Delete);
        self.advance(HORIZON_S + 30);
        (0..3).filter(|at| self.up[*at] && self.agrees(*at, away)).collect()
    }

    /// Returns true if node `at` agrees to fence the other node.
    fn agrees(&self, at: usize, away: usize) -> bool {
        self.cluster.nodes[at].1.consents_to(Fence { node: self.cluster.id(away), store: self.stores[away] })
    }
}

#[test]
fn a_long_absent_member_is_fenced_after_an_earlier_wipe_was_repaired() {
    let mut members = Members::new();
    members.submit(2, add("m"));
    members.wipe(0);
    members.advance(10);
    members.set_liveness(2, false);
    assert_eq!(members.fenced_by(2), [0, 1]);
}

/// The two wiped nodes must not fence the third, which still holds the only copy of the data.
#[test]
fn a_member_is_not_fenced_before_wiped_peers_have_copied_its_data() {
    let mut members = Members::new();
    members.submit(2, add("m"));
    members.pulls_wait = true;
    members.wipe(0);
    members.wipe(1);
    members.advance(10);
    members.set_liveness(2, false);
    members.pulls_wait = false;
    assert_eq!(members.fenced_by(2), [0; 0]);
    members.set_liveness(2, true);
    members.advance(10);
    members.set_liveness(2, false);
    assert_eq!(members.fenced_by(2), [0, 1], "the wiped nodes have caught up");
}

/// Reports from before the outage must not count as proof that this node has caught up with the member.
#[test]
fn a_member_that_returned_without_reporting_is_not_fenced() {
    let mut members = Members::new();
    members.set_liveness(2, false);
    members.wipe(0);
    members.advance(5);
    members.mute = Some(2);
    members.set_liveness(2, true);
    members.set_liveness(2, false);
    members.mute = None;
    members.advance(HORIZON_S + 5);
    assert!(!members.agrees(1, 2));
    members.set_liveness(2, true);
    members.advance(5);
    members.set_liveness(2, false);
    members.advance(HORIZON_S + 5);
    assert!(members.agrees(1, 2), "the member has reported");
}
