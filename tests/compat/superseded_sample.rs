//! The stores of format 12 open with their superseded increments.
//!
//! A new cluster of two nodes, with N = 2 and 8 partitions, ran `version-10/format-12/commands.txt`. Each name in angle brackets
//! stands for one operation ID. Once in sync, both nodes were killed with SIGKILL.

use crate::compat::backup::EXPIRY_MS;
use crate::compat::sample_cluster::SampleCluster;

/// The first attempts are in a generation without a TTL. In `mixed`, their total also holds another increment.
const READS: &[(&str, &str)] = &[
    ("TW.CONSISTENCY TIMEOUT 10000", "OK"),
    ("EXISTS {0}expired", "0"),
    ("GET {0}mixed", "5"),
    ("GET {0}kept", "2"),
    ("PEXPIRETIME {0}kept", EXPIRY_MS),
    ("LRANGE {0}waiting 0 -1", "b"),
    ("SMEMBERS {0}taken", "a"),
    ("DBSIZE", "4"),
];

#[tokio::test]
async fn both_nodes_count_each_increment_once_in_stores_of_format_12() {
    let cluster = SampleCluster::open_replicas("version-10/format-12", 2).await;
    for mut resp in cluster.connect().await {
        resp.expect(READS).await;
    }
    cluster.connect().await[0].expect(&[READS[0], ("INCR {0}mixed", "6"), ("INCR {0}expired", "1")]).await;
    cluster.finish().await;
}
