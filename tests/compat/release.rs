//! Access to the files in `release/`, which record the behaviour of commit 20b9660.

use std::fs;
use std::path::{Path, PathBuf};

/// Cargo runs integration tests in the package root, so the path is relative to it.
pub fn path(name: &str) -> PathBuf {
    Path::new(env!("REPOSITORY")).join("tests/compat/release").join(name)
}

pub fn read(name: &str) -> String {
    fs::read_to_string(path(name)).unwrap_or_else(|error| panic!("cannot read {}: {error}", path(name).display()))
}

/// Asserts that `actual` equals the recorded file. On a mismatch, saves `actual` so that the two can be diffed.
pub fn assert_matches(name: &str, actual: &str) {
    if read(name) != actual {
        let saved = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
        fs::write(&saved, actual).expect("the target directory is writable");
        panic!("this build differs from the release: diff {} {}", path(name).display(), saved.display());
    }
}

pub fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

pub fn from_hex(hex: &str) -> Vec<u8> {
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).expect("hex digits")).collect()
}
