//! `RENAME`, `COPY`, `MOVE`, `SMOVE` and `SETRANGE`.

use crate::redis::harness::Cluster;
use crate::redis::tables::WRONG_TYPE;

#[test]
fn rename_and_copy_keep_the_type_and_the_expiry() {
    Cluster::shared().check_table(&[
        ("RENAME %a %b", "(error) ERR no such key"),
        ("COPY %a %b", "(integer) 0"),
        ("SET %a 1 EX 1000", "OK"),
        ("SADD %b old", "(integer) 1"),
        ("RENAMENX %a %b", "(integer) 0"),
        ("COPY %a %b", "(integer) 0"),
        ("COPY %a %a", "(error) ERR source and destination objects are the same"),
        ("RENAME %a %a", "OK"),
        ("RENAME %a %b", "OK"),
        ("MGET %a %b", "list: (nil) 1"),
        ("TTL %b", "about 1000"),
        ("HSET %a f 1 g 2", "(integer) 2"),
        ("RENAME %a %b", "OK"),
        ("HINCRBY %b f 4", "(integer) 5"),
        ("TTL %b", "(integer) -1"),
        ("SADD %a x y", "(integer) 2"),
        ("EXPIRE %a 1000", "(integer) 1"),
        ("COPY %a %b REPLACE", "(integer) 1"),
        ("RENAMENX %a %c", "(integer) 1"),
        ("SINTER %b %c", "any: x y"),
        ("TTL %c", "about 1000"),
        ("SADD %a z", "(integer) 1"),
        ("TTL %a", "(integer) -1"),
        ("ZADD %z 1.5 x -inf y", "(integer) 2"),
        ("RENAME %z %a", "OK"),
        ("ZRANGE %a 0 -1 WITHSCORES", "list: y -inf x 1.5"),
        ("PFADD %p x y z", "(integer) 1"),
        ("RENAME %p %a", "OK"),
        ("PFCOUNT %a", "(integer) 3"),
        ("EXISTS %z %p", "(integer) 0"),
        ("TW.FLAG %f ON", "(integer) 0"),
        ("RENAME %f %a", "OK"),
        ("TW.FLAG %a", "(integer) 1"),
        ("MOVE %a 2", "(integer) 1"),
        ("SELECT 2", "OK"),
        ("COPY %a %d DB 0", "(integer) 1"),
        ("SELECT 0", "OK"),
        ("EXISTS %a %d", "(integer) 1"),
    ]);
}

#[test]
fn a_command_that_removes_its_source_refuses_an_operation_id() {
    let cluster = Cluster::shared();
    for command in ["RENAME a b", "MOVE a 1", "FLUSHDB"] {
        let reply = cluster.resp(1).line(&format!("TW.ID {} -- {command}", ::tidewater::Client::new_op_id()));
        assert!(reply.contains("cannot have an operation ID"), "{reply}");
    }
}

#[test]
fn of_overlapping_renames_one_moves_the_whole_value() {
    let cluster = Cluster::shared();
    let mut connections = [1, 2, 3].map(|number| cluster.resp(number));
    for from in (0..1_500).step_by(500) {
        let fields: String = (from..from + 500).map(|at| format!(" {at} v")).collect();
        assert_eq!(connections[0].line(&format!("HSET overlap:from{fields}")), ":500");
    }
    for resp in &mut connections {
        resp.send(b"TW.WITH TIMEOUT 20000 -- RENAME overlap:from overlap:to\r\n");
    }
    let replies: Vec<String> = connections.iter_mut().map(|resp| resp.reply()).collect();
    assert_eq!(replies.iter().filter(|reply| *reply == "+OK").count(), 1, "{replies:?}");
    assert_eq!(connections[1].line("HLEN overlap:to"), ":1500");
}

#[test]
fn smove_and_setrange() {
    Cluster::shared().check_table(&[
        ("SETRANGE %s 5 \"\"", "(integer) 0"),
        ("EXISTS %s", "(integer) 0"),
        ("SETRANGE %s 2 ab", "(integer) 4"),
        ("EXPIRE %s 1000", "(integer) 1"),
        ("SETRANGE %s 1 x", "(integer) 4"),
        ("GET %s", "\"\\x00xab\""),
        ("TTL %s", "about 1000"),
        ("SETRANGE %s -1 x", "(error) ERR offset is out of range"),
        ("SETRANGE %s 9223372036854775807 x", "starts: (error) ERR the value has"),
        ("SMOVE %a %s x", "(integer) 0"),
        ("SADD %a x y", "(integer) 2"),
        ("SETRANGE %a 0 x", WRONG_TYPE),
        ("SMOVE %a %s x", WRONG_TYPE),
        ("SMOVE %a %a x", "(integer) 1"),
        ("SMOVE %a %b z", "(integer) 0"),
        ("SMOVE %a %b x", "(integer) 1"),
        ("SMEMBERS %a", "list: y"),
        ("SMEMBERS %b", "list: x"),
    ]);
}

#[test]
fn a_collection_of_several_pages_is_renamed_whole() {
    let cluster = Cluster::shared();
    let mut resp = cluster.resp(1);
    for (add, count) in [("HSET", "HLEN"), ("ZADD", "ZCARD"), ("SADD", "SCARD")] {
        for from in (0..2_500).step_by(500) {
            let entries: String = (from..from + 500).map(|at| format!(" {at} {at}")).collect();
            assert_eq!(resp.line(&format!("{add} pages:from{entries}")), ":500");
        }
        assert_eq!(resp.line("RENAME pages:from pages:to"), "+OK");
        assert_eq!([resp.line(&format!("{count} pages:to")), resp.line("EXISTS pages:from")], [":2500", ":0"]);
    }
}

#[test]
fn a_list_of_several_pages_keeps_its_order_and_duplicates() {
    let elements: Vec<String> = (0..1_200).map(|at| (at % 7).to_string()).collect();
    let all = format!("[{}]", elements.join(", "));
    Cluster::shared().patient(1).check(&[
        (&format!("RPUSH copied:a {}", elements.join(" ")), ":1200"),
        ("EXPIREAT copied:a 4000000000", ":1"),
        ("RPUSH copied:b old", ":1"),
        ("COPY copied:a copied:b REPLACE", ":1"),
        ("RENAME copied:b copied:c", "+OK"),
        ("LRANGE copied:c 0 -1", &all),
        ("EXPIRETIME copied:c", ":4000000000"),
        ("EXISTS copied:b", ":0"),
        ("LLEN copied:a", ":1200"),
    ]);
}

#[test]
fn a_declined_command_sends_only_its_reads_if_they_meet_its_level() {
    let cluster = Cluster::shared();
    let mut resp = cluster.patient(1);
    for (options, requests) in [("WRITE quorum", 2), ("WRITE all", 4), ("DURABLE quorum", 4)] {
        resp.check(&[(&format!("TW.WITH READ quorum {options} -- COPY declined:a declined:b"), ":0")]);
        assert_eq!(resp.receipt_entry("requests"), Some(requests), "{options}");
    }
}
