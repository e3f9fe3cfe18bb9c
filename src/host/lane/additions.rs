//! Finds the client requests that may add to a list, sorted set or stream, and wakes their keys' waiters.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::data::op::Request;
use crate::data::path::key_hash;
use crate::data::terms::{Terms, UnitAction};
use crate::data::unit::Action;
use crate::host::fast_hash::FastMap;
use crate::host::wakeups::{Wakeups, may_wake};

/// A serial unit that has not ended after this time can never commit.
const UNIT_US_MAX: u64 = 30_000_000;

/// The hashes of the keys to which a lane's requests may add elements.
#[derive(Default)]
pub(super) struct Additions {
    pub wakeups: Arc<Wakeups>,
    /// By the ticket of a request in flight.
    running: FastMap<u64, Vec<u64>>,
    /// By open serial unit, with the time of its first addition. Its writes become visible only at its commit.
    drafted: FastMap<u64, (u64, BTreeSet<u64>)>,
    /// The actions of the bundles that may add, by ticket. A bundle has further keys, which only a waiter makes worth hashing.
    bundles: FastMap<u64, Arc<Action>>,
    answered: Vec<u64>,
}

impl Additions {
    #[inline]
    pub fn start(&mut self, ticket: u64, request: &Request, terms: Option<&Terms>, now_us: u64) {
        // A value of another type ends a key's emptiness too, which matters only once the node has had a waiter.
        let (key, may_add_elements) = (&request.key, request.op.has_typed_operation() || !request.is_plain());
        let may_add = (may_add_elements || self.wakeups.is_used()) && may_wake(request);
        if may_add && request.bundle().is_some() {
            self.bundles.extend(request.action.clone().map(|action| (ticket, action)));
        }
        match terms.and_then(|terms| terms.step.as_ref()).map(|step| (step.unit, &step.action)) {
            None if may_add => drop(self.running.insert(ticket, vec![key_hash(key)])),
            Some((unit, UnitAction::Run)) if may_add => {
                self.drafted.retain(|_, (since_us, _)| now_us < *since_us + UNIT_US_MAX);
                self.drafted.entry(unit).or_insert((now_us, BTreeSet::new())).1.insert(key_hash(key));
            }
            Some((unit, UnitAction::Commit)) => {
                self.running.extend(self.drafted.remove(&unit).map(|(_, keys)| (ticket, keys.into_iter().collect())));
            }
            Some((unit, UnitAction::Abort)) => drop(self.drafted.remove(&unit)),
            _ => {}
        }
    }

    /// Records a response. An error counts too, because the write may have been applied.
    #[inline]
    pub fn finish(&mut self, ticket: u64) {
        if let Some(action) = self.bundles.remove(&ticket).filter(|_| self.wakeups.is_used())
            && let Action::Bundle(bundle) = &*action
        {
            self.answered.extend(bundle.work.keys().map(key_hash));
        }
        if !self.running.is_empty() {
            self.answered.extend(self.running.remove(&ticket).unwrap_or_default());
        }
    }

    /// Wakes the waiters for the responses of one batch.
    #[inline]
    pub fn flush(&mut self, now_us: u64) {
        if self.answered.is_empty() {
            return;
        }
        self.answered.dedup();
        self.wakeups.record_writes(&self.answered, now_us);
        self.answered.clear();
    }
}
