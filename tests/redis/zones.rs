//! A transaction at `local-quorum` runs at its key's first owner, from every zone.

use crate::common;
use crate::redis::harness::{Cluster, NODES, block_on};

#[test]
fn the_transactions_of_all_zones_have_one_coordinator() {
    let cluster = Cluster { nodes: block_on(common::Cluster::start_in_zones(NODES, NODES)) };
    cluster.until_all_answer();
    cluster.operate("policy add --prefix near: --read local-quorum --write local-quorum");
    let mut coordinators = Vec::new();
    for number in 1..=NODES {
        let mut resp = cluster.patient(number);
        // All nodes use one slot, so its first owner is in another zone for two of them.
        let (push, pop) = (format!("RPUSH near:{{a}}{number} job"), format!("LPOP near:{{a}}{number}"));
        assert_eq!(resp.line(&format!("WATCH near:{{a}}watched{number}")), "+OK");
        assert_eq!(resp.transaction(&[&push, "PUBLISH a 1", &pop, "PUBLISH a 2"]), "[:1, :0, job, :0]");
        let receipt = resp.line("TW.RECEIPT");
        coordinators.push((1..=NODES).find(|node| receipt.contains(&format!("coordinator, n{node}"))).expect(&receipt));
    }
    assert!(coordinators.iter().all(|node| *node == coordinators[0]), "{coordinators:?}");
}
