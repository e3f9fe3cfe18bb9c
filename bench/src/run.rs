//! Drives one run: start or connect to a cluster, preload keys, warm up, measure with faults, heal, and verify.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::args::{Protocol, RunArgs};
use crate::check::last;
use crate::check::ledger::Ledger;
use crate::check::promises::Promises;
use crate::cleanup::Stranded;
use crate::cluster::Outcome;
use crate::faults::injection::Injection;
use crate::faults::injector::{Injector, NodeInjector};
use crate::faults::neighbours::Neighbours;
use crate::faults::player::{Player, StatusSample, look, until_level};
use crate::faults::resize::Resizes;
use crate::faults::schedule::{Fault, Schedule};
use crate::faults::step_runner::{NodeCounts, StepRunner};
use crate::faults::steps::{Step, Steps};
use crate::faults::{random, schedule};
use crate::load::clients::{Clients, IN_FLIGHT_DEFAULT};
use crate::load::contended::Contended;
use crate::load::keys::Distribution;
use crate::load::pace::Rate;
use crate::load::pool::{Pool, Stage};
use crate::load::workload::{Kind, Workload};
use crate::load::world::World;
use crate::machine::{Meter, made};
use crate::options::Options;
use crate::report::{State, Verdict};
use crate::results::{
    Cost, Details, FORMAT, LayoutChange, Limits, Made, NeighbourFigures, Results, Run, Setting, Slice, Staleness,
    WrittenKeys,
};
use crate::system_under_test::{self, SystemUnderTest};
use crate::topology::{Home, Topology};
use crate::{Cpu, Machine, cleanup, unless};

/// Fixed pause for convergence when the servers have no status API.
const FIXED_SETTLE: Duration = Duration::from_secs(10);
/// Time allowed for convergence after the preload.
const PRELOAD_CONVERGE_TIMEOUT: Duration = Duration::from_secs(60);
/// Time allowed for ending the active faults when a run stops early.
const HEAL_TIMEOUT: Duration = Duration::from_secs(30);
/// Replies in this first part of the warm-up do not count toward the peak rate, because workers are still connecting.
const CONNECTING_S: f64 = 1.0;
/// Interval between progress messages during the final check.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// A progress update sent during a run.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Progress {
    /// The current phase, such as "warming up" or "measuring".
    pub phase: String,
    /// Statistics for the second that just ended. `None` outside the measured period.
    pub slice: Option<Slice>,
    /// The active faults, in scenario syntax.
    pub faults: String,
    /// Planned length of the measured period, in seconds.
    pub measured_s: f64,
}

/// The validated command line.
struct Plan {
    args: RunArgs,
    schedule: Schedule,
    steps: Steps,
    workload: Workload,
    duration: Duration,
}

/// The state of a run's load, which outlives a failed run.
struct Load {
    world: Arc<World>,
    clients: Arc<Clients>,
}

fn written_keys(World { ledger, .. }: &World, clients: &Clients) -> WrittenKeys {
    match &clients.contended {
        Some(workload) => workload.written_keys(),
        None => WrittenKeys::new(ledger.run, (0..ledger.claimed()).filter(|key| ledger.is_written(*key)), false),
    }
}

/// A preloaded cluster with its load generator and fault player.
struct Ready {
    plan: Plan,
    made: Made,
    subject: SystemUnderTest,
    /// Whether a read must see all writes acknowledged before it. `None` if that cannot be determined.
    promised: Option<bool>,
    world: Arc<World>,
    clients: Arc<Clients>,
    /// Declared before `player` so that the workers stop before the player's nodes are killed.
    pool: Pool,
    player: Player<Injection>,
    /// The task that polls node status, if the servers support that.
    poller: Option<JoinHandle<()>>,
}

/// Runs a benchmark and returns its results. `words` is the command line, and `progress` receives progress updates.
///
/// `stop` completes once per signal. A signal before the load starts aborts the run. A later one ends the load or the
/// final check early, which the results record. A second signal discards the results.
pub async fn run(
    args: &RunArgs,
    words: &[String],
    progress: &mpsc::Sender<Progress>,
    stop: impl AsyncFn(),
) -> Outcome<Results> {
    Ok(run_with(&args.clone().into(), words, progress, stop).await?.results)
}

/// Like [`run`], with all options and all results.
pub async fn run_with(
    options: &Options,
    words: &[String],
    progress: &mpsc::Sender<Progress>,
    stop: impl AsyncFn(),
) -> Outcome<Run> {
    let load = OnceLock::new();
    let run = drive(options, words, progress, stop, &load).await;
    run.map_err(|error| match load.get().filter(|_| options.args.target.is_some()) {
        Some(Load { world, clients }) => Stranded { why: error.to_string(), keys: written_keys(world, clients) }.into(),
        None => error,
    })
}

/// Sets `load` before the first write.
async fn drive(
    options: &Options,
    words: &[String],
    progress: &mpsc::Sender<Progress>,
    stop: impl AsyncFn(),
    load: &OnceLock<Load>,
) -> Outcome<Run> {
    let mut ready = unless(stop(), prepare(options, words, progress, load)).await?;
    let world = ready.world.clone();
    let (interrupt, interrupted) = watch::channel(false);
    let stopped_twice = async {
        stop().await;
        announce(progress, "interrupted: keeping the measurements; interrupt again to discard them");
        world.end_now();
        interrupt.send_replace(true);
        stop().await;
    };
    let done = unless(stopped_twice, async { Ok(ready.conclude(progress, interrupted).await) }).await;
    // Do not leave faults active in a remote cluster. Local nodes are killed when the player is dropped.
    if done.is_err()
        && options.args.target.is_some()
        && let Some(left) = heal(&mut ready.player, progress).await
    {
        return done.map_err(|error| format!("{error}; {left}").into());
    }
    let mut run = done?;
    if let Some(keys) = run.details.keys_left.as_ref().filter(|_| options.more.remove_keys.is_some()) {
        announce(progress, "removing the run's keys");
        let removed = unless(stop(), cleanup::remove(keys, &ready.subject.door, options.guarantees().serial)).await;
        match removed {
            // A write that some owners lack may bring its key back.
            Ok(_) if run.results.check.not_level => {}
            Ok(_) => run.details.keys_left = None,
            Err(why) => announce(progress, &format!("the removal stopped: {why}")),
        }
    }
    if let Some(keys) = &run.details.keys_left {
        announce(progress, &format!("the run's keys, b{:08x}:NUMBER, stay in the cluster", keys.run));
    }
    Ok(run)
}

/// Ends the active faults. Returns a warning if some may still be active.
async fn heal(player: &mut Player<Injection>, progress: &mpsc::Sender<Progress>) -> Option<String> {
    if !player.is_hurt() {
        return None;
    }
    announce(progress, "ending the active faults");
    let why = match timeout(HEAL_TIMEOUT, player.heal()).await {
        Ok(Ok(())) => return None,
        Ok(Err(why)) => format!(" ({why})"),
        Err(_) => String::new(),
    };
    Some(format!("faults may still be active{why}: end them with `tidewater faults heal`"))
}

/// Starts or connects to a cluster, preloads the keys and waits for the replicas to converge.
async fn prepare(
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

impl Ready {
    /// Runs the load and the faults, heals the cluster and does the final check. Failures are recorded in the results,
    /// so the measurements are never lost.
    async fn conclude(&mut self, progress: &mpsc::Sender<Progress>, mut interrupted: watch::Receiver<bool>) -> Run {
        let before = self.node_counts().await;
        let measured = measure(&self.plan, &self.world, &mut self.pool, &mut self.player, progress).await;
        let jobs = self.player.runner.as_ref().and_then(|runner| runner.neighbours.as_ref()).map(Neighbours::finish);
        let after = self.node_counts().await;
        let claimed = self.world.ledger.claimed();
        let step = claimed.div_ceil(self.plan.args.verify_keys).max(1);
        let keys = if self.clients.contended.is_some() { claimed.into() } else { last::count(&self.world, step) };
        let was_interrupted = *interrupted.borrow();
        let looked: Outcome<bool> = match heal(&mut self.player, progress).await {
            // Nodes that are still partitioned cannot converge.
            Some(left) => Err(left.into()),
            None if !measured.is_over => Err("final check skipped: requests were still in flight".into()),
            None => tokio::select! {
                looked = self.final_check(step, keys, progress) => looked,
                _ = interrupted.wait_for(|is| *is), if !was_interrupted => Err("interrupted during the final check".into()),
            },
        };
        if let Some(poller) = &self.poller {
            poller.abort();
        }

        let mut sum = self.pool.sum();
        if let Some(workload) = &self.clients.contended {
            sum.tally.check = workload.check();
        }
        let check = &mut sum.tally.check;
        check.primaries_only = !self.subject.is_tidewater;
        check.promise_unknown = self.promised.is_none();
        check.keys = u64::from(claimed);
        check.unread = keys.saturating_sub(check.keys_read_at_end);
        match looked {
            Ok(true) => {}
            Ok(false) => {
                let why =
                    self.player.looks.borrow().map_or_else(|| "no node status was received".into(), |look| look.told());
                check.not_level = true;
                let settle = humantime::format_duration(self.settle());
                sum.tally.example(|| format!("not converged {settle} after the load: {why}"));
            }
            Err(why) => sum.tally.example(|| why.to_string()),
        }
        let cut_short = match &measured.failed {
            Some(failed) => failed.clone(),
            None if *interrupted.borrow() => "it was interrupted".into(),
            None => self.skipped_change().unwrap_or_default(),
        };
        let changes = self.player.surgeon.changes().iter().enumerate().map(|(at, change)| {
            let (latency, errors) = sum.of_change(at);
            LayoutChange { latency, errors, ..change.clone() }
        });
        let changes = changes.collect();
        let (write_level, read_level) = self.subject.levels.clone();
        let level = |kind: Kind| if kind.is_read() { read_level.clone() } else { write_level.clone() };
        let buckets = sum.tally.staleness();
        let results = Results {
            format: FORMAT,
            made: self.made.clone(),
            setting: setting(&self.plan, &self.subject, &measured, self.world.lasted_s(self.plan.args.warm_up)),
            cut_short,
            slices: sum.errors_by_due_time(measured.slices),
            operations: sum.operations(level),
            by_health: sum.by_health(),
            faults: self.player.played.spans.clone(),
            changes,
            staleness: vec![Staleness { write_level: write_level.clone(), read_level: read_level.clone(), buckets }],
            check: sum.tally.check.clone(),
            healings: self.player.played.healings.clone(),
            receipts: sum.receipts(level),
            cost: measured.cost,
        };
        let neighbours = self.has_neighbours().then(|| NeighbourFigures {
            takeovers: after.zip(before.as_ref()).map(|(after, before)| after.takeovers_since(before)),
            store_bytes: before.map(|before| before.store_bytes),
            jobs: jobs.unwrap_or_default(),
            ..sum.beside_neighbours()
        });
        let details = Details {
            neighbours,
            schedule: self.plan.steps.lines().chain(self.plan.schedule.faults.iter().map(Fault::line)).collect(),
            sides: sum.sides.figures(&self.clients, |_| Some(None)),
            sides_by_fault: sum.sides.figures(&self.clients, |fault| fault.map(Some)),
            anomalies: self.clients.contended.as_ref().map(Contended::anomalies).unwrap_or_default(),
            limits: Limits { machine_cpu_share: measured.machine_cpu_share, ..sum.limits },
            events: sum.events.figures(&self.world, |side| self.clients.side_name(side)),
            keys_left: self.plan.args.target.is_some().then(|| written_keys(&self.world, &self.clients)),
            faults_unobserved: self.plan.args.target.is_some() && self.subject.is_tidewater && self.poller.is_none(),
        };
        let run = Run { results, details };
        self.keep_evidence(&run, progress);
        run
    }

    fn has_neighbours(&self) -> bool {
        self.plan.steps.timed.iter().any(Step::is_neighbour)
    }

    /// Polls the nodes, if the scenario has neighbours.
    async fn node_counts(&self) -> Option<NodeCounts> {
        NodeCounts::poll(self.subject.client.as_ref().filter(|_| self.has_neighbours())?).await
    }

    /// Describes the first layout change of the scenario that did not take place.
    fn skipped_change(&self) -> Option<String> {
        let mut planned = self.plan.schedule.faults.iter().filter(|fault| fault.action.resizes());
        let skipped = planned.nth(self.player.surgeon.changes().len())?;
        Some(format!("'{}' did not take place before the load ended; use a longer --duration", skipped.text))
    }

    /// Time allowed for convergence after the load.
    fn settle(&self) -> Duration {
        let settle = self.plan.args.settle;
        if self.poller.is_some() { settle } else { FIXED_SETTLE.min(settle) }
    }

    /// Waits for convergence, then reads back every `step`-th key. Returns false if the replicas did not converge in
    /// time.
    async fn final_check(&mut self, step: u32, keys: u64, progress: &mpsc::Sender<Progress>) -> Outcome<bool> {
        let settle = self.settle();
        if self.poller.is_some() {
            announce(
                progress,
                &format!("waiting up to {} for the replicas to converge", humantime::format_duration(settle)),
            );
            // A write still being replicated would otherwise count as lost.
            if !until_level(&mut self.player, settle).await {
                return Ok(false);
            }
        } else {
            sleep(settle).await;
        }
        announce(progress, &format!("reading back {keys} keys"));
        tokio::select! {
            looked = self.pool.go(Stage::Last(step)) => looked?,
            () = report_check_progress(&self.world, keys, progress) => {}
        }
        Ok(true)
    }

    /// Keeps a local cluster's files if the checker found a violation.
    fn keep_evidence(&mut self, run: &Run, progress: &mpsc::Sender<Progress>) {
        if Verdict::of_run(run).state == State::Broken
            && let Some(folder) = self.player.surgeon.keep()
        {
            announce(progress, &format!("the nodes' logs and stores are kept in {}", folder.display()));
        }
    }
}

/// Reports the progress of the final check periodically. Never returns.
async fn report_check_progress(world: &World, keys: u64, progress: &mpsc::Sender<Progress>) {
    loop {
        sleep(PROGRESS_INTERVAL).await;
        announce(progress, &format!("{} of {keys} keys read back", world.looked_at.load(Ordering::Relaxed)));
    }
}

struct Measured {
    /// Requests per second, as in [`Setting`].
    offered_rate: Option<f64>,
    highest_rate: Option<f64>,
    slices: Vec<Slice>,
    cost: Cost,
    machine_cpu_share: f64,
    /// The error that ended the load early.
    failed: Option<String>,
    /// True if no request is still in flight.
    is_over: bool,
}

async fn measure(
    plan: &Plan,
    world: &Arc<World>,
    pool: &mut Pool,
    player: &mut Player<Injection>,
    progress: &mpsc::Sender<Progress>,
) -> Measured {
    let from_us = world.now_us() + plan.args.warm_up.as_micros() as u64;
    let until_us = from_us + plan.duration.as_micros() as u64;
    world.measured_from_us.store(from_us, Ordering::Relaxed);
    world.until_us.store(until_us, Ordering::Relaxed);
    let warmed_up = warm_up(plan, world, pool, player, progress).await;
    let seconds = if world.now_us() < from_us { 0 } else { plan.duration.as_secs() };
    let (cpu, began) = (Cpu::of_this_process(), Instant::now());
    let (machine, mut machine_cpu_share) = (Machine::watch(), 0.0);
    let mut meter = Meter::default();
    let pids = pids(plan, player);
    // The first sample is the baseline, which excludes CPU used before the measured period.
    meter.look(&pids);
    let pids = Arc::new(Mutex::new(pids));
    let mut slices = Vec::new();
    // Both are updated at the end of each whole second.
    let (mut own_us, mut lasted) = (0.0, Duration::ZERO);
    let mut looks = player.looks.clone();
    let ticking = async {
        for at in 1..=seconds {
            let due_us = from_us + at * 1_000_000;
            sleep(Duration::from_micros(due_us.saturating_sub(world.now_us()))).await;
            // Drop a partial last second.
            if world.until_us.load(Ordering::Relaxed) < due_us {
                break;
            }
            meter.look(&crate::lock(&pids));
            let look: Option<StatusSample> = *looks.borrow_and_update();
            let recent = look.filter(|look| world.now_us() < look.at_us + 2_000_000);
            let slice = pool.second().slice((at - 1) as f64, recent.and(world.health.backlog()));
            slices.push(slice.clone());
            let faults = crate::lock(&world.faults_text).clone();
            let measured_s = plan.duration.as_secs_f64();
            // A slow display misses updates instead of delaying the run.
            let _ = progress.try_send(Progress { phase: "measuring".into(), slice: Some(slice), faults, measured_s });
            machine_cpu_share = machine.busy_share().unwrap_or_default();
            (own_us, lasted) = (Cpu::of_this_process().since(cpu).total_us(), began.elapsed());
        }
    };
    let until_s = plan.duration.as_secs_f64();
    let playing = async {
        // A fault may restart nodes, which changes their process IDs.
        let (pids, args) = (pids.clone(), plan.args.server_pids.clone());
        let changed = |injection: &Injection| {
            let now = if args.is_empty() { injection.pids() } else { args.clone() };
            *crate::lock(&pids) = now;
        };
        let played = player.play(until_s, changed).await;
        // A fault that cannot be injected ends the load at once.
        if played.is_err() {
            world.end_now();
        }
        played
    };
    let ((), played) = tokio::join!(ticking, playing);
    let ended = timeout(plan.args.timeout * 4 + Duration::from_secs(10), pool.end()).await;
    let ended = ended.unwrap_or_else(|_| Err("requests in flight at the end of the load did not complete".into()));
    let is_over = ended.is_ok();
    let (highest_rate, warmed_up) = warmed_up.map_or_else(|error| (None, Err(error)), |rate| (rate, Ok(())));
    let failed = warmed_up.and(played).and(ended).err().map(|error| error.to_string());
    let cores = std::thread::available_parallelism().map_or(1, |cores| cores.get());
    let servers = (!meter.is_empty()).then(|| (meter.used_us(), meter.memory_bytes));
    let cost = cost(&slices, own_us, lasted, (cores, pool.thread_count()), servers);
    let offered_rate = world.pace.get().map(|pace| pace.rate);
    Measured { offered_rate, highest_rate, slices, cost, machine_cpu_share, failed, is_over }
}

/// Starts the load and switches it to an open loop if `--rate` is given. For `--rate N%`, returns the peak rate
/// measured in a closed loop.
async fn warm_up(
    plan: &Plan,
    world: &World,
    pool: &mut Pool,
    player: &mut Player<Injection>,
    progress: &mpsc::Sender<Progress>,
) -> Outcome<Option<f64>> {
    if let Some(Rate::Fixed(rate)) = world.rate {
        world.go_by_the_clock(rate);
    }
    pool.begin(Stage::Run);
    announce(progress, "warming up");
    let mut highest_rate = None;
    if let Some(Rate::Share(share)) = world.rate {
        let warm_up_s = plan.args.warm_up.as_secs_f64();
        player.play_nothing(CONNECTING_S - warm_up_s).await;
        let (before, began) = (pool.warm_up(), Instant::now());
        player.play_nothing(-warm_up_s / 2.0).await;
        let rate = (pool.warm_up() - before) as f64 / began.elapsed().as_secs_f64();
        if world.left_us() == 0 {
            return Ok(None);
        }
        if rate == 0.0 {
            world.end_now();
            return Err("no request succeeded during the warm-up, so --rate has no peak rate to refer to".into());
        }
        announce(progress, &format!("continuing at {:.0}/s; the peak rate is {rate:.0}/s", rate * share));
        world.go_by_the_clock(rate * share);
        highest_rate = Some(rate);
    }
    // Keep consuming status samples until the measured period starts.
    player.play_nothing(0.0).await;
    Ok(highest_rate)
}

/// Computes the cost per successful reply in `slices`.
///
/// The load generator used `own_us` of CPU on `threads` threads during `lasted`. `servers` holds the servers' CPU
/// microseconds and memory bytes.
fn cost(
    slices: &[Slice],
    own_us: f64,
    lasted: Duration,
    (cores, threads): (usize, usize),
    servers: Option<(u64, u64)>,
) -> Cost {
    let answers = slices.iter().map(|slice| slice.done).sum::<u64>().max(1) as f64;
    let share_of = |many: usize| own_us / (lasted.as_micros() as f64 * many as f64).max(1.0);
    Cost {
        own_cpu_share: share_of(cores),
        // At most `cores` threads run at once. The cap is needed because status polling also uses CPU.
        own_thread_share: share_of(threads.min(cores)).min(1.0),
        own_cpu_us_per_operation: own_us / answers,
        server_cpu_us_per_operation: servers.map(|(used_us, _)| used_us as f64 / answers),
        server_memory_bytes: servers.map(|(_, memory_bytes)| memory_bytes),
    }
}

/// Raises the open-file limit as far as possible and returns it. Shells set a low limit, and a worker that cannot
/// connect to an owner would use other nodes.
fn open_files_max() -> u64 {
    rlimit::increase_nofile_limit(u64::MAX).unwrap_or(u64::MAX)
}

fn pids(plan: &Plan, player: &Player<Injection>) -> Vec<u32> {
    if plan.args.server_pids.is_empty() { player.surgeon.pids() } else { plan.args.server_pids.clone() }
}

fn announce(progress: &mpsc::Sender<Progress>, phase: &str) {
    let _ = progress.try_send(Progress { phase: phase.to_owned(), ..Progress::default() });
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

/// Describes the key distribution for the report. Scans do not use one.
fn describe_keys(workload: &Workload, distribution: Distribution, protocol: Protocol) -> String {
    match protocol {
        _ if !workload.scans() => distribution.to_string(),
        Protocol::Native => "scans from uniformly random positions within a partition".into(),
        Protocol::Resp => "continuous scans through all keys".into(),
    }
}

fn setting(
    plan: &Plan,
    subject: &SystemUnderTest,
    measured: &Measured,
    (warm_up_s, measured_s): (f64, f64),
) -> Setting {
    let args = &plan.args;
    let (least, most) = args.value_bytes;
    let distribution = args.distribution.unwrap_or(plan.workload.distribution);
    let title = args.title.clone().unwrap_or_else(|| {
        let name = args.scenario_name().map(|name| format!(", {name}")).unwrap_or_default();
        format!("{} at {}{name}", args.workload, subject.levels.0)
    });
    Setting {
        title,
        target: subject.text.clone(),
        durability: args.durability.clone().unwrap_or_else(|| subject.durability.clone()),
        workload: plan.workload.text.clone(),
        write_level: subject.levels.0.clone(),
        read_level: subject.levels.1.clone(),
        keys: u64::from(args.keys),
        distribution: describe_keys(&plan.workload, distribution, args.protocol()),
        value_bytes: if plan.workload.is_contended() {
            String::new()
        } else if least == most {
            least.to_string()
        } else {
            format!("{least} to {most}")
        },
        connections: args.connections,
        pipeline: (args.pipeline > 1).then_some(args.pipeline),
        clients: args.client_count().map(|clients| clients as u32),
        offered_rate: measured.offered_rate,
        highest_rate: measured.highest_rate,
        warm_up_s,
        measured_s,
    }
}

/// Returns the output directory used without `--out`.
pub fn default_folder() -> PathBuf {
    let time = crate::machine::now().replace(':', "-");
    PathBuf::from("bench-out").join(time)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cost_counts_only_successful_replies() {
        let slice = |done, errors| Slice { done, errors, ..Slice::default() };
        let slices = [slice(100, 0), slice(300, 5_000)];
        let cost = |threads| cost(&slices, 800.0, Duration::from_millis(1), (4, threads), Some((2_000, 7)));
        assert_eq!([1, 2, 9].map(|threads| cost(threads).own_thread_share), [0.8, 0.4, 0.2]);
        let cost = cost(1);
        assert_eq!((cost.own_cpu_share, cost.own_cpu_us_per_operation), (0.2, 2.0));
        assert_eq!((cost.server_cpu_us_per_operation, cost.server_memory_bytes), (Some(5.0), Some(7)));
    }

    #[test]
    fn a_run_that_was_cut_short_lasted_until_then() {
        let world = World::sample(Workload::named("mix", None, 0.0).expect("mix"), 1);
        world.measured_from_us.store(10_000_000, Ordering::Relaxed);
        let lasted_s = |until_us| {
            world.until_us.store(until_us, Ordering::Relaxed);
            world.lasted_s(Duration::from_secs(4))
        };
        assert_eq!([40_000_000, 22_500_000].map(lasted_s), [(4.0, 30.0), (4.0, 12.5)]);
        assert_eq!(lasted_s(7_000_000), (1.0, 0.0), "in the warm-up");
    }

    #[test]
    fn scan_workload_is_described_per_protocol() {
        let described = |name, protocol| {
            let workload = Workload::named(name, None, 0.0).expect(name);
            describe_keys(&workload, workload.distribution, protocol)
        };
        assert_eq!(described("a", Protocol::Resp), "zipfian 0.99");
        assert!(described("e", Protocol::Resp).contains("through all keys"));
        assert!(described("e", Protocol::Native).contains("within a partition"));
    }
}
