//! Arguments of `tidewater policy`.

use std::time::Duration;

use bytes::Bytes;
use clap::builder::BoolishValueParser;
use clap::{Args, Subcommand};

use super::{ConnectArgs, bytes, duration};
use crate::data::choices::{Choice, Choices, Rule};
use crate::data::consistency::Level;
use crate::data::id::Namespace;

pub(super) const HELP: &str = "\
Examples:
  tidewater policy add --db 0 --prefix lock: --serial
  tidewater policy add --prefix cache: --read one --write one
  tidewater policy add --prefix '' --fallback one
  tidewater policy list
  tidewater policy remove --db 0 --prefix lock:

The longest prefix wins. A request's own options override a policy, but no write escapes --serial.
A cluster can have 64 policies, and a prefix 256 bytes. add and remove need an admin certificate:
admin.crt and admin.key in --tls-dir. docs/policies.md has the details.

Exit code 3: the change may not be in force on every member yet; repeat the command.
Exit code 4: there is no such policy.";

#[derive(Debug, Subcommand)]
pub(in crate::cli) enum PolicyAction {
    /// Choose the consistency of the keys with a prefix, and wait until every member obeys
    #[command(after_help = HELP)]
    Add {
        #[command(flatten)]
        levels: LevelArgs,
        #[command(flatten)]
        rule: RuleArgs,
    },
    /// Show the policies
    List {
        #[command(flatten)]
        connect: ConnectArgs,
    },
    /// Remove a policy; its keys keep their values
    #[command(after_help = HELP)]
    Remove {
        #[command(flatten)]
        rule: RuleArgs,
    },
}

/// What a policy does. It needs at least one of these flags.
#[derive(Args, Debug)]
#[group(required = true)]
pub(in crate::cli) struct LevelArgs {
    /// Make the commands linearizable; they then fail without a majority of the key's owners
    #[arg(long, conflicts_with_all = ["read", "write", "durable", "zones", "owners", "max_age", "fallback"])]
    serial: bool,
    /// Replies a read waits for: one, two, three, quorum, all, local-quorum, each-quorum or a number
    #[arg(long, value_name = "LEVEL")]
    read: Option<Level>,
    /// Acknowledgements a write waits for: any, or a level as for --read
    #[arg(long, value_name = "LEVEL")]
    write: Option<Level>,
    /// How many acknowledging replicas must have fsynced the write, or none
    #[arg(long, value_name = "LEVEL", value_parser = Choice::parse)]
    durable: Option<Choice<Level>>,
    /// Minimum number of distinct zones among the acknowledging replicas
    #[arg(long, value_name = "COUNT")]
    zones: Option<u8>,
    /// Count only the key's owners, not fallback nodes (stand-ins)
    #[arg(long, value_name = "yes|no", num_args = 0..=1, default_missing_value = "yes")]
    #[arg(value_parser = BoolishValueParser::new(), hide_possible_values = true)]
    owners: Option<bool>,
    /// Let one replica answer a read if its copy is at most this old, such as 500ms
    #[arg(long, value_name = "TIME", value_parser = age_ms, conflicts_with = "read")]
    max_age: Option<u32>,
    /// Settle for this level if too few nodes can be reached; none turns the nodes' setting off
    #[arg(long, value_name = "LEVEL", value_parser = Choice::parse)]
    fallback: Option<Choice<Level>>,
}

impl LevelArgs {
    pub fn rule(&self) -> Rule {
        if self.serial {
            return Rule::Serial;
        }
        Rule::Levels(Choices {
            read: self.read,
            write: self.write,
            durable: self.durable.unwrap_or_default(),
            zones: self.zones,
            owners_only: self.owners,
            max_age_ms: self.max_age.map_or(Choice::Open, Choice::On),
            fallback: self.fallback.unwrap_or_default(),
        })
    }
}

fn age_ms(text: &str) -> Result<u32, String> {
    u32::try_from(duration(text)?.as_millis()).map_err(|_| "use at most 49 days".to_owned())
}

#[derive(Args, Debug)]
pub(in crate::cli) struct RuleArgs {
    /// Database of the keys: 0 to 15
    #[arg(long, value_name = "NUMBER", default_value_t = 0)]
    #[arg(value_parser = clap::value_parser!(u16).range(0..i64::from(Namespace::COUNT)))]
    pub db: u16,
    /// The bytes with which the keys start, not a pattern; '' means the whole database
    #[arg(long, value_name = "TEXT", value_parser = bytes())]
    pub prefix: Bytes,
    /// How long to wait until the change is in force on every member
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = duration)]
    pub wait_timeout: Duration,
    #[command(flatten)]
    pub connect: ConnectArgs,
}
