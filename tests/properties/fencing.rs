//! Fencing in a three-node cluster: a member that exceeds the maximum downtime is fenced, unless it may hold the only
//! copy of a write.

use std::sync::Arc;

use tidewater::data::id::{Partition, StoreId};
use tidewater::data::op::Op;
use tidewater::node::io::{Input, ShardOptions};
use tidewater::ring::view::View;
use tidewater::wire::message::{Answer, Body, Fence, PeerMessage, Question};

use super::cluster::{Cluster, Envelope, Node, ids, layout};
use super::ops::{add, set};

const HORIZON_S: u64 = 60;

struct Members {
    cluster: Cluster,
    stores: Vec<StoreId>,
    up: [bool; 3],
    /// If true, log pages and full-sync pages are lost.
    pulls_wait: bool,
    /// Messages from this node are lost.
    mute: Option<usize>,
    /// The answers given to fence proposals.
    agreed: Vec<bool>,
}

impl Members {
    /// Starts three empty nodes and lets them bootstrap.
    fn new() -> Self {
        let layout = layout(&["n1", "n2", "n3"], 3);
        let mut cluster = Cluster::without_nodes(&layout);
        cluster.ids = ids(&layout);
        let stores = vec![StoreId(1), StoreId(2), StoreId(3)];
        let mut members = Self { cluster, stores, up: [true; 3], pulls_wait: false, mute: None, agreed: Vec::new() };
        (0..3).for_each(|at| members.start(at));
        members.advance(5);
        members
    }

    fn view(&self) -> View {
        let view = View::with_liveness(self.cluster.view.layout.clone(), self.up.to_vec());
        self.cluster.ids.iter().zip(&self.stores).fold(view, |view, (id, store)| view.with_store(*id, *store))
    }

    /// Starts a node with an empty store.
    fn start(&mut self, at: usize) {
        let options = ShardOptions {
            horizon_us: HORIZON_S * 1_000_000,
            settle_us: 1_000_000,
            op_id_window_ms: 10_000,
            collect_rest_us: 1_000_000,
            store: self.stores[at],
            ..ShardOptions::new(self.cluster.ids[at])
        };
        let node = Node::start(options, self.view(), self.cluster.ticket(), self.cluster.now);
        self.cluster.nodes.insert(self.cluster.ids[at], node);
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
        (0..3).rev().for_each(|at| self.deliver(at, Some(Input::View(Arc::new(self.view())))));
    }

    fn deliver(&mut self, at: usize, input: Option<Input>) {
        if self.up[at] {
            self.cluster.turn(at, input);
        }
        while let Some(Envelope { from, to, message }) = self.cluster.in_flight.pop() {
            if let Body::Answered { answer: Answer::Away(away), .. } = &message.body {
                self.agreed.push(*away);
            }
            let waits = self.pulls_wait && matches!(message.body, Body::PullReply { .. } | Body::SyncPage { .. });
            if self.up[to] && self.mute != Some(from) && !waits {
                self.cluster.turn(to, Some(Input::Message { from: self.cluster.ids[from], message }));
            }
        }
    }

    fn advance(&mut self, seconds: u64) {
        for _ in 0..seconds * 20 {
            self.cluster.advance_ms(50);
            (0..3).rev().for_each(|at| self.deliver(at, None));
        }
    }

    fn submit(&mut self, at: usize, op: Op) {
        let (request, ticket) = (self.cluster.request("k", op), self.cluster.ticket());
        self.deliver(at, Some(Input::Request { ticket, request, sole: false }));
    }

    /// Creates a tombstone, waits longer than the maximum downtime, and returns the nodes that have fenced the given
    /// node.
    fn fenced_by(&mut self, away: usize) -> Vec<usize> {
        self.submit(0, set("v"));
        self.submit(0, Op::Delete);
        self.advance(HORIZON_S + 30);
        let Cluster { nodes, ids, .. } = &self.cluster;
        (0..3).filter(|at| nodes[&ids[*at]].shard.has_fenced(ids[away], self.stores[away])).collect()
    }

    /// Returns true if node `at` agrees to fence the other node.
    fn agrees(&mut self, at: usize, away: usize) -> bool {
        let members = vec![Fence { node: self.cluster.ids[away], store: self.stores[away] }];
        let body = Body::Ask { number: 0, question: Question::Away { members } };
        let message = PeerMessage { partition: Partition(0), body };
        self.agreed.clear();
        self.deliver(at, Some(Input::Message { from: self.cluster.ids[0], message }));
        self.agreed[0]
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
    members.advance(HORIZON_S);
    assert!(!members.agrees(1, 2));
    members.set_liveness(2, true);
    members.advance(5);
    members.set_liveness(2, false);
    members.advance(HORIZON_S);
    assert!(members.agrees(1, 2), "the member has reported");
}
