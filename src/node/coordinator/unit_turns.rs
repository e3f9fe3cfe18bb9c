//! Decides how a transaction or script (a *unit*) takes the turns of its keys. The Redis frontend and the simulator send
//! the requests.
//!
//! A unit waits for its declared keys only in ascending order, so those waits form no cycle. It only *reserves* a key
//! while it waits for the next, and a running unit can borrow a reserved key. A key that a script computes may be out of
//! order, and nothing can be rolled back, so one unit of a cycle *visits* the key: it uses the key without its turn.

use std::collections::{BTreeMap, BTreeSet};

use super::unit_lock::{REPORT_AFTER_US, waited_too_long};
use crate::data::id::NodeId;
use crate::data::op::{Key, Reply, RequestError};
use crate::node::injected_bugs::InjectedBug;
use crate::wire::unit::{Action, Claim, Hold, Place};

/// The most keys whose turns one unit takes. Each needs four renewals per second.
const HOLDS_MAX: usize = 1_024;
/// The wait for a key that is asked for out of order, which lets a command in flight finish.
const BRIEF_WAIT_US: u64 = 2_000;
/// The wait for a key that the unit has reserved, which lets a borrower finish.
const RETURN_WAIT_US: u64 = 50_000;
/// A unit that is blocked for this long at a key below one that it holds assumes a cycle of three or more units.
const CYCLE_US: u64 = 500_000;
/// A unit waits for up to this many request timeouts, unless it needs only one key and that key does not change hands.
const TIMEOUTS_MAX: u64 = 5;
/// After this many failed confirmations a unit takes its keys firmly, so that running units cannot starve it.
const ATTEMPTS_MAX: u32 = 3;

enum Phase {
    Ready,
    /// The unit takes one key with the request of cluster version 6.
    Beginning(Key),
    /// The unit waits for the declared key with this index.
    Reserving(usize),
    /// The unit asks for all declared keys at once.
    Confirming,
    /// The confirmation has failed, so the unit releases all keys but the first.
    Retreating,
    /// The unit waits for a computed key.
    Reaching(Key),
    /// The unit reports at its own keys which unit blocks it at this computed key.
    Reporting(Key),
}

/// The turns of one unit. Its driver sends the [`requests`](Self::requests), passes each reply to
/// [`record`](Self::record) and calls [`advance`](Self::advance), until the unit [is ready](Self::is_ready).
pub(crate) struct Turns {
    unit: u64,
    timeout_us: u64,
    bug: InjectedBug,
    declared: Vec<Key>,
    /// The node that has granted each turn.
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

impl Turns {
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

    /// Starts to take the only key that a unit can hold before cluster version 7.
    pub fn begin(&mut self, key: Key) {
        self.phase = Phase::Beginning(key);
    }

    /// Starts to take distinct keys, while the unit holds none.
    pub fn declare(&mut self, mut keys: Vec<Key>, now_us: u64) {
        keys.sort_unstable();
        if self.bug == InjectedBug::TurnsUnordered && self.unit.is_multiple_of(2) {
            keys.reverse();
        }
        keys.truncate(HOLDS_MAX);
        let phase = if keys.is_empty() { Phase::Ready } else { Phase::Reserving(0) };
        self.declared = keys;
        self.start(phase, now_us);
    }

    /// Starts to take a key for which [`Self::action_for`] has no action.
    pub fn reach(&mut self, key: Key, now_us: u64) {
        if self.held.is_empty() { self.declare(vec![key], now_us) } else { self.start(Phase::Reaching(key), now_us) }
    }

    /// Returns the requests that have the owner confirm the declared keys.
    pub fn preparations(&self) -> Vec<(Key, Action)> {
        self.declared.iter().map(|key| (key.clone(), Action::Prepare { unit: self.unit })).collect()
    }

    /// Makes the unit act as if it had all declared keys at `node`, and returns the requests that take them, in order. `place`
    /// gives the place of the request with an index.
    pub fn assume(&mut self, node: NodeId, mut place: impl FnMut(usize) -> Place, now_us: u64) -> Vec<(Key, Action)> {
        let (hold, waited_us) = (Hold { unit: self.unit, node }, now_us.saturating_sub(self.started_us));
        (self.held, self.phase) = (self.declared.iter().map(|key| (key.clone(), node)).collect(), Phase::Ready);
        let take = |(at, key): (usize, &Key)| (key.clone(), Action::Take { hold, place: place(at), waited_us });
        self.declared.iter().enumerate().map(take).collect()
    }

    /// Undoes [`Self::assume`]. `holder` is set if the first key was refused. Fails if the unit has waited for too long.
    pub fn withdraw(&mut self, holder: Option<u64>, now_us: u64) -> Result<(), RequestError> {
        (self.held, self.phase, self.refused_by) = (BTreeMap::new(), Phase::Reserving(0), holder);
        if holder.is_some() { self.advance(now_us) } else { Ok(()) }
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
            Some(node) => Some(Action::Run(Hold { unit: self.unit, node: *node })),
            None if self.visited.contains(key) => Some(Action::Visit { wait_us: 0 }),
            None => (self.held.len() >= HOLDS_MAX).then_some(Action::Visit { wait_us: REPORT_AFTER_US }),
        }
    }

    /// Makes the unit visit `key` from now on. Returns the hold that it had.
    pub fn forfeit(&mut self, key: &Key) -> Option<Hold> {
        let node = self.held.remove(key)?;
        self.visited.insert(key.clone());
        Some(Hold { unit: self.unit, node })
    }

    /// Returns one request for each key that the unit holds.
    pub fn for_holds(&self, action: impl Fn(Hold) -> Action) -> Vec<(Key, Action)> {
        self.held.iter().map(|(key, node)| (key.clone(), action(Hold { unit: self.unit, node: *node }))).collect()
    }

    /// Returns the requests of the next round, which may be sent at once.
    pub fn requests(&self, now_us: u64) -> Vec<(Key, Action)> {
        let (unit, waited_us) = (self.unit, now_us.saturating_sub(self.started_us));
        let lock = |key: &Key, claim, wait_us| (key.clone(), Action::Lock { unit, claim, waited_us, wait_us });
        match &self.phase {
            Phase::Ready => Vec::new(),
            Phase::Beginning(key) => vec![(key.clone(), Action::Begin { unit })],
            Phase::Reserving(at) => {
                let claim = if self.reserves() { Claim::Reserved } else { Claim::Firm };
                vec![lock(&self.declared[*at], claim, REPORT_AFTER_US)]
            }
            Phase::Confirming => {
                let wait_us = |key| if self.held.contains_key(key) { RETURN_WAIT_US } else { BRIEF_WAIT_US };
                self.declared.iter().map(|key| lock(key, Claim::Firm, wait_us(key))).collect()
            }
            Phase::Retreating => {
                self.for_holds(Action::End).into_iter().filter(|(key, _)| *key != self.declared[0]).collect()
            }
            // Early replies name the blocker, so that a cycle is found soon.
            Phase::Reaching(key) => vec![lock(key, Claim::Running, waited_us.max(BRIEF_WAIT_US))],
            Phase::Reporting(_) => self.for_holds(|hold| Action::Blocked { hold, by: self.blocker.0 }),
        }
    }

    fn reserves(&self) -> bool {
        self.declared.len() > 1 && self.attempts < ATTEMPTS_MAX
    }

    /// Records the reply of `node` to a request of the current round.
    pub fn record(&mut self, key: Key, reply: &Reply, node: NodeId) {
        match (&self.phase, reply) {
            (Phase::Reporting(_), _) => {}
            (Phase::Retreating, _) => _ = self.held.remove(&key),
            (_, Reply::Bool(true)) => _ = self.held.insert(key, node),
            (_, Reply::Integer(holder)) => {
                self.held.remove(&key);
                self.refused_by = Some(*holder as u64);
            }
            _ => _ = self.visited.insert(key),
        }
    }

    /// Ends a round. Fails if the unit has waited for too long.
    pub fn advance(&mut self, now_us: u64) -> Result<(), RequestError> {
        let refused_by = self.refused_by.take();
        let new_blocker = refused_by.filter(|holder| *holder == 0 || *holder != self.blocker.0);
        self.blocker = new_blocker.map_or(self.blocker, |holder| (holder, now_us));
        let blocked_us = now_us.saturating_sub(self.blocker.1);
        self.phase = match (std::mem::replace(&mut self.phase, Phase::Ready), refused_by) {
            // Usually only the first key is contended, so the first attempt does not wait for the others.
            (Phase::Reserving(at), None) if self.attempts > 0 && at + 1 < self.declared.len() => {
                Phase::Reserving(at + 1)
            }
            (Phase::Reserving(_), None) if self.reserves() => Phase::Confirming,
            (Phase::Confirming, Some(_)) => {
                self.attempts += 1;
                Phase::Retreating
            }
            (Phase::Retreating, _) => Phase::Reserving(0),
            (Phase::Reporting(key), _) => Phase::Reaching(key),
            (Phase::Reaching(key), Some(_)) if self.bug != InjectedBug::CyclesKept => {
                self.break_cycles(key, new_blocker, blocked_us)
            }
            (_, None) => Phase::Ready,
            (phase, Some(_)) => phase,
        };
        let is_late = self.declared.len() == 1 && self.held.is_empty() && blocked_us >= self.timeout_us
            || now_us.saturating_sub(self.started_us) >= self.timeout_us.saturating_mul(TIMEOUTS_MAX);
        if is_late && refused_by.is_some() && !self.is_ready() { Err(waited_too_long()) } else { Ok(()) }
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

    fn declaring(keys: &'static str) -> Turns {
        let mut turns = Turns::new(100, TIMEOUT_US, InjectedBug::None);
        turns.declare(keys.split(' ').map(Key::new).collect(), 0);
        turns
    }

    /// Runs a round in which `holder` has the key `busy`, and returns the keys of its requests.
    fn round(turns: &mut Turns, (busy, holder): (&str, i64), now_us: u64) -> Result<String, RequestError> {
        let mut asked = String::new();
        for (key, _) in turns.requests(now_us) {
            asked += &String::from_utf8_lossy(&key.bytes);
            let reply = if key.bytes == busy { Reply::Integer(holder) } else { Reply::Bool(true) };
            turns.record(key, &reply, NodeId(1));
        }
        turns.advance(now_us).map(|()| asked)
    }

    #[test]
    fn a_unit_releases_later_keys_before_it_waits_for_an_earlier_one() {
        let mut turns = declaring("c a b");
        let rounds = ["b", "b", "b", "b", "b", "", "", ""].map(|busy| round(&mut turns, (busy, 1), 0).unwrap());
        assert_eq!(rounds, ["a", "abc", "c", "a", "b", "b", "c", "abc"]);
        assert!(turns.is_ready());
    }

    #[test]
    fn a_unit_waits_beyond_its_timeout_only_while_the_key_changes_hands() {
        for (step, timeouts) in [(0, 1), (1, TIMEOUTS_MAX)] {
            let mut turns = declaring("a");
            let failed = (0..10).find(|at| round(&mut turns, ("a", 1 + step * *at as i64), at * TIMEOUT_US).is_err());
            assert_eq!(failed, Some(timeouts));
        }
    }

    #[test]
    fn only_a_computed_key_that_is_out_of_order_is_visited() {
        for (key, action) in [("a", Some(Action::Visit { wait_us: 0 })), ("c", None)] {
            let mut turns = declaring("b");
            round(&mut turns, ("", 0), 0).unwrap();
            turns.reach(Key::new(key), 0);
            for now_us in [0, CYCLE_US] {
                assert_eq!(round(&mut turns, (key, 1), now_us).unwrap(), key);
            }
            assert_eq!(turns.action_for(&Key::new(key)), action);
        }
    }
}
