//! Pops: the writes whose reply is the only copy of the elements that they remove.

use std::time::Duration;

use bytes::Bytes;

use crate::data::list::{End, ListOp};
use crate::data::op::{Condition, Op, Reply};
use crate::data::operation::{Operation, SetOp};
use crate::data::sorted::{self, ScoreRule, Selection, SortedOp};

/// The most elements that one request puts back.
const RESTORED_MAX: usize = 1_000;

/// The end of a collection from which a command takes elements.
#[derive(Clone, Copy)]
pub(super) enum Side {
    List(End),
    Sorted { highest: bool },
}

/// A pop from a list or sorted set.
#[derive(Clone, Copy)]
pub(super) struct Pop {
    pub side: Side,
    /// `None` for the commands that take one element and do not nest it in an array.
    pub count: Option<u64>,
}

impl Pop {
    pub fn op(self) -> Op {
        let count = self.count.unwrap_or(1);
        match self.side {
            Side::List(end) => Op::from(ListOp::Pop { end, count }),
            Side::Sorted { highest } => Op::from(sorted_pop(count, highest)),
        }
    }

    /// Returns a cheap read whose reply [`is_empty`] if the pop would find nothing.
    pub fn probe(self) -> Op {
        match self.side {
            Side::List(end) => Op::from(ListOp::peek(end)),
            Side::Sorted { highest } => {
                Op::from(SortedOp::Range { selection: Selection { reverse: highest, ..Selection::lowest(1) } })
            }
        }
    }
}

pub(super) fn sorted_pop(count: u64, highest: bool) -> SortedOp {
    SortedOp::RemoveRange { selection: Selection { reverse: highest, ..Selection::lowest(count) }, returns: true }
}

/// The arguments of a command that takes elements from the first of several keys, moves an element, or waits for one.
pub(super) struct Take {
    /// The keys to try, in order.
    pub sources: Vec<Bytes>,
    pub pop: Pop,
    pub destination: Option<(Bytes, End)>,
    /// `None` if the command sets no limit to its wait.
    pub timeout: Option<Duration>,
}

/// Returns true if a pop or its probe has found no element.
pub(super) fn is_empty(reply: &Reply) -> bool {
    match reply {
        Reply::Members(elements) => elements.is_empty(),
        Reply::Pairs(pairs) | Reply::PairPage { pairs, .. } => pairs.is_empty(),
        _ => false,
    }
}

/// The place to which the elements of a pop return.
#[derive(Clone, Copy)]
pub(super) enum Source {
    List(End),
    SortedSet,
    Set,
}

impl From<Side> for Source {
    fn from(side: Side) -> Self {
        match side {
            Side::List(end) => Self::List(end),
            Side::Sorted { .. } => Self::SortedSet,
        }
    }
}

impl Source {
    /// Returns the source of `op` if it is a pop.
    pub fn of(op: &Op) -> Option<Self> {
        match op.operation() {
            Operation::List(&ListOp::Pop { end, .. }) => Some(Self::List(end)),
            Operation::Sorted(SortedOp::RemoveRange { returns: true, .. }) => Some(Self::SortedSet),
            Operation::Set(SetOp::Pick { remove: true, .. }) => Some(Self::Set),
            _ => None,
        }
    }

    /// Drops the `popped` elements that are `gone`, which has a flag for each in the order of their members or list IDs.
    pub fn retain(self, popped: &mut Reply, gone: &[bool]) {
        fn retain<T>(elements: &mut Vec<T>, mut gone: impl Iterator<Item = bool>) {
            elements.retain(|_| gone.next() != Some(true));
        }
        let gone = gone.iter().copied();
        match (self, popped) {
            (Self::List(End::Left), Reply::Members(values)) => retain(values, gone),
            (Self::List(End::Right), Reply::Members(values)) => retain(values, gone.rev()),
            (_, Reply::Members(members)) => {
                members.sort();
                retain(members, gone);
            }
            (_, Reply::Pairs(pairs)) => {
                pairs.sort();
                retain(pairs, gone);
            }
            _ => {}
        }
    }

    /// Returns the writes that put the `popped` elements back, in order. A member that was added again keeps its newer score.
    pub fn undo(self, popped: &Reply) -> Vec<Op> {
        match (self, popped) {
            (Self::List(end), Reply::Members(values)) => {
                let push = |values: &[Bytes]| {
                    Op::from(ListOp::Push { end, values: values.iter().rev().cloned().collect(), if_exists: false })
                };
                values.rchunks(RESTORED_MAX).map(push).collect()
            }
            (Self::Set, Reply::Members(members)) => {
                members.chunks(RESTORED_MAX).map(|members| Op::SetAdd { members: members.to_vec() }).collect()
            }
            _ => {
                let rule = ScoreRule { presence: Condition::Absent, ..ScoreRule::ALWAYS };
                let add =
                    |members: &[_]| Op::from(SortedOp::Add { members: members.to_vec(), rule, counts_changes: false });
                sorted::members_of(popped).unwrap_or_default().chunks(RESTORED_MAX).map(add).collect()
            }
        }
    }
}
