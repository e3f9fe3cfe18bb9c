//! A collection that is too large to delete in one request can be deleted completely, page by page.

use bytes::Bytes;

use super::Cluster;
use super::ops::{add, expire_at, members};
use crate::data::decimal::Decimal;
use crate::data::id::OpId;
use crate::data::op::{Condition, DeadlineCondition, Op, Reply, RequestError, SetExpiry};

/// More entries than one request may delete.
const LARGE: usize = 20_500;

fn name(number: usize) -> Bytes {
    format!("m{number}").into()
}

fn text() -> Op {
    Op::Set { value: Bytes::new(), expiry: SetExpiry::Never, condition: Condition::Always, old: false }
}

/// Removes all members or fields page by page, and returns their number.
fn remove_all(cluster: &mut Cluster, node: usize, is_set: bool) -> usize {
    let (mut from, mut removed) = (Some(0), 0);
    while let Some(start) = from {
        let op = match is_set {
            true => Op::SetPageRemove { from: start, limit: 10_000 },
            false => Op::HashPageRemove { from: start, limit: 10_000 },
        };
        from = match cluster.ask(node, op).result {
            Ok(Reply::MemberPage { members, next }) => {
                removed += members.len();
                next
            }
            Ok(Reply::PairPage { pairs, next }) => {
                removed += pairs.len();
                next
            }
            other => panic!("{other:?}"),
        };
    }
    removed
}

#[test]
fn a_large_collection_is_deleted_in_pages_while_an_owner_lags() {
    for is_set in [true, false] {
        let mut cluster = Cluster::in_sync(3);
        let add = |numbers: std::ops::Range<usize>| match is_set {
            true => Op::SetAdd { members: numbers.map(name).collect() },
            false => Op::HashSet { fields: numbers.map(|at| (name(at), name(at))).collect(), absent_only: false },
        };
        cluster.ask(1, add(0..LARGE));
        cluster.lagging = Some(2);
        cluster.ask(1, add(LARGE..LARGE + 500));
        let refused = RequestError::CollectionTooLarge { entries: 20_000, bytes: 0 };
        assert_eq!(cluster.ask(1, Op::Delete).result, Err(refused.clone()));
        assert_eq!(cluster.ask(1, text()).result, Err(refused), "an overwrite is refused too");
        assert_eq!(remove_all(&mut cluster, 2, is_set), LARGE + 500);
        cluster.lagging = None;
        cluster.pass(5);
        for at in 0..3 {
            assert_eq!(cluster.ask(at, Op::Exists).result, Ok(Reply::Bool(false)));
        }
        assert_eq!(cluster.ask(0, Op::Delete).result, Ok(Reply::Bool(false)), "the key is no longer too large");
    }
}

/// Counter reset baselines remain until garbage collection and must not count as entries.
#[test]
fn an_emptied_hash_of_counters_can_be_overwritten() {
    let mut cluster = Cluster::in_sync(3);
    let count = |field| Op::HashIncrement { field: name(field), by: Decimal::from_integer(1), integer: true };
    for number in 0..LARGE {
        assert!(cluster.ask_with(number % 3, crate::node::tests::own_quorum(), count(number / 3)).result.is_ok());
    }
    assert!(cluster.ask(1, Op::Delete).result.is_err());
    assert_eq!(remove_all(&mut cluster, 1, false), LARGE.div_ceil(3));
    assert_eq!(cluster.ask(0, Op::DeleteRest).result, Ok(Reply::Bool(false)));
    assert_eq!(cluster.ask(0, Op::Exists).result, Ok(Reply::Bool(false)));
    assert_eq!(cluster.ask(2, text()).result, Ok(Reply::Bool(true)));
    assert_eq!(cluster.ask(1, Op::Get).result, Ok(Reply::Value(Some(Bytes::new()))));
}

/// Expired entries must not count against the size limit of a delete or overwrite.
#[test]
fn a_large_expired_set_can_be_overwritten() {
    let mut cluster = Cluster::in_sync(3);
    cluster.ask(1, Op::SetAdd { members: (0..LARGE).map(name).collect() });
    let absent = Op::Set { value: Bytes::new(), expiry: SetExpiry::Never, condition: Condition::Absent, old: false };
    assert_eq!(cluster.ask(0, absent).result, Ok(Reply::Bool(false)), "the condition is still evaluated");
    let ends = Op::SetDeadline { at_ms: Some(cluster.now.wall_ms + 500), condition: DeadlineCondition::Always };
    assert_eq!(cluster.ask(1, ends).result, Ok(Reply::Bool(true)));
    cluster.pass(1);
    assert_eq!(cluster.ask(0, text()).result, Ok(Reply::Bool(true)));
    assert_eq!(cluster.ask(2, Op::Get).result, Ok(Reply::Value(Some(Bytes::new()))));
}

/// Deduplication must come before the size check, or a retry would delete the members added since.
#[test]
fn a_retried_delete_is_not_repeated_after_the_key_has_grown_again() {
    let mut cluster = Cluster::in_sync(3);
    let fill = || Op::SetAdd { members: (0..LARGE).map(name).collect() };
    cluster.ask(1, fill());
    let op_id = OpId::new(cluster.now.wall_ms, [201; 10]);
    assert!(cluster.retry(1, Op::Delete, op_id).result.is_err(), "the key is too large");
    remove_all(&mut cluster, 1, true);
    assert_eq!(cluster.retry(1, Op::DeleteRest, op_id).result, Ok(Reply::Bool(false)));
    cluster.ask(0, fill());
    for at in 0..3 {
        let retry = cluster.retry(at, Op::Delete, op_id);
        assert_eq!(
            (retry.result, retry.receipt.duplicate),
            (Ok(Reply::Bool(false)), true),
            "the retry gets the first reply"
        );
    }
    assert_eq!(cluster.ask(2, Op::SetLength).result, Ok(Reply::Integer(LARGE as i64)));
}

#[test]
fn a_member_that_a_paged_deletion_has_missed_keeps_its_ttl_and_passes_it_to_no_other() {
    let mut cluster = Cluster::in_sync(3);
    for op in [add("missed"), expire_at(cluster.now.wall_ms + 1_000), Op::DeleteRest, add("later")] {
        cluster.write(1, "k", op);
    }
    assert_eq!(cluster.ask(2, Op::SetMembers).result, Ok(members(&["later", "missed"])));
    cluster.pass(2);
    assert_eq!(cluster.ask(2, Op::SetMembers).result, Ok(members(&["later"])));
}
