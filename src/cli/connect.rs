//! Builds a [`Client`] from the connection flags.

use super::CliError;
use super::args::{ConnectArgs, RequestArgs};
pub use crate::admin::certificates::{AUTHORITY, identity};
use crate::client::{Client, ClientOptions};
use crate::data::consistency::Consistency;
use crate::wire::codec::MESSAGE_BYTES_MAX;

/// The largest value allowed for the `quic.frame_size_max` setting. The command line uses it as its own limit because
/// it does not know the nodes' actual setting.
pub const FRAME_BYTES_MAX: usize = MESSAGE_BYTES_MAX;

/// Connects with the connection and consistency flags of a key subcommand.
pub async fn for_request(args: &RequestArgs) -> Result<Client, CliError> {
    connect(&args.connect, args.consistency.consistency()).await
}

/// Connects to the cluster; `consistency` becomes the client's default for all requests.
pub async fn connect(args: &ConnectArgs, consistency: Consistency) -> Result<Client, CliError> {
    Ok(Client::connect(options(args, consistency)?).await?)
}

fn options(args: &ConnectArgs, consistency: Consistency) -> Result<ClientOptions, CliError> {
    let defaults = ClientOptions::new(args.connect.clone(), identity(&args.tls_dir)?);
    Ok(ClientOptions {
        consistency,
        zone: args.zone.clone(),
        timeout: args.timeout,
        dial_timeout: defaults.dial_timeout.min(args.timeout),
        frame_bytes_max: FRAME_BYTES_MAX,
        ..defaults
    })
}
