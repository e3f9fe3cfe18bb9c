//! Scripts for injected bugs that few simulator seeds detect. Each script runs with and without its bug.

use super::*;
use crate::data::clock::Hlc;
use crate::data::decimal::Decimal;
use crate::data::id::Partition;
use crate::data::op::DeadlineCondition;
use crate::node::backup::{HintLease, LEASE_US};
use crate::node::gc_watermark::GcBounds;
use crate::node::replica::gc::Position;
use crate::wire::message::Scope;

impl Cluster {
    /// Replaces every node of a new cluster with one that has an injected bug.
    pub(super) fn with_bug_everywhere(mut self, planted: InjectedBug) -> Self {
        for node in 0..self.nodes.len() {
            self.nodes[node] = self.boot(ShardOptions { planted, ..ShardOptions::new(self.nodes[node].0) });
        }
        self.wait(3);
        self
    }
}

fn add(member: &'static str) -> Op {
    Op::SetAdd { members: vec![member.into()] }
}

/// Gives the key a TTL through `node`, and lets that time pass.
fn expire(cluster: &mut Cluster, node: usize) {
    let op = Op::SetDeadline { at_ms: Some(cluster.now.wall_ms + 500), condition: DeadlineCondition::Always };
    assert_eq!(cluster.run(node, "k", op), Reply::Bool(true));
    cluster.wait(1);
}

#[test]
fn a_set_resets_the_increments_that_its_coordinator_has_missed() {
    for (planted, value) in [(InjectedBug::None, "5"), (InjectedBug::CountsNotTold, "6")] {
        let mut cluster = Cluster::new().with_bug_everywhere(planted);
        (cluster.repairs, cluster.cut) = (false, [(1, 0)].into());
        cluster.write_at(1, "k", Op::Increment { by: Decimal::from_integer(1), integer: true });
        cluster.cut.clear();
        cluster.run(0, "k", put("5"));
        assert_eq!(cluster.run(1, "k", Op::Get), text(value));
    }
}

#[test]
fn an_expiry_beyond_a_cut_spares_a_later_member() {
    for (planted, length) in [(InjectedBug::None, 1), (InjectedBug::ExpiryTakesLaterWrites, 0)] {
        let mut cluster = Cluster::new().with_bug_everywhere(planted);
        cluster.run(0, "k", add("old"));
        cluster.isolate(Some(2));
        expire(&mut cluster, 2);
        cluster.run(0, "k", add("late"));
        cluster.isolate(None);
        cluster.wait(8);
        assert_eq!(cluster.run(0, "k", Op::SetLength), Reply::Integer(length));
    }
}

#[test]
fn a_key_that_was_read_before_its_snapshot_arrived_does_not_stay_absent() {
    let read = |cluster: &mut Cluster| {
        cluster.with_replica(2, |replica, overlay| replica.read(overlay, &Key::new("k"), &Scope::Text).unwrap().len())
    };
    for (planted, rows) in [(InjectedBug::None, 1), (InjectedBug::CachesKeptAfterIngest, 0)] {
        let mut cluster = Cluster { compares_ids: true, ..Cluster::new() };
        cluster.run(0, "k", put("v"));
        // The owners trim their logs.
        cluster.wait(30);
        cluster.worker = Some((MemoryStore::new().staging(), 100_000));
        cluster.nodes[2] = cluster.boot(ShardOptions { planted, ..ShardOptions::new(cluster.nodes[2].0) });
        assert!((0..5_000).any(|_| {
            assert_eq!(read(&mut cluster), 0);
            cluster.tick(10);
            cluster.count("snapshots_installed_total") == 1
        }));
        assert_eq!(read(&mut cluster), rows);
    }
}

#[test]
fn a_hint_stays_in_place_during_a_backup() {
    for (planted, hints) in [(InjectedBug::None, 1), (InjectedBug::HintLeaseIgnored, 0)] {
        let mut cluster = Cluster::of(&["z"; 4], 1).with_bug_everywhere(planted);
        let lease = HintLease::default();
        lease.grant(cluster.now.mono_us + LEASE_US);
        cluster.nodes[3].1.obey_hint_lease(lease.clone());
        cluster.isolate(Some(2));
        cluster.run(0, "k", put("v"));
        cluster.isolate(None);
        cluster.wait(5);
        assert_eq!(cluster.nodes[3].1.status().hints, hints);
        assert!(lease.release(cluster.now.mono_us));
        cluster.wait(5);
        assert_eq!(cluster.nodes[3].1.status().hints, 0);
    }
}

/// Lets the first owner alone collect garbage, in a round that began at `began_ms` and whose stable frontier is the
/// second owner's context. Returns the number of keys whose generation 0 it has reopened.
fn collect(cluster: &mut Cluster, began_ms: u64) -> u64 {
    let (now, target) = (cluster.now, cluster.nodes[1].1.seen(Partition(0)).unwrap().clone());
    let bounds = GcBounds { floor: Hlc::from_wall_ms(now.wall_ms), began: Hlc::from_wall_ms(began_ms), target };
    let (mut position, mut reopened) = (Position::default(), 0);
    assert!((0..100).any(|_| {
        let step = cluster.with_replica(0, |replica, overlay| {
            replica.collect(overlay, now, Partition(0), &bounds, &mut position, true).unwrap()
        });
        reopened += step.reopened;
        step.done
    }));
    reopened
}

#[test]
fn generation_0_is_reopened_only_by_a_round_that_began_after_its_last_removal() {
    for (planted, expected) in [(InjectedBug::None, [0, 0, 1]), (InjectedBug::LifeReopenedEarly, [0, 1, 0])] {
        let mut cluster = Cluster::new().with_bug_everywhere(planted);
        cluster.run(0, "k", add("old"));
        expire(&mut cluster, 0);
        // The GC index rounds the expiry up by as much as a second.
        cluster.wait(1);
        // The first round removes the member. The second has already begun then, so other owners may still have it.
        let now_ms = cluster.now.wall_ms;
        assert_eq!([now_ms, now_ms, now_ms + 1].map(|began_ms| collect(&mut cluster, began_ms)), expected);
    }
}

#[test]
fn no_owner_acknowledges_the_write_of_a_node_that_has_lost_its_record() {
    for planted in [InjectedBug::None, InjectedBug::StaleEpochsHeard] {
        let mut cluster = Cluster::new().with_bug_everywhere(planted);
        let first = Record::first((*cluster.view.layout).clone());
        let view = Arc::new(View::of_record(&Record { epoch: 9, settled: 8, ..first }).all_up());
        for node in [1, 2] {
            cluster.deliver(node, Event::News(News::View(view.clone())));
        }
        let (response, _) = cluster.run_with(0, "k", put("v"), Terms::default());
        assert_eq!(response.result.is_ok(), planted == InjectedBug::StaleEpochsHeard, "{planted:?}: {response:?}");
    }
}
