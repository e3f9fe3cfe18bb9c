//! Reads, writes, retries, limits and outages.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::io::AsyncReadExt;

use super::client::Http;
use crate::common::{Cluster, WAIT_MAX, until};

async fn one_node() -> (Cluster, Http) {
    let cluster = Cluster::make(1).await.with("consistency", "timeout = '20s'").started().await;
    let http = Http::new(&cluster, 1);
    (cluster, http)
}

async fn answers(cluster: &Cluster, code: &str) -> u64 {
    let (_, status) = cluster.page(1, "/status").await;
    serde_json::from_str::<Value>(&status).expect("JSON")["requests"]["answers"][code].as_u64().expect("a count")
}

#[tokio::test]
async fn any_bytes_are_the_same_over_http_and_resp() {
    let (cluster, http) = one_node().await;
    let value: Vec<u8> = (0..=255).collect();
    http.send("PUT /v1/kv/a/../%ff%00+%2F", &value).await.ok();
    let read = http.get("/v1/kv/a%2F..%2F%FF%00%2B/").await;
    assert_eq!((read.status, &read.body), (200, &value));
    assert_eq!(read.headers["content-type"], "application/octet-stream");
    assert_eq!(read.headers["tidewater-acks"], "n1");
    let mut resp = cluster.resp(1).await;
    assert_eq!(resp.ask(&[b"STRLEN", b"a/../\xff\0+/"]).await, ":256");
    http.send("PUT /v1/kv/brief?ttl=1h", "").await.ok();
    assert!(resp.line("TTL brief").await.starts_with(":3"));
    assert_eq!(http.get("/v1/kv/brief").await.status, 200, "an empty value is not a missing one");
    assert_eq!(http.send("POST /v1/counters/n", "\u{feff}{\"by\":\r\n\"0.1\"}").await.ok()["text"], "0.1");
    assert_eq!(resp.line("INCRBYFLOAT n 0.2").await, "0.3");
    assert_eq!(http.get("/v1/counters/n").await.ok()["value"], 0.3);
}

#[tokio::test]
async fn a_request_that_would_be_misread_is_refused_and_counted() {
    let (cluster, http) = one_node().await;
    http.send("PUT /v1/kv/k", "kept").await.ok();
    let uuid_v4 = "3f2b8c1e-5d4a-4b6f-9a7e-2c1d0e9f8a7b";
    let cases = [
        (http.with("if-match", "\"x\""), "PUT /v1/kv/k", "lost", "400 ERR", "if-match"),
        (http.with("if-none-match", "*"), "PUT /v1/kv/k", "lost", "400 ERR", "if-none-match"),
        (http.with("content-encoding", "gzip"), "PUT /v1/kv/k", "lost", "415 ERR", "content-encoding"),
        (http.with("idempotency-key", uuid_v4), "PUT /v1/kv/k", "lost", "400 ERR", "version 7 UUID"),
        (http.with("content-length", "9000000"), "PUT /v1/kv/k", "", "413 ERR", "limits.value_size_max"),
        (http.clone(), "PUT /v1/kv/k?wirte=all", "lost", "400 ERR", "wirte"),
        (http.clone(), "PUT /v1/kv/k?write=two", "lost", "422 ERR", "out of range"),
        (http.clone(), "PUT /v1/kv/k?timeout=61s", "lost", "422 ERR", "at most 60s"),
        (http.clone(), "PUT /v1/kv/k?via=n9", "lost", "422 ERR", "not a member"),
        (http.clone(), "POST /v1/sets/k", r#"{"add": [1]}"#, "400 ERR", "a string or"),
        (http.clone(), "POST /v1/batch", r#"{"operations": [{"op": "drop"}]}"#, "400 ERR", "drop"),
    ];
    for (http, line, body, expected, cause) in &cases {
        let answer = http.send(line, body).await;
        assert_eq!(
            (answer.problem().as_str(), &answer.json()["outcome"]),
            (*expected, &json!("not-applied")),
            "{line}"
        );
        assert!(answer.text().contains(cause), "{}", answer.text());
    }
    assert_eq!(answers(&cluster, "ERR").await, cases.len() as u64);
    let metrics = http.get("/metrics").await.text();
    let is_refusal = |line: &str| line.contains("PUT /v1/kv/{key}") && line.contains("\"ERR\"");
    assert!(metrics.lines().any(is_refusal), "{metrics}");
    let expired = http.idempotent(86_400_000).send("PUT /v1/kv/k", "lost").await;
    assert_eq!((expired.problem().as_str(), &expired.json()["outcome"]), ("422 OPIDEXPIRED", &json!("unknown")));
    assert_eq!(answers(&cluster, "OPIDEXPIRED").await, 1);
    // This context would make the write an internal operation.
    let reserved = http.send("PUT /v1/siblings/s", r#"{"value": "", "context": "ff7477780200"}"#).await;
    assert_eq!(reserved.problem(), "422 BADCONTEXT");
    assert_eq!(http.get("/v1/nothing").await.problem(), "404 NOROUTE");
    assert_eq!(http.send("PATCH /v1/kv/k", "").await.problem(), "405 ERR");
    assert_eq!(http.get("/v1/kv/k").await.text(), "kept");
}

#[tokio::test]
async fn a_retried_batch_keeps_the_order_of_its_writes() {
    let (_cluster, http) = one_node().await;
    http.send("PUT /v1/kv/k", "not a set").await.ok();
    let batch = json!([
        { "op": "set_add", "key": "k", "members": ["first"] },
        { "op": "put", "key": "k", "value": "last" },
        { "op": "increment", "key": "n", "by": 1 },
        { "op": "increment", "key": "n", "by": 1 },
    ]);
    let retrying = http.idempotent(0);
    let first = retrying.batch(batch.clone()).await;
    assert_eq!((&first[0]["error"]["code"], &first[1]["error"]["code"]), (&json!("WRONGTYPE"), &json!("SKIPPED")));
    assert_eq!(http.get("/v1/kv/k").await.text(), "not a set");
    http.send("DELETE /v1/kv/k", "").await.ok();
    for _ in 0..2 {
        let retry = retrying.batch(batch.clone()).await;
        assert!(retry.iter().all(|result| result["ok"].is_object()), "{retry:?}");
        assert_eq!(http.get("/v1/kv/k").await.text(), "last");
        assert_eq!(http.get("/v1/kv/n").await.text(), "2");
    }
}

#[tokio::test]
async fn unread_responses_are_bounded_and_small_requests_still_run() {
    let (_cluster, http) = one_node().await;
    http.send("PUT /v1/kv/large", vec![b'x'; 4 << 20]).await.ok();
    let reads = vec![json!({ "op": "get", "key": "large" }); 1_000];
    let results = http.batch(reads).await;
    assert_eq!(results.iter().filter(|result| result["ok"].is_object()).count(), 4);
    assert_eq!(results[4]["error"]["status"], 413);

    // Each of these responses is larger than the socket buffers, and its client reads only the first byte.
    let reads = json!({ "operations": vec![json!({ "op": "get", "key": "large" }); 4] }).to_string();
    let mut unread = Vec::new();
    let refusal = loop {
        let answer = http.get("/v1/kv/large").await;
        if answer.status != 200 {
            break answer;
        }
        assert!(unread.len() < 8, "the budget is 64 MiB");
        let mut stream = http.start("POST /v1/batch?timeout=60s", &reads).await;
        stream.read_u8().await.expect("a response");
        unread.push(stream);
    };
    assert_eq!((refusal.problem().as_str(), refusal.headers["retry-after"].as_str()), ("503 OVERLOADED", "1"));
    http.send("PUT /v1/kv/small", "value").await.ok();
    drop(unread);
    until("the memory is free", WAIT_MAX, async || http.get("/v1/kv/large").await.status == 200).await;
}

#[tokio::test]
async fn probes_are_served_while_the_api_has_too_many_connections() {
    let (_cluster, http) = one_node().await;
    let persistent = http.with("connection", "keep-alive");
    let (mut streams, mut refusal) = (Vec::new(), None);
    // Together these are more than the port accepts. The node may close idle ones meanwhile on a slow machine.
    while streams.len() < 300 || refusal.is_none() {
        assert!(streams.len() < 600, "the API never refused a connection");
        let mut stream = persistent.start("GET /v1/flags/k", "").await;
        let mut status = [0; 12];
        stream.read_exact(&mut status).await.expect("a response");
        if status.ends_with(b"503") {
            let mut rest = String::new();
            stream.read_to_string(&mut rest).await.expect("the node closes the connection");
            refusal = Some(rest);
        }
        streams.push(stream);
    }
    let refusal = refusal.expect("the loop ends after a refusal");
    assert!(
        ["connection: close", "retry-after: 1", "OVERLOADED"].iter().all(|part| refusal.contains(part)),
        "{refusal}"
    );
    for path in ["/live", "/ready", "/metrics"] {
        assert_eq!(http.get(path).await.status, 200, "{path}");
    }
    drop(streams);
    until("the API has a free connection", WAIT_MAX, async || http.get("/v1/flags/k").await.status == 200).await;
}

/// Follows `next` from the first page of `path`, and returns the entries of the list `field`.
async fn all_pages(http: &Http, path: &str, field: &str) -> Vec<Value> {
    let (mut entries, mut cursor) = (Vec::new(), String::new());
    loop {
        let page = http.get(&format!("{path}{cursor}")).await.ok();
        let found = page[field].as_array().expect("a list");
        assert!(found.len() <= 7, "{page}");
        entries.extend(found.iter().cloned());
        match page["next"].as_str() {
            Some(next) => cursor = format!("&cursor={next}"),
            None => return entries,
        }
    }
}

#[tokio::test]
async fn pages_list_every_key_and_member_once() {
    let cluster = Cluster::make(1).await.with("consistency", "timeout = '20s'").started().await;
    cluster.until_founded().await;
    let http = Http::new(&cluster, 1);
    // The keys with a hash tag share a partition, which therefore takes several pages.
    let keys: BTreeSet<String> = (0..30).flat_map(|at| [format!("key{at}"), format!("{{tag}}{at}")]).collect();
    http.batch(keys.iter().map(|key| json!({ "op": "put", "key": key, "value": "" })).collect::<Vec<_>>()).await;
    http.send("POST /v1/sets/set", json!({ "add": keys }).to_string()).await.ok();
    http.send("PUT /v1/kv/other?db=3", "3").await.ok();

    let sorted = |entries: Vec<Value>| {
        let name = |entry: &Value| entry.get("key").unwrap_or(entry).as_str().expect("text").to_owned();
        let mut names: Vec<String> = entries.iter().map(name).collect();
        names.sort();
        names
    };
    let expected = Vec::from_iter(keys);
    assert_eq!(sorted(all_pages(&http, "/v1/keys?limit=7&type=string", "keys").await), expected);
    assert_eq!(sorted(all_pages(&http, "/v1/sets/set?limit=7", "members").await), expected);
    assert_eq!(sorted(all_pages(&http, "/v1/keys?limit=7&match=s*", "keys").await), ["set"]);
    assert_eq!(sorted(all_pages(&http, "/v1/keys?limit=7&db=3", "keys").await), ["other"]);
    assert_eq!(http.get("/v1/kv/other").await.problem(), "404 NOKEY");
    assert_eq!(http.get("/v1/kv/other?db=3").await.text(), "3");
}

#[tokio::test]
async fn sorted_sets_are_read_by_score_and_listed_with_their_type() {
    let (cluster, http) = one_node().await;
    cluster.until_founded().await;
    let scored = |member: &str, score: Value| json!({ "member": member, "score": score });
    let members = [scored("a", json!(1)), scored("b", json!(2.5)), scored("c", json!("inf")), scored("d", json!(3))];
    let change = async |body: Value| http.send("POST /v1/sorted-sets/z", body.to_string()).await.ok();
    assert_eq!(change(json!({ "add": members })).await["changed"], 4);
    assert_eq!(change(json!({ "remove": ["d", "e"] })).await["changed"], 1);
    assert_eq!(change(json!({ "increment": { "member": "a", "by": 0.5 } })).await["score"], 1.5);
    assert_eq!(cluster.resp(1).await.line("ZSCORE z a").await, "1.5");
    let read = async |query| http.get(&format!("/v1/sorted-sets/z?{query}")).await.ok()["ranking"].clone();
    assert_eq!(read("min=2").await, json!(members[1..3]));
    assert_eq!(read("reverse=yes&offset=1&limit=1").await, json!(members[1..2]));
    assert_eq!(http.get("/v1/hashes/z").await.problem(), "409 WRONGTYPE");
    let first = http.get("/v1/replica/z").await.ok()["entries"][0].clone();
    assert_eq!(first, json!({ "kind": "score", "name": "a", "value": "1.5", "shortened": false }));

    http.send("POST /v1/hashes/h", r#"{"increment": {"field": "f", "by": 1}}"#).await.ok();
    for (key, kind) in [("z", "zset"), ("h", "hash")] {
        let listed = all_pages(&http, &format!("/v1/keys?type={kind}"), "keys").await;
        assert_eq!(listed, [json!({ "key": key, "type": kind })]);
    }
}

#[tokio::test]
async fn a_write_that_its_client_abandoned_during_a_stall_is_not_applied() {
    let (cluster, http) = one_node().await;
    http.send("PUT /v1/kv/k", "acknowledged").await.ok();
    cluster.pause(1);
    drop(http.start("PUT /v1/kv/k", "late").await);
    // hyper does not notice the end of the stream while it holds the start of another request.
    drop(http.with("content-length", "4").with("connection", "keep-alive").start("PUT /v1/kv/k", "lateGET /").await);
    let mut waiting = http.start("PUT /v1/kv/patient", "applied").await;
    tokio::time::sleep(Duration::from_millis(1_200)).await;
    cluster.resume(1);
    let mut response = String::new();
    waiting.read_to_string(&mut response).await.expect("a response");
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    until("the late write is refused", WAIT_MAX, async || answers(&cluster, "OVERLOADED").await > 0).await;
    assert_eq!(http.get("/v1/kv/k").await.text(), "acknowledged");
}

#[tokio::test]
async fn one_node_shows_and_reaches_both_sides_of_a_partition() {
    let mut cluster = Cluster::start_with_faults(3).await;
    cluster.until_all_see_each_other().await;
    let http = Http::new(&cluster, 1);
    // A new node serves data only once it has the other members' access rules.
    until("both nodes serve data", WAIT_MAX, async || http.get("/v1/replica/k?via=n3").await.status == 200).await;
    http.send("POST /v1/faults?via=n3&timeout=20s", r#"{"fault": "cut", "peers": ["n1", "n2"]}"#).await.ok();
    until("n1 reports that n3 sees no peer", WAIT_MAX * 2, async || {
        let peers = http.get("/v1/cluster").await.ok()["members"][2]["status"]["peers"].clone();
        peers[0]["up"] == false && peers[1]["up"] == false
    })
    .await;
    let refused = http.send("PUT /v1/kv/k?via=n3&timeout=20s", "quorum").await;
    assert_eq!((refused.problem().as_str(), refused.headers["retry-after"].as_str()), ("503 NOREPLICAS", "1"));
    let written = http.send("PUT /v1/kv/k?write=one&via=n3&read=one&timeout=20s", "alone").await;
    assert_eq!(written.ok()["receipt"]["coordinator"], "n3");
    let copy = async |via| http.get(&format!("/v1/replica/k?via={via}&timeout=20s")).await.ok()["entries"].clone();
    assert_eq!((copy("n1").await, &copy("n3").await[0]["value"]), (json!([]), &json!("alone")));
    http.send("POST /v1/faults?via=n3&timeout=20s", r#"{"fault": "heal"}"#).await.ok();
    until("n1 has the write", WAIT_MAX * 2, async || copy("n1").await[0]["value"] == "alone").await;

    cluster.kill(3).await;
    let unreachable = http.send("PUT /v1/kv/k?via=n3", "never").await;
    assert_eq!(unreachable.problem(), "503 OUTOFSERVICE");
    assert_eq!(unreachable.json()["outcome"], "not-applied");
}

#[tokio::test]
async fn every_type_has_a_ttl_and_entries_are_read_singly() {
    let (cluster, http) = one_node().await;
    cluster.until_founded().await;
    let mut resp = cluster.resp(1).await;
    until("sorted sets are allowed", WAIT_MAX, async || resp.line("ZADD z 1 a").await == ":1").await;
    for line in [
        "SET v 1",
        "INCR n",
        "SADD s a b",
        "HSET h a 1 b/& 2",
        "ZADD z inf b",
        "PFADD p a",
        "TW.FLAG f ON",
        "TW.PUT m a",
    ] {
        assert!(!cluster.resp(1).await.line(line).await.starts_with('-'), "{line}");
        let key = line.split(' ').nth(1).expect("a key");
        let path = format!("/v1/ttl/{key}");
        assert_eq!(http.send(&format!("PUT {path}"), r#"{"ttl": "1h"}"#).await.ok()["applied"], true, "{line}");
        let read = http.get(&path).await.ok();
        assert!((Some(3_000_000)..=Some(3_600_000)).contains(&read["ttl_ms"].as_u64()), "{line}: {read}");
        assert_eq!(resp.line(&format!("PEXPIRETIME {key}")).await, format!(":{}", read["expire_at_ms"]));
        assert_eq!(http.send(&format!("DELETE {path}"), "").await.ok()["applied"], true, "{line}");
        assert_eq!(resp.line(&format!("TTL {key}")).await, ":-1", "{line}");
    }
    let missing = json!([{"op": "ttl_set", "key": "none", "ttl": "1s"}, {"op": "ttl_get", "key": "none"}]);
    let missing = http.batch(missing).await;
    assert_eq!([&missing[0]["ok"]["applied"], &missing[1]["ok"]["exists"]], [false, false]);
    for wrong in ["{}", r#"{"ttl": null}"#, r#"{"ttl": "0s"}"#, r#"{"ttl": 5}"#] {
        assert_eq!(http.send("PUT /v1/ttl/v", wrong).await.problem(), "400 ERR", "{wrong}");
    }
    assert_eq!(http.send("DELETE /v1/kv/h?field=a", "").await.problem(), "400 ERR");
    for (path, list, expected) in [
        ("sets/s?member=b", "members", json!(["b"])),
        ("sets/s?member=", "members", json!([])),
        ("hashes/h?field=b/%26", "fields", json!([{"field": "b/&", "value": "2"}])),
        ("hashes/none?field=a", "fields", json!([])),
        ("sorted-sets/z?member=b", "ranking", json!([{"member": "b", "score": "inf"}])),
        ("sorted-sets/z?member=c", "ranking", json!([])),
    ] {
        assert_eq!(http.get(&format!("/v1/{path}")).await.ok()[list], expected, "{path}");
        assert_eq!(http.get(&format!("/v1/{path}&limit=1")).await.problem(), "422 ERR", "{path}");
    }
    assert_eq!(http.get("/v1/sets/h?member=a").await.problem(), "409 WRONGTYPE");
    assert!(http.routes("k").await.contains(&"PUT /v1/ttl/k".to_owned()));
}

#[tokio::test]
async fn a_list_is_changed_paged_and_popped_once() {
    let (_cluster, http) = one_node().await;
    until("lists are allowed", WAIT_MAX, async || http.get("/v1/lists/q").await.status == 200).await;
    let binary = json!({"base64": "/w=="});
    for (change, field, wanted) in [
        (json!({"push": {"end": "right", "elements": ["a", "x", "b", "x", "c", "d"]}}), "length", json!(6)),
        (json!({"remove": {"element": "x"}}), "changed", json!(2)),
        (json!({"insert": {"side": "left", "of": "b", "element": "a"}}), "changed", json!(1)),
        (json!({"trim": {"start": 0, "stop": -2.0}}), "changed", Value::Null),
        (json!({"set": {"index": -1, "element": binary}}), "changed", Value::Null),
    ] {
        assert_eq!(http.send("POST /v1/lists/q", change.to_string()).await.ok()[field], wanted, "{change}");
    }
    for (change, problem) in [
        (json!({"pop": {"end": "left", "count": 0}}), "400 ERR"),
        (json!({"trim": {"start": 0.5, "stop": 0}}), "400 ERR"),
        (json!({"set": {"index": 9, "element": "z"}}), "422 ERR"),
    ] {
        assert_eq!(http.send("POST /v1/lists/q", change.to_string()).await.problem(), problem, "{change}");
    }
    let (first, once) = (http.get("/v1/lists/q?limit=2").await.ok(), http.idempotent(0));
    for _ in 0..2 {
        let popped = once.send("POST /v1/lists/q", r#"{"pop": {"end": "left", "count": 2}}"#).await.ok();
        assert_eq!(popped["popped"], json!(["a", "a"]));
    }
    assert_eq!(once.send("DELETE /v1/kv/q", "").await.problem(), "422 ERR", "the key belongs to the pop");
    let rest = http.get(&format!("/v1/lists/q?cursor={}", first["next"].as_str().unwrap())).await.ok();
    assert_eq!((&rest["elements"], &rest["next"]), (&json!(["b", binary]), &Value::Null));
    assert_eq!(http.get("/v1/lists/q?reverse=yes&offset=1").await.ok()["elements"], json!(["b"]));
    assert_eq!(http.get("/v1/lists/q?cursor=10").await.problem(), "422 ERR");
    assert_eq!(http.get("/v1/keys?type=list").await.ok()["keys"], json!([{"key": "q", "type": "list"}]));
    let stored = &http.get("/v1/replica/q").await.ok()["entries"][1];
    assert_eq!((&stored["kind"], &stored["value"]), (&json!("element"), &binary));

    // A batch whose results are full refuses a pop, instead of dropping its element.
    let push = json!({"push": {"end": "left", "elements": ["x".repeat(6 << 20)]}}).to_string();
    for _ in 0..3 {
        http.send("POST /v1/lists/q", &push).await.ok();
    }
    let results = http.batch(vec![json!({"op": "list_pop", "key": "q", "end": "left"}); 4]).await;
    assert_eq!(results.iter().filter(|result| result["ok"]["popped"][0].is_string()).count(), 3);
    assert_eq!(http.get("/v1/lists/q?length=yes").await.ok()["length"], 2);
}
