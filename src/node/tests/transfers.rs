//! A transfer is not repeated while its link works off a backlog, and a pull does not wait for a silent peer.

use super::{Cluster, Envelope, Event, put};
use crate::data::consistency::{Consistency, Level};
use crate::node::event::News;
use crate::wire::message::{Body, Role};

/// Holds the messages that `holds` selects, and returns the number of their repetitions in 20 s. Each link reports progress if `is_busy`.
fn repetitions(mut cluster: Cluster, holds: fn(&Envelope) -> bool, is_busy: bool) -> usize {
    cluster.holds = holds;
    cluster.isolate(None);
    let ids: Vec<_> = cluster.nodes.iter().map(|(id, ..)| *id).collect();
    let before = cluster.in_flight.len();
    assert!(before > 0, "no transfer has begun");
    for _ in 0..20 {
        for node in (0..ids.len()).filter(|_| is_busy) {
            ids.iter().for_each(|peer| cluster.deliver(node, Event::News(News::Transferring(*peer))));
        }
        cluster.wait(1);
    }
    cluster.in_flight.len() - before
}

fn with_missed_write(size: usize) -> Cluster {
    let mut cluster = Cluster::of(&["z"; 4][..size], 1);
    cluster.isolate(Some(2));
    cluster.run(0, "k", put("v"));
    cluster
}

#[test]
fn a_log_page_is_sent_again_only_on_an_idle_link() {
    let is_page = |envelope: &Envelope| matches!(envelope.body(), Some(Body::PullReply { .. }));
    let [busy, idle] = [true, false].map(|is_busy| repetitions(with_missed_write(3), is_page, is_busy));
    assert!(busy == 0 && idle > 2, "{busy}, {idle}");
}

#[test]
fn a_pull_from_a_silent_peer_gives_way_to_another_before_its_timeout() {
    let mut cluster = with_missed_write(3);
    cluster.holds = |envelope| matches!(envelope.body(), Some(Body::PullReply { .. }));
    cluster.isolate(None);
    let source = cluster.in_flight[0].from;
    cluster.holds = |_| false;
    cluster.cut = [(source, 2), (2, source)].into();
    cluster.tick(100);
    assert_eq!(cluster.count("exchange_rows_taken_total"), 0);
    // This request makes the node notice the silence.
    let request = cluster.request("other", put("v"), Consistency { write: Level::All, ..Consistency::default() });
    cluster.post(2, request, false);
    cluster.pass_ms(1_000);
    assert!(cluster.count("exchange_rows_taken_total") > 0, "the third owner has sent the missed write");
}

#[test]
fn a_hint_is_sent_again_only_on_an_idle_link() {
    let is_hint =
        |envelope: &Envelope| matches!(envelope.body(), Some(Body::Replicate { role: Role::OwnerOfHint, .. }));
    let [busy, idle] = [true, false].map(|is_busy| repetitions(with_missed_write(4), is_hint, is_busy));
    assert!(busy == 0 && idle > 2, "{busy}, {idle}");
}
