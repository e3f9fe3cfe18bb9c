//! The deterministic simulator: runs the real node code of a whole cluster in one thread, injects faults drawn from a
//! seed, and checks the store's guarantees.
//!
//! ```text
//! seed ──> plan (cluster, workload, timed faults)
//!             │
//! event queue ──> world ──┬── nodes: real shards, each with a simulated disk and clocks
//!             ^           ├── network: loss, delay, duplication, partitions
//!             │           ├── redis: real frontends, and clients that send them commands
//!             └───────────┴── clients: operations and retries ──> history
//!                             every commit ──> oracle (which disk held which write, and when)
//!
//! fault phase ──> healing ──> final reads ──> check/* (one file per guarantee)
//! many seeds ──> summary (coverage and failures)      a failing seed ──> shrink
//! ```
//! The same seed gives the same trace on every machine, because this module never depends on a real clock, the
//! environment or hash-map order. The checkers rely on the client history and the disk contents.
//!
//! Threads, QUIC, RocksDB and the membership protocol are not simulated; they have their own tests. See
//! `docs/design/simulator.md`.

mod cache;
pub mod check;
pub mod disk;
pub(crate) mod exemption;
pub mod final_reads;
pub mod history;
mod ledger;
mod level_load;
mod list_load;
pub mod load;
pub mod oracle;
pub mod plan;
mod policy_load;
pub mod random;
mod redis;
pub mod shrink;
mod stream_load;
pub mod summary;
pub(crate) mod swarm;
pub mod trace;
mod typed_load;
pub mod world;

use std::collections::BTreeMap;
use std::panic::{UnwindSafe, catch_unwind};

use crate::node::injected_bugs::InjectedBug;
use check::{Violation, convergence};
use plan::{Aim, Plan};
use random::Random;
use trace::Trace;
use world::{Node, World};

/// Time limit for a scrub of all partitions, including the repeated comparisons of a mismatch.
const SCRUBBED_WITHIN_US: u64 = 120_000_000;
/// Time limit for restoring a corrupted partition by full sync.
const REPAIRED_WITHIN_US: u64 = 60_000_000;

/// The settings of one simulator run. The test suite uses the defaults.
#[derive(Clone, Debug)]
pub struct SimOptions {
    /// Length of the fault phase, in microseconds of simulated time. Some plans triple it.
    pub hurt_us: u64,
    /// Simulated time, from the end of all faults, within which all replicas must converge. The time that they need to
    /// copy stored replies is added.
    pub level_within_us: u64,
    /// Simulated time, from the end of all faults, within which all hints must be delivered, logs trimmed and garbage
    /// collected.
    pub idle_within_us: u64,
    /// Which events to keep as readable trace lines.
    pub lines: Lines,
    /// The scenario family from which the plan is drawn.
    pub aim: Aim,
    /// A bug to inject into the nodes, to test that a checker detects it.
    pub planted: InjectedBug,
}

/// Which trace lines a run keeps: none, the most recent ones, or all.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Lines {
    None,
    Tail,
    All,
}

impl Default for SimOptions {
    fn default() -> Self {
        Self {
            hurt_us: 8_000_000,
            level_within_us: 30_000_000,
            idle_within_us: 240_000_000,
            lines: Lines::None,
            aim: Aim::Usual,
            planted: InjectedBug::None,
        }
    }
}

/// The result of one simulator run.
#[derive(Clone, Debug)]
pub struct Verdict {
    pub seed: u64,
    pub violation: Option<Violation>,
    /// A hash of all events. Equal seeds and settings give equal hashes on every machine.
    pub trace_hash: u64,
    /// How often each kind of fault and each rare code path occurred.
    pub coverage: BTreeMap<String, u64>,
    pub events: u64,
    pub simulated_us: u64,
    /// Simulated time from the end of all faults until all replicas had converged.
    pub level_after_us: u64,
    pub lines: Vec<String>,
}

/// Draws a plan from the seed and runs it.
pub fn run(seed: u64, options: &SimOptions) -> Verdict {
    run_plan(seed, Plan::draw(&Random::new(seed), options.hurt_us, options.aim), options)
}

/// Runs a given plan. The seed determines the rest: message delays, client operations and IDs. A panic in a node is
/// reported as a violation.
pub fn run_plan(seed: u64, plan: Plan, options: &SimOptions) -> Verdict {
    Scenario::of_aim(seed, plan, options.aim).run(seed, options)
}

/// Runs the swarm plan of a seed, which switches every workload, kind of fault, layout changes and backups on or off
/// independently. The aim in `options` is not used.
pub fn run_swarm(seed: u64, options: &SimOptions) -> Verdict {
    swarm::draw(seed, options.hurt_us).run(seed, options)
}

/// Runs Redis clients under faults, and checks nothing but their replies. An injected bug that breaks the checker `redis`
/// here is one that a user can notice. The aim in `options` is not used.
pub fn run_redis(seed: u64, options: &SimOptions) -> Verdict {
    swarm::draw_for_redis(seed, options.hurt_us).run(seed, options)
}

/// A plan, and what the operator does during it.
#[derive(Clone, Debug)]
pub(crate) struct Scenario {
    pub plan: Plan,
    pub layouts: Layouts,
    /// True if the operator makes a backup, loses every disk and restores the cluster.
    pub has_restore: bool,
    /// True if stored rows fail their checksums.
    pub has_damage: bool,
    pub checks: Checks,
}

/// The checkers whose findings end a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Checks {
    All,
    /// Only what a Redis client can notice: a wrong reply, or a cluster that never settles.
    Replies,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Layouts {
    Fixed,
    Changing,
    /// The operator changes the layout once, and then wipes members.
    ChangingOnce,
    /// The operator keeps changing the layout, and members are away most of the time.
    BesideAbsences,
}

impl Scenario {
    pub fn of_aim(seed: u64, plan: Plan, aim: Aim) -> Self {
        let layouts = match aim {
            Aim::Moves
            | Aim::UnitMoves
            | Aim::SortedSetMoves
            | Aim::SerialMoves
            | Aim::SessionMoves
            | Aim::StreamMoves
            | Aim::ListMoves => Layouts::Changing,
            Aim::Backups if world::resizes(seed, &plan) => Layouts::Changing,
            Aim::LostRecords => Layouts::ChangingOnce,
            Aim::AbsentMembers => Layouts::BesideAbsences,
            _ => Layouts::Fixed,
        };
        Self { plan, layouts, has_restore: aim == Aim::Backups, has_damage: false, checks: Checks::All }
    }

    pub fn run(self, seed: u64, options: &SimOptions) -> Verdict {
        report_panic(seed, || run_world(seed, self, options))
    }
}

fn report_panic(seed: u64, run: impl FnOnce() -> Verdict + UnwindSafe) -> Verdict {
    catch_unwind(run).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("no panic message");
        let violation = Violation { checker: "panic", at_us: 0, message: text.to_string() };
        Verdict {
            seed,
            violation: Some(violation),
            trace_hash: 0,
            coverage: BTreeMap::new(),
            events: 0,
            simulated_us: 0,
            level_after_us: 0,
            lines: Vec::new(),
        }
    })
}

fn run_world(
    seed: u64,
    Scenario { plan, layouts, has_restore, has_damage, checks }: Scenario,
    options: &SimOptions,
) -> Verdict {
    let trace = Trace::new(options.lines != Lines::None, options.lines == Lines::All);
    let hurt_us = plan.hurt_us;
    let mut world = World::start_all(seed, plan, trace, options.planted, layouts != Layouts::Fixed);
    world.checks = checks;
    world.moves.iter_mut().for_each(|moves| moves.layouts = layouts);
    world.coverage.extend(swarm::workloads_of(&world.plan).map(|name| (name, 1)));
    world.start_frontends(seed);
    if has_damage {
        world.schedule_damage(seed);
    }
    let restore = if has_restore { world.run_with_restore(seed) } else { None };
    world.run_until(hurt_us);
    let level_after_us = heal(&mut world, options);
    if let Some(Err(message)) = restore.map(|restore| restore.check(&world)) {
        world.violate("backups", message);
    }
    world.finish();
    Verdict {
        seed,
        violation: world.violation.take(),
        trace_hash: world.trace.hash(),
        coverage: std::mem::take(&mut world.coverage),
        events: world.trace.events,
        simulated_us: world.now_us,
        level_after_us,
        lines: world.trace.into_lines(),
    }
}

/// Ends all faults, waits for convergence and runs the final checks. Returns the time that convergence took.
fn heal(world: &mut World, options: &SimOptions) -> u64 {
    if world.violation.is_some() {
        return 0;
    }
    world.heal();
    world.await_frontends();
    let level_after_us = settle(world, options);
    world.check_frontends();
    if world.checks == Checks::Replies {
        return level_after_us;
    }
    if world.violation.is_none()
        && let Err((checker, message)) = check::told(world)
    {
        world.violate(checker, message);
    }
    // The other families cover the final reads and the scrub, which would cost more than the rest of a calm run.
    let is_thorough = !world.plan.is_calm();
    if world.violation.is_none()
        && is_thorough
        && let Err(message) = final_reads::hold(world)
    {
        world.violate("roll_call", message);
    }
    if world.violation.is_none()
        && let Err(message) = check::streams::drain_and_check(world)
    {
        world.violate("streams", message);
    }
    // The final reads wrote a few entries, so wait for convergence again. Skip the slow wait for idleness, which
    // was just checked.
    let until_us = world.now_us + options.level_within_us;
    while world.violation.is_none()
        && let Err(message) = convergence::equal(world)
    {
        if world.now_us > until_us {
            world.violate("convergence", format!("the replicas did not converge after the final reads: {message}"));
        }
        world.run_until(world.now_us + 100_000);
    }
    if world.violation.is_none()
        && let Err((checker, message)) = check::final_state(world)
    {
        world.violate(checker, message);
    }
    follow_writes(world);
    if is_thorough {
        scrub(world);
    }
    level_after_us
}

/// Checks the fate of every write, and counts the writes that needed no exemption.
fn follow_writes(world: &mut World) {
    if world.violation.is_some() {
        return;
    }
    match check::fates::check(world, &check::objects(world)) {
        Ok(share) => {
            world.count(summary::WRITES_ACKNOWLEDGED, share.acknowledged);
            world.count(summary::WRITES_CHECKED, share.checked);
        }
        Err(message) => world.violate("fates", message),
    }
}

/// Waits until the replicas have converged and all background work is done. Returns the time that convergence took.
fn settle(world: &mut World, options: &SimOptions) -> u64 {
    let (begun_us, replies_us) = (world.now_us, convergence::reply_transfer_us(world));
    let mut level_after_us = None;
    while world.violation.is_none() {
        world.run_until(world.now_us + 500_000);
        let since_us = world.now_us - begun_us;
        if level_after_us.is_none() {
            match convergence::equal(world) {
                Ok(()) if !world.is_calling() => level_after_us = Some(since_us),
                Ok(()) => {}
                Err(message) if since_us > options.level_within_us + replies_us => {
                    world.violate("convergence", message)
                }
                Err(_) => {}
            }
        } else {
            match convergence::idle(world) {
                Ok(()) => break,
                Err(message) if since_us > options.idle_within_us => world.violate("idle", message),
                Err(_) => {}
            }
        }
    }
    if world.violation.is_none()
        && let Err(message) = convergence::equal(world)
    {
        world.violate("convergence", format!("the replicas diverged after converging: {message}"));
    }
    if world.violation.is_none()
        && let Err(message) = check::operation_ids::replicated(world)
    {
        world.violate("operation_ids", message);
    }
    level_after_us.unwrap_or(0)
}

/// Checks scrubbing on the converged cluster: a scrub must find nothing at first, and must then detect and repair a
/// corrupted row.
fn scrub(world: &mut World) {
    if !run_scrub(world) {
        return;
    }
    // Check for skipped partitions only now. After the corruption an owner may be resyncing and cannot be compared.
    if world.nodes.iter().flat_map(Node::statuses).any(|status| status.scrub.skipped > 0) {
        return world.violate("scrub", "a scrub skipped a partition of a converged cluster".into());
    }
    let findings = |world: &World, of: &dyn Fn(usize) -> bool| -> u64 {
        let shards = world.nodes.iter().enumerate().filter(|(node, _)| of(*node)).flat_map(|(_, node)| node.statuses());
        shards.map(|status| status.scrub.findings).sum()
    };
    if findings(world, &|_| true) > 0 {
        return world.violate("scrub", "a scrub found a mismatch in a converged cluster".into());
    }
    // A log over its limit of entries or bytes is trimmed early, and the next full sync would spread a missing row.
    let until_us = world.now_us + REPAIRED_WITHIN_US;
    let is_long = |world: &World| {
        world.nodes.iter().flat_map(Node::statuses).any(|status| status.log_entries > world.plan.log_entries_max / 4)
    };
    while world.violation.is_none() && world.now_us < until_us && (is_long(world) || convergence::equal(world).is_err())
    {
        world.run_until(world.now_us + 500_000);
    }
    let Some(victim) = world.damage() else { return };
    if !run_scrub(world) {
        return;
    }
    if findings(world, &|node| node == victim) == 0 {
        let scrubs: Vec<_> = world.nodes.iter().flat_map(Node::statuses).map(|status| status.scrub).collect();
        return world.violate("scrub", format!("node {victim} did not find its damaged row: {scrubs:?}"));
    }
    let mut until_us = world.now_us + REPAIRED_WITHIN_US;
    let mut again = true;
    while let Err(message) = convergence::equal(world) {
        if world.now_us > until_us && std::mem::take(&mut again) {
            // A node that wrote to the partition during the comparison keeps its copy and asks for another scrub.
            if !run_scrub(world) {
                return;
            }
            until_us = world.now_us + REPAIRED_WITHIN_US;
            continue;
        }
        if world.now_us > until_us {
            world.violate("scrub", format!("the corruption that a scrub found was not repaired: {message}"));
        }
        if world.violation.is_some() {
            return;
        }
        world.run_until(world.now_us + 500_000);
    }
    if let Err((_, message)) = check::final_state(world) {
        world.violate("scrub", format!("the state is wrong after a scrub repair: {message}"));
    }
}

/// Runs a scrub on every node. Returns false if a violation has occurred.
fn run_scrub(world: &mut World) -> bool {
    if world.violation.is_some() {
        return false;
    }
    world.scrub();
    let until_us = world.now_us + SCRUBBED_WITHIN_US;
    world.run_until(world.now_us + 100_000);
    while world.violation.is_none() && world.is_scrubbing() {
        if world.now_us > until_us {
            world.violate("scrub", "a scrub did not finish".into());
        }
        world.run_until(world.now_us + 100_000);
    }
    world.violation.is_none()
}

#[cfg(test)]
mod users;
