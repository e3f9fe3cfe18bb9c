//! The results with which a part of the coordinator hands a request back to `life`.

use std::ops::ControlFlow;

use super::context::RequestContext;
use super::read::decision::Merged;
use super::read::phase::ReadPhase;
use super::request::{Corrections, ExtraReadState, InFlightRequest, Payload, Stage};
use super::restart::Restart;
use super::retry::first_reply::Recall;
use super::unit::lock::Occasion;
use super::unit::trial::Done;
use super::write::build::{PreRead, StoredWrite};
use crate::data::bundle::{Decline, Verdict};
use crate::data::failure::Overload;
use crate::data::object::Object;
use crate::data::op::{Reply, RequestError};
use crate::storage::StoreError;
use crate::wire::message::Ticket;

/// What happens next to a request. `Lifecycle::run` has one arm for each variant.
#[must_use]
#[allow(clippy::large_enum_variant)]
pub(super) enum Next {
    /// No request continues now.
    Done,
    /// The request waits for a reply with this ticket, or until its `wake_us`.
    Wait(Ticket, Box<InFlightRequest>),
    /// This node coordinates the request, which begins a read phase.
    Begin(Box<InFlightRequest>),
    Restart(Box<InFlightRequest>, Restart),
    /// A request that has written nothing starts again at its fallback level.
    LowerLevel(Box<InFlightRequest>),
    /// The replies of the read phase suffice.
    Decide(Box<InFlightRequest>, Box<ReadPhase>),
    /// A read has merged replies that differ, and so may count a retried increment twice.
    Deduplicate(Box<InFlightRequest>, Merged),
    /// A read has its rows. The flag is true if this node owns the key.
    Answer(Box<InFlightRequest>, Object, bool),
    /// A write has merged the replies to its pre-read, which may show an earlier attempt.
    FindAttempt(Box<InFlightRequest>, Merged),
    /// An earlier attempt has taken effect, which the payload replicates. The reply is that attempt's, as far as the log shows it.
    Duplicate(Box<InFlightRequest>, Payload, Option<Reply>),
    /// A write has the rows that it needs.
    Write(Box<InFlightRequest>, PreRead),
    /// This node has stored a write, and has sent it to no other.
    Stored(StoredWrite),
    /// A write begins a round of replication, after which it gives this reply.
    Replicate(Box<InFlightRequest>, Payload, Reply, Corrections),
    /// A duplicate has met its level, and fetches the reply of its first attempt.
    Recall(Box<InFlightRequest>, Box<Recall>),
    /// The transaction or script with this ID needs a confirmation of the local copy.
    Confirm(Box<InFlightRequest>, u64, Occasion),
    /// A bundle runs, if it has its confirmation and its keys.
    Bundle(Box<InFlightRequest>),
    /// A command of a bundle that may still be rolled back has ended.
    Tried(Done),
    /// The request that has waited under this ticket has no time left.
    TimeOut(Ticket, Box<InFlightRequest>),
    Finish(Box<InFlightRequest>, Result<Reply, RequestError>),
}

/// The result of a step that uses the store.
pub(super) type Step = Result<Next, StoreError>;

/// The result of a check that either lets a request continue, or takes it over.
pub(super) type Gate = ControlFlow<Next, Box<InFlightRequest>>;

/// Evaluates to what has passed a [`Gate`]. Otherwise returns the gate's [`Step`].
macro_rules! pass {
    ($gate:expr) => {
        match $gate {
            std::ops::ControlFlow::Continue(passed) => passed,
            std::ops::ControlFlow::Break(next) => return Ok(next),
        }
    };
}
pub(super) use pass;

impl InFlightRequest {
    /// Makes the request wait in `stage`, with its timer unchanged.
    pub(super) fn wait_in(mut self: Box<Self>, stage: Stage, ticket: Ticket) -> Next {
        self.stage = stage;
        Next::Wait(ticket, self)
    }

    /// Begins the request's read phase after `wait_ms`.
    pub(super) fn delay(mut self: Box<Self>, cx: &mut RequestContext, wait_ms: u64) -> Next {
        self.stage = Stage::AwaitingClock;
        self.wake_us = self.deadline_us.min(cx.now.mono_us + wait_ms * 1_000);
        Next::Wait(cx.ticket(), self)
    }

    /// Fails a request whose sender has stopped waiting for it, and that has written nothing.
    pub(super) fn reject_expired(self: Box<Self>, cx: &mut RequestContext) -> Next {
        let error = if self.lease.has_ended(cx) {
            Overload::LeaseEnded.into()
        } else if self.is_forwarded() {
            // If the two clocks disagree, the forwarding node is still waiting. This error makes it try elsewhere.
            RequestError::overloaded("the forwarded request expired before it could run")
        } else {
            RequestError::Timeout { needed: 0, got: 0, missing: Vec::new(), mutation: false }
        };
        cx.stats.add("expired_requests_total", 1);
        Next::Finish(self, Err(error))
    }

    /// Handles a wrong-type `error`. This node may have missed the key's deletion, so the request first restarts with a
    /// read of the other replicas. It fails with `error` only if that read has already been made.
    pub(super) fn refuse_type(self: Box<Self>, error: RequestError) -> Next {
        match self.extra_read.state {
            ExtraReadState::Local => Next::Restart(self, Restart::CheckType),
            _ => Next::Finish(self, Err(error)),
        }
    }

    /// Tells the driver of a bundle that none of its commands has run.
    pub(super) fn decline(self: Box<Self>, reason: Decline) -> Next {
        Next::Finish(self, Ok(Verdict::Declined(reason).into()))
    }
}
