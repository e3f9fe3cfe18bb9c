//! A host that passes each `Outbox` on to the other shards keeps working.
//!
//! Such a host runs the first cluster version, which `View::new` gives: an `Outbox` has no place for the messages that later
//! versions add.

use tidewater::data::clock::Now;
use tidewater::data::consistency::{Consistency, Level};
use tidewater::data::id::{NodeId, Partition};
use tidewater::data::op::{Key, Op, Reply, Request, ScanRequest};
use tidewater::node::io::{Input, Outbox, ShardOptions};
use tidewater::ring::view::View;

use super::node::{Node, START, layout, set};

struct Host {
    nodes: Vec<(NodeId, Node)>,
    now: Now,
    /// The partition of the key `k`.
    partition: Partition,
}

impl Host {
    /// Starts three owners and lets them bootstrap.
    fn start() -> Self {
        let view = View::new(layout(&["n1", "n2", "n3"], 3)).all_up();
        let partition = view.partition_of(b"k");
        let nodes =
            view.owners(partition).map(|id| (id, Node::start(ShardOptions::new(id), view.clone(), id.0, START)));
        let mut host = Self { nodes: nodes.collect(), now: START, partition };
        for step in 0..60 {
            host.now = Now { wall_ms: host.now.wall_ms + 50, mono_us: host.now.mono_us + 50_000 };
            host.deliver(step % 3, None);
        }
        host
    }

    /// Delivers an input and all messages that follow from it. Returns the rest of the outboxes.
    fn deliver(&mut self, node: usize, input: Option<Input>) -> Outbox {
        let (mut pending, mut all) = (vec![(self.nodes[node].0, input)], Outbox::default());
        while let Some((from, input)) = pending.pop() {
            let (_, node) = self.nodes.iter_mut().find(|(id, _)| *id == from).unwrap();
            let out = node.turn(self.now, input);
            pending.extend(out.sends.into_iter().map(|(to, _, message)| (to, Some(Input::Message { from, message }))));
            all.sync |= out.sync;
            all.replies.extend(out.replies);
            all.pages.extend(out.pages);
        }
        all
    }

    fn run(&mut self, node: usize, consistency: Consistency, op: Op) -> Outbox {
        let request = Request { consistency, ..Request::new(Key::new("k"), op) };
        self.deliver(node, Some(Input::Request { ticket: 7, request, sole: true }))
    }
}

#[test]
fn requests_are_replicated_forwarded_and_answered_under_their_tickets() {
    let mut host = Host::start();
    for (node, op, expected) in [
        (0, set("a"), Reply::Bool(true)),
        (1, Op::Append { value: "b".into() }, Reply::Integer(2)),
        (2, Op::Get, Reply::Value(Some("ab".into()))),
    ] {
        let replies = host.run(node, Consistency::default(), op).replies;
        let [(7, response)] = &replies[..] else { panic!("{replies:?}") };
        assert_eq!(response.result, Ok(expected));
    }
}

#[test]
fn only_a_durable_write_asks_for_an_fsync() {
    let mut host = Host::start();
    for durable in [Some(Level::Quorum), None] {
        let out = host.run(0, Consistency { durable, ..Consistency::default() }, set("v"));
        assert_eq!((out.sync, out.replies.len()), (durable.is_some(), 1));
    }
}

#[test]
fn a_scan_is_answered_with_a_page() {
    let mut host = Host::start();
    host.run(0, Consistency::default(), set("v"));
    let scan = ScanRequest { partition: host.partition, after: None, limit: 10, timeout_us: 1_000_000, majority: true };
    let pages = host.deliver(1, Some(Input::Scan { ticket: 8, scan })).pages;
    let [(8, Ok(page))] = &pages[..] else { panic!("{pages:?}") };
    assert_eq!(Vec::from_iter(page.keys.iter().map(|(key, _)| key)), [&Key::new("k")]);
}
