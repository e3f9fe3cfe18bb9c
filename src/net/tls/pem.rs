//! Reads, parses and writes PEM certificates and keys.
//!
//! Files may have lost or gained white space on their way. Library errors can quote their input, so a library receives
//! only decoded or rewritten sections.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use base64::prelude::{BASE64_STANDARD, BASE64_STANDARD_NO_PAD, Engine as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::TlsError;
use super::config::provider;
use crate::net::secret::{self, SecretValue, has_private_key, is_invisible};

const CERTIFICATE: &str = "CERTIFICATE";
const PKCS8_KEY: &str = "PRIVATE KEY";
const SEC1_KEY: &str = "EC PRIVATE KEY";
const PKCS1_KEY: &str = "RSA PRIVATE KEY";
const KEYS: &[&str] = &[PKCS8_KEY, SEC1_KEY, PKCS1_KEY];

/// The label and the decoded contents of a section.
type Section = (&'static str, Vec<u8>);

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

pub(super) fn read(what: &'static str, path: &Path) -> Result<SecretValue, TlsError> {
    secret::read_file(path).map_err(|source| {
        let is_key = has_private_key(&path.to_string_lossy());
        let path = if is_key { "(a private key in place of a path)".into() } else { path.to_owned() };
        let source = match source.kind() {
            io::ErrorKind::InvalidData => {
                io::Error::new(source.kind(), format!("{source}; use PEM, not DER or PKCS #12"))
            }
            _ => source,
        };
        TlsError::Unreadable { what, path, source }
    })
}

/// Reads a certificate chain and its key, and returns both in the strict form of PEM that other libraries expect.
pub(crate) fn read_strict_pem(certificate: &Path, key: &Path) -> Result<(String, SecretValue), TlsError> {
    let chain = certificates(read("the certificate", certificate)?.expose(), &certificate.display().to_string())?;
    let (label, der) = key_section(read("the key", key)?.expose(), &key.display().to_string())?;
    Ok((encode_certificates(&chain), SecretValue::new(encode(label, &der))))
}

pub(super) fn encode_certificates(chain: &[CertificateDer<'_>]) -> String {
    chain.iter().map(|certificate| encode(CERTIFICATE, certificate)).collect()
}

fn encode(label: &str, der: &[u8]) -> String {
    let lines: String = der.chunks(48).map(|line| BASE64_STANDARD.encode(line) + "\n").collect();
    format!("-----BEGIN {label}-----\n{lines}-----END {label}-----\n")
}

/// Parses all certificates in a PEM text. Fails if there are none.
pub(super) fn certificates(pem: &str, origin: &str) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let not_pem = |why| TlsError::NotPem { what: "certificate", origin: origin.to_owned(), why };
    Ok(sections(pem, &[CERTIFICATE]).map_err(not_pem)?.into_iter().map(|(_, der)| der.into()).collect())
}

pub(super) fn private_key(pem: &str, origin: &str) -> Result<PrivateKeyDer<'static>, TlsError> {
    Ok(match key_section(pem, origin)? {
        (SEC1_KEY, der) => PrivateKeyDer::Sec1(der.into()),
        (PKCS1_KEY, der) => PrivateKeyDer::Pkcs1(der.into()),
        (_, der) => PrivateKeyDer::Pkcs8(der.into()),
    })
}

fn key_section(pem: &str, origin: &str) -> Result<Section, TlsError> {
    let origin = origin.to_owned();
    match sections(pem, KEYS) {
        Ok(mut keys) => Ok(keys.swap_remove(0)),
        Err(_) if pem.contains("BEGIN ENCRYPTED") || pem.contains("4,ENCRYPTED") => {
            let why = "it is encrypted with a passphrase; decrypt it with `openssl pkey`".to_owned();
            Err(TlsError::BadKey { origin, why })
        }
        Err(why) => Err(TlsError::NotPem { what: "private key", origin, why }),
    }
}

/// Decodes the sections that have one of `labels`. Fails if there are none.
fn sections(pem: &str, labels: &[&'static str]) -> Result<Vec<Section>, String> {
    let is_filler = |letter: char| letter.is_whitespace() || is_invisible(letter) || matches!(letter, '"' | '\'');
    // A copy from JSON has escaped line ends.
    let pem = pem.replace("\\n", " ").replace("\\r", " ");
    let mut found = Vec::new();
    for (at, begin) in pem.match_indices("-----BEGIN ") {
        let (before, rest) = (&pem[..at], &pem[at + begin.len()..]);
        let Some((label, rest)) = rest.split_once("-----") else { continue };
        let Some(label) = labels.iter().copied().find(|wanted| *wanted == label) else { continue };
        // Only another section may come first on the line. A certificate that is commented out must not be trusted.
        let lead = before.rsplit(['\r', '\n']).next().unwrap_or_default().trim_matches(is_filler);
        let follows_section = lead.starts_with("-----") && lead.ends_with("-----");
        if !lead.is_empty() && !follows_section {
            continue;
        }
        let problem = |what: &str| format!("the section from line {} {what}", before.matches('\n').count() + 1);
        let (body, _) = rest.split_once(&format!("-----END {label}-----")).ok_or_else(|| problem("has no END line"))?;
        let der = BASE64_STANDARD_NO_PAD.decode(body.replace(is_filler, "").trim_end_matches('='));
        found.push((label, der.map_err(|_| problem("is not valid base64"))?));
    }
    match found.is_empty() {
        false => Ok(found),
        // This is "-----B" in base64, as in the data of a Kubernetes Secret.
        true if pem.trim_start().starts_with("LS0tLS1C") => Err("decode the file with `base64 -d` first".to_owned()),
        true => Err(format!("no line starts a section BEGIN {}", labels[0])),
    }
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
