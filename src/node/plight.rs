//! Tracks degraded conditions that last for a while, so that each is logged when it starts and when it ends instead of
//! once per event.
//!
//! A shard checks its conditions once per anti-entropy round. A condition ends only after several checks without it,
//! because some flap: hints for a slow owner come and go.

use std::collections::{BTreeMap, BTreeSet};

use crate::data::id::NodeId;
use crate::ring::view::View;

/// Number of consecutive checks without a condition after which the condition counts as ended.
const OVER_AFTER: u32 = 10;

/// A lasting degraded state of a node that is logged when it starts and ends.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Plight {
    /// The replication log exceeded its limit and is no longer kept for unreachable owners.
    LogTooLong,
    /// Hint storage is full and has refused hints.
    HintsFull,
    /// This node stores hints for the given owner.
    HintsFor(NodeId),
    /// This node is copying whole partitions from other owners (full sync).
    Syncing,
}

impl Plight {
    /// Returns true if the condition needs an operator's attention, and false if it is only informational.
    pub fn is_bad(self) -> bool {
        matches!(self, Plight::LogTooLong | Plight::HintsFull)
    }

    /// Returns the log message for the start (`begins`) or the end of the condition.
    pub fn text(self, begins: bool, view: &View) -> String {
        let text = match (self, begins) {
            (Plight::LogTooLong, true) => {
                "the log has grown too long to be kept for owners that are away: they will take their partitions whole"
            }
            (Plight::LogTooLong, false) => "the log is kept again for owners that are away",
            (Plight::HintsFull, true) => {
                "there is no room for more hints (setting limits.hints_size_max): writes may be refused until their owners are back"
            }
            (Plight::HintsFull, false) => "there is room for hints again",
            (Plight::HintsFor(owner), true) => {
                return format!("keeping hints for {}, which does not take its writes", view.name_of(owner));
            }
            (Plight::HintsFor(owner), false) => return format!("no hints for {} are left", view.name_of(owner)),
            (Plight::Syncing, true) => {
                "taking partitions whole from other owners: tidewater status tells how far it is"
            }
            (Plight::Syncing, false) => "no partition is taken whole any more",
        };
        text.to_owned()
    }
}

/// The active conditions of one shard, each with the number of consecutive checks at which it was absent.
#[derive(Default)]
pub struct Plights(BTreeMap<Plight, u32>);

impl Plights {
    /// Records the conditions observed at one check. Returns those that started (`true`) or ended (`false`).
    pub fn look(&mut self, met: &BTreeSet<Plight>) -> Vec<(Plight, bool)> {
        let mut turns: Vec<_> =
            met.iter().filter(|plight| self.0.insert(**plight, 0).is_none()).map(|plight| (*plight, true)).collect();
        self.0.retain(|plight, missed| {
            *missed += u32::from(!met.contains(plight));
            let holds = *missed < OVER_AFTER;
            turns.extend((!holds).then_some((*plight, false)));
            holds
        });
        turns
    }
}

/// Counts how many of a node's shards have each condition, so that the node logs the condition only once.
#[derive(Debug, Default)]
pub struct Shared(BTreeMap<Plight, usize>);

impl Shared {
    /// Records that a condition started or ended in one shard. Returns true if that changes the node's state: the shard
    /// is the first in which it started or the last in which it ended.
    pub fn is_news(&mut self, plight: Plight, begins: bool) -> bool {
        let lanes = self.0.entry(plight).or_default();
        *lanes = if begins { *lanes + 1 } else { lanes.saturating_sub(1) };
        let is_news = *lanes == usize::from(begins);
        if *lanes == 0 {
            self.0.remove(&plight);
        }
        is_news
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_comes_and_goes_is_told_once() {
        let hints = Plight::HintsFor(NodeId(3));
        let (none, some) = (BTreeSet::new(), BTreeSet::from([hints]));
        let mut plights = Plights::default();
        assert_eq!(plights.look(&some), [(hints, true)]);
        for _ in 0..50 {
            assert!(plights.look(&none).is_empty() && plights.look(&some).is_empty());
        }
        assert!((1..OVER_AFTER).all(|_| plights.look(&none).is_empty()));
        assert_eq!(plights.look(&none), [(hints, false)]);
        assert!(plights.look(&none).is_empty());
    }

    #[test]
    fn what_holds_in_several_lanes_is_told_by_the_first_and_the_last() {
        let mut shared = Shared::default();
        let told = [true, true, false, true, false, false].map(|begins| shared.is_news(Plight::Syncing, begins));
        assert_eq!(told, [true, false, false, false, false, true]);
    }
}
