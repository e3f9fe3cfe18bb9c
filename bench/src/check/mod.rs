//! The consistency checker. It compares every reply with the writes acknowledged before the request began.
//!
//! ```text
//!   ledger                                 per-key state: started, acknowledged and unknown writes
//!   register, counter, members, siblings   the rules for each data type (pure)
//!   tally                                  verdict counts, per load thread
//!   last                                   the final read of every key from all owners
//! ```
//!
//! The checker reports only provable violations. A register has one writer at a time, through any node, so sequence
//! numbers order its acknowledged writes. A write with an unknown outcome may take effect at any time, so reading it
//! proves nothing. A write that the server rejected as not applied must never be read.

pub mod counter;
pub mod last;
pub mod ledger;
pub mod members;
pub mod register;
pub mod siblings;
pub mod tally;
