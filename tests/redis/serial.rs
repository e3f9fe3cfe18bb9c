//! Serial commands, transactions and scripts, by request and by policy.

use crate::redis::harness::{Cluster, Resp, assert_starts, op_id, until};

const TRANSFER: &str = "local n = redis.call('DECR', KEYS[1]) redis.call('SET', KEYS[2], 0 - n) return n";
const ROLLED_BACK: &str = "(rolled back: nothing was applied)";

fn serial(cluster: &Cluster, number: u16) -> Resp {
    cluster.patient(number).after("TW.CONSISTENCY SERIAL yes")
}

fn add_policy(cluster: &Cluster) {
    cluster.operate("policy add --prefix safe: --serial");
}

#[test]
fn serial_commands_compare_and_set_and_report_their_position() {
    let cluster = Cluster::shared();
    let resp = &mut serial(&cluster, 1);
    resp.check(&[("SET cas v IFEQ old", "(nil)"), ("SET cas old", "+OK")]);
    let first = resp.receipt_entry("position").expect("a position");
    resp.check(&[
        ("SET cas new IFEQ other", "(nil)"),
        ("SET cas new IFEQ other GET", "old"),
        ("SET cas IFEQ EX 900 IFEQ old", "+OK"),
        ("SET cas NX IFEQ IFEQ GET", "IFEQ"),
        ("SET cas v NX IFEQ old", "-ERR syntax error, IFEQ cannot"),
        ("SET cas v IFEQ", "-ERR syntax error"),
        ("TW.WITH SERIAL auto -- SET cas v IFEQ NX", "-ERR IFEQ needs"),
        ("GET cas", "NX"),
    ]);
    assert!(resp.receipt_entry("position") > Some(first));
    resp.check(&[("TW.WITH SERIAL auto -- GET cas:other", "(nil)")]);
    assert_eq!(resp.receipt_entry("position"), None);
    resp.check(&[("DEL cas", ":1"), ("WAIT 2 20000", ":2")]);
}

#[test]
fn pipelined_increments_through_all_nodes_never_repeat() {
    let mut ids = Cluster::shared().through_all_nodes(|resp| {
        resp.send("TW.WITH SERIAL yes -- INCR serial:id\r\n".repeat(10).as_bytes());
        (0..10).map(|_| resp.reply()).collect()
    });
    ids.sort_by_key(|id| id[1..].parse::<u32>().ok());
    assert_eq!(ids, (1..=60).map(|id| format!(":{id}")).collect::<Vec<_>>());
}

#[test]
fn a_command_of_several_requests_is_serial_within_one_slot() {
    let cluster = Cluster::shared();
    let resp = &mut serial(&cluster, 2);
    for row in [
        ("MSETNX {m}a 1 {m}b 2", ":1"),
        ("MSETNX {m}b 3 {m}c 3", ":0"),
        ("RENAME {m}a {m}d", "+OK"),
        ("RENAME {m}a {m}d", "-ERR no such key"),
        ("SETRANGE {m}d 1 x", ":2"),
        ("COPY {m}d {m}e", ":1"),
        ("MOVE {m}d 7", ":1"),
        ("MGET {m}a {m}b {m}c {m}d {m}e", "[(nil), 2, (nil), (nil), 1x]"),
        ("SADD {m}s x y", ":2"),
        ("SMOVE {m}s {m}t x", ":1"),
        ("SUNIONSTORE {m}e {m}s {m}t", ":2"),
        ("SMEMBERS {m}e", "[x, y]"),
        ("DEL {m}b {m}c {m}e", ":2"),
    ] {
        resp.check(&[row]);
        assert!(resp.receipt_entry("position").is_some(), "{row:?}");
    }
    resp.check(&[("MSET {m}a 1 {n}a 1", "-CROSSSLOT"), ("MGET {m}a {n}a", "-CROSSSLOT"), ("EXISTS {m}a", ":0")]);

    // The hash is larger than a page.
    for field in ["a", "b", "c"] {
        assert_eq!(resp.ask(&["HSET", "{m}h", field, &"v".repeat(600 << 10)]), ":1");
    }
    resp.check(&[("HKEYS {m}h", "[a, b, c]")]);
    assert!(resp.receipt_entry("requests") > Some(1), "one unit has read all pages");
}

#[test]
fn no_client_sees_half_of_a_unit() {
    let cluster = Cluster::shared();
    let seen = cluster.through_all_nodes(|resp| {
        resp.check(&[("TW.CONSISTENCY SERIAL yes", "+OK")]);
        let round = |_| {
            assert_starts(&resp.ask(&["EVAL", TRANSFER, "2", "{h}a", "{h}b"]), ":-");
            [resp.transaction(&["DECR {h}a", "INCR {h}b"]).replace(':', ""), resp.line("MGET {h}a {h}b")]
        };
        (0..4).flat_map(round).collect()
    });
    for pair in seen {
        assert!((1..=48).any(|moved| pair == format!("[-{moved}, {moved}]")), "{pair}");
    }
    serial(&cluster, 3).check(&[("MGET {h}a {h}b", "[-48, 48]")]);
}

#[test]
fn pipelined_scripts_in_one_slot_do_not_block_each_other() {
    let cluster = Cluster::shared();
    let resp = &mut serial(&cluster, 1);
    let script = |at| format!("EVAL \"return redis.call('INCR', KEYS[1])\" 1 {{p}}{at}\r\n");
    let others: String = (1..12).map(script).collect();
    resp.send(format!("MULTI\r\n{}EXEC\r\n{others}", script(0)).as_bytes());
    assert_eq!([resp.reply(), resp.reply(), resp.reply()], ["+OK", "+QUEUED", "[:1]"]);
    (1..12).for_each(|_| assert_eq!(resp.reply(), ":1"));
}

#[test]
fn exec_runs_only_if_no_watched_key_has_changed() {
    let cluster = Cluster::shared();
    let (resp, other) = (&mut cluster.patient(1), &mut serial(&cluster, 2));
    for (changes, then, ran) in [
        (&["SET {w}other 1"][..], "PING", true),
        (&["SET {w}k 1", "DEL {w}k"], "PING", false),
        (&["SET {w}k 1"], "TW.WITH SERIAL yes -- WATCH {w}k", false),
        (&["SET {w}k 1"], "NOSUCH", false),
        (&["SET {w}k 1"], "EXEC", false),
        (&["SET {w}k 1"], "UNWATCH", true),
    ] {
        resp.check(&[("TW.WITH SERIAL yes -- WATCH {w}k", "+OK")]);
        resp.line("GET {w}k");
        assert!(resp.receipt_entry("position").is_some(), "a read of a watched key is serial");
        changes.iter().for_each(|change| assert!(!other.line(change).starts_with('-')));
        resp.line(then);
        assert_eq!(resp.transaction(&["SET {w}out 1"]), if ran { "[+OK]" } else { "(nil)" }, "{changes:?}, {then}");
    }
    other.check(&[("WATCH {w}k {v}k", "-CROSSSLOT"), ("WATCH {w}k", "+OK")]);
    assert_starts(&other.transaction(&["SET {w}k 1"]), "-EXECABORT");
    other.check(&[("WATCH {w}k", "+OK")]);
    assert_starts(&other.transaction(&["SET {v}k 1"]), "-CROSSSLOT");
    other.check(&[("WATCH {w}k", "+OK"), ("DEL {w}k", ":1"), ("MULTI", "+OK"), ("DISCARD", "+OK")]);
    assert_eq!(other.transaction(&["GET {v}k"]), "[(nil)]");
}

#[test]
fn a_serial_transaction_keeps_the_options_of_its_commands() {
    let cluster = Cluster::shared();
    let resp = &mut cluster.patient(3);
    for (multi, exec) in [("TW.WITH SERIAL yes -- MULTI", "EXEC"), ("MULTI", "TW.WITH SERIAL yes -- EXEC")] {
        resp.check(&[
            (multi, "+OK"),
            ("SET {o}a 1", "+QUEUED"),
            ("SET {o}a 2 IFEQ 1", "+QUEUED"),
            (exec, "[+OK, +OK]"),
        ]);
    }
    let once = format!("TW.WITH SERIAL yes WRITE all -- TW.ID {} -- INCR {{o}}n", op_id());
    for _ in 0..2 {
        assert_eq!(resp.transaction(&[&once, "GET {o}n"]), "[:1, 1]");
        assert_eq!(resp.receipt_entry("needed"), Some(3));
    }
    let resp = &mut serial(&cluster, 3);
    for (second, start) in [
        ("TW.WITH WRITE all -- INCR {o}n", "-ERR the writes of a serial transaction"),
        ("TW.WITH SERIAL no -- GET {o}n", "-EXECABORT"),
        ("TW.WITH SERIAL auto -- DBSIZE", "-EXECABORT"),
    ] {
        assert_starts(&resp.transaction(&["INCR {o}n", second]), start);
    }
    let reply = resp.transaction(&["SADD {o}n m", "INCR {o}n"]);
    assert!(reply.starts_with("[-WRONGTYPE") && reply.ends_with(", :2]"), "{reply}");
}

fn check_policy_across_slots(resp: &mut Resp) {
    let script = "for _, key in ipairs(ARGV) do redis.call('INCR', key) end return 1";
    let id = resp.ask(&["SCRIPT", "LOAD", script]);
    for (arguments, start) in [
        ("0 safe:{c}n {c}m", ":1"),
        ("1 safe:{c}declared safe:{c}n", ":1"),
        ("1 safe:{c}n safe:{c}n elsewhere", "-CROSSSLOT"),
        ("2 safe:{c}n elsewhere", "-CROSSSLOT"),
        ("1 elsewhere safe:{c}n", "-CROSSSLOT"),
    ] {
        resp.check(&[(&format!("EVALSHA {id} {arguments}"), start)]);
        assert!(start != ":1" || resp.receipt_entry("position").is_some(), "{arguments}");
    }
    let commands = ["INCR safe:queue", "INCR safe:{c}n", "INCR elsewhere"];
    resp.check(&[("WATCH safe:{c}n", "+OK"), ("INCR safe:{c}n", ":3")]);
    assert_eq!(resp.transaction(&commands), "(nil)");
    resp.check(&[("WATCH safe:{c}n", "+OK")]);
    assert_eq!(resp.transaction(&commands), "[:1, :4, :1]");
}

#[test]
fn a_policy_makes_unmodified_clients_serial() {
    let cluster = Cluster::start("");
    add_policy(&cluster);
    assert_eq!(cluster.python("serial.py", &[]), "15 -15 15\n");
    let resp = &mut cluster.patient(1);
    for (command, start, has_position) in [
        ("INCR safe:n", ":1", true),
        ("TW.WITH MAXAGE 500 -- GET safe:n", "1", true),
        ("TW.WITH SESSION new -- MSET safe:{s}a 1 safe:{s}b 2", "[+OK, ", true),
        ("MSET safe:{s}a 1 {s}b 2", "+OK", true),
        ("MSET safe:a 1 safe:b 2", "+OK", false),
        ("TW.WITH SERIAL no -- GET safe:none", "(nil)", false),
        ("INCR plain", ":1", false),
    ] {
        resp.check(&[(command, start)]);
        assert_eq!(resp.receipt_entry("position").is_some(), has_position, "{command}");
    }
    resp.check(&[("TW.WITH SERIAL no -- INCR safe:n", "-ERR SERIAL no"), ("RENAME plain safe:n", "-CROSSSLOT")]);
    assert_eq!(resp.transaction(&["INCR safe:n", "INCR plain"]), "[:2, :2]");
    resp.check(&[("TW.CONSISTENCY SERIAL no", "+OK"), ("INCR safe:n", ":3"), ("TW.CONSISTENCY SERIAL auto", "+OK")]);
    check_policy_across_slots(resp);

    resp.check(&[("ACL SETUSER ada on >secret ~safe:{s}a %R~safe:{s}b %W~safe:{s}c +@read +@write", "+OK")]);
    until("the user exists", || resp.line("AUTH ada secret") == "+OK");
    assert_starts(&resp.ask(&["EVAL", "return 1", "2", "safe:{s}a", "safe:{s}hidden"]), "-NOPERM");
    assert_starts(&resp.ask(&["EVAL", "redis.call('DEL', KEYS[2])", "2", "safe:{s}a", "safe:{s}b"]), "-NOPERM");
    let caught = "redis.call('DEL', KEYS[1]) redis.pcall('DEL', KEYS[2])";
    assert!(resp.ask(&["EVAL", caught, "2", "safe:{s}a", "safe:{s}b"]).ends_with(ROLLED_BACK));
    for refused in ["WATCH safe:{s}a safe:{s}hidden", "SET safe:{s}c 1 IFEQ guess", "MSETNX safe:{s}a 1 safe:{s}b 1"] {
        resp.check(&[(refused, "-NOPERM")]);
    }
    resp.check(&[("MGET safe:{s}a safe:{s}b", "[1, 2]"), ("UNWATCH", "+OK"), ("WATCH safe:{s}c", "+OK")]);
    assert_eq!(resp.transaction(&["SET safe:{s}c abc", "STRLEN safe:{s}c"]), "[+OK, :3]");
}

#[test]
fn a_reused_id_or_a_missing_script_rolls_a_transaction_back() {
    let cluster = Cluster::shared();
    let (resp, exec) = (&mut serial(&cluster, 1), format!("TW.ID {} -- EXEC", op_id()));
    resp.check(&[("MULTI", "+OK"), ("INCR {whole}other", "+QUEUED"), (&exec, "[:1]")]);
    resp.check(&[("MULTI", "+OK"), ("DECR {whole}from", "+QUEUED"), ("INCR {whole}to", "+QUEUED")]);
    let reply = resp.line(&exec);
    assert!(reply.starts_with("-ERR the operation ID belongs") && reply.ends_with(ROLLED_BACK), "{reply}");
    let reply = resp.transaction(&["DECR {whole}from", &format!("EVALSHA {} 1 {{whole}}to", "5".repeat(40))]);
    assert!(reply.starts_with("-NOSCRIPT") && reply.ends_with(ROLLED_BACK), "{reply}");
    resp.check(&[("EXISTS {whole}from {whole}to", ":0")]);
}

#[test]
fn a_transaction_refuses_an_id_if_its_retry_could_compute_another_write() {
    let cluster = Cluster::shared();
    serial(&cluster, 1).check(&[("SET {again}b text", "+OK"), ("SADD {again}a kept", ":1")]);
    for resp in &mut [serial(&cluster, 1), cluster.patient(1)] {
        for command in ["SUNIONSTORE {again}a {again}b", "SMOVE {again}a {again}b kept", "PFMERGE {again}c {again}b"] {
            resp.check(&[("MULTI", "+OK"), (command, "+QUEUED"), ("DEL {again}b", "+QUEUED")]);
            let reply = resp.line(&format!("TW.ID {} -- EXEC", op_id()));
            assert!(reply.starts_with("-EXECABORT") && reply.contains("cannot share an operation ID"), "{reply}");
        }
        resp.check(&[("EXISTS {again}a {again}b", ":2")]);
    }
}

#[test]
fn a_unit_is_whole_or_absent_if_its_user_loses_a_right() {
    let cluster = Cluster::start("");
    let admin = &mut serial(&cluster, 1);
    let script = "redis.call('DECR', KEYS[1]) for _ = 1, 2000 do redis.pcall('GET', KEYS[1]) end \
                  return redis.pcall('INCR', KEYS[2])";
    let commands = [&["DECR {r}from"][..], &["GET {r}from"; 2_000], &["INCR {r}to"]].concat();
    for (change, is_script) in [("resetkeys ~{r}from", false), ("resetkeys ~{r}from", true), ("off", true)] {
        admin.check(&[("ACL SETUSER ada on >secret ~* +@all", "+OK"), ("MSET {r}from 1 {r}to 0", "+OK")]);
        let mut user = serial(&cluster, 1);
        until("the user has all rights", || user.line("AUTH ada secret") == "+OK" && user.line("GET {r}to") == "0");
        std::thread::scope(|threads| {
            let unit = threads.spawn(|| match is_script {
                true => user.ask(&["EVAL", script, "2", "{r}from", "{r}to"]),
                false => user.transaction(&commands),
            });
            // The pause aims the change at the middle of the unit. The result must hold wherever it falls.
            std::thread::sleep(std::time::Duration::from_millis(40));
            admin.check(&[(&format!("ACL SETUSER ada {change}"), "+OK")]);
            let reply = unit.join().unwrap();
            let expected = if reply.starts_with([':', '[']) { "[0, 1]" } else { "[1, 0]" };
            assert_eq!(admin.line("MGET {r}from {r}to"), expected, "{change}");
        });
    }
}

#[test]
fn a_failed_unit_leaves_no_write_and_no_message() {
    let cluster = Cluster::start_with_faults("script_memory = \"2MiB\"");
    // A cut-off node keeps only the subscribers whose consistency level it can meet.
    let (resp, mut listener) = (&mut serial(&cluster, 1), cluster.resp(1).after("TW.CONSISTENCY READ one WRITE one"));
    listener.check(&[("PSUBSCRIBE news*", "[psubscribe")]);
    let script = "redis.call('SET', KEYS[1], ARGV[1]) local receivers = redis.call('PUBLISH', 'news', ARGV[1]) \
                  redis.call('SET', KEYS[2], #string.rep('x', ARGV[1])) return receivers";
    assert_eq!(resp.ask(&["EVAL", script, "2", "{f}a", "{f}b", "1"]), ":1");
    let reply = resp.ask(&["EVAL", script, "2", "{f}a", "{f}b", "3000000"]);
    assert!(reply.starts_with("-ERR the script needs over") && reply.ends_with(ROLLED_BACK), "{reply}");
    assert_eq!(resp.transaction(&["PUBLISH news 2", "MGET {f}a {f}b"]), "[:1, [1, 1]]");

    cluster.operate("faults cut n1 n2,n3 --for 120s");
    until("n1 knows that it is cut off", || resp.line("CLUSTER INFO").contains("cluster_state:fail"));
    let reply = resp.transaction(&["PUBLISH news lost", "INCR {f}a", "INCR {f}b"]);
    assert!(reply.starts_with("-NOREPLICAS") && reply.ends_with(ROLLED_BACK), "{reply}");
    assert_eq!(resp.receipt_entry("position"), None);
    resp.check(&[("WATCH {f}a", "-NOREPLICAS")]);
    assert_eq!(resp.transaction(&["PUBLISH news unguarded"]), "(nil)");
    resp.check(&[("PUBLISH news 3", ":1")]);
    (1..=3).for_each(|payload| assert_eq!(listener.reply(), format!("[pmessage, news*, news, {payload}]")));
    let majority = &mut serial(&cluster, 2);
    until("the majority answers", || majority.line("MGET {f}a {f}b") == "[1, 1]");
}
