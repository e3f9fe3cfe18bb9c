//! The consistency checker. It compares every reply with the writes acknowledged before the request began.
//!
//! ```text
//!   ledger                                 per-key state: started, acknowledged and unknown writes
//!   register, counter, members, siblings   the rules for each data type (pure)
//!   locks, queues, conflicts, anomalies    the rules for keys that clients compete for (pure)
//!   units                                  the rules for transactions, scripts and TTLs (pure)
//!   freshness                              the age of a stale read, and the guarantees that forbid it (pure)
//!   promises                               what a run's consistency options let the checker demand
//!   tally                                  verdict counts, per load thread
//!   last                                   the final read of every key from all owners
//! ```
//!
//! The checker reports only provable violations. A register has one writer at a time, through any node, so sequence
//! numbers order its acknowledged writes. A write with an unknown outcome may take effect at any time, so reading it
//! proves nothing. A write that the server rejected as not applied must never be read.

pub mod anomalies;
pub(crate) mod conflicts;
pub mod counter;
pub(crate) mod freshness;
pub mod last;
pub mod ledger;
pub(crate) mod locks;
pub mod members;
pub(crate) mod promises;
pub(crate) mod queues;
pub mod register;
pub mod siblings;
pub mod tally;
pub(crate) mod units;
