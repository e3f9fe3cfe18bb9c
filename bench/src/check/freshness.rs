//! Measures how stale a read was, and decides whether a session or a bound on staleness forbids it.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use tidewater::data::consistency::Level;

use super::register::Before;

/// A client that has used more registers than this forgets them all, so that its memory is bounded.
const KNOWN_MAX: usize = 4_096;

/// The guarantees that requests ask for in addition to their replica counts.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Guarantees {
    pub serial: bool,
    pub session: bool,
    pub max_age: Option<Duration>,
    /// The fallback level. With one, a read and a write may miss each other even if their levels add up to more than N.
    pub fallback: Option<Level>,
}

impl Guarantees {
    /// Returns the arguments for `TW.CONSISTENCY`.
    pub fn words(self) -> Vec<String> {
        let options = [
            self.serial.then(|| ["SERIAL".into(), "yes".into()]),
            self.session.then(|| ["SESSION".into(), "yes".into()]),
            self.max_age.map(|age| ["MAXAGE".into(), age.as_millis().to_string()]),
            self.fallback.map(|level| ["FALLBACK".into(), level.to_string()]),
        ];
        options.into_iter().flatten().flatten().collect()
    }

    /// The final check must not read stale data, and an ordinary read can miss the latest serial write.
    pub fn for_final_check(self) -> Self {
        Self { serial: self.serial, ..Self::default() }
    }

    pub fn forbid(self, miss: Miss) -> bool {
        self.session && miss.was_known || self.max_age.is_some_and(|age| u128::from(miss.age_us) > age.as_micros())
    }
}

/// The oldest acknowledged write that a stale read is known to have missed.
#[derive(Clone, Copy)]
pub(crate) struct Miss {
    /// The time from the write's acknowledgement to the start of the read.
    pub age_us: u64,
    /// True if the reading client had already written or read this value or a newer one.
    pub was_known: bool,
}

/// The sequence number and time of a register's latest acknowledged writes, oldest first.
#[derive(Default)]
pub(crate) struct WriteTimes(VecDeque<(u32, u64)>);

impl WriteTimes {
    pub fn push(&mut self, sequence: u32, at_us: u64, capacity: usize) {
        if self.0.len() >= capacity {
            self.0.pop_front();
        }
        self.0.push_back((sequence, at_us));
    }

    /// Returns the first write that a stale read of `seen` missed. An absent value does not show which delete it stems
    /// from, so such a read provably missed only the newest write.
    pub fn first_missed(&self, seen: Option<u32>, before: Before) -> (u32, u64) {
        let newest = (before.acknowledged as u32, before.at_us);
        let next = seen.and_then(|seen| self.0.get(self.0.partition_point(|(sequence, _)| *sequence <= seen)));
        next.map_or(newest, |next| newest.min(*next))
    }
}

/// The newest sequence number of each register that one client has written or read in its present session.
#[derive(Default)]
pub(crate) struct Known {
    session: u64,
    sequences: HashMap<u32, u32>,
}

impl Known {
    pub fn of(&mut self, session: u64, item: u32) -> &mut u32 {
        if std::mem::replace(&mut self.session, session) != session || self.sequences.len() > KNOWN_MAX {
            self.sequences.clear();
        }
        self.sequences.entry(item).or_default()
    }
}
