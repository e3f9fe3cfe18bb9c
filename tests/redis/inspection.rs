//! The commands of inspection tools: `MEMORY USAGE`, `XINFO STREAM FULL` and the times of consumers.

use crate::redis::harness::{Cluster, assert_starts};

#[test]
fn memory_usage_grows_with_the_value() {
    let mut resp = Cluster::shared().patient(1);
    let long = "v".repeat(2_000);
    for write in ["SET", "SADD", "HSET", "ZADD", "RPUSH", "XADD", "TW.PUT"] {
        let before = match write {
            "HSET" | "ZADD" => " 1",
            "XADD" => " 1 f",
            _ => "",
        };
        assert!(!resp.line(&format!("{write} usage:{write}{before} {long}")).starts_with('-'), "{write}");
        for options in ["", " SAMPLES 0"] {
            let reply = resp.line(&format!("MEMORY USAGE usage:{write}{options}"));
            assert!(reply[1..].parse::<u64>().is_ok_and(|bytes| (2_000..2_400).contains(&bytes)), "{write}: {reply}");
        }
    }
    let members: String = (100..200).map(|at| format!(" {at}")).collect();
    resp.check(&[
        (&format!("SADD usage:many{members}"), ":100"),
        ("MEMORY USAGE usage:many", ":5158"),
        ("MEMORY USAGE usage:none", "(nil)"),
        ("MEMORY USAGE usage:many SAMPLES -1", "-ERR syntax error"),
        ("MEMORY USAGE", "-ERR wrong number of arguments for 'memory|usage'"),
        ("MEMORY STATS", "-ERR MEMORY STATS is not supported"),
    ]);
}

/// Replaces each Unix time in milliseconds with `T`.
fn without_times(reply: &str) -> String {
    let hide = |part: &str| match part.split_at_checked(13) {
        Some((time, rest)) if time.bytes().all(|byte| byte.is_ascii_digit()) => format!("T{rest}"),
        _ => part.to_owned(),
    };
    reply.split(':').map(hide).collect::<Vec<_>>().join(":")
}

#[test]
fn xinfo_describes_a_stream_with_its_groups_and_consumers() {
    let mut resp = Cluster::shared().patient(1);
    resp.check(&[
        ("XINFO STREAM full:s FULL", "-ERR no such key"),
        ("XADD full:s 1 f a", "1-0"),
        ("XADD full:s 2 f b", "2-0"),
        ("XINFO STREAM full:s FULL COUNT", "-ERR unknown subcommand or wrong number of arguments"),
        ("XINFO STREAM full:s FULL COUNT x", "-ERR value is not an integer"),
    ]);
    let reply = resp.line("XINFO STREAM full:s FULL");
    assert_starts(&reply, "[length, :2, radix-tree-keys");
    assert!(reply.ends_with("entries, [[1-0, [f, a]], [2-0, [f, b]]], groups, []]"), "{reply}");
    resp.check(&[
        ("XGROUP CREATE full:s g 0", "+OK"),
        ("XGROUP CREATECONSUMER full:s g ada", ":1"),
        ("XREADGROUP GROUP g bob COUNT 1 STREAMS full:s >", "[[full:s, [[1-0"),
        ("XREADGROUP GROUP g eve STREAMS full:s >", "[[full:s, [[2-0"),
    ]);
    let reply = without_times(&resp.line("XINFO STREAM full:s FULL COUNT 1"));
    for part in [
        "entries, [[1-0, [f, a]]], groups, [[name, g, last-delivered-id, 2-0, entries-read",
        "pel-count, :2, pending, [[1-0, bob, :T, :1]], consumers",
        "[name, ada, seen-time, :T, active-time, :-1, pel-count, :0, pending, []]",
        "[name, eve, seen-time, :T, active-time, :T, pel-count, :1, pending, [[2-0, :T, :1]]]",
    ] {
        assert!(reply.contains(part), "{part}: {reply}");
    }
    let reply = resp.line("XINFO CONSUMERS full:s g");
    assert_eq!([reply.matches("inactive, :").count(), reply.matches("inactive, :-1").count()], [3, 1], "{reply}");
}
