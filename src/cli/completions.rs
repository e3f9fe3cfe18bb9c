//! `tidewater completions SHELL`: generates a completion script from the clap definitions.

use std::process::ExitCode;

use super::args::{CompletionsArgs, command};
use super::{CliError, print};

pub fn run(args: CompletionsArgs) -> Result<ExitCode, CliError> {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut command(), "tidewater", &mut script);
    print(&String::from_utf8_lossy(&script))?;
    Ok(ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_shell_script_lists_the_subcommands() {
        for shell in [clap_complete::Shell::Bash, clap_complete::Shell::Zsh, clap_complete::Shell::Fish] {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut command(), "tidewater", &mut script);
            let script = String::from_utf8(script).expect("scripts are text");
            for verb in ["dev", "smembers", "completions", "evict", "finalize", "add-node"] {
                assert!(script.contains(verb), "{shell}: {verb}");
            }
        }
    }
}
