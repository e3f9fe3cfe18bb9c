//! A read with a maximum age is local while its owner has a proof, and a strict quorum read otherwise.

use super::{Cluster, put, text};
use crate::data::consistency::Consistency;
use crate::data::op::{Op, Reply, RequestError};
use crate::data::terms::Terms;

fn max_age() -> Terms {
    Terms { max_age_ms: Some(500), ..Terms::default() }
}

/// Returns the value of `k`, its age and the number of nodes that answered, or `None` if the read fails.
fn read(cluster: &mut Cluster, node: usize) -> Option<(Reply, u64, usize)> {
    let (response, proof) = cluster.run_with(node, "k", Op::Get, max_age());
    Some((response.result.ok()?, proof.age_ms.unwrap(), response.receipt.acks.len()))
}

/// Returns a cluster in which the third owner has just got its first proof.
fn proven() -> Cluster {
    let mut cluster = Cluster::of(&["a", "b", "c"], 1);
    cluster.run(0, "k", put("old"));
    assert_eq!(read(&mut cluster, 2), Some((text("old"), 0, 2)));
    cluster
}

#[test]
fn the_age_counts_from_the_probe_and_not_from_its_reply() {
    let mut cluster = Cluster { delay_us: 20_000, ..Cluster::of(&["a", "b", "c"], 1) };
    read(&mut cluster, 2);
    assert_eq!(read(&mut cluster, 2), Some((Reply::Value(None), 41, 1)));
}

#[test]
fn an_owner_that_misses_a_write_answers_alone_only_within_the_bound() {
    let mut cluster = Cluster { cut: [(0, 2)].into(), ..proven() };
    cluster.run(0, "k", put("new"));
    cluster.tick(300);
    assert_eq!(read(&mut cluster, 2), Some((text("old"), 302, 1)));
    cluster.tick(200);
    assert_eq!(read(&mut cluster, 2), Some((text("new"), 0, 2)));
    cluster.isolate(Some(2));
    assert_eq!(read(&mut cluster, 2), None);
}

#[test]
fn a_wiped_owner_vouches_for_nobody() {
    let mut cluster = Cluster { cut: [(0, 2)].into(), ..proven() };
    cluster.run(0, "k", put("new"));
    cluster.wipe(1);
    cluster.isolate(Some(0));
    assert_eq!(read(&mut cluster, 2), None);
}

#[test]
fn a_suspension_ages_the_proof() {
    let mut cluster = proven();
    cluster.now.wall_ms += 600;
    assert_eq!(read(&mut cluster, 2), Some((text("old"), 0, 2)));
}

#[test]
fn probes_stop_after_the_last_read() {
    let mut cluster = proven();
    cluster.wait(11);
    let probes = cluster.count("freshness_probes_total");
    cluster.wait(5);
    assert!(probes <= 80 && cluster.count("freshness_probes_total") == probes);
}

#[test]
fn a_write_has_no_maximum_age() {
    let mut cluster = proven();
    assert!(matches!(cluster.run_with(0, "k", put("new"), max_age()).0.result, Err(RequestError::Conflict(_))));
    assert_eq!(cluster.run(0, "k", Op::Get), text("old"));
    let count = |level| cluster.count(&format!("requests_by_level_total/{level}"));
    assert_eq!(["quorum", "max-age"].map(count), [2, 1]);
}

#[test]
fn reads_of_random_keys_stay_in_their_zone() {
    let mut cluster = Cluster { delay_us: 20_000, ..Cluster::of(&["a", "a", "b", "b", "c", "c"], 1_024) };
    let mut local = 0;
    for step in 0..600 {
        let write = cluster.request(&format!("key{}", step * 7 % 600), put("v"), Consistency::default());
        cluster.submit(step % 6, write, Terms::default());
        let read = cluster.request(&format!("key{step}"), Op::Get, Consistency::default());
        let ticket = cluster.submit(0, read, max_age());
        local += usize::from(cluster.answers.get(&ticket).is_some_and(|(response, _)| response.result.is_ok()));
    }
    assert!(local > 500, "{local} of 600");
    assert!(cluster.count("freshness_probes_total") < 200, "a message lists many partitions");
}

#[test]
fn an_acknowledged_serial_write_counts_before_the_other_owners_have_applied_it() {
    for (voter, reader) in [(1, 1), (1, 2), (2, 1)] {
        let mut cluster = Cluster { delay_us: 5_000, ..proven() };
        let serial = || Terms { serial: Some(true), ..Terms::default() };
        cluster.run_with(0, "k", put("old"), serial()).0.result.unwrap();
        read(&mut cluster, reader);
        cluster.cut.insert((0, 3 - voter));
        let request = cluster.request("k", put("new"), Consistency::default());
        let ticket = cluster.submit(0, request, serial());
        cluster.cut.insert((0, voter));
        cluster.answer(ticket).0.result.unwrap();
        (0..100).for_each(|_| cluster.tick(10));
        assert_eq!(read(&mut cluster, reader).map(|(value, ..)| value), Some(text("new")));
    }
}
