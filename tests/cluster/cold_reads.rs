//! A node with empty caches loads rows on other threads, from tables and from blob files.

use crate::common::Cluster;

#[tokio::test]
async fn pipelined_commands_keep_their_order_while_their_rows_are_loaded() {
    let mut cluster = Cluster::start(1).await;
    let mut resp = cluster.resp(1).await;
    let sizes = || (1..=40).map(|number| number * 200);
    for size in sizes() {
        let value = "v".repeat(size);
        assert_eq!(resp.line(&format!("SET text{size} {value}")).await, "+OK");
        assert_eq!(resp.line(&format!("HSET hash{size} field {value}")).await, ":1");
    }
    cluster.stop(1).await;
    cluster.restart(1).await;

    let mut resp = cluster.resp(1).await;
    let commands =
        |size| format!("STRLEN text{size}\r\nSET text{size} v\r\nSTRLEN text{size}\r\nHSTRLEN hash{size} field\r\n");
    resp.send(sizes().map(commands).collect::<String>().as_bytes()).await;
    for size in sizes() {
        for expected in [format!(":{size}"), "+OK".into(), ":1".into(), format!(":{size}")] {
            assert_eq!(resp.reply().await, expected);
        }
    }
    let prefetches = cluster.metric(1, "prefetches_total").await;
    assert!(prefetches >= 20, "{prefetches} prefetches for 40 blobs");
}
