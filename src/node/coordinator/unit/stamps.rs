//! Orders the transactions that wait for one key by their *stamps*, which are the same at all keys (Skeen's algorithm).
//!
//! The owner of each key proposes a stamp from its counter, and the transaction takes the highest. A stamp can therefore only
//! rise, so a transaction whose final stamp is the lowest in the queue can get the key. For example, T is proposed 4 at `a` and 9
//! at `b`. A transaction with the final stamp 6 waits at `a` until that owner has learned T's stamp 9, and then precedes T.

use crate::wire::message::Ticket;

/// A key with this many queued transactions lets further proposals wait.
const QUEUED_MAX: usize = 1_024;

#[derive(Clone, Copy)]
pub(super) struct Queued {
    pub unit: u64,
    stamp: u64,
    pub is_final: bool,
    /// The coordinator's tickets rise, so they show which requests have arrived before this transaction.
    arrival: Ticket,
    pub active_us: u64,
    /// The bundle that waits for the key.
    pub bundle: Option<Ticket>,
}

#[derive(Default)]
pub(super) struct StampQueue {
    queued: Vec<Queued>,
    /// True if another request has waited in vain, so that the queue must drain.
    pub is_closed: bool,
}

impl StampQueue {
    pub fn is_empty(&self) -> bool {
        self.queued.is_empty()
    }

    pub fn has_room(&self) -> bool {
        !self.is_closed && self.queued.len() < QUEUED_MAX
    }

    /// Returns the ticket below which a request precedes all queued transactions.
    pub fn first_arrival(&self) -> Ticket {
        self.queued.first().map_or(Ticket::MAX, |first| first.arrival)
    }

    /// Queues a transaction, unless an earlier copy of its proposal has done so.
    pub fn propose(&mut self, unit: u64, stamp: u64, arrival: Ticket, now_us: u64) {
        if self.get_mut(unit).is_none() {
            self.queued.push(Queued { unit, stamp, is_final: false, arrival, active_us: now_us, bundle: None });
        }
    }

    pub fn finalize(&mut self, unit: u64, stamp: u64) {
        if let Some(queued) = self.get_mut(unit) {
            (queued.stamp, queued.is_final) = (stamp, true);
        }
    }

    pub fn get_mut(&mut self, unit: u64) -> Option<&mut Queued> {
        self.queued.iter_mut().find(|queued| queued.unit == unit)
    }

    pub fn lowest(&self) -> Option<Queued> {
        self.queued.iter().min_by_key(|queued| (queued.stamp, queued.unit)).copied()
    }

    pub fn remove(&mut self, unit: u64) {
        self.queued.retain(|queued| queued.unit != unit);
    }
}
