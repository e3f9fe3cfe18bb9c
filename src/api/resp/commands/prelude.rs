//! The items that the command families share. Each family imports all of them.

pub(super) use crate::api::resp::context::{Call, Command, Handler};
pub(super) use crate::api::resp::flags::*;
pub(super) use crate::api::resp::plan::{Plan, shape, unexpected};
pub(super) use crate::api::resp::protocol::arguments::*;
pub(super) use crate::api::resp::protocol::error::{self, Refusal, SYNTAX};
pub(super) use crate::api::resp::protocol::frame::Frame;
pub(super) use crate::api::resp::protocol::outcome::ErrorReply;
pub(super) use crate::api::resp::task::{self, Task};
use crate::data::id::mix64;

/// Defines a command without keys.
pub(super) const fn plain(
    name: &'static str,
    arity: i64,
    flags: Flags,
    group: &'static str,
    summary: &'static str,
    handler: Handler,
) -> Command {
    Command { name, arity, flags, keys: (0, 0, 0), group, summary, handler, barrier: false }
}

/// Defines a command whose first argument is its only key.
pub(super) const fn keyed(
    name: &'static str,
    arity: i64,
    flags: Flags,
    group: &'static str,
    summary: &'static str,
    handler: Handler,
) -> Command {
    Command { keys: (1, 1, 1), ..plain(name, arity, flags, group, summary, handler) }
}

/// Defines a command with a key at every `step`-th argument, starting at the first.
pub(super) const fn multi(
    name: &'static str,
    arity: i64,
    flags: Flags,
    step: i64,
    group: &'static str,
    summary: &'static str,
    handler: Handler,
) -> Command {
    Command { keys: (1, -1, step), ..plain(name, arity, flags, group, summary, handler) }
}

pub(super) const fn barrier(command: Command) -> Command {
    Command { barrier: true, ..command }
}

/// Returns the plan of a command whose work only its [`Task`] expresses. The task takes its place.
pub(super) fn only_as_task(call: &Call<'_>) -> Plan {
    Plan::Now(Frame::error(format!("ERR {} runs only on a connection", call.name.to_ascii_uppercase())))
}

/// Checks the count of `SRANDMEMBER`, `HRANDFIELD` or `ZRANDMEMBER`. A negative count allows repetition, so the size of
/// the collection does not limit the reply.
pub(super) fn check_pick_count(count: i64) -> Result<(), Refusal> {
    const REPEATED_MAX: i64 = 1_000_000;
    if count < -REPEATED_MAX { Err("ERR value is out of range".into()) } else { Ok(()) }
}

/// Picks `count` distinct random items, or `-count` items with repetition if `count` is negative.
pub fn pick<T: Clone>(mut from: Vec<T>, count: i64, seed: u64) -> Vec<T> {
    if from.is_empty() {
        return from;
    }
    let wanted = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
    let random = |at: usize, below: usize| (mix64(seed.wrapping_add(at as u64 + 1)) % below as u64) as usize;
    if count < 0 {
        return (0..wanted).map(|at| from[random(at, from.len())].clone()).collect();
    }
    let wanted = wanted.min(from.len());
    for at in 0..wanted {
        let other = at + random(at, from.len() - at);
        from.swap(at, other);
    }
    from.truncate(wanted);
    from
}
