//! Counts what one shard reads from its store for key scans, large deletes and scrubs.

use std::cell::Cell;

use bytes::Bytes;

use super::*;
use crate::data::id::OpId;
use crate::data::op::{Condition, Key, Op, Request, ScanRequest, SetExpiry};
use crate::node::event::{ClientRequest, News};
use crate::ring::record::tests::finalized;
use crate::storage::{Batch, MemoryStore, Space, Storage, Visitor};

/// A store that counts its lookups and the bytes of rows that it scans, except in scans that bypass the cache.
#[derive(Default)]
struct Counting {
    store: MemoryStore,
    bytes: Cell<usize>,
    lookups: Cell<usize>,
}

impl Storage for Counting {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.lookups.set(self.lookups.get() + 1);
        self.store.get(space, key)
    }

    fn scan(&self, space: Space, from: &[u8], to: &[u8], visit: Visitor) -> Result<(), StoreError> {
        self.store.scan(space, from, to, &mut |key, value| {
            self.bytes.set(self.bytes.get() + if space == Space::Rows { value.len() } else { 0 });
            visit(key, value)
        })
    }

    fn scan_once(&self, space: Space, from: &[u8], to: &[u8], visit: Visitor) -> Result<(), StoreError> {
        self.store.scan(space, from, to, visit)
    }

    fn commit(&self, batch: &Batch, sync: bool) -> Result<(), StoreError> {
        self.store.commit(batch, sync)
    }

    fn sync(&self) -> Result<(), StoreError> {
        Ok(())
    }

    fn size_bytes(&self) -> u64 {
        self.store.size_bytes()
    }
}

/// The only node of a cluster.
struct Node {
    shard: Shard,
    store: Counting,
    now: Now,
}

impl Node {
    fn new() -> Self {
        Self::start(Counting::default(), 1_800_000_000_000)
    }

    fn start(store: Counting, wall_ms: u64) -> Self {
        let mut record = finalized(1, &["a"]);
        record.layout.partitions = 2;
        let (view, options) = (Arc::new(View::of_record(&record).all_up()), ShardOptions::new(NodeId::from_name("a")));
        let now = Now { wall_ms, mono_us: 1_000_000 };
        let shard = Shard::start(options, view, Incarnation(wall_ms), now, &mut Overlay::new(&store as &dyn Storage));
        Self { shard: shard.unwrap(), store, now }
    }

    fn restart(self) -> Self {
        Self::start(self.store, self.now.wall_ms + 1)
    }

    fn run(&mut self, after_ms: u64, inputs: impl IntoIterator<Item = Event>) -> Effects {
        self.now = Now { wall_ms: self.now.wall_ms + after_ms, mono_us: self.now.mono_us + after_ms * 1_000 };
        let (mut overlay, mut out) = (Overlay::new(&self.store as &dyn Storage), Effects::new(self.shard.epoch()));
        self.shard.begin(self.now);
        for event in inputs {
            self.shard.handle_event(self.now, event, &mut overlay, &mut out).unwrap();
        }
        self.shard.run_timers(self.now, &mut overlay, &mut out).unwrap();
        self.shard.end_batch(&mut overlay, &mut out);
        self.store.commit(&overlay.into_batch(), out.needs_sync()).unwrap();
        out
    }

    fn request(&self, key: &str, op: Op) -> Event {
        let op_id = Some(OpId::new(self.now.wall_ms, [0; 10]));
        let request = Request { op_id, ..Request::new(Key::new(key.to_owned()), op) };
        Event::Request(ClientRequest { ticket: 1, request, terms: None, sole: true })
    }

    fn write(&mut self, key: &str, op: Op) {
        self.run(1, [self.request(key, op)]).replies.remove(0).response.result.unwrap();
    }

    /// Counts the keys with the hash tag `{t}` in pages of `limit`. `before` runs in the batch of the first page.
    fn count(&mut self, limit: u32, mut before: Option<Event>) -> usize {
        let (partition, mut after, mut count) = (self.shard.view.partition_of(b"t"), None, 0);
        loop {
            let scan =
                ScanRequest { after, limit, timeout_us: 1_000_000, majority: false, ..ScanRequest::new(partition) };
            let inputs = before.take().into_iter().chain([Event::Scan { ticket: 2, scan }]);
            let page = self.run(1, inputs).pages.remove(0).1.unwrap().into_keys().unwrap();
            assert!(page.keys.len() <= limit as usize);
            (after, count) = (page.next, count + page.keys.len());
            if after.is_none() {
                return count;
            }
        }
    }
}

fn set(bytes: usize, expiry: SetExpiry) -> Op {
    Op::Set { value: vec![7; bytes].into(), expiry, condition: Condition::Always, old: false }
}

fn members(count: u32) -> Op {
    Op::SetAdd { members: (0..count).map(|number| number.to_string().into()).collect() }
}

#[test]
fn scans_read_a_large_value_once_and_notice_every_change() {
    let mut node = Node::new();
    for number in 0..10 {
        node.write(&format!("{{t}}large{number}"), set(10_000, SetExpiry::Never));
        node.write(&format!("{{t}}small{number}"), set(1, SetExpiry::Never));
    }
    node.write("{t}brief", set(10_000, SetExpiry::At(node.now.wall_ms + 500)));
    node.write("{t}set", members(1_000));
    assert_eq!(node.count(100, None), 22);
    for limit in [1, 3, 100] {
        node.store.bytes.set(0);
        assert_eq!(node.count(limit, None), 22);
        assert!(node.store.bytes.get() < 2_000, "{} bytes", node.store.bytes.get());
    }
    assert_eq!(node.count(100, Some(node.request("{t}large0", Op::Delete))), 21);
    assert_eq!(node.count(3, None), 21);
    node.run(500, None);
    assert_eq!(node.count(3, None), 20);
    node.write("{t}brief", set(10_000, SetExpiry::Never));
    assert_eq!(node.count(3, None), 21);
}

#[test]
fn a_large_removal_scans_adjacent_rows_and_looks_up_scattered_ones() {
    let mut node = Node::new();
    node.write("{t}set", members(4_000));
    node.store.bytes.set(0);
    node.write("{t}set", Op::SetRemove { members: (0..40).map(|number| number.to_string().into()).collect() });
    assert!(node.store.bytes.get() < 20_000, "{} bytes", node.store.bytes.get());
    node.store.lookups.set(0);
    node.write("{t}set", Op::Delete);
    assert!(node.store.lookups.get() < 20, "{} lookups", node.store.lookups.get());
    assert_eq!(node.count(100, None), 0);
}

#[test]
fn a_scrub_compares_each_row_once_across_restarts_and_bypasses_the_cache() {
    let mut node = Node::new();
    ["a", "b"].into_iter().for_each(|key| node.write(key, members(1_500)));
    node.store.bytes.set(0);
    node.run(1, [Event::News(News::Scrub)]);
    assert_eq!((node.shard.background.scrubber.scrub.report().rows, node.store.bytes.get()), (512, 0));
    for _ in 0..5 {
        node = node.restart();
        node.run(10_000, None);
    }
    let report = node.shard.background.scrubber.scrub.report();
    assert_eq!((report.running, report.rows, report.partitions_done, report.skipped), (false, 3_000, 2, 0));
    assert!(!node.restart().shard.background.scrubber.scrub.report().running);
}

#[test]
fn a_node_that_restarts_every_hour_scrubs_once_a_day() {
    let (mut node, mut scrubs) = (Node::new(), 0);
    for _ in 0..3 * 24 + 3 {
        node.run(3_600_000, None);
        node.run(1, None);
        scrubs += node.shard.background.scrubber.scrub.report().partitions_done / 2;
        node = node.restart();
    }
    assert_eq!(scrubs, 3);
}
