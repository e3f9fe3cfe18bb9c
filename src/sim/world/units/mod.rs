//! Simulated transactions and scripts (*units*), driven as the Redis frontend drives them: lock the key, send commands
//! one by one without retries, stop at a failure, and unlock the key.
//!
//! Each step is a call in the history, with its plain operation, so the checkers of the data types also verify the
//! effects of units. In runs with faults, a client sometimes pauses beyond its lease or never releases its key.

pub(crate) mod turns;

use std::collections::BTreeMap;

use super::World;
use crate::data::consistency::Consistency;
use crate::data::decimal::Decimal;
use crate::data::op::{Condition, Key, Op, Reply, Request, SetExpiry};
use crate::node::coordinator::LEASE_US;
use crate::sim::history::{Call, End};
use crate::sim::load;
use crate::sim::plan::{NetworkConditions, TURN_KINDS};
use crate::wire::unit::{Action, Envelope, Hold};

/// The first letter of the keys of counters that scripts increment with `GET` and `SET`.
pub(crate) const COUNTER: u8 = b'q';
/// The first letter of the keys of rate limiters that transactions increment with `SET NX PX` and `INCR`.
pub(crate) const LIMITER: u8 = b'n';
const TIMEOUT_US: u64 = 2_000_000;
const WINDOW_MS: u64 = 60;
/// The rate, in parts per million, at which a client stalls or vanishes between two steps of a transaction or script.
const STALL_PPM: u32 = 5_000;

/// One transaction or script. `begin` (the call that locks the key) and `commands` are indices into the history.
pub(crate) struct Unit {
    pub key: Key,
    pub begin: usize,
    pub commands: Vec<usize>,
    planned: usize,
    consistency: Consistency,
}

#[derive(Default)]
pub(crate) struct Units {
    pub all: Vec<Unit>,
    pub multi_key: Vec<turns::MultiKeyUnit>,
    /// The transaction or script that each client is running, as an index into `all` or `multi_key`.
    open: BTreeMap<usize, usize>,
    /// Maps the history index of a call to its action and its consistency. A read under `WATCH` has no action.
    actions: BTreeMap<usize, (Option<Action>, Consistency)>,
}

impl Units {
    pub(super) fn has_open(&self) -> bool {
        !self.open.is_empty()
    }

    /// Returns the operation to send for `call`: `op`, wrapped with its step if the call is in a transaction or script.
    pub(super) fn enclose(&self, call: usize, op: Op) -> Op {
        match self.actions.get(&call) {
            Some((Some(action), _)) => Envelope { action: action.clone(), op }.into_op(),
            _ => op,
        }
    }

    /// If `call` is in a transaction or script, gives its request the options of a Redis client and returns true.
    pub(super) fn adapt(&self, call: usize, request: &mut Request) -> bool {
        let Some((_, consistency)) = self.actions.get(&call) else { return false };
        request.consistency = *consistency;
        (request.timeout_us, request.remember, request.alike, request.mixes) = (TIMEOUT_US, false, false, false);
        true
    }

    /// Returns true for a command that must wait while another unit holds its key.
    pub fn is_command(&self, call: usize) -> bool {
        matches!(self.actions.get(&call), None | Some((None | Some(Action::Run(_)), _)))
    }
}

impl World {
    /// Returns true if the run has no faults, no unreliable network and no layout changes, so that all nodes always
    /// agree on a key's first reachable owner.
    pub(crate) fn is_healthy(&self) -> bool {
        let fair = NetworkConditions { delay_max_us: self.plan.weather.delay_max_us, ..NetworkConditions::FAIR };
        self.plan.faults.is_empty() && self.plan.weather == fair && self.moves.is_none()
    }

    /// Returns a client's next call in a run with transactions and scripts: a step of one, or a plain command. Returns
    /// `None` in other runs, and once the workload is over.
    pub(super) fn draw_among_units(&mut self, client: usize) -> Option<(Key, Op)> {
        if self.plan.kinds == TURN_KINDS {
            return self.draw_among_turns(client);
        }
        let kinds = self.kinds_of(client);
        if !kinds.contains(&COUNTER) {
            return None;
        }
        if let Some(step) = self.continue_unit(client) {
            return Some(step);
        }
        if self.healed || self.now_us >= self.plan.hurt_us {
            return None;
        }
        let kind = *self.load.pick(&kinds);
        let key = Key::new(format!("{}{}", kind as char, self.load.skewed(self.plan.keys)));
        let is_scripted = [COUNTER, LIMITER].contains(&kind);
        if self.load.chance(300_000) {
            let op = if is_scripted { Op::Get } else { self.draw_command(client, kind) };
            return Some((key, op));
        }
        let (planned, consistency) = match is_scripted {
            true => (2, Consistency::default()),
            false => (
                self.load.between(1, 4) as usize,
                load::consistency(&mut self.load, self.plan.replicas, self.plan.zones),
            ),
        };
        let (begin, unit) = (self.history.calls.len(), self.units.all.len());
        self.units.all.push(Unit { key: key.clone(), begin, commands: Vec::new(), planned, consistency });
        self.units.open.insert(client, unit);
        self.units.actions.insert(begin, (Some(Action::Begin { unit: unit as u64 }), consistency));
        Some((key, Op::Exists))
    }

    /// Returns the next step of the client's transaction or script, or `None` if it has none or abandons it.
    fn continue_unit(&mut self, client: usize) -> Option<(Key, Op)> {
        let index = self.units.open.remove(&client)?;
        let (unit, number) = (&self.units.all[index], self.history.calls.len());
        let hold = Hold { unit: index as u64, node: self.history.calls[unit.begin].receipt.as_ref()?.coordinator? };
        let last = unit.commands.last().map(|last| self.history.calls[*last].clone());
        let (key, consistency, is_done) = (unit.key.clone(), unit.consistency, unit.commands.len() == unit.planned);
        if !self.is_healthy() && self.load.chance(STALL_PPM) {
            self.count("sim_units_abandoned", 1);
            return None;
        }
        if is_done || last.as_ref().is_some_and(ends_unit) {
            self.count(if is_done { "sim_units_completed" } else { "sim_units_interrupted" }, 1);
            self.units.actions.insert(number, (Some(Action::End(hold)), consistency));
            return Some((key, Op::Exists));
        }
        let set =
            |value: u64, expiry, condition| Op::Set { value: value.to_string().into(), expiry, condition, old: false };
        let op = match (key.bytes[0], last) {
            (COUNTER, None) => Op::Get,
            (COUNTER, Some(read)) => set(count_read(&read) + 1, SetExpiry::Never, Condition::Always),
            (LIMITER, None) => set(0, SetExpiry::At(self.true_ms() + WINDOW_MS), Condition::Absent),
            (LIMITER, Some(_)) => Op::Increment { by: Decimal::from_integer(1), integer: true },
            (kind, _) => self.draw_command(client, kind),
        };
        self.units.open.insert(client, index);
        self.units.all[index].commands.push(number);
        self.units.actions.insert(number, (Some(Action::Run(hold)), consistency));
        Some((key, op))
    }

    fn draw_command(&mut self, client: usize, kind: u8) -> Op {
        let (number, wall_ms) = (self.history.calls.len(), self.true_ms());
        load::draw(&mut self.load, &[kind], 1, number, wall_ms, &self.clients[client].read).1
    }

    /// Returns the pause in microseconds before the client's next call, if it is in a transaction or script.
    pub(super) fn pause_in_unit(&mut self, client: usize) -> Option<u64> {
        self.units.open.get(&client)?;
        let stalls = !self.is_healthy() && self.load.chance(STALL_PPM);
        Some(if stalls { self.load.between(LEASE_US / 2, 2 * LEASE_US) } else { self.load.below(100) })
    }
}

/// Returns true if the cluster could not run `call`, which ends its transaction or script. A data error does not.
fn ends_unit(call: &Call) -> bool {
    call.end == End::Unknown || call.end != End::Acked && call.refused.as_ref().is_none_or(|error| error.retryable())
}

/// Returns the number that a `GET` of a scripted counter returned.
pub(crate) fn count_read(call: &Call) -> u64 {
    let Some(Reply::Value(Some(text))) = &call.reply else { return 0 };
    String::from_utf8_lossy(text).parse().unwrap_or(0)
}
