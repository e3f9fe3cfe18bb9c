//! One message for the requests that a batch forwards to an owner, and one for the responses that share a receipt.
//!
//! Each request keeps its ticket, because the receiver may give it to any lane, and because it fails over by itself.

use serde::{Deserialize, Serialize};

use super::message::{Body, PeerMessage, Ticket};
use super::shard_message::Message;
use crate::data::consistency::{Consistency, Receipt};
use crate::data::id::{OpId, Partition};
use crate::data::op::{Key, Op, Reply, Request, RequestError, Response};

/// Neighbouring messages of a frame. It is encoded by position.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum Joined {
    Other(Box<PeerMessage>),
    Forwards(Options, Vec<(Partition, Ticket, Key, Op, Option<OpId>)>),
    Replies(Receipt, Vec<(Partition, Ticket, Result<Reply, RequestError>)>),
}

/// The fields of a [`Request`] that are equal for all keys of a command.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Options {
    consistency: Consistency,
    timeout_us: u64,
    fresh: bool,
    remember: bool,
    alike: bool,
    mixes: bool,
}

impl Options {
    fn of(&Request { consistency, timeout_us, fresh, remember, alike, mixes, .. }: &Request) -> Self {
        Self { consistency, timeout_us, fresh, remember, alike, mixes }
    }
}

impl Joined {
    /// Returns true if [`Joined::join`] makes one message of these neighbours.
    pub fn joins(one: &Body, next: &Body) -> bool {
        match (one, next) {
            (Body::Forward { request: one, .. }, Body::Forward { request: next, .. }) => {
                Options::of(one) == Options::of(next)
            }
            (Body::ForwardReply { response: one, .. }, Body::ForwardReply { response: next, .. }) => {
                one.receipt == next.receipt
            }
            _ => false,
        }
    }

    pub fn join(messages: impl IntoIterator<Item = Box<PeerMessage>>) -> Vec<Self> {
        let mut all: Vec<Self> = Vec::new();
        for message in messages {
            let partition = message.partition;
            match message.body {
                Body::Forward { ticket, request } => {
                    let own = Options::of(&request);
                    let part = (partition, ticket, request.key, request.op, request.op_id);
                    match all.last_mut() {
                        Some(Self::Forwards(options, parts)) if *options == own => parts.push(part),
                        _ => all.push(Self::Forwards(own, vec![part])),
                    }
                }
                Body::ForwardReply { ticket, response } => {
                    let Response { result, receipt: own } = *response;
                    let part = (partition, ticket, result);
                    match all.last_mut() {
                        Some(Self::Replies(receipt, parts)) if *receipt == own => parts.push(part),
                        _ => all.push(Self::Replies(own, vec![part])),
                    }
                }
                _ => all.push(Self::Other(message)),
            }
        }
        all
    }

    /// Undoes [`Joined::join`].
    pub fn split(all: Vec<Self>) -> Vec<Message> {
        let mut messages = Vec::new();
        for joined in all {
            match joined {
                Self::Other(message) => messages.push(Message::plain(message)),
                Self::Forwards(Options { consistency, timeout_us, fresh, remember, alike, mixes }, parts) => {
                    messages.extend(parts.into_iter().map(|(partition, ticket, key, op, op_id)| {
                        let request =
                            Request { key, op, consistency, timeout_us, op_id, fresh, remember, alike, mixes };
                        Message::from(PeerMessage { partition, body: Body::Forward { ticket, request } })
                    }));
                }
                Self::Replies(receipt, parts) => {
                    messages.extend(parts.into_iter().map(|(partition, ticket, result)| {
                        let response = Box::new(Response { result, receipt: receipt.clone() });
                        Message::from(PeerMessage { partition, body: Body::ForwardReply { ticket, response } })
                    }));
                }
            }
        }
        messages
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::peer_frame::{MessageBatch, PeerFrame};

    #[test]
    fn only_equal_neighbours_are_joined_and_all_arrive_unchanged() {
        let forward = |number: u8, fresh| {
            let (key, op_id) = (Key::new(number.to_string()), Some(OpId([number; 16])));
            Body::Forward { ticket: number.into(), request: Request { op_id, fresh, ..Request::new(key, Op::Delete) } }
        };
        let reply = |ticket, unchanged| {
            let (result, receipt) = (Ok(Reply::Bool(ticket == 1)), Receipt { unchanged, ..Receipt::default() });
            Body::ForwardReply { ticket, response: Box::new(Response { result, receipt }) }
        };
        let forwards = [forward(1, true), forward(2, true), forward(3, false), Body::SyncPull { after: None }];
        let bodies = forwards.into_iter().chain([forward(4, false), reply(1, false), reply(2, false), reply(3, true)]);
        let messages = bodies.zip(0..).map(|(body, at)| Message::from(PeerMessage { partition: Partition(at), body }));
        let batch = MessageBatch { epoch: 2, messages: messages.collect(), traced: Vec::new() };
        assert!(matches!(PeerFrame::of(batch.clone(), 8), PeerFrame::Data { .. }));
        let frame = PeerFrame::of(batch.clone(), 9);
        assert!(matches!(&frame, PeerFrame::Joined { messages, .. } if messages.len() == 6), "{frame:?}");
        assert_eq!(PeerFrame::decode(&frame.encode_for(9), usize::MAX).unwrap().into_batch(), batch);
    }
}
