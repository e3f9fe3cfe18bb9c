//! The commands of a transaction or script run on a confirmed copy.

use super::{Cluster, put, text};
use crate::data::consistency::Consistency;
use crate::data::op::{Op, Reply};
use crate::data::terms::Terms;
use crate::data::unit::{Action, Claim, LockId};

impl Cluster {
    /// Takes the lock of `k` at its first owner, for a unit that `driver` runs.
    fn lock_and_confirm(&mut self, driver: usize) -> LockId {
        let lock = Action::LockAndConfirm { unit: 7, claim: Claim::Firm, waited_us: 0, wait_us: 150_000 };
        assert_eq!(self.run_action(driver, lock, Op::Exists).result, Ok(Reply::Bool(true)));
        LockId { unit: 7, node: self.nodes[0].0 }
    }
}

#[test]
fn an_owner_that_has_missed_a_write_reads_the_others() {
    let mut cluster = Cluster::new();
    cluster.repairs = false;
    cluster.cut.insert((1, 0));
    cluster.run(1, "k", put("missed"));
    cluster.cut.clear();
    let lock_id = cluster.lock_and_confirm(0);
    assert_eq!(cluster.run_action(0, Action::Run(lock_id), Op::Get).result, Ok(text("missed")));
}

#[test]
fn a_removal_that_finds_nothing_still_reaches_the_owners_that_have_the_value() {
    let mut cluster = Cluster::new();
    cluster.run(0, "k", put("v"));
    cluster.repairs = false;
    cluster.cut.extend([(0, 1), (0, 2)]);
    let alone = cluster.request("k", Op::Delete, Consistency::ONE);
    cluster.call(0, alone, Terms::default()).0.result.unwrap();
    cluster.cut.clear();
    let lock_id = cluster.lock_and_confirm(0);
    cluster.run_action(0, Action::Run(lock_id), Op::Delete).result.unwrap();
    cluster.isolate(Some(0));
    assert_eq!(cluster.run(1, "k", Op::Get), Reply::Value(None));
}

#[test]
fn a_removal_also_reaches_the_entries_whose_earlier_removal_an_owner_has_missed() {
    let members = |names: &[&'static str]| names.iter().map(|name| (*name).into()).collect();
    let removals = [Op::Delete, Op::SetRemove { members: members(&["a", "b"]) }];
    for (removal, is_in_unit) in removals.iter().flat_map(|op| [(op.clone(), false), (op.clone(), true)]) {
        let mut cluster = Cluster::new();
        cluster.run(0, "k", Op::SetAdd { members: members(&["a", "b"]) });
        (cluster.repairs, cluster.cut) = (false, [(0, 1), (0, 2)].into());
        let alone = cluster.request("k", Op::SetRemove { members: members(&["a"]) }, Consistency::ONE);
        cluster.call(0, alone, Terms::default()).0.result.unwrap();
        cluster.cut.clear();
        if is_in_unit {
            let lock_id = cluster.lock_and_confirm(0);
            cluster.run_action(0, Action::Run(lock_id), removal).result.unwrap();
        } else {
            cluster.run(0, "k", removal);
        }
        cluster.isolate(Some(0));
        assert_eq!(cluster.run(1, "k", Op::SetLength), Reply::Integer(0), "in a unit: {is_in_unit}");
    }
}

#[test]
fn a_write_without_effect_reads_the_others_if_they_lack_too_much() {
    let fields = |value: u8| (0..4u8).map(|name| (vec![name].into(), vec![value; 100 << 10].into())).collect();
    let mut cluster = Cluster::new();
    cluster.run(0, "k", Op::HashSet { fields: fields(0), absent_only: false });
    (cluster.repairs, cluster.cut) = (false, [(0, 1), (0, 2)].into());
    let alone = cluster.request("k", Op::HashSet { fields: fields(1), absent_only: false }, Consistency::ONE);
    cluster.call(0, alone, Terms::default()).0.result.unwrap();
    cluster.cut.clear();
    let op = Op::HashSet { fields: vec![(vec![0].into(), "v".into())], absent_only: true };
    let lock_id = cluster.lock_and_confirm(0);
    let response = cluster.run_action(0, Action::Run(lock_id), op);
    assert!(response.result.is_ok() && !response.receipt.disagreed.is_empty(), "{response:?}");
}
