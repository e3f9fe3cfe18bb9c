//! The stores and the backup with lists, policies and serial writes open with all their contents.
//!
//! Each sample comes from a new cluster with 8 partitions. The cluster ran `backup-428aa42/before.txt`, got a policy for
//! `lock:` in database 2, and ran `backup-428aa42/after.txt` and `backup-6b03212/last.txt`.
//!
//! The backup's cluster had three nodes and N = 2. A store belongs to a single node, which was restarted before
//! `after.txt`. That node finally got the same policy in database 3, ran four writes with `TW.ID` there, and was killed
//! with SIGKILL.

use tidewater::data::id::Namespace;
use tidewater::internal::data::path::parse_row_key;
use tidewater::internal::storage::{DataFolder, RocksOptions, RocksStore, Space, Storage};

use crate::compat::backup::{EXPIRY_MS, check_contents};
use crate::compat::sample_cluster::{SampleCluster, copy_of, verify_backup};

/// The stores of format 8 and format 9, each named after the commit that wrote it.
const STORES: [&str; 2] = ["store-6b03212", "store-4a37897"];

/// The reads of every key that `last.txt` wrote.
const READS: &[(&str, &str)] = &[
    ("TW.CONSISTENCY READ all OWNERS yes TIMEOUT 10000", "OK"),
    ("SELECT 2", "OK"),
    ("TYPE list", "list"),
    ("LRANGE list 0 -1", "a b c between d e"),
    ("LLEN list", "6"),
    ("LINDEX list -3", "between"),
    ("LRANGE ttl-list 0 -1", "x y"),
    ("PEXPIRETIME ttl-list", EXPIRY_MS),
    ("EXISTS deleted-list emptied-list", "0"),
    ("GET bits", r"\x00@"),
    ("GET lock:held", "holder"),
    ("PEXPIRETIME lock:held", EXPIRY_MS),
    ("EXISTS lock:released", "0"),
    ("GET lock:fence", "42"),
    ("LRANGE lock:{jobs}:ready 0 -1", "second third"),
    ("LRANGE lock:{jobs}:taken 0 -1", "first"),
    ("TW.WITH SERIAL yes -- HGETALL serial-hash", "field value"),
    ("DBSIZE", "8"),
    ("SELECT 0", "OK"),
    ("AUTH reader reader-password", "OK"),
    ("GET string", "second"),
    ("STRLEN string", "NOPERM"),
];

/// Writes that continue the lists, and the order of the serial commands.
const WRITES: &[(&str, &str)] = &[
    ("TW.CONSISTENCY READ all WRITE all OWNERS yes TIMEOUT 10000", "OK"),
    ("SELECT 2", "OK"),
    ("RPUSH list f", "7"),
    ("LPOP list", "a"),
    ("LRANGE list 0 -1", "b c between d e f"),
    ("SET lock:held thief NX", "nil"),
    ("SET lock:released next NX", "OK"),
    ("INCR lock:fence", "43"),
    ("LMOVE lock:{jobs}:ready lock:{jobs}:taken LEFT RIGHT", "second"),
    ("LRANGE lock:{jobs}:taken 0 -1", "first second"),
];

/// The effects of the writes with `TW.ID`. Their stored replies are not keys.
const RETRIED: &[(&str, &str)] = &[
    ("TW.CONSISTENCY TIMEOUT 10000", "OK"),
    ("SELECT 3", "OK"),
    ("LRANGE retried-list 0 -1", "b c"),
    ("LRANGE lock:retried-list 0 -1", "b c"),
    ("GET lock:retried", "holder"),
    ("GET lock:retried-counter", "7"),
    ("DBSIZE", "4"),
];

#[tokio::test]
async fn a_node_serves_everything_in_each_store() {
    for sample in STORES {
        let cluster = SampleCluster::open(sample).await;
        cluster.connect().await[0].expect(RETRIED).await;
        check(&cluster).await;
        cluster.finish().await;
    }
}

/// Without these records, the test above would not show that a node accepts them.
#[test]
fn each_store_holds_votes_and_stored_replies() {
    for sample in STORES {
        let folder = copy_of(sample);
        let path = DataFolder::store_in(&folder.path().join("n1"));
        let store = RocksStore::open(&path, RocksOptions::default()).unwrap();
        let count = |space, is_wanted: fn(&[u8]) -> bool| {
            let mut count = 0;
            let mut visit = |key: &[u8], _: &[u8]| {
                count += usize::from(is_wanted(key));
                true
            };
            store.scan(space, &[], &[0xff; 16], &mut visit).unwrap();
            count
        };
        let votes = count(Space::Meta, |key| key[0] == b'v');
        let replies = count(Space::Rows, |key| parse_row_key(key).unwrap().2.namespace == Namespace(u16::MAX));
        assert!(votes > 0 && replies >= 4, "{sample} has {votes} votes and {replies} stored replies");
    }
}

#[tokio::test]
async fn a_cluster_restored_from_the_backup_serves_everything() {
    let cluster = SampleCluster::restore("backup-6b03212").await;
    check(&cluster).await;
    cluster.finish().await;
}

#[tokio::test]
async fn the_backup_passes_verification() {
    verify_backup("backup-6b03212").await;
}

/// Checks the contents that all samples share, and then writes to some of the keys.
async fn check(cluster: &SampleCluster) {
    check_contents(cluster).await;
    for mut resp in cluster.connect().await {
        resp.expect(READS).await;
    }
    let resp = &mut cluster.connect().await[0];
    resp.expect(WRITES).await;
    let receipt = resp.call("TW.RECEIPT").await;
    assert!(receipt.contains("position"), "the policy did not make the last command serial: {receipt}");
}
