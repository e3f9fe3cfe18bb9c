//! Per-thread statistics. The current second is drained once a second; the totals are kept until the end of the run.

use std::collections::BTreeMap;

use hdrhistogram::Histogram;

use super::events::EventCounts;
use super::history::Company;
use super::side_counts::SideCounts;
use super::workload::{Kind, Label};
use crate::check::tally::Tally;
use crate::results::{Health, HealthFigures, Latency, Limits, NeighbourFigures, Operation, Receipts, Requests, Slice};
use crate::target::ReceiptSummary;

/// Longer latencies are recorded as this value.
const LONGEST_US: u64 = 120_000_000;
/// Receipts are counted for 0 to `PARTS - 1` owners and fallback nodes; larger numbers go into the last slot.
const PARTS: usize = 8;
/// CDF points per halving of the distance to 100 %.
const POINTS: u32 = 8;

/// Creates a latency histogram with three significant digits.
pub fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, LONGEST_US, 3).expect("these bounds are allowed")
}

/// Statistics for one second.
pub struct Second {
    pub histogram: Histogram<u64>,
    pub done: u64,
    pub errors: u64,
    pub stale: u64,
    pub judged: u64,
}

impl Second {
    pub fn new() -> Self {
        Self { histogram: histogram(), done: 0, errors: 0, stale: 0, judged: 0 }
    }

    pub fn answered(&mut self, took_us: u64) {
        self.done += 1;
        self.histogram.saturating_record(took_us.max(1));
    }

    /// Adds the statistics of `other` to this second and resets `other`.
    pub fn take(&mut self, other: &mut Self) {
        self.histogram.add(&other.histogram).expect("the same bounds");
        other.histogram.reset();
        for (mine, other) in [
            (&mut self.done, &mut other.done),
            (&mut self.errors, &mut other.errors),
            (&mut self.stale, &mut other.stale),
            (&mut self.judged, &mut other.judged),
        ] {
            *mine += std::mem::take(other);
        }
    }

    pub fn slice(&self, at_s: f64, behind: Option<u64>) -> Slice {
        let at = |quantile| self.histogram.value_at_quantile(quantile);
        Slice {
            at_s,
            done: self.done,
            errors: self.errors,
            stale: self.stale,
            judged: self.judged,
            p50_us: at(0.5),
            p99_us: at(0.99),
            p999_us: at(0.999),
            max_us: self.histogram.max(),
            behind,
        }
    }
}

impl Default for Second {
    fn default() -> Self {
        Self::new()
    }
}

struct PerKind {
    label: Label,
    histogram: Histogram<u64>,
    errors: BTreeMap<&'static str, u64>,
    receipts: [[u64; PARTS]; PARTS],
}

impl PerKind {
    /// The step of a contended workload has the consistency level of a read or an update.
    fn kind(&self) -> Kind {
        let like = if self.label.is_read { Kind::Read } else { Kind::Update };
        Kind::ALL.into_iter().find(|kind| kind.name() == self.label.name).unwrap_or(like)
    }
}

/// The latency of the successful requests of some group, and the number of the failed ones.
pub(super) struct Outcomes {
    pub histogram: Histogram<u64>,
    pub errors: u64,
}

impl Outcomes {
    pub fn add(&mut self, other: &Self) {
        self.histogram.add(&other.histogram).expect("the same bounds");
        self.errors += other.errors;
    }

    pub fn requests(&self) -> Requests {
        let answered = self.histogram.len();
        let [p50_us, p99_us] = [0.5, 0.99].map(|at| (answered > 0).then(|| self.histogram.value_at_quantile(at)));
        Requests { sent: answered + self.errors, answered, p50_us, p99_us }
    }
}

impl Default for Outcomes {
    fn default() -> Self {
        Self { histogram: histogram(), errors: 0 }
    }
}

/// All statistics of one load thread.
#[derive(Default)]
pub struct Recorder {
    /// Successful replies before the measured period.
    pub warm_up: u64,
    pub second: Second,
    pub tally: Tally,
    pub(crate) sides: SideCounts,
    pub(crate) events: EventCounts,
    pub(crate) limits: Limits,
    /// The failed requests by the second of the measured period in which they were due.
    pub(super) errors_by_second: BTreeMap<u64, u64>,
    /// In the order of the report.
    kinds: Vec<PerKind>,
    by_health: [Outcomes; Health::ALL.len()],
    by_change: Vec<Outcomes>,
    /// Indexed by [`Company`].
    by_company: [Outcomes; 3],
}

impl Recorder {
    fn kind(&mut self, label: Label) -> &mut PerKind {
        if self.kinds.iter().all(|known| known.label != label) {
            self.kinds.push(PerKind {
                label,
                histogram: histogram(),
                errors: BTreeMap::new(),
                receipts: [[0; PARTS]; PARTS],
            });
            self.kinds.sort_by_key(|one| (one.kind() as usize, one.label.name));
        }
        self.kinds.iter_mut().find(|known| known.label == label).expect("the label was just added")
    }

    /// Records a successful request. `health` is the cluster's state at the request's due time.
    pub fn done(&mut self, kind: impl Into<Label>, health: Health, took_us: u64, receipt: Option<ReceiptSummary>) {
        self.second.answered(took_us);
        self.by_health[health as usize].histogram.saturating_record(took_us.max(1));
        let per_kind = self.kind(kind.into());
        per_kind.histogram.saturating_record(took_us.max(1));
        if let Some(ReceiptSummary { owners, stand_ins, .. }) = receipt {
            per_kind.receipts[usize::from(owners).min(PARTS - 1)][usize::from(stand_ins).min(PARTS - 1)] += 1;
        }
    }

    pub fn failed(&mut self, kind: impl Into<Label>, health: Health, why: &'static str, times: u64) {
        self.second.errors += times;
        self.by_health[health as usize].errors += times;
        *self.kind(kind.into()).errors.entry(why).or_default() += times;
    }

    fn change(&mut self, change: usize) -> &mut Outcomes {
        self.by_change.resize_with(self.by_change.len().max(change + 1), Outcomes::default);
        &mut self.by_change[change]
    }

    /// Also counts a successful request for the layout change with this index.
    pub fn done_in_change(&mut self, change: usize, took_us: u64) {
        self.change(change).histogram.saturating_record(took_us.max(1));
    }

    pub fn failed_in_change(&mut self, change: usize, times: u64) {
        self.change(change).errors += times;
    }

    /// Returns the latency and the number of errors of the requests that were due during a layout change.
    pub fn of_change(&self, change: usize) -> (Latency, u64) {
        self.by_change.get(change).map(|one| (latency(&one.histogram), one.errors)).unwrap_or_default()
    }

    /// Also counts a request for its time relative to the neighbours. `took_us` is `None` if it failed.
    pub(super) fn in_company(&mut self, company: Company, took_us: Option<u64>) {
        let outcomes = &mut self.by_company[company as usize];
        match took_us {
            Some(took_us) => outcomes.histogram.saturating_record(took_us.max(1)),
            None => outcomes.errors += 1,
        }
    }

    /// Returns those figures of the neighbours that describe the load's requests.
    pub(crate) fn beside_neighbours(&self) -> NeighbourFigures {
        let [without, with] = [Company::Before, Company::During].map(|at| self.by_company[at as usize].requests());
        NeighbourFigures {
            failed: self.by_company.iter().map(|outcomes| outcomes.errors).sum(),
            p99_ratio: with.p99_us.zip(without.p99_us).map(|(with, without)| with as f64 / without as f64),
            without,
            with,
            ..NeighbourFigures::default()
        }
    }

    pub fn add(&mut self, other: &Self) {
        self.tally.add(&other.tally);
        self.by_change.resize_with(self.by_change.len().max(other.by_change.len()), Outcomes::default);
        let changes = self.by_change.iter_mut().zip(&other.by_change);
        for (mine, other) in self.by_health.iter_mut().zip(&other.by_health).chain(changes) {
            mine.add(other);
        }
        self.by_company.iter_mut().zip(&other.by_company).for_each(|(mine, other)| mine.add(other));
        self.sides.add(&other.sides);
        self.events.add(&other.events);
        other.errors_by_second.iter().for_each(|(at, errors)| *self.errors_by_second.entry(*at).or_default() += errors);
        let Limits { in_flight, schedule, no_free_key, .. } = &mut self.limits;
        *no_free_key += other.limits.no_free_key;
        for (mine, other) in [(in_flight, other.limits.in_flight), (schedule, other.limits.schedule)] {
            mine.late += other.late;
            mine.unsent += other.unsent;
        }
        for other in &other.kinds {
            let mine = self.kind(other.label);
            mine.histogram.add(&other.histogram).expect("the same bounds");
            other.errors.iter().for_each(|(why, times)| *mine.errors.entry(why).or_default() += times);
            for (mine, other) in mine.receipts.iter_mut().flatten().zip(other.receipts.iter().flatten()) {
                *mine += other;
            }
        }
    }

    /// Moves each error to the second in which its request was due. A timeout would otherwise hide a fault's start.
    pub(crate) fn errors_by_due_time(&self, slices: Vec<Slice>) -> Vec<Slice> {
        let errors = |slice: &Slice| self.errors_by_second.get(&(slice.at_s as u64)).copied().unwrap_or(0);
        slices.into_iter().map(|slice| Slice { errors: errors(&slice), ..slice }).collect()
    }

    pub fn operations(&self, level: impl Fn(Kind) -> String) -> Vec<Operation> {
        self.kinds
            .iter()
            .map(|per_kind| {
                let mut errors: Vec<(String, u64)> =
                    per_kind.errors.iter().map(|(why, times)| ((*why).to_owned(), *times)).collect();
                errors.sort_by(|left, right| right.1.cmp(&left.1).then_with(|| left.0.cmp(&right.0)));
                Operation {
                    name: per_kind.label.name.into(),
                    level: level(per_kind.kind()),
                    latency: latency(&per_kind.histogram),
                    errors,
                }
            })
            .collect()
    }

    /// Returns statistics for each cluster state in which a request was due.
    pub fn by_health(&self) -> Vec<HealthFigures> {
        let rows = Health::ALL.into_iter().zip(&self.by_health).map(|(health, per_health)| HealthFigures {
            health,
            latency: latency(&per_health.histogram),
            errors: per_health.errors,
        });
        rows.filter(|one| one.latency.count + one.errors > 0).collect()
    }

    pub fn receipts(&self, level: impl Fn(Kind) -> String) -> Vec<Receipts> {
        let mut rows = Vec::new();
        for per_kind in &self.kinds {
            for (owners, row) in per_kind.receipts.iter().enumerate() {
                for (stand_ins, count) in row.iter().enumerate().filter(|(_, count)| **count > 0) {
                    rows.push(Receipts {
                        operation: per_kind.label.name.into(),
                        level: level(per_kind.kind()),
                        owners: owners as u32,
                        stand_ins: stand_ins as u32,
                        count: *count,
                    });
                }
            }
        }
        rows
    }
}

fn latency(histogram: &Histogram<u64>) -> Latency {
    if histogram.is_empty() {
        return Latency::default();
    }
    let at = |quantile| histogram.value_at_quantile(quantile);
    let mut cdf: Vec<(u64, f64)> = vec![(histogram.min(), 0.0)];
    for step in histogram.iter_quantiles(POINTS) {
        let (us, share) = (step.value_iterated_to().min(histogram.max()), step.quantile());
        match cdf.last_mut() {
            Some(last) if last.0 >= us => last.1 = share.max(last.1),
            _ => cdf.push((us, share)),
        }
    }
    if let Some(last) = cdf.last_mut() {
        last.1 = 1.0;
    }
    Latency {
        count: histogram.len(),
        mean_us: histogram.mean(),
        min_us: histogram.min(),
        p50_us: at(0.5),
        p90_us: at(0.9),
        p99_us: at(0.99),
        p999_us: at(0.999),
        p9999_us: at(0.9999),
        max_us: histogram.max(),
        cdf,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latency_cdf_rises_to_one() {
        let mut recorder = Recorder::default();
        for us in 1..=10_000 {
            recorder.done(
                Kind::Read,
                Health::Calm,
                us,
                Some(ReceiptSummary { owners: 2, stand_ins: 1, nodes: 7, ..ReceiptSummary::default() }),
            );
        }
        let read = &recorder.operations(|_| "quorum".into())[0];
        assert_eq!((read.name.as_str(), read.level.as_str(), read.latency.count), ("read", "quorum", 10_000));
        let close = |got: u64, wanted: u64| got.abs_diff(wanted) <= wanted / 500;
        assert!(close(read.latency.p50_us, 5_000) && close(read.latency.p99_us, 9_900), "{:?}", read.latency);
        assert!(close(read.latency.max_us, 10_000) && read.latency.min_us == 1);
        let cdf = &read.latency.cdf;
        assert!(cdf.windows(2).all(|pair| pair[0].0 < pair[1].0 && pair[0].1 <= pair[1].1), "{cdf:?}");
        assert_eq!(cdf.last().map(|(_, share)| *share), Some(1.0));
        assert!(cdf.len() > 20 && cdf.len() < 400, "{}", cdf.len());
        let one = Recorder::default();
        assert_eq!(one.operations(|_| String::new()), []);
    }

    #[test]
    fn threads_are_added_up() {
        let (mut all, mut one) = (Recorder::default(), Recorder::default());
        one.done(
            Kind::Update,
            Health::Hurt,
            10,
            Some(ReceiptSummary { owners: 1, stand_ins: 1, nodes: 3, ..ReceiptSummary::default() }),
        );
        one.failed(Kind::Update, Health::Hurt, "timeout", 2);
        one.failed(Kind::Update, Health::Hurt, "overloaded", 1);
        one.failed(Kind::Update, Health::Hurt, "timeout", 1);
        all.add(&one);
        all.add(&one);
        let update = &all.operations(|_| "one".into())[0];
        assert_eq!(update.latency.count, 2);
        assert_eq!(update.errors, [("timeout".to_owned(), 6), ("overloaded".to_owned(), 2)]);
        let [hurt] = &all.by_health()[..] else { panic!("only one state has anything") };
        assert_eq!((hurt.health, hurt.latency.count, hurt.latency.p99_us, hurt.errors), (Health::Hurt, 2, 10, 8));
        let receipts = all.receipts(|_| "one".into());
        assert_eq!((receipts[0].owners, receipts[0].stand_ins, receipts[0].count, receipts.len()), (1, 1, 2, 1));
    }

    #[test]
    fn a_second_is_taken_out_once() {
        let (mut sum, mut recorder) = (Second::new(), Recorder::default());
        recorder.done(Kind::Read, Health::Calm, 100, None);
        recorder.failed(Kind::Read, Health::Calm, "timeout", 1);
        sum.take(&mut recorder.second);
        sum.take(&mut recorder.second);
        let slice = sum.slice(3.0, Some(2));
        assert_eq!((slice.done, slice.errors, slice.max_us, slice.behind), (1, 1, 100, Some(2)));
        let read = &recorder.operations(|_| String::new())[0];
        assert_eq!((read.latency.count, read.errors.len()), (1, 1), "the whole stays");
    }
}
