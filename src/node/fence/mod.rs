//! Fencing: excludes a member that has been down too long, so that garbage collection can proceed without it.
//!
//! A down member blocks garbage collection (`node::gc_watermark`), because it may hold hints or writes that no other
//! node has. After the maximum downtime (the `horizon` setting) it is fenced: its data no longer belongs to the cluster
//! and its messages are refused. A fence names the member's store ID, so the member is accepted again exactly when its
//! data directory has been wiped.
//!
//! Fencing must not lose an acknowledged write, so the number of fenced members is limited:
//!
//! - The fenced members never add up to a quorum, or to a quorum within one zone, even if they own no partition in
//!   common. Cut off together, an owner and a fallback node may have acknowledged a write that no other node has.
//! - The remaining owners must still form a quorum. Otherwise a write acknowledged by two nodes could be left on one
//!   disk.
//!
//! The cluster record counts the downtime, and fences a member once every other member consents (`node::control`). This
//! module decides whether a shard consents, and keeps the fences. A GC round excludes a member only if every other member
//! durably fenced it before promising a watermark, so the round covers all writes received from that member until then.
//!
//! ```text
//! Meta  'f' node u64 | store u64             -> (empty) this store is fenced
//! Meta  'm' node u64                         -> store u64: the member's last known store ID
//! Meta  'a' node u64 | other u64 | lane u16  -> (empty) `other` was fenced or wiped, and this lane
//!                                               has not caught up with `node` since
//! ```

use std::collections::{BTreeMap, BTreeSet};

use crate::data::collect::CollectTree;
use crate::data::id::{NodeId, StoreId};
use crate::ring::view::View;
use crate::storage::{Batch, Space, Storage, StoreError};
use crate::wire::message::Fence;

use super::replica::{Overlay, upper_bound};

const TAG: u8 = b'f';
const STORE_TAG: u8 = b'm';
const AWAY_TAG: u8 = b'a';

/// The downtime of a member that is down, and whether it is fenced: excluded from the cluster until its disk is wiped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Absence {
    /// Microseconds since the member was last seen up. Time before this process started counts as far as the cluster has
    /// recorded it.
    pub for_us: u64,
    /// Microseconds until the member is due to be fenced (excluded for being down too long). `None` if it is already
    /// fenced or is not expected to be.
    pub left_us: Option<u64>,
    pub fenced: bool,
}

/// One shard's record of fenced members (those excluded for being down too long, until their disk is wiped), and of the
/// facts needed to decide whether another may be fenced.
#[derive(Default)]
pub struct Fences {
    fenced: BTreeMap<NodeId, BTreeSet<StoreId>>,
    /// Each member's last known store ID. It is persisted, because after a restart a down member cannot announce it.
    stores: BTreeMap<NodeId, StoreId>,
    absent_since_us: BTreeMap<NodeId, u64>,
    /// Each downtime in the cluster record, with the monotonic time at which this shard learned of it.
    recorded: BTreeMap<NodeId, (u64, u64)>,
    /// Members that this process has seen up. This node may share writes with such a member that no other node has. It
    /// therefore agrees to fence (exclude) the member only after the full maximum downtime by its own clock, even if
    /// the node that proposes the fence lost contact much earlier.
    seen_up: BTreeSet<NodeId>,
    /// For each member M, the other members that were fenced (excluded for being down too long) or wiped since this
    /// node last caught up with M. M may now hold the only copy of writes that it acknowledged together with them. The
    /// `u16` is the index of the shard that recorded the entry, because each shard catches up only on its own
    /// partitions.
    lost_since_sync: BTreeMap<NodeId, BTreeSet<(NodeId, u16)>>,
    lane: u16,
    lanes: u16,
    /// Maximum downtime in microseconds before a member is fenced (excluded until its disk is wiped). 0 disables
    /// fencing.
    horizon_us: u64,
}

impl Fences {
    /// Loads the persisted fencing state for shard number `lane` of `lanes`. `horizon_us` is the downtime after which a
    /// member is fenced (excluded until its disk is wiped); 0 disables fencing.
    pub fn load(overlay: &Overlay, horizon_us: u64, lane: u16, lanes: u16) -> Result<Self, StoreError> {
        let mut fences = Self { horizon_us, lane, lanes: lanes.max(1), ..Self::default() };
        overlay.scan(Space::Meta, &[TAG], &upper_bound(&[TAG]), &mut |key, _| {
            if let (Some(node), Some(store)) = (number_at(key, 1), number_at(key, 9)) {
                fences.fenced.entry(NodeId(node)).or_default().insert(StoreId(store));
            }
            true
        })?;
        overlay.scan(Space::Meta, &[STORE_TAG], &upper_bound(&[STORE_TAG]), &mut |key, value| {
            if let (Some(node), Some(store)) = (number_at(key, 1), number_at(value, 0)) {
                fences.stores.insert(NodeId(node), StoreId(store));
            }
            true
        })?;
        overlay.scan(Space::Meta, &[AWAY_TAG], &upper_bound(&[AWAY_TAG]), &mut |key, _| {
            // Load the records of all lanes, because the number of lanes may have changed since they were written.
            if let (Some(away), Some(other), Some(lane)) = (number_at(key, 1), number_at(key, 9), key.last_chunk()) {
                let since = fences.lost_since_sync.entry(NodeId(away)).or_default();
                since.insert((NodeId(other), u16::from_be_bytes(*lane)));
            }
            true
        })?;
        Ok(fences)
    }

    /// Stores every lane's records under this lane's number too, because a start may have moved their partitions here.
    pub(crate) fn share_records(&mut self, overlay: &mut Overlay) {
        for (away, since) in self.lost_since_sync.clone() {
            since.into_iter().for_each(|(gone, _)| self.gone_since(overlay, [away].into_iter(), gone));
        }
    }

    /// Returns true if some member was fenced or wiped and this node has not caught up with all remaining members
    /// since.
    pub fn waits(&self) -> bool {
        !self.lost_since_sync.is_empty()
    }

    /// Persists the peers' changed store IDs, and clears the mark "may hold the only copy of a write" from each peer
    /// that this node has caught up with. `is_level` returns true if this node has applied everything that a member
    /// reported since it last came up.
    ///
    /// Returns true if a member was newly found to be wiped. The caller must then get fresh causal contexts from all
    /// peers, because older ones may omit writes that a peer shared only with the wiped member.
    pub fn learn(&mut self, overlay: &mut Overlay, view: &View, me: NodeId, is_level: impl Fn(NodeId) -> bool) -> bool {
        let was_wiped = |node: NodeId| {
            let announced = Some(view.store_of(node)).filter(|store| *store != StoreId::default());
            announced.is_some_and(|store| self.stores.get(&node).is_some_and(|held| *held != store))
        };
        // Also clear the records of a member that has itself been wiped, even if this node missed its return.
        let back = |node: &NodeId| view.is_up(*node) && is_level(*node) || was_wiped(*node);
        let back: Vec<NodeId> = view.peers_of(me).map(|member| member.id).filter(back).collect();
        for node in back {
            for (other, lane) in self.lost_since_sync.remove(&node).into_iter().flatten() {
                if lane % self.lanes == self.lane {
                    overlay.delete(Space::Meta, away_key(node, other, lane));
                }
            }
        }
        let mut any_wiped = false;
        for member in view.peers_of(me) {
            let store = view.store_of(member.id);
            if store == StoreId::default() {
                continue;
            }
            let held = self.stores.insert(member.id, store);
            if held != Some(store) {
                let key = [&[STORE_TAG][..], &member.id.0.to_be_bytes()].concat();
                overlay.put(Space::Meta, key, store.0.to_be_bytes().to_vec());
            }
            // The loss of a fenced store was already recorded when it was fenced.
            if held.is_some_and(|held| held != store && !self.has_fenced(member.id, held)) {
                // Include live members: they may go down before this node has copied their writes.
                self.gone_since(overlay, view.peers_of(me).map(|other| other.id), member.id);
                any_wiped = true;
            }
        }
        any_wiped
    }

    /// Records that member `gone` was fenced or wiped, so each of `others` may hold the only copy of writes that it
    /// acknowledged together with `gone`.
    pub fn gone_since(&mut self, overlay: &mut Overlay, others: impl Iterator<Item = NodeId>, gone: NodeId) {
        for other in others.filter(|other| *other != gone) {
            if self.lost_since_sync.entry(other).or_default().insert((gone, self.lane)) {
                overlay.put(Space::Meta, away_key(other, gone, self.lane), Vec::new());
            }
        }
    }

    /// Returns a member's store ID from the view or else the last persisted one, or the default ID if it is unknown.
    pub(super) fn store_of(&self, view: &View, node: NodeId) -> StoreId {
        let announced = Some(view.store_of(node)).filter(|store| *store != StoreId::default());
        announced.or_else(|| self.stores.get(&node).copied()).unwrap_or_default()
    }

    /// Stops waiting to catch up with nodes that are no longer members, and deletes the stored records of that wait.
    /// Their writes were handed over, or given up by an eviction.
    pub(crate) fn forget_former_members(&mut self, overlay: &mut Overlay, view: &View) {
        let former: Vec<NodeId> =
            self.lost_since_sync.keys().copied().filter(|node| view.member(*node).is_none()).collect();
        for node in former {
            for (other, lane) in self.lost_since_sync.remove(&node).into_iter().flatten() {
                overlay.delete(Space::Meta, away_key(node, other, lane));
            }
        }
    }

    /// Updates each peer's downtime from a new cluster view.
    pub fn observe(&mut self, view: &View, me: NodeId, now_us: u64) {
        self.absent_since_us.retain(|node, _| view.member(*node).is_some());
        let downtimes = &view.attendance().downtimes;
        self.recorded.retain(|node, (downtime_us, _)| downtimes.get(node) == Some(downtime_us));
        for (node, downtime_us) in downtimes {
            self.recorded.entry(*node).or_insert((*downtime_us, now_us));
        }
        for member in view.peers_of(me) {
            let store = view.store_of(member.id);
            let was_here =
                store != StoreId::default() && self.stores.get(&member.id).is_some_and(|held| *held != store);
            if view.is_up(member.id) {
                self.seen_up.insert(member.id);
                self.absent_since_us.remove(&member.id);
            } else if was_here {
                // The member rejoined with an empty disk and went down again without this node seeing it up.
                self.absent_since_us.insert(member.id, now_us);
            } else {
                self.absent_since_us.entry(member.id).or_insert(now_us);
            }
        }
    }

    /// Returns true if messages from this member must be refused: its current store is fenced, or its current store is
    /// unknown and an earlier one was fenced.
    pub fn refuses(&self, view: &View, node: NodeId) -> bool {
        self.is_store_fenced(node, view.store_of(node))
    }

    /// Returns true if the member is excluded from the cluster: evicted (declared dead by an operator), or its last
    /// known store is fenced for being down too long.
    pub fn is_fenced(&self, view: &View, node: NodeId) -> bool {
        view.is_evicted(node) || self.is_store_fenced(node, self.store_of(view, node))
    }

    fn is_store_fenced(&self, node: NodeId, store: StoreId) -> bool {
        self.fenced.get(&node).is_some_and(|stores| store == StoreId::default() || stores.contains(&store))
    }

    /// Returns true if this particular store of the member was ever fenced.
    pub fn has_fenced(&self, node: NodeId, store: StoreId) -> bool {
        self.fenced.get(&node).is_some_and(|stores| stores.contains(&store))
    }

    /// Returns the down members that are fenced. A garbage-collection round proceeds without them.
    pub fn without(&self, view: &View, me: NodeId) -> Vec<Fence> {
        let down = view.peers_of(me).map(|member| member.id).filter(|node| !view.is_up(*node));
        down.filter_map(|node| self.fence_of(view, node)).collect()
    }

    /// Returns the fence that excludes a member, if there is one.
    fn fence_of(&self, view: &View, node: NodeId) -> Option<Fence> {
        let known = Some(self.store_of(view, node)).filter(|store| *store != StoreId::default());
        let store = known.or_else(|| self.fenced.get(&node)?.last().copied()).unwrap_or_default();
        self.is_fenced(view, node).then_some(Fence { node, store })
    }

    /// Returns the down members that are fenced, and those that the cluster record may fence as far as this shard is concerned.
    /// `settle_us` is as in [`Self::may_be_fenced`].
    pub(crate) fn consents(
        &self,
        overlay: &Overlay,
        (view, me): (&View, NodeId),
        now_us: u64,
        settle_us: u64,
    ) -> Result<Vec<Fence>, StoreError> {
        let may_fence = self.horizon_us > 0 && view.up_members().count() * 2 > view.layout.members.len();
        let mut consents = Vec::new();
        for node in view.peers_of(me).map(|member| member.id).filter(|node| !view.is_up(*node)) {
            let known = Fence { node, store: self.store_of(view, node) };
            let is_due = self.recorded.get(&node).is_some_and(|(downtime_us, _)| *downtime_us >= self.horizon_us);
            if let Some(fence) = self.fence_of(view, node) {
                consents.push(fence);
            } else if may_fence
                && is_due
                && known.store != StoreId::default()
                && self.may_be_fenced(overlay, view, known, now_us, settle_us)?
            {
                consents.push(known);
            }
        }
        Ok(consents)
    }

    /// Returns true if this member can be fenced (excluded until its disk is wiped) without losing acknowledged writes.
    ///
    /// Only a limited number of members may be fenced. Those already fenced or wiped use up that limit first, then the
    /// down members in layout order; `node` must fit within it. A fence applies to the whole node, so the records of
    /// all of this node's shards are considered.
    fn is_safe_to_fence(&self, overlay: &Overlay, view: &View, node: NodeId) -> Result<bool, StoreError> {
        if self.is_fenced(view, node) {
            return Ok(true);
        }
        let members = || view.layout.members.iter().map(|member| member.id);
        let mut gone = BTreeSet::new();
        for member in members() {
            let store = self.store_of(view, member);
            if self.is_fenced(view, member) || Self::is_written(overlay, Fence { node: member, store })? {
                gone.insert(member);
            }
        }
        gone.extend(self.lost_since_sync.get(&node).into_iter().flatten().map(|(other, _)| *other));
        let of_any_lane = [&[AWAY_TAG][..], &node.0.to_be_bytes()].concat();
        overlay.scan(Space::Meta, &of_any_lane, &upper_bound(&of_any_lane), &mut |key, _| {
            gone.extend(number_at(key, 9).map(NodeId));
            true
        })?;
        let limit = Self::fenced_max(view);
        for next in members().filter(|member| !view.is_up(*member)) {
            if gone.len() < limit {
                gone.insert(next);
            }
        }
        Ok(gone.contains(&node))
    }

    /// Returns the maximum number of members that may be fenced at the same time.
    fn fenced_max(view: &View) -> usize {
        // With several zones, a quorum within one zone can be as small as two nodes.
        let limit = if view.zone_names().len() > 1 { 1 } else { usize::MAX };
        (view.owner_count().saturating_sub(1) / 2).min(limit)
    }

    /// Returns true if the member in `fence` is already fenced (excluded), or has been down long enough from this
    /// node's view to be fenced: `settle_us` if this process has never seen it up, otherwise the maximum downtime.
    ///
    /// `fence` names the member's last known store. A fence on an earlier store does not count, because the member may have
    /// rejoined empty and accepted new writes.
    fn is_down_long_enough(&self, view: &View, fence: Fence, now_us: u64, settle_us: u64) -> bool {
        let least_us = if self.seen_up.contains(&fence.node) { settle_us.max(self.horizon_us) } else { settle_us };
        self.has_fenced(fence.node, fence.store)
            || !view.is_up(fence.node) && self.downtime_us(fence.node, now_us) >= least_us
    }

    /// Returns true if this node would agree to exclude the down member in `fence`. The member must have been down
    /// for at least `settle_us`, so that none of its messages is still in flight. Every member can veto a fence in this way.
    fn may_be_fenced(
        &self,
        overlay: &Overlay,
        view: &View,
        fence: Fence,
        now_us: u64,
        settle_us: u64,
    ) -> Result<bool, StoreError> {
        Ok(self.is_down_long_enough(view, fence, now_us, settle_us)
            && self.is_safe_to_fence(overlay, view, fence.node)?)
    }

    /// Returns true if any shard of this node has persisted this fence.
    pub fn is_written(overlay: &Overlay, fence: Fence) -> Result<bool, StoreError> {
        Ok(overlay.get(Space::Meta, &fence_key(fence))?.is_some())
    }

    /// Records a fence without checking whether it is justified. Returns true if the fence is new to this shard.
    pub fn adopt(&mut self, overlay: &mut Overlay, fence: Fence) -> bool {
        let is_new = self.fenced.entry(fence.node).or_default().insert(fence.store);
        if is_new {
            overlay.put(Space::Meta, fence_key(fence), Vec::new());
            let others: Vec<NodeId> = self.absent_since_us.keys().copied().collect();
            self.gone_since(overlay, others.into_iter(), fence.node);
        }
        is_new
    }

    /// Returns every fenced store.
    pub fn all(&self) -> Vec<Fence> {
        self.fenced.iter().flat_map(|(&node, stores)| stores.iter().map(move |&store| Fence { node, store })).collect()
    }

    /// Returns the downtime and fencing state of each peer that is down or fenced.
    pub fn absences<'a>(
        &'a self,
        view: &'a View,
        me: NodeId,
        now_us: u64,
    ) -> impl Iterator<Item = (NodeId, Absence)> + 'a {
        view.peers_of(me).map(|member| member.id).filter_map(move |node| {
            let fenced = self.is_fenced(view, node);
            let away = self.absent_since_us.contains_key(&node);
            let own_us = self.downtime_us(node, now_us);
            let recorded = self
                .recorded
                .get(&node)
                .map(|(downtime_us, at_us)| downtime_us + own_us.min(now_us.saturating_sub(*at_us)));
            let for_us = own_us.max(recorded.unwrap_or(0));
            let may_be = self.horizon_us > 0 && !fenced && Self::fenced_max(view) > 0;
            // A member that is still unfenced after the maximum downtime is held back by the limit on fenced members.
            let left_us =
                self.horizon_us.checked_sub(recorded.unwrap_or(own_us)).filter(|left_us| may_be && *left_us > 0);
            (fenced || away).then_some((node, Absence { for_us, left_us, fenced }))
        })
    }

    fn downtime_us(&self, node: NodeId, now_us: u64) -> u64 {
        self.absent_since_us.get(&node).map_or(0, |since_us| now_us.saturating_sub(*since_us))
    }
}

/// Reads the fenced (member, store ID) pairs from a store. For tools and tests that inspect a store.
pub fn inspect(store: &dyn Storage) -> Result<BTreeSet<(NodeId, StoreId)>, StoreError> {
    let fences = Fences::load(&Overlay::new(store), 0, 0, 1)?;
    Ok(fences.all().into_iter().map(|fence| (fence.node, fence.store)).collect_tree())
}

/// Adds to `batch` the deletion of all fencing state: fences, known store IDs and records of pending catch-ups.
pub(crate) fn delete_all(batch: &mut Batch) {
    for tag in [TAG, STORE_TAG, AWAY_TAG] {
        batch.delete_range(Space::Meta, vec![tag], upper_bound(&[tag]));
    }
}

fn fence_key(fence: Fence) -> Vec<u8> {
    [&[TAG][..], &fence.node.0.to_be_bytes(), &fence.store.0.to_be_bytes()].concat()
}

fn away_key(away: NodeId, other: NodeId, lane: u16) -> Vec<u8> {
    [&[AWAY_TAG][..], &away.0.to_be_bytes(), &other.0.to_be_bytes(), &lane.to_be_bytes()].concat()
}

fn number_at(key: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_be_bytes(key.get(at..at + 8)?.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::layout::{Layout, Member};
    use crate::ring::record::Record;
    use crate::storage::MemoryStore;

    const HORIZON_US: u64 = 1_000;
    const SETTLE_US: u64 = 100;

    fn view<const MEMBERS: usize>(up: [bool; MEMBERS]) -> View {
        view_with(3, |_| "z".into(), &up)
    }

    /// Returns a view in which member `n` is in `zone(n)`, has store `n + 10`, and is up if `up[n]` is true. The record
    /// has counted the maximum downtime for the other members.
    fn view_with(replicas: u8, zone: impl Fn(u64) -> String, up: &[bool]) -> View {
        let numbers = 0..up.len() as u64;
        let member = |number| Member::named(&format!("n{number}"), &zone(number), ["sim:1"; 3].map(String::from));
        let members = numbers.clone().map(member).collect();
        let layout = Layout { version: 1, parent: 0, replicas, partitions: 32, members };
        let downtimes = numbers.clone().filter(|number| !up[*number as usize]).map(|number| (node(number), HORIZON_US));
        let record = Record { epoch: 1, ..Record::first(layout) };
        let view = View::of_record(&record.with_downtimes(downtimes.collect()));
        numbers.fold(view, |view, number| view.with_store(node(number), StoreId(number + 10))).with_flags(up)
    }

    /// Begins a batch on `store` and loads the fences of a node with one lane.
    fn load(store: &MemoryStore) -> (Overlay<'_>, Fences) {
        let overlay = Overlay::new(store as &dyn Storage);
        let fences = Fences::load(&overlay, HORIZON_US, 0, 1).unwrap();
        (overlay, fences)
    }

    fn consents(fences: &Fences, overlay: &Overlay, view: &View, now_us: u64) -> Vec<Fence> {
        fences.consents(overlay, (view, node(0)), now_us, SETTLE_US).unwrap()
    }

    fn node(number: u64) -> NodeId {
        NodeId::from_name(&format!("n{number}"))
    }

    #[test]
    fn a_member_down_beyond_the_maximum_downtime_is_fenced_until_it_is_wiped() {
        let store = MemoryStore::default();
        let (mut overlay, mut fences) = load(&store);
        let away = view([true, true, false]);
        let fence = Fence { node: node(2), store: StoreId(12) };
        fences.observe(&away, node(0), 5);
        assert_eq!(consents(&fences, &overlay, &away, 5 + SETTLE_US - 1), [], "the member went down too recently");
        assert_eq!(consents(&fences, &overlay, &away, 5 + SETTLE_US), [fence]);
        assert!(!fences.is_fenced(&away, node(2)));
        assert!(fences.adopt(&mut overlay, fence) && !fences.adopt(&mut overlay, fence));
        assert_eq!(fences.without(&away, node(0)), [fence]);
        store.commit(&overlay.into_batch(), true).unwrap();
        let (_, fences) = load(&store);
        let back = view([true, true, true]);
        assert!(fences.is_fenced(&back, node(2)) && !fences.is_fenced(&back, node(1)), "the fence is persisted");
        assert!(fences.is_fenced(&back.with_store(node(2), StoreId(0)), node(2)), "its store is unknown");
        assert!(!fences.is_fenced(&back.with_store(node(2), StoreId(99)), node(2)), "the member was wiped");
    }

    #[test]
    fn a_restarted_node_continues_the_recorded_countdown() {
        let store = MemoryStore::default();
        let (overlay, mut fences) = load(&store);
        let with_downtime = |downtime_us| {
            let earlier = view([true, true, false]);
            let record = Record::first((*earlier.layout).clone()).successor();
            View::of_record(&record.with_downtimes([(node(2), downtime_us)].into())).with_liveness_of(&earlier)
        };
        let (half, whole) = (with_downtime(HORIZON_US / 2), with_downtime(HORIZON_US));
        fences.observe(&half, node(0), 0);
        let expected = Absence { for_us: HORIZON_US / 2 + 7, left_us: Some(HORIZON_US / 2 - 7), fenced: false };
        assert_eq!(fences.absences(&half, node(0), 7).collect::<Vec<_>>(), [(node(2), expected)]);
        assert_eq!(fences.consents(&overlay, (&half, node(0)), SETTLE_US, SETTLE_US).unwrap(), []);
        fences.observe(&whole, node(0), SETTLE_US);
        let fence = Fence { node: node(2), store: StoreId(12) };
        assert_eq!(fences.consents(&overlay, (&whole, node(0)), SETTLE_US, SETTLE_US).unwrap(), [fence]);
        assert_eq!(fences.without(&whole, node(0)), [], "only a record fences");
    }

    /// An old fence must not exclude a rejoined member at its next outage: it may hold the only copy of new writes.
    #[test]
    fn a_rejoined_member_gets_the_full_maximum_downtime_again() {
        let store = MemoryStore::default();
        let (mut overlay, mut fences) = load(&store);
        let before = Fence { node: node(2), store: StoreId(7) };
        assert!(fences.adopt(&mut overlay, before) && !fences.adopt(&mut overlay, before));
        fences.learn(&mut overlay, &view([true, true, true]), node(0), |_| true);
        store.commit(&overlay.into_batch(), true).unwrap();

        let (mut overlay, mut fences) = load(&store);
        let unheard = view([true, true, false]).with_store(node(2), StoreId::default());
        let early = Record { epoch: 1, ..Record::first((*unheard.layout).clone()) };
        let early =
            View::of_record(&early.with_downtimes([(node(2), HORIZON_US - 1)].into())).with_liveness_of(&unheard);
        fences.observe(&early, node(0), 0);
        assert!(fences.refuses(&early, node(2)) && !fences.is_fenced(&early, node(2)));
        assert_eq!(fences.without(&early, node(0)), []);
        assert_eq!(consents(&fences, &overlay, &early, HORIZON_US - 1), []);

        let now = Fence { node: node(2), store: StoreId(12) };
        fences.observe(&unheard, node(0), HORIZON_US);
        assert_eq!(consents(&fences, &overlay, &unheard, HORIZON_US), [now]);
        assert!(fences.adopt(&mut overlay, now) && fences.is_fenced(&unheard, node(2)));
        assert_eq!(fences.all(), [before, now]);
    }

    /// Two of three owners that are cut off together may have acknowledged writes that no other node has.
    #[test]
    fn a_quorum_of_members_is_never_fenced() {
        let store = MemoryStore::default();
        let (mut overlay, mut fences) = load(&store);
        let away = view([true, true, true, false, false]);
        fences.observe(&away, node(0), 0);
        let first = Fence { node: node(3), store: StoreId(13) };
        let second = Fence { node: node(4), store: StoreId(14) };
        assert_eq!(consents(&fences, &overlay, &away, HORIZON_US), [first]);
        assert!(!fences.may_be_fenced(&overlay, &away, second, HORIZON_US, SETTLE_US).unwrap(), "layout order decides");
        fences.adopt(&mut overlay, first);
        assert_eq!(consents(&fences, &overlay, &away, 9 * HORIZON_US), [first]);
        assert!(!fences.may_be_fenced(&overlay, &away, second, 9 * HORIZON_US, SETTLE_US).unwrap());
        // Replacing the first member with an empty one does not restore the writes that only those two held.
        let replaced = view([true, true, true, true, false]).with_store(node(3), StoreId(99));
        fences.observe(&replaced, node(0), HORIZON_US);
        fences.learn(&mut overlay, &replaced, node(0), |_| true);
        assert!(consents(&fences, &overlay, &replaced, 9 * HORIZON_US).is_empty());
        store.commit(&overlay.into_batch(), true).unwrap();
        let (mut overlay, mut fences) = load(&store);
        fences.observe(&replaced, node(0), 0);
        assert!(consents(&fences, &overlay, &replaced, 9 * HORIZON_US).is_empty(), "the record survives a restart");
        let back = view([true; 5]).with_store(node(3), StoreId(99));
        fences.observe(&back, node(0), 10 * HORIZON_US);
        fences.learn(&mut overlay, &back, node(0), |_| true);
        fences.observe(&replaced, node(0), 10 * HORIZON_US);
        assert_eq!(
            consents(&fences, &overlay, &replaced, 11 * HORIZON_US),
            [second],
            "this node has since caught up with the member"
        );
    }

    /// The down member may hold the only copy of writes that it acknowledged together with the wiped one.
    #[test]
    fn a_member_that_was_down_when_another_was_wiped_is_not_fenced() {
        let store = MemoryStore::default();
        let (mut overlay, mut fences) = load(&store);
        fences.learn(&mut overlay, &view([true; 3]), node(0), |_| true);
        let away = view([true, true, false]).with_store(node(1), StoreId(99));
        fences.observe(&away, node(0), 0);
        fences.learn(&mut overlay, &away, node(0), |_| true);
        let fence = Fence { node: node(2), store: StoreId(12) };
        assert!(consents(&fences, &overlay, &away, 9 * HORIZON_US).is_empty());
        assert!(!fences.may_be_fenced(&overlay, &away, fence, 9 * HORIZON_US, SETTLE_US).unwrap());
        // The member returns, but not for long enough for this node to catch up with it.
        let back = view([true; 3]).with_store(node(1), StoreId(99));
        fences.learn(&mut overlay, &back, node(0), |_| false);
        assert!(consents(&fences, &overlay, &away, 9 * HORIZON_US).is_empty());
        fences.learn(&mut overlay, &back, node(0), |_| true);
        assert_eq!(consents(&fences, &overlay, &away, 9 * HORIZON_US), [fence]);
    }

    /// The member is up during the wipe, but goes down before this node has copied the writes that only those two held.
    #[test]
    fn after_a_wipe_a_member_is_fenced_only_once_its_writes_are_copied() {
        let store = MemoryStore::default();
        let (mut overlay, mut fences) = load(&store);
        assert!(!fences.learn(&mut overlay, &view([true; 3]), node(0), |_| true));
        let emptied = view([true; 3]).with_store(node(1), StoreId(99));
        assert!(fences.learn(&mut overlay, &emptied, node(0), |_| true), "earlier reports are stale");
        let away = view([true, true, false]).with_store(node(1), StoreId(99));
        fences.observe(&away, node(0), 0);
        fences.learn(&mut overlay, &away, node(0), |_| true);
        assert!(consents(&fences, &overlay, &away, HORIZON_US).is_empty());
        assert!(!fences.learn(&mut overlay, &emptied, node(0), |_| true));
        let fence = Fence { node: node(2), store: StoreId(12) };
        assert_eq!(consents(&fences, &overlay, &away, HORIZON_US), [fence]);
        assert!(!fences.waits(), "a healthy cluster keeps no records");
    }

    /// One shard catching up with a member must not allow that member to be fenced while the node's other shards still
    /// lag.
    #[test]
    fn every_lane_must_catch_up_before_a_member_is_fenced() {
        let store = MemoryStore::default();
        let emptied = view([true, true, false]).with_store(node(1), StoreId(99));
        let back = view([true; 3]).with_store(node(1), StoreId(99));
        let mut lanes: Vec<Fences> = (0..2)
            .map(|lane| Fences::load(&Overlay::new(&store as &dyn Storage), HORIZON_US, lane, 2).unwrap())
            .collect();
        for (lane, fences) in lanes.iter_mut().enumerate() {
            let mut overlay = Overlay::new(&store as &dyn Storage);
            fences.learn(&mut overlay, &view([true; 3]), node(0), |_| true);
            fences.learn(&mut overlay, &emptied, node(0), |_| true);
            fences.learn(&mut overlay, &back, node(0), |_| lane == 0);
            store.commit(&overlay.into_batch(), true).unwrap();
        }
        let overlay = Overlay::new(&store as &dyn Storage);
        let fence = Fence { node: node(2), store: StoreId(12) };
        for fences in &mut lanes {
            // A fence applies to both lanes, so the record of either one blocks it, even without a restart.
            fences.observe(&emptied, node(0), 0);
            assert!(consents(fences, &overlay, &emptied, HORIZON_US).is_empty());
            assert!(!fences.may_be_fenced(&overlay, &emptied, fence, HORIZON_US, SETTLE_US).unwrap());
        }
        for (lane, lanes, is_the_last) in [(0, 2, false), (1, 2, true), (0, 1, true), (2, 3, false)] {
            let mut overlay = Overlay::new(&store as &dyn Storage);
            let mut fences = Fences::load(&overlay, HORIZON_US, lane, lanes).unwrap();
            fences.observe(&emptied, node(0), 0);
            assert!(consents(&fences, &overlay, &emptied, HORIZON_US).is_empty(), "{lane} of {lanes}");
            fences.learn(&mut overlay, &back, node(0), |_| true);
            let dispensable = consents(&fences, &overlay, &emptied, HORIZON_US);
            assert_eq!(dispensable.len(), usize::from(is_the_last), "{lane} of {lanes}");
        }
    }

    /// Two nodes of one zone never own the same partition, but one can be the fallback node in a quorum with the other.
    #[test]
    fn the_limit_also_covers_members_that_share_no_partition() {
        let store = MemoryStore::default();
        let (overlay, mut fences) = load(&store);
        let away = view_with(3, |number| format!("z{}", number / 2), &[true, true, true, true, false, false]);
        fences.observe(&away, node(0), 0);
        let gone = [node(4), node(5)];
        let mut partitions = (0..32).map(crate::data::id::Partition);
        assert!(partitions.all(|one| away.owners(one).filter(|owner| gone.contains(owner)).count() == 1));
        assert_eq!(consents(&fences, &overlay, &away, HORIZON_US).len(), 1);
    }

    /// Two of five owners that are cut off together can satisfy the local quorum of their zone.
    #[test]
    fn a_zone_quorum_is_never_fenced() {
        let store = MemoryStore::default();
        let overlay = Overlay::new(&store as &dyn Storage);
        for (zones, fenced) in [(1, 2), (2, 1)] {
            let away = view_with(5, |number| format!("z{}", number / 3 % zones), &[true, true, true, false, false]);
            let mut fences = Fences::load(&overlay, HORIZON_US, 0, 1).unwrap();
            fences.observe(&away, node(0), 0);
            assert_eq!(consents(&fences, &overlay, &away, HORIZON_US).len(), fenced);
        }
    }

    /// The other members may have lost contact long before this node did, while this node and the member kept accepting
    /// writes.
    #[test]
    fn a_node_that_saw_the_member_up_waits_the_full_maximum_downtime() {
        let store = MemoryStore::default();
        let (overlay, mut fences) = load(&store);
        fences.observe(&view([true; 3]), node(0), 0);
        let away = view([true, true, false]);
        fences.observe(&away, node(0), 5);
        let fence = Fence { node: node(2), store: StoreId(12) };
        assert_eq!(consents(&fences, &overlay, &away, 5 + HORIZON_US - 1), []);
        assert_eq!(consents(&fences, &overlay, &away, 5 + HORIZON_US), [fence]);
    }

    /// With two replicas, fencing one owner would leave acknowledged writes on the other owner's disk alone.
    #[test]
    fn the_remaining_owners_form_a_quorum() {
        let store = MemoryStore::default();
        let overlay = Overlay::new(&store as &dyn Storage);
        for (replicas, fenced) in [(1, 0), (2, 0), (3, 1), (4, 1), (5, 2)] {
            let away = view_with(replicas, |_| "z".into(), &[true, true, true, true, false, false, false]);
            let mut fences = Fences::load(&overlay, HORIZON_US, 0, 1).unwrap();
            fences.observe(&away, node(0), 0);
            assert_eq!(consents(&fences, &overlay, &away, HORIZON_US).len(), fenced, "{replicas}");
        }
    }

    #[test]
    fn a_minority_fences_no_member() {
        let store = MemoryStore::default();
        let (overlay, mut fences) = load(&store);
        let alone = view([true, false, false]);
        fences.observe(&alone, node(0), 0);
        assert!(consents(&fences, &overlay, &alone, 9 * HORIZON_US).is_empty());
        let mut never = Fences::load(&overlay, 0, 0, 1).unwrap();
        let away = view([true, true, false]);
        never.observe(&away, node(0), 0);
        assert!(consents(&never, &overlay, &away, u64::MAX).is_empty());
    }
}
