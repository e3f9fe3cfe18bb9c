//! A retried increment counts once, although its first coordinator is lost just after it has sent a later total.

use super::*;
use crate::data::attempt::Attempt;
use crate::data::decimal::Decimal;
use crate::data::failure::Busy;
use crate::data::op::RequestError;
use crate::wire::message::Refusal;

/// Runs two increments, the first of which is retried, and returns the counter on each remaining owner.
fn count_after_loss((add, read): (&Op, &Op), is_hinted: bool, retries_first: bool) -> [Reply; 2] {
    let mut cluster = Cluster::of(&["z"; 4], 1);
    cluster.isolate(Some(0));
    let first = cluster.request("k", add.clone(), Consistency::ONE);
    cluster.call(0, first.clone(), Terms::default()).0.result.unwrap();
    let retry = Request { attempt: Attempt::Retry, consistency: Consistency::default(), ..first };
    if retries_first {
        cluster.call(1, retry.clone(), Terms::default()).0.result.unwrap();
    }

    cluster.repairs = false;
    cluster.isolate(None);
    if is_hinted {
        cluster.cut.extend([(0, 1), (0, 2)]);
    }
    cluster.run(0, "k", add.clone());
    cluster.isolate(Some(0));
    cluster.repairs = true;
    cluster.wait(15);

    if !retries_first {
        cluster.call(1, retry, Terms::default()).0.result.unwrap();
    }
    cluster.wait(5);
    [1, 2].map(|node| {
        let request = cluster.request("k", read.clone(), Consistency::ONE);
        cluster.call(node, request, Terms::default()).0.result.unwrap()
    })
}

#[test]
fn a_total_brings_the_ids_that_only_its_writer_has() {
    let by = Decimal::from_integer(1);
    let in_field = Op::HashIncrement { field: "f".into(), by, integer: true };
    for (add, read) in [(Op::Increment { by, integer: true }, Op::Get), (in_field, Op::HashAll)] {
        let mut healthy = Cluster::new();
        (0..2).for_each(|_| drop(healthy.run(0, "k", add.clone())));
        let expected = [1, 2].map(|node| healthy.run(node, "k", read.clone()));
        for (is_hinted, retries_first) in [(false, false), (false, true), (true, false), (true, true)] {
            let found = count_after_loss((&add, &read), is_hinted, retries_first);
            assert_eq!(found, expected, "hinted: {is_hinted}, retry first: {retries_first}");
        }
    }
}

/// Refuses the writes that are on their way from the first node, as its full send queues would.
fn refuse_writes(cluster: &mut Cluster) {
    for ((at_us, _), (node, event)) in std::mem::take(&mut cluster.queue) {
        match event {
            Some(Event::Peer(Received { epoch, message, .. }))
                if message
                    .singles()
                    .iter()
                    .chain(message.data())
                    .any(|it| matches!(it.body, Body::Replicate { .. })) =>
            {
                let message = message
                    .refused("peer", Refusal::Busy { cause: Busy::Resource("the queue is full".into()) })
                    .unwrap();
                let refusal = Received { from: cluster.nodes[node].0, epoch, arrived_us: 0, message };
                cluster.schedule(cluster.now.mono_us, 0, Some(Event::Peer(refusal)));
            }
            other => cluster.schedule(at_us, node, other),
        }
    }
}

#[test]
fn the_next_total_brings_the_id_of_a_refused_increment() {
    let add = Op::Increment { by: Decimal::from_integer(1), integer: true };
    let mut cluster = Cluster::distant();
    cluster.repairs = false;
    let first = cluster.request("k", add.clone(), Consistency::ONE);
    cluster.submit(0, first.clone(), Terms::default());
    refuse_writes(&mut cluster);
    assert_eq!(cluster.run(0, "k", add.clone()), Reply::Integer(2));
    cluster.isolate(Some(0));
    cluster.repairs = true;

    let retry = Request { attempt: Attempt::Retry, consistency: Consistency::default(), ..first };
    cluster.call(1, retry, Terms::default()).0.result.unwrap();
    cluster.wait(5);
    assert_eq!(cluster.run(2, "k", Op::Get), text("2"));
}

#[test]
fn a_retry_that_reaches_no_owner_after_the_handoff_claims_no_copy() {
    let by = Decimal::from_integer(6);
    let in_field = Op::HashIncrement { field: "f".into(), by, integer: true };
    let ops = [Op::Increment { by, integer: true }, in_field, Op::SetAdd { members: vec!["m".into()] }, put("v")];
    for op in ops {
        let mut cluster = Cluster { remember: true, ..Cluster::of(&["z"; 5], 1) };
        cluster.isolate(Some(4));
        let first = cluster.request("k", op.clone(), Consistency::ONE);
        cluster.call(4, first.clone(), Terms::default()).0.result.unwrap();
        cluster.isolate(None);
        cluster.wait(5);
        assert_eq!(cluster.hints(4).0, 0);
        cluster.unreachable = vec![0, 1, 2];
        [3, 4].into_iter().for_each(|node| cluster.show_up(node, |other| other >= 3));
        let (response, _) = cluster.call(4, Request { attempt: Attempt::Retry, ..first }, Terms::default());
        assert_eq!(response.result, Err(RequestError::ReplyLost), "{op:?} : {response:?}");
    }
}
