//! A clock that is temporarily wrong causes no lasting harm.

use bytes::Bytes;

use super::Cluster;
use crate::data::consistency::Level;
use crate::data::op::{Condition, DeadlineCondition, Op, Reply, SetExpiry};

const HOUR_MS: u64 = 3_600_000;

fn set(expiry: SetExpiry) -> Op {
    Op::Set { value: Bytes::from_static(b"7"), expiry, condition: Condition::Always, old: false }
}

/// Asserts that a string and a set with a 30-minute TTL do not expire early.
fn assert_no_early_expiry(cluster: &mut Cluster, node: usize) {
    let until = SetExpiry::At(cluster.now.wall_ms + HOUR_MS / 2);
    assert_eq!(cluster.ask(node, set(until)).result, Ok(Reply::Bool(true)));
    cluster.pass(30);
    let append = Op::Append { value: Bytes::from_static(b"8") };
    assert_eq!(cluster.ask(node, append).result, Ok(Reply::Integer(2)), "the value has not expired");
    assert_eq!(cluster.ask(node, Op::Get).result, Ok(Reply::Value(Some(Bytes::from_static(b"78")))));

    let add = |member| Op::SetAdd { members: vec![Bytes::from_static(member)] };
    assert_eq!(cluster.ask(node, Op::Delete).result, Ok(Reply::Bool(true)));
    assert_eq!(cluster.ask(node, add(b"a")).result, Ok(Reply::Integer(1)));
    let at_ms = Some(cluster.now.wall_ms + HOUR_MS / 2);
    let ends = Op::SetDeadline { at_ms, condition: DeadlineCondition::Always };
    assert_eq!(cluster.ask(node, ends).result, Ok(Reply::Bool(true)));
    cluster.pass(30);
    for (other, member) in (0..3).zip([b"b", b"c", b"d"]) {
        assert_eq!(cluster.ask(other, add(member)).result, Ok(Reply::Integer(1)));
    }
    cluster.pass(30);
    for other in 0..3 {
        assert_eq!(cluster.ask(other, Op::SetLength).result, Ok(Reply::Integer(4)));
        assert_eq!(
            cluster.ask(other, Op::Deadline).result,
            Ok(Reply::Deadline(Some(at_ms))),
            "all members share the expiry"
        );
    }
    assert_eq!(cluster.ask(node, Op::Delete).result, Ok(Reply::Bool(true)));
}

/// One node's clock is briefly an hour ahead. If the GC watermark followed it, every node would reject new operation
/// IDs and expire values early for an hour.
#[test]
fn one_fast_clock_neither_expires_values_early_nor_rejects_operation_ids() {
    for wrong in [1, 0] {
        let mut cluster = Cluster::in_sync(3);
        cluster.ahead_ms = Some((wrong, HOUR_MS as i64));
        for round in 0..600 {
            // Ignore the replies: peers refuse the fast node's writes, which still spread later by anti-entropy.
            cluster.ask(round % 3, if round % 2 == 0 { set(SetExpiry::Never) } else { Op::Delete });
            cluster.pass_ms(100);
        }
        cluster.ahead_ms = None;
        cluster.pass(30);
        for node in cluster.all_but(wrong) {
            assert_no_early_expiry(&mut cluster, node);
        }
        let actual = cluster.ask(wrong, set(SetExpiry::Never)).result;
        assert_eq!(actual, Ok(Reply::Bool(true)), "its clock is right again");
    }
}

/// All clocks are ahead together, as on a single machine, and are then corrected. New TTLs must follow the corrected
/// time.
#[test]
fn correcting_all_clocks_does_not_expire_new_values_early() {
    let mut cluster = Cluster::in_sync(3);
    let get = |cluster: &mut Cluster, node| cluster.ask(node, Op::Get).result;
    cluster.now.wall_ms += HOUR_MS;
    for round in 0..600 {
        cluster.ask(round % 3, if round % 2 == 0 { set(SetExpiry::Never) } else { Op::Delete });
        cluster.pass_ms(100);
    }
    let (soon_ms, later_ms) = (cluster.now.wall_ms + 100, cluster.now.wall_ms + HOUR_MS);
    cluster.ask(1, set(SetExpiry::At(soon_ms)));
    cluster.pass(30);
    assert_eq!(get(&mut cluster, 0), Ok(Reply::Value(None)));
    cluster.now.wall_ms -= HOUR_MS;
    for node in 0..3 {
        assert_eq!(get(&mut cluster, node), Ok(Reply::Value(None)), "the expired value stays expired");
    }
    cluster.ask(1, set(SetExpiry::At(later_ms)));
    assert_eq!(get(&mut cluster, 0), Ok(Reply::Value(Some(Bytes::from_static(b"7")))));
    assert_eq!(cluster.ask(2, Op::Delete).result, Ok(Reply::Bool(true)));
    for node in 0..3 {
        assert_no_early_expiry(&mut cluster, node);
    }
}

/// One node is down, so the others promise a watermark that is never agreed. Its later writes have timestamps below
/// that promise.
#[test]
fn a_promised_but_unagreed_watermark_expires_no_value() {
    let mut cluster = Cluster::in_sync(3);
    cluster.now.wall_ms += HOUR_MS;
    cluster.unreachable = vec![2];
    for round in 0..600 {
        cluster.ask([1, 0][round % 2], if round % 2 == 0 { set(SetExpiry::Never) } else { Op::Delete });
        cluster.pass_ms(100);
    }
    cluster.now.wall_ms -= HOUR_MS;
    cluster.unreachable.clear();
    let until = SetExpiry::At(cluster.now.wall_ms + HOUR_MS / 2);
    let (value, level) = (Some(Bytes::from_static(b"7")), Level::Count(1));
    cluster.write(2, "other", set(until));
    assert_eq!(cluster.ask(2, set(until)).result, Ok(Reply::Bool(true)));
    cluster.pass(30);
    for node in 0..3 {
        assert_eq!(cluster.ask(node, Op::Get).result, Ok(Reply::Value(value.clone())), "at {node}");
        assert_eq!(cluster.read(node, level, Op::Get), Some(Reply::Value(value.clone())), "at {node}");
        assert_no_early_expiry(&mut cluster, node);
        assert_eq!(cluster.ask(2, set(until)).result, Ok(Reply::Bool(true)));
        cluster.pass(30);
    }
}
