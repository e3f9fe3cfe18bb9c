//! The per-key lock that runs transactions and scripts (*units*) one at a time.
//!
//! A unit locks a key, sends its commands as ordinary requests, and releases the key. Meanwhile every other request
//! for that key that this node coordinates waits. A unit begins only after earlier requests for the key have finished.
//! The lock is in memory and local to one node: it orders nothing that another node coordinates.
//!
//! The lock has a timeout, because the node that drives the unit may fail. Once a unit has lost the lock, all its further
//! commands on that key are refused. `lock_set` decides in which order a unit asks for several keys.
//!
//! While transactions are queued for a key by their `stamps`, only they get its lock. A command waits for those that were queued
//! when it arrived, and any other unit waits until the queue has drained.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow::{Break, Continue};

use super::stamps::StampQueue;
use super::{Units, watch};
use crate::data::bundle::{Decline, Turn};
use crate::data::failure::Overload;
use crate::data::id::{Dot, Partition};
use crate::data::object::Object;
use crate::data::op::{Key, Reply, RequestError};
use crate::data::unit::{Action, Claim, LockId};
use crate::node::coordinator::Origin;
use crate::node::coordinator::confirm::confirmation::Confirmation;
use crate::node::coordinator::context::RequestContext;
use crate::node::coordinator::next::{Gate, Next, Step};
use crate::node::coordinator::request::{InFlightRequest, Stage};
use crate::node::injected_bugs::InjectedBug;
use crate::node::replica::garbage::Omit;
use crate::node::script_cache::{SCRIPT_BYTES_MAX, ScriptCache};
use crate::storage::StoreError;
use crate::wire::message::{Scope, Ticket};

/// A transaction or script that sends nothing for this long loses its key's lock to a waiting request. The time is
/// shorter than the default request timeout, so that the waiting request still succeeds.
pub(crate) const LOCK_TIMEOUT_US: u64 = 1_000_000;
/// A transaction or script that sends nothing for this long loses its key's lock even if no request waits.
const UNCONTESTED_LOCK_TIMEOUT_US: u64 = 10_000_000;
/// A forwarded request waits at most this long for a locked key before this node replies that it is still waiting.
/// Without that reply, the sender would take the silence for a failure and try the next owner.
pub(in crate::node::coordinator) const REPORT_AFTER_US: u64 = 150_000;
/// The bundle of a queued transaction waits this long. Its queue stands still while it is sent again, so with a shorter wait a
/// long queue would never catch up.
const QUEUED_WAIT_US: u64 = 350_000;
/// A transaction or script does not begin shortly before its key expires. These bound that margin ([`expires_within`]).
const EXPIRY_MARGIN_US_MIN: u64 = 20_000;
const EXPIRY_MARGIN_US_MAX: u64 = 100_000;

/// A running unit blocks other keys while it waits, so it counts as having waited this much longer.
const HEAD_START_US: u64 = 4_000_000;

/// The state of a request that runs one command of a bundle.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::node::coordinator) enum Part {
    /// The request belongs to no bundle.
    None,
    /// The command may still be rolled back.
    Tried,
    Replicating {
        bundle: Ticket,
        index: usize,
    },
}

/// A request's state with respect to the per-key lock of transactions and scripts.
pub struct UnitRole {
    /// The lock or script-cache action that came with the request; `None` for an ordinary request.
    pub(in crate::node::coordinator) action: Option<Box<Action>>,
    /// True once the request has passed the lock, and runs on this node.
    pub(in crate::node::coordinator) has_started: bool,
    /// True if this `Lock` asks for a confirmation.
    confirms: bool,
    pub(in crate::node::coordinator) part: Part,
    /// True if no driver repeats this command, so that no node needs to keep its reply.
    pub(in crate::node::coordinator) is_sent_once: bool,
    /// True once the script of this bundle has exceeded its time in the lane.
    pub(super) was_out_of_time: bool,
    /// The ticket under which a bundle has first waited for a key.
    arrival: Option<Ticket>,
    /// This node's last dot before it granted the lock under which this `Run` runs. Its later writes to the key are the unit's.
    pub(in crate::node::coordinator) before_lock: Option<Dot>,
}

impl UnitRole {
    /// Returns the role of a request, in which a variant of `Lock` has its basic form.
    pub(in crate::node::coordinator) fn new(mut action: Option<Box<Action>>) -> Self {
        let mut confirms = false;
        if let Some(action) = action.as_deref_mut()
            && let Action::LockAndConfirm { unit, claim, waited_us, wait_us } = *action
        {
            (*action, confirms) = (Action::Lock { unit, claim, waited_us, wait_us }, claim != Claim::Reserved);
        }
        Self {
            action,
            has_started: false,
            confirms,
            part: Part::None,
            is_sent_once: false,
            was_out_of_time: false,
            arrival: None,
            before_lock: None,
        }
    }
}

/// One shard's key locks for transactions and scripts, and the script cache that other nodes ask on a miss.
#[derive(Default)]
pub(super) struct UnitLocks {
    /// The keys that a transaction or script has locked or waits for.
    keys: BTreeMap<Key, KeyLock>,
    /// The times at which locks must be examined again.
    due: BTreeSet<(u64, Key)>,
    /// A decaying maximum of the time for which recent transactions and scripts kept their keys locked.
    recent_lock_us: u64,
    /// The highest stamp that this shard has proposed or learned.
    stamp: u64,
    scripts: ScriptCache,
}

#[derive(Default)]
struct KeyLock {
    holder: Option<Holder>,
    /// The unit whose reservation the holder has borrowed, and the time of its latest activity.
    lender: Option<(u64, u64)>,
    /// The time of the holder's latest activity.
    active_us: u64,
    /// The number of requests for the key that have started and not finished.
    running: usize,
    /// The waiting requests, by deadline. A request that is forwarded again keeps its deadline, and so its place.
    waiting: BTreeSet<(u64, Ticket)>,
    /// The waiting `Lock` requests, by the time at which their units began to wait, with each unit's ID and claim.
    claimants: BTreeMap<(u64, Ticket), (u64, Claim)>,
    /// The number of requests in `waiting` that precede all claimants, because they have already waited for one unit.
    overdue: usize,
    queue: StampQueue,
    due_us: Option<u64>,
}

struct Holder {
    unit: u64,
    since_us: u64,
    claim: Claim,
    /// True if the holder has come from the queue of stamps.
    is_stamped: bool,
    /// The unit for which the holder has last waited at another key.
    blocked_by: Option<u64>,
    confirmation: Confirmation,
    /// This node's last dot before the grant, if the lock has a confirmation.
    before: Option<Dot>,
}

impl KeyLock {
    fn grant(&mut self, unit: u64, claim: Claim, now_us: u64) {
        let (is_stamped, blocked_by, confirmation, before) = Default::default();
        self.holder = Some(Holder { unit, since_us: now_us, claim, is_stamped, blocked_by, confirmation, before });
        self.active_us = now_us;
    }

    fn vacate(&mut self) -> Option<Holder> {
        // The proposals that wait must not overtake the claimant for which the queue has drained.
        self.overdue = if self.is_stamped() { 0 } else { self.waiting.len() };
        let holder = self.holder.take();
        if let Some((unit, active_us)) = self.lender.take() {
            self.grant(unit, Claim::Reserved, active_us);
        }
        holder
    }

    fn is_stamped(&self) -> bool {
        !self.queue.is_empty() || self.holder.as_ref().is_some_and(|holder| holder.is_stamped)
    }

    /// A queued transaction must wait for no unit that takes its keys in another order.
    fn takes_proposals(&self) -> bool {
        self.queue.has_room() && self.claimants.is_empty() && (self.holder.is_none() || self.is_stamped())
    }

    fn is_reserved(&self) -> bool {
        self.holder.as_ref().is_some_and(|holder| holder.claim == Claim::Reserved)
    }

    /// Returns the place of a waiting request that may run although the key is reserved.
    fn next_past_reservation(&self, is_command: impl Fn(Ticket) -> bool) -> Option<(u64, Ticket)> {
        let has_borrower = self.claimants.values().any(|(_, claim)| *claim == Claim::Running);
        let may_pass = self.is_reserved() && (self.overdue > 0 || !has_borrower);
        self.waiting.iter().take_while(|_| may_pass).find(|(_, ticket)| is_command(*ticket)).copied()
    }

    fn is_wanted(&self) -> bool {
        !self.waiting.is_empty() || !self.claimants.is_empty() || !self.queue.is_empty()
    }

    /// Returns the place of the request that gets the free key.
    fn next(&self) -> Option<(u64, Ticket)> {
        let (request, claimant) = (self.waiting.first(), self.claimants.keys().next());
        request.filter(|_| self.overdue > 0).or(claimant).or(request).copied()
    }

    fn dequeue(&mut self, place: (u64, Ticket)) {
        self.overdue = self.overdue.saturating_sub(self.waiting.remove(&place).into());
        self.claimants.remove(&place);
    }

    /// Removes a running claimant that must not wait for the holder, because the holder may be waiting for it. Returns its
    /// ticket, and true if it has borrowed the key.
    fn break_cycle(&mut self, now_us: u64) -> Option<(Ticket, bool)> {
        let Holder { unit: holder, blocked_by, .. } = *self.holder.as_ref()?;
        let yields = self.is_reserved() && self.running == 0;
        let mut running = self.claimants.iter().filter(|(_, (_, claim))| *claim == Claim::Running);
        let (&place, &(unit, _)) = running.find(|(_, (unit, _))| yields || blocked_by == Some(*unit))?;
        self.claimants.remove(&place);
        if yields {
            self.lender = Some((holder, self.active_us));
            self.grant(unit, Claim::Running, now_us);
        }
        Some((place.1, yields))
    }
}

impl UnitLocks {
    /// Sets the time at which the lock of `key` is examined next. Locks change hands only then, and never while another
    /// request is being handled.
    fn schedule(&mut self, key: &Key, at_us: Option<u64>) {
        let Some(lock) = self.keys.get_mut(key) else { return };
        if let Some(earlier_us) = std::mem::replace(&mut lock.due_us, at_us) {
            self.due.remove(&(earlier_us, key.clone()));
        }
        self.due.extend(at_us.map(|at_us| (at_us, key.clone())));
    }

    /// Renews a unit's lock on `key` and returns it, or returns `None` if the unit has lost the lock.
    fn renew(&mut self, key: &Key, lock_id: LockId, now_us: u64) -> Option<&mut KeyLock> {
        if let Some(queued) = self.keys.get_mut(key)?.queue.get_mut(lock_id.unit) {
            queued.active_us = now_us;
        }
        if let Some((_, active_us)) = self.keys.get_mut(key)?.lender.as_mut().filter(|(unit, _)| *unit == lock_id.unit)
        {
            *active_us = now_us;
        }
        let lock =
            self.keys.get_mut(key).filter(|lock| lock.holder.as_ref().is_some_and(|it| it.unit == lock_id.unit))?;
        lock.active_us = now_us;
        Some(lock)
    }

    fn is_queued(&mut self, key: &Key, unit: u64) -> bool {
        self.keys.get_mut(key).is_some_and(|lock| lock.queue.get_mut(unit).is_some())
    }

    fn holder(&mut self, key: &Key, unit: u64) -> Option<&mut Holder> {
        self.keys.get_mut(key)?.holder.as_mut().filter(|holder| holder.unit == unit)
    }

    /// Returns true if a bundle without locks may use `key` now.
    pub(super) fn admits(&self, key: &Key, bundle: &InFlightRequest) -> bool {
        let precedes = |queue: &StampQueue| bundle.unit.arrival.is_some_and(|ticket| ticket < queue.first_arrival());
        self.keys.get(key).is_none_or(|lock| lock.holder.is_none() && (lock.queue.is_empty() || precedes(&lock.queue)))
    }

    pub(super) fn has_queue(&self, key: &Key) -> bool {
        self.keys.get(key).is_some_and(|lock| !lock.queue.is_empty())
    }

    /// Records the final stamp of a queued transaction, which all later proposals must exceed.
    pub(super) fn finalize(&mut self, cx: &RequestContext, key: &Key, unit: u64, stamp: u64) {
        self.stamp = self.stamp.max(stamp);
        if let Some(lock) = self.keys.get_mut(key) {
            lock.queue.finalize(unit, if cx.options.planted == InjectedBug::StampsIgnored { 0 } else { stamp });
            self.schedule(key, Some(cx.now.mono_us));
        }
    }

    fn expiry_margin_us(&self) -> u64 {
        (2 * self.recent_lock_us).clamp(EXPIRY_MARGIN_US_MIN, EXPIRY_MARGIN_US_MAX)
    }

    /// Ends the reservation of `unit`, if another unit has borrowed it.
    fn forget_lender(&mut self, key: &Key, unit: u64) {
        if let Some(lock) = self.keys.get_mut(key) {
            lock.lender.take_if(|(lender, _)| *lender == unit);
        }
    }

    pub(super) fn release(&mut self, key: &Key, lock_id: LockId, now_us: u64) {
        self.forget_lender(key, lock_id.unit);
        if let Some(lock) = self.keys.get_mut(key).filter(|lock| !lock.queue.is_empty()) {
            lock.queue.remove(lock_id.unit);
            self.schedule(key, Some(now_us));
        }
        let Some(Holder { since_us, .. }) = self.renew(key, lock_id, now_us).and_then(KeyLock::vacate) else { return };
        let held_us = now_us.saturating_sub(since_us).min(EXPIRY_MARGIN_US_MAX);
        self.recent_lock_us = held_us.max(self.recent_lock_us - self.recent_lock_us / 16);
        self.schedule(key, Some(now_us));
    }
}

/// The reason for which a transaction or script needs a confirmation.
pub(in crate::node::coordinator) enum Occasion {
    /// The unit is going to wait for a key. All units that wait ask at the same time, so that none holds the key for that round trip.
    Claim,
    /// The unit has got a key.
    Grant,
    /// The unit's bundle follows.
    Probe,
}

impl Units {
    /// Returns true if no transaction or script holds `key` or waits for it.
    #[inline]
    pub(in crate::node::coordinator) fn is_free(&self, key: &Key) -> bool {
        !self.locks.keys.contains_key(key)
    }

    pub(in crate::node::coordinator) fn due_us(&self) -> Option<u64> {
        self.locks.due.first().map(|(at_us, _)| *at_us)
    }

    /// Returns the keys on which a unit runs or is queued. A unit with a mere reservation asks the first owner again.
    pub(in crate::node::coordinator) fn keys_in_use(&self) -> impl Iterator<Item = &Key> {
        let is_used = |lock: &KeyLock| lock.holder.is_some() && !lock.is_reserved() || !lock.queue.is_empty();
        self.locks.keys.iter().filter(move |(_, lock)| is_used(lock)).map(|(key, _)| key)
    }

    /// Takes the partition's keys from the units that have held them for `held_us`, so that their further commands fail.
    pub(in crate::node::coordinator) fn revoke(&mut self, cx: &RequestContext, partition: Partition, held_us: u64) {
        let (now_us, mut revoked) = (cx.now.mono_us, Vec::new());
        for (key, lock) in &mut self.locks.keys {
            let is_old = lock.holder.as_ref().is_some_and(|holder| holder.since_us + held_us <= now_us);
            if is_old && cx.view.partition_of(&key.bytes) == partition {
                lock.vacate();
                revoked.push(key.clone());
            }
        }
        revoked.iter().for_each(|key| self.locks.schedule(key, Some(now_us)));
    }

    /// Records that a request will not change its key again, so that a unit may begin.
    pub(in crate::node::coordinator) fn note_finished(&mut self, running: &mut InFlightRequest, now_us: u64) {
        let (key, has_started) = (&running.request.key, std::mem::take(&mut running.unit.has_started));
        if let Some(lock) = self.locks.keys.get_mut(key).filter(|_| has_started) {
            lock.running = lock.running.saturating_sub(1);
            // A command that has outlived its lease, as in a stall of this node, does not show that its unit is alive.
            // Nor does a request that has passed the lock without holding it, like a scan's read.
            if !lock.is_reserved() && running.lock_id().is_some() && now_us < running.lease.ends_us {
                lock.active_us = now_us;
            }
            self.locks.schedule(key, Some(now_us));
        }
    }

    /// Returns the confirmation of the lock under which a request runs.
    pub(in crate::node::coordinator) fn confirmation_of(&mut self, running: &InFlightRequest) -> Option<Confirmation> {
        Some(self.locks.holder(&running.request.key, running.lock_id()?.unit)?.confirmation.clone())
    }

    /// Stores the confirmation of the lock that `running` has just got for `unit`.
    pub(in crate::node::coordinator) fn keep_confirmation(
        &mut self,
        cx: &RequestContext,
        running: &InFlightRequest,
        unit: u64,
        confirmation: Confirmation,
    ) {
        let (incarnation, state) = (cx.replica.incarnation, cx.replica.loaded(running.partition));
        let before = state.map(|state| Dot { incarnation, counter: state.seen.greatest(incarnation).max(state.spent) });
        if let Some(holder) = self.locks.holder(&running.request.key, unit) {
            (holder.confirmation, holder.before) = (confirmation, before);
        }
    }

    /// Applies `update` to the confirmation with which `unit` holds `key` or waits for it. Returns true if the unit waits.
    pub(in crate::node::coordinator) fn update_confirmation(
        &mut self,
        cx: &mut RequestContext,
        key: &Key,
        unit: u64,
        update: impl Fn(&mut Confirmation),
    ) -> bool {
        let Some(lock) = self.locks.keys.get_mut(key) else { return false };
        lock.holder.iter_mut().filter(|holder| holder.unit == unit).for_each(|holder| update(&mut holder.confirmation));
        let claimant = lock.claimants.iter().find(|(_, (its, _))| *its == unit);
        let claimant = claimant.and_then(|((_, ticket), _)| cx.requests.get_mut(ticket));
        claimant.map(|running| update(&mut running.confirmation)).is_some()
    }

    /// Tells a unit that it has got its key, after asking for a confirmation if the unit wants one.
    fn granted(&mut self, running: Box<InFlightRequest>) -> Next {
        if let (Some(&Action::Lock { unit, .. }), true) = (running.unit.action.as_deref(), running.unit.confirms)
            && let Some(Holder { confirmation: Confirmation::Unasked, .. }) =
                self.locks.holder(&running.request.key, unit)
        {
            return Next::Confirm(running, unit, Occasion::Grant);
        }
        Next::Finish(running, Ok(DONE))
    }

    /// Returns the request if no transaction or script blocks it. Otherwise the request is queued for
    /// its key, refused because its lock is lost, or answered because it only concerns the lock or the script cache.
    pub(in crate::node::coordinator) fn pass_unit_lock(
        &mut self,
        cx: &mut RequestContext,
        mut running: Box<InFlightRequest>,
    ) -> Result<Gate, StoreError> {
        if running.unit.has_started || running.unit.part != Part::None {
            return Ok(Continue(running));
        }
        // The request has reached the owner that it names.
        if let Some(action @ &mut Action::Hold(LockId { unit, .. })) = running.unit.action.as_deref_mut() {
            *action = Action::Lock { unit, claim: Claim::Firm, waited_us: 0, wait_us: REPORT_AFTER_US };
        }

        let (key, now_us) = (&running.request.key, cx.now.mono_us);
        let (view, me) = (cx.view, cx.options.me);
        let lost = || lost_lock(view.name_of(me));
        let result = match running.unit.action.as_deref() {
            None | Some(Action::Visit { .. })
                if !self.locks.keys.contains_key(key) || cx.options.planted == InjectedBug::UnitsNotAwaited =>
            {
                running.unit.has_started = true;
                return Ok(Continue(running));
            }

            // The holder itself may be waiting for the scan.
            None if matches!(running.origin, Origin::Scan { .. }) => {
                self.locks.keys.entry(key.clone()).and_modify(|lock| lock.running += 1);
                running.unit.has_started = true;
                return Ok(Continue(running));
            }
            Some(&Action::Lock { unit, claim, .. }) if self.change_claim(cx, &running, unit, claim)? => {
                return Ok(Break(self.granted(running)));
            }
            // A unit that does not wait must not make the queue drain.
            Some(&Action::Lock { wait_us: 0, .. }) if self.locks.keys.get(key).is_some_and(KeyLock::is_stamped) => {
                Ok(Reply::Integer(0))
            }
            Some(&Action::Propose { unit }) if self.locks.keys.get(key).is_none_or(KeyLock::takes_proposals) => {
                Ok(self.propose(cx, &running, unit))
            }
            Some(&Action::Stamp { lock_id, stamp }) => {
                self.locks.finalize(cx, key, lock_id.unit, stamp);
                Ok(DONE)
            }
            Some(Action::Bundle(_)) => return Ok(Break(Next::Bundle(running))),
            Some(&Action::Lock { unit, .. }) if running.unit.confirms => {
                return Ok(Break(Next::Confirm(running, unit, Occasion::Claim)));
            }
            None | Some(Action::Lock { .. } | Action::Visit { .. } | Action::Propose { .. }) => {
                return Ok(Break(self.wait_for_key(cx, running)));
            }
            Some(Action::Run(lock_id)) => {
                let lock = self.locks.renew(key, *lock_id, now_us).map(|lock| {
                    lock.running += 1;
                    lock.holder.iter_mut().for_each(|holder| holder.claim = Claim::Running);
                    lock.holder.as_ref().and_then(|holder| holder.before)
                });
                // A visit revokes only the lock's confirmation, so a command with its own must allow for a visitor's writes.
                running.unit.before_lock = lock.flatten().filter(|_| !running.confirmation.is_by_zone());
                if lock.is_some() || cx.options.planted == InjectedBug::LostHoldsUsed {
                    running.unit.has_started = true;
                    return Ok(Continue(running));
                }
                Err(lost())
            }
            Some(Action::LockAndConfirm { .. } | Action::Hold(_)) => {
                unreachable!("a role holds the basic form")
            }
            Some(&Action::Prepare { unit }) => return Ok(Break(Next::Confirm(running, unit, Occasion::Probe))),
            Some(Action::Renew(lock_id)) => {
                let is_held = self.locks.renew(key, *lock_id, now_us).is_some();
                if is_held || self.locks.is_queued(key, lock_id.unit) { Ok(DONE) } else { Err(lost()) }
            }
            Some(Action::Blocked { lock_id, by }) => {
                self.locks.schedule(key, Some(now_us));
                let holder = self.locks.renew(key, *lock_id, now_us).and_then(|lock| lock.holder.as_mut());
                holder.map(|holder| holder.blocked_by = Some(*by)).map(|()| DONE).ok_or_else(lost)
            }
            Some(Action::Context { node } | Action::Changed { node, .. })
                if !cx.view.is_owner(running.partition, *node) =>
            {
                Err(RequestError::overloaded(format!("{} does not own the watched key", cx.view.name_of(*node))))
            }
            Some(Action::Context { .. }) => Ok(watch::context(cx, running.partition)?),
            Some(Action::Changed { since, .. }) => Ok(watch::has_changed(cx, running.partition, key, since)?),
            Some(Action::End(lock_id)) => {
                self.locks.release(key, *lock_id, now_us);
                Ok(DONE)
            }
            Some(Action::StoreScript { source, .. }) if source.len() > SCRIPT_BYTES_MAX => {
                Err(RequestError::ValueTooLarge { size: source.len() as u64, limit: SCRIPT_BYTES_MAX as u64 })
            }
            Some(Action::StoreScript { id, source }) => Ok(Reply::Bool(self.locks.scripts.insert(*id, source))),
            Some(Action::FetchScript { id }) => Ok(Reply::Value(self.locks.scripts.get(id))),
            Some(Action::FlushScripts) => {
                self.locks.scripts = ScriptCache::default();
                Ok(DONE)
            }
        };
        Ok(Break(Next::Finish(running, result)))
    }

    /// Changes the claim of a unit that holds the key. Returns false if the unit must wait for the key.
    fn change_claim(
        &mut self,
        cx: &mut RequestContext,
        running: &InFlightRequest,
        unit: u64,
        claim: Claim,
    ) -> Result<bool, StoreError> {
        let (key, now_us, margin_us) = (&running.request.key, cx.now.mono_us, self.locks.expiry_margin_us());
        self.locks.forget_lender(key, unit);
        let Some(lock) = self.locks.renew(key, LockId { unit, node: cx.options.me }, now_us) else { return Ok(false) };
        // A delayed request must not weaken the claim of a unit that has started.
        if lock.holder.as_ref().is_some_and(|holder| holder.claim == Claim::Running) {
            return Ok(true);
        }
        if lock.running > 0 || expires_within(cx, running.partition, key, margin_us)?.is_some() {
            lock.vacate();
            return Ok(false);
        }
        lock.grant(unit, claim, now_us);
        self.locks.schedule(key, Some(now_us));
        Ok(true)
    }

    /// Returns the lock of a request's key, and creates it if needed.
    fn lock_of(&mut self, cx: &RequestContext, running: &InFlightRequest) -> &mut KeyLock {
        let key = &running.request.key;
        self.locks.keys.entry(key.clone()).or_insert_with(|| {
            let same_partition = cx.requests.iter().filter(|other| other.partition == running.partition);
            let started = same_partition.filter(|other| other.unit.has_started && other.request.key == *key);
            KeyLock { running: started.count() + cx.light_writes.count_for(key), ..KeyLock::default() }
        })
    }

    /// Queues a transaction for the key of its request, and returns the proposed stamp.
    fn propose(&mut self, cx: &mut RequestContext, running: &InFlightRequest, unit: u64) -> Reply {
        let now_us = cx.now.mono_us;
        self.locks.stamp = self.locks.stamp.saturating_add(1);
        let (stamp, arrival) = (self.locks.stamp, cx.ticket());
        self.lock_of(cx, running).queue.propose(unit, stamp, arrival, now_us);
        self.locks.schedule(&running.request.key, Some(now_us));
        Reply::Integer(stamp as i64)
    }

    /// Returns a bundle if it may use all its known keys. Otherwise the bundle waits for one, or fails for a lost lock.
    pub(super) fn pass_bundle_keys(
        &mut self,
        cx: &mut RequestContext,
        mut running: Box<InFlightRequest>,
    ) -> Result<Gate, StoreError> {
        let Some(bundle) = running.bundle() else { return Ok(Continue(running)) };
        let turn = bundle.turn;
        let is_missing = |key: &&Key| match turn {
            Turn::Free { .. } => !self.locks.admits(key, &running),
            Turn::Held { lock_id, .. } => {
                let holder = self.locks.renew(key, lock_id, cx.now.mono_us).and_then(|lock| lock.holder.as_mut());
                holder.map(|holder| holder.claim = Claim::Running).is_none()
            }
        };
        let missing = bundle.work.keys().find(is_missing).cloned();
        let Some(key) = missing else { return Ok(Continue(running)) };
        if let Turn::Held { lock_id, .. } = turn
            && !self.locks.is_queued(&key, lock_id.unit)
        {
            let error = lost_lock(cx.view.name_of(cx.options.me));
            return Ok(Break(Next::Finish(running, Err(error))));
        }
        // Any of its keys stands for the bundle.
        running.request.key = key;
        Ok(Break(self.wait_for_key(cx, running)))
    }

    pub(in crate::node::coordinator) fn wait_for_key(
        &mut self,
        cx: &mut RequestContext,
        mut running: Box<InFlightRequest>,
    ) -> Next {
        let ticket = cx.ticket();
        running.unit.arrival.get_or_insert(ticket);
        let (lock, key) = (self.lock_of(cx, &running), &running.request.key);
        let (now_us, mut place_us) = (cx.now.mono_us, running.deadline_us);
        let action = running.unit.action.as_deref();
        if let Some(&Action::Lock { unit, claim, waited_us, .. }) = action {
            place_us = now_us.saturating_sub(waited_us) + if claim == Claim::Running { 0 } else { HEAD_START_US };
            lock.claimants.insert((place_us, ticket), (unit, claim));
        } else if let Some(Turn::Held { lock_id, .. }) = running.bundle().map(|bundle| bundle.turn) {
            lock.queue.get_mut(lock_id.unit).into_iter().for_each(|queued| queued.bundle = Some(ticket));
        } else {
            lock.waiting.insert((place_us, ticket));
        }
        self.locks.schedule(key, Some(now_us));
        cx.requests.note_waiting(&running);
        let report_us = REPORT_AFTER_US.min(running.remaining_us(cx) / 2);
        running.wake_us = match action {
            Some(Action::Lock { wait_us, .. } | Action::Visit { wait_us }) => now_us + report_us.min(*wait_us),
            // A bundle's writes must still count as first attempts. One whose time is over still gets a key that is due now.
            Some(Action::Bundle(bundle)) => {
                let wait_us = if matches!(bundle.turn, Turn::Held { .. }) { QUEUED_WAIT_US } else { report_us };
                (now_us + 1).max(running.started_us + wait_us.min(running.request.timeout_us / 5))
            }
            Some(Action::Propose { .. }) => now_us + report_us,
            _ if running.is_forwarded() => now_us + report_us,
            _ => running.deadline_us,
        };
        running.stage = Stage::AwaitingUnit { place_us };
        Next::Wait(ticket, running)
    }

    /// Ends the wait of a request for a locked key. `place` is its entry in the lock's queue. The sender
    /// of a forwarded request receives a "still waiting" error, and may send the request again.
    pub(in crate::node::coordinator) fn stop_waiting(
        &mut self,
        cx: &mut RequestContext,
        place: (u64, Ticket),
        running: Box<InFlightRequest>,
    ) -> Step {
        let (key, now_us, margin_us) = (&running.request.key, cx.now.mono_us, self.locks.expiry_margin_us());
        self.locks.schedule(key, Some(now_us));
        let Some(lock) = self.locks.keys.get_mut(key) else { return Ok(Next::Finish(running, Err(waited_too_long()))) };
        let is_next = lock.holder.is_none() && lock.queue.is_empty() && lock.running == 0 && lock.next() == Some(place);
        lock.dequeue(place);
        if running.bundle().is_some_and(|bundle| matches!(bundle.turn, Turn::Held { .. })) {
            return Ok(running.decline(Decline::Queued));
        }
        // A request that comes again is a new arrival, which a long queue would keep out forever.
        lock.queue.is_closed |= lock.is_stamped();
        let result = match running.unit.action.as_deref() {
            Some(Action::Bundle(_)) => return Ok(running.decline(Decline::Queued)),
            Some(Action::Propose { .. }) => Ok(Reply::Bool(false)),
            Some(Action::Visit { .. }) => {
                lock.running += 1;
                // The holder's commands take all of this node's later writes to the key for their own.
                lock.holder.iter_mut().for_each(|holder| holder.confirmation = Confirmation::Refused);
                return self.resume(cx, running);
            }
            // On a busy node, a brief wait can end before the lock has been examined.
            Some(&Action::Lock { unit, claim, .. })
                if is_next && expires_within(cx, running.partition, key, margin_us)?.is_none() =>
            {
                lock.grant(unit, claim, now_us);
                return self.resume(cx, running);
            }
            Some(Action::Lock { .. }) => {
                let holder = lock.holder.as_ref().filter(|holder| holder.claim != Claim::Reserved);
                Ok(Reply::Integer(holder.map_or(0, |holder| holder.unit as i64)))
            }
            _ if running.is_forwarded() => Err(Overload::StillWaiting.into()),
            _ => Err(waited_too_long()),
        };
        Ok(Next::Finish(running, result))
    }

    /// Examines the lock whose check is the earliest, if that check is due.
    #[inline]
    pub(in crate::node::coordinator) fn advance_due_lock(&mut self, cx: &mut RequestContext) -> Option<Step> {
        let (_, key) = self.locks.due.first().filter(|(at_us, _)| *at_us <= cx.now.mono_us).cloned()?;
        self.locks.schedule(&key, None);
        Some(self.advance_unit_lock(cx, &key))
    }

    /// Ends an expired lock on `key`, starts the next waiting request if possible, and schedules the next check. If
    /// running requests block progress, the next check is scheduled when one of them finishes.
    fn advance_unit_lock(&mut self, cx: &mut RequestContext, key: &Key) -> Step {
        let now_us = cx.now.mono_us;
        let margin_us = self.locks.expiry_margin_us();
        let Some(lock) = self.locks.keys.get_mut(key) else { return Ok(Next::Done) };
        let is_command = |ticket| cx.requests.get(&ticket).is_some_and(|next| next.is_command());
        if let Some(place) = lock.next_past_reservation(is_command) {
            lock.dequeue(place);
            lock.running += 1;
            self.locks.schedule(key, Some(now_us));
            return cx.requests.unpark(place.1).map_or(Ok(Next::Done), |next| self.resume(cx, next));
        }
        if let Some((ticket, has_key)) = lock.break_cycle(now_us) {
            self.locks.schedule(key, Some(now_us));
            return cx
                .requests
                .unpark(ticket)
                .map_or(Ok(Next::Done), |claimant| Ok(Next::Finish(claimant, Ok(Reply::Bool(has_key)))));
        }
        if lock.holder.is_some() {
            if lock.running > 0 && !lock.is_reserved() {
                return Ok(Next::Done);
            }
            let ends_us = lock.active_us + if lock.is_wanted() { LOCK_TIMEOUT_US } else { UNCONTESTED_LOCK_TIMEOUT_US };
            if now_us < ends_us {
                self.locks.schedule(key, Some(ends_us));
                return Ok(Next::Done);
            }
            lock.vacate();
            cx.stats.add("unit_leases_expired_total", 1);
            return self.advance_unit_lock(cx, key);
        }
        if !lock.queue.is_empty() {
            return self.advance_queue(cx, key);
        }
        lock.queue.is_closed = false;
        let Some(place @ (_, ticket)) = lock.next() else {
            self.locks.keys.remove(key);
            return Ok(Next::Done);
        };
        let next = cx.requests.get(&ticket).map(|next| (next.partition, next.unit.action.as_deref()));
        if let Some((partition, Some(&Action::Lock { unit, .. }))) = next {
            if lock.running > 0 {
                return Ok(Next::Done);
            }
            if let Some(wait_us) = expires_within(cx, partition, key, margin_us)? {
                self.locks.schedule(key, Some(now_us + wait_us));
                return Ok(Next::Done);
            }
            lock.grant(unit, lock.claimants.get(&place).map_or(Claim::Firm, |(_, claim)| *claim), now_us);
        } else if is_command(ticket) {
            lock.running += 1;
        }
        lock.dequeue(place);
        self.locks.schedule(key, Some(now_us));
        cx.requests.unpark(ticket).map_or(Ok(Next::Done), |next| self.resume(cx, next))
    }

    /// Passes a key that no unit holds to a request that precedes all queued transactions, or else to the lowest of those.
    fn advance_queue(&mut self, cx: &mut RequestContext, key: &Key) -> Step {
        let (now_us, margin_us) = (cx.now.mono_us, self.locks.expiry_margin_us());
        let Some(lock) = self.locks.keys.get_mut(key) else { return Ok(Next::Done) };
        let Some(lowest) = lock.queue.lowest() else { return Ok(Next::Done) };
        let precedes = |(_, ticket): &(u64, Ticket)| *ticket < lock.queue.first_arrival();
        let (earlier, ends_us) = (lock.waiting.iter().copied().find(precedes), lowest.active_us + LOCK_TIMEOUT_US);
        let (mut next, mut due_us) = (None, now_us);
        if let Some(place) = earlier {
            lock.dequeue(place);
            lock.running += usize::from(cx.requests.get(&place.1).is_some_and(|next| next.is_command()));
            next = Some(place.1);
        } else if now_us >= ends_us {
            lock.queue.remove(lowest.unit);
            cx.stats.add("unit_leases_expired_total", 1);
        } else if !lowest.is_final || lock.running > 0 {
            due_us = ends_us;
        } else if let Some(wait_us) = expires_within(cx, cx.view.partition_of(&key.bytes), key, margin_us)? {
            due_us += wait_us;
        } else {
            lock.queue.remove(lowest.unit);
            lock.grant(lowest.unit, Claim::Running, now_us);
            lock.holder.iter_mut().for_each(|holder| holder.is_stamped = true);
            // The transactions of a failed driver expire together, and not one after another.
            (lock.active_us, next) = (lowest.active_us, lowest.bundle);
            cx.stats.add("units_total", 1);
        }
        self.locks.schedule(key, Some(due_us));
        next.and_then(|ticket| cx.requests.unpark(ticket)).map_or(Ok(Next::Done), |next| self.resume(cx, next))
    }

    /// Starts a command that has waited, or tells a unit that it has got the key.
    fn resume(&mut self, cx: &mut RequestContext, mut next: Box<InFlightRequest>) -> Step {
        next.stage = Stage::Starting;
        if next.bundle().is_some() {
            return Ok(Next::Bundle(next));
        }
        if let Some(&Action::Propose { unit }) = next.unit.action.as_deref() {
            let stamp = self.propose(cx, &next, unit);
            return Ok(Next::Finish(next, Ok(stamp)));
        }
        if !next.is_command() {
            cx.stats.add("units_total", 1);
            return Ok(self.granted(next));
        }
        next.unit.has_started = true;
        // The client may have retried at another node during the wait.
        if !next.needs.is_read() && !next.is_waited_for(cx) {
            next.request.mark_as_retry();
        }
        Ok(Next::Begin(next))
    }
}

/// The reply to an action that returns nothing.
pub(in crate::node::coordinator) const DONE: Reply = Reply::Bool(true);

/// Returns the time until `key` expires in the local replica, if that is at most `margin_us`.
///
/// Keys can expire during a transaction or script. If the key expired between `SET key 0 NX PX 1000` and `INCR key`,
/// the counter would be left without an expiry, and on a busy key nearly every expiry falls inside some transaction or
/// script. A transaction or script therefore waits for an imminent expiry to pass before it begins.
fn expires_within(
    cx: &mut RequestContext,
    partition: Partition,
    key: &Key,
    margin_us: u64,
) -> Result<Option<u64>, StoreError> {
    if cx.options.planted == InjectedBug::ExpiryInsideUnits
        || !cx.view.is_owner(partition, cx.options.me)
        || !cx.replica.state(cx.overlay, partition)?.ends
    {
        return Ok(None);
    }
    let object = Object::new(cx.replica.read_live(cx.overlay, key, &Scope::Glance, (Omit::Expired, cx.now.wall_ms))?);
    let is_live_in = |ms: u64| object.is_visible(cx.now.wall_ms + ms);
    if is_live_in(margin_us / 1_000) || !is_live_in(0) {
        return Ok(None);
    }
    Ok((1..=margin_us / 1_000).find(|ms| !is_live_in(*ms)).map(|ms| ms * 1_000))
}

fn lost_lock(node: &str) -> RequestError {
    RequestError::overloaded(format!("{node} no longer holds the key for this transaction or script"))
}

/// Returns the error for a request whose deadline passed while it waited for its key.
pub(crate) fn waited_too_long() -> RequestError {
    let missing = vec!["its turn at the key, which other commands, transactions or scripts held".to_string()];
    RequestError::Timeout { needed: 0, got: 0, missing, mutation: false }
}
