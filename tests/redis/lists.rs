//! List commands that do not block.

use crate::redis::harness::{Cluster, assert_starts, op_id};

#[test]
fn list_commands_reply_as_redis_does() {
    Cluster::shared().check_table(&[
        ("LPUSHX %l a", "(integer) 0"),
        ("LPOP %l 0", "(nil)"),
        ("LSET %l 0 a", "(error) ERR no such key"),
        ("LINDEX %l x", "(nil)"),
        ("RPUSH %l c a d", "(integer) 3"),
        ("LPUSH %l b a", "(integer) 5"),
        ("LRANGE %l 0 -1", "list: a b c a d"),
        ("TYPE %l", "list"),
        ("OBJECT ENCODING %l", "\"quicklist\""),
        ("LINDEX %l -1", "\"d\""),
        ("LPOS %l a RANK -1", "(integer) 3"),
        ("LPOS %l a COUNT 0", "list: (integer)0 (integer)3"),
        ("LPOS %l d MAXLEN 2", "(nil)"),
        ("LPOS %l a RANK 0", "starts: (error) ERR RANK can't be zero"),
        ("LINSERT %l AFTER c x", "(integer) 6"),
        ("LINSERT %l NEAR c x", "(error) ERR syntax error"),
        ("LSET %l 1 y", "OK"),
        ("LSET %l 9 y", "(error) ERR index out of range"),
        ("LREM %l -1 a", "(integer) 1"),
        ("LTRIM %l 1 -1", "OK"),
        ("RPOPLPUSH %l %l", "\"d\""),
        ("SET %s 1", "OK"),
        ("LMOVE %l %s LEFT LEFT", "starts: (error) WRONGTYPE"),
        ("LMOVE %l %m LEFT RIGHT", "\"d\""),
        ("LMOVE %none %m LEFT RIGHT", "(nil)"),
        ("LPOP %l 0", "list:"),
        ("LPOP %l -1", "(error) ERR value is out of range, must be positive"),
        ("RPOP %l 9", "list: x c y"),
        ("EXISTS %l", "(integer) 0"),
        ("LMPOP 2 %l %m LEFT COUNT 2", "1) \"%m\"\n2) 1) \"d\""),
        ("LMPOP 3 %l %m LEFT", "(error) ERR syntax error"),
        ("LLEN %s", "starts: (error) WRONGTYPE"),
    ]);
}

#[test]
fn introspection_knows_lists_and_counted_keys() {
    let cluster = Cluster::shared();
    let mut resp = cluster.patient(1);
    resp.check(&[
        ("COMMAND GETKEYS BLPOP a b 0", "[a, b]"),
        ("COMMAND GETKEYS BLMPOP 0 2 a b LEFT", "[a, b]"),
        ("COMMAND GETKEYS ZINTERSTORE d 2 a b WEIGHTS 1 2", "[d, a, b]"),
        ("COMMAND INFO blpop", "[[blpop, :-3, [+write, +blocking], :1, :-2, :1, [+@list, +@write, +@slow, +@blocking]"),
        ("TW.WITH WRITE all -- RPUSH typed:list a", ":1"),
        ("TW.WITH WRITE all -- HSET typed:hash a 1", ":1"),
    ]);
    let (mut cursor, mut found) = ("0".to_owned(), String::new());
    loop {
        let page = resp.line(&format!("SCAN {cursor} MATCH typed:* COUNT 10000 TYPE list"));
        let (next, keys) = page[1..].split_once(", ").expect("a page");
        found.push_str(keys.trim_matches(['[', ']']));
        cursor = next.to_owned();
        if cursor == "0" {
            break;
        }
    }
    assert_eq!(found, "typed:list");
    assert_starts(&resp.line(&format!("TW.ID {} -- RPOPLPUSH typed:list b", op_id())), "-ERR TW.ID cannot cover");
}

#[test]
fn an_empty_pop_does_not_make_the_error_of_the_next_key_uncertain() {
    Cluster::shared().patient(1).check(&[
        ("SET popped:text a", "+OK"),
        (&format!("TW.ID {} -- LMPOP 2 popped:none popped:text LEFT", op_id()), "-WRONGTYPE"),
        (&format!("TW.ID {} -- ZMPOP 2 popped:none popped:text MIN", op_id()), "-WRONGTYPE"),
    ]);
}

#[test]
fn concurrent_moves_give_each_element_to_one_client() {
    let cluster = Cluster::shared();
    let elements: Vec<String> = (10..40).map(|number| number.to_string()).collect();
    for (prefix, from, to) in [("", "moved:from", "moved:to"), ("TW.WITH SERIAL yes -- ", "{moved}a", "{moved}b")] {
        assert_eq!(cluster.patient(1).line(&format!("{prefix}RPUSH {from} {}", elements.join(" "))), ":30");
        let command = format!("{prefix}LMOVE {from} {to} LEFT RIGHT");
        let mut moved = cluster.through_all_nodes(|resp| (0..5).map(|_| resp.line(&command)).collect());
        moved.sort();
        assert_eq!(moved, elements);
        assert_eq!(cluster.patient(2).line(&format!("{prefix}LRANGE {to} 0 -1")), format!("[{}]", elements.join(", ")));
    }
}

#[test]
fn a_range_that_exceeds_one_message_is_read_in_pages() {
    let cluster = Cluster::shared();
    let mut resp = cluster.patient(1);
    let elements: Vec<String> = ('a'..='k').map(|letter| letter.to_string().repeat(1 << 20)).collect();
    elements.iter().for_each(|element| assert_starts(&resp.ask(&["RPUSH", "long:list", element]), ":"));
    assert!(resp.line("LRANGE long:list 1 -2") == format!("[{}]", elements[1..10].join(", ")));
    let mut producer = cluster.patient(2);
    let pushes = std::thread::spawn(move || (0..300).for_each(|_| drop(producer.line("LPUSH long:list new"))));
    for _ in 0..4 {
        assert!(resp.line("LRANGE long:list 0 -1").ends_with("k]"), "a push at the head hid the tail");
    }
    pushes.join().expect("the pushes finish");
}

#[test]
fn a_list_that_is_too_long_for_one_request_is_searched_and_trimmed() {
    let cluster = Cluster::start("");
    let mut resp = cluster.patient(1);
    for first in (0..102_000).step_by(2_000) {
        let values: Vec<String> = (first..first + 2_000).map(|number| number.to_string()).collect();
        assert_starts(&resp.line(&format!("RPUSH log {}", values.join(" "))), ":");
    }
    resp.check(&[
        ("LREM log 1 5000", ":1"),
        ("TW.WITH SERIAL yes -- LTRIM log 0 9", "-ERR"),
        ("LTRIM log 100500 100502", "+OK"),
        ("LRANGE log 0 -1", "[100501, 100502, 100503]"),
    ]);
}
