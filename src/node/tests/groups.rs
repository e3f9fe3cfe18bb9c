//! A transaction takes its keys and runs its commands in one round, and holds no key while a message travels.

use super::{Cluster, ROUND_TRIP_US, put, text};
use crate::data::consistency::Consistency;
use crate::data::id::OpId;
use crate::data::op::{Condition, DeadlineCondition, Key, Op, Reply, Request, RequestError, SetExpiry};
use crate::data::terms::Terms;
use crate::node::coordinator::is_declined;
use crate::node::injected_bugs::InjectedBug;
use crate::node::io::{RequestTicket, ShardOptions};
use crate::wire::unit::{Action, Claim, Envelope, LockId, Place};

fn append() -> Op {
    Op::Append { value: "x".into() }
}

impl Cluster {
    fn lock_id(&self, unit: u64) -> LockId {
        LockId { unit, node: self.nodes[0].0 }
    }

    /// Sends an action from `driver` without letting time pass.
    fn act(&mut self, driver: usize, key: &str, action: Action, op: Op) -> RequestTicket {
        let mut random = [0; 10];
        random[..8].copy_from_slice(&self.requests.to_be_bytes());
        let op_id = (!op.is_read()).then(|| OpId::new(self.now.wall_ms, random));
        let request = Request::new(Key::new(key.to_string()), Envelope { action, op }.into_op());
        self.submit(driver, Request { op_id, ..request }, Terms::default())
    }

    /// Sends a whole transaction, and returns the tickets of its `Take`s and then of its commands.
    fn open(&mut self, driver: usize, unit: u64, keys: &[&str], commands: Vec<(&str, Op)>) -> Vec<RequestTicket> {
        let (lock_id, count) = (self.lock_id(unit), keys.len() + commands.len());
        let place = |number: usize| Place { number: number as u32, is_first: number == 0 };
        let mut tickets = Vec::new();
        for key in keys {
            tickets.push(self.act(
                driver,
                key,
                Action::Take { lock_id, place: place(tickets.len()), waited_us: 0 },
                Op::Exists,
            ));
        }
        for (key, op) in commands {
            let (place, is_last) = (place(tickets.len()), tickets.len() + 1 == count);
            tickets.push(self.act(driver, key, Action::Step { lock_id, place, is_last, is_timed: true }, op));
        }
        tickets
    }

    fn results(&mut self, tickets: Vec<RequestTicket>) -> Vec<Result<Reply, RequestError>> {
        tickets.into_iter().map(|ticket| self.answer(ticket).0.result).collect()
    }

    fn lock_firmly(&mut self, unit: u64, key: &str) -> Result<Reply, RequestError> {
        let ticket = self.act(0, key, Action::Lock { unit, claim: Claim::Firm, waited_us: 0, wait_us: 0 }, Op::Exists);
        self.answer(ticket).0.result
    }
}

#[test]
fn many_transactions_on_two_busy_keys_share_three_round_trips_through_any_node() {
    for (driver, is_one_down) in [(0, false), (1, false), (2, false), (1, true)] {
        let mut cluster = Cluster::distant();
        cluster.isolate(is_one_down.then_some(2));
        let (began_us, units) = (cluster.now.mono_us, 1..=50);
        let prepare = |(unit, key)| cluster.act(driver, key, Action::Prepare { unit }, Op::Exists);
        let prepared = units.clone().flat_map(|unit| [(unit, "a"), (unit, "k")]).map(prepare).collect();
        cluster.results(prepared);
        let open = |unit| cluster.open(driver, unit, &["a", "k"], vec![("k", append()), ("a", append())]);
        let mut lengths = Vec::new();
        for tickets in units.map(open).collect::<Vec<_>>() {
            let results = cluster.results(tickets);
            assert_eq!(results[2], results[3], "another transaction ran between the two commands");
            lengths.push(results[2].clone().unwrap());
        }
        assert_eq!(lengths, (1..=50).map(Reply::Integer).collect::<Vec<_>>());
        assert_eq!((cluster.now.mono_us - began_us) / ROUND_TRIP_US, if driver == 0 { 2 } else { 3 });
        assert_eq!(["a", "k"].map(|key| cluster.lock_firmly(99, key)), [Ok(Reply::Bool(true)), Ok(Reply::Bool(true))]);
    }
}

#[test]
fn a_transaction_that_is_refused_a_key_runs_nothing_and_keeps_no_other() {
    let mut cluster = Cluster::new();
    cluster.lock_firmly(5, "k").unwrap();
    let tickets = cluster.open(1, 7, &["a", "k"], vec![("a", put("v")), ("k", put("v"))]);
    let results = cluster.results(tickets);
    assert_eq!(results[..2], [Ok(Reply::Bool(true)), Ok(Reply::Integer(5))]);
    assert!(results[2..].iter().all(|result| result.as_ref().is_err_and(is_declined)), "{results:?}");
    assert_eq!(cluster.run(2, "a", Op::Get), Reply::Value(None));
    assert_eq!(cluster.lock_firmly(9, "a"), Ok(Reply::Bool(true)));
}

#[test]
fn a_failed_command_ends_its_group_and_leaves_the_keys_with_the_transaction() {
    let mut cluster = Cluster::new();
    let add = Op::SetAdd { members: vec!["m".into()] };
    let tickets = cluster.open(1, 7, &["k"], vec![("k", put("v")), ("k", add), ("k", append())]);
    let results = cluster.results(tickets);
    assert!(results[2].is_err() && results[3].as_ref().is_err_and(is_declined), "{results:?}");
    assert_eq!(cluster.lock_firmly(9, "k"), Ok(Reply::Integer(7)));
    assert_eq!(cluster.run(2, "k", Op::Get), text("v"));
}

#[test]
fn a_ttl_counts_from_the_end_of_the_wait_for_the_keys() {
    let mut cluster = Cluster::new();
    cluster.lock_firmly(5, "k").unwrap();
    let at_ms = cluster.now.wall_ms + 60;
    let set = Op::Set { value: "v".into(), expiry: SetExpiry::At(at_ms), condition: Condition::Absent, old: false };
    let tickets = cluster.open(1, 7, &["k"], vec![("k", set), ("k", append()), ("k", Op::Deadline)]);
    cluster.tick(120);
    cluster.act(0, "k", Action::End(cluster.lock_id(5)), Op::Exists);
    // The driver subtracts its own time of sending from the reply.
    assert_eq!(cluster.results(tickets)[2..], [Ok(Reply::Integer(2)), Ok(Reply::Deadline(Some(Some(at_ms))))]);
    assert_eq!(cluster.run(2, "k", Op::Deadline), Reply::Deadline(Some(Some(at_ms + 120))));
}

#[test]
fn a_transaction_does_not_begin_just_before_the_expiry_of_a_key_that_it_took_early() {
    let mut cluster = Cluster::new();
    let expiry = SetExpiry::At(cluster.now.wall_ms + 110);
    cluster.run(0, "a", Op::Set { value: "v".into(), expiry, condition: Condition::Always, old: false });
    cluster.lock_firmly(5, "k").unwrap();
    let tickets = cluster.open(1, 7, &["a", "k"], vec![("a", Op::Get)]);
    cluster.tick(100);
    cluster.act(0, "k", Action::End(cluster.lock_id(5)), Op::Exists);
    assert_eq!(cluster.results(tickets)[2], Ok(Reply::Value(None)));
}

#[test]
fn waiting_transactions_leave_room_for_their_own_commands_and_for_other_keys() {
    let mut cluster = Cluster::new();
    cluster.nodes[0] = cluster.boot(ShardOptions { requests_max: 20, ..ShardOptions::new(cluster.nodes[0].0) });
    cluster.wait(5);
    cluster.lock_firmly(99, "k").unwrap();
    let waiting: Vec<_> = (1..=10).map(|unit| cluster.open(1, unit, &["k"], vec![("k", append()); 5])).collect();
    assert_eq!(cluster.run(0, "a", put("v")), Reply::Bool(true));
    cluster.act(0, "k", Action::End(cluster.lock_id(99)), Op::Exists);
    let successes = |tickets| cluster.results(tickets).into_iter().filter(Result::is_ok).count();
    assert_eq!(waiting.into_iter().map(successes).collect::<Vec<_>>(), [6, 6, 0, 0, 0, 0, 0, 0, 0, 0]);
}

#[test]
fn a_wait_for_a_question_that_has_long_expired_is_not_taken_for_a_stall() {
    let mut cluster = Cluster { cut: [(1, 0), (2, 0)].into(), ..Cluster::distant() };
    let prepared = ["a", "k"].map(|key| cluster.act(0, key, Action::Prepare { unit: 1 }, Op::Exists));
    cluster.results(prepared.into());
    cluster.wait(1);
    let stalls = cluster.count("stood_still_total");
    let takes = cluster.open(0, 1, &["a", "k"], Vec::new());
    assert_eq!(cluster.results(takes), [Ok(Reply::Bool(true)), Ok(Reply::Bool(true))]);
    assert_eq!(cluster.count("stood_still_total"), stalls);
}

#[test]
fn a_transaction_does_not_inherit_a_deleted_ttl_through_a_write_in_flight() {
    // The removal of a page closes no generation.
    let remove = || Op::SetPageRemove { from: 0, limit: 10 };
    for (bug, removal, survivors) in [
        (InjectedBug::None, Op::Delete, 2),
        (InjectedBug::None, Op::SetRemove { members: vec!["deleted".into()] }, 2),
        (InjectedBug::None, remove(), 2),
        (InjectedBug::DoubtfulAnchorsTrusted, remove(), 1),
    ] {
        let mut cluster = Cluster::distant_with_bug(bug);
        let add = |member: &'static str| Op::SetAdd { members: vec![member.into()] };
        let at_ms = Some(cluster.now.wall_ms + 5_000);
        cluster.run(0, "k", add("deleted"));
        cluster.wait(1);
        (cluster.cut, cluster.repairs) = ([(0, 2), (1, 2)].into(), false);
        cluster.run(0, "k", Op::SetDeadline { at_ms, condition: DeadlineCondition::Always });
        cluster.run(0, "k", removal);
        cluster.tick(100);
        cluster.cut.clear();

        cluster.act(0, "k", Action::Prepare { unit: 1 }, Op::Exists);
        (0..20).for_each(|_| cluster.tick(1));
        // The third owner has missed the TTL and the deletion, so this member shares that TTL until it is relocated.
        let misplaced = cluster.request("k", add("misplaced"), Consistency::default());
        let mut tickets = vec![cluster.submit(2, misplaced, Terms::default())];
        (0..40).for_each(|_| cluster.tick(1));
        tickets.extend(cluster.open(0, 1, &["k"], vec![("k", add("confirmed"))]));
        assert!(cluster.results(tickets).iter().all(Result::is_ok));

        cluster.repairs = true;
        cluster.wait(6);
        let members = cluster.run(1, "k", Op::SetMembers);
        assert!(matches!(&members, Reply::Members(members) if members.len() == survivors), "{bug:?}: {members:?}");
    }
}

#[test]
fn every_driver_gets_its_lock_from_the_first_owner_with_room_or_else_from_the_last() {
    for (full, down, grantor) in
        [(&[0][..], None, 1), (&[1], None, 0), (&[0, 1], None, 2), (&[0, 1, 2], None, 2), (&[0, 1], Some(2), 1)]
    {
        let mut cluster = Cluster::of(&["z"; 4], 1);
        cluster.isolate(down);
        cluster.full.extend(full);
        let (unit, claim, node) = (7, Claim::Firm, cluster.nodes[grantor].0);
        for driver in (0..4).filter(|driver| Some(*driver) != down) {
            for action in [
                Action::Prepare { unit },
                Action::Begin { unit },
                Action::Lock { unit, claim, waited_us: 0, wait_us: 0 },
                Action::LockAndConfirm { unit, claim, waited_us: 0, wait_us: 0 },
            ] {
                let case = format!("{action:?} from {driver} while {full:?} are full");
                let ticket = cluster.act(driver, "k", action, Op::Exists);
                let response = cluster.answer(ticket).0;
                assert_eq!(
                    (response.result, response.receipt.coordinator),
                    (Ok(Reply::Bool(true)), Some(node)),
                    "{case}"
                );
                cluster.act(driver, "k", Action::End(LockId { unit, node }), Op::Exists);
            }
        }
    }
}
