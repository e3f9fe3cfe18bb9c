//! The removal that a flush applies to each key. It covers only the writes that preceded the flush, so it may run at any
//! later time, and any number of times.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::context::Context;
use super::id::{Dot, Incarnation};
use super::row::Row;

/// The last dot counter of each writer of one partition, at the start of a flush. A writer counts upward, so every later
/// write is beyond the cutoff, whatever the clocks show.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Cutoff(BTreeMap<Incarnation, u64>);

impl Cutoff {
    pub fn of(context: &Context) -> Self {
        Self::default().with(context.intervals().map(|interval| (interval.incarnation, interval.last)))
    }

    pub fn join(self, other: Self) -> Self {
        self.with(other.0)
    }

    fn with(mut self, counters: impl IntoIterator<Item = (Incarnation, u64)>) -> Self {
        for (incarnation, counter) in counters {
            let last = self.0.entry(incarnation).or_default();
            *last = counter.max(*last);
        }
        self
    }

    pub fn covers(&self, dot: Dot) -> bool {
        self.0.get(&dot.incarnation).is_some_and(|last| dot.counter <= *last)
    }

    /// Returns the part of `row` that the cutoff covers.
    pub fn covered(&self, row: &Row) -> Option<Row> {
        self.part(row.clone(), true)
    }

    /// Returns the part of `row` that remains after the flush.
    pub fn spared(&self, row: Row) -> Option<Row> {
        self.part(row, false)
    }

    /// A writer's sum of increments cannot be split, so its last increment decides. An expiry belongs to both parts.
    fn part(&self, row: Row, wants_covered: bool) -> Option<Row> {
        let is_covered = match &row {
            Row::Counter { tally, .. } => {
                tally.is_some_and(|tally| self.covers(Dot { counter: tally.last_increment(), ..tally.dot }))
            }
            Row::Retried(retried) => retried.dots.iter().any(|dot| self.covers(*dot)),
            _ => {
                let others: Vec<Dot> =
                    row.removable().into_iter().filter(|dot| self.covers(*dot) != wants_covered).collect();
                return row.without(&others);
            }
        };
        (is_covered == wants_covered).then_some(row)
    }

    pub fn spare(&mut self, writer: Incarnation) {
        self.0.remove(&writer);
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// A group of a key's rows that is read separately.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum KeyPart {
    Members,
    Fields,
    /// All other rows. They always form one page.
    Rest,
}

/// Removes the entries that `cutoff` covers from one page of a key. The reply is an empty `Reply::MemberPage` with the
/// cursor of the next page.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct FlushOp {
    pub cutoff: Cutoff,
    pub part: KeyPart,
    pub from: u64,
    pub limit: u32,
}
