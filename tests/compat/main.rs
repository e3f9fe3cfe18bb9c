//! Checks the promises in `docs/compatibility.md` against the releases 20b9660, 428aa42, 6b03212 and 91e5e12c.
//!
//! `api/` and `release/` describe the first commit, and the directories named after a commit describe that one. They must
//! never be regenerated or edited to make a test pass. A failure means that the change under test breaks existing
//! programs, stores, backups or mixed-version clusters.

// These tests deliberately use the released names, including those that have since been deprecated.
#![allow(deprecated)]

#[macro_use]
mod api;
mod api_428aa42;
mod api_6b03212;
mod api_91e5e12c;
#[cfg(feature = "rocks")]
mod backup;
#[cfg(feature = "rocks")]
#[path = "../common/mod.rs"]
mod common;
mod config;
mod encodings;
mod placement;
#[cfg(feature = "rocks")]
mod provenance_sample;
mod release;
#[cfg(feature = "rocks")]
mod release_91e5e12c;
#[cfg(feature = "rocks")]
mod resp;
#[cfg(feature = "rocks")]
mod sample_cluster;
#[cfg(feature = "rocks")]
mod serial_samples;
#[cfg(feature = "rocks")]
mod store;
#[cfg(feature = "rocks")]
mod stream_sample;
