//! Decides when a node that started with an empty store knows the cluster record, and with it the policies.
//!
//! Such a node starts with the record that its configuration implies. If its disk was wiped, the real record may make
//! `lock:` serial, and the node must not grant `lock:a` by itself. It therefore serves no key until a member has sent
//! the record, or a majority has founded the cluster.

use std::collections::BTreeSet;

use super::Control;
use crate::storage::{Space, Storage, StoreError};

/// Returns true if the store holds no rows, log entries or hints.
pub(crate) fn is_store_empty(store: &dyn Storage) -> Result<bool, StoreError> {
    let mut is_empty = true;
    for space in [Space::Rows, Space::Log, Space::Hints] {
        store.scan(space, &[], &[0xff; 16], &mut |_, _| {
            is_empty = false;
            false
        })?;
    }
    Ok(is_empty)
}

impl Control {
    /// Sets whether this node's store is new, and has not been in contact with the cluster since its creation.
    pub(crate) fn with_empty_store(self, is_empty: bool) -> Self {
        let may_lack_record = is_empty && self.state.record.epoch == 0;
        Self { without_record: may_lack_record.then(|| BTreeSet::from([self.me])), ..self }
    }

    /// Returns true if this node may serve keys under its record.
    pub(crate) fn knows_record(&self) -> bool {
        let is_majority = |members: &BTreeSet<_>| members.len() * 2 > self.state.record.voters().count();
        let is_known = match self.is_founding() {
            true => self.state.record.is_provisional(),
            false => self.without_record.as_ref().is_none_or(is_majority),
        };
        is_known && !self.is_listening()
    }
}
