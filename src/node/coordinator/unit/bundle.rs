//! Takes a bundle (`wire::bundle`) from its arrival to its verdict.
//!
//! The owner confirms its copy, waits for the keys, and runs all commands in one event (`trial`). The next unit may then use the keys,
//! while the writes replicate in one message for each node (`wire::together`). The verdict follows when each write has met its level or failed.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::lock::{Part, REPORT_AFTER_US};
use super::overdue::Overdue;
use super::trial::{Done, Halt, Ran};
use crate::data::clock::Hlc;
use crate::data::id::{Dot, NodeId, Partition};
use crate::data::op::{Key, Op, Reply, RequestError, Response};
use crate::node::coordinator::confirm::confirmation::Confirmation;
use crate::node::coordinator::node_set::NodeSet;
use crate::node::coordinator::request::{InFlightRequest, Stage};
use crate::node::coordinator::succession::POLL_MS;
use crate::node::coordinator::write::build::StoredWrite;
use crate::node::coordinator::{Coordinator, RequestContext};
use crate::node::injected_bugs::InjectedBug;
use crate::node::replies::{expiring_string, until_ms};
use crate::node::script_pops::{ScriptPop, verdict_key};
use crate::node::shortcuts::Shortcut;
use crate::ring::capability::Capability;
use crate::storage::StoreError;
use crate::wire::bundle::{Bundle, Decline, Turn, Verdict};
use crate::wire::codec;
use crate::wire::message::Ticket;
use crate::wire::unit::{Action, LockId};

/// A pop, or a script without a fallback level, needs no probe if its owner has replied within this time plus a round trip.
pub(in crate::node::coordinator) const HEARD_US: u64 = 20_000;
/// A shard forgets all probes once this many await their bundles. Each of those bundles then takes another round trip.
const PROBES_MAX: usize = 4_096;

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

/// The bundles of one shard.
#[derive(Default)]
pub(in crate::node::coordinator) struct Bundles {
    pub(super) interpreter: Option<Arc<dyn Interpreter>>,
    /// The end of the command that a trial has just started.
    pub done: Option<Done>,
    /// Each of these has a write in flight, whose deadline is the bundle's.
    settling: BTreeMap<Ticket, Settling>,
    pub(super) overdue: Overdue,
    /// The time of arrival and the confirmation of each unit's probe.
    pub probes: BTreeMap<(Partition, u64), (u64, Confirmation)>,
    /// The time of each owner's latest reply to a unit. Other messages do not show that the owner receives any.
    answered_us: BTreeMap<NodeId, u64>,
}

impl Bundles {
    pub fn note_probe(&mut self, name: (Partition, u64), now_us: u64, confirmation: Confirmation) {
        if self.probes.len() >= PROBES_MAX {
            self.probes.clear();
        }
        self.probes.entry(name).or_insert((now_us, confirmation));
    }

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
    #[inline]
    pub(in crate::node::coordinator) fn bundle(&self) -> Option<&Bundle> {
        if let Action::Bundle(bundle) = self.unit.action.as_deref()? { Some(bundle) } else { None }
    }
}

impl Coordinator {
    pub(crate) fn set_interpreter(&mut self, interpreter: Arc<dyn Interpreter>) {
        self.bundles.interpreter = Some(interpreter);
    }

    /// Forwards a client's request. A bundle is thereby bound to that owner, or declined if the owner may have failed.
    pub(in crate::node::coordinator) fn forward_first(
        &mut self,
        cx: &mut RequestContext,
        mut running: Box<InFlightRequest>,
        to: NodeId,
    ) -> Result<(), StoreError> {
        if running.bundle().is_some_and(|bundle| bundle.turn == (Turn::Free { probe: None })) {
            let needs_probe = self.needs_probe(cx, &running, to);
            if let Some(Action::Bundle(bundle)) = running.unit.action.as_deref_mut() {
                bundle.turn = Turn::Free { probe: Some(LockId { unit: 0, node: to }) };
            }
            if needs_probe && cx.options.planted != InjectedBug::OwnersNotProbed {
                return self.decline(cx, running, Decline::OwnerUnheard);
            }
        }
        self.forward(cx, running, to, NodeSet::default())
    }

    /// Returns true if a bundle must wait for a probe, because its owner `to` may have failed unnoticed.
    fn needs_probe(&self, cx: &RequestContext, running: &InFlightRequest, to: NodeId) -> bool {
        let age_max_us = if running.has_lower_level() {
            // A fallback level is meant for faults, so a failure may go unnoticed for at most one more round trip.
            self.peers.round_trip_us(to)
        } else if running.takes_zone_vouchers(cx, to) && !self.peers.is_late(to) {
            // A probe would be a second round trip to another zone.
            return false;
        } else {
            HEARD_US + self.peers.hedge_us([to], [])
        };
        let is_heard = self.bundles.answered_us.get(&to).is_some_and(|at_us| at_us + age_max_us >= cx.now.mono_us);
        !(is_heard && running.bundle().is_some_and(Bundle::is_script))
    }

    /// Records the reply of the owner `from` to a request that this node has forwarded for a unit.
    pub(in crate::node::coordinator) fn note_unit_reply(
        &mut self,
        cx: &mut RequestContext,
        from: NodeId,
        running: &InFlightRequest,
        reply: &Reply,
    ) {
        self.bundles.answered_us.insert(from, cx.now.mono_us);
        let commands = running.bundle().map(|bundle| bundle.work.commands()).unwrap_or_default();
        if !commands.is_empty() && matches!(Verdict::of(reply), Some(Verdict::Results(_))) {
            let reads = commands.iter().filter(|command| command.op.is_read()).count();
            self.count_commands(cx, running, reads, commands.len() - reads);
        }
    }

    /// Counts the commands of a bundle as client requests.
    pub(super) fn count_commands(
        &mut self,
        cx: &mut RequestContext,
        bundle: &InFlightRequest,
        reads: usize,
        writes: usize,
    ) {
        let levels = bundle.request.consistency;
        for (name, level, count) in [("reads_total", levels.read, reads), ("writes_total", levels.write, writes)] {
            cx.stats.add(name, count as u64);
            (0..count).for_each(|_| self.level_counts.add_level(level));
        }
    }

    /// Runs a bundle, or lets it wait for its confirmation or its keys, after which it begins again.
    pub(in crate::node::coordinator) fn begin_bundle(
        &mut self,
        cx: &mut RequestContext,
        running: Box<InFlightRequest>,
    ) -> Result<(), StoreError> {
        let Some(bundle) = running.bundle() else { return Ok(()) };
        let turn = bundle.turn;
        if let Turn::Held { lock_id, stamp: Some(stamp) } = turn {
            bundle.work.keys().for_each(|key| self.units.finalize(cx, key, lock_id.unit, stamp));
        }
        let Some(running) = self.confirm_bundle(cx, running)? else { return Ok(()) };
        let is_confirmed = matches!(running.confirmation, Confirmation::Given(_));
        if matches!(turn, Turn::Free { .. }) && (!is_confirmed || self.units.lacks_room) {
            return self.decline(cx, running, Decline::NotNow);
        }
        // The driver sends the commands of a declined bundle one by one, so a queued transaction must first get its keys.
        let Some(running) = self.pass_bundle_keys(cx, running)? else { return Ok(()) };
        if running.cancelled {
            return self.finish(cx, running, Err(RequestError::given_up()));
        } else if running.lease.has_ended(cx) {
            return self.reject_expired(cx, running);
        }
        // The driver of a transaction repeats its commands only after the lease or the whole timeout.
        let is_early = cx.now.mono_us.saturating_sub(running.started_us) < running.request.timeout_us / 4;
        let may_run = running.request.fresh
            && (running.is_sole() || is_early)
            && running.undecided.is_none()
            && running.bounded.is_none()
            && cx.replica.shortcuts.allows(Shortcut::UnitCall);
        let Confirmation::Given(confirmed) = &running.confirmation else {
            return self.decline(cx, running, Decline::NotNow);
        };
        self.send_overdue_bundles(cx, &running, confirmed.contexts())?;
        match if may_run { self.try_bundle(cx, &running)? } else { Err(Halt::Declined(Decline::NotNow)) } {
            Ok(ran) => self.settle_bundle(cx, running, ran),
            Err(halt) => self.retry_bundle(cx, running, halt),
        }
    }

    /// Lets a bundle that was rolled back try again if the cause will pass, and otherwise declines it. A unit that holds keys must
    /// not wait for further ones here, because its driver could not find a deadlock.
    fn retry_bundle(
        &mut self,
        cx: &mut RequestContext,
        mut running: Box<InFlightRequest>,
        halt: Halt,
    ) -> Result<(), StoreError> {
        let is_free = running.bundle().is_some_and(|bundle| matches!(bundle.turn, Turn::Free { .. }));
        let may_wait = cx.now.mono_us < running.started_us + REPORT_AFTER_US.min(running.request.timeout_us / 5);
        match halt {
            Halt::Held(key) if is_free => {
                running.request.key = key;
                self.wait_for_key(cx, running);
            }
            Halt::Busy if may_wait => self.delay(cx, running, POLL_MS),
            // The node may have stalled. A script that is slow by itself runs out of time again.
            Halt::OutOfTime if !std::mem::replace(&mut running.unit.was_out_of_time, true) => {
                self.delay(cx, running, 1)
            }
            Halt::OutOfTime => return self.decline(cx, running, Decline::Unfit),
            Halt::Held(_) | Halt::Busy => return self.decline(cx, running, Decline::NotNow),
            Halt::Declined(reason) => return self.decline(cx, running, reason),
        }
        Ok(())
    }

    /// Replicates the writes of a bundle that has run, or answers it if it has none.
    fn settle_bundle(
        &mut self,
        cx: &mut RequestContext,
        mut running: Box<InFlightRequest>,
        Ran { reply, kept, receipt, writes, last }: Ran,
    ) -> Result<(), StoreError> {
        cx.stats.add("bundles_total", 1);
        if let Some(Bundle { turn: Turn::Held { lock_id, .. }, work }) = running.bundle() {
            let last_uses = work.commands().iter().filter(|command| command.releases);
            last_uses.for_each(|command| self.units.release(&command.key, *lock_id, cx.now.mono_us));
        }
        running.receipt = receipt.unwrap_or(running.receipt);
        let Some((_, first)) = writes.first() else { return self.finish(cx, running, Ok(reply)) };
        let (partition, records) = (running.partition, records(cx, &running, &writes, kept));
        // One write is whole by itself.
        let is_joined = writes.len() + records.len() > 1
            && cx.view.has(Capability::WholeBundles)
            && cx.options.planted != InjectedBug::RemovalsOvertakeCopies;
        let earlier = is_joined.then(|| cx.out.set_aside());
        for (key, value, until_ms) in records {
            let record = cx.replica.build_delta(cx.overlay, cx.now, &key, None, false, Hlc(0), |dots| {
                expiring_string(dots, value, until_ms)
            })?;
            self.spread(cx, &running, record)?;
        }
        if writes.iter().all(|(_, write)| write.running.may_reply_to_zone()) {
            first.running.reply_to_zone(cx, &reply);
        }
        let bundle = self.ticket();
        if cx.options.planted == InjectedBug::DeferredWritesUnawaited {
            self.finish(cx, running, Ok(reply))?;
        } else {
            running.stage = Stage::Settling;
            let (open, sent_us) = (writes.len(), cx.now.mono_us);
            self.bundles
                .settling
                .insert(bundle, Settling { running, reply, open, last, sent_us, has_write_receipt: false });
        }
        for (index, mut write) in writes {
            write.running.unit.part = Part::Replicating { bundle, index };
            self.send_stored(cx, write)?;
        }
        earlier.into_iter().for_each(|earlier| cx.out.send_together(earlier, partition));
        Ok(())
    }

    pub(in crate::node::coordinator) fn decline(
        &mut self,
        cx: &mut RequestContext,
        running: Box<InFlightRequest>,
        reason: Decline,
    ) -> Result<(), StoreError> {
        self.finish(cx, running, Ok(Verdict::Declined(reason).to_reply()))
    }

    /// Takes the response to one command of a bundle, and answers the bundle after its last write.
    pub(in crate::node::coordinator) fn finish_part(
        &mut self,
        cx: &mut RequestContext,
        part: Part,
        response: Response,
    ) -> Result<(), StoreError> {
        let Part::Replicating { bundle, index } = part else {
            self.bundles.done = Some(Done::Answered(response));
            return Ok(());
        };
        let Some(settling) = self.bundles.settling.get_mut(&bundle) else { return Ok(()) };
        // All writes have one level, so each receipt lists an fsync if the verdict must wait for one (`lane::parked`).
        let is_first = !std::mem::replace(&mut settling.has_write_receipt, true);
        if is_first || response.receipt.strength() < settling.running.receipt.strength() {
            settling.running.receipt = response.receipt;
        }
        if let Err(error) = response.result
            && let Some(mut verdict) = Verdict::of(&settling.reply)
        {
            match &mut verdict {
                Verdict::Results(results) => results[index] = Err(error.in_part()),
                Verdict::Script { failure, .. } => *failure = Some(error.in_part()),
                Verdict::Declined(_) => {}
            }
            settling.reply = verdict.to_reply();
            self.bundles.overdue.note_failure(settling.running.partition, settling.last);
        }
        settling.open -= 1;
        if settling.open == 0
            && let Some(Settling { running, reply, .. }) = self.bundles.settling.remove(&bundle)
        {
            return self.finish(cx, running, Ok(reply));
        }
        Ok(())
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
