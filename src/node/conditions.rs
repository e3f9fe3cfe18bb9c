//! Tracks degraded conditions that last for a while, so that each is logged when it starts and when it ends instead of
//! once per event.
//!
//! A shard checks its conditions once per anti-entropy round. A condition ends only after several checks without it,
//! because some flap: hints for a slow owner come and go.

use std::collections::{BTreeMap, BTreeSet};

use crate::data::id::NodeId;
use crate::ring::view::View;

/// A degraded condition of a node counts as ended after this many consecutive checks without it. A shard checks once
/// per anti-entropy round.
const ENDS_AFTER_CHECKS: u32 = 10;

/// A lasting degraded state of a node that is logged when it starts and ends.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum NodeCondition {
    /// The replication log exceeded its limit and is no longer kept for unreachable owners.
    LogTooLong,
    /// Hint storage is full and has refused hints.
    HintsFull,
    /// This node stores hints for the given owner.
    HintsFor(NodeId),
    /// This node is copying whole partitions from other owners (full sync).
    Syncing,
}

impl NodeCondition {
    /// Returns true if the condition needs an operator's attention, and false if it is only informational.
    pub fn is_bad(self) -> bool {
        matches!(self, NodeCondition::LogTooLong | NodeCondition::HintsFull)
    }

    /// Returns the log message for the start (`begins`) or the end of the condition.
    pub fn text(self, begins: bool, view: &View) -> String {
        let text = match (self, begins) {
            (NodeCondition::LogTooLong, true) => {
                "the replication log is too long to keep for unreachable owners; they will need a full sync"
            }
            (NodeCondition::LogTooLong, false) => "the replication log is being kept for unreachable owners again",
            (NodeCondition::HintsFull, true) => {
                "hint storage is full (setting limits.hints_size_max); writes may be refused until their owners return"
            }
            (NodeCondition::HintsFull, false) => "hint storage has free space again",
            (NodeCondition::HintsFor(owner), true) => {
                return format!("keeping hints for {}, which is not accepting writes", view.name_of(owner));
            }
            (NodeCondition::HintsFor(owner), false) => return format!("no hints for {} are left", view.name_of(owner)),
            (NodeCondition::Syncing, true) => {
                "running a full sync from other owners; `tidewater status` shows the progress"
            }
            (NodeCondition::Syncing, false) => "no full sync is running any more",
        };
        text.to_owned()
    }
}

/// The active conditions of one shard, each with the number of consecutive checks at which it was absent.
#[derive(Default)]
pub struct ShardConditions(BTreeMap<NodeCondition, u32>);

impl ShardConditions {
    /// Records the conditions observed at one check. Returns those that started (`true`) or ended (`false`).
    pub fn look(&mut self, observed: &BTreeSet<NodeCondition>) -> Vec<(NodeCondition, bool)> {
        let mut changes: Vec<_> = observed
            .iter()
            .filter(|condition| self.0.insert(**condition, 0).is_none())
            .map(|condition| (*condition, true))
            .collect();
        self.0.retain(|condition, missed| {
            *missed += u32::from(!observed.contains(condition));
            let holds = *missed < ENDS_AFTER_CHECKS;
            changes.extend((!holds).then_some((*condition, false)));
            holds
        });
        changes
    }
}

/// Counts how many of a node's shards have each condition, so that the node logs the condition only once.
#[derive(Debug, Default)]
pub struct ConditionCounts(BTreeMap<NodeCondition, usize>);

impl ConditionCounts {
    /// Records that a condition started or ended in one shard. Returns true if that changes the node's state: the shard
    /// is the first in which it started or the last in which it ended.
    pub fn is_news(&mut self, condition: NodeCondition, begins: bool) -> bool {
        let lanes = self.0.entry(condition).or_default();
        *lanes = if begins { *lanes + 1 } else { lanes.saturating_sub(1) };
        let is_news = *lanes == usize::from(begins);
        if *lanes == 0 {
            self.0.remove(&condition);
        }
        is_news
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flapping_condition_is_reported_once() {
        let hints = NodeCondition::HintsFor(NodeId(3));
        let (none, some) = (BTreeSet::new(), BTreeSet::from([hints]));
        let mut conditions = ShardConditions::default();
        assert_eq!(conditions.look(&some), [(hints, true)]);
        for _ in 0..50 {
            assert!(conditions.look(&none).is_empty() && conditions.look(&some).is_empty());
        }
        assert!((1..ENDS_AFTER_CHECKS).all(|_| conditions.look(&none).is_empty()));
        assert_eq!(conditions.look(&none), [(hints, false)]);
        assert!(conditions.look(&none).is_empty());
    }

    #[test]
    fn a_condition_in_several_shards_is_logged_at_the_first_start_and_last_end() {
        let mut shared = ConditionCounts::default();
        let logged =
            [true, true, false, true, false, false].map(|begins| shared.is_news(NodeCondition::Syncing, begins));
        assert_eq!(logged, [true, false, false, false, false, true]);
    }
}
