//! Serial leases while clocks differ or step back.

use super::serial::{serial, typed_writes};
use super::*;
use crate::data::attempt::Attempt;
use crate::data::op::{DeadlineCondition, RequestError};

const STEPS_MS: [u64; 4] = [400, 4_500, 60_000, 3_600_000];

/// Returns every operation that gives an existing string the expiry `at_ms`.
fn expiry_writes(at_ms: u64) -> [Op; 3] {
    [
        Op::Set { value: "v".into(), expiry: SetExpiry::At(at_ms), condition: Condition::Present, old: false },
        Op::SetDeadline { at_ms: Some(at_ms), condition: DeadlineCondition::Always },
        Op::GetExpire { at_ms: Some(Some(at_ms)) },
    ]
}

impl Cluster {
    /// Returns the TTL of `k` as a frontend of `node` computes it.
    fn serial_ttl_ms(&mut self, node: usize) -> u64 {
        let asked_ms = self.wall_ms_at(node);
        let Ok(Reply::Deadline(Some(Some(at_ms)))) = self.serially(node, Op::Deadline) else { panic!("no TTL") };
        at_ms - asked_ms
    }

    fn assert_lease_lasts_a_second(&mut self, node: usize, context: &str) {
        let ttl_ms = self.serial_ttl_ms(node);
        assert!((970..=1_010).contains(&ttl_ms), "{ttl_ms} ms left: {context}");
        self.tick(900);
        assert_eq!(self.serially(node, Op::Exists), Ok(Reply::Bool(true)), "{context}");
        self.tick(600);
        assert_eq!(self.serially(node, Op::Exists), Ok(Reply::Bool(false)), "{context}");
    }
}

#[test]
fn a_lease_has_its_length_after_all_clocks_step_back() {
    for (step_ms, write) in STEPS_MS.into_iter().flat_map(|step_ms| (0..3).map(move |write| (step_ms, write))) {
        let mut cluster = Cluster::new();
        cluster.serially(1, put("v")).unwrap();
        cluster.now.wall_ms -= step_ms;
        let op = expiry_writes(cluster.now.wall_ms + 1_000)[write].clone();
        cluster.serially(1, op.clone()).unwrap();
        cluster.assert_lease_lasts_a_second(1, &format!("{op:?} after a step of {step_ms} ms"));
    }
}

#[test]
fn a_lease_has_its_length_while_only_some_clocks_have_stepped_back() {
    for (fast, write, is_fresh) in (0..12).map(|case| (case % 2, case / 2 % 3, case < 6)) {
        let mut cluster = Cluster::new();
        cluster.serially(1, put("v")).unwrap();
        cluster.ahead_ms = Some((fast, 1_500));
        let entry_ms = cluster.now.wall_ms + if fast == 1 { 1_500 } else { 0 };
        let request = cluster.request("k", expiry_writes(entry_ms + 1_000)[write].clone(), Consistency::default());
        // An ID from `TW.ID` says nothing about the time of its TTL.
        let op_id = Some(OpId::new(if is_fresh { entry_ms } else { entry_ms - 30_000 }, [1; 10]));
        let attempt = if is_fresh { Attempt::First } else { Attempt::Unmarked };
        let request = Request { op_id, attempt, ..request };
        cluster.call(1, request.clone(), serial()).0.result.unwrap();
        cluster.assert_lease_lasts_a_second(1, &format!("{request:?} with node {fast} ahead"));
    }
}

#[test]
fn a_lease_has_its_length_if_only_the_clock_of_a_rust_client_has_stepped_back() {
    [true, false].into_iter().for_each(lock_with_a_slow_clock);
}

fn lock_with_a_slow_clock(fresh: bool) {
    let mut cluster = Cluster::new();
    let client_ms = cluster.now.wall_ms - 4_500;
    let lock = Op::Set {
        value: "v".into(),
        expiry: SetExpiry::At(client_ms + 1_000),
        condition: Condition::Absent,
        old: false,
    };
    let request = cluster.request("k", lock, Consistency::default());
    cluster
        .call(
            0,
            Request { op_id: Some(OpId::new(client_ms, [1; 10])), attempt: Attempt::marked(fresh), ..request },
            serial(),
        )
        .0
        .result
        .unwrap();
    cluster.assert_lease_lasts_a_second(0, "a client's lock");
}

#[test]
fn a_unit_counts_ttls_from_the_serial_time_and_ends_a_key_at_once() {
    use crate::data::terms::UnitAction::{Begin, Commit, Run};
    for write in 0..3 {
        let mut cluster = Cluster::new();
        cluster.serially(2, put("v")).unwrap();
        cluster.ahead_ms = Some((0, 1_500));
        cluster.unit_step(Begin(Vec::new()), "k", Op::Exists).unwrap();
        cluster.tick(100);
        cluster.unit_step(Run, "k", expiry_writes(cluster.now.wall_ms)[write].clone()).unwrap();
        assert_eq!(cluster.unit_step(Run, "k", Op::Exists), Ok(Reply::Bool(false)));
        cluster.unit_step(Run, "k", put("v")).unwrap();
        cluster.unit_step(Run, "k", expiry_writes(cluster.now.wall_ms + 1_000)[write].clone()).unwrap();
        cluster.unit_step(Commit, "k", Op::Exists).unwrap();
        cluster.assert_lease_lasts_a_second(2, "a unit's lease");
    }
}

#[test]
fn a_distant_absolute_expiry_is_read_back_exactly() {
    let mut cluster = Cluster { delay_us: 20_000, ..Cluster::of(&["a", "b", "c"], 1) };
    cluster.ahead_ms = Some((0, 200));
    cluster.serially(1, put("v")).unwrap();
    let at_ms = cluster.now.wall_ms + 100_000;
    for op in expiry_writes(at_ms) {
        cluster.serially(1, op).unwrap();
        assert_eq!(cluster.serially(2, Op::Deadline), Ok(Reply::Deadline(Some(Some(at_ms)))));
    }
}

#[test]
fn a_key_of_any_type_that_was_seen_expired_stays_expired() {
    for step_ms in STEPS_MS {
        let mut cluster = Cluster::new();
        let at_ms = cluster.now.wall_ms + 200;
        let expire = Op::SetDeadline { at_ms: Some(at_ms), condition: DeadlineCondition::Always };
        let mut keys = vec![("lock".to_string(), Op::Get)];
        cluster.run_with(0, "lock", cluster.lock(200), serial()).0.result.unwrap();
        for (number, (write, read)) in typed_writes().into_iter().enumerate() {
            keys.push((number.to_string(), read));
            cluster.run_with(0, &number.to_string(), write, serial()).0.result.unwrap();
            cluster.run_with(0, &number.to_string(), expire.clone(), serial()).0.result.unwrap();
        }
        cluster.tick(250);
        let read_all = |cluster: &mut Cluster, node, terms: Terms| -> Vec<Reply> {
            let read =
                |(key, op): &(String, Op)| cluster.run_with(node, key, op.clone(), terms.clone()).0.result.unwrap();
            keys.iter().map(read).collect()
        };
        let expired = read_all(&mut cluster, 0, serial());
        cluster.isolate(Some(0));
        cluster.now.wall_ms = at_ms - step_ms;
        assert_eq!(read_all(&mut cluster, 1, serial()), expired, "{step_ms}");
        assert_eq!(read_all(&mut cluster, 1, Terms::default()), expired, "{step_ms}");
        for (key, _) in &keys {
            assert_eq!(cluster.run_with(1, key, Op::Exists, serial()).0.result, Ok(Reply::Bool(false)), "{key}");
        }
        let renewal = Terms { if_equal: Some("held".into()), ..serial() };
        assert_eq!(cluster.run_with(1, "lock", put("held"), renewal).0.result, Ok(Reply::Bool(false)));
    }
}

#[test]
fn an_expiry_is_recorded_once_and_leaves_no_rows() {
    let mut cluster = Cluster::new();
    cluster.serially(0, cluster.lock(100)).unwrap();
    cluster.tick(200);
    let positions = [0, 1, 2].map(|node| cluster.run_with(node, "k", Op::Get, serial()).1.position);
    assert_eq!(positions, [Some(2); 3]);
    cluster.wait(180);
    assert_eq!((0..3).map(|node| cluster.rows(node)).sum::<usize>(), 0);
}

#[test]
fn an_expired_operation_id_has_an_unknown_outcome_while_a_stalled_leader_may_run_it() {
    let mut cluster = Cluster { remember: true, ..Cluster::new() };
    cluster.serially(0, put("v")).unwrap();
    cluster.stalled = Some((0, cluster.now.mono_us + 10_000_000));
    let window_ms = ShardOptions::new(cluster.nodes[0].0).op_id_window_ms;
    let op_id = Some(OpId::new(cluster.now.wall_ms + 50 - window_ms, [1; 10]));
    let request = Request { op_id, attempt: Attempt::Retry, ..cluster.request("k", put("w"), Consistency::default()) };
    let error = cluster.call(1, request, serial()).0.result.unwrap_err();
    let expired = RequestError::OpIdExpired { window_ms }.to_string();
    assert_eq!(error, RequestError::Timeout { needed: 0, got: 0, missing: vec![expired], mutation: true });
}
