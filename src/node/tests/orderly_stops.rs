//! Strict reads after an owner has restarted while another is down.

use super::*;
use crate::data::op::RequestError;
use crate::node::last_stop::{LastStop, RESTART_MS_MAX, StopMark};

/// The mark of a node that has stopped in order, long before any test begins.
const LONG_AGO: StopMark = StopMark::Clean { at_ms: BOOT_MS - 2 * RESTART_MS_MAX };

impl Cluster {
    /// Starts the second owner again, on a disk with this mark and with a view in which only the owners `up` are up.
    fn start_second_owner(&mut self, mark: StopMark, up: &[usize], planted: InjectedBug) {
        let last_stop = LastStop::of(mark, self.now.wall_ms);
        let view = (0..3).fold(self.view.clone(), |view, node| view.with_up(self.id(node), up.contains(&node)));
        let (id, shard, store) = &mut self.nodes[1];
        let options = ShardOptions { tail_lost: last_stop.may_have_lost_writes(), planted, ..ShardOptions::new(*id) };
        let (mut overlay, incarnation) = (Overlay::new(store as &dyn Storage), Incarnation(id.0 ^ self.events));
        *shard = Shard::start(options, Arc::new(view), incarnation, self.now, &mut overlay).unwrap();
        shard.note_last_stop(last_stop);
        store.commit(&overlay.into_batch(), false).unwrap();
    }

    fn read_strictly(&mut self, node: usize) -> Result<Reply, RequestError> {
        let request = self.request("k", Op::Get, Consistency { owners_only: true, ..Consistency::default() });
        self.call(node, request, Terms::default()).0.result
    }

    /// Returns a cluster in which the first two owners have acknowledged a write, and the second has then lost it.
    fn with_forgotten_write() -> Self {
        let mut cluster = Self::new();
        cluster.run(0, "k", put("old"));
        cluster.wait(3);
        cluster.isolate(Some(2));
        let old = cluster.copy_disk(1);
        cluster.run(0, "k", put("new"));
        cluster.nodes[1].2 = old;
        cluster
    }

    /// Replaces the outage of the third owner by one of the first, which never gets to send the forgotten write.
    fn lose_first_owner(&mut self) {
        self.isolated = Some(0);
        self.show_up(0, |node| node == 0);
        self.show_up(2, |node| node != 0);
    }
}

#[test]
fn only_an_orderly_stop_beside_a_dead_owner_keeps_strict_reads() {
    for (mark, wanted) in [(LONG_AGO, Some(text("v"))), (StopMark::Missing, None)] {
        let mut cluster = Cluster::new();
        cluster.isolate(Some(2));
        cluster.run(0, "k", put("v"));
        cluster.start_second_owner(mark, &[0, 1], InjectedBug::None);
        cluster.wait(10);
        assert_eq!([cluster.read_strictly(0).ok(), cluster.read_strictly(1).ok()], [wanted.clone(), wanted]);
    }
}

#[test]
fn a_write_that_a_crash_has_lost_is_not_missed_by_a_strict_read() {
    for (planted, wanted) in [(InjectedBug::None, None), (InjectedBug::CrashesTrusted, Some(text("old")))] {
        let mut cluster = Cluster::with_forgotten_write();
        cluster.start_second_owner(StopMark::Missing, &[1, 2], planted);
        cluster.lose_first_owner();
        cluster.wait(10);
        assert_eq!(cluster.read_strictly(2).ok(), wanted);
    }
}

#[test]
fn an_old_disk_with_a_clean_mark_counts_only_after_a_majority_has_answered() {
    for (planted, is_trusted) in [(InjectedBug::None, false), (InjectedBug::StopsTrustedAlone, true)] {
        let mut cluster = Cluster::with_forgotten_write();
        cluster.repairs = false;
        cluster.start_second_owner(LONG_AGO, &[1], planted);
        cluster.lose_first_owner();
        cluster.wait(10);
        // The third owner becomes reachable, but has not reported yet.
        cluster.show_up(1, |node| node != 0);
        assert_eq!(cluster.read_strictly(2).ok(), is_trusted.then(|| text("old")));
    }
}

#[test]
fn an_old_disk_with_a_clean_mark_regains_the_writes_of_the_majority() {
    let mut cluster = Cluster::with_forgotten_write();
    cluster.start_second_owner(LONG_AGO, &[0, 1], InjectedBug::None);
    cluster.wait(8);
    assert!(!cluster.nodes[1].1.may_lack_its_tail());
    cluster.lose_first_owner();
    cluster.show_up(1, |node| node != 0);
    assert_eq!(cluster.read_strictly(2), Ok(text("new")));
}
