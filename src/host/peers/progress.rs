//! Detects a link that is busy with a backlog of frames, so that the lanes do not repeat a transfer that is still on its way.

use crate::net::link::Flow;

/// A link makes progress if it has moved this many bytes since the last sample. Keep-alives and gossip move far fewer.
const PROGRESS_BYTES: u64 = 8 << 10;
/// A link has a backlog if this many of its queued bytes have not left.
const BACKLOG_BYTES: u64 = 64 << 10;
/// A full queue may have dropped a request, and a link can stay busy for good. After this many samples, the lanes therefore hear nothing
/// for `PAUSE_SAMPLES`, which lets all their timers expire.
const BUSY_SAMPLES_MAX: u32 = 300;
const PAUSE_SAMPLES: u32 = 7;

#[derive(Default)]
pub(super) struct Progress {
    last: Flow,
    /// QUIC does not report this figure. The estimate is too low by the overhead of the packets.
    unsent_bytes: u64,
    busy_samples: u32,
    idle_samples: u32,
}

impl Progress {
    /// Takes the link's current counters once a second. Returns true if a backlog has advanced in either direction.
    pub(super) fn sample(&mut self, flow: Flow) -> bool {
        let last = std::mem::replace(&mut self.last, flow);
        // The counters of a new link start again at 0.
        if flow.sent_bytes < last.sent_bytes {
            self.unsent_bytes = 0;
        }
        let sent_bytes = flow.sent_bytes.saturating_sub(last.sent_bytes);
        let queued_bytes = flow.queued_bytes.saturating_sub(last.queued_bytes);
        self.unsent_bytes = (self.unsent_bytes + queued_bytes).saturating_sub(sent_bytes);
        let is_busy = self.unsent_bytes >= BACKLOG_BYTES && sent_bytes >= PROGRESS_BYTES
            || flow.is_mid_frame && flow.received_bytes >= last.received_bytes + PROGRESS_BYTES;
        let is_reported = is_busy && self.busy_samples < BUSY_SAMPLES_MAX;
        self.busy_samples += u32::from(is_reported);
        self.idle_samples = if is_reported { 0 } else { self.idle_samples + 1 };
        if self.idle_samples >= PAUSE_SAMPLES {
            (self.busy_samples, self.idle_samples) = (0, 0);
        }
        is_reported
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the seconds in which a link with these counters counts as busy.
    fn busy(seconds: u64, flow: impl Fn(u64) -> Flow) -> Vec<u64> {
        let mut progress = Progress::default();
        (1..=seconds).filter(|second| progress.sample(flow(*second))).collect()
    }

    #[test]
    fn a_sender_is_busy_until_its_backlog_has_left_or_stops() {
        let sends = |upto: u64| {
            move |second: u64| Flow {
                queued_bytes: 4_000_000,
                sent_bytes: second.min(upto) * 1_000_000,
                ..Flow::default()
            }
        };
        assert_eq!([busy(9, sends(4)), busy(9, sends(2))], [vec![1, 2, 3], vec![1, 2]]);
        assert!(
            busy(9, |second| Flow { queued_bytes: second << 20, sent_bytes: second << 20, ..Flow::default() })
                .is_empty()
        );
    }

    #[test]
    fn a_receiver_is_busy_only_while_a_partial_frame_grows() {
        let receives = |is_mid_frame| {
            move |second: u64| Flow { received_bytes: second.min(3) << 20, is_mid_frame, ..Flow::default() }
        };
        assert_eq!([busy(9, receives(true)), busy(9, receives(false))], [vec![1, 2, 3], vec![]]);
    }

    #[test]
    fn a_link_that_stays_busy_lets_the_timers_expire_at_times() {
        let seconds = busy(310, |second| Flow { received_bytes: second << 20, is_mid_frame: true, ..Flow::default() });
        assert_eq!(seconds[298..], [299, 300, 308, 309, 310]);
    }
}
