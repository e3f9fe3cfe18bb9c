//! One direction of a link of limited bandwidth. As in QUIC, each stream keeps the order of its messages, and the stream with the
//! highest priority sends the next segment.

use std::collections::{BTreeMap, VecDeque};

const BITS_PER_US: u64 = 100;
/// A stream of higher priority waits for at most this many bytes.
const SEGMENT_BYTES: usize = 16 << 10;

pub(super) struct Link<T> {
    /// The streams by their priorities. Nothing limits their length but the workload, which is bounded in time.
    streams: BTreeMap<i32, Stream<T>>,
    is_busy: bool,
}

struct Stream<T> {
    /// The waiting messages, each with its unsent bytes.
    queue: VecDeque<(usize, T)>,
    last_arrival_us: u64,
}

pub(super) struct Segment<T> {
    /// The time for which the segment occupies the link.
    pub busy_us: u64,
    /// The message that ends with this segment, and the time of its arrival.
    pub completed: Option<(T, u64)>,
}

impl<T> Link<T> {
    pub fn idle() -> Self {
        Self { streams: BTreeMap::new(), is_busy: false }
    }

    /// Queues a message. Returns true if the link was idle, so that the caller must start it.
    pub fn push(&mut self, priority: i32, bytes: usize, message: T) -> bool {
        let stream = self.streams.entry(priority).or_insert(Stream { queue: VecDeque::new(), last_arrival_us: 0 });
        stream.queue.push_back((bytes, message));
        !std::mem::replace(&mut self.is_busy, true)
    }

    /// Sends the next segment, which then travels for `delay_us`. Returns `None` if the link has become idle.
    pub fn transmit(&mut self, now_us: u64, delay_us: u64) -> Option<Segment<T>> {
        let stream = self.streams.values_mut().rfind(|stream| !stream.queue.is_empty());
        self.is_busy = stream.is_some();
        let stream = stream?;
        let (unsent, message) = stream.queue.pop_front()?;
        let busy_us = (8 * unsent.min(SEGMENT_BYTES) as u64).div_ceil(BITS_PER_US);
        if unsent > SEGMENT_BYTES {
            stream.queue.push_front((unsent - SEGMENT_BYTES, message));
            return Some(Segment { busy_us, completed: None });
        }
        stream.last_arrival_us = (now_us + busy_us + delay_us).max(stream.last_arrival_us + 1);
        Some(Segment { busy_us, completed: Some((message, stream.last_arrival_us)) })
    }

    /// Returns true if messages wait for the link.
    pub fn has_backlog(&self) -> bool {
        self.streams.values().any(|stream| !stream.queue.is_empty())
    }

    /// Drops the waiting messages, as the end of the sender's process does.
    pub fn clear(&mut self) {
        self.streams.values_mut().for_each(|stream| stream.queue.clear());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_overtakes_only_the_streams_of_lower_priority() {
        let (mut link, mut arrivals) = (Link::idle(), Vec::new());
        assert!(link.push(0, 1_250_000, "large"));
        let mut now_us = link.transmit(0, 0).unwrap().busy_us;
        assert!(!link.push(0, 10, "small") && !link.push(-1, 10, "background") && !link.push(1, 10, "probe"));
        // The delay falls faster than the time passes, which must not reorder a stream.
        while let Some(Segment { busy_us, completed }) = link.transmit(now_us, 200_000 - 3 * now_us / 2) {
            now_us += busy_us;
            arrivals.extend(completed.map(|(message, at_us)| (message, now_us / 1_000, at_us)));
        }
        let sent = Vec::from_iter(arrivals.iter().map(|(message, sent_ms, _)| (*message, *sent_ms)));
        assert_eq!(sent, [("probe", 1), ("large", 100), ("small", 100), ("background", 100)]);
        assert_eq!(arrivals[2].2, arrivals[1].2 + 1);
        assert!(link.push(0, 10, "next"));
    }
}
