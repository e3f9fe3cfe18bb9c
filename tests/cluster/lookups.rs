//! The store lookups that quorum reads cost on a real cluster.

use std::time::Duration;

use crate::common::{Cluster, WAIT_MAX, run_test, until};

#[test]
fn an_uncached_key_costs_one_lookup_and_a_small_key_none() {
    run_test(Duration::from_secs(120), async {
        let cluster = Cluster::start_resizable(3, false).await;
        cluster.until_all_see_each_other().await;
        cluster.until_founded().await;
        let mut resp = cluster.resp(1).await;

        // An owner compares rows until it has learnt that it is in sync.
        let mut round = 0;
        until("only the coordinator looks up an uncached key", WAIT_MAX, async || {
            round += 1;
            let before = cluster.total("objects_read_total").await;
            for number in 0..20 {
                assert_eq!(resp.line(&format!("STRLEN absent:{round}:{number}")).await, ":0");
            }
            cluster.total("objects_read_total").await == before + 20
        })
        .await;
        assert!(cluster.total("reads_confirmed_by_context_total").await >= 20);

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
                let before = cluster.total("objects_read_total").await;
                assert_eq!(resp.line(&format!("TW.WITH READ all -- {read}")).await, ":20");
                cluster.total("objects_read_total").await == before
            })
            .await;
        }
    });
}
