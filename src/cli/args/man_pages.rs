//! Arguments of `tidewater man-pages`.

use std::path::PathBuf;

use clap::Args;

pub(super) const HELP: &str = "\
Examples:
  tidewater man-pages ~/.local/share/man/man1
  man tidewater-layout-add";

/// `tidewater man-pages`
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct ManPagesArgs {
    /// The directory for the pages; it is created if it is missing
    #[arg(value_name = "DIR")]
    pub dir: PathBuf,
}
