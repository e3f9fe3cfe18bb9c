//! Runs the worked examples of `docs/design` and checks the partitions, rows and dots that the pages show.
//!
//! As on those pages, the incarnations of the nodes n1, n2, n3 and n4 are written A, B, C and D.

use std::sync::Arc;

use tidewater::data::consistency::{Consistency, Level};
use tidewater::data::id::{Incarnation, NodeId, Partition};
use tidewater::data::op::Op;
use tidewater::data::row::Row;
use tidewater::ring::layout::Layout;
use tidewater::ring::slot::slot;

use super::cluster::{Cluster, layout};
use super::ops::{add, set};

/// Starts a cluster with the default 3 replicas and 1,024 partitions.
fn start<const NODES: usize>(names: [&str; NODES]) -> (Cluster, [NodeId; NODES]) {
    let layout = Arc::new(Layout { partitions: 1_024, ..Layout::clone(&layout(&names, 3)) });
    (Cluster::new(&layout), names.map(NodeId::from_name))
}

fn write(cluster: &mut Cluster, node: NodeId, key: &str, level: Level, op: Op) {
    let consistency = Consistency { read: level, write: level, ..Consistency::default() };
    cluster.run_on_key(node, key, consistency, op).result.expect("the write succeeds");
}

/// Formats a node's rows for a key and its causal context, as in `apple@A1 pear@A2 {A:2}`.
fn state(cluster: &mut Cluster, node: NodeId, key: &str) -> String {
    let letter = |incarnation: Incarnation| char::from(b'A' + incarnation.0 as u8 - 1);
    let status = cluster.explain(node, key);
    let mut words = Vec::new();
    for (path, row) in &status.rows {
        let value = match row {
            Row::Register(register) => register.payload.as_deref().unwrap_or(b"tombstone"),
            _ => &path.member[..],
        };
        let value = String::from_utf8_lossy(value);
        words.extend(row.dots().iter().map(|dot| format!("{value}@{}{}", letter(dot.incarnation), dot.counter)));
    }
    words.sort();
    let context: Vec<String> = status.seen.vector().map(|(of, upto)| format!("{}:{upto}", letter(of))).collect();
    words.push(format!("{{{}}}", context.join(", ")));
    words.join(" ")
}

#[test]
fn architecture_a_write_with_one_owner_down() {
    const KEY: &str = "user:7";
    let (mut cluster, [n1, n2, n3, n4]) = start(["n1", "n2", "n3", "n4"]);
    let view = &cluster.view;
    let partition = view.partition_of(KEY.as_bytes());
    let preference: Vec<NodeId> = view.owners(partition).chain(view.stand_ins(partition)).collect();
    assert_eq!((slot(KEY.as_bytes()), partition), (2_780, Partition(173)));
    assert_eq!(preference, [n2, n4, n3, n1]);

    cluster.cut_off(&[n1, n2, n4]);
    write(&mut cluster, n2, KEY, Level::Quorum, set("ada"));
    assert_eq!(
        [n2, n4, n3, n1].map(|node| state(&mut cluster, node, KEY)),
        ["ada@B1 {B:1}", "ada@B1 {B:1}", "{}", "{}"]
    );
    assert_eq!(cluster.hints(n1).0, 1);

    cluster.heal();
    cluster.advance(2);
    assert_eq!(state(&mut cluster, n3, KEY), "ada@B1 {B:1}");
    assert_eq!(cluster.hints(n1).0, 0);
}

#[test]
fn anti_entropy_a_set_converges_after_a_partition() {
    const KEY: &str = "cart:42";
    let (mut cluster, [n1, n2, n3]) = start(["n1", "n2", "n3"]);
    write(&mut cluster, n1, KEY, Level::Quorum, add("apple"));
    assert_eq!(state(&mut cluster, n3, KEY), "apple@A1 {A:1}");

    cluster.cut_off(&[n3]);
    write(&mut cluster, n3, KEY, Level::Count(1), add("plum"));
    cluster.cut_off(&[n1, n2]);
    write(&mut cluster, n1, KEY, Level::Quorum, add("pear"));
    write(&mut cluster, n2, KEY, Level::Quorum, Op::SetRemove { members: vec!["apple".into()] });
    assert_eq!(state(&mut cluster, n1, KEY), "pear@A2 {A:2, B:1}");
    assert_eq!(state(&mut cluster, n2, KEY), "pear@A2 {A:2, B:1}");
    assert_eq!(state(&mut cluster, n3, KEY), "apple@A1 plum@C1 {A:1, C:1}");

    cluster.heal();
    cluster.advance(2);
    for node in [n1, n2, n3] {
        assert_eq!(state(&mut cluster, node, KEY), "pear@A2 plum@C1 {A:2, B:1, C:1}");
    }
}

#[test]
fn garbage_collection_a_tombstone_waits_for_a_down_owner() {
    const KEY: &str = "session:9";
    let (mut cluster, [n1, n2, n3]) = start(["n1", "n2", "n3"]);
    write(&mut cluster, n1, KEY, Level::Quorum, set("open"));
    cluster.cut_off(&[n3]);
    cluster.cut_off(&[n1, n2]);
    write(&mut cluster, n1, KEY, Level::Quorum, Op::Delete);

    cluster.advance(60);
    assert_eq!(state(&mut cluster, n1, KEY), "tombstone@A2 {A:2}");
    assert_eq!(state(&mut cluster, n2, KEY), "tombstone@A2 {A:2}");
    assert_eq!(state(&mut cluster, n3, KEY), "open@A1 {A:1}");
    assert_eq!(cluster.explain(n1, KEY).held.expect("a GC round is waiting").by, ["n3"]);

    cluster.heal();
    cluster.advance(5);
    for node in [n1, n2, n3] {
        assert_eq!(state(&mut cluster, node, KEY), "tombstone@A2 {A:2}", "the round is still settling");
    }
    cluster.advance(60);
    for node in [n1, n2, n3] {
        assert_eq!(state(&mut cluster, node, KEY), "{A:2}");
    }
}
