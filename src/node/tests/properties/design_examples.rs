//! Runs the worked examples of `docs/design` and checks the partitions, rows and dots that the pages show.
//!
//! As on those pages, the incarnations of the nodes n1, n2, n3 and n4 are written A, B, C and D.

use super::ops::{add, set};
use super::{Cluster, numbered};
use crate::data::consistency::{Consistency, Level};
use crate::data::id::{Incarnation, NodeId, Partition};
use crate::data::op::Op;
use crate::data::row::Row;
use crate::ring::slot::slot;

/// Starts a cluster with the default 3 replicas and 1,024 partitions.
fn start<const NODES: usize>(names: [&str; NODES]) -> (Cluster, [usize; NODES]) {
    let cluster = Cluster::with_layout(numbered(NODES, 3, 1_024));
    let nodes = names.map(|name| cluster.index_of(NodeId::from_name(name)));
    (cluster, nodes)
}

fn write(cluster: &mut Cluster, node: usize, key: &str, level: Level, op: Op) {
    let consistency = Consistency { read: level, write: level, ..Consistency::default() };
    cluster.ask_about(node, key, consistency, op).result.expect("the write succeeds");
}

/// Formats a node's rows for a key and its causal context, as in `apple@A1 pear@A2 {A:2}`.
fn state(cluster: &mut Cluster, node: usize, key: &str) -> String {
    let status = cluster.explain(node, key);
    let letter = |incarnation: Incarnation| {
        let (id, ..) = cluster.nodes.iter().find(|(_, shard, _)| shard.replica().incarnation == incarnation).unwrap();
        char::from(cluster.view.name_of(*id).as_bytes()[1] - b'1' + b'A')
    };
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
    let mut context: Vec<String> = status.seen.vector().map(|(of, upto)| format!("{}:{upto}", letter(of))).collect();
    context.sort();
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
    assert_eq!(preference, [n2, n4, n3, n1].map(|node| cluster.id(node)));

    cluster.cut_off(&[n1, n2, n4]);
    write(&mut cluster, n2, KEY, Level::Quorum, set("ada"));
    assert_eq!(
        [n2, n4, n3, n1].map(|node| state(&mut cluster, node, KEY)),
        ["ada@B1 {B:1}", "ada@B1 {B:1}", "{}", "{}"]
    );
    assert_eq!(cluster.hints(n1).0, 1);

    cluster.reconnect();
    cluster.pass(2);
    assert_eq!(state(&mut cluster, n3, KEY), "ada@B1 {B:1}");
    assert_eq!(cluster.hints(n1).0, 0);
}

#[test]
fn anti_entropy_a_set_converges_after_a_partition() {
    const KEY: &str = "cart:42";
    let (mut cluster, [n1, n2, n3]) = start(["n1", "n2", "n3"]);
    write(&mut cluster, n1, KEY, Level::LocalQuorum, add("apple"));
    assert_eq!(state(&mut cluster, n3, KEY), "apple@A1 {A:1}");

    cluster.cut_off(&[n3]);
    write(&mut cluster, n3, KEY, Level::Count(1), add("plum"));
    cluster.cut_off(&[n1, n2]);
    write(&mut cluster, n1, KEY, Level::LocalQuorum, add("pear"));
    write(&mut cluster, n2, KEY, Level::Quorum, Op::SetRemove { members: vec!["apple".into()] });
    assert_eq!(state(&mut cluster, n1, KEY), "pear@A2 {A:2, B:3}");
    assert_eq!(state(&mut cluster, n2, KEY), "pear@A2 {A:2, B:3}");
    assert_eq!(state(&mut cluster, n3, KEY), "apple@A1 plum@C1 {A:1, C:1}");

    cluster.reconnect();
    cluster.pass(2);
    for node in [n1, n2, n3] {
        assert_eq!(state(&mut cluster, node, KEY), "pear@A2 plum@C1 {A:2, B:3, C:1}");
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

    cluster.pass(60);
    assert_eq!(state(&mut cluster, n1, KEY), "tombstone@A2 {A:2}");
    assert_eq!(state(&mut cluster, n2, KEY), "tombstone@A2 {A:2}");
    assert_eq!(state(&mut cluster, n3, KEY), "open@A1 {A:1}");
    assert_eq!(cluster.explain(n1, KEY).held.expect("a GC round is waiting").by, ["n3"]);

    cluster.reconnect();
    cluster.pass(5);
    for node in [n1, n2, n3] {
        assert_eq!(state(&mut cluster, node, KEY), "tombstone@A2 {A:2}", "the round is still settling");
    }
    cluster.pass(60);
    for node in [n1, n2, n3] {
        assert_eq!(state(&mut cluster, node, KEY), "{A:2}");
    }
}
