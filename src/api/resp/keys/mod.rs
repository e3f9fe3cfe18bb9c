//! The commands that work page by page, because they cover all keys or all entries of a large key.
//!
//! `scanner` reads pages of keys from many partitions at once.
//! `key_scan` lists the keys. `flush` deletes the keys that a scan finds, and `keyspace`
//! counts them for `INFO`. Within one key, `paged_read` reads a whole collection, and `paged_stream` a long part of a stream.
//! `long_removal` deletes or trims a collection under a `hold`, with `paged_removal` for the pages of a list. `flush_barrier` keeps a flush from splitting another command.

pub(super) mod flush;
pub(super) mod flush_barrier;
mod hold;
pub(super) mod key_scan;
pub(super) mod keyspace;
pub(super) mod long_removal;
pub mod paged_read;
pub(super) mod paged_removal;
pub(super) mod paged_stream;
pub(in crate::api) mod scanner;
