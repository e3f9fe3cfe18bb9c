//! Packs the neighbouring messages of a frame that have the same kind, so that they share their tag and their common fields.
//!
//! Each request keeps its ticket, because the receiver may give it to any lane, and because it fails over by itself.

use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use smallvec::SmallVec;

use super::levels::LevelMessage;
use super::message::{Body, PeerMessage, Ticket};
use super::scan_round::ScanRound;
use super::sequence;
use super::shard_message::Message;
use crate::data::attempt::Attempt;
use crate::data::consistency::{Consistency, Receipt};
use crate::data::id::{OpId, Partition};
use crate::data::op::{Key, Op, Reply, Request, RequestError, Response};
use crate::data::step::StepRole;
use crate::data::unit::Action;

/// Neighbouring messages of a frame. It is encoded by position.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum Joined {
    Data(#[serde(serialize_with = "encode", deserialize_with = "decode::<PeerMessage, _>")] Vec<Message>),
    Levels(#[serde(serialize_with = "encode", deserialize_with = "decode::<LevelMessage, _>")] Vec<Message>),
    Forwards(Options, Vec<(Partition, Ticket, Key, Op, Option<OpId>)>),
    Replies(Receipt, Vec<(Partition, Ticket, Result<Reply, RequestError>)>),
    Scans(ScanRound),
    /// One part of an anti-entropy round: each partition with the fields of its [`Body::ReportDigest`].
    Digests(Vec<(Partition, u128, bool)>),
}

/// The messages of a frame, in their order. Most frames have one kind.
pub(crate) type Runs = SmallVec<[Joined; 1]>;

/// Encodes messages of one kind without a tag.
fn encode<S: Serializer>(messages: &[Message], serializer: S) -> Result<S::Ok, S::Error> {
    const MIXED: &str = "a run holds one kind of message";
    if let Some(Message::Level(_)) = messages.first() {
        serializer.collect_seq(messages.iter().map(|message| message.level_message().expect(MIXED)))
    } else {
        serializer.collect_seq(messages.iter().map(|message| message.data().expect(MIXED)))
    }
}

fn decode<'de, T: Deserialize<'de> + Into<Message>, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Vec<Message>, D::Error> {
    sequence::decode(deserializer, Vec::with_capacity, |all: &mut Vec<Message>, one: T| all.push(one.into()))
}

/// The fields of a [`Request`] that are equal for all keys of a command.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Options {
    consistency: Consistency,
    timeout_us: u64,
    attempt: Attempt,
    remember: bool,
    mixes: bool,
    action: Option<Arc<Action>>,
    step_role: Option<StepRole>,
}

impl Options {
    fn of(&Request { consistency, timeout_us, attempt, remember, mixes, ref action, step_role, .. }: &Request) -> Self {
        Self { consistency, timeout_us, attempt, remember, mixes, action: action.clone(), step_role }
    }

    fn request(&self, key: Key, op: Op, op_id: Option<OpId>) -> Request {
        let Self { consistency, timeout_us, attempt, remember, mixes, ref action, step_role } = *self;
        Request { key, op, consistency, timeout_us, op_id, attempt, remember, mixes, action: action.clone(), step_role }
    }
}

/// Returns true if two neighbours have fields to share.
fn shares_fields(one: &Message, next: &Message) -> bool {
    match one.body().zip(next.body()) {
        Some((Body::Forward { request: one, extra: None, .. }, Body::Forward { request: next, extra: None, .. })) => {
            Options::of(one) == Options::of(next)
        }
        Some((
            Body::ForwardReply { response: one, proof: None, .. },
            Body::ForwardReply { response: next, proof: None, .. },
        )) => one.receipt == next.receipt,
        Some((Body::Scan { scan: one, .. }, Body::Scan { scan: next, .. })) => {
            (one.timeout_us, one.majority) == (next.timeout_us, next.majority)
        }
        Some((Body::ReportDigest { .. }, Body::ReportDigest { .. })) => true,
        _ => false,
    }
}

/// Returns the number of leading messages that have one kind and share no fields with their neighbours.
fn count_unshared(messages: &[Message]) -> usize {
    let ends_run = |at: &usize| {
        messages[*at].data().is_some() != messages[0].data().is_some()
            || messages.get(at + 1).is_some_and(|next| shares_fields(&messages[*at], next))
    };
    (0..messages.len()).find(ends_run).unwrap_or(messages.len())
}

impl Joined {
    /// Packs messages, none of which may be a [`Message::Handover`].
    pub fn join(messages: Vec<Message>) -> Runs {
        if count_unshared(&messages) == messages.len() {
            return [Self::unshared(messages)].into();
        }
        let (mut runs, mut rest) = (Runs::new(), messages.into_iter());
        while let all @ [first, ..] = rest.as_slice() {
            runs.push(match count_unshared(all) {
                0 => {
                    let count = 1 + all.windows(2).take_while(|pair| shares_fields(&pair[0], &pair[1])).count();
                    let mut run = Self::like(first, count);
                    rest.by_ref().take(count).for_each(|message| run.push(message));
                    run
                }
                count => Self::unshared(rest.by_ref().take(count).collect()),
            });
        }
        runs
    }

    fn unshared(messages: Vec<Message>) -> Self {
        if let Some(Message::Level(_)) = messages.first() { Self::Levels(messages) } else { Self::Data(messages) }
    }

    /// Starts a run for `count` messages that share the fields of `first`.
    fn like(first: &Message, count: usize) -> Self {
        match first.body() {
            Some(Body::Forward { request, .. }) => Self::Forwards(Options::of(request), Vec::with_capacity(count)),
            Some(Body::ForwardReply { response, .. }) => {
                Self::Replies(response.receipt.clone(), Vec::with_capacity(count))
            }
            Some(Body::Scan { scan, .. }) => Self::Scans(ScanRound::like(scan)),
            Some(Body::ReportDigest { .. }) => Self::Digests(Vec::with_capacity(count)),
            _ => unreachable!("no other message shares fields"),
        }
    }

    /// Adds a message that shares the run's fields.
    fn push(&mut self, message: Message) {
        let Message::Data { message, .. } = message else { unreachable!("no other message shares fields") };
        let PeerMessage { partition, body } = *message;
        match (self, body) {
            (Self::Forwards(_, parts), Body::Forward { ticket, request, .. }) => {
                parts.push((partition, ticket, request.key, request.op, request.op_id))
            }
            (Self::Replies(_, parts), Body::ForwardReply { ticket, response, .. }) => {
                parts.push((partition, ticket, response.result))
            }
            (Self::Scans(round), Body::Scan { ticket, scan }) => round.push(ticket, scan),
            (Self::Digests(parts), Body::ReportDigest { digest, answer }) => parts.push((partition, digest, answer)),
            _ => unreachable!("a run holds one kind of message"),
        }
    }

    /// Undoes [`Joined::join`].
    pub fn split(runs: Runs) -> Vec<Message> {
        let mut messages = Vec::new();
        let data = |partition, body| Message::from(PeerMessage { partition, body });
        for run in runs {
            match run {
                Self::Data(run) | Self::Levels(run) if messages.is_empty() => messages = run,
                Self::Data(run) | Self::Levels(run) => messages.extend(run),
                Self::Forwards(options, parts) => {
                    messages.extend(parts.into_iter().map(|(partition, ticket, key, op, op_id)| {
                        let request = options.request(key, op, op_id);
                        data(partition, Body::Forward { ticket, request, extra: None })
                    }));
                }
                Self::Replies(receipt, parts) => {
                    messages.extend(parts.into_iter().map(|(partition, ticket, result)| {
                        let response = Box::new(Response { result, receipt: receipt.clone() });
                        data(partition, Body::ForwardReply { ticket, response, proof: None })
                    }));
                }
                Self::Scans(round) => messages.extend(round.into_messages().map(Message::from)),
                Self::Digests(parts) => messages.extend(
                    parts
                        .into_iter()
                        .map(|(partition, digest, answer)| data(partition, Body::ReportDigest { digest, answer })),
                ),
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
            Body::Forward {
                ticket: number.into(),
                extra: None,
                request: Request { op_id, attempt: Attempt::marked(fresh), ..Request::new(key, Op::Delete) },
            }
        };
        let reply = |ticket, unchanged| {
            let (result, receipt) = (Ok(Reply::Bool(ticket == 1)), Receipt { unchanged, ..Receipt::default() });
            Body::ForwardReply { ticket, response: Box::new(Response { result, receipt }), proof: None }
        };
        let forwards = [forward(1, true), forward(2, true), forward(3, false), Body::SyncPull { after: None }];
        let bodies = forwards.into_iter().chain([forward(4, false), reply(1, false), reply(2, false), reply(3, true)]);
        let messages = bodies.zip(0..).map(|(body, at)| Message::from(PeerMessage { partition: Partition(at), body }));
        let batch = MessageBatch { epoch: 2, messages: messages.collect(), traced: Vec::new() };
        let frame = PeerFrame::from(batch.clone());
        let PeerFrame::Shard { runs, .. } = &frame else { panic!("{frame:?}") };
        let [Joined::Forwards(_, forwards), Joined::Data(middle), Joined::Replies(_, replies), Joined::Data(last)] =
            &runs[..]
        else {
            panic!("{runs:?}")
        };
        assert_eq!([forwards.len(), middle.len(), replies.len(), last.len()], [2, 3, 2, 1]);
        assert_eq!(PeerFrame::decode(&frame.encode(), usize::MAX).unwrap().into_batch(), batch);
    }
}
