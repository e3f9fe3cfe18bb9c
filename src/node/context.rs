//! The state of a shard that its background mechanisms borrow.

use super::effects::Effects;
use super::fence::Fences;
use super::health::Health;
use super::hints::Hints;
use super::io::{ShardOptions, Stats};
use super::replica::{Overlay, Replica};
use super::serial::Serial;
use crate::data::clock::Now;
use crate::data::id::Partition;
use crate::ring::record::Phase;
use crate::ring::view::View;
use crate::wire::message::Ticket;

/// The bit that is set in the tickets (message IDs) that a shard itself issues, and clear in its coordinator's.
pub(super) const SHARD_TICKET: Ticket = 1 << 47;

/// What repair, handoff, garbage collection, scrubs and layout changes may use while they handle one input or step.
pub(super) struct ShardContext<'a, 'b> {
    pub now: Now,
    pub view: &'a View,
    pub options: &'a ShardOptions,
    pub replica: &'a mut Replica,
    pub hints: &'a mut Hints,
    pub fences: &'a mut Fences,
    pub serial: &'a Serial,
    pub health: &'a Health,
    /// False while this node's disk is nearly full.
    pub has_room: bool,
    pub tickets: &'a mut Tickets,
    pub overlay: &'a mut Overlay<'b>,
    pub out: &'a mut Effects,
    pub stats: &'a mut Stats,
    pub alarms: &'a mut Vec<String>,
}

impl ShardContext<'_, '_> {
    /// Returns true if this owner must keep bootstrapping until it has copied the other owners' serial votes. After a
    /// lost disk, one of those may be the only copy of an acknowledged write. A new owner is exempt, because the layout
    /// change waits for its vote.
    pub fn bootstrap_awaits_vote(&self, partition: Partition) -> bool {
        self.serial.lacks_vote(partition)
            && self.view.is_owner(partition, self.options.me)
            && self.replica.loaded(partition).is_some_and(|state| state.novice)
    }

    /// Returns true if this node must get rid of its old copies, and of its hints for the circles that it has left: in the
    /// last phase of a layout change, and before it returns from an absence.
    pub fn is_handing_over(&self) -> bool {
        match self.view.phase() {
            Some(Phase::Release) => true,
            Some(Phase::Switch | Phase::Drain) => false,
            _ => self.view.is_absent(self.options.me),
        }
    }

    /// Returns true if this node is leaving the cluster, or is outside the partition's circle.
    pub fn has_left_circle(&self, partition: Partition) -> bool {
        self.view.layout.member(self.options.me).is_none() || self.view.is_outside_circle(partition, self.options.me)
    }

    /// Returns true if this node still stores data of a partition that it does not own, not even as an old or new owner
    /// in a layout change.
    pub fn has_old_copy(&self, partition: Partition) -> bool {
        !self.view.is_holder(partition, self.options.me)
            && self.replica.loaded(partition).is_some_and(|state| state.unsure || !state.seen.is_empty())
    }
}

/// The IDs of the messages to which the shard itself, and not its coordinator, expects a reply.
pub(super) struct Tickets(Ticket);

impl Tickets {
    pub fn starting_at(first: Ticket) -> Self {
        Self(first | SHARD_TICKET)
    }

    pub fn issue(&mut self) -> Ticket {
        self.0 += 1;
        self.0 - 1
    }
}
