//! Counters across restarts and lost disks: their rows do not multiply, and each increment counts once.

use std::process::Command;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tidewater::Client;
use tidewater::admin::ClusterStatus;
use tidewater::data::id::{Incarnation, OpId};
use tidewater::data::row::Row;

use crate::harness::{Cluster, LATEST_VERSION, WAIT_MAX, until, within};

const LONGEST: Duration = Duration::from_secs(180);
const INCREMENTS: [&str; 3] = ["INCR string", "HINCRBY hash field 1", "ZINCRBY sorted 1 member"];

async fn finalized_cluster() -> Cluster {
    let cluster = Cluster::start_resizable(3, false).await;
    in_sync(&cluster).await;
    cluster.operate("upgrade finalize --yes").await.expect(0);
    for number in 1..=3 {
        until("finalized", WAIT_MAX, async || cluster.metric(number, "cluster_version").await == LATEST_VERSION).await;
    }
    cluster
}

async fn in_sync(cluster: &Cluster) -> Client {
    cluster.until_all_see_each_other().await;
    let client = cluster.client().await.within(Duration::from_secs(10));
    cluster.until_in_sync(&client).await;
    client
}

async fn send(cluster: &Cluster, number: u16, lines: &[impl AsRef<str>]) {
    let mut resp = cluster.resp(number).await;
    for line in lines.iter().map(AsRef::as_ref) {
        let reply = resp.line(line).await;
        assert!(!reply.starts_with('-'), "{line}: {reply}");
    }
}

async fn assert_counts(client: &Client, count: u32) {
    let text = || Some(count.to_string().into());
    assert_eq!(client.get("string").await.expect("a quorum is up").value, text());
    let fields = client.hash_all("hash").await.expect("a quorum is up").value;
    assert_eq!(fields.first().map(|(_, value)| value.clone()), text());
}

async fn incarnation_of_n1(client: &Client) -> Incarnation {
    client.status(client.member("n1").expect("n1 is a member").id).await.expect("n1 is up").incarnation
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn crashes_add_neither_counter_rows_nor_context_entries() {
    within(LONGEST, async {
        let mut cluster = finalized_cluster().await;
        for number in 1..=3 {
            send(&cluster, number, &INCREMENTS).await;
        }
        for number in [1, 2, 3].repeat(3) {
            cluster.kill(number).await;
            cluster.restart(number).await;
            cluster.until_all_see_each_other().await;
            send(&cluster, number, &INCREMENTS).await;
        }
        let client = in_sync(&cluster).await;
        assert_counts(&client, 12).await;
        // On a busy machine a member may answer too late, which costs one incarnation.
        let is_late = |line: &&str| line.contains("why_new") && line.contains("did not answer");
        let late: usize = (1..=3).map(|number| cluster.log(number).lines().filter(is_late).count()).sum();
        assert!(late <= 3, "{}", cluster.log(1));
        for key in ["string", "hash", "sorted"] {
            let held = client.explain(client.layout().0.members[0].id, key).await.expect("n1 is up");
            let rows = held.rows.iter().filter(|(_, row)| matches!(row, Row::Counter { .. } | Row::Retried(_)));
            assert!((1..=3 + late).contains(&rows.count()), "{key}: {:?}", held.rows);
            assert!(held.seen.vector().count() <= 3 + late, "{key}: {:?}", held.seen);
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_that_silently_lost_writes_gets_a_new_incarnation() {
    within(LONGEST, async {
        let mut cluster = finalized_cluster().await;
        send(&cluster, 1, &INCREMENTS).await;
        let before = incarnation_of_n1(&in_sync(&cluster).await).await;
        let files = std::fs::read_dir(cluster.node(1).store.join("store")).unwrap().map(|file| file.unwrap().path());
        let log = files.filter(|path| path.extension().is_some_and(|extension| extension == "log")).max().unwrap();
        let length = log.metadata().unwrap().len();
        send(&cluster, 1, &INCREMENTS).await;
        cluster.kill(1).await;
        // Cutting the write-ahead log rolls the store back, and leaves the directory's identity as it was.
        std::fs::OpenOptions::new().write(true).open(log).unwrap().set_len(length).unwrap();
        cluster.restart(1).await;
        cluster.until_all_see_each_other().await;
        send(&cluster, 1, &INCREMENTS).await;
        let client = in_sync(&cluster).await;
        assert_ne!(incarnation_of_n1(&client).await, before);
        assert_counts(&client, 3).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retry_counts_once_if_only_a_copy_from_a_full_sync_survives() {
    within(LONGEST, async {
        let mut cluster = finalized_cluster().await;
        send(&cluster, 1, &INCREMENTS).await;
        let client = in_sync(&cluster).await;
        let (data, old) = (cluster.node(3).store.clone(), cluster.path().join("old"));
        cluster.stop(3).await;
        assert!(Command::new("cp").arg("-a").args([&data, &old]).status().unwrap().success());
        cluster.restart(3).await;
        let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64;
        let with_id = |(number, line)| format!("TW.ID {} -- {line}", OpId::new(now_ms, [number; 10]));
        let increments: Vec<String> = (0..3).zip(INCREMENTS).map(with_id).collect();
        send(&cluster, 1, &increments).await;
        until("the logs are empty", WAIT_MAX * 3, async || {
            let status = ClusterStatus::poll(&client, Duration::from_secs(2)).await;
            status.nodes.iter().all(|(_, status)| status.as_ref().is_ok_and(|status| status.log_entries == 0))
        })
        .await;
        // With its old directory, n3 can get the increments only by merging rows.
        cluster.kill(3).await;
        std::fs::remove_dir_all(&data).unwrap();
        std::fs::rename(old, data).unwrap();
        cluster.restart(3).await;
        in_sync(&cluster).await;
        assert!(cluster.metric(3, "full_syncs_total").await > 0);
        cluster.kill(1).await;
        cluster.kill(2).await;
        let mut resp = cluster.resp(3).await;
        for line in increments {
            let reply = resp.line(&format!("TW.WITH READ one WRITE one -- {line}")).await;
            assert!(reply.ends_with('2'), "{line}: {reply}");
        }
    })
    .await;
}
