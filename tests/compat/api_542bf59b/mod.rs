//! A compile-only test that uses every public item that commit 542bf59b has and commit 91e5e12c lacks. No code here runs.
//!
//! It uses the macros and the notation of `api`. A renamed or moved item is listed in full under one of its new paths,
//! and is imported `as _` under the others. An item that kept its path is listed with only its new members.

#![allow(unused, reason = "the items are only type-checked")]
#![allow(clippy::all, reason = "the signatures are copied from the release")]

mod client;
mod data;
mod frontends;
mod host;
mod node;
mod sim;
mod storage;
