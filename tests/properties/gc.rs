//! Garbage collection is invisible to clients, and it eventually removes all garbage.

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;
use tidewater::data::id::OpId;
use tidewater::data::op::{Condition, DeadlineCondition, Key, Op, Reply, Request, RequestError, SetExpiry};
use tidewater::internal::data::clock::Now;
use tidewater::internal::node::io::ShardOptions;
use tidewater::internal::ring::view::View;
use tidewater::internal::sim::load::{self, SiblingsRead};
use tidewater::internal::sim::random::Random;
use tidewater::internal::storage::{Space, Storage};

use super::model::Model;
use super::node::{self, START, layout};

const NEVER_US: u64 = u64::MAX >> 1;

/// A cluster of one node.
struct Node {
    lane: node::Node,
    random: Random,
    read: SiblingsRead,
    now: Now,
    op_id_window_ms: u64,
}

impl Node {
    fn new(collect_rest_us: u64, seed: u64) -> Self {
        let view = View::agreed(layout(&["n1"], 1)).all_up();
        let (id, now) = (view.layout.members[0].id, START);
        let options =
            ShardOptions { settle_us: 100_000, collect_rest_us, op_id_window_ms: 2_000, ..ShardOptions::new(id) };
        let op_id_window_ms = options.op_id_window_ms;
        let mut lane = node::start(options, view, 1, now);
        lane.are_requests_sole = false;
        let (random, read) = (Random::new(seed), SiblingsRead::new());
        Self { lane, random, read, now, op_id_window_ms }
    }

    /// Advances time by `for_us`, running the shard's timers as they fall due.
    fn advance(&mut self, for_us: u64) {
        let until_us = self.now.mono_us + for_us;
        while self.now.mono_us < until_us {
            let next_us = self.lane.shard.poll_timeout().max(self.now.mono_us + 1_000).min(until_us);
            self.now.wall_ms += (next_us / 1_000) - self.now.mono_us / 1_000;
            self.now.mono_us = next_us;
            self.lane.run_batch(self.now, Vec::new(), Vec::new()).unwrap();
        }
    }

    /// Runs one random operation. Returns its key, the operation and the reply.
    fn step(
        &mut self,
        kinds: &[u8],
        number: u64,
        models: &BTreeMap<Key, Model>,
    ) -> (Key, Op, Result<Reply, RequestError>) {
        let rest_us = match self.random.below(8) {
            0 => self.random.between(0, 12_000_000),
            1 | 2 => self.random.between(0, 2_000_000),
            _ => 1_000,
        };
        self.advance(rest_us);
        let (key, mut op, _) = load::draw(&mut self.random, kinds, 1, number as usize, self.now.wall_ms, &self.read);
        if let Some(model) = models.get(&key) {
            op = model.with_one_expiry(op, self.now.wall_ms);
        }
        // Uncollected garbage can change where a page ends, so use a single page.
        if let Op::SetPageRemove { limit, .. } | Op::HashPageRemove { limit, .. } = &mut op {
            *limit = u32::MAX;
        }
        let fresh = Request::new(key.clone(), op.clone());
        let op_id = Some(OpId::new(self.now.wall_ms, [number as u8; 10]));
        let out = self.lane.run_batch(self.now, vec![Request { op_id, ..fresh }], Vec::new()).unwrap();
        assert_eq!(out.responses().count(), 1, "answered at once");
        let mut result = out.responses().next().unwrap().result.clone();
        if let Ok(reply) = &mut result {
            load::remember(&mut self.read, &key, reply);
            // The collector's own removals use up dots, so the context tokens of the two nodes differ.
            if let Reply::Siblings { context, .. } = reply {
                context.clear();
            }
        }
        (key, op, result)
    }
}

/// The collector must keep up with many expiries at once, or a session store fills its disk.
#[test]
fn many_keys_that_expire_together_are_collected_quickly() {
    let mut node = Node::new(1_000_000, 0);
    let at_ms = node.now.wall_ms + 5_000;
    for number in 0..20_000 {
        let op = match number % 2 {
            0 => Op::Set {
                value: Bytes::from_static(b"v"),
                expiry: SetExpiry::At(at_ms),
                condition: Condition::Always,
                old: false,
            },
            _ => Op::SetAdd { members: vec![Bytes::from_static(b"m")] },
        };
        let ends = Op::SetDeadline { at_ms: Some(at_ms), condition: DeadlineCondition::Always };
        for op in [op, ends] {
            let request = Request::new(Key::new(number.to_string()), op);
            node.lane.run_batch(node.now, vec![request], Vec::new()).unwrap();
        }
    }
    node.advance(60_000_000);
    let mut rows = 0;
    node.lane
        .store
        .scan(Space::Rows, &[], &[0xff; 12], &mut |_, _| {
            rows += 1;
            true
        })
        .unwrap();
    assert_eq!(rows, 0);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2000, ..ProptestConfig::default() })]

    #[test]
    fn garbage_collection_changes_no_reply(seed in any::<u64>(), steps in 1..200_u64, mixed in any::<bool>()) {
        let mut drops = Node::new(1_000_000, seed);
        let mut keeps = Node::new(NEVER_US, seed);
        let kinds = if mixed { &b"x"[..] } else { load::KINDS };
        let mut models: BTreeMap<Key, Model> = BTreeMap::new();
        let mut history = Vec::new();
        for number in 0..steps {
            let ((key, op, dropped), (_, _, kept)) = (drops.step(kinds, number, &models), keeps.step(kinds, number, &models));
            history.push(format!("{} {:?} {op:?} -> {kept:?}", keeps.now.wall_ms, key.bytes));
            prop_assert!(dropped == kept, "{dropped:?} on the collecting node, after\n{}", history.join("\n"));
            let checked = models.entry(key).or_default().check(&op, keeps.now.wall_ms, &kept);
            prop_assert!(checked.is_ok(), "{}, after\n{}", checked.unwrap_err().1, history.join("\n"));
        }
        drops.advance(drops.op_id_window_ms * 1_000 + 200_000_000);
        prop_assert_eq!(drops.lane.shard.status().garbage, 0);
    }
}
