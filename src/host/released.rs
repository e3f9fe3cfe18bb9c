//! Adapts the released [`LaneInput`] to the [`Arrival`] that a lane's inbox holds.

use std::sync::Arc;

use tokio::sync::mpsc::error::TryRecvError;
use tokio::sync::oneshot;

use super::clock;
use super::inbox::{Arrival, Inbox, LaneSender, PeerMessages};
use super::reply::{ReplyTo, Requester, ScanReplyTo};
use crate::data::id::NodeId;
use crate::data::op::{Key, Request, ScanRequest};
use crate::node::event::News;
use crate::node::shard::ShardStatus;
use crate::ring::view::View;
use crate::wire::message::PeerMessage;
use crate::wire::shard_message::Message;
use crate::wire::status::KeyStatus;

/// An input for a lane. The `bytes` fields estimate its memory use; they are 0 for small requests, which are limited
/// only by count.
pub enum LaneInput {
    Request {
        request: Request,
        reply: ReplyTo,
        bytes: usize,
    },
    /// A client with requests in flight has disconnected.
    Left,
    Scan {
        scan: ScanRequest,
        reply: ScanReplyTo,
    },
    Messages {
        from: NodeId,
        messages: Vec<PeerMessage>,
        bytes: usize,
    },
    View(Arc<View>),
    LinkUp(NodeId),
    LinkDown(NodeId),
    Status(oneshot::Sender<ShardStatus>),
    Scrub,
    Explain {
        key: Key,
        reply: oneshot::Sender<KeyStatus>,
    },
    Stop,
}

impl LaneInput {
    fn into_arrival(self) -> Arrival {
        let arrived_us = clock::mono_us();
        match self {
            Self::Request { request, reply, bytes } => {
                Arrival::Request { request, requester: Requester { reply, terms: None }, bytes }
            }
            Self::Left => Arrival::Left,
            Self::Scan { scan, reply } => Arrival::ScanRound { scans: vec![(scan, reply)], arrived_us },
            Self::Messages { from, messages, bytes } => {
                let messages = messages.into_iter().map(Message::from).collect();
                Arrival::Messages(PeerMessages { from, epoch: 0, messages, traced: None, bytes, arrived_us })
            }
            Self::View(view) => Arrival::News(News::View(view)),
            Self::LinkUp(node) => Arrival::News(News::LinkUp(node)),
            Self::LinkDown(node) => Arrival::News(News::LinkDown(node)),
            Self::Scrub => Arrival::News(News::Scrub),
            Self::Status(reply) => Arrival::Status(reply),
            Self::Explain { key, reply } => Arrival::Explain { key, reply },
            Self::Stop => Arrival::Stop,
        }
    }

    /// Reverses [`LaneInput::into_arrival`].
    fn of(arrival: Arrival) -> Self {
        match arrival {
            Arrival::Request { request, requester, bytes } => Self::Request { request, reply: requester.reply, bytes },
            Arrival::Left => Self::Left,
            Arrival::Call(_)
            | Arrival::Flush { .. }
            | Arrival::Feed { .. }
            | Arrival::News(News::RoundTrip(..) | News::PortClosed(_) | News::Transferring(_) | News::Limits(_)) => {
                unreachable!("only a handle sends these, and only to its own lanes")
            }
            Arrival::ScanRound { mut scans, .. } => {
                let (scan, reply) = scans.pop().expect("`into_arrival` makes a round of one scan");
                Self::Scan { scan, reply }
            }
            Arrival::Messages(PeerMessages { from, messages, bytes, .. }) => {
                Self::Messages { from, messages: messages.iter().filter_map(Message::data).cloned().collect(), bytes }
            }
            Arrival::News(News::View(view)) => Self::View(view),
            Arrival::News(News::LinkUp(node)) => Self::LinkUp(node),
            Arrival::News(News::LinkDown(node)) => Self::LinkDown(node),
            Arrival::News(News::Scrub) => Self::Scrub,
            Arrival::Status(reply) => Self::Status(reply),
            Arrival::Explain { key, reply } => Self::Explain { key, reply },
            Arrival::Stop => Self::Stop,
        }
    }
}

impl LaneSender {
    /// Queues an input, or returns it if the inbox is full or the lane has stopped.
    #[allow(clippy::result_large_err, reason = "the error returns the input to the caller")]
    pub fn try_send(&self, input: LaneInput) -> Result<(), LaneInput> {
        self.offer(input.into_arrival()).map_err(LaneInput::of)
    }

    /// Queues a control notification, such as a membership change, even if the inbox is full.
    pub fn tell(&self, news: LaneInput) {
        self.notify(news.into_arrival());
    }
}

impl Inbox {
    pub async fn recv(&mut self) -> Option<LaneInput> {
        self.take().await.map(LaneInput::of)
    }

    pub fn try_recv(&mut self) -> Result<LaneInput, TryRecvError> {
        self.try_take().map(LaneInput::of)
    }
}
