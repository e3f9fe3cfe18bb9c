//! A request finds the nodes that it can reach, although no view shows the cut.

use super::cuts::increment;
use super::*;
use crate::data::attempt::Attempt;
use crate::data::consistency::Level;
use crate::node::replica::RECENT_US;

/// Starts a write at `all` that only the second fallback node can complete.
fn write_past_two_cuts() -> (Cluster, RequestTicket) {
    let mut cluster = Cluster::of(&["z"; 5], 1);
    (cluster.repairs, cluster.cut) = (false, [(0, 2), (0, 3)].into());
    let write = cluster.request("k", put("v"), Consistency { write: Level::All, ..Consistency::default() });
    let ticket = cluster.submit(0, write, Terms::default());
    (cluster, ticket)
}

fn assert_last_node_stores(mut cluster: Cluster, ticket: RequestTicket) {
    let (response, _) = cluster.answer(ticket);
    assert_eq!(response.result, Ok(Reply::Bool(true)));
    assert!(response.receipt.acks.iter().any(|ack| ack.node == cluster.nodes[4].0), "{response:?}");
}

#[test]
fn a_write_replaces_a_fallback_node_that_a_later_request_has_missed_first() {
    for read_after_ms in [455, 465, 475] {
        let (mut cluster, ticket) = write_past_two_cuts();
        (0..read_after_ms).for_each(|_| cluster.tick(1));
        let read = cluster.request("k", Op::Get, Consistency { read: Level::All, ..Consistency::default() });
        cluster.submit(0, read, Terms::default());
        (read_after_ms..510).for_each(|_| cluster.tick(1));
        assert!(cluster.answers.contains_key(&ticket), "each unreachable node may cost 250 ms");
        assert_last_node_stores(cluster, ticket);
    }
}

#[test]
fn a_write_replaces_a_fallback_node_that_sends_but_does_not_receive() {
    let (mut cluster, ticket) = write_past_two_cuts();
    for _ in 0..20 {
        cluster.tick(20);
        // The fallback node forwards this read to the coordinator of the write.
        let read = cluster.request("k", Op::Get, Consistency::default());
        cluster.submit(3, read, Terms::default());
    }
    assert_last_node_stores(cluster, ticket);
}

#[test]
fn a_local_quorum_write_without_effect_fills_the_place_of_the_local_owner() {
    let mut cluster = Cluster::of(&["a", "b", "c", "a", "b", "c"], 1);
    let zone_of = |node: usize| cluster.view.zone_of(cluster.nodes[node].0);
    let asked = (3..6).find(|node| zone_of(*node) == zone_of(0)).unwrap();
    cluster.isolate(Some(0));
    let local = Consistency { read: Level::LocalQuorum, write: Level::LocalQuorum, ..Consistency::default() };
    let request = cluster.request("k", Op::SetRemove { members: vec!["a".into()] }, local);
    let (response, _) = cluster.call(asked, request, Terms::default());
    assert_eq!(response.result, Ok(Reply::Integer(0)));
    assert!(response.receipt.acks.iter().any(|ack| ack.stand_in_for == Some(cluster.nodes[0].0)), "{response:?}");
}

#[test]
fn a_removal_that_finds_its_work_done_in_a_hint_still_reaches_the_only_owner() {
    let name = || vec!["a".into()];
    let field = Op::HashSet { fields: vec![("a".into(), "1".into())], absent_only: false };
    for (addition, removal) in [
        (Op::SetAdd { members: name() }, Op::SetRemove { members: name() }),
        (field, Op::HashRemove { fields: name() }),
        (put("a"), Op::Delete),
    ] {
        let mut cluster = Cluster::of(&["z"; 4], 1);
        cluster.run(0, "k", addition);
        cluster.wait(1);
        cluster.repairs = false;
        // Each owner in turn reaches only the fallback node, which keeps the first removal as a hint.
        for owner in [1, 0] {
            let is_up = |node| node == owner || node == 3;
            cluster.unreachable = (0..4).filter(|node| !is_up(*node)).collect();
            [owner, 3].into_iter().for_each(|node| cluster.show_up(node, is_up));
            cluster.run(owner, "k", removal.clone());
        }
        let read = cluster.request("k", Op::Exists, Consistency::ONE);
        assert_eq!(cluster.call(0, read, Terms::default()).0.result, Ok(Reply::Bool(false)), "{removal:?}");
    }
}

/// Leaves the owner 2 with the fallback nodes 3 and 4. Both have a hint of one increment, and only `holder` has a second one.
fn last_owner_with_unequal_hints(holder: usize) -> Cluster {
    let mut cluster = Cluster { repairs: false, ..Cluster::of(&["z"; 5], 1) };
    cluster.cut_off(&[2, 3, 4]);
    assert_eq!(cluster.run(2, "k", increment()), Reply::Integer(1));
    cluster.cut_off(&[1, holder]);
    assert_eq!(cluster.run(1, "k", increment()), Reply::Integer(2));
    cluster.cut_off(&[2, 3, 4]);
    cluster
}

#[test]
fn the_last_owner_sees_the_hints_of_both_fallback_nodes_whichever_answers_first() {
    for (holder, delay_us) in [(3, 2_000), (4, 2_000), (3, 80_000), (4, 80_000)] {
        let mut cluster = last_owner_with_unequal_hints(holder);
        for (slow, number) in [3, 4, 4, 3].into_iter().zip(3..) {
            for (op, reply) in [(increment(), Reply::Integer(number)), (Op::Get, text(&number.to_string()))] {
                cluster.stalled = Some((slow, cluster.now.mono_us + delay_us));
                assert_eq!(cluster.run(2, "k", op), reply, "{slow} is {delay_us} µs late, and {holder} has the hint");
                cluster.pass_ms(200);
            }
        }
    }
}

#[test]
fn the_last_owner_keeps_counting_a_hinted_increment_long_after_the_others_have_left() {
    let mut cluster = last_owner_with_unequal_hints(3);
    for number in 3..13 {
        assert_eq!(cluster.run(2, "k", increment()), Reply::Integer(number));
        cluster.wait(1);
    }
}

#[test]
fn the_last_owner_keeps_the_hinted_writes_that_it_has_read_and_then_adds_without_reading() {
    let mut cluster = last_owner_with_unequal_hints(3);
    cluster.cut_off(&[1, 4]);
    cluster.run(1, "other", increment());
    cluster.cut_off(&[2, 3, 4]);
    cluster.wait(5);
    assert_eq!(cluster.run(2, "k", Op::Get), text("2"));
    assert_eq!(cluster.run(2, "other", Op::Get), text("1"));
    cluster.holds = |envelope| matches!(envelope.body(), Some(Body::Read { .. }));
    assert_eq!(cluster.run(2, "k", increment()), Reply::Integer(3));
    assert_eq!(cluster.run(2, "other", increment()), Reply::Integer(2));
    assert!(cluster.in_flight.is_empty(), "an addition has fetched the key's hints");
}

#[test]
fn one_read_brings_the_last_owner_every_hinted_write_unless_its_disk_is_full() {
    for (is_full, stored) in [(false, "302"), (true, "1")] {
        let mut cluster = last_owner_with_unequal_hints(3);
        cluster.cut_off(&[1, 3]);
        (0..300).for_each(|_| _ = cluster.run(1, "k", increment()));
        cluster.cut_off(&[2, 3, 4]);
        cluster.full.extend(is_full.then_some(2));
        assert_eq!(cluster.run(2, "k", Op::Get), text("302"));
        cluster.cut_off(&[2]);
        let read = cluster.request("k", Op::Get, Consistency::ONE);
        assert_eq!(cluster.call(2, read, Terms::default()).0.result, Ok(text(stored)));
    }
}

#[test]
fn hints_do_not_revive_a_field_that_the_last_owner_has_removed() {
    let mut cluster = Cluster { repairs: false, ..Cluster::of(&["z"; 5], 1) };
    cluster.cut_off(&[1, 3]);
    for value in ["1", "2", "3"] {
        cluster.run(1, "k", Op::HashSet { fields: vec![("f".into(), value.into())], absent_only: false });
    }
    cluster.cut_off(&[1, 2]);
    cluster.run(1, "k", Op::HashRemove { fields: vec!["f".into()] });
    cluster.cut_off(&[2, 3, 4]);
    assert_eq!(cluster.run(2, "k", Op::Exists), Reply::Bool(false));
    cluster.cut_off(&[2]);
    let read = cluster.request("k", Op::Exists, Consistency::ONE);
    assert_eq!(cluster.call(2, read, Terms::default()).0.result, Ok(Reply::Bool(false)));
}

#[test]
fn the_wait_for_further_hints_ends_within_a_short_timeout() {
    let mut cluster = last_owner_with_unequal_hints(3);
    cluster.cut = [(2, 4)].into();
    let read = Request { timeout_us: 30_000, ..cluster.request("k", Op::Get, Consistency::default()) };
    assert_eq!(cluster.call(2, read, Terms::default()).0.result, Ok(text("2")));
}

#[test]
fn the_last_owner_waits_only_once_for_a_silent_fallback_node() {
    let mut cluster = last_owner_with_unequal_hints(3);
    cluster.cut = [(2, 4)].into();
    for took_us_max in [150_000, 0] {
        let read = cluster.request("k", Op::Get, Consistency::default());
        let ticket = cluster.submit(2, read, Terms::default());
        (0..took_us_max / 1_000).for_each(|_| cluster.tick(1));
        assert_eq!(cluster.answers.get(&ticket).map(|(response, _)| &response.result), Some(&Ok(text("2"))));
    }
}

#[test]
fn a_local_quorum_takes_a_fallback_node_from_an_owner_in_another_zone() {
    let mut cluster = Cluster::of(&["a", "a", "b", "c"], 1);
    let zone_of = |node: usize| cluster.view.zone_of(cluster.nodes[node].0);
    let far = (0..3).find(|node| zone_of(*node) != zone_of(3)).unwrap();
    cluster.isolate(Some(far));
    cluster.cut = (0..3).flat_map(|owner| [(owner, 3), (3, owner)]).collect();
    let local = Consistency { read: Level::LocalQuorum, write: Level::LocalQuorum, ..Consistency::default() };
    let request = cluster.request("k", put("v"), local);
    assert_eq!(cluster.call(3, request, Terms::default()).0.result, Ok(Reply::Bool(true)));
}

#[test]
fn an_increment_on_both_sides_of_a_long_cut_counts_once() {
    // The first coordinator restarts before it has noticed the cut, after it has trimmed its log, or not at all.
    [Some(0), Some(20), None].into_iter().for_each(increment_across_long_cut);
}

fn increment_across_long_cut(restart_after_s: Option<u64>) {
    let mut cluster = Cluster::of(&["z"; 5], 1);
    cluster.cut = (0..3).flat_map(|owner| [(owner, 3), (owner, 4)]).collect();
    let request = cluster.request("k", increment(), Consistency::default());
    let ticket = cluster.submit(3, request, Terms::default());
    cluster.cut.extend((0..3).flat_map(|owner| [(3, owner), (4, owner)]));
    assert_eq!(cluster.answer(ticket).0.result, Ok(Reply::Integer(1)));
    assert_eq!(cluster.run(0, "k", Op::Get), text("1"));
    if let Some(seconds) = restart_after_s {
        cluster.wait(seconds);
        let (id, shard, store) = &mut cluster.nodes[0];
        let (view, mut overlay) = (Arc::new(cluster.view.clone()), Overlay::new(store as &dyn Storage));
        *shard = Shard::start(ShardOptions::new(*id), view, Incarnation(7), cluster.now, &mut overlay).unwrap();
        store.commit(&overlay.into_batch(), false).unwrap();
    }
    cluster.wait(RECENT_US / 1_000_000 + 10);
    cluster.cut.clear();
    cluster.wait(40);
    assert!(cluster.rows(0) > 1, "the second attempt has arrived");
    assert_eq!(cluster.run(0, "k", Op::Get), text("1"));
}

fn swap(value: &'static str) -> Op {
    Op::Set { value: value.into(), expiry: SetExpiry::Never, condition: Condition::Always, old: true }
}

#[test]
fn the_retry_of_an_overwritten_swap_gets_its_reply() {
    let mut cluster = Cluster { remember: true, ..Cluster::new() };
    cluster.run(0, "k", put("old"));
    let first = cluster.request("k", swap("new"), Consistency::ONE);
    let reply = cluster.call(0, first.clone(), Terms::default()).0.result.unwrap();
    cluster.run(0, "k", put("last"));
    assert_eq!(cluster.call(1, Request { attempt: Attempt::Retry, ..first }, Terms::default()).0.result, Ok(reply));
    assert_eq!(cluster.run(0, "k", Op::Get), text("last"));
}

#[test]
fn a_concurrent_write_does_not_fail_a_write_whose_pre_read_was_slow() {
    for (op, fresh) in [(swap("slow"), true), (swap("slow"), false), (put("slow"), false)] {
        let mut cluster = Cluster::of(&["z"; 4], 1);
        (cluster.repairs, cluster.cut) = (false, [(0, 2), (2, 0)].into());
        let all = Consistency { read: Level::All, write: Level::Count(3), ..Consistency::default() };
        let request = Request { attempt: Attempt::marked(fresh), ..cluster.request("k", op, all) };
        cluster.deliver(0, Event::Request(ClientRequest { ticket: 0, request, terms: None, sole: false }));
        (0..150).for_each(|_| cluster.tick(1));
        cluster.run(2, "k", put("concurrent"));
        cluster.answer(0).0.result.unwrap();
        assert_eq!(cluster.run(1, "k", Op::Get), text("concurrent"));
    }
}
