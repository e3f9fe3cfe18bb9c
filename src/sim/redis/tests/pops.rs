//! A transaction or script that pops is one step, and its elements return if its client gets an error.

use super::cluster::{Cluster, read};
use super::{array, encode};

/// For each type that can be popped: the command that adds two elements, a pop, and a read of all elements.
const QUEUES: [(&str, &str, &str); 4] = [
    ("RPUSH @ a b", "LPOP", "LRANGE @ 0 -1"),
    ("RPUSH @ a b", "RPOP", "LRANGE @ 0 -1"),
    ("ZADD @ 1 a 2 b", "ZPOPMIN", "ZRANGE @ 0 -1"),
    ("SADD @ a b", "SPOP", "SMEMBERS @"),
];

/// Returns a script and a transaction that each pop `queue` twice, and count that in another key.
fn units(pop: &str, queue: &str) -> [String; 2] {
    let call = format!("redis.call('{pop}', KEYS[1])");
    let script = format!("{call} {call} return redis.call('INCR', KEYS[2])");
    let transaction = format!("MULTI\n{pop} {queue}\n{pop} {queue}\nINCR {queue}taken\nEXEC");
    [array(&["EVAL", &script, "2", queue, &format!("{queue}taken")]), encode(&transaction)]
}

/// Returns a cluster with a full queue whose first owner is the node 1, and that queue.
fn cluster_with(fill: &str) -> (Cluster, String) {
    let mut cluster = Cluster::start();
    let queue = format!("{{{}}}", cluster.key_at(1));
    assert_eq!(cluster.exchange_slowly(&encode(&fill.replace('@', &queue))), ":2\r\n");
    (cluster, queue)
}

#[test]
fn a_unit_that_pops_is_whole_or_absent_whenever_its_driver_dies() {
    for (fill, pop, all) in QUEUES {
        for form in 0..2 {
            let mut outcomes = [0, 5_000, 9_000, 13_000, 17_000, 21_000].map(|lifetime_us| {
                let (mut cluster, queue) = cluster_with(fill);
                cluster.delays_us = [[2_000; 3]; 3];
                let _connection = cluster.submit(2, &units(pop, &queue)[form]);
                cluster.rest(lifetime_us);
                cluster.kill(2);
                cluster.rest(3_000_000);
                cluster.exchange_slowly(&encode(&format!("{all}\nEXISTS @taken").replace('@', &queue)))
            });
            outcomes.sort();
            let distinct = Vec::from_iter(outcomes.chunk_by(PartialEq::eq).map(|equal| equal[0].clone()));
            assert_eq!(distinct, ["*0\r\n:1\r\n".to_owned(), encode("a b") + ":0\r\n"], "{pop} in form {form}");
        }
    }
}

#[test]
fn the_elements_of_a_script_return_in_their_order_if_the_owner_dies_with_the_reply() {
    for (fill, pop, all) in QUEUES {
        let (mut cluster, queue) = cluster_with(fill);
        let output = cluster.exchange_while_owner_dies(&queue, &units(pop, &queue)[0], true);
        assert!(output.starts_with("-INCOMPLETE"), "{pop}: {output}");
        cluster.rest(20_000_000);
        assert_eq!(cluster.exchange_slowly(&encode(&all.replace('@', &queue))), encode("a b"), "{pop}");
    }
}

#[test]
fn a_transaction_delivers_or_returns_its_elements_if_the_owner_dies_with_the_reply() {
    for (fill, pop, all) in QUEUES {
        for (other_key, are_delivered) in [("\nINCR @taken", true), ("", false)] {
            let (mut cluster, queue) = cluster_with(fill);
            let input = encode(&format!("MULTI\n{pop} @\n{pop} @{other_key}\nEXEC").replace('@', &queue));
            let output = cluster.exchange_while_owner_dies(&queue, &input, true);
            assert_eq!(["\na\r", "\nb\r"].map(|it| output.contains(it)), [are_delivered; 2], "{pop}: {output}");
            cluster.rest(20_000_000);
            let left = if are_delivered { "*0\r\n".into() } else { encode("a b") };
            assert_eq!(cluster.exchange_slowly(&encode(&all.replace('@', &queue))), left, "{pop}: {output}");
        }
    }
}

#[test]
fn a_pop_whose_outcome_stays_unknown_does_not_keep_the_element_of_another() {
    let (mut cluster, queue) = cluster_with("RPUSH @ a b");
    // No owner records the second pop, which finds nothing. Its repetition must not take `c` while the first owner is away.
    let input = encode(&format!("MULTI\nLPOP {queue} 2\nLPOP {queue}\nEXEC\nRPUSH {queue} c"));
    let output = cluster.exchange_while_owner_dies(&queue, &input, true);
    cluster.rest(20_000_000);
    assert_eq!(cluster.exchange_slowly(&encode(&format!("LRANGE {queue} 0 -1"))), encode("a b c"), "{output}");
}

#[test]
fn the_elements_return_after_a_cut_that_has_kept_the_pop_at_its_owner() {
    for (fill, pop, all) in QUEUES {
        for form in 0..2 {
            let (mut cluster, queue) = cluster_with(fill);
            cluster.mute_at_next_write(1);
            let mut connection = cluster.submit(0, &units(pop, &queue)[form]);
            cluster.rest(10_000_000);
            let output = read(&mut connection);
            assert!(output.contains("\n-") || output.starts_with('-'), "{pop} in form {form}: {output}");
            cluster.revive(1);
            cluster.rest(30_000_000);
            let left = cluster.exchange_slowly(&encode(&all.replace('@', &queue)));
            assert_eq!(left, encode("a b"), "{pop} in form {form}: {output}");
        }
    }
}
