//! Derives the summary figures that the HTML report, the terminal summary and comparisons show.

use super::format::{self, percent};
use super::matching::distinct;
use crate::results::{FaultSpan, Health, HealthFigures, Operation, Results, Setting, Slice, Staleness};

/// Maximum length of a run's title in legends and tables.
const LABEL_LETTERS: usize = 48;
/// At this CPU utilization of its threads, the load generator may be the bottleneck.
const BUSY_SHARE: f64 = 0.8;
/// Footnote that defines convergence under load, where the backlog is never zero.
pub const CONVERGED_NOTE: &str = "Converged: the replication backlog is no larger than before the first fault.";

/// One summary figure, with a value for each run and a formatter.
pub struct Fact {
    pub name: String,
    /// The value for each run, or `None` where it was not measured.
    pub values: Vec<Option<f64>>,
    pub say: fn(f64) -> String,
}

impl Fact {
    /// Formats the ratio of a run's value to the first run's.
    pub fn ratio(&self, run: usize) -> String {
        match (self.values.first().copied().flatten(), self.values.get(run).copied().flatten()) {
            (Some(first), Some(value)) => format::ratio(first, value),
            _ => format::NONE.to_owned(),
        }
    }

    pub fn said(&self, run: usize) -> String {
        self.values.get(run).copied().flatten().map_or_else(|| format::NONE.to_owned(), self.say)
    }
}

/// Returns a short, unique label for each run.
pub fn labels(results: &[Results]) -> Vec<String> {
    let mut labels: Vec<String> = Vec::with_capacity(results.len());
    for (at, run) in results.iter().enumerate() {
        let title = run.setting.title.trim();
        let title = if title.is_empty() { format!("run {}", at + 1) } else { format::cut(title, LABEL_LETTERS) };
        let again =
            results[..at].iter().filter(|before| before.setting.title.trim() == run.setting.title.trim()).count();
        labels.push(if again == 0 { title } else { format!("{title} ({})", again + 1) });
    }
    labels
}

/// Returns a warning if the load generator's threads were busy enough to limit the result.
pub fn load_warning(own_thread_share: f64) -> Option<String> {
    (own_thread_share >= BUSY_SHARE).then(|| {
        let share = percent(own_thread_share);
        format!(
            "The load generator was busy for {share} of the time and may be the bottleneck: give it more --threads, or a machine of \
             its own."
        )
    })
}

/// Describes the workers, their clients and the pipeline depth.
pub fn callers(setting: &Setting) -> String {
    let mut text = format::plural(u64::from(setting.connections), "worker", "workers");
    if let Some(clients) = setting.clients {
        text += &format!(" over {}", format::plural(u64::from(clients), "client", "clients"));
    }
    if let Some(requests) = setting.pipeline {
        text += &format!(", pipeline depth {requests}");
    }
    text
}

/// Describes the offered rate.
pub fn offered(setting: &Setting) -> String {
    match (setting.offered_rate, setting.highest_rate) {
        (None, _) => "closed loop".to_owned(),
        (Some(rate), None) => format::rate(rate),
        (Some(rate), Some(highest)) => {
            format!("{}, {} of the peak rate of {}", format::rate(rate), percent(rate / highest), format::rate(highest))
        }
    }
}

/// Returns a note that explains how latency was measured in these runs.
pub fn latency_counted(results: &[Results]) -> &'static str {
    let by_the_clock = results.iter().filter(|run| run.setting.offered_rate.is_some()).count();
    if by_the_clock == results.len() {
        "Latency runs from a request's scheduled time to its reply and excludes errors."
    } else if by_the_clock == 0 {
        "Latency runs from sending a request to its reply and excludes errors. In a closed loop a waiting worker sends nothing, so a \
         stall affects few samples."
    } else {
        "Latency excludes errors. It runs from a request's scheduled time in open-loop runs, and from sending it \
         in closed-loop runs."
    }
}

/// Returns the figures for one cluster state. `None` for a run without faults, where they would repeat the
/// per-operation figures.
pub fn by_health(run: &Results, health: Health) -> Option<&HealthFigures> {
    run.by_health.iter().find(|one| one.health == health && !run.faults.is_empty())
}

/// Returns the length of the measured period.
pub fn length_s(run: &Results) -> f64 {
    let seen = run.slices.last().map_or(0.0, |slice| slice.at_s + 1.0);
    if seen > 0.0 { seen } else { run.setting.measured_s }
}

/// Returns a fault's start and end, clipped to the measured period, or `None` if it lies outside.
pub fn span(fault: &FaultSpan, length_s: f64) -> Option<(f64, f64)> {
    let from = fault.from_s.max(0.0);
    let to = fault.to_s.unwrap_or(length_s).min(length_s);
    (from <= to && from < length_s).then_some((from, to))
}

/// Returns the worst state of the cluster during this second.
pub fn health(run: &Results, slice: &Slice) -> Health {
    let (begins, ends) = (slice.at_s, slice.at_s + 1.0);
    if run.faults.iter().any(|fault| fault.from_s < ends && fault.to_s.is_none_or(|to| to > begins)) {
        return Health::Hurt;
    }
    // Use the latest recovery: one interrupted by another fault has no end, and the next one continues it.
    let last = run.healings.iter().rfind(|healing| healing.healed_at_s < ends);
    let heals = last.is_some_and(|last| last.level_after_s.is_none_or(|after| last.healed_at_s + after > begins));
    if heals { Health::Healing } else { Health::Calm }
}

/// Returns true if all runs had the same faults at the same times, to within a second.
pub fn have_same_faults(results: &[Results]) -> bool {
    let alike = |one: &FaultSpan, other: &FaultSpan| {
        let ends = match (one.to_s, other.to_s) {
            (Some(one), Some(other)) => (one - other).abs() <= 1.0,
            (one, other) => one == other,
        };
        one.text == other.text && (one.from_s - other.from_s).abs() <= 1.0 && ends
    };
    results.windows(2).all(|pair| {
        let (one, other) = (&pair[0].faults, &pair[1].faults);
        one.len() == other.len() && one.iter().zip(other).all(|(one, other)| alike(one, other))
    })
}

/// Total successful requests of the run.
pub fn done(run: &Results) -> u64 {
    run.operations.iter().map(|operation| operation.latency.count).sum()
}

/// Total failed requests, including those that failed after the end, which no slice counts.
pub fn errors(run: &Results) -> u64 {
    run.operations.iter().map(operation_errors).sum()
}

/// Mean replies per second over these slices, or `None` if there are none.
fn mean<'a>(slices: impl Iterator<Item = &'a Slice>) -> Option<f64> {
    let (mut done, mut seconds) = (0, 0_u64);
    for slice in slices {
        done += slice.done;
        seconds += 1;
    }
    (seconds > 0).then(|| done as f64 / seconds as f64)
}

pub fn rate(run: &Results) -> Option<f64> {
    mean(run.slices.iter())
}

/// Mean replies per second while the cluster was in this state.
pub fn rate_while(run: &Results, wanted: Health) -> Option<f64> {
    mean(run.slices.iter().filter(|slice| health(run, slice) == wanted))
}

pub fn least_rate(run: &Results) -> Option<u64> {
    run.slices.iter().map(|slice| slice.done).min()
}

pub fn silent_seconds(run: &Results) -> u64 {
    run.slices.iter().filter(|slice| slice.done == 0).count() as u64
}

/// Returns (checked reads, stale reads) for one cluster state.
pub fn stale(staleness: &Staleness, health: Health) -> (u64, u64) {
    let each = staleness.buckets.iter().map(|bucket| bucket.of(health));
    each.fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1))
}

pub fn operation_errors(operation: &Operation) -> u64 {
    operation.errors.iter().map(|(_, number)| number).sum()
}

/// Returns error counts by cause over all operations, most frequent first.
pub fn error_kinds(run: &Results) -> Vec<(String, u64)> {
    let mut kinds: std::collections::BTreeMap<&str, u64> = std::collections::BTreeMap::new();
    for (said, number) in run.operations.iter().flat_map(|operation| &operation.errors) {
        *kinds.entry(said).or_default() += number;
    }
    let mut kinds: Vec<(String, u64)> = kinds.into_iter().map(|(said, number)| (said.to_owned(), number)).collect();
    kinds.sort_by(|a, b| b.1.cmp(&a.1).then_with(|| a.0.cmp(&b.0)));
    kinds
}

/// Returns the distinct (operation, level) pairs that have receipts, grouped by operation.
pub fn receipt_pairs(results: &[Results]) -> Vec<(&str, &str)> {
    let receipts = || results.iter().flat_map(|run| &run.receipts);
    let operations = distinct(receipts().map(|one| one.operation.as_str()));
    let mut pairs = distinct(receipts().map(|one| (one.operation.as_str(), one.level.as_str())));
    pairs.sort_by_key(|(operation, _)| operations.iter().position(|known| known == operation));
    pairs
}

/// Formats "read at quorum", or just "read" if the level is empty.
pub fn pair_name(pair: (&str, &str)) -> String {
    if pair.1.is_empty() { pair.0.to_owned() } else { format!("{} at {}", pair.0, pair.1) }
}

fn whole(number: f64) -> String {
    format::count(number as u64)
}

fn bytes(number: f64) -> String {
    format::bytes(number as u64)
}

/// Returns the summary figures of all runs, omitting figures that no run has.
pub fn all(results: &[Results]) -> Vec<Fact> {
    let mut facts = Vec::new();
    let mut add = |name: &str, say: fn(f64) -> String, of: &dyn Fn(&Results) -> Option<f64>| {
        let values: Vec<Option<f64>> = results.iter().map(|run| of(run).filter(|value| value.is_finite())).collect();
        if values.iter().any(Option::is_some) {
            facts.push(Fact { name: name.to_owned(), values, say });
        }
    };
    let asked = |done: u64, errors: u64| (done + errors > 0).then(|| errors as f64 / (done + errors) as f64);
    add("peak rate, in the warm-up", format::rate, &|run| run.setting.highest_rate);
    add("rate offered", format::rate, &|run| run.setting.offered_rate);
    add("throughput, mean", format::rate, &rate);
    if results.iter().any(|run| !run.faults.is_empty()) {
        for health in Health::ALL {
            add(&format!("throughput, {}", health.name()), format::rate, &|run| rate_while(run, health));
        }
    }
    add("throughput, slowest second", format::rate, &|run| least_rate(run).map(|rate| rate as f64));
    add("seconds without an answer", whole, &|run| (!run.slices.is_empty()).then(|| silent_seconds(run) as f64));
    add("errors, share of all requests", percent, &|run| asked(done(run), errors(run)));
    let stale_share = |(stale, judged): (u64, u64)| (judged > 0).then(|| stale as f64 / judged as f64);
    add("stale reads, of those checked", percent, &|run| {
        stale_share(run.slices.iter().fold((0, 0), |sum, slice| (sum.0 + slice.stale, sum.1 + slice.judged)))
    });
    add("time to converge, longest", format::seconds, &|run| {
        let times: Option<Vec<f64>> = run.healings.iter().map(|healing| healing.level_after_s).collect();
        times.filter(|times| !times.is_empty()).map(|times| times.into_iter().fold(0.0, f64::max))
    });
    add("server CPU per operation", format::time, &|run| run.cost.server_cpu_us_per_operation);
    add("server memory", bytes, &|run| run.cost.server_memory_bytes.map(|bytes| bytes as f64));
    let was_metered = |run: &Results| run.cost.own_cpu_share > 0.0;
    add("load generator, share of all cores", percent, &|run| was_metered(run).then_some(run.cost.own_cpu_share));
    add("load generator, CPU per operation", format::time, &|run| {
        was_metered(run).then_some(run.cost.own_cpu_us_per_operation)
    });
    facts
}
