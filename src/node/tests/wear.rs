//! The rows that a key stores, and those that a command reads, depend on live data and not on the key's history.

use bytes::Bytes;

use super::{Cluster, text};
use crate::data::consistency::Consistency;
use crate::data::decimal::Decimal;
use crate::data::hyperloglog::{Sketch, SketchOp};
use crate::data::list::{End, ListOp};
use crate::data::op::{Condition, DeadlineCondition, Op, Reply, SetExpiry};
use crate::data::sorted::{Range, ScoreRule, Selection, SortedOp};
use crate::data::terms::Terms;
use crate::storage::Space;

const HOUR_MS: u64 = 3_600_000;

fn names(numbers: std::ops::Range<usize>) -> Vec<Bytes> {
    numbers.map(|number| format!("m{number:05}").into()).collect()
}

fn set(value: impl Into<Bytes>, expiry: SetExpiry) -> Op {
    Op::Set { value: value.into(), expiry, condition: Condition::Always, old: false }
}

fn hset(names: Vec<Bytes>, value: &Bytes) -> Op {
    Op::HashSet { fields: names.into_iter().map(|name| (name, value.clone())).collect(), absent_only: false }
}

fn zadd(names: Vec<Bytes>) -> Op {
    let members = names.into_iter().map(|name| (name, 0.0)).collect();
    SortedOp::Add { members, rule: ScoreRule::ALWAYS, counts_changes: false }.into()
}

fn hincrby(field: Bytes) -> Op {
    Op::HashIncrement { field, by: Decimal::from_integer(1), integer: true }
}

fn zincrby(member: Bytes) -> Op {
    SortedOp::Increment { member, by: 1.0, rule: ScoreRule::ALWAYS }.into()
}

/// Returns one write for each data type that is not a counter, with `size` entries where the type has several.
fn values(size: usize, value: &Bytes) -> Vec<Op> {
    vec![
        set(value.clone(), SetExpiry::Never),
        Op::SetAdd { members: names(0..size) },
        hset(names(0..size), value),
        zadd(names(0..size)),
        Op::from(SketchOp::Merge(Sketch::of([b"x"]))),
        Op::from(ListOp::Push { end: End::Left, values: vec![value.clone(); size], if_exists: false }),
        Op::FlagSet { on: true },
        Op::SiblingsPut { value: value.clone(), context: None },
    ]
}

impl Cluster {
    /// Gives a key a TTL, and returns the reply that a request for its expiry must get.
    fn expire(&mut self, node: usize, key: &str, in_ms: u64) -> Reply {
        let at_ms = Some(self.now.wall_ms + in_ms);
        let op = Op::SetDeadline { at_ms, condition: DeadlineCondition::Always };
        assert_eq!(self.run(node, key, op), Reply::Bool(true));
        Reply::Deadline(Some(at_ms))
    }

    fn refill(&mut self, node: usize, fill: &Op, ttl_ms: u64) {
        self.run(node, "k", fill.clone());
        let own = if let Op::Set { expiry: SetExpiry::At(at_ms), .. } = fill { Some(*at_ms) } else { None };
        assert_eq!(self.run(0, "k", Op::Deadline), Reply::Deadline(Some(own)), "{fill:?} inherited a TTL");
        let expiry = self.expire(node, "k", ttl_ms);
        assert_eq!(self.run(1, "k", Op::Deadline), expiry);
        assert_eq!(self.run(node, "k", Op::Delete), Reply::Bool(true));
    }
}

#[test]
fn a_refilled_key_of_any_type_stops_gaining_rows() {
    let mut fills = values(1, &"v".into());
    fills.extend([Op::Increment { by: Decimal::from_integer(1), integer: true }, hincrby("f".into())]);
    fills.extend([zincrby("m".into()), set("v", SetExpiry::At(1 << 50)), hset(names(0..70), &"v".into())]);
    for (fill, nodes) in fills.iter().flat_map(|fill| [(fill, 3), (fill, 2)]) {
        let mut cluster = Cluster::new();
        cluster.isolate((nodes == 2).then_some(2));
        let rows = [(); 2].map(|()| {
            (0..12).for_each(|cycle| cluster.refill(cycle % nodes, fill, HOUR_MS));
            cluster.key_rows(0)
        });
        assert_eq!(rows[0], rows[1], "{fill:?} on {nodes} nodes");
    }
}

#[test]
fn a_refilled_key_sheds_the_expiry_rows_that_restarts_have_stranded() {
    let (mut cluster, fill) = (Cluster::new(), Op::SetAdd { members: names(0..1) });
    for _ in 0..6 {
        cluster.isolate(None);
        (0..3).for_each(|_| cluster.refill(0, &fill, HOUR_MS));
    }
    cluster.run(0, "k", fill);
    let expiry = cluster.expire(0, "k", 2 * HOUR_MS);
    assert!(cluster.rows(0) > 12, "{}", cluster.rows(0));
    cluster.wait(240);
    for node in 0..3 {
        assert!(cluster.rows(node) <= 4, "{}", cluster.rows(node));
        assert_eq!(cluster.run(node, "k", Op::Deadline), expiry);
    }
}

#[test]
fn a_value_that_one_owner_acknowledges_inherits_no_expiry_that_it_has_missed() {
    let mut cluster = Cluster::new();
    cluster.run(0, "k", set("old", SetExpiry::Never));
    (cluster.repairs, cluster.cut) = (false, [(0, 1)].into());
    cluster.expire(0, "k", 500);
    cluster.cut.clear();
    let request = cluster.request("k", set("new", SetExpiry::Never), Consistency::ONE);
    cluster.call(1, request, Terms::default()).0.result.unwrap();
    cluster.repairs = true;
    cluster.wait(5);
    assert_eq!(cluster.run(0, "k", Op::Get), text("new"));
}

#[test]
fn a_large_key_sheds_the_expiry_rows_that_it_has_accumulated() {
    let (mut cluster, fill) = (Cluster::new(), Op::SetAdd { members: names(0..300) });
    // A new view starts a new pool of generations.
    for _ in 0..20 {
        cluster.isolate(None);
        cluster.refill(0, &fill, 100_000);
    }
    assert_eq!(cluster.rows(0), 20);
    cluster.run(0, "k", fill);
    for _ in 0..8 {
        cluster.expire(0, "k", 100_000);
        cluster.wait(30);
    }
    assert_eq!(cluster.run(1, "k", Op::SetLength), Reply::Integer(300));
    assert!(cluster.rows(0) <= 308, "{}", cluster.rows(0));
}

#[test]
fn a_refill_does_not_revive_members_that_expired_in_a_partition() {
    let (mut cluster, fill) = (Cluster::new(), Op::SetAdd { members: names(0..1) });
    (0..5).for_each(|_| cluster.refill(0, &fill, HOUR_MS));
    cluster.run(0, "k", fill.clone());
    cluster.isolate(Some(2));
    cluster.run(2, "k", Op::SetAdd { members: names(1..2) });
    cluster.expire(2, "k", 10);
    cluster.run(0, "k", Op::Delete);
    for _ in 0..5 {
        cluster.run(0, "k", fill.clone());
        cluster.run(0, "k", Op::Delete);
    }
    cluster.isolate(None);
    assert_eq!(cluster.run(2, "k", Op::Exists), Reply::Bool(false));
}

#[test]
fn an_increment_expires_with_a_value_in_a_reused_generation() {
    let mut cluster = Cluster::new();
    (0..4).for_each(|_| cluster.refill(1, &set("1", SetExpiry::Never), HOUR_MS));
    cluster.run(1, "k", set("5", SetExpiry::Never));
    // The first owner, which coordinates the increment, misses the new value.
    cluster.isolated = Some(0);
    cluster.run(1, "k", set("0", SetExpiry::At(cluster.now.wall_ms + 2_000)));
    cluster.isolated = None;
    cluster.run(0, "k", Op::Increment { by: Decimal::from_integer(1), integer: true });
    cluster.wait(3);
    assert_eq!(cluster.run(0, "k", Op::Get), Reply::Value(None));
}

#[test]
fn an_addition_expires_with_a_refill_that_its_coordinator_has_missed() {
    for has_member in [false, true] {
        let (mut cluster, add) = (Cluster::new(), |at: usize| Op::SetAdd { members: names(at..at + 1) });
        (0..4).for_each(|_| cluster.refill(0, &add(0), HOUR_MS));
        (cluster.isolated, cluster.repairs) = (Some(1), false);
        cluster.run(0, "k", add(1));
        let expiry = cluster.expire(0, "k", HOUR_MS);
        cluster.isolated = (!has_member).then_some(1);
        cluster.run(0, "k", add(2));
        cluster.isolate(Some(0));
        cluster.run(1, "k", add(3));
        assert_eq!(cluster.run(2, "k", Op::Deadline), expiry, "{has_member}");
    }
}

#[test]
fn a_sliding_expiry_leaves_a_bounded_gc_index() {
    let mut cluster = Cluster::new();
    for _ in 0..300 {
        cluster.run(0, "k", set("v", SetExpiry::At(cluster.now.wall_ms + 5_000)));
        cluster.wait(1);
    }
    assert!(cluster.stored(0, Space::Meta, b'g').0 < 60);
}

#[test]
fn removed_counters_cost_later_commands_nothing() {
    let (gone, stays) = (names(0..600), Bytes::from("stays"));
    let hash = (hincrby as fn(Bytes) -> Op, Op::HashRemove { fields: gone.clone() });
    for (increment, remove) in [hash, (zincrby, Op::from(SortedOp::Remove { members: gone.clone() }))] {
        let mut cluster = Cluster::new();
        gone.iter().chain([&stays]).for_each(|name| drop(cluster.run(0, "k", increment(name.clone()))));
        let expiry = cluster.expire(0, "k", HOUR_MS);
        // The last owner misses the removal, so its probe is full of rows that the others leave out.
        cluster.isolated = Some(2);
        cluster.run(0, "k", remove);
        cluster.isolated = None;
        assert_eq!(cluster.run(2, "k", Op::Deadline), expiry);
        cluster.run(2, "k", increment("first".into()));
        cluster.wait(30);
        // Each owner steps over the rows once. A read alone would spare an owner that confirms it by its causal context.
        cluster.run(0, "k", Op::Exists);
        cluster.run(0, "k", increment("second".into()));
        for op in [increment("new".into()), Op::Exists, Op::Kind, Op::Deadline] {
            cluster.take_reads();
            cluster.run(0, "k", op.clone());
            let reads = cluster.take_reads();
            assert!(reads < 100, "{op:?} read {reads} entries");
        }
        cluster.rehearses = true;
        cluster.run(0, "k", Op::Exists);
        let reads = cluster.take_reads();
        assert!(reads < 200, "a probe and its rehearsal read {reads} entries after a cache miss");
        assert_eq!(cluster.run(0, "k", Op::Deadline), expiry, "the new entries expire with the old one");
        cluster.run(0, "k", Op::Delete);
        assert_eq!(cluster.run(0, "k", Op::Exists), Reply::Bool(false));
        cluster.run(0, "k", increment(gone[7].clone()));
        assert_eq!(cluster.run(0, "k", Op::Deadline), Reply::Deadline(Some(None)));
    }
}

#[test]
fn a_removed_counter_stays_only_while_its_increments_may_be_retried() {
    for remember in [false, true] {
        let mut cluster = Cluster { remember, ..Cluster::new() };
        cluster.run(0, "k", hincrby("f".into()));
        cluster.remember = false;
        cluster.run(1, "k", Op::Delete);
        cluster.wait(120);
        // The second row is the stored reply.
        assert_eq!([0, 1, 2].map(|node| cluster.rows(node)), [2 * usize::from(remember); 3]);
    }
}

#[test]
fn rank_ranges_from_either_end_select_the_right_members() {
    let (mut cluster, all) = (Cluster::new(), names(0..300));
    cluster.run(0, "k", zadd(all.clone()));
    let short = [(0, -298), (0, -301), (297, -1), (400, -1), (-290, -288), (-400, -299), (-3, -5), (100, -198)];
    let mixed = [(250, -48), (-200, 102), (-400, 1), (-2, 400), (200, -200), (i64::MIN, i64::MIN), (i64::MAX, -2)];
    for ((start, stop), reverse) in short.into_iter().chain(mixed).flat_map(|range| [(range, false), (range, true)]) {
        let rank = |rank: i64| if rank < 0 { 300 + rank } else { rank };
        let ranks = (0..300).filter(|at| (rank(start)..=rank(stop)).contains(at));
        let wanted: Vec<Bytes> = ranks.map(|at| all[if reverse { 299 - at } else { at } as usize].clone()).collect();
        let count = Op::from(SortedOp::Count { range: Range::Rank(start, stop) });
        assert_eq!(cluster.run(1, "k", count), Reply::Integer(wanted.len() as i64));
        let selection = Selection { reverse, ..Selection::new(Range::Rank(start, stop)) };
        for op in [SortedOp::Range { selection: selection.clone() }, SortedOp::RemoveRange { selection, returns: true }]
        {
            let Reply::Pairs(pairs) = cluster.run(1, "k", op.clone().into()) else { panic!("{op:?}") };
            assert_eq!(pairs.into_iter().map(|(name, _)| name).collect::<Vec<_>>(), wanted, "{op:?}");
        }
        assert_eq!(cluster.run(0, "k", zadd(wanted.clone())), Reply::Integer(wanted.len() as i64));
    }
}

#[test]
fn a_short_range_reads_few_rows_of_a_set_of_any_size() {
    for size in [20, 200, 2_000] {
        let mut cluster = Cluster::new();
        cluster.run(0, "k", zadd(names(0..size)));
        let range = Op::from(SortedOp::Range { selection: Selection::new(Range::Rank(0, 9)) });
        // The first read of a key finds out whether it fits in the cache.
        cluster.run(0, "k", range.clone());
        cluster.take_reads();
        let reply = cluster.run(0, "k", range);
        let (Reply::Pairs(pairs), reads) = (reply, cluster.take_reads()) else { panic!("no pairs") };
        assert_eq!(pairs.into_iter().map(|(name, _)| name).collect::<Vec<_>>(), names(0..10));
        assert!(reads <= 120, "{reads} reads in a set of {size}");
    }
}

#[test]
fn a_set_beyond_the_limit_of_one_command_can_be_trimmed() {
    let mut cluster = Cluster::new();
    for number in 1..=44_u8 {
        cluster.run(0, "k", zadd(vec![vec![number; 400 << 10].into()]));
    }
    for range in [Range::Rank(0, -44), Range::Rank(42, -1)] {
        let trim = SortedOp::RemoveRange { selection: Selection::new(range), returns: false };
        assert_eq!(cluster.run(0, "k", trim.into()), Reply::Integer(1));
    }
}

#[test]
fn values_that_expire_during_an_outage_free_their_space() {
    // A TTL on a set, sorted set or list also leaves a removal note, which lasts as long as an operation ID.
    for (fill, notes) in values(300, &vec![0; 1_000].into()).into_iter().zip([0_usize, 1, 0, 1, 0, 1, 0, 0]) {
        let mut cluster = Cluster::new();
        cluster.isolate(Some(2));
        cluster.run(1, "k", fill.clone());
        cluster.expire(1, "k", 1_000);
        cluster.run(1, "own", set(vec![0; 1_000], SetExpiry::At(cluster.now.wall_ms + 1_000)));
        cluster.run(2, "own", set("later", SetExpiry::Never));
        cluster.wait(30);
        for node in 0..2 {
            let (rows, bytes) = cluster.stored(node, Space::Rows, 0);
            assert!(rows <= 3 && bytes < 200, "{rows} rows with {bytes} bytes");
            assert_eq!(cluster.nodes[node].1.status().garbage, (rows - notes) as u64, "the markers count as garbage");
        }
        cluster.isolate(None);
        cluster.wait(300);
        assert_eq!(cluster.run(0, "own", Op::Get), Reply::Value(Some("later".into())));
        assert_eq!([0, 1, 2].map(|node| cluster.rows(node)), [1 + notes; 3]);
        (0..600 * notes).for_each(|_| cluster.tick(1_000));
        assert_eq!([0, 1, 2].map(|node| cluster.rows(node)), [1; 3]);
    }
}

#[test]
fn a_value_that_the_absent_node_extended_survives_the_outage() {
    for fill in values(1, &"v".into()) {
        let mut cluster = Cluster::new();
        cluster.run(0, "k", fill.clone());
        cluster.expire(0, "k", 10_000);
        cluster.isolate(Some(2));
        // These writes replace every dot of the key that the absent node knows.
        let again = if matches!(fill, Op::Set { .. }) { Op::Append { value: "w".into() } } else { fill };
        (0..2).for_each(|_| drop(cluster.run(0, "k", again.clone())));
        cluster.expire(0, "k", 10_000);
        let expiry = cluster.expire(2, "k", HOUR_MS);
        cluster.wait(60);
        assert_eq!(cluster.nodes[0].1.status().garbage, 1);
        cluster.isolate(None);
        assert_eq!(cluster.run(0, "k", Op::Deadline), expiry);
    }
}

#[test]
fn a_cut_off_node_with_a_fast_clock_expires_nothing_for_good() {
    let mut cluster = Cluster::new();
    cluster.run(0, "k", set("v", SetExpiry::At(cluster.now.wall_ms + HOUR_MS)));
    cluster.isolate(Some(0));
    cluster.ahead_ms = Some((0, 2 * HOUR_MS as i64));
    cluster.wait(30);
    cluster.ahead_ms = None;
    cluster.isolate(None);
    assert_eq!(cluster.run(0, "k", Op::Get), Reply::Value(Some("v".into())));
}
