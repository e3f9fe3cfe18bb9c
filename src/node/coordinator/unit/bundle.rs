//! Takes a bundle (`data::bundle`) from its arrival to its verdict.
//!
//! The owner confirms its copy, waits for the keys, and runs all commands in one event (`trial`). The next unit may then use the keys,
//! while the writes replicate in one message for each node (`wire::together`). The verdict follows when each write has met its level or failed.

use std::collections::BTreeMap;
use std::ops::ControlFlow::{Break, Continue};
use std::sync::Arc;

use bytes::Bytes;

use super::Units;
use super::lock::{Part, REPORT_AFTER_US};
use super::overdue::Overdue;
use super::trial::{Done, Halt, Ran};
use crate::data::bundle::{Bundle, Decline, Turn, Verdict};
use crate::data::clock::Hlc;
use crate::data::id::{Dot, Partition};
use crate::data::op::{Key, Op, Reply, RequestError, Response};
use crate::data::unit::{Action, LockId};
use crate::node::coordinator::confirm::confirmation::Confirmation;
use crate::node::coordinator::context::RequestContext;
use crate::node::coordinator::forwarding::succession::POLL_MS;
use crate::node::coordinator::next::{Gate, Next, Step};
use crate::node::coordinator::request::{InFlightRequest, Stage};
use crate::node::coordinator::store::spread;
use crate::node::coordinator::write::build::StoredWrite;
use crate::node::effects::Outgoing;
use crate::node::injected_bugs::InjectedBug;
use crate::node::replies::{expiring_string, until_ms};
use crate::node::script_pops::{ScriptPop, verdict_key};
use crate::node::shortcuts::Shortcut;
use crate::storage::StoreError;
use crate::wire::codec;
use crate::wire::message::Ticket;

/// A pop, or a script without a fallback level, needs no probe if its owner has replied within this time plus a round trip.
pub(in crate::node::coordinator) const HEARD_US: u64 = 20_000;

/// The place to which a script's request puts the data that it removes, if it removes any.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Destination {
    Reply,
    /// The same command has just stored a copy, as `LMOVE` does.
    OtherKey,
}

/// A script that has run to its end.
pub(crate) struct Output {
    pub reply: Bytes,
    /// True if a driver that gets no verdict must be able to look the reply up.
    pub must_be_kept: bool,
}

/// Runs scripts on the thread of a lane.
pub(crate) trait Interpreter: Send + Sync {
    /// Runs the script of `call`. The script must stop if `request` returns `None`.
    fn run(
        &self,
        call: &Bytes,
        declared: &[Key],
        wall_ms: u64,
        request: &mut dyn FnMut(Key, Op, Destination) -> Option<Response>,
    ) -> Result<Output, Halt>;
}

/// A bundle whose writes are replicating.
struct Settling {
    running: Box<InFlightRequest>,
    /// The encoded verdict.
    reply: Reply,
    /// The number of writes in flight.
    open: usize,
    /// The last dot of those writes, and the time at which they were sent.
    last: Dot,
    sent_us: u64,
    has_write_receipt: bool,
}

/// The steps that follow a bundle's trial.
pub(in crate::node::coordinator) struct Replication {
    pub steps: Vec<Next>,
    /// Set if the messages of those steps must travel as one. It holds the batch's earlier messages meanwhile.
    pub earlier: Option<Vec<Outgoing>>,
}

/// The bundles of one shard.
#[derive(Default)]
pub(super) struct Bundles {
    pub(super) interpreter: Option<Arc<dyn Interpreter>>,

    /// Each of these has a write in flight, whose deadline is the bundle's.
    settling: BTreeMap<Ticket, Settling>,
    pub(super) overdue: Overdue,
}

impl Bundles {
    pub(super) fn has_settling(&self) -> bool {
        !self.settling.is_empty()
    }

    /// Returns the last dot of the partition's bundles that were sent before `at_us`, and still await their level.
    pub(super) fn last_sent_before(&self, partition: Partition, at_us: u64) -> Option<Dot> {
        let early = self.settling.values().take_while(|settling| settling.sent_us < at_us);
        early.filter(|settling| settling.running.partition == partition).map(|settling| settling.last).last()
    }

    pub fn take_settling(&mut self) -> impl Iterator<Item = Box<InFlightRequest>> + use<> {
        std::mem::take(&mut self.settling).into_values().map(|settling| settling.running)
    }
}

impl InFlightRequest {
    /// Returns true if the request reads or writes data, and false if it only concerns a key lock or the script cache.
    pub(in crate::node::coordinator) fn is_command(&self) -> bool {
        self.unit.action.as_deref().is_none_or(Action::is_command)
    }

    /// Returns the lock grant under which the request runs, if it belongs to a transaction or script that has begun.
    pub(in crate::node::coordinator) fn lock_id(&self) -> Option<LockId> {
        self.unit.action.as_ref()?.lock_id()
    }

    #[inline]
    pub(in crate::node::coordinator) fn bundle(&self) -> Option<&Bundle> {
        if let Action::Bundle(bundle) = self.unit.action.as_deref()? { Some(bundle) } else { None }
    }
}

impl Units {
    pub(crate) fn set_interpreter(&mut self, interpreter: Arc<dyn Interpreter>) {
        self.bundles.interpreter = Some(interpreter);
    }

    /// Records the final stamp that a queued transaction's bundle carries.
    pub(in crate::node::coordinator) fn take_stamp(&mut self, cx: &RequestContext, running: &InFlightRequest) {
        if let Some(Bundle { turn: Turn::Held { lock_id, stamp: Some(stamp) }, work }) = running.bundle() {
            work.keys().for_each(|key| self.locks.finalize(cx, key, lock_id.unit, *stamp));
        }
    }

    /// Returns a bundle if its trial may begin. Otherwise the bundle waits for a key, after which it begins again, or it is declined.
    pub(in crate::node::coordinator) fn pass_bundle(
        &mut self,
        cx: &mut RequestContext,
        running: Box<InFlightRequest>,
    ) -> Result<Gate, StoreError> {
        let is_free = running.bundle().is_some_and(|bundle| matches!(bundle.turn, Turn::Free { .. }));
        let is_confirmed = matches!(running.confirmation, Confirmation::Given(_));
        if is_free && (!is_confirmed || cx.lacks_room) {
            return Ok(Break(running.decline(Decline::NotNow)));
        }
        // The driver sends the commands of a declined bundle one by one, so a queued transaction must first get its keys.
        let running = match self.pass_bundle_keys(cx, running)? {
            Continue(running) => running,
            waits => return Ok(waits),
        };
        if running.cancelled {
            return Ok(Break(Next::Finish(running, Err(RequestError::given_up()))));
        } else if running.lease.has_ended(cx) {
            return Ok(Break(running.reject_expired(cx)));
        }
        // The driver of a transaction repeats its commands only after the lease or the whole timeout.
        let is_early = cx.now.mono_us.saturating_sub(running.started_us) < running.request.timeout_us / 4;
        let may_run = running.request.is_first_attempt()
            && (running.is_sole() || is_early)
            && running.undecided.is_none()
            && running.bounded.is_none()
            && cx.replica.shortcuts.allows(Shortcut::UnitCall);
        let Confirmation::Given(confirmed) = &running.confirmation else {
            return Ok(Break(running.decline(Decline::NotNow)));
        };
        self.send_overdue_bundles(cx, &running, confirmed.contexts())?;
        Ok(if may_run { Continue(running) } else { Break(running.decline(Decline::NotNow)) })
    }

    /// Lets a bundle that was rolled back try again if the cause will pass, and otherwise declines it. A unit that holds keys must
    /// not wait for further ones here, because its driver could not find a deadlock.
    pub(in crate::node::coordinator) fn retry_bundle(
        &mut self,
        cx: &mut RequestContext,
        mut running: Box<InFlightRequest>,
        halt: Halt,
    ) -> Next {
        let is_free = running.bundle().is_some_and(|bundle| matches!(bundle.turn, Turn::Free { .. }));
        let may_wait = cx.now.mono_us < running.started_us + REPORT_AFTER_US.min(running.request.timeout_us / 5);
        match halt {
            Halt::Held(key) if is_free => {
                running.request.key = key;
                self.wait_for_key(cx, running)
            }
            Halt::Busy if may_wait => running.delay(cx, POLL_MS),
            // The node may have stalled. A script that is slow by itself runs out of time again.
            Halt::OutOfTime if !std::mem::replace(&mut running.unit.was_out_of_time, true) => running.delay(cx, 1),
            Halt::OutOfTime => running.decline(Decline::Unfit),
            Halt::Held(_) | Halt::Busy => running.decline(Decline::NotNow),
            Halt::Declined(reason) => running.decline(reason),
        }
    }

    /// Makes a bundle that has run wait for its writes, or answers it if it has none. The caller replicates those writes.
    pub(in crate::node::coordinator) fn settle_bundle(
        &mut self,
        cx: &mut RequestContext,
        mut running: Box<InFlightRequest>,
        Ran { reply, kept, receipt, writes, last }: Ran,
    ) -> Result<Replication, StoreError> {
        cx.stats.add("bundles_total", 1);
        if let Some(Bundle { turn: Turn::Held { lock_id, .. }, work }) = running.bundle() {
            let last_uses = work.commands().iter().filter(|command| command.releases);
            last_uses.for_each(|command| self.locks.release(&command.key, *lock_id, cx.now.mono_us));
        }
        running.receipt = receipt.unwrap_or(running.receipt);
        let Some((_, first)) = writes.first() else {
            return Ok(Replication { steps: vec![Next::Finish(running, Ok(reply))], earlier: None });
        };
        let records = records(cx, &running, &writes, kept);
        // One write is whole by itself.
        let is_joined = writes.len() + records.len() > 1 && cx.options.planted != InjectedBug::RemovalsOvertakeCopies;
        let earlier = is_joined.then(|| cx.out.set_aside());
        for (key, value, until_ms) in records {
            let record = cx.replica.build_delta(cx.overlay, cx.now, &key, None, false, Hlc(0), |dots| {
                expiring_string(dots, value, until_ms)
            })?;
            spread(cx, &running, record)?;
        }
        if writes.iter().all(|(_, write)| write.running.may_reply_to_zone()) {
            first.running.reply_to_zone(cx, &reply);
        }
        let (bundle, mut steps) = (cx.ticket(), Vec::with_capacity(writes.len()));
        if cx.options.planted == InjectedBug::DeferredWritesUnawaited {
            steps.push(Next::Finish(running, Ok(reply)));
        } else {
            running.stage = Stage::Settling;
            let (open, sent_us) = (writes.len(), cx.now.mono_us);
            self.bundles
                .settling
                .insert(bundle, Settling { running, reply, open, last, sent_us, has_write_receipt: false });
        }
        for (index, mut write) in writes {
            write.running.unit.part = Part::Replicating { bundle, index };
            steps.push(Next::Stored(write));
        }
        Ok(Replication { steps, earlier })
    }

    /// Takes the response to one command of a bundle, and answers the bundle after its last write.
    pub(in crate::node::coordinator) fn finish_part(&mut self, part: Part, response: Response) -> Step {
        let Part::Replicating { bundle, index } = part else { return Ok(Next::Tried(Done::Answered(response))) };
        let Some(settling) = self.bundles.settling.get_mut(&bundle) else { return Ok(Next::Done) };
        // All writes have one level, so each receipt lists an fsync if the verdict must wait for one (`lane::parked`).
        let is_first = !std::mem::replace(&mut settling.has_write_receipt, true);
        if is_first || response.receipt.strength() < settling.running.receipt.strength() {
            settling.running.receipt = response.receipt;
        }
        if let Err(error) = response.result
            && let Reply::Verdict(verdict) = &mut settling.reply
        {
            match &mut **verdict {
                Verdict::Results(results) => results[index] = Err(error.in_part()),
                Verdict::Script { failure, .. } => *failure = Some(error.in_part()),
                Verdict::Declined(_) => {}
            }
            self.bundles.overdue.note_failure(settling.running.partition, settling.last);
        }
        settling.open -= 1;
        if settling.open == 0
            && let Some(Settling { running, reply, .. }) = self.bundles.settling.remove(&bundle)
        {
            return Ok(Next::Finish(running, Ok(reply)));
        }
        Ok(Next::Done)
    }
}

/// Returns the expiring strings from which a script's driver learns what it needs if the verdict is lost (`node::script_pops`). Each
/// has a key, a value and an expiry. `kept` is the script's reply, if that must be kept.
fn records(
    cx: &RequestContext,
    bundle: &InFlightRequest,
    writes: &[(usize, StoredWrite)],
    kept: Option<Bytes>,
) -> Vec<(Key, Bytes, u64)> {
    let op_id = bundle.request.op_id.filter(|_| bundle.bundle().is_some_and(Bundle::is_script));
    let Some(op_id) = op_id else { return Vec::new() };
    let (key, until_ms) = (&bundle.request.key, |request| until_ms(request, cx.options, cx.now.wall_ms));
    let pops = writes.iter().filter(|(_, write)| write.has_popped()).map(|(_, write)| &write.running.request);
    let list = pops.clone().next().map(|first| {
        let pops = pops.map(|pop| ScriptPop { key: pop.key.clone(), op: pop.op.clone(), op_id: pop.op_id });
        (ScriptPop::list_key(key, op_id), codec::encode(&Vec::from_iter(pops)), until_ms(first))
    });
    // A driver on this node can lose the verdict only together with its client.
    let reply = kept.filter(|_| bundle.is_forwarded());
    list.into_iter().chain(reply.map(|reply| (verdict_key(key, op_id), reply, until_ms(&bundle.request)))).collect()
}
