//! `tidewater-bench micro`: microbenchmarks of the calls on every request's path, in nanoseconds.
//!
//! The "storage turn" figures are a node's own share of a `SET` or `GET` at `quorum`, without a network. They time one
//! batch of 32 requests at the coordinator, the same batch at each other owner, and the processing of the replies, each
//! divided by 32.

use std::hint::black_box;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use tidewater::data::decimal::Decimal;
use tidewater::data::id::{Dot, Incarnation, NodeId, OpId, Partition, StoreId, hash64, mix64};
use tidewater::data::op::{Condition, Key, Op, Request, SetExpiry};
use tidewater::internal::data::clock::{Hlc, Now, Stamp};
use tidewater::internal::data::context::Context;
use tidewater::internal::data::row::{Generation, Register, Row, merge};
use tidewater::internal::node::bare_lane::{BareLane, Frame, Output};
use tidewater::internal::node::io::ShardOptions;
use tidewater::internal::node::membership::{Membership, SwimOptions};
use tidewater::internal::node::replica::Overlay;
use tidewater::internal::node::shard::Shard;
use tidewater::internal::ring::table::Table;
use tidewater::internal::ring::view::View;
use tidewater::internal::storage::{MemoryStore, Storage};
use tidewater::ring::layout::{Layout, Member};
use tidewater::ring::slot;

use crate::cluster::Outcome;
use crate::{Arguments, Figure, Machine};

/// Requests per batch.
const TURN: usize = 32;
/// Number of keys, which are overwritten repeatedly.
const KEYS: usize = 16 << 10;

pub(super) fn main(words: &[String]) -> Outcome<()> {
    let arguments = Arguments::parse(words, "Measures the cost of single calls.", 200);
    let machine = Machine::watch();
    let mut figures = Vec::new();
    ids(&arguments, &mut figures);
    decimals(&arguments, &mut figures);
    placement(&arguments, &mut figures);
    merging(&arguments, &mut figures);
    coding(&arguments, &mut figures);
    turns(&arguments, &mut figures, "memory", MemoryStore::new);
    #[cfg(feature = "rocks")]
    {
        let folder = tempfile::tempdir().expect("a folder for the stores");
        let number = std::cell::Cell::new(0);
        turns(&arguments, &mut figures, "rocks", || {
            number.set(number.get() + 1);
            let path = folder.path().join(number.get().to_string());
            tidewater::internal::storage::RocksStore::open(&path, Default::default()).expect("a new store opens")
        });
    }
    membership(&arguments, &mut figures);
    exchange(&arguments, &mut figures);
    crate::print("Cost of one call", &figures, &machine, arguments.json);
    Ok(())
}

fn measure<T>(arguments: &Arguments, figures: &mut Vec<Figure>, name: &str, work: impl FnMut() -> T) {
    if arguments.wants(name) {
        figures.push(crate::time(name, arguments.rounds, work));
    }
}

fn ids(arguments: &Arguments, figures: &mut Vec<Figure>) {
    let short = b"user:0000012345".to_vec();
    let long = vec![b'k'; 1_024];
    measure(arguments, figures, "id: hash a key of 15 bytes", || hash64(std::hint::black_box(&short)));
    measure(arguments, figures, "id: hash a key of 1 KiB", || hash64(std::hint::black_box(&long)));
    let id = OpId::new(1_700_000_000_000, [7; 10]);
    let text = id.to_string();
    measure(arguments, figures, "id: parse an operation id", || OpId::parse(std::hint::black_box(&text)));
    measure(arguments, figures, "id: print an operation id", || std::hint::black_box(id).to_string());
}

fn decimals(arguments: &Arguments, figures: &mut Vec<Figure>) {
    let one = Decimal::from_integer(1);
    let mut sum = Decimal::ZERO;
    measure(arguments, figures, "decimal: add", || {
        sum = sum.saturating_add(std::hint::black_box(one));
        sum
    });
    measure(arguments, figures, "decimal: parse an integer", || {
        Decimal::parse_integer(std::hint::black_box(b"1234567890"))
    });
    let number = Decimal::from_integer(1_234_567_890);
    measure(arguments, figures, "decimal: print", || std::hint::black_box(number).to_string());
}

/// Measures the cost of SWIM membership per node and second, with three nodes in simulated time and no network delay.
fn membership(arguments: &Arguments, figures: &mut Vec<Figure>) {
    let name = "membership: one node of 3, one idle second";
    if !arguments.wants(name) {
        return;
    }
    let members: Vec<NodeId> = (1..=3).map(NodeId).collect();
    let mut nodes: Vec<Membership> = members
        .iter()
        .map(|node| Membership::new(*node, 1, StoreId(node.0), &members, SwimOptions::default(), mix64(node.0)))
        .collect();
    let mut now_us = 0;
    let mut second = || {
        let end_us = now_us + 1_000_000;
        while let Some((due_us, at)) =
            (0..nodes.len()).filter_map(|at| nodes[at].poll_timeout().map(|due_us| (due_us, at))).min()
        {
            if due_us > end_us {
                break;
            }
            now_us = now_us.max(due_us);
            nodes[at].handle_timeout(now_us);
            let mut senders = vec![at];
            while let Some(from) = senders.pop() {
                while let Some((to, bytes)) = nodes[from].poll_transmit() {
                    let to = to.0 as usize - 1;
                    nodes[to].handle_datagram(now_us, members[from], &bytes);
                    while nodes[to].poll_event().is_some() {}
                    senders.push(to);
                }
            }
        }
        now_us = end_us;
    };
    let mut figure = crate::time(name, arguments.rounds, &mut second);
    figure.least /= 3.0;
    figure.median /= 3.0;
    figures.push(figure);
}

fn layout(nodes: usize) -> Layout {
    let member = |number: usize| {
        let name = format!("n{number}");
        Member {
            id: NodeId::from_name(&name),
            name,
            zone: "z1".into(),
            weight: 1,
            quic: format!("127.0.0.1:{}", 9_000 + number),
            resp: format!("127.0.0.1:{}", 7_000 + number),
            http: format!("127.0.0.1:{}", 8_000 + number),
        }
    };
    Layout::first(3, 1024, (1..=nodes).map(member).collect()).expect("a sound layout")
}

fn placement(arguments: &Arguments, figures: &mut Vec<Figure>) {
    let key = b"user:0000012345".to_vec();
    let view = View::agreed(Arc::new(layout(9)));
    measure(arguments, figures, "placement: the partition of a key of 15 bytes", || {
        slot::partition(black_box(&key), 1024)
    });
    let mut number = 0;
    measure(arguments, figures, "placement: the owners of a partition, 9 nodes", || {
        number = (number + 1) % 1024;
        view.owners(Partition(number)).fold(0, |sum, node| sum ^ node.0)
    });
    for (nodes, layout) in [9, 30].map(|nodes| (nodes, layout(nodes))) {
        measure(arguments, figures, &format!("placement: the table of a layout, {nodes} nodes"), || {
            Table::build(&layout)
        });
    }
}

fn register(counter: u64) -> Row {
    let dot = Dot { incarnation: Incarnation(1 + counter % 3), counter };
    Row::Register(Register {
        dot,
        stamp: Stamp { hlc: Hlc(counter), incarnation: dot.incarnation },
        life: Generation(0),
        deadline_ms: None,
        payload: Some(Bytes::from(vec![b'v'; 100])),
        removes: Vec::new(),
    })
}

fn merging(arguments: &Arguments, figures: &mut Vec<Figure>) {
    let mut seen = Context::default();
    for incarnation in 1..=3 {
        seen.insert_upto(Incarnation(incarnation), 1_000);
    }
    let (older, newer) = (register(900), register(1_001));
    measure(arguments, figures, "merge: a register with a newer one", || {
        merge(Some(older.clone()), &seen, Some(black_box(&newer).clone()), &seen)
    });
    let mut counter = 1_000;
    measure(arguments, figures, "merge: a dot into what has been seen", || {
        counter += 1;
        seen.insert(Dot { incarnation: Incarnation(2), counter })
    });
}

fn key(number: usize) -> Key {
    Key::new(format!("key:{:012}", number % KEYS))
}

/// A `SET` of 100 bytes.
fn set(number: usize) -> Request {
    let op = Op::Set {
        value: Bytes::from(vec![b'v'; 100]),
        expiry: SetExpiry::Never,
        condition: Condition::Always,
        old: false,
    };
    let mut request = Request::new(key(number), op);
    let mut random = [0; 10];
    random[..8].copy_from_slice(&(number as u64).to_be_bytes());
    request.op_id = Some(OpId::new(WALL_MS, random));
    request
}

const WALL_MS: u64 = 1_700_000_000_000;

/// Three single-lane nodes at the latest cluster version, each with its own store, whose messages are passed by hand.
struct Trio<S> {
    nodes: Vec<(NodeId, BareLane<S>)>,
    now: Now,
    number: usize,
}

impl<S: Storage> Trio<S> {
    fn new(store: impl Fn() -> S) -> Self {
        let view = Arc::new(View::agreed(Arc::new(layout(3))).all_up());
        let now = Now { mono_us: 1_000_000, wall_ms: WALL_MS };
        let mut nodes = Vec::new();
        for (number, member) in view.layout.members.iter().enumerate() {
            let store = store();
            let mut turn = Overlay::new(&store);
            let options = ShardOptions { objects_bytes: 32 << 20, ..ShardOptions::new(member.id) };
            let incarnation = Incarnation(mix64(number as u64 + 1));
            let shard = Shard::start(options, view.clone(), incarnation, now, &mut turn).expect("a sound store");
            drop(turn);
            nodes.push((member.id, BareLane::new(shard, store)));
        }
        // Warm up: exclude the bootstrap and each key's first write from the measurements.
        let mut trio = Self { nodes, now, number: 0 };
        for _ in 0..3 {
            trio.pass_second();
        }
        while trio.number < KEYS {
            trio.write_through(0);
        }
        trio
    }

    /// Coordinates one batch of `SET`s at the node `first`, and replicates it to the others.
    fn write_through(&mut self, first: usize) {
        let requests = self.requests();
        let frames = self.turn(first, requests, Vec::new()).frames;
        self.settle(frames);
    }

    /// Runs one second's timers and the exchanges that they start. Returns the bytes sent.
    fn pass_second(&mut self) -> usize {
        // Keep the wall clock fixed, so that later operation IDs do not expire.
        self.now.mono_us += 1_000_000;
        let frames = (0..3).flat_map(|at| self.turn(at, Vec::new(), Vec::new()).frames).collect();
        self.settle(frames)
    }

    /// Encodes, decodes and delivers frames until none remain. Returns the bytes sent.
    fn settle(&mut self, mut frames: Vec<Frame>) -> usize {
        let mut bytes = 0;
        while let Some(first) = frames.first() {
            let at = self.nodes.iter().position(|(id, _)| *id == first.to).expect("a member");
            let mut arrived = self.take_for(at, &mut frames);
            for frame in &mut arrived {
                let encoded = frame.encode();
                bytes += encoded.len();
                *frame = frame.decode(&encoded).expect("just encoded");
            }
            frames.extend(self.turn(at, Vec::new(), arrived).frames);
        }
        bytes
    }

    fn turn(&mut self, at: usize, requests: Vec<Request>, frames: Vec<Frame>) -> Output {
        self.nodes[at].1.run_batch(self.now, requests, frames).expect("a sound store")
    }

    /// Returns one batch of new `SET` requests.
    fn requests(&mut self) -> Vec<Request> {
        self.number += TURN;
        (self.number - TURN..self.number).map(set).collect()
    }

    /// Returns one batch of `GET` requests for existing keys.
    fn reads(&self) -> Vec<Request> {
        let first = mix64(self.number as u64) as usize % KEYS;
        (first..first + TURN).map(|number| Request::new(key(number), Op::Get)).collect()
    }

    /// Removes and returns the frames for the node `to`.
    fn take_for(&self, to: usize, frames: &mut Vec<Frame>) -> Vec<Frame> {
        frames.extract_if(.., |frame| frame.to == self.nodes[to].0).collect()
    }
}

/// Runs one batch of `SET`s and one of `GET`s. Returns the nanoseconds per request of each part that [`turns`] names.
fn time_turns<S: Storage>(trio: &mut Trio<S>) -> [f64; 6] {
    let mut took_ns = [0.0; 6];
    // Both other owners take each write, but only one of them confirms each read.
    for (first, requests, peers) in [(0, trio.requests(), 2), (3, trio.reads(), 1)] {
        let mut clocked = |trio: &mut Trio<S>, part: usize, at: usize, requests, frames| {
            let (count, begun) = (if part == 0 { TURN } else { peers * TURN }, Instant::now());
            let output = trio.turn(at, requests, frames);
            took_ns[first + part] += begun.elapsed().as_nanos() as f64 / count as f64;
            output
        };
        let (mut sent, mut answered) = (clocked(trio, 0, 0, requests, Vec::new()).frames, 0);
        for other in [1, 2] {
            let frames = trio.take_for(other, &mut sent);
            if !frames.is_empty() {
                let mut output = clocked(trio, 1, other, Vec::new(), frames);
                let replies = trio.take_for(0, &mut output.frames);
                answered += clocked(trio, 2, 0, Vec::new(), replies)
                    .responses()
                    .filter(|response| response.result.is_ok())
                    .count();
            }
        }
        assert_eq!(answered, TURN, "every request succeeds in one round trip");
    }
    took_ns
}

/// Times single batches on each node, on stores that grow from round to round.
fn turns<S: Storage>(arguments: &Arguments, figures: &mut Vec<Figure>, engine: &str, store: impl Fn() -> S) {
    let parts = [
        "32 SETs coordinated",
        "32 SETs taken from another",
        "32 acknowledgements counted",
        "32 GETs coordinated",
        "32 GETs looked up for another",
        "32 GETs answered",
    ];
    let names = parts.map(|part| format!("storage turn, {engine}: {part}, each"));
    if !names.iter().any(|name| arguments.wants(name)) {
        return;
    }
    let mut trio = Trio::new(store);
    let mut taken: [Vec<f64>; 6] = Default::default();
    for _ in 0..arguments.rounds * 5 {
        for (part, took_ns) in taken.iter_mut().zip(time_turns(&mut trio)) {
            part.push(took_ns);
        }
    }
    for (name, rounds) in names.iter().zip(taken) {
        if arguments.wants(name) {
            figures.push(Figure::of(name, "ns", rounds));
        }
    }
}

/// Measures one second's anti-entropy reports per node, including encoding and decoding, until no messages remain.
fn exchange(arguments: &Arguments, figures: &mut Vec<Figure>) {
    let name = "exchange: one node of 3, one second in which 4,096 SETs came";
    if !arguments.wants(name) {
        return;
    }
    let mut trio = Trio::new(MemoryStore::new);
    let (mut rounds, mut bytes) = (Vec::new(), 0);
    for _ in 0..arguments.rounds.div_ceil(4) {
        (0..4_096 / TURN).for_each(|batch| trio.write_through(batch % 3));
        let begun = Instant::now();
        bytes = trio.pass_second();
        rounds.push(begun.elapsed().as_nanos() as f64 / 3.0);
    }
    figures.push(Figure::of(name, "ns", rounds).noting(format!("{} bytes sent", bytes / 3)));
}

fn coding(arguments: &Arguments, figures: &mut Vec<Figure>) {
    let mut trio = Trio::new(MemoryStore::new);
    let requests = trio.requests();
    let frames = trio.turn(0, requests, Vec::new()).frames;
    let [frame, _] = &frames[..] else { panic!("each other owner gets all writes in one frame") };
    let bytes = frame.encode();
    let mut each = |name: &str, work: &mut dyn FnMut() -> usize| {
        if arguments.wants(name) {
            let mut figure = crate::time(name, arguments.rounds, work);
            figure.least /= TURN as f64;
            figure.median /= TURN as f64;
            figures.push(figure.noting(format!("{} bytes a message", bytes.len() / TURN)));
        }
    };
    // The coordinator has encoded each delta already, so this covers only the frame around them.
    each("codec: encode a SET for a replica, in frames of 32", &mut || black_box(frame).encode().len());
    each("codec: decode a SET for a replica, in frames of 32", &mut || {
        black_box(frame.decode(black_box(&bytes)).expect("just encoded"));
        TURN
    });
}
