//! Cluster and Sentinel clients move away from a node that is cut off from its peers.

use crate::redis::harness::{Cluster, Resp, assert_starts, block_on, until};

/// Cuts n1 off while a redis-py cluster client is connected, and returns the error that n1 then gives a plain client.
fn fail_over(resp_settings: &str) -> String {
    let cluster = Cluster::start_with_faults(resp_settings);
    let (nodes, tls) = (cluster.nodes.local.addresses().join(","), cluster.nodes.local.tls_dir().display().to_string());
    let program = crate::common::PROGRAM;
    let cut = [program, "faults", "cut", "n1", "n2,n3", "--for", "120s", "--connect", &nodes, "--tls-dir", &tls];
    let output = cluster.python("failover.py", &cut);
    assert!(output.starts_with("recovered after"), "{output}");
    println!("{output}");

    let mut plain = cluster.resp(1);
    until("n1 reports that it is cut off", || plain.line("CLUSTER INFO").contains("cluster_state:fail"));
    assert!(cluster.resp(2).line("CLUSTER INFO").contains("cluster_state:ok"));
    assert_eq!(plain.line("TW.WITH WRITE one -- SET alone 1"), "+OK", "lower levels are still served");
    plain.line("SET alone 2")
}

#[test]
fn cluster_clients_recover_with_the_default_error_codes() {
    assert_starts(&fail_over(""), "-NOREPLICAS ");
}

#[test]
fn cluster_clients_recover_with_retry_prefixes() {
    assert_starts(&fail_over("retry_prefixes = true"), "-CLUSTERDOWN NOREPLICAS ");
}

#[test]
fn a_node_that_a_fallback_level_lets_serve_offers_itself() {
    let cluster = Cluster::start_with_faults("");
    cluster.operate("policy add --prefix cart: --fallback one");
    cluster.operate("faults cut n1 n2,n3 --for 120s");
    let mut resp = cluster.resp(1);
    until("n1 sees its peers as down", || resp.line("CLUSTER NODES").matches(",fail").count() == 2);
    assert!(resp.line("CLUSTER INFO").contains("cluster_state:ok"));
    let port = cluster.port(1);
    assert_starts(&resp.line("CLUSTER SLOTS"), &format!("[[:0, :16383, [127.0.0.1, :{port},"));
    assert_eq!(resp.line("SENTINEL get-master-addr-by-name mymaster"), format!("[127.0.0.1, {port}]"));
    assert_eq!(resp.line("SADD cart:ada milk"), ":1");
}

#[test]
fn a_node_with_a_fallback_level_refers_a_refused_client_to_the_other_side() {
    let cluster = Cluster::start_with_faults("");
    cluster.operate("policy add --prefix cart: --fallback one");
    cluster.operate("faults cut n1 n2,n3 --for 120s");
    let (mut discovery, port) = (cluster.resp(1), cluster.port(1));
    until("n1 sees its peers as down", || discovery.line("CLUSTER NODES").matches(",fail").count() == 2);
    let mut client = cluster.resp(1).after("CLIENT SETINFO LIB-NAME some-library");
    for number in 0..16 {
        assert_eq!(client.line(&format!("SADD cart:{number} milk")), ":1");
    }
    until("n1 closes the connection", || client.line("SET order 1") == "(end)");

    let (slot, map) = (discovery.line("CLUSTER KEYSLOT order"), discovery.line("CLUSTER SLOTS"));
    let is_master = |node| map.contains(&format!("[{slot}, {slot}, [127.0.0.1, :{},", cluster.port(node)));
    assert!(is_master(2) || is_master(3), "{map}");
    assert_eq!(map.matches(&format!("[127.0.0.1, :{port},")).count(), 2, "n1 keeps the other slots: {map}");
    assert_eq!(discovery.line("SENTINEL get-master-addr-by-name mymaster"), "(nil)");
    assert_eq!(discovery.line("SENTINEL get-master-addr-by-name mymaster"), format!("[127.0.0.1, {port}]"));
}

const ASK_MASTER: &str = "SENTINEL get-master-addr-by-name shop";

/// Waits until all nodes name n1, which ranks first for a client on 127.0.0.1.
fn until_all_name_n1(cluster: &Cluster) {
    let (mut sentinels, n1) = ([1, 2, 3].map(|node| cluster.resp(node)), format!("[127.0.0.1, {}]", cluster.port(1)));
    until("all nodes name n1", || sentinels.iter_mut().all(|sentinel| sentinel.line(ASK_MASTER) == n1));
}

#[test]
fn all_sentinels_name_the_same_master() {
    until_all_name_n1(&Cluster::shared());
}

#[test]
fn a_client_that_only_listens_learns_of_a_new_master_after_a_kill() {
    let mut cluster = Cluster::start("");
    until_all_name_n1(&cluster);
    let mut listener = cluster.resp(2);
    let n1 = format!("[127.0.0.1, {}]", cluster.port(1));
    until("n2 names n1", || listener.line(ASK_MASTER) == n1);
    listener.check(&[("SUBSCRIBE +switch-master", "[subscribe")]);
    block_on(cluster.nodes.kill(1));
    let ends = [2, 3].map(|node| format!(" 127.0.0.1 {}]", cluster.port(node)));
    until("a live master is announced", || {
        let message = listener.reply();
        message.starts_with("[message, +switch-master, shop 127.0.0.1 ")
            && ends.iter().any(|end| message.ends_with(end))
    });
}

/// Sends a command to n1, and waits until it blocks.
fn block(cluster: &Cluster, mut resp: Resp, command: &str) -> Resp {
    let (mut observer, list) = (cluster.resp(1), format!("CLIENT LIST ID {}", &resp.line("CLIENT ID")[1..]));
    resp.send(format!("{command}\r\n").as_bytes());
    until("the client blocks", || observer.line(&list).contains("flags=b"));
    resp
}

#[test]
fn a_cut_off_node_ends_the_waits_that_it_cannot_serve() {
    let cluster = Cluster::start_with_faults("");
    cluster.patient(1).check(&[("XGROUP CREATE orders billing $ MKSTREAM", "+OK")]);
    let mut popper = block(&cluster, cluster.resp(1), "BRPOP jobs 0");
    let mut reader = block(&cluster, cluster.resp(1), "XREADGROUP GROUP billing ada BLOCK 0 STREAMS orders >");
    let mut with_settings = block(&cluster, cluster.patient(1), "BRPOP jobs 0");
    let mut with_fallback = block(&cluster, cluster.resp(1), "TW.WITH FALLBACK one -- BRPOP local 0");
    let mut after_write = block(&cluster, cluster.resp(1), "INCR count\r\nBRPOP jobs 0");
    // A node that has served as a Sentinel disconnects more clients in place of an error.
    cluster.resp(1).line(ASK_MASTER);
    let mut subscriber = cluster.resp(1);
    subscriber.check(&[("SUBSCRIBE news", "[subscribe")]);
    cluster.operate("faults cut n1 n2,n3 --for 120s");

    assert_eq!([popper.reply(), subscriber.reply()], ["(end)", "(end)"]);
    assert_starts(&with_settings.reply(), "-NOREPLICAS ");
    assert_eq!(after_write.reply(), ":1");
    assert_starts(&after_write.reply(), "-NOREPLICAS ");
    // A group's read that was in flight at the cut has an unknown outcome, and the worker then reads again.
    until("the reader is disconnected", || {
        let reply = reader.reply();
        reader.send(b"XREADGROUP GROUP billing ada BLOCK 0 STREAMS orders >\r\n");
        reply == "(end)"
    });
    let named = cluster.resp(1).line(ASK_MASTER);
    assert!([2, 3].iter().any(|node| named == format!("[127.0.0.1, {}]", cluster.port(*node))), "{named}");
    assert_eq!(cluster.patient(1).line("TW.WITH FALLBACK one -- RPUSH local job"), ":1");
    assert_eq!(with_fallback.reply(), "[local, job]");
}
