//! Builds a [`Client`] from the connection flags.

use super::CliError;
use super::args::{ConnectArgs, DEFAULT_SEEDS, RequestArgs};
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

/// Connects with the connection and consistency flags of a key subcommand.
pub async fn for_request(args: &RequestArgs) -> Result<Client, CliError> {
    choosing(&args.connect, args.consistency.choices()).await
}

/// Connects to the cluster; requests take the options that are not `chosen` from their keys' policies.
pub(super) async fn choosing(args: &ConnectArgs, chosen: Choices) -> Result<Client, CliError> {
    Ok(Client::connect(options(args, identity(&args.tls_dir)?, Consistency::default())).await?.choosing(chosen))
}

/// Connects to the cluster; all requests use `consistency`, whatever levels their keys' policies set.
pub async fn connect(args: &ConnectArgs, consistency: Consistency) -> Result<Client, CliError> {
    Ok(Client::connect(options(args, identity(&args.tls_dir)?, consistency)).await?.with(consistency))
}

/// Connects to the cluster with the admin certificate.
pub(super) async fn connect_as_admin(args: &ConnectArgs) -> Result<Client, CliError> {
    Ok(Client::connect(options(args, admin_identity(&args.tls_dir)?, Consistency::default())).await?)
}

/// Returns the addresses of `--connect`. If they are the default, and `--tls-dir` belongs to a local cluster, returns
/// the addresses of that cluster's current members instead.
pub(super) fn seeds(args: &ConnectArgs) -> Vec<String> {
    let is_default = args.connect.join(",") == DEFAULT_SEEDS;
    let local = args.tls_dir.parent().filter(|_| is_default).map(member_addresses).unwrap_or_default();
    if local.is_empty() { args.connect.clone() } else { local }
}

fn options(args: &ConnectArgs, identity: Identity, consistency: Consistency) -> ClientOptions {
    let defaults = ClientOptions::new(seeds(args), identity);
    ClientOptions {
        consistency,
        zone: args.zone.clone(),
        timeout: args.timeout,
        dial_timeout: defaults.dial_timeout.min(args.timeout),
        frame_bytes_max: FRAME_BYTES_MAX,
        ..defaults
    }
}
