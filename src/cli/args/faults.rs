//! Arguments of `tidewater faults`.

use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand};

use super::{ConnectArgs, duration};
use crate::wire::fault::{
    BANDWIDTH_BITS_PER_S, CLOCK_MAX_MS, DELAY_MAX_US, DISK_DELAY_MAX_US, FAULT_MAX_MS, PAUSE_MAX_MS,
};

/// `tidewater faults`
#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  tidewater faults cut n1 n2,n3 --for 20s           n1 on one side, n2 and n3 on the other
  tidewater faults cut n1 n2 --one-way              drop packets from n1 to n2, but not from n2 to n1
  tidewater faults delay n1 n2,n3 20ms --jitter 5ms
  tidewater faults loss n1 n2,n3 5%
  tidewater faults bandwidth n1 n2,n3 100Mbit
  tidewater faults slow-disk n1 --read 1ms --write 5ms
  tidewater faults pause n1 --for 10s
  tidewater faults wipe n1 && tidewater dev --restart 1
  tidewater faults clock n1 +1h
  tidewater faults show
  tidewater faults heal

Nodes accept these commands only if started with --allow-faults (`tidewater dev --allow-faults`).
Network faults affect only traffic between nodes, so clients can still reach both sides of a cut.
A new fault replaces an earlier one of the same kind between the same nodes; other faults remain.
Without --for, a fault lasts until it is healed or the node exits.

Exit code 1: a node rejected the command or was unreachable, and no other node could apply the fault
instead. Faults applied on other nodes are not rolled back.")]
pub struct FaultsArgs {
    #[command(subcommand)]
    pub verb: FaultsVerb,
}

#[derive(Clone, Debug, Subcommand)]
pub enum FaultsVerb {
    /// Drop all packets between two groups of nodes
    Cut(CutArgs),
    /// Delay packets
    Delay(DelayArgs),
    /// Drop a percentage of packets
    Loss(ShareArgs),
    /// Duplicate a percentage of packets
    Duplicate(ShareArgs),
    /// Reorder packets by delaying each one by a random time
    Reorder(ReorderArgs),
    /// Suspend node processes for a fixed time; they resume by themselves
    Pause(PauseArgs),
    /// Kill node processes immediately, like kill -9
    Kill(NodesArgs),
    /// Kill node processes and erase their stores at the next start, like a disk replacement
    Wipe(NodesArgs),
    /// Shift nodes' wall clocks forward or back
    Clock(ClockArgs),
    /// Remove all faults, or only the faults on and towards the given nodes
    Heal(HealArgs),
    /// Show the active faults and the packets they have affected
    Show(ShowArgs),
    /// Limit the rate of the links between two groups of nodes
    Bandwidth(BandwidthArgs),
    /// Delay the reads that miss the store's cache, and commits and syncs
    SlowDisk(SlowDiskArgs),
}

impl FaultsVerb {
    pub fn connect(&self) -> &ConnectArgs {
        match self {
            Self::Cut(args) => &args.sides.connect,
            Self::Delay(args) => &args.sides.connect,
            Self::Loss(args) | Self::Duplicate(args) => &args.sides.connect,
            Self::Reorder(args) => &args.sides.connect,
            Self::Pause(args) => &args.nodes.connect,
            Self::Kill(args) | Self::Wipe(args) => &args.connect,
            Self::Clock(args) => &args.nodes.connect,
            Self::Heal(args) => &args.connect,
            Self::Show(args) => &args.connect,
            Self::Bandwidth(args) => &args.sides.connect,
            Self::SlowDisk(args) => &args.nodes.connect,
        }
    }
}

#[derive(Args, Clone, Debug)]
pub struct BandwidthArgs {
    /// First group: comma-separated node names or IDs
    #[arg(value_name = "NODES", value_parser = nodes)]
    pub left: Nodes,
    /// Second group
    #[arg(value_name = "PEERS", value_parser = nodes)]
    pub right: Nodes,
    /// Bits per second of each link in each direction, from 100kbit to 100Gbit; 0 removes the limit
    #[arg(value_name = "RATE", value_parser = bits_per_s)]
    pub bits_per_s: u64,
    #[command(flatten)]
    pub sides: SidesArgs,
}

#[derive(Args, Clone, Debug)]
#[command(group(ArgGroup::new("delays").args(["read", "write"]).required(true).multiple(true)))]
pub struct SlowDiskArgs {
    /// Delay of each block or large value that is read from the disk, up to 1s [default: 0]
    #[arg(long, value_name = "TIME", value_parser = disk_delay)]
    pub read: Option<Duration>,
    /// Delay of each commit and sync, up to 1s; the fault is removed if both delays are 0 [default: 0]
    #[arg(long, value_name = "TIME", value_parser = disk_delay)]
    pub write: Option<Duration>,
    /// Heal automatically after this time, up to 24h [default: only `faults heal` ends the fault]
    #[arg(long = "for", value_name = "TIME", value_parser = lasting)]
    pub lasting: Option<Duration>,
    #[command(flatten)]
    pub nodes: NodesArgs,
}

/// Node names or IDs as given on the command line, not yet checked against the layout.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Nodes(pub Vec<String>);

/// Flags shared by network faults: direction, duration and connection.
#[derive(Args, Clone, Debug)]
pub struct SidesArgs {
    /// Affect only packets from the first group to the second
    #[arg(long)]
    pub one_way: bool,
    /// Heal automatically after this time, up to 24h [default: only `faults heal` ends the fault]
    #[arg(long = "for", value_name = "TIME", value_parser = lasting)]
    pub lasting: Option<Duration>,
    #[command(flatten)]
    pub connect: ConnectArgs,
}

#[derive(Args, Clone, Debug)]
pub struct CutArgs {
    /// First group: comma-separated node names or IDs
    #[arg(value_name = "NODES", value_parser = nodes)]
    pub left: Nodes,
    /// Second group
    #[arg(value_name = "PEERS", value_parser = nodes)]
    pub right: Nodes,
    #[command(flatten)]
    pub sides: SidesArgs,
}

#[derive(Args, Clone, Debug)]
pub struct DelayArgs {
    /// First group: comma-separated node names or IDs
    #[arg(value_name = "NODES", value_parser = nodes)]
    pub left: Nodes,
    /// Second group
    #[arg(value_name = "PEERS", value_parser = nodes)]
    pub right: Nodes,
    /// Delay in each direction, up to 10s (a round trip takes twice this much longer); 0 removes the delay
    #[arg(value_name = "TIME", value_parser = delay)]
    pub delay: Duration,
    /// Maximum additional random delay per packet
    #[arg(long, value_name = "TIME", value_parser = delay)]
    pub jitter: Option<Duration>,
    #[command(flatten)]
    pub sides: SidesArgs,
}

#[derive(Args, Clone, Debug)]
pub struct ShareArgs {
    /// First group: comma-separated node names or IDs
    #[arg(value_name = "NODES", value_parser = nodes)]
    pub left: Nodes,
    /// Second group
    #[arg(value_name = "PEERS", value_parser = nodes)]
    pub right: Nodes,
    /// Percentage of packets in each direction, such as 5% or 0.1%; 0% removes the fault
    #[arg(value_name = "SHARE", value_parser = share_ppm)]
    pub share_ppm: u32,
    #[command(flatten)]
    pub sides: SidesArgs,
}

#[derive(Args, Clone, Debug)]
pub struct ReorderArgs {
    /// First group: comma-separated node names or IDs
    #[arg(value_name = "NODES", value_parser = nodes)]
    pub left: Nodes,
    /// Second group
    #[arg(value_name = "PEERS", value_parser = nodes)]
    pub right: Nodes,
    /// Maximum delay per packet, up to 10s; 0 removes the fault
    #[arg(value_name = "TIME", value_parser = delay)]
    pub jitter: Duration,
    #[command(flatten)]
    pub sides: SidesArgs,
}

#[derive(Args, Clone, Debug)]
pub struct NodesArgs {
    /// Comma-separated node names or IDs
    #[arg(value_name = "NODES", value_parser = nodes)]
    pub nodes: Nodes,
    #[command(flatten)]
    pub connect: ConnectArgs,
}

#[derive(Args, Clone, Debug)]
pub struct PauseArgs {
    #[command(flatten)]
    pub nodes: NodesArgs,
    /// Duration, up to 10m; only kill -CONT on the node's machine ends the pause earlier
    #[arg(long = "for", value_name = "TIME", required = true, value_parser = pausing)]
    pub lasting: Duration,
}

#[derive(Args, Clone, Debug)]
pub struct ClockArgs {
    #[command(flatten)]
    pub nodes: NodesArgs,
    /// Offset from the machine's clock, up to 24h, such as +1h or -30s; 0 removes the offset
    #[arg(value_name = "OFFSET", allow_hyphen_values = true, value_parser = offset_ms)]
    pub offset_ms: i64,
    /// Heal automatically after this time, up to 24h [default: only `faults heal` ends the fault]
    #[arg(long = "for", value_name = "TIME", value_parser = lasting)]
    pub lasting: Option<Duration>,
}

#[derive(Args, Clone, Debug)]
pub struct HealArgs {
    /// Comma-separated node names or IDs [default: all]
    #[arg(value_name = "NODES", value_parser = nodes)]
    pub nodes: Option<Nodes>,
    #[command(flatten)]
    pub connect: ConnectArgs,
}

#[derive(Args, Clone, Debug)]
pub struct ShowArgs {
    #[command(flatten)]
    pub connect: ConnectArgs,
}

/// Parses a comma-separated node list such as `n1,n2`.
fn nodes(text: &str) -> Result<Nodes, String> {
    let names: Vec<String> = text.split(',').map(str::to_owned).collect();
    if names.iter().any(String::is_empty) {
        return Err(format!("'{text}' leaves a name empty: use n1, or several as n1,n2"));
    }
    Ok(Nodes(names))
}

fn within(text: &str, least: Duration, most: Duration, expected: &str) -> Result<Duration, String> {
    let time = duration(text)?;
    if (least..=most).contains(&time) { Ok(time) } else { Err(format!("'{text}' is not allowed: use {expected}")) }
}

fn lasting(text: &str) -> Result<Duration, String> {
    within(text, Duration::from_millis(1), Duration::from_millis(FAULT_MAX_MS), "1ms to 24h, as 20s or 5m")
}

fn pausing(text: &str) -> Result<Duration, String> {
    within(text, Duration::from_millis(1), Duration::from_millis(PAUSE_MAX_MS), "1ms to 10m, as 10s")
}

fn delay(text: &str) -> Result<Duration, String> {
    within(text, Duration::ZERO, Duration::from_micros(DELAY_MAX_US.into()), "0 to 10s, as 500us or 20ms")
}

fn disk_delay(text: &str) -> Result<Duration, String> {
    within(text, Duration::ZERO, Duration::from_micros(DISK_DELAY_MAX_US.into()), "0 to 1s, as 500us or 5ms")
}

/// Parses a rate such as `100Mbit`, `2.5Gbit` or `0` into bits per second.
fn bits_per_s(text: &str) -> Result<u64, String> {
    let lower = text.to_ascii_lowercase();
    let in_unit = |(unit, bits): (&str, f64)| Some(lower.strip_suffix(unit)?.parse::<f64>().ok()? * bits);
    match [("kbit", 1e3), ("mbit", 1e6), ("gbit", 1e9)].into_iter().find_map(in_unit) {
        Some(bits) if bits == 0.0 || BANDWIDTH_BITS_PER_S.contains(&(bits.round() as u64)) => Ok(bits.round() as u64),
        None if text == "0" => Ok(0),
        _ => Err(format!("'{text}' is not an allowed rate: use 100kbit to 100Gbit, as 10Mbit, or 0")),
    }
}

/// Parses a percentage such as `5%` or `0.1%` into parts per million.
fn share_ppm(text: &str) -> Result<u32, String> {
    let wrong = || format!("'{text}' is not a percentage: use 0% to 100%, with up to four decimals, as 5% or 0.1%");
    let number = text.strip_suffix('%').ok_or_else(wrong)?;
    let (whole, part) = number.split_once('.').unwrap_or((number, "0"));
    let are_digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    if !are_digits(whole) || !are_digits(part) || part.len() > 4 {
        return Err(wrong());
    }
    let ppm = format!("{whole}{part:0<4}").parse().map_err(|_| wrong())?;
    if ppm <= 1_000_000 { Ok(ppm) } else { Err(wrong()) }
}

/// Parses a signed duration such as `+1h`, `-30s`, `1h` or `0` into milliseconds.
fn offset_ms(text: &str) -> Result<i64, String> {
    let wrong = || {
        format!(
            "'{text}' is not a clock offset: use a sign and a time of whole milliseconds up to 24h, as +1h or -30s, \
             or 0"
        )
    };
    let (sign, time) = match text.strip_prefix('-') {
        Some(time) => (-1, time),
        None => (1, text.strip_prefix('+').unwrap_or(text)),
    };
    let time = duration(time).map_err(|_| wrong())?;
    let ms = i64::try_from(time.as_millis()).map_err(|_| wrong())?;
    let is_whole = Duration::from_millis(ms.unsigned_abs()) == time;
    if is_whole && ms <= CLOCK_MAX_MS { Ok(sign * ms) } else { Err(wrong()) }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::super::{Cli, Verb};
    use super::*;

    fn parse(line: &str) -> Result<FaultsVerb, clap::Error> {
        match Cli::try_parse_from(line.split_whitespace())?.verb {
            Verb::Faults(args) => Ok(args.verb),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn sides_and_times_are_read() {
        let FaultsVerb::Cut(args) = parse("tidewater faults cut n1,n4 n2,n3 --one-way --for 20s").unwrap() else {
            panic!("cut")
        };
        let side = |names: [&str; 2]| Nodes(names.map(str::to_owned).to_vec());
        assert_eq!((args.left, args.right), (side(["n1", "n4"]), side(["n2", "n3"])));
        assert!(args.sides.one_way);
        assert_eq!(args.sides.lasting, Some(Duration::from_secs(20)));
        let FaultsVerb::Delay(args) = parse("tidewater faults delay n1 n2 20ms --jitter 5ms").unwrap() else {
            panic!("delay")
        };
        assert_eq!((args.delay, args.jitter), (Duration::from_millis(20), Some(Duration::from_millis(5))));
        let FaultsVerb::Clock(args) = parse("tidewater faults clock n1,n2 -30s --for 1m").unwrap() else {
            panic!("clock")
        };
        assert_eq!((args.offset_ms, args.lasting), (-30_000, Some(Duration::from_secs(60))));
        let FaultsVerb::Heal(args) = parse("tidewater faults heal").unwrap() else { panic!("heal") };
        assert_eq!(args.nodes, None);
    }

    #[test]
    fn shares_and_offsets_are_read() {
        for (text, ppm) in [("0%", 0), ("5%", 50_000), ("0.1%", 1_000), ("0.0001%", 1), ("100%", 1_000_000)] {
            assert_eq!(share_ppm(text), Ok(ppm), "{text}");
        }
        for text in ["5", "%", "-1%", "101%", "100.1%", "0.00001%", "1.%", ".5%", "many%", "99999999999%"] {
            assert!(share_ppm(text).unwrap_err().contains("use 0% to 100%"), "{text}");
        }
        for (text, ms) in [("+1h", 3_600_000), ("-30s", -30_000), ("250ms", 250), ("0", 0), ("-24h", -86_400_000)] {
            assert_eq!(offset_ms(text), Ok(ms), "{text}");
        }
        for text in ["", "+", "-", "1", "+25h", "-25h", "--1s", "+-1s", "1us", "999999999d"] {
            assert!(offset_ms(text).unwrap_err().contains("as +1h or -30s"), "{text}");
        }
    }

    #[test]
    fn invalid_arguments_name_the_accepted_values() {
        for (line, expected) in [
            ("tidewater faults", "cut"),
            ("tidewater faults cutt n1 n2", "cut"),
            ("tidewater faults cut n1", "<PEERS>"),
            ("tidewater faults cut n1, n2", "leaves a name empty"),
            ("tidewater faults cut n1 n2 n3", "n3"),
            ("tidewater faults cut n1 n2 --for 2", "500ms, 2s"),
            ("tidewater faults cut n1 n2 --for 0", "1ms to 24h"),
            ("tidewater faults cut n1 n2 --for 25h", "1ms to 24h"),
            ("tidewater faults delay n1 n2 11s", "0 to 10s"),
            ("tidewater faults loss n1 n2 5", "use 0% to 100%"),
            ("tidewater faults pause n1", "--for"),
            ("tidewater faults pause n1 --for 11m", "1ms to 10m"),
            ("tidewater faults clock n1 soon", "as +1h or -30s"),
            ("tidewater faults kill", "<NODES>"),
        ] {
            let error = parse(line).expect_err(line).to_string();
            assert!(error.contains(expected), "{line}: {error}");
        }
    }

    #[test]
    fn rates_and_disk_delays_are_validated() {
        for (text, bits) in [("0", 0), ("100kbit", 100_000), ("2.5Mbit", 2_500_000), ("100GBIT", 100_000_000_000)] {
            assert_eq!(bits_per_s(text), Ok(bits), "{text}");
        }
        for text in ["", "100", "Mbit", "10MB", "99kbit", "101Gbit", "-1Mbit", "nanMbit", "infGbit"] {
            assert!(bits_per_s(text).unwrap_err().contains("100kbit to 100Gbit"), "{text}");
        }
        for (line, expected) in [
            ("tidewater faults bandwidth n1 n2", "<RATE>"),
            ("tidewater faults slow-disk n1", "--read"),
            ("tidewater faults slow-disk n1 --write 2s", "0 to 1s"),
            ("tidewater faults slow-disk n1 --read 1ms --for 0", "1ms to 24h"),
        ] {
            let error = super::super::command().try_get_matches_from(line.split(' ')).expect_err(line).to_string();
            assert!(error.contains(expected), "{line}: {error}");
        }
    }
}
