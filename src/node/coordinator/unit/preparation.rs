//! Confirms a key (see `confirmation`) for a transaction or script (a *unit*) before the unit holds the key's lock.
//!
//! The units that wait for a busy key thus ask at the same time, and none holds the key for that round trip. A confirmation is
//! valid for a unit if its question was sent after the unit had arrived at any node.

use std::collections::{BTreeMap, VecDeque};

use crate::data::op::Key;
use crate::node::coordinator::confirm::confirmation::Confirmation;
use crate::node::coordinator::request::InFlightRequest;
use crate::node::coordinator::{Coordinator, RequestContext};
use crate::storage::StoreError;

/// A confirmation that no unit has taken is dropped after this time, or once this many later ones were started.
const KEPT_US: u64 = 2_000_000;
const KEPT_MAX: usize = 16_384;

/// The confirmations of the units that do not have their keys yet.
#[derive(Default)]
pub(in crate::node::coordinator) struct Prepared {
    by_unit: BTreeMap<(u64, Key), Confirmation>,
    by_age: VecDeque<(u64, (u64, Key))>,
}

impl Prepared {
    pub fn get_mut(&mut self, unit: u64, key: &Key) -> Option<&mut Confirmation> {
        self.by_unit.get_mut(&(unit, key.clone()))
    }

    fn insert(&mut self, name: (u64, Key), confirmation: Confirmation, now_us: u64) {
        while self.by_age.len() >= KEPT_MAX || self.by_age.front().is_some_and(|(at_us, _)| at_us + KEPT_US <= now_us) {
            self.by_age.pop_front().into_iter().for_each(|(_, name)| drop(self.by_unit.remove(&name)));
        }
        self.by_age.push_back((now_us, name.clone()));
        self.by_unit.insert(name, confirmation);
    }
}

impl Coordinator {
    /// Returns the confirmation of the request's key for `unit`. Asks for one unless an earlier one can still serve.
    pub(super) fn take_prepared(
        &mut self,
        cx: &mut RequestContext,
        running: &InFlightRequest,
        unit: u64,
    ) -> Result<Confirmation, StoreError> {
        match self.prepared.by_unit.remove(&(unit, running.request.key.clone())) {
            Some(earlier) if !earlier.ends_soon(cx.now.mono_us) => Ok(earlier),
            _ => self.ask_contexts(cx, running, Some(unit)),
        }
    }

    pub(super) fn prepare(
        &mut self,
        cx: &mut RequestContext,
        running: &InFlightRequest,
        unit: u64,
    ) -> Result<(), StoreError> {
        let confirmation = self.take_prepared(cx, running, unit)?;
        self.prepared.insert((unit, running.request.key.clone()), confirmation, cx.now.mono_us);
        Ok(())
    }
}
