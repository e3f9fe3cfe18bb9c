//! `EVAL`, `EVALSHA` and `SCRIPT`. The handlers only check the arguments, and `api::resp::unit` runs the tasks.

use bytes::Bytes;

use super::prelude::*;
use crate::api::resp::scripts::{CacheCommand, parse_id};
use crate::data::acl::Action;
use crate::data::op::RequestError;
use crate::node::script_cache::SCRIPT_BYTES_MAX;

const EVALUATES: Flags = NOSCRIPT | STALE | MOVABLE;

pub const COMMANDS: &[Command] = &[
    plain("eval", -3, EVALUATES, "scripting", "Run a Lua script", eval),
    plain("evalsha", -3, EVALUATES, "scripting", "Run a loaded Lua script", eval),
    plain("eval_ro", -3, EVALUATES, "scripting", "Run a Lua script that only reads", eval),
    plain("evalsha_ro", -3, EVALUATES, "scripting", "Run a loaded Lua script that only reads", eval),
    barrier(plain("script", -2, NOSCRIPT, "scripting", "Load, look for or forget Lua scripts", script)),
];

pub(super) const TASKS: &[task::Entry] =
    &[(&["eval", "evalsha", "eval_ro", "evalsha_ro"], eval_task), (&["script"], script_task)];

pub(crate) const NO_SCRIPT: &str = "NOSCRIPT No matching script. Please use EVAL.";
const NO_OPERATION_ID: &str = "ERR a script cannot have an operation ID: a repeated script may run other commands";

/// Returns the arguments of an `EVAL` that are keys.
pub(crate) fn declared_keys(arguments: &[Bytes]) -> Result<&[Bytes], Refusal> {
    let count = usize::try_from(integer(&arguments[2])?).map_err(|_| "ERR Number of keys can't be negative")?;
    Ok(arguments[3..].get(..count).ok_or("ERR Number of keys can't be greater than number of args")?)
}

fn eval(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let keys = declared_keys(call.arguments)?;
    let (size, limit) =
        (keys.iter().map(Bytes::len).max().unwrap_or(0) as u64, call.server.options.key_size_max as u64);
    if size > limit {
        return Err(RequestError::KeyTooLarge { size, limit }.into());
    }
    if call.is_named {
        return Err(NO_OPERATION_ID.into());
    }
    check_size(&call.arguments[1])?;
    Ok(only_as_task(call))
}

fn eval_task(call: &Call<'_>, _: Plan) -> Result<Task, ErrorReply> {
    // A script blocks its keys even if it calls no command.
    if let Some(caller) = call.session.client.caller() {
        declared_keys(call.arguments)?.iter().try_for_each(|key| caller.authorize(Action::Touch(key), call.name))?;
    }
    Ok(Task::Script)
}

fn script_task(call: &Call<'_>, plan: Plan) -> Result<Task, ErrorReply> {
    Ok(Task::Cache(match (word(&call.arguments[1]).as_str(), &call.arguments[2..]) {
        ("LOAD", [source]) => CacheCommand::Load(source.clone()),
        ("EXISTS", digests) => CacheCommand::Exists(digests.iter().map(|text| parse_id(text)).collect()),
        ("FLUSH", _) => CacheCommand::Flush,
        _ => return Ok(Task::Plan(plan)),
    }))
}

fn script(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    match word(&call.arguments[1]).as_str() {
        "LOAD" => {
            subcommand_arity(call, 3..=3)?;
            check_size(&call.arguments[2])?;
        }
        "EXISTS" => subcommand_arity(call, 3..=EXISTS_MAX + 2)?,
        "FLUSH" => match &call.arguments[2..] {
            [] => {}
            [mode] if is(mode, "SYNC") || is(mode, "ASYNC") => {}
            _ => return Err("ERR SCRIPT FLUSH only support SYNC|ASYNC option".into()),
        },
        "KILL" => {
            return Err("ERR SCRIPT KILL is not supported: a script ends by itself after resp.script_timeout".into());
        }
        "HELP" => {
            let lines = ["SCRIPT LOAD <script>", "SCRIPT EXISTS <sha1> [sha1 ...]", "SCRIPT FLUSH [ASYNC|SYNC]"];
            return Ok(Plan::Now(Frame::lines(&lines)));
        }
        _ => return Err(unknown_subcommand(call)),
    }
    Ok(only_as_task(call))
}

/// The maximum number of digests in one `SCRIPT EXISTS`. Each unknown one costs a request.
const EXISTS_MAX: usize = 1_000;

fn check_size(source: &[u8]) -> Result<(), Refusal> {
    if source.len() > SCRIPT_BYTES_MAX {
        return Err(format!("ERR the script has {} bytes; at most {SCRIPT_BYTES_MAX} are allowed", source.len()).into());
    }
    Ok(())
}
