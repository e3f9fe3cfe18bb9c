//! Prepares a run: checks its plan, starts or connects to the cluster, and preloads the keys.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::{mpsc, watch};

use super::{Load, Plan, Progress, Ready, announce};
use crate::args::Protocol;
use crate::check::ledger::Ledger;
use crate::check::promises::Promises;
use crate::cluster::Outcome;
use crate::faults::injection::Injection;
use crate::faults::injector::{Injector, NodeInjector};
use crate::faults::neighbours::Neighbours;
use crate::faults::player::{Player, look, until_level};
use crate::faults::resize::Resizes;
use crate::faults::step_runner::StepRunner;
use crate::faults::steps::Step;
use crate::faults::{random, schedule};
use crate::load::clients::{Clients, IN_FLIGHT_DEFAULT};
use crate::load::contended::Contended;
use crate::load::pool::{Pool, Stage};
use crate::load::world::World;
use crate::machine::made;
use crate::options::Options;
use crate::results::Made;
use crate::system_under_test::{self, SystemUnderTest};
use crate::topology::{Home, Topology};

/// Time allowed for convergence after the preload.
const PRELOAD_CONVERGE_TIMEOUT: Duration = Duration::from_secs(60);

/// Starts or connects to a cluster, preloads the keys and waits for the replicas to converge.
pub(super) async fn prepare(
    options: &Options,
    words: &[String],
    progress: &mpsc::Sender<Progress>,
    load: &OnceLock<Load>,
) -> Outcome<Ready> {
    let args = &options.args;
    let (schedule, steps) = args.schedule_with_steps()?;
    steps.check(args.target.is_none(), schedule.resizes())?;
    let workload = args.checked_workload()?;
    let duration = args.checked_duration_with(&schedule, &steps)?;
    options.check(&workload, schedule.resizes(), duration)?;
    let mut plan = Plan { args: args.clone(), schedule, steps, workload, duration };
    let made = made(words);
    announce(progress, if args.target.is_some() { "connecting" } else { "starting a cluster" });
    let mut subject = system_under_test::open(options).await?;
    let made = Made { servers: subject.servers.clone(), ..made };
    args.consistency().check(subject.replicas)?;
    let topology = Topology(subject.client.as_ref().map(|client| client.layout().0.members).unwrap_or_default());
    if let Some(seed) = options.more.random_faults {
        let lines = random::lines(seed, &subject.nodes, duration, random::Kind::ALL)?.join("\n");
        announce(progress, &format!("the faults of seed {seed}:\n{lines}"));
        plan.schedule.faults.extend(schedule::parse(&lines)?.faults);
        plan.schedule.faults.sort_by_key(|fault| fault.at);
    }
    topology.expand(&mut plan.schedule)?;
    subject.door.check_files(args.connections, open_files_max())?;
    if subject.local.is_none() {
        for fault in plan.schedule.leave_to_others() {
            announce(progress, &format!("'{fault}': the node stays down until its supervisor restarts it"));
        }
    }
    if subject.client.is_some() {
        plan.schedule.check(&subject.nodes, subject.local.is_some())?;
        plan.schedule.check_replicas(subject.nodes.len(), subject.replicas)?;
        // The guarantees of the run are those of the cluster at its largest.
        subject.nodes.extend(plan.schedule.added().cloned());
    }
    let runner = step_runner(&mut plan, &subject, &topology).await?;
    let mut injection = match (&subject.client, subject.local.take()) {
        (Some(client), local) => Injection::Nodes(Box::new(NodeInjector::new(client.clone(), local, duration))),
        (None, _) => Injection::None,
    };
    for fault in &plan.schedule.faults {
        injection.check(fault)?;
    }
    if let Injection::Nodes(injector) = &injection {
        injector.check_nodes(&plan.schedule).await?;
    }
    let promises = Promises::of(options, &plan.workload, &subject);
    let world = Arc::new(world(&plan, &subject, &promises));
    let contended = Contended::named(&args.workload, world.ledger.run, args.keys, promises.contended);
    let clients = Arc::new(Clients { contended, ..place_clients(options, &plan, &subject, &topology)? });
    // The wait for convergence tries every QUIC address, but no earlier step needs the layout's RESP addresses.
    if args.target.is_some() && args.protocol() == Protocol::Resp {
        for home in &clients.homes {
            home.check_resp_is_reachable(args.timeout).await?;
        }
    }
    if let Injection::Nodes(injector) = &mut injection
        && let Some(local) = injector.local().filter(|_| world.resizes)
    {
        injector.resizes = Some(Resizes::prepare(local, world.clone(), subject.door.clone()).await?);
    }
    let (sample_sender, looks) = watch::channel(None);
    let poller = subject.client.clone().map(|client| tokio::spawn(look(client, world.clone(), sample_sender)));
    let mut player = Player::new(injection, plan.schedule.clone(), world.clone(), looks);
    if args.target.is_some() && poller.is_some() {
        player.observe_faults();
    } else if args.target.is_some() && subject.is_tidewater {
        announce(progress, "the report will mark no faults, because the nodes' status needs --quic and --tls-dir");
    }
    let mut pool = Pool::start_with(&world, &clients, &subject.door, args.thread_count())?;

    if clients.contended.is_none() {
        announce(progress, &format!("preloading {} keys", args.keys));
    }
    load.get_or_init(|| Load { world: world.clone(), clients: clients.clone() });
    pool.go(Stage::Fill).await?;
    if let Some(neighbours) = runner.as_ref().and_then(|runner| runner.neighbours.as_ref()) {
        neighbours.preload(&plan.steps, |phase| announce(progress, phase)).await?;
    }
    if poller.is_some() {
        announce(progress, "waiting for the replicas to converge");
        if !until_level(&mut player, PRELOAD_CONVERGE_TIMEOUT).await {
            return Err("the replicas did not converge after the preload; see `tidewater status`".into());
        }
    }
    // This fixes the start of the run, so no long wait may follow.
    if let Some(neighbours) = runner.as_ref().and_then(|runner| runner.neighbours.as_ref()) {
        neighbours.preload_expiring(&plan.steps, args.warm_up, |phase| announce(progress, phase)).await?;
    }
    player.runner = runner;
    if let (Some(link), Injection::Nodes(injector)) = (options.link(), &mut player.surgeon) {
        injector.separate_zones(topology.zones().iter().map(Home::node_names).collect(), link.delay).await?;
    }
    Ok(Ready { plan, made, subject, promised: promises.fresh_reads, world, clients, pool, player, poller })
}

/// Checks the scenario's steps against the cluster, and returns their runner if there are any.
async fn step_runner(plan: &mut Plan, subject: &SystemUnderTest, topology: &Topology) -> Outcome<Option<StepRunner>> {
    if plan.steps.is_empty() {
        return Ok(None);
    }
    let client = subject.client.as_ref().ok_or(
        "bandwidth and slow-disk need Tidewater nodes that were started with --allow-faults, and for resp:// targets \
         --quic and --tls-dir",
    )?;
    plan.steps.timed.iter_mut().try_for_each(|step| step.resolve(&topology.0))?;
    let mut runner = StepRunner::new(client, plan.steps.timed.clone(), plan.duration).await?;
    let stores_data = plan.steps.preload_bytes > 0 || plan.steps.timed.iter().any(Step::is_neighbour);
    if let Some(local) = subject.local.as_ref().filter(|_| stores_data) {
        runner.neighbours = Some(Neighbours::connect(local.options.clone()).await?);
    }
    Ok(Some(runner))
}

/// Chooses the homes of the clients, and a limit on their requests in flight that the open-file limit allows.
fn place_clients(options: &Options, plan: &Plan, subject: &SystemUnderTest, topology: &Topology) -> Outcome<Clients> {
    let Options { args, more } = options;
    let mut homes = topology.homes(more.sides, more.regions.is_some() || options.link().is_some(), &plan.schedule)?;
    if args.rate.is_none() {
        homes.truncate(args.connections as usize);
    }
    // An observed fault may separate any two homes, so without a scenario each home is a side.
    if args.target.is_some() && plan.schedule.faults.is_empty() {
        for (side, home) in homes.iter_mut().enumerate() {
            home.side = side;
        }
    }
    let queues = (homes.len().max(1) * plan.workload.kinds().count()) as u64;
    let fitting = subject.door.workers_max(open_files_max()).saturating_sub(args.connections.into()) / queues;
    let in_flight_max = match more.in_flight.map(u64::from) {
        Some(asked) if asked > fitting => {
            return Err(format!("--in-flight {asked}: `ulimit -Hn` allows enough sockets for {fitting}").into());
        }
        Some(asked) => asked,
        None => fitting.clamp(1, IN_FLIGHT_DEFAULT.max(args.connections).into()),
    };
    Ok(Clients { homes, guarantees: options.guarantees(), in_flight_max: in_flight_max as usize, contended: None })
}

/// Raises the open-file limit as far as possible and returns it. Shells set a low limit, and a worker that cannot
/// connect to an owner would use other nodes.
fn open_files_max() -> u64 {
    rlimit::increase_nofile_limit(u64::MAX).unwrap_or(u64::MAX)
}

fn world(plan: &Plan, subject: &SystemUnderTest, promises: &Promises) -> World {
    let args = &plan.args;
    let run = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    // The run ID hashes the time in nanoseconds, so two runs are very unlikely to share one.
    let run = (run.as_nanos() as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
    World {
        ledger: Ledger::new(run as u32, plan.workload.model, args.keys),
        distribution: args.distribution.unwrap_or(plan.workload.distribution),
        sizes: args.value_bytes,
        pipeline: args.pipeline as usize,
        rate: args.rate,
        workers: args.connections as usize,
        members: subject.nodes.clone(),
        resizes: plan.schedule.resizes(),
        intersecting: promises.fresh_reads == Some(true),
        majority_while: promises.majority_while,
        measured_from_us: AtomicU64::new(u64::MAX),
        until_us: AtomicU64::new(0),
        ..World::sample(plan.workload.clone(), 1)
    }
}
