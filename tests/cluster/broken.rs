//! Operating a cluster in which a node has just restarted, is down, is damaged or has other settings.

use std::time::Duration;

use crate::cluster::observability::start_with;
use crate::common::run_test;

const LONGEST: Duration = Duration::from_secs(240);

#[test]
fn a_restarted_node_has_caught_up_when_the_cluster_is_in_sync() {
    run_test(LONGEST, async {
        let mut cluster = start_with(3, "").await;
        for number in 1..=3 {
            cluster.stop(number).await;
            cluster.restart(number).await;
            cluster.operate("status --wait in-sync --timeout 60s").await.expect(0);
            assert_eq!(cluster.page(number, "/caught-up").await.0, 200);
            assert_eq!(cluster.total("catching_up").await, 0);
        }
    });
}
