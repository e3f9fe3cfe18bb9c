//! Replicas that missed writes catch up, and their missing data does no harm in the meantime.

use bytes::Bytes;

use super::{Cluster, numbered};
use crate::data::consistency::Level;
use crate::data::op::{Condition, DeadlineCondition, Op, Reply, SetExpiry};
use crate::node::io::ShardOptions;
use crate::wire::codec::encoded_len;

/// A log entry is sent with the current state of the rows that it touched, which can exceed the message limit.
#[test]
fn a_log_entry_too_large_for_a_message_arrives_by_full_sync() {
    const MESSAGE_BYTES: usize = 20_000;
    let options =
        |id| ShardOptions { message_bytes_max: MESSAGE_BYTES, page_bytes: MESSAGE_BYTES / 2, ..ShardOptions::new(id) };
    let mut cluster = Cluster::configured(numbered(3, 3, 1), options);
    cluster.loses = |envelope| encoded_len(&envelope.message) > 2 * MESSAGE_BYTES;
    let field = |number: usize| Bytes::from(format!("f{number}"));
    let set = |number: usize, value: &'static [u8]| Op::HashSet {
        fields: vec![(field(number), Bytes::from_static(value))],
        absent_only: false,
    };
    for number in 0..60 {
        assert_eq!(cluster.ask(1, set(number, b"before")).result, Ok(Reply::Integer(1)));
    }
    cluster.pass(3);
    cluster.lagging = Some(2);
    assert_eq!(cluster.ask(1, Op::Delete).result, Ok(Reply::Bool(true)));
    for number in 0..60 {
        assert_eq!(cluster.ask(1, set(number, &[b'x'; 1_000])).result, Ok(Reply::Integer(1)));
    }
    cluster.lagging = None;
    cluster.pass(20);
    assert_eq!(cluster.read(2, Level::Count(1), Op::HashLength), Some(Reply::Integer(60)));
    let actual = cluster.read(2, Level::Count(1), Op::HashGet { fields: vec![field(7)] });
    assert_eq!(actual, Some(Reply::Values(vec![Some(Bytes::from_static(&[b'x'; 1_000]))])));
}

fn set(value: &'static [u8], condition: Condition) -> Op {
    Op::Set { value: Bytes::from_static(value), expiry: SetExpiry::Never, condition, old: false }
}

/// One owner missed a write and another has since lost its disk. A quorum of those two must not report the key absent.
#[test]
fn a_wiped_owner_does_not_count_toward_a_read_quorum() {
    for (lacks, loses, holds) in [(0, 1, 2), (0, 2, 1), (1, 0, 2), (1, 2, 0), (2, 0, 1), (2, 1, 0)] {
        for asked in [lacks, loses] {
            let mut cluster = Cluster::in_sync(3);
            cluster.lagging = Some(lacks);
            assert_eq!(cluster.ask(holds, set(b"v", Condition::Always)).result, Ok(Reply::Bool(true)));
            cluster.lagging = None;
            cluster.wipe(loses);
            let actual = cluster.ask(asked, set(b"other", Condition::Absent)).result;
            assert_eq!(actual, Ok(Reply::Bool(false)), "{lacks}, {loses}, {asked}");
            assert_eq!(cluster.ask(asked, Op::Delete).result, Ok(Reply::Bool(true)));
            // A bootstrapping replica still answers when no other owner is reachable.
            cluster.wipe(loses);
            cluster.cut_off(&[loses]);
            assert_eq!(cluster.read(loses, Level::Count(1), Op::Get), Some(Reply::Value(None)));
            // Once it has caught up, it counts like any other owner.
            cluster.reconnect();
            cluster.pass(10);
            cluster.ask(holds, set(b"new", Condition::Always));
            cluster.unreachable = vec![lacks, holds];
            assert_eq!(cluster.read(loses, Level::Count(1), Op::Get), Some(Reply::Value(Some("new".into()))));
        }
    }
}

/// The third owner is down. Its fallback node, which knows no expiry times, acknowledges first.
#[test]
fn a_value_acknowledged_by_a_fallback_node_does_not_inherit_the_old_expiry() {
    for (here, knows, away) in [(0, 1, 2), (1, 2, 0), (2, 0, 1), (0, 2, 1), (1, 0, 2), (2, 1, 0)] {
        let mut cluster = Cluster::in_sync(4);
        cluster.ask(knows, set(b"old", Condition::Always));
        cluster.pass(2);
        cluster.lagging = Some(here);
        let at_ms = Some(cluster.now.wall_ms + 30_000);
        let ends = Op::SetDeadline { at_ms, condition: DeadlineCondition::Always };
        assert_eq!(cluster.ask(knows, ends).result, Ok(Reply::Bool(true)));
        cluster.lagging = None;
        cluster.set_liveness(here, away, false);
        cluster.ask(here, set(b"new", Condition::Always));
        cluster.set_liveness(here, away, true);
        cluster.pass(40);
        for owner in 0..3 {
            let actual = cluster.read(owner, Level::Quorum, Op::Get);
            assert_eq!(actual, Some(Reply::Value(Some("new".into()))), "{here}, {knows}, {away}");
        }
    }
}

/// No reachable node knows that the overwritten value has an expiry time.
#[test]
fn a_value_written_in_a_partition_does_not_inherit_the_old_expiry() {
    for cut_off in [[3, 4], [2, 3]] {
        let mut cluster = Cluster::in_sync(5);
        cluster.ask(0, set(b"old", Condition::Always));
        cluster.pass(2);
        if cut_off.contains(&2) {
            cluster.lagging = Some(2);
        }
        let at_ms = Some(cluster.now.wall_ms + 30_000);
        let ends = Op::SetDeadline { at_ms, condition: DeadlineCondition::Always };
        assert_eq!(cluster.ask(0, ends).result, Ok(Reply::Bool(true)));
        cluster.cut_off(&cut_off);
        cluster.lagging = None;
        assert_eq!(cluster.ask(cut_off[0], set(b"new", Condition::Always)).result, Ok(Reply::Bool(true)));
        cluster.reconnect();
        cluster.pass(40);
        for owner in 0..3 {
            let actual = cluster.read(owner, Level::Quorum, Op::Get);
            assert_eq!(actual, Some(Reply::Value(Some("new".into()))), "{cut_off:?}");
        }
    }
}
