//! Import and export: moves files and NDJSON records into a cluster, and keys out of it, through the client library.
//!
//! `docs/import-export.md` describes the record format and the guarantees of a resumed import.

pub(crate) mod export;
pub(crate) mod from_redis;
pub(crate) mod import;
pub(crate) mod journal;
pub(crate) mod overload;
