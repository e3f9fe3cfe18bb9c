//! Backpressure and load shedding for pipelining connections.

/// A node's capacity for pipelined commands in flight, as a multiple of the number of requests that it runs at once.
/// The queue then holds about 250 ms of work, which lets each connection read and write in efficient bursts.
const QUEUED_PER_SLOT: usize = 4;
/// One connection may have `1 / FREE_SHARE` of the node's free capacity for pipelined commands in flight.
const FREE_SHARE: usize = 4;

/// The shortest interval between two measurements of a connection's backlog of waiting commands.
const SAMPLE_US: u64 = 100_000;
/// For this long after a connection reaches its limit of commands in flight, its backlog is only measured. The largest
/// backlog in that period is the baseline for detecting growth.
const BASELINE_US: u64 = 500_000;
/// A connection's waiting commands are not refused before it has been at its limit of commands in flight for this long,
/// so that a short stall refuses no commands.
const GRACE_US: u64 = 1_000_000;
/// How long a client is treated as open-loop (sending without waiting for replies) after its growing backlog was
/// refused. In that time, any new backlog is refused once it has lasted `OPEN_LOOP_GRACE_US`, even if it does not grow.
const OPEN_LOOP_US: u64 = 5_000_000;
const OPEN_LOOP_GRACE_US: u64 = 250_000;

/// Returns how many commands one connection may have in flight (its window). `limit` is the sum of the shards' limits
/// on running requests, and `in_flight` is the number of requests in flight on the whole node.
///
/// The window is a share of the free capacity, so busy connections converge on equal windows and the node need not
/// count them. The capacity is at most 3/4 of `requests_max`, at which requests are refused. The window is at least 1,
/// so every connection progresses.
pub(crate) fn pipeline_window(limit: usize, in_flight: usize, requests_max: usize) -> usize {
    let capacity = limit.saturating_mul(QUEUED_PER_SLOT).min(requests_max / 4 * 3);
    (capacity.saturating_sub(in_flight) / FREE_SHARE).max(1)
}

/// Decides whether a connection that is held back by [`pipeline_window`] must have its backlog refused.
///
/// A closed-loop client (a fixed pipeline depth, or a bulk load limited by TCP) has a constant backlog, and slowing it
/// down is enough. An open-loop client keeps sending at its own rate, so its backlog and its latency would grow for as
/// long as the overload lasts. Only a growing backlog is shed.
#[derive(Default)]
pub(crate) struct Throttle {
    episode: Option<Episode>,
    open_loop_until_us: u64,
}

/// A period during which a connection continuously had commands waiting on its limit of commands in flight.
struct Episode {
    since_us: u64,
    sampled_us: u64,
    /// The initial sizes in bytes of the connection's waiting commands and of all its unanswered commands. Both must
    /// grow before commands are refused, because a change of the connection's in-flight limit only moves commands
    /// between waiting and in flight.
    baseline: Option<(usize, usize)>,
}

impl Throttle {
    /// Records that commands are waiting because the connection is at its limit of commands in flight.
    pub(crate) fn hold(&mut self, now_us: u64) {
        self.episode.get_or_insert(Episode { since_us: now_us, sampled_us: now_us, baseline: None });
    }

    /// Records that no commands are waiting on the connection's limit of commands in flight.
    pub(crate) fn release(&mut self) {
        self.episode = None;
    }

    pub(crate) fn is_held(&self) -> bool {
        self.episode.is_some()
    }

    /// Returns true if the connection should read its pending input and call [`sample`](Self::sample).
    pub(crate) fn is_sample_due(&self, now_us: u64) -> bool {
        self.episode.as_ref().is_some_and(|episode| now_us >= episode.sampled_us + SAMPLE_US)
    }

    /// Records the size of the commands that wait and of those in flight. Returns true if the waiting commands must be
    /// refused.
    pub(crate) fn sample(&mut self, now_us: u64, waiting_bytes: usize, in_flight_bytes: usize) -> bool {
        let Some(episode) = &mut self.episode else { return false };
        episode.sampled_us = now_us;
        let (held_us, total_bytes) = (now_us.saturating_sub(episode.since_us), waiting_bytes + in_flight_bytes);
        if episode.since_us < self.open_loop_until_us {
            return held_us >= OPEN_LOOP_GRACE_US;
        }
        let (base_waiting, base_total) = episode.baseline.get_or_insert((waiting_bytes, total_bytes));
        if held_us <= BASELINE_US {
            (*base_waiting, *base_total) = (waiting_bytes.max(*base_waiting), total_bytes.max(*base_total));
        }
        let has_grown = 2 * waiting_bytes > 3 * *base_waiting && 2 * total_bytes > 3 * *base_total;
        let must_shed = has_grown && held_us >= GRACE_US;
        if must_shed {
            self.open_loop_until_us = now_us + OPEN_LOOP_US;
        }
        must_shed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Throttles a connection from `start_ms` on, with the waiting and in-flight bytes that `backlog` returns for each
    /// elapsed time. Returns the milliseconds until it is shed, if that happens within a minute.
    fn shed_after(throttle: &mut Throttle, start_ms: u64, backlog: impl Fn(usize) -> (usize, usize)) -> Option<u64> {
        throttle.release();
        throttle.hold(start_ms * 1_000);
        (0..60_000).find(|ms| {
            let (now_us, (waiting, in_flight)) = ((start_ms + ms) * 1_000, backlog(*ms as usize));
            throttle.is_sample_due(now_us) && throttle.sample(now_us, waiting, in_flight)
        })
    }

    #[test]
    fn a_closed_loop_client_is_never_shed() {
        let run = |backlog: fn(usize) -> (usize, usize)| shed_after(&mut Throttle::default(), 1, backlog);
        assert_eq!(run(|_| (16_000, 2_000)), None, "a sliding window");
        assert_eq!(run(|ms| (16_000_usize.saturating_sub(ms), 2_000)), None, "a batch that drains");
        assert_eq!(run(|ms| ((ms * 200).min(65_536), 2_000)), None, "a bulk load that fills the read buffer");
        assert_eq!(run(|ms| if ms < 700 { (2_000, 16_000) } else { (17_000, 1_000) }), None, "the window shrinks");
        assert_eq!(run(|ms| if ms < 700 { (4_000, 400) } else { (1_000, 8_000) }), None, "the window opens");
    }

    #[test]
    fn a_growing_backlog_is_shed_and_then_kept_short() {
        let (mut throttle, growing) = (Throttle::default(), |ms| (ms * 16, 2_000));
        assert_eq!(shed_after(&mut throttle, 1, growing), Some(1_000));
        assert_eq!(shed_after(&mut throttle, 1_100, growing), Some(300));
        assert_eq!(shed_after(&mut throttle, 7_000, |_| (16_000, 2_000)), None, "the client has slowed down");
    }

    #[test]
    fn any_number_of_pipelines_up_to_a_quarter_of_requests_max_is_slowed_rather_than_refused() {
        for (connections, limit) in [(1, 128), (167, 32), (167, 100_000), (2_000, 100_000)] {
            let mut in_flight = 0;
            for _ in 0..connections {
                in_flight += pipeline_window(limit, in_flight, 8_192).min(128);
            }
            assert!((128..8_192).contains(&in_flight), "{connections} connections: {in_flight}");
            assert!(in_flight <= limit * QUEUED_PER_SLOT + connections, "{connections} connections: {in_flight}");
        }
    }
}
