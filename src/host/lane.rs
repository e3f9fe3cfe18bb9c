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
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc::error::TryRecvError;
use tokio::task::{self, JoinHandle};
use tokio::time::{Instant, Sleep};

use crate::data::clock::Now;
use crate::data::id::{NodeId, hash64, mix64};
use crate::data::op::{RequestError, Response};
use crate::host::attention::Attention;
use crate::host::clock;
use crate::host::faults::Faults;
use crate::host::inbox::{Inbox, LaneInput, LaneSender, queue};
use crate::host::keeper::{Calls, DiskLook, LOOK_EVERY, Patience, end_process, hung};
use crate::host::native::TrafficCounts;
use crate::host::peers::{self, Peers};
use crate::host::reply::{ANSWER_BYTES_MAX, ReplyTo, ScanReplyTo, reply_bytes};
use crate::node::plight::{self, Plight};
use crate::node::replica::Turn;
use crate::node::shard::Shard;
use crate::node::turn::{Input, Outbox, Traffic};
use crate::ring::view::View;
use crate::storage::{Batch, Fenced, SharedStorage, Storage, StoreError};
use crate::wire::codec;
use crate::wire::frame::{Class, FrameError};
use crate::wire::message::{Body, PeerMessage, Reading, Refusal, Rows, row_bytes};

/// Limits on the inputs (each peer message counts as one) and the duration of a batch. The first input of a batch waits
/// for the last, and other tasks on the thread wait for the whole batch.
const TURN_INPUTS_MAX: usize = 512;
const TURN_US_MAX: u64 = 5_000;
/// A batch ends once it has written this many bytes.
const TURN_BYTES_MAX: usize = 16 << 20;
/// Messages to the same peer are packed into frames of about this size.
const FRAME_MESSAGES_BYTES: usize = 128 << 10;
/// The longest sleep of an idle lane.
const IDLE_MS: u64 = 1_000;

/// State shared by all lanes of a node.
pub struct Common {
    pub name: String,
    pub store: Arc<Fenced<SharedStorage>>,
    pub peers: Peers,
    /// `None` if fault injection is not allowed.
    pub faults: Option<Arc<Faults>>,
    pub traffic: Arc<TrafficCounts>,
    /// True if a batch has been committed since the last fsync.
    pub unsynced: AtomicBool,
    pub disk: DiskLook,
    /// Ongoing node conditions that have already been logged.
    pub plights: Mutex<plight::Shared>,
    pub commits: AtomicU64,
    pub commit_inputs: AtomicU64,
    /// True if the store may have lost writes of its own incarnation, which must then not be resumed.
    pub amnesia: AtomicBool,
    /// Tracks store calls in progress for hang detection, indexed by lane. `keeper_calls` tracks the fsync thread.
    pub lane_calls: Vec<Calls>,
    pub keeper_calls: Calls,
    /// Set when a store call that was abandoned as hung completes after all.
    pub came_back: Arc<AtomicBool>,
    /// Indexed by lane: true while a notification of disconnected clients waits in that lane's inbox.
    pub left: Vec<AtomicBool>,
    pub attention: Attention,
}

impl Common {
    /// Commits a batch so that it survives a process crash and, with `sync`, a power cut.
    async fn commit(&self, lane: usize, batch: Batch, sync: bool) -> Result<(), StoreError> {
        let store = &self.store;
        if batch.is_empty() && !sync {
            // A batch served from memory must still fail if the store has failed in another lane.
            return store.ensure_open();
        }
        let steps = batch.len() as u64;
        if !self.commit_at_once(lane, &batch)? {
            let commit = move |store: &dyn Storage| store.commit(&batch, false);
            let progress = |store: &dyn Storage| store.progress();
            patiently(store, &self.came_back, LOOK_EVERY, "writing to the store", progress, commit).await?;
        }
        if sync {
            // Sync separately from the write, so that other lanes' commits do not wait for the fsync.
            patiently(store, &self.came_back, LOOK_EVERY, "syncing the store", |_| 0, |store| store.sync()).await?;
        }
        self.commits.fetch_add(1, Ordering::Relaxed);
        self.commit_inputs.fetch_add(steps, Ordering::Relaxed);
        if !sync {
            self.unsynced.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Tries to commit on the current thread; returns false if the store would stall the write.
    ///
    /// A commit is usually just a copy into the page cache, and a thread handoff would add latency to every request. If
    /// the page cache is full and the disk hangs, this call blocks, as any read in a batch can. That is accepted. With
    /// several threads only this lane stops, and the node refuses new requests once the disk monitor has failed the
    /// store. With one thread the node stops responding and its peers declare it down.
    fn commit_at_once(&self, lane: usize, batch: &Batch) -> Result<bool, StoreError> {
        let _call = self.lane_calls[lane].enter();
        self.store.commit_at_once(batch)
    }
}

/// Runs a store call that may block for long on a blocking thread.
///
/// The call is abandoned with an error if `progress` stops changing for too many checks. `came_back` is set if an
/// abandoned call later succeeds.
async fn patiently(
    store: &Arc<Fenced<SharedStorage>>,
    came_back: &Arc<AtomicBool>,
    look_every: Duration,
    doing: &'static str,
    progress: fn(&dyn Storage) -> u64,
    work: impl FnOnce(&dyn Storage) -> Result<(), StoreError> + Send + 'static,
) -> Result<(), StoreError> {
    let worked_on = store.clone();
    let mut work = task::spawn_blocking(move || work(&*worked_on));
    let mut patience = Patience::default();
    let result = loop {
        match tokio::time::timeout(look_every, &mut work).await {
            Ok(result) => break result,
            Err(_) => {
                // A call to an engine that has hit a background error, or to a hung disk, might never return.
                store.check()?;
                if patience.is_over(progress(&**store)) {
                    let came_back = came_back.clone();
                    task::spawn(async move {
                        if matches!(work.await, Ok(Ok(()))) {
                            came_back.store(true, Ordering::Relaxed);
                        }
                    });
                    return Err(hung(doing));
                }
            }
        }
    };
    match result {
        Ok(result) => result,
        Err(error) => match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            // The runtime is shutting down.
            Err(_) => Err(StoreError::Io { doing, message: "the node ends".into() }),
        },
    }
}

/// A timer that wakes the lane at or before a requested time. It is only ever moved earlier: most requests finish long
/// before their timeouts, and resetting a timer can cost a system call.
struct Alarm {
    sleep: Pin<Box<Sleep>>,
    /// The monotonic time the timer is set for, or `u64::MAX` if it has fired.
    at_us: u64,
}

impl Alarm {
    fn new() -> Self {
        Self { sleep: Box::pin(tokio::time::sleep(Duration::ZERO)), at_us: u64::MAX }
    }

    fn set(&mut self, at_us: u64, now_us: u64) {
        if at_us < self.at_us {
            self.at_us = at_us;
            self.sleep.as_mut().reset(Instant::from_std(clock::instant_in(at_us - now_us)));
        }
    }

    async fn rings(&mut self) {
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
struct Whole;

impl Drop for Whole {
    fn drop(&mut self) {
        if std::thread::panicking() {
            tracing::error!("a lane has panicked, which is a bug: this node ends");
            end_process();
        }
    }
}

/// The result of a batch before it is committed.
struct Decided {
    batch: Result<Batch, StoreError>,
    out: Outbox,
    /// An input that was dequeued but not handled because the store failed.
    left: Option<LaneInput>,
    stop: bool,
}

/// The task state of one lane: its shard, its inbox and the clients that await a response.
pub struct Lane {
    number: usize,
    shard: Shard,
    common: Arc<Common>,
    inputs: Inbox,
    alarm: Alarm,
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
    began_us: u64,
}

impl Lane {
    /// Creates a lane and the sender for its inbox. Inputs queue up until the lane is started. Must be called inside a
    /// tokio runtime.
    pub fn new(number: usize, shard: Shard, view: Arc<View>, common: Arc<Common>) -> (LaneSender, Self) {
        let (sender, inputs) = queue();
        let lane = Self {
            number,
            shard,
            common,
            inputs,
            alarm: Alarm::new(),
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
            let whole = Whole;
            self.run().await;
            drop(whole);
        })
    }

    async fn run(mut self) {
        while let Some(first) = self.next().await {
            // Let other ready tasks enqueue their inputs first, so that one commit serves all of them.
            task::yield_now().await;
            if self.turn(first).await {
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
            self.alarm.set(due_us.min(now_us + IDLE_MS * 1_000), now_us);
            tokio::select! {
                biased;
                input = self.inputs.recv() => return input.map(Some),
                () = self.alarm.rings() => {}
            }
        }
    }

    /// Runs one batch. Returns true if the lane was asked to stop.
    async fn turn(&mut self, first: Option<LaneInput>) -> bool {
        let Decided { batch, mut out, left, stop } = self.decide(first);
        if self.failed.is_none() {
            let common = self.common.clone();
            let result = match batch {
                Ok(batch) => common.commit(self.number, batch, out.sync).await,
                Err(error) => Err(error),
            };
            if let Err(error) = result {
                self.fail(error, &mut out);
                if let Some(input) = left {
                    refuse(&self.common.name, self.failed.as_deref().unwrap_or_default(), input, &mut out);
                }
            }
            for alarm in self.shard.take_alarms() {
                tracing::error!("ALARM: {alarm}");
            }
            for (plight, begins) in self.shard.take_turns() {
                self.tell_turn(plight, begins);
            }
            if let Some(cause) = self.shard.fenced_out() {
                // The disk monitor then announces this node's departure, so peers stop sending it requests.
                self.common.store.fence(cause);
            }
            if self.shard.take_amnesia() {
                tracing::error!(
                    "this store no longer holds all writes that its own incarnation made: going on under a new one"
                );
                self.common.amnesia.store(true, Ordering::Relaxed);
                self.shard.reincarnate(crate::data::id::Incarnation(clock::random_u64()));
            }
        }
        self.speak(out);
        stop
    }

    fn tell_turn(&self, plight: Plight, begins: bool) {
        if !self.common.plights.lock().expect("nobody panics under the lock").is_news(plight, begins) {
            return;
        }
        let text = plight.text(begins, &self.view);
        match plight.is_bad() && begins {
            true => tracing::warn!("{text}"),
            false => tracing::info!("{text}"),
        }
    }

    /// Feeds queued inputs to the shard and collects the resulting writes and messages.
    fn decide(&mut self, first: Option<LaneInput>) -> Decided {
        let common = self.common.clone();
        let _call = common.lane_calls[self.number].enter();
        let store: &dyn Storage = &*common.store;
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
            result = self.take_messages(now, from, messages, &mut turn, &mut out);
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
                other => result = self.take(now, other, &mut turn, &mut out),
            }
            if !self.inputs.is_empty() && !self.is_long(&turn) {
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
        Decided { batch: result.map(|()| turn.into_batch()), out, left: input, stop }
    }

    /// Returns true if the current batch has reached one of its limits.
    fn is_long(&self, turn: &Turn) -> bool {
        self.taken >= TURN_INPUTS_MAX
            || turn.bytes() >= TURN_BYTES_MAX
            || clock::mono_us().saturating_sub(self.began_us) >= TURN_US_MAX
    }

    fn take_messages(
        &mut self,
        now: Now,
        from: NodeId,
        mut messages: std::vec::IntoIter<PeerMessage>,
        turn: &mut Turn,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        let low = self.common.disk.low.load(Ordering::Relaxed);
        while let Some(message) = messages.next() {
            self.taken += 1;
            if let Some(cause) = &self.failed {
                let refusal = Refusal::StoreFailed { cause: cause.clone() };
                refuse_message(&self.common.name, refusal, from, message, out);
            } else if low && message.body.grows() {
                let refusal = Refusal::Busy { cause: DISK_LOW.to_string() };
                refuse_message(&self.common.name, refusal, from, message, out);
            } else {
                let result = self.shard.handle(now, Input::Message { from, message }, turn, out);
                if result.is_err() {
                    // The next batch refuses the remaining messages, so their sender need not wait for a timeout.
                    self.rest = Some((from, messages));
                    return result;
                }
            }
            if messages.len() > 0 && self.is_long(turn) {
                self.rest = Some((from, messages));
                break;
            }
        }
        Ok(())
    }

    fn take(&mut self, now: Now, input: LaneInput, turn: &mut Turn, out: &mut Outbox) -> Result<(), StoreError> {
        self.taken += 1;
        // Report status even after a failure: the operator needs to know which hints the store holds.
        if let LaneInput::Status(reply) = input {
            drop(reply.send(self.shard.status()));
            return Ok(());
        }
        if let Some(cause) = &self.failed {
            refuse(&self.common.name, cause, input, out);
            return Ok(());
        }
        match input {
            LaneInput::Request { mut request, reply, .. } => {
                if self.common.disk.low.load(Ordering::Relaxed) && request.op.asks_for_room() {
                    reply.answer(disk_low(&self.common.name), now.mono_us);
                    return Ok(());
                }
                let waited_us = reply.waited_us(now.mono_us);
                if reply.is_given_up() || waited_us > 0 && waited_us >= request.timeout_us {
                    reply.answer(waited_in_vain(&self.common.name), now.mono_us);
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
                self.common.left[self.number].swap(false, Ordering::SeqCst);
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
                self.take_messages(now, from, messages.into_iter(), turn, out)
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
        self.common.store.fence(cause.clone());
        tracing::error!(%cause, "the store failed and is fenced: this node answers for no data any more");
        *out = Outbox::default();
        let name = self.common.name.clone();
        let now = clock::now();
        self.shard.fail_all(now, out, |mutation| RequestError::StoreFailed {
            node: name.clone(),
            cause: cause.clone(),
            mutation,
        });
        self.failed = Some(cause.clone());
        let told: Vec<u64> = out.pages.iter().map(|(ticket, _)| *ticket).collect();
        for (_, scan) in self.scans.extract_if(|ticket, _| !told.contains(ticket)) {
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

    fn speak(&mut self, out: Outbox) {
        let mut frames: Vec<(NodeId, Traffic, Vec<PeerMessage>, usize)> = Vec::new();
        for (node, traffic, message) in out.sends {
            let size = weight(&message);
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
            let counts = &self.common.traffic;
            let (class, sent_bytes) = match traffic {
                Traffic::Foreground => (Class::Foreground, &counts.foreground_sent_bytes),
                Traffic::Background => (Class::Background, &counts.background_sent_bytes),
            };
            let frame: Bytes = codec::encode(&messages);
            // `Peers` counts failed sends. Requests are refused locally at once; anti-entropy repairs the rest.
            let sent = self.common.peers.send(node, class, &frame);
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
            self.common.amnesia.store(true, Ordering::Relaxed);
        }
        let mut out = Outbox::default();
        let name = self.common.name.clone();
        self.shard.fail_all(clock::now(), &mut out, |mutation| {
            if mutation {
                RequestError::Disconnected { node: name.clone(), mutation: true }
            } else {
                RequestError::Stopping { node: name.clone() }
            }
        });
        self.speak(out);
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
fn waited_in_vain(name: &str) -> Response {
    let error = RequestError::Overloaded(format!("{name}: it waited here for as long as it was to take"));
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
fn weight(message: &PeerMessage) -> usize {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::Space;

    /// A store whose writes block until the sender of `held` is dropped. Its progress counter advances on every query.
    struct Stuck {
        held: Mutex<std::sync::mpsc::Receiver<()>>,
        progress: AtomicU64,
    }

    impl Storage for Stuck {
        fn get(&self, _: Space, _: &[u8]) -> Result<Option<Bytes>, StoreError> {
            Ok(None)
        }

        fn scan(
            &self,
            _: Space,
            _: &[u8],
            _: &[u8],
            _: &mut dyn FnMut(&[u8], &[u8]) -> bool,
        ) -> Result<(), StoreError> {
            Ok(())
        }

        fn commit(&self, _: &Batch, _: bool) -> Result<(), StoreError> {
            self.sync()
        }

        fn sync(&self) -> Result<(), StoreError> {
            // Returns an error when the sender is dropped; no value is ever sent.
            let _ = self.held.lock().expect("nobody panics under the lock").recv();
            Ok(())
        }

        fn progress(&self) -> u64 {
            self.progress.fetch_add(1, Ordering::Relaxed)
        }

        fn size_bytes(&self) -> u64 {
            0
        }
    }

    #[tokio::test]
    async fn a_store_that_hangs_has_failed_and_one_that_is_slow_has_not() {
        let (let_go, held) = std::sync::mpsc::channel();
        let engine: SharedStorage = Arc::new(Stuck { held: Mutex::new(held), progress: AtomicU64::new(1) });
        let store = Arc::new(Fenced::new(engine));
        let look_every = Duration::from_millis(1);
        let came_back = Arc::new(AtomicBool::new(false));
        let hangs = patiently(&store, &came_back, look_every, "syncing", |_| 0, |store| store.sync()).await;
        assert!(matches!(&hangs, Err(StoreError::Io { doing: "syncing", .. })), "{hangs:?}");

        // Block for several times the hang limit.
        std::thread::spawn(move || {
            std::thread::sleep(Duration::from_millis(300));
            drop(let_go);
        });
        let commit = |store: &dyn Storage| store.commit(&Batch::new(), false);
        let slow = patiently(&store, &came_back, look_every, "writing", |store| store.progress(), commit).await;
        assert_eq!(slow, Ok(()));
        while !came_back.load(Ordering::Relaxed) {
            tokio::time::sleep(look_every).await;
        }
    }
}
