//! Arguments of `tidewater backup`, `tidewater restore`, `tidewater dev --restore` and `tidewater export --backup`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Arg, ArgAction, ArgMatches, Args, Command, Subcommand};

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

/// The values of `dev --restore` and the flags that go with it.
#[derive(Clone, Debug)]
pub(in crate::cli) struct DevRestore {
    pub from: TargetUrl,
    pub backup: Option<String>,
    pub from_replicas: bool,
    pub key_file: Option<PathBuf>,
}

impl DevRestore {
    pub(super) fn add_flags(dev: Command) -> Command {
        let restore = Arg::new("restore")
            .long("restore")
            .value_name("TARGET")
            .value_parser(target)
            .conflicts_with_all(["nodes", "replicas", "zones", "restart", "add_node", "remove_node"])
            .help("Create the cluster in a new --data directory from a backup directory or s3://BUCKET/PREFIX");
        let backup = Arg::new("backup")
            .long("backup")
            .value_name("ID")
            .requires("restore")
            .help("The backup for --restore [default: the latest]");
        let from_replicas =
            Arg::new("from_replicas").long("from-replicas").action(ArgAction::SetTrue).requires("restore");
        let key = Arg::new("key_file")
            .long("key-file")
            .value_name("FILE")
            .value_parser(key_file)
            .requires("restore")
            .help("Decrypt the backup of --restore with the age keys in this file");
        dev.arg(restore).arg(backup).arg(key).arg(from_replicas.help(FROM_REPLICAS_HELP))
    }

    /// Extracts the flags from a parsed command line.
    pub(in crate::cli) fn of(matches: &ArgMatches) -> Option<Self> {
        let dev = matches.subcommand_matches("dev")?;
        Some(Self {
            from: dev.get_one::<TargetUrl>("restore")?.clone(),
            backup: dev.get_one("backup").cloned(),
            from_replicas: dev.get_flag("from_replicas"),
            key_file: dev.get_one("key_file").cloned(),
        })
    }
}

/// The values of `export --backup` and the flags that go with it.
#[derive(Clone, Debug)]
pub(in crate::cli) struct BackupExport {
    pub id: String,
    pub from: Option<TargetUrl>,
    pub config: Option<PathBuf>,
    pub key_file: Option<PathBuf>,
    pub scratch: Option<PathBuf>,
    pub wait: Duration,
}

impl BackupExport {
    pub(super) fn add_flags(export: Command) -> Command {
        let flag = |name: &'static str, value: &'static str, help: &'static str| {
            Arg::new(name).long(name).value_name(value).help(help).help_heading("Backup")
        };
        let path = || clap::value_parser!(PathBuf);
        let further = [
            flag("from", "TARGET", "Read the backup from this directory or s3://BUCKET/PREFIX").value_parser(target),
            flag("config", "FILE", "Use the [backup] settings of this node.toml").value_parser(path()),
            flag("key-file", "FILE", KEY_FILE_HELP).value_parser(key_file),
            flag("scratch", "DIR", "Directory for the scratch cluster [default: the system's]").value_parser(path()),
            flag("wait", "TIME", "How long the scratch cluster may take to start, and again to get in sync")
                .default_value("30m")
                .value_parser(duration),
        ];
        export
            .arg(flag("backup", "ID", "Export from this backup, through a scratch cluster on this machine"))
            .args(further.map(|flag| flag.requires("backup")))
    }

    /// Extracts the flags from a parsed command line.
    pub(in crate::cli) fn of(matches: &ArgMatches) -> Option<Self> {
        let export = matches.subcommand_matches("export")?;
        Some(Self {
            id: export.get_one::<String>("backup")?.clone(),
            from: export.get_one("from").cloned(),
            config: export.get_one("config").cloned(),
            key_file: export.get_one("key-file").cloned(),
            scratch: export.get_one("scratch").cloned(),
            wait: *export.get_one::<Duration>("wait")?,
        })
    }
}

fn key_file(text: &str) -> Result<PathBuf, &'static str> {
    if has_private_key(text) { Err("give the path of the key's file, not the key") } else { Ok(text.into()) }
}

fn target(text: &str) -> Result<TargetUrl, String> {
    TargetUrl::parse(text, Path::new("")).ok_or_else(|| format!("use {}", TargetUrl::ALLOWED))
}
