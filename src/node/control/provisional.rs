//! Lets a majority of founders serve while the other members are absent.
//!
//! An absent member may be late, or it may hold the data of a cluster whose other disks were lost. Both cases look alike,
//! so the founders decide nothing that would lock it out. They use a *provisional* record, which still has
//! epoch 0. Such a record gives the cluster no ID and refuses no link, and any agreed record replaces it.
//!
//! ```text
//!              a majority are founders                  all members are founders
//!  unfounded ───────────────────────────> provisional ──────────────────────────> agreed, in epoch 1
//!      │                                       │
//!      └───────────────────────────────────────┴────> the agreed record that a member already has
//! ```

use super::{Control, ControlOutbox};
use crate::data::id::NodeId;
use crate::ring::record::Record;

/// How many ticks a founder runs before it acts without all members. A member that is running answers within this time.
const GRACE_TICKS: u64 = 15;
/// A founder waits as long again for each founder that precedes it in the layout, up to this many. They thus seldom act at once.
const PREDECESSORS_MAX: usize = 3;

impl Control {
    /// Creates the provisional record and sends it to all members, if this node has met a majority of founders.
    pub(super) fn found_provisionally(&mut self, out: &mut ControlOutbox) {
        let record = &self.state.record;
        let Some(founders) = self.founders.as_ref().filter(|_| !record.is_provisional()) else { return };
        let predecessors =
            record.voters().take_while(|node| *node != self.me).filter(|node| founders.met.contains(node));
        let has_waited = self.ticks > GRACE_TICKS * (1 + predecessors.take(PREDECESSORS_MAX).count() as u64);
        if has_waited && (founders.met.len() + 1) * 2 > record.voters().count() {
            (self.state.record.has_majority, self.state.record.salt) = (true, self.salt);
            out.must_store = true;
            self.state.record.voters().filter(|peer| *peer != self.me).for_each(|peer| self.send_record(peer, out));
        }
    }

    /// Sends this node's record to a peer in epoch 0, if that record is provisional.
    pub(super) fn share_provisional(&self, peer: NodeId, out: &mut ControlOutbox) {
        if self.state.record.is_provisional() {
            self.send_record(peer, out);
        }
    }

    /// Adopts another founder's provisional record. Session tokens and feed cursors depend on its salt, so the lower of two
    /// salts wins everywhere, and the record of epoch 1 keeps it.
    pub(super) fn take_provisional(&mut self, theirs: &Record, out: &mut ControlOutbox) {
        let own = &mut self.state.record;
        let fits = self.founders.is_some() && theirs.origin == own.origin && theirs.version <= self.newest_version;
        if fits && (!own.is_provisional() || theirs.salt < own.salt) {
            // This node may have stored data in the format of its own provisional version.
            let version = if own.is_provisional() { own.version.max(theirs.version) } else { theirs.version };
            (own.has_majority, own.version, own.salt) = (true, version, theirs.salt);
            out.must_store = true;
        }
    }
}
