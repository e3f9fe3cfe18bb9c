//! A forwarded request leaves a failed owner early, and a first owner is replaced only if it answers no node.

use super::cuts::names;
use super::{Cluster, put, text};
use crate::data::consistency::Consistency;
use crate::data::failure::Overload;
use crate::data::list::{End, ListOp};
use crate::data::op::{Op, Reply, Response};
use crate::data::terms::Terms;
use crate::node::event::{Event, News, Received};
use crate::node::injected_bugs::InjectedBug;
use crate::node::io::ShardOptions;
use crate::wire::forwarding::{Forwarding, ForwardingBody, Leg};
use crate::wire::levels::{LevelBody, LevelMessage};
use crate::wire::message::Body;

/// The node that does not own the key.
const SENDER: usize = 3;

fn with_bug(node: usize, planted: InjectedBug) -> Cluster {
    let mut cluster = Cluster::of(&["z"; 4], 1);
    cluster.nodes[node] = cluster.boot(ShardOptions { planted, ..ShardOptions::new(cluster.nodes[node].0) });
    cluster.wait(5);
    cluster
}

fn with_jobs(planted: InjectedBug) -> Cluster {
    let mut cluster = with_bug(SENDER, planted);
    cluster.run(0, "k", ListOp::Push { end: End::Right, values: names("job", 9), if_exists: false }.into());
    cluster
}

/// Returns the reply to a request, its coordinator, and the milliseconds that it took.
fn timed(cluster: &mut Cluster, node: usize, op: Op) -> (Reply, usize, u64) {
    let began_ms = cluster.now.wall_ms;
    let Response { result, receipt } = cluster.at_level(node, op, Consistency::default());
    let coordinator = cluster.nodes.iter().position(|(id, ..)| Some(*id) == receipt.coordinator);
    (result.unwrap(), coordinator.unwrap(), cluster.now.wall_ms - began_ms)
}

/// Pops the job with this number, and returns the coordinator and the milliseconds.
fn pop(cluster: &mut Cluster, node: usize, number: usize) -> (usize, u64) {
    let (reply, coordinator, took_ms) = timed(cluster, node, ListOp::Pop { end: End::Left, count: 1 }.into());
    assert_eq!(reply, Reply::Members(vec![format!("job{number}").into()]));
    (coordinator, took_ms)
}

#[test]
fn a_read_is_hedged_and_a_write_leaves_after_its_lease() {
    for (op, range_ms) in [(Op::Get, 25..=99), (put("v"), 100..=150)] {
        let mut cluster = Cluster { stalled: Some((0, u64::MAX)), ..Cluster::of(&["z"; 4], 1) };
        let (_, coordinator, took_ms) = timed(&mut cluster, SENDER, op);
        assert!(coordinator == 1 && range_ms.contains(&took_ms), "{took_ms} ms at node {coordinator}");
    }
}

#[test]
fn a_write_does_not_run_after_its_lease_although_the_wall_clock_is_behind() {
    for planted in [InjectedBug::None, InjectedBug::ExpiredLeasesWrite] {
        let mut cluster = with_bug(0, planted);
        (cluster.stalled, cluster.ahead_ms) = (Some((0, cluster.now.mono_us + 300_000)), Some((0, -300)));
        let request = cluster.request("k", put("late"), Consistency::default());
        let ticket = cluster.submit(SENDER, request, Terms::default());
        cluster.isolated = Some(0);
        cluster.answer(ticket).0.result.unwrap();
        cluster.wait(1);
        assert_eq!(cluster.key_rows(0) > 0, planted != InjectedBug::None);
    }
}

#[test]
fn an_abandoned_write_at_an_owner_with_a_fast_clock_loses_to_the_next_one() {
    let mut cluster = Cluster { ahead_ms: Some((0, 400)), ..Cluster::of(&["z"; 4], 1) };
    cluster.wait(15);
    cluster.run_twice(put("old")).result.unwrap();
    cluster.run(SENDER, "k", put("new"));
    cluster.heal();
    cluster.each_owner_answers(&Op::Get, &text("new"));
}

#[test]
fn a_write_reads_the_clock_of_a_new_link_first() {
    let mut cluster = Cluster { repairs: false, ..Cluster::of(&["z"; 4], 1) };
    cluster.deliver(SENDER, Event::News(News::LinkUp(cluster.nodes[0].0)));
    assert_eq!(timed(&mut cluster, SENDER, put("v")), (Reply::Bool(true), 0, 1));
}

#[test]
fn a_clients_write_is_refused_after_its_lease() {
    let mut cluster = Cluster::new();
    for (lease_us, result) in [(0, Err(Overload::LeaseEnded.into())), (50_000, Ok(Reply::Bool(true)))] {
        let (ticket, until_us) = (cluster.requests + 1, cluster.now.mono_us + lease_us);
        cluster.nodes[0].1.extend_lease(ticket, until_us);
        assert_eq!(cluster.at_level(0, put("v"), Consistency::default()).result, result);
    }
}

#[test]
fn one_cut_link_delays_one_pop_and_keeps_its_coordinator() {
    for node in [1, SENDER] {
        for cut in [vec![(0, node)], vec![(node, 0)], vec![(0, node), (node, 0)]] {
            let mut cluster = with_jobs(InjectedBug::None);
            cluster.cut.extend(cut);
            for (number, limit_ms) in [150, 30, 30].into_iter().enumerate() {
                let (coordinator, took_ms) = pop(&mut cluster, node, number);
                assert!(coordinator == 0 && took_ms <= limit_ms, "{took_ms} ms with {:?}", cluster.cut);
                (0..150).for_each(|_| cluster.tick(10));
            }
            assert_eq!(cluster.count("takeovers_total"), 0);
        }
    }
}

#[test]
fn a_closed_port_on_one_link_replaces_the_owner_only_if_the_sender_decides_alone() {
    for (planted, coordinator) in [(InjectedBug::None, 0), (InjectedBug::SendersTakeOverAlone, 1)] {
        let mut cluster = Cluster { cut: [(SENDER, 0)].into(), ..with_jobs(planted) };
        cluster.deliver(SENDER, Event::News(News::PortClosed(cluster.nodes[0].0)));
        assert_eq!(pop(&mut cluster, SENDER, 0).0, coordinator);
    }
}

#[test]
fn only_a_pause_of_half_a_second_causes_a_takeover_and_only_one_pop_waits() {
    for (pause_us, expected, range_ms) in [(490_000, 0, 490..=520), (9_000_000, 1, 500..=600)] {
        let mut cluster = with_jobs(InjectedBug::None);
        cluster.stalled = Some((0, cluster.now.mono_us + pause_us));
        let (coordinator, took_ms) = pop(&mut cluster, SENDER, 0);
        assert!(coordinator == expected && range_ms.contains(&took_ms), "{took_ms} ms at node {coordinator}");
        cluster.wait(2);
        assert_eq!(pop(&mut cluster, SENDER, 1), (expected, 1));
    }
}

#[test]
fn the_first_pop_does_not_wait_if_a_plain_write_has_found_the_freeze() {
    let mut cluster = Cluster { stalled: Some((0, u64::MAX)), ..with_jobs(InjectedBug::None) };
    cluster.run(1, "other", put("v"));
    (0..60).for_each(|_| cluster.tick(10));
    let (coordinator, took_ms) = pop(&mut cluster, 1, 0);
    assert!(coordinator == 1 && took_ms <= 30, "{took_ms} ms at node {coordinator}");
}

#[test]
fn a_pop_that_discovers_a_closed_port_succeeds_at_the_next_owner() {
    let mut cluster = Cluster { isolated: Some(0), ..with_jobs(InjectedBug::None) };
    let closed = Event::News(News::PortClosed(cluster.nodes[0].0));
    cluster.schedule(cluster.now.mono_us + 3_000, 1, Some(closed));
    let (coordinator, took_ms) = pop(&mut cluster, 1, 0);
    assert!(coordinator == 1 && took_ms <= 150, "{took_ms} ms at node {coordinator}");
}

#[test]
fn a_distant_cluster_keeps_to_its_first_owner() {
    let mut cluster = Cluster { delay_us: 100_000, ..Cluster::of(&["a", "b", "c", "d"], 1) };
    for node in 0..4 {
        for peer in (0..4).filter(|peer| *peer != node) {
            cluster.deliver(node, Event::News(News::RoundTrip(cluster.nodes[peer].0, 200_000)));
        }
    }
    for op in [put("v"), Op::Get, Op::Append { value: "w".into() }, Op::Delete] {
        assert_eq!(timed(&mut cluster, SENDER, op).1, 0);
    }
    let counters = ["takeovers_total", "forward_retries_total", "forward_hedges_total", "expired_requests_total"];
    assert_eq!(counters.map(|name| cluster.count(name)), [0; 4]);
}

/// If `event` is the reply to a forwarded request, returns its owner's report that this reply is lost.
fn report_of_loss(event: &Event) -> Option<Event> {
    let Event::Peer(Received { from, epoch, message, .. }) = event else { return None };
    let Some(Body::ForwardReply { ticket, .. }) = message.body() else { return None };
    let body =
        LevelBody::Forwarding(Forwarding { leg: Leg::Direct, body: ForwardingBody::ReplyLost { ticket: *ticket } });
    let message = LevelMessage { partition: message.partition(), body }.into();
    Some(Event::Peer(Received { from: *from, epoch: *epoch, arrived_us: 0, message }))
}

#[test]
fn a_reply_that_is_reported_as_lost_causes_a_retry_only_if_it_does_not_follow() {
    for is_lost in [false, true] {
        let mut cluster = Cluster { delay_us: 1_000, ..Cluster::of(&["a", "b", "c", "d"], 1) };
        let request = cluster.request("k", put("v"), Consistency::default());
        let ticket = cluster.submit(SENDER, request, Terms::default());
        let found = (0..20).find_map(|_| {
            cluster.tick(1);
            cluster.queue.iter().find_map(|(at, (_, event))| Some((*at, report_of_loss(event.as_ref()?)?)))
        });
        let (at, report) = found.unwrap();
        if is_lost {
            cluster.queue.remove(&at);
        }
        cluster.deliver(SENDER, report);
        (0..10).for_each(|_| cluster.tick(1));
        assert_eq!(cluster.count("forwards_total"), 1 + u64::from(is_lost));
        assert_eq!(cluster.answer(ticket).0.result, Ok(Reply::Bool(true)));
    }
}
