//! `SELECT`, `FLUSHDB` and `FLUSHALL`. A Redis database is a namespace.

use super::prelude::*;
use crate::api::resp::task::FlushMode;
use crate::data::id::Namespace;

pub const COMMANDS: &[Command] = &[
    plain("select", 2, LOADING | STALE | FAST | NOSCRIPT, "connection", "Choose a database from 0 to 15", select),
    barrier(plain("flushdb", -1, WRITE | ADMIN | NOSCRIPT, "server", "Delete every key of the database", flush)),
    barrier(plain("flushall", -1, WRITE | ADMIN | NOSCRIPT, "server", "Delete every key of all databases", flush)),
];

pub(super) const TASKS: &[task::Entry] = &[(&["flushdb", "flushall"], flush_task)];

/// Parses the number of a database.
pub(super) fn parse(number: &[u8]) -> Result<Namespace, Refusal> {
    let namespace = u64::try_from(integer(number)?).ok().and_then(Namespace::numbered);
    Ok(namespace.ok_or("ERR DB index is out of range")?)
}

fn select(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    call.session.client.select(parse(&call.arguments[1])?);
    Ok(Plan::Now(Frame::OK))
}

fn flush_task(call: &Call<'_>, _: Plan) -> Result<Task, ErrorReply> {
    let is_async = call.arguments.get(1).is_some_and(|mode| is(mode, "ASYNC"));
    let namespace = (call.name == "flushdb").then(|| call.session.client.namespace());
    Ok(Task::Flush((namespace, if is_async { FlushMode::Async } else { FlushMode::Sync })))
}

fn flush(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    match &call.arguments[1..] {
        [] => {}
        [mode] if is(mode, "SYNC") || is(mode, "ASYNC") => {}
        _ => return Err(SYNTAX.into()),
    }
    let name = call.name.to_ascii_uppercase();
    if !call.server.options.allows_flush {
        return Err(format!("ERR {name} is turned off on this node: set resp.allow_flush = true to allow it").into());
    }
    if call.is_named {
        return Err(format!("ERR {name} cannot have an operation ID: a repeated {name} also deletes newer keys").into());
    }
    Ok(only_as_task(call))
}
