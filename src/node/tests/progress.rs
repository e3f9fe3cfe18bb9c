//! Requests and layout changes end, although an owner is in a full sync or is gone for good.

use super::*;
use crate::data::attempt::Attempt;
use crate::data::consistency::Level;
use crate::data::id::Partition;
use crate::data::path::{Component, Path};
use crate::ring::record::{Change, Phase};
use crate::wire::message::{Body, PeerMessage};

const PARTITION: Partition = Partition(0);

impl Cluster {
    fn receive(&mut self, node: usize, sender: usize, body: Body) {
        let (from, message) = (self.nodes[sender].0, PeerMessage { partition: PARTITION, body }.into());
        self.deliver(node, Event::Peer(Received { from, epoch: 1, arrived_us: 0, message }));
    }

    /// Starts a full sync of the first owner from the second, which stays at its first page.
    fn begin_full_sync(&mut self) {
        let seen = self.nodes[1].1.seen(PARTITION).unwrap().clone();
        let is_syncing = (0..100).any(|_| {
            self.receive(0, 1, Body::Report { seen: seen.clone(), answer: false });
            self.tick(100);
            let (dead, rows, next) = (Vec::new(), Vec::new(), Some(Bytes::from_static(&[0, 0, 0])));
            self.receive(0, 1, Body::SyncPage { seen: seen.clone(), dead, after: None, rows, next });
            self.nodes[0].1.is_syncing(PARTITION)
        });
        assert!(is_syncing);
    }
}

#[test]
fn an_owner_in_a_full_sync_counts_as_a_fallback_node() {
    let mut cluster = Cluster::of(&["z"; 4], 1);
    (cluster.repairs, cluster.remember, cluster.cut) = (false, true, [(1, 0), (1, 3)].into());
    let first = cluster.request("k", Op::SetAdd { members: vec!["m".into()] }, Consistency::default());
    cluster.call(1, Request { consistency: super::own_quorum(), ..first.clone() }, Terms::default()).0.result.unwrap();
    cluster.cut.clear();
    cluster.begin_full_sync();

    let consistency = Consistency { write: Level::All, ..Consistency::default() };
    let (Response { result, receipt }, _) =
        cluster.call(0, Request { attempt: Attempt::Retry, consistency, ..first }, Terms::default());
    assert_eq!((result, receipt.duplicate), (Ok(Reply::Integer(1)), true));
    assert!(receipt.acks.iter().any(|ack| ack.stand_in_for == Some(cluster.nodes[0].0)), "{receipt:?}");
}

#[test]
fn an_owner_in_a_full_sync_keeps_a_hint_for_itself_if_it_reaches_only_one_other_owner() {
    let add = || Op::HashSet { fields: vec![("f".into(), "v".into())], absent_only: false };
    let without_effect = Op::HashSet { fields: vec![("f".into(), "other".into())], absent_only: true };
    for (coordinator, other) in [(0, None), (1, None), (0, Some(without_effect))] {
        for is_noticed in [false, true] {
            let mut cluster = Cluster::of(&["z"; 4], 1);
            (cluster.repairs, cluster.remember, cluster.cut) = (false, true, [(1, 0), (1, 3)].into());
            let first = cluster.request("k", add(), own_quorum());
            cluster.call(1, first.clone(), Terms::default()).0.result.unwrap();
            cluster.cut.clear();
            cluster.begin_full_sync();
            match is_noticed {
                true => cluster.cut_off(&[0, 1]),
                false => cluster.unreachable = vec![2, 3],
            }

            let case = format!("{other:?} at {coordinator}, noticed: {is_noticed}");
            let (request, reply) = match other.clone() {
                Some(op) => (cluster.request("k", op, Consistency::default()), Reply::Integer(0)),
                None => (first, Reply::Integer(1)),
            };
            let (Response { result, receipt }, _) =
                cluster.call(coordinator, Request { attempt: Attempt::Retry, ..request }, Terms::default());
            assert_eq!(result, Ok(reply), "{case}");
            let syncing = cluster.id(0);
            let is_own_hint = receipt.acks.iter().any(|ack| (ack.node, ack.stand_in_for) == (syncing, Some(syncing)));
            assert!(is_own_hint && receipt.is_degraded(), "{case}: {receipt:?}");
            assert!(cluster.hints(0).0 > 0, "{case}");

            cluster.reconnect();
            cluster.repairs = true;
            cluster.wait(30);
            assert_eq!(cluster.hints(0).0, 0, "{case}");
            assert_eq!(cluster.read(0, Level::Count(1), Op::HashLength), Some(Reply::Integer(1)), "{case}");
        }
    }
}

#[test]
fn a_strict_write_does_not_count_the_hint_of_an_owner_in_a_full_sync() {
    let mut cluster = Cluster { repairs: false, holds: Envelope::is_write, ..Cluster::of(&["z"; 4], 1) };
    cluster.cut_off(&[0, 1]);
    let consistency = Consistency { owners_only: true, ..own_quorum() };
    let request = cluster.request("k", Op::SetAdd { members: vec!["m".into()] }, consistency);
    let ticket = cluster.submit(1, request, Terms::default());
    cluster.begin_full_sync();
    cluster.release();

    let error = cluster.answer(ticket).0.result.unwrap_err();
    assert!(error.to_string().contains("(full sync in progress)"), "{error}");
    assert!(cluster.hints(0).0 > 0);
}

#[test]
fn a_write_that_times_out_names_the_full_sync_of_its_coordinator() {
    let mut cluster = Cluster::new();
    (cluster.repairs, cluster.remember, cluster.cut) = (false, true, [(1, 0)].into());
    let first = cluster.request("k", put("v"), Consistency::default());
    cluster.call(1, Request { consistency: super::own_quorum(), ..first.clone() }, Terms::default()).0.result.unwrap();
    cluster.cut.clear();
    cluster.begin_full_sync();

    cluster.cut = [(2, 0)].into();
    let error = cluster.call(0, Request { attempt: Attempt::Retry, ..first }, Terms::default()).0.result.unwrap_err();
    assert!(error.to_string().contains("(full sync in progress)"), "{error}");
}

#[test]
fn an_owner_in_a_full_sync_keeps_an_overwritten_entry_until_its_successor_arrives() {
    let set = |value: &'static str, absent_only| Op::HashSet { fields: vec![("f".into(), value.into())], absent_only };
    let mut cluster = Cluster::new();
    cluster.run(0, "k", set("old", false));
    (cluster.repairs, cluster.cut) = (false, [(1, 0)].into());
    cluster.write_at(1, "k", set("new", false));
    cluster.cut.clear();
    cluster.begin_full_sync();

    let without_effect = cluster.request("k", set("other", true), Consistency::default());
    let (response, _) = cluster.call(0, Request { attempt: Attempt::Retry, ..without_effect }, Terms::default());
    assert_eq!(response.result, Ok(Reply::Integer(0)));
    cluster.isolate(Some(0));
    assert_eq!(cluster.run(0, "k", Op::HashAll), Reply::Pairs(vec![("f".into(), "old".into())]));
}

#[test]
fn a_departing_member_waits_with_its_hints_only_for_owners_that_are_not_evicted() {
    for evicted_count in [0, 2, 3] {
        let mut cluster = Cluster::of(&["z"; 4], 1);
        cluster.isolate(Some(3));
        let write = cluster.request("k", put("v"), Consistency { write: Level::Any, ..Consistency::ONE });
        cluster.call(3, write, Terms::default()).0.result.unwrap();

        let (departing, other) = (cluster.nodes[3].0, (*cluster.view.layout).clone());
        let mut layout = other.clone();
        layout.members.retain(|member| member.id != departing);
        let evicted = cluster.nodes[..evicted_count].iter().map(|(id, ..)| *id).collect();
        let change = Some(Change { phase: Phase::Release, other });
        let record = Record { epoch: 2, change, evicted, ..Record::first(layout) };
        cluster.deliver(3, Event::News(News::View(Arc::new(View::of_record(&record).with_up(departing, true)))));
        cluster.wait(1);
        assert_eq!(cluster.nodes[3].1.progress().is_done, evicted_count == 3, "{evicted_count} owners are evicted");
    }
}

#[test]
fn a_sole_survivor_applies_its_hints_without_a_pause_after_each_page() {
    let mut cluster = Cluster::of(&["z"; 4], 1);
    cluster.isolate(Some(3));
    for number in 0..60 {
        let any = Consistency { write: Level::Any, ..Consistency::ONE };
        let write = cluster.request(&format!("k{number}"), put(&"v".repeat(100_000)), any);
        cluster.call(3, write, Terms::default()).0.result.unwrap();
    }
    let (survivor, mut layout) = (cluster.nodes[3].0, (*cluster.view.layout).clone());
    layout.members.retain(|member| member.id == survivor);
    let record = Record { epoch: 2, ..Record::first(layout) };
    cluster.deliver(3, Event::News(News::View(Arc::new(View::of_record(&record).with_up(survivor, true)))));
    cluster.wait(12);
    assert_eq!((cluster.nodes[3].1.status().hints, cluster.rows(3)), (0, 60));
}

#[test]
fn a_wiped_owner_catches_up_although_each_round_finds_a_new_gap_in_its_operation_ids() {
    for phase in 0..5 {
        let mut cluster = Cluster { compares_ids: true, ..Cluster::new() };
        cluster.wipe(2);
        for step in 0..40 {
            if step == 0 || step % 5 == phase {
                let unnamed = Request::new(Key::new("k"), put("v"));
                cluster.submit(0, Request { op_id: None, ..unnamed }, Terms::default());
            }
            cluster.tick(100);
        }
        let is_bootstrapping = cluster.with_replica(2, |replica, overlay| replica.is_bootstrapping(overlay, PARTITION));
        assert!(!is_bootstrapping.unwrap(), "phase {phase}");
    }
}

#[test]
fn an_owner_takes_a_read_repair_only_if_it_does_not_pull_the_partition() {
    for is_pulling in [false, true] {
        let (mut cluster, key) = (Cluster { repairs: false, cut: [(0, 2)].into(), ..Cluster::new() }, Key::new("k"));
        cluster.run(0, "k", put("v"));
        if is_pulling {
            let seen = cluster.nodes[0].1.seen(PARTITION).unwrap().clone();
            cluster.receive(2, 0, Body::Report { seen, answer: false });
            cluster.wait(3);
        }
        let path = Path::new(Component::Register, Bytes::new());
        let rows = cluster.with_replica(0, |replica, overlay| replica.rows_at(overlay, &key, [&path]).unwrap());
        cluster.receive(2, 0, Body::Repair { ticket: None, key, rows, entries: Vec::new(), note: None, sync: false });
        assert_eq!(cluster.count("repairs_taken_total"), u64::from(!is_pulling));
    }
}
