//! `tidewater backup`, `tidewater restore`, `tidewater dev --restore` and `tidewater export --backup`.
//!
//! A node creates backups. Listing and pruning run on a node too, or in this process if the flags name a target.
//! Verifying and restoring always read the target from this process.

mod drill;
mod export;
mod remote;
mod restore;
mod show;
mod verify;

use std::cell::{Cell, RefCell};
use std::path::Path;
use std::process::ExitCode;

use self::remote::Node;
use super::args::backup::{BackupAction, BackupVerb, SourceArgs};
use super::config::{environment, usage_error};
use super::{CliError, emit, exit_code, render};
use crate::admin::progress::ShareProgress;
use crate::config::{self, ExtraSettings, Loaded};
use crate::host::backup::{BackupSettings, Catalog, Cipher, Target, prune};
use crate::wire::backup::PruneOptions;

pub(super) use self::export::run as run_export;
pub(super) use restore::dev;

pub(super) async fn run(verb: BackupVerb) -> Result<ExitCode, CliError> {
    match verb {
        BackupVerb::Restore(args) => restore::run(args).await,
        BackupVerb::Backup(BackupAction::Create { quiet, connect }) => remote::create(&connect, quiet).await,
        BackupVerb::Backup(BackupAction::List(source)) => list(&source).await,
        BackupVerb::Backup(BackupAction::Verify(args)) => verify::run(args).await,
        BackupVerb::Backup(BackupAction::Prune { keep, keep_for, delete, dry_run, source }) => {
            let keep_for_ms = keep_for.map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX));
            run_prune(&source, PruneOptions { keep, keep_for_ms, delete, is_dry_run: dry_run }).await
        }
    }
}

async fn list(source: &SourceArgs) -> Result<ExitCode, CliError> {
    let listing = match local_settings(source, &without_keys())? {
        Some(settings) => Catalog::load(&Target::open(&settings).await?.without_waiting()).await?.listing(),
        None => Node::find(&source.connect).await?.list().await?,
    };
    emit(source.connect.output, || show::listing(&listing), || show::listing_json(&listing))?;
    for (id, why) in &listing.unreadable {
        eprintln!("tidewater: the manifest of backup {id} cannot be used: {why}");
    }
    Ok(exit_code(listing.unreadable.is_empty()))
}

async fn run_prune(source: &SourceArgs, options: PruneOptions) -> Result<ExitCode, CliError> {
    let is_dry_run = options.is_dry_run;
    let has_no_rule = options.keep.is_none() && options.delete.is_empty() && source.config.is_none();
    let report = match local_settings(source, &without_keys())? {
        Some(_) if has_no_rule => {
            return Err(CliError::usage(
                "with --from the cluster's retention is unknown: add --keep, --delete or --config",
            ));
        }
        Some(settings) => prune(&Target::open(&settings).await?, &settings, None, &options).await?,
        None => Node::find(&source.connect).await?.prune(options).await?,
    };
    emit(source.connect.output, || show::pruned(&report, is_dry_run), || show::pruned_json(&report, is_dry_run))?;
    Ok(ExitCode::SUCCESS)
}

/// Returns the settings that `--from` and `--config` give, or `None` if the command has neither.
fn local_settings(source: &SourceArgs, overrides: &[String]) -> Result<Option<BackupSettings>, CliError> {
    let settings = match &source.config {
        Some(file) => load_config(file, overrides)?.1.host.backup,
        None if source.from.is_none() => return Ok(None),
        None => BackupSettings::default(),
    };
    Ok(Some(BackupSettings { target: source.from.clone().or(settings.target), ..settings }))
}

/// Returns the overrides with which a node's settings load on a machine that lacks the node's backup key.
fn without_keys() -> Vec<String> {
    vec!["backup.key_file=".to_owned(), "backup.recipients=".to_owned()]
}

/// Returns the keys of `--key-file`, if given, and the overrides that make them replace the configured ones.
fn given_keys(key_file: Option<&Path>) -> Result<(Option<Cipher>, Vec<String>), CliError> {
    let Some(key_file) = key_file else { return Ok((None, Vec::new())) };
    Ok((Some(Cipher::load(key_file, &[]).map_err(|error| CliError::usage(error.0))?), without_keys()))
}

fn load_config(file: &Path, overrides: &[String]) -> Result<(Loaded, ExtraSettings), CliError> {
    config::load(file, &environment(), overrides).map_err(usage_error)
}

/// Returns a callback that counts downloaded bytes and shows them as a share of `total_bytes`, until it is dropped.
fn download_progress(label: &'static str, total_bytes: u64, quiet: bool) -> impl Fn(u64) {
    let (bar, done_bytes) = (RefCell::new((!quiet).then(|| ShareProgress::new(label))), Cell::new(0));
    move |bytes| {
        done_bytes.set(done_bytes.get() + bytes);
        if let Some(bar) = bar.borrow_mut().as_mut() {
            show_bytes(bar, "downloading", done_bytes.get(), total_bytes);
        }
    }
}

fn show_bytes(bar: &mut ShareProgress, activity: &str, done_bytes: u64, total_bytes: u64) {
    let permille = done_bytes.saturating_mul(1_000).checked_div(total_bytes).unwrap_or(0).min(1_000);
    let amount = format!(", {} of {}", render::bytes(done_bytes), render::bytes(total_bytes));
    bar.show(permille as u32, format!("{activity}{}", if total_bytes > 0 { &amount[..] } else { "" }));
}
