//! The compared workloads, and the requests that each one sends.

use clap::ValueEnum;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde::Serialize;

use crate::load::keys::{Chooser, Distribution};
use crate::load::values::{Name, Value};
use crate::target::{Call, Verb};

pub(super) const VALUE_BYTES: u32 = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Workload {
    A,
    B,
    C,
    Counter,
    Insert,
    SerialInsert,
}

impl Workload {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::A => "YCSB A",
            Self::B => "YCSB B",
            Self::C => "YCSB C",
            Self::Counter => "Counters",
            Self::Insert => "Conditional inserts",
            Self::SerialInsert => "Serial inserts",
        }
    }
}

/// The separate sets of keys.
#[derive(Clone, Copy)]
pub(super) enum Keys {
    Strings = 1,
    Counters,
    Inserted,
    /// The keys that are written while a node is down.
    Missed,
}

impl Keys {
    pub(super) fn call(self, verb: Verb, key: u32) -> Call {
        let value = Value { run: self as u32, item: key, sequence: 1, length: VALUE_BYTES };
        Call { verb, key: Name::of(value.run, key), number: key, part: 0, value, context: None }
    }
}

pub(super) enum Request {
    Plain(Call),
    /// A write of a new key on the condition that it is absent.
    Insert {
        call: Call,
        is_serial: bool,
    },
}

/// Generates one store's requests.
pub(super) struct Requests {
    keys: u32,
    chooser: Chooser,
    random: SmallRng,
    inserted: u32,
}

impl Requests {
    pub(super) fn new(keys: u32) -> Self {
        let chooser = Chooser::new(Distribution::Zipfian(0.99));
        Self { keys, chooser, random: SmallRng::seed_from_u64(0), inserted: 0 }
    }

    /// Returns a request of one of `workloads`, which must not be empty.
    pub(super) fn next(&mut self, workloads: &[Workload]) -> Request {
        let key = self.chooser.choose(self.keys, &mut self.random);
        let read_share = match workloads[self.random.random_range(0..workloads.len())] {
            Workload::A => 0.5,
            Workload::B => 0.95,
            Workload::C => 1.0,
            Workload::Counter => return Request::Plain(Keys::Counters.call(Verb::Increment, key)),
            workload @ (Workload::Insert | Workload::SerialInsert) => {
                self.inserted += 1;
                let call = Keys::Inserted.call(Verb::Set, self.inserted);
                return Request::Insert { call, is_serial: workload == Workload::SerialInsert };
            }
        };
        let mut call = Keys::Strings.call(if self.random.random_bool(read_share) { Verb::Get } else { Verb::Set }, key);
        // Every update has another value.
        call.value.sequence = self.random.random_range(1..u32::MAX);
        Request::Plain(call)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_ycsb_workloads_have_their_shares_of_reads() {
        let percent = |workload| {
            let mut requests = Requests::new(100);
            let is_read = |_: &_| matches!(requests.next(&[workload]), Request::Plain(call) if call.verb.is_read());
            ((0..100_000).filter(is_read).count() + 500) / 1_000
        };
        assert_eq!([Workload::A, Workload::B, Workload::C, Workload::Counter].map(percent), [50, 95, 100, 0]);
    }

    #[test]
    fn no_two_inserts_share_a_key() {
        let mut requests = Requests::new(10);
        let keys = (0..100).filter_map(|_| match requests.next(&[Workload::Insert, Workload::SerialInsert]) {
            Request::Insert { call, .. } => Some(call.number),
            Request::Plain(_) => None,
        });
        assert_eq!(keys.collect::<BTreeSet<_>>().len(), 100);
    }
}
