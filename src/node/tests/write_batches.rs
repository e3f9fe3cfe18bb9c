//! The writes of a batch share their messages, and each still meets its own quorum.

use super::*;
use crate::data::consistency::Level;
use crate::node::shortcuts::{Shortcut, Shortcuts};
use crate::wire::levels::LevelBody;
use crate::wire::message::Scope;

/// Runs a `SET` at `all` for each key in one batch of the first node. The tickets count from 1,000.
fn set_together(cluster: &mut Cluster, keys: &[String]) {
    let all = Consistency { write: Level::All, ..Consistency::default() };
    let requests = Vec::from_iter(keys.iter().map(|key| cluster.request(key, put("new"), all)));
    let (_, shard, store) = &mut cluster.nodes[0];
    let (mut overlay, mut out) = (Overlay::new(store as &dyn Storage), Effects::new(shard.epoch()));
    shard.begin(cluster.now);
    for (request, ticket) in requests.into_iter().zip(1_000..) {
        let event = Event::Request(ClientRequest { ticket, request, terms: None, sole: true });
        shard.handle_event(cluster.now, event, &mut overlay, &mut out).unwrap();
    }
    shard.end_batch(&mut overlay, &mut out);
    store.commit(&overlay.into_batch(), false).unwrap();
    out.sends.into_iter().for_each(|sent| cluster.send(0, sent));
}

/// Counts the messages in flight that carry writes or their acknowledgements.
fn in_flight(cluster: &Cluster) -> usize {
    let counts = |message: &Message| {
        matches!(message.body(), Some(Body::Replicate { .. } | Body::ReplicateAck { .. }))
            || matches!(message.level(), Some(LevelBody::Writes(_) | LevelBody::Acknowledged(_)))
    };
    cluster.queue.values().filter(|(_, event)| matches!(event, Some(Event::Peer(it)) if counts(&it.message))).count()
}

fn keys(count: u64) -> Vec<String> {
    (0..count).map(|number| format!("k{number}")).collect()
}

#[test]
fn a_batch_takes_one_message_per_owner_in_each_direction() {
    for (count, messages) in [(50, 2), (129, 4)] {
        let mut cluster = Cluster::distant();
        set_together(&mut cluster, &keys(count));
        for _ in 0..2 {
            assert_eq!(in_flight(&cluster), messages);
            cluster.tick(ROUND_TRIP_US / 2_000);
        }
        assert!((1_000..1_000 + count).all(|ticket| cluster.answers[&ticket].0.receipt.acks.len() == 3));
    }
}

#[test]
fn only_the_write_that_loses_to_a_later_timestamp_is_repeated() {
    for (planted, winner) in [(InjectedBug::None, "new"), (InjectedBug::ExceptionsAcknowledged, "fast clock")] {
        let mut cluster = Cluster::new().with_bug_everywhere(planted);
        (cluster.repairs, cluster.isolated, cluster.ahead_ms) = (false, Some(2), Some((2, 300)));
        cluster.run(2, "k1", put("fast clock"));
        cluster.isolated = None;
        set_together(&mut cluster, &keys(3));
        let repeated = [1_000, 1_001, 1_002].map(|ticket| cluster.answer(ticket).0.receipt.stamped_again);
        assert_eq!(repeated, [false, planted == InjectedBug::None, false]);
        assert_eq!(cluster.run(2, "k1", Op::Get), text(winner));
    }
}

#[test]
fn each_write_of_a_lost_or_refused_batch_gets_a_fallback_node() {
    for is_lost in [true, false] {
        let mut cluster = Cluster::of(&["z"; 4], 1);
        cluster.cut.extend(is_lost.then_some((0, 2)));
        cluster.full.extend((!is_lost).then_some(2));
        set_together(&mut cluster, &keys(3));
        for ticket in 1_000..1_003 {
            let Response { result, receipt } = cluster.answer(ticket).0;
            assert_eq!((result, receipt.missing), (Ok(Reply::Bool(true)), vec![cluster.nodes[2].0]));
        }
    }
}

#[test]
fn writes_that_share_a_timer_each_get_a_fallback_node_at_their_own_time() {
    let mut cluster = Cluster { cut: [(2, 0)].into(), repairs: false, ..Cluster::of(&["z"; 4], 1) };
    let all = Consistency { write: Level::All, ..Consistency::default() };
    // A write asks after a third of its timeout, and then gives a responsive owner another 25 ms.
    // The last two writes move together, when the owner becomes unresponsive.
    let tickets =
        [("a", 195_000), ("b", 165_000), ("c", 210_000), ("d", 600_000), ("e", 660_000)].map(|(key, timeout_us)| {
            let request = Request { timeout_us, ..cluster.request(key, Op::SetAdd { members: vec!["m".into()] }, all) };
            cluster.submit(0, request, Terms::default())
        });
    for (ticket, took_us) in tickets.into_iter().zip([90_000, 80_000, 95_000, 97_000, 96_000]) {
        let Response { result, receipt } = cluster.answer(ticket).0;
        assert_eq!((result, receipt.took_us), (Ok(Reply::Integer(1)), took_us));
    }
}

#[test]
fn a_light_write_has_the_rows_and_the_response_of_the_general_path() {
    let declines_all = |seed: &u64| {
        let mut shortcuts = Shortcuts::declining(*seed, 0);
        (0..100).all(|_| !shortcuts.allows(Shortcut::LightWrite))
    };
    let seed = (0..1_000).find(declines_all).unwrap();
    let faults: [fn(&mut Cluster); 4] = [
        |_| {},
        |cluster| cluster.cut = [(2, 0)].into(),
        |cluster| cluster.cut = [(1, 0), (2, 0)].into(),
        |cluster| cluster.deliver(0, Event::News(News::LinkDown(cluster.nodes[2].0))),
    ];
    let cases = [
        (Level::Count(1), SetExpiry::Never),
        (Level::Quorum, SetExpiry::Never),
        (Level::All, SetExpiry::At(1_900_000_000_000)),
    ];
    for (fault, (write, expiry)) in faults.into_iter().flat_map(|fault| cases.map(|case| (fault, case))) {
        let [light, general] = [Shortcuts::default(), Shortcuts::declining(seed, 0)].map(|shortcuts| {
            let mut cluster = Cluster { delay_us: 10_000, repairs: false, ..Cluster::of(&["a", "b", "c", "d"], 1) };
            cluster.nodes[0].1.replica_mut().shortcuts = shortcuts;
            let op = Op::Set { value: "v".into(), expiry, condition: Condition::Always, old: false };
            let request = cluster.request("k", op, Consistency { write, ..Consistency::default() });
            let ticket = cluster.submit(0, request, Terms::default());
            fault(&mut cluster);
            let response = cluster.answer(ticket).0;
            let rows = cluster.with_replica(0, |replica, overlay| replica.read(overlay, &Key::new("k"), &Scope::Text));
            (response, rows.unwrap(), cluster.count("writes_total"))
        });
        assert_eq!(light, general, "{write:?}");
    }
}
