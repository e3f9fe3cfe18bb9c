//! The decisions of a lane's batch loop, which the host and the simulator both drive.
//!
//! ```text
//! message ─> receive ─┬───────────────> handle ─┐
//!                     └─> backlog ─> run_step ──┴─> end ─> (commit) ─> committed ─┬─────────────────────> (send)
//!                                                                                 └─> (fsync) ─> synced ─> (send)
//! ```
//!
//! The driver does the steps in parentheses. A batch lasts from [`Lane::begin`] to [`Lane::committed`], so no output
//! describes an uncommitted write. If the store fails, the driver discards the batch and calls [`Lane::fail`].

mod parked;

use bytes::Bytes;

use super::effects::{ClientReply, Effects, Outgoing};
use super::event::{Event, News, Received};
use super::injected_bugs::InjectedBug;
use super::repair::Outcome;
use super::replica::Overlay;
use super::replica::arena::Arena;
use super::scheduler::{Backlog, PerWork, SliceStep, Work};
use super::shard::{Shard, refuse};
use crate::data::clock::Now;
use crate::data::failure::Busy;
use crate::data::id::NodeId;
use crate::data::op::RequestError;
use crate::storage::StoreError;
use crate::wire::forward::Extra;
use crate::wire::forwarding::{Forwarding, ForwardingBody};
use crate::wire::levels::LevelBody;
use crate::wire::message::Refusal;
use crate::wire::peer_frame::PeerFrame;
use crate::wire::shard_message::Message;
use parked::Parked;

/// The most messages, and the most replies, for which a lane keeps memory between its batches.
const SPARE_ITEMS_MAX: usize = 1_024;

/// A shard, with the queues and the conditions that decide when its inputs run and its outputs leave.
pub(crate) struct Lane {
    pub shard: Shard,
    /// The node's name, for refusals.
    name: String,
    backlog: Backlog,
    parked: Parked,
    /// The messages with which the next batch begins.
    next_batch: Vec<Received>,
    /// The cause of the store's failure, after which the lane refuses everything.
    failure: Option<String>,
    /// The empty lists for the next batch's output.
    spare: (Vec<Outgoing>, Vec<ClientReply>),
    frames: Arena,
}

/// The lane's decision about where a newly arrived message goes.
pub(crate) enum Placed {
    /// The message belongs in the current batch.
    Foreground(Received),
    Backlog,
    /// The backlog is full. The sender repeats the message.
    Dropped,
}

/// The reason why an event does not reach the shard.
pub(crate) enum Obstacle {
    Refused(Refusal),
    /// The sender's cluster record is outdated, or one of the two nodes is not a member.
    Outdated,
}

impl Lane {
    pub fn new(shard: Shard, name: String) -> Self {
        let options = shard.options();
        let (mut backlog, parked) = (Backlog::new(options.settle_us), Parked::new(options.planted));
        backlog.planted = options.planted;
        Self {
            shard,
            name,
            backlog,
            parked,
            next_batch: Vec::new(),
            failure: None,
            spare: Default::default(),
            frames: Arena::default(),
        }
    }

    pub fn failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }

    /// Returns the monotonic time at which a foreground batch is due without a new input.
    pub fn due_us(&self) -> u64 {
        match self.failure {
            Some(_) => u64::MAX,
            None if self.next_batch.is_empty() => self.shard.deadlines_due_us(),
            None => 0,
        }
    }

    /// Returns the monotonic time from which the next slice of background work may run, and its kind of work. `ready_us`
    /// is when the node's budget allows each kind.
    pub fn next_slice(&self, ready_us: PerWork<u64>) -> Option<(u64, Work)> {
        self.backlog.next_slice(self.shard.steps_due_us(), ready_us).filter(|_| self.failure.is_none())
    }

    /// Keeps a message of about `bytes` bytes for a slice of background work, unless a request waits for it.
    #[inline]
    pub fn receive(&mut self, received: Received, bytes: usize) -> Placed {
        let Some(work) = Shard::work_of(&received.message).filter(|_| self.failure.is_none()) else {
            return Placed::Foreground(received);
        };
        let arrived_us = received.arrived_us;
        if self.backlog.push(work, Event::Peer(received), bytes, arrived_us) {
            Placed::Backlog
        } else {
            Placed::Dropped
        }
    }

    /// Keeps the outcome of a worker thread's job for a slice of background work.
    pub fn receive_outcome(&mut self, outcome: Outcome, now_us: u64) {
        self.backlog.push(Work::Transfer, Event::Job(Box::new(outcome)), 0, now_us);
    }

    /// Refuses a message that could not be sent, so that its request tries another node in the next batch.
    pub fn refuse_unsent(&mut self, now_us: u64, to: NodeId, message: Message, cause: String) {
        if message.forward_ticket().is_some_and(|ticket| self.shard.hold_unsent(ticket)) {
            return;
        }
        let cause =
            if message.forward_ticket().is_some() { Busy::NotSent(cause.into()) } else { Busy::Resource(cause.into()) };
        let refusal = message.refused(self.shard.view().name_of(to), Refusal::Busy { cause });
        let epoch = self.shard.epoch();
        self.next_batch.extend(refusal.map(|message| Received { from: to, epoch, arrived_us: now_us, message }));
    }

    /// Starts a batch, and returns its empty output. `has_room` is false while the disk is nearly full.
    pub fn begin(&mut self, now: Now, has_room: bool) -> Effects {
        self.shard.has_room = has_room;
        self.shard.begin(now);
        let (sends, replies) = std::mem::take(&mut self.spare);
        Effects { sends, replies, ..Effects::new(self.shard.epoch()) }
    }

    /// Takes back the lists that the driver has drained, so that the next batch need not allocate them.
    pub fn recycle(&mut self, sends: Vec<Outgoing>, replies: Vec<ClientReply>) {
        debug_assert!(sends.is_empty() && replies.is_empty(), "the next batch would repeat this output");
        if sends.capacity().max(replies.capacity()) <= SPARE_ITEMS_MAX {
            self.spare = (sends, replies);
        }
    }

    /// Encodes a frame. A link copies a small frame, so its memory serves the next ones.
    pub fn encode(&mut self, frame: &PeerFrame) -> Bytes {
        frame.encode_with(|bytes| self.frames.concat(&[bytes]))
    }

    /// Handles the messages that the previous foreground batch has left for this one.
    pub fn resume(&mut self, now: Now, overlay: &mut Overlay, out: &mut Effects) -> Result<(), StoreError> {
        let mut messages = std::mem::take(&mut self.next_batch).into_iter();
        messages.try_for_each(|received| self.handle(now, Event::Peer(received), overlay, out))
    }

    /// Returns the reason, if any, why an event must not reach the shard in the current batch.
    #[inline]
    pub fn obstacle(&self, event: &Event) -> Option<Obstacle> {
        if let Some(cause) = &self.failure {
            return Some(Obstacle::Refused(Refusal::StoreFailed { cause: cause.clone() }));
        }
        let lacks_room = match event {
            Event::Peer(Received { from, epoch, message, .. }) if !self.shard.admits(*from, *epoch, message) => {
                return Some(Obstacle::Outdated);
            }
            _ if self.shard.has_room => false,
            Event::Request(call) => call.request.asks_for_room(),
            Event::Peer(received) => received.message.grows(),
            _ => false,
        };
        lacks_room.then(|| Obstacle::Refused(Refusal::Busy { cause: Busy::DiskFull }))
    }

    /// Passes an event to the shard, or refuses it. An error means that the store failed.
    #[inline]
    pub fn handle(
        &mut self,
        now: Now,
        mut event: Event,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        match self.obstacle(&event).or_else(|| self.deduct_wait(now, &mut event)) {
            Some(Obstacle::Refused(refusal)) => refuse(event, &self.name, refusal, out),
            Some(Obstacle::Outdated) => {
                self.shard.keep_early_flush(&event);
                out.greets.extend(event.sender().filter(|from| out.greets.last() != Some(from)))
            }
            None if self.lets_in(now, &event, out) => return self.shard.handle_event(now, event, overlay, out),
            None => {}
        }
        Ok(())
    }

    /// Subtracts the time that a peer's request has waited on this node from its timeout. Once none is left, the sender
    /// has given up, and its client may have issued a later write.
    #[inline]
    fn deduct_wait(&self, now: Now, event: &mut Event) -> Option<Obstacle> {
        let Event::Peer(Received { message, arrived_us, .. }) = event else { return None };
        let (timeout_us, waited_us) = (message.timeout_us()?, now.mono_us.saturating_sub(*arrived_us));
        if waited_us == 0 || self.shard.options().planted == InjectedBug::ExpiredRequestsRun {
            return None;
        }
        *timeout_us = timeout_us.saturating_sub(waited_us);
        (*timeout_us == 0).then(|| Obstacle::Refused(Refusal::Busy { cause: Busy::ExpiredInQueue }))
    }

    /// Updates the backlog for a new view, and requests a comparison of cluster records with a peer whose epoch
    /// differs. Returns false if the event must wait for the next batch, which then holds it.
    #[inline]
    fn lets_in(&mut self, now: Now, event: &Event, out: &mut Effects) -> bool {
        match event {
            Event::News(News::View(view)) => self.backlog.forget_replaced_stores(self.shard.view(), view),
            Event::Peer(received @ Received { message, .. })
                if message.level().is_some() || message.forward_extra().is_some() =>
            {
                // Votes and vouchers count only within one epoch.
                if received.epoch != self.shard.epoch() && out.greets.last() != Some(&received.from) {
                    out.greets.push(received.from);
                }
                // The shard measures a reply's age at `now`, which must not precede the read.
                let has_max_age =
                    message.forward_extra().and_then(Extra::bounds).is_some_and(|bounds| bounds.max_age_ms.is_some());
                // Nor may it precede the reading of a peer's clock, or the leases for that peer would last too long.
                let is_reading = matches!(
                    message.level(),
                    Some(LevelBody::Forwarding(Forwarding { body: ForwardingBody::Clock { .. }, .. }))
                );
                if (has_max_age || is_reading) && received.arrived_us > now.mono_us {
                    self.next_batch.push(received.clone());
                    return false;
                }
            }
            _ => {}
        }
        true
    }

    /// Runs the timers of requests that are due. A foreground batch does this after its events, so that a reply that has
    /// already arrived is not timed out.
    pub fn expire(&mut self, now: Now, overlay: &mut Overlay, out: &mut Effects) -> Result<(), StoreError> {
        let is_due = self.failure.is_none() && self.shard.deadlines_due_us() <= now.mono_us;
        if is_due { self.shard.handle_deadlines(now, overlay, out) } else { Ok(()) }
    }

    /// Returns the next step of a slice of `work` that has run for `elapsed_us`, or `None` if the slice is over.
    pub fn next_step(&mut self, now_us: u64, work: Work, elapsed_us: u64) -> Option<SliceStep> {
        let is_own_due = self.shard.steps_due_us()[work as usize] <= now_us;
        self.backlog.next_step(work, now_us, elapsed_us, is_own_due)
    }

    /// Returns true if a step of `work` is due.
    pub fn has_step(&self, now_us: u64, work: Work) -> bool {
        self.backlog.next_input(work, false).is_some() || self.shard.steps_due_us()[work as usize] <= now_us
    }

    /// Rehearses the next step of `work`, if one is due.
    pub fn rehearse_step(&mut self, now: Now, work: Work, overlay: &Overlay) -> Result<(), StoreError> {
        let is_own_due = self.shard.steps_due_us()[work as usize] <= now.mono_us;
        match self.backlog.next_input(work, is_own_due) {
            Some(input) => self.shard.rehearse_event(now, input, overlay),
            None if is_own_due => self.shard.rehearse_step(work, overlay),
            None => Ok(()),
        }
    }

    /// Runs a step of background work. Afterwards, the driver must end the batch if the shard has tables to ingest.
    pub fn run_step(
        &mut self,
        now: Now,
        (work, step): (Work, SliceStep),
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        match step {
            SliceStep::Own => self.shard.step(now, work, overlay, out),
            SliceStep::Handle(event) => self.handle(now, *event, overlay, out),
        }
    }

    /// Completes the batch's writes. The driver commits them next.
    pub fn end(&mut self, overlay: &mut Overlay, out: &mut Effects) {
        if self.failure.is_none() {
            self.shard.end_batch(overlay, out);
            out.progress = Some(self.shard.progress());
        }
    }

    /// Leaves in the output of a committed batch only what may be sent at once. The rest waits for an fsync.
    #[inline]
    pub fn committed(&mut self, out: &mut Effects) {
        self.parked.hold(out);
    }

    /// Returns true if the driver must start an fsync now, and call [`Lane::synced`] when it has succeeded.
    #[inline]
    pub fn begin_sync(&mut self) -> bool {
        self.parked.begin_sync()
    }

    /// Returns the output that has waited for the fsync.
    pub fn synced(&mut self) -> Effects {
        self.parked.end_sync()
    }

    pub fn awaits_sync(&self) -> bool {
        !self.parked.is_empty()
    }

    /// Returns true if so much output waits for the disk that the driver must not start another batch.
    pub fn is_blocked(&self) -> bool {
        self.parked.is_full()
    }

    /// Stops serving, because the store has failed, and returns the errors for the requests in flight. A request whose
    /// reply was parked or in the discarded batch gets none, so the driver must report its outcome as unknown.
    pub fn fail(&mut self, now: Now, cause: String) -> Effects {
        let node = self.name.clone();
        let out = self.abandon(now, |mutation| RequestError::StoreFailed {
            node: node.clone(),
            cause: cause.clone(),
            mutation,
        });
        self.failure = Some(cause);
        out
    }

    /// Drops the parked output, and returns an `error` for each request in flight. Its argument is true if the request may
    /// have changed data.
    pub fn abandon(&mut self, now: Now, error: impl Fn(bool) -> RequestError) -> Effects {
        let mut out = Effects::new(self.shard.epoch());
        self.parked.clear();
        self.shard.fail_requests(now, &mut out, error);
        // The fsyncs that these receipts list may not have happened.
        let receipts = out.replies.iter_mut().map(|reply| &mut reply.response.receipt);
        receipts
            .flat_map(|receipt| &mut receipt.acks)
            .for_each(|ack| ack.fsynced &= ack.node != self.shard.options().me);
        out
    }
}
