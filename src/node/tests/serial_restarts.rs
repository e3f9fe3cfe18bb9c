//! Serial commands after an owner has restarted, on its own disk or on an old copy.

use super::serial::{increment, serial};
use super::*;
use crate::data::clock::Hlc;
use crate::data::id::{Dot, Partition};
use crate::data::mutation::{Effect, Mutation};
use crate::data::path::{Component, Path};
use crate::node::backup::restore_batch;
use crate::node::replica::DotAllocator;
use crate::wire::counters::{SERIAL_STOPPED, SERIAL_VOTES_WAITING};

impl Cluster {
    /// Starts a node again as after a crash, or after a long stop.
    pub(super) fn restart(&mut self, node: usize) {
        let mark = |view: View, other: usize| view.with_up(self.nodes[other].0, self.are_linked(node, other));
        let view = Arc::new((0..self.nodes.len()).fold(self.view.clone(), mark));
        let (id, shard, store) = &mut self.nodes[node];
        let options = ShardOptions { tail_lost: true, ..ShardOptions::new(*id) };
        let mut overlay = Overlay::new(store as &dyn Storage);
        *shard = Shard::start(options, view, Incarnation(id.0 ^ self.events), self.now, &mut overlay).unwrap();
        store.commit(&overlay.into_batch(), false).unwrap();
    }

    pub(super) fn copy_disk(&self, node: usize) -> Counting {
        let (copy, mut batch) = (Counting::default(), Batch::default());
        for space in [Space::Rows, Space::Log, Space::Meta] {
            let mut visit = |key: &[u8], value: &[u8]| {
                batch.put(space, key.to_vec(), value.to_vec());
                true
            };
            self.nodes[node].2.scan(space, &[], &[u8::MAX; 9], &mut visit).unwrap();
        }
        copy.commit(&batch, false).unwrap();
        copy
    }

    /// Returns the partitions that a node reports as stopped, and those in which its vote waits.
    fn obstacles(&self, node: usize) -> [u64; 2] {
        [SERIAL_STOPPED, SERIAL_VOTES_WAITING].map(|name| self.nodes[node].1.status().stats.get(name))
    }
}

#[test]
fn a_majority_serves_after_any_of_its_owners_have_restarted() {
    for (dead, restarted) in [(2, &[0][..]), (2, &[1]), (2, &[0, 1]), (0, &[1]), (0, &[2, 2]), (1, &[0, 2])] {
        let mut cluster = Cluster::new();
        assert_eq!(cluster.serially(0, increment()), Ok(Reply::Integer(1)));
        cluster.isolate(Some(dead));
        assert_eq!(cluster.serially(restarted[0], increment()), Ok(Reply::Integer(2)));
        restarted.iter().for_each(|node| cluster.restart(*node));
        cluster.wait(2);
        assert_eq!(cluster.serially((dead + 1) % 3, increment()), Ok(Reply::Integer(3)), "{dead} {restarted:?}");
        assert_eq!(cluster.serially((dead + 2) % 3, Op::Get), Ok(text("3")));
        assert_eq!([cluster.obstacles(restarted[0]), cluster.obstacles(dead)], [[0, 0], [1, 0]]);
    }
}

#[test]
fn a_restarted_owner_serves_although_no_view_shows_the_absent_one_as_down() {
    let mut cluster = Cluster::new();
    cluster.serially(0, increment()).unwrap();
    cluster.cut = BTreeSet::from([(0, 2), (2, 0), (1, 2), (2, 1)]);
    cluster.restart(1);
    cluster.wait(2);
    assert_eq!(cluster.serially(0, increment()), Ok(Reply::Integer(2)));
}

#[test]
fn a_restarted_owner_supplies_a_write_that_only_its_vote_holds() {
    let mut cluster = Cluster { delay_us: 20_000, ..Cluster::of(&["a", "b", "c"], 1) };
    cluster.serially(0, Op::Get).unwrap();
    cluster.cut = BTreeSet::from([(0, 2)]);
    let request = cluster.request("k", increment(), Consistency::default());
    let ticket = cluster.submit(0, request, serial());
    while cluster.nodes[1].1.undecided_writes(Partition(0)) == 0 {
        cluster.tick(1);
    }
    cluster.cut.insert((0, 1));
    assert_eq!(cluster.answer(ticket).0.result, Ok(Reply::Integer(1)));
    cluster.restart(1);
    cluster.isolate(Some(0));
    assert_eq!(cluster.serially(2, increment()), Ok(Reply::Integer(2)));
}

#[test]
fn an_old_disk_copies_the_vote_of_an_owner_that_answers_late() {
    let mut cluster = Cluster::new();
    cluster.serially(0, increment()).unwrap();
    let old = cluster.copy_disk(1);
    cluster.cut = BTreeSet::from([(0, 2), (2, 0)]);
    assert_eq!(cluster.serially(0, increment()), Ok(Reply::Integer(2)));
    cluster.cut.extend([(0, 1), (1, 0)]);
    cluster.nodes[1].2 = old;
    cluster.restart(1);
    let request = cluster.request("k", Op::Get, Consistency::default());
    let (early, _) = cluster.call(2, Request { timeout_us: 1_000_000, ..request }, serial());
    assert!(early.result.is_err(), "{early:?}");
    cluster.cut.remove(&(0, 1));
    cluster.cut.remove(&(1, 0));
    cluster.wait(3);
    cluster.isolate(Some(0));
    assert_eq!(cluster.serially(2, Op::Get), Ok(text("2")));
}

#[test]
fn an_old_disk_that_another_owner_exposes_waits_for_all_owners() {
    let mut cluster = Cluster::new();
    let old = cluster.copy_disk(0);
    cluster.serially(0, increment()).unwrap();
    cluster.cut = BTreeSet::from([(0, 1), (1, 0), (2, 1)]);
    assert_eq!(cluster.serially(0, increment()), Ok(Reply::Integer(2)));
    cluster.isolate(Some(2));
    cluster.cut.clear();
    cluster.nodes[0].2 = old;
    for _ in 0..2 {
        cluster.restart(0);
        cluster.wait(3);
        assert!(cluster.serially(1, Op::Get).is_err());
        assert_eq!(cluster.obstacles(0), [1, 1]);
    }
    cluster.isolate(None);
    assert_eq!(cluster.serially(0, increment()), Ok(Reply::Integer(3)));
    assert_eq!(cluster.obstacles(0), [0, 0]);
}

#[test]
fn a_restored_backup_waits_for_all_owners() {
    let mut cluster = Cluster::new();
    cluster.serially(0, increment()).unwrap();
    let checkpoints = [cluster.copy_disk(0), cluster.copy_disk(1)];
    cluster.serially(0, increment()).unwrap();
    cluster.isolate(Some(2));
    for (node, store) in checkpoints.into_iter().enumerate() {
        store.commit(&restore_batch(&store, Record::first((*cluster.view.layout).clone())).unwrap(), true).unwrap();
        cluster.nodes[node].2 = store;
        cluster.restart(node);
    }
    cluster.wait(3);
    assert!(cluster.serially(0, increment()).is_err());
    cluster.isolate(None);
    assert_eq!(cluster.serially(0, increment()), Ok(Reply::Integer(3)));
}

#[test]
fn a_restored_majority_reuses_no_position_that_only_a_later_checkpoint_has() {
    for has_gap in [false, true] {
        let mut cluster = Cluster::new();
        cluster.serially(0, increment()).unwrap();
        cluster.isolate(Some(2));
        let early = [cluster.copy_disk(0), cluster.copy_disk(1)];
        cluster.serially(0, increment()).unwrap();
        // The third owner gets the last write without a vote: by anti-entropy, or with the leader's announcement.
        cluster.repairs = !has_gap;
        cluster.isolate(None);
        if has_gap {
            cluster.serially(0, increment()).unwrap();
        }
        cluster.repairs = false;
        for (node, store) in early.into_iter().chain([cluster.copy_disk(2)]).enumerate() {
            let record = Record::first((*cluster.view.layout).clone());
            store.commit(&restore_batch(&store, record).unwrap(), true).unwrap();
            cluster.nodes[node].2 = store;
            cluster.restart(node);
        }
        cluster.wait(3);
        cluster.isolate(Some(2));
        assert!(cluster.serially(0, increment()).is_err(), "{has_gap}");
        cluster.repairs = true;
        cluster.isolate(None);
        cluster.wait(10);
        assert_eq!(cluster.serially(0, increment()), Ok(Reply::Integer(3 + i64::from(has_gap))));
    }
}

#[test]
fn a_chosen_write_that_only_an_outdated_vote_holds_is_not_taken_for_lost() {
    assert_eq!(members_after_the_leader_is_wiped(2, |_| ()), ["chosen", "first", "next"]);
}

#[test]
fn a_restarted_owner_keeps_a_chosen_write_although_it_hears_of_a_later_proposal() {
    // The later proposal was never chosen, and takes effect only if the leader learns it again.
    for (heard_first, expected) in [(1, &["chosen", "first"][..]), (2, &["chosen", "first", "next"])] {
        let members = members_after_the_leader_is_wiped(heard_first, |cluster| {
            cluster.cut = BTreeSet::from([(0, 1), (0, 2)]);
            cluster.restart(1);
            (0..100).for_each(|_| cluster.tick(1));
        });
        assert_eq!(members, expected);
    }
}

/// Leaves a chosen write only in the second owner's vote and on the leader, and wipes the leader after `meanwhile`.
/// The leader then copies the vote of the owner `heard_first` before that of the other.
fn members_after_the_leader_is_wiped(heard_first: usize, meanwhile: fn(&mut Cluster)) -> Vec<Bytes> {
    let add = |member: &'static str| Op::SetAdd { members: vec![member.into()] };
    let mut cluster = Cluster { delay_us: 20_000, ..Cluster::of(&["a", "b", "c"], 1) };
    cluster.serially(0, add("first")).unwrap();
    cluster.wait(1);
    (cluster.repairs, cluster.cut) = (false, BTreeSet::from([(0, 2), (1, 2), (2, 1)]));
    let request = cluster.request("k", add("chosen"), Consistency::default());
    let ticket = cluster.submit(0, request, serial());
    while cluster.nodes[1].1.undecided_writes(Partition(0)) == 0 {
        cluster.tick(1);
    }
    cluster.cut.insert((0, 1));
    assert_eq!(cluster.answer(ticket).0.result, Ok(Reply::Integer(1)));
    // The last owner copies the leader's next proposal, whose base only the leader has applied.
    let request = cluster.request("k", add("next"), Consistency::default());
    let next = cluster.submit(0, request, serial());
    cluster.cut.remove(&(0, 2));
    cluster.restart(2);
    (0..100).for_each(|_| cluster.tick(1));
    meanwhile(&mut cluster);
    assert!(!cluster.answers.contains_key(&next));
    cluster.wipe(0);
    cluster.cut = BTreeSet::from([(3 - heard_first, 0)]);
    (0..100).for_each(|_| cluster.tick(1));
    (cluster.repairs, cluster.cut) = (true, BTreeSet::new());
    cluster.wait(10);
    let Ok(Reply::Members(mut members)) = cluster.serially(1, Op::SetMembers) else { panic!("no members") };
    members.sort();
    assert_eq!(cluster.count("serial_positions_lost_total"), 0);
    members
}

#[test]
fn a_removal_from_before_a_restore_does_not_remove_a_later_write_at_its_position() {
    let mut cluster = Cluster::new();
    cluster.serially(0, put("0")).unwrap();
    let (now, dot) = (cluster.now, Dot { incarnation: Incarnation::SERIAL, counter: 4 });
    cluster.with_replica(1, |replica, overlay| {
        let effects = vec![Effect { path: Path::new(Component::Member, "m"), removes: vec![dot], put: None }];
        let removal = |mint: &mut DotAllocator| vec![Mutation { dot: mint.dot(), effects }];
        replica.build_and_apply(overlay, now, &Key::new("other"), None, false, Hlc(0), removal).unwrap();
    });
    cluster.wait(5);
    for value in ["1", "2", "3", "4"] {
        cluster.serially(0, put(value)).unwrap();
        assert_eq!(cluster.serially(2, Op::Get), Ok(text(value)));
    }
}
