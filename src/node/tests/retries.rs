//! A retry with a client-chosen operation ID gets the reply of the first attempt.

use super::{Cluster, Event, put};
use crate::data::clock::Hlc;
use crate::data::consistency::Consistency;
use crate::data::decimal::Decimal;
use crate::data::id::Partition;
use crate::data::mutation::Mutation;
use crate::data::op::{Key, Kind, Op, Reply, Request, ScanRequest};
use crate::data::terms::Terms;
use crate::node::io::Input;

fn increment() -> Op {
    Op::Increment { by: Decimal::from_integer(1), integer: true }
}

fn named(cluster: &mut Cluster, op: Op) -> Request {
    Request { remember: true, fresh: false, alike: true, ..cluster.request("k", op, Consistency::default()) }
}

fn attempt(cluster: &mut Cluster, node: usize, request: &Request) -> Reply {
    cluster.call(node, request.clone(), Terms::default()).0.result.unwrap()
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
    let scan = ScanRequest { partition: Partition(0), after: None, limit: 10, timeout_us: 1_000_000, majority: true };
    cluster.deliver(1, Event::Input(Input::Scan { ticket: 0, scan: scan.in_every_namespace() }));
    assert_eq!(cluster.pages[0].keys, [(Key::new("k"), Kind::String)]);
    (0..900).for_each(|_| cluster.tick(1_000));
    assert_eq!(cluster.rows(1), 1);
}

#[test]
fn an_owner_that_has_only_the_id_of_a_write_does_not_vouch_for_it() {
    for coordinator in [0, 1] {
        let mut cluster = Cluster::new();
        let request = Request { alike: false, ..named(&mut cluster, put("v")) };
        // Node 0 has the state of a former fallback node that has not delivered its hint.
        let now = cluster.now;
        cluster.with_replica(0, |replica, turn| {
            let delta = replica.build_delta(turn, now, &request.key, request.op_id, true, Hlc(0), |dots| {
                vec![Mutation { dot: dots.dot(), effects: Vec::new() }]
            });
            replica.reserve_dots(turn, now, &delta.unwrap()).unwrap();
        });
        attempt(&mut cluster, coordinator, &request);
        assert_eq!(cluster.run(2, "k", Op::Get), super::text("v"));
    }
}
