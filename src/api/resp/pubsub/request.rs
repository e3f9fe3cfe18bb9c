//! Runs `PUBLISH` and `PUBSUB` on all members, and adds their answers up.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;

use super::{Broker, Topic, pace, publishes};
use crate::api::resp::context::Server;
use crate::api::resp::plan::RequestOptions;
use crate::api::resp::protocol::arguments::word;
use crate::api::resp::protocol::frame::Frame;
use crate::api::resp::protocol::outcome::{Answer, ErrorReply};
use crate::data::acl::Action;
use crate::host::access::Caller;
use crate::host::handle::Handle;
use crate::host::handle::broadcast::Broadcast;
use crate::host::handle::relay::Subscribers;
use crate::wire::relay::{Audience, Publication, Question};

/// A command that concerns the subscribers of the whole cluster.
pub(in crate::api::resp) struct Request(Question);

/// A request that has been sent to the other members.
pub(in crate::api::resp) struct Sent {
    question: Question,
    answers: Vec<Audience>,
    broadcast: Option<Broadcast>,
}

impl Request {
    /// Returns the request of the command `name`, if it makes one. The command's handler must have accepted `arguments`.
    pub fn of(name: &str, arguments: &[Bytes]) -> Option<Self> {
        if publishes(name) {
            // A slice would keep the connection's whole input buffer in memory while the message waits for a subscriber.
            let [channel, payload] = [1, 2].map(|at| Bytes::copy_from_slice(&arguments[at]));
            return Some(Self(Question::Deliver(Publication { is_sharded: name == "spublish", channel, payload })));
        }
        let subcommand = word(arguments.get(1).filter(|_| name == "pubsub")?);
        let topic = if subcommand.starts_with("SHARD") { Topic::Shard } else { Topic::Channel };
        Some(Self(match subcommand.as_str() {
            "CHANNELS" | "SHARDCHANNELS" => Question::Names { topic, pattern: arguments.get(2).cloned() },
            "NUMSUB" | "SHARDNUMSUB" => Question::Subscribers { topic, channels: arguments[2..].to_vec() },
            "NUMPAT" => Question::Names { topic: Topic::Pattern, pattern: None },
            _ => return None,
        }))
    }

    /// Returns the reply for `caller`, who sees only the channels that it may use.
    pub async fn run(self, server: &Server, caller: Option<Caller>, terms: RequestOptions) -> Answer {
        Ok(self.start(server, terms).await?.reply(caller, terms).await)
    }

    /// Sends the request once the node's links have capacity for it.
    pub async fn start(self, server: &Server, terms: RequestOptions) -> Result<Sent, ErrorReply> {
        pace(server.node(), terms).await;
        self.send(&server.broker, server.node())
    }

    pub fn send(self, broker: &Broker, node: Option<Handle>) -> Result<Sent, ErrorReply> {
        let broadcast = node.map(|node| node.broadcast(self.0.clone())).transpose()?;
        Ok(Sent { answers: vec![broker.answer(&self.0)], question: self.0, broadcast })
    }

    /// Returns the publication, if the command makes one.
    pub fn publication(&self) -> Option<&Publication> {
        if let Question::Deliver(publication) = &self.0 { Some(publication) } else { None }
    }
}

impl Sent {
    /// Waits for the other members for at most half of the request timeout, and returns the reply.
    pub async fn reply(mut self, caller: Option<Caller>, terms: RequestOptions) -> Frame {
        if let Some(broadcast) = self.broadcast.take() {
            self.answers.extend(broadcast.answers(Duration::from_micros(terms.timeout_us / 2)).await);
        }
        self.reply_so_far(caller)
    }

    /// Returns the reply without waiting for other members.
    pub fn reply_so_far(self, caller: Option<Caller>) -> Frame {
        let (mut counts, mut names) = (Vec::new(), BTreeSet::new());
        for answer in self.answers {
            match answer {
                Audience::Counts(more) => counts.push(more),
                Audience::Names(more) => names.extend(more),
                Audience::Refused(error) => return Frame::error(error),
            }
        }
        let total = |at: usize| Frame::unsigned(counts.iter().filter_map(|counts| counts.get(at)).sum());
        let is_visible = |name: &Bytes| caller.as_ref().is_none_or(|caller| caller.allows(Action::Channel(name)));
        match self.question {
            Question::Deliver(_) | Question::Receivers { .. } | Question::Discovered => total(0),
            Question::Names { topic: Topic::Pattern, .. } => Frame::unsigned(names.len() as u64),
            Question::Names { .. } => Frame::Array(Frame::bulks(names.into_iter().filter(is_visible))),
            Question::Subscribers { channels, .. } => {
                let entry = |(at, name): (usize, &Bytes)| {
                    [Frame::Bulk(name.clone()), if is_visible(name) { total(at) } else { Frame::Integer(0) }]
                };
                Frame::Array(channels.iter().enumerate().flat_map(entry).collect())
            }
        }
    }
}

/// Returns the number of subscriptions in the cluster that a message to `channel` would reach.
pub(in crate::api::resp) async fn receivers(
    server: &Server,
    is_sharded: bool,
    channel: &Bytes,
    terms: RequestOptions,
) -> usize {
    match Request(Question::Receivers { is_sharded, channel: channel.clone() }).run(server, None, terms).await {
        Ok(Frame::Integer(count)) => count as usize,
        _ => server.broker.receivers(is_sharded, channel),
    }
}
