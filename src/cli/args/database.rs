//! The `--db` flag of the key subcommands, `import` and `export`.

use clap::{Arg, ArgMatches, Command, Subcommand};

use super::keys::KeysVerb;
use super::lists::ListVerb;
use super::sorted_sets::SortedVerb;
use crate::data::id::Namespace;

/// Returns true if `name` is a key subcommand.
pub(super) fn takes_a_key(name: &str) -> bool {
    KeysVerb::has_subcommand(name) || SortedVerb::has_subcommand(name) || ListVerb::has_subcommand(name)
}

/// Adds `--db` to the key subcommands, `import` and `export`.
pub(super) fn add_flags(command: Command) -> Command {
    command.mut_subcommands(|subcommand| {
        let help = match subcommand.get_name() {
            "import" => "Database for files, and for records that name none: 0 to 15 [default: 0]",
            "export" => "Export only this database: 0 to 15 [default: all]",
            "keys" | "changes" => "Database to list: 0 to 15 [default: 0]",
            name if takes_a_key(name) => "Database of the key, as in Redis's SELECT: 0 to 15 [default: 0]",
            _ => return subcommand,
        };
        let number = clap::value_parser!(u16).range(0..i64::from(Namespace::COUNT));
        let flag = Arg::new("db").long("db").value_name("NUMBER").value_parser(number).global(true);
        subcommand.arg(flag.help(help).help_heading(None::<&str>))
    })
}

/// Returns the value of `--db`, if it was given. Call this only for a subcommand that defines the flag.
pub(in crate::cli) fn of(matches: &ArgMatches) -> Option<Namespace> {
    matches.subcommand()?.1.get_one("db").copied().map(Namespace)
}
