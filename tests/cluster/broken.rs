//! Operating a cluster in which a node has just restarted, is down, is damaged or has other settings.

use std::time::Duration;

use crate::cluster::observability::start_with;
use crate::common::{run_test, told};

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

#[test]
fn a_rolling_restart_can_wait_beside_a_dead_member() {
    run_test(LONGEST, async {
        let mut cluster = start_with(3, "").await;
        cluster.kill(3).await;
        cluster.stop(2).await;
        let refused = cluster.operate("status --wait caught-up --except n3 --timeout 5s").await;
        refused.fails(1, &["is not caught up"]);
        cluster.restart(2).await;
        cluster.operate("status --wait caught-up --except n3 --timeout 60s").await.expect(0);
        assert_eq!(cluster.page(2, "/caught-up?members=up").await.0, 200);
        cluster.operate("status --wait in-sync --except n3").await.fails(2, &["--except needs --wait caught-up"]);
        cluster.operate("status --wait caught-up --except n2,n3").await.fails(2, &["a majority must be up"]);
    });
}

#[test]
fn doctor_names_a_setting_that_differs_and_a_node_that_it_cannot_compare() {
    run_test(LONGEST, async {
        let mut cluster = start_with(3, "[limits]\nkey_size_max = \"32KiB\"").await;
        told(&cluster.operate("doctor --read-only").await.out, &["ok    settings"]);
        cluster.stop(2).await;
        cluster.edit_settings(2, "32KiB", "16KiB");
        told(&cluster.operate("doctor --read-only").await.out, &["the settings of n2 were not compared"]);
        cluster.restart(2).await;
        cluster.until_all_see_each_other().await;
        let report = cluster.operate("doctor --read-only").await.expect(1).out;
        told(&report, &["`limits.key_size_max` must be equal on all nodes, but differs: n1, n3 | n2"]);
    });
}
