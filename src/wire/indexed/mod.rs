//! The reads that a replica answers from an index, instead of from named rows.
//!
//! Each is a variant of [`Scope`](super::message::Scope). The replica replies with the key's expiry rows, the rows that the index
//! selects, and a description of what it has found.

mod description;
pub(crate) mod expired;
pub(crate) mod group;
pub(crate) mod holdings;
pub(crate) mod stretch;
pub(crate) mod window;
