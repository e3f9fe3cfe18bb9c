//! Tests of whole shards that need the private operations, with a three-node harness that counts store reads.

mod wear;

use std::cell::Cell;
use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use super::io::{Input, ShardOptions};
use super::replica::Turn;
use super::shard::{Shard, run_turn};
use crate::data::clock::Now;
use crate::data::consistency::Consistency;
use crate::data::id::{Incarnation, NodeId, OpId};
use crate::data::op::{Key, Op, Reply, Request, Response};
use crate::ring::record::tests::layout;
use crate::ring::record::{LATEST_VERSION, Record};
use crate::ring::view::View;
use crate::storage::{Batch, MemoryStore, Space, Storage, StoreError, Visitor};

/// A store that counts the entries that are read from it.
#[derive(Default)]
pub(super) struct Counting {
    store: MemoryStore,
    pub read: Cell<usize>,
}

impl Storage for Counting {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.read.set(self.read.get() + 1);
        self.store.get(space, key)
    }

    fn scan(&self, space: Space, from: &[u8], to: &[u8], visit: Visitor) -> Result<(), StoreError> {
        self.store.scan(space, from, to, &mut |key, value| {
            self.read.set(self.read.get() + 1);
            visit(key, value)
        })
    }

    fn commit(&self, batch: &Batch, sync: bool) -> Result<(), StoreError> {
        self.store.commit(batch, sync)
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.store.sync()
    }

    fn size_bytes(&self) -> u64 {
        self.store.size_bytes()
    }
}

/// The three owners of one partition, in order of preference. Messages arrive at once.
struct Cluster {
    nodes: Vec<(NodeId, Shard, Counting)>,
    view: View,
    now: Now,
    /// The node that exchanges no messages with the others.
    isolated: Option<usize>,
    /// True if requests ask the owners to store their operation IDs.
    remember: bool,
    requests: u64,
}

impl Cluster {
    fn new() -> Self {
        let mut layout = layout(3, &["n1", "n2", "n3"]);
        layout.partitions = 1;
        let view = View::of_record(&Record { version: LATEST_VERSION, epoch: 1, ..Record::first(layout) }).all_up();
        let now = Now { wall_ms: 1_800_000_000_000, mono_us: 10_000_000 };
        let start = |id: NodeId| {
            let store = Counting::default();
            let mut turn = Turn::new(&store as &dyn Storage);
            let shard = Shard::start(ShardOptions::new(id), Arc::new(view.clone()), Incarnation(id.0), now, &mut turn);
            drop(turn);
            (id, shard.unwrap(), store)
        };
        let nodes = view.owners(view.partition_of(b"k")).map(start).collect();
        let mut cluster = Self { nodes, view, now, isolated: None, remember: false, requests: 0 };
        cluster.wait(3);
        cluster
    }

    fn are_linked(&self, one: usize, other: usize) -> bool {
        one == other || self.isolated.is_none_or(|node| node != one && node != other)
    }

    /// Delivers an input, or only runs the node's timers, and delivers all messages that follow.
    fn deliver(&mut self, node: usize, input: Option<Input>) -> Option<Response> {
        let (mut queue, mut response) = (VecDeque::from([(node, input)]), None);
        while let Some((node, input)) = queue.pop_front() {
            let (from, shard, store) = &mut self.nodes[node];
            let (from, mut out) = (*from, run_turn(shard, self.now, store, input).unwrap());
            response = response.or(out.replies.pop().map(|(_, response)| response));
            for (to, _, message) in out.sends {
                let to = self.nodes.iter().position(|(id, ..)| *id == to).unwrap();
                queue.extend(self.are_linked(node, to).then_some((to, Some(Input::Message { from, message }))));
            }
        }
        response
    }

    fn tick(&mut self, ms: u64) -> Option<Response> {
        self.now = Now { wall_ms: self.now.wall_ms + ms, mono_us: self.now.mono_us + ms * 1_000 };
        (0..3).fold(None, |response, node| self.deliver(node, None).or(response))
    }

    fn wait(&mut self, seconds: u64) {
        (0..seconds * 10).for_each(|_| drop(self.tick(100)));
    }

    /// Cuts one node off, or heals the cluster, and gives every node the matching view.
    fn isolate(&mut self, isolated: Option<usize>) {
        self.isolated = isolated;
        for node in 0..3 {
            let mark = |view: View, other: usize| view.with_up(self.nodes[other].0, self.are_linked(node, other));
            let view = (0..3).fold(self.view.clone(), mark);
            self.deliver(node, Some(Input::View(Arc::new(view))));
        }
        self.wait(3);
    }

    /// Runs a request at `quorum`, or at `one` on the isolated node.
    fn run(&mut self, node: usize, key: &str, op: Op) -> Reply {
        self.requests += 1;
        self.tick(1);
        let consistency = if self.isolated == Some(node) { Consistency::ONE } else { Consistency::default() };
        let op_id = Some(OpId::new(self.now.wall_ms, [0; 10]));
        let request = Request {
            op_id,
            fresh: true,
            remember: self.remember,
            consistency,
            ..Request::new(Key::new(key.to_string()), op)
        };
        let response = self.deliver(node, Some(Input::Request { ticket: self.requests, request, sole: true }));
        response.or_else(|| (0..5_000).find_map(|_| self.tick(1))).unwrap().result.unwrap()
    }

    /// Returns the number of entries that all nodes have read since the last call.
    fn take_reads(&self) -> usize {
        self.nodes.iter().map(|(.., store)| store.read.take()).sum()
    }

    /// Returns the number and the total value size of a node's entries whose keys start with the byte `first`.
    fn stored(&self, node: usize, space: Space, first: u8) -> (usize, usize) {
        let (mut count, mut bytes) = (0, 0);
        let mut visit = |_: &[u8], value: &[u8]| {
            (count, bytes) = (count + 1, bytes + value.len());
            true
        };
        self.nodes[node].2.store.scan(space, &[first], &[first + 1], &mut visit).unwrap();
        (count, bytes)
    }

    fn rows(&self, node: usize) -> usize {
        self.stored(node, Space::Rows, 0).0
    }
}
