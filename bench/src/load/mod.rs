//! The load generator: it chooses requests, sends them and records their latency.
//!
//! ```text
//!   pool                     threads and their workers; stages: preload, run, final check
//!   worker                   chooses an operation and a key, sends the request, checks and times the reply
//!   keys, workload, values   key distributions, operation mixes and self-describing values (pure)
//!   contended                the workloads in which clients compete for a few keys
//!   clients                  where the workers are, and which guarantees they ask for
//!   pace, open_loop          the open-loop schedule, and the dispatcher that finds a worker for each request
//!   recorder, side_counts    histograms per operation kind, second, cluster state and side
//!   events                   the cost of each fault's start and end
//!   history, world           the cluster's health over time, and the other state that workers share
//! ```
//!
//! The generator must cost less than the servers, so each thread has its own runtime and histograms and workers reuse
//! their buffers. In an open loop, latency counts from a request's due time, which avoids coordinated omission.

pub(crate) mod clients;
pub mod contended;
pub(crate) mod events;
pub mod history;
pub mod keys;
pub(crate) mod open_loop;
pub mod pace;
pub mod pool;
pub mod recorder;
mod side_counts;
pub mod values;
pub mod worker;
pub mod workload;
pub mod world;
