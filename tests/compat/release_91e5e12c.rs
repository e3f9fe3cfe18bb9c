//! The store and the backup that commit 91e5e12c wrote open with all their contents.
//!
//! Each sample comes from a new cluster with 8 partitions. The cluster ran `backup-428aa42/before.txt`, got circles and
//! the policies in [`check_record`], and ran `backup-428aa42/after.txt`. It then ran `backup-91e5e12c/last.txt`, with a new
//! operation ID for each `<id>`.
//!
//! The backup's cluster had three nodes and N = 2. The store belongs to a single node, which was restarted before
//! `after.txt` and finally killed with SIGKILL, so part of its data is only in the write-ahead log.

use serde_json::{Value, json};
use tidewater::data::id::Namespace;
use tidewater::internal::data::path::parse_row_key;
use tidewater::internal::storage::{DataFolder, RocksOptions, RocksStore, Space, Storage};

use crate::compat::backup::{EXPIRY_MS, check_contents};
use crate::compat::sample_cluster::{SampleCluster, copy_of, verify_backup};

const STORE: &str = "store-91e5e12c";
const BACKUP: &str = "backup-91e5e12c";

/// The reads of every key that `last.txt` wrote. Stored replies are not keys.
const READS: &[(&str, &str)] = &[
    ("TW.CONSISTENCY READ all OWNERS yes TIMEOUT 10000", "OK"),
    ("SELECT 2", "OK"),
    ("LRANGE list 0 -1", "a b between c d"),
    ("LLEN list", "5"),
    ("PEXPIRETIME list", EXPIRY_MS),
    ("GET bits", r"\x00@"),
    ("GET cache:page", "cached"),
    ("PEXPIRETIME cache:page", EXPIRY_MS),
    ("HGETALL order:7", "state paid"),
    ("GET lock:held", "holder"),
    ("PEXPIRETIME lock:held", EXPIRY_MS),
    ("EXISTS lock:released", "0"),
    ("GET lock:fence", "42"),
    ("LRANGE lock:{jobs}:ready 0 -1", "second"),
    ("LRANGE lock:{jobs}:taken 0 -1", "first"),
    ("DBSIZE", "8"),
    ("SELECT 0", "OK"),
    ("AUTH reader reader-password", "OK"),
    ("GET string", "second"),
    ("STRLEN string", "NOPERM"),
];

/// Writes that build on the stored rows, each with its reply and a part of its receipt.
const WRITES: &[(&str, &str, &str)] = &[
    ("APPEND cache:page !", "7", "policy cache:"),
    ("HSET order:7 state sent", "0", "policy order:"),
    ("SET lock:held thief NX", "nil", "position"),
    ("SET lock:released next NX", "OK", "position"),
    ("INCR lock:fence", "43", "position"),
    ("RPUSH lock:{jobs}:ready third", "2", "position"),
];

#[tokio::test]
async fn a_node_serves_everything_in_the_store() {
    let cluster = SampleCluster::open(STORE).await;
    check(&cluster).await;
    cluster.finish().await;
}

/// Without these records, the test above would not show that a node accepts them.
#[test]
fn the_store_holds_votes_and_stored_replies() {
    let folder = copy_of(STORE);
    let store = RocksStore::open(&DataFolder::store_in(&folder.path().join("n1")), RocksOptions::default()).unwrap();
    let keys = |space| {
        let mut keys = Vec::new();
        let mut visit = |key: &[u8], _: &[u8]| {
            keys.push(key.to_vec());
            true
        };
        store.scan(space, &[], &[0xff; 16], &mut visit).unwrap();
        keys.into_iter()
    };
    let votes = keys(Space::Meta).filter(|key| key[0] == b'v').count();
    let replies =
        keys(Space::Rows).filter(|key| parse_row_key(key).unwrap().2.namespace == Namespace(u16::MAX)).count();
    assert!(votes > 0 && replies >= 4, "the store has {votes} votes and {replies} stored replies");
}

#[tokio::test]
async fn a_cluster_restored_from_the_backup_serves_everything() {
    let cluster = SampleCluster::restore(BACKUP).await;
    check(&cluster).await;
    cluster.finish().await;
}

#[tokio::test]
async fn the_backup_passes_verification() {
    verify_backup(BACKUP).await;
}

/// Checks the contents of a sample, and then writes to some of its keys.
pub async fn check(cluster: &SampleCluster) {
    check_record(cluster).await;
    check_contents(cluster).await;
    for mut resp in cluster.connect().await {
        resp.expect(READS).await;
    }
    let resp = &mut cluster.connect().await[0];
    resp.expect(&[("TW.CONSISTENCY TIMEOUT 10000", "OK"), ("SELECT 2", "OK")]).await;
    for &(line, reply, part) in WRITES {
        resp.expect(&[(line, reply)]).await;
        let receipt = resp.call("TW.RECEIPT").await;
        assert!(receipt.contains(part), "no policy applied to `{line}`: {receipt}");
    }
}

/// Checks that the cluster has kept its circles and its policies.
async fn check_record(cluster: &SampleCluster) {
    let status: Value = serde_json::from_str(&cluster.cli("status --output json").await).expect("JSON");
    assert_eq!(status["nodes"][0]["counters"]["cluster_circles"], 1);
    let listed: Value = serde_json::from_str(&cluster.cli("policy list --output json").await).expect("JSON");
    let policies = json!([
        { "db": 2, "prefix": "cache:", "serial": false, "levels": { "write": "one", "max-age": "5000ms" } },
        { "db": 2, "prefix": "lock:", "serial": true },
        { "db": 2, "prefix": "order:", "serial": false, "levels": {
            "read": "quorum", "write": "all", "durable": "one", "zones": "1", "owners": "yes", "fallback": "one",
        } },
    ]);
    assert_eq!(listed["policies"], policies);
}
