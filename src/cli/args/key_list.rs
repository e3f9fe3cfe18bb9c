//! Arguments of `tidewater keys`.

use bytes::Bytes;
use clap::Args;
use clap::builder::PossibleValuesParser;

use super::{ConnectArgs, ReadArgs, bytes};
use crate::data::types::Type;

pub(super) const HELP: &str = "\
Examples:
  tidewater keys
  tidewater keys 'user:*' --type hash --limit 20
  tidewater keys --output json                   one object per line, with the key and its type

Keys come in no useful order. The listing scans the whole cluster and is not a snapshot: keys that
are written meanwhile may or may not appear.";

#[derive(Args, Debug)]
pub(in crate::cli) struct KeyListArgs {
    /// A glob pattern, as in the Redis command KEYS [default: every key]
    #[arg(value_name = "PATTERN", value_parser = bytes())]
    pub pattern: Option<Bytes>,
    /// List only keys of this type; a counter is a string
    #[arg(long = "type", value_name = "TYPE", value_parser = type_names())]
    pub type_name: Option<String>,
    /// Stop after this many keys
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..))]
    pub limit: Option<u64>,
    #[command(flatten)]
    pub connect: ConnectArgs,
    #[command(flatten)]
    pub reads: ReadArgs,
}

fn type_names() -> PossibleValuesParser {
    PossibleValuesParser::new(Type::CODES.map(|(of, _)| of.name()))
}
