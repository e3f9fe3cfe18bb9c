//! Checks the promises in `docs/compatibility.md` against the releases at commits 20b9660 and 428aa42.
//!
//! `api/` and `release/` describe the first commit, and `api_428aa42/` and `backup-428aa42/` the second. They must
//! never be regenerated or edited to make a test pass. A failure means that the change under test breaks existing
//! programs, stores, backups or mixed-version clusters.

// These tests deliberately use the released names, including those that have since been deprecated.
#![allow(deprecated)]

#[macro_use]
mod api;
mod api_428aa42;
#[cfg(feature = "rocks")]
mod backup;
mod config;
mod encodings;
mod placement;
mod release;
#[cfg(feature = "rocks")]
mod resp;
#[cfg(feature = "rocks")]
mod store;
