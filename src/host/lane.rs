//! A lane: the task that runs one shard. Each batch drains the inbox, runs the shard, commits once and then sends.
//!
//! A lane runs on the network's threads, so an input is usually handled on the thread that read it. The lane yields
//! before each batch to let other ready tasks enqueue their inputs, which makes batches large under load and short
//! otherwise. Calls that can block for long (an fsync, a write stall) move to a blocking thread.
//!
//! This loop provides group commit and the rule that a write is committed before any message mentions it. If a commit
//! fails or the store hangs, the lane discards the batch's output, fails every request in flight and refuses all later
//! ones.

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasherDefault, Hasher};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc::error::TryRecvError;
use tokio::task::{self, JoinHandle};
use tokio::time::{Instant, Sleep};

use crate::data::clock::Now;
use crate::data::id::{NodeId, hash64, mix64};
use crate::data::op::{RequestError, Response};
use crate::host::blocking::end_process;
use crate::host::clock;
use crate::host::inbox::{Inbox, LaneInput, LaneSender, queue};
use crate::host::peers;
use crate::host::reply::{ANSWER_BYTES_MAX, ReplyTo, ScanReplyTo, reply_bytes};
use crate::host::shared::LaneShared;
use crate::node::plight::Plight;
use crate::node::replica::Turn;
use crate::node::shard::Shard;
use crate::node::turn::{Input, Outbox, Traffic};
use crate::ring::view::View;
use crate::storage::{Batch, Storage, StoreError};
use crate::wire::codec;
use crate::wire::frame::{Class, FrameError};
use crate::wire::message::{Body, PeerMessage, Reading, Refusal, Rows, row_bytes};

/// Limits on the inputs (each peer message counts as one) and the duration of a batch. The first input of a batch waits
/// for the last, and other tasks on the thread wait for the whole batch.
const BATCH_INPUTS_MAX: usize = 512;
const BATCH_US_MAX: u64 = 5_000;
/// A batch ends once it has written this many bytes.
const BATCH_BYTES_MAX: usize = 16 << 20;
/// Messages to the same peer are packed into frames of about this size.
const FRAME_MESSAGES_BYTES: usize = 128 << 10;
/// The longest sleep of an idle lane.
const IDLE_MS: u64 = 1_000;

/// A timer that wakes the lane at or before a requested time. It is only ever moved earlier: most requests finish long
/// before their timeouts, and resetting a timer can cost a system call.
struct Timer {
    sleep: Pin<Box<Sleep>>,
    /// The monotonic time the timer is set for, or `u64::MAX` if it has fired.
    at_us: u64,
}

impl Timer {
    fn new() -> Self {
        Self { sleep: Box::pin(tokio::time::sleep(Duration::ZERO)), at_us: u64::MAX }
    }

    fn set(&mut self, at_us: u64, now_us: u64) {
        if at_us < self.at_us {
            self.at_us = at_us;
            self.sleep.as_mut().reset(Instant::from_std(clock::instant_in(at_us - now_us)));
        }
    }

    async fn fired(&mut self) {
        self.sleep.as_mut().await;
        self.at_us = u64::MAX;
    }
}

/// A fast hasher for tickets. The lane assigns them itself, so clients cannot force collisions.
#[derive(Default)]
struct TicketHasher(u64);

impl Hasher for TicketHasher {
    fn write(&mut self, bytes: &[u8]) {
        self.0 = hash64(bytes);
    }

    fn write_u64(&mut self, ticket: u64) {
        self.0 = mix64(ticket);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// Aborts the process if the lane panics. A node with a dead lane would look healthy to its peers while ignoring
/// requests. Committed data is intact, so aborting is equivalent to a crash, and the supervisor restarts the node.
struct AbortOnPanic;

impl Drop for AbortOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            tracing::error!("a lane panicked, which is a bug; aborting");
            end_process();
        }
    }
}

/// The result of a batch before it is committed.
struct PreparedBatch {
    batch: Result<Batch, StoreError>,
    out: Outbox,
    /// An input that was dequeued but not handled because the store failed.
    unhandled: Option<LaneInput>,
    stop: bool,
}

/// The task state of one lane: its shard, its inbox and the clients that await a response.
pub struct Lane {
    number: usize,
    shard: Shard,
    shared: Arc<LaneShared>,
    inputs: Inbox,
    timer: Timer,
    replies: HashMap<u64, ReplyTo, BuildHasherDefault<TicketHasher>>,
    scans: HashMap<u64, ScanReplyTo, BuildHasherDefault<TicketHasher>>,
    next: u64,
    failed: Option<String>,
    view: Arc<View>,
    /// Refusals generated locally for messages that could not be sent. They are the first inputs of the next batch.
    unsent: Vec<Input>,
    /// The sender and the remaining messages of a frame that did not fit in the previous batch.
    rest: Option<(NodeId, std::vec::IntoIter<PeerMessage>)>,
    /// The number of inputs in the current batch.
    taken: usize,
    /// The monotonic time at which the current batch began.
    began_us: u64,
}

impl Lane {
    /// Creates a lane and the sender for its inbox. Inputs queue up until the lane is started. Must be called inside a
    /// tokio runtime.
    pub fn new(number: usize, shard: Shard, view: Arc<View>, shared: Arc<LaneShared>) -> (LaneSender, Self) {
        let (sender, inputs) = queue();
        let lane = Self {
            number,
            shard,
            shared,
            inputs,
            timer: Timer::new(),
            replies: HashMap::default(),
            scans: HashMap::default(),
            next: 0,
            failed: None,
            unsent: Vec::new(),
            rest: None,
            taken: 0,
            began_us: 0,
            view,
        };
        (sender, lane)
    }

    /// Spawns the lane's task. The clock must be synchronised by now, because timestamps never decrease after the first
    /// batch.
    pub fn start(self) -> JoinHandle<()> {
        tokio::spawn(async move {
            let guard = AbortOnPanic;
            self.run().await;
            drop(guard);
        })
    }

    async fn run(mut self) {
        while let Some(first) = self.next().await {
            // Let other ready tasks enqueue their inputs first, so that one commit serves all of them.
            task::yield_now().await;
            if self.run_batch(first).await {
                break;
            }
        }
        self.stop();
    }

    /// Waits until a batch is due and returns its first input, or `Some(None)` for a batch triggered by a timer.
    /// Returns `None` when all senders are gone.
    async fn next(&mut self) -> Option<Option<LaneInput>> {
        if self.rest.is_some() {
            return Some(None);
        }
        match self.inputs.try_recv() {
            Ok(input) => return Some(Some(input)),
            Err(TryRecvError::Disconnected) => return None,
            Err(TryRecvError::Empty) => {}
        }
        loop {
            let now_us = clock::mono_us();
            let due_us = match self.failed {
                Some(_) => u64::MAX,
                None if !self.unsent.is_empty() => 0,
                None => self.shard.poll_timeout(),
            };
            if due_us <= now_us {
                return Some(None);
            }
            self.timer.set(due_us.min(now_us + IDLE_MS * 1_000), now_us);
            tokio::select! {
                biased;
                input = self.inputs.recv() => return input.map(Some),
                () = self.timer.fired() => {}
            }
        }
    }

    /// Runs one batch. Returns true if the lane was asked to stop.
    async fn run_batch(&mut self, first: Option<LaneInput>) -> bool {
        let PreparedBatch { batch, mut out, unhandled, stop } = self.prepare_batch(first);
        if self.failed.is_none() {
            let shared = self.shared.clone();
            let result = match batch {
                Ok(batch) => shared.commit(self.number, batch, out.sync).await,
                Err(error) => Err(error),
            };
            if let Err(error) = result {
                self.fail(error, &mut out);
                if let Some(input) = unhandled {
                    refuse(&self.shared.name, self.failed.as_deref().unwrap_or_default(), input, &mut out);
                }
            }
            for alarm in self.shard.take_alarms() {
                tracing::error!("ALARM: {alarm}");
            }
            for (plight, begins) in self.shard.take_turns() {
                self.log_condition(plight, begins);
            }
            if let Some(cause) = self.shard.fenced_out() {
                // The disk monitor then announces this node's departure, so peers stop sending it requests.
                self.shared.store.fence(cause);
            }
            if self.shard.take_amnesia() {
                tracing::error!("the store has lost writes of its own incarnation; switching to a new incarnation");
                self.shared.amnesia.store(true, Ordering::Relaxed);
                self.shard.reincarnate(crate::data::id::Incarnation(clock::random_u64()));
            }
        }
        self.flush_outbox(out);
        stop
    }

    fn log_condition(&self, plight: Plight, begins: bool) {
        if !self.shared.plights.lock().expect("no code panics under the lock").is_news(plight, begins) {
            return;
        }
        let text = plight.text(begins, &self.view);
        match plight.is_bad() && begins {
            true => tracing::warn!("{text}"),
            false => tracing::info!("{text}"),
        }
    }

    /// Feeds queued inputs to the shard and collects the resulting writes and messages.
    fn prepare_batch(&mut self, first: Option<LaneInput>) -> PreparedBatch {
        let shared = self.shared.clone();
        let _call = shared.lane_calls[self.number].enter();
        let store: &dyn Storage = &*shared.store;
        let mut turn = Turn::new(store);
        let mut out = Outbox::default();
        let mut stop = false;
        let mut result = Ok(());
        let now = clock::now();
        (self.taken, self.began_us) = (0, now.mono_us);
        self.shard.begin(now);
        for refusal in std::mem::take(&mut self.unsent) {
            if self.failed.is_none() && result.is_ok() {
                result = self.shard.handle(now, refusal, &mut turn, &mut out);
            }
        }
        if result.is_ok()
            && let Some((from, messages)) = self.rest.take()
        {
            result = self.handle_messages(now, from, messages, &mut turn, &mut out);
        }
        // Handle inputs that arrived during the yield before timers, so that a reply already here is not timed out.
        let mut input = match self.rest {
            // The batch is already full, and another frame would overwrite the remainder of this one.
            Some(_) => first,
            None => first.or_else(|| self.inputs.try_recv().ok()),
        };
        while result.is_ok()
            && !stop
            && let Some(next) = input.take()
        {
            match next {
                LaneInput::Stop => stop = true,
                other => result = self.handle_input(now, other, &mut turn, &mut out),
            }
            if !self.inputs.is_empty() && !self.is_batch_full(&turn) {
                input = self.inputs.try_recv().ok();
            }
        }
        if self.failed.is_none() {
            result = result.and_then(|()| {
                if self.shard.poll_timeout() <= now.mono_us {
                    self.shard.handle_timeout(now, &mut turn, &mut out)?;
                }
                self.shard.finish(&mut turn, &mut out);
                Ok(())
            });
        }
        PreparedBatch { batch: result.map(|()| turn.into_batch()), out, unhandled: input, stop }
    }

    /// Returns true if the current batch has reached one of its limits.
    fn is_batch_full(&self, turn: &Turn) -> bool {
        self.taken >= BATCH_INPUTS_MAX
            || turn.bytes() >= BATCH_BYTES_MAX
            || clock::mono_us().saturating_sub(self.began_us) >= BATCH_US_MAX
    }

    fn handle_messages(
        &mut self,
        now: Now,
        from: NodeId,
        mut messages: std::vec::IntoIter<PeerMessage>,
        turn: &mut Turn,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        let low = self.shared.disk.low.load(Ordering::Relaxed);
        while let Some(message) = messages.next() {
            self.taken += 1;
            if let Some(cause) = &self.failed {
                let refusal = Refusal::StoreFailed { cause: cause.clone() };
                refuse_message(&self.shared.name, refusal, from, message, out);
            } else if low && message.body.grows() {
                let refusal = Refusal::Busy { cause: DISK_LOW.to_string() };
                refuse_message(&self.shared.name, refusal, from, message, out);
            } else {
                let result = self.shard.handle(now, Input::Message { from, message }, turn, out);
                if result.is_err() {
                    // The next batch refuses the remaining messages, so their sender need not wait for a timeout.
                    self.rest = Some((from, messages));
                    return result;
                }
            }
            if messages.len() > 0 && self.is_batch_full(turn) {
                self.rest = Some((from, messages));
                break;
            }
        }
        Ok(())
    }

    fn handle_input(
        &mut self,
        now: Now,
        input: LaneInput,
        turn: &mut Turn,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        self.taken += 1;
        // Report status even after a failure: the operator needs to know which hints the store holds.
        if let LaneInput::Status(reply) = input {
            drop(reply.send(self.shard.status()));
            return Ok(());
        }
        if let Some(cause) = &self.failed {
            refuse(&self.shared.name, cause, input, out);
            return Ok(());
        }
        match input {
            LaneInput::Request { mut request, reply, .. } => {
                if self.shared.disk.low.load(Ordering::Relaxed) && request.op.asks_for_room() {
                    reply.answer(disk_low(&self.shared.name), now.mono_us);
                    return Ok(());
                }
                let waited_us = reply.waited_us(now.mono_us);
                if reply.is_given_up() || waited_us > 0 && waited_us >= request.timeout_us {
                    reply.answer(expired_in_queue(&self.shared.name), now.mono_us);
                    return Ok(());
                }
                request.timeout_us -= waited_us;
                let ticket = self.ticket();
                let sole = reply.is_sole();
                self.replies.insert(ticket, reply);
                self.shard.handle(now, Input::Request { ticket, request, sole }, turn, out)
            }
            LaneInput::Left => {
                // Clear the flag before scanning, so that a later disconnection sends a new notification.
                self.shared.left[self.number].swap(false, Ordering::SeqCst);
                let left = self.replies.iter().filter(|(_, reply)| reply.is_given_up()).map(|(ticket, _)| *ticket);
                let left = Input::Left(left.collect());
                self.shard.handle(now, left, turn, out)
            }
            LaneInput::Scan { scan, reply } => {
                let ticket = self.ticket();
                self.scans.insert(ticket, reply);
                self.shard.handle(now, Input::Scan { ticket, scan }, turn, out)
            }
            LaneInput::Messages { from, messages, .. } => {
                self.handle_messages(now, from, messages.into_iter(), turn, out)
            }
            LaneInput::View(view) => {
                self.view = view.clone();
                self.shard.handle(now, Input::View(view), turn, out)
            }
            LaneInput::LinkUp(node) => self.shard.handle(now, Input::LinkUp(node), turn, out),
            LaneInput::LinkDown(node) => self.shard.handle(now, Input::LinkDown(node), turn, out),
            LaneInput::Scrub => self.shard.handle(now, Input::Scrub, turn, out),
            LaneInput::Explain { key, reply } => {
                drop(reply.send(self.shard.explain(now, &key, turn)?));
                Ok(())
            }
            // Both are handled by the code above.
            LaneInput::Status(_) | LaneInput::Stop => Ok(()),
        }
    }

    /// Handles a store failure: discards the batch's output and fails every request in flight.
    fn fail(&mut self, error: StoreError, out: &mut Outbox) {
        let cause = error.to_string();
        self.shared.store.fence(cause.clone());
        tracing::error!(%cause, "the store failed and is fenced: this node no longer serves data");
        *out = Outbox::default();
        let name = self.shared.name.clone();
        let now = clock::now();
        self.shard.fail_all(now, out, |mutation| RequestError::StoreFailed {
            node: name.clone(),
            cause: cause.clone(),
            mutation,
        });
        self.failed = Some(cause.clone());
        let answered_scans: Vec<u64> = out.pages.iter().map(|(ticket, _)| *ticket).collect();
        for (_, scan) in self.scans.extract_if(|ticket, _| !answered_scans.contains(ticket)) {
            scan.answer(Err(RequestError::StoreFailed { node: name.clone(), cause: cause.clone(), mutation: false }));
        }
        // The remaining requests were answered in the discarded batch, so their outcome is unknown.
        let answered: Vec<u64> = out.replies.iter().map(|(ticket, _)| *ticket).collect();
        for (ticket, reply) in std::mem::take(&mut self.replies) {
            if answered.contains(&ticket) {
                self.replies.insert(ticket, reply);
            } else {
                let result =
                    Err(RequestError::StoreFailed { node: name.clone(), cause: cause.clone(), mutation: true });
                reply.answer(Response { result, receipt: Default::default() }, now.mono_us);
            }
        }
    }

    fn flush_outbox(&mut self, out: Outbox) {
        let mut frames: Vec<(NodeId, Traffic, Vec<PeerMessage>, usize)> = Vec::new();
        for (node, traffic, message) in out.sends {
            let size = encoded_size(&message);
            let instead = (size > ANSWER_BYTES_MAX).then(|| message.too_large(ANSWER_BYTES_MAX)).flatten();
            let message = instead.unwrap_or(message);
            let open = frames.iter_mut().rev().find(|frame| frame.0 == node && frame.1 == traffic);
            match open {
                Some(frame) if frame.3 + size <= FRAME_MESSAGES_BYTES => {
                    frame.2.push(message);
                    frame.3 += size;
                }
                _ => frames.push((node, traffic, vec![message], size)),
            }
        }
        let mut frames: VecDeque<_> = frames.into();
        while let Some((node, traffic, mut messages, _)) = frames.pop_front() {
            let counts = &self.shared.traffic;
            let (class, sent_bytes) = match traffic {
                Traffic::Foreground => (Class::Foreground, &counts.foreground_sent_bytes),
                Traffic::Background => (Class::Background, &counts.background_sent_bytes),
            };
            let frame: Bytes = codec::encode(&messages);
            // `Peers` counts failed sends. Requests are refused locally at once; anti-entropy repairs the rest.
            let sent = self.shared.peers.send(node, class, &frame);
            if let Err(peers::SendError::Unframeable(FrameError::TooLarge { max, .. })) = &sent {
                if messages.len() > 1 {
                    // Send the messages one by one, so that only the oversized one fails.
                    frames.extend(messages.into_iter().map(|message| (node, traffic, vec![message], 0)));
                    continue;
                }
                if let Some(instead) = messages.pop_if(|message| message.too_large(*max).is_some()) {
                    frames.extend(instead.too_large(*max).map(|instead| (node, traffic, vec![instead], 0)));
                    continue;
                }
            }
            if let Err(error) = sent {
                let refusal = Refusal::Busy { cause: error.to_string() };
                let name = self.view.name_of(node);
                let answers = messages.into_iter().filter_map(|message| message.refused(name, refusal.clone()));
                self.unsent.extend(answers.map(|message| Input::Message { from: node, message }));
            } else {
                sent_bytes.fetch_add(frame.len() as u64, Ordering::Relaxed);
            }
        }
        let now_us = if out.replies.is_empty() { 0 } else { clock::mono_us() };
        for (ticket, response) in out.replies {
            if let Some(reply) = self.replies.remove(&ticket) {
                reply.answer(response, now_us);
            }
        }
        for (ticket, page) in out.pages {
            if let Some(reply) = self.scans.remove(&ticket) {
                reply.answer(page);
            }
        }
    }

    fn stop(&mut self) {
        if self.shard.may_lack_its_tail() {
            // The next start must also assume that recent writes are missing.
            self.shared.amnesia.store(true, Ordering::Relaxed);
        }
        let mut out = Outbox::default();
        let name = self.shared.name.clone();
        self.shard.fail_all(clock::now(), &mut out, |mutation| {
            if mutation {
                RequestError::Disconnected { node: name.clone(), mutation: true }
            } else {
                RequestError::Stopping { node: name.clone() }
            }
        });
        self.flush_outbox(out);
    }

    fn ticket(&mut self) -> u64 {
        self.next += 1;
        self.next
    }
}

const DISK_LOW: &str = "the disk is nearly full: free some space";

fn disk_low(name: &str) -> Response {
    let error = RequestError::Overloaded(format!("{name}: {DISK_LOW}"));
    Response { result: Err(error), receipt: Default::default() }
}

/// The response to a request that expired or was cancelled in the queue. Its client may have issued later writes, so
/// the request must not run now.
fn expired_in_queue(name: &str) -> Response {
    let error = RequestError::Overloaded(format!(
        "{name}: the request expired or was cancelled in the queue; it was not executed"
    ));
    Response { result: Err(error), receipt: Default::default() }
}

/// Refuses an input on behalf of a lane whose store has failed.
fn refuse(name: &str, cause: &str, input: LaneInput, out: &mut Outbox) {
    let error = |mutation| RequestError::StoreFailed { node: name.to_string(), cause: cause.to_string(), mutation };
    match input {
        LaneInput::Request { reply, .. } => {
            reply.answer(Response { result: Err(error(false)), receipt: Default::default() }, clock::mono_us());
        }
        LaneInput::Scan { reply, .. } => reply.answer(Err(error(false))),
        LaneInput::Messages { from, messages, .. } => {
            for message in messages {
                refuse_message(name, Refusal::StoreFailed { cause: cause.to_string() }, from, message, out);
            }
        }
        // Dropping the sender signals the failure to the caller.
        LaneInput::Status(_) | LaneInput::Explain { .. } => {}
        LaneInput::Left
        | LaneInput::Scrub
        | LaneInput::View(_)
        | LaneInput::LinkUp(_)
        | LaneInput::LinkDown(_)
        | LaneInput::Stop => {}
    }
}

fn refuse_message(name: &str, refusal: Refusal, from: NodeId, message: PeerMessage, out: &mut Outbox) {
    out.sends.extend(message.refused(name, refusal).map(|answer| (from, Traffic::Foreground, answer)));
}

/// Estimates the encoded size of a message, for packing frames.
fn encoded_size(message: &PeerMessage) -> usize {
    match &message.body {
        Body::Replicate { delta, .. } => 64 + delta.bytes(),
        Body::ReadReply { result: Ok(Reading { rows: Rows::Held { rows, .. }, .. }), .. } => {
            1024 + rows.iter().map(|(path, row)| row_bytes(path, row)).sum::<usize>()
        }
        Body::ForwardReply { response, .. } => 1024 + response.result.as_ref().map_or(0, reply_bytes),
        Body::Forward { request, .. } => 1024 + request.op.payload_bytes(),
        Body::ReadReply { .. } | Body::Repair { .. } => 1024,
        Body::AskTallied { op_ids, .. } => 64 + 17 * op_ids.len(),
        Body::Tallied { dots: Some(dots), .. } => 64 + 36 * dots.len(),
        // Each page gets a frame of its own.
        Body::PullReply { .. } | Body::SyncPage { .. } | Body::ScanReply { .. } => FRAME_MESSAGES_BYTES,
        _ => 128,
    }
}

#[doc(hidden)]
pub use crate::host::shared::LaneShared as Common;
