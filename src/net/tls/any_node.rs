//! Certificate verification for seed addresses, where any node of the cluster is acceptable.
//!
//! A new client knows addresses but no node names. It may fetch the layout from any node, but only from a node: the
//! certificate must be valid, issued by the cluster's authority for server use, and name a node of this cluster. Later
//! links expect a specific node name.

use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, DigitallySignedStruct, Error, SignatureScheme};

use super::subject::{PeerIdentity, Role, subject_name, subject_of};

/// A server certificate verifier that accepts any node of `cluster`. It reads the node name from the certificate itself
/// and leaves all other checks to webpki.
#[derive(Debug)]
pub(super) struct AnyNode {
    pub inner: Arc<WebPkiServerVerifier>,
    pub cluster: Arc<str>,
}

impl ServerCertVerifier for AnyNode {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let foreign = || Error::InvalidCertificate(CertificateError::NotValidForName);
        let name = match subject_of(end_entity, "of the peer") {
            Ok((cluster, PeerIdentity::Node(name))) if cluster == *self.cluster => name,
            _ => return Err(foreign()),
        };
        let own_name = ServerName::try_from(subject_name(&name, Role::Node, &self.cluster)).map_err(|_| foreign())?;
        self.inner.verify_server_cert(end_entity, intermediates, &own_name, ocsp_response, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}
