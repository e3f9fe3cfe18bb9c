//! Transactions and scripts under a `local-quorum` policy, whose keys have their first owner in another zone.

use super::cluster::{Cluster, read};
use super::{LIMITER, array, bulk, encode};
use crate::data::choices::Choices;
use crate::data::consistency::Level;
use crate::data::id::Namespace;
use crate::ring::layout::Layout;
use crate::ring::policy::Policy;
use crate::ring::record::Record;
use crate::ring::record::tests::layout;

const ROUND_TRIP_US: u64 = 60_000;

/// Starts the nodes 0 and 1 in one zone, and node 2 in another.
fn two_zones() -> Cluster {
    let mut layout = Layout { partitions: 64, ..layout(3, &["n0", "n1", "n2"]) };
    layout.members.iter_mut().zip(["a", "a", "b"]).for_each(|(member, zone)| member.zone = zone.to_string());
    let local = Choices { read: Some(Level::LocalQuorum), write: Some(Level::LocalQuorum), ..Choices::default() };
    let levels = [(Policy::new(Namespace(0), "key"), local)].into();
    let (mut cluster, far_us) = (Cluster::of_record(Record { levels, ..Record::first(layout) }), ROUND_TRIP_US / 2);
    cluster.delays_us = [[0, 0, far_us], [0, 0, far_us], [far_us, far_us, 0]];
    // The nodes measure their round trips.
    for at in (0..3).cycle().take(30) {
        let _connection = cluster.submit(at, &encode("SET other 1"));
        cluster.rest(3 * ROUND_TRIP_US);
    }
    cluster
}

#[test]
fn a_unit_takes_the_round_trips_that_the_manual_states() {
    let mut cluster = two_zones();
    let (near, far) = (cluster.key_at(1), cluster.key_at(2));
    let (eval, queue) = (array(&["EVAL", LIMITER, "1", &far, "600"]), format!("key{{{far}}}"));
    // The first calls take the script to the node and to the owner.
    assert_eq!(cluster.exchange_slowly(&eval), ":1\r\n");
    assert_eq!(cluster.exchange_slowly(&eval), ":2\r\n");
    let multi = |commands: String| encode(&format!("MULTI\n{commands}\nEXEC"));
    for (input, trips, ending) in [
        (eval, 1, ":3\r\n"),
        (multi(format!("INCR {near}\nEXPIRE {near} 900")), 0, "*2\r\n:1\r\n:1\r\n"),
        (multi(format!("INCR {far}\nEXPIRE {far} 900\nRPUSH {queue} a b")), 1, "*3\r\n:4\r\n:1\r\n:2\r\n"),
        (multi(format!("INCR {near}\nINCR {far}")), 3, "*2\r\n:2\r\n:5\r\n"),
        (multi(format!("INCR {far}\nEXPIRE {far} 900\nINCR {near}")), 1, "*3\r\n:6\r\n:1\r\n:3\r\n"),
        (multi(format!("INCR {far}\nLPOP key{{{near}}}")), 1, "*2\r\n:7\r\n$-1\r\n"),
        (encode(&format!("LPOP {queue}")), 1, "$1\r\na\r\n"),
        (multi(format!("LPOP {queue}")), 1, "*1\r\n$1\r\nb\r\n"),
        (multi(format!("GET {far}\nSET {far} 0")), 1, "*2\r\n$1\r\n7\r\n+OK\r\n"),
    ] {
        let mut connection = cluster.submit(0, &input);
        cluster.rest(trips * ROUND_TRIP_US + ROUND_TRIP_US / 2);
        let output = read(&mut connection);
        assert!(output.ends_with(ending), "{input}: {output}");
        cluster.rest(10 * ROUND_TRIP_US);
    }
}

#[test]
fn the_transactions_of_two_zones_lose_no_update() {
    let mut cluster = two_zones();
    for key in [cluster.key_at(0), cluster.key_at(2)] {
        let input = encode(&format!("MULTI\nAPPEND {key} a\nAPPEND {key} b\nEXEC"));
        let _connections = [0, 1, 2].map(|at| cluster.submit(at, &input));
        cluster.rest(20 * ROUND_TRIP_US);
        assert_eq!(cluster.exchange_slowly(&encode(&format!("GET {key}"))), bulk("ababab"));
    }
}

#[test]
fn leading_bundles_from_two_zones_pass_both_keys_in_one_order() {
    let mut cluster = two_zones();
    let (a, b) = (cluster.key_at(1), cluster.key_at(2));
    let mut connections = [(0, &b, &a), (1, &b, &a), (2, &a, &b)]
        .map(|(at, far, near)| cluster.submit(at, &encode(&format!("MULTI\nINCR {far}\nINCR {near}\nEXEC"))));
    cluster.rest(40 * ROUND_TRIP_US);
    let mut outputs: Vec<String> = connections.iter_mut().map(read).collect();
    outputs.sort();
    assert_eq!(outputs, [1, 2, 3].map(|count| format!("+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n:{count}\r\n:{count}\r\n")));
}

#[test]
fn a_leading_bundle_takes_effect_once_if_its_owner_dies() {
    for writes_arrive in [false, true] {
        let mut cluster = two_zones();
        let (near, far) = (cluster.key_at(1), cluster.key_at(2));
        let input = encode(&format!("MULTI\nINCR {far}\nINCR {near}\nEXEC"));
        let output = cluster.exchange_while_owner_dies(&far, &input, writes_arrive);
        assert!(output.ends_with("*2\r\n:1\r\n:1\r\n"), "{output}");
        assert_eq!(cluster.exchange_slowly(&encode(&format!("GET {far}"))), bulk("1"));
    }
}
