//! The scripts of job queues run in their owner's lane, so their number of requests does not depend on their calls.

use super::cluster::{Cluster, read};
use super::{array, bulk, encode};

/// The calls with which BullMQ completes one job and takes the next. `ARGV[1]` is the previous job.
const NEXT_JOB: &str = "local r = redis.call local q = KEYS[1] local old = q .. ARGV[1] \
    r('EXISTS', old) r('SCARD', old .. 'children') r('ZCARD', old .. 'failed') r('GET', old .. 'lock') \
    r('DEL', old .. 'lock') r('SREM', q .. 'stalled', ARGV[1]) r('HMGET', old, 'parent', 'deid') \
    r('LREM', q .. 'active', -1, ARGV[1]) r('XTRIM', q .. 'events', 'MAXLEN', '~', 10000) r('HINCRBY', old, 'atm', 1) \
    r('ZADD', q .. 'completed', 5, ARGV[1]) r('HSET', old, 'finishedOn', 5) r('XADD', q .. 'events', '*', 'done', old) \
    r('ZRANGEBYSCORE', q .. 'delayed', 0, 9, 'LIMIT', 0, 1000) r('ZPOPMIN', q .. 'prioritized') \
    r('RPOPLPUSH', q .. 'empty', q .. 'active') local job = r('RPOPLPUSH', q, q .. 'active') \
    r('SET', q .. job .. 'lock', 'token', 'PX', 30000) r('XADD', q .. 'events', 'MAXLEN', '~', 10000, '*', 'active', job) \
    r('HMSET', q .. job, 'processedOn', 5) r('HINCRBY', q .. job, 'ats', 1) r('ZADD', q .. 'marker', 0, '0') \
    r('HGETALL', q .. job) return job";

/// Takes three jobs with `script` through the owner with the position `rank`. Returns the requests for the last.
fn requests(cluster: &mut Cluster, script: &str, rank: usize) -> usize {
    let mut tags = (0..1_000).map(|number| format!("{{{}:{number}}}", cluster.now_us()));
    let queue = tags.find(|tag| cluster.rank(tag) == Some(rank)).unwrap();
    let eval = |previous: &str| array(&["EVAL", script, "1", &queue, previous]);
    assert_eq!(cluster.exchange_slowly(&encode(&format!("LPUSH {queue} a b c d"))), ":4\r\n");
    // The first calls take the script to the node and to the owner.
    assert_eq!(cluster.exchange_slowly(&eval("none")), bulk("a"), "{script}");
    assert_eq!(cluster.exchange_slowly(&eval("a")), bulk("b"), "{script}");
    let mut connections = [cluster.connect()];
    let (outputs, counts) = cluster.exchange(&mut connections, &[eval("b")]);
    assert_eq!(outputs, [bulk("c")], "{script}");
    let (outputs, _) = cluster.exchange(&mut connections, &[encode(&format!("LRANGE {queue} 0 -1"))]);
    assert_eq!(outputs, [encode("d")], "{script}");
    counts.requests
}

#[test]
fn a_script_that_moves_a_job_is_one_bundle() {
    let mut cluster = Cluster::start();
    // On a quiet link, the second owner gets a refusal from its own lane, and probes the first.
    assert_eq!([0, 1].map(|rank| requests(&mut cluster, NEXT_JOB, rank)), [1, 3]);
}

#[test]
fn a_script_that_publishes_is_one_bundle_under_its_lock() {
    let (mut cluster, script) = (Cluster::start(), NEXT_JOB.replace("return job", "r('PUBLISH', q, job) return job"));
    assert_eq!([0, 1].map(|rank| requests(&mut cluster, &script, rank)), [3, 3]);
}

#[test]
fn a_script_that_pops_its_job_is_one_bundle() {
    let script = "local job = redis.call('RPOP', KEYS[1]) redis.call('SET', KEYS[1] .. 'latest', job) return job";
    let mut cluster = Cluster::start();
    assert_eq!([0, 1].map(|rank| requests(&mut cluster, script, rank)), [1, 3]);
}

#[test]
fn a_script_that_publishes_its_job_before_removing_it_runs_call_by_call() {
    let script = "local job = redis.call('LINDEX', KEYS[1], -1) redis.call('PUBLISH', 'jobs', job) \
        redis.call('LREM', KEYS[1], -1, job) return job";
    assert!(requests(&mut Cluster::start(), script, 0) > 3);
}

const FILL: &str = "for field = 1, ARGV[1] do redis.call('HSET', KEYS[1], field, 1) end return 1";

/// Returns the requests for twenty calls of [`FILL`].
fn requests_to_fill(cluster: &mut Cluster, key: &str) -> usize {
    let (outputs, counts) = cluster.exchange(&mut [cluster.connect()], &[array(&["EVAL", FILL, "1", key, "20"])]);
    assert_eq!(outputs, [":1\r\n"]);
    counts.requests
}

#[test]
fn a_script_is_one_bundle_if_it_is_new_or_was_too_long_in_another_slot() {
    let mut cluster = Cluster::start();
    let (key, other) = (cluster.key_at(0), cluster.key_at(1));
    // The second request copies the script to the directory.
    assert_eq!(requests_to_fill(&mut cluster, &key), 2);
    assert_eq!(cluster.exchange_slowly(&array(&["EVAL", FILL, "1", &other, "300"])), ":1\r\n");
    assert_eq!(requests_to_fill(&mut cluster, &key), 1);
}

#[test]
fn a_script_that_has_waited_for_a_long_one_is_still_one_bundle() {
    let mut cluster = Cluster::start();
    let key = cluster.key_at(0);
    cluster.delays_us = [[2_000; 3]; 3];
    let mut long = cluster.submit(0, &array(&["EVAL", FILL, "1", &key, "257"]));
    cluster.rest(100_000);
    let mut short = cluster.submit(1, &array(&["EVAL", FILL, "1", &key, "100"]));
    let has_ended = (0..500).any(|_| {
        cluster.rest(10_000);
        read(&mut long) == ":1\r\n"
    });
    // A hundred single calls would take at least 800 ms of simulated time.
    cluster.rest(100_000);
    assert_eq!((has_ended, &read(&mut short)[..]), (true, ":1\r\n"));
}

#[test]
fn a_script_or_transaction_with_a_fallback_level_is_one_bundle() {
    let mut cluster = Cluster::start();
    let (key, mut connections) = (cluster.key_at(0), [cluster.connect()]);
    requests_to_fill(&mut cluster, &key);
    let script = array(&["TW.WITH", "FALLBACK", "one", "--", "EVAL", FILL, "1", &key, "20"]);
    let transaction = encode(&format!("TW.WITH FALLBACK one -- MULTI\nHSET {key} a 1\nHINCRBY {key} a 1\nEXEC"));
    for (input, ending) in [(script, ":1\r\n"), (transaction, "*2\r\n:1\r\n:2\r\n")] {
        let (outputs, counts) = cluster.exchange(&mut connections, &[input]);
        assert!(outputs[0].ends_with(ending), "{outputs:?}");
        assert_eq!(counts.requests, 1, "{outputs:?}");
    }
}

#[test]
fn a_bundle_settles_for_its_fallback_level_if_the_other_owners_miss_its_writes() {
    for (options, ending) in [("", "with the same TW.ID)\r\n"), ("FALLBACK one ", ":1\r\n")] {
        let mut cluster = Cluster::start();
        let key = cluster.key_at(0);
        requests_to_fill(&mut cluster, &key);
        cluster.mute_at_next_write(0);
        let output =
            cluster.exchange_slowly(&encode(&format!("TW.WITH {options}WRITE quorum -- MULTI\nHSET {key} a 1\nEXEC")));
        assert!(output.ends_with(ending), "{options}: {output}");
    }
}

#[test]
fn a_command_of_several_requests_in_one_slot_is_one_bundle() {
    let mut cluster = Cluster::start();
    let (key, mut connections) = (cluster.key_at(0), [cluster.connect()]);
    let wrong_type = "-WRONGTYPE Operation against a key holding the wrong kind of value\r\n";
    for (number, (fill, command, reply, read, content)) in [
        ("SET @a 1\nSET @b 2", "RENAME @a @b", "+OK\r\n", "GET @b", bulk("1")),
        ("SADD @a x y\nSADD @b x z", "RENAME @a @b", "+OK\r\n", "SMEMBERS @b", encode("x y")),
        ("HSET @a f 1\nRPUSH @b x", "RENAME @a @b", "+OK\r\n", "HGETALL @b", encode("f 1")),
        ("ZADD @a 1 x\nZADD @b 2 y", "RENAME @a @b", "+OK\r\n", "ZRANGE @b 0 -1", encode("x")),
        ("RPUSH @a x y\nRPUSH @b z", "RENAME @a @b", "+OK\r\n", "LRANGE @b 0 -1", encode("x y")),
        ("XADD @a 1-1 f v\nXADD @b 2-1 f v\nXADD @b 3-1 f v", "RENAME @a @b", "+OK\r\n", "XLEN @b", ":1\r\n".into()),
        ("SET @b 2", "RENAME @a @b", "-ERR no such key\r\n", "GET @b", bulk("2")),
        ("SET @a 1\nSET @b 2", "RENAMENX @a @b", ":0\r\n", "GET @b", bulk("2")),
        ("RPUSH @a x y", "LMOVE @a @b RIGHT LEFT", "$1\r\ny\r\n", "LRANGE @b 0 -1", encode("y")),
        ("RPUSH @b z", "RPOPLPUSH @a @b", "$-1\r\n", "LRANGE @b 0 -1", encode("z")),
        ("RPUSH @a x\nSET @b 2", "RPOPLPUSH @a @b", wrong_type, "LRANGE @a 0 -1", encode("x")),
        ("ZADD @a 1 x\nZADD @b 2 y", "ZUNIONSTORE @b 1 @a", ":1\r\n", "ZRANGE @b 0 -1", encode("x")),
        ("RPUSH @a x y", "LMOVE @a @a LEFT RIGHT", "$1\r\nx\r\n", "LRANGE @a 0 -1", encode("y x")),
        ("ZADD @a 1 x 2 y", "ZUNIONSTORE @a 1 @a WEIGHTS -1", ":2\r\n", "ZRANGE @a 0 -1", encode("y x")),
        ("ZADD @a 1 x 2 y", "ZRANGESTORE @a @a 1 1", ":1\r\n", "ZRANGE @a 0 -1", encode("y")),
        ("SET @a abc", "SETRANGE @a 1 x", ":3\r\n", "GET @a", bulk("axc")),
        ("SET @a a", "SETBIT @a 6 1", ":0\r\n", "GET @a", bulk("c")),
        ("SET @a a", "BITFIELD @a INCRBY u8 0 1", "*1\r\n:98\r\n", "GET @a", bulk("b")),
    ]
    .into_iter()
    .enumerate()
    {
        let mut send = |lines: &str| {
            let input = encode(&lines.replace('@', &format!("{{{key}}}{number}")));
            let (mut outputs, counts) = cluster.exchange(&mut connections, &[input]);
            (outputs.remove(0), counts.requests)
        };
        send(fill);
        assert_eq!(send(command), (reply.to_owned(), 1), "{command} after {fill}");
        assert_eq!(send(read).0, content, "{command} after {fill}");
    }
}

#[test]
fn a_move_and_a_script_with_a_fallback_level_get_past_an_owner_that_has_just_died() {
    let script = "return redis.call('RPOPLPUSH', KEYS[1], KEYS[2])";
    for words in [&["RPOPLPUSH"][..], &["TW.WITH", "FALLBACK", "one", "--", "EVAL", script, "2"]] {
        let mut cluster = Cluster::start();
        let key = cluster.key_at(1);
        let command = array(&[words, &[&key, &format!("{{{key}}}:taken")]].concat());
        assert_eq!(cluster.exchange_slowly(&encode(&format!("LPUSH {key} a b"))), ":2\r\n");
        let mut connection = cluster.submit(0, &command);
        cluster.rest(5_000);
        assert_eq!(read(&mut connection), bulk("a"));
        cluster.kill(1);
        assert_eq!(cluster.exchange_slowly(&command), bulk("b"), "{words:?}");
    }
}
