//! Type checks use a read quorum, so a coordinator that missed a write still sees the key's real type.

use super::Cluster;
use crate::data::decimal::Decimal;
use crate::data::op::{Condition, DeadlineCondition, Op, Reply, Request, RequestError, Response, SetExpiry};
use crate::data::types::Type;

fn set(value: &'static str, condition: Condition, old: bool) -> Op {
    Op::Set { value: value.into(), condition, expiry: SetExpiry::Never, old }
}

fn add(member: &'static str) -> Op {
    Op::SetAdd { members: vec![member.into()] }
}

/// For each node: runs `first` on all nodes and `later` without that node, then calls `check` with the stale node and
/// an up-to-date one.
fn stale(first: Vec<Op>, later: Vec<Op>, check: impl Fn(&mut Cluster, usize, usize)) {
    for away in 0..3 {
        let other = (away + 1) % 3;
        let mut cluster = Cluster::in_sync(3);
        for op in &first {
            assert!(cluster.ask(other, op.clone()).result.is_ok());
        }
        cluster.pass(3);
        cluster.unreachable = vec![away];
        for op in &later {
            assert!(cluster.ask(other, op.clone()).result.is_ok());
        }
        cluster.unreachable.clear();
        check(&mut cluster, away, other);
    }
}

/// `GETSET` must not delete an acknowledged set that its coordinator missed.
#[test]
fn a_set_that_the_coordinator_missed_is_not_treated_as_absent() {
    stale(Vec::new(), vec![add("a")], |cluster, away, other| {
        let result = cluster.ask(away, set("v", Condition::Always, true)).result;
        assert_eq!(result, Err(RequestError::WrongType));
        assert_eq!(cluster.ask(away, set("v", Condition::Absent, false)).result, Ok(Reply::Bool(false)));
        cluster.pass(5);
        for at in [away, other] {
            assert_eq!(cluster.ask(at, Op::SetMembers).result, Ok(Reply::Members(vec!["a".into()])));
            assert_eq!(cluster.ask(at, Op::Kinds).result, Ok(Reply::Kinds(vec![Type::Set])));
        }
    });
}

/// The string must replace every member, not only those that the bounded probe read.
#[test]
fn a_string_replaces_a_whole_set_that_the_coordinator_missed() {
    let members = (0..1_000).map(|number: u32| number.to_string().into()).collect();
    stale(Vec::new(), vec![Op::SetAdd { members }], |cluster, away, other| {
        assert_eq!(cluster.ask(away, set("v", Condition::Present, false)).result, Ok(Reply::Bool(true)));
        cluster.pass(5);
        for at in [away, other] {
            assert_eq!(cluster.ask(at, Op::Kinds).result, Ok(Reply::Kinds(vec![Type::String])));
        }
    });
}

/// The first rows of the key have expired, but a member added later is live.
#[test]
fn a_live_member_after_expired_ones_makes_the_key_exist() {
    let mut cluster = Cluster::in_sync(3);
    let members = (0..500).map(|number: u32| number.to_string().into()).collect();
    assert!(cluster.ask(1, Op::SetAdd { members }).result.is_ok());
    let at_ms = Some(cluster.now.wall_ms + 500);
    let ends = Op::SetDeadline { at_ms, condition: DeadlineCondition::Always };
    assert_eq!(cluster.ask(1, ends).result, Ok(Reply::Bool(true)));
    cluster.pass(1);
    assert_eq!(cluster.ask(1, add("x")).result, Ok(Reply::Integer(1)));
    for at in 0..3 {
        assert_eq!(cluster.ask(at, set("v", Condition::Absent, false)).result, Ok(Reply::Bool(false)), "at {at}");
        assert_eq!(cluster.ask(at, set("v", Condition::Always, true)).result, Err(RequestError::WrongType));
    }
}

/// An owner that missed the string's deletion must not reject operations on the set that replaced it.
#[test]
fn a_deleted_string_causes_no_type_error() {
    let first = vec![set("text", Condition::Always, false)];
    stale(first.clone(), vec![Op::Delete, add("a")], |cluster, away, other| {
        let asked = Op::SetContains { members: vec!["z".into()] };
        assert_eq!(cluster.ask(away, asked).result, Ok(Reply::Bools(vec![false])));
        assert_eq!(cluster.ask(away, add("b")).result, Ok(Reply::Integer(1)));
        cluster.pass(5);
        for at in [away, other] {
            let members = vec!["a".into(), "b".into()];
            assert_eq!(cluster.ask(at, Op::SetMembers).result, Ok(Reply::Members(members)));
            assert_eq!(cluster.ask(at, Op::Get).result, Err(RequestError::WrongType));
        }
    });
    stale(first, vec![Op::Delete], |cluster, away, _| {
        assert_eq!(cluster.ask(away, set("v", Condition::Absent, false)).result, Ok(Reply::Bool(true)));
    });
}

/// The stale coordinator still holds a non-numeric string.
#[test]
fn a_number_that_the_coordinator_missed_can_be_incremented() {
    let more = || Op::Increment { by: Decimal::from_integer(1), integer: true };
    let first = vec![set("text", Condition::Always, false)];
    stale(first.clone(), vec![set("5", Condition::Always, false)], |cluster, away, other| {
        assert_eq!(cluster.ask(away, more()).result, Ok(Reply::Integer(6)));
        cluster.pass(5);
        assert_eq!(cluster.ask(other, Op::Get).result, Ok(Reply::Value(Some("6".into()))));
    });
    stale(first, Vec::new(), |cluster, away, _| {
        assert_eq!(cluster.ask(away, more()).result, Err(RequestError::NotInteger), "no owner holds a number");
    });
}

/// Runs a request that may add a second data type to the key.
fn mix_types(cluster: &mut Cluster, node: usize, op: Op) -> Response {
    let ticket = cluster.post(node, Request { mixes: true, ..cluster.first_attempt("k", op) }, false);
    cluster.await_response(ticket)
}

/// An import must be able to restore a key that holds two types.
#[test]
fn a_request_may_opt_into_mixing_types() {
    let mut cluster = Cluster::in_sync(3);
    assert!(cluster.ask(1, set("v", Condition::Always, false)).result.is_ok());
    assert_eq!(cluster.ask(0, add("a")).result, Err(RequestError::WrongType));
    assert_eq!(mix_types(&mut cluster, 0, add("a")).result, Ok(Reply::Integer(1)));
    cluster.pass(3);
    assert_eq!(cluster.ask(2, Op::Kinds).result, Ok(Reply::Kinds(vec![Type::String, Type::Set])));
    assert_eq!(cluster.ask(2, Op::Get).result, Ok(Reply::Value(Some("v".into()))));
    assert_eq!(mix_types(&mut cluster, 1, set("w", Condition::Always, false)).result, Ok(Reply::Bool(true)));
    cluster.pass(3);
    assert_eq!(cluster.ask(0, Op::SetMembers).result, Ok(Reply::Members(vec!["a".into()])));
}
