//! `DUMP` and `RESTORE`.

use crate::redis::harness::{Cluster, assert_starts, op_id};

const BAD_PAYLOAD: &str = "-ERR DUMP payload version or checksum are wrong: ";

/// Spring Data renames a session's key across slots with `DUMP`, `RESTORE` and `DEL`.
#[test]
fn every_type_arrives_whole_through_another_node() {
    let cluster = Cluster::shared();
    let (mut first, mut second) = (cluster.patient(1), cluster.patient(2));
    let stream = "XADD @ 1 f a; XADD @ 2 f b; XGROUP CREATE @ g 0; XREADGROUP GROUP g ada COUNT 1 STREAMS @ >";
    for (name, writes, reads) in [
        ("hash", "HSET @ cart 3", "HGETALL @"),
        ("string", "SET @ two\nlines", "GET @"),
        ("counter", "INCRBY @ 7", "GET @; INCR @"),
        ("set", "SADD @ a b", "SMEMBERS @"),
        ("list", "RPUSH @ b a b", "LRANGE @ 0 -1"),
        ("zset", "ZADD @ 0.1 a -inf b", "ZRANGE @ 0 -1 WITHSCORES"),
        ("hll", "PFADD @ a b c", "PFCOUNT @"),
        ("flag", "TW.FLAG @ ON", "TW.FLAG @"),
        ("siblings", "TW.PUT @ a", "DUMP @"),
        ("stream", stream, "XRANGE @ - +; XPENDING @ g; XREADGROUP GROUP g bob STREAMS @ >"),
    ] {
        let (old, new) = (format!("dump:{name}:old"), format!("dump:{name}:new"));
        for write in writes.split("; ") {
            assert!(!first.line(&write.replace('@', &old)).starts_with('-'), "{write}");
        }
        let payload = first.line(&format!("DUMP {old}"));
        assert_eq!(second.line(&format!("SADD {new} replaced")), ":1");
        assert_eq!(second.ask(&["RESTORE", &new, "4000000000000", &payload, "REPLACE", "ABSTTL"]), "+OK", "{name}");
        assert_eq!(first.line(&format!("EXPIRETIME {new}")), ":4000000000", "{name}");
        for read in reads.split("; ") {
            let [original, copy] =
                [&old, &new].map(|key| first.line(&read.replace('@', key)).replace(key.as_str(), "@"));
            assert!(original == copy && !copy.starts_with('-'), "{read}: {original} and {copy}");
        }
    }
}

#[test]
fn restore_follows_its_options_and_changes_nothing_after_an_error() {
    let cluster = Cluster::shared();
    let mut resp = cluster.patient(1).after("SELECT 4");
    resp.check(&[("DUMP restore:a", "(nil)"), ("SADD restore:a x", ":1"), ("SET restore:b old", "+OK")]);
    let payload = resp.line("DUMP restore:a");
    let with_id = format!("TW.ID {} -- RESTORE restore:b 0 @ REPLACE", op_id());
    let damaged = format!("RESTORE restore:b 0 {} REPLACE", payload.replace("\"x\"", "\"y\""));
    for (command, reply) in [
        ("RESTORE restore:b 0 @", "-BUSYKEY Target key name already exists."),
        ("RESTORE restore:b -1 @ REPLACE", "-ERR Invalid TTL value"),
        ("RESTORE restore:b 9223372036854775807 @ REPLACE", "-ERR invalid expire time"),
        ("RESTORE restore:b 0 @ REPLACE IDLETIME -1", "-ERR Invalid IDLETIME value"),
        ("RESTORE restore:b 0 @ REPLACE FREQ 256", "-ERR Invalid FREQ value"),
        ("RESTORE restore:b 0 @ REPLACE FREQ 1 IDLETIME 1", "-ERR syntax error"),
        ("RESTORE restore:b 0 @ REPLACE FREQ", "-ERR syntax error"),
        ("RESTORE restore:b 0 foreign REPLACE", BAD_PAYLOAD),
        (damaged.as_str(), BAD_PAYLOAD),
        (with_id.as_str(), "-ERR RESTORE cannot have an operation ID"),
        ("GET restore:b", "old"),
        ("RESTORE restore:b 1 @ REPLACE ABSTTL", "+OK"),
        ("RESTORE restore:b 1 @ ABSTTL", "+OK"),
        ("EXISTS restore:b", ":0"),
        ("RESTORE restore:b 900000 @ IDLETIME 5", "+OK"),
        ("PERSIST restore:b", ":1"),
        ("RESTORE restore:c 0 @ FREQ 5", "+OK"),
        ("TTL restore:c", ":-1"),
        ("SINTER restore:b restore:c", "[x]"),
    ] {
        assert_starts(&resp.line(&command.replace('@', &payload)), reply);
    }
    assert_eq!(cluster.patient(2).line("EXISTS restore:b restore:c"), ":0");
}

#[test]
fn dump_and_restore_run_in_transactions_and_scripts() {
    let cluster = Cluster::shared();
    let mut resp = cluster.patient(1);
    let script = "return(redis.call('RESTORE',KEYS[2],0,redis.call('DUMP',KEYS[1])))";
    resp.check(&[
        ("RPUSH {dump}a x y", ":2"),
        (&format!("EVAL {script} 2 {{dump}}a {{dump}}b"), "+OK"),
        ("LRANGE {dump}b 0 -1", "[x, y]"),
    ]);
    let payload = resp.line("DUMP {dump}b");
    assert_eq!(resp.line("MULTI"), "+OK");
    resp.check(&[(&format!("RESTORE {{dump}}c 0 {payload}"), "+QUEUED"), ("DUMP {dump}c", "+QUEUED")]);
    assert_eq!(resp.line("EXEC"), format!("[+OK, {payload}]"));
}
