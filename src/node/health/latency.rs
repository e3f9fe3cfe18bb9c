//! Estimates one peer's latency by timing some of the questions that it gets.

use std::collections::VecDeque;

use super::PROBE_US;
use crate::wire::message::Ticket;

/// The longest round trip of a local network.
pub(super) const NEAR_US: u64 = 5_000;
/// The assumed 99th percentile of a peer that has not answered yet.
pub(super) const HIGH_FIRST_US: u64 = 20_000;
/// A later answer counts as having taken this long.
pub(super) const SAMPLE_MAX_US: u64 = 1_000_000;
/// A 99th percentile above `HIGH_FIRST_US` falls with this time constant, however few answers arrive.
const DECAY_US: u64 = 4_000_000;
/// The round trip is the shortest of this many samples, so that one pause does not make a peer slow.
pub(super) const SAMPLES: usize = 4;
/// The most questions that are timed at once. A further one replaces the oldest.
const TIMED_MAX: usize = 32;
/// A busy machine prolongs a handshake. Up to this many probes therefore check one that suggests a distant peer.
const CHECKS: u8 = 3;

pub(super) struct Latency {
    /// The latest samples, newest first.
    samples: Option<[u64; SAMPLES]>,
    /// The shortest sample on the present link.
    least_us: u64,
    /// Rises in large steps when exceeded, and otherwise falls in small ones.
    high_us: u64,
    raised_us: u64,
    /// The time of the latest timed answer, or 0 if there was none.
    pub measured_us: u64,
    /// The unanswered questions with their send times, oldest first.
    timed: VecDeque<(Ticket, u64)>,
    checks_left: u8,
}

impl Default for Latency {
    fn default() -> Self {
        let farthest = Self::of_handshake(SAMPLE_MAX_US);
        Self { samples: None, checks_left: 0, ..farthest }
    }
}

impl Latency {
    pub fn of_handshake(round_trip_us: u64) -> Self {
        let least_us = round_trip_us.min(SAMPLE_MAX_US);
        Self {
            samples: Some([least_us; SAMPLES]),
            least_us,
            high_us: HIGH_FIRST_US,
            raised_us: 0,
            measured_us: 0,
            timed: VecDeque::new(),
            checks_left: CHECKS,
        }
    }

    pub fn round_trip_us(&self) -> Option<u64> {
        self.samples?.into_iter().min()
    }

    pub fn high_us(&self) -> u64 {
        self.high_us
    }

    pub fn has_slowed(&self) -> bool {
        self.round_trip_us().is_some_and(|round_trip_us| round_trip_us > NEAR_US.max(2 * self.least_us))
    }

    /// Returns true if another probe should check the handshake's figure.
    pub fn take_check(&mut self) -> bool {
        let is_due = self.checks_left > 0 && self.least_us > NEAR_US;
        self.checks_left -= u8::from(is_due);
        is_due
    }

    /// Times a question, unless a recent one is being timed.
    pub fn time_some(&mut self, ticket: Ticket, now_us: u64) {
        if self.timed.back().is_none_or(|(_, sent_us)| now_us >= sent_us + PROBE_US) {
            self.time(ticket, now_us);
        }
    }

    pub fn time(&mut self, ticket: Ticket, now_us: u64) {
        if self.timed.len() == TIMED_MAX {
            self.timed.pop_front();
        }
        self.timed.push_back((ticket, now_us));
    }

    pub fn forget_questions(&mut self) {
        self.timed.clear();
    }

    /// Takes a sample if the answer with this ticket belongs to a timed question.
    pub fn measure(&mut self, ticket: Ticket, now_us: u64) {
        let Some(at) = self.timed.iter().position(|(timed, _)| *timed == ticket) else { return };
        let sent_us = self.timed[at].1;
        self.timed.drain(..=at);
        let took_us = now_us.saturating_sub(sent_us).min(SAMPLE_MAX_US);
        let samples = self.samples.get_or_insert([took_us; SAMPLES]);
        samples.rotate_right(1);
        samples[0] = took_us;
        self.least_us = self.least_us.min(took_us);
        let step_us = (self.high_us / 64).max(12);
        if took_us <= self.high_us {
            let excess_us = self.high_us.saturating_sub(took_us.max(HIGH_FIRST_US));
            let decay_us = excess_us * now_us.saturating_sub(self.measured_us).min(DECAY_US) / DECAY_US;
            self.high_us = self.high_us.saturating_sub(step_us / 12 + decay_us);
        } else if sent_us >= self.raised_us {
            // The answers that one pause has held up count once.
            (self.high_us, self.raised_us) = (took_us.min(self.high_us + step_us * 8), now_us);
        }
        self.measured_us = now_us;
    }
}

/// Returns the least 99th percentile that is assumed for this round trip.
pub(super) fn with_margin(round_trip_us: u64) -> u64 {
    round_trip_us + round_trip_us / 8
}

pub(super) fn is_much_slower(one_us: u64, other_us: u64) -> bool {
    one_us >= (4 * other_us).max(other_us + 10_000)
}
