//! `tidewater tls`: creates a cluster's certificate authority and issues certificates. `net::tls` does the
//! cryptography; this module handles files and output.
//!
//! ```text
//!  DIR/ca.crt   authority's certificate, needed everywhere     NAME.crt   certificate of a node or client
//!  DIR/ca.key   authority's key (0600), needed on no node      NAME.key   its private key (0600)
//! ```

use std::fs;
use std::path::Path;
use std::process::ExitCode;

use serde_json::json;

use crate::admin::certificates::{CertSubject, issue_admin_certificate, issue_user_certificate};
pub use crate::admin::certificates::{create_authority, issue_certificate, open_authority};
use crate::admin::format::message;
use crate::host::clock;
use crate::net::tls::{Identity, Role, hosts_of, user_in};

use super::args::Output;
use super::args::tls::{TlsArgs, TlsInitArgs, TlsIssueArgs, TlsRole, TlsShowArgs, TlsVerb};
use super::{CliError, exit_code, print};

pub(super) fn run(args: TlsArgs) -> Result<ExitCode, CliError> {
    match args.verb {
        TlsVerb::Init(args) => init(&args),
        TlsVerb::Issue(args) => issue(&args),
        TlsVerb::Show(args) => show(&args),
    }
}

fn init(args: &TlsInitArgs) -> Result<ExitCode, CliError> {
    create_authority(&args.dir, &args.cluster, args.days)?;
    let dir = args.dir.display();
    print(&format!(
        "The authority of the cluster '{}' is in {dir}: distribute ca.crt, keep ca.key secret.\n\
         Next, for each node and client:\n\
         \x20 tidewater tls issue --dir {dir} --name n1 --role node\n\
         \x20 tidewater tls issue --dir {dir} --name client --role client\n",
        args.cluster
    ))?;
    Ok(ExitCode::SUCCESS)
}

fn issue(args: &TlsIssueArgs) -> Result<ExitCode, CliError> {
    let authority = open_authority(&args.dir)?;
    let folder = args.out.as_ref().unwrap_or(&args.dir);
    let hosts = hosts(args, folder)?;
    let subject = CertSubject { name: &args.name, role: args.role.into(), hosts: &hosts, days: args.days };
    let is_admin = args.role == TlsRole::Admin;
    let user = if args.user.is_some() { args.user.clone() } else { renewed_user(args, folder)? };
    if let Some(user) = &user {
        issue_user_certificate(&authority, folder, subject, user, is_admin, args.force)?;
    } else if is_admin {
        issue_admin_certificate(&authority, folder, &args.name, &hosts, args.days, args.force)?;
    } else {
        issue_certificate(&authority, folder, subject, args.force)?;
    }
    let (name, out, days) = (&args.name, folder.display(), args.days);
    let hosts = if hosts.is_empty() { String::new() } else { format!("Hosts: {}.\n", hosts.join(", ")) };
    let user = user.map(|user| format!("User: {user}.\n")).unwrap_or_default();
    print(&format!(
        "{out}/{name}.crt and {out}/{name}.key are good for {days} days; use them with {out}/ca.crt.\n{hosts}{user}"
    ))?;
    let file = |extension: &str| folder.join(format!("{name}.{extension}"));
    let wall_ms = clock::wall_ms();
    if let Ok(identity) = Identity::load(&folder.join("ca.crt"), &file("crt"), &file("key"), wall_ms) {
        print(&authority_warning(&identity, wall_ms))?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns a warning line if the certificate's authority expires before the certificate, or else an empty string.
fn authority_warning(identity: &Identity, wall_ms: u64) -> String {
    if !identity.outlives_authority() {
        return String::new();
    }
    let (subject, days) = (identity.bearer(), identity.days_left(wall_ms));
    format!(
        "Warning: the authority expires in {days} days, before the certificate of {subject}: replace the authority.\n"
    )
}

/// Returns the `--host` values. If there are none and `--force` renews a certificate, returns the old certificate's
/// hosts, because clients still verify those host names.
fn hosts(args: &TlsIssueArgs, out: &Path) -> Result<Vec<String>, CliError> {
    let replaced = out.join(format!("{}.crt", args.name));
    if !args.force || !args.hosts.is_empty() || !replaced.exists() {
        return Ok(args.hosts.clone());
    }
    hosts_of(&replaced).map_err(|error| {
        CliError::failed(format!(
            "{error}\nThe hosts of the old certificate cannot be read: give them with --host, or remove the file"
        ))
    })
}

/// Returns the user in the client certificate that `--force` replaces, so that the new certificate keeps that user.
/// Without a user, the new certificate would have all rights.
fn renewed_user(args: &TlsIssueArgs, out: &Path) -> Result<Option<String>, CliError> {
    let replaced = out.join(format!("{}.crt", args.name));
    if !args.force || args.role == TlsRole::Node || !replaced.exists() {
        return Ok(None);
    }
    user_in(&replaced).map_err(|error| {
        CliError::failed(format!(
            "{error}\nThe user of the old certificate cannot be read: give --user, or remove the file"
        ))
    })
}

fn show(args: &TlsShowArgs) -> Result<ExitCode, CliError> {
    let authority = args.dir.join("ca.crt");
    let mut found = Vec::new();
    let entries = fs::read_dir(&args.dir).map_err(CliError::io(format!("the folder {}", args.dir.display())))?;
    for entry in entries {
        let path = entry.map_err(CliError::io(format!("the folder {}", args.dir.display())))?.path();
        if path.extension().is_some_and(|extension| extension == "crt") && path != authority {
            found.push(path);
        }
    }
    found.sort();
    let wall_ms = clock::wall_ms();
    let shown: Vec<_> = found
        .iter()
        .map(|path| (path, Identity::load(&authority, path, &path.with_extension("key"), wall_ms)))
        .collect();
    let all_valid = shown.iter().all(|(_, identity)| identity.is_ok());
    match args.output {
        Output::Json => {
            let certificates: Vec<_> = shown
                .iter()
                .map(|(path, identity)| match identity {
                    Ok(identity) => json!({
                        "file": path.display().to_string(),
                        "name": identity.bearer().name(),
                        "role": role_name(identity),
                        "user": identity.user(),
                        "cluster": identity.cluster(),
                        "days_left": identity.days_left(wall_ms),
                    "outlives_authority": identity.outlives_authority(),
                        "fingerprint": identity.fingerprint().to_string(),
                    }),
                    Err(error) => json!({ "file": path.display().to_string(), "error": error.to_string() }),
                })
                .collect();
            print(&format!("{}\n", json!({ "certificates": certificates })))?;
        }
        Output::Text if shown.is_empty() => {
            print(&format!("{} contains no node or client certificates.\n", args.dir.display()))?;
        }
        Output::Text => {
            let mut text = format!(
                "{:<20} {:<8} {:<20} {:<10} {}\n",
                "NAME", "ROLE", "CLUSTER", "ENDS IN", "FINGERPRINT (SHA-256)"
            );
            for (path, identity) in &shown {
                text += &match identity {
                    Ok(identity) => format!(
                        "{:<20} {:<8} {:<20} {:<10} {}{}\n",
                        identity.bearer().name(),
                        role_name(identity),
                        identity.cluster(),
                        format!("{} days", identity.days_left(wall_ms)),
                        identity.fingerprint(),
                        identity.user().map(|user| format!(" (user {})", user.escape_default())).unwrap_or_default()
                    ),
                    Err(error) => format!("{}: {error}\n", path.display()),
                };
            }
            text.extend(
                shown.iter().filter_map(|(_, identity)| Some(authority_warning(identity.as_ref().ok()?, wall_ms))),
            );
            print(&message(&text))?;
        }
    }
    Ok(exit_code(all_valid))
}

fn role_name(identity: &Identity) -> &'static str {
    match identity.bearer().role() {
        Role::Node => "node",
        Role::Client if identity.is_admin() => "admin",
        Role::Client => "client",
    }
}

impl From<TlsRole> for Role {
    fn from(role: TlsRole) -> Self {
        match role {
            TlsRole::Node => Role::Node,
            TlsRole::Client | TlsRole::Admin => Role::Client,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn bearer(name: &str, role: Role) -> CertSubject<'_> {
        CertSubject { name, role, hosts: &[], days: 30 }
    }

    #[test]
    fn what_is_issued_is_good_and_its_key_is_private() {
        let folder = tempfile::tempdir().expect("a folder");
        let authority = create_authority(folder.path(), "shop", 365).expect("an authority");
        let out = folder.path().join("n1");
        issue_certificate(&authority, &out, bearer("n1", Role::Node), false).expect("a certificate");
        let (root, certificate, key) = (out.join("ca.crt"), out.join("n1.crt"), out.join("n1.key"));
        let identity = Identity::load(&root, &certificate, &key, clock::wall_ms()).expect("it is good");
        assert_eq!((identity.cluster(), identity.bearer().name()), ("shop", "n1"));
        for key in [key, folder.path().join("ca.key")] {
            let mode = fs::metadata(key).expect("it is there").permissions().mode();
            assert_eq!(mode & 0o777, 0o600);
        }
    }

    #[test]
    fn nothing_is_overwritten_unasked() {
        let folder = tempfile::tempdir().expect("a folder");
        create_authority(folder.path(), "shop", 365).expect("an authority");
        let error = create_authority(folder.path(), "shop", 365).err().expect("refused").to_string();
        assert!(error.contains("exists already"), "{error}");
        let authority = open_authority(folder.path()).expect("it is there");
        issue_certificate(&authority, folder.path(), bearer("c", Role::Client), false).expect("a certificate");
        let before = fs::read(folder.path().join("c.crt")).expect("it is there");
        let again = issue_certificate(&authority, folder.path(), bearer("c", Role::Client), false);
        assert!(again.expect_err("refused").to_string().contains("--force"));
        assert_eq!(fs::read(folder.path().join("c.crt")).expect("it is there"), before);
        issue_certificate(&authority, folder.path(), bearer("c", Role::Client), true).expect("replaced");
        assert_ne!(fs::read(folder.path().join("c.crt")).expect("it is there"), before);
    }

    #[test]
    fn renewal_keeps_the_hosts_unless_new_ones_are_given() {
        let folder = tempfile::tempdir().expect("a folder");
        let out = folder.path();
        let authority = create_authority(out, "shop", 365).expect("an authority");
        let named = |hosts: &[&str]| -> Vec<String> { hosts.iter().map(|host| (*host).to_owned()).collect() };
        let renewal = |hosts: &[&str]| TlsIssueArgs {
            dir: out.to_owned(),
            name: "n1".to_owned(),
            role: TlsRole::Node,
            hosts: named(hosts),
            out: None,
            days: 30,
            force: true,
            user: None,
        };
        assert_eq!(hosts(&renewal(&[]), out).expect("nothing is replaced"), named(&[]));
        let first = named(&["n1.example.net", "*.example.net", "10.0.0.1", "2001:db8::1"]);
        let bearer = CertSubject { hosts: &first, ..bearer("n1", Role::Node) };
        issue_certificate(&authority, out, bearer, false).expect("a certificate");
        assert_eq!(hosts(&renewal(&[]), out).expect("they are read"), first);
        assert_eq!(hosts(&renewal(&["other.net"]), out).expect("they were given"), named(&["other.net"]));
        fs::write(out.join("n1.crt"), "rubbish").expect("written");
        let error = hosts(&renewal(&[]), out).expect_err("they are not known").to_string();
        assert!(error.contains("n1.crt") && error.contains("--host"), "{error}");
    }

    #[test]
    fn nothing_is_issued_beside_another_authority() {
        let folder = tempfile::tempdir().expect("a folder");
        let (first, second, out) =
            (folder.path().join("first"), folder.path().join("second"), folder.path().join("n1"));
        let issue = |dir: &Path| {
            let authority = open_authority(dir).expect("it is there");
            issue_certificate(&authority, &out, bearer("n1", Role::Node), true)
        };
        for dir in [&first, &second] {
            create_authority(dir, "shop", 365).expect("an authority");
        }
        issue(&first).expect("a certificate");
        issue(&first).expect("renewed");
        let before = fs::read(out.join("n1.crt")).expect("it is there");
        let refused = issue(&second).expect_err("refused").to_string();
        assert!(refused.contains("n1/ca.crt") && refused.contains("another --out"), "{refused}");
        assert_eq!(fs::read(out.join("n1.crt")).expect("it is there"), before);
        fs::remove_file(out.join("ca.crt")).expect("it is there");
        issue(&second).expect("a certificate");
    }

    #[test]
    fn bad_names_and_missing_authorities_are_told() {
        let folder = tempfile::tempdir().expect("a folder");
        let error = open_authority(folder.path()).err().expect("there is none").to_string();
        assert!(error.contains("tidewater tls init"), "{error}");
        let authority = create_authority(folder.path(), "shop", 365).expect("an authority");
        for name in ["../n1", "", "n 1", "ca"] {
            assert!(issue_certificate(&authority, folder.path(), bearer(name, Role::Node), true).is_err(), "{name}");
        }
        open_authority(folder.path()).expect("still whole");
    }
}
