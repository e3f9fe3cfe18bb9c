//! The scenario lines that [`Action`](super::schedule::Action) cannot express: the faults `bandwidth` and
//! `slow-disk`, and the *neighbours*, which are large jobs that run beside the measured load.

use std::time::Duration;

use tidewater::ring::layout::Member;

use super::lexer::Tokens;
use super::schedule::ScheduleError;

/// The default of `limits.value_size_max`.
const VALUE_BYTES_MAX: u64 = 8 << 20;
const COUNT_MAX: u64 = 100_000_000;
const DISK_DELAY_MAX: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Work {
    /// Limits each link between two of the `sides`, in both directions.
    Bandwidth {
        sides: Vec<Vec<String>>,
        bits_per_s: u64,
    },
    SlowDisk {
        nodes: Vec<String>,
        read: Duration,
        write: Duration,
    },
    /// Writes a value and reads it back, once per interval.
    LargeValues {
        bytes: u64,
        every: Duration,
    },
    /// Preloads keys that all expire when the step begins.
    Expire {
        keys: u64,
    },
    /// Preloads a set and deletes it. The step ends with the deletion.
    DeleteSet {
        members: u64,
    },
}

/// One such line with its times.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Step {
    pub at: Duration,
    pub lasts: Option<Duration>,
    pub work: Work,
    /// The line as written, without its times.
    pub text: String,
}

impl Step {
    pub fn ends(&self) -> Option<Duration> {
        self.lasts.map(|lasts| self.at + lasts)
    }

    pub fn is_neighbour(&self) -> bool {
        !matches!(self.work, Work::Bandwidth { .. } | Work::SlowDisk { .. })
    }

    pub fn nodes(&self) -> impl Iterator<Item = &String> {
        let lists = match &self.work {
            Work::Bandwidth { sides, .. } => &sides[..],
            Work::SlowDisk { nodes, .. } => std::slice::from_ref(nodes),
            _ => &[],
        };
        lists.iter().flatten()
    }

    /// Replaces each zone's name with its nodes. Fails if a name is unknown, or if a node is named twice.
    pub fn resolve(&mut self, members: &[Member]) -> Result<(), String> {
        let lists = match &mut self.work {
            Work::Bandwidth { sides, .. } => &mut sides[..],
            Work::SlowDisk { nodes, .. } => std::slice::from_mut(nodes),
            _ => &mut [],
        };
        let mut named: Vec<String> = Vec::new();
        for list in lists {
            for name in std::mem::take(list) {
                let is_node = members.iter().any(|member| member.name == name);
                let found = members.iter().filter(|member| name == *if is_node { &member.name } else { &member.zone });
                let before = list.len();
                list.extend(found.map(|member| member.name.clone()));
                if list.len() == before {
                    let known: Vec<&str> = members.iter().map(|member| member.name.as_str()).collect();
                    return Err(format!("'{}': there is no node {name}; there are {}", self.text, known.join(", ")));
                }
            }
            for node in list.iter() {
                if named.contains(node) {
                    return Err(format!("'{}' names {node} twice", self.text));
                }
                named.push(node.clone());
            }
        }
        Ok(())
    }
}

/// The steps of a scenario, ordered by start time, and its `preload` lines.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Steps {
    pub timed: Vec<Step>,
    /// The size of the values that are stored before the run and never read.
    pub preload_bytes: u64,
}

impl Steps {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the time of the last scheduled start or end of a step.
    pub fn ends(&self) -> Option<Duration> {
        self.timed.iter().map(|step| step.ends().unwrap_or(step.at)).max()
    }

    /// Returns the steps as scenario lines.
    pub fn lines(&self) -> impl Iterator<Item = String> {
        let preload = (self.preload_bytes > 0).then(|| format!("preload {}B", self.preload_bytes));
        preload.into_iter().chain(self.timed.iter().map(|step| super::schedule::line(step.at, &step.text, step.lasts)))
    }

    /// Checks that the steps can run in this kind of cluster. `is_ours` is true for a local cluster.
    pub fn check(&self, is_ours: bool, resizes: bool) -> Result<(), String> {
        let neighbour = self.timed.iter().find(|step| step.is_neighbour()).map(|step| step.text.as_str());
        if let Some(text) = neighbour.or((self.preload_bytes > 0).then_some("preload")).filter(|_| !is_ours) {
            return Err(format!(
                "'{text}' stores data that --remove-keys would leave behind, so it needs a cluster that the benchmark \
                 starts itself; remove --target"
            ));
        }
        match self.timed.iter().find(|step| resizes && !step.is_neighbour()) {
            Some(step) => Err(format!("'{}' needs a fixed layout: remove `add` and `remove`", step.text)),
            None => Ok(()),
        }
    }
}

/// Parses a step after its start time. Returns `None`, and consumes nothing, if the next word does not name one.
pub(super) fn parse(words: &mut Tokens, at: Duration) -> Result<Option<Step>, ScheduleError> {
    let begins = words.column();
    let Some(verb @ ("bandwidth" | "slow-disk" | "large-values" | "expire" | "delete-set")) = words.peek() else {
        return Ok(None);
    };
    words.next();
    let work = match verb {
        "bandwidth" => {
            let sides = words.sides()?;
            let rate = |word: &str| crate::options::bandwidth(word).ok();
            Work::Bandwidth { sides, bits_per_s: words.parsed(rate, "a rate from 100kbit to 100Gbit, as 50Mbit")? }
        }
        "slow-disk" => {
            let nodes = words.nodes()?;
            let (read, write) = (disk_delay(words, "read")?, disk_delay(words, "write")?);
            if read.is_zero() && write.is_zero() {
                return Err(words.wanted("`read TIME` or `write TIME`, as in `slow-disk n1 read 1ms write 5ms`"));
            }
            Work::SlowDisk { nodes, read, write }
        }
        "large-values" => {
            let fitting = |word: &str| size(word).filter(|bytes| *bytes <= VALUE_BYTES_MAX);
            let bytes = words.parsed(fitting, "a size up to 8MiB, as 512KiB")?;
            words.expect("every", "as in `large-values 7MiB every 1s`")?;
            let interval = |word: &str| crate::args::time(word).ok().filter(|time| *time >= Duration::from_millis(1));
            Work::LargeValues { bytes, every: words.parsed(interval, "an interval from 1ms to a week, as 1s")? }
        }
        "expire" => Work::Expire { keys: count(words, "keys", "as in `expire 100000 keys`")? },
        _ => Work::DeleteSet { members: count(words, "members", "as in `delete-set 1000000 members`")? },
    };
    let text = words.since(begins);
    if words.peek() == Some("for") && matches!(work, Work::DeleteSet { .. }) {
        return Err(words.here("a deletion has no duration; it lasts until the set is gone"));
    }
    Ok(Some(Step { at, lasts: words.duration_and_end()?, work, text }))
}

/// Parses a `preload` line into its size in bytes.
pub(super) fn parse_preload(mut words: Tokens) -> Result<u64, ScheduleError> {
    words.next();
    let bytes = words.parsed(size, "a size up to 1024GiB, as in `preload 360MiB`")?;
    words.expect_end("the end of the line").map(|()| bytes)
}

/// Parses `NAME TIME`, or returns zero if the next word is not `name`.
fn disk_delay(words: &mut Tokens, name: &str) -> Result<Duration, ScheduleError> {
    if words.peek() != Some(name) {
        return Ok(Duration::ZERO);
    }
    words.next();
    let allowed = Duration::from_micros(1)..=DISK_DELAY_MAX;
    words.parsed(|word| crate::args::time(word).ok().filter(|time| allowed.contains(time)), "a delay from 1us to 1s")
}

fn count(words: &mut Tokens, unit: &str, hint: &str) -> Result<u64, ScheduleError> {
    let number = |word: &str| word.parse::<u64>().ok().filter(|count| (1..=COUNT_MAX).contains(count));
    let count = words.parsed(number, &format!("a number from 1 to {COUNT_MAX}"))?;
    words.expect(unit, hint).map(|()| count)
}

/// Parses a size such as `7MiB`, from a byte to a tebibyte.
fn size(word: &str) -> Option<u64> {
    let in_unit = |(unit, shift): (&str, u32)| word.strip_suffix(unit)?.parse::<u64>().ok()?.checked_mul(1 << shift);
    let bytes = [("KiB", 10), ("MiB", 20), ("GiB", 30), ("B", 0)].into_iter().find_map(in_unit)?;
    (1..=1 << 40).contains(&bytes).then_some(bytes)
}

#[cfg(test)]
mod tests {
    use tidewater::data::id::NodeId;

    use super::*;
    use crate::faults::scenarios::find;
    use crate::faults::schedule::{parse, parse_with_steps};

    fn steps(text: &str) -> Steps {
        parse_with_steps(text).unwrap_or_else(|error| panic!("{text}: {error}")).1
    }

    #[test]
    fn the_scenario_neighbours_has_every_step_and_can_be_replayed() {
        let parsed = steps(&find("neighbours").unwrap());
        let nodes: Vec<String> = ["n1", "n2", "n3"].map(String::from).into();
        let sides = nodes.iter().map(|node| vec![node.clone()]).collect();
        let expected = [
            Work::SlowDisk { nodes, read: Duration::from_millis(1), write: Duration::ZERO },
            Work::Bandwidth { sides, bits_per_s: 1_000_000_000 },
            Work::LargeValues { bytes: 7 << 20, every: Duration::from_secs(2) },
            Work::DeleteSet { members: 1_000_000 },
            Work::Expire { keys: 100_000 },
        ];
        assert_eq!(parsed.timed.iter().map(|step| step.work.clone()).collect::<Vec<_>>(), expected);
        assert!(parsed.timed.iter().all(|step| step.is_neighbour() != step.at.is_zero()), "the baseline comes first");
        assert_eq!(parsed.preload_bytes, 360 << 20);
        assert_eq!(steps(&parsed.lines().collect::<Vec<_>>().join("\n")), parsed);
    }

    #[test]
    fn invalid_steps_name_the_accepted_values() {
        for (text, expected) in [
            ("at 1s bandwidth n1 | n2 10MB", "100kbit to 100Gbit"),
            ("at 1s bandwidth n1 1Gbit", "the other side"),
            ("at 1s slow-disk n1 1ms", "`read TIME` or `write TIME`"),
            ("at 1s slow-disk n1 read 1ms write 2s", "1us to 1s"),
            ("at 1s large-values 9MiB every 1s", "up to 8MiB"),
            ("at 1s large-values 1MiB every 0s", "from 1ms"),
            ("at 1s expire 0 keys", "a number from 1"),
            ("at 1s expire 5", "expire 100000 keys"),
            ("at 1s delete-set 5 members for 1s", "until the set is gone"),
            ("preload 99999999999GiB", "up to 1024GiB"),
        ] {
            let error = parse_with_steps(text).expect_err(text).message;
            assert!(error.contains(expected), "{text}: {error}");
        }
        for text in ["preload 1MiB", "at 1s slow-disk n1 write 1ms for 1s"] {
            assert!(parse(text).expect_err(text).message.contains("tidewater bench run"), "a step is never dropped");
        }
    }

    #[test]
    fn steps_are_checked_against_the_cluster() {
        let member = |(name, zone): (&str, &str)| {
            let (quic, resp, http) = Default::default();
            Member { id: NodeId::from_name(name), name: name.into(), zone: zone.into(), weight: 1, quic, resp, http }
        };
        let members = [("n1", "z1"), ("n2", "z2"), ("n3", "z2")].map(member);
        let resolved = |sides: &str| {
            let mut step = steps(&format!("at 0s bandwidth {sides} 1Mbit")).timed.remove(0);
            step.resolve(&members).map(|()| step.nodes().cloned().collect::<Vec<_>>().join(" "))
        };
        assert_eq!(resolved("z2 | n1").as_deref(), Ok("n2 n3 n1"));
        assert!(resolved("z2 | n3").unwrap_err().contains("n3 twice"));
        assert!(resolved("n1 | n9").unwrap_err().contains("no node n9"));
        let limit = steps("at 0s slow-disk n1 read 1ms");
        assert_eq!(limit.check(false, false), Ok(()));
        assert!(limit.check(true, true).unwrap_err().contains("fixed layout"));
        for text in ["preload 1MiB", "at 0s expire 9 keys"] {
            assert!(steps(text).check(false, false).unwrap_err().contains("remove --target"), "{text}");
        }
    }
}
