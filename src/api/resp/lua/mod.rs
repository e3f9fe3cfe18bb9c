//! Runs one Lua 5.1 script in a sandbox. This module is the only user of `mlua`, and knows nothing of keys or nodes.
//!
//! Every run gets a new interpreter, so no script can leave state for another. The functions here block, and must run
//! on a thread of their own.
//!
//! The caller ends a run by setting a flag, which an instruction hook checks. `sandbox.lua` removes or replaces every
//! library function that could ignore the hook's error or run for long without executing an instruction.

mod convert;
mod errors;
mod json;
mod pattern;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use mlua::chunk::ChunkMode;
use mlua::{Error, Function, HookTriggers, Lua, LuaOptions, LuaString, StdLib, Table, Value, Variadic, VmState};

use crate::api::resp::frame::Frame;
use crate::wire::unit::ScriptId;
use errors::{NO_MEMORY, message, stopped};
use pattern::Capture;

const SANDBOX: &str = include_str!("sandbox.lua");
/// The number of instructions between two checks of the stop flag. One instruction can copy megabytes, so it is small.
const HOOK_INSTRUCTIONS: u32 = 100;

/// A script with its inputs and limits.
pub(super) struct Job {
    pub source: Bytes,
    pub keys: Vec<Bytes>,
    pub arguments: Vec<Bytes>,
    /// The limit on the interpreter's memory, and on each value that the script passes out of the interpreter.
    pub memory_bytes: usize,
    /// Ends the script once it is true.
    pub stop: Arc<AtomicBool>,
}

/// The reason why a script returned no value.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Failure {
    /// The source is not valid Lua. The text is the parser's message.
    Syntax(String),
    /// The script raised an error. The text starts with an error code.
    Raised(String),
    OutOfMemory,
    Stopped,
}

/// Returns the SHA-1 digest of `source`.
pub(super) fn digest(source: &[u8]) -> ScriptId {
    let mut id = ScriptId::default();
    id.copy_from_slice(ring::digest::digest(&ring::digest::SHA1_FOR_LEGACY_USE_ONLY, source).as_ref());
    id
}

/// Compiles a script without running it.
pub(super) fn check(source: &[u8], memory_bytes: usize) -> Result<(), Failure> {
    let lua = Lua::new_with(StdLib::NONE, LuaOptions::default()).map_err(failure)?;
    lua.set_memory_limit(memory_bytes).map_err(failure)?;
    compile(&lua, source).map(drop).map_err(failure)
}

/// Runs a script and returns its reply. `call` runs one command for the script; `None` ends the script.
pub(super) fn run(job: &Job, call: impl Fn(Vec<Bytes>) -> Option<Frame> + Send + 'static) -> Result<Frame, Failure> {
    let result = interpret(job, call).map_err(failure).and_then(|result| result);
    if job.stop.load(Ordering::Relaxed) { Err(Failure::Stopped) } else { result }
}

fn interpret(
    job: &Job,
    call: impl Fn(Vec<Bytes>) -> Option<Frame> + Send + 'static,
) -> mlua::Result<Result<Frame, Failure>> {
    let lua = Lua::new_with(StdLib::TABLE | StdLib::STRING | StdLib::MATH, LuaOptions::default())?;
    lua.set_memory_limit(job.memory_bytes)?;
    let script = compile(&lua, &job.source)?;
    for (name, values) in [("KEYS", &job.keys), ("ARGV", &job.arguments)] {
        let table = lua.create_table_with_capacity(values.len(), 0)?;
        values.iter().try_for_each(|value| table.raw_push(lua.create_string(value)?))?;
        lua.globals().raw_set(name, table)?;
    }
    let protected_call: Function = lua.load(SANDBOX).set_name("=sandbox").call(natives(&lua, job, call)?)?;
    let stop = job.stop.clone();
    lua.set_global_hook(HookTriggers::new().every_nth_instruction(HOOK_INSTRUCTIONS), move |_, _| {
        if stop.load(Ordering::Relaxed) { Err(stopped()) } else { Ok(VmState::Continue) }
    })?;
    let (is_ok, value): (bool, Value) = protected_call.call(script)?;
    if is_ok {
        let mut capacity = job.memory_bytes;
        return Ok(Ok(convert::to_frame(&value, 0, &mut capacity)?));
    }
    let (code, text) = match value {
        Value::Table(table) => ("", table.raw_get::<Value>("err")?),
        other => ("ERR ", other),
    };
    Ok(Err(match lua.coerce_string(text)?.map(|text| message(&text.as_bytes())) {
        Some(text) if text.ends_with(NO_MEMORY) => Failure::OutOfMemory,
        Some(text) => Failure::Raised(format!("{code}{text}")),
        None => Failure::Raised("ERR the script raised an error that has no message".into()),
    }))
}

fn compile(lua: &Lua, source: &[u8]) -> mlua::Result<Function> {
    // Lua does not verify bytecode, and loads it whenever the source starts with this byte.
    if source.starts_with(b"\x1b") {
        return Err(Error::SyntaxError { message: "bytecode is not accepted".into(), incomplete_input: false });
    }
    // The first line may be Redis's `#!lua` header. As a comment it keeps the line numbers intact.
    let source = if source.starts_with(b"#!") { [&b"--"[..], source].concat() } else { source.to_vec() };
    lua.load(source).set_name("@user_script").set_mode(ChunkMode::Text).into_function()
}

/// Returns the Rust functions from which `sandbox.lua` builds the script's libraries.
fn natives(lua: &Lua, job: &Job, call: impl Fn(Vec<Bytes>) -> Option<Frame> + Send + 'static) -> mlua::Result<Table> {
    let (natives, bytes_max) = (lua.create_table()?, job.memory_bytes);
    let stop = job.stop.clone();
    let call = move |lua: &Lua, (arguments, count): (Table, usize)| {
        let reply = match convert::to_arguments(&arguments, count, bytes_max)? {
            Ok(arguments) => call(arguments),
            Err(text) => Some(Frame::error(text)),
        };
        stop.fetch_or(reply.is_none(), Ordering::Relaxed);
        convert::to_value(lua, reply.ok_or_else(stopped)?)
    };
    natives.raw_set("call", lua.create_function(call)?)?;
    let stop = job.stop.clone();
    natives.raw_set("is_stopped", lua.create_function(move |_, ()| Ok(stop.load(Ordering::Relaxed)))?)?;
    let stop = job.stop.clone();
    natives.raw_set("find", lua.create_function(move |lua, arguments: FindArguments| find(lua, arguments, &stop))?)?;
    let sha1hex = |_: &Lua, text: LuaString| Ok(hex::encode(digest(&text.as_bytes())));
    natives.raw_set("sha1hex", lua.create_function(sha1hex)?)?;
    let stop = job.stop.clone();
    let encode = move |lua: &Lua, value: Value| lua.create_string(json::encode(lua, &value, bytes_max, &stop)?);
    natives.raw_set("encode", lua.create_function(encode)?)?;
    natives.raw_set("decode", lua.create_function(|lua, text: LuaString| json::decode(lua, &text.as_bytes()))?)?;
    natives.raw_set("null", Value::NULL)?;
    Ok(natives)
}

type FindArguments = (LuaString, LuaString, Option<i64>, Option<bool>);

/// Implements `string.find`.
fn find(
    lua: &Lua,
    (text, pattern, start, is_plain): FindArguments,
    stop: &AtomicBool,
) -> mlua::Result<Variadic<Value>> {
    let (text, pattern) = (text.as_bytes(), pattern.as_bytes());
    let length = text.len() as i64;
    let start = match start.unwrap_or(1) {
        start if start < 0 => length.saturating_add(start),
        start => start - 1,
    };
    let found = pattern::find(&text, &pattern, start.clamp(0, length) as usize, is_plain == Some(true), stop);
    let mut values = Variadic::new();
    let Some((range, captures)) = found.map_err(Error::runtime)? else {
        values.push(Value::Nil);
        return Ok(values);
    };
    values.extend([range.start + 1, range.end].map(|at| Value::Number(at as f64)));
    for capture in captures {
        values.push(match capture {
            Capture::Text(range) => Value::String(lua.create_string(&text[range])?),
            Capture::Position(at) => Value::Number((at + 1) as f64),
            Capture::Open(_) => return Err(Error::runtime("unfinished capture")),
        });
    }
    Ok(values)
}

fn failure(error: Error) -> Failure {
    match error {
        Error::SyntaxError { message: text, .. } => Failure::Syntax(message(text.as_bytes())),
        Error::MemoryError(_) => Failure::OutOfMemory,
        Error::RuntimeError(text) => Failure::Raised(format!("ERR {}", message(text.as_bytes()))),
        other => Failure::Raised(format!("ERR {}", message(other.to_string().as_bytes()))),
    }
}
