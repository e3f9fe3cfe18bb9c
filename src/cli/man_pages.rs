//! `tidewater man-pages DIR`: generates a man page for each subcommand from the clap definitions.

use std::fs;
use std::process::ExitCode;

use super::CliError;
use super::args::command;
use super::args::man_pages::ManPagesArgs;

pub(super) fn run(args: ManPagesArgs) -> Result<ExitCode, CliError> {
    // The footer of a page has no room for the store format and the protocol, which `--version` prints.
    let command = command().version(env!("CARGO_PKG_VERSION"));
    fs::create_dir_all(&args.dir)
        .and_then(|()| clap_mangen::generate_to(command, &args.dir))
        .map_err(CliError::io(format!("cannot write man pages to {}", args.dir.display())))?;
    Ok(ExitCode::SUCCESS)
}
