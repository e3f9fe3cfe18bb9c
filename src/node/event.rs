//! The one input of a shard.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::feed::Round;
use super::flush::FlushOrder;
use super::io::RequestTicket;
use super::limits::ShardLimits;
use super::repair::Outcome;
use crate::data::id::NodeId;
use crate::data::op::{Op, Request, ScanRequest};
use crate::data::terms::Terms;
use crate::ring::view::View;
use crate::wire::message::Ticket;
use crate::wire::shard_message::Message;

/// Something that a shard must react to.
pub(crate) enum Event {
    Request(ClientRequest),
    /// The clients of these requests have disconnected. They may retry on another node with a new operation ID and then
    /// issue later writes.
    Left(BTreeSet<RequestTicket>),
    /// A client asks for one page of a partition's keys.
    Scan {
        ticket: RequestTicket,
        scan: ScanRequest,
    },
    /// A client asks for pages of several partitions. The requests to the other owners leave in this batch, so that each
    /// node is asked once. This replica's pages take longer than a batch may, and are left in `Effects::own_pages`.
    ScanRound(Vec<(RequestTicket, ScanRequest)>),
    /// The lane has time to read this replica's page for a round.
    OwnPage(OwnPage),
    Flush {
        ticket: RequestTicket,
        order: Arc<FlushOrder>,
    },
    /// A consumer of the change feed asks every lane for its partitions. The reply is a page.
    Feed {
        ticket: RequestTicket,
        round: Arc<Round>,
    },
    Peer(Received),
    News(News),
    /// The lane's worker thread has finished a job.
    Job(Box<Outcome>),
}

/// An event that concerns every shard of a node.
#[derive(Clone, Debug)]
pub(crate) enum News {
    /// A member went up or down, or the cluster record changed.
    View(Arc<View>),
    /// An operator asked for a scrub.
    Scrub,
    /// An operator has changed the node's limits.
    Limits(ShardLimits),
    /// A connection to this peer was established. Messages sent while there was none were lost.
    LinkUp(NodeId),
    /// The connection to this peer broke, so the requests in flight to it will not be answered.
    LinkDown(NodeId),
    /// The peer's machine has reported that no process listens on the peer's port.
    PortClosed(NodeId),
    /// The handshake of a new connection to this peer has measured a round trip of this many microseconds.
    RoundTrip(NodeId, u64),
    /// The link to this peer is working off a backlog, in which the messages of any transfer may wait.
    Transferring(NodeId),
}

/// A client's request for one key.
#[derive(Clone, Debug)]
pub(crate) struct ClientRequest {
    pub ticket: RequestTicket,
    pub request: Request,
    pub terms: Option<Box<Terms>>,
    /// True if the client never resends this operation ID to another node. The coordinator may then assume that no other
    /// copy of the request exists, however long it was queued, unless the request itself is marked as a retry.
    pub sole: bool,
}

/// Marks the ticket of a request that belongs to the same command as the ticket before it. A command keeps only its weakest
/// receipt, so the response may have an empty one in place of a receipt that is no weaker.
const SHARES_RECEIPT: RequestTicket = 1 << 59;

/// Returns the ticket with this `number` for the request at `place` in a call. Other reads than `GET` may need their own receipt.
pub(crate) fn ticket_in_call(number: RequestTicket, place: usize, request: &Request) -> RequestTicket {
    if place > 0 && matches!(request.op, Op::Get) && request.is_plain() { number | SHARES_RECEIPT } else { number }
}

/// Returns true if the receipt of the request `earlier` can stand for that of `ticket`.
pub(super) fn shares_receipt(earlier: RequestTicket, ticket: RequestTicket) -> bool {
    ticket == (earlier | SHARES_RECEIPT).wrapping_add(1)
}

/// A page that a shard has yet to read for a scan that it coordinates.
#[derive(Debug)]
pub(crate) struct OwnPage {
    pub ticket: Ticket,
    pub scan: ScanRequest,
}

/// A message from a peer.
#[derive(Clone, Debug)]
pub(crate) struct Received {
    pub from: NodeId,
    /// The revision of the cluster record under which the peer's shard produced the message.
    pub epoch: u64,
    /// The monotonic time at which the message reached this node.
    pub arrived_us: u64,
    pub message: Message,
}

impl Event {
    pub fn sender(&self) -> Option<NodeId> {
        if let Self::Peer(received) = self { Some(received.from) } else { None }
    }
}
