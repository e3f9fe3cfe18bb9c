//! The task that drives one `node::lane`. Each batch drains the inbox, runs the shard, commits once and then sends.
//!
//! A lane runs on the network's threads, so an input is usually handled on the thread that read it. The lane yields
//! before each batch to let other ready tasks enqueue their inputs, which makes batches large under load and short
//! otherwise. Calls that can block for long (a write stall, a disk read) move to a blocking thread. An fsync runs
//! beside the batches, and only the output that relies on it waits.
//!
//! Background work runs between those batches, in short slices that the node's budget allows (`background`).
//!
//! This loop provides group commit and the rule that a write is committed before any message mentions it. If a commit
//! fails or the store hangs, the lane discards the batch's output, fails every request in flight and refuses all later
//! ones.

mod additions;
mod admit;
mod background;
mod key_queues;
mod observer;
pub(crate) mod outbound;
mod prefetch;
mod scans;
pub(crate) mod streams;
mod traced;
mod worker;

use std::collections::{BTreeSet, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::mpsc::error::TryRecvError;
use tokio::task::JoinHandle;
use tokio::time::{Instant, Sleep};

use crate::data::clock::Now;
use crate::data::collect::CollectTree;
use crate::data::failure::Busy;
use crate::data::id::{Incarnation, NodeId};
use crate::data::op::{Request, RequestError};
use crate::host::blocking::end_process;
use crate::host::call::Part;
use crate::host::clock;
use crate::host::control::ControlPort;
use crate::host::fast_hash::FastMap;
use crate::host::handle::{Handle, WeakHandle};
use crate::host::inbox::{Arrival, Inbox, LaneSender, PeerMessages, queue};
use crate::host::reply::ScanReplyTo;
use crate::host::request_metrics::InFlight;
use crate::host::scheduler::Scheduler;
use crate::host::shared::LaneShared;
use crate::host::telemetry::{BatchTime, Telemetry};
use crate::node::conditions::NodeCondition;
use crate::node::effects::Effects;
use crate::node::event::{Event, OwnPage, Received};
use crate::node::lane::{self, Placed};
use crate::node::log_records::LogRecords;
use crate::node::replica::Overlay;
use crate::node::scheduler::Work;
use crate::node::shard::Shard;
use crate::ring::view::View;
use crate::storage::{Batch, Storage, StoreError};
use crate::wire::message::Refusal;
use crate::wire::shard_message::Message;
use crate::wire::trace::TracedTicket;

use additions::Additions;
use admit::{Admission, RunningRequest};
use background::Background;
use observer::{Cause, Observer};
use prefetch::{Prefetch, Waiting};

/// Limits on the inputs (each peer message counts as one) and the duration of a batch. They bound latency: no input is
/// answered until the whole batch is done, and other tasks on the thread also wait for it.
const BATCH_INPUTS_MAX: usize = 512;
const BATCH_US_MAX: u64 = 5_000;
/// A batch ends once it has written this many bytes.
const BATCH_BYTES_MAX: usize = 16 << 20;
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

/// The reason why a lane has stopped waiting.
#[expect(
    clippy::large_enum_variant,
    reason = "the value is never stored, and a box would cost an allocation per input"
)]
enum Wake {
    Input(Arrival),
    /// A foreground batch is due without a new input.
    Timer,
    /// A slice of background work is due.
    Slice,
}

/// Messages from one peer that have not been handled yet.
struct Incoming {
    from: NodeId,
    /// The revision of the cluster record under which the peer's shard sent the messages.
    epoch: u64,
    messages: std::vec::IntoIter<Message>,
    /// The average memory held by one of the messages, in bytes.
    bytes_each: usize,
    /// The monotonic time at which the messages entered the inbox.
    arrived_us: u64,
    traced: Option<Arc<[TracedTicket]>>,
}

/// The task state of one lane: its shard, its inbox and the clients that await a response.
pub struct Lane {
    number: usize,
    core: lane::Lane,
    log: LogRecords,
    shared: Arc<LaneShared>,
    /// `None` if the lane runs outside a [`Host`](super::Host).
    control: Option<Arc<ControlPort>>,
    /// `None` if the lane runs outside a [`Host`](super::Host).
    observer: Option<Observer>,
    /// The node that publishes the keyspace events.
    publisher: Option<WeakHandle>,
    inputs: Inbox,
    timer: Timer,
    admission: Admission,
    background: Background,
    prefetch: Prefetch,
    additions: Additions,
    replies: FastMap<u64, RunningRequest>,
    scans: FastMap<u64, ScanReplyTo>,
    /// The pages that this replica has yet to read for the rounds among `scans`.
    own_pages: VecDeque<OwnPage>,
    next: u64,
    /// The messages of frames that did not fit in the previous batch.
    rest: VecDeque<Incoming>,
    /// The requests of a call that did not fit in the previous batch. They are the first input of the next one.
    rest_of_call: Vec<(Request, Part, InFlight)>,
    /// The number of inputs in the current batch.
    taken: usize,
    /// The monotonic time at which the current batch began.
    began_us: u64,
    /// The wall-clock time at which the current batch began, in microseconds.
    began_wall_us: u64,
}

impl Lane {
    /// Creates a lane and the sender for its inbox. Inputs queue up until the lane is started. Must be called inside a
    /// tokio runtime. The lane follows the view of its shard.
    pub fn new(number: usize, shard: Shard, _view: Arc<View>, shared: Arc<LaneShared>) -> (LaneSender, Self) {
        let (sender, inputs) = queue();
        let lane = Self {
            number,
            background: Background::new(),
            core: lane::Lane::new(shard, shared.name.clone()),
            shared,
            log: LogRecords::default(),
            control: None,
            observer: None,
            publisher: None,
            inputs,
            timer: Timer::new(),
            admission: Admission::new(sender.requests.clone()),
            prefetch: Prefetch::new(),
            additions: Additions::default(),
            replies: FastMap::default(),
            scans: FastMap::default(),
            own_pages: VecDeque::new(),
            next: 0,
            rest: VecDeque::new(),
            rest_of_call: Vec::new(),
            taken: 0,
            began_us: 0,
            began_wall_us: 0,
        };
        (sender, lane)
    }

    /// Makes the lane report to the control task its layout-change progress and the peers whose messages it rejects.
    pub(super) fn reporting_to(self, control: Arc<ControlPort>) -> Self {
        Self { control: Some(control), ..self }
    }

    /// Makes the lane share a node's budget for background work, instead of having its own.
    pub(super) fn scheduled_by(mut self, scheduler: Scheduler) -> Self {
        self.background.scheduler = scheduler;
        self
    }

    /// Makes the lane time, sample and trace its requests.
    pub(super) fn observed_by(self, telemetry: Arc<Telemetry>) -> Self {
        Self { observer: Some(Observer::new(telemetry)), ..self }
    }

    /// Connects the lane to its node's blocked clients, subscribers, interpreter, flush barrier and health board.
    pub(super) fn attach(&mut self, node: &Handle) {
        self.publisher = Some(node.downgrade());
        self.additions.wakeups = node.wakeups().clone();
        self.core.shard.set_interpreter(node.interpreters()[self.number].clone());
        self.core.shard.share_flush_barrier(node.as_member().flush_barrier().clone());
        self.core.shard.share_health_board(node.as_member().health().clone());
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
        while let Some(wake) = self.next().await {
            // Let other ready tasks enqueue their inputs first, so that one commit serves all of them, and so that they
            // go ahead of a slice.
            self.inputs.fill().await;
            let first = match wake {
                Wake::Input(input) => Some(Some(input)),
                Wake::Timer => Some(None),
                Wake::Slice => self.inputs.try_take().ok().map(Some),
            };
            if let Some(first) = first
                && self.run_batch(first).await
            {
                break;
            }
            if let Some((at_us, work)) = self.next_slice()
                && at_us <= clock::mono_us()
            {
                self.run_slice(work).await;
            }
        }
        self.stop().await;
    }

    /// Waits until there is something to do. Returns `None` when all senders are gone.
    async fn next(&mut self) -> Option<Wake> {
        while let Ok(done) = self.background.done.try_recv() {
            self.take_done(done);
        }
        self.await_syncs_while(lane::Lane::is_blocked).await;
        if !self.rest_of_call.is_empty() {
            return Some(Wake::Input(Arrival::Call(std::mem::take(&mut self.rest_of_call))));
        }
        if !self.rest.is_empty() || !self.own_pages.is_empty() {
            return Some(Wake::Timer);
        }
        match self.inputs.try_take() {
            Ok(input) => return Some(Wake::Input(input)),
            Err(TryRecvError::Disconnected) => return None,
            Err(TryRecvError::Empty) => {}
        }
        loop {
            let now_us = clock::mono_us();
            let due_us = self.core.due_us().min(self.admission.poll_timeout()).min(self.prefetch.parked.due_us());
            if due_us <= now_us {
                return Some(Wake::Timer);
            }
            let slice_us = self.next_slice().map_or(u64::MAX, |(at_us, _)| at_us);
            if slice_us <= now_us {
                return Some(Wake::Slice);
            }
            self.timer.set(due_us.min(slice_us).min(now_us + IDLE_MS * 1_000), now_us);
            tokio::select! {
                biased;
                Some(done) = self.background.done.recv() => self.take_done(done),
                input = self.inputs.take() => return input.map(Wake::Input),
                () = self.timer.fired() => {}
            }
        }
    }

    /// Runs one foreground batch. Returns true if the lane was asked to stop.
    async fn run_batch(&mut self, mut input: Option<Arrival>) -> bool {
        let mut stop = false;
        let (batch, mut out) = self.prepare(|lane, now, overlay, out| {
            (lane.taken, lane.began_us) = (0, now.mono_us);
            lane.core.resume(now, overlay, out)?;
            lane.admit_waiting(now, overlay, out)?;
            lane.resume_due(now, overlay, out)?;
            lane.read_own_pages(now, overlay, out)?;
            for _ in 0..lane.rest.len() {
                lane.rest.pop_front().into_iter().try_for_each(|rest| lane.handle_messages(now, rest, overlay, out))?;
            }
            // If a frame is left over, the batch is already full.
            if input.is_none() && lane.rest.is_empty() {
                input = lane.inputs.try_take().ok();
            }
            while !stop && let Some(next) = &input {
                stop = matches!(next, Arrival::Stop);
                lane.resume_before(now, next, overlay, out)?;
                input.take().into_iter().try_for_each(|next| lane.handle_input(now, next, overlay, out))?;
                if !stop && !lane.inputs.is_empty() && !lane.is_batch_full(overlay) {
                    input = lane.inputs.try_take().ok();
                }
            }
            lane.core.expire(now, overlay, out)
        });
        let prepared_us = clock::mono_us();
        self.admission.record_batch(prepared_us - self.began_us);
        let has_commit = batch.as_ref().is_ok_and(|batch| !batch.is_empty());
        let result = self.commit(batch).await;
        self.conclude(result, &mut out);
        let committed_us = if has_commit { clock::mono_us() } else { prepared_us };
        if has_commit {
            self.core.shard.health_board().own_delay().record(self.began_us, committed_us);
        }
        if let Some(observer) = &mut self.observer {
            observer.record_batch(BatchTime { began_us: self.began_us, prepared_us, committed_us });
        }
        self.flush(out);
        self.release_waiting_slots();
        // An input is left only if the store has failed, so its batch is a refusal.
        if let Some(input) = input {
            let (_, out) = self.prepare(|lane, now, overlay, out| lane.handle_input(now, input, overlay, out));
            self.flush(out);
        }
        stop
    }

    /// Returns the writes and the output of `run` as one batch.
    #[inline]
    fn prepare(
        &mut self,
        run: impl FnOnce(&mut Self, Now, &mut Overlay, &mut Effects) -> Result<(), StoreError>,
    ) -> (Result<Batch, StoreError>, Effects) {
        let shared = self.shared.clone();
        let _call = shared.lane_calls[self.number].enter();
        // `run` needs the whole lane while the overlay reads the log.
        let mut log = std::mem::take(&mut self.log);
        let store = log.view(&*shared.store);
        let (mut overlay, mono_us) = (Overlay::new(&store as &dyn Storage), clock::mono_us());
        self.began_wall_us = clock::wall_us();
        let now = Now { mono_us, wall_ms: self.began_wall_us / 1_000 };
        let mut out = self.core.begin(now, !shared.disk.low.load(Ordering::Relaxed));
        self.core.shard.advance_clock(self.began_wall_us);
        let result = run(self, now, &mut overlay, &mut out).map(|()| self.core.end(&mut overlay, &mut out));
        let batch = overlay.into_batch();
        let batch = result.and_then(|()| log.pack(&*shared.store, batch, self.core.shard.packing()));
        self.log = log;
        (batch, out)
    }

    async fn commit(&mut self, batch: Result<Batch, StoreError>) -> Result<(), StoreError> {
        if self.core.failure().is_some() { Ok(()) } else { self.shared.commit(self.number, batch?).await }
    }

    /// Acts on the `result` of a batch's commit, and leaves in `out` what may be sent now.
    fn conclude(&mut self, result: Result<(), StoreError>, out: &mut Effects) {
        match result {
            Ok(()) => {
                self.core.committed(out);
                self.start_sync();
                self.start_jobs();
            }
            Err(error) => *out = self.fail(error),
        }
        for alarm in self.core.shard.take_alarms() {
            tracing::error!("ALARM: {alarm}");
        }
        for (plight, begins) in self.core.shard.take_condition_changes() {
            self.log_condition(plight, begins);
        }
        if let Some(cause) = self.core.shard.fenced_out() {
            // The disk monitor then announces this node's departure, so peers stop sending it requests.
            self.shared.store.fence(cause);
        }
        if self.core.shard.take_data_loss_flag() {
            tracing::error!("the store has lost writes of its own incarnation; switching to a new incarnation");
            self.shared.amnesia.store(true, Ordering::Relaxed);
            self.core.shard.reincarnate(Incarnation(clock::random_u64()));
        }
    }

    fn log_condition(&self, plight: NodeCondition, begins: bool) {
        if !self.shared.plights.lock().expect("no code panics under the lock").is_news(plight, begins) {
            return;
        }
        let text = plight.text(begins, self.core.shard.view());
        match plight.is_bad() && begins {
            true => tracing::warn!("{text}"),
            false => tracing::info!("{text}"),
        }
    }

    /// Returns true if the current batch has reached one of its limits.
    fn is_batch_full(&self, overlay: &Overlay) -> bool {
        self.taken >= BATCH_INPUTS_MAX
            || self.prefetch.parked.is_over_limit()
            || overlay.bytes() >= BATCH_BYTES_MAX
            || clock::mono_us().saturating_sub(self.began_us) >= BATCH_US_MAX
    }

    /// Keeps the timestamps of an input that has arrived during the batch from preceding its arrival.
    fn advance_clock(&mut self, now: Now, arrived_us: u64) {
        let late_us = arrived_us.saturating_sub(now.mono_us).min(BATCH_US_MAX);
        self.core.shard.advance_clock(self.began_wall_us + late_us);
    }

    fn handle_messages(
        &mut self,
        now: Now,
        mut incoming: Incoming,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        let Incoming { from, epoch, bytes_each, arrived_us, .. } = incoming;
        // A parked message keeps its whole frame in memory, so the first one is charged for all.
        let mut frame_bytes = bytes_each * incoming.messages.len();
        while let Some(message) = incoming.messages.next() {
            if matches!(message, Message::Handover(_)) {
                self.background.charge_bytes(Work::Transfer, bytes_each);
            }
            let mut received = match self.core.receive(Received { from, epoch, arrived_us, message }, bytes_each) {
                Placed::Foreground(received) => received,
                Placed::Backlog => continue,
                Placed::Dropped => {
                    self.shared.traffic.dropped.fetch_add(1, Ordering::Relaxed);
                    continue;
                }
            };
            self.taken += 1;
            if let Some(batch) = received.message.write_batch_mut() {
                let first = batch.first;
                self.taken += batch.writes.len().saturating_sub(1);
                // A part that must wait for the disk leaves its batch.
                batch.retain_parts(|part| {
                    let miss = self.find_writes_miss(part.partition(), part.writes, |lane, write| {
                        lane.find_miss(Some(&write.delta.key), overlay, |shard, cached| {
                            shard.rehearse_body(now, write.partition, &write.alone(first).body, cached)
                        })
                    });
                    let Some(miss) = miss else { return true };
                    let alone = Received { from, epoch, arrived_us, message: part.alone() };
                    let bytes = part.writes.iter().map(|write| write.delta.bytes()).sum();
                    self.park(miss, Waiting::Message(alone, None), std::mem::take(&mut frame_bytes).max(bytes));
                    false
                });
            } else if let Some(miss) = self.find_message_miss(now, &received.message, overlay) {
                let input = Waiting::Message(received, incoming.traced.clone());
                self.park(miss, input, std::mem::take(&mut frame_bytes).max(bytes_each));
                continue;
            }
            let result = self.start_message(now, received, incoming.traced.as_deref(), overlay, out);
            // After an error, the next batch refuses the remaining messages, so their sender need not wait for a timeout.
            if incoming.messages.len() > 0 && (result.is_err() || self.is_batch_full(overlay)) {
                self.rest.push_back(incoming);
                return result;
            }
            result?;
        }
        Ok(())
    }

    #[inline]
    fn start_message(
        &mut self,
        now: Now,
        received: Received,
        traced: Option<&[TracedTicket]>,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        let cause = self.observer.as_mut().and_then(|observer| observer.receive(&received, traced, now.mono_us, out));
        self.admit_peer(now, received, overlay, out)?;
        self.attribute_sends(cause, out);
        Ok(())
    }

    /// Assigns the messages that the shard has just queued to the traced request that caused them, if there is one.
    #[inline]
    fn attribute_sends(&mut self, cause: Option<Cause>, out: &Effects) {
        if let Some(cause) = cause
            && let Some(observer) = &mut self.observer
        {
            observer.attribute(cause, out);
        }
    }

    fn handle_input(
        &mut self,
        now: Now,
        input: Arrival,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        self.taken += 1;
        match input {
            Arrival::Request { request, requester, bytes } => {
                self.advance_clock(now, requester.reply.arrived_us());
                match self.find_request_miss(now, &request, overlay) {
                    Some(miss) if !requester.continues_unit() => {
                        self.park(miss, Waiting::Request(request, requester), bytes)
                    }
                    _ => self.admit_client(now, request, requester, overlay, out)?,
                }
            }
            Arrival::Call(parts) => {
                self.advance_clock(now, parts.first().map_or(0, |(.., in_flight)| in_flight.since_us));
                self.admit_call(now, parts, overlay, out)?;
            }
            Arrival::Left => {
                // Clear the flag before scanning, so that a later disconnection sends a new notification.
                self.shared.left[self.number].swap(false, Ordering::SeqCst);
                let left = self.replies.iter().filter(|(_, running)| running.is_cancelled()).map(|(ticket, _)| *ticket);
                self.core.handle(now, Event::Left(left.collect_tree()), overlay, out)?;
            }
            Arrival::Flush { order, reply } => {
                let ticket = self.ticket();
                self.scans.insert(ticket, reply);
                self.core.handle(now, Event::Flush { ticket, order }, overlay, out)?;
            }
            Arrival::Feed { round, reply } => {
                let ticket = self.ticket();
                self.taken += round.work.inputs();
                self.scans.insert(ticket, reply);
                self.core.handle(now, Event::Feed { ticket, round }, overlay, out)?;
            }
            Arrival::ScanRound { scans, arrived_us } => self.start_scan_round(now, scans, arrived_us, overlay, out)?,
            Arrival::Messages(PeerMessages { from, epoch, messages, traced, bytes, arrived_us }) => {
                self.advance_clock(now, arrived_us);
                let (bytes_each, messages) = (bytes / messages.len().max(1), messages.into_iter());
                let incoming = Incoming { from, epoch, messages, bytes_each, arrived_us, traced };
                self.handle_messages(now, incoming, overlay, out)?;
            }
            Arrival::News(news) => self.core.handle(now, Event::News(news), overlay, out)?,
            // Report status even after a failure: the operator needs to know which hints the store holds.
            Arrival::Status(reply) => drop(reply.send(self.core.shard.status())),
            Arrival::Explain { key, reply } if self.core.failure().is_none() => {
                drop(reply.send(self.core.shard.explain(now, &key, overlay)?));
            }
            // Dropping the sender signals the failure to the caller.
            Arrival::Explain { .. } | Arrival::Stop => {}
        }
        Ok(())
    }

    /// Handles a store failure, and returns the errors for all requests in flight.
    fn fail(&mut self, error: StoreError) -> Effects {
        let cause = error.to_string();
        self.shared.store.fence(cause.clone());
        tracing::error!(%cause, "the store failed and is fenced: this node no longer serves data");
        let mut out = self.core.fail(clock::now(), cause.clone());
        let node = self.shared.name.clone();
        let error = |mutation| RequestError::StoreFailed { node: node.clone(), cause: cause.clone(), mutation };
        self.refuse_waiting(&error(false), Refusal::StoreFailed { cause: cause.clone() }, &mut out);
        // The other requests were answered in the output that is now discarded, so their outcome is unknown.
        let replies = out.replies.iter().map(|reply| reply.ticket);
        let answered: BTreeSet<u64> = replies.chain(out.pages.iter().map(|(ticket, _)| *ticket)).collect_tree();
        let is_open = |ticket: &&u64| !answered.contains(ticket);
        out.pages.extend(self.scans.keys().filter(is_open).map(|ticket| (*ticket, Err(error(false)))));
        self.replies.keys().filter(is_open).for_each(|ticket| out.refuse(*ticket, error(true)));
        out
    }

    async fn stop(&mut self) {
        self.await_syncs_while(lane::Lane::awaits_sync).await;
        if self.core.shard.may_lack_its_tail() {
            // The next start must also assume that recent writes are missing.
            self.shared.amnesia.store(true, Ordering::Relaxed);
        }
        let node = self.shared.name.clone();
        let error = |mutation| match mutation {
            true => RequestError::Disconnected { node: node.clone(), mutation },
            false => RequestError::Stopping { node: node.clone() },
        };
        let mut out = self.core.abandon(clock::now(), error);
        self.refuse_waiting(&error(false), Refusal::Busy { cause: Busy::ShuttingDown }, &mut out);
        self.flush(out);
    }

    fn ticket(&mut self) -> u64 {
        self.next += 1;
        self.next
    }
}
