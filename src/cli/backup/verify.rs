//! `tidewater backup verify`: checks a backup at one of three depths, and prints the result.

use std::path::Path;
use std::process::ExitCode;

use serde_json::{Value, json};

use super::drill::{self, DrillReport};
use super::remote::Node;
use super::{download_progress, emit, given_keys, local_settings, show};
use crate::cli::args::Output;
use crate::cli::args::backup::{SourceArgs, VerifyArgs};
use crate::cli::{CliError, render};
use crate::devcluster::LocalCluster;
use crate::host::backup::{BackupSettings, Catalog, Manifest, Target, check_files, load_inventories, verify_deep};

pub(super) async fn run(args: VerifyArgs) -> Result<ExitCode, CliError> {
    let target = open_target(&args.source, args.key_file.as_deref()).await?;
    let manifest = Catalog::select(&target, args.id.as_deref()).await?;
    let checked = check(&target.for_reading(&manifest)?, &manifest, &args).await;
    let drill = checked.map_err(|error| CliError::failed(format!("cannot verify backup {}: {error}", manifest.id)))?;
    let summary = manifest.summary();
    let (depth, how) = match drill {
        Some(_) => ("restore", "it was restored, and the restored cluster matches the manifest"),
        None if args.deep => ("deep", "every file has the right hash, and every row matches the manifest"),
        None => ("sizes", "every object exists and has the right size (--deep and --restore check the contents)"),
    };
    let mut text = format!("Backup {} is good: {how}.\n", manifest.id);
    let mut json = json!({ "backup": show::summary_json(&summary), "depth": depth, "restore": Value::Null });
    let mut rows =
        vec![("Age of the data", render::duration(show::age(&summary))), ("Size", render::bytes(summary.bytes))];
    json["recipients"] = json!(manifest.encryption.as_ref().map(|encryption| &encryption.recipients));
    rows.extend(manifest.encryption.as_ref().map(|encryption| ("Encrypted for", encryption.to_string())));
    if let Some(DrillReport { download, catch_up, keys }) = drill {
        let [all, first, second] = [download + catch_up, download, catch_up].map(render::duration);
        rows.push((
            "Recovery time",
            format!("{all} ({first} to restore the files, {second} to start and get in sync)"),
        ));
        rows.push(("Keys read", render::count(keys)));
        let [all, first, second] = [download + catch_up, download, catch_up].map(|time| time.as_millis() as u64);
        json["restore"] = json!({ "recovery_ms": all, "download_ms": first, "catch_up_ms": second, "keys": keys });
    }
    text.extend(rows.into_iter().map(|(label, value)| format!("  {label:<16} {value}\n")));
    emit(args.source.connect.output, || text, || json)?;
    show::warn_if_partial(&summary);
    Ok(ExitCode::SUCCESS)
}

/// Opens the backup target (the place where backups are stored) that the flags name, or else the cluster's own.
pub(super) async fn open_target(source: &SourceArgs, key_file: Option<&Path>) -> Result<Target, CliError> {
    let (cipher, overrides) = given_keys(key_file)?;
    if let Some(settings) = local_settings(source, &overrides)? {
        return Ok(Target::open(&BackupSettings { cipher: cipher.or(settings.cipher), ..settings }).await?);
    }
    let settings = BackupSettings::at(Node::find(&source.connect).await?.into_location().await);
    Target::open(&BackupSettings { cipher, ..settings }).await.map_err(|error| {
        CliError::failed(format!(
            "{error}\nThis command reads the target from this machine. Run it on a node with --config FILE, or name the \
             target with --from."
        ))
    })
}

async fn check(target: &Target, manifest: &Manifest, args: &VerifyArgs) -> Result<Option<DrillReport>, CliError> {
    check_files(target, manifest).await?;
    let inventories = load_inventories(target, manifest).await?;
    if !args.deep && !args.restore {
        return Ok(None);
    }
    let quiet = args.quiet || args.source.connect.output == Output::Json;
    let work = async |scratch: &Path, cluster: &mut Option<LocalCluster>| -> Result<Option<DrillReport>, CliError> {
        if args.restore {
            let options = drill::Options { scratch, wait: args.wait, quiet };
            return drill::run(target, manifest, &inventories, options, cluster).await.map(Some);
        }
        let advance = download_progress("verify", manifest.summary().bytes, quiet);
        verify_deep(target, manifest, &inventories, scratch, &advance).await?;
        Ok(None)
    };
    drill::in_scratch(args.scratch.as_deref(), work).await
}
