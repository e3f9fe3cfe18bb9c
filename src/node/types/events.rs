//! Names the keyspace events of a write, as Redis does.

use crate::data::id::Namespace;
use crate::data::list::{End, ListOp};
use crate::data::mutation::{Delta, Effect};
use crate::data::notification::{EventClass, Notice, Notified};
use crate::data::op::{Key, Reply, SetExpiry};
use crate::data::operation::{HashOp, KeyOp, Operation, SetOp, StringOp};
use crate::data::path::Component;
use crate::data::section::Section;
use crate::data::sorted::{Range, SortedOp};
use crate::data::step::StepOp;
use crate::data::stream::StreamOp;
use crate::data::stream_group::{GroupAction, GroupReply};

type Named = (EventClass, &'static str);

const DELETED: Named = (EventClass::Generic, "del");

/// Returns the selected events of a write with this reply. `delta` is `None` if the write changes no row.
pub(crate) fn notices(
    notified: Notified,
    key: &Key,
    operation: Operation,
    reply: &Reply,
    delta: Option<&Delta>,
) -> Vec<Notice> {
    let events = match delta {
        _ if !notified.is_on() || key.namespace.0 >= Namespace::COUNT => return Vec::new(),
        Some(delta) => first_event(operation, reply, delta).map(|first| [Some(first), second_event(operation, delta)]),
        // The earlier steps of a paged deletion may have removed everything.
        None => (operation == Operation::Key(KeyOp::FinishDelete)).then_some([Some(DELETED), None]),
    };
    let selected = events.into_iter().flatten().flatten().filter(|(class, _)| notified.covers(*class));
    selected.map(|(_, event)| Notice { key: key.clone(), event }).collect()
}

/// Renames the events of a step of a longer removal. The last step of a `DEL` publishes that command's event.
pub(crate) fn as_part(mut notices: Vec<Notice>, operation: Operation) -> Vec<Notice> {
    notices.retain(|_| matches!(operation, Operation::List(_)));
    notices.iter_mut().for_each(|notice| notice.event = "ltrim");
    notices
}

fn effects(delta: &Delta) -> impl Iterator<Item = &Effect> {
    delta.mutations.iter().flat_map(|mutation| &mutation.effects)
}

fn first_event(operation: Operation, reply: &Reply, delta: &Delta) -> Option<Named> {
    // A delta may only remove expired rows, repeat an addition, or record an attempt.
    let is_nothing = match reply {
        Reply::Members(members) | Reply::MemberPage { members, .. } => members.is_empty(),
        Reply::Pairs(pairs) | Reply::PairPage { pairs, .. } => pairs.is_empty(),
        _ => matches!(
            reply,
            Reply::Bool(false) | Reply::Integer(..=0) | Reply::Value(None) | Reply::Old { written: false, .. }
        ),
    };
    let writes_field =
        || effects(delta).any(|effect| effect.path.component >= Component::Field && effect.put.is_some());
    Some(match operation {
        // The replies of these operations do not show whether the key has changed.
        Operation::Counter(increment) => match (increment.field, increment.integer) {
            (None, true) => (EventClass::String, "incrby"),
            (None, false) => (EventClass::String, "incrbyfloat"),
            (Some(_), true) => (EventClass::Hash, "hincrby"),
            (Some(_), false) => (EventClass::Hash, "hincrbyfloat"),
        },
        Operation::String(StringOp::Append(_)) => (EventClass::String, "append"),
        Operation::Hash(HashOp::Set { .. }) => (EventClass::Hash, writes_field().then_some("hset")?),
        Operation::Sorted(SortedOp::Add { .. }) => (EventClass::Sorted, writes_field().then_some("zadd")?),
        Operation::Sorted(SortedOp::Increment { .. }) => (EventClass::Sorted, writes_field().then_some("zincr")?),
        Operation::Siblings(_) | Operation::Flag(_) => (EventClass::String, "set"),
        _ if is_nothing => return None,
        Operation::Key(KeyOp::SetExpiry(at_ms, _)) | Operation::String(StringOp::GetExpire(Some(at_ms))) => match at_ms
        {
            None => (EventClass::Generic, "persist"),
            Some(at_ms) if at_ms > delta.made.wall_ms() => (EventClass::Generic, "expire"),
            Some(_) => DELETED,
        },
        Operation::Key(_) | Operation::String(StringOp::GetDelete) | Operation::Step(StepOp::RemoveLast { .. }) => {
            DELETED
        }
        Operation::String(StringOp::Set { .. }) => (EventClass::String, "set"),
        Operation::Set(SetOp::Add(_)) => (EventClass::Set, "sadd"),
        Operation::Set(SetOp::Pick { .. }) => (EventClass::Set, "spop"),
        Operation::Set(_) => (EventClass::Set, "srem"),
        Operation::Hash(_) => (EventClass::Hash, "hdel"),
        Operation::Sorted(op) => (EventClass::Sorted, sorted_removal(op)),
        Operation::HyperLogLog(_) => (EventClass::String, "pfadd"),
        Operation::List(op) => (EventClass::List, list_write(op)),
        Operation::Stream(StreamOp::Add { .. } | StreamOp::Import { .. }) => (EventClass::Stream, "xadd"),
        Operation::Stream(StreamOp::Delete { .. }) => (EventClass::Stream, "xdel"),
        Operation::Stream(StreamOp::Trim(_)) => (EventClass::Stream, "xtrim"),
        Operation::Stream(StreamOp::SetId { .. } | StreamOp::ImportHead(_)) => (EventClass::Stream, "xsetid"),
        Operation::Group(op) => (EventClass::Stream, group_write(&op.action, &GroupReply::of(reply)?)?),
        Operation::String(_) | Operation::Stream(_) | Operation::Flush(_) | Operation::Step(_) => return None,
    })
}

fn second_event(operation: Operation, delta: &Delta) -> Option<Named> {
    let trims = |effect: &Effect| effect.put.is_none() && Section::ENTRIES.name_at(&effect.path).is_some();
    if matches!(operation, Operation::String(StringOp::Set { expiry: SetExpiry::At(_), .. })) {
        return Some((EventClass::Generic, "expire"));
    }
    let is_capped = matches!(operation, Operation::Stream(StreamOp::Add { trim: Some(_), .. }));
    (is_capped && effects(delta).any(trims)).then_some((EventClass::Stream, "xtrim"))
}

fn sorted_removal(op: &SortedOp) -> &'static str {
    let SortedOp::RemoveRange { selection, returns } = op else { return "zrem" };
    match selection.range {
        _ if *returns && selection.reverse => "zpopmax",
        _ if *returns => "zpopmin",
        Range::Rank(..) => "zremrangebyrank",
        Range::Score(..) => "zremrangebyscore",
        Range::Name(..) => "zremrangebylex",
    }
}

fn list_write(op: &ListOp) -> &'static str {
    match op {
        ListOp::Push { end: End::Left, .. } => "lpush",
        ListOp::Push { .. } | ListOp::Import { .. } => "rpush",
        ListOp::Pop { end: End::Left, .. } => "lpop",
        ListOp::Pop { .. } => "rpop",
        ListOp::Set { .. } => "lset",
        ListOp::Insert { .. } => "linsert",
        ListOp::Trim { .. } => "ltrim",
        _ => "lrem",
    }
}

fn group_write(action: &GroupAction, reply: &GroupReply) -> Option<&'static str> {
    Some(match (action, reply) {
        (GroupAction::Create { .. }, GroupReply::Count(1)) => "xgroup-create",
        (GroupAction::SetId { .. }, GroupReply::Count(1)) => "xgroup-setid",
        (GroupAction::Destroy, GroupReply::Count(1)) => "xgroup-destroy",
        (GroupAction::DeleteConsumer { .. }, GroupReply::Count(_)) => "xgroup-delconsumer",
        (GroupAction::CreateConsumer { .. }, GroupReply::Count(1))
        | (_, GroupReply::Delivered { is_new_consumer: true, .. }) => "xgroup-createconsumer",
        _ => return None,
    })
}
