//! Connects the configuration loader to the process's environment and exit codes.

use std::path::Path;

use super::CliError;
use crate::config::{LoadError, Loaded};
pub use crate::config::{parse, settings};

/// Reads and validates a node's configuration file, for the benchmarks. Every failure is a usage error.
pub fn load(file: &Path, environment: &[(String, String)], flags: &[String]) -> Result<Loaded, CliError> {
    crate::config::load(file, environment, flags).map(|(loaded, _)| loaded).map_err(usage_error)
}

/// Returns the process's environment variables, except those that are not UTF-8. Such passwords are kept for the reader to
/// refuse, because the node might otherwise start without any.
pub(super) fn environment() -> Vec<(String, String)> {
    std::env::vars_os()
        .filter(|(name, value)| value.to_str().is_some() || name.eq_ignore_ascii_case("TIDEWATER_RESP__PASSWORDS"))
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.to_string_lossy().into_owned())))
        .collect()
}

pub(super) fn usage_error(error: LoadError) -> CliError {
    CliError::usage(error.to_string())
}
