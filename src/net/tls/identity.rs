//! Loads and validates the TLS credentials of a node or client.

use std::ops::Range;
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::atomic::AtomicU16;
use std::sync::{Arc, OnceLock, PoisonError, RwLock};
use std::time::Duration;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, RootCertStore};

use super::config::provider;
use super::error::{bad_certificate, setup_error};
use super::pem::{certificates, certified, parsed, private_key, read};
use super::subject::{check_name, cluster_of_authority, is_admin, subject_name, subject_of, user_of};
use super::{PeerIdentity, Role, SECONDS_A_DAY, TlsError};
use crate::net::fingerprint::Fingerprint;
use crate::ring::record::{LATEST_VERSION, OLDEST_VERSION};

/// The TLS credentials of a node or client: its certificate, its private key and the authorities it trusts.
#[derive(Clone)]
pub struct Identity {
    pub(super) cluster: Arc<str>,
    bearer: PeerIdentity,
    /// Shared by all clones, so that a renewal reaches every endpoint and listener.
    credentials: Arc<RwLock<Credentials>>,
    pub(super) provider: Arc<CryptoProvider>,
    reset_key: Arc<::ring::hmac::Key>,
    /// Hash of the cluster's first layout; `None` for clients.
    pub(super) layout: Option<u64>,
    /// The protocol versions that this program speaks.
    pub(super) versions: RangeInclusive<u16>,
    /// The lowest protocol version allowed on links between nodes, or 0 while it is unknown. Shared by all clones.
    pub(super) peer_version_min: Arc<AtomicU16>,
    /// The cluster's ID, once the node has a record with one. Shared by all clones.
    pub(super) cluster_id: Arc<OnceLock<u64>>,
    refused: Arc<[Fingerprint]>,
}

/// The part of an identity that can be replaced while the process runs.
#[derive(Clone)]
pub(super) struct Credentials {
    pub certified: Arc<CertifiedKey>,
    pub roots: Arc<RootCertStore>,
    /// Expiry of the certificate, in Unix seconds.
    not_after_s: i64,
    /// Validity of the certificate that expires first in the chain, in Unix seconds.
    validity_s: Range<i64>,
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
        Self::parse(authority_pem.expose(), certificate_pem.expose(), key_pem.expose(), origins, wall_ms)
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
        let authorities = certificates(authority_pem, &origins.authority)?;
        for root in &authorities {
            cluster_of_authority(root, &origins.authority)?;
            let refused = |error: rustls::Error| bad_certificate(&origins.authority, error);
            roots.add(root.clone()).map_err(refused)?;
        }
        let roots = Arc::new(roots);
        let chain = certificates(certificate_pem, &origins.certificate)?;
        let key = private_key(key_pem, &origins.key)?;
        let reset_key = Arc::new(reset_key(&key));
        let certified = certified(chain, key, &origins.certificate, &origins.key)?;
        let end_entity = &certified.cert[0];
        let (cluster, bearer) = subject_of(end_entity, &origins.certificate)?;
        let own = validity_of(end_entity, &origins.certificate)?;
        let not_after_s = own.end;
        let check = |roots: &Arc<RootCertStore>, at_ms| {
            check_issued(&certified, roots, &provider, not_after_s, &origins, at_ms)
        };
        check(&roots, wall_ms)?;
        // The files may hold certificates that the chain does not need, such as a second authority during a replacement.
        let mut paths = Vec::new();
        for root in &authorities {
            let mut only = RootCertStore::empty();
            only.add_parsable_certificates([root.clone()]);
            let only = Arc::new(only);
            if check(&only, wall_ms).is_ok() {
                let breaks_chain = |validity: &Range<i64>| {
                    let after_ms = u64::try_from(validity.end + 1).unwrap_or(0) * 1000;
                    check(&only, after_ms.max(wall_ms)).is_err()
                };
                let chain = certified.cert.iter().filter_map(|link| validity_of(link, &origins.certificate).ok());
                let needed = chain.filter(breaks_chain).chain([validity_of(root, &origins.authority)?]);
                paths.extend(needed.min_by_key(|validity| validity.end));
            }
        }
        let validity_s = paths.into_iter().max_by_key(|validity| validity.end).unwrap_or(own);
        let credentials = Credentials { certified: Arc::new(certified), roots, not_after_s, validity_s };
        let credentials = Arc::new(RwLock::new(credentials));
        let (cluster, peer_version_min, refused) = (cluster.into(), Arc::default(), Arc::default());
        let (layout, versions, cluster_id) = (None, OLDEST_VERSION..=LATEST_VERSION, Arc::default());
        Ok(Self {
            cluster,
            bearer,
            credentials,
            provider,
            reset_key,
            layout,
            versions,
            peer_version_min,
            cluster_id,
            refused,
        })
    }

    /// Replaces the certificate, key and trusted authorities of this identity and all its clones with those of `new`.
    /// Later handshakes use them; open connections are not affected.
    ///
    /// Fails, and changes nothing, if `new` has another subject or cluster, or if `tls.refused` lists its certificate.
    pub(crate) fn renew(&self, new: &Identity) -> Result<(), TlsError> {
        if (&new.bearer, &new.cluster) != (&self.bearer, &self.cluster) {
            let (found, expected) = (&new.bearer, &self.bearer);
            let why = format!("it is for {found} of {}, but this is {expected} of {}", new.cluster, self.cluster);
            return Err(TlsError::BadCertificate { origin: "the new certificate".to_owned(), why });
        }
        let credentials = new.credentials();
        self.check_refused(&credentials.certified.cert[0], &new.bearer)?;
        *self.credentials.write().unwrap_or_else(PoisonError::into_inner) = credentials;
        Ok(())
    }

    /// Returns a snapshot of the current credentials.
    pub(super) fn credentials(&self) -> Credentials {
        self.credentials.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Sets the hash of the cluster's first layout. Links to nodes with a different hash are refused.
    pub fn with_layout(self, hash: u64) -> Self {
        Self { layout: Some(hash), ..self }
    }

    /// Returns this identity without its layout, for opening client links.
    pub(crate) fn without_layout(&self) -> Self {
        Self { layout: None, ..self.clone() }
    }

    /// Sets the fingerprints of certificates whose links are refused. Fails if this identity's own certificate is
    /// listed.
    pub fn refusing(self, refused: &[Fingerprint]) -> Result<Self, TlsError> {
        let identity = Self { refused: refused.into(), ..self };
        identity.check_refused(&identity.credentials().certified.cert[0], &identity.bearer)?;
        Ok(identity)
    }

    /// Returns the fingerprint of this identity's certificate.
    pub fn fingerprint(&self) -> Fingerprint {
        Fingerprint::of(&self.credentials().certified.cert[0])
    }

    /// Returns the role and name in this identity's certificate.
    pub fn bearer(&self) -> &PeerIdentity {
        &self.bearer
    }

    /// Returns true if this identity has an admin certificate.
    pub(crate) fn is_admin(&self) -> bool {
        is_admin(&self.credentials().certified.cert[0])
    }

    /// Returns the user that this identity's certificate names, if any.
    pub(crate) fn user(&self) -> Option<String> {
        user_of(&self.credentials().certified.cert[0])
    }

    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    /// Returns the whole days from `wall_ms` until the certificate or any authority in its chain expires, whichever
    /// comes first; negative after expiry.
    pub fn days_left(&self, wall_ms: u64) -> i64 {
        days_until(self.validity_s().end, wall_ms)
    }

    /// Returns the validity, in Unix seconds, of the certificate that expires first in the chain, root included.
    pub(crate) fn validity_s(&self) -> Range<i64> {
        self.credentials().validity_s
    }

    /// Returns true if an authority in the chain expires at least a day before the certificate does.
    pub(crate) fn outlives_authority(&self) -> bool {
        let credentials = self.credentials();
        credentials.not_after_s - credentials.validity_s.end >= SECONDS_A_DAY as i64
    }

    /// Returns the TLS server name to request when dialling the node `name`.
    pub(in crate::net) fn server_name(&self, name: &str) -> Result<String, TlsError> {
        check_name("node", name)?;
        Ok(subject_name(name, Role::Node, &self.cluster))
    }

    /// Returns the subject of a peer's certificate, after checking its cluster and the refused list. The handshake has
    /// already checked the issuer.
    pub(in crate::net) fn identify(&self, certificate: &CertificateDer<'_>) -> Result<PeerIdentity, TlsError> {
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

    /// Returns the key that signs QUIC stateless resets. Peers accept a restarted node's reset only under the key it
    /// used before, so the reset key is derived from the private key. Renewing the certificate keeps the old reset key,
    /// because open links depend on it; peers therefore notice the first crash after a renewal only by timeout.
    pub(in crate::net) fn reset_key(&self) -> Arc<::ring::hmac::Key> {
        self.reset_key.clone()
    }

    /// Returns the key by which this node recognizes its own connection IDs. It is not secret, but stable across
    /// restarts.
    pub(in crate::net) fn connection_id_key(&self) -> u64 {
        let mark = ::ring::hmac::sign(&self.reset_key, b"connection ids");
        mark.as_ref().iter().take(8).fold(0, |key, byte| key << 8 | u64::from(*byte))
    }
}

struct Origins {
    authority: String,
    certificate: String,
    key: String,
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
        rustls::Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. })
            if not_after.as_secs() as i64 != not_after_s =>
        {
            let days = now.as_secs().saturating_sub(not_after.as_secs()) / SECONDS_A_DAY;
            let why = format!("an intermediate authority in its chain expired {days} days ago");
            TlsError::BadCertificate { origin, why }
        }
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

fn validity_of(certificate: &CertificateDer<'_>, origin: &str) -> Result<Range<i64>, TlsError> {
    let certificate = parsed(certificate, origin)?;
    Ok(certificate.validity().not_before.timestamp()..certificate.validity().not_after.timestamp())
}

fn days_until(expiry_s: i64, wall_ms: u64) -> i64 {
    (expiry_s - (wall_ms / 1000) as i64).div_euclid(SECONDS_A_DAY as i64)
}

fn reset_key(key: &PrivateKeyDer<'_>) -> ::ring::hmac::Key {
    let secret = ::ring::hmac::Key::new(::ring::hmac::HMAC_SHA256, key.secret_der());
    let derived = ::ring::hmac::sign(&secret, b"tidewater stateless reset");
    ::ring::hmac::Key::new(::ring::hmac::HMAC_SHA256, derived.as_ref())
}
