//! The messages that nodes exchange with each other and with native clients, and their encoding. This layer does no
//! I/O.
//!
//! Messages are encoded by position, so their fields and variants must not change. See `docs/compatibility.md`.

pub mod client;
pub mod codec;
pub mod counters;
pub mod fault;
pub mod frame;
pub mod message;
pub mod packed_log;
pub mod status;
pub(crate) mod transit;
