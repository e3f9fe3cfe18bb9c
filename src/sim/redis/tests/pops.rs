//! A transaction or script that pops is one step, and its elements return if its client gets an error.

use super::cluster::{Cluster, read};
use super::{array, encode};

/// Each kind of pop, the command that adds two elements to its key, and a read of all elements.
const QUEUES: [(&str, &str, &str); 4] = [
    ("LPOP", "RPUSH @LPOP a b", "LRANGE @LPOP 0 -1"),
    ("RPOP", "RPUSH @RPOP a b", "LRANGE @RPOP 0 -1"),
    ("ZPOPMIN", "ZADD @ZPOPMIN 1 a 2 b", "ZRANGE @ZPOPMIN 0 -1"),
    ("SPOP", "SADD @SPOP a b", "SMEMBERS @SPOP"),
];

/// Queues of every kind, whose keys begin with one hash tag.
struct Queues(String);

impl Queues {
    /// Fills queues whose first owner is the node 1.
    fn new(cluster: &mut Cluster, name: &str) -> Self {
        let queues = Self(format!("{{{}}}{name}", cluster.key_at(1)));
        assert_eq!(queues.send(cluster, &QUEUES.map(|(_, fill, _)| fill).join("\n")), ":2\r\n".repeat(4));
        queues
    }

    fn encode(&self, lines: &str) -> String {
        encode(&lines.replace('@', &self.0))
    }

    fn send(&self, cluster: &mut Cluster, lines: &str) -> String {
        let mut connection = cluster.submit(0, &self.encode(lines));
        cluster.rest(50_000);
        read(&mut connection)
    }

    /// Returns a script that empties all queues with two pops each, and then writes another key.
    fn script(&self) -> String {
        let pops = QUEUES.map(|(pop, ..)| format!("redis.call('{pop}', KEYS[1] .. '{pop}') ").repeat(2));
        array(&["EVAL", &format!("{}return redis.call('INCR', KEYS[1])", pops.concat()), "1", &self.0])
    }

    /// Returns a transaction that does the same.
    fn transaction(&self) -> String {
        let pops = QUEUES.map(|(pop, ..)| format!("{pop} @{pop}\n").repeat(2));
        self.encode(&format!("MULTI\n{}INCR @\nEXEC", pops.concat()))
    }

    /// Returns true if all queues have both elements in their order, and false if all are empty.
    #[track_caller]
    fn are_full(&self, cluster: &mut Cluster) -> bool {
        let contents = self.send(cluster, &QUEUES.map(|(.., all)| all).join("\n"));
        let is_full = contents == encode("a b").repeat(4);
        assert!(is_full || contents == "*0\r\n".repeat(4), "{}: {contents}", self.0);
        is_full
    }
}

#[test]
fn a_unit_that_pops_is_whole_or_absent_whenever_its_driver_dies() {
    let mut cluster = Cluster::start();
    let all = Vec::from_iter((0..24).map(|number| Queues::new(&mut cluster, &format!("{number}:"))));
    cluster.delays_us = [[2_000; 3]; 3];
    // The driver dies at another stage of each pair of units.
    let mut connections = Vec::new();
    for pair in all.chunks(2) {
        cluster.rest(2_000);
        connections.extend([cluster.submit(2, &pair[0].script()), cluster.submit(2, &pair[1].transaction())]);
    }
    cluster.kill(2);
    cluster.delays_us = Default::default();
    cluster.rest(5_000_000);
    let has_run = |queues: &Queues| {
        let has_run = queues.send(&mut cluster, "EXISTS @") == ":1\r\n";
        assert_eq!(queues.are_full(&mut cluster), !has_run, "{}", queues.0);
        has_run
    };
    let have_run = Vec::from_iter(all.iter().map(has_run));
    assert!(have_run.starts_with(&[true; 2]) && have_run.ends_with(&[false; 2]), "{have_run:?}");
}

#[test]
fn the_elements_of_a_script_return_in_their_order_if_the_owner_dies_with_the_reply() {
    let mut cluster = Cluster::start();
    let queues = Queues::new(&mut cluster, "");
    let output = cluster.exchange_while_owner_dies(&queues.0, &queues.script(), true);
    assert!(output.starts_with("-INCOMPLETE"), "{output}");
    cluster.rest(20_000_000);
    assert!(queues.are_full(&mut cluster));
}

#[test]
fn a_transaction_on_several_keys_delivers_its_elements_if_the_owner_dies_with_the_reply() {
    let mut cluster = Cluster::start();
    let queues = Queues::new(&mut cluster, "");
    let output = cluster.exchange_while_owner_dies(&queues.0, &queues.transaction(), true);
    assert_eq!(["\na\r", "\nb\r"].map(|element| output.matches(element).count()), [4; 2], "{output}");
    assert!(!queues.are_full(&mut cluster));
}

#[test]
fn a_pop_whose_outcome_stays_unknown_does_not_keep_the_element_of_another() {
    let mut cluster = Cluster::start();
    let queues = Queues::new(&mut cluster, "");
    // No owner records the last pop, which finds nothing. Its repetition must not take `c` while the first owner is away.
    let input = queues.encode("MULTI\nLPOP @LPOP\nLPOP @LPOP\nLPOP @LPOP\nEXEC\nRPUSH @LPOP c");
    let output = cluster.exchange_while_owner_dies(&queues.0, &input, true);
    cluster.rest(20_000_000);
    assert_eq!(cluster.exchange_slowly(&queues.encode("LRANGE @LPOP 0 -1")), encode("a b c"), "{output}");
}

#[test]
fn the_elements_return_after_a_cut_that_has_kept_the_pops_at_their_owner() {
    for unit in [Queues::script, Queues::transaction] {
        let mut cluster = Cluster::start();
        let queues = Queues::new(&mut cluster, "");
        cluster.mute_at_next_write(1);
        let mut connection = cluster.submit(0, &unit(&queues));
        cluster.rest(5_000_000);
        let output = read(&mut connection);
        assert!(output.contains("\n-") || output.starts_with('-'), "{output}");
        cluster.revive(1);
        cluster.rest(30_000_000);
        assert!(queues.are_full(&mut cluster), "{output}");
    }
}
