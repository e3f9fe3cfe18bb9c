//! Decides how a transaction or script (a *unit*) takes the locks of its keys. The Redis frontend and the simulator send
//! the requests.
//!
//! A unit waits for its declared keys only in ascending order, so those waits form no cycle. It only *reserves* a key
//! during a long wait for the next, and a running unit can borrow a reserved key. A key that a script computes may be out of
//! order, and nothing can be rolled back, so one unit of a cycle *visits* the key: it uses the key without its lock.

use std::collections::{BTreeMap, BTreeSet};

use super::lock::{REPORT_AFTER_US, waited_too_long};
use crate::data::id::NodeId;
use crate::data::op::{Key, Reply, RequestError};
use crate::data::unit::{Action, Claim, LockId};
use crate::node::injected_bugs::InjectedBug;

/// The most keys whose locks one unit takes. Each needs four renewals per second.
const LOCKS_MAX: usize = 1_024;
/// The wait for a key that is asked for out of order, which lets a command in flight finish.
const BRIEF_WAIT_US: u64 = 2_000;
/// The wait for a key that the unit has reserved, which lets a borrower finish.
const RETURN_WAIT_US: u64 = 50_000;
/// A unit that is blocked for this long at a key below one that it holds assumes a cycle of three or more units.
const CYCLE_US: u64 = 500_000;
/// A unit waits for up to this many request timeouts, unless it needs only one key and that key does not change hands.
pub(crate) const TIMEOUTS_MAX: u64 = 5;
/// After this many failed confirmations a unit takes its keys firmly, so that running units cannot starve it.
const ATTEMPTS_MAX: u32 = 3;

enum Phase {
    Ready,
    /// The unit holds nothing, and waits for its lowest key.
    Opening,
    /// The unit waits for the declared key with this index.
    Reserving(usize),
    /// The unit only reserves the declared key with this index, for a unit that will [inherit](LockSet::inherit) it.
    Booking(usize),
    /// The unit asks at once for all declared keys from this index on.
    Confirming(usize),
    /// The unit releases its declared keys from this index on, because it has not got them all.
    Retreating(usize),
    /// The unit waits for a computed key.
    Reaching(Key),
    /// The unit reports at its own keys which unit blocks it at this computed key.
    Reporting(Key),
}

/// The locks of one unit. Its driver sends the [`requests`](Self::requests), passes each reply to
/// [`record`](Self::record) and calls [`advance`](Self::advance), until the unit [is ready](Self::is_ready).
pub(crate) struct LockSet {
    unit: u64,
    timeout_us: u64,
    bug: InjectedBug,
    declared: Vec<Key>,
    /// The node that has granted each lock.
    held: BTreeMap<Key, NodeId>,
    visited: BTreeSet<Key>,
    phase: Phase,
    attempts: u32,
    started_us: u64,
    /// The unit that has refused a request of this round; 0 if no running unit had the key.
    refused_by: Option<u64>,
    /// The value of `refused_by` in the last round, and the time since which it has been the same.
    blocker: (u64, u64),
}

impl LockSet {
    pub fn new(unit: u64, timeout_us: u64, bug: InjectedBug) -> Self {
        Self {
            unit,
            timeout_us,
            bug,
            declared: Vec::new(),
            held: BTreeMap::new(),
            visited: BTreeSet::new(),
            phase: Phase::Ready,
            attempts: 0,
            started_us: 0,
            refused_by: None,
            blocker: (0, 0),
        }
    }

    /// Starts to take distinct keys, and those that the unit has inherited.
    pub fn declare(&mut self, mut keys: Vec<Key>, now_us: u64) {
        keys.extend(self.held.keys().cloned());
        keys.sort_unstable();
        keys.dedup();
        if self.bug == InjectedBug::TurnsUnordered && self.unit.is_multiple_of(2) {
            keys.reverse();
        }
        keys.truncate(LOCKS_MAX);
        let (phase, since_us) = match (keys.is_empty(), self.held.is_empty()) {
            (true, _) => (Phase::Ready, now_us),
            (false, true) => (Phase::Opening, now_us),
            // If a command is running on a reserved key, the unit queues again, and must stay ahead of those that it has kept out.
            (false, false) => (Phase::Confirming(0), self.started_us),
        };
        self.declared = keys;
        self.start(phase, since_us);
    }

    /// Starts to reserve sorted, distinct keys, under which this unit will run no command.
    pub fn book(&mut self, keys: Vec<Key>, now_us: u64) {
        self.start(if keys.is_empty() { Phase::Ready } else { Phase::Booking(0) }, now_us);
        self.declared = keys;
    }

    /// Takes over the ID, the waiting time and the reservations of `booked`. The caller declares its own keys next.
    pub fn inherit(&mut self, booked: &mut Self) {
        (self.unit, self.started_us, self.held) = (booked.unit, booked.started_us, std::mem::take(&mut booked.held));
    }

    /// Starts to take a key for which [`Self::action_for`] has no action.
    pub fn reach(&mut self, key: Key, now_us: u64) {
        if self.held.is_empty() { self.declare(vec![key], now_us) } else { self.start(Phase::Reaching(key), now_us) }
    }

    /// Returns the request that queues the unit for a key. The caller records a key that has accepted it as granted.
    pub fn proposal(&self) -> Action {
        Action::Propose { unit: self.unit }
    }

    /// Returns the request that locks a key without a wait, so that the order of the keys does not matter.
    pub fn lock_if_free(&self) -> Action {
        Action::Lock { unit: self.unit, claim: Claim::Firm, waited_us: 0, wait_us: 0 }
    }

    /// Makes the unit use `keys` without their locks.
    pub fn visit(&mut self, keys: &[Key]) {
        self.visited.extend(keys.iter().cloned());
    }

    fn start(&mut self, phase: Phase, now_us: u64) {
        (self.phase, self.started_us, self.refused_by, self.blocker) = (phase, now_us, None, (0, now_us));
    }

    pub fn is_ready(&self) -> bool {
        matches!(self.phase, Phase::Ready)
    }

    /// Returns the action that runs a command on `key`, or `None` if the unit must first [reach](Self::reach) the key.
    pub fn action_for(&self, key: &Key) -> Option<Action> {
        match self.held.get(key) {
            Some(node) => Some(Action::Run(LockId { unit: self.unit, node: *node })),
            None if self.visited.contains(key) => Some(Action::Visit { wait_us: 0 }),
            None => (self.held.len() >= LOCKS_MAX).then_some(Action::Visit { wait_us: REPORT_AFTER_US }),
        }
    }

    /// Returns true if the unit may release the keys that `is_finished` selects, and keep its others. The lowest key goes last,
    /// because the next unit waits there, and should then find the others free.
    pub fn may_release(&self, is_finished: impl Fn(&Key) -> bool) -> bool {
        !self.held.keys().next().is_some_and(&is_finished) || self.held.keys().all(is_finished)
    }

    /// Makes the unit visit `key` from now on. Returns the lock that it had.
    pub fn forfeit(&mut self, key: &Key) -> Option<LockId> {
        let node = self.held.remove(key)?;
        self.visited.insert(key.clone());
        Some(LockId { unit: self.unit, node })
    }

    /// Returns one request for each key that the unit holds.
    pub fn for_locks(&self, action: impl Fn(LockId) -> Action) -> Vec<(Key, Action)> {
        self.held.iter().map(|(key, node)| (key.clone(), action(LockId { unit: self.unit, node: *node }))).collect()
    }

    /// Returns the requests of the next round, which may be sent at once.
    pub fn requests(&self, now_us: u64) -> Vec<(Key, Action)> {
        let (unit, waited_us) = (self.unit, now_us.saturating_sub(self.started_us));
        let lock = |key: &Key, claim, wait_us| (key.clone(), Action::Lock { unit, claim, waited_us, wait_us });
        match &self.phase {
            Phase::Ready => Vec::new(),
            Phase::Opening => vec![lock(&self.declared[0], Claim::Firm, REPORT_AFTER_US)],
            Phase::Booking(at) => vec![lock(&self.declared[*at], Claim::Reserved, REPORT_AFTER_US)],
            Phase::Reserving(at) => {
                let claim = if self.reserves() { Claim::Reserved } else { Claim::Firm };
                vec![lock(&self.declared[*at], claim, REPORT_AFTER_US)]
            }
            Phase::Confirming(from) => {
                let wait_us = |key| if self.held.contains_key(key) { RETURN_WAIT_US } else { BRIEF_WAIT_US };
                self.declared[*from..].iter().map(|key| lock(key, Claim::Firm, wait_us(key))).collect()
            }
            Phase::Retreating(from) => {
                let kept = &self.declared[..*from];
                self.for_locks(Action::End).into_iter().filter(|(key, _)| !kept.contains(key)).collect()
            }
            // Early replies name the blocker, so that a cycle is found soon.
            Phase::Reaching(key) => vec![lock(key, Claim::Running, waited_us.max(BRIEF_WAIT_US))],
            Phase::Reporting(_) => self.for_locks(|lock_id| Action::Blocked { lock_id, by: self.blocker.0 }),
        }
    }

    fn reserves(&self) -> bool {
        self.declared.len() > 1 && self.attempts < ATTEMPTS_MAX
    }

    /// Records the reply of `node` to a request of the current round.
    pub fn record(&mut self, key: Key, reply: &Reply, node: NodeId) {
        match (&self.phase, reply) {
            (Phase::Reporting(_), _) => {}
            (Phase::Retreating(_), _) => _ = self.held.remove(&key),
            (_, Reply::Bool(true)) => _ = self.held.insert(key, node),
            (_, Reply::Integer(holder)) => {
                // A lock that an earlier first owner has granted lasts until the unit releases it there.
                if self.held.get(&key) == Some(&node) {
                    self.held.remove(&key);
                }
                self.refused_by = Some(*holder as u64);
            }
            _ => _ = self.visited.insert(key),
        }
    }

    /// Records that a request of the current round has failed, and returns the `error` that ends the unit. A failed release is
    /// harmless, because its lock expires. For example, an owner may stop while the unit has only reserved a key there.
    pub fn record_failure(&mut self, key: &Key, error: RequestError) -> Result<(), RequestError> {
        if !matches!(self.phase, Phase::Retreating(_)) {
            return Err(error);
        }
        self.held.remove(key);
        Ok(())
    }

    /// Ends a round. Fails if the unit has waited for too long.
    pub fn advance(&mut self, now_us: u64) -> Result<(), RequestError> {
        let refused_by = self.refused_by.take();
        let new_blocker = refused_by.filter(|holder| *holder == 0 || *holder != self.blocker.0);
        self.blocker = new_blocker.map_or(self.blocker, |holder| (holder, now_us));
        let blocked_us = now_us.saturating_sub(self.blocker.1);
        self.phase = match (std::mem::replace(&mut self.phase, Phase::Ready), refused_by) {
            // Usually only the first key is contended, so the first attempt does not wait for the others.
            (Phase::Opening, None) if self.declared.len() > 1 => Phase::Confirming(1),
            (Phase::Reserving(at), None) if at + 1 < self.declared.len() => Phase::Reserving(at + 1),
            (Phase::Booking(at), None) if at + 1 < self.declared.len() => Phase::Booking(at + 1),
            (Phase::Reserving(_), None) if self.reserves() => Phase::Confirming(0),
            (Phase::Confirming(_), Some(_)) => {
                self.attempts += 1;
                Phase::Retreating(1)
            }
            // The new first owner waits for the key that this unit still holds at its predecessor.
            (Phase::Reserving(0), Some(_)) if !self.held.is_empty() => Phase::Retreating(0),
            (Phase::Retreating(_), _) => Phase::Reserving(0),
            (Phase::Reporting(key), _) => Phase::Reaching(key),
            (Phase::Reaching(key), Some(_)) if self.bug != InjectedBug::CyclesKept => {
                self.break_cycles(key, new_blocker, blocked_us)
            }
            (_, None) => Phase::Ready,
            (phase, Some(_)) => phase,
        };
        let is_late = self.declared.len() == 1 && self.held.is_empty() && blocked_us >= self.timeout_us
            || now_us.saturating_sub(self.started_us) >= self.timeout_us.saturating_mul(TIMEOUTS_MAX);
        let may_give_up = refused_by.is_some() || matches!(self.phase, Phase::Booking(_));
        if is_late && may_give_up && !self.is_ready() { Err(waited_too_long()) } else { Ok(()) }
    }

    /// Returns the next phase of a running unit that has not got `key`. Of two units that wait for each other, only the one
    /// with the lower ID reports, so only the other one visits. Every longer cycle contains a wait that is out of order.
    fn break_cycles(&mut self, key: Key, new_blocker: Option<u64>, blocked_us: u64) -> Phase {
        let is_out_of_order = self.held.last_key_value().is_some_and(|(last, _)| key < *last);
        if is_out_of_order && blocked_us >= CYCLE_US.min(self.timeout_us / 4) {
            self.visited.insert(key);
            return Phase::Ready;
        }
        if new_blocker.is_some_and(|holder| self.unit < holder) { Phase::Reporting(key) } else { Phase::Reaching(key) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT_US: u64 = 2_000_000;

    fn declaring(keys: &'static str) -> LockSet {
        let mut lock_set = LockSet::new(100, TIMEOUT_US, InjectedBug::None);
        lock_set.declare(keys.split(' ').map(Key::new).collect(), 0);
        lock_set
    }

    /// Runs a round in which `holder` has the key `busy`, and returns the keys of its requests.
    fn round(lock_set: &mut LockSet, (busy, holder): (&str, i64), now_us: u64) -> Result<String, RequestError> {
        let mut asked = String::new();
        for (key, _) in lock_set.requests(now_us) {
            asked += &String::from_utf8_lossy(&key.bytes);
            let reply = if key.bytes == busy { Reply::Integer(holder) } else { Reply::Bool(true) };
            lock_set.record(key, &reply, NodeId(1));
        }
        lock_set.advance(now_us).map(|()| asked)
    }

    #[test]
    fn a_unit_releases_later_keys_before_it_waits_for_an_earlier_one() {
        let mut lock_set = declaring("c a b");
        let rounds = ["b", "b", "b", "b", "b", "", "", ""].map(|busy| round(&mut lock_set, (busy, 1), 0).unwrap());
        assert_eq!(rounds, ["a", "bc", "c", "a", "b", "b", "c", "abc"]);
        assert!(lock_set.is_ready());
    }

    #[test]
    fn a_unit_releases_its_lowest_key_if_another_owner_refuses_it() {
        let (mut lock_set, key) = (declaring("a b"), Key::new("a"));
        assert_eq!(["", "b", ""].map(|busy| round(&mut lock_set, (busy, 1), 0).unwrap()), ["a", "b", ""]);
        lock_set.record(key.clone(), &Reply::Integer(0), NodeId(2));
        lock_set.advance(0).unwrap();
        assert_eq!(lock_set.requests(0), [(key, Action::End(LockId { unit: 100, node: NodeId(1) }))]);
        assert_eq!([(); 4].map(|()| round(&mut lock_set, ("", 0), 0).unwrap()), ["a", "a", "b", "ab"]);
        assert!(lock_set.is_ready());
    }

    #[test]
    fn a_failed_release_does_not_end_a_unit() {
        let (mut lock_set, key) = (declaring("a b c"), Key::new("c"));
        assert!(lock_set.record_failure(&key, waited_too_long()).is_err());
        assert_eq!(["", "b"].map(|busy| round(&mut lock_set, (busy, 1), 0).unwrap()), ["a", "bc"]);
        assert_eq!(lock_set.record_failure(&key, waited_too_long()), Ok(()));
        assert_eq!(lock_set.action_for(&key), None);
    }

    #[test]
    fn a_unit_asks_for_all_keys_at_once_if_it_has_inherited_reservations() {
        let mut booked = LockSet::new(7, TIMEOUT_US, InjectedBug::None);
        booked.book(vec![Key::new("b"), Key::new("c")], 0);
        assert_eq!(["b", "", ""].map(|busy| round(&mut booked, (busy, 1), 0).unwrap()), ["b", "b", "c"]);
        let mut lock_set = LockSet::new(100, TIMEOUT_US, InjectedBug::None);
        lock_set.inherit(&mut booked);
        lock_set.declare(vec![Key::new("a"), Key::new("b")], 900);
        assert!(matches!(lock_set.requests(900)[1].1, Action::Lock { waited_us: 900, .. }));
        assert_eq!(round(&mut lock_set, ("", 0), 0).unwrap(), "abc");
        assert_eq!(lock_set.action_for(&Key::new("a")), Some(Action::Run(LockId { unit: 7, node: NodeId(1) })));
        assert!(lock_set.is_ready() && booked.for_locks(Action::End).is_empty());
    }

    #[test]
    fn a_booking_ends_in_time_even_if_no_key_is_refused() {
        let mut booked = LockSet::new(7, TIMEOUT_US, InjectedBug::None);
        booked.book(vec![Key::new("a"), Key::new("b")], 0);
        assert!(round(&mut booked, ("", 0), TIMEOUTS_MAX * TIMEOUT_US).is_err());
    }

    #[test]
    fn a_unit_releases_its_lowest_key_last() {
        let mut lock_set = declaring("a b");
        while !lock_set.is_ready() {
            round(&mut lock_set, ("", 0), 0).unwrap();
        }
        let may_release = |lock_set: &LockSet, name: &str| lock_set.may_release(|key| key.bytes == name);
        assert_eq!([may_release(&lock_set, "a"), may_release(&lock_set, "b")], [false, true]);
        lock_set.forfeit(&Key::new("b"));
        assert!(may_release(&lock_set, "a"));
    }

    #[test]
    fn a_unit_waits_beyond_its_timeout_only_while_the_key_changes_hands() {
        for (step, timeouts) in [(0, 1), (1, TIMEOUTS_MAX)] {
            let mut lock_set = declaring("a");
            let failed =
                (0..10).find(|at| round(&mut lock_set, ("a", 1 + step * *at as i64), at * TIMEOUT_US).is_err());
            assert_eq!(failed, Some(timeouts));
        }
    }

    #[test]
    fn only_a_computed_key_that_is_out_of_order_is_visited() {
        for (key, action) in [("a", Some(Action::Visit { wait_us: 0 })), ("c", None)] {
            let mut lock_set = declaring("b");
            round(&mut lock_set, ("", 0), 0).unwrap();
            lock_set.reach(Key::new(key), 0);
            for now_us in [0, CYCLE_US] {
                assert_eq!(round(&mut lock_set, (key, 1), now_us).unwrap(), key);
            }
            assert_eq!(lock_set.action_for(&Key::new(key)), action);
        }
    }
}
