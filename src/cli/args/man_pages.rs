//! Arguments of `tidewater man-pages`.

use std::path::PathBuf;

use clap::{Args, Command};

const HELP: &str = "\
Examples:
  tidewater man-pages ~/.local/share/man/man1
  man tidewater-layout-add";

// `tidewater man-pages`. A doc comment would replace the help text below.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct ManPagesArgs {
    /// The directory for the pages; it is created if it is missing
    #[arg(value_name = "DIR")]
    pub dir: PathBuf,
}

pub(super) fn command() -> Command {
    ManPagesArgs::augment_args(Command::new("man-pages"))
        .about("Write a man page for each subcommand into a directory")
        .long_about(None)
        .after_help(HELP)
}
