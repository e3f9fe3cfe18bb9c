//! The writes of every type get the replies of one Redis: in a healthy cluster, and after one fault has ended.
//!
//! `writes.py` lists the commands, and `nodes.py` sends them. Each other program has parts that print their wrong results.

use crate::common;
use crate::redis::harness::{Cluster, TIMEOUT, block_on};

/// Starts four nodes, so that each key has a node that does not own it. No other test runs meanwhile, because an addition
/// leaves a first owner that stalls.
fn start() -> Cluster {
    let mut nodes = block_on(common::Cluster::make_alone(4)).with_faults();
    nodes.wait_max = TIMEOUT;
    let cluster = Cluster { nodes: block_on(nodes.started()) };
    cluster.until_all_answer();
    // A pop does not count an owner that is still catching up after the founding.
    block_on(cluster.nodes.client_in_sync(TIMEOUT));
    cluster
}

#[track_caller]
fn check(cluster: &Cluster, program: &str, part: &str) {
    let local = &cluster.nodes.local;
    let http = Vec::from_iter(local.nodes().iter().map(|node| node.http.as_str())).join(",");
    let (seeds, tls) = (local.addresses().join(","), local.tls_dir().display().to_string());
    let arguments = [part, cluster.address(4), &http, common::PROGRAM, "--connect", &seeds, "--tls-dir", &tls];
    let wrong = cluster.python(&format!("exact/{program}.py"), &arguments);
    assert!(wrong.is_empty(), "{part}:\n{wrong}");
}

#[test]
fn racing_writes_have_one_order_and_no_unit_removes_an_addition_unread() {
    let cluster = start();
    check(&cluster, "races", "racing_writes");
    check(&cluster, "races", "flushes");
}

#[test]
fn the_destination_of_a_rename_is_always_whole() {
    check(&start(), "moves", "destinations");
}

#[test]
fn no_reader_sees_half_of_a_rename() {
    check(&start(), "moves", "renames");
}

#[test]
fn no_reader_sees_half_of_a_list_move() {
    check(&start(), "moves", "moves");
}

#[test]
fn a_write_takes_at_most_one_forward() {
    check(&start(), "forwards", "single_forwards");
}

#[test]
fn pipelined_additions_to_one_key_share_their_forwards() {
    check(&start(), "forwards", "batch_forwards");
}

#[test]
fn a_restarted_owner_computes_no_reply_from_its_old_copy() {
    let mut cluster = start();
    check(&cluster, "faults", "create_keys");
    block_on(cluster.nodes.stop(1));
    check(&cluster, "faults", "write_without_n1");
    block_on(cluster.nodes.restart(1));
    check(&cluster, "faults", "write_again");
}

#[test]
fn an_owner_uses_neither_its_old_copy_nor_an_old_ttl_after_a_heal() {
    check(&start(), "faults", "heal");
}

#[test]
fn an_expired_key_does_not_return_with_an_unheard_addition() {
    check(&start(), "faults", "unheard_additions");
}

#[test]
fn a_unit_is_whole_or_absent_after_its_node_is_killed() {
    check(&start(), "faults", "killed_driver");
}
