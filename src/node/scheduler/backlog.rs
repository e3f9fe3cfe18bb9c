//! A lane's second inbox, for the inputs that no request waits for, and the choice of the next slice of background work.

use std::collections::VecDeque;

use super::{PerWork, Work};
use crate::node::event::Event;
use crate::node::injected_bugs::InjectedBug;
use crate::ring::view::View;

/// A slice of background work takes no further step once it has run for this long.
pub(crate) const SLICE_US: u64 = 500;
/// The limit on the memory of the waiting messages. Further ones are dropped, and their senders repeat them.
const BYTES_MAX: usize = 64 << 20;

/// The next step of a slice.
pub(crate) enum SliceStep {
    Handle(Box<Event>),
    /// Run the shard's own step for this kind of work.
    Own,
}

struct Waiting {
    input: Box<Event>,
    bytes: usize,
    since_us: u64,
}

/// The deferred inputs of one lane.
pub(crate) struct Backlog {
    queues: PerWork<VecDeque<Waiting>>,
    /// True if the last step was one of the shard's own. Those alternate with the inputs, so that neither starves.
    was_own: PerWork<bool>,
    bytes: usize,
    wait_us_max: u64,
    pub planted: InjectedBug,
}

impl Backlog {
    /// Creates an empty backlog. Garbage collection assumes that no message lives longer than `settle_us`, so a message
    /// may wait here for only a part of that time.
    pub(crate) fn new(settle_us: u64) -> Self {
        Self {
            queues: PerWork::default(),
            was_own: PerWork::default(),
            bytes: 0,
            wait_us_max: settle_us / 4,
            planted: InjectedBug::None,
        }
    }

    /// Queues an input of about `bytes` bytes that arrived at `since_us`. Returns false if it was dropped instead,
    /// which happens only to messages.
    pub(crate) fn push(&mut self, work: Work, input: Event, bytes: usize, since_us: u64) -> bool {
        if self.bytes >= BYTES_MAX && input.sender().is_some() {
            return false;
        }
        self.bytes += bytes;
        self.queues[work as usize].push_back(Waiting { input: Box::new(input), bytes, since_us });
        true
    }

    /// Drops the messages of each peer whose store differs between two views. After the change of view, the shard would
    /// take them for messages of the new store.
    pub(crate) fn forget_replaced_stores(&mut self, before: &View, after: &View) {
        for queue in &mut self.queues {
            queue.retain(|one| one.input.sender().is_none_or(|from| before.store_of(from) == after.store_of(from)));
        }
        self.bytes = self.queues.iter().flatten().map(|one| one.bytes).sum();
    }

    /// Returns the kind of work whose slice is next, and the time from which it may run. `own_due_us` is when the shard's
    /// own steps are due, and `ready_us` is when the budget allows each kind.
    pub(crate) fn next_slice(&self, own_due_us: PerWork<u64>, ready_us: PerWork<u64>) -> Option<(u64, Work)> {
        let start = |work: Work| {
            let at = work as usize;
            let due_us = self.queues[at].front().map_or(u64::MAX, |first| first.since_us).min(own_due_us[at]);
            (due_us < u64::MAX).then_some((due_us.max(ready_us[at]), work))
        };
        Work::ALL.into_iter().filter_map(start).min()
    }

    /// Returns the input that the next step of `work` is going to handle, unless that step is the shard's own.
    pub(crate) fn next_input(&self, work: Work, is_own_due: bool) -> Option<&Event> {
        let first = self.queues[work as usize].front().filter(|_| self.was_own[work as usize] || !is_own_due)?;
        Some(&first.input)
    }

    /// Returns the next step of a slice that has run for `elapsed_us`, or `None` if the slice is over. `is_own_due` is
    /// true if the shard has a step of its own to run.
    pub(crate) fn next_step(
        &mut self,
        work: Work,
        now_us: u64,
        elapsed_us: u64,
        is_own_due: bool,
    ) -> Option<SliceStep> {
        if elapsed_us >= SLICE_US && self.planted != InjectedBug::StepUnbounded {
            return None;
        }
        let was_own = &mut self.was_own[work as usize];
        if *was_own || !is_own_due {
            while let Some(Waiting { input, bytes, since_us }) = self.queues[work as usize].pop_front() {
                self.bytes -= bytes;
                if now_us <= since_us + self.wait_us_max || input.sender().is_none() {
                    *was_own = false;
                    return Some(SliceStep::Handle(input));
                }
            }
        }
        *was_own = is_own_due;
        is_own_due.then_some(SliceStep::Own)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::id::{NodeId, Partition};
    use crate::node::event::Received;
    use crate::wire::message::{Body, PeerMessage};

    fn message() -> Event {
        let message = PeerMessage { partition: Partition(0), body: Body::SyncPull { after: None } };
        Event::Peer(Received { from: NodeId(1), epoch: 0, arrived_us: 0, message: message.into() })
    }

    #[test]
    fn own_steps_and_inputs_alternate_until_the_slice_is_over() {
        let mut backlog = Backlog::new(4_000);
        (0..2).for_each(|_| assert!(backlog.push(Work::CatchUp, message(), 1, 0)));
        let mut is_own =
            |elapsed_us| Some(matches!(backlog.next_step(Work::CatchUp, 0, elapsed_us, true)?, SliceStep::Own));
        assert_eq!([0, 1, 2, 3, 4, 5].map(|at| is_own(at).unwrap()), [true, false, true, false, true, true]);
        assert_eq!(is_own(SLICE_US), None);
    }

    #[test]
    fn messages_are_limited_in_size_and_in_age() {
        let mut backlog = Backlog::new(4_000);
        assert!(backlog.push(Work::Scrub, message(), BYTES_MAX, 7) && !backlog.push(Work::Hints, message(), 1, 7));
        assert_eq!(backlog.next_slice([u64::MAX; 7], [0; 7]), Some((7, Work::Scrub)));
        assert_eq!(backlog.next_slice([u64::MAX; 7], [90; 7]), Some((90, Work::Scrub)));
        assert!(backlog.next_step(Work::Scrub, 1_008, 0, false).is_none(), "the message has waited too long");
        assert!(backlog.push(Work::Hints, message(), 1, 7));
    }
}
