//! A lane's bounded input queue.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::mpsc::error::TryRecvError;
use tokio::sync::{mpsc, oneshot};

use crate::data::id::NodeId;
use crate::data::op::{Key, Request, ScanRequest};
use crate::host::call::Part;
use crate::host::reply::{Requester, ScanReplyTo};
use crate::host::request_metrics::{InFlight, RequestMetrics};
use crate::node::event::News;
use crate::node::feed::Round;
use crate::node::flush::FlushOrder;
use crate::node::shard::ShardStatus;
use crate::wire::shard_message::Message;
use crate::wire::status::KeyStatus;
use crate::wire::trace::TracedTicket;

/// The most inputs that may wait for a lane. Control notifications are exempt.
const QUEUE_MAX: usize = 64 << 10;

/// [`Inbox::fill`] polls the sockets at most this often, and stops once this many inputs wait.
const FILL_POLLS_MAX: usize = 4;
const FILL_INPUTS: usize = 64;

/// An input for a lane.
pub(super) enum Arrival {
    /// `bytes` estimates the request's memory. It is 0 for a small request, which is limited only by count.
    Request {
        request: Request,
        requester: Requester,
        bytes: usize,
    },
    /// The lane's share of a call.
    Call(Vec<(Request, Part, InFlight)>),
    /// A client with requests in flight has disconnected.
    Left,
    /// The lane's share of one round of a key scan.
    ScanRound {
        scans: Vec<(ScanRequest, ScanReplyTo)>,
        arrived_us: u64,
    },
    Flush {
        order: Arc<FlushOrder>,
        reply: ScanReplyTo,
    },
    Feed {
        round: Arc<Round>,
        reply: ScanReplyTo,
    },
    Messages(PeerMessages),
    News(News),
    Status(oneshot::Sender<ShardStatus>),
    Explain {
        key: Key,
        reply: oneshot::Sender<KeyStatus>,
    },
    Stop,
}

/// Messages that one peer has produced in one epoch.
pub(super) struct PeerMessages {
    pub from: NodeId,
    pub epoch: u64,
    pub messages: Vec<Message>,
    /// The messages that belong to sampled traces.
    pub traced: Option<Arc<[TracedTicket]>>,
    /// The estimated memory of the messages.
    pub bytes: usize,
    /// The monotonic time at which the messages were decoded.
    pub arrived_us: u64,
}

impl Arrival {
    fn bytes(&self) -> usize {
        match self {
            Self::Request { bytes, .. } | Self::Messages(PeerMessages { bytes, .. }) => *bytes,
            _ => 0,
        }
    }
}

/// The number of queued inputs and the approximate memory held by peer messages and large requests among them.
#[derive(Debug, Default)]
struct Waiting {
    inputs: AtomicUsize,
    bytes: AtomicUsize,
}

impl Waiting {
    fn put_in(&self, input: &Arrival) -> usize {
        let bytes = input.bytes();
        if bytes > 0 {
            self.bytes.fetch_add(bytes, Ordering::Relaxed);
        }
        self.inputs.fetch_add(1, Ordering::Relaxed)
    }

    fn take_out(&self, input: Arrival) -> Arrival {
        let bytes = input.bytes();
        if bytes > 0 {
            self.bytes.fetch_sub(bytes, Ordering::Relaxed);
        }
        self.inputs.fetch_sub(1, Ordering::Relaxed);
        input
    }
}

/// Creates the sending and receiving ends of a lane's inbox.
pub fn queue() -> (LaneSender, Inbox) {
    let (sender, inputs) = mpsc::unbounded_channel();
    let waiting = Arc::new(Waiting::default());
    (LaneSender { inputs: sender, waiting: waiting.clone(), requests: Arc::default() }, Inbox { inputs, waiting })
}

/// The sending end of a lane's inbox.
#[derive(Clone)]
pub struct LaneSender {
    inputs: mpsc::UnboundedSender<Arrival>,
    waiting: Arc<Waiting>,
    pub requests: Arc<RequestMetrics>,
}

impl LaneSender {
    /// Queues an input, or returns it if the inbox is full or the lane has stopped.
    #[allow(clippy::result_large_err, reason = "the error returns the input to the caller")]
    pub(super) fn offer(&self, input: Arrival) -> Result<(), Arrival> {
        // Count the input before sending it, or the receiver could decrement first.
        if self.waiting.put_in(&input) >= QUEUE_MAX {
            return Err(self.waiting.take_out(input));
        }
        self.inputs.send(input).map_err(|error| self.waiting.take_out(error.0))
    }

    /// Queues a control notification, such as a membership change, even if the inbox is full.
    ///
    /// These notifications are small and rare. They cannot pile up: once a lane has been stuck for 30 seconds, the
    /// store is marked as failed and the notifications stop.
    pub(super) fn notify(&self, news: Arrival) {
        self.waiting.put_in(&news);
        // A stopped lane needs no notifications.
        let _ = self.inputs.send(news);
    }

    /// The approximate memory held by queued peer messages and large requests.
    pub fn waiting_bytes(&self) -> usize {
        self.waiting.bytes.load(Ordering::Relaxed)
    }
}

/// The receiving end of a lane's inbox.
pub struct Inbox {
    inputs: mpsc::UnboundedReceiver<Arrival>,
    waiting: Arc<Waiting>,
}

impl Inbox {
    pub fn is_empty(&self) -> bool {
        self.inputs.is_empty()
    }

    /// Lets the other tasks run for as long as they keep adding inputs, up to a limit. A batch costs a write to the log
    /// and a packet to each peer, which a further poll of the sockets does not. A lone input waits for one poll only.
    pub(super) async fn fill(&self) {
        let mut before = 0;
        for _ in 0..FILL_POLLS_MAX {
            tokio::task::yield_now().await;
            let waiting = self.waiting.inputs.load(Ordering::Relaxed);
            if waiting == std::mem::replace(&mut before, waiting) || waiting >= FILL_INPUTS {
                break;
            }
        }
    }

    pub(super) async fn take(&mut self) -> Option<Arrival> {
        let input = self.inputs.recv().await?;
        Some(self.waiting.take_out(input))
    }

    pub(super) fn try_take(&mut self) -> Result<Arrival, TryRecvError> {
        self.inputs.try_recv().map(|input| self.waiting.take_out(input))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_inbox_is_bounded_but_notifications_always_fit() {
        let (lane, mut inbox) = queue();
        let messages = |bytes| PeerMessages {
            from: NodeId(1),
            epoch: 1,
            messages: Vec::new(),
            traced: None,
            bytes,
            arrived_us: 0,
        };
        let send = |bytes| lane.offer(Arrival::Messages(messages(bytes))).is_ok();
        assert!(send(100) && send(20) && (2..QUEUE_MAX).all(|_| send(0)));
        assert!(!send(3), "it is full");
        assert_eq!(lane.waiting_bytes(), 120, "a refused input is not counted");
        lane.notify(Arrival::News(News::LinkDown(NodeId(2))));
        lane.notify(Arrival::News(News::LinkUp(NodeId(2))));
        assert!(inbox.take().await.is_some());
        assert_eq!(lane.waiting_bytes(), 20);
        assert!((1..QUEUE_MAX).all(|_| matches!(inbox.try_take(), Ok(Arrival::Messages(_)))));
        assert_eq!(lane.waiting_bytes(), 0);
        assert!(matches!(inbox.try_take(), Ok(Arrival::News(News::LinkDown(NodeId(2))))));
        assert!(matches!(inbox.try_take(), Ok(Arrival::News(News::LinkUp(NodeId(2))))));
        assert!(inbox.try_take().is_err() && send(3), "there is room again");
    }
}
