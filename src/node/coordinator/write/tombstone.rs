//! Makes a `DEL` safe against the writes to a string that its pre-read misses.
//!
//! A `DEL` through n2 can precede the arrival of a `SET` that n1 has acknowledged at `one`. Only a tombstone makes the later
//! command win. A `DEL` needs none if it has read the key's whole circle: every owner and every fallback node. It asks
//! them all at once, and so takes no second round trip for a missing key.
//!
//! The reply must wait for a tombstone. Otherwise a quorum that lacks the tombstone could acknowledge the client's next `SET`
//! with an earlier timestamp, and lose it.

use crate::data::mutation::Effect;
use crate::data::object::Object;
use crate::data::path::Path;
use crate::data::row::{Put, Row};
use crate::node::coordinator::context::RequestContext;
use crate::node::coordinator::request::InFlightRequest;
use crate::node::injected_bugs::InjectedBug;

/// The least time that a `DEL` waits for the nodes beyond its quorum, so that jitter causes no tombstone.
const LAST_OWNER_WAIT_US: u64 = 20_000;

impl InFlightRequest {
    /// Returns true if a pre-read of `heard` owners or a level of the request is below a majority.
    pub(in crate::node::coordinator) fn is_weak_deletion(&self, cx: &RequestContext, heard: usize) -> bool {
        let asked = self.request.consistency.read.needed(cx.view.layout.replicas);
        heard.min(asked.into()) * 2 <= cx.view.owner_count() || !self.writes_to_majority(cx) || self.may_lower_level()
    }

    /// Returns true if a `DEL` has found no live entry (`object`) on a majority. Its delta then begins with an empty mutation,
    /// for `WATCH`. A string that it defeats is in no watch's baseline, and so aborts the transaction by its own dot.
    pub(super) fn is_idle_deletion(&self, cx: &RequestContext, object: &Object) -> bool {
        self.receipt.owners() * 2 > cx.view.owner_count() && !object.is_visible(cx.now.wall_ms)
    }

    /// Returns the counter resets that accompany the tombstone of a `DEL` that finds its work done. Because of the tombstone,
    /// that `DEL` does not replicate the rows that it has read (`object`).
    pub(super) fn beside_tombstone(&self, cx: &RequestContext, object: &Object) -> Vec<Effect> {
        let may_differ = self.confirmed.is_some() || !self.receipt.disagreed.is_empty();
        if !may_differ || object.is_visible(cx.now.wall_ms) {
            return Vec::new();
        }
        object.rows.iter().filter_map(|(path, row)| earlier_reset(path, row)).collect()
    }

    /// Returns how long a pre-read of every owner waits for those that its quorum does not need.
    pub(in crate::node::coordinator) fn last_owner_wait_us(&self, hedge_us: u64) -> u64 {
        if self.request.is_first_attempt() { hedge_us.max(LAST_OWNER_WAIT_US) } else { hedge_us }
    }

    /// Returns true if the pre-read of a `DEL` may have missed an acknowledged string.
    pub(super) fn may_miss_string(&self, cx: &RequestContext) -> bool {
        let heard = self.receipt.owners();
        let has_read_circle = heard >= cx.view.owner_count()
            && !cx.view.has_other_layouts()
            && cx.view.stand_ins(self.partition).all(|node| self.extra_read.without_hints.contains(node));
        !has_read_circle && cx.options.planted != InjectedBug::WeakDeletesLeaveNothing
    }
}

/// Repeats the reset that has removed all increments of `row`.
fn earlier_reset(path: &Path, row: &Row) -> Option<Effect> {
    let put = match row {
        Row::Counter { floor: Some(floor), .. } => Put::Floor { upto: floor.upto, total: floor.total },
        Row::Retried(retried) if retried.removed => Put::RetriedRemoved { amount: retried.amount },
        _ => return None,
    };
    Effect::reset(path, row).is_none().then(|| Effect { path: path.clone(), removes: Vec::new(), put: Some(put) })
}
