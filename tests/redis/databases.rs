//! `SELECT`, flushes, key scans and the commands that count keys.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use crate::redis::harness::{Cluster, Resp, until};

fn in_database(cluster: &Cluster, node: u16, database: u16) -> Resp {
    cluster.resp(node).after(&format!("SELECT {database}"))
}

fn fill(resp: &mut Resp, prefix: &str, count: usize) {
    resp.send((0..count).map(|at| format!("SET {prefix}{at} x\r\n")).collect::<String>().as_bytes());
    (0..count).for_each(|_| assert_eq!(resp.reply(), "+OK"));
}

/// Returns the keys of a complete `SCAN`, sorted.
fn scan(resp: &mut Resp, count: usize) -> Vec<String> {
    let (mut cursor, mut keys) = ("0".to_owned(), Vec::new());
    loop {
        let page = resp.line(&format!("SCAN {cursor} COUNT {count}"));
        let mut words = page.split(['[', ']', ',', ' ']).filter(|word| !word.is_empty()).map(str::to_owned);
        cursor = words.next().expect("a cursor");
        keys.extend(words);
        if cursor == "0" {
            keys.sort();
            return keys;
        }
    }
}

#[test]
fn there_are_sixteen_databases() {
    let cluster = Cluster::start("");
    let mut resp = cluster.resp(1);
    assert_eq!(resp.line("SELECT 1"), "+OK");
    assert_eq!(resp.line("CONFIG GET databases"), "[databases, 16]");
}

#[test]
fn databases_are_separate_in_commands_scans_and_flushes() {
    let cluster = Cluster::start("");
    let [mut zero, mut one, mut last] = [(1, 0), (2, 1), (3, 15)].map(|(node, db)| in_database(&cluster, node, db));
    assert_eq!(zero.line("FLUSHDB"), "+OK");
    assert_eq!(
        [zero.line("SET k zero"), one.line("SADD k one"), last.line("SET k last EX 1000")],
        ["+OK", ":1", "+OK"]
    );
    assert_eq!([zero.line("GET k"), one.line("SUNIONSTORE both k k"), last.line("EXISTS both")], ["zero", ":1", ":0"]);
    // These keys share one partition, so the pages of a scan end inside it.
    fill(&mut last, "{tag}", 40);
    assert_eq!([zero.line("DBSIZE"), one.line("DBSIZE"), last.line("DBSIZE")], [":1", ":2", ":41"]);
    assert_eq!([zero.line("KEYS *"), zero.line("RANDOMKEY")], ["[k]", "k"]);
    assert_eq!(scan(&mut one, 1), ["both", "k"]);
    for count in [1, 7, 1_000] {
        let mut keys = scan(&mut last, count);
        assert_eq!(keys.len(), 41, "{keys:?}");
        keys.dedup();
        assert_eq!(keys.len(), 41, "{keys:?}");
    }
    let info = one.line("INFO keyspace");
    for line in ["db0:keys=1,expires=0,avg_ttl=0\r\n", "db1:keys=2,expires=0,", "db15:keys=41,expires=1,avg_ttl=9"] {
        assert!(info.contains(line), "{info}");
    }
    assert!(last.line("CLIENT INFO").contains(" db=15 "));

    assert_eq!(last.line("FLUSHDB ASYNC"), "+OK");
    assert_eq!([zero.line("DBSIZE"), one.line("DBSIZE"), last.line("DBSIZE")], [":1", ":2", ":0"]);
    assert_eq!([one.line("RESET"), one.line("GET k")], ["+RESET", "zero"]);
    assert_eq!(last.line("FLUSHALL"), "+OK");
    assert_eq!(zero.line("SCAN 0"), "[0, []]", "one call covers all partitions");
    assert_eq!(zero.line("INFO keyspace"), "# Keyspace\r\n");
    assert_eq!(last.line("FLUSHALL now"), "-ERR syntax error");
    for flush in ["FLUSHDB SYNC", "FLUSHDB ASYNC"] {
        check_flush_amid_writes(&cluster, flush);
    }
}

/// Flushes keys on whose content, which contains `7777`, clients of all nodes keep building.
fn check_flush_amid_writes(cluster: &Cluster, flush: &str) {
    let races: [(&str, &[&str], &[&str]); 12] = [
        ("INCRBY c 777700000", &["INCR c"], &["GET c"]),
        ("INCR c", &["INCR c"], &["GET c"]),
        ("INCR c", &["INCR c"], &["GET c"]),
        ("SET t 7777", &["APPEND t x"], &["GET t"]),
        ("HINCRBY h f 777700000", &["HINCRBY h f 1"], &["HGET h f"]),
        ("ZADD z 777700000 m", &["ZINCRBY z 1 m"], &["ZSCORE z m"]),
        ("INCRBY m 777700000", &["MULTI", "INCR m2", "INCR m", "EXEC"], &["GET m"]),
        ("SET e 7777", &["EVAL redis.call('SET',KEYS[1],redis.call('GET',KEYS[1])or'') 1 e"], &["GET e"]),
        ("SET a 7777", &["COPY a a2 REPLACE"], &["MGET a a2"]),
        ("SET r 7777", &["RENAME r r2", "RENAME r2 r"], &["MGET r r2"]),
        ("SADD s 7777", &["SUNIONSTORE s2 s"], &["SUNION s s2"]),
        ("RPUSH l 7777", &["LMOVE l l2 LEFT LEFT", "LMOVE l2 l LEFT LEFT"], &["LINDEX l 0", "LINDEX l2 0"]),
    ];
    let (mut resp, has_replied, started) = (cluster.patient(1), &AtomicBool::new(false), &AtomicUsize::new(0));
    let run = |resp: &mut Resp, line: &str| {
        let reply = resp.line(line);
        assert!(!reply.starts_with('-') || reply == "-ERR no such key", "{line}: {reply}");
        reply
    };
    std::thread::scope(|scope| {
        for (at, (fill, writes, _)) in (0u16..).zip(races) {
            let mut client = cluster.patient(1 + at % 3);
            scope.spawn(move || {
                run(&mut client, fill);
                started.fetch_add(1, Ordering::SeqCst);
                // The last round begins after the reply.
                for _ in (0..2_500).take_while(|_| !has_replied.load(Ordering::SeqCst)).chain([0]) {
                    writes.iter().for_each(|line| drop(run(&mut client, line)));
                }
            });
        }
        until("all clients write", || started.load(Ordering::SeqCst) == races.len());
        let reply = resp.line(flush);
        has_replied.store(true, Ordering::SeqCst);
        assert_eq!(reply, "+OK");
    });
    for read in races.iter().flat_map(|race| race.2) {
        let reply = run(&mut resp, read);
        assert!(!reply.contains("7777"), "{read} after {flush}: {reply}");
    }
    assert!(resp.line("GET c").parse::<u64>().is_ok_and(|sum| sum >= 3), "later increments stay");
    assert_eq!(resp.line("FLUSHDB"), "+OK");
}

#[test]
fn a_flush_outlasts_its_client_and_an_outage_and_spares_later_writes() {
    let cluster = Cluster::start_with_faults("");
    cluster.operate("policy add --prefix serial: --serial");
    let mut resp = cluster.patient(2);
    // Each second command follows the early reply, through another node, and must find an empty key.
    let script = "EVAL return(redis.call('INCR',KEYS[1])) 1";
    let (plain, serial) = (format!("{script} lua"), format!("{script} serial:lua"));
    let firsts = ["PFADD p a", "SADD s a", "INCR c", "APPEND a x", "SETNX n v", "INCR serial:c", &plain, &serial];
    for _ in 0..2 {
        resp.check(&firsts.map(|line| (line, ":1")));
        resp.check(&[
            ("MULTI", "+OK"),
            ("INCR unit", "+QUEUED"),
            ("EXEC", "[:1]"),
            ("TTL s", ":-1"),
            ("EXPIRE s 900", ":1"),
        ]);
        assert_eq!(cluster.patient(1).line("FLUSHDB ASYNC"), "+OK");
    }
    // These keys share a partition, so the flush needs several rounds.
    fill(&mut resp, "{tag}", 1_500);
    let writes = ["SET %t @", "SADD %s @", "HSET %h @ 1", "ZADD %z 1 @", "RPUSH %l @", "PFADD %p @"];
    let write = |resp: &mut Resp, prefixes: [&str; 2], value: &str| {
        for line in writes.iter().flat_map(|line| prefixes.map(|prefix| line.replace('%', prefix))) {
            let reply = resp.line(&line.replace('@', value));
            assert!(!reply.starts_with('-'), "{line}: {reply}");
        }
    };
    let kept = ["{tag}", "serial:{tag}"];
    write(&mut resp, kept, "old");
    write(&mut resp, ["gone", "serial:{tag}gone"], "old");
    // These two collections need two pages each.
    for first in (0..2_100).step_by(300) {
        let many: String = (first..first + 300).map(|at| format!(" {at}")).collect();
        let length = format!(":{}", first + 301);
        resp.check(&[(&format!("SADD {{tag}}s{many}"), ":300"), (&format!("RPUSH {{tag}}l{many}"), &length)]);
    }
    resp.check(&[("INCR count", ":1"), ("HINCRBY counts f 1", ":1"), ("SET brief v EX 900", "+OK")]);

    // The delay keeps the flush running until the cut.
    cluster.operate("faults delay n1 n2,n3 100ms --for 120s");
    assert_eq!(cluster.patient(1).line("FLUSHDB ASYNC"), "+OK");
    cluster.operate("faults cut n1 n2,n3 --for 120s");
    until("n1 is alone", || cluster.resp(1).line("GET a").starts_with("-NOREPLICAS"));
    until("the others have a leader", || resp.line("EXISTS serial:{tag}t").starts_with(':'));
    write(&mut resp, kept, "new");
    resp.check(&[("DBSIZE", ":12"), ("EXISTS brief", ":0")]);
    cluster.operate("faults heal");

    until("only the new keys remain", || resp.line("DBSIZE") == ":12");
    let reads = [
        ("GET %t", "new"),
        ("SMEMBERS %s", "[new]"),
        ("HKEYS %h", "[new]"),
        ("ZRANGE %z 0 -1", "[new]"),
        ("LRANGE %l 0 -1", "[new]"),
        ("PFCOUNT %p", ":1"),
    ];
    for (read, expected) in reads {
        for read in kept.map(|prefix| read.replace('%', prefix)) {
            until(&read, || resp.line(&read) == expected);
        }
    }
}

#[test]
fn a_client_that_asks_each_master_for_its_nodes_counts_each_key_once() {
    let cluster = Cluster::start_with_cluster_ports();
    fill(&mut cluster.resp(1), "k", 100);
    let report = cluster.run("redis-cli", ["--cluster", "info", cluster.cluster_address(1).as_str()], "");
    assert!(report.contains("100 keys in 3 masters"), "{report}");
    assert_eq!(cluster.resp(2).line("DBSIZE"), ":100");
}
