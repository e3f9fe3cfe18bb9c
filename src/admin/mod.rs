//! Building blocks for tools that operate a cluster from outside: status polling, layout changes, certificate
//! directories, errors with exit codes, and terminal output. The command line, import and export, the local cluster and
//! the benchmark use them.

pub mod certificates;
mod error;
pub(crate) mod format;
pub(crate) mod layout;
pub(crate) mod lock;
pub(crate) mod progress;
pub(crate) mod status;
pub(crate) mod sync_barrier;

pub use error::{CliError, EXIT_ABSENT, EXIT_DONE, EXIT_FAILED, EXIT_UNKNOWN, EXIT_USAGE};
pub use status::ClusterStatus;
