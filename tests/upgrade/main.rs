//! Upgrades a cluster of each release node by node, under checked load. Run it with `make test-upgrade`, which builds
//! the releases and passes each path in a variable that is named after the commit, such as `TIDEWATER_20B9660`.
//!
//! The tests ask the current build for its cluster version and store format, so raising those needs no edit here.

mod cluster;
#[path = "../common/mod.rs"]
mod common;
mod failover;
mod founding;
mod from_20b9660;
mod from_428aa42;
mod from_542bf59b;
mod from_6b03212;
mod from_91e5e12c;
#[path = "../compat/resp.rs"]
mod resp;
mod serial_load;
mod steps;
mod stream_load;
mod unit_load;
