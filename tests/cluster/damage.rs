//! A node that has found corruption replaces the damaged partitions. If it cannot, it stays stopped across restarts.

use std::fs;

use tidewater::data::id::mix64;

use crate::cluster::backup::files_in;
use crate::common::{Cluster, WAIT_MAX, until};

const KEYS: u64 = 200;

/// Returns about 1 KiB of text that compresses poorly, so that the values fill most of a table file.
fn value(key: u64) -> String {
    (0..64).map(|word| format!("{:016x}", mix64(key << 32 | word))).collect()
}

/// Flips one bit of `part` in each of a stopped node's files with this extension.
pub fn flip_bit(cluster: &Cluster, number: u16, extension: &str, part: &[u8]) {
    let mut flipped = 0;
    let files = files_in(&cluster.node(number).store.join("store"));
    for path in files.iter().filter(|path| path.extension().is_some_and(|found| found == extension)) {
        let mut bytes = fs::read(path).unwrap();
        if let Some(at) = bytes.windows(part.len()).position(|window| window == part) {
            bytes[at] ^= 1;
            fs::write(path, bytes).unwrap();
            flipped += 1;
        }
    }
    assert!(flipped > 0, "a clean shutdown writes the value to a file");
}

#[tokio::test]
async fn a_corrupt_only_copy_stays_stopped_until_its_marker_is_deleted() {
    let mut cluster = Cluster::start(1).await;
    let mut resp = cluster.resp(1).await;
    // One hash, so that the rows are many but the log and the metadata stay small.
    for key in 0..KEYS {
        assert_eq!(resp.line(&format!("HSET hash {key} {}", value(key))).await, ":1");
    }
    cluster.stop(1).await;

    // The largest table holds the rows, which a node does not read at startup.
    let store = cluster.node(1).store.join("store");
    let files = fs::read_dir(&store).unwrap().map(|file| file.unwrap().path());
    let tables = files.filter(|path| path.extension().is_some_and(|extension| extension == "sst"));
    let table = tables.max_by_key(|path| fs::metadata(path).unwrap().len()).expect("a clean shutdown writes tables");
    let intact = fs::read(&table).unwrap();
    let mut damaged = intact.clone();
    damaged[intact.len() / 2] ^= 0xff;
    fs::write(&table, damaged).unwrap();

    cluster.restart(1).await;
    let reply = cluster.resp(1).await.line("HLEN hash").await;
    assert!(reply.starts_with("-STOREFAILED") && reply.contains("damaged data"), "{reply}");
    let marker = store.join("DAMAGED");
    until("the damage is recorded", WAIT_MAX, async || fs::metadata(&marker).is_ok_and(|file| file.len() > 0)).await;

    // With the table repaired, only the marker can keep the node stopped.
    cluster.kill(1).await;
    fs::write(&table, intact).unwrap();
    for _ in 0..2 {
        cluster.restart(1).await;
        let (code, body) = cluster.page(1, "/health").await;
        assert!(code == 503 && body.contains("an earlier run found damaged data"), "{code} {body}");
        assert!(body.contains("DAMAGED") && body.contains("checksum"), "{body}");
        let reply = cluster.resp(1).await.line("SET other value").await;
        assert!(reply.starts_with("-STOREFAILED"), "{reply}");
        cluster.stop(1).await;
    }

    fs::remove_file(&marker).unwrap();
    cluster.restart(1).await;
    assert_eq!(cluster.page(1, "/health").await.0, 200);
    assert_eq!(cluster.resp(1).await.line("HLEN hash").await, format!(":{KEYS}"));
}

mod repairs {
    use std::time::Duration;

    use super::*;
    use crate::cluster::backup::noise;
    use crate::cluster::observability::start_with;
    use crate::common::{run_test, told};

    const LONGEST: Duration = Duration::from_secs(240);

    /// Starts three nodes, and writes `KEYS` values of `bytes` bytes.
    async fn start(bytes: usize) -> Cluster {
        let cluster = start_with(3, "").await;
        let client = cluster.client().await.within(WAIT_MAX);
        for key in 0..KEYS {
            client.set(format!("photo:{key}"), noise(key, bytes)).await.expect("all nodes are up");
        }
        cluster.until_in_sync(&client).await;
        cluster
    }

    async fn damage(cluster: &mut Cluster, number: u16, extension: &str, key: u64) {
        cluster.stop(number).await;
        flip_bit(cluster, number, extension, &noise(key, 532)[500..]);
        cluster.restart(number).await;
    }

    /// Makes a node read its own copy of a value.
    async fn read_at(cluster: &Cluster, number: u16, key: u64) {
        let reply = cluster.resp(number).await.line(&format!("TW.WITH READ all -- STRLEN photo:{key}")).await;
        assert_ne!(reply, ":0", "damage is never read as a missing value");
    }

    async fn assert_whole(cluster: &Cluster, bytes: usize) {
        cluster.operate("status --wait in-sync --timeout 90s").await.expect(0);
        let client = cluster.client().await.within(WAIT_MAX);
        for key in 0..KEYS {
            let value = client.get(format!("photo:{key}")).await.expect("all nodes are up").value;
            assert!(value.is_some_and(|value| value == noise(key, bytes)), "photo:{key}");
        }
        cluster.operate("scrub --wait 90s").await.expect(0);
    }

    #[test]
    fn a_bad_bit_on_each_of_two_nodes_costs_each_one_partition() {
        run_test(LONGEST, async {
            let mut cluster = start(10_000).await;
            let pids = |cluster: &Cluster| [cluster.pid(1), cluster.pid(2)];
            damage(&mut cluster, 1, "blob", 11).await;
            damage(&mut cluster, 2, "blob", 12).await;
            let before = pids(&cluster);
            for number in [1, 2] {
                read_at(&cluster, number, 10 + u64::from(number)).await;
            }
            for number in [1, 2] {
                cluster.until_logged(number, "repaired the store").await;
            }
            assert_whole(&cluster, 10_000).await;
            assert_eq!((cluster.total("partitions_repaired").await, pids(&cluster)), (2, before));
            told(&cluster.operate("doctor --read-only").await.out, &["n1 deleted 1 damaged partition"]);
        });
    }

    #[test]
    fn a_damaged_table_is_replaced_without_the_loss_of_other_partitions() {
        run_test(LONGEST, async {
            let mut cluster = start(1_000).await;
            damage(&mut cluster, 1, "sst", 7).await;
            cluster.stop(1).await;
            // A compaction leaves this marker when it meets the block.
            let marker = cluster.node(1).store.join("store/DAMAGED");
            fs::write(&marker, "damaged data while compacting\nfound by: engine\n").unwrap();
            cluster.restart(1).await;
            told(&cluster.log(1), &["copying the readable partitions", "repaired the store"]);
            assert!((1..8).contains(&cluster.metric(1, "partitions_repaired").await) && !marker.exists());
            assert_whole(&cluster, 1_000).await;
        });
    }

    #[test]
    fn a_node_keeps_its_damaged_copy_until_another_node_has_a_sound_one() {
        run_test(LONGEST, async {
            let mut cluster = start(10_000).await;
            damage(&mut cluster, 1, "blob", 11).await;
            cluster.stop(2).await;
            cluster.stop(3).await;
            let reply = cluster.resp(1).await.line("TW.WITH READ one -- STRLEN photo:11").await;
            assert!(reply.starts_with("-STOREFAILED"), "{reply}");
            cluster.until_logged(1, "no other node has confirmed a sound copy").await;
            cluster.restart(2).await;
            cluster.restart(3).await;
            until("n1 is repaired", 3 * WAIT_MAX, async || cluster.log(1).contains("repaired the store")).await;
            assert_whole(&cluster, 10_000).await;
        });
    }
}
