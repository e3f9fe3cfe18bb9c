//! The flags with which a key subcommand asks for a serial, bounded-staleness or session guarantee, or a fallback.

use std::time::Duration;

use bytes::Bytes;
use clap::{Arg, ArgAction, ArgMatches, Command};

use super::database::takes_a_key;
use super::{bytes, duration};
use crate::data::choices::Choice;
use crate::data::consistency::Level;
use crate::data::terms::TermsError;
use crate::data::token::SessionToken;

/// The values of the flags.
#[derive(Default)]
pub(in crate::cli) struct TermsArgs {
    pub serial: Option<bool>,
    pub max_age: Option<Duration>,
    pub session: Option<SessionToken>,
    pub if_equal: Option<Bytes>,
    pub fallback: Choice<Level>,
}

impl TermsArgs {
    /// Extracts the flags from a whole command line. A flag that the subcommand does not define counts as omitted.
    pub fn of(matches: &ArgMatches) -> Self {
        fn get<T: Clone + Send + Sync + 'static>(matches: &ArgMatches, name: &str) -> Option<T> {
            matches.subcommand()?.1.try_get_one(name).ok()?.cloned()
        }
        let is_set = |name| get(matches, name) == Some(true);
        Self {
            serial: (is_set("serial") || is_set("no-serial")).then(|| is_set("serial")),
            max_age: get(matches, "max-age"),
            session: get(matches, "session"),
            if_equal: get(matches, "if-equal"),
            fallback: get(matches, "fallback").unwrap_or_default(),
        }
    }
}

/// Adds the flags to the subcommands that run an operation on a key.
pub(super) fn add_flags(command: Command) -> Command {
    let flag = |name: &'static str, help: &'static str| Arg::new(name).long(name).help(help);
    let flags = [
        flag("serial", "Make the request linearizable; it needs a majority of the key's owners")
            .action(ArgAction::SetTrue)
            .conflicts_with_all(["no-serial", "max-age", "session", "fallback"]),
        flag("no-serial", "Read at the --read level even if the key has a serial policy").action(ArgAction::SetTrue),
        flag("max-age", "Let one replica answer a read if its copy is at most this old, such as 500ms")
            .value_name("TIME")
            .value_parser(duration),
        flag("session", "Follow the reads and writes of this token, and print the next one; `new` begins a session")
            .value_name("TOKEN")
            .allow_hyphen_values(true)
            .value_parser(token),
        flag(
            "fallback",
            "Settle for this level, such as one, if too few nodes can be reached; none turns a policy's off",
        )
        .value_name("LEVEL")
        .value_parser(Choice::parse),
    ]
    .map(|flag| flag.global(true).help_heading("Consistency"));
    let if_equal =
        flag("if-equal", "Write only if the key holds this string (else exit code 4); needs --serial or a policy")
            .value_name("OLD")
            .value_parser(bytes())
            .allow_hyphen_values(true)
            .conflicts_with_all(["if_absent", "if_present"])
            .help_heading(None::<&str>);
    command.mut_subcommands(|subcommand| match subcommand.get_name() {
        "where" | "explain" => subcommand,
        "put" => subcommand.arg(&if_equal).args(&flags),
        name if takes_a_key(name) => subcommand.args(&flags),
        _ => subcommand,
    })
}

fn token(text: &str) -> Result<SessionToken, TermsError> {
    if text == "new" { Ok(SessionToken::default()) } else { text.parse() }
}
