//! The stores of format 10 that commit 323194ab wrote open with all their contents.
//!
//! A new cluster of two nodes, with N = 2 and 8 partitions, ran the sample's `commands.txt`. Each letter in angle brackets stands
//! for one operation ID, and the commands during the cut ran at level `one`. Once in sync, both nodes were killed with SIGKILL.

use tidewater::data::path::{Component, parse_row_key};
use tidewater::storage::{DataFolder, RocksOptions, RocksStore, Space, Storage};

use crate::backup::EXPIRY_MS;
use crate::sample_cluster::{SampleCluster, copy_of};

const STORE: &str = "store-323194ab";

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

#[tokio::test]
async fn both_nodes_serve_everything_in_their_stores() {
    let cluster = SampleCluster::open_replicas(STORE, 2).await;
    for mut resp in cluster.connect().await {
        resp.expect(READS).await;
        let siblings = resp.call("TW.GET siblings").await;
        assert_eq!(siblings.rsplit_once(' ').map(|(values, _context)| values), Some("only"));
    }
    cluster.connect().await[0].expect(WRITES).await;
    cluster.kill().await;
}

/// Without these rows, the test above would not show that a node evaluates them.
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
