//! Keeps disk reads off the lane: an input whose rows are not cached is parked while a blocking thread loads them.
//!
//! The shard finds those rows by rehearsing the input, and again after each load, because one row leads to the next. The thread only fills the store's cache. The shard then runs the input as if it had arrived late, so a prefetch
//! cannot change a result. Later inputs for the same key wait behind a parked one. While a bundle is parked, all later writes
//! of its partition wait too: a removal carries earlier removals along, so it could apply one half of a parked `RENAME`.
//! That queue and those of the keys may overtake each other, as messages on different streams do.
//!
//! A step of background work waits for its rows in the same way, and holds back only its own kind of work.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Lane;
use super::background::Done;
use super::key_queues::KeyQueues;
use crate::data::clock::Now;
use crate::data::id::Partition;
use crate::data::op::{Key, Request};
use crate::data::path::key_hash;
use crate::host::clock;
use crate::host::inbox::Arrival;
use crate::host::reply::Requester;
use crate::node::effects::Effects;
use crate::node::event::{Event, News, OwnPage, Received};
use crate::node::replica::Overlay;
use crate::node::scheduler::{PerWork, Work};
use crate::node::shard::Shard;
use crate::storage::{Extent, Rounds, Storage, StoreError};
use crate::wire::message::Body;
use crate::wire::shard_message::Message;
use crate::wire::trace::TracedTicket;

/// The most loads that one lane runs at once.
const LOADS_MAX: usize = 32;
/// Every input is checked against the cache while more than one recent load in this many has slept. A load also sleeps for other
/// reasons than the disk, so one sleep proves nothing.
const LOADS_PER_SLEEP: u32 = 20;
/// About this many loads are recent. They also cease to be recent after about `RECENT_CHECKS` checks.
const RECENT_LOADS: u32 = 64;
const RECENT_CHECKS: u32 = 4_096;
/// The share of all loads.
const WHOLE: u32 = 1 << 24;
/// Otherwise checks take one part in this many of the lane's time. They are useless while the operating system caches
/// all files, because a read then costs less than a switch of threads.
const SAMPLING_DIVISOR: u64 = 100;
/// The assumed cost of handing a load to another thread.
const HANDOFF_US: u64 = 50;
/// The time for checks that a lane may save up, so that a lightly loaded one checks every input.
const BURST_US: u64 = 5_000;

/// A parked input.
pub(super) enum Waiting {
    Request(Request, Requester),
    OwnPage(OwnPage),
    /// A peer's message, and the traces of its frame.
    Message(Received, Option<Arc<[TracedTicket]>>),
}

/// The purpose of a load.
#[derive(Clone, Copy)]
pub(super) enum Loaded {
    /// The parked input with this number.
    Input(u64),
    Step(Work),
}

/// The state of the next step of one kind of background work.
#[derive(Default)]
enum StepRows {
    #[default]
    Unchecked,
    Loading(Rounds),
    Loaded(Rounds),
    /// The step runs without another check.
    Checked,
}

/// The reason to park an input.
pub(super) struct Miss {
    key: u64,
    /// Empty if the input only has to stay behind an earlier one.
    extents: Vec<Extent>,
}

impl Miss {
    fn and(mut self, other: Self) -> Self {
        self.extents.extend(other.extents);
        self
    }
}

impl Waiting {
    fn rehearse(&self, shard: &mut Shard, now: Now, overlay: &Overlay) -> Result<(), StoreError> {
        match self {
            Self::Request(request, _) => shard.rehearse_request(now, request, overlay),
            Self::OwnPage(page) => shard.rehearse_scan(now, &page.scan, overlay),
            Self::Message(received, _) => shard.rehearse_message(now, &received.message, overlay),
        }
    }
}

/// Chooses the inputs that are checked against the cache.
#[derive(Default)]
struct Sampler {
    /// The share of the recent loads that have slept, out of `WHOLE`.
    slept: u32,
    next_us: u64,
}

impl Sampler {
    fn waits_for_disk(&self) -> bool {
        self.slept > WHOLE / LOADS_PER_SLEEP
    }

    fn is_due(&self, now_us: u64) -> bool {
        self.waits_for_disk() || now_us >= self.next_us
    }

    fn record_load(&mut self, has_slept: bool) {
        self.slept = self.slept - self.slept / RECENT_LOADS + u32::from(has_slept) * (WHOLE / RECENT_LOADS);
    }

    /// Runs a rehearsal, pays for it, and returns the missing entries.
    fn check(
        &mut self,
        overlay: &mut Overlay,
        rehearse: impl FnOnce(&Overlay) -> Result<(), StoreError>,
    ) -> Vec<Extent> {
        let began_us = clock::mono_us();
        let missing = overlay.rehearse(rehearse);
        self.charge(began_us, clock::mono_us() - began_us + if missing.is_empty() { 0 } else { HANDOFF_US });
        missing
    }

    fn charge(&mut self, now_us: u64, cost_us: u64) {
        if self.waits_for_disk() {
            self.slept -= self.slept / RECENT_CHECKS;
        } else {
            let earliest_us = now_us.saturating_sub(BURST_US * SAMPLING_DIVISOR);
            self.next_us = self.next_us.max(earliest_us) + cost_us.clamp(1, BURST_US / 4) * SAMPLING_DIVISOR;
        }
    }
}

pub(super) struct Prefetch {
    pub parked: KeyQueues<Waiting>,
    /// The loads that wait for a thread, by the number of their input.
    loads: BTreeMap<u64, Vec<Extent>>,
    /// The rehearsals of the parked inputs that have had a load.
    rounds: BTreeMap<u64, Rounds>,
    running: usize,
    steps: PerWork<StepRows>,
    sampler: Sampler,
}

impl Prefetch {
    pub(super) fn new() -> Self {
        // A node starts with empty caches.
        let sampler = Sampler { slept: WHOLE, next_us: 0 };
        Self {
            parked: KeyQueues::new(),
            loads: BTreeMap::new(),
            running: 0,
            rounds: BTreeMap::new(),
            steps: Default::default(),
            sampler,
        }
    }

    /// Postpones each kind of work whose next step waits for a load.
    pub(super) fn hold_steps(&self, ready_us: &mut PerWork<u64>) {
        ready_us
            .iter_mut()
            .zip(&self.steps)
            .filter(|(_, rows)| matches!(rows, StepRows::Loading(_)))
            .for_each(|(at_us, _)| *at_us = u64::MAX);
    }

    /// Moves the `miss` of a bundle, and any write behind a parked bundle, into one queue for their partition.
    #[inline]
    fn keep_bundles_ahead(&self, partition: Partition, is_bundle: bool, miss: Option<Miss>) -> Option<Miss> {
        let key = !u64::from(partition.0);
        if is_bundle && miss.is_some() || !self.parked.is_empty() && self.parked.has_key(key) {
            Some(Miss { key, extents: miss.map_or_else(Vec::new, |miss| miss.extents) })
        } else {
            miss
        }
    }
}

impl Lane {
    /// Returns the reason to park an input for `key`, or for no single key, or `None` if the input may run at once.
    #[inline]
    pub(super) fn find_miss(
        &mut self,
        key: Option<&Key>,
        overlay: &mut Overlay,
        rehearse: impl FnOnce(&mut Shard, &Overlay) -> Result<(), StoreError>,
    ) -> Option<Miss> {
        let is_checked = self.prefetch.sampler.is_due(self.began_us);
        if !is_checked && self.prefetch.parked.is_empty() || self.core.failure().is_some() {
            return None;
        }
        let (sampler, shard) = (&mut self.prefetch.sampler, &mut self.core.shard);
        let extents = if is_checked { sampler.check(overlay, |cached| rehearse(shard, cached)) } else { Vec::new() };
        let key = key.map_or(0, key_hash);
        (!extents.is_empty() || self.prefetch.parked.has_key(key)).then_some(Miss { key, extents })
    }

    /// Like [`Lane::find_miss`], for a client's request.
    #[inline]
    pub(super) fn find_request_miss(&mut self, now: Now, request: &Request, overlay: &mut Overlay) -> Option<Miss> {
        self.find_miss(Some(&request.key), overlay, |shard, cached| shard.rehearse_request(now, request, cached))
    }

    /// Starts a load and returns true if the next step of `work` must wait for its rows.
    pub(super) fn load_for_step(&mut self, now: Now, work: Work, overlay: &mut Overlay) -> bool {
        let Prefetch { steps, sampler, .. } = &mut self.prefetch;
        // The check of a step that is not due yet would be outdated when it runs.
        if !self.core.has_step(now.mono_us, work) {
            steps[work as usize] = StepRows::Unchecked;
            return false;
        }
        let mut rounds = match std::mem::replace(&mut steps[work as usize], StepRows::Checked) {
            StepRows::Unchecked if sampler.is_due(clock::mono_us()) => Rounds::default(),
            StepRows::Loaded(rounds) => rounds,
            _ => return false,
        };
        let missing = sampler.check(overlay, |cached| self.core.rehearse_step(now, work, cached));
        if !rounds.advance(&missing) {
            return false;
        }
        steps[work as usize] = StepRows::Loading(rounds);
        self.core.shard.count_prefetch();
        self.load(Loaded::Step(work), missing);
        true
    }

    /// Records that the checked step of `work` has run.
    pub(super) fn end_step(&mut self, work: Work) {
        self.prefetch.steps[work as usize] = StepRows::Unchecked;
    }

    /// Like [`Lane::find_miss`], for one write or all writes of a bundle. `find` returns the miss of each.
    #[inline]
    pub(super) fn find_writes_miss<W>(
        &mut self,
        partition: Partition,
        writes: &[W],
        mut find: impl FnMut(&mut Self, &W) -> Option<Miss>,
    ) -> Option<Miss> {
        let mut misses = writes.iter().filter_map(|write| find(self, write));
        let miss = misses.next().map(|first| misses.fold(first, Miss::and));
        self.prefetch.keep_bundles_ahead(partition, writes.len() > 1, miss)
    }

    /// Like [`Lane::find_miss`], for a peer's message.
    #[inline]
    pub(super) fn find_message_miss(&mut self, now: Now, message: &Message, overlay: &mut Overlay) -> Option<Miss> {
        let partition = message.partition();
        if message.main_body().is_some_and(|body| matches!(body, Body::Replicate { .. } | Body::Repair { .. })) {
            return self.find_writes_miss(partition, message.data_bodies(), |lane, body| {
                let key = match body {
                    Body::Replicate { delta, .. } => &delta.key,
                    Body::Repair { key, .. } => key,
                    _ => return None,
                };
                lane.find_miss(Some(key), overlay, |shard, cached| shard.rehearse_body(now, partition, body, cached))
            });
        }
        let key = match message.body() {
            Some(Body::Read { key, .. }) => Some(key),
            Some(Body::Scan { .. }) => None,
            _ => Some(&Shard::request_in(message)?.key),
        };
        self.find_miss(key, overlay, |shard, cached| shard.rehearse_message(now, message, cached))
    }

    /// Parks an input that holds about `bytes` of memory.
    pub(super) fn park(&mut self, Miss { key, extents }: Miss, input: Waiting, bytes: usize) {
        let bytes = bytes + extents.iter().map(Extent::bytes).sum::<usize>();
        let number = self.prefetch.parked.push(key, input, bytes, self.began_us);
        if extents.is_empty() {
            self.prefetch.parked.mark_loaded(number);
        } else {
            self.prefetch.rounds.entry(number).or_default().advance(&extents);
            self.queue_load(number, extents);
        }
    }

    fn queue_load(&mut self, number: u64, extents: Vec<Extent>) {
        self.core.shard.count_prefetch();
        self.prefetch.loads.insert(number, extents);
        self.start_load();
    }

    /// Rehearses the next loaded input again. Returns true if it now waits for further rows.
    fn load_further(&mut self, now: Now, overlay: &mut Overlay) -> bool {
        let Prefetch { parked, rounds, sampler, .. } = &mut self.prefetch;
        let Some((number, input)) = parked.next_loaded() else { return false };
        let Some(rounds) = rounds.get_mut(&number).filter(|_| self.core.failure().is_none()) else { return false };
        let missing = sampler.check(overlay, |cached| input.rehearse(&mut self.core.shard, now, cached));
        let waits = rounds.advance(&missing);
        if waits {
            parked.load_again();
            self.queue_load(number, missing);
        }
        waits
    }

    fn start_load(&mut self) {
        if self.prefetch.running < LOADS_MAX
            && let Some((number, extents)) = self.prefetch.loads.pop_first()
        {
            self.load(Loaded::Input(number), extents);
        }
    }

    fn load(&mut self, of: Loaded, extents: Vec<Extent>) {
        self.prefetch.running += 1;
        let (shared, done) = (self.shared.clone(), self.background.done_sender.clone());
        tokio::task::spawn_blocking(move || {
            let before = thread_waits();
            extents.iter().take_while(|_| !done.is_closed()).for_each(|extent| shared.store.prefetch(extent));
            drop(done.send(Done::Load { of, has_waited: thread_waits() > before }));
        });
    }

    pub(super) fn finish_load(&mut self, of: Loaded, has_waited: bool) {
        self.prefetch.running -= 1;
        match of {
            Loaded::Input(number) => self.prefetch.parked.mark_loaded(number),
            Loaded::Step(work) => {
                let rows = &mut self.prefetch.steps[work as usize];
                if let StepRows::Loading(rounds) = std::mem::take(rows) {
                    *rows = StepRows::Loaded(rounds);
                }
            }
        }
        self.prefetch.sampler.record_load(has_waited);
        self.start_load();
    }

    /// Runs the parked inputs that are due, within about half of the batch.
    pub(super) fn resume_due(&mut self, now: Now, overlay: &mut Overlay, out: &mut Effects) -> Result<(), StoreError> {
        while self.load_further(now, overlay) || self.resume_one(now, now.mono_us, overlay, out)? {
            if self.is_half_full() && !self.prefetch.parked.is_over_limit() {
                break;
            }
        }
        Ok(())
    }

    /// Runs all parked inputs if `next` must not overtake them. For example, a message from a peer's old store would
    /// be attributed to its new store after the view that announces the new one.
    #[inline]
    pub(super) fn resume_before(
        &mut self,
        now: Now,
        next: &Arrival,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        if matches!(next, Arrival::News(News::View(_) | News::LinkDown(_)) | Arrival::Stop) {
            while self.resume_one(now, u64::MAX, overlay, out)? {}
        }
        Ok(())
    }

    /// Runs one parked input that is due at `due_us`. Returns false if there is none.
    fn resume_one(
        &mut self,
        now: Now,
        due_us: u64,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<bool, StoreError> {
        let Some((number, input)) = self.prefetch.parked.pop(due_us) else { return Ok(false) };
        self.prefetch.loads.remove(&number);
        self.prefetch.rounds.remove(&number);
        self.taken += 1;
        let result = match input {
            Waiting::Request(request, requester) => self.admit_client(now, request, requester, overlay, out),
            Waiting::OwnPage(page) => self.core.handle(now, Event::OwnPage(page), overlay, out),
            Waiting::Message(received, traced) => self.start_message(now, received, traced.as_deref(), overlay, out),
        };
        result.map(|()| true)
    }
}

/// Returns how often this thread has slept, for example for the disk. Losing the CPU to another thread does not count.
fn thread_waits() -> libc::c_long {
    // SAFETY: rusage consists of integers, so zeros are valid, and the pointer is to a live local.
    unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        libc::getrusage(libc::RUSAGE_THREAD, &mut usage);
        usage.ru_nvcsw
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::id::NodeId;
    use crate::wire::together::Together;

    /// Returns how many of 100,000 inputs are checked, at a cost of 5 µs each.
    fn checked(mut sampler: Sampler, interval_us: u64) -> usize {
        let times = (0..100_000).map(|number| number * interval_us);
        times.filter(|now_us| sampler.is_due(*now_us).then(|| sampler.charge(*now_us, 5)).is_some()).count()
    }

    #[test]
    fn the_writes_of_a_partition_wait_behind_its_parked_bundle() {
        let (mut prefetch, miss) = (Prefetch::new(), |key| Some(Miss { key, extents: Vec::new() }));
        let queue = |prefetch: &Prefetch, partition, is_bundle, miss| {
            prefetch.keep_bundles_ahead(Partition(partition), is_bundle, miss).map(|miss| miss.key)
        };
        assert_eq!([queue(&prefetch, 1, true, None), queue(&prefetch, 1, false, miss(7))], [None, Some(7)]);
        let bundle = queue(&prefetch, 1, true, miss(7)).unwrap();
        let message = Together::message(Partition(1), Vec::new());
        let received = Received { from: NodeId(1), epoch: 1, arrived_us: 0, message };
        prefetch.parked.push(bundle, Waiting::Message(received, None), 1, 0);
        for (is_bundle, miss) in [(false, None), (false, miss(8)), (true, None)] {
            assert_eq!(queue(&prefetch, 1, is_bundle, miss), Some(bundle));
        }
        assert_eq!(queue(&prefetch, 2, false, None), None);
    }

    #[test]
    fn only_a_busy_lane_without_disk_reads_skips_checks() {
        assert_eq!(checked(Sampler::default(), 1_000), 100_000);
        assert_eq!(checked(Sampler::default(), 10), 2_000);
        assert!((10_000..15_000).contains(&checked(Sampler { slept: WHOLE, next_us: 0 }, 0)));
    }

    #[test]
    fn only_frequent_sleeps_make_a_lane_check_every_input() {
        for (loads_per_sleep, expected) in [(1, true), (5, true), (50, false), (1_000, false)] {
            let mut sampler = Sampler { slept: if expected { 0 } else { WHOLE }, next_us: 0 };
            for number in 0..10_000 {
                sampler.charge(0, 5);
                sampler.record_load(number % loads_per_sleep == 0);
                assert!(number < 500 || sampler.waits_for_disk() == expected, "{loads_per_sleep}, {number}");
            }
        }
    }
}
