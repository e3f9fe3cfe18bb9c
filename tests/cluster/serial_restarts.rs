//! Serial commands beside a dead node, and the reports of `status` and `doctor` when they cannot run.

use crate::common::{Cluster, WAIT_MAX, until};

async fn next_id(cluster: &Cluster, number: u16) -> String {
    cluster.resp(number).await.line("TW.WITH SERIAL yes -- INCR id").await
}

async fn until_serving(cluster: &Cluster, number: u16) {
    let is_served = async || !cluster.resp(number).await.line("TW.WITH SERIAL yes -- GET id").await.starts_with('-');
    until("serial commands run", WAIT_MAX, is_served).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_crash_beside_a_dead_node_stops_nothing_and_a_wipe_is_reported() {
    let mut cluster = Cluster::make(3).await.with("consistency", "timeout = '10s'").with("layout", "partitions = 16");
    cluster.start_all().await;
    for number in 1..=3 {
        until_serving(&cluster, number).await;
    }
    cluster.until_in_sync(&cluster.client().await).await;
    assert_eq!(next_id(&cluster, 1).await, ":1");
    cluster.stop(3).await;
    cluster.kill(2).await;
    cluster.restart(2).await;
    until_serving(&cluster, 2).await;
    assert_eq!(next_id(&cluster, 2).await, ":2");
    assert!(!cluster.operate("status").await.out.contains("serial"));

    cluster.stop(2).await;
    std::fs::remove_dir_all(&cluster.node(2).store).unwrap();
    cluster.restart(2).await;
    let problem = "n2 cannot run serial commands in 16 of 16 partitions: it may have lost its votes";
    until("status names the cause", WAIT_MAX, async || cluster.operate("status").await.out.contains(problem)).await;
    let doctor = cluster.operate("doctor --timeout 1s").await.expect(1);
    assert!(doctor.out.contains(problem) && doctor.out.contains("Bring back n3"), "{doctor:?}");

    cluster.restart(3).await;
    until_serving(&cluster, 2).await;
    assert_eq!(next_id(&cluster, 2).await, ":3");
}
