//! Transactions and scripts on real clusters.

use std::sync::atomic::{AtomicUsize, Ordering};

use crate::redis::harness::{Cluster, assert_starts, encode, until};

/// Adds one with a read and a write, so it loses updates unless scripts run one at a time.
const ADD_ONE: &str = "local n = (redis.call('GET', KEYS[1]) or 0) + 1 redis.call('SET', KEYS[1], n) return n";
/// Does the same to its declared keys, and then to the keys in its arguments.
const ADD_TO_ALL: &str = "local n for _, keys in ipairs({KEYS, ARGV}) do for _, key in ipairs(keys) do \
    n = (redis.call('GET', key) or 0) + 1 redis.call('SET', key, n) end end return n";

#[test]
fn a_transaction_runs_its_commands_in_order() {
    let cluster = Cluster::shared();
    for number in 1..=3 {
        let resp = &mut cluster.patient(number);
        let commands = ["DEL tx:a", "INCR tx:a", "SET tx:a 5", "INCRBY tx:a 2", "PING", "EXPIRE tx:a 900", "GET tx:a"];
        assert_eq!(&resp.transaction(&commands)[3..], ", :1, +OK, :7, +PONG, :1, 7]");
        assert_eq!(resp.transaction(&["SET tx:b 1", "SET tx:c 2", "MGET tx:b tx:c"]), "[+OK, +OK, [1, 2]]");
        let reply = resp.transaction(&["SADD tx:b m", "SET tx:b 1 NONSENSE", "INCR tx:b"]);
        assert!(reply.starts_with("[-WRONGTYPE") && reply.ends_with("-ERR syntax error, :2]"), "{reply}");
        let script = "EVAL \"return redis.call('INCR', KEYS[1])\" 1 tx:b";
        assert_eq!(resp.transaction(&[script, "GET tx:b"]), "[:3, 3]");
        let levels = ["TW.WITH READ one -- GET tx:b", "TW.WITH WRITE all -- SET tx:b 3", "GET tx:b"];
        assert_eq!(resp.transaction(&levels), "[3, +OK, 3]");
        let receipt = resp.line("TW.RECEIPT");
        assert!(receipt.contains("needed, :3"), "the receipt is the write's: {receipt}");
        assert_eq!(resp.transaction(&[script, "GET tx:c"]), "[:4, 2]");
        assert_eq!(resp.transaction(&["SELECT 9", "SET tx:b nine", "SELECT 0", "GET tx:b"]), "[+OK, +OK, +OK, 4]");
    }
}

#[test]
fn a_transaction_with_a_refused_command_runs_nothing() {
    let cluster = Cluster::shared();
    let resp = &mut cluster.resp(1);
    for refused in ["NOSUCH", "GET", "WATCH tx:none", "SELECT 3"] {
        assert_starts(&resp.transaction(&["SET tx:none 1", refused, "SET tx:none 2"]), "-EXECABORT");
    }
    assert_eq!(["MULTI", "SET tx:none 1", "DISCARD"].map(|line| resp.line(line)), ["+OK", "+QUEUED", "+OK"]);
    for (refused, exec) in [
        ("TW.WITH WRITE one -- SET tx:none 2", "TW.WITH DURABLE quorum -- EXEC"),
        ("RENAME tx:none tx:other", "TW.ID 0190163d-8694-739b-aea5-966c26f8ad91 -- EXEC"),
    ] {
        assert_eq!(["MULTI", "SET tx:none 1", refused].map(|line| resp.line(line)), ["+OK", "+QUEUED", "+QUEUED"]);
        assert_starts(&resp.line(exec), "-EXECABORT Transaction discarded because of: ERR");
    }
    assert_eq!(resp.transaction(&["GET tx:none"]), "[(nil)]");
    cluster.check_table(&[
        ("EXEC", "(error) ERR EXEC without MULTI"),
        ("DISCARD", "(error) ERR DISCARD without MULTI"),
        ("MULTI now", "(error) ERR wrong number of arguments for 'multi' command"),
    ]);
}

#[test]
fn units_through_different_nodes_run_one_at_a_time() {
    let cluster = Cluster::shared();
    let mut counts =
        cluster.through_all_nodes(|resp| (0..20).map(|_| resp.ask(&["EVAL", ADD_ONE, "1", "u:n"])).collect());
    counts.sort_by_key(|count| count[1..].parse::<u32>().ok());
    assert_eq!(counts, (1..=120).map(|count| format!(":{count}")).collect::<Vec<_>>());

    let commands = ["INCR u:pair", "GET u:pair", "DECR u:pair"];
    let replies = cluster.through_all_nodes(|resp| (0..10).map(|_| resp.transaction(&commands)).collect());
    assert_eq!(replies, vec!["[:1, 1, :0]"; 60]);
}

#[test]
fn units_that_declare_common_keys_in_any_order_do_not_interleave() {
    let (cluster, calls) = (Cluster::shared(), AtomicUsize::new(0));
    let seen = cluster.through_all_nodes(|resp| {
        let round = |_| {
            let mut keys = ["ring:a", "ring:b", "ring:c"];
            keys.rotate_left(calls.fetch_add(1, Ordering::Relaxed) % 3);
            assert_starts(&resp.ask(&["EVAL", ADD_TO_ALL, "2", keys[0], keys[1]]), ":");
            assert_starts(&resp.ask(&["EVAL", ADD_TO_ALL, "0", "ring:computed"]), ":");
            resp.transaction(&["INCR ring:y", "GET ring:x", "INCR ring:x", "DECR ring:y", "DEL ring:x"])
        };
        (0..5).map(round).collect()
    });
    assert_eq!(seen, vec!["[:1, (nil), :1, :0, :1]"; 30]);
    assert_eq!(cluster.patient(1).line("MGET ring:a ring:b ring:c ring:computed"), "[20, 20, 20, 30]");
}

#[test]
fn scripts_that_compute_each_others_keys_do_not_deadlock() {
    let (cluster, calls) = (Cluster::shared(), AtomicUsize::new(0));
    let script = "redis.call('INCR', KEYS[1]) redis.call('INCR', ARGV[1]) return 1";
    let replies = cluster.through_all_nodes(|resp| {
        let [own, other] = [["cycle:a", "cycle:b"], ["cycle:b", "cycle:a"]][calls.fetch_add(1, Ordering::Relaxed) % 2];
        (0..5).map(|_| resp.ask(&["EVAL", script, "1", own, other])).collect()
    });
    assert_eq!(replies, vec![":1"; 30]);
    assert_eq!(cluster.patient(1).line("MGET cycle:a cycle:b"), "[30, 30]");
}

#[test]
fn a_pipeline_keeps_its_order_around_a_computed_key() {
    let cluster = Cluster::shared();
    let resp = &mut cluster.patient(2);
    let script = encode(&["EVAL", ADD_TO_ALL, "1", "piped:own", "piped:n"]);
    resp.send(&[encode(&["INCR", "piped:n"]), script].concat().repeat(5));
    (1..=10).for_each(|count| assert_eq!(resp.reply(), format!(":{count}")));
}

#[test]
fn a_transaction_may_name_more_keys_than_a_unit_can_hold() {
    let cluster = Cluster::shared();
    let resp = &mut cluster.patient(3);
    let keys: String = (0..1_100).map(|at| format!(" bulk:{at}")).collect();
    assert_eq!(resp.transaction(&["SET bulk:7 1", &format!("EXISTS{keys}")]), "[+OK, :1]");
    resp.check(&[("WATCH bulk:7", "+OK")]);
    assert_eq!(resp.transaction(&[&format!("EXISTS{keys}"), "INCR bulk:last"]), "[:1, :1]");
}

#[test]
fn a_script_has_the_same_effect_in_a_lane_and_after_a_rollback() {
    const BODY: &str = "local set, list = KEYS[1] .. 'set', KEYS[1] .. 'list' \
        redis.call('DEL', set, list) redis.call('SADD', set, 'c', 'a', 'b') redis.call('RPUSH', list, 'x', 'y', 'x') \
        local replies = {redis.call('INCR', KEYS[1]), redis.call('SMEMBERS', set), redis.call('SCARD', set), \
        redis.call('LREM', list, 1, 'x'), redis.call('EXISTS', set, list), \
        redis.call('LRANGE', list, 0, -1), redis.pcall('GET', set).err:sub(1, 9)}";
    let (cluster, mut runs) = (Cluster::shared(), 0);
    for number in 1..=3 {
        let resp = &mut cluster.patient(number);
        resp.check(&[("SELECT 6", "+OK"), ("TW.CONSISTENCY WRITE all", "+OK")]);
        for ending in [
            "",
            "redis.call('GET', 'lane:elsewhere')",
            "redis.call('PUBLISH', 'lane', 'x')",
            "assert(redis.call('LPOP', list) == 'y')",
            "assert(redis.call('LMOVE', list, list, 'LEFT', 'RIGHT') == 'y')",
            "redis.call('SADD', set, redis.call('LPOP', list))",
            "for i = 1, 1e5 do end",
            "assert(pcall(string.rep, 'x', 2^21))",
        ] {
            let id = resp.ask(&["SCRIPT", "LOAD", &format!("{BODY} {ending} return replies")]);
            runs += 1;
            let expected = format!("[:{runs}, [a, b, c], :3, :1, :2, [y, x], WRONGTYPE]");
            // The receipt of `LMOVE` is the weakest of its read and its writes.
            let prefix = if ending.contains("LMOVE") { "TW.WITH READ all -- " } else { "" };
            assert_eq!(resp.line(&format!("{prefix}EVALSHA {id} 1 {{lane}}")), expected, "{ending}");
            assert_eq!(resp.receipt_entry("needed"), Some(3), "{ending}");
            assert_eq!(resp.line("GET {lane}"), runs.to_string());
        }
    }
}

#[test]
fn the_messages_of_scripts_on_one_key_arrive_once_and_in_order() {
    let cluster = Cluster::shared();
    let mut listener = cluster.resp(2);
    assert_eq!(listener.line("SUBSCRIBE counted"), "[subscribe, counted, :1]");
    let script = "local n = redis.call('INCRBY', KEYS[1], 2) for i = n - 1, n do redis.call('PUBLISH', 'counted', i) end return 1";
    let replies =
        cluster.through_all_nodes(|resp| (0..5).map(|_| resp.ask(&["EVAL", script, "1", "u:told"])).collect());
    assert_eq!(replies, vec![":1"; 30]);
    (1..=60).for_each(|count| assert_eq!(listener.reply(), format!("[message, counted, {count}]")));
}

#[test]
fn a_script_keeps_the_state_of_its_connection() {
    let cluster = Cluster::shared();
    for number in 1..=3 {
        let resp = &mut cluster.patient(number);
        resp.check(&[("SELECT 6", "+OK"), ("TW.CONSISTENCY WRITE all SESSION yes", "+OK")]);
        let (id, token) = (resp.ask(&["SCRIPT", "LOAD", ADD_TO_ALL]), resp.line("TW.SESSION"));
        assert_eq!(resp.line(&format!("EVALSHA {id} 2 {{at}}a {{at}}b at:c")), format!(":{number}"));
        assert_eq!([resp.receipt_entry("needed"), resp.receipt_entry("requests")], [Some(3); 2]);
        assert_ne!(resp.line("TW.SESSION"), token);
        assert_eq!(resp.line("GET at:c"), number.to_string());
        let id = resp.ask(&["SCRIPT", "LOAD", "return {{map = {a = {ok = 'FINE'}}}, string.rep('x', 300000)}"]);
        assert!(resp.line(&format!("EVALSHA {id} 1 at")) == format!("[[a, +FINE], {}]", "x".repeat(300_000)));
    }
}

#[test]
fn a_watch_loop_wins_against_transactions_that_write_its_key_in_every_attempt() {
    let cluster = Cluster::shared();
    let (resp, rival) = (&mut cluster.patient(1), &mut cluster.patient(2));
    until("the transaction with WATCH commits", || {
        resp.check(&[("WATCH rivals:b", "+OK")]);
        rival.send(b"MULTI\r\nINCR rivals:b\r\nEXEC\r\n");
        // Unless the keys are booked, the rival commits meanwhile.
        std::thread::sleep(std::time::Duration::from_millis(60));
        let seen = resp.line("GET rivals:b");
        let reply = resp.transaction(&["SET rivals:a 1", "GET rivals:b"]);
        let rival_reply = [(); 3].map(|()| rival.reply())[2].clone();
        let has_won = reply.starts_with('[');
        if has_won {
            assert_eq!(reply, format!("[+OK, {seen}]"));
            assert_eq!(rival_reply, format!("[:{}]", seen.parse().unwrap_or(0) + 1));
        }
        has_won
    });
}

#[test]
fn a_watch_notices_a_transaction_that_only_the_first_owner_has_stored() {
    let cluster = Cluster::start_with_non_owner();
    let place = cluster.resp(1).line("TW.WHERE k");
    let nodes: Vec<&str> = place.split("node, ").skip(1).map(|rest| &rest[..2]).collect();
    let [mut writer, mut watcher] = [nodes[0], nodes[3]].map(|node| cluster.patient(node[1..].parse().unwrap()));
    watcher.check(&[("WATCH k", "+OK")]);
    cluster.operate(&format!("faults delay {} {} 200ms --one-way", nodes[0], nodes[1..3].join(",")));
    cluster.operate(&format!("faults delay {} {} 15ms --one-way", nodes[0], nodes[3]));

    writer.send(b"MULTI\r\nSET k first\r\nEXEC\r\n");
    let mut reader = cluster.patient(nodes[0][1..].parse().unwrap());
    until("the first owner has the write", || reader.line("TW.WITH READ one -- GET k") == "first");

    assert_eq!(watcher.transaction(&["SET k second"]), "(nil)");
}

#[test]
fn a_watch_loop_through_all_nodes_loses_no_update() {
    let cluster = Cluster::shared();
    cluster.through_all_nodes(|resp| {
        let attempt = |_| {
            resp.check(&[("WATCH loop:n loop:other", "+OK")]);
            let next = resp.line("GET loop:n").parse().unwrap_or(0) + 1;
            resp.transaction(&[&format!("SET loop:n {next}"), "INCR loop:runs"])
        };
        (0..500).map(attempt).filter(|reply| reply != "(nil)").take(5).collect()
    });
    assert_eq!(cluster.patient(1).line("MGET loop:n loop:runs"), "[30, 30]");
}

#[test]
fn every_change_of_a_watched_key_aborts_the_transaction() {
    let cluster = Cluster::shared();
    let (resp, other) = (&mut cluster.patient(1), &mut cluster.patient(2));
    other.check(&[("TW.CONSISTENCY WRITE all", "+OK")]);
    for (before, changes, runs) in [
        ("SET seen 1", &["SET {seen}other 1", "GET seen", "SET seen 2 NX"][..], true),
        ("SET seen 1", &["SET seen 2", "SET seen 1"], false),
        ("SET seen 1", &["EXPIRE seen 900"], false),
        ("DEL seen", &["SADD seen a", "SREM seen a"], false),
        ("SADD seen a b", &["SREM seen c"], true),
        ("SADD seen a b", &["SREM seen b"], false),
        ("HSET seen f 1", &["HINCRBY seen f 1"], false),
        ("ZADD seen 1 a 2 b", &["ZPOPMAX seen"], false),
        ("RPUSH seen a b", &["LPOP seen"], false),
        ("RPUSH seen a b", &["DEL seen"], false),
    ] {
        assert_starts(&other.line("DEL seen"), ":");
        assert!(!other.line(before).starts_with('-'), "{before}");
        resp.check(&[("WATCH seen", "+OK")]);
        changes.iter().for_each(|change| assert!(!other.line(change).starts_with('-'), "{change}"));
        assert_eq!(resp.transaction(&["SET seen:out 1"]), if runs { "[+OK]" } else { "(nil)" }, "{changes:?}");
    }
    until("the key is watched before it expires", || {
        other.check(&[("SET seen 1 PX 300", "+OK")]);
        ["UNWATCH", "WATCH seen", "EXISTS seen"].map(|line| resp.line(line)) == ["+OK", "+OK", ":1"]
    });
    until("the key has expired", || other.line("EXISTS seen") == ":0");
    assert_eq!(resp.transaction(&["SELECT 4"]), "(nil)");
    assert_eq!(resp.line("GET seen:out"), "1", "the aborted transaction has selected no database");
    resp.check(&[("WATCH seen", "+OK")]);
    assert_starts(&resp.transaction(&["TW.WITH SERIAL yes -- GET seen"]), "-EXECABORT");
}

#[test]
fn a_script_loaded_on_one_node_runs_on_the_others() {
    let cluster = Cluster::shared();
    for number in 1..=3 {
        let (loaded, sent) = (format!("return 'loaded {number}'"), format!("return 'sent {number}'"));
        let resp = &mut cluster.resp(number);
        let loaded_id = resp.ask(&["SCRIPT", "LOAD", loaded.as_str()]);
        let sent_id = resp.ask(&["EVAL", "return redis.sha1hex(ARGV[1])", "0", sent.as_str()]);
        let other = &mut cluster.resp(number % 3 + 1);
        assert_eq!(other.line(&format!("SCRIPT EXISTS {loaded_id} {sent_id} nonsense")), "[:1, :0, :0]");
        assert_starts(&other.line(&format!("EVALSHA {sent_id} 0")), "-NOSCRIPT");
        resp.send(&[encode(&["EVAL", sent.as_str(), "0"]), encode(&["EVALSHA", sent_id.as_str(), "0"])].concat());
        assert_eq!([resp.reply(), resp.reply()], [format!("sent {number}"), format!("sent {number}")]);
        assert_eq!(other.line(&format!("EVALSHA {sent_id} 0")), format!("sent {number}"));
        assert_eq!(other.line(&format!("EVALSHA {} 0", loaded_id.to_uppercase())), format!("loaded {number}"));
    }
}

#[test]
fn a_script_is_confined_to_its_database_and_to_data_commands() {
    let cluster = Cluster::shared();
    let resp = &mut cluster.resp(2);
    for (command, start) in [
        (&["EVAL", "return 1", "2", "s:a"][..], "-ERR Number of keys can't be greater"),
        (&["EVAL", "return redis.call('MOVE', 's:b', 1)", "1", "s:a"], "-ERR a script may use only the keys"),
        (&["EVAL", "return redis.call('FLUSHDB')", "0"], "-ERR This Redis command is not allowed"),
        (&["EVAL", "return redis.call('EVAL', 'return 1', 0)", "0"], "-ERR This Redis command is not allowed"),
        (&["EVAL_RO", "return redis.call('INCR', KEYS[1])", "1", "s:a"], "-ERR Write commands are not allowed"),
        (&["EVAL", "#!lua flags=no-writes\nredis.call('INCR', KEYS[1])", "1", "s:a"], "-ERR Write commands are not"),
        (&["SCRIPT", "LOAD", "return +"], "-ERR Error compiling script"),
        (&["COMMAND", "GETKEYS", "EVAL", "return 1", "1", "s:a", "x"], "[s:a]"),
    ] {
        assert_starts(&resp.ask(command), start);
    }
    assert_eq!(resp.line("EXISTS s:a s:b"), ":0");
    assert_eq!(resp.line("SELECT 5"), "+OK");
    assert_eq!(resp.ask(&["EVAL", ADD_ONE, "1", "s:a"]), ":1");
    assert_eq!([resp.line("GET s:a"), cluster.resp(2).line("GET s:a")], ["1", "(nil)"]);
}

#[test]
fn units_obey_the_access_rules() {
    let cluster = Cluster::start("");
    let resp = &mut cluster.patient(1);
    assert_eq!(resp.line("ACL SETUSER ada on >secret ~own:* %R~shown:* +@read +@write"), "+OK");
    until("the user exists", || resp.line("AUTH ada secret") == "+OK");
    assert_eq!(resp.ask(&["EVAL", ADD_ONE, "1", "own:n"]), ":1");
    assert_starts(&resp.ask(&["EVAL", ADD_ONE, "1", "shown:n"]), "-NOPERM");
    assert_starts(&resp.ask(&["EVAL", "return 1", "1", "hidden:n"]), "-NOPERM");
    for refused in ["SET shown:n 1", "GET hidden:n"] {
        assert_starts(&resp.transaction(&["INCR own:n", refused]), "-EXECABORT");
    }
    // The scripts run at different owners.
    for own in ["own:a", "own:b", "own:c", "own:d", "own:e", "own:f"] {
        for computed in ["shown:n", "hidden:n"] {
            assert_starts(&resp.ask(&["EVAL", ADD_TO_ALL, "1", own, computed]), "-NOPERM");
        }
        assert_eq!(resp.line(&format!("GET {own}")), "2");
    }
    // The receiving node records each refusal once, even if a lane has rolled the script back.
    for at in 0..12 {
        let ending = if at % 2 == 0 { "" } else { "redis.call('GET', 'own:n')" };
        let script = format!("local reply = redis.pcall('GET', 'afar') {ending} return reply");
        assert_starts(&resp.ask(&["EVAL", script.as_str(), "1", format!("own:{at}").as_str()]), "-NOPERM");
    }
    let logs = [1, 2, 3].map(|number| cluster.resp(number).line("ACL LOG"));
    assert!(logs[0].contains("count, :12, reason, key, context, toplevel, object, afar"), "{logs:?}");
    assert!(!logs[1..].concat().contains("afar"), "{logs:?}");
    assert_eq!(resp.line("MGET own:n shown:n"), "[1, (nil)]");
}

#[test]
fn the_limits_of_units_follow_the_settings() {
    let cluster = Cluster::start("script_timeout = \"4s\"\nscript_memory = \"2MiB\"\nmulti_key_transactions = false");
    let (mut endless, mut other) = (cluster.patient(1), cluster.patient(1));
    let mut listener = cluster.resp(1);
    assert_eq!(listener.line("SUBSCRIBE started"), "[subscribe, started, :1]");
    let script = "redis.call('SET', KEYS[1], 'before') redis.call('PUBLISH', 'started', '') \
                  while true do pcall(function() while true do end end) end";
    endless.send(&encode(&["EVAL", script, "1", "busy"]));
    assert_starts(&listener.reply(), "[message");
    assert_eq!(other.ask(&["EVAL", ADD_ONE, "1", "free"]), ":1");
    // The script holds its key for longer than a lease, and for longer than a forwarded request waits for a reply.
    std::thread::scope(|scope| {
        for mut resp in [1, 2, 3].map(|number| cluster.resp(number)) {
            scope.spawn(move || assert_starts(&resp.line("TW.WITH TIMEOUT 1200 -- GETSET busy early"), "-TIMEOUT"));
        }
    });
    assert_eq!(other.line("GETSET busy after"), "before");
    let stopped = "-INCOMPLETE the script completed 2 commands, 2 of them writes; nothing further was applied: ERR the \
                   script was stopped after 4000 ms (setting resp.script_timeout)";
    assert_eq!(endless.reply(), stopped);

    assert_starts(
        &other.ask(&["EVAL", "return string.rep('x', 3e6)", "0"]),
        "-ERR the script needs over 2097152 bytes",
    );
    assert_starts(&other.transaction(&["INCR free", "INCR busy"]), "-EXECABORT Transaction discarded: it names");
    assert_eq!(other.transaction(&["INCR free", "INCR free"]), "[:2, :3]");
    let id = other.ask(&["SCRIPT", "LOAD", "return 1"]);
    assert_eq!(other.line("SCRIPT FLUSH"), "+OK");
    assert_starts(&other.line(&format!("EVALSHA {id} 0")), "-NOSCRIPT");
    cluster.check_alive();
}

#[test]
fn one_pipeline_cannot_take_every_script_thread() {
    let cluster = Cluster::start("script_timeout = \"60s\"");
    let mut listener = cluster.resp(1);
    assert_eq!(listener.line("SUBSCRIBE started"), "[subscribe, started, :1]");
    // Each script waits for replies rather than spinning, so that the test leaves the machine some CPU.
    let script = "redis.call('PUBLISH', 'started', '') while true do redis.call('GET', KEYS[1]) end";
    let pipeline: Vec<Vec<u8>> = (0..70).map(|at| encode(&["EVAL", script, "1", at.to_string().as_str()])).collect();
    let mut greedy = cluster.patient(1);
    greedy.send(&pipeline.concat());
    (0..8).for_each(|_| assert_starts(&listener.reply(), "[message"));
    let mut other = cluster.patient(1);
    assert_eq!(other.ask(&["EVAL", ADD_ONE, "1", "69"]), ":1", "a script that waits for a thread holds no key");
    assert_eq!(other.line("PUBLISH started last"), ":1");
    assert_eq!(listener.reply(), "[message, started, last]", "no ninth script has started");
}

#[test]
fn scripts_share_the_memory_of_their_node() {
    let cluster = Cluster::start("script_timeout = \"60s\"\nscript_memory = \"200MiB\"");
    let allocate = |mib: u32| {
        format!("local s, t = string.rep(string.rep('x', 1024), 1024), {{}} for i = 1, {mib} do t[i] = s .. i end")
    };
    let (mut holder, mut other, mut listener) = (cluster.patient(1), cluster.patient(1), cluster.resp(1));
    assert_eq!(listener.line("SUBSCRIBE held"), "[subscribe, held, :1]");
    // The script holds over half of the budget for as long as the listener is subscribed.
    let hold = format!("{} while redis.call('PUBLISH', 'held', '') > 0 do end return #t", allocate(130));
    holder.send(&encode(&["EVAL", hold.as_str(), "0"]));
    assert_starts(&listener.reply(), "[message");
    // The node measures a script's memory at every call.
    let large = format!("{} redis.call('PING') return #t", allocate(4));
    assert_starts(&other.ask(&["EVAL", large.as_str(), "0"]), "-OVERLOADED");
    assert_eq!(other.ask(&["EVAL", ADD_ONE, "1", "small"]), ":1");
    let writer = format!("redis.call('SET', KEYS[1], 1) {large}");
    assert_eq!(other.ask(&["EVAL", writer.as_str(), "1", "written"]), ":4");
    // A retry would send the message again, so a script that has published continues like one that has written.
    let publisher = format!("redis.call('PUBLISH', 'other', '') {large}");
    assert_eq!(other.ask(&["EVAL", publisher.as_str(), "0"]), ":4");
    drop(listener);
    assert_eq!(holder.reply(), ":130");
    assert_eq!(other.ask(&["EVAL", large.as_str(), "0"]), ":4");
}

#[test]
fn a_unit_finishes_after_its_client_has_left() {
    let cluster = Cluster::shared();
    let mut listener = cluster.resp(3);
    assert_eq!(listener.line("SUBSCRIBE left"), "[subscribe, left, :1]");
    let mut leaving = cluster.patient(3);
    leaving.send(format!("MULTI\r\nPUBLISH left x\r\n{}EXEC\r\n", "INCR u:left\r\n".repeat(100)).as_bytes());
    assert_starts(&listener.reply(), "[message");
    drop(leaving);
    assert_eq!(cluster.patient(1).transaction(&["GET u:left"]), "[100]");
}

#[test]
fn each_side_of_a_partition_runs_its_own_units_and_increments_merge() {
    let cluster = Cluster::start_with_faults("");
    cluster.operate("faults cut n1 n2,n3 --for 120s");
    let (mut alone, mut majority) = (cluster.patient(1), cluster.patient(2));
    until("n1 knows that it is cut off", || alone.line("CLUSTER INFO").contains("cluster_state:fail"));
    until("n2 knows that n1 is down", || majority.line("TW.WITH WRITE all -- SET probe 1").starts_with("-NOREPLICAS"));

    let reply = alone.transaction(&["TW.WITH WRITE one -- SET half 1", "INCR half", "TW.WITH WRITE one -- INCR half"]);
    assert_starts(&reply, "[+OK, -NOREPLICAS");
    assert!(reply.ends_with("-ERR not executed, because command 2 of the transaction failed]"), "{reply}");
    assert_starts(&alone.ask(&["EVAL", "return redis.pcall('INCR', KEYS[1]) and 1", "1", "half"]), "-NOREPLICAS");
    let script = "redis.call('TW.WITH', 'WRITE', 'one', '--', 'SET', KEYS[1], 7) pcall(redis.call, 'INCR', KEYS[1])";
    assert_starts(&alone.ask(&["EVAL", script, "1", "half"]), "-INCOMPLETE the script completed 1 commands, 1 of them");

    assert_eq!(alone.line("TW.CONSISTENCY READ one WRITE one"), "+OK");
    for (resp, by) in [(&mut alone, "10"), (&mut majority, "5")] {
        let script = "return redis.call('INCRBY', KEYS[1], ARGV[1])";
        assert_eq!(resp.ask(&["EVAL", script, "1", "merged", by]), format!(":{by}"));
    }
    cluster.operate("faults heal");
    until("the increments have merged", || {
        [&mut alone, &mut majority].map(|resp| resp.line("GET merged")) == ["15"; 2]
    });
    until("the first write has spread", || majority.line("GET half") == "7");
}
