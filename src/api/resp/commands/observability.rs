//! Commands that show what this node is doing: `SLOWLOG`, `TW.HOTKEYS`, and the settings that `CONFIG SET` can change.

use std::sync::Arc;

use bytes::Bytes;

use super::prelude::*;
use crate::host::telemetry::{HotKey, SLOW_ENTRIES_MAX, SlowEntry, Telemetry, log_filter};

/// The flags of the commands that reveal the keys of all users, and so are for administrators only.
const INSPECTS: Flags = ADMIN | NOSCRIPT | LOADING | STALE;

pub const COMMANDS: &[Command] = &[
    barrier(plain("slowlog", -2, INSPECTS, "server", "Show this node's slow commands", slowlog)),
    plain("tw.hotkeys", 1, INSPECTS, "tidewater", "List this node's most requested keys", hot_keys),
];

const HELP: &[&str] = &[
    "SLOWLOG GET [count]",
    "    Returns this node's latest slow commands: 10 by default, all with -1.",
    "SLOWLOG DETAILS [count]",
    "    Like GET, with each command's result, receipt, trace ID and where its time went.",
    "SLOWLOG LEN",
    "    Returns the number of entries.",
    "SLOWLOG RESET",
    "    Removes all entries.",
];

/// The number of entries that `SLOWLOG GET` returns by default.
const ENTRIES_DEFAULT: usize = 10;

const THRESHOLD: &str = "slowlog-log-slower-than";
const ENTRIES: &str = "slowlog-max-len";
const LOG_FILTER: &str = "log-filter";

fn telemetry(call: &Call<'_>) -> Result<Arc<Telemetry>, Refusal> {
    call.server.node().map(|node| node.telemetry().clone()).ok_or_else(|| "ERR this server records no telemetry".into())
}

fn slowlog(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let telemetry = telemetry(call)?;
    let log = telemetry.slow_log();
    let subcommand = word(&call.arguments[1]);
    Ok(Plan::Now(match subcommand.as_str() {
        "GET" | "DETAILS" => {
            subcommand_arity(call, 2..=3)?;
            let count = call.arguments.get(2).map_or(Ok(ENTRIES_DEFAULT), |count| entry_count(count))?;
            let format = if subcommand == "GET" { redis_entry } else { detailed_entry };
            Frame::Array(log.newest(count).into_iter().map(format).collect())
        }
        "LEN" => {
            subcommand_arity(call, 2..=2)?;
            Frame::unsigned(log.entry_count() as u64)
        }
        "RESET" => {
            subcommand_arity(call, 2..=2)?;
            log.clear();
            Frame::OK
        }
        "HELP" => Frame::lines(HELP),
        _ => return Err(unknown_subcommand(call)),
    }))
}

fn entry_count(argument: &[u8]) -> Result<usize, Refusal> {
    const RANGE: &str = "ERR count should be greater than or equal to -1";
    match integer_or(argument, RANGE)? {
        -1 => Ok(usize::MAX),
        count => usize::try_from(count).map_err(|_| RANGE.into()),
    }
}

/// Formats an entry with exactly the six fields of Redis, because some clients cannot skip further ones.
fn redis_entry(entry: SlowEntry) -> Frame {
    Frame::Array(vec![
        Frame::unsigned(entry.id),
        Frame::unsigned(entry.wall_ms / 1_000),
        Frame::unsigned(entry.took_us),
        Frame::Array(Frame::bulks(entry.arguments)),
        Frame::text(entry.client),
        Frame::text(entry.client_name),
    ])
}

fn detailed_entry(entry: SlowEntry) -> Frame {
    let text = |text: Option<String>| text.map_or(Frame::Null, Frame::text);
    let frontend_us = entry.frontend_us();
    Frame::map(vec![
        ("id", Frame::unsigned(entry.id)),
        ("time", Frame::unsigned(entry.wall_ms / 1_000)),
        ("frontend", Frame::text(entry.command.frontend().name())),
        ("command", Frame::Array(Frame::bulks(entry.arguments))),
        ("client", Frame::text(entry.client)),
        ("client-name", Frame::text(entry.client_name)),
        ("consistency", text(entry.level.clone())),
        ("result", Frame::text(entry.result)),
        ("receipt", text(entry.receipt)),
        ("took-us", Frame::unsigned(entry.took_us)),
        ("frontend-us", Frame::unsigned(frontend_us)),
        ("queue-us", Frame::unsigned(entry.phases.queue_us.into())),
        ("execute-us", Frame::unsigned(entry.phases.execute_us.into())),
        ("commit-us", Frame::unsigned(entry.phases.commit_us.into())),
        ("replicas-us", Frame::unsigned(entry.phases.replicas_us.into())),
        ("trace-id", text(entry.trace_id)),
    ])
}

fn hot_keys(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let describe = |HotKey { key, per_second }| {
        Frame::map(vec![
            ("key", Frame::Bulk(key.bytes)),
            ("db", Frame::unsigned(key.namespace.0.into())),
            ("per-second", Frame::Double(per_second.to_string())),
        ])
    };
    Ok(Plan::Now(Frame::Array(telemetry(call)?.hot_keys().into_iter().map(describe).collect())))
}

/// Returns the settings that can change at run time, for `CONFIG GET`.
pub(super) fn settings(call: &Call<'_>) -> Vec<(&'static str, String)> {
    let Ok(telemetry) = telemetry(call) else { return Vec::new() };
    let log = telemetry.slow_log();
    let threshold_us = i64::try_from(log.threshold_us()).unwrap_or(-1);
    let mut settings = vec![(THRESHOLD, threshold_us.to_string()), (ENTRIES, log.capacity().to_string())];
    settings.extend(log_filter::current().map(|filter| (LOG_FILTER, filter)));
    settings
}

/// Returns true if the arguments of `CONFIG SET` are pairs that name only settings that can change at run time.
pub(super) fn is_settable(arguments: &[Bytes]) -> bool {
    let is_known = |name: &Bytes| [THRESHOLD, ENTRIES, LOG_FILTER].iter().any(|known| is(name, known));
    !arguments.is_empty() && arguments.chunks(2).all(|pair| matches!(pair, [name, _] if is_known(name)))
}

/// Implements `CONFIG SET` for arguments that are [settable](is_settable). It changes all settings or none.
pub(super) fn set(call: &Call<'_>) -> Result<Plan, Refusal> {
    let telemetry = telemetry(call)?;
    let log = telemetry.slow_log();
    let value_of = |name: &str| {
        call.arguments[2..].as_chunks::<2>().0.iter().rfind(|pair| is(&pair[0], name)).map(|pair| &pair[1])
    };
    let threshold_us = value_of(THRESHOLD).map(|value| {
        integer_or(value, "ERR slowlog-log-slower-than is in microseconds: 0 logs every command, and -1 none")
    });
    let capacity = value_of(ENTRIES).map(|value| {
        let count = integer_or(value, "").ok().and_then(|count| usize::try_from(count).ok());
        count
            .filter(|count| *count <= SLOW_ENTRIES_MAX)
            .ok_or_else(|| format!("ERR slowlog-max-len is a number from 0 to {SLOW_ENTRIES_MAX}"))
    });
    let (threshold_us, capacity) = (threshold_us.transpose()?, capacity.transpose()?);
    if let Some(filter) = value_of(LOG_FILTER) {
        let source = format!("CONFIG SET from {}", call.session.client.peer);
        log_filter::set(&String::from_utf8_lossy(filter), &source)
            .map_err(|error| format!("ERR the log filter was not changed: {error}"))?;
    }
    if let Some(threshold_us) = threshold_us {
        log.set_threshold_us(u64::try_from(threshold_us).ok());
    }
    if let Some(capacity) = capacity {
        log.set_capacity(capacity);
    }
    Ok(Plan::Now(Frame::OK))
}
