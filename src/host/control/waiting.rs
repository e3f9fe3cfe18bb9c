//! Tells callers that this node has no cluster record, while it waits to found or to join a cluster.
//!
//! A member that does not answer may hold a cluster's data. Founders therefore wait for an answer from each other, and
//! must be able to give that answer before they start.

use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use tokio::task::JoinSet;

use crate::net::admin::AdminError;
use crate::net::endpoint::{Endpoint, NetError};
use crate::net::link::CloseCode;
use crate::net::options::NetOptions;
use crate::net::tls::Identity;

/// The reason with which a waiting node refuses every link. Other nodes compare this text, so it cannot change.
const WAITING: &str = "it is empty, and waits for the other members before it founds or joins a cluster";
/// The time that the last refusals get to reach their callers.
const CLOSE_WAIT_MS: u64 = 200;
/// The pause between two checks that the QUIC port is free again, and the maximum number of checks.
const RELEASE_PAUSE: Duration = Duration::from_millis(20);
const RELEASE_CHECKS: u32 = 500;

/// A listener on the node's QUIC port that refuses every link with [`WAITING`].
pub(super) struct WaitingListener {
    address: SocketAddr,
    endpoint: Endpoint,
    task: JoinSet<()>,
}

impl WaitingListener {
    pub(super) fn open(address: SocketAddr, identity: Identity) -> Result<Self, NetError> {
        let endpoint = Endpoint::bind(address, identity, NetOptions::default())?;
        let (mut task, listener) = (JoinSet::new(), endpoint.clone());
        task.spawn(async move {
            while let Some(arrival) = listener.accept().await {
                arrival.refuse(CloseCode::NotMember, WAITING);
            }
        });
        Ok(Self { address, endpoint, task })
    }

    /// Stops listening, and waits until the port is free. The socket closes only when its last connection has drained.
    pub(super) async fn close(self) {
        let Self { address, endpoint, mut task } = self;
        endpoint.close(CloseCode::NotMember, WAITING, CLOSE_WAIT_MS).await;
        task.shutdown().await;
        drop(endpoint);
        for _ in 0..RELEASE_CHECKS {
            if UdpSocket::bind(address).is_ok() {
                break;
            }
            tokio::time::sleep(RELEASE_PAUSE).await;
        }
    }
}

/// Returns true if `error` is the refusal of a [`WaitingListener`].
pub(super) fn is_waiting(error: &AdminError) -> bool {
    matches!(error, AdminError::Unreachable(NetError::Refused { why, .. }) if why == WAITING)
}
