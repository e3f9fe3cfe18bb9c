//! The cost of a read follows the live data, however much has been removed before.
//!
//! Each test runs one node on RocksDB with a simulated clock. Cost is the number of entries that RocksDB's iterators step
//! over, so the results do not depend on the machine's speed.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use rocksdb::{PerfContext, PerfMetric};
use tidewater::data::decimal::Decimal;
use tidewater::data::id::{Incarnation, NodeId, OpId, Partition};
use tidewater::data::op::{Condition, DeadlineCondition, Key, Op, Reply, Request, ScanRequest, SetExpiry};
use tidewater::internal::data::clock::Now;
use tidewater::internal::node::bare_lane::{BareLane, Output};
use tidewater::internal::node::io::ShardOptions;
use tidewater::internal::node::replica::Overlay;
use tidewater::internal::node::shard::Shard;
use tidewater::internal::ring::view::View;
use tidewater::internal::storage::{Batch, RocksOptions, RocksStore, Space, Storage};
use tidewater::ring::layout::{Layout, Member};

/// The number of members or fields that stay in a collection.
const LIVE: usize = 10;
/// The number added and removed per round.
const BATCH: usize = 200;
const ROUNDS: usize = 3;
/// Enough simulated time for expired rows to be garbage-collected.
const GC_MS: u64 = 150_000;

struct Node {
    lane: BareLane<RocksStore>,
    now: Now,
    requests: u64,
    _directory: tempfile::TempDir,
}

impl Node {
    fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let store = RocksStore::open(directory.path(), RocksOptions::default()).unwrap();
        let id = NodeId::from_name("n1");
        let [quic, resp, http] = [1, 2, 3].map(|port| format!("127.0.0.1:{port}"));
        let members = vec![Member { id, name: "n1".into(), zone: "a".into(), weight: 1, quic, resp, http }];
        let layout = Layout { version: 1, parent: 0, replicas: 1, partitions: 1, members };
        let view = Arc::new(View::agreed(Arc::new(layout)).with_up(id, true));
        // Without the object cache, every read reaches the store.
        let options = ShardOptions { objects_bytes: 0, op_id_window_ms: 30_000, ..ShardOptions::new(id) };
        let now = Now { wall_ms: 1_800_000_000_000, mono_us: 10_000_000 };
        let shard =
            Shard::start(options, view, Incarnation(1), now, &mut Overlay::new(&store as &dyn Storage)).unwrap();
        let mut lane = BareLane::new(shard, store);
        lane.are_requests_sole = false;
        let mut node = Self { lane, now, requests: 0, _directory: directory };
        node.advance(3_000);
        node
    }

    fn step(&mut self, ms: u64, request: Option<Request>) -> Output {
        self.now = Now { wall_ms: self.now.wall_ms + ms, mono_us: self.now.mono_us + 1_000 * ms };
        self.lane.run_batch(self.now, Vec::from_iter(request), Vec::new()).unwrap()
    }

    fn advance(&mut self, ms: u64) {
        for _ in 0..ms / 100 {
            self.step(100, None);
        }
    }

    fn run(&mut self, key: &str, op: Op) -> Reply {
        self.requests += 1;
        let mut unique = [0; 10];
        unique[..8].copy_from_slice(&self.requests.to_be_bytes());
        let op_id = Some(OpId::new(self.now.wall_ms, unique));
        let request = Request { op_id, ..Request::new(Key::new(key.to_owned()), op) };
        self.step(1, Some(request)).responses().next().expect("a single node replies at once").result.clone().unwrap()
    }

    fn set(&mut self, key: &str, expiry: SetExpiry) {
        self.run(key, Op::Set { value: "value".into(), expiry, condition: Condition::Always, old: false });
    }

    /// Counts the keys as `DBSIZE` does.
    fn count_keys(&mut self) -> usize {
        let scan = ScanRequest { limit: 10_000, timeout_us: 1_000_000, ..ScanRequest::new(Partition(0)) };
        let page = self.lane.run_scan(self.now, scan).unwrap().pages.pop().expect("a page").unwrap();
        assert_eq!(page.next, None);
        page.keys.len()
    }

    /// Returns the number of dead entries in RocksDB. A scan across partitions steps over all of them.
    fn dead_entries(&self) -> u64 {
        let mut live = 0;
        let all = steps(|| {
            let mut count = |_: &[u8], _: &[u8]| {
                live += 1;
                true
            };
            self.lane.store.scan(Space::Rows, b"", b"\xff", &mut count).unwrap();
        });
        all - live
    }
}

/// Returns the number of entries that RocksDB steps over during `work`.
fn steps(work: impl FnOnce()) -> u64 {
    let counters = PerfContext::default();
    let count = || {
        counters.metric(PerfMetric::InternalKeySkippedCount) + counters.metric(PerfMetric::InternalDeleteSkippedCount)
    };
    let before = count();
    work();
    count() - before
}

fn names(numbers: Range<usize>) -> Vec<Bytes> {
    numbers.map(|number| format!("name{number}").into()).collect()
}

/// Adds members or fields to the collection at a key.
type Add = fn(&mut Node, &str, Vec<Bytes>);

fn add_members(node: &mut Node, key: &str, members: Vec<Bytes>) {
    node.run(key, Op::SetAdd { members });
}

fn add_fields(node: &mut Node, key: &str, fields: Vec<Bytes>) {
    // Both values that the store's sparse-range cache copies and values that it looks up.
    let value = |at: usize| Bytes::from(vec![b'v'; if at.is_multiple_of(2) { 1 } else { 1_000 }]);
    let fields = fields.into_iter().enumerate().map(|(at, field)| (field, value(at))).collect();
    node.run(key, Op::HashSet { fields, absent_only: false });
}

fn add_counters(node: &mut Node, key: &str, fields: Vec<Bytes>) {
    for field in fields {
        node.run(key, Op::HashIncrement { field, by: Decimal::from_integer(1), integer: true });
    }
}

fn set_reads() -> Vec<Op> {
    let pick = Op::SetPick { count: 1, repeat: false, remove: false, seed: 7 };
    vec![Op::Exists, Op::Deadline, Op::SetLength, Op::SetMembers, Op::SetPage { from: 0, limit: 100 }, pick]
}

fn hash_reads() -> Vec<Op> {
    vec![Op::Exists, Op::Deadline, Op::HashLength, Op::HashAll, Op::HashPage { from: 0, limit: 100 }]
}

/// Passes batches of entries through one collection, then checks that it reads like a fresh one with the same contents.
fn check_churn(add: Add, reads: &[Op], remove: impl Fn(&mut Node, &str, Vec<Bytes>)) {
    let mut node = Node::start();
    for round in 0..ROUNDS {
        // Only the first read of a range steps over its tombstones. The last round's must cost readers nothing.
        if round == ROUNDS - 1 {
            add(&mut node, "used", names(0..1));
            for op in reads {
                node.run("used", op.clone());
            }
            remove(&mut node, "used", names(0..1));
        }
        let batch = names(LIVE + round * BATCH..LIVE + (round + 1) * BATCH);
        add(&mut node, "used", batch.clone());
        remove(&mut node, "used", batch);
    }
    add(&mut node, "used", names(0..LIVE));
    add(&mut node, "fresh", names(0..LIVE));
    assert!(node.dead_entries() >= (ROUNDS * BATCH) as u64, "RocksDB has not compacted the tombstones away");
    for op in reads {
        let (mut used, mut fresh) = (None, None);
        let used_steps = steps(|| used = Some(node.run("used", op.clone())));
        let fresh_steps = steps(|| fresh = Some(node.run("fresh", op.clone())));
        assert_eq!(used, fresh, "{op:?}");
        assert!(used_steps <= 3 * fresh_steps, "{op:?}: {used_steps} steps, but {fresh_steps} for a fresh key");
    }
}

fn check_sets_and_hashes(remove: impl Fn(&mut Node, &str, Vec<Bytes>)) {
    check_churn(add_members, &set_reads(), &remove);
    check_churn(add_fields, &hash_reads(), &remove);
}

#[test]
fn members_removed_by_name() {
    check_churn(add_members, &set_reads(), |node, key, members| {
        node.run(key, Op::SetRemove { members });
    });
}

#[test]
fn members_popped() {
    check_churn(add_members, &set_reads(), |node, key, members| {
        for seed in 0..members.len() as u64 {
            node.run(key, Op::SetPick { count: 1, repeat: false, remove: true, seed });
        }
    });
}

#[test]
fn fields_removed_by_name() {
    check_churn(add_fields, &hash_reads(), |node, key, fields| {
        node.run(key, Op::HashRemove { fields });
    });
}

#[test]
fn counter_fields_removed_and_collected() {
    check_churn(add_counters, &hash_reads(), |node, key, fields| {
        node.run(key, Op::HashRemove { fields });
        node.advance(GC_MS);
    });
}

#[test]
fn collections_deleted() {
    check_sets_and_hashes(|node, key, _| {
        node.run(key, Op::Delete);
    });
}

#[test]
fn collections_overwritten_by_a_string() {
    check_sets_and_hashes(|node, key, _| {
        node.set(key, SetExpiry::Never);
        node.run(key, Op::Delete);
    });
}

#[test]
fn collections_expired_and_collected() {
    check_sets_and_hashes(|node, key, _| {
        let at_ms = Some(node.now.wall_ms + 50);
        node.run(key, Op::SetDeadline { at_ms, condition: DeadlineCondition::Always });
        node.advance(GC_MS);
    });
}

#[test]
fn siblings_superseded() {
    let mut node = Node::start();
    for (key, writes) in [("used", BATCH), ("fresh", 1)] {
        for _ in 0..writes {
            let Reply::Siblings { context, .. } = node.run(key, Op::SiblingsGet) else { panic!("not siblings") };
            node.run(key, Op::SiblingsPut { value: "value".into(), context: Some(context) });
        }
    }
    assert!(node.dead_entries() >= BATCH as u64);
    let [used, fresh] = ["used", "fresh"].map(|key| steps(|| drop(node.run(key, Op::SiblingsGet))));
    assert!(used <= 3 * fresh, "{used} steps, but {fresh} for a fresh key");
}

#[test]
fn keys_expired_in_bulk() {
    const EXPIRING: usize = 2_000;
    let mut node = Node::start();
    for number in 0..LIVE {
        node.set(&format!("live{number}"), SetExpiry::Never);
    }
    let fresh = steps(|| assert_eq!(node.count_keys(), LIVE));
    let expiry = SetExpiry::At(node.now.wall_ms + 5_000);
    for number in 0..EXPIRING {
        node.set(&format!("expiring{number}"), expiry);
    }
    let before_expiry = steps(|| assert_eq!(node.count_keys(), LIVE + EXPIRING));
    // While garbage collection runs, a count never costs much more than it did before the keys expired.
    for _ in 0..GC_MS / 5_000 {
        node.advance(5_000);
        let during = steps(|| assert_eq!(node.count_keys(), LIVE));
        assert!(during <= 3 * before_expiry, "{during} steps, but {before_expiry} before the expiry");
    }
    assert!(node.dead_entries() >= EXPIRING as u64);
    let after = steps(|| assert_eq!(node.count_keys(), LIVE));
    assert!(after <= 3 * fresh, "{after} steps, but {fresh} before the keys were written");
}

#[test]
fn a_stack_in_an_index_costs_the_same_after_any_number_of_pops() {
    let directory = tempfile::tempdir().unwrap();
    let store = RocksStore::open(directory.path(), RocksOptions::default()).unwrap();
    let skipped = || PerfContext::default().metric(PerfMetric::InternalDeleteSkippedCount);
    for reverse in [false, true] {
        let start = [b'z', 0, u8::from(reverse)];
        let key = |number: u32| [&start[..], &(if reverse { number } else { !number }).to_be_bytes()].concat();
        let end = [&start[..], &[u8::MAX; 5]].concat();
        for top in 0..500 {
            let mut batch = Batch::new();
            batch.put(Space::Meta, key(top), "element");
            if top > 1 {
                batch.delete(Space::Meta, key(top - 1));
            }
            store.commit(&batch, false).unwrap();
            let (before, mut found) = (skipped(), Vec::new());
            let visit = &mut |at: &[u8], _: &[u8]| {
                found.push(at.to_vec());
                true
            };
            match reverse {
                true => store.scan_back(Space::Meta, &start, &[key(top), vec![0]].concat(), visit).unwrap(),
                false => store.scan(Space::Meta, &key(top), &end, visit).unwrap(),
            }
            assert_eq!(found, if top == 0 { vec![key(0)] } else { vec![key(top), key(0)] });
            assert!(skipped() - before < 50, "element {top}, reverse: {reverse}");
        }
    }
}
