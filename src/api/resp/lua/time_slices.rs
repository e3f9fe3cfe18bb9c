//! Limits how many scripts execute Lua code at the same instant.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, mpsc};

use crate::host::locks::lock_anyway as lock;

/// Scripts of each size have time slices of their own, because one instruction on a large string can take a long time.
#[derive(Clone, Copy)]
pub(super) enum Size {
    Small,
    Large,
}

/// A first-come, first-served semaphore for the threads of scripts, for each [`Size`].
#[derive(Default)]
pub(in crate::api::resp) struct TimeSlices([Mutex<State>; 2]);

#[derive(Default)]
struct State {
    taken: usize,
    /// One entry for each blocked thread. Dropping an entry passes a time slice to its thread.
    waiting: VecDeque<mpsc::Sender<()>>,
}

/// The permission to execute Lua code. Dropping it passes it to the thread that has waited longest.
pub(super) struct TimeSlice(Arc<TimeSlices>, Size);

impl TimeSlice {
    /// Blocks until the calling thread has one of the `count` time slices for scripts of this size.
    pub fn take(slices: &Arc<TimeSlices>, size: Size, count: usize) -> Self {
        let mut state = lock(&slices.0[size as usize]);
        if state.taken < count {
            state.taken += 1;
        } else {
            let (entry, passed) = mpsc::channel();
            state.waiting.push_back(entry);
            drop(state);
            passed.recv().unwrap_or_default();
        }
        Self(slices.clone(), size)
    }
}

impl Drop for TimeSlice {
    fn drop(&mut self) {
        let Self(slices, size) = self;
        let mut state = lock(&slices.0[*size as usize]);
        if state.waiting.pop_front().is_none() {
            state.taken -= 1;
        }
    }
}
