//! Counts availability, latency and staleness for each side, cluster state and fault.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::clients::Clients;
use super::history::History;
use super::recorder::Outcomes;
use crate::results::{Health, SideFigures, StaleReads};

/// The faults that were active, if any.
type Faults = Option<Arc<str>>;

#[derive(Default)]
pub(crate) struct SideCounts(BTreeMap<(Health, Faults, usize), Counts>);

#[derive(Default)]
pub(super) struct Counts {
    pub reads: Outcomes,
    pub writes: Outcomes,
    stale: StaleReads,
}

impl Counts {
    pub fn add_stale(&mut self, other: StaleReads) {
        self.stale.checked += other.checked;
        self.stale.count += other.count;
        self.stale.age_max_us = self.stale.age_max_us.max(other.age_max_us);
        self.stale.backwards += other.backwards;
        self.stale.violations += other.violations;
    }

    fn add(&mut self, other: &Self) {
        self.reads.add(&other.reads);
        self.writes.add(&other.writes);
        self.add_stale(other.stale);
    }

    fn figures(&self, health: Health, faults: Faults, side: Option<String>) -> SideFigures {
        let (reads, writes) = (self.reads.requests(), self.writes.requests());
        SideFigures { side, health, fault: faults.as_deref().map(String::from), reads, writes, stale: self.stale }
    }
}

impl SideCounts {
    /// Returns the counts for a request that began at `since_us` and has just ended.
    pub(super) fn of(&mut self, history: &History, since_us: u64, side: usize) -> &mut Counts {
        self.0.entry((history.worst_since(since_us), history.faults_since(since_us), side)).or_default()
    }

    pub(super) fn add(&mut self, other: &Self) {
        other.0.iter().for_each(|(key, counts)| self.0.entry(key.clone()).or_default().add(counts));
    }

    /// Returns the figures of all clients together in each state, followed by those of each side if there are several.
    /// `row` names the row in which the requests under some faults count, or leaves them out.
    pub fn figures(&self, clients: &Clients, row: fn(Faults) -> Option<Faults>) -> Vec<SideFigures> {
        let has_sides = clients.homes.iter().any(|home| home.side > 0);
        let mut rows: BTreeMap<_, Counts> = BTreeMap::new();
        for ((health, faults, side), counts) in &self.0 {
            let Some(faults) = row(faults.clone()) else { continue };
            for side in [None].into_iter().chain(has_sides.then_some(Some(*side))) {
                rows.entry((side.is_some(), *health, faults.clone(), side)).or_default().add(counts);
            }
        }
        let figures = |((_, health, faults, side), counts): ((_, _, _, Option<usize>), Counts)| {
            counts.figures(health, faults, side.map(|side| clients.side_name(side)))
        };
        rows.into_iter().map(figures).collect()
    }
}
