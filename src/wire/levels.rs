//! The messages between shards for serial, bounded-staleness and session requests, and those that serve several requests at once.

use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use super::feed::FeedBody;
use super::flush::FlushNews;
use super::forwarding::Forwarding;
use super::message::Ticket;
use super::sequence;
use super::serial::SerialBody;
use super::together::Together;
use super::write_batch::{SharedAck, WriteBatch};
use super::zone::ZoneBody;
use crate::data::context::Context;
use crate::data::id::{Dot, OpId, Partition};
use crate::data::op::Response;
use crate::data::token::SessionToken;

/// A message for the shard that serves `partition`. It is foreground traffic, and may be lost.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct LevelMessage {
    pub partition: Partition,
    pub body: LevelBody,
}

/// The contents of a [`LevelMessage`]. It is encoded by position: a later release may only append variants.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum LevelBody {
    Serial(SerialBody),
    Probe(Probe),
    ProbeReply(ProbeReply),
    EarlyReply(EarlyReply),
    Flush {
        id: u64,
        news: FlushNews,
    },
    Writes(WriteBatch),
    Acknowledged(SharedAck),
    /// Asks an owner for the causal contexts with which the sender confirms its copies for one batch.
    Round {
        probe: Probe,
        #[serde(with = "sequence")]
        operations: SmallVec<[AskedOperation; 1]>,
    },
    /// Omits each partition whose context may not show all that the owner has acknowledged. `known` lists the operations
    /// that the owner has applied.
    RoundReply {
        reply: ProbeReply,
        known: Vec<OpId>,
    },
    Forwarding(Forwarding),
    /// The sorted hashes of the keys that the sender still coordinates, although the receiver has overtaken it. `None` stands
    /// for all keys.
    KeysInUse(Option<Vec<u64>>),
    /// Concerns the forwarded request with this ticket.
    Zone {
        ticket: Ticket,
        body: ZoneBody,
    },
    Feed {
        ticket: Ticket,
        body: FeedBody,
    },
    Together(Together),
}

/// A write that must not run on a confirmed copy if another owner has applied it.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct AskedOperation {
    pub partition: Partition,
    pub op_id: OpId,
    /// False for a first attempt. Any other attempt of it is so recent that the owner has its ID in memory.
    pub is_retry: bool,
}

/// The response to a forwarded write, which holds once its receiver has stored the write's dots.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct EarlyReply {
    pub ticket: Ticket,
    pub response: Box<Response>,
    /// The counter of the first dot. The dots of one write are consecutive.
    pub first: u64,
    pub last: Dot,
}

/// The limits on how stale the data may be that a request sees.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Bounds {
    pub max_age_ms: Option<u64>,
    pub session: Option<SessionToken>,
}

/// Asks another owner for its causal contexts (see `node::probes`).
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Probe {
    pub round: Ticket,
    /// The partitions, each with the digest of the sender's context if it has one.
    #[serde(with = "sequence")]
    pub digests: SmallVec<[(Partition, Option<u64>); 1]>,
}

/// The reply to a [`Probe`]. It omits the partitions of other shards, and those in which the owner is bootstrapping.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct ProbeReply {
    pub round: Ticket,
    /// Partitions that are equal modulo this number share a shard on the replying node, and so may share a probe.
    pub lanes: u16,
    /// The dots that the prober must have, besides the context whose digest it sent.
    #[serde(with = "sequence")]
    pub contexts: SmallVec<[(Partition, Option<Context>); 1]>,
}
