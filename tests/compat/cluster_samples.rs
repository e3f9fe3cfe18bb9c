//! The stores, backups, feed cursors and session tokens that the commits acb5bda8 (format 12) and d301d473 (format 13) wrote keep working.
//!
//! For each, a new cluster of three nodes, with N = 2 and 8 partitions, ran `store-*/commands.txt`, which repeats the commands
//! of the earlier samples and adds database 4. It had `resp.allow_flush` and a long `feed.retain`. The nodes were restarted
//! once and finally killed with SIGKILL, so their data is partly in tables and partly in the write-ahead log. The backup was
//! taken just before that kill.
//!
//! `cursor.txt` is the reply to `TW.CHANGES $` in database 3, and `session.txt` is the token of the write to `profile`.
//! `replies.txt` lists the writes with `TW.ID` and their first replies. No test retries them, because an operation ID expires
//! after a day at most; the upgrade test covers such retries.

use tidewater::internal::storage::Space;

use crate::compat::release_542bf59b::{self, check_cursor};
use crate::compat::sample_cluster::{SampleCluster, stored, verify_backup};

const FORMAT_12: &str = "acb5bda8";
const FORMAT_13: &str = "d301d473";

const SESSION: &[(&str, &str)] = &[("TW.CONSISTENCY READ all WRITE all TIMEOUT 10000", "OK"), ("SELECT 4", "OK")];

/// The lengths, ranks and ranges come from the indexes.
const READS: &[(&str, &str)] = &[
    ("LLEN long-list", "139"),
    ("LINDEX long-list 70", "e71"),
    ("LRANGE long-list -2 -1", "e138 e139"),
    ("ZCARD long-sorted", "139"),
    ("ZRANK long-sorted m101", "101"),
    ("ZRANGE long-sorted 0 1 REV WITHSCORES", "m138 138 m137 137"),
    ("ZRANGEBYSCORE long-sorted 0 1", "m0 m100 m1"),
    ("MGET retried-counter profile", "7 edited"),
    ("TW.WITH SERIAL yes -- GET serial-counter", "9"),
    ("DBSIZE", "5"),
];

const WRITES: &[(&str, &str)] = &[
    ("LPOP long-list 2", "first e1"),
    ("RPOP long-list", "e139"),
    ("RPUSH long-list last", "137"),
    ("ZPOPMAX long-sorted", "m138 138"),
    ("ZPOPMIN long-sorted 2", "m0 0 m100 0.5"),
    ("INCR retried-counter", "8"),
    ("TW.WITH SERIAL yes -- INCR serial-counter", "10"),
];

#[tokio::test]
async fn the_stores_of_format_12_serve_everything() {
    check_stores(FORMAT_12).await;
}

#[tokio::test]
async fn the_stores_of_format_13_serve_everything() {
    check_stores(FORMAT_13).await;
}

#[tokio::test]
async fn a_cluster_restored_from_format_12_serves_everything() {
    check_restore(FORMAT_12).await;
}

#[tokio::test]
async fn a_cluster_restored_from_format_13_serves_everything() {
    check_restore(FORMAT_13).await;
}

/// The nodes must also resume the cursor and the session.
async fn check_stores(commit: &str) {
    let cluster = SampleCluster::configure(&format!("store-{commit}"), 3, 2).await.with_long_log().start().await;
    check_cursor(&cluster, &["added", "deleted", "ledger", "orders"], 0).await;
    let token = cluster.read("session.txt");
    for mut resp in cluster.connect().await {
        resp.expect(SESSION).await;
        let reply = resp.call(&format!("TW.WITH READ one SESSION {} -- GET profile", token.trim())).await;
        assert!(reply.starts_with("edited "), "{reply}");
    }
    check(&cluster).await;
    cluster.finish().await;
}

/// The restored cluster must also reset the cursor.
async fn check_restore(commit: &str) {
    let cluster = SampleCluster::restore(&format!("backup-{commit}")).await;
    check_cursor(&cluster, &["added", "empty", "ledger", "orders"], 16_384).await;
    check(&cluster).await;
    cluster.finish().await;
}

#[tokio::test]
async fn the_backups_pass_verification() {
    for commit in [FORMAT_12, FORMAT_13] {
        verify_backup(&format!("backup-{commit}")).await;
    }
}

/// Without these records, the tests above would not show that a node accepts them.
#[test]
fn the_stores_hold_checkpoints_votes_operation_ids_indexes_and_users() {
    for commit in [FORMAT_12, FORMAT_13] {
        for number in 1..=3 {
            let records = stored(&format!("store-{commit}"), number, Space::Meta, b"");
            for tag in *b"svozU" {
                let is_stored = records.iter().any(|(key, _)| key[0] == tag);
                assert!(is_stored, "n{number} of {commit} has no record `{}`", char::from(tag));
            }
        }
    }
}

async fn check(cluster: &SampleCluster) {
    release_542bf59b::check(cluster).await;
    let numbers = |range: std::ops::Range<u32>, prefix: &str, moved: u32| {
        range.filter(|number| *number != moved).map(|number| format!("{prefix}{number}")).collect::<Vec<_>>().join(" ")
    };
    let list = format!("first {}", numbers(1..140, "e", 70));
    let sorted = format!("m0 m100 {}", numbers(1..139, "m", 100));
    let mut connections = cluster.connect().await;
    for resp in &mut connections {
        resp.expect(SESSION).await;
        resp.expect(READS).await;
        resp.expect(&[("LRANGE long-list 0 -1", &list), ("ZRANGE long-sorted 0 -1", &sorted)]).await;
    }
    connections[0].expect(WRITES).await;
}
