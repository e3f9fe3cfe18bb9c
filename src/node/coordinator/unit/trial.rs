//! Runs the commands of a bundle under a savepoint, in one event and at one time.
//!
//! Each command is an ordinary request on a confirmed copy, except that a write stops once it is stored here. If a command would have to
//! wait, or the owners could still correct it, the trial is rolled back. No dot, row, operation ID or message then remains.

use bytes::Bytes;
use smallvec::SmallVec;

use super::Units;
use super::bundle::Destination;
use super::lock::Part;
use crate::data::bundle::{BYTES_MAX, COMMANDS_MAX, Command, Decline, Turn, Verdict, Work, is_unbounded_read};
use crate::data::consistency::Receipt;
use crate::data::id::{Dot, OpId};
use crate::data::op::{Key, Op, Reply, Request, RequestError, Response};
use crate::data::unit::{Action, LockId};
use crate::node::coordinator::context::RequestContext;
use crate::node::coordinator::request::InFlightRequest;
use crate::node::coordinator::write::build::StoredWrite;
use crate::node::injected_bugs::InjectedBug;
use crate::node::replica::savepoint::Savepoint;
use crate::ring::slot::slot;
use crate::storage::StoreError;
use crate::wire::codec;
use crate::wire::message::PAGE_PLACES;

/// One command reads and writes a string at most this often.
const STRING_ACCESSES: usize = 3;

/// The end of one command within a trial.
#[allow(clippy::large_enum_variant)]
pub(in crate::node::coordinator) enum Done {
    Answered(Response),
    Stored(StoredWrite),
}

/// A trial that has reached its end.
pub(in crate::node::coordinator) struct Ran {
    /// The encoded verdict, which holds if all writes meet their level.
    pub reply: Reply,
    /// The receipt of the commands that have stored nothing, all of which rest on one confirmation.
    pub receipt: Option<Receipt>,
    /// Each write comes with the index of its command.
    pub writes: Vec<(usize, StoredWrite)>,
    /// The last dot of those writes.
    pub last: Dot,
    /// The reply of a script, if it must outlast the loss of the verdict.
    pub kept: Option<Bytes>,
}

/// The reason for which a trial was rolled back.
pub(crate) enum Halt {
    /// Another unit holds this key, which the script has computed.
    Held(Key),
    /// A write in flight must end first.
    Busy,
    /// The script has occupied the lane for too long.
    OutOfTime,
    Declined(Decline),
}

impl From<Decline> for Halt {
    fn from(reason: Decline) -> Self {
        Self::Declined(reason)
    }
}

enum Stop {
    Halted(Halt),
    Failed(StoreError),
}

const BUSY: Stop = Stop::Halted(Halt::Busy);
const NOT_NOW: Stop = Stop::Halted(Halt::Declined(Decline::NotNow));
const UNFIT: Stop = Stop::Halted(Halt::Declined(Decline::Unfit));

/// Takes the commands of a trial through the life of a request.
pub(in crate::node::coordinator) trait Runner {
    fn units(&self) -> &Units;

    /// Coordinates one command. Returns `None` if it has begun to wait.
    fn run_command(
        &mut self,
        cx: &mut RequestContext,
        command: Box<InFlightRequest>,
    ) -> Result<Option<Done>, StoreError>;
}

struct Trial<'a> {
    runner: &'a mut dyn Runner,
    bundle: &'a InFlightRequest,
    savepoint: Savepoint,
    /// The number of commands so far, and how many of them were reads.
    commands: usize,
    reads: usize,
    /// The distinct keys of those commands.
    keys: SmallVec<[Key; 4]>,
    receipt: Option<Receipt>,
    writes: Vec<(usize, StoredWrite)>,
    /// The size of those writes in a message.
    bytes: usize,
    /// The size of the strings that the commands have read or written.
    string_bytes: usize,
    kept: Option<Bytes>,
}

/// Runs a bundle that has its confirmation and its keys. The caller replicates the writes.
pub(in crate::node::coordinator) fn try_bundle(
    runner: &mut dyn Runner,
    cx: &mut RequestContext,
    running: &InFlightRequest,
) -> Result<Result<Ran, Halt>, StoreError> {
    let Some(bundle) = running.bundle() else { return Ok(Err(Decline::Unfit.into())) };
    let (savepoint, sends) = (cx.replica.savepoint(cx.overlay, running.partition)?, cx.out.sends.len());
    let (keys, receipt, writes) = (SmallVec::new(), None, Vec::new());
    let mut trial = Trial {
        runner,
        bundle: running,
        savepoint,
        commands: 0,
        reads: 0,
        keys,
        receipt,
        writes,
        bytes: 0,
        string_bytes: 0,
        kept: None,
    };
    let reply_max = BYTES_MAX.min(cx.options.message_bytes_max / 2);
    let fits = |verdict: &Verdict| codec::encoded_len(verdict) <= reply_max;
    let reply = trial
        .run(cx, &bundle.work)
        .and_then(|verdict| if fits(&verdict) { Ok(Reply::from(verdict)) } else { Err(UNFIT) });
    let Trial { savepoint, commands, reads, keys, receipt, writes, kept, .. } = trial;
    debug_assert_eq!(sends, cx.out.sends.len(), "a trial must send no message");
    match reply {
        Ok(reply) => {
            savepoint.keep(cx.overlay);
            // A script's commands count where it runs, and a transaction's at the node that has received them.
            if bundle.is_script() || !running.is_forwarded() {
                running.count_commands(cx, reads, commands - reads);
            }
            if bundle.is_script() {
                cx.stats.add("deferred_writes_total", writes.len() as u64);
            }
            if matches!(bundle.turn, Turn::Free { .. }) {
                let unused = bundle.work.keys().filter(|key| !keys.contains(*key)).count();
                cx.stats.add("units_total", (keys.len() + unused) as u64);
            }
            let incarnation = cx.replica.incarnation;
            let counter = cx.replica.state(cx.overlay, running.partition)?.seen.greatest(incarnation);
            Ok(Ok(Ran { reply, receipt, writes, last: Dot { incarnation, counter }, kept }))
        }
        Err(Stop::Halted(reason)) => {
            let undone = writes.iter().map(|(_, write)| &write.running);
            undone.clone().for_each(|write| cx.provisional.end(write.partition, &write.provisional.dots));
            cx.replica.roll_back(cx.overlay, savepoint, undone.filter_map(|write| write.request.op_id));
            cx.stats.add("bundles_rolled_back_total", 1);
            Ok(Err(reason))
        }
        Err(Stop::Failed(error)) => Err(error),
    }
}

impl Trial<'_> {
    fn run(&mut self, cx: &mut RequestContext, work: &Work) -> Result<Verdict, Stop> {
        let Work::Script { declared, call, .. } = work else {
            let mut commands = work.commands().iter();
            let is_reversed = cx.options.planted == InjectedBug::StepsUnordered;
            let commands = std::iter::from_fn(|| if is_reversed { commands.next_back() } else { commands.next() });
            let results = commands.map(|command| self.run_command(cx, command));
            return results.collect::<Result<_, _>>().map(Verdict::Results);
        };
        let interpreter = self.runner.units().bundles.interpreter.clone().ok_or(NOT_NOW)?;
        let (wall_ms, mut stop) = (cx.now.wall_ms, None);
        let output = interpreter.run(call, declared, wall_ms, &mut |key, op, destination| {
            if stop.is_some() {
                return None;
            }
            self.run_call(cx, declared, key, op, destination).map_err(|cause| stop = Some(cause)).ok()
        });
        let output = stop.map_or(output.map_err(Stop::Halted), Err)?;
        self.kept = output.must_be_kept.then(|| output.reply.clone());
        Ok(Verdict::Script { reply: output.reply, failure: None })
    }

    /// Runs a command of a transaction. The driver has planned its TTL, and will read one, as of the time of sending.
    fn run_command(&mut self, cx: &mut RequestContext, command: &Command) -> Result<Result<Reply, RequestError>, Stop> {
        let waited_ms = cx.now.mono_us.saturating_sub(self.bundle.started_us) / 1_000;
        let (mut op, delay_ms) = (command.op.clone(), if command.is_timed { waited_ms } else { 0 });
        op.expiry_mut().into_iter().for_each(|at_ms| *at_ms = at_ms.saturating_add(delay_ms));
        let mut result = self.run_request(cx, command.key.clone(), op, command.op_id, Destination::Reply)?.result;
        if let Ok(Reply::Deadline(Some(Some(at_ms)))) = &mut result {
            *at_ms = at_ms.saturating_sub(delay_ms);
        }
        Ok(result)
    }

    /// Runs a request of a script, whose key may be computed. The bundle has the level of its first declared key.
    fn run_call(
        &mut self,
        cx: &mut RequestContext,
        declared: &[Key],
        key: Key,
        op: Op,
        destination: Destination,
    ) -> Result<Response, Stop> {
        let policy = |key: &Key| cx.view.policy_of(key).map(|policy| policy.prefix.clone());
        // The bundle would wait under a held key's name, so the slot is checked first.
        if !self.is_in_slot(&key) || policy(&key) != declared.first().and_then(policy) {
            return Err(UNFIT);
        }
        // The bundle has already passed the locks of its declared keys, which its own unit may hold.
        if !self.runner.units().locks.admits(&key, self.bundle) && !declared.contains(&key) {
            return Err(Stop::Halted(Halt::Held(key)));
        }
        let op_id = self.bundle.request.op_id.filter(|_| !op.is_read()).map(|id| id.of_command(self.commands));
        self.run_request(cx, key, op, op_id, destination)
    }

    fn is_in_slot(&self, key: &Key) -> bool {
        slot(&key.bytes) == slot(&self.bundle.request.key.bytes)
    }

    fn run_request(
        &mut self,
        cx: &mut RequestContext,
        key: Key,
        op: Op,
        op_id: Option<OpId>,
        destination: Destination,
    ) -> Result<Response, Stop> {
        let (bundle, index) = (self.bundle, self.commands);
        // The owners store the reply to a pop, so that the driver can put its elements back. The pop in a move has a copy instead.
        let remember = destination == Destination::Reply && op.operation().is_pop();
        if index >= COMMANDS_MAX
            || !self.is_in_slot(&key)
            || cx.view.is_serial(&key)
            || bundle.needs.is_read() && !op.is_read()
        {
            return Err(UNFIT);
        }
        if is_unbounded_read(&op)
            && cx
                .replica
                .has_more_entries(cx.overlay, &key, PAGE_PLACES as usize, BYTES_MAX / 2)
                .map_err(Stop::Failed)?
        {
            return Err(UNFIT);
        }
        if op_id.is_some_and(|op_id| cx.replica.knows_recent(op_id)) {
            return Err(NOT_NOW);
        } else if cx.requests.is_locked(&key) {
            return Err(BUSY);
        }
        (self.commands, self.reads) = (index + 1, self.reads + usize::from(op.is_read()));
        if !self.keys.contains(&key) {
            // A transaction that is queued for one key may already have written and released another.
            let has_queue = |key: &Key| self.runner.units().locks.has_queue(key);
            let is_free = bundle.bundle().is_some_and(|bundle| matches!(bundle.turn, Turn::Free { .. }));
            if is_free && self.keys.first().is_some_and(|first| has_queue(first) || has_queue(&key)) {
                return Err(NOT_NOW);
            }
            self.keys.push(key.clone());
        }
        self.string_bytes += if op.operation().needs().replaces() { op.payload_bytes() } else { 0 };
        let Request { consistency, timeout_us, .. } = bundle.request;
        let request = Request { consistency, timeout_us, op_id, remember, ..Request::new(key, op) };
        let response = match self.start(cx, request).map_err(Stop::Failed)?.ok_or(NOT_NOW)? {
            Done::Answered(response) => self.take_response(cx, response)?,
            Done::Stored(write) => self.take_write(index, write)?,
        };
        self.string_bytes += if let Ok(Reply::Value(Some(value))) = &response.result { value.len() } else { 0 };
        // A string is only copied, so it is far cheaper than rows of its size. The message also needs room for the stored replies.
        let strings = self.string_bytes.min(cx.options.message_bytes_max / 2);
        let is_too_large = self.bytes > (BYTES_MAX + strings).min(cx.options.message_bytes_max / 4)
            || self.savepoint.bytes_since(cx.overlay) > BYTES_MAX + STRING_ACCESSES * strings;
        if is_too_large { Err(UNFIT) } else { Ok(response) }
    }

    /// Coordinates one request. Returns `None`, and drops the request, if it has begun to wait.
    fn start(&mut self, cx: &mut RequestContext, request: Request) -> Result<Option<Done>, StoreError> {
        let bundle = self.bundle;
        let action = Box::new(Action::Run(LockId { unit: 0, node: cx.options.me }));
        let arrival = (bundle.origin, bundle.partition, cx.now.mono_us);
        let needs = request.op.operation().needs();
        let mut running = InFlightRequest::new(cx, arrival, request, Some(action), needs);
        (running.deadline_us, running.abandoned_us) = (bundle.deadline_us, bundle.abandoned_us);
        running.lease = bundle.lease;
        // A bundle that has already settled for its fallback level has that level in its request.
        if bundle.may_lower_level() {
            running.lower_level = bundle.lower_level;
        }
        (running.confirmation, running.skips_key_lock) = (bundle.confirmation.clone(), true);
        (running.unit.part, running.unit.before_lock) = (Part::Tried, Some(self.savepoint.last_dot));
        running.unit.is_sent_once =
            !running.request.remember && bundle.bundle().is_some_and(|bundle| !bundle.may_be_repeated());
        let first = cx.requests.next_ticket();
        let done = self.runner.run_command(cx, running)?;
        (first..cx.requests.next_ticket()).for_each(|ticket| drop(cx.requests.unpark(ticket)));
        Ok(done)
    }

    fn take_response(&mut self, cx: &RequestContext, response: Response) -> Result<Response, Stop> {
        match &response.result {
            Err(error) if error.retryable() => return Err(NOT_NOW),
            Err(RequestError::CollectionTooLarge { .. }) if cx.options.planted != InjectedBug::GroupsNotPaged => {
                return Err(UNFIT);
            }
            _ => {}
        }
        let kept = self.receipt.get_or_insert_with(|| response.receipt.clone());
        kept.unchanged |= response.receipt.unchanged;
        Ok(response)
    }

    fn take_write(&mut self, index: usize, write: StoredWrite) -> Result<Response, Stop> {
        let receipt = Receipt { unchanged: !write.has_effect(), ..Receipt::default() };
        // A write loses its confirmation if its anchor is doubtful.
        let reply = write.running.confirmed.is_some().then(|| write.reply.clone());
        self.bytes += write.bytes();
        self.writes.push((index, write));
        Ok(Response { result: Ok(reply.ok_or(BUSY)?), receipt })
    }
}

impl StoredWrite {
    /// Returns true if the write is a bundle's pop whose elements only its reply may hold.
    pub(super) fn has_popped(&self) -> bool {
        self.running.request.remember && self.has_effect()
    }
}
