//! Rate, errors, duration and achieved consistency, by command and consistency level.
//!
//! The counters of a command and level are allocated on first use and found by two array indices.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{LazyLock, Mutex, OnceLock};

use super::{Completed, lock};
use crate::data::consistency::{Consistency, Level};
use crate::data::op::WORDS;
use crate::data::terms::Terms;
use crate::wire::status::TOOK_US;

/// The most distinct command names in a process. Further names share one entry.
const NAMES_MAX: usize = 1_024;
/// The most replicas that a layout can have.
const OWNERS_MAX: u8 = crate::ring::layout::REPLICAS_MAX;
/// The error codes that only frontends produce. Any code that is neither here nor in [`WORDS`] counts as `ERR`, because
/// a script can invent codes.
const FRONTEND_ERRORS: [&str; 7] = ["BADSESSION", "BEHIND", "CROSSSLOT", "MOVED", "NOAUTH", "NOPERM", "WRONGPASS"];
const ERRORS: usize = WORDS.len() + FRONTEND_ERRORS.len();
/// The number of consistency levels: five named ones, plus the replica counts from 1 to [`OWNERS_MAX`].
const LEVELS: usize = 5 + OWNERS_MAX as usize;
/// Reads and writes have one series for each level and each [`Promise`]. One more is for commands without a level.
const SERIES: usize = 2 * (LEVELS + 3) + 1;

/// The protocol by which a command arrived.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Frontend {
    Resp,
    Http,
    Native,
}

impl Frontend {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Resp => "resp",
            Self::Http => "http",
            Self::Native => "native",
        }
    }
}

/// A command's name, with its position in every [`CommandTable`].
#[derive(Debug)]
pub(crate) struct CommandName {
    frontend: Frontend,
    name: String,
    index: usize,
}

type Names = BTreeMap<Frontend, BTreeMap<String, &'static CommandName>>;

impl CommandName {
    /// Returns the entry for `name`, and creates it on first use. The name must come from the program, never from a
    /// client, because it becomes a metric label.
    pub(crate) fn of(frontend: Frontend, name: &str) -> &'static Self {
        static NAMES: Mutex<Names> = Mutex::new(BTreeMap::new());
        static OTHER: LazyLock<CommandName> =
            LazyLock::new(|| CommandName { frontend: Frontend::Http, name: "other".into(), index: NAMES_MAX });
        let mut names = lock(&NAMES);
        if let Some(known) = names.get(&frontend).and_then(|names| names.get(name)) {
            return known;
        }
        let index: usize = names.values().map(BTreeMap::len).sum();
        if index == NAMES_MAX {
            return &OTHER;
        }
        let new: &'static Self = Box::leak(Box::new(Self { frontend, name: name.to_owned(), index }));
        names.entry(frontend).or_default().insert(name.to_owned(), new);
        new
    }

    pub(crate) fn frontend(&self) -> Frontend {
        self.frontend
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Returns the name of the command's span. Redis commands are in upper case, as in the spans of Redis clients.
    pub(super) fn span_name(&self) -> String {
        if self.frontend == Frontend::Resp { self.name.to_ascii_uppercase() } else { self.name.clone() }
    }
}

/// The guarantee that a command asked for. Of two, the later variant names a command that has both.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Promise {
    Session,
    MaxAge,
    Serial,
}

impl Promise {
    /// Returns the guarantee of a request with these terms. `has_policy` returns true if the key has a serial policy.
    pub(in crate::host) fn of(terms: Option<&Terms>, has_policy: impl FnOnce() -> bool) -> Option<Self> {
        if terms.and_then(Terms::is_serial).unwrap_or_else(has_policy) {
            return Some(Self::Serial);
        }
        let terms = terms?;
        terms.max_age_ms.map(|_| Self::MaxAge).or(terms.session.as_ref().map(|_| Self::Session))
    }
}

/// Whether a command read or wrote, and the consistency level that it asked for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Access {
    pub is_write: bool,
    level: Level,
    promise: Option<Promise>,
}

impl Access {
    #[inline]
    pub(crate) fn new(consistency: &Consistency, is_write: bool, promise: Option<Promise>) -> Self {
        Self { is_write, level: if is_write { consistency.write } else { consistency.read }, promise }
    }

    /// Returns the level under which metrics, the slow log and traces show the command.
    pub(crate) fn label(self) -> String {
        match self.promise {
            Some(Promise::Session) => "session".to_owned(),
            Some(Promise::MaxAge) => "max-age".to_owned(),
            Some(Promise::Serial) => "serial".to_owned(),
            None => self.level.to_string(),
        }
    }

    /// Returns the index of this access's counters, or `None` if its level is a replica count that no cluster can meet.
    #[inline]
    fn index(self) -> Option<usize> {
        if let Some(promise) = self.promise {
            return Some(1 + 2 * (LEVELS + promise as usize) + usize::from(self.is_write));
        }
        let level = match self.level {
            Level::Any => 0,
            Level::Quorum => 1,
            Level::All => 2,
            Level::LocalQuorum => 3,
            Level::EachQuorum => 4,
            Level::Count(count @ 1..=OWNERS_MAX) => 4 + usize::from(count),
            Level::Count(_) => return None,
        };
        Some(1 + 2 * level + usize::from(self.is_write))
    }
}

fn error_codes() -> impl Iterator<Item = &'static str> {
    WORDS.into_iter().chain(FRONTEND_ERRORS)
}

/// Returns the code under which an error is counted and logged.
pub(super) fn known_error(code: &str) -> &'static str {
    error_codes().find(|known| *known == code).unwrap_or(WORDS[0])
}

/// The counters of one command at one level.
#[derive(Default)]
struct Series {
    access: Option<Access>,
    /// Successes without a receipt.
    succeeded: AtomicU64,
    /// Successes with a receipt, as `[is degraded][in-sync owners that answered]`. Degraded means that too few did.
    achieved: [[AtomicU64; OWNERS_MAX as usize + 1]; 2],
    /// Failures, in the order of [`error_codes`].
    failed: [AtomicU64; ERRORS],
    took: [AtomicU64; TOOK_US.len() + 1],
    took_us: AtomicU64,
}

struct CommandSeries {
    command: &'static CommandName,
    series: [OnceLock<Box<Series>>; SERIES],
}

/// The counters of all commands of one node.
pub(super) struct CommandTable(Box<[OnceLock<Box<CommandSeries>>]>);

impl Default for CommandTable {
    fn default() -> Self {
        Self((0..=NAMES_MAX).map(|_| OnceLock::new()).collect())
    }
}

/// A latency histogram: a non-cumulative count for each bound in [`TOOK_US`], then one for all slower commands.
#[derive(Default, PartialEq, Eq, Debug)]
pub(crate) struct Histogram {
    pub counts: [u64; TOOK_US.len() + 1],
    pub sum_us: u64,
}

/// A snapshot of a [`CommandTable`]. The keys of each map are its metric labels.
#[derive(Default, Debug)]
pub(crate) struct CommandReport {
    /// By frontend, command, level and result.
    pub results: BTreeMap<[String; 4], u64>,
    /// By frontend, command and level.
    pub durations: BTreeMap<[String; 3], Histogram>,
    /// By access (`read` or `write`), level, in-sync owners that answered, and whether the receipt was degraded.
    pub achieved: BTreeMap<[String; 4], u64>,
}

impl CommandTable {
    #[inline]
    pub(super) fn count(&self, completed: &Completed<'_>, took_us: u64) {
        let command = completed.command;
        let of_command = self.0[command.index]
            .get_or_init(|| Box::new(CommandSeries { command, series: [const { OnceLock::new() }; SERIES] }));
        let index = completed.access.and_then(Access::index);
        let series = of_command.series[index.unwrap_or(0)]
            .get_or_init(|| Box::new(Series { access: index.and(completed.access), ..Series::default() }));
        let counter = match (completed.error, completed.receipt) {
            (Some(code), _) => &series.failed[error_codes().position(|known| known == code).unwrap_or(0)],
            (None, Some(receipt)) => {
                let owners = receipt.owners();
                &series.achieved[usize::from(owners < usize::from(receipt.needed))][owners.min(OWNERS_MAX.into())]
            }
            (None, None) => &series.succeeded,
        };
        counter.fetch_add(1, Ordering::Relaxed);
        // Refusals and commands that the frontend answers by itself take no time, and would make the node look fast.
        if completed.error.is_none_or(|code| code == "TIMEOUT") && (took_us > 0 || index.is_some()) {
            series.took[TOOK_US.partition_point(|bound_us| *bound_us < took_us)].fetch_add(1, Ordering::Relaxed);
            series.took_us.fetch_add(took_us, Ordering::Relaxed);
        }
    }

    pub(super) fn report(&self) -> CommandReport {
        let mut report = CommandReport::default();
        for of_command in self.0.iter().filter_map(OnceLock::get) {
            for series in of_command.series.iter().filter_map(OnceLock::get) {
                report.add(of_command.command, series);
            }
        }
        report
    }
}

impl CommandReport {
    fn add(&mut self, command: &CommandName, series: &Series) {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let (frontend, name) = (command.frontend.name(), command.name());
        let level = series.access.map_or("none".to_owned(), Access::label);
        let level = level.as_str();
        let mut succeeded = read(&series.succeeded);
        for (degraded, by_owners) in ["false", "true"].into_iter().zip(&series.achieved) {
            for (owners, count) in by_owners.iter().map(read).enumerate().filter(|(_, count)| *count > 0) {
                succeeded += count;
                let access = if series.access.is_some_and(|access| access.is_write) { "write" } else { "read" };
                let labels = [access, level, &owners.to_string(), degraded].map(str::to_owned);
                *self.achieved.entry(labels).or_default() += count;
            }
        }
        let results = error_codes().zip(series.failed.iter().map(read)).chain([("OK", succeeded)]);
        for (result, count) in results.filter(|(_, count)| *count > 0) {
            *self.results.entry([frontend, name, level, result].map(str::to_owned)).or_default() += count;
        }
        let counts = series.took.each_ref().map(read);
        if counts.iter().any(|count| *count > 0) {
            let histogram = self.durations.entry([frontend, name, level].map(str::to_owned)).or_default();
            histogram.counts.iter_mut().zip(counts).for_each(|(sum, count)| *sum += count);
            histogram.sum_us += read(&series.took_us);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::consistency::{Ack, Receipt};
    use crate::data::id::NodeId;
    use crate::host::telemetry::Phases;

    fn count(table: &CommandTable, level: Option<Level>, error: Option<&str>, receipt: Option<&Receipt>, took_us: u64) {
        let completed = Completed {
            command: CommandName::of(Frontend::Resp, "set"),
            access: level.map(|level| Access { is_write: true, level, promise: None }),
            error,
            receipt,
            began_us: 0,
            ended_us: took_us,
            phases: Phases::default(),
            span: None,
        };
        table.count(&completed, took_us);
    }

    fn rows(counts: &BTreeMap<[String; 4], u64>) -> Vec<String> {
        counts.iter().map(|(labels, count)| format!("{} {count}", labels.join(" "))).collect()
    }

    #[test]
    fn commands_are_counted_by_level_result_and_achieved_consistency() {
        let ack = |stand_in_for| Ack { node: NodeId(1), zone: 0, stand_in_for, fsynced: false };
        let clean = Receipt { acks: vec![ack(None), ack(None)], needed: 2, ..Receipt::default() };
        let degraded = Receipt { acks: vec![ack(None), ack(Some(NodeId(3)))], ..clean.clone() };
        let (table, quorum) = (CommandTable::default(), Some(Level::Quorum));
        count(&table, quorum, None, Some(&clean), 100);
        count(&table, quorum, None, Some(&degraded), 101);
        count(&table, quorum, Some("TIMEOUT"), Some(&degraded), 9_000_000);
        count(&table, quorum, Some("OVERLOADED"), None, 5);
        count(&table, Some(Level::Count(200)), Some("INVENTED"), None, 5);
        count(&table, None, None, None, 0);
        let report = table.report();
        let expected = [
            "resp set none ERR 1",
            "resp set none OK 1",
            "resp set quorum OK 2",
            "resp set quorum OVERLOADED 1",
            "resp set quorum TIMEOUT 1",
        ];
        assert_eq!(rows(&report.results), expected);
        assert_eq!(rows(&report.achieved), ["write quorum 1 true 1", "write quorum 2 false 1"]);
        let durations: Vec<_> = report.durations.values().collect();
        let [Histogram { counts: [1, 1, .., 1], sum_us: 9_000_201 }] = durations[..] else { panic!("{durations:?}") };
    }

    #[test]
    fn every_level_has_a_series_of_its_own() {
        let named = [Level::Any, Level::Quorum, Level::All, Level::LocalQuorum, Level::EachQuorum];
        let levels = named.into_iter().chain((1..=OWNERS_MAX).map(Level::Count));
        let promises = [Promise::Session, Promise::MaxAge, Promise::Serial].map(|it| (Level::Quorum, Some(it)));
        let kinds = levels.map(|level| (level, None)).chain(promises);
        let accesses =
            kinds.flat_map(|(level, promise)| [false, true].map(|is_write| Access { is_write, level, promise }));
        assert!(accesses.filter_map(Access::index).eq(1..SERIES));
    }
}
