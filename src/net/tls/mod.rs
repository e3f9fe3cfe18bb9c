//! Mutual TLS: one certificate authority per cluster, and one certificate per node and per client.
//!
//! A certificate names its subject in exactly one DNS name under `.tidewater`:
//!
//! ```text
//!   n1.node.shop.tidewater         ops.client.shop.tidewater
//!   ^^ name  ^^^^ cluster          ^^^ name   ^^^^ cluster
//!      ^^^^ role                       ^^^^^^ role
//! ```
//!
//! webpki's ordinary name check therefore rejects the wrong node, a client posing as a node, and a node of another
//! cluster, even if both clusters share an authority. A certificate may list further host names and addresses for the
//! RESP listener.
//!
//! An admin certificate is a client certificate whose subject has the organizational unit `admin`.
//!
//! A client certificate with the unit `user:NAME` has only the rights of that user. An admin certificate that names a
//! user has the unit `admin,user:NAME`.
//!
//! Keys are ECDSA P-256. Ed25519 would work for QUIC, but the RESP listener uses the same certificate, and some Redis
//! clients do not support Ed25519. Links are few and long-lived, so signature cost does not matter.
//!
//! Session resumption is disabled: handshakes are rare, and each must verify both certificates again.

mod alpn;
mod any_node;
mod authority;
mod config;
mod error;
mod identity;
mod pem;
mod subject;
mod tcp_client;

pub(crate) use alpn::Protocol;
pub use authority::{ClusterAuthority, IssuedCertificate};
pub use config::{TlsAcceptor, TlsStream, resp_server_config};
pub use error::TlsError;
pub use identity::Identity;
pub(crate) use pem::read_strict_pem;
pub use pem::{write_certificate, write_key};
pub(crate) use subject::user_in;
pub use subject::{PeerIdentity, Role, hosts_of};
pub(super) use subject::{is_admin, user_of};

const DOMAIN: &str = "tidewater";
/// The organizational unit that marks an admin certificate.
const ADMIN_UNIT: &str = "admin";
/// The start of an organizational unit that names a user.
const USER_UNIT: &str = "user:";
const SECONDS_A_DAY: u64 = 86_400;
/// Certificates are valid from two days before their creation, because clocks can differ by many hours when local time
/// is mistaken for UTC.
const BACKDATE_SECONDS: u64 = 2 * SECONDS_A_DAY;
/// The longest validity, 100 years. Anything longer is a typing mistake, and the bound keeps dates from overflowing.
const VALID_DAYS_MAX: u32 = 36_525;

#[cfg(test)]
mod file_tests;
#[cfg(test)]
mod tests;
