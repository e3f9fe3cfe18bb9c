//! The cutoff of a flush, and the modes of key scans.

use super::{Cluster, put, text};
use crate::data::decimal::Decimal;
use crate::data::flush::{Cutoff, FlushOp, KeyPart};
use crate::data::id::{NodeId, Partition};
use crate::data::op::{Op, Reply, ScanPage, ScanRequest};
use crate::node::effects::{Effects, Outgoing};
use crate::node::event::{Event, Received};
use crate::node::replica::Overlay;
use crate::storage::Storage;
use crate::wire::carriers::scan::{ScanMode, cutoff_in};
use crate::wire::peer_frame::{MessageBatch, PeerFrame};

fn scan(cluster: &mut Cluster, mode: ScanMode, owners: u8) -> ScanPage {
    let scan = ScanRequest { partition: Partition(0), after: None, limit: 1, timeout_us: 1_000_000, majority: true };
    cluster.deliver(0, Event::Scan { ticket: 0, scan: scan.in_mode(mode, owners) });
    while cluster.pages.is_empty() {
        cluster.tick(10);
    }
    cluster.pages.pop().unwrap()
}

fn cutoff(cluster: &mut Cluster) -> Cutoff {
    cutoff_in(&scan(cluster, ScanMode::Cutoff, 2)).unwrap()
}

fn flush(cluster: &mut Cluster, key: &str, cutoff: &Cutoff) {
    for part in [KeyPart::Members, KeyPart::Fields, KeyPart::Rest] {
        cluster.run(0, key, FlushOp { cutoff: cutoff.clone(), part, from: 0, limit: 10 }.into_op());
    }
}

#[test]
fn a_flush_removes_the_writes_before_its_cutoff_whatever_the_clocks_show() {
    let add = |member: &'static str| Op::SetAdd { members: vec![member.into()] };
    let set = |field: &'static str| Op::HashSet { fields: vec![(field.into(), "v".into())], absent_only: false };
    let increment = || Op::Increment { by: Decimal::parse(b"1").unwrap(), integer: true };
    for (old, new, read, expected) in [
        (put("old"), put("new"), Op::Get, text("new")),
        (put("10"), increment(), Op::Get, text("1")),
        (increment(), increment(), Op::Get, text("1")),
        (add("old"), add("new"), Op::SetMembers, Reply::Members(vec!["new".into()])),
        (add("same"), add("same"), Op::SetLength, Reply::Integer(1)),
        (set("old"), set("new"), Op::HashAll, Reply::Pairs(vec![("new".into(), "v".into())])),
        (Op::FlagSet { on: true }, Op::FlagSet { on: true }, Op::FlagGet, Reply::Bool(true)),
    ] {
        let mut cluster = Cluster { ahead_ms: Some((1, 300)), ..Cluster::new() };
        cluster.run(1, "gone", old.clone());
        cluster.run(1, "k", old);
        let cutoff = cutoff(&mut cluster);
        cluster.run(2, "k", new);
        ["gone", "k"].into_iter().for_each(|key| flush(&mut cluster, key, &cutoff));
        assert_eq!([cluster.run(1, "gone", Op::Exists), cluster.run(1, "k", read)], [Reply::Bool(false), expected]);
    }
}

#[test]
fn a_flush_spares_a_later_string_that_it_has_not_seen() {
    let mut cluster = Cluster::new();
    for key in ["k", "gone"] {
        cluster.run(0, key, put("old"));
    }
    let cutoff = cutoff(&mut cluster);
    cluster.isolate(Some(2));
    cluster.run(2, "k", put("new"));
    // The second removal of `k` finds no value.
    ["gone", "k", "k"].into_iter().for_each(|key| flush(&mut cluster, key, &cutoff));
    cluster.isolate(None);
    cluster.wait(90);
    for node in 0..3 {
        assert_eq!(["k", "gone"].map(|key| cluster.run(node, key, Op::Get)), [text("new"), Reply::Value(None)]);
        assert_eq!(cluster.rows(node), 1, "the tombstone is garbage-collected");
    }
}

#[test]
fn a_short_page_examines_few_tombstones() {
    let mut cluster = Cluster::new();
    for key in (0..30).map(|number| format!("k{number}")) {
        cluster.run(0, &key, put("v"));
        cluster.run(0, &key, Op::Delete);
    }
    assert_eq!([ScanMode::Short, ScanMode::Full].map(|mode| scan(&mut cluster, mode, 2).next.is_some()), [true, false]);
}

#[test]
fn a_scan_reads_as_many_owners_as_its_level_needs() {
    let mut cluster = Cluster { repairs: false, ..Cluster::new() };
    cluster.isolate(Some(2));
    cluster.run(2, "k", put("v"));
    cluster.isolate(None);
    assert_eq!([2, 3].map(|owners| scan(&mut cluster, ScanMode::Full, owners).keys.len()), [0, 1]);
    cluster.stalled = Some((2, cluster.now.mono_us + 700_000));
    assert_eq!(scan(&mut cluster, ScanMode::Full, 3).keys.len(), 1, "the scan waits for a slow owner");
}

#[test]
fn a_round_asks_each_node_once_for_all_partitions() {
    const PARTITIONS: u16 = 64;
    let mut cluster = Cluster::of(&["z"; 4], PARTITIONS);
    cluster.wait(10);
    for number in 0..20 {
        cluster.run(0, &format!("k{number}"), put("v"));
    }
    for version in [8, 9] {
        let scan = |number| ScanRequest {
            partition: Partition(number),
            after: None,
            limit: 20,
            timeout_us: 1_000_000,
            majority: true,
        };
        let round = Event::ScanRound((0..PARTITIONS).map(|number| (u64::from(number), scan(number))).collect());
        let (from, shard, store) = &mut cluster.nodes[0];
        let (from, mut out, read) = (*from, Effects::new(shard.epoch()), store.read.get());
        shard.handle_event(cluster.now, round, &mut Overlay::new(store as &dyn Storage), &mut out).unwrap();
        assert_eq!(store.read.get(), read, "the batch that starts a round reads no keys");

        let mut batches: Vec<(NodeId, MessageBatch)> = Vec::new();
        for Outgoing { to, epoch, message, .. } in out.sends {
            match batches.iter_mut().find(|(node, batch)| *node == to && batch.takes(epoch, &message)) {
                Some((_, batch)) => batch.messages.push(message),
                None => batches.push((to, MessageBatch { epoch, messages: vec![message], traced: Vec::new() })),
            }
        }
        assert_eq!(batches.len(), 3);
        // Any further request from the coordinator is lost, so these frames must suffice.
        cluster.cut.clear();
        for (to, batch) in batches {
            let frame = PeerFrame::decode(&PeerFrame::of(batch, version).encode_for(version), usize::MAX).unwrap();
            match &frame {
                PeerFrame::Scans { rounds, .. } => assert_eq!((version, rounds.len()), (9, 1)),
                other => assert!(version == 8 && matches!(other, PeerFrame::Data { .. })),
            }
            let MessageBatch { epoch, messages, .. } = frame.into_batch();
            for message in messages {
                cluster.send(0, to, Event::Peer(Received { from, epoch, arrived_us: 0, message }));
            }
        }
        cluster.cut.extend((1..4).map(|to| (0, to)));
        out.own_pages.into_iter().for_each(|page| cluster.deliver(0, Event::OwnPage(page)));
        assert_eq!(cluster.pages.len(), usize::from(PARTITIONS));
        assert_eq!(cluster.pages.drain(..).map(|page| page.keys.len()).sum::<usize>(), 20);
    }
}
