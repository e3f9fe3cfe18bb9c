//! Upgrades clusters of the latest and the oldest release by stopping all nodes, under checked load. Run it with
//! `make test-upgrade`, which builds the releases and passes each path in a variable that is named after the commit, such as
//! `TIDEWATER_20B9660`.
//!
//! The Rust client cannot talk to an old node, so the tests use RESP, HTTP and each program's own command line.

#[path = "../compat/checks.rs"]
mod checks;
mod cluster;
#[path = "../common/mod.rs"]
mod common;
mod failover;
mod loads;
mod plain_load;
#[path = "../compat/resp.rs"]
mod resp;
mod retries;
mod serial_load;
mod stop_all;
mod stream_load;
mod unit_load;
