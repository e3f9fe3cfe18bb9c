//! `tidewater-bench stores`: runs one fault schedule on Tidewater, Redis Cluster, etcd and Cassandra, with one checker.
//! `docs/comparing-stores.md` describes the method.

mod cassandra;
mod client;
pub(super) mod cost;
mod deployment;
mod etcd;
mod journal;
mod output;
mod programs;
mod results;
mod store;
mod testbed;
mod trial;

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::path::PathBuf;
use std::time::Duration;

use clap::{Parser, value_parser};

use self::client::CLIENT_TIMEOUT;
use self::results::Results;
use self::store::{Product, Store};
use self::trial::Plan;
use super::files;
use crate::cluster::Outcome;
use crate::faults::random::{self, Kind};
use crate::faults::{scenarios, schedule};
use crate::machine::made;
use crate::network::{HOSTS, Namespace};
use crate::report::State;
use crate::{block_on, stop_signal, unless};

/// This limit and that of the rate bound the journal.
const DURATION_MAX: Duration = Duration::from_secs(600);

/// Compare the lost writes and the outages of Tidewater, Redis Cluster, etcd and Cassandra under the same faults (needs root)
#[derive(Parser)]
#[command(args_override_self = true)]
struct Options {
    /// Stores on which the scenario runs, one after another; Cassandra needs CASSANDRA_HOME and the Cargo feature `cassandra`
    #[arg(
        long,
        value_name = "STORE,...",
        value_delimiter = ',',
        default_value = "tidewater,tidewater-fallback,tidewater-sloppy,tidewater-serial,redis,redis-wait,etcd"
    )]
    stores: Vec<Store>,
    /// A partition, cut, pause or kill of the hosts n1, n2 and n3; may be repeated [default: n1 is cut off for half of the duration]
    #[arg(long = "fault", value_name = "LINE", group = "source")]
    faults: Vec<String>,
    /// A file of such lines, such as the schedule.txt of an earlier run
    #[arg(long, value_name = "FILE", group = "source")]
    schedule: Option<String>,
    /// Generate the faults from this seed
    #[arg(long, value_name = "SEED", group = "source")]
    random_faults: Option<u64>,
    /// Requests per second over all hosts; half of them are writes
    #[arg(long, default_value_t = 300, value_parser = value_parser!(u32).range(30..=3_000))]
    rate: u32,
    /// Length of the load before the scenario, from 1s to 10m
    #[arg(long, default_value = "3s", value_parser = duration)]
    warm_up: Duration,
    /// Length of the scenario on each store, from 1s to 10m
    #[arg(long, default_value = "30s", value_parser = duration)]
    duration: Duration,
    /// A setting for every Redis server, such as min-replicas-to-write=1; may be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = redis_flag)]
    redis_set: Vec<[String; 2]>,
    /// Output directory [default: bench-out/TIME]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
}

fn duration(text: &str) -> Result<Duration, String> {
    let time = humantime::parse_duration(text).map_err(|error| format!("{error}: use 30s, 2m ..."))?;
    if (Duration::from_secs(1)..=DURATION_MAX).contains(&time) { Ok(time) } else { Err("use 1s to 10m".into()) }
}

fn redis_flag(text: &str) -> Result<[String; 2], String> {
    let (name, value) = text.split_once('=').ok_or("use NAME=VALUE")?;
    if ["bind", "daemonize", "dir", "port"].contains(&name.to_ascii_lowercase().as_str()) {
        return Err(format!("the benchmark must choose {name} itself"));
    }
    Ok([format!("--{name}"), value.to_owned()])
}

impl Options {
    fn fault_lines(&self) -> Result<Vec<String>, String> {
        if let Some(seed) = self.random_faults {
            let kinds = [Kind::Partition, Kind::Cut, Kind::Pause, Kind::Kill];
            return random::lines(seed, &HOSTS.map(String::from), self.duration, &kinds);
        }
        if let Some(path) = &self.schedule {
            return Ok(scenarios::find(path)?.lines().map(String::from).collect());
        }
        if !self.faults.is_empty() {
            return Ok(self.faults.clone());
        }
        let [at, lasts] = [6, 2].map(|part| match self.duration.as_millis() / part {
            ms if ms.is_multiple_of(1_000) => format!("{}s", ms / 1_000),
            ms => format!("{ms}ms"),
        });
        Ok(vec![format!("at {at} partition n1 | n2,n3 for {lasts}")])
    }

    fn plan(&self, lines: &[String]) -> Result<Plan, String> {
        let &Self { rate, warm_up, duration, .. } = self;
        let schedule = schedule::parse(&lines.join("\n")).map_err(|error| format!("the faults: {error}"))?;
        if !schedule.options.is_empty() {
            return Err("the faults cannot have a `with` line; pass the options themselves".into());
        }
        let groups = schedule.faults.iter().map(testbed::groups).collect::<Result<Vec<_>, _>>()?;
        schedule.check(&HOSTS.map(String::from), true)?;
        if schedule.ends() > duration {
            return Err(format!("the last fault ends at {:?}: raise --duration", schedule.ends()));
        }
        let has_redis = self.stores.iter().any(|store| matches!(store.product(), Product::Redis { .. }));
        if !self.redis_set.is_empty() && !has_redis {
            return Err("--redis-set needs redis or redis-wait in --stores".into());
        }
        let are_alike = |host: usize, other: usize| groups.iter().all(|group| group[host] == group[other]);
        let side_of = |host| (0..HOSTS.len()).filter(|other| are_alike(host, *other)).collect();
        let sides = (0..HOSTS.len()).map(side_of).collect::<BTreeSet<_>>().into_iter().collect();
        Ok(Plan { schedule, sides, rate, warm_up, duration, redis_flags: self.redis_set.concat() })
    }

    /// Reports everything that is missing at once, before any store is measured.
    fn check_machine(&self) -> Outcome<()> {
        let mut missing = missing_for(&self.stores);
        // A Redis client may have a connection to a server on each host.
        let needed = u64::from(self.rate) * (CLIENT_TIMEOUT.as_secs() + 1) * HOSTS.len() as u64;
        if rlimit::increase_nofile_limit(u64::MAX)? < needed {
            missing.insert(format!("the clients may need {needed} sockets: raise `ulimit -Hn` or lower --rate"));
        }
        if missing.is_empty() {
            return Ok(());
        }
        let advice = "`make bench-stores` fetches the programs without starting a service, and --stores selects fewer.";
        Err(format!("the stores cannot be compared:\n  {}\n{advice}", Vec::from_iter(missing).join("\n  ")).into())
    }
}

/// Describes each program and right that the machine lacks to start these stores.
fn missing_for(stores: &[Store]) -> BTreeSet<String> {
    let errors = stores.iter().map(|store| store.version().err()).chain([programs::IP.find().err()]);
    let mut missing: BTreeSet<_> = errors.flatten().map(|error| error.to_string()).collect();
    if let Err(error) = Namespace::new() {
        missing.insert(format!(
            "network namespaces need root ({error}): use sudo or `unshare --map-root-user`; a container needs --privileged"
        ));
    }
    missing
}

pub(super) fn main(words: &[String]) -> Outcome<()> {
    let options = Options::parse_from(words);
    let schedule = options.fault_lines()?;
    let plan = options.plan(&schedule)?;
    options.check_machine()?;
    let folder = files::create_folder(options.out.clone())?;
    let save = |name: &str, text: String| files::save(&folder, name, text + "\n");
    eprintln!("{}", schedule.join("\n"));
    save("schedule.txt", schedule.join("\n"))?;

    let (made, duration_s) = (made(&std::env::args().collect::<Vec<_>>()), plan.duration.as_secs_f64());
    let mut results =
        Results { made, schedule, rate: plan.rate, duration_s, stores: Vec::new(), unmeasured: Vec::new() };
    let trials = async {
        for (number, store) in (1..).zip(&options.stores) {
            eprintln!("{number} of {}: {}", options.stores.len(), store.name());
            match plan.run(*store, &folder.join("logs").join(store.id())).await {
                Ok(trial) => results.stores.push(trial),
                Err(error) => results.unmeasured.push((store.name(), error.to_string())),
            }
        }
        Ok(())
    };
    if let Err(error) = block_on(unless(stop_signal(), trials)) {
        let rest = &options.stores[results.stores.len() + results.unmeasured.len()..];
        results.unmeasured.extend(rest.iter().map(|store| (store.name(), error.to_string())));
    }

    let passed = results.verdicts().iter().all(|(_, verdict)| verdict.state == State::Kept);
    let mut json = serde_json::to_value(&results)?;
    json["passed"] = passed.into();
    save("results.json", format!("{json:#}"))?;
    save("report.md", output::markdown(&results))?;
    save("report.html", output::page(&results))?;
    // The files hold the results, so a closed pipe does not change the verdict.
    let _ =
        writeln!(io::stdout(), "{}\n\nreport      {}", output::text(&results), folder.join("report.html").display());
    if passed { Ok(()) } else { Err("a store broke its promise or could not be checked".into()) }
}
