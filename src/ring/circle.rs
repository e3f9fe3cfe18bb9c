//! Limits the nodes that may hold a partition's undelivered writes, so that garbage collection need not ask every member.
//!
//! A partition's *circle* is its owners and its fallback nodes. By default every other member is a fallback node. With
//! [`Fallbacks::Circle`], only the N members that follow the owners in the preference list are, for N replicas, and the
//! rest only forward requests.
//!
//! A change of the setting runs through the last two phases of a layout change, during which no garbage is collected:
//!
//! | Phase | To `Circle` | To `All` |
//! |---|---|---|
//! | drain | Nodes outside a circle stop coordinating and refuse hints. | Every member abandons its rounds among the circles. |
//! | release | Those nodes deliver the hints that they have. | Every member may coordinate and keep hints again. |

use serde::{Deserialize, Serialize};

use super::record::{Change, CommandError, Phase, Record};
use super::view::View;
use crate::data::id::{NodeId, Partition};

/// The members that may serve as a partition's fallback nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Fallbacks {
    #[default]
    All,
    Circle,
    /// Like `Circle`, until the current phase ends. A member that is still in the previous epoch may be collecting garbage.
    Widening,
}

impl Fallbacks {
    pub(crate) fn is_all(&self) -> bool {
        *self == Self::All
    }

    /// Returns the setting that holds from the next phase on.
    pub(crate) fn settled(self) -> Self {
        if self == Self::Widening { Self::All } else { self }
    }
}

impl Record {
    /// Returns the record that begins the change to `wanted`.
    pub(super) fn with_fallbacks(&self, wanted: Fallbacks) -> Result<Self, CommandError> {
        if !self.is_stable() {
            return Err(CommandError::InProgress);
        }
        let fallbacks = if wanted == Fallbacks::Circle { wanted } else { Fallbacks::Widening };
        Ok(Self {
            fallbacks,
            change: Some(Change { phase: Phase::Drain, other: self.layout.clone() }),
            ..self.successor()
        })
    }
}

impl View {
    /// Returns the nodes that may hold writes of the partition: its owners, and then its fallback nodes.
    ///
    /// A new owner enters the circle only once writes count it, which is after the first phase of a layout change. Until
    /// then the other nodes may not have heard of the change, and may be collecting garbage without it.
    pub(crate) fn circle(&self, partition: Partition) -> impl Iterator<Item = NodeId> + '_ {
        self.write_owners(partition).chain(self.stand_ins(partition))
    }

    /// Returns the partition's circle and the absent members, which may keep its writes by the circles of an earlier layout.
    pub(crate) fn keepers(&self, partition: Partition) -> impl Iterator<Item = NodeId> + '_ {
        let absent = self.attendance().absent.keys().copied();
        self.circle(partition).chain(absent.filter(move |node| self.circle(partition).all(|member| member != *node)))
    }

    /// Returns true if `node` may only forward the partition's requests, and must keep none of its hints.
    #[inline]
    pub(crate) fn is_outside_circle(&self, partition: Partition, node: NodeId) -> bool {
        self.has_circles() && self.circle(partition).all(|member| member != node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::record::Command;
    use crate::ring::record::tests::layout;

    fn nine_members() -> Record {
        let layout = layout(3, &["a", "b", "c", "d", "e", "f", "g", "h", "i"]);
        Record::first(layout).successor()
    }

    /// Returns the size of a circle in each record of the change to `wanted`, and the last record.
    fn change(record: &Record, wanted: Fallbacks) -> (Vec<usize>, Record) {
        let first = record.after(&Command::SetFallbacks(wanted), |_| true).ok();
        let records: Vec<Record> = std::iter::successors(first, Record::advanced).collect();
        for record in &records {
            assert!(record.reflects(&Command::SetFallbacks(wanted)));
        }
        let sizes = records.iter().map(|record| View::of_record(record).circle(Partition(0)).count()).collect();
        (sizes, records[records.len() - 1].clone())
    }

    #[test]
    fn circles_narrow_at_once_and_widen_only_after_every_member_has_stopped_collecting() {
        let (sizes, narrow) = change(&nine_members(), Fallbacks::Circle);
        assert_eq!(sizes, [6, 6, 6]);
        let (sizes, wide) = change(&narrow, Fallbacks::All);
        assert_eq!((sizes, wide.fallbacks, wide.layout), (vec![6, 9, 9], Fallbacks::All, narrow.layout));
    }

    #[test]
    fn a_layout_change_adds_no_node_to_a_circle_before_every_member_has_entered_the_change() {
        let (_, before) = change(&nine_members(), Fallbacks::Circle);
        let mut layout = before.layout.successor();
        layout.members[0].weight = 50;
        let copy = before.after(&Command::Apply(layout.clone()), |_| true).unwrap();
        let aborted = copy.after(&Command::Abort { version: layout.version }, |_| true).unwrap();
        let old = View::of_record(&before);
        let adds_a_node = |record: &Record| {
            let view = View::of_record(record);
            (0..layout.partitions).map(Partition).any(|at| view.circle(at).any(|node| old.is_outside_circle(at, node)))
        };
        assert_eq!([&copy, &aborted, &copy.advanced().unwrap()].map(adds_a_node), [false, false, true]);
    }

    #[test]
    fn the_setting_changes_while_a_member_is_down() {
        let (record, command) = (nine_members(), Command::SetFallbacks(Fallbacks::Circle));
        let down = record.layout.members[0].clone();
        assert!(record.after(&command, |node| node != down.id).is_ok());
    }
}
