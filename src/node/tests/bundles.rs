//! A script or transaction runs as one request at its owner, or leaves no trace. Stamps order the transactions on several slots.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;

use super::{Cluster, ROUND_TRIP_US, put, text};
use crate::data::bundle::{Bundle, COMMANDS_MAX, Command, Decline, Turn, Verdict, Work};
use crate::data::consistency::{Consistency, Level};
use crate::data::id::{OpId, Partition};
use crate::data::op::{Condition, DeadlineCondition, Key, Op, Reply, Request, RequestError, Response, SetExpiry};
use crate::data::terms::Terms;
use crate::data::unit::{Action, Claim, LockId};
use crate::node::coordinator::unit::bundle::{Destination, Interpreter, Output};
use crate::node::coordinator::unit::trial::Halt;
use crate::node::injected_bugs::InjectedBug;
use crate::node::io::{RequestTicket, ShardOptions};
use crate::ring::layout::Layout;
use crate::ring::record::{Change, Phase, Record};
use crate::ring::view::View;

/// Another key in the slot of `k`.
const NEAR: &str = "{k}a";
const NOT_NOW: Verdict = Verdict::Declined(Decline::NotNow);

fn append() -> Op {
    Op::Append { value: "x".into() }
}

fn add(member: &'static str) -> Op {
    Op::SetAdd { members: vec![member.into()] }
}

fn pop() -> Op {
    Op::SetPick { count: 1, repeat: false, remove: true, seed: 0 }
}

fn replies<const N: usize>(replies: [Reply; N]) -> Verdict {
    Verdict::Results(replies.map(Ok).into())
}

/// A script that sends these requests. Its removal of a member ends a move.
struct Fixed(Vec<(&'static str, Op)>);

impl Interpreter for Fixed {
    fn run(
        &self,
        _: &Bytes,
        _: &[Key],
        _: u64,
        request: &mut dyn FnMut(Key, Op, Destination) -> Option<Response>,
    ) -> Result<Output, Halt> {
        let to = |op: &Op| if matches!(op, Op::SetRemove { .. }) { Destination::OtherKey } else { Destination::Reply };
        self.0.iter().for_each(|(key, op)| drop(request(Key::new(*key), op.clone(), to(op))));
        Ok(Output { reply: "reply".into(), must_be_kept: self.0.iter().any(|(_, op)| op.is_read()) })
    }
}

/// A script that runs out of time this often, and then ends.
struct Stalling(AtomicUsize);

impl Interpreter for Stalling {
    fn run(
        &self,
        _: &Bytes,
        _: &[Key],
        _: u64,
        request: &mut dyn FnMut(Key, Op, Destination) -> Option<Response>,
    ) -> Result<Output, Halt> {
        request(Key::new("k"), append(), Destination::Reply);
        let stalls = self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1)).is_ok();
        if stalls { Err(Halt::OutOfTime) } else { Ok(Output { reply: Bytes::new(), must_be_kept: false }) }
    }
}

impl Cluster {
    fn lock_id(&self, unit: u64) -> LockId {
        LockId { unit, node: self.nodes[0].0 }
    }

    fn probed(&self) -> Turn {
        Turn::Free { probe: Some(self.lock_id(0)) }
    }

    fn next_op_id(&mut self) -> Option<OpId> {
        self.requests += 1;
        let mut random = [0; 10];
        random[2..].copy_from_slice(&self.requests.to_be_bytes());
        Some(OpId::new(self.now.wall_ms, random))
    }

    /// Sends an action from `driver` without letting time pass.
    fn act(&mut self, driver: usize, key: &str, action: Action, op: Op) -> RequestTicket {
        let request = Request::new(Key::new(key.to_string()), op).with_action(action);
        let op_id = self.next_op_id().filter(|_| !request.is_read());
        self.submit(driver, Request { op_id, ..request }, Terms::default())
    }

    fn act_and_wait(&mut self, key: &str, action: Action) -> Result<Reply, RequestError> {
        let ticket = self.act(0, key, action, Op::Exists);
        self.answer(ticket).0.result
    }

    fn bundle_of(&mut self, turn: Turn, commands: Vec<(&'static str, Op)>) -> Action {
        let command = |(key, op): (&'static str, Op)| {
            let op_id = self.next_op_id().filter(|_| !op.is_read());
            Command { key: Key::new(key), op, op_id, is_timed: true, releases: matches!(turn, Turn::Held { .. }) }
        };
        Action::Bundle(Box::new(Bundle { turn, work: Work::Commands(commands.into_iter().map(command).collect()) }))
    }

    fn send_bundle(&mut self, driver: usize, turn: Turn, commands: Vec<(&'static str, Op)>) -> RequestTicket {
        let (key, action) = (commands[0].0, self.bundle_of(turn, commands));
        self.act(driver, key, action, Op::Exists)
    }

    fn verdict(&mut self, ticket: RequestTicket) -> Verdict {
        Verdict::of(&self.answer(ticket).0.result.unwrap()).unwrap().clone()
    }

    fn run_bundle(&mut self, driver: usize, commands: Vec<(&'static str, Op)>) -> Verdict {
        let ticket = self.send_bundle(driver, self.probed(), commands);
        self.verdict(ticket)
    }

    fn send_script(&mut self, requests: Vec<(&'static str, Op)>) -> RequestTicket {
        self.send_script_from(0, requests)
    }

    fn send_script_from(&mut self, driver: usize, requests: Vec<(&'static str, Op)>) -> RequestTicket {
        self.send_interpreted(driver, Arc::new(Fixed(requests)))
    }

    fn send_interpreted(&mut self, driver: usize, script: Arc<dyn Interpreter>) -> RequestTicket {
        self.nodes[0].1.set_interpreter(script);
        let work = Work::Script { declared: vec![Key::new("k")], is_read_only: false, call: Bytes::new() };
        self.act(driver, "k", Action::Bundle(Box::new(Bundle { turn: self.probed(), work })), Op::Exists)
    }

    fn lock_firmly(&mut self, unit: u64, key: &str) -> Result<Reply, RequestError> {
        self.act_and_wait(key, Action::Lock { unit, claim: Claim::Firm, waited_us: 0, wait_us: 1 })
    }

    /// Queues a transaction for `k`, and returns its turn.
    fn queue_for_key(&mut self, unit: u64) -> Turn {
        let Ok(Reply::Integer(stamp)) = self.act_and_wait("k", Action::Propose { unit }) else { panic!("refused") };
        Turn::Held { lock_id: self.lock_id(unit), stamp: Some(stamp as u64) }
    }
}

#[test]
fn many_transactions_on_two_busy_keys_share_their_round_trips_through_any_node() {
    for (driver, is_one_down) in [(0, false), (1, false), (2, false), (1, true)] {
        let mut cluster = Cluster::distant();
        cluster.isolate(is_one_down.then_some(2));
        for lengths in [1..=50, 51..=100] {
            let (began_us, turn) = (cluster.now.mono_us, cluster.probed());
            let send = |length| (length, cluster.send_bundle(driver, turn, vec![("k", append()), (NEAR, append())]));
            for (length, ticket) in lengths.map(send).collect::<Vec<_>>() {
                assert_eq!(cluster.verdict(ticket), replies([length; 2].map(Reply::Integer)));
            }
            assert_eq!((cluster.now.mono_us - began_us) / ROUND_TRIP_US, 2);
        }
    }
}

#[test]
fn the_commands_run_in_order_and_past_their_own_errors() {
    for bug in [InjectedBug::None, InjectedBug::StepsUnordered] {
        let commands = vec![("k", put("v")), ("k", add("m")), ("k", append()), ("k", Op::Get)];
        let expected = vec![Ok(Reply::Bool(true)), Err(RequestError::WrongType), Ok(Reply::Integer(2)), Ok(text("vx"))];
        let verdict = Cluster::distant_with_bug(bug).run_bundle(1, commands);
        assert_eq!(verdict == Verdict::Results(expected), bug == InjectedBug::None, "{verdict:?}");
    }
}

#[test]
fn a_rollback_leaves_no_dot_or_row() {
    for (bug, last, reason) in [
        (InjectedBug::None, vec![("far", Op::Get)], Decline::Unfit),
        (InjectedBug::None, vec![(NEAR, Op::Get); COMMANDS_MAX], Decline::Unfit),
        (InjectedBug::None, vec![("k", add("new")), ("k", pop()), ("far", Op::Get)], Decline::Unfit),
        (InjectedBug::None, vec![("{k}held", Op::Get)], Decline::Queued),
        (InjectedBug::RollbacksKeepDots, vec![("far", Op::Get)], Decline::Unfit),
    ] {
        let mut cluster = Cluster::distant_with_bug(bug);
        cluster.run(0, "k", add("old"));
        cluster.lock_firmly(5, "{k}held").unwrap();
        let seen = |cluster: &Cluster| cluster.nodes[0].1.replica().loaded(Partition(0)).unwrap().seen.clone();
        let before = seen(&cluster);
        let ticket = cluster.send_script([vec![("k", Op::Delete), ("k", Op::Exists), (NEAR, put("v"))], last].concat());
        assert_eq!(cluster.verdict(ticket), Verdict::Declined(reason));
        assert_eq!(seen(&cluster) == before, bug == InjectedBug::None);
        for node in 0..3 {
            assert_eq!(cluster.run(node, "k", Op::SetMembers), Reply::Members(vec!["old".into()]));
            assert_eq!(cluster.run(node, NEAR, Op::Get), Reply::Value(None));
        }
    }
}

#[test]
fn a_bundle_is_declined_if_a_key_stays_held_or_a_missed_write_cannot_be_pulled() {
    let mut cluster = Cluster::new();
    cluster.lock_firmly(5, "k").unwrap();
    assert_eq!(cluster.run_bundle(1, vec![(NEAR, put("v")), ("k", put("v"))]), Verdict::Declined(Decline::Queued));
    assert_eq!(cluster.run(2, NEAR, Op::Get), Reply::Value(None));
    (cluster.repairs, cluster.cut) = (false, [(1, 0)].into());
    cluster.write_at(1, NEAR, put("missed"));
    cluster.cut.clear();
    assert_eq!(cluster.run_bundle(0, vec![(NEAR, Op::Get)]), NOT_NOW);
}

#[test]
fn an_owner_pulls_the_writes_that_it_has_missed_and_then_runs_the_bundle() {
    for driver in [0, 1, 2] {
        let mut cluster = Cluster::new();
        cluster.wait(2);
        (cluster.repairs, cluster.cut) = (false, [(1, 0)].into());
        cluster.write_at(1, NEAR, put("missed"));
        (cluster.repairs, cluster.cut) = (true, Default::default());
        let began_ms = cluster.now.wall_ms;
        assert_eq!(cluster.run_bundle(driver, vec![(NEAR, append())]), replies([Reply::Integer(7)]));
        assert!(cluster.now.wall_ms - began_ms < 50);
    }
}

#[test]
fn a_script_waits_for_a_key_that_it_computes() {
    let mut cluster = Cluster::new();
    cluster.lock_firmly(5, NEAR).unwrap();
    let ticket = cluster.send_script_from(1, vec![("k", append()), (NEAR, append())]);
    cluster.tick(50);
    cluster.act(0, NEAR, Action::End(cluster.lock_id(5)), Op::Exists);
    assert!(matches!(cluster.verdict(ticket), Verdict::Script { failure: None, .. }));
    assert_eq!(["k", NEAR].map(|key| cluster.run(2, key, Op::Get)), [text("x"), text("x")]);
}

#[test]
fn a_script_does_not_wait_for_a_key_in_another_slot() {
    let mut cluster = Cluster::new();
    cluster.lock_firmly(5, "far").unwrap();
    let ticket = cluster.send_script(vec![("far", append())]);
    cluster.tick(50);
    cluster.act(0, "far", Action::End(cluster.lock_id(5)), Op::Exists);
    assert_eq!(cluster.verdict(ticket), Verdict::Declined(Decline::Unfit));
}

#[test]
fn a_script_that_runs_out_of_time_gets_one_more_try() {
    for (stalls, value) in [(1, text("x")), (2, Reply::Value(None))] {
        let mut cluster = Cluster::new();
        let ticket = cluster.send_interpreted(1, Arc::new(Stalling(stalls.into())));
        assert_eq!(cluster.verdict(ticket) == Verdict::Declined(Decline::Unfit), stalls == 2);
        assert_eq!(cluster.run(2, "k", Op::Get), value);
    }
}

#[test]
fn a_bundle_runs_in_a_layout_change_and_needs_its_level_among_both_sets_of_owners() {
    for (phase, is_new_owner_cut) in
        [(Phase::Copy, false), (Phase::Dual, false), (Phase::CatchUp, false), (Phase::Dual, true)]
    {
        let mut cluster = Cluster::of(&["z"; 4], 1);
        cluster.run(0, "k", put("v"));
        let layout = Layout::clone(&cluster.view.layout);
        let mut other = layout.successor();
        other.members.retain(|member| member.id != cluster.id(1));
        let change = Some(Change { phase, other });
        cluster.view = View::of_record(&Record { epoch: 2, change, ..Record::first(layout) }).all_up();
        cluster.isolate(None);
        // The first two owners are a majority of the old layout only.
        cluster.cut.extend([(0, 2), (0, 3)].into_iter().filter(|_| is_new_owner_cut));
        let Verdict::Results(results) = cluster.run_bundle(0, vec![("k", append())]) else {
            panic!("declined in {phase:?}")
        };
        if is_new_owner_cut {
            assert!(results[0].is_err(), "{results:?}");
        } else {
            assert_eq!(results, [Ok(Reply::Integer(2))], "{phase:?}");
        }
    }
}

#[test]
fn a_bundle_is_not_sent_to_an_owner_that_may_have_failed() {
    for planted in [InjectedBug::None, InjectedBug::OwnersNotProbed] {
        let mut cluster = Cluster::new();
        cluster.nodes[1] = cluster.boot(ShardOptions { planted, ..ShardOptions::new(cluster.nodes[1].0) });
        cluster.wait(5);
        cluster.isolated = Some(0);
        cluster.tick(200);
        let ticket = cluster.send_bundle(1, Turn::Free { probe: None }, vec![("k", append())]);
        let verdict = cluster.answer(ticket).0.result.ok().and_then(|reply| Verdict::of(&reply).cloned());
        assert_eq!(verdict, (planted == InjectedBug::None).then_some(Verdict::Declined(Decline::OwnerUnheard)));
    }
}

#[test]
fn a_bundle_runs_once_and_is_answered_if_its_link_is_cut() {
    for cut in [(0, 1), (1, 0)] {
        let mut cluster = Cluster { cut: [cut].into(), ..Cluster::new() };
        assert_eq!(cluster.run_bundle(1, vec![("k", append())]), replies([Reply::Integer(1)]), "{cut:?}");
        assert_eq!((cluster.run(0, "k", Op::Get), cluster.count("takeovers_total")), (text("x"), 0));
    }
}

#[test]
fn a_bundle_in_flight_ends_at_the_takeover_and_never_runs_later() {
    let mut cluster = Cluster::new();
    let began_us = cluster.now.mono_us;
    cluster.stalled = Some((0, began_us + 700_000));
    let ticket = cluster.send_bundle(1, cluster.probed(), vec![("k", append())]);
    assert!(matches!(cluster.answer(ticket).0.result, Err(RequestError::Disconnected { mutation: true, .. })));
    assert!((500_000..=600_000).contains(&(cluster.now.mono_us - began_us)));
    cluster.wait(1);
    assert_eq!(cluster.run(0, "k", Op::Get), Reply::Value(None));
}

#[test]
fn only_a_script_skips_the_probe_and_only_just_after_a_reply() {
    let (mut cluster, turn) = (Cluster::new(), Turn::Free { probe: None });
    cluster.nodes[0].1.set_interpreter(Arc::new(Fixed(Vec::new())));
    let is_sent = |cluster: &mut Cluster, action: Action| {
        let ticket = cluster.act(1, "k", action, Op::Exists);
        cluster.verdict(ticket) != Verdict::Declined(Decline::OwnerUnheard)
    };
    let work = Work::Script { declared: vec![Key::new("k")], is_read_only: false, call: Bytes::new() };
    let (script, transaction) =
        (Action::Bundle(Box::new(Bundle { turn, work })), cluster.bundle_of(turn, vec![("k", append())]));
    cluster.act(1, "k", Action::Prepare { unit: 7 }, Op::Exists);
    assert!(is_sent(&mut cluster, script.clone()));
    assert!(!is_sent(&mut cluster, transaction));
    // The owner's writes still arrive.
    cluster.cut.insert((1, 0));
    cluster.tick(200);
    cluster.run(0, "k", put("v"));
    assert!(!is_sent(&mut cluster, script));
}

#[test]
fn an_owner_that_yields_declines_a_script_without_a_probe_at_once() {
    let (mut cluster, turn) = (Cluster::new(), Turn::Free { probe: None });
    cluster.nodes[0].1.set_interpreter(Arc::new(Fixed(Vec::new())));
    let probe = cluster.act(2, "k", Action::Prepare { unit: 7 }, Op::Exists);
    cluster.answer(probe).0.result.unwrap();
    cluster.announce_yielding(&[0], &[0, 1]);
    let work = Work::Script { declared: vec![Key::new("k")], is_read_only: false, call: Bytes::new() };
    let began_ms = cluster.now.wall_ms;
    let script = cluster.act(2, "k", Action::Bundle(Box::new(Bundle { turn, work })), Op::Exists);
    let (response, _) = cluster.answer(script);
    assert_eq!(response.receipt.coordinator, Some(cluster.nodes[0].0));
    assert_eq!(Verdict::of(&response.result.unwrap()), Some(&Verdict::Declined(Decline::OwnerUnheard)));
    assert!(cluster.now.wall_ms - began_ms < 50);
}

#[test]
fn a_probed_transaction_takes_three_round_trips_and_counts_at_its_driver() {
    for driver in [1, 3] {
        let mut cluster = Cluster { delay_us: ROUND_TRIP_US / 2, ..Cluster::of(&["a", "b", "c", "d"], 1) };
        let (began_us, turn) = (cluster.now.mono_us, Turn::Free { probe: Some(cluster.lock_id(7)) });
        let probe = cluster.act(driver, "k", Action::Prepare { unit: 7 }, Op::Exists);
        cluster.answer(probe).0.result.unwrap();
        let ticket = cluster.send_bundle(driver, turn, vec![("k", append()), (NEAR, append()), ("k", Op::Get)]);
        assert_eq!(cluster.verdict(ticket), replies([Reply::Integer(1), Reply::Integer(1), text("x")]));
        assert_eq!((cluster.now.mono_us - began_us) / ROUND_TRIP_US, 3);
        let names = ["reads_total", "writes_total", "units_total"];
        let counts = [driver, 0].map(|node| names.map(|name| cluster.nodes[node].1.status().stats.get(name)));
        assert_eq!(counts, [[1, 2, 0], [0, 0, 2]]);
    }
}

#[test]
fn a_lock_is_confirmed_while_its_unit_waits() {
    let mut cluster = Cluster::distant();
    cluster.lock_firmly(5, "k").unwrap();
    let lock = Action::LockAndConfirm { unit: 6, claim: Claim::Firm, waited_us: 0, wait_us: 150_000 };
    cluster.act(0, "k", lock, Op::Exists);
    (0..80).for_each(|_| cluster.tick(1));
    cluster.act(0, "k", Action::End(cluster.lock_id(5)), Op::Exists);
    let (began_us, read) = (cluster.now.mono_us, cluster.act(0, "k", Action::Run(cluster.lock_id(6)), Op::Get));
    assert_eq!(cluster.answer(read).0.result, Ok(Reply::Value(None)));
    assert_eq!(cluster.now.mono_us, began_us);
}

#[test]
fn a_script_fails_if_a_write_reaches_too_few_owners() {
    for planted in [InjectedBug::None, InjectedBug::DeferredWritesUnawaited] {
        let mut cluster = Cluster::distant_with_bug(planted);
        let ticket = cluster.send_script(vec![("k", put("a"))]);
        cluster.cut.extend([(0, 1), (0, 2)]);
        let Verdict::Script { failure, .. } = cluster.verdict(ticket) else { panic!("declined") };
        assert_eq!(failure.is_some(), planted == InjectedBug::None);
    }
}

fn move_member(member: &'static str) -> Vec<(&'static str, Op)> {
    vec![(NEAR, add(member)), ("k", Op::SetRemove { members: vec![member.into()] })]
}

/// Returns whether the source and the destination of [`move_member`] exist, once the first owner is gone.
fn places(cluster: &mut Cluster) -> [bool; 2] {
    cluster.isolate(Some(0));
    ["k", NEAR].map(|key| cluster.run(1, key, Op::Exists) == Reply::Bool(true))
}

#[test]
fn an_owner_that_gets_one_message_of_a_bundle_has_all_its_writes() {
    let durable = Consistency { durable: Some(Level::Quorum), ..Consistency::default() };
    let large = Op::SetAdd { members: vec![vec![b'x'; 8 << 10].into()] };
    for planted in [InjectedBug::None, InjectedBug::RemovalsOvertakeCopies] {
        for (consistency, copy) in [(Consistency::default(), large.clone()), (durable, add("job"))] {
            let mut cluster = Cluster { repairs: false, ..Cluster::distant_with_bug(planted) };
            cluster.run(0, "k", add("job"));
            cluster.wait(1);
            let bundle = cluster.bundle_of(cluster.probed(), vec![(NEAR, copy), ("k", Op::Delete)]);
            let request = cluster.request(NEAR, Op::Exists, consistency).with_action(bundle);
            cluster.submit(0, request, Terms::default());
            let first = cluster.copy_next_write();
            cluster.queue.clear();
            cluster.cut.extend([(0, 1), (0, 2)]);
            cluster.schedule(cluster.now.mono_us, 1, Some(first));
            cluster.tick(1);
            assert_eq!(places(&mut cluster), [planted != InjectedBug::None, true]);
        }
    }
}

#[test]
fn a_full_disk_refuses_a_whole_move() {
    let mut cluster = Cluster { repairs: false, ..Cluster::distant() };
    cluster.run(0, "k", add("job"));
    cluster.wait(1);
    cluster.full.extend([1, 2]);
    let ticket = cluster.send_script(move_member("job"));
    assert!(matches!(cluster.verdict(ticket), Verdict::Script { failure: Some(_), .. }));
    assert_eq!(places(&mut cluster), [true, false]);
}

#[test]
fn a_command_that_repeats_the_removal_of_a_lost_move_brings_the_copy() {
    let remove = || Op::SetRemove { members: vec!["job".into()] };
    for (has_failed, is_bundled) in [(true, false), (true, true), (false, false), (false, true)] {
        let mut cluster = Cluster { repairs: false, ..Cluster::distant() };
        cluster.run(0, "k", add("job"));
        cluster.wait(1);
        // The other owners also miss a write that fills a page of the log.
        let large = cluster.request(
            "{k}large",
            Op::SetAdd { members: vec![vec![0; 200 << 10].into()] },
            Consistency::default(),
        );
        cluster.submit(0, large, Terms::default());
        cluster.queue.clear();
        let ticket = cluster.send_script(move_member("job"));
        cluster.copy_next_write();
        cluster.queue.clear();
        if has_failed {
            assert!(matches!(cluster.verdict(ticket), Verdict::Script { failure: Some(_), .. }));
        } else {
            cluster.tick(200);
        }
        if is_bundled {
            cluster.run_bundle(0, vec![("k", remove())]);
        } else {
            cluster.run(0, "k", remove());
        }
        assert_eq!(places(&mut cluster), [false, true], "{has_failed}, {is_bundled}");
    }
}

#[test]
fn many_scripts_that_move_share_two_round_trips() {
    let (mut cluster, members) = (Cluster::distant(), ["a", "b", "c", "d"]);
    cluster.run(0, "k", Op::SetAdd { members: members.map(Bytes::from).into() });
    cluster.wait(1);
    let (began_us, requests) = (cluster.now.mono_us, members.map(move_member).concat());
    for ticket in [(); 10].map(|()| cluster.send_script(requests.clone())) {
        assert!(matches!(cluster.verdict(ticket), Verdict::Script { failure: None, .. }));
    }
    assert_eq!((cluster.now.mono_us - began_us) / ROUND_TRIP_US, 2);
    assert_eq!(places(&mut cluster), [false, true]);
}

/// A lane holds a reply back for its fsync only if the receipt lists one.
#[test]
fn the_receipt_of_a_durable_bundle_lists_its_fsyncs() {
    let mut cluster = Cluster::distant();
    let bundle = cluster.bundle_of(cluster.probed(), vec![("k", Op::Get), ("k", append()), ("k", Op::Get)]);
    let request = cluster
        .request("k", Op::Exists, Consistency { durable: Some(Level::Quorum), ..Consistency::default() })
        .with_action(bundle);
    let acks = cluster.call(0, request, Terms::default()).0.receipt.acks;
    assert!(acks.iter().filter(|ack| ack.fsynced).count() >= 2, "{acks:?}");
}

#[test]
fn a_ttl_counts_from_the_end_of_the_wait_for_the_keys() {
    let mut cluster = Cluster::new();
    cluster.lock_firmly(5, "k").unwrap();
    let at_ms = cluster.now.wall_ms + 60;
    let set = Op::Set { value: "v".into(), expiry: SetExpiry::At(at_ms), condition: Condition::Absent, old: false };
    let ticket = cluster.send_bundle(1, cluster.probed(), vec![("k", set), ("k", Op::Deadline)]);
    cluster.tick(120);
    cluster.act(0, "k", Action::End(cluster.lock_id(5)), Op::Exists);
    // The driver subtracts its own time of sending from the reply.
    assert_eq!(cluster.verdict(ticket), replies([Reply::Bool(true), Reply::Deadline(Some(Some(at_ms)))]));
    assert_eq!(cluster.run(2, "k", Op::Deadline), Reply::Deadline(Some(Some(at_ms + 120))));
}

#[test]
fn transactions_get_a_key_in_the_order_of_their_final_stamps() {
    for (bug, lengths) in [(InjectedBug::None, [2, 1]), (InjectedBug::StampsIgnored, [1, 2])] {
        let mut cluster = Cluster::distant_with_bug(bug);
        let [_, second] = [1, 2].map(|unit| cluster.queue_for_key(unit));
        let first = Turn::Held { lock_id: cluster.lock_id(1), stamp: Some(9) };
        let tickets = [first, second].map(|turn| cluster.send_bundle(0, turn, vec![("k", append())]));
        assert_eq!(tickets.map(|ticket| cluster.verdict(ticket)), lengths.map(|it| replies([Reply::Integer(it)])));
        assert_eq!(cluster.act_and_wait("k", Action::Propose { unit: 3 }), Ok(Reply::Integer(10)));
    }
}

#[test]
fn a_command_waits_only_for_the_transactions_that_were_queued_before_it() {
    let mut cluster = Cluster::new();
    let earlier = cluster.queue_for_key(1);
    let read = cluster.submit(0, Request::new(Key::new("k"), Op::Get), Terms::default());
    let later = cluster.queue_for_key(2);
    let tickets = [later, earlier].map(|turn| cluster.send_bundle(1, turn, vec![("k", append())]));
    assert_eq!(cluster.answer(read).0.result, Ok(text("x")));
    assert_eq!(tickets.map(|ticket| cluster.verdict(ticket)), [2, 1].map(|it| replies([Reply::Integer(it)])));
}

#[test]
fn a_bundle_on_two_keys_does_not_see_half_of_a_queued_transaction() {
    let mut cluster = Cluster::new();
    cluster.queue_for_key(1);
    let read = cluster.send_bundle(0, cluster.probed(), vec![("k", Op::Get), (NEAR, Op::Get)]);
    cluster.tick(1);
    cluster.queue_for_key(2);
    cluster.act_and_wait(NEAR, Action::Propose { unit: 2 }).unwrap();
    let half =
        cluster.send_bundle(0, Turn::Held { lock_id: cluster.lock_id(2), stamp: Some(9) }, vec![(NEAR, append())]);
    assert_eq!(cluster.verdict(half), replies([Reply::Integer(1)]));
    cluster.act(0, "k", Action::End(cluster.lock_id(1)), Op::Exists);
    assert_eq!(cluster.verdict(read), NOT_NOW);
}

#[test]
fn a_queued_transaction_keeps_its_bundle_and_its_confirmation_during_a_long_wait() {
    let mut cluster = Cluster::new();
    let [_, second] = [1, 2].map(|unit| cluster.queue_for_key(unit));
    let ticket = cluster.send_bundle(0, second, vec![("k", append())]);
    (0..300).for_each(|_| cluster.tick(1));
    assert_eq!(cluster.act_and_wait("k", Action::Renew(cluster.lock_id(2))), Ok(Reply::Bool(true)));
    cluster.act(0, "k", Action::End(cluster.lock_id(1)), Op::Exists);
    assert_eq!(cluster.verdict(ticket), replies([Reply::Integer(1)]));
}

#[test]
fn only_a_command_of_the_holder_renews_a_lock() {
    for is_holder in [false, true] {
        let mut cluster = Cluster::new();
        assert_eq!(cluster.lock_firmly(1, "k"), Ok(Reply::Bool(true)));
        (0..6).for_each(|_| cluster.tick(100));
        let action = if is_holder { Action::Run(cluster.lock_id(1)) } else { Action::Visit { wait_us: 1 } };
        cluster.act_and_wait("k", action).unwrap();
        (0..6).for_each(|_| cluster.tick(100));
        let lock = Action::Lock { unit: 2, claim: Claim::Firm, waited_us: 0, wait_us: 50_000 };
        assert_eq!(cluster.act_and_wait("k", lock), Ok(if is_holder { Reply::Integer(1) } else { Reply::Bool(true) }));
    }
}

#[test]
fn a_lock_without_a_wait_leaves_a_queue_open() {
    let mut cluster = Cluster::of(&["z"; 4], 1);
    cluster.queue_for_key(1);
    let lock = Action::Lock { unit: 2, claim: Claim::Firm, waited_us: 0, wait_us: 0 };
    assert_eq!(cluster.act_and_wait("k", lock), Ok(Reply::Integer(0)));
    cluster.queue_for_key(3);
}

#[test]
fn a_queue_excludes_other_locks_until_its_silent_driver_expires() {
    let mut cluster = Cluster::new();
    let [silent, next] = [1, 2].map(|unit| cluster.queue_for_key(unit));
    let ticket = cluster.send_bundle(0, next, vec![("k", append())]);
    assert_eq!(cluster.verdict(ticket), Verdict::Declined(Decline::Queued));
    assert_eq!(cluster.lock_firmly(5, "k"), Ok(Reply::Integer(0)));
    assert_eq!(cluster.run(0, "k", Op::Get), Reply::Value(None));
    assert_eq!(cluster.lock_firmly(5, "k"), Ok(Reply::Bool(true)));
    assert_eq!(cluster.act_and_wait("k", Action::Propose { unit: 3 }), Ok(Reply::Bool(false)));
    let late = cluster.send_bundle(0, silent, vec![("k", append())]);
    assert!(cluster.answer(late).0.result.is_err());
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
        let mut cluster = Cluster::distant_with_bug(bug).with_rivals(&[2]);
        let at_ms = Some(cluster.now.wall_ms + 5_000);
        cluster.run(0, "k", add("deleted"));
        cluster.wait(1);
        (cluster.cut, cluster.repairs) = ([(0, 2), (1, 2)].into(), false);
        cluster.run(0, "k", Op::SetDeadline { at_ms, condition: DeadlineCondition::Always });
        cluster.run(0, "k", removal);
        cluster.tick(100);
        cluster.cut.clear();

        let bundle = cluster.send_bundle(0, cluster.probed(), vec![("k", add("confirmed"))]);
        (0..20).for_each(|_| cluster.tick(1));
        // The third owner has missed the TTL and the deletion, so this member shares that TTL until it is relocated.
        let misplaced = cluster.request("k", add("misplaced"), Consistency::default());
        let misplaced = cluster.submit(2, misplaced, Terms::default());
        (0..40).for_each(|_| cluster.tick(1));
        if cluster.verdict(bundle) == NOT_NOW {
            cluster.run(0, "k", add("confirmed"));
        }
        cluster.answer(misplaced).0.result.unwrap();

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

#[test]
fn a_verdict_that_one_cut_link_loses_arrives_through_a_relay() {
    let mut cluster = Cluster { cut: [(0, 3)].into(), ..Cluster::of(&["z"; 4], 1) };
    let began_ms = cluster.now.wall_ms;
    for length in 1..=4 {
        assert_eq!(cluster.run_bundle(3, vec![("k", append())]), replies([Reply::Integer(length)]));
    }
    assert!(cluster.now.wall_ms - began_ms <= 150);
}

#[test]
fn only_a_bundle_that_is_kept_has_keyspace_events() {
    let mut cluster = Cluster::new().notifying("EA");
    for (second_key, events) in [("in another slot", ""), (NEAR, "append sadd")] {
        let bundle = cluster.bundle_of(cluster.probed(), vec![("k", append()), (second_key, add("m"))]);
        cluster.act_and_wait("k", bundle).unwrap();
        assert_eq!(cluster.take_notices(), events);
    }
}

#[test]
fn a_fallback_node_writes_for_a_unit_only_if_it_hears_a_quorum() {
    let set = Op::Set { value: "v".into(), expiry: SetExpiry::Never, condition: Condition::Always, old: false };
    for (write, hears_other) in [(add("a"), false), (set.clone(), false), (add("a"), true), (set, true)] {
        let mut cluster = Cluster::of(&["z"; 5], 1);
        // The fallback nodes can send to the owners, but receive nothing from them.
        cluster.cut.extend((0..3).flat_map(|owner| [(owner, 3), (owner, 4)]).chain((!hears_other).then_some((4, 3))));
        let lock = Action::Lock { unit: 1, claim: Claim::Firm, waited_us: 0, wait_us: 1 };
        let ticket = cluster.act(3, "k", lock, Op::Exists);
        assert_eq!(cluster.answer(ticket).0.result, Ok(Reply::Bool(true)));
        let ticket = cluster.act(3, "k", Action::Run(LockId { unit: 1, node: cluster.nodes[3].0 }), write.clone());
        assert_eq!(cluster.answer(ticket).0.result.is_ok(), hears_other, "{write:?}");
        cluster.cut.clear();
        cluster.wait(10);
        assert_eq!(cluster.run(0, "k", Op::Exists), Reply::Bool(hears_other), "{write:?}");
    }
}
