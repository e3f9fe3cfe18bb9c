//! A minimal HTTP client that sends exactly the bytes that a test asks for.

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};
use tidewater::data::id::OpId;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::common::{Cluster, WAIT_MAX, within};

#[derive(Clone)]
pub struct Http {
    address: String,
    headers: BTreeMap<&'static str, String>,
}

#[derive(Debug)]
pub struct Answer {
    pub status: u16,
    pub headers: BTreeMap<String, String>,
    pub body: Vec<u8>,
}

impl Http {
    pub fn new(cluster: &Cluster, number: u16) -> Self {
        let address = cluster.node(number).http.clone();
        Self { headers: [("host", address.clone()), ("connection", "close".into())].into(), address }
    }

    pub fn with(&self, name: &'static str, value: &str) -> Self {
        let mut changed = self.clone();
        changed.headers.insert(name, value.into());
        changed
    }

    /// Returns a client that sends `user:password`.
    pub fn login(&self, credentials: &str) -> Self {
        self.with("authorization", &format!("Basic {}", BASE64_STANDARD.encode(credentials)))
    }

    /// Returns a client that sends an `Idempotency-Key` that was made `age_ms` ago.
    pub fn idempotent(&self, age_ms: u64) -> Self {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970");
        let random = now.as_nanos().to_be_bytes()[6..].try_into().expect("ten bytes");
        self.with("idempotency-key", &OpId::new(now.as_millis() as u64 - age_ms, random).to_string())
    }

    /// Sends a request without reading its response. `line` is the method and the path.
    pub async fn start(&self, line: &str, body: impl AsRef<[u8]>) -> TcpStream {
        let body = body.as_ref();
        let mut headers = self.headers.clone();
        headers.entry("content-length").or_insert(body.len().to_string());
        let headers: String = headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
        let mut stream = TcpStream::connect(&self.address).await.expect("the port is open");
        let request = [format!("{line} HTTP/1.1\r\n{headers}\r\n").as_bytes(), body].concat();
        // The node may refuse a request before it has read the body.
        let _ = stream.write_all(&request).await;
        stream
    }

    pub async fn send(&self, line: &str, body: impl AsRef<[u8]>) -> Answer {
        let (mut stream, mut bytes) = (self.start(line, body).await, Vec::new());
        let _ = within(WAIT_MAX * 4, stream.read_to_end(&mut bytes)).await;
        let end = bytes.windows(4).position(|window| window == b"\r\n\r\n").expect("a response");
        let head = String::from_utf8_lossy(&bytes[..end]);
        let headers = head.lines().filter_map(|line| line.split_once(": "));
        Answer {
            status: head[9..12].parse().expect("a status"),
            headers: headers.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
            body: bytes[end + 4..].to_vec(),
        }
    }

    pub async fn get(&self, path: &str) -> Answer {
        self.send(&format!("GET {path}"), "").await
    }

    /// Runs a batch, and returns its results.
    pub async fn batch(&self, operations: impl Into<Value>) -> Vec<Value> {
        let body = json!({ "operations": operations.into() }).to_string();
        self.send("POST /v1/batch?timeout=60s", body).await.ok()["results"].as_array().expect("a list").clone()
    }

    /// Returns the method and path of every route in the OpenAPI document, with `key` as the key.
    pub async fn routes(&self, key: &str) -> Vec<String> {
        let document = self.get("/openapi.json").await.ok();
        let mut routes = Vec::new();
        for (path, item) in document["paths"].as_object().expect("an object") {
            let methods = item.as_object().expect("an object").keys();
            routes.extend(methods.map(|method| format!("{} {}", method.to_uppercase(), path.replace("{key}", key))));
        }
        assert!(routes.len() >= 18, "{routes:?}");
        routes
    }
}

impl Answer {
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    #[track_caller]
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|error| panic!("{error}: {} {}", self.status, self.text()))
    }

    /// Returns the JSON body of a successful response.
    #[track_caller]
    pub fn ok(&self) -> Value {
        assert_eq!(self.status, 200, "{}", self.text());
        self.json()
    }

    /// Returns the status and the code of an error, as in `404 NOKEY`.
    #[track_caller]
    pub fn problem(&self) -> String {
        assert_eq!(self.headers["content-type"], "application/problem+json", "{} {}", self.status, self.text());
        format!("{} {}", self.status, self.json()["code"].as_str().expect("a code"))
    }
}
