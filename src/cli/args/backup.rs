//! Arguments of `tidewater backup`, `tidewater restore`, `tidewater dev --restore` and `tidewater export --backup`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};

use super::{ConnectArgs, duration};
use crate::host::backup::TargetUrl;
use crate::net::secret::has_private_key;

const BACKUP_HELP: &str = "\
Examples:
  tidewater backup create                     back up the running cluster to its backup.target
  tidewater backup list
  tidewater backup verify --restore           prove the latest backup in a scratch cluster
  tidewater backup list --from /mnt/backups   read a target without a running cluster
  tidewater backup prune --keep 3

Without --from or --config, these commands ask the cluster and need an admin certificate:
admin.crt and admin.key in --tls-dir. docs/backup.md has the procedures.

Exit codes:
  0  success, also for a partial backup
  1  failed; a backup that fails leaves the earlier ones as they were
  2  invalid arguments or configuration
  3  the coordinator stopped answering; `tidewater backup list` shows whether the backup exists";

const RESTORE_HELP: &str = "\
Examples:
  tidewater restore --config /etc/tidewater/node.toml --restore-id march-3
  tidewater restore --config node.toml --restore-id drill-1 --from s3://backups/shop --backup ID

Stop all nodes of the old cluster. Run this command for every node, with the same backup and
the same --restore-id, and then start the nodes. The data directory must be empty. If the file
has a [layout], the members get its addresses; otherwise they keep their old ones. Repeat the
command to resume an interrupted restore.";

const KEY_FILE_HELP: &str = "Decrypt the backup with the age keys in this file [default: backup.key_file of --config]";

const FROM_REPLICAS_HELP: &str =
    "Check the whole backup, and let a node with damaged files copy its data from the other replicas";

/// The subcommands that create and restore backups.
#[derive(Debug, Subcommand)]
pub(in crate::cli) enum BackupVerb {
    /// Create, list, verify and prune backups
    #[command(subcommand, after_help = BACKUP_HELP, display_order = 4)]
    Backup(BackupAction),
    /// Fill one node's empty data directory from a backup
    #[command(after_help = RESTORE_HELP, display_order = 4)]
    Restore(RestoreArgs),
}

#[derive(Debug, Subcommand)]
pub(in crate::cli) enum BackupAction {
    /// Back up all nodes while they keep serving requests
    Create {
        /// Do not show progress
        #[arg(long)]
        quiet: bool,
        #[command(flatten)]
        connect: ConnectArgs,
    },
    /// List the backups in the target
    List(SourceArgs),
    /// Check that a backup is whole
    Verify(VerifyArgs),
    /// Delete old backups and the objects that no backup uses
    Prune {
        /// Keep this many of the newest backups [default: the setting backup.keep]
        #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
        keep: Option<u32>,
        /// Also keep all backups younger than this [default: the setting backup.keep_for]
        #[arg(long, value_name = "TIME", value_parser = duration)]
        keep_for: Option<Duration>,
        /// Delete this backup, even if its manifest is damaged, instead of applying retention
        #[arg(long, value_name = "ID", conflicts_with_all = ["keep", "keep_for"])]
        delete: Vec<String>,
        /// Only show what would be deleted
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        source: SourceArgs,
    },
}

// The flags that select a target. Without `--from` and `--config`, the target is that of the running cluster.
#[derive(Args, Debug)]
pub(in crate::cli) struct SourceArgs {
    /// Use this directory or s3://BUCKET/PREFIX directly, without a running cluster
    #[arg(long, value_name = "TARGET", value_parser = target)]
    pub from: Option<TargetUrl>,
    /// Use the [backup] settings of this node.toml directly, without a running cluster
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    #[command(flatten)]
    pub connect: ConnectArgs,
}

#[derive(Args, Debug)]
pub(in crate::cli) struct VerifyArgs {
    /// The backup to check [default: the latest]
    #[arg(value_name = "ID")]
    pub id: Option<String>,
    /// Also download and hash every file, and decode every row
    #[arg(long)]
    pub deep: bool,
    /// Like --deep, and also restore into a scratch cluster, read every key, and measure the recovery time
    #[arg(long)]
    pub restore: bool,
    /// Directory for the temporary files of --deep and --restore [default: the system's]
    #[arg(long, value_name = "DIR")]
    pub scratch: Option<PathBuf>,
    /// How long the scratch cluster may take to start, and again to get in sync
    #[arg(long, value_name = "TIME", default_value = "30m", value_parser = duration, requires = "restore")]
    pub wait: Duration,
    #[arg(long, value_name = "FILE", value_parser = key_file, help = KEY_FILE_HELP)]
    pub key_file: Option<PathBuf>,
    /// Do not show progress
    #[arg(long)]
    pub quiet: bool,
    #[command(flatten)]
    pub source: SourceArgs,
}

#[derive(Args, Debug)]
pub(in crate::cli) struct RestoreArgs {
    /// The node's configuration file, which gives its name, its data directory and the backup target
    #[arg(long, value_name = "FILE", env = "TIDEWATER_CONFIG")]
    pub config: PathBuf,
    /// Override one setting, as name=value or section.name=value
    #[arg(long = "set", value_name = "NAME=VALUE")]
    pub overrides: Vec<String>,
    /// Any text that is the same for all nodes of this restore and was never used before
    #[arg(long, value_name = "TEXT", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub restore_id: String,
    /// The backup to restore [default: the latest]
    #[arg(long, value_name = "ID")]
    pub backup: Option<String>,
    /// Read from this directory or s3://BUCKET/PREFIX [default: the setting backup.target]
    #[arg(long, value_name = "TARGET", value_parser = target)]
    pub from: Option<TargetUrl>,
    #[arg(long, value_name = "FILE", value_parser = key_file, help = KEY_FILE_HELP)]
    pub key_file: Option<PathBuf>,
    #[arg(long, help = FROM_REPLICAS_HELP)]
    pub from_replicas: bool,
    /// Fail unless the backup has this many members, for scripts that restore a fixed number of nodes
    #[arg(long, value_name = "COUNT")]
    pub members: Option<usize>,
    /// Do not show progress
    #[arg(long)]
    pub quiet: bool,
}

// `dev --restore` and the flags that go with it. A doc comment would replace the help text of `dev`.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct DevRestore {
    /// Create the cluster in a new --data directory from a backup directory or s3://BUCKET/PREFIX
    #[arg(id = "restore", long = "restore", value_name = "TARGET", value_parser = target)]
    #[arg(conflicts_with_all = ["nodes", "replicas", "zones", "restart", "add_node", "remove_node"])]
    pub from: Option<TargetUrl>,
    /// The backup for --restore [default: the latest]
    #[arg(long, value_name = "ID", requires = "restore")]
    pub backup: Option<String>,
    /// Decrypt the backup of --restore with the age keys in this file
    #[arg(long, value_name = "FILE", value_parser = key_file, requires = "restore")]
    pub key_file: Option<PathBuf>,
    #[arg(long, requires = "restore", help = FROM_REPLICAS_HELP)]
    pub from_replicas: bool,
}

// `export --backup` and the flags that go with it. A doc comment would replace the help text of `export`.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Backup")]
pub(in crate::cli) struct BackupExport {
    /// Export from this backup, through a scratch cluster on this machine
    #[arg(id = "backup", long = "backup", value_name = "ID")]
    pub id: Option<String>,
    /// Read the backup from this directory or s3://BUCKET/PREFIX
    #[arg(long, value_name = "TARGET", value_parser = target, requires = "backup")]
    pub from: Option<TargetUrl>,
    /// Use the [backup] settings of this node.toml
    #[arg(long, value_name = "FILE", requires = "backup")]
    pub config: Option<PathBuf>,
    #[arg(long, value_name = "FILE", value_parser = key_file, requires = "backup", help = KEY_FILE_HELP)]
    pub key_file: Option<PathBuf>,
    /// Directory for the scratch cluster [default: the system's]
    #[arg(long, value_name = "DIR", requires = "backup")]
    pub scratch: Option<PathBuf>,
    /// How long the scratch cluster may take to start, and again to get in sync
    #[arg(long, value_name = "TIME", default_value = "30m", value_parser = duration, requires = "backup")]
    pub wait: Duration,
}

fn key_file(text: &str) -> Result<PathBuf, &'static str> {
    if has_private_key(text) { Err("give the path of the key's file, not the key") } else { Ok(text.into()) }
}

fn target(text: &str) -> Result<TargetUrl, String> {
    TargetUrl::parse(text, Path::new("")).ok_or_else(|| format!("use {}", TargetUrl::ALLOWED))
}
