//! Counts client requests by consistency level, without the hash lookup of a named counter.

use super::context::RequestContext;
use super::request::InFlightRequest;
use crate::data::consistency::Level;

/// The samples of `wire::counters::REQUESTS_BY_LEVEL`.
const NAMES: [&str; 11] = [
    "requests_by_level_total/any",
    "requests_by_level_total/one",
    "requests_by_level_total/two",
    "requests_by_level_total/three",
    "requests_by_level_total/count",
    "requests_by_level_total/quorum",
    "requests_by_level_total/all",
    "requests_by_level_total/local-quorum",
    "requests_by_level_total/each-quorum",
    "requests_by_level_total/session",
    "requests_by_level_total/max-age",
];

#[derive(Default)]
pub(crate) struct LevelCounts([u64; NAMES.len()]);

impl LevelCounts {
    /// Counts a request once. A maximum age takes precedence over a session, and a session over a number of replicas.
    pub(super) fn add(&mut self, running: &InFlightRequest) {
        let consistency = &running.request.consistency;
        if running.bounded.is_some() {
            self.0[9 + usize::from(running.has_max_age())] += 1;
        } else {
            self.add_level(if running.needs.is_read() { consistency.read } else { consistency.write });
        }
    }

    pub(super) fn add_level(&mut self, level: Level) {
        let index = match level {
            Level::Any => 0,
            Level::Count(count) => usize::from(count.clamp(1, 4)),
            Level::Quorum => 5,
            Level::All => 6,
            Level::LocalQuorum => 7,
            Level::EachQuorum => 8,
        };
        self.0[index] += 1;
    }

    /// Returns the name and the count of each level that a request has used.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, u64)> {
        NAMES.into_iter().zip(self.0).filter(|(_, count)| *count > 0)
    }
}

impl InFlightRequest {
    /// Counts the commands of a bundle as client requests.
    pub(super) fn count_commands(&self, cx: &mut RequestContext, reads: usize, writes: usize) {
        let levels = self.request.consistency;
        for (name, level, count) in [("reads_total", levels.read, reads), ("writes_total", levels.write, writes)] {
            cx.stats.add(name, count as u64);
            (0..count).for_each(|_| cx.level_counts.add_level(level));
        }
    }
}
