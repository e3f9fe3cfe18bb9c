//! Unions, intersections and differences of sorted sets, and `ZRANGESTORE`.

use crate::redis::harness::Cluster;

#[test]
fn sorted_sets_and_sets_are_combined() {
    Cluster::shared().patient(1).check(&[
        ("ZADD mix:a 1 x 2 y inf z", ":3"),
        ("ZADD mix:b 10 y -inf z", ":2"),
        ("SADD mix:set y w", ":2"),
        ("SET mix:text v", "+OK"),
        ("ZUNION 4 mix:a mix:b mix:set mix:none WITHSCORES", "[z, 0, w, 1, x, 1, y, 13]"),
        ("ZUNION 2 mix:a mix:set WEIGHTS 0 -2 AGGREGATE MIN WITHSCORES", "[w, -2, y, -2, x, 0, z, 0]"),
        ("ZINTER 2 mix:a mix:b AGGREGATE MAX WITHSCORES", "[y, 10, z, inf]"),
        ("ZINTER 2 mix:a mix:none", "[]"),
        ("ZADD mix:zero 1 a -1 b", ":2"),
        ("ZUNION 1 mix:zero WEIGHTS 0 WITHSCORES", "[a, 0, b, -0]"),
        ("ZDIFF 2 mix:a mix:set", "[x, z]"),
        ("ZINTERCARD 2 mix:a mix:b", ":2"),
        ("ZINTERCARD 2 mix:a mix:b LIMIT 1", ":1"),
        ("ZINTER 2 mix:none mix:text", "-WRONGTYPE"),
        ("ZUNION 0 mix:a", "-ERR at least 1 input key is needed for 'zunion' command"),
        ("ZUNION 2 mix:a", "-ERR syntax error"),
        ("ZDIFF 1 mix:a WEIGHTS 1", "-ERR syntax error"),
        ("ZUNION 1 mix:a WEIGHTS nan", "-ERR weight value is not a float"),
    ]);
}

#[test]
fn a_result_replaces_the_destination_and_its_expiry() {
    Cluster::shared().patient(2).check(&[
        ("ZADD into:a 1 x 2 y 3 z", ":3"),
        ("EXPIRE into:a 1000", ":1"),
        ("SADD into:set y z", ":2"),
        ("SET into:text v EX 1000", "+OK"),
        ("ZUNIONSTORE into:a 1 into:text", "-WRONGTYPE"),
        ("ZUNIONSTORE into:a 1 into:none WITHSCORES", "-ERR syntax error"),
        ("ZRANGESTORE into:a into:set 0 -1", "-WRONGTYPE"),
        ("ZINTERSTORE into:a 2 into:a into:set WEIGHTS 2 1", ":2"),
        ("ZRANGE into:a 0 -1 WITHSCORES", "[y, 5, z, 7]"),
        ("TTL into:a", ":-1"),
        ("ZRANGESTORE into:text into:a +inf 0 BYSCORE REV LIMIT 0 1", ":1"),
        ("TTL into:text", ":-1"),
        ("ZDIFFSTORE into:set 2 into:set into:text", ":1"),
        ("ZRANGE into:set 0 -1 WITHSCORES", "[y, 1]"),
        ("ZINTERSTORE into:a 2 into:set into:text", ":0"),
        ("EXISTS into:a", ":0"),
    ]);
}

#[test]
fn inputs_of_several_pages_are_read_whole() {
    let cluster = Cluster::shared();
    let mut resp = cluster.patient(3);
    for score in 0..12 {
        assert_eq!(resp.line(&format!("ZADD wide:a {score} {score}{}", "m".repeat(200_000))), ":1");
    }
    resp.check(&[("ZUNIONSTORE wide:b 2 wide:a wide:a", ":12"), ("ZCOUNT wide:b 12 22", ":6")]);
}
