//! All options of a run. New options belong here, because a field in [`RunArgs`] would break struct literals.

use std::path::PathBuf;
use std::time::Duration;

use clap::parser::ValueSource;
use clap::{ArgMatches, Args, FromArgMatches, value_parser};
use tidewater::data::consistency::Level;
use tidewater::wire::fault::DELAY_MAX_US;

use crate::args::{Protocol, RunArgs, time};
use crate::check::freshness::Guarantees;
use crate::load::workload::Workload;
use crate::topology::{Link, Sides};

/// The default number of keys for which clients compete.
const CONTENDED_KEYS: u32 = 8;
/// Nodes end an injected delay after a day, and the final check must fit into that day too.
const LINKED_RUN_MAX: Duration = Duration::from_secs(23 * 3_600);

/// The parsed command line of a run.
#[derive(Clone, Debug)]
pub struct Options {
    pub args: RunArgs,
    pub(crate) more: MoreArgs,
}

#[derive(Clone, Debug, Default, Args)]
pub(crate) struct MoreArgs {
    /// Add faults that depend only on this seed, the nodes and the duration
    #[arg(long, value_name = "SEED", help_heading = None)]
    pub random_faults: Option<u64>,

    /// A setting for every node of the local cluster, as for `tidewater node`; may be repeated
    #[arg(long = "set", value_name = "NAME=VALUE", conflicts_with = "target", help_heading = "Target")]
    pub settings: Vec<String>,
    /// User name for a resp:// or rediss:// target; the password comes from REDISCLI_AUTH
    #[arg(long, value_name = "NAME", requires = "target", help_heading = "Target")]
    pub user: Option<String>,

    /// Spread the local nodes over this many zones, named z1, z2 ..., without asking more of a write as --zones does
    #[arg(long, value_name = "N", value_parser = value_parser!(u8).range(1..=32), conflicts_with = "target", help_heading = "Topology")]
    pub regions: Option<u8>,
    /// One-way delay between nodes of different zones; it is not a fault
    #[arg(long, value_name = "TIME", value_parser = time, conflicts_with = "target", help_heading = "Topology")]
    pub link_delay: Option<Duration>,
    /// Bandwidth from each node to each node of another zone, as 500kbit, 100Mbit or 1Gbit
    #[arg(long, value_name = "RATE", value_parser = bandwidth, conflicts_with = "target", help_heading = "Topology")]
    pub link_bandwidth: Option<u64>,
    /// The nodes that a client uses and is cut off with
    #[arg(long, value_enum, default_value_t, help_heading = "Topology")]
    pub sides: Sides,

    /// In an open loop, the most requests in flight for each kind of request and each zone or node with clients [default: 1024]
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..=20_000), help_heading = "Load")]
    pub in_flight: Option<u32>,

    /// Make every request linearizable
    #[arg(long, conflicts_with_all = ["session", "max_age"], help_heading = "Consistency")]
    pub serial: bool,
    /// Give each worker a session; reads are at level one unless --read-level is given
    #[arg(long, conflicts_with = "pipeline", help_heading = "Consistency")]
    pub session: bool,
    /// Read with this bound on staleness
    #[arg(long, value_name = "TIME", value_parser = time, conflicts_with = "read_level", help_heading = "Consistency")]
    pub max_age: Option<Duration>,
    /// Settle for this level if too few nodes can be reached
    #[arg(long, value_name = "LEVEL", conflicts_with_all = ["serial", "max_age"], help_heading = "Consistency")]
    pub fallback: Option<Level>,

    /// Remove the keys that this run wrote to the target, after the final check. With the output directory of an earlier run,
    /// remove that run's keys and generate no load
    #[arg(long, value_name = "DIR", require_equals = true, requires = "target", help_heading = "Result")]
    pub remove_keys: Option<Option<PathBuf>>,
}

impl From<RunArgs> for Options {
    fn from(args: RunArgs) -> Self {
        Self { args, more: MoreArgs::default() }
    }
}

impl Options {
    /// Reads the options of the subcommand `run`, and chooses the defaults that depend on other options.
    pub fn from_matches(matches: &ArgMatches) -> Result<Self, String> {
        let text = |error: clap::Error| error.to_string();
        let mut args = RunArgs::from_arg_matches(matches).map_err(text)?;
        let more = MoreArgs::from_arg_matches(matches).map_err(text)?;
        let is_given = |id: &str| matches.value_source(id) == Some(ValueSource::CommandLine);
        if Workload::named(&args.workload, None, 0.0).is_ok_and(|workload| workload.is_contended()) {
            if let Some(id) =
                ["distribution", "value_bytes", "pipeline", "verify_keys"].into_iter().find(|id| is_given(id))
            {
                return Err(format!("--{} does not apply to workload {}", id.replace('_', "-"), args.workload));
            }
            if !is_given("keys") {
                args.keys = CONTENDED_KEYS;
            }
            if !is_given("protocol") {
                args.protocol = Protocol::Resp;
            }
        }
        if more.session {
            args.read_level.get_or_insert(Level::Count(1));
        }
        Ok(Self { args, more })
    }

    pub(crate) fn guarantees(&self) -> Guarantees {
        let MoreArgs { serial, session, max_age, fallback, .. } = self.more;
        Guarantees { serial, session, max_age, fallback }
    }

    pub(crate) fn link(&self) -> Option<Link> {
        let link = Link { delay: self.more.link_delay.unwrap_or_default(), bits_per_s: self.more.link_bandwidth };
        (link != Link::default()).then_some(link)
    }

    /// The number of zones of a local cluster.
    pub(crate) fn zone_count(&self) -> u8 {
        self.more.regions.or(self.args.zones).unwrap_or(1)
    }

    /// The values of `--set` for the nodes of a local cluster.
    pub(crate) fn node_settings(&self) -> Vec<String> {
        let bandwidth = self.more.link_bandwidth.map(|bits| format!("quic.fault_bandwidth={}B", bits / 8));
        bandwidth.into_iter().chain(self.more.settings.clone()).collect()
    }

    /// Fails if the options conflict with each other, with the workload or with the scenario.
    pub(crate) fn check(&self, workload: &Workload, resizes: bool, duration: Duration) -> Result<(), String> {
        let (Self { args, more }, link) = (self, self.link());
        let is_native = args.protocol() == Protocol::Native;
        let acknowledgements = args.consistency().write.needed(args.replicas);
        let conflicts = [
            (
                args.target.is_none() && args.zones > Some(acknowledgements),
                "--zones asks for more zones than a write has acknowledgements; to place the nodes in zones, use --regions",
            ),
            (more.regions.map(u16::from) > Some(args.nodes), "--regions needs at least as many --nodes"),
            (args.zones > Some(self.zone_count()), "--zones needs at least as many --regions"),
            (link.is_some() && self.zone_count() < 2, "a link between zones needs --regions 2 or more"),
            (link.is_some() && resizes, "a link between zones needs a fixed layout: remove `add` and `remove`"),
            (
                link.is_some() && args.warm_up + duration > LINKED_RUN_MAX,
                "a run with a link between zones lasts 23h at most",
            ),
            (more.link_delay > Some(Duration::from_micros(DELAY_MAX_US.into())), "--link-delay is 10s at most"),
            (
                more.in_flight.is_some() && args.rate.is_none(),
                "--in-flight needs --rate; a closed loop has --connections",
            ),
            (
                more.user.is_some() && is_native,
                "--user needs a resp:// target; over QUIC, the certificate names the user",
            ),
            (
                workload.is_contended() && is_native,
                "this workload sends Redis commands: use --protocol resp or a resp:// target",
            ),
            (
                matches!(more.remove_keys, Some(Some(_))),
                "--remove-keys=DIR generates no load, so only `run` and `levels` take it",
            ),
            (
                workload.scans() && self.guarantees() != Guarantees::default(),
                "scans cannot have --serial, --session, --max-age or --fallback",
            ),
        ];
        conflicts.into_iter().find(|(applies, _)| *applies).map_or(Ok(()), |(_, message)| Err(message.into()))
    }
}

/// Parses a rate into bits per second.
pub(crate) fn bandwidth(text: &str) -> Result<u64, String> {
    let lower = text.to_ascii_lowercase();
    let in_unit = |(unit, bits): (&str, f64)| Some(lower.strip_suffix(unit)?.parse::<f64>().ok()? * bits);
    match [("kbit", 1e3), ("mbit", 1e6), ("gbit", 1e9)].into_iter().find_map(in_unit) {
        Some(bits) if (1e5..=1e11).contains(&bits) => Ok(bits as u64),
        _ => Err("expected 100kbit to 100Gbit, as 50Mbit".into()),
    }
}
