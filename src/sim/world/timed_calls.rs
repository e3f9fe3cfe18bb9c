//! The native writes of a timed plan. They begin with the outage, and try their key's owners in order.

use super::events::Event;
use super::{Client, World};
use crate::data::id::OpId;
use crate::data::op::{Condition, Key, Op, Request, SetExpiry};
use crate::sim::check::latency::{self, Class, Sample};
use crate::sim::history::Call;

/// The first write begins this long before the outage, so that it may be in flight.
const LEAD_US: u64 = 1_500;
/// The times of the writes, counted from the first.
const OFFSETS_US: [u64; 5] = [0, 700, 2_000, 30_000, 130_000];

impl World {
    pub(super) fn schedule_timed_calls(&mut self) {
        let Some(outage) = self.plan.outage() else { return };
        let tag = self.tag_owned_by(outage.node);
        for offset_us in OFFSETS_US {
            self.after(outage.from_us.saturating_sub(LEAD_US) + offset_us, Event::TimedCall { tag });
        }
    }

    /// Returns a hash tag among whose owners `node` comes as early as possible.
    pub(crate) fn tag_owned_by(&self, node: usize) -> u64 {
        let place = |tag: &u64| {
            let mut owners = self.base.owners(self.base.partition_of(tag.to_string().as_bytes()));
            owners.position(|owner| owner == self.nodes[node].id).unwrap_or(usize::MAX)
        };
        (0..100).min_by_key(place).unwrap_or(0)
    }

    pub(super) fn begin_timed_call(&mut self, tag: u64) {
        if !self.takes_load() {
            return;
        }
        let (number, client) = (self.history.calls.len(), self.clients.len());
        let value = format!("v{number}").into();
        let op = Op::Set { value, expiry: SetExpiry::Never, condition: Condition::Always, old: false };
        let mut random = [0; 10];
        random[..8].copy_from_slice(&self.load.draw().to_be_bytes());
        let (key, op_id) = (Key::new(format!("r{{{tag}}}{number}")), Some(OpId::new(self.true_ms(), random)));
        let request = Request { op_id, remember: true, ..Request::new(key, op) };
        self.history.calls.push(Call::new(client, request, self.now_us));
        self.clients.push(Client { call: Some(number), ..Client::default() });
        self.send_try(number);
    }

    /// Returns the node to which a call goes after this many attempts.
    pub(super) fn owner_to_try(&self, call: &Call, attempts: u32) -> usize {
        let owner = self.base.owners(self.partition_of(&call.request.key)).cycle().nth(attempts as usize);
        owner.and_then(|owner| self.number_of(owner)).expect("every partition has an owner")
    }

    pub(super) fn check_timed_call(&mut self, number: usize) {
        let call = &self.history.calls[number];
        let key = call.request.key.clone();
        let command = format!("SET {} (call {number}, {} attempts)", String::from_utf8_lossy(&key.bytes), call.tries);
        let result = match &call.receipt {
            Some(receipt) => Ok(receipt.coordinator.map(|node| self.base.name_of(node).to_string())),
            None => Err(call.refused.as_ref().map_or_else(|| "no reply".to_string(), ToString::to_string)),
        };
        let (node, begun_us, ended_us) = (self.owner_to_try(call, 0), call.begun_us, self.now_us);
        latency::check(self, &Sample { class: Class::Native, command, key, node, begun_us, ended_us, result });
    }
}
