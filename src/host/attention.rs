//! Detects that this node was recently stalled or partitioned.
//!
//! Commands sent during the outage can arrive after the client has timed out and retried on another node. Redis
//! commands carry no operation ID, so they cannot be deduplicated. While late commands are possible, the RESP server
//! first checks whether the client has disconnected (`api::resp::connection`).

use std::sync::atomic::{AtomicU64, Ordering};

/// The longest interval between two heartbeats of a running process, in microseconds.
pub const LOOK_EVERY_US: u64 = 100_000;
/// A gap this long between heartbeats means that the process was stalled.
const STILL_US: u64 = 250_000;
/// Members probe each other regularly, so this long without a datagram from any peer means a partition.
const SILENT_US: u64 = 1_000_000;
/// The longest TCP retransmission timeout. TCP backs off exponentially, so data sent during an outage can arrive about
/// as long after it as the outage lasted, up to this limit.
const AGAIN_MAX_US: u64 = 120_000_000;

/// A period in which this node was stalled or partitioned.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Absence {
    pub since_us: u64,
    pub lasted_us: u64,
    /// The time since the outage ended.
    pub over_us: u64,
}

/// Tracks heartbeats and peer traffic to detect stalls and partitions. Times are microseconds on a clock that keeps
/// running while the machine is suspended; 0 means never.
#[derive(Debug)]
pub struct Attention {
    /// The gap in peer traffic that counts as a partition.
    silent_us: u64,
    looked_us: AtomicU64,
    heard_us: AtomicU64,
    /// The start of the latest outage. `back_us` is its end, and late commands may arrive until `until_us`.
    away_us: AtomicU64,
    back_us: AtomicU64,
    until_us: AtomicU64,
}

impl Attention {
    /// Creates a detector for a cluster whose members probe each other every `probe_period_ms`.
    pub fn new(probe_period_ms: u64) -> Self {
        let silent_us = SILENT_US.max(probe_period_ms.saturating_mul(2_000));
        let [looked_us, heard_us, away_us, back_us, until_us] = [const { AtomicU64::new(0) }; 5];
        Self { silent_us, looked_us, heard_us, away_us, back_us, until_us }
    }

    /// Records a heartbeat. Must be called at least every [`LOOK_EVERY_US`].
    pub fn look(&self, now_us: u64) {
        let looked_us = self.looked_us.load(Ordering::Relaxed);
        if is_long(looked_us, now_us, STILL_US) {
            self.back(looked_us, now_us);
        }
        // Store this last, or a concurrent reader could miss the outage.
        self.looked_us.store(now_us, Ordering::Release);
    }

    /// Records that a datagram arrived from a peer.
    pub fn hear(&self, now_us: u64) {
        let heard_us = self.heard_us.swap(now_us, Ordering::Relaxed);
        if is_long(heard_us, now_us, self.silent_us) {
            self.back(heard_us, now_us);
        }
    }

    fn back(&self, away_us: u64, now_us: u64) {
        self.away_us.store(away_us, Ordering::Relaxed);
        self.back_us.store(now_us, Ordering::Relaxed);
        let again_us = now_us.saturating_sub(away_us).min(AGAIN_MAX_US);
        self.until_us.store(now_us + again_us, Ordering::Relaxed);
    }

    /// Returns the latest outage if commands sent during it may still arrive.
    pub fn last_away(&self, now_us: u64) -> Option<Absence> {
        let absence = |since_us, back_us: u64| Absence {
            since_us,
            lasted_us: back_us.saturating_sub(since_us),
            over_us: now_us.saturating_sub(back_us),
        };
        let looked_us = self.looked_us.load(Ordering::Acquire);
        if is_long(looked_us, now_us, STILL_US) {
            return Some(absence(looked_us, now_us));
        }
        let may_come = now_us < self.until_us.load(Ordering::Relaxed);
        may_come.then(|| absence(self.away_us.load(Ordering::Relaxed), self.back_us.load(Ordering::Relaxed)))
    }
}

fn is_long(since_us: u64, now_us: u64, longest_us: u64) -> bool {
    since_us > 0 && now_us >= since_us + longest_us
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000;

    #[test]
    fn who_stood_still_is_back_at_once_and_for_as_long_as_it_was_away() {
        let attention = Attention::new(500);
        assert_eq!(attention.last_away(9 * SECOND), None, "it has just started");
        attention.look(10 * SECOND);
        assert_eq!(attention.last_away(10 * SECOND + LOOK_EVERY_US), None);
        let away = |over_us| Some(Absence { since_us: 10 * SECOND, lasted_us: 5 * SECOND, over_us });
        assert_eq!(attention.last_away(15 * SECOND), away(0), "before anybody has looked");
        (150..200).for_each(|at| attention.look(at * LOOK_EVERY_US));
        assert_eq!(attention.last_away(20 * SECOND - 1), away(5 * SECOND - 1));
        assert_eq!(attention.last_away(20 * SECOND), None);
    }

    #[test]
    fn who_was_cut_off_is_back_when_the_others_are_heard() {
        let attention = Attention::new(500);
        let mut told = Vec::new();
        for at in 0..60 {
            let now_us = SECOND + at * LOOK_EVERY_US;
            attention.look(now_us);
            // No outage is reported at start-up or during the partition, when local clients have no other node.
            if (15..20).contains(&at) || at >= 35 {
                attention.hear(now_us);
            }
            told.push(attention.last_away(now_us).is_some());
        }
        let back: Vec<usize> = (0..60).filter(|at| told[*at]).collect();
        assert_eq!(back, (35..51).collect::<Vec<_>>(), "silent since 19");
        let slow = Attention::new(60_000);
        [1, 60, 119].iter().for_each(|at| slow.hear(at * SECOND));
        assert_eq!(slow.last_away(119 * SECOND), None);
    }
}
