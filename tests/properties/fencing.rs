//! Fencing in a three-node cluster: a member that exceeds the maximum downtime is fenced, unless it may hold the only
//! copy of a write.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use tidewater::data::clock::Now;
use tidewater::data::id::{Incarnation, NodeId, OpId, Partition, StoreId};
use tidewater::data::op::{Key, Op, Request};
use tidewater::node::io::{Input, ShardOptions};
use tidewater::node::replica::Turn;
use tidewater::node::shard::{Shard, run_turn};
use tidewater::ring::layout::Layout;
use tidewater::ring::view::View;
use tidewater::storage::{MemoryStore, Storage};
use tidewater::wire::message::{Answer, Body, Fence, PeerMessage, Question};

use super::cluster::{Node, START, layout};
use super::network::{add, set};

const HORIZON_S: u64 = 60;

struct Members {
    layout: Arc<Layout>,
    ids: Vec<NodeId>,
    nodes: BTreeMap<NodeId, Node>,
    stores: Vec<StoreId>,
    up: [bool; 3],
    /// If true, log pages and full-sync pages are lost.
    pulls_wait: bool,
    /// Messages from this node are lost.
    mute: Option<usize>,
    /// The answers given to fence proposals.
    agreed: Vec<bool>,
    now: Now,
    next: u64,
}

impl Members {
    /// Starts three empty nodes and lets them bootstrap.
    fn new() -> Self {
        let layout = layout(&["n1", "n2", "n3"], 3);
        let ids = layout.members.iter().map(|member| member.id).collect();
        let mut members = Self {
            layout,
            ids,
            nodes: BTreeMap::new(),
            stores: vec![StoreId(1), StoreId(2), StoreId(3)],
            up: [true; 3],
            pulls_wait: false,
            mute: None,
            agreed: Vec::new(),
            now: START,
            next: 0,
        };
        (0..3).for_each(|at| members.start(at));
        members.advance(5);
        members
    }

    fn view(&self) -> Arc<View> {
        let of =
            |view: View, (at, id): (usize, &NodeId)| view.with_store(*id, self.stores[at]).with_up(*id, self.up[at]);
        Arc::new(self.ids.iter().enumerate().fold(View::new(self.layout.clone()), of))
    }

    /// Starts a node with an empty store.
    fn start(&mut self, at: usize) {
        self.next += 1;
        let store = MemoryStore::default();
        let options = ShardOptions {
            horizon_us: HORIZON_S * 1_000_000,
            settle_us: 1_000_000,
            op_id_window_ms: 10_000,
            collect_rest_us: 1_000_000,
            store: self.stores[at],
            ..ShardOptions::new(self.ids[at])
        };
        let mut turn = Turn::new(&store as &dyn Storage);
        let shard = Shard::start(options, self.view(), Incarnation(self.next), self.now, &mut turn).unwrap();
        drop(turn);
        self.nodes.insert(self.ids[at], Node { shard, store });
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
        let view = self.view();
        self.deliver((0..3).map(|at| (at, Some(Input::View(view.clone())))).collect());
    }

    fn deliver(&mut self, mut waiting: Vec<(usize, Option<Input>)>) {
        waiting.retain(|(to, _)| self.up[*to]);
        while let Some((at, input)) = waiting.pop() {
            let node = self.nodes.get_mut(&self.ids[at]).unwrap();
            for (to, _, message) in run_turn(&mut node.shard, self.now, &node.store, input).unwrap().sends {
                if let Body::Answered { answer: Answer::Away(away), .. } = &message.body {
                    self.agreed.push(*away);
                }
                let to = self.ids.iter().position(|id| *id == to).unwrap();
                let is_pulled = matches!(message.body, Body::PullReply { .. } | Body::SyncPage { .. });
                let waits = self.pulls_wait && is_pulled;
                if self.up[to] && self.mute != Some(at) && !waits {
                    waiting.push((to, Some(Input::Message { from: self.ids[at], message })));
                }
            }
        }
    }

    fn advance(&mut self, seconds: u64) {
        for _ in 0..seconds * 20 {
            self.now.mono_us += 50_000;
            self.now.wall_ms += 50;
            self.deliver((0..3).map(|at| (at, None)).collect());
        }
    }

    fn submit(&mut self, at: usize, op: Op) {
        self.next += 1;
        let op_id = Some(OpId::new(self.now.wall_ms, [self.next as u8; 10]));
        let request = Request { op_id, fresh: true, ..Request::new(Key::new(Bytes::from_static(b"k")), op) };
        self.deliver(vec![(at, Some(Input::Request { ticket: self.next, request, sole: false }))]);
    }

    /// Creates a tombstone, waits longer than the maximum downtime, and returns the nodes that have fenced the given
    /// node.
    fn fenced_by(&mut self, away: usize) -> Vec<usize> {
        self.submit(0, set("v"));
        self.submit(0, Op::Delete);
        self.advance(HORIZON_S + 30);
        let store = self.stores[away];
        (0..3).filter(|at| self.nodes[&self.ids[*at]].shard.has_fenced(self.ids[away], store)).collect()
    }

    /// Returns true if node `at` agrees to fence the other node.
    fn agrees(&mut self, at: usize, away: usize) -> bool {
        let members = vec![Fence { node: self.ids[away], store: self.stores[away] }];
        let body = Body::Ask { number: 0, question: Question::Away { members } };
        let message = PeerMessage { partition: Partition(0), body };
        self.agreed.clear();
        self.deliver(vec![(at, Some(Input::Message { from: self.ids[0], message }))]);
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
