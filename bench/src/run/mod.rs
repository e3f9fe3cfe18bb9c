//! Drives one run: start or connect to a cluster, preload keys, warm up, measure with faults, heal, and verify.

mod measure;
mod prepare;

use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use self::measure::{Measured, measure};
use self::prepare::prepare;
use crate::args::{Protocol, RunArgs};
use crate::check::last;
use crate::cleanup::Stranded;
use crate::cluster::Outcome;
use crate::faults::injection::Injection;
use crate::faults::neighbours::Neighbours;
use crate::faults::player::{Player, until_level};
use crate::faults::schedule::{Fault, Schedule};
use crate::faults::step_runner::NodeCounts;
use crate::faults::steps::{Step, Steps};
use crate::load::clients::Clients;
use crate::load::contended::Contended;
use crate::load::keys::Distribution;
use crate::load::pool::{Pool, Stage};
use crate::load::workload::{Kind, Workload};
use crate::load::world::World;
use crate::options::Options;
use crate::report::{State, Verdict};
use crate::results::{
    Details, FORMAT, LayoutChange, Limits, Made, NeighbourFigures, Results, Run, Setting, Slice, Staleness, WrittenKeys,
};
use crate::system_under_test::SystemUnderTest;
use crate::{cleanup, unless};

/// Fixed pause for convergence when the servers have no status API.
const FIXED_SETTLE: Duration = Duration::from_secs(10);
/// Time allowed for ending the active faults when a run stops early.
const HEAL_TIMEOUT: Duration = Duration::from_secs(30);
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

fn announce(progress: &mpsc::Sender<Progress>, phase: &str) {
    let _ = progress.try_send(Progress { phase: phase.to_owned(), ..Progress::default() });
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
