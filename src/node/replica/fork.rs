//! Forks a partition, so that a serial leader can run commands without changing its replica.

use super::cache::object_cache::Objects;
use super::keys::{log_key, parse_log_key};
use super::{LogEntry, Overlay, PartitionState, Replica, corrupt, decode, try_scan};
use crate::data::context::Interval;
use crate::data::id::{Dot, Incarnation, Partition};
use crate::data::mutation::Delta;
use crate::data::op::Key;
use crate::storage::{Space, StoreError};

/// The maximum number of log entries that [`Replica::visit_log`] examines.
const EXAMINED_MAX: u64 = 20_000;

impl Replica {
    /// Returns a replica of one partition that allocates serial dots, caches nothing and records its deltas. The caller
    /// must give it an overlay of its own, and never commit that overlay.
    pub(crate) fn fork(&mut self, overlay: &Overlay, partition: Partition) -> Result<Self, StoreError> {
        let state = self.state(overlay, partition)?.clone();
        let state = PartitionState { spent: 0, novice: false, behind: false, tail_lost: false, ..state };
        let mut fork = Self::new(Incarnation::SERIAL, self.partitions.len() as u16, Objects::new(0, 0));
        fork.partitions[usize::from(partition.0)] = Some(Box::new(state));
        fork.clock = self.clock;
        (fork.op_id_window_ms, fork.thresholds) = (self.op_id_window_ms, self.thresholds);
        fork.scores = self.scores.fork(partition);
        fork.journal = Some(Vec::new());
        Ok(fork)
    }

    /// Lends the known garbage to a fork, or takes it back with what the fork's reads have learned.
    pub(crate) fn swap_clutter(&mut self, fork: &mut Self) {
        std::mem::swap(&mut self.clutter, &mut fork.clutter);
    }

    /// Returns the deltas that this fork has built since the last call.
    pub(crate) fn take_journal(&mut self) -> Vec<Delta> {
        self.journal.as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Returns false if the log shows that none of `dots` wrote a key for which `matters` is true.
    pub(crate) fn may_have_written(
        overlay: &Overlay,
        partition: Partition,
        dots: &[Interval],
        matters: impl Fn(&Key, Dot) -> bool,
    ) -> Result<bool, StoreError> {
        let is_harmless = |entry: LogEntry, dot: Dot| {
            // A plain write that changes nothing may still log its operation ID.
            let is_empty = !entry.puts && entry.paths.is_empty() && entry.removes.is_empty();
            is_empty && dot.incarnation != Incarnation::SERIAL || !matters(&entry.key, dot)
        };
        Ok(!Self::visit_log(overlay, partition, dots, is_harmless)?)
    }

    /// Visits the log entries of `dots`. Returns false if they are too many, if one is missing, or if `visit` returns false.
    pub(crate) fn visit_log(
        overlay: &Overlay,
        partition: Partition,
        dots: &[Interval],
        mut visit: impl FnMut(LogEntry, Dot) -> bool,
    ) -> Result<bool, StoreError> {
        let mut left: u64 = dots.iter().map(|interval| interval.count()).sum();
        if left > EXAMINED_MAX {
            return Ok(false);
        }
        for &Interval { incarnation, first, last } in dots {
            let at = |counter| log_key(partition, Dot { incarnation, counter });
            try_scan(overlay, Space::Log, &at(first), &at(last + 1), |key, value| {
                let dot = parse_log_key(key).ok_or_else(|| corrupt("a log key"))?;
                let goes_on = visit(decode(value, "a log entry")?, dot);
                left -= u64::from(goes_on);
                Ok(goes_on)
            })?;
        }
        Ok(left == 0)
    }
}
