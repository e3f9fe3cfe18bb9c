//! A `DEL` wins against an earlier string wherever that is stored, and never against a later one.

use super::{Cluster, ROUND_TRIP_US, put, text};
use crate::data::consistency::{Consistency, Level};
use crate::data::op::{Op, Reply};
use crate::data::terms::Terms;

#[test]
fn a_deletion_wins_against_a_string_that_only_a_fallback_node_has() {
    let strict = Consistency { read: Level::All, write: Level::All, owners_only: true, ..Consistency::default() };
    for (nodes, is_reachable) in [(5, true), (5, false), (16, true)] {
        for consistency in [Consistency::ONE, Consistency::default(), strict] {
            let (mut cluster, holder) = (Cluster::of(&vec!["z"; nodes], 1), nodes - 1);
            cluster.isolate(Some(holder));
            cluster.run(holder, "k", put("old"));
            cluster.repairs = false;
            cluster.isolate(None);
            cluster.isolated = (!is_reachable).then_some(holder);
            let request = cluster.request("k", Op::Delete, consistency);
            assert_eq!(cluster.call(0, request, Terms::default()).0.result, Ok(Reply::Bool(false)));
            (cluster.repairs, cluster.isolated) = (true, None);
            cluster.wait(10);
            assert!(cluster.count("hints_delivered_total") >= 3);
            assert_eq!(cluster.run(0, "k", Op::Get), Reply::Value(None), "{nodes}, {is_reachable}, {consistency:?}");
        }
    }
}

#[test]
fn the_later_of_two_weak_writes_within_one_millisecond_wins() {
    for nodes in [[0, 1], [1, 0]] {
        for (ops, expected) in [
            ([put("old"), Op::Delete], Reply::Value(None)),
            ([put("old"), put("new")], text("new")),
            ([Op::Delete, put("new")], text("new")),
        ] {
            let mut cluster = Cluster::distant();
            let requests = ops.map(|op| cluster.request("k", op, Consistency::ONE));
            for ((node, request), micros) in nodes.into_iter().zip(requests).zip([100, 200]) {
                cluster.nodes[node].1.advance_clock(cluster.now.wall_ms * 1_000 + micros);
                let ticket = cluster.submit(node, request, Terms::default());
                assert!(cluster.answers[&ticket].0.result.is_ok());
            }
            cluster.wait(1);
            assert_eq!(cluster.run(2, "k", Op::Get), expected, "{nodes:?}");
        }
    }
}

#[test]
fn a_deletion_reads_the_fallback_nodes_in_its_one_round_trip() {
    let mut cluster = Cluster { delay_us: ROUND_TRIP_US / 2, ..Cluster::of(&["a", "b", "c"].repeat(2), 1) };
    let receipt = cluster.run_with(0, "k", Op::Delete, Terms::default()).0.receipt;
    assert_eq!((receipt.unchanged, receipt.acks.len(), receipt.took_us), (true, 3, ROUND_TRIP_US));
    assert_eq!(cluster.rows(0), 0);
}

#[test]
fn the_deletion_of_a_missing_key_spares_a_later_string_from_a_slower_clock() {
    let mut cluster = Cluster { ahead_ms: Some((0, 400)), cut: [(0, 2)].into(), repairs: false, ..Cluster::distant() };
    assert_eq!(cluster.run(0, "k", Op::Delete), Reply::Bool(false));
    cluster.queue.clear();
    cluster.isolated = Some(0);
    cluster.run(2, "k", put("new"));
    cluster.cut.clear();
    cluster.repairs = true;
    cluster.isolate(None);
    assert_eq!(cluster.run(0, "k", Op::Get), text("new"));
}
