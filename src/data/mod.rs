//! The data model and its merge rules. This layer is pure: it has no clock, randomness or I/O.
//!
//! ```text
//! Op ──plan──> Delta { Mutation { dot, effects: remove these dots, put this } }
//!                 │ apply, in any order, twice, late
//!                 v
//!     rows: path -> entries with dots          seen: Context (the dots applied so far)
//!                 │ merge: keep a dot if both sides store it, or the side that lacks it has not seen it
//!                 v
//!              Object ──evaluated at a point in time──> Reply
//! ```
//!
//! Property tests check three invariants: applying deltas is commutative and idempotent; merging rows under their
//! causal contexts is commutative, associative and idempotent; and equal states have equal bytes.
//!
//! The layer assumes that a dot identifies one mutation forever, which `node` guarantees. Placement is in `ring`.

// The client API exposes these types.
#![warn(missing_docs)]

pub(crate) mod acl;
pub(crate) mod attempt;
pub(crate) mod bundle;
pub(crate) mod choices;
pub(crate) mod clock;
mod closing;
pub(crate) mod collect;
pub mod consistency;
pub(crate) mod context;
pub mod decimal;
pub(crate) mod failure;
pub(crate) mod flush;
pub(crate) mod glob;
pub mod hyperloglog;
pub mod id;
pub(crate) mod lifetime;
pub mod list;
pub(crate) mod mutation;
mod namespace;
pub(crate) mod notification;
pub(crate) mod object;
pub mod op;
pub(crate) mod operation;
pub(crate) mod path;
mod proofs;
pub(crate) mod provenance;
pub(crate) mod rerun;
pub(crate) mod row;
pub(crate) mod scan_rounds;
pub(crate) mod section;
pub(crate) mod shared_bytes;
pub mod sorted;
pub(crate) mod step;
pub(crate) mod stream;
pub(crate) mod stream_group;
pub mod terms;
pub mod token;
pub mod types;
pub(crate) mod unit;
