//! Checks the replies of the Redis frontend as a client reads them.
//!
//! 1. A write is applied at most once. An acknowledged one is applied, and one with a definite error is not.
//! 2. A serial transaction or script is applied whole or not at all, and serial increments under `WATCH` lose no update.
//! 3. A command at a strict quorum on a key with one client gives the true count.
//! 4. Each acknowledged job is popped or present, unless a pop had an unknown outcome. No serial job appears twice.
//! 5. A lock has one holder, and stays expired. No transaction commits after its `WATCH` has failed.
//! 6. No serial script loses an update. In a healthy cluster, plain scripts and transactions lose none either, do not
//!    fail, keep the expiry of a rate limiter, and see no part of another transaction.
//! 7. A plain transaction or script in one slot is whole or absent after one kill, restart, pause or cut.
//!
//! A plain write may be missing only if it was lost with every disk that held it, and a serial one only after a restore.

use std::collections::{BTreeMap, BTreeSet};

use super::client::Effect;
use super::order::Expectation;
use super::streams::Stream;
use super::workloads::{COUNTER, LEDGERS, MOVED, QUEUE, key};
use crate::data::id::{OpId, hash64};
use crate::sim::check::{Reader, has_holder_lost_data, is_intact_owner, may_loss_hide};
use crate::sim::exemption::Exemption;
use crate::sim::plan::NetworkConditions;
use crate::sim::world::World;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Mode {
    Plain,
    Serial,
}

/// The event that makes a wrong reply possible.
#[derive(Clone)]
pub(super) enum Excuse {
    Never,
    Restore,
    /// The cluster was not healthy at some time since this one.
    FaultSince(u64),
    /// Like `FaultSince`, or the cluster has a slow network or inexact clocks.
    DelaySince(u64),
    /// A loss of data between these two simulated times can hide a write to this key.
    LossBetween(String, u64, u64),
}

impl Excuse {
    /// Returns true if the event had occurred when a client got a wrong reply at `at_us`.
    fn applies(&self, world: &World, at_us: u64) -> bool {
        let exempts = |exemption, applies| world.exempts_event(exemption, at_us, applies);
        let is_slow = world.plan.weather != NetworkConditions::FAIR || world.plan.skew_ms > 0;
        match *self {
            Self::Never => false,
            Self::Restore => exempts(Exemption::Restore, world.was_restored),
            Self::FaultSince(from_us) => exempts(Exemption::DefaultUnit, !world.is_healthy_between(from_us, at_us)),
            Self::DelaySince(from_us) => {
                exempts(Exemption::DefaultUnit, is_slow || !world.is_healthy_between(from_us, at_us))
            }
            Self::LossBetween(ref name, from_us, to_us) => {
                let reader = if name.starts_with(&key(Mode::Plain, "")) { Reader::Strict } else { Reader::AnyMajority };
                let mut writes = world.frontend_writes().filter(|write| write.request.key.bytes == name.as_bytes());
                exempts(Exemption::CopyLost, writes.any(|write| may_loss_hide(world, write, reader, (from_us, to_us))))
            }
        }
    }
}

/// The replies of all clients, and the final state.
#[derive(Default)]
pub(super) struct Record {
    numbers: u64,
    /// The times at which the command with each number began and ended.
    pub spans: BTreeMap<u64, (u64, u64)>,
    /// The latest value of each quantity that no unit may change, and the start of the command that has read it.
    pub invariants: BTreeMap<&'static str, (i64, u64)>,
    modes: BTreeMap<Mode, Keys>,
    /// The replies that a client has found wrong at once, each with the simulated time.
    pub wrong_replies: Vec<(Excuse, u64, String)>,
    /// The collections that were filled and deleted without an error, each with the time of its first command.
    pub deleted: Vec<(String, u64)>,
    /// Each counter and value to which a script has added one, with the time at which that script began.
    pub overwritten: BTreeMap<(String, u64), u64>,
    /// The operation IDs of the removals that the frontends have sent.
    pub operations: Vec<OpId>,
    /// The reads that `order` has left for the converged cluster.
    pub expectations: Vec<Expectation>,
    /// The coverage counters to which the world has yet to add one.
    pub covered: Vec<&'static str>,
}

/// The history of the keys of one mode. A write is identified by its ledger and its number.
#[derive(Default)]
pub(super) struct Keys {
    pub writes: BTreeMap<(usize, u64), Effect>,
    /// How often the final state has each write.
    pub counts: BTreeMap<(usize, u64), u64>,
    /// The transactions and scripts that write the first two ledgers.
    pub units: Vec<u64>,
    /// The transactions that add one to the counter and write the first ledger.
    pub increments: Vec<u64>,
    pub counter: u64,
    pub jobs: BTreeMap<u64, Effect>,
    /// The jobs that pops have returned, and those in the final lists.
    pub received: Vec<u64>,
    pub unknown_pops: usize,
    pub stream: Stream,
}

impl Record {
    pub fn next_number(&mut self, now_us: u64) -> u64 {
        self.numbers += 1;
        self.spans.insert(self.numbers, (now_us, u64::MAX));
        self.numbers
    }

    pub fn of(&mut self, mode: Mode) -> &mut Keys {
        self.modes.entry(mode).or_default()
    }

    pub fn check(&self, world: &World) -> Result<(), String> {
        let lost = Vec::from_iter(
            world.ghost.ledger.changes().iter().filter(|it| it.log.puts && world.ghost.is_dot_lost(it.dot)),
        );
        let lost_in = |name: &str| {
            let key = key(Mode::Plain, name);
            Vec::from_iter(
                lost.iter().filter(|it| it.log.key.bytes == key.as_bytes()).filter_map(|it| it.log.paths[0].field()),
            )
        };
        let is_lost = |ledger: usize, id: u64| {
            world.exempts_event(Exemption::AllCopiesLost, id, lost_in(LEDGERS[ledger]).contains(&id.to_string().into()))
        };
        let is_undone = |_, id| world.exempts_event(Exemption::Restore, id, world.was_restored);
        if let Some((.., message)) = self.wrong_replies.iter().find(|(excuse, at_us, _)| !excuse.applies(world, *at_us))
        {
            return Err(message.clone());
        }
        let ran_twice = |op_id: &&OpId| world.ghost.minted(**op_id).next().is_some() && !world.ghost.is_single(**op_id);
        let may_drop_job = |op_id: &&OpId| {
            let exempts = |exemption, applies| world.exempts_event(exemption, hash64(&op_id.0), applies);
            let (first, last_us) = (world.ghost.ledger.changes_of(**op_id).next(), world.ghost.last_minted_us(**op_id));
            exempts(
                Exemption::CopyLost,
                first.is_some_and(|it| {
                    let is_intact = |node| is_intact_owner(world, node, &it.log.key, (it.at_us, last_us));
                    has_holder_lost_data(world, &it.log.key, it.at_us, last_us)
                        && !world.ghost.minted(**op_id).all(|(_, node)| is_intact(node))
                }),
            )
        };
        let repeated_pops = self.operations.iter().filter(ran_twice).filter(may_drop_job).count();
        let is_disturbed = |id: u64| {
            let (from_us, to_us) = self.spans[&id];
            Excuse::FaultSince(from_us).applies(world, to_us) || is_lost(0, id) || is_lost(1, id)
        };
        let may_be_split = |id: u64| {
            let (from_us, to_us) = self.spans[&id];
            let has_several_faults = !world.has_one_outage_at_most(from_us, to_us);
            world.exempts_event(Exemption::DefaultUnit, to_us, has_several_faults) || is_lost(0, id) || is_lost(1, id)
        };
        let is_counter_lost = || {
            let counter = key(Mode::Plain, COUNTER);
            world.exempts_event(
                Exemption::AllCopiesLost,
                0,
                lost.iter().any(|it| it.log.key.bytes == counter.as_bytes()),
            )
        };
        self.modes.iter().try_for_each(|(mode, keys)| {
            let result = match mode {
                Mode::Plain => keys
                    .check_writes(is_lost)
                    .and(keys.check_jobs(repeated_pops + lost_in(QUEUE).len() + lost_in(MOVED).len()))
                    .and(keys.check_units(may_be_split))
                    .and(keys.check_counter(|id| is_disturbed(id) || is_counter_lost())),
                Mode::Serial if world.was_restored => {
                    keys.check_writes(is_undone).and(keys.check_units(|_| false)).and(keys.check_counter(|_| false))
                }
                Mode::Serial => keys
                    .check_writes(is_undone)
                    .and(keys.check_units(|_| false))
                    .and(keys.check_counter(|_| false))
                    .and(keys.check_jobs(0))
                    .and(keys.check_jobs_once()),
            };
            result.and(keys.stream.check(world, *mode)).map_err(|message| format!("{mode:?}: {message}"))
        })
    }
}

impl Keys {
    fn count(&self, ledger: usize, id: u64) -> u64 {
        self.counts.get(&(ledger, id)).copied().unwrap_or(0)
    }

    fn check_writes(&self, is_lost: impl Fn(usize, u64) -> bool) -> Result<(), String> {
        for (&(ledger, id), effect) in &self.writes {
            let allowed = match effect {
                Effect::Applied if self.count(ledger, id) == 0 && is_lost(ledger, id) => continue,
                Effect::Applied => 1..=1,
                Effect::NotApplied => 0..=0,
                Effect::Unknown => 0..=1,
            };
            if !allowed.contains(&self.count(ledger, id)) {
                return Err(format!(
                    "write {id} to ledger {ledger} is {effect:?}, and counts {} times",
                    self.count(ledger, id)
                ));
            }
        }
        Ok(())
    }

    /// `excused` is the number of jobs that may be missing besides those of unknown pops.
    fn check_jobs(&self, excused: usize) -> Result<(), String> {
        if let Some(job) =
            self.received.iter().find(|job| self.jobs.get(job).is_none_or(|it| *it == Effect::NotApplied))
        {
            return Err(format!("job {job} exists, although its push was refused"));
        }
        let is_missing = |(job, effect): &(&u64, &Effect)| **effect == Effect::Applied && !self.received.contains(job);
        let missing: Vec<u64> = self.jobs.iter().filter(is_missing).map(|(job, _)| *job).collect();
        match missing.len() > excused + self.unknown_pops {
            true => Err(format!("the jobs {missing:?} are lost, with {} unknown pops", self.unknown_pops)),
            false => Ok(()),
        }
    }

    fn check_units(&self, is_exempt: impl Fn(u64) -> bool) -> Result<(), String> {
        if let Some(id) = self.units.iter().find(|id| self.count(0, **id) != self.count(1, **id) && !is_exempt(**id)) {
            return Err(format!("half of unit {id} is applied"));
        }
        Ok(())
    }

    fn check_counter(&self, is_exempt: impl Fn(u64) -> bool) -> Result<(), String> {
        let increments: u64 = self.increments.iter().map(|id| self.count(0, *id)).sum();
        if increments != self.counter && !self.increments.iter().copied().any(is_exempt) {
            return Err(format!("{increments} increments under WATCH have left the counter at {}", self.counter));
        }
        Ok(())
    }

    fn check_jobs_once(&self) -> Result<(), String> {
        let mut seen = BTreeSet::new();
        self.received
            .iter()
            .find(|job| !seen.insert(**job))
            .map_or(Ok(()), |job| Err(format!("job {job} appears twice")))
    }
}
