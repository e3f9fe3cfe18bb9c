//! The scenario parser. Each line holds one fault or a list of options:
//!
#![doc = concat!("```text\n", include_str!("language.txt"), "```")]

use std::fmt;
use std::time::Duration;

use super::lexer::Tokens;
use super::steps::{self, Steps};

/// Maximum number of faults in a scenario.
const FAULTS_MAX: usize = 1_000;
const REORDER_BY: Duration = Duration::from_millis(20);
const ACTIONS: &str = "partition, cut, delay, loss, duplicate, reorder, bandwidth, slow-disk, pause, kill, wipe, restart, \
    clock, add, remove, large-values, expire or delete-set";

/// The action that a fault performs.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Applies `effect` to traffic between any two of the `sides`, in both directions.
    Network {
        sides: Vec<Vec<String>>,
        effect: Effect,
    },
    /// Drops the packets that `from` sends to `to`.
    OneWay {
        from: Vec<String>,
        to: Vec<String>,
    },
    Pause {
        nodes: Vec<String>,
    },
    Kill {
        nodes: Vec<String>,
    },
    Wipe {
        nodes: Vec<String>,
    },
    Restart {
        nodes: Vec<String>,
    },
    Clock {
        nodes: Vec<String>,
        offset_ms: i64,
    },
    /// Starts new nodes and makes them members, in one layout change.
    Add {
        nodes: Vec<String>,
    },
    /// Takes members out in one layout change, and then stops them.
    Remove {
        nodes: Vec<String>,
    },
}

impl Action {
    /// Returns true if the affected nodes cannot receive commands while the fault is active.
    pub fn silences(&self) -> bool {
        matches!(self, Self::Pause { .. } | Self::Kill { .. } | Self::Wipe { .. })
    }

    /// Returns the lists of nodes that the action names.
    pub(crate) fn node_lists(&mut self) -> Vec<&mut Vec<String>> {
        match self {
            Self::Network { sides, .. } => sides.iter_mut().collect(),
            Self::OneWay { from, to } => vec![from, to],
            Self::Pause { nodes }
            | Self::Kill { nodes }
            | Self::Wipe { nodes }
            | Self::Restart { nodes }
            | Self::Add { nodes }
            | Self::Remove { nodes }
            | Self::Clock { nodes, .. } => vec![nodes],
        }
    }

    /// Returns true if the action is a layout change.
    pub fn resizes(&self) -> bool {
        matches!(self, Self::Add { .. } | Self::Remove { .. })
    }

    /// Returns true if the fault ends when its nodes come back or its layout change is complete, instead of at a set time.
    /// `is_ours` is true for a local cluster, whose nodes the benchmark restarts itself.
    pub fn has_no_length(&self, is_ours: bool) -> bool {
        match self {
            Self::Restart { .. } | Self::Add { .. } | Self::Remove { .. } => true,
            Self::Kill { .. } | Self::Wipe { .. } => !is_ours,
            _ => false,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Effect {
    Cut,
    Delay { delay: Duration, jitter: Duration },
    Loss { ppm: u32 },
    Duplicate { ppm: u32 },
}

/// One fault line of a scenario.
#[derive(Clone, Debug, PartialEq)]
pub struct Fault {
    pub at: Duration,
    pub lasts: Option<Duration>,
    pub action: Action,
    /// The line as written, without its times.
    pub text: String,
}

impl Fault {
    /// Returns the fault as a scenario line.
    pub(crate) fn line(&self) -> String {
        line(self.at, &self.text, self.lasts)
    }

    pub fn ends(&self) -> Option<Duration> {
        self.lasts.map(|lasts| self.at + lasts)
    }

    /// Returns true if the fault acts on the process of `node`, which must then be running. Network faults do not.
    pub fn stops(&self, node: &str) -> bool {
        self.is_of_processes() && self.nodes().any(|known| known == node)
    }

    /// Returns true if this fault must not begin until `earlier`, which has no set duration, has ended.
    pub fn waits_for(&self, earlier: &Fault) -> bool {
        let is_resized = |node: &String| earlier.action.resizes() && self.nodes().any(|own| own == node);
        self.action.resizes() && earlier.action.resizes()
            || earlier.nodes().any(|node| self.stops(node) || is_resized(node))
    }

    fn is_of_processes(&self) -> bool {
        !matches!(self.action, Action::Network { .. } | Action::OneWay { .. })
    }

    pub fn nodes(&self) -> impl Iterator<Item = &String> {
        let (first, second): (&[Vec<String>], &[&Vec<String>]) = match &self.action {
            Action::Network { sides, .. } => (sides, &[]),
            Action::OneWay { from, to } => (&[], &[from, to]),
            Action::Pause { nodes }
            | Action::Kill { nodes }
            | Action::Wipe { nodes }
            | Action::Restart { nodes }
            | Action::Add { nodes }
            | Action::Remove { nodes }
            | Action::Clock { nodes, .. } => (&[], &[nodes]),
        };
        first.iter().flatten().chain(second.iter().flat_map(|nodes| nodes.iter())).collect::<Vec<_>>().into_iter()
    }
}

/// Formats a scenario line.
pub(super) fn line(at: Duration, text: &str, lasts: Option<Duration>) -> String {
    let time = |time| humantime::format_duration(time).to_string().replace(' ', "");
    let lasts = lasts.map(|lasts| format!(" for {}", time(lasts))).unwrap_or_default();
    format!("at {} {text}{lasts}", time(at))
}

/// A parsed scenario.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Schedule {
    /// Faults, ordered by start time.
    pub faults: Vec<Fault>,
    /// Command-line options from the `with` lines.
    pub options: Vec<String>,
}

impl Schedule {
    /// Returns the time of the last scheduled start or end of a fault.
    pub fn ends(&self) -> Duration {
        self.faults.iter().map(|fault| fault.ends().unwrap_or(fault.at)).max().unwrap_or_default()
    }

    /// Removes the duration of every kill and wipe, for a remote cluster whose supervisor decides when a node restarts.
    /// Returns the text of the changed faults.
    pub fn leave_to_others(&mut self) -> Vec<String> {
        let kills = |fault: &&mut Fault| matches!(fault.action, Action::Kill { .. } | Action::Wipe { .. });
        let mut left = Vec::new();
        for fault in self.faults.iter_mut().filter(kills).filter(|fault| fault.lasts.is_some()) {
            fault.lasts = None;
            left.push(fault.text.clone());
        }
        left
    }

    /// Returns true if the scenario changes the layout.
    pub fn resizes(&self) -> bool {
        self.faults.iter().any(|fault| fault.action.resizes())
    }

    /// Returns the names of the nodes that the scenario adds.
    pub fn added(&self) -> impl Iterator<Item = &String> {
        self.faults.iter().filter(|fault| matches!(fault.action, Action::Add { .. })).flat_map(Fault::nodes)
    }

    /// Checks that a cluster of `members` nodes always keeps at least `replicas` of them. The checker's guarantees depend
    /// on a fixed replica count.
    pub fn check_replicas(&self, mut members: usize, replicas: u8) -> Result<(), String> {
        for fault in &self.faults {
            match &fault.action {
                Action::Add { nodes } => members += nodes.len(),
                Action::Remove { nodes } => members = members.saturating_sub(nodes.len()),
                _ => {}
            }
            if members < usize::from(replicas) {
                return Err(format!(
                    "'{}' leaves fewer nodes than the {replicas} replicas; lower --replicas",
                    fault.text
                ));
            }
        }
        Ok(())
    }

    /// Checks that every node is a member when a fault names it, and that no node has two process faults at once. `known`
    /// lists the members at the start. See [`Action::has_no_length`] for `is_ours`.
    pub fn check(&self, known: &[String], is_ours: bool) -> Result<(), String> {
        for (at, fault) in self.faults.iter().enumerate().filter(|(_, fault)| fault.is_of_processes()) {
            for later in &self.faults[at + 1..] {
                let is_over = fault.ends().is_some_and(|end| end <= later.at);
                let is_short = fault.action.has_no_length(is_ours);
                if let Some(node) = fault.nodes().find(|node| !is_over && !is_short && later.stops(node)) {
                    return Err(format!(
                        "'{}' begins while '{}' is active: {node} cannot have both",
                        later.text, fault.text
                    ));
                }
            }
        }
        let (mut known, mut created) = (known.to_vec(), known.len());
        for fault in &self.faults {
            if fault.action.resizes() && !is_ours {
                return Err(format!("'{}': the benchmark can resize only a cluster that it starts itself", fault.text));
            }
            if let Action::Add { nodes } = &fault.action {
                for node in nodes {
                    created += 1;
                    if *node != format!("n{created}") {
                        return Err(format!("'{}': the next new node is called n{created}, not {node}", fault.text));
                    }
                    known.push(node.clone());
                }
            }
            if let Some(node) = fault.nodes().find(|node| !known.contains(node)) {
                return Err(format!("'{}': there is no node {node}; there are {}", fault.text, known.join(", ")));
            }
            if let Action::Remove { nodes } = &fault.action {
                known.retain(|node| !nodes.contains(node));
            }
        }
        Ok(())
    }
}

/// A syntax error in a scenario, with its position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScheduleError {
    pub line: usize,
    /// Column in characters, starting at 1.
    pub column: usize,
    pub message: String,
}

impl fmt::Display for ScheduleError {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        write!(out, "line {}, column {}: {}", self.line, self.column, self.message)
    }
}

impl std::error::Error for ScheduleError {}

/// Parses a scenario. A [`Schedule`] cannot hold `bandwidth`, `slow-disk`, `preload` or a neighbour, so those lines are
/// errors here; [`run`](crate::run::run) accepts them.
pub fn parse(text: &str) -> Result<Schedule, ScheduleError> {
    parse_lines(text, false).map(|(schedule, _)| schedule)
}

/// Parses a scenario with all kinds of lines.
pub(crate) fn parse_with_steps(text: &str) -> Result<(Schedule, Steps), ScheduleError> {
    parse_lines(text, true)
}

fn parse_lines(text: &str, allows_steps: bool) -> Result<(Schedule, Steps), ScheduleError> {
    let (mut schedule, mut steps) = (Schedule::default(), Steps::default());
    for (at, line) in text.lines().enumerate() {
        let mut words = Tokens::of(line, at + 1);
        match words.peek() {
            None => {}
            Some("with") => {
                let rest = line.trim_start().trim_start_matches("with");
                let options = shlex::split(rest).ok_or_else(|| words.here("a quotation mark is not closed"))?;
                schedule.options.extend(options);
            }
            Some("preload") => steps.preload_bytes = steps.preload_bytes.saturating_add(steps::parse_preload(words)?),
            Some("at") => {
                words.next();
                let begins = words.time("a time, as in `at 10s`")?;
                match steps::parse(&mut words, begins)? {
                    Some(step) => steps.timed.push(step),
                    None => schedule.faults.push(fault(words, begins)?),
                }
            }
            Some(other) => {
                return Err(words.here(format!(
                    "'{other}' does not begin a line: use `at TIME ...`, `with OPTIONS` or `preload SIZE`"
                )));
            }
        }
        if !allows_steps && !steps.is_empty() {
            let message = "only `tidewater bench run` and `levels` support this line".to_owned();
            return Err(ScheduleError { line: at + 1, column: 1, message });
        }
        if schedule.faults.len() + steps.timed.len() > FAULTS_MAX {
            return Err(ScheduleError {
                line: at + 1,
                column: 1,
                message: format!("a scenario may have at most {FAULTS_MAX} faults"),
            });
        }
    }
    schedule.faults.sort_by_key(|fault| fault.at);
    steps.timed.sort_by_key(|step| step.at);
    Ok((schedule, steps))
}

fn fault(mut words: Tokens, at: Duration) -> Result<Fault, ScheduleError> {
    let begins = words.column();
    let action = match words.peek() {
        Some("partition") => {
            words.next();
            Action::Network { sides: words.sides()?, effect: Effect::Cut }
        }
        Some("cut") => {
            words.next();
            let from = words.nodes()?;
            words.expect("->", "as in `cut n1 -> n2`; both ways is `partition n1 | n2`")?;
            Action::OneWay { from, to: words.nodes()? }
        }
        Some("delay") => {
            words.next();
            let sides = words.sides()?;
            let delay = words.short("a delay, as in `delay n1 | n2 20ms`")?;
            let jitter = match words.peek() {
                Some("jitter") => {
                    words.next();
                    words.short("a duration, as in `jitter 5ms`")?
                }
                _ => Duration::ZERO,
            };
            Action::Network { sides, effect: Effect::Delay { delay, jitter } }
        }
        Some("loss") => {
            words.next();
            Action::Network { sides: words.sides()?, effect: Effect::Loss { ppm: words.share()? } }
        }
        Some("duplicate") => {
            words.next();
            Action::Network { sides: words.sides()?, effect: Effect::Duplicate { ppm: words.share()? } }
        }
        Some("reorder") => {
            words.next();
            let effect = Effect::Delay { delay: Duration::ZERO, jitter: REORDER_BY };
            Action::Network { sides: words.sides()?, effect }
        }
        Some(verb @ ("pause" | "kill" | "wipe" | "restart" | "add" | "remove")) => {
            words.next();
            let nodes = words.nodes()?;
            match verb {
                "pause" => Action::Pause { nodes },
                "kill" => Action::Kill { nodes },
                "wipe" => Action::Wipe { nodes },
                "add" => Action::Add { nodes },
                "remove" => Action::Remove { nodes },
                _ => Action::Restart { nodes },
            }
        }
        Some("clock") => {
            words.next();
            Action::Clock { nodes: words.nodes()?, offset_ms: words.offset()? }
        }
        Some(other) => return Err(words.here(format!("'{other}' is not a fault: use {ACTIONS}"))),
        None => return Err(words.here(format!("a fault is missing: {ACTIONS}"))),
    };
    let text = words.since(begins);
    let lasts = match words.peek() {
        Some("for") if matches!(action, Action::Restart { .. }) => {
            return Err(words.here("a restart has no duration; use `kill n1 for 20s` to keep a node down"));
        }
        Some("for") if action.resizes() => {
            return Err(words.here("a layout change has no duration; it lasts until the cluster is stable"));
        }
        _ => words.duration_and_end()?,
    };
    Ok(Fault { at, lasts, action, text })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn one(line: &str) -> Fault {
        let mut schedule = parse(line).unwrap_or_else(|error| panic!("{line}: {error}"));
        assert_eq!(schedule.faults.len(), 1, "{line}");
        schedule.faults.remove(0)
    }

    fn names(names: &[&str]) -> Vec<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    #[test]
    fn every_fault_is_understood() {
        let sides = || vec![names(&["n1"]), names(&["n2", "n3"])];
        let delay = |delay, jitter| Effect::Delay {
            delay: Duration::from_millis(delay),
            jitter: Duration::from_millis(jitter),
        };
        let network = |effect| Action::Network { sides: sides(), effect };
        for (text, action) in [
            ("partition n1 | n2,n3", network(Effect::Cut)),
            ("partition n1|n2, n3", network(Effect::Cut)),
            ("cut n1 -> n2", Action::OneWay { from: names(&["n1"]), to: names(&["n2"]) }),
            ("delay n1 | n2,n3 20ms", network(delay(20, 0))),
            ("delay n1 | n2,n3 20ms jitter 5ms", network(delay(20, 5))),
            ("reorder n1 | n2,n3", network(delay(0, 20))),
            ("loss n1 | n2,n3 0.5%", network(Effect::Loss { ppm: 5_000 })),
            ("duplicate n1 | n2,n3 5%", network(Effect::Duplicate { ppm: 50_000 })),
            ("pause n1", Action::Pause { nodes: names(&["n1"]) }),
            ("kill n1,n2", Action::Kill { nodes: names(&["n1", "n2"]) }),
            ("wipe n1", Action::Wipe { nodes: names(&["n1"]) }),
            ("clock n1 +1h", Action::Clock { nodes: names(&["n1"]), offset_ms: 3_600_000 }),
            ("clock n1 -500ms", Action::Clock { nodes: names(&["n1"]), offset_ms: -500 }),
        ] {
            let fault = one(&format!("  at 10s {text} for 1m  # why"));
            assert_eq!(fault.action, action, "{text}");
            assert_eq!((fault.at.as_secs(), fault.ends().map(|end| end.as_secs())), (10, Some(70)), "{text}");
        }
        let odd = one("at 61500ms kill n1 for 1500us");
        assert_eq!(one(&odd.line()), odd);
        let restart = one("at 500ms restart n1");
        assert_eq!((restart.at.as_millis(), restart.lasts), (500, None));
        assert_eq!(one("at 1s partition n1|n2, n3 for 2s").text, "partition n1 | n2, n3");
    }

    #[test]
    fn a_scenario_is_lines_in_any_order() {
        let text =
            "# two faults\nwith --workload counter --keys 10\n\nat 20s kill n2 for 5s\nat 10s pause n1 for 30s\n";
        let schedule = parse(text).expect("a scenario");
        assert_eq!(schedule.options, ["--workload", "counter", "--keys", "10"]);
        assert_eq!(
            schedule.faults.iter().map(|fault| fault.text.as_str()).collect::<Vec<_>>(),
            ["pause n1", "kill n2"]
        );
        assert_eq!(schedule.ends().as_secs(), 40);
        assert!(schedule.check(&names(&["n1", "n2"]), true).is_ok());
        assert_eq!(
            schedule.check(&names(&["n1", "n3"]), true).expect_err("n2"),
            "'kill n2': there is no node n2; there are n1, n3"
        );
        assert_eq!(parse("").expect("nothing"), Schedule::default());
        let both = parse("at 1s kill n1 for 5s\nat 2s partition n1 | n2\nat 5s pause n1 for 1s").expect("lines");
        let error = both.check(&names(&["n1", "n2"]), true).expect_err("both at once");
        assert_eq!(error, "'pause n1' begins while 'kill n1' is active: n1 cannot have both");
        let turns = parse("at 1s kill n1 for 5s\nat 6s pause n1 for 1s\nat 2s pause n2 for 9s").expect("lines");
        assert_eq!(turns.check(&names(&["n1", "n2"]), true), Ok(()));
        let again = parse("at 1s kill n1\nat 9s wipe n1").expect("lines");
        assert!(again.check(&names(&["n1"]), true).is_err(), "the node is down until the end");
        assert_eq!(again.check(&names(&["n1"]), false), Ok(()), "a supervisor restarts the node");
    }

    #[test]
    fn layout_changes_decide_which_nodes_exist() {
        let check = |text: &str, is_ours| {
            let schedule = parse(text).expect(text);
            schedule.check(&names(&["n1", "n2", "n3"]), is_ours).and_then(|()| schedule.check_replicas(3, 3))
        };
        assert_eq!(check("at 1s add n4,n5\nat 2s remove n1,n4\nat 3s add n6\nat 4s kill n6 for 1s", true), Ok(()));
        for (text, is_ours, expected) in [
            ("at 1s add n5", true, "is called n4, not n5"),
            ("at 1s kill n4 for 1s\nat 9s add n4", true, "there is no node n4"),
            ("at 1s add n4\nat 2s remove n1\nat 3s pause n1 for 1s", true, "there are n2, n3, n4"),
            ("at 1s remove n1", true, "fewer nodes than the 3 replicas"),
            ("at 1s add n4", false, "only a cluster that it starts itself"),
        ] {
            let error = check(text, is_ours).expect_err(text);
            assert!(error.contains(expected), "{text}: {error}");
        }
        let waits = |line| one(line).waits_for(&one("at 0s add n4"));
        let later = ["at 1s remove n1", "at 1s cut n1 -> n4", "at 1s kill n1", "at 1s cut n1 -> n2"];
        assert_eq!(later.map(waits), [true, true, false, false]);
    }

    #[test]
    fn remote_kills_lose_their_duration() {
        let text = "at 1s kill n1 for 20s\nat 30s wipe n2\nat 60s pause n3 for 5s";
        let mut schedule = parse(text).expect("a scenario");
        assert_eq!(schedule.leave_to_others(), ["kill n1"]);
        let expected: Vec<bool> = schedule.faults.iter().map(|fault| fault.lasts.is_some()).collect();
        assert_eq!(expected, [false, false, true]);
        assert!(schedule.leave_to_others().is_empty());
    }

    #[test]
    fn syntax_errors_report_their_position() {
        for (text, place, expected) in [
            ("\nkill n1", (2, 1), "'kill' does not begin a line"),
            ("at", (1, 3), "a time, as in `at 10s`"),
            ("at ten kill n1", (1, 4), "'ten' is not a time"),
            ("at 10s", (1, 7), "a fault is missing"),
            ("at 10s explode n1", (1, 8), "'explode' is not a fault: use partition, cut"),
            ("at 10s kill", (1, 12), "a node's name"),
            ("at 10s kill n1 n2", (1, 16), "'n2' is not `for TIME`"),
            ("at 10s kill n1 for", (1, 19), "a duration"),
            ("at 10s kill n1 for 5s now", (1, 23), "the end of the line"),
            ("at 10s kill n1,n1", (1, 13), "n1 is named twice"),
            ("at 10s partition n1", (1, 20), "the other side"),
            ("at 10s partition n1 | n2,n1", (1, 23), "n1 is on two sides"),
            ("at 10s cut n1 | n2", (1, 15), "'|' is not '->'"),
            ("at 10s loss n1 | n2 5", (1, 21), "as 5%"),
            ("at 10s loss n1 | n2 0%", (1, 21), "above 0 %"),
            ("at 10s loss n1 | n2 120%", (1, 21), "up to 100 %"),
            ("at 10s delay n1 | n2", (1, 21), "a delay"),
            ("at 10s delay n1 | n2 1m", (1, 22), "10 s at most"),
            ("at 10s delay n1 | n2 0ms", (1, 22), "greater than zero"),
            ("at 10s clock n1 1h", (1, 17), "as +1h"),
            ("at 10s clock n1 +2days", (1, 17), "up to a day"),
            ("at 10s restart n1 for 5s", (1, 19), "kill n1 for 20s"),
            ("at 10s add n4 for 5s", (1, 15), "until the cluster is stable"),
            ("at 10weeks kill n1", (1, 4), "longer than a week"),
            ("with --title 'a", (1, 1), "not closed"),
        ] {
            let error = parse(text).expect_err(text);
            assert_eq!((error.line, error.column), place, "{text}: {error}");
            assert!(error.message.contains(expected), "{text}: {error}");
        }
    }
}
