//! A retry is acknowledged only once its level has all effects of the first attempt.

use super::*;
use crate::data::attempt::Attempt;
use crate::data::clock::Hlc;
use crate::data::consistency::Level;
use crate::data::id::{Dot, Partition};
use crate::data::list::{End, ListOp};
use crate::data::mutation::{Effect, Mutation};
use crate::data::op::Outcome;
use crate::data::path::{Component, Path};
use crate::data::row::{Generation, Put};
use crate::ring::record::Command;
use crate::wire::message::Scope;

const MEMBERS: [&str; 3] = ["a", "b", "c"];

fn add() -> Op {
    Op::SetAdd { members: MEMBERS.map(Bytes::from).to_vec() }
}

impl Cluster {
    /// Starts a cluster without repair, in which the log of node 0 keeps only a few entries.
    fn with_short_log(planted: InjectedBug) -> Self {
        let mut cluster = Cluster { remember: true, ..Cluster::new() };
        let options = ShardOptions { planted, log_entries_max: 4, ..ShardOptions::new(cluster.nodes[0].0) };
        cluster.nodes[0] = cluster.boot(options);
        cluster.wait(5);
        cluster.repairs = false;
        cluster
    }

    /// Applies a write on node 0 alone, and returns its retry at `quorum`.
    fn apply_alone(&mut self, op: Op) -> Request {
        self.isolated = Some(0);
        let first = self.request("k", op, Consistency::ONE);
        assert!(self.call(0, first.clone(), Terms::default()).0.result.is_ok());
        Request { attempt: Attempt::Retry, consistency: Consistency::default(), ..first }
    }

    /// Makes node 0 trim its log, and reconnects the isolated node.
    fn overflow_log(&mut self) {
        (0..20).for_each(|number| drop(self.run(0, &format!("other {number}"), put("x"))));
        self.wait(15);
        self.isolated = None;
        // The next probes show that the peers are responsive.
        self.tick(50);
    }

    fn members_at(&mut self, node: usize) -> usize {
        let rows =
            self.with_replica(node, |replica, overlay| replica.read(overlay, &Key::new("k"), &Scope::Everything));
        rows.unwrap().iter().filter(|(path, _)| path.component == Component::Member).count()
    }
}

#[test]
fn an_owner_that_has_a_write_from_one_log_page_replicates_all_of_it() {
    let mut cluster = Cluster { repairs: false, ..Cluster::new() };
    let retry = cluster.apply_alone(add());
    let (now, page) = (cluster.now, cluster.smallest_page(1));
    cluster.with_replica(1, |replica, overlay| replica.apply_log_page(overlay, now, Partition(0), page).unwrap());
    cluster.isolate(Some(0));
    assert!(cluster.call(1, retry, Terms::default()).0.receipt.duplicate);
    assert_eq!([1, 2].map(|node| cluster.members_at(node)), [MEMBERS.len(); 2]);
}

#[test]
fn an_owner_that_got_the_rows_of_a_write_before_the_write_lists_all_its_mutations() {
    let mut cluster = Cluster::new();
    let (now, key, op_id) = (cluster.now, Key::new("k"), OpId::new(cluster.now.wall_ms, [1; 10]));
    let paths = MEMBERS.map(|member| Path::new(Component::Member, member));
    let birth = |path| Effect { path, removes: Vec::new(), put: Some(Put::Birth { life: Generation(0) }) };
    let (delta, rows) = cluster.with_replica(0, |replica, overlay| {
        let delta = replica.build_and_apply(overlay, now, &key, Some(op_id), false, Hlc(0), |mint| {
            paths.clone().map(|path| Mutation { dot: mint.dot(), effects: vec![birth(path)] }).to_vec()
        });
        (delta.unwrap(), replica.rows_at(overlay, &key, &paths).unwrap())
    });
    let entries = cluster.with_replica(1, |replica, overlay| {
        replica.apply_repair(overlay, now, &key, rows).unwrap();
        replica.apply_delta(overlay, now, &delta, false).unwrap();
        replica.op_rows(overlay, Partition(0), op_id).unwrap()
    });
    assert_eq!(entries.map(|entries| entries.len()), Some(MEMBERS.len()));
}

#[test]
fn an_owner_fetches_the_id_of_a_write_only_after_all_its_rows() {
    let mut cluster = Cluster { remember: true, compares_ids: true, ..Cluster::new() };
    cluster.wait(5);
    let op_id = cluster.apply_alone(add()).op_id.unwrap();
    let (now, key, paths) = (cluster.now, Key::new("k"), ["a", "c"].map(|name| Path::new(Component::Member, name)));
    let rows = cluster.with_replica(0, |replica, overlay| replica.rows_at(overlay, &key, &paths).unwrap());
    cluster.with_replica(1, |replica, overlay| replica.apply_repair(overlay, now, &key, rows).unwrap());
    cluster.isolated = None;
    let has_fetched = (0..1_000).any(|_| {
        cluster.tick(10);
        cluster.with_replica(1, |replica, overlay| replica.known_op(overlay, Partition(0), op_id).unwrap().is_some())
    });
    assert_eq!((has_fetched, cluster.members_at(1)), (true, MEMBERS.len()));
}

#[test]
fn a_future_owner_that_has_copied_only_the_id_of_a_write_runs_its_retry() {
    let mut cluster = Cluster { remember: true, repairs: false, ..Cluster::of(&["z"; 4], 1) };
    let record = Record { epoch: 1, ..Record::first((*cluster.view.layout).clone()) };
    let mut next = record.layout.successor();
    next.members.retain(|member| member.id != cluster.nodes[2].0);
    cluster.view = View::of_record(&record.after(&Command::Apply(next), |_| true).expect("all are up")).all_up();
    cluster.isolate(None);
    let retry =
        Request { attempt: Attempt::Retry, timeout_us: 100_000, ..cluster.request("k", add(), Consistency::default()) };
    let copied = [(retry.op_id.unwrap(), Dot { incarnation: Incarnation(7), counter: 1 }, false)];
    cluster.with_replica(3, |replica, overlay| replica.store_operations(overlay, Partition(0), &copied).unwrap());
    // The owners refuse the requests of the fourth node, so it coordinates.
    (cluster.refuses_forwards, cluster.ahead_ms) = (true, Some((3, -400)));
    let response = cluster.call(3, retry, Terms::default()).0;
    assert!(response.result.is_ok() && response.receipt.coordinator == Some(cluster.nodes[3].0), "{response:?}");
    assert_eq!(cluster.members_at(0), MEMBERS.len());
}

#[test]
fn a_retry_replicates_a_write_that_has_left_the_log_of_its_only_replica() {
    for planted in [InjectedBug::None, InjectedBug::TrimmedRetriesNotSent] {
        let mut cluster = Cluster::with_short_log(planted);
        let retry = cluster.apply_alone(add());
        cluster.overflow_log();
        let response = cluster.call(0, retry, Terms::default()).0;
        assert!(response.result.is_ok() && response.receipt.duplicate, "{response:?}");
        assert_eq!(cluster.members_at(1) + cluster.members_at(2) > 0, planted == InjectedBug::None, "{planted:?}");
    }
}

#[test]
fn a_retry_replicates_all_elements_of_a_push_that_has_left_the_log() {
    let mut cluster = Cluster::with_short_log(InjectedBug::None);
    let values = vec![Bytes::from("v"); 200];
    let retry = cluster.apply_alone(ListOp::Push { end: End::Right, values, if_exists: false }.into());
    cluster.overflow_log();
    let response = cluster.call(0, retry, Terms::default()).0;
    assert_eq!(response.result, Ok(Reply::Integer(200)));
    assert!(response.receipt.duplicate && response.receipt.acks.len() >= 2, "{response:?}");
    for ack in &response.receipt.acks {
        let node = cluster.nodes.iter().position(|node| node.0 == ack.node).unwrap();
        let rows =
            cluster.with_replica(node, |replica, overlay| replica.read(overlay, &Key::new("k"), &Scope::AllFields));
        assert_eq!(rows.unwrap().iter().filter(|(path, _)| path.component == Component::Field).count(), 200);
    }
}

#[test]
fn a_removal_that_has_left_the_logs_of_a_majority_reads_the_slow_owner_that_its_level_needs() {
    let mut cluster = Cluster { remember: true, ..Cluster::new() };
    for node in 0..2 {
        let options = ShardOptions { log_entries_max: 4, ..ShardOptions::new(cluster.nodes[node].0) };
        cluster.nodes[node] = cluster.boot(options);
        cluster.wait(5);
    }
    cluster.run(0, "k", add());
    cluster.wait(1);
    (cluster.repairs, cluster.isolated) = (false, Some(2));
    let first = cluster.request("k", Op::SetRemove { members: vec![Bytes::from("a")] }, Consistency::default());
    assert_eq!(cluster.call(0, first.clone(), Terms::default()).0.result, Ok(Reply::Integer(1)));
    cluster.overflow_log();
    cluster.stalled = Some((2, cluster.now.mono_us + 300_000));
    let consistency = Consistency { write: Level::All, ..Consistency::ONE };
    let response = cluster.call(0, Request { attempt: Attempt::Retry, consistency, ..first }, Terms::default()).0;
    assert_eq!((response.result, cluster.members_at(2)), (Ok(Reply::Integer(1)), MEMBERS.len() - 1));
}

#[test]
fn a_removal_that_has_left_the_log_is_acknowledged_only_once_all_owners_have_shown_their_entries() {
    let mut cluster = Cluster::with_short_log(InjectedBug::None);
    cluster.cut.insert((0, 1));
    cluster.run(0, "k", add());
    let retry = cluster.apply_alone(Op::Delete);
    cluster.overflow_log();
    cluster.cut = BTreeSet::from([(0, 2)]);
    let error = cluster.call(0, retry.clone(), Terms::default()).0.result.unwrap_err();
    assert!(error.outcome() == Outcome::Unknown && error.to_string().contains("first attempt removed"), "{error}");
    cluster.cut.clear();
    // The reply to a read shows that the last owner is no longer silent.
    let read = cluster.request("other 0", Op::Get, Consistency { read: Level::All, ..Consistency::default() });
    cluster.call(0, read, Terms::default());
    assert_eq!(cluster.call(0, retry, Terms::default()).0.result, Ok(Reply::Bool(true)));
    cluster.isolate(Some(0));
    assert_eq!(cluster.run(1, "k", Op::SetMembers), Reply::Members(Vec::new()));
}
