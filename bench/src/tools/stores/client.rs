//! The clients of one host. Every store gets the same timeout, no request waits for another, and none is retried.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::cassandra::{Cql, Level};
use super::deployment::resp_address;
use super::etcd::Etcd;
use super::store::{Product, Store};
use crate::cluster::Outcome;
use crate::network::HOSTS;
use crate::target::resp::{NO_ANSWER, Resp, RespOptions};
use crate::target::slots::Shared;
use crate::target::{Call, Commands, Refusal, Reply, Response, Target};

/// This exceeds a Tidewater node's own deadline of two seconds, so that the node's error reply arrives.
pub(super) const CLIENT_TIMEOUT: Duration = Duration::from_millis(2_500);
pub(super) const MALFORMED: Refusal = Refusal { why: "an answer that does not fit", may_have_happened: true };
pub(super) const UNSUPPORTED: Refusal = Refusal { why: "not supported", may_have_happened: false };
const REFRESH_INTERVAL: Duration = Duration::from_millis(250);

pub(super) enum Client {
    Resp(Pool),
    Etcd(Etcd),
    Cassandra(Box<Cql>),
}

impl Client {
    /// Most stores serve every key through the host's own server. A Redis client must reach the key's primary.
    pub(super) async fn new(store: Store, host: usize) -> Outcome<Self> {
        Self::connect(store, Some(host)).await
    }

    /// Returns a client that belongs to no host, and sends each request to an owner of its key.
    pub(super) async fn routed(store: Store) -> Outcome<Self> {
        Self::connect(store, None).await
    }

    async fn connect(store: Store, home: Option<usize>) -> Outcome<Self> {
        let host = home.unwrap_or(0);
        let seeds: Vec<_> =
            (0..HOSTS.len()).map(|step| resp_address((host + step) % HOSTS.len()).to_string()).collect();
        let (route, wait, greeting) = match store.product() {
            Product::Tidewater { options, .. } => {
                let greeting = format!("TW.CONSISTENCY {options}").split(' ').map(String::from).collect();
                let route = if home.is_some() { Shared::pinned(&seeds[0]) } else { Shared::open(&seeds, true).await? };
                (route, 0, Some(greeting))
            }
            Product::Redis { wait } => (Shared::open(&seeds, false).await?, wait, None),
            Product::Etcd => return Ok(Self::Etcd(Etcd::new(host)?)),
            Product::Cassandra(level) => return Self::cassandra(home, level).await,
        };
        // The timeout in `send` comes first, so that one slow connection does not make other requests avoid a server.
        let options = RespOptions { timeout: CLIENT_TIMEOUT * 2, wait, greeting, greeting_all: None };
        Ok(Self::Resp(Pool { route: Arc::new(route), options: Arc::new(options), idle: RefCell::default() }))
    }

    /// Returns the client that reads every key back. No status shows that Cassandra's replicas agree, so it reads all of them.
    pub(super) async fn for_final_reads(store: Store) -> Outcome<Self> {
        match store.product() {
            Product::Cassandra(Level::One | Level::Quorum) => Self::cassandra(Some(0), Level::All).await,
            _ => Self::new(store, 0).await,
        }
    }

    async fn cassandra(host: Option<usize>, level: Level) -> Outcome<Self> {
        Ok(Self::Cassandra(Box::new(Cql::connect(host, level).await?)))
    }

    /// Keeps the slot map or the session fresh, so that a failover is not prolonged by the client. Never returns.
    pub(super) async fn follow_failovers(&self) {
        loop {
            sleep(REFRESH_INTERVAL).await;
            match self {
                Self::Resp(pool) => pool.route.refresh().await,
                Self::Etcd(_) => {}
                Self::Cassandra(cql) => cql.reconnect().await,
            }
        }
    }

    pub(super) async fn send(&self, call: &Call) -> Result<Response, Refusal> {
        match self {
            Self::Resp(pool) => {
                let mut answers = Vec::new();
                pool.with(async |resp| resp.call(std::slice::from_ref(call), &mut answers).await).await?;
                answers.pop().ok_or(NO_ANSWER)?.told
            }
            Self::Etcd(etcd) => etcd.send(call).await,
            Self::Cassandra(cql) => cql.send(call).await,
        }
    }

    /// Writes the call's value, or returns false if its key exists. Cassandra can only do this serially.
    pub(super) async fn insert_if_absent(&self, call: &Call, is_serial: bool) -> Result<bool, Refusal> {
        match self {
            Self::Resp(pool) => {
                let (key, mut value) = (call.key.as_bytes(), Vec::new());
                call.value.write(&mut value);
                let prefix: &[&[u8]] = if is_serial { &[b"TW.WITH", b"SERIAL", b"yes", b"--"] } else { &[] };
                let words = [prefix, &[b"SET", key, &value, b"NX"]].concat();
                Ok(pool.with(async |resp| resp.command(key, &words).await).await?? != Reply::Nil)
            }
            Self::Etcd(_) => Err(UNSUPPORTED),
            Self::Cassandra(cql) => cql.insert_if_absent(call).await,
        }
    }
}

/// RESP connections for each request in flight.
pub(super) struct Pool {
    route: Arc<Shared>,
    options: Arc<RespOptions>,
    idle: RefCell<Vec<Resp>>,
}

impl Pool {
    /// Runs `request` on idle connections, which are closed if it times out.
    async fn with<T>(&self, request: impl AsyncFnOnce(&mut Resp) -> T) -> Result<T, Refusal> {
        let idle = self.idle.borrow_mut().pop();
        let mut resp = idle.unwrap_or_else(|| Resp::new(self.route.clone(), self.options.clone(), 0));
        let reply = timeout(CLIENT_TIMEOUT, request(&mut resp)).await.map_err(|_| NO_ANSWER)?;
        self.idle.borrow_mut().push(resp);
        Ok(reply)
    }
}
