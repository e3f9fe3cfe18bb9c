//! The queue in which a write awaits its acknowledgements while no owner has failed it.
//!
//! Such writes begin and become overdue in the order of their tickets, so they need one timer and no map. A write moves to the
//! coordinator's maps, with its time unchanged, once anything but an acknowledgement may concern it.

use std::collections::VecDeque;

use super::Requests;
use crate::node::coordinator::request::{InFlightRequest, Stage};
use crate::wire::message::Ticket;

/// The entries are sorted both by ticket and by `wake_us`.
#[derive(Default)]
pub(in crate::node::coordinator) struct AckQueue(VecDeque<(Ticket, Box<InFlightRequest>)>);

impl AckQueue {
    /// Keeps a request if it is such a write and fits both orders, and otherwise returns it.
    #[inline]
    pub fn offer(&mut self, ticket: Ticket, running: Box<InFlightRequest>) -> Option<Box<InFlightRequest>> {
        if running.holds_key_lock || !matches!(&running.stage, Stage::Replicating(round) if round.replaced.is_empty()) {
            return Some(running);
        }
        let at = self.0.partition_point(|(other, _)| *other < ticket);
        if at > 0 && self.0[at - 1].1.wake_us > running.wake_us
            || self.0.get(at).is_some_and(|(_, next)| next.wake_us < running.wake_us)
        {
            return Some(running);
        }
        self.0.insert(at, (ticket, running));
        None
    }

    #[inline]
    pub fn take(&mut self, ticket: Ticket) -> Option<Box<InFlightRequest>> {
        let at = self.0.binary_search_by_key(&ticket, |(other, _)| *other).ok()?;
        self.0.remove(at).map(|(_, running)| running)
    }

    pub fn count(&self) -> usize {
        self.0.len()
    }

    pub fn requests(&self) -> impl Iterator<Item = &InFlightRequest> {
        self.0.iter().map(|(_, running)| &**running)
    }

    pub fn due_us(&self) -> Option<u64> {
        self.0.front().map(|(_, running)| running.wake_us)
    }
}

impl Requests {
    /// Moves the queued writes whose timer is due at `due_us` to the maps.
    pub(super) fn park_queued_writes(&mut self, due_us: u64) {
        while self.ack_queue.due_us().is_some_and(|at_us| at_us <= due_us)
            && let Some((ticket, running)) = self.ack_queue.0.pop_front()
        {
            self.wakes.insert((running.wake_us, ticket));
            self.parked.insert(ticket, running);
        }
    }
}
