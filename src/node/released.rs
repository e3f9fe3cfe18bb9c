//! Adapts the released [`Input`], [`Outbox`] and [`CoordinatorContext`] to the types on which the engine runs.
//!
//! An [`Outbox`] has no place for proofs, or for the messages of serial commands and layout changes, so it omits them.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::anti_entropy::AntiEntropy;
use super::coordinator::{Attachment, Coordinator, Lifecycle, Origin, RequestContext, ShardState};
use super::effects::{Effects, Outgoing};
use super::event::{ClientRequest, Event, News, Received};
use super::hints::Hints;
use super::io::{RequestTicket, ShardOptions, Stats, Traffic};
use super::read_repair::RepairQueue;
use super::replica::{Overlay, Replica};
use super::shard::Shard;
use crate::data::clock::Now;
use crate::data::id::{Dot, NodeId, OpId};
use crate::data::op::{Reply, Request, RequestError, Response, ScanPage, ScanRequest};
use crate::ring::view::View;
use crate::storage::{Storage, StoreError};
use crate::wire::message::{Kept, PeerMessage, Reading, Refusal, Ticket};
use crate::wire::shard_message::Message;

type Done = Result<(), StoreError>;

/// An event for a shard to process.
#[derive(Clone, Debug)]
pub enum Input {
    /// A client request for one key.
    Request {
        ticket: RequestTicket,
        request: Request,
        /// True if the caller never resends this operation ID to another node. The coordinator may then assume that no
        /// other copy of the request exists, however long it was queued, unless the request itself is marked as a
        /// retry.
        sole: bool,
    },
    /// The clients of these requests have disconnected. They may retry on another node with a new operation ID and then
    /// issue later writes.
    Left(BTreeSet<RequestTicket>),
    /// A client request for one page of a partition's keys.
    Scan { ticket: RequestTicket, scan: ScanRequest },
    /// A message from a peer.
    Message { from: NodeId, message: PeerMessage },
    /// A member went up or down, or the cluster layout changed.
    View(Arc<View>),
    /// An operator asked for a scrub: a comparison of all stored rows with the other owners.
    Scrub,
    /// A connection to this peer was established. Messages sent while there was none were lost.
    LinkUp(NodeId),
    /// The connection to this peer broke. Requests in flight to the peer will not be answered.
    LinkDown(NodeId),
}

/// The messages and replies that the host sends after it has committed the batch's writes.
#[derive(Default, Debug)]
pub struct Outbox {
    /// If true, the commit must be fsynced before any message or reply in this outbox is sent.
    pub sync: bool,
    pub sends: Vec<(NodeId, Traffic, PeerMessage)>,
    pub replies: Vec<(RequestTicket, Response)>,
    pub pages: Vec<(RequestTicket, Result<ScanPage, RequestError>)>,
    /// Results of the reads with which a key scan looks up the type of keys that the owners disagree on, as (scan
    /// ticket, the key's index in the page, result). The shard consumes these itself at the end of the batch.
    pub kinds: Vec<(Ticket, usize, Result<Reply, RequestError>)>,
}

impl Input {
    /// Returns the event for a shard that is in `epoch` at the monotonic time `now_us`.
    pub(crate) fn into_event(self, epoch: u64, now_us: u64) -> Event {
        match self {
            Self::Request { ticket, request, sole } => {
                Event::Request(ClientRequest { ticket, request, terms: None, sole })
            }
            Self::Left(tickets) => Event::Left(tickets),
            Self::Scan { ticket, scan } => Event::Scan { ticket, scan },
            Self::Message { from, message } => {
                Event::Peer(Received { from, epoch, arrived_us: now_us, message: message.into() })
            }
            Self::View(view) => Event::News(News::View(view)),
            Self::Scrub => Event::News(News::Scrub),
            Self::LinkUp(node) => Event::News(News::LinkUp(node)),
            Self::LinkDown(node) => Event::News(News::LinkDown(node)),
        }
    }
}

impl Outbox {
    /// Adds the effects of `run` to this outbox.
    fn collect<T>(&mut self, epoch: u64, run: impl FnOnce(&mut Effects) -> T) -> T {
        let mut out = Effects { kinds: std::mem::take(&mut self.kinds), ..Effects::new(epoch) };
        let result = run(&mut out);
        self.sync |= out.needs_sync();
        for Outgoing { to, traffic, message, .. } in out.sends {
            self.sends.extend(message.singles().into_iter().map(|single| (to, traffic, single)));
            if let Message::Data { message, .. } = message {
                self.sends.push((to, traffic, *message));
            }
        }
        self.replies.extend(out.replies.into_iter().map(|reply| (reply.ticket, reply.response)));
        self.pages.extend(out.pages);
        self.kinds = out.kinds;
        result
    }
}

impl Shard {
    /// Processes one input. An error means that the store failed: the caller must discard the batch and stop using the
    /// store.
    pub fn handle(&mut self, now: Now, input: Input, overlay: &mut Overlay, out: &mut Outbox) -> Done {
        let event = input.into_event(self.epoch(), now.mono_us);
        out.collect(self.epoch(), |out| self.handle_event(now, event, overlay, out))
    }

    /// Runs all timer-driven work that is due: request deadlines, anti-entropy, scrubbing and garbage collection.
    pub fn handle_timeout(&mut self, now: Now, overlay: &mut Overlay, out: &mut Outbox) -> Done {
        out.collect(self.epoch(), |out| self.run_timers(now, overlay, out))
    }

    /// Ends a batch. Call it once after the batch's last input and before the commit.
    pub fn finish(&mut self, overlay: &mut Overlay, out: &mut Outbox) {
        out.collect(self.epoch(), |out| self.end_batch(overlay, out));
    }

    /// Fails every in-flight request and scan, because the store failed or the node is stopping. The argument of
    /// `error` is true if the request may already have modified data.
    pub fn fail_all(&mut self, now: Now, out: &mut Outbox, error: impl Fn(bool) -> RequestError) {
        out.collect(self.epoch(), |out| self.fail_requests(now, out, error));
    }
}

/// Runs one complete batch: handles the inputs and due timers, commits, and returns the messages and replies to send.
/// Intended for tests and simple hosts.
pub fn run_turn(
    shard: &mut Shard,
    now: Now,
    store: &dyn Storage,
    inputs: impl IntoIterator<Item = Input>,
) -> Result<Outbox, StoreError> {
    let (mut overlay, mut out) = (Overlay::new(store), Outbox::default());
    shard.begin(now);
    for input in inputs {
        shard.handle(now, input, &mut overlay, &mut out)?;
    }
    shard.handle_timeout(now, &mut overlay, &mut out)?;
    shard.finish(&mut overlay, &mut out);
    let batch = overlay.into_batch();
    if !batch.is_empty() || out.sync {
        store.commit(&batch, out.sync)?;
    }
    Ok(out)
}

/// The shard state that the coordinator borrows while it handles one batch of inputs.
pub struct CoordinatorContext<'a, 'b> {
    pub now: Now,
    pub view: &'a Arc<View>,
    pub options: &'a ShardOptions,
    pub replica: &'a mut Replica,
    pub hints: &'a mut Hints,
    pub repairs: &'a mut RepairQueue,
    pub exchange: &'a AntiEntropy,
    pub turn: &'a mut Overlay<'b>,
    pub out: &'a mut Outbox,
    pub stats: &'a mut Stats,
}

impl CoordinatorContext<'_, '_> {
    fn lend(
        &mut self,
        coordinator: &mut Coordinator,
        run: impl FnOnce(&mut Lifecycle, &mut RequestContext) -> Done,
    ) -> Done {
        let Self { now, view, options, replica, hints, repairs, exchange, turn: overlay, out, stats } = self;
        out.collect(view.epoch(), |out| {
            let shard = ShardState { now: *now, view, options, replica, hints, repairs, exchange, overlay, out, stats };
            let (life, mut cx) = coordinator.lend(shard);
            run(life, &mut cx)
        })
    }
}

impl Coordinator {
    /// Records that a peer has answered, which makes it responsive again.
    pub fn heard(&mut self, node: NodeId, now_us: u64) {
        self.note_message(node, now_us);
        self.peers.answered(node, now_us);
    }

    /// Records that a peer has not replied to a message sent at `asked_us`.
    pub fn missed(&mut self, node: NodeId, asked_us: u64, now_us: u64) {
        if now_us.saturating_sub(asked_us) >= self.peers.patience_us(node) {
            self.peers.give_up(node, asked_us);
        }
    }

    /// Returns true if the peer is unresponsive, so that other nodes should be asked first.
    pub fn is_silent(&self, node: NodeId, _now_us: u64) -> bool {
        self.peers.is_unresponsive(node)
    }

    /// Starts a request. The request is either answered in this batch or left in flight.
    pub fn handle_request(&mut self, cx: &mut CoordinatorContext, origin: Origin, request: Request) -> Done {
        cx.lend(self, |life, cx| life.start(cx, origin, request, Attachment::None, None))
    }

    pub fn handle_timeout(&mut self, cx: &mut CoordinatorContext) -> Done {
        cx.lend(self, |life, cx| life.handle_deadlines(cx))
    }

    pub fn handle_link_down(&mut self, cx: &mut CoordinatorContext, node: NodeId) -> Done {
        cx.lend(self, |life, cx| life.lose_link(cx, node))
    }

    pub fn handle_forward_reply(
        &mut self,
        cx: &mut CoordinatorContext,
        from: NodeId,
        ticket: Ticket,
        response: Response,
    ) -> Done {
        cx.lend(self, |life, cx| life.take_forward_reply(cx, from, ticket, response, None))
    }

    pub fn handle_read_reply(
        &mut self,
        cx: &mut CoordinatorContext,
        from: NodeId,
        ticket: Ticket,
        result: Result<Reading, Refusal>,
    ) -> Done {
        cx.lend(self, |life, cx| life.take_read_reply(cx, from, ticket, result))
    }

    pub fn handle_tallied(
        &mut self,
        cx: &mut CoordinatorContext,
        from: NodeId,
        ticket: Ticket,
        dots: Option<Vec<(OpId, Dot)>>,
    ) -> Done {
        cx.lend(self, |life, cx| life.take_tallied(cx, from, ticket, dots))
    }

    pub fn handle_ack(
        &mut self,
        cx: &mut CoordinatorContext,
        from: NodeId,
        ticket: Ticket,
        result: Result<Kept, Refusal>,
    ) -> Done {
        cx.lend(self, |life, cx| life.take_write_ack(cx, from, ticket, result))
    }

    /// Fails every request in flight. `error` receives true if the request may have written data.
    pub fn fail_all(&mut self, view: &View, out: &mut Outbox, now: Now, error: impl Fn(bool) -> RequestError) {
        out.collect(view.epoch(), |out| self.fail_requests(view, out, now, error));
    }
}
