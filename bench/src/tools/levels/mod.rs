//! `tidewater-bench levels`: runs one scenario at each consistency level, and compares the peak rates of serial and
//! durable writes. Every measurement is an ordinary run on a new cluster.

mod output;

use std::time::Duration;

use clap::parser::ValueSource;
use clap::{Args, Command, FromArgMatches, ValueEnum, value_parser};
use tidewater::data::consistency::Level as Replicas;

use self::output::{Comparison, Trial};
use super::remove_keys;
use crate::args::{self, RunArgs};
use crate::cluster::Outcome;
use crate::load::keys::Distribution;
use crate::options::{MoreArgs, Options};
use crate::report::{self, State, Verdict};

const DEFAULT_SCENARIO: &str = "regions";
/// The options of `run` that each level chooses for itself.
const LEVEL_OPTIONS: [&str; 10] = [
    "read_level",
    "write_level",
    "durable",
    "zones",
    "owners_only",
    "wait",
    "serial",
    "session",
    "max_age",
    "fallback",
];
const MAX_AGE: Duration = Duration::from_millis(500);
/// With this many keys for each writer, a writer soon finds a key that no other is writing.
const PEAK_KEYS_PER_CLIENT: u32 = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Level {
    One,
    LocalQuorum,
    Quorum,
    Fallback,
    Sloppy,
    All,
    Session,
    MaxAge,
    Serial,
    Durable,
}

impl Level {
    fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    fn apply(self, mut options: Options) -> Options {
        let Options { args, more } = &mut options;
        let (read, write) = match self {
            Self::One => (Replicas::Count(1), Replicas::Count(1)),
            Self::LocalQuorum => (Replicas::LocalQuorum, Replicas::LocalQuorum),
            Self::All => (Replicas::All, Replicas::All),
            Self::Session => (Replicas::Count(1), Replicas::Quorum),
            _ => (Replicas::Quorum, Replicas::Quorum),
        };
        (args.read_level, args.write_level, args.title) = (Some(read), Some(write), Some(self.name()));
        // A fallback node in a quorum would void the guarantees that are checked.
        args.owners_only = !matches!(self, Self::One | Self::Serial | Self::Sloppy);
        // Two of five nodes are a minority that can reach a sloppy quorum.
        args.nodes = args.nodes.max(if self == Self::Sloppy { 5 } else { 0 });
        more.fallback = (self == Self::Fallback).then_some(Replicas::Count(1));
        args.durable = (self == Self::Durable).then_some(Replicas::Quorum);
        (more.serial, more.session) = (self == Self::Serial, self == Self::Session);
        more.max_age = (self == Self::MaxAge).then_some(MAX_AGE);
        options
    }
}

#[derive(Args)]
struct LevelArgs {
    /// Levels at which the scenario runs
    #[arg(
        long,
        value_name = "LEVEL,...",
        value_delimiter = ',',
        default_value = "one,quorum,fallback,sloppy,all,session,max-age,serial"
    )]
    levels: Vec<Level>,
    /// Leave out the scenario's faults
    #[arg(long, conflicts_with_all = ["faults", "random_faults"])]
    healthy: bool,
    /// Numbers of concurrent writers with which the peak rates of serial and durable writes are sought
    #[arg(long, value_name = "N,...", value_delimiter = ',', default_value = "1024,2048", value_parser = value_parser!(u32).range(1..=20_000))]
    peak_clients: Vec<u32>,
    /// Length of each measurement of a write rate, after the warm-up; 0s skips them
    #[arg(long, value_name = "TIME", default_value = "6s", value_parser = args::time)]
    peak_duration: Duration,
}

pub(super) fn command() -> Command {
    let command = MoreArgs::augment_args(RunArgs::augment_args(LevelArgs::augment_args(Command::new("levels"))));
    let command = command
        .about("Run one scenario at each consistency level, and compare availability, latency and staleness")
        .after_help(
            "The default scenario is `regions`, whose options replace the defaults above; see `tidewater-bench scenarios \
             regions`. --fault and --random-faults replace its partition.",
        )
        .mut_arg("protocol", |arg| arg.default_value("resp"));
    LEVEL_OPTIONS.into_iter().fold(command, |command, id| command.mut_arg(id, |arg| arg.hide(true)))
}

fn parse(words: &[String]) -> Outcome<(LevelArgs, Options)> {
    let program = Command::new("tidewater-bench").subcommand(command());
    let typed = [&["tidewater-bench".into(), "levels".into()], &words[1..]].concat();
    let named = RunArgs::from_arg_matches(&command().get_matches_from(words))?;
    let matches = args::with_scenario(&program, &typed, named.scenario_name().unwrap_or(DEFAULT_SCENARIO))?;
    let matches = matches.subcommand_matches("levels").ok_or("the subcommand is missing")?;
    if let Some(id) = LEVEL_OPTIONS.into_iter().find(|id| matches.value_source(id) == Some(ValueSource::CommandLine)) {
        let option = id.replace('_', "-");
        return Err(
            format!("--{option} is part of a level: choose --levels, and place the nodes with --regions").into()
        );
    }
    let (own, mut options) = (LevelArgs::from_arg_matches(matches)?, Options::from_matches(matches)?);
    let Options { args, more } = &mut options;
    if own.healthy {
        (args.scenario_name, args.scenario) = (None, None);
    } else if args.faults.is_empty() && more.random_faults.is_none() {
        args.scenario.get_or_insert(DEFAULT_SCENARIO.into());
    }
    Ok((own, options))
}

/// Returns the options for a closed loop of writes on the scenario's topology, without faults.
fn peak(scenario: &Options, clients: u32, duration: Duration) -> Options {
    let args = RunArgs {
        scenario_name: None,
        scenario: None,
        faults: Vec::new(),
        workload: "mix".into(),
        read_share: Some(0.0),
        delete_share: 0.0,
        keys: clients * PEAK_KEYS_PER_CLIENT,
        distribution: Some(Distribution::Uniform),
        connections: clients,
        pipeline: 1,
        rate: None,
        duration: Some(duration),
        ..scenario.args.clone()
    };
    Options { args, more: MoreArgs { random_faults: None, in_flight: None, ..scenario.more.clone() } }
}

pub(super) fn main(words: &[String]) -> Outcome<()> {
    let (own, options) = parse(words)?;
    if let Some(Some(earlier)) = &options.more.remove_keys {
        return remove_keys::of_earlier_run(&options, earlier);
    }
    let folder = super::files::create_folder(options.args.out.clone())?;
    let mut plans: Vec<_> = own.levels.iter().map(|level| (*level, None)).collect();
    for clients in own.peak_clients.iter().filter(|_| !own.peak_duration.is_zero()) {
        plans.extend([Level::Durable, Level::Serial].map(|level| (level, Some(*clients))));
    }
    let title = options.args.title.clone().unwrap_or_else(|| "Consistency levels compared".into());
    let mut comparison = Comparison { title, ..Comparison::default() };
    for (at, &(level, clients)) in plans.iter().enumerate() {
        let (name, load, trials) = match clients {
            None => (level.name(), options.clone(), &mut comparison.levels),
            Some(clients) => (
                format!("peak-{}-{clients}", level.name()),
                peak(&options, clients, own.peak_duration),
                &mut comparison.peaks,
            ),
        };
        eprintln!("run {} of {}: {name}", at + 1, plans.len());
        let failure = match remove_keys::measure_or_list(&level.apply(load), &folder.join(&name)) {
            Ok(run) => {
                report::write_runs(std::slice::from_ref(&run), &folder.join(&name))?;
                let cut_short = run.results.cut_short.clone();
                trials.push(Trial { level: level.name(), name: name.clone(), run });
                cut_short
            }
            Err(error) if at == 0 => return Err(error),
            Err(error) => error.to_string(),
        };
        if !failure.is_empty() {
            comparison.cut_short = format!("the comparison ended early, at {name}: {failure}");
            break;
        }
    }
    println!("{}", comparison.summary());
    comparison.write(&folder)?;
    println!("report      {}", folder.join("report.html").display());
    let advise = |trial: &Trial| remove_keys::advise(&options, &trial.run, &folder.join(&trial.name));
    let removals: Vec<_> = comparison.trials().map(advise).collect();
    match comparison.trials().find(|trial| Verdict::of_run(&trial.run).state != State::Kept) {
        _ if !comparison.cut_short.is_empty() => Err(comparison.cut_short.as_str().into()),
        Some(trial) => Err(format!("the run {} did not pass", trial.name).into()),
        None => removals.into_iter().collect(),
    }
}
