//! Runs a cluster of node processes on the local machine, for `tidewater dev`, the demo, the benchmark and the tests.

mod cluster;
pub(crate) mod demo_marker;
pub mod process;
mod signals;

pub use cluster::{ClusterSpec, LocalCluster, LocalEvent, LocalNode, Plan, own_program, restart, restart_command};
pub use signals::StopSignals;
