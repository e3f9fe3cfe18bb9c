//! Sends [`AdminRequest`]s to single nodes by address. The command line uses this, and so does a node that fetches the
//! cluster record before it joins.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;

use super::endpoint::{Endpoint, NetError};
use super::link::{CloseCode, Link, LinkEnd, Sink};
use super::options::NetOptions;
use super::tls::Identity;
use crate::ring::layout::Member;
use crate::wire::admin::{AdminReply, AdminRequest};
use crate::wire::client::{ClientFrame, ServerFrame};
use crate::wire::codec::{self, MESSAGE_BYTES_MAX};
use crate::wire::frame::Class;

/// The time allowed for notifying nodes that the client is closing.
const CLOSE_WAIT_MS: u64 = 200;

/// The reason why a node did not reply to an [`AdminRequest`].
#[derive(Debug, thiserror::Error)]
pub(crate) enum AdminError {
    /// No connection could be opened, so the request was not sent.
    #[error(transparent)]
    Unreachable(#[from] NetError),
    /// The node may have carried out the request.
    #[error("no reply from {address}: {why}")]
    NoReply { address: String, why: String },
}

/// A client for admin requests. Clones share one UDP socket, and calls may run concurrently.
#[derive(Clone)]
pub(crate) struct AdminClient(Endpoint);

impl AdminClient {
    /// Opens the client's socket. Must be called inside a Tokio runtime.
    pub(crate) fn new(identity: Identity, dial_timeout: Duration) -> Result<Self, NetError> {
        let dial_timeout_ms = u64::try_from(dial_timeout.as_millis()).unwrap_or(u64::MAX);
        Endpoint::client(identity, NetOptions { dial_timeout_ms, ..NetOptions::for_frames(MESSAGE_BYTES_MAX) })
            .map(Self)
    }

    /// Sends one request to the node whose QUIC address is `address`, and waits up to `timeout` for the reply. The node
    /// need not be a member. Each call has its own connection, so a restart of the node affects no later call.
    ///
    /// A node that listens on all interfaces and advertises no address reports a wildcard host, such as `0.0.0.0`, in
    /// its status. This method replaces that wildcard with the host of `address`.
    pub(crate) async fn call(
        &self,
        address: &str,
        request: AdminRequest,
        timeout: Duration,
    ) -> Result<AdminReply, AdminError> {
        let (sender, mut replies) = mpsc::channel(1);
        let link = CloseOnDrop(self.0.dial_any(address, Arc::new(ReplySink(sender))).await?);
        let no_reply = |why: String| AdminError::NoReply { address: address.to_owned(), why };
        let frame = codec::encode_message(&ClientFrame::Admin { ticket: 0, request });
        link.0.send(Class::Foreground, &frame).map_err(|error| no_reply(error.to_string()))?;
        let mut reply = match tokio::time::timeout(timeout, replies.recv()).await {
            Ok(Some(reply)) => reply.map_err(no_reply)?,
            Ok(None) | Err(_) => return Err(no_reply(format!("timed out after {} ms", timeout.as_millis()))),
        };
        if let AdminReply::Status(status) = &mut reply {
            replace_wildcard_hosts(&mut status.member, address);
        }
        Ok(reply)
    }

    /// Waits briefly until the nodes have learned that the connections are closed. Call it before the process exits.
    pub(crate) async fn close(&self) {
        self.0.close(CloseCode::Done, "the client is done", CLOSE_WAIT_MS).await;
    }
}

fn replace_wildcard_hosts(member: &mut Member, dialled: &str) {
    let Some((host, _)) = dialled.rsplit_once(':') else { return };
    for address in [&mut member.quic, &mut member.resp, &mut member.http] {
        if let Some(wildcard) = address.parse::<SocketAddr>().ok().filter(|address| address.ip().is_unspecified()) {
            *address = format!("{host}:{}", wildcard.port());
        }
    }
}

/// Closes the link when its call ends or is cancelled.
struct CloseOnDrop(Link);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.close(CloseCode::Done, "the request is finished");
    }
}

/// Passes on the first reply, or the reason why there is none. The channel holds one item, so later ones are dropped.
struct ReplySink(mpsc::Sender<Result<AdminReply, String>>);

impl Sink for ReplySink {
    fn on_frames(&self, _: &Link, _: Class, frames: Vec<Bytes>) {
        let Some(frame) = frames.first() else { return };
        drop(self.0.try_send(match codec::decode_message(frame, MESSAGE_BYTES_MAX) {
            Ok(ServerFrame::Admin { reply, .. }) => Ok(reply),
            Ok(_) => Err("the reply is of another kind".to_owned()),
            Err(error) => Err(error.to_string()),
        }));
    }

    fn on_datagram(&self, _: &Link, _: Bytes) {}

    fn on_closed(&self, _: &Link, end: &LinkEnd) {
        drop(self.0.try_send(Err(end.text.clone())));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::record::tests::layout;

    #[test]
    fn only_wildcard_hosts_are_replaced_by_the_dialled_host() {
        let mut member = layout(1, &["a"]).members.remove(0);
        (member.quic, member.resp) = ("0.0.0.0:9001".into(), "[::]:7001".into());
        replace_wildcard_hosts(&mut member, "n4.example.net:9001");
        assert_eq!([member.quic, member.resp, member.http], ["n4.example.net:9001", "n4.example.net:7001", "a:3"]);
    }
}
