//! What happens if two coordinators run one operation, and neither knows of the other.

use super::hyperloglog::SketchOp;
use super::list::ListOp;
use super::op::{Access, Condition};
use super::operation::{FlagOp, HashOp, Operation, SetOp, SiblingsOp};
use super::sorted::{self, Range, ScoreChange, SortedOp};
use super::stream_group::GroupAction;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Rerun {
    /// The merge rule makes the attempts act as one, as for `SET`, `INCR` and `SREM`.
    Merges,
    /// The later attempt's marker supersedes the entries of the earlier one, as for `SADD`.
    Supersedes,
    /// The attempts may remove different entries, which no marker brings back. For example, each of two runs of `LPOP` may
    /// take another job. The operation therefore runs again only if no owner has run it.
    Irreversible,
}

impl Operation<'_> {
    /// Returns true if the reply is the only copy of the elements that the operation removes.
    pub(crate) fn is_pop(self) -> bool {
        matches!(
            self,
            Self::List(ListOp::Pop { .. })
                | Self::Sorted(SortedOp::RemoveRange { returns: true, .. })
                | Self::Set(SetOp::Pick { remove: true, .. })
        )
    }

    pub(crate) fn rerun(self) -> Rerun {
        match self {
            Self::Set(SetOp::Add(_)) | Self::Hash(HashOp::Set { .. }) => Rerun::Supersedes,
            Self::Siblings(SiblingsOp::Put { .. }) | Self::Flag(FlagOp::Set(true)) => Rerun::Supersedes,
            Self::Set(SetOp::Pick { remove: true, .. }) => Rerun::Irreversible,
            // A block of registers replaces the blocks that it includes.
            Self::HyperLogLog(SketchOp::Merge(_)) => Rerun::Irreversible,
            Self::Sorted(op) => of_sorted(op),
            Self::List(op) => of_list(op),
            Self::Group(op) if matches!(op.action, GroupAction::Read { .. }) => Rerun::Irreversible,
            // A marker would hide a group's row, or a pending entry that a later cursor has passed.
            Self::Group(_) => Rerun::Merges,
            // A removal writes a head too, which must not bring the stream back after a later `DEL`.
            Self::Stream(op) if op.access() != Access::Read => Rerun::Supersedes,
            Self::Stream(_) => Rerun::Merges,
            Self::Key(_) | Self::Flush(_) | Self::String(_) | Self::Counter(_) | Self::HyperLogLog(_) => Rerun::Merges,
            Self::Set(_) | Self::Hash(_) | Self::Siblings(_) | Self::Flag(_) | Self::Step(_) => Rerun::Merges,
        }
    }
}

fn of_sorted(op: &SortedOp) -> Rerun {
    match op {
        SortedOp::Increment { by, .. } if sorted::mergeable(*by).is_some() => Rerun::Merges,
        SortedOp::Add { rule, .. } | SortedOp::Increment { rule, .. } => {
            // If only the first attempt of `ZADD XX` replaced a score, superseding it would remove the member.
            let may_skip_overwrite = rule.presence == Condition::Present || rule.change != ScoreChange::Any;
            if may_skip_overwrite { Rerun::Irreversible } else { Rerun::Supersedes }
        }
        SortedOp::RemoveRange { selection, returns } if *returns || matches!(selection.range, Range::Rank(..)) => {
            Rerun::Irreversible
        }
        _ => Rerun::Merges,
    }
}

fn of_list(op: &ListOp) -> Rerun {
    match op {
        ListOp::Push { .. } | ListOp::Insert { .. } | ListOp::Import { .. } => Rerun::Supersedes,
        ListOp::Pop { .. } | ListOp::Trim { .. } | ListOp::Set { .. } => Rerun::Irreversible,
        ListOp::Remove { count, .. } | ListOp::QuickRemove { count, .. } if *count != 0 => Rerun::Irreversible,
        _ => Rerun::Merges,
    }
}
