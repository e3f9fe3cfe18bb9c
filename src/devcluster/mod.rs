//! Runs a cluster of node processes on the local machine, for `tidewater dev`, the demo, the benchmark and the tests.
//!
//! ```text
//!  DIR/dev.toml        the parameters at creation; written first, so that an interrupted creation can resume
//!  DIR/nodes.toml      the present nodes and their ports, if `dev.toml` does not imply them
//!  DIR/flags.toml      the values of `--set` and `--allow-faults` that the latest supervisor was started with
//!  DIR/dev.lock        locked by the process that supervises the nodes
//!  DIR/resize.lock     locked by the process that adds or removes nodes
//!  DIR/backups/        the backup target of all nodes
//!  DIR/tls/            ca.crt ca.key client.crt client.key admin.crt admin.key
//!  DIR/nK/node.toml    generated once; the user may edit any setting except `[layout]` and `join`
//!  DIR/nK/node.log     the node's output; the previous log is node.log.1
//!  DIR/nK/store/       the node's data, plus node.pid while the node is ready
//! ```
//!
//! 1. The first ports and the zone count are fixed at creation. Only a [`Resizer`] changes the nodes and replicas.
//! 2. Signals go only to processes that this cluster started or found running on its directories, identified by PID and
//!    start time.
//! 3. Each node has its own process group, so Ctrl-C reaches only the supervisor, which stops the nodes gracefully.
//! 4. A node that exits is not restarted automatically. If another process starts a node, the supervisor adopts it.

mod cluster;
pub(crate) mod demo_marker;
mod files;
mod flags;
mod node;
mod plan;
pub mod process;
mod resize;
mod restored;
mod roster;
mod settings;
mod signals;

pub use cluster::LocalCluster;
pub(crate) use flags::NodeFlags;
pub(crate) use node::restart;
pub use node::{LocalEvent, LocalNode, own_program, restart_command};
pub use plan::{ClusterSpec, Plan};
pub use resize::{Resized, Resizer};
pub(crate) use restored::{Purpose, create_restored};
pub(crate) use roster::member_addresses;
pub use signals::StopSignals;
