//! `TW.CHANGES`, which reads the change feed.

use super::prelude::*;
use crate::host::feed::COMMAND;
use crate::wire::feed::{BLOCK_MS_MAX, COUNT_MAX, Query};

pub(super) const COMMANDS: &[Command] =
    &[barrier(plain(COMMAND, -2, READ | NOSCRIPT, "tidewater", "List the keys that have changed", changes))];

pub(super) const TASKS: &[task::Entry] = &[(&[COMMAND], changes_task)];

fn changes(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    Ok(only_as_task(call))
}

fn changes_task(call: &Call<'_>, _: Plan) -> Result<Task, ErrorReply> {
    let cursor = String::from_utf8_lossy(&call.arguments[1]);
    let mut query = Query { namespace: call.session.client.namespace(), ..Query::new(cursor, 0) };
    let shard = |text: &[u8]| integer(text).map(|number| u16::try_from(number).unwrap_or(u16::MAX));
    let mut options = call.arguments[2..].iter();
    while let Some(option) = options.next() {
        let value = options.next().ok_or(SYNTAX)?;
        match word(option).as_str() {
            "PREFIX" => query.prefix = value.clone(),
            "SHARD" => query.shard = (shard(value)?, shard(&options.next().ok_or(SYNTAX)?[..])?),
            "COUNT" => match integer(value)? {
                ..1 => return Err(SYNTAX.into()),
                count => query.count = count.min(COUNT_MAX.into()) as u32,
            },
            "BLOCK" => match integer(value)? {
                ..0 => return Err("ERR timeout is negative".into()),
                0 => query.block_ms = BLOCK_MS_MAX,
                ms => query.block_ms = ms as u64,
            },
            _ => return Err(SYNTAX.into()),
        }
    }
    Ok(Task::Changes(Box::new(query)))
}
