//! Measures the recent packet loss to one member. QUIC's own counters cover a link's whole lifetime, in which a fault that
//! began a minute ago would not show.

/// A period ends once it has lasted this long and has at least [`PERIOD_PACKETS_MIN`] packets.
const PERIOD_US: u64 = 10_000_000;
const PERIOD_PACKETS_MIN: u64 = 50;
/// Fewer lost packets than this are not reported, because they would be a large share of an idle link's traffic.
const LOST_MIN: u64 = 5;

#[derive(Clone, Copy, Default)]
struct Packets {
    sent: u64,
    lost: u64,
}

/// The packets that were sent to one member, and lost, in the current period and the one before it.
#[derive(Default)]
pub(super) struct LossWindow {
    /// The link's counters at the latest sample, or `None` before the first.
    sampled: Option<Packets>,
    previous: Packets,
    current: Packets,
    current_since_us: u64,
}

impl LossWindow {
    /// Adds the traffic since the previous sample. `sent` and `lost` are the link's totals, which restart with each link.
    ///
    /// A link's first sample is only a baseline, because it includes handshake packets that were lost while the member
    /// was still starting.
    pub(super) fn sample(&mut self, now_us: u64, sent: u64, lost: u64) {
        if now_us >= self.current_since_us + PERIOD_US && self.current.sent >= PERIOD_PACKETS_MIN {
            self.previous = std::mem::take(&mut self.current);
        }
        if self.current.sent == 0 {
            self.current_since_us = now_us;
        }
        let before = self.sampled.replace(Packets { sent, lost });
        let Some(before) = before.filter(|before| before.sent <= sent && before.lost <= lost) else { return };
        self.current.sent += sent - before.sent;
        self.current.lost += lost - before.lost;
    }

    /// Returns the lost share of the recent packets in thousandths, or 0 if only a few were lost.
    pub(super) fn permille(&self) -> u64 {
        let (sent, lost) = (self.previous.sent + self.current.sent, self.previous.lost + self.current.lost);
        if lost < LOST_MIN { 0 } else { lost * 1_000 / sent.max(lost) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_recent_loss_counts() {
        let (mut window, mut now_us, mut sent, mut lost) = (LossWindow::default(), 0, 0, 0);
        let mut after = |seconds: u64, lost_of_100: u64| {
            for _ in 0..seconds {
                (now_us, sent, lost) = (now_us + 1_000_000, sent + 100, lost + lost_of_100);
                window.sample(now_us, sent, lost);
            }
            window.permille()
        };
        assert_eq!(after(2, 4), 0, "too few packets were lost");
        assert_eq!(after(3_600, 0), 0);
        assert_eq!(after(20, 30), 300);
        assert_eq!(after(20, 0), 0);
    }

    #[test]
    fn the_first_sample_of_each_link_is_only_a_baseline() {
        let mut window = LossWindow::default();
        window.sample(1, 20, 10);
        assert_eq!(window.permille(), 0);
        window.sample(2, 100, 18);
        window.sample(3, 12, 9);
        window.sample(4, 32, 11);
        assert_eq!(window.permille(), 100);
    }
}
