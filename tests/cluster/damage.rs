//! A node that has found corruption stays stopped across restarts, until an operator acts.

use std::fs;

use tidewater::data::id::mix64;

use crate::common::{Cluster, WAIT_MAX, until};

const KEYS: u64 = 200;

/// Returns about 1 KiB of text that compresses poorly, so that the values fill most of a table file.
fn value(key: u64) -> String {
    (0..64).map(|word| format!("{:016x}", mix64(key << 32 | word))).collect()
}

#[tokio::test]
async fn a_corrupt_store_stays_stopped_until_its_marker_is_deleted() {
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
