//! What the sender of a request knows about earlier attempts with the same operation ID.

use serde::{Deserialize, Serialize};

use super::op::Request;
use super::rerun::Rerun;

/// For every attempt but the first, the coordinator asks the owners for an earlier one, and records the operation ID even if the
/// operation changes nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Attempt {
    /// The operation ID was never sent before, and the sender will not resend it after a reply.
    First,
    /// The operation ID may have been sent before. An increment then needs a row of its own for as long as it counts.
    Retry,
    /// The client supplies the operation ID, and marks no attempt as its first. The partition's first owner can then deduplicate an
    /// increment itself, and add it to its running total for the counter.
    Unmarked,
    /// An earlier attempt of an irreversible write has ended with an unknown outcome, so the write runs only if no owner has run it.
    AfterUnknown,
    /// A node repeats a serial write for its leader, after a first attempt that has stored no reply.
    Resent,
}

impl Attempt {
    /// Returns the attempt of a sender that knows whether it is the first.
    pub fn marked(is_first: bool) -> Self {
        if is_first { Self::First } else { Self::Retry }
    }
}

impl Request {
    #[inline]
    pub(crate) fn is_first_attempt(&self) -> bool {
        self.attempt == Attempt::First
    }

    /// See [`Attempt::Unmarked`].
    #[inline]
    pub(crate) fn is_unmarked(&self) -> bool {
        self.attempt == Attempt::Unmarked
    }

    /// Records that another attempt of this request may exist.
    #[inline]
    pub(crate) fn mark_as_retry(&mut self) {
        if self.is_first_attempt() {
            self.attempt = Attempt::Retry;
        }
    }

    pub(crate) fn rerun(&self) -> Rerun {
        self.op.operation().rerun()
    }

    /// Prepares the request for another attempt, after one that may have been applied.
    pub(crate) fn repeat_after_unknown(&mut self) {
        self.mark_as_retry();
        match self.rerun() {
            // An addition that mixes types runs again in any case. A removal needs `mixes` only if it finds nothing.
            Rerun::Irreversible if !self.mixes || self.op.only_removes() => {
                (self.attempt, self.mixes) = (Attempt::AfterUnknown, false);
            }
            // A coordinator takes a recent unmarked write for a first attempt, and gives it no marker.
            Rerun::Supersedes => self.attempt = Attempt::Retry,
            Rerun::Irreversible | Rerun::Merges => {}
        }
    }

    /// Turns [`Attempt::AfterUnknown`] into an ordinary retry. Returns true if it has reported the attempt of an irreversible write.
    #[inline]
    pub(crate) fn take_unknown_attempt(&mut self) -> bool {
        if self.attempt != Attempt::AfterUnknown {
            return false;
        }
        self.attempt = Attempt::Retry;
        self.rerun() == Rerun::Irreversible
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::list::{End, ListOp};
    use crate::data::op::{Key, Op};

    #[test]
    fn the_attempt_after_an_unknown_outcome_depends_on_the_operation() {
        let (pop, add) = (Op::from(ListOp::Pop { end: End::Left, count: 1 }), Op::SetAdd { members: Vec::new() });
        for (op, after_first, after_unmarked) in [
            (pop, Attempt::AfterUnknown, Attempt::AfterUnknown),
            (add, Attempt::Retry, Attempt::Retry),
            (Op::Delete, Attempt::Retry, Attempt::Unmarked),
        ] {
            for (attempt, next) in [(Attempt::First, after_first), (Attempt::Unmarked, after_unmarked)] {
                let mut request = Request { attempt, ..Request::new(Key::new("k"), op.clone()) };
                request.repeat_after_unknown();
                assert_eq!(request.attempt, next, "{op:?} after {attempt:?}");
                assert_eq!(request.take_unknown_attempt(), next == Attempt::AfterUnknown);
            }
        }
    }
}
