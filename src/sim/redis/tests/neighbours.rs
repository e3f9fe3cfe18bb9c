//! One large job does a limited amount of work at a time, and no more in total than its result needs.

use futures_util::FutureExt;
use tokio::io::AsyncWriteExt;

use super::cluster::{Cluster, Counts, read};
use super::encode;
use crate::wire::message::STEP_ROWS;

const ENTRIES: usize = 3 * STEP_ROWS + 100;

/// Returns the replies to `lines`, and the work of the nodes until the first of them.
fn ask(cluster: &mut Cluster, at: usize, lines: &str) -> (String, Counts) {
    cluster.take_counts();
    let mut connection = cluster.submit(at, &encode(lines));
    for _ in 0..5_000 {
        cluster.rest(1_000);
        let output = read(&mut connection);
        if !output.is_empty() {
            return (output, cluster.take_counts());
        }
    }
    panic!("{lines} got no reply");
}

/// Adds `count` entries to `key`. In `entry`, `#` stands for the entry's number.
fn fill(cluster: &mut Cluster, (command, entry): (&str, &str), key: &str, count: usize) {
    for numbers in Vec::from_iter(0..count).chunks(250) {
        let entries = numbers.iter().map(|number| entry.replace('#', &number.to_string()));
        let lines = match command {
            "XADD" => format!("MULTI\n{}EXEC", String::from_iter(entries.map(|it| format!("XADD {key} {it}\n")))),
            _ => format!("{command} {key} {}", Vec::from_iter(entries).join(" ")),
        };
        let _connection = cluster.submit(1, &encode(&lines));
        cluster.rest(10_000);
    }
}

/// The commands that fill and count a key, a removal, its reply, and the number of entries that it leaves.
type Removal<'a> = ((&'a str, &'a str), &'a str, &'a str, &'a str, usize);

const REMOVALS: [Removal; 13] = [
    (("SADD", "#"), "SCARD", "DEL @", ":1", 0),
    (("RPUSH", "#"), "LLEN", "DEL @", ":1", 0),
    (("RPUSH", "#"), "LLEN", "LTRIM @ 10 19", "+OK", 10),
    (("RPUSH", "x"), "LLEN", "LREM @ 3000 x", ":3000", ENTRIES - 3_000),
    (("ZADD", "# m#"), "ZCARD", "ZREMRANGEBYSCORE @ 100 3099", ":3000", ENTRIES - 3_000),
    (("ZADD", "# m#"), "ZCARD", "ZREMRANGEBYRANK @ 50 -123", ":3000", ENTRIES - 3_000),
    (("ZADD", "# m#"), "ZCARD", "ZREMRANGEBYRANK @ -3100 3071", ":3000", ENTRIES - 3_000),
    (("ZADD", "# m#"), "ZCARD", "ZREMRANGEBYRANK @ 0 2047", ":2048", ENTRIES - 2_048),
    (("XADD", "1-* f v"), "XLEN", "XTRIM @ MAXLEN 172", ":3000", 172),
    (("XADD", "1-* f v"), "XLEN", "XTRIM @ MINID 1-3000", ":3000", 172),
    (("XADD", "1-* f v"), "XLEN", "XTRIM @ MAXLEN ~ 100", ":3000", 172),
    (("XADD", "1-* f v"), "XLEN", "XADD @ MAXLEN 5 2-0 f v", "$3\r\n2-0", 5),
    (("RPUSH", "#"), "LLEN", "EVAL return(redis.call('LTRIM',KEYS[1],-7,-1)) 1 @", "+OK", 7),
];

#[test]
fn a_long_removal_runs_in_steps_of_which_no_reader_sees_a_part() {
    let mut cluster = Cluster::start();
    for (number, (entries, count, removal, reply, left)) in REMOVALS.into_iter().enumerate() {
        let key = format!("{{{}}}{number}", cluster.key_at(1));
        cluster.delays_us = Default::default();
        fill(&mut cluster, entries, &key, ENTRIES);
        cluster.delays_us = [[1_000; 3]; 3];
        cluster.take_counts();
        let (mut remover, mut readers) = (cluster.submit(0, &encode(&removal.replace('@', &key))), Vec::new());
        for at in (0..3).cycle().take(60) {
            readers.push(cluster.submit(at, &encode(&format!("{count} {key}"))));
            cluster.rest(2_000);
        }
        cluster.rest(200_000);
        assert_eq!(read(&mut remover), format!("{reply}\r\n"), "{removal}");
        let mut lengths = Vec::from_iter(readers.iter_mut().map(read));
        lengths.sort_unstable();
        lengths.dedup();
        let mut expected = [ENTRIES, left].map(|length| format!(":{length}\r\n"));
        expected.sort_unstable();
        assert_eq!(lengths, expected, "{removal}");
        // A stream's entry has two index entries besides its row.
        let records = cluster.take_counts().batch_records;
        assert!(records <= 3 * STEP_ROWS + 32, "{removal} wrote {records} records at once");
    }
}

#[test]
fn a_long_removal_goes_on_beside_a_dead_owner() {
    for dead in [1, 2] {
        let mut cluster = Cluster::start();
        let key = cluster.key_at(1);
        fill(&mut cluster, ("RPUSH", "#"), &key, ENTRIES);
        cluster.kill(dead);
        // No trim is repeated after an unanswered forward, so another command must find the owner dead.
        assert_eq!(cluster.exchange_slowly(&encode(&format!("LREM {key} 0 1"))), ":1\r\n");
        let output = cluster.exchange_slowly(&encode(&format!("LTRIM {key} -2 -1\nLRANGE {key} 0 2")));
        assert_eq!(output, "+OK\r\n*2\r\n$4\r\n3170\r\n$4\r\n3171\r\n");
    }
}

#[test]
fn two_trims_by_rank_spare_the_same_members_when_their_locks_are_lost() {
    for steps_us in (10_000..40_000).step_by(6_000) {
        let mut cluster = Cluster::start();
        let key = cluster.key_at(1);
        fill(&mut cluster, ("ZADD", "# m#"), &key, 2 * ENTRIES);
        cluster.delays_us = [[1_000; 3]; 3];
        let _trims = [0, 2].map(|at| cluster.submit(at, &encode(&format!("ZREMRANGEBYRANK {key} 0 -101"))));
        cluster.rest(steps_us);
        cluster.kill(1);
        cluster.rest(3_000_000);
        assert_eq!(cluster.exchange_slowly(&encode(&format!("ZCARD {key}"))), ":100\r\n", "{steps_us}");
    }
}

#[test]
fn a_long_removal_finishes_although_its_client_has_left() {
    for waited_us in [0, 12_000] {
        let mut cluster = Cluster::start();
        let key = cluster.key_at(1);
        fill(&mut cluster, ("RPUSH", "#"), &key, ENTRIES);
        cluster.delays_us = [[1_000; 3]; 3];
        let mut client = cluster.submit(0, &encode(&format!("DEL {key}\nRPUSH {key} new")));
        cluster.rest(waited_us);
        client.shutdown().now_or_never().unwrap().unwrap();
        cluster.rest(200_000);
        assert_eq!(ask(&mut cluster, 2, &format!("LRANGE {key} 0 3")).0, "*1\r\n$3\r\nnew\r\n");
    }
}

#[test]
fn concurrent_long_removals_by_value_take_turns() {
    for (length, wanted, left) in [(5_000, 2_000, 1_000), (4_000, 1_500, 1_000)] {
        let mut cluster = Cluster::start();
        let key = cluster.key_at(1);
        fill(&mut cluster, ("RPUSH", "x"), &key, length);
        cluster.delays_us = [[1_000; 3]; 3];
        let mut clients = [0, 2].map(|at| cluster.submit(at, &encode(&format!("LREM {key} {wanted} x"))));
        cluster.rest(300_000);
        assert_eq!(clients.each_mut().map(read), [(); 2].map(|()| format!(":{wanted}\r\n")));
        assert_eq!(ask(&mut cluster, 1, &format!("LLEN {key}")).0, format!(":{left}\r\n"));
    }
}

#[test]
fn a_query_about_consumers_does_not_read_the_pending_entries_of_others() {
    let mut cluster = Cluster::start();
    let key = cluster.key_at(1);
    let run = |cluster: &mut Cluster, lines: &str| ask(cluster, 0, &lines.replace('@', &key));
    fill(&mut cluster, ("XADD", "1-* f v"), &key, 5_000);
    run(&mut cluster, "XGROUP CREATE @ g 0");
    for (consumer, count, times) in [("ada", 500, 9), ("bob", 2, 1), ("ada", 498, 1)] {
        (0..times)
            .for_each(|_| drop(run(&mut cluster, &format!("XREADGROUP GROUP g {consumer} COUNT {count} STREAMS @ >"))));
    }
    // The first query builds the index.
    run(&mut cluster, "XPENDING @ g");
    for (query, part) in [
        ("XPENDING @ g", ":5000\r\n$3\r\n1-0\r\n$6\r\n1-4999\r\n*2\r\n*2\r\n$3\r\nada\r\n$4\r\n4998\r\n"),
        ("XPENDING @ g - + 10 bob", "*2\r\n*4\r\n$6\r\n1-4500\r\n$3\r\nbob"),
        ("XREADGROUP GROUP g bob COUNT 1 STREAMS @ 1-4500", "1-4501"),
        ("XREADGROUP GROUP g eve COUNT 1 STREAMS @ 0", "*0\r\n"),
        ("XCLAIM @ g bob 0 1-7 JUSTID", "1-7"),
        ("XACK @ g 1-0 1-4501", ":2"),
        ("XPENDING @ g - + 10 bob", "*2\r\n*4\r\n$3\r\n1-7\r\n$3\r\nbob"),
        ("XGROUP DELCONSUMER @ g bob", ":2"),
        ("XPENDING @ g", ":4996\r\n$3\r\n1-1\r\n$6\r\n1-4999\r\n*1\r\n"),
    ] {
        // Each owner has an index of its own.
        for at in 0..3 {
            ask(&mut cluster, at, &format!("XINFO CONSUMERS {key} g"));
        }
        let (output, Counts { entries, .. }) = run(&mut cluster, query);
        assert!(output.contains(part) && entries < 200, "{query} has read {entries} entries for {output}");
    }
}

#[test]
fn a_script_replicates_the_final_value_of_a_bitmap_once() {
    const BYTES: usize = 1_200_000;
    let mut cluster = Cluster::start();
    let (key, script) = (cluster.key_at(1), "for_=1,7\tdo\tredis.call('SETBIT',KEYS[1],ARGV[1]-_,1)end");
    for at in 0..3 {
        let call = format!("EVAL {} 1 {key} {}", script.replacen('_', "\t_", 1), 8 * (BYTES - at));
        let (output, Counts { bytes, .. }) = ask(&mut cluster, at, &call);
        assert!(output == "$-1\r\n" && bytes < 3 * BYTES, "{bytes} bytes for {output}");
    }
    assert_eq!(ask(&mut cluster, 2, &format!("BITCOUNT {key}")).0, ":21\r\n");
}

#[test]
fn the_blocked_readers_of_a_node_fetch_an_entry_once() {
    const BYTES: usize = 30_000;
    let mut cluster = Cluster::start();
    cluster.wakes_clients = true;
    let key = cluster.key_at(1);
    let mut readers =
        Vec::from_iter((0..50).map(|_| cluster.submit(0, &encode(&format!("XREAD BLOCK 0 STREAMS {key} 0")))));
    cluster.rest(20_000);
    cluster.take_counts();
    let _writer = cluster.submit(0, &encode(&format!("XADD {key} 1-1 f {}", "v".repeat(BYTES))));
    cluster.rest(50_000);
    let lengths = Vec::from_iter(readers.iter_mut().map(|reader| read(reader).len()));
    assert!(lengths.iter().all(|length| *length > BYTES), "{lengths:?}");
    let bytes = cluster.take_counts().bytes;
    assert!(bytes < 8 * BYTES, "{bytes} bytes");
}
