//! The commands on the bits of a string.

use std::collections::BTreeSet;

use crate::redis::harness::{Cluster, op_id};

#[test]
fn bits_are_set_counted_found_and_combined() {
    Cluster::shared().patient(1).check(&[
        ("BITPOS bit:a 0", ":0"),
        ("BITPOS bit:a 1", ":-1"),
        ("SETBIT bit:a 9 1", ":0"),
        ("EXPIREAT bit:a 4000000000", ":1"),
        ("SETBIT bit:a 9 1", ":1"),
        ("SETBIT bit:a 23 1", ":0"),
        ("EXPIRETIME bit:a", ":4000000000"),
        ("GET bit:a", "\0@\x01"),
        ("GETBIT bit:a 4294967295", ":0"),
        ("BITCOUNT bit:a -1 9223372036854775807", ":1"),
        ("BITCOUNT bit:a 9 22 BIT", ":1"),
        ("BITCOUNT bit:a 0", "-ERR syntax error"),
        ("BITPOS bit:a 1 10 -1 BIT", ":23"),
        ("BITOP NOT bit:b bit:a", ":3"),
        ("BITOP OR bit:a bit:a bit:b bit:none", ":3"),
        ("TTL bit:a", ":-1"),
        ("BITPOS bit:a 0", ":24"),
        ("BITPOS bit:a 0 0 -1", ":-1"),
        ("SET bit:short a", "+OK"),
        ("BITOP AND bit:b bit:a bit:short", ":3"),
        ("GET bit:b", "a\0\0"),
        ("BITOP XOR bit:b bit:none", ":0"),
        ("SETBIT bit:b 4294967295 1", "-ERR the value has 536870912 bytes"),
        ("SETBIT bit:b 4294967296 1", "-ERR bit offset is not an integer or out of range"),
        ("SETBIT bit:b 0 2", "-ERR bit is not an integer or out of range"),
        ("SADD bit:b x", ":1"),
        ("SETBIT bit:b 0 1", "-WRONGTYPE"),
        ("BITOP AND bit:a bit:b", "-WRONGTYPE"),
        ("BITCOUNT bit:a", ":24"),
    ]);
}

#[test]
fn fields_wrap_saturate_or_fail() {
    Cluster::shared().patient(2).check(&[
        ("BITFIELD field GET i64 3", "[:0]"),
        ("BITFIELD field SET u8 0 1 GET u64 0", "-ERR Invalid bitfield type"),
        ("BITFIELD_RO field INCRBY u8 0 1", "-ERR BITFIELD_RO only supports the GET subcommand"),
        ("BITFIELD field GET i64 #9223372036854775807", "-ERR bit offset"),
        (&format!("TW.ID {} -- BITFIELD field INCRBY u8 0 1", op_id()), "-ERR BITFIELD cannot have an operation ID"),
        ("EXISTS field", ":0"),
        ("BITFIELD field SET i5 #1 15 INCRBY i5 5 1 GET u5 5", "[:0, :-16, :16]"),
        ("BITFIELD field OVERFLOW FAIL INCRBY i5 5 -1 OVERFLOW SAT INCRBY i5 5 99", "[(nil), :15]"),
        ("BITFIELD field OVERFLOW SAT SET u5 5 -1 INCRBY u5 5 -1 INCRBY u5 5 -99", "[:15, :30, :0]"),
        ("BITFIELD field SET i64 3 9223372036854775807 INCRBY i64 3 1", "[:0, :-9223372036854775808]"),
        ("BITFIELD_RO field GET u8 0", "[:16]"),
        ("STRLEN field", ":9"),
    ]);
}

#[test]
fn concurrent_increments_through_all_nodes_lose_nothing() {
    const INCREMENT: &str = "BITFIELD histogram INCRBY u16 #3 1";
    let cluster = Cluster::shared();
    let replies = cluster.through_all_nodes(|resp| {
        let in_transaction = ["INCR histogram:calls", INCREMENT];
        let both = |_| {
            let replies = resp.transaction(&in_transaction);
            let last = replies.split_once(", ").and_then(|(_, last)| last.strip_suffix(']')).expect(&replies);
            [last.to_owned(), resp.line(INCREMENT)]
        };
        (0..10).flat_map(both).collect()
    });
    assert_eq!(BTreeSet::from_iter(replies), (1..=120).map(|sum| format!("[:{sum}]")).collect());
}
