//! The change feed through every interface, and through a flush, a layout change and a restore.

#[path = "../../examples/mirror.rs"]
mod mirror;

use std::collections::BTreeSet;

use serde_json::json;
use tidewater::client::Feed;
use tidewater::{Client, ErrorKind};

use crate::cluster::backup::{self, DIRECTORY, LONGEST};
use crate::cluster::http_api::client::Http;
use crate::common::{Cluster, WAIT_MAX, run_test, told, until, until_some, within};

async fn start() -> (Cluster, Client) {
    let cluster = Cluster::make_for_joiner(3).await.with("", "lanes = 2").with("layout", "partitions = 16");
    let cluster = cluster.with("feed", "retain = '1h'").with("consistency", "timeout = '20s'").started().await;
    cluster.until_founded().await;
    let client = cluster.client_in_sync(WAIT_MAX).await;
    (cluster, client)
}

/// Follows the feed until it has listed `count` different keys, without a reset.
async fn expect_keys(feed: &mut Feed, count: usize) {
    let mut keys = BTreeSet::new();
    until("the feed lists the keys", WAIT_MAX, async || {
        let Ok(page) = feed.next_page().await else { return false };
        assert!(page.resets.is_empty(), "{:?}", page.resets);
        keys.extend(page.keys);
        keys.len() == count
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_interface_lists_the_keys_that_its_user_may_read() {
    let (cluster, client) = start().await;
    within(3 * WAIT_MAX, mirror::run(&client)).await.unwrap();

    let (mut resp, http) = (cluster.resp(1).await, Http::new(&cluster, 2));
    let cursor = resp.flat("TW.CHANGES $ PREFIX app:").await.remove(0);
    assert_eq!(resp.line("TW.WITH WRITE all -- SET app:1 v").await, "+OK");
    assert_eq!(resp.flat(&format!("TW.CHANGES {cursor} PREFIX app: COUNT 10 BLOCK 20000")).await[1], "app:1");
    let page = http.get(&format!("/v1/changes?prefix=app:&block=20000&cursor={cursor}")).await.ok();
    assert_eq!((&page["keys"], &page["resets"]), (&json!(["app:1"]), &json!([])));
    let page = http.send("POST /v1/changes?db=1&shard=1&shards=2", r#"{"cursor": "0"}"#).await.ok();
    assert_eq!((&page["keys"], &page["resets"]), (&json!([]), &json!([{ "first": 8192, "last": 16383 }])));
    let line = "changes --all --once --prefix app: --cursor-file cursor";
    told(&cluster.operate(line).await.expect(0).out, &["reset 0 ", "key app:1"]);
    assert!(!cluster.operate(line).await.expect(0).out.contains("reset"));

    for (arguments, error) in [("x", "invalid cursor"), ("0 SHARD 2 2", "invalid shard"), ("0 COUNT", "syntax error")] {
        told(&resp.line(&format!("TW.CHANGES {arguments}")).await, &["-ERR", error]);
    }
    assert_eq!(http.get("/v1/changes?cursor=x").await.problem(), "422 ERR");
    assert_eq!(client.changes("x").next_page().await.unwrap_err().kind(), ErrorKind::InvalidInput);

    cluster.operate("user set app on >secret +@read ~app:*").await.expect(0);
    cluster.issue("app", "client").await;
    let app = cluster.connect_as("app").await.unwrap().within(WAIT_MAX);
    assert_eq!(app.changes("0").next_page().await.unwrap().keys, ["app:1"]);
    assert_eq!(http.login("app:secret").get("/v1/changes").await.ok()["keys"], json!(["app:1"]));
    assert_eq!(resp.line("AUTH app secret").await, "+OK");
    assert_eq!(resp.flat("TW.CHANGES 0").await[1..], ["app:1", ":0", ":16383", ":1"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cursor_outlives_a_join_and_a_crash() {
    let (mut cluster, client) = start().await;
    let cursor = client.changes("$").next_page().await.unwrap().cursor;
    for number in 0..50 {
        client.set(format!("k{number}"), "v").await.unwrap();
    }
    let joiner = cluster.start_joiner().await;
    let hash = cluster.plan(&format!("add {joiner}")).await;
    cluster.operate(&format!("layout apply {hash} --wait")).await.expect(0);
    expect_keys(&mut client.changes(cursor.clone()), 50).await;
    cluster.kill(1).await;
    expect_keys(&mut client.changes(cursor), 50).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plain_and_serial_keys_are_listed_when_written_and_when_flushed() {
    let (cluster, client) = start().await;
    let (mut resp, mut feed) = (cluster.resp(1).await, client.changes("$"));
    feed.next_page().await.unwrap();
    for flush in ["FLUSHDB", "FLUSHALL ASYNC"] {
        resp.run_all(&["SET plain v", "TW.WITH SERIAL yes -- SET serial v"]).await;
        expect_keys(&mut feed, 2).await;
        resp.run_all(&[flush]).await;
        expect_keys(&mut feed, 2).await;
    }
}

#[test]
fn a_restore_resets_every_range_and_keeps_the_notification_setting() {
    run_test(LONGEST, async {
        let mut cluster = backup::start(3, DIRECTORY).await;
        let (mut resp, client) = (cluster.resp(1).await, cluster.client().await.within(WAIT_MAX));
        resp.run_all(&["TW.CONSISTENCY TIMEOUT 20000", "CONFIG SET notify-keyspace-events Ex", "SET kept v"]).await;
        backup::create(&cluster).await;
        resp.run_all(&["SET lost v"]).await;
        let cursor = client.changes("$").next_page().await.unwrap().cursor;
        backup::destroy(&mut cluster).await;
        let client = backup::restore(&mut cluster).await;
        let page = until_some("one page covers all partitions", WAIT_MAX, async || {
            client.changes(cursor.clone()).next_page().await.ok().filter(|page| page.caught_up)
        })
        .await;
        assert!(page.resets.into_iter().flatten().eq(0..16_384));
        assert_eq!(page.keys, ["kept"]);
        assert_eq!(cluster.resp(2).await.flat("CONFIG GET notify-keyspace-events").await[1], "xE");
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiting_consumer_asks_no_partition_while_nothing_is_written() {
    let (cluster, client) = start().await;
    let mut feed = client.changes("$");
    feed.next_page().await.unwrap();
    for number in 0..50 {
        client.set(format!("k{number}"), "v").await.unwrap();
    }
    expect_keys(&mut feed, 50).await;
    let mut resp = cluster.resp(1).await;
    until("a wait asks no partition", WAIT_MAX, async || {
        let questions = cluster.total("feed_questions_total").await;
        let cursor = feed.next_page().await.unwrap().cursor;
        let reply = resp.flat(&format!("TW.CHANGES {cursor} BLOCK 1000")).await;
        reply == [cursor.as_str(), ":1"] && cluster.total("feed_questions_total").await == questions
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn crashes_of_all_nodes_add_only_the_names_of_incarnations_to_a_cursor() {
    let (mut cluster, _) = start().await;
    let mut first_bytes = None;
    for crashes in 0..3_usize {
        if crashes > 0 {
            for number in 1..=3 {
                cluster.kill(number).await;
            }
            cluster.start_all().await;
        }
        let client = cluster.client_in_sync(WAIT_MAX).await;
        for number in 1..=3 {
            let writes = (0..100).map(|key| format!("TW.WITH WRITE local-quorum -- SET k{key} v"));
            assert_eq!(cluster.resp(number).await.pipeline(writes).await, ["+OK"; 100]);
        }
        // Two equal cursors with a round of anti-entropy between them have all writes.
        let mut last = String::new();
        until("the cursor has its first size", WAIT_MAX, async || {
            tokio::time::sleep(std::time::Duration::from_secs(2)).await;
            let Ok(page) = client.changes("$").next_page().await else { return false };
            std::mem::replace(&mut last, page.cursor) == last
                && last.len() <= *first_bytes.get_or_insert(last.len()) + 3 * 12 * crashes
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn default_settings_keep_a_burst_for_a_consumer_that_lags() {
    const BURST: usize = 1_500;
    let cluster = Cluster::make(3).await.with("consistency", "timeout = '20s'").started().await;
    cluster.until_founded().await;
    let client = cluster.client_in_sync(WAIT_MAX).await;
    let mut feed = client.changes("$");
    feed.next_page().await.unwrap();
    let writes = (0..BURST).map(|key| format!("SET k{key} v"));
    assert_eq!(cluster.resp(1).await.pipeline(writes).await, ["+OK"; BURST]);
    // Replication needs no entry any more, so `status` counts none.
    cluster.until_logs_are_trimmed(&client, 3 * WAIT_MAX).await;
    assert!(cluster.total("log_retained_entries").await >= 3 * BURST as u64);
    expect_keys(&mut feed, BURST).await;
}
