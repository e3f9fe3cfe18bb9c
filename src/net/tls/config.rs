//! Builds the rustls configurations for QUIC links and for the RESP listener.
//!
//! Each handshake builds its configuration from the identity's current credentials, so a renewed certificate takes
//! effect at once. That costs a few allocations, which is little beside the handshake's cryptography.

use std::sync::Arc;

use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use rustls::client::danger::ServerCertVerifier;
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::CryptoProvider;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::SingleCertAndKey;

use super::any_node::AnyNode;
use super::error::setup_error;
use super::{Identity, TlsError};

impl Identity {
    pub(in crate::net) fn quic_server(&self) -> Result<QuicServerConfig, TlsError> {
        let verifier = WebPkiClientVerifier::builder_with_provider(self.credentials().roots, self.provider.clone())
            .build()
            .map_err(setup_error)?;
        let mut config = rustls::ServerConfig::builder_with_provider(self.provider.clone())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(setup_error)?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(self.credentials().certified)));
        config.alpn_protocols = self.protocols(true);
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        QuicServerConfig::try_from(config).map_err(setup_error)
    }

    /// Builds the client configuration for dialling a node by name. `listens` is false for a dial-only endpoint.
    pub(in crate::net) fn quic_client(&self, listens: bool) -> Result<QuicClientConfig, TlsError> {
        let verifier = WebPkiServerVerifier::builder_with_provider(self.credentials().roots, self.provider.clone())
            .build()
            .map_err(setup_error)?;
        self.quic_client_with(verifier, listens)
    }

    /// Builds the client configuration that accepts any node of this cluster.
    pub(in crate::net) fn quic_client_of_any_node(&self, listens: bool) -> Result<QuicClientConfig, TlsError> {
        let inner = WebPkiServerVerifier::builder_with_provider(self.credentials().roots, self.provider.clone())
            .build()
            .map_err(setup_error)?;
        self.quic_client_with(Arc::new(AnyNode { inner, cluster: self.cluster.clone() }), listens)
    }

    fn quic_client_with(
        &self,
        verifier: Arc<dyn ServerCertVerifier>,
        listens: bool,
    ) -> Result<QuicClientConfig, TlsError> {
        let mut config = rustls::ClientConfig::builder_with_provider(self.provider.clone())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(setup_error)?
            .dangerous()
            .with_custom_certificate_verifier(verifier)
            .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(self.credentials().certified)));
        config.alpn_protocols = self.protocols(listens);
        config.resumption = Resumption::disabled();
        QuicClientConfig::try_from(config).map_err(setup_error)
    }
}

/// Performs the server side of TLS handshakes with Redis clients.
#[derive(Clone)]
pub struct TlsAcceptor {
    identity: Identity,
    require_client_cert: bool,
}

/// A TLS connection with a Redis client.
pub type TlsStream = tokio_rustls::server::TlsStream<tokio::net::TcpStream>;

impl TlsAcceptor {
    pub async fn accept(&self, stream: tokio::net::TcpStream) -> std::io::Result<TlsStream> {
        let config = resp_config(&self.identity, self.require_client_cert).map_err(std::io::Error::other)?;
        tokio_rustls::TlsAcceptor::from(Arc::new(config)).accept(stream).await
    }
}

/// Builds the TLS acceptor for the RESP listener. With `require_client_cert`, clients need a certificate from the
/// cluster's authority.
pub fn resp_server_config(identity: &Identity, require_client_cert: bool) -> Result<TlsAcceptor, TlsError> {
    // Report an unusable identity now rather than at the first connection.
    resp_config(identity, require_client_cert)?;
    Ok(TlsAcceptor { identity: identity.clone(), require_client_cert })
}

fn resp_config(identity: &Identity, require_client_cert: bool) -> Result<rustls::ServerConfig, TlsError> {
    let builder = rustls::ServerConfig::builder_with_provider(identity.provider.clone())
        .with_safe_default_protocol_versions()
        .map_err(setup_error)?;
    let builder = if require_client_cert {
        let verifier =
            WebPkiClientVerifier::builder_with_provider(identity.credentials().roots, identity.provider.clone())
                .build()
                .map_err(setup_error)?;
        builder.with_client_cert_verifier(verifier)
    } else {
        builder.with_no_client_auth()
    };
    let mut config = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(identity.credentials().certified)));
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}

/// The cipher suites, AES-128 before AES-256: it is secure enough here and needs fewer rounds per packet.
#[expect(deprecated, reason = "ring has no post-quantum key exchange")]
pub(super) fn provider() -> CryptoProvider {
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
