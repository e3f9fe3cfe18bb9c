//! Any short transaction in one slot is one step at its owner, and has the replies of its single commands.

use super::cluster::{Cluster, read};
use super::encode;

const FILL: &str = "HSET @h f v\nSADD @s a b\nRPUSH @l a b\nZADD @z 1 a 2 b\nSET @t 5";

/// Transactions that are no sequence of independent requests. Each changes `@before` first and `@after` last.
const MIDDLES: [&str; 10] = [
    "HGETALL @h\nDEL @h",
    "SMEMBERS @s\nSREM @s a",
    "LRANGE @l 0 -1\nLTRIM @l 1 -1",
    "ZRANGE @z 0 -1 WITHSCORES\nZREMRANGEBYRANK @z 0 0\nZSCORE @z b\nLPOP @none 2",
    "GET @t\nSET @t 6\nSADD @t wrong",
    "RENAME @h @renamed\nHLEN @renamed",
    "LMOVE @l @other LEFT RIGHT\nSMOVE @s @moved a",
    "MSET @x 1 @y 2\nPING\nMGET @x @y @none\nDEL @x @t",
    "SUNIONSTORE @union @s @s\nSCARD @union",
    "EVAL return(redis.call('ZRANGE',KEYS[1],0,-1,'WITHSCORES')) 1 @z\nZPOPMIN @z",
];

fn lines(tag: &str, lines: &str) -> String {
    encode(&lines.replace('@', tag))
}

fn body(middle: &str) -> String {
    format!("INCR @before\n{middle}\nINCR @after")
}

fn transaction(tag: &str, middle: &str) -> String {
    lines(tag, &format!("MULTI\n{}\nEXEC", body(middle)))
}

/// Returns the prefix of new, filled keys whose first owner is the node 1.
fn filled(cluster: &mut Cluster, name: &str) -> String {
    let tag = format!("{{{}}}{name}:", cluster.key_at(1));
    send(cluster, 0, &lines(&tag, FILL));
    tag
}

fn send(cluster: &mut Cluster, at: usize, input: &str) -> String {
    let mut connection = cluster.submit(at, input);
    cluster.rest(50_000);
    read(&mut connection)
}

#[test]
fn a_transaction_has_the_replies_of_its_commands_in_both_protocols() {
    let mut cluster = Cluster::start();
    for (number, middle) in MIDDLES.iter().enumerate() {
        for (hello, at) in [("HELLO 2", 0), ("HELLO 3", 1), ("HELLO 3", 2)] {
            let [alone, joined] = ["alone", "joined"].map(|name| filled(&mut cluster, &format!("{name}{number}{at}")));
            let start = encode(&format!("{hello}\nECHO begin"));
            let expected = send(&mut cluster, at, &(start.clone() + &lines(&alone, &body(middle))));
            let output = send(&mut cluster, at, &(start + &transaction(&joined, middle)));
            let (_, replies) = expected.split_once("begin\r\n").unwrap();
            assert!(output.ends_with(&format!("*{}\r\n{replies}", body(middle).lines().count())), "{output}{replies}");
        }
    }
}

#[test]
fn a_transaction_is_whole_or_absent_whenever_its_driver_dies() {
    for watch in ["", "WATCH @before\n"] {
        let mut cluster = Cluster::start();
        let tags = Vec::from_iter((0..12 * MIDDLES.len()).map(|number| filled(&mut cluster, &number.to_string())));
        cluster.delays_us = [[2_000; 3]; 3];
        let mut connections = Vec::new();
        for stage in tags.chunks(MIDDLES.len()) {
            cluster.rest(4_000);
            for (tag, middle) in stage.iter().zip(MIDDLES) {
                connections.push(cluster.submit(2, &lines(tag, &format!("{watch}MULTI\n{}\nEXEC", body(middle)))));
            }
        }
        cluster.kill(2);
        cluster.delays_us = Default::default();
        cluster.rest(5_000_000);
        let counts = Vec::from_iter(tags.iter().map(|tag| send(&mut cluster, 0, &lines(tag, "EXISTS @before @after"))));
        assert!(counts.iter().all(|count| count != ":1\r\n"), "{counts:?}");
        assert!(counts[0] == ":2\r\n" && counts[tags.len() - 1] == ":0\r\n", "{counts:?}");
    }
}

#[test]
fn a_transaction_is_answered_or_absent_if_its_owner_dies() {
    for middle in MIDDLES {
        for writes_arrive in [true, false] {
            let mut cluster = Cluster::start();
            let [healthy, tag] = ["healthy", "failed"].map(|name| filled(&mut cluster, name));
            let expected = send(&mut cluster, 0, &transaction(&healthy, middle));
            let output = cluster.exchange_while_owner_dies(&tag, &transaction(&tag, middle), writes_arrive);
            assert!(if writes_arrive { output == expected } else { output.contains("may have happened") }, "{output}");
            let count = cluster.exchange_slowly(&lines(&tag, "EXISTS @before @after"));
            assert_eq!(count, if writes_arrive { ":2\r\n" } else { ":0\r\n" }, "{middle}");
        }
    }
}

#[test]
fn a_write_that_changed_nothing_does_not_follow_a_later_one_if_the_owner_dies() {
    let cases = [
        ("HDEL @h new\nHSET @h new v", "HEXISTS @h new", ":1\r\n"),
        ("PERSIST @t\nEXPIRE @t 1000", "PERSIST @t", ":1\r\n"),
        ("EXPIRE @new 1000\nSADD @new a", "TTL @new", ":-1\r\n"),
    ];
    for (middle, check, state) in cases {
        let mut cluster = Cluster::start();
        let [healthy, tag] = ["healthy", "failed"].map(|name| filled(&mut cluster, name));
        let expected = send(&mut cluster, 0, &transaction(&healthy, middle));
        let output = cluster.exchange_while_owner_dies(&tag, &transaction(&tag, middle), true);
        assert_eq!(output, expected, "{middle}");
        assert_eq!(cluster.exchange_slowly(&lines(&tag, check)), state, "{middle}");
    }
}

#[test]
fn no_repetition_leaves_a_part_of_a_transaction() {
    // A command with options of its own rules a list of commands out, and no write to a watched key is repeated.
    let own_options = "TW.WITH WRITE quorum -- INCR @before";
    let cases = [
        format!("MULTI\n{own_options}\nHDEL @h new\nHSET @h new v\nEXEC"),
        format!("MULTI\nPING\n{own_options}\nHDEL @h new\nHSET @h new v\nEXEC"),
        format!("WATCH @h\nMULTI\n{own_options}\nHSET @h new v\nEXEC"),
        "WATCH @h\nMULTI\nINCR @before\nHSET @h new v\nEXEC".to_owned(),
    ];
    for input in cases {
        for writes_arrive in [true, false] {
            let mut cluster = Cluster::start();
            let tag = filled(&mut cluster, "failed");
            let output = cluster.exchange_while_owner_dies(&tag, &lines(&tag, &input), writes_arrive);
            let state = cluster.exchange_slowly(&lines(&tag, "EXISTS @before\nHEXISTS @h new"));
            assert_eq!(state, if writes_arrive { ":1\r\n:1\r\n" } else { ":0\r\n:0\r\n" }, "{input}: {output}");
        }
    }
}

#[test]
fn a_unit_is_absent_if_its_owner_cannot_hear_the_others() {
    let script = "EVAL redis.call('SET',KEYS[1],1);return(redis.call('INCR',KEYS[2])) 2 @before @after";
    for unit in ["MULTI\nSET @before 1\nINCR @after\nEXEC", "MULTI\nSET @before 1\nSET @after 1\nEXEC", script] {
        let mut cluster = Cluster::start();
        let tag = filled(&mut cluster, "deaf");
        cluster.delays_us = [[0, 10_000_000, 0], [10_000_000, 0, 10_000_000], [0, 10_000_000, 0]];
        let mut connection = cluster.submit(1, &lines(&tag, unit));
        cluster.rest(8_000_000);
        let output = read(&mut connection);
        assert!(output.contains("TIMEOUT") || output.contains("NOREPLICAS"), "{unit}: {output}");
        cluster.delays_us = Default::default();
        cluster.rest(12_000_000);
        assert_eq!(send(&mut cluster, 1, &lines(&tag, "EXISTS @before @after")), ":0\r\n", "{unit}: {output}");
    }
}

#[test]
fn a_large_read_gets_its_reply_if_the_owner_dies_after_the_removal() {
    let mut cluster = Cluster::start();
    let (tag, value) = (filled(&mut cluster, "large"), "v".repeat(8 << 10));
    send(&mut cluster, 0, &lines(&tag, &format!("HSET @h f {value}")));
    let output = cluster.exchange_while_owner_dies(&tag, &lines(&tag, "MULTI\nHGETALL @h\nDEL @h\nEXEC"), true);
    assert!(output.ends_with(&format!("{value}\r\n:1\r\n")), "{output}");
}
