//! Makes a `DEL` safe against the writes to a string that its pre-read misses.
//!
//! A `DEL` through n2 can precede the arrival of a `SET` that n1 has acknowledged at `one`. Only a tombstone makes the later
//! command win. A `DEL` that has read every owner needs none, and so takes no second round trip for a missing key.

use crate::data::choices::{Choice, Rule};
use crate::data::clock::{Hlc, Stamp};
use crate::data::consistency::Level;
use crate::data::decimal::Decimal;
use crate::data::id::Incarnation;
use crate::data::mutation::Effect;
use crate::data::object::Object;
use crate::data::op::Key;
use crate::data::path::{Component, Path};
use crate::data::row::{Generation, Put, Row};
use crate::node::coordinator::read::phase::ReadPhase;
use crate::node::coordinator::request::InFlightRequest;
use crate::node::coordinator::{Coordinator, RequestContext};
use crate::node::injected_bugs::InjectedBug;
use crate::node::types::needs::Handling;
use crate::ring::record::PROVENANCE_VERSION;
use crate::ring::view::View;

/// The least time that a `DEL` waits for the owners beyond its quorum, so that jitter causes no tombstone.
const LAST_OWNER_WAIT_US: u64 = 20_000;

impl InFlightRequest {
    /// Returns true if a pre-read of `heard` owners, a level of the request or the key's policy is below a majority.
    fn is_weak_deletion(&self, cx: &RequestContext, heard: usize) -> bool {
        let asked = self.request.consistency.read.needed(cx.view.layout.replicas);
        heard.min(asked.into()) * 2 <= cx.view.owner_count()
            || !self.writes_to_majority(cx)
            || self.may_fall_back()
            || allows_minority_writes(cx.view, &self.request.key)
    }

    /// Returns true for a `DEL` that can avoid a tombstone by reading every owner. At a weak level that proves too little,
    /// because a fallback node alone may have the string.
    #[inline]
    pub(in crate::node::coordinator) fn seeks_missed_string(&self, cx: &RequestContext, reads: &ReadPhase) -> bool {
        let is_string = |row: &Row| matches!(row, Row::Register(held) if held.payload.is_some());
        self.needs.handling == Handling::DeletesAll
            && cx.view.version() >= PROVENANCE_VERSION
            && self.request.consistency.read != Level::LocalQuorum
            && !self.is_weak_deletion(cx, reads.quorum.needed().into())
            && reads.local.as_ref().is_some_and(|local| !local.held.rows.values().any(is_string))
    }

    /// Returns true if a `DEL` has found no live entry (`object`) on a majority. Its delta then begins with an empty mutation,
    /// for `WATCH`. A string that it defeats is in no watch's baseline, and so aborts the transaction by its own dot.
    pub(super) fn is_idle_deletion(&self, cx: &RequestContext, object: &Object) -> bool {
        self.receipt.owners() * 2 > cx.view.owner_count()
            && cx.view.version() >= PROVENANCE_VERSION
            && !object.is_visible(cx.now.wall_ms)
    }

    /// Returns how long a pre-read of every owner waits for those that its quorum does not need.
    pub(in crate::node::coordinator) fn last_owner_wait_us(&self, hedge_us: u64) -> u64 {
        if self.request.fresh { hedge_us.max(LAST_OWNER_WAIT_US) } else { hedge_us }
    }

    /// Returns true if the pre-read of a `DEL` may have missed an acknowledged string.
    pub(super) fn may_miss_string(&self, cx: &RequestContext) -> bool {
        let heard = self.receipt.owners();
        let misses_owner = heard < cx.view.owner_count();
        let may_miss = match self.is_weak_deletion(cx, heard) {
            true => misses_owner || cx.view.stand_ins(self.partition).next().is_some(),
            false => misses_owner && cx.view.version() >= PROVENANCE_VERSION,
        };
        may_miss && cx.options.planted != InjectedBug::WeakDeletesLeaveNothing
    }
}

impl Coordinator {
    /// Returns the rows that accompany the tombstone of a `DEL` that may have missed a write. `object` holds the stored rows.
    pub(super) fn beside_tombstone(
        &self,
        cx: &RequestContext,
        running: &InFlightRequest,
        object: &Object,
    ) -> Vec<Effect> {
        let mut effects = Vec::new();
        if cx.view.version() < PROVENANCE_VERSION {
            return effects;
        }
        let may_miss_increment = running.is_weak_deletion(cx, running.receipt.owners())
            || !cx.view.owners(running.partition).all(|owner| self.hears(cx, owner));
        if may_miss_increment && cx.view.is_owner(running.partition, cx.options.me) {
            effects.extend(expiry_of_number(object, cx.replica.incarnation));
        }
        // Because of its tombstone, a `DEL` that finds its work done does not replicate the rows that it has read.
        let may_differ = running.confirmed.is_some() || !running.receipt.disagreed.is_empty();
        if may_differ && !object.is_visible(cx.now.wall_ms) {
            effects.extend(object.rows.iter().filter_map(|(path, row)| earlier_reset(path, row)));
        }
        effects
    }
}

/// Returns an expiry row for the TTL that a number stores itself. The tombstone would otherwise erase the only record of when
/// the number's unseen increments expire. Every change of that TTL has a later timestamp than this row.
fn expiry_of_number(object: &Object, incarnation: Incarnation) -> Option<Effect> {
    let Some((_, Row::Register(value))) = object.of(Component::Register).next() else { return None };
    let put = Put::Deadline { stamp: Stamp { hlc: Hlc(1), incarnation }, at_ms: Some(value.deadline_ms?) };
    Decimal::parse(value.payload.as_ref()?)?;
    let is_only_record = value.life != Generation(0) && object.expiry(value.life).is_none();
    is_only_record.then(|| Effect { path: Path::deadline(value.life), removes: Vec::new(), put: Some(put) })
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

/// Returns true if the key's policy lets fewer than a majority of the owners acknowledge a write.
fn allows_minority_writes(view: &View, key: &Key) -> bool {
    let Some(Rule::Levels(chosen)) = view.policy_of(key).map(|policy| policy.rule) else { return false };
    let replicas = view.layout.replicas;
    let is_minority = |level: Level| level == Level::LocalQuorum || level.needed(replicas) <= replicas / 2;
    chosen.write.is_some_and(is_minority) || !matches!(chosen.fallback, Choice::Open | Choice::Off)
}
