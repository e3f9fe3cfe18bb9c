//! Snapshots and full syncs send only the rows that the receiver lacks, even while it accepts writes.

use super::*;
use crate::data::consistency::Level;
use crate::data::id::Partition;
use crate::node::repair::ReplayPace;
use crate::node::replica::inspect;
use crate::node::replica::sync::snapshot::context_after_start;

const PARTITION: Partition = Partition(0);
const RECEIVER: usize = 2;

impl Cluster {
    /// Adds members to the set `k` through the first node, each with a mutation of its own.
    fn add_members(&mut self, numbers: std::ops::Range<usize>, consistency: Consistency) {
        for first in numbers.step_by(1_000) {
            let members = (first..first + 1_000).map(|number| format!("{number:0100}").into()).collect();
            let request = self.request("k", Op::SetAdd { members }, consistency);
            self.call(0, request, Terms::default()).0.result.unwrap();
        }
    }

    fn restart_receiver(&mut self) {
        let (id, shard, store) = &mut self.nodes[RECEIVER];
        let (view, mut overlay) = (Arc::new(self.view.clone()), Overlay::new(store as &dyn Storage));
        *shard = Shard::start(ShardOptions::new(*id), view, Incarnation(7), self.now, &mut overlay).unwrap();
        store.commit(&overlay.into_batch(), false).unwrap();
    }

    fn is_replaying(&self) -> bool {
        self.nodes[RECEIVER].1.replica().is_replaying(PARTITION)
    }

    /// Wipes the receiver, gives it `writes` writes while its snapshot arrives, and stops when their replay has begun.
    fn refill_under_writes(writes: usize, planted: InjectedBug) -> Self {
        Self::refill_during(planted, |cluster| cluster.add_members(1_000..1_000 + writes, Consistency::default()))
    }

    fn refill_during(planted: InjectedBug, write: impl FnOnce(&mut Self)) -> Self {
        let mut cluster = Self { compares_ids: true, ..Self::new() };
        cluster.add_members(0..1_000, Consistency::default());
        cluster.wait(15);
        cluster.worker = Some((MemoryStore::new().staging(), 500_000));
        cluster.nodes[RECEIVER] =
            cluster.boot(ShardOptions { planted, ..ShardOptions::new(cluster.nodes[RECEIVER].0) });
        cluster.nodes[RECEIVER].1.pace_replays(ReplayPace { first_pages: 1, pause_us: 10_000 });
        while cluster.count("full_syncs_total") == 0 {
            cluster.tick(10);
        }
        cluster.tick(10);
        write(&mut cluster);
        // The receiver allocates the dot of the last write itself.
        cluster.cut = [(RECEIVER, 0), (RECEIVER, 1)].into();
        let request = cluster.request("own", put("v"), Consistency::ONE);
        cluster.call(RECEIVER, request, Terms::default()).0.result.unwrap();
        cluster.cut.clear();
        assert!((0..5_000).any(|_| {
            cluster.tick(1);
            cluster.is_replaying()
        }));
        cluster
    }

    fn assert_refilled(&mut self, rows: usize) {
        // A pull that arrives during the replay is repeated after its timeout.
        self.wait(8);
        assert_eq!([0, 1, 2].map(|node| self.rows(node)), [rows; 3]);
        assert_eq!((self.count("snapshots_failed_total"), self.stored(RECEIVER, Space::Meta, b'q').0), (0, 0));
        assert!(self.count("sync_rows_total") <= 1_000, "the snapshot's rows are sent once");
        assert_eq!(
            self.nodes[RECEIVER].1.status().stats.get("exchange_rows_taken_total"),
            0,
            "no write is fetched again"
        );
        assert_eq!(self.run(0, "own", Op::Get), text("v"));
    }
}

#[test]
fn writes_during_a_copy_cancel_no_snapshot() {
    let mut cluster = Cluster::refill_under_writes(10_000, InjectedBug::None);
    cluster.assert_refilled(11_001);
    assert_eq!(["snapshots_installed_total", "snapshot_replays_total"].map(|name| cluster.count(name)), [1, 1]);
}

#[test]
fn a_snapshot_starts_again_after_its_sender_was_down() {
    let mut cluster = Cluster { compares_ids: true, ..Cluster::new() };
    cluster.add_members(0..1_000, Consistency::default());
    cluster.wait(15);
    cluster.worker = Some((MemoryStore::new().staging(), 500_000));
    cluster.wipe(RECEIVER);
    assert!((0..5_000).any(|_| {
        cluster.tick(10);
        cluster.count("snapshots_started_total") > 0
    }));
    cluster.isolate(Some(RECEIVER));
    cluster.isolate(None);
    cluster.wait(8);
    let counters = ["snapshots_started_total", "snapshots_failed_total", "snapshots_installed_total"];
    assert_eq!((counters.map(|name| cluster.count(name)), cluster.rows(RECEIVER)), ([2, 0, 1], 1_000));
}

#[test]
fn a_replay_ends_in_sync_if_a_later_page_removes_a_write() {
    let mut cluster = Cluster::refill_during(InjectedBug::None, |cluster| {
        cluster.add_members(1_000..3_000, Consistency::default());
        let members = vec![format!("{:0100}", 1_000).into()];
        let request = cluster.request("k", Op::SetRemove { members }, Consistency::default());
        cluster.call(0, request, Terms::default()).0.result.unwrap();
    });
    cluster.assert_refilled(3_000);
    assert_eq!(cluster.nodes[RECEIVER].1.seen(PARTITION), cluster.nodes[0].1.seen(PARTITION));
}

#[test]
fn a_restart_continues_a_replay() {
    let mut cluster = Cluster::refill_under_writes(2_000, InjectedBug::None);
    cluster.restart_receiver();
    assert!(cluster.is_replaying());
    cluster.assert_refilled(3_001);
}

/// A former owner deletes its copy once this replica has confirmed the writes, so they must survive without any peer.
#[test]
fn the_disk_alone_restores_the_writes_that_an_installed_snapshot_lacks() {
    let mut cluster = Cluster::refill_under_writes(2_000, InjectedBug::None);
    let (acknowledged, store) = (cluster.nodes[0].1.seen(PARTITION).unwrap().clone(), &cluster.nodes[RECEIVER].2);
    assert!(!inspect(store, PARTITION).unwrap().seen.covers(&acknowledged));
    let expected = context_after_start(store, PARTITION).unwrap();
    assert!(expected.covers(&acknowledged));
    cluster.isolated = Some(RECEIVER);
    cluster.restart_receiver();
    cluster.wait(8);
    assert_eq!((cluster.rows(RECEIVER), cluster.nodes[RECEIVER].1.seen(PARTITION)), (3_001, Some(&expected)));
}

#[test]
fn a_replaying_owner_counts_toward_no_quorum() {
    let every_owner = Consistency { read: Level::All, write: Level::All, owners_only: true, ..Consistency::default() };
    let mut cluster = Cluster::refill_under_writes(2_000, InjectedBug::None);
    for op in [Op::Get, put("new")] {
        let request = cluster.request("own", op, every_owner);
        let result = cluster.call(0, request, Terms::default()).0.result;
        assert!(result.is_err() && cluster.is_replaying(), "{result:?}");
    }
    for node in [0, RECEIVER] {
        let (response, _) = cluster.run_with(node, "other", put("v"), Terms::default());
        assert!(response.result.is_ok() && cluster.is_replaying(), "{response:?}");
        assert_eq!(response.receipt.missing, [cluster.nodes[RECEIVER].0]);
    }

    let mut cluster = Cluster::refill_under_writes(2_000, InjectedBug::ReplayingOwnersAnswer);
    let request = cluster.request("k", Op::SetContains { members: vec!["absent".into()] }, every_owner);
    assert!(cluster.call(0, request, Terms::default()).0.result.is_ok(), "the injected bug lets it answer");
}

#[test]
fn a_replaying_owner_leads_no_serial_commands() {
    let mut cluster = Cluster::refill_under_writes(2_000, InjectedBug::None);
    cluster.nodes[RECEIVER].1.pace_replays(ReplayPace { first_pages: 1, pause_us: 10_000_000 });
    // An owner whose peers do not respond is the last candidate.
    cluster.cut = [(RECEIVER, 0), (RECEIVER, 1)].into();
    for _ in 0..2 {
        assert!(cluster.serially(RECEIVER, Op::Exists).is_err() && cluster.is_replaying());
    }
    assert_eq!(cluster.count("serial_elections_total"), 0);
    cluster.cut.clear();
    cluster.nodes[RECEIVER].1.pace_replays(ReplayPace::default());
    cluster.wait(20);
    assert_eq!(cluster.run_with(RECEIVER, "own", Op::Get, super::serial::serial()).0.result.unwrap(), text("v"));
}

#[test]
fn a_request_that_no_other_owner_can_coordinate_waits_for_the_replay() {
    let mut cluster = Cluster::refill_under_writes(2_000, InjectedBug::None);
    cluster.isolated = Some(RECEIVER);
    let view = [0, 1].iter().fold(cluster.view.clone(), |view, node| view.with_up(cluster.nodes[*node].0, false));
    cluster.deliver(RECEIVER, Event::News(News::View(Arc::new(view))));
    assert!(cluster.is_replaying());
    assert_eq!(cluster.run(RECEIVER, "own", Op::Get), text("v"));
}

#[test]
fn a_returning_owner_receives_only_the_rows_that_differ() {
    let mut cluster = Cluster::new();
    cluster.add_members(0..20_000, Consistency::default());
    cluster.wait(3);
    cluster.isolate(Some(RECEIVER));
    let changed =
        |offset: usize| (0..20_000).step_by(200).map(move |number| format!("{:0100}", number + offset).into());
    cluster.run(0, "k", Op::SetRemove { members: changed(0).collect() });
    cluster.run(0, "k", Op::SetAdd { members: changed(100).collect() });
    cluster.nodes.iter_mut().for_each(|(_, shard, _)| shard.limit_log(0));
    cluster.wait(25);
    cluster.isolate(None);
    cluster.wait(3);
    let (rows, values_bytes) = cluster.stored(RECEIVER, Space::Rows, 0);
    // The removal has missed an owner, and so has left one note and its expiry row.
    assert_eq!((rows, cluster.nodes[RECEIVER].1.seen(PARTITION)), (19_900 + 2, cluster.nodes[0].1.seen(PARTITION)));
    assert_eq!(cluster.count("syncs_done_total"), 1);
    let (sent, stored) = (cluster.count("sync_bytes_total") as usize, values_bytes + rows * 100);
    assert!(sent * 10 <= stored, "{sent} of {stored} bytes");
}
