//! The places in which requests wait.
//!
//! Most requests wait in [`Requests`], under the ticket that their replies carry. Plain reads and plain `SET`s can wait with less
//! state, in a round (`confirm::light_read`) or in a queue (`write::light_write`). All three places implement [`Waiting`].
//!
//! `key_lock` keeps the writes to one key in sequence, and `serial_decision` holds a request until a serial write is decided.

pub(super) mod key_lock;
pub(super) mod serial_decision;

use std::collections::{BTreeMap, BTreeSet};

use super::Origin;
use super::forwarding::lease::{Extensions, Lease};
use super::lower_level::lower_level_due_us;
use super::request::{InFlightRequest, Stage};
use super::unit::lock::Part;
use crate::data::clock::Now;
use crate::data::id::NodeId;
use crate::data::op::{Key, Request, RequestError};
use crate::node::effects::Effects;
use crate::node::health::Health;
use crate::node::io::RequestTicket;
use crate::ring::view::View;
use crate::wire::message::Ticket;

/// The most nodes of a key's circle that are probed on behalf of one request.
const PROBED_MAX: usize = 16;

/// A time in which this node has not run.
#[derive(Clone, Copy)]
pub(super) struct Stall {
    pub now_us: u64,
    pub lost_us: u64,
    /// The longest life of a request.
    pub settle_us: u64,
}

/// A place in which requests wait.
pub(super) trait Waiting {
    fn count(&self) -> usize;

    /// Returns the sender and the key of each request.
    fn keys(&self) -> Vec<(Origin, &Key)>;

    /// Returns the time of the earliest timer.
    fn due_us(&self) -> Option<u64>;

    /// Returns true if a request began before the cluster configuration reached `epoch`.
    fn has_any_before(&self, epoch: u64) -> bool;

    /// Reports the peers that were asked by `until_us`, and are still awaited.
    fn expect_answers(&self, peers: &mut Health, view: &View, me: NodeId, until_us: u64);

    /// Keeps the requests of disconnected clients from creating a write.
    fn cancel(&mut self, tickets: &BTreeSet<RequestTicket>);

    /// Gives the lost time back to the requests whose clients cannot retry elsewhere.
    fn postpone(&mut self, stall: Stall, peers: &Health);

    /// Fails every request. `error` receives true if the request may have written data.
    fn fail_all(&mut self, view: &View, out: &mut Effects, now: Now, error: &dyn Fn(bool) -> RequestError);
}

/// The requests that wait for a reply or a timer.
#[derive(Default)]
pub(crate) struct Requests {
    parked: BTreeMap<Ticket, Box<InFlightRequest>>,
    wakes: BTreeSet<(u64, Ticket)>,
    next: Ticket,
    /// The monotonic time at which the current batch began.
    batch_us: u64,
    extensions: Extensions,
    /// The keys that are locked by a write between its read phases.
    key_locks: BTreeMap<Key, key_lock::KeyLock>,
    /// The requests that wait for the decision about a serial write to their key.
    awaiting_decisions: Vec<Ticket>,
    /// The client requests that began in this batch to wait for a transaction or script, here or at another node.
    awaiting_units: Vec<RequestTicket>,
}

impl Requests {
    pub(super) fn new(first: Ticket) -> Self {
        Self { next: first, ..Self::default() }
    }

    pub(super) fn ticket(&mut self) -> Ticket {
        self.next += 1;
        self.next - 1
    }

    /// Returns the ticket that [`Self::ticket`] returns next.
    pub(super) fn next_ticket(&self) -> Ticket {
        self.next
    }

    pub(super) fn begin_batch(&mut self, now_us: u64) {
        self.batch_us = now_us;
    }

    pub(super) fn batch_us(&self) -> u64 {
        self.batch_us
    }

    pub(super) fn park(&mut self, ticket: Ticket, mut running: Box<InFlightRequest>, peers: &Health) {
        running.wake_us = running.wake_us.min(lower_level_due_us(peers, &running, &running.stage).unwrap_or(u64::MAX));
        // The next batch would take a timer in the past for a stall of this node.
        running.wake_us = running.wake_us.max(self.batch_us);
        self.note_holder(ticket, &running);
        self.wakes.insert((running.wake_us, ticket));
        self.parked.insert(ticket, running);
    }

    pub(super) fn unpark(&mut self, ticket: Ticket) -> Option<Box<InFlightRequest>> {
        let mut running = self.parked.remove(&ticket)?;
        self.wakes.remove(&(running.wake_us, ticket));
        self.extensions.apply(&mut running);
        Some(running)
    }

    /// Removes the request whose timer is the earliest, if that timer is due.
    pub(super) fn unpark_due(&mut self, now_us: u64) -> Option<(Ticket, Box<InFlightRequest>)> {
        loop {
            let (at_us, ticket) = self.wakes.first().copied().filter(|(at_us, _)| *at_us <= now_us)?;
            match self.unpark(ticket) {
                Some(running) => return Some((ticket, running)),
                None => self.wakes.remove(&(at_us, ticket)),
            };
        }
    }

    pub(super) fn get(&self, ticket: &Ticket) -> Option<&InFlightRequest> {
        self.parked.get(ticket).map(|running| &**running)
    }

    /// The caller must not change the request's `wake_us`.
    pub(super) fn get_mut(&mut self, ticket: &Ticket) -> Option<&mut InFlightRequest> {
        self.parked.get_mut(ticket).map(|running| &mut **running)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &InFlightRequest> {
        self.parked.values().map(|running| &**running)
    }

    /// Returns each request, and whether it is a repeated removal, which has no budget of a step.
    pub(crate) fn operations(&self) -> impl Iterator<Item = (&Request, bool)> {
        self.iter().map(|running| (&running.request, running.is_repeated_removal()))
    }

    /// Returns the tickets of the requests that `is_concerned` selects, in ascending order.
    pub(super) fn select(&self, is_concerned: impl Fn(&InFlightRequest) -> bool) -> Vec<Ticket> {
        self.parked.iter().filter(|(_, running)| is_concerned(running)).map(|(ticket, _)| *ticket).collect()
    }

    /// Records that the sender of a request, which is in flight or follows, starts no other attempt before `until_us`.
    pub(crate) fn extend_lease(&mut self, origin: Origin, until_us: u64) {
        self.extensions.extend(origin, until_us, self.batch_us);
    }

    /// Returns the lease of a request that starts now.
    #[inline]
    pub(super) fn lease_of(&mut self, origin: Origin, now_us: u64) -> Lease {
        self.extensions.lease_of(origin, now_us)
    }

    /// Holds a request for its first owner that could not be sent, because a missing link must not cause a takeover. Returns
    /// false for any other request.
    pub(crate) fn hold_unsent(&mut self, ticket: Ticket) -> bool {
        self.get_mut(&ticket).is_some_and(|running| running.attempt.hold_unsent())
    }

    /// Records that a request has begun to wait for a transaction or script.
    pub(super) fn note_waiting(&mut self, running: &InFlightRequest) {
        if let Origin::Door { ticket, .. } = running.origin {
            self.awaiting_units.push(ticket);
        }
    }

    /// Returns and forgets the client requests that have begun to wait for a transaction or script.
    pub(crate) fn take_awaiting_units(&mut self) -> Vec<RequestTicket> {
        std::mem::take(&mut self.awaiting_units)
    }
}

impl Waiting for Requests {
    fn count(&self) -> usize {
        self.parked.len()
    }

    fn keys(&self) -> Vec<(Origin, &Key)> {
        self.iter().map(|running| (running.origin, &running.request.key)).collect()
    }

    #[inline]
    fn due_us(&self) -> Option<u64> {
        self.wakes.first().map(|(at_us, _)| *at_us)
    }

    fn has_any_before(&self, epoch: u64) -> bool {
        self.iter().any(|running| running.epoch < epoch)
    }

    fn expect_answers(&self, peers: &mut Health, view: &View, me: NodeId, until_us: u64) {
        for running in self.iter().filter(|running| running.asked_us <= until_us) {
            let mut nodes = running.stage.awaited();
            // This node may be the one that is cut off. The request must not spend one patience on each node in turn.
            let tries_others = running.may_lower_level() || matches!(running.stage, Stage::Forwarded { .. });
            if tries_others && nodes.iter().any(|node| peers.is_late(*node)) {
                nodes.extend(view.circle(running.partition).filter(|node| view.is_up(*node)).take(PROBED_MAX));
            }
            for node in nodes.into_iter().filter(|node| *node != me) {
                peers.expect(node, running.partition, running.asked_us);
            }
        }
    }

    fn cancel(&mut self, tickets: &BTreeSet<RequestTicket>) {
        for running in self.parked.values_mut() {
            running.cancelled |= matches!(&running.origin, Origin::Door { ticket, .. } if tickets.contains(ticket));
        }
    }

    fn postpone(&mut self, Stall { now_us, lost_us, settle_us }: Stall, peers: &Health) {
        for (ticket, running) in &mut self.parked {
            if running.is_sole() {
                let longest_us = running.request.timeout_us.saturating_add(lost_us).min(settle_us);
                let latest_us = running.started_us.saturating_add(longest_us);
                let more_us = lost_us.min(latest_us.saturating_sub(running.deadline_us));
                self.wakes.remove(&(running.wake_us, *ticket));
                running.deadline_us += more_us;
                running.asked_us += more_us;
                // A lease needs its renewal now.
                let has_lease = matches!(running.stage, Stage::Forwarded { .. });
                running.attempt.postpone(more_us);
                running.wake_us = if has_lease { now_us } else { running.wake_us.saturating_add(more_us) };
                self.wakes.insert((running.wake_us, *ticket));
            }
            // Even a request that gets no more time must not leave an owner whose reply it could not read.
            if let Stage::Forwarded { to, .. } = running.stage {
                running.attempt.listen_until(now_us + peers.patience_us(to));
            }
        }
    }

    fn fail_all(&mut self, view: &View, out: &mut Effects, now: Now, error: &dyn Fn(bool) -> RequestError) {
        // A command of a bundle has no reply of its own.
        let all = std::mem::take(&mut self.parked).into_values().filter(|running| running.unit.part == Part::None);
        all.for_each(|running| running.abort(view, out, now, error));
        self.wakes.clear();
        self.key_locks.clear();
        self.awaiting_units.clear();
    }
}
