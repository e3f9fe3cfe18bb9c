//! Lists through the Rust client, the command line, export and import.

use std::fs;

use bytes::Bytes;
use serde_json::json;
use tidewater::Client;
use tidewater::data::list::End::{Left, Right};

use crate::common::{Cluster, WAIT_MAX, until};

const EXPIRES_MS: u64 = 4_000_000_000_000;

async fn start() -> (Cluster, Client) {
    let cluster = Cluster::start(1).await;
    let client = cluster.client().await.within(WAIT_MAX);
    until("lists are allowed", WAIT_MAX, async || client.list_length("none").await.is_ok()).await;
    (cluster, client)
}

async fn elements(client: &Client, key: &str) -> Vec<Bytes> {
    client.list_range(key, 0, -1).await.unwrap().value
}

#[tokio::test]
async fn every_listing_keeps_an_entry_on_one_line() {
    let (cluster, _client) = start().await;
    for (write, read, listed) in [
        ("rpush list a\nb", "lrange list", "a\\nb\n"),
        ("sadd set a\nb", "smembers set", "a\\nb\n"),
        ("sadd set a\nb", "sismember set a\nb a\nb", "a\\nb: yes\n"),
        ("hset hash a\nb a\nb", "hgetall hash", "a\\nb  a\\nb\n"),
        ("hset hash c d", "hget hash a\nb c", "a\\nb  a\\nb\n"),
        ("zadd scores 1 a\nb", "zrange scores", "a\\nb  1\n"),
        ("siblings put cart a\nb", "siblings get cart", "a\\nb\ncontext "),
        ("put a\nb 1", "del a\nb none", "a\\nb: deleted\n"),
        ("put text a\nb", "explain text", "string a\\nb, by "),
    ] {
        cluster.operate(write).await.expect(0);
        let out = cluster.operate(read).await.expect(0).out;
        assert!(out.contains(listed) && !out.contains("a\nb"), "{read}: {out}");
    }
    assert_eq!(cluster.resp(1).await.line("XGROUP CREATE stream a\nb 0 MKSTREAM").await, "+OK");
    let out = cluster.operate("explain stream").await.expect(0).out;
    assert!(out.contains("a\\nb") && !out.contains("a\nb"), "{out}");
    for single_value in ["get text", "hget hash a\nb", "lindex list 0"] {
        assert_eq!(cluster.operate(single_value).await.expect(0).out, "a\nb\n", "{single_value}");
    }
}

#[tokio::test]
async fn the_client_and_the_command_line_change_one_list() {
    let (cluster, client) = start().await;
    assert_eq!(client.push_to_list("q", Right, ["c", "x", "d", "x", "e"]).await.unwrap().value, 5);
    assert_eq!(client.push_to_list("q", Left, ["b", "a"]).await.unwrap().value, 7);
    let first = client.list_page("q", Left, None, 2).await.unwrap().value;
    assert_eq!(client.pop_from_list("q", Left, 2).await.unwrap().value, first.elements);
    assert_eq!(client.list_page("q", Left, first.next, 2).await.unwrap().value.elements, ["c", "x"]);
    assert_eq!(client.remove_from_list("q", -1, "x").await.unwrap().value, 1);
    assert!(client.insert_into_list("q", Right, "x", "y").await.unwrap().value);
    assert!(!client.insert_into_list("q", Left, "none", "y").await.unwrap().value);
    assert_eq!(client.list_position("q", "y").await.unwrap().value, Some(2));
    client.trim_list("q", 1, -2).await.unwrap();
    client.set_list_element("q", -1, b"\xff").await.unwrap();
    assert!(client.set_list_element("q", 3, "z").await.is_err());
    let shown = cluster.operate("lrange q --output json").await.expect(0).json();
    assert_eq!(shown["value"], json!(["x", "y", {"base64": "/w=="}]));
    assert!(cluster.operate("explain q").await.expect(0).out.contains("element y with ID"));

    let pop = format!("lpop q --op-id {}", Client::new_op_id());
    for (line, code, out) in [
        ("lset q -1 two\nlines", 0, "written\n"),
        ("lpush q -5 --serial", 0, "written, 4 elements in the list\n"),
        (&pop, 0, "-5\n"),
        (&pop, 0, "-5\n"),
        ("rpop q 2", 0, "two\\nlines\ny\n"),
        ("lindex q -1", 0, "x\n"),
        ("lindex q 1", 4, ""),
        ("lpop q 0", 2, ""),
        ("lpop q --db 1", 4, ""),
        ("keys --type list", 0, "q\n"),
        ("keys --type hash", 0, ""),
    ] {
        assert_eq!(cluster.operate(line).await.expect(code).out, out, "{line}");
    }
}

#[tokio::test]
async fn an_exported_list_is_imported_in_order_and_never_twice() {
    let (cluster, client) = start().await;
    // These binary elements repeat, and fill more than one page.
    let long: Vec<Bytes> = (0..1_300_u32).map(|at| vec![(at % 251) as u8; 1_000].into()).collect();
    for chunk in long.chunks(500) {
        client.push_to_list("long", Right, chunk).await.unwrap();
    }
    client.expire_at("long", Some(EXPIRES_MS)).await.unwrap();
    // Concurrent writes can leave a few rows of one type among many of another.
    client.hash_set("mixed", (0..400).map(|at| (at.to_string(), "v"))).await.unwrap();
    client.mixing_kinds(true).push_to_list("mixed", Left, ["", "a", "a"]).await.unwrap();
    cluster.operate("export --out all.ndjson --quiet").await.expect(0);

    client.expire_at("long", None).await.unwrap();
    for _ in 0..2 {
        client.push_to_list("long", Left, ["later"]).await.unwrap();
        client.mixing_kinds(true).push_to_list("mixed", Right, ["later"]).await.unwrap();
        cluster.operate("import all.ndjson").await.expect(0);
        assert!(elements(&client, "long").await == long);
        assert_eq!(client.deadline("long").await.unwrap().value, Some(Some(EXPIRES_MS)));
        assert_eq!(elements(&client, "mixed").await, ["a", "a", ""]);
        assert_eq!(client.hash_all("mixed").await.unwrap().value.len(), 400);
    }

    let text = fs::read_to_string(cluster.path().join("all.ndjson")).unwrap();
    let lines: Vec<&str> = text.lines().filter(|line| line.contains(r#""long""#)).collect();
    for count in [1, lines.len()] {
        cluster.write("resumed.ndjson", lines[..count].join("\n"));
        cluster.operate("import resumed.ndjson --journal journal").await.expect(0);
    }
    cluster.write("swapped.ndjson", [lines[1], lines[0]].join("\n"));
    assert!(cluster.operate("import swapped.ndjson").await.expect(1).err.contains("list_offset 0 would remove"));
    assert!(elements(&client, "long").await == long);
}

#[tokio::test]
async fn overlapping_offsets_are_reported_at_every_run_and_the_corrected_file_resumes() {
    let (cluster, client) = start().await;
    let import = async |offset: u64| {
        let first = json!({"key": "q", "list": ["a", "b", "c"], "list_offset": 0});
        let second = json!({"key": "q", "list": ["d", "e"], "list_offset": offset});
        cluster.write("q.ndjson", format!("{first}\n{second}\n"));
        cluster.operate("import q.ndjson").await
    };
    for offset in [2, 2, 0] {
        let failed = import(offset).await.expect(1);
        assert!(failed.err.contains(&format!("q.ndjson:2: list_offset {offset} overlaps")), "{failed:?}");
        assert_eq!(elements(&client, "q").await, ["a", "b", "c"]);
    }
    for _ in 0..2 {
        import(3).await.expect(0);
        assert_eq!(elements(&client, "q").await, ["a", "b", "c", "d", "e"]);
    }
}

#[tokio::test]
async fn records_without_an_offset_append_once_and_bad_records_change_nothing() {
    let (cluster, client) = start().await;
    client.push_to_list("q", Right, ["old"]).await.unwrap();
    client.set("text", "kept").await.unwrap();
    let records = [
        (json!({"key": "q", "list": ["a", 1], "list_offset": null}), ""),
        (json!({"key": "q", "list": ["a", 1], "list_offset": null}), ""),
        (json!({"key": "q", "list": "a", "list_offset": 0}), "list: use a list"),
        (json!({"key": "q", "list": ["a"], "list_offset": u64::MAX}), "list_offset: use a whole number"),
        (json!({"key": "q", "string": "a", "list_offset": 0}), "list_offset: the record has no list"),
        (json!({"key": "text", "list": ["a"], "list_offset": 0.0}), "the wrong kind of value"),
    ];
    let lines = records.each_ref().map(|(record, _)| record.to_string());
    cluster.write("some.ndjson", lines.join("\n"));
    let failed = cluster.operate("import some.ndjson").await.expect(1);
    assert!(records.iter().all(|(_, cause)| failed.err.contains(cause)), "{failed:?}");
    cluster.write("some.ndjson", lines[..2].join("\n"));
    for _ in 0..2 {
        cluster.operate("import some.ndjson").await.expect(0);
    }
    assert_eq!(elements(&client, "q").await, ["old", "a", "1", "a", "1"]);
    assert_eq!(client.get("text").await.unwrap().value.unwrap(), "kept");
}
