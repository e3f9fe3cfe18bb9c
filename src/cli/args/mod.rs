//! The clap definitions and help texts of all subcommands.

pub(super) mod backup;
pub(super) mod changes;
pub(super) mod database;
pub(super) mod doctor;
pub(super) mod faults;
pub(super) mod key_list;
pub(super) mod keys;
pub(super) mod layout;
pub(super) mod lists;
pub(super) mod man_pages;
mod overview;
pub(super) mod policy;
pub(super) mod sim;
pub(super) mod sorted_sets;
pub(super) mod start;
pub(super) mod terms;
pub(super) mod tls;
pub(super) mod users;

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::Duration;

use bytes::Bytes;
use clap::builder::{OsStringValueParser, TypedValueParser};
use clap::{Args, Command, CommandFactory, Parser, Subcommand, ValueEnum};
use clap_complete::Shell;

pub use crate::config::{duration, host_port};
use crate::data::choices::{Choice, Choices};
use crate::data::consistency::{Consistency, Level};
use crate::data::id::OpId;
use crate::ring::record::LATEST_VERSION;
use crate::storage::folder::FORMAT;

/// The `--version` text. It includes the store format and protocol versions, which determine how nodes can be upgraded.
static VERSION: LazyLock<String> =
    LazyLock::new(|| format!("{} (store format {FORMAT}, protocol {LATEST_VERSION})", env!("CARGO_PKG_VERSION")));

/// The default of `--connect`: the first three nodes of `tidewater dev`.
pub(super) const DEFAULT_SEEDS: &str = "127.0.0.1:9001,127.0.0.1:9002,127.0.0.1:9003";

const EXAMPLES: &str = "\
Examples:
  tidewater dev                          a three-node cluster on this machine
  tidewater put greeting hello           write at quorum
  tidewater get greeting --explain       read, and show the replicas that replied
  tidewater where greeting               show the nodes that hold a key
  tidewater status                       show each node's health
  tidewater layout add db4:9001          plan the addition of a node
  tidewater backup create                back up the cluster

Exit codes:
  0  success
  1  rejected or failed; nothing was changed unless the message says otherwise
  2  invalid arguments or configuration; nothing was attempted
  3  unknown outcome: the write may have been applied; retry with the --op-id in the message
  4  the key, member or field does not exist, or a condition such as --if-absent was not met
";

/// An eventually consistent, sharded key-value store: consistency is chosen per request.
#[derive(Debug, Parser)]
#[command(
    name = "tidewater",
    version = VERSION.as_str(),
    after_help = EXAMPLES,
    max_term_width = 100,
    subcommand_required = true
)]
pub struct Cli {
    #[command(subcommand)]
    pub verb: Verb,
}

#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Start a cluster of node processes on this machine
    Dev(start::DevArgs),
    /// Run one node in the foreground
    Node(start::NodeArgs),
    /// Show each node's health, partitions, hints and replication lag
    Status(StatusArgs),
    /// Compare all rows between their replicas now and report differences
    Scrub(ScrubArgs),
    /// Inject and heal partitions, delays, pauses, crashes and disk loss in a running cluster
    Faults(faults::FaultsArgs),
    #[command(flatten)]
    Keys(keys::KeysVerb),
    /// Import files, folders and NDJSON records into the cluster
    Import(ImportArgs),
    /// Export keys as NDJSON records to a file or standard output
    Export(ExportArgs),
    /// Create and inspect a cluster's certificates
    Tls(tls::TlsArgs),
    /// Write real data to a local cluster, kill a node, and verify that no write was lost
    Demo(start::DemoArgs),
    /// Test the node code in a deterministic simulation with injected faults
    Sim(sim::SimArgs),
    /// Run benchmarks and fault scenarios, checking every reply (`tidewater bench --help`)
    #[command(disable_help_flag = true)]
    Bench(BenchArgs),
    /// Print a completion script for a shell
    Completions(CompletionsArgs),
    #[command(flatten)]
    Sorted(sorted_sets::SortedVerb),
    /// List keys
    #[command(name = "keys", after_help = key_list::HELP, display_order = 5)]
    KeyList(key_list::KeyListArgs),
    #[command(flatten)]
    Lists(lists::ListVerb),
    /// Follow the keys that change
    #[command(after_help = changes::HELP)]
    Changes(changes::ChangesArgs),
    #[command(flatten)]
    Backup(backup::BackupVerb),
    #[command(flatten)]
    Cluster(layout::ClusterVerb),
    /// Choose the consistency of the keys with a prefix for all clients
    #[command(subcommand, after_help = policy::HELP, display_order = 4)]
    Policy(policy::PolicyAction),
    /// List, create, change and delete users
    #[command(subcommand, after_help = users::HELP, display_order = 4)]
    User(users::UserAction),
    /// Check a cluster and say what to do about each finding
    #[command(after_help = doctor::HELP, display_order = 2)]
    Doctor(doctor::DoctorArgs),
    /// Write a man page for each subcommand into a directory
    #[command(after_help = man_pages::HELP)]
    ManPages(man_pages::ManPagesArgs),
}

/// Flags for connecting to a cluster and choosing the output format.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Connection")]
pub struct ConnectArgs {
    /// QUIC addresses of seed nodes; one reachable node is enough
    #[arg(
        long,
        value_name = "HOST:PORT[,…]",
        env = "TIDEWATER_CONNECT",
        value_delimiter = ',',
        default_value = DEFAULT_SEEDS,
        value_parser = host_port
    )]
    pub connect: Vec<String>,
    /// The zone whose nodes are tried first; local-quorum refers to this zone [default: none]
    #[arg(long, value_name = "ZONE", env = "TIDEWATER_ZONE")]
    pub zone: Option<String>,
    /// Folder with ca.crt, client.crt and client.key
    #[arg(long, value_name = "DIR", env = "TIDEWATER_TLS", default_value = "./tidewater-data/tls")]
    pub tls_dir: PathBuf,
    /// How long to wait for a reply, such as 500ms, 2s or 1m
    #[arg(long, value_name = "TIME", env = "TIDEWATER_TIMEOUT", default_value = "2s", value_parser = duration)]
    pub timeout: Duration,
    /// Output format
    #[arg(long, value_enum, value_name = "FORMAT", default_value = "text")]
    pub output: Output,
}

/// The output format: text for people, JSON for scripts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Output {
    Text,
    Json,
}

/// Flags shared by all subcommands that read or write a key.
#[derive(Args, Clone, Debug)]
pub struct RequestArgs {
    #[command(flatten)]
    pub connect: ConnectArgs,
    #[command(flatten)]
    pub consistency: ConsistencyArgs,
    /// Print the receipt: the replicas that replied, were missing or were repaired
    #[arg(long, help_heading = "Consistency")]
    pub explain: bool,
    /// Operation ID (a version 7 UUID) that makes a retried write apply only once [default: generated]
    #[arg(long, value_name = "UUID", value_parser = op_id, help_heading = "Consistency")]
    pub op_id: Option<OpId>,
}

/// Consistency flags for reads. Omitted flags take the defaults of [`Consistency`].
#[derive(Args, Clone, Copy, Debug)]
#[command(next_help_heading = "Consistency")]
pub struct ReadArgs {
    /// Replies a read waits for: one, two, three, quorum, all, local-quorum, each-quorum or a number [default: quorum]
    #[arg(long, value_name = "LEVEL", env = "TIDEWATER_READ")]
    pub read: Option<Level>,
    /// Count only the key's owners, not fallback nodes (stand-ins)
    #[arg(long, env = "TIDEWATER_OWNERS", value_parser = clap::builder::FalseyValueParser::new())]
    pub owners: bool,
}

/// Consistency flags for reads and writes. Omitted flags take the defaults of [`Consistency`].
#[derive(Args, Clone, Copy, Debug)]
#[command(next_help_heading = "Consistency")]
pub struct ConsistencyArgs {
    #[command(flatten)]
    pub reads: ReadArgs,
    /// Acknowledgements a write waits for: any, or a level as for --read [default: quorum]
    #[arg(long, value_name = "LEVEL", env = "TIDEWATER_WRITE")]
    pub write: Option<Level>,
    /// How many acknowledging replicas must have fsynced the write [default: none]
    #[arg(long, value_name = "LEVEL", env = "TIDEWATER_DURABLE")]
    pub durable: Option<Level>,
    /// Minimum number of distinct zones among the acknowledging replicas [default: 1]
    #[arg(long, value_name = "COUNT", env = "TIDEWATER_ZONES")]
    pub zones: Option<u8>,
}

impl ReadArgs {
    /// Converts the flags to a [`Consistency`], filling in defaults. The levels are validated later, when the replica
    /// count is known.
    pub fn consistency(&self) -> Consistency {
        let default = Consistency::default();
        Consistency { read: self.read.unwrap_or(default.read), owners_only: self.owners, ..default }
    }
}

impl ConsistencyArgs {
    /// Returns the options that the flags name.
    pub(super) fn choices(&self) -> Choices {
        Choices {
            read: self.reads.read,
            write: self.write,
            durable: self.durable.map_or(Choice::Open, Choice::On),
            zones: self.zones,
            owners_only: self.reads.owners.then_some(true),
            ..Choices::default()
        }
    }
}

/// `tidewater status`
#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  tidewater status
  tidewater status --wait in-sync --timeout 60s   wait until all owners have every earlier write
  tidewater status --wait caught-up --except n3   wait for a restarted node while n3 is down
  tidewater status --output json | jq '.nodes[].hints'

UP          up; down (no reply); or failed (the node's store failed and no longer serves requests)
PARTITIONS  partitions that the node owns, out of all partitions
HINTS       writes that the node stores for unreachable owners
LOG         writes that not every owner has confirmed yet
LAG         writes that the node has and other owners lacked at their last report
BEHIND      writes that other owners have reported and the node lacks
TO DROP     tombstones and expired data waiting for garbage collection
PROTOCOL    the newest cluster version that the node supports; see `tidewater upgrade --help`

The cluster is in sync when HINTS, LAG and BEHIND are 0 on every node. A fenced node was unreachable
for longer than the `horizon` setting and is excluded until it rejoins with an empty data directory.

Exit code 1: a node is down, has a failed store or has a different layout from the others; or the
cluster has fewer members than replicas, or does not report their number. This also applies after --wait,
but --wait level accepts fewer members than replicas, and --wait caught-up exits with 0 once it is reached.")]
pub struct StatusArgs {
    #[command(flatten)]
    pub connect: ConnectArgs,
    /// Wait until the cluster reaches this state; fail after --timeout
    #[arg(long, value_enum, value_name = "STATE")]
    pub wait: Option<AwaitedState>,
    /// Members that may be down during --wait caught-up; they must be a minority
    #[arg(long, value_name = "NAME[,…]", value_delimiter = ',', requires = "wait", help_heading = None::<&str>)]
    pub except: Vec<String>,
}

/// `tidewater scrub`
#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Every node compares its rows with the other owners' rows, byte for byte. Nodes also do this once per
scrub_interval. An owner that differs from all other owners discards the partition and copies it
from them again. Exit code 1: a difference was found, or a partition could not be compared.

Examples:
  tidewater scrub
  tidewater scrub --wait 1h --output json")]
pub struct ScrubArgs {
    #[command(flatten)]
    pub connect: ConnectArgs,
    /// How long to wait for the scrub; after that it continues in the background
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = duration)]
    pub wait: Duration,
}

/// The cluster state that `status --wait` waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum AwaitedState {
    /// Every node replies and is healthy
    Up,
    /// Every node is up and has caught up, and all owners have every write from before the command
    InSync,
    /// Like in-sync, but the exit code is 0 even if the cluster has fewer members than replicas
    Level,
    /// Every node but those of --except is healthy, and has caught up with the members that are up
    CaughtUp,
}

/// `tidewater import PATH...`
#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  tidewater import photos/ notes.txt --prefix backup/
  tidewater import data.ndjson --write one
  tidewater import dump.jsonl.gz records.json
  tidewater import log.jsonl --format value       store the file itself under the key log.jsonl
  tidewater import big/ --journal big.journal     repeat the command to resume after an interruption

A file is stored as one string with its path as the key, and so is every file inside a folder.
A file named on the command line is instead read as records if its name ends in .ndjson or .jsonl (in any
case, optionally with .gz) or if it starts with a valid record. Records are one per line or in a JSON array:
  {\"key\":\"a\",\"string\":\"x\"}            {\"key\":\"n\",\"counter\":5}
  {\"key\":\"s\",\"set\":[\"x\",\"y\"]}         {\"key\":\"h\",\"hash\":{\"f\":\"v\"}}
  {\"key\":\"c\",\"siblings\":[\"x\",\"y\"]}    {\"key\":\"f\",\"flag\":true}
Write binary data as {\"base64\":\"...\"} in place of any string. \"db\":3 puts a key in database 3.

Strings, hash fields and flags overwrite existing values. Counters, set members and siblings are added
to them. A record fails if its key holds a different type, unless the record is a string (which replaces
the key) or has \"mixes\":true (which keeps both types).

\"expire_at_ms\" sets the expiry in milliseconds since 1970. Expired records are skipped. Adding to an
existing key never makes it expire earlier.

Progress is recorded in a journal file, .tidewater-import-… in the current folder. While the journal
exists, repeating the command skips completed items, so counters are not incremented twice. Use --afresh
to import everything again. Records with the same key are written in order; if one fails, the later ones
wait for the next run.

Exit code 0: every unexpired item was acknowledged. docs/import-export.md has the full rules.")]
pub struct ImportArgs {
    /// Files, folders and record files; - reads records from standard input
    #[arg(value_name = "PATH", required_unless_present = "from")]
    pub paths: Vec<PathBuf>,
    /// Prefix for keys derived from file paths; not allowed with records, which contain their own keys
    #[arg(long, value_name = "TEXT", default_value = "")]
    pub prefix: String,
    /// Maximum number of requests in flight
    #[arg(long, value_name = "COUNT", default_value_t = 64, value_parser = clap::value_parser!(u16).range(1..=4096))]
    pub concurrency: u16,
    /// Journal file for resuming the import; use a separate journal for each set of paths
    #[arg(long, value_name = "FILE")]
    pub journal: Option<PathBuf>,
    /// Discard the journal and import every item again, for example into a new, empty cluster
    #[arg(long)]
    pub afresh: bool,
    /// How often to retry a request before its item counts as failed
    #[arg(long, value_name = "COUNT", default_value_t = 8)]
    pub retries: u32,
    /// Do not show progress
    #[arg(long)]
    pub quiet: bool,
    #[command(flatten)]
    pub connect: ConnectArgs,
    #[command(flatten)]
    pub consistency: ConsistencyArgs,
    /// How to read the files named on the command line
    #[arg(long, value_enum, value_name = "FORMAT", default_value = "auto", display_order = 100, help_heading = None::<&str>)]
    pub format: ImportFormat,
    #[arg(
        help = "Copy a running Redis or Redis Cluster: redis://[USER:PASSWORD@]HOST[:PORT][/DB], or rediss:// for TLS; \
                  REDISCLI_AUTH can hold the password"
    )]
    #[arg(long, value_name = "URL", conflicts_with_all = ["paths", "prefix", "format"])]
    #[arg(display_order = 101, help_heading = None::<&str>)]
    pub from: Option<String>,
    /// Client certificate (PEM) to present to a rediss:// source
    #[arg(long, value_name = "FILE", requires_all = ["from", "from_key"], conflicts_with = "paths")]
    #[arg(display_order = 102, help_heading = None::<&str>)]
    pub from_cert: Option<PathBuf>,
    /// Private key (PEM) of --from-cert
    #[arg(long, value_name = "FILE", requires_all = ["from", "from_cert"], conflicts_with = "paths")]
    #[arg(display_order = 103, help_heading = None::<&str>)]
    pub from_key: Option<PathBuf>,
}

/// The value of `import --format`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum ImportFormat {
    /// Decide from each file's name and first record
    Auto,
    /// Read every file as records: NDJSON or a JSON array, optionally gzipped
    #[value(alias = "ndjson", alias = "jsonl")]
    Records,
    /// Store every file as one string under its path
    #[value(alias = "raw")]
    Value,
}

/// The complete command-line definition: [`Cli`] with the flags that many subcommands share, and with its grouped help.
pub(super) fn command() -> Command {
    overview::with_groups(terms::add_flags(database::add_flags(Cli::command())))
}

/// `tidewater export`
#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  tidewater export > all.ndjson
  tidewater export --out all.ndjson --prefix user: --read one
  tidewater export --out cart.ndjson --prefix cart: --backup ID

Large sets, hashes and sibling lists span several records, which import combines again. A key with values
of several types, caused by writes on both sides of a network partition, is reported and gets records for
each type. The export is not a snapshot: concurrent writes may or may not be included.

Exit code 1: some keys could not be read, or the scan stopped because too few replicas replied (--read one
needs only one). With --out, the partial output is then in FILE.part and FILE is unchanged.")]
pub struct ExportArgs {
    /// Output file [default: standard output]
    #[arg(long, value_name = "FILE")]
    pub out: Option<PathBuf>,
    /// Export only keys with this prefix
    #[arg(long, value_name = "TEXT", value_parser = bytes())]
    pub prefix: Option<Bytes>,
    /// Number of keys read concurrently, each with up to two requests in flight
    #[arg(long, value_name = "COUNT", default_value_t = 64, value_parser = clap::value_parser!(u16).range(1..=4096))]
    pub concurrency: u16,
    /// Do not show progress
    #[arg(long)]
    pub quiet: bool,
    #[command(flatten)]
    pub connect: ConnectArgs,
    #[command(flatten)]
    pub reads: ReadArgs,
    #[command(flatten)]
    pub backup: backup::BackupExport,
}

#[derive(Debug, Args)]
pub struct BenchArgs {
    /// Arguments passed unchanged to the benchmark tool
    #[arg(value_name = "ARGS", trailing_var_arg = true, allow_hyphen_values = true)]
    pub words: Vec<OsString>,
}

/// `tidewater completions SHELL`
#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  tidewater completions bash > ~/.local/share/bash-completion/completions/tidewater
  tidewater completions zsh > \"${fpath[1]}/_tidewater\"
  tidewater completions fish > ~/.config/fish/completions/tidewater.fish")]
pub struct CompletionsArgs {
    #[arg(value_enum, value_name = "SHELL")]
    pub shell: Shell,
}

/// A clap value parser that accepts arbitrary bytes, including invalid UTF-8.
fn bytes() -> impl TypedValueParser<Value = Bytes> {
    OsStringValueParser::new().map(|text: OsString| Bytes::from(text.into_vec()))
}

fn op_id(text: &str) -> Result<OpId, String> {
    OpId::parse(text).ok_or_else(|| format!("'{text}' is not a version 7 UUID"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::decimal::Decimal;

    fn parse(line: &str) -> Result<Cli, clap::Error> {
        Cli::try_parse_from(line.split_whitespace())
    }

    #[test]
    fn clap_definitions_are_consistent() {
        command().debug_assert();
    }

    #[test]
    fn the_version_names_the_store_format_and_the_protocol() {
        assert_eq!(*VERSION, format!("{} (store format 13, protocol 11)", env!("CARGO_PKG_VERSION")));
    }

    #[test]
    fn every_subcommand_has_help() {
        let mut command = command();
        command.build();
        assert!(command.get_about().is_some_and(|about| about.to_string().starts_with("An eventually consistent")));
        for verb in command.get_subcommands() {
            assert!(verb.get_about().is_some(), "{} has no help", verb.get_name());
        }
    }

    #[test]
    fn consistency_is_read_with_its_defaults() {
        let cli = parse("tidewater get k --read one --durable quorum --zones 2 --owners").expect("fine");
        let Verb::Keys(verb) = cli.verb else { panic!("get is about a key") };
        let chosen = verb.request().consistency.choices().consistency(Consistency::default());
        assert_eq!(chosen.read, Level::Count(1));
        assert_eq!(chosen.write, Level::Quorum);
        assert_eq!(chosen.durable, Some(Level::Quorum));
        assert_eq!(chosen.zones, 2);
        assert!(chosen.owners_only);
    }

    #[test]
    fn invalid_arguments_name_the_accepted_values() {
        for (line, expected) in [
            ("tidewater get k --read most", "any, one, two, three, quorum"),
            ("tidewater get k --timeout 5", "500ms, 2s"),
            ("tidewater get k --connect nowhere", "host:port"),
            ("tidewater get k --connect host:0", "host:port"),
            ("tidewater get k --op-id 7", "version 7 UUID"),
            ("tidewater incr k many", "decimal number"),
            ("tidewater put k", "VALUE"),
            ("tidewater put k v --file f", "cannot be used"),
            ("tidewater siblings put k v --context xyz", "hexadecimal"),
            ("tidewater dev --nodes 0", "1..=100"),
            ("tidewater dev --restart 1 --nodes 3", "cannot be used"),
            ("tidewater gett k", "get"),
            ("tidewater get k --raed one", "--read"),
            ("tidewater import a --explain", "unexpected argument '--explain'"),
            ("tidewater import a --op-id 01890000-0000-7000-8000-000000000000", "unexpected argument '--op-id'"),
            ("tidewater export --explain", "unexpected argument '--explain'"),
            ("tidewater export --write one", "unexpected argument '--write'"),
            ("tidewater export --durable one", "unexpected argument '--durable'"),
            ("tidewater export --zones 2", "unexpected argument '--zones'"),
            ("tidewater export --op-id 01890000-0000-7000-8000-000000000000", "unexpected argument '--op-id'"),
        ] {
            let error = parse(line).expect_err(line).to_string();
            assert!(error.contains(expected), "{line}: {error}");
        }
    }

    #[test]
    fn default_seeds_cover_three_local_nodes() {
        let Verb::Status(args) = parse("tidewater status").expect("fine").verb else { panic!("status") };
        assert_eq!(args.connect.connect, ["127.0.0.1:9001", "127.0.0.1:9002", "127.0.0.1:9003"]);
    }

    #[test]
    fn op_id_applies_only_to_writes() {
        let op_id = "01890000-0000-7000-8000-000000000000";
        for (words, changes) in [
            ("incr n", true),
            ("get n", false),
            ("flag f", false),
            ("flag f on", true),
            ("siblings get s", false),
            ("siblings put s x", true),
        ] {
            let cli = parse(&format!("tidewater {words} --op-id {op_id}")).expect("fine");
            let Verb::Keys(verb) = cli.verb else { panic!("{words}") };
            assert_eq!(verb.change_id().map(|op_id| op_id.to_string()), changes.then(|| op_id.to_owned()), "{words}");
        }
    }

    #[test]
    fn several_addresses_and_negative_numbers_are_fine() {
        let cli = parse("tidewater incr k -5 --connect a:1,[::1]:2 --connect 10.0.0.1:3").expect("fine");
        let Verb::Keys(keys::KeysVerb::Incr(args)) = cli.verb else { panic!("incr") };
        assert_eq!(args.by, Decimal::from_integer(-5));
        assert_eq!(args.request.connect.connect, ["a:1", "[::1]:2", "10.0.0.1:3"]);
    }

    #[test]
    fn durations_parse() {
        assert_eq!(duration("0"), Ok(Duration::ZERO));
        assert_eq!(duration("250us"), Ok(Duration::from_micros(250)));
        assert_eq!(duration("7d"), Ok(Duration::from_secs(604_800)));
        for text in ["", "5", "s", "-1s", "1.5s", "1w", "99999999999999999999s", "9999999999999999d"] {
            assert!(duration(text).is_err(), "{text}");
        }
    }
}
