//! The syntax of the Redis protocol. These files do no I/O.
//!
//! On the way in, `parser` splits bytes into commands, `arguments` parses their numbers and options, and `glob` matches
//! their patterns. On the way out, a command's `outcome` becomes a `frame`, and `error` supplies the texts of errors.

pub(super) mod arguments;
pub mod error;
pub mod frame;
pub mod glob;
pub(super) mod outcome;
pub mod parser;
