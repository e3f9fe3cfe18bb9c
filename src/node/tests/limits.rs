//! A request that must exceed a limit is refused before it reads its key or builds its write.

use bytes::Bytes;

use super::Cluster;
use crate::data::list::{End, ListOp};
use crate::data::op::{Op, Reply, RequestError};
use crate::data::sorted::{ScoreRule, SortedOp};
use crate::data::terms::Terms;
use crate::ring::policy::Policy;
use crate::ring::record::Record;
use crate::ring::view::View;

const TOO_MANY: u32 = 120_000;

fn push(values: Vec<Bytes>) -> Op {
    ListOp::Push { end: End::Right, values, if_exists: false }.into()
}

fn is_refused(cluster: &mut Cluster, op: Op, terms: Terms) -> bool {
    matches!(cluster.run_with(1, "k", op, terms).0.result, Err(RequestError::CollectionTooLarge { .. }))
}

#[test]
fn an_addition_of_too_many_entries_is_refused_at_admission() {
    let names: Vec<Bytes> = (0..TOO_MANY).map(|number| number.to_string().into()).collect();
    let scored = names.iter().map(|name| (name.clone(), 1.0)).collect();
    let additions = [
        push(names.clone()),
        Op::HashSet { fields: names.iter().map(|name| (name.clone(), Bytes::new())).collect(), absent_only: false },
        Op::from(SortedOp::Add { members: scored, rule: ScoreRule::ALWAYS, counts_changes: false }),
        Op::SetAdd { members: names },
    ];
    let mut cluster = Cluster::new();
    for op in additions {
        for serial in [None, Some(true)] {
            cluster.take_reads();
            assert!(is_refused(&mut cluster, op.clone(), Terms { serial, ..Terms::default() }));
            assert_eq!((cluster.take_reads(), cluster.count("forwards_total")), (0, 0));
        }
    }
    let repeated = Op::SetAdd { members: vec!["a".into(); TOO_MANY as usize] };
    assert_eq!(cluster.run(0, "k", repeated), Reply::Integer(1), "a repeated member is one entry");
}

#[test]
fn a_removal_of_too_many_elements_is_refused_from_the_length_of_the_list() {
    let mut cluster = Cluster::of(&["z"; 3], 1);
    (0..3).for_each(|_| drop(cluster.run(0, "k", push(vec!["x".into(); 34_000]))));
    for op in [ListOp::Pop { end: End::Left, count: TOO_MANY.into() }, ListOp::Trim { start: 0, stop: 0 }] {
        cluster.take_reads();
        assert!(is_refused(&mut cluster, op.into(), Terms::default()));
        let reads = cluster.take_reads();
        assert!(reads < 20_000, "{reads} entries were read");
    }
}

#[test]
fn a_large_key_under_a_policy_is_deleted_at_one_position() {
    let mut cluster = Cluster::new();
    let policies = [Policy::new(Default::default(), "k")].into();
    let record = Record { epoch: 1, policies, ..Record::first((*cluster.view.layout).clone()) };
    cluster.view = View::of_record(&record).all_up();
    cluster.isolate(None);
    cluster.run(0, "k", push(vec!["job".into(); 5_000]));
    let mut positions = Vec::new();
    for (op, expected) in [
        (Op::from(ListOp::Length), Reply::Integer(5_000)),
        (Op::Delete, Reply::Bool(true)),
        (Op::Delete, Reply::Bool(false)),
        (push(vec!["new".into()]), Reply::Integer(1)),
        (Op::Deadline, Reply::Deadline(Some(None))),
        (Op::Delete, Reply::Bool(true)),
        (Op::from(ListOp::Length), Reply::Integer(0)),
    ] {
        let (response, proof) = cluster.run_with(0, "k", op, Terms::default());
        assert_eq!(response.result, Ok(expected));
        positions.extend(proof.position);
    }
    assert_eq!(positions[1], positions[0] + 1);
    cluster.wait(120);
    assert!(cluster.rows(1) < 10, "garbage collection has left {} rows", cluster.rows(1));
}
