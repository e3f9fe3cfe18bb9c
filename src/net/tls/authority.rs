//! A cluster's certificate authority, which issues node and client certificates.

use std::path::Path;
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, SanType,
};
use rustls::pki_types::{PrivateKeyDer, ServerName};

use super::pem::{certificates, certified, encode_certificates, private_key, read};
use super::subject::{check_name, cluster_of_authority, subject_name};
use super::{ADMIN_UNIT, BACKDATE_SECONDS, DOMAIN, Role, SECONDS_A_DAY, TlsError, USER_UNIT, VALID_DAYS_MAX};

/// A certificate and its private key, both in PEM form.
#[derive(Clone)]
pub struct IssuedCertificate {
    pub certificate_pem: String,
    pub key_pem: String,
}

/// A cluster's certificate authority, including the private key that signs node and client certificates.
pub struct ClusterAuthority {
    pub(super) cluster: String,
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
        Self::parse(
            certificate_pem.expose(),
            key_pem.expose(),
            certificate.display().to_string(),
            key.display().to_string(),
        )
    }

    fn parse(certificate_pem: &str, key_pem: &str, certificate: String, key: String) -> Result<Self, TlsError> {
        let chain = certificates(certificate_pem, &certificate)?;
        let cluster = cluster_of_authority(&chain[0], &certificate)?;
        let (own, certificate_pem, key_der) =
            (chain[0].clone(), encode_certificates(&chain), private_key(key_pem, &key)?);
        certified(chain, key_der.clone_key(), &certificate, &key)?;
        let unusable = |why: String| TlsError::BadKey { origin: key.clone(), why };
        let PrivateKeyDer::Pkcs8(key_der) = key_der else {
            return Err(unusable(
                "an authority's key must be in PKCS #8 form; convert it with `openssl pkey`".to_owned(),
            ));
        };
        let key_pair = KeyPair::try_from(&key_der).map_err(|error| unusable(error.to_string()))?;
        let issuer = Issuer::from_ca_cert_der(&own, key_pair)
            .map_err(|error| TlsError::BadCertificate { origin: certificate, why: error.to_string() })?;
        Ok(Self { cluster, certificate_pem, issuer })
    }

    /// Returns true if the PEM file `bundle` contains this authority's certificate, however the file is formatted.
    pub(crate) fn is_in(&self, bundle: &Path) -> Result<bool, TlsError> {
        let trusted =
            certificates(read("the authority's certificate", bundle)?.expose(), &bundle.display().to_string())?;
        Ok(trusted.contains(&certificates(&self.certificate_pem, "the authority")?[0]))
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
        self.sign(self.params(name, role, hosts, valid_days, wall_ms)?)
    }

    /// Issues a client certificate that also allows its holder to change the layout and to finalize an upgrade.
    pub(crate) fn issue_admin(
        &self,
        name: &str,
        hosts: &[String],
        valid_days: u32,
        wall_ms: u64,
    ) -> Result<IssuedCertificate, TlsError> {
        let mut params = self.params(name, Role::Client, hosts, valid_days, wall_ms)?;
        params.distinguished_name.push(DnType::OrganizationalUnitName, ADMIN_UNIT);
        self.sign(params)
    }

    /// Issues a client certificate that has only the rights of `user`, which must be a valid user name.
    pub(crate) fn issue_for_user(
        &self,
        name: &str,
        user: &str,
        is_admin: bool,
        valid_days: u32,
        wall_ms: u64,
    ) -> Result<IssuedCertificate, TlsError> {
        let mut params = self.params(name, Role::Client, &[], valid_days, wall_ms)?;
        // rcgen keeps one value per attribute type, so both marks share one unit.
        let unit = if is_admin { format!("{ADMIN_UNIT},{USER_UNIT}{user}") } else { format!("{USER_UNIT}{user}") };
        params.distinguished_name.push(DnType::OrganizationalUnitName, unit);
        self.sign(params)
    }

    fn params(
        &self,
        name: &str,
        role: Role,
        hosts: &[String],
        valid_days: u32,
        wall_ms: u64,
    ) -> Result<CertificateParams, TlsError> {
        check_name(role.label(), name)?;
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
        Ok(params)
    }

    fn sign(&self, params: CertificateParams) -> Result<IssuedCertificate, TlsError> {
        let key = new_key()?;
        let certificate = params.signed_by(&key, &self.issuer).map_err(creation_error)?;
        Ok(IssuedCertificate { certificate_pem: certificate.pem(), key_pem: key.serialize_pem() })
    }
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

fn new_key() -> Result<KeyPair, TlsError> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(creation_error)
}

fn creation_error(error: rcgen::Error) -> TlsError {
    TlsError::Making { why: error.to_string() }
}
