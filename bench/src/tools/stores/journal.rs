//! Chooses the requests of a trial, passes their replies to the checker and keeps their outcomes.
//!
//! Every write has a key of its own, so no later write can hide a loss. A read asks for the newest acknowledged key of
//! each host in turn. If that key has been read already, it asks for a random earlier one, so that the last key of a
//! cut-off host does not dominate the figures.

use std::sync::Arc;

use rand::SeedableRng;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;

use super::store::Store;
use crate::check::register::{Before, End, Verdict, Wrong};
use crate::check::tally::{Circumstances, Tally};
use crate::load::values::{Name, Seen, Value};
use crate::load::worker::sequence;
use crate::load::world::World;
use crate::network::HOSTS;
use crate::target::{Answer, Call, Refusal, Response, Verb};

const VALUE_BYTES: u32 = 100;

/// One request. Its times are seconds since the start of the measured period.
#[derive(Clone, Copy, Default)]
pub(super) struct Entry {
    pub(super) host: usize,
    pub(super) key: u32,
    pub(super) is_write: bool,
    pub(super) due_s: f64,
    pub(super) sent_s: f64,
    pub(super) ended_s: f64,
    pub(super) error: Option<&'static str>,
    /// True for a write that was lost, or a read that was stale.
    pub(super) is_wrong: bool,
}

pub(super) struct Request {
    pub(super) call: Call,
    entry: Entry,
    before: Before,
    sent_us: u64,
}

pub(super) struct Journal {
    world: Arc<World>,
    store: Store,
    newest: [Option<u32>; HOSTS.len()],
    acknowledged: Vec<u32>,
    random: SmallRng,
    pub(super) entries: Vec<Entry>,
    pub(super) tally: Tally,
}

impl Journal {
    pub(super) fn new(world: Arc<World>, store: Store) -> Self {
        let (newest, acknowledged, entries, tally) = Default::default();
        Self { world, store, newest, acknowledged, random: SmallRng::seed_from_u64(0), entries, tally }
    }

    pub(super) fn call(&self, verb: Verb, key: u32) -> Call {
        let run = self.world.ledger.run;
        let value = Value { run, item: key, sequence: 1, length: VALUE_BYTES };
        Call { verb, key: Name::of(run, key), number: key, part: 0, value, context: None }
    }

    /// Begins a host's request with this number. Writes and reads alternate.
    pub(super) fn begin(&mut self, host: usize, number: usize, due_us: u64) -> Request {
        let (world, is_write, round) = (&self.world, number.is_multiple_of(2), number / 2);
        let key = if is_write {
            (round * HOSTS.len() + host) as u32
        } else {
            let newest = self.newest[(round + host) % HOSTS.len()].take();
            newest.or_else(|| self.acknowledged.choose(&mut self.random).copied()).unwrap_or(0)
        };
        let mut register = world.ledger.register(key);
        if is_write {
            register.begin(false);
            self.tally.check.keys += 1;
        }
        let (call, sent_us) = (self.call(if is_write { Verb::Set } else { Verb::Get }, key), world.now_us());
        let entry =
            Entry { host, key, is_write, due_s: world.at_s(due_us), sent_s: world.at_s(sent_us), ..Entry::default() };
        Request { call, entry, before: register.before(), sent_us }
    }

    pub(super) fn end(&mut self, request: Request, reply: Result<Response, Refusal>) {
        let (Request { call, mut entry, before, sent_us }, now_us) = (request, self.world.now_us());
        let Entry { host, key, sent_s, .. } = entry;
        (entry.ended_s, entry.error) = (self.world.at_s(now_us), reply.as_ref().err().map(|refusal| refusal.why));
        let mut register = self.world.ledger.register(key);
        if entry.is_write {
            let end = Answer::plain(reply).end(now_us, u64::MAX);
            register.end(call.value.sequence, false, end);
            self.tally.check.unknown += u64::from(end == End::Unknown);
            if entry.error.is_none() {
                self.newest[host] = Some(key);
                self.acknowledged.push(key);
            }
        } else if let Ok(Response::Value(seen)) = reply {
            let verdict =
                if seen == Seen::Foreign { Verdict::Invented } else { register.judge(before, sequence(seen)) };
            entry.is_wrong = verdict == Verdict::Stale;
            let (intersecting, health) = (!self.store.may_read_stale(), self.world.health.worst_since(sent_us));
            let circumstances = Circumstances { intersecting, stand_ins: false, health, measured: sent_s >= 0.0 };
            self.tally.take(verdict, before, sent_us, circumstances, || {
                format!("at {sent_s:.3} s, {} read key {key}: {verdict:?}; {}", HOSTS[host], register.told())
            });
        }
        self.entries.push(entry);
    }

    /// Checks the final value of the write at index `at`.
    pub(super) fn check_final(&mut self, at: usize, seen: Seen) {
        let Entry { host, key, sent_s, .. } = self.entries[at];
        let wrong = match seen {
            Seen::Foreign => Some(Wrong::Invented),
            seen => self.world.ledger.register(key).judge_last(sequence(seen)),
        };
        let check = &mut self.tally.check;
        check.keys_read_at_end += 1;
        check.verified += 1;
        let Some(wrong) = wrong else { return };
        let is_lost = wrong == Wrong::Lost;
        self.entries[at].is_wrong = is_lost;
        check.lost += u64::from(is_lost);
        check.invented += u64::from(!is_lost);
        if !(is_lost && self.store.may_lose_writes()) {
            self.tally.example(|| format!("key {key}, which {} wrote at {sent_s:.3} s: {wrong:?}", HOSTS[host]));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::results::verdict;
    use super::*;
    use crate::load::workload::Workload;
    use crate::report::State;

    /// Writes a key, reads it, and reads it back. Returns which of the two requests were wrong, and the verdict.
    fn checked(store: Store, written: Result<Response, Refusal>, read: Seen, last: Seen) -> ([bool; 2], State) {
        let mut journal = Journal::new(Arc::new(World::sample(Workload::named("mix", None, 0.0).unwrap(), 1)), store);
        for (number, reply) in [written, Ok(Response::Value(read))].into_iter().enumerate() {
            let request = journal.begin(0, number, 0);
            journal.end(request, reply);
        }
        journal.check_final(0, last);
        ([0, 1].map(|at| journal.entries[at].is_wrong), verdict(store, &journal.tally.check, "").state)
    }

    #[test]
    fn every_anomaly_is_counted_but_only_a_broken_promise_fails() {
        let lost = |store| checked(store, Ok(Response::Done), Seen::Sequence(1), Seen::Nothing);
        let stale = |store| checked(store, Ok(Response::Done), Seen::Nothing, Seen::Sequence(1));
        for (store, if_lost, if_stale) in [
            (Store::Tidewater, State::Broken, State::Broken),
            (Store::TidewaterSerial, State::Broken, State::Broken),
            (Store::TidewaterOne, State::Broken, State::Kept),
            (Store::Redis, State::Kept, State::Kept),
            (Store::RedisWait, State::Kept, State::Kept),
            (Store::Etcd, State::Broken, State::Broken),
            (Store::Cassandra, State::Broken, State::Broken),
            (Store::CassandraOne, State::Kept, State::Kept),
            (Store::CassandraSerial, State::Broken, State::Broken),
        ] {
            assert_eq!([lost(store), stale(store)], [([true, false], if_lost), ([false, true], if_stale)], "{store:?}");
        }
    }

    #[test]
    fn a_failed_write_may_appear_only_if_its_outcome_is_unknown() {
        let states = |may_have_happened| {
            let failed = Refusal { why: "error", may_have_happened };
            [Seen::Nothing, Seen::Sequence(1)].map(|last| checked(Store::Etcd, Err(failed), Seen::Nothing, last).1)
        };
        assert_eq!([true, false].map(states), [[State::Kept, State::Kept], [State::Kept, State::Broken]]);
    }
}
