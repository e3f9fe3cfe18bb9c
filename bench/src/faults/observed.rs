//! Derives the faults that the benchmark did not inject from the nodes' failure detectors and links.

use std::collections::{BTreeMap, BTreeSet};

use tidewater::internal::admin::ClusterStatus;

use crate::load::history::Links;
use crate::report::format;

/// The most observed faults in a run. The last of them stays active until the run ends.
const FAULTS_MAX: usize = 200;
/// The longest description of an observed fault, in characters.
const TEXT_MAX: usize = 200;
/// A peer that is unresponsive for a shorter time may only have stalled under the load.
const UNRESPONSIVE_MS_MIN: u64 = 500;

/// Returns each node that replied with each peer that it considers down or cannot reach, or `None` if no node replied.
///
/// The failure detector calls a peer up if any member reaches it, so it does not show a cut that a relay bridges.
pub(super) fn down_links(status: &ClusterStatus) -> Option<Links> {
    let statuses = || status.nodes.iter().filter_map(|(_, status)| status.as_ref().ok());
    let links = statuses().flat_map(|node| {
        let is_silent = |peer: &str| {
            node.counters.get(&format!("peer_unresponsive_milliseconds/{peer}")) >= Some(&UNRESPONSIVE_MS_MIN)
        };
        let lost = node.peers.iter().filter(move |peer| !peer.up || !peer.connected || is_silent(&peer.name));
        lost.map(move |peer| (node.name.clone(), peer.name.clone()))
    });
    statuses().next().is_some().then(|| links.collect())
}

/// The effect of one status poll on the observed fault.
#[derive(Debug, PartialEq)]
pub(super) enum Change {
    Began,
    /// The active fault affects further links.
    Grew,
    Ended,
}

/// Tracks the observed fault. It lasts from the first poll with an unexplained down link to the next poll without one.
#[derive(Default)]
pub(super) struct Observer {
    /// The nodes whose down links the scenario's own faults explain.
    explained: BTreeSet<String>,
    /// Every link that has been down during the active fault, in both directions. Empty if no fault is active.
    links: Links,
    began: usize,
}

impl Observer {
    /// Ignores the links of these nodes until the cluster is healthy and has no down link.
    pub fn explain<'a>(&mut self, nodes: impl Iterator<Item = &'a String>) {
        self.explained.extend(nodes.cloned());
    }

    pub fn is_active(&self) -> bool {
        !self.links.is_empty()
    }

    /// Processes the links that were `down` at one poll.
    pub fn update(&mut self, mut down: Links, is_healthy: bool) -> Option<Change> {
        if is_healthy && down.is_empty() {
            self.explained.clear();
        }
        // A link of the active fault keeps counting, even if the scenario has since named one of its nodes.
        down.retain(|link| {
            self.links.contains(link) || !(self.explained.contains(&link.0) || self.explained.contains(&link.1))
        });
        let known = self.links.len();
        if down.is_empty() && known > 0 && self.began < FAULTS_MAX {
            self.links.clear();
            return Some(Change::Ended);
        }
        for (node, peer) in down {
            self.links.extend([(peer.clone(), node.clone()), (node, peer)]);
        }
        if self.links.len() == known {
            None
        } else if known == 0 {
            self.began += 1;
            Some(Change::Began)
        } else {
            Some(Change::Grew)
        }
    }

    /// Describes the active fault by the groups of nodes that lost contact, as "observed: no contact n1 | n2,n3".
    pub fn text(&self) -> String {
        let mut lost: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for (node, peer) in &self.links {
            lost.entry(node.as_str()).or_default().push(peer.as_str());
        }
        let mut groups: BTreeMap<Vec<&str>, Vec<&str>> = BTreeMap::new();
        for (node, peers) in lost {
            groups.entry(peers).or_default().push(node);
        }
        let mut parts = Vec::new();
        for (peers, nodes) in &groups {
            // Two groups that lost only each other appear once.
            if peers < nodes || groups.get(nodes) != Some(peers) {
                parts.push(format!("{} | {}", peers.join(","), nodes.join(",")));
            }
        }
        format::cut(&format!("observed: no contact {}", parts.join(" and ")), TEXT_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn links(pairs: &[(&str, &str)]) -> Links {
        pairs.iter().map(|&(node, peer)| (node.to_owned(), peer.to_owned())).collect()
    }

    #[test]
    fn an_observed_fault_names_its_sides_and_ends_with_its_last_link() {
        let mut observer = Observer::default();
        assert_eq!(observer.update(links(&[]), true), None);
        assert_eq!(observer.update(links(&[("n2", "n1")]), true), Some(Change::Began));
        assert_eq!(observer.update(links(&[("n1", "n2"), ("n3", "n1")]), false), Some(Change::Grew));
        assert_eq!(observer.update(links(&[("n1", "n3")]), false), None);
        assert_eq!(observer.text(), "observed: no contact n1 | n2,n3");
        assert_eq!(observer.update(links(&[]), false), Some(Change::Ended));
        assert!(!observer.is_active());
    }

    #[test]
    fn an_injected_fault_is_not_observed_again_and_hides_no_other_node() {
        let mut observer = Observer::default();
        observer.explain(["n1".to_owned()].iter());
        assert_eq!(observer.update(links(&[]), false), None);
        assert_eq!(observer.update(links(&[("n2", "n1")]), true), None);
        assert_eq!(observer.update(links(&[("n2", "n1"), ("n2", "n3")]), false), Some(Change::Began));
        assert_eq!(observer.text(), "observed: no contact n2 | n3");
        assert_eq!(observer.update(links(&[]), false), Some(Change::Ended));
        assert_eq!(observer.update(links(&[]), true), None);
        assert_eq!(observer.update(links(&[("n2", "n1")]), true), Some(Change::Began));
    }

    #[test]
    fn the_last_fault_within_the_limit_stays_active() {
        let mut observer = Observer::default();
        for _ in 0..2 * FAULTS_MAX {
            observer.update(links(&[("n2", "n1")]), true);
            observer.update(links(&[]), false);
        }
        assert!(observer.began == FAULTS_MAX && observer.is_active());
    }
}
