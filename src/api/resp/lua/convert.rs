//! Converts between Lua values and RESP, by Redis's rules for scripts that use RESP2.
//!
//! A Lua table can refer to one large string many times, so everything that leaves the interpreter is counted against
//! the memory limit again.

use std::collections::BTreeSet;
use std::sync::Mutex;

use bytes::Bytes;
use mlua::{Error, Lua, Table, Value};

use super::errors::{message, out_of_memory};
use crate::api::resp::protocol::frame::Frame;
use crate::data::sorted::format_score;
use crate::host::locks::lock_anyway as lock;

/// The maximum nesting of the tables in a reply.
const DEPTH_MAX: usize = 64;
/// The most distinct status replies of scripts that are kept for the life of the process, and the longest one kept.
const STATUSES_MAX: usize = 1_000;
const STATUS_BYTES_MAX: usize = 256;

/// Converts the `count` arguments of `redis.call`. The inner error is the reply for invalid arguments.
pub(super) fn to_arguments(
    values: &Table,
    count: usize,
    mut capacity: usize,
) -> mlua::Result<Result<Vec<Bytes>, &'static str>> {
    if count == 0 {
        return Ok(Err("ERR Please specify at least one argument for this redis lib call"));
    }
    let mut arguments = Vec::with_capacity(count);
    for at in 1..=count {
        let argument = match values.raw_get::<Value>(at)? {
            Value::String(text) => Bytes::copy_from_slice(&text.as_bytes()),
            Value::Integer(number) => number.to_string().into(),
            Value::Number(number) => number.to_string().into(),
            _ => return Ok(Err("ERR Lua redis lib command arguments must be strings or integers")),
        };
        take(&mut capacity, argument.len())?;
        arguments.push(argument);
    }
    Ok(Ok(arguments))
}

/// Converts a command's reply to the value that `redis.call` returns. Calls `checkpoint` before it builds each element.
pub(super) fn to_value(lua: &Lua, frame: Frame, checkpoint: &dyn Fn() -> mlua::Result<()>) -> mlua::Result<Value> {
    checkpoint()?;
    let string = |bytes: &[u8]| lua.create_string(bytes).map(Value::String);
    let field = |name: &str, text: &str| lua.create_table_from([(name, text)]).map(Value::Table);
    match frame {
        Frame::Simple(text) => field("ok", text),
        Frame::Error(text) => field("err", &text),
        Frame::Integer(number) => Ok(Value::Number(number as f64)),
        Frame::Boolean(is_true) => Ok(Value::Number(f64::from(u8::from(is_true)))),
        Frame::Bulk(bytes) => string(&bytes),
        Frame::Text(text) => string(text.as_bytes()),
        Frame::Verbatim(text) | Frame::Double(text) => string(text.as_bytes()),
        Frame::Null | Frame::NullArray => Ok(Value::Boolean(false)),
        Frame::Array(frames) | Frame::Set(frames) => to_list(lua, frames.into_iter(), checkpoint),
        Frame::Map(entries) => to_list(lua, entries.into_iter().flat_map(|(name, value)| [name, value]), checkpoint),
        Frame::Pairs(pairs) => {
            to_list(lua, pairs.into_iter().flat_map(|(name, value)| [name, value]).map(Frame::Bulk), checkpoint)
        }
    }
}

fn to_list(
    lua: &Lua,
    frames: impl Iterator<Item = Frame>,
    checkpoint: &dyn Fn() -> mlua::Result<()>,
) -> mlua::Result<Value> {
    let list = lua.create_table()?;
    for frame in frames {
        list.raw_push(to_value(lua, frame, checkpoint)?)?;
    }
    Ok(Value::Table(list))
}

/// Converts a script's result to its reply. `capacity` is the number of bytes that the reply may still take.
pub(super) fn to_frame(value: &Value, depth: usize, capacity: &mut usize) -> mlua::Result<Frame> {
    let frame = match value {
        Value::Boolean(true) => Frame::Integer(1),
        Value::Integer(number) => Frame::Integer(*number),
        Value::Number(number) => Frame::Integer(*number as i64),
        Value::String(text) => Frame::Bulk(Bytes::copy_from_slice(&text.as_bytes())),
        Value::Table(table) => match to_scalar(table)? {
            Some(frame) => frame,
            None => return to_collection(table, depth, capacity),
        },
        _ => Frame::Null,
    };
    take(capacity, frame.weight())?;
    Ok(frame)
}

/// Converts a table that stands for a single value, such as `{ok = 'OK'}`. Returns `None` for any other table.
fn to_scalar(table: &Table) -> mlua::Result<Option<Frame>> {
    if let Value::String(text) = table.raw_get::<Value>("err")? {
        return Ok(Some(Frame::error(message(&text.as_bytes()))));
    }
    if let Value::String(text) = table.raw_get::<Value>("ok")? {
        return Ok(Some(status(message(&text.as_bytes()))));
    }
    match table.raw_get::<Value>("double")? {
        Value::Integer(number) => return Ok(Some(Frame::Double(format_score(number as f64)))),
        Value::Number(number) if number.is_nan() => return Ok(Some(Frame::Double("nan".into()))),
        Value::Number(number) => return Ok(Some(Frame::Double(format_score(number)))),
        _ => {}
    }
    // `Frame` has no big numbers, so RESP3 clients also get the bulk string that Redis sends in RESP2.
    if let Value::String(digits) = table.raw_get::<Value>("big_number")? {
        return Ok(Some(Frame::Bulk(Bytes::copy_from_slice(&digits.as_bytes()))));
    }
    if let Value::Table(verbatim) = table.raw_get::<Value>("verbatim_string")?
        && let Value::String(_) = verbatim.raw_get::<Value>("format")?
        && let Value::String(text) = verbatim.raw_get::<Value>("string")?
    {
        let text = String::from_utf8(text.as_bytes().to_vec());
        return Ok(Some(text.map_or_else(|binary| Frame::Bulk(binary.into_bytes().into()), Frame::Verbatim)));
    }
    Ok(None)
}

/// Converts `{map = t}` to the entries of `t`, `{set = t}` to the keys of `t`, and any other table to its elements up to
/// the first `nil`.
fn to_collection(table: &Table, depth: usize, capacity: &mut usize) -> mlua::Result<Frame> {
    if depth == DEPTH_MAX {
        return Err(Error::runtime(format!("the script's reply has more than {DEPTH_MAX} levels of tables")));
    }
    take(capacity, size_of::<Frame>())?;
    let mut convert = |value: Value| to_frame(&value, depth + 1, capacity);
    if let Value::Table(map) = table.raw_get::<Value>("map")? {
        let mut entries = Vec::new();
        for entry in map.pairs::<Value, Value>() {
            let (name, value) = entry?;
            entries.push((convert(name)?, convert(value)?));
        }
        return Ok(Frame::Map(entries));
    }
    if let Value::Table(set) = table.raw_get::<Value>("set")? {
        let members = set.pairs::<Value, Value>().map(|entry| convert(entry?.0));
        return members.collect::<mlua::Result<Vec<Frame>>>().map(Frame::Set);
    }
    let frames = table.sequence_values::<Value>().map(|value| convert(value?));
    frames.collect::<mlua::Result<Vec<Frame>>>().map(Frame::Array)
}

fn take(capacity: &mut usize, bytes: usize) -> mlua::Result<()> {
    *capacity = capacity.checked_sub(bytes).ok_or_else(out_of_memory)?;
    Ok(())
}

/// Returns a status reply. [`Frame::Simple`] holds only static text, so each distinct line is kept for the life of the
/// process. Beyond the limits on those lines, the reply is a bulk string with the same text.
pub(in crate::api::resp) fn status(text: String) -> Frame {
    static KNOWN: Mutex<BTreeSet<&'static str>> = Mutex::new(BTreeSet::new());
    let text = text.replace(['\r', '\n'], " ");
    let mut known = lock(&KNOWN);
    match known.get(text.as_str()).copied() {
        Some(line) => Frame::Simple(line),
        None if text == "OK" => Frame::OK,
        None if known.len() == STATUSES_MAX || text.len() > STATUS_BYTES_MAX => Frame::text(text),
        None => {
            let line: &'static str = text.leak();
            known.insert(line);
            Frame::Simple(line)
        }
    }
}
