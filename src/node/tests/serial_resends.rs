//! Serial writes whose leader fails while they are in flight.

use super::serial::{increment, serial};
use super::*;
use crate::data::op::{Outcome, RequestError};
use crate::wire::levels::LevelBody;
use crate::wire::serial::{Ballot, Objection, SerialBody};

/// Returns three owners and a further node. Node 0 leads, and `k` is 1.
fn led_by_first_owner(planted: InjectedBug) -> Cluster {
    let mut cluster = Cluster::of(&["a", "b", "c", "d"], 1).with_bug_everywhere(planted);
    assert_eq!(cluster.serially(0, increment()), Ok(Reply::Integer(1)));
    cluster
}

fn start(cluster: &mut Cluster, node: usize, op: Op) -> RequestTicket {
    let request = cluster.request("k", op, Consistency::default());
    cluster.submit(node, request, serial())
}

fn freeze_leader(cluster: &mut Cluster) {
    cluster.stalled = Some((0, cluster.now.mono_us + 1_000_000));
}

#[test]
fn a_write_succeeds_soon_and_counts_once_whenever_its_leader_freezes() {
    for (node, after_ms) in (1..4).flat_map(|node| (0..6).map(move |after_ms| (node, after_ms))) {
        let mut cluster = Cluster { delay_us: 1_000, ..led_by_first_owner(InjectedBug::None) };
        let (ticket, began_ms) = (start(&mut cluster, node, increment()), cluster.now.wall_ms);
        (0..after_ms).for_each(|_| cluster.tick(1));
        freeze_leader(&mut cluster);
        let (response, proof) = cluster.answer(ticket);
        assert_eq!((response.result, proof.position), (Ok(Reply::Integer(2)), Some(2)), "{node} {after_ms}");
        assert!(cluster.now.wall_ms - began_ms <= 250, "{node} {after_ms}");
        (0..300).for_each(|_| cluster.tick(10));
        assert_eq!(cluster.serially(0, Op::Get), Ok(text("2")), "{node} {after_ms}");
    }
}

#[test]
fn a_first_attempt_does_not_run_after_a_resent_one_that_changed_nothing() {
    for (planted, value) in [(InjectedBug::None, Reply::Value(None)), (InjectedBug::OvertakenAttemptsRun, text("held"))]
    {
        let mut cluster = led_by_first_owner(planted);
        freeze_leader(&mut cluster);
        assert_eq!(cluster.serially(3, cluster.lock(60_000)), Ok(Reply::Bool(false)));
        assert_eq!(cluster.serially(3, Op::Delete), Ok(Reply::Bool(true)));
        (0..300).for_each(|_| cluster.tick(10));
        assert_eq!(cluster.serially(1, Op::Get), Ok(value));
    }
}

#[test]
fn a_leader_that_may_have_forgotten_the_first_attempt_does_not_run_the_write() {
    let cases =
        [(InjectedBug::None, Err(Outcome::Unknown)), (InjectedBug::UnknownIdsTakenForNew, Ok(Reply::Integer(3)))];
    for (planted, expected) in cases {
        let mut cluster = led_by_first_owner(planted);
        cluster.cut.insert((0, 3));
        let (ticket, now_us) = (start(&mut cluster, 3, increment()), cluster.now.mono_us);
        (0..3).for_each(|node| cluster.with_replica(node, |replica, _| replica.recent.forget(now_us + 1)));
        assert_eq!(cluster.answer(ticket).0.result.map_err(|error| error.outcome()), expected);
    }
}

#[test]
fn a_new_leader_that_has_missed_the_proposal_gets_its_reply_from_the_log() {
    let mut cluster = led_by_first_owner(InjectedBug::None);
    cluster.cut = BTreeSet::from([(0, 1), (0, 3)]);
    let ticket = start(&mut cluster, 3, increment());
    cluster.isolated = Some(0);
    let (response, _) = cluster.answer(ticket);
    assert_eq!((response.result, response.receipt.duplicate), (Ok(Reply::Integer(2)), true));
}

#[test]
fn a_carried_reply_that_has_missed_a_plain_write_is_not_repeated() {
    let mut cluster = led_by_first_owner(InjectedBug::None);
    cluster.cut = BTreeSet::from([(1, 0), (2, 0)]);
    assert_eq!(cluster.run(1, "k", increment()), Reply::Integer(2));
    let ticket = start(&mut cluster, 3, increment());
    cluster.isolated = Some(0);
    assert_ne!(cluster.answer(ticket).0.result, Ok(Reply::Integer(2)));
    assert_eq!(cluster.serially(1, Op::Get), Ok(text("3")));
}

#[test]
fn a_leader_repeats_its_question_as_soon_as_a_voter_returns() {
    let mut cluster = led_by_first_owner(InjectedBug::None);
    cluster.isolated = Some(0);
    let ticket = start(&mut cluster, 0, increment());
    (0..270).for_each(|_| cluster.tick(1));
    cluster.isolated = None;
    let healed_ms = cluster.now.wall_ms;
    assert_eq!(cluster.answer(ticket).0.result, Ok(Reply::Integer(2)));
    assert!(cluster.now.wall_ms - healed_ms <= 75);
}

/// No leader gets a majority, so the owners pass the command around, while each in turn looks failed to the others.
#[test]
fn a_command_does_not_multiply_while_the_owners_stall_in_turn() {
    const TROUBLE_MS: u64 = 6_000;
    for (node, stall_ms, gap_ms) in [(0, 150, 0), (2, 150, 200), (3, 400, 50)] {
        let loses = |it: &Envelope| matches!(it.message.level(), Some(LevelBody::Serial(SerialBody::Reply { .. })));
        let mut cluster = Cluster { delay_us: 1_000, loses, ..led_by_first_owner(InjectedBug::None) };
        let request = cluster.request("k", increment(), Consistency::default());
        let ticket = cluster.submit(node, Request { timeout_us: 20_000_000, ..request }, serial());
        for turn in 0..TROUBLE_MS / (stall_ms + gap_ms) {
            cluster.stalled = Some((turn as usize % 3, cluster.now.mono_us + stall_ms * 1_000));
            (0..(stall_ms + gap_ms) / 5).for_each(|_| cluster.tick(5));
            // This allows four copies that keep circling, with a hop every 20 ms.
            assert!(cluster.count("forwards_total") <= 4 * TROUBLE_MS / 20, "{node}, {turn}");
        }
        cluster.loses = |_| false;
        assert_eq!(cluster.answer(ticket).0.result, Ok(Reply::Integer(2)), "{node}");
        cluster.wait(3);
        assert_eq!(cluster.serially(1, Op::Get), Ok(text("2")), "{node}");
    }
}

#[test]
fn a_healthy_cluster_resends_nothing_and_stores_no_reply() {
    let mut cluster = led_by_first_owner(InjectedBug::None);
    for number in 2..20 {
        assert_eq!(cluster.serially(number as usize % 4, increment()), Ok(Reply::Integer(number)));
    }
    assert_eq!((cluster.count("serial_resends_total"), cluster.rows(0)), (0, 1));
}

#[test]
fn a_leader_that_yields_passes_its_commands_on() {
    let mut cluster = led_by_first_owner(InjectedBug::None);
    let view = Arc::new(cluster.view.with_yielding(cluster.nodes[0].0, true));
    (0..4).for_each(|node| cluster.deliver(node, Event::News(News::View(view.clone()))));
    for node in 0..4 {
        let Response { result, receipt } = cluster.run_with(node, "k", increment(), serial()).0;
        assert_eq!((result, receipt.coordinator), (Ok(Reply::Integer(node as i64 + 2)), Some(cluster.nodes[1].0)));
    }
}

#[test]
fn only_a_slow_leader_continues_without_the_vote_of_a_failed_candidate() {
    for (delay_us, holds_election) in [(1_000, true), (100_000, false)] {
        let mut cluster = Cluster { delay_us, ..led_by_first_owner(InjectedBug::None) };
        let (candidate, elections) = (cluster.nodes[1].0, cluster.count("serial_elections_total"));
        let ticket = start(&mut cluster, 0, increment());
        for _ in 0..600 {
            for (_, event) in cluster.queue.values_mut() {
                if let Some(Event::Peer(Received { from, message: Message::Level(message), .. })) = event
                    && *from == candidate
                    && let LevelBody::Serial(SerialBody::Reply { round, result }) = &mut message.body
                    && round.ballot.number == 1
                {
                    *result = Err(Objection::Outbid(Ballot { number: 2, node: candidate, nonce: 0 }));
                }
            }
            cluster.tick(1);
        }
        assert_eq!(cluster.answer(ticket).0.result, Ok(Reply::Integer(2)));
        assert_eq!(cluster.count("serial_elections_total") > elections, holds_election);
    }
}

#[test]
fn the_late_answer_to_a_first_attempt_completes_the_resent_write() {
    let mut cluster = Cluster { delay_us: 60_000, ..led_by_first_owner(InjectedBug::None) };
    cluster.cut = BTreeSet::from([(3, 1), (3, 2)]);
    let ticket = start(&mut cluster, 3, increment());
    let (response, _) = cluster.answer(ticket);
    assert_eq!((response.result, response.receipt.duplicate), (Ok(Reply::Integer(2)), false));
    assert_eq!(cluster.count("serial_resends_total"), 1);
    (0..200).for_each(|_| cluster.tick(10));
    assert_eq!(cluster.serially(0, Op::Get), Ok(text("2")));
}

#[test]
fn a_command_with_a_short_timeout_is_routed_again_after_an_early_refusal() {
    let mut cluster = Cluster { delay_us: 30_000, ..led_by_first_owner(InjectedBug::None) };
    let request = Request { timeout_us: 400_000, ..cluster.request("k", Op::Get, Consistency::default()) };
    let (ticket, mut is_refused) = (cluster.submit(3, request, serial()), false);
    // A leader whose clock is ahead ends a forwarded command early, with a refusal like this.
    let refusal = RequestError::Unavailable { needed: 2, reachable: 1, missing: vec!["n2 (no vote)".into()] };
    for _ in 0..200 {
        for (_, event) in cluster.queue.values_mut() {
            if let Some(Event::Peer(Received { message: Message::Level(message), .. })) = event
                && let LevelBody::Serial(SerialBody::Answer { answer, .. }) = &mut message.body
                && !std::mem::replace(&mut is_refused, true)
            {
                (answer.response.result, answer.place) = (Err(refusal.clone()), None);
            }
        }
        cluster.tick(1);
    }
    assert!(is_refused);
    assert_eq!(cluster.answer(ticket).0.result, Ok(text("1")));
}
