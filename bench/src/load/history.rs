//! The cluster's health over time. A request is attributed to the state at its due time, however late the reply comes.

use std::ops::Range;
use std::sync::{PoisonError, RwLock};

use crate::results::Health;

/// A timeline of health states, written by the fault player and read by all workers.
#[derive(Debug)]
pub struct History {
    /// Each state with its start time in microseconds. Never empty; the first state starts at 0.
    states: RwLock<Vec<(u64, Health)>>,
    /// The time span of each layout change. A running change ends at `u64::MAX`.
    changes: RwLock<Vec<Range<u64>>>,
}

impl Default for History {
    fn default() -> Self {
        Self { states: RwLock::new(vec![(0, Health::Calm)]), changes: RwLock::default() }
    }
}

impl History {
    /// Records that the cluster is in state `health` from `now_us` on.
    pub fn note(&self, now_us: u64, health: Health) {
        let mut states = self.states.write().unwrap_or_else(PoisonError::into_inner);
        if states.last().is_none_or(|(_, last)| *last != health) {
            states.push((now_us, health));
        }
    }

    pub fn begin_change(&self, now_us: u64) {
        self.changes.write().unwrap_or_else(PoisonError::into_inner).push(now_us..u64::MAX);
    }

    pub fn end_change(&self, now_us: u64) {
        if let Some(change) = self.changes.write().unwrap_or_else(PoisonError::into_inner).last_mut() {
            change.end = now_us;
        }
    }

    /// Returns the index of each layout change that overlaps `time`, with the overlap.
    pub fn changes_within(&self, time: Range<u64>) -> Vec<(usize, Range<u64>)> {
        let changes = self.changes.read().unwrap_or_else(PoisonError::into_inner);
        let parts = changes.iter().map(|change| time.start.max(change.start)..time.end.min(change.end));
        parts.enumerate().filter(|(_, part)| !part.is_empty()).collect()
    }

    /// Returns the index of the layout change that was running at `at_us`.
    pub fn change_at(&self, at_us: u64) -> Option<usize> {
        self.changes.read().unwrap_or_else(PoisonError::into_inner).iter().rposition(|change| change.contains(&at_us))
    }

    pub fn now(&self) -> Health {
        self.at(u64::MAX)
    }

    pub fn at(&self, at_us: u64) -> Health {
        let states = self.states.read().unwrap_or_else(PoisonError::into_inner);
        states.iter().rfind(|(from_us, _)| *from_us <= at_us).map_or(Health::Calm, |(_, health)| *health)
    }

    /// Returns the worst state from `at_us` until now.
    pub fn worst_since(&self, at_us: u64) -> Health {
        let states = self.states.read().unwrap_or_else(PoisonError::into_inner);
        let since = states.iter().rev().take_while(|(from_us, _)| *from_us > at_us).count();
        let first = states.len().saturating_sub(since + 1);
        states[first..].iter().map(|(_, health)| *health).max().unwrap_or(Health::Calm)
    }

    /// Splits `time` into intervals with one state each.
    pub fn within(&self, time: Range<u64>) -> Vec<(Health, Range<u64>)> {
        let states = self.states.read().unwrap_or_else(PoisonError::into_inner);
        let ends = states.iter().skip(1).map(|(from_us, _)| *from_us).chain([u64::MAX]);
        let parts = states
            .iter()
            .zip(ends)
            .map(|((from_us, health), end_us)| (*health, time.start.max(*from_us)..time.end.min(end_us)));
        parts.filter(|(_, part)| !part.is_empty()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Health::{Calm, Healing, Hurt};

    #[test]
    fn times_map_to_the_state_at_that_time() {
        let history = History::default();
        assert_eq!((history.now(), history.worst_since(0)), (Calm, Calm));
        for (at_us, health) in [(10, Hurt), (15, Hurt), (20, Healing), (30, Calm)] {
            history.note(at_us, health);
        }
        assert_eq!(
            [0, 9, 10, 19, 20, 29, 30, 99].map(|at_us| history.at(at_us)),
            [Calm, Calm, Hurt, Hurt, Healing, Healing, Calm, Calm]
        );
        assert_eq!([0, 19, 20, 30].map(|at_us| history.worst_since(at_us)), [Hurt, Hurt, Healing, Calm]);
        assert_eq!(history.within(12..25), [(Hurt, 12..20), (Healing, 20..25)]);
        assert_eq!(history.within(40..50), [(Calm, 40..50)]);
        assert_eq!(history.within(50..50), []);
    }

    #[test]
    fn times_map_to_the_layout_change_at_that_time() {
        let history = History::default();
        history.begin_change(10);
        history.end_change(20);
        history.begin_change(30);
        assert_eq!([9, 10, 20, 99].map(|at_us| history.change_at(at_us)), [None, Some(0), None, Some(1)]);
        assert_eq!(history.changes_within(15..40), [(0, 15..20), (1, 30..40)]);
    }
}
