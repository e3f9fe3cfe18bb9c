//! The clients of one host. Every store gets the same timeout, a connection for each request in flight, and no retries.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::deployment::resp_address;
use super::etcd::Etcd;
use super::store::{Product, Store};
use crate::cluster::Outcome;
use crate::network::HOSTS;
use crate::target::resp::{NO_ANSWER, Resp, RespOptions};
use crate::target::slots::Shared;
use crate::target::{Call, Refusal, Response, Target};

/// This exceeds a Tidewater node's own deadline of two seconds, so that the node's error reply arrives.
pub(super) const CLIENT_TIMEOUT: Duration = Duration::from_millis(2_500);
const REFRESH_INTERVAL: Duration = Duration::from_millis(250);

pub(super) enum Client {
    Resp { route: Arc<Shared>, options: Arc<RespOptions>, idle: RefCell<Vec<Resp>> },
    Etcd(Etcd),
}

impl Client {
    /// Tidewater and etcd serve every key through the host's own server. A Redis client must reach the key's primary.
    pub(super) async fn new(store: Store, host: usize) -> Outcome<Self> {
        let seeds: Vec<_> =
            (0..HOSTS.len()).map(|step| resp_address((host + step) % HOSTS.len()).to_string()).collect();
        let (route, wait, greeting) = match store.product() {
            Product::Tidewater { options, .. } => {
                let greeting = format!("TW.CONSISTENCY {options}").split(' ').map(String::from).collect();
                (Shared::pinned(&seeds[0]), 0, Some(greeting))
            }
            Product::Redis { wait } => (Shared::open(&seeds, false).await?, wait, None),
            Product::Etcd => return Ok(Self::Etcd(Etcd::new(host)?)),
        };
        // The timeout in `send` comes first, so that one slow connection does not make other requests avoid a server.
        let options = RespOptions { timeout: CLIENT_TIMEOUT * 2, wait, greeting, greeting_all: None };
        Ok(Self::Resp { route: Arc::new(route), options: Arc::new(options), idle: RefCell::default() })
    }

    /// Keeps the slot map fresh, so that a failover is not prolonged by the client. Never returns.
    pub(super) async fn follow_failovers(&self) {
        loop {
            sleep(REFRESH_INTERVAL).await;
            if let Self::Resp { route, .. } = self {
                route.refresh().await;
            }
        }
    }

    pub(super) async fn send(&self, call: &Call) -> Result<Response, Refusal> {
        let (route, options, idle) = match self {
            Self::Resp { route, options, idle } => (route, options, idle),
            Self::Etcd(etcd) => return etcd.send(call).await,
        };
        let mut target = idle.borrow_mut().pop().unwrap_or_else(|| Resp::new(route.clone(), options.clone(), 0));
        let mut answers = Vec::new();
        timeout(CLIENT_TIMEOUT, target.call(std::slice::from_ref(call), &mut answers)).await.map_err(|_| NO_ANSWER)?;
        idle.borrow_mut().push(target);
        answers.pop().ok_or(NO_ANSWER)?.told
    }
}
