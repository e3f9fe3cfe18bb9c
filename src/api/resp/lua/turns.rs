//! Limits how many scripts execute Lua code at the same instant.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, mpsc};

use crate::host::locks::lock_anyway as lock;

/// A first-come, first-served semaphore for the threads of scripts.
#[derive(Default)]
pub(in crate::api::resp) struct Turns(Mutex<State>);

#[derive(Default)]
struct State {
    taken: usize,
    /// One entry for each blocked thread. Dropping an entry passes a turn to its thread.
    waiting: VecDeque<mpsc::Sender<()>>,
}

/// The permission to execute Lua code. Dropping it passes it to the thread that has waited longest.
pub(super) struct Turn(Arc<Turns>);

impl Turn {
    /// Blocks until the calling thread has one of the `count` turns.
    pub fn take(turns: &Arc<Turns>, count: usize) -> Self {
        let mut state = lock(&turns.0);
        if state.taken < count {
            state.taken += 1;
        } else {
            let (entry, passed) = mpsc::channel();
            state.waiting.push_back(entry);
            drop(state);
            passed.recv().unwrap_or_default();
        }
        Self(turns.clone())
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let Self(turns) = self;
        let mut state = lock(&turns.0);
        if state.waiting.pop_front().is_none() {
            state.taken -= 1;
        }
    }
}
