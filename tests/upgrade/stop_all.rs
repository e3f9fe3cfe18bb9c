//! The upgrade that stops all nodes once, and the ways in which an operator may depart from it.

use std::time::Duration;

use tidewater::internal::devcluster::process::Signal::{self, Kill, Terminate};

use crate::checks::{STORE_FORMAT, until_scrubbed_clean};
use crate::cluster::Release::{self, Latest, Oldest};
use crate::cluster::{Cluster, NODES, WAIT_MAX};
use crate::common::until;
use crate::loads::Loads;
use crate::retries::Retries;

/// The time for which a new node beside old ones is watched.
const WATCH_TIME: Duration = Duration::from_secs(5);

/// A write and a read of each data type except siblings, whose replies hold a random context.
const EVERY_TYPE: &[(&str, &str)] = &[
    ("TW.CONSISTENCY READ all WRITE all OWNERS yes TIMEOUT 10000", "OK"),
    ("SET new:string value", "OK"),
    ("GET new:string", "value"),
    ("INCRBY new:counter 2", "2"),
    ("GET new:counter", "2"),
    ("SADD new:set a", "1"),
    ("SMEMBERS new:set", "a"),
    ("HSET new:hash field value", "1"),
    ("HGETALL new:hash", "field value"),
    ("RPUSH new:list a b", "2"),
    ("LPOP new:list", "a"),
    ("ZADD new:sorted 2 b 1 a", "2"),
    ("ZRANGE new:sorted 0 -1", "a b"),
    ("PFADD new:sketch a b", "1"),
    ("PFCOUNT new:sketch", "2"),
    ("XADD new:stream 1-0 item a", "1-0"),
    ("XGROUP CREATE new:stream group 0", "OK"),
    ("XREADGROUP GROUP group ada STREAMS new:stream >", "new:stream 1-0 item a"),
    ("TW.FLAG new:flag ON", "0"),
    ("TW.FLAG new:flag", "1"),
    ("TW.WITH SERIAL yes -- INCR new:serial", "1"),
    ("EVAL return(redis.call('GET',KEYS[1])) 1 new:string", "value"),
];

#[tokio::test(flavor = "multi_thread")]
async fn the_latest_release_is_upgraded_after_an_orderly_stop() {
    upgrade(Latest, Terminate).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_latest_release_is_upgraded_after_a_kill() {
    upgrade(Latest, Kill).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_oldest_release_is_upgraded_after_an_orderly_stop() {
    upgrade(Oldest, Terminate).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_oldest_release_is_upgraded_after_a_kill() {
    upgrade(Oldest, Kill).await;
}

async fn upgrade(release: Release, signal: Signal) {
    let mut cluster = Cluster::start(release).await;
    let loads = Loads::start(&cluster).await;
    let retries = Retries::send_first_attempts(&cluster).await;
    cluster.stop(&NODES, signal).await;
    assert_eq!(NODES.map(|node| cluster.format(node)), [release.format(); 4]);

    cluster.spawn_new(&NODES).await;
    check(&cluster, loads, retries).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_of_the_latest_release_that_was_down_migrates_at_its_own_start() {
    upgrade_without_n4(Latest).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_of_the_oldest_release_that_was_down_migrates_at_its_own_start() {
    upgrade_without_n4(Oldest).await;
}

async fn upgrade_without_n4(release: Release) {
    let (mut cluster, others) = (Cluster::start(release).await, [1, 2, 3]);
    let loads = Loads::start(&cluster).await;
    let retries = Retries::send_first_attempts(&cluster).await;
    cluster.stop(&[4], Kill).await;
    until("n1 holds hints for n4", WAIT_MAX, async || cluster.nodes.metric(1, "hints").await > 0).await;
    loads.until_served().await;

    cluster.stop(&others, Terminate).await;
    cluster.spawn_new(&others).await;
    cluster.until_migrated(&others).await;
    loads.until_served().await;
    assert_eq!(cluster.format(4), release.format());

    cluster.spawn_new(&[4]).await;
    check(&cluster, loads, retries).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_node_converts_nothing_while_members_run_the_latest_release() {
    start_beside_old_nodes(Latest).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_node_converts_nothing_while_members_run_the_oldest_release() {
    start_beside_old_nodes(Oldest).await;
}

async fn start_beside_old_nodes(release: Release) {
    let (mut cluster, others) = (Cluster::start(release).await, [2, 3, 4]);
    let loads = Loads::start(&cluster).await;
    let retries = Retries::send_first_attempts(&cluster).await;

    println!("starting the current build on n1, and undoing that");
    upgrade_only_n1(&mut cluster).await;
    cluster.stop(&[1], Terminate).await;
    cluster.start_old(&[1]).await;
    loads.until_served().await;
    retries.check(&cluster).await;

    println!("starting the current build on n1 again, and stopping the other nodes");
    upgrade_only_n1(&mut cluster).await;
    cluster.stop(&others, Terminate).await;
    until("n1 proceeds by itself", WAIT_MAX, async || cluster.format(1) == STORE_FORMAT).await;
    cluster.spawn_new(&others).await;
    check(&cluster, loads, retries).await;
}

/// Restarts n1 with the current build, which must name an old member, keep running and leave the format as it is.
async fn upgrade_only_n1(cluster: &mut Cluster) {
    cluster.stop(&[1], Terminate).await;
    let earlier_lines = cluster.nodes.log(1).lines().count();
    cluster.spawn_new(&[1]).await;
    let names_member = |line: &str| {
        line.contains("runs an earlier release") && ["n2", "n3", "n4"].iter().any(|name| line.contains(name))
    };
    let has_logged = async || cluster.nodes.log(1).lines().skip(earlier_lines).any(names_member);
    until("n1 names a member that runs an earlier release", WAIT_MAX, has_logged).await;
    tokio::time::sleep(WATCH_TIME).await;
    cluster.nodes.local.poll();
    assert!(cluster.nodes.node(1).pid().is_some(), "n1 has exited");
    assert_eq!(cluster.format(1), cluster.release.format());
}

/// Checks a cluster in which every node has been started with the current build.
async fn check(cluster: &Cluster, loads: Loads, retries: Retries) {
    cluster.until_migrated(&NODES).await;
    loads.until_served().await;
    loads.stop_and_check(cluster).await;
    retries.check(cluster).await;
    let mut resp = cluster.resp(1).await;
    resp.expect(EVERY_TYPE).await;
    for line in ["TW.PUT new:siblings value", "TW.GET new:siblings"] {
        let reply = resp.call(line).await;
        assert!(reply.starts_with("value "), "`{line}`: {reply}");
    }
    cluster.until_new_is_in_sync().await;
    until_scrubbed_clean(&cluster.nodes.cli()).await;
    for counter in ["frames_refused_total", "frames_broken_total", "messages_refused_total"] {
        for node in NODES {
            let (_, page) = cluster.nodes.page(node, "/metrics").await;
            let value = page.lines().find_map(|line| line.strip_prefix(&format!("tidewater_{counter} ")));
            assert_eq!(value.unwrap_or("0"), "0", "{counter} of n{node}");
        }
    }
}
