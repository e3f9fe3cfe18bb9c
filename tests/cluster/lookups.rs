//! The store lookups that quorum reads cost on a real cluster.

use std::time::Duration;

use crate::harness::{Cluster, WAIT_MAX, until, within};

async fn total(cluster: &Cluster, name: &str) -> u64 {
    cluster.metric(1, name).await + cluster.metric(2, name).await + cluster.metric(3, name).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_uncached_key_costs_one_lookup_and_a_small_key_none() {
    within(Duration::from_secs(120), async {
        let cluster = Cluster::start_resizable(3, false).await;
        cluster.until_all_see_each_other().await;
        cluster.operate("upgrade finalize --yes").await.expect(0);
        let mut resp = cluster.resp(1).await;
        until("the node has the new version", WAIT_MAX, async || resp.line("ZCARD nothing").await == ":0").await;

        // An owner compares rows until it has learnt that it is in sync.
        let mut round = 0;
        until("only the coordinator looks up an uncached key", WAIT_MAX, async || {
            round += 1;
            let before = total(&cluster, "objects_read_total").await;
            for number in 0..20 {
                assert_eq!(resp.line(&format!("STRLEN absent:{round}:{number}")).await, ":0");
            }
            total(&cluster, "objects_read_total").await == before + 20
        })
        .await;
        assert!(total(&cluster, "reads_confirmed_by_context_total").await >= 20);

        for (write, read) in [
            ("SADD set m#", "SCARD set"),
            ("HSET hash f# v", "HLEN hash"),
            ("HINCRBY counts f# 1", "HLEN counts"),
            ("ZADD board # m#", "ZCARD board"),
        ] {
            for number in 0..20 {
                let write = write.replace('#', &number.to_string());
                assert_eq!(resp.line(&format!("TW.WITH WRITE all -- {write}")).await, ":1");
            }
            until(&format!("{read} needs no lookup"), WAIT_MAX, async || {
                let before = total(&cluster, "objects_read_total").await;
                assert_eq!(resp.line(&format!("TW.WITH READ all -- {read}")).await, ":20");
                total(&cluster, "objects_read_total").await == before
            })
            .await;
        }
    })
    .await;
}
