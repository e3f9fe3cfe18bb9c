//! Decides whether a `DEL` that finds no string writes a tombstone anyway.
//!
//! At `one`, a `DEL` through n2 can precede the arrival of a `SET` that n1 has acknowledged. Only a tombstone makes the later
//! command win. A `DEL` that cannot have missed a value writes none, and so needs no second round trip.

use crate::data::choices::{Choice, Rule};
use crate::data::consistency::Level;
use crate::data::op::Key;
use crate::node::coordinator::request::InFlightRequest;
use crate::node::coordinator::{Coordinator, RequestContext};
use crate::node::injected_bugs::InjectedBug;
use crate::ring::view::View;

impl Coordinator {
    /// Returns true if the pre-read of a `DEL` may have missed an acknowledged string. That is so if the levels of the request or
    /// of the key's policy are below a majority, or if an owner that does not respond may have written with fallback nodes.
    pub(super) fn may_miss_string(&self, cx: &RequestContext, running: &InFlightRequest) -> bool {
        let (heard, owners) = (running.receipt.owners(), cx.view.owner_count());
        let is_weak = heard * 2 <= owners
            || !running.writes_to_majority(cx)
            || running.may_fall_back()
            || allows_minority_writes(cx.view, &running.request.key);
        let is_cut = || {
            cx.view.stand_ins(running.partition).next().is_some()
                && !cx.view.owners(running.partition).all(|owner| self.hears(cx, owner))
        };
        heard < owners && (is_weak || is_cut()) && cx.options.planted != InjectedBug::WeakDeletesLeaveNothing
    }
}

/// Returns true if the key's policy lets fewer than a majority of the owners acknowledge a write.
fn allows_minority_writes(view: &View, key: &Key) -> bool {
    let Some(Rule::Levels(chosen)) = view.policy_of(key).map(|policy| policy.rule) else { return false };
    let replicas = view.layout.replicas;
    let is_minority = |level: Level| level == Level::LocalQuorum || level.needed(replicas) <= replicas / 2;
    chosen.write.is_some_and(is_minority) || !matches!(chosen.fallback, Choice::Open | Choice::Off)
}
