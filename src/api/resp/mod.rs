//! The Redis frontend: RESP2 and RESP3 clients can ask any node for any key.
//!
//! ```text
//!  stream -> parser -> dispatch -> commands (arguments -> Task) -> queue (orders by key) -> execute -> Backend
//!  stream <- frame (encodes replies) <---------------------------- queue (replies in order) <- mailbox <--/
//! ```
//!
//! Pipelined commands run concurrently if their keys differ and in order if they share a key. Replies are sent in
//! command order. A member never replies `MOVED`; it forwards requests for keys it does not own. Cluster clients learn
//! the owners from `CLUSTER SLOTS` and `COMMAND` and connect to them directly.
//!
//! Imports run one way: shared types (`protocol`, `plan`, `client_state`, `context`, `task`), then the command families, the
//! command table, `dispatch`, `unit`, `blocking`, `connection` and `listener`. Handlers
//! read the table from `Server::commands`.
//!
//! Unsupported commands are rejected with the reason and an alternative. The `TW.*` commands add
//! consistency levels, receipts, siblings and operation IDs. A command with `guarantees` runs through `unit`, so that the
//! path of the default commands does not carry them.

mod access;
mod blocking;
mod booking;
mod client_state;
mod cluster;
pub mod commands;
pub mod connection;
pub(crate) mod context;
mod declined;
pub(crate) mod dispatch;
pub mod execute;
mod flags;
mod guarantees;
pub(crate) mod keys;
pub(crate) mod limits;
mod listener;
mod lua;
pub mod mailbox;
mod namespace;
mod observer;
mod options;
pub mod plan;
mod pop;
pub(crate) mod protocol;
mod pubsub;
pub mod queue;
mod recovery;
mod retry;
mod scripts;
mod sender;
mod stream;
mod task;
#[cfg(test)]
mod tests;
mod unit;
mod wait;
mod watches;

pub use listener::{Accept, Plain, serve};
pub use options::RespOptions;
pub(crate) use unit::lane_interpreter;
