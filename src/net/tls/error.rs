//! Errors of certificate handling.

use std::io;
use std::path::PathBuf;

use super::{DOMAIN, PeerIdentity, VALID_DAYS_MAX};

/// A failure to load, create or verify a certificate or key.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("cannot read {what} {path}: {source}")]
    Unreadable { what: &'static str, path: PathBuf, source: io::Error },
    #[error("cannot write {path}: {source}")]
    Unwritable { path: PathBuf, source: io::Error },
    #[error("{path} exists already and was not overwritten: remove it first if it is no longer needed")]
    Exists { path: PathBuf },
    #[error("{origin} contains no {what} in PEM format: {why}")]
    NotPem { what: &'static str, origin: String, why: String },
    #[error("{origin} is not a usable certificate: {why}")]
    BadCertificate { origin: String, why: String },
    #[error("{origin} is not the certificate of a Tidewater cluster's authority: it {why}")]
    NotAuthority { origin: String, why: &'static str },
    #[error(
        "the certificate {origin} must contain exactly one name of the form <name>.<node|client>.<cluster>.{DOMAIN}, found {found:?}"
    )]
    NoBearer { origin: String, found: Vec<String> },
    #[error("the key {key} does not belong to the certificate {certificate}")]
    KeyMismatch { key: String, certificate: String },
    #[error("the key {origin} cannot be used: {why}")]
    BadKey { origin: String, why: String },
    #[error("the certificate {origin} expired {days} days ago: issue a new one (tidewater tls issue)")]
    Expired { origin: String, days: i64 },
    #[error("the certificate {origin} is not valid yet: check this machine's clock")]
    NotValidYet { origin: String },
    #[error("the certificate {origin} was not issued by the authority {authority}: {why}")]
    ForeignAuthority { origin: String, authority: String, why: String },
    #[error(
        "{one} and {other} have different layouts and cannot be linked: give all nodes the same [layout] (addresses may differ) and \
         restart them. Also check that both support the cluster's version, and that a new node uses `join`"
    )]
    OtherLayout { one: PeerIdentity, other: PeerIdentity },
    #[error(
        "the certificate of {bearer} is listed in the setting tls.refused: issue a new one (tidewater tls issue --force)"
    )]
    Refused { bearer: PeerIdentity },
    #[error(
        "{name:?} is not a valid {what} name: use 1 to 63 letters, digits, '-' and '_', starting and ending with a letter or digit"
    )]
    BadName { what: &'static str, name: String },
    #[error("{host:?} is not a valid certificate host: use an IP address or a host name outside .{DOMAIN}")]
    BadHost { host: String },
    #[error("a validity of {days} days is out of range: use 1 to {VALID_DAYS_MAX}")]
    BadValidity { days: u32 },
    #[error("cannot create the certificate: {why}")]
    Making { why: String },
    #[error("cannot set up TLS: {why}")]
    Setup { why: String },
}

pub(super) fn setup_error(error: impl std::fmt::Display) -> TlsError {
    TlsError::Setup { why: error.to_string() }
}

pub(super) fn bad_certificate(origin: &str, error: rustls::Error) -> TlsError {
    TlsError::BadCertificate { origin: origin.to_owned(), why: error.to_string() }
}
