//! `tidewater policy`, and the policies of nodes that were down, wiped or removed.

use serde_json::json;
use tidewater::client::WithProof;
use tidewater::data::consistency::{Consistency, Level};
use tidewater::data::id::Namespace;

use crate::cluster::http_api::client::Http;
use crate::cluster::levels::start;
use crate::common::{WAIT_MAX, until};

const ADD: &str = "policy add --db 0 --prefix lock: --serial";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_policy_reaches_a_member_that_was_down_or_wiped() {
    let (mut cluster, client) = start().await;
    cluster.stop(3).await;
    cluster.operate(&format!("{ADD} --wait-timeout 1ms --timeout 1s")).await.fails(3, &["n3 does not answer"]);
    cluster.restart(3).await;
    cluster.operate(ADD).await.expect(0);
    for (client, key, is_serial) in [
        (client.clone(), "lock:a", true),
        (client.session(), "lock:a", true),
        (client.non_serial(), "lock:a", false),
        (client.in_namespace(Namespace(1)), "lock:a", false),
        (client.clone(), "lock", false),
    ] {
        assert_eq!(client.get(key).with_proof().await.unwrap().1.position.is_some(), is_serial, "{client:?} {key}");
    }

    for number in 1..=3 {
        cluster.stop(number).await;
    }
    std::fs::remove_dir_all(&cluster.node(3).store).unwrap();
    cluster.restart(3).await;
    let refused = cluster.operate("put lock:a me --write one --timeout 1s").await;
    assert!(refused.code != 0 && refused.err.contains("policies"), "{refused:?}");
    cluster.restart(1).await;
    cluster.restart(2).await;
    let http = Http::new(&cluster, 3);
    until("n3 takes the write", WAIT_MAX, async || {
        let answer = http.send("PUT /v1/kv/lock:a?write=one", "me").await;
        assert!(answer.status != 200 || answer.headers.contains_key("tidewater-position"), "{answer:?}");
        answer.status == 200
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_node_passes_on_terms_and_the_policy_outlasts_the_change() {
    let (cluster, client) = start().await;
    cluster.operate(ADD).await.expect(0);
    let before = client.with(Consistency::ONE).set("lock:a", "me").with_proof().await.unwrap().1.position;
    let plan = cluster.plan("remove n3 --replicas 2").await;
    cluster.operate(&format!("layout apply {plan} --yes --wait")).await.expect(0);

    let removed = Http::new(&cluster, 3);
    let after = removed.send("PUT /v1/kv/lock:a", "you").await.ok()["receipt"]["position"].as_u64();
    assert!(before.is_some() && after > before, "{before:?} {after:?}");
    assert_eq!(removed.send("PUT /v1/kv/lock:a?if-equal=me", "").await.problem(), "412 CONDITION");
    assert_eq!(removed.send("PUT /v1/kv/lock:a?serial=no", "").await.problem(), "422 ERR");

    let listed = cluster.operate("policy list --output json").await.expect(0).json();
    assert_eq!(listed, json!({ "policies": [{ "db": 0, "prefix": "lock:", "serial": true }] }));
    cluster.operate(&format!("policy add --serial --prefix {}", "x".repeat(257))).await.expect(2);
    for code in [0, 4] {
        cluster.operate("policy remove --prefix lock:").await.expect(code);
    }
    let (answer, proof) = client.get("lock:a").with_proof().await.unwrap();
    assert_eq!((answer.value, proof.position), (Some("you".into()), None));

    for extension in ["crt", "key"] {
        let [client, admin] =
            ["client", "admin"].map(|name| cluster.local.tls_dir().join(format!("{name}.{extension}")));
        std::fs::copy(client, admin).unwrap();
    }
    assert!(cluster.operate(ADD).await.err.contains("admin certificate"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_policy_is_in_force_only_once_every_owner_has_the_earlier_writes() {
    let (cluster, client) = start().await;
    // The write reaches n1 only by anti-entropy with n2.
    cluster.operate("faults cut n1 n3").await.expect(0);
    Http::new(&cluster, 3).send("PUT /v1/kv/lock:a?write=one", "early").await.ok();
    cluster.operate(ADD).await.expect(0);
    for member in client.layout().0.members {
        assert!(!client.explain(member.id, "lock:a").await.unwrap().rows.is_empty(), "{}", member.name);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn policies_and_fallbacks_keep_a_node_answering_that_is_cut_off() {
    let (mut cluster, client) = start().await;
    for flags in
        ["cache: --read one --write one", "cache:paid: --write quorum", "page: --fallback one", "lock: --serial"]
    {
        cluster.operate(&format!("policy add --prefix {flags}")).await.expect(0);
    }
    for flags in ["lock: --read one", "x --write 9", "x --serial --fallback one", "x"] {
        assert_ne!(cluster.operate(&format!("policy add --prefix {flags}")).await.code, 0, "{flags}");
    }
    let listed = cluster.operate("policy list --output json").await.expect(0).json();
    assert_eq!(listed["policies"][0]["levels"], json!({ "read": "one", "write": "one" }));
    assert_eq!(cluster.operate("where cache:paid:a --output json").await.expect(0).json()["policy"], "cache:paid:");
    let (answer, proof) = client.set("cache:a", "1").with_proof().await.unwrap();
    assert_eq!((answer.receipt.needed, proof.policy_prefix()), (1, Some(&b"cache:"[..])));
    assert_eq!(client.with(Consistency::default()).set("cache:a", "1").await.unwrap().receipt.needed, 2);

    cluster.operate("faults cut n3 n1,n2").await.expect(0);
    cluster.until_connected(&[3]).await;
    let mut resp = cluster.resp(3).await;
    for (line, reply) in [
        ("SET cache:b 1", "+OK"),
        ("MSET cache:c 1 page:c 1", "+OK"),
        ("SET cache:paid:b 1", "-NOREPLICAS"),
        ("TW.WITH WRITE quorum -- SET cache:b 2", "-NOREPLICAS"),
        ("TW.WITH FALLBACK none -- SET page:b 1", "-NOREPLICAS"),
        ("TW.WITH FALLBACK one -- SET lock:b 1", "-NOREPLICAS"),
        ("TW.WITH FALLBACK one -- INCR visits", ":1"),
    ] {
        let answer = resp.line(line).await;
        assert!(answer.starts_with(reply), "{line}: {answer}");
    }
    assert!(resp.line("GET visits").await.contains("level one would have worked"));
    assert_eq!(
        resp.line("EVAL redis.call('GET',KEYS[1])return(redis.call('INCR',KEYS[2])) 2 page:e cache:e").await,
        ":1"
    );
    resp.line("TW.RECEIPT").await;
    while resp.reply().await != "degraded" {}
    assert_eq!(resp.reply().await, ":1", "the script's read has settled");
    let http = Http::new(&cluster, 3);
    assert_eq!(http.send("PUT /v1/kv/other?fallback=one", "1").await.ok()["receipt"]["degraded"], true);
    let receipt = http.send("PUT /v1/kv/page:d", "1").await.ok()["receipt"].clone();
    assert_eq!((&receipt["degraded"], &receipt["policy"]), (&json!(true), &json!("page:")));
    assert_eq!(cluster.metric(3, "level_fallbacks_total").await, 5);

    cluster.operate("faults heal").await.expect(0);
    cluster.until_in_sync(&client).await;
    assert_eq!(cluster.resp(1).await.line("TW.WITH FALLBACK one -- INCR visits").await, ":2");
    assert_eq!(cluster.metric(1, "level_fallbacks_total").await, 0);

    cluster.until_in_sync(&client).await;
    cluster.kill(1).await;
    cluster.kill(2).await;
    cluster.until_connected(&[3]).await;
    let counted = client.fallback(Some(Level::Count(1))).increment("visits", 1).await.unwrap();
    assert!(counted.value == 3 && counted.receipt.is_degraded(), "{counted:?}");
    let counted = cluster.operate("incr visits --fallback one --explain --timeout 20s").await.expect(0);
    assert!(counted.out == "4\n" && counted.err.contains("degraded"), "{counted:?}");
}
