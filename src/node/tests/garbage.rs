//! While an owner is down, the rows that a command reads do not depend on the garbage of its key.

use super::serial::{increment, serial, typed_writes};
use super::*;
use crate::data::attempt::Attempt;
use crate::data::decimal::Decimal;
use crate::data::op::DeadlineCondition;
use crate::data::sorted::{Range, ScoreRule, Selection, SortedOp};
use crate::node::replica::garbage::Omit;
use crate::wire::message::Scope;

#[derive(Clone, Copy, PartialEq, Debug)]
enum Mode {
    Plain,
    Serial,
    Retried,
}

fn run(cluster: &mut Cluster, op: Op, mode: Mode) -> Reply {
    let request =
        Request { attempt: Attempt::marked(mode != Mode::Retried), ..cluster.request("k", op, Consistency::default()) };
    cluster.call(0, request, if mode == Mode::Serial { serial() } else { Terms::default() }).0.result.unwrap()
}

fn expiry(cluster: &Cluster, in_ms: u64) -> Op {
    Op::SetDeadline { at_ms: Some(cluster.now.wall_ms + in_ms), condition: DeadlineCondition::Always }
}

fn count_in(field: String) -> Op {
    Op::HashIncrement { field: field.into(), by: Decimal::from_integer(1), integer: true }
}

/// Creates the key, reads it, and lets it expire. Returns the value, and the rows that all nodes have read for the commands.
fn window(cluster: &mut Cluster, (write, read): &(Op, Op), mode: Mode) -> (Reply, usize) {
    let others = if mode == Mode::Serial { mode } else { Mode::Plain };
    cluster.take_reads();
    run(cluster, write.clone(), mode);
    let expire = expiry(cluster, 100);
    assert_eq!(run(cluster, expire, others), Reply::Bool(true), "{write:?}");
    let result = (run(cluster, read.clone(), others), cluster.take_reads());
    cluster.tick(200);
    result
}

fn assert_steady_cost(mut cluster: Cluster, commands: &(Op, Op), mode: Mode) {
    cluster.isolate(Some(2));
    let (value, _) = window(&mut cluster, commands, mode);
    let [early, late] = [150, 250].map(|windows| {
        (0..windows).for_each(|_| assert_eq!(window(&mut cluster, commands, mode).0, value, "{commands:?}"));
        cluster.wait(70);
        // The cheapest window includes no background work.
        (0..5).map(|_| window(&mut cluster, commands, mode).1).min().unwrap()
    });
    assert!(late < early + 125, "{commands:?}: {early} rows after 150 windows, and {late} after 400");
}

fn limiters() -> Vec<(Op, Op)> {
    let score = SortedOp::Increment { member: "m".into(), by: 1.0, rule: ScoreRule::ALWAYS };
    let top = SortedOp::Range { selection: Selection::new(Range::Rank(0, 9)) };
    typed_writes().into_iter().chain([(Op::from(score), Op::from(top))]).collect()
}

#[test]
fn expired_windows_cost_a_key_of_any_type_no_reads() {
    limiters().iter().for_each(|commands| assert_steady_cost(Cluster::new(), commands, Mode::Plain));
}

#[test]
fn expired_windows_cost_a_serial_key_no_reads() {
    limiters().iter().for_each(|commands| assert_steady_cost(Cluster::new(), commands, Mode::Serial));
}

#[test]
fn expired_windows_cost_a_retry_no_reads() {
    typed_writes().iter().for_each(|commands| assert_steady_cost(Cluster::new(), commands, Mode::Retried));
}

/// A rehearsal must skip what the real read skips, and its cache miss must not discard the known ranges.
#[test]
fn expired_windows_cost_a_rehearsal_no_reads() {
    for commands in limiters() {
        assert_steady_cost(Cluster { rehearses: true, ..Cluster::new() }, &commands, Mode::Plain);
    }
}

/// Returns a cluster without node 2, in which `k` has the counter `kept` and 300 removed ones.
fn with_removed_counters(planted: InjectedBug) -> Cluster {
    let mut cluster = Cluster::new().with_bug_everywhere(planted);
    cluster.run(0, "k", count_in("kept".into()));
    cluster.isolate(Some(2));
    for number in 0..300 {
        cluster.run(0, "k", count_in(number.to_string()));
        cluster.run(0, "k", Op::HashRemove { fields: vec![number.to_string().into()] });
    }
    cluster.run(0, "k", Op::HashAll);
    cluster
}

#[test]
fn removed_counters_cost_a_read_of_the_whole_hash_no_reads() {
    let mut cluster = with_removed_counters(InjectedBug::None);
    let reads = [(); 3].map(|()| {
        cluster.take_reads();
        assert_eq!(cluster.run(0, "k", Op::HashAll), Reply::Pairs(vec![("kept".into(), "1".into())]));
        cluster.take_reads()
    });
    assert!(reads.iter().any(|count| *count < 40), "{reads:?}");
}

#[test]
fn a_coordinator_that_lacks_a_removal_reads_the_garbage_too() {
    for planted in [InjectedBug::None, InjectedBug::AbridgedRowsMerged] {
        let mut cluster = Cluster { repairs: false, ..with_removed_counters(planted) };
        cluster.run(2, "k", Op::HashRemove { fields: vec!["kept".into()] });
        cluster.isolate(Some(1));
        assert_eq!(cluster.run(0, "k", Op::HashAll) == Reply::Pairs(Vec::new()), planted == InjectedBug::None);
    }
}

#[test]
fn a_skipped_increment_returns_if_the_absent_owner_has_extended_it_unless_it_was_deleted() {
    let (sound, gone) = (InjectedBug::None, || Reply::Value(None));
    for (planted, deletes, value) in
        [(sound, false, text("1")), (sound, true, gone()), (InjectedBug::RevivedEntriesSkipped, false, gone())]
    {
        let mut cluster = Cluster::new().with_bug_everywhere(planted);
        cluster.run(0, "k", increment());
        cluster.run(0, "k", expiry(&cluster, 5_000));
        cluster.isolate(Some(2));
        cluster.run(2, "k", expiry(&cluster, 3_600_000));
        cluster.wait(3);
        (0..150).for_each(|_| assert_eq!(window(&mut cluster, &(increment(), Op::Get), Mode::Plain).0, text("1")));
        cluster.wait(2);
        assert_eq!(cluster.run(0, "k", Op::Get), gone());
        if deletes {
            cluster.run(0, "k", Op::Delete);
        }
        cluster.isolate(None);
        let request = cluster.request("k", Op::Get, Consistency::ONE);
        assert_eq!(cluster.call(0, request, Terms::default()).0.result, Ok(value), "{planted:?} {deletes}");
    }
}

#[test]
fn a_serial_read_makes_the_expiries_final_that_plain_reads_skip() {
    let mut cluster = Cluster::new();
    assert_eq!(cluster.serially(0, Op::Get), Ok(Reply::Value(None)));
    cluster.isolate(Some(2));
    (0..150).for_each(|_| assert_eq!(window(&mut cluster, &(increment(), Op::Get), Mode::Plain).0, text("1")));
    let (_, proof) = cluster.run_with(0, "k", Op::Get, serial());
    assert!(proof.position > Some(100), "each final expiry takes a position: {proof:?}");
}

#[test]
fn a_removal_that_finds_its_work_done_replicates_the_skipped_reset() {
    let removal = || Op::HashRemove { fields: vec!["late".into()] };
    for again in [removal(), Op::Delete] {
        let mut cluster = Cluster { repairs: false, ..Cluster::new() };
        cluster.nodes[0].1.skip_garbage_eagerly();
        cluster.isolate(Some(1));
        cluster.run(0, "k", count_in("late".into()));
        cluster.isolate(Some(0));
        cluster.run(0, "k", removal());
        cluster.isolate(Some(2));
        // The first removal has reached only node 0, and this read finds the key cluttered.
        let (key, wall_ms) = (Key::new("k"), cluster.now.wall_ms);
        cluster.with_replica(0, |replica, overlay| {
            replica.read_live(overlay, &key, &Scope::Everything, (Omit::Removed, wall_ms)).unwrap();
            assert!(replica.is_cluttered(&key));
        });
        cluster.run(0, "k", again.clone());
        cluster.isolate(Some(0));
        assert_eq!(cluster.run(1, "k", Op::HashAll), Reply::Pairs(Vec::new()), "{again:?}");
    }
}
