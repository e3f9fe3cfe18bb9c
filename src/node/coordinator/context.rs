//! The state that every part of the coordinator borrows while it handles one event.

use std::sync::Arc;

use super::level_counts::LevelCounts;
use super::waiting::Requests;
use super::write::light_write::LightWrites;
use super::write::provisional::ProvisionalWrites;
use crate::data::clock::{AsOf, Now};
use crate::data::id::{NodeId, Partition};
use crate::node::anti_entropy::AntiEntropy;
use crate::node::effects::Effects;
use crate::node::freshness::Freshness;
use crate::node::health::Health;
use crate::node::hints::Hints;
use crate::node::io::{ShardOptions, Stats, Traffic};
use crate::node::read_repair::RepairQueue;
use crate::node::replica::{Overlay, Replica};
use crate::ring::view::View;
use crate::storage::StoreError;
use crate::wire::message::{Body, PeerMessage, Ticket};

/// The state that a shard lends to its coordinator.
pub(crate) struct ShardState<'a, 'b> {
    pub now: Now,
    pub view: &'a Arc<View>,
    pub options: &'a ShardOptions,
    pub replica: &'a mut Replica,
    pub hints: &'a mut Hints,
    pub repairs: &'a mut RepairQueue,
    pub exchange: &'a AntiEntropy,
    pub overlay: &'a mut Overlay<'b>,
    pub out: &'a mut Effects,
    pub stats: &'a mut Stats,
}

/// The fields of [`ShardState`], and those of the coordinator that belong to no single part.
pub(crate) struct RequestContext<'a, 'b> {
    pub now: Now,
    pub view: &'a Arc<View>,
    pub options: &'a ShardOptions,
    pub replica: &'a mut Replica,
    pub hints: &'a mut Hints,
    pub repairs: &'a mut RepairQueue,
    pub exchange: &'a AntiEntropy,
    pub overlay: &'a mut Overlay<'b>,
    pub out: &'a mut Effects,
    pub stats: &'a mut Stats,
    pub(super) requests: &'a mut Requests,
    pub(super) light_writes: &'a mut LightWrites,
    pub peers: &'a mut Health,
    pub(super) provisional: &'a mut ProvisionalWrites,
    pub(super) freshness: &'a mut Freshness,
    pub(super) level_counts: &'a mut LevelCounts,
    pub(super) view_number: u64,
    pub(super) lacks_room: bool,
}

impl RequestContext<'_, '_> {
    /// Returns the reference time for deciding which values of a partition have expired.
    pub(super) fn as_of(&mut self, partition: Partition) -> Result<AsOf, StoreError> {
        self.replica.as_of(self.overlay, self.now, partition)
    }

    /// Returns a new ID with which a reply finds its request.
    pub(super) fn ticket(&mut self) -> Ticket {
        self.requests.ticket()
    }

    /// Returns true if `node` is up, and answers this node.
    pub(super) fn hears(&self, node: NodeId) -> bool {
        self.view.is_up(node) && !self.peers.is_unresponsive(node)
    }

    pub(super) fn send(&mut self, to: NodeId, partition: Partition, body: Body) {
        self.out.send(to, Traffic::Foreground, PeerMessage { partition, body });
    }
}
