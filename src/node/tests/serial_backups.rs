//! An owner that has not created its checkpoint yet gets serial writes only as whole proposals, in their order.

use super::*;
use crate::data::consistency::Level;
use crate::data::id::Partition;
use crate::data::terms::UnitAction;
use crate::node::backup::{HintLease, LEASE_US};

/// The owner whose checkpoint comes last.
const LAST: usize = 1;

fn begin_backup(cluster: &mut Cluster) -> HintLease {
    let lease = HintLease::default();
    lease.grant(cluster.now.mono_us + LEASE_US);
    cluster.nodes[LAST].1.obey_hint_lease(lease.clone());
    lease
}

fn write_two_keys(cluster: &mut Cluster) {
    cluster.unit_step(UnitAction::Begin(Vec::new()), "k", Op::Exists).unwrap();
    cluster.unit_step(UnitAction::Run, "k", put("debited")).unwrap();
    cluster.unit_step(UnitAction::Run, "{k}other", put("credited")).unwrap();
    cluster.unit_step(UnitAction::Commit, "k", Op::Exists).unwrap();
}

/// Returns the position up to which a node has every serial write, and the highest one that it has.
fn positions(cluster: &Cluster, node: usize) -> (u64, u64) {
    let seen = cluster.nodes[node].1.seen(Partition(0)).cloned().unwrap_or_default();
    (seen.upto(Incarnation::SERIAL), seen.greatest(Incarnation::SERIAL))
}

fn assert_catches_up_only_after(lease: &HintLease, cluster: &mut Cluster) {
    cluster.wait(20);
    assert_eq!(positions(cluster, LAST), (0, 0));
    assert!(lease.release(cluster.now.mono_us));
    cluster.wait(5);
    assert_eq!(positions(cluster, LAST), positions(cluster, 0));
}

#[test]
fn a_backup_does_not_pause_the_votes_of_an_owner_that_is_in_sync() {
    let mut cluster = Cluster::new();
    begin_backup(&mut cluster);
    cluster.isolate(Some(0));
    write_two_keys(&mut cluster);
    assert_eq!(positions(&cluster, LAST), (2, 2));
}

#[test]
fn a_lagging_owner_gets_no_part_of_a_transaction_before_its_checkpoint() {
    for planted in [InjectedBug::None, InjectedBug::RepairsAmidBackup] {
        let mut cluster = Cluster::new();
        cluster.nodes[LAST] = cluster.boot(ShardOptions { planted, ..ShardOptions::new(cluster.nodes[LAST].0) });
        cluster.isolate(None);
        let lease = begin_backup(&mut cluster);
        (cluster.repairs, cluster.cut) = (false, [(0, LAST), (2, LAST)].into());
        write_two_keys(&mut cluster);
        cluster.cut.clear();
        // The next proposal reaches the owner, although it cannot accept that one.
        cluster.serially(0, put("debited again")).unwrap();
        if planted != InjectedBug::None {
            assert_eq!(positions(&cluster, LAST), (0, 3));
            continue;
        }
        cluster.repairs = true;
        for node in 0..3 {
            let read = cluster.request("{k}other", Op::Get, Consistency { read: Level::All, ..Consistency::default() });
            assert_eq!(cluster.call(node, read, Terms::default()).0.result, Ok(text("credited")));
        }
        assert_catches_up_only_after(&lease, &mut cluster);
    }
}

#[test]
fn a_snapshot_or_full_sync_of_serial_writes_waits_for_the_checkpoint() {
    for has_snapshots in [false, true] {
        let mut cluster = Cluster::new();
        write_two_keys(&mut cluster);
        // The owners trim their logs.
        cluster.wait(30);
        cluster.worker = has_snapshots.then(|| (MemoryStore::new().staging(), 1_000));
        cluster.wipe(LAST);
        let lease = begin_backup(&mut cluster);
        assert_catches_up_only_after(&lease, &mut cluster);
        assert_eq!(cluster.count("syncs_done_total"), 1);
        assert_eq!(cluster.count("snapshots_installed_total"), u64::from(has_snapshots));
    }
}
