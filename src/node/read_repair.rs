//! The queue of pending read repairs.
//!
//! When a read finds that an owner lacks rows, the write is usually still in flight to that owner. The repair is
//! therefore delayed by two to three anti-entropy rounds and sent only if the owner's latest report still lacks the
//! dots, so a healthy cluster under load sends no repairs. Rows that this node itself lacks arrive by anti-entropy. The
//! shard sends the repairs.

use std::collections::VecDeque;

use crate::data::context::Context;
use crate::data::id::{Dot, NodeId};
use crate::data::op::Key;
use crate::data::path::Path;

/// Approximate memory limit of the read-repair queue, in bytes. Repairs that do not fit are left to anti-entropy.
const BYTES_MAX: usize = 1 << 20;

/// A pending read repair: the rows of one key, with their dots, that an owner lacked when it answered a read.
#[derive(Clone, PartialEq, Debug)]
pub struct MissingRows {
    pub node: NodeId,
    pub key: Key,
    pub rows: Vec<(Path, Vec<Dot>)>,
}

impl MissingRows {
    fn bytes(&self) -> usize {
        let row = |(path, dots): &(Path, Vec<Dot>)| 64 + path.member.len() + size_of_val(dots.as_slice());
        64 + self.key.bytes.len() + self.rows.iter().map(row).sum::<usize>()
    }

    /// Returns the paths of the rows that the owner still lacks according to `reported`, its latest causal context.
    /// Returns all paths if the owner has not reported.
    pub fn still(&self, reported: Option<&Context>) -> Vec<&Path> {
        let lacks = |dots: &[Dot]| reported.is_none_or(|seen| dots.iter().any(|dot| !seen.contains(*dot)));
        self.rows.iter().filter(|(_, dots)| lacks(dots)).map(|(path, _)| path).collect()
    }
}

/// A size-limited FIFO queue of delayed read repairs.
#[derive(Default)]
pub struct RepairQueue {
    /// Pending repairs with their due times, earliest first.
    waiting: VecDeque<(u64, MissingRows)>,
    bytes: usize,
}

impl RepairQueue {
    /// Queues a repair to be checked at `due_us`. Returns false if the queue is full.
    pub fn remember(&mut self, due_us: u64, missing: MissingRows) -> bool {
        let bytes = missing.bytes();
        if self.bytes + bytes > BYTES_MAX {
            return false;
        }
        self.bytes += bytes;
        self.waiting.push_back((due_us, missing));
        true
    }

    /// Removes and returns the next repair that is due.
    pub fn next(&mut self, now_us: u64) -> Option<MissingRows> {
        self.due_us().filter(|due_us| *due_us <= now_us)?;
        let (_, missing) = self.waiting.pop_front()?;
        self.bytes -= missing.bytes();
        Some(missing)
    }

    /// Returns the monotonic time at which the next repair is due.
    pub fn due_us(&self) -> Option<u64> {
        self.waiting.front().map(|(due_us, _)| *due_us)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::id::Incarnation;
    use crate::data::path::Component;

    fn dot(counter: u64) -> Dot {
        Dot { incarnation: Incarnation(1), counter }
    }

    fn missing(rows: u64) -> MissingRows {
        let path = |number: u64| Path::new(Component::Member, number.to_be_bytes().to_vec());
        let rows = (1..=rows).map(|number| (path(number), vec![dot(number)])).collect();
        MissingRows { node: NodeId(2), key: Key::new("k"), rows }
    }

    #[test]
    fn rows_that_arrived_meanwhile_are_not_repaired() {
        let missing = missing(3);
        assert_eq!(missing.still(None).len(), 3, "without a report every row is repaired");
        let seen: Context = [dot(1), dot(3)].into_iter().collect();
        assert_eq!(missing.still(Some(&seen)), [&missing.rows[1].0]);
        let seen: Context = (1..=3).map(dot).collect();
        assert!(missing.still(Some(&seen)).is_empty());
    }

    #[test]
    fn the_queue_delays_repairs_and_limits_its_size() {
        let mut repairs = RepairQueue::default();
        let most = (BYTES_MAX - 64 - "k".len()) / (64 + 8 + size_of::<Dot>());
        let most = most as u64;
        assert!(!repairs.remember(20, missing(most + 1)));
        assert!(repairs.remember(20, missing(most - 100)));
        assert!(!repairs.remember(21, missing(101)));
        assert!(repairs.remember(22, missing(96)));
        assert_eq!((repairs.next(19), repairs.due_us()), (None, Some(20)));
        assert_eq!(repairs.next(20), Some(missing(most - 100)));
        assert!(repairs.remember(22, missing(most - 100)));
        assert_eq!(repairs.next(22), Some(missing(96)));
    }
}
