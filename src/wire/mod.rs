//! The messages that nodes exchange with each other and with native clients, and their encoding. This layer does no
//! I/O.
//!
//! Messages are encoded by position, so their fields and variants must not change. See `docs/compatibility.md`.

pub(crate) mod admin;
pub(crate) mod backup;
pub(crate) mod carried_reply;
pub(crate) mod client;
pub(crate) mod codec;
pub(crate) mod control;
pub(crate) mod counters;
pub mod fault;
pub(crate) mod feed;
pub(crate) mod feed_cursor;
pub(crate) mod flush;
pub(crate) mod forward;
pub(crate) mod forwarding;
pub(crate) mod frame;
pub(crate) mod increments;
pub(crate) mod indexed;
pub(crate) mod interest;
pub(crate) mod joined;
pub(crate) mod levels;
pub(crate) mod message;
pub(crate) mod packed_log;
pub(crate) mod page_reply;
mod payload;
pub(crate) mod peer_frame;
pub(crate) mod proxy;
pub(crate) mod relay;
pub(crate) mod resources;
pub(crate) mod row_digests;
mod scan_round;
mod sequence;
pub(crate) mod serial;
pub(crate) mod shard_message;
pub(crate) mod snapshot;
pub mod status;
pub(crate) mod together;
pub(crate) mod trace;
pub(crate) mod transit;
pub(crate) mod users;
pub(crate) mod validity;
pub(crate) mod write_batch;
pub(crate) mod zone;
