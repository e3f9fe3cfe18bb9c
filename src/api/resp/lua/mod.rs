//! Runs one Lua 5.1 script in a sandbox. This module is the only user of `mlua`, and knows nothing of keys or nodes.
//!
//! An interpreter serves another run only if the last one has changed no table that scripts share (`pool`), so no script
//! can leave state for another. The functions here block, so they need a thread of their own or a [`Meter::brief`].
//!
//! A run ends early through its [`Meter`], which an instruction hook consults. `sandbox.lua` removes or replaces every
//! library function that could ignore the hook's error or run for long without executing an instruction.

mod bit;
mod convert;
mod errors;
mod json;
mod meter;
mod msgpack;
mod pattern;
mod pool;
mod random;
mod state;
mod structs;
#[cfg(test)]
mod tests;
mod time_slices;

use std::cell::Cell;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use bytes::Bytes;
use mlua::chunk::ChunkMode;
use mlua::{Error, Function, HookTriggers, Lua, LuaOptions, LuaString, StdLib, Table, Value, Variadic, VmState};

use crate::api::resp::options::REDIS_VERSION;
use crate::api::resp::protocol::frame::Frame;
use crate::data::unit::ScriptId;
use crate::host::clock::random_u64;
pub(super) use convert::status;
use errors::{NO_MEMORY, message, stopped};
pub(super) use meter::Meter;
use pattern::Capture;
use pool::Interpreter;
pub(super) use pool::Pool;
use random::Generator;
use state::Run;
pub(super) use time_slices::TimeSlices;

const SANDBOX: &str = include_str!("sandbox.lua");
const LIBRARIES: &str = include_str!("libraries.lua");
/// The number of instructions between two checkpoints. One instruction can copy megabytes, so it is small.
const HOOK_INSTRUCTIONS: u32 = 100;
/// The number of steps of the pattern matcher between two checkpoints.
const MATCHER_STEPS: u64 = 256;

/// Runs one command for a script. `None` ends the script.
type Command<'a> = &'a mut dyn FnMut(Vec<Bytes>) -> Option<Frame>;

/// A script with its inputs and limits.
pub(super) struct Job {
    pub id: ScriptId,
    pub source: Bytes,
    pub keys: Vec<Bytes>,
    pub arguments: Vec<Bytes>,
    pub meter: Arc<Meter>,
    pub pool: Arc<Pool>,
}

/// The reason why a script returned no value.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Failure {
    /// The source is not valid Lua. The text is the parser's message.
    Syntax(String),
    /// The script raised an error. The text starts with an error code.
    Raised(String),
    /// The script reached its own memory limit.
    OutOfMemory,
    /// The node's client memory budget had no capacity for the script.
    Overloaded,
    Stopped,
}

/// Returns the SHA-1 digest of `source`.
pub(super) fn digest(source: &[u8]) -> ScriptId {
    let mut id = ScriptId::default();
    id.copy_from_slice(ring::digest::digest(&ring::digest::SHA1_FOR_LEGACY_USE_ONLY, source).as_ref());
    id
}

/// Compiles a script without running it.
pub(super) fn check(source: &[u8], meter: &Meter) -> Result<(), Failure> {
    let result = Lua::new_with(StdLib::NONE, LuaOptions::default()).and_then(|lua| {
        lua.set_memory_limit(meter.bytes_max)?;
        meter.checkpoint(&lua, 0)?;
        compile(&lua, source).map(drop)
    });
    meter.finish(0);
    result.map_err(failure)
}

/// Runs a script and returns its reply. `call` runs one command for the script; `None` ends the script.
pub(super) fn run(job: &Job, mut call: impl FnMut(Vec<Bytes>) -> Option<Frame>) -> Result<Frame, Failure> {
    let run = Run { meter: job.meter.clone(), random: Generator::new(random_u64()) };
    let result = job.pool.take().map_or_else(new_interpreter, Ok).and_then(|mut interpreter| {
        interpreter.lua.set_app_data(run);
        let result = interpret(&mut interpreter, job, &mut call)?;
        interpreter.lua.remove_app_data::<Run>();
        if !job.meter.is_stopped() {
            job.pool.keep(interpreter);
        }
        Ok(result)
    });
    let result = result.map_err(failure).and_then(|result| result);
    job.meter.finish(result.as_ref().map_or(0, Frame::weight));
    let may_report = match &result {
        Err(Failure::OutOfMemory) => job.meter.may_report(NO_MEMORY),
        Err(Failure::Raised(text)) => job.meter.may_report(text),
        _ => true,
    };
    match (job.meter.is_denied(), job.meter.is_stopped() || !may_report) {
        (true, _) => Err(Failure::Overloaded),
        (false, true) => Err(Failure::Stopped),
        (false, false) => result,
    }
}

/// Builds the sandbox. It has a small, fixed size, so that needs no time slice.
fn new_interpreter() -> mlua::Result<Interpreter> {
    let lua = Lua::new_with(StdLib::TABLE | StdLib::STRING | StdLib::MATH, LuaOptions::default())?;
    let (protected_call, reset) = lua.load(SANDBOX).set_name("=sandbox").call(natives(&lua)?)?;
    Ok(Interpreter { lua, protected_call, reset, compiled: Default::default() })
}

fn interpret(interpreter: &mut Interpreter, job: &Job, call: Command) -> mlua::Result<Result<Frame, Failure>> {
    let Interpreter { lua, protected_call, compiled, .. } = interpreter;
    // The memory that the interpreter holds from earlier runs, such as compiled scripts, does not count against the limit.
    lua.set_memory_limit(job.meter.bytes_max.saturating_add(lua.used_memory()))?;
    job.meter.checkpoint(lua, 0)?;
    let script = match compiled.entry(job.id) {
        Entry::Occupied(known) => known.get().clone(),
        Entry::Vacant(new) => new.insert(compile(lua, &job.source)?).clone(),
    };
    for (name, values) in [("KEYS", &job.keys), ("ARGV", &job.arguments)] {
        let table = lua.create_table_with_capacity(values.len(), 0)?;
        for value in values {
            table.raw_push(lua.create_string(value)?)?;
            job.meter.checkpoint(lua, 0)?;
        }
        lua.globals().raw_set(name, table)?;
    }
    let meter = job.meter.clone();
    lua.set_global_hook(HookTriggers::new().every_nth_instruction(HOOK_INSTRUCTIONS), move |lua, _| {
        meter.advance(lua, HOOK_INSTRUCTIONS.into()).map(|()| VmState::Continue)
    })?;
    let (is_ok, value): (bool, Value) = lua.scope(|scope| {
        let native = move |lua: &Lua, arguments: (Table, usize)| run_command(lua, arguments, &job.meter, &mut *call);
        protected_call.call((script, scope.create_function_mut(native)?))
    })?;
    lua.remove_global_hook();
    if is_ok {
        let mut capacity = job.meter.bytes_max;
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

/// Implements `redis.pcall`.
fn run_command(lua: &Lua, (arguments, count): (Table, usize), meter: &Meter, call: Command) -> mlua::Result<Value> {
    let reply = match convert::to_arguments(&arguments, count, meter.bytes_max)? {
        Ok(arguments) => {
            meter.pause(lua, arguments.iter().map(Bytes::len).sum())?;
            call(arguments)
        }
        Err(text) => Some(Frame::error(text)),
    };
    let Some(reply) = reply else {
        meter.stop();
        return Err(stopped());
    };
    let reply_bytes = reply.weight();
    convert::to_value(lua, reply, &|| meter.checkpoint(lua, reply_bytes))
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
fn natives(lua: &Lua) -> mlua::Result<Table> {
    let natives = lua.create_table()?;
    natives.raw_set("version", REDIS_VERSION)?;
    // As in Redis, each part of the version takes one byte.
    let parts = REDIS_VERSION.split('.').filter_map(|part| part.parse::<u32>().ok());
    natives.raw_set("version_number", parts.fold(0, |number, part| number << 8 | part))?;
    natives.raw_set("count_equal", pool::count_equal(lua)?)?;
    natives.raw_set("is_stopped", lua.create_function(|lua, ()| Ok(Run::of(lua).meter.is_stopped()))?)?;
    let may_catch = |lua: &Lua, text: LuaString| Ok(Run::of(lua).meter.may_report(&message(&text.as_bytes())));
    natives.raw_set("may_catch", lua.create_function(may_catch)?)?;
    natives.raw_set("find", lua.create_function(|lua, arguments| find(lua, arguments, &Run::of(lua).meter))?)?;
    let sha1hex = |_: &Lua, text: LuaString| Ok(hex::encode(digest(&text.as_bytes())));
    natives.raw_set("sha1hex", lua.create_function(sha1hex)?)?;
    let encode = |lua: &Lua, value: Value| lua.create_string(json::encode(lua, &value, &Run::of(lua).meter)?);
    natives.raw_set("encode", lua.create_function(encode)?)?;
    let decode = |lua: &Lua, text: LuaString| json::decode(lua, &text.as_bytes(), &Run::of(lua).meter);
    natives.raw_set("decode", lua.create_function(decode)?)?;
    natives.raw_set("random", lua.create_function(|lua, bounds: Variadic<f64>| Run::of(lua).random.draw(&bounds))?)?;
    let randomseed = |lua: &Lua, seed: f64| {
        Run::of(lua).random.seed(seed);
        Ok(())
    };
    natives.raw_set("randomseed", lua.create_function(randomseed)?)?;
    natives.raw_set("null", Value::NULL)?;
    natives.raw_set("library", lua.create_function(library)?)?;
    Ok(natives)
}

/// Builds the library `name`, if there is one. Few scripts use these libraries, so a new interpreter lacks them.
/// `functions` are the base functions that the library uses.
fn library(lua: &Lua, (name, functions): (LuaString, Variadic<Function>)) -> mlua::Result<Option<Table>> {
    let natives = match &name.as_bytes()[..] {
        b"bit" => bit::library(lua)?,
        b"cmsgpack" => msgpack::library(lua)?,
        b"struct" => structs::library(lua)?,
        _ => return Ok(None),
    };
    lua.load(LIBRARIES).set_name("=library").call((name, natives, functions))
}

type FindArguments = (LuaString, LuaString, Option<i64>, Option<bool>);

/// Implements `string.find`.
fn find(lua: &Lua, (text, pattern, start, is_plain): FindArguments, meter: &Meter) -> mlua::Result<Variadic<Value>> {
    let (text, pattern) = (text.as_bytes(), pattern.as_bytes());
    let length = text.len() as i64;
    let start = match start.unwrap_or(1) {
        start if start < 0 => length.saturating_add(start),
        start => start - 1,
    };
    let steps = Cell::new(0_u64);
    let is_stopped = || {
        steps.set(steps.get() + 1);
        meter.is_stopped() || steps.get().is_multiple_of(MATCHER_STEPS) && meter.advance(lua, MATCHER_STEPS).is_err()
    };
    let found = pattern::find(&text, &pattern, start.clamp(0, length) as usize, is_plain == Some(true), &is_stopped);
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
