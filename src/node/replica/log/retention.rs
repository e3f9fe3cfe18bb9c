//! Delays the trimming of log entries that only the change feed can still need (`feed.retain`).

use std::collections::BTreeMap;

use crate::data::context::Context;
use crate::data::id::Partition;
use crate::node::replica::Replica;

/// A partition's retained entries are trimmed in about this many steps.
const STEPS: u64 = 16;

#[derive(Default)]
pub(crate) struct Retention {
    /// The time for which an entry stays after replication could have trimmed it.
    pub extra_us: u64,
    /// The number of retained entries at the last count.
    pub entries: u64,
    /// For each partition, growing contexts, each with the monotonic time until which it takes further dots.
    steps: BTreeMap<Partition, Vec<(Context, u64)>>,
}

impl Retention {
    /// Retains the entries of `dots`, and returns the dots to trim now. A full log gives up the older half of its steps.
    pub fn exchange(&mut self, partition: Partition, mut dots: Context, now_us: u64, is_full: bool) -> Context {
        let extra_us = self.extra_us;
        if extra_us == 0 {
            return dots;
        }
        dots.join(&self.dots(partition));
        let steps = self.steps.entry(partition).or_default();
        match steps.last_mut() {
            Some((last, until_us)) if now_us <= *until_us => *last = dots,
            _ => steps.push((dots, now_us + extra_us / STEPS)),
        }
        let old = steps.partition_point(|(_, until_us)| until_us + extra_us <= now_us);
        let count = if is_full { old.max(steps.len().div_ceil(2)) } else { old };
        steps.drain(..count).next_back().map(|(dots, _)| dots).unwrap_or_default()
    }

    /// Returns the dots whose entries would have been trimmed without the feed.
    pub(super) fn dots(&self, partition: Partition) -> Context {
        self.steps.get(&partition).and_then(|steps| steps.last()).map(|(dots, _)| dots.clone()).unwrap_or_default()
    }
}

impl Replica {
    /// Counts the retained entries, and forgets the partitions that have none.
    pub(crate) fn count_retained(&mut self) {
        let (partitions, mut entries) = (&self.partitions, 0);
        self.retention.steps.retain(|partition, steps| {
            let newest = partitions[usize::from(partition.0)].as_deref().zip(steps.last());
            let count = newest.map_or(0, |(state, (dots, _))| state.log_start.lacks(&dots.meet(&state.seen)));
            entries += count;
            count > 0
        });
        self.retention.entries = entries;
    }
}
