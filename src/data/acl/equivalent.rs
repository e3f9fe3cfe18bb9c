//! The Redis command whose rules apply to an operation that arrives over HTTP or QUIC.

use crate::data::hyperloglog::SketchOp;
use crate::data::list::{End, ListOp};
use crate::data::operation::{FlagOp, HashOp, KeyOp, Operation, SetOp, SiblingsOp, StringOp};
use crate::data::sorted::{Range, SortedOp};
use crate::data::stream::StreamOp;
use crate::data::stream_group::GroupAction;

/// Returns the command that does the same as `operation`, or `None` if no single command does.
pub(crate) fn command(operation: Operation<'_>) -> Option<&'static str> {
    Some(match operation {
        Operation::Key(op) => match op {
            KeyOp::Type | KeyOp::Types => "type",
            KeyOp::Exists => "exists",
            KeyOp::Expiry => "ttl",
            KeyOp::SetExpiry(Some(_), _) => "expire",
            KeyOp::SetExpiry(None, _) => "persist",
            KeyOp::Delete | KeyOp::DeleteRest | KeyOp::FinishDelete => "del",
        },
        Operation::Flush(_) | Operation::Step(_) => "del",
        Operation::String(op) => match op {
            StringOp::Get => "get",
            StringOp::Set { .. } => "set",
            StringOp::GetDelete => "getdel",
            StringOp::GetExpire(_) => "getex",
            StringOp::Append(_) => "append",
        },
        Operation::Counter(increment) => increment.field.map_or("incrby", |_| "hincrby"),
        Operation::Set(op) => match op {
            SetOp::Add(_) => "sadd",
            SetOp::Remove(_) => "srem",
            SetOp::Contains(_) => "sismember",
            SetOp::Members | SetOp::Page { remove: false, .. } => "smembers",
            SetOp::Length | SetOp::QuickLength => "scard",
            SetOp::Pick { remove: false, .. } => "srandmember",
            SetOp::Pick { remove: true, .. } => "spop",
            SetOp::Page { remove: true, .. } => return None,
        },
        Operation::Hash(op) => match op {
            HashOp::Set { absent_only: false, .. } => "hset",
            HashOp::Set { absent_only: true, .. } => "hsetnx",
            HashOp::Get(_) => "hget",
            HashOp::Remove(_) => "hdel",
            HashOp::All | HashOp::Page { remove: false, .. } => "hgetall",
            HashOp::Length | HashOp::QuickLength => "hlen",
            HashOp::Page { remove: true, .. } => return None,
        },
        Operation::List(op) => return list_command(op),
        Operation::Stream(StreamOp::Exists) => "type",
        Operation::Stream(StreamOp::Length) => "xlen",
        Operation::Stream(StreamOp::Range(_) | StreamOp::Page(_) | StreamOp::Head) => "xrange",
        Operation::Stream(StreamOp::Info) => "xinfo|stream",
        Operation::Stream(_) => return None,
        Operation::Group(op) => match op.action {
            GroupAction::Groups | GroupAction::Export => "xinfo|groups",
            GroupAction::Consumers => "xinfo|consumers",
            GroupAction::Pending { .. } => "xpending",
            _ => return None,
        },
        Operation::Sorted(op) => return sorted_command(op),
        Operation::HyperLogLog(SketchOp::Merge(_)) => "pfadd",
        Operation::HyperLogLog(SketchOp::Count | SketchOp::Registers) => "pfcount",
        Operation::Siblings(SiblingsOp::Get) => "tw.get",
        Operation::Siblings(SiblingsOp::Put { .. }) => "tw.put",
        Operation::Flag(FlagOp::Get | FlagOp::Set(_)) => "tw.flag",
    })
}

fn list_command(op: &ListOp) -> Option<&'static str> {
    Some(match op {
        ListOp::Push { end: End::Left, if_exists: false, .. } => "lpush",
        ListOp::Push { end: End::Left, if_exists: true, .. } => "lpushx",
        ListOp::Push { end: End::Right, if_exists: false, .. } => "rpush",
        ListOp::Push { end: End::Right, if_exists: true, .. } => "rpushx",
        ListOp::Pop { end: End::Left, .. } => "lpop",
        ListOp::Pop { end: End::Right, .. } => "rpop",
        ListOp::Length => "llen",
        ListOp::Range { .. } | ListOp::Page { .. } => "lrange",
        ListOp::Index { .. } => "lindex",
        ListOp::Set { .. } => "lset",
        ListOp::Insert { .. } => "linsert",
        ListOp::Remove { .. } | ListOp::RemoveId { .. } | ListOp::RemoveIds { .. } => "lrem",
        ListOp::QuickRemove { .. } | ListOp::RemoveEqual { .. } => "lrem",
        ListOp::Trim { .. } => "ltrim",
        ListOp::Positions { .. } => "lpos",
        ListOp::Import { .. } => return None,
    })
}

fn sorted_command(op: &SortedOp) -> Option<&'static str> {
    Some(match op {
        SortedOp::Add { .. } => "zadd",
        SortedOp::Increment { .. } => "zincrby",
        SortedOp::Remove { .. } => "zrem",
        SortedOp::Scores { .. } => "zscore",
        SortedOp::Range { .. } => "zrange",
        SortedOp::Count { range } if *range == Range::ALL => "zcard",
        SortedOp::Count { .. } => "zcount",
        SortedOp::Rank { .. } => "zrank",
        SortedOp::Page { .. } => "zscan",
        SortedOp::Pick { .. } => "zrandmember",
        // Of Redis's commands, only the pops return the members that they remove.
        SortedOp::RemoveRange { selection, returns: true } => match (&selection.range, selection.offset) {
            (Range::Rank(0, _), 0) if selection.reverse => "zpopmax",
            (Range::Rank(0, _), 0) => "zpopmin",
            _ => return None,
        },
        SortedOp::RemoveRange { selection, .. } => match selection.range {
            Range::Rank(..) => "zremrangebyrank",
            Range::Score(..) => "zremrangebyscore",
            Range::Name(..) => "zremrangebylex",
        },
    })
}
