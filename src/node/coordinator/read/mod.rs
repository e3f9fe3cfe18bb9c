//! The read phase, which serves reads and the pre-reads of writes.
//!
//! `plan` decides whether a request reads other replicas. `gather` asks them, and collects their replies in a `phase`. Once
//! the replies suffice, `decision` combines them with `merge` and chooses the next step, which `finish` takes: it answers
//! the client, or hands the request to the write phase.
//!
//! `ranges` runs several read phases for a part of an ordered collection, and `count` answers from a cached count.
//! `emptying` finds out whether a removal leaves its key empty, and `abridged` reads a key without its garbage.
//! `silence` handles replicas that do not answer, and `circle` the search of a `DEL` for a string that it may have missed.

mod abridged;
mod circle;
pub(crate) mod count;
pub(super) mod decision;
mod emptying;
pub(super) mod finish;
pub(super) mod gather;
pub(super) mod level;
pub mod merge;
pub(super) mod phase;
mod plan;
pub(super) mod ranges;

pub(super) mod silence;
