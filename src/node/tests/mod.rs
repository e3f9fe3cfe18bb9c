//! Tests of whole shards that need the private operations, with a harness that delays messages and counts store reads.

mod absences;
mod availability;
mod bundles;
mod busy_key;
mod carried_replies;
mod circles;
mod confirmations;
mod copies;
mod counts;
mod cuts;
mod envelope;
mod exact;
mod failed_pops;
mod feed;
mod fences;
mod first_owner;
mod flushes;
mod forwarding;
mod freshness;
mod garbage;
mod groups;
mod harness;
mod health;
mod indexes;
mod large_values;
mod late_attempts;
mod limits;
mod lists;
mod lost_ids;
mod lower_level;
mod missed_strings;
mod moves;
mod notifications;
mod orderly_stops;
mod progress;
mod properties;
mod rare_bugs;
mod read_one;
mod replacements;
mod retries;
mod rounds;
mod serial;
mod serial_backups;
mod serial_reads;
mod serial_resends;
mod serial_restarts;
mod serial_then_plain;
mod serial_time;
mod sessions;
mod stored_forms;
mod streams;
mod transfers;
mod ttls;
mod unseen_attempts;
mod vouchers;
mod wear;
mod whole_retries;
mod write_batches;
mod yielding;
mod zones;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::effects::{ClientReply, Effects, Outgoing};
use super::event::{ClientRequest, Event, News, Received};
use super::injected_bugs::InjectedBug;
use super::io::{RequestTicket, ShardOptions, Traffic};
use super::replica::Overlay;
use super::replica::ordered::score_index;
use super::shard::{Shard, refuse};
use crate::data::clock::Now;
use crate::data::consistency::{Consistency, Receipt};
use crate::data::failure::Busy;
use crate::data::id::{Incarnation, NodeId, OpId};
use crate::data::op::{Condition, Key, Op, Reply, Request, Response, SetExpiry};
use crate::data::path::key_prefix;
use crate::data::terms::{Proof, Terms};
use crate::data::unit::Action;
use crate::ring::layout::Layout;
use crate::ring::record::Record;
use crate::ring::record::tests::layout;
use crate::ring::view::View;
use crate::storage::{self, Batch, MemoryStore, Space, Storage, StoreError, Visitor};
use crate::wire::codec::encoded_len;
use crate::wire::control::HandoverBody;
use crate::wire::message::{Body, Refusal};
use crate::wire::page_reply::PageReply;
use crate::wire::shard_message::Message;
use envelope::Envelope;

/// A store that counts the entries that are read from it.
#[derive(Default)]
pub(super) struct Counting {
    store: MemoryStore,
    pub read: Cell<usize>,
    /// The deleted keys of the derived indexes, and how many of them the scans of an LSM engine would have stepped over.
    /// Each counts once, because the engine then caches its range.
    tombstones: RefCell<BTreeSet<Vec<u8>>>,
    stepped_over: Cell<usize>,
    /// The lookups and scans of a rehearsal that succeed before the cache misses. With `None`, it never does.
    hits_left: Cell<Option<usize>>,
}

impl Counting {
    fn step_over(&self, space: Space, from: &[u8], to: &[u8]) {
        if space == Space::Meta && from < to {
            let passed = Vec::from_iter(self.tombstones.borrow().range(from.to_vec()..to.to_vec()).cloned());
            self.stepped_over.set(self.stepped_over.get() + passed.len());
            passed.iter().for_each(|key| _ = self.tombstones.borrow_mut().remove(key));
        }
    }
}

impl Storage for Counting {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.read.set(self.read.get() + 1);
        self.store.get(space, key)
    }

    fn scan(&self, space: Space, from: &[u8], to: &[u8], visit: Visitor) -> Result<(), StoreError> {
        let mut end = to.to_vec();
        self.store.scan(space, from, to, &mut |key, value| {
            self.read.set(self.read.get() + 1);
            let goes_on = visit(key, value);
            if !goes_on {
                end = key.to_vec();
            }
            goes_on
        })?;
        self.step_over(space, from, &end);
        Ok(())
    }

    fn scan_back(&self, space: Space, from: &[u8], to: &[u8], visit: Visitor) -> Result<(), StoreError> {
        let mut start = from.to_vec();
        self.store.scan_back(space, from, to, &mut |key, value| {
            self.read.set(self.read.get() + 1);
            let goes_on = visit(key, value);
            if !goes_on {
                start = key.to_vec();
            }
            goes_on
        })?;
        self.step_over(space, &start, to);
        Ok(())
    }

    fn is_cached(&self, _: &storage::Extent) -> bool {
        self.hits_left.replace(self.hits_left.get().map(|left| left.saturating_sub(1))) != Some(0)
    }

    fn scan_cached(&self, range: &storage::Extent, visit: Visitor) -> Result<bool, StoreError> {
        if self.is_cached(range) { range.scan(self, visit).map(|()| true) } else { Ok(false) }
    }

    fn commit(&self, batch: &Batch, sync: bool) -> Result<(), StoreError> {
        self.tombstones.borrow_mut().extend(batch.ops().filter_map(|op| match op {
            storage::Op::Delete { space: Space::Meta, key } if key[0] == score_index::TAG => Some(key.to_vec()),
            _ => None,
        }));
        self.store.commit(batch, sync)
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.store.sync()
    }

    fn size_bytes(&self) -> u64 {
        self.store.size_bytes()
    }

    fn snapshot(&self) -> Option<storage::SharedStorage> {
        let (copy, mut batch) = (MemoryStore::new(), Batch::new());
        for space in Space::ALL {
            let mut visit = |key: &[u8], value: &[u8]| {
                batch.put(space, key.to_vec(), value.to_vec());
                true
            };
            self.store.scan(space, &[], &[u8::MAX; 32], &mut visit).unwrap();
        }
        copy.commit(&batch, false).unwrap();
        Some(Arc::new(copy))
    }
}

/// Nodes with one shard each, in the order of preference of the key `k`. The first three own that key.
struct Cluster {
    nodes: Vec<(NodeId, Shard, Counting)>,
    view: View,
    now: Now,
    /// The node that exchanges no messages with the others.
    isolated: Option<usize>,
    /// The links, as (sender, recipient), that lose all messages although no view shows it.
    cut: BTreeSet<(usize, usize)>,
    /// The nodes that receive no messages, but still send them.
    unreachable: Vec<usize>,
    /// The node that receives no writes, repairs or log pages. All other messages reach it.
    lagging: Option<usize>,
    /// Selects further messages that are lost. By default, no owner can fetch the state of another for a handover.
    loses: fn(&Envelope) -> bool,
    /// Selects the messages that wait in `in_flight` until the test delivers them.
    holds: fn(&Envelope) -> bool,
    in_flight: Vec<Envelope>,
    /// True if the batches that are due at the same time run in reverse order of creation.
    newest_first: bool,
    /// The nodes whose disks are nearly full.
    full: BTreeSet<usize>,
    /// True if every node refuses forwarded requests, so that their senders coordinate them.
    refuses_forwards: bool,
    /// True if each event is rehearsed as on a cold cache: the first rounds miss, each at a later read than the last.
    rehearses: bool,
    /// False if all background messages are lost, so that no owner catches up.
    repairs: bool,
    /// The staging area of the worker threads, and how long each of their jobs takes. Without it, no snapshot is copied.
    worker: Option<(Box<dyn storage::Staging>, u64)>,
    /// True if the owners can compare their operation IDs.
    compares_ids: bool,
    /// The node that runs no batch, and the monotonic time at which it continues.
    stalled: Option<(usize, u64)>,
    /// The node whose wall clock is ahead, and by how many milliseconds. A negative number sets it back.
    ahead_ms: Option<(usize, i64)>,
    /// The time that a message takes between zones. Within a zone it arrives at once.
    delay_us: u64,
    /// The pending batches with their nodes, by due time and then in order of creation. One without an event runs timers.
    queue: BTreeMap<(u64, u64), (usize, Option<Event>)>,
    events: u64,
    /// True if requests ask the owners to store their operation IDs.
    remember: bool,
    requests: u64,
    answers: BTreeMap<RequestTicket, (Response, Proof)>,
    pages: Vec<PageReply>,
    /// The size of the largest read reply or repair so far, in bytes.
    largest_rows: usize,
    /// The keyspace events of all nodes.
    notices: Vec<&'static str>,
    /// The errors of scans, if the test expects any.
    scan_errors: Option<Vec<crate::data::op::RequestError>>,
}

/// The wall time at which the nodes start.
const BOOT_MS: u64 = 1_800_000_000_000;
/// The round trip between the nodes of [`Cluster::distant`].
const ROUND_TRIP_US: u64 = 60_000;

fn put(value: &str) -> Op {
    Op::Set { value: value.to_string().into(), expiry: SetExpiry::Never, condition: Condition::Always, old: false }
}

/// Within one zone, these levels need the replies that the default ones need, but every owner coordinates a plain write itself.
fn own_quorum() -> Consistency {
    Consistency { write: crate::data::consistency::Level::LocalQuorum, ..Consistency::default() }
}

fn text(value: &str) -> Reply {
    Reply::Value(Some(value.to_string().into()))
}

/// Returns the view of a layout. The cases of a property test share its placement table, which is slow to build.
fn view_of(layout: Layout) -> View {
    thread_local!(static LAST: Cell<Option<View>> = const { Cell::new(None) });
    let last = LAST.take().filter(|view| *view.layout == layout);
    let view = last.unwrap_or_else(|| View::agreed(layout.into()).all_up());
    LAST.set(Some(view.clone()));
    view
}

impl Cluster {
    /// Starts the three owners of one partition.
    fn new() -> Self {
        Self::of(&["z"; 3], 1)
    }

    /// Starts three owners that are [`ROUND_TRIP_US`] apart.
    fn distant() -> Self {
        Self { delay_us: ROUND_TRIP_US / 2, ..Self::of(&["a", "b", "c"], 1) }
    }

    /// Starts distant owners, the first of which has an injected bug.
    fn distant_with_bug(planted: InjectedBug) -> Self {
        // The steps of `wait` would delay the new node's readings of its peers' clocks, and so shorten its leases.
        let mut cluster = Self { delay_us: 0, ..Self::distant() };
        cluster.nodes[0] = cluster.boot(ShardOptions { planted, ..ShardOptions::new(cluster.nodes[0].0) });
        cluster.wait(5);
        Self { delay_us: ROUND_TRIP_US / 2, ..cluster }
    }

    /// Starts one node for each item of `zones`.
    fn of(zones: &[&str], partitions: u16) -> Self {
        let names: Vec<String> = (1..=zones.len()).map(|number| format!("n{number}")).collect();
        let mut layout = layout(3, &names.iter().map(String::as_str).collect::<Vec<_>>());
        layout.partitions = partitions;
        layout.members.iter_mut().zip(zones).for_each(|(member, zone)| member.zone = zone.to_string());
        let mut cluster = Self::booted(layout, ShardOptions::new);
        cluster.wait(3);
        cluster
    }

    /// Starts the members of a layout, and runs no batch.
    fn booted(layout: Layout, options: impl Fn(NodeId) -> ShardOptions) -> Self {
        let view = view_of(layout);
        let partition = view.partition_of(b"k");
        let mut cluster = Self {
            nodes: Vec::new(),
            view: view.clone(),
            now: Now { wall_ms: BOOT_MS, mono_us: 10_000_000 },
            isolated: None,
            cut: BTreeSet::new(),
            unreachable: Vec::new(),
            lagging: None,
            loses: |sent| matches!(&sent.message, Message::Handover(it) if matches!(it.body, HandoverBody::Ask { .. })),
            holds: |_| false,
            in_flight: Vec::new(),
            newest_first: false,
            full: BTreeSet::new(),
            refuses_forwards: false,
            rehearses: false,
            repairs: true,
            worker: None,
            compares_ids: false,
            stalled: None,
            ahead_ms: None,
            delay_us: 0,
            queue: BTreeMap::new(),
            events: 0,
            remember: false,
            requests: 0,
            answers: BTreeMap::new(),
            pages: Vec::new(),
            largest_rows: 0,
            notices: Vec::new(),
            scan_errors: None,
        };
        cluster.nodes =
            view.owners(partition).chain(view.stand_ins(partition)).map(|id| cluster.boot(options(id))).collect();
        cluster
    }

    /// Starts a node with an empty store.
    fn boot(&self, options: ShardOptions) -> (NodeId, Shard, Counting) {
        let (id, store, view) = (options.me, Counting::default(), Arc::new(self.view.clone()));
        let mut overlay = Overlay::new(&store as &dyn Storage);
        let shard = Shard::start(options, view, Incarnation(id.0 ^ self.events), self.now, &mut overlay);
        store.commit(&overlay.into_batch(), false).unwrap();
        (id, shard.unwrap(), store)
    }

    fn wipe(&mut self, node: usize) {
        self.nodes[node] = self.boot(ShardOptions::new(self.nodes[node].0));
    }

    fn are_linked(&self, one: usize, other: usize) -> bool {
        one == other || self.isolated.is_none_or(|node| node != one && node != other)
    }

    fn schedule(&mut self, at_us: u64, node: usize, event: Option<Event>) {
        self.events += 1;
        self.queue.insert((at_us, if self.newest_first { !self.events } else { self.events }), (node, event));
    }

    /// Delivers an event, and all messages that follow without a delay.
    fn deliver(&mut self, node: usize, event: impl Into<Option<Event>>) {
        self.schedule(self.now.mono_us, node, event.into());
        while let Some(due) = self.queue.first_entry().filter(|first| first.key().0 <= self.now.mono_us) {
            let (node, event) = due.remove();
            match self.stalled.filter(|(stalled, until_us)| *stalled == node && self.now.mono_us < *until_us) {
                Some((_, until_us)) => self.schedule(until_us, node, event),
                None => self.run_batch(node, event).unwrap(),
            }
        }
    }

    fn wall_ms_at(&self, node: usize) -> u64 {
        let ahead_ms = self.ahead_ms.filter(|(fast, _)| *fast == node).map_or(0, |(_, ms)| ms);
        self.now.wall_ms.saturating_add_signed(ahead_ms)
    }

    fn run_batch(&mut self, node: usize, event: Option<Event>) -> Result<(), StoreError> {
        let now = Now { wall_ms: self.wall_ms_at(node), ..self.now };
        let (_, shard, store) = &mut self.nodes[node];
        let (mut overlay, mut out) = (Overlay::new(store as &dyn Storage), Effects::new(shard.epoch()));
        shard.begin(now);
        shard.has_room = !self.full.contains(&node);
        if let Some(event) = event.as_ref().filter(|_| self.rehearses) {
            // Only the reads of the last round count.
            let before = store.read.get();
            for hits in (0..4).map(Some).chain([None]) {
                store.read.set(before);
                store.hits_left.set(hits);
                if overlay.rehearse(|cached| shard.rehearse_event(now, event, cached)).is_empty() {
                    break;
                }
            }
        }
        match event {
            Some(Event::Peer(received)) if !shard.admits(received.from, received.epoch, &received.message) => {}
            Some(Event::Peer(received)) if !shard.has_room && received.message.grows() => {}
            Some(Event::Peer(received)) if self.refuses_forwards && received.message.is_forward() => {
                refuse(
                    Event::Peer(received),
                    "owner",
                    Refusal::Busy { cause: Busy::Resource("busy".into()) },
                    &mut out,
                );
            }
            Some(event) => shard.handle_event(now, event, &mut overlay, &mut out)?,
            None => {}
        }
        shard.run_timers(now, &mut overlay, &mut out)?;
        shard.end_batch(&mut overlay, &mut out);
        store.commit(&overlay.into_batch(), out.needs_sync())?;
        if let Some(tables) = shard.take_tables() {
            store.ingest(tables)?;
            let mut overlay = Overlay::new(store as &dyn Storage);
            shard.finish_installation(now, &mut overlay, &mut out)?;
            shard.end_batch(&mut overlay, &mut out);
            store.commit(&overlay.into_batch(), false)?;
        }
        for job in shard.take_jobs() {
            let Some((staging, job_us)) = &mut self.worker else { break };
            let (at_us, outcome) = (self.now.mono_us + *job_us, job.run(&mut **staging, &mut || true));
            self.schedule(at_us, node, outcome.map(|outcome| Event::Job(Box::new(outcome))));
        }
        self.notices.extend(out.notices.iter().map(|notice| notice.event));
        for ClientReply { ticket, response, proof } in out.replies {
            self.answers.insert(ticket, (response, *proof.unwrap_or_default()));
        }
        out.own_pages.into_iter().for_each(|page| self.schedule(self.now.mono_us, node, Some(Event::OwnPage(page))));
        for (_, page) in out.pages {
            match (page, &mut self.scan_errors) {
                (Err(error), Some(errors)) => errors.push(error),
                (page, _) => self.pages.push(page.unwrap()),
            }
        }
        for mut sent in out.sends {
            if let Some(body @ (Body::ReadReply { .. } | Body::Repair { .. })) = sent.message.body() {
                let (bytes, bytes_max) = (encoded_len(body), ShardOptions::new(sent.to).message_bytes_max);
                self.largest_rows = self.largest_rows.max(bytes);
                let oversized = sent.message.data().filter(|_| bytes > bytes_max);
                if let Some(refusal) = oversized.and_then(|message| message.too_large(bytes_max)) {
                    sent.message = refusal.into();
                }
            }
            let Outgoing { traffic, ref message, .. } = sent;
            let is_lost = matches!(message, Message::Handover(handover) if match handover.body {
                HandoverBody::Compare(_) | HandoverBody::State(_) => !self.compares_ids,
                HandoverBody::Snapshot(_) => self.worker.is_none(),
                _ => false,
            });
            if (self.repairs || traffic == Traffic::Foreground) && !is_lost {
                self.send(node, sent);
            }
        }
        Ok(())
    }

    fn index_of(&self, node: NodeId) -> usize {
        self.nodes.iter().position(|(id, ..)| *id == node).unwrap()
    }

    fn send(&mut self, from: usize, Outgoing { to, epoch, traffic, message }: Outgoing) {
        let to = self.index_of(to);
        let envelope = Envelope { from, to, epoch, traffic, message };
        // `Cluster::attempt` can make a node forward a request to itself.
        if from == to
            && let Some(Body::ForwardReply { ticket, response, .. }) = envelope.body()
        {
            self.answers.insert(*ticket, (Response::clone(response), Proof::default()));
            return;
        }
        let is_cut = !self.are_linked(from, to) || self.cut.contains(&(from, to)) || self.unreachable.contains(&to);
        if is_cut || self.lagging == Some(to) && envelope.updates_replica() || (self.loses)(&envelope) {
            return;
        }
        if (self.holds)(&envelope) {
            return self.in_flight.push(envelope);
        }
        let is_far = self.delay_us > 0 && self.view.zone_of(self.nodes[from].0) != self.view.zone_of(self.nodes[to].0);
        self.schedule(self.now.mono_us + if is_far { self.delay_us } else { 0 }, to, Some(self.arrival(envelope)));
    }

    fn arrival(&self, Envelope { from, epoch, message, .. }: Envelope) -> Event {
        Event::Peer(Received { from: self.nodes[from].0, epoch, arrived_us: 0, message })
    }

    /// Lets time pass until a write is on its way to an owner, and returns a copy of that message.
    fn copy_next_write(&mut self) -> Event {
        for _ in 0..1_000 {
            for (_, event) in self.queue.values() {
                if let Some(Event::Peer(Received { from, epoch, message, .. })) = event
                    && message
                        .singles()
                        .iter()
                        .chain(message.data())
                        .any(|it| matches!(it.body, Body::Replicate { .. }))
                {
                    return Event::Peer(Received {
                        from: *from,
                        epoch: *epoch,
                        arrived_us: 0,
                        message: message.clone(),
                    });
                }
            }
            self.tick(1);
        }
        panic!("no write was sent within a second")
    }

    /// Moves the clocks without running any timer.
    fn skip_ms(&mut self, ms: u64) {
        self.now = Now { wall_ms: self.now.wall_ms + ms, mono_us: self.now.mono_us + ms * 1_000 };
    }

    fn tick(&mut self, ms: u64) {
        self.skip_ms(ms);
        (0..self.nodes.len()).for_each(|node| self.deliver(node, None));
    }

    fn wait(&mut self, seconds: u64) {
        (0..seconds * 10).for_each(|_| self.tick(100));
    }

    /// Cuts one node off, or heals the cluster, and gives every node the matching view.
    fn isolate(&mut self, isolated: Option<usize>) {
        self.isolated = isolated;
        for node in 0..self.nodes.len() {
            let mark = |view: View, other: usize| view.with_up(self.nodes[other].0, self.are_linked(node, other));
            let view = (0..self.nodes.len()).fold(self.view.clone(), mark);
            self.deliver(node, Event::News(News::View(Arc::new(view))));
        }
        self.wait(3);
    }

    /// Lets a millisecond pass, and returns a first attempt with a new operation ID.
    fn request(&mut self, key: &str, op: Op, consistency: Consistency) -> Request {
        self.tick(1);
        let op_id = Some(OpId::new(self.now.wall_ms, [0; 10]));
        Request { op_id, remember: self.remember, consistency, ..Request::new(Key::new(key.to_string()), op) }
    }

    /// Sends a request without waiting for its answer.
    fn submit(&mut self, node: usize, request: Request, terms: Terms) -> RequestTicket {
        self.requests += 1;
        let (ticket, sole) = (self.requests, true);
        self.deliver(node, Event::Request(ClientRequest { ticket, request, terms: terms.unless_default(), sole }));
        ticket
    }

    /// Lets time pass until the request is answered.
    fn answer(&mut self, ticket: RequestTicket) -> (Response, Proof) {
        let until_ms = self.now.wall_ms + 5_000;
        while !self.answers.contains_key(&ticket) && self.now.wall_ms < until_ms {
            self.tick(1);
        }
        self.answers.remove(&ticket).expect("an answer within the timeout")
    }

    fn call(&mut self, node: usize, request: Request, terms: Terms) -> (Response, Proof) {
        let ticket = self.submit(node, request, terms);
        self.answer(ticket)
    }

    /// Runs a request at `quorum`, or at `one` on the isolated node.
    fn run_with(&mut self, node: usize, key: &str, op: Op, terms: Terms) -> (Response, Proof) {
        let consistency = if self.isolated == Some(node) { Consistency::ONE } else { Consistency::default() };
        let request = self.request(key, op, consistency);
        self.call(node, request, terms)
    }

    fn run(&mut self, node: usize, key: &str, op: Op) -> Reply {
        self.run_with(node, key, op, Terms::default()).0.result.unwrap()
    }

    /// Runs a step of a transaction on the key `k`.
    fn run_action(&mut self, node: usize, action: Action, op: Op) -> Response {
        let request = self.request("k", op, Consistency::default()).with_action(action);
        self.call(node, request, Terms::default()).0
    }

    /// Makes an owner of a cluster with one zone coordinate a plain write from its own copy, and replicate it to a majority.
    fn write_at(&mut self, node: usize, key: &str, op: Op) -> Receipt {
        let request = self.request(key, op, own_quorum());
        let (Response { result, receipt }, _) = self.call(node, request, Terms::default());
        result.map(|_| receipt).unwrap()
    }

    /// Returns the sum of a counter over all nodes.
    fn count(&self, name: &str) -> u64 {
        self.nodes.iter().map(|(_, shard, _)| shard.status().stats.get(name)).sum()
    }

    /// Returns the number of entries that all nodes have read since the last call.
    fn take_reads(&self) -> usize {
        self.nodes.iter().map(|(.., store)| store.read.take()).sum()
    }

    /// Returns the number of deleted index entries that all nodes' scans have passed since the last call.
    fn take_index_tombstones(&self) -> usize {
        self.nodes.iter().map(|(.., store)| store.stepped_over.take()).sum()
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

    /// Returns the number of rows of the key `k`, without the notes and replies that expire by themselves.
    fn key_rows(&self, node: usize) -> usize {
        let (prefix, mut count) = (key_prefix(self.view.partition_of(b"k"), &Key::new("k")), 0);
        let mut visit = |at: &[u8], _: &[u8]| {
            count += usize::from(at.starts_with(&prefix[..]));
            true
        };
        self.nodes[node].2.store.scan(Space::Rows, &[0], &[1], &mut visit).unwrap();
        count
    }

    fn rows(&self, node: usize) -> usize {
        self.stored(node, Space::Rows, 0).0
    }
}
