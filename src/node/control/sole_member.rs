//! Keeps a node whose record lists no other member from serving alone when its cluster has in fact grown.
//!
//! Such a node asks no peer, so it cannot tell a new cluster from the loss of its disk. Two rules cover the difference:
//!
//! 1. With an empty store, the node first *listens* for as long as former members need to dial it. It serves nothing and
//!    decides nothing meanwhile, and adopts the record that they send.
//! 2. Once the node has served alone, it never joins other members by adopting their record, because its writes would
//!    replace theirs. It is *superseded* instead: it stops, and keeps its data for the operator.
//!
//! ```text
//! Meta  'Found'  ->  empty; the node was superseded, so it listens at every start
//! ```

use super::{Control, ControlOutbox, TICK_US};
use crate::data::id::NodeId;
use crate::node::injected_bugs::InjectedBug;
use crate::ring::record::Record;
use crate::storage::{Batch, Space, Storage, StoreError};

/// How long a sole member listens. A member that dials an unreachable node pauses for at most 3 seconds between packets.
pub(crate) const LISTEN_US: u64 = 4_000_000;

const KEY: &[u8] = b"Found";

/// The stored proof that members of another cluster, or of a later state of this one, have dialled this sole member.
pub(crate) struct SupersededMark;

impl SupersededMark {
    pub(crate) fn exists(store: &dyn Storage) -> Result<bool, StoreError> {
        Ok(store.get(Space::Meta, KEY)?.is_some())
    }

    pub(crate) fn store(store: &dyn Storage) -> Result<(), StoreError> {
        let mut batch = Batch::new();
        batch.put(Space::Meta, KEY, Vec::new());
        store.commit(&batch, true)
    }
}

/// A sole member's wait for former members.
pub(super) struct Listening {
    /// The wait is counted in ticks, so that a stalled process does not end it before it has read its socket.
    ticks_left: u64,
    /// The newest received record that also lists no other member. Its sender may have missed the cluster's growth.
    offered: Option<Record>,
}

impl Control {
    /// Makes a sole member listen if its store is empty or has a [`SupersededMark`]. Call it after
    /// [`Control::with_empty_store`].
    pub(crate) fn with_listening(self, has_mark: bool) -> Self {
        let listens = self.is_sole_member()
            && (self.without_record.is_some() || has_mark)
            && self.bug != InjectedBug::EmptiedSoleMemberServes;
        Self { listening: listens.then_some(Listening { ticks_left: LISTEN_US / TICK_US, offered: None }), ..self }
    }

    pub(crate) fn is_listening(&self) -> bool {
        self.listening.is_some()
    }

    pub(crate) fn is_sole_member(&self) -> bool {
        self.state.record.has_sole_member(self.me)
    }

    /// Supersedes this node if `record` shows that it has served alone in place of a larger cluster. The node `from`
    /// holds that record, and may have no link to this node.
    pub(crate) fn check_superseded(&mut self, from: NodeId, record: &Record, out: &mut ControlOutbox) {
        let own = &self.state.record;
        let has_served = self.is_sole_member() && !self.is_listening_for_record();
        // A node that only waits to be added to another cluster does not show that the other cluster still exists.
        let is_rival = if own.is_of_same_cluster(record) { record.epoch > own.epoch } else { record.is_active(from) };
        if has_served && is_rival && record.origin == own.origin && !record.has_sole_member(self.me) {
            (self.is_superseded, self.listening) = (true, None);
            out.superseded_by = Some(record.clone());
        }
    }

    /// Adopts a later record of this cluster, unless one of this module's rules forbids it.
    pub(super) fn take_record(&mut self, now_us: u64, from: NodeId, record: Record, out: &mut ControlOutbox) {
        self.check_superseded(from, &record, out);
        let own = &self.state.record;
        let fits = own.is_of_same_cluster(&record) && record.layout.partitions == own.layout.partitions;
        if self.is_superseded || !fits || record.epoch <= own.epoch || !record.is_valid() {
            return;
        }
        match &mut self.listening {
            Some(Listening { offered, .. }) if record.has_sole_member(self.me) => {
                if offered.as_ref().is_none_or(|offered| offered.epoch < record.epoch) {
                    *offered = Some(record);
                }
            }
            _ => self.adopt(now_us, record, out),
        }
    }

    /// Restarts the wait if a peer has a record of `epoch` that has not arrived yet.
    pub(super) fn note_epoch(&mut self, epoch: u64) {
        if let Some(listening) = &mut self.listening
            && epoch > listening.offered.as_ref().unwrap_or(&self.state.record).epoch
        {
            listening.ticks_left = LISTEN_US / TICK_US;
        }
    }

    /// Counts one tick of the wait, and ends the wait after the last one.
    pub(super) fn listen(&mut self, now_us: u64, out: &mut ControlOutbox) {
        let Some(listening) = &mut self.listening else { return };
        listening.ticks_left -= 1;
        if let Some(record) = self.listening.take_if(|it| it.ticks_left == 0).and_then(|it| it.offered) {
            self.adopt(now_us, record, out);
        }
    }

    fn is_listening_for_record(&self) -> bool {
        self.is_listening() && self.without_record.is_some()
    }

    fn adopt(&mut self, now_us: u64, record: Record, out: &mut ControlOutbox) {
        // A sole voter decides its records itself. It learns one from a peer only if it has lost its store.
        self.state.may_vote &= !self.state.record.voters().eq([self.me]);
        self.install(now_us, record, out);
    }
}
