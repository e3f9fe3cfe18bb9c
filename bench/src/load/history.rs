//! The cluster's health over time. A request is attributed to the state at its due time, however late the reply comes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

use super::events::{Edge, Event};
use crate::results::Health;

/// The most combinations of active faults that get figures of their own.
const FAULT_NAMES_MAX: usize = 12;

/// Pairs of node names.
pub(crate) type Links = BTreeSet<(String, String)>;

/// The time of a request relative to a scenario's neighbours.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Company {
    /// It ended before the first neighbour began.
    Before,
    During,
    /// It came after a neighbour and overlapped none, so it may still have paid for deferred work.
    After,
}

/// A timeline of health states, written by the fault player and read by all workers.
#[derive(Debug)]
pub struct History {
    /// Each state with its start time in microseconds. Never empty; the first state starts at 0.
    states: RwLock<Vec<(u64, Health)>>,
    /// The time span of each layout change. A running change ends at `u64::MAX`.
    changes: RwLock<Vec<Range<u64>>>,
    /// Each combination of active faults with its start time. The text is empty while no fault is active.
    faults: RwLock<Vec<(u64, Arc<str>)>>,
    /// The replication backlog at the latest poll, as far as the nodes that replied knew.
    backlog: RwLock<Option<u64>>,
    /// The starts and ends of the faults, in order.
    events: RwLock<Vec<Event>>,
    /// Each node with each peer that it considered down, at the latest poll to which a node replied.
    down_links: RwLock<Links>,
    /// The time span of each neighbour, by the index of its step. An active one ends at `u64::MAX`.
    neighbours: RwLock<BTreeMap<usize, Range<u64>>>,
}

impl Default for History {
    fn default() -> Self {
        let (changes, faults, backlog, events, down_links, neighbours) = Default::default();
        Self { states: RwLock::new(vec![(0, Health::Calm)]), changes, faults, backlog, events, down_links, neighbours }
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

    pub(crate) fn note_faults(&self, now_us: u64, text: &str) {
        let mut faults = self.faults.write().unwrap_or_else(PoisonError::into_inner);
        let names: BTreeSet<&str> = faults.iter().map(|(_, name)| &**name).collect();
        let has_room = text.is_empty() || names.contains(text) || names.len() <= FAULT_NAMES_MAX;
        faults.push((now_us, if has_room { text } else { "other faults" }.into()));
    }

    /// Returns the first faults that were active at `at_us` or later.
    pub(crate) fn faults_since(&self, at_us: u64) -> Option<Arc<str>> {
        let faults = self.faults.read().unwrap_or_else(PoisonError::into_inner);
        let first = faults.partition_point(|(from_us, _)| *from_us <= at_us).saturating_sub(1);
        faults[first..].iter().find(|(_, name)| !name.is_empty()).map(|(_, name)| name.clone())
    }

    pub(crate) fn begin_event(&self, now_us: u64, edge: Edge, fault: &str) {
        let event = Event { edge, fault: fault.to_owned(), at_us: now_us, applied_us: None };
        self.events.write().unwrap_or_else(PoisonError::into_inner).push(event);
    }

    /// Records that the latest event has taken effect.
    pub(crate) fn finish_event(&self, now_us: u64) {
        if let Some(event) = self.events.write().unwrap_or_else(PoisonError::into_inner).last_mut() {
            event.applied_us = Some(now_us);
        }
    }

    pub(super) fn events(&self) -> RwLockReadGuard<'_, Vec<Event>> {
        self.events.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn note_backlog(&self, backlog: Option<u64>) {
        *self.backlog.write().unwrap_or_else(PoisonError::into_inner) = backlog;
    }

    pub(crate) fn backlog(&self) -> Option<u64> {
        *self.backlog.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn note_down_links(&self, links: Links) {
        *self.down_links.write().unwrap_or_else(PoisonError::into_inner) = links;
    }

    pub(crate) fn down_links(&self) -> Links {
        self.down_links.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn begin_neighbour(&self, step: usize, now_us: u64) {
        self.neighbours.write().unwrap_or_else(PoisonError::into_inner).insert(step, now_us..u64::MAX);
    }

    /// Does nothing if the step is not a neighbour.
    pub(crate) fn end_neighbour(&self, step: usize, now_us: u64) {
        if let Some(span) = self.neighbours.write().unwrap_or_else(PoisonError::into_inner).get_mut(&step) {
            span.end = now_us;
        }
    }

    /// Classifies a request that was due at `since_us` and has just ended.
    pub(crate) fn company_since(&self, since_us: u64) -> Company {
        match self.neighbours.read().unwrap_or_else(PoisonError::into_inner).values().map(|span| span.end).max() {
            None => Company::Before,
            Some(end_us) if since_us < end_us => Company::During,
            Some(_) => Company::After,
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
        [(10, "cut"), (15, "kill"), (20, "")].into_iter().for_each(|(at_us, text)| history.note_faults(at_us, text));
        let faults = [9, 14, 15, 20].map(|at_us| history.faults_since(at_us));
        assert_eq!(faults, [Some("cut".into()), Some("cut".into()), Some("kill".into()), None]);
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

    #[test]
    fn a_request_counts_with_the_neighbours_if_it_overlaps_one() {
        let history = History::default();
        history.end_neighbour(0, 5);
        assert_eq!(history.company_since(0), Company::Before);
        history.begin_neighbour(1, 10);
        assert_eq!([9, 99].map(|at_us| history.company_since(at_us)), [Company::During; 2]);
        history.end_neighbour(1, 20);
        assert_eq!([19, 20].map(|at_us| history.company_since(at_us)), [Company::During, Company::After]);
    }
}
