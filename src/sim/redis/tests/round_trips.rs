//! The round trips between nodes that a write takes if it arrives at an owner other than its key's first.

use super::cluster::{Cluster, read};
use super::{LIMITER, array, encode};

const ROUND_TRIP_US: u64 = 60_000;

/// Each row has the command that fills a key, and writes to that key, which `@` stands for.
const WRITES: [(&str, &str); 7] = [
    (
        "SET @ 1",
        "SET @ 2, SET @ 2 XX, SET @ 2 GET, SET @ 2 EX 900, SET @ 2 KEEPTTL, SETEX @ 900 2, GETSET @ 2, GETDEL @, \
        GETEX @ EX 900, APPEND @ 2, INCR @, DECRBY @ 2, INCRBYFLOAT @ 0.5, EXPIRE @ 900, DEL @",
    ),
    ("SET @ 1 EX 900", "INCR @, PERSIST @, EXPIRE @ 1000 GT"),
    ("HSET @ a 1 b 1", "HSET @ a 2, HSETNX @ c 1, HINCRBY @ a 1, HINCRBYFLOAT @ a 0.5, HDEL @ a, DEL @"),
    ("SADD @ a b", "SADD @ c, SREM @ a, SPOP @"),
    ("ZADD @ 1 a 2 b", "ZADD @ 3 c, ZADD @ GT 3 a, ZINCRBY @ 1 a, ZREM @ a, ZPOPMIN @, ZREMRANGEBYSCORE @ 1 1"),
    (
        "RPUSH @ a b c",
        "LPUSH @ d, RPUSHX @ d, LPOP @, RPOP @ 2, LSET @ 0 d, LINSERT @ AFTER a d, LREM @ 1 a, LTRIM @ 0 1",
    ),
    ("XADD @ 1-1 f v", "XADD @ * f v, XDEL @ 1-1, XTRIM @ MAXLEN 0, XGROUP CREATE @ group 0"),
];

/// Starts three nodes that have measured their round trips.
fn distant() -> Cluster {
    let mut cluster = Cluster::start();
    cluster.delays_us = [[ROUND_TRIP_US / 2; 3]; 3];
    for at in (0..3).cycle().take(30) {
        let _connection = cluster.submit(at, &encode("SET other 1"));
        cluster.rest(3 * ROUND_TRIP_US);
    }
    cluster
}

/// Sends `input` to node 0, and returns the number of round trips until its reply, which must be no error.
fn round_trips(cluster: &mut Cluster, input: &str) -> u64 {
    let (began_us, mut connection) = (cluster.now_us(), cluster.submit(0, input));
    for _ in 0..10 * ROUND_TRIP_US / 1_000 {
        cluster.rest(1_000);
        let output = read(&mut connection);
        assert!(!output.starts_with('-'), "{input}: {output}");
        if !output.is_empty() {
            return (cluster.now_us() - began_us + ROUND_TRIP_US / 2) / ROUND_TRIP_US;
        }
    }
    panic!("{input} got no reply");
}

#[test]
fn every_write_of_one_request_takes_one_round_trip() {
    let mut cluster = distant();
    let mut slow = Vec::new();
    for (fill, write) in WRITES.iter().flat_map(|(fill, writes)| writes.split(", ").map(move |write| (fill, write))) {
        let key = format!("{{{}}}{}", cluster.key_at(1), cluster.now_us());
        round_trips(&mut cluster, &encode(&fill.replace('@', &key)));
        let count = round_trips(&mut cluster, &encode(&write.replace('@', &key)));
        slow.extend((count != 1).then_some((write, count)));
    }
    assert_eq!(slow, []);
}

#[test]
fn a_script_with_a_fallback_level_needs_no_probe_within_a_round_trip_of_its_owners_reply() {
    let mut cluster = distant();
    let key = cluster.key_at(1);
    let plain = array(&["EVAL", LIMITER, "1", &key, "600"]);
    let with_fallback = array(&["TW.WITH", "FALLBACK", "one", "--", "EVAL", LIMITER, "1", &key, "600"]);
    round_trips(&mut cluster, &plain);
    assert_eq!([&plain, &with_fallback].map(|input| round_trips(&mut cluster, input)), [2, 2]);
    cluster.rest(ROUND_TRIP_US + 5_000);
    assert_eq!(round_trips(&mut cluster, &with_fallback), 3);
}
