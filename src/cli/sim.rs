//! `tidewater sim`: replays one seed, runs a range of seeds in parallel, or shrinks a failing seed.
//!
//! A seed produces the same trace and trace hash on every machine and with any number of jobs.

use std::collections::VecDeque;
use std::fmt::Write;
use std::process::ExitCode;
use std::sync::Mutex;
use std::time::Duration;

use serde_json::{Value, json};

use super::args::Output;
use super::args::sim::SimArgs;
use super::render::{self, columns};
use super::{CliError, emit, exit_code, print};
use crate::admin::progress::Progress;
use crate::net::entropy;
use crate::sim::check::Violation;
use crate::sim::exemption::{Basis, Exemption};
use crate::sim::plan::{Aim, Plan};
use crate::sim::random::Random;
use crate::sim::shrink::{Shrunk, shrink};
use crate::sim::summary::{FaultCount, SEEDS_THAT_MEET_ALL, Summary, rare};
use crate::sim::swarm::{self, Meetings};
use crate::sim::{Lines, Scenario, SimOptions, Verdict};
use crate::wire::counters::meaning;

/// The maximum number of failures printed in detail.
const REPORTED_MAX: usize = 20;
/// The maximum number of failing seeds listed per checker.
const LISTED_MAX: usize = 12;

/// The source of the seeds' plans.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Plans {
    OfAim,
    Swarm,
    /// The swarm plan on this many nodes.
    SwarmOf(u16),
    Redis,
}

impl SimArgs {
    fn plans(&self) -> Plans {
        match self.nodes {
            Some(nodes) => Plans::SwarmOf(nodes),
            None if self.redis => Plans::Redis,
            None if self.swarm => Plans::Swarm,
            None => Plans::OfAim,
        }
    }

    fn scenario(&self, seed: u64) -> Scenario {
        let hurt_us = options(self, Lines::None).hurt_us;
        match self.plans() {
            Plans::OfAim => Scenario::of_aim(seed, Plan::draw(&Random::new(seed), hurt_us, self.aim), self.aim),
            Plans::Swarm => swarm::draw(seed, hurt_us),
            Plans::SwarmOf(nodes) => swarm::draw_for_nodes(seed, hurt_us, nodes.into()),
            Plans::Redis => swarm::draw_for_redis(seed, hurt_us),
        }
    }
}

pub(super) async fn run(args: SimArgs) -> Result<ExitCode, CliError> {
    // The simulation is CPU-bound for minutes, so it must not run on the async worker threads.
    tokio::task::spawn_blocking(move || simulate(&args))
        .await
        .map_err(|error| CliError::failed(format!("the simulation ended early: {error}")))?
}

fn simulate(args: &SimArgs) -> Result<ExitCode, CliError> {
    match (args.seed, args.shrink) {
        (Some(seed), true) => smaller(args, seed),
        (Some(seed), false) => one(args, seed),
        (None, _) => range(args),
    }
}

fn options(args: &SimArgs, lines: Lines) -> SimOptions {
    SimOptions {
        hurt_us: u64::try_from(args.hurt.as_micros()).unwrap_or(u64::MAX),
        lines,
        aim: args.aim,
        planted: args.plant.unwrap_or_default(),
        ..SimOptions::default()
    }
}

// --- one seed

fn one(args: &SimArgs, seed: u64) -> Result<ExitCode, CliError> {
    let lines = if args.trace { Lines::All } else { Lines::None };
    let verdict = args.scenario(seed).run(seed, &options(args, lines));
    match args.output {
        Output::Json => print(&format!("{}\n", verdict_json(&verdict)))?,
        Output::Text => {
            let mut out = trace(&verdict);
            let _ = writeln!(out, "seed          {seed}");
            let _ = writeln!(out, "trace hash    {:016x}", verdict.trace_hash);
            let _ = writeln!(out, "simulated     {}", seconds(verdict.simulated_us));
            let _ = writeln!(out, "events        {}", render::count(verdict.events));
            match &verdict.violation {
                None => {
                    let _ = writeln!(out, "in sync after {}", seconds(verdict.level_after_us));
                    let _ = writeln!(out, "all invariants held");
                }
                Some(violation) => {
                    let _ = writeln!(out, "BROKEN        {}", describe(violation));
                    if !args.trace {
                        let _ = writeln!(out, "trace with    {}", command(args, seed, " --trace"));
                    }
                    let _ = writeln!(out, "shrink with   {}", command(args, seed, " --shrink"));
                }
            }
            print(&out)?;
        }
    }
    Ok(exit_code(verdict.violation.is_none()))
}

/// The shell command that replays `seed` with the current options, followed by the flags in `more`.
fn command(args: &SimArgs, seed: u64, more: &str) -> String {
    let hurt = if args.hurt == SimArgs::HURT { String::new() } else { format!(" --hurt {}ms", args.hurt.as_millis()) };
    let plant = args.plant.map(|planted| format!(" --plant {}", planted.name())).unwrap_or_default();
    let aim = match args.plans() {
        Plans::Swarm => " --swarm".into(),
        Plans::SwarmOf(nodes) => format!(" --nodes {nodes}"),
        Plans::Redis => " --redis".into(),
        Plans::OfAim if args.aim == Aim::Usual => String::new(),
        Plans::OfAim => format!(" --aim {}", args.aim.name()),
    };
    format!("tidewater sim --seed {seed}{aim}{hurt}{plant}{more}")
}

fn verdict_json(verdict: &Verdict) -> Value {
    let violation = verdict
        .violation
        .as_ref()
        .map(|found| json!({ "checker": found.checker, "at_us": found.at_us, "message": found.message }));
    json!({
        "seed": verdict.seed,
        "trace_hash": format!("{:016x}", verdict.trace_hash),
        "violation": violation,
        "events": verdict.events,
        "simulated_us": verdict.simulated_us,
        "level_after_us": verdict.level_after_us,
        "coverage": verdict.coverage,
        "lines": verdict.lines,
    })
}

fn describe(violation: &Violation) -> String {
    format!("'{}' at {}: {}", violation.checker, seconds(violation.at_us), violation.message)
}

fn trace(verdict: &Verdict) -> String {
    verdict.lines.iter().map(|line| format!("{line}\n")).collect()
}

fn seconds(us: u64) -> String {
    format!("{}.{:03} s", render::count(us / 1_000_000), us / 1_000 % 1_000)
}

// --- shrinking

fn smaller(args: &SimArgs, seed: u64) -> Result<ExitCode, CliError> {
    let options = options(args, Lines::All);
    let scenario = args.scenario(seed);
    let whole = scenario.plan.clone();
    let progress = Progress::new("shrinking", "smaller scenarios", None, args.output == Output::Json);
    let found = shrink(seed, scenario, &options, args.tries, |best: &Shrunk| {
        progress.advance(0);
        progress.say(&format!("{} tried: {}", render::count(best.tried), size(&best.plan)));
    });
    progress.finish();
    let Some(found) = found else {
        print(&format!("seed {seed} violates no invariant: there is nothing to shrink\n"))?;
        return Ok(ExitCode::SUCCESS);
    };
    let violation = found.verdict.violation.as_ref().expect("it fails, or nothing would have been found");
    match args.output {
        Output::Json => {
            let mut object = verdict_json(&found.verdict);
            object["plan"] = json!(format!("{:?}", found.plan));
            object["tried"] = json!(found.tried);
            print(&format!("{object}\n"))?;
        }
        Output::Text => {
            let mut out = if args.trace { trace(&found.verdict) } else { String::new() };
            let _ = writeln!(out, "from    {}", size(&whole));
            let _ = writeln!(out, "to      {}", size(&found.plan));
            let _ = writeln!(out, "BROKEN  {}", describe(violation));
            let _ = writeln!(out, "plan    {:#?}", found.plan);
            if !args.trace {
                let _ = writeln!(out, "trace with    {}", command(args, seed, " --shrink --trace"));
            }
            print(&out)?;
        }
    }
    Ok(exit_code(false))
}

fn size(plan: &Plan) -> String {
    format!(
        "{} nodes, {} owners, {} partitions, {} clients, {} keys per type, {} of fault injection with {}",
        plan.nodes,
        plan.replicas,
        plan.partitions,
        plan.clients,
        plan.keys,
        seconds(plan.hurt_us),
        render::counted(plan.faults.len() as u64, "fault")
    )
}

// --- a range of seeds

fn range(args: &SimArgs) -> Result<ExitCode, CliError> {
    let seeds = args.seeds.clone();
    let count = seeds.end - seeds.start;
    let jobs = match args.jobs {
        Some(jobs) => usize::from(jobs),
        None => std::thread::available_parallelism().map_or(1, |count| count.get()),
    };
    let progress = Progress::new("simulating", "seeds", Some(count), args.output == Output::Json);
    let begun = entropy::instant();
    let left: Mutex<VecDeque<u64>> = Mutex::new(seeds.clone().collect());
    let results = Mutex::new((Summary::default(), Meetings::default()));
    let options = options(args, Lines::None);
    std::thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(|| {
                loop {
                    let seed = left.lock().expect("no panic is possible under the lock").pop_front();
                    let Some(seed) = seed else { break };
                    let verdict = args.scenario(seed).run(seed, &options);
                    if let Some(violation) = &verdict.violation {
                        if args.first {
                            left.lock().expect("no panic is possible under the lock").clear();
                        }
                        progress.say(&format!("seed {seed} broke '{}': {}", violation.checker, violation.message));
                    }
                    progress.advance(0);
                    let (summary, meetings) = &mut *results.lock().expect("no panic is possible under the lock");
                    meetings.add(&verdict.coverage);
                    summary.add(verdict);
                }
            });
        }
    });
    progress.finish();
    let (summary, meetings) = results.into_inner().expect("no panic is possible under the lock");
    let took = entropy::instant() - begun;
    let mut unmet = unmet(args, &summary);
    if args.plans() == Plans::Swarm && summary.seeds >= SEEDS_THAT_MEET_ALL {
        let pairs = meetings.never_met().into_iter();
        unmet.extend(pairs.map(|(one, other)| (format!("{one} with {other}"), "this pair of features")));
    }
    emit(args.output, || summary_text(args, &summary, &unmet, took), || summary_json(&summary, &unmet, took))?;
    Ok(exit_code(summary.failed_count() == 0 && unmet.is_empty()))
}

/// Something that a run should have covered, and its description.
type Unmet = (String, &'static str);

/// The faults and rare code paths that the run should have covered but did not. A run focused with `--aim` is not
/// expected to cover them all.
fn unmet(args: &SimArgs, summary: &Summary) -> Vec<Unmet> {
    if args.aim == Aim::Usual && matches!(args.plans(), Plans::OfAim | Plans::Swarm) {
        summary.unmet()
    } else {
        Vec::new()
    }
}

fn summary_text(args: &SimArgs, summary: &Summary, unmet: &[Unmet], took: Duration) -> String {
    let mut out = String::new();
    let simulated_s = summary.simulated_us / 1_000_000;
    let _ = writeln!(
        out,
        "{} seeds, {} events, {} simulated seconds ({:.1} hours) in {}: converged within {} of healing\n",
        render::count(summary.seeds),
        render::count(summary.events),
        render::count(simulated_s),
        simulated_s as f64 / 3_600.0,
        render::duration(took),
        seconds(summary.level_after_max_us)
    );
    let mut rows = vec![["FAULT", "TIMES", "SEEDS", "FAILED"].map(str::to_owned).to_vec()];
    for (name, FaultCount { times, seeds, failed }) in &summary.faults {
        rows.push(vec![name.to_string(), render::count(*times), render::count(*seeds), render::count(*failed)]);
    }
    out.push_str(&columns(&rows));
    out.push('\n');
    let mut rows = vec![["PATH", "TIMES", "MEANING"].map(str::to_owned).to_vec()];
    for (name, what) in rare() {
        let count = summary.coverage.get(name).copied().unwrap_or(0);
        rows.push(vec![name.to_string(), render::count(count), what.to_string()]);
    }
    let known = |name: &str| {
        ["fault_", "exempt_"].iter().any(|prefix| name.starts_with(prefix)) || rare().any(|(rare, _)| rare == name)
    };
    for (name, count) in summary.coverage.iter().filter(|(name, _)| !known(name)) {
        rows.push(vec![name.clone(), render::count(*count), meaning(name).unwrap_or_default().to_owned()]);
    }
    out.push_str(&columns(&rows));
    let _ = write!(out, "\n{}", exemptions_text(summary));
    if let Some(percent) = summary.checked_percent() {
        let _ = writeln!(out, "\nthe fate of {percent:.1} % of the acknowledged writes and removals was checked");
    }
    for (name, what) in unmet {
        let _ = writeln!(out, "\nNOT COVERED in {} seeds: {name} ({what})", render::count(summary.seeds));
    }
    for (checker, seeds) in &summary.failed {
        let listed: Vec<String> = seeds.iter().take(LISTED_MAX).map(u64::to_string).collect();
        let more = if seeds.len() > LISTED_MAX { ", ..." } else { "" };
        let _ = writeln!(out, "\nBROKEN '{checker}' by {} seeds: {}{more}", seeds.len(), listed.join(", "));
    }
    for (seed, verdict) in summary.failures.iter().take(REPORTED_MAX) {
        if let Some(violation) = &verdict.violation {
            let _ = writeln!(out, "\nseed {seed}, {}", describe(violation));
            let _ = writeln!(out, "  replay: {}", command(args, *seed, " --trace"));
        }
    }
    if summary.failed_count() == 0 && unmet.is_empty() {
        out.push_str("\nall invariants held\n");
    }
    out
}

fn exemptions_text(summary: &Summary) -> String {
    let mut rows = vec![["EXEMPTION", "TIMES", "BASIS"].map(str::to_owned).to_vec()];
    for exemption in Exemption::ALL {
        let basis = match exemption.basis() {
            Basis::Manual(page, heading) => format!("docs/{page}, \"{heading}\""),
            Basis::Unavoidable(reason) => reason.to_owned(),
        };
        let count = summary.coverage.get(&exemption.counter()).copied().unwrap_or(0);
        rows.push(vec![exemption.name().to_owned(), render::count(count), basis]);
    }
    columns(&rows)
}

fn summary_json(summary: &Summary, unmet: &[Unmet], took: Duration) -> Value {
    let faults: Value = summary
        .faults
        .iter()
        .map(|(name, count)| {
            let object = json!({ "times": count.times, "seeds": count.seeds, "failed": count.failed });
            (name.to_string(), object)
        })
        .collect::<serde_json::Map<_, _>>()
        .into();
    json!({
        "seeds": summary.seeds,
        "events": summary.events,
        "simulated_us": summary.simulated_us,
        "took_ms": u64::try_from(took.as_millis()).unwrap_or(u64::MAX),
        "level_after_max_us": summary.level_after_max_us,
        "faults": faults,
        "checked_percent": summary.checked_percent(),
        "coverage": summary.coverage,
        "unmet": unmet.iter().map(|(name, _)| name).collect::<Vec<_>>(),
        "failed": summary.failed,
        "failures": summary.failures.values().map(verdict_json).collect::<Vec<_>>(),
    })
}
