//! Runs the real Redis frontend on the simulated nodes, with clients that send it commands.
//!
//! ```text
//! workloads ─> client ─ bytes ─> resp::connection ─> node ─ requests ─> the world's lanes
//!     └─> record <── check <── the final state, which another client reads
//! ```
//!
//! Each node's frontend is a `SimulatedProcess` that shares its node's clocks, pauses and crashes. The clients run in one
//! further process. A seed replays exactly, because only the world's event queue lets any of them run.

mod check;
mod client;
mod flush_races;
mod flushes;
mod large;
mod mirror;
mod node;
mod order;
mod routes;
mod streams;
mod timed;
mod units;
mod workloads;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use crate::data::clock::Now;
use crate::data::id::hash64;
use crate::data::op::RequestError;
use crate::host::locks::lock_anyway as lock;
use crate::host::runtime::SimulatedProcess;
use crate::sim::check::latency::{self, Sample};
use crate::sim::level_load::has_serial;
use crate::sim::plan::exact::{EXACT, LARGE};
use crate::sim::plan::tail::TIMED;
use crate::sim::random::Random;
use crate::sim::world::World;
use check::Record;
use client::{Client, Network};
use flushes::Flushes;
use mirror::Mirror;
pub(crate) use mirror::RETAIN_US;
use node::Frontend;
pub(crate) use routes::stream_priorities;

/// The letter of a plan that adds a flushing client to its other Redis clients.
pub(crate) const FLUSHES: u8 = b'o';
/// The letter of a plan with a consumer of the change feed.
pub(crate) const FEED: u8 = b'K';
/// The letter of a plan without faults, whose replies must have one serial order.
pub(crate) const ORDER: u8 = b'=';

/// Returns true if this letter of a plan stands for Redis clients.
pub(crate) fn is_redis(kind: &u8) -> bool {
    [FLUSHES, FEED, ORDER, TIMED].contains(kind) || EXACT.contains(kind) || workloads::is_redis(kind)
}

/// The frontends have finished once they have sent no request for this long. A node that recovers a pop pauses for less.
const QUIET_US: u64 = 2_500_000;

/// The Redis frontends of all nodes, and their clients.
pub(crate) struct Redis {
    random: Random,
    clients: SimulatedProcess,
    /// The feed's consumer, which outlasts the other clients.
    consumer: SimulatedProcess,
    mirror: Arc<Mutex<Mirror>>,
    network: Arc<Mutex<Network>>,
    record: Arc<Mutex<Record>>,
    flushes: Arc<Mutex<Flushes>>,
    /// The timed commands that have ended, and that the checker has yet to see.
    samples: Arc<Mutex<Vec<Sample>>>,
    /// The frontends of the running nodes.
    frontends: BTreeMap<usize, Frontend>,
    now: Now,
    /// The simulated time of the latest request or reply.
    active_us: u64,
}

impl Redis {
    /// Returns `None` if the plan has no Redis clients.
    pub fn new(seed: u64, world: &World) -> Option<Self> {
        let plan = &world.plan;
        plan.kinds.iter().find(|kind| is_redis(kind) && **kind != FLUSHES)?;
        let (clients, consumer, mirror, network, record, flushes, samples, frontends) = Default::default();
        let (random, now) = (Random::new(seed).fork("redis"), Now { mono_us: 0, wall_ms: 0 });
        let mut redis =
            Self { random, clients, consumer, mirror, network, record, flushes, samples, frontends, now, active_us: 0 };
        if plan.is_timed() {
            for order in timed::orders(world, &plan.outage()?, &mut redis.random) {
                let client = redis.client();
                redis.clients.spawn(timed::run(client, order, redis.samples.clone()));
            }
            return Some(redis);
        }
        let count = if plan.kinds.iter().any(workloads::is_redis) { redis.random.between(2, 5) } else { 0 };
        for _ in 0..count {
            let client = redis.client();
            redis.clients.spawn(workloads::run(client, plan.clone(), redis.record.clone()));
        }
        if plan.kinds.contains(&ORDER) {
            let client = redis.client();
            redis.clients.spawn(order::run(client, redis.record.clone()));
        }
        if plan.kinds.contains(&LARGE) {
            let tag = redis.random.below(100);
            for number in 0..large::VALUES {
                let (client, key) = (redis.client(), format!("j:large:{{{tag}}}{number}"));
                redis.clients.spawn(large::write(client, key, redis.record.clone()));
            }
        }
        order::start_probes(&mut redis, world);
        if plan.kinds.contains(&FLUSHES) {
            let client = redis.client();
            redis.clients.spawn(flushes::run(client, plan.hurt_us, redis.flushes.clone()));
        }
        if plan.kinds.contains(&FEED) {
            let (writer, consumer) = (redis.client(), redis.client());
            redis.clients.spawn(mirror::write(writer, has_serial(plan), redis.mirror.clone()));
            redis.consumer.spawn(mirror::consume(consumer, redis.mirror.clone()));
        }
        Some(redis)
    }

    fn client(&mut self) -> Client {
        Client::new(self.network.clone(), Random::new(self.random.draw()))
    }

    /// Starts and stops frontends with their nodes.
    fn follow_nodes(&mut self, world: &mut World) {
        for at in 0..world.nodes.len() {
            let process = world.process(at);
            if self.frontends.get(&at).map(|frontend| frontend.number) != process.as_ref().map(|process| process.number)
            {
                self.frontends.remove(&at);
            }
            if let Some(process) = process {
                let (me, bug) = (world.nodes[at].id, world.injected_bug());
                let start = || {
                    let frontend = Frontend::new((at, me), bug, &process, Random::new(self.random.draw()));
                    world.set_interpreters(at, || frontend.interpreter());
                    frontend
                };
                self.frontends.entry(at).or_insert_with(start).follow(process);
            }
        }
    }

    /// Runs the frontends that are not paused. Returns false if none had anything to do.
    fn run_frontends(&mut self, world: &mut World) -> bool {
        for (at, stream) in std::mem::take(&mut lock(&self.network).connecting) {
            // Dropping the stream refuses the connection.
            if let Some(frontend) = self.frontends.get(&(at % world.nodes.len())) {
                frontend.accept(stream);
            }
        }
        let (mut has_run, mut written) = (false, Vec::new());
        for frontend in self.frontends.values_mut() {
            has_run |= frontend.run(world, &mut written);
            lock(&self.record).operations.append(&mut frontend.pops);
        }
        // A wake-up is only a hint, which may be lost.
        for frontend in self.frontends.values().filter(|_| !written.is_empty() && self.random.chance(800_000)) {
            frontend.wake(&written);
            has_run = true;
        }
        has_run
    }

    /// Runs everything that can run now. Returns the simulated time of the next timer.
    pub fn run(&mut self, world: &mut World) -> Option<u64> {
        self.now = Now { mono_us: world.now_us, wall_ms: world.true_ms() };
        lock(&self.network).takes_load = world.takes_load();
        self.follow_nodes(world);
        for reply in world.take_replies() {
            // A node that has left the cluster may repeat a pop for minutes, but can no longer change anything.
            if !matches!(reply.response.result, Err(RequestError::OutOfService { .. })) {
                self.active_us = world.now_us;
            }
            if let Some(frontend) = self.frontends.values_mut().find(|it| it.awaits(reply.ticket)) {
                frontend.receive(reply);
            }
        }
        while self.clients.run(self.now) | self.consumer.run(self.now) | self.run_frontends(world) {}
        lock(&self.flushes).follow(world);
        std::mem::take(&mut lock(&self.record).covered).into_iter().for_each(|name| world.count(name, 1));
        for line in std::mem::take(&mut lock(&self.network).lines) {
            world.trace.mark(&[world.now_us, 8, hash64(line.as_bytes())]);
            world.trace.line(|| format!("{:>10} {line}", world.now_us));
        }
        for sample in std::mem::take(&mut *lock(&self.samples)) {
            latency::check(world, &sample);
        }
        let quiet_us = Some(self.active_us + QUIET_US).filter(|at_us| *at_us > world.now_us);
        let timers = self.frontends.values().filter_map(|frontend| frontend.due_us(world.now_us));
        timers.chain(self.clients.due_us()).chain(self.consumer.due_us()).chain(quiet_us).min()
    }

    /// Returns true while a client or a node's frontend has work left.
    pub fn is_busy(&self) -> bool {
        !self.clients.is_finished()
            || self.now.mono_us < self.active_us + QUIET_US
            || self.frontends.values().any(Frontend::has_requests)
    }

    pub fn read_final_state(&mut self) {
        if !self.consumer.is_finished() {
            let client = self.client();
            self.clients.spawn(mirror::read_final_state(client, self.mirror.clone()));
        }
        let client = self.client();
        self.clients.spawn(workloads::read_final_state(client, self.record.clone()));
        if !lock(&self.record).expectations.is_empty() {
            let client = self.client();
            self.clients.spawn(order::read_final_state(client, self.record.clone()));
        }
        if !lock(&self.flushes).is_empty() {
            let client = self.client();
            self.clients.spawn(flushes::read_final_state(client, self.flushes.clone()));
        }
    }

    /// Compares the replies with the final state.
    pub fn check(&self, world: &World) -> Result<(), String> {
        if world.plan.kinds.contains(&LARGE) {
            large::check(world)?;
        }
        lock(&self.record).check(world)?;
        lock(&self.mirror).check(world)?;
        lock(&self.flushes).check(world)
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        self.clients.kill(self.now);
        self.consumer.kill(self.now);
    }
}

#[cfg(test)]
mod tests;
