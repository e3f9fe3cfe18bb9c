//! Parses and validates the command line of `tidewater-bench`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgMatches, Args, Command, CommandFactory, FromArgMatches, Parser, Subcommand, ValueEnum};
use tidewater::data::consistency::{Consistency, Level};

use crate::faults::steps::Steps;
use crate::faults::{scenarios, schedule};
use crate::load::keys::Distribution;
use crate::load::pace::Rate;
use crate::load::values::{HEADER_BYTES, VALUE_BYTES_MAX};
use crate::load::workload::{Kind, Model, Workload};
use crate::options::MoreArgs;

/// Minimum warm-up for `--rate N%`: the run must first find the peak rate and then settle at the requested share.
pub const SHARE_WARM_UP_LEAST: Duration = Duration::from_secs(4);

const EXAMPLES: &str = "\
Examples:
  tidewater-bench                                        three local nodes, a partition, a kill (3 minutes)
  tidewater-bench run --workload b --write-level all     YCSB B on three local nodes
  tidewater-bench run flapping --duration 2m             a built-in scenario, run for longer
  tidewater-bench run --fault 'at 10s kill n1 for 20s'   a custom fault
  tidewater-bench run --target quic://db1:9001 --tls-dir tls
  tidewater-bench run --target resp://db1:7001,db2:7001 --rate 20000
  tidewater-bench compare bench-out/A bench-out/B --out both   two runs in one report
  tidewater-bench run regions --session                  three regions, one of which is cut off
  tidewater-bench levels                                 that scenario at every consistency level
  tidewater-bench stores                                 Tidewater, Redis Cluster and etcd in the same partition
  tidewater-bench scenarios                              list the built-in scenarios

Developer tools (see docs/benchmarking.md):
  compare-cassandra, compare-commands, compare-redis, deletes, floor, growth, micro, outage,
  overload, scale, soak, tail

Help files:
  man-pages DIR, completions SHELL
";

/// Generate load on a cluster, inject faults, check every reply and report the results
#[derive(Debug, Parser)]
#[command(name = "tidewater-bench", version, after_help = EXAMPLES, max_term_width = 110)]
pub struct Cli {
    #[command(subcommand)]
    pub verb: Option<Verb>,
}

#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Run a benchmark
    Run(Box<RunArgs>),
    /// Combine earlier runs into one report, or rebuild the report of one run
    Compare(CompareArgs),
    /// List the built-in scenarios and show the scenario syntax
    Scenarios {
        /// Print this scenario
        name: Option<String>,
    },
}

#[derive(Clone, Debug, Args)]
pub struct CompareArgs {
    /// Output directories of runs, or their results.json files; the first is the baseline
    #[arg(required = true, num_args = 1.., value_name = "RUN")]
    pub runs: Vec<PathBuf>,
    /// Output directory for the report
    #[arg(long, value_name = "DIR")]
    pub out: PathBuf,
}

/// The protocol used to send requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Protocol {
    /// The native client over QUIC
    Native,
    /// The Redis protocol (RESP)
    Resp,
}

/// The scheme of RESP over TLS.
const TLS_SCHEME: &str = "rediss://";

/// The parsed `--target`: a protocol and the `host:port` of each node. The nodes of a `rediss://` target keep that prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    pub protocol: Protocol,
    pub nodes: Vec<String>,
}

impl Address {
    /// Returns true for RESP over TLS.
    pub(crate) fn is_rediss(&self) -> bool {
        self.nodes.iter().any(|node| node.starts_with(TLS_SCHEME))
    }

    /// Returns the `host:port` of each node.
    pub(crate) fn endpoints(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.trim_start_matches(TLS_SCHEME).to_owned()).collect()
    }
}

#[derive(Clone, Debug, Args)]
#[command(args_override_self = true)]
pub struct RunArgs {
    /// A built-in scenario's name, or a scenario file
    #[arg(value_name = "SCENARIO")]
    pub scenario_name: Option<String>,
    /// Same as the positional SCENARIO
    #[arg(long = "scenario", value_name = "SCENARIO", conflicts_with = "scenario_name")]
    pub scenario: Option<String>,
    /// An additional fault, written as a scenario line; may be repeated
    #[arg(long = "fault", value_name = "LINE")]
    pub faults: Vec<String>,
    /// Title of the run in the report
    #[arg(long)]
    pub title: Option<String>,

    /// Nodes to test: quic://HOST:PORT,..., resp://HOST:PORT,... or, for RESP over TLS, rediss://HOST:PORT,... [default:
    /// start a local cluster]. RESP targets take their password from REDISCLI_AUTH
    #[arg(long, value_parser = address, help_heading = "Target")]
    pub target: Option<Address>,
    /// Directory with ca.crt, client.crt and client.key, for a quic:// target or for --quic. A rediss:// target needs only
    /// ca.crt, unless its server demands a client certificate
    #[arg(long, value_name = "DIR", help_heading = "Target")]
    pub tls_dir: Option<PathBuf>,
    /// QUIC addresses of the resp:// nodes, used to poll their status and inject faults
    #[arg(long, value_name = "HOST:PORT,...", value_delimiter = ',', requires = "tls_dir", help_heading = "Target")]
    pub quic: Vec<String>,
    /// Number of nodes in the local cluster
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=32), conflicts_with = "target", help_heading = "Target")]
    pub nodes: u16,
    /// Replicas of each key in the local cluster
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=32), conflicts_with = "target", help_heading = "Target")]
    pub replicas: u8,
    /// First port of the local cluster; each node uses three ports
    #[arg(long, default_value_t = 17_000, value_parser = clap::value_parser!(u16).range(1_024..=65_000), conflicts_with = "target", help_heading = "Target")]
    pub port: u16,
    /// Protocol for the local cluster
    #[arg(long, value_enum, default_value_t = Protocol::Native, conflicts_with = "target", help_heading = "Target")]
    pub protocol: Protocol,
    /// IDs of server processes on this machine whose CPU and memory should be reported
    #[arg(long, value_name = "PID,...", value_delimiter = ',', requires = "target", help_heading = "Target")]
    pub server_pids: Vec<u32>,
    /// Description of the target's durability guarantee, shown in the report
    #[arg(long, value_name = "TEXT", help_heading = "Target")]
    pub durability: Option<String>,

    /// a to f (YCSB), mix, counter, set, map, siblings, locks, queues, conflicts or transactions
    #[arg(long, default_value = "mix", help_heading = "Load")]
    pub workload: String,
    /// Fraction of requests that are reads, from 0 to 1
    #[arg(long, value_parser = share, help_heading = "Load")]
    pub read_share: Option<f64>,
    /// Fraction of writes that are deletes, from 0 to 1
    #[arg(long, value_parser = share, default_value = "0", help_heading = "Load")]
    pub delete_share: f64,
    /// Number of keys; locks, queues, conflicts and transactions use 8 unless this is given
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1..=20_000_000), help_heading = "Load")]
    pub keys: u32,
    /// Key distribution: uniform, zipfian, zipfian:EXPONENT or latest [default: the workload's own]. Not for workload
    /// e, whose scans choose no keys
    #[arg(long, help_heading = "Load")]
    pub distribution: Option<Distribution>,
    /// Value size in bytes, as 100 or as a range 100..1000; at least 16
    #[arg(long, default_value = "100", value_parser = sizes, help_heading = "Load")]
    pub value_bytes: (u32, u32),
    /// Concurrent workers, each with one request or pipeline in flight. RESP workers have their own connections; native
    /// workers share the --clients. An open loop adds workers up to --in-flight
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=20_000), help_heading = "Load")]
    pub connections: u32,
    /// Number of native clients, each with its own QUIC connections, in each zone or node with clients [default: one per thread]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=20_000), help_heading = "Load")]
    pub clients: Option<u32>,
    /// Requests that each worker sends at once
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_000), help_heading = "Load")]
    pub pipeline: u32,
    /// Open-loop rate in requests per second, or as a share of the peak rate (50%), which is measured in the first half
    /// of the warm-up [default: closed loop]
    #[arg(long, value_name = "RATE|SHARE%", value_parser = rate, conflicts_with = "pipeline", help_heading = "Load")]
    pub rate: Option<Rate>,
    /// Length of the measured period [default: 30s, or until 15s after the last fault]
    #[arg(long, value_parser = time, help_heading = "Load")]
    pub duration: Option<Duration>,
    /// Length of the unmeasured load before the measured period
    #[arg(long, value_parser = time, default_value = "5s", help_heading = "Load")]
    pub warm_up: Duration,
    /// Request timeout
    #[arg(long, value_parser = time, default_value = "2s", help_heading = "Load")]
    pub timeout: Duration,
    /// Load generator threads [default: half of the cores, at least one]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=64), help_heading = "Load")]
    pub threads: Option<u32>,

    /// Read consistency level: one, two, three, quorum, all, local-quorum, each-quorum or a number
    #[arg(long, value_name = "LEVEL", help_heading = "Consistency")]
    pub read_level: Option<Level>,
    /// Write consistency level: any, or one of the read levels
    #[arg(long, value_name = "LEVEL", help_heading = "Consistency")]
    pub write_level: Option<Level>,
    /// How many replicas must fsync a write before it is acknowledged
    #[arg(long, value_name = "LEVEL", help_heading = "Consistency")]
    pub durable: Option<Level>,
    /// Minimum number of zones among the acknowledgements; a local cluster gets this many zones unless --regions is given
    #[arg(long, value_name = "N", help_heading = "Consistency")]
    pub zones: Option<u8>,
    /// Count only owners, not fallback nodes
    #[arg(long, help_heading = "Consistency")]
    pub owners_only: bool,
    /// Redis only: follow each write with WAIT for this many replicas
    #[arg(long, value_name = "N", default_value_t = 0, help_heading = "Consistency")]
    pub wait: u32,

    /// Maximum number of keys to read back at the end
    #[arg(long, default_value_t = 200_000, value_parser = clap::value_parser!(u32).range(1..), help_heading = "Result")]
    pub verify_keys: u32,
    /// How long the replicas may take to converge at the end before the run fails. Servers without a status API get a
    /// fixed pause of up to 10s
    #[arg(long, value_parser = time, default_value = "120s", help_heading = "Result")]
    pub settle: Duration,
    /// Output directory [default: bench-out/TIME]
    #[arg(long, value_name = "DIR", help_heading = "Result")]
    pub out: Option<PathBuf>,
}

/// Returns the definition of the command line, with all options of `run`.
pub fn command() -> Command {
    Cli::command().mut_subcommand("run", MoreArgs::augment_args)
}

/// Like [`parse_with`], but returns only the options in [`Cli`]. [`Options`](crate::options::Options) has them all.
pub fn parse(typed: Vec<String>) -> Result<Cli, String> {
    Cli::from_arg_matches(&parse_with(&command(), &typed)?).map_err(|error| error.to_string())
}

/// Parses the command line. The scenario's options are inserted first, so that typed options override them.
pub fn parse_with(command: &Command, typed: &[String]) -> Result<ArgMatches, String> {
    let first = command.clone().get_matches_from(typed);
    let Some((_, run)) = first.subcommand() else {
        let words = [typed.first().map_or("tidewater-bench", String::as_str), "run", "canonical"];
        return parse_with(command, &words.map(String::from));
    };
    match ["scenario_name", "scenario"].into_iter().find_map(|id| run.try_get_one::<String>(id).ok()?) {
        Some(name) => with_scenario(command, typed, name),
        None => Ok(first),
    }
}

/// Parses a program's name, a subcommand and its options, with the options of the named scenario as defaults.
pub fn with_scenario(command: &Command, typed: &[String], name: &str) -> Result<ArgMatches, String> {
    let text = scenarios::find(name)?;
    let (schedule, _) = schedule::parse_with_steps(&text).map_err(|error| format!("{name}: {error}"))?;
    let (program, rest) = typed.split_at(2.min(typed.len()));
    let options = compatible_options(&schedule.options, rest);
    let words = program.iter().chain(options).chain(rest);
    command.clone().try_get_matches_from(words).map_err(|error| match first_invalid_line(&text) {
        Some(wrong) => format!("{name}: {wrong}"),
        None => match local_only_reason(&schedule.options, rest) {
            Some(reason) => clap::Error::raw(error.kind(), format!("{name}: {reason}\n")).exit(),
            None => error.exit(),
        },
    })
}

/// Explains why a scenario with these options cannot run on the typed `--target`, if it cannot.
fn local_only_reason(options: &[String], typed: &[String]) -> Option<String> {
    const LOCAL_ONLY: [&str; 8] =
        ["--nodes", "--replicas", "--port", "--protocol", "--set", "--regions", "--link-delay", "--link-bandwidth"];
    let used: Vec<&str> = LOCAL_ONLY.into_iter().filter(|option| value_of(options, option).is_some()).collect();
    (!used.is_empty() && value_of(typed, "--target").is_some()).then(|| {
        format!(
            "this scenario sets up its own cluster with {}, which the benchmark cannot apply to a running one; remove \
             --target, or remove those options from a copy of the scenario",
            used.join(", ")
        )
    })
}

/// Returns the scenario options that conflict with the typed options and cannot simply be overridden.
fn conflicting_options(typed: &[String]) -> Vec<&'static str> {
    let workload =
        |read_share, delete_share| Some(Workload::named(value_of(typed, "--workload")?, read_share, delete_share));
    let is_contended = matches!(workload(None, 0.0), Some(Ok(load)) if load.is_contended());
    let options = [
        ("--keys", is_contended),
        ("--value-bytes", is_contended),
        ("--distribution", is_contended),
        ("--in-flight", value_of(typed, "--pipeline").or(value_of(typed, "--connections")).is_some()),
        ("--read-share", matches!(workload(Some(0.5), 0.0), Some(Err(_)))),
        ("--delete-share", matches!(workload(None, 0.5), Some(Err(_)))),
        // YCSB D is defined by reading the latest keys.
        (
            "--distribution",
            matches!(workload(None, 0.0), Some(Ok(load)) if load.scans() || matches!(load.distribution, Distribution::Latest)),
        ),
        ("--rate", value_of(typed, "--pipeline").is_some()),
        ("--pipeline", value_of(typed, "--rate").is_some()),
    ];
    options.into_iter().filter_map(|(option, is_unfit)| is_unfit.then_some(option)).collect()
}

/// Returns a scenario's options without those that conflict with the typed options.
fn compatible_options<'a>(options: &'a [String], typed: &[String]) -> Vec<&'a String> {
    let name = |word: &'a String| word.split_once('=').map_or(word.as_str(), |(name, _)| name);
    let replaced = conflicting_options(typed);
    let (mut compatible_options, mut words) = (Vec::new(), options.iter());
    while let Some(word) = words.next() {
        if !replaced.contains(&name(word)) {
            compatible_options.push(word);
        } else if !word.contains('=') {
            words.next();
        }
    }
    compatible_options
}

/// Returns the value of the last `--option VALUE` or `--option=VALUE` in `words`.
fn value_of<'a>(words: &'a [String], option: &str) -> Option<&'a str> {
    words.iter().enumerate().rev().find_map(|(at, word)| match word.strip_prefix(option)? {
        "" => words.get(at + 1).map(String::as_str),
        rest => rest.strip_prefix('='),
    })
}

/// Describes the first scenario line whose options are invalid on their own.
fn first_invalid_line(text: &str) -> Option<String> {
    text.lines().enumerate().find_map(|(at, line)| {
        let options = schedule::parse_with_steps(line).ok()?.0.options;
        let words = ["tidewater-bench", "run"].map(String::from).into_iter().chain(options);
        let error = command().try_get_matches_from(words).err()?.to_string();
        let message = error.lines().next().unwrap_or_default();
        Some(format!("line {}: {}", at + 1, message.trim_start_matches("error: ")))
    })
}

impl RunArgs {
    pub fn scenario_name(&self) -> Option<&str> {
        self.scenario_name.as_deref().or(self.scenario.as_deref())
    }

    /// Returns the scenario's faults together with those from `--fault`. Fails at the lines that
    /// [`schedule::parse`] refuses.
    pub fn schedule(&self) -> Result<schedule::Schedule, String> {
        schedule::parse(&self.scenario_text()?).map_err(|error| error.to_string())
    }

    /// Like [`Self::schedule`], with all kinds of lines.
    pub(crate) fn schedule_with_steps(&self) -> Result<(schedule::Schedule, Steps), String> {
        schedule::parse_with_steps(&self.scenario_text()?).map_err(|error| error.to_string())
    }

    fn scenario_text(&self) -> Result<String, String> {
        let mut text = match self.scenario_name() {
            Some(name) => scenarios::find(name)?,
            None => String::new(),
        };
        for line in &self.faults {
            let line = line.trim();
            // Parse the line alone first, so that an error's column refers to the option's text.
            schedule::parse_with_steps(line)
                .map_err(|error| format!("--fault '{line}': column {}: {}", error.column, error.message))?;
            text.push('\n');
            text.push_str(line);
        }
        Ok(text)
    }

    pub fn consistency(&self) -> Consistency {
        let default = Consistency::default();
        Consistency {
            read: self.read_level.unwrap_or(default.read),
            write: self.write_level.unwrap_or(default.write),
            durable: self.durable,
            zones: self.zones.unwrap_or(default.zones),
            owners_only: self.owners_only,
        }
    }

    /// Returns true if any consistency option was given explicitly.
    pub fn names_consistency(&self) -> bool {
        self.read_level.is_some()
            || self.write_level.is_some()
            || self.durable.is_some()
            || self.zones.is_some()
            || self.owners_only
    }

    pub fn protocol(&self) -> Protocol {
        self.target.as_ref().map_or(self.protocol, |target| target.protocol)
    }

    /// Returns the workload, or an error if the options conflict.
    pub fn checked_workload(&self) -> Result<Workload, String> {
        let workload = Workload::named(&self.workload, self.read_share, self.delete_share)?;
        if self.pipeline > 1
            && let Some(kind) = workload.kinds().find(|kind| !kind.is_single())
        {
            return Err(format!(
                "--pipeline {}: {} cannot be pipelined because its write depends on a read",
                self.pipeline,
                kind.name()
            ));
        }
        if matches!(self.rate, Some(Rate::Share(_))) && self.warm_up < SHARE_WARM_UP_LEAST {
            return Err(format!(
                "--warm-up {}: finding the peak rate for --rate N% needs a warm-up of at least {}",
                humantime::format_duration(self.warm_up),
                humantime::format_duration(SHARE_WARM_UP_LEAST)
            ));
        }
        if workload.scans() && self.distribution.is_some() {
            return Err(format!(
                "--distribution: the scans of workload {} choose no keys; remove the option",
                self.workload
            ));
        }
        if self.protocol() == Protocol::Resp && workload.model == Model::Siblings {
            return Err("--workload siblings: the RESP target does not support siblings; use --target quic://".into());
        }
        if self.protocol() == Protocol::Native && self.wait > 0 {
            return Err("--wait applies only to Redis; use --write-level".into());
        }
        self.check_clients()?;
        match &self.target {
            Some(target) if target.nodes.iter().any(|node| node.contains(CREDENTIAL_MARKS)) => {
                Err("--target takes no user or password: use --user, and put the password in REDISCLI_AUTH".into())
            }
            Some(target) if target.is_rediss() => match self.tls_dir {
                Some(_) => Ok(workload),
                None => Err("--target rediss:// needs --tls-dir, the directory with the server's ca.crt".into()),
            },
            Some(Address { protocol: Protocol::Native, .. }) if self.tls_dir.is_none() => {
                Err("--target quic:// needs --tls-dir, the directory with ca.crt, client.crt and client.key".into())
            }
            Some(Address { protocol: Protocol::Resp, .. }) if self.tls_dir.is_some() && self.quic.is_empty() => {
                Err("with a resp:// target, --tls-dir needs --quic with the nodes' QUIC addresses; for RESP over TLS, use rediss://".into())
            }
            None if self.tls_dir.is_some() => {
                Err("--tls-dir needs --target; a local cluster creates its own certificates".into())
            }
            _ => Ok(workload),
        }
    }

    fn check_clients(&self) -> Result<(), String> {
        let Some(clients) = self.clients else { return Ok(()) };
        let threads = self.thread_count();
        if self.protocol() == Protocol::Resp {
            Err("--clients applies only to the native client; each RESP worker has connections of its own".into())
        } else if clients > self.connections {
            Err(format!(
                "--clients {clients}: there are only {} workers to use them; raise --connections",
                self.connections
            ))
        } else if (clients as usize) < threads {
            Err(format!(
                "--clients {clients}: each of the {threads} load threads needs its own client; lower --threads, or ask for {threads}"
            ))
        } else {
            Ok(())
        }
    }

    /// Number of load generator threads.
    pub fn thread_count(&self) -> usize {
        let half = std::thread::available_parallelism().map_or(1, |cores| cores.get() / 2).max(1);
        self.threads.map_or(half, |threads| threads as usize).min(self.connections as usize)
    }

    /// Number of native clients that the workers share, or `None` for RESP.
    pub fn client_count(&self) -> Option<usize> {
        let count = self.clients.map_or_else(|| self.thread_count(), |clients| clients as usize);
        (self.protocol() == Protocol::Native).then_some(count)
    }

    /// Returns the length of the measured period, or an error if the faults do not fit into it.
    pub fn checked_duration(&self, schedule: &schedule::Schedule) -> Result<Duration, String> {
        self.checked_duration_with(schedule, &Steps::default())
    }

    /// Like [`Self::checked_duration`], but the steps must fit too.
    pub(crate) fn checked_duration_with(
        &self,
        schedule: &schedule::Schedule,
        steps: &Steps,
    ) -> Result<Duration, String> {
        let ends = schedule.ends().max(steps.ends().unwrap_or_default());
        let default = if schedule.faults.is_empty() && steps.timed.is_empty() {
            Duration::from_secs(30)
        } else {
            ends + Duration::from_secs(15)
        };
        let duration = self.duration.unwrap_or(default);
        // Round up, because results are reported per whole second.
        let duration = Duration::from_secs(duration.as_millis().div_ceil(1_000) as u64);
        if duration < Duration::from_secs(1) {
            return Err("--duration must be at least one second".into());
        }
        if ends > duration {
            return Err(format!(
                "the last fault ends at {}, and --duration is {}: make it longer",
                humantime::format_duration(ends),
                humantime::format_duration(duration)
            ));
        }
        Ok(duration)
    }

    pub fn level(&self, kind: Kind) -> String {
        let consistency = self.consistency();
        if kind.is_read() { consistency.read.to_string() } else { consistency.write.to_string() }
    }
}

/// The characters of a URL that introduce a password.
const CREDENTIAL_MARKS: [char; 2] = ['@', '?'];

fn address(text: &str) -> Result<Address, String> {
    // `checked_workload` refuses a password in the address, because an error of this parser would repeat it.
    if text.contains(CREDENTIAL_MARKS) {
        return Ok(Address { protocol: Protocol::Resp, nodes: vec![text.to_owned()] });
    }
    let wrong = || {
        format!(
            "'{text}' is not a target: use quic://HOST:PORT,..., resp://HOST:PORT,... or, for RESP over TLS, rediss://HOST:PORT,..."
        )
    };
    let (scheme, rest) = text.split_once("://").ok_or_else(wrong)?;
    let protocol = match scheme {
        "quic" => Protocol::Native,
        "resp" | "redis" | "rediss" => Protocol::Resp,
        _ => return Err(wrong()),
    };
    let nodes: Vec<String> = rest.split(',').map(|node| node.trim().to_owned()).collect();
    let fits = |node: &String| {
        node.rsplit_once(':')
            .is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port > 0))
    };
    if !nodes.iter().all(fits) {
        return Err(wrong());
    }
    let prefix = if scheme == "rediss" { TLS_SCHEME } else { "" };
    Ok(Address { protocol, nodes: nodes.iter().map(|node| format!("{prefix}{node}")).collect() })
}

fn share(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(share) if (0.0..=1.0).contains(&share) => Ok(share),
        _ => Err("expected a number from 0 to 1".into()),
    }
}

fn rate(text: &str) -> Result<Rate, String> {
    if let Some(percent) = text.strip_suffix('%') {
        return match percent.trim().parse::<f64>() {
            Ok(percent) if percent > 0.0 && percent <= 100.0 => Ok(Rate::Share(percent / 100.0)),
            _ => Err("a share of the peak rate must be above 0% and up to 100%, as 50%".into()),
        };
    }
    match text.parse::<f64>() {
        Ok(rate) if (1.0..=10_000_000.0).contains(&rate) => Ok(Rate::Fixed(rate)),
        _ => Err("expected 1 to 10000000 requests per second, or a share of the peak rate such as 50%".into()),
    }
}

pub(crate) fn time(text: &str) -> Result<Duration, String> {
    match humantime::parse_duration(text) {
        Ok(time) if time <= Duration::from_secs(7 * 24 * 3_600) => Ok(time),
        Ok(_) => Err("the maximum is one week".into()),
        Err(error) => Err(format!("{error}: use 500ms, 30s, 5m ...")),
    }
}

fn sizes(text: &str) -> Result<(u32, u32), String> {
    let wrong = || {
        format!(
            "'{text}' is not a size: use 100 or 100..1000, from {HEADER_BYTES} (the checker's header) to {VALUE_BYTES_MAX}"
        )
    };
    let (least, most) = text.split_once("..").unwrap_or((text, text));
    let number = |text: &str| text.trim().parse::<u32>().map_err(|_| wrong());
    let (least, most) = (number(least)?, number(most)?);
    let fits = least as usize >= HEADER_BYTES && least <= most && most as usize <= VALUE_BYTES_MAX;
    if fits { Ok((least, most)) } else { Err(wrong()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(words: &str) -> RunArgs {
        let typed = std::iter::once("tidewater-bench").chain(words.split_whitespace()).map(String::from).collect();
        match parse(typed).expect(words).verb {
            Some(Verb::Run(run)) => *run,
            other => panic!("{words}: {other:?}"),
        }
    }

    #[test]
    fn clap_definition_is_valid() {
        command().debug_assert();
    }

    #[test]
    fn without_arguments_it_is_the_canonical_run() {
        let run = run("");
        assert_eq!(run.scenario_name(), Some("canonical"));
        assert_eq!((run.connections, run.keys, run.nodes), (64, 100_000, 3));
        assert_eq!(run.title.as_deref(), Some("quorum, partition and kill"));
        assert_eq!(run.rate, Some(Rate::Share(0.5)), "a closed loop would hide the cost of a fault");
        let schedule = run.schedule().expect("a scenario");
        assert_eq!(schedule.faults.len(), 2);
        assert!(run.checked_duration(&schedule).is_ok() && run.checked_workload().is_ok());
    }

    #[test]
    fn typed_options_override_the_scenario() {
        let run = run("run counters --keys 7 --duration 5m --workload mix");
        assert_eq!((run.keys, run.workload.as_str()), (7, "mix"));
        assert_eq!(run.duration, Some(Duration::from_secs(300)));
    }

    /// Regression test: the canonical scenario must accept a YCSB workload and pipelining.
    #[test]
    fn conflicting_scenario_options_are_dropped() {
        for (name, _) in scenarios::SHIPPED {
            for load in ["a", "c", "counter", "siblings", "e"] {
                let run = run(&format!("run {name} --workload {load}"));
                assert!(run.checked_workload().is_ok(), "{name} {load}: {:?}", run.checked_workload());
            }
            let run = run(&format!("run {name} --pipeline=8"));
            assert!(run.checked_workload().is_ok() && run.rate.is_none(), "{name}");
        }
        assert!(run("run canonical --pipeline 1").rate.is_none());
        assert!(run("run canonical --workload mix --workload a").checked_workload().is_ok());
        assert!(run("run flapping --workload a").delete_share > 0.0, "detecting resurrected values needs deletes");
        assert_eq!(run("run counters --keys 7").read_share, Some(0.3));
        assert_eq!(run("run counters --workload counter").read_share, Some(0.3), "the scenario's share applies");
        assert_eq!(run("run counters --workload mix --read-share 0.7").read_share, Some(0.7));
    }

    #[test]
    fn a_scenario_that_sets_up_its_cluster_is_refused_for_a_target_with_the_reason() {
        let reason = |name: &str, typed: &str| {
            let (schedule, _) = schedule::parse_with_steps(&scenarios::find(name).expect(name)).expect(name);
            local_only_reason(&schedule.options, &[typed.to_owned()])
        };
        let refused = reason("regions", "--target=quic://a:1").expect("a reason");
        assert!(refused.contains("with --regions, --link-delay, --link-bandwidth, which"), "{refused}");
        assert!(reason("neighbours", "--target=quic://a:1").expect("a reason").contains("with --set, which"));
        let neighbours = run("run neighbours");
        let (schedule, steps) = neighbours.schedule_with_steps().expect("a scenario");
        assert!(neighbours.checked_duration_with(&schedule, &steps).is_ok() && neighbours.checked_workload().is_ok());
        assert_eq!((reason("regions", "--serial"), reason("halves", "--target=quic://a:1")), (None, None));
    }

    #[test]
    fn invalid_scenario_option_reports_its_line() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("mine.txt").to_string_lossy().into_owned();
        std::fs::write(&path, "# mine\nwith --keys 7\nwith --duration soon\n").expect("written");
        let typed = ["tidewater-bench", "run", &path].map(String::from).into();
        let error = parse(typed).expect_err("no duration");
        assert!(error.starts_with(&path) && error.contains("line 3") && error.contains("soon"), "{error}");
    }

    #[test]
    fn conflicting_options_are_rejected() {
        let refused = |words: &str| run(words).checked_workload().expect_err(words);
        assert!(refused("run --workload f --pipeline 8").contains("read-modify-write"));
        assert!(refused("run --workload siblings --protocol resp").contains("quic://"));
        assert!(refused("run --target quic://a:1").contains("--tls-dir"));
        assert!(refused("run --target resp://a:1 --tls-dir tls").contains("--quic"));
        assert!(refused("run --target rediss://a:1").contains("--tls-dir"));
        assert!(run("run --target rediss://a:1 --tls-dir tls").checked_workload().is_ok());
        for target in
            ["rediss://ada:hunter2@a", "ada:hunter2@a:1", "valkeys://:hunter2@a:1", "rediss://a:1?password=hunter2"]
        {
            let with_password = refused(&format!("run --target {target} --tls-dir tls"));
            assert!(with_password.contains("REDISCLI_AUTH") && !with_password.contains("hunter2"), "{with_password}");
        }
        assert!(refused("run --wait 1").contains("--write-level"));
        assert!(refused("run --protocol resp --clients 2").contains("connections of its own"));
        assert!(refused("run --connections 4 --clients 5").contains("only 4 workers"));
        assert!(refused("run --threads 4 --clients 3").contains("ask for 4"));
        assert!(run("run --threads 4 --clients 4").checked_workload().is_ok());
        assert!(refused("run --rate 50% --warm-up 3s").contains("--warm-up 3s: finding the peak rate"));
        assert!(run("run --rate 5000 --warm-up 0s").checked_workload().is_ok());
        assert!(refused("run --workload e --distribution uniform").contains("choose no keys"));
        let short = run("run wipe --duration 5s");
        let error = short.checked_duration(&short.schedule().expect("a scenario")).expect_err("too short");
        assert!(error.contains("ends at 20s") && error.contains("5s"), "{error}");
        let mut wrong = run("run");
        wrong.faults = vec!["at 1s explode n1".into()];
        assert!(wrong.schedule().expect_err("no fault").contains("column 7: 'explode' is not a fault"));
    }

    #[test]
    fn option_values_are_parsed_or_rejected() {
        assert_eq!(sizes("100"), Ok((100, 100)));
        assert_eq!(sizes("16..1000"), Ok((16, 1_000)));
        for wrong in ["15", "1000..100", "", "..", "9999999999", "x"] {
            assert!(sizes(wrong).is_err(), "{wrong}");
        }
        let nodes = vec!["a:1".to_owned(), "b:2".to_owned()];
        assert_eq!(address("resp://a:1,b:2"), Ok(Address { protocol: Protocol::Resp, nodes }));
        let secure = address("rediss://a:1,b:2").expect("a target");
        assert!(secure.is_rediss() && secure.protocol == Protocol::Resp && secure.endpoints() == ["a:1", "b:2"]);
        for wrong in ["a:1", "http://a:1", "quic://a", "quic://", "quic://a:0", "quic://a:1,"] {
            assert!(address(wrong).is_err(), "{wrong}");
        }
        assert!(share("1.1").is_err() && time("5 parsecs").is_err());
        assert_eq!(
            (rate("200"), rate("50%"), rate("100%")),
            (Ok(Rate::Fixed(200.0)), Ok(Rate::Share(0.5)), Ok(Rate::Share(1.0)))
        );
        for wrong in ["0%", "150%", "-5%", "%", "NaN%"] {
            assert!(rate(wrong).is_err_and(|error| error.contains("above 0% and up to 100%")), "{wrong}");
        }
        assert!(rate("0").is_err_and(|error| error.contains("or a share")));
    }
}
