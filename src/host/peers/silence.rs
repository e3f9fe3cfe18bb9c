//! Detects a link on which the member no longer answers.
//!
//! QUIC's idle timeout does that only with frequent keep-alives, whose cost grows with the cluster. A link without
//! traffic needs no check, so this module monitors a link only while it carries packets. SWIM sends some to every
//! member in turn, and every second to a member that is down.

use crate::net::link::PathCounts;

/// The interval of QUIC's keep-alives on a node's links. Firewalls commonly forget a UDP flow after 30 s.
pub(in crate::host) const KEEP_ALIVE_MS: u64 = 20_000;
/// A link is dead once this many samples in a row have found its packets unanswered. Samples are a second apart, and a
/// stall of this process counts as one.
pub(super) const SAMPLES_MAX: u32 = 7;

#[derive(Default)]
pub(super) struct Silence {
    last: PathCounts,
    state: State,
}

#[derive(Clone, Copy, Default)]
enum State {
    /// A packet arrived just before the last sample. The next packet may only acknowledge it, and then gets no answer.
    #[default]
    Heard,
    Idle,
    Unanswered {
        samples: u32,
    },
}

impl Silence {
    /// Takes the link's current counters, and returns true if the link is dead.
    pub(super) fn sample(&mut self, path: PathCounts) -> bool {
        let last = std::mem::replace(&mut self.last, path);
        self.state = match self.state {
            _ if path.packets_received != last.packets_received => State::Heard,
            State::Unanswered { samples } => State::Unanswered { samples: samples + 1 },
            // QUIC repeats an unanswered packet at growing intervals, so a later sample sees one of them.
            State::Idle if path.packets_sent != last.packets_sent => State::Unanswered { samples: 1 },
            State::Heard | State::Idle => State::Idle,
        };
        matches!(self.state, State::Unanswered { samples } if samples >= SAMPLES_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the first sample at which a link with these totals of sent and received packets is dead.
    fn dead_at(totals: impl Fn(u64) -> (u64, u64)) -> Option<u64> {
        let mut silence = Silence::default();
        (0..100).find(|second| {
            let (packets_sent, packets_received) = totals(*second);
            silence.sample(PathCounts { packets_sent, packets_received, ..PathCounts::default() })
        })
    }

    #[test]
    fn only_a_link_with_unanswered_packets_is_dead() {
        assert_eq!(dead_at(|_| (5, 5)), None, "an idle link");
        assert_eq!(dead_at(|second| (5 + second.min(1), 5)), None, "a late acknowledgement");
        assert_eq!(dead_at(|second| (5 + second, 5 + second / 5)), None, "slow answers");
        assert_eq!(dead_at(|second| (5 + second, 5 + second.min(10))), Some(18), "a busy link that is cut");
        assert_eq!(dead_at(|second| (5 + u64::from(second >= 30), 5)), Some(36), "an idle link that is used again");
    }
}
