//! The guards in front of the data: the setting, the login, TLS, and the checks of host and origin.

use serde_json::json;

use super::client::Http;
use crate::common::{Cluster, WAIT_MAX, output_of, until};

async fn start_with_password(nodes: u16, http_settings: &str) -> Cluster {
    let cluster = Cluster::make(nodes).await.with("resp", "passwords = ['secret']").with("http", http_settings);
    cluster.with("consistency", "timeout = '20s'").started().await
}

#[tokio::test]
async fn a_configuration_of_the_first_release_exposes_no_data() {
    let mut cluster = Cluster::make(1).await;
    let node = cluster.node(1);
    let addresses = [("127.0.0.1:9001", &node.quic), ("127.0.0.1:7001", &node.resp), ("127.0.0.1:8001", &node.http)];
    let released = include_str!("node-20b9660.toml").to_owned();
    let settings = addresses.iter().fold(released, |text, (old, new)| text.replace(old, new));
    std::fs::write(&node.config, format!("allow_faults = true\n{settings}")).expect("writable");
    cluster.start_all().await;
    let mut resp = cluster.resp(1).await;
    assert_eq!(resp.line("SET private-key private-value").await, "+OK");

    let http = Http::new(&cluster, 1);
    for route in http.routes("private-key").await.iter().filter(|route| *route != "GET /v1/cluster") {
        assert_eq!(http.send(route, "").await.problem(), "403 DISABLED", "{route}");
    }
    let open = ["/", "/live", "/health", "/ready", "/status", "/metrics", "/where?key=a", "/v1/cluster?ring=yes"];
    for path in open {
        let answer = http.with("host", "any.example").get(path).await;
        assert_eq!(answer.status, 200, "{path}");
        assert!(!answer.text().contains("private-"), "{path}: {}", answer.text());
    }
    assert_eq!(resp.line("GET private-key").await, "private-value");
}

#[tokio::test]
async fn data_beyond_loopback_needs_a_password() {
    let cluster = Cluster::make(1).await;
    let check = "node --check --config data/n1/node.toml --set http.listen=0.0.0.0:8001";
    cluster.run(check).await.fails(2, &["http.data_api", "no password"]);
    cluster.run(&format!("{check} --set resp.open=true")).await.expect(2);
    cluster.run(&format!("{check} --set http.data_api=false")).await.expect(0);
    let allowed = cluster.run(&format!("{check} --set resp.passwords=secret")).await.expect(0);
    assert!(allowed.out.contains("set http.tls = true"), "{}", allowed.out);
}

#[tokio::test]
async fn every_route_checks_the_login_the_host_and_the_origin() {
    let cluster = start_with_password(1, "hosts = [\"kv.example\"]").await;
    let anonymous = Http::new(&cluster, 1);
    let http = anonymous.login("default:secret");
    for route in http.routes("k").await {
        let refused = anonymous.send(&route, "").await;
        assert_eq!(refused.problem(), "401 NOAUTH", "{route}");
        assert!(refused.headers["www-authenticate"].starts_with("Basic "));
        assert_eq!(http.with("host", "other.example").send(&route, "").await.problem(), "403 BADHOST", "{route}");
        for (name, value) in [("origin", "http://other.example"), ("sec-fetch-site", "cross-site")] {
            assert_eq!(http.with(name, value).send(&route, "").await.problem(), "403 CROSSSITE", "{route}");
        }
    }
    let own_page = http.with("host", "kv.example:8001").with("origin", "http://kv.example:8001");
    assert_eq!(own_page.get("/v1/kv/k").await.problem(), "404 NOKEY", "no refused request wrote the key");
    assert_eq!(http.send("POST /v1/faults", r#"{"fault": "heal"}"#).await.problem(), "403 DISABLED");
    assert_eq!(anonymous.login("default:wrong").get("/v1/kv/k").await.problem(), "401 WRONGPASS");
    assert_eq!(anonymous.get("/metrics").await.status, 200);
}

#[tokio::test]
async fn with_tls_the_api_needs_it_and_probes_do_not() {
    let cluster = start_with_password(2, "tls = true").await;
    let plain = Http::new(&cluster, 1).login("default:secret");
    assert_eq!(plain.get("/v1/kv/k").await.problem(), "403 NOTLS");
    assert_eq!(plain.get("/live").await.text(), "live");
    let curl = async |path: &str, more: &[&str]| {
        let mut curl = tokio::process::Command::new("curl");
        curl.args(["-qsS", "--noproxy", "*", "-u", "default:secret", "--cacert"]);
        curl.arg(cluster.local.tls_dir().join("ca.crt")).arg(format!("https://{}{path}", cluster.node(1).http));
        output_of(curl.args(more).kill_on_drop(true)).await.expect(0)
    };
    // A new node serves data only once it has the other members' access rules.
    until("both nodes serve data", WAIT_MAX, async || curl("/v1/replica/k?via=n2", &[]).await.json()["node"] == "n2")
        .await;
    let written = curl("/v1/kv/k?via=n2&write=one&read=one", &["-X", "PUT", "-d", "value"]).await.json();
    assert_eq!(written["receipt"]["coordinator"], "n2", "{written}");
    assert_eq!(curl("/v1/kv/k?via=n2&read=one", &[]).await.out, "value");
    assert_eq!(curl("/live", &[]).await.out, "live");
}

async fn add_users(cluster: &Cluster, users: &[&str]) {
    let mut resp = cluster.resp(1).await;
    assert_eq!(resp.line("AUTH secret").await, "+OK");
    for user in users {
        until("the user is added", WAIT_MAX, async || resp.line(&format!("ACL SETUSER {user} on >pw")).await == "+OK")
            .await;
    }
}

#[tokio::test]
async fn every_route_refuses_a_user_without_the_right() {
    let cluster = start_with_password(1, "").await;
    add_users(&cluster, &["nobody ~*", "monitor ~* +@monitor", "reader ~* +@read", "app ~app:* +@read +@write"]).await;
    let http = Http::new(&cluster, 1);
    let is_allowed = |user: &str, route: &str| match user {
        "monitor" => route == "GET /v1/cluster",
        "reader" | "app" if route.ends_with("/v1/changes") => true,
        "reader" => route.starts_with("GET") || route == "POST /v1/batch",
        "app" => ["GET /v1/cluster", "GET /v1/keys", "POST /v1/batch"].contains(&route),
        _ => false,
    };
    for route in http.routes("k").await {
        for user in ["nobody", "monitor", "reader", "app"] {
            let answer = http.login(&format!("{user}:pw")).send(&route, "").await;
            match is_allowed(user, &route) {
                true => assert!([200, 400, 404].contains(&answer.status), "{user}: {route}: {}", answer.text()),
                false => assert_eq!(answer.problem(), "403 NOPERM", "{user}: {route}"),
            }
        }
    }

    let put = |key: &str| json!({ "op": "put", "key": key, "value": "v" });
    let [admin, reader, app] = ["default:secret", "reader:pw", "app:pw"].map(|user| http.login(user));
    admin.batch([put("hidden")]).await;
    assert_eq!(reader.batch([put("k")]).await[0]["error"]["code"], "NOPERM");
    let results = app.batch([put("app:1"), put("k"), json!({ "op": "get", "key": "hidden" })]).await;
    let codes: Vec<_> = results.iter().map(|result| result["error"]["code"].as_str()).collect();
    assert_eq!(codes, [None, Some("NOPERM"), Some("NOPERM")]);
    assert_eq!(admin.get("/v1/kv/k").await.problem(), "404 NOKEY");
    let listed = app.get("/v1/keys?timeout=60s").await.ok();
    assert_eq!(listed, json!({ "keys": [{ "key": "app:1", "type": "string" }], "next": null }));
}

#[tokio::test]
async fn protected_status_needs_a_monitoring_user_and_faults_are_audited() {
    let cluster = Cluster::make(2).await.with("", "allow_faults = true").with("resp", "passwords = ['secret']");
    let cluster = cluster.with("http", "protect_status = true").started().await;
    add_users(&cluster, &["nobody ~*", "monitor +@monitor"]).await;
    let http = Http::new(&cluster, 1);
    for path in ["/status", "/metrics", "/where?key=a"] {
        assert_eq!(http.get(path).await.problem(), "401 NOAUTH", "{path}");
        assert_eq!(http.login("nobody:pw").get(path).await.problem(), "403 NOPERM", "{path}");
        assert_eq!(http.login("monitor:pw").get(path).await.status, 200, "{path}");
    }
    assert_eq!(http.get("/ready").await.text(), "ready");
    until("n1 passes the login on to n2", WAIT_MAX, async || {
        http.login("monitor:pw").get("/v1/cluster").await.ok()["members"][1]["status"]["name"] == "n2"
    })
    .await;
    http.login("default:secret").send("POST /v1/faults", r#"{"fault": "heal"}"#).await.ok();
    until("the audit log has the fault", WAIT_MAX, async || {
        cluster.log(1).lines().any(|line| line.contains("audit") && line.contains("http") && line.contains("Heal"))
    })
    .await;
}

#[tokio::test]
async fn a_route_follows_the_rule_for_its_redis_command() {
    let cluster = start_with_password(1, "").await;
    add_users(&cluster, &["narrow ~h +hset +hget +scan", "wide ~* +@all -del -hdel -hgetall -expire"]).await;
    for user in ["narrow:pw", "wide:pw"] {
        let http = Http::new(&cluster, 1).login(user);
        http.send("POST /v1/hashes/h", r#"{"set": [{"field": "f", "value": "v"}]}"#).await.ok();
        for (line, body) in [
            ("POST /v1/hashes/h", r#"{"remove": ["f"]}"#),
            ("PUT /v1/ttl/h", r#"{"ttl": "1ms"}"#),
            ("DELETE /v1/kv/h", ""),
            ("GET /v1/hashes/h", ""),
            ("GET /v1/replica/h", ""),
        ] {
            assert_eq!(http.send(line, body).await.problem(), "403 NOPERM", "{user}: {line}");
        }
        assert_eq!(http.batch([json!({ "op": "delete", "key": "h" })]).await[0]["error"]["code"], "NOPERM");
        assert_eq!(http.get("/v1/hashes/h?field=f").await.ok()["fields"][0]["value"], "v");
        assert_eq!(http.get("/v1/keys?timeout=60s").await.ok()["keys"], json!([{ "key": "h", "type": "hash" }]));
    }
}
