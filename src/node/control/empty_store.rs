//! Decides when a node that started with an empty store knows the cluster record, and with it the policies.
//!
//! Such a node starts with the record that its configuration implies. If its disk was wiped, the real record may make
//! `lock:` serial, and the node must not grant `lock:a` by itself. It therefore serves no key until a member has sent
//! the record, a majority has founded the cluster, or an older cluster has turned out to have no record.

use std::collections::BTreeSet;

use super::{Control, ControlOutbox};
use crate::ring::capability::Capability;

impl Control {
    /// Sets whether this node's store is new, and has not been in contact with the cluster since its creation.
    pub(crate) fn with_empty_store(self, is_empty: bool) -> Self {
        let may_lack_record = is_empty && self.state.record.epoch == 0;
        Self { without_record: may_lack_record.then(|| BTreeSet::from([self.me])), ..self }
    }

    /// Returns true if this node may serve keys under its record.
    pub(crate) fn knows_record(&self) -> bool {
        let is_majority = |members: &BTreeSet<_>| members.len() * 2 > self.state.record.voters().count();
        // A new cluster must take no write at its first version, which has weaker guarantees.
        let is_known = match self.is_founding() {
            true => self.state.record.is_provisional(),
            false => self.without_record.as_ref().is_none_or(is_majority),
        };
        is_known && !self.is_listening()
    }

    /// Records that a member runs an earlier release, whose newest cluster version is `version`.
    pub(crate) fn meet_earlier_release(&mut self, version: u16, out: &mut ControlOutbox) {
        // A cluster with policies admits no member below this version.
        if !Capability::SerialPolicies.is_in(version) {
            self.without_record = None;
        }
        self.stop_founding(out);
    }
}
