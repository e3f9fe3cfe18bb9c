//! Reads of a sorted set in score order.
//!
//! The replica replies with the key's expiry rows, the rows of the members in the [`Window`], and a [`Summary`]. The summary is part
//! of the reply's digest, so replicas whose digests match agree on it too.

use serde::{Deserialize, Serialize};

use super::expired::Expired;
use crate::data::sorted::{Position, Range};
use crate::wire::message::Scope;

/// The members of a sorted set that one read asks for.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Window {
    /// The bounds on the members' scores or names.
    pub range: Range,
    /// True to read from the highest score to the lowest.
    pub reverse: bool,
    /// The window starts after this position.
    pub after: Option<Position>,
    /// The window ends before this position.
    pub before: Option<Position>,
    /// The TTL generations (parts of the key's history that share one expiry) that the coordinator considers expired.
    /// Replicas use this list instead of their clocks, so that they compute the same scores.
    pub expired: Expired,
    /// The maximum number of members.
    pub limit: u32,
    /// True if the members are only counted, so that the reply holds none of their rows.
    pub counts_only: bool,
}

impl Window {
    pub fn scope(&self) -> Scope {
        Scope::Window(Box::new(self.clone()))
    }

    /// Returns true if `position` is in the window and not beyond `end`, the position at which a reply stopped.
    pub fn contains(&self, position: &Position, end: Option<&Position>) -> bool {
        self.range.admits(position)
            && self.after.as_ref().is_none_or(|after| after.precedes(position, self.reverse))
            && self.before.as_ref().is_none_or(|before| position.precedes(before, self.reverse))
            && end.is_none_or(|end| !end.precedes(position, self.reverse))
    }

    /// Returns the first of the positions `ends` in the read's direction: the highest if `reverse`, else the lowest.
    pub fn earliest(&self, ends: impl Iterator<Item = Position>) -> Option<Position> {
        if self.reverse { ends.max() } else { ends.min() }
    }

    /// Sorts `positions` into the window's order.
    pub fn sort(&self, positions: &mut [Position]) {
        positions.sort_unstable();
        if self.reverse {
            positions.reverse();
        }
    }
}

/// A replica's summary of the sorted-set members that it found in the range that a read asked for ([`Window`]).
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Summary {
    pub count: u64,
    /// A hash of the members' names. Equal counts alone would not show that two replicas counted the same members.
    pub names: u64,
    /// The reply covers the window up to and including this position; `None` if it covers the whole window.
    pub end: Option<Position>,
}
