//! Three owners with one lane and one Redis frontend each, which count their work.
//!
//! `World` cannot do this job: its checkers read the disks and allocate, its caches are tiny and its batches are random.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

use crate::data::clock::Now;
use crate::data::id::{Incarnation, NodeId};
use crate::data::path::key_hash;
use crate::host::reply::Reply;
use crate::host::runtime::allocations::AllocationCounter;
use crate::host::wakeups::may_wake;
use crate::node::effects::{ClientReply, Effects, Outgoing};
use crate::node::event::{ClientRequest, Event, Received, ticket_in_call};
use crate::node::injected_bugs::InjectedBug;
use crate::node::io::ShardOptions;
use crate::node::lane::Lane;
use crate::node::log_records::LogRecords;
use crate::node::replica::Overlay;
use crate::node::scheduler::SliceStep;
use crate::node::shard::Shard;
use crate::ring::layout::Layout;
use crate::ring::record::Record;
use crate::ring::record::tests::layout;
use crate::ring::view::View;
use crate::sim::random::Random;
use crate::sim::redis::node::{Frontend, Queued};
use crate::sim::world::frontends::Process;
use crate::storage::{self, Batch, MemoryStore, Space, Storage, StoreError, Visitor};
use crate::wire::codec::MESSAGE_BYTES_MAX;
use crate::wire::joined::Joined;
use crate::wire::levels::LevelBody;
use crate::wire::peer_frame::{MessageBatch, PeerFrame};

const PARTITIONS: u16 = 1_024;
const CACHE_BYTES: u64 = 64 << 20;
const CONNECTION_BYTES: usize = 64 << 10;
const WALL_START_MS: u64 = 1_800_000_000_000;
/// The nodes run for this long before the first command, to outlast the precautions that follow a start.
const START_US: u64 = 60_000_000;
/// The time between two batches of a lane.
const TICK_US: u64 = 50;
/// A measurement lasts this long, so that it includes the work that follows the reply.
const WINDOW_US: u64 = 20_000;
/// The time for background work between two measurements.
const REST_US: u64 = 100_000;
/// The time in which a command gets past a dead owner.
const FAILOVER_US: u64 = 8_000_000;

/// The work of all nodes.
#[derive(Default)]
pub(super) struct Counts {
    pub requests: usize,
    pub messages: usize,
    pub reads: usize,
    pub records: usize,
    pub allocations: usize,
    /// The bytes of all messages, the entries that all reads have returned, and the most records of one batch.
    pub bytes: usize,
    pub entries: usize,
    pub batch_records: usize,
}

/// A store that counts its lookups and scans.
#[derive(Default)]
struct CountingStore {
    store: MemoryStore,
    reads: Cell<usize>,
    entries: Cell<usize>,
}

impl CountingStore {
    fn count_entry(&self) -> bool {
        self.entries.set(self.entries.get() + 1);
        true
    }
}

impl Storage for CountingStore {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.reads.set(self.reads.get() + 1);
        self.count_entry();
        self.store.get(space, key)
    }

    fn scan(&self, space: Space, from: &[u8], to: &[u8], visit: Visitor) -> Result<(), StoreError> {
        self.reads.set(self.reads.get() + 1);
        self.store.scan(space, from, to, &mut |key, value| self.count_entry() && visit(key, value))
    }

    fn scan_back(&self, space: Space, from: &[u8], to: &[u8], visit: Visitor) -> Result<(), StoreError> {
        self.reads.set(self.reads.get() + 1);
        self.store.scan_back(space, from, to, &mut |key, value| self.count_entry() && visit(key, value))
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

#[derive(Clone, Copy, PartialEq, Debug)]
enum Health {
    Up,
    /// The node dies in its next batch that replicates. At most the writes of that batch arrive.
    Dying {
        writes_arrive: bool,
    },
    Dead,
}

struct Node {
    id: NodeId,
    health: Health,
    frontend: Frontend,
    /// True if the frontend has received bytes or replies since it last ran.
    has_input: bool,
    lane: Lane,
    log: LogRecords,
    inbox: Vec<Event>,
    store: CountingStore,
}

impl Node {
    fn start(at: usize, view: &Arc<View>, now: Now) -> Self {
        let (id, store) = (view.layout.members[at].id, CountingStore::default());
        let options = ShardOptions { objects_bytes: CACHE_BYTES, ..ShardOptions::new(id) };
        let mut overlay = Overlay::new(&store as &dyn Storage);
        let mut shard = Shard::start(options, view.clone(), Incarnation(id.0), now, &mut overlay).unwrap();
        store.commit(&overlay.into_batch(), false).unwrap();
        let barrier = shard.flush_barrier().clone();
        let process = Process {
            number: 1,
            now,
            view: view.clone(),
            paused_until_us: 0,
            failure: None,
            barrier,
            health: shard.health_board().clone(),
        };
        let frontend = Frontend::new((at, id), InjectedBug::None, &process, Random::new(id.0));
        shard.set_interpreter(frontend.interpreter());
        Self {
            id,
            health: Health::Up,
            frontend,
            has_input: false,
            lane: Lane::new(shard, format!("n{at}")),
            log: LogRecords::default(),
            inbox: Vec::new(),
            store,
        }
    }
}

pub(super) fn read(connection: &mut DuplexStream) -> String {
    let mut output = Vec::with_capacity(CONNECTION_BYTES);
    connection.read_buf(&mut output).now_or_never().transpose().unwrap();
    String::from_utf8(output).unwrap()
}

pub(super) struct Cluster {
    view: Arc<View>,
    nodes: Vec<Node>,
    now: Now,
    tickets: u64,
    /// Each request's reply, and the hash of its key if it may wake blocked clients.
    unanswered: BTreeMap<u64, (Reply, Option<u64>)>,
    allocations: AllocationCounter,
    counts: Counts,
    /// The delay of a message, by its sender and its receiver. Further nodes have none.
    pub delays_us: [[u64; 3]; 3],
    /// Without wake-ups, a blocked client finds a write only by polling.
    pub wakes_clients: bool,
    /// The delayed messages, each with its receiver.
    delayed: Vec<(usize, Received)>,
}

impl Cluster {
    pub fn start() -> Self {
        Self::of(&["n0", "n1", "n2"])
    }

    /// Starts a cluster in which three of these nodes own each key.
    pub fn of(names: &[&str]) -> Self {
        Self::of_record(Record::first(Layout { partitions: PARTITIONS, ..layout(3, names) }))
    }

    pub fn of_record(first: Record) -> Self {
        let view = Arc::new(View::of_record(&Record { epoch: 1, ..first }).all_up());
        let now = Now { mono_us: 0, wall_ms: WALL_START_MS };
        let nodes = (0..view.layout.members.len()).map(|at| Node::start(at, &view, now)).collect();
        let (unanswered, allocations, counts, delays_us, wakes_clients, delayed) = Default::default();
        let mut cluster =
            Self { view, nodes, now, tickets: 0, unanswered, allocations, counts, delays_us, wakes_clients, delayed };
        cluster.rest(START_US);
        cluster
    }

    /// Returns the position of node 0, to which all clients connect, among the owners of `key`.
    pub fn rank(&self, key: &str) -> Option<usize> {
        self.view.owners(self.view.partition_of(key.as_bytes())).position(|owner| owner == self.nodes[0].id)
    }

    pub fn owners(&self, key: &str) -> Vec<NodeId> {
        self.view.owners(self.view.partition_of(key.as_bytes())).collect()
    }

    /// Returns a key whose first owner is the node `at`.
    pub fn key_at(&self, at: usize) -> String {
        let first_owner = |key: &String| self.view.owners(self.view.partition_of(key.as_bytes())).next();
        (0..100).map(|number| format!("key{number}")).find(|key| first_owner(key) == Some(self.nodes[at].id)).unwrap()
    }

    /// Sends `input` on a new connection to the node `at`.
    pub fn submit(&mut self, at: usize, input: &str) -> DuplexStream {
        let (mut client, server) = tokio::io::duplex(CONNECTION_BYTES);
        client.write_all(input.as_bytes()).now_or_never().expect("the input fits into the buffer").unwrap();
        self.nodes[at].frontend.accept(server);
        self.nodes[at].has_input = true;
        client
    }

    pub fn now_us(&self) -> u64 {
        self.now.mono_us
    }

    pub fn wall_ms(&self) -> u64 {
        self.now.wall_ms
    }

    pub fn connect(&self) -> DuplexStream {
        let (client, server) = tokio::io::duplex(CONNECTION_BYTES);
        self.nodes[0].frontend.accept(server);
        client
    }

    /// Sends one input on each connection, all at once. Returns the output of each connection, and the work of the nodes.
    pub fn exchange(&mut self, connections: &mut [DuplexStream], inputs: &[String]) -> (Vec<String>, Counts) {
        self.rest(REST_US);
        for (connection, input) in connections.iter_mut().zip(inputs) {
            connection.write_all(input.as_bytes()).now_or_never().expect("the input fits into the buffer").unwrap();
        }
        self.nodes[0].has_input = true;
        self.take_counts();
        (0..WINDOW_US / TICK_US).for_each(|_| self.tick(TICK_US));
        assert!(self.unanswered.is_empty() && !self.is_busy(), "the work outlasts the measurement: {}", inputs[0]);
        (connections.iter_mut().map(read).collect(), self.take_counts())
    }

    /// Returns the output for `input`, during whose first write the first owner of `key` dies.
    pub fn exchange_while_owner_dies(&mut self, key: &str, input: &str, writes_arrive: bool) -> String {
        let owner = self.view.owners(self.view.partition_of(key.as_bytes())).next();
        let at = self.nodes.iter().position(|node| Some(node.id) == owner).unwrap();
        self.rest(REST_US);
        self.nodes[at].health = Health::Dying { writes_arrive };
        let output = self.exchange_slowly(input);
        assert_eq!(self.nodes[at].health, Health::Dead);
        output
    }

    pub fn kill(&mut self, at: usize) {
        self.nodes[at].health = Health::Dead;
    }

    pub fn revive(&mut self, at: usize) {
        self.nodes[at].health = Health::Up;
    }

    /// Loses the messages of the node `at`, from its next batch that replicates on. The node still answers its clients.
    pub fn mute_at_next_write(&mut self, at: usize) {
        self.nodes[at].health = Health::Dying { writes_arrive: false };
    }

    /// Returns the output for `input`, which may have to get past a dead owner.
    pub fn exchange_slowly(&mut self, input: &str) -> String {
        let mut connection = self.connect();
        connection.write_all(input.as_bytes()).now_or_never().expect("the input fits into the buffer").unwrap();
        self.nodes[0].has_input = true;
        self.rest(FAILOVER_US);
        read(&mut connection)
    }

    pub fn take_counts(&mut self) -> Counts {
        let reads = self.nodes.iter().map(|node| node.store.reads.take()).sum();
        let entries = self.nodes.iter().map(|node| node.store.entries.take()).sum();
        Counts { reads, entries, allocations: self.allocations.take(), ..std::mem::take(&mut self.counts) }
    }

    fn is_busy(&self) -> bool {
        self.nodes.iter().any(|node| node.has_input || !node.inbox.is_empty())
    }

    /// Runs the nodes with their background work, and leaves only delayed messages in flight.
    pub fn rest(&mut self, duration_us: u64) {
        let until_us = self.now.mono_us + duration_us;
        while self.now.mono_us < until_us {
            self.tick(1_000);
            (0..self.nodes.len()).for_each(|at| self.run_background(at));
            while self.is_busy() {
                assert!(self.now.mono_us < until_us + REST_US, "the nodes never stop sending messages");
                self.tick(TICK_US);
            }
        }
    }

    fn tick(&mut self, elapsed_us: u64) {
        let mono_us = self.now.mono_us + elapsed_us;
        self.now = Now { mono_us, wall_ms: WALL_START_MS + mono_us / 1_000 };
        for (to, received) in self.delayed.extract_if(.., |(_, received)| received.arrived_us <= mono_us) {
            self.nodes[to].inbox.push(Event::Peer(received));
        }
        for at in 0..self.nodes.len() {
            self.run_frontend(at);
            self.run_foreground(at);
        }
    }

    fn run_frontend(&mut self, at: usize) {
        let (now, node) = (self.now, &mut self.nodes[at]);
        if std::mem::take(&mut node.has_input) || node.frontend.is_due(now) {
            self.allocations.count(|| node.frontend.run_tasks(now));
        }
        let calls = node.frontend.take_calls();
        self.counts.requests += calls.len();
        for (place, Queued { request, terms, reply, sole }) in
            calls.into_iter().flat_map(|call| call.into_iter().enumerate())
        {
            self.tickets += 1;
            let ticket = ticket_in_call(self.tickets, place, &request);
            self.unanswered.insert(ticket, (reply, may_wake(&request).then(|| key_hash(&request.key))));
            node.inbox.push(Event::Request(ClientRequest { ticket, request, terms, sole }));
        }
    }

    fn run_foreground(&mut self, at: usize) {
        let (now, events) = (self.now, std::mem::take(&mut self.nodes[at].inbox));
        if !events.is_empty() || self.nodes[at].lane.due_us() <= now.mono_us {
            self.run_batch(at, |lane, overlay, out| {
                lane.resume(now, overlay, out)?;
                events.into_iter().try_for_each(|event| lane.handle(now, event, overlay, out))?;
                lane.expire(now, overlay, out)
            });
        }
    }

    fn run_background(&mut self, at: usize) {
        let (now, next) = (self.now, self.nodes[at].lane.next_slice(Default::default()));
        if let Some((_, work)) = next.filter(|(due_us, _)| *due_us <= now.mono_us) {
            self.run_batch(at, |lane, overlay, out| lane.run_step(now, (work, SliceStep::Own), overlay, out));
        }
    }

    fn run_batch(
        &mut self,
        at: usize,
        run: impl FnOnce(&mut Lane, &mut Overlay, &mut Effects) -> Result<(), StoreError>,
    ) {
        let (now, node) = (self.now, &mut self.nodes[at]);
        let (batch, mut out) = self.allocations.count(|| {
            let store = node.log.view(&node.store);
            let (mut overlay, mut out) = (Overlay::new(&store as &dyn Storage), node.lane.begin(now, true));
            run(&mut node.lane, &mut overlay, &mut out).unwrap();
            node.lane.end(&mut overlay, &mut out);
            let batch = overlay.into_batch();
            (node.log.pack(&node.store, batch, node.lane.shard.packing()).unwrap(), out)
        });
        node.store.commit(&batch, out.needs_sync()).unwrap();
        // The budgets exclude the batch's log record.
        let is_log_record =
            |op: &&storage::Op| matches!(op, storage::Op::Put { space: Space::Log, key, .. } if key[0] == 0xff);
        self.counts.records += batch.len() - batch.ops().filter(is_log_record).count();
        self.counts.batch_records = self.counts.batch_records.max(batch.len());
        let mut written = Vec::new();
        for ClientReply { ticket, response, proof } in out.replies.drain(..) {
            let (mut reply, hash) = self.unanswered.remove(&ticket).expect("a request gets one reply");
            written.extend(hash.filter(|_| self.wakes_clients));
            proof.into_iter().for_each(|proof| reply.record_proof(*proof));
            self.allocations.count(|| reply.answer(response));
            node.has_input = true;
        }
        for node in self.nodes.iter_mut().filter(|_| !written.is_empty()) {
            node.frontend.wake(&written);
            node.has_input = true;
        }
        self.send(at, &mut out.sends);
        self.nodes[at].lane.recycle(out.sends, out.replies);
    }

    /// Packs the messages of a batch into frames, and delivers them through the encoder and the decoder.
    fn send(&mut self, at: usize, sends: &mut Vec<Outgoing>) {
        let from = self.nodes[at].id;
        let has_writes = |send: &Outgoing| match send.message.level() {
            Some(LevelBody::Together(together)) => together.bodies.iter().any(|body| body.is_write()),
            body => matches!(body, Some(LevelBody::Writes(_))),
        };
        match self.nodes[at].health {
            Health::Dying { writes_arrive } if sends.iter().any(has_writes) => {
                sends.retain(|send| writes_arrive && has_writes(send));
                self.nodes[at].health = Health::Dead;
            }
            Health::Dead => sends.clear(),
            _ => {}
        }
        let mut frames: Vec<(NodeId, MessageBatch)> = Vec::new();
        for Outgoing { to, epoch, message, .. } in sends.drain(..) {
            match frames.iter_mut().rfind(|(peer, batch)| *peer == to && batch.takes(epoch, &message)) {
                Some((_, batch)) => batch.messages.push(message),
                None => frames.push((to, MessageBatch { epoch, messages: vec![message], traced: Vec::new() })),
            }
        }
        for (to, batch) in frames {
            let MessageBatch { epoch, messages, .. } = self.allocations.count(|| {
                let (count, frame) = (batch.messages.len(), PeerFrame::from(batch));
                let length = |run: &Joined| match run {
                    Joined::Data(messages) | Joined::Levels(messages) => messages.len(),
                    Joined::Forwards(..) | Joined::Replies(..) | Joined::Scans(_) | Joined::Digests(_) => 1,
                };
                self.counts.messages +=
                    if let PeerFrame::Shard { runs, .. } = &frame { runs.iter().map(length).sum() } else { count };
                let bytes = self.nodes[at].lane.encode(&frame);
                self.counts.bytes += bytes.len();
                PeerFrame::decode_shared(&bytes, MESSAGE_BYTES_MAX).unwrap().into_batch()
            });
            let to = self.nodes.iter().position(|node| node.id == to).unwrap();
            let delay_us = self.delays_us.get(at).and_then(|row| row.get(to)).copied().unwrap_or(0);
            let arrived_us = self.now.mono_us + delay_us;
            let received = messages.into_iter().map(|message| Received { from, epoch, arrived_us, message });
            match delay_us {
                0 => self.nodes[to].inbox.extend(received.map(Event::Peer)),
                _ => self.delayed.extend(received.map(|received| (to, received))),
            }
        }
    }
}
