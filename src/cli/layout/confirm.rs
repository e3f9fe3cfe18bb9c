//! Asks the operator before a destructive step.

use std::io::{self, IsTerminal};

use crate::cli::CliError;

/// Returns `Ok` if `yes` is set, or if the operator agrees on a terminal after reading `consequences`.
pub(super) fn confirm(consequences: &str, yes: bool) -> Result<(), CliError> {
    if yes {
        return Ok(());
    }
    if !io::stdin().is_terminal() {
        return Err(CliError::usage(format!("{consequences}\nNothing was changed. Add --yes to confirm.")));
    }
    eprint!("{consequences}\nContinue? [y/N] ");
    let mut answer = String::new();
    io::stdin().read_line(&mut answer).map_err(CliError::io("the standard input"))?;
    match answer.trim().to_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(CliError::failed("cancelled; nothing was changed")),
    }
}
