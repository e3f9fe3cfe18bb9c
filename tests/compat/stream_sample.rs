//! A store of format 11 opens with its streams and consumer groups.
//!
//! A new cluster of one node with 8 partitions ran `version-9/streams-11/commands.txt`, and was killed with SIGKILL.

use crate::compat::sample_cluster::SampleCluster;

/// The additions need the stored heads, and the deliveries need the cursors and the dot index.
const STEPS: &[(&str, &str)] = &[
    ("TW.CONSISTENCY TIMEOUT 10000", "OK"),
    ("XRANGE orders - +", "2-0 item b 3-0 item c 4-0 item d 5-0 item e"),
    ("XLEN orders", "4"),
    ("PEXPIRETIME orders", "7258118400000"),
    ("XPENDING orders billing", "2 2-0 3-0 ada 1 bob 1"),
    ("TYPE empty", "stream"),
    ("XADD empty 7-* item h", "7-1"),
    ("XADD orders 6-* item i", "6-1"),
    ("XREADGROUP GROUP billing bob STREAMS orders 0", "orders 3-0 item c"),
    ("XREADGROUP GROUP billing ada STREAMS orders >", "orders 4-0 item d 5-0 item e 6-1 item i"),
    ("XREADGROUP GROUP audit ada STREAMS orders >", "orders 5-0 item e 6-1 item i"),
    ("XACK orders billing 1-0 2-0 3-0", "2"),
    ("XGROUP CREATECONSUMER orders billing bob", "0"),
];

#[tokio::test]
async fn streams_and_groups_continue_from_a_store_of_format_11() {
    let cluster = SampleCluster::open("version-9/streams-11").await;
    cluster.connect().await[0].expect(STEPS).await;
    cluster.finish().await;
}
