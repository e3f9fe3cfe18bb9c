//! The marker file in a cluster directory that `tidewater demo` created and may therefore delete.

use std::path::Path;
use std::{fs, io};

use crate::admin::CliError;

const NAME: &str = "made-by-tidewater-demo";

/// Marks the directory `data` as belonging to the demo.
pub(crate) fn create(data: &Path) -> Result<(), CliError> {
    let path = data.join(NAME);
    fs::write(&path, "").map_err(CliError::io(format!("writing {}", path.display())))
}

pub(crate) fn exists(data: &Path) -> bool {
    data.join(NAME).exists()
}

/// Removes the demo's marker from the directory `data`, if present, so that no later demo deletes the directory.
pub fn remove(data: &Path) -> Result<(), CliError> {
    let path = data.join(NAME);
    match fs::remove_file(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(CliError::Io { what: format!("removing {}", path.display()), error })
        }
        _ => Ok(()),
    }
}
