//! List commands on one key. `pops` has the moves, and the pops that block or name several keys.

use super::prelude::*;
use crate::data::list::{self, End, ListOp};
use crate::data::op::Reply;
use crate::node::types::check_count;

const GROUP: &str = "list";
const PUSHES: Flags = WRITE | DENYOOM | FAST;

pub(super) const COMMANDS: &[Command] = &[
    keyed("lpush", -3, PUSHES, GROUP, "Add elements at the head", push),
    keyed("rpush", -3, PUSHES, GROUP, "Add elements at the tail", push),
    keyed("lpushx", -3, PUSHES, GROUP, "Add elements at the head if the list exists", push),
    keyed("rpushx", -3, PUSHES, GROUP, "Add elements at the tail if the list exists", push),
    keyed("lpop", -2, WRITE | POPS | FAST, GROUP, "Remove and return the first elements", pop),
    keyed("rpop", -2, WRITE | POPS | FAST, GROUP, "Remove and return the last elements", pop),
    keyed("llen", 2, READ | FAST, GROUP, "Count the elements", llen),
    keyed("lrange", 4, READ, GROUP, "Get a range of elements", lrange),
    keyed("lindex", 3, READ, GROUP, "Get the element at an index", lindex),
    keyed("lset", 4, WRITE | DENYOOM, GROUP, "Replace the element at an index", lset),
    keyed("linsert", 5, WRITE | DENYOOM, GROUP, "Insert an element beside another", linsert),
    keyed("lrem", 4, WRITE, GROUP, "Remove the elements that have a value", lrem),
    keyed("ltrim", 4, WRITE, GROUP, "Keep only a range of elements", ltrim),
    keyed("lpos", -3, READ, GROUP, "Find the indexes of a value", lpos),
];

fn plan(call: &Call<'_>, op: ListOp, shape: fn(Reply) -> Frame) -> Result<Plan, Refusal> {
    Ok(Plan::one(&call.arguments[1], op.into(), shape))
}

/// Plans a reply that depends only on whether the list exists.
fn by_presence(call: &Call<'_>, missing: Frame, present: Frame) -> Result<Plan, Refusal> {
    let shape = move |length| if length == Reply::Integer(0) { missing } else { present };
    Ok(Plan::one_with(&call.arguments[1], ListOp::Length.into(), shape))
}

fn end_of(call: &Call<'_>) -> End {
    if call.name.starts_with('l') { End::Left } else { End::Right }
}

fn unsigned(argument: &[u8], refusal: &'static str) -> Result<u64, Refusal> {
    u64::try_from(integer_or(argument, refusal)?).map_err(|_| refusal.into())
}

fn push(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    // The coordinator checks the count too, but only after the elements have been encoded and decoded.
    check_count(call.arguments[2..].iter(), call.server.options.message_size_max).map_err(|cause| error::of(&cause))?;
    let (values, if_exists) = (call.arguments[2..].to_vec(), call.name.ends_with('x'));
    plan(call, ListOp::Push { end: end_of(call), values, if_exists }, shape::integer)
}

fn pop(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let end = end_of(call);
    let count = match &call.arguments[2..] {
        [] => return plan(call, ListOp::Pop { end, count: 1 }, shape::first),
        [count] => unsigned(count, "ERR value is out of range, must be positive")?,
        _ => return Err(error::wrong_arity(call.name)),
    };
    if count == 0 {
        return by_presence(call, Frame::NullArray, Frame::Array(Vec::new()));
    }
    plan(call, ListOp::Pop { end, count }, |reply| match reply {
        Reply::Members(elements) if elements.is_empty() => Frame::NullArray,
        reply => shape::array(reply),
    })
}

fn llen(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    plan(call, ListOp::Length, shape::integer)
}

fn lrange(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    plan(call, ListOp::Range { start: integer(&call.arguments[2])?, stop: integer(&call.arguments[3])? }, shape::array)
}

/// Like `LSET`, this looks the key up before it reports an invalid index, as Redis does.
fn lindex(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    match integer(&call.arguments[2]) {
        Ok(index) => plan(call, ListOp::Index { index }, shape::value),
        Err(refusal) => by_presence(call, Frame::Null, Frame::Error(refusal)),
    }
}

fn lset(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    match integer(&call.arguments[2]) {
        Ok(index) => plan(call, ListOp::Set { index, value: call.arguments[3].clone() }, shape::ok_or_null),
        Err(refusal) => by_presence(call, Frame::error(error::NO_SUCH_KEY), Frame::Error(refusal)),
    }
}

fn linsert(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let before = is(&call.arguments[2], "BEFORE");
    if !before && !is(&call.arguments[2], "AFTER") {
        return Err(SYNTAX.into());
    }
    let (pivot, value) = (call.arguments[3].clone(), call.arguments[4].clone());
    plan(call, ListOp::Insert { before, pivot, value }, shape::integer)
}

fn lrem(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    plan(call, ListOp::Remove { count: integer(&call.arguments[2])?, value: call.arguments[3].clone() }, shape::integer)
}

fn ltrim(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    plan(call, ListOp::Trim { start: integer(&call.arguments[2])?, stop: integer(&call.arguments[3])? }, |_| Frame::OK)
}

fn rank(argument: &[u8]) -> Result<i64, Refusal> {
    match integer(argument)? {
        0 => Err("ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative \
                  to start from the end of the list"
            .into()),
        i64::MIN => Err(format!("ERR value is out of range, value must between -{0} and {0}", i64::MAX).into()),
        rank => Ok(rank),
    }
}

fn lpos(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let (mut first, mut count, mut max_len) = (1, None, 0);
    for pair in call.arguments[3..].chunks(2) {
        match (word(&pair[0]).as_str(), pair.get(1)) {
            ("RANK", Some(value)) => first = rank(value)?,
            ("COUNT", Some(value)) => count = Some(unsigned(value, "ERR COUNT can't be negative")?),
            ("MAXLEN", Some(value)) => max_len = unsigned(value, "ERR MAXLEN can't be negative")?,
            _ => return Err(SYNTAX.into()),
        }
    }
    let op = ListOp::Positions { value: call.arguments[2].clone(), rank: first, count: count.unwrap_or(1), max_len };
    Ok(Plan::one_with(&call.arguments[1], op.into(), move |reply| {
        let Some(indexes) = list::positions_of(&reply) else { return unexpected(&reply) };
        let mut indexes = indexes.into_iter().map(Frame::unsigned);
        if count.is_some() { Frame::Array(indexes.collect()) } else { indexes.next().unwrap_or(Frame::Null) }
    }))
}
