//! Publish/subscribe commands. The connection itself changes its subscriptions (see `connection::pushes`), because one
//! such command has several replies.

use super::prelude::*;
use crate::api::resp::protocol::outcome;
use crate::api::resp::pubsub::Change;
use crate::api::resp::pubsub::request::Request;
use crate::data::op::RequestError;

const SUBSCRIBES: Flags = NOSCRIPT | LOADING | STALE;
const PUBLISHES: Flags = LOADING | STALE | FAST;

// A message must not overtake the writes that precede it in a pipeline, so publishing is a barrier too.
pub const COMMANDS: &[Command] = &[
    barrier(plain("subscribe", -2, SUBSCRIBES, "pubsub", "Receive the messages of channels", subscription)),
    barrier(plain("psubscribe", -2, SUBSCRIBES, "pubsub", "Receive the messages of matching channels", subscription)),
    barrier(multi("ssubscribe", -2, SUBSCRIBES, 1, "pubsub", "Receive the messages of shard channels", subscription)),
    barrier(plain("unsubscribe", -1, SUBSCRIBES, "pubsub", "End subscriptions to channels", subscription)),
    barrier(plain("punsubscribe", -1, SUBSCRIBES, "pubsub", "End subscriptions to patterns", subscription)),
    barrier(multi("sunsubscribe", -1, SUBSCRIBES, 1, "pubsub", "End subscriptions to shard channels", subscription)),
    barrier(plain("publish", 3, PUBLISHES, "pubsub", "Send a message to a channel on all nodes", publish)),
    barrier(keyed("spublish", 3, PUBLISHES, "pubsub", "Send a message to a shard channel on all nodes", publish)),
    plain("pubsub", -2, LOADING | STALE, "pubsub", "Inspect the subscriptions on all nodes", pubsub),
];

pub(super) const TASKS: &[task::Entry] = &[
    (&["subscribe", "psubscribe", "ssubscribe", "unsubscribe", "punsubscribe", "sunsubscribe"], |call, plan| {
        Ok(Change::of(call.name)
            .map_or(Task::Plan(plan), |change| Task::Subscribe(change, call.arguments[1..].to_vec())))
    }),
    (&["publish", "spublish", "pubsub"], |call, plan| {
        Ok(Request::of(call.name, call.arguments).map_or(Task::Plan(plan), Task::Publish))
    }),
];

fn check_name(call: &Call<'_>, name: &[u8]) -> Result<(), Refusal> {
    let (size, limit) = (name.len(), call.server.options.key_size_max);
    if size > limit {
        let text =
            format!("ERR the channel has {size} bytes; at most {limit} are allowed (setting limits.key_size_max)");
        return Err(text.into());
    }
    Ok(())
}

/// Validates the channels or patterns of a subscribe or unsubscribe command.
fn subscription(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    call.arguments[1..].iter().try_for_each(|name| check_name(call, name))?;
    Ok(only_as_task(call))
}

fn publish(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let (channel, payload) = (&call.arguments[1], &call.arguments[2]);
    check_name(call, channel)?;
    let options = &call.server.options;
    let limit = options.value_size_max.min(options.message_size_max.saturating_sub(channel.len()));
    if payload.len() > limit {
        return Err(RequestError::ValueTooLarge { size: payload.len() as u64, limit: limit as u64 }.into());
    }
    local_plan(call)
}

/// Returns a plan whose reply counts only this node's subscribers, because a plan cannot wait for other nodes.
/// The command's task is its [`Request`] instead.
fn local_plan(call: &Call<'_>) -> Result<Plan, Refusal> {
    let (name, arguments) = (call.name, call.arguments.to_vec());
    let (broker, node, caller) = (call.server.broker.clone(), call.server.node(), call.session.client.caller());
    Ok(Plan::many(Vec::new(), move |_| {
        let sent = Request::of(name, &arguments).map(|request| request.send(&broker, node));
        sent.map_or(Frame::Null, |sent| outcome::frame(sent.map(|sent| sent.reply_so_far(caller))))
    }))
}

fn pubsub(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    match word(&call.arguments[1]).as_str() {
        "CHANNELS" | "SHARDCHANNELS" => subcommand_arity(call, 2..=3)?,
        "NUMSUB" | "SHARDNUMSUB" => {}
        "NUMPAT" => subcommand_arity(call, 2..=2)?,
        "HELP" => {
            return Ok(Plan::Now(Frame::lines(&[
                "PUBSUB CHANNELS [pattern]",
                "PUBSUB NUMSUB [channel ...]",
                "PUBSUB NUMPAT",
                "PUBSUB SHARDCHANNELS [pattern]",
                "PUBSUB SHARDNUMSUB [channel ...]",
            ])));
        }
        _ => return Err(unknown_subcommand(call)),
    }
    let limit = call.server.options.message_size_max;
    if call.arguments.iter().map(|name| name.len() + size_of::<u64>()).sum::<usize>() > limit {
        return Err(format!("ERR the channels of one PUBSUB may have {limit} bytes together").into());
    }
    local_plan(call)
}
