//! Arguments of the subcommands that start nodes: `dev`, `node` and `demo`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use super::backup::DevRestore;
use super::duration;

/// `tidewater dev`
#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  tidewater dev                               three nodes; redis-cli -p 7001 set a 1
  tidewater dev --nodes 5 --zones 3           five nodes in three zones
  tidewater dev --data /tmp/tide --resp-port 7101 --quic-port 9101 --http-port 8101
  tidewater dev --data copy --restore tidewater-data/backups   start a new cluster from the latest backup
  tidewater dev --allow-faults                let `tidewater faults` partition, pause and kill the nodes
  tidewater dev --set memory=1GiB             override a setting on every node
  tidewater dev --restart 2                   from another terminal: start node 2 again after it was killed
  tidewater dev --add-node                    from another terminal: grow the running cluster by one node
  tidewater dev --remove-node 1               from another terminal: move node 1's data away and stop it

Ctrl-C stops all nodes cleanly. A node that is killed stays down until you restart it,
with --restart or with `tidewater node --config DIR/nK/node.toml`.

--restart and --add-node keep the --set and --allow-faults that the cluster was started with.")]
pub struct DevArgs {
    /// Number of nodes [default: 3, or the number that the data directory has]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=100))]
    pub nodes: Option<u16>,
    /// Directory for certificates, settings, stores and logs
    #[arg(long, value_name = "DIR", default_value = "./tidewater-data")]
    pub data: PathBuf,
    /// RESP port of the first node; the others count up [default: 7001]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub resp_port: Option<u16>,
    /// QUIC port of the first node; the others count up [default: 9001]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub quic_port: Option<u16>,
    /// HTTP port of the first node; the others count up [default: 8001]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub http_port: Option<u16>,
    /// Replicas of each key [default: 3, or the number of nodes if that is smaller]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u8).range(1..=7))]
    pub replicas: Option<u8>,
    /// Assign the nodes to this many zones, round-robin [default: 1]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=100))]
    pub zones: Option<u16>,
    /// Restart node K of a running cluster, then exit
    #[arg(
        long,
        value_name = "K",
        conflicts_with_all = ["nodes", "resp_port", "quic_port", "http_port", "replicas", "zones"],
        value_parser = clap::value_parser!(u16).range(1..)
    )]
    pub restart: Option<u16>,
    /// Allow `tidewater faults` to inject faults into the nodes
    #[arg(long)]
    pub allow_faults: bool,
    /// How long to wait until every node is ready
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = duration)]
    pub ready_timeout: Duration,
    /// Add a node to a running cluster, wait until it has its data, then exit
    #[arg(long, conflicts_with_all = NO_RESIZE)]
    pub add_node: bool,
    /// Remove node K from a running cluster, wait until its data has moved, stop it, then exit
    #[arg(long, value_name = "K", value_parser = clap::value_parser!(u16).range(1..), conflicts_with_all = NO_RESIZE)]
    #[arg(conflicts_with_all = ["add_node", "allow_faults", "ready_timeout"])]
    pub remove_node: Option<u16>,
    #[command(flatten)]
    pub restore: DevRestore,
    /// Override one setting of the nodes, as name=value or section.name=value
    #[arg(long = "set", value_name = "NAME=VALUE", conflicts_with = "remove_node")]
    pub overrides: Vec<String>,
}

/// The flags of `dev` that go with neither `--add-node` nor `--remove-node`.
const NO_RESIZE: [&str; 7] = ["nodes", "resp_port", "quic_port", "http_port", "replicas", "zones", "restart"];

/// `tidewater node`
#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  tidewater node --config /etc/tidewater/node.toml
  tidewater node --config node.toml --check
  tidewater node --config node.toml --set memory=1GiB --set swim.probe_period=500ms

Settings can also come from the environment: TIDEWATER_MEMORY=1GiB or, with two underscores for
the dot, TIDEWATER_SWIM__PROBE_PERIOD=500ms. --set overrides the environment, which overrides the file.

SIGTERM and Ctrl-C stop the node cleanly. It reloads its certificate, key and authority files when
they change, and on SIGHUP. SIGHUP also reloads log.filter, sync_rate, backup.rate,
limits.siblings_max, limits.hints_size_max and limits.requests_max.")]
pub struct NodeArgs {
    /// The configuration file; deploy/node.toml describes every setting
    #[arg(long, value_name = "FILE", env = "TIDEWATER_CONFIG")]
    pub config: PathBuf,
    /// Override one setting, as name=value or section.name=value
    #[arg(long = "set", value_name = "NAME=VALUE")]
    pub overrides: Vec<String>,
    /// Allow any client to inject faults (`tidewater faults`); the same as --set allow_faults=true
    #[arg(long)]
    pub allow_faults: bool,
    /// Validate the settings and certificates, print the effective values, and exit
    #[arg(long, conflicts_with = "probe")]
    pub check: bool,
    /// Check whether this node is running on this machine and ready (exit code 0: yes; 1: no)
    #[arg(long)]
    pub probe: bool,
}

/// `tidewater demo`
#[derive(Args, Clone, Debug)]
pub struct DemoArgs {
    /// Directory for the demo cluster
    #[arg(long, value_name = "DIR", default_value = "./tidewater-demo")]
    pub data: PathBuf,
    /// Files and directories to import [default: the crate sources in the local cargo registry, or generated texts]
    #[arg(long = "from", value_name = "PATH")]
    pub from: Vec<PathBuf>,
    /// Import at most this many files
    #[arg(long, value_name = "COUNT", default_value_t = 4000)]
    pub files: u32,
    /// RESP port of the first node
    #[arg(long, value_name = "PORT", default_value_t = 7401)]
    pub resp_port: u16,
    /// QUIC port of the first node
    #[arg(long, value_name = "PORT", default_value_t = 9401)]
    pub quic_port: u16,
    /// HTTP port of the first node
    #[arg(long, value_name = "PORT", default_value_t = 8401)]
    pub http_port: u16,
    /// Keep the data directory afterwards
    #[arg(long)]
    pub keep: bool,
}
