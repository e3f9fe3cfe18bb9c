//! Counters across restarts and lost disks: their rows do not multiply, and each increment counts once.

use std::time::Duration;

use tidewater::Client;
use tidewater::data::id::Incarnation;
use tidewater::internal::data::row::Row;

use crate::cluster::recovery::founded_cluster;
use crate::common::{Cluster, WAIT_MAX, run_test};

const LONGEST: Duration = Duration::from_secs(180);
const INCREMENTS: [&str; 3] = ["INCR string", "HINCRBY hash field 1", "ZINCRBY sorted 1 member"];

/// Makes a node count the increments itself. At the default level, it would forward them to their first owners.
async fn count_at(cluster: &Cluster, node: u16) {
    cluster.resp(node).await.run_all(&INCREMENTS.map(|line| format!("TW.WITH WRITE local-quorum -- {line}"))).await;
}

async fn in_sync(cluster: &Cluster) -> Client {
    cluster.until_all_see_each_other().await;
    cluster.client_in_sync(Duration::from_secs(10)).await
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

#[test]
fn crashes_add_neither_counter_rows_nor_context_entries() {
    run_test(LONGEST, async {
        let (mut cluster, _) = founded_cluster().await;
        for number in 1..=3 {
            count_at(&cluster, number).await;
        }
        for number in [1, 2, 3].repeat(3) {
            cluster.kill(number).await;
            cluster.restart(number).await;
            cluster.until_all_see_each_other().await;
            count_at(&cluster, number).await;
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
    });
}

#[test]
fn a_store_that_silently_lost_writes_gets_a_new_incarnation() {
    run_test(LONGEST, async {
        let (mut cluster, _) = founded_cluster().await;
        count_at(&cluster, 1).await;
        let before = incarnation_of_n1(&in_sync(&cluster).await).await;
        let files = std::fs::read_dir(cluster.node(1).store.join("store")).unwrap().map(|file| file.unwrap().path());
        let log = files.filter(|path| path.extension().is_some_and(|extension| extension == "log")).max().unwrap();
        let length = log.metadata().unwrap().len();
        count_at(&cluster, 1).await;
        cluster.kill(1).await;
        // Cutting the write-ahead log rolls the store back, and leaves the directory's identity as it was.
        std::fs::OpenOptions::new().write(true).open(log).unwrap().set_len(length).unwrap();
        cluster.restart(1).await;
        cluster.until_all_see_each_other().await;
        count_at(&cluster, 1).await;
        let client = in_sync(&cluster).await;
        assert_ne!(incarnation_of_n1(&client).await, before);
        assert_counts(&client, 3).await;
    });
}

#[test]
fn a_retry_counts_once_if_only_a_copy_from_a_full_sync_survives() {
    run_test(LONGEST, async {
        let (mut cluster, _) = founded_cluster().await;
        cluster.resp(1).await.run_all(&INCREMENTS).await;
        let client = in_sync(&cluster).await;
        let (data, old) = (cluster.node(3).store.clone(), cluster.path().join("old"));
        cluster.stop(3).await;
        cluster.copy_store(3, &old);
        cluster.restart(3).await;
        let increments = INCREMENTS.map(|line| format!("TW.ID {} -- {line}", Client::new_op_id()));
        cluster.resp(1).await.run_all(&increments).await;
        cluster.until_logs_are_trimmed(&client, WAIT_MAX * 3).await;
        // With its old directory, n3 can get the increments only by merging rows.
        cluster.destroy(3).await;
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
    });
}
