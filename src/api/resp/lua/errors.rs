//! The errors that the native functions raise in a script.

use mlua::Error;

/// The maximum length of an error message that a script produces.
const MESSAGE_BYTES_MAX: usize = 4 << 10;
/// The message of Lua's error for a refused allocation.
pub(super) const NO_MEMORY: &str = "not enough memory";

pub(super) fn stopped() -> Error {
    Error::runtime("the script was stopped")
}

pub(super) fn out_of_memory() -> Error {
    Error::MemoryError(NO_MEMORY.into())
}

/// Converts text from a script to an error message of bounded length.
pub(super) fn message(text: &[u8]) -> String {
    String::from_utf8_lossy(&text[..text.len().min(MESSAGE_BYTES_MAX)]).into_owned()
}
