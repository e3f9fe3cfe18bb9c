//! Clock correction. Members exchange their wall-clock readings. A node uses its own clock while that is close to the
//! cluster's median, and the median otherwise.
//!
//! ```text
//! peers' wall clocks (datagrams) --heard--> Clocks --offset_us--> host::clock --> the rest of the node
//!        this machine's wall clock -----------^
//! ```
//!
//! Without correction, peers would refuse every write from a node whose clock is an hour ahead (its timestamps would
//! win for an hour), and values would expire an hour early on that node. Safety does not depend on this module: the
//! protocols that use the wall clock tolerate any clock.
//!
//! 1. A node sends its machine's raw clock, never the corrected one. Nodes that followed each other's corrections could
//!    drift away together.
//! 2. Only a majority can move the median, because a member that has not been heard counts as agreeing with this node.
//!    In a two-node cluster each node keeps its own time.
//! 3. Readings are stored as offsets from a steady clock, which never steps and keeps running during suspend. A step of
//!    the local wall clock is therefore detected, and a partitioned node keeps the cluster's time. Readings eventually
//!    expire, so that a paused virtual machine whose wall clock was then corrected is not held back forever.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::data::id::NodeId;

/// The first byte of a clock datagram. Membership datagrams start with a small version number, so the two cannot be
/// confused.
const TAG: u8 = b'T';
/// Length of a sampling window. A peer's clock is estimated from the least-delayed datagram of the current and the
/// previous window, because many datagrams arrive late after this process was stalled.
const WINDOW_US: u64 = 10_000_000;
/// How long a peer's last clock reading stays valid. An older reading is ignored only if this node lacks valid readings
/// from a majority of the members, counting itself.
const READING_VALID_US: u64 = 600_000_000;
/// The largest wall-clock time, in milliseconds, that fits in a hybrid logical clock timestamp.
const WALL_MS_MAX: u64 = (1 << 48) - 1;

/// Encodes this machine's wall clock as a datagram for its peers.
pub fn encode(wall_ms: u64) -> Bytes {
    let mut datagram = BytesMut::with_capacity(9);
    datagram.put_u8(TAG);
    datagram.put_u64(wall_ms);
    datagram.freeze()
}

/// Decodes the wall-clock time from a clock datagram. Returns `None` for any other datagram or an out-of-range time.
pub fn decode(mut datagram: &[u8]) -> Option<u64> {
    let is_clock = datagram.len() == 9 && datagram.get_u8() == TAG;
    is_clock.then(|| datagram.get_u64()).filter(|wall_ms| *wall_ms <= WALL_MS_MAX)
}

/// An estimate of a peer's wall clock, as its offset from this machine's steady clock. Network delay makes it slightly
/// too low.
struct Reading {
    heard_us: u64,
    /// Steady-clock time at which the current sampling window started.
    began_us: u64,
    best_us: i64,
    best_before_us: i64,
}

/// One node's estimates of all members' wall clocks, from which it derives its corrected time.
pub struct Clocks {
    /// Number of cluster members, including this node.
    members: usize,
    /// The largest distance from the median at which the local clock is used uncorrected.
    near_us: i64,
    readings: BTreeMap<NodeId, Reading>,
}

impl Clocks {
    /// Creates the estimator for a cluster of `members` nodes. `ahead_max_ms` is how far a write's timestamp may be
    /// ahead of a replica's clock; the local clock is corrected once it is more than half of that from the median.
    pub fn new(members: usize, ahead_max_ms: u64) -> Self {
        let near_us = i64::try_from(ahead_max_ms.saturating_mul(500)).unwrap_or(i64::MAX / 4);
        Self { members, near_us, readings: BTreeMap::new() }
    }

    /// Sets the peers from whose clocks the cluster's median time is computed, and discards the readings of all others.
    pub(crate) fn set_peers(&mut self, peers: &[NodeId]) {
        self.members = peers.len() + 1;
        self.readings.retain(|node, _| peers.contains(node));
    }

    /// Records a peer's wall-clock reading, received at `now_us` on this machine's steady clock.
    pub fn heard(&mut self, from: NodeId, wall_ms: u64, now_us: u64) {
        let ahead_us = (wall_ms.min(WALL_MS_MAX) * 1_000).cast_signed().saturating_sub_unsigned(now_us);
        let first = Reading { heard_us: now_us, began_us: now_us, best_us: ahead_us, best_before_us: ahead_us };
        let reading = self.readings.entry(from).or_insert(first);
        if reading.began_us.saturating_add(WINDOW_US) <= now_us {
            (reading.began_us, reading.best_before_us, reading.best_us) = (now_us, reading.best_us, ahead_us);
        }
        reading.best_us = reading.best_us.max(ahead_us);
        reading.heard_us = now_us;
    }

    /// Returns the corrected time as an offset from the steady clock, in microseconds. `own_us` is the offset of this
    /// machine's wall clock.
    ///
    /// The result is the local clock when that is near the median and the median when it is far. In between it changes
    /// continuously, so that a clock at the threshold does not make time jump back and forth.
    pub fn offset_us(&self, own_us: i64, now_us: u64) -> i64 {
        let mut all: Vec<i64> = self.others(now_us).collect();
        all.resize(self.members.max(all.len() + 1), own_us);
        all.sort_unstable();
        // An even number of members has two medians, and any value between them is acceptable.
        let median_us = own_us.clamp(all[(all.len() - 1) / 2], all[all.len() / 2]);
        let apart_us = own_us.saturating_sub(median_us);
        let far_us = self.near_us.saturating_mul(2);
        let kept_us = apart_us.saturating_abs().min(far_us.saturating_sub(apart_us.saturating_abs()).max(0));
        median_us + kept_us * apart_us.signum()
    }

    /// Returns true if enough members agree on the time that readings from the remaining members could not change it
    /// much.
    pub fn is_settled(&self, own_us: i64, now_us: u64) -> bool {
        let time_us = self.offset_us(own_us, now_us);
        let is_near = |clock_us: &i64| clock_us.abs_diff(time_us) <= self.near_us.unsigned_abs();
        let near = self.others(now_us).filter(is_near).count();
        if is_near(&own_us) { (near + 1) * 2 >= self.members } else { near * 2 > self.members }
    }

    fn others(&self, now_us: u64) -> impl Iterator<Item = i64> {
        let is_new = move |reading: &&Reading| reading.heard_us.saturating_add(READING_VALID_US) > now_us;
        let hears_majority = (self.readings.values().filter(is_new).count() + 1) * 2 > self.members;
        let valid = self.readings.values().filter(move |reading| hears_majority || is_new(reading));
        valid.map(|reading| reading.best_us.max(reading.best_before_us))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const AHEAD_MAX_MS: u64 = 500;
    const NEAR_US: i64 = 250_000;
    const HOUR_US: i64 = 3_600_000_000;
    /// The offset of the true time from the steady clock.
    const TRUE_US: i64 = 1_700_000_000_000_000;

    fn receive(clocks: &mut Clocks, node: u64, off_us: i64, sent_us: u64, late_us: u64) {
        let wall_ms = (TRUE_US + off_us).cast_unsigned().saturating_add(sent_us) / 1_000;
        clocks.heard(NodeId(node), wall_ms, sent_us + late_us);
    }

    /// Builds the estimates of one of `members` nodes from datagrams delayed by 0 to 7 ms.
    fn clocks(members: usize, others_us: &[i64]) -> Clocks {
        let mut clocks = Clocks::new(members, AHEAD_MAX_MS);
        for (node, off_us) in others_us.iter().enumerate() {
            (0..8_000).step_by(1_000).for_each(|late_us| receive(&mut clocks, node as u64, *off_us, 0, late_us));
        }
        clocks
    }

    fn off_us(members: usize, others_us: &[i64], own_us: i64) -> i64 {
        clocks(members, others_us).offset_us(TRUE_US + own_us, 8_000) - TRUE_US
    }

    #[test]
    fn a_far_off_clock_is_corrected_and_a_slightly_off_clock_is_not() {
        assert_eq!(off_us(3, &[0, 2_000], HOUR_US), 2_000);
        assert_eq!(off_us(3, &[0, 2_000], -HOUR_US), 0);
        assert_eq!(off_us(3, &[0, 2_000], 100_000), 100_000);
        assert_eq!(off_us(3, &[HOUR_US, 2_000], 0), 0, "the wrong clock is a peer's");
        assert_eq!(off_us(3, &[HOUR_US, -HOUR_US], 0), 0);
        assert_eq!(off_us(4, &[0, 0, 0], HOUR_US), 0);
        for (members, others) in [(1, &[][..]), (2, &[0]), (3, &[0]), (4, &[0, 0]), (5, &[0, 0])] {
            assert_eq!(off_us(members, others, HOUR_US), HOUR_US, "{others:?} are not a majority of {members}");
        }
    }

    #[test]
    fn a_corrected_peer_clock_takes_effect_within_two_windows() {
        let mut clocks = clocks(3, &[HOUR_US, HOUR_US]);
        assert_eq!(clocks.offset_us(TRUE_US, WINDOW_US), TRUE_US + HOUR_US, "the majority is an hour ahead");
        (1..=2).for_each(|span| receive(&mut clocks, 0, 0, span * WINDOW_US, 0));
        assert_eq!(clocks.offset_us(TRUE_US, 2 * WINDOW_US), TRUE_US);
    }

    #[test]
    fn a_partitioned_node_keeps_the_cluster_time_until_readings_expire() {
        let clocks = clocks(3, &[0, 0]);
        assert_eq!(clocks.offset_us(TRUE_US + HOUR_US, READING_VALID_US), TRUE_US);
        assert_eq!(clocks.offset_us(TRUE_US + HOUR_US, READING_VALID_US + 8_000), TRUE_US + HOUR_US);
    }

    #[test]
    fn readings_do_not_expire_while_a_majority_is_heard() {
        let mut clocks = clocks(3, &[0, 0]);
        (0..=2 * READING_VALID_US).step_by(1_000_000).for_each(|sent_us| receive(&mut clocks, 0, 0, sent_us, 0));
        assert_eq!(clocks.offset_us(TRUE_US + HOUR_US, 2 * READING_VALID_US), TRUE_US);
    }

    #[test]
    fn datagrams_delayed_by_a_stall_do_not_shift_the_time() {
        for paused_us in [5_000_000, 100_000_000] {
            let mut clocks = clocks(3, &[0, 0]);
            for sent_us in (1_000_000..paused_us).step_by(500_000) {
                (0..2).for_each(|node| receive(&mut clocks, node, 0, sent_us, paused_us - sent_us));
                assert_eq!(clocks.offset_us(TRUE_US, paused_us), TRUE_US);
            }
        }
    }

    #[test]
    fn the_time_is_settled_once_a_majority_agrees() {
        let settled =
            |members, others_us: &[i64], own_us| clocks(members, others_us).is_settled(TRUE_US + own_us, 8_000);
        assert!(settled(1, &[], 0) && settled(2, &[], 0), "no majority could outvote this node");
        assert!(!settled(3, &[], 0) && settled(3, &[0], 0));
        assert!(!settled(3, &[0], HOUR_US), "the third member must break the tie");
        assert!(settled(3, &[0, 0], HOUR_US));
        assert!(!settled(9, &[0, 0, 0, 0], HOUR_US) && settled(9, &[0, 0, 0, 0, 0], HOUR_US));
    }

    #[test]
    fn clock_datagrams_round_trip_and_other_datagrams_are_rejected() {
        assert_eq!(decode(&encode(1_700_000_000_000)), Some(1_700_000_000_000));
        assert_eq!(decode(&encode(u64::MAX)), None, "too large for a timestamp");
        assert_eq!(decode(&encode(7)[..8]), None);
        assert_eq!(decode(&[2; 9]), None);
        assert_eq!(decode(b""), None);
    }

    proptest! {
        #[test]
        fn a_minority_of_wrong_clocks_cannot_move_the_time(
            right in prop::collection::vec(-100_000_i64..100_000, 3..6),
            wrong in prop::collection::vec(any::<i32>(), 0..3),
            own in any::<prop::sample::Index>(),
        ) {
            prop_assume!(wrong.len() < right.len());
            let mut all: Vec<i64> = right.iter().copied().chain(wrong.iter().map(|off| i64::from(*off) * 10)).collect();
            let own_us = all.remove(own.index(all.len()));
            // Readings are in whole milliseconds.
            prop_assert!(off_us(all.len() + 1, &all, own_us).abs() <= 101_000 + NEAR_US);
        }

        #[test]
        fn the_correction_is_continuous(
            others in prop::collection::vec(-1_000_000_i64..1_000_000, 0..6),
            unheard in 1_usize..4,
            own_us in -2_000_000_i64..2_000_000,
            more_us in 0_i64..10_000,
        ) {
            let members = others.len() + unheard;
            let (before, after) = (off_us(members, &others, own_us), off_us(members, &others, own_us + more_us));
            prop_assert!((after - before).abs() <= more_us);
        }
    }
}
