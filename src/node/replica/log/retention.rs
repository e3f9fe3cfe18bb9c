//! Delays the trimming of log entries that only the change feed can still need (`feed.retain`).

use std::collections::{BTreeMap, VecDeque};

use crate::data::context::Context;
use crate::data::id::Partition;
use crate::node::replica::Replica;

/// One step of a partition's retained entries spans at most the retained time divided by this.
const STEPS: u64 = 16;
/// A [`Window`] records the time whenever the log has grown by its size divided by this.
const MARKS: u64 = 64;
/// A [`Window`] keeps no entry for longer than this, so the keys of deleted values leave an idle node too.
const AGE_MAX_US: u64 = 3_600_000_000;
/// A [`Window`] that fills faster than this keeps nothing. A retained entry costs a put when it leaves its log record, so
/// this limits the rate of those puts, and a node under heavy load has none.
const FILL_MIN_US: u64 = 60_000_000;

#[derive(Default)]
pub(crate) struct Retention {
    /// Without a policy, the log keeps nothing for the feed.
    policy: Option<Policy>,
    /// The number of retained entries at the last count.
    pub entries: u64,
    /// For each partition, growing contexts.
    steps: BTreeMap<Partition, Vec<Step>>,
}

enum Policy {
    /// The time for which an entry stays after replication could have trimmed it.
    Time(u64),
    Size(Window),
}

/// The dots that replication no longer needs, with the monotonic times at which the step took its first and its last ones.
struct Step {
    dots: Context,
    first_us: u64,
    last_us: u64,
}

/// Finds the time since which a lane has logged `bytes`. All its partitions keep their entries from that time on.
struct Window {
    bytes: u64,
    /// The time that passes at least between the logging of an entry and its step.
    delay_us: u64,
    /// Monotonic times, each with the bytes that the lane had logged by then.
    marks: VecDeque<(u64, u64)>,
    /// The steps that ended before this time have left the window.
    start_us: u64,
}

impl Window {
    fn advance(&mut self, now_us: u64, logged: u64) {
        if self.marks.back().is_none_or(|(_, bytes)| logged - bytes > self.bytes / MARKS) {
            self.marks.push_back((now_us, logged));
        }
        while let Some(&(at_us, bytes)) = self.marks.front()
            && logged - bytes > self.bytes
        {
            let start_us = if now_us < at_us + FILL_MIN_US { now_us } else { at_us };
            self.start_us = self.start_us.max(start_us + self.delay_us);
            self.marks.pop_front();
        }
    }
}

impl Retention {
    /// Keeps each entry for `extra_us` after replication could have trimmed it.
    pub fn keep_for(&mut self, extra_us: u64) {
        self.policy = (extra_us > 0).then_some(Policy::Time(extra_us));
    }

    /// Keeps about the newest `bytes` of the log. Replication keeps each entry for at least `delay_us`.
    pub fn keep_newest(&mut self, bytes: u64, delay_us: u64) {
        self.policy = Some(Policy::Size(Window { bytes, delay_us, marks: VecDeque::new(), start_us: 0 }));
    }

    /// Returns true if a log of `log_bytes` is too large for the policy, as after a burst, a restart or an owner's absence.
    pub fn is_exceeded_by(&self, log_bytes: u64) -> bool {
        matches!(&self.policy, Some(Policy::Size(window)) if log_bytes / 2 > window.bytes)
    }

    /// Retains the entries of `dots`, and returns the dots to trim now. A full log gives up the older half of its steps.
    pub fn exchange(&mut self, partition: Partition, mut dots: Context, now_us: u64, is_full: bool) -> Context {
        let (span_us, start_us) = match &self.policy {
            None => return dots,
            Some(Policy::Time(extra_us)) => (*extra_us, now_us.saturating_sub(*extra_us)),
            Some(Policy::Size(window)) => {
                let start_us = window.start_us.max(now_us.saturating_sub(AGE_MAX_US));
                (now_us.saturating_sub(start_us), start_us)
            }
        };
        dots.join(&self.dots(partition));
        let steps = self.steps.entry(partition).or_default();
        match steps.last_mut() {
            Some(last) if last.dots == dots => {}
            Some(last) if now_us <= last.first_us + span_us / STEPS => (last.dots, last.last_us) = (dots, now_us),
            _ => steps.push(Step { dots, first_us: now_us, last_us: now_us }),
        }
        let old = steps.partition_point(|step| step.last_us < start_us);
        let count = if is_full { old.max(steps.len().div_ceil(2)) } else { old };
        steps.drain(..count).next_back().map(|step| step.dots).unwrap_or_default()
    }

    /// Returns the dots whose entries would have been trimmed without the feed.
    pub(super) fn dots(&self, partition: Partition) -> Context {
        self.steps.get(&partition).and_then(|steps| steps.last()).map(|step| step.dots.clone()).unwrap_or_default()
    }
}

impl Replica {
    /// Follows the log's growth, counts the retained entries, and forgets the partitions that have none.
    pub(crate) fn review_retention(&mut self, now_us: u64) {
        if let Some(Policy::Size(window)) = &mut self.retention.policy {
            window.advance(now_us, self.log_size.logged());
        }
        let (partitions, mut entries) = (&self.partitions, 0);
        self.retention.steps.retain(|partition, steps| {
            let newest = partitions[usize::from(partition.0)].as_deref().zip(steps.last());
            let count = newest.map_or(0, |(state, step)| state.log_start.lacks(&step.dots.meet(&state.seen)));
            entries += count;
            count > 0
        });
        self.retention.entries = entries;
    }
}
