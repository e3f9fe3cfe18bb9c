//! Reports a test that cannot run on this machine.

use std::io::Write;

/// Says that the calling test proves nothing here, and why. In CI, this fails the test.
#[track_caller]
pub fn skip(reason: &str) {
    assert!(std::env::var_os("CI").is_none_or(|value| value.is_empty()), "CI must run every test, but {reason}");
    let line = format!("SKIPPED {}: {reason}\n", std::thread::current().name().unwrap_or("a test"));
    // The test harness would hide the output of `eprintln!` for a test that passes.
    std::io::stderr().write_all(line.as_bytes()).expect("standard error is open");
}
