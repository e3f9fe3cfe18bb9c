//! Builds a [`Client`] from the connection flags.
//!
//! Without `--connect`, a local cluster supplies the seeds. `parse` decides that.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::parser::ValueSource;
use clap::{ArgMatches, Command};

use super::CliError;
use super::args::{ConnectArgs, DEFAULT_SEEDS};
use crate::admin::certificates::admin_identity;
pub use crate::admin::certificates::{AUTHORITY, identity};
use crate::client::{Client, ClientOptions};
use crate::data::choices::Choices;
use crate::data::consistency::Consistency;
use crate::devcluster::member_addresses;
use crate::net::tls::Identity;
use crate::wire::codec::MESSAGE_BYTES_MAX;

/// The largest value allowed for the `quic.frame_size_max` setting. The command line uses it as its own limit because
/// it does not know the nodes' actual setting.
pub const FRAME_BYTES_MAX: usize = MESSAGE_BYTES_MAX;

/// Connects to the cluster; requests take the options that are not `chosen` from their keys' policies.
pub(super) async fn choosing(args: &ConnectArgs, chosen: Choices) -> Result<Client, CliError> {
    Ok(Client::connect(options(args, identity(&args.tls_dir)?, Consistency::default())).await?.choosing(chosen))
}

/// Connects to the cluster; all requests use `consistency`, whatever levels their keys' policies set.
pub(super) async fn to_seeds(args: &ConnectArgs, consistency: Consistency) -> Result<Client, CliError> {
    Ok(Client::connect(options(args, identity(&args.tls_dir)?, consistency)).await?.with(consistency))
}

/// Connects to the cluster with the admin certificate.
pub(super) async fn connect_as_admin(args: &ConnectArgs) -> Result<Client, CliError> {
    Ok(Client::connect(options(args, admin_identity(&args.tls_dir)?, Consistency::default())).await?)
}

/// Parses the command line `words`, or exits with a usage error. The default of `--connect` depends on other arguments,
/// so it is computed from a first pass. It never replaces the flag or its environment variable.
pub(super) fn parse(command: Command, words: Vec<OsString>) -> ArgMatches {
    let pass = |command: Command| {
        command.try_get_matches_from(&words).unwrap_or_else(|error| super::messages::exit_with(error))
    };
    let first = pass(command.clone());
    pass(with_default_seeds(command, &first))
}

fn with_default_seeds(command: Command, matches: &ArgMatches) -> Command {
    if let Some((name, matches)) = matches.subcommand() {
        return command.mut_subcommand(name, |command| with_default_seeds(command, matches));
    }
    let has = |name: &str| matches.ids().any(|id| id.as_str() == name);
    if !has("connect") || matches.value_source("connect") != Some(ValueSource::DefaultValue) {
        return command;
    }
    let seeds = match (command.get_name(), matches.try_get_one::<PathBuf>("tls_dir")) {
        // `layout members` starts from the members that it lists.
        ("members", _) if has("addresses") => {
            matches.get_many::<String>("addresses").into_iter().flatten().cloned().collect::<Vec<_>>().join(",")
        }
        (_, Ok(Some(tls_dir))) => default_seeds(tls_dir),
        _ => return command,
    };
    // clap takes only static defaults, and a process parses one command line.
    let seeds: &'static str = seeds.leak();
    command.mut_arg("connect", |arg| arg.default_value(seeds))
}

/// Returns the default of `--connect`. If `tls_dir` belongs to a local cluster, it lists that cluster's members.
pub(super) fn default_seeds(tls_dir: &Path) -> String {
    let local = tls_dir.parent().map(member_addresses).unwrap_or_default();
    if local.is_empty() { DEFAULT_SEEDS.to_owned() } else { local.join(",") }
}

fn options(args: &ConnectArgs, identity: Identity, consistency: Consistency) -> ClientOptions {
    let defaults = ClientOptions::new(args.connect.clone(), identity);
    ClientOptions {
        consistency,
        zone: args.zone.clone(),
        timeout: args.timeout,
        dial_timeout: defaults.dial_timeout.min(args.timeout),
        frame_bytes_max: FRAME_BYTES_MAX,
        ..defaults
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::devcluster::{ClusterSpec, LocalCluster};

    #[test]
    fn a_local_cluster_supplies_the_seeds_only_without_the_flag() {
        let folder = tempfile::tempdir().unwrap();
        let spec = ClusterSpec { nodes: Some(2), quic_port: Some(19_001), ..ClusterSpec::default() };
        let local = LocalCluster::open(&folder.path().join("data"), &spec, "tidewater".into()).unwrap();
        let seeds = |line: &str| {
            let line = format!("tidewater {line} --tls-dir");
            let words = line.split(' ').map(OsString::from).chain([local.tls_dir().into()]).collect();
            let matches = parse(crate::cli::args::command(), words);
            let leaf = std::iter::successors(Some(&matches), |matches| Some(matches.subcommand()?.1)).last().unwrap();
            leaf.get_many::<String>("connect").unwrap().cloned().collect::<Vec<_>>()
        };
        let lines =
            ["status", "doctor", "get k", "layout show", "policy list", "user list", "backup create", "faults heal"];
        let listed = ("layout members a:1 b:1", vec!["a:1".to_owned(), "b:1".to_owned()]);
        for (line, default) in lines.map(|line| (line, local.addresses())).into_iter().chain([listed]) {
            assert_eq!(seeds(line), default, "{line}");
            assert_eq!(seeds(&format!("{line} --connect {DEFAULT_SEEDS}")).join(","), DEFAULT_SEEDS, "{line}");
        }
    }
}
