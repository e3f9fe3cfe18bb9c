//! Detects that this node was recently stalled or partitioned.
//!
//! Commands sent during the outage can arrive after the client has timed out and retried on another node. Redis
//! commands carry no operation ID, so they cannot be deduplicated. While late commands are possible, the RESP server
//! first checks whether the client has disconnected (`api::resp::connection`).

use std::sync::atomic::{AtomicU64, Ordering};

/// The longest interval in microseconds between two calls of [`StallDetector::heartbeat`] in a running process.
pub const HEARTBEAT_US: u64 = 100_000;
/// A gap this long between two calls of [`StallDetector::heartbeat`] means that the process was stalled.
const STALL_US: u64 = 250_000;
/// Members probe each other regularly, so this long without a datagram from any peer means a partition.
const PARTITION_US: u64 = 1_000_000;
/// The longest TCP retransmission timeout. TCP backs off exponentially, so data sent during an outage can arrive about
/// as long after it as the outage lasted, up to this limit.
const RETRANSMIT_MAX_US: u64 = 120_000_000;

/// A period in which this node was stalled or partitioned.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Absence {
    pub since_us: u64,
    pub lasted_us: u64,
    /// The time since the stall or network partition ended.
    pub over_us: u64,
}

impl Absence {
    /// Returns true if a client whose previous input arrived `idle_us` ago has reached this node during the outage, so that
    /// the network holds back none of its commands. The first second proves nothing, because the outage may have begun
    /// that long after the last datagram from a peer.
    pub(crate) fn spared_client(&self, idle_us: u64) -> bool {
        let before_end_us = idle_us.checked_sub(self.over_us);
        before_end_us.is_some_and(|us| us < PARTITION_US && us + PARTITION_US <= self.lasted_us)
    }
}

/// Tracks heartbeats and peer traffic to detect stalls and partitions. Times are microseconds on a clock that keeps
/// running while the machine is suspended; 0 means never.
#[derive(Debug)]
pub struct StallDetector {
    /// The time without a datagram from any peer that counts as a network partition.
    partition_us: u64,
    heartbeat_us: AtomicU64,
    peer_seen_us: AtomicU64,
    /// The start of this node's latest stall or network partition. `back_us` is its end, and commands sent during it
    /// may arrive until `until_us`.
    away_us: AtomicU64,
    back_us: AtomicU64,
    until_us: AtomicU64,
}

impl StallDetector {
    /// Creates a detector for a cluster whose members probe each other every `probe_period_ms`.
    pub fn new(probe_period_ms: u64) -> Self {
        let partition_us = PARTITION_US.max(probe_period_ms.saturating_mul(2_000));
        let [heartbeat_us, peer_seen_us, away_us, back_us, until_us] = [const { AtomicU64::new(0) }; 5];
        Self { partition_us, heartbeat_us, peer_seen_us, away_us, back_us, until_us }
    }

    /// Records that the process is running at `now_us`. Must be called at least every [`HEARTBEAT_US`].
    pub fn heartbeat(&self, now_us: u64) {
        let heartbeat_us = self.heartbeat_us.load(Ordering::Relaxed);
        if is_long(heartbeat_us, now_us, STALL_US) {
            self.record_outage(heartbeat_us, now_us);
        }
        // Store this last, or a concurrent reader could miss the outage.
        self.heartbeat_us.store(now_us, Ordering::Release);
    }

    /// Records that a datagram arrived from a peer.
    pub fn peer_seen(&self, now_us: u64) {
        let peer_seen_us = self.peer_seen_us.swap(now_us, Ordering::Relaxed);
        if is_long(peer_seen_us, now_us, self.partition_us) {
            self.record_outage(peer_seen_us, now_us);
        }
    }

    fn record_outage(&self, away_us: u64, now_us: u64) {
        self.away_us.store(away_us, Ordering::Relaxed);
        self.back_us.store(now_us, Ordering::Relaxed);
        let retransmit_us = now_us.saturating_sub(away_us).min(RETRANSMIT_MAX_US);
        self.until_us.store(now_us + retransmit_us, Ordering::Relaxed);
    }

    /// Returns this node's latest stall or network partition, if commands that clients sent during it may still arrive.
    pub fn last_away(&self, now_us: u64) -> Option<Absence> {
        let absence = |since_us, back_us: u64| Absence {
            since_us,
            lasted_us: back_us.saturating_sub(since_us),
            over_us: now_us.saturating_sub(back_us),
        };
        let heartbeat_us = self.heartbeat_us.load(Ordering::Acquire);
        if is_long(heartbeat_us, now_us, STALL_US) {
            return Some(absence(heartbeat_us, now_us));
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
    fn only_input_near_the_end_of_an_outage_shows_that_its_client_was_spared() {
        let spared = |lasted_us, idle_us| Absence { since_us: 1, lasted_us, over_us: SECOND }.spared_client(idle_us);
        assert!(spared(5 * SECOND, SECOND + 1));
        assert!(!spared(5 * SECOND, SECOND - 1), "after the outage");
        assert!(!spared(5 * SECOND, 3 * SECOND), "the client may have been cut off later");
        assert!(!spared(SECOND, SECOND + 1), "perhaps before the outage");
    }

    #[test]
    fn a_stall_is_reported_for_as_long_as_it_lasted() {
        let detector = StallDetector::new(500);
        assert_eq!(detector.last_away(9 * SECOND), None, "it has just started");
        detector.heartbeat(10 * SECOND);
        assert_eq!(detector.last_away(10 * SECOND + HEARTBEAT_US), None);
        let away = |over_us| Some(Absence { since_us: 10 * SECOND, lasted_us: 5 * SECOND, over_us });
        assert_eq!(detector.last_away(15 * SECOND), away(0), "before the next heartbeat");
        (150..200).for_each(|at| detector.heartbeat(at * HEARTBEAT_US));
        assert_eq!(detector.last_away(20 * SECOND - 1), away(5 * SECOND - 1));
        assert_eq!(detector.last_away(20 * SECOND), None);
    }

    #[test]
    fn a_partition_is_reported_once_peers_are_reachable_again() {
        let detector = StallDetector::new(500);
        let mut reported = Vec::new();
        for at in 0..60 {
            let now_us = SECOND + at * HEARTBEAT_US;
            detector.heartbeat(now_us);
            // No outage is reported at start-up or during the partition, when local clients have no other node.
            if (15..20).contains(&at) || at >= 35 {
                detector.peer_seen(now_us);
            }
            reported.push(detector.last_away(now_us).is_some());
        }
        let back: Vec<usize> = (0..60).filter(|at| reported[*at]).collect();
        assert_eq!(back, (35..51).collect::<Vec<_>>(), "no peer traffic since tick 19");
        let slow = StallDetector::new(60_000);
        [1, 60, 119].iter().for_each(|at| slow.peer_seen(at * SECOND));
        assert_eq!(slow.last_away(119 * SECOND), None);
    }
}
