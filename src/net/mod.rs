//! The transport layer: QUIC with mutual TLS, shared by nodes and clients. Only this layer imports quinn and rustls.
//!
//! ```text
//!   dial / accept        Link::send(class, frame)                       Sink::on_frames(link, class, frames)
//!        |                      |                                                ^
//!   [endpoint] ---> [link]  3 bounded queues -> one writer ==3 streams==> 3 readers, frames cut from large reads
//!        |                                     datagrams <-------------> Sink::on_datagram
//!    [socket]  <- [fault]  injected loss, delay and partitions, in tests and when `allow_faults` is set
//! ```
//!
//! Each process has one endpoint, which dials and accepts on one UDP socket. A link (one QUIC connection) has one
//! long-lived unidirectional stream per direction and [`Class`](crate::wire::frame::Class): stream 0 is foreground, 1
//! background, 2 large replies. Links between nodes add streams for bulk transfers, probes and large writes.
//! Messages are frames on these streams, because opening a stream costs ten times as much as a frame. Queued frames are written together, and
//! received frames are delivered together.
//!
//! This layer trusts the cluster's certificate authority ([`tls`]), and relies on QUIC for integrity and for order
//! within a stream. A broken link loses its frames in flight without reporting which, so each sender keeps its own
//! deadline. A malformed frame closes its link with [`CloseCode::BadFrame`](link::CloseCode) and affects no other link.
//!
//! Other layers reconnect and choose peers (`host::peers`), decode frames (`wire`) and detect failures. The idle
//! timeout only cleans up links to dead peers; after a one-way partition that can take twice the timeout.

pub(crate) mod admin;
pub(crate) mod closed_ports;
pub(crate) mod endpoint;
pub(crate) mod entropy;
pub(crate) mod fault;
pub(crate) mod fingerprint;
mod handshake_limit;
pub(crate) mod http_post;
pub(crate) mod link;
pub(crate) mod options;
pub(crate) mod resolve;
pub(crate) mod secret;
pub(crate) mod socket;
pub(crate) mod stats;
pub(crate) mod task;
pub mod tls;
mod udp;

#[cfg(test)]
pub(crate) mod tests;
