//! Publish/subscribe commands. The connection itself changes its subscriptions (see `connection::pushes`), because one
//! such command has several replies.

use bytes::Bytes;

use super::prelude::*;
use crate::api::resp::glob::Matcher;
use crate::api::resp::pubsub::Topic;
use crate::data::acl::Action;
use crate::data::op::RequestError;
use crate::host::handle::relay::Subscribers;
use crate::wire::relay::Publication;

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
    plain("pubsub", -2, LOADING | STALE, "pubsub", "Inspect this node's subscriptions", pubsub),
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

/// Validates the channels or patterns of a subscribe or unsubscribe command; the connection makes the change. The
/// returned plan is an error reply that is used only in a transaction or script.
fn subscription(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    call.arguments[1..].iter().try_for_each(|name| check_name(call, name))?;
    Ok(outside_transactions(call))
}

fn publish(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let (channel, payload) = (&call.arguments[1], &call.arguments[2]);
    check_name(call, channel)?;
    let options = &call.server.options;
    let limit = options.value_size_max.min(options.message_size_max.saturating_sub(channel.len()));
    if payload.len() > limit {
        return Err(RequestError::ValueTooLarge { size: payload.len() as u64, limit: limit as u64 }.into());
    }
    // A slice would keep the connection's whole input buffer in memory while the message waits for a subscriber.
    let publication = Publication {
        is_sharded: call.name == "spublish",
        channel: Bytes::copy_from_slice(channel),
        payload: Bytes::copy_from_slice(payload),
    };
    let (broker, node) = (call.server.broker.clone(), call.server.node());
    // The message is sent when the plan runs, so that it keeps its place in a transaction.
    Ok(Plan::many(Vec::new(), move |_| match node.map_or(Ok(()), |node| node.broadcast(publication.clone())) {
        Ok(()) => Frame::Integer(broker.deliver(&publication) as i64),
        Err(error) => Frame::Error(error.into()),
    }))
}

fn pubsub(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let (broker, subcommand) = (&call.server.broker, word(&call.arguments[1]));
    let topic = if subcommand.starts_with("SHARD") { Topic::Shard } else { Topic::Channel };
    let caller = call.session.client.caller();
    let is_visible = |name: &Bytes| caller.as_ref().is_none_or(|caller| caller.allows(Action::Channel(name)));
    let frame = match subcommand.as_str() {
        "CHANNELS" | "SHARDCHANNELS" => {
            subcommand_arity(call, 2..=3)?;
            let mut names = Matcher::default().filter(call.arguments.get(2), broker.names(topic), |name| name)?;
            names.retain(is_visible);
            names.sort_unstable();
            Frame::Array(Frame::bulks(names))
        }
        "NUMSUB" | "SHARDNUMSUB" => {
            let count = |name: &Bytes| {
                Frame::Integer(if is_visible(name) { broker.subscriber_count(topic, name) as i64 } else { 0 })
            };
            Frame::Array(call.arguments[2..].iter().flat_map(|name| [Frame::Bulk(name.clone()), count(name)]).collect())
        }
        "NUMPAT" => {
            subcommand_arity(call, 2..=2)?;
            Frame::Integer(broker.name_count(Topic::Pattern) as i64)
        }
        "HELP" => Frame::lines(&[
            "PUBSUB CHANNELS [pattern]",
            "PUBSUB NUMSUB [channel ...]",
            "PUBSUB NUMPAT",
            "PUBSUB SHARDCHANNELS [pattern]",
            "PUBSUB SHARDNUMSUB [channel ...]",
        ]),
        _ => return Err(unknown_subcommand(call)),
    };
    Ok(Plan::Now(frame))
}
