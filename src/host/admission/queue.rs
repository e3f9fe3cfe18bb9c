//! The queue of client requests that wait for a free slot, with load shedding by queueing delay.

use std::collections::VecDeque;

/// How long the shorter wait limit (1/20 of the timeout instead of 1/4) applies to [`ClientKind::Retrying`] requests
/// after one of them was refused for waiting too long.
const SHEDDING_US: u64 = 1_000_000;

/// How a client behaves while its request waits.
#[derive(Clone, Copy)]
pub(crate) enum ClientKind {
    /// The client waits for this node's response, and its connection limits how much it can queue (RESP).
    Waiting,
    /// The client retries on another node when the response is late (the native client).
    Retrying,
}

struct Entry<T> {
    item: T,
    since_us: u64,
    timeout_us: u64,
}

/// One FIFO queue per [`ClientKind`], served in turn so that neither kind starves the other. The node's `requests_max`
/// bounds the total length.
///
/// A `Waiting` client's request is shed after 3/4 of its timeout. A `Retrying` client's is shed after 1/4, which is
/// enough to absorb a burst. Shedding a `Retrying` request indicates lasting overload, so the 1/4 drops to 1/20 until
/// shedding stops, as in CoDel. The requests that do run are then too young to have been retried elsewhere, so they
/// need no check for an earlier attempt.
pub(crate) struct ClientQueue<T> {
    /// One queue of waiting requests per kind of client, indexed by [`ClientKind`].
    queues: [VecDeque<Entry<T>>; 2],
    /// The index of the queue that the latest `pop` tried first. The two queues are served alternately.
    next: usize,
    shedding_until_us: u64,
}

impl<T> ClientQueue<T> {
    pub(crate) fn new() -> Self {
        Self { queues: [VecDeque::new(), VecDeque::new()], next: 0, shedding_until_us: 0 }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queues.iter().all(VecDeque::is_empty)
    }

    pub(crate) fn push(&mut self, kind: ClientKind, item: T, timeout_us: u64, now_us: u64) {
        self.queues[kind as usize].push_back(Entry { item, since_us: now_us, timeout_us });
    }

    /// Removes the next request and returns it with the time it waited.
    pub(crate) fn pop(&mut self, now_us: u64) -> Option<(T, u64)> {
        self.next ^= 1;
        let entry = self.queues[self.next].pop_front().or_else(|| self.queues[self.next ^ 1].pop_front())?;
        Some((entry.item, now_us.saturating_sub(entry.since_us)))
    }

    /// Removes and returns the requests that have waited too long.
    pub(crate) fn shed(&mut self, now_us: u64) -> Vec<T> {
        let share = if now_us < self.shedding_until_us { 20 } else { 4 };
        let [waiting, retrying] = &mut self.queues;
        let is_late = |entry: &Entry<T>, limit_us| now_us.saturating_sub(entry.since_us) >= limit_us;
        let mut shed = extract(retrying, |entry| is_late(entry, entry.timeout_us / share));
        if !shed.is_empty() {
            self.shedding_until_us = now_us + SHEDDING_US;
        }
        shed.extend(extract(waiting, |entry| is_late(entry, entry.timeout_us / 4 * 3)));
        shed.into_iter().map(|entry| entry.item).collect()
    }

    /// Removes and returns the requests that match `is_removed`.
    pub(crate) fn remove(&mut self, is_removed: impl Fn(&T) -> bool) -> Vec<T> {
        let removed = self.queues.iter_mut().flat_map(|queue| extract(queue, |entry| is_removed(&entry.item)));
        removed.map(|entry| entry.item).collect()
    }
}

/// Removes and returns the matching entries, keeping the order of the others.
pub(super) fn extract<E>(queue: &mut VecDeque<E>, matches: impl Fn(&E) -> bool) -> VecDeque<E> {
    if !queue.iter().any(&matches) {
        return VecDeque::new();
    }
    let (removed, kept) = std::mem::take(queue).into_iter().partition(matches);
    *queue = kept;
    removed
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT_US: u64 = 2_000_000;

    #[test]
    fn both_kinds_of_client_are_served_in_turn_and_each_in_order() {
        let mut queue = ClientQueue::new();
        (1..=4).for_each(|item| queue.push(ClientKind::Waiting, item, TIMEOUT_US, 0));
        (11..=12).for_each(|item| queue.push(ClientKind::Retrying, item, TIMEOUT_US, 0));
        assert_eq!(queue.remove(|item| *item == 3), [3]);
        let order: Vec<_> = std::iter::from_fn(|| queue.pop(7)).collect();
        assert_eq!(order, [(11, 7), (1, 7), (12, 7), (2, 7), (4, 7)]);
        assert!(queue.is_empty());
    }

    #[test]
    fn a_burst_may_wait_but_a_standing_queue_is_kept_short() {
        let mut queue = ClientQueue::new();
        queue.push(ClientKind::Waiting, "resp", TIMEOUT_US, 0);
        queue.push(ClientKind::Retrying, "old", TIMEOUT_US, 0);
        queue.push(ClientKind::Retrying, "young", TIMEOUT_US, 450_000);
        assert!(queue.shed(499_999).is_empty());
        assert_eq!(queue.shed(500_000), ["old"]);
        assert_eq!(queue.shed(550_000), ["young"], "the short limit applies while shedding");
        assert!(queue.shed(1_499_999).is_empty());
        assert_eq!(queue.shed(1_500_000), ["resp"]);
        queue.push(ClientKind::Retrying, "later", TIMEOUT_US, 2_000_000);
        assert!(queue.shed(2_400_000).is_empty(), "the overload is over");
    }
}
