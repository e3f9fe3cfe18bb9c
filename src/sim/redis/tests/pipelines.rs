//! A pipeline's writes to one key share their round trips, and each takes effect once and in order.

use super::cluster::Cluster;
use super::{bulk, encode};

/// Returns the commands that `write` makes of the numbers from 1 to `count`.
fn pipeline(count: usize, write: impl Fn(usize) -> String) -> String {
    encode(&Vec::from_iter((1..=count).map(write)).join("\n"))
}

#[test]
fn the_writes_to_one_key_take_a_request_per_batch_through_any_owner() {
    let mut cluster = Cluster::start();
    let (ascending, ones) = (String::from_iter((1..=200).map(|it| format!(":{it}\r\n"))), ":1\r\n".repeat(200));
    let ids = String::from_iter((1..=200).map(|it| bulk(&format!("{it}-1"))));
    for (name, arguments, replies) in [
        ("RPUSH", "#", &ascending),
        ("APPEND", "x", &ascending),
        ("SADD", "#", &ones),
        ("HSET", "# v", &ones),
        ("ZADD", "1 #", &ones),
        ("XADD", "#-1 f v", &ids),
    ] {
        for owner in [0, 1] {
            let key = format!("{{{}}}{name}", cluster.key_at(owner));
            let input = pipeline(200, |number| format!("{name} {key} {}", arguments.replace('#', &number.to_string())));
            let (outputs, counts) = cluster.exchange(&mut [cluster.connect()], &[input]);
            assert_eq!(&outputs[0], replies, "{name}");
            assert!(counts.requests <= 20, "{} requests for {name} at {owner}", counts.requests);
        }
    }
}

#[test]
fn each_write_of_a_batch_gets_its_own_error() {
    let mut cluster = Cluster::start();
    let key = cluster.key_at(1);
    let input = pipeline(20, |number| format!("{} {key} x", if number % 2 == 1 { "RPUSH" } else { "SADD" }));
    let wrong_type = "-WRONGTYPE Operation against a key holding the wrong kind of value\r\n";
    assert_eq!(cluster.exchange_slowly(&input), String::from_iter((1..=10).map(|it| format!(":{it}\r\n{wrong_type}"))));
}

#[test]
fn the_writes_of_a_batch_take_effect_once_and_in_order_if_their_owner_dies() {
    let numbers = Vec::from_iter((1..=20).map(|number| number.to_string()));
    for writes_arrive in [false, true] {
        let mut cluster = Cluster::start();
        let key = cluster.key_at(1);
        let input = pipeline(20, |number| format!("RPUSH {key} {number}"));
        let output = cluster.exchange_while_owner_dies(&key, &input, writes_arrive);
        assert_eq!(output, String::from_iter(numbers.iter().map(|length| format!(":{length}\r\n"))));
        cluster.revive(1);
        cluster.rest(10_000_000);
        assert_eq!(cluster.exchange_slowly(&encode(&format!("LRANGE {key} 0 -1"))), encode(&numbers.join(" ")));
    }
}

#[test]
fn a_write_that_changed_nothing_gets_no_wrong_reply_if_its_owner_dies() {
    // The second attempt of `SREM` finds the member that the next write has added.
    for (removed, first_reply, added) in [("absent", ":0\r\n", 8), ("1", "-TIMEOUT", 0)] {
        let mut cluster = Cluster::start();
        let key = cluster.key_at(1);
        let input = encode(&format!("SREM {key} {removed}")) + &pipeline(8, |number| format!("SADD {key} {number}"));
        let output = cluster.exchange_while_owner_dies(&key, &input, true);
        assert!(output.starts_with(first_reply) && output.matches(":1\r\n").count() == added, "{output}");
    }
}
