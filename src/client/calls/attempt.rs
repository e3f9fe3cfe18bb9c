//! Sends one attempt to one member, and describes how it failed.

use std::time::Duration;

use super::Calls;
use crate::client::error::ClientError;
use crate::client::link::{CallFailure, LateReply, Received, WaitLimits};
use crate::data::consistency::Receipt;
use crate::data::failure::Overload;
use crate::data::id::OpId;
use crate::data::op::{Outcome, RequestError};
use crate::net::entropy;
use crate::ring::layout::Member;
use crate::wire::client::{ClientFrame, ServerFrame};

/// The timeout sent to a node is a tenth shorter than the client's wait, so the node's timeout error arrives in time.
const RETURN_SHARES: u32 = 10;

/// An attempt that produced no usable reply.
pub(super) struct FailedAttempt {
    pub last: String,
    /// The node's error and receipt, if it replied.
    pub refused: Option<(RequestError, Receipt)>,
    /// True if the node itself may be at fault, so the layout should be refreshed and other nodes tried.
    pub node_failed: bool,
    /// True if the request may have reached the node and taken effect.
    pub sent: bool,
    /// The pending reply, if it may still arrive.
    pub late: Option<LateReply>,
    /// True if only its lease has ended the attempt.
    pub has_lapsed: bool,
}

impl FailedAttempt {
    /// Describes an attempt that got no reply. `last` is the reason.
    pub fn unanswered(last: String, sent: bool) -> Self {
        Self { last, refused: None, node_failed: true, sent, late: None, has_lapsed: false }
    }

    /// Describes an attempt that a node, or the client itself, refused.
    pub fn refused(error: RequestError, receipt: Receipt) -> Self {
        let (node_failed, sent) = (is_about_the_node(&error), error.outcome() == Outcome::Unknown);
        let has_lapsed = matches!(error, RequestError::Overloaded(Overload::LeaseEnded));
        Self { last: error.to_string(), refused: Some((error, receipt)), node_failed, sent, late: None, has_lapsed }
    }

    /// Returns the error of a call that ends with this attempt.
    pub fn into_error(self, outcome: Outcome, op_id: Option<OpId>, attempts: u32, waited: Duration) -> ClientError {
        let waited_ms = waited.as_millis() as u64;
        match self.refused {
            Some((error, receipt)) => ClientError::Refused { error, outcome, op_id, receipt: receipt.into(), attempts },
            None => ClientError::NoAnswer { last: self.last, waited_ms, outcome, op_id, attempts },
        }
    }
}

impl Calls {
    /// Makes one attempt at one member and records the result in the pool.
    #[expect(clippy::result_large_err, reason = "a reply holds a receipt too, so a box would save little")]
    pub(super) async fn ask_member(
        &self,
        member: &Member,
        build_message: impl FnOnce(u64, Duration) -> ClientFrame,
        limits: WaitLimits,
    ) -> Result<Received, FailedAttempt> {
        let (began, longest) = (entropy::instant(), limits.longest);
        let failed = |last: String, sent: bool| {
            self.pool.handle_failure(member.id, began, entropy::instant());
            FailedAttempt::unanswered(last, sent)
        };
        let link = match tokio::time::timeout(longest, self.pool.link(member.id, &member.name, &member.quic)).await {
            Ok(Ok(link)) => link,
            Ok(Err(why)) => return Err(failed(format!("{} cannot be reached: {why}", member.name), false)),
            Err(_) => return Err(failed(format!("{} cannot be reached in time", member.name), false)),
        };
        let left = longest.saturating_sub(entropy::instant() - began);
        let limits = WaitLimits { longest: left, ..limits };
        match link.call(|ticket| build_message(ticket, left - left / RETURN_SHARES), limits).await {
            Ok(received) => {
                let fitness = match &received.message {
                    ServerFrame::Layout { fitness, .. } => Some(fitness),
                    _ => None,
                };
                self.pool.handle_answer(member.id, fitness, entropy::instant());
                Ok(received)
            }
            Err(CallFailure::Silent(late)) => {
                let waited = entropy::instant() - began;
                let last = format!("{} did not answer within {} ms", member.name, waited.as_millis());
                Err(FailedAttempt { late: Some(late), ..failed(last, true) })
            }
            Err(CallFailure::Lapsed(late)) => {
                let last = format!("{} has stopped sending packets", member.name);
                Err(FailedAttempt { late: Some(late), has_lapsed: true, ..failed(last, true) })
            }
            Err(CallFailure::Stuck(late)) => {
                self.pool.handle_isolated(member.id, false, entropy::instant());
                let last = format!("{} has stopped answering requests", member.name);
                Err(FailedAttempt { late: Some(late), ..FailedAttempt::unanswered(last, true) })
            }
            Err(CallFailure::Broken { why, sent }) => {
                Err(failed(format!("the link to {} broke: {why}", member.name), sent))
            }
            Err(CallFailure::Full) => {
                let cause = format!("too many requests are in flight to {}", member.name);
                Err(FailedAttempt::refused(RequestError::overloaded(cause), Receipt::default()))
            }
            Err(CallFailure::TooLarge { size, limit }) => {
                Err(FailedAttempt::refused(RequestError::ValueTooLarge { size, limit }, Receipt::default()))
            }
        }
    }
}

/// Returns true if the error is specific to the node that returned it, so that another node may succeed.
fn is_about_the_node(error: &RequestError) -> bool {
    matches!(
        error,
        RequestError::StoreFailed { .. }
            | RequestError::Stopping { .. }
            | RequestError::OutOfService { .. }
            | RequestError::Disconnected { .. }
            | RequestError::ClockAhead { .. }
            | RequestError::OpIdExpired { .. }
            | RequestError::Unavailable { .. }
            | RequestError::Behind(_)
    )
}
