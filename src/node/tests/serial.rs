//! Serial commands in chosen situations. The simulator checks their order under random faults.

use super::*;
use crate::data::attempt::Attempt;
use crate::data::consistency::Level;
use crate::data::decimal::Decimal;
use crate::data::list::{End, ListOp};
use crate::data::op::{Outcome, RequestError};
use crate::data::sorted::{ScoreRule, SortedOp};
use crate::data::terms::{UnitAction, UnitStep, Watch};

pub(super) fn serial() -> Terms {
    Terms { serial: Some(true), ..Terms::default() }
}

pub(super) fn increment() -> Op {
    Op::Increment { by: Decimal::from_integer(1), integer: true }
}

/// Returns a write that creates a value of each type, with a read that shows the value.
pub(super) fn typed_writes() -> Vec<(Op, Op)> {
    let (by, field) = (Decimal::from_integer(7), || Bytes::from("f"));
    let add = SortedOp::Add { members: vec![("m".into(), 1.0)], rule: ScoreRule::ALWAYS, counts_changes: false };
    let push = ListOp::Push { end: End::Right, values: vec!["job".into()], if_exists: false };
    vec![
        (put("v"), Op::Get),
        (increment(), Op::Get),
        (Op::SetAdd { members: vec!["m".into()] }, Op::SetMembers),
        (Op::HashSet { fields: vec![(field(), "v".into())], absent_only: false }, Op::HashAll),
        (Op::HashIncrement { field: field(), by, integer: true }, Op::HashGet { fields: vec![field()] }),
        (Op::FlagSet { on: true }, Op::FlagGet),
        (Op::SiblingsPut { value: "v".into(), context: None }, Op::Exists),
        (Op::from(add), Op::from(SortedOp::Scores { members: vec!["m".into()] })),
        (Op::from(push), Op::from(ListOp::Range { start: 0, stop: -1 })),
    ]
}

impl Cluster {
    pub(super) fn serially(&mut self, node: usize, op: Op) -> Result<Reply, RequestError> {
        self.run_with(node, "k", op, serial()).0.result
    }

    pub(super) fn lock(&self, for_ms: u64) -> Op {
        let expiry = SetExpiry::At(self.now.wall_ms + for_ms);
        Op::Set { value: "held".into(), expiry, condition: Condition::Absent, old: false }
    }

    pub(super) fn unit_step(&mut self, action: UnitAction, key: &str, op: Op) -> Result<Reply, RequestError> {
        self.run_with(2, key, op, Terms { step: Some(UnitStep { unit: 7, action }), ..serial() }).0.result
    }
}

#[test]
fn racing_increments_share_proposals_and_get_distinct_numbers() {
    let mut cluster = Cluster::of(&["a", "b", "c", "c"], 1);
    cluster.delay_us = 20_000;
    let submit = |at: usize| {
        let request = cluster.request("k", increment(), Consistency::default());
        cluster.submit(at % 4, request, serial())
    };
    let tickets: Vec<_> = (0..200).map(submit).collect();
    let mut answers: Vec<_> = tickets.into_iter().map(|ticket| cluster.answer(ticket)).collect();
    answers.sort_by_key(|(_, proof)| proof.position);
    let replies: Vec<_> = answers.into_iter().map(|(response, _)| response.result.unwrap()).collect();
    assert_eq!(replies, Vec::from_iter((1..=200).map(Reply::Integer)));
    assert!(cluster.count("serial_proposals_total") <= 10);
    assert_eq!(cluster.count("serial_elections_total"), 1);
}

#[test]
fn the_minority_refuses_and_the_majority_continues() {
    let mut cluster = Cluster::new();
    assert_eq!(cluster.serially(0, increment()), Ok(Reply::Integer(1)));
    cluster.isolate(Some(0));
    assert!(matches!(cluster.serially(0, increment()), Err(RequestError::Unavailable { needed: 2, .. })));
    assert_eq!(cluster.serially(2, increment()), Ok(Reply::Integer(2)));
    cluster.isolate(None);
    assert_eq!(cluster.serially(0, increment()), Ok(Reply::Integer(3)));
}

#[test]
fn both_ends_of_a_cut_link_are_served_without_a_duel() {
    let mut cluster = Cluster::new();
    cluster.cut = BTreeSet::from([(0, 1), (1, 0)]);
    assert_eq!(cluster.serially(1, Op::Get), Ok(Reply::Value(None)));
    for number in 1..=300 {
        assert_eq!(cluster.serially(number as usize % 3, increment()), Ok(Reply::Integer(number)));
    }
    assert!(cluster.count("serial_elections_total") <= 4);
}

#[test]
fn a_plain_write_that_missed_the_leader_is_seen() {
    let mut cluster = Cluster::new();
    cluster.serially(0, put("0")).unwrap();
    cluster.cut.insert((1, 0));
    cluster.write_at(1, "k", put("5"));
    assert_eq!(cluster.serially(0, increment()), Ok(Reply::Integer(6)));
    assert_eq!(cluster.count("serial_redrafts_total"), 1);
}

#[test]
fn a_lock_that_a_fast_leader_saw_expired_stays_expired() {
    let mut cluster = Cluster::new();
    assert_eq!(cluster.serially(0, cluster.lock(4_000)), Ok(Reply::Bool(true)));
    cluster.ahead_ms = Some((0, 4_500));
    assert_eq!(cluster.serially(0, Op::Get), Ok(Reply::Value(None)));
    cluster.isolate(Some(0));
    assert_eq!(cluster.serially(1, Op::Get), Ok(Reply::Value(None)));
}

#[test]
fn a_retry_at_the_next_leader_gets_the_first_reply_and_position() {
    let mut cluster = Cluster::new();
    cluster.remember = true;
    let request = cluster.request("k", increment(), Consistency::default());
    let (_, first) = cluster.call(0, request.clone(), serial());
    cluster.isolate(Some(0));
    assert_eq!(cluster.serially(1, increment()), Ok(Reply::Integer(2)));
    let (retry, proof) = cluster.call(2, Request { attempt: Attempt::Retry, ..request }, serial());
    assert_eq!((retry.result, retry.receipt.duplicate, proof), (Ok(Reply::Integer(1)), true, first));
}

#[test]
fn a_stricter_write_level_is_honoured() {
    let mut cluster = Cluster::new();
    let write_to_all = |cluster: &mut Cluster| {
        let request = cluster.request("k", increment(), Consistency { write: Level::All, ..Consistency::default() });
        let (response, _) = cluster.call(0, request, serial());
        response.result.map(|_| response.receipt.acks.len()).map_err(|error| error.outcome())
    };
    assert_eq!(write_to_all(&mut cluster), Ok(3));
    cluster.cut.insert((2, 0));
    assert_eq!(write_to_all(&mut cluster), Err(Outcome::Unknown));
    cluster.isolate(Some(2));
    assert_eq!(write_to_all(&mut cluster), Err(Outcome::NotApplied));
}

#[test]
fn a_write_that_finds_its_work_done_meets_a_stricter_level() {
    let all = Consistency { write: Level::All, ..Consistency::default() };
    for asked in [all, Consistency { durable: Some(Level::All), ..all }] {
        let mut cluster = Cluster::new();
        let delete = |cluster: &mut Cluster| {
            let request = cluster.request("k", Op::Delete, asked);
            cluster.call(0, request, serial()).0
        };
        let response = delete(&mut cluster);
        assert_eq!(response.result, Ok(Reply::Bool(false)));
        assert_eq!(response.receipt.acks.iter().filter(|ack| ack.fsynced).count(), 3);
        cluster.cut.insert((0, 2));
        assert!(delete(&mut cluster).result.is_err());
    }
}

#[test]
fn a_unit_sees_its_own_writes_and_others_see_all_of_them_or_none() {
    for commits in [true, false] {
        let mut cluster = Cluster::new();
        let add = || Op::SetAdd { members: vec!["m".into()] };
        cluster.unit_step(UnitAction::Begin(Vec::new()), "k", Op::Exists).unwrap();
        cluster.unit_step(UnitAction::Run, "k", put("v")).unwrap();
        assert_eq!(cluster.unit_step(UnitAction::Run, "k", add()), Err(RequestError::WrongType));
        cluster.unit_step(UnitAction::Run, "{k}set", add()).unwrap();
        assert_eq!((0..3).map(|node| cluster.rows(node)).sum::<usize>(), 0);
        cluster.wait(if commits { 0 } else { 2 });
        assert_eq!(cluster.unit_step(UnitAction::Commit, "k", Op::Exists).is_ok(), commits);
        assert_eq!(cluster.run(1, "k", Op::Exists), Reply::Bool(commits));
        assert_eq!(cluster.run(1, "{k}set", Op::Exists), Reply::Bool(commits));
    }
}

#[test]
fn a_watch_is_broken_only_by_a_write_or_the_expiry_of_its_key() {
    for (written, seconds, holds) in [("other", 0, true), ("k", 0, false), ("other", 2, false)] {
        let mut cluster = Cluster::new();
        let position = cluster.run_with(0, "k", cluster.lock(1_000), serial()).1.position.unwrap();
        cluster.run_with(0, written, put("held"), serial()).0.result.unwrap();
        cluster.wait(seconds);
        let begin = UnitAction::Begin(vec![Watch { key: Key::new("k"), position, existed: true }]);
        assert_eq!(cluster.unit_step(begin, "k", Op::Exists), Ok(Reply::Bool(holds)));
    }
}

#[test]
fn a_wiped_owner_does_not_outvote_the_only_copy() {
    let mut cluster = Cluster::new();
    cluster.cut = BTreeSet::from([(0, 2), (2, 0)]);
    assert_eq!(cluster.serially(0, increment()), Ok(Reply::Integer(1)));
    cluster.cut.extend([(0, 1), (1, 0)]);
    cluster.wipe(1);
    assert!(cluster.serially(2, Op::Get).is_err());
    cluster.cut.clear();
    cluster.wait(5);
    assert_eq!(cluster.serially(2, increment()), Ok(Reply::Integer(2)));
}

#[test]
fn the_loss_of_most_disks_does_not_stop_the_partition() {
    let mut cluster = Cluster::new();
    cluster.cut = BTreeSet::from([(0, 2), (2, 0), (2, 1)]);
    cluster.serially(0, put("lost")).unwrap();
    cluster.cut.remove(&(0, 2));
    cluster.serially(0, put("kept")).unwrap();
    (0..2).for_each(|node| cluster.wipe(node));
    cluster.cut.clear();
    cluster.wait(20);
    assert_eq!(cluster.serially(0, Op::Get), Ok(text("kept")));
    assert_eq!(cluster.count("serial_positions_lost_total"), 1);
}

#[test]
fn a_lock_costs_the_same_after_many_uses_and_leaves_no_rows() {
    let mut cluster = Cluster::new();
    let mut reads = Vec::new();
    for _ in 0..4 {
        for _ in 0..100 {
            assert_eq!(cluster.serially(1, cluster.lock(30_000)), Ok(Reply::Bool(true)));
            let at_ms = Some(Some(cluster.now.wall_ms + 30_000));
            assert_eq!(cluster.serially(1, Op::GetExpire { at_ms }), Ok(text("held")));
            assert_eq!(cluster.serially(1, Op::Delete), Ok(Reply::Bool(true)));
        }
        reads.push(cluster.take_reads());
    }
    assert!(reads[3] <= reads[1] * 5 / 4, "{reads:?}");
    cluster.wait(180);
    assert_eq!((0..3).map(|node| cluster.rows(node)).sum::<usize>(), 0);
}

#[test]
fn a_unit_that_is_aborted_before_it_begins_blocks_nobody() {
    let mut cluster = Cluster { delay_us: 20_000, ..Cluster::of(&["a", "b", "c"], 1) };
    cluster.serially(0, put("v")).unwrap();
    for action in [UnitAction::Begin(Vec::new()), UnitAction::Abort] {
        let request = cluster.request("k", Op::Exists, Consistency::default());
        cluster.submit(0, request, Terms { step: Some(UnitStep { unit: 7, action }), ..serial() });
    }
    assert_eq!(cluster.serially(0, Op::Get), Ok(text("v")));
    assert_eq!(cluster.count("units_total"), 0);
}

#[test]
fn the_type_check_sees_a_proposal_that_was_applied_in_the_same_batch() {
    let mut cluster = Cluster { delay_us: 20_000, ..Cluster::of(&["a", "b", "c"], 1) };
    cluster.serially(0, Op::Get).unwrap();
    let add = SortedOp::Add { members: vec![("m".into(), 1.0)], rule: ScoreRule::ALWAYS, counts_changes: false };
    let request = cluster.request("k", add.into(), Consistency::ONE);
    cluster.submit(0, request, serial());
    let set = Op::HashSet { fields: vec![("f".into(), "v".into())], absent_only: false };
    assert_eq!(cluster.serially(0, set), Err(RequestError::WrongType));
}

#[test]
fn writes_that_do_not_fit_in_one_message_get_separate_proposals() {
    let mut cluster = Cluster { delay_us: 20_000, ..Cluster::of(&["a", "b", "c"], 1) };
    let options = ShardOptions { message_bytes_max: 300_000, ..ShardOptions::new(cluster.nodes[0].0) };
    let (_, shard, store) = &mut cluster.nodes[0];
    let (view, mut overlay) = (Arc::new(cluster.view.clone()), Overlay::new(store as &dyn Storage));
    *shard = Shard::start(options, view, Incarnation(1), cluster.now, &mut overlay).unwrap();
    store.commit(&overlay.into_batch(), false).unwrap();
    cluster.wait(3);
    let submit = |digit: u8| {
        let request = cluster.request("k", put(&digit.to_string().repeat(160_000)), Consistency::default());
        cluster.submit(0, request, serial())
    };
    for ticket in Vec::from_iter((0..6).map(submit)) {
        cluster.answer(ticket).0.result.unwrap();
    }
    assert!(cluster.count("serial_proposals_total") > 6);
    assert!(cluster.serially(1, Op::Get) == Ok(text(&"5".repeat(160_000))));
}

#[test]
fn no_write_is_left_in_doubt_when_a_replaced_leader_returns() {
    let mut cluster = Cluster { delay_us: 5_000, ..Cluster::of(&["a", "b", "c"], 1) };
    cluster.serially(0, increment()).unwrap();
    cluster.isolate(Some(0));
    cluster.serially(1, Op::Get).unwrap();
    cluster.isolate(None);
    cluster.run(0, "other", put("v"));
    let tickets = [0, 1, 2].map(|node| {
        let request = cluster.request("k", increment(), Consistency::default());
        cluster.submit(node, request, serial())
    });
    for ticket in tickets {
        cluster.answer(ticket).0.result.unwrap();
    }
    assert_eq!(cluster.serially(2, Op::Get), Ok(text("4")));
}

#[test]
fn one_full_disk_stops_no_command_and_takes_no_more_data() {
    for full in 0..3 {
        let mut cluster = Cluster::new();
        assert_eq!(cluster.serially(0, increment()), Ok(Reply::Integer(1)));
        cluster.full.insert(full);
        for number in 0..100 {
            let request = cluster.request(&format!("k{number}"), put("v"), Consistency::default());
            let write = cluster.submit((full + 1 + number % 2) % 3, request, serial());
            // These reads would keep a full leader in office.
            while !cluster.answers.contains_key(&write) {
                assert_eq!(cluster.serially(full, Op::Get), Ok(text("1")));
            }
            assert_eq!(cluster.answer(write).0.result, Ok(Reply::Bool(true)));
            cluster.tick(20);
        }
        assert!(cluster.rows(full) <= 3, "{} rows on node {full}", cluster.rows(full));
    }
}

#[test]
fn a_majority_of_full_disks_refuses_additions_and_serves_reads_and_removals() {
    for (full, entry) in [(&[1, 2][..], 0), (&[0, 1], 2), (&[0, 1, 2], 3)] {
        let mut cluster = Cluster::of(&["z"; 4], 1);
        assert_eq!(cluster.serially(entry, increment()), Ok(Reply::Integer(1)));
        cluster.full.extend(full);
        // The write that reveals the full disks may still be chosen.
        let count = 1 + u8::from(cluster.serially(entry, increment()).is_ok());
        let refusal = cluster.serially(entry, increment());
        assert!(
            matches!(&refusal, Err(RequestError::Overloaded(why)) if why.to_string().contains("nearly full")),
            "{refusal:?}"
        );
        assert_eq!(cluster.serially(entry, Op::Get), Ok(text(&count.to_string())));
        assert_eq!(cluster.serially(entry, Op::Delete), Ok(Reply::Bool(true)));
        cluster.full.clear();
        cluster.wait(60);
        assert_eq!(cluster.serially(entry, increment()), Ok(Reply::Integer(1)));
    }
}

#[test]
fn the_first_write_after_an_idle_link_was_cut_takes_another_route() {
    let mut cluster = Cluster::new();
    let began_ms = cluster.now.wall_ms;
    assert_eq!(cluster.serially(1, increment()), Ok(Reply::Integer(1)));
    assert!(cluster.now.wall_ms - began_ms < 10, "a write needs no ping");
    cluster.cut = BTreeSet::from([(0, 1), (1, 0)]);
    cluster.wait(10);
    assert_eq!(cluster.serially(1, increment()), Ok(Reply::Integer(2)));
}
