//! The harness of the suites that run node processes: `cluster`, `compat`, `redis` and `upgrade`.
//!
//! `setup` creates a [`Cluster`], `cluster` controls its processes, `observe` reads their state, and `cli` runs
//! commands against them. `load` writes to a cluster from `workers`, and `ledger` audits those writes. `dev`
//! runs `tidewater dev`.

// Each test program compiles this module, and uses only a part of it.
#![allow(dead_code, unused_imports)]

mod cli;
mod clients;
mod cluster;
mod dev;
mod ledger;
mod load;
mod observe;
mod setup;
mod skip;
mod wait;
mod workers;

pub use cli::{Cli, Output, PROGRAM, command, output_of, output_within, told};
pub use clients::{Resp, encode, http_get};
pub use cluster::{Cluster, send_signal};
pub use dev::Dev;
pub use load::{Collection, Load, Workload};
pub use observe::{LATEST_VERSION, until_page};
pub use setup::free_ports;
pub use skip::skip;
pub use wait::{WAIT_MAX, run_test, until, until_some, within};
pub use workers::{Rounds, Workers};
