//! Recognizes the messages between nodes that get spans, and their replies.

use crate::data::id::{OpId, Partition, mix64};
use crate::data::op::{Key, Request, RequestError, Response};
use crate::wire::levels::LevelBody;
use crate::wire::message::{Body, Refusal, Role, Rows, Ticket};
use crate::wire::serial::{Objection, Round, SerialBody};
use crate::wire::shard_message::Message;

/// Tells the tickets of serial commands from those of the coordinator, which start at the same number.
const SERIAL_TICKET: Ticket = 1 << 63;

/// A message to a peer on behalf of a client.
pub(super) struct Asked<'a> {
    pub ticket: Ticket,
    pub partition: Partition,
    /// `None` for a round of voting, which serves all the commands that wait in its partition.
    pub key: Option<&'a Key>,
    pub op_id: Option<OpId>,
    /// The request, if the receiver coordinates it.
    pub forwarded: Option<&'a Request>,
    pub is_serial: bool,
    /// The partitions about which the question of a batch's round asks.
    pub probed: &'a [(Partition, Option<u64>)],
    /// The names of the sender's span and of the receiver's.
    pub names: (&'static str, &'static str),
}

impl<'a> Asked<'a> {
    pub fn of(message: &'a Message) -> Option<Self> {
        let (partition, is_serial) = (message.partition(), message.serial().is_some());
        let asked = |ticket, key, op_id, names| Self {
            ticket,
            partition,
            key,
            op_id,
            forwarded: None,
            is_serial,
            probed: &[],
            names,
        };
        let forward = |ticket, request: &'a Request| Self {
            forwarded: Some(request),
            ..asked(ticket, Some(&request.key), request.op_id, ("forward", "coordinate"))
        };
        let body = match message {
            Message::Data { message, .. } => &message.body,
            Message::Level(message) => match &message.body {
                LevelBody::Together(together) => together.bodies.last()?,
                LevelBody::Round { probe, .. } => {
                    return Some(Self {
                        probed: &probe.digests,
                        ..asked(probe.round, None, None, ("read", "replica read"))
                    });
                }
                LevelBody::Serial(SerialBody::Ask { round, .. }) => {
                    return Some(asked(round_ticket(round), None, None, ("poll", "vote")));
                }
                LevelBody::Serial(SerialBody::Survey { ticket }) => {
                    return Some(asked(ticket ^ SERIAL_TICKET, None, None, ("survey", "report")));
                }
                LevelBody::Serial(body) => {
                    let command = body.forwarded()?;
                    return Some(forward(command.ticket ^ SERIAL_TICKET, command.request()?));
                }
                _ => return None,
            },
            Message::Handover(_) => return None,
        };
        let write = ("replicate", "replica write");
        Some(match body {
            // A hinted handoff has the operation ID of the original write, but no client waits for it.
            Body::Replicate { role: Role::OwnerOfHint, .. } => return None,
            Body::Replicate { ticket, delta, .. } => asked(*ticket, Some(&delta.key), delta.op_id, write),
            Body::Repair { ticket: Some(ticket), key, .. } => asked(*ticket, Some(key), None, write),
            Body::Read { ticket, key, op_id, .. } => asked(*ticket, Some(key), *op_id, ("read", "replica read")),
            Body::Forward { ticket, request, .. } => forward(*ticket, request),
            _ => return None,
        })
    }
}

fn round_ticket(round: &Round) -> Ticket {
    mix64(mix64(round.ballot.nonce) ^ round.number)
}

/// How a traced request ended.
#[derive(Clone, Copy)]
pub(super) enum Outcome<'a> {
    Response(&'a Response),
    Stored { fsynced: bool },
    Read { rows: &'static str },
    Voted,
    Failed(&'static str),
}

impl<'a> Outcome<'a> {
    /// Returns the ticket and outcome if `message` is the reply to an [`Asked`] message.
    pub fn of(message: &'a Message) -> Option<(Ticket, Self)> {
        if let (Message::Level(message), None) = (message, message.main_body()) {
            return Some(match &message.body {
                LevelBody::RoundReply { reply, .. } => (reply.round, Self::Read { rows: "contexts compared" }),
                LevelBody::Serial(SerialBody::Answer { ticket, answer }) => {
                    (ticket ^ SERIAL_TICKET, Self::Response(&answer.response))
                }
                LevelBody::Serial(SerialBody::Report { ticket, report }) => {
                    (ticket ^ SERIAL_TICKET, report.as_ref().map_or(Self::Failed("RECOVERING"), |_| Self::Voted))
                }
                LevelBody::Serial(SerialBody::Reply { round, result }) => (
                    round_ticket(round),
                    result.as_ref().map_or_else(|why| Self::Failed(objection_code(why)), |_| Self::Voted),
                ),
                _ => return None,
            });
        }
        Some(match message.main_body()? {
            Body::ForwardReply { ticket, response, .. } => (*ticket, Self::Response(response)),
            Body::ReplicateAck { ticket, result: Ok(kept) } => (*ticket, Self::Stored { fsynced: kept.fsynced }),
            Body::ReadReply { ticket, result: Ok(reading) } => {
                let rows = match reading.rows {
                    Rows::Same => "digest matches",
                    Rows::Held { .. } => "sent",
                    Rows::Hinted { .. } => "hints sent",
                };
                (*ticket, Self::Read { rows })
            }
            Body::ReplicateAck { ticket, result: Err(refusal) } | Body::ReadReply { ticket, result: Err(refusal) } => {
                (*ticket, Self::Failed(refusal_code(refusal)))
            }
            _ => return None,
        })
    }

    pub fn error(self) -> Option<&'static str> {
        match self {
            Self::Response(response) => response.result.as_ref().err().map(RequestError::word),
            Self::Failed(code) => Some(code),
            Self::Stored { .. } | Self::Read { .. } | Self::Voted => None,
        }
    }
}

fn refusal_code(refusal: &Refusal) -> &'static str {
    match refusal {
        Refusal::NotOwner { .. } => "NOTOWNER",
        Refusal::ClockAhead { .. } => "CLOCKAHEAD",
        Refusal::HintsFull => "HINTSFULL",
        Refusal::Syncing => "SYNCING",
        Refusal::Ended(_) => "EXPIRED",
        Refusal::StoreFailed { .. } => "STOREFAILED",
        Refusal::Busy { .. } => "OVERLOADED",
        Refusal::TooLarge { .. } => "TOOLARGE",
    }
}

fn objection_code(objection: &Objection) -> &'static str {
    match objection {
        Objection::Outbid(_) => "OUTBID",
        Objection::HasLeader => "HASLEADER",
        Objection::Recovering => "RECOVERING",
    }
}
