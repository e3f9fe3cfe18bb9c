//! Serial, bounded-staleness and session requests through the Rust client, HTTP and the command line.

#[path = "../../examples/lock.rs"]
mod lock;
#[path = "../../examples/read_your_writes.rs"]
mod read_your_writes;
#[path = "../../examples/unique_ids.rs"]
mod unique_ids;

use std::time::Duration;

use serde_json::json;
use tidewater::client::{TermsError, WithProof};
use tidewater::data::op::SetExpiry;
use tidewater::{Client, ClientOptions, ErrorKind};

use crate::cluster::http_api::client::Http;
use crate::common::{Cluster, WAIT_MAX};

/// Starts three nodes with two lanes each, and waits until they have founded their cluster and are in sync.
pub async fn start() -> (Cluster, Client) {
    let cluster = Cluster::make(3).await.with_faults().with("", "lanes = 2").with("layout", "partitions = 16");
    let cluster = cluster.with("consistency", "timeout = '20s'").started().await;
    cluster.until_founded().await;
    let client = cluster.client_in_sync(WAIT_MAX).await;
    (cluster, client)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_interface_has_every_level() {
    let (cluster, client) = start().await;
    lock::run(&client).await.unwrap();
    unique_ids::run(&client).await.unwrap();
    read_your_writes::run(&client).await.unwrap();
    rust_client(&client).await;
    http(&Http::new(&cluster, 1)).await;
    command_line(&cluster).await;
    a_comparison_needs_the_right_to_read(&cluster).await;
    an_isolated_node_refuses(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_retry_of_a_paged_delete_gets_the_first_reply() {
    let (cluster, _) = start().await;
    // The first attempt needs the time to finish, or it would have no reply.
    let options = ClientOptions { first_try_timeout: WAIT_MAX, timeout: 3 * WAIT_MAX, ..cluster.client_options() };
    let client = Client::connect(options).await.unwrap();
    for (client, key) in [(client.clone(), "plain"), (client.serial(), "serial")] {
        for batch in 0..21 {
            client.add_to_set(key, (0..1_000).map(|number| format!("{batch}:{number}"))).await.unwrap();
        }
        let retried = client.named(client.next_op_id());
        assert!(retried.delete(key).await.unwrap().value, "{key}");
        client.add_to_set(key, ["later"]).await.unwrap();
        let again = retried.delete(key).await.unwrap();
        assert!(again.value && again.receipt.duplicate, "{key}: {again:?}");
        assert_eq!(client.set_members(key).await.unwrap().value, ["later"]);
    }
}

async fn rust_client(client: &Client) {
    let retried = client.serial().named(client.next_op_id());
    let (first, proof) = retried.increment("n", 1).with_proof().await.unwrap();
    assert!(client.serial().increment("n", 1).with_proof().await.unwrap().1.position > proof.position);
    let (again, repeated) = retried.increment("n", 1).with_proof().await.unwrap();
    assert_eq!((first.value, again.value, repeated.position), (1, 1, proof.position));

    let bounded = client.max_age(Duration::from_millis(500));
    assert_eq!(bounded.add_to_set("s", ["b", "a"]).with_proof().await.unwrap().1, Default::default());
    assert!(bounded.set_members("s").with_proof().await.unwrap().1.age_ms.unwrap() <= 500);
    assert_eq!(client.serial().set_members("s").await.unwrap().value, ["a", "b"]);

    let refused = bounded.serial().get("n").with_proof().await.unwrap_err();
    assert!(matches!(refused.terms, Some(TermsError::Conflict(_))), "{refused}");
    assert_eq!(client.serial().increment("s", 1).with_proof().await.unwrap_err().terms, None);
    assert!(client.merge_session(&Default::default()).is_err());
}

async fn http(http: &Http) {
    let put = async |query: &str| http.send(&format!("PUT /v1/kv/h?{query}"), "a b").await;
    let taken = put("serial=yes&if-absent=yes").await;
    assert_eq!(taken.ok()["receipt"]["position"].to_string(), taken.headers["tidewater-position"]);
    put("serial=yes&if-equal=a%20b").await.ok();
    for (query, problem) in [
        ("serial=yes&if-absent=yes", "412 CONDITION"),
        ("serial=yes&if-equal=a", "412 CONDITION"),
        ("serial=yes&if-equal=a&if-absent=yes", "422 ERR"),
        ("if-equal=a", "422 ERR"),
        ("if-absent=yes", "422 ERR"),
        ("max-age=1s", "400 ERR"),
    ] {
        assert_eq!(put(query).await.problem(), problem, "{query}");
    }
    assert!(http.get("/v1/kv/h?max-age=500ms").await.headers["tidewater-age-ms"].parse::<u64>().unwrap() <= 500);
    assert_eq!(http.get("/v1/kv/h?max-age=1s&serial=yes").await.problem(), "422 ERR");
    assert_eq!(http.with("tidewater-session", "wrong").get("/v1/kv/h").await.problem(), "422 BADSESSION");
    assert_eq!(http.with("tidewater-session", "new").get("/v1/keys").await.problem(), "400 ERR");
}

async fn command_line(cluster: &Cluster) {
    for (line, code, text) in [
        ("put c one --serial --if-absent --explain", 0, "position"),
        ("put c two --serial --if-equal none", 4, "does not hold"),
        ("set c two --serial --if-equal one --output json", 0, "\"position\":"),
        ("siblings put d x --serial --explain", 0, "position"),
        ("zcount z --max-age 500ms --output json", 0, "\"age_ms\":"),
        ("put c three --max-age 1s", 2, "only to reads"),
        ("get c --serial --session new", 2, "cannot be used with"),
        ("get c --session wrong", 2, "token is invalid"),
    ] {
        let output = cluster.operate(line).await.expect(code);
        assert!(output.out.contains(text) || output.err.contains(text), "{line}: {output:?}");
    }
    cluster.operate("put c three --if-equal two").await.expect(2);
    let written = cluster.operate("put e mine --write one --session new").await.expect(0);
    assert_eq!(cluster.operate(&format!("get e --read one --{}", written.err.trim())).await.expect(0).out, "mine\n");
}

async fn a_comparison_needs_the_right_to_read(cluster: &Cluster) {
    cluster.operate("user set writer on >secret +@write %W~*").await.expect(0);
    cluster.issue("writer", "client").await;
    let writer = cluster.connect_as("writer").await.unwrap();
    writer.within(WAIT_MAX).serial().set("w", "a").await.unwrap();
    assert_eq!(writer.serial().get("w").await.unwrap_err().kind(), ErrorKind::Denied);
    assert_eq!(writer.set_if_equal("w", "a", "b", SetExpiry::Never).await.unwrap_err().kind(), ErrorKind::Denied);
    let http = Http::new(cluster, 1).login("writer:secret");
    assert_eq!(http.send("PUT /v1/kv/w?serial=yes&if-equal=a", "b").await.problem(), "403 NOPERM");
}

async fn an_isolated_node_refuses(cluster: &Cluster) {
    cluster.operate("faults cut n3 n1,n2").await.expect(0);
    cluster.until_connected(&[3]).await;
    let (http, keys) = (Http::new(cluster, 1), ["x", "y"]);
    let batch = json!({ "operations": keys.map(|key| json!({ "op": "put", "key": key, "value": "new" })) });
    let written = http.with("tidewater-session", "new").send("POST /v1/batch", batch.to_string()).await;
    let session = http.with("tidewater-session", &written.headers["tidewater-session"]);
    for path in keys.map(|key| format!("/v1/kv/{key}?read=one")) {
        assert_eq!(session.get(&format!("{path}&via=n2")).await.text(), "new");
        let path = format!("{path}&via=n3&timeout=1s");
        assert_eq!(http.get(&path).await.problem(), "404 NOKEY");
        assert_eq!(session.get(&path).await.problem(), "503 BEHIND");
        assert_eq!(http.get(&format!("{path}&max-age=100ms")).await.problem(), "503 NOREPLICAS");
        assert_eq!(http.get(&format!("{path}&serial=yes")).await.problem(), "503 NOREPLICAS");
    }
}
