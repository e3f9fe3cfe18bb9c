//! The shard state that serial commands work on.

use super::voter::LOYALTY_US;
use crate::data::clock::Now;
use crate::data::context::Context;
use crate::data::id::{Incarnation, NodeId, Partition};
use crate::data::mutation::Delta;
use crate::data::op::RequestError;
use crate::node::anti_entropy::AntiEntropy;
use crate::node::effects::Effects;
use crate::node::fence::Fences;
use crate::node::health::Health;
use crate::node::injected_bugs::InjectedBug;
use crate::node::io::{ShardOptions, Stats};
use crate::node::replica::{Overlay, Replica};
use crate::ring::view::View;
use crate::storage::StoreError;
use crate::wire::levels::LevelBody;
use crate::wire::serial::SerialBody;

/// The shard state that [`Serial`](super::Serial) borrows while it handles one input.
pub(crate) struct SerialContext<'a, 'b> {
    pub now: Now,
    pub view: &'a View,
    pub options: &'a ShardOptions,
    pub replica: &'a mut Replica,
    pub exchange: &'a mut AntiEntropy,
    pub fences: &'a Fences,
    pub health: &'a mut Health,
    pub overlay: &'a mut Overlay<'b>,
    pub out: &'a mut Effects,
    pub stats: &'a mut Stats,
    pub has_queued_pulls: bool,
}

impl SerialContext<'_, '_> {
    pub(super) fn send(&mut self, to: NodeId, partition: Partition, body: SerialBody) {
        self.out.send_level(to, partition, LevelBody::Serial(body));
    }

    pub(super) fn has_bug(&self, bug: InjectedBug) -> bool {
        self.options.planted == bug
    }

    /// Returns true from the start of a backup until this node has created its checkpoint.
    pub(super) fn awaits_checkpoint(&self) -> bool {
        self.exchange.backup_lease.is_held(self.now.mono_us)
    }

    pub(super) fn seen(&mut self, partition: Partition) -> Result<&Context, StoreError> {
        Ok(&self.replica.state(self.overlay, partition)?.seen)
    }

    /// Returns the position up to which the replica has all serial writes.
    pub(super) fn applied(&mut self, partition: Partition) -> Result<u64, StoreError> {
        Ok(self.seen(partition)?.upto(Incarnation::SERIAL))
    }

    /// Returns true if commands may run on the replica. An unfinished full sync leaves rows outside the causal context,
    /// and during the replay after a snapshot the rows lack writes that an earlier round has checked for.
    pub(super) fn is_readable(&mut self, partition: Partition) -> Result<bool, StoreError> {
        Ok(!self.replica.is_replaying(partition) && !self.replica.state(self.overlay, partition)?.unsure)
    }

    /// Applies a chosen write, even if its timestamp is too far ahead for the clock to follow.
    pub(super) fn apply_chosen(&mut self, delta: &Delta) -> Result<(), StoreError> {
        let _ = self.replica.clock.observe(self.now, delta.made, self.options.clock_ahead_max_ms);
        self.replica.apply_chosen(self.overlay, self.now, delta)
    }

    /// Tells anti-entropy of a causal context that has just arrived, if it has dots that this replica lacks.
    pub(super) fn note_context(
        &mut self,
        of: NodeId,
        partition: Partition,
        theirs: &Context,
    ) -> Result<(), StoreError> {
        let mine = &self.replica.state(self.overlay, partition)?.seen;
        if !mine.covers(theirs) {
            self.exchange.take_report(of, partition, theirs.clone(), mine);
        }
        Ok(())
    }

    /// Fetches a peer's writes without waiting for the next anti-entropy round.
    pub(super) fn pull(&mut self, from: NodeId, partition: Partition) {
        self.exchange.queue_pull(partition, from);
        self.has_queued_pulls = true;
    }

    pub(super) fn is_up(&self, node: NodeId) -> bool {
        node == self.options.me || self.view.is_up(node)
    }

    pub(super) fn responds(&self, node: NodeId) -> bool {
        self.is_up(node) && !self.health.is_unresponsive(node)
    }

    /// Returns false only if the peer is down, or has been silent for longer than any voter stays loyal. A shorter silence
    /// is a reason to route around a peer, but not to fail a command.
    pub(super) fn may_respond(&self, node: NodeId) -> bool {
        self.is_up(node) && !self.health.is_silent_for(node, self.now.mono_us, LOYALTY_US)
    }

    /// Returns true if `node` yields, and a responsive owner does not.
    pub(super) fn steps_aside(&self, partition: Partition, node: NodeId) -> bool {
        self.view.yields(node) && self.view.owners(partition).any(|it| !self.view.yields(it) && self.responds(it))
    }

    /// Returns the partition's other voters, without those whose data is no longer part of the cluster.
    pub(super) fn other_voters(&self, partition: Partition) -> Vec<NodeId> {
        let counts = |node: NodeId| self.view.is_active(node) && !self.fences.is_fenced(self.view, node);
        self.view.write_owners(partition).filter(|node| *node != self.options.me && counts(*node)).collect()
    }

    /// Returns true if `counts` holds for a majority of the owners and, in the middle of a layout change, also for a
    /// majority of the owners in the other layout.
    pub(super) fn is_majority(&self, partition: Partition, counts: impl Fn(NodeId) -> bool) -> bool {
        let others = self.view.co_owners(partition);
        let is_joint = self.view.counts_co_owners() && !self.has_bug(InjectedBug::OneMajorityInMove);
        self.view.owners(partition).filter(|node| counts(*node)).count() >= usize::from(self.majority())
            && (!is_joint || others.iter().filter(|node| counts(**node)).count() > others.len() / 2)
    }

    /// Returns the size up to which several deltas fit in one message, with room for their encoding.
    pub(super) fn proposal_bytes_max(&self) -> usize {
        self.options.message_bytes_max / 3 * 2
    }

    pub(super) fn majority(&self) -> u8 {
        (self.view.owner_count() / 2 + 1) as u8
    }

    /// Returns the error for a command that found no majority. `obstacle` gives the reason why a voter did not count.
    pub(super) fn no_majority(
        &self,
        partition: Partition,
        obstacle: impl Fn(NodeId) -> Option<&'static str>,
    ) -> RequestError {
        let voters = self.view.write_owners(partition);
        let reachable = voters.clone().filter(|node| obstacle(*node).is_none()).count() as u8;
        let describe = |node| Some(format!("{} ({})", self.view.name_of(node), obstacle(node)?));
        match voters.filter_map(describe).collect::<Vec<_>>() {
            missing if missing.is_empty() => missed("a leader for serial commands"),
            missing => RequestError::Unavailable { needed: self.majority(), reachable, missing },
        }
    }
}

/// Returns the error for a command whose deadline passed while it waited for `what`.
pub(super) fn missed(what: &str) -> RequestError {
    RequestError::Timeout { needed: 0, got: 0, missing: vec![what.into()], mutation: false }
}
