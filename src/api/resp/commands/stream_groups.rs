//! The commands that manage and describe consumer groups and their pending entries.

use bytes::Bytes;

use super::prelude::*;
use super::{stream_report, streams};
use crate::api::resp::stream::read::probe_group;
use crate::api::resp::stream::syntax::{self, entry_frames, id_frame};
use crate::data::op::Op;
use crate::data::stream::{StreamId, StreamOp};
use crate::data::stream_group::{Claim, ClaimTime, GroupAction, GroupOp, GroupReply};

const GROUP: &str = "stream";
const NEEDS_KEY: &str = "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use \
    the MKSTREAM option to create an empty stream automatically.";
const XGROUP_HELP: &[&str] = &[
    "XGROUP CREATE <key> <group> <id|$> [MKSTREAM] [ENTRIESREAD <count>]",
    "XGROUP SETID <key> <group> <id|$> [ENTRIESREAD <count>]",
    "XGROUP DESTROY <key> <group>",
    "XGROUP CREATECONSUMER|DELCONSUMER <key> <group> <consumer>",
];
const XINFO_HELP: &[&str] =
    &["XINFO STREAM <key> [FULL [COUNT <count>]]", "XINFO GROUPS <key>", "XINFO CONSUMERS <key> <group>"];

pub(super) const COMMANDS: &[Command] = &[
    Command { keys: (2, 2, 1), ..plain("xgroup", -2, WRITE, GROUP, "Manage groups and consumers", xgroup) },
    Command { keys: (2, 2, 1), ..plain("xinfo", -2, READ, GROUP, "Describe a stream or its groups", xinfo) },
    keyed("xack", -4, WRITE | FAST, GROUP, "Acknowledge entries", xack),
    keyed("xpending", -3, READ, GROUP, "List pending entries", xpending),
    keyed("xclaim", -6, WRITE | FAST, GROUP, "Take over pending entries", xclaim),
    keyed("xautoclaim", -6, WRITE | FAST, GROUP, "Take over idle entries", xautoclaim),
];

/// The kinds of commands whose replies to one [`GroupReply`] differ.
#[derive(Clone, Copy)]
enum Kind {
    Create { makes_stream: bool },
    SetId,
    Destroy,
    Consumer,
    Info,
    Ack,
    Pending,
    Claim { is_auto: bool, just_id: bool },
}

/// Plans `action` on the key and the group with which `names` starts. If the arguments were invalid, a missing key or group
/// takes precedence over their error, as in Redis.
fn plan(names: &[Bytes], kind: Kind, action: Result<GroupAction, Refusal>) -> Result<Plan, Refusal> {
    let (key, group) = (names[0].clone(), names.get(1).cloned().unwrap_or_default());
    let (op, refusal) = match action {
        Ok(action) => (Op::from(GroupOp { group: group.clone(), action }), None),
        Err(refusal) => (probe_group(group.clone()), Some(refusal)),
    };
    Ok(Plan::one_with(&names[0], op, move |reply| {
        let Some(decoded) = GroupReply::of(&reply) else { return unexpected(&reply) };
        let early = absent(kind, &decoded, &key, &group).or(refusal.map(Frame::Error));
        early.or_else(|| present(kind, decoded)).unwrap_or_else(|| unexpected(&reply))
    }))
}

/// Returns the command's reply if it needs a stream or a group that is missing.
fn absent(kind: Kind, reply: &GroupReply, key: &[u8], group: &[u8]) -> Option<Frame> {
    let has_stream = matches!(reply, GroupReply::NoGroup);
    if !has_stream && !matches!(reply, GroupReply::NoStream) {
        return None;
    }
    let (key, group) = (String::from_utf8_lossy(key), String::from_utf8_lossy(group));
    Some(match (kind, has_stream) {
        (Kind::Create { makes_stream: true }, _) | (Kind::Create { .. }, true) => return None,
        (Kind::Ack, _) | (Kind::Destroy, true) => Frame::Integer(0),
        (Kind::Pending | Kind::Claim { .. }, _) => {
            Frame::error(format!("NOGROUP No such key '{key}' or consumer group '{group}'"))
        }
        (Kind::Info, false) => Frame::error(error::NO_SUCH_KEY),
        (_, false) => Frame::error(NEEDS_KEY),
        (_, true) => Frame::error(format!("NOGROUP No such consumer group '{group}' for key name '{key}'")),
    })
}

fn array<T>(items: Vec<T>, frame: impl FnMut(T) -> Frame) -> Frame {
    Frame::Array(items.into_iter().map(frame).collect())
}

/// Returns the reply of a command that has run.
fn present(kind: Kind, reply: GroupReply) -> Option<Frame> {
    Some(match (kind, reply) {
        (Kind::Create { .. }, GroupReply::Count(0)) => Frame::error("BUSYGROUP Consumer Group name already exists"),
        (Kind::Create { .. } | Kind::SetId, GroupReply::Count(_)) => Frame::OK,
        (_, GroupReply::Count(count)) => Frame::unsigned(count),
        (Kind::Claim { is_auto, just_id }, GroupReply::Delivered { entries, deleted, next, .. }) => {
            let taken =
                if just_id { array(entries, |it| id_frame(it.id)) } else { Frame::Array(entry_frames(&entries)) };
            if is_auto { Frame::Array(vec![id_frame(next), taken, array(deleted, id_frame)]) } else { taken }
        }
        (_, GroupReply::Pending { pending, now_ms }) => array(pending, |it| {
            let idle = Frame::unsigned(now_ms.saturating_sub(it.delivered_ms));
            Frame::Array(vec![id_frame(it.id), Frame::Bulk(it.consumer), idle, Frame::unsigned(it.deliveries)])
        }),
        (Kind::Info, GroupReply::Consumers { consumers, now_ms, .. }) => array(consumers, |it| {
            let (pending, idle) = (Frame::unsigned(it.pending), Frame::unsigned(now_ms.saturating_sub(it.seen_ms)));
            let inactive =
                it.active_ms.map_or(Frame::Integer(-1), |at_ms| Frame::unsigned(now_ms.saturating_sub(at_ms)));
            Frame::map(vec![
                ("name", Frame::Bulk(it.name)),
                ("pending", pending),
                ("idle", idle),
                ("inactive", inactive),
            ])
        }),
        (_, GroupReply::Consumers { mut consumers, ends: Some((low, high)), .. }) => {
            consumers.retain(|it| it.pending > 0);
            let total = Frame::unsigned(consumers.iter().map(|it| it.pending).sum());
            let each =
                array(consumers, |it| Frame::Array(vec![Frame::Bulk(it.name), Frame::text(it.pending.to_string())]));
            Frame::Array(vec![total, id_frame(low), id_frame(high), each])
        }
        (_, GroupReply::Consumers { .. }) => {
            Frame::Array(vec![Frame::Integer(0), Frame::Null, Frame::Null, Frame::NullArray])
        }
        (_, GroupReply::Groups(groups)) => array(groups, |it| {
            Frame::map(vec![
                ("name", Frame::Bulk(it.name)),
                ("consumers", Frame::unsigned(it.consumers)),
                ("pending", Frame::unsigned(it.pending)),
                ("last-delivered-id", id_frame(it.last_delivered)),
                ("entries-read", it.entries_read.map_or(Frame::Null, Frame::unsigned)),
                ("lag", it.lag.map_or(Frame::Null, Frame::unsigned)),
            ])
        }),
        _ => return None,
    })
}

fn bad_option(call: &Call<'_>) -> Refusal {
    let (name, subcommand) = (call.name.to_ascii_uppercase(), String::from_utf8_lossy(&call.arguments[1]));
    format!("ERR unknown subcommand or wrong number of arguments for '{subcommand}'. Try {name} HELP.").into()
}

fn xgroup(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let names = &call.arguments[2..];
    match (word(&call.arguments[1]).as_str(), names) {
        (name @ ("CREATE" | "SETID"), [_, _, id, options @ ..]) => set_start(call, name == "CREATE", id, options),
        ("DESTROY", [_, _]) => plan(names, Kind::Destroy, Ok(GroupAction::Destroy)),
        ("CREATECONSUMER", [_, _, name]) => {
            plan(names, Kind::Consumer, Ok(GroupAction::CreateConsumer { consumer: name.clone() }))
        }
        ("DELCONSUMER", [_, _, name]) => {
            plan(names, Kind::Consumer, Ok(GroupAction::DeleteConsumer { consumer: name.clone(), from: StreamId::MIN }))
        }
        ("HELP", []) => Ok(Plan::Now(Frame::lines(XGROUP_HELP))),
        ("CREATE" | "SETID" | "DESTROY" | "CREATECONSUMER" | "DELCONSUMER" | "HELP", _) => {
            Err(wrong_subcommand_arity(call))
        }
        _ => Err(unknown_subcommand(call)),
    }
}

/// Plans `XGROUP CREATE` or `XGROUP SETID`.
fn set_start(call: &Call<'_>, creates: bool, id: &[u8], options: &[Bytes]) -> Result<Plan, Refusal> {
    let (mut makes_stream, mut entries_read, mut options) = (false, None, options.iter());
    while let Some(option) = options.next() {
        match word(option).as_str() {
            "MKSTREAM" if creates => makes_stream = true,
            "ENTRIESREAD" => match integer(options.next().ok_or_else(|| bad_option(call))?)? {
                count @ -1.. => entries_read = u64::try_from(count).ok(),
                _ => return Err("ERR value for ENTRIESREAD must be positive or -1".into()),
            },
            _ => return Err(bad_option(call)),
        }
    }
    let start = (id != b"$").then(|| if creates { syntax::id(id) } else { syntax::bound(id, 0) }).transpose();
    if !creates {
        return plan(&call.arguments[2..], Kind::SetId, start.map(|start| GroupAction::SetId { start, entries_read }));
    }
    let action = start.map(|start| GroupAction::Create { start, entries_read, makes_stream });
    plan(&call.arguments[2..], Kind::Create { makes_stream }, action)
}

fn xinfo(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let names = &call.arguments[2..];
    match (word(&call.arguments[1]).as_str(), names) {
        ("STREAM", [key]) => Ok(Plan::one(key, StreamOp::Info.into(), streams::info)),
        ("STREAM", [key, full]) if is(full, "FULL") => Ok(stream_report::plan(key, None)),
        ("STREAM", [key, full, option, count]) if is(full, "FULL") && is(option, "COUNT") => {
            Ok(stream_report::plan(key, Some(integer(count)?)))
        }
        ("STREAM", [key, ..]) => {
            streams::by_presence(key, Frame::error(error::NO_SUCH_KEY), Frame::Error(bad_option(call)))
        }
        ("GROUPS", [_]) => plan(names, Kind::Info, Ok(GroupAction::Groups)),
        ("CONSUMERS", [_, _]) => plan(names, Kind::Info, Ok(GroupAction::Consumers)),
        ("HELP", []) => Ok(Plan::Now(Frame::lines(XINFO_HELP))),
        ("STREAM" | "GROUPS" | "CONSUMERS" | "HELP", _) => Err(wrong_subcommand_arity(call)),
        _ => Err(unknown_subcommand(call)),
    }
}

fn xack(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    plan(&call.arguments[1..], Kind::Ack, syntax::ids(&call.arguments[3..]).map(|ids| GroupAction::Ack { ids }))
}

fn xpending(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let (min_idle_ms, range) = match &call.arguments[3..] {
        [] => return plan(&call.arguments[1..], Kind::Pending, Ok(GroupAction::Consumers)),
        rest if !(3..=6).contains(&rest.len()) => return Err(SYNTAX.into()),
        [option, ms, range @ ..] if is(option, "IDLE") => (integer(ms)?.max(0) as u64, range),
        range => (0, range),
    };
    let [low, high, count, consumer @ ..] = range else { return Err(SYNTAX.into()) };
    let (count, from, to) = (integer(count)?.max(0) as u64, syntax::low(low)?, syntax::high(high)?);
    let action = GroupAction::Pending { from, to, count, consumer: consumer.first().cloned(), min_idle_ms };
    plan(&call.arguments[1..], Kind::Pending, Ok(action))
}

/// Parses the consumer and the minimum idle time of a claim.
fn claim_of(call: &Call<'_>, bad_time: &'static str) -> Result<Claim, Refusal> {
    let min_idle_ms = integer_or(&call.arguments[4], bad_time)?.max(0) as u64;
    Ok(Claim { consumer: call.arguments[3].clone(), min_idle_ms, ..Claim::default() })
}

fn xclaim(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let ids: Vec<StreamId> = call.arguments[5..].iter().map_while(|id| syntax::id(id).ok()).collect();
    let claim = claim_options(call, &call.arguments[5 + ids.len()..]);
    let kind = Kind::Claim { is_auto: false, just_id: claim.as_ref().is_ok_and(|claim| claim.just_id) };
    plan(&call.arguments[1..], kind, claim.map(|claim| GroupAction::Claim { claim, ids }))
}

fn claim_options(call: &Call<'_>, options: &[Bytes]) -> Result<Claim, Refusal> {
    let (mut claim, mut options) = (claim_of(call, "ERR Invalid min-idle-time argument for XCLAIM")?, options.iter());
    while let Some(option) = options.next() {
        let name = word(option);
        // A negative number selects the option's default.
        let number = |value: &Bytes| match integer(value) {
            Ok(number) => Ok(u64::try_from(number).ok()),
            Err(_) => Err(format!("ERR Invalid {name} option argument for XCLAIM")),
        };
        let value = if matches!(name.as_str(), "FORCE" | "JUSTID") { None } else { options.next() };
        match (name.as_str(), value) {
            ("FORCE", _) => claim.force = true,
            ("JUSTID", _) => claim.just_id = true,
            ("IDLE", Some(ms)) => claim.time = number(ms)?.map(ClaimTime::Idle),
            ("TIME", Some(ms)) => claim.time = number(ms)?.map(ClaimTime::At),
            ("RETRYCOUNT", Some(count)) => claim.retry_count = number(count)?,
            ("LASTID", Some(id)) => claim.last_id = Some(syntax::id(id)?),
            _ => return Err(format!("ERR Unrecognized XCLAIM option '{}'", String::from_utf8_lossy(option)).into()),
        }
    }
    Ok(claim)
}

fn xautoclaim(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let mut claim = claim_of(call, "ERR Invalid min-idle-time argument for XAUTOCLAIM")?;
    let (from, mut count, mut options) = (syntax::low(&call.arguments[5])?, 100, call.arguments[6..].iter());
    while let Some(option) = options.next() {
        match word(option).as_str() {
            "JUSTID" => claim.just_id = true,
            "COUNT" => match integer(options.next().ok_or(SYNTAX)?) {
                Ok(given @ 1..) if given <= i64::MAX / 16 => count = given as u64,
                _ => return Err("ERR COUNT must be > 0".into()),
            },
            _ => return Err(SYNTAX.into()),
        }
    }
    let kind = Kind::Claim { is_auto: true, just_id: claim.just_id };
    plan(&call.arguments[1..], kind, Ok(GroupAction::AutoClaim { claim, from, count }))
}
