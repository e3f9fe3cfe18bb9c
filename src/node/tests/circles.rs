//! With circles, only a partition's owners and first fallback nodes hold its writes, and only they delay its garbage collection.

use std::sync::Arc;

use super::{Cluster, put, text};
use crate::data::consistency::{Consistency, Level};
use crate::data::op::{Op, Reply, RequestError};
use crate::data::terms::Terms;
use crate::node::event::{Event, News};
use crate::node::injected_bugs::InjectedBug;
use crate::node::io::ShardOptions;
use crate::ring::circle::Fallbacks;
use crate::ring::record::Record;
use crate::ring::view::View;

const LAST_FALLBACK: usize = 5;
const OUTSIDER: usize = 6;

fn seven_nodes(fallbacks: Fallbacks) -> Cluster {
    let mut cluster = Cluster::of(&["z"; 7], 1);
    let first = Record::first((*cluster.view.layout).clone());
    cluster.view = View::of_record(&Record { epoch: 1, fallbacks, ..first }).all_up();
    cluster.isolate(None);
    cluster
}

fn delete_and_collect(cluster: &mut Cluster) {
    cluster.run(0, "k", put("deleted"));
    cluster.run(0, "k", Op::Delete);
    cluster.wait(45);
}

#[test]
fn only_a_dead_node_of_the_circle_keeps_a_tombstone() {
    for (fallbacks, dead, dropped) in
        [(Fallbacks::Circle, OUTSIDER, 3), (Fallbacks::Circle, LAST_FALLBACK, 0), (Fallbacks::All, OUTSIDER, 0)]
    {
        let mut cluster = seven_nodes(fallbacks);
        cluster.isolate(Some(dead));
        delete_and_collect(&mut cluster);
        assert_eq!(cluster.count("delete_rows_dropped_total"), dropped, "{fallbacks:?} without node {dead}");
    }
}

#[test]
fn a_write_to_a_node_that_is_cut_off_never_outlives_a_later_delete() {
    for (fallbacks, planted, is_accepted, wanted) in [
        (Fallbacks::All, InjectedBug::None, true, Reply::Value(None)),
        (Fallbacks::Circle, InjectedBug::None, false, Reply::Value(None)),
        (Fallbacks::Circle, InjectedBug::OutsidersCoordinate, true, text("old")),
    ] {
        let mut cluster = seven_nodes(fallbacks);
        cluster.nodes[OUTSIDER] =
            cluster.boot(ShardOptions { planted, ..ShardOptions::new(cluster.nodes[OUTSIDER].0) });
        cluster.isolate(Some(OUTSIDER));
        let request = cluster.request("k", put("old"), Consistency { write: Level::Any, ..Consistency::ONE });
        let result = cluster.call(OUTSIDER, request, Terms::default()).0.result;
        let is_refused = matches!(&result, Err(RequestError::Unavailable { missing, .. }) if missing.len() == 6);
        assert!(if is_accepted { result.is_ok() } else { is_refused }, "{result:?}");
        delete_and_collect(&mut cluster);
        cluster.isolate(None);
        cluster.wait(5);
        assert_eq!(cluster.run(0, "k", Op::Get), wanted, "{fallbacks:?}, {planted:?}");
    }
}

#[test]
fn a_node_outside_the_circle_forwards_to_a_fallback_node_if_no_owner_is_up() {
    let mut cluster = seven_nodes(Fallbacks::Circle);
    let view = (0..3).fold(cluster.view.clone(), |view, owner| view.with_up(cluster.nodes[owner].0, false));
    (3..7).for_each(|node| cluster.deliver(node, Event::News(News::View(Arc::new(view.clone())))));
    let (response, _) = cluster.run_with(OUTSIDER, "k", put("v"), Terms::default());
    assert!(response.result.is_ok(), "{response:?}");
    assert_eq!(response.receipt.coordinator, Some(cluster.nodes[3].0));
    cluster.isolate(None);
    assert_eq!(cluster.run(OUTSIDER, "k", Op::Get), text("v"));
}

#[test]
fn one_owner_runs_the_round_with_which_all_owners_collect() {
    let mut cluster = seven_nodes(Fallbacks::Circle);
    cluster.run(0, "k", put("deleted"));
    cluster.run(0, "k", Op::Delete);
    for _ in 0..15 {
        cluster.wait(1);
        assert!(cluster.nodes[1..].iter().all(|(_, shard, _)| shard.status().held.is_none()));
    }
    assert_eq!(cluster.count("delete_rows_dropped_total"), 3);
}

#[test]
fn an_owner_runs_its_own_round_if_the_result_is_lost() {
    let mut cluster = seven_nodes(Fallbacks::Circle);
    cluster.run(0, "k", put("deleted"));
    cluster.run(0, "k", Op::Delete);
    cluster.wait(5);
    // The first owner forgets its round.
    cluster.wipe(0);
    cluster.cut.insert((0, 1));
    cluster.wait(5);
    cluster.cut.clear();
    cluster.wait(45);
    assert_eq!([1, 2].map(|node| cluster.rows(node)), [0, 0]);
}
