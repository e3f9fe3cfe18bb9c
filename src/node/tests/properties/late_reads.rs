//! A read does not return a removed member, even if its messages are delayed or lost.

use super::Cluster;
use super::ops::{add, members};
use crate::data::consistency::Level;
use crate::data::op::Op;
use crate::wire::message::{Body, Rows};

fn remove(member: &'static str) -> Op {
    Op::SetRemove { members: vec![member.into()] }
}

#[test]
fn a_read_omits_a_removed_member_that_arrives_after_the_owners_have_agreed() {
    let mut net = Cluster::scripted();
    net.finish(0, add("a"), None).unwrap();
    net.start(0, Level::Quorum, add("m"));
    net.deliver_except(|envelope| envelope.to == 2 && envelope.is_write());
    let addition = std::mem::take(&mut net.in_flight);
    assert!(!addition.is_empty());
    net.finish(0, remove("m"), Some(2)).unwrap();

    let read = net.start(2, Level::Quorum, Op::SetMembers);
    net.deliver_rounds();
    net.deliver_if(|envelope| envelope.to != 2);
    let replies = std::mem::replace(&mut net.in_flight, addition);
    let agrees = replies.iter().any(|envelope| match envelope.body() {
        Some(Body::ReadReply { result: Ok(reading), .. }) => matches!(reading.rows, Rows::Same),
        _ => false,
    });
    assert!(agrees, "the other owner's digest matches");
    net.in_flight.extend(replies);
    net.deliver_all();
    assert_eq!(net.result(read), Ok(members(&["a"])));
}

#[test]
fn an_owner_whose_full_reply_is_lost_does_not_count_toward_a_read() {
    let mut net = Cluster::scripted();
    net.finish(0, add("a"), None).unwrap();
    // Node 2 has no trace of m, node 1 has its addition, and only node 0 knows of its removal.
    net.finish(0, add("m"), Some(2)).unwrap();
    let removal = net.start(0, Level::Count(1), remove("m"));
    assert!(net.result(removal).is_ok());
    net.in_flight.clear();

    let read = net.start(2, Level::Count(3), Op::SetMembers);
    net.deliver_rounds();
    net.deliver_if(|envelope| envelope.to != 2);
    net.deliver_if(|envelope| envelope.to == 2);
    let lost = std::mem::take(&mut net.in_flight);
    let is_reread = lost.iter().any(|one| one.to == 0 && matches!(one.body(), Some(Body::Read { shortcut: None, .. })));
    assert!(is_reread, "node 0 is asked for its rows");
    for _ in 0..30 {
        net.skip_ms(50);
        net.deliver(2, None);
        net.deliver_all();
    }
    assert_eq!(net.result(read), Ok(members(&["a"])));
}
