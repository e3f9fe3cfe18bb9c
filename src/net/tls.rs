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
//! Keys are ECDSA P-256. Ed25519 would work for QUIC, but the RESP listener uses the same certificate, and some Redis
//! clients do not support Ed25519. Links are few and long-lived, so signature cost does not matter.
//!
//! Session resumption is disabled: handshakes are rare, and each must verify both certificates again.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, SanType,
};
use rustls::client::danger::ServerCertVerifier;
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, RootCertStore};
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::fingerprint::Fingerprint;
use super::seed::AnyNode;

/// The wire protocol version, for node-to-node and client links. It must change whenever the encoding of a message
/// changes. It is negotiated by ALPN, so incompatible versions never exchange application data.
pub const PROTOCOL: u32 = 5;

const DOMAIN: &str = "tidewater";
const SECONDS_A_DAY: u64 = 86_400;
/// Certificates are valid from two days before their creation, because clocks can differ by many hours when local time
/// is mistaken for UTC.
const BACKDATE_SECONDS: u64 = 2 * SECONDS_A_DAY;
/// A hundred years. A longer validity is a typing mistake, and the bound keeps dates from overflowing.
const VALID_DAYS_MAX: u32 = 36_525;

/// The kind of process that a certificate identifies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    Node,
    Client,
}

impl Role {
    fn label(self) -> &'static str {
        match self {
            Role::Node => "node",
            Role::Client => "client",
        }
    }
}

/// The role and name in a certificate, which identify one end of a link.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum PeerIdentity {
    Node(String),
    Client(String),
}

impl PeerIdentity {
    pub fn name(&self) -> &str {
        match self {
            PeerIdentity::Node(name) | PeerIdentity::Client(name) => name,
        }
    }

    pub fn role(&self) -> Role {
        match self {
            PeerIdentity::Node(_) => Role::Node,
            PeerIdentity::Client(_) => Role::Client,
        }
    }
}

impl std::fmt::Display for PeerIdentity {
    fn fmt(&self, out: &mut std::fmt::Formatter) -> std::fmt::Result {
        write!(out, "{} {}", self.role().label(), self.name())
    }
}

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
         restart them"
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

/// A certificate and its private key, both in PEM form.
#[derive(Clone)]
pub struct IssuedCertificate {
    pub certificate_pem: String,
    pub key_pem: String,
}

/// A cluster's certificate authority, including the private key that signs node and client certificates.
pub struct ClusterAuthority {
    cluster: String,
    certificate_pem: String,
    issuer: Issuer<'static, KeyPair>,
}

impl ClusterAuthority {
    /// Creates an authority, valid for `valid_days` from `wall_ms` (Unix time). Every certificate it issues names
    /// `cluster`.
    pub fn create(cluster: &str, valid_days: u32, wall_ms: u64) -> Result<Self, TlsError> {
        check_name("cluster", cluster)?;
        let key = new_key()?;
        let mut params = params_valid_for(valid_days, wall_ms)?;
        params.distinguished_name = distinguished_name(&format!("Tidewater authority of {cluster}"), cluster);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let certificate_pem = params.self_signed(&key).map_err(creation_error)?.pem();
        Ok(Self { cluster: cluster.to_owned(), certificate_pem, issuer: Issuer::new(params, key) })
    }

    /// Parses an authority from its PEM certificate and key.
    pub fn from_pem(certificate_pem: &str, key_pem: &str) -> Result<Self, TlsError> {
        let (certificate_origin, key_origin) = ("the given text".to_owned(), "the given text".to_owned());
        Self::parse(certificate_pem, key_pem, certificate_origin, key_origin)
    }

    /// Loads an authority from its PEM certificate and key files.
    pub fn load(certificate: &Path, key: &Path) -> Result<Self, TlsError> {
        let certificate_pem = read("the authority's certificate", certificate)?;
        let key_pem = read("the authority's key", key)?;
        Self::parse(&certificate_pem, &key_pem, certificate.display().to_string(), key.display().to_string())
    }

    fn parse(certificate_pem: &str, key_pem: &str, certificate: String, key: String) -> Result<Self, TlsError> {
        let chain = certificates(certificate_pem, &certificate)?;
        let cluster = cluster_of_authority(&chain[0], &certificate)?;
        certified(chain, private_key(key_pem, &key)?, &certificate, &key)?;
        let unusable = |error: rcgen::Error| TlsError::BadKey { origin: key.clone(), why: error.to_string() };
        let key_pair = KeyPair::from_pem(key_pem).map_err(unusable)?;
        let issuer = Issuer::from_ca_cert_pem(certificate_pem, key_pair)
            .map_err(|error| TlsError::BadCertificate { origin: certificate, why: error.to_string() })?;
        Ok(Self { cluster, certificate_pem: certificate_pem.to_owned(), issuer })
    }

    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    /// Returns the authority's public certificate, which every node and client must trust.
    pub fn certificate_pem(&self) -> &str {
        &self.certificate_pem
    }

    /// Returns the authority's private key. Keep it secret.
    pub fn key_pem(&self) -> String {
        self.issuer.key().serialize_pem()
    }

    /// Issues a certificate for `name`. `hosts` lists further host names and IP addresses, for Redis clients that
    /// verify the host.
    pub fn issue(
        &self,
        name: &str,
        role: Role,
        hosts: &[String],
        valid_days: u32,
        wall_ms: u64,
    ) -> Result<IssuedCertificate, TlsError> {
        check_name(role.label(), name)?;
        let key = new_key()?;
        let mut params = params_valid_for(valid_days, wall_ms)?;
        params.distinguished_name = distinguished_name(name, &self.cluster);
        params.subject_alt_names = vec![dns_name(&subject_name(name, role, &self.cluster))?];
        for host in hosts {
            params.subject_alt_names.push(match host.parse() {
                Ok(address) => SanType::IpAddress(address),
                Err(_) => extra_host(host)?,
            });
        }
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if role == Role::Node {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
        }
        params.use_authority_key_identifier_extension = true;
        let certificate = params.signed_by(&key, &self.issuer).map_err(creation_error)?;
        Ok(IssuedCertificate { certificate_pem: certificate.pem(), key_pem: key.serialize_pem() })
    }
}

/// The TLS credentials of a node or client: its certificate, its private key and the authorities it trusts.
#[derive(Clone)]
pub struct Identity {
    cluster: Arc<str>,
    bearer: PeerIdentity,
    certified: Arc<CertifiedKey>,
    roots: Arc<RootCertStore>,
    provider: Arc<CryptoProvider>,
    reset_key: Arc<::ring::hmac::Key>,
    not_after_s: i64,
    /// Hash of the node's layout; `None` for clients.
    layout: Option<u64>,
    refused: Arc<[Fingerprint]>,
}

impl std::fmt::Debug for Identity {
    fn fmt(&self, out: &mut std::fmt::Formatter) -> std::fmt::Result {
        write!(out, "Identity({} of {})", self.bearer, self.cluster)
    }
}

impl Identity {
    /// Parses PEM texts. Checks that the key matches the certificate, that the authority issued the certificate, and
    /// that it is valid at `wall_ms` (Unix time).
    pub fn from_pem(authority_pem: &str, certificate_pem: &str, key_pem: &str, wall_ms: u64) -> Result<Self, TlsError> {
        let origins = Origins {
            authority: "the given authority".to_owned(),
            certificate: "the given certificate".to_owned(),
            key: "the given key".to_owned(),
        };
        Self::parse(authority_pem, certificate_pem, key_pem, origins, wall_ms)
    }

    /// Loads PEM files, with the checks of [`Identity::from_pem`].
    pub fn load(authority: &Path, certificate: &Path, key: &Path, wall_ms: u64) -> Result<Self, TlsError> {
        let authority_pem = read("the authority's certificate", authority)?;
        let certificate_pem = read("the certificate", certificate)?;
        let key_pem = read("the key", key)?;
        let origins = Origins {
            authority: authority.display().to_string(),
            certificate: certificate.display().to_string(),
            key: key.display().to_string(),
        };
        Self::parse(&authority_pem, &certificate_pem, &key_pem, origins, wall_ms)
    }

    fn parse(
        authority_pem: &str,
        certificate_pem: &str,
        key_pem: &str,
        origins: Origins,
        wall_ms: u64,
    ) -> Result<Self, TlsError> {
        let provider = Arc::new(provider());
        let mut roots = RootCertStore::empty();
        for root in certificates(authority_pem, &origins.authority)? {
            cluster_of_authority(&root, &origins.authority)?;
            let refused = |error: rustls::Error| bad_certificate(&origins.authority, error);
            roots.add(root).map_err(refused)?;
        }
        let roots = Arc::new(roots);
        let chain = certificates(certificate_pem, &origins.certificate)?;
        let key = private_key(key_pem, &origins.key)?;
        let reset_key = Arc::new(reset_key(&key));
        let certified = certified(chain, key, &origins.certificate, &origins.key)?;
        let end_entity = &certified.cert[0];
        let (cluster, bearer) = subject_of(end_entity, &origins.certificate)?;
        let not_after_s = parsed(end_entity, &origins.certificate)?.validity().not_after.timestamp();
        check_issued(&certified, &roots, &provider, not_after_s, &origins, wall_ms)?;
        let certified = Arc::new(certified);
        let (cluster, refused) = (cluster.into(), Arc::default());
        Ok(Self { cluster, bearer, certified, roots, provider, reset_key, not_after_s, layout: None, refused })
    }

    /// Sets this node's layout hash. Links to nodes with a different hash are refused.
    pub fn with_layout(self, hash: u64) -> Self {
        Self { layout: Some(hash), ..self }
    }

    /// Sets the fingerprints of certificates whose links are refused. Fails if this identity's own certificate is
    /// listed.
    pub fn refusing(self, refused: &[Fingerprint]) -> Result<Self, TlsError> {
        let identity = Self { refused: refused.into(), ..self };
        identity.check_refused(&identity.certified.cert[0], &identity.bearer)?;
        Ok(identity)
    }

    /// Returns the fingerprint of this identity's certificate.
    pub fn fingerprint(&self) -> Fingerprint {
        Fingerprint::of(&self.certified.cert[0])
    }

    /// Returns the role and name in this identity's certificate.
    pub fn bearer(&self) -> &PeerIdentity {
        &self.bearer
    }

    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    /// Returns the whole days from `wall_ms` until the certificate expires; negative after expiry.
    pub fn days_left(&self, wall_ms: u64) -> i64 {
        (self.not_after_s - (wall_ms / 1000) as i64).div_euclid(SECONDS_A_DAY as i64)
    }

    /// Returns the TLS server name to request when dialling the node `name`.
    pub(super) fn server_name(&self, name: &str) -> Result<String, TlsError> {
        check_name("node", name)?;
        Ok(subject_name(name, Role::Node, &self.cluster))
    }

    /// Returns the subject of a peer's certificate, after checking its cluster and the refused list. The handshake has
    /// already checked the issuer.
    pub(super) fn identify(&self, certificate: &CertificateDer<'_>) -> Result<PeerIdentity, TlsError> {
        let origin = "of the peer";
        let (cluster, bearer) = subject_of(certificate, origin)?;
        if cluster != *self.cluster {
            let why = format!("it belongs to cluster {cluster}, not to {}", self.cluster);
            return Err(TlsError::BadCertificate { origin: "the certificate of the peer".to_owned(), why });
        }
        self.check_refused(certificate, &bearer)?;
        Ok(bearer)
    }

    fn check_refused(&self, certificate: &CertificateDer<'_>, bearer: &PeerIdentity) -> Result<(), TlsError> {
        if !self.refused.is_empty() && self.refused.contains(&Fingerprint::of(certificate)) {
            return Err(TlsError::Refused { bearer: bearer.clone() });
        }
        Ok(())
    }

    /// Fails if the negotiated ALPN `protocol` shows that the peer's layout differs (see `node_alpn`).
    pub(super) fn check_layout(&self, peer: &PeerIdentity, protocol: Option<&[u8]>) -> Result<(), TlsError> {
        if protocol != Some(node_alpn().as_bytes()) {
            return Ok(());
        }
        Err(TlsError::OtherLayout { one: self.bearer.clone(), other: peer.clone() })
    }

    /// Returns the ALPN protocols to offer and accept, most preferred first.
    fn protocols(&self) -> Vec<Vec<u8>> {
        let of_nodes = self.layout.map(|hash| [format!("{} {hash:016x}", node_alpn()), node_alpn()]);
        of_nodes.into_iter().flatten().chain([alpn()]).map(String::into_bytes).collect()
    }

    /// Returns the key that signs QUIC stateless resets. Peers accept a restarted node's reset only under the key it
    /// used before, so the key is derived from the private key.
    pub(super) fn reset_key(&self) -> Arc<::ring::hmac::Key> {
        self.reset_key.clone()
    }

    /// Returns the key by which this node recognizes its own connection IDs. It is not secret, but stable across
    /// restarts.
    pub(super) fn connection_id_key(&self) -> u64 {
        let mark = ::ring::hmac::sign(&self.reset_key, b"connection ids");
        mark.as_ref().iter().take(8).fold(0, |key, byte| key << 8 | u64::from(*byte))
    }

    pub(super) fn quic_server(&self) -> Result<QuicServerConfig, TlsError> {
        let verifier = WebPkiClientVerifier::builder_with_provider(self.roots.clone(), self.provider.clone())
            .build()
            .map_err(setup_error)?;
        let mut config = rustls::ServerConfig::builder_with_provider(self.provider.clone())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(setup_error)?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(self.certified.clone())));
        config.alpn_protocols = self.protocols();
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        QuicServerConfig::try_from(config).map_err(setup_error)
    }

    /// Builds the client configuration for dialling a node by name.
    pub(super) fn quic_client(&self) -> Result<QuicClientConfig, TlsError> {
        let verifier = WebPkiServerVerifier::builder_with_provider(self.roots.clone(), self.provider.clone())
            .build()
            .map_err(setup_error)?;
        self.quic_client_with(verifier)
    }

    /// Builds the client configuration that accepts any node of this cluster.
    pub(super) fn quic_client_of_any_node(&self) -> Result<QuicClientConfig, TlsError> {
        let inner = WebPkiServerVerifier::builder_with_provider(self.roots.clone(), self.provider.clone())
            .build()
            .map_err(setup_error)?;
        self.quic_client_with(Arc::new(AnyNode { inner, cluster: self.cluster.clone() }))
    }

    fn quic_client_with(&self, verifier: Arc<dyn ServerCertVerifier>) -> Result<QuicClientConfig, TlsError> {
        let mut config = rustls::ClientConfig::builder_with_provider(self.provider.clone())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(setup_error)?
            .dangerous()
            .with_custom_certificate_verifier(verifier)
            .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(self.certified.clone())));
        config.alpn_protocols = self.protocols();
        config.resumption = Resumption::disabled();
        QuicClientConfig::try_from(config).map_err(setup_error)
    }
}

/// Performs the server side of TLS handshakes with Redis clients.
#[derive(Clone)]
pub struct TlsAcceptor(tokio_rustls::TlsAcceptor);

/// A TLS connection with a Redis client.
pub type TlsStream = tokio_rustls::server::TlsStream<tokio::net::TcpStream>;

impl TlsAcceptor {
    pub async fn accept(&self, stream: tokio::net::TcpStream) -> std::io::Result<TlsStream> {
        self.0.accept(stream).await
    }
}

/// Builds the TLS acceptor for the RESP listener. With `require_client_cert`, clients need a certificate from the
/// cluster's authority.
pub fn resp_server_config(identity: &Identity, require_client_cert: bool) -> Result<TlsAcceptor, TlsError> {
    let builder = rustls::ServerConfig::builder_with_provider(identity.provider.clone())
        .with_safe_default_protocol_versions()
        .map_err(setup_error)?;
    let builder = if require_client_cert {
        let verifier = WebPkiClientVerifier::builder_with_provider(identity.roots.clone(), identity.provider.clone())
            .build()
            .map_err(setup_error)?;
        builder.with_client_cert_verifier(verifier)
    } else {
        builder.with_no_client_auth()
    };
    let mut config = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(identity.certified.clone())));
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(TlsAcceptor(tokio_rustls::TlsAcceptor::from(Arc::new(config))))
}

/// Returns the host names and addresses in the certificate at `path`, in the form that [`ClusterAuthority::issue`]
/// takes.
pub fn hosts_of(path: &Path) -> Result<Vec<String>, TlsError> {
    let origin = path.display().to_string();
    let chain = certificates(&read("the certificate", path)?, &origin)?;
    let certificate = parsed(&chain[0], &origin)?;
    let names = certificate
        .subject_alternative_name()
        .map_err(|error| TlsError::BadCertificate { origin, why: error.to_string() })?;
    let Some(names) = names else { return Ok(Vec::new()) };
    Ok(names.value.general_names.iter().filter_map(host_of).collect())
}

/// Writes a new world-readable file. Fails if the file exists.
pub fn write_certificate(path: &Path, pem: &str) -> Result<(), TlsError> {
    write_new(path, pem, 0o644)
}

/// Writes a new file that has mode 0600 from its creation. Fails if the file exists.
pub fn write_key(path: &Path, pem: &str) -> Result<(), TlsError> {
    write_new(path, pem, 0o600)
}

struct Origins {
    authority: String,
    certificate: String,
    key: String,
}

/// The base ALPN protocol, which all endpoints offer. Clients offer only this one.
fn alpn() -> String {
    format!("{DOMAIN}/{PROTOCOL}")
}

/// The ALPN protocol that signals a layout mismatch. Nodes offer it directly after the same string extended by their
/// layout hash. The first common entry wins, so it is selected exactly when two nodes have different hashes.
fn node_alpn() -> String {
    format!("{} layout", alpn())
}

/// The cipher suites, AES-128 before AES-256: it is secure enough here and needs fewer rounds per packet.
fn provider() -> CryptoProvider {
    use rustls::crypto::ring::{cipher_suite, default_provider};
    let mut provider = default_provider();
    provider.cipher_suites = vec![
        cipher_suite::TLS13_AES_128_GCM_SHA256,
        cipher_suite::TLS13_AES_256_GCM_SHA384,
        cipher_suite::TLS13_CHACHA20_POLY1305_SHA256,
        cipher_suite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
        cipher_suite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,
        cipher_suite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
    ];
    provider
}

pub(super) fn subject_name(name: &str, role: Role, cluster: &str) -> String {
    format!("{name}.{}.{cluster}.{DOMAIN}", role.label())
}

/// Parses the cluster and the subject from the certificate's single name under `.tidewater`.
pub(super) fn subject_of(certificate: &CertificateDer<'_>, origin: &str) -> Result<(String, PeerIdentity), TlsError> {
    let certificate = parsed(certificate, origin)?;
    let mut found = Vec::new();
    if let Ok(Some(names)) = certificate.subject_alternative_name() {
        for name in &names.value.general_names {
            if let GeneralName::DNSName(name) = name
                && name.ends_with(&format!(".{DOMAIN}"))
            {
                found.push((*name).to_owned());
            }
        }
    }
    if let [only] = &found[..]
        && let [name, role, cluster, _] = only.split('.').collect::<Vec<_>>()[..]
    {
        match role {
            "node" => return Ok((cluster.to_owned(), PeerIdentity::Node(name.to_owned()))),
            "client" => return Ok((cluster.to_owned(), PeerIdentity::Client(name.to_owned()))),
            _ => {}
        }
    }
    Err(TlsError::NoBearer { origin: origin.to_owned(), found })
}

/// Returns the host name or address in a subject alternative name, skipping the `.tidewater` name.
fn host_of(name: &GeneralName) -> Option<String> {
    match name {
        GeneralName::DNSName(name) if !name.ends_with(&format!(".{DOMAIN}")) => Some((*name).to_owned()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
            let address = v4.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from));
            address.ok().map(|address| address.to_string())
        }
        _ => None,
    }
}

fn cluster_of_authority(certificate: &CertificateDer<'_>, origin: &str) -> Result<String, TlsError> {
    let certificate = parsed(certificate, origin)?;
    let wrong = |why| TlsError::NotAuthority { origin: origin.to_owned(), why };
    if !certificate.is_ca() {
        return Err(wrong("may not issue certificates (is it a node's own certificate?)"));
    }
    let cluster = certificate.subject().iter_organization().next().and_then(|part| part.as_str().ok());
    cluster.map(str::to_owned).ok_or_else(|| wrong("names no cluster as its organization"))
}

/// Checks that one of `roots` issued `certified` and that it is valid at `wall_ms`, as every peer will.
fn check_issued(
    certified: &CertifiedKey,
    roots: &Arc<RootCertStore>,
    provider: &Arc<CryptoProvider>,
    not_after_s: i64,
    origins: &Origins,
    wall_ms: u64,
) -> Result<(), TlsError> {
    let verifier =
        WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone()).build().map_err(setup_error)?;
    let now = UnixTime::since_unix_epoch(Duration::from_millis(wall_ms));
    let Err(error) = verifier.verify_client_cert(&certified.cert[0], &certified.cert[1..], now) else {
        return Ok(());
    };
    let origin = origins.certificate.clone();
    Err(match error {
        rustls::Error::InvalidCertificate(CertificateError::Expired | CertificateError::ExpiredContext { .. }) => {
            let days = ((wall_ms / 1000) as i64 - not_after_s) / SECONDS_A_DAY as i64;
            TlsError::Expired { origin, days }
        }
        rustls::Error::InvalidCertificate(
            CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. },
        ) => TlsError::NotValidYet { origin },
        rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature) => {
            let why = error.to_string();
            TlsError::ForeignAuthority { origin, authority: origins.authority.clone(), why }
        }
        error => bad_certificate(&origin, error),
    })
}

fn certified(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    certificate_origin: &str,
    key_origin: &str,
) -> Result<CertifiedKey, TlsError> {
    CertifiedKey::from_der(chain, key, &provider()).map_err(|error| match error {
        rustls::Error::InconsistentKeys(_) => {
            TlsError::KeyMismatch { key: key_origin.to_owned(), certificate: certificate_origin.to_owned() }
        }
        error => TlsError::BadKey { origin: key_origin.to_owned(), why: error.to_string() },
    })
}

/// Parses all certificates in a PEM text. Fails if there are none.
fn certificates(pem: &str, origin: &str) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let not_pem = |why: String| TlsError::NotPem { what: "certificate", origin: origin.to_owned(), why };
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    match chain {
        Ok(chain) if !chain.is_empty() => Ok(chain),
        Ok(_) => Err(not_pem("no section BEGIN CERTIFICATE".to_owned())),
        Err(error) => Err(not_pem(error.to_string())),
    }
}

fn private_key(pem: &str, origin: &str) -> Result<PrivateKeyDer<'static>, TlsError> {
    PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(|error| TlsError::NotPem {
        what: "private key",
        origin: origin.to_owned(),
        why: error.to_string(),
    })
}

fn parsed<'a>(certificate: &'a CertificateDer<'_>, origin: &str) -> Result<X509Certificate<'a>, TlsError> {
    match X509Certificate::from_der(certificate) {
        Ok((_, certificate)) => Ok(certificate),
        Err(error) => Err(TlsError::BadCertificate { origin: origin.to_owned(), why: error.to_string() }),
    }
}

fn reset_key(key: &PrivateKeyDer<'_>) -> ::ring::hmac::Key {
    let secret = ::ring::hmac::Key::new(::ring::hmac::HMAC_SHA256, key.secret_der());
    let derived = ::ring::hmac::sign(&secret, b"tidewater stateless reset");
    ::ring::hmac::Key::new(::ring::hmac::HMAC_SHA256, derived.as_ref())
}

fn params_valid_for(valid_days: u32, wall_ms: u64) -> Result<CertificateParams, TlsError> {
    if !(1..=VALID_DAYS_MAX).contains(&valid_days) {
        return Err(TlsError::BadValidity { days: valid_days });
    }
    // A clock beyond the year 5000 is broken; the bound keeps the date arithmetic from overflowing.
    let now_s = (wall_ms / 1000).min(95_617_584_000);
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    let mut params = CertificateParams::default();
    params.not_before = epoch + Duration::from_secs(now_s.saturating_sub(BACKDATE_SECONDS));
    params.not_after = epoch + Duration::from_secs(now_s + u64::from(valid_days) * SECONDS_A_DAY);
    Ok(params)
}

fn distinguished_name(common_name: &str, cluster: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, common_name);
    name.push(DnType::OrganizationName, cluster);
    name
}

fn dns_name(name: &str) -> Result<SanType, TlsError> {
    Ok(SanType::DnsName(name.try_into().map_err(creation_error)?))
}

fn extra_host(host: &str) -> Result<SanType, TlsError> {
    let lower = host.to_ascii_lowercase();
    // For a wildcard, validate the domain that it covers.
    let plain = lower.strip_prefix("*.").unwrap_or(&lower);
    if plain.ends_with(&format!(".{DOMAIN}")) || plain == DOMAIN || ServerName::try_from(plain).is_err() {
        return Err(TlsError::BadHost { host: host.to_owned() });
    }
    dns_name(host)
}

/// Checks that `name` can be used as one DNS label.
fn check_name(what: &'static str, name: &str) -> Result<(), TlsError> {
    let inner = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    let ends = |byte: Option<&u8>| byte.is_some_and(u8::is_ascii_alphanumeric);
    let bytes = name.as_bytes();
    if bytes.len() <= 63 && ends(bytes.first()) && ends(bytes.last()) && bytes.iter().all(inner) {
        return Ok(());
    }
    Err(TlsError::BadName { what, name: name.to_owned() })
}

fn new_key() -> Result<KeyPair, TlsError> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(creation_error)
}

fn read(what: &'static str, path: &Path) -> Result<String, TlsError> {
    std::fs::read_to_string(path).map_err(|source| TlsError::Unreadable { what, path: path.to_owned(), source })
}

fn write_new(path: &Path, text: &str, mode: u32) -> Result<(), TlsError> {
    let wrong = |source: io::Error| match source.kind() {
        io::ErrorKind::AlreadyExists => TlsError::Exists { path: path.to_owned() },
        _ => TlsError::Unwritable { path: path.to_owned(), source },
    };
    let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(path).map_err(wrong)?;
    file.write_all(text.as_bytes()).and_then(|()| file.sync_all()).map_err(wrong)
}

fn creation_error(error: rcgen::Error) -> TlsError {
    TlsError::Making { why: error.to_string() }
}

fn setup_error(error: impl std::fmt::Display) -> TlsError {
    TlsError::Setup { why: error.to_string() }
}

fn bad_certificate(origin: &str, error: rustls::Error) -> TlsError {
    TlsError::BadCertificate { origin: origin.to_owned(), why: error.to_string() }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    const DAY_MS: u64 = SECONDS_A_DAY * 1000;
    const NOW_MS: u64 = 1_800_000_000_000;

    fn issue(authority: &ClusterAuthority, name: &str, role: Role) -> IssuedCertificate {
        authority.issue(name, role, &[], 10, NOW_MS).unwrap()
    }

    #[test]
    fn an_identity_reports_its_subject_and_expiry() {
        let authority = ClusterAuthority::create("shop", 100, NOW_MS).unwrap();
        let node = issue(&authority, "n1", Role::Node);
        let identity =
            Identity::from_pem(authority.certificate_pem(), &node.certificate_pem, &node.key_pem, NOW_MS).unwrap();
        assert_eq!(identity.bearer(), &PeerIdentity::Node("n1".to_owned()));
        assert_eq!(identity.cluster(), "shop");
        assert_eq!(identity.days_left(NOW_MS), 10);
        assert_eq!(identity.days_left(NOW_MS + 11 * DAY_MS), -1);
        let client = issue(&authority, "ops", Role::Client);
        let identity =
            Identity::from_pem(authority.certificate_pem(), &client.certificate_pem, &client.key_pem, NOW_MS).unwrap();
        assert_eq!(identity.bearer(), &PeerIdentity::Client("ops".to_owned()));
        resp_server_config(&identity, true).unwrap();
    }

    #[test]
    fn a_reloaded_authority_issues_certificates_that_the_original_trusts() {
        let authority = ClusterAuthority::create("shop", 100, NOW_MS).unwrap();
        let again = ClusterAuthority::from_pem(authority.certificate_pem(), &authority.key_pem()).unwrap();
        assert_eq!(again.cluster(), "shop");
        let node = again.issue("n1", Role::Node, &["localhost".into(), "::1".into()], 10, NOW_MS).unwrap();
        Identity::from_pem(authority.certificate_pem(), &node.certificate_pem, &node.key_pem, NOW_MS).unwrap();
    }

    #[test]
    fn each_invalid_input_has_its_own_error() {
        let authority = ClusterAuthority::create("shop", 100, NOW_MS).unwrap();
        let other = ClusterAuthority::create("shop", 100, NOW_MS).unwrap();
        let (n1, n2) = (issue(&authority, "n1", Role::Node), issue(&authority, "n2", Role::Node));
        let ca = authority.certificate_pem();
        let wrong = |ca: &str, certificate: &str, key: &str, at_ms: u64| {
            Identity::from_pem(ca, certificate, key, at_ms).unwrap_err()
        };
        let (certificate, key) = (&n1.certificate_pem, &n1.key_pem);
        assert!(matches!(wrong(ca, certificate, &n2.key_pem, NOW_MS), TlsError::KeyMismatch { .. }));
        assert!(matches!(wrong(other.certificate_pem(), certificate, key, NOW_MS), TlsError::ForeignAuthority { .. }));
        assert!(matches!(wrong(ca, certificate, key, NOW_MS + 15 * DAY_MS), TlsError::Expired { days: 5, .. }));
        assert!(matches!(wrong(ca, certificate, key, NOW_MS - 3 * DAY_MS), TlsError::NotValidYet { .. }));
        assert!(matches!(wrong(ca, key, certificate, NOW_MS), TlsError::NotPem { what: "certificate", .. }));
        assert!(matches!(wrong(ca, certificate, "rubbish", NOW_MS), TlsError::NotPem { what: "private key", .. }));
        assert!(matches!(wrong(certificate, certificate, key, NOW_MS), TlsError::NotAuthority { .. }));
        assert!(matches!(wrong(ca, ca, &authority.key_pem(), NOW_MS), TlsError::NoBearer { .. }));
        let missing = Path::new("/no/such/file.pem");
        assert!(matches!(Identity::load(missing, missing, missing, NOW_MS).unwrap_err(), TlsError::Unreadable { .. }));
        assert!(ClusterAuthority::from_pem(ca, &other.key_pem()).is_err());
    }

    #[test]
    fn invalid_or_ambiguous_names_are_refused() {
        let authority = ClusterAuthority::create("shop", 100, NOW_MS).unwrap();
        for name in ["", "a.b", "-a", "a_", "n\u{e4}me", &"x".repeat(64)] {
            assert!(matches!(authority.issue(name, Role::Node, &[], 1, NOW_MS), Err(TlsError::BadName { .. })));
        }
        for host in ["n2.node.shop.tidewater", "N2.Node.Shop.Tidewater", "*.tidewater", "", "a b"] {
            let hosts = [host.to_owned()];
            assert!(matches!(authority.issue("n1", Role::Node, &hosts, 1, NOW_MS), Err(TlsError::BadHost { .. })));
        }
        assert!(matches!(authority.issue("n1", Role::Node, &[], 0, NOW_MS), Err(TlsError::BadValidity { days: 0 })));
        assert!(ClusterAuthority::create("two.labels", 1, NOW_MS).is_err());
    }

    #[test]
    fn a_certificate_of_another_cluster_under_one_authority_is_not_ours() {
        let authority = ClusterAuthority::create("shop", 100, NOW_MS).unwrap();
        let mut twin = ClusterAuthority::from_pem(authority.certificate_pem(), &authority.key_pem()).unwrap();
        twin.cluster = "stage".to_owned();
        let ours = issue(&authority, "n1", Role::Node);
        let theirs = issue(&twin, "n1", Role::Node);
        let ca = authority.certificate_pem();
        let identity = Identity::from_pem(ca, &ours.certificate_pem, &ours.key_pem, NOW_MS).unwrap();
        let other = Identity::from_pem(ca, &theirs.certificate_pem, &theirs.key_pem, NOW_MS).unwrap();
        assert!(identity.identify(&identity.certified.cert[0]).is_ok());
        assert!(identity.identify(&other.certified.cert[0]).is_err());
    }

    #[tokio::test]
    async fn the_resp_acceptor_requires_a_client_certificate_only_if_asked() {
        use rustls::ClientConfig;
        use tokio::io::AsyncReadExt;

        // rustls checks against the machine's clock, so these certificates are valid for a century.
        let authority = ClusterAuthority::create("shop", 36_500, 1_000_000_000_000).unwrap();
        let issued = authority.issue("n1", Role::Node, &["localhost".to_owned()], 36_500, 1_000_000_000_000).unwrap();
        let identity =
            Identity::from_pem(authority.certificate_pem(), &issued.certificate_pem, &issued.key_pem, NOW_MS).unwrap();
        for (required, shown) in [(false, false), (true, true), (true, false)] {
            let acceptor = resp_server_config(&identity, required).unwrap();
            let builder = ClientConfig::builder_with_provider(identity.provider.clone())
                .with_safe_default_protocol_versions()
                .unwrap()
                .with_root_certificates(identity.roots.clone());
            let config = match shown {
                true => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity.certified.clone()))),
                false => builder.with_no_client_auth(),
            };
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let near = tokio::net::TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            let far = listener.accept().await.unwrap().0;
            let serve = async move {
                let mut stream = acceptor.accept(far).await?;
                tokio::io::AsyncWriteExt::write_all(&mut stream, b"+PONG").await?;
                tokio::io::AsyncWriteExt::shutdown(&mut stream).await
            };
            let ask = async move {
                let name = ServerName::try_from("localhost").unwrap();
                let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
                let mut received = Vec::new();
                connector.connect(name, near).await?.read_to_end(&mut received).await?;
                io::Result::Ok(received)
            };
            let (served, received) = tokio::join!(serve, ask);
            if required && !shown {
                assert!(served.is_err() && received.is_err(), "a client without a certificate is refused");
            } else {
                served.unwrap();
                assert_eq!(received.unwrap(), b"+PONG");
            }
        }
    }

    #[test]
    fn key_files_are_private_and_never_overwritten() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("key.pem");
        write_key(&path, "secret").unwrap();
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert!(matches!(write_key(&path, "other"), Err(TlsError::Exists { .. })));
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "secret");
    }
}
