//! Compares the members' reports of each other, to find a network partition and the members that are absent.

use crate::admin::ClusterStatus;
use crate::ring::layout::Member;
use crate::wire::status::{AbsenceStatus, NodeStatus};

/// If a node answers this command but its peers cannot reach it, a warning appears only once that has lasted this long.
/// A node that has just started has not reached every peer yet.
const ABSENCE_WARNING_MS: u64 = 2_000;

/// Returns true if the node `from` has been unable to reach the running node `to` for more than a moment.
fn has_lost(from: &NodeStatus, to: &NodeStatus) -> bool {
    let absence = from.peers.iter().find(|peer| peer.node == to.node && !peer.up).and_then(|peer| peer.absence);
    absence.is_some_and(|absence| absence.for_ms.min(from.uptime_ms).min(to.uptime_ms) > ABSENCE_WARNING_MS)
}

impl ClusterStatus {
    fn reports(&self) -> impl Iterator<Item = &NodeStatus> {
        self.nodes.iter().filter_map(|(_, status)| status.as_ref().ok())
    }

    /// Returns true if the node counts more than half of the members as up. Only such a node can fence another.
    pub(super) fn sees_majority(&self, status: &NodeStatus) -> bool {
        (1 + status.peers.iter().filter(|peer| peer.up).count()) * 2 > self.nodes.len()
    }

    /// Returns the names of the running nodes on each side of a network partition, largest side first. The result is
    /// empty if there is no partition.
    pub(super) fn partition(&self) -> Vec<Vec<&str>> {
        // A failed store or a different layout also separates a node from its peers, but the network is not the cause.
        let mismatches = self.layout_mismatches();
        let has_other_layout = |status: &NodeStatus| mismatches.iter().any(|(name, _)| *name == status.name);
        let mut sides: Vec<Vec<&NodeStatus>> = Vec::new();
        for status in self.reports().filter(|status| status.fenced.is_none() && !has_other_layout(status)) {
            let (reached, others): (Vec<_>, Vec<_>) = sides
                .into_iter()
                .partition(|side| side.iter().any(|other| !has_lost(status, other) && !has_lost(other, status)));
            sides = others;
            sides.push(reached.into_iter().flatten().chain([status]).collect());
        }
        if sides.len() < 2 {
            return Vec::new();
        }
        let mut names: Vec<Vec<&str>> =
            sides.into_iter().map(|side| side.into_iter().map(|status| status.name.as_str()).collect()).collect();
        names.iter_mut().for_each(|side| side.sort_unstable());
        names.sort_by_key(|side| (std::cmp::Reverse(side.len()), side[0]));
        names
    }

    /// Returns the absence of `member` as its peers report it, if that deserves a warning. A report that the member is
    /// fenced takes priority, then the longest absence. `own` is the member's own status, if it answered.
    pub(super) fn absence_of(&self, member: &Member, own: Option<&NodeStatus>) -> Option<AbsenceStatus> {
        let reported_by = |status: &NodeStatus| {
            let absence = status.peers.iter().find(|peer| peer.node == member.id)?.absence?;
            // A node that is cut off from the majority reports the majority as absent.
            let is_absent = own.is_none_or(|own| has_lost(status, own) && self.sees_majority(status));
            (is_absent || absence.fenced).then_some(absence)
        };
        self.reports().filter_map(reported_by).max_by_key(|absence| (absence.fenced, absence.for_ms))
    }
}
