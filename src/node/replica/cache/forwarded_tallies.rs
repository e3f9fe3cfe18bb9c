//! Decides which IDs of forwarded increments go to disk, because their senders may have missed the reply.
//!
//! For example, n1 counts an increment for n4, and a partition loses the reply. n4 repeats the increment as a hint, which
//! arrives an hour later. The logs and the cache of recent IDs have dropped the first attempt by then. n1 therefore stores the
//! IDs of n4's last increments as soon as n4 falls silent, and any ID about which n4 asks. Garbage collection keeps them
//! until that hint has arrived.

use std::collections::{BTreeMap, VecDeque};

use crate::data::id::{Dot, NodeId, OpId, Partition};

/// A sender that stays in contact for this long after an attempt has received the reply, or has asked about the ID.
pub(crate) const CONTACT_US: u64 = 4_000_000;
/// A sender that is not heard for this long may be cut off. Owners report to each other more often.
const SILENCE_US: u64 = 2_000_000;
/// A node that stops may not have stored the IDs of this many milliseconds before its last write.
pub(in crate::node::replica) const UNSTORED_MS: u64 = (CONTACT_US + SILENCE_US) / 1_000;
const CHECK_INTERVAL_US: u64 = 250_000;
/// The most IDs that one batch stores.
const PAGE_IDS: usize = 4_096;

/// An increment, with the dot that has added it to a tally.
pub(crate) type Tallied = (OpId, Partition, Dot);

#[derive(Default)]
pub(crate) struct ForwardedTallies {
    /// Each sender's latest increments, with the times at which it stops waiting for their replies.
    senders: BTreeMap<NodeId, VecDeque<(u64, Tallied)>>,
    to_store: Vec<Tallied>,
    next_check_us: u64,
}

impl ForwardedTallies {
    /// Records an increment whose sender waits for another `awaited_us`.
    pub fn record(&mut self, from: NodeId, increment: Tallied, now_us: u64, awaited_us: u64) {
        if self.senders.is_empty() {
            self.next_check_us = now_us + CHECK_INTERVAL_US;
        }
        self.senders.entry(from).or_default().push_back((now_us + awaited_us, increment));
    }

    /// Returns the time at which [`Self::take_due`] should next be called.
    pub fn due_us(&self) -> Option<u64> {
        if self.to_store.is_empty() { (!self.senders.is_empty()).then_some(self.next_check_us) } else { Some(0) }
    }

    /// Schedules increments to be stored, because a peer has asked about them or a restart has lost their senders.
    pub fn recover(&mut self, increments: impl Iterator<Item = Tallied>) {
        self.to_store.extend(increments);
    }

    /// Returns the next increments whose IDs must be stored. `heard_us` gives the time of a sender's last message.
    pub fn take_due(&mut self, now_us: u64, heard_us: impl Fn(NodeId) -> u64) -> Vec<Tallied> {
        if now_us >= self.next_check_us {
            self.next_check_us = now_us + CHECK_INTERVAL_US;
            self.senders.retain(|sender, increments| {
                let heard_us = heard_us(*sender);
                let settled = increments.iter().take_while(|(at_us, _)| at_us + CONTACT_US <= heard_us).count();
                increments.drain(..settled);
                if heard_us + SILENCE_US <= now_us {
                    self.to_store.extend(increments.drain(..).map(|(_, increment)| increment));
                }
                !increments.is_empty()
            });
        }
        match self.to_store.len().checked_sub(PAGE_IDS) {
            Some(rest) => self.to_store.split_off(rest),
            None => std::mem::take(&mut self.to_store),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::id::Incarnation;

    #[test]
    fn all_increments_of_a_silent_sender_are_stored_in_pages_and_no_others() {
        let (silent, heard, mut tallies) = (NodeId(1), NodeId(2), ForwardedTallies::default());
        for counter in 0..=PAGE_IDS as u64 {
            let increment = (OpId::new(counter, [0; 10]), Partition(0), Dot { incarnation: Incarnation(1), counter });
            tallies.record(silent, increment, 0, 0);
            tallies.record(heard, increment, 0, 0);
        }
        let stored = [SILENCE_US / 2, SILENCE_US, SILENCE_US + 1, CONTACT_US]
            .map(|now_us| tallies.take_due(now_us, |sender| if sender == silent { 0 } else { now_us }).len());
        assert_eq!(stored, [0, PAGE_IDS, 1, 0]);
        assert_eq!(tallies.due_us(), None);
    }
}
