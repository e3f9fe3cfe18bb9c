//! Undoes the writes that this replica has built for one partition within the current event.
//!
//! The caches follow the rows only at the end of a batch, and the clock may stay ahead.

use super::{Bookmarks, Overlay, PartitionState, Replica};
use crate::data::id::{Dot, OpId, Partition};
use crate::node::injected_bugs::InjectedBug;
use crate::storage::{Space, StoreError};

pub(crate) struct Savepoint {
    partition: Partition,
    state: PartitionState,
    bytes: usize,
    /// The last dot that this replica had allocated.
    pub last_dot: Dot,
}

impl Savepoint {
    /// Returns roughly the bytes that have been read from the store or written since.
    pub fn bytes_since(&self, overlay: &Overlay) -> usize {
        (overlay.bytes() + overlay.read_bytes()).saturating_sub(self.bytes)
    }

    /// Keeps the writes.
    pub fn keep(self, overlay: &mut Overlay) {
        overlay.end_undo_log();
    }
}

impl Replica {
    /// Takes a savepoint. The caller must keep it or roll it back before it takes another, and must send no write until then.
    pub(crate) fn savepoint(&mut self, overlay: &mut Overlay, partition: Partition) -> Result<Savepoint, StoreError> {
        let (incarnation, state) = (self.incarnation, self.state(overlay, partition)?.clone());
        let last_dot = Dot { incarnation, counter: state.seen.greatest(incarnation).max(state.spent) };
        overlay.begin_undo_log();
        Ok(Savepoint { partition, state, bytes: overlay.bytes() + overlay.read_bytes(), last_dot })
    }

    /// Undoes the writes since the savepoint, which have the IDs `operations`.
    pub(crate) fn roll_back(
        &mut self,
        overlay: &mut Overlay,
        Savepoint { partition, mut state, .. }: Savepoint,
        operations: impl Iterator<Item = OpId>,
    ) {
        let (mut has_rows, mut has_deletions) = (false, false);
        overlay.undo(|space, was_deletion| {
            has_rows |= space == Space::Rows;
            has_deletions |= space == Space::Rows && was_deletion;
        });
        // A read in between may have noted that a row is absent or a counter removed.
        if has_deletions {
            self.objects.forget(&[partition]);
            self.kinds.forget(partition);
        }
        if has_rows {
            self.bookmarks = Bookmarks::default();
        }
        operations.for_each(|op_id| self.recent.remove(op_id));
        let logged = self.loaded(partition).map_or(0, |tried| tried.log_entries - state.log_entries);
        self.shorten_log(partition, logged);
        if let Some(tried) = self.partitions[usize::from(partition.0)].as_deref_mut()
            && self.planted != InjectedBug::RollbacksKeepDots
        {
            // Each version must stand for only one state.
            (state.version, state.rows_version) = (tried.version + 1, tried.rows_version + 1);
            state.checkpoint_due = tried.checkpoint_due;
            *tried = state;
        }
    }
}
