//! Cluster clients follow a layout change.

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
        runtime.block_on(resizer.change(&[4], &[1], |_, _| ())).expect("n4 replaces n1");
        std::fs::write(cluster.path("resized"), "").expect("written");
        client.join().expect("the client got no error")
    });
    assert!(!ports.split_whitespace().any(|port| port == cluster.port(1)), "{ports}");

    let (mut left, mut joined) = (cluster.resp(1), cluster.resp(4));
    assert!(left.line("SET key lost").starts_with("-MOVED 12539 127.0.0.1:"));
    assert_eq!(joined.line("EXISTS key"), ":0", "a member does not redirect, and the redirected write was not applied");
    let nodes = left.line("CLUSTER NODES");
    assert!(nodes.contains(cluster.address(4)) && !nodes.contains(cluster.address(1)), "{nodes}");
}
