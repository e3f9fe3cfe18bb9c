//! A node bounds and reports the hints and log entries that it keeps for its peers.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use tidewater::data::consistency::{Consistency, Level};
use tidewater::data::id::{Dot, Incarnation, Partition};
use tidewater::data::op::{Busy, Key, Request};
use tidewater::internal::data::clock::Hlc;
use tidewater::internal::data::mutation::{Delta, Mutation};
use tidewater::internal::node::bare_lane::{BareLane, Frame};
use tidewater::internal::node::io::ShardOptions;
use tidewater::internal::node::replica::Overlay;
use tidewater::internal::node::shard::Shard;
use tidewater::internal::ring::view::View;
use tidewater::internal::storage::{MemoryStore, Storage};
use tidewater::internal::wire::message::{Body, Kept, PeerMessage, Refusal, Role};
use tidewater::ring::layout::Layout;

use super::node::{self, START, layout, set};

/// Offloading must send a bounded amount per batch, and must also work when the intended owner is up but refuses
/// writes, as with a full disk.
#[test]
fn full_hint_storage_is_offloaded_in_bounded_steps() {
    for is_up in [false, true] {
        check_offloading(is_up);
    }
}

fn check_offloading(is_up: bool) {
    const HINT_BYTES_MAX: u64 = 4 << 20;
    let layout = layout(&["n1", "n2", "n3", "n4", "n5"], 3);
    let layout = Arc::new(Layout { partitions: 64, ..Layout::clone(&layout) });
    let [here, away, other] = [0, 1, 2].map(|at| layout.members[at].id);
    let all = View::agreed(layout.clone());
    let view = layout.members.iter().fold(all, |view, of| view.with_up(of.id, is_up || of.id != away));
    let theirs = |partition: &Partition| view.is_owner(*partition, away) && !view.is_owner(*partition, here);
    let partitions: Vec<Partition> = (0..layout.partitions).map(Partition).filter(theirs).collect();

    let mut now = START;
    let options = ShardOptions { hint_bytes_max: HINT_BYTES_MAX, ..ShardOptions::new(here) };
    let mut node = node::start(options, view, 1, now);
    for number in 1..10_000_u64 {
        let mutation = Mutation { dot: Dot { incarnation: Incarnation(9), counter: number }, effects: Vec::new() };
        let delta = Delta {
            key: Key::new(format!("{number:010000}")),
            op_id: None,
            remember: false,
            made: Hlc(1),
            basis: None,
            mutations: vec![mutation],
        };
        let role = Role::StandInFor(away);
        let body = Body::Replicate { ticket: number, delta: Arc::new(delta), role, sync: false };
        let partition = partitions[number as usize % partitions.len()];
        let input = node.frame_from(other, PeerMessage { partition, body });
        let said = node.run_batch(now, Vec::new(), vec![input]).unwrap().frames;
        if said
            .into_iter()
            .flat_map(Frame::into_messages)
            .any(|message| matches!(message.body, Body::ReplicateAck { result: Err(_), .. }))
        {
            break;
        }
    }
    assert!(node.shard.status().hint_bytes > HINT_BYTES_MAX / 4 * 3, "hint storage is nearly full");

    let (mut acks, mut handed_over) = (Vec::new(), BTreeSet::new());
    for turn in 0..200 {
        // A batch runs one step of hinted handoff, so several follow each other at once.
        if turn % 20 == 0 {
            now.mono_us += 2_000_000;
            now.wall_ms += 2_000;
        }
        let answers = if turn % 20 == 0 { std::mem::take(&mut acks) } else { Vec::new() };
        let frames = node.run_batch(now, Vec::new(), answers).unwrap().frames;
        let said = frames.into_iter().flat_map(|frame| std::iter::repeat(frame.to).zip(frame.into_messages()));
        let mut keys = BTreeSet::new();
        for (to, PeerMessage { partition, body }) in said {
            let Body::Replicate { ticket, delta, role: Role::OwnerOfHint, .. } = body else { continue };
            if to == away {
                let result = Err(Refusal::Busy { cause: Busy::DiskFull });
                let body = Body::ReplicateAck { ticket, result };
                acks.push(node.frame_from(to, PeerMessage { partition, body }));
                continue;
            }
            keys.insert(delta.key.bytes.clone());
            handed_over.insert(partition);
            let result = Ok(Kept { fsynced: true, newer: None, strays: None, counted: None });
            let body = Body::ReplicateAck { ticket, result };
            acks.push(node.frame_from(to, PeerMessage { partition, body }));
        }
        assert!(keys.len() < 60, "{} hints of 20 kB at once", keys.len());
    }
    assert!(handed_over.len() > 2, "partitions take turns: {handed_over:?}");
    assert!(node.shard.status().hint_bytes <= HINT_BYTES_MAX / 4 * 3, "hint storage has free space again");
}

/// After a restart, a peer that has not reported must not be shown as lacking every write.
#[test]
fn the_lag_of_a_peer_that_has_not_reported_is_unknown() {
    let layout = layout(&["n1", "n2"], 2);
    let me = layout.members[0].id;
    let (store, view) = (MemoryStore::default(), Arc::new(View::agreed(layout.clone()).with_up(me, true)));
    let start = |incarnation, store: &MemoryStore| {
        let mut turn = Overlay::new(store as &dyn Storage);
        Shard::start(ShardOptions::new(me), view.clone(), Incarnation(incarnation), START, &mut turn).unwrap()
    };
    let one = Consistency { write: Level::Count(1), ..Consistency::default() };
    let request = Request::new(Key::new(Bytes::from_static(b"k")), set("v"));
    let request = Request { consistency: one, ..request };
    let mut node = BareLane::new(start(1, &store), store);
    let out = node.run_batch(START, vec![request], Vec::new()).unwrap();
    out.responses().next().unwrap().result.as_ref().unwrap();
    let status = start(2, &node.store).status();
    assert_eq!((status.log_entries, status.peer_lag.values().sum::<u64>()), (1, 0));
    assert!(status.unheard > 0);
}

/// An owner with a full disk is up but accepts no writes. The other owners' logs must not grow until their disks fill
/// too.
#[test]
fn the_log_is_bounded_when_a_live_owner_accepts_no_writes() {
    const LOG_ENTRIES_MAX: u64 = 10;
    let layout = layout(&["n1", "n2"], 2);
    let me = layout.members[0].id;
    let (view, mut now) = (View::agreed(layout).all_up(), START);
    let options = ShardOptions { log_entries_max: LOG_ENTRIES_MAX, ..ShardOptions::new(me) };
    let mut node = node::start(options, view, 1, now);
    for (many, is_kept) in [(2 * LOG_ENTRIES_MAX, true), (2, false)] {
        for number in 0..many {
            let one = Consistency { write: Level::Count(1), ..Consistency::default() };
            let request = Request::new(Key::new(format!("{number}")), set("v"));
            node.run_batch(now, vec![Request { consistency: one, ..request }], Vec::new()).unwrap();
        }
        for _ in 0..60 {
            now.mono_us += 1_000_000;
            now.wall_ms += 1_000;
            node.run_batch(now, Vec::new(), Vec::new()).unwrap();
        }
        assert_eq!(node.shard.status().log_entries > 0, is_kept, "{}", node.shard.status().log_entries);
    }
}
