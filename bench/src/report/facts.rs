//! WHAT THE RESULTS AMOUNT TO: the single numbers that the page, the summary and the comparison say.

use super::matching::distinct;
use super::words;
use crate::results::{FaultSpan, Health, HealthFigures, Operation, Results, Setting, Slice, Staleness};

/// No more letters of a title in legends and tables.
const LABEL_LETTERS: usize = 48;
/// From this share of its threads' time on, the load itself may be what was measured.
const BUSY_SHARE: f64 = 0.8;
/// What is meant where a cluster is called level after a fault: under load something is always behind.
pub const LEVEL: &str = "Level: no more is behind than before the first fault.";

/// A number of each run.
pub struct Fact {
    pub name: String,
    /// Of each run, in their order; nothing where it was not measured.
    pub values: Vec<Option<f64>>,
    pub say: fn(f64) -> String,
}

impl Fact {
    /// How a run's value compares with the first run's.
    pub fn ratio(&self, run: usize) -> String {
        match (self.values.first().copied().flatten(), self.values.get(run).copied().flatten()) {
            (Some(first), Some(value)) => words::ratio(first, value),
            _ => words::NONE.to_owned(),
        }
    }

    pub fn said(&self, run: usize) -> String {
        self.values.get(run).copied().flatten().map_or_else(|| words::NONE.to_owned(), self.say)
    }
}

/// A short name for each run; no two are the same.
pub fn labels(results: &[Results]) -> Vec<String> {
    let mut labels: Vec<String> = Vec::with_capacity(results.len());
    for (at, run) in results.iter().enumerate() {
        let title = run.setting.title.trim();
        let title = if title.is_empty() { format!("run {}", at + 1) } else { words::cut(title, LABEL_LETTERS) };
        let again =
            results[..at].iter().filter(|before| before.setting.title.trim() == run.setting.title.trim()).count();
        labels.push(if again == 0 { title } else { format!("{title} ({})", again + 1) });
    }
    labels
}

/// What is to be said when the load used this share of its threads' time; nothing if they had time left.
pub fn load_warning(own_thread_share: f64) -> Option<String> {
    (own_thread_share >= BUSY_SHARE).then(|| {
        let share = words::percent(own_thread_share);
        format!(
            "The load's threads were busy for {share} of the time, so that the servers may do more: give it more --threads, or a machine of \
             its own."
        )
    })
}

/// "64 callers", what they share, and how much each asks at once.
pub fn callers(setting: &Setting) -> String {
    let mut told = words::plural(u64::from(setting.connections), "caller", "callers");
    if let Some(clients) = setting.clients {
        told += &format!(" over {}", words::plural(u64::from(clients), "client", "clients"));
    }
    if let Some(requests) = setting.pipeline {
        told += &format!(", {requests} requests at once each");
    }
    told
}

/// What was asked for per second.
pub fn offered(setting: &Setting) -> String {
    match (setting.offered_rate, setting.highest_rate) {
        (None, _) => "each sends when it has been answered".to_owned(),
        (Some(rate), None) => words::rate(rate),
        (Some(rate), Some(highest)) => {
            format!(
                "{}, {} of the highest rate, {}",
                words::rate(rate),
                words::percent(rate / highest),
                words::rate(highest)
            )
        }
    }
}

/// From when to when latency is counted in these runs.
pub fn latency_counted(results: &[Results]) -> &'static str {
    let by_the_clock = results.iter().filter(|run| run.setting.offered_rate.is_some()).count();
    if by_the_clock == results.len() {
        "Latency is counted from when a request was due by the clock to its answer, errors left out."
    } else if by_the_clock == 0 {
        "Latency is counted from when a request was sent to its answer, errors left out. Each caller asks nothing while it waits, so that a \
         stall is in few figures."
    } else {
        "Latency is counted to the answer, errors left out: from when a request was due where a rate was offered, and from when it was sent \
         where each caller sends when it has been answered."
    }
}

/// What was due while the cluster was so; nothing where no fault was, since that says what the operations say.
pub fn by_health(run: &Results, health: Health) -> Option<&HealthFigures> {
    run.by_health.iter().find(|one| one.health == health && !run.faults.is_empty())
}

/// How long the measured part was.
pub fn length_s(run: &Results) -> f64 {
    let seen = run.slices.last().map_or(0.0, |slice| slice.at_s + 1.0);
    if seen > 0.0 { seen } else { run.setting.measured_s }
}

/// When a fault began and ended, within the measured part; nothing if it was not on then.
pub fn span(fault: &FaultSpan, length_s: f64) -> Option<(f64, f64)> {
    let from = fault.from_s.max(0.0);
    let to = fault.to_s.unwrap_or(length_s).min(length_s);
    (from <= to && from < length_s).then_some((from, to))
}

/// How the cluster was in this second, at its worst.
pub fn health(run: &Results, slice: &Slice) -> Health {
    let (begins, ends) = (slice.at_s, slice.at_s + 1.0);
    if run.faults.iter().any(|fault| fault.from_s < ends && fault.to_s.is_none_or(|to| to > begins)) {
        return Health::Hurt;
    }
    // One that a fault broke off was never seen to end: the one after that fault goes on for it.
    let last = run.healings.iter().rfind(|healing| healing.healed_at_s < ends);
    let heals = last.is_some_and(|last| last.level_after_s.is_none_or(|after| last.healed_at_s + after > begins));
    if heals { Health::Healing } else { Health::Calm }
}

/// Did all runs have the same faults at the same times, to a second?
pub fn are_hurt_alike(results: &[Results]) -> bool {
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

/// Of the whole run, as errors are.
pub fn done(run: &Results) -> u64 {
    run.operations.iter().map(|operation| operation.latency.count).sum()
}

/// Those too that no second has: what had still not been sent when the last of them ended.
pub fn errors(run: &Results) -> u64 {
    run.operations.iter().map(operation_errors).sum()
}

/// Answers per second over these; nothing over none.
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

/// In the seconds in which the cluster was so.
pub fn rate_while(run: &Results, wanted: Health) -> Option<f64> {
    mean(run.slices.iter().filter(|slice| health(run, slice) == wanted))
}

pub fn least_rate(run: &Results) -> Option<u64> {
    run.slices.iter().map(|slice| slice.done).min()
}

pub fn silent_seconds(run: &Results) -> u64 {
    run.slices.iter().filter(|slice| slice.done == 0).count() as u64
}

/// Reads that could be judged while the cluster was so, and the stale ones among them.
pub fn stale(staleness: &Staleness, health: Health) -> (u64, u64) {
    let each = staleness.buckets.iter().map(|bucket| bucket.of(health));
    each.fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1))
}

pub fn operation_errors(operation: &Operation) -> u64 {
    operation.errors.iter().map(|(_, number)| number).sum()
}

/// What was said how often over all operations, the most frequent first.
pub fn error_kinds(run: &Results) -> Vec<(String, u64)> {
    let mut kinds: std::collections::BTreeMap<&str, u64> = std::collections::BTreeMap::new();
    for (said, number) in run.operations.iter().flat_map(|operation| &operation.errors) {
        *kinds.entry(said).or_default() += number;
    }
    let mut kinds: Vec<(String, u64)> = kinds.into_iter().map(|(said, number)| (said.to_owned(), number)).collect();
    kinds.sort_by(|a, b| b.1.cmp(&a.1).then_with(|| a.0.cmp(&b.0)));
    kinds
}

/// Operations and levels of all receipts, those of an operation one after the other.
pub fn receipt_pairs(results: &[Results]) -> Vec<(&str, &str)> {
    let receipts = || results.iter().flat_map(|run| &run.receipts);
    let operations = distinct(receipts().map(|one| one.operation.as_str()));
    let mut pairs = distinct(receipts().map(|one| (one.operation.as_str(), one.level.as_str())));
    pairs.sort_by_key(|(operation, _)| operations.iter().position(|known| known == operation));
    pairs
}

/// "read at quorum"; the level is left out where there is none.
pub fn pair_name(pair: (&str, &str)) -> String {
    if pair.1.is_empty() { pair.0.to_owned() } else { format!("{} at {}", pair.0, pair.1) }
}

fn percent(share: f64) -> String {
    words::percent(share)
}

fn whole(number: f64) -> String {
    words::count(number as u64)
}

fn bytes(number: f64) -> String {
    words::bytes(number as u64)
}

/// The numbers that a run is judged by, of all runs side by side. What no run has is left out.
pub fn all(results: &[Results]) -> Vec<Fact> {
    let mut facts = Vec::new();
    let mut add = |name: &str, say: fn(f64) -> String, of: &dyn Fn(&Results) -> Option<f64>| {
        let values: Vec<Option<f64>> = results.iter().map(|run| of(run).filter(|value| value.is_finite())).collect();
        if values.iter().any(Option::is_some) {
            facts.push(Fact { name: name.to_owned(), values, say });
        }
    };
    let asked = |done: u64, errors: u64| (done + errors > 0).then(|| errors as f64 / (done + errors) as f64);
    add("highest rate, in the warm-up", words::rate, &|run| run.setting.highest_rate);
    add("rate offered", words::rate, &|run| run.setting.offered_rate);
    add("throughput, mean", words::rate, &rate);
    if results.iter().any(|run| !run.faults.is_empty()) {
        for health in Health::ALL {
            add(&format!("throughput, {}", health.name()), words::rate, &|run| rate_while(run, health));
        }
    }
    add("throughput, slowest second", words::rate, &|run| least_rate(run).map(|rate| rate as f64));
    add("seconds without an answer", whole, &|run| (!run.slices.is_empty()).then(|| silent_seconds(run) as f64));
    add("errors, share of all requests", percent, &|run| asked(done(run), errors(run)));
    let stale_share = |(stale, judged): (u64, u64)| (judged > 0).then(|| stale as f64 / judged as f64);
    add("stale reads, of those judged", percent, &|run| {
        stale_share(run.slices.iter().fold((0, 0), |sum, slice| (sum.0 + slice.stale, sum.1 + slice.judged)))
    });
    add("level again after healing, longest", words::seconds, &|run| {
        let times: Option<Vec<f64>> = run.healings.iter().map(|healing| healing.level_after_s).collect();
        times.filter(|times| !times.is_empty()).map(|times| times.into_iter().fold(0.0, f64::max))
    });
    add("server CPU per operation", words::time, &|run| run.cost.server_cpu_us_per_operation);
    add("server memory", bytes, &|run| run.cost.server_memory_bytes.map(|bytes| bytes as f64));
    let was_metered = |run: &Results| run.cost.own_cpu_share > 0.0;
    add("load generator, share of all cores", percent, &|run| was_metered(run).then_some(run.cost.own_cpu_share));
    add("load generator, CPU per operation", words::time, &|run| {
        was_metered(run).then_some(run.cost.own_cpu_us_per_operation)
    });
    facts
}
