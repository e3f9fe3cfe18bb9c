//! The names in a certificate: its cluster, its role and name, and its hosts.

use std::net::IpAddr;
use std::path::Path;

use rustls::pki_types::CertificateDer;
use x509_parser::extensions::GeneralName;

use super::pem::{certificates, parsed, read};
use super::{ADMIN_UNIT, DOMAIN, TlsError, USER_UNIT};

/// The kind of process that a certificate identifies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    Node,
    Client,
}

impl Role {
    pub(super) fn label(self) -> &'static str {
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

/// Returns the host names and addresses in the certificate at `path`, in the form that [`ClusterAuthority::issue`]
/// takes.
pub fn hosts_of(path: &Path) -> Result<Vec<String>, TlsError> {
    let origin = path.display().to_string();
    let chain = certificates(read("the certificate", path)?.expose(), &origin)?;
    let certificate = parsed(&chain[0], &origin)?;
    let names = certificate
        .subject_alternative_name()
        .map_err(|error| TlsError::BadCertificate { origin, why: error.to_string() })?;
    let Some(names) = names else { return Ok(Vec::new()) };
    Ok(names.value.general_names.iter().filter_map(host_of).collect())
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

/// Returns the organizational units of the certificate's subject, split at commas. Returns `None` if any is unreadable.
fn units(certificate: &CertificateDer<'_>) -> Option<Vec<String>> {
    let certificate = parsed(certificate, "").ok()?;
    let mut units = Vec::new();
    for unit in certificate.subject().iter_organizational_unit() {
        units.extend(unit.as_str().ok()?.split(',').map(str::to_owned));
    }
    Some(units)
}

/// Returns true if the certificate allows its holder to change the cluster record.
pub(in crate::net) fn is_admin(certificate: &CertificateDer<'_>) -> bool {
    units(certificate).is_some_and(|units| units.iter().any(|unit| unit == ADMIN_UNIT))
}

/// Returns the user that the certificate names, if any. If it names several, or its organizational units cannot be
/// read, returns the empty name, which matches no user.
pub(in crate::net) fn user_of(certificate: &CertificateDer<'_>) -> Option<String> {
    let Some(units) = units(certificate) else { return Some(String::new()) };
    let mut users = units.iter().filter_map(|unit| unit.strip_prefix(USER_UNIT));
    let first = users.next()?;
    Some(if users.next().is_none() { first.to_owned() } else { String::new() })
}

/// Returns the user that the certificate at `path` names.
pub(crate) fn user_in(path: &Path) -> Result<Option<String>, TlsError> {
    let chain = certificates(read("the certificate", path)?.expose(), &path.display().to_string())?;
    Ok(user_of(&chain[0]))
}

pub(super) fn cluster_of_authority(certificate: &CertificateDer<'_>, origin: &str) -> Result<String, TlsError> {
    let certificate = parsed(certificate, origin)?;
    let wrong = |why| TlsError::NotAuthority { origin: origin.to_owned(), why };
    if !certificate.is_ca() {
        return Err(wrong("may not issue certificates (is it a node's own certificate?)"));
    }
    // Helm can give an authority only a common name.
    let subject = certificate.subject();
    let cluster =
        subject.iter_organization().chain(subject.iter_common_name()).next().and_then(|part| part.as_str().ok());
    cluster.map(str::to_owned).ok_or_else(|| wrong("names no cluster as its organization or common name"))
}

/// Checks that `name` can be used as one DNS label.
pub(super) fn check_name(what: &'static str, name: &str) -> Result<(), TlsError> {
    let inner = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    let ends = |byte: Option<&u8>| byte.is_some_and(u8::is_ascii_alphanumeric);
    let bytes = name.as_bytes();
    if bytes.len() <= 63 && ends(bytes.first()) && ends(bytes.last()) && bytes.iter().all(inner) {
        return Ok(());
    }
    Err(TlsError::BadName { what, name: name.to_owned() })
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, KeyPair};

    use super::*;

    #[test]
    fn an_authority_names_its_cluster_as_organization_or_else_as_common_name() {
        let cluster = |parts: &[(DnType, &str)]| {
            let mut params = CertificateParams::default();
            (params.is_ca, params.distinguished_name) =
                (IsCa::Ca(BasicConstraints::Unconstrained), DistinguishedName::new());
            parts.iter().for_each(|(kind, text)| params.distinguished_name.push(kind.clone(), *text));
            cluster_of_authority(params.self_signed(&KeyPair::generate().unwrap()).unwrap().der(), "test").ok()
        };
        assert_eq!(cluster(&[(DnType::CommonName, "root"), (DnType::OrganizationName, "shop")]), Some("shop".into()));
        assert_eq!(cluster(&[(DnType::CommonName, "shop")]), Some("shop".into()));
        assert_eq!(cluster(&[(DnType::CountryName, "NL")]), None);
    }
}
