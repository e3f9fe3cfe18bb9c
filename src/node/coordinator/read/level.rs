//! Decides which replicas the pre-read of a write must reach besides those for its read level.
//!
//! A write that finds its work done sends nothing that would do that work elsewhere. For example, only n1 and n2 have removed
//! `a`, and `SREM k a` at `WRITE all` reads those two. It must read n3 too, because only n3 still knows the dot to remove.

use crate::data::consistency::{Consistency, Level};
use crate::node::coordinator::context::RequestContext;
use crate::node::coordinator::owners;
use crate::node::coordinator::quorum::Quorum;
use crate::node::coordinator::request::InFlightRequest;
use crate::node::injected_bugs::InjectedBug;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(in crate::node::coordinator) enum Breadth {
    ReadLevel,
    /// The replies must also satisfy the write level.
    WriteLevel,
    AllOwners,
}

impl InFlightRequest {
    /// Returns true if the write may find nothing to do, on fewer replicas than its write level asks for.
    #[inline]
    pub(in crate::node::coordinator) fn may_read_too_few(&self, cx: &RequestContext) -> bool {
        let Consistency { read, write, durable, zones, .. } = self.request.consistency;
        let is_covered = |level| level == read || matches!(level, Level::Any | Level::Count(1));
        self.breadth == Breadth::ReadLevel
            && (self.needs.is_conditional() || self.needs.removes_observed())
            && !(read == Level::All || is_covered(write) && durable.is_none_or(is_covered) && zones <= 1)
            && cx.options.planted != InjectedBug::UnchangedWritesSkipLevel
    }

    /// Extends `read`, the quorum of the request's read level, to the request's breadth.
    #[inline]
    pub(in crate::node::coordinator) fn widened(&self, cx: &RequestContext, read: Quorum) -> Quorum {
        let asked = self.request.consistency;
        let at = |write| {
            Quorum::write(
                &Consistency { write, durable: None, ..asked },
                owners(cx.view, self.partition),
                self.zone(cx),
            )
        };
        match self.breadth {
            Breadth::ReadLevel => read,
            Breadth::WriteLevel => [asked.write].into_iter().chain(asked.durable).map(at).fold(read, Quorum::and),
            Breadth::AllOwners => at(Level::All),
        }
    }

    /// Widens a pre-read that asks other replicas anyway. One that asks none is widened only if the write has no effect, so
    /// that no write takes a further round trip.
    #[inline]
    pub(in crate::node::coordinator) fn widen_if_free(&mut self, cx: &RequestContext) {
        let read = || Quorum::read(&self.request.consistency, owners(cx.view, self.partition), self.zone(cx));
        if self.may_read_too_few(cx) && read().needed() > 1 {
            self.breadth = Breadth::WriteLevel;
        }
    }
}
