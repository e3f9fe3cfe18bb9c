//! Admission control: decides when a request may start, and which requests are refused under overload.
//!
//! A started request is expensive to delay. Its hedges, fallback writes and retries fire on timers, so a node that
//! starts more requests than it can finish promptly does several times the work for each. A request that has not
//! started costs almost nothing to delay or refuse. Excess load therefore waits in front of the shard:
//!
//! ```text
//!  RESP connection ----> lane inbox ----> ClientQueue ----> shard
//!  pipeline_window and        |           ConcurrencyLimit    ^
//!  Throttle                   '---------> LargeReads ---------'
//! ```
//!
//! | Part | Bounds | Refuses |
//! |---|---|---|
//! | [`ConcurrencyLimit`] | requests running in a lane, so that their latency stays near a target | no requests |
//! | [`ClientQueue`] | the wait for a free slot | requests that waited too long |
//! | [`pipeline_window`] | commands in flight per RESP connection, so that the queue stays short | no requests |
//! | [`Throttle`] | a connection's backlog | commands sent faster than they are answered |
//! | [`LargeReads`] | reply bytes in flight | large reads that waited for their whole timeout |
//!
//! Peer messages bypass the concurrency limit: they belong to requests that another node has already admitted. All
//! types here are pure, with time passed in as monotonic microseconds.

mod large_reads;
mod limit;
mod queue;
mod throttle;

pub(crate) use large_reads::{LARGE_BYTES, LargeReads};
pub(crate) use limit::{ConcurrencyLimit, INITIAL_LIMIT, Slot};
pub(crate) use queue::{ClientKind, ClientQueue};
pub(crate) use throttle::{Throttle, pipeline_window};
