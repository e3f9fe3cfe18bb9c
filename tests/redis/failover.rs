//! Cluster and Sentinel clients move away from a node that is cut off from its peers.

use crate::redis::harness::{Cluster, Resp, assert_starts, block_on, until};

/// Cuts n1 off while a redis-py cluster client is connected, and returns the error that n1 then gives a plain client.
fn fail_over(cluster: &Cluster) -> String {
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
    assert_starts(&fail_over(&Cluster::start_with_faults("")), "-NOREPLICAS ");
}

#[test]
fn cluster_clients_recover_with_retry_prefixes() {
    assert_starts(&fail_over(&Cluster::start_with_faults("retry_prefixes = true")), "-CLUSTERDOWN NOREPLICAS ");
}

#[test]
fn cluster_clients_recover_through_the_cluster_port() {
    let cluster = Cluster::start_with_cluster_ports();
    assert_starts(&fail_over(&cluster), "-NOREPLICAS ");
    for node in [2, 3] {
        until("the majority sees n1 as down", || cluster.resp(node).line("CLUSTER NODES").contains(",fail"));
    }
    // Jedis and Lettuce keep their map until they get this reply.
    let mut stale = Resp::connect(&cluster.cluster_address(1));
    for number in 0..20 {
        let increment = format!("INCR moved:{number}");
        let reply = stale.line(&increment);
        assert_starts(&reply, "-MOVED ");
        let target = reply.rsplit(' ').next().expect("an address");
        assert!([2, 3].iter().any(|node| cluster.cluster_address(*node) == target), "{reply}");
        assert_eq!(Resp::connect(target).line(&increment), ":1");
    }
}

#[test]
fn a_master_disconnects_the_sentinel_clients_that_asked_another_node() {
    let cluster = Cluster::start_with_cluster_ports();
    let (mut client, n1) = (cluster.resp(1), format!("[127.0.0.1, {}]", cluster.port(1)));
    until("n2 names n1", || cluster.resp(2).line(ASK_MASTER) == n1);
    cluster.operate("faults cut n1 n2,n3 --for 120s");
    until("n1 closes the connection", || client.line("GET order") == "(end)");
    until("n2 names another master", || cluster.resp(2).line(ASK_MASTER) != n1);
}

#[test]
fn each_port_reports_its_mode_and_lists_each_key_once() {
    let cluster = Cluster::start_with_cluster_ports();
    let mut plain = cluster.patient(1);
    for number in 0..30 {
        assert_eq!(plain.line(&format!("SET listed:{number} x")), "+OK");
    }
    // A request for the map changes nothing about later scans.
    plain.line("CLUSTER NODES");
    assert_eq!(plain.line("KEYS listed:*").matches("listed:").count(), 30);
    let mut masters = [1, 2, 3].map(|node| Resp::connect(&cluster.cluster_address(node)));
    let listed = masters.iter_mut().map(|master| master.line("KEYS listed:*").matches("listed:").count());
    assert_eq!(listed.sum::<usize>(), 30);
    // A cluster client may have kept the RESP port as its seed.
    for resp in [&mut plain, &mut masters[0]] {
        assert!(resp.line("INFO server").contains("redis_mode:cluster"));
        assert!(resp.line("HELLO").contains("mode, cluster"));
    }
}

/// Redisson waits for as many replicas as `connected_slaves` reports, and fails a lock if it wants some and none has it.
#[test]
fn a_lock_library_waits_for_no_replica_and_wait_counts_only_real_copies() {
    let mut cluster = Cluster::start("");
    let mut resp = cluster.patient(1);
    for (lock, replicas) in [("healthy", ":2"), ("degraded", ":1")] {
        if lock == "degraded" {
            block_on(cluster.nodes.kill(3));
            until("n1 sees n3 as down", || resp.line("CLUSTER NODES").contains(",fail"));
        }
        assert_starts(&resp.line("WAIT 0 0"), ":");
        assert_starts(&resp.line("WAITAOF 0 0 0"), "-ERR unknown command 'WAITAOF'");
        assert!(resp.line("INFO all").contains("connected_slaves:0"));
        let script = "redis.call('HINCRBY', KEYS[1], 'holder', 1) return redis.call('PEXPIRE', KEYS[1], 30000)";
        assert_eq!(resp.ask(&["EVAL", script, "1", lock]), ":1");
        until("WAIT counts the live replicas", || resp.line("WAIT 2 200") == replicas);
    }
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
    cluster.resp(1).line("CLUSTER SLOTS");
    cluster.operate("policy add --prefix cart: --fallback one");
    cluster.operate("faults cut n1 n2,n3 --for 120s");
    let (mut discovery, port) = (cluster.resp(1), cluster.port(1));
    until("n1 sees its peers as down", || discovery.line("CLUSTER NODES").matches(",fail").count() == 2);
    let mut client = cluster.resp(1);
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
    // A cluster that has served as a Sentinel disconnects clients in place of an error.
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
