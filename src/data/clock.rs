//! Timestamps and the hybrid logical clock (HLC). Callers pass in the current time; this module never reads a clock.
//!
//! Last-writer-wins order, expiry and the age of operation IDs use the wall clock. Timeouts use the monotonic clock.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::id::Incarnation;

/// A reading of a machine's monotonic clock and wall clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Now {
    /// Microseconds on the monotonic clock, from an arbitrary origin.
    pub mono_us: u64,
    /// Unix time in milliseconds according to this node. It may jump in either direction.
    pub wall_ms: u64,
}

/// A hybrid logical timestamp: Unix milliseconds in the upper 48 bits and a logical counter in the lower 16. See
/// Kulkarni et al., "Logical Physical Clocks", 2014.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Default)]
pub struct Hlc(pub u64);

impl Hlc {
    /// Returns the earliest timestamp in the given Unix millisecond.
    pub fn from_wall_ms(wall_ms: u64) -> Self {
        Self(wall_ms << 16)
    }

    /// Returns the earliest timestamp in the given Unix microsecond. Each microsecond has 64 values of the logical counter.
    pub(crate) fn from_wall_us(wall_us: u64) -> Self {
        Self(Self::from_wall_ms(wall_us / 1_000).0 + wall_us % 1_000 * 64)
    }

    /// Returns the timestamp's Unix time in milliseconds.
    pub fn wall_ms(self) -> u64 {
        self.0 >> 16
    }
}

impl fmt::Debug for Hlc {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        write!(out, "{}+{}", self.wall_ms(), self.0 & 0xffff)
    }
}

/// The point in time at which expiry is evaluated.
///
/// Values normally expire by the wall clock. But the GC watermark (the agreed time below which no new write can appear)
/// can be ahead of it, if all clocks were fast when the watermark was agreed. Other replicas may already have
/// garbage-collected values that expired below the watermark, so this replica treats them as expired too. Later writes
/// have timestamps above the watermark and follow the clock alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AsOf {
    /// The wall clock as Unix time in milliseconds.
    pub wall_ms: u64,
    /// The partition's GC watermark (the agreed time below which no new write can appear), or 0 if the wall clock has
    /// passed it.
    pub floor: Hlc,
}

impl AsOf {
    /// Returns true if a value has expired, given its expiry `at_ms` and the timestamp of the write that set that
    /// expiry.
    pub fn has_ended(self, stamp: Stamp, at_ms: u64) -> bool {
        at_ms <= self.wall_ms || stamp.hlc < self.floor && at_ms <= self.floor.wall_ms()
    }

    /// Returns true if the wall clock is behind the time up to which garbage collection may have dropped expired values
    /// (the GC watermark). Values may then count as expired before the clock says so.
    pub fn is_behind(self) -> bool {
        self.floor.wall_ms() > self.wall_ms
    }
}

/// The last-writer-wins timestamp of a write. It is unique, because a writer (one incarnation of a node) never issues
/// the same time twice.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Debug)]
pub struct Stamp {
    /// The time of the write.
    pub hlc: Hlc,
    /// The writer ID of the node that made the write. It breaks ties between equal times.
    pub incarnation: Incarnation,
}

/// The default limit on how far a timestamp may be ahead of a replica's clock before the replica rejects it.
const NEAR_MS: u64 = 500;

/// A hybrid logical clock, which issues the timestamps of writes.
#[derive(Clone, Copy, Debug, Default)]
pub struct HybridClock {
    last: Hlc,
    /// The latest reading of the wall clock in microseconds. It is apart from `last`, because no timestamp need have used it.
    reading: Hlc,
}

impl HybridClock {
    /// Returns a timestamp later than `observed` and than the clock's last timestamp, and no earlier than the wall
    /// clock.
    ///
    /// If `observed` is far ahead of the wall clock, the result exceeds it but this clock does not advance to it.
    /// Replicas would otherwise reject every later timestamp from this clock.
    pub fn tick(&mut self, now: Now, observed: Hlc) -> Hlc {
        let own = self.next(now);
        let given = own.max(Hlc(observed.0 + 1));
        self.last = if given.wall_ms() <= now.wall_ms.saturating_add(NEAR_MS) { given } else { own };
        given
    }

    /// Returns the next timestamp without advancing the clock. A caller that uses a later timestamp instead must make
    /// it unique itself: [`tick`](Self::tick) does not remember timestamps that it issued far ahead of the wall clock.
    pub fn next(&self, now: Now) -> Hlc {
        Hlc(Hlc::from_wall_ms(now.wall_ms).max(self.reading).0.max(self.last.0 + 1))
    }

    /// Takes a reading of this node's wall clock that is finer than [`Now`], as the least value of the next timestamps.
    pub(crate) fn advance_to(&mut self, wall_us: u64) {
        self.reading = Hlc::from_wall_us(wall_us);
    }

    /// Resets the clock, as a restart would, if the wall clock was set back so far that replicas would reject this
    /// clock's timestamps. Replicas accept timestamps up to `bound_ms` ahead. Returns true if the clock was reset.
    pub fn begins_anew(&mut self, now: Now, bound_ms: u64) -> bool {
        let is_ahead = self.last.wall_ms() > now.wall_ms.saturating_add(bound_ms.max(NEAR_MS));
        if is_ahead {
            self.last = Hlc(0);
        }
        is_ahead
    }

    /// Advances the clock to a timestamp from another node. Returns false and changes nothing if the timestamp is more
    /// than `bound_ms` ahead of the wall clock, so that one wrong clock cannot drag the others along.
    #[must_use]
    pub fn observe(&mut self, now: Now, seen: Hlc, bound_ms: u64) -> bool {
        if seen.wall_ms() > now.wall_ms.saturating_add(bound_ms) {
            return false;
        }
        self.last = self.last.max(seen);
        true
    }

    /// Returns the latest timestamp that the clock has advanced to.
    pub fn last(&self) -> Hlc {
        self.last
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_increase_when_the_wall_clock_goes_back() {
        let mut clock = HybridClock::default();
        let first = clock.tick(Now { mono_us: 0, wall_ms: 5_000 }, Hlc(0));
        let second = clock.tick(Now { mono_us: 1, wall_ms: 1_000 }, Hlc(0));
        assert!(second > first);
        let third = clock.tick(Now { mono_us: 2, wall_ms: 1_000 }, Hlc::from_wall_ms(9_000));
        assert!(third > Hlc::from_wall_ms(9_000));
    }

    #[test]
    fn a_far_future_timestamp_is_exceeded_without_advancing_the_clock() {
        let mut clock = HybridClock::default();
        let now = Now { mono_us: 0, wall_ms: 1_000 };
        let far = Hlc::from_wall_ms(9_000);
        assert!(clock.tick(now, far) > far && clock.next(now) < far);
        let next = clock.tick(now, Hlc(0));
        assert!(next < far, "replicas would reject that timestamp");
        assert!(!clock.begins_anew(now, 500) && clock.tick(now, Hlc(0)) > next);
        // The wall clock was ahead and has been corrected.
        let ahead = clock.tick(Now { mono_us: 1, wall_ms: 9_000 }, Hlc(0));
        assert!(clock.tick(now, Hlc(0)) > ahead && !clock.begins_anew(now, 10_000), "the lead is within the bound");
        assert!(clock.begins_anew(now, 500) && clock.tick(now, Hlc(0)) < next, "as after a restart");
    }

    #[test]
    fn a_timestamp_beyond_the_bound_is_rejected() {
        let mut clock = HybridClock::default();
        let now = Now { mono_us: 0, wall_ms: 1_000 };
        assert!(!clock.observe(now, Hlc::from_wall_ms(1_501), 500));
        assert!(clock.observe(now, Hlc::from_wall_ms(1_500), 500));
        assert!(clock.tick(now, Hlc(0)) > Hlc::from_wall_ms(1_500));
    }
}
