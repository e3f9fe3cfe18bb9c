//! Every owner answers serial reads itself.

use super::serial::serial;
use super::{Cluster, ROUND_TRIP_US, put, text};
use crate::data::consistency::Consistency;
use crate::data::op::{Op, Reply, Response};

fn run(cluster: &mut Cluster, node: usize, op: Op) -> Response {
    cluster.run_with(node, "k", op, serial()).0
}

#[test]
fn a_serial_read_takes_one_round_trip_at_every_owner_and_no_election() {
    let mut cluster = Cluster::distant();
    run(&mut cluster, 0, put("v")).result.unwrap();
    cluster.wait(2);
    let elections = cluster.count("serial_elections_total");
    for node in 0..3 {
        let Response { result, receipt } = run(&mut cluster, node, Op::Get);
        assert_eq!((result, receipt.coordinator), (Ok(text("v")), Some(cluster.nodes[node].0)));
        assert_eq!(receipt.took_us / ROUND_TRIP_US, 1);
    }
    assert_eq!(cluster.count("serial_elections_total"), elections);
}

#[test]
fn an_owner_that_has_missed_a_serial_write_does_not_answer_without_it() {
    let mut cluster = Cluster::distant();
    run(&mut cluster, 0, put("old")).result.unwrap();
    cluster.wait(1);
    cluster.cut.insert((0, 2));
    assert_eq!(run(&mut cluster, 0, put("new")).result, Ok(Reply::Bool(true)));
    // The second owner has accepted the write, and the decision is still on its way.
    assert_eq!(run(&mut cluster, 2, Op::Get).result, Ok(text("new")));
}

#[test]
fn a_read_is_not_dated_before_a_write_that_it_has_waited_for() {
    let mut cluster = Cluster::distant();
    run(&mut cluster, 0, put("old")).result.unwrap();
    cluster.ahead_ms = Some((0, 300));
    let tickets = [(0, put("new")), (2, Op::Get)].map(|(node, op)| {
        let request = cluster.request("k", op, Consistency::default());
        cluster.submit(node, request, serial())
    });
    let [(_, write), (response, read)] = tickets.map(|ticket| cluster.answer(ticket));
    assert_eq!((response.result, response.receipt.coordinator), (Ok(text("new")), Some(cluster.nodes[2].0)));
    assert_eq!((read.position, read.time_ms), (write.position, write.time_ms));
}
