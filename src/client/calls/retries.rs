//! Decides which node gets the next attempt of a call, how long to pause before it, and when to give up.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::Calls;
use super::attempt::FailedAttempt;
use super::layout::{Subject, layout_request};
use super::time::is_within_window;
use crate::client::error::ClientError;
use crate::client::link::{Failover, LateReply, Received, WaitLimits, late_reply};
use crate::client::routing;
use crate::data::consistency::Receipt;
use crate::data::id::{NodeId, OpId};
use crate::data::op::{Outcome, RequestError, Response};
use crate::net::entropy;
use crate::ring::layout::Member;
use crate::wire::client::{ClientFrame, ServerFrame};

const BACKOFF_BASE: Duration = Duration::from_millis(10);
const BACKOFF_CAP: Duration = Duration::from_secs(1);
/// The minimum interval between layout refreshes that failures trigger.
const REFRESH_GAP: Duration = Duration::from_millis(300);
/// A shorter [`REFRESH_GAP`], used when a node reports being out of service: it may have left the layout and be about
/// to stop.
const REFRESH_GAP_AFTER_LEAVING: Duration = Duration::from_millis(20);
/// After a reply that took its coordinator this long, a refresh at the following interval finds out whether that node yields.
const SLOW_REPLY_US: u64 = 50_000;
const REFRESH_GAP_WHILE_SLOW: Duration = Duration::from_millis(500);
/// If every healthy node reports too few reachable replicas, a call gives up after its timeout divided by this number.
const UNAVAILABLE_SHARES: u32 = 4;

/// The retry state of one call.
pub(super) struct Attempts<'a> {
    calls: &'a Arc<Calls>,
    began: Instant,
    timeout: Duration,
    mutation: bool,
    /// True for a write that may be repeated after an attempt with an unknown outcome.
    pub may_lease: bool,
    /// The time for the first attempt of a read that takes several rounds, and whose node is therefore not stuck if it is slow.
    pub patience: Option<Duration>,
    failures: BTreeMap<NodeId, u32>,
    spread: u64,
    pub attempts: u32,
    /// The approximate size of each attempt's request.
    pub payload_bytes: usize,
    /// Earlier attempts that timed out. A large reply on a slow link may be almost complete, which the client cannot
    /// see, so their replies are still accepted while another node is tried.
    late: Vec<LateReply>,
    /// False if the next attempt supersedes the earlier ones, so that only its own reply shows what counts.
    pub takes_late_replies: bool,
    /// A late reply that arrived during the backoff, which makes the next attempt unnecessary.
    answered: Option<Received>,
    /// The node that received the last attempt.
    asked: Option<NodeId>,
    /// True if an attempt of this write may have been applied.
    perhaps_applied: bool,
    /// True if an earlier call sent this write with the same operation ID. If this call fails, the outcome is then
    /// unknown, unless the error comes from evaluating the operation itself (see [`is_operation_error`]).
    pub sent_before: bool,
    /// The last retryable error from a node. An `Unavailable` error is kept in preference to later errors of other
    /// kinds.
    refusal: Option<(RequestError, Receipt)>,
}

impl<'a> Attempts<'a> {
    pub(super) fn begin(calls: &'a Arc<Calls>, timeout: Duration, mutation: bool) -> Self {
        calls.budget().handle_first_try();
        calls.refresh_when_older(calls.options.layout_age_max);
        calls.probe_members();
        Self {
            calls,
            began: entropy::instant(),
            timeout,
            mutation,
            may_lease: false,
            patience: None,
            failures: BTreeMap::new(),
            spread: entropy::random_u64(),
            attempts: 0,
            payload_bytes: 0,
            late: Vec::new(),
            takes_late_replies: true,
            answered: None,
            asked: None,
            perhaps_applied: false,
            sent_before: false,
            refusal: None,
        }
    }

    /// Makes the call try the owners in their order. Any other owner would forward it to the first.
    pub(super) fn prefer_first_owner(&mut self) {
        self.spread = 0;
    }

    fn left(&self) -> Duration {
        self.timeout.saturating_sub(entropy::instant() - self.began)
    }

    /// Makes one attempt at the best node. Returns the late reply to an earlier attempt instead, if one arrives first.
    #[expect(clippy::result_large_err, reason = "a reply holds a receipt too, so a box would save little")]
    pub(super) async fn ask(
        &mut self,
        about: Subject<'_>,
        build_message: impl FnOnce(u64, Duration) -> ClientFrame,
    ) -> Result<Received, FailedAttempt> {
        if let Some(message) = self.answered.take() {
            return Ok(message);
        }
        let map = self.calls.map();
        let hops = self.calls.hops(&map, about, self.mutation, &self.failures);
        let Some(chosen) = routing::next_hop(&hops, self.spread) else {
            return Err(FailedAttempt::unanswered("the layout has no members".into(), false));
        };
        let member = &map.layout.members[chosen];
        let others = routing::others_to_try(&hops, Some(chosen));
        let first = self.patience.unwrap_or(self.calls.options.first_try_timeout);
        let longest = routing::allowance(self.attempts, first, self.payload_bytes, self.left(), others);
        let failover = match self.mutation {
            false if others > 0 && self.patience.is_none() => Failover::AnyTime,
            // A retry has no lease, so that a write that needs longer than a lease still succeeds.
            true if others > 0 && self.may_lease && self.attempts == 0 => Failover::AfterLease,
            _ => Failover::Never,
        };
        let limits = WaitLimits { longest, failover };
        self.attempts += 1;
        self.asked = Some(member.id);
        self.calls.pool.handle_probe(member.id, self.mutation, entropy::instant(), longest);
        let mut late = std::mem::take(&mut self.late);
        late.retain(|_| self.takes_late_replies);
        let asking = async {
            if self.mutation && hops[chosen].may_be_silent() {
                self.probe_then_send(member, build_message, limits).await
            } else {
                self.calls.ask_member(member, build_message, limits).await
            }
        };
        let mut asked = tokio::select! {
            biased;
            message = late_reply(&mut late) => return Ok(message),
            asked = asking => asked,
        };
        if let Err(failure) = &mut asked {
            late.extend(failure.late.take());
        }
        self.late = late;
        let (pool, replicas, now) = (&self.calls.pool, map.layout.replicas, entropy::instant());
        // On failure, whether the node would fail other requests too. `None` on success.
        let isolated = match asked.as_ref().map(|reply| &reply.message) {
            Ok(ServerFrame::Response { response: Response { result: Err(error), .. }, .. }) => {
                Some(routing::is_isolated(error, replicas) || routing::is_out_of_service(error, &member.name))
            }
            Ok(ServerFrame::ScanPage { page: Err(error), .. } | ServerFrame::Changes { changes: Err(error), .. }) => {
                Some(routing::is_out_of_service(error, &member.name))
            }
            Ok(ServerFrame::Response { response: Response { receipt, .. }, .. }) => {
                if receipt.took_us >= SLOW_REPLY_US {
                    self.calls.refresh_when_older(REFRESH_GAP_WHILE_SLOW);
                }
                let reached = routing::is_most(receipt.acks.len(), replicas);
                pool.handle_done(member.id, self.mutation, reached, now);
                None
            }
            Ok(_) => {
                pool.handle_done(member.id, self.mutation, false, now);
                None
            }
            Err(_) => Some(false),
        };
        if let Some(isolated) = isolated {
            *self.failures.entry(member.id).or_insert(0) += 1;
            if isolated {
                pool.handle_isolated(member.id, false, now);
                self.calls.refresh_when_older(REFRESH_GAP);
            }
        }
        asked
    }

    /// Probes a node that is probably down with a layout request, and sends the write only if it answers. Sending the
    /// write directly would leave its outcome unknown.
    #[expect(clippy::result_large_err, reason = "a reply holds a receipt too, so a box would save little")]
    async fn probe_then_send(
        &self,
        member: &Member,
        build_message: impl FnOnce(u64, Duration) -> ClientFrame,
        limits: WaitLimits,
    ) -> Result<Received, FailedAttempt> {
        let began = entropy::instant();
        let brief = WaitLimits::alone(limits.longest.min(self.calls.options.first_try_timeout / 2));
        match self.calls.ask_member(member, layout_request, brief).await.map(|reply| reply.message) {
            Ok(ServerFrame::Layout { layout, up, .. }) => {
                // An invalid layout still shows that the node is reachable.
                let _ = self.calls.learn(layout, up);
            }
            Ok(_) => {}
            // A late reply to the probe must not be mistaken for the reply to the write.
            Err(failure) => return Err(FailedAttempt { sent: false, late: None, ..failure }),
        }
        let longest = limits.longest.saturating_sub(entropy::instant() - began);
        self.calls.ask_member(member, build_message, WaitLimits { longest, ..limits }).await
    }

    /// Handles a failed attempt. Returns `Ok` when the call may retry, or when a late reply has arrived for the next
    /// [`ask`](Self::ask) to return. Otherwise returns the call's final error.
    pub(super) async fn handle_failure(
        &mut self,
        failure: FailedAttempt,
        op_id: Option<OpId>,
    ) -> Result<(), ClientError> {
        let mut late = std::mem::take(&mut self.late);
        let paused = tokio::select! {
            // Check for a reply first, so that an applied write is not reported as unknown even if time has run out.
            biased;
            message = late_reply(&mut late) => {
                self.answered = Some(message);
                return Ok(());
            }
            paused = self.pause(failure, op_id) => paused,
        };
        self.late = late;
        paused
    }

    /// Waits for the backoff and the retry budget, or returns the call's final error if it must not retry.
    async fn pause(&mut self, failure: FailedAttempt, op_id: Option<OpId>) -> Result<(), ClientError> {
        self.perhaps_applied |= self.mutation && failure.sent;
        // If the ID has not expired by the client's clock, that node's clock is wrong and another node may accept it.
        let by_clock = failure.refused.as_ref().is_some_and(|(error, _)| match (error, op_id) {
            (RequestError::OpIdExpired { window_ms }, Some(op_id)) => {
                is_within_window(op_id, *window_ms, self.calls.wall_ms())
            }
            (RequestError::ClockAhead { .. }, _) => true,
            _ => false,
        });
        if let Some(asked) = self.asked.filter(|_| by_clock) {
            self.calls.pool.handle_isolated(asked, true, entropy::instant());
        }
        let retryable = failure.refused.as_ref().is_none_or(|(error, _)| match error {
            RequestError::OpIdExpired { .. } => by_clock && self.others_to_try() > 0,
            _ => error.retryable(),
        });
        if !retryable {
            return Err(self.give_up(failure, op_id));
        }
        if failure.node_failed {
            let may_have_left = matches!(failure.refused, Some((RequestError::OutOfService { .. }, _)));
            self.calls.refresh_when_older(if may_have_left { REFRESH_GAP_AFTER_LEAVING } else { REFRESH_GAP });
        }
        if let Some((error, _)) = &failure.refused
            && error.retryable()
            && (error.lacks_replicas() || !self.is_unavailable())
        {
            self.refusal = failure.refused.clone();
        }
        // One stall ends the leases of all calls in flight. That must not use up the budget, and happens once per call.
        if failure.has_lapsed && self.attempts == 1 && !self.left().is_zero() {
            return Ok(());
        }
        let pause = routing::backoff(self.attempts, BACKOFF_BASE, BACKOFF_CAP, entropy::random_u64());
        let Some(pause) = self.backoff_if_useful(pause).filter(|pause| *pause < self.left()) else {
            return Err(self.give_up(failure, op_id));
        };
        tokio::time::sleep(pause).await;
        // Check this after the backoff, when nodes that failed together are all known to have failed.
        if self.attempts == 1 && self.is_way_round() {
            return Ok(());
        }
        loop {
            // A separate statement, so that the lock is not held across the sleep.
            let taken = self.calls.budget().take(self.calls.age_ms());
            let Err(wait_ms) = taken else { return Ok(()) };
            let wait = Duration::from_millis(wait_ms);
            if wait >= self.left() {
                return Err(self.give_up(failure, op_id));
            }
            tokio::time::sleep(wait).await;
        }
    }

    /// Returns the backoff to use, or `None` if retrying is pointless.
    ///
    /// Retrying is pointless once the client is closed, or if every healthy node reports too few replicas and the call
    /// has used a quarter of its timeout. That quarter gives nodes time to reconnect after a start or crash.
    fn backoff_if_useful(&self, pause: Duration) -> Option<Duration> {
        if self.calls.pool.is_closed() {
            return None;
        }
        if !self.is_unavailable() || self.others_to_try() > 0 {
            return Some(pause);
        }
        let moment = (self.timeout / UNAVAILABLE_SHARES).saturating_sub(entropy::instant() - self.began);
        (!moment.is_zero()).then_some(pause.min(moment))
    }

    /// Returns true if a node has reported that it cannot reach enough replicas.
    fn is_unavailable(&self) -> bool {
        self.refusal.as_ref().is_some_and(|(error, _)| error.lacks_replicas())
    }

    fn is_way_round(&self) -> bool {
        let map = self.calls.map();
        let hops = self.calls.hops(&map, Subject::Nothing, self.mutation, &self.failures);
        let failed = map.layout.members.iter().position(|member| Some(member.id) == self.asked);
        failed.is_some_and(|failed| routing::is_way_round(&hops, failed))
    }

    /// Returns the number of healthy members that have not failed this call yet.
    fn others_to_try(&self) -> usize {
        routing::others_to_try(
            &self.calls.hops(&self.calls.map(), Subject::Nothing, self.mutation, &self.failures),
            None,
        )
    }

    fn give_up(&mut self, failure: FailedAttempt, op_id: Option<OpId>) -> ClientError {
        // An error from an earlier attempt is more informative than a later timeout.
        let refused = failure.refused.or(self.refusal.take());
        let is_evaluated = refused.as_ref().is_some_and(|(error, _)| is_operation_error(error));
        let perhaps_applied = self.perhaps_applied || self.sent_before && !is_evaluated;
        let outcome = if perhaps_applied { Outcome::Unknown } else { Outcome::NotApplied };
        let waited = entropy::instant() - self.began;
        FailedAttempt { refused, ..failure }.into_error(outcome, op_id, self.attempts, waited)
    }
}

/// Returns true if `error` is the result of running the operation (such as a wrong type), not a failure to run it.
fn is_operation_error(error: &RequestError) -> bool {
    use RequestError::{BadConsistency, BadSession, Conflict, Denied, Invalid, OpIdExpired};
    let is_rejected =
        matches!(error, Denied(_) | Invalid(_) | BadConsistency(_) | BadSession(_) | Conflict(_) | OpIdExpired { .. });
    !is_rejected && !error.retryable()
}
