//! Checks the promises in `docs/compatibility.md` against the release at commit 20b9660.
//!
//! `api/` and `release/` describe that commit and must never be regenerated or edited to make a test pass. A failure
//! means that the change under test breaks existing programs, stores or mixed-version clusters.

// These tests deliberately use the released names, including those that have since been deprecated.
#![allow(deprecated)]

mod api;
mod config;
mod encodings;
mod placement;
mod release;
#[cfg(feature = "rocks")]
mod store;
