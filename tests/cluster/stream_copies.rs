//! Streams and their groups through key commands, export, import, backups, policies and layout changes.

use std::fs;

use serde_json::json;

use crate::cluster::backup::{self, DIRECTORY, LONGEST};
use crate::cluster::http_api::client::Http;
use crate::cluster::levels;
use crate::common::{Cluster, Resp, WAIT_MAX, run_test, told};

async fn connect(cluster: &Cluster, number: u16) -> Resp {
    let mut resp = cluster.resp(number).await;
    resp.run_all(&["TW.CONSISTENCY TIMEOUT 20000"]).await;
    resp
}

async fn run_all(resp: &mut Resp, key: &str, lines: &[&str]) -> Vec<String> {
    let mut replies = Vec::new();
    for line in lines {
        let reply = resp.flat(&line.replace("%k", key)).await;
        assert!(!reply.iter().any(|item| item.starts_with('-')), "{line}: {reply:?}");
        replies.extend(reply);
    }
    replies
}

/// Writes a stream whose entries and pending entries each fill more than one page. The group `g` has yet to deliver 299-0.
pub async fn fill(resp: &mut Resp, key: &str) {
    let value = "v".repeat(4_000);
    let ids = resp.pipeline((1..=300).map(|ms| format!("XADD {key} {ms}-0 f {value} f {ms}"))).await;
    assert_eq!(ids, Vec::from_iter((1..=300).map(|ms| format!("{ms}-0"))));
    let lines = [
        "XGROUP CREATE %k g 0",
        "XGROUP CREATE %k unread 0",
        "XGROUP CREATECONSUMER %k g idle",
        "XREADGROUP GROUP g ada COUNT 298 STREAMS %k >",
        "XACK %k g 1-0",
        "XCLAIM %k g bob 0 2-0 RETRYCOUNT 7 JUSTID",
        "XDEL %k 3-0 300-0",
    ];
    run_all(resp, key, &lines).await;
}

/// Requires the stream of [`fill`], and delivers its last entry.
pub async fn check(resp: &mut Resp, key: &str) {
    let value = "v".repeat(4_000);
    let entries = (1..300).filter(|ms| *ms != 3).map(|ms| format!("{ms}-0 f {value} f {ms}"));
    assert!(run_all(resp, key, &["XRANGE %k - +"]).await.join(" ") == Vec::from_iter(entries).join(" "), "{key}");
    let lines = ["TYPE %k", "XINFO STREAM %k", "XPENDING %k g", "XINFO CONSUMERS %k g", "XINFO GROUPS %k"];
    told(
        &run_all(resp, key, &lines).await.join(" "),
        &[
            "+stream length :298",
            "last-generated-id 300-0 max-deleted-entry-id 300-0 entries-added :300",
            ":297 2-0 298-0 ada 296 bob 1",
            "name idle pending :0",
            "name unread consumers :0 pending :0 last-delivered-id 0-0",
        ],
    );
    assert_eq!(run_all(resp, key, &["XPENDING %k g - + 1"]).await[3], ":7");
    let new = run_all(resp, key, &["XREADGROUP GROUP g eve STREAMS %k >"]).await;
    assert_eq!((new.len(), new[1].as_str()), (6, "299-0"));
}

#[test]
fn key_commands_keep_entries_groups_and_the_ttl() {
    run_test(LONGEST, async {
        let (cluster, _) = levels::start().await;
        cluster.operate("policy add --prefix {serial} --serial").await.expect(0);
        let mut resp = connect(&cluster, 1).await;
        for key in ["plain", "{serial}"] {
            fill(&mut resp, key).await;
            for (line, expected) in [
                ("EXPIREAT %k 4000000000", ":1"),
                ("XADD %k:copy 900-0 old entry", "900-0"),
                ("COPY %k %k:copy", ":0"),
                ("COPY %k %k:copy REPLACE", ":1"),
                ("RENAME %k %k:new", "+OK"),
                ("EXISTS %k", ":0"),
                ("EXPIRETIME %k:new", ":4000000000"),
                ("OBJECT ENCODING %k:new", "stream"),
                ("XADD %k MAXLEN 0 5-0 f v", "5-0"),
                ("TTL %k", ":-1"),
            ] {
                assert_eq!(resp.line(&line.replace("%k", key)).await, expected, "{key}: {line}");
            }
            check(&mut resp, &format!("{key}:copy")).await;
            check(&mut resp, &format!("{key}:new")).await;
        }
        let lines = ["MOVE %k 1", "EXISTS %k", "SELECT 1", "XLEN %k", "XADD %k 5-* f v", "HSET hash f v"];
        assert_eq!(run_all(&mut resp, "plain", &lines).await, [":1", ":0", "+OK", ":0", "5-1", ":1"]);
        assert_eq!(resp.flat("SCAN 0 TYPE stream COUNT 1000").await[1..], ["plain"]);
    });
}

#[test]
fn an_import_replaces_a_stream_and_never_repeats_an_entry() {
    run_test(LONGEST, async {
        let cluster = backup::start(1, DIRECTORY).await;
        let mut resp = connect(&cluster, 1).await;
        fill(&mut resp, "s").await;
        resp.run_all(&["EXPIREAT s 4000000000", "XADD mixed 1-0 f v", "XGROUP CREATE empty g $ MKSTREAM"]).await;
        let client = cluster.client().await.within(WAIT_MAX).mixing_kinds(true);
        client.hash_set("mixed", (0..400).map(|at| (at.to_string(), "v"))).await.unwrap();
        client.add_to_set("empty", ["member"]).await.unwrap();
        cluster.operate("export --out all.ndjson --quiet").await.expect(0);
        for change in ["XADD mixed * later 1", "DEL mixed"] {
            resp.run_all(&["PERSIST s", "XADD s * later 1", change, "DEL empty"]).await;
            cluster.operate("import all.ndjson").await.expect(0);
            check(&mut resp, "s").await;
            let replies = resp.pipeline(["EXPIRETIME s", "XLEN mixed", "XGROUP DESTROY empty g"]).await;
            assert_eq!(replies, [":4000000000", ":1", ":1"]);
            assert_eq!(client.hash_all("mixed").await.unwrap().value.len(), 400);
        }

        let text = fs::read_to_string(cluster.path().join("all.ndjson")).unwrap();
        let mut lines: Vec<&str> = text.lines().filter(|line| line.contains(r#""key":"s""#)).collect();
        for count in [2, lines.len()] {
            cluster.write("resumed.ndjson", lines[..count].join("\n"));
            cluster.operate("import resumed.ndjson --journal journal").await.expect(0);
        }
        check(&mut resp, "s").await;
        lines.rotate_left(1);
        cluster.write("late.ndjson", lines.join("\n"));
        cluster.operate("import late.ndjson").await.fails(1, &["last_id would remove"]);
        assert_eq!(resp.line("XREADGROUP GROUP g eve STREAMS s >").await, "*-1");

        resp.run_all(&["SET text kept"]).await;
        cluster.write("wrong.ndjson", json!({"key": "text", "stream": {"last_id": "1-0"}}).to_string());
        cluster.operate("import wrong.ndjson").await.fails(1, &["the wrong kind of value"]);
        assert_eq!(resp.line("GET text").await, "kept");
    });
}

#[test]
fn listings_and_the_inspector_show_a_stream() {
    run_test(LONGEST, async {
        let cluster = backup::start(1, DIRECTORY).await;
        let lines =
            ["XADD %k 1-0 item tea", "XGROUP CREATE %k g 0", "XREADGROUP GROUP g ada STREAMS %k >", "HSET h f v"];
        run_all(&mut connect(&cluster, 1).await, "s", &lines).await;
        assert_eq!(cluster.operate("keys --type stream").await.expect(0).out, "s\n");
        let explained = cluster.operate("explain s").await.expect(0).out;
        told(&explained, &["entry 1-0 = item tea", "group g", "pending g 1-0 = ada", "consumer g ada"]);
        let http = Http::new(&cluster, 1);
        let listed = http.get("/v1/keys?type=stream&timeout=60s").await.ok();
        assert_eq!(listed["keys"], json!([{"key": "s", "type": "stream"}]));
        let replica = http.get("/v1/replica/s").await.ok();
        let entry = json!({"kind": "entry", "name": "1-0", "value": "item tea", "shortened": false});
        assert!(replica["entries"].as_array().unwrap().contains(&entry), "{replica}");
        assert_eq!(http.get("/v1/hashes/s").await.problem(), "409 WRONGTYPE");
        assert_eq!(http.send("DELETE /v1/kv/s", "").await.ok()["existed"], true);
    });
}

/// Requires that the group `g` of the stream `s` delivers a new entry, and no other.
async fn check_new_entry(resp: &mut Resp) {
    let id = resp.line("XADD s * f v").await;
    assert_eq!(resp.flat("XREADGROUP GROUP g eve STREAMS s >").await, ["s", id.as_str(), "f", "v"]);
}

#[test]
fn a_restored_group_continues_where_the_backup_left_it() {
    run_test(LONGEST, async {
        let mut cluster = backup::start(3, DIRECTORY).await;
        let mut resp = connect(&cluster, 1).await;
        fill(&mut resp, "s").await;
        backup::create(&cluster).await;
        check(&mut resp, "s").await;
        backup::destroy(&mut cluster).await;
        backup::restore(&mut cluster).await;
        let mut resp = connect(&cluster, 2).await;
        check(&mut resp, "s").await;
        check_new_entry(&mut resp).await;
    });
}

#[test]
fn a_group_continues_on_a_new_owner() {
    run_test(LONGEST, async {
        let mut cluster = Cluster::start_resizable(1, false).await;
        cluster.until_founded().await;
        fill(&mut connect(&cluster, 1).await, "s").await;
        let joiner = cluster.start_joiner().await;
        let add = cluster.plan(&format!("add {joiner}")).await;
        let replace = cluster.plan(&format!("remove n1 --plan {add}")).await;
        cluster.operate(&format!("layout apply {replace} --yes --wait")).await.expect(0);
        cluster.stop(1).await;
        let mut resp = connect(&cluster, 2).await;
        check(&mut resp, "s").await;
        check_new_entry(&mut resp).await;
    });
}
