//! A retry gets the reply of the first attempt, whether a client or a node makes it. Another write under its ID is refused.

use super::{ClientRequest, Cluster, Event, put, text};
use crate::data::attempt::Attempt;
use crate::data::clock::Hlc;
use crate::data::consistency::{Consistency, Level};
use crate::data::decimal::Decimal;
use crate::data::failure::Invalid;
use crate::data::id::{OpId, Partition};
use crate::data::list::{End, ListOp};
use crate::data::mutation::Mutation;
use crate::data::op::{Condition, Key, Op, Reply, Request, ScanRequest, SetExpiry};
use crate::data::sorted::{Range, ScoreRule, Selection, SortedOp};
use crate::data::terms::Terms;
use crate::data::types::Type;
use crate::node::hints::inspect_hint;
use crate::node::injected_bugs::InjectedBug;
use crate::node::io::ShardOptions;
use crate::node::migrate::replies::row_of_version_7;
use crate::node::replies::until_ms;
use crate::storage::{Space, Storage};

fn increment() -> Op {
    Op::Increment { by: Decimal::from_integer(1), integer: true }
}

fn named(cluster: &mut Cluster, op: Op) -> Request {
    Request { remember: true, attempt: Attempt::Unmarked, ..cluster.request("k", op, Consistency::default()) }
}

fn attempt(cluster: &mut Cluster, node: usize, request: &Request) -> Reply {
    cluster.call(node, request.clone(), Terms::default()).0.result.unwrap()
}

fn set(value: &'static str, expiry: SetExpiry, condition: Condition, old: bool) -> Op {
    Op::Set { value: value.into(), expiry, condition, old }
}

/// Returns a write of every kind, each after a write that creates its key.
fn writes() -> Vec<(Op, Op)> {
    let names = |names: &'static str| names.split(' ').map(bytes::Bytes::from).collect::<Vec<_>>();
    let sadd = |members| Op::SetAdd { members: names(members) };
    let hset = |fields, absent_only| Op::HashSet {
        fields: names(fields).into_iter().map(|field| (field, "1".into())).collect(),
        absent_only,
    };
    let zadd = |members| {
        let members = names(members).into_iter().map(|member| (member, 1.0)).collect();
        Op::from(SortedOp::Add { members, rule: ScoreRule::ALWAYS, counts_changes: false })
    };
    let zrange = |returns| Op::from(SortedOp::RemoveRange { selection: Selection::new(Range::Rank(0, 1)), returns });
    let push = |values| Op::from(ListOp::Push { end: End::Right, values: names(values), if_exists: false });
    let on_string = [
        Op::Delete,
        Op::GetDelete,
        Op::Append { value: "x".into() },
        increment(),
        put("b"),
        set("b", SetExpiry::Never, Condition::Present, true),
    ];
    let on_set = [
        sadd("c d e"),
        Op::SetRemove { members: names("a b x") },
        Op::SetPick { count: 2, repeat: false, remove: true, seed: 1 },
        Op::Delete,
    ];
    let field_increment = Op::HashIncrement { field: "a".into(), by: Decimal::from_integer(2), integer: true };
    let on_hash = [hset("c d e", false), hset("d", true), Op::HashRemove { fields: names("a b x") }, field_increment];
    let on_sorted =
        [zadd("c d e"), Op::from(SortedOp::Remove { members: names("a b x") }), zrange(false), zrange(true)];
    let lrem = ListOp::Remove { count: 0, value: "a".into() };
    let on_list = [push("d"), Op::from(lrem), Op::from(ListOp::Pop { end: End::Left, count: 2 })];
    let families = [
        (put("1"), on_string.to_vec()),
        (sadd("a b c"), on_set.to_vec()),
        (hset("a b c", false), on_hash.to_vec()),
        (zadd("a b c"), on_sorted.to_vec()),
        (push("a b a"), on_list.to_vec()),
        (Op::FlagSet { on: false }, vec![Op::FlagSet { on: true }]),
    ];
    families.into_iter().flat_map(|(create, writes)| writes.into_iter().map(move |op| (create.clone(), op))).collect()
}

#[test]
fn a_node_that_retries_for_its_client_returns_the_first_reply() {
    for (create, op) in writes() {
        let replies = [None, Some(1), Some(3)].map(|deaf| {
            let mut cluster = Cluster::of(&["z"; 4], 1);
            cluster.run(0, "k", create.clone());
            // After this reply, even a pop is sent without a probe.
            cluster.run(3, "k", Op::Exists);
            // The first owner applies the write, but its answer does not reach the node that has the client.
            cluster.cut.extend(deaf.map(|node| (0, node)));
            let response = cluster.run_with(deaf.unwrap_or(0), "k", op.clone(), Terms::default()).0;
            assert!(deaf != Some(3) || response.receipt.duplicate, "{op:?}: {response:?}");
            response.result
        });
        assert!(replies[0].is_ok() && replies.iter().all(|reply| *reply == replies[0]), "{op:?}: {replies:?}");
    }
}

#[test]
fn a_retry_finds_a_reply_that_only_the_first_coordinator_has() {
    for remember in [false, true] {
        let mut cluster = Cluster { repairs: false, ..Cluster::of(&["z"; 4], 1) };
        cluster.isolate(Some(3));
        let add = Op::SetAdd { members: vec!["a".into(), "b".into()] };
        let first = Request { remember, attempt: Attempt::Retry, ..cluster.request("k", add, Consistency::ONE) };
        assert_eq!(attempt(&mut cluster, 3, &first), Reply::Integer(2));
        cluster.isolate(None);
        // The hint with the write arrives, and that with the reply does not.
        let mut write = None;
        let mut find = |at: &[u8], value: &[u8]| {
            write = inspect_hint(at, value).map(|(.., delta)| delta).filter(|delta| delta.key == first.key);
            write.is_none()
        };
        cluster.nodes[3].2.scan(Space::Hints, &[0], &[1], &mut find).unwrap();
        let (write, now) = (write.unwrap(), cluster.now);
        cluster.with_replica(0, |replica, overlay| replica.apply_delta(overlay, now, &write, false).unwrap());
        assert_eq!(attempt(&mut cluster, 0, &first), Reply::Integer(2), "{remember}");
    }
}

#[test]
fn a_write_under_the_id_of_another_is_refused() {
    let serial = Terms { serial: Some(true), ..Terms::default() };
    for terms in [Terms::default(), serial] {
        for (create, op) in writes() {
            let mut cluster = Cluster::new();
            cluster.run(0, "k", create);
            let first = named(&mut cluster, op.clone());
            let reply = cluster.call(0, first.clone(), terms.clone()).0.result;
            // The second round follows the trimming of the log.
            for seconds in [0, 25] {
                cluster.wait(seconds);
                let others = [put("other"), set("other", SetExpiry::Never, Condition::Absent, false), Op::GetDelete];
                let others = others.into_iter().filter(|other| *other != op).map(|op| Request { op, ..first.clone() });
                for other in others.chain([Request { key: Key::new("k2"), ..first.clone() }]) {
                    let result = cluster.call(1, other.clone(), terms.clone()).0.result;
                    assert_eq!(result, Err(Invalid::IdReused.into()), "{other:?} after {op:?}, {terms:?}");
                }
                assert_eq!(cluster.call(2, first.clone(), terms.clone()).0.result, reply, "{op:?}");
            }
            assert_eq!(cluster.run(0, "k2", Op::Exists), Reply::Bool(false));
        }
    }
}

#[test]
fn attempts_may_differ_in_their_expiry_and_an_id_counts_only_in_its_partition() {
    let mut cluster = Cluster::of(&["z"; 3], 16);
    let expiring = |ms| set("v", SetExpiry::At(cluster.now.wall_ms + ms), Condition::Always, false);
    let (op, later) = (expiring(60_000), expiring(61_000));
    let first = named(&mut cluster, op);
    attempt(&mut cluster, 0, &first);
    assert_eq!(attempt(&mut cluster, 1, &Request { op: later, ..first.clone() }), Reply::Bool(true));
    let elsewhere = (0..)
        .map(|n| format!("k{n}"))
        .find(|key| cluster.view.partition_of(key.as_bytes()) != cluster.view.partition_of(b"k"));
    let key = elsewhere.unwrap();
    (0..3).for_each(|node| drop(cluster.run(node, &key, put("old"))));
    attempt(&mut cluster, 0, &Request { key: Key::new(key.clone()), ..first });
    assert_eq!(cluster.run(2, &key, Op::Get), super::text("v"));
}

#[test]
fn every_node_repeats_the_first_reply_after_other_writes() {
    let add = |member: &'static str| Op::SetAdd { members: vec![member.into()] };
    let hset = |field: &'static str| Op::HashSet { fields: vec![(field.into(), "1".into())], absent_only: false };
    let cases = [
        (increment(), increment(), increment()),
        (add("a"), add("b"), add("c")),
        (add("a"), Op::SetRemove { members: vec!["a".into()] }, add("a")),
        (hset("f"), hset("g"), hset("h")),
        (put("a"), Op::Append { value: "x".into() }, put("longer")),
        (put("a"), Op::GetDelete, put("b")),
        (Op::Delete, Op::Delete, put("b")),
        (Op::Delete, Op::DeleteRest, put("b")),
    ];
    for (before, op, between) in cases {
        let mut cluster = Cluster::of(&["z"; 4], 1);
        cluster.run(0, "k", before);
        let request = named(&mut cluster, op);
        let first = attempt(&mut cluster, 0, &request);
        cluster.run(1, "k", between);
        assert_eq!(attempt(&mut cluster, 0, &request), first);
        // The log is trimmed, and the first coordinator is gone.
        cluster.wait(25);
        cluster.isolate(Some(0));
        (1..4).for_each(|node| assert_eq!(attempt(&mut cluster, node, &request), first, "{:?}", request.op));
    }
}

#[test]
fn an_owner_that_missed_the_first_attempt_fetches_its_reply() {
    let mut cluster = Cluster { cut: [(0, 2)].into(), ..Cluster::new() };
    let request = named(&mut cluster, Op::SetAdd { members: vec!["a".into()] });
    assert_eq!([0, 2].map(|node| attempt(&mut cluster, node, &request)), [Reply::Integer(1), Reply::Integer(1)]);
}

#[test]
fn a_stored_reply_is_not_listed_and_ends_with_its_operation_id() {
    let mut cluster = Cluster::new();
    cluster.run(0, "k", increment());
    assert_eq!(cluster.rows(1), 1, "an ID that the node chose stores no reply");
    cluster.wait(2);
    let request = named(&mut cluster, increment());
    attempt(&mut cluster, 0, &request);
    assert_eq!(cluster.rows(1), 2);
    assert!(!cluster.nodes[1].1.replica().loaded(Partition(0)).unwrap().ends, "writes need no expiry checks");
    let scan = ScanRequest { limit: 10, timeout_us: 1_000_000, ..ScanRequest::new(Partition(0)) };
    cluster.deliver(1, Event::Scan { ticket: 0, scan: ScanRequest { namespace: None, ..scan } });
    assert_eq!(cluster.pages[0].clone().into_keys().unwrap().keys, [(Key::new("k"), Type::String)]);
    (0..900).for_each(|_| cluster.tick(1_000));
    assert_eq!(cluster.rows(1), 1);
}

#[test]
fn an_owner_that_has_only_the_id_of_a_write_does_not_vouch_for_it() {
    for coordinator in [0, 1] {
        let mut cluster = Cluster::new();
        let request = Request { attempt: Attempt::Retry, ..named(&mut cluster, put("v")) };
        // Node 0 has the state of a former fallback node that has not delivered its hint.
        let now = cluster.now;
        cluster.with_replica(0, |replica, overlay| {
            let delta = replica.build_delta(overlay, now, &request.key, request.op_id, true, Hlc(0), |dots| {
                vec![Mutation { dot: dots.dot(), effects: Vec::new() }]
            });
            replica.reserve_dots(overlay, now, &delta.unwrap()).unwrap();
        });
        attempt(&mut cluster, coordinator, &request);
        assert_eq!(cluster.run(2, "k", Op::Get), super::text("v"));
    }
}

/// Stores the encoded reply `value` to `request` as a cluster of version 7 did.
fn store_old_reply(cluster: &mut Cluster, request: &Request, value: &'static [u8]) {
    let row = row_of_version_7(request).unwrap();
    let expiry = SetExpiry::At(until_ms(request, cluster.nodes[0].1.options(), cluster.now.wall_ms));
    let op = Op::Set { value: value.into(), expiry, condition: Condition::Always, old: false };
    let store = Request { key: row.key, ..cluster.request("k", op, Consistency::default()) };
    cluster.call(0, store, Terms::default()).0.result.unwrap();
}

#[test]
fn a_retry_gets_the_reply_that_version_7_has_stored() {
    for serial in [None, Some(true)] {
        let (mut cluster, terms) = (Cluster::new(), Terms { serial, ..Terms::default() });
        let values = vec!["a".into(), "b".into()];
        cluster.run(0, "k", ListOp::Push { end: End::Right, values, if_exists: false }.into());
        let pop = named(&mut cluster, ListOp::Pop { end: End::Left, count: 1 }.into());
        // The only attempt of a write keeps no reply.
        let request = Request { attempt: Attempt::First, remember: false, ..pop.clone() };
        cluster.deliver(0, Event::Request(ClientRequest { ticket: u64::MAX, request, terms: None, sole: true }));
        assert_eq!(cluster.answer(u64::MAX).0.result, Ok(Reply::Members(vec!["a".into()])));
        store_old_reply(&mut cluster, &pop, &[5, 0, 6, 1, 1, b'a', 0, 0]);
        assert_eq!(cluster.call(1, pop, terms).0.result, Ok(Reply::Members(vec!["a".into()])), "{serial:?}");
        assert_eq!(cluster.run(0, "k", ListOp::Length.into()), Reply::Integer(1));
    }
}

#[test]
fn a_serial_write_that_changed_nothing_at_version_7_does_not_run_again() {
    let (mut cluster, terms) = (Cluster::new(), Terms { serial: Some(true), ..Terms::default() });
    let delete = named(&mut cluster, Op::Delete);
    store_old_reply(&mut cluster, &delete, &[5, 0, 0, 0, 1, 0]);
    cluster.run(0, "k", put("later"));
    assert_eq!(cluster.call(1, delete, terms).0.result, Ok(Reply::Bool(false)));
    assert_eq!(cluster.run(0, "k", Op::Get), text("later"));
}

#[test]
fn a_delta_without_an_operation_id_makes_its_receiver_fetch_the_ids() {
    let mut cluster = Cluster::new();
    let (now, key) = (cluster.now, Key::new("k"));
    let delta = cluster.with_replica(0, |replica, overlay| {
        let delta = replica.build_delta(overlay, now, &key, None, false, Hlc(0), |dots| {
            vec![Mutation { dot: dots.dot(), effects: Vec::new() }]
        });
        delta.unwrap()
    });
    cluster.with_replica(1, |replica, overlay| {
        replica.id_gaps.clear();
        replica.apply_delta(overlay, now, &delta, false).unwrap();
        assert!(replica.id_gaps.contains_key(&Partition(0)));
    });
}

/// The recorded operation ID keeps the late copy from running.
#[test]
fn a_late_copy_of_a_removal_without_an_effect_removes_no_later_member() {
    let (mut cluster, members) = (Cluster::new(), vec!["m".into()]);
    let removal = named(&mut cluster, Op::SetRemove { members: members.clone() });
    assert_eq!(cluster.call(0, removal.clone(), Terms::default()).0.result, Ok(Reply::Integer(0)));
    cluster.run(0, "k", Op::SetAdd { members: members.clone() });
    cluster.call(1, removal, Terms::default());
    assert_eq!(cluster.count("duplicates_total"), 1);
    assert_eq!(cluster.run(2, "k", Op::SetMembers), Reply::Members(members));
}

#[test]
fn a_strict_write_that_succeeds_in_a_retry_replaces_an_earlier_one_from_a_faster_clock() {
    let hset = |value: &'static str| Op::HashSet { fields: vec![("f".into(), value.into())], absent_only: false };
    let strict = Consistency { owners_only: true, ..Consistency::default() };
    for ([old, new], read) in [([put("old"), put("new")], Op::Get), ([hset("old"), hset("new")], Op::HashAll)] {
        let mut cluster = Cluster::new();
        // No view shows that the last owner is cut off, so it misses one write and tries the next.
        (cluster.ahead_ms, cluster.isolated) = (Some((0, 300)), Some(2));
        cluster.run(0, "k", old);
        let request = Request { remember: true, ..cluster.request("k", new, strict) };
        cluster.deliver(
            2,
            Event::Request(ClientRequest { ticket: 0, request: request.clone(), terms: None, sole: false }),
        );
        assert!(cluster.answer(0).0.result.is_err());
        cluster.isolated = None;
        assert!(cluster.call(2, Request { attempt: Attempt::Retry, ..request }, Terms::default()).0.result.is_ok());
        let value = format!("{:?}", cluster.run(1, "k", read));
        assert!(value.contains("new"), "{value}");
    }
}

#[test]
fn a_coordinator_that_replaces_an_owner_keeps_the_rows_of_a_retried_write() {
    let mut cluster = Cluster::of(&["z"; 4], 1);
    let first = named(&mut cluster, put("value"));
    attempt(&mut cluster, 0, &first);
    // The write leaves the logs. The owners then refuse the requests of the fourth node, so it coordinates.
    cluster.wait(25);
    cluster.isolate(Some(2));
    (cluster.refuses_forwards, cluster.ahead_ms) = (true, Some((3, -400)));
    let consistency = Consistency { write: Level::All, ..first.consistency };
    let response = cluster.call(3, Request { timeout_us: 100_000, consistency, ..first }, Terms::default()).0;
    assert!(response.result.is_ok() && response.receipt.duplicate, "{response:?}");
    assert_eq!(response.receipt.coordinator, Some(cluster.nodes[3].0));
    let mut hinted = Vec::new();
    let mut collect = |at: &[u8], value: &[u8]| {
        hinted.extend(inspect_hint(at, value).into_iter().flat_map(|(.., delta)| delta.mutations));
        true
    };
    cluster.nodes[3].2.scan(Space::Hints, &[0], &[1], &mut collect).unwrap();
    assert!(hinted.iter().flat_map(|mutation| &mutation.effects).any(|effect| effect.put.is_some()), "{hinted:?}");
}

#[test]
fn a_write_takes_a_later_timestamp_than_a_missed_one_from_a_faster_clock() {
    for (planted, expected) in [(InjectedBug::default(), "new"), (InjectedBug::NotStampedAgain, "old")] {
        let mut cluster = Cluster::new();
        cluster.nodes[0] = cluster.boot(ShardOptions { planted, ..ShardOptions::new(cluster.nodes[0].0) });
        cluster.wait(5);
        // No view shows that the first owner is cut off while the second one writes.
        (cluster.ahead_ms, cluster.isolated, cluster.repairs) = (Some((1, 300)), Some(0), false);
        cluster.run(1, "k", put("old"));
        cluster.isolated = None;
        cluster.run(0, "k", put("new"));
        assert_eq!(cluster.run(2, "k", Op::Get), text(expected), "{planted:?}");
    }
}

#[test]
fn a_write_that_every_owner_has_refused_is_still_a_first_attempt() {
    // The owners refuse the requests of the fourth node, whose clock is behind theirs.
    let mut cluster = Cluster::of(&["z"; 4], 1);
    cluster.run(0, "k", put("old"));
    cluster.now.wall_ms += 400;
    cluster.run(0, "k", put("ahead"));
    let request = Request { timeout_us: 100_000, ..cluster.request("k", put("last"), Consistency::default()) };
    (cluster.refuses_forwards, cluster.ahead_ms) = (true, Some((3, -400)));
    let request = Request { op_id: Some(OpId::new(cluster.now.wall_ms - 400, [1; 10])), ..request };
    let response = cluster.call(3, request, Terms::default()).0;
    assert!(response.result.is_ok() && response.receipt.stamped_again, "{response:?}");
    assert_eq!(cluster.run(1, "k", Op::Get), text("last"));
}

#[test]
fn a_node_that_reaches_the_first_coordinator_gets_its_reply_although_the_other_owners_do_not() {
    let apart = [(0, 1), (1, 0), (0, 2), (2, 0)];
    let mut cluster = Cluster { cut: apart.into(), ..Cluster::of(&["z"; 4], 1) };
    let request = cluster.request("k", increment(), Consistency::ONE);
    cluster.deliver(0, Event::Request(ClientRequest { ticket: 0, request: request.clone(), terms: None, sole: false }));
    assert_eq!(cluster.answer(0).0.result, Ok(Reply::Integer(1)));
    // Anti-entropy gives the other owners the write, but not its reply.
    cluster.cut.clear();
    cluster.wait(3);
    cluster.cut = apart.into_iter().chain([(3, 0)]).collect();
    let retry =
        Request { attempt: Attempt::Retry, timeout_us: 4_500_000, consistency: Consistency::default(), ..request };
    let ticket = cluster.submit(3, retry, Terms::default());
    cluster.cut.remove(&(3, 0));
    assert_eq!(cluster.answer(ticket).0.result, Ok(Reply::Integer(1)));
}
