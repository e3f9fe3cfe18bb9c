//! Some requests probe only the first rows of a key. Rows beyond the probe must not be treated as absent.

use bytes::Bytes;

use super::Cluster;
use crate::data::consistency::Level;
use crate::data::id::OpId;
use crate::data::op::{DeadlineCondition, Op, Reply};

fn member(number: usize) -> Bytes {
    format!("m{number}").into()
}

fn members(numbers: std::ops::Range<usize>) -> Op {
    Op::SetAdd { members: numbers.map(member).collect() }
}

/// A row inside one owner's probe and beyond another's must not be treated as removed by the second owner.
#[test]
fn probing_owners_that_differ_removes_no_member() {
    for (lagging, count) in [(1, 70), (0, 100), (2, 200)] {
        let mut cluster = Cluster::in_sync(3);
        let other = (lagging + 1) % 3;
        assert_eq!(cluster.ask(other, members(0..count)).result, Ok(Reply::Integer(count as i64)));
        cluster.lagging = Some(lagging);
        assert_eq!(cluster.ask(other, members(count..count * 2)).result, Ok(Reply::Integer(count as i64)));
        for at in 0..3 {
            // The key has no expiry, so this `PERSIST` changes nothing. It is sent as a possible retry.
            let persist = Op::SetDeadline { at_ms: None, condition: DeadlineCondition::Always };
            let op_id = OpId::new(cluster.now.wall_ms, [at as u8 + 100; 10]);
            assert_eq!(cluster.retry(at, persist, op_id).result, Ok(Reply::Bool(false)));
        }
        cluster.lagging = None;
        cluster.pass(5);
        for at in 0..3 {
            let length = cluster.read(at, Level::Count(1), Op::SetLength);
            assert_eq!(length, Some(Reply::Integer(2 * count as i64)), "at {at}");
        }
    }
}

/// All rows within the probe have expired, but a later row is live.
#[test]
fn a_large_key_exists_if_a_row_beyond_the_probe_is_live() {
    let mut cluster = Cluster::in_sync(3);
    cluster.ask(1, members(0..500));
    let set_deadline = |at_ms| Op::SetDeadline { at_ms: Some(at_ms), condition: DeadlineCondition::Always };
    let soon = set_deadline(cluster.now.wall_ms + 1_000);
    assert_eq!(cluster.ask(1, soon).result, Ok(Reply::Bool(true)));
    cluster.pass(2);
    assert_eq!(cluster.ask(1, Op::Exists).result, Ok(Reply::Bool(false)));
    assert_eq!(cluster.ask(1, members(500..501)).result, Ok(Reply::Integer(1)));
    let later_ms = cluster.now.wall_ms + 600_000;
    for at in 0..3 {
        assert_eq!(cluster.ask(at, Op::Exists).result, Ok(Reply::Bool(true)));
        assert_eq!(cluster.ask(at, set_deadline(later_ms)).result, Ok(Reply::Bool(true)));
        assert_eq!(cluster.ask(at, Op::Deadline).result, Ok(Reply::Deadline(Some(Some(later_ms)))));
    }
}
