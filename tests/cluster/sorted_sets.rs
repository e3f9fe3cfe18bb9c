//! Sorted sets and HyperLogLogs on real clusters: the upgrade gate, partitions, the Rust client, export and import.

use std::time::Duration;

use bytes::Bytes;
use tidewater::Client;
use tidewater::data::consistency::{Consistency, Level};
use tidewater::data::sorted::{Range, Selection};
use tidewater::data::types::Type;

use crate::common::{Cluster, Resp, WAIT_MAX, run_test, until};

const LONGEST: Duration = Duration::from_secs(180);

/// Waits for all nodes, and returns a client whose writes reach every owner.
async fn client_for_all(cluster: &Cluster) -> Client {
    cluster.until_all_see_each_other().await;
    cluster.until_founded().await;
    let all = Consistency { write: Level::All, ..Consistency::default() };
    cluster.client().await.with(all).within(Duration::from_secs(10))
}

/// Sends a command and returns its reply. A flat array is returned as `[a, b]`.
async fn ask(resp: &mut Resp, line: &str) -> String {
    let head = resp.line(line).await;
    let Some(count) = head.strip_prefix('*').and_then(|count| count.parse::<usize>().ok()) else { return head };
    let mut elements = Vec::new();
    for _ in 0..count {
        elements.push(resp.reply().await);
    }
    format!("[{}]", elements.join(", "))
}

/// Returns more members than a coordinator reads whole. Member `m7` has the score 7.
fn many() -> Vec<(String, f64)> {
    (0..400).map(|number| (format!("m{number}"), f64::from(number))).collect()
}

#[test]
fn both_sides_of_a_partition_merge() {
    run_test(LONGEST, async {
        let cluster = Cluster::start_small(3).await;
        let (mut one, mut two) = (cluster.resp(1).await, cluster.resp(2).await);
        until("the node answers", WAIT_MAX, async || one.line("EXISTS board").await == ":0").await;
        let client = client_for_all(&cluster).await;
        client.add_to_sorted_set("board", many()).await.expect("added");
        client.add_to_sorted_set("session", [("old", 1.0)]).await.expect("added");
        client.add_to_hyperloglog("seen", ["again"]).await.expect("added");
        assert_eq!(one.line("TW.WITH WRITE all -- EXPIRE session 1000").await, ":1");

        cluster.operate("faults cut n1 n2,n3 --for 120s").await.expect(0);
        cluster.until_connected(&[1]).await;
        cluster.until_connected(&[2, 3]).await;
        for (line, wanted) in [
            ("ZINCRBY board 500 m1", "501"),
            ("ZADD board 398 m398", ":0"),
            ("ZADD board 700 m2", ":0"),
            ("ZPOPMIN board", "[m0, 0]"),
            ("PFADD visitors a b", ":1"),
            ("PFADD seen again", ":0"),
        ] {
            assert_eq!(ask(&mut one, &format!("TW.WITH READ one WRITE one -- {line}")).await, wanted, "{line}");
        }
        for (line, wanted) in [
            ("ZINCRBY board 500 m1", "501"),
            ("ZREM board m398 m399", ":2"),
            ("ZADD board 600 m2", ":0"),
            ("ZPOPMIN board", "[m0, 0]"),
            ("PFADD visitors b c", ":1"),
            ("DEL session seen", ":2"),
        ] {
            assert_eq!(ask(&mut two, line).await, wanted, "{line}");
        }

        cluster.operate("faults heal").await.expect(0);
        cluster.until_all_see_each_other().await;
        // Whether or not n1 has learned of the deletion by now, the new member must not inherit the old expiry.
        assert_eq!(one.line("TW.WITH OWNERS yes -- ZADD session 2 new").await, ":1");
        cluster.until_in_sync(&client).await;
        for number in 1..=3 {
            let mut resp = cluster.resp(number).await;
            for (line, wanted) in [
                ("ZREVRANGE board 0 3 WITHSCORES", "[m1, 1001, m2, 600, m398, 398, m397, 397]"),
                ("ZCARD board", ":398"),
                ("PFCOUNT visitors", ":3"),
                ("PFCOUNT seen", ":1"),
                ("TTL session", ":-1"),
            ] {
                assert_eq!(ask(&mut resp, &format!("TW.WITH READ one -- {line}")).await, wanted, "n{number}: {line}");
            }
        }
    });
}

#[test]
fn the_client_writes_what_export_and_import_restore() {
    run_test(LONGEST, async {
        let cluster = Cluster::start(3).await;
        let client = client_for_all(&cluster).await;
        client.add_to_sorted_set("board", many()).await.expect("added");
        client.add_to_sorted_set("board", [(&b"\xff"[..], f64::INFINITY)]).await.expect("added");
        assert_eq!(client.increment_score("board", "m7", 1000.25).await.expect("incremented").value, 1007.25);
        assert_eq!(client.remove_from_sorted_set("board", ["m1", "nosuch"]).await.expect("removed").value, 1);
        let popped = client.remove_sorted_range("board", Selection::lowest(1)).await.expect("popped");
        assert_eq!(popped.value, [(Bytes::from("m0"), 0.0)]);
        assert!(client.add_to_sorted_set("board", [("a", f64::NAN)]).await.is_err());
        client.expire_at("board", Some(4_000_000_000_000)).await.expect("set");
        client.add_to_hyperloglog("visitors", (0..3_000).map(|number| format!("v{number}"))).await.expect("added");
        // Concurrent writes can leave a few rows of one type among many of another.
        client.add_to_sorted_set("mixed", many()).await.expect("added");
        client.mixing_kinds(true).hash_set("mixed", [("field", "value")]).await.expect("set");
        let sketch = client.hyperloglog("visitors").await.expect("read").value;

        cluster.operate("export --out all.ndjson --quiet").await.expect(0);
        for key in ["board", "visitors", "mixed"] {
            assert!(client.delete(key).await.expect("deleted").value);
        }
        cluster.operate("import all.ndjson").await.expect(0);

        assert_eq!(client.types("board").await.expect("read").value, [Type::SortedSet]);
        let top = client.sorted_range("board", Selection::highest(2)).await.expect("read").value;
        assert_eq!(top, [(Bytes::from_static(b"\xff"), f64::INFINITY), (Bytes::from("m7"), 1007.25)]);
        assert_eq!(client.sorted_count("board", Range::ALL).await.expect("read").value, 399);
        assert_eq!(client.rank("board", "m3", false).await.expect("read").value, Some((1, 3.0)));
        assert_eq!(client.scores("board", ["m1", "m2"]).await.expect("read").value, [None, Some(2.0)]);
        assert_eq!(client.deadline("board").await.expect("read").value, Some(Some(4_000_000_000_000)));
        assert_eq!(client.hyperloglog("visitors").await.expect("read").value, sketch);
        assert!(client.count_distinct("visitors").await.expect("read").value.abs_diff(3_000) < 75);
        assert_eq!(client.sorted_count("mixed", Range::ALL).await.expect("read").value, 400);
        assert_eq!(client.hash_get("mixed", ["field"]).await.expect("read").value, [Some(Bytes::from("value"))]);
    });
}
