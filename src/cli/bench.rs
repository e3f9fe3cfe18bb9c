//! `tidewater bench`: replaces this process with `tidewater-bench`, a separate program of the same package.

use std::env;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, ExitCode};

use super::CliError;
use super::args::BenchArgs;

const PROGRAM: &str = "tidewater-bench";

/// Executes `tidewater-bench` with the given arguments. Returns only if that fails.
pub fn run(args: BenchArgs) -> Result<ExitCode, CliError> {
    for program in candidates() {
        let error = Command::new(&program).args(&args.words).exec();
        if error.kind() != io::ErrorKind::NotFound {
            return Err(CliError::io(format!("cannot run {}", program.display()))(error));
        }
    }
    Err(CliError::failed(format!(
        "{PROGRAM} is neither beside this program nor on PATH: `cargo install` and `make build` provide both programs"
    )))
}

/// Returns the paths to try: this program's directory first, then a `PATH` lookup.
fn candidates() -> Vec<PathBuf> {
    let beside = env::current_exe().ok().map(|own| own.with_file_name(PROGRAM));
    beside.into_iter().chain([PathBuf::from(PROGRAM)]).collect()
}
