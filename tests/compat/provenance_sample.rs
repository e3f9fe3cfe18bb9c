//! The stores and backups of cluster version 9, in formats 10 and 11, open with all their contents.
//!
//! A new cluster of two nodes, with N = 2 and 8 partitions, ran `store-323194ab/commands.txt`. Each name in angle brackets
//! stands for one operation ID, and the commands during the cut ran at level `one`. Once in sync, both nodes were killed with SIGKILL.
//!
//! Each later sample continues the previous one with its own `commands.txt` in database 1. For format 11, the nodes had two
//! lanes, and n1 was killed right after its last write. The backup of that format was taken just before n2 was killed.

use tidewater::data::id::Partition;
use tidewater::internal::data::path::{Component, parse_row_key};
use tidewater::internal::node::replica::inspect;
use tidewater::internal::storage::{DataFolder, RocksOptions, RocksStore, Space, Storage};

use crate::compat::backup::EXPIRY_MS;
use crate::compat::sample_cluster::{SampleCluster, copy_of, verify_backup};

const STORE: &str = "store-323194ab";
const BACKUP_10: &str = "backup-c638311f";
const STORE_11: &str = "version-9/format-11";
const BACKUP_11: &str = "version-9/backup-11";

const READS: &[(&str, &str)] = &[
    ("TW.CONSISTENCY READ one TIMEOUT 10000", "OK"),
    ("GET string", "value"),
    ("GET counter", "42"),
    ("SMEMBERS set", "a"),
    ("HMGET hash field count", "value 5"),
    ("ZRANGE sorted 0 -1 WITHSCORES", "a 3"),
    ("LRANGE list 0 -1", "a b"),
    ("PFCOUNT sketch", "3"),
    ("TW.FLAG flag", "1"),
    ("PEXPIRETIME lasting", EXPIRY_MS),
    ("EXISTS lease", "0"),
    // n2 wrote these entries after an expiry that only n1 knew.
    ("GET survivor:string", "new"),
    ("GET survivor:counter", "100"),
    ("SMEMBERS survivor:set", "new"),
    ("PTTL survivor:set", "-1"),
    ("HGETALL survivor:hash", "new 2"),
    ("ZRANGE survivor:sorted 0 -1", "new"),
    ("LRANGE survivor:list 0 -1", "new"),
    // Both nodes ran these writes, and a marker supersedes the attempt of n1.
    ("SMEMBERS retried:set", "kept"),
    ("LRANGE retried:list 0 -1", "first once"),
    ("DBSIZE", "18"),
];

/// Writes that build on the stored rows.
const WRITES: &[(&str, &str)] = &[
    ("TW.CONSISTENCY TIMEOUT 10000", "OK"),
    ("INCR survivor:counter", "101"),
    ("SREM survivor:set new", "1"),
    ("LPOP retried:list 9", "first once"),
    ("EXISTS survivor:set retried:list", "0"),
    ("SADD retried:set removed", "1"),
];

/// Format 10 has indexed these keys with links and with descending entries.
const OLD_INDEX_READS: &[(&str, &str)] = &[
    ("SELECT 1", "OK"),
    ("LRANGE linked 0 -1", "a b c d"),
    ("LINDEX linked -2", "c"),
    ("ZRANGE board 0 -1 REV WITHSCORES", "a 4 c 3 b 2"),
];

const OLD_INDEX_WRITES: &[(&str, &str)] = &[
    ("SELECT 1", "OK"),
    ("RPUSH linked e", "5"),
    ("RPOP linked 2", "e d"),
    ("LPOP linked", "a"),
    ("LRANGE linked 0 -1", "b c"),
    ("ZPOPMAX board", "a 4"),
    ("ZRANGE board 0 -1 REV", "c b"),
];

const BACKUP_11_READS: &[(&str, &str)] = &[
    ("LRANGE queue 2 -1", "b second-reply"),
    ("ZRANGE ranks 0 -1 WITHSCORES", "a 1 b 2"),
    ("MGET trimmed deleted", "1 1"),
    ("DBSIZE", "6"),
];

/// n2 has missed the last writes, which it must pull from the log records of n1.
const STORE_11_READS: &[(&str, &str)] = &[
    ("LINDEX queue 0", "copied"),
    ("LRANGE queue 2 -1", "b"),
    ("PEXPIRETIME queue", EXPIRY_MS),
    ("ZRANGE ranks 0 -1 WITHSCORES", "b 2 a 3"),
    ("MGET trimmed deleted one two", "1 nil 1 2"),
    ("DBSIZE", "7"),
];

#[tokio::test]
async fn both_nodes_serve_everything_in_their_stores() {
    check(SampleCluster::open_replicas(STORE, 2).await, &[], &[]).await;
}

#[tokio::test]
async fn a_cluster_restored_from_a_backup_of_format_10_serves_everything() {
    verify_backup(BACKUP_10).await;
    check(SampleCluster::restore_members(BACKUP_10, 2).await, OLD_INDEX_READS, OLD_INDEX_WRITES).await;
}

#[tokio::test]
async fn both_nodes_serve_everything_in_stores_of_format_11() {
    let cluster = SampleCluster::open_replicas(STORE_11, 2).await;
    for mut resp in cluster.connect().await {
        resp.expect(&[READS[0], ("SELECT 1", "OK")]).await;
        assert_eq!(resp.call("LINDEX queue 1").await, "x".repeat(300), "the index has no copy of this element");
    }
    check(cluster, &[OLD_INDEX_READS, STORE_11_READS].concat(), OLD_INDEX_WRITES).await;
}

#[tokio::test]
async fn a_cluster_restored_from_a_backup_of_format_11_serves_everything() {
    verify_backup(BACKUP_11).await;
    let cluster = SampleCluster::restore_members(BACKUP_11, 2).await;
    check(cluster, &[OLD_INDEX_READS, BACKUP_11_READS].concat(), OLD_INDEX_WRITES).await;
}

/// Checks the contents that all samples share, and runs the further `reads` at each node and the `writes` at one.
async fn check(cluster: SampleCluster, reads: &[(&str, &str)], writes: &[(&str, &str)]) {
    for mut resp in cluster.connect().await {
        resp.expect(READS).await;
        let siblings = resp.call("TW.GET siblings").await;
        assert_eq!(siblings.rsplit_once(' ').map(|(values, _context)| values), Some("only"));
        resp.expect(reads).await;
    }
    cluster.connect().await[0].expect(&[WRITES, writes].concat()).await;
    cluster.finish().await;
}

/// Without these records, the tests above would not show that a node reads them.
#[test]
fn the_store_of_format_11_holds_log_records_copies_of_elements_and_carried_replies() {
    let folder = copy_of(STORE_11);
    let store = RocksStore::open(&DataFolder::store_in(&folder.path().join("n1")), RocksOptions::default()).unwrap();
    let count = |space: Space, from: &[u8], to: &[u8], text: &str| {
        let mut count = 0_u64;
        let mut visit = |_: &[u8], value: &[u8]| {
            count += u64::from(String::from_utf8_lossy(value).contains(text));
            true
        };
        store.scan(space, from, to, &mut visit).unwrap();
        count
    };
    for lane in 0..2_u64 {
        let [from, to] = [lane, lane + 1].map(|lane| [&[0xff, 0][..], &lane.to_be_bytes()[..]].concat());
        assert!(count(Space::Log, &from, &to, "") > 0, "lane {lane} has no record");
    }
    let entries: u64 = (0..8).map(|partition| inspect(&store, Partition(partition)).unwrap().log_entries).sum();
    assert!(entries >= count(Space::Log, &[], &[0xff], "") + 5, "the records hold the five writes that n2 has missed");
    assert_eq!(count(Space::Meta, b"z", b"{", "copied"), 1);
    assert_eq!(count(Space::Meta, b"o", b"p", "-reply"), 3);
}

/// Without these rows, the tests above would not show that a node evaluates them.
#[test]
fn the_store_holds_a_marker_a_superseded_entry_and_the_expiries_of_survivors() {
    let folder = copy_of(STORE);
    let store = RocksStore::open(&DataFolder::store_in(&folder.path().join("n1")), RocksOptions::default()).unwrap();
    let mut rows = Vec::new();
    let mut visit = |at: &[u8], _: &[u8]| {
        rows.extend(parse_row_key(at).map(|(_, _, key, path)| (key.bytes, path.component)));
        true
    };
    store.scan(Space::Rows, &[], &[0xff; 16], &mut visit).unwrap();
    let count = |key: &str, component: Component| rows.iter().filter(|row| row.0 == key && row.1 == component).count();
    // This set never had a TTL, so its expiry row is the marker.
    assert_eq!([Component::Deadline, Component::Member].map(|component| count("retried:set", component)), [1, 2]);
    for key in ["survivor:set", "survivor:counter"] {
        assert!(count(key, Component::Deadline) > 0, "{key}");
    }
}
