//! Cluster clients follow a layout change, and plain clients keep using a node that leaves.

use tidewater::devcluster::Resizer;

use crate::harness::{Cluster, until};

#[test]
fn redis_py_follows_the_replacement_of_its_only_seed() {
    let mut cluster = Cluster::start("");
    cluster.until_all_answer();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let mut resizer = runtime.block_on(async { Resizer::open(&cluster.path("data")) }).expect("it exists");
    cluster.start_node(resizer.create_node().expect("a port is free").number);
    assert!(cluster.resp(4).line("GET key").starts_with("-MOVED 12539 127.0.0.1:"), "n4 waits to join");

    let ports = std::thread::scope(|scope| {
        let client = scope.spawn(|| cluster.python("resize.py", &[]));
        until("the client has written", || cluster.path("loaded").exists() || client.is_finished());
        let (mut plain, resized) = (cluster.resp(1), cluster.path("resized"));
        scope.spawn(move || {
            for count in (1..=3_000).take_while(|_| !resized.exists()) {
                assert_eq!(plain.line("TW.WITH WRITE all -- INCR plain"), format!(":{count}"));
                std::thread::sleep(std::time::Duration::from_millis(20));
            }
        });
        runtime.block_on(resizer.change(&[4], &[1], |_, _| ())).expect("n4 replaces n1");
        std::fs::write(cluster.path("resized"), "").expect("written");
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
