//! Cluster clients follow a layout change, and plain clients keep using a node that leaves.

use tidewater::internal::devcluster::Resizer;

use crate::redis::harness::{Cluster, block_on, until};

#[test]
fn redis_py_follows_the_replacement_of_its_only_seed() {
    let mut cluster = Cluster::start("");
    let mut resizer = block_on(async { Resizer::open(&cluster.nodes.local.data) }).expect("it exists");
    block_on(cluster.nodes.restart(resizer.create_node().expect("a port is free").number));
    assert!(cluster.resp(4).line("GET key").starts_with("-MOVED 12539 127.0.0.1:"), "n4 waits to join");

    let ports = std::thread::scope(|scope| {
        let client = scope.spawn(|| cluster.python("resize.py", &[]));
        until("the client has written", || cluster.nodes.path().join("loaded").exists() || client.is_finished());
        let (mut plain, resized) = (cluster.resp(1), cluster.nodes.path().join("resized"));
        scope.spawn(move || {
            for count in (1..=3_000).take_while(|_| !resized.exists()) {
                assert_eq!(plain.line("TW.WITH WRITE all -- INCR plain"), format!(":{count}"));
                std::thread::sleep(std::time::Duration::from_millis(20));
            }
        });
        block_on(resizer.change(&[4], &[1], |_, _| ())).expect("n4 replaces n1");
        std::fs::write(cluster.nodes.path().join("resized"), "").expect("written");
        client.join().expect("the client got no error")
    });
    assert!(!ports.split_whitespace().any(|port| port == cluster.port(1)), "{ports}");

    let (mut left, mut joined) = (cluster.resp(1), cluster.resp(4));
    assert_eq!(left.line("SET key kept"), "+OK");
    assert_eq!(joined.line("GET key"), "kept");
    assert_eq!(left.ask(&["EVAL", "return redis.call('GET', KEYS[1])", "1", "key"]), "kept");
    assert_eq!(left.line("DBSIZE"), joined.line("DBSIZE"));
    let nodes = left.line("CLUSTER NODES");
    assert!(nodes.contains(cluster.address(4)) && !nodes.contains(cluster.address(1)), "{nodes}");
}
