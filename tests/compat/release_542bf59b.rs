//! The store, the encrypted backup and the feed cursors that commit 542bf59b wrote keep working.
//!
//! Each sample began like its counterpart in `release_91e5e12c`, but with `resp.allow_flush` and a long `feed.retain`.
//! Its cluster then ran `backup-542bf59b/streams.txt`, returned `cursor.txt` for `TW.CHANGES $` in database 3, and ran
//! `backup-542bf59b/changes.txt`. The store's node was finally killed with SIGKILL.
//!
//! The backup's nodes had `node.key` as their key, and `offline.key` as a further recipient. These keys protect nothing else.

use std::collections::BTreeSet;

use tidewater::data::id::Namespace;

use crate::common::until;
use crate::compat::backup::EXPIRY_MS;
use crate::compat::release_91e5e12c;
use crate::compat::sample_cluster::{SampleCluster, WAIT_MAX, run_in_copy_of};

const STORE: &str = "store-542bf59b";
const BACKUP: &str = "backup-542bf59b";

const SESSION: &[(&str, &str)] =
    &[("TW.CONSISTENCY READ all WRITE all OWNERS yes TIMEOUT 10000", "OK"), ("SELECT 3", "OK")];

/// The reads of the setting and of every key that `streams.txt` and `changes.txt` wrote.
const READS: &[(&str, &str)] = &[
    ("CONFIG GET notify-keyspace-events", "notify-keyspace-events xE"),
    ("XRANGE orders - +", "2-0 item b 3-0 item c 4-0 item d"),
    ("XLEN orders", "3"),
    ("PEXPIRETIME orders", EXPIRY_MS),
    ("XPENDING orders billing", "2 2-0 3-0 ada 1 bob 1"),
    ("TYPE empty", "stream"),
    ("TW.WITH SERIAL yes -- XRANGE ledger - +", "1-0 amount 10 2-0 amount 20"),
    ("GET added", "value"),
    ("EXISTS flushed deleted", "0"),
    ("DBSIZE", "4"),
];

/// The additions need the streams' last IDs, and the deliveries need the group's cursor and pending entries.
const WRITES: &[(&str, &str)] = &[
    ("XADD empty 7-* item g", "7-1"),
    ("XADD orders 5-* item h", "5-1"),
    ("TW.WITH SERIAL yes -- XADD ledger 2-* amount 30", "2-1"),
    ("XREADGROUP GROUP billing bob STREAMS orders 0", "orders 3-0 item c"),
    ("XREADGROUP GROUP billing ada STREAMS orders >", "orders 4-0 item d 5-1 item h"),
    ("XACK orders billing 1-0 2-0 3-0", "2"),
];

#[tokio::test]
async fn a_node_resumes_the_cursor_and_serves_everything_in_the_store() {
    let cluster = SampleCluster::configure(STORE, 1, 1).await.with_long_log().start().await;
    check_cursor(&cluster, &["added", "deleted", "ledger", "orders"], 0).await;
    check(&cluster).await;
    cluster.finish().await;
}

#[tokio::test]
async fn a_cluster_restored_from_the_encrypted_backup_resets_the_cursor_and_serves_everything() {
    let cluster = SampleCluster::restore_encrypted(BACKUP, "node.key").await;
    check_cursor(&cluster, &["added", "empty", "ledger", "orders"], 16_384).await;
    check(&cluster).await;
    cluster.finish().await;
}

#[tokio::test]
async fn the_backup_passes_verification_with_the_offline_key_and_not_without_a_key() {
    let verify = "backup verify --restore --from backups --scratch .";
    run_in_copy_of(BACKUP, &format!("{verify} --key-file offline.key")).await.expect(0);
    run_in_copy_of(BACKUP, verify).await.fails(1, &["no key was given"]);
}

/// Checks the contents of a sample, and then writes to some of its keys.
pub async fn check(cluster: &SampleCluster) {
    release_91e5e12c::check(cluster).await;
    let mut connections = cluster.connect().await;
    for resp in &mut connections {
        resp.expect(SESSION).await;
        resp.expect(READS).await;
    }
    connections[0].expect(WRITES).await;
}

/// Follows the feed from the sample's cursor, and requires exactly these keys and this number of reset slots.
pub async fn check_cursor(cluster: &SampleCluster, keys: &[&str], reset_slots: usize) {
    let cursor = cluster.read("cursor.txt");
    let mut feed = cluster.client().await.in_namespace(Namespace(3)).changes(cursor.trim());
    let (mut listed, mut reset) = (BTreeSet::<String>::new(), BTreeSet::<u16>::new());
    until(&format!("the feed has listed {keys:?}"), WAIT_MAX, async || {
        let Ok(page) = feed.next_page().await.inspect_err(|error| println!("{error}")) else { return false };
        listed.extend(page.keys.iter().map(|key| key.escape_ascii().to_string()));
        reset.extend(page.resets.iter().cloned().flatten());
        page.caught_up && listed.len() >= keys.len()
    })
    .await;
    assert_eq!(reset.len(), reset_slots, "the number of reset slots");
    assert_eq!(Vec::from_iter(listed), keys);
}
