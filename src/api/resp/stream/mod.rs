//! The parts of the stream commands that their handlers share with blocked readers.
//!
//! `syntax` parses IDs and formats entries. `read` describes an `XREAD` or `XREADGROUP`. `shared_reads` lets blocked readers
//! fetch an entry together.

pub(super) mod read;
pub(super) mod shared_reads;
pub(super) mod syntax;
