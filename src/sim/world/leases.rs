//! Lets clients act like the Rust client: the first attempt of a write has a lease, after which the client leaves a silent node.

use super::World;
use super::events::Event;
use crate::data::op::Op;
use crate::data::rerun::Rerun;
use crate::node::event::Event as Input;
use crate::wire::transit::ClientLease;

/// The longest round trip between a client and a node.
const ROUND_TRIP_US: u64 = 1_000;
/// The share of the suitable writes that get a lease, in parts per million. In a timed plan, all do.
const LEASED_PPM: u32 = 200_000;

impl World {
    /// May give a lease to the attempt with this ticket, which a client is sending to `node`.
    pub(super) fn grant_lease(&mut self, node: usize, ticket: u64) {
        let call = &self.history.calls[(ticket >> 8) as usize];
        let is_suitable = call.tries == 1
            && !call.sole
            && !call.op().is_read()
            && *call.op() != Op::Delete
            && call.request.rerun() != Rerun::Irreversible
            && !self.levels.is_serial(ticket);
        if is_suitable && (self.plan.is_timed() || self.load.chance(LEASED_PPM)) {
            let lease = ClientLease::new(ROUND_TRIP_US, 0);
            let until_us = self.now_us + lease.lease_us();
            self.trace.line(|| format!("{:>10} call {} has a lease until {until_us}", self.now_us, ticket >> 8));
            self.leases.insert(ticket, until_us);
            self.after(lease.wait_us(), Event::LeaseOver { node, ticket });
        }
    }

    /// Gives a lane the leases of the requests in the batch that it has begun.
    pub(super) fn pass_leases(&mut self, at: usize, lane: usize, inputs: &[Input]) {
        let node = &mut self.nodes[at];
        for input in inputs {
            if let Input::Request(call) = input
                && let Some(until_us) = self.leases.get(&call.ticket)
            {
                node.lanes[lane].core.shard.extend_lease(call.ticket, until_us + node.mono_offset_us);
            }
        }
    }

    /// A node that still sends packets gets the whole timeout.
    pub(super) fn leave_if_silent(&mut self, node: usize, ticket: u64) {
        if !self.nodes[node].is_running() || self.nodes[node].paused_until > self.now_us {
            self.give_up(ticket);
        }
    }

    /// Returns the end of the lease of a call's first attempt.
    pub(crate) fn lease_end_us(&self, call: usize) -> Option<u64> {
        self.leases.get(&(((call as u64) << 8) | 1)).copied()
    }
}
