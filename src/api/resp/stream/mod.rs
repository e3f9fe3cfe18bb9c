//! The parts of the stream commands that their handlers share with blocked readers.
//!
//! `syntax` parses IDs and formats entries. `read` describes an `XREAD` or `XREADGROUP`.

pub(super) mod read;
pub(super) mod syntax;
