//! Arguments of `tidewater changes`.

use std::path::PathBuf;

use bytes::Bytes;
use clap::Args;

use super::{ConnectArgs, bytes};

pub(super) const HELP: &str = "\
Examples:
  tidewater changes --prefix user:
  tidewater changes --all --once --cursor-file feed.cursor

Prints `key NAME` for a key that may have changed, and `reset FIRST LAST` for a range of slots whose
changes are unknown. The keys of that range follow. Expiries are not listed.";

#[derive(Args, Debug)]
pub(in crate::cli) struct ChangesArgs {
    /// Without a saved cursor, list all keys first [default: start now]
    #[arg(long)]
    pub all: bool,
    /// Exit when no further change is waiting
    #[arg(long)]
    pub once: bool,
    /// Continue at the cursor in this file, and save the cursor there after each page
    #[arg(long, value_name = "FILE")]
    pub cursor_file: Option<PathBuf>,
    /// List only the keys with this prefix
    #[arg(long, value_name = "PREFIX", value_parser = bytes())]
    pub prefix: Option<Bytes>,
    /// The number of this consumer, below --shards
    #[arg(long, value_name = "NUMBER", default_value_t = 0)]
    pub shard: u16,
    /// The number of consumers that share the partitions
    #[arg(long, value_name = "COUNT", default_value_t = 1)]
    pub shards: u16,
    #[command(flatten)]
    pub connect: ConnectArgs,
}
