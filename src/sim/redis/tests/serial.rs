//! The errors that roll a serial transaction back, and those that do not.

use std::collections::BTreeSet;

use super::cluster::{Cluster, read};
use super::encode;
use crate::data::id::{NodeId, OpId};
use crate::node::io::ShardOptions;

/// Returns the output for `commands` on a serial connection to node 0.
fn run(cluster: &mut Cluster, commands: &str) -> String {
    let mut connection = cluster.submit(0, &encode(&format!("TW.CONSISTENCY SERIAL yes\n{commands}")));
    cluster.rest(500_000);
    read(&mut connection)
}

#[test]
fn a_transaction_is_whole_or_absent_whenever_its_id_expires() {
    let mut cluster = Cluster::start();
    // Each command takes a round trip of 10 ms to the leader.
    cluster.delays_us = [[5_000; 3]; 3];
    let (tag, window_ms) = (cluster.key_at(1), ShardOptions::new(NodeId(1)).op_id_window_ms);
    assert_eq!(cluster.exchange_slowly(&encode(&format!("TW.WITH SERIAL yes -- SET {tag} v"))), "+OK\r\n");
    let mut outcomes = BTreeSet::new();
    for left_ms in (0..80).step_by(4) {
        let id = OpId::new(cluster.wall_ms() + left_ms - window_ms, [7; 10]);
        let [first, second] = ["first", "second"].map(|name| format!("{{{tag}}}{name}{left_ms}"));
        let reply = run(&mut cluster, &format!("TW.ID {id} -- MULTI\nINCR {first}\nINCR {second}\nEXEC"));
        let is_applied = reply.ends_with("*2\r\n:1\r\n:1\r\n");
        let is_refused = reply.contains("+QUEUED\r\n-OPIDEXPIRED") && !reply.contains("nothing was applied");
        assert!(is_applied || is_refused, "with {left_ms} ms left: {reply}");
        let existing = run(&mut cluster, &format!("EXISTS {first} {second}"));
        assert!(existing.ends_with(if is_applied { ":2\r\n" } else { ":0\r\n" }), "{reply}{existing}");
        outcomes.insert(is_applied);
    }
    assert_eq!(outcomes.len(), 2, "the expiries span the whole transaction");
}

#[test]
fn an_error_from_the_data_leaves_the_other_writes_applied() {
    let mut cluster = Cluster::start();
    assert_eq!(cluster.exchange_slowly(&encode("TW.WITH SERIAL yes -- SET {a}text v")), "+OK\r\n");
    let commands = ["INCR {a}text", "SADD {a}text m", "LSET {a}absent 0 v", "XREADGROUP GROUP g c STREAMS {a}absent >"];
    for (count, command) in (1..).zip(commands) {
        let reply = run(&mut cluster, &format!("MULTI\nINCR {{a}}count\n{command}\nEXEC\nGET {{a}}count"));
        assert!(reply.contains(&format!("*2\r\n:{count}\r\n-")), "{reply}");
        assert!(reply.ends_with(&format!("$1\r\n{count}\r\n")), "{reply}");
    }
}
