//! The QUIC implementation of the client's transport traits.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::link::{BoxFuture, Dialled, FrameReceiver, FrameSender, PathStats, SendRefused, Transport};
use super::options::ClientOptions;
use crate::net::endpoint::{Endpoint, NetError};
use crate::net::link::{CloseCode, Link, LinkEnd, SendError, Sink};
use crate::net::options::NetOptions;
use crate::net::resolve::LOOKUP_TIMEOUT;
use crate::net::task;
use crate::wire::frame::{Class, FrameError};

/// The time allowed for notifying nodes that the client is closing.
const CLOSE_WAIT_MS: u64 = 200;

pub(crate) struct Quic {
    endpoint: Endpoint,
}

impl Quic {
    /// Opens the client's endpoint. Must be called inside the Tokio runtime that will run its connections.
    pub fn open(options: &ClientOptions) -> Result<Self, NetError> {
        let net = NetOptions {
            dial_timeout_ms: u64::try_from(options.dial_timeout.as_millis()).unwrap_or(u64::MAX),
            ..NetOptions::for_frames(options.frame_bytes_max)
        };
        Ok(Self { endpoint: Endpoint::client(options.identity.clone(), net)? })
    }
}

impl Transport for Quic {
    fn dial<'a>(
        &'a self,
        address: &'a str,
        name: Option<&'a str>,
        receiver: Arc<dyn FrameReceiver>,
    ) -> BoxFuture<'a, Result<Dialled, String>> {
        Box::pin(async move {
            let sink = Arc::new(QuicReceiver(receiver));
            let link = match name {
                Some(name) => self.endpoint.dial(address, name, sink).await,
                None => self.endpoint.dial_any(address, sink).await,
            };
            let link = link.map_err(|error| error.to_string())?;
            Ok(Dialled { name: link.peer().name().to_owned(), wire: Box::new(QuicSender(link)) })
        })
    }

    fn lookup_allowance(&self, address: &str) -> Duration {
        if address.parse::<SocketAddr>().is_ok() { Duration::ZERO } else { LOOKUP_TIMEOUT }
    }

    fn close(&self) {
        let endpoint = self.endpoint.clone();
        // Without a runtime the close notification cannot be sent.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(task::boxed(async move {
                endpoint.close(CloseCode::Done, "the client is done", CLOSE_WAIT_MS).await
            }));
        }
    }
}

struct QuicSender(Link);

impl FrameSender for QuicSender {
    fn send(&self, frame: &Bytes) -> Result<(), SendRefused> {
        self.0.send(Class::Foreground, frame).map_err(|error| match error {
            SendError::Full => SendRefused::Full,
            SendError::Unframeable(FrameError::TooLarge { len, max }) => {
                SendRefused::TooLarge { size: len as u64, limit: max as u64 }
            }
            SendError::Closed | SendError::Unframeable(FrameError::Empty) | SendError::DatagramTooLarge { .. } => {
                SendRefused::Closed
            }
        })
    }

    fn path_stats(&self) -> PathStats {
        let path = self.0.path();
        let round_trip = Duration::from_micros(path.round_trip_us);
        PathStats { packets: path.packets_received, bytes: path.bytes_received, round_trip }
    }

    fn close(&self, why: &str) {
        self.0.close(CloseCode::Done, why);
    }
}

struct QuicReceiver(Arc<dyn FrameReceiver>);

impl Sink for QuicReceiver {
    fn on_frames(&self, _: &Link, _: Class, frames: Vec<Bytes>) {
        self.0.on_frames(frames);
    }

    fn on_datagram(&self, _: &Link, _: Bytes) {}

    fn on_closed(&self, _: &Link, end: &LinkEnd) {
        self.0.on_closed(&end.text);
    }
}
