//! Operating a cluster in which a node has just restarted, is down, is damaged or has other settings.

use std::fs;
use std::time::Duration;

use crate::cluster::backup::{self, files_in, noise};
use crate::cluster::damage::flip_bit;
use crate::cluster::observability::start_with;
use crate::common::{Cluster, WAIT_MAX, run_test, send_signal, told, until};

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

#[test]
fn a_scrub_names_a_dead_node_and_skips_its_partitions() {
    run_test(LONGEST, async {
        let mut cluster = Cluster::start(3).await;
        cluster.until_all_see_each_other().await;
        cluster.stop(3).await;
        // Waiting for the dead owner in each of the 1,024 partitions would take over an hour.
        let report = cluster.operate("scrub --wait 60s --output json").await.expect(1).json();
        assert_eq!(report["nodes"][0]["skipped"], 1_024, "{report:#}");
        told(report["not_compared"]["n3"].as_str().expect("a reason"), &["n3 does not answer"]);
    });
}

#[test]
fn a_scrub_names_the_node_on_which_it_finds_damage() {
    run_test(LONGEST, async {
        let mut cluster = start_with(3, "").await;
        let mut resp = cluster.resp(1).await;
        for key in 0..100 {
            let name = format!("photo:{key}");
            assert_eq!(resp.ask(&[b"SET", name.as_bytes(), &noise(key, 10_000)]).await, "+OK");
        }
        cluster.operate("status --wait in-sync --timeout 60s").await.expect(0);
        cluster.stop(2).await;
        flip_bit(&cluster, 2, "blob", &noise(2, 5_032)[5_000..]);
        cluster.restart(2).await;
        // Until n2 sees its peers, it would skip its partitions unread.
        cluster.until_all_see_each_other().await;
        told(&cluster.operate("scrub --wait 60s").await.expect(1).out, &["n2 ", "damaged data"]);
    });
}

#[test]
fn sighup_raises_the_space_for_hints_and_an_invalid_limit_changes_nothing() {
    run_test(LONGEST, async {
        let cluster = start_with(1, "lanes = 2\n[limits]\nhints_size_max = \"64MiB\"").await;
        assert_eq!(cluster.metric(1, "hint_bytes_max").await, 64 << 20);
        cluster.edit_settings(1, "64MiB", "128MiB");
        send_signal(cluster.pid(1), libc::SIGHUP);
        until("the limit is raised", WAIT_MAX, async || cluster.metric(1, "hint_bytes_max").await == 128 << 20).await;

        // The file is valid, but the running node still accepts values of 8 MiB.
        cluster.edit_settings(1, "\"128MiB\"", "\"4MiB\"\nvalue_size_max = \"1MiB\"");
        send_signal(cluster.pid(1), libc::SIGHUP);
        cluster.until_logged(1, "keeping the current rates and limits: limits.hints_size_max").await;
        assert_eq!(cluster.metric(1, "hint_bytes_max").await, 128 << 20);
    });
}

#[test]
fn an_export_from_a_backup_undoes_a_mistaken_delete() {
    run_test(LONGEST, async {
        let cluster = backup::start(3, backup::DIRECTORY).await;
        let mut resp = cluster.resp(1).await;
        resp.run_all(&["SET cart:1 old", "SET cart:2 old", "SET other old"]).await;
        let created = backup::create(&cluster).await;
        resp.run_all(&["DEL cart:1 cart:2 other", "SET cart:3 new"]).await;
        let scratch = cluster.path().join("scratch");
        fs::create_dir(&scratch).unwrap();
        let line =
            format!("export --backup {} --prefix cart: --out cart.ndjson --scratch scratch", backup::id(&created));
        told(&cluster.operate(&line).await.expect(0).err, &["export: 2 keys"]);
        assert!(files_in(&scratch).is_empty(), "the scratch cluster is deleted");
        cluster.operate("import cart.ndjson").await.expect(0);
        assert_eq!(resp.pipeline(["GET cart:1", "GET cart:2", "EXISTS other"]).await, ["old", "old", ":0"]);
        cluster.operate("export --backup nonsense").await.fails(1, &["nonsense"]);
        cluster.operate("export --scratch scratch").await.fails(2, &["--backup"]);
    });
}

#[test]
fn strict_reads_work_after_a_reboot_beside_a_dead_member() {
    run_test(LONGEST, async {
        let mut cluster = start_with(3, "").await;
        let keys = || (0..50).map(|key| format!("key{key}"));
        let mut resp = cluster.resp(1).await;
        resp.run_all(&Vec::from_iter(keys().map(|key| format!("SET {key} v")))).await;
        cluster.operate("status --wait in-sync --timeout 60s").await.expect(0);
        cluster.stop(3).await;
        cluster.stop(2).await;
        // A node trusts a shorter stop without asking any other.
        tokio::time::sleep(Duration::from_secs(31)).await;
        cluster.restart(2).await;
        for option in ["OWNERS yes", "MAXAGE 500", "SERIAL yes"] {
            let reads = || keys().map(|key| format!("TW.WITH {option} -- GET {key}"));
            until(option, 3 * WAIT_MAX, async || resp.pipeline(reads()).await == ["v"; 50]).await;
        }
    });
}
