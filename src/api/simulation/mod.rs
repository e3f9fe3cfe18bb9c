//! Runs the real Redis frontend on the nodes of the [simulator](crate::sim), with clients that send it commands.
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
mod node;
mod workloads;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use crate::data::clock::Now;
use crate::data::id::hash64;
use crate::data::op::RequestError;
use crate::host::locks::lock_anyway as lock;
use crate::host::runtime::SimulatedProcess;
use crate::sim::random::Random;
use crate::sim::world::World;
use crate::sim::world::frontends::Frontends;
use crate::sim::{Scenario, SimOptions, Verdict, swarm};
use check::Record;
use client::{Client, Network};
use node::Frontend;

/// The frontends have finished once they have sent no request for this long. A node that recovers a pop pauses for less.
const QUIET_US: u64 = 2_500_000;

/// Runs the swarm plan of a seed, which switches every workload, kind of fault, layout changes and backups on or off
/// independently. The aim in `options` is not used.
pub fn run_swarm(seed: u64, options: &SimOptions) -> Verdict {
    swarm_scenario(seed, options.hurt_us).run(seed, options)
}

/// Runs Redis clients under faults, and checks nothing but their replies. An injected bug that breaks the checker `redis`
/// here is one that a user can notice. The aim in `options` is not used.
pub fn run_redis(seed: u64, options: &SimOptions) -> Verdict {
    redis_scenario(seed, options.hurt_us).run(seed, options)
}

pub(crate) fn swarm_scenario(seed: u64, hurt_us: u64) -> Scenario {
    swarm::draw(seed, hurt_us, frontends)
}

pub(crate) fn redis_scenario(seed: u64, hurt_us: u64) -> Scenario {
    swarm::draw_for_redis(seed, hurt_us, frontends)
}

fn frontends(seed: u64) -> Box<dyn Frontends> {
    Box::new(Redis::new(Random::new(seed).fork("redis")))
}

/// The Redis frontends of all nodes, and their clients.
struct Redis {
    random: Random,
    clients: SimulatedProcess,
    network: Arc<Mutex<Network>>,
    record: Arc<Mutex<Record>>,
    /// The frontends of the running nodes.
    frontends: BTreeMap<usize, Frontend>,
    now: Now,
    /// The simulated time of the latest request or reply.
    active_us: u64,
}

impl Redis {
    fn new(random: Random) -> Self {
        let (clients, network, record, frontends) = Default::default();
        let now = Now { mono_us: 0, wall_ms: 0 };
        let mut redis = Self { random, clients, network, record, frontends, now, active_us: 0 };
        for _ in 0..redis.random.between(2, 5) {
            let client = redis.client();
            redis.clients.spawn(workloads::run(client, redis.record.clone()));
        }
        redis
    }

    fn client(&mut self) -> Client {
        Client::new(self.network.clone(), Random::new(self.random.draw()))
    }

    /// Starts and stops frontends with their nodes.
    fn follow_nodes(&mut self, world: &World) {
        for at in 0..world.nodes.len() {
            let process = world.process(at);
            if self.frontends.get(&at).map(|frontend| frontend.number) != process.as_ref().map(|process| process.number)
            {
                self.frontends.remove(&at);
            }
            if let Some(process) = process {
                let start = || Frontend::new(world, at, &process, Random::new(self.random.draw()));
                self.frontends.entry(at).or_insert_with(start).follow(process);
            }
        }
    }

    /// Runs the frontends that are not paused. Returns false if none had anything to do.
    fn run_frontends(&mut self, world: &mut World) -> bool {
        for (at, stream) in std::mem::take(&mut lock(&self.network).connecting) {
            // Dropping the stream refuses the connection.
            self.frontends
                .get(&(at % world.nodes.len()))
                .into_iter()
                .zip([stream])
                .for_each(|(it, stream)| it.accept(stream));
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
}

impl Frontends for Redis {
    fn run(&mut self, world: &mut World) -> Option<u64> {
        self.now = Now { mono_us: world.now_us, wall_ms: world.true_ms() };
        lock(&self.network).takes_load = world.takes_load();
        self.follow_nodes(world);
        for reply in world.take_replies() {
            // A node that has left the cluster may repeat a pop for minutes, but can no longer change anything.
            if !matches!(reply.response.result, Err(RequestError::OutOfService { .. })) {
                self.active_us = world.now_us;
            }
            self.frontends
                .values_mut()
                .find(|it| it.awaits(reply.ticket))
                .into_iter()
                .zip([reply])
                .for_each(|(it, reply)| it.receive(reply));
        }
        while self.clients.run(self.now) | self.run_frontends(world) {}
        for line in std::mem::take(&mut lock(&self.network).lines) {
            world.trace.mark(&[world.now_us, 8, hash64(line.as_bytes())]);
            world.trace.line(|| format!("{:>10} {line}", world.now_us));
        }
        let quiet_us = Some(self.active_us + QUIET_US).filter(|at_us| *at_us > world.now_us);
        let timers = self.frontends.values().filter_map(|frontend| frontend.due_us(world.now_us));
        timers.chain(self.clients.due_us()).chain(quiet_us).min()
    }

    fn is_busy(&self) -> bool {
        !self.clients.is_finished()
            || self.now.mono_us < self.active_us + QUIET_US
            || self.frontends.values().any(Frontend::has_requests)
    }

    fn read_final_state(&mut self) {
        let client = self.client();
        self.clients.spawn(workloads::read_final_state(client, self.record.clone()));
    }

    fn check(&self, world: &World) -> Result<(), String> {
        lock(&self.record).check(world)
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        self.clients.kill(self.now);
    }
}
