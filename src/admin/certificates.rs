//! Certificate directories: creates a cluster's certificate authority, issues certificates and loads a client identity.

use std::path::Path;
use std::{fs, io};

use super::CliError;
use crate::data::acl::{NAME_FORM, user_name};
use crate::net::entropy;
use crate::net::tls::{ClusterAuthority, Identity, IssuedCertificate, Role, write_certificate, write_key};

/// File name of the cluster's CA certificate in the `--tls-dir` directory.
pub const AUTHORITY: &str = "ca.crt";
const CERTIFICATE: &str = "client.crt";
const KEY: &str = "client.key";
/// The name under which the `--tls-dir` directory holds an admin certificate: `admin.crt` and `admin.key`.
pub(crate) const ADMIN: &str = "admin";

/// Loads the client's TLS identity from `ca.crt`, `client.crt` and `client.key` in `tls_dir`.
pub fn identity(tls_dir: &Path) -> Result<Identity, CliError> {
    let file = |name: &str| tls_dir.join(name);
    Identity::load(&file(AUTHORITY), &file(CERTIFICATE), &file(KEY), entropy::wall_ms()).map_err(|error| {
        CliError::failed(format!(
            "{error}\nThe folder of --tls-dir ({}) must hold {AUTHORITY}, {CERTIFICATE} and {KEY}. `tidewater dev` \
             makes them; for another cluster use `tidewater tls issue --role client`.",
            tls_dir.display()
        ))
    })
}

/// Loads an admin identity from `tls_dir`: `admin.crt` if it exists, and otherwise `client.crt`. Fails if the loaded
/// certificate is not an admin certificate.
pub(crate) fn admin_identity(tls_dir: &Path) -> Result<Identity, CliError> {
    let file = |extension: &str| tls_dir.join(format!("{ADMIN}.{extension}"));
    let identity = match file("crt").exists() {
        true => {
            Identity::load(&tls_dir.join(AUTHORITY), &file("crt"), &file("key"), entropy::wall_ms()).map_err(failed)
        }
        false => identity(tls_dir),
    }?;
    if identity.is_admin() {
        return Ok(identity);
    }
    Err(CliError::failed(format!(
        "this command needs an admin certificate, and {0} holds none; issue one with `tidewater tls issue --dir CA_DIR \
         --name {ADMIN} --role admin --out {0}`",
        tls_dir.display()
    )))
}

/// Creates `dir/ca.crt` and `dir/ca.key`. Fails if either exists.
pub fn create_authority(dir: &Path, cluster: &str, days: u32) -> Result<ClusterAuthority, CliError> {
    create_folder(dir)?;
    let (certificate, key) = (dir.join("ca.crt"), dir.join("ca.key"));
    for path in [&certificate, &key] {
        if path.exists() {
            let message = format!(
                "{} exists already: a new authority would invalidate all certificates issued by the existing one. Use \
                 another --dir, or remove the file first",
                path.display()
            );
            return Err(CliError::failed(message));
        }
    }
    let authority = ClusterAuthority::create(cluster, days, entropy::wall_ms()).map_err(failed)?;
    write_key(&key, &authority.key_pem()).map_err(failed)?;
    write_certificate(&certificate, authority.certificate_pem()).map_err(failed)?;
    Ok(authority)
}

/// Loads the certificate authority from `dir/ca.crt` and `dir/ca.key`.
pub fn open_authority(dir: &Path) -> Result<ClusterAuthority, CliError> {
    ClusterAuthority::load(&dir.join("ca.crt"), &dir.join("ca.key")).map_err(|error| {
        match dir.join("ca.key").exists() {
            true => failed(error),
            false => CliError::failed(format!("{error}\nCreate one with: tidewater tls init --dir {}", dir.display())),
        }
    })
}

/// The subject and validity period of a certificate to issue.
pub struct CertSubject<'a> {
    pub name: &'a str,
    pub role: Role,
    /// Further host names and addresses, for Redis clients that verify the host.
    pub hosts: &'a [String],
    pub days: u32,
}

/// Writes `NAME.crt`, `NAME.key` and, if missing, `ca.crt` into `out`. Fails if the certificate exists and `force` is
/// false, or if `out` holds the `ca.crt` of a different authority.
pub fn issue_certificate(
    authority: &ClusterAuthority,
    out: &Path,
    subject: CertSubject,
    force: bool,
) -> Result<(), CliError> {
    let CertSubject { name, role, hosts, days } = subject;
    // Issue first: this validates the name before it is used in a path.
    let issued = authority.issue(name, role, hosts, days, entropy::wall_ms()).map_err(failed)?;
    write_issued(authority, out, name, &issued, force)
}

/// Like [`issue_certificate`], for a client that may also change the layout and finalize an upgrade.
pub(crate) fn issue_admin_certificate(
    authority: &ClusterAuthority,
    out: &Path,
    name: &str,
    hosts: &[String],
    days: u32,
    force: bool,
) -> Result<(), CliError> {
    let issued = authority.issue_admin(name, hosts, days, entropy::wall_ms()).map_err(failed)?;
    write_issued(authority, out, name, &issued, force)
}

/// Like [`issue_certificate`], for a client that has only the rights of `user`.
pub(crate) fn issue_user_certificate(
    authority: &ClusterAuthority,
    out: &Path,
    subject: CertSubject,
    user: &str,
    is_admin: bool,
    force: bool,
) -> Result<(), CliError> {
    let CertSubject { name, role, hosts, days } = subject;
    if role != Role::Client || !hosts.is_empty() {
        return Err(CliError::usage("only a client or admin certificate without --host can name a user"));
    }
    let user = user_name(user.as_bytes()).ok_or_else(|| CliError::usage(format!("--user: {NAME_FORM}")))?;
    let issued = authority.issue_for_user(name, user, is_admin, days, entropy::wall_ms()).map_err(failed)?;
    write_issued(authority, out, name, &issued, force)
}

fn write_issued(
    authority: &ClusterAuthority,
    out: &Path,
    name: &str,
    issued: &IssuedCertificate,
    force: bool,
) -> Result<(), CliError> {
    let (certificate, key) = (out.join(format!("{name}.crt")), out.join(format!("{name}.key")));
    if name == "ca" {
        return Err(CliError::usage("'ca' is the authority's own file name: choose another --name"));
    }
    let root = out.join("ca.crt");
    let has_root = root.exists();
    if has_root && !authority.is_in(&root).map_err(failed)? {
        return Err(CliError::failed(format!(
            "{} belongs to a different authority and would not validate the new certificate. Use another --out, or \
             remove the file first",
            root.display()
        )));
    }
    create_folder(out)?;
    if force {
        remove(&certificate)?;
        remove(&key)?;
    } else if let Some(existing) = [&certificate, &key].into_iter().find(|path| path.exists()) {
        return Err(CliError::failed(format!("{} exists already: replace it with --force", existing.display())));
    }
    write_key(&key, &issued.key_pem).map_err(failed)?;
    write_certificate(&certificate, &issued.certificate_pem).map_err(failed)?;
    if !has_root {
        write_certificate(&root, authority.certificate_pem()).map_err(failed)?;
    }
    Ok(())
}

fn create_folder(dir: &Path) -> Result<(), CliError> {
    fs::create_dir_all(dir).map_err(CliError::io(format!("cannot create the folder {}", dir.display())))
}

fn remove(path: &Path) -> Result<(), CliError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(CliError::Io { what: format!("cannot remove {}", path.display()), error })
        }
        _ => Ok(()),
    }
}

fn failed(error: impl std::fmt::Display) -> CliError {
    CliError::failed(error.to_string())
}
