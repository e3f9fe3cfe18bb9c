//! Tests in which a node catches up, or copies whole partitions, while the cluster keeps taking writes.

use std::time::Duration;

use tidewater::Client;
use tidewater::data::consistency::{Consistency, Level};
use tokio::task::JoinSet;

use crate::cluster::http_api::client::Http;
use crate::common::{Cluster, WAIT_MAX, run_test, until};

const LONGEST: Duration = Duration::from_secs(240);
const KEYS: usize = 6_000;

pub async fn founded_cluster() -> (Cluster, Client) {
    let cluster = Cluster::start_resizable(3, false).await;
    cluster.until_all_see_each_other().await;
    let client = cluster.client_in_sync(Duration::from_secs(10)).await;
    cluster.until_founded().await;
    (cluster, client)
}

/// Starts a writer that never pauses for long, and runs until the result is dropped.
fn trickle(client: &Client) -> JoinSet<()> {
    let (client, mut writer) = (client.clone(), JoinSet::new());
    writer.spawn(async move {
        for number in 0..u64::MAX {
            drop(client.set(format!("trickle:{}", number % 500), number.to_string()).await);
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    });
    writer
}

/// Sends each line to n1, in pipelines, and checks that none fails.
async fn send_all(cluster: &Cluster, lines: impl Iterator<Item = String>) {
    let (mut resp, lines) = (cluster.resp(1).await, lines.collect::<Vec<_>>());
    for lines in lines.chunks(50) {
        for (line, reply) in lines.iter().zip(resp.pipeline(lines).await) {
            assert!(!reply.starts_with('-'), "{line}: {reply}");
        }
    }
}

fn value(at: usize) -> String {
    format!("{at}:{}", "v".repeat(200))
}

/// Writes the keys, deletes every tenth, and waits until no log holds them.
async fn write_old_data(cluster: &Cluster, client: &Client) {
    send_all(cluster, (0..KEYS).map(|at| format!("SET k{at} {}", value(at)))).await;
    send_all(cluster, (0..KEYS).step_by(10).map(|at| format!("DEL k{at}"))).await;
    cluster.until_logs_are_trimmed(client, WAIT_MAX * 6).await;
}

async fn check_old_data(cluster: &Cluster) {
    let client = cluster.client().await.within(Duration::from_secs(10));
    let all = client.with(Consistency { read: Level::All, ..Consistency::default() });
    for at in (0..KEYS).step_by(3) {
        let read = all.get(format!("k{at}")).await.expect("all nodes are up");
        assert_eq!(read.value, (at % 10 != 0).then(|| value(at).into()), "k{at}");
        // Each owner drops its tombstones at its own time.
        let agree = read.receipt.disagreed.is_empty()
            || read.value.is_none() && cluster.total("delete_rows_dropped_total").await > 0;
        assert!(agree, "k{at}: {:?}", read.receipt);
    }
}

#[test]
fn a_returning_node_catches_up_on_a_hot_key_and_the_wait_ends_under_writes() {
    let add =
        |first: usize| format!("SADD members {}", (first..first + 100).map(|at| format!("{at} ")).collect::<String>());
    run_test(LONGEST, async {
        let (mut cluster, client) = founded_cluster().await;
        let _writer = trickle(&client);
        cluster.stop(3).await;
        send_all(&cluster, (0..10_000).step_by(100).map(add)).await;
        cluster.restart(3).await;
        send_all(&cluster, (10_000..30_000).step_by(100).map(add)).await;

        let third = client.layout().0.members[2].id;
        let before = client.explain(client.layout().0.members[0].id, "members").await.expect("n1 is up").seen;
        cluster.operate("status --wait in-sync --timeout 120s").await.expect(0);
        assert!(client.explain(third, "members").await.expect("n3 is up").seen.covers(&before));
        assert_eq!(cluster.resp(3).await.line("TW.WITH READ one -- SCARD members").await, ":30000");
    });
}

#[test]
fn an_owner_that_is_behind_gives_no_unmarked_stale_read_and_the_wait_does_not_end() {
    run_test(LONGEST, async {
        let (mut cluster, client) = founded_cluster().await;
        send_all(&cluster, (0..KEYS).step_by(30).map(|at| format!("SET k{at} old"))).await;
        cluster.until_in_sync(&client).await;
        cluster.stop(3).await;
        send_all(&cluster, (0..KEYS).map(|at| format!("SET k{at} {}", value(at)))).await;
        // At this rate, the node needs many minutes for its missed writes.
        cluster.edit_settings(3, "cluster = ", "sync_rate = \"1KiB\"\ncluster = ");
        cluster.restart(3).await;
        cluster.until_all_see_each_other().await;
        let third = client.layout().0.members[2].id;
        let knows_its_lag =
            async || client.status(third).await.is_ok_and(|status| status.unheard == 0 && status.behind > 0);
        until("n3 has its peers' reports", WAIT_MAX * 3, knows_its_lag).await;

        // While a busy machine keeps the other owners more than 5 ms away, n3 answers from its own rows, and must say so.
        let http = Http::new(&cluster, 3);
        for at in (0..KEYS).step_by(30) {
            let is_current = async || {
                let answer = http.get(&format!("/v1/kv/k{at}?read=one")).await;
                let (text, is_degraded) = (answer.text(), answer.headers["tidewater-degraded"] == "true");
                assert!(text == value(at) || text == "old" && is_degraded, "k{at}: {text}, {:?}", answer.headers);
                text == value(at)
            };
            until(&format!("n3 reads the current value of k{at}"), WAIT_MAX, is_current).await;
        }
        assert!(cluster.metric(3, "lagging_reads_total").await > 0);
        cluster.operate("status --wait in-sync --timeout 3s").await.expect(1);
    });
}

#[test]
fn a_wiped_node_and_a_new_node_are_filled_by_snapshots_under_writes() {
    run_test(LONGEST, async {
        let (mut cluster, client) = founded_cluster().await;
        write_old_data(&cluster, &client).await;
        let _writer = trickle(&client);

        cluster.destroy(3).await;
        cluster.restart(3).await;
        cluster.operate("status --wait in-sync --timeout 120s").await.expect(0);
        assert!(cluster.metric(3, "snapshots_installed_total").await >= 24, "{}", cluster.log(3));
        // The ingested tables survive a crash.
        cluster.kill(3).await;
        cluster.restart(3).await;
        cluster.operate("status --wait in-sync --timeout 120s").await.expect(0);
        check_old_data(&cluster).await;

        let address = cluster.start_joiner().await;
        let plan = cluster.plan(&format!("add {address}")).await;
        cluster.operate(&format!("layout apply {plan} --wait")).await.expect(0);
        assert!(cluster.metric(4, "snapshots_installed_total").await >= 18, "{}", cluster.log(4));
        assert!(cluster.metric(4, "background_transfer_microseconds_total").await > 0);
        check_old_data(&cluster).await;
    });
}
