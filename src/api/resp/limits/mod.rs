//! Bounds the memory that Redis clients can make a node use.
//!
//! `memory` is the budget that all connections share. `backpressure` applies it to one connection, and `budget` limits the
//! reply of one command. `read_ahead` holds the input of a client that is not reading its replies.

pub(super) mod backpressure;
pub mod budget;
pub(super) mod memory;
pub mod read_ahead;
