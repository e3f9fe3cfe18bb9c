//! `tidewater import --from`: copies a running Redis, and prints a summary.

use std::io::ErrorKind;
use std::path::PathBuf;
use std::process::ExitCode;

use serde_json::json;

use super::args::ImportArgs;
use super::{CliError, connect, emit, exit_code, render};
use crate::data::id::{Namespace, hash64};
use crate::net::secret::suspicion;
use crate::net::tls::{TlsError, read_strict_pem};
use crate::transfer::from_redis::{self, CopyOptions, CopyReport, RedisUrl};
use crate::transfer::import::sources::JOURNAL_NAME;

/// The environment variable for the Redis password, as in `redis-cli`. Unlike a URL, it is not in the process list.
const PASSWORD_VARIABLE: &str = "REDISCLI_AUTH";

/// Returns the Redis at the URL `text`, with the files that `--from-cert` and `--from-key` name.
fn source_of(text: &str, args: &ImportArgs) -> Result<RedisUrl, CliError> {
    // The password is sent unchanged, as by `redis-cli`, because only the source knows whether a line end belongs to it.
    let password = std::env::var(PASSWORD_VARIABLE).ok();
    if let Some(why) = password.as_deref().and_then(suspicion) {
        eprintln!("warning: {PASSWORD_VARIABLE} {why}");
    }
    let url = RedisUrl::parse(text, password.as_deref())?;
    let Some((certificate, key)) = args.from_cert.as_ref().zip(args.from_key.as_ref()) else { return Ok(url) };
    let (certificate, key) = read_strict_pem(certificate, key).map_err(|error| match &error {
        TlsError::Unreadable { source, .. } if source.kind() != ErrorKind::InvalidData => {
            CliError::failed(error.to_string())
        }
        _ => CliError::usage(format!("--from-cert and --from-key need PEM files: {error}")),
    })?;
    url.with_certificate(certificate.into_bytes(), key.expose().as_bytes().to_vec())
}

/// Copies the Redis at `url`, into `namespace` if that is given. The exit code is 0 only if no key was rejected.
pub(super) async fn run(args: ImportArgs, url: &str, namespace: Option<Namespace>) -> Result<ExitCode, CliError> {
    let source = source_of(url, &args)?;
    if namespace.is_some() && !source.names_a_database() {
        return Err(CliError::usage("with --db, --from must name one database, as in redis://HOST:PORT/0"));
    }
    let client = connect::choosing(&args.connect, args.consistency.choices()).await?;
    let client_large = connect::choosing(&args.connect, args.consistency.choices()).await?;
    tokio::join!(client.learn_time(), client_large.learn_time());
    let journal = match &args.journal {
        Some(named) => named.clone(),
        None => default_journal(&args, &source, namespace)?,
    };
    let ImportArgs { afresh, concurrency, retries, quiet, .. } = args;
    let options = CopyOptions { source, namespace, journal, afresh, concurrency, retries, quiet };
    let report = from_redis::run(&client, &client_large, &options).await;
    client.close();
    client_large.close();
    let report = report?;
    let summary = json!({
        "copied": report.copied, "not_taken": report.not_taken, "complete": report.not_taken == 0,
        "list": report.list.as_ref().map(|list| list.display().to_string()),
        "bytes": report.bytes, "elapsed_ms": report.elapsed.as_millis() as u64,
    });
    emit(args.connect.output, || summary_text(&report) + "\n", || summary)?;
    Ok(exit_code(report.not_taken == 0))
}

/// Returns a journal path in the working directory, named after a hash of the source, namespace and target cluster.
fn default_journal(args: &ImportArgs, source: &RedisUrl, namespace: Option<Namespace>) -> Result<PathBuf, CliError> {
    let authority = args.connect.tls_dir.join(connect::AUTHORITY);
    let mut identity = std::fs::read(&authority).map_err(CliError::io(format!("reading {}", authority.display())))?;
    identity.extend_from_slice(format!("{} {:?}", source.label(), namespace.map(|namespace| namespace.0)).as_bytes());
    Ok(PathBuf::from(format!("{JOURNAL_NAME}redis-{:016x}", hash64(&identity))))
}

fn summary_text(report: &CopyReport) -> String {
    let (keys, took) = (render::counted(report.copied, "key"), render::duration(report.elapsed));
    let mut text = format!("import: {keys} copied, {}, in {took}", render::bytes(report.bytes));
    if let Some(list) = &report.list {
        let keys = render::counted(report.not_taken, "key");
        text.push_str(&format!("\nimport: {keys} not taken; {} lists each with its reason", list.display()));
    }
    text
}
