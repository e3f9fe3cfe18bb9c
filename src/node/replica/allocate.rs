//! Building deltas: allocating dots and timestamps for the writes that this node coordinates.

use super::cache::recent_ops::Known;
use super::{Overlay, Replica};
use crate::data::clock::{Hlc, Now, Stamp};
use crate::data::id::{Dot, Incarnation, OpId, Partition, mix64};
use crate::data::mutation::{Delta, Mutation};
use crate::data::op::Key;
use crate::node::injected_bugs::InjectedBug;
use crate::storage::StoreError;

/// Allocates dots and supplies the timestamp while a write planner builds the mutations of one delta.
pub struct DotAllocator {
    pub incarnation: Incarnation,
    pub stamp: Stamp,
    next: u64,
}

impl DotAllocator {
    /// Returns the next dot without allocating it.
    pub(crate) fn peek(&self) -> Dot {
        Dot { incarnation: self.incarnation, counter: self.next }
    }

    /// Allocates the next dot.
    pub fn dot(&mut self) -> Dot {
        let dot = self.peek();
        self.next += 1;
        dot
    }

    /// Generates an operation ID for a request that has none. It is derived from the next dot, which makes it unique.
    pub fn op_id(&self, wall_ms: u64) -> OpId {
        let mut random = [0; 10];
        random[..8].copy_from_slice(&mix64(self.incarnation.0 ^ self.next.rotate_left(32)).to_be_bytes());
        random[8..].copy_from_slice(&(self.next as u16).to_be_bytes());
        OpId::new(wall_ms, random)
    }
}

impl Replica {
    /// Builds a delta and applies it locally. `plan` creates the mutations; the delta's timestamp is later than
    /// `above`. `remember` is true if replicas must store the operation ID on disk.
    #[allow(clippy::too_many_arguments)]
    pub fn build_and_apply(
        &mut self,
        overlay: &mut Overlay,
        now: Now,
        key: &Key,
        op_id: Option<OpId>,
        remember: bool,
        above: Hlc,
        plan: impl FnOnce(&mut DotAllocator) -> Vec<Mutation>,
    ) -> Result<Delta, StoreError> {
        let delta = self.build_delta(overlay, now, key, op_id, remember, above, plan)?;
        self.apply_delta(overlay, now, &delta, true)?;
        Ok(delta)
    }

    /// Builds a delta without applying it; a fallback node stores such a delta as a hint. `plan` creates the mutations,
    /// and the delta's timestamp is later than `above`. `remember` is true if replicas must store the operation ID on
    /// disk.
    #[allow(clippy::too_many_arguments)]
    pub fn build_delta(
        &mut self,
        overlay: &mut Overlay,
        now: Now,
        key: &Key,
        op_id: Option<OpId>,
        remember: bool,
        above: Hlc,
        plan: impl FnOnce(&mut DotAllocator) -> Vec<Mutation>,
    ) -> Result<Delta, StoreError> {
        self.build_delta_at(overlay, now, None, key, op_id, remember, above, plan)
    }

    /// Like [`Replica::build_delta`], but uses `given` as the timestamp if it is later than both `above` and this
    /// node's promise to garbage collection (a time below which it creates no writes). Otherwise takes a new timestamp.
    /// `given` must come from this replica's clock and must not have been used for another write.
    #[allow(clippy::too_many_arguments)]
    pub fn build_delta_at(
        &mut self,
        overlay: &mut Overlay,
        now: Now,
        given: Option<Hlc>,
        key: &Key,
        op_id: Option<OpId>,
        remember: bool,
        above: Hlc,
        plan: impl FnOnce(&mut DotAllocator) -> Vec<Mutation>,
    ) -> Result<Delta, StoreError> {
        let partition = self.partition_of(key);
        let incarnation = self.incarnation;
        let forgets = self.planted == InjectedBug::PromiseForgotten;
        let state = self.state(overlay, partition)?;
        let next = state.seen.greatest(incarnation).max(state.spent) + 1;
        let promised = if forgets { Hlc(0) } else { state.promised };
        let mut above = above.max(promised);
        // The clock does not follow a bound that is far ahead of it, so two writes with the same bound would get the
        // same timestamp. Exceeding the partition's newest timestamp keeps them distinct.
        let newest = state.newest;
        if above >= self.clock.next(now) {
            above = above.max(newest);
        }
        let hlc = given.filter(|given| *given > above).unwrap_or_else(|| self.clock.tick(now, above));
        let mut mint = DotAllocator { incarnation, stamp: Stamp { hlc, incarnation }, next };
        let mutations = plan(&mut mint);
        Ok(Delta { key: key.clone(), op_id, remember, made: hlc, basis: None, mutations })
    }

    /// Marks the dots of a delta built by a fallback node as used, so that they are never allocated again. The delta is
    /// stored only as a hint, so its dots do not enter the causal context.
    pub fn reserve_dots(&mut self, overlay: &mut Overlay, now: Now, delta: &Delta) -> Result<(), StoreError> {
        let partition = self.partition_of(&delta.key);
        self.state(overlay, partition)?;
        for mutation in &delta.mutations {
            let state = self.partitions[partition.0 as usize].as_deref_mut().expect("loaded above");
            state.spent = state.spent.max(mutation.dot.counter);
            state.newest = state.newest.max(delta.made);
            if let Some(op_id) = delta.op_id {
                let known = Known { dot: mutation.dot, tally: mutation.adds_to_a_tally() };
                self.recent.record(op_id, partition, known, now.mono_us);
            }
        }
        let state = self.partitions[partition.0 as usize].as_deref_mut().expect("loaded above");
        state.checkpoint_due = true;
        self.due.insert(partition);
        Ok(())
    }

    /// Switches to a new incarnation, which has allocated no dots yet.
    pub fn reincarnate(&mut self, incarnation: Incarnation) {
        self.incarnation = incarnation;
        self.began_ms = None;
        self.voids_run = true;
        for state in self.partitions.iter_mut().flatten() {
            state.spent = 0;
        }
    }

    /// Returns true if the local copy of the partition holds every mutation that this incarnation created for it. Some
    /// may be missing if this node coordinated writes as a fallback node (stored only as hints) or discarded its copy.
    pub fn holds_its_own(&mut self, overlay: &Overlay, partition: Partition) -> Result<bool, StoreError> {
        let me = self.incarnation;
        let state = self.state(overlay, partition)?;
        Ok(state.seen.upto(me) >= state.spent)
    }
}
