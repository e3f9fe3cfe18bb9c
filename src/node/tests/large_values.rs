//! Writes of the largest allowed value, of which a message holds only one copy.

use super::*;
use crate::data::consistency::Level;

/// Returns a cluster with a fallback node, in which only requests move data, and a `SET` of 8 MiB with the reply that reads it.
fn large_set() -> (Cluster, Request, Reply) {
    let mut cluster = Cluster { repairs: false, ..Cluster::of(&["z"; 4], 1) };
    let value = "x".repeat(8 << 20);
    let request = cluster.request("k", put(&value), Consistency::default());
    (cluster, request, text(&value))
}

#[test]
fn a_retry_replicates_the_value_in_messages_that_fit() {
    for (first_coordinators, next) in [(&[0][..], 1), (&[0], 0), (&[0, 1], 2), (&[0, 1], 0)] {
        let (mut cluster, request, value) = large_set();
        cluster.cut = (0..4).flat_map(|from| (0..4).map(move |to| (from, to))).collect();
        for node in first_coordinators {
            let alone = Request { consistency: Consistency::ONE, ..request.clone() };
            cluster.call(*node, alone, Terms::default()).0.result.unwrap();
        }
        cluster.cut.clear();
        // The second retry finds the write at every owner.
        for _ in 0..2 {
            let consistency = Consistency { read: Level::All, write: Level::All, ..Consistency::default() };
            let retry = Request { fresh: false, consistency, ..request.clone() };
            let response = cluster.call(next, retry, Terms::default()).0;
            assert!(response.result.is_ok() && response.receipt.duplicate, "{response:?}");
        }
        assert!(cluster.largest_rows < 15 << 20, "a message has {} bytes", cluster.largest_rows);
        let read = cluster.request("k", Op::Get, Consistency::ONE);
        assert!(cluster.call(2, read, Terms::default()).0.result == Ok(value), "the third owner lacks the value");
    }
}

#[test]
fn a_forward_waits_for_its_payload_to_arrive() {
    let (mut cluster, request, _) = large_set();
    // This write leaves the sender with a reading of the owner's clock.
    cluster.run(3, "other", put("small"));
    cluster.stalled = Some((0, cluster.now.mono_us + 300_000));
    let response = cluster.call(3, request, Terms::default()).0;
    assert_eq!((response.result.is_ok(), cluster.count("forward_retries_total")), (true, 0));
}
