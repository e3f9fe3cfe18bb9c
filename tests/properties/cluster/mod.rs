//! The test harness: shards with in-memory stores, and the messages in flight between them. Time advances only on request.
//!
//! The methods in `instant` deliver all messages at once. Those in `manual` leave them in flight, so that a test can
//! delay, drop or reorder them. Requests use the key `k` unless a method takes a key.

mod instant;
mod manual;

use std::collections::BTreeMap;
use std::sync::Arc;

use tidewater::data::clock::Now;
use tidewater::data::id::{Incarnation, NodeId, OpId};
use tidewater::data::op::{Key, Op, Request, RequestError, Response, ScanPage};
use tidewater::node::io::{Input, Outbox, ShardOptions};
use tidewater::node::replica::Turn;
use tidewater::node::shard::{Shard, run_turn};
use tidewater::ring::layout::{Layout, Member};
use tidewater::ring::view::View;
use tidewater::storage::{MemoryStore, Space, Storage};
use tidewater::wire::codec;
use tidewater::wire::message::{Body, PeerMessage};
use tidewater::wire::status::{KeyStatus, ScrubStatus};

/// The time at which every test starts.
pub const START: Now = Now { wall_ms: 1_800_000_000_000, mono_us: 10_000_000 };
/// How long the nodes run before [`START`], in milliseconds, so that they finish bootstrapping.
const BOOTSTRAP_MS: u64 = 3_000;

pub struct Node {
    pub shard: Shard,
    pub store: MemoryStore,
}

impl Node {
    /// Starts a node with an empty store. The node has not bootstrapped yet.
    pub fn start(options: ShardOptions, view: View, incarnation: u64, now: Now) -> Self {
        let store = MemoryStore::default();
        let shard = Shard::start(options, Arc::new(view), Incarnation(incarnation), now, &mut Turn::new(&store));
        Self { shard: shard.unwrap(), store }
    }

    /// Runs one batch. Without inputs, the node only runs its due timers.
    pub fn turn(&mut self, now: Now, inputs: impl IntoIterator<Item = Input>) -> Outbox {
        run_turn(&mut self.shard, now, &self.store, inputs).unwrap()
    }
}

/// A message between two nodes, which are given by their indices in [`Cluster::ids`].
pub struct Envelope {
    pub from: usize,
    pub to: usize,
    pub message: PeerMessage,
}

pub struct Cluster {
    pub nodes: BTreeMap<NodeId, Node>,
    /// The nodes in the preference order of the key `k`, so its owners come first.
    pub ids: Vec<NodeId>,
    /// A view in which all nodes are down.
    pub view: View,
    pub now: Now,
    pub in_flight: Vec<Envelope>,
    /// The responses to clients with their tickets, oldest first.
    pub answers: Vec<(u64, Response)>,
    /// Messages to these nodes are lost.
    pub unreachable: Vec<NodeId>,
    /// Writes, repairs and log pages to this node are lost. All other messages reach it.
    pub lagging: Option<NodeId>,
    /// Write acknowledgements to this node are held back until [`Cluster::release`].
    pub delay_acks_to: Option<NodeId>,
    /// A node whose wall clock is ahead, and by how many milliseconds.
    pub ahead: Option<(NodeId, u64)>,
    /// True if removals, and additions to a key with a TTL, go to the first owner, as they do in a healthy cluster. By
    /// default the chosen node coordinates them, as it does while the first owner is unreachable.
    pub orders_additions: bool,
    /// Returns false for the messages that the network always loses.
    carries: Box<dyn Fn(&PeerMessage) -> bool>,
    /// The latest ticket.
    pub next: u64,
    /// The node that is scrubbing, the rows that it has compared, and the most of them in one batch.
    scrubbed: Option<(NodeId, u64, u64)>,
    pages: Vec<Result<ScanPage, RequestError>>,
}

impl Cluster {
    /// Starts an empty, bootstrapped node for each member of the layout. Every node sees all others as up.
    pub fn new(layout: &Arc<Layout>) -> Self {
        Self::with_hints_of(layout, u64::MAX)
    }

    /// Creates a cluster whose nodes limit messages to `bytes_max`, and whose network drops messages over twice that
    /// size.
    pub fn with_messages_of(layout: &Arc<Layout>, bytes_max: usize) -> Self {
        let carries = Box::new(move |message: &PeerMessage| codec::encode(message).len() <= 2 * bytes_max);
        Self { carries, ..Self::with(layout, bytes_max, u64::MAX) }
    }

    /// Creates a cluster whose nodes store at most `bytes_max` bytes of hints.
    pub fn with_hints_of(layout: &Arc<Layout>, bytes_max: u64) -> Self {
        Self::with(layout, usize::MAX / 2, bytes_max)
    }

    fn with(layout: &Arc<Layout>, message_bytes_max: usize, hint_bytes_max: u64) -> Self {
        let now = Now { wall_ms: START.wall_ms - BOOTSTRAP_MS, mono_us: START.mono_us - BOOTSTRAP_MS * 1_000 };
        let mut cluster = Self { now, ..Self::without_nodes(layout) };
        for (incarnation, id) in (1..).zip(ids(layout)) {
            let options = ShardOptions::new(id);
            let page_bytes = options.page_bytes.min(message_bytes_max / 2);
            let options = ShardOptions { message_bytes_max, page_bytes, hint_bytes_max, ..options };
            cluster.nodes.insert(id, Node::start(options, cluster.view.all_up(), incarnation, now));
        }
        for step in 0..BOOTSTRAP_MS / 50 {
            cluster.tick_after(if step == 0 { 1 } else { 50 });
        }
        Self { now: START, ..cluster }
    }

    pub fn without_nodes(layout: &Arc<Layout>) -> Self {
        let (owners, fallbacks) = placement(layout);
        Self {
            nodes: BTreeMap::new(),
            ids: [owners, fallbacks].concat(),
            view: View::new(layout.clone()),
            now: START,
            in_flight: Vec::new(),
            answers: Vec::new(),
            unreachable: Vec::new(),
            lagging: None,
            delay_acks_to: None,
            ahead: None,
            orders_additions: false,
            carries: Box::new(|_| true),
            next: 0,
            scrubbed: None,
            pages: Vec::new(),
        }
    }

    /// Moves the clocks without running any timer.
    pub fn advance_ms(&mut self, ms: u64) {
        self.now.wall_ms += ms;
        self.now.mono_us += ms * 1_000;
    }

    pub fn index_of(&self, node: NodeId) -> usize {
        self.ids.iter().position(|id| *id == node).unwrap()
    }

    /// Runs one batch on a node, and puts its messages in flight. An input of `None` only runs its due timers.
    pub fn turn(&mut self, at: usize, input: Option<Input>) {
        let id = self.ids[at];
        let node = self.nodes.get_mut(&id).unwrap();
        let ahead_ms = self.ahead.filter(|(ahead, _)| *ahead == id).map_or(0, |(_, ahead_ms)| ahead_ms);
        let out = node.turn(Now { wall_ms: self.now.wall_ms + ahead_ms, ..self.now }, input);
        if let Some((_, rows, at_once)) = self.scrubbed.as_mut().filter(|(scrubbing, ..)| *scrubbing == id) {
            let before = std::mem::replace(rows, node.shard.status().scrub.rows);
            *at_once = rows.saturating_sub(before).max(*at_once);
        }
        self.pages.extend(out.pages.into_iter().map(|(_, page)| page));
        self.answers.extend(out.replies);
        for (to, _, message) in out.sends {
            match message.body {
                // `Cluster::attempt` can make a node forward a request to itself.
                Body::ForwardReply { ticket, response } if to == id => self.answers.push((ticket, *response)),
                Body::Replicate { .. } | Body::Repair { .. } | Body::PullReply { .. } if self.lagging == Some(to) => {}
                _ if self.unreachable.contains(&to) || !(self.carries)(&message) => {}
                _ => self.in_flight.push(Envelope { from: at, to: self.index_of(to), message }),
            }
        }
    }

    /// Delivers the message at this position of `in_flight`.
    pub fn deliver_at(&mut self, position: usize) {
        let Envelope { from, to, message } = self.in_flight.remove(position);
        self.turn(to, Some(Input::Message { from: self.ids[from], message }));
    }

    /// Returns the first attempt of an operation. Its ID derives from the time and the next ticket.
    pub fn request(&self, key: &str, op: Op) -> Request {
        let op_id = Some(OpId::new(self.now.wall_ms, [(self.next + 1) as u8; 10]));
        Request { op_id, ..Request::new(Key::new(key.to_owned()), op) }
    }

    pub fn ticket(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    /// Restarts a node with an empty store, as after a disk loss.
    pub fn wipe(&mut self, node: NodeId) {
        self.nodes.insert(node, Node::start(ShardOptions::new(node), self.view.all_up(), self.next + 1_000, self.now));
    }

    /// Returns the number and total bytes of the hints that a node stores.
    pub fn hints(&self, node: NodeId) -> (u64, u64) {
        let status = self.nodes[&node].shard.status();
        (status.hints, status.hint_bytes)
    }

    /// Returns the number of rows that a node stores for the key, up to the limit of `Shard::explain`.
    pub fn rows(&mut self, node: NodeId) -> usize {
        self.explain(node, "k").rows.len()
    }

    /// Returns a node's local state for a key.
    pub fn explain(&mut self, node: NodeId, key: &str) -> KeyStatus {
        let Node { shard, store } = self.nodes.get_mut(&node).unwrap();
        let turn = Turn::new(store as &dyn Storage);
        shard.explain(self.now, &Key::new(key.to_string()), &turn).unwrap()
    }

    /// Runs a scrub on a node. Returns its result and the largest number of rows compared in one batch.
    pub fn scrub(&mut self, node: NodeId) -> (ScrubStatus, u64) {
        self.scrubbed = Some((node, 0, 0));
        self.send(node, Input::Scrub);
        for _ in 0..1_200 {
            let report = self.nodes[&node].shard.status().scrub;
            if let Some((.., rows_at_once)) = self.scrubbed.take_if(|_| !report.running) {
                return (report, rows_at_once);
            }
            self.tick();
        }
        panic!("the scrub did not finish in a minute")
    }

    /// Deletes a node's last rows from its store without the shard noticing.
    pub fn damage(&mut self, node: NodeId, rows: usize) {
        let store = &self.nodes[&node].store;
        let mut turn = Turn::new(store as &dyn Storage);
        let mut held = Vec::new();
        let mut visit = |at: &[u8], _: &[u8]| {
            held.push(at.to_vec());
            true
        };
        turn.scan(Space::Rows, &[], &[u8::MAX], &mut visit).unwrap();
        held.into_iter().rev().take(rows).for_each(|at| turn.delete(Space::Rows, at));
        let batch = turn.into_batch();
        store.commit(&batch, false).unwrap();
    }
}

/// Starts three nodes that own every key. Returns them in the order of the layout.
pub fn three_nodes() -> (Cluster, Vec<NodeId>) {
    let layout = layout(&["n1", "n2", "n3"], 3);
    (Cluster::new(&layout), ids(&layout))
}

pub fn ids(layout: &Layout) -> Vec<NodeId> {
    layout.members.iter().map(|member| member.id).collect()
}

/// Returns the owners and the fallback nodes of the key `k`, in preference order.
pub fn placement(layout: &Arc<Layout>) -> (Vec<NodeId>, Vec<NodeId>) {
    let view = View::new(layout.clone());
    let partition = view.partition_of(b"k");
    (view.owners(partition).collect(), view.stand_ins(partition).collect())
}

pub fn layout(names: &[&str], replicas: u8) -> Arc<Layout> {
    let member = |name: &str| Member {
        id: NodeId::from_name(name),
        name: name.into(),
        zone: "z".into(),
        weight: 1,
        quic: format!("{name}:1"),
        resp: format!("{name}:2"),
        http: format!("{name}:3"),
    };
    let members = names.iter().map(|name| member(name)).collect();
    Arc::new(Layout { version: 1, parent: 0, replicas, partitions: 8, members })
}

/// Like [`layout`], with each member in the zone named by the first letter of its name.
pub fn layout_of_zones(names: &[&str], replicas: u8) -> Arc<Layout> {
    let mut layout = Arc::unwrap_or_clone(layout(names, replicas));
    layout.members.iter_mut().for_each(|member| member.zone = member.name[..1].into());
    Arc::new(layout)
}
