//! The facts about a node that are available without a request: its layout, its clock and random numbers.

use std::sync::Arc;

use crate::api::backend::{Backend, injected_bug, nodes_of};
use crate::data::choices::Rule;
use crate::data::consistency::Level;
use crate::data::id::{NodeId, Partition};
use crate::data::op::{Key, KeyLocation};
use crate::node::availability::PartitionNodes;
use crate::node::injected_bugs::InjectedBug;
use crate::ring::layout::Layout;

/// The synchronous part of [`Backend`], as an object-safe trait so that command handlers need not be generic.
pub trait NodeInfo {
    fn wall_ms(&self) -> u64;
    fn random_u64(&self) -> u64;
    fn whereabouts(&self, key: &Key) -> KeyLocation;
    fn layout(&self) -> (Arc<Layout>, Vec<bool>);
    fn owners(&self, partition: Partition) -> Vec<usize>;
    fn me(&self) -> NodeId;

    #[doc(hidden)]
    #[expect(private_interfaces, reason = "only this crate knows of circles")]
    fn nodes(&self, partition: Partition) -> PartitionNodes {
        PartitionNodes { owners: self.owners(partition), fallbacks: None }
    }

    /// Returns true if the node rejects all requests because of a configuration error.
    fn is_misconfigured(&self) -> bool {
        false
    }

    /// Returns the distinct fallback levels of the node's settings and of the policies.
    #[doc(hidden)]
    fn fallback_levels(&self) -> Vec<Level> {
        Vec::new()
    }

    /// Returns the bug that the simulator has injected into the node.
    fn injected_bug(&self) -> InjectedBug {
        InjectedBug::None
    }
}

impl<B: Backend> NodeInfo for B {
    fn wall_ms(&self) -> u64 {
        Backend::wall_ms(self)
    }

    fn random_u64(&self) -> u64 {
        Backend::random_u64(self)
    }

    fn whereabouts(&self, key: &Key) -> KeyLocation {
        Backend::whereabouts(self, key)
    }

    fn layout(&self) -> (Arc<Layout>, Vec<bool>) {
        Backend::layout(self)
    }

    fn owners(&self, partition: Partition) -> Vec<usize> {
        Backend::owners(self, partition)
    }

    #[expect(private_interfaces, reason = "only this crate knows of circles")]
    fn nodes(&self, partition: Partition) -> PartitionNodes {
        nodes_of(self, partition)
    }

    fn me(&self) -> NodeId {
        Backend::me(self)
    }

    fn is_misconfigured(&self) -> bool {
        Backend::misfit(self).is_some()
    }

    fn fallback_levels(&self) -> Vec<Level> {
        let Some(node) = Backend::member(self) else { return Vec::new() };
        let (view, mut levels) = (node.view(), Vec::from_iter(node.fallback()));
        for policy in view.policies() {
            if let Rule::Levels(chosen) = policy.rule
                && let Some(level) = chosen.fallback.value()
                && !levels.contains(&level)
            {
                levels.push(level);
            }
        }
        levels
    }

    fn injected_bug(&self) -> InjectedBug {
        injected_bug(self)
    }
}
