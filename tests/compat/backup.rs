//! A backup written by commit 428aa42 restores with all its contents.
//!
//! `backup-428aa42/backups` is a backup directory. Its cluster had N = 2 and 8 partitions, began with n1 and n2, and
//! was finalized. It then ran `before.txt`, added n3, ran `after.txt`, and created the backup.
//!
//! A backup holds no certificates, so the test issues new ones. Every expiry is in the past or in the year 2200, and
//! the test retries no operation ID, so the age of the backup does not matter.

use crate::compat::sample_cluster::{SampleCluster, verify_backup};

/// The expiry of every key with a TTL: 1 January 2200.
pub const EXPIRY_MS: &str = "7258118400000";

/// The reads of every key in the backup, with their replies.
const READS: &[(&str, &str)] = &[
    ("TW.CONSISTENCY READ all OWNERS yes TIMEOUT 10000", "OK"),
    ("GET string", "second"),
    ("PEXPIRETIME string", "-1"),
    ("GET binary", r"\x00\xff\r\n"),
    ("GET counter", "42"),
    ("GET decimal", "-1.25"),
    ("GET reset-counter", "103"),
    ("SMEMBERS set", "a c"),
    ("HGETALL hash", "count 5 name tide"),
    ("TYPE siblings", "siblings"),
    ("TW.FLAG flag", "1"),
    ("TW.FLAG cleared-flag", "0"),
    ("TYPE sorted", "zset"),
    ("ZRANGE sorted 0 -1 WITHSCORES", "lowest -inf moved -2 grace 20 ada 25.5"),
    ("ZRANGEBYSCORE sorted 0 21", "grace"),
    ("ZSCORE sorted ada", "25.5"),
    ("PFCOUNT visitors", "5"),
    ("PFCOUNT merged", "6"),
    ("MGET transaction script", "2 written"),
    ("MGET ttl-string ttl-counter", "lasting 3"),
    ("SMEMBERS ttl-set", "x y"),
    ("HGETALL ttl-hash", "field value"),
    ("ZRANGE ttl-sorted 0 -1 WITHSCORES", "member 1"),
    ("PFCOUNT ttl-visitors", "2"),
    ("PEXPIRETIME ttl-string", EXPIRY_MS),
    ("PEXPIRETIME ttl-counter", EXPIRY_MS),
    ("PEXPIRETIME ttl-set", EXPIRY_MS),
    ("PEXPIRETIME ttl-hash", EXPIRY_MS),
    ("PEXPIRETIME ttl-sorted", EXPIRY_MS),
    ("PEXPIRETIME ttl-visitors", EXPIRY_MS),
    ("GET persisted", "kept"),
    ("PEXPIRETIME persisted", "-1"),
    ("EXISTS deleted-string deleted-counter deleted-set deleted-sorted expired", "0"),
    ("SELECT 1", "OK"),
    ("GET string", "other-database"),
    ("PEXPIRETIME string", EXPIRY_MS),
    ("ZRANGE sorted 0 -1 WITHSCORES", "only 7"),
    ("DBSIZE", "2"),
    ("SELECT 0", "OK"),
    ("DBSIZE", "21"),
];

/// Logins and commands that show the rules of every user in the backup.
const LOGINS: &[(&str, &str)] = &[
    ("AUTH deleted deleted-password", "WRONGPASS"),
    ("AUTH disabled disabled-password", "WRONGPASS"),
    ("AUTH reader replaced-password", "WRONGPASS"),
    ("AUTH reader reader-password", "OK"),
    ("GET string", "second"),
    ("GET counter", "NOPERM"),
    ("SET string refused", "NOPERM"),
    ("AUTH ops ops-password", "OK"),
    ("ACL USERS", "default disabled ops reader"),
];

/// Writes that build on restored rows. A reused dot would make the owners drop them.
const WRITES: &[(&str, &str)] = &[
    ("TW.CONSISTENCY READ all WRITE all OWNERS yes TIMEOUT 10000", "OK"),
    ("INCR counter", "43"),
    ("GET counter", "43"),
    ("SREM set a", "1"),
    ("SADD set d", "1"),
    ("SMEMBERS set", "c d"),
    ("ZINCRBY sorted -10 ada", "15.5"),
    ("ZRANGE sorted 0 -1", "lowest moved ada grace"),
    ("PFADD visitors ada", "0"),
];

#[tokio::test]
async fn a_cluster_restored_from_the_backup_serves_everything() {
    let cluster = SampleCluster::restore("backup-428aa42").await;
    check_contents(&cluster).await;
    cluster.finish().await;
}

/// Checks the keys and users of `before.txt` and `after.txt` on every node, and then writes to some of the keys.
pub async fn check_contents(cluster: &SampleCluster) {
    let mut connections = cluster.connect().await;
    for resp in &mut connections {
        resp.expect(READS).await;
        // The order of the siblings is unspecified, and their context follows them.
        let siblings = resp.call("TW.GET siblings").await;
        assert!(siblings.starts_with("left right ") || siblings.starts_with("right left "), "{siblings}");
        resp.expect(LOGINS).await;
    }
    connections[0].expect(WRITES).await;
}

#[tokio::test]
async fn the_backup_passes_verification() {
    verify_backup("backup-428aa42").await;
}
