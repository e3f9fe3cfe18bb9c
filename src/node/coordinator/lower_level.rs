//! Lets a request settle for its fallback level if too few nodes can be reached.
//!
//! Only the node that has received the request from its client decides this. A request that has written nothing starts again
//! at the lower level. A write that is being replicated keeps its delta and its acknowledgements, and only needs fewer of them.

use super::context::RequestContext;
use super::node_set::NodeMap;
use super::quorum::Quorum;
use super::request::{InFlightRequest, Stage};
use super::stand_ins::{check_reachable, fallbacks_for_down_owners};
use super::{ack, owners};
use crate::data::bundle::Verdict;
use crate::data::choices::check_fallback;
use crate::data::consistency::{Ack, Consistency, Level, Receipt};
use crate::data::op::{Reply, RequestError};
use crate::node::health::Health;
use crate::node::injected_bugs::InjectedBug;

/// The state of a request's fallback level.
#[derive(Clone, Copy, Default)]
pub(super) enum LowerLevel {
    #[default]
    None,
    Offered {
        lowered: Consistency,
        patience: Patience,
    },
    /// The request has switched to its fallback level. `needed` is the number of answers that its original level
    /// required.
    Taken {
        needed: u8,
    },
}

/// How long a request waits for unresponsive nodes before it settles.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Patience {
    /// No fallback node can replace them, so the request settles as soon as they are known to be unresponsive.
    UntilSilent,
    /// The request uses half of its remaining time, in which it also tries fallback nodes.
    Half,
    /// The request never settles while it waits. Only `InjectedBug::FallbacksTooLate` selects this.
    Endless,
}

impl InFlightRequest {
    #[inline]
    pub(super) fn may_lower_level(&self) -> bool {
        matches!(self.lower_level, LowerLevel::Offered { .. })
    }

    /// Returns true if the request may settle for a fallback level, or has done so.
    pub(super) fn has_lower_level(&self) -> bool {
        !matches!(self.lower_level, LowerLevel::None)
    }

    /// Makes the request succeed or fail at its own level, unless it has settled already.
    pub(super) fn forgo_lower_level(&mut self) {
        if self.may_lower_level() {
            self.lower_level = LowerLevel::None;
        }
    }

    /// Returns true if the request should start again at its fallback level, instead of ending with `result`.
    #[inline]
    pub(super) fn lowers_level_on(&self, result: &Result<Reply, RequestError>) -> bool {
        // A lower level does not help if the replicas lack writes that the request's session requires.
        self.may_lower_level()
            && matches!(result, Err(RequestError::Unavailable { .. }))
            && !self.is_refused_by_bounds()
    }

    /// Returns the state by which the receipt of `result` is marked. An error or a declined bundle has settled for nothing.
    #[inline]
    pub(super) fn settlement(&self, result: &Result<Reply, RequestError>) -> LowerLevel {
        let is_declined = |reply| self.bundle().is_some() && matches!(Verdict::of(reply), Some(Verdict::Declined(_)));
        match (self.lower_level, result) {
            (taken @ LowerLevel::Taken { .. }, Ok(reply)) if !is_declined(reply) => taken,
            _ => LowerLevel::None,
        }
    }

    /// Switches to the fallback level, which also replaces a maximum age.
    pub(super) fn take_lower_level(&mut self, cx: &RequestContext) {
        let LowerLevel::Offered { lowered, .. } = self.lower_level else { return };
        let Consistency { read, write, .. } = std::mem::replace(&mut self.request.consistency, lowered);
        let asked = if self.needs.is_read() { read } else { write };
        self.lower_level = LowerLevel::Taken { needed: asked.needed(cx.view.layout.replicas) };
        self.bounded.iter_mut().for_each(|bounded| bounded.drop_max_age());
    }
}

impl LowerLevel {
    /// Marks the receipt of a successful request as degraded if the request has settled for less than it asked for.
    #[inline]
    pub(super) fn mark(self, cx: &mut RequestContext, receipt: &mut Receipt) {
        if let Self::Taken { needed } = self
            && cx.options.planted != InjectedBug::FallbacksUnmarked
        {
            // A level that asks for zones or fsyncs can fail although enough owners have answered.
            receipt.needed = needed.max(receipt.owners() as u8 + 1);
            cx.stats.add("level_fallbacks_total", 1);
        }
    }
}

/// Gives a new request its fallback level, and switches to it at once if the nodes that are up cannot satisfy the
/// requested level.
pub(super) fn offer_lower_level(
    cx: &RequestContext,
    running: &mut InFlightRequest,
    level: Level,
) -> Result<(), RequestError> {
    let (asked, replicas) = (running.request.consistency, cx.view.layout.replicas);
    check_fallback(level, replicas).map_err(RequestError::BadConsistency)?;
    let lowered = asked.lowered(level, replicas);
    // The lower level may not find the earlier attempt of a retry.
    let is_retry = !running.request.is_first_attempt() && !running.request.is_unmarked();
    if lowered == asked && !running.has_max_age() || is_retry && !running.needs.may_run_twice() {
        return Ok(());
    }
    let has_stand_ins = !asked.owners_only && cx.view.stand_ins(running.partition).any(|node| cx.view.is_up(node));
    let patience = match has_stand_ins {
        _ if cx.options.planted == InjectedBug::FallbacksTooLate => Patience::Endless,
        true => Patience::Half,
        false => Patience::UntilSilent,
    };
    running.lower_level = LowerLevel::Offered { lowered, patience };
    review_lower_level(cx, running);
    let reads = running.needs.is_read() || running.needs.has_pre_read();
    if reads && !may_read(cx, running) || !running.needs.is_read() && check_reachable(cx, running).is_err() {
        running.take_lower_level(cx);
    }
    Ok(())
}

/// Stops a request from trying fallback nodes first if too few nodes respond for its level, even with their help.
pub(super) fn review_lower_level(cx: &RequestContext, running: &mut InFlightRequest) {
    let LowerLevel::Offered { lowered, patience: Patience::Half } = running.lower_level else { return };
    let Consistency { read, write, .. } = running.request.consistency;
    let level = if running.needs.is_read() { read } else { write };
    let needed = usize::from(level.needed(cx.view.layout.replicas));
    let responsive = cx.view.circle(running.partition).filter(|node| cx.hears(*node));
    if responsive.take(needed).count() < needed {
        running.lower_level = LowerLevel::Offered { lowered, patience: Patience::UntilSilent };
    }
}

/// Returns true if too few nodes respond for the level of a write that may settle for less. Only this node can let it settle.
pub(super) fn expects_lower_level(cx: &RequestContext, running: &InFlightRequest) -> bool {
    let needed = usize::from(running.request.consistency.write.needed(cx.view.layout.replicas));
    matches!(running.lower_level, LowerLevel::Offered { patience: Patience::UntilSilent, .. })
        && cx.view.owners(running.partition).filter(|node| cx.hears(*node)).count() < needed
}

/// Returns the time at which a request that waits for other nodes settles for its fallback level, if it ever does.
#[inline]
pub(super) fn lower_level_due_us(peers: &Health, running: &InFlightRequest, stage: &Stage) -> Option<u64> {
    let LowerLevel::Offered { patience, .. } = running.lower_level else { return None };
    let has_asked_all = match stage {
        Stage::Reading(reads)
            if !reads.best_effort && !reads.is_met() && !reads.is_behind() && !reads.reread.is_waiting() =>
        {
            // Unresponsive owners are asked last.
            reads.hedged || !reads.silent.is_empty() && reads.expected().next().is_none()
        }
        Stage::Replicating(writes) if writes.lost_to.is_empty() && !writes.quorum.met(&writes.acks) => true,
        _ => return None,
    };
    let half_us = running.deadline_us.saturating_sub(running.asked_us) / 2;
    let is_silent = |node| peers.is_unresponsive(node);
    let wait_us = match patience {
        Patience::Endless => return None,
        Patience::UntilSilent if has_asked_all && stage.awaited().into_iter().all(is_silent) => 0,
        Patience::UntilSilent | Patience::Half => half_us,
    };
    Some(running.asked_us + wait_us)
}

/// Returns false if the nodes that are up certainly cannot meet the read level.
fn may_read(cx: &RequestContext, running: &InFlightRequest) -> bool {
    let consistency = &running.request.consistency;
    // One owner can answer these alone, perhaps in another zone.
    if running.has_max_age() || consistency.read == Level::LocalQuorum {
        return true;
    }
    let quorum = Quorum::read(consistency, owners(cx.view, running.partition), running.zone(cx));
    let up = cx.view.owners(running.partition).filter(|owner| *owner == cx.options.me || cx.view.is_up(*owner));
    let mut acks: NodeMap<Ack> = up.map(|owner| (owner, ack(cx, owner, None, false))).collect();
    let stand_ins = fallbacks_for_down_owners(cx, running.partition, &quorum);
    acks.extend(stand_ins.into_iter().map(|(owner, node)| (node, ack(cx, node, Some(owner), false))));
    quorum.met(&acks)
}
