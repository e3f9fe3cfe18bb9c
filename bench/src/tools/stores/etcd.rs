//! Starts etcd, and talks to it through the JSON gateway of its v3 API.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::client::{CLIENT_TIMEOUT, MALFORMED};
use super::programs::ETCD;
use super::testbed::Testbed;
use crate::cluster::Outcome;
use crate::load::values::{self, Seen};
use crate::network::{HOSTS, address};
use crate::target::resp::{BROKEN, NO_ANSWER, NOT_SENT};
use crate::target::{Call, Refusal, Response};

/// Without a pre-vote, a member that returns from a partition forces an election on the others.
pub(super) const SETTINGS: &str = "--heartbeat-interval=100 --election-timeout=1000 --pre-vote=true";

fn client_url(host: usize) -> String {
    format!("http://{}:2379", address(host))
}

pub(super) fn start(testbed: &mut Testbed) -> Outcome<()> {
    let peer_url = |host| format!("http://{}:2380", address(host));
    let members: Vec<_> = HOSTS.iter().enumerate().map(|(host, name)| format!("{name}={}", peer_url(host))).collect();
    for (host, name) in HOSTS.into_iter().enumerate() {
        let mut command = ETCD.command()?;
        command.args(SETTINGS.split(' ')).args(["--name", name, "--initial-cluster", &members.join(",")]);
        command.args(["--listen-peer-urls", &peer_url(host), "--initial-advertise-peer-urls", &peer_url(host)]);
        command.args(["--listen-client-urls", &client_url(host), "--advertise-client-urls", &client_url(host)]);
        command.arg("--data-dir").arg(testbed.data.path().join(name));
        testbed.start(host, command)?;
    }
    Ok(())
}

/// Makes the first host the leader, so that results do not depend on the winner of the first election.
pub(super) async fn place_leader() -> Outcome<()> {
    let post =
        async |host, path, body| Outcome::Ok(Etcd::new(host)?.post(path, body).await.map_err(|error| error.why)?);
    let mut first = None;
    for host in 0..HOSTS.len() {
        let status = post(host, "maintenance/status", json!({})).await?;
        let member = &status["header"]["member_id"];
        let first = first.get_or_insert_with(|| member.clone());
        if status["leader"] == *member {
            return post(host, "maintenance/transfer-leadership", json!({ "targetID": first })).await.map(drop);
        }
    }
    Err("no member is the leader".into())
}

/// A pool of connections to one member.
pub(super) struct Etcd {
    http: reqwest::Client,
    url: String,
}

impl Etcd {
    pub(super) fn new(host: usize) -> Outcome<Self> {
        // reqwest needs a provider even without TLS. The call fails only if one is installed already.
        #[expect(deprecated, reason = "ring has no post-quantum key exchange")]
        let _ = rustls::crypto::ring::default_provider().install_default();
        let http = reqwest::Client::builder().no_proxy().tls_certs_only([]).timeout(CLIENT_TIMEOUT).build()?;
        Ok(Self { http, url: client_url(host) })
    }

    /// Sends a linearizable read or a write of a string.
    pub(super) async fn send(&self, call: &Call) -> Result<Response, Refusal> {
        let key = STANDARD.encode(call.key);
        if call.verb.is_read() {
            let reply = self.post("kv/range", json!({ "key": key })).await?;
            let value = reply["kvs"][0]["value"].as_str().map(|text| STANDARD.decode(text));
            let parse = |bytes: Vec<u8>| values::Value::parse(call.value.run, call.value.item, &bytes);
            return Ok(Response::Value(value.transpose().map_err(|_| MALFORMED)?.map_or(Seen::Nothing, parse)));
        }
        let mut value = Vec::new();
        call.value.write(&mut value);
        self.post("kv/put", json!({ "key": key, "value": STANDARD.encode(value) })).await.map(|_| Response::Done)
    }

    async fn post(&self, path: &str, body: Value) -> Result<Value, Refusal> {
        let failed = |error: reqwest::Error| match error {
            _ if error.is_connect() => NOT_SENT,
            _ if error.is_timeout() => NO_ANSWER,
            _ => BROKEN,
        };
        let reply = self.http.post(format!("{}/v3/{path}", self.url)).body(body.to_string()).send().await;
        let reply = reply.map_err(failed)?;
        let (status, bytes) = (reply.status(), reply.bytes().await.map_err(failed)?);
        if status.is_success() {
            return serde_json::from_slice(&bytes).map_err(|_| MALFORMED);
        }
        let text = String::from_utf8_lossy(&bytes);
        let why = ["no leader", "leader changed", "timed out"].into_iter().find(|why| text.contains(why));
        Err(Refusal { why: why.unwrap_or("refused"), may_have_happened: true })
    }
}
