//! Tells a coordinator that an earlier attempt of a write has ended with an unknown outcome.
//!
//! `fresh: false` cannot say that, because every write with a client's own ID has it. An addition therefore loses `alike`, and
//! looks like a retry of the Rust client. An irreversible write has both `alike` and `mixes`, which no earlier release sets
//! together. Such a release would obey `mixes` and skip the type check, so nodes and clients send the pair only from version 9.
//!
//! Between nodes, a serial write with both `alike` and `fresh` repeats a first attempt that has stored no reply.

use crate::data::op::Request;
use crate::data::rerun::Rerun;

impl Request {
    pub(crate) fn rerun(&self) -> Rerun {
        self.op.operation().rerun()
    }

    /// Prepares the request for another attempt, after one that may have been applied.
    pub(crate) fn repeat_after_unknown(&mut self) {
        self.fresh = false;
        match self.rerun() {
            // The pair ends the meaning of `mixes`, which a removal needs only if it finds nothing.
            Rerun::Irreversible if !self.mixes || self.op.only_removes() => (self.alike, self.mixes) = (true, true),
            // A coordinator takes a recent write with `alike` for a first attempt, and gives it no marker.
            Rerun::Supersedes => self.alike = false,
            Rerun::Irreversible | Rerun::Merges => {}
        }
    }

    /// Marks a serial write as resent or not. Its leader has no other use for `fresh`.
    pub(crate) fn set_resent(&mut self, is_resent: bool) {
        if is_resent || self.alike {
            (self.alike, self.fresh) = (true, is_resent);
        }
    }

    pub(crate) fn is_resent(&self) -> bool {
        self.alike && self.fresh
    }

    /// Restores the ordinary meaning of the fields. Returns true if they reported an attempt with an unknown outcome.
    pub(crate) fn take_unknown_attempt(&mut self) -> bool {
        let is_reported = self.alike && self.mixes && self.rerun() == Rerun::Irreversible;
        if is_reported {
            (self.alike, self.mixes) = (false, false);
        }
        is_reported
    }
}
