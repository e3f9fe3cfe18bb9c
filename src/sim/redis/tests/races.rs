//! Two clients race through any two nodes of a healthy cluster. Their replies and the final value must be those of one order.

use super::cluster::{Cluster, read};
use super::encode;

const DELAY_US: u64 = 2_000;
const ANSWERED_US: u64 = 12 * DELAY_US;

/// Each write comes with a read of its whole key, which `@` stands for.
const WRITES: [(&str, &str); 10] = [
    ("SET @ 1", "GET @"),
    ("SET @ 1 NX", "GET @"),
    ("INCR @", "GET @"),
    ("APPEND @ a", "GET @"),
    ("SADD @ a", "SMEMBERS @"),
    ("HSET @ a 1", "HGETALL @"),
    ("HINCRBY @ a 1", "HGETALL @"),
    ("ZADD @ 1 a", "ZRANGE @ 0 -1 WITHSCORES"),
    ("ZINCRBY @ 1 a", "ZRANGE @ 0 -1 WITHSCORES"),
    ("RPUSH @ a", "LRANGE @ 0 -1"),
];

/// Sends two inputs `gap_us` apart, on a new key whose first owner is node 0. Returns their outputs, and that of `last`.
fn race(cluster: &mut Cluster, [one, two]: [(usize, &str); 2], gap_us: u64, last: &str) -> [String; 3] {
    let key = format!("{{{}}}{}", cluster.key_at(0), cluster.now_us());
    let mut connections = [(one, gap_us), (two, ANSWERED_US), ((0, last), 3 * DELAY_US)].map(|((at, input), us)| {
        let connection = cluster.submit(at, &encode(&input.replace('@', &key)));
        cluster.rest(us);
        connection
    });
    connections.each_mut().map(read)
}

#[test]
fn a_write_runs_before_or_after_another_write_or_a_transaction() {
    let mut cluster = Cluster::start();
    cluster.delays_us = [[DELAY_US; 3]; 3];
    for (write, whole) in WRITES {
        for rival in [write, &format!("MULTI\n{whole}\nDEL @\nEXEC")] {
            let [before, mut after] = [[rival, write], [write, rival]]
                .map(|inputs| race(&mut cluster, inputs.map(|input| (0, input)), ANSWERED_US, whole));
            after.swap(0, 1);
            assert!(before.iter().all(|output| !output.is_empty() && !output.starts_with('-')), "{before:?}");
            for (one, two) in [(0, 1), (1, 0), (1, 1), (1, 2)] {
                for gap_us in (0..6).map(|steps| steps * DELAY_US) {
                    let outputs = race(&mut cluster, [(one, rival), (two, write)], gap_us, whole);
                    let race = format!("{rival} at {one}, and {gap_us} us later {write} at {two}");
                    assert!(outputs == before || outputs == after, "{race}: {outputs:?}");
                }
            }
        }
    }
}
