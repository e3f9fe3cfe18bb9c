//! Reads, parses and writes PEM certificates and keys.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::TlsError;
use super::config::provider;

/// Writes a new world-readable file. Fails if the file exists.
pub fn write_certificate(path: &Path, pem: &str) -> Result<(), TlsError> {
    write_new(path, pem, 0o644)
}

/// Writes a new file that has mode 0600 from its creation. Fails if the file exists.
pub fn write_key(path: &Path, pem: &str) -> Result<(), TlsError> {
    write_new(path, pem, 0o600)
}

fn write_new(path: &Path, text: &str, mode: u32) -> Result<(), TlsError> {
    let wrong = |source: io::Error| match source.kind() {
        io::ErrorKind::AlreadyExists => TlsError::Exists { path: path.to_owned() },
        _ => TlsError::Unwritable { path: path.to_owned(), source },
    };
    let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(path).map_err(wrong)?;
    file.write_all(text.as_bytes()).and_then(|()| file.sync_all()).map_err(wrong)
}

pub(super) fn read(what: &'static str, path: &Path) -> Result<String, TlsError> {
    std::fs::read_to_string(path).map_err(|source| TlsError::Unreadable { what, path: path.to_owned(), source })
}

/// Parses all certificates in a PEM text. Fails if there are none.
pub(super) fn certificates(pem: &str, origin: &str) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let not_pem = |why: String| TlsError::NotPem { what: "certificate", origin: origin.to_owned(), why };
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    match chain {
        Ok(chain) if !chain.is_empty() => Ok(chain),
        Ok(_) => Err(not_pem("no section BEGIN CERTIFICATE".to_owned())),
        Err(error) => Err(not_pem(error.to_string())),
    }
}

pub(super) fn private_key(pem: &str, origin: &str) -> Result<PrivateKeyDer<'static>, TlsError> {
    PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(|error| TlsError::NotPem {
        what: "private key",
        origin: origin.to_owned(),
        why: error.to_string(),
    })
}

pub(super) fn parsed<'a>(certificate: &'a CertificateDer<'_>, origin: &str) -> Result<X509Certificate<'a>, TlsError> {
    match X509Certificate::from_der(certificate) {
        Ok((_, certificate)) => Ok(certificate),
        Err(error) => Err(TlsError::BadCertificate { origin: origin.to_owned(), why: error.to_string() }),
    }
}

pub(super) fn certified(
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
