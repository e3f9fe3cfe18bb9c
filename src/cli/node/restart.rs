//! Starts the node's process anew, so that the start repairs a damaged store.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use crate::storage::{DamageMarker, DataFolder};

/// The way in which a run of the node ends.
pub(super) enum Ending {
    Exit(ExitCode),
    /// The store is damaged, and another start can repair it.
    Restart,
}

/// Returns the damage that is recorded in the data directory `data`.
pub(super) fn recorded_damage(data: &Path) -> Option<String> {
    DamageMarker::new(&DataFolder::store_in(data)).cause()
}

/// Replaces this process by the same program with the same arguments. The process keeps its ID, so a supervisor sees no exit.
/// Returns only if that fails.
pub(super) fn replace_process() -> io::Error {
    // Linux keeps the running program under this name, even if an upgrade has replaced its file.
    let program = if cfg!(target_os = "linux") { Ok(PathBuf::from("/proc/self/exe")) } else { std::env::current_exe() };
    let mut arguments = std::env::args_os();
    let name = arguments.next().unwrap_or_default();
    program.map_or_else(|error| error, |program| Command::new(program).arg0(name).args(arguments).exec())
}
