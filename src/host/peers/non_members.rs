//! The links from the nodes of this cluster that are not members in this node's record.
//!
//! A non-member waits to be added, has been removed, or is a member according to a record that this node has not received
//! yet. Its link carries records, and the requests that a removed node passes on. The lanes ignore its data messages,
//! and its datagrams are dropped.

use std::collections::BTreeMap;

use crate::data::id::NodeId;
use crate::net::link::{CloseCode, Link};
use crate::ring::layout::MEMBERS_MAX;

/// The most non-members at a time. A node with an old record may be dialled by every member of the current one.
const NON_MEMBERS_MAX: usize = MEMBERS_MAX;

#[derive(Default)]
pub(super) struct NonMembers(BTreeMap<NodeId, Link>);

impl NonMembers {
    pub(super) fn has_room_for(&self, node: NodeId) -> bool {
        self.0.len() < NON_MEMBERS_MAX || self.0.contains_key(&node)
    }

    /// Registers a non-member's link, and closes its earlier one.
    pub(super) fn insert(&mut self, node: NodeId, link: Link) {
        if let Some(replaced) = self.0.insert(node, link) {
            replaced.close(CloseCode::Replaced, "replaced by a newer link");
        }
    }

    /// Unregisters `link` if it is a non-member's current link.
    pub(super) fn remove(&mut self, link: &Link) {
        self.0.retain(|_, held| held != link);
    }

    /// Closes and unregisters the links of the non-members for which `stays` returns false.
    pub(super) fn close_unless(&mut self, stays: impl Fn(NodeId) -> bool, why: &str) {
        self.0.iter().filter(|(node, _)| !stays(**node)).for_each(|(_, link)| link.close(CloseCode::Replaced, why));
        self.0.retain(|node, _| stays(*node));
    }

    pub(super) fn link(&self, node: NodeId) -> Option<Link> {
        self.0.get(&node).cloned()
    }

    /// Removes the links for which `member_of` finds a member, and returns each with that member.
    pub(super) fn take_members<M>(&mut self, member_of: impl Fn(&Link) -> Option<M>) -> Vec<(M, Link)> {
        let mut taken = Vec::new();
        self.0.retain(|_, link| member_of(link).map(|member| taken.push((member, link.clone()))).is_none());
        taken
    }
}
