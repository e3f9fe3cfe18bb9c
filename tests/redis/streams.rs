//! Streams and consumer groups: replies, blocking reads, pages and rights.

use std::time::Duration;

use tidewater::internal::devcluster::process::Signal;

use crate::redis::harness::{Cluster, Resp, assert_starts, op_id, until};

/// Commands with the replies of Redis 7.0. `@` stands for a key.
const REPLIES: &[(&str, &str)] = &[
    ("XADD @ NOMKSTREAM * f a", "(nil)"),
    ("XADD @ 0-0 f a", "-ERR The ID specified in XADD must be greater than 0-0"),
    ("XADD @ 1 f a f", "-ERR wrong number of arguments for 'xadd'"),
    ("XADD @ MAXLEN 1 LIMIT 1 * f a", "-ERR syntax error, LIMIT cannot be used without the special ~"),
    ("XRANGE @ - + COUNT 0", "[]"),
    ("XDEL @ bad", ":0"),
    ("XSETID @ 1", "-ERR no such key"),
    ("XGROUP CREATE @ g bad", "-ERR The XGROUP subcommand requires the key to exist"),
    ("XADD @ 5-1 f a", "5-1"),
    ("XADD @ 5-* f b", "5-2"),
    ("XADD @ 5-2 f c", "-ERR The ID specified in XADD is equal or smaller"),
    ("XADD @ MAXLEN ~ 1 7 f c f d", "7-0"),
    ("XLEN @", ":3"),
    ("LLEN @", "-WRONGTYPE"),
    ("XRANGE @ (5-1 5", "[[5-2, [f, b]]]"),
    ("XRANGE @ + -", "[]"),
    ("XRANGE @ - + COUNT 0", "(nil)"),
    ("XREVRANGE @ + - COUNT 1", "[[7-0, [f, c, f, d]]]"),
    ("XREAD COUNT 1 STREAMS @2 @ 0 5-1", "[[@, [[5-2, [f, b]]]]]"),
    ("XREAD STREAMS @ $", "(nil)"),
    ("XREAD BLOCK 1 STREAMS @ $", "(nil)"),
    ("XREAD BLOCK 0 STREAMS @ >", "-ERR The > ID can be specified only"),
    ("XDEL @ bad", "-ERR Invalid stream ID"),
    ("XDEL @ 7 9", ":1"),
    ("XADD @ MAXLEN = 2 8 f e", "8-0"),
    ("XGROUP CREATE @ g 0", "+OK"),
    ("XGROUP CREATE @ g $", "-BUSYGROUP"),
    ("XGROUP SETID @ h 0", "-NOGROUP No such consumer group 'h' for key name '@'"),
    ("XREADGROUP GROUP g ada STREAMS @ @2 > >", "-NOGROUP No such key '@2'"),
    ("XREADGROUP GROUP g ada BLOCK 0 STREAMS @ @2 > >", "-NOGROUP No such key '@2'"),
    ("XPENDING @ g", "[:0, (nil), (nil), (nil)]"),
    ("XGROUP CREATE @2 g $ MKSTREAM", "+OK"),
    ("XREADGROUP GROUP g ada COUNT 1 STREAMS @ @2 > 0", "[[@, [[5-2, [f, b]]]], [@2, []]]"),
    ("XREADGROUP GROUP g bob BLOCK 0 STREAMS @2 @ > >", "[[@, [[8-0, [f, e]]]]]"),
    ("XPENDING @ g", "[:2, 5-2, 8-0, [[ada, 1], [bob, 1]]]"),
    ("XPENDING @ g - + 5 bob", "[[8-0, bob, :"),
    ("XINFO GROUPS @", "[[name, g, consumers, :2, pending, :2, last-delivered-id, 8-0, entries-read"),
    ("XINFO CONSUMERS @ g", "[[name, ada, pending, :1, idle, :"),
    ("XINFO STREAM @", "[length, :2, radix-tree-keys"),
    ("XCLAIM @ g bob 3600000 5-2", "[]"),
    ("XCLAIM @ g bob 0 5-2 JUSTID", "[5-2]"),
    ("XCLAIM @ g bob 0 5-2 IDLE", "-ERR Unrecognized XCLAIM option 'IDLE'"),
    ("XTRIM @ MINID 6", ":1"),
    ("XREADGROUP GROUP g bob BLOCK 0 STREAMS @ 0", "[[@, [[5-2, (nil)], [8-0, [f, e]]]]]"),
    ("XAUTOCLAIM @ g ada 0 -", "[0-0, [[8-0, [f, e]]], [5-2]]"),
    ("XACK @ h bad", ":0"),
    ("XACK @ g 8 8", ":1"),
    ("XGROUP CREATECONSUMER @ g ada", ":0"),
    ("XGROUP DELCONSUMER @ g ada", ":0"),
    ("XGROUP DESTROY @ g", ":1"),
    ("XGROUP DESTROY @ g", ":0"),
    ("XSETID @ 9-3", "+OK"),
    ("XADD @ 9-* f a", "9-4"),
    ("COMMAND GETKEYS XREADGROUP GROUP streams c COUNT 1 STREAMS a b > >", "[a, b]"),
];

/// Sends a command, and waits until it has begun.
fn block(cluster: &Cluster, node: u16, command: &str) -> Resp {
    let (mut resp, mut observer) = (cluster.patient(node), cluster.resp(node));
    let list = format!("CLIENT LIST ID {}", &resp.line("CLIENT ID")[1..]);
    resp.send(format!("{command}\r\n").as_bytes());
    until("the client blocks", || observer.line(&list).contains("flags=b"));
    resp
}

#[test]
fn stream_commands_reply_as_redis_does() {
    let cluster = Cluster::shared();
    for serial in ["auto", "yes"] {
        let key = format!("{{x:{serial}}}");
        let mut clients = [1, 2, 3].map(|node| cluster.patient(node).after(&format!("TW.CONSISTENCY SERIAL {serial}")));
        for (at, (command, reply)) in REPLIES.iter().enumerate() {
            clients[at % 3].check(&[(command.replace('@', &key).as_str(), reply.replace('@', &key).as_str())]);
        }
    }
    let map = "starts: 1# \"%s\" =>";
    cluster.check_table_3(
        "x3:",
        &[("XADD %s 1 f a", "\"1-0\""), ("XREAD STREAMS %s 0", map), ("XREAD BLOCK 0 STREAMS %s 0", map)],
    );
}

#[test]
fn transactions_and_scripts_use_streams_on_several_slots_and_never_wait() {
    let cluster = Cluster::shared();
    let mut resp = cluster.patient(2);
    let read = "XREADGROUP GROUP g c BLOCK 0 STREAMS xu:s >";
    let replies = resp.transaction(&["SET xu:job 1", "XADD xu:s MAXLEN 5 1 f a", "XGROUP CREATE xu:s g 0", read, read]);
    assert_eq!(replies, "[+OK, 1-0, +OK, [[xu:s, [[1-0, [f, a]]]]], (nil)]");
    let script = "redis.call('XADD', KEYS[1], ARGV[1], 'f', 'b') \
                  return redis.call('XREADGROUP', 'GROUP', 'g', 'c', 'STREAMS', KEYS[1], '>')[1][2]";
    assert_eq!(resp.ask(&["EVAL", script, "1", "xu:s", "2"]), "[[2-0, [f, b]]]");
    assert_eq!(resp.ask(&["EVAL", script, "2", "xu:s", "xu:job", "3"]), "[[3-0, [f, b]]]");
    assert_starts(&resp.line(&format!("TW.ID {} -- {read}", op_id())), "-ERR TW.ID cannot cover");
}

#[test]
fn every_reader_gets_an_entry_and_a_group_shares_its_entries() {
    let cluster = Cluster::shared();
    let mut writer = cluster.patient(1).after("XGROUP CREATE xb:s g $ MKSTREAM");
    let of_group = "XREADGROUP GROUP g c COUNT 1 BLOCK 0 STREAMS xb:s >";
    let [readers, workers] = ["XREAD COUNT 1 BLOCK 0 STREAMS xb:s 0", of_group]
        .map(|command| [1, 2, 2, 3].map(|node| block(&cluster, node, command)));
    let expected =
        [1, 2, 3, 4].map(|id| format!("[[xb:s, [[{}, [f, a]]]]]", writer.line(&format!("XADD xb:s {id} f a"))));
    for mut reader in readers {
        assert_eq!(reader.reply(), expected[0]);
    }
    let mut delivered = workers.map(|mut worker| worker.reply());
    delivered.sort();
    assert_eq!(delivered, expected);
    let mut last = block(&cluster, 2, of_group);
    assert_eq!(writer.line("XGROUP DESTROY xb:s g"), ":1");
    assert_starts(&last.reply(), "-NOGROUP");
}

#[test]
fn a_reader_with_a_far_cursor_keeps_no_wake_up_from_another() {
    let cluster = Cluster::shared();
    let _far = [1, 2, 3].map(|node| block(&cluster, node, "XREAD BLOCK 0 STREAMS xw:s 99999999999999"));
    let (mut waiter, mut writer) = (cluster.patient(1), cluster.patient(2));
    for write in ["XADD xw:s * f job", "EVAL redis.call('XADD',KEYS[1],'*','f','job') 1 xw:s"] {
        // The wait ends before its first regular poll. A busy machine may need several tries.
        until(write, || {
            waiter.send(b"XREAD BLOCK 900 STREAMS xw:none xw:s $ $\r\n");
            std::thread::sleep(Duration::from_millis(100));
            writer.line(write);
            waiter.reply().contains("job")
        });
    }
}

#[test]
fn a_range_that_exceeds_one_message_is_read_in_pages() {
    let cluster = Cluster::shared();
    let (mut resp, value) = (cluster.patient(1), "v".repeat(500_000));
    for id in 1..=20 {
        assert_eq!(resp.line(&format!("XADD xp:s {id} f {value}")), format!("{id}-0"));
    }
    for (command, count) in [("XREVRANGE xp:s + - COUNT 19", 19), ("XREAD BLOCK 0 STREAMS xp:s 0", 20)] {
        assert_eq!(resp.line(command).matches('f').count(), count, "{command}");
    }
    resp.check(&[("XADD xp:s MAXLEN 1 21 f a", "21-0"), ("XRANGE xp:s - +", "[[21-0, [f, a]]]")]);
}

#[test]
fn a_producer_needs_no_right_to_read_and_gets_no_entry() {
    let cluster = Cluster::start("");
    let mut resp = cluster.patient(1).after("ACL SETUSER app on >pw +@stream %W~out %R~in ~own").after("AUTH app pw");
    resp.check(&[
        ("XADD out MAXLEN 5 1 f a", "1-0"),
        ("XLEN out", ":1"),
        ("XGROUP CREATE out g 0", "+OK"),
        ("XGROUP CREATE in g 0 MKSTREAM", "-NOPERM"),
        ("XINFO STREAM out", "-NOPERM"),
        ("XREAD STREAMS in own 0 0", "(nil)"),
        ("XREAD BLOCK 0 STREAMS in out 0 0", "-NOPERM"),
        ("XREADGROUP GROUP g c STREAMS out >", "-NOPERM"),
        ("XREADGROUP GROUP g c BLOCK 0 STREAMS own in > >", "-NOPERM"),
        ("XCLAIM out g c 0 1 FORCE", "-NOPERM"),
    ]);
}

#[test]
fn a_blocked_worker_loses_no_entry_when_its_other_stream_is_deleted() {
    let cluster = Cluster::shared();
    let mut resp =
        cluster.patient(1).after("XGROUP CREATE {xd}a g $ MKSTREAM").after("XGROUP CREATE {xd}b g $ MKSTREAM");
    let mut worker = block(&cluster, 2, "XREADGROUP GROUP g c NOACK BLOCK 0 STREAMS {xd}a {xd}b > >");
    let script = "redis.call('XADD', KEYS[1], '1', 'f', 'job') return redis.call('DEL', KEYS[2])";
    assert_eq!(resp.ask(&["EVAL", script, "2", "{xd}a", "{xd}b"]), ":1");
    let replies = [worker.reply(), resp.line("XREADGROUP GROUP g c STREAMS {xd}a >")];
    assert!(replies.iter().any(|reply| reply.contains("job")), "{replies:?}");
}

#[test]
fn trims_and_groups_continue_beyond_one_request() {
    let cluster = Cluster::shared();
    let (mut resp, value) = (cluster.patient(1), "v".repeat(2_000));
    for first in (1..=5_000).step_by(50) {
        let commands = Vec::from_iter((first..first + 50).map(|id| format!("XADD xl:s {id} f {value}\r\n")));
        resp.send(commands.concat().as_bytes());
        (first..first + 50).for_each(|id| assert_eq!(resp.reply(), format!("{id}-0")));
    }
    for group in ["g", "h"] {
        assert_eq!(resp.line(&format!("XGROUP CREATE xl:s {group} 0")), "+OK");
        for _ in 0..10 {
            let reply = resp.line(&format!("XREADGROUP GROUP {group} c COUNT 250 STREAMS xl:s >"));
            assert_eq!(reply.matches('f').count(), 250);
        }
    }
    resp.check(&[
        ("XGROUP DELCONSUMER xl:s g c", ":2500"),
        ("XPENDING xl:s g", "[:0,"),
        ("XGROUP DESTROY xl:s h", ":1"),
        ("XGROUP CREATE xl:s h 4999", "+OK"),
        ("XPENDING xl:s h", "[:0,"),
        ("XREADGROUP GROUP h c COUNT 1 STREAMS xl:s >", "[[xl:s, [[5000-0, "),
        ("XTRIM xl:s MAXLEN 2", ":4998"),
        ("XRANGE xl:s - + COUNT 1", "[[4999-0, "),
    ]);
}

#[test]
fn an_orderly_stop_answers_a_read_that_has_begun() {
    let cluster = Cluster::start_with_faults("");
    let mut majority = cluster.patient(2).after("XGROUP CREATE orders g $ MKSTREAM");
    assert_eq!(majority.line("TW.WITH WRITE all -- XADD orders 1-0 item tea"), "1-0");
    // The delay keeps the read in flight until the signal arrives. The reply must be the same if the read is faster.
    cluster.operate("faults delay n2,n3 n1 300ms --one-way --for 120s");
    let (mut worker, mut observer) = (cluster.patient(1), cluster.resp(1));
    let list = format!("CLIENT LIST ID {}", &worker.line("CLIENT ID")[1..]);
    worker.send(b"XREADGROUP GROUP g c BLOCK 0 STREAMS orders >\r\n");
    until("the read has begun", || observer.line(&list).contains("cmd=xreadgroup"));
    cluster.nodes.local.signal(1, Signal::Terminate).expect("the node runs");
    assert_eq!([worker.reply(), worker.reply()], ["[[orders, [[1-0, [item, tea]]]]]", "(end)"]);
}
