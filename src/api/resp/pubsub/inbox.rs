//! The bounded queue of messages that wait for one subscriber.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::task::Waker;

use bytes::{Bytes, BytesMut};
use futures_util::task::AtomicWaker;

use crate::api::resp::mailbox::IDLE_CAPACITY;
use crate::api::resp::protocol::frame::{Frame, Version};
use crate::host::locks::lock_anyway as lock;

/// An inbox overflows when a message arrives while this many bytes wait in it.
const BYTES_MAX: usize = 32 << 20;

/// A message or the confirmation of a subscription. All its recipients share one copy.
pub(in crate::api::resp) struct Push {
    /// The elements of the message or confirmation, as a RESP array.
    frame: Frame,
    bytes: usize,
    /// The channel of a message; `None` for a confirmation.
    pub channel: Option<Bytes>,
}

impl Push {
    pub(super) fn new(words: Vec<Frame>, channel: Option<Bytes>) -> Arc<Self> {
        let frame = Frame::Array(words);
        Arc::new(Self { bytes: frame.weight(), frame, channel })
    }

    /// Appends the message to `out`: as a push in RESP3, and as an array in RESP2.
    pub fn encode(&self, version: Version, out: &mut BytesMut) {
        let start = out.len();
        self.frame.encode(version, out);
        if version == Version::Three {
            // A push differs from an array only in its type byte.
            out[start] = b'>';
        }
    }
}

#[derive(Default)]
struct Queue {
    pushes: VecDeque<Arc<Push>>,
    bytes: usize,
    has_overflowed: bool,
}

#[derive(Default)]
pub(super) struct Inbox {
    queue: Mutex<Queue>,
    waker: AtomicWaker,
}

impl Inbox {
    /// Appends a message and wakes the connection. Returns false if the inbox has overflowed. It is then emptied and
    /// accepts no later message, so that the subscriber never sees a gap.
    pub fn push(&self, push: Arc<Push>) -> bool {
        let mut queue = lock(&self.queue);
        let has_room = !queue.has_overflowed && queue.bytes < BYTES_MAX;
        if has_room {
            queue.bytes += push.bytes;
            queue.pushes.push_back(push);
        } else {
            *queue = Queue { has_overflowed: true, ..Queue::default() };
        }
        drop(queue);
        self.waker.wake();
        has_room
    }

    pub fn pop(&self) -> Option<Arc<Push>> {
        let mut queue = lock(&self.queue);
        let Some(push) = queue.pushes.pop_front() else {
            queue.pushes.shrink_to(IDLE_CAPACITY);
            return None;
        };
        queue.bytes -= push.bytes;
        Some(push)
    }

    /// Returns the size of the waiting messages, or `None` if the inbox has overflowed.
    pub fn bytes(&self) -> Option<usize> {
        let queue = lock(&self.queue);
        (!queue.has_overflowed).then_some(queue.bytes)
    }

    /// Registers the task that the next message wakes.
    pub fn register(&self, waker: &Waker) {
        self.waker.register(waker);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_inbox_frees_its_messages_and_accepts_no_more() {
        let (inbox, push) = (Inbox::default(), Push::new(vec![Frame::Bulk(vec![0; 1 << 20].into())], None));
        assert_eq!((0..100).filter(|_| inbox.push(push.clone())).count(), 32);
        assert!(inbox.bytes().is_none() && inbox.pop().is_none());
        assert_eq!(Arc::strong_count(&push), 1);
    }
}
