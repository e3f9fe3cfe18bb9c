//! Commands for keys of any type: deletion, existence, type and expiry.

use super::prelude::*;
use crate::api::resp::flags::TIMED;
use crate::api::resp::keys::key_scan::in_redis;
use crate::api::resp::retry;
use crate::data::op::{DeadlineCondition, Key, Op, Reply};
use crate::data::types::Type;

pub const COMMANDS: &[Command] = &[
    multi("del", -2, WRITE, 1, "generic", "Delete keys", del),
    multi("unlink", -2, WRITE | FAST, 1, "generic", "Delete keys", del),
    multi("exists", -2, READ | FAST, 1, "generic", "Count the keys that exist", exists),
    multi("touch", -2, READ | FAST, 1, "generic", "Count the keys that exist", exists),
    keyed("type", 2, READ | FAST, "generic", "Get a key's type", kind),
    keyed("expire", -3, WRITE | FAST | TIMED, "generic", "Set a key's expiry in seconds", expire),
    keyed("pexpire", -3, WRITE | FAST | TIMED, "generic", "Set a key's expiry in milliseconds", expire),
    keyed("expireat", -3, WRITE | FAST, "generic", "Set a key's expiry to a Unix time in seconds", expire),
    keyed("pexpireat", -3, WRITE | FAST, "generic", "Set a key's expiry to a Unix time in milliseconds", expire),
    keyed("persist", 2, WRITE | FAST, "generic", "Remove a key's expiry", persist),
    keyed("ttl", 2, READ | FAST | TIMED, "generic", "Seconds until a key expires", ttl),
    keyed("pttl", 2, READ | FAST | TIMED, "generic", "Milliseconds until a key expires", ttl),
    keyed("expiretime", 2, READ | FAST, "generic", "When a key expires, in seconds", ttl),
    keyed("pexpiretime", 2, READ | FAST, "generic", "When a key expires, in milliseconds", ttl),
    Command { keys: (2, 2, 1), ..plain("object", -2, READ, "generic", "Inspect a key's encoding", object) },
];

fn total(replies: Vec<Reply>) -> Frame {
    Frame::Integer(replies.iter().filter(|reply| matches!(reply, Reply::Bool(true))).count() as i64)
}

fn del(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    // A repeated key is deleted and counted once.
    match distinct(&call.arguments[1..]).as_slice() {
        [key] => Ok(Plan::one(key, Op::Delete, shape::integer)),
        keys => Ok(Plan::each(keys, |_| Op::Delete, total)),
    }
}

fn exists(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    match &call.arguments[1..] {
        [key] => Ok(Plan::one(key, Op::Exists, shape::integer)),
        keys => Ok(Plan::each(keys, |_| Op::Exists, total)),
    }
}

fn kind(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    Ok(Plan::one(&call.arguments[1], Op::Kind, |reply| match Type::of_reply(&reply) {
        Some(types) => Frame::Simple(types.first().map_or("none", |first| in_redis(*first).name())),
        None => unexpected(&reply),
    }))
}

/// The condition that the options of `EXPIRE` place on the key's current expiry.
struct ExpireCondition {
    condition: DeadlineCondition,
    /// True for `XX` with `LT`: the key must have an expiry, and the new one must be earlier.
    less_and_present: bool,
}

fn wanted(call: &Call<'_>) -> Result<ExpireCondition, Refusal> {
    let (mut none, mut some, mut greater, mut less) = (false, false, false, false);
    for option in &call.arguments[3..] {
        match word(option).as_str() {
            "NX" => none = true,
            "XX" => some = true,
            "GT" => greater = true,
            "LT" => less = true,
            _ => return Err(format!("ERR Unsupported option {}", String::from_utf8_lossy(option)).into()),
        }
    }
    if none && (some || greater || less) {
        return Err("ERR NX and XX, GT or LT options at the same time are not compatible".into());
    }
    if greater && less {
        return Err("ERR GT and LT options at the same time are not compatible".into());
    }
    let condition = match (none, some, greater, less) {
        (true, ..) => DeadlineCondition::None,
        // No expiry counts as infinitely late, so `GT` already implies `XX`.
        (_, _, true, _) => DeadlineCondition::Greater,
        (_, _, _, true) => DeadlineCondition::Less,
        (_, true, ..) => DeadlineCondition::Some,
        _ => DeadlineCondition::Always,
    };
    Ok(ExpireCondition { condition, less_and_present: some && less })
}

fn expire(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let wanted = wanted(call)?;
    let number = integer(&call.arguments[2])?;
    let invalid = || error::invalid_expire(call.name);
    let mut ms = number;
    if !call.name.starts_with('p') {
        ms = number.checked_mul(1_000).ok_or_else(invalid)?;
    }
    if !call.name.ends_with("at") {
        ms = ms.checked_add(i64::try_from(call.facts.wall_ms()).unwrap_or(i64::MAX)).ok_or_else(invalid)?;
    }
    let at = ms.max(0) as u64;
    let op = Op::SetDeadline { at_ms: Some(at), condition: wanted.condition };
    let key = &call.arguments[1];
    if !wanted.less_and_present {
        return Ok(Plan::one(key, op, shape::integer));
    }
    let (read, key) = (vec![(Key::new(key.clone()), Op::Deadline)], key.clone());
    Ok(Plan::with_results(read, vec![key.clone()], move |mut parts| match parts.remove(0) {
        Ok(expiry) => {
            let has_ttl = matches!(expiry, Reply::Deadline(Some(Some(_))));
            retry::begin_if(has_ttl, Key::new(key), op, |changed| Plan::Now(shape::integer(changed)))
        }
        Err(error) => Plan::Now(error::frame(&error)),
    }))
}

fn persist(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let op = Op::SetDeadline { at_ms: None, condition: DeadlineCondition::Some };
    Ok(Plan::one(&call.arguments[1], op, shape::integer))
}

fn ttl(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let absolute = call.name.ends_with("expiretime");
    let seconds = !call.name.starts_with('p');
    let now = if absolute { 0 } else { call.facts.wall_ms() };
    Ok(Plan::one_with(&call.arguments[1], Op::Deadline, move |reply| {
        Frame::Integer(match reply {
            Reply::Deadline(None) => -2,
            Reply::Deadline(Some(None)) => -1,
            Reply::Deadline(Some(Some(at))) => {
                let left = i64::try_from(at.saturating_sub(now)).unwrap_or(i64::MAX);
                if seconds { left.saturating_add(500) / 1_000 } else { left }
            }
            other => return unexpected(&other),
        })
    }))
}

fn object(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    match word(&call.arguments[1]).as_str() {
        "ENCODING" => {
            subcommand_arity(call, 3..=3)?;
            Ok(Plan::one(&call.arguments[2], Op::Kind, |reply| match Type::of_reply(&reply).as_deref() {
                Some([]) => Frame::Null,
                Some([Type::String | Type::HyperLogLog, ..]) => Frame::text("raw"),
                Some([Type::Set | Type::Hash, ..]) => Frame::text("hashtable"),
                Some([Type::SortedSet, ..]) => Frame::text("skiplist"),
                Some([Type::List, ..]) => Frame::text("quicklist"),
                Some([other, ..]) => Frame::text(other.name()),
                None => unexpected(&reply),
            }))
        }
        "REFCOUNT" => {
            subcommand_arity(call, 3..=3)?;
            Ok(Plan::one(&call.arguments[2], Op::Exists, |reply| match reply {
                Reply::Bool(true) => Frame::Integer(1),
                _ => Frame::Null,
            }))
        }
        "FREQ" | "IDLETIME" => {
            Err("ERR OBJECT FREQ and IDLETIME are not supported: nothing is evicted, so access is not tracked".into())
        }
        "HELP" => Ok(Plan::Now(Frame::lines(&[
            "OBJECT <subcommand> <key>:",
            "ENCODING <key>",
            "    The key's encoding.",
            "REFCOUNT <key>",
            "    1.",
        ]))),
        _ => Err(unknown_subcommand(call)),
    }
}
