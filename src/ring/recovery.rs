//! Computes the cluster record that follows a recovery, and the data that the recovery gives up.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::layout::Member;
use super::record::{CommandError, Record};
use super::view::View;
use crate::data::id::{NodeId, Partition};

/// A recovery raises the epoch by this much. The lost members may have agreed on records that no survivor received, and
/// the recovered record must replace those too.
pub(crate) const EPOCH_LEAP: u64 = 1_000_000;

/// An operator's request to continue without some members, even if they are the majority.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Recovery {
    /// The epoch of the record that the operator previewed.
    pub epoch: u64,
    pub lost: BTreeSet<NodeId>,
    /// The survivors that run at new addresses. Only their IDs and addresses count.
    pub moved: Vec<Member>,
}

/// The numbers of partitions that have evicted owners, by the share of their owners that remains.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Losses {
    /// The partitions in which every quorum of owners includes a survivor.
    pub minority: u32,
    /// The partitions that have a surviving owner, but whose evicted owners form a quorum.
    pub quorum: u32,
    /// The partitions without a surviving owner.
    pub all: u32,
}

impl Record {
    /// Returns the record in which the lost members are evicted and the survivors have their new addresses.
    pub(super) fn after_recovery(
        &self,
        recovery: &Recovery,
        is_up: impl Fn(NodeId) -> bool,
    ) -> Result<Self, CommandError> {
        if recovery.epoch != self.epoch {
            return Err(CommandError::Stale { current: self.layout.version });
        }
        let mut next = self.after_evict(&recovery.lost, true, is_up)?;
        next.epoch = self.epoch + EPOCH_LEAP;
        // Clients fetch a layout with a new version, and `[layout]` supplies the addresses only of version 1.
        if !recovery.moved.is_empty() && next.change.is_none() {
            next.layout = next.layout.successor();
        }
        for layout in [&mut next.layout].into_iter().chain(next.change.as_mut().map(|change| &mut change.other)) {
            layout.take_addresses(&recovery.moved);
            layout.validate().map_err(|error| CommandError::Invalid(error.to_string()))?;
        }
        Ok(next)
    }

    /// Returns true if `proposed`, a proposal for the record after this one, is a recovery.
    pub(crate) fn is_recovered_by(&self, proposed: &Self) -> bool {
        proposed.epoch >= self.epoch + EPOCH_LEAP
    }

    /// Returns this recovered record with an epoch that also replaces the `interrupted` recovery.
    pub(crate) fn replacing(&self, interrupted: &Self) -> Self {
        Self { epoch: interrupted.epoch + EPOCH_LEAP, ..self.clone() }
    }

    /// Counts the partitions that have evicted owners in the layout that serves reads.
    pub(crate) fn losses(&self) -> Losses {
        let (view, mut losses) = (View::new(Arc::new(self.layout.clone())), Losses::default());
        for partition in (0..self.layout.partitions).map(Partition) {
            match view.owners(partition).filter(|owner| self.evicted.contains(owner)).count() {
                0 => {}
                lost if lost == view.owner_count() => losses.all += 1,
                lost if lost > view.owner_count() / 2 => losses.quorum += 1,
                _ => losses.minority += 1,
            }
        }
        losses
    }
}
