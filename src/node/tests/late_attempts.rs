//! An attempt that arrives long after another one adds no second effect.

use super::{Cluster, text};
use crate::data::attempt::Attempt;
use crate::data::consistency::{Consistency, Level};
use crate::data::decimal::Decimal;
use crate::data::id::OpId;
use crate::data::list::{End, ListOp};
use crate::data::op::{Op, Reply, Request};
use crate::data::terms::Terms;
use crate::node::event::{Event, Received};
use crate::wire::message::{Body, PeerMessage};

/// Lets time pass, during which the first owner keeps hearing from the fourth node.
fn stay_in_contact(cluster: &mut Cluster, seconds: u64) {
    for _ in 0..seconds * 10 {
        let (partition, body) = (cluster.view.partition_of(b"k"), Body::Tallied { ticket: 0, dots: None });
        let (from, epoch) = (cluster.nodes[3].0, cluster.nodes[3].1.epoch());
        let message = PeerMessage { partition, body }.into();
        cluster.deliver(0, Event::Peer(Received { from, epoch, arrived_us: 0, message }));
        cluster.tick(100);
    }
}

#[test]
fn an_increment_counts_once_if_a_short_cut_repeats_it_and_the_hint_is_late() {
    let by = Decimal::from_integer(1);
    let of_field = Op::HashIncrement { field: "f".into(), by, integer: true };
    for (increment, read, once) in [
        (Op::Increment { by, integer: true }, Op::Get, text("1")),
        (of_field, Op::HashAll, Reply::Pairs(vec![("f".into(), "1".into())])),
    ] {
        let mut cluster = Cluster::of(&["z"; 4], 1);
        let request = cluster.request("k", increment, Consistency { write: Level::Any, ..Consistency::ONE });
        cluster.cut.insert((0, 3));
        let ticket = cluster.submit(3, Request { timeout_us: 850_000, ..request.clone() }, Terms::default());
        cluster.cut.extend((0..3).map(|owner| (3, owner)));
        cluster.answer(ticket).0.result.unwrap();
        // The owners refuse the hint until the ID has left their memory.
        cluster.cut.clear();
        cluster.full.extend(0..3);
        stay_in_contact(&mut cluster, 90);
        assert!(!cluster.nodes[0].1.replica().knows_recent(request.op_id.unwrap()));
        assert_eq!(cluster.key_rows(0), 1, "only the first attempt has arrived");
        cluster.full.clear();
        cluster.wait(15);
        assert_eq!(cluster.key_rows(0), 2, "both attempts have arrived");
        (0..3).for_each(|node| assert_eq!(cluster.run(node, "k", read.clone()), once));
    }
}

#[test]
fn an_increment_counts_once_if_its_first_coordinator_loses_its_disk_during_a_long_cut() {
    let mut cluster = Cluster::of(&["z"; 4], 1);
    let increment = Op::Increment { by: Decimal::from_integer(1), integer: true };
    let request = cluster.request("k", increment, Consistency { write: Level::Any, ..Consistency::ONE });
    cluster.cut.insert((0, 3));
    let ticket = cluster.submit(3, Request { timeout_us: 850_000, ..request }, Terms::default());
    cluster.isolated = Some(3);
    cluster.answer(ticket).0.result.unwrap();
    cluster.cut.clear();
    cluster.wait(90);
    cluster.wipe(0);
    cluster.wait(10);
    cluster.isolate(None);
    cluster.wait(15);
    assert_eq!(cluster.key_rows(1), 2, "both attempts have arrived");
    assert_eq!(cluster.run(1, "k", Op::Get), text("1"));
}

#[test]
fn an_abandoned_attempt_needs_a_quorum_that_lacks_the_acknowledged_one() {
    let push = Op::from(ListOp::Push { end: End::Right, values: vec!["a".into()], if_exists: false });
    let increment = Op::Increment { by: Decimal::from_integer(1), integer: true };
    for write in [Op::SetAdd { members: vec!["a".into()] }, push, increment, super::put("v")] {
        // The first owner is alone, or reaches only a fallback node, which a strict quorum does not count.
        for (size, owners_only) in [(3, false), (4, true)] {
            let mut cluster = Cluster::of(&["z"; 4][..size], 1);
            cluster.isolate(Some(0));
            let request = cluster.request("k", write.clone(), Consistency { owners_only, ..Consistency::default() });
            let request = Request { remember: true, attempt: Attempt::Unmarked, ..request };
            cluster.call(1, request.clone(), Terms::default()).0.result.unwrap();
            assert_eq!(cluster.run(1, "k", Op::Delete), Reply::Bool(true));
            (cluster.cut, cluster.repairs) = ([(0, 1), (1, 0), (0, 2), (2, 0)].into(), false);
            cluster.isolate(None);
            assert!(cluster.call(0, request, Terms::default()).0.result.is_err(), "{write:?}");
            (cluster.cut, cluster.repairs) = ([].into(), true);
            cluster.wait(10);
            assert_eq!(cluster.run(0, "k", Op::Exists), Reply::Bool(false), "{write:?}");
        }
    }
}

#[test]
fn a_write_with_a_clients_id_has_one_effect_if_a_node_repeats_it_at_the_next_owner() {
    let push = Op::from(ListOp::Push { end: End::Right, values: vec!["a".into()], if_exists: false });
    for write in [push, super::put("v"), Op::SetAdd { members: vec!["a".into()] }] {
        // With one of these leads of the client's clock, the ID looks new to the next owner.
        for lead_ms in (0..=600).step_by(100) {
            let mut cluster = Cluster::of(&["z"; 3], 1);
            cluster.run(2, "k", Op::Exists);
            let request = cluster.request("k", write.clone(), Consistency::default());
            let op_id = request.op_id.map(|op_id| OpId((u128::from_be_bytes(op_id.0) + (lead_ms << 80)).to_be_bytes()));
            cluster.loses = |it| it.from == 0 && !it.is_read();
            let request = Request { op_id, remember: true, attempt: Attempt::Unmarked, ..request };
            cluster.call(2, request, Terms::default()).0.result.unwrap();
            assert!(cluster.key_rows(0) > 0, "the first owner has run it too");
            cluster.isolate(Some(0));
            assert_eq!(cluster.run(1, "k", Op::Delete), Reply::Bool(true));
            cluster.loses = |_| false;
            cluster.isolate(None);
            cluster.wait(10);
            assert_eq!(cluster.run(0, "k", Op::Exists), Reply::Bool(false), "{write:?}, {lead_ms} ms");
        }
    }
}
