//! Gives a retried operation the effect and the reply of one attempt.
//!
//! `duplicate` handles a retry whose earlier attempt was found, and `first_reply` stores and fetches that attempt's reply.
//! If two coordinators have both applied an increment, `counter_dedup` keeps later reads from counting it twice,
//! and `unanswered_increments` makes the first coordinator keep its ID.
//! `attempts` handles a retry that has found no earlier attempt, although there may be one. `irreversible` keeps a pop
//! from running twice, and `unseen_pops` keeps the recovery of a failed one from undoing a removal.

pub(super) mod attempts;
pub(super) mod counter_dedup;
pub(super) mod duplicate;
pub(super) mod first_reply;
pub(super) mod irreversible;
pub(super) mod unanswered_increments;
mod unseen_pops;
