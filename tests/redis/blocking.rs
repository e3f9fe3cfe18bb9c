//! Blocking commands: replies, wake-ups, and elements that must survive a client's or a node's departure.

use std::time::Duration;

use tidewater::internal::devcluster::process::Signal;

use crate::redis::harness::{Cluster, Resp, assert_starts, until};

/// Sends a command, and waits until it blocks. Returns the connection's ID.
fn block(resp: &mut Resp, observer: &mut Resp, command: &str) -> String {
    let id = resp.line("CLIENT ID")[1..].to_owned();
    resp.send(format!("{command}\r\n").as_bytes());
    until("the client blocks", || observer.line(&format!("CLIENT LIST ID {id}")).contains("flags=b"));
    id
}

fn figure(resp: &mut Resp, name: &str) -> u64 {
    let info = resp.line("INFO clients stats");
    info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')?.parse().ok()).expect("a figure")
}

#[test]
fn blocking_commands_reply_as_redis_does() {
    let cluster = Cluster::shared();
    let mut resp = cluster.patient(2);
    resp.check(&[
        ("RPUSH bl:l a b c d e f", ":6"),
        ("ZADD bl:z 1 a 2 b 3 c", ":3"),
        ("BLPOP bl:none bl:l 0", "[bl:l, a]"),
        ("BRPOP bl:l bl:z 0", "[bl:l, f]"),
        ("BLMPOP 0 2 bl:none bl:l RIGHT COUNT 2", "[bl:l, [e, d]]"),
        ("BLMOVE bl:l bl:m LEFT LEFT 0", "b"),
        ("BRPOPLPUSH bl:l bl:m 0", "c"),
        ("BLPOP bl:l bl:z 0", "-WRONGTYPE"),
        ("BZPOPMAX bl:none bl:z 0", "[bl:z, c, 3]"),
        ("BZPOPMIN bl:z 0", "[bl:z, a, 1]"),
        ("BZMPOP 0 1 bl:z MIN COUNT 5", "[bl:z, [[b, 2]]]"),
        ("BLPOP bl:l 0.0001", "(nil)"),
        ("BRPOPLPUSH bl:l bl:m 0.01", "(nil)"),
        ("BLPOP bl:l -1", "-ERR timeout is negative"),
        ("BLPOP bl:l soon", "-ERR timeout is not a float"),
        ("BLPOP bl:l 1e30", "-ERR timeout is out of range"),
        ("TW.WITH SERIAL yes -- BRPOPLPUSH bl:l bl:m 0", "-CROSSSLOT"),
        (&format!("BLPOP {}0", "k ".repeat(1_025)), "-ERR a blocking command can wait for at most 1024 keys"),
    ]);
    assert_eq!(resp.transaction(&["BLPOP bl:l 0", "BLPOP bl:l bl:m 0"]), "[(nil), [bl:m, c]]");
    assert_eq!(resp.ask(&["EVAL", "return redis.call('BLPOP', KEYS[1], 0)", "1", "bl:l"]), "(nil)");
}

#[test]
fn every_kind_of_write_wakes_a_waiter_on_another_node_before_it_polls() {
    let cluster = Cluster::shared();
    let (mut waiter, mut writer) = (cluster.patient(1), cluster.patient(2));
    for (wait, write) in [
        ("BLPOP wake:none wake:a", "RPUSH wake:a job"),
        ("BZPOPMIN wake:b", "ZADD wake:b 1 job"),
        ("BRPOPLPUSH wake:c wake:d", "EVAL redis.call('RPUSH',KEYS[1],'job') 1 wake:c"),
        ("BLPOP wake:e", "COPY wake:d wake:e"),
        (
            "TW.WITH SERIAL yes -- BLPOP wake:none wake:f",
            "TW.WITH SERIAL yes -- EVAL redis.call('RPUSH',KEYS[1],'job') 1 wake:f",
        ),
    ] {
        // The wait ends before its first regular poll. A busy machine may need several tries.
        until(write, || {
            writer.line("DEL wake:a wake:b wake:c wake:e wake:f");
            waiter.send(format!("{wait} 0.9\r\n").as_bytes());
            std::thread::sleep(Duration::from_millis(100));
            writer.line(write);
            waiter.reply().contains("job")
        });
    }
}

#[test]
fn waiters_on_all_nodes_get_each_element_once() {
    let cluster = Cluster::shared();
    let mut waiters: Vec<Resp> = (0..9).map(|at| cluster.patient(at % 3 + 1)).collect();
    for (at, waiter) in (0..).zip(&mut waiters) {
        block(waiter, &mut cluster.resp(at % 3 + 1), "BLPOP shared:jobs 0\r\nPING");
    }
    assert_eq!(cluster.patient(1).line("RPUSH shared:jobs 1 2 3 4 5 6 7 8 9"), ":9");
    let mut replies: Vec<String> = waiters.iter_mut().map(|waiter| waiter.reply() + &waiter.reply()).collect();
    replies.sort();
    assert_eq!(replies, (1..=9).map(|job| format!("[shared:jobs, {job}]+PONG")).collect::<Vec<_>>());
}

#[test]
fn a_wait_ends_with_its_client_or_its_rights() {
    let cluster = Cluster::start("");
    let (mut admin, mut worker) = (cluster.patient(1), cluster.patient(1));
    for (reason, reply) in [("TIMEOUT", "(nil)"), ("ERROR", "-UNBLOCKED")] {
        let unblock = format!("CLIENT UNBLOCK {} {reason}", block(&mut worker, &mut admin, "BLPOP jobs 0"));
        admin.check(&[(&unblock, ":1"), (&unblock, ":0")]);
        assert_starts(&worker.reply(), reply);
    }
    let rules = "ACL SETUSER worker on >long-enough-password ~jobs %W~out +@list";
    until("the user is created", || admin.line(rules) == "+OK");
    worker.check(&[
        ("AUTH worker long-enough-password", "+OK"),
        ("RPUSH out a", ":1"),
        ("LPOP out", "-NOPERM"),
        ("BLPOP jobs out 0", "-NOPERM"),
        ("BLMPOP 0 2 jobs other LEFT", "-NOPERM"),
    ]);
    block(&mut worker, &mut admin, "BLPOP jobs 0");
    assert_eq!(admin.line("ACL SETUSER worker -@blocking"), "+OK");
    assert_starts(&worker.reply(), "-NOPERM");

    let mut leaving = cluster.resp(1);
    block(&mut leaving, &mut admin, &format!("BLPOP jobs 0{}", "\r\nDEL out".repeat(20_000)));
    until("the waiter is counted", || figure(&mut admin, "blocked_clients") == 1);
    drop(leaving);
    until("the waiter is gone", || figure(&mut admin, "blocked_clients") == 0);
    admin.check(&[("RPUSH jobs a", ":1"), ("LPOP jobs", "a"), ("LLEN out", ":1")]);
}

#[test]
fn an_element_whose_reply_was_not_written_is_put_back() {
    let cluster = Cluster::shared();
    let mut admin = cluster.patient(1);
    // The reply exceeds the socket's buffers, and the client does not read it.
    let element = "x".repeat(7 << 20);
    assert_eq!(admin.ask(&["RPUSH", "unread", &element, "second"]), ":2");
    for is_killed in [false, true] {
        let mut worker = cluster.patient(1);
        let id = worker.line("CLIENT ID");
        worker.send(b"BLPOP unread 0\r\n");
        until("the element is popped", || admin.line("LLEN unread") == ":1");
        if is_killed {
            assert_eq!(admin.line(&format!("CLIENT KILL ID {}", &id[1..])), ":1");
        } else {
            drop(worker);
        }
        until("the element is back", || admin.line("LLEN unread") == ":2");
    }
    assert!(admin.line("LPOP unread") == element);
}

#[test]
fn a_delivered_element_is_not_put_back_if_a_later_reply_is_unread() {
    let cluster = Cluster::shared();
    let (mut admin, mut worker) = (cluster.patient(1), cluster.patient(1));
    let text = "x".repeat(7 << 20);
    block(&mut worker, &mut admin, &format!("BLPOP delivered 0\r\n*2\r\n$4\r\nECHO\r\n${}\r\n{text}", text.len()));
    assert_eq!(admin.line("RPUSH delivered job"), ":1");
    assert_eq!(worker.reply(), "[delivered, job]");
    drop(worker);
    assert_eq!(admin.line("BLPOP delivered 0.5"), "(nil)");
}

#[test]
fn a_pop_that_times_out_takes_one_element_and_a_wait_outlasts_a_node() {
    let cluster = Cluster::start_with_faults("");
    let (mut admin, mut worker, mut stopped) = (cluster.patient(1), cluster.patient(1), cluster.resp(3));
    assert_eq!(admin.line("TW.WITH WRITE all -- RPUSH jobs a b"), ":2");
    cluster.operate("faults cut n3 n1,n2 --for 120s");
    block(&mut worker, &mut admin, "TW.WITH WRITE all TIMEOUT 200 -- BLPOP jobs 0");
    // The count waits for the unreachable node for a bounded time, in which the pop times out.
    assert_eq!(cluster.resp(1).line("PUBLISH news x"), ":0");
    cluster.operate("faults heal");
    assert_eq!(worker.reply(), "[jobs, a]");
    assert_eq!(admin.line("LRANGE jobs 0 -1"), "[b]");

    block(&mut stopped, &mut cluster.resp(3), "BLPOP later 0");
    block(&mut worker, &mut admin, "BLPOP later 0");
    cluster.nodes.local.signal(3, Signal::Terminate).expect("the node runs");
    assert_eq!(stopped.reply(), "(end)");
    assert_eq!(cluster.patient(2).line("RPUSH later c"), ":1");
    assert_eq!(worker.reply(), "[later, c]");
}
