//! Checks the promises in `docs/compatibility.md` against each release that the page lists.
//!
//! `api/` and `release/` describe the first commit, and the directories named after a commit describe that one. They must
//! never be regenerated or edited to make a test pass. A failure means that the change under test breaks existing
//! programs, stores, backups or mixed-version clusters.

// These tests deliberately use the released names, including those that have since been deprecated.
#![allow(deprecated)]

#[macro_use]
pub mod api;
mod api_428aa42;
mod api_542bf59b;
mod api_6b03212;
mod api_91e5e12c;
mod backup;
mod checks;
mod config;
mod encodings;
mod placement;
mod provenance_sample;
mod release;
mod release_542bf59b;
mod release_91e5e12c;
mod resp;
mod sample_acb5bda8;
mod sample_cluster;
mod serial_samples;
mod store;
mod stream_sample;
mod superseded_sample;
mod unfinished_work;
