//! Three bare lanes that pass their frames to each other form a cluster.

use tidewater::data::consistency::{Consistency, Level};
use tidewater::data::id::{NodeId, Partition};
use tidewater::data::op::{Key, Op, Reply, Request, ScanRequest};
use tidewater::internal::data::clock::Now;
use tidewater::internal::node::bare_lane::Output;
use tidewater::internal::node::io::ShardOptions;
use tidewater::internal::ring::view::View;

use super::node::{self, Node, START, layout, set};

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
            view.owners(partition).map(|id| (id, node::start(ShardOptions::new(id), view.clone(), id.0, START)));
        let mut host = Self { nodes: nodes.collect(), now: START, partition };
        for step in 0..60 {
            host.now = Now { wall_ms: host.now.wall_ms + 50, mono_us: host.now.mono_us + 50_000 };
            let output = host.nodes[step % 3].1.run_batch(host.now, Vec::new(), Vec::new()).unwrap();
            host.deliver(output);
        }
        host
    }

    /// Delivers the frames of a batch and all that follow from them. Returns the rest of every batch's output.
    fn deliver(&mut self, first: Output) -> Vec<Output> {
        let (mut pending, mut all) = (vec![first], Vec::new());
        while let Some(mut output) = pending.pop() {
            for frame in output.frames.drain(..) {
                let (_, node) = self.nodes.iter_mut().find(|(id, _)| *id == frame.to).unwrap();
                pending.push(node.run_batch(self.now, Vec::new(), vec![frame]).unwrap());
            }
            all.push(output);
        }
        all
    }

    fn run(&mut self, node: usize, consistency: Consistency, op: Op) -> Vec<Output> {
        let request = Request { consistency, ..Request::new(Key::new("k"), op) };
        let output = self.nodes[node].1.run_batch(self.now, vec![request], Vec::new()).unwrap();
        self.deliver(output)
    }
}

#[test]
fn requests_are_replicated_forwarded_and_answered() {
    let mut host = Host::start();
    for (node, op, expected) in [
        (0, set("a"), Reply::Bool(true)),
        (1, Op::Append { value: "b".into() }, Reply::Integer(2)),
        (2, Op::Get, Reply::Value(Some("ab".into()))),
    ] {
        let outputs = host.run(node, Consistency::default(), op);
        let results = Vec::from_iter(outputs.iter().flat_map(Output::responses).map(|response| &response.result));
        assert_eq!(results, [&Ok(expected)]);
    }
}

#[test]
fn only_a_durable_write_asks_for_an_fsync() {
    let mut host = Host::start();
    for durable in [Some(Level::Quorum), None] {
        let out = host.run(0, Consistency { durable, ..Consistency::default() }, set("v"));
        assert_eq!(out.iter().any(|output| output.is_fsynced), durable.is_some());
        assert_eq!(out.iter().flat_map(Output::responses).count(), 1);
    }
}

#[test]
fn a_scan_is_answered_with_a_page() {
    let mut host = Host::start();
    host.run(0, Consistency::default(), set("v"));
    let scan = ScanRequest { limit: 10, timeout_us: 1_000_000, ..ScanRequest::new(host.partition) };
    let output = host.nodes[1].1.run_scan(host.now, scan).unwrap();
    let pages = Vec::from_iter(host.deliver(output).into_iter().flat_map(|output| output.pages));
    let [Ok(page)] = &pages[..] else { panic!("{pages:?}") };
    assert_eq!(Vec::from_iter(page.keys.iter().map(|(key, _)| key)), [&Key::new("k")]);
}
