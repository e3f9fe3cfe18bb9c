//! Sorted sets and HyperLogLogs return the same replies as Redis, both small sets and those read through the index.

use std::collections::BTreeMap;

use crate::redis::harness::{Cluster, Resp, until};
use crate::redis::tables::{EMPTY, NIL, NOT_FLOAT, SYNTAX, WRONG_TYPE};

#[test]
fn scores() {
    Cluster::shared().check_table(&[
        ("ZADD %z 1 a 2 b 3 a", "(integer) 2"),
        ("ZSCORE %z a", "\"3\""),
        ("ZMSCORE %z b nosuch", "list: 2 (nil)"),
        ("ZADD %z NX 9 a 4 c", "(integer) 1"),
        ("ZADD %z XX CH 5 a 1 d", "(integer) 1"),
        ("ZADD %z GT CH 1 a 6 b", "(integer) 1"),
        ("ZADD %z LT INCR 1 a", NIL),
        ("ZADD %z INCR 0.5 a", "\"5.5\""),
        ("ZINCRBY %z -2 new", "\"-2\""),
        ("ZADD %z 7 new", "(integer) 0"),
        ("ZRANGE %z 0 -1 WITHSCORES", "list: c 4 a 5.5 b 6 new 7"),
        ("ZINCRBY %z 1e30 a", "\"1e+30\""),
        ("ZINCRBY %z +inf a", "\"inf\""),
        ("ZINCRBY %z 1 a", "\"inf\""),
        ("ZINCRBY %z -inf a", "(error) ERR resulting score is not a number (NaN)"),
        ("ZADD %z nan a", NOT_FLOAT),
        ("ZADD %z 1 x 1e999 y", NOT_FLOAT),
        ("ZADD %z 1 a 2", SYNTAX),
        ("ZADD %z NX XX 1 a", "starts: (error) ERR XX and NX"),
        ("ZADD %z NX GT 1 a", "starts: (error) ERR GT, LT, and/or NX"),
        ("ZADD %z INCR 1 a 2 b", "starts: (error) ERR INCR option"),
        ("ZADD %absent XX 1 a", "(integer) 0"),
        ("ZREM %z a b b c nosuch", "(integer) 3"),
        ("ZREM %z new", "(integer) 1"),
        ("EXISTS %z %absent", "(integer) 0"),
    ]);
}

#[test]
fn ranges() {
    Cluster::shared().check_table(&[
        ("ZADD %z -inf a 1 b 1 c 3 d +inf e", "(integer) 5"),
        ("ZCARD %z", "(integer) 5"),
        ("ZCOUNT %z (1 +inf", "(integer) 2"),
        ("ZRANK %z d", "(integer) 3"),
        ("ZREVRANK %z d WITHSCORE", "list: (integer)1 3"),
        ("ZRANK %z nosuch", NIL),
        ("ZRANGE %z -2 99", "list: d e"),
        ("ZRANGE %z 3 1", EMPTY),
        ("ZREVRANGE %z 1 -2", "list: d c b"),
        ("ZRANGEBYSCORE %z -inf (3 LIMIT 1 -1", "list: b c"),
        ("ZRANGE %z 3 1 BYSCORE REV LIMIT 0 2", "list: d c"),
        ("ZRANGEBYSCORE %z 0 9 LIMIT -1 2", EMPTY),
        ("ZRANGEBYSCORE %z x 1", "(error) ERR min or max is not a float"),
        ("ZRANGE %z 0 1 LIMIT 0 1", "starts: (error) ERR syntax error, LIMIT"),
        ("ZRANDMEMBER %z 9", "any: a b c d e"),
        ("ZPOPMIN %z", "list: a -inf"),
        ("ZPOPMAX %z 2", "list: e inf d 3"),
        ("ZPOPMIN %z 0", EMPTY),
        ("ZREMRANGEBYRANK %z -1 -1", "(integer) 1"),
        ("ZRANDMEMBER %z -2 WITHSCORES", "list: b 1 b 1"),
        ("ZREMRANGEBYSCORE %z -inf +inf", "(integer) 1"),
        ("ZMPOP 1 %z MIN", NIL),
        ("ZADD %l 0 a 0 b 0 c 0 d", "(integer) 4"),
        ("ZRANGEBYLEX %l (a [c", "list: b c"),
        ("ZREVRANGEBYLEX %l + - LIMIT 1 2", "list: c b"),
        ("ZLEXCOUNT %l + -", "(integer) 0"),
        ("ZRANGEBYLEX %l a c", "(error) ERR min or max not valid string range item"),
        ("ZREMRANGEBYLEX %l - (c", "(integer) 2"),
        ("ZMPOP 2 %z %l MAX", "1) \"%l\"\n2) 1) 1) \"d\"\n      2) \"0\""),
        ("ZSCAN %l 0", "1) \"0\"\n2) 1) \"c\"\n   2) \"0\""),
    ]);
}

#[test]
fn resp3_has_doubles_and_pairs() {
    let table = [
        ("ZADD %z 1.5 a", "(integer) 1"),
        ("ZSCORE %z a", "(double) 1.5"),
        ("ZRANGE %z 0 -1 WITHSCORES", "1) 1) \"a\"\n   2) (double) 1.5"),
        ("ZPOPMIN %z", "1) \"a\"\n2) (double) 1.5"),
    ];
    Cluster::shared().check_table_3("sorted3:", &table);
}

#[test]
fn the_types_are_told_apart() {
    Cluster::shared().check_table(&[
        ("ZADD %z 1 a", "(integer) 1"),
        ("HSET %h a 1", "(integer) 1"),
        ("PFADD %u a", "(integer) 1"),
        ("TYPE %z", "zset"),
        ("TYPE %h", "hash"),
        ("TYPE %u", "string"),
        ("HSET %z a 1", WRONG_TYPE),
        ("HGETALL %z", WRONG_TYPE),
        ("HLEN %u", WRONG_TYPE),
        ("GET %z", WRONG_TYPE),
        ("SADD %z a", WRONG_TYPE),
        ("PFADD %z a", WRONG_TYPE),
        ("PFCOUNT %h", WRONG_TYPE),
        ("ZADD %h 1 a", WRONG_TYPE),
        ("ZRANGE %h 0 -1", WRONG_TYPE),
        ("ZPOPMIN %u", WRONG_TYPE),
        (r#"HSET %h "\xff\x00tw\xfe\x9c\xe1za" 1"#, "starts: (error) ERR hash field names"),
        ("EXPIRE %z 100", "(integer) 1"),
        ("ZINCRBY %z 2 b", "\"2\""),
        ("RENAME %z %moved", "OK"),
        ("TTL %moved", "about 100"),
        ("ZRANGE %moved 0 -1 WITHSCORES", "list: a 1 b 2"),
        ("COPY %u %z", "(integer) 1"),
        ("PFCOUNT %z", "(integer) 1"),
        ("SET %moved text", "OK"),
        ("ZCARD %moved", WRONG_TYPE),
        ("DEL %z", "(integer) 1"),
        ("HSET %z a 1", "(integer) 1"),
    ]);
}

#[test]
fn scan_filters_by_the_exact_type() {
    let cluster = Cluster::shared();
    let mut resp = cluster.resp(1);
    for line in ["ZADD exact-type:zset 1 a", "HSET exact-type:hash a 1", "PFADD exact-type:string a"] {
        assert_eq!(resp.line(line), ":1");
    }
    for name in ["zset", "hash", "string"] {
        let (mut cursor, mut found) = ("0".to_string(), String::new());
        while {
            let reply = resp.line(&format!("SCAN {cursor} MATCH exact-type:* TYPE {name} COUNT 1000"));
            let (next, keys) = reply.split_once(", ").expect("a cursor and keys");
            cursor = next[1..].to_string();
            found += keys.trim_matches(['[', ']']);
            cursor != "0"
        } {}
        assert_eq!(found, format!("exact-type:{name}"));
    }
}

/// Connects with a timeout that allows for large requests on a slow machine.
fn patient(cluster: &Cluster, number: u16) -> Resp {
    cluster.resp(number).after("TW.CONSISTENCY TIMEOUT 20000")
}

fn fill(resp: &mut Resp, key: &str, members: impl IntoIterator<Item = (String, i64)>) {
    let pairs: Vec<String> = members.into_iter().map(|(member, score)| format!("{score} {member}")).collect();
    for some in pairs.chunks(500) {
        assert_eq!(resp.line(&format!("ZADD {key} {}", some.join(" "))), format!(":{}", some.len()));
    }
}

fn list<'a>(members: impl IntoIterator<Item = &'a (i64, String)>) -> String {
    format!("[{}]", members.into_iter().map(|(_, member)| member.as_str()).collect::<Vec<_>>().join(", "))
}

#[test]
fn a_large_set_matches_a_model() {
    let cluster = Cluster::shared();
    let mut nodes = [1, 2, 3].map(|number| patient(&cluster, number));
    let mut state = 7_u64;
    let mut below = move |limit: usize| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 33) as usize % limit
    };
    let mut model: BTreeMap<String, i64> = (0..700).map(|number| (format!("m{number}"), below(200) as i64)).collect();
    fill(&mut nodes[0], "model", model.clone());
    for round in 0..150 {
        let mut all: Vec<(i64, String)> = model.iter().map(|(member, score)| (*score, member.clone())).collect();
        all.sort();
        let (length, at, count) = (all.len(), below(all.len() - 20), below(12) + 1);
        let (score, member) = all[at].clone();
        let within = || all.iter().filter(|(other, _)| (score + 1..=score + 30).contains(other));
        let (line, wanted) = match round % 10 {
            0 => (format!("ZREVRANGE model 0 {}", count - 1), list(all.iter().rev().take(count))),
            1 => (format!("ZRANGE model {at} {}", at + count), list(&all[at..=at + count])),
            2 => (format!("ZRANGE model {at} -{count}"), list(&all[at..=length - count])),
            3 => (format!("ZRANGE model -{} -2", count + 1), list(&all[length - count - 1..length - 1])),
            4 => (
                format!("ZREVRANGEBYSCORE model {} ({score} LIMIT 40 {count}", score + 30),
                list(within().rev().skip(40).take(count)),
            ),
            5 => (format!("ZCOUNT model ({score} {}", score + 30), format!(":{}", within().count())),
            6 => (format!("ZREVRANK model {member}"), format!(":{}", length - 1 - at)),
            7 => {
                model.insert(member.clone(), score + 77);
                (format!("ZINCRBY model 77 {member}"), (score + 77).to_string())
            }
            8 => {
                model.remove(&all[0].1);
                ("ZPOPMIN model".to_string(), format!("[{}, {}]", all[0].1, all[0].0))
            }
            _ => {
                model.retain(|_, other| *other != score);
                (format!("ZREMRANGEBYSCORE model {score} {score}"), format!(":{}", length - model.len()))
            }
        };
        assert_eq!(nodes[round % 3].line(&line), wanted, "{line}");
    }
    assert_eq!(nodes[0].line("ZCARD model"), format!(":{}", model.len()));
    let picked = nodes[1].line("ZRANDMEMBER model 9999");
    assert_eq!(picked.split(", ").count(), model.len());
    for line in ["HGETALL model", "HSET model a 1", "PFCOUNT model"] {
        assert!(nodes[2].line(line).starts_with("-WRONGTYPE"), "{line}");
    }
}

#[test]
fn a_large_set_is_read_by_name_and_expires() {
    let cluster = Cluster::shared();
    let mut resp = patient(&cluster, 2);
    fill(&mut resp, "names", (0..600).map(|number| (format!("n{number:03}"), 0)));
    assert_eq!(resp.line("ZRANGEBYLEX names (n500 + LIMIT 0 2"), "[n501, n502]");
    assert_eq!(resp.line("ZREVRANGEBYLEX names [n100 (n098"), "[n100, n099]");
    assert_eq!(resp.line("ZLEXCOUNT names [n1 (n3"), ":200");
    assert_eq!(resp.line("PEXPIRE names 200"), ":1");
    until("the set has expired", || resp.line("ZCARD names") == ":0");
    assert_eq!(resp.line("ZINCRBY names 5 n007"), "5");
    assert_eq!(resp.line("ZRANGE names 0 9 WITHSCORES"), "[n007, 5]");
    assert_eq!(resp.line("TTL names"), ":-1");
}

#[test]
fn a_set_too_large_for_one_delete_is_deleted_in_pages() {
    // On a slow machine a page of the deletion stalls the nodes, so this test has a cluster of its own.
    let cluster = Cluster::start("");
    let mut resp = patient(&cluster, 1);
    fill(&mut resp, "huge", (0..21_000).map(|number| (format!("m{number}"), number)));
    assert_eq!(resp.line("ZREVRANGE huge 0 1"), "[m20999, m20998]");
    let first = resp.line("DEL huge");
    if first != ":1" {
        assert!(first.starts_with("-TIMEOUT"), "{first}");
        until("a repeated deletion completes", || resp.line("DEL huge").starts_with(':'));
    }
    until("the key is gone", || [resp.line("EXISTS huge"), resp.line("ZCARD huge")] == [":0", ":0"]);
}

#[test]
fn a_sliding_window_runs_in_a_transaction() {
    let cluster = Cluster::shared();
    let mut resp = cluster.resp(3);
    assert_eq!(resp.line("ZADD window 1 old 50 recent"), ":2");
    assert_eq!(resp.line("MULTI"), "+OK");
    for line in ["ZREMRANGEBYSCORE window 0 40", "ZADD window 100 now", "ZCARD window", "EXPIRE window 60"] {
        assert_eq!(resp.line(line), "+QUEUED");
    }
    assert_eq!(resp.line("EXEC"), "[:1, :1, :2, :1]");
}

#[test]
fn hyperloglogs() {
    let cluster = Cluster::shared();
    cluster.check_table(&[
        ("PFCOUNT %a", "(integer) 0"),
        ("PFADD %a", "(integer) 1"),
        ("PFADD %a", "(integer) 0"),
        ("EXISTS %a", "(integer) 1"),
        ("PFADD %a x y z", "(integer) 1"),
        ("PFADD %a x", "(integer) 0"),
        ("PFADD %b z w", "(integer) 1"),
        ("PFCOUNT %a %b %nosuch", "(integer) 4"),
        ("PFMERGE %b %a %nosuch", "OK"),
        ("PFCOUNT %b", "(integer) 4"),
        ("PFMERGE %empty", "OK"),
        ("EXISTS %empty", "(integer) 1"),
        ("DEL %b", "(integer) 1"),
        ("PFCOUNT %b", "(integer) 0"),
    ]);
    // Redis 7.0 gives these estimates for the same elements.
    let mut resp = patient(&cluster, 1);
    for (elements, estimate) in [(1_000, ":1008"), (100_000, ":100853")] {
        let names: Vec<String> = (0..elements).map(|number| format!("e{number}")).collect();
        for some in names.chunks(10_000) {
            assert_eq!(resp.line(&format!("PFADD distinct{elements} {}", some.join(" "))), ":1");
        }
        assert_eq!(resp.line(&format!("PFCOUNT distinct{elements}")), estimate);
    }
}
