//! Arguments of `tidewater user`.

use bytes::Bytes;
use clap::Subcommand;

use super::{ConnectArgs, bytes};
use crate::data::acl::{NAME_FORM, user_name};

pub(super) const HELP: &str = "\
Examples:
  tidewater user set --password-stdin shop on '~cart:*' +@read +@write -del < password.txt
  tidewater user set shop off                    disable the user and end its logins
  tidewater user list
  tidewater user delete shop

The rules are those of ACL SETUSER; see docs/access-control.md. Flags go before the rules. These
commands need an admin certificate: admin.crt and admin.key in --tls-dir.

Exit code 3: the change may have taken effect; repeat it. Exit code 4: there is no such user.";

#[derive(Debug, Subcommand)]
pub(in crate::cli) enum UserAction {
    /// Show the users and their rules
    #[command(visible_alias = "show")]
    List {
        /// Show only this user
        #[arg(value_name = "NAME", value_parser = valid_name)]
        name: Option<String>,
        #[command(flatten)]
        connect: ConnectArgs,
    },
    /// Create a user, or apply rules to one
    #[command(after_help = HELP)]
    Set {
        #[arg(value_name = "NAME", value_parser = valid_name)]
        name: String,
        /// Rules such as on, ~pattern, +@read and -del, applied in order
        #[arg(value_name = "RULE", value_parser = bytes(), allow_hyphen_values = true)]
        rules: Vec<Bytes>,
        /// After the rules, add the first line of standard input as a password, skipping blank lines and comments
        #[arg(long)]
        password_stdin: bool,
        #[command(flatten)]
        connect: ConnectArgs,
    },
    /// Delete users and end their logins
    Delete {
        #[arg(value_name = "NAME", value_parser = valid_name, required = true)]
        names: Vec<String>,
        #[command(flatten)]
        connect: ConnectArgs,
    },
}

fn valid_name(text: &str) -> Result<String, &'static str> {
    user_name(text.as_bytes()).map(str::to_owned).ok_or(NAME_FORM)
}
