//! The commands on the entries of one stream. See also `stream_reads` and `stream_groups`.

use bytes::Bytes;

use super::prelude::*;
use crate::api::resp::stream::syntax::{self, entry_frames, id_frame};
use crate::data::list::End;
use crate::data::op::{Key, Op, Reply, RequestError};
use crate::data::stream::{Entry, Info, Keep, NewId, Span, StreamId, StreamOp, Trim, entries_of};
use crate::node::types::check_count;

const GROUP: &str = "stream";
/// The most entries that a trim with `~` removes by default.
const DEFAULT_LIMIT: u64 = 10_000;

pub(super) const COMMANDS: &[Command] = &[
    keyed("xadd", -5, WRITE | DENYOOM | FAST, GROUP, "Add an entry", xadd),
    keyed("xlen", 2, READ | FAST, GROUP, "Count the entries", |call| plan(call, StreamOp::Length, shape::integer)),
    keyed("xrange", -4, READ, GROUP, "Get entries, oldest first", xrange),
    keyed("xrevrange", -4, READ, GROUP, "Get entries, newest first", xrange),
    keyed("xdel", -3, WRITE | FAST, GROUP, "Remove entries", xdel),
    keyed("xtrim", -4, WRITE, GROUP, "Remove the oldest entries", xtrim),
    keyed("xsetid", -3, WRITE | DENYOOM | FAST, GROUP, "Set the last ID", xsetid),
];

fn plan(call: &Call<'_>, op: StreamOp, shape: fn(Reply) -> Frame) -> Result<Plan, Refusal> {
    Ok(Plan::one(&call.arguments[1], op.into(), shape))
}

/// Plans a reply that depends only on whether the stream exists.
pub(super) fn by_presence(key: &Bytes, missing: Frame, present: Frame) -> Result<Plan, Refusal> {
    let shape = move |reply: Reply| if matches!(reply, Reply::StreamHead(Some(_))) { present } else { missing };
    Ok(Plan::one_with(key, StreamOp::Head.into(), shape))
}

fn unsigned(argument: &[u8], negative: &'static str) -> Result<u64, Refusal> {
    u64::try_from(integer(argument)?).map_err(|_| negative.into())
}

/// The options of `XADD` or `XTRIM`, and the ID and the fields that follow those of `XADD`.
#[derive(Default)]
struct Options<'a> {
    trim: Option<Trim>,
    if_exists: bool,
    entry: Option<(NewId, &'a [Bytes])>,
}

/// `default_limit` applies to an approximate trim without a `LIMIT`.
fn options(mut rest: &[Bytes], is_add: bool, default_limit: u64) -> Result<Options<'_>, Refusal> {
    let (mut options, mut limit) = (Options::default(), None);
    while options.entry.is_none() && !rest.is_empty() {
        match rest {
            [option, first, tail @ ..] if is(option, "MAXLEN") || is(option, "MINID") => {
                if options.trim.is_some() {
                    return Err("ERR syntax error, MAXLEN and MINID options at the same time are not compatible".into());
                }
                let is_approximate = is(first, "~");
                let has_sign = is_approximate || is(first, "=");
                let (threshold, tail) = tail.split_first().filter(|_| has_sign).unwrap_or((first, tail));
                let keep = match is(option, "MAXLEN") {
                    true => Keep::MaxLen(unsigned(threshold, "ERR The MAXLEN argument must be >= 0.")?),
                    false => Keep::MinId(syntax::id(threshold)?),
                };
                (options.trim, rest) = (Some(Trim { keep, is_approximate, limit: 0 }), tail);
            }
            [option, count, tail @ ..] if is(option, "LIMIT") => {
                (limit, rest) = (Some(unsigned(count, "ERR The LIMIT argument must be >= 0.")?), tail);
            }
            [option, tail @ ..] if is_add && is(option, "NOMKSTREAM") => (options.if_exists, rest) = (true, tail),
            [id, fields @ ..] if is_add => options.entry = Some((syntax::new_id(id)?, fields)),
            _ => return Err(SYNTAX.into()),
        }
    }
    let mistake = match (options.trim, limit) {
        (Some(trim), _) if trim.is_approximate => {
            return Ok(Options { trim: Some(Trim { limit: limit.unwrap_or(default_limit), ..trim }), ..options });
        }
        (_, None) => return Ok(options),
        (None, Some(1..)) => "LIMIT cannot be used without specifying a trimming strategy",
        (None, _) if !is_add => "XTRIM must be called with a trimming strategy",
        _ => "LIMIT cannot be used without the special ~ option",
    };
    Err(format!("{SYNTAX}, {mistake}").into())
}

fn xadd(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    // An addition runs in one step, and the next one trims further. Under the client's ID, the limit is part of the write's stored
    // fingerprint, and cannot change.
    let limit = if call.is_named { DEFAULT_LIMIT } else { Trim::APPROXIMATE_PAGE };
    let Options { trim, if_exists, entry } = options(&call.arguments[2..], true, limit)?;
    let entry = entry.filter(|(_, fields)| !fields.is_empty() && fields.len().is_multiple_of(2));
    let (id, fields) = entry.ok_or_else(|| error::wrong_arity(call.name))?;
    if id == NewId::Exact(StreamId::MIN) {
        return Err("ERR The ID specified in XADD must be greater than 0-0".into());
    }
    check_count(fields.chunks(2), call.server.options.message_size_max)?;
    let add = |trim| StreamOp::Add { id, fields: fields.to_vec(), if_exists, trim };
    let Some(exact) = trim.filter(|trim| !trim.is_approximate && !call.is_named) else {
        return plan(call, add(trim), shape::value);
    };
    // A trim that is too large for a serial addition follows it.
    let (key, untrimmed) = (call.arguments[1].clone(), add(None));
    let first = vec![(Key::new(key.clone()), Op::from(add(trim)))];
    Ok(Plan::with_results(first, Vec::new(), move |mut results| match results.remove(0) {
        Ok(added) => Plan::Now(shape::value(added)),
        Err(RequestError::CollectionTooLarge { .. }) => Plan::then(&key.clone(), untrimmed.into(), move |added| {
            Plan::one_with(&key, StreamOp::Trim(exact).into(), move |_| shape::value(added))
        }),
        Err(error) => Plan::Now(error::frame(&error)),
    }))
}

fn xtrim(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    plan(call, StreamOp::Trim(options(&call.arguments[2..], false, DEFAULT_LIMIT)?.trim.ok_or(SYNTAX)?), shape::integer)
}

fn xrange(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let (from, low, high) = if call.name == "xrange" { (End::Left, 2_usize, 3_usize) } else { (End::Right, 3, 2) };
    let (low, high, mut count) = (syntax::low(&call.arguments[low])?, syntax::high(&call.arguments[high])?, u64::MAX);
    for pair in call.arguments[4..].chunks(2) {
        count = integer(pair.get(1).filter(|_| is(&pair[0], "COUNT")).ok_or(SYNTAX)?)?.max(0) as u64;
    }
    if count == 0 {
        return by_presence(&call.arguments[1], Frame::Array(Vec::new()), Frame::NullArray);
    }
    plan(call, StreamOp::Range(Span { low, high, from, count }), |reply| {
        entries_of(&reply).map_or_else(|| unexpected(&reply), |entries| Frame::Array(entry_frames(&entries)))
    })
}

fn xdel(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    match syntax::ids(&call.arguments[2..]) {
        Ok(ids) => plan(call, StreamOp::Delete { ids }, shape::integer),
        Err(refusal) => by_presence(&call.arguments[1], Frame::Integer(0), Frame::Error(refusal)),
    }
}

fn xsetid(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let (last_id, mut entries_added, mut max_deleted_id) = (syntax::id(&call.arguments[2])?, None, None);
    for pair in call.arguments[3..].chunks(2) {
        match (word(&pair[0]).as_str(), pair.get(1)) {
            ("ENTRIESADDED", Some(count)) => {
                entries_added = Some(unsigned(count, "ERR entries_added must be positive")?)
            }
            ("MAXDELETEDID", Some(id)) => max_deleted_id = Some(syntax::id(id)?).filter(|id| *id != StreamId::MIN),
            _ => return Err(SYNTAX.into()),
        }
        if max_deleted_id > Some(last_id) {
            return Err("ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id".into());
        }
    }
    plan(call, StreamOp::SetId { last_id, entries_added, max_deleted_id }, shape::ok_or_null)
}

/// Returns the fields with which both forms of `XINFO STREAM` begin. Client libraries expect the two fields that describe
/// Redis's own storage.
pub(super) fn summary(info: &Info) -> Vec<(&'static str, Frame)> {
    vec![
        ("length", Frame::unsigned(info.length)),
        ("radix-tree-keys", Frame::Integer(0)),
        ("radix-tree-nodes", Frame::Integer(0)),
        ("last-generated-id", id_frame(info.head.last_id)),
        ("max-deleted-entry-id", id_frame(info.head.max_deleted_id)),
        ("entries-added", Frame::unsigned(info.head.entries_added)),
        ("recorded-first-entry-id", id_frame(info.first.as_ref().map_or(StreamId::MIN, |first| first.id))),
    ]
}

/// Returns the reply to `XINFO STREAM` without `FULL`.
pub(super) fn info(reply: Reply) -> Frame {
    let Reply::StreamInfo(Some(info)) = reply else {
        return Frame::error(error::NO_SUCH_KEY);
    };
    let entry = |entry: Option<Entry>| entry_frames(entry.as_slice()).pop().unwrap_or(Frame::Null);
    let mut fields = summary(&info);
    fields.extend([
        ("groups", Frame::unsigned(info.groups)),
        ("first-entry", entry(info.first)),
        ("last-entry", entry(info.last)),
    ]);
    Frame::map(fields)
}
