//! Reads and writes the files of a local cluster's directory, and issues its certificates.

use std::path::Path;
use std::{fs, io};

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::LocalNode;
use crate::admin::CliError;
use crate::admin::certificates::{
    ADMIN, CertSubject, create_authority, issue_admin_certificate, issue_certificate, open_authority,
};
use crate::net::tls::Role;

const CERTIFICATE_DAYS: u32 = 3_650;
/// The name of every local cluster.
pub(super) const CLUSTER: &str = "dev";

/// Reads a TOML file. Returns `None` if the file does not exist.
pub(super) fn read_toml<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, CliError> {
    match fs::read_to_string(path) {
        Ok(text) => toml::from_str(&text)
            .map(Some)
            .map_err(|error| CliError::failed(format!("{} is damaged: {}", path.display(), error.message()))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(CliError::Io { what: path.display().to_string(), error }),
    }
}

pub(super) fn write_toml(path: &Path, value: &impl Serialize) -> Result<(), CliError> {
    let text = toml::to_string(value).map_err(|error| CliError::failed(format!("{}: {error}", path.display())))?;
    write_atomically(path, &text)
}

pub(super) fn write_atomically(path: &Path, text: &str) -> Result<(), CliError> {
    let new = path.with_extension("toml.new");
    fs::write(&new, text)
        .and_then(|()| fs::rename(&new, path))
        .map_err(CliError::io(format!("cannot write {}", path.display())))
}

/// Fails if `data` contains files that `tidewater dev` did not create.
pub(super) fn refuse_foreign_folder(data: &Path) -> Result<(), CliError> {
    super::restored::refuse_incomplete(data)?;
    let mut entries = match fs::read_dir(data) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(CliError::Io { what: format!("the folder {}", data.display()), error }),
    };
    let is_ours = |entry: &io::Result<fs::DirEntry>| {
        entry.as_ref().is_ok_and(|entry| ["dev.lock", "dev.toml.new"].iter().any(|name| entry.file_name() == *name))
    };
    match entries.find(|entry| !is_ours(entry)) {
        None => Ok(()),
        Some(_) => Err(CliError::usage(format!(
            "{} is not empty and was not made by `tidewater dev`: use another --data",
            data.display()
        ))),
    }
}

/// Creates the authority and the certificates of the client, the admin and `nodes`, unless they exist.
pub(super) fn make_certificates(data: &Path, nodes: &[LocalNode]) -> Result<(), CliError> {
    let folder = data.join("tls");
    let exists = |out: &Path, name: &str| ["crt", "key"].iter().all(|end| out.join(format!("{name}.{end}")).exists());
    let authority = if exists(&folder, "ca") {
        open_authority(&folder)?
    } else {
        // A key without a certificate is left over from an interrupted creation and has not signed any certificate.
        let _ = fs::remove_file(folder.join("ca.key"));
        create_authority(&folder, CLUSTER, CERTIFICATE_DAYS)?
    };
    let hosts: Vec<String> = ["localhost", "127.0.0.1", "::1"].map(str::to_owned).into();
    let issue = |out: &Path, name: &str, role: Role| {
        let hosts = if role == Role::Node { &hosts[..] } else { &[] };
        let subject = CertSubject { name, role, hosts, days: CERTIFICATE_DAYS };
        if exists(out, name) { Ok(()) } else { issue_certificate(&authority, out, subject, true) }
    };
    issue(&folder, "client", Role::Client)?;
    if !exists(&folder, ADMIN) {
        issue_admin_certificate(&authority, &folder, ADMIN, &[], CERTIFICATE_DAYS, true)?;
    }
    nodes.iter().try_for_each(|node| issue(&data.join(format!("n{}", node.number)), &node.name, Role::Node))
}
