//! The messages between shards for serial, bounded-staleness and session requests, and for the replies to retries. They
//! need cluster version 7.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use super::feed::FeedBody;
use super::flush::FlushNews;
use super::forwarding::Forwarding;
use super::message::{Body, Ticket};
use super::sequence;
use super::serial::SerialBody;
use super::together::Together;
use super::write_batch::{SharedAck, WriteBatch};
use super::zone::ZoneBody;
use crate::data::clock::Stamp;
use crate::data::context::Context;
use crate::data::id::{Dot, OpId, Partition};
use crate::data::op::{Key, Request, Response};
use crate::data::terms::Proof;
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
    /// Asks an owner to coordinate a client's request, like `Body::Forward`.
    Forward {
        ticket: Ticket,
        request: Box<Request>,
        bounds: Bounds,
    },
    ForwardReply {
        ticket: Ticket,
        response: Box<Response>,
        proof: Box<Proof>,
    },
    Probe(Probe),
    ProbeReply(ProbeReply),
    /// A `Body::Read` whose reply must include the serial writes that the owner has accepted, if they are chosen. Only
    /// the release of protocol 7 omits them from other reads.
    DecidedRead(Box<Body>),
    /// Needs cluster version 8.
    ReleasedReply(ReleasedReply),
    /// Asks an owner for its causal context. Only nodes of protocol 8 send it, and they read rows if they get none.
    AskContext {
        ticket: Ticket,
        key: Key,
        op_id: Option<OpId>,
    },
    /// Answers `AskContext`.
    Context {
        ticket: Ticket,
        seen: Option<Context>,
    },
    /// Like `Body::Forward`, with the context that the sender would give in answer to a `Round`. Needs cluster version 8.
    VouchedForward {
        ticket: Ticket,
        request: Box<Request>,
        seen: Context,
    },
    /// Needs cluster version 8.
    EarlyReply(EarlyReply),
    /// Needs cluster version 9.
    Flush {
        id: u64,
        news: FlushNews,
    },
    /// Needs cluster version 9, like its answer `Acknowledged`.
    Writes(WriteBatch),
    Acknowledged(SharedAck),
    /// Asks an owner for the causal contexts with which the sender confirms its copies for one batch. Needs cluster version 9.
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
    /// Needs cluster version 9.
    Forwarding(Forwarding),
    /// The sorted hashes of the keys that the sender still coordinates, although the receiver has overtaken it. `None` stands
    /// for all keys. Needs cluster version 9.
    KeysInUse(Option<Vec<u64>>),
    /// Concerns the forwarded request with this ticket. Needs cluster version 9.
    Zone {
        ticket: Ticket,
        body: ZoneBody,
    },
    /// Needs cluster version 9.
    Feed {
        ticket: Ticket,
        body: FeedBody,
    },
    /// Needs cluster version 10.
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

/// A message that keeps or seeks the reply to a write at cluster version 8 or 9. Each copy of the encoded reply has the timestamp of
/// the round that produced it.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum ReleasedReply {
    Keep { op_id: OpId, copy: (Stamp, Bytes) },
    Ask { ticket: Ticket, op_id: OpId },
    Found { ticket: Ticket, copy: Option<(Stamp, Bytes)> },
}

/// The limits on how stale the data may be that a request sees.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Bounds {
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
