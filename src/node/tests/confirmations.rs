//! The commands of a transaction or script run on a confirmed copy, and share their round trips.

use super::{Cluster, ROUND_TRIP_US, put, text};
use crate::data::consistency::{Consistency, Level};
use crate::data::op::{DeadlineCondition, Op, Reply, RequestError};
use crate::data::terms::Terms;
use crate::node::coordinator::is_declined;
use crate::node::injected_bugs::InjectedBug;
use crate::node::io::RequestTicket;
use crate::wire::unit::{Action, Claim, Envelope, LockId, Place};

impl Cluster {
    /// Takes the lock of `k` at its first owner, for a unit that `driver` runs.
    fn lock_and_confirm(&mut self, driver: usize) -> LockId {
        let lock = Action::LockAndConfirm { unit: 7, claim: Claim::Firm, waited_us: 0, wait_us: 150_000 };
        assert_eq!(self.run(driver, "k", lock.into_op()), Reply::Bool(true));
        LockId { unit: 7, node: self.nodes[0].0 }
    }

    /// Sends numbered steps without waiting, and returns their results.
    fn run_steps(&mut self, driver: usize, lock_id: LockId, steps: Vec<(u32, Op)>) -> Vec<Result<Reply, RequestError>> {
        let mut tickets = Vec::new();
        for (number, op) in steps {
            let action = Action::Step {
                lock_id,
                place: Place { number, is_first: number == 0 },
                is_last: false,
                is_timed: false,
            };
            let request = self.request("k", Envelope { action, op }.into_op(), Consistency::default());
            tickets.push(self.submit(driver, request, Terms::default()));
        }
        tickets.into_iter().map(|ticket| self.answer(ticket).0.result).collect()
    }
}

fn append(value: &'static str) -> Op {
    Op::Append { value: value.into() }
}

#[test]
fn a_transaction_takes_three_round_trips_and_two_at_the_first_owner() {
    for (driver, round_trips) in [(0, 2), (1, 3), (2, 3)] {
        let mut cluster = Cluster::distant();
        let (began_us, at_ms) = (cluster.now.mono_us, Some(cluster.now.wall_ms + 60_000));
        let expire = Op::SetDeadline { at_ms, condition: DeadlineCondition::Always };
        let lock_id = cluster.lock_and_confirm(driver);
        let results = cluster.run_steps(driver, lock_id, (0..).zip([put("a"), append("b"), expire, Op::Get]).collect());
        assert_eq!(results, [Reply::Bool(true), Reply::Integer(2), Reply::Bool(true), text("ab")].map(Ok));
        assert_eq!((cluster.now.mono_us - began_us) / ROUND_TRIP_US, round_trips);
    }
}

#[test]
fn a_step_that_overtakes_another_is_declined_with_all_later_ones() {
    let mut cluster = Cluster::new();
    let lock_id = cluster.lock_and_confirm(1);
    let results =
        cluster.run_steps(1, lock_id, vec![(0, put("a")), (2, append("c")), (1, append("b")), (3, append("d"))]);
    assert!(results[0].is_ok() && results[1..].iter().all(|it| it.as_ref().is_err_and(is_declined)), "{results:?}");
    assert_eq!(cluster.run(2, "k", Op::Get), text("a"));
}

#[test]
fn an_owner_that_has_missed_a_write_reads_the_others() {
    let mut cluster = Cluster::new();
    cluster.repairs = false;
    cluster.cut.insert((1, 0));
    cluster.run(1, "k", put("missed"));
    cluster.cut.clear();
    let lock_id = cluster.lock_and_confirm(0);
    assert!(cluster.run_steps(0, lock_id, vec![(0, Op::Get)])[0].as_ref().is_err_and(is_declined));
    assert_eq!(cluster.run(0, "k", Envelope { action: Action::Run(lock_id), op: Op::Get }.into_op()), text("missed"));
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
    cluster.run(0, "k", Envelope { action: Action::Run(lock_id), op: Op::Delete }.into_op());
    cluster.isolate(Some(0));
    assert_eq!(cluster.run(1, "k", Op::Get), Reply::Value(None));
}

impl Cluster {
    fn submit_action(&mut self, action: Action, op: Op) -> RequestTicket {
        let request = self.request("k", Envelope { action, op }.into_op(), Consistency::default());
        self.submit(0, request, Terms::default())
    }

    /// Lets four units ask for the lock of `k` at its first owner.
    fn ask_for_locks(&mut self) -> [(LockId, RequestTicket); 4] {
        [1, 2, 3, 4].map(|unit| {
            let lock = Action::LockAndConfirm { unit, claim: Claim::Firm, waited_us: 0, wait_us: 150_000 };
            (LockId { unit, node: self.nodes[0].0 }, self.submit_action(lock, Op::Exists))
        })
    }

    /// Runs the deferred `writes` of a script that has its key, releases the key, and starts to settle them.
    fn defer_all(&mut self, lock_id: LockId, writes: Vec<Op>) -> RequestTicket {
        let count = writes.len() as u32;
        for op in writes {
            let ticket = self.submit_action(Action::Defer(lock_id), op);
            let response = self.answer(ticket).0;
            assert!(response.result.is_ok() && response.receipt.acks.is_empty(), "{response:?}");
        }
        self.submit_action(Action::End(lock_id), Op::Exists);
        self.submit_action(Action::Settle { lock_id, writes: count }, Op::Exists)
    }
}

#[test]
fn the_scripts_on_a_busy_key_share_two_round_trips() {
    let mut cluster = Cluster::distant();
    let began_us = cluster.now.mono_us;
    let settlements = cluster.ask_for_locks().map(|(lock_id, lock)| {
        assert_eq!(cluster.answer(lock).0.result, Ok(Reply::Bool(true)));
        cluster.defer_all(lock_id, vec![append("a"), append("b"), append("c")])
    });
    for settlement in settlements {
        let response = cluster.answer(settlement).0;
        assert!(response.result.is_ok() && response.receipt.owners() >= 2, "{response:?}");
    }
    assert_eq!((cluster.now.mono_us - began_us) / ROUND_TRIP_US, 2);
    assert_eq!(cluster.run(1, "k", Op::Get), text(&"abc".repeat(4)));
}

#[test]
fn the_transactions_on_a_busy_key_share_two_round_trips() {
    let mut cluster = Cluster::distant();
    let began_us = cluster.now.mono_us;
    let steps = cluster.ask_for_locks().map(|(lock_id, lock)| {
        assert_eq!(cluster.answer(lock).0.result, Ok(Reply::Bool(true)));
        [(0, "a"), (1, "b")].map(|(number, value)| {
            let step = Action::Step {
                lock_id,
                place: Place { number, is_first: number == 0 },
                is_last: number == 1,
                is_timed: false,
            };
            cluster.submit_action(step, append(value))
        })
    });
    for (step, length) in steps.into_iter().flatten().zip(1..) {
        assert_eq!(cluster.answer(step).0.result, Ok(Reply::Integer(length)));
    }
    assert_eq!((cluster.now.mono_us - began_us) / ROUND_TRIP_US, 2);
}

#[test]
fn a_prepared_script_takes_one_round_trip_unless_its_confirmation_has_grown_old() {
    for (pause_ms, round_trips) in [(60, 1), (300, 2)] {
        let mut cluster = Cluster::distant();
        cluster.submit_action(Action::Prepare { unit: 7 }, Op::Exists);
        (0..pause_ms).for_each(|_| cluster.tick(1));
        let began_us = cluster.now.mono_us;
        let lock_id = cluster.lock_and_confirm(0);
        let settlement = cluster.defer_all(lock_id, vec![append("a"), append("b")]);
        assert!(cluster.answer(settlement).0.result.is_ok());
        assert_eq!((cluster.now.mono_us - began_us) / ROUND_TRIP_US, round_trips);
    }
}

#[test]
fn a_settlement_fails_if_a_deferred_write_reaches_too_few_owners() {
    for planted in [InjectedBug::None, InjectedBug::DeferredWritesUnawaited] {
        let mut cluster = Cluster::distant_with_bug(planted);
        let lock_id = cluster.lock_and_confirm(0);
        cluster.run(0, "k", Envelope { action: Action::Run(lock_id), op: Op::Get }.into_op());
        cluster.cut.extend([(0, 1), (0, 2)]);
        let settlement = cluster.defer_all(lock_id, vec![put("a")]);
        assert_eq!(cluster.answer(settlement).0.result.is_err(), planted == InjectedBug::None);
    }
}

#[test]
fn a_settlement_fails_at_an_owner_that_has_restarted() {
    let mut cluster = Cluster::new();
    let lock_id = LockId { unit: 7, node: cluster.nodes[0].0 };
    let settlement = cluster.submit_action(Action::Settle { lock_id, writes: 1 }, Op::Exists);
    assert!(matches!(cluster.answer(settlement).0.result, Err(RequestError::Disconnected { mutation: true, .. })));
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
        let op = match is_in_unit {
            true => Envelope { action: Action::Run(cluster.lock_and_confirm(0)), op: removal }.into_op(),
            false => removal,
        };
        cluster.run(0, "k", op);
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
    let op = Envelope { action: Action::Run(cluster.lock_and_confirm(0)), op }.into_op();
    let response = cluster.run_with(0, "k", op, Terms::default()).0;
    assert!(response.result.is_ok() && !response.receipt.disagreed.is_empty(), "{response:?}");
}

/// A lane holds a reply back for its fsync only if the receipt lists one.
#[test]
fn a_settlement_lists_the_fsync_of_its_owner_if_any_of_its_writes_is_durable() {
    let plain = Consistency::default();
    let durable = Consistency { durable: Some(Level::Quorum), ..plain };
    for levels in [[plain; 3], [durable, plain, plain], [plain, durable, plain], [plain, plain, durable]] {
        let mut cluster = Cluster::distant();
        let lock_id = cluster.lock_and_confirm(0);
        for consistency in levels {
            let op = Envelope { action: Action::Defer(lock_id), op: append("a") }.into_op();
            let request = cluster.request("k", op, consistency);
            assert!(cluster.call(0, request, Terms::default()).0.receipt.acks.is_empty(), "the write is deferred");
        }
        let settlement = cluster.submit_action(Action::Settle { lock_id, writes: 3 }, Op::Exists);
        let response = cluster.answer(settlement).0;
        let own = response.receipt.acks.iter().find(|ack| ack.node == lock_id.node).map(|ack| ack.fsynced);
        assert_eq!((response.result, own), (Ok(Reply::Bool(true)), Some(levels.contains(&durable))), "{levels:?}");
    }
}
