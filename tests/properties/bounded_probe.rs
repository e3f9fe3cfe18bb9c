//! Some requests probe only the first rows of a key. Rows beyond the probe must not be treated as absent.

use bytes::Bytes;
use tidewater::data::consistency::Level;
use tidewater::data::id::OpId;
use tidewater::data::op::{DeadlineCondition, Op, Reply};

use super::cluster::{Cluster, ids, layout, three_nodes};

fn member(number: usize) -> Bytes {
    format!("m{number}").into()
}

fn members(numbers: std::ops::Range<usize>) -> Op {
    Op::SetAdd { members: numbers.map(member).collect() }
}

/// A row inside one owner's probe and beyond another's must not be treated as removed by the second owner.
#[test]
fn probing_owners_that_differ_removes_no_member() {
    let layout = layout(&["n1", "n2", "n3"], 3);
    let ids = ids(&layout);
    for (lagging, count) in [(ids[0], 70), (ids[1], 100), (ids[2], 200)] {
        let mut cluster = Cluster::new(&layout);
        let other = *ids.iter().find(|id| **id != lagging).unwrap();
        assert_eq!(cluster.run(other, members(0..count)).result, Ok(Reply::Integer(count as i64)));
        cluster.lagging = Some(lagging);
        assert_eq!(cluster.run(other, members(count..count * 2)).result, Ok(Reply::Integer(count as i64)));
        for (number, at) in ids.iter().enumerate() {
            // The key has no expiry, so this `PERSIST` changes nothing. It is sent as a possible retry.
            let persist = Op::SetDeadline { at_ms: None, condition: DeadlineCondition::Always };
            let op_id = OpId::new(cluster.now.wall_ms, [number as u8 + 100; 10]);
            assert_eq!(cluster.retry(*at, persist, op_id).result, Ok(Reply::Bool(false)));
        }
        cluster.lagging = None;
        cluster.advance(5);
        for at in &ids {
            let length = cluster.read(*at, Level::Count(1), Op::SetLength);
            assert_eq!(length, Some(Reply::Integer(2 * count as i64)), "at {at}");
        }
    }
}

/// All rows within the probe have expired, but a later row is live.
#[test]
fn a_large_key_exists_if_a_row_beyond_the_probe_is_live() {
    let (mut cluster, ids) = three_nodes();
    cluster.run(ids[0], members(0..500));
    let set_deadline = |at_ms| Op::SetDeadline { at_ms: Some(at_ms), condition: DeadlineCondition::Always };
    let soon = set_deadline(cluster.now.wall_ms + 1_000);
    assert_eq!(cluster.run(ids[0], soon).result, Ok(Reply::Bool(true)));
    cluster.advance(2);
    assert_eq!(cluster.run(ids[0], Op::Exists).result, Ok(Reply::Bool(false)));
    assert_eq!(cluster.run(ids[0], members(500..501)).result, Ok(Reply::Integer(1)));
    let later_ms = cluster.now.wall_ms + 600_000;
    for at in &ids {
        assert_eq!(cluster.run(*at, Op::Exists).result, Ok(Reply::Bool(true)));
        assert_eq!(cluster.run(*at, set_deadline(later_ms)).result, Ok(Reply::Bool(true)));
        assert_eq!(cluster.run(*at, Op::Deadline).result, Ok(Reply::Deadline(Some(Some(later_ms)))));
    }
}
