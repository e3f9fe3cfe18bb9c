//! One run from beginning to end: a cluster, keys, warm-up, measuring with faults, healing, the last look.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, OnceLock};
use std::time::{Duration, Instant};

use tidewater::data::consistency::{Consistency, Level};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::args::{Protocol, RunArgs};
use crate::check::last;
use crate::check::ledger::Ledger;
use crate::cluster::{Cluster, Outcome};
use crate::faults::player::{Look, Player, look, until_level};
use crate::faults::schedule::{Fault, Schedule};
use crate::faults::surgeon::{Hands, Surgeon};
use crate::load::crew::{Crew, Stage};
use crate::load::history::History;
use crate::load::keys::Distribution;
use crate::load::pace::Rate;
use crate::load::values::Name;
use crate::load::workload::{Kind, Workload};
use crate::load::world::World;
use crate::machine::{Meter, made};
use crate::report::{State, Verdict};
use crate::results::{Cost, FORMAT, Health, Made, Results, Setting, Slice, Staleness};
use crate::subject::{Subject, subject};
use crate::{Cpu, unless};

/// How long servers that cannot be asked are given to come level.
const BLIND_SETTLE: Duration = Duration::from_secs(10);
/// How long the cluster is given to come level after it was filled, before the load begins.
const FILLED_LEVEL: Duration = Duration::from_secs(60);
/// How long it may take to end the faults that are on when a run ends before its time.
const HEALED_WITHIN: Duration = Duration::from_secs(30);
/// What is answered in the first second of a load is not counted when the highest rate is looked for: callers are connecting.
const CONNECTING_S: f64 = 1.0;
/// How often it is told how far the last look is.
const TOLD_EVERY: Duration = Duration::from_secs(5);

/// What a run tells while it goes on.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Progress {
    /// What it is at: "filling 100000 keys", "warming up", "measuring", "waiting until all is level" ...
    pub phase: String,
    /// The second that has just ended; `None` in the other phases.
    pub slice: Option<Slice>,
    /// Faults that are on.
    pub faults: String,
    /// Of the measured part, in seconds.
    pub measured_s: f64,
}

/// Nobody to hurt anything: servers that are not Tidewater's, or that cannot be asked.
enum Surgery {
    Hands(Box<Hands>),
    None,
}

impl Surgeon for Surgery {
    fn check(&self, fault: &Fault) -> Result<(), String> {
        match self {
            Self::Hands(hands) => hands.check(fault),
            Self::None => Err(format!(
                "'{}': faults need Tidewater nodes that were started with --allow-faults, and for resp:// targets --quic and --tls-dir",
                fault.text
            )),
        }
    }

    async fn begin(&mut self, fault: &Fault) -> Outcome<bool> {
        match self {
            Self::Hands(hands) => hands.begin(fault).await,
            Self::None => Err("there is nobody to do it".into()),
        }
    }

    fn is_over(&self, fault: &Fault) -> Outcome<bool> {
        match self {
            Self::Hands(hands) => hands.is_over(fault),
            Self::None => Ok(true),
        }
    }

    async fn end(&mut self, fault: &Fault, is_due: bool) -> Outcome<()> {
        match self {
            Self::Hands(hands) => hands.end(fault, is_due).await,
            Self::None => Ok(()),
        }
    }
}

impl Surgery {
    fn pids(&self) -> Vec<u32> {
        match self {
            Self::Hands(hands) => hands.local().map(Cluster::pids).unwrap_or_default(),
            Self::None => Vec::new(),
        }
    }

    /// Leaves the files of our own nodes where they are, and says where.
    fn keep(&mut self) -> Option<PathBuf> {
        match self {
            Self::Hands(hands) => hands.keep(),
            Self::None => None,
        }
    }
}

/// Everything that was typed, checked.
struct Plan {
    args: RunArgs,
    schedule: Schedule,
    workload: Workload,
    duration: Duration,
}

/// A cluster with its keys, and whoever loads and hurts it.
struct Ready {
    plan: Plan,
    made: Made,
    subject: Subject,
    /// Are reads owed what was acknowledged before them? `None`: it is not known.
    promised: Option<bool>,
    world: Arc<World>,
    /// Gone before the player, whose nodes it asks.
    crew: Crew,
    player: Player<Surgery>,
    /// Asks the nodes how they are, if they can be asked.
    looker: Option<JoinHandle<()>>,
}

/// Runs and gives what was measured. `words`: the command line as typed. `stop` ends with each signal: one before the load begins ends the
/// run; a later one ends what it finds, the load or the last look, and the results say so; one more gives them up.
pub async fn run(
    args: &RunArgs,
    words: &[String],
    tell: &mpsc::Sender<Progress>,
    stop: impl AsyncFn(),
) -> Outcome<Results> {
    let mut ready = unless(stop(), prepare(args, words, tell)).await?;
    let world = ready.world.clone();
    let (interrupt, interrupted) = watch::channel(false);
    let stopped_twice = async {
        stop().await;
        say(tell, "interrupted: what was measured is kept; once more gives it up");
        world.end_now();
        interrupt.send_replace(true);
        stop().await;
    };
    let done = unless(stopped_twice, async { Ok(ready.conclude(tell, interrupted).await) }).await;
    // What is cut off in somebody else's cluster must not stay so. Nodes of our own go with the player.
    if done.is_err()
        && args.target.is_some()
        && let Some(left) = heal(&mut ready.player, tell).await
    {
        return done.map_err(|error| format!("{error}; {left}").into());
    }
    done
}

/// Ends the faults that are on, and tells of those that may still be.
async fn heal(player: &mut Player<Surgery>, tell: &mpsc::Sender<Progress>) -> Option<String> {
    if !player.is_hurt() {
        return None;
    }
    say(tell, "ending the faults that are on");
    let why = match timeout(HEALED_WITHIN, player.heal()).await {
        Ok(Ok(())) => return None,
        Ok(Err(why)) => format!(" ({why})"),
        Err(_) => String::new(),
    };
    Some(format!("faults may still be on{why}: end them with `tidewater faults heal`"))
}

/// Finds or starts a cluster, fills it, and waits until it is level.
async fn prepare(args: &RunArgs, words: &[String], tell: &mpsc::Sender<Progress>) -> Outcome<Ready> {
    let schedule = args.schedule()?;
    let workload = args.checked_workload()?;
    let duration = args.checked_duration(&schedule)?;
    let mut plan = Plan { args: args.clone(), schedule, workload, duration };
    let made = made(words);
    say(tell, if args.target.is_some() { "connecting" } else { "starting a cluster" });
    let mut subject = subject(args).await?;
    let made = Made { servers: subject.servers.clone(), ..made };
    args.consistency().check(subject.replicas)?;
    subject.door.check_files(args.connections, open_files_max())?;
    if subject.local.is_none() {
        for fault in plan.schedule.leave_to_others() {
            say(tell, &format!("'{fault}': it lasts until the node is started again where it runs"));
        }
    }
    if subject.client.is_some() {
        plan.schedule.check(&subject.nodes, subject.local.is_some())?;
    }
    let surgery = match (&subject.client, subject.local.take()) {
        (Some(client), local) => Surgery::Hands(Box::new(Hands::new(client.clone(), local, duration))),
        (None, _) => Surgery::None,
    };
    for fault in &plan.schedule.faults {
        surgery.check(fault)?;
    }
    if let Surgery::Hands(hands) = &surgery {
        hands.check_nodes(&plan.schedule).await?;
    }
    let has_receipts = args.protocol() == Protocol::Native;
    let promised = if subject.is_tidewater {
        is_promised(args.consistency(), subject.replicas, subject.nodes.len(), subject.zones, has_receipts)
    } else {
        Some(false)
    };
    let world = Arc::new(world(&plan, &subject, promised == Some(true)));
    let (tell_look, looks) = watch::channel(None);
    let looker = subject.client.clone().map(|client| tokio::spawn(look(client, world.clone(), tell_look)));
    let mut player = Player::new(surgery, plan.schedule.clone(), world.clone(), looks);
    let mut crew = Crew::start(&world, &subject.door, args.thread_count())?;

    say(tell, &format!("filling {} keys", args.keys));
    crew.go(Stage::Fill).await?;
    if looker.is_some() {
        say(tell, "waiting until all is level");
        if !until_level(&mut player, FILLED_LEVEL).await {
            return Err("the cluster does not come level by itself after it was filled: see `tidewater status`".into());
        }
    }
    Ok(Ready { plan, made, subject, promised, world, crew, player, looker })
}

impl Ready {
    /// Loads the cluster, hurts and heals it, and looks once more. What goes wrong here does not cost what was measured: the results tell
    /// it.
    async fn conclude(&mut self, tell: &mpsc::Sender<Progress>, mut interrupted: watch::Receiver<bool>) -> Results {
        let measured = measure(&self.plan, &self.world, &mut self.crew, &mut self.player, tell).await;
        let claimed = self.world.ledger.claimed();
        let step = claimed.div_ceil(self.plan.args.verify_keys).max(1);
        let keys = last::count(&self.world, step);
        let was_interrupted = *interrupted.borrow();
        let looked: Outcome<bool> = match heal(&mut self.player, tell).await {
            // Nodes that are still cut off do not come level.
            Some(left) => Err(left.into()),
            None if !measured.is_over => {
                Err("requests of the load were still under way: no key could be asked for".into())
            }
            None => tokio::select! {
                looked = self.look_again(step, keys, tell) => looked,
                _ = interrupted.wait_for(|is| *is), if !was_interrupted => Err("interrupted in the last look".into()),
            },
        };
        if let Some(looker) = &self.looker {
            looker.abort();
        }

        let mut sum = self.crew.sum();
        let check = &mut sum.tally.check;
        check.primaries_only = !self.subject.is_tidewater;
        check.promise_unknown = self.promised.is_none();
        check.keys = u64::from(claimed);
        check.unread = keys.saturating_sub(check.keys_read_at_end);
        match looked {
            Ok(true) => {}
            Ok(false) => {
                let why = self.player.looks.borrow().map_or_else(|| "no node was asked".into(), |look| look.told());
                check.not_level = true;
                let settle = humantime::format_duration(self.settle());
                sum.tally.example(|| format!("not level {settle} after the load: {why}"));
            }
            Err(why) => sum.tally.example(|| why.to_string()),
        }
        let cut_short = match &measured.failed {
            Some(failed) => failed.clone(),
            None if *interrupted.borrow() => "it was interrupted".into(),
            None => String::new(),
        };
        let (write_level, read_level) = self.subject.levels.clone();
        let level = |kind: Kind| if kind.is_read() { read_level.clone() } else { write_level.clone() };
        let buckets = sum.tally.staleness();
        let results = Results {
            format: FORMAT,
            made: self.made.clone(),
            setting: setting(&self.plan, &self.subject, &measured, self.world.lasted_s(self.plan.args.warm_up)),
            cut_short,
            slices: measured.slices,
            operations: sum.operations(level),
            by_health: sum.by_health(),
            faults: self.player.played.spans.clone(),
            staleness: vec![Staleness { write_level: write_level.clone(), read_level: read_level.clone(), buckets }],
            check: sum.tally.check.clone(),
            healings: self.player.played.healings.clone(),
            receipts: sum.receipts(level),
            cost: measured.cost,
        };
        self.leave(&results, tell);
        results
    }

    /// How long the cluster is given to come level after the load.
    fn settle(&self) -> Duration {
        let settle = self.plan.args.settle;
        if self.looker.is_some() { settle } else { BLIND_SETTLE.min(settle) }
    }

    /// Reads every key that `step` divides once more, as soon as all is level. False: it did not come level in time.
    async fn look_again(&mut self, step: u32, keys: u64, tell: &mpsc::Sender<Progress>) -> Outcome<bool> {
        let settle = self.settle();
        if self.looker.is_some() {
            say(tell, &format!("waiting until all is level, {} at most", humantime::format_duration(settle)));
            // What is still on its way to an owner would be taken for lost.
            if !until_level(&mut self.player, settle).await {
                return Ok(false);
            }
        } else {
            sleep(settle).await;
        }
        say(tell, &format!("reading {keys} keys once more"));
        tokio::select! {
            looked = self.crew.go(Stage::Last(step)) => looked?,
            () = tell_looked(&self.world, keys, tell) => {}
        }
        Ok(true)
    }

    /// Tells what is left behind: in somebody else's cluster the keys, of nodes of our own what may explain what is wrong.
    fn leave(&mut self, results: &Results, tell: &mpsc::Sender<Progress>) {
        if self.plan.args.target.is_some() {
            let ledger = &self.world.ledger;
            let name = |key| String::from_utf8_lossy(Name::of(ledger.run, key).as_bytes()).into_owned();
            let last = ledger.claimed() - 1;
            say(tell, &format!("{} keys stay in the cluster: {} to {}", results.check.keys, name(0), name(last)));
        } else if Verdict::of(results).state == State::Broken
            && let Some(folder) = self.player.surgeon.keep()
        {
            say(tell, &format!("the nodes' logs and stores are kept in {}", folder.display()));
        }
    }
}

/// Tells how far the last look is, again and again.
async fn tell_looked(world: &World, keys: u64, tell: &mpsc::Sender<Progress>) {
    loop {
        sleep(TOLD_EVERY).await;
        say(tell, &format!("{} of {keys} keys are done", world.looked_at.load(Ordering::Relaxed)));
    }
}

struct Measured {
    /// Per second; as in [`Setting`].
    offered_rate: Option<f64>,
    highest_rate: Option<f64>,
    slices: Vec<Slice>,
    cost: Cost,
    /// What ended the load before its time.
    failed: Option<String>,
    /// No request is under way any more.
    is_over: bool,
}

async fn measure(
    plan: &Plan,
    world: &Arc<World>,
    crew: &mut Crew,
    player: &mut Player<Surgery>,
    tell: &mpsc::Sender<Progress>,
) -> Measured {
    let from_us = world.now_us() + plan.args.warm_up.as_micros() as u64;
    let until_us = from_us + plan.duration.as_micros() as u64;
    world.measured_from_us.store(from_us, Ordering::Relaxed);
    world.until_us.store(until_us, Ordering::Relaxed);
    let warmed_up = warm_up(plan, world, crew, player, tell).await;
    let seconds = if world.now_us() < from_us { 0 } else { plan.duration.as_secs() };
    let (cpu, began) = (Cpu::of_this_process(), Instant::now());
    let mut meter = Meter::default();
    let pids = pids(plan, player);
    // What they have used before is not of the measured part.
    meter.look(&pids);
    let pids = Arc::new(Mutex::new(pids));
    let mut slices = Vec::new();
    // Up to the end of the last whole second.
    let (mut own_us, mut lasted) = (0.0, Duration::ZERO);
    let mut looks = player.looks.clone();
    let ticking = async {
        for at in 1..=seconds {
            let due_us = from_us + at * 1_000_000;
            sleep(Duration::from_micros(due_us.saturating_sub(world.now_us()))).await;
            // A second that was cut short is none.
            if world.until_us.load(Ordering::Relaxed) < due_us {
                break;
            }
            meter.look(&pids.lock().unwrap_or_else(std::sync::PoisonError::into_inner));
            let look: Option<Look> = *looks.borrow_and_update();
            let recent = look.filter(|look| world.now_us() < look.at_us + 2_000_000);
            let slice = crew.second().slice((at - 1) as f64, recent.and_then(|look| look.behind));
            slices.push(slice.clone());
            let faults = world.faults_text.lock().unwrap_or_else(std::sync::PoisonError::into_inner).clone();
            let measured_s = plan.duration.as_secs_f64();
            // Whoever shows it and cannot keep up misses some.
            let _ = tell.try_send(Progress { phase: "measuring".into(), slice: Some(slice), faults, measured_s });
            (own_us, lasted) = (Cpu::of_this_process().since(cpu).total_us(), began.elapsed());
        }
    };
    let until_s = plan.duration.as_secs_f64();
    let playing = async {
        // The processes are others after each fault.
        let (pids, args) = (pids.clone(), plan.args.server_pids.clone());
        let changed = |surgery: &Surgery| {
            let now = if args.is_empty() { surgery.pids() } else { args.clone() };
            *pids.lock().unwrap_or_else(std::sync::PoisonError::into_inner) = now;
        };
        let played = player.play(until_s, changed).await;
        // A fault that cannot be done ends the load at once.
        if played.is_err() {
            world.end_now();
        }
        played
    };
    let ((), played) = tokio::join!(ticking, playing);
    let ended = timeout(plan.args.timeout * 4 + Duration::from_secs(10), crew.end()).await;
    let ended = ended.unwrap_or_else(|_| Err("requests under way at the end did not end".into()));
    let is_over = ended.is_ok();
    let (highest_rate, warmed_up) = warmed_up.map_or_else(|error| (None, Err(error)), |rate| (rate, Ok(())));
    let failed = warmed_up.and(played).and(ended).err().map(|error| error.to_string());
    let cores = std::thread::available_parallelism().map_or(1, |cores| cores.get());
    let servers = (!meter.is_empty()).then(|| (meter.used_us(), meter.memory_bytes));
    let cost = cost(&slices, own_us, lasted, (cores, crew.thread_count()), servers);
    let offered_rate = world.pace.get().map(|pace| pace.rate);
    Measured { offered_rate, highest_rate, slices, cost, failed, is_over }
}

/// Begins the load, and has it go by the clock if that is wanted. Gives the highest rate where a share of it is asked for: that at which the
/// cluster answers while each caller sends as soon as it has been answered.
async fn warm_up(
    plan: &Plan,
    world: &World,
    crew: &mut Crew,
    player: &mut Player<Surgery>,
    tell: &mpsc::Sender<Progress>,
) -> Outcome<Option<f64>> {
    if let Some(Rate::Fixed(rate)) = world.rate {
        world.go_by_the_clock(rate);
    }
    crew.begin(Stage::Run);
    say(tell, "warming up");
    let mut highest_rate = None;
    if let Some(Rate::Share(share)) = world.rate {
        let warm_up_s = plan.args.warm_up.as_secs_f64();
        player.play_nothing(CONNECTING_S - warm_up_s).await;
        let (before, began) = (crew.warm_up(), Instant::now());
        player.play_nothing(-warm_up_s / 2.0).await;
        let rate = (crew.warm_up() - before) as f64 / began.elapsed().as_secs_f64();
        if world.left_us() == 0 {
            return Ok(None);
        }
        if rate == 0.0 {
            world.end_now();
            return Err("nothing was answered in the warm-up, so that there is no highest rate for --rate".into());
        }
        say(tell, &format!("going on at {:.0}/s: the cluster answers {rate:.0}/s at most", rate * share));
        world.go_by_the_clock(rate * share);
        highest_rate = Some(rate);
    }
    // Looks meanwhile are what is usual under load.
    player.play_nothing(0.0).await;
    Ok(highest_rate)
}

/// What each answer within these seconds cost. Errors do not count: most of an overloaded run's were never sent. In the time that they
/// `lasted` `own_us` were used here, by so many `threads` of the load; `servers`: the microseconds that they used, and their memory.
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
        // More threads than cores cannot all run, and whoever looks on uses a little too.
        own_thread_share: share_of(threads.min(cores)).min(1.0),
        own_cpu_us_per_operation: own_us / answers,
        server_cpu_us_per_operation: servers.map(|(used_us, _)| used_us as f64 / answers),
        server_memory_bytes: servers.map(|(_, memory_bytes)| memory_bytes),
    }
}

/// How many files this process may have open, after asking for as many as it can get: a shell gives few, and callers that find no connection to
/// an owner would ask other nodes.
fn open_files_max() -> u64 {
    rlimit::increase_nofile_limit(u64::MAX).unwrap_or(u64::MAX)
}

fn pids(plan: &Plan, player: &Player<Surgery>) -> Vec<u32> {
    if plan.args.server_pids.is_empty() { player.surgeon.pids() } else { plan.args.server_pids.clone() }
}

fn say(tell: &mpsc::Sender<Progress>, phase: &str) {
    let _ = tell.try_send(Progress { phase: phase.to_owned(), ..Progress::default() });
}

fn world(plan: &Plan, subject: &Subject, intersecting: bool) -> World {
    let args = &plan.args;
    let run = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    // Nanoseconds are as good as drawn: two runs that are begun by hand do not agree in 32 bits of them but by a rare chance.
    let run = (run.as_nanos() as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
    World {
        began: Instant::now(),
        ledger: Ledger::new(run as u32, plan.workload.model, args.keys),
        distribution: args.distribution.unwrap_or(plan.workload.distribution),
        workload: plan.workload.clone(),
        sizes: args.value_bytes,
        pipeline: args.pipeline as usize,
        rate: args.rate,
        pace: OnceLock::new(),
        workers: args.connections as usize,
        members: subject.nodes.clone(),
        intersecting,
        majority_while: if subject.is_tidewater {
            let deletes = plan.workload.kinds().any(|kind| kind == Kind::Delete);
            majority_while(args.consistency(), subject.replicas, subject.nodes.len(), subject.zones, deletes)
        } else {
            // There is one primary, which knows the order of all.
            Some(Health::Hurt)
        },
        measured_from_us: AtomicU64::new(u64::MAX),
        until_us: AtomicU64::new(0),
        health: History::default(),
        faults_text: Mutex::new(String::new()),
        looked_at: AtomicU64::new(0),
        stopped: AtomicBool::new(false),
    }
}

/// Is a read owed what was acknowledged before it? Only where the two levels meet, which stand-ins keep them from: a receipt tells of
/// these, or there must be none that could have counted. `nodes` and `zones`: 0 if it is not known how many there are. `None`: it depends
/// on that.
fn is_promised(consistency: Consistency, replicas: u8, nodes: usize, zones: usize, has_receipts: bool) -> Option<bool> {
    let levels = [consistency.read, consistency.write];
    let needed: u16 = levels.iter().map(|level| u16::from(level.needed(replicas))).sum();
    if needed <= u16::from(replicas) {
        return Some(false);
    }
    // A majority of one zone's owners meets that of another zone nowhere.
    let meets_all_zones = levels.iter().any(|level| matches!(level, Level::All | Level::EachQuorum));
    if levels.contains(&Level::LocalQuorum) && !meets_all_zones && zones != 1 {
        return if zones == 0 { None } else { Some(false) };
    }
    if has_receipts || consistency.owners_only {
        return Some(true);
    }
    (nodes > 0).then_some(nodes <= usize::from(replicas))
}

/// How bad the cluster may be for a write that is acknowledged without a receipt to be with a majority of the owners. `None`: at this level
/// it need not be with one. `nodes` and `zones`: 0 if it is not known how many there are.
fn majority_while(consistency: Consistency, replicas: u8, nodes: usize, zones: usize, deletes: bool) -> Option<Health> {
    let [read, write] = [consistency.read, consistency.write].map(|level| u16::from(level.needed(replicas)));
    // A deletion looks first, at the read level, and writes nothing where it finds nothing.
    let least = if deletes { read.min(write) } else { write };
    let is_majority = write * 2 > u16::from(replicas) && least + write > u16::from(replicas);
    if !is_majority || consistency.write == Level::LocalQuorum && zones != 1 {
        return None;
    }
    let has_stand_ins = !consistency.owners_only && !(1..=usize::from(replicas)).contains(&nodes);
    // They are asked when an owner is away.
    Some(if has_stand_ins { Health::Calm } else { Health::Hurt })
}

/// How keys are come by, for the report. A scan draws none.
fn drawn(workload: &Workload, distribution: Distribution, protocol: Protocol) -> String {
    match protocol {
        _ if !workload.scans() => distribution.to_string(),
        Protocol::Native => "scans from uniformly drawn places, within a partition".into(),
        Protocol::Resp => "scans on and on through all keys".into(),
    }
}

fn setting(plan: &Plan, subject: &Subject, measured: &Measured, (warm_up_s, measured_s): (f64, f64)) -> Setting {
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
        distribution: drawn(&plan.workload, distribution, args.protocol()),
        value_bytes: if least == most { least.to_string() } else { format!("{least} to {most}") },
        connections: args.connections,
        pipeline: (args.pipeline > 1).then_some(args.pipeline),
        clients: args.client_count().map(|clients| clients as u32),
        offered_rate: measured.offered_rate,
        highest_rate: measured.highest_rate,
        warm_up_s,
        measured_s,
    }
}

/// Where results go when it was not said.
pub fn default_folder() -> PathBuf {
    let time = crate::machine::now().replace(':', "-");
    PathBuf::from("bench-out").join(time)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_costs_what_was_used_while_answers_were_counted() {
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
    fn nothing_is_promised_where_stand_ins_count_unseen() {
        let quorum = Consistency::default();
        let is_promised = |consistency, replicas, nodes: usize, has_receipts| {
            super::is_promised(consistency, replicas, nodes, nodes.min(1), has_receipts)
        };
        assert_eq!(is_promised(quorum, 3, 3, false), Some(true), "all are owners");
        assert_eq!(is_promised(quorum, 3, 5, true), Some(true), "receipts tell");
        assert_eq!(is_promised(quorum, 3, 5, false), Some(false));
        assert_eq!(is_promised(quorum, 3, 0, false), None, "there may be more nodes than owners");
        let owners_only = Consistency { owners_only: true, ..quorum };
        assert_eq!(is_promised(owners_only, 3, 5, false), Some(true));
        assert_eq!(is_promised(owners_only, 3, 0, false), Some(true), "however many there are");
        let one = Consistency { read: Level::Count(1), ..quorum };
        assert_eq!(is_promised(one, 3, 3, true), Some(false), "the levels do not meet");
    }

    #[test]
    fn a_local_quorum_meets_no_other_zone() {
        use Level::{All, EachQuorum, LocalQuorum, Quorum};
        let promised =
            |read, write, zones| is_promised(Consistency { read, write, ..Consistency::default() }, 3, 3, zones, true);
        for (read, write) in [(LocalQuorum, LocalQuorum), (LocalQuorum, Quorum), (Quorum, LocalQuorum)] {
            assert_eq!(promised(read, write, 1), Some(true), "{read} {write}");
            assert_eq!(promised(read, write, 2), Some(false), "{read} {write}");
            assert_eq!(promised(read, write, 0), None, "{read} {write}: it is not known how many zones there are");
        }
        for (read, write) in [(LocalQuorum, EachQuorum), (LocalQuorum, All), (All, LocalQuorum), (Quorum, Quorum)] {
            assert_eq!(promised(read, write, 2), Some(true), "{read} {write}");
        }
    }

    #[test]
    fn stand_ins_and_low_levels_leave_no_majority() {
        let quorum = Consistency::default();
        let sure = |consistency, nodes, zones| majority_while(consistency, 3, nodes, zones, true);
        assert_eq!(sure(quorum, 3, 1), Some(Health::Hurt), "all are owners");
        assert_eq!(sure(quorum, 5, 1), Some(Health::Calm), "stand-ins may count when something is wrong");
        assert_eq!(sure(quorum, 0, 0), Some(Health::Calm), "there may be more nodes than owners");
        assert_eq!(sure(Consistency { owners_only: true, ..quorum }, 5, 1), Some(Health::Hurt));
        for write in [Level::Any, Level::Count(1)] {
            assert_eq!(sure(Consistency { write, ..quorum }, 3, 1), None, "{write}");
        }
        let local = Consistency { write: Level::LocalQuorum, ..quorum };
        assert_eq!([1, 2].map(|zones| sure(local, 3, zones)), [Some(Health::Hurt), None]);
        let blind = Consistency { read: Level::Count(1), ..quorum };
        assert_eq!(sure(blind, 3, 1), None, "a deletion may find nothing");
        assert_eq!(majority_while(blind, 3, 3, 1, false), Some(Health::Hurt));
    }

    #[test]
    fn a_scan_is_told_as_it_is() {
        let told = |name, protocol| {
            let workload = Workload::named(name, None, 0.0).expect(name);
            drawn(&workload, workload.distribution, protocol)
        };
        assert_eq!(told("a", Protocol::Resp), "zipfian 0.99");
        assert!(told("e", Protocol::Resp).contains("through all keys"));
        assert!(told("e", Protocol::Native).contains("within a partition"));
    }
}
