//! The indexes of the ordered collections, whose rows are not stored in the order in which clients read them.
//!
//! Each replica derives its own indexes from its rows. `list_index` and `score_index` update them in the batch that changes
//! a row, and `list_read` and `score_read` use them to find the rows of a range. `heads` keeps in memory what every such
//! access needs first, and `direct` answers a read from an index alone.
//! `dot_index` orders a stream's entries by dot, and `group_read` finds there the entries that are new to a consumer group.
//! `consumer_index` finds a group's pending entries by consumer.

pub(super) mod consumer_index;
mod direct;
mod dot_index;
mod group_read;
pub(super) mod heads;
pub(in crate::node) mod list_index;
mod list_read;
pub(crate) mod score_index;
mod score_read;
