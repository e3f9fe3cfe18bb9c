//! The load generator: it chooses requests, sends them and records their latency.
//!
//! ```text
//!   pool                     threads and their workers; stages: preload, run, final check
//!   worker                   chooses an operation and a key, sends the request, checks and times the reply
//!   keys, workload, values   key distributions, operation mixes and self-describing values (pure)
//!   pace                     the open-loop schedule
//!   recorder                 histograms per operation kind, per second and per cluster state
//!   history, world           the cluster's health over time, and the other state that workers share
//! ```
//!
//! The generator must cost less than the servers, so each thread has its own runtime and histograms and workers reuse
//! their buffers. In an open loop, latency counts from a request's due time, which avoids coordinated omission.

pub mod history;
pub mod keys;
pub mod pace;
pub mod pool;
pub mod recorder;
pub mod values;
pub mod worker;
pub mod workload;
pub mod world;

// Former name, kept for compatibility.
#[doc(hidden)]
pub use self::pool as crew;
