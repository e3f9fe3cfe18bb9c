//! Attributes each request to the start or the end of a fault. A percentile over a whole fault would hide a short stall.

use std::collections::BTreeMap;
use std::ops::Range;

use super::world::World;
use crate::results::EventFigures;

/// A reply that takes longer than this is slow.
pub(crate) const SLOW_US: u64 = 50_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Edge {
    Start,
    End,
}

/// The start or the end of a fault.
#[derive(Debug)]
pub(crate) struct Event {
    pub edge: Edge,
    pub fault: String,
    /// The time at which the injector began to apply the event.
    pub at_us: u64,
    /// The time at which the injector had finished. A request that was due earlier may have escaped the event.
    pub applied_us: Option<u64>,
}

/// A side and the name of an operation.
type Group = (usize, &'static str);

/// The counts of each group, by the index of the event. The schedule and the limit on observed faults bound their number.
#[derive(Default)]
pub(crate) struct EventCounts(BTreeMap<(usize, Group), Counts>);

#[derive(Default)]
struct Counts {
    replies: u64,
    slowest_us: u64,
    slow: u64,
    errors: u64,
    first_success_us: Option<u64>,
}

impl Counts {
    fn add(&mut self, other: &Self) {
        self.replies += other.replies;
        self.slowest_us = self.slowest_us.max(other.slowest_us);
        self.slow += other.slow;
        self.errors += other.errors;
        self.first_success_us = self.first_success_us.into_iter().chain(other.first_success_us).min();
    }
}

impl EventCounts {
    /// Counts a request for the last fault that started between its due time and its reply, or else for the last event
    /// before it was due. A request that waits for the end of a fault therefore counts for the start.
    pub fn record(&mut self, world: &World, group: Group, time_us: Range<u64>, succeeded: bool) {
        let events = world.health.events();
        let count_until = |at_us: u64| events.partition_point(|event| event.at_us <= at_us);
        let earlier = count_until(time_us.start);
        let started = (earlier..count_until(time_us.end)).rfind(|at| events[*at].edge == Edge::Start);
        let Some(at) = started.or(earlier.checked_sub(1)) else { return };
        let took_us = time_us.end.saturating_sub(time_us.start);
        let applied_us = events[at].applied_us.filter(|applied_us| succeeded && *applied_us <= time_us.start);
        self.0.entry((at, group)).or_default().add(&Counts {
            replies: 1,
            slowest_us: took_us,
            slow: u64::from(took_us > SLOW_US),
            errors: u64::from(!succeeded),
            first_success_us: applied_us.map(|applied_us| time_us.end.saturating_sub(applied_us)),
        });
    }

    pub fn add(&mut self, other: &Self) {
        other.0.iter().for_each(|(key, counts)| self.0.entry(*key).or_default().add(counts));
    }

    /// Returns the figures in the order of the events.
    pub fn figures(&self, world: &World, side_name: impl Fn(usize) -> String) -> Vec<EventFigures> {
        let events = world.health.events();
        let mut rows = Vec::new();
        for (&(at, (side, operation)), counts) in &self.0 {
            let Event { edge, fault, at_us, .. } = &events[at];
            rows.push(EventFigures {
                at_s: world.at_s(*at_us),
                event: format!("{} of {fault}", if *edge == Edge::Start { "start" } else { "end" }),
                side: side_name(side),
                operation: operation.to_owned(),
                replies: counts.replies,
                slowest_us: counts.slowest_us,
                over_50_ms: counts.slow,
                errors: counts.errors,
                first_success_us: counts.first_success_us,
            });
        }
        rows
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::workload::Workload;

    /// Returns the figures of requests around a fault from second 1 to 5. Each request has its times in milliseconds, and
    /// is recorded as if by a thread of its own.
    fn figures(requests: &[(u64, u64, bool)]) -> Vec<EventFigures> {
        let world = World::sample(Workload::named("mix", None, 0.0).unwrap(), 1);
        for (edge, at_us) in [(Edge::Start, 1_000_000), (Edge::End, 5_000_000)] {
            world.health.begin_event(at_us, edge, "kill n2");
            world.health.finish_event(at_us + 10_000);
        }
        let mut sum = EventCounts::default();
        for &(due_ms, ended_ms, succeeded) in requests {
            let mut counts = EventCounts::default();
            counts.record(&world, (0, "read"), due_ms * 1_000..ended_ms * 1_000, succeeded);
            sum.add(&counts);
        }
        sum.figures(&world, |_| "all".to_owned())
    }

    #[test]
    fn a_request_in_flight_at_either_edge_counts_for_the_start() {
        let rows = figures(&[(0, 900, true), (999, 1_700, false), (4_900, 5_100, true), (5_020, 5_070, true)]);
        let rows: Vec<_> = rows
            .iter()
            .map(|row| (row.event.as_str(), row.replies, row.slowest_us, row.over_50_ms, row.errors))
            .collect();
        assert_eq!(rows, [("start of kill n2", 2, 701_000, 2, 1), ("end of kill n2", 1, 50_000, 0, 0)]);
    }

    #[test]
    fn the_first_success_is_of_a_request_that_met_the_fault() {
        let requests = [(1_002, 1_003, true), (1_020, 1_021, false), (1_030, 1_900, true), (1_200, 1_210, true)];
        assert_eq!(figures(&requests[..2])[0].first_success_us, None);
        assert_eq!(figures(&requests)[0].first_success_us, Some(200_000));
    }
}
