//! The trace of a simulator run: a hash of all events and, optionally, one readable line per event.

use std::collections::VecDeque;

use crate::data::id::mix64;

/// Number of lines kept when only the end of the trace is wanted.
const TAIL_LINES: usize = 400;

#[derive(Default)]
pub struct Trace {
    hash: u64,
    pub events: u64,
    lines: Option<VecDeque<String>>,
    whole: bool,
}

impl Trace {
    /// Creates a trace. It records lines if `keep` is set: all of them if `whole` is set, otherwise the most recent
    /// ones.
    pub fn new(keep: bool, whole: bool) -> Self {
        Self { lines: keep.then(VecDeque::new), whole, ..Self::default() }
    }

    /// Mixes an event into the trace hash. Pass only deterministic numbers, never addresses or message text.
    pub fn mark(&mut self, words: &[u64]) {
        self.events += 1;
        for word in words {
            self.hash = mix64(self.hash ^ word).wrapping_mul(0x2545_f491_4f6c_dd1d);
        }
    }

    pub fn line(&mut self, line: impl FnOnce() -> String) {
        if let Some(lines) = &mut self.lines {
            if !self.whole && lines.len() >= TAIL_LINES {
                lines.pop_front();
            }
            lines.push_back(line());
        }
    }

    pub fn hash(&self) -> u64 {
        self.hash
    }

    pub fn into_lines(self) -> Vec<String> {
        self.lines.map(Vec::from).unwrap_or_default()
    }
}
