//! Provisional writes: concurrent additions whose coordinator missed an expiry change, a deletion or both.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::ops::{add, dice, expire_at, increment, members};
use super::{Cluster, Envelope};
use crate::data::consistency::Level;
use crate::data::decimal::Decimal;
use crate::data::op::{Op, Reply};

/// Returns an addition to a counter, a set, a hash or a hash counter, for `kind` 0 to 3.
fn put(kind: usize, name: &str) -> Op {
    let text = |name: &str| Bytes::copy_from_slice(name.as_bytes());
    match kind {
        0 => increment(),
        1 => add(name),
        2 => Op::HashSet { fields: vec![(text(name), text("v"))], absent_only: false },
        _ => Op::HashIncrement { field: text(name), by: Decimal::from_integer(1), integer: true },
    }
}

fn remove(kind: usize, name: &str) -> Op {
    let name = Bytes::copy_from_slice(name.as_bytes());
    match kind {
        0 => Op::Delete,
        1 => Op::SetRemove { members: vec![name] },
        _ => Op::HashRemove { fields: vec![name] },
    }
}

/// Returns a cluster in which a value was written, given a 10-second TTL and deleted. Node 2 missed the deletion.
fn deleted(before: Op) -> Cluster {
    let mut net = Cluster::scripted();
    net.finish(0, before, None).unwrap();
    net.finish(0, expire_at(net.now.wall_ms + 10_000), None).unwrap();
    net.finish(0, Op::Delete, Some(2)).unwrap();
    net
}

impl Cluster {
    /// Delivers the next message of a random link. Each link stays in FIFO order.
    fn deliver_random(&mut self, below: &mut impl FnMut(usize) -> usize) {
        if !self.in_flight.is_empty() {
            let Envelope { from, to, .. } = self.in_flight[below(self.in_flight.len())];
            let first = self.in_flight.iter().position(|envelope| (envelope.from, envelope.to) == (from, to)).unwrap();
            self.deliver_at(first);
        }
    }

    /// Like [`Self::deliver_random`], but four times out of five avoids the node `slow` if another message is in
    /// flight.
    fn deliver_random_with_slow(&mut self, slow: usize, below: &mut impl FnMut(usize) -> usize) {
        let waits = std::mem::take(&mut self.in_flight);
        let is_held = |envelope: &Envelope| envelope.to == slow;
        let (held, free): (Vec<_>, Vec<_>) = waits.into_iter().partition(is_held);
        let (now, later) = if free.is_empty() || below(5) == 0 { (held, free) } else { (free, held) };
        self.in_flight = now;
        self.deliver_random(below);
        self.in_flight.extend(later);
    }
}

/// The additions must not use each other as anchors, or none is relocated and all expire with the deleted value.
#[test]
fn concurrent_additions_after_a_deletion_do_not_inherit_its_expiry() {
    let field = |name: &str| Op::HashIncrement {
        field: Bytes::copy_from_slice(name.as_bytes()),
        by: Decimal::from_integer(1),
        integer: true,
    };
    let cases: [(Op, [Op; 3], Op, Reply); 3] = [
        (add("a"), [add("b"), add("c"), add("d")], Op::SetMembers, members(&["b", "c", "d"])),
        (increment(), [increment(), increment(), increment()], Op::Get, Reply::Value(Some("3".into()))),
        (field("a"), [field("b"), field("c"), field("d")], Op::HashLength, Reply::Integer(3)),
    ];
    for (before, added, read, expected) in cases {
        let mut net = deleted(before);
        let tickets = added.map(|op| net.start(2, Level::Quorum, op));
        net.deliver_all();
        for ticket in tickets {
            assert!(net.result(ticket).is_ok());
        }
        net.assert_reads_everywhere(&read, &expected);
        net.skip_ms(20_000);
        net.assert_reads_everywhere(&read, &expected);
    }
}

/// Later increments must not hide that the first attempt went into an expired TTL generation.
#[test]
fn the_retry_of_an_expired_increment_counts_despite_later_increments() {
    for (is_deleted, again_first) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut net = Cluster::scripted();
        net.finish(2, increment(), None).unwrap();
        let ends_ms = net.now.wall_ms + if is_deleted { 10_000 } else { 1_000 };
        net.finish(1, expire_at(ends_ms), Some(2)).unwrap();
        if is_deleted {
            net.finish(1, Op::Delete, Some(2)).unwrap();
        }
        net.skip_ms(2_000);
        let (_, x) = net.attempt(2, "k", Level::Quorum, increment(), None);
        let after = net.start(2, Level::Quorum, increment());
        net.skip_ms(150);
        let late = if again_first { std::mem::take(&mut net.in_flight) } else { Vec::new() };
        net.deliver_all();
        let (again, _) = net.attempt(1, "k", Level::Quorum, increment(), Some(x));
        net.deliver_between(1, 0);
        net.in_flight.extend(late);
        net.deliver_all();
        assert!(net.result(after).is_ok() && net.result(again).is_ok());
        let case = format!("deleted {is_deleted}, again first {again_first}");
        for _ in 0..2 {
            for at in 0..3 {
                let actual = net.finish(at, Op::Get, None);
                assert_eq!(actual, Ok(Reply::Value(Some("2".into()))), "{case}, at {at}");
            }
            net.skip_ms(20_000);
        }
    }
}

/// For any message order and any missed expiry or deletion: additions after a deletion persist, and other additions
/// expire with the key.
#[test]
fn additions_persist_or_expire_correctly_in_any_message_order() {
    let mut below = dice(1);
    for round in 0..2_000 {
        let kind = below(4);
        let is_deleted = below(3) > 0;
        let mut net = Cluster::scripted();
        net.finish(below(3), put(kind, "a"), None).unwrap();
        let ends_ms = net.now.wall_ms + 10_000;
        let misses = below(3);
        let missed = [Some(misses), None][below(2)];
        net.finish((misses + 1 + below(2)) % 3, expire_at(ends_ms), missed).unwrap();
        if is_deleted {
            net.finish((misses + 1 + below(2)) % 3, Op::Delete, Some(misses)).unwrap();
        }
        let names: Vec<String> = (0..1 + below(5)).map(|at| format!("m{at}")).collect();
        let mut tickets = Vec::new();
        for name in &names {
            tickets.push(net.start(misses, Level::Quorum, put(kind, name)));
            for _ in 0..below(4) {
                net.deliver_random(&mut below);
            }
        }
        while !net.in_flight.is_empty() {
            net.deliver_random(&mut below);
        }
        for ticket in tickets {
            assert!(net.result(ticket).is_ok(), "round {round}");
        }
        for is_late in [false, true] {
            let live_count = if is_deleted {
                names.len()
            } else if is_late {
                0
            } else {
                names.len() + 1
            };
            let (read, expected) = match kind {
                0 => (Op::Get, Reply::Value((live_count > 0).then(|| live_count.to_string().into()))),
                1 => (Op::SetLength, Reply::Integer(live_count as i64)),
                _ => (Op::HashLength, Reply::Integer(live_count as i64)),
            };
            for at in 0..3 {
                let actual = net.finish(at, read.clone(), None);
                let case = format!("round {round}, kind {kind}, deleted {is_deleted}, late {is_late}, at {at}");
                assert_eq!(actual.as_ref(), Ok(&expected), "{case}");
            }
            net.skip_ms(20_000);
        }
    }
}

/// One client issues quorum writes in sequence through any node, while one owner gets its messages late. The resulting
/// contents and expiry match those of a single node.
#[test]
fn one_client_sees_single_node_behaviour() {
    let text = |name: &str| Bytes::copy_from_slice(name.as_bytes());
    for round in 0..2_000 {
        let mut below = dice(round);
        let (kind, slow) = (below(4), below(3));
        let mut net = Cluster::scripted();
        let ends_ms = net.now.wall_ms + 1_000_000;
        let (mut live, mut will_end, mut history) = (BTreeMap::<String, i64>::new(), false, Vec::new());
        for _ in 0..3 + below(8) {
            let name = format!("m{}", if kind == 0 { 0 } else { below(3) });
            let op = match below(11) {
                0..=4 => {
                    *live.entry(name.clone()).or_default() += 1;
                    put(kind, &name)
                }
                5 | 6 => {
                    live.remove(&name);
                    remove(kind, &name)
                }
                7 => {
                    live.clear();
                    Op::Delete
                }
                _ => {
                    will_end = true;
                    expire_at(ends_ms)
                }
            };
            will_end &= !live.is_empty();
            let at = below(3);
            history.push(format!("{op:?} at {at}"));
            let ticket = net.start(at, Level::Quorum, op);
            while net.response(ticket).is_none() {
                if net.in_flight.is_empty() {
                    net.skip_ms(10);
                    (0..3).for_each(|at| net.deliver(at, None));
                }
                net.deliver_random_with_slow(slow, &mut below);
            }
            assert!(net.result(ticket).is_ok(), "round {round}: {history:#?}");
            (0..below(3)).for_each(|_| net.deliver_random_with_slow(slow, &mut below));
        }
        while !net.in_flight.is_empty() {
            net.deliver_random(&mut below);
        }
        for is_late in [false, true] {
            if is_late && will_end {
                live.clear();
            }
            let counts = live.iter().map(|(name, count)| (text(name), text(&count.to_string())));
            let (read, expected) = match kind {
                0 => (Op::Get, Reply::Value(counts.map(|(_, count)| count).next())),
                1 => (Op::SetMembers, Reply::Members(counts.map(|(name, _)| name).collect())),
                2 => (Op::HashAll, Reply::Pairs(counts.map(|(name, _)| (name, text("v"))).collect())),
                _ => (Op::HashAll, Reply::Pairs(counts.collect())),
            };
            for at in 0..3 {
                assert_eq!(net.finish(at, read.clone(), None).as_ref(), Ok(&expected), "round {round}: {history:#?}");
            }
            net.skip_ms(2_000_000);
        }
    }
}

/// The pattern of rate limiters and sessions: add, set an expiry, add again. The first addition reaches the third owner
/// late.
#[test]
fn an_addition_after_expire_expires_although_an_earlier_one_arrives_late() {
    for (kind, comes_last) in (0..4).flat_map(|kind| [(kind, false), (kind, true)]) {
        let mut net = Cluster::scripted();
        let first = net.start(0, Level::Quorum, put(kind, "a"));
        net.deliver_except(|envelope| envelope.to == 2);
        assert!(net.result(first).is_ok());
        let late = std::mem::take(&mut net.in_flight);
        assert_eq!(net.finish(2, expire_at(net.now.wall_ms + 10_000), None), Ok(Reply::Bool(true)));
        if comes_last {
            assert!(net.finish(2, put(kind, "b"), None).is_ok());
        }
        net.in_flight.extend(late);
        net.deliver_all();
        if !comes_last {
            assert!(net.finish(2, put(kind, "b"), None).is_ok());
        }
        net.skip_ms(20_000);
        net.assert_reads_everywhere(&Op::Exists, &Reply::Bool(false));
    }
}

/// An addition that was applied but timed out is still a valid anchor for later additions.
#[test]
fn a_timed_out_addition_does_not_make_members_outlive_the_expiry() {
    let mut net = Cluster::scripted();
    net.finish(0, add("x"), None).unwrap();
    net.finish(0, expire_at(net.now.wall_ms + 100_000), None).unwrap();
    let ticket = net.start(0, Level::Quorum, add("a"));
    net.deliver_except(|envelope| envelope.is_ack());
    net.in_flight.clear();
    for _ in 0..30 {
        net.skip_ms(1_000);
        net.deliver(0, None);
    }
    assert!(net.result(ticket).is_err());
    net.in_flight.clear();
    net.finish(1, remove(1, "x"), None).unwrap();
    net.finish(0, add("b"), None).unwrap();
    net.assert_reads_everywhere(&Op::SetMembers, &members(&["a", "b"]));
    net.skip_ms(200_000);
    net.assert_reads_everywhere(&Op::SetMembers, &members(&[]));
}

/// The coordinator missed a deletion and fails before learning of it. A retry that finds the misplaced addition must
/// not report success.
#[test]
fn a_retry_does_not_acknowledge_a_misplaced_addition() {
    for kind in 0..4 {
        let mut net = deleted(put(kind, "a"));
        let (_, op_id) = net.attempt(2, "k", Level::Quorum, put(kind, "b"), None);
        net.deliver_except(|envelope| envelope.to == 2);
        net.in_flight.clear();
        net.skip_ms(500);
        let (again, _) = net.attempt(0, "k", Level::Quorum, put(kind, "b"), Some(op_id));
        net.deliver_between(0, 1);
        assert!(net.result(again).is_err(), "kind {kind}");
    }
}

/// Two in-flight increments must not hide from each other that the counter existed before, and has a newer expiry.
#[test]
fn in_flight_increments_do_not_outlive_an_extended_expiry() {
    let mut net = Cluster::scripted();
    net.finish(1, increment(), None).unwrap();
    net.finish(0, expire_at(net.now.wall_ms + 10_000), None).unwrap();
    net.finish(0, expire_at(net.now.wall_ms + 12_000), Some(1)).unwrap();
    let tickets = [0, 0].map(|_| net.start(1, Level::All, increment()));
    net.deliver_if(|envelope| envelope.from != 0 && envelope.to != 0);
    net.deliver_all();
    for ticket in tickets {
        assert!(net.result(ticket).is_ok());
    }
    net.assert_reads_everywhere(&Op::Get, &Reply::Value(Some("3".into())));
    net.skip_ms(20_000);
    net.assert_reads_everywhere(&Op::Exists, &Reply::Bool(false));
}

/// A retry must recognise that the first attempt has been relocated.
#[test]
fn a_retry_finds_a_relocated_addition() {
    let mut net = deleted(add("a"));
    let (first, op_id) = net.attempt(2, "k", Level::Quorum, add("b"), None);
    net.deliver_all();
    assert!(net.result(first).is_ok());
    for at in 0..3 {
        net.skip_ms(300);
        let (again, _) = net.attempt(at, "k", Level::Quorum, add("b"), Some(op_id));
        net.deliver_all();
        assert!(net.result(again).is_ok(), "at {at}");
    }
    net.skip_ms(20_000);
    net.assert_reads_everywhere(&Op::SetMembers, &members(&["b"]));
}

/// The expiry must not share a dot with the deduplication write that its coordinator makes on seeing the other attempt.
#[test]
fn an_expiry_applies_to_a_deduplicated_increment() {
    let mut net = Cluster::scripted();
    let (_, op_id) = net.attempt(0, "k", Level::Quorum, increment(), None);
    net.in_flight.clear();
    net.skip_ms(300);
    let (again, _) = net.attempt(1, "k", Level::Quorum, increment(), Some(op_id));
    for _ in 0..20 {
        net.deliver_between(1, 2);
        net.in_flight.clear();
        net.skip_ms(50);
        net.deliver(1, None);
    }
    assert!(net.result(again).is_ok());
    let ticket = net.start(0, Level::Quorum, expire_at(net.now.wall_ms + 10_000));
    net.deliver_all();
    assert_eq!(net.result(ticket), Ok(Reply::Bool(true)));
    net.assert_reads_everywhere(&Op::Get, &Reply::Value(Some("1".into())));
    net.skip_ms(20_000);
    net.assert_reads_everywhere(&Op::Exists, &Reply::Bool(false));
}

/// The coordinator stalls during its pre-read, and its write arrives after the retry and a removal.
#[test]
fn a_member_removed_during_a_stalled_pre_read_does_not_return() {
    let mut net = deleted(add("a"));
    let (late, op_id) = net.attempt(0, "k", Level::Quorum, add("m"), None);
    net.deliver_except(|envelope| envelope.to == 0);
    let replies = std::mem::take(&mut net.in_flight);
    assert!(!replies.is_empty() && net.response(late).is_none());
    net.skip_ms(400);
    for (op, first_try) in [(add("m"), Some(op_id)), (remove(1, "m"), None)] {
        let (ticket, _) = net.attempt(1, "k", Level::Quorum, op, first_try);
        net.deliver_between(1, 2);
        assert!(net.result(ticket).is_ok());
    }
    let since = std::mem::replace(&mut net.in_flight, replies);
    net.deliver_all();
    net.in_flight.extend(since);
    net.deliver_all();
    net.assert_reads_everywhere(&Op::SetMembers, &members(&[]));
}
